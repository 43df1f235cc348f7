//! Firewall rules as users write them, and the policy that a NIC enforces.

use crate::labels::Selector;
use crate::limits::is_valid_name;
use crate::traffic::{Direction, IpPrefix, Service, SyntaxError};
use serde::{Deserialize, Serialize};
use std::{net::IpAddr, sync::Arc};

/// The other end of the connections that a rule allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    Any,
    Prefix(IpPrefix),
    /// The VMs that have this rule set.
    RuleSet(String),
    /// The VMs whose labels match.
    Selector(Selector),
}

/// A rule, which allows connections in one direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallRule {
    pub direction: Direction,
    pub service: Service,
    pub peer: Peer,
}

fn peer_key(direction: Direction) -> &'static str {
    if direction == Direction::In { "from=" } else { "to=" }
}

impl FirewallRule {
    /// Parses `SERVICE[,from=PEER]`, or `SERVICE[,to=PEER]` for an outbound rule.
    ///
    /// # Errors
    /// The text is no such rule.
    pub fn parse(direction: Direction, text: &str) -> Result<Self, SyntaxError> {
        let Some((service, option)) = text.split_once(',') else {
            return Ok(Self { direction, service: text.trim().parse()?, peer: Peer::Any });
        };
        let invalid = || {
            SyntaxError::new(
                option,
                match direction {
                    Direction::In => {
                        "from= with one subnet, rule set or label selector; write a rule for each port and peer"
                    }
                    Direction::Out => {
                        "to= with one subnet, rule set or label selector; write a rule for each port and peer"
                    }
                },
            )
        };
        let peer = match option.trim().strip_prefix(peer_key(direction)).ok_or_else(invalid)? {
            "any" => Peer::Any,
            text if text.contains(",from=") || text.contains(",to=") => return Err(invalid()),
            text if text.contains(['=', '!']) => Peer::Selector(text.parse().map_err(|_| invalid())?),
            text if text.contains([':', '/']) || text.chars().all(|it| it.is_ascii_digit() || it == '.') => {
                Peer::Prefix(text.parse()?)
            }
            text if is_valid_name(text) => Peer::RuleSet(text.to_owned()),
            _ => return Err(invalid()),
        };
        Ok(Self { direction, service: service.trim().parse()?, peer })
    }
}

impl std::fmt::Display for FirewallRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let peer: &dyn std::fmt::Display = match &self.peer {
            Peer::Any => return self.service.fmt(f),
            Peer::Prefix(prefix) => prefix,
            Peer::RuleSet(name) => name,
            Peer::Selector(selector) => selector,
        };
        write!(f, "{},{}{peer}", self.service, peer_key(self.direction))
    }
}

/// A set of addresses, which may be those of thousands of VMs. Clones share their memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressSet(Arc<[IpPrefix]>);

impl AddressSet {
    /// Returns the set as disjoint prefixes, in ascending order.
    #[must_use]
    pub fn prefixes(&self) -> &[IpPrefix] {
        &self.0
    }

    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let below = &self.0[..self.0.partition_point(|prefix| prefix.address() <= address)];
        below.last().is_some_and(|prefix| prefix.contains(address))
    }

    /// Returns the set of all IPv4 and IPv6 addresses.
    #[must_use]
    pub fn everything() -> Self {
        let zeros = [IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])];
        Vec::from_iter(zeros.into_iter().filter_map(|zero| IpPrefix::new(zero, 0))).into()
    }

    /// Returns whether the set has all addresses of both families.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        matches!(self.prefixes(), [v4, v6] if v4.length() == 0 && v6.length() == 0)
    }
}

impl From<Vec<IpPrefix>> for AddressSet {
    fn from(mut prefixes: Vec<IpPrefix>) -> Self {
        // Of two prefixes that overlap, one contains the other and sorts before it.
        prefixes.sort_unstable();
        prefixes.dedup_by(|inner, outer| outer.overlaps(*inner));
        Self(prefixes.into())
    }
}

/// The services that a NIC allows with one set of addresses. A firewall policy is a list of these, and drops all else.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerGroup {
    pub addresses: AddressSet,
    pub inbound: Vec<Service>,
    pub outbound: Vec<Service>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_set_contains_exactly_the_addresses_of_its_prefixes() {
        let all = ["10.0.1.1", "fd00::/64", "10.0.0.0/25", "0.0.0.0/0", "10.0.0.0", "10.0.0.0/8", "::/0"];
        let all = all.map(|text| text.parse::<IpPrefix>().unwrap());
        let probes =
            ["9.0.0.1", "10.0.0.0", "10.0.0.127", "10.0.0.128", "10.0.1.1", "11.0.0.0", "::1", "fd00::1"];
        for subset in 0..1 << all.len() {
            let prefixes =
                Vec::from_iter((0..all.len()).filter(|bit| subset >> bit & 1 == 1).map(|bit| all[bit]));
            let set = AddressSet::from(prefixes.clone());
            for address in probes.map(|text| text.parse::<IpAddr>().unwrap()) {
                let expected = prefixes.iter().any(|prefix| prefix.contains(address));
                assert_eq!(set.contains(address), expected, "{address} in {prefixes:?}");
            }
        }
    }

    #[test]
    fn rules_round_trip_and_ambiguous_ones_are_rejected() {
        for text in [
            "any",
            "ip/99",
            "udp/1-65535,from=10.0.0.0/8",
            "icmp,from=fd00::1",
            "tcp/22,from=admin",
            "vrrp,from=app=lb,env!=test",
        ] {
            assert_eq!(FirewallRule::parse(Direction::In, text).unwrap().to_string(), text);
        }
        for text in [
            "",
            "80",
            "tcp/0",
            "tcp/9-8",
            "tcp/80,443",
            "icmp/8",
            "tcp,to=a",
            "tcp,from=",
            "tcp,from=10.0.0",
            "tcp,from=10.0.0.1/8",
            "tcp,from=a,from=b",
        ] {
            assert!(FirewallRule::parse(Direction::In, text).is_err(), "{text}");
        }
    }
}
