//! Private networks, their routers, and the hosts' WireGuard tunnels.

use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{HostId, Ipv4Subnet, NetworkId, labels::Labels, traffic::IpPrefix};

/// UDP ports of WireGuard and of unencrypted VXLAN.
pub const WIREGUARD_PORT: u16 = 7444;
pub const VXLAN_PORT: u16 = 7445;
/// Bytes that VXLAN and WireGuard each add to a packet, over IPv4.
pub const VXLAN_BYTES: u32 = 50;
pub const WIREGUARD_BYTES: u32 = 60;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateNetwork {
    /// The VXLAN ID: the lowest that was free, from 1.
    pub vni: u32,
    pub plain: bool,
    pub mtu: u32,
    pub exit: Exit,
    pub preferred_host: Option<HostId>,
    pub ipv6_prefix: Option<IpPrefix>,
    /// Whether the exit network routes the IPv6 prefix to the router.
    pub routes_ipv6: bool,
    /// The scope of its creator. If it is empty, all roles may use the network.
    pub owner: Labels,
    pub router: Router,
    /// The exit address that an ARP probe has found free for this MAC address. A move then needs no probe.
    pub probed: Option<(Ipv4Addr, types::MacAddress)>,
}

/// The way from a private network to the outside.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    #[default]
    Host,
    None,
    Lan {
        network: NetworkId,
        ip: Ipv4Addr,
        subnet: Ipv4Subnet,
        gateway: Option<Ipv4Addr>,
    },
}

impl Exit {
    /// Returns the exit network, and the router's address on it.
    #[must_use]
    pub fn lan(self) -> Option<(NetworkId, Ipv4Addr)> {
        if let Self::Lan { network, ip, .. } = self { Some((network, ip)) } else { None }
    }
}

/// The placement of a router. It changes host only after the old host has released it or has lost its lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    pub host: Option<HostId>,
    /// Rises with each placement, so that late reports are ignored.
    pub epoch: u64,
    /// The target of a move, which is never cancelled.
    pub next: Option<HostId>,
    /// The host's report at this epoch, with the problem if there is one.
    pub is_reported: bool,
    pub problem: Option<String>,
}

/// A host's end of the WireGuard tunnels. Its private key exists only in its kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    pub public_key: [u8; 32],
    /// The address inside the tunnels, which only the overlay's namespace sees.
    pub address: Ipv4Addr,
}
