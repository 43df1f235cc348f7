//! Deletes UDP flows from the connection table of this network namespace, through ctnetlink. All calls block.

use super::netfilter::{self, open};
use proto::traffic::UDP;
use rtnetlink::packet_core::{NLM_F_DUMP, NetlinkBuffer, NlasIterator};
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddrV4;

// From `linux/netfilter/nfnetlink_conntrack.h`. A destination's attribute follows that of the source.
const CT_GET: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 1;
const CT_DELETE: u16 = CT_GET + 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;

/// The `nfgenmsg` that precedes the attributes of each message.
const IPV4: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];
/// The kernel's limit for one datagram of a dump.
const DATAGRAM_BYTES: usize = 32 << 10;

/// The addresses of one direction's packets as they arrive, before NAT.
#[derive(Debug, Clone, Copy)]
pub struct Tuple {
    pub source: SocketAddrV4,
    pub destination: SocketAddrV4,
}

/// Deletes the IPv4 UDP flows that `is_stale` selects by their original and reply tuples.
pub fn delete_udp(is_stale: impl Fn(Tuple, Tuple) -> bool) -> io::Result<()> {
    let (mut dump, mut deletions, mut buffer) = (open()?, open()?, vec![0; DATAGRAM_BYTES]);
    dump.write_all(&netfilter::message(CT_GET, NLM_F_DUMP, &IPV4)?)?;
    loop {
        let len = dump.read(&mut buffer)?;
        let mut rest = &buffer[..len];
        while !rest.is_empty() {
            let message = NetlinkBuffer::new(rest).map_err(io::Error::other)?;
            let entry = message.payload();
            if matches!(message.message_type().into(), libc::NLMSG_DONE | libc::NLMSG_ERROR) {
                return netfilter::result(entry);
            }
            if let Some(original) = udp_tuple(entry, CTA_TUPLE_ORIG)
                && udp_tuple(entry, CTA_TUPLE_REPLY).is_some_and(|reply| is_stale(original, reply))
            {
                // The answer is not read: a deletion fails only if the flow has ended.
                deletions.write_all(&netfilter::message(CT_DELETE, 0, entry)?)?;
            }
            rest = rest.get(message.length().next_multiple_of(4) as usize..).unwrap_or_default();
        }
    }
}

fn udp_tuple(entry: &[u8], direction: u16) -> Option<Tuple> {
    let attributes = entry.get(IPV4.len()..)?;
    value(attributes, &[direction, CTA_TUPLE_PROTO, CTA_PROTO_NUM]).filter(|protocol| *protocol == [UDP])?;
    let end = |side: u16| {
        let ip: [u8; 4] = value(attributes, &[direction, CTA_TUPLE_IP, CTA_IP_V4_SRC + side])?;
        let port = value(attributes, &[direction, CTA_TUPLE_PROTO, CTA_PROTO_SRC_PORT + side])?;
        Some(SocketAddrV4::new(ip.into(), u16::from_be_bytes(port)))
    };
    Some(Tuple { source: end(0)?, destination: end(1)? })
}

/// Returns the value of a nested attribute.
fn value<const N: usize>(attributes: &[u8], path: &[u16]) -> Option<[u8; N]> {
    let Some((kind, inner)) = path.split_first() else { return attributes.try_into().ok() };
    value(NlasIterator::new(attributes).ok()?.find(|it| it.kind_bare() == *kind)?.value(), inner)
}
