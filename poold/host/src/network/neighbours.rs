//! Address conflict detection: a VM that is about to boot gets no IP address that a machine outside the pool uses.
//!
//! ```text
//!  VM addresses ──▶ ARP ─▶ all unused ─▶ the VM boots
//!                    └─▶ in use: probe the next ones ─▶ report ─▶ the pool assigns another ─▶ ARP
//! ```
//! NAT networks are skipped, since they have no outside machines, and so are networks whose addresses come from an
//! external DHCP server.

use super::{Networks, arp, kernel::Kernel, link::Link, plan::DesiredNetworks};
use pool_state::{
    Command, PoolState,
    command::NetworkCommand,
    state::{Neighbour, NetworkLink, Vm},
};
use poold_core::context::ReportError;
use proto::{MacAddress, NetworkId, ProcessKey, Subject};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

/// Number of consecutive IP addresses that one MAC address must answer for to be taken as a router doing proxy ARP.
const PROXY_MIN: usize = 8;

/// Maximum number of times that conflicting IP addresses are reassigned before a VM boots with the ones it has. Each
/// attempt excludes all conflicts found so far.
const ROUNDS_MAX: usize = 5;

/// A VM's IP and MAC addresses on one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct VmAddresses {
    ips: BTreeSet<Ipv4Addr>,
    macs: BTreeSet<MacAddress>,
}

fn addresses_of(state: &PoolState, vm: &Vm) -> BTreeMap<NetworkId, VmAddresses> {
    let mut own: BTreeMap<NetworkId, VmAddresses> = BTreeMap::new();
    for nic in &vm.running_spec().nics {
        let link = state.networks.get(&nic.network).map(|network| &network.link);
        if let (Some(ip), true) = (nic.ip, link.is_some_and(NetworkLink::is_lan)) {
            let own = own.entry(nic.network).or_default();
            own.ips.insert(ip);
            own.macs.extend(nic.mac);
        }
    }
    own
}

/// Returns the VM's IP addresses that have not been probed for conflicts yet, and records them as probed. A VM keeps a
/// conflicting address only if the pool has no other, so probing it again would only delay the boot.
fn not_yet_probed(
    asked: &mut BTreeMap<NetworkId, VmAddresses>,
    mut own: BTreeMap<NetworkId, VmAddresses>,
) -> BTreeMap<NetworkId, VmAddresses> {
    own.retain(|network, own| asked.get(network) != Some(own));
    asked.extend(own.clone());
    own
}

/// Returns whether the replies indicate proxy ARP: a single machine has answered every probe.
fn is_proxy(asked: usize, found: &BTreeMap<Ipv4Addr, MacAddress>) -> bool {
    let machines: BTreeSet<&MacAddress> = found.values().collect();
    asked >= PROXY_MIN && found.len() == asked && machines.len() == 1
}

impl Networks {
    /// Probes the addresses of a VM that is about to boot here, and has conflicting ones reassigned. Returns the pool
    /// state with the final addresses.
    ///
    /// # Errors
    /// Fails if a conflict can't be reported to the pool.
    pub async fn settle_addresses(
        &self,
        mut state: Arc<PoolState>,
        key: ProcessKey,
    ) -> Result<Arc<PoolState>, ReportError> {
        let Subject::Vm(id) = key.subject else { return Ok(state) };
        let mut asked = BTreeMap::new();
        for _ in 0..ROUNDS_MAX {
            let Some(vm) = state.vms.get(&id).filter(|vm| vm.epoch == key.epoch) else { return Ok(state) };
            let own = not_yet_probed(&mut asked, addresses_of(&state, vm));
            if own.is_empty() {
                return Ok(state);
            }
            let probes = own.into_iter().map(|(network, own)| self.neighbours(&state, network, own));
            let found: Vec<(NetworkId, Vec<Neighbour>)> = futures::future::join_all(probes).await;
            let mut is_settled = true;
            for (network, found) in found.into_iter().filter(|(_, found)| !found.is_empty()) {
                is_settled = false;
                tracing::warn!(vm = %id, %network, ?found, "addresses of a VM are in use by other machines");
                let report = NetworkCommand::AddressInUse { vm: id, epoch: key.epoch, network, found };
                self.shared.context.try_report(Command::Network(report)).await?;
            }
            if is_settled {
                return Ok(state);
            }
            state = self.shared.context.consensus.local();
        }
        Ok(state)
    }

    /// Probes a network for machines outside the pool that use a VM's addresses, or the addresses that it would be
    /// assigned next.
    async fn neighbours(
        &self,
        state: &PoolState,
        network: NetworkId,
        own: VmAddresses,
    ) -> (NetworkId, Vec<Neighbour>) {
        let VmAddresses { ips, macs } = own;
        let mut asked: Vec<Ipv4Addr> = ips.into_iter().collect();
        let mut found = probe_addresses(state, network, asked.clone()).await;
        found.retain(|_, mac| !macs.contains(mac));
        // Ignore ARP replies from the gateway's MAC address. This handles a gateway that uses proxy ARP even when there
        // are few addresses to probe.
        let addressing = state.networks.get(&network).and_then(|network| network.addressing.as_ref());
        if let (Some(gateway), false) = (addressing.and_then(|it| it.gateway), found.is_empty()) {
            let router = probe_addresses(state, network, vec![gateway]).await;
            found.retain(|_, mac| !router.values().any(|router| router == mac));
        }
        if !found.is_empty() {
            let next = state.next_addresses(network, PROXY_MIN);
            found.extend(probe_addresses(state, network, next.clone()).await);
            asked.extend(next);
            if is_proxy(asked.len(), &found) {
                tracing::warn!(%network, "a router answers for every address: address conflicts can't be detected (proxy ARP)");
                found.clear();
            }
        }
        (network, found.into_iter().map(|(ip, mac)| Neighbour { ip, mac }).collect())
    }
}

/// Probes addresses on a network's bridge. A failed probe counts as no reply, so the VM starts anyway.
async fn probe_addresses(
    state: &PoolState,
    network: NetworkId,
    addresses: Vec<Ipv4Addr>,
) -> BTreeMap<Ipv4Addr, MacAddress> {
    let links = match Kernel::connect() {
        Ok(kernel) => kernel.links().await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    let wanted = DesiredNetworks::of(state, &[]);
    let bridge = wanted.carriers().find(|(id, ..)| *id == network).map(|(_, bridge, _)| bridge);
    let bridge = links.iter().find(|link| Some(link.name.as_str()) == bridge);
    let Some((index, mac)) = bridge.and_then(|bridge| Some((bridge.index, bridge.mac?))) else {
        return BTreeMap::new();
    };
    // Include the probed addresses that this host has itself, since it does not answer its own ARP probes.
    let own =
        |link: &Link| link.addresses.iter().map(|(ip, _)| (*ip, link.mac.unwrap_or(mac))).collect::<Vec<_>>();
    let mut found: BTreeMap<Ipv4Addr, MacAddress> = links.iter().flat_map(own).collect();
    found.retain(|ip, _| addresses.contains(ip));
    let asked = tokio::task::spawn_blocking(move || arp::who_has(index, mac, &addresses)).await;
    match asked {
        Ok(Ok(answers)) => found.extend(answers),
        Ok(Err(error)) => tracing::debug!(%network, %error, "the ARP probe failed"),
        Err(error) => tracing::debug!(%network, %error, "the ARP probe did not run"),
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_router_that_answers_for_everybody_is_no_neighbour() {
        let answers = |count: u8, machines: u8| -> BTreeMap<Ipv4Addr, MacAddress> {
            (0..count).map(|it| ([10, 0, 0, it].into(), MacAddress([it % machines; 6]))).collect()
        };
        assert!(is_proxy(9, &answers(9, 1)));
        for (asked, found) in [(9, answers(8, 1)), (9, answers(9, 2)), (3, answers(3, 1))] {
            assert!(!is_proxy(asked, &found), "{found:?}");
        }
    }

    #[test]
    fn an_address_that_a_vm_keeps_although_somebody_has_it_is_asked_for_once() {
        let (lan, storage) = (NetworkId(7), NetworkId(8));
        let own = |last: u8| VmAddresses {
            ips: BTreeSet::from([Ipv4Addr::new(10, 0, 0, last)]),
            macs: BTreeSet::from([MacAddress([2; 6])]),
        };
        let mut asked = BTreeMap::new();
        let both = BTreeMap::from([(lan, own(2)), (storage, own(3))]);
        assert_eq!(not_yet_probed(&mut asked, both.clone()), both);
        // Assign the VM a new address on one of its networks, and check that only that address is probed, and only
        // once.
        let next = BTreeMap::from([(lan, own(4)), (storage, own(3))]);
        assert_eq!(not_yet_probed(&mut asked, next.clone()), BTreeMap::from([(lan, own(4))]));
        assert_eq!(not_yet_probed(&mut asked, next), BTreeMap::new());
    }
}
