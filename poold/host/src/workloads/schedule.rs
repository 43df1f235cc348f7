//! Scheduler for reconciler actions: decides which action may begin now.
//!
//! A slot stands for one process, volume or report. At most one action runs in a slot, and an action of higher rank
//! preempts the running one. After a failure, the same kind of action backs off exponentially in its slot.

use crate::supervisor::ProcessKey;
use pool_state::{PoolState, reconcile::HostAction, workload::DesiredRunState};
use proto::{Epoch, StopMode, VolumeId};
use std::{
    collections::HashMap,
    mem::{Discriminant, discriminant},
    time::Duration,
};
use tokio::{task::AbortHandle, time::Instant};

/// Back-off after the first failure; it doubles with each further one.
const BACKOFF_FIRST: Duration = Duration::from_millis(50);

/// Maximum delay before a failed reconciler action is retried; short, so that an operator's fix takes effect soon.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Delay before repeating a successful action whose effect is not visible yet, so that the reconciler does not spin.
const REPEAT_PAUSE: Duration = Duration::from_millis(20);

/// The same delay for the abort of a migration, which takes no effect for as long as QEMU waits for a stalled disk.
const REPEAT_ABORT_PAUSE: Duration = Duration::from_millis(500);

/// How long the scheduler remembers the failure count of a `Slot` after that slot's last back-off.
const BACKOFF_RETENTION: Duration = Duration::from_secs(60);

/// The resource that an action occupies while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Slot {
    /// A VM or volume process. Only one action on a process runs at a time.
    Process(ProcessKey),
    /// Sending replica sets to a process whose `Process` slot is occupied until its guest has shut down.
    Replicas(ProcessKey),
    /// A volume operation that is ordered with the volume's writes. It can block on slow replicas, so it does not
    /// occupy the `Process` slot, where it would delay migration steps.
    Volume(VolumeId),
    /// Taking a snapshot of all disks of a VM, ordered with their writes. The guest's file system freeze hooks can make
    /// it slow.
    Disks(ProcessKey),
    /// The scrub of a volume, occupied while an action starts or cancels it.
    Scrub(VolumeId),
    /// Copying a snapshot into a volume, done by the volume's process at the given epoch. It may take arbitrarily long.
    Copy(VolumeId, Epoch),
    /// Submission of a report to the pool, identified by the hash of the report's command.
    Report([u8; 32]),
}

/// Priority of an action on a VM or volume process; a higher-ranked action preempts a lower-ranked one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ordinary,
    OrderlyEnd,
    ForcedEnd,
}

/// Handle for a reconciler action that this host's scheduler has allowed to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    number: u64,
    slot: Slot,
    kind: Discriminant<HostAction>,
    repeat_pause: Duration,
}

/// Whether a host's reconciliation action has succeeded or failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finish {
    Succeeded,
    /// The reconciliation action returned an error or panicked.
    Failed,
}

/// The scheduler's decision on whether an action may begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The action may begin. When it ends, the caller must pass the ticket to [`Schedule::finish`].
    Go(Ticket),
    /// Another action is already running in the same scheduler slot.
    Busy,
    /// The action failed earlier and is backing off; it must not be retried before the given time.
    NotBefore(Instant),
}

struct RunningAction {
    number: u64,
    rank: Rank,
    abort: Option<AbortHandle>,
}

struct Wait {
    failures: u32,
    not_before: Instant,
}

/// Tracks which of the host's reconciler actions are running, and which are backing off after a failure.
#[derive(Default)]
pub struct Schedule {
    next: u64,
    at_work: HashMap<Slot, RunningAction>,
    waits: HashMap<(Slot, Discriminant<HostAction>), Wait>,
}

impl Schedule {
    /// Decides whether a reconciler action may start. If so, occupies `slot` and aborts any lower-ranked action in it.
    pub fn admit(&mut self, now: Instant, slot: Slot, action: &HostAction) -> Verdict {
        let (rank, kind) = (rank(action), discriminant(action));
        if self.at_work.get(&slot).is_some_and(|at_work| at_work.rank >= rank) {
            return Verdict::Busy;
        }
        if let Some(wait) = self.waits.get(&(slot, kind))
            && wait.not_before > now
        {
            return Verdict::NotBefore(wait.not_before);
        }
        self.next += 1;
        let repeat_pause = match action {
            HostAction::ResumeAfterAbort { .. } | HostAction::WithdrawMigration { .. } => REPEAT_ABORT_PAUSE,
            _ => REPEAT_PAUSE,
        };
        let ticket = Ticket { number: self.next, slot, kind, repeat_pause };
        let overtaken = self.at_work.insert(slot, RunningAction { number: ticket.number, rank, abort: None });
        if let Some(abort) = overtaken.and_then(|overtaken| overtaken.abort) {
            abort.abort();
        }
        Verdict::Go(ticket)
    }

    /// Registers the abort handle of an admitted action, so that it can be preempted. Does nothing if the action has
    /// finished.
    pub fn attach(&mut self, ticket: Ticket, abort: AbortHandle) {
        if let Some(at_work) = self.at_work.get_mut(&ticket.slot)
            && at_work.number == ticket.number
        {
            at_work.abort = Some(abort);
        }
    }

    /// Marks a reconciler action as finished and updates its retry back-off. Does nothing if the action was preempted.
    pub fn finish(&mut self, now: Instant, ticket: Ticket, result: Finish) {
        if self.at_work.get(&ticket.slot).is_none_or(|at_work| at_work.number != ticket.number) {
            return;
        }
        self.at_work.remove(&ticket.slot);
        let wait =
            self.waits.entry((ticket.slot, ticket.kind)).or_insert(Wait { failures: 0, not_before: now });
        if result == Finish::Succeeded {
            *wait = Wait { failures: 0, not_before: now + ticket.repeat_pause };
        } else {
            let pause = BACKOFF_FIRST.saturating_mul(1 << wait.failures.min(16)).min(BACKOFF_MAX);
            *wait = Wait { failures: wait.failures.saturating_add(1), not_before: now + pause };
        }
    }

    /// Drops back-offs that expired long ago.
    pub fn forget_old(&mut self, now: Instant) {
        self.waits.retain(|_, wait| wait.not_before + BACKOFF_RETENTION > now);
    }
}

fn rank(action: &HostAction) -> Rank {
    match action {
        HostAction::Destroy { .. } | HostAction::Stop { mode: StopMode::Kill, .. } => Rank::ForcedEnd,
        HostAction::Stop { mode: StopMode::Shutdown | StopMode::PowerOff, .. } => Rank::OrderlyEnd,
        HostAction::Start { .. }
        | HostAction::PrepareIncoming { .. }
        | HostAction::StartOutgoing { .. }
        | HostAction::ProposeCommit { .. }
        | HostAction::ReportCommitted { .. }
        | HostAction::ActivateIncoming { .. }
        | HostAction::ResumeAfterAbort { .. }
        | HostAction::TakeBack { .. }
        | HostAction::WithdrawMigration { .. }
        | HostAction::Pause { .. }
        | HostAction::Resume { .. }
        | HostAction::UpdateVolumes { .. }
        | HostAction::SetDevices { .. }
        | HostAction::Work { .. }
        | HostAction::SnapshotVm { .. }
        | HostAction::SaveMemory { .. }
        | HostAction::EndSave { .. }
        | HostAction::UseMemory { .. }
        | HostAction::CopySnapshot { .. }
        | HostAction::Scrub { .. }
        | HostAction::EndScrub { .. }
        | HostAction::Report(_) => Rank::Ordinary,
    }
}

/// Returns the scheduler slot that an action occupies while it runs. Returns `None` for an action of a migration that
/// is no longer in the pool state.
pub fn slot_of(state: &PoolState, action: &HostAction) -> Option<Slot> {
    let is_shutting_down = |process: &ProcessKey| {
        state
            .workload(process.subject)
            .is_some_and(|it| it.wanted == DesiredRunState::Ended(StopMode::Shutdown))
    };
    Some(match action {
        HostAction::UpdateVolumes { process, .. } if is_shutting_down(process) => Slot::Replicas(*process),
        HostAction::Start { process }
        | HostAction::Stop { process, .. }
        | HostAction::Destroy { process, .. }
        | HostAction::Pause { process }
        | HostAction::Resume { process }
        | HostAction::SaveMemory { process }
        | HostAction::EndSave { process }
        | HostAction::UseMemory { process }
        | HostAction::WithdrawMigration { process, .. }
        | HostAction::SetDevices { process, .. }
        | HostAction::UpdateVolumes { process, .. } => Slot::Process(*process),
        HostAction::PrepareIncoming { migration } | HostAction::ActivateIncoming { migration } => {
            Slot::Process(state.migrations.get(migration)?.target_key())
        }
        HostAction::StartOutgoing { migration }
        | HostAction::ProposeCommit { migration, .. }
        | HostAction::ReportCommitted { migration }
        | HostAction::TakeBack { migration }
        | HostAction::ResumeAfterAbort { migration } => {
            Slot::Process(state.migrations.get(migration)?.source_key())
        }
        HostAction::Work { volume, .. } => Slot::Volume(*volume),
        HostAction::SnapshotVm { process, .. } => Slot::Disks(*process),
        HostAction::CopySnapshot { volume, epoch, .. } => Slot::Copy(*volume, *epoch),
        HostAction::Scrub { volume, .. } | HostAction::EndScrub { volume, .. } => Slot::Scrub(*volume),
        HostAction::Report(command) => Slot::Report(command.hash()),
    })
}

#[cfg(test)]
mod tests {
    use crate::workloads::schedule::*;
    use pool_state::reconcile::DestroyReason;
    use proto::VmId;

    const KEY: ProcessKey = ProcessKey::vm(VmId(7), Epoch(2));
    const SLOT: Slot = Slot::Process(KEY);

    fn start() -> HostAction {
        HostAction::Start { process: KEY }
    }

    fn stop(mode: StopMode) -> HostAction {
        HostAction::Stop { process: KEY, mode }
    }

    fn go(schedule: &mut Schedule, now: Instant, action: &HostAction) -> Ticket {
        match schedule.admit(now, SLOT, action) {
            Verdict::Go(ticket) => ticket,
            other => panic!("{action:?} should begin, got {other:?}"),
        }
    }

    #[test]
    fn two_actions_never_work_on_one_process() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        let ticket = go(&mut schedule, now, &start());
        assert_eq!(schedule.admit(now, SLOT, &HostAction::Pause { process: KEY }), Verdict::Busy);
        schedule.finish(now, ticket, Finish::Succeeded);
        go(&mut schedule, now, &HostAction::Pause { process: KEY });
    }

    #[test]
    fn ending_a_process_overtakes_what_hangs_and_force_overtakes_order() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        let starting = go(&mut schedule, now, &start());
        go(&mut schedule, now, &stop(StopMode::Shutdown));
        assert_eq!(schedule.admit(now, SLOT, &stop(StopMode::Shutdown)), Verdict::Busy);
        // The start action that the stop preempted finishes late. New actions must still be refused, because the stop
        // is running.
        schedule.finish(now, starting, Finish::Failed);
        assert_eq!(schedule.admit(now, SLOT, &start()), Verdict::Busy);
        go(&mut schedule, now, &stop(StopMode::Kill));
        let destroy = HostAction::Destroy { process: KEY, reason: DestroyReason::NotPlacedHere };
        assert_eq!(schedule.admit(now, SLOT, &destroy), Verdict::Busy);
    }

    #[test]
    fn failures_wait_longer_each_time_up_to_a_limit_and_success_forgets_them() {
        let (mut schedule, mut now) = (Schedule::default(), Instant::now());
        let mut waits = Vec::new();
        for _ in 0..12 {
            let ticket = go(&mut schedule, now, &start());
            schedule.finish(now, ticket, Finish::Failed);
            let Verdict::NotBefore(at) = schedule.admit(now, SLOT, &start()) else { panic!("no wait") };
            waits.push(at - now);
            // Advance the test's clock to the end of the retry back-off.
            now = at;
        }
        assert_eq!(waits[0], BACKOFF_FIRST);
        assert_eq!(waits[1], BACKOFF_FIRST * 2);
        assert_eq!(waits[11], BACKOFF_MAX);
        let ticket = go(&mut schedule, now, &start());
        schedule.finish(now, ticket, Finish::Succeeded);
        assert_eq!(schedule.admit(now, SLOT, &start()), Verdict::NotBefore(now + REPEAT_PAUSE));
        let abort = HostAction::ResumeAfterAbort { migration: proto::MigrationId(1) };
        let ticket = go(&mut schedule, now, &abort);
        schedule.finish(now, ticket, Finish::Succeeded);
        assert_eq!(schedule.admit(now, SLOT, &abort), Verdict::NotBefore(now + REPEAT_ABORT_PAUSE));
    }

    #[test]
    fn a_wait_holds_back_only_its_own_kind_of_action() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        let ticket = go(&mut schedule, now, &start());
        schedule.finish(now, ticket, Finish::Failed);
        go(&mut schedule, now, &stop(StopMode::Kill));
    }
}
