//! Decides whether hosts may be switched off together.

use crate::state::{Impairment, PoolState, Volume};
use crate::{plural::listed, quorum};
use types::HostId;

/// Returns the reasons why `hosts` must not be switched off now, as sentences.
#[must_use]
pub fn obstacles(state: &PoolState, voters: &[HostId], hosts: &[HostId]) -> Vec<String> {
    let mut found = Vec::new();
    // No host votes in both halves of the joint configuration in which a sole voter hands over.
    if voters.is_empty() {
        found.push("the only vote is being handed over, and the quorum needs both hosts".to_owned());
    }
    let absent: Vec<HostId> =
        voters.iter().copied().filter(|it| is_unusable(state, hosts, *it, Impairment::LogLags)).collect();
    if hosts.iter().any(|host| voters.contains(host)) && !quorum::survives(state, voters, &absent) {
        let names: Vec<String> = absent.iter().map(|host| state.host_name(*host)).collect();
        found.push(format!(
            "the pool would lose its quorum without {} ({} of {} voters left), and highly available VMs would pause",
            listed(&names),
            voters.len() - absent.len(),
            voters.len()
        ));
    }
    let names = stalled_volumes(state, hosts);
    if !names.is_empty() {
        found.push(format!(
            "these volumes would have too few in-sync replicas to accept writes: {}",
            listed(&names)
        ));
    }
    found
}

fn is_unusable(state: &PoolState, off: &[HostId], host: HostId, impairment: Impairment) -> bool {
    off.contains(&host) || !state.is_responsive(host) || state.is_impaired(host, impairment)
}

/// Returns whether a volume would accept no writes without `hosts`.
pub(crate) fn would_stall(state: &PoolState, hosts: &[HostId], volume: &Volume) -> bool {
    let holders = || state.serving_members(volume).map(|member| state.host_of_store(member.store));
    holders().any(|host| hosts.contains(&host))
        && holders().filter(|host| !is_unusable(state, hosts, *host, Impairment::StorageCutOff)).count()
            < volume.min_isr()
}

/// Returns the names of the volumes that would accept no writes without `hosts`.
pub fn stalled_volumes<'a>(state: &'a PoolState, hosts: &[HostId]) -> Vec<&'a str> {
    state
        .listed_volumes()
        .filter(|volume| would_stall(state, hosts, volume))
        .map(|it| it.name.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command::HostCommand, fixture::Pool};

    #[test]
    fn one_of_three_hosts_may_stop_only_while_the_others_are_healthy() {
        let mut pool = Pool::new(3);
        pool.volume("data");
        let (all, healthy) = (pool.hosts(), pool.state.clone());
        assert_eq!(obstacles(&healthy, &all, &all[..1]), [""; 0]);
        assert_eq!(obstacles(&healthy, &all, &all[..2]).len(), 2);
        let host = all[2];
        let impaired = |impairment| HostCommand::SetImpairment { host, impairment, is_present: true };
        for (fault, loses_quorum, stalls) in [
            (HostCommand::HostLost { host }, true, true),
            (HostCommand::HostSilent { host, silent_ms: 1 }, true, true),
            (impaired(Impairment::LogLags), true, false),
            (impaired(Impairment::StorageCutOff), false, true),
        ] {
            pool.state = healthy.clone();
            pool.accept(fault.into());
            let text = obstacles(&pool.state, &all, &all[..1]).concat();
            assert_eq!(
                (text.contains("quorum without h1, h3"), text.contains("writes: data")),
                (loses_quorum, stalls)
            );
            assert_eq!(obstacles(&pool.state, &all, &[host]), [""; 0], "the faulty host may stop");
        }
    }
}
