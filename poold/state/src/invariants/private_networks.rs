//! Invariants of routers, exits and forwards.

use super::Violation;
use crate::state::{NetworkLink, PoolState};
use std::collections::{BTreeMap, BTreeSet};
use types::NetworkId;

fn require(holds: bool, network: NetworkId, rule: &'static str) -> Result<(), Violation> {
    holds.then_some(()).ok_or(Violation::BadRouting { network, rule })
}

pub(super) fn check(state: &PoolState) -> Result<(), Violation> {
    for network in state.networks.values() {
        let is_private = network.link == NetworkLink::Private;
        require(
            is_private == state.private_networks.contains(&network.id),
            network.id,
            "have a router if it is private",
        )?;
    }
    let (mut vnis, mut exits) = (BTreeSet::new(), BTreeSet::new());
    for (&id, private) in state.private_networks.iter() {
        require(state.networks.contains(&id) && vnis.insert(private.vni), id, "exist, with its own VNI")?;
        let mut ports = BTreeMap::new();
        let is_unique = state.forwards_on(id).all(|(vm, _, it)| {
            (it.public.first..=it.public.last)
                .all(|port| *ports.entry((it.protocol, port)).or_insert(vm.id) == vm.id)
        });
        require(is_unique, id, "forward each port to one VM")?;
        let Some((lan, ip)) = private.exit.lan() else { continue };
        require(state.networks.get(&lan).is_some_and(|it| it.link.is_lan()), id, "have a LAN as its exit")?;
        let mut nics = state.vms.values().flat_map(|vm| vm.spec.nics.iter().chain(&vm.running_spec().nics));
        let is_shared = nics.any(|nic| nic.network == lan && nic.ip == Some(ip));
        require(exits.insert((lan, ip)) && !is_shared, id, "have an exit address of its own")?;
    }
    Ok(())
}

pub(super) fn check_step(before: &PoolState, after: &PoolState) -> Result<(), Violation> {
    for (&id, old) in before.private_networks.iter() {
        let Some(new) = after.private_networks.get(&id).filter(|it| it.router.host != old.router.host) else {
            continue;
        };
        let is_silent =
            old.router.next == new.router.host || old.router.host.is_none_or(|host| !before.may_route(host));
        require(
            is_silent && new.router.epoch > old.router.epoch,
            id,
            "keep its router until that is released or fenced",
        )?;
    }
    Ok(())
}
