//! The leader's membership task: reconciles Raft's membership with the hosts in the pool state.
//!
//! The task is level-triggered: on every state change, and at least once a second, the leader compares the two and
//! makes at most one change. Every host becomes a learner immediately, even before it serves, since an unreachable
//! learner blocks nothing. `planner::voters` chooses the voters, and removed hosts are dropped.
//!
//! A change of voters takes two entries: a joint configuration, which needs quorums of both the old and the new voters,
//! and then the new configuration alone. If the leader dies in between, the pool still depends on the old voters, so
//! the next leader completes the change before anything else.

use super::handle::Consensus;
use crate::polling;
use openraft::{BasicNode, ChangeMembers};
use pool_state::PoolState;
use pool_state::planner::voters::{VoterView, desired_voters};
use pool_state::state::HostState;
use proto::HostId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Maximum interval between checks of the Raft membership. It catches changes that only a timeout triggers, such as
/// replacing an unresponsive voter.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of log entries by which a Raft learner may lag and still count as caught up. One round of replication
/// closes such a gap.
const CAUGHT_UP_LAG: u64 = 64;

/// Time within which a learner must have answered to become a voter; a little more than the heartbeat interval.
const ANSWERED_WITHIN: Duration = Duration::from_millis(1_200);

/// Timeout after which an unfinished membership change is re-evaluated.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A host's membership task, which acts only while the host is leader.
pub struct MembershipTask {
    consensus: Consensus,
}

/// One change towards the desired Raft membership.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    AddLearner(HostId, String),
    SetAddress(HostId, String),
    SetVoters(BTreeSet<u64>),
    Remove(BTreeSet<u64>),
}

impl MembershipTask {
    #[must_use]
    pub fn new(consensus: Consensus) -> Self {
        Self { consensus }
    }

    /// Keeps the Raft membership in line with the pool state, until the daemon shuts down.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut state = self.consensus.watch();
        loop {
            if self.consensus.is_leader()
                && let Some(step) = self.next_step()
                && let Err(error) = self.take(step).await
            {
                tracing::warn!(%error, "membership change failed; will retry");
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = state.changed() => if changed.is_err() { return },
                () = polling::next(POLL_INTERVAL) => {}
            }
        }
    }

    fn next_step(&self) -> Option<Step> {
        let state = self.consensus.local();
        let metrics = self.consensus.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let nodes: BTreeMap<u64, String> =
            membership.nodes().map(|(id, node)| (*id, node.addr.clone())).collect();
        let voters: BTreeSet<HostId> = membership.voter_ids().map(HostId).collect();
        let change = match membership.get_joint_config().len() {
            0 | 1 => VoterChange::None,
            _ => VoterChange::HalfWay,
        };
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = metrics.replication.clone().unwrap_or_default();
        let caught_up: BTreeSet<HostId> = matched
            .iter()
            .filter(|(_, log)| log.is_some_and(|log| log.index + CAUGHT_UP_LAG >= last))
            .map(|(id, _)| HostId(*id))
            .chain([self.consensus.host_id()])
            .collect();
        drop(metrics);
        // A joint configuration needs its new voters, so promoting a host that has just died could end the quorum.
        let since = crate::clock::boottime().saturating_sub(ANSWERED_WITHIN);
        let caught_up =
            caught_up.into_iter().filter(|host| self.consensus.has_confirmed(*host, 0, since)).collect();
        let view = VoterView {
            now_ms: crate::clock::pool_ms(),
            voters,
            leader: self.consensus.host_id(),
            caught_up,
        };
        plan_step(&state, &nodes, &view, change)
    }

    async fn take(&self, step: Step) -> Result<(), String> {
        tracing::info!(?step, "membership");
        let raft = self.consensus.raft();
        let change = async {
            match step {
                Step::AddLearner(host, address) => {
                    raft.add_learner(host.0, BasicNode::new(address), false).await.map(drop)
                }
                Step::SetAddress(host, address) => {
                    let nodes = BTreeMap::from([(host.0, BasicNode::new(address))]);
                    raft.change_membership(ChangeMembers::SetNodes(nodes), true).await.map(drop)
                }
                Step::SetVoters(voters) => raft.change_membership(voters, true).await.map(drop),
                Step::Remove(nodes) => {
                    raft.change_membership(ChangeMembers::RemoveNodes(nodes), true).await.map(drop)
                }
            }
        };
        match tokio::time::timeout(CHANGE_TIMEOUT, change).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(elapsed) => Err(elapsed.to_string()),
        }
    }
}

/// Whether a change of voters is incomplete, with Raft still in a joint configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VoterChange {
    None,
    HalfWay,
}

fn plan_step(
    state: &PoolState,
    nodes: &BTreeMap<u64, String>,
    view: &VoterView,
    change: VoterChange,
) -> Option<Step> {
    let wanted = desired_voters(state, view);
    let set_voters = || Step::SetVoters(wanted.iter().map(|host| host.0).collect());
    if change == VoterChange::HalfWay && !wanted.is_empty() {
        return Some(set_voters());
    }
    for host in state.hosts.values().filter(|host| host.state != HostState::Removed) {
        match nodes.get(&host.id.0) {
            None => return Some(Step::AddLearner(host.id, host.address.clone())),
            Some(address) if *address != host.address => {
                return Some(Step::SetAddress(host.id, host.address.clone()));
            }
            Some(_) => {}
        }
    }
    if !wanted.is_empty() && wanted != view.voters {
        return Some(set_voters());
    }
    let gone: BTreeSet<u64> = nodes
        .keys()
        .copied()
        .filter(|&id| {
            let removed = state.hosts.get(&HostId(id)).is_some_and(|host| host.state == HostState::Removed);
            removed && !view.voters.contains(&HostId(id))
        })
        .collect();
    (!gone.is_empty()).then_some(Step::Remove(gone))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use pool_state::state::{Host, HostState};
    use proto::ByteCount;

    pub(in crate::consensus) fn host(id: u64, state: HostState) -> Host {
        Host {
            id: HostId(id),
            name: format!("h{id}"),
            address: format!("10.0.0.{id}:7"),
            vm_memory: ByteCount(1),
            public_key: vec![],
            cpu_vendor: String::new(),
            feature_level: pool_state::features::NEWEST,
            version: String::new(),
            shows_ca: None,
            incarnation: None,
            replica_fingerprint: None,
            boot_id: String::new(),
            state,
            joined_ms: 0,
            lost_ms: None,
            duty: pool_state::state::HostMaintenance::Active,
            labels: std::collections::BTreeMap::new(),
            cpus: 0,
            cpu: proto::HostCpu::default(),
            cluster: None,
            store: None,
            huge_memory: ByteCount(0),
            qemu: pool_state::state::QemuSupport::default(),
            disk_duty: pool_state::state::DiskMaintenance::Active,
            starts: 0,
            start_attempt: 0,
            network: pool_state::state::HostNetwork::default(),
            addresses: pool_state::state::HostAddresses::default(),
        }
    }

    fn pool(hosts: &[(u64, HostState)]) -> PoolState {
        let mut state = PoolState::default();
        for &(id, host_state) in hosts {
            state.hosts.insert(HostId(id), host(id, host_state));
        }
        state
    }

    /// Plans the next Raft membership change for `nodes` and `voters`, assuming that host 1 is leader and that all
    /// nodes are caught up and have correct addresses.
    fn step(state: &PoolState, nodes: &[u64], voters: &[u64]) -> Option<Step> {
        let addresses = nodes.iter().map(|id| (*id, format!("10.0.0.{id}:7"))).collect();
        plan_step(state, &addresses, &view(nodes, voters), VoterChange::None)
    }

    fn view(nodes: &[u64], voters: &[u64]) -> VoterView {
        let ids = |ids: &[u64]| ids.iter().copied().map(HostId).collect();
        VoterView { now_ms: 0, voters: ids(voters), leader: HostId(1), caught_up: ids(nodes) }
    }

    #[test]
    fn a_new_host_learns_before_it_votes() {
        use HostState::{Joining, Up};
        let joining = pool(&[(1, Up), (2, Up), (3, Joining)]);
        let learner = Step::AddLearner(HostId(3), "10.0.0.3:7".to_owned());
        assert_eq!(step(&joining, &[1, 2], &[1]), Some(learner));
        assert_eq!(step(&joining, &[1, 2, 3], &[1]), None);
        let up = pool(&[(1, Up), (2, Up), (3, Up)]);
        assert_eq!(step(&up, &[1, 2, 3], &[1]), Some(Step::SetVoters(BTreeSet::from([1, 2, 3]))));
        assert_eq!(step(&up, &[1, 2, 3], &[1, 2, 3]), None);
    }

    #[test]
    fn a_removed_host_loses_its_vote_before_its_place() {
        use HostState::{Removed, Up};
        let state = pool(&[(1, Up), (2, Up), (3, Removed)]);
        let Some(Step::SetVoters(voters)) = step(&state, &[1, 2, 3], &[1, 2, 3]) else {
            panic!("the removed host keeps its vote")
        };
        assert!(!voters.contains(&3));
        assert_eq!(step(&state, &[1, 2, 3], &[1]), Some(Step::Remove(BTreeSet::from([3]))));
        assert_eq!(step(&state, &[1, 2], &[1]), None);
    }

    #[test]
    fn a_change_of_voters_that_was_cut_short_is_completed_first() {
        // The voters of a joint Raft configuration are the union of the old and new voters, which may already equal the
        // desired set. The change must be completed anyway.
        let state = pool(&[(1, HostState::Up), (2, HostState::Up), (3, HostState::Up)]);
        let nodes = BTreeMap::from([1, 2].map(|id| (id, format!("10.0.0.{id}:7"))));
        let view = view(&[1, 2, 3], &[1, 2, 3]);
        let completed = plan_step(&state, &nodes, &view, VoterChange::HalfWay);
        assert_eq!(completed, Some(Step::SetVoters(BTreeSet::from([1, 2, 3]))));
    }

    #[test]
    fn a_host_that_moved_is_found_at_its_new_address() {
        let state = pool(&[(1, HostState::Up)]);
        let old = BTreeMap::from([(1, "10.9.9.9:7".to_owned())]);
        let moved = Step::SetAddress(HostId(1), "10.0.0.1:7".to_owned());
        assert_eq!(plan_step(&state, &old, &view(&[1], &[1]), VoterChange::None), Some(moved));
    }
}
