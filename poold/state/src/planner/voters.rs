//! Chooses the Raft voters: 1 voter for 1 or 2 hosts, 3 for 3 or 4 hosts, and 5 for 5 or more.
//! The largest zone gets as few votes as possible, and a witness votes only if that or the number requires it.
//!
//! Membership changes one step at a time: a step removes at most one voter, and adds only learners that have caught up.
//! The number of voters is always odd, because an even number tolerates no more failures than one fewer.

use crate::state::{Host, HostMaintenance, HostState, Impairment, PoolState};
use crate::zones;
use std::collections::BTreeMap;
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
    let target = voter_count(state);
    let mut candidates = state
        .hosts
        .values()
        .filter(|host| host.is_up() && view.caught_up.contains(&host.id) && !view.voters.contains(&host.id))
        .map(|host| host.id)
        .collect::<Vec<_>>();
    let mut next = view.voters.clone();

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
    let fit: Vec<HostId> = candidates.iter().copied().filter(is_fit).collect();
    if let Some(leaving) = voter_to_remove(state, view, target, candidates.len())
        && next.len() > 1
    {
        next.remove(&leaving);
    } else if let Some(drained) = drained {
        next.remove(&drained);
    } else if next.len() > target {
        // The leader stays. Of equally good choices, the newest host goes.
        let others = view.voters.iter().rev().filter(|host| **host != view.leader);
        let sets = others.map(|surplus| &view.voters - &BTreeSet::from([*surplus]));
        return sets.min_by_key(|set| concentration(state, set)).unwrap_or(next);
    } else if next.len() == target
        && let Some(better) = best_swap(state, view, &fit)
    {
        return better;
    }
    let reachable = target.min(next.len() + candidates.len());
    let odd = if reachable.is_multiple_of(2) { reachable.saturating_sub(1) } else { reachable };
    let wanted = odd.saturating_sub(next.len());
    for _ in 0..wanted {
        let with = |id: &HostId| concentration(state, &(&next | &BTreeSet::from([*id])));
        let Some(best) = candidates.iter().copied().min_by_key(|id| (!is_fit(id), with(id), *id)) else {
            break;
        };
        candidates.retain(|id| *id != best);
        next.insert(best);
    }
    next
}

fn voter_count(state: &PoolState) -> usize {
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for host in state.members().filter(|host| host.state != HostState::Joining) {
        *sizes.entry(host.zone()).or_default() += 1;
    }
    match sizes.values().sum::<usize>() {
        0..=2 => 1,
        3 | 4 => 3,
        // Of five voters, one zone would have three.
        _ if state.has_zones()
            && sizes.len() > 2
            && sizes.values().map(|size| size.min(&2)).sum::<usize>() < 5 =>
        {
            3
        }
        _ => 5,
    }
}

/// Returns the votes of the largest zone, and then those of witnesses. Less is better.
fn concentration(state: &PoolState, voters: &BTreeSet<HostId>) -> (usize, usize) {
    let hosts = || voters.iter().filter_map(|id| state.hosts.get(id));
    (zones::largest(hosts()).1, hosts().filter(|host| host.is_witness()).count())
}

/// Returns the voters after the exchange of one for a candidate that improves them most, if any does.
fn best_swap(state: &PoolState, view: &VoterView, candidates: &[HostId]) -> Option<BTreeSet<HostId>> {
    let leaving = view.voters.iter().rev().filter(|host| **host != view.leader);
    let sets =
        leaving.flat_map(|old| candidates.iter().map(|new| &view.voters ^ &BTreeSet::from([*old, *new])));
    sets.min_by_key(|set| concentration(state, set))
        .filter(|set| concentration(state, set) < concentration(state, &view.voters))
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
