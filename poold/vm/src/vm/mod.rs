//! The VM process: the VM-specific workload on top of [`crate::frame`]. The guest runs on a [`crate::engine`].
//!
//! ```text
//!  Start ─┬─▶ lifecycle: boot ──────────────┬─▶ the guest runs ─┬─▶ lifecycle: stop
//!         └─▶ suspend: restore memory ──────┤         ▲         ├─▶ suspend: save memory
//!  PrepareIncoming ─▶ migration: target ────┘         │         └─▶ migration: source
//!                                                     └── reclaim ◀───────┘
//! ```
//! - [`spec`]: the validated configuration. [`machine`]: the configured VM with its volumes, run gate and engine.
//! - [`lifecycle`]: boot, pause, shutdown and status. [`devices`]: taps, console input and hot-plug.
//! - [`migration`], [`suspend`]: the requests for live migration, suspend and resume.
//! - [`guest`]: requests that involve the guest agent. [`superseded`]: split-brain protection.
//! - [`container`]: the agent of a container.
//!
//! The process's phases are those of [`proto::process`]. Only the gate decides whether the vCPUs run, never the phase.

mod container;
pub mod devices;
mod guest;
mod lifecycle;
mod machine;
pub mod migration;
mod network_policy;
mod screen;
mod spec;
mod superseded;
mod suspend;

use crate::confine::SandboxPaths;
use crate::engine::qemu::Keeper;
use crate::engine::{Engine, EngineExit};
use crate::frame::gate::Hold;
use crate::frame::{self, Configured, Frame, Run as _, Workload};
use crate::request::{Content, GuestShutdownTimeout, Refusal, Reply, VmRequest, check};
use crate::volumes::attachment::Attachment;
use devices::console_input::Keyboard;
use devices::hotplug::{HotplugState, PendingChanges};
pub use devices::tap_inbox::TapInbox;
use futures::future::BoxFuture;
use guest::DiskSnapshots;
use guest_io::ConsoleRing;
use guest_net::LinkState;
use lifecycle::out_of_space::SpaceMonitor;
use machine::{ConfigureError, Vm};
use migrate::Identity;
use migration::retained_memory::{ExportedIndex, RetainedMemory};
use migration::role::MigrationRole;
use migration::target::{PreparedTarget, Preparing};
use proto::{Epoch, ProcessKey, ProcessPhase, StopMode, v1};
use spec::MachineSpec;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use storage::owner::VolumeHandle;
use suspend::MemoryVolumeJob;

/// The future of a VM start in progress, which yields the VMM engine or the cause of the failure.
type Starting = BoxFuture<'static, Result<Arc<dyn Engine>, String>>;

/// An internal event of the VM process.
pub enum Event {
    /// An event that is common to all kinds of process.
    Common(frame::Event<Arc<dyn Engine>>),
    /// The guest has stopped running; its volumes are not drained yet.
    GuestEnded(EngineExit),
    /// The guest has ended and its volumes are drained.
    GuestQuiesced(EngineExit),
    /// The migration's phase or progress has changed.
    MigrationProgressed,
    /// Saving memory to a volume, or loading it from one, has made progress.
    MemoryProgressed,
    /// Result of a request to resume the guest from the memory that was loaded from a volume.
    MemoryUsed(Reply, Result<(), Refusal>),
    /// Result of a hot-plug request.
    DevicesSet(PendingChanges, Reply, Result<(), Refusal>),
    /// Result of preparing the VM for an incoming migration.
    Prepared(Result<PreparedTarget, Refusal>),
    /// The partly received VM of an aborted incoming migration has been discarded, so the process can end.
    IncomingDiscarded(Reply),
    /// Result of resuming a guest that was handed over ahead of its volumes.
    ReleasedGuestResumed(Result<(), String>),
    /// Result of taking over the volumes and resuming the VM after an incoming migration.
    Activated(Result<(), String>),
    /// Result of taking the volumes back and resuming the VM on the migration's source.
    TakenBack(Result<Epoch, Refusal>),
    /// The guest failed to shut down, for the given reason.
    ShutdownFailed(String),
}

impl From<frame::Event<Arc<dyn Engine>>> for Event {
    fn from(event: frame::Event<Arc<dyn Engine>>) -> Self {
        Self::Common(event)
    }
}

/// Resources that are handed to a VM process at startup.
pub struct StartupResources {
    /// Mapping from host paths to paths in the sandbox.
    pub views: SandboxPaths,
    /// Receives the taps of hot-plugged NICs.
    pub inbox: TapInbox,
    /// Taps of the VM's initial NICs, in NIC order.
    pub taps: Vec<OwnedFd>,
    /// Memory image of the VM that this host retained from an earlier migration.
    pub kept: Option<RetainedMemory>,
    /// The process that runs QEMU, if the daemon has asked for one.
    pub keeper: Option<Arc<Keeper>>,
}

/// The VM workload, which owns all state of a VM process.
pub struct Process {
    frame: Frame<Event>,
    views: SandboxPaths,
    /// Taps of the VM's initial NICs, in NIC order.
    taps: Vec<OwnedFd>,
    /// Link state of the NICs after the last request or event.
    link: LinkState,
    vm: Option<Vm>,
    part: Option<MigrationRole>,
    /// Incoming migration that is being prepared, if any.
    preparing: Option<Preparing>,
    /// Retained memory image of the VM, held until an incoming migration uses it.
    kept: Option<RetainedMemory>,
    keeper: Option<Arc<Keeper>>,
    given: ExportedIndex,
    console: ConsoleRing,
    keyboard: Keyboard,
    space: SpaceMonitor,
    snapshots: Option<DiskSnapshots>,
    /// Volume to which the VM's memory is saved, or from which it was restored.
    stored: Option<MemoryVolumeJob>,
    changes: HotplugState,
}

impl Process {
    /// Creates an unconfigured VM process.
    pub fn new(console: ConsoleRing, equipment: StartupResources) -> Self {
        let StartupResources { views, inbox, taps, kept, keeper } = equipment;
        Self {
            frame: Frame::default(),
            views,
            taps,
            link: LinkState::Down,
            vm: None,
            part: None,
            preparing: None,
            kept,
            keeper,
            given: ExportedIndex::default(),
            console,
            keyboard: Keyboard::default(),
            space: SpaceMonitor::default(),
            snapshots: None,
            stored: None,
            changes: HotplugState::new(inbox),
        }
    }

    fn type_in(&mut self, request: &v1::MachineTypeRequest) -> Result<v1::MachineTypeResponse, Refusal> {
        // Accept console input only while the VM is live in this process. During an incoming migration, input must go
        // to the source process.
        let engine = match (self.frame.phase(), &self.vm) {
            (ProcessPhase::Live, Some(vm)) => vm.engine.as_ref(),
            _ => None,
        };
        let engine = engine.ok_or_else(|| self.wrong_state("ConsoleType"))?;
        let type_in = |bytes: &[u8]| engine.serial_input(bytes);
        let next_offset = self.keyboard.take(&request.session, request.offset, &request.data, type_in);
        Ok(v1::MachineTypeResponse { next_offset })
    }

    fn vm(&self, action: &'static str) -> Result<&Vm, Refusal> {
        self.vm.as_ref().ok_or_else(|| self.wrong_state(action))
    }
}

impl Workload for Process {
    type Started = Arc<dyn Engine>;
    type Event = Event;

    fn frame(&self) -> &Frame<Event> {
        &self.frame
    }

    fn frame_mut(&mut self) -> &mut Frame<Event> {
        &mut self.frame
    }

    fn configure_first(&mut self, config: v1::MachineConfig) -> Result<(), Refusal> {
        let spec = MachineSpec::from_message(&config, &self.views)?;
        check(spec.pc.is_none() || self.keeper.is_some(), "pc", || {
            "is set, but this process was started without --qemu".to_owned()
        })?;
        check(spec.nics.len() == self.taps.len(), "nics", || {
            format!("{} NICs, and {} taps were inherited", spec.nics.len(), self.taps.len())
        })?;
        let failed =
            |error: ConfigureError| Refusal::Failed { action: "Configure", cause: error.to_string() };
        let identity = Identity::generate().map_err(|error| failed(error.into()))?;
        self.vm = Some(Vm::new(config, spec, identity).map_err(failed)?);
        Ok(())
    }

    fn configured(&self) -> Option<Configured<'_>> {
        let vm = self.vm.as_ref()?;
        let key = ProcessKey::vm(vm.spec.vm, vm.epoch);
        Some(Configured { key, config: &vm.config, volumes: &vm.volumes, fence: &vm.fence })
    }

    fn describe(&self, status: &mut v1::MachineStatus) {
        self.describe_machine(status);
    }

    fn holds(&self) -> Option<BTreeSet<Hold>> {
        self.vm.as_ref().and_then(Vm::holds)
    }

    fn begin_start(&mut self) -> Result<Starting, Refusal> {
        if self.preparing.is_some() {
            return Err(self.wrong_state("Start"));
        }
        match self.vm.as_ref().and_then(|vm| vm.spec.stored.clone()) {
            Some(memory) => self.start_from_saved_memory(memory),
            None => self.boot(),
        }
    }

    fn started(&mut self, engine: Arc<dyn Engine>) {
        if let Some(vm) = &mut self.vm {
            vm.set_engine(engine, &self.console);
        }
        if let Some(MemoryVolumeJob::Loading(loading)) = &self.stored {
            loading.note_loaded();
        }
    }

    fn update_volumes(&mut self, volumes: Vec<Attachment>) -> Option<BoxFuture<'static, ()>> {
        // Don't announce a disk resize to a guest that is migrating or being saved, because the process that resumes it
        // may know only the old size. The guest sees the new size once the migration has completed or been aborted.
        let is_leaving = self.is_leaving() || self.is_saving();
        let vm = self.vm.as_mut()?;
        let engine = vm.engine.clone().filter(|_| !is_leaving);
        let of_memory =
            self.stored.as_ref().and_then(|stored| stored.update(&volumes, &vm.spec.replica_socket));
        let updated = vm.volumes.update(volumes);
        Some(Box::pin(async move {
            if let Some(updated) = of_memory {
                updated.await;
            }
            updated.await;
            if let Some(engine) = engine {
                engine.refresh_disk_sizes();
            }
        }))
    }

    fn open_volume(&self, volume: u64) -> Result<VolumeHandle, Refusal> {
        self.vm("VolumeOperate")?.volumes.find(volume)
    }

    fn open_content(&self) -> Result<Content, Refusal> {
        Err(self.wrong_state("VolumeRead and VolumeWrite"))
    }

    fn request_guest_shutdown(&mut self, time: GuestShutdownTimeout) -> bool {
        self.press_power_button(time)
    }

    fn quiesce(&mut self) -> Option<BoxFuture<'static, ()>> {
        self.switch_off()
    }

    fn clean_up(&mut self) {
        self.save_container_output();
    }

    /// Announces the guest's MAC addresses to the network whenever its NICs' link comes up: after a boot, an incoming
    /// migration or a renewed lease. Also pauses the guest while storage has no space for its writes.
    fn follow_up(&mut self) {
        self.release_disks();
        self.update_presence();
        let Some(vm) = &self.vm else { return };
        if let (ProcessPhase::Live, Some(engine)) = (self.frame.phase(), &vm.engine) {
            engine.resend_hotplug_events();
            self.space.check_space(engine, &vm.gate);
        }
        // If another thread holds the run gate's lock, skip the NIC link check; the next call repeats it.
        let Ok(gate) = vm.gate.try_lock() else { return };
        let link = gate.link();
        drop(gate);
        if std::mem::replace(&mut self.link, link) == LinkState::Down
            && link == LinkState::Up
            && let Some(engine) = vm.engine.clone()
        {
            devices::nics::announce(engine);
        }
    }

    fn vm_request(&mut self, request: VmRequest) {
        match request {
            VmRequest::Pause(reply) => self.pause(reply),
            VmRequest::Resume(reply) => self.resume(reply),
            // Ignore errors when sending a reply: a caller that has disconnected will repeat its request.
            VmRequest::Type(request, answer) => drop(answer.send(self.type_in(&request))),
            VmRequest::Screen(request, answer) => self.open_screen(request, answer),
            VmRequest::Container(answer) => drop(answer.send(self.container())),
            VmRequest::Stats(answer) => drop(answer.send(self.stats())),
            VmRequest::PrepareIncoming(request, answer) => self.prepare_incoming(&request, answer),
            VmRequest::StartOutgoing(request, reply) => {
                let done = self.start_outgoing(&request);
                self.answer(reply, done);
            }
            VmRequest::SetNetworkPolicy(request, reply) => {
                let done = self.vm("SetNetworkPolicy").and_then(|vm| vm.set_network_policy(request));
                self.answer(reply, done);
            }
            VmRequest::SetDevices(request, reply) => self.set_devices(&request, reply),
            VmRequest::CommitProposed(migration, reply) => self.commit_proposed(migration, reply),
            VmRequest::OfferHandover(request, reply) => {
                let done = self.offer_handover(&request);
                self.answer_quietly(reply, done);
            }
            VmRequest::WithdrawMigration(migration, reply) => self.withdraw_migration(migration, reply),
            VmRequest::Outcome(request, reply) => self.outcome(request, reply),
            VmRequest::TakeBack(request, reply) => self.take_back(&request, reply),
            VmRequest::KeepMemory(migration, answer) => self.keep_memory(migration, answer),
            VmRequest::SaveMemory(request, reply) => {
                let done = self.save_memory(&request);
                self.answer(reply, done);
            }
            VmRequest::EndSave(reply) => match self.end_save() {
                Some(ended) => self.answer_after(reply, async move {
                    ended.await;
                    Ok(())
                }),
                None => self.answer(reply, Ok(())),
            },
            VmRequest::UseMemory(reply) => self.use_memory(reply),
            VmRequest::ChangeGuest(change, answer) => self.change_guest(change, answer),
            VmRequest::SnapshotDisks(request, answer) => self.snapshot_disks(request, answer),
        }
    }

    fn event(&mut self, event: Event) {
        match event {
            Event::Common(event) => self.handle_common_event(event),
            Event::GuestEnded(exit) => self.guest_ended(exit),
            Event::GuestQuiesced(exit) => self.on_guest_quiesced(exit),
            Event::MigrationProgressed => {
                self.advance_handover();
                self.on_migration_progress();
            }
            Event::ReleasedGuestResumed(resumed) => self.released_guest_resumed(resumed),
            Event::MemoryProgressed => self.on_memory_progress(),
            Event::MemoryUsed(reply, used) => self.memory_used(reply, used),
            Event::DevicesSet(at_work, reply, done) => self.devices_set(&at_work, reply, done),
            Event::Prepared(prepared) => self.prepared(prepared),
            Event::IncomingDiscarded(reply) => {
                self.stop(StopMode::Kill, GuestShutdownTimeout::default(), reply)
            }
            Event::Activated(activated) => self.activated(activated),
            Event::TakenBack(taken) => self.taken_back(taken),
            Event::ShutdownFailed(why) => self.on_shutdown_failed(why),
        }
    }
}
