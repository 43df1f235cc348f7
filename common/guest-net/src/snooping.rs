//! Learns a guest's IP addresses by snooping its NIC's packets, on networks with an external DHCP server.
//!
//! ```text
//!  guest ─▶ ARP: the sender's address      neighbour solicitation: the source, or the address that the guest is about to take
//!  guest ◀─ DHCP: the address that a server has confirmed
//! ```
//! The addresses are only shown to operators and are never trusted, because a guest can claim any address. Only the
//! latest IPv4 and IPv6 address are kept, so memory use is constant. Addresses that an operator couldn't connect to are
//! ignored.

use crate::dhcp;
use crate::frame::{
    ETHERNET_BYTES, PROTOCOL_ICMPV6, TYPE_ARP, TYPE_IPV4, TYPE_IPV6, ipv4_at, ipv6_at, mac_at, u16_at,
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use types::MacAddress;

/// Offset of the sender's IPv4 address in an ARP packet.
const ARP_SENDER_OFFSET: usize = 14;

/// Size of an IPv6 header, and offset of its source address.
const IPV6_BYTES: usize = 40;
const IPV6_SOURCE_OFFSET: usize = 8;

/// ICMPv6 type of a neighbour solicitation, and offset of its target address (RFC 4861, 4.3).
const NEIGHBOUR_SOLICITATION: u8 = 135;
const SOLICITED_OFFSET: usize = 8;

/// The most recently learned IPv4 and IPv6 addresses of a guest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LearnedAddresses {
    ipv4: Option<Ipv4Addr>,
    ipv6: Option<Ipv6Addr>,
}

impl LearnedAddresses {
    /// Records an address of the guest, unless it is of a kind that an operator couldn't connect to.
    pub fn note(&mut self, address: IpAddr) {
        match address {
            IpAddr::V4(ip) if is_reachable_v4(ip) => self.ipv4 = Some(ip),
            IpAddr::V6(ip) if is_reachable_v6(ip) => self.ipv6 = Some(ip),
            _ => {}
        }
    }

    /// Returns the learned addresses, IPv4 first.
    pub fn addresses(self) -> Vec<IpAddr> {
        self.ipv4.map(IpAddr::from).into_iter().chain(self.ipv6.map(IpAddr::from)).collect()
    }
}

/// Extracts the guest's address from a received frame: a DHCPACK for this MAC address.
pub fn of_received(frame: &[u8], mac: MacAddress) -> Option<IpAddr> {
    if u16_at(frame, 12)? != TYPE_IPV4 {
        return None;
    }
    dhcp::confirmed(frame, mac).map(IpAddr::from)
}

/// Extracts the guest's address from a frame that it sent and the guard passed.
pub fn of_sent(frame: &[u8]) -> Option<IpAddr> {
    let packet = frame.get(ETHERNET_BYTES..)?;
    match u16_at(frame, 12)? {
        TYPE_ARP => {
            // Accept only ARP for IPv4 over Ethernet, sent by this NIC.
            let is_arp = packet.starts_with(&[0, 1, 8, 0, 6, 4]) && mac_at(packet, 8) == mac_at(frame, 6);
            ipv4_at(packet, ARP_SENDER_OFFSET).filter(|_| is_arp).map(IpAddr::from)
        }
        TYPE_IPV6 => {
            let message = packet.get(IPV6_BYTES..)?;
            if *packet.get(6)? != PROTOCOL_ICMPV6 || *message.first()? != NEIGHBOUR_SOLICITATION {
                return None;
            }
            // A neighbour solicitation with an unspecified source address is duplicate address detection, and its
            // target is the guest's new address (RFC 4862, 5.4.2).
            let source = ipv6_at(packet, IPV6_SOURCE_OFFSET)?;
            let own = if source.is_unspecified() { ipv6_at(message, SOLICITED_OFFSET)? } else { source };
            Some(own.into())
        }
        _ => None,
    }
}

fn is_reachable_v4(ip: Ipv4Addr) -> bool {
    let is_none = ip.is_unspecified() || ip.is_broadcast() || ip.is_multicast();
    !is_none && !ip.is_loopback() && !ip.is_link_local()
}

fn is_reachable_v6(ip: Ipv6Addr) -> bool {
    !ip.is_unspecified() && !ip.is_multicast() && !ip.is_loopback() && !ip.is_unicast_link_local()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{announcements, ethernet};
    use proptest::prelude::*;

    const MAC: MacAddress = MacAddress([0x0a, 0, 0, 0, 0, 7]);
    const IP: Ipv4Addr = Ipv4Addr::new(192, 168, 7, 20);

    fn arp(ip: Ipv4Addr) -> Vec<u8> {
        announcements(MAC, Some(ip))[1].clone()
    }

    fn solicitation(source: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
        let mut frame = ethernet(MacAddress([0x33, 0x33, 0xff, 0, 0, 1]), MAC, TYPE_IPV6);
        frame.extend([0x60, 0, 0, 0, 0, 24, PROTOCOL_ICMPV6, 255]);
        frame.extend(source.octets());
        frame.extend("ff02::1:ff00:1".parse::<Ipv6Addr>().unwrap().octets());
        frame.extend([NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0]);
        frame.extend(target.octets());
        frame
    }

    fn heard(frames: &[Vec<u8>]) -> Vec<String> {
        let mut heard = LearnedAddresses::default();
        frames.iter().filter_map(|frame| of_sent(frame)).for_each(|address| heard.note(address));
        heard.addresses().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn arp_and_neighbour_solicitations_name_the_guests_addresses() {
        let [none, own, gateway]: [Ipv6Addr; 3] =
            ["::", "2001:db8::7", "fe80::1"].map(|ip| ip.parse().unwrap());
        assert_eq!(heard(&[arp(IP), solicitation(none, own)]), ["192.168.7.20", "2001:db8::7"]);
        assert_eq!(heard(&[solicitation(own, gateway)]), ["2001:db8::7"]);
        // If the guest announces two IPv4 addresses, only the most recent one is kept.
        assert_eq!(heard(&[arp(Ipv4Addr::new(10, 0, 0, 9)), arp(IP)]), ["192.168.7.20"]);
    }

    #[test]
    fn addresses_that_nobody_could_log_in_to_are_passed_over() {
        let [none, link_local]: [Ipv6Addr; 2] = ["::", "fe80::7"].map(|ip| ip.parse().unwrap());
        let mut frames = vec![solicitation(none, link_local)];
        for ip in ["0.0.0.0", "127.0.0.1", "169.254.3.4", "224.0.0.1", "255.255.255.255"] {
            frames.push(arp(ip.parse().unwrap()));
        }
        assert_eq!(heard(&frames), [] as [&str; 0]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(
            mut frame in proptest::collection::vec(any::<u8>(), 0..400),
            kind in prop_oneof![Just(TYPE_ARP), Just(TYPE_IPV4), Just(TYPE_IPV6), any::<u16>()],
        ) {
            if let Some(place) = frame.get_mut(12..14) {
                place.copy_from_slice(&kind.to_be_bytes());
            }
            let mut heard = LearnedAddresses::default();
            of_sent(&frame).into_iter().chain(of_received(&frame, MAC)).for_each(|address| heard.note(address));
            prop_assert!(heard.addresses().len() <= 2);
        }

        #[test]
        fn a_packet_that_is_cut_or_changed_is_read_without_a_panic(
            at in 0_usize..80, byte in any::<u8>(), len in 0_usize..80,
        ) {
            let mut frame = solicitation("2001:db8::7".parse().unwrap(), "fe80::1".parse().unwrap());
            if let Some(place) = frame.get_mut(at) {
                *place = byte;
            }
            frame.truncate(len);
            let _ = (of_sent(&frame), of_received(&frame, MAC));
        }
    }
}
