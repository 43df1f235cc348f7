//! IPv4 address allocation (IPAM) for the NICs of VMs.
//!
//! These addresses are never allocated: the first address of the subnet (by convention the gateway, or the source
//! address of the pool's DHCP replies), the gateway, ranges excluded by an operator and, if hosts report their
//! networks, addresses that a host has or depends on. Addresses seen on machines outside the pool are the last resort,
//! oldest first: that machine may be gone, and the address is probed again when the VM boots.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change},
    limits::NEIGHBOURS_MAX,
    outcome::Outcome,
    rejection::{NetworkRejection, Rejection},
    spec::NicSpec,
    state::{EventKind, Host, Key, Neighbour, Network, NetworkAddressing, PoolState, Vm},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::Peekable,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};
use types::{Epoch, Ipv4Range, NetworkId, VmId};

/// Iterator over the unallocated addresses of a network, in ascending order.
pub(crate) struct FreeAddresses {
    /// Next candidate address. A `u64`, so that it can advance past the last IPv4 address.
    next: u64,
    last: u64,
    excluded: Vec<Ipv4Range>,
    /// In ascending order.
    taken: Peekable<std::vec::IntoIter<Ipv4Addr>>,
}

impl FreeAddresses {
    /// Returns whether `ip` is among the free addresses.
    pub(crate) fn has(mut self, ip: Ipv4Addr) -> bool {
        self.next = self.next.max(ip.to_bits().into());
        self.next() == Some(ip)
    }
}

impl Iterator for FreeAddresses {
    type Item = Ipv4Addr;

    fn next(&mut self) -> Option<Ipv4Addr> {
        while self.next <= self.last {
            // The cast is lossless: `next` is at most `last`, which is an IPv4 address.
            let ip = Ipv4Addr::from_bits(self.next as u32);
            let excluded = self.excluded.iter().find(|range| range.contains(ip));
            self.next = u64::from(excluded.map_or(ip, |range| range.last()).to_bits()) + 1;
            while self.taken.next_if(|taken| *taken < ip).is_some() {}
            if excluded.is_none() && self.taken.peek() != Some(&ip) {
                return Some(ip);
            }
        }
        None
    }
}

impl NetworkAddressing {
    /// Returns whether a NIC may keep `ip`: the address is in the subnet and is neither reserved nor excluded.
    pub(crate) fn is_assignable(&self, ip: Ipv4Addr) -> bool {
        let is_special = Some(ip) == self.gateway || Some(ip) == self.subnet.hosts().next();
        let is_excluded = self.excluded.iter().any(|range| range.contains(ip));
        self.subnet.contains_host(ip) && !is_special && !is_excluded
    }
}

impl Host {
    /// Returns the host's own IPv4 addresses and those of its gateways and DNS servers.
    pub(super) fn needed_addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        let listens = self.address.parse::<SocketAddr>().ok().map(|address| address.ip());
        let has = self.network.addresses.iter().map(|address| address.ip);
        let needs = self.network.gateways.iter().chain(&self.network.dns).copied();
        listens.into_iter().chain(has).chain(needs).filter_map(|ip| match ip {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        })
    }
}

impl PoolState {
    /// Returns the next `count` addresses that would be allocated on a network, so that a host can probe them for
    /// conflicts with machines outside the pool.
    #[must_use]
    pub fn next_addresses(&self, network: NetworkId, count: usize) -> Vec<Ipv4Addr> {
        let Some(network) = self.networks.get(&network) else { return Vec::new() };
        let Some(addressing) = &network.addressing else { return Vec::new() };
        self.free_addresses(network, addressing, self.allocated_addresses(network.id)).take(count).collect()
    }

    /// Returns the addresses allocated to VMs on a network.
    pub fn allocated_addresses(&self, network: NetworkId) -> impl Iterator<Item = Ipv4Addr> {
        self.vm_addresses(network).chain(self.exits_on(network).map(|(_, ip)| ip))
    }

    /// Returns the free addresses of a network, treating those in `given` as allocated.
    pub(crate) fn free_addresses(
        &self,
        network: &Network,
        addressing: &NetworkAddressing,
        given: impl Iterator<Item = Ipv4Addr>,
    ) -> FreeAddresses {
        let mut taken: Vec<Ipv4Addr> = given.chain(addressing.gateway).collect();
        if !self.replays(OldRule::UncheckedAddresses) {
            taken.extend(&addressing.dns);
            taken.extend(network.neighbours.iter().map(|neighbour| neighbour.ip));
            taken.extend(self.members().flat_map(Host::needed_addresses));
        }
        let mut hosts = addressing.subnet.hosts().skip(1);
        let first = hosts.next().map_or(1, |ip| ip.to_bits());
        let last = addressing.subnet.last_host().to_bits();
        let range = addressing.range;
        let first = range.map_or(first, |range| range.first().to_bits().max(first));
        let last = range.map_or(last, |range| range.last().to_bits().min(last));
        let nics = self
            .vms_with(Key::Extras(network.id))
            .flat_map(Vm::all_nics)
            .filter(|nic| nic.network == network.id);
        let shared = nics.flat_map(|nic| &nic.options.also).filter_map(|it| it.ipv4_range());
        let excluded = addressing.excluded.iter().copied().chain(shared).collect();
        // This sort takes linear time, since the VMs' addresses are in order already.
        taken.sort_by_key(|ip| ip.to_bits());
        FreeAddresses { next: first.into(), last: last.into(), excluded, taken: taken.into_iter().peekable() }
    }
}

impl Change<'_> {
    /// Picks a free IP address on `network` for a new NIC. `new` lists NICs that are not in the pool state yet, whose
    /// addresses also count as taken.
    pub(crate) fn free_address(
        &self,
        network: &Network,
        addressing: &NetworkAddressing,
        new: &[NicSpec],
    ) -> Result<Ipv4Addr, Rejection> {
        let new = new.iter().filter(|nic| nic.network == network.id).filter_map(|nic| nic.ip);
        let given: Vec<Ipv4Addr> = self.state.allocated_addresses(network.id).chain(new).collect();
        let free = self.state.free_addresses(network, addressing, given.iter().copied()).next();
        let in_range = |ip: Ipv4Addr| addressing.range.is_none_or(|range| range.contains(ip));
        let may_be_gone = || {
            let mut old = network.neighbours.iter().map(|neighbour| neighbour.ip);
            old.find(|ip| addressing.is_assignable(*ip) && in_range(*ip) && !given.contains(ip))
        };
        free.or_else(may_be_gone).ok_or_else(|| no_free_address(network, addressing))
    }

    /// Handles an address conflict that a host detected before booting a VM: records the outside machines and allocates
    /// other addresses to the VM.
    pub(crate) fn address_in_use(
        &mut self,
        (vm, epoch): (VmId, Epoch),
        id: NetworkId,
        found: &[Neighbour],
    ) -> Applied {
        let vm = self.placed_at(vm, epoch)?.clone();
        let mut network = self.state.network(id)?.clone();
        // Ignore the report if the network's IP configuration was removed after the host probed for address conflicts.
        let Some(addressing) = network.addressing.clone() else { return Ok(Outcome::Network(id)) };
        let found: BTreeMap<Ipv4Addr, Neighbour> = found
            .iter()
            .filter(|neighbour| addressing.subnet.contains_host(neighbour.ip))
            .take(NEIGHBOURS_MAX)
            .map(|neighbour| (neighbour.ip, *neighbour))
            .collect();
        network.neighbours.retain(|neighbour| !found.contains_key(&neighbour.ip));
        network.neighbours.extend(found.values());
        let oldest = network.neighbours.len().saturating_sub(NEIGHBOURS_MAX);
        network.neighbours.drain(..oldest);
        let lost: BTreeSet<Ipv4Addr> = vm
            .all_nics()
            .filter(|nic| nic.network == id)
            .filter_map(|nic| nic.ip.filter(|ip| found.contains_key(ip)))
            .collect();
        let mut free = self.state.free_addresses(&network, &addressing, self.state.allocated_addresses(id));
        let mut others = BTreeMap::new();
        for ip in lost {
            if vm.all_nics().any(|nic| nic.options.fixed_ip && (nic.network, nic.ip) == (id, Some(ip))) {
                let message = format!(
                    "{}, outside the pool, also uses {ip}, the fixed address of vm {}",
                    found[&ip].mac, vm.name
                );
                self.event(EventKind::Network, format!("network {}", network.name), message);
                continue;
            }
            // With no free IP address left, the VM keeps the conflicting one: the outside machine that uses it may go
            // away soon, and keeping the VM down is worse.
            let Some(other) = free.next() else { break };
            let (mac, name) = (found[&ip].mac, &vm.name);
            let message = format!("{ip} belongs to {mac}, outside the pool; vm {name} gets {other}");
            self.event(EventKind::Network, format!("network {}", network.name), message);
            others.insert(ip, other);
        }
        self.state.networks.insert(id, network);
        let changed = self.vm_mut(vm.id)?;
        let of_machine = changed.booted.iter_mut().flat_map(|machine| &mut machine.nics);
        for nic in changed.spec.nics.iter_mut().chain(of_machine).filter(|nic| nic.network == id) {
            nic.ip = nic.ip.map(|ip| others.get(&ip).copied().unwrap_or(ip));
        }
        Ok(Outcome::Network(id))
    }
}

pub(crate) fn no_free_address(network: &Network, addressing: &NetworkAddressing) -> Rejection {
    let (network, subnet) = (network.name.clone(), addressing.subnet);
    NetworkRejection::NoFreeAddress { network, subnet }.into()
}
