//! VM networks, and each host's view of them.

use crate::{form::is_default, limits::INTERFACE_BYTES_MAX};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};
use types::{Ipv4Range, Ipv4Subnet, MacAddress, NetworkId};

/// A VM network. It is identical on every host, so that a VM keeps its connectivity wherever it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Log index of the entry that created the network.
    pub id: NetworkId,
    /// Name, unique among networks.
    pub name: String,
    /// The link that carries the network's frames on each host.
    pub link: NetworkLink,
    /// Address assignment by the pool; `None` if the network has its own DHCP server.
    pub addressing: Option<NetworkAddressing>,
    /// Unix time of the last change to `addressing`, or 0 if it never changed. A guest that booted earlier still has
    /// the old settings.
    #[serde(rename = "told_ms", default, skip_serializing_if = "is_default")]
    pub notified_ms: u64,
    /// IPv6 connectivity of the guests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6: Ipv6Mode,
    /// Addresses found in use by machines outside the pool, newest last. They are not assigned to VMs while other
    /// addresses are free.
    #[serde(default, skip_serializing_if = "is_default")]
    pub neighbours: Vec<Neighbour>,
    /// Unix time of the network's creation; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
}

/// The IPv6 connectivity of a network's guests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Ipv6Mode {
    /// Guests configure IPv6 by SLAAC, from the LAN's router advertisements.
    #[default]
    Lan,
    /// IPv6 is disabled.
    Off,
}

impl Ipv6Mode {
    /// Returns the mode's name as operators read and type it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lan => "lan",
            Self::Off => "off",
        }
    }
}

/// A machine outside the pool that was found to use an address of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbour {
    pub ip: Ipv4Addr,
    /// MAC address of the outside machine that uses `ip`.
    pub mac: MacAddress,
}

/// The link that carries a network's frames on each host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkLink {
    /// An existing bridge that every host has.
    Bridge {
        /// Name of the bridge.
        bridge: String,
    },
    /// A bridge that the pool creates on a VLAN of an interface that every host has.
    Vlan {
        /// Name of the host interface that carries the VLAN.
        uplink: String,
        /// The 802.1Q VLAN ID on the uplink.
        vlan: u16,
    },
    /// A bridge that the pool creates on each host, with the gateway on it and NAT to the host's address. Meant for
    /// labs: guests can connect outwards, but not to guests on other hosts.
    Nat,
    /// A VXLAN over all hosts.
    Private,
}

/// The IPv4 configuration of a network whose addresses the pool assigns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAddressing {
    /// The network's subnet.
    pub subnet: Ipv4Subnet,
    /// The default gateway, if any.
    pub gateway: Option<Ipv4Addr>,
    /// Name servers. On a NAT network, an empty list means those of the VM's host.
    pub dns: Vec<Ipv4Addr>,
    /// Range from which new NICs get their addresses; `None` for the whole subnet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub range: Option<Ipv4Range>,
    /// Address ranges that are never assigned to VMs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub excluded: Vec<Ipv4Range>,
    /// On a NAT network, the otherwise blocked addresses that guests may reach. `None` if the network was created
    /// before feature level 6; its guests can then reach the pool's hosts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub open: Option<Vec<Ipv4Range>>,
}

impl NetworkAddressing {
    /// Returns addressing settings that allocate from the whole subnet and have no gateway.
    #[must_use]
    pub fn of(subnet: Ipv4Subnet) -> Self {
        Self { subnet, gateway: None, dns: Vec::new(), range: None, excluded: Vec::new(), open: None }
    }

    /// Returns the settings that DHCP gives a guest besides its address.
    #[must_use]
    pub fn dhcp_options(&self) -> (Ipv4Subnet, Option<Ipv4Addr>, &[Ipv4Addr]) {
        (self.subnet, self.gateway, &self.dns)
    }
}

/// A host's report of its own network configuration and of its readiness for the pool's networks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostNetwork {
    /// The host's addresses, with their subnets.
    pub addresses: Vec<HostAddress>,
    /// The host's routes, excluding default routes.
    pub routes: Vec<HostRoute>,
    /// The host's default gateways.
    pub gateways: Vec<IpAddr>,
    /// The host's name servers.
    pub dns: Vec<IpAddr>,
    /// The pool's networks that are missing or degraded on the host.
    pub unready: BTreeMap<NetworkId, Unready>,
    /// MTU in bytes of each of the pool's networks on the host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mtus: BTreeMap<NetworkId, u32>,
}

/// An IP address configured on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostAddress {
    /// Name of the network interface on which the address is configured.
    pub link: String,
    pub ip: IpAddr,
    /// Prefix length of the address's subnet.
    pub prefix_len: u8,
    /// MTU of the interface in bytes.
    pub mtu: u32,
}

/// An entry of a host's routing table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRoute {
    /// The route's outgoing interface.
    pub link: String,
    /// The route's destination network.
    pub to: Ipv4Addr,
    /// Prefix length of the destination network.
    pub prefix_len: u8,
}

/// The reason why one of the pool's networks is not ready on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unready {
    /// Severity of the fault.
    pub fault: NetworkFault,
    /// Cause of the network fault and its remedy, as reported by the host.
    pub reason: String,
}

/// The severity of a network's fault on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NetworkFault {
    /// The network exists but may have no connectivity; placement prefers other hosts.
    Degraded,
    /// The network is missing; no VM with a NIC on it is placed on the host.
    Missing,
}

impl NetworkFault {
    /// Returns the name of this network fault as shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Degraded => "degraded",
            Self::Missing => "missing",
        }
    }
}

/// Returns whether `name` is a valid name for a host's network interface.
#[must_use]
pub fn is_interface_name(name: &str) -> bool {
    let is_fine = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=INTERFACE_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_fine)
        && !name.starts_with(['.', '-'])
}

impl NetworkLink {
    /// Returns whether machines outside the pool share the link.
    #[must_use]
    pub fn is_lan(&self) -> bool {
        matches!(self, Self::Bridge { .. } | Self::Vlan { .. })
    }

    /// Returns the link type's name as shown to operators.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Bridge { .. } => "bridge",
            Self::Vlan { .. } => "vlan",
            Self::Nat => "nat",
            Self::Private => "private",
        }
    }
}
