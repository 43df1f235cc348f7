//! The links between hosts. Two hosts share a link if both have an address under its name.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use types::HostId;

/// A host's address on one link, at which it serves both gRPC and its block stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link<'a> {
    pub name: &'a str,
    pub address: SocketAddr,
}

/// A host's replicated link state. It excludes the addresses in its `poold.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostLinks {
    /// The addresses that operators have added, by link.
    pub added: BTreeMap<String, IpAddr>,
    /// The probes of this host that fail.
    pub faults: BTreeSet<LinkFault>,
}

/// A peer that does not answer on a link.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkFault {
    pub peer: HostId,
    pub link: String,
    /// Whether the block store's port is silent, as opposed to the gRPC port.
    pub is_udp: bool,
}
