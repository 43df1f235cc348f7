//! Describes a VM of the pool as an appliance.
//!
//! The daemon calls this module for the web console. `poolctl` calls it itself, with messages that hosts of every
//! release send.

use crate::{Disk, Hardware, Machine, Nic, Platform, write};
use proto::v1;
use types::pc::{DiskModel, GuestOs, NicModel};

/// The choices of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    pub hardware: Hardware,
    /// Whether the appliance has the MAC addresses and the UUID, which the original VM may still use.
    pub keep_macs: bool,
}

/// The volume or volume snapshot that becomes a disk of the appliance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub volume: String,
    /// Name of the snapshot; empty for the volume's current data.
    pub snapshot: String,
    pub size_bytes: u64,
}

impl From<v1::Snapshot> for Source {
    fn from(v1::Snapshot { volume, name, size_bytes, .. }: v1::Snapshot) -> Self {
        Self { volume, snapshot: name, size_bytes }
    }
}

/// The reason why a VM can't be exported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    #[error("a container has no kernel on its disks, so no other hypervisor can boot it")]
    Container,
    #[error("it is {state}")]
    NotStopped { vm: String, state: String },
}

impl ExportError {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::Container => "VM_IS_CONTAINER",
            Self::NotStopped { .. } => "VM_NOT_STOPPED",
        }
    }

    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::Container => "back it up, or export its disks with `poolctl volume export`".to_owned(),
            Self::NotStopped { vm, .. } => {
                format!("take a snapshot with `poolctl vm snapshot {vm} NAME`, and export {vm}@NAME")
            }
        }
    }
}

/// Checks that a VM can be exported. An empty `snapshot` selects its current disks.
///
/// # Errors
/// Fails for a container, and for the current disks of a VM that is not stopped.
pub fn check(vm: &v1::Vm, snapshot: &str) -> Result<(), ExportError> {
    if vm.container.is_some() {
        return Err(ExportError::Container);
    }
    if snapshot.is_empty() && vm.state != "stopped" && vm.state != "failed" {
        return Err(ExportError::NotStopped { vm: vm.name.clone(), state: vm.state.clone() });
    }
    Ok(())
}

/// Returns the descriptor, the disk files and the warnings for a VM with these disks.
#[must_use]
pub fn describe(vm: &v1::Vm, sources: Vec<Source>, options: Options) -> v1::ApplianceDescription {
    let named = |(Source { volume, snapshot, size_bytes }, number)| v1::ApplianceDisk {
        file: format!("{}-disk{number}.vmdk", vm.name),
        volume,
        snapshot,
        size_bytes,
    };
    let disks: Vec<_> = sources.into_iter().zip(1_usize..).map(named).collect();
    let disk = |disk: &v1::ApplianceDisk| Disk {
        file: Some(disk.file.clone()),
        capacity_bytes: Some(disk.size_bytes),
        ..Disk::default()
    };
    let nics = vm.nics.iter().map(|nic| Nic {
        network: nic.network.clone(),
        mac: options.keep_macs.then(|| nic.mac.clone()),
        ..Nic::default()
    });
    let machine = Machine {
        name: vm.name.clone(),
        vcpus: vm.vcpus.into(),
        memory_bytes: vm.memory_bytes,
        platform: vm.pc.as_ref().map(|pc| platform(vm, pc, options)).unwrap_or_default(),
        disks: disks.iter().map(disk).collect(),
        nics: nics.collect(),
        others: Vec::new(),
        native: None,
        start: None,
    };
    v1::ApplianceDescription {
        ovf: write(&machine, options.hardware),
        disks,
        warnings: warnings(vm, options),
    }
}

/// Returns a warning if the VM's SSH keys were replaced after a snapshot was taken.
#[must_use]
pub fn snapshot_warning(vm: &v1::Vm, snapshot: &v1::VmSnapshot) -> Option<String> {
    (seed_of(vm)?.keys_replaced_revision > snapshot.id).then(|| {
        format!(
            "warning: {}@{} holds SSH keys that were removed later; to export it without them, clone it, boot the clone once, and \
             export the clone",
            vm.name, snapshot.name
        )
    })
}

fn seed_of(vm: &v1::Vm) -> Option<&v1::VmSeed> {
    vm.spec.as_ref()?.seed.as_ref()
}

fn warnings(vm: &v1::Vm, options: Options) -> Vec<String> {
    const DEVICES: &str =
        "note: the appliance has devices for VMware and Proxmox; for VirtualBox, use --target virtualbox";
    const FIRMWARE: &str = "warning: the appliance has neither the UEFI variables nor the TPM; BitLocker needs its \
                            recovery key unless it was suspended";
    let devices = (options.hardware == Hardware::Vmware).then(|| DEVICES.to_owned());
    let firmware = vm.pc.as_ref().filter(|pc| !pc.firmware_volume.is_empty()).map(|_| FIRMWARE.to_owned());
    let kernel = (!vm.kernel.is_empty()).then(|| {
        format!("warning: the VM boots the pool's kernel image {}, which the appliance lacks; its disk needs a boot loader", vm.kernel)
    });
    [devices, firmware, kernel, mac_warning(vm, options)].into_iter().flatten().collect()
}

/// Returns advice on keeping the guest's network working after the import. The seed disk is not exported, so cloud-init
/// does not rewrite the network configuration.
fn mac_warning(vm: &v1::Vm, options: Options) -> Option<String> {
    let macs = vm.nics.iter().map(|nic| nic.mac.as_str()).collect::<Vec<_>>().join(", ");
    let tie = if seed_of(vm).is_some() { "cloud-init has tied" } else { "the guest may have tied" };
    let text = if options.keep_macs {
        format!(
            "note: VirtualBox and Proxmox ignore the MAC addresses of an appliance; set them there after the import: {macs}"
        )
    } else {
        format!(
            "warning: {tie} the network configuration to the MAC addresses, which the appliance leaves out; export with --keep-macs, or \
             set them after the import: {macs}"
        )
    };
    (!vm.nics.is_empty()).then_some(text)
}

/// Describes the hardware of a q35 VM. Other hypervisors lack virtio, so a system other than Linux gets the models for
/// which it needs no additional drivers.
fn platform(vm: &v1::Vm, pc: &v1::PcSpec, options: Options) -> Platform {
    let os: GuestOs = pc.os().parse().unwrap_or_default();
    let disk = vm.disks.first().and_then(|name| pc.disk_models.get(name)).or(pc.disk_model.as_ref());
    let disk = disk.and_then(|name| name.parse().ok()).filter(|model| *model != DiskModel::Virtio);
    let nic = pc.nic_model().parse().ok().filter(|model| *model != NicModel::Virtio);
    Platform {
        firmware: pc.firmware().parse().ok(),
        secure_boot: pc.secure_boot(),
        is_windows: os == GuestOs::Windows,
        uuid: pc.uuid.clone().filter(|_| options.keep_macs),
        disk_model: disk.or((os != GuestOs::Linux).then_some(DiskModel::Sata)),
        nic_model: nic.or((os != GuestOs::Linux).then_some(NicModel::E1000e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_vm_is_exported_only_from_a_snapshot_and_a_container_never() {
        let reasons =
            |vm: &v1::Vm| ["", "monday"].map(|snapshot| check(vm, snapshot).err().map(|it| it.reason_code()));
        let vm = |state: &str| v1::Vm { state: state.into(), ..v1::Vm::default() };
        assert_eq!(reasons(&vm("stopped")), [None, None]);
        assert_eq!(reasons(&vm("running")), [Some("VM_NOT_STOPPED"), None]);
        let container = v1::Vm { container: Some(Default::default()), ..vm("stopped") };
        assert_eq!(reasons(&container), [Some("VM_IS_CONTAINER"); 2]);
    }

    #[test]
    fn only_a_snapshot_from_before_a_key_change_has_a_warning() {
        let seed = Some(v1::VmSeed { keys_replaced_revision: 7, ..Default::default() });
        let vm = v1::Vm { spec: Some(v1::VmSpec { seed, ..Default::default() }), ..Default::default() };
        let warns = |id| snapshot_warning(&vm, &v1::VmSnapshot { id, ..Default::default() }).is_some();
        assert_eq!([6, 8].map(warns), [true, false]);
    }
}
