//! The QEMU that writes a stream.

use super::monitor::{Monitor, StreamError, TICK, call, query};
use super::write_through::WriteThrough;
use crate::engine::departure::{Departure, drain_devices};
use crate::engine::qemu::QemuEngine;
use crate::engine::qemu::os;
use crate::engine::{Engine as _, EngineError};
use crate::frame::fence::lock;
use crate::frame::gate::{Hold, Vcpus as _};
use migrate::stream::{FinishedStream, StreamLimits, StreamProgress, StreamSource};
use migrate::{PAGE_BYTES, PauseMode, PausedVm, VmError};
use proto::MemoryPages;
use qemu::qmp::commands::QueryStatus;
use qemu::qmp::migration::{
    Cancel, Capability, Continue, Migrate, Migration, Phase, QueryMigration, SetLimits, SetThrottle,
};
use qemu::qmp::{Command, REPLY_TIMEOUT};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// QEMU's run state while a migration has stopped the vCPUs. It refuses `cont`.
const FINISHING: &str = "finish-migrate";

/// QEMU's run state afterwards. It refuses `migrate`, and only `cont` leaves it.
const FINISHED: &str = "postmigrate";

/// Remaining memory, in pages, below which QEMU may pause within a second: it skips zero pages at several GiB/s.
const NEAR_END_PAGES: u64 = (8 << 30) / PAGE_BYTES as u64;

/// The source of one migration or save.
pub struct OutgoingStream {
    engine: Arc<QemuEngine>,
    departure: Departure,
    layout: OnceLock<Vec<u8>>,
    monitor: OnceLock<Monitor>,
    is_interrupted: AtomicBool,
    write_through: Mutex<Option<WriteThrough>>,
}

impl OutgoingStream {
    pub(super) fn new(engine: Arc<QemuEngine>, departure: Departure) -> Arc<Self> {
        engine.end_trim();
        let (layout, monitor, is_interrupted, write_through) = Default::default();
        Arc::new(Self { engine, departure, layout, monitor, is_interrupted, write_through })
    }

    /// Returns the machine type and QEMU's version.
    pub fn versions(&self) -> (String, String) {
        (self.engine.config.machine.machine_type.clone(), self.engine.qmp.version().to_string())
    }

    fn monitor(&self) -> &Monitor {
        self.monitor.get().expect("the stream was started")
    }

    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::SeqCst)
    }

    fn call<C: Command>(&self, command: &C) -> Result<C::Reply, VmError> {
        call(&self.engine.qmp, command, &|| self.is_interrupted()).map_err(|error| self.failed(error))
    }

    fn wait_for(&self, phase: Phase) -> Result<Migration, VmError> {
        self.monitor()
            .wait_for(&self.engine.qmp, phase, &|| self.is_interrupted())
            .map_err(|error| self.failed(error))
    }

    fn failed(&self, error: StreamError) -> VmError {
        let is_unexplained =
            matches!(error, StreamError::Failed { .. }) || self.engine.qmp.closed().is_some();
        let cause = if is_unexplained && !self.is_interrupted() {
            self.engine.explain(&error)
        } else {
            error.to_string()
        };
        VmError::new("send its state", cause)
    }

    pub(super) fn query(&self) -> Result<Migration, VmError> {
        query(&self.engine.qmp, &|| self.is_interrupted()).map_err(|error| self.failed(error))
    }

    /// Waits until QEMU has stopped the vCPUs for its switchover.
    pub(super) fn await_switchover(&self) -> Result<(), VmError> {
        self.wait_for(Phase::PreSwitchover).map(drop)
    }

    /// Closes the run gate. Returns the time since the vCPUs stopped, if they have run until this migration.
    pub(super) fn hold(&self) -> Result<Duration, VmError> {
        let mut gate = lock(&self.departure.gate);
        let was_running = gate.holds().is_empty();
        gate.hold(Hold::Outgoing).map_err(|error| VmError::new("stop its vCPUs", error))?;
        let stopped = self.monitor().wait_event(Duration::ZERO);
        Ok(stopped.filter(|_| was_running).map_or(Duration::ZERO, |stopped| stopped.elapsed()))
    }

    /// Lets QEMU write the rest of the stream, and drains the devices. The gate was closed at `held`, after `pause`.
    pub(super) fn complete(
        &self,
        mode: PauseMode,
        pause: Duration,
        held: Instant,
    ) -> Result<FinishedStream, VmError> {
        // QEMU can't answer the watchdog while it writes the rest. The caller has its own deadline.
        let excuse = self.engine.io.busy.enter();
        self.call(&Continue { state: Phase::PreSwitchover })?;
        let (progress, last_pages) = (progress(&self.wait_for(Phase::Completed)?), held.elapsed());
        drop(excuse);
        *os::lock(&self.write_through) = None;
        if self.layout.get() != Some(&self.engine.save_layout()) {
            return Err(VmError::new("send its state", "its devices changed meanwhile; try again"));
        }
        drain_devices(|deadline| self.engine.drain(deadline))?;
        let last_sequences = self.departure.runtime.block_on(self.departure.drain_volumes(mode))?;
        let paused = PausedVm { last_sequences, pause, drain: held.elapsed() - last_pages };
        Ok(FinishedStream { paused, last_pages, progress })
    }

    /// Ends QEMU's migration at any step, and returns the run state in which that leaves it.
    fn cancel(&self) -> Result<String, StreamError> {
        let (qmp, never) = (&self.engine.qmp, &|| false);
        call(qmp, &Cancel {}, never)?;
        for _ in 0..REPLY_TIMEOUT.as_millis() / TICK.as_millis() {
            let phase = call(qmp, &QueryMigration {}, never)?.status;
            let state = call(qmp, &QueryStatus {}, never)?.status;
            if !matches!(phase, Phase::InProgress | Phase::PreSwitchover) && state != FINISHING {
                return Ok(state);
            }
            std::thread::sleep(TICK);
        }
        Err(StreamError::GivenUp)
    }

    /// Takes a paused VM out of the run state [`FINISHED`]. The guest runs for a moment, which overrides only an
    /// operator's pause. The gate stays locked, so the keeper alone enforces the lease meanwhile.
    fn leave_finished(&self) -> Result<(), VmError> {
        let gate = lock(&self.departure.gate);
        if gate.holds().iter().any(|hold| *hold != Hold::Operator) {
            return Err(VmError::new(
                "send its state",
                "it waits for its lease or for space; try again later",
            ));
        }
        if gate.holds().is_empty() {
            return Ok(());
        }
        self.engine.cycle_vcpus().map_err(|error| VmError::new("prepare its vCPUs", error))
    }

    /// Hands the vCPUs back to the run gate. QEMU stops them by itself at the switchover, and restarts them if that is
    /// cancelled, so its `state` may differ from what the gate assumes.
    fn release(&self, state: &str) -> Result<(), EngineError> {
        let mut gate = lock(&self.departure.gate);
        if !gate.holds().is_empty() {
            self.engine.pause()?;
        } else if state != "running" {
            gate.hold(Hold::Outgoing)?;
        }
        gate.release(Hold::Outgoing)
    }
}

impl StreamSource for OutgoingStream {
    fn page_count(&self) -> u64 {
        self.engine.page_count
    }

    fn memory_pages(&self) -> MemoryPages {
        self.engine.config.machine.pages
    }

    fn layout(&self) -> Result<Vec<u8>, VmError> {
        if self.call(&QueryStatus {})?.status == FINISHED {
            self.leave_finished()?;
        }
        let _bus = self.departure.runtime.block_on(self.departure.lock_bus())?;
        Ok(self.layout.get_or_init(|| self.engine.save_layout()).clone())
    }

    fn expect_pause(&self, pages_remaining: u64) -> Result<(), VmError> {
        let mut mode = os::lock(&self.write_through);
        if mode.is_none() && pages_remaining <= NEAR_END_PAGES {
            *mode = Some(
                WriteThrough::begin(&self.engine, &self.departure)
                    .map_err(|error| VmError::new("prepare its disks", error))?,
            );
        }
        Ok(())
    }

    fn start(&self, limits: StreamLimits) -> Result<UnixStream, VmError> {
        if os::lock(&self.write_through).is_none() {
            self.departure.runtime.block_on(self.departure.flush());
        }
        let capabilities = vec![
            Capability { capability: "pause-before-switchover", state: true },
            Capability { capability: "auto-converge", state: limits.throttle_percent.is_some() },
        ];
        let (monitor, uri) =
            Monitor::open(&self.engine.qmp, capabilities).map_err(|error| self.failed(error))?;
        let socket = self.monitor.get_or_init(|| monitor).socket.try_clone();
        self.set_limits(limits)?;
        self.call(&Migrate { uri })?;
        socket.map_err(|error| self.failed(error.into()))
    }

    fn progress(&self, timeout: Duration) -> Result<StreamProgress, VmError> {
        self.monitor().wait_event(timeout);
        self.query().map(|migration| progress(&migration))
    }

    fn set_limits(&self, limits: StreamLimits) -> Result<(), VmError> {
        self.call(&SetLimits::downtime(limits.downtime))?;
        self.call(&SetThrottle::to(limits.throttle_percent.unwrap_or(0))).map(drop)
    }

    fn finish(&self, mode: PauseMode) -> Result<FinishedStream, VmError> {
        // Without a downtime limit, QEMU switches over at its next estimate. The guest runs until then.
        self.call(&SetLimits::downtime(Duration::MAX))?;
        self.await_switchover()?;
        let pause = self.hold()?;
        self.complete(mode, pause, Instant::now())
    }

    fn save_state(&self) -> Vec<u8> {
        self.engine.save_host_state()
    }

    fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::SeqCst);
        // QEMU may be blocked on the socket, with the lock that every command needs.
        if let Some(monitor) = self.monitor.get() {
            let _ = monitor.socket.shutdown(Shutdown::Both);
        }
    }

    fn resume(&self) -> Result<(), VmError> {
        *os::lock(&self.write_through) = None;
        if self.monitor.get().is_none() {
            return Ok(());
        }
        self.interrupt();
        self.departure.resume_volumes();
        self.engine.undrain();
        let cancelled = self.cancel().map_err(|error| VmError::new("end its migration", error));
        let resumed = cancelled.and_then(|state| match state.as_str() {
            "shutdown" => Ok(()),
            state => self.release(state).map_err(|error| VmError::new("resume its vCPUs", error)),
        });
        self.engine.trim_gradually();
        // The engine reports the end of the guest or of QEMU, and knows whether it is a crash.
        if self.engine.qmp.closed().is_some() { Ok(()) } else { resumed }
    }
}

fn progress(Migration { status, ram, cpu_throttle_percentage, .. }: &Migration) -> StreamProgress {
    StreamProgress {
        rounds: ram.dirty_sync_count.saturating_sub(1),
        bytes: ram.transferred,
        data_pages: ram.normal,
        zero_pages: ram.duplicate,
        pages_remaining: ram.remaining / PAGE_BYTES as u64,
        throttle_percent: *cpu_throttle_percentage,
        has_converged: *status == Phase::PreSwitchover,
    }
}
