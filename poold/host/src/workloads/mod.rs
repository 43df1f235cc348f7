//! The host's reconciler: executes the actions of `pool_state::reconcile`, so that the processes of VMs and standalone
//! volumes match the pool state.
//!
//! ```text
//!  applied state ─┐                                             ┌─▶ supervisor: spawn, destroy
//!  processes ─────┼─▶ pool_state::reconcile ─▶ Schedule ─▶ task ┼─▶ Machine: configure, start, pause, migrate, …
//!  time (≤ 1 s) ──┘        (pure)              (slots)     │    └─▶ consensus: reports
//!                 ▲                                        │
//!                 └──────────── finished ──────────────────┘
//! ```
//! - [`observe`]: converts a process's status into the form that `pool_state` uses.
//! - [`schedule`]: allows one action per process at a time, with back-off after failures.
//! - [`execute`]: executes an action; [`migrations`] has the steps of a migration, [`suspend`] those of a suspend, and
//!   [`volume_work`] the operations of volume owners.
//! - [`attach`]: builds a process's configuration and volume attachments; [`container`] adds a container's settings.
//! - [`offers`]: lets the sources of incoming migrations hand over before the commit.
//! - [`stuck`]: notices processes that hang and actions that keep failing.
//! - [`files`]: gives a process its VM's images.
//! - [`follow`]: streams migration status, so that no step during the downtime waits for a poll.
//!
//! Invariants: at most one action runs on a process at a time, except that stopping it preempts a hung action; every
//! action is idempotent. The reconciler keeps no state that a restarted daemon would miss. No pass uses a state older
//! than the existing processes, since the first pass waits for a linearizable read.

mod attach;
mod container;
mod error;
mod execute;
mod files;
mod follow;
mod migrations;
mod network_policy;
mod observe;
mod offers;
mod policy_message;
mod schedule;
mod stuck;
mod suspend;
mod trace;
mod volume_work;

pub use attach::{disk_socket, replica_dir, replica_socket};
pub use execute::Executor;

use follow::Followers;
use pool_state::{
    PoolState,
    reconcile::{
        HostAction, reconcile, reconcile_scrubs, reconcile_transfer_sessions, reconcile_vm_snapshots,
        reconcile_work,
    },
};
use poold_core::clock::pool_ms;
use poold_core::{polling, sync::lock};
use schedule::{Finish, Schedule, Slot, Ticket, Verdict};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{sync::Notify, time::Instant};
use tracing::Instrument as _;

/// Maximum interval between reconciler passes, since time alone can change the desired state (restart back-off).
const PASS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the reconciler until the node stops. Processes keep running afterwards.
pub async fn run(executor: Arc<Executor>) {
    let context = executor.context().clone();
    let is_sole_machine = context.shutdown.run_until_cancelled(executor.lease.await_sole_machine()).await;
    if is_sole_machine.is_none() || !context.caught_up().await {
        return;
    }
    tokio::spawn(executor.clone().offer_handovers());
    tokio::spawn(network_policy::run(context.clone(), executor.supervisor().clone()));
    let mut states = context.consensus.watch();
    let mut processes = executor.supervisor().changed();
    let schedule = Arc::new(Mutex::new(Schedule::default()));
    let faults = Arc::default();
    let finished = Arc::new(Notify::new());
    let mut followers = Followers::default();
    loop {
        let state = states.borrow_and_update().clone();
        processes.mark_unchanged();
        followers.keep(executor.supervisor());
        let next = pass(&executor, &state, &schedule, &faults, &finished);
        let wait = next.map_or(Duration::MAX, |at| at.duration_since(Instant::now()));
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            changed = processes.changed() => if changed.is_err() { return },
            () = finished.notified() => {}
            () = tokio::time::sleep(wait), if next.is_some() => {}
            () = polling::next(PASS_INTERVAL) => {}
            () = context.shutdown.cancelled() => return,
        }
    }
}

/// Starts every needed action that may begin now. Returns the earliest time at which a postponed action may begin.
fn pass(
    executor: &Arc<Executor>,
    state: &PoolState,
    schedule: &Arc<Mutex<Schedule>>,
    faults: &Arc<Mutex<stuck::Faults>>,
    finished: &Arc<Notify>,
) -> Option<Instant> {
    executor.trim_memory_cache(state);
    let (me, now_ms) = (executor.context().host, pool_ms());
    let observed = executor.observe();
    let mut actions = reconcile(state, me, now_ms, &observed);
    actions.extend(reconcile_transfer_sessions(state, me, &executor.context().transfer_sessions.keys()));
    actions.extend(reconcile_work(state, me));
    actions.extend(reconcile_vm_snapshots(state, me));
    actions.extend(reconcile_scrubs(state, me, &executor.observe_scrubs()));
    // Sort first the actions that a paused guest is waiting for, to keep its downtime short.
    actions.sort_by_key(|action| !is_in_downtime(action));
    let now = Instant::now();
    let attempt_of = |action: &HostAction| match schedule::slot_of(state, action)? {
        Slot::Process(key) => Some((key, Some(stuck::step(action)?))),
        _ => None,
    };
    let silent = executor.supervisor().silent_processes().into_iter().map(|key| (key, None));
    let current: BTreeSet<_> = actions.iter().filter_map(attempt_of).chain(silent).collect();
    let stuck = lock(faults).lasting(now, &current);
    actions.extend(state.stuck_processes_report(me, &stuck).map(|report| HostAction::Report(report.into())));
    let mut earliest = None;
    for action in actions {
        let Some(slot) = schedule::slot_of(state, &action) else { continue };
        let verdict = lock(schedule).admit(now, slot, &action);
        match verdict {
            Verdict::Busy => {}
            Verdict::NotBefore(at) => {
                earliest = Some(earliest.map_or(at, |earliest: Instant| earliest.min(at)))
            }
            Verdict::Go(ticket) => {
                let (executor, finished) = (executor.clone(), finished.clone());
                let mut done = SlotGuard { schedule: schedule.clone(), ticket, result: Finish::Failed };
                let span = trace::span_of(state, &action);
                let (faults, attempt) = (faults.clone(), attempt_of(&action));
                let work = async move {
                    let result = executor.execute(&action).await;
                    if let Some(attempt) = attempt {
                        let error = result.as_ref().err().filter(|error| error.is_local());
                        lock(&faults).record(Instant::now(), attempt, error.map(ToString::to_string));
                    }
                    match result {
                        Ok(()) => {
                            match action {
                                HostAction::Report(_)
                                | HostAction::UpdateVolumes { .. }
                                | HostAction::SetDevices { .. } => {
                                    tracing::debug!(?action, "carried out");
                                }
                                _ => tracing::info!(?action, "carried out"),
                            }
                            done.result = Finish::Succeeded;
                        }
                        Err(error) if error.is_overtaken() => {
                            tracing::debug!(?action, %error, "an action was superseded by a state change");
                        }
                        Err(error) => {
                            tracing::warn!(?action, %error, "an action failed and will be retried")
                        }
                    }
                    drop(done);
                    finished.notify_one();
                };
                let work = tokio::spawn(work.instrument(span));
                lock(schedule).attach(ticket, work.abort_handle());
            }
        }
    }
    lock(schedule).forget_old(now);
    earliest
}

/// Guard that frees a reconciler action's slot in the schedule when the action ends, even by a panic.
struct SlotGuard {
    schedule: Arc<Mutex<Schedule>>,
    ticket: Ticket,
    result: Finish,
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        lock(&self.schedule).finish(Instant::now(), self.ticket, self.result);
    }
}

fn is_in_downtime(action: &HostAction) -> bool {
    matches!(
        action,
        HostAction::ProposeCommit { .. }
            | HostAction::ActivateIncoming { .. }
            | HostAction::ResumeAfterAbort { .. }
            | HostAction::TakeBack { .. }
            | HostAction::EndSave { .. }
            | HostAction::UseMemory { .. }
    )
}
