//! The QEMU engine, for the q35 machine. QEMU emulates the machine; volumes, taps and the lease stay in this process.
//!
//! ```text
//!  QEMU ─┬─ QMP ────────── run, watchdog, hotplug, screen
//!        ├─ shared files ─ memory, trim
//!        ├─ stream ─────── migration, suspend
//!        ├─ NBD ────────── export ─┬─ volume ─▶ block store
//!        │                         └─ nvram ──▶ firmware volume
//!        ├─ TPM commands ─ tpm ─▶ swtpm, nvram
//!        ├─ frames ─────── nic ─▶ tap
//!        └─ bytes ──────── ports: serial console, guest agent
//! ```
//! Each connection is a socket pair or a private tap. [`launch`] creates them, and the [`keeper`] starts the programs.

mod devices;
mod error;
mod export;
mod hotplug;
mod keeper;
mod launch;
mod loader;
mod memory;
pub(super) mod migration;
mod nic;
mod nvram;
mod os;
mod packet_socket;
mod ports;
mod run;
mod saved;
mod screen;
pub(super) mod suspend;
mod tpm;
mod trim;
mod usage;
mod volume;
mod watchdog;

pub use keeper::{Keeper, QemuArguments};

use super::{
    BootSource, Engine, EngineConfig, EngineError, EngineExit, EngineStats, EngineStatus, NicAddresses,
};
use devices::{Device, Layout};
use error::{QemuError, failed};
use guest_io::tap::Tap;
use guest_io::{BlockBackend, MachineBus, PortLink, SeedDisk, SeedState};
use launch::Resources;
use memory::SharedMemory;
use nvram::NvramStore;
use os::{lock, socket_pair};
use ports::Serial;
use proto::ByteCount;
use proto::pc::{DiskModel, DisplayProtocol, Firmware, NicModel};
use qemu::command_line::Machine;
use qemu::qmp::Qmp;
use qemu::qmp::commands::PressPowerButton;
use qemu::reboot::RebootState;
use run::RunState;
use std::fs::File;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;
use tokio::runtime::Handle;
use volume::{IoControl, Volume};

/// The position by which [`Engine::disks_without_space`] names the firmware volume.
pub const FIRMWARE_POSITION: usize = guest_io::DISKS_MAX as usize;

/// The settings of a q35 VM.
#[derive(Debug, Clone)]
pub struct PcConfig {
    pub machine: Machine,
    pub firmware: Firmware,
    pub firmware_path: PathBuf,
    pub efi_loader: Option<String>,
    pub tpm: bool,
    pub kernel: Option<PathBuf>,
    pub initrd: Option<PathBuf>,
    pub cmdline: String,
    /// The image in each CD drive.
    pub cdroms: Vec<Option<PathBuf>>,
    /// The models of the disks and NICs, in device order.
    pub disk_models: Vec<DiskModel>,
    pub nic_models: Vec<NicModel>,
    /// The name for the NIC at each position.
    pub nic_names: Vec<Option<proto::pc::NicName>>,
    pub wait_for_viewer: bool,
    pub reboot_state: RebootState,
    pub update_keys: bool,
}

/// What the QEMU engine needs besides the common [`EngineConfig`].
pub struct QemuConfig {
    pub pc: PcConfig,
    pub keeper: Arc<Keeper>,
    pub firmware_volume: Option<Arc<dyn BlockBackend>>,
}

impl QemuConfig {
    pub(super) fn migrated_pages(&self) -> (u64, Range<u64>) {
        memory::migrated_pages(&self.pc.machine, self.keeper.accelerator)
    }
}

type OnExit = Box<dyn FnOnce(EngineExit) + Send>;

/// A guest in QEMU. It lives as long as the process, since its threads hold references.
pub struct QemuEngine {
    this: Weak<Self>,
    config: PcConfig,
    keeper: Arc<Keeper>,
    qmp: Qmp,
    runtime: Handle,
    lease_deadline_ns: Arc<AtomicU64>,
    run_state: Mutex<RunState>,
    /// Held while a deadline is sent to the keeper, so that an older one never overtakes a newer one.
    updating_keeper: Mutex<()>,
    io: Arc<IoControl>,
    /// `None` once QEMU was started.
    resources: Mutex<Option<Resources>>,
    layout: Mutex<Layout>,
    cdroms: Mutex<Vec<Option<PathBuf>>>,
    /// Held during a change that takes several commands. No other lock is held while QEMU is waited for.
    changing: Mutex<()>,
    last_unplug_request: Mutex<Instant>,
    plugged_memory: AtomicU64,
    page_count: u64,
    memory: SharedMemory,
    /// Counts the starts and ends of gradual trims, each of which ends the last one.
    trim_turn: AtomicU64,
    /// Held while a trim has stopped QEMU.
    stopping_process: Mutex<()>,
    /// Set when QEMU has written a record that this release does not know.
    needs_plain_stream: AtomicBool,
    /// Whether QEMU is to be launched with `userfaultfds`, one for each shared block.
    may_post_copy: AtomicBool,
    userfaultfds: Mutex<Vec<OwnedFd>>,
    /// Whether any of QEMU's threads may be waiting for a page that post-copy can't deliver.
    lacks_pages: AtomicBool,
    nvram: Option<Arc<NvramStore>>,
    seed: Arc<SeedDisk>,
    serial: Arc<Serial>,
    agent: Arc<PortLink>,
    vcpu_stats: Mutex<Vec<File>>,
    /// Whether QEMU has started, and the watchdog follows it.
    is_supervised: AtomicBool,
    /// `None` once the exit was reported, or QEMU was killed.
    on_exit: Mutex<Option<OnExit>>,
    /// Set when the guest has rebooted.
    reboot_state: Mutex<Option<RebootState>>,
}

impl QemuEngine {
    /// Creates the engine without starting QEMU, with empty or `retained` memory. Must be called within the async runtime.
    ///
    /// # Errors
    /// A socket, a thread or a tap can't be set up.
    pub fn new(
        config: EngineConfig,
        qemu: QemuConfig,
        retained: Option<File>,
    ) -> Result<Arc<Self>, QemuError> {
        let memory = SharedMemory::new(&qemu.pc.machine, qemu.keeper.accelerator, retained)?;
        let page_count = config.page_count();
        let io = Arc::new(IoControl::default());
        io.gate.set_lease_deadline(config.lease_deadline_ns.clone());
        let (qmp, qmp_for_qemu) = socket_pair()?;
        let qmp = Qmp::new(qmp).map_err(failed("start the QMP client"))?;
        let (serial, serial_for_qemu) = Serial::start(config.console)?;
        let positions =
            if let MachineBus::Pci(positions) = config.bus { positions } else { Default::default() };
        let nics = positions
            .nics
            .into_iter()
            .zip(config.nics)
            .map(|(at, (nic, tap))| Tap::new(tap).map(|tap| (at, nic, tap)));
        let (seed, base) = config.seed.map(|seed| (seed.disk, seed.base)).unzip();
        let resources = Resources {
            qmp: qmp_for_qemu,
            serial: serial_for_qemu,
            disks: positions.disks.into_iter().zip(config.disks).collect(),
            nics: nics.collect::<Result<_, _>>().map_err(failed("attach a tap"))?,
            seed_bytes: seed.as_ref().map(|seed| seed.capacity_bytes),
        };
        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            cdroms: Mutex::new(qemu.pc.cdroms.clone()),
            config: qemu.pc,
            keeper: qemu.keeper,
            qmp,
            runtime: Handle::current(),
            lease_deadline_ns: config.lease_deadline_ns,
            run_state: Mutex::default(),
            updating_keeper: Mutex::default(),
            nvram: qemu.firmware_volume.map(|backend| NvramStore::new(Volume::new(backend, io.clone()))),
            io,
            resources: Mutex::new(Some(resources)),
            layout: Mutex::default(),
            changing: Mutex::default(),
            last_unplug_request: Mutex::new(Instant::now()),
            plugged_memory: AtomicU64::new(0),
            page_count,
            memory,
            trim_turn: AtomicU64::new(0),
            stopping_process: Mutex::default(),
            needs_plain_stream: AtomicBool::new(false),
            may_post_copy: AtomicBool::new(false),
            userfaultfds: Mutex::default(),
            lacks_pages: AtomicBool::new(false),
            seed: Arc::new(
                SeedDisk::new(seed.unwrap_or_else(|| SeedState::new(0, 0, []))).with_base(base.flatten()),
            ),
            serial,
            agent: PortLink::new(),
            vcpu_stats: Mutex::default(),
            is_supervised: AtomicBool::new(false),
            reboot_state: Mutex::default(),
            on_exit: Mutex::new(Some(config.on_exit)),
        }))
    }

    fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("the caller has a reference")
    }

    fn memory(&self) -> ByteCount {
        let machine = &self.config.machine;
        ByteCount(machine.memory.0 + self.plugged_memory.load(Ordering::SeqCst).min(machine.hotplug_memory.0))
    }
}

impl Engine for QemuEngine {
    /// Starts QEMU. The kernel and the generation ID are in [`PcConfig`], since an incoming guest needs them, too.
    fn boot(&self, _: BootSource, _: [u8; 16]) -> Result<(), EngineError> {
        if self.config.wait_for_viewer {
            self.wait_for_viewer();
        }
        Ok(self.launch(None)?)
    }

    fn press_power_button(&self) -> Result<(), EngineError> {
        Ok(self.qmp.send(&PressPowerButton {}).map(drop)?)
    }

    /// QEMU does not tell, so every guest gets its shutdown timeout.
    fn listens_to_power_button(&self) -> bool {
        true
    }

    fn announce_nics(&self) {
        lock(&self.layout).nics().for_each(|(_, relay)| relay.announce());
    }

    fn serial_input(&self, bytes: &[u8]) -> usize {
        self.serial.input(bytes)
    }

    fn open_screen(&self, protocol: DisplayProtocol, password: &str) -> Result<UnixStream, EngineError> {
        // The pause makes QEMU's main loop wait for the stalled writes.
        if !self.disks_without_space().is_empty() {
            return Err(QemuError::ScreenWithoutSpace.into());
        }
        Ok(self.connect_viewer(protocol, password)?)
    }

    fn agent_port(&self) -> Option<Arc<PortLink>> {
        Some(self.agent.clone())
    }

    fn refresh_disk_sizes(&self) {
        let has_grown = |device: &Device| {
            device.disk().is_some_and(|(disk, volume, _)| volume.backend.capacity_bytes() > disk.size_bytes)
        };
        if self.io.gate.is_open() && lock(&self.layout).devices.iter().any(has_grown) {
            let engine = self.shared();
            self.runtime.spawn_blocking(move || {
                if let Err(error) = engine.grow_disks() {
                    tracing::warn!(%error, "the guest sees a disk's new size only after a reboot");
                }
            });
        }
    }

    fn disks_without_space(&self) -> Vec<usize> {
        let layout = lock(&self.layout);
        let disks = layout
            .devices
            .iter()
            .filter_map(Device::disk)
            .map(|(disk, volume, _)| (disk.position.into(), &**volume));
        let all = disks.chain(self.nvram.as_ref().map(|nvram| (FIRMWARE_POSITION, &nvram.volume)));
        all.filter(|(_, volume)| volume.lacks_space()).map(|(position, _)| position).collect()
    }

    fn retry_writes(&self) {
        self.io.retry.notify_waiters();
    }

    fn drain(&self, deadline: Instant) -> bool {
        let drain = async {
            self.io.drain().await;
            let Some(nvram) = self.nvram.clone() else { return true };
            // The timeout must not cancel a write, which could then land on a later record.
            matches!(tokio::spawn(async move { nvram.store().await }).await, Ok(Ok(())))
        };
        self.runtime.block_on(async { tokio::time::timeout_at(deadline.into(), drain).await == Ok(true) })
    }

    fn status(&self) -> EngineStatus {
        let layout = lock(&self.layout);
        EngineStatus {
            memory: self.memory(),
            seed_reads: layout.seed_bytes.map(|_| self.seed.reads()),
            addresses: layout
                .nics()
                .map(|(nic, relay)| NicAddresses { mac: nic.mac, addresses: relay.addresses() })
                .collect(),
            boot_notes: Vec::new(),
            reboot_state: lock(&self.reboot_state).as_ref().map(RebootState::encode),
        }
    }

    fn stats(&self) -> EngineStats {
        let vcpus = lock(&self.vcpu_stats).iter().filter_map(usage::read).collect();
        let memory = self.memory();
        let resident = memory.min(self.memory.resident());
        EngineStats { vcpus, memory, resident }
    }
}
