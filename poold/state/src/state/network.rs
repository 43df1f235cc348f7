//! Networks that VMs are on.

use crate::{form::is_default, limits::INTERFACE_BYTES_MAX};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};
use types::{Ipv4Range, Ipv4Subnet, MacAddress, NetworkId};

/// A network: the same on every host of the pool, so that a VM keeps its place in it wherever it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Index of the entry that created it.
    pub id: NetworkId,
    /// Unique among networks.
    pub name: String,
    /// What carries its frames at each host.
    pub link: NetworkLink,
    /// Addresses that the pool gives; none where the network has its own DHCP server.
    pub addressing: Option<NetworkAddressing>,
    /// Unix time of the last change of `addressing`: a guest that booted before has what it was told then. 0: it was never changed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub told_ms: u64,
    /// What guests have of IPv6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6: Ipv6Mode,
    /// Addresses that machines outside the pool were found to have, the latest last. No VM gets one while there are others.
    #[serde(default, skip_serializing_if = "is_default")]
    pub neighbours: Vec<Neighbour>,
    /// Unix time of its creation; 0: not noted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
}

/// What guests have of IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Ipv6Mode {
    /// What the LAN gives: its router's advertisements and SLAAC.
    #[default]
    Lan,
    /// Nothing.
    Off,
}

impl Ipv6Mode {
    /// The word that operators see and write.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lan => "lan",
            Self::Off => "off",
        }
    }
}

/// A machine outside the pool that answered for an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbour {
    /// The address.
    pub ip: Ipv4Addr,
    /// Who has it.
    pub mac: MacAddress,
}

/// What carries the frames of a network at each host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkLink {
    /// A bridge that every host has already.
    Bridge {
        /// Its name.
        bridge: String,
    },
    /// A bridge of the pool's own over a VLAN of a network interface that every host has.
    Vlan {
        /// The interface.
        uplink: String,
        /// The tag.
        vlan: u16,
    },
    /// A bridge of the pool's own at each host, with the gateway on it, behind the host's address: for a lab. It reaches out
    /// and not from host to host.
    Nat,
}

/// The addresses of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAddressing {
    /// All of them.
    pub subnet: Ipv4Subnet,
    /// The way out, if there is one.
    pub gateway: Option<Ipv4Addr>,
    /// Name servers. Behind NAT, none means those of the VM's host.
    pub dns: Vec<Ipv4Addr>,
    /// Where addresses of new network interfaces come from; none: from the whole subnet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub range: Option<Ipv4Range>,
    /// What no VM gets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub excluded: Vec<Ipv4Range>,
    /// Behind NAT: the blocked addresses that guests may reach all the same. None: the network was created before feature level 6, and
    /// its guests reach the pool's hosts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub open: Option<Vec<Ipv4Range>>,
}

impl NetworkAddressing {
    /// A whole subnet without a way out.
    #[must_use]
    pub fn of(subnet: Ipv4Subnet) -> Self {
        Self { subnet, gateway: None, dns: Vec::new(), range: None, excluded: Vec::new(), open: None }
    }

    /// What a guest is told besides its address.
    #[must_use]
    pub fn told(&self) -> (Ipv4Subnet, Option<Ipv4Addr>, &[Ipv4Addr]) {
        (self.subnet, self.gateway, &self.dns)
    }
}

/// Where a host is in networks of its own, and how it serves those of the pool, as it reports itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostNetwork {
    /// Its addresses, with their subnets.
    pub addresses: Vec<HostAddress>,
    /// What it reaches by routes of its own, default routes not counted.
    pub routes: Vec<HostRoute>,
    /// Its ways out.
    pub gateways: Vec<IpAddr>,
    /// Its name servers.
    pub dns: Vec<IpAddr>,
    /// Networks of the pool that don't work there as they should.
    pub unready: BTreeMap<NetworkId, Unready>,
    /// The largest packet in bytes that each network of the pool carries there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mtus: BTreeMap<NetworkId, u32>,
}

/// An address of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostAddress {
    /// The network interface that has it.
    pub link: String,
    /// The address.
    pub ip: IpAddr,
    /// Leading bits that all addresses of its subnet share.
    pub prefix_len: u8,
    /// Largest packet of the interface in bytes.
    pub mtu: u32,
}

/// A route of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRoute {
    /// The network interface that it goes by.
    pub link: String,
    /// Where it leads.
    pub to: Ipv4Addr,
    /// Leading bits that all these addresses share.
    pub prefix_len: u8,
}

/// Why a network of the pool is not ready at a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unready {
    /// How bad it is.
    pub fault: NetworkFault,
    /// Cause and remedy.
    pub reason: String,
}

/// How badly a network works at a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NetworkFault {
    /// It is there, but VMs may reach nobody: they come to other hosts first.
    Degraded,
    /// No VM with an interface on it comes here.
    Missing,
}

impl NetworkFault {
    /// The word that operators see.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Degraded => "degraded",
            Self::Missing => "missing",
        }
    }
}

/// Whether something can be the name of a host's network interface.
#[must_use]
pub fn is_interface_name(name: &str) -> bool {
    let is_fine = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=INTERFACE_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_fine)
        && !name.starts_with(['.', '-'])
}

impl NetworkLink {
    /// The word that operators see.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Bridge { .. } => "bridge",
            Self::Vlan { .. } => "vlan",
            Self::Nat => "nat",
        }
    }
}
