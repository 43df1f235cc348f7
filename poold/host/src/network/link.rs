//! Links of this host as the kernel has them, as plain data.

use super::link_name::fitting;
use pool_state::state::{HostAddress, HostRoute};
use proto::{HostId, MacAddress};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A link as the kernel has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Link {
    /// Its number.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Its hardware address, if it has one as Ethernet does.
    pub mac: Option<MacAddress>,
    /// Largest packet in bytes.
    pub mtu: u32,
    /// Whether it is a bridge.
    pub is_bridge: bool,
    /// Whether a program is at its other end.
    pub is_tap: bool,
    /// Number of the bridge that it is a port of.
    pub master: Option<u32>,
    /// What its maker wrote on it.
    pub alias: String,
    /// Whether it is switched on.
    pub is_up: bool,
    /// Whether its cable is in.
    pub has_carrier: bool,
    /// Its IPv4 addresses, with the leading bits of their subnets.
    pub addresses: Vec<(Ipv4Addr, u8)>,
    /// The same of IPv6, without temporary ones.
    pub addresses_v6: Vec<(Ipv6Addr, u8)>,
    /// What is reached by it beyond these subnets, but for the rest of the world.
    pub routes: Vec<Route>,
    /// By whom the rest of the world is reached.
    pub gateways: Vec<IpAddr>,
    /// What it is, if it is a VLAN.
    pub vlan: Option<Vlan>,
    /// Whether the host's IPv6 stack is enabled on it.
    pub has_ipv6: bool,
    /// Whether `rp_filter` and `arp_ignore` are set. Without an address of its own, it then accepts no IPv4 packets for the host.
    pub filters_ipv4: bool,
}

/// Where a route of IPv4 leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// One of the addresses.
    pub to: Ipv4Addr,
    /// Leading bits that all of them share.
    pub prefix_len: u8,
}

impl Route {
    /// What leads to more than this is the way to the rest of the world: tunnels set two routes of one bit each for it.
    pub const PREFIX_MIN: u8 = 8;
}

/// A VLAN of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vlan {
    /// Number of the link that carries it.
    pub uplink: u32,
    /// Its tag.
    pub tag: u16,
}

/// Whose links are ours.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ours {
    /// The pool.
    pub pool_id: String,
    /// This host.
    pub host: HostId,
}

impl Ours {
    /// What our links carry as their alias.
    pub fn alias(&self) -> String {
        format!("pool {} {}", self.pool_id, self.host)
    }

    /// The hardware address of a bridge of ours: the same whenever it is made, and no VM's.
    pub fn bridge_address(&self, bridge: &str) -> MacAddress {
        // Locally administered; those of VMs begin with 0a.
        const FIRST: u8 = 0x06;
        let hash = blake3::hash(format!("{} {bridge}", self.alias()).as_bytes());
        let [a, b, c, d, e] = hash.as_bytes().first_chunk().copied().unwrap_or_default();
        MacAddress([FIRST, a, b, c, d, e])
    }
}

/// The bridge that the pool makes for a network.
pub fn own_bridge(network: u64) -> String {
    fitting("pnet", &network.to_string())
}

impl Link {
    /// Whether it is the pool's own work, or that of another pool here, and no part of the host's networks.
    pub fn is_of_pool(&self, ours: &Ours) -> bool {
        // One that was just made has no alias yet.
        let is_new = self.alias.is_empty() && self.name.starts_with("pnet") && self.is_bridge;
        self.alias == ours.alias() || is_new
    }

    /// Whether an IPv4 default route leads through it.
    pub fn has_ipv4_gateway(&self) -> bool {
        self.gateways.iter().any(IpAddr::is_ipv4)
    }

    /// Its addresses as the pool is told of them. What only this host can reach is left out.
    pub fn told_addresses(&self) -> impl Iterator<Item = HostAddress> {
        let v4 = self.addresses.iter().map(|(ip, prefix_len)| (IpAddr::V4(*ip), *prefix_len));
        let v6 = self.addresses_v6.iter().map(|(ip, prefix_len)| (IpAddr::V6(*ip), *prefix_len));
        let is_local = |ip: &IpAddr| match ip {
            IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
        };
        v4.chain(v6).filter(move |(ip, _)| !is_local(ip)).map(|(ip, prefix_len)| HostAddress {
            link: self.name.clone(),
            ip,
            prefix_len,
            mtu: self.mtu,
        })
    }

    /// Its routes, likewise.
    pub fn told_routes(&self) -> impl Iterator<Item = HostRoute> {
        let told =
            |route: &Route| HostRoute { link: self.name.clone(), to: route.to, prefix_len: route.prefix_len };
        self.routes.iter().map(told)
    }
}
