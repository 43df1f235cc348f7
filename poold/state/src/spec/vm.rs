//! The single definition of a VM's settings, used for creation, changes, clones, the pool state and the API.
//!
//! Add a new setting as the last field of [`VmSpec`], with a default value at which it is omitted, so that the states
//! and entries of a pool at an older level don't contain it. [`check`](VmSpec::check), [`level`](VmSpec::level) and
//! [`changes`](VmSpec::changes) destructure every field and don't compile until they handle the new one.

use super::{ContainerSpec, GuestImages, GuestSeed, PcSpec, PciBus};
use crate::{
    form::is_default,
    limits::{
        CMDLINE_BYTES_MAX, STOP_TIMEOUT_S_DEFAULT, STOP_TIMEOUT_S_MAX, VCPUS_MAX, VM_MEMORY_BYTES_MAX,
        VM_MEMORY_BYTES_MIN, VM_NICS_MAX,
    },
    rejection::{
        Field, MemoryRejection, NetworkRejection, PcRejection, Rejection, check_length, check_range,
    },
};
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{
    ByteCount, ClusterId, CpuLevel, CpuProfile, ImageId, MacAddress, MemoryPages, NetworkId, VolumeId,
    limits::{BLOCK_BYTES, is_valid_name},
    pc::{BootDevice, DiskModel, NicModel},
};

/// Upper limit of a VM's maximum memory, as a multiple of its boot memory.
const MEMORY_GROWTH_MAX: u64 = 4;

/// Default HA recovery priority of a VM.
const PRIORITY_DEFAULT: u8 = 100;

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

/// Identifies a VM setting in a list of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// The number of vCPUs, [`VmSpec::vcpus`].
    Vcpus,
    /// The memory size, [`VmSpec::memory`].
    Memory,
    /// The VM's disks, [`VmSpec::disks`].
    Disks,
    /// The kernel to boot, [`VmSpec::kernel`].
    Kernel,
    /// The initial RAM disk, [`VmSpec::initrd`].
    Initrd,
    /// The kernel command line, [`VmSpec::cmdline`].
    Cmdline,
    /// The VM's high availability policy, [`VmSpec::ha`].
    Ha,
    /// The VM's HA restart priority, [`VmSpec::priority`].
    HaPriority,
    /// The VM's NICs, [`VmSpec::nics`].
    Nics,
    /// The VM's CPU profile, which determines the CPU features that its guest sees: [`VmSpec::cpu_profile`].
    CpuProfile,
    /// The VM's CPU level, [`VmSpec::cpu_level`].
    CpuLevel,
    /// The cluster in which the VM runs, [`VmSpec::cluster`].
    Cluster,
    /// Whether huge pages back the VM's memory, [`VmSpec::pages`].
    HugePages,
    /// The guest's host name, [`VmSpec::hostname`].
    Hostname,
    /// The cloud-init settings, [`VmSpec::seed`].
    Seed,
    /// The guest's shutdown timeout, [`VmSpec::stop_timeout_s`].
    StopTimeout,
    /// The setting that controls whether the guest's file systems are frozen for snapshots, [`VmSpec::no_freeze`].
    Freeze,
    /// Whether the VM has a PCI bus, [`VmSpec::pci`].
    Bus,
    /// The VM's maximum memory for hot-plug, [`VmSpec::memory_max`].
    MemoryMax,
    /// Whether the VM runs on the q35 machine, [`VmSpec::pc`].
    Machine,
    /// A field of [`PcSpec`], by name.
    Pc(&'static str),
    /// A container's image and settings, [`VmSpec::container`].
    Container,
    /// A container's kernel and agent, [`ContainerSpec::guest`].
    GuestKernel,
}

/// The time at which a change to a VM setting takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TakesEffect {
    /// The new value of the VM setting applies immediately, whatever the VM's state.
    Now,
    /// The change applies at the guest's next boot.
    NextBoot,
    /// The change applies immediately but is allowed only while the VM is stopped.
    WhileStopped,
}

impl Setting {
    /// Returns the setting's JSON key.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vcpus => "vcpus",
            Self::Memory => "memory_bytes",
            Self::Disks => "disks",
            Self::Kernel => "kernel",
            Self::Initrd => "initrd",
            Self::Cmdline => "cmdline",
            Self::Ha => "ha",
            Self::HaPriority => "ha_priority",
            Self::Nics => "nics",
            Self::CpuProfile => "cpu_profile",
            Self::CpuLevel => "cpu_level",
            Self::Cluster => "cluster",
            Self::HugePages => "huge_pages",
            Self::Hostname => "hostname",
            Self::Seed => "seed",
            Self::StopTimeout => "stop_timeout_s",
            Self::Freeze => "freeze",
            Self::Bus => "bus",
            Self::MemoryMax => "memory_max_bytes",
            Self::Machine => "machine",
            Self::Pc(name) => name,
            Self::Container => "container",
            Self::GuestKernel => "guest_kernel",
        }
    }

    /// Returns the setting's human-readable name.
    #[must_use]
    pub fn word(self) -> String {
        self.as_str().trim_end_matches("_bytes").trim_end_matches("_s").replace('_', " ")
    }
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
    /// Returns a new NIC on `network`, with no addresses assigned yet.
    #[must_use]
    pub const fn on(network: NetworkId) -> Self {
        Self { network, mac: None, ip: None }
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
            priority: PRIORITY_DEFAULT,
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
        }
    }
}

/// Checks that a shutdown timeout is within its allowed range.
pub(crate) fn check_stop_timeout(seconds: u32) -> Result<(), Rejection> {
    let ms = |seconds: u32| u64::from(seconds) * 1000;
    check_range(Field::StopTimeout, ms(seconds), ms(1), ms(STOP_TIMEOUT_S_MAX))
}

/// Returns the feature level that a CPU profile needs, or `None` if every supported level has the profile.
#[must_use]
pub(crate) fn level_of(profile: CpuProfile) -> Option<u32> {
    (!profile.is_released()).then_some(5)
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
        } = self;
        check_range(Field::Vcpus, u64::from(*vcpus), 1, VCPUS_MAX.into())?;
        check_range(Field::Memory, memory.0, VM_MEMORY_BYTES_MIN, VM_MEMORY_BYTES_MAX)?;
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

    /// Returns the feature level that these settings need, or `None` if every supported level has them.
    #[must_use]
    pub fn level(&self) -> Option<u32> {
        // A setting that was introduced at a higher feature level requires that level only if it has a non-default
        // value.
        let Self {
            vcpus: _,
            memory: _,
            disks: _,
            kernel: _,
            initrd: _,
            cmdline: _,
            ha: _,
            priority: _,
            nics: _,
            cpu_profile,
            cpu_level,
            cluster: _,
            pages: _,
            hostname,
            seed,
            stop_timeout_s,
            no_freeze,
            pci,
            memory_max,
            pc,
            container,
        } = self;
        let of_profile = cpu_profile.and_then(level_of).max(cpu_level.map(|_| 6));
        let is_new = hostname.is_some() || seed.is_some() || stop_timeout_s.is_some() || *no_freeze;
        let is_new = is_new || pci.is_some() || memory_max.is_some();
        let of_seed = seed.as_ref().is_some_and(|seed| seed.has_changes()).then_some(6);
        is_new
            .then_some(5)
            .max(of_profile)
            .max(of_seed)
            .max((pc.is_some() || container.is_some()).then_some(6))
    }

    /// Returns the settings that differ in `to`, each with the time at which the change takes effect.
    #[must_use]
    pub fn changes(&self, to: &Self) -> Vec<(Setting, TakesEffect)> {
        let Self {
            vcpus,
            memory,
            disks,
            kernel,
            initrd,
            cmdline,
            ha,
            priority,
            nics,
            cpu_profile,
            cpu_level,
            cluster,
            pages,
            hostname,
            seed,
            stop_timeout_s,
            no_freeze,
            pci,
            memory_max,
            pc,
            container,
        } = self;
        // Enabling HA takes effect only at the next boot: a VM that was started without a lease might keep running on a
        // host that the pool considers down.
        let of_ha = if to.ha == HaPolicy::Restart { TakesEffect::NextBoot } else { TakesEffect::Now };
        let containers = container.as_deref().zip(to.container.as_deref());
        let is_other_container = containers.is_some_and(|(old, new)| !old.has_settings_of(new));
        let all = [
            (*vcpus != to.vcpus, Setting::Vcpus, TakesEffect::NextBoot),
            (*memory != to.memory, Setting::Memory, TakesEffect::NextBoot),
            (*disks != to.disks, Setting::Disks, TakesEffect::NextBoot),
            (*kernel != to.kernel, Setting::Kernel, TakesEffect::NextBoot),
            (*initrd != to.initrd, Setting::Initrd, TakesEffect::NextBoot),
            (*cmdline != to.cmdline, Setting::Cmdline, TakesEffect::NextBoot),
            (*ha != to.ha, Setting::Ha, of_ha),
            (*priority != to.priority, Setting::HaPriority, TakesEffect::Now),
            (*nics != to.nics, Setting::Nics, TakesEffect::NextBoot),
            (*cpu_profile != to.cpu_profile, Setting::CpuProfile, TakesEffect::NextBoot),
            (*cpu_level != to.cpu_level, Setting::CpuLevel, TakesEffect::NextBoot),
            (*cluster != to.cluster, Setting::Cluster, TakesEffect::WhileStopped),
            (*pages != to.pages, Setting::HugePages, TakesEffect::NextBoot),
            (*hostname != to.hostname, Setting::Hostname, TakesEffect::NextBoot),
            (*seed != to.seed, Setting::Seed, TakesEffect::NextBoot),
            (*stop_timeout_s != to.stop_timeout_s, Setting::StopTimeout, TakesEffect::Now),
            (*no_freeze != to.no_freeze, Setting::Freeze, TakesEffect::Now),
            (pci.is_some() != to.pci.is_some(), Setting::Bus, TakesEffect::NextBoot),
            (*memory_max != to.memory_max, Setting::MemoryMax, TakesEffect::NextBoot),
            (pc.is_some() != to.pc.is_some(), Setting::Machine, TakesEffect::NextBoot),
            (is_other_container, Setting::Container, TakesEffect::NextBoot),
            (self.guest() != to.guest(), Setting::GuestKernel, TakesEffect::NextBoot),
        ];
        let common =
            all.into_iter().filter(|(differs, ..)| *differs).map(|(_, setting, when)| (setting, when));
        common
            .chain(self.pc_changes(to).into_iter().map(|name| (Setting::Pc(name), TakesEffect::NextBoot)))
            .collect()
    }

    /// Returns the names of the q35 settings that differ. The model of an added or removed device does not count.
    fn pc_changes(&self, to: &Self) -> Vec<&'static str> {
        let (Some(old), Some(new)) = (&self.pc, &to.pc) else { return Vec::new() };
        let mut names: Vec<_> = old.changes(new).collect();
        let mut disks = self.disk_volumes().filter(|disk| to.disks.contains(&(*disk).into()));
        if old.disk_model == new.disk_model && disks.any(|disk| self.disk_model(disk) != to.disk_model(disk))
        {
            names.push("disk_models");
        }
        let mut nics = self.nics.iter().filter(|nic| to.nics.contains(nic));
        if old.nic_model == new.nic_model && nics.any(|nic| self.nic_model(nic) != to.nic_model(nic)) {
            names.push("nic_models");
        }
        names
    }
}
