//! Resolves the rule sets of a VM into the addresses and services that each of its NICs allows.

use crate::{
    scope::covers,
    state::{NicSpec, PoolState, RuleSet, Vm},
};
use types::firewall::{AddressSet, FirewallRule, Peer, PeerGroup};
use types::traffic::{Direction, IpPrefix, Service};
use types::{NetworkId, labels::Labels, nic::NicOptions};

impl RuleSet {
    #[must_use]
    pub fn applies_to(&self, vm: &Vm) -> bool {
        vm.spec.firewall.contains(&self.name) || self.selects(&vm.metadata.labels)
    }

    /// Returns whether a VM with these labels has the rule set without naming it.
    #[must_use]
    pub fn selects(&self, labels: &Labels) -> bool {
        !self.selector.is_empty() && self.selector.matches(labels) && covers(&self.owner, labels)
    }
}

impl Vm {
    /// Returns why the VM's present process does not enforce its whole policy.
    #[must_use]
    pub fn unenforced_policy(&self) -> Option<&str> {
        let (epoch, problem) = self.policy_problem.as_ref()?;
        (self.placement.is_some() && *epoch == self.process_epoch()).then_some(problem)
    }

    /// Returns the options of a running NIC. The desired ones count, since a revert may bring back an old machine.
    #[must_use]
    pub fn options_of<'a>(&'a self, nic: &'a NicSpec) -> &'a NicOptions {
        &self.spec.nics.iter().find(|it| it.is_same_device(nic)).unwrap_or(nic).options
    }
}

impl PoolState {
    pub fn rule_sets_of(&self, vm: &Vm) -> impl Iterator<Item = &RuleSet> {
        self.rule_sets.values().filter(|set| set.applies_to(vm))
    }

    /// Returns whether any VM's NIC options, firewall or host names may differ between two states. Its cost depends only
    /// on what has changed, whereas resolving one VM's policy reads all VMs.
    #[must_use]
    pub fn network_policies_may_differ(&self, other: &Self) -> bool {
        fn inputs(vm: &Vm) -> impl PartialEq {
            (&vm.name, &vm.spec, &vm.running_spec().nics)
        }
        let vm_differs = |(old, new): (&Vm, &Vm)| {
            inputs(old) != inputs(new) || self.policies_tell_apart(&old.metadata.labels, &new.metadata.labels)
        };
        let mut differs = self.rules_may_differ(other);
        self.vms.changes(&other.vms, |_, old, new| differs = differs || old.zip(new).is_none_or(vm_differs));
        differs
    }

    /// Returns whether two states may have different rules or networks, apart from their VMs.
    #[must_use]
    pub fn rules_may_differ(&self, other: &Self) -> bool {
        let mut differs = self.settings.access_keys != other.settings.access_keys;
        self.rule_sets.changes(&other.rule_sets, |_, _, _| differs = true);
        self.networks.changes(&other.networks, |_, _, _| differs = true);
        differs
    }

    /// Returns whether a peer stands for other addresses in `other`, which has the same rules and networks. It reads only
    /// the VMs that differ.
    #[must_use]
    pub fn peer_differs(&self, other: &Self, owner: &Labels, peer: &Peer, network: NetworkId) -> bool {
        let mut differs = false;
        self.vms.changes(&other.vms, |_, old, new| {
            let [old, new] = [old, new].map(|vm| self.prefixes_among(vm.into_iter(), owner, peer, network));
            differs |= old != new;
        });
        differs
    }

    /// Returns whether an owner, a rule set or a rule treats a VM differently with one set of labels than with the other.
    fn policies_tell_apart(&self, old: &Labels, new: &Labels) -> bool {
        let tells_apart = |test: &dyn Fn(&Labels) -> bool| test(old) != test(new);
        let is_read_by = |set: &RuleSet| {
            let reads = |rule: &FirewallRule| matches!(&rule.peer, Peer::Selector(it) if tells_apart(&|labels| it.matches(labels)));
            tells_apart(&|labels| covers(&set.owner, labels))
                || tells_apart(&|labels| set.selects(labels))
                || set.rules.iter().any(reads)
        };
        old != new
            && (self.settings.access_keys.iter().any(|key| old.get(key) != new.get(key))
                || self.rule_sets.values().any(is_read_by))
    }

    /// Returns whether a VM drops the connections in one direction that no rule allows.
    #[must_use]
    pub fn is_filtered(&self, vm: &Vm, direction: Direction) -> bool {
        match direction {
            Direction::In => !vm.spec.firewall.is_empty() || self.rule_sets_of(vm).next().is_some(),
            Direction::Out => {
                self.rule_sets_of(vm).flat_map(|set| &set.rules).any(|rule| rule.direction == direction)
            }
        }
    }

    /// Returns whether a VM's process has more to enforce than the default guard.
    #[must_use]
    pub fn has_policy(&self, vm: &Vm) -> bool {
        self.is_filtered(vm, Direction::In)
            || vm.spec.nics.iter().any(|nic| nic.options.enforced() != NicOptions::NONE)
    }

    /// Returns the addresses that a rule's peer stands for on a network. Those of other private and NAT networks are
    /// left out: they are translated on the way, and may be used again here.
    #[must_use]
    pub fn peer_prefixes(&self, set: &RuleSet, peer: &Peer, network: NetworkId) -> AddressSet {
        self.prefixes_among(self.vms.values(), &set.owner, peer, network)
    }

    fn prefixes_among<'a>(
        &self,
        vms: impl Iterator<Item = &'a Vm>,
        owner: &Labels,
        peer: &Peer,
        network: NetworkId,
    ) -> AddressSet {
        let is_peer: &dyn Fn(&Vm) -> bool = match peer {
            Peer::Any => return AddressSet::everything(),
            Peer::Prefix(prefix) => return vec![*prefix].into(),
            Peer::RuleSet(name) => &|vm| self.rule_sets.get(name).is_some_and(|it| it.applies_to(vm)),
            Peer::Selector(selector) => &|vm| selector.matches(&vm.metadata.labels),
        };
        let subnet = self.networks.get(&network).and_then(|it| it.addressing.as_ref()).map(|it| it.subnet);
        let is_routed = |nic: &NicSpec| {
            self.networks.get(&nic.network).is_some_and(|it| it.link.is_lan())
                && nic.ip.zip(subnet).is_none_or(|(ip, own)| !own.contains(ip))
        };
        let peers = vms.filter(|vm| covers(owner, &vm.metadata.labels) && is_peer(vm));
        let nics = peers
            .flat_map(|vm| &vm.running_spec().nics)
            .filter(|nic| nic.ip.is_some() && (nic.network == network || is_routed(nic)));
        let prefixes =
            nics.flat_map(|nic| nic.options.also.iter().copied().chain(nic.ip.map(IpPrefix::from)));
        Vec::from_iter(prefixes).into()
    }

    /// Returns the firewall policy of a VM's NIC on a network, which is empty if it has no firewall.
    #[must_use]
    pub fn firewall_of(&self, vm: &Vm, network: NetworkId) -> Vec<PeerGroup> {
        self.firewall_with(vm, |set, peer| self.peer_prefixes(set, peer, network))
    }

    /// Returns the firewall policy of a VM, with the addresses that `resolve` gives for each peer.
    pub fn firewall_with(
        &self,
        vm: &Vm,
        mut resolve: impl FnMut(&RuleSet, &Peer) -> AddressSet,
    ) -> Vec<PeerGroup> {
        let mut groups: Vec<(_, PeerGroup)> = Vec::new();
        for (set, rule) in self.rule_sets_of(vm).flat_map(|set| set.rules.iter().map(move |rule| (set, rule)))
        {
            let key = (&set.owner, &rule.peer);
            let at = groups.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
                groups.push((key, PeerGroup { addresses: resolve(set, &rule.peer), ..PeerGroup::default() }));
                groups.len() - 1
            });
            let (_, PeerGroup { inbound, outbound, .. }) = &mut groups[at];
            if rule.direction == Direction::In { inbound } else { outbound }.push(rule.service);
        }
        let sends_freely = self.is_filtered(vm, Direction::In) && !self.is_filtered(vm, Direction::Out);
        let default = sends_freely.then(|| PeerGroup {
            addresses: AddressSet::everything(),
            inbound: Vec::new(),
            outbound: vec![Service::default()],
        });
        groups.into_iter().map(|(_, group)| group).chain(default).collect()
    }
}
