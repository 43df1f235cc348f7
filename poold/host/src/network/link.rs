//! Plain data types that describe this host's network links.

use super::link_name::interface_name;
use pool_state::state::{HostAddress, HostRoute};
use proto::{HostId, Ipv4Subnet, MacAddress, NetworkId};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A network link as reported by the kernel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Link {
    /// The kernel's interface index (`ifindex`).
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// MAC address, if the link has an Ethernet-style one.
    pub mac: Option<MacAddress>,
    /// MTU in bytes.
    pub mtu: u32,
    /// Whether the link is a bridge.
    pub is_bridge: bool,
    /// Whether the link is a tun or tap device.
    pub is_tap: bool,
    /// Interface index of the bridge or bond that this link is a port of.
    pub master: Option<u32>,
    /// Interface alias, by which the pool marks its own links.
    pub alias: String,
    /// Whether the link is administratively up.
    pub is_up: bool,
    /// Whether the link has carrier.
    pub has_carrier: bool,
    /// The link's IPv4 addresses with their prefix lengths.
    pub addresses: Vec<(Ipv4Addr, u8)>,
    /// The link's IPv6 addresses with their prefix lengths, except temporary ones.
    pub addresses_v6: Vec<(Ipv6Addr, u8)>,
    /// IPv4 routes through the link, other than connected and default routes.
    pub routes: Vec<Route>,
    /// Gateways of the default routes through the link.
    pub gateways: Vec<IpAddr>,
    /// Parent link and tag, if the link is a VLAN interface.
    pub vlan: Option<Vlan>,
    /// Whether the host's IPv6 stack is enabled on the link.
    pub has_ipv6: bool,
    /// Whether `rp_filter` and `arp_ignore` are set, so that a link without an address accepts no IPv4 packets for the
    /// host.
    pub filters_ipv4: bool,
    /// Whether it is a bridge with VLAN filtering.
    pub filters_vlans: bool,
}

/// The destination of an IPv4 route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// Network address of the destination.
    pub to: Ipv4Addr,
    /// Prefix length of the route's destination network.
    pub prefix_len: u8,
}

impl Route {
    /// Routes with a shorter prefix count as default routes, since VPN tunnels replace the default route with two /1
    /// routes.
    pub const PREFIX_MIN: u8 = 8;
}

/// The parent link and tag of a VLAN interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vlan {
    /// Interface index of the VLAN's parent interface.
    pub uplink: u32,
    /// The 802.1Q VLAN ID.
    pub tag: u16,
}

/// The pool and host whose links this daemon manages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkOwner {
    pub pool_id: String,
    pub host: HostId,
}

impl LinkOwner {
    /// Returns the interface alias that marks a network link as created by this host of this pool.
    pub fn alias(&self) -> String {
        format!("pool {} {}", self.pool_id, self.host)
    }

    /// Returns the MAC address of a NAT bridge. It is the same on all hosts, because a guest keeps its ARP cache when it
    /// migrates.
    pub fn gateway_address(&self, bridge: &str) -> MacAddress {
        Self { host: HostId(0), ..self.clone() }.bridge_address(bridge)
    }

    /// Returns the MAC address of a pool-created bridge, which is deterministic and never collides with a VM's.
    pub fn bridge_address(&self, bridge: &str) -> MacAddress {
        // First byte of a bridge's MAC address: locally administered, and different from the 0x0a that VM addresses
        // begin with.
        const FIRST: u8 = 0x06;
        let hash = blake3::hash(format!("{} {bridge}", self.alias()).as_bytes());
        let [a, b, c, d, e] = hash.as_bytes().first_chunk().copied().unwrap_or_default();
        MacAddress([FIRST, a, b, c, d, e])
    }
}

/// Returns the name of the bridge that the pool creates for a network.
pub fn own_bridge(network: u64) -> String {
    interface_name("pnet", &network.to_string())
}

impl Link {
    /// Returns whether this port of a bridge leads to a guest or a router, and not to other hosts.
    pub fn is_endpoint(&self) -> bool {
        self.is_tap || self.alias.ends_with(ROUTER_MARK)
    }

    /// Returns whether the pool created this link, as opposed to it being part of the host's own networks.
    pub fn is_of_pool(&self, ours: &LinkOwner) -> bool {
        // A bridge that the pool has just created has no alias yet, so recognize it by its name prefix.
        let is_new = self.alias.is_empty() && self.name.starts_with("pnet") && self.is_bridge;
        is_new
            || self
                .alias
                .strip_prefix(&ours.alias())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    }

    /// Returns whether an IPv4 default route uses this link.
    pub fn has_ipv4_gateway(&self) -> bool {
        self.gateways.iter().any(IpAddr::is_ipv4)
    }

    /// Returns the link's addresses as reported to the pool, without loopback and link-local ones.
    pub fn reported_addresses(&self) -> impl Iterator<Item = HostAddress> {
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

    /// Returns the link's routes as reported to the pool.
    pub fn reported_routes(&self) -> impl Iterator<Item = HostRoute> {
        let description =
            |route: &Route| HostRoute { link: self.name.clone(), to: route.to, prefix_len: route.prefix_len };
        self.routes.iter().map(description)
    }
}

/// Ends the alias of the host's side of a router's interface.
pub const ROUTER_MARK: &str = " router";

/// The link between a router and its host, for `--exit host`. It is set up like a NAT network with one guest.
#[derive(Debug, Clone, Copy)]
pub struct Transit {
    pub id: NetworkId,
    pub subnet: Ipv4Subnet,
    pub host: Ipv4Addr,
    pub router: Ipv4Addr,
}

impl Transit {
    /// Sets its ID apart from those of networks, which are indexes of the Raft log.
    const ID_FLAG: u64 = 1 << 63;

    pub fn new(network: NetworkId, vni: u32) -> Self {
        let [host, router] = [1, 2]
            .map(|number| Ipv4Addr::from_bits(Ipv4Addr::new(169, 254, 100, 0).to_bits() + 4 * vni + number));
        Self {
            id: NetworkId(network.0 | Self::ID_FLAG),
            subnet: Ipv4Subnet::of(host, 30).expect("30 is a prefix length"),
            host,
            router,
        }
    }

    /// Maps the ID of a transit link to that of its network, and any other ID to itself.
    pub fn network_of(id: NetworkId) -> NetworkId {
        NetworkId(id.0 & !Self::ID_FLAG)
    }
}
