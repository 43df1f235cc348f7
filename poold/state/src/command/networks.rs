//! Networks.

use crate::{
    form::is_default,
    state::{HostNetwork, Ipv6Mode, Neighbour, NetworkAddressing, NetworkLink},
};
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{Epoch, HostId, Ipv4Range, Ipv4Subnet, NetworkId, VmId};

/// A change of networks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum NetworkCommand {
    /// Creates a network. → `Outcome::Network`
    CreateNetwork(CreateNetwork),
    /// Deletes a network that no VM is on.
    DeleteNetwork {
        /// The network.
        network: NetworkId,
    },
    /// Changes a network. → `Outcome::Network`
    SetNetwork(SetNetwork),
    /// Report: where a host is in networks, and how it serves those of the pool.
    HostNetwork {
        /// The host.
        host: HostId,
        /// All of it.
        network: HostNetwork,
    },
    /// Report: machines outside the pool have addresses of a VM that is about to boot. It gets others.
    AddressInUse {
        /// The VM.
        vm: VmId,
        /// Its epoch.
        epoch: Epoch,
        /// The network.
        network: NetworkId,
        /// What was found, other addresses of the network included.
        found: Vec<Neighbour>,
    },
}

impl NetworkCommand {
    /// Whether it has a field that came with [`Feature::NatIsolation`](crate::features::Feature::NatIsolation).
    #[must_use]
    pub fn needs_nat_isolation(&self) -> bool {
        match self {
            Self::CreateNetwork(create) => create.addressing.as_ref().is_some_and(|it| it.open.is_some()),
            Self::SetNetwork(set) => set.open.is_some(),
            Self::HostNetwork { network, .. } => !network.mtus.is_empty(),
            Self::DeleteNetwork { .. } | Self::AddressInUse { .. } => false,
        }
    }
}

/// Content of [`NetworkCommand::SetNetwork`]. What is not named stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetNetwork {
    /// The network.
    pub network: NetworkId,
    /// Its new name.
    pub name: Option<String>,
    /// What carries it from now on.
    pub link: Option<NetworkLink>,
    /// The addresses that the pool gives.
    pub subnet: Option<NewSubnet>,
    /// The way out.
    pub gateway: Option<NewGateway>,
    /// Name servers.
    pub dns: Option<Vec<Ipv4Addr>>,
    /// Where the addresses of new interfaces come from.
    #[serde(default, skip_serializing_if = "is_default")]
    pub range: Option<NewRange>,
    /// What no VM gets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub excluded: Option<Vec<Ipv4Range>>,
    /// What guests have of IPv6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6: Option<Ipv6Mode>,
    /// The blocked addresses that guests behind NAT may reach. It also isolates a network that was not isolated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub open: Option<Vec<Ipv4Range>>,
}

impl SetNetwork {
    /// A change of nothing yet.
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

/// Where addresses come from now on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewRange {
    /// From this part of the subnet.
    Of(Ipv4Range),
    /// From all of it.
    Whole,
}

/// Which addresses the pool gives from now on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewSubnet {
    /// Those of this subnet.
    Of(Ipv4Subnet),
    /// None: the network has a DHCP server of its own.
    Nothing,
}

/// Which way out VMs are told of from now on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewGateway {
    /// This one.
    At(Ipv4Addr),
    /// None.
    Nothing,
}

/// Content of [`NetworkCommand::CreateNetwork`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateNetwork {
    /// Name.
    pub name: String,
    /// What carries it.
    pub link: NetworkLink,
    /// Addresses that the pool gives.
    pub addressing: Option<NetworkAddressing>,
    /// What guests have of IPv6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6: Ipv6Mode,
}

impl CreateNetwork {
    /// Whether it says what hosts of the first release can't read.
    #[must_use]
    pub fn is_of_today(&self) -> bool {
        let has_ranges =
            |addressing: &NetworkAddressing| addressing.range.is_some() || !addressing.excluded.is_empty();
        self.ipv6 != Ipv6Mode::default() || self.addressing.as_ref().is_some_and(has_ranges)
    }
}
