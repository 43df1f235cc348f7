//! Why a change of networks or cards was refused.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{Ipv4Range, Ipv4Subnet};

/// A network or a card can't be as it was asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum NetworkRejection {
    /// The kernel takes no such name for an interface.
    #[error("`{name}` is not a valid name of a network interface")]
    BadInterface {
        /// As given.
        name: String,
    },
    /// No such tag.
    #[error("VLAN ID {vlan} is out of range (1 to 4094)")]
    BadVlan {
        /// As given.
        vlan: u16,
    },
    /// NAT gives addresses, so it needs some.
    #[error("a network behind NAT needs a subnet")]
    NatWithoutSubnet,
    /// The gateway must be reachable without a gateway.
    #[error("gateway {gateway} is not a host address in {subnet}")]
    GatewayOutside {
        /// As given.
        gateway: Ipv4Addr,
        /// Where it should be.
        subnet: Ipv4Subnet,
    },
    /// More name servers than fit into an answer of DHCP.
    #[error("{count} DNS servers are too many; the limit is {max}")]
    TooManyDns {
        /// As given.
        count: u64,
        /// The limit.
        max: u64,
    },
    /// Another network is carried by the same.
    #[error("network {network} already uses {link}")]
    LinkTaken {
        /// Which.
        network: String,
        /// By what it is carried.
        link: String,
    },
    /// VMs have cards on it.
    #[error("vm {vm} uses network {network}")]
    InUse {
        /// Which.
        network: String,
        /// One of them.
        vm: String,
    },
    /// All addresses are given away.
    #[error("network {network} has no free address in {subnet}")]
    NoFreeAddress {
        /// Which.
        network: String,
        /// Its subnet.
        subnet: Ipv4Subnet,
    },
    /// More cards than a VM may have.
    #[error("{count} network interfaces are too many; the limit is {max}")]
    TooManyCards {
        /// As given.
        count: u64,
        /// The limit.
        max: u64,
    },
    /// Hosts could not tell the guests of the two apart.
    #[error("{subnet} overlaps with {taken}, the subnet of network {network}")]
    SubnetTaken {
        /// As given.
        subnet: Ipv4Subnet,
        /// The other network's.
        taken: Ipv4Subnet,
        /// Which.
        network: String,
    },
    /// The host would look for its own neighbours among the guests.
    #[error("{subnet} contains {address}, the address of host {host}")]
    SubnetOfHost {
        /// As given.
        subnet: Ipv4Subnet,
        /// The address.
        address: Ipv4Addr,
        /// Whose.
        host: String,
    },
    /// A VM that runs on it would notice.
    #[error("vm {vm} is running and would be disconnected from network {network}")]
    WouldCutOff {
        /// The network.
        network: String,
        /// One of them.
        vm: String,
    },
    /// Hosts are a part of a network behind NAT, and of no other.
    #[error("network {network} can't be changed to or from NAT")]
    NatIsForGood {
        /// The network.
        network: String,
    },
    /// Only who gives addresses tells of gateways and name servers.
    #[error(
        "the pool assigns no addresses on network {network}, so it can't announce a gateway or DNS servers"
    )]
    NoSubnet {
        /// The network.
        network: String,
    },
    /// A host could not reach its own neighbours, or what is behind them.
    #[error("{subnet} overlaps with {taken} on host {host}")]
    SubnetInUse {
        /// As given.
        subnet: Ipv4Subnet,
        /// What the host has or needs.
        taken: String,
        /// Which.
        host: String,
    },
    /// Addresses can only be given out of the subnet.
    #[error("{range} is not in {subnet}")]
    RangeOutside {
        /// As given.
        range: Ipv4Range,
        /// Where it should be.
        subnet: Ipv4Subnet,
    },
    /// More exclusions than a network may have.
    #[error("{count} excluded ranges are too many; the limit is {max}")]
    TooManyExclusions {
        /// As given.
        count: u64,
        /// The limit.
        max: u64,
    },
    /// A host lacks what carries the network.
    #[error("network {network} is missing at host {host}: {reason}")]
    Missing {
        /// The network.
        network: String,
        /// The host.
        host: String,
        /// Cause and remedy.
        reason: String,
    },
    /// Only NAT networks have blocked addresses.
    #[error("only a NAT network has blocked addresses that can be opened")]
    OpenWithoutNat,
    /// More opened ranges than a network may have.
    #[error("{count} opened addresses and ranges are too many; the limit is {max}")]
    TooManyOpen {
        /// As given.
        count: u64,
        /// The limit.
        max: u64,
    },
}

impl NetworkRejection {
    /// A stable code for programs.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::BadInterface { .. } => "BAD_INTERFACE",
            Self::BadVlan { .. } => "BAD_VLAN",
            Self::NatWithoutSubnet => "NAT_WITHOUT_SUBNET",
            Self::GatewayOutside { .. } => "GATEWAY_OUTSIDE",
            Self::TooManyDns { .. } => "TOO_MANY_DNS",
            Self::LinkTaken { .. } => "LINK_TAKEN",
            Self::InUse { .. } => "NETWORK_IN_USE",
            Self::NoFreeAddress { .. } => "NO_FREE_ADDRESS",
            Self::TooManyCards { .. } => "TOO_MANY_CARDS",
            Self::SubnetTaken { .. } => "SUBNET_TAKEN",
            Self::SubnetOfHost { .. } => "SUBNET_OF_HOST",
            Self::WouldCutOff { .. } => "VM_RUNS_ON_NETWORK",
            Self::NatIsForGood { .. } => "NAT_IS_FOR_GOOD",
            Self::NoSubnet { .. } => "NETWORK_WITHOUT_SUBNET",
            Self::SubnetInUse { .. } => "SUBNET_OF_HOST",
            Self::RangeOutside { .. } => "RANGE_OUTSIDE",
            Self::TooManyExclusions { .. } => "TOO_MANY_EXCLUSIONS",
            Self::Missing { .. } => "NETWORK_MISSING",
            Self::OpenWithoutNat => "OPEN_WITHOUT_NAT",
            Self::TooManyOpen { .. } => "TOO_MANY_OPEN",
        }
    }

    /// What kind of refusal it is.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::InUse { .. }
            | Self::NoFreeAddress { .. }
            | Self::LinkTaken { .. }
            | Self::SubnetTaken { .. }
            | Self::SubnetOfHost { .. }
            | Self::SubnetInUse { .. }
            | Self::Missing { .. }
            | Self::WouldCutOff { .. }
            | Self::NatIsForGood { .. }
            | Self::NoSubnet { .. } => RejectionClass::Precondition,
            _ => RejectionClass::Invalid,
        }
    }

    /// The object that it is about; empty when that is not there yet.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::InUse { network, .. }
            | Self::NoFreeAddress { network, .. }
            | Self::SubnetTaken { network, .. }
            | Self::WouldCutOff { network, .. }
            | Self::NatIsForGood { network }
            | Self::NoSubnet { network }
            | Self::LinkTaken { network, .. } => format!("network {network}"),
            Self::SubnetOfHost { host, .. } | Self::SubnetInUse { host, .. } | Self::Missing { host, .. } => {
                format!("host {host}")
            }
            _ => String::new(),
        }
    }

    /// What to do next.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::BadInterface { .. } => {
                "use a name that `ip link` shows: 1 to 15 characters of a-z A-Z 0-9 . _ -".into()
            }
            Self::BadVlan { .. } => "choose a VLAN ID from 1 to 4094".into(),
            Self::NatWithoutSubnet => "add a subnet, for example `--nat 10.7.0.0/24`".into(),
            Self::GatewayOutside { .. } => "choose a gateway in the subnet".into(),
            Self::TooManyDns { max, .. } => format!("give at most {max}"),
            Self::LinkTaken { network, .. } => format!("use that network: `poolctl net show {network}`"),
            Self::InUse { vm, network } => {
                format!("take it out of that VM first: `poolctl vm set {vm} --remove-net {network}`")
            }
            Self::NoFreeAddress { network, .. } => {
                format!(
                    "delete VMs that are not needed, or give it more with `poolctl net set {network} --range`"
                )
            }
            Self::RangeOutside { .. } => "choose addresses of the subnet".into(),
            Self::TooManyExclusions { max, .. } => format!("give at most {max}, or a smaller --range"),
            Self::Missing { network, .. } => format!("`poolctl net show {network}` lists what hosts lack"),
            Self::OpenWithoutNat => "leave out `--open`".into(),
            Self::TooManyOpen { max, .. } => format!("give at most {max}; a range FIRST-LAST counts as one"),
            Self::TooManyCards { max, .. } => format!("give at most {max}"),
            Self::SubnetTaken { network, .. } => {
                format!("choose another subnet, or use that network: `poolctl net show {network}`")
            }
            Self::SubnetOfHost { .. } | Self::SubnetInUse { .. } => {
                "choose a subnet without addresses of hosts, for example 10.77.0.0/24".into()
            }
            Self::WouldCutOff { vm, .. } => format!("stop the VM first: `poolctl vm stop {vm}`"),
            Self::NatIsForGood { .. } => "create another network with `poolctl net create`".into(),
            Self::NoSubnet { .. } => {
                "add a subnet, or configure the gateway and DNS servers in the network's own DHCP server"
                    .into()
            }
        }
    }
}
