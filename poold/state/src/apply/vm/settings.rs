//! Changes of a VM's settings.
//!
//! Every change is stored immediately, but a running VM keeps the configuration it was started with until it stops (see
//! [`Vm`]). A change is therefore rejected if the next boot couldn't honour it: a VM that restarts on its host must
//! find its memory and its disks.

use crate::replay::OldRule;
use crate::{
    apply::{
        Applied, Change, check_name,
        placement::{huge_pages, qemu::qemu_obstacles, reservations::Reserved},
    },
    command::SetVm,
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, VmRejection},
    spec::{Setting, TakesEffect, VmSpec},
    state::{BackupSource, EventKind, Vm},
};
use types::{ByteCount, VmId, VolumeId};

impl Change<'_> {
    pub(crate) fn set_vm(&mut self, set: &SetVm) -> Applied {
        let id = set.vm;
        let before = self.state.vm(id)?.clone();
        if before.spec != set.from {
            return Err(VmRejection::SettingsChanged { vm: before.name }.into());
        }
        self.store_seed_texts(&set.texts)?;
        let mut spec = self.checked_spec(id, &set.to)?;
        if let Some(change) = &set.seed {
            spec.seed = Some(self.changed_seed(&before.name, spec.seed.as_deref(), change)?);
        }
        self.check_container_boots(&before.name, &spec)?;
        self.complete_pc((id, set.name.as_ref().unwrap_or(&before.name)), &mut spec)?;
        if before.spec.disks != spec.disks {
            self.state.check_not_importing(id)?;
        }
        let changes = before.spec.changes(&spec);
        let name = set.name.as_ref().filter(|name| **name != before.name);
        if let Some(name) = name {
            let names =
                self.state.vms.values().map(|vm| vm.name.as_str()).chain(self.state.pending_vm_names());
            check_name(ObjectKind::Vm, name, names)?;
        }
        let vm = self.vm_mut(id)?;
        vm.firmware_volume = vm.firmware_volume.or(spec.firmware_volume());
        vm.set_desired_spec(spec);
        let mut staying = set.disks_until_boot.clone().unwrap_or_else(|| vm.disks_until_boot.clone());
        staying.retain(|disk| {
            vm.running_spec().disks.contains(&(*disk).into()) && !vm.spec.disks.contains(&(*disk).into())
        });
        vm.disks_until_boot = staying;
        if changes.iter().any(|(setting, _)| *setting == Setting::Cluster) {
            // Clear the VM's home (the drained host that it would return to), because that host is in the VM's previous
            // cluster.
            vm.home = None;
        }
        self.apply_due_media(id)?;
        let after = self.state.vm(id)?.clone();
        if before.placement.is_some() || before.is_suspended() {
            if let Some((setting, _)) = changes.iter().find(|(_, when)| *when == TakesEffect::WhileStopped) {
                let (vm, setting) = (before.name.clone(), setting.word());
                return Err(VmRejection::OnlyWhileStopped { vm, setting }.into());
            }
            self.check_boots_again(&before, &after)?;
        }
        self.attach(&before, &after)?;
        self.note_network_change(&before, set.seed.as_ref())?;
        if set.seed.is_some() || before.spec.container != after.spec.container {
            self.prune_seed_texts();
        }
        if let Some(name) = name {
            self.vm_event(EventKind::VmChanged, id, format!("renamed to {name} by {}", self.principal));
            self.vm_mut(id)?.name.clone_from(name);
            self.rename_in_backups(BackupSource::Vm(id))?;
        }
        if !changes.is_empty() {
            let message = describe(&changes, &after);
            self.vm_event(EventKind::VmChanged, id, format!("{message}, by {}", self.principal));
        }
        Ok(Outcome::Vm(id))
    }

    /// Validates a VM's configuration and completes it for storage: values are in range, referenced objects exist, and
    /// NICs have addresses.
    pub(crate) fn checked_spec(&self, id: VmId, spec: &VmSpec) -> Result<VmSpec, Rejection> {
        spec.check(self.state.disks_max(spec))?;
        let mut spec = spec.clone();
        self.complete_container(id, &mut spec)?;
        let spec = &spec;
        for image in spec.images() {
            self.state.image(image)?;
        }
        if let Some(pc) = &spec.pc {
            self.state.check_pc_images(pc)?;
        }
        if let Some(cluster) = spec.cluster {
            self.state.cluster(cluster)?;
        }
        self.check_disks(id, &spec.disk_volumes().collect::<Vec<_>>())?;
        self.check_firmware_volume(id, spec)?;
        let seed = self.with_identity(id, spec.seed.as_deref())?;
        let nics = self.with_addresses(id, &spec.nics)?;
        self.state.check_nics(self.principal, id, &nics)?;
        self.check_attached_rule_sets(id, &spec.firewall)?;
        // A running or suspended VM's devices occupy PCI slots that the new layout must respect. For any other VM, only
        // the next boot matters.
        let machine = self.state.vms.get(&id).filter(|vm| vm.placement.is_some() || vm.is_suspended());
        let machine = machine.and_then(|vm| vm.running_spec().pci.as_ref());
        let macs = nics.iter().filter_map(|nic| nic.mac);
        let pci = spec.pci.as_ref().map(|bus| bus.with(spec.disk_volumes(), macs, machine));
        let mut checked = VmSpec { nics, seed, pci, ..spec.clone() };
        if let Some(pc) = &mut checked.pc {
            // A NIC keeps its model if it gets another address than the requested one.
            let nics = checked.nics.iter().zip(&spec.nics);
            pc.nic_models = nics.filter_map(|(nic, asked)| Some((nic.mac?, spec.nic_model(asked)))).collect();
        }
        checked.prune_models();
        Ok(checked)
    }

    pub(super) fn check_disks(&self, id: VmId, disks: &[VolumeId]) -> Result<(), Rejection> {
        for (position, disk) in disks.iter().enumerate() {
            let volume = self.state.volume(*disk)?;
            if disks[..position].contains(disk) {
                return Err(Rejection::DuplicateDisk { volume: volume.name.clone() });
            }
            self.state.check_no_firmware(*disk)?;
            if volume.attached_to == Some(id) {
                // A volume that is already attached to this VM may be the one that holds its saved memory. Reject that
                // one as a disk, since it is deleted after use.
                if !self.state.replays(OldRule::MemoryAsDisk) {
                    self.state.check_no_memory(*disk)?;
                }
                continue;
            }
            self.check_no_transfer_session(*disk)?;
            self.check_not_template_disk(*disk)?;
            self.state.check_no_memory(*disk)?;
            // Refuse to attach a volume that is being cloned or reverted: an unfinished clone may still fail and be
            // deleted.
            self.check_not_rewriting(*disk)?;
            if let Some(vm) = volume.attached_to {
                let vm = self.state.vm(vm)?.name.clone();
                return Err(Rejection::VolumeInUse { volume: volume.name.clone(), vm });
            }
        }
        Ok(())
    }

    /// Checks that a VM can restart with its new settings on its current host and on its migration target.
    fn check_boots_again(&self, before: &Vm, after: &Vm) -> Result<(), Rejection> {
        // The only CD of a q35 VM may be ejected, since its firmware runs without a boot device.
        if !after.spec.has_boot_source() && after.spec.pc.is_none() {
            return Err(Rejection::VmWithoutKernel { vm: before.name.clone() });
        }
        let kept: Vec<VolumeId> = before.spec.volumes().collect();
        for disk in after.spec.volumes().filter(|disk| !kept.contains(disk)) {
            self.check_not_served(disk)?;
        }
        let (old, new) = (Reserved::of(before), Reserved::of(after));
        let reserved = self.state.reserved();
        for host in self.state.occupies(before) {
            let host = self.state.host(host)?;
            // Subtract this VM from the host's reservations, which already include it with its new settings.
            let mut taken = reserved.get(&host.id).copied().unwrap_or_default();
            taken.memory.0 -= new.memory.0;
            taken.huge_memory.0 -= new.huge_memory.0;
            let free = ByteCount(host.vm_memory.0.saturating_sub(taken.memory.0));
            if new.memory > old.memory && free < new.memory {
                return Err(self.memory_increase_rejection(after, &host.name, new.memory, free));
            }
            if new.huge_memory > old.huge_memory
                && let Some(obstacle) = huge_pages::huge_pages_obstacle(after, new.huge_memory, host, taken)
            {
                return Err(obstacle.into());
            }
            let known = qemu_obstacles(before, &before.spec, host);
            if let Some(obstacle) =
                qemu_obstacles(after, &after.spec, host).into_iter().find(|it| !known.contains(it))
            {
                return Err(obstacle);
            }
            if (before.spec.cpu_profile, before.spec.cpu_level)
                != (after.spec.cpu_profile, after.spec.cpu_level)
                && let Some(obstacle) = self.state.cpu_obstacle_of_start(after, host)
            {
                return Err(obstacle);
            }
        }
        Ok(())
    }

    /// Builds the rejection for a memory increase that doesn't fit on the VM's host, suggesting a host where it would
    /// fit.
    fn memory_increase_rejection(
        &self,
        vm: &Vm,
        host: &str,
        needed: ByteCount,
        free: ByteCount,
    ) -> Rejection {
        let host = host.to_owned();
        match self.state.migration_target(vm.id) {
            Ok(other) => {
                let (vm, other) = (vm.name.clone(), self.state.host_name(other));
                VmRejection::MemoryFitsElsewhere { vm, host, needed, free, other }.into()
            }
            Err(_) => Rejection::NotEnoughMemory { host, needed, free },
        }
    }

    /// Attaches the volumes that a VM uses now or at its next boot, and detaches the others.
    fn attach(&mut self, before: &Vm, after: &Vm) -> Result<(), Rejection> {
        let (old, new) = (before.attached(), after.attached());
        for disk in old.difference(&new) {
            self.volume_mut(*disk)?.attached_to = None;
        }
        for disk in new.difference(&old) {
            self.volume_mut(*disk)?.attached_to = Some(after.id);
        }
        Ok(())
    }
}

/// Describes for the event log which VM settings changed, and which of them take effect only at the next boot.
fn describe(changes: &[(Setting, TakesEffect)], after: &Vm) -> String {
    // Describe hot-pluggable settings as taking effect now; the hot-plug itself emits separate events.
    let follows = |setting: &Setting| match setting {
        Setting::Disks => {
            (after.spec.pc.is_none() && after.spec.container.is_none())
                || after.disks_to_plug().chain(after.disks_to_release()).next().is_some()
        }
        Setting::Nics => true,
        Setting::Memory => after.memory_now() == after.spec.memory,
        _ => false,
    };
    let is_now = |setting: &Setting| after.can_plug() && follows(setting);
    let pending: Vec<Setting> = after.pending().filter(|setting| !is_now(setting)).collect();
    let (later, now): (Vec<Setting>, Vec<Setting>) =
        changes.iter().map(|(setting, _)| *setting).partition(|setting| pending.contains(setting));
    let list = |settings: &[Setting]| settings.iter().map(|it| it.word()).collect::<Vec<_>>().join(", ");
    match (now.as_slice(), later.as_slice()) {
        (now, []) => format!("changed {}", list(now)),
        ([], later) => format!("changed {} from its next boot on", list(later)),
        (now, later) => format!("changed {}; from its next boot on {}", list(now), list(later)),
    }
}
