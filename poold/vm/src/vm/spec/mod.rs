//! Validated VM configuration. Every value that passes is acceptable to the VMM and the block store.

mod machine_id;
pub(super) mod nics;
pub(super) mod pc;
mod seed;
pub(super) mod stored_memory;

use crate::confine::SandboxPaths;
use crate::engine::qemu::PcConfig;
use crate::frame::lease::{FENCE_EXIT_MS_MAX, LeaseGuard};
use crate::request::{Refusal, check};
use crate::volumes::attachment::Attachment;
use guest_io::{MachineBus, PciPositions, Seed};
use guest_net::NetConfig;
use proto::cpu::{CPU_WORDS, LATER_WORDS_COUNT, MITIGATION_WORDS_COUNT, Mitigations};
use proto::{ByteCount, CpuFeatures, Epoch, LaterFeatures, MachineVersion, MemoryPages, Sabotage, VmId, v1};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use stored_memory::StoredMemory;

/// Maximum number of vCPUs, which the interrupt controller can address in its simplest mode.
const VCPUS_MAX: u32 = 64;

/// Minimum guest memory in bytes; no kernel fits into less.
const MEMORY_BYTES_MIN: u64 = 4 << 20;

/// Maximum guest memory in bytes.
const MEMORY_BYTES_MAX: u64 = 1 << 40;

/// Maximum number of disks, one per PCI slot. Without a PCI bus, the VMM also refuses more devices than it has
/// interrupts.
const DISKS_MAX: usize = guest_io::DISKS_MAX as usize;

/// Maximum number of NICs. Each needs an address window and an interrupt, in addition to those of the disks.
const NICS_MAX: usize = 8;

/// Maximum length of the kernel command line in bytes, as accepted by x86 kernels.
const CMDLINE_BYTES_MAX: usize = 2047;

/// A validated VM configuration.
#[derive(Debug, Clone)]
pub struct MachineSpec {
    pub vm: VmId,
    pub epoch: Epoch,
    /// Machine version, which determines the devices that the guest sees.
    pub version: MachineVersion,
    /// Bus on which the guest finds its devices.
    pub bus: MachineBus,
    pub vcpus: u32,
    pub memory: ByteCount,
    /// Maximum memory, up to which memory can be hot-plugged while the guest runs.
    pub memory_max: ByteCount,
    pub pages: MemoryPages,
    /// CPU features exposed to the guest; if unknown, all features of the host.
    pub cpu: CpuFeatures,
    /// Kernel image. `None` if the VM boots from `/boot` on its first disk or only receives a migration.
    pub kernel: Option<PathBuf>,
    pub initrd: Option<PathBuf>,
    pub cmdline: String,
    pub disks: Vec<Attachment>,
    /// The volume with the UEFI variables and the TPM's state.
    pub firmware_volume: Option<Attachment>,
    /// Set for a q35 VM.
    pub pc: Option<PcConfig>,
    pub nics: Vec<NetConfig>,
    /// Seed disk with the guest's initial settings, if any.
    pub seed: Option<Seed>,
    /// VM generation ID, which changes when the guest's disks or memory are reverted.
    pub generation: [u8; 16],
    /// Saved memory from which the guest resumes; `None` for a cold boot.
    pub stored: Option<StoredMemory>,
    pub lease: LeaseNeed,
    pub replica_socket: PathBuf,
    pub migration_ip: IpAddr,
    /// UDP ports for incoming migrations; `None` for any port.
    pub migration_ports: Option<RangeInclusive<u16>>,
}

/// Whether the VM needs a lease to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseNeed {
    /// No lease is needed, because the pool never restarts the VM elsewhere automatically.
    Exempt,
    /// The VM runs only under a lease. When the lease expires, its vCPUs must stop within `fence_exit_ns`.
    Required { fence_exit_ns: u64 },
}

impl LeaseNeed {
    /// Creates the lease guard that enforces this lease requirement.
    pub fn guard(self) -> LeaseGuard {
        match self {
            Self::Exempt => LeaseGuard::exempt(),
            Self::Required { fence_exit_ns } => LeaseGuard::new(fence_exit_ns),
        }
    }
}

impl MachineSpec {
    /// Validates and converts a VM configuration.
    ///
    /// # Errors
    /// A field is invalid; the error names the first such field.
    pub fn from_message(config: &v1::MachineConfig, views: &SandboxPaths) -> Result<Self, Refusal> {
        let spec = Self::common(config, views)?;
        Ok(Self { pc: config.pc.as_ref().map(|pc| pc::from_message(pc, &spec, views)).transpose()?, ..spec })
    }

    /// Returns the disks and the firmware volume.
    pub fn volumes(&self) -> Vec<Attachment> {
        self.disks.iter().chain(&self.firmware_volume).cloned().collect()
    }

    /// Validates the settings that both engines have.
    fn common(config: &v1::MachineConfig, views: &SandboxPaths) -> Result<Self, Refusal> {
        check(config.vm_id != 0, "vm_id", || "is missing".to_owned())?;
        check(config.epoch != 0, "epoch", || "is missing".to_owned())?;
        check((1..=VCPUS_MAX).contains(&config.vcpus), "vcpus", || {
            format!("{} is not within 1 to {VCPUS_MAX}", config.vcpus)
        })?;
        let memory = config.memory_bytes;
        let fits = (MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&memory);
        check(fits && memory.is_multiple_of(proto::limits::BLOCK_BYTES as u64), "memory_bytes", || {
            format!("{memory} is not a whole number of pages from {MEMORY_BYTES_MIN} to {MEMORY_BYTES_MAX}")
        })?;
        let pages = MemoryPages::of_flag(config.huge_pages);
        check(memory.is_multiple_of(pages.bytes().0), "memory_bytes", || {
            format!("{memory} is not a whole number of pages of {}", pages.bytes())
        })?;
        check_lengths(config)?;
        let (version, newest) = (MachineVersion::of_message(config.machine_version), MachineVersion::NEWEST);
        check(version <= newest, "machine_version", || {
            format!(
                "{version} is newer than {newest}, the newest that this release can build: install the newer release"
            )
        })?;
        let migration_ip = config.migration_ip.parse().map_err(|_| Refusal::Invalid {
            field: "migration_ip",
            problem: format!("`{}` is not an IP address", config.migration_ip),
        })?;
        let cpu = features(
            "cpu_words",
            &v1::ProcessorFeatures {
                words: config.cpu_words.clone(),
                address_bits: config.cpu_address_bits,
                later_words: config.cpu_later_words.clone(),
                arch_capabilities: config.cpu_arch_capabilities,
                mitigation_words: config.cpu_mitigation_words.clone(),
            },
        )?;
        let (disks, firmware_volume) = volumes(config)?;
        let nics: Vec<_> = config.nics.iter().map(nics::from_message).collect::<Result<_, _>>()?;
        let seed = seed::of_config(config, &nics, views)?;
        let own = config.seed.as_ref().map_or(&config.identity, |seed| &seed.instance_id);
        let identified = machine_id::cmdline(&config.cmdline, own, CMDLINE_BYTES_MAX);
        let lease = if config.lease_exempt || Sabotage::LeaseIgnored.is_on() {
            LeaseNeed::Exempt
        } else {
            LeaseNeed::Required { fence_exit_ns: config.fence_exit_ms * 1_000_000 }
        };
        Ok(Self {
            vm: VmId(config.vm_id),
            epoch: Epoch(config.epoch),
            version,
            bus: config.pci.as_ref().map_or(Ok(MachineBus::Mmio), |pci| bus(pci, disks.len(), nics.len()))?,
            vcpus: config.vcpus,
            memory: ByteCount(memory),
            memory_max: ByteCount(config.memory_max_bytes.clamp(memory, MEMORY_BYTES_MAX)),
            pages,
            cpu,
            kernel: optional_path("kernel_path", &config.kernel_path, views)?,
            initrd: optional_path("initrd_path", &config.initrd_path, views)?,
            cmdline: movable(
                seed::cmdline(identified, config.seed.as_ref(), CMDLINE_BYTES_MAX),
                config.memory_max_bytes > memory,
            ),
            disks,
            nics,
            seed,
            firmware_volume,
            pc: None,
            generation: machine_id::generation(&config.generation),
            stored: config.memory.as_ref().map(StoredMemory::from_message).transpose()?,
            lease,
            replica_socket: path("replica_socket", &config.replica_socket, views)?,
            migration_ip,
            migration_ports: ports(config)?,
        })
    }
}

/// Checks the upper limits on lengths, counts and timeouts.
fn check_lengths(config: &v1::MachineConfig) -> Result<(), Refusal> {
    check(config.cmdline.len() <= CMDLINE_BYTES_MAX, "cmdline", || {
        format!("{} bytes exceed the limit of {CMDLINE_BYTES_MAX}", config.cmdline.len())
    })?;
    check(config.fence_exit_ms <= FENCE_EXIT_MS_MAX, "fence_exit_ms", || {
        format!("{} is more than {FENCE_EXIT_MS_MAX}", config.fence_exit_ms)
    })?;
    check(config.nics.len() <= NICS_MAX, "nics", || {
        format!("{} network interfaces exceed the limit of {NICS_MAX}", config.nics.len())
    })
}

/// Returns the disks, and the firmware volume if there is one.
fn volumes(config: &v1::MachineConfig) -> Result<(Vec<Attachment>, Option<Attachment>), Refusal> {
    let firmware = config.pc.as_ref().map_or(0, |pc| pc.firmware_volume_id);
    let count = config.volumes.iter().filter(|volume| volume.volume_id != firmware).count();
    check(count <= DISKS_MAX, "volumes", || format!("{count} disks exceed the limit of {DISKS_MAX}"))?;
    let mut disks: Vec<_> = config.volumes.iter().map(Attachment::from_message).collect::<Result<_, _>>()?;
    check_distinct(&disks)?;
    let firmware = disks.extract_if(.., |disk| disk.volume.0 == firmware).next();
    Ok((disks, firmware))
}

/// Makes a guest with memory hot-plug online new memory as movable, so that it can be unplugged again. An explicit
/// `memhp_default_state` on the command line is respected.
fn movable(mut line: String, can_grow: bool) -> String {
    const ARGUMENT: &str = " memhp_default_state=online_movable";
    if can_grow && !line.contains("memhp_default_state=") && line.len() + ARGUMENT.len() <= CMDLINE_BYTES_MAX
    {
        line.push_str(ARGUMENT);
    }
    line
}

/// Builds the PCI bus layout, checking that each disk and NIC has its own slot.
fn bus(places: &v1::PciPlaces, disks: usize, nics: usize) -> Result<MachineBus, Refusal> {
    let disks = places_of("pci.disks", &places.disks, disks, guest_io::DISKS_MAX)?;
    Ok(MachineBus::Pci(PciPositions {
        disks,
        nics: places_of("pci.nics", &places.nics, nics, guest_io::NICS_MAX)?,
    }))
}

fn places_of(field: &'static str, given: &[u32], devices: usize, max: u8) -> Result<Vec<u8>, Refusal> {
    check(given.len() == devices, field, || {
        format!("the number of slots is {}, but must be {devices}", given.len())
    })?;
    let mut places = Vec::new();
    for place in given {
        let known = u8::try_from(*place).ok().filter(|place| *place < max && !places.contains(place));
        places.push(known.ok_or_else(|| Refusal::Invalid {
            field,
            problem: format!("slot {place} is taken, or not below {max}"),
        })?);
    }
    Ok(places)
}

fn ports(config: &v1::MachineConfig) -> Result<Option<RangeInclusive<u16>>, Refusal> {
    let (first, last) = (config.migration_port_first, config.migration_port_last);
    if last == 0 {
        return Ok(None);
    }
    let ports = u16::try_from(first).ok().zip(u16::try_from(last).ok()).filter(|(first, last)| first <= last);
    let invalid = || Refusal::Invalid {
        field: "migration_port_last",
        problem: format!("{first} to {last} is not a port range"),
    };
    ports.map(|(first, last)| Some(first..=last)).ok_or_else(invalid)
}

fn check_distinct(disks: &[Attachment]) -> Result<(), Refusal> {
    for (index, disk) in disks.iter().enumerate() {
        let again = disks[..index].iter().any(|other| other.volume == disk.volume);
        check(!again, "volumes", || format!("{} is attached twice", disk.volume))?;
    }
    Ok(())
}

fn optional_path(field: &'static str, text: &str, views: &SandboxPaths) -> Result<Option<PathBuf>, Refusal> {
    if text.is_empty() { Ok(None) } else { path(field, text, views).map(Some) }
}

/// Translates a host path to its path inside the sandbox.
fn path(field: &'static str, text: &str, views: &SandboxPaths) -> Result<PathBuf, Refusal> {
    views.inside(Path::new(text)).ok_or_else(|| Refusal::Invalid {
        field,
        problem: format!("`{text}` is not in a directory that this process can see"),
    })
}

/// Converts a CPU feature message. A message without feature words means that the features are unknown.
pub fn features(field: &'static str, message: &v1::ProcessorFeatures) -> Result<CpuFeatures, Refusal> {
    if message.words.is_empty() {
        return Ok(CpuFeatures::default());
    }
    let refused = |count: usize, wanted: usize| Refusal::Invalid {
        field,
        problem: format!("the number of feature words is {count}, but must be {wanted}"),
    };
    let known = CpuFeatures::from_words(&message.words, message.address_bits);
    let known = known.ok_or_else(|| refused(message.words.len(), CPU_WORDS))?;
    let later = LaterFeatures::from_words(&message.later_words, message.arch_capabilities);
    let later = later.ok_or_else(|| refused(message.later_words.len(), LATER_WORDS_COUNT))?;
    let mitigations = Mitigations::from_words(&message.mitigation_words)
        .ok_or_else(|| refused(message.mitigation_words.len(), MITIGATION_WORDS_COUNT))?;
    Ok(CpuFeatures { later, mitigations, ..known })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn views() -> SandboxPaths {
        SandboxPaths::jailed(Path::new("/vms/vm-7-e2"), Some(Path::new("/data/run")))
    }

    fn config() -> v1::MachineConfig {
        v1::MachineConfig {
            vm_id: 7,
            epoch: 2,
            vcpus: 1,
            memory_bytes: 64 << 20,
            kernel_path: "/vms/vm-7-e2/kernel".to_owned(),
            volumes: vec![crate::volumes::attachment::fixture(3)],
            fence_exit_ms: 500,
            replica_socket: "/data/run/replica.sock".to_owned(),
            migration_ip: "127.0.0.1".to_owned(),
            ..v1::MachineConfig::default()
        }
    }

    #[test]
    fn a_complete_configuration_passes() {
        let spec = MachineSpec::from_message(&config(), &views()).unwrap();
        assert_eq!((spec.vm, spec.epoch, spec.disks.len()), (VmId(7), Epoch(2), 1));
        assert_eq!(spec.lease, LeaseNeed::Required { fence_exit_ns: 500_000_000 });
        assert_eq!((spec.version, spec.initrd), (MachineVersion::FIRST, None));
        assert_eq!(spec.kernel.as_deref(), Some(Path::new("/kernel")));
        assert_eq!(spec.replica_socket, Path::new("/run/replica.sock"));
    }

    #[test]
    fn a_guest_that_can_get_memory_is_told_to_keep_it_movable() {
        let line = |memory_max_bytes, cmdline: &str| {
            let config = v1::MachineConfig { memory_max_bytes, cmdline: cmdline.to_owned(), ..config() };
            MachineSpec::from_message(&config, &views()).unwrap().cmdline
        };
        assert_eq!(line(0, "quiet"), "quiet");
        assert_eq!(line(128 << 20, "quiet"), "quiet memhp_default_state=online_movable");
        assert_eq!(line(128 << 20, "memhp_default_state=offline"), "memhp_default_state=offline");
    }

    #[test]
    fn each_unusable_field_is_named() {
        type Spoil = fn(&mut v1::MachineConfig);
        let cases: [(&str, Spoil); 20] = [
            ("memory.volume", |config| config.memory = Some(v1::StoredMemory::default())),
            ("pci.disks", |config| config.pci = Some(v1::PciPlaces::default())),
            ("pci.disks", |config| config.pci = Some(v1::PciPlaces { disks: vec![16], nics: vec![] })),
            ("pci.nics", |config| config.pci = Some(v1::PciPlaces { disks: vec![3], nics: vec![0] })),
            ("machine_version", |config| config.machine_version = MachineVersion::NEWEST.0 + 1),
            ("cpu_words", |config| config.cpu_words = vec![1, 2]),
            ("seed.instance_id", |config| config.seed = Some(v1::MachineSeed::default())),
            ("seed.user_data", |config| {
                let (instance_id, user_data) = ("web".to_owned(), vec![0; (64 << 10) + 1]);
                config.seed = Some(v1::MachineSeed { instance_id, user_data, ..v1::MachineSeed::default() });
            }),
            ("vm_id", |config| config.vm_id = 0),
            ("epoch", |config| config.epoch = 0),
            ("vcpus", |config| config.vcpus = 65),
            ("memory_bytes", |config| config.memory_bytes += 1),
            ("cmdline", |config| config.cmdline = "x".repeat(2048)),
            ("fence_exit_ms", |config| config.fence_exit_ms = u64::MAX),
            ("migration_ip", |config| config.migration_ip = "here".to_owned()),
            ("kernel_path", |config| config.kernel_path = "images/kernel".to_owned()),
            ("initrd_path", |config| config.initrd_path = "/etc/shadow".to_owned()),
            ("replica_socket", |config| config.replica_socket = "/run/other.sock".to_owned()),
            ("volumes", |config| config.volumes = vec![crate::volumes::attachment::fixture(3); 9]),
            ("volumes", |config| config.volumes = vec![crate::volumes::attachment::fixture(3); 2]),
        ];
        for (expected, spoil) in cases {
            let mut config = config();
            spoil(&mut config);
            match MachineSpec::from_message(&config, &views()) {
                Err(Refusal::Invalid { field, .. }) => assert_eq!(field, expected),
                other => panic!("{expected}: {other:?}"),
            }
        }
    }
}
