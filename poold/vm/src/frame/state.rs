//! State shared by all kinds of process: the phase, pending callers and the reported status.

use super::gate::Hold;
use super::lease::LeaseState;
use crate::request::{Refusal, Reply};
use proto::{GuestExit, ProcessPhase, ProcessState, v1};
use std::collections::BTreeSet;
use tokio::sync::{mpsc, watch};

/// Capacity of the event queue. Each background job has one event in flight, and watchers wait when the queue is full.
const EVENTS_MAX: usize = 64;

/// An internal event that any kind of process can receive.
pub enum Event<S> {
    /// The background job started for a request has finished, and its result can be sent as the reply.
    Answered(Reply, Result<(), Refusal>),
    /// The process's attempt to start its VM or volume has finished, with this result.
    Started(Result<S, String>),
    /// The workload and its volumes are shut down, so the process may exit.
    Quiesced,
    /// The state of the process's lease has changed.
    LeaseChanged,
}

/// State common to all kinds of process. `E` is the process's event type.
pub struct Frame<E> {
    phase: ProcessPhase,
    guest_exit: GuestExit,
    /// Reason why the guest has ended or the process has failed.
    error: String,
    pub(super) is_over: bool,
    pub(super) status: watch::Sender<v1::MachineStatus>,
    pub(super) inbox: mpsc::Receiver<E>,
    events: mpsc::Sender<E>,
    /// Callers waiting for the process to finish starting.
    pub(super) start_waiters: Vec<Reply>,
    /// Callers waiting for the process to stop.
    pub(super) stop_waiters: Vec<Reply>,
}

impl<E> Default for Frame<E> {
    fn default() -> Self {
        let (events, inbox) = mpsc::channel(EVENTS_MAX);
        Self {
            phase: ProcessPhase::Empty,
            guest_exit: GuestExit::None,
            error: String::new(),
            is_over: false,
            status: watch::Sender::default(),
            inbox,
            events,
            start_waiters: Vec::new(),
            stop_waiters: Vec::new(),
        }
    }
}

impl<E> Frame<E> {
    /// Returns the current phase of the process.
    pub fn phase(&self) -> ProcessPhase {
        self.phase
    }

    /// Changes the phase; no other code does. An illegal transition is a bug, but it is only logged and ignored,
    /// because a running guest must not be killed for it.
    pub fn enter(&mut self, next: ProcessPhase) {
        let was = self.phase;
        if was.may_become(next) {
            self.phase = next;
        } else {
            tracing::error!(?was, ?next, "ignored an illegal phase transition");
            debug_assert!(false, "{was:?} to {next:?}");
        }
    }

    /// Marks the process as failed, unless it is already ending.
    pub fn fail(&mut self, error: String) {
        if self.phase.may_become(ProcessPhase::Failed) {
            self.enter(ProcessPhase::Failed);
            self.error = error;
        }
    }

    /// Enters the `Stopped` phase once the guest has exited and its volumes are idle. Returns `false` and changes
    /// nothing if the process is already ending.
    pub fn guest_has_ended(&mut self, exit: GuestExit, cause: String) -> bool {
        let is_news = self.phase.may_become(ProcessPhase::Stopped);
        if is_news {
            self.enter(ProcessPhase::Stopped);
            (self.guest_exit, self.error) = (exit, cause);
        }
        is_news
    }

    /// Records that the guest failed to shut down, so that the VM process's exit is reported as a forced power-off.
    pub fn record_power_cut(&mut self, cause: String) {
        tracing::warn!(cause, "forcing the guest off");
        (self.guest_exit, self.error) = (GuestExit::PowerCut, cause);
    }

    /// Returns whether a stop request is pending.
    pub fn is_stop_requested(&self) -> bool {
        !self.stop_waiters.is_empty()
    }

    /// Returns a sender for the process's event queue.
    pub fn events(&self) -> mpsc::Sender<E> {
        self.events.clone()
    }

    /// Returns the process's status as derived from its phase, ignoring the lease and any holds that pause the vCPUs.
    pub(super) fn status_now(&self) -> v1::MachineStatus {
        let mut status = v1::MachineStatus {
            pid: u64::from(std::process::id()),
            state: reported(self.phase, LeaseState::Unleased, &BTreeSet::new()).word().to_owned(),
            ..v1::MachineStatus::default()
        };
        let has_ended = matches!(self.phase, ProcessPhase::Stopped | ProcessPhase::Failed);
        if has_ended || matches!(self.guest_exit, GuestExit::PowerCut | GuestExit::Poweroff) {
            self.guest_exit.word().clone_into(&mut status.guest_exit);
            status.error.clone_from(&self.error);
        }
        status
    }
}

/// Returns the state that the process reports to the daemon. A process that is still flushing doesn't report `Stopped`
/// yet, because the daemon would then remove it.
pub(super) fn reported(phase: ProcessPhase, lease: LeaseState, holds: &BTreeSet<Hold>) -> ProcessState {
    match phase {
        ProcessPhase::Empty => ProcessState::Empty,
        ProcessPhase::Configured => ProcessState::Configured,
        ProcessPhase::Starting => ProcessState::Starting,
        ProcessPhase::Incoming => ProcessState::Incoming,
        ProcessPhase::Live | ProcessPhase::Ending => live(lease, holds),
        ProcessPhase::Stopped | ProcessPhase::Ended => ProcessState::Stopped,
        ProcessPhase::Failed => ProcessState::Failed,
    }
}

/// Returns the state to report for a process whose workload has started. `Fenced` takes precedence over `Paused`,
/// because the daemon must know that the VM can't resume until its placement is confirmed.
fn live(lease: LeaseState, holds: &BTreeSet<Hold>) -> ProcessState {
    // A VM that waits for storage space is not reported as paused, because it resumes on its own.
    let pauses =
        [Hold::Operator, Hold::Outgoing, Hold::Incoming, Hold::Stored, Hold::Starved, Hold::Shutdown];
    match lease {
        LeaseState::Fenced { .. } | LeaseState::Stopping { .. } => ProcessState::Fenced,
        // A process whose disks were taken over is fenced, unless it is a migration source. That counts as paused, and
        // the daemon ends it when the migration is over.
        _ if holds.contains(&Hold::Superseded) && !holds.contains(&Hold::Outgoing) => ProcessState::Fenced,
        _ if pauses.iter().any(|hold| holds.contains(hold)) => ProcessState::Paused,
        LeaseState::Unleased => ProcessState::Starting,
        LeaseState::Exempt | LeaseState::Held { .. } => ProcessState::Running,
    }
}

#[cfg(test)]
mod tests {
    use super::super::lease::BootTime;
    use super::*;

    const HELD: LeaseState = LeaseState::Held { deadline: BootTime(9) };

    #[test]
    fn the_state_of_a_live_process_follows_lease_and_holds() {
        let fenced = LeaseState::Fenced { deadline: BootTime(9) };
        let state = |lease, holds: &[Hold]| {
            reported(ProcessPhase::Live, lease, &holds.iter().copied().collect()).word()
        };
        assert_eq!(state(HELD, &[]), "running");
        assert_eq!(state(HELD, &[Hold::Outgoing]), "paused");
        assert_eq!(state(fenced, &[Hold::Lease, Hold::Operator]), "fenced");
        assert_eq!(state(LeaseState::Unleased, &[Hold::Lease]), "starting");
        assert_eq!(state(LeaseState::Exempt, &[]), "running");
        assert_eq!(state(LeaseState::Exempt, &[Hold::Superseded]), "fenced");
        assert_eq!(state(HELD, &[Hold::Outgoing, Hold::Superseded]), "paused");
    }

    #[test]
    fn a_process_has_not_stopped_before_its_volumes_are_at_rest() {
        let state = |phase| reported(phase, HELD, &[Hold::Shutdown].into()).word();
        assert_eq!((state(ProcessPhase::Ending), state(ProcessPhase::Ended)), ("paused", "stopped"));
    }

    #[test]
    fn a_failure_while_the_process_ends_changes_nothing() {
        let mut frame = Frame::<()>::default();
        frame.enter(ProcessPhase::Ending);
        frame.fail("too late".to_owned());
        assert!(!frame.guest_has_ended(GuestExit::Crash, "too late".to_owned()));
        assert_eq!(frame.phase(), ProcessPhase::Ending);
        assert_eq!(frame.status_now().error, "");
    }

    #[test]
    #[should_panic(expected = "Ended to Live")]
    fn a_step_that_is_not_in_the_table_is_noticed() {
        let mut frame = Frame::<()>::default();
        frame.enter(ProcessPhase::Ended);
        frame.enter(ProcessPhase::Live);
    }
}
