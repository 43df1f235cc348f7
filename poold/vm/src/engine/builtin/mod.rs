//! The built-in engine, which is the crate `vmm` on KVM. No other part of this program names that crate.
//!
//! This file implements [`Engine`]. The other capabilities are:
//! - [`hotplug`]: hot-plug of disks, NICs and memory.
//! - [`outgoing`], [`incoming`]: the VM at either end of a live migration.
//! - [`suspend`]: saves the VM to a volume and restores it.

mod arrival_log;
mod hotplug;
pub mod incoming;
pub mod outgoing;
pub mod suspend;

use super::{
    BootSource, Engine, EngineConfig, EngineError, EngineExit, EngineStats, EngineStatus, NicAddresses,
    VcpuStats,
};
use crate::frame::gate::Vcpus;
use guest_io::PortLink;
use guest_net::LinkState;
use proto::ByteCount;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, mpsc};
use std::time::Instant;
use vmm::virtio::GuestAddresses;
use vmm::{BootConfig, GuestExit, Machine, MachineConfig, MachineError, VcpuActivity};

/// Unit of the block count that `stat` reports, in bytes.
const STAT_BLOCK_BYTES: u64 = 512;

/// A guest on the built-in VMM.
pub struct BuiltinEngine {
    machine: Arc<Machine>,
    arrival_log: Arc<arrival_log::ArrivalLog>,
}

impl BuiltinEngine {
    /// Builds a paused VM whose guest memory is backed by `memory_file`, or is newly allocated if that is `None`.
    /// Blocks the calling thread.
    pub(super) fn new(config: EngineConfig, memory_file: Option<File>) -> Result<Arc<Self>, EngineError> {
        let machine = Machine::new(MachineConfig {
            version: config.version,
            bus: config.bus,
            vcpus: config.vcpus,
            memory: config.memory,
            memory_max: config.memory_max,
            pages: config.pages,
            memory_file,
            cpu: config.cpu,
            disks: config.disks.into_iter().map(|disk| (disk.name, disk.backend)).collect(),
            seed: config.seed,
            nics: config.nics,
            console: config.console,
            lease_deadline_ns: config.lease_deadline_ns,
            exits: watch_exit(config.on_exit)?,
        })?;
        Ok(Arc::new(Self { machine: Arc::new(machine), arrival_log: Arc::default() }))
    }
}

impl Vcpus for BuiltinEngine {
    type Error = EngineError;

    fn pause(&self) -> Result<(), EngineError> {
        Ok(self.machine.pause()?)
    }

    fn ask_to_pause(&self) {
        self.machine.ask_to_pause();
    }

    fn resume(&self) -> Result<(), EngineError> {
        self.machine.resume();
        Ok(())
    }

    fn set_link(&self, state: LinkState) {
        self.machine.set_link(state);
    }
}

impl Engine for BuiltinEngine {
    fn boot(&self, source: BootSource, generation: [u8; 16]) -> Result<(), EngineError> {
        match source {
            BootSource::Files { kernel, initrd, cmdline } => {
                self.machine.boot(&BootConfig { kernel, initrd, cmdline })?
            }
            BootSource::Disks { disks, cmdline } => self.machine.boot_disks(&disks, &cmdline)?,
        }
        Ok(self.machine.set_generation(generation)?)
    }

    fn press_power_button(&self) -> Result<(), EngineError> {
        Ok(self.machine.press_power_button()?)
    }

    fn listens_to_power_button(&self) -> bool {
        self.machine.listens_to_power_button()
    }

    fn announce_nics(&self) {
        self.machine.announce();
    }

    fn serial_input(&self, bytes: &[u8]) -> usize {
        self.machine.serial_input(bytes)
    }

    fn agent_port(&self) -> Option<Arc<PortLink>> {
        self.machine.agent().cloned()
    }

    fn refresh_disk_sizes(&self) {
        self.machine.refresh_disk_sizes();
    }

    fn disks_without_space(&self) -> Vec<usize> {
        self.machine.disks_without_space()
    }

    fn retry_writes(&self) {
        self.machine.retry_writes();
    }

    fn drain(&self, deadline: Instant) -> bool {
        self.machine.drain(deadline)
    }

    fn status(&self) -> EngineStatus {
        let nic = |GuestAddresses { mac, addresses }| NicAddresses { mac, addresses };
        EngineStatus {
            memory: self.machine.memory_in_use(),
            seed_reads: self.machine.seed_reads(),
            addresses: self.machine.learned_addresses().into_iter().map(nic).collect(),
            boot_notes: self.machine.boot_notes().to_vec(),
            reboot_state: None,
        }
    }

    fn stats(&self) -> EngineStats {
        let vcpu = |VcpuActivity { faults, cpu }| VcpuStats { cpu, faults };
        // Every allocated block of the guest memory file is a resident page.
        let blocks = self.machine.memory().file().metadata().map_or(0, |data| data.blocks());
        EngineStats {
            vcpus: self.machine.activity().into_iter().map(vcpu).collect(),
            memory: self.machine.memory_in_use(),
            resident: ByteCount(blocks * STAT_BLOCK_BYTES),
        }
    }
}

impl From<MachineError> for EngineError {
    fn from(error: MachineError) -> Self {
        Self::Hypervisor(Box::new(error))
    }
}

/// Opens `/dev/kvm`.
pub(super) fn open_host_devices() {
    vmm::host::open_early();
}

/// Allocates and frees guest memory, so that a test can check that the sandbox allows it.
#[cfg(test)]
pub fn try_allocating_memory(size: ByteCount) -> std::io::Result<()> {
    guest_memory::Memory::new(size).map(drop).map_err(std::io::Error::other)
}

/// Starts a thread that waits for the guest's exit and passes it to `on_exit`.
fn watch_exit(on_exit: Box<dyn FnOnce(EngineExit) + Send>) -> Result<mpsc::Sender<GuestExit>, EngineError> {
    let (exits, exited) = mpsc::channel();
    let wait = move || {
        let Ok(exit) = exited.recv() else { return };
        on_exit(match exit {
            GuestExit::Poweroff => EngineExit::Poweroff,
            GuestExit::Reboot => EngineExit::Reboot,
            GuestExit::Crash { cause } => EngineExit::Crash { cause },
        });
    };
    let thread = std::thread::Builder::new().name("guest-exit".to_owned()).spawn(wait);
    thread.map_err(|source| EngineError::Thread { action: "start the guest exit thread", source })?;
    Ok(exits)
}
