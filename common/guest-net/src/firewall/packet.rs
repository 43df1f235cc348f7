//! Extracts the firewall's view of an untrusted frame.

use crate::frame::{
    ETHERNET_BYTES, TYPE_ARP, TYPE_IPV4, TYPE_IPV6, TYPE_RARP, ipv4_at, ipv6_at, u16_at, vlan_of,
};
use crate::guard::{DHCP_CLIENT, DHCP_SERVER, upper_of};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use types::traffic::{Direction, ICMP, ICMPV6, TCP, UDP, protocol_name};

const IGMP: u8 = 2;
pub const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const ACK: u8 = 0x10;

/// One direction of a connection. It is part of the saved connection table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Flow {
    pub direction: Direction,
    pub protocol: u8,
    pub source: IpAddr,
    pub destination: IpAddr,
    pub source_port: u16,
    pub destination_port: u16,
}

impl Flow {
    pub fn reverse(self) -> Self {
        Self {
            direction: self.direction.reverse(),
            protocol: self.protocol,
            source: self.destination,
            destination: self.source,
            source_port: self.destination_port,
            destination_port: self.source_port,
        }
    }
}

impl fmt::Display for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] =
            [(self.source, self.source_port), (self.destination, self.destination_port)].map(|(ip, port)| {
                if matches!(self.protocol, TCP | UDP) {
                    SocketAddr::new(ip, port).to_string()
                } else {
                    ip.to_string()
                }
            });
        write!(f, "{} {} {from} > {to}", self.direction.as_str(), protocol_name(self.protocol))
    }
}

/// The role of a packet in its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Syn,
    /// A TCP segment without SYN, FIN and RST.
    Segment,
    Fin,
    Reset,
    /// A packet of another protocol, which may begin an exchange.
    Request,
    /// A SYN-ACK, or an ICMP message that expects no answer.
    Reply,
}

/// Identifies the fragments of one IP datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Datagram {
    source: IpAddr,
    destination: IpAddr,
    id: [u8; 4],
}

#[derive(Debug, Clone, Copy)]
pub enum Content {
    /// ARP, neighbour discovery, multicast membership or a DHCP client's exchange.
    LinkControl,
    NotIp,
    LaterFragment,
    /// An ICMP error about a packet that went in the other direction.
    Error {
        flow: Flow,
        about: Flow,
    },
    Data(Flow, Role),
}

struct IpPacket<'a> {
    /// The flow without its ports.
    flow: Flow,
    payload: &'a [u8],
    /// The ID of a fragment's datagram, and its offset in units of 8 bytes.
    fragment: Option<([u8; 4], u16)>,
}

/// Returns a frame's content, with its datagram if it is a fragment. Returns `None` if it is malformed.
pub fn parse(direction: Direction, frame: &[u8]) -> Option<(Content, Option<Datagram>)> {
    let frame = if vlan_of(frame).is_some() { frame.get(4..)? } else { frame };
    let kind = match u16_at(frame, 12)? {
        TYPE_ARP | TYPE_RARP => return Some((Content::LinkControl, None)),
        kind @ (TYPE_IPV4 | TYPE_IPV6) => kind,
        _ => return Some((Content::NotIp, None)),
    };
    let packet = IpPacket::parse(direction, kind, frame.get(ETHERNET_BYTES..)?)?;
    let Flow { source, destination, protocol, .. } = packet.flow;
    let content = match packet.fragment {
        // This fragment could overwrite the TCP flags (RFC 1858).
        Some((_, 1)) if protocol == TCP => return None,
        Some((_, 1..)) => Content::LaterFragment,
        _ => packet.content(kind)?,
    };
    Some((content, packet.fragment.map(|(id, _)| Datagram { source, destination, id })))
}

impl<'a> IpPacket<'a> {
    fn parse(direction: Direction, kind: u16, bytes: &'a [u8]) -> Option<Self> {
        let flow = |protocol, source, destination| Flow {
            direction,
            protocol,
            source,
            destination,
            source_port: 0,
            destination_port: 0,
        };
        // Bytes beyond the stated length are padding, which the receiver ignores. Segmentation offload may leave it 0.
        let trim = |length: u16, header: usize| {
            if length == 0 { bytes } else { &bytes[..bytes.len().min(usize::from(length) + header)] }
        };
        if kind == TYPE_IPV4 {
            let header = bytes.first_chunk::<20>().filter(|it| (0x45..=0x4f).contains(&it[0]))?;
            let position = u16_at(header, 6)? & 0x3fff;
            return Some(Self {
                flow: flow(header[9], ipv4_at(header, 12)?.into(), ipv4_at(header, 16)?.into()),
                payload: trim(u16_at(header, 2)?, 0).get(usize::from(header[0] & 0xf) * 4..)?,
                fragment: (position != 0)
                    .then_some(([header[4], header[5], header[9], 0], position & 0x1fff)),
            });
        }
        let upper = upper_of(trim(u16_at(bytes, 4)?, 40)).filter(|it| it.protocol != ICMP)?;
        let protocol = if upper.protocol == ICMPV6 { ICMP } else { upper.protocol };
        Some(Self {
            flow: flow(protocol, ipv6_at(bytes, 8)?.into(), ipv6_at(bytes, 24)?.into()),
            payload: upper.bytes,
            fragment: upper
                .fragment
                .and_then(|header| Some((*header.last_chunk()?, u16_at(header, 2)? >> 3))),
        })
    }

    /// Returns the flow with its ports. An echo has its ID as the client's port and the next number as the server's, so a
    /// request never passes for a reply.
    fn flow(&self, kind: u16) -> Option<Flow> {
        let word = |at| u16_at(self.payload, at);
        let (source_port, destination_port) = match (self.flow.protocol, kind, self.payload.first()) {
            (TCP | UDP, ..) => (word(0)?, word(2)?),
            (ICMP, TYPE_IPV4, Some(8)) | (ICMP, TYPE_IPV6, Some(128)) => (word(4)?, word(4)?.wrapping_add(1)),
            (ICMP, TYPE_IPV4, Some(0)) | (ICMP, TYPE_IPV6, Some(129)) => (word(4)?.wrapping_add(1), word(4)?),
            _ => (0, 0),
        };
        Some(Flow { source_port, destination_port, ..self.flow })
    }

    fn content(&self, kind: u16) -> Option<Content> {
        let flow = self.flow(kind)?;
        let role = match flow.protocol {
            TCP => match *self.payload.get(13)? {
                flags if flags & RST != 0 => Role::Reset,
                flags if flags & (SYN | ACK) == SYN => Role::Syn,
                flags if flags & SYN != 0 => Role::Reply,
                flags if flags & FIN != 0 => Role::Fin,
                _ => Role::Segment,
            },
            UDP if is_dhcp(flow) => return Some(Content::LinkControl),
            IGMP if flow.destination.is_multicast() => return Some(Content::LinkControl),
            ICMP => match (kind, *self.payload.first()?) {
                (TYPE_IPV6, 130..=137 | 143) => return Some(Content::LinkControl),
                (TYPE_IPV4, 3 | 11 | 12) | (TYPE_IPV6, 1..=4) => {
                    let about =
                        Self::parse(flow.direction.reverse(), kind, self.payload.get(8..)?)?.flow(kind)?;
                    return (about.source == flow.destination).then_some(Content::Error { flow, about });
                }
                (TYPE_IPV4, 8) | (TYPE_IPV6, 128) => Role::Request,
                _ => Role::Reply,
            },
            _ => Role::Request,
        };
        Some(Content::Data(flow, role))
    }
}

fn is_dhcp(flow: Flow) -> bool {
    let sent = if flow.direction == Direction::Out { flow } else { flow.reverse() };
    (sent.source_port, sent.destination_port)
        == if flow.source.is_ipv4() { (DHCP_CLIENT, DHCP_SERVER) } else { (546, 547) }
}
