//! The configuration from which a machine is built.

use crate::exit::GuestExit;
use guest_io::{BlockBackend, ConsoleRing, MachineBus, Seed};
use guest_net::NetConfig;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::Sender;
use types::{ByteCount, CpuFeatures, MachineVersion, MemoryPages};

/// The VMM's configuration of a virtual machine.
pub struct MachineConfig {
    /// Machine version, which determines the virtual hardware. A running guest keeps the version that it booted with.
    pub version: MachineVersion,
    /// Number of vCPUs.
    pub vcpus: u32,
    /// Guest memory size at boot.
    pub memory: ByteCount,
    /// Maximum memory for hot-plug, which needs a PCI bus and small pages. If equal to `memory`, memory hot-plug is
    /// off.
    pub memory_max: ByteCount,
    /// Page size that backs guest memory.
    pub pages: MemoryPages,
    /// An existing file with the machine's memory content. With `None`, memory starts zeroed.
    pub memory_file: Option<File>,
    /// CPU features exposed to the guest. If unknown, the guest gets all features of this host.
    pub cpu: CpuFeatures,
    /// Transport of the virtio devices.
    pub bus: MachineBus,
    /// Disks in the order of their guest device names, each with the serial number that the guest sees.
    pub disks: Vec<(String, Arc<dyn BlockBackend>)>,
    /// Seed disk, attached after the other disks. With `None`, the guest has neither a seed disk nor SMBIOS tables.
    pub seed: Option<Seed>,
    /// NICs, each with its tap device.
    pub nics: Vec<(NetConfig, OwnedFd)>,
    /// Ring buffer that receives console output.
    pub console: ConsoleRing,
    /// Lease deadline on `CLOCK_BOOTTIME`, in nanoseconds. No vCPU enters the guest after it.
    pub lease_deadline_ns: Arc<AtomicU64>,
    /// Channel that receives one message when the guest exits.
    pub exits: Sender<GuestExit>,
}

impl MachineConfig {
    /// Returns a minimal configuration for tests and benchmarks: one vCPU, no attached devices, no guest agent, and a
    /// lease that never expires.
    #[must_use]
    pub fn bare(memory: ByteCount, exits: Sender<GuestExit>) -> Self {
        Self {
            version: MachineVersion::FIRST,
            vcpus: 1,
            memory,
            memory_max: memory,
            pages: MemoryPages::Small,
            memory_file: None,
            cpu: CpuFeatures::default(),
            bus: MachineBus::default(),
            disks: Vec::new(),
            seed: None,
            nics: Vec::new(),
            console: ConsoleRing::default(),
            lease_deadline_ns: Arc::new(AtomicU64::new(u64::MAX)),
            exits,
        }
    }
}
