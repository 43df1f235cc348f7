//! Builds and debounces this host's network status report for the pool. No I/O.
//!
//! ```text
//!  links ─┐
//!  problems ─▶ status ─▶ ReportDebouncer ─▶ a fault after 3 s, its end after 10 s, so a flapping link doesn't flood the log
//!  name servers ─┘
//! ```

use super::firewall::Findings;
use super::link::{Link, LinkOwner, Transit};
use super::plan::DesiredNetworks;
use pool_state::{
    limits::{HOST_SUBNETS_MAX, TEXT_BYTES_MAX},
    state::{HostNetwork, NetworkFault, Unready},
};
use proto::NetworkId;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

/// How long a network fault must persist before the host reports it to the pool. Also applies to a change of the host's
/// address, since DHCP may restore the old one.
const FAULT_AFTER: Duration = Duration::from_secs(3);

/// How long a network must be free of faults before this host reports it as ready again.
const READY_AFTER: Duration = Duration::from_secs(10);

/// Maximum MTU of a NAT network. Its packets leave the LAN, so it gets no jumbo frames.
const NAT_MTU_MAX: u32 = 1500;

/// Returns the current network status of this host.
pub fn current_status(
    ours: &LinkOwner,
    wanted: &DesiredNetworks,
    links: &[Link],
    findings: &Findings,
    dns: Vec<IpAddr>,
) -> HostNetwork {
    let own = || links.iter().filter(|link| !link.is_of_pool(ours));
    let gateways: BTreeSet<IpAddr> = own().flat_map(|link| &link.gateways).copied().collect();
    // Truncate the reason to the length that the pool stores. Otherwise this status would never equal the stored one,
    // and the host would report it again and again.
    let unready = |fault, mut reason: String| {
        reason.truncate(reason.floor_char_boundary(TEXT_BYTES_MAX));
        Unready { fault, reason }
    };
    let problems = findings.problems.iter();
    let missing =
        problems.map(|(network, problem)| (*network, unready(NetworkFault::Missing, problem.to_string())));
    let degraded = wanted.carriers().filter_map(|(network, bridge, uplink)| {
        let reason = why_degraded(links, bridge, uplink).or_else(|| findings.drops.get(&network).cloned())?;
        Some((network, unready(NetworkFault::Degraded, reason)))
    });
    HostNetwork {
        addresses: own().flat_map(Link::reported_addresses).take(HOST_SUBNETS_MAX).collect(),
        routes: own().flat_map(Link::reported_routes).take(HOST_SUBNETS_MAX).collect(),
        gateways: gateways.into_iter().take(HOST_SUBNETS_MAX).collect(),
        dns: dns.into_iter().take(HOST_SUBNETS_MAX).collect(),
        // Chain the `Missing` faults last, so that they override a `Degraded` fault of the same network.
        unready: degraded.chain(missing).map(|(id, unready)| (Transit::network_of(id), unready)).collect(),
        mtus: mtus(wanted, links),
    }
}

/// Returns the MTU of each network whose links exist on this host.
pub fn mtus(wanted: &DesiredNetworks, links: &[Link]) -> BTreeMap<NetworkId, u32> {
    let mtus = wanted.carriers().filter_map(|(network, bridge, uplink)| {
        let bridge = links.iter().find(|link| link.name == bridge && link.is_bridge)?;
        let ports = || links.iter().filter(|link| link.master == Some(bridge.index) && !link.is_endpoint());
        let mut mtu = ports().map(|port| port.mtu).fold(bridge.mtu, u32::min);
        if wanted.nat.networks.contains_key(&network) {
            let uplinks = links.iter().filter(|link| link.has_ipv4_gateway());
            mtu = uplinks.map(|link| link.mtu).fold(mtu.min(NAT_MTU_MAX), u32::min);
        }
        // Omit a VLAN network until its bridge has a port, because the bridge takes its MTU from that port.
        (uplink.is_none() || ports().next().is_some()).then_some((network, mtu))
    });
    mtus.filter(|(id, _)| Transit::network_of(*id) == *id).collect()
}

/// Returns why the VMs on a bridge may have no connectivity. A bridge with only taps is host-local by intent, and not
/// degraded.
fn why_degraded(links: &[Link], bridge: &str, uplink: Option<&str>) -> Option<String> {
    let named = |name: &str| links.iter().find(|link| link.name == name);
    let cable = |link: &str| format!("{link} has no link; check its cable and switch port");
    if let Some(uplink) = uplink.and_then(named) {
        return (!uplink.has_carrier).then(|| cable(&uplink.name));
    }
    let bridge = named(bridge)?;
    if !bridge.is_up {
        return Some(format!("{0} is down; run `ip link set {0} up`", bridge.name));
    }
    let ports = || links.iter().filter(|link| link.master == Some(bridge.index) && !link.is_endpoint());
    let first = ports().next().filter(|_| !ports().any(|port| port.has_carrier))?;
    Some(cable(&first.name))
}

/// Debounces network status reports by tracking how long the observed status has differed from the pool state.
#[derive(Default)]
pub struct ReportDebouncer {
    places: Option<(HostNetwork, Instant)>,
    faults: BTreeMap<NetworkId, (Option<NetworkFault>, Instant)>,
}

impl ReportDebouncer {
    /// Returns the host network status to report now, or `None` if no change has persisted long enough.
    pub fn update(&mut self, now: Instant, known: &HostNetwork, found: &HostNetwork) -> Option<HostNetwork> {
        let places = |network: &HostNetwork| HostNetwork { unready: BTreeMap::new(), ..network.clone() };
        let (mut updated, seen) = (known.clone(), places(found));
        let is_new = places(known) == HostNetwork::default();
        match &self.places {
            _ if seen == places(known) => self.places = None,
            Some((before, since)) if *before == seen && now - *since >= FAULT_AFTER => {
                updated = HostNetwork { unready: updated.unready, ..seen };
            }
            // Report the host's first network status immediately, without debouncing.
            _ if is_new => updated = HostNetwork { unready: updated.unready, ..seen },
            Some((before, _)) if *before == seen => {}
            _ => self.places = Some((seen, now)),
        }
        // Report a new network's MTU without debouncing, because the first VM on that network needs it.
        for (network, mtu) in &found.mtus {
            updated.mtus.entry(*network).or_insert(*mtu);
        }
        let networks: BTreeSet<NetworkId> =
            known.unready.keys().chain(found.unready.keys()).copied().collect();
        self.faults.retain(|network, _| networks.contains(network));
        for network in networks {
            let (old, new) = (known.unready.get(&network), found.unready.get(&network));
            if old == new {
                self.faults.remove(&network);
                continue;
            }
            let fault = new.map(|unready| unready.fault);
            let (seen, since) = self.faults.entry(network).or_insert((fault, now));
            if *seen != fault {
                (*seen, *since) = (fault, now);
            }
            let wait = if fault > old.map(|unready| unready.fault) { FAULT_AFTER } else { READY_AFTER };
            if now - *since < wait {
                continue;
            }
            match new {
                Some(unready) => drop(updated.unready.insert(network, unready.clone())),
                None => drop(updated.unready.remove(&network)),
            }
        }
        (updated != *known).then_some(updated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::state::HostAddress;

    const LAN: NetworkId = NetworkId(7);

    fn unready(fault: NetworkFault) -> HostNetwork {
        let unready = Unready { fault, reason: "no cable".to_owned() };
        HostNetwork { unready: [(LAN, unready)].into(), ..at(1) }
    }

    fn at(last: u8) -> HostNetwork {
        let ip = [192, 0, 2, last].into();
        let address = HostAddress { link: "eth0".to_owned(), ip, prefix_len: 24, mtu: 1500 };
        HostNetwork { addresses: vec![address], ..HostNetwork::default() }
    }

    #[test]
    fn a_cable_that_comes_and_goes_is_told_once_it_stays_so() {
        let (mut steady, begin) = (ReportDebouncer::default(), Instant::now());
        let mut known = at(1);
        let mut updated = Vec::new();
        // Times, in seconds from the test's start, at which the network is observed as missing.
        let missing = [1, 2, 5, 6, 7, 8, 9, 10, 12, 13];
        for second in 0..40 {
            let found = if missing.contains(&second) { unready(NetworkFault::Missing) } else { at(1) };
            if let Some(next) = steady.update(begin + Duration::from_secs(second), &known, &found) {
                updated.push((second, next.unready.len()));
                known = next;
            }
        }
        assert_eq!(updated, [(8, 1), (24, 0)]);
    }

    #[test]
    fn another_address_is_told_when_it_has_lasted_and_the_first_one_at_once() {
        let (mut steady, begin) = (ReportDebouncer::default(), Instant::now());
        let look = |steady: &mut ReportDebouncer, second, known: &HostNetwork, found: &HostNetwork| {
            steady.update(begin + Duration::from_secs(second), known, found)
        };
        assert_eq!(look(&mut steady, 0, &HostNetwork::default(), &at(1)), Some(at(1)));
        assert_eq!(look(&mut steady, 1, &at(1), &at(2)), None);
        assert_eq!(look(&mut steady, 2, &at(1), &at(1)), None, "it came back");
        assert_eq!(look(&mut steady, 3, &at(1), &at(2)), None);
        assert_eq!(look(&mut steady, 5, &at(1), &at(2)), None);
        assert_eq!(look(&mut steady, 6, &at(1), &at(2)), Some(at(2)));
    }

    #[test]
    fn a_bridge_without_a_cable_is_degraded_and_one_for_this_host_alone_is_not() {
        let link = |index, name: &str| Link {
            index,
            name: name.to_owned(),
            is_up: true,
            has_carrier: true,
            ..Link::default()
        };
        let bridge = Link { is_bridge: true, ..link(2, "br0") };
        let port = Link { master: Some(2), has_carrier: false, ..link(3, "eth0") };
        let tap = Link { is_tap: true, has_carrier: true, ..port.clone() };
        let why = |links: &[Link]| why_degraded(links, "br0", None).unwrap_or_default();
        assert_eq!(why(&[bridge.clone(), tap.clone()]), "");
        assert!(why(&[bridge.clone(), port.clone(), tap]).contains("eth0 has no link"));
        let second = Link { has_carrier: true, ..port.clone() };
        assert_eq!(why(&[bridge.clone(), port.clone(), second]), "");
        assert!(why(&[Link { is_up: false, ..bridge }]).contains("ip link set br0 up"));
        assert!(why_degraded(&[port], "pnet7", Some("eth0")).is_some());
    }

    #[test]
    fn the_mtu_of_a_new_network_is_reported_at_once_and_a_changed_one_when_it_has_lasted() {
        let (mut steady, begin) = (ReportDebouncer::default(), Instant::now());
        let with = |mtu| HostNetwork { mtus: [(LAN, mtu)].into(), ..at(1) };
        assert_eq!(steady.update(begin, &at(1), &with(9000)), Some(with(9000)));
        assert_eq!(steady.update(begin, &with(9000), &with(1500)), None);
        assert_eq!(steady.update(begin + FAULT_AFTER, &with(9000), &with(1500)), Some(with(1500)));
    }
}
