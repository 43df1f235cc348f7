//! Configuration and link state of a NIC.

use crate::dhcp::Addressing;
use crate::filter::NicFilter;
use crate::frame::{TYPE_IPV6, u16_at};
use crate::guard::{Identity, Ipv6Use, Verdict};
use std::num::NonZeroU16;
use types::MacAddress;

/// The configuration of a NIC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetConfig {
    /// MAC address of the NIC.
    pub mac: MacAddress,
    /// Network settings that the built-in DHCP server gives the guest. `None` if the network has an external DHCP
    /// server.
    pub addressing: Option<Addressing>,
    /// The IPv6 traffic that the guest is allowed.
    pub ipv6: Ipv6Use,
    /// MTU advertised to the guest by virtio and DHCP. `None` before machine version 3. A restored state overrides it.
    pub mtu: Option<NonZeroU16>,
    /// Shared by all clones of the configuration.
    pub filter: NicFilter,
}

impl NetConfig {
    /// Returns the address that the pool assigned.
    #[must_use]
    pub fn ip(&self) -> Option<std::net::Ipv4Addr> {
        self.addressing.as_ref().map(|addressing| addressing.ip)
    }

    /// Decides on a frame that the guest sends.
    #[must_use]
    pub fn judge(&self, frame: &[u8]) -> Verdict {
        self.filter.judge(frame, Identity { mac: self.mac, ip: self.ip(), ipv6: self.ipv6 })
    }

    /// Returns whether the guest gets an incoming frame. With IPv6 off it must not see an IPv6 router, or it would try
    /// IPv6 first and hang.
    #[must_use]
    pub fn accepts(&self, frame: &[u8]) -> bool {
        (self.ipv6 != Ipv6Use::Off || u16_at(frame, 12) != Some(TYPE_IPV6)) && self.filter.accepts(frame)
    }
}

/// The link state of a NIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// The link is up: the NIC sends and receives frames.
    Up,
    /// The link is down: the NIC neither sends nor receives frames.
    Down,
}
