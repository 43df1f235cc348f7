//! The Raft leader's lease tasks: answers renewals, declares hosts down, and runs the planner.
//!
//! One task owns the `LeaseTable` and a second one proposes commands, so that a slow commit never delays the response
//! to a renewal.

use super::clocks::Clocks;
use super::decisions::{self, Decision};
use pool_state::lease::GuestRenewal;
use pool_state::{
    PoolState,
    lease::{LeaseCommand, LeaseEvent, LeaseTable},
    planner::{self, LeaderView},
};
use poold_core::clock::{boottime, milliseconds};
use poold_core::consensus::Consensus;
use poold_core::context::NodeContext;
use poold_core::polling;
use proto::HostId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use storage::LeaseGrant;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

/// Capacity of the renewal queue: several renewals for each host of the largest pool.
const RENEWAL_QUEUE_LEN: usize = 256;

/// Interval between planner runs while the state does not change. Bounds how late deadlines and back-offs are noticed.
const PLAN_INTERVAL: Duration = Duration::from_millis(250);

/// Longer interval between planner runs, used while no host is suspected of being down and no deadline is near.
const IDLE_PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// Number of times per lease renewal interval that the leader checks for expired leases. A host failure is detected,
/// and its VMs are recovered, up to one such tick late. Ticks are rarer while all hosts renew on time.
const TICKS_PER_RENEWAL: u32 = 10;

/// Minimum tick interval of the lease table, which matters when tests scale the timings down.
const TICK_MIN: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
enum Holder {
    Host(HostId),
    Guest(GuestRenewal),
}

struct Renewal {
    holder: Holder,
    answer: oneshot::Sender<LeaseGrant>,
}

/// The lease table's view of host liveness. Empty when this host is not the leader.
#[derive(Default)]
struct HostLiveness {
    ages_ms: BTreeMap<HostId, u64>,
    suspects: BTreeSet<HostId>,
}

/// Handle of the leader task. Clones share their state.
#[derive(Clone)]
pub struct LeaderHandle {
    renewals: mpsc::Sender<Renewal>,
    heard: Arc<watch::Sender<HostLiveness>>,
    pub(super) clocks: Clocks,
}

/// The receiving end of a [`LeaderHandle`].
pub struct LeaderQueue {
    renewals: mpsc::Receiver<Renewal>,
    heard: Arc<watch::Sender<HostLiveness>>,
}

impl LeaderHandle {
    /// Creates a handle to the leader task, and the queue of lease renewals that [`leader_tasks`] serve.
    pub fn new() -> (Self, LeaderQueue) {
        let (sender, receiver) = mpsc::channel(RENEWAL_QUEUE_LEN);
        let heard = Arc::new(watch::Sender::new(HostLiveness::default()));
        (
            Self { renewals: sender, heard: heard.clone(), clocks: Clocks::new() },
            LeaderQueue { renewals: receiver, heard },
        )
    }

    /// Renews the lease of a host.
    pub async fn renew(&self, consensus: &Consensus, host: HostId) -> LeaseGrant {
        consensus.note_renewal(host);
        consensus.await_heartbeat().await;
        self.ask(Holder::Host(host)).await
    }

    pub(super) async fn renew_guest(&self, renewal: GuestRenewal) -> LeaseGrant {
        self.ask(Holder::Guest(renewal)).await
    }

    async fn ask(&self, holder: Holder) -> LeaseGrant {
        const NO_LEASE: LeaseGrant = LeaseGrant { ttl_ms: 0, lease_ms: 0 };
        let (answer, answered) = oneshot::channel();
        // Refuse the lease if the leader task has ended.
        if self.renewals.send(Renewal { holder, answer }).await.is_err() {
            return NO_LEASE;
        }
        answered.await.unwrap_or(NO_LEASE)
    }

    /// Returns how far each other host's clock is ahead of this host's, in milliseconds.
    pub fn clocks_ms(&self) -> BTreeMap<HostId, i64> {
        self.clocks.offsets_ms()
    }

    /// Returns the milliseconds since the last contact with each host. Empty when this host is not the leader.
    pub fn ages_ms(&self) -> BTreeMap<HostId, u64> {
        self.heard.borrow().ages_ms.clone()
    }
}

fn now_ms() -> u64 {
    milliseconds(boottime())
}

/// Returns the tasks of the lease table and of the planner, which run until the node stops.
pub fn leader_tasks(
    context: &NodeContext,
    queue: LeaderQueue,
) -> (impl Future<Output = ()> + use<>, impl Future<Output = ()> + use<>) {
    let (decisions, decided) = mpsc::channel(decisions::QUEUE_LEN);
    let heard = queue.heard.subscribe();
    let (context, same) = (context.clone(), context.clone());
    (async move { table_task(&context, queue, decisions).await }, async move {
        propose_task(&same, decided, heard).await
    })
}

async fn table_task(context: &NodeContext, mut queue: LeaderQueue, decisions: mpsc::Sender<Decision>) {
    let Some(timing) = context.timing().await else { return };
    let mut table = LeaseTable::new(timing);
    // The Raft term in which this host is leader, if any. A change of term is handled as a change of leader, even if
    // this host was re-elected.
    let mut leads = None;
    let renewal_interval = Duration::from_millis(timing.lease_renew_ms);
    let tick = (renewal_interval / TICKS_PER_RENEWAL).max(TICK_MIN);
    let mut due = Instant::now();
    let mut states = context.consensus.watch();
    loop {
        let renewal = tokio::select! {
            Some(renewal) = queue.renewals.recv() => Some(renewal),
            () = next_tick(due, &context.consensus, leads) => None,
            changed = states.changed() => {
                if changed.is_err() {
                    return;
                }
                // Track unresponsive hosts on followers too, in case they become leader. A follower counts from when it
                // sees the host recorded as unresponsive in the pool state.
                sync_silences(&mut table, &context.consensus.local());
                due = due.min(Instant::now() + tick);
                continue;
            }
            () = context.shutdown.cancelled() => return,
        };
        let now_leads = context.consensus.is_leader().then(|| context.consensus.term());
        let state = context.consensus.local();
        table.observe(now_ms(), &state);
        // On each tick and leadership change, load the unresponsive hosts from the pool state into the lease table. A
        // new leader needs them before it grants a lease.
        if renewal.is_none() || now_leads != leads {
            sync_silences(&mut table, &state);
        }
        if now_leads != leads {
            leads = now_leads;
            tracing::info!(term = leads, "leadership changed");
            let event = if leads.is_some() { LeaseEvent::BecameLeader } else { LeaseEvent::LostLeadership };
            decide(table.handle(now_ms(), event), leads, &context.consensus, &decisions);
            table.handle(now_ms(), LeaseEvent::DownBeforeHold(state.down_before_hold()));
        }
        match renewal {
            Some(renewal) => {
                let ttl_ms = answer(context, &mut table, &state, renewal.holder, leads, &decisions);
                if ttl_ms == 0 {
                    due = due.min(Instant::now() + tick);
                }
                // The send fails only if the host's lease renewal request has timed out. The host then retries.
                let _ =
                    renewal.answer.send(LeaseGrant { ttl_ms, lease_ms: state.settings.timing.lease_ttl_ms });
            }
            None if leads.is_some() => {
                let age_ms = context.consensus.quorum_ack_age().map_or(u64::MAX, milliseconds);
                let since_outage_ms = context.consensus.since_outage().map(milliseconds);
                table.handle(now_ms(), LeaseEvent::Quorum { age_ms, since_outage_ms });
                decide(table.tick_guests(now_ms(), &state), leads, &context.consensus, &decisions);
                let members: Vec<_> = state.members().map(|host| (host.id, host.state)).collect();
                let recovery_on_hold = state.settings.ha_braked;
                let calm = Duration::from_millis(table.tick_delay_ms(now_ms(), &members, recovery_on_hold));
                let event = LeaseEvent::Tick { members, recovery_on_hold };
                decide(table.handle(now_ms(), event), leads, &context.consensus, &decisions);
                due = if calm < renewal_interval {
                    Instant::now() + calm.max(tick)
                } else {
                    polling::due(calm)
                };
            }
            None => due = Instant::now() + tick,
        }
        publish_liveness(&table, &state, leads.is_some(), &queue.heard);
    }
}

/// Tells the lease table which hosts the pool state records as no longer renewing their leases, and since when.
fn sync_silences(table: &mut LeaseTable, state: &PoolState) {
    let silences = state.silences.iter().map(|(host, silence)| (*host, *silence)).collect();
    table.handle(now_ms(), LeaseEvent::Silences(silences));
}

/// Waits for the lease table's next tick; a follower first waits to become leader. Returns as soon as this host loses
/// leadership, so that it can discard its lease state.
async fn next_tick(due: Instant, consensus: &Consensus, leads: Option<u64>) {
    let Some(term) = leads else {
        consensus.elected().await;
        return sleep_until(due).await;
    };
    tokio::select! {
        () = sleep_until(due) => {}
        () = consensus.deposed(term) => {}
    }
}

/// Handles a lease renewal and returns the granted duration in milliseconds. Returns 0 if this host is not the
/// leader or may have been replaced as leader.
fn answer(
    context: &NodeContext,
    table: &mut LeaseTable,
    state: &PoolState,
    holder: Holder,
    leads: Option<u64>,
    decisions: &mpsc::Sender<Decision>,
) -> u64 {
    let Some(quorum_age) = context.consensus.quorum_ack_age() else { return 0 };
    let quorum_age_ms = milliseconds(quorum_age);
    let host = match holder {
        Holder::Host(host) => host,
        Holder::Guest(renewal) => return table.renew_guest(now_ms(), state, renewal, quorum_age_ms),
    };
    let state = state.hosts.get(&host).map(|host| host.state);
    let event = LeaseEvent::Renewal { host, state, quorum_age_ms };
    decide(table.handle(now_ms(), event), leads, &context.consensus, decisions)
        .into_iter()
        .find_map(|(answered, ttl_ms)| (answered == host).then_some(ttl_ms))
        .unwrap_or(0)
}

/// Queues the lease table's proposals, and returns the granted lease times.
fn decide(
    commands: Vec<LeaseCommand>,
    leads: Option<u64>,
    consensus: &Consensus,
    decisions: &mpsc::Sender<Decision>,
) -> Vec<(HostId, u64)> {
    let mut answers = Vec::new();
    for command in commands {
        match command {
            LeaseCommand::Answer { host, ttl_ms } => answers.push((host, ttl_ms)),
            LeaseCommand::Propose(command) => {
                let Some(term) = leads else { continue };
                // Drop the proposal if there is no quorum to commit it. This is safe, because the lease table repeats
                // its pending decisions at every tick.
                if !consensus.may_accept() {
                    continue;
                }
                if decisions.try_send(Decision { term, command }).is_err() {
                    tracing::warn!(
                        "the queue of lease decisions is full; the lease table will resubmit this decision"
                    );
                }
            }
        }
    }
    answers
}

fn publish_liveness(table: &LeaseTable, state: &PoolState, leads: bool, heard: &watch::Sender<HostLiveness>) {
    if !leads {
        heard.send_replace(HostLiveness::default());
        return;
    }
    let now = now_ms();
    let members = || state.members().map(|host| host.id);
    let ages = members().filter_map(|host| table.age_ms(now, host).map(|age_ms| (host, age_ms)));
    heard.send_replace(HostLiveness { ages_ms: ages.collect(), suspects: table.suspects(now, members()) });
}

/// Waits until this host is the leader and the next planner run is due.
async fn next_plan(consensus: &Consensus, is_calm: bool, heard: &mut watch::Receiver<HostLiveness>) {
    consensus.elected().await;
    if !is_calm {
        return tokio::time::sleep(PLAN_INTERVAL).await;
    }
    tokio::select! {
        () = polling::next(IDLE_PLAN_INTERVAL) => {}
        Ok(_) = heard.wait_for(|heard| !heard.suspects.is_empty()) => {}
    }
}

async fn propose_task(
    context: &NodeContext,
    mut decided: mpsc::Receiver<Decision>,
    mut heard: watch::Receiver<HostLiveness>,
) {
    let mut changes = context.consensus.watch();
    let mut is_calm = false;
    loop {
        let mut is_unchanged = false;
        tokio::select! {
            Some(first) = decided.recv() => {
                let silent = || context.consensus.local().silences.iter().map(|(host, _)| *host).collect();
                let propose = |term, command| context.report_as_leader(term, command);
                decisions::propose_all(&decisions::distinct(first, &mut decided), silent, propose).await;
                continue;
            }
            changed = changes.changed() => if changed.is_err() { return },
            () = next_plan(&context.consensus, std::mem::take(&mut is_calm), &mut heard) => is_unchanged = true,
            () = context.shutdown.cancelled() => return,
        }
        let term = context.consensus.term();
        if !context.consensus.is_leader() {
            continue;
        }
        changes.mark_unchanged();
        let view =
            LeaderView { now_ms: poold_core::clock::pool_ms(), suspects: heard.borrow().suspects.clone() };
        let state = context.consensus.local();
        // A plan for a large pool takes too long for a thread that also grants leases.
        let planned = tokio::task::spawn_blocking(move || {
            let plan = planner::plan(&state, &view);
            let later = LeaderView::at(view.now_ms + milliseconds(IDLE_PLAN_INTERVAL));
            let is_calm = is_unchanged
                && plan.is_empty()
                && view.suspects.is_empty()
                && planner::plan(&state, &later).is_empty();
            (plan, is_calm)
        });
        let plan;
        (plan, is_calm) = planned.await.expect("the planner has panicked");
        // Propose the planned commands concurrently, so that restarting a failed host's VMs needs few Raft log flushes.
        // The planner has validated the commands in this order.
        futures::future::join_all(plan.into_iter().map(|command| context.report_as_leader(term, command)))
            .await;
    }
}
