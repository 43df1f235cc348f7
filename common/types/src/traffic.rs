//! Address prefixes, protocols and ports, as NIC options and firewall rules name them.

use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr, ops::RangeInclusive, str::FromStr};

/// IP protocol numbers. In a [`Service`], ICMP includes ICMPv6.
pub const ICMP: u8 = 1;
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
pub const ICMPV6: u8 = 58;
const PROTOCOLS: [(&str, u8); 8] = [
    ("icmp", ICMP),
    ("tcp", TCP),
    ("udp", UDP),
    ("gre", 47),
    ("esp", 50),
    ("ospf", 89),
    ("vrrp", 112),
    ("sctp", 132),
];

/// A network setting that can't be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not {expected}")]
pub struct SyntaxError {
    text: String,
    expected: &'static str,
}

impl SyntaxError {
    #[must_use]
    pub fn new(text: &str, expected: &'static str) -> Self {
        Self { text: format!("{text:.80}").escape_debug().to_string(), expected }
    }
}

/// The direction of a packet, seen from the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Direction {
    In,
    Out,
}

impl Direction {
    #[must_use]
    pub fn reverse(self) -> Self {
        if self == Self::In { Self::Out } else { Self::In }
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        if self == Self::In { "in" } else { "out" }
    }
}

/// An IPv4 or IPv6 subnet, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IpPrefix {
    address: IpAddr,
    length: u8,
}

impl IpPrefix {
    /// Returns `None` if the length is too large, or the address has bits beyond it.
    #[must_use]
    pub fn new(address: IpAddr, length: u8) -> Option<Self> {
        Some(Self { address, length })
            .filter(|it| length <= Self::from(address).length && *it.range().start() == address)
    }

    #[must_use]
    pub fn address(self) -> IpAddr {
        self.address
    }

    #[must_use]
    pub fn length(self) -> u8 {
        self.length
    }

    #[must_use]
    pub fn range(self) -> RangeInclusive<IpAddr> {
        match self.address {
            IpAddr::V4(ip) => {
                let hosts = u32::MAX.checked_shr(self.length.into()).unwrap_or(0);
                IpAddr::V4((ip.to_bits() & !hosts).into())..=IpAddr::V4((ip.to_bits() | hosts).into())
            }
            IpAddr::V6(ip) => {
                let hosts = u128::MAX.checked_shr(self.length.into()).unwrap_or(0);
                IpAddr::V6((ip.to_bits() & !hosts).into())..=IpAddr::V6((ip.to_bits() | hosts).into())
            }
        }
    }

    /// Returns the addresses of an IPv4 prefix.
    #[must_use]
    pub fn ipv4_range(self) -> Option<crate::Ipv4Range> {
        let (IpAddr::V4(first), IpAddr::V4(last)) = self.range().into_inner() else { return None };
        crate::Ipv4Range::new(first, last)
    }

    #[must_use]
    pub fn contains(self, address: impl Into<IpAddr>) -> bool {
        self.range().contains(&address.into())
    }

    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.address) || other.contains(self.address)
    }
}

impl<T: Into<IpAddr>> From<T> for IpPrefix {
    fn from(address: T) -> Self {
        let address = address.into();
        Self { address, length: if address.is_ipv4() { 32 } else { 128 } }
    }
}

impl FromStr for IpPrefix {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let parse = || match text.split_once('/') {
            None => text.parse::<IpAddr>().ok().map(Self::from),
            Some((address, length)) => Self::new(address.parse().ok()?, length.parse().ok()?),
        };
        parse().ok_or_else(|| {
            SyntaxError::new(text, "an address such as 10.0.0.7, or a subnet such as 10.0.0.0/24")
        })
    }
}

impl fmt::Display for IpPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == self.address.into() {
            self.address.fmt(f)
        } else {
            write!(f, "{}/{}", self.address, self.length)
        }
    }
}

/// An inclusive range of ports or VLAN IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NumberRange {
    pub first: u16,
    pub last: u16,
}

impl NumberRange {
    #[must_use]
    pub fn contains(self, number: u16) -> bool {
        self.first <= number && number <= self.last
    }

    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

impl From<u16> for NumberRange {
    fn from(number: u16) -> Self {
        Self { first: number, last: number }
    }
}

impl FromStr for NumberRange {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => Ok(Self { first, last }),
            _ => Err(SyntaxError::new(text, "a number from 1 to 65535, or a range such as 20-29")),
        }
    }
}

impl fmt::Display for NumberRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { self.first.fmt(f) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

/// A protocol with destination ports, such as `tcp/443`, `udp`, `icmp` or `any`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// `None` matches all protocols.
    pub protocol: Option<u8>,
    /// `None` matches all ports.
    pub ports: Option<NumberRange>,
}

impl Service {
    #[must_use]
    pub fn matches(self, protocol: u8, port: u16) -> bool {
        self.protocol.is_none_or(|own| own == protocol) && self.ports.is_none_or(|ports| ports.contains(port))
    }
}

/// Returns the name of an IP protocol, or else its number.
#[must_use]
pub fn protocol_name(protocol: u8) -> String {
    PROTOCOLS.iter().find(|it| it.1 == protocol).map_or_else(|| protocol.to_string(), |it| it.0.to_owned())
}

impl FromStr for Service {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let invalid =
            || SyntaxError::new(text, "a service such as tcp/443, udp/5000-5009, icmp, ip/47 or any");
        let named = |name: &str| PROTOCOLS.iter().find(|it| it.0 == name).map(|it| it.1).ok_or_else(invalid);
        let (protocol, ports) = match text.to_ascii_lowercase().split_once('/') {
            None if text.eq_ignore_ascii_case("any") => return Ok(Self::default()),
            None => (named(&text.to_ascii_lowercase())?, None),
            Some(("ip", number)) => (number.parse().map_err(|_| invalid())?, None),
            Some((name @ ("tcp" | "udp"), ports)) => (named(name)?, Some(ports.parse()?)),
            Some(_) => return Err(invalid()),
        };
        Ok(Self { protocol: Some(if protocol == ICMPV6 { ICMP } else { protocol }), ports })
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.protocol, self.ports) {
            (None, _) => f.write_str("any"),
            (Some(number), Some(ports)) => write!(f, "{}/{ports}", protocol_name(number)),
            (Some(number), None) if PROTOCOLS.iter().any(|it| it.1 == number) => {
                f.write_str(&protocol_name(number))
            }
            (Some(number), None) => write!(f, "ip/{number}"),
        }
    }
}

/// Parses each text of a list.
///
/// # Errors
/// Returns the first error.
pub fn parse_all<T: FromStr>(texts: &[String]) -> Result<Vec<T>, T::Err> {
    texts.iter().map(|text| text.parse()).collect()
}

/// Formats each item of a list.
pub fn format_all(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
