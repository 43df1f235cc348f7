//! Chooses the Raft voters: 1 voter for 1 or 2 hosts, 3 for 3 or 4 hosts, and 5 for 5 or more.
//!
//! Membership changes one step at a time: a step removes at most one voter, and adds only learners that have caught up.
//! The number of voters is always odd, because an even number tolerates no more failures than one fewer.

use crate::state::{Host, HostMaintenance, HostState, Impairment, PoolState};
use std::collections::BTreeSet;
use types::HostId;

/// The information from Raft that voter selection needs in addition to the pool state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterView {
    /// Current Unix time in milliseconds.
    pub now_ms: u64,
    /// The current voters.
    pub voters: BTreeSet<HostId>,
    /// The current leader, which is never removed as a surplus voter.
    pub leader: HostId,
    /// Learners whose log has caught up enough for them to become voters.
    pub caught_up: BTreeSet<HostId>,
}

/// Returns the next set of voters, which equals the current set if no change is due. Never empty unless the current set
/// is.
#[must_use]
pub fn desired_voters(state: &PoolState, view: &VoterView) -> BTreeSet<HostId> {
    let members = state.members().filter(|host| host.state != HostState::Joining).count();
    let target = match members {
        0..=2 => 1,
        3 | 4 => 3,
        _ => 5,
    };
    let mut candidates = state
        .hosts
        .values()
        .filter(|host| host.is_up() && view.caught_up.contains(&host.id) && !view.voters.contains(&host.id))
        .map(|host| host.id)
        .collect::<Vec<_>>();
    let mut next = view.voters.clone();
    let is_witness = |id: &HostId| state.hosts.get(id).is_some_and(Host::is_witness);
    let is_drained = |id: &HostId| {
        let duty = state.hosts.get(id).map(|host| host.duty);
        matches!(duty, Some(HostMaintenance::Draining { .. } | HostMaintenance::Maintenance))
    };
    // A drained host is about to be switched off. A successor that is failing could cost the quorum for good.
    let is_fit = |id: &HostId| {
        !is_drained(id) && !state.silences.contains(id) && !state.is_impaired(*id, Impairment::LogLags)
    };
    let drained = next
        .iter()
        .copied()
        .find(is_drained)
        .filter(|_| next.len() == target && candidates.iter().any(is_fit));
    // Remove a witness from the Raft voters if a regular host is ready to replace it.
    let can_take = next.len() >= target && candidates.iter().any(|id| !is_witness(id) && is_fit(id));
    let relieved = next.iter().copied().find(|id| can_take && is_witness(id) && *id != view.leader);
    if let Some(leaving) = voter_to_remove(state, view, target, candidates.len()).or(relieved)
        && next.len() > 1
    {
        next.remove(&leaving);
    } else if let Some(drained) = drained {
        next.remove(&drained);
    } else if next.len() > target {
        // Remove a surplus voter other than the leader: a witness if there is one, otherwise the newest host.
        let others = || next.iter().rev().copied().filter(|host| *host != view.leader);
        if let Some(surplus) = others().find(is_witness).or_else(|| others().next()) {
            next.remove(&surplus);
        }
        return next;
    }
    let reachable = target.min(next.len() + candidates.len());
    let odd = if reachable.is_multiple_of(2) { reachable.saturating_sub(1) } else { reachable };
    let wanted = odd.saturating_sub(next.len());
    for _ in 0..wanted {
        // Spread voters over zones, so that one failure domain does not hold a quorum.
        let zone = |id: &HostId| state.hosts.get(id).map(Host::zone);
        let crowd = |id: &HostId| next.iter().filter(|voter| zone(voter) == zone(id)).count();
        // A witness becomes a voter only if there are not enough regular hosts.
        let Some(best) =
            candidates.iter().copied().min_by_key(|id| (!is_fit(id), is_witness(id), crowd(id), *id))
        else {
            break;
        };
        candidates.retain(|id| *id != best);
        next.insert(best);
    }
    next
}

/// Returns a Raft voter to remove: one that is no longer a pool member, or else one that has been down too long and is
/// surplus or can be replaced.
fn voter_to_remove(state: &PoolState, view: &VoterView, target: usize, candidates: usize) -> Option<HostId> {
    let host = |id: &HostId| state.hosts.get(id);
    let removed = view.voters.iter().find(|id| host(id).is_none_or(|host| !host.is_member()));
    let replaceable = candidates > 0 || view.voters.len() > target;
    let lost = view
        .voters
        .iter()
        .find(|id| replaceable && host(id).is_some_and(|host| is_overdue(state, host, view)));
    removed.or(lost).copied()
}

/// Returns whether a host has been down long enough to be replaced as a voter.
fn is_overdue(state: &PoolState, host: &Host, view: &VoterView) -> bool {
    let timing = &state.settings.timing;
    // Subtract `host_lost_ms`: the host had already been silent for that long when it was declared down.
    let wait_ms = timing.voter_replace_ms.saturating_sub(timing.host_lost_ms);
    host.state == HostState::Lost
        && host.lost_ms.is_some_and(|lost| view.now_ms.saturating_sub(lost) >= wait_ms)
}
