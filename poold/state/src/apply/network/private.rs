//! Creates and changes private networks.

use super::lifecycle::check_no_overlap_with_host;
use crate::{
    apply::{Applied, Change},
    command::{
        AutomaticSubnet, CreateNetwork, NetworkCommand, NewExit, NewPrefix, PrivateChange, SetNetwork,
    },
    outcome::Outcome,
    rejection::{NetworkRejection, Rejection},
    scope::covers,
    state::private_network::{VXLAN_BYTES, WIREGUARD_BYTES},
    state::{EventKind, Exit, Network, NetworkAddressing, NetworkLink, PoolState, PrivateNetwork},
};
use std::net::{IpAddr, Ipv4Addr};
use types::{Ipv4Subnet, NetworkId, labels::Labels, traffic::IpPrefix};

/// The MTU of a link about which its host has reported nothing, and the largest that is used.
const LINK_MTU_DEFAULT: u32 = 1500;
const LINK_MTU_MAX: u32 = 9000;

pub(super) fn invalid(network: &Network, problem: &str) -> Rejection {
    NetworkRejection::BadPrivateSetting { network: network.name.clone(), problem: problem.to_owned() }.into()
}

impl PoolState {
    /// Returns the private networks whose exit is `lan`, with their addresses on it.
    pub(super) fn exits_on(&self, lan: NetworkId) -> impl Iterator<Item = (NetworkId, Ipv4Addr)> {
        self.private_networks
            .iter()
            .filter_map(move |(id, it)| it.exit.lan().filter(|it| it.0 == lan).map(|it| (*id, it.1)))
    }

    /// Returns whether a limited role may run a command. It manages its own private networks, but can't open the hosts.
    #[must_use]
    pub fn scope_permits(&self, scope: &Labels, command: &NetworkCommand) -> bool {
        let owns = |id| self.private_networks.get(id).is_some_and(|it| covers(scope, &it.owner));
        match command {
            NetworkCommand::CreatePrivate { create, automatic, .. } => {
                automatic.open.is_none() && create.addressing.iter().all(|it| it.open.is_none())
            }
            NetworkCommand::SetPrivate { set, .. } => {
                owns(&set.network) && set.open.iter().all(Vec::is_empty)
            }
            NetworkCommand::DeleteNetwork { network } => owns(network),
            command => matches!(command, NetworkCommand::Firewall(_)),
        }
    }

    /// Returns a /24 that no network or host uses.
    fn free_subnet(&self) -> Option<Ipv4Subnet> {
        let blocks = [[10, 89], [10, 90], [172, 29], [192, 168]].into_iter();
        let mut all = blocks
            .flat_map(|[a, b]| (0..=u8::MAX).filter_map(move |c| Ipv4Subnet::of([a, b, c, 0].into(), 24)));
        all.find(|subnet| {
            self.networks
                .values()
                .flat_map(|it| &it.addressing)
                .all(|it| !it.subnet.overlaps(subnet.address(), 24))
                && self.members().all(|host| check_no_overlap_with_host(*subnet, host).is_ok())
        })
    }

    /// Returns the largest IPv4 packet that every link of every host carries.
    fn underlay_mtu(&self) -> u32 {
        let mtus = self.members().filter(|host| !host.is_witness()).flat_map(|host| {
            self.links_of(host.id).into_iter().map(|link| {
                let reported = host.network.addresses.iter().find(|it| it.ip == link.address.ip());
                reported.map_or(LINK_MTU_DEFAULT, |it| it.mtu).saturating_sub(if link.address.is_ipv6() {
                    20
                } else {
                    0
                })
            })
        });
        mtus.min().unwrap_or(LINK_MTU_DEFAULT).min(LINK_MTU_MAX)
    }

    /// Returns the largest MTU of a private network, with or without encryption.
    #[must_use]
    pub fn private_mtu(&self, plain: bool) -> u32 {
        self.underlay_mtu().saturating_sub(VXLAN_BYTES + if plain { 0 } else { WIREGUARD_BYTES })
    }

    /// Returns a unique local prefix (RFC 4193) with the pool's global ID.
    fn ula(&self, vni: u32) -> Option<IpPrefix> {
        let ([a, b, c, d, e, ..], [.., high, low]) =
            (*blake3::hash(self.settings.pool_id.as_bytes()).as_bytes(), vni.to_be_bytes());
        IpPrefix::new([0xfd, a, b, c, d, e, high, low, 0, 0, 0, 0, 0, 0, 0, 0].into(), 64)
    }
}

impl Change<'_> {
    pub(super) fn create_private(
        &mut self,
        create: &CreateNetwork,
        automatic: &AutomaticSubnet,
        change: &PrivateChange,
    ) -> Applied {
        let AutomaticSubnet { dns, open } = automatic.clone();
        let addressing = create.addressing.clone().or_else(|| {
            Some(NetworkAddressing { dns, open, ..NetworkAddressing::of(self.state.free_subnet()?) })
        });
        self.create_network(&CreateNetwork { link: NetworkLink::Private, addressing, ..create.clone() })?;
        self.configure_private(NetworkId(self.index), change)
    }

    pub(super) fn set_private(&mut self, set: &SetNetwork, change: &PrivateChange) -> Applied {
        let network = self.state.network(set.network)?.clone();
        if network.link.is_lan() || set.link.is_some() {
            return Err(invalid(&network, "a bridge or VLAN network can't become private, nor the reverse"));
        }
        self.state.networks.insert(network.id, Network { link: NetworkLink::Private, ..network });
        self.set_network(set)?;
        self.configure_private(set.network, change)
    }

    fn configure_private(&mut self, id: NetworkId, change: &PrivateChange) -> Applied {
        let (network, old) = (self.state.network(id)?.clone(), self.state.private_networks.get(&id).cloned());
        let mut new = old.clone().unwrap_or_else(|| PrivateNetwork {
            vni: (1..)
                .find(|vni| self.state.private_networks.values().all(|it| it.vni != *vni))
                .unwrap_or_default(),
            owner: Some(self.state.scope_of(self.principal))
                .filter(|it| !it.is_empty())
                .unwrap_or_else(|| change.owner.clone()),
            ..PrivateNetwork::default()
        });
        new.plain = change.plain.unwrap_or(new.plain);
        if old.as_ref().is_none_or(|old| old.plain != new.plain) {
            new.mtu = self.state.private_mtu(new.plain);
        }
        new.mtu = change.mtu.unwrap_or(new.mtu);
        new.preferred_host =
            change.preferred_host.or(new.preferred_host).filter(|_| !change.clear_preferred_host);
        new.exit = change.exit.map_or(Ok(new.exit), |exit| self.resolve_exit(&network, exit, new.exit))?;
        (new.ipv6_prefix, new.routes_ipv6) = match change.ipv6 {
            None => (new.ipv6_prefix, new.routes_ipv6),
            Some(NewPrefix::Off) => (None, false),
            Some(NewPrefix::Ula) => (self.state.ula(new.vni), false),
            Some(NewPrefix::Routed(prefix)) => (Some(prefix), true),
        };
        check_private(&network, &new)?;
        // Guests learn these settings when they boot.
        let at_boot = |it: &PrivateNetwork| (it.plain, it.mtu, it.ipv6_prefix, it.exit == Exit::None);
        if old.as_ref().map(at_boot) != Some(at_boot(&new)) {
            self.check_no_running_vms(&network)?;
        }
        if old.is_some_and(|old| old != new) {
            self.event(
                EventKind::Network,
                format!("network {}", network.name),
                format!("changed by {}", self.principal),
            );
        }
        self.state.private_networks.insert(id, new);
        for vm in self.state.vms.values().filter(|_| change.exit.is_some()) {
            vm.spec
                .nics
                .iter()
                .filter(|nic| nic.network == id)
                .try_for_each(|nic| self.state.check_forwards(vm.id, &vm.spec.nics, nic))?;
        }
        self.place_router(id);
        Ok(Outcome::Network(id))
    }

    fn resolve_exit(&self, private: &Network, exit: NewExit, present: Exit) -> Result<Exit, Rejection> {
        let NewExit::Lan { network, ip, prefix_len, gateway } = exit else {
            return Ok(if exit == NewExit::Host { Exit::Host } else { Exit::None });
        };
        let lan = Some(self.state.network(network)?).filter(|it| it.link.is_lan());
        let lan =
            lan.ok_or_else(|| invalid(private, "its exit must be host, none, or a bridge or VLAN network"))?;
        let (addressing, kept) =
            (lan.addressing.as_ref(), present.lan().filter(|it| it.0 == network).map(|it| it.1));
        let ip = match (ip.or(kept), addressing) {
            (Some(ip), _) => ip,
            (None, Some(addressing)) => self.free_address(lan, addressing, &[])?,
            (None, None) => {
                return Err(invalid(private, "the pool assigns no addresses on its exit; add ip=ADDRESS"));
            }
        };
        if Some(ip) != kept {
            self.state.check_exclusive_address(&self.state.scope_of(self.principal), lan, ip, None)?;
        } else if prefix_len.is_none() && gateway.is_none() {
            return Ok(present);
        }
        let hosts = || self.state.members().map(|host| &host.network);
        let ipv4 = |ip: &IpAddr| if let IpAddr::V4(ip) = ip { Some(*ip) } else { None };
        let of_hosts = hosts()
            .flat_map(|it| &it.addresses)
            .filter_map(|it| Ipv4Subnet::of(ipv4(&it.ip)?, it.prefix_len));
        let subnet = match prefix_len {
            Some(length) => Ipv4Subnet::of(ip, length),
            None => addressing.map(|it| it.subnet).into_iter().chain(of_hosts).find(|it| it.contains(ip)),
        };
        let subnet = subnet.filter(|it| it.contains_host(ip)).ok_or_else(|| {
            invalid(private, "the subnet of its exit is unknown; write ip= as in 192.168.1.250/24")
        })?;
        let gateway = gateway.or(addressing.and_then(|it| it.gateway)).or_else(|| {
            hosts().flat_map(|it| &it.gateways).filter_map(ipv4).find(|it| subnet.contains_host(*it))
        });
        match gateway.filter(|it| *it == ip || !subnet.contains_host(*it)) {
            Some(gateway) => Err(NetworkRejection::GatewayOutside { gateway, subnet }.into()),
            None => Ok(Exit::Lan { network, ip, subnet, gateway }),
        }
    }

    /// Passes a LAN's new subnet or gateway on to the routers whose exit it is.
    pub(super) fn update_exits_on(&mut self, before: &Network, after: &Network) -> Result<(), Rejection> {
        let place = |it: &Network| it.addressing.as_ref().map(|it| (it.subnet, it.gateway));
        let Some((subnet, gateway)) = place(after).filter(|new| Some(*new) != place(before)) else {
            return Ok(());
        };
        for (id, ip) in self.state.exits_on(after.id).collect::<Vec<_>>() {
            if !subnet.contains_host(ip) || Some(ip) == gateway {
                return Err(NetworkRejection::IsExit {
                    network: before.name.clone(),
                    private: self.state.network_name(id),
                }
                .into());
            }
            if let Some(private) = self.state.private_networks.get_mut(&id) {
                private.exit = Exit::Lan { network: after.id, ip, subnet, gateway };
            }
        }
        Ok(())
    }
}

fn check_private(network: &Network, private: &PrivateNetwork) -> Result<(), Rejection> {
    let overlaps = |address, length| network.addressing.iter().any(|it| it.subnet.overlaps(address, length));
    let is_prefix = |it: IpPrefix| {
        it.length() == 64
            && matches!(it.address(), IpAddr::V6(ip) if (0x2000..0xfe00).contains(&ip.segments()[0]))
    };
    let mtu_min = if private.ipv6_prefix.is_some() { 1280 } else { 576 };
    let rules = [
        (
            (mtu_min..=LINK_MTU_MAX).contains(&private.mtu),
            "its MTU must be from 576 to 9000, and at least 1280 for IPv6",
        ),
        (private.ipv6_prefix.is_none_or(is_prefix), "its IPv6 prefix must be a global or unique local /64"),
        (!private.routes_ipv6 || private.exit.lan().is_some(), "a routed IPv6 prefix needs an exit to a LAN"),
        (!overlaps([169, 254, 0, 0].into(), 16), "its subnet can't be link-local"),
        (
            !matches!(private.exit, Exit::Lan { subnet, .. } if overlaps(subnet.address(), subnet.prefix_len())),
            "its subnet overlaps that of its exit",
        ),
    ];
    rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, problem)| Err(invalid(network, problem)))
}
