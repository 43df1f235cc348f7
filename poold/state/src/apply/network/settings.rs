//! Changes to the settings of an existing network.
//!
//! | change | effect on a running VM |
//! |---|---|
//! | addresses opened behind NAT | applies immediately |
//! | name | none |
//! | DNS servers, IPv6; gateway and subnet without NAT | applies at the next boot |
//! | address range for new NICs | none |
//! | link; the VM's address; gateway and subnet behind NAT; DHCP on or off | would be disconnected: rejected |
//!
//! Stopped VMs follow the change: they keep their addresses if these are still valid, and get new ones otherwise.

use super::{
    addresses::no_free_address,
    lifecycle::{check_link, describe_link, validate_addressing},
};
use crate::state::NetworkLink;
use crate::{
    apply::{Applied, Change, check_name},
    command::{NewGateway, NewRange, NewSubnet, SetNetwork},
    outcome::Outcome,
    plural::counted,
    rejection::{NetworkRejection, ObjectKind, Rejection},
    spec::NicSpec,
    state::{EventKind, Network, NetworkAddressing, PoolState},
};
use std::{collections::BTreeSet, net::Ipv4Addr};
use types::{Ipv4Range, VmId};

impl PoolState {
    /// Returns a network as it would be after a change. Doesn't check whether another network already uses its name,
    /// link or subnet.
    ///
    /// # Errors
    /// Fails if the network doesn't exist or the resulting settings are invalid.
    pub fn changed_network(&self, set: &SetNetwork) -> Result<Network, Rejection> {
        let mut network = self.network(set.network)?.clone();
        if network.link == NetworkLink::Private
            && (set.link.is_some() || set.subnet == Some(NewSubnet::Nothing))
        {
            return Err(super::private::invalid(&network, "it needs a subnet, and has no bridge or VLAN"));
        }
        if let Some(link) = &set.link {
            if *link != network.link && !(link.is_lan() && network.link.is_lan()) {
                return Err(NetworkRejection::NatIsPermanent { network: network.name }.into());
            }
            check_link(link)?;
            network.link.clone_from(link);
        }
        network.addressing = validate_addressing(&network.link, changed_addressing(&network, set)?)?;
        if let Some(name) = &set.name {
            network.name.clone_from(name);
        }
        network.ipv6 = set.ipv6.unwrap_or(network.ipv6);
        let subnet = network.addressing.as_ref().map(|addressing| addressing.subnet);
        network.neighbours.retain(|it| subnet.is_some_and(|subnet| subnet.contains(it.ip)));
        Ok(network)
    }
}

fn changed_addressing(
    network: &Network,
    set: &SetNetwork,
) -> Result<Option<NetworkAddressing>, NetworkRejection> {
    if set.open.is_some() && network.link.is_lan() {
        return Err(NetworkRejection::OpenWithoutNat);
    }
    let present = network.addressing.as_ref();
    let subnet = match set.subnet {
        None => present.map(|present| present.subnet),
        Some(NewSubnet::Of(subnet)) => Some(subnet),
        Some(NewSubnet::Nothing) => None,
    };
    let Some(subnet) = subnet else {
        let says_more = matches!(set.gateway, Some(NewGateway::At(_)))
            || matches!(set.range, Some(NewRange::Of(_)))
            || set.excluded.as_ref().is_some_and(|ranges| !ranges.is_empty())
            || set.dns.as_ref().is_some_and(|servers| !servers.is_empty());
        let refusal = NetworkRejection::NoSubnet { network: network.name.clone() };
        return if says_more { Err(refusal) } else { Ok(None) };
    };
    let gateway = match set.gateway {
        Some(NewGateway::At(gateway)) => Some(gateway),
        Some(NewGateway::Nothing) => None,
        // Keep the current gateway. On a NAT network it is the hosts' own address, so drop it if it lies outside the
        // new subnet.
        None => present
            .and_then(|present| present.gateway)
            .filter(|gateway| network.link.is_lan() || subnet.contains_host(*gateway)),
    };
    let dns = set.dns.clone().or_else(|| present.map(|present| present.dns.clone())).unwrap_or_default();
    // Keep the existing allocation range and excluded ranges only if they lie within the new subnet.
    let stays = |range: &Ipv4Range| subnet.contains(range.first()) && subnet.contains(range.last());
    let range = match set.range {
        Some(NewRange::Of(range)) => Some(range),
        Some(NewRange::Whole) => None,
        None => present.and_then(|present| present.range).filter(stays),
    };
    let excluded = set.excluded.clone().unwrap_or_else(|| {
        present.into_iter().flat_map(|present| &present.excluded).copied().filter(stays).collect()
    });
    let open = set.open.clone().or_else(|| present?.open.clone());
    Ok(Some(NetworkAddressing { subnet, gateway, dns, range, excluded, open }))
}

impl Change<'_> {
    pub(crate) fn set_network(&mut self, set: &SetNetwork) -> Applied {
        let before = self.state.network(set.network)?.clone();
        let mut after = self.state.changed_network(set)?;
        if after.name != before.name {
            let names = self.state.networks.values().map(|network| network.name.as_str());
            check_name(ObjectKind::Network, &after.name, names)?;
        }
        if after.link != before.link {
            self.check_link_is_free(&after.link)?;
        }
        let describe = |network: &Network| {
            let addressing = network.addressing.as_ref()?;
            let (subnet, gateway, dns) = addressing.dhcp_options();
            Some((subnet, gateway, dns.to_vec()))
        };
        if describe(&after).map(|describe| describe.0) != describe(&before).map(|describe| describe.0) {
            self.state.check_changed_subnet(&after)?;
        }
        if describe(&after) != describe(&before) || after.ipv6 != before.ipv6 {
            after.notified_ms = self.time_ms;
        }
        self.check_guests_stay_connected(&before, &after)?;
        self.update_exits_on(&before, &after)?;
        let moved = if after.addressing == before.addressing { 0 } else { self.reassign_addresses(&after)? };
        let changes = differences(&before, &after, moved);
        if !changes.is_empty() {
            self.event(EventKind::Network, format!("network {}", after.name), changes.join("; "));
            self.state.networks.insert(after.id, after);
        }
        Ok(Outcome::Network(before.id))
    }

    /// Rejects a network change that would disconnect a running VM.
    fn check_guests_stay_connected(&self, before: &Network, after: &Network) -> Result<(), Rejection> {
        let place = |network: &Network| {
            let addressing = network.addressing.as_ref();
            addressing.map(|addressing| (addressing.subnet, addressing.gateway))
        };
        let cuts_off = before.link != after.link
            || before.addressing.is_some() != after.addressing.is_some()
            || (!after.link.is_lan() && place(before) != place(after));
        if cuts_off { self.check_no_running_vms(before) } else { Ok(()) }
    }

    pub(super) fn check_no_running_vms(&self, network: &Network) -> Result<(), Rejection> {
        match self.state.vms_on_network(network.id).map(|vm| vm.id).find(|vm| self.is_placed(*vm)) {
            Some(vm) => Err(self.would_cut_off(network, vm)),
            None => Ok(()),
        }
    }

    fn is_placed(&self, vm: VmId) -> bool {
        self.state.vms.get(&vm).is_some_and(|vm| vm.placement.is_some())
    }

    fn would_cut_off(&self, network: &Network, vm: VmId) -> Rejection {
        let vm = self.state.vms.get(&vm).map_or_else(|| vm.to_string(), |vm| vm.name.clone());
        NetworkRejection::WouldCutOff { network: network.name.clone(), vm }.into()
    }

    /// Gives each NIC on a changed network a valid address, keeping its current one where possible. Returns the number
    /// of NICs whose address changed.
    fn reassign_addresses(&mut self, network: &Network) -> Result<usize, Rejection> {
        let addressing = network.addressing.as_ref();
        let fits = |ip: Ipv4Addr| addressing.is_some_and(|addressing| addressing.is_assignable(ip));
        let vms: Vec<VmId> = self.state.vms_on_network(network.id).map(|vm| vm.id).collect();
        let kept: BTreeSet<Ipv4Addr> =
            self.state.allocated_addresses(network.id).filter(|ip| fits(*ip)).collect();
        let free = |addressing| self.state.free_addresses(network, addressing, kept.iter().copied());
        let mut free = addressing.map(free);
        let mut moved = 0;
        for id in vms {
            let mut nics = self.state.vm(id)?.spec.nics.clone();
            let mut has_moved = false;
            for nic in nics.iter_mut().filter(|nic| nic.network == network.id) {
                let ip = match (addressing, nic.ip.filter(|ip| kept.contains(ip))) {
                    (None, _) => None,
                    (Some(_), Some(ip)) => Some(ip),
                    (Some(addressing), None) => {
                        let next = free.as_mut().and_then(Iterator::next);
                        Some(next.ok_or_else(|| no_free_address(network, addressing))?)
                    }
                };
                if nic.options.fixed_ip && ip != nic.ip {
                    return Err(NetworkRejection::FixedAddress { vm: self.state.vm(id)?.name.clone() }.into());
                }
                has_moved |= ip != nic.ip;
                moved += usize::from(ip != nic.ip);
                nic.ip = ip;
            }
            let vm = self.state.vm(id)?;
            let has_other =
                |nic: &NicSpec| nic.network == network.id && nic.ip.is_some_and(|ip| !kept.contains(&ip));
            if vm.placement.is_some() && (has_moved || vm.all_nics().any(has_other)) {
                return Err(self.would_cut_off(network, id));
            }
            if has_moved {
                self.vm_mut(id)?.spec.nics = nics;
            }
        }
        Ok(moved)
    }
}

fn list(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Describes the changes to a network for the event log.
fn differences(before: &Network, after: &Network, moved: usize) -> Vec<String> {
    let mut changes = Vec::new();
    if before.name != after.name {
        changes.push(format!("was called {} before", before.name));
    }
    if before.link != after.link {
        changes.push(format!("is {} now", describe_link(&after.link)));
    }
    let describe = |network: &NetworkAddressing| {
        let (subnet, gateway, dns) = network.dhcp_options();
        (subnet, gateway, dns.to_vec())
    };
    match (&before.addressing, &after.addressing) {
        (before, after) if before.as_ref().map(describe) == after.as_ref().map(describe) => {}
        (_, None) => changes.push("no longer assigns addresses".to_owned()),
        (_, Some(NetworkAddressing { subnet, gateway, dns, .. })) => {
            let gateway =
                gateway.map_or_else(|| "no gateway".to_owned(), |gateway| format!("gateway {gateway}"));
            let none = if after.addressing.as_ref().is_some_and(|it| it.open.is_some()) {
                "those of the hosts"
            } else {
                "no name server"
            };
            let dns = if dns.is_empty() { none.to_owned() } else { list(dns) };
            changes.push(format!(
                "has {subnet}, {gateway}, name servers: {dns}; guests learn of it at their next boot"
            ));
        }
    }
    if let Some(after) = &after.addressing {
        let before = before.addressing.as_ref();
        if before.and_then(|before| before.range) != after.range {
            let from = after.range.map_or_else(|| "its whole subnet".to_owned(), |range| range.to_string());
            changes.push(format!("assigns addresses from {from}"));
        }
        let excluded = before.map(|before| before.excluded.as_slice()).unwrap_or_default();
        if excluded != after.excluded {
            let none = after.excluded.is_empty();
            let these = if none { "none of them".to_owned() } else { list(&after.excluded) };
            changes.push(format!("excludes {these}"));
        }
        if let Some(open) = after.open.as_ref().filter(|_| before.is_none_or(|it| it.open != after.open)) {
            let except = if open.is_empty() { String::new() } else { format!(", except for {}", list(open)) };
            changes.push(format!("is isolated from the hosts{except}"));
        }
    }
    if before.ipv6 != after.ipv6 {
        changes.push(format!("has IPv6 mode {}; guests notice at their next boot", after.ipv6.as_str()));
    }
    if moved > 0 {
        changes.push(format!("{} got a new address", counted(moved, "NIC")));
    }
    changes
}
