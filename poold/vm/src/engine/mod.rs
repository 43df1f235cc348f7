//! The interface between a VM process and the hypervisor that runs the guest.
//!
//! ```text
//!  create ──▶ boot ──▶ installed in the run gate ──▶ running ⇄ paused ──▶ drain
//!                                                       └──▶ the guest exits: `EngineConfig::on_exit`
//! ```
//! An engine emulates the machine. Volumes, the lease, the guest agent client and every decision stay in the VM process.
//!
//! A running guest leaves an engine by migration or [`suspend`] ([`departure`]), and enters another through [`arrival`].

pub mod arrival;
pub mod builtin;
pub mod departure;
mod hotplug;
mod incoming_memory;
pub mod qemu;
pub mod suspend;
mod throttle;

pub use hotplug::Hotplug;

use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::{Hold, RunGate, Vcpus};
use crate::volumes::DiskBackend;
use departure::Mobility;
use guest_io::{BlockBackend, ConsoleRing, MachineBus, PortLink, Seed};
use guest_net::NetConfig;
use migrate::{PageSupply, VmError};
use proto::pc::DisplayProtocol;
use proto::{ByteCount, CpuFeatures, MacAddress, MachineVersion, MemoryPages};
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

/// One guest machine on a hypervisor. It starts paused, with its links down.
///
/// Only the run gate pauses and resumes it, through [`Vcpus`]. Methods that are documented as blocking must not be called
/// from the process's main task.
pub trait Engine: Vcpus<Error = EngineError> + Hotplug + Mobility + Send + Sync {
    /// Loads the guest's kernel and sets its VM generation ID. Called at most once, before the first resume. Blocks.
    ///
    /// # Errors
    /// There is nothing to boot, or it can't be loaded.
    fn boot(&self, source: BootSource, generation: [u8; 16]) -> Result<(), EngineError>;

    /// Presses the ACPI power button.
    ///
    /// # Errors
    /// The event can't be delivered.
    fn press_power_button(&self) -> Result<(), EngineError>;

    /// Returns whether the guest handles the power button.
    fn listens_to_power_button(&self) -> bool;

    /// Announces the NICs' MAC addresses and multicast groups on their networks. Does nothing while the links are down.
    fn announce_nics(&self);

    /// Writes to the serial console and returns the number of bytes accepted. Output goes to [`EngineConfig::console`].
    fn serial_input(&self, bytes: &[u8]) -> usize;

    /// Opens a viewer's connection to the screen. A SPICE viewer must present the password. Blocks.
    ///
    /// # Errors
    /// The machine has no screen, or none with this protocol.
    fn open_screen(&self, _protocol: DisplayProtocol, _password: &str) -> Result<UnixStream, EngineError> {
        Err(EngineError::Hypervisor("the built-in machine has no screen".into()))
    }

    /// Returns the guest agent's port, if the machine has one.
    fn agent_port(&self) -> Option<Arc<PortLink>>;

    /// Notifies the guest of disks that have been resized.
    fn refresh_disk_sizes(&self);

    /// Returns the positions of the disks whose writes are held back for lack of space.
    fn disks_without_space(&self) -> Vec<usize>;

    /// Retries the guest's disk writes that are stalled for lack of space. This call blocks.
    fn retry_writes(&self);

    /// Stops the devices from taking requests and blocks until none is in flight. Returns `false` if the deadline passes
    /// first.
    fn drain(&self, deadline: Instant) -> bool;

    /// Returns the guest's status as reported by the VMM engine.
    fn status(&self) -> EngineStatus;

    /// Returns the guest's resource usage.
    fn stats(&self) -> EngineStats;
}

/// Description of the machine that an engine builds.
pub struct EngineConfig {
    /// Set for a q35 VM.
    pub qemu: Option<qemu::QemuConfig>,
    pub version: MachineVersion,
    pub bus: MachineBus,
    pub vcpus: u32,
    /// Size of guest memory at boot, before any hot-plug.
    pub memory: ByteCount,
    /// Maximum memory, up to which memory can be hot-plugged.
    pub memory_max: ByteCount,
    pub pages: MemoryPages,
    /// CPU features exposed to the guest; if unknown, all features of the host.
    pub cpu: CpuFeatures,
    pub disks: Vec<DiskBackend>,
    pub seed: Option<Seed>,
    /// Configuration and tap of each NIC.
    pub nics: Vec<(NetConfig, OwnedFd)>,
    /// Receives the serial console's output.
    pub console: ConsoleRing,
    /// Lease deadline in nanoseconds of CLOCK_BOOTTIME. No vCPU may enter the guest after it.
    pub lease_deadline_ns: Arc<AtomicU64>,
    /// Called when the guest exits, on a thread that may block.
    pub on_exit: Box<dyn FnOnce(EngineExit) + Send>,
}

impl EngineConfig {
    /// Returns the size of guest memory in pages, including the hot-plug area.
    pub fn page_count(&self) -> u64 {
        proto::page::whole_size(self.memory, self.memory_max, self.pages).0 / migrate::PAGE_BYTES as u64
    }

    /// Returns the number of pages that a migration sends, and those of them that are in the memory file of a return migration.
    pub fn migrated_pages(&self) -> (u64, Range<u64>) {
        self.qemu.as_ref().map_or((self.page_count(), 0..self.page_count()), qemu::QemuConfig::migrated_pages)
    }
}

/// Source of the kernel that a VM boots.
pub enum BootSource {
    /// Kernel and initrd files from the pool's images.
    Files { kernel: PathBuf, initrd: Option<PathBuf>, cmdline: String },
    /// The kernel in `/boot` on the VM's disks, whose volumes must be active.
    Disks { disks: Vec<Arc<dyn BlockBackend>>, cmdline: String },
}

/// Reason why a guest has stopped by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineExit {
    Poweroff,
    Reboot,
    Crash { cause: String },
}

/// Status of a running guest, as reported by the VM's engine.
pub struct EngineStatus {
    /// Current guest memory, including hot-plugged memory.
    pub memory: ByteCount,
    /// Number of times that the guest has read its seed; `None` without a seed disk.
    pub seed_reads: Option<u64>,
    pub addresses: Vec<NicAddresses>,
    /// Notes on where the guest's boot deviated from the boot loader configuration on its disk. They quote untrusted
    /// disk content.
    pub boot_notes: Vec<String>,
    /// After a q35 guest's reboot, the encoded RTC offset and TPM requests for the next VM process.
    pub reboot_state: Option<String>,
}

/// IP addresses that were learned from the traffic of one NIC.
pub struct NicAddresses {
    pub mac: MacAddress,
    pub addresses: Vec<IpAddr>,
}

/// Resource usage of a guest.
pub struct EngineStats {
    pub vcpus: Vec<VcpuStats>,
    /// Current guest memory, including hot-plugged memory.
    pub memory: ByteCount,
    /// Amount of guest memory that is resident in host memory.
    pub resident: ByteCount,
}

/// Cumulative counters of one vCPU.
pub struct VcpuStats {
    pub cpu: Duration,
    /// Number of this vCPU's page faults that the host has resolved.
    pub faults: u64,
}

/// Failure of an operation of the engine that runs the VM.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The hypervisor reported an error.
    #[error(transparent)]
    Hypervisor(Box<dyn std::error::Error + Send + Sync>),
    /// The thread that runs an engine operation could not be started, or panicked.
    #[error("{action}: {source}")]
    Thread {
        action: &'static str,
        #[source]
        source: io::Error,
    },
}

/// Opens the host devices that engines need. Must be called before the process enters its sandbox.
pub fn open_host_devices() {
    builtin::open_host_devices();
    guest_memory::userfaultfd::open_early();
}

/// Builds a paused machine with empty memory. Blocks.
///
/// # Errors
/// The hypervisor can't build the machine.
pub fn create(mut config: EngineConfig) -> Result<Arc<dyn Engine>, EngineError> {
    match config.qemu.take() {
        Some(qemu) => Ok(qemu::QemuEngine::new(config, qemu, None)?),
        None => Ok(builtin::BuiltinEngine::new(config, None)?),
    }
}

/// Installs an engine whose guest has booted elsewhere in the run gate, paused for `reason`. Blocks.
fn install_held(
    gate: &SharedGate<dyn Engine>,
    engine: Arc<dyn Engine>,
    reason: Hold,
) -> Result<(), EngineError> {
    let mut gate = lock(gate);
    gate.hold(reason)?;
    gate.install(engine)?;
    gate.release(Hold::Boot)
}

/// Pauses the guest while post-copy can't deliver its missing pages. Blocks.
fn follow_page_supply(gate: &mut RunGate<dyn Engine>, supply: PageSupply) -> Result<(), VmError> {
    let changed = match supply {
        PageSupply::Broken => gate.hold(Hold::Starved),
        PageSupply::Flows => gate.release(Hold::Starved),
    };
    changed.map_err(|error| VmError::new("pause or resume its vCPUs for missing pages", error))
}

/// Runs a blocking engine operation on the blocking thread pool.
pub async fn blocking<T: Send + 'static>(
    action: &'static str,
    work: impl FnOnce() -> Result<T, EngineError> + Send + 'static,
) -> Result<T, EngineError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(EngineError::Thread { action, source: io::Error::other(error) }))
}
