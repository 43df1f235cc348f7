//! Anti-spoofing filter for frames that a guest sends. It drops forged source addresses, and the messages of rogue DHCP
//! servers and routers.
//!
//! ```text
//!  source is the NIC's MAC address? ─no─▶ drop           802.1Q tags, STP, LLDP, any other EtherType ─▶ drop
//!    ├─ ARP    the sender must be the NIC's MAC address, with its own IPv4 address or none
//!    ├─ IPv4   from its own address, or DHCP from 0.0.0.0; no DHCP server replies
//!    └─ IPv6   as the network allows; no router messages or DHCPv6 replies; neighbour discovery only for its own MAC
//! ```
//! If the pool assigns no address (the network has an external DHCP server), only MAC addresses are enforced.
//! [`NicOptions`] lift single rules.

use crate::drops::Reason;
use crate::frame::{
    ETHERNET_BYTES, PROTOCOL_ICMPV6, PROTOCOL_UDP, REVERSE_REQUEST, TYPE_ARP, TYPE_IPV4, TYPE_IPV6,
    TYPE_RARP, ipv4_at, ipv6_at, mac_at, u16_at, udp_of, vlan_of,
};
use std::net::Ipv4Addr;
use types::MacAddress;
use types::nic::{Exemption, NicOptions};
use types::traffic::IpPrefix;

/// UDP ports of DHCP servers and clients.
pub const DHCP_SERVER: u16 = 67;
pub const DHCP_CLIENT: u16 = 68;

/// The port that DHCPv6 servers send from.
const DHCPV6_SERVER: u16 = 547;

/// ICMPv6 types of messages that only routers send.
const ROUTER_ADVERTISEMENT: u8 = 134;
const REDIRECT: u8 = 137;

/// Neighbour discovery options that carry a MAC address.
const SOURCE_LINK_ADDRESS: u8 = 1;
const TARGET_LINK_ADDRESS: u8 = 2;

/// Maximum number of IPv6 extension headers that are skipped. There are seven types, and one may occur twice.
const EXTENSION_HEADERS_MAX: usize = 8;

/// Size of an ARP packet, and minimum size of an IPv4 header.
const ARP_BYTES: usize = 28;
const IPV4_BYTES: usize = 20;

/// Size of an IPv6 header.
const IPV6_BYTES: usize = 40;

/// The addresses that a guest may use on its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// MAC address of the guest's NIC.
    pub mac: MacAddress,
    /// IPv4 address that the pool assigned, if any.
    pub ip: Option<Ipv4Addr>,
    /// The IPv6 traffic that the guest is allowed.
    pub ipv6: Ipv6Use,
}

/// The IPv6 policy of a NIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ipv6Use {
    /// The guest may send from any IPv6 address. Used on a LAN that has its own IPv6 router.
    Lan,
    /// The guest may send IPv6 traffic only from link-local addresses.
    LinkLocal,
    /// The guest may also send from the prefix of its private network.
    Prefix(IpPrefix),
    /// The NIC's IPv6 traffic is dropped in both directions.
    Off,
}

/// The network guard's decision on a frame from the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The frame is forwarded to the tap.
    Pass,
    /// The frame is a request for the built-in DHCP server.
    Dhcp,
    /// The frame is dropped, for the given reason.
    Drop(Reason),
}

/// Decides whether a frame that the guest sends may pass.
pub fn judge(frame: &[u8], identity: Identity, options: &NicOptions) -> Verdict {
    match ethernet(frame, identity, options).unwrap_or(Verdict::Drop(Reason::Malformed)) {
        Verdict::Drop(_) if options.guard_off => Verdict::Pass,
        // The built-in server knows only the NIC's own address.
        Verdict::Dhcp if mac_at(frame, 6) != Some(identity.mac) => Verdict::Pass,
        verdict => verdict,
    }
}

fn pass_if(is_allowed: bool, reason: Reason) -> Option<Verdict> {
    Some(if is_allowed { Verdict::Pass } else { Verdict::Drop(reason) })
}

fn may_use_mac(mac: MacAddress, identity: Identity, options: &NicOptions) -> bool {
    mac == identity.mac || options.allow.contains(&Exemption::AnyMac)
}

fn may_use_ip(ip: Ipv4Addr, identity: Identity, options: &NicOptions) -> bool {
    identity.ip.is_none_or(|own| ip == own) || options.also.iter().any(|prefix| prefix.contains(ip))
}

/// Returns `None` for a malformed frame, as do the functions for its payloads.
fn ethernet(mut frame: &[u8], mut identity: Identity, options: &NicOptions) -> Option<Verdict> {
    if !may_use_mac(mac_at(frame, 6)?, identity, options) {
        return Some(Verdict::Drop(Reason::SourceMac));
    }
    if let Some(vlan) = vlan_of(frame) {
        if !options.vlans.iter().any(|range| range.contains(vlan)) {
            return Some(Verdict::Drop(Reason::Vlan));
        }
        // The pool assigns no addresses in a trunk's VLANs.
        (frame, identity.ip) = (frame.get(4..)?, None);
    }
    let packet = frame.get(ETHERNET_BYTES..)?;
    match u16_at(frame, 12)? {
        TYPE_ARP => arp(packet, identity, options),
        TYPE_IPV4 => ipv4(packet, identity, options),
        TYPE_IPV6 => ipv6(packet, identity, options),
        // QEMU announces a NIC with such a request, which claims no IP address.
        TYPE_RARP
            if u16_at(packet, 6) == Some(REVERSE_REQUEST) && mac_at(packet, 8) == Some(identity.mac) =>
        {
            Some(Verdict::Pass)
        }
        _ => Some(Verdict::Drop(Reason::EtherType)),
    }
}

fn arp(packet: &[u8], identity: Identity, options: &NicOptions) -> Option<Verdict> {
    packet.get(..ARP_BYTES)?;
    if !may_use_mac(mac_at(packet, 8)?, identity, options) {
        return Some(Verdict::Drop(Reason::SourceMac));
    }
    let ip = ipv4_at(packet, 14)?;
    pass_if(ip.is_unspecified() || may_use_ip(ip, identity, options), Reason::ArpSender)
}

fn ipv4(packet: &[u8], identity: Identity, options: &NicOptions) -> Option<Verdict> {
    packet.get(..IPV4_BYTES).filter(|header| header[0] >> 4 == 4)?;
    let from = ipv4_at(packet, 12)?;
    let from_itself = identity.ip.is_some_and(|own| from == own || from.is_unspecified());
    match udp_ports(packet)? {
        Some((DHCP_SERVER, _)) if !options.allow.contains(&Exemption::DhcpServer) => {
            Some(Verdict::Drop(Reason::DhcpServer))
        }
        Some((DHCP_CLIENT, DHCP_SERVER)) if from_itself && udp_of(packet).is_some() => Some(Verdict::Dhcp),
        _ => pass_if(
            may_use_ip(from, identity, options) || options.allow.contains(&Exemption::Router),
            Reason::SourceIp,
        ),
    }
}

/// Returns the UDP ports of an IPv4 packet, or `Some(None)` if it is not UDP or is a later fragment. Returns `None` if
/// the packet ends before the ports, so that it can't be checked.
fn udp_ports(packet: &[u8]) -> Option<Option<(u16, u16)>> {
    const OFFSET: u16 = 0x1fff;
    let header = usize::from(*packet.first()? & 0xf) * 4;
    if *packet.get(9)? != PROTOCOL_UDP || u16_at(packet, 6)? & OFFSET != 0 {
        return Some(None);
    }
    let udp = packet.get(header.max(IPV4_BYTES)..)?;
    Some(Some((u16_at(udp, 0)?, u16_at(udp, 2)?)))
}

fn ipv6(packet: &[u8], identity: Identity, options: &NicOptions) -> Option<Verdict> {
    let from = ipv6_at(packet, 8).filter(|_| packet[0] >> 4 == 6)?;
    let is_of_network = match identity.ipv6 {
        Ipv6Use::Off => return Some(Verdict::Drop(Reason::Ipv6Off)),
        Ipv6Use::Lan => true,
        Ipv6Use::LinkLocal => false,
        Ipv6Use::Prefix(prefix) => prefix.contains(from),
    };
    let is_granted =
        || options.allow.contains(&Exemption::Router) || options.also.iter().any(|it| it.contains(from));
    if !(is_of_network || from.is_unicast_link_local() || from.is_unspecified() || is_granted()) {
        return Some(Verdict::Drop(Reason::SourceIp));
    }
    let upper = upper_of(packet)?;
    match upper.protocol {
        PROTOCOL_ICMPV6 => icmpv6(&upper, identity, options),
        PROTOCOL_UDP if u16_at(upper.bytes, 0)? == DHCPV6_SERVER => {
            pass_if(options.allow.contains(&Exemption::DhcpServer), Reason::DhcpServer)
        }
        _ => Some(Verdict::Pass),
    }
}

/// The upper-layer payload of an IPv6 packet.
pub(crate) struct Upper<'a> {
    pub protocol: u8,
    pub bytes: &'a [u8],
    /// The fragment header, even that of an atomic fragment.
    pub fragment: Option<&'a [u8]>,
}

/// Finds an IPv6 packet's upper-layer payload behind its extension headers (RFC 8200, 4). Returns `None` if there
/// are too many headers. Fragments after the first are not inspected, because they are useless without the first.
pub(crate) fn upper_of(packet: &[u8]) -> Option<Upper<'_>> {
    const HOP_BY_HOP: u8 = 0;
    const ROUTING: u8 = 43;
    const FRAGMENT: u8 = 44;
    const AUTHENTICATION: u8 = 51;
    const NOTHING: u8 = 59;
    const DESTINATION: u8 = 60;
    const MOBILITY: u8 = 135;
    let (mut protocol, mut bytes, mut fragment) = (*packet.get(6)?, packet.get(IPV6_BYTES..)?, None);
    for _ in 0..=EXTENSION_HEADERS_MAX {
        let units = |bytes: &[u8]| Some(usize::from(*bytes.get(1)?));
        let length = match protocol {
            HOP_BY_HOP | ROUTING | DESTINATION | MOBILITY => (units(bytes)? + 1) * 8,
            AUTHENTICATION => (units(bytes)? + 2) * 4,
            FRAGMENT => {
                fragment = Some(bytes.get(..8)?);
                if u16_at(bytes, 2)? >> 3 != 0 {
                    return Some(Upper { protocol: NOTHING, bytes: &[], fragment });
                }
                8
            }
            _ => return Some(Upper { protocol, bytes, fragment }),
        };
        protocol = *bytes.first()?;
        bytes = bytes.get(length..)?;
    }
    None
}

/// Filters ICMPv6. Neighbour discovery (RFC 4861) must carry only the guest's own MAC address and must not be
/// fragmented (RFC 6980).
fn icmpv6(upper: &Upper<'_>, identity: Identity, nic: &NicOptions) -> Option<Verdict> {
    /// Offset of the options in each type of neighbour discovery message.
    const OPTIONS: [(u8, usize); 3] = [(133, 8), (135, 24), (136, 24)];
    let kind = *upper.bytes.first()?;
    if [ROUTER_ADVERTISEMENT, REDIRECT].contains(&kind) {
        return pass_if(nic.allow.contains(&Exemption::Router), Reason::RouterMessage);
    }
    let Some((_, options)) = OPTIONS.iter().find(|(of, _)| *of == kind) else { return Some(Verdict::Pass) };
    if upper.fragment.is_some() {
        return None;
    }
    let mut options = upper.bytes.get(*options..)?;
    while let [option, units, ..] = options {
        let length = usize::from(*units) * 8;
        let of_link = [SOURCE_LINK_ADDRESS, TARGET_LINK_ADDRESS].contains(option);
        if length == 0 {
            return None;
        }
        if of_link && !may_use_mac(mac_at(options, 2)?, identity, nic) {
            return Some(Verdict::Drop(Reason::SourceMac));
        }
        options = options.get(length..)?;
    }
    Some(Verdict::Pass)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{announcements, ethernet};

    const MAC: MacAddress = MacAddress([0x0a, 0, 0, 0, 0, 7]);
    const OTHER: MacAddress = MacAddress([0x0a, 0, 0, 0, 0, 8]);
    const IP: Ipv4Addr = Ipv4Addr::new(10, 7, 0, 2);
    const OTHER_IP: Ipv4Addr = Ipv4Addr::new(10, 7, 0, 3);
    const MANAGED: Identity = Identity { mac: MAC, ip: Some(IP), ipv6: Ipv6Use::LinkLocal };
    const FREE: Identity = Identity { mac: MAC, ip: None, ipv6: Ipv6Use::Lan };

    fn udp(mac: MacAddress, from: Ipv4Addr, ports: (u16, u16)) -> Vec<u8> {
        let mut frame = ethernet(OTHER, mac, TYPE_IPV4);
        frame.extend([0x45, 0, 0, 28, 0, 0, 0, 0, 64, PROTOCOL_UDP, 0, 0]);
        frame.extend(from.octets());
        frame.extend([255; 4]);
        frame.extend(ports.0.to_be_bytes());
        frame.extend(ports.1.to_be_bytes());
        frame.extend([0, 8, 0, 0]);
        frame
    }

    fn ipv6(from: [u8; 16], next: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = ethernet(OTHER, MAC, TYPE_IPV6);
        frame.extend([0x60, 0, 0, 0, 0, payload.len() as u8, next, 255]);
        frame.extend(from);
        frame.extend([2; 16]);
        frame.extend(payload);
        frame
    }

    fn drops(frame: &[u8], identity: Identity) -> bool {
        matches!(judge(frame, identity), Verdict::Drop(_))
    }

    fn judge(frame: &[u8], identity: Identity) -> Verdict {
        super::judge(frame, identity, &NicOptions::NONE)
    }

    #[test]
    fn each_option_lifts_only_its_own_rule() {
        let tagged = |vlan: u8| {
            let frame = udp(MAC, OTHER_IP, (7, 7));
            [&frame[..12], &[0x81, 0, 0, vlan], &frame[12..]].concat()
        };
        let frames = [
            (udp(MAC, IP, (67, 68)), Reason::DhcpServer),
            (udp(MacAddress([0, 0, 0x5e, 0, 1, 7]), IP, (7, 7)), Reason::SourceMac),
            (udp(MAC, OTHER_IP, (7, 7)), Reason::SourceIp),
            (crate::frame::announcements(MAC, Some(OTHER_IP)).remove(1), Reason::ArpSender),
            (ipv6(LINK_LOCAL, PROTOCOL_ICMPV6, &[ROUTER_ADVERTISEMENT; 16]), Reason::RouterMessage),
            (tagged(10), Reason::Vlan),
            (tagged(11), Reason::Vlan),
        ];
        let allow = |exemption| NicOptions { allow: vec![exemption], ..NicOptions::NONE };
        for (options, passing) in [
            (NicOptions::NONE, &[][..]),
            (allow(Exemption::DhcpServer), &[0]),
            (allow(Exemption::AnyMac), &[1]),
            (allow(Exemption::Router), &[2, 4]),
            (NicOptions { also: vec![OTHER_IP.into()], ..NicOptions::NONE }, &[2, 3]),
            (NicOptions { vlans: vec![10.into()], ..NicOptions::NONE }, &[5]),
            (NicOptions { guard_off: true, ..NicOptions::NONE }, &[0, 1, 2, 3, 4, 5, 6]),
        ] {
            for (index, (frame, reason)) in frames.iter().enumerate() {
                let expected = if passing.contains(&index) { Verdict::Pass } else { Verdict::Drop(*reason) };
                assert_eq!(
                    super::judge(frame, MANAGED, &options),
                    expected,
                    "frame {index} with {options:?}"
                );
            }
            assert_eq!(super::judge(&udp(MAC, IP, (68, 67)), MANAGED, &options), Verdict::Dhcp);
        }
    }

    #[test]
    fn its_own_traffic_passes() {
        assert_eq!(judge(&udp(MAC, IP, (7, 7)), MANAGED), Verdict::Pass);
        assert_eq!(judge(&udp(MAC, OTHER_IP, (7, 7)), FREE), Verdict::Pass);
        let arp = &announcements(MAC, Some(IP))[1];
        assert_eq!(judge(arp, MANAGED), Verdict::Pass);
        assert_eq!(judge(&announcements(MAC, None)[0], MANAGED), Verdict::Pass);
        let mut link_local = [0; 16];
        link_local[..2].copy_from_slice(&[0xfe, 0x80]);
        assert_eq!(judge(&ipv6(link_local, 6, &[0; 20]), MANAGED), Verdict::Pass);
    }

    #[test]
    fn anothers_name_is_never_taken() {
        assert!(drops(&udp(OTHER, IP, (7, 7)), MANAGED));
        assert!(drops(&udp(OTHER, IP, (7, 7)), FREE));
        assert!(drops(&udp(MAC, OTHER_IP, (7, 7)), MANAGED));
        assert!(drops(&announcements(MAC, Some(OTHER_IP))[1], MANAGED));
        let mut arp = announcements(MAC, Some(IP))[1].clone();
        arp[22..28].copy_from_slice(&OTHER.0);
        assert!(drops(&arp, MANAGED) && drops(&arp, FREE), "the sender inside is another");
        assert!(drops(&ipv6([0x20; 16], 6, &[0; 20]), MANAGED));
    }

    #[test]
    fn networks_are_not_taken_over() {
        assert!(drops(&udp(MAC, IP, (67, 68)), MANAGED) && drops(&udp(MAC, IP, (67, 68)), FREE));
        let mut link_local = [0; 16];
        link_local[..2].copy_from_slice(&[0xfe, 0x80]);
        assert!(drops(&ipv6(link_local, PROTOCOL_ICMPV6, &[134, 0, 0, 0]), FREE));
        assert!(drops(&ipv6(link_local, PROTOCOL_UDP, &547_u16.to_be_bytes()), FREE));
        for kind in [0x8100, 0x88cc, 0x0026, 0x8847] {
            let mut frame = ethernet(OTHER, MAC, kind);
            frame.extend([0; 46]);
            assert!(drops(&frame, FREE), "{kind:x}");
        }
    }

    #[test]
    fn requests_for_an_address_go_to_the_pool_if_it_gives_addresses() {
        let request = udp(MAC, Ipv4Addr::UNSPECIFIED, (68, 67));
        assert_eq!(judge(&request, MANAGED), Verdict::Dhcp);
        assert_eq!(judge(&request, FREE), Verdict::Pass);
        assert_eq!(judge(&udp(MAC, IP, (68, 67)), MANAGED), Verdict::Dhcp, "a renewal");
        assert!(drops(&udp(MAC, OTHER_IP, (68, 67)), MANAGED));
    }

    #[test]
    fn torn_frames_are_dropped() {
        let mut frames = vec![udp(MAC, IP, (7, 7)), announcements(MAC, Some(IP))[1].clone()];
        frames.push(ipv6([0; 16], 6, &[]));
        for frame in frames {
            let whole = judge(&frame, MANAGED);
            assert_eq!(whole, Verdict::Pass);
            for len in 0..34 {
                assert!(drops(&frame[..len.min(frame.len() - 1)], MANAGED), "{len} of {frame:?}");
            }
        }
    }

    /// A link-local IPv6 address.
    const LINK_LOCAL: [u8; 16] = [0xfe, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7];

    #[test]
    fn no_extension_header_hides_a_routers_message() {
        let advertisement = [134, 0, 0, 0, 0, 0, 0, 0];
        // Builds an IPv6 destination options header that holds only padding.
        let options = |next: u8| [next, 0, 1, 4, 0, 0, 0, 0];
        let fragment = |next: u8, offset: u16| {
            let [a, b] = (offset << 3 | 1).to_be_bytes();
            [next, 0, a, b, 0, 0, 0, 9]
        };
        let hidden = [
            [&options(PROTOCOL_ICMPV6)[..], &advertisement].concat(),
            [&options(60)[..], &options(PROTOCOL_ICMPV6), &advertisement].concat(),
            [&options(44)[..], &fragment(PROTOCOL_ICMPV6, 0), &advertisement].concat(),
            // A first fragment that ends before the ICMPv6 header, so the message type can't be checked.
            [&options(44)[..], &fragment(PROTOCOL_ICMPV6, 0)].concat(),
            [&options(PROTOCOL_UDP)[..], &547_u16.to_be_bytes(), &[0; 6]].concat(),
            [options(60); 9].concat(),
        ];
        for payload in &hidden {
            assert!(drops(&ipv6(LINK_LOCAL, 60, payload), FREE), "{payload:?}");
        }
        for passes in [
            [&options(6)[..], &[0; 20]].concat(),
            [&options(44)[..], &fragment(PROTOCOL_UDP, 0), &[0, 7, 0, 7]].concat(),
            [&options(44)[..], &fragment(PROTOCOL_UDP, 9), &547_u16.to_be_bytes()].concat(),
        ] {
            assert_eq!(judge(&ipv6(LINK_LOCAL, 60, &passes), FREE), Verdict::Pass, "{passes:?}");
        }
    }

    #[test]
    fn neighbour_discovery_speaks_of_the_guest_alone() {
        let advertisement =
            |mac: MacAddress| [&[136, 0, 0, 0, 0, 0, 0, 0][..], &[2; 16], &[2, 1], &mac.0].concat();
        let judged = |payload: &[u8]| judge(&ipv6(LINK_LOCAL, PROTOCOL_ICMPV6, payload), FREE);
        assert_eq!(judged(&advertisement(MAC)), Verdict::Pass);
        assert!(matches!(judged(&advertisement(OTHER)), Verdict::Drop(_)));
        assert!(matches!(judged(&[137, 0, 0, 0]), Verdict::Drop(_)), "a redirection");
        let mut endless = advertisement(MAC);
        endless[25] = 0;
        assert!(matches!(judged(&endless), Verdict::Drop(_)));
        // A valid neighbour advertisement must be dropped if it is wrapped in an atomic IPv6 fragment.
        let whole = [&[PROTOCOL_ICMPV6, 0, 0, 0, 0, 0, 0, 9][..], &advertisement(MAC)].concat();
        assert!(drops(&ipv6(LINK_LOCAL, 44, &whole), FREE));
    }

    #[test]
    fn a_guest_has_of_ipv6_what_its_network_has() {
        let global = ipv6([0x20; 16], 6, &[0; 20]);
        let local = ipv6(LINK_LOCAL, 6, &[0; 20]);
        let passes = |frame: &[u8], ipv6| judge(frame, Identity { ipv6, ..MANAGED }) == Verdict::Pass;
        assert_eq!([&global, &local].map(|it| passes(it, Ipv6Use::Lan)), [true, true]);
        assert_eq!([&global, &local].map(|it| passes(it, Ipv6Use::LinkLocal)), [false, true]);
        assert_eq!([&global, &local].map(|it| passes(it, Ipv6Use::Off)), [false, false]);
    }

    #[test]
    fn a_dhcp_server_is_not_hidden_in_fragments() {
        let mut answer = udp(MAC, IP, (67, 68));
        let more_fragments = &mut answer[ETHERNET_BYTES + 6];
        *more_fragments = 0x20;
        assert!(drops(&answer, MANAGED) && drops(&answer, FREE));
        assert!(drops(&answer[..ETHERNET_BYTES + IPV4_BYTES + 2], FREE), "its ports would come later");
    }

    proptest::proptest! {
        #[test]
        fn no_frame_panics(mut frame in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..200), next: u8) {
            let _ = (judge(&frame, MANAGED), judge(&frame, FREE));
            let start = ipv6(LINK_LOCAL, next, &[]);
            let len = frame.len().min(start.len());
            frame[..len].copy_from_slice(&start[..len]);
            let _ = (judge(&frame, MANAGED), judge(&frame, FREE));
        }
    }
}
