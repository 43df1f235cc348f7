//! The settings of a VM: the only list of them. Creation, change, copy, state and API use it.
//!
//! A new setting is a field at the end of [`VmSpec`] with a default, at which it is not written: so a pool of an older level has states
//! and entries without it. [`check`](VmSpec::check), [`level`](VmSpec::level) and [`changes`](VmSpec::changes) name every field
//! and don't compile before they know a new one.

use super::{GuestSeed, PciBus};
use crate::{
    form::is_default,
    limits::{
        CMDLINE_BYTES_MAX, STOP_TIMEOUT_S_DEFAULT, STOP_TIMEOUT_S_MAX, VCPUS_MAX, VM_MEMORY_BYTES_MAX,
        VM_MEMORY_BYTES_MIN, VM_NICS_MAX,
    },
    rejection::{Field, MemoryRejection, NetworkRejection, Rejection, check_length, check_range},
};
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{
    ByteCount, ClusterId, CpuLevel, CpuProfile, ImageId, MacAddress, MemoryPages, NetworkId, VolumeId,
    limits::{BLOCK_BYTES, is_valid_name},
};

/// How many times the memory that it boots with a guest can get.
const MEMORY_GROWTH_MAX: u64 = 4;

/// Priority of recovery of a VM whose creator names none.
const PRIORITY_DEFAULT: u8 = 100;

/// What a machine consists of, and what the pool does for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSpec {
    /// Virtual CPUs.
    pub vcpus: u32,
    /// Guest memory, a multiple of its pages.
    pub memory: ByteCount,
    /// Disks in device order.
    pub disks: Vec<DiskSpec>,
    /// Kernel to boot; without one the first disk's own `/boot` is looked at.
    pub kernel: Option<ImageId>,
    /// Initial RAM disk.
    pub initrd: Option<ImageId>,
    /// Kernel command line.
    pub cmdline: String,
    /// What happens when its host is lost.
    pub ha: HaPolicy,
    /// Order of recovery, highest first.
    pub priority: u8,
    /// Network interfaces in device order.
    pub nics: Vec<NicSpec>,
    /// Which features the guest sees; none: what its cluster says.
    pub cpu_profile: Option<CpuProfile>,
    /// Its cluster; none: the default one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cluster: Option<ClusterId>,
    /// What its memory is made of.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pages: MemoryPages,
    /// Host name that the guest gets by DHCP; none: the VM's name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// What cloud-init in the guest is given; none: it finds no seed disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seed: Option<Box<GuestSeed>>,
    /// Seconds that the guest has to shut itself down before its power is cut; none: [`STOP_TIMEOUT_S_DEFAULT`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_timeout_s: Option<u32>,
    /// Its file systems never stand still for a snapshot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_freeze: bool,
    /// Its PCI bus; none: its guest finds devices by virtio-mmio, at its boot alone.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pci: Option<PciBus>,
    /// How much memory its guest can get while it runs; none: what it boots with.
    #[serde(default, skip_serializing_if = "is_default")]
    pub memory_max: Option<ByteCount>,
    /// The x86-64 level that its guest needs, whatever the profile says; none: any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cpu_level: Option<CpuLevel>,
}

/// A disk. Written as the id of its volume, as long as that is all there is to say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DiskSpec {
    /// Its content; a volume belongs to one VM only.
    pub volume: VolumeId,
}

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Nic")]
pub struct NicSpec {
    /// What it is on.
    pub network: NetworkId,
    /// Unique in the pool, and locally administered. None in a command for one that is new: `apply` chooses its addresses.
    #[serde(default, with = "chosen")]
    pub mac: Option<MacAddress>,
    /// Its address, where the pool gives them.
    pub ip: Option<Ipv4Addr>,
}

/// Hardware addresses that may not be chosen yet. States always have one, so it is written as an address, and none as zeros.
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

/// What happens to a VM when its host is lost or its process dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HaPolicy {
    /// The pool starts it again.
    Restart,
    /// Nobody starts it but an operator; it needs no lease to run.
    None,
}

/// A setting of a VM, as a change names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// [`VmSpec::vcpus`]
    Vcpus,
    /// [`VmSpec::memory`]
    Memory,
    /// [`VmSpec::disks`]
    Disks,
    /// [`VmSpec::kernel`]
    Kernel,
    /// [`VmSpec::initrd`]
    Initrd,
    /// [`VmSpec::cmdline`]
    Cmdline,
    /// [`VmSpec::ha`]
    Ha,
    /// [`VmSpec::priority`]
    HaPriority,
    /// [`VmSpec::nics`]
    Nics,
    /// [`VmSpec::cpu_profile`]
    CpuProfile,
    /// [`VmSpec::cpu_level`]
    CpuLevel,
    /// [`VmSpec::cluster`]
    Cluster,
    /// [`VmSpec::pages`]
    HugePages,
    /// [`VmSpec::hostname`]
    Hostname,
    /// [`VmSpec::seed`]
    Seed,
    /// [`VmSpec::stop_timeout_s`]
    StopTimeout,
    /// [`VmSpec::no_freeze`]
    Freeze,
    /// [`VmSpec::pci`]
    Bus,
    /// [`VmSpec::memory_max`]
    MemoryMax,
}

/// When a change of a setting takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum When {
    /// At once, whatever the VM does.
    Now,
    /// When the guest boots next.
    NextBoot,
    /// At once, but only a stopped VM can be changed.
    WhileStopped,
}

impl Setting {
    /// Its key in JSON.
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
        }
    }

    /// The same for people.
    #[must_use]
    pub fn word(self) -> String {
        self.as_str().trim_end_matches("_bytes").trim_end_matches("_s").replace('_', " ")
    }
}

impl HaPolicy {
    /// The word that operators see and write.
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
    /// A new interface, whose addresses are to be chosen.
    #[must_use]
    pub const fn on(network: NetworkId) -> Self {
        Self { network, mac: None, ip: None }
    }

    /// Whether both have the same MAC address, or the same IP address on one network.
    pub(crate) fn collides_with(&self, other: &Self) -> bool {
        self.mac == other.mac || (self.ip.is_some() && (self.network, self.ip) == (other.network, other.ip))
    }
}

/// What a creator gets who says nothing. vCPUs and memory must be said.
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
        }
    }
}

/// Checks the time that a guest is to have to shut itself down.
pub(crate) fn check_stop_timeout(seconds: u32) -> Result<(), Rejection> {
    let ms = |seconds: u32| u64::from(seconds) * 1000;
    check_range(Field::StopTimeout, ms(seconds), ms(1), ms(STOP_TIMEOUT_S_MAX))
}

/// The feature level that a profile of processors needs, if a later one than the oldest.
#[must_use]
pub(crate) fn level_of(profile: CpuProfile) -> Option<u32> {
    (!profile.is_released()).then_some(5)
}

impl VmSpec {
    /// Its volumes in device order.
    pub fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.disks.iter().map(|disk| disk.volume)
    }

    /// Those of them that its machine has, in device order. One that was pulled has no place on the PCI bus any more, and is only still open.
    pub fn plugged_volumes(&self) -> impl Iterator<Item = VolumeId> {
        let bus = self.pci.as_ref();
        self.volumes().filter(move |volume| bus.is_none_or(|bus| bus.disks.contains_key(volume)))
    }

    /// Its network interfaces with the numbers of their taps: their places on the PCI bus, else in the list. One that was pulled has none,
    /// or it would get the tap of another.
    pub fn cards(&self) -> impl Iterator<Item = (usize, &NicSpec)> {
        self.nics.iter().enumerate().filter_map(move |(index, nic)| {
            let number = match &self.pci {
                Some(bus) => usize::from(*bus.nics.get(&nic.mac?)?),
                None => index,
            };
            Some((number, nic))
        })
    }

    /// Seconds that the guest has to shut itself down.
    #[must_use]
    pub fn stop_timeout_s(&self) -> u32 {
        self.stop_timeout_s.unwrap_or(STOP_TIMEOUT_S_DEFAULT)
    }

    /// Checks each setting by itself. What it refers to (volumes, images, networks, a cluster) only the state knows.
    ///
    /// # Errors
    /// The first one that is out of its range. `disks_max` depends on the feature level: see `PoolState::disks_max`.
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
            // The guest's kernel keeps its own data, also on what is plugged, in the memory that it boots with.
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
            return Err(NetworkRejection::TooManyCards { count, max }.into());
        }
        if let Some(name) = hostname.as_ref().filter(|name| !is_valid_name(name)) {
            return Err(Rejection::BadName { name: name.clone() });
        }
        if let Some(seconds) = stop_timeout_s {
            check_stop_timeout(*seconds)?;
        }
        seed.as_ref().map_or(Ok(()), |seed| seed.check())
    }

    /// The feature level that a pool must have for these settings; none: every pool knows them.
    #[must_use]
    pub fn level(&self) -> Option<u32> {
        // Those that came later ask for their level when they are not at their default.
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
        } = self;
        let of_profile = cpu_profile.and_then(level_of).max(cpu_level.map(|_| 6));
        let is_new = hostname.is_some() || seed.is_some() || stop_timeout_s.is_some() || *no_freeze;
        let is_new = is_new || pci.is_some() || memory_max.is_some();
        let of_seed = seed.as_ref().is_some_and(|seed| seed.has_changes()).then_some(6);
        is_new.then_some(5).max(of_profile).max(of_seed)
    }

    /// What differs in other settings of the same VM, and when each change takes effect.
    #[must_use]
    pub fn changes(&self, to: &Self) -> Vec<(Setting, When)> {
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
        } = self;
        // A machine that runs without a lease may go on at a host that the pool has given up.
        let of_ha = if to.ha == HaPolicy::Restart { When::NextBoot } else { When::Now };
        let all = [
            (*vcpus != to.vcpus, Setting::Vcpus, When::NextBoot),
            (*memory != to.memory, Setting::Memory, When::NextBoot),
            (*disks != to.disks, Setting::Disks, When::NextBoot),
            (*kernel != to.kernel, Setting::Kernel, When::NextBoot),
            (*initrd != to.initrd, Setting::Initrd, When::NextBoot),
            (*cmdline != to.cmdline, Setting::Cmdline, When::NextBoot),
            (*ha != to.ha, Setting::Ha, of_ha),
            (*priority != to.priority, Setting::HaPriority, When::Now),
            (*nics != to.nics, Setting::Nics, When::NextBoot),
            (*cpu_profile != to.cpu_profile, Setting::CpuProfile, When::NextBoot),
            (*cpu_level != to.cpu_level, Setting::CpuLevel, When::NextBoot),
            (*cluster != to.cluster, Setting::Cluster, When::WhileStopped),
            (*pages != to.pages, Setting::HugePages, When::NextBoot),
            (*hostname != to.hostname, Setting::Hostname, When::NextBoot),
            (*seed != to.seed, Setting::Seed, When::NextBoot),
            (*stop_timeout_s != to.stop_timeout_s, Setting::StopTimeout, When::Now),
            (*no_freeze != to.no_freeze, Setting::Freeze, When::Now),
            (pci.is_some() != to.pci.is_some(), Setting::Bus, When::NextBoot),
            (*memory_max != to.memory_max, Setting::MemoryMax, When::NextBoot),
        ];
        all.into_iter().filter(|(differs, ..)| *differs).map(|(_, setting, when)| (setting, when)).collect()
    }
}
