//! Matches flows against the rules.

use super::packet::Flow;
use types::firewall::{AddressSet, PeerGroup};
use types::traffic::{Direction, Service};

#[derive(Debug, Default)]
pub struct Rules {
    /// For each [`Direction`], the services with their peers. Those with ports come first.
    services: [Vec<(Service, AddressSet)>; 2],
}

impl Rules {
    pub fn new(groups: &[PeerGroup]) -> Self {
        let mut rules = Self::default();
        for group in groups {
            for (all, own) in rules.services.iter_mut().zip([&group.inbound, &group.outbound]) {
                all.extend(own.iter().map(|service| (*service, group.addresses.clone())));
            }
        }
        rules.services.iter_mut().for_each(|all| all.sort_by_key(|(service, _)| service.ports.is_none()));
        rules
    }

    /// Returns the service of a rule that allows the flow.
    pub fn find(&self, flow: Flow) -> Option<Service> {
        let peer = if flow.direction == Direction::In { flow.source } else { flow.destination };
        let mut rules = self.services[flow.direction as usize].iter();
        rules
            .find(|(service, peers)| {
                service.matches(flow.protocol, flow.destination_port) && peers.contains(peer)
            })
            .map(|rule| rule.0)
    }

    pub fn allows(&self, flow: Flow) -> bool {
        self.find(flow).is_some()
    }

    /// Returns whether a rule allows all protocols with all addresses.
    pub fn allows_everything(&self, direction: Direction) -> bool {
        self.services[direction as usize]
            .iter()
            .any(|(service, peers)| service.protocol.is_none() && peers.is_everything())
    }
}
