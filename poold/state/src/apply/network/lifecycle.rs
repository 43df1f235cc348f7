//! Networks and the NICs of VMs: creation, validation and MAC address allocation.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name, check_object_limit},
    command::CreateNetwork,
    features::Feature,
    limits::{DNS_MAX, EXCLUSIONS_MAX, NETWORKS_MAX, OPEN_RANGES_MAX, VM_NICS_MAX},
    outcome::Outcome,
    rejection::{NetworkRejection, ObjectKind, Rejection},
    spec::NicSpec,
    state::{
        EventKind, Host, HostNetwork, Network, NetworkAddressing, NetworkLink, PoolState, Vm,
        network::is_interface_name,
    },
};
use std::net::{IpAddr, SocketAddr};
use types::{Ipv4Range, Ipv4Subnet, MacAddress, NetworkId, VmId, settings::NetworkSetting};

/// First byte of every generated MAC address: locally administered, unicast.
const MAC_FIRST: u8 = 0x0a;

/// Source MAC address of the pool's DHCP replies.
const MAC_OF_DHCP: MacAddress = MacAddress([MAC_FIRST, 0, 0, 0, 0, 0]);

impl PoolState {
    /// Checks that a NAT network's subnet overlaps with no other: every host has an address in each NAT subnet and
    /// routes the whole subnet there. Two networks without NAT are separate segments and may use the same addresses.
    ///
    /// # Errors
    /// Fails if the subnet overlaps with another network, or with an address or route that a host has or depends on.
    pub fn check_subnet(&self, create: &CreateNetwork) -> Result<(), NetworkRejection> {
        self.check_subnet_beside(&create.link, create.addressing.as_ref(), None)
    }

    /// Applies the checks of [`Self::check_subnet`] to an existing network with changed settings.
    ///
    /// # Errors
    /// Fails if the subnet overlaps with another network, or with an address or route that a host has or depends on.
    pub fn check_changed_subnet(&self, network: &Network) -> Result<(), NetworkRejection> {
        self.check_subnet_beside(&network.link, network.addressing.as_ref(), Some(network.id))
    }

    fn check_subnet_beside(
        &self,
        link: &NetworkLink,
        addressing: Option<&NetworkAddressing>,
        own: Option<NetworkId>,
    ) -> Result<(), NetworkRejection> {
        let Some(subnet) = addressing.map(|addressing| addressing.subnet) else { return Ok(()) };
        let is_nat = *link == NetworkLink::Nat;
        let others = self.networks.values().filter(|network| Some(network.id) != own);
        for network in others.filter(|network| is_nat || network.link == NetworkLink::Nat) {
            let taken = network.addressing.as_ref().map(|addressing| addressing.subnet);
            if let Some(taken) = taken.filter(|taken| subnet.overlaps(taken.address(), taken.prefix_len())) {
                return Err(NetworkRejection::SubnetTaken { subnet, taken, network: network.name.clone() });
            }
        }
        // A host would take the packets of a private network with its own subnet for its own, or translate them.
        if is_nat || (*link == NetworkLink::Private && self.has_feature(Feature::CheckedPrivateSubnets)) {
            self.members().try_for_each(|host| check_no_overlap_with_host(subnet, host))
        } else {
            Ok(())
        }
    }
}

/// Checks that a NAT subnet doesn't overlap with a host's addresses, routes, gateways or DNS servers, whose traffic
/// would otherwise be routed to guests.
pub(super) fn check_no_overlap_with_host(subnet: Ipv4Subnet, host: &Host) -> Result<(), NetworkRejection> {
    let name = || host.name.clone();
    if let Ok(IpAddr::V4(address)) = host.address.parse::<SocketAddr>().map(|address| address.ip())
        && subnet.contains(address)
    {
        return Err(NetworkRejection::SubnetOfHost { subnet, address, host: name() });
    }
    let HostNetwork { addresses, routes, gateways, dns, unready: _, mtus: _ } = &host.network;
    let own = addresses.iter().filter_map(|own| match own.ip {
        IpAddr::V4(ip) if subnet.overlaps(ip, own.prefix_len) => {
            Some(format!("{ip}/{} of {}", own.prefix_len, own.link))
        }
        _ => None,
    });
    let routed = routes.iter().filter(|route| subnet.overlaps(route.to, route.prefix_len));
    let routed = routed.map(|route| format!("the route {}/{} by {}", route.to, route.prefix_len, route.link));
    let inside = |ip: &&IpAddr| matches!(ip, IpAddr::V4(ip) if subnet.contains(*ip));
    let gateways = gateways.iter().filter(inside).map(|ip| format!("the gateway {ip}"));
    let dns = dns.iter().filter(inside).map(|ip| format!("the name server {ip}"));
    match own.chain(routed).chain(gateways).chain(dns).next() {
        Some(taken) => Err(NetworkRejection::SubnetInUse { subnet, taken, host: name() }),
        None => Ok(()),
    }
}

impl Change<'_> {
    pub(crate) fn create_network(&mut self, create: &CreateNetwork) -> Applied {
        let names = self.state.networks.values().map(|network| network.name.as_str());
        check_name(ObjectKind::Network, &create.name, names)?;
        check_object_limit(ObjectKind::Network, self.state.networks.len(), NETWORKS_MAX)?;
        check_link(&create.link)?;
        self.check_link_is_free(&create.link)?;
        let mut addressing = validate_addressing(&create.link, create.addressing.clone())?;
        let is_isolated = create.link == NetworkLink::Nat && !self.state.replays(OldRule::OpenNatNetworks);
        if let Some(addressing) = addressing.as_mut().filter(|_| is_isolated) {
            addressing.open.get_or_insert_default();
        }
        if !self.state.replays(OldRule::UncheckedCollisions) {
            self.state.check_subnet(create)?;
        }
        let network = Network {
            id: NetworkId(self.index),
            name: create.name.clone(),
            link: create.link.clone(),
            addressing,
            notified_ms: 0,
            ipv6: create.ipv6,
            neighbours: Vec::new(),
            created_ms: self.creation_ms(),
        };
        let id = network.id;
        let message = format!("created: {}", network.link.as_str());
        self.event(EventKind::Network, format!("network {}", network.name), message);
        self.state.networks.insert(id, network);
        Ok(Outcome::Network(id))
    }

    pub(crate) fn delete_network(&mut self, id: NetworkId) -> Applied {
        let name = self.state.network(id)?.name.clone();
        let user = self.state.vms.values().find(|vm| vm.all_nics().any(|nic| nic.network == id));
        if let Some(vm) = user {
            return Err(NetworkRejection::InUse { network: name, vm: vm.name.clone() }.into());
        }
        if let Some((private, _)) = self.state.exits_on(id).next() {
            return Err(NetworkRejection::IsExit {
                network: name,
                private: self.state.network_name(private),
            }
            .into());
        }
        self.state.private_networks.remove(&id);
        self.state.networks.remove(&id);
        self.event(EventKind::Network, format!("network {name}"), "deleted".into());
        Ok(Outcome::Network(id))
    }

    pub(crate) fn check_link_is_free(&self, link: &NetworkLink) -> Result<(), Rejection> {
        let same = |other: &NetworkLink| link.is_lan() && other == link;
        match self.state.networks.values().find(|network| same(&network.link)) {
            None => Ok(()),
            Some(network) => {
                Err(NetworkRejection::LinkTaken { network: network.name.clone(), link: describe_link(link) }
                    .into())
            }
        }
    }

    /// Returns a VM's requested NICs with addresses assigned: existing NICs keep theirs, and new NICs get unused ones.
    /// A NIC that changes network may keep its MAC address, and one that changes MAC address may keep its IP address.
    pub(crate) fn with_addresses(&self, vm: VmId, wanted: &[NicSpec]) -> Result<Vec<NicSpec>, Rejection> {
        let present: Vec<&NicSpec> = self.state.vms.get(&vm).into_iter().flat_map(Vm::all_nics).collect();
        let mut nics: Vec<NicSpec> = Vec::with_capacity(wanted.len());
        let can_change = !self.state.replays(OldRule::FixedGuestSettings);
        for nic in wanted {
            if present.contains(&nic) && !nics.iter().any(|other| other.collides_with(nic)) {
                nics.push(nic.clone());
                continue;
            }
            let network = self.state.network(nic.network)?;
            let unchanged = wanted.iter().filter(|other| present.contains(other));
            let others: Vec<&NicSpec> = nics.iter().chain(unchanged).collect();
            let own = || present.iter().filter(|_| can_change);
            let own_mac = own().find(|own| own.mac == nic.mac && others.iter().all(|it| it.mac != own.mac));
            let mac = own_mac.and_then(|own| own.mac).or_else(|| Some(self.free_mac(vm, nic.mac, &nics)));
            let own_ip = own()
                .filter(|own| own.network == nic.network && (own.mac == mac || own.ip == nic.ip))
                .filter(|own| others.iter().all(|it| (it.network, it.ip) != (own.network, own.ip)))
                .find_map(|own| own.ip);
            let asked = nic.ip.filter(|ip| {
                !self.state.replays(OldRule::IgnoredAddressRequests)
                    && self.state.is_address_free(nic, *ip)
                    && others.iter().all(|it| (it.network, it.ip) != (nic.network, nic.ip))
            });
            // `check_nics` decides whether a fixed address is available.
            let fixed = nic.ip.filter(|_| nic.options.fixed_ip);
            let ip = match (&network.addressing, fixed.or(asked).or(own_ip)) {
                (None, _) => None,
                (Some(_), Some(ip)) => Some(ip),
                (Some(addressing), None) => {
                    let fixed = wanted.iter().filter(|it| it.options.fixed_ip);
                    Some(self.free_address(
                        network,
                        addressing,
                        &nics.iter().chain(fixed).cloned().collect::<Vec<_>>(),
                    )?)
                }
            };
            nics.push(NicSpec { network: network.id, mac, ip, options: nic.options.clone() });
        }
        Ok(nics)
    }

    /// Returns the requested MAC address if it is unused. Otherwise generates an address from 40 bits of a hash of the
    /// pool, the VM and the NIC, so that another pool on the same segment is unlikely to pick it too.
    fn free_mac(&self, vm: VmId, wanted: Option<MacAddress>, new: &[NicSpec]) -> MacAddress {
        let is_free = |mac: &MacAddress| {
            let is_new = new.iter().any(|nic| nic.mac == Some(*mac));
            !is_new && *mac != MAC_OF_DHCP && self.state.vms_with_mac(*mac).next().is_none()
        };
        if self.state.replays(OldRule::UncheckedAddresses) {
            return self.legacy_mac(vm, new, is_free);
        }
        if let Some(mac) = wanted.filter(is_free) {
            return mac;
        }
        let mac = |attempt: u64| {
            let mut hasher = blake3::Hasher::new();
            hasher.update(self.state.settings.pool_id.as_bytes());
            for number in [vm.0, new.len() as u64, attempt] {
                hasher.update(&number.to_le_bytes());
            }
            let [a, b, c, d, e, ..] = *hasher.finalize().as_bytes();
            MacAddress([MAC_FIRST, a, b, c, d, e])
        };
        (0..).map(mac).find(is_free).expect("there are more addresses than NICs")
    }

    /// Generates a MAC address from a counter, as hosts of release 0.1 do.
    fn legacy_mac(&self, vm: VmId, new: &[NicSpec], is_free: impl Fn(&MacAddress) -> bool) -> MacAddress {
        let pool = blake3::hash(self.state.settings.pool_id.as_bytes()).as_bytes()[0];
        let first = vm.0.wrapping_mul(VM_NICS_MAX as u64).wrapping_add(new.len() as u64);
        let mac = |number: u64| {
            let low = (number % u64::from(u32::MAX)) as u32 + 1;
            let [a, b, c, d] = low.to_be_bytes();
            MacAddress([MAC_FIRST, pool, a, b, c, d])
        };
        let mut candidates = (0..).map(|step: u64| mac(first.wrapping_add(step)));
        candidates.find(is_free).expect("there are more addresses than NICs")
    }
}

/// Describes a network's link (bridge, VLAN or NAT) for messages.
pub(crate) fn describe_link(link: &NetworkLink) -> String {
    match link {
        NetworkLink::Bridge { bridge } => format!("bridge {bridge}"),
        NetworkLink::Vlan { uplink, vlan } => format!("VLAN {vlan} of {uplink}"),
        NetworkLink::Nat => "NAT".to_owned(),
        NetworkLink::Private => "private".to_owned(),
    }
}

pub(crate) fn check_link(link: &NetworkLink) -> Result<(), NetworkRejection> {
    let (interface, vlan) = match link {
        NetworkLink::Bridge { bridge } => (bridge, 1),
        NetworkLink::Vlan { uplink, vlan } => (uplink, *vlan),
        NetworkLink::Nat | NetworkLink::Private => return Ok(()),
    };
    if !is_interface_name(interface) {
        return Err(NetworkRejection::BadInterface { name: crate::apply::truncate_text(interface) });
    }
    if NetworkSetting::Vlan.range().contains(vlan.into()) {
        Ok(())
    } else {
        Err(NetworkRejection::BadVlan { vlan })
    }
}

/// Validates a network's addressing and gives a NAT network its default gateway.
pub(crate) fn validate_addressing(
    link: &NetworkLink,
    addressing: Option<NetworkAddressing>,
) -> Result<Option<NetworkAddressing>, NetworkRejection> {
    let Some(mut addressing) = addressing else {
        return if link.is_lan() { Ok(None) } else { Err(NetworkRejection::NatWithoutSubnet) };
    };
    if !link.is_lan() && addressing.gateway.is_none() {
        addressing.gateway = addressing.subnet.hosts().next();
    }
    if let Some(gateway) = addressing.gateway
        && !addressing.subnet.contains_host(gateway)
    {
        return Err(NetworkRejection::GatewayOutside { gateway, subnet: addressing.subnet });
    }
    let (count, max) = (addressing.dns.len(), DNS_MAX);
    if count > max {
        return Err(NetworkRejection::TooManyDns { count: count as u64, max: max as u64 });
    }
    let (count, max) = (addressing.excluded.len(), EXCLUSIONS_MAX);
    if count > max {
        return Err(NetworkRejection::TooManyExclusions { count: count as u64, max: max as u64 });
    }
    if let Some(open) = &addressing.open {
        if link.is_lan() {
            return Err(NetworkRejection::OpenWithoutNat);
        }
        if open.len() > OPEN_RANGES_MAX {
            return Err(NetworkRejection::TooManyOpen {
                count: open.len() as u64,
                max: OPEN_RANGES_MAX as u64,
            });
        }
    }
    let subnet = addressing.subnet;
    let is_outside = |range: &&Ipv4Range| !(subnet.contains(range.first()) && subnet.contains(range.last()));
    if let Some(range) = addressing.range.iter().chain(&addressing.excluded).find(is_outside) {
        return Err(NetworkRejection::RangeOutside { range: *range, subnet });
    }
    Ok(Some(addressing))
}
