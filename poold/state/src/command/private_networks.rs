//! Commands for private networks and their routers.

use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use types::{HostId, Ipv4Range, NetworkId, traffic::IpPrefix};

/// The decisions of the leader and the reports of hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrivateCommand {
    /// Recovers a router or begins its move, if either is due.
    PlaceRouter {
        network: NetworkId,
    },
    /// The router that is to move passes no more packets.
    RouterReleased {
        network: NetworkId,
        epoch: u64,
    },
    RouterStatus {
        network: NetworkId,
        epoch: u64,
        problem: Option<String>,
    },
    ExitProbed {
        network: NetworkId,
        ip: Ipv4Addr,
    },
    TunnelKey {
        host: HostId,
        public_key: [u8; 32],
    },
}

/// The addressing of a private network whose subnet the pool chooses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticSubnet {
    pub dns: Vec<Ipv4Addr>,
    pub open: Option<Vec<Ipv4Range>>,
}

/// New settings of a private network. `None` keeps a setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateChange {
    pub plain: Option<bool>,
    pub mtu: Option<u32>,
    pub exit: Option<NewExit>,
    pub preferred_host: Option<HostId>,
    pub clear_preferred_host: bool,
    pub ipv6: Option<NewPrefix>,
    /// The scope that owns a restored network, unless a limited role creates it.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub owner: types::labels::Labels,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewExit {
    Host,
    None,
    /// Absent values come from the network's settings, or from a host in the same subnet.
    Lan {
        network: NetworkId,
        ip: Option<Ipv4Addr>,
        prefix_len: Option<u8>,
        gateway: Option<Ipv4Addr>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewPrefix {
    Off,
    Ula,
    Routed(IpPrefix),
}
