//! Determines which host failures would cost the pool its quorum. The voters are passed as an argument, because only
//! the consensus layer knows them.

use crate::state::{Host, PoolState};
use types::HostId;

/// Returns whether the pool keeps its quorum if the `failing` hosts also go down.
#[must_use]
pub fn survives(state: &PoolState, voters: &[HostId], failing: &[HostId]) -> bool {
    let left = up(state, voters).filter(|host| !failing.contains(host)).count();
    // Callers that care only about capacity pass an empty `voters` to skip the quorum check.
    voters.is_empty() || left > voters.len() / 2
}

/// Returns warnings about hosts whose failure would cost the pool its quorum. A single-host pool has no alternative and
/// gets no warning.
#[must_use]
pub fn warnings(state: &PoolState, voters: &[HostId]) -> Vec<String> {
    let up: Vec<HostId> = up(state, voters).collect();
    let is_tight = up.len() == voters.len() / 2 + 1;
    if state.members().count() < 2 || !is_tight {
        return Vec::new();
    }
    let names: Vec<String> = up.iter().map(|host| state.host_name(*host)).collect();
    let names = names.join(" or ");
    let effect = "highly available VMs pause, no VM is restarted elsewhere and nothing can be changed until it is back";
    vec![if voters.len() == 1 {
        format!(
            "everything depends on host {names}, the only voter: if it fails, {effect}; add a third host, or a witness: \
             `poold join --witness`"
        )
    } else {
        let down: Vec<String> =
            voters.iter().filter(|host| !up.contains(host)).map(|host| state.host_name(*host)).collect();
        format!(
            "{} of {} voters are up: if {names} fails as well, {effect}; bring host {} back, or add one",
            up.len(),
            voters.len(),
            down.join(", ")
        )
    }]
}

fn up<'a>(state: &'a PoolState, voters: &'a [HostId]) -> impl Iterator<Item = HostId> + 'a {
    voters.iter().copied().filter(|host| state.hosts.get(host).is_some_and(Host::is_up))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, command::HostCommand, fixture::Pool};

    #[test]
    fn the_hosts_without_which_nothing_goes_are_named() {
        let alone = Pool::new(1);
        assert_eq!(warnings(&alone.state, &alone.hosts()), [""; 0]);
        let two = Pool::new(2);
        let hosts = two.hosts();
        let told = warnings(&two.state, &hosts[..1]);
        assert!(told[0].starts_with("everything depends on host h1, the only voter"), "{told:?}");
        assert!(
            !survives(&two.state, &hosts[..1], &hosts[..1]) && survives(&two.state, &hosts[..1], &hosts[1..])
        );
        let mut three = Pool::new(3);
        let hosts = three.hosts();
        assert_eq!(warnings(&three.state, &hosts), [""; 0]);
        three.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
        let told = warnings(&three.state, &hosts);
        assert!(told[0].starts_with("2 of 3 voters are up: if h1 or h3 fails as well"), "{told:?}");
        assert!(told[0].contains("bring host h2 back"), "{told:?}");
    }
}
