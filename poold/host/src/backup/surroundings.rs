//! The rule sets, private networks, groups and CPU profile in a VM's backup. This format is written from level 8 on.

use pool_state::{
    PoolState,
    command::{AutomaticSubnet, CreateNetwork, NetworkCommand, NewExit, NewPrefix, PrivateChange},
    state::{Exit, Ipv6Mode, NetworkAddressing, NetworkLink, RuleSet, Vm, VmSpec},
};
use proto::{CpuProfile, NetworkId, firewall::Peer, labels::Labels, traffic::IpPrefix};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::Ipv4Addr};

#[derive(Serialize, Deserialize)]
pub struct Surroundings {
    /// The rule sets that don't apply to the VM, but that its rules name as peers, directly or through others.
    pub(super) peer_sets: Vec<RuleSet>,
    /// The private networks of the VM's NICs, by name.
    pub private_networks: BTreeMap<String, SavedNetwork>,
    groups: Vec<String>,
    /// The profile that the VM had, be it its own or its cluster's.
    cpu_profile: CpuProfile,
}

/// The settings of a private network.
#[derive(Serialize, Deserialize)]
pub struct SavedNetwork {
    addressing: Option<NetworkAddressing>,
    ipv6: Ipv6Mode,
    plain: bool,
    mtu: u32,
    exit: SavedExit,
    ipv6_prefix: Option<IpPrefix>,
    routes_ipv6: bool,
    owner: Labels,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
enum SavedExit {
    Host,
    None,
    Lan { network: String, ip: Ipv4Addr, prefix_len: u8, gateway: Option<Ipv4Addr> },
}

impl Surroundings {
    /// `own` has the rule sets that apply to the VM.
    pub(super) fn of(state: &PoolState, vm: &Vm, spec: &VmSpec, own: &[RuleSet]) -> Self {
        let (mut sets, mut visited) = (own.to_vec(), 0);
        while let Some(set) = sets.get(visited).cloned() {
            for rule in &set.rules {
                if let Peer::RuleSet(name) = &rule.peer
                    && sets.iter().all(|known| known.name != *name)
                {
                    sets.extend(state.rule_sets.get(name).cloned());
                }
            }
            visited += 1;
        }
        let saved = |id| Some((state.network_name(id), SavedNetwork::of(state, id)?));
        let groups = state.groups.values().filter(|group| group.vms.contains(&vm.id));
        Self {
            peer_sets: sets.split_off(own.len()),
            private_networks: spec.nics.iter().filter_map(|nic| saved(nic.network)).collect(),
            groups: groups.map(|group| group.name.clone()).collect(),
            cpu_profile: state.cpu_profile(spec),
        }
    }

    /// Returns a sentence for each thing that a VM with these settings lacks in this pool.
    pub(super) fn notes(&self, state: &PoolState, spec: &VmSpec, takes_place: bool) -> Vec<String> {
        let groups = self.groups.iter().filter(|_| !takes_place);
        let mut notes = Vec::from_iter(
            groups.map(|name| format!("the original was in group {name}, which the VM does not join")),
        );
        let profile = state.cpu_profile(spec);
        if profile != self.cpu_profile {
            notes
                .push(format!("the VM follows the CPU profile {profile} here, and had {}", self.cpu_profile));
        }
        notes
    }
}

impl SavedNetwork {
    fn of(state: &PoolState, id: NetworkId) -> Option<Self> {
        let (network, private) = (state.networks.get(&id)?, state.private_networks.get(&id)?);
        let exit = match private.exit {
            Exit::Host => SavedExit::Host,
            Exit::None => SavedExit::None,
            Exit::Lan { network, ip, subnet, gateway } => SavedExit::Lan {
                network: state.network_name(network),
                ip,
                prefix_len: subnet.prefix_len(),
                gateway,
            },
        };
        Some(Self {
            addressing: network.addressing.clone(),
            ipv6: network.ipv6,
            plain: private.plain,
            mtu: private.mtu,
            exit,
            ipv6_prefix: private.ipv6_prefix,
            routes_ipv6: private.routes_ipv6,
            owner: private.owner.clone(),
        })
    }

    /// Returns whether a network of another pool lets a VM reach, or be reached by, more than this one did.
    #[must_use]
    pub fn is_more_closed_than(&self, state: &PoolState, id: NetworkId) -> bool {
        let Some(other) = Self::of(state, id) else { return true };
        let open = |network: &Self| {
            network.addressing.iter().flat_map(|it| it.open.clone()).flatten().collect::<Vec<_>>()
        };
        (self.exit == SavedExit::None && other.exit != SavedExit::None)
            || (other.plain && !self.plain)
            || open(&other).iter().any(|range| !open(self).contains(range))
    }

    /// Returns the command that creates the network in this pool, and a note for the user. Without the LAN of its exit, it
    /// gets none.
    #[must_use]
    pub fn creation(&self, state: &PoolState, name: &str) -> (NetworkCommand, String) {
        let mut note = format!("the private network {name} is created as it was");
        let exit = match self.exit {
            SavedExit::Host => NewExit::Host,
            SavedExit::None => NewExit::None,
            SavedExit::Lan { ref network, ip, prefix_len, gateway } => match state.resolve_network(network) {
                Ok(lan) if lan.link.is_lan() => {
                    NewExit::Lan { network: lan.id, ip: Some(ip), prefix_len: Some(prefix_len), gateway }
                }
                _ => {
                    note = format!(
                        "the private network {name} is created without an exit, since the pool lacks network {network}"
                    );
                    NewExit::None
                }
            },
        };
        let is_routed = self.routes_ipv6 && exit != NewExit::None;
        let change = PrivateChange {
            plain: Some(self.plain),
            mtu: Some(self.mtu.min(state.private_mtu(self.plain))),
            exit: Some(exit),
            ipv6: self
                .ipv6_prefix
                .map(|prefix| if is_routed { NewPrefix::Routed(prefix) } else { NewPrefix::Ula }),
            owner: self.owner.clone(),
            ..PrivateChange::default()
        };
        let (name, link, addressing) = (name.to_owned(), NetworkLink::Private, self.addressing.clone());
        let create = Box::new(CreateNetwork { name, link, addressing, ipv6: self.ipv6 });
        (NetworkCommand::CreatePrivate { create, automatic: AutomaticSubnet::default(), change }, note)
    }
}
