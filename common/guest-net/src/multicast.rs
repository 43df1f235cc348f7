//! Queries that make a guest repeat its multicast memberships when its NIC has moved.
//!
//! A snooping bridge or switch would otherwise withhold the guest's groups until its next query, for up to two minutes. That
//! includes the group through which IPv6 neighbours find it. The queries go only to the guest, and work with every NIC model.

use crate::NetConfig;
use crate::dhcp::SERVER_MAC;
use crate::frame::{PROTOCOL_ICMPV6, TYPE_IPV4, TYPE_IPV6, checksum, ethernet};
use crate::guard::Ipv6Use;
use std::net::Ipv6Addr;
use types::MacAddress;

/// The default robustness and query interval in seconds. A guest adopts those of a query.
const DEFAULTS: [u8; 2] = [2, 125];

/// Returns the general queries for a guest. They have the newest versions, because an older one would make the guest fall
/// back to it. A guest that has fallen back answers them in its version.
#[must_use]
pub fn queries(config: &NetConfig) -> Vec<Vec<u8>> {
    [igmp_query()].into_iter().chain((config.ipv6 != Ipv6Use::Off).then(mld_query)).collect()
}

/// See RFC 3376, 4.1. The source 0.0.0.0 takes no part in the election of a querier (RFC 4541, 2.1.1).
fn igmp_query() -> Vec<u8> {
    // The guest answers within a tenth of a second, which is the shortest time that can be given.
    let mut query = [0x11, 1, 0, 0, 0, 0, 0, 0, DEFAULTS[0], DEFAULTS[1], 0, 0];
    let sum = checksum(&[&query]);
    query[2..4].copy_from_slice(&sum.to_be_bytes());
    // It goes to 224.0.0.1 with a time to live of 1, and ends with the router alert option.
    let mut header = [0x46, 0xc0, 0, 36, 0, 0, 0x40, 0, 1, 2, 0, 0, 0, 0, 0, 0, 224, 0, 0, 1, 0x94, 4, 0, 0];
    let sum = checksum(&[&header]);
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    [&ethernet(MacAddress([1, 0, 0x5e, 0, 0, 1]), SERVER_MAC, TYPE_IPV4)[..], &header, &query].concat()
}

/// See RFC 3810, 5.1. The source must be link-local, and the highest such address loses every election.
fn mld_query() -> Vec<u8> {
    const RESPONSE_MS: u8 = 10;
    let source = Ipv6Addr::new(0xfe80, 0, 0, 0, 0xffff, 0xffff, 0xffff, 0xffff).octets();
    let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets();
    let mut query = [&[130, 0, 0, 0, 0, RESPONSE_MS, 0, 0][..], &[0; 16], &DEFAULTS, &[0, 0]].concat();
    let sum = checksum(&[&source, &all_nodes, &[0, 28, 0, PROTOCOL_ICMPV6], &query]);
    query[2..4].copy_from_slice(&sum.to_be_bytes());
    let (header, router_alert) = ([0x60, 0, 0, 0, 0, 36, 0, 1], [PROTOCOL_ICMPV6, 0, 5, 2, 0, 0, 1, 0]);
    let ethernet = ethernet(MacAddress([0x33, 0x33, 0, 0, 0, 1]), SERVER_MAC, TYPE_IPV6);
    [&ethernet[..], &header, &source, &all_nodes, &router_alert, &query].concat()
}
