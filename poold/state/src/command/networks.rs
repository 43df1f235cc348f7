//! Commands for networks.

use super::{
    firewall::FirewallCommand,
    private_networks::{AutomaticSubnet, PrivateChange, PrivateCommand},
};
use crate::{
    form::is_default,
    state::{HostNetwork, Ipv6Mode, Neighbour, NetworkAddressing, NetworkLink},
};
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{Epoch, HostId, Ipv4Range, Ipv4Subnet, NetworkId, VmId};

/// A change to a network, or a host's report about networks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum NetworkCommand {
    /// Creates a network. Returns `Outcome::Network`.
    CreateNetwork(CreateNetwork),
    /// Deletes a network that no VM uses.
    DeleteNetwork { network: NetworkId },
    /// Changes a network's settings. Returns `Outcome::Network`.
    SetNetwork(SetNetwork),
    /// Reports a host's own addresses and routes, and the readiness of the pool's networks on that host.
    HostNetwork {
        host: HostId,
        /// The host's complete network report, which replaces its previous one.
        network: HostNetwork,
    },
    /// Reports that machines outside the pool use addresses of a VM that is about to boot. The VM is given other
    /// addresses.
    AddressInUse {
        vm: VmId,
        /// The epoch at which the VM is about to boot.
        epoch: Epoch,
        network: NetworkId,
        /// All machines outside the pool that the host found on the network, whether or not they use the VM's
        /// addresses.
        found: Vec<Neighbour>,
    },
    /// Creates a private network. Without addressing, it gets a free subnet and the settings in `automatic`.
    CreatePrivate { create: Box<CreateNetwork>, automatic: AutomaticSubnet, change: PrivateChange },
    /// Changes a private network, or converts a NAT network.
    SetPrivate { set: Box<SetNetwork>, change: PrivateChange },
    /// Places a router, or records a report about private networks.
    Private(Box<PrivateCommand>),
    /// Changes a firewall rule set.
    Firewall(Box<FirewallCommand>),
}

/// Content of [`NetworkCommand::SetNetwork`]. A field that is `None` is left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetNetwork {
    pub network: NetworkId,
    /// The network's new name.
    pub name: Option<String>,
    /// The bridge or VLAN to which the network is to be attached from now on.
    pub link: Option<NetworkLink>,
    /// The subnet from which the pool allocates addresses.
    pub subnet: Option<NewSubnet>,
    /// The default gateway announced to guests.
    pub gateway: Option<NewGateway>,
    /// The DNS servers announced to guests.
    pub dns: Option<Vec<Ipv4Addr>>,
    /// The range from which new NICs are assigned their IP addresses.
    #[serde(default, skip_serializing_if = "is_default")]
    pub range: Option<NewRange>,
    /// Address ranges that are never allocated to VMs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub excluded: Option<Vec<Ipv4Range>>,
    /// The network's IPv6 mode.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6: Option<Ipv6Mode>,
    /// Addresses that guests behind NAT may reach although isolation would block them. Setting this field also isolates
    /// a network that was not isolated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub open: Option<Vec<Ipv4Range>>,
}

impl SetNetwork {
    /// Returns a `SetNetwork` command for `network` that changes no setting.
    #[must_use]
    pub fn of(network: NetworkId) -> Self {
        Self {
            network,
            name: None,
            link: None,
            subnet: None,
            gateway: None,
            dns: None,
            range: None,
            excluded: None,
            ipv6: None,
            open: None,
        }
    }
}

/// A network's new address range for NICs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewRange {
    /// Allocate NIC addresses from the given range within the subnet.
    Of(Ipv4Range),
    /// Allocate NIC addresses from the network's whole subnet.
    Whole,
}

/// A network's new subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewSubnet {
    /// The pool allocates the guests' IP addresses from this subnet.
    Of(Ipv4Subnet),
    /// The pool allocates no addresses; the network has its own DHCP server.
    Nothing,
}

/// A network's new default gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewGateway {
    /// Announce this address to guests as their default gateway.
    At(Ipv4Addr),
    /// Guests are not given a default gateway.
    Nothing,
}

/// Content of [`NetworkCommand::CreateNetwork`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateNetwork {
    pub name: String,
    /// The network's link: a bridge, a VLAN or NAT.
    pub link: NetworkLink,
    /// Address allocation settings; `None` if the pool allocates no addresses.
    pub addressing: Option<NetworkAddressing>,
    /// The network's IPv6 mode.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6: Ipv6Mode,
}
