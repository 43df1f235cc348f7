//! The single definition of a VM's settings, used for creation, changes, clones, the pool state and the API.
//!
//! Add a new setting as the last field of [`VmSpec`], with a default value at which it is omitted, so that the states
//! and entries of a pool at an older level don't contain it. [`check`](VmSpec::check) and the list in
//! `changes.rs` destructure every field and don't compile until they handle the new one.

use super::{ContainerSpec, GuestImages, GuestSeed, PcSpec, PciBus};
use crate::{
    form::is_default,
    limits::{CMDLINE_BYTES_MAX, STOP_TIMEOUT_S_DEFAULT, VM_MEMORY_BYTES_MAX, VM_NICS_MAX},
    rejection::{
        Field, MemoryRejection, NetworkRejection, PcRejection, Rejection, check_length, check_range,
        check_setting,
    },
};
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::nic::NicOptions;
use types::{
    ByteCount, ClusterId, CpuLevel, CpuProfile, ImageId, MacAddress, MemoryPages, NetworkId, VolumeId,
    defaults::HA_PRIORITY_DEFAULT,
    limits::{BLOCK_BYTES, api::MEMORY_GROWTH_MAX, is_valid_name},
    pc::{BootDevice, DiskModel, NicModel},
    settings::{Range, VmSetting},
};

/// A VM's configuration: its virtual hardware and the pool's policies for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSpec {
    /// Number of vCPUs.
    pub vcpus: u32,
    /// Guest memory size, a multiple of the page size.
    pub memory: ByteCount,
    /// Disks in device order.
    pub disks: Vec<DiskSpec>,
    /// Kernel image to boot; if `None`, the kernel comes from `/boot` on the first disk.
    pub kernel: Option<ImageId>,
    /// Initial RAM disk.
    pub initrd: Option<ImageId>,
    /// Kernel command line.
    pub cmdline: String,
    /// Whether the VM is restarted automatically when its host goes down.
    pub ha: HaPolicy,
    /// HA recovery priority; VMs with higher values are recovered first.
    pub priority: u8,
    /// Network interfaces in device order.
    pub nics: Vec<NicSpec>,
    /// The CPU profile that the guest sees; `None` means its cluster's profile.
    pub cpu_profile: Option<CpuProfile>,
    /// The VM's cluster; `None` means the default cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cluster: Option<ClusterId>,
    /// The page size that backs guest memory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pages: MemoryPages,
    /// Host name that the guest gets by DHCP; `None` means the VM's name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// The guest's cloud-init settings; if `None`, the VM has no seed disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seed: Option<Box<GuestSeed>>,
    /// Shutdown timeout in seconds, after which the guest is powered off; `None` means [`STOP_TIMEOUT_S_DEFAULT`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_timeout_s: Option<u32>,
    /// If set, the guest's file systems are never frozen for a snapshot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_freeze: bool,
    /// The VM's PCI bus; if `None`, the VM uses virtio-mmio devices, which are fixed at boot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pci: Option<PciBus>,
    /// Maximum memory that the guest can reach through hot-plug; `None` means its boot memory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub memory_max: Option<ByteCount>,
    /// The x86-64 level that the guest needs regardless of the CPU profile; `None` means any level.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cpu_level: Option<CpuLevel>,
    /// The hardware of QEMU's q35 machine; `None` selects the built-in machine.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pc: Option<Box<PcSpec>>,
    /// Set if the VM is a container.
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: Option<Box<ContainerSpec>>,
    /// Names of the firewall rule sets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub firewall: std::collections::BTreeSet<String>,
}

/// A VM's disk. Serialised as just the volume ID while that is its only field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DiskSpec {
    /// The volume that backs the disk. A volume belongs to at most one VM.
    pub volume: VolumeId,
}

/// A VM's network interface (NIC).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Nic")]
pub struct NicSpec {
    /// The network that the NIC is connected to.
    pub network: NetworkId,
    /// The NIC's MAC address: locally administered and unique in the pool. `None` in a command for a new NIC, where
    /// `apply` assigns it.
    #[serde(default, with = "chosen")]
    pub mac: Option<MacAddress>,
    /// The NIC's IPv4 address, if the pool allocates addresses on its network.
    pub ip: Option<Ipv4Addr>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: NicOptions,
}

/// Serialises an optional MAC address. The pool state always has one, so it is written as a plain address, with all
/// zeros for `None`.
mod chosen {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use types::MacAddress;

    const NONE: MacAddress = MacAddress([0; 6]);

    pub fn serialize<S: Serializer>(mac: &Option<MacAddress>, serializer: S) -> Result<S::Ok, S::Error> {
        mac.unwrap_or(NONE).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<MacAddress>, D::Error> {
        MacAddress::deserialize(deserializer).map(|mac| (mac != NONE).then_some(mac))
    }
}

/// A VM's high availability (HA) policy, which applies when its host goes down or its process dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HaPolicy {
    /// The pool restarts the VM automatically after its host or its process fails.
    Restart,
    /// The VM is restarted only by an operator, never automatically, so it needs no lease to run.
    None,
}

impl HaPolicy {
    /// Returns the policy's name as operators see and enter it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::None => "none",
        }
    }
}

impl From<VolumeId> for DiskSpec {
    fn from(volume: VolumeId) -> Self {
        Self { volume }
    }
}

impl NicSpec {
    /// Returns a new NIC on `network` with the options that a copy of this one gets.
    #[must_use]
    pub fn copy_on(&self, network: NetworkId) -> Self {
        Self { options: self.options.of_copy(), ..Self::on(network) }
    }

    /// Returns a new NIC on `network`, with no addresses assigned yet.
    #[must_use]
    pub const fn on(network: NetworkId) -> Self {
        Self { network, mac: None, ip: None, options: NicOptions::NONE }
    }

    /// Returns whether two specs describe the same device of a VM, perhaps with different options.
    pub(crate) fn is_same_device(&self, other: &Self) -> bool {
        (self.mac, self.network) == (other.mac, other.network)
    }

    /// Returns whether two NICs have the same MAC address, or the same IP address on the same network.
    pub(crate) fn collides_with(&self, other: &Self) -> bool {
        self.mac == other.mac || (self.ip.is_some() && (self.network, self.ip) == (other.network, other.ip))
    }
}

/// The default VM settings. The caller must set vCPUs and memory.
impl Default for VmSpec {
    fn default() -> Self {
        Self {
            vcpus: 0,
            memory: ByteCount(0),
            disks: Vec::new(),
            kernel: None,
            initrd: None,
            cmdline: String::new(),
            ha: HaPolicy::Restart,
            priority: HA_PRIORITY_DEFAULT,
            nics: Vec::new(),
            cpu_profile: None,
            cpu_level: None,
            cluster: None,
            pages: MemoryPages::default(),
            hostname: None,
            seed: None,
            stop_timeout_s: None,
            no_freeze: false,
            pci: None,
            memory_max: None,
            pc: None,
            container: None,
            firewall: Default::default(),
        }
    }
}

/// Checks that a shutdown timeout is within its allowed range.
pub(crate) fn check_stop_timeout(seconds: u32) -> Result<(), Rejection> {
    let Range { min, max } = VmSetting::StopTimeout.range();
    check_range(Field::StopTimeout, u64::from(seconds) * 1000, min * 1000, max * 1000)
}

impl VmSpec {
    /// Returns the VM's volumes: its disks in device order, then its firmware volume.
    pub fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.disk_volumes().chain(self.firmware_volume())
    }

    /// Returns the volumes of the VM's disks in device order.
    pub fn disk_volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.disks.iter().map(|disk| disk.volume)
    }

    /// Returns the volume with the UEFI variables and the TPM's state, if the VM uses one.
    #[must_use]
    pub fn firmware_volume(&self) -> Option<VolumeId> {
        self.pc.as_ref()?.firmware_volume
    }

    /// Returns the images that the VM needs: kernel, initrd, firmware, CDs and a container's guest files.
    pub fn images(&self) -> impl Iterator<Item = ImageId> {
        let of_pc = self.pc.iter().flat_map(|pc| pc.firmware_image.into_iter().chain(pc.media()));
        self.kernel
            .into_iter()
            .chain(self.initrd)
            .chain(of_pc)
            .chain(self.guest().into_iter().flat_map(GuestImages::all))
    }

    /// Returns whether the VM has a kernel, disk, CD or network to boot from.
    #[must_use]
    pub fn has_boot_source(&self) -> bool {
        let has_other = |pc: &PcSpec| pc.media().next().is_some() || pc.boot.contains(&BootDevice::Net);
        self.kernel.is_some() || !self.disks.is_empty() || self.pc.as_deref().is_some_and(has_other)
    }

    /// Returns the model of a disk. The built-in machine has only virtio devices.
    #[must_use]
    pub fn disk_model(&self, disk: VolumeId) -> DiskModel {
        self.pc.as_ref().map_or(DiskModel::Virtio, |pc| pc.model_of_disk(disk))
    }

    /// Returns the model of a NIC.
    #[must_use]
    pub fn nic_model(&self, nic: &NicSpec) -> NicModel {
        self.pc.as_ref().map_or(NicModel::Virtio, |pc| pc.model_of_nic(nic.mac))
    }

    /// Removes the models of absent devices and those that equal the default, so that equal hardware compares equal.
    pub(crate) fn prune_models(&mut self) {
        let Some(pc) = self.pc.as_deref_mut() else { return };
        pc.disk_models.retain(|disk, model| *model != pc.disk_model && self.disks.contains(&(*disk).into()));
        pc.nic_models
            .retain(|mac, model| *model != pc.nic_model && self.nics.iter().any(|nic| nic.mac == Some(*mac)));
    }

    /// Returns the volumes that the guest sees, in device order. A disk that was removed by force has no PCI slot and
    /// is left out, although its volume is still open.
    pub fn plugged_volumes(&self) -> impl Iterator<Item = VolumeId> {
        let bus = self.pci.as_ref();
        self.disk_volumes().filter(move |volume| bus.is_none_or(|bus| bus.disks.contains_key(volume)))
    }

    /// Returns the VM's NICs with their tap numbers: the PCI slot or, without PCI, the list index. A NIC that was
    /// removed by force is left out, because it would get another NIC's tap.
    pub fn plugged_nics(&self) -> impl Iterator<Item = (usize, &NicSpec)> {
        self.nics.iter().enumerate().filter_map(move |(index, nic)| {
            let number = match &self.pci {
                Some(bus) => usize::from(*bus.nics.get(&nic.mac?)?),
                None => index,
            };
            Some((number, nic))
        })
    }

    /// Returns the guest's shutdown timeout in seconds.
    #[must_use]
    pub fn stop_timeout_s(&self) -> u32 {
        self.stop_timeout_s.unwrap_or(STOP_TIMEOUT_S_DEFAULT)
    }

    /// Validates each setting on its own. References to volumes, images, networks and clusters are checked against the
    /// pool state elsewhere.
    ///
    /// # Errors
    /// Fails for the first setting that is out of range. `disks_max` depends on the feature level; see
    /// `PoolState::disks_max`.
    pub fn check(&self, disks_max: usize) -> Result<(), Rejection> {
        let Self {
            vcpus,
            memory,
            disks,
            kernel: _,
            initrd: _,
            cmdline,
            ha: _,
            priority: _,
            nics,
            cpu_profile: _,
            cpu_level: _,
            cluster: _,
            pages,
            hostname,
            seed,
            stop_timeout_s,
            no_freeze: _,
            pci,
            memory_max,
            pc,
            container: _,
            firewall: _,
        } = self;
        check_setting(Field::Vcpus, u64::from(*vcpus), VmSetting::Vcpus.range())?;
        check_setting(Field::Memory, memory.0, VmSetting::Memory.range())?;
        if !memory.0.is_multiple_of(BLOCK_BYTES as u64) {
            return Err(Rejection::NotAligned { field: Field::Memory, value: memory.0 });
        }
        if !memory.0.is_multiple_of(pages.bytes().0) {
            return Err(MemoryRejection::NotWholeHugePages { memory: *memory }.into());
        }
        if let Some(max) = memory_max {
            // Limit the maximum memory to a multiple of the boot memory, because the guest kernel keeps its own data in
            // boot memory, including the metadata of hot-plugged pages.
            let most = memory.0.saturating_mul(MEMORY_GROWTH_MAX).min(VM_MEMORY_BYTES_MAX);
            check_range(Field::MemoryMax, max.0, memory.0, most)?;
            if pages.is_huge() || pci.is_none() {
                return Err(MemoryRejection::CannotGrow.into());
            }
        }
        if !cmdline.is_empty() {
            check_length(Field::Cmdline, cmdline.as_bytes(), CMDLINE_BYTES_MAX)?;
        }
        check_range(Field::Disks, disks.len() as u64, 0, disks_max as u64)?;
        let (count, max) = (nics.len() as u64, VM_NICS_MAX as u64);
        if count > max {
            return Err(NetworkRejection::TooManyNics { count, max }.into());
        }
        if let Some(name) = hostname.as_ref().filter(|name| !is_valid_name(name)) {
            return Err(Rejection::BadName { name: name.clone() });
        }
        if let Some(seconds) = stop_timeout_s {
            check_stop_timeout(*seconds)?;
        }
        if let Some(pc) = pc {
            pci.as_ref().ok_or(PcRejection::WithoutPci)?;
            pc.check()?;
        }
        self.check_container()?;
        seed.as_ref().map_or(Ok(()), |seed| seed.check())
    }
}
