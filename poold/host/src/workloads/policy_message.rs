//! Encodes a NIC's firewall policy within the size of a message to a VM process.

use ipnet::IpNet;
use pool_state::PoolState;
use pool_state::state::{NicSpec, RuleSet, Vm};
use prost::Message as _;
use proto::firewall::{Peer, PeerGroup};
use proto::traffic::{Direction, IpPrefix, format_all};
use proto::{NetworkId, labels::Labels, limits::GRPC_MESSAGE_BYTES_MAX, v1};
use std::collections::BTreeMap;

/// Maximum size of the policies of a VM's NICs. The rest of a message is for its other settings.
const POLICIES_BYTES_MAX: usize = GRPC_MESSAGE_BYTES_MAX / 4 * 3;

/// The message with a NIC's options and firewall.
pub struct NicPolicy {
    pub message: v1::NicPolicy,
    /// Whether it has all rules. Rules only allow traffic, so an incomplete policy is never more open.
    pub is_complete: bool,
}

/// The names of a VM's rule sets, whether it is filtered, its NIC's network, and the size limit.
type FirewallKey = (Vec<String>, bool, NetworkId, usize);

/// The firewalls that have been resolved for one state. Resolving a peer reads all VMs, so a host's VMs share the results.
#[derive(Default)]
pub struct Firewalls {
    state: Option<PoolState>,
    /// The addresses of each peer, by the owner of its rule set and the network.
    peers: BTreeMap<(Labels, NetworkId, String), Vec<IpPrefix>>,
    encoded: BTreeMap<FirewallKey, (Vec<v1::PeerGroup>, bool)>,
}

impl Firewalls {
    pub fn of_nic(&mut self, state: &PoolState, vm: &Vm, nic: &NicSpec) -> NicPolicy {
        if self.state.replace(state.clone()).is_some_and(|known| known.network_policies_may_differ(state)) {
            self.peers.clear();
            self.encoded.clear();
        }
        let (network, bytes_max) = (nic.network, POLICIES_BYTES_MAX / vm.running_spec().nics.len().max(1));
        let sets = state.rule_sets_of(vm).map(|set| set.name.clone()).collect();
        let key = (sets, state.is_filtered(vm, Direction::In), network, bytes_max);
        let resolve = |set: &RuleSet, peer: &Peer| {
            let known = self.peers.entry((set.owner.clone(), network, format!("{peer:?}")));
            known.or_insert_with(|| state.peer_prefixes(set, peer, network)).clone()
        };
        let known =
            self.encoded.entry(key).or_insert_with(|| encode(state.firewall_with(vm, resolve), bytes_max));
        let (firewall, is_complete) = known.clone();
        NicPolicy {
            message: v1::NicPolicy { options: Some((&vm.options_of(nic).enforced()).into()), firewall },
            is_complete,
        }
    }
}

/// Joins neighbouring addresses and groups with equal addresses, and leaves out the largest groups that exceed `bytes_max`.
/// Returns the groups, and whether they are complete.
fn encode(groups: Vec<PeerGroup>, bytes_max: usize) -> (Vec<v1::PeerGroup>, bool) {
    let mut by_addresses = BTreeMap::<Vec<IpNet>, v1::PeerGroup>::new();
    for PeerGroup { prefixes, inbound, outbound } in groups {
        let nets = prefixes.iter().filter_map(|prefix| IpNet::new(prefix.address(), prefix.length()).ok());
        let group = by_addresses.entry(IpNet::aggregate(&nets.collect())).or_default();
        group.inbound.extend(format_all(inbound));
        group.outbound.extend(format_all(outbound));
    }
    let mut groups = Vec::from_iter(by_addresses);
    groups.sort_by_key(|(nets, _)| nets.len());
    let (count, mut bytes) = (groups.len(), 0);
    let messages =
        groups.into_iter().map(|(nets, group)| v1::PeerGroup { prefixes: format_all(nets), ..group });
    let fitting: Vec<_> = messages
        .take_while(|group| {
            // The field's tag and length take at most this much.
            bytes += group.encoded_len() + 8;
            bytes <= bytes_max
        })
        .collect();
    let is_complete = fitting.len() == count;
    (fitting, is_complete)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    /// Returns a group that allows a TCP port from the given addresses within 10.0.0.0/8.
    fn group(port: u32, hosts: impl Iterator<Item = u32>) -> PeerGroup {
        let prefixes = hosts.map(|host| Ipv4Addr::from_bits((10 << 24) + host).into()).collect();
        PeerGroup { prefixes, inbound: vec![format!("tcp/{port}").parse().unwrap()], outbound: Vec::new() }
    }

    #[test]
    fn equal_peers_are_sent_once_and_as_subnets() {
        let (groups, is_complete) =
            encode((1..=64).map(|port| group(port, 0..5120)).collect(), POLICIES_BYTES_MAX);
        assert!(is_complete && groups.len() == 1);
        assert_eq!(
            (&groups[0].prefixes[..], groups[0].inbound.len()),
            (&["10.0.0.0/20", "10.0.16.0/22"].map(String::from)[..], 64)
        );
    }

    #[test]
    fn a_policy_that_does_not_fit_keeps_its_smallest_groups() {
        let scattered = |port| group(port, (0..1000).map(|host| 2 * host + (port << 12)));
        let (groups, is_complete) = encode(vec![scattered(1), scattered(2), group(22, 7..8)], 20_000);
        let ports: Vec<_> = groups.iter().map(|group| group.inbound[0].as_str()).collect();
        assert_eq!((is_complete, &ports[..]), (false, &["tcp/22", "tcp/1"][..]));
        assert!(v1::NicPolicy { options: None, firewall: groups }.encoded_len() <= 20_000);
    }
}
