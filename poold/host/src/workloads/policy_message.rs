//! Encodes a NIC's firewall policy within the size of a message to a VM process.

use ipnet::IpNet;
use pool_state::PoolState;
use pool_state::state::{NicSpec, RuleSet, Vm};
use prost::Message as _;
use proto::firewall::{AddressSet, Peer, PeerGroup};
use proto::traffic::{Direction, format_all};
use proto::{NetworkId, labels::Labels, limits::GRPC_MESSAGE_BYTES_MAX, nic::NicOptions, v1};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// Maximum size of the policies of a VM's NICs. The rest of a message is for its other settings.
const POLICIES_BYTES_MAX: usize = GRPC_MESSAGE_BYTES_MAX / 4 * 3;

/// A NIC's options and firewall.
#[derive(PartialEq, Eq)]
pub struct NicPolicy {
    options: NicOptions,
    firewall: Arc<[v1::PeerGroup]>,
    /// Whether it has all rules. Rules only allow traffic, so an incomplete policy is never more open.
    pub is_complete: bool,
}

impl NicPolicy {
    pub fn digests(&self) -> impl Iterator<Item = &[u8]> {
        self.firewall.iter().map(|group| &group.digest[..])
    }

    /// Returns the message for a process that has the addresses with the `known` digests.
    pub fn message(&self, known: &HashSet<&[u8]>) -> v1::NicPolicy {
        let groups = self.firewall.iter().map(|group| v1::PeerGroup {
            prefixes: if known.contains(&group.digest[..]) { Vec::new() } else { group.prefixes.clone() },
            inbound: group.inbound.clone(),
            outbound: group.outbound.clone(),
            digest: group.digest.clone(),
        });
        v1::NicPolicy { options: Some((&self.options).into()), firewall: groups.collect() }
    }
}

/// The names of a VM's rule sets, whether it is filtered, its NIC's network, and the size limit.
type FirewallKey = (Vec<String>, bool, NetworkId, usize);

/// The firewalls that have been resolved for one state. Resolving a peer reads all VMs, so a host's VMs share the results, and
/// a new state keeps those that its changes don't affect.
#[derive(Default)]
pub struct Firewalls {
    state: Option<PoolState>,
    /// The addresses of each peer, by the owner of its rule set and the network.
    peers: BTreeMap<(Labels, NetworkId, String), (Peer, AddressSet)>,
    encoded: BTreeMap<FirewallKey, (Arc<[v1::PeerGroup]>, bool)>,
}

impl Firewalls {
    pub fn of_nic(&mut self, state: &PoolState, vm: &Vm, nic: &NicSpec) -> NicPolicy {
        self.follow(state);
        let (network, bytes_max) = (nic.network, POLICIES_BYTES_MAX / vm.running_spec().nics.len().max(1));
        let sets = state.rule_sets_of(vm).map(|set| set.name.clone()).collect();
        let key = (sets, state.is_filtered(vm, Direction::In), network, bytes_max);
        let resolve = |set: &RuleSet, peer: &Peer| {
            let known = self.peers.entry((set.owner.clone(), network, format!("{peer:?}")));
            known.or_insert_with(|| (peer.clone(), state.peer_prefixes(set, peer, network))).1.clone()
        };
        let known = self.encoded.entry(key).or_insert_with(|| {
            let (groups, is_complete) = encode(state.firewall_with(vm, resolve), bytes_max);
            (groups.into(), is_complete)
        });
        let (firewall, is_complete) = known.clone();
        NicPolicy { options: vm.options_of(nic).enforced(), firewall, is_complete }
    }

    fn follow(&mut self, state: &PoolState) {
        let Some(known) =
            self.state.replace(state.clone()).filter(|it| it.network_policies_may_differ(state))
        else {
            return;
        };
        let (count, has_new_rules) = (self.peers.len(), known.rules_may_differ(state));
        self.peers.retain(|(owner, network, _), (peer, _)| {
            !has_new_rules && !known.peer_differs(state, owner, peer, *network)
        });
        if has_new_rules || self.peers.len() < count {
            self.encoded.clear();
        }
    }
}

/// Joins neighbouring addresses and groups with equal addresses, and leaves out the largest groups that exceed `bytes_max`.
/// Returns the groups, and whether they are complete.
fn encode(groups: Vec<PeerGroup>, bytes_max: usize) -> (Vec<v1::PeerGroup>, bool) {
    let mut by_addresses = BTreeMap::<Vec<IpNet>, v1::PeerGroup>::new();
    for PeerGroup { addresses, inbound, outbound } in groups {
        let nets = addresses
            .prefixes()
            .iter()
            .filter_map(|prefix| IpNet::new(prefix.address(), prefix.length()).ok());
        let group = by_addresses.entry(IpNet::aggregate(&nets.collect())).or_default();
        group.inbound.extend(format_all(inbound));
        group.outbound.extend(format_all(outbound));
    }
    let mut groups = Vec::from_iter(by_addresses);
    groups.sort_by_key(|(nets, _)| nets.len());
    let (count, mut bytes) = (groups.len(), 0);
    let messages = groups.into_iter().map(|(nets, group)| {
        let prefixes = format_all(nets);
        // Without a digest, an empty list is just that.
        let digest =
            (!prefixes.is_empty()).then(|| blake3::hash(prefixes.join(" ").as_bytes()).as_bytes().to_vec());
        v1::PeerGroup { prefixes, digest: digest.unwrap_or_default(), ..group }
    });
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
        let prefixes = Vec::from_iter(hosts.map(|host| Ipv4Addr::from_bits((10 << 24) + host).into()));
        PeerGroup {
            addresses: prefixes.into(),
            inbound: vec![format!("tcp/{port}").parse().unwrap()],
            outbound: Vec::new(),
        }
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
    fn addresses_that_the_process_has_are_not_sent_again() {
        let policy = |last| {
            let (groups, is_complete) = encode(vec![group(1, 0..1), group(2, 4..last)], POLICIES_BYTES_MAX);
            NicPolicy { options: NicOptions::NONE, firewall: groups.into(), is_complete }
        };
        let (old, new) = (policy(6), policy(7));
        let message = new.message(&old.digests().collect());
        assert_eq!(Vec::from_iter(message.firewall.iter().map(|group| group.prefixes.len())), [0, 2]);
        assert_eq!(message.firewall[0].inbound, ["tcp/1"]);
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
