//! The pool's DHCP server (RFC 2131), built into the NIC. It needs no server on any host, works while the daemon is
//! down, migrates with the VM, and leases only the address that the pool assigned.
//!
//! ```text
//!  DISCOVER ─▶ OFFER      REQUEST of the address ─▶ ACK     of another ─▶ NAK      INFORM ─▶ ACK without an address
//! ```
//! DHCPRELEASE and DHCPDECLINE are ignored, because the address belongs to the VM permanently.

use crate::frame::{
    BROADCAST, ETHERNET_BYTES, PROTOCOL_UDP, TYPE_IPV4, checksum, ethernet, ipv4_at, mac_at, u16_at, udp_of,
};
use crate::guard::{DHCP_CLIENT, DHCP_SERVER};
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use types::{Ipv4Subnet, MacAddress};

/// Source MAC address of DHCP replies and multicast queries. The pool never assigns it to a NIC.
pub(crate) const SERVER_MAC: MacAddress = MacAddress([0x0a, 0, 0, 0, 0, 0]);

/// DHCP lease time in seconds. The address is permanent, so this only sets how often the guest renews.
const LEASE_SECONDS: u32 = 24 * 3600;

/// Maximum number of DNS servers in a DHCP reply.
pub const DNS_MAX: usize = 4;

/// Size of a BOOTP message without its options.
const BOOTP_BYTES: usize = 236;
const COOKIE: [u8; 4] = [99, 130, 83, 99];

/// Maximum size of cookie and options that every client must accept (RFC 2131, 2).
const OPTIONS_BYTES_MAX: usize = 312;

/// BOOTP flag of a client that can receive only broadcasts until it has an address.
const FLAG_BROADCAST: u16 = 1 << 15;

const OPTION_PAD: u8 = 0;
const OPTION_MASK: u8 = 1;
const OPTION_ROUTER: u8 = 3;
const OPTION_DNS: u8 = 6;
const OPTION_HOST_NAME: u8 = 12;
const OPTION_DOMAIN: u8 = 15;
const OPTION_MTU: u8 = 26;
const OPTION_REQUESTED: u8 = 50;
const OPTION_LEASE_TIME: u8 = 51;
const OPTION_KIND: u8 = 53;
const OPTION_SERVER: u8 = 54;
const OPTION_CLIENT: u8 = 61;
const OPTION_END: u8 = 255;

/// BOOTP `op` codes for messages from a client and from a server.
const FROM_CLIENT: u8 = 1;
const FROM_SERVER: u8 = 2;

const DISCOVER: u8 = 1;
const OFFER: u8 = 2;
const REQUEST: u8 = 3;
const ACK: u8 = 5;
const NAK: u8 = 6;
const INFORM: u8 = 8;

/// The IPv4 settings that DHCP gives to a guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addressing {
    /// The guest's IPv4 address.
    pub ip: Ipv4Addr,
    /// The subnet that contains the guest's address.
    pub subnet: Ipv4Subnet,
    /// The default gateway, if any.
    pub gateway: Option<Ipv4Addr>,
    /// DNS servers.
    pub dns: Vec<Ipv4Addr>,
    /// The VM's name, sent as the host name.
    pub host_name: String,
    /// The DNS search domain, or empty.
    pub domain: String,
}

impl Addressing {
    /// Returns the DHCP server's address: the gateway, or else the subnet's first host address.
    fn server(&self) -> Ipv4Addr {
        self.gateway.or_else(|| self.subnet.hosts().next()).unwrap_or(self.ip)
    }
}

/// A guest's DHCP request, reduced to the fields that the server uses.
struct Request<'a> {
    message: &'a [u8],
    kind: u8,
    /// The client's current address (`ciaddr`), at which it can receive replies.
    client_ip: Option<Ipv4Addr>,
    /// Address of the relay agent that forwarded the message (`giaddr`).
    relay: Option<Ipv4Addr>,
    /// The address that the client requests or renews.
    requested_ip: Option<Ipv4Addr>,
    server: Option<Ipv4Addr>,
    /// Value of the DHCP client identifier option, if the request has one.
    client: Option<&'a [u8]>,
}

impl Request<'_> {
    fn flags(&self) -> u16 {
        u16_at(self.message, 10).unwrap_or(0)
    }

    /// Returns the destination of a reply that assigns the address `given` (RFC 2131, 4.1).
    fn destination(&self, kind: u8, given: Ipv4Addr) -> Destination {
        let client = |ip| Destination { ip, port: DHCP_CLIENT };
        match (self.relay, self.client_ip) {
            (Some(relay), _) => Destination { ip: relay, port: DHCP_SERVER },
            (None, _) if kind == NAK => client(Ipv4Addr::BROADCAST),
            (None, Some(present)) => client(present),
            (None, None) if self.flags() & FLAG_BROADCAST != 0 || given.is_unspecified() => {
                client(Ipv4Addr::BROADCAST)
            }
            (None, None) => client(given),
        }
    }
}

/// Destination address and port of a DHCP reply.
struct Destination {
    ip: Ipv4Addr,
    port: u16,
}

/// Builds the reply to a frame that the guard classified as a DHCP request. Returns `None` if no reply is due.
pub fn answer(
    frame: &[u8],
    mac: MacAddress,
    addressing: &Addressing,
    mtu: Option<NonZeroU16>,
) -> Option<Vec<u8>> {
    let request = parse(frame, mac, FROM_CLIENT)?;
    let kind = match request.kind {
        DISCOVER => OFFER,
        // Ignore a DHCPREQUEST that selects another server.
        REQUEST if request.server.is_some_and(|server| server != addressing.server()) => return None,
        REQUEST if request.requested_ip == Some(addressing.ip) => ACK,
        REQUEST => NAK,
        INFORM => ACK,
        _ => return None,
    };
    let given = if matches!((request.kind, kind), (INFORM, _) | (_, NAK)) {
        Ipv4Addr::UNSPECIFIED
    } else {
        addressing.ip
    };
    let mut message = request.message[..BOOTP_BYTES].to_vec();
    // Turn the request into a reply: zero `hops` and `secs`, and keep the transaction ID, flags, relay and client MAC.
    // `ciaddr` is kept only in an ACK.
    message[0] = 2;
    message[3] = 0;
    message[8..10].fill(0);
    if kind == NAK && request.relay.is_some() {
        // The client may be on the wrong subnet, so the relay must broadcast the NAK.
        message[10..12].copy_from_slice(&(request.flags() | FLAG_BROADCAST).to_be_bytes());
    }
    if kind != ACK {
        message[12..16].fill(0);
    }
    message[16..20].copy_from_slice(&given.octets());
    message[20..24].fill(0);
    message[44..BOOTP_BYTES].fill(0);
    message.extend(options(kind, &request, addressing, mtu));
    Some(envelope(mac, addressing.server(), &request.destination(kind, given), &message))
}

/// Returns the address that an external server's DHCPACK assigns to the NIC with this MAC address.
pub fn confirmed(frame: &[u8], mac: MacAddress) -> Option<Ipv4Addr> {
    let udp = udp_of(frame.get(ETHERNET_BYTES..)?)?;
    if (u16_at(udp, 0)?, u16_at(udp, 2)?) != (DHCP_SERVER, DHCP_CLIENT) {
        return None;
    }
    let answer = parse(frame, mac, FROM_SERVER).filter(|answer| answer.kind == ACK)?;
    ipv4_at(answer.message, 16)
}

fn parse(frame: &[u8], mac: MacAddress, from: u8) -> Option<Request<'_>> {
    let udp = udp_of(frame.get(ETHERNET_BYTES..)?)?;
    let len = usize::from(u16_at(udp, 4)?);
    let message = udp.get(8..len.min(udp.len()))?;
    let mut options = message.get(BOOTP_BYTES..)?.strip_prefix(&COOKIE)?;
    // Accept only Ethernet messages in the expected direction, for this NIC's MAC address.
    if message[0] != from || message[1] != 1 || mac_at(message, 28) != Some(mac) {
        return None;
    }
    let address = |at| ipv4_at(message, at).filter(|ip| !ip.is_unspecified());
    let (present, relay) = (address(12), address(24));
    let mut request = Request {
        message,
        kind: 0,
        client_ip: present,
        relay,
        requested_ip: present,
        server: None,
        client: None,
    };
    while let [code, rest @ ..] = options {
        match *code {
            OPTION_PAD => options = rest,
            OPTION_END => break,
            code => {
                let (len, rest) = rest.split_first()?;
                let (value, rest) = rest.split_at_checked(usize::from(*len))?;
                match code {
                    OPTION_KIND => request.kind = *value.first()?,
                    OPTION_REQUESTED => request.requested_ip = ipv4_at(value, 0),
                    OPTION_SERVER => request.server = ipv4_at(value, 0),
                    OPTION_CLIENT => request.client = Some(value),
                    _ => {}
                }
                options = rest;
            }
        }
    }
    Some(request)
}

/// Builds the magic cookie and the options of a DHCP reply.
fn options(kind: u8, request: &Request<'_>, addressing: &Addressing, mtu: Option<NonZeroU16>) -> Vec<u8> {
    let mut options = Vec::from(COOKIE);
    let mut put = |code: u8, value: &[u8]| {
        // Truncate the value, because an option's length field is one byte.
        let value = &value[..value.len().min(255)];
        // Skip an option that doesn't fit, keeping one byte free for the end option. This can only happen to the host
        // name, after a very long client identifier.
        if options.len() + 2 + value.len() < OPTIONS_BYTES_MAX {
            options.push(code);
            options.push(value.len() as u8);
            options.extend(value);
        }
    };
    put(OPTION_KIND, &[kind]);
    put(OPTION_SERVER, &addressing.server().octets());
    if let Some(client) = request.client {
        // Echo the client identifier unchanged (RFC 6842, 3); some clients ignore replies without it.
        put(OPTION_CLIENT, client);
    }
    if kind != NAK {
        if request.kind != INFORM {
            put(OPTION_LEASE_TIME, &LEASE_SECONDS.to_be_bytes());
        }
        put(OPTION_MASK, &addressing.subnet.mask().octets());
        if let Some(gateway) = addressing.gateway {
            put(OPTION_ROUTER, &gateway.octets());
        }
        if !addressing.dns.is_empty() {
            let servers: Vec<u8> = addressing.dns.iter().take(DNS_MAX).flat_map(Ipv4Addr::octets).collect();
            put(OPTION_DNS, &servers);
        }
        if let Some(mtu) = mtu {
            put(OPTION_MTU, &mtu.get().to_be_bytes());
        }
        if !addressing.domain.is_empty() {
            put(OPTION_DOMAIN, addressing.domain.as_bytes());
        }
        if !addressing.host_name.is_empty() {
            put(OPTION_HOST_NAME, addressing.host_name.as_bytes());
        }
    }
    options.push(OPTION_END);
    options
}

/// Wraps a DHCP message in UDP, IPv4 and Ethernet headers.
fn envelope(mac: MacAddress, from: Ipv4Addr, to: &Destination, message: &[u8]) -> Vec<u8> {
    let udp_len = u16::try_from(8 + message.len()).expect("an answer is a few hundred bytes");
    let mut udp = Vec::from(DHCP_SERVER.to_be_bytes());
    udp.extend(to.port.to_be_bytes());
    udp.extend(udp_len.to_be_bytes());
    udp.extend([0, 0]);
    udp.extend(message);
    let mut ip = vec![0x45, 0];
    ip.extend((20 + udp_len).to_be_bytes());
    ip.extend([0, 0, 0, 0, 64, PROTOCOL_UDP, 0, 0]);
    ip.extend(from.octets());
    ip.extend(to.ip.octets());
    let sum = checksum(&[&ip]);
    ip[10..12].copy_from_slice(&sum.to_be_bytes());
    let pseudo = [0, PROTOCOL_UDP];
    let sum = checksum(&[&ip[12..20], &pseudo, &udp_len.to_be_bytes(), &udp]);
    // A UDP checksum of zero means "no checksum", so send 0xffff instead.
    udp[6..8].copy_from_slice(&if sum == 0 { 0xffff } else { sum }.to_be_bytes());
    let mut frame = ethernet(if to.ip.is_broadcast() { BROADCAST } else { mac }, SERVER_MAC, TYPE_IPV4);
    frame.extend(ip);
    frame.extend(udp);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: MacAddress = MacAddress([0x0a, 0, 0, 0, 0, 7]);
    const IP: Ipv4Addr = Ipv4Addr::new(10, 7, 0, 2);

    fn answer(frame: &[u8], mac: MacAddress, addressing: &Addressing) -> Option<Vec<u8>> {
        super::answer(frame, mac, addressing, NonZeroU16::new(1450))
    }

    fn addressing() -> Addressing {
        Addressing {
            ip: IP,
            subnet: "10.7.0.0/24".parse().unwrap(),
            gateway: Some(Ipv4Addr::new(10, 7, 0, 1)),
            dns: vec![Ipv4Addr::new(9, 9, 9, 9)],
            host_name: "web1".to_owned(),
            domain: String::new(),
        }
    }

    fn request(kind: u8, more: &[u8]) -> Vec<u8> {
        request_with(FLAG_BROADCAST, [None, None], kind, more)
    }

    /// Builds a DHCP request with the given flags, client address and relay address.
    fn request_with(flags: u16, [present, relay]: [Option<Ipv4Addr>; 2], kind: u8, more: &[u8]) -> Vec<u8> {
        let octets = |ip: Option<Ipv4Addr>| ip.unwrap_or(Ipv4Addr::UNSPECIFIED).octets();
        let mut message = vec![1, 1, 6, 0, 0xca, 0xfe, 0xba, 0xbe, 0, 9];
        message.extend(flags.to_be_bytes());
        message.extend(octets(present));
        message.resize(24, 0);
        message.extend(octets(relay));
        message.extend(MAC.0);
        message.resize(BOOTP_BYTES, 0);
        message.extend(COOKIE);
        message.extend([OPTION_PAD, OPTION_KIND, 1, kind]);
        message.extend(more);
        message.push(OPTION_END);
        let to = Destination { ip: Ipv4Addr::BROADCAST, port: DHCP_SERVER };
        let mut frame = envelope(MAC, Ipv4Addr::UNSPECIFIED, &to, &message);
        // Set the UDP ports of a DHCP request: from client port 68 to server port 67.
        frame[34..38].copy_from_slice(&[0, 68, 0, 67]);
        frame
    }

    /// Returns the assigned address and the options of a DHCP reply.
    fn read(answer: &[u8]) -> (Ipv4Addr, Vec<(u8, Vec<u8>)>) {
        let message = &answer[ETHERNET_BYTES + 28..];
        assert_eq!((message[0], &message[4..8]), (2, &[0xca, 0xfe, 0xba, 0xbe][..]));
        let mut options = message[BOOTP_BYTES..].strip_prefix(&COOKIE).unwrap();
        let mut found = Vec::new();
        while options[0] != OPTION_END {
            let (value, rest) = options[2..].split_at(usize::from(options[1]));
            found.push((options[0], value.to_vec()));
            options = rest;
        }
        (ipv4_at(message, 16).unwrap(), found)
    }

    #[test]
    fn a_guest_is_offered_and_then_given_its_address_with_all_it_needs() {
        let offer = answer(&request(DISCOVER, &[]), MAC, &addressing()).unwrap();
        let (given, options) = read(&offer);
        assert_eq!(given, IP);
        assert!(options.contains(&(OPTION_KIND, vec![OFFER])));
        let wanted = [&[OPTION_REQUESTED, 4][..], &IP.octets(), &[OPTION_SERVER, 4, 10, 7, 0, 1]].concat();
        let (given, options) = read(&answer(&request(REQUEST, &wanted), MAC, &addressing()).unwrap());
        assert_eq!(given, IP);
        for expected in [
            (OPTION_KIND, vec![ACK]),
            (OPTION_MASK, vec![255, 255, 255, 0]),
            (OPTION_ROUTER, vec![10, 7, 0, 1]),
            (OPTION_DNS, vec![9, 9, 9, 9]),
            (OPTION_MTU, vec![0x05, 0xaa]),
            (OPTION_HOST_NAME, b"web1".to_vec()),
        ] {
            assert!(options.contains(&expected), "{expected:?} in {options:?}");
        }
    }

    #[test]
    fn an_earlier_machine_gets_no_mtu() {
        let (_, options) = read(&super::answer(&request(DISCOVER, &[]), MAC, &addressing(), None).unwrap());
        assert!(options.iter().all(|(code, _)| *code != OPTION_MTU), "{options:?}");
    }

    /// Returns the destination MAC address, IP address and port of a reply.
    fn destination(answer: &[u8]) -> (Option<MacAddress>, Option<Ipv4Addr>, Option<u16>) {
        (mac_at(answer, 0), ipv4_at(answer, 30), u16_at(answer, 36))
    }

    #[test]
    fn an_answer_goes_to_where_its_client_can_hear_it() {
        const RELAY: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 1);
        let wanted = [&[OPTION_REQUESTED, 4][..], &IP.octets()].concat();
        let other = [OPTION_REQUESTED, 4, 10, 7, 0, 9];
        let to = |flags, addresses, kind, more: &[u8]| {
            destination(&answer(&request_with(flags, addresses, kind, more), MAC, &addressing()).unwrap())
        };
        let at = |ip, port| (Some(MAC), Some(ip), Some(port));
        let everybody = (Some(BROADCAST), Some(Ipv4Addr::BROADCAST), Some(68));
        for flags in [0, FLAG_BROADCAST] {
            // A client that already has its address renews the lease (DHCPREQUEST) or asks only for settings
            // (DHCPINFORM).
            assert_eq!(to(flags, [Some(IP), None], REQUEST, &[]), at(IP, 68));
            assert_eq!(to(flags, [Some(IP), None], INFORM, &[]), at(IP, 68));
            for addresses in [[None, Some(RELAY)], [Some(IP), Some(RELAY)]] {
                assert_eq!(to(flags, addresses, REQUEST, &wanted), at(RELAY, 67));
                assert_eq!(to(flags, addresses, REQUEST, &other), at(RELAY, 67));
            }
            assert_eq!(to(flags, [None, None], REQUEST, &other), everybody, "a refusal");
            assert_eq!(to(flags, [Some(IP), None], REQUEST, &other), everybody, "a refusal");
            assert_eq!(to(flags, [None, None], INFORM, &[]), everybody, "it did not say where it is");
        }
        for (kind, more) in [(DISCOVER, &[][..]), (REQUEST, &wanted)] {
            assert_eq!(to(FLAG_BROADCAST, [None, None], kind, more), everybody);
            assert_eq!(to(0, [None, None], kind, more), at(IP, 68));
        }
    }

    #[test]
    fn only_an_answer_that_confirms_an_address_to_this_card_tells_it() {
        let wanted = [&[OPTION_REQUESTED, 4][..], &IP.octets()].concat();
        let given = answer(&request(REQUEST, &wanted), MAC, &addressing()).unwrap();
        assert_eq!(confirmed(&given, MAC), Some(IP));
        assert_eq!(confirmed(&given, MacAddress([2; 6])), None);
        // A DHCP reply confirms no address if it is cut off before the end of its first option, the message type. The
        // options after that are not needed.
        for len in 0..ETHERNET_BYTES + 28 + BOOTP_BYTES + COOKIE.len() + 3 {
            assert_eq!(confirmed(&given[..len], MAC), None, "{len}");
        }
        assert_eq!(confirmed(&answer(&request(DISCOVER, &[]), MAC, &addressing()).unwrap(), MAC), None);
        assert_eq!(confirmed(&request(REQUEST, &wanted), MAC), None);
    }

    #[test]
    fn a_renewal_is_confirmed_with_what_the_client_has() {
        let relay = Ipv4Addr::new(10, 9, 0, 1);
        let fields = |answer: &[u8]| {
            let message = &answer[ETHERNET_BYTES + 28..];
            [12, 16, 20, 24].map(|at| ipv4_at(message, at).unwrap())
        };
        let none = Ipv4Addr::UNSPECIFIED;
        let renewal = request_with(0, [Some(IP), None], REQUEST, &[]);
        assert_eq!(fields(&answer(&renewal, MAC, &addressing()).unwrap()), [IP, IP, none, none]);
        let other = request_with(0, [Some(relay), Some(relay)], REQUEST, &[]);
        let refused = answer(&other, MAC, &addressing()).unwrap();
        assert_eq!(fields(&refused), [none, none, none, relay]);
        assert_eq!(u16_at(&refused, ETHERNET_BYTES + 28 + 10), Some(FLAG_BROADCAST));
    }

    #[test]
    fn what_a_client_calls_itself_comes_back_unchanged() {
        let long = [0xab; 255];
        for name in [&[0xff, 0, 0, 0, 1][..], &[], &long] {
            let own = [&[OPTION_CLIENT, name.len() as u8][..], name].concat();
            let other = [&own[..], &[OPTION_REQUESTED, 4, 10, 7, 0, 9]].concat();
            for (kind, more) in [(DISCOVER, &own), (INFORM, &own), (REQUEST, &other)] {
                let (_, options) = read(&answer(&request(kind, more), MAC, &addressing()).unwrap());
                assert!(options.contains(&(OPTION_CLIENT, name.to_vec())), "{kind}: {options:?}");
                let bytes: usize = options.iter().map(|(_, value)| 2 + value.len()).sum();
                assert!(COOKIE.len() + bytes < OPTIONS_BYTES_MAX, "{bytes} bytes of options");
                let has_routes = options.iter().any(|(code, _)| *code == OPTION_ROUTER);
                assert_eq!(has_routes, kind != REQUEST, "{options:?}");
            }
        }
        let (_, options) = read(&answer(&request(DISCOVER, &[]), MAC, &addressing()).unwrap());
        assert!(options.iter().all(|(code, _)| *code != OPTION_CLIENT));
    }

    #[test]
    fn sums_of_an_answer_are_right() {
        let offer = answer(&request(DISCOVER, &[]), MAC, &addressing()).unwrap();
        let (ip, udp) = offer[ETHERNET_BYTES..].split_at(20);
        assert_eq!(checksum(&[ip]), 0);
        let len = u16::try_from(udp.len()).unwrap().to_be_bytes();
        assert_eq!(checksum(&[&ip[12..20], &[0, PROTOCOL_UDP], &len, udp]), 0);
        assert_eq!(u16_at(ip, 2).map(usize::from), Some(offer.len() - ETHERNET_BYTES));
    }

    #[test]
    fn another_address_is_refused_and_another_server_not_answered() {
        let other = [OPTION_REQUESTED, 4, 10, 7, 0, 9];
        let (given, options) = read(&answer(&request(REQUEST, &other), MAC, &addressing()).unwrap());
        assert_eq!((given, options[0].clone()), (Ipv4Addr::UNSPECIFIED, (OPTION_KIND, vec![NAK])));
        let elsewhere = [OPTION_SERVER, 4, 10, 7, 0, 9];
        assert_eq!(answer(&request(REQUEST, &elsewhere), MAC, &addressing()), None);
        const DECLINE: u8 = 4;
        const RELEASE: u8 = 7;
        for kind in [DECLINE, RELEASE] {
            let own = [&[OPTION_REQUESTED, 4][..], &IP.octets()].concat();
            assert_eq!(answer(&request(kind, &own), MAC, &addressing()), None);
        }
    }

    #[test]
    fn what_is_torn_or_of_another_card_gets_no_answer() {
        let frame = request(DISCOVER, &[]);
        assert_eq!(answer(&frame, MacAddress([1; 6]), &addressing()), None);
        for len in 0..frame.len() - 4 {
            assert_eq!(answer(&frame[..len], MAC, &addressing()), None, "{len}");
        }
        let torn = request(DISCOVER, &[OPTION_REQUESTED, 200]);
        assert_eq!(answer(&torn, MAC, &addressing()), None);
    }

    proptest::proptest! {
        #[test]
        fn no_frame_panics(mut frame in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..400), kind: u8) {
            let _ = answer(&frame, MAC, &addressing());
            let whole = request(kind, &frame);
            let _ = answer(&whole, MAC, &addressing());
            let len = frame.len().min(42);
            frame[..len].copy_from_slice(&whole[..len]);
            let _ = answer(&frame, MAC, &addressing());
        }
    }
}
