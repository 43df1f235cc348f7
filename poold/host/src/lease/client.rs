//! Lease client: renews this host's lease and forwards its deadline to the VM processes.

use super::held::Lease;
use proto::v1::lease_service_client::LeaseServiceClient;
use storage::LeaseGrant;

use super::{LeaderHandle, WorkerProbe, fencing};
use crate::supervisor::{ProcessKey, ProcessStatus, ProcessView, Supervisor};
use pool_state::lease::{HostLease, HostLeaseEvent};
use pool_state::state::Unfenced;
use poold_core::clock::{self, boottime, boottime_ns, unix_ms};
use poold_core::context::NodeContext;
use poold_core::polling::PollTimer;
use proto::{
    ProcessState,
    v1::{ExtendLeaseRequest, RenewLeaseRequest, RenewLeaseResponse},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::{mpsc, watch};

/// Maximum number of lease renewals in flight. Several are allowed so that a slow response does not delay the next one.
const RENEWALS_MAX: usize = 16;

/// Number of renewal intervals for which the daemon's other threads may hang before it gives up its lease.
const HUNG_RENEWALS_MAX: u64 = 90;

/// Handle of the lease client. Clones share their state.
#[derive(Clone, Default)]
pub struct LeaseClient {
    lease: watch::Sender<Lease>,
    /// Whether no other machine can still run this host's guests.
    is_sole_machine: watch::Sender<bool>,
    /// For each router, the revision of the state that its gate follows.
    routers: watch::Sender<std::collections::BTreeMap<proto::NetworkId, u64>>,
}

impl LeaseClient {
    /// Waits until this machine may start the host's guests and routers, and report that they have ended.
    pub(crate) async fn await_sole_machine(&self) {
        // The wait can't fail, because `self` has the sender.
        let _ = self.is_sole_machine.subscribe().wait_for(|is_sole| *is_sole).await;
    }

    pub(crate) fn deadline_ns(&self) -> u64 {
        self.lease.borrow().deadline_ns
    }

    pub(crate) fn note_router(&self, network: proto::NetworkId, revision: Option<u64>) {
        self.routers.send_modify(|all| {
            all.remove(&network);
            all.extend(revision.map(|it| (network, it)));
        });
    }

    /// Returns the time until this host's lease ends.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        Duration::from_nanos(self.lease.borrow().deadline_ns.saturating_sub(boottime_ns()))
    }

    /// Sends this host's current lease deadline to a newly started VM or volume process, unless the lease has expired.
    pub async fn pass_on(&self, context: &NodeContext, supervisor: &Supervisor, key: ProcessKey) {
        let lease = *self.lease.borrow();
        if lease.deadline_ns > boottime_ns() {
            extend(context, supervisor, key, lease, Placement::Unknown).await;
        }
    }
}

/// Whether a lease extension also confirms that the process is still placed on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Placement {
    /// A linearizable read has just confirmed that the process is still placed on this host.
    Confirmed,
    /// The pool has not confirmed that the process is still placed on this host, or was not asked.
    Unknown,
}

/// Renews the lease and forwards its deadlines until the node stops.
pub async fn run_client(
    context: NodeContext,
    supervisor: Supervisor,
    leader: LeaderHandle,
    client: LeaseClient,
    boot_id: String,
    workers: WorkerProbe,
) {
    tokio::join!(
        renew_task(&context, &supervisor, &leader, &client, &boot_id, workers),
        pass_task(&context, &supervisor, &client),
        fencing::run(&context, &supervisor, &client.lease, client.routers.subscribe())
    );
}

async fn renew_task(
    context: &NodeContext,
    supervisor: &Supervisor,
    leader: &LeaderHandle,
    client: &LeaseClient,
    boot_id: &str,
    mut workers: WorkerProbe,
) {
    let Some(timing) = context.timing().await else { return };
    if context.shutdown.run_until_cancelled(super::machine::await_fencing(context)).await.is_none() {
        return;
    }
    client.is_sole_machine.send_replace(true);
    let mut lease = HostLease::new(&timing);
    let mut ticks = PollTimer::every(Duration::from_millis(timing.lease_renew_ms));
    let (answers, mut answered) = mpsc::channel(RENEWALS_MAX);
    let (mut refusals, mut is_hung) = (0_u64, false);
    loop {
        let retry = lease.retry_ns(boottime_ns()).map_or(Duration::MAX, Duration::from_nanos);
        tokio::select! {
        Some((sent_ns, LeaseGrant { ttl_ms, lease_ms })) = answered.recv() => {
            refusals += u64::from(ttl_ms == 0);
            // An answer that has expired may predate a change of the recovery time.
            if ttl_ms.saturating_mul(1_000_000) > boottime_ns().saturating_sub(sent_ns) {
                if (1..boottime_ns()).contains(&lease.deadline_ns()) {
                    tracing::info!(refusals, "the expired lease is renewed");
                }
                refusals = 0;
                lease.set_length(lease_ms);
                lease.handle(boottime_ns(), HostLeaseEvent::Answered { sent_ns, ttl_ms });
                client.lease.send_replace(Lease { deadline_ns: lease.deadline_ns(), length_ms: lease_ms });
            }
            continue;
        }
        _ = tokio::time::timeout(retry, ticks.next()) => {}
        () = context.shutdown.cancelled() => return}
        let was_hung = is_hung;
        is_hung = workers.delay() > Duration::from_millis(HUNG_RENEWALS_MAX * timing.lease_renew_ms);
        if is_hung {
            if !was_hung {
                tracing::error!("the daemon hangs, so it stops renewing its lease; restart poold");
            }
            // A retry may be due at once.
            ticks.next().await;
            continue;
        }
        let Ok(answer) = answers.clone().try_reserve_owned() else { continue };
        let request = renewal(context, supervisor, boot_id);
        let (context, leader) = (context.clone(), leader.clone());
        // Time out early, so that renewals sent to a dead leader don't block those to its successor.
        let limit = Duration::from_millis(timing.lease_renew_ms * 5 / 2);
        tokio::spawn(async move {
            let sent_ns = boottime_ns();
            let renewed = tokio::time::timeout(limit, renew(&context, &leader, request)).await;
            if let Ok(Some(granted)) = renewed {
                if let Some(followed) = granted.quorum_time(sent_ns) {
                    context.consensus.note_lease(followed, granted.applied);
                }
                answer.send((sent_ns, LeaseGrant { ttl_ms: granted.ttl_ms, lease_ms: granted.lease_ms }));
            }
        });
    }
}

/// The leader's response to a lease renewal.
struct Renewed {
    /// Granted lease duration in milliseconds, or 0 if the renewal was refused.
    ttl_ms: u64,
    /// Length of a whole lease.
    lease_ms: u64,
    /// Index of the last entry that the leader had applied, or 0 if not reported.
    applied: u64,
}

impl Renewed {
    /// Returns a lower bound, on CLOCK_BOOTTIME, for the time at which a quorum last acknowledged the leader. The bound
    /// follows from the granted TTL, because the leader shortens the full TTL, `lease_ms`, by the age of that
    /// acknowledgement.
    fn quorum_time(&self, sent_ns: u64) -> Option<Duration> {
        let proof = Duration::from_millis(self.lease_ms.saturating_sub(self.ttl_ms));
        (self.ttl_ms > 0).then(|| Duration::from_nanos(sent_ns).saturating_sub(proof))
    }
}

/// Asks the leader to renew this host's lease. Returns `None` if there is no leader or the call fails.
async fn renew(context: &NodeContext, leader: &LeaderHandle, request: RenewLeaseRequest) -> Option<Renewed> {
    let leading = context.consensus.leader()?;
    if leading == context.host {
        let LeaseGrant { ttl_ms, lease_ms } = leader.renew(&context.consensus, context.host).await;
        leader.clocks.lead(context.consensus.local().members().filter(|host| host.is_up()).count());
        return Some(Renewed { ttl_ms, lease_ms, applied: 0 });
    }
    let sent = boottime();
    let request = &request;
    let call = |channel| async move { LeaseServiceClient::new(channel).renew(request.clone()).await };
    match context.clients.on_any_link(leading, "", call).await {
        Ok(response) => {
            let RenewLeaseResponse { ttl_ms, lease_ms, applied_index: applied, pool_ms, .. } =
                response.into_inner();
            if ttl_ms > 0 && boottime().saturating_sub(sent) < clock::TOLERANCE / 2 {
                clock::agree(pool_ms);
            }
            Some(Renewed { ttl_ms, lease_ms, applied })
        }
        Err(status) => {
            tracing::debug!(leader = %leading, error = status.message(), "lease not renewed");
            None
        }
    }
}

fn renewal(context: &NodeContext, supervisor: &Supervisor, boot_id: &str) -> RenewLeaseRequest {
    let processes = supervisor.processes();
    RenewLeaseRequest {
        host_id: context.host.0,
        boot_id: boot_id.to_owned(),
        // No release reads this field.
        incarnation: String::new(),
        applied_index: context.consensus.local().revision,
        feature_level: context.feature_level,
        vms: processes.iter().filter_map(|process| process.key.subject.vm()).map(|vm| vm.0).collect(),
        clock_ms: unix_ms(),
    }
}

/// Spawns one task per VM or volume process to pass lease extensions to it, so that a hung process can't delay the
/// others.
async fn pass_task(context: &NodeContext, supervisor: &Supervisor, client: &LeaseClient) {
    let mut changed = supervisor.changed();
    let mut known: BTreeSet<ProcessKey> = BTreeSet::new();
    loop {
        changed.mark_unchanged();
        let present: BTreeSet<ProcessKey> =
            supervisor.processes().into_iter().map(|process| process.key).collect();
        for &key in present.difference(&known) {
            tokio::spawn(pass_to(context.clone(), supervisor.clone(), key, client.lease.subscribe()));
        }
        known = present;
        tokio::select! {
            changed = changed.changed() => if changed.is_err() { return },
            () = context.shutdown.cancelled() => return,
        }
    }
}

/// Forwards each new lease deadline to one process until that process is gone.
async fn pass_to(
    context: NodeContext,
    supervisor: Supervisor,
    key: ProcessKey,
    mut deadlines: watch::Receiver<Lease>,
) {
    loop {
        let lease = *deadlines.borrow_and_update();
        let Some(process) = supervisor.process(key) else { return };
        // Forward the deadline only if it is in the future, which it isn't before the first lease or after an expiry.
        if lease.deadline_ns > boottime_ns() {
            let first = awaits_first_lease(&context, &process);
            let placement = if first || has_lapsed(&process) {
                read_placement(&context, key).await
            } else {
                Placement::Unknown
            };
            // A VM process accepts its first lease unconditionally, so grant that lease only after the pool has
            // confirmed the VM's placement.
            if !first || placement == Placement::Confirmed {
                extend(&context, &supervisor, key, lease, placement).await;
            }
        }
        tokio::select! {
            changed = deadlines.changed() => if changed.is_err() { return },
            () = context.shutdown.cancelled() => return,
        }
    }
}

/// Returns whether the process was started while the host had no lease and is still waiting for one. The process's
/// placement was confirmed when it started, but the host may have been declared down since.
fn awaits_first_lease(context: &NodeContext, process: &ProcessView) -> bool {
    let state = context.consensus.local();
    let exempt = state.workload(process.key.subject).is_some_and(|workload| workload.is_lease_exempt());
    let never = |status: &ProcessStatus| status.is_configured && status.lease_deadline_ns == 0;
    !exempt && process.status.as_ref().is_some_and(never)
}

/// Returns whether the process's lease has expired. Such a process accepts a new lease only once its placement has been
/// confirmed.
fn has_lapsed(process: &ProcessView) -> bool {
    process.status.as_ref().is_some_and(|status| {
        let deadline_ns = status.lease_deadline_ns;
        status.state == ProcessState::Fenced || (deadline_ns != 0 && deadline_ns <= boottime_ns())
    })
}

/// Checks with a linearizable read that the process `key` is still allowed to run its VM or volume on this host.
async fn read_placement(context: &NodeContext, key: ProcessKey) -> Placement {
    match context.consensus.read_linearizable().await {
        Ok(state) if state.may_run(context.host, key) => {
            tracing::info!(process = %key, "placement confirmed; the process may run");
            Placement::Confirmed
        }
        Ok(_) => Placement::Unknown,
        Err(error) => {
            tracing::warn!(process = %key, %error, "a fenced process stays paused: its placement can't be read");
            Placement::Unknown
        }
    }
}

async fn extend(
    context: &NodeContext,
    supervisor: &Supervisor,
    key: ProcessKey,
    lease: Lease,
    placement: Placement,
) {
    let Some(machine) = supervisor.machine(key) else { return };
    let state = context.consensus.unfiltered();
    let request = ExtendLeaseRequest {
        lease_ms: lease.length_ms,
        unfenced: key.subject.vm().is_some() && state.unfenced.get(&context.host) == Some(&Unfenced::Active),
        revision: state.revision,
        deadline_boottime_ns: lease.deadline_ns,
        placement_confirmed: placement == Placement::Confirmed,
    };
    match machine.extend_lease(request).await {
        Ok(status) => supervisor.record(key, status),
        // Don't retry forwarding the lease: the next renewal forwards a new deadline. A process that misses several
        // renewals fences itself, as intended.
        Err(error) => tracing::debug!(process = %key, %error, "forwarding the lease failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_tells_when_a_majority_followed_its_leader() {
        let followed = |ttl_ms| Renewed { ttl_ms, lease_ms: 10_000, applied: 7 }.quorum_time(20_000_000_000);
        assert_eq!(followed(9_600), Some(Duration::from_millis(19_600)));
        assert_eq!(followed(0), None, "it was not granted");
    }
}
