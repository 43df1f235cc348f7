//! Pauses and resumes QEMU's vCPUs.
//!
//! QEMU's `stop` can hang with a disk, and QEMU may lie. Fencing therefore does not depend on it: the keeper stops the
//! whole process at the lease's deadline, and the I/O gate holds back disk requests and frames.

use super::QemuEngine;
use super::error::QemuError;
use super::keeper::Request;
use super::os::lock;
use crate::engine::EngineError;
use crate::frame::gate::Vcpus;
use guest_net::LinkState;
use qemu::qmp::commands::{Cont, QueryStatus, Stop};
use qemu::qmp::{QmpError, REPLY_TIMEOUT};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Time that QEMU gets to stop the vCPUs of a fenced VM, before it is stopped with SIGSTOP.
const STOP_TIMEOUT: Duration = Duration::from_millis(100);
/// Time after which a QEMU with unfinished disk requests is taken to be waiting for them. It waits with a lock that
/// its vCPUs need for any I/O.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);
/// Time to wait for the reply to `cont`. The run gate stays locked meanwhile, and fencing needs it.
const CONT_TIMEOUT: Duration = Duration::from_millis(200);
/// Time for which a boot waits for a viewer.
const VIEWER_TIMEOUT: Duration = Duration::from_secs(60);

/// QEMU's run state after it has stopped the guest because a disk request was interrupted.
pub(super) const INTERRUPTED: &str = "io-error";

/// The state of the vCPUs, as far as this process controls it.
#[derive(Default)]
pub(super) struct RunState {
    /// Whether the run gate is open.
    is_resumed: bool,
    /// Whether the run gate was ever open. Until then QEMU needs no lease.
    has_run: bool,
    /// Whether QEMU is stopped with SIGSTOP until the links are up again.
    is_frozen: bool,
    /// Whether the guest's clock stands still although the run gate may be open.
    is_clock_stopped: bool,
    /// The time until which the boot waits for a viewer.
    viewer_deadline: Option<Instant>,
}

impl Vcpus for QemuEngine {
    type Error = EngineError;

    fn pause(&self) -> Result<(), EngineError> {
        self.ask_to_pause();
        let begun = Instant::now();
        while !self.qmp.wait_stopped(STOP_TIMEOUT) {
            if !self.io.gate.is_open() || self.qmp.closed().is_some() {
                lock(&self.run_state).is_frozen = true;
                // An error means that QEMU or its keeper has exited, which the watchdog reports.
                let _ = self.update_keeper();
                break;
            }
            if begun.elapsed() >= BLOCKED_AFTER && self.may_be_blocked() {
                break;
            }
            if begun.elapsed() >= REPLY_TIMEOUT {
                let error = QmpError::Timeout { command: "stop" };
                self.crash(&error);
                return Err(error.into());
            }
        }
        Ok(())
    }

    fn ask_to_pause(&self) {
        lock(&self.run_state).is_resumed = false;
        if !self.qmp.wait_stopped(Duration::ZERO)
            && let Err(error) = self.qmp.send(&Stop {})
        {
            tracing::debug!(%error, "can't ask QEMU to stop the vCPUs");
        }
    }

    fn resume(&self) -> Result<(), EngineError> {
        let mut state = lock(&self.run_state);
        (state.has_run, state.is_frozen) = (true, false);
        drop(state);
        self.update_keeper()?;
        let mut state = lock(&self.run_state);
        state.is_resumed = true;
        if state.viewer_deadline.is_some() || state.is_clock_stopped {
            return Ok(());
        }
        let pending = self.qmp.send(&Cont {})?;
        drop(state);
        match pending.wait(CONT_TIMEOUT) {
            Ok(_) | Err(QmpError::Timeout { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn set_link(&self, state: LinkState) {
        match state {
            LinkState::Up => {
                lock(&self.run_state).is_frozen = false;
                let Ok(()) = self.io.gate.resume();
            }
            LinkState::Down => self.io.gate.ask_to_pause(),
        }
        lock(&self.layout).nics().for_each(|(_, relay)| relay.set_link(state));
    }
}

impl QemuEngine {
    /// Returns whether QEMU may be waiting for this process: for a disk request, or for a page during post-copy.
    pub(super) fn may_be_blocked(&self) -> bool {
        !self.io.busy.is_zero() || self.lacks_pages.load(Ordering::SeqCst)
    }

    /// Tells the keeper how long QEMU may run. Fails if one of the processes has exited.
    pub(super) fn update_keeper(&self) -> Result<(), QemuError> {
        let _in_order = lock(&self.updating_keeper);
        let deadline_ns = match *lock(&self.run_state) {
            RunState { is_frozen: true, .. } => 0,
            RunState { has_run: true, .. } => self.lease_deadline_ns.load(Ordering::SeqCst),
            _ => u64::MAX,
        };
        self.keeper.call(&Request::RunUntil { deadline_ns })
    }

    /// Starts the vCPUs of a paused VM and stops them again. Both commands are queued at once, to keep the time short.
    pub(super) fn cycle_vcpus(&self) -> Result<(), QmpError> {
        self.qmp.send(&Cont {})?;
        // A guest that may be running although it counts as paused must not go on.
        let stop = self.qmp.send(&Stop {}).inspect_err(|error| self.crash(error))?;
        match stop.wait(CONT_TIMEOUT) {
            Ok(_) | Err(QmpError::Timeout { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Resumes a guest that only an interrupted disk request has stopped. The watchdog repeats a failed attempt.
    pub(super) fn continue_after_interrupt(&self) {
        let reply = self.qmp.send(&QueryStatus {}).and_then(|query| query.wait(CONT_TIMEOUT));
        let state = lock(&self.run_state);
        if reply.is_ok_and(|reply| reply.status == INTERRUPTED) && state.is_resumed && !state.is_clock_stopped
        {
            tracing::info!("resuming the guest after an interrupted disk request");
            let _ = self.qmp.send(&Cont {});
        }
    }

    /// Runs `wait` with the vCPUs and the guest's clock stopped, so that none of the guest's timeouts expires.
    pub(super) fn with_clock_stopped<T>(&self, wait: impl FnOnce() -> T) -> Result<T, QmpError> {
        let set = |is_stopped| {
            let mut state = lock(&self.run_state);
            state.is_clock_stopped = is_stopped;
            match (state.is_resumed, is_stopped) {
                (false, _) => Ok(()),
                (true, true) => self.qmp.send(&Stop {}).map(drop),
                // QEMU refuses this during a switchover, whose commit or abort restarts the vCPUs.
                (true, false) => self.qmp.send(&Cont {}).map(drop),
            }
        };
        set(true)?;
        let result = wait();
        set(false).map(|()| result)
    }

    /// Delays the boot until a viewer connects, so that it sees prompts such as "Press any key".
    pub(super) fn wait_for_viewer(&self) {
        lock(&self.run_state).viewer_deadline = Some(Instant::now() + VIEWER_TIMEOUT);
    }

    /// Ends the wait for a viewer if `is_over` holds for its deadline.
    pub(super) fn end_viewer_wait(&self, is_over: impl FnOnce(&mut Instant) -> bool) -> Result<(), QmpError> {
        let mut state = lock(&self.run_state);
        if state.viewer_deadline.take_if(is_over).is_some() && state.is_resumed {
            self.qmp.send(&Cont {})?;
        }
        Ok(())
    }
}
