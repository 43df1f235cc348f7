//! Matches flows against the rules.

use super::packet::Flow;
use std::{net::IpAddr, ops::RangeInclusive};
use types::firewall::PeerGroup;
use types::traffic::{Direction, IpPrefix, Service};

#[derive(Debug, Default)]
pub struct Rules {
    /// For each [`Direction`], the services with their index in `peers`. Those with ports come first.
    services: [Vec<(Service, usize)>; 2],
    /// Sorted, disjoint address ranges.
    peers: Vec<Vec<RangeInclusive<IpAddr>>>,
}

impl Rules {
    pub fn new(groups: &[PeerGroup]) -> Self {
        let mut rules = Self::default();
        for (index, group) in groups.iter().enumerate() {
            let mut prefixes = group.prefixes.clone();
            prefixes.sort_unstable();
            prefixes.dedup_by(|inner, outer| outer.overlaps(*inner));
            rules.peers.push(prefixes.into_iter().map(IpPrefix::range).collect());
            for (all, own) in rules.services.iter_mut().zip([&group.inbound, &group.outbound]) {
                all.extend(own.iter().map(|service| (*service, index)));
            }
        }
        rules.services.iter_mut().for_each(|all| all.sort_by_key(|(service, _)| service.ports.is_none()));
        rules
    }

    /// Returns the service of a rule that allows the flow.
    pub fn find(&self, flow: Flow) -> Option<Service> {
        let peer = if flow.direction == Direction::In { flow.source } else { flow.destination };
        let has_peer = |ranges: &[RangeInclusive<IpAddr>]| {
            ranges
                .get(ranges.partition_point(|range| *range.end() < peer))
                .is_some_and(|range| *range.start() <= peer)
        };
        let mut rules = self.services[flow.direction as usize].iter();
        rules
            .find(|(service, group)| {
                service.matches(flow.protocol, flow.destination_port) && has_peer(&self.peers[*group])
            })
            .map(|rule| rule.0)
    }

    pub fn allows(&self, flow: Flow) -> bool {
        self.find(flow).is_some()
    }

    /// Returns whether a rule allows all protocols with all addresses.
    pub fn allows_everything(&self, direction: Direction) -> bool {
        let all = [[0_u8; 4].into()..=[u8::MAX; 4].into(), IpAddr::from([0_u8; 16])..=[u8::MAX; 16].into()];
        self.services[direction as usize]
            .iter()
            .any(|(service, group)| service.protocol.is_none() && self.peers[*group] == all)
    }
}
