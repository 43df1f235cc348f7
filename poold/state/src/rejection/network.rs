//! Rejections concerning networks and NICs.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{Ipv4Range, Ipv4Subnet, settings::NetworkSetting};

/// The reason why a network or NIC configuration was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum NetworkRejection {
    /// The name is not a valid Linux interface name.
    #[error("`{name}` is not a valid name of a network interface")]
    BadInterface { name: String },
    /// The VLAN ID is out of range.
    #[error("VLAN ID {vlan} is out of range ({})", NetworkSetting::Vlan.range())]
    BadVlan { vlan: u16 },
    /// A NAT network assigns addresses, so it needs a subnet.
    #[error("a network behind NAT needs a subnet")]
    NatWithoutSubnet,
    /// The gateway must be a host address within the subnet.
    #[error("gateway {gateway} is not a host address in {subnet}")]
    GatewayOutside {
        gateway: Ipv4Addr,
        /// The network's subnet.
        subnet: Ipv4Subnet,
    },
    /// More name servers were given than fit into a DHCP reply.
    #[error("{count} DNS servers are too many; the limit is {max}")]
    TooManyDns { count: u64, max: u64 },
    /// Another network already uses the requested bridge, VLAN or other host link.
    #[error("network {network} already uses {link}")]
    LinkTaken {
        /// Name of the network that already uses the requested bridge, VLAN or other link.
        network: String,
        /// Description of the bridge, VLAN or other link that both networks would use.
        link: String,
    },
    /// VMs still have NICs on the network.
    #[error("vm {vm} uses network {network}")]
    InUse {
        network: String,
        /// Name of one of the VMs that use the network.
        vm: String,
    },
    /// All of the network's addresses are assigned.
    #[error("network {network} has no free address in {subnet}")]
    NoFreeAddress { network: String, subnet: Ipv4Subnet },
    /// The VM would exceed its limit of NICs.
    #[error("{count} network interfaces are too many; the limit is {max}")]
    #[serde(rename = "TooManyCards")]
    TooManyNics { count: u64, max: u64 },
    /// The subnet overlaps another network's, so hosts could not tell their guests apart.
    #[error("{subnet} overlaps with {taken}, the subnet of network {network}")]
    SubnetTaken {
        /// The subnet requested for the network.
        subnet: Ipv4Subnet,
        /// The existing subnet that the requested one overlaps.
        taken: Ipv4Subnet,
        /// Name of the network that already uses an overlapping subnet.
        network: String,
    },
    /// The subnet contains a host's address, so that host would route its own neighbours' traffic to the guests.
    #[error("{subnet} contains {address}, the address of host {host}")]
    SubnetOfHost {
        subnet: Ipv4Subnet,
        /// The host's address.
        address: Ipv4Addr,
        host: String,
    },
    /// The change would disconnect a running VM from the network.
    #[error("vm {vm} is running and would be disconnected from network {network}")]
    WouldCutOff {
        network: String,
        /// Name of one of the running VMs that would be disconnected.
        vm: String,
    },
    /// A network can't be changed to or from NAT, because only in a NAT network do the hosts themselves have an
    /// address.
    #[error("network {network} can't be changed to or from NAT")]
    #[serde(rename = "NatIsForGood")]
    NatIsPermanent { network: String },
    /// A gateway or DNS servers were given for a network on which the pool assigns no addresses, so it can't announce
    /// them.
    #[error(
        "the pool assigns no addresses on network {network}, so it can't announce a gateway or DNS servers"
    )]
    NoSubnet { network: String },
    /// The subnet overlaps a host's own networks or routes, which the host could then no longer reach.
    #[error("{subnet} overlaps with {taken} on host {host}")]
    SubnetInUse {
        subnet: Ipv4Subnet,
        /// The host's address, route or server that the subnet overlaps.
        taken: String,
        host: String,
    },
    /// An address range must lie within the network's subnet.
    #[error("{range} is not in {subnet}")]
    RangeOutside { range: Ipv4Range, subnet: Ipv4Subnet },
    /// The network would exceed its limit of excluded ranges.
    #[error("{count} excluded ranges are too many; the limit is {max}")]
    TooManyExclusions { count: u64, max: u64 },
    /// A host lacks the interface that the network needs.
    #[error("network {network} is missing at host {host}: {reason}")]
    Missing {
        network: String,
        host: String,
        /// The host's own explanation of why it can't provide the network, with a remedy.
        reason: String,
    },
    /// The request lists blocked addresses to open to guests, but the network has no NAT and therefore blocks none.
    #[error("only a NAT network has blocked addresses that can be opened")]
    OpenWithoutNat,
    /// The NAT network would exceed its limit on opened address ranges, which are exempt from blocking.
    #[error("{count} opened addresses and ranges are too many; the limit is {max}")]
    TooManyOpen { count: u64, max: u64 },
    #[error("{problem}")]
    BadOption { problem: String },
    #[error("only an admin may set the NIC option {option}")]
    NeedsAdmin { option: String },
    #[error("address {address} is not available: {cause}")]
    AddressUnavailable { address: String, cause: String },
    #[error("the fixed address of vm {vm} would no longer fit the network")]
    FixedAddress { vm: String },
    #[error("port {port} is used by {user}")]
    PortTaken { port: String, user: String },
    #[error("network {network}: {problem}")]
    BadPrivateSetting { network: String, problem: String },
    #[error("network {network} is the exit of network {private}")]
    IsExit { network: String, private: String },
    #[error("host {host} runs the router of a private network")]
    HostHasRouter { host: String },
    #[error("rule set {firewall}: {problem}")]
    BadRuleSet { firewall: String, problem: String },
    #[error("vm {vm} has rule set {firewall}")]
    RuleSetInUse { firewall: String, vm: String },
    #[error("vm {vm} runs in a process of an older release, which can't enforce NIC options or a firewall")]
    UnfilteredProcess { vm: String },
}

impl NetworkRejection {
    /// Returns the stable upper-case reason code.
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
            Self::TooManyNics { .. } => "TOO_MANY_CARDS",
            Self::SubnetTaken { .. } => "SUBNET_TAKEN",
            Self::SubnetOfHost { .. } => "SUBNET_OF_HOST",
            Self::WouldCutOff { .. } => "VM_RUNS_ON_NETWORK",
            Self::NatIsPermanent { .. } => "NAT_IS_FOR_GOOD",
            Self::NoSubnet { .. } => "NETWORK_WITHOUT_SUBNET",
            Self::SubnetInUse { .. } => "SUBNET_OF_HOST",
            Self::RangeOutside { .. } => "RANGE_OUTSIDE",
            Self::TooManyExclusions { .. } => "TOO_MANY_EXCLUSIONS",
            Self::Missing { .. } => "NETWORK_MISSING",
            Self::OpenWithoutNat => "OPEN_WITHOUT_NAT",
            Self::TooManyOpen { .. } => "TOO_MANY_OPEN",
            Self::BadOption { .. } => "BAD_NIC_OPTION",
            Self::NeedsAdmin { .. } => "PERMISSION_DENIED",
            Self::AddressUnavailable { .. } => "BAD_ADDRESS",
            Self::FixedAddress { .. } => "FIXED_ADDRESS",
            Self::PortTaken { .. } => "PORT_TAKEN",
            Self::BadPrivateSetting { .. } => "BAD_NETWORK_SETTING",
            Self::IsExit { .. } => "NETWORK_IN_USE",
            Self::HostHasRouter { .. } => "HOST_HAS_ROUTER",
            Self::BadRuleSet { .. } => "BAD_RULE_SET",
            Self::RuleSetInUse { .. } => "RULE_SET_IN_USE",
            Self::UnfilteredProcess { .. } => "PROCESS_TOO_OLD",
        }
    }

    /// Returns the class of the rejection.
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
            | Self::NatIsPermanent { .. }
            | Self::UnfilteredProcess { .. }
            | Self::RuleSetInUse { .. }
            | Self::HostHasRouter { .. }
            | Self::IsExit { .. }
            | Self::PortTaken { .. }
            | Self::FixedAddress { .. }
            | Self::NoSubnet { .. } => RejectionClass::Precondition,
            Self::NeedsAdmin { .. } => RejectionClass::Denied,
            _ => RejectionClass::Invalid,
        }
    }

    /// Returns the object that the rejection concerns; empty if that object does not exist yet.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::InUse { network, .. }
            | Self::NoFreeAddress { network, .. }
            | Self::SubnetTaken { network, .. }
            | Self::WouldCutOff { network, .. }
            | Self::NatIsPermanent { network }
            | Self::NoSubnet { network }
            | Self::LinkTaken { network, .. } => format!("network {network}"),
            Self::SubnetOfHost { host, .. } | Self::SubnetInUse { host, .. } | Self::Missing { host, .. } => {
                format!("host {host}")
            }
            Self::UnfilteredProcess { vm, .. } => format!("vm {vm}"),
            Self::RuleSetInUse { firewall, .. } => format!("firewall {firewall}"),
            Self::BadRuleSet { firewall, .. } => format!("firewall {firewall}"),
            Self::HostHasRouter { host, .. } => format!("host {host}"),
            Self::IsExit { network, .. } => format!("network {network}"),
            Self::BadPrivateSetting { network, .. } => format!("network {network}"),
            Self::PortTaken { port, .. } => format!("port {port}"),
            Self::FixedAddress { vm, .. } => format!("vm {vm}"),
            Self::AddressUnavailable { address, .. } => format!("address {address}"),
            _ => String::new(),
        }
    }

    /// Returns the remedy, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::BadInterface { .. } => {
                "use a name that `ip link` shows: 1 to 15 characters of a-z A-Z 0-9 . _ -".into()
            }
            Self::BadVlan { .. } => format!("choose a VLAN ID from {}", NetworkSetting::Vlan.range()),
            Self::NatWithoutSubnet => "add a subnet, for example `--nat 10.7.0.0/24`".into(),
            Self::GatewayOutside { .. } => "choose a gateway in the subnet".into(),
            Self::TooManyDns { max, .. } => format!("give at most {max}"),
            Self::LinkTaken { network, .. } => format!("use that network: `poolctl net show {network}`"),
            Self::InUse { vm, network } => {
                format!("remove it from that VM first: `poolctl vm set {vm} --remove-net {network}`")
            }
            Self::NoFreeAddress { network, .. } => {
                format!(
                    "delete VMs that are not needed, or give it more with `poolctl net set {network} --range`"
                )
            }
            Self::RangeOutside { .. } => "choose addresses of the subnet".into(),
            Self::TooManyExclusions { max, .. } => format!("give at most {max}, or a smaller --range"),
            Self::Missing { network, .. } => {
                format!("`poolctl net show {network}` shows its state on each host")
            }
            Self::OpenWithoutNat => "leave out `--open`".into(),
            Self::BadOption { .. } => "see the options in `poolctl vm set --help`".into(),
            Self::NeedsAdmin { .. } => "ask an admin of the pool to do it".into(),
            Self::AddressUnavailable { .. } => "choose another address".into(),
            Self::FixedAddress { vm, .. } => {
                format!("release it first: `poolctl vm set {vm} --nic NIC,ip=auto`")
            }
            Self::PortTaken { .. } => "choose another port".into(),
            Self::BadPrivateSetting { .. } => "see `poolctl net create --help`".into(),
            Self::IsExit { private, .. } => {
                format!("change that first: `poolctl net set {private} --exit host`")
            }
            Self::HostHasRouter { host, .. } => format!("drain it first: `poolctl host drain {host}`"),
            Self::BadRuleSet { .. } => "`poolctl firewall list` shows the rule sets".into(),
            Self::RuleSetInUse { firewall, vm, .. } => format!(
                "detach it with `poolctl vm set {vm} --firewall`, or `poolctl firewall set {firewall} --selector none`"
            ),
            Self::UnfilteredProcess { vm, .. } => {
                format!("migrate it with `poolctl vm migrate {vm}`, or stop and start it")
            }
            Self::TooManyOpen { max, .. } => format!("give at most {max}; a range FIRST-LAST counts as one"),
            Self::TooManyNics { max, .. } => format!("give at most {max}"),
            Self::SubnetTaken { network, .. } => {
                format!("choose another subnet, or use that network: `poolctl net show {network}`")
            }
            Self::SubnetOfHost { .. } | Self::SubnetInUse { .. } => {
                "choose a subnet without addresses of hosts, for example 10.77.0.0/24".into()
            }
            Self::WouldCutOff { vm, .. } => format!("stop the VM first: `poolctl vm stop {vm}`"),
            Self::NatIsPermanent { .. } => "create another network with `poolctl net create`".into(),
            Self::NoSubnet { .. } => {
                "add a subnet, or configure the gateway and DNS servers in the network's own DHCP server"
                    .into()
            }
        }
    }
}
