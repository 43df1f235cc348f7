//! Network addresses as operators write them: MAC addresses, IPv4 subnets and IPv4 ranges.

use serde::{Deserialize, Serialize};
use std::{fmt, net::Ipv4Addr, str::FromStr};

/// Length of a MAC address in bytes.
pub const MAC_BYTES: usize = 6;

/// The MAC address of a NIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MacAddress(pub [u8; MAC_BYTES]);

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.0.iter().enumerate() {
            write!(f, "{}{byte:02x}", if index > 0 { ":" } else { "" })?;
        }
        Ok(())
    }
}

/// The error for a text that is not a unicast MAC address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a valid unicast MAC address; write one such as 0a:1b:2c:3d:4e:5f")]
pub struct ParseMacError {
    /// The text that is not a unicast MAC address.
    pub text: String,
}

impl FromStr for MacAddress {
    type Err = ParseMacError;

    /// Parses a MAC address that a NIC can have, rejecting multicast and all-zero addresses.
    fn from_str(text: &str) -> Result<Self, ParseMacError> {
        let error = || ParseMacError { text: text.to_owned() };
        let (mut bytes, mut parts) = ([0; MAC_BYTES], text.split(':'));
        for byte in &mut bytes {
            let is_byte = |part: &&str| part.len() == 2 && part.bytes().all(|it| it.is_ascii_hexdigit());
            let part = parts.next().filter(is_byte).ok_or_else(error)?;
            *byte = u8::from_str_radix(part, 16).map_err(|_| error())?;
        }
        let is_of_one = bytes[0] & 1 == 0 && bytes != [0; MAC_BYTES];
        if parts.next().is_none() && is_of_one { Ok(Self(bytes)) } else { Err(error()) }
    }
}

/// An IPv4 subnet: a network address and a prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ipv4Subnet {
    network: u32,
    prefix_len: u8,
}

/// The error for a text that is not an IPv4 subnet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{text}` is not an IPv4 subnet; write an address and a prefix length from 8 to 30, such as 10.7.0.0/24"
)]
pub struct ParseSubnetError {
    /// The text that could not be parsed as an IPv4 subnet.
    pub text: String,
}

impl Ipv4Subnet {
    /// Shortest allowed prefix; a larger subnet is most likely a mistake.
    pub const PREFIX_MIN: u8 = 8;
    /// Longest subnet prefix that leaves addresses for a gateway and a guest.
    pub const PREFIX_MAX: u8 = 30;

    /// Returns the subnet that contains `address`, or `None` if the prefix length is out of range.
    #[must_use]
    pub fn of(address: Ipv4Addr, prefix_len: u8) -> Option<Self> {
        let fits = (Self::PREFIX_MIN..=Self::PREFIX_MAX).contains(&prefix_len);
        fits.then(|| Self { network: address.to_bits() & mask(prefix_len), prefix_len })
    }

    /// Returns the subnet's prefix length.
    #[must_use]
    pub fn prefix_len(self) -> u8 {
        self.prefix_len
    }

    /// Returns the subnet's network address.
    #[must_use]
    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network)
    }

    /// Returns the subnet's netmask.
    #[must_use]
    pub fn mask(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(mask(self.prefix_len))
    }

    /// Returns the subnet's host addresses in ascending order, excluding the network and broadcast addresses.
    pub fn hosts(self) -> impl Iterator<Item = Ipv4Addr> {
        let last = self.network | !mask(self.prefix_len);
        (self.network + 1..last).map(Ipv4Addr::from_bits)
    }

    /// Returns the subnet's highest host address.
    #[must_use]
    pub fn last_host(self) -> Ipv4Addr {
        Ipv4Addr::from_bits((self.network | !mask(self.prefix_len)) - 1)
    }

    /// Returns whether the subnet contains an address, including its network and broadcast addresses.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        address.to_bits() & mask(self.prefix_len) == self.network
    }

    /// Returns whether the subnet overlaps `address`/`prefix_len`.
    #[must_use]
    pub fn overlaps(self, address: Ipv4Addr, prefix_len: u8) -> bool {
        let common = mask(self.prefix_len.min(prefix_len));
        address.to_bits() & common == self.network & common
    }

    /// Returns whether `address` is a host address of the subnet.
    #[must_use]
    pub fn contains_host(self, address: Ipv4Addr) -> bool {
        let bits = address.to_bits();
        let own = bits & mask(self.prefix_len) == self.network;
        own && bits != self.network && bits != self.network | !mask(self.prefix_len)
    }
}

fn mask(prefix_len: u8) -> u32 {
    u32::MAX.checked_shl(32_u32.saturating_sub(prefix_len.into())).unwrap_or(0)
}

impl fmt::Display for Ipv4Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", Ipv4Addr::from_bits(self.network), self.prefix_len)
    }
}

impl FromStr for Ipv4Subnet {
    type Err = ParseSubnetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = || {
            let (address, bits) = text.split_once('/')?;
            Self::of(address.parse().ok()?, bits.parse().ok()?)
        };
        parsed().ok_or_else(|| ParseSubnetError { text: text.to_owned() })
    }
}

/// An inclusive range of IPv4 addresses, which may be a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ipv4Range {
    first: Ipv4Addr,
    last: Ipv4Addr,
}

/// The error for a text that is not an IPv4 range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a range of IPv4 addresses; write 10.7.0.100-10.7.0.199, or one address")]
pub struct ParseRangeError {
    /// The text that is not a valid IPv4 range.
    pub text: String,
}

impl Ipv4Range {
    /// Creates a range, or returns `None` if `last` is below `first`.
    #[must_use]
    pub fn new(first: Ipv4Addr, last: Ipv4Addr) -> Option<Self> {
        (first <= last).then_some(Self { first, last })
    }

    /// Returns the range's lowest address.
    #[must_use]
    pub fn first(self) -> Ipv4Addr {
        self.first
    }

    /// Returns the range's highest address.
    #[must_use]
    pub fn last(self) -> Ipv4Addr {
        self.last
    }

    /// Returns whether the range contains an address.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        (self.first..=self.last).contains(&address)
    }
}

impl fmt::Display for Ipv4Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            return write!(f, "{}", self.first);
        }
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl FromStr for Ipv4Range {
    type Err = ParseRangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = || {
            let Some((first, last)) = text.split_once('-') else {
                let only = text.trim().parse().ok()?;
                return Self::new(only, only);
            };
            let (first, last) = (first.trim().parse::<Ipv4Addr>().ok()?, last.trim());
            // Also accept the common short form of an address range, such as 10.7.0.100-199, whose end is only the last
            // octet.
            let short =
                || Some(Ipv4Addr::from_bits(first.to_bits() & !0xff | u32::from(last.parse::<u8>().ok()?)));
            Self::new(first, last.parse().ok().or_else(short)?)
        };
        parsed().ok_or_else(|| ParseRangeError { text: text.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_is_read_with_its_host_bits_cleared_and_names_its_hosts() {
        let subnet: Ipv4Subnet = "10.7.0.9/29".parse().unwrap();
        assert_eq!(subnet.to_string(), "10.7.0.8/29");
        assert_eq!(subnet.mask(), Ipv4Addr::new(255, 255, 255, 248));
        let hosts: Vec<_> = subnet.hosts().map(|host| host.octets()[3]).collect();
        assert_eq!(hosts, [9, 10, 11, 12, 13, 14]);
        for (last, inside) in [(8, false), (9, true), (14, true), (15, false), (16, false)] {
            assert_eq!(subnet.contains_host(Ipv4Addr::new(10, 7, 0, last)), inside, "{last}");
        }
    }

    #[test]
    fn what_is_no_subnet_is_refused() {
        for bad in ["", "10.7.0.0", "10.7.0.0/31", "10.7.0.0/7", "10.7.0/24", "10.7.0.0/x", "fd00::/64"] {
            assert!(bad.parse::<Ipv4Subnet>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_hardware_address_is_written_with_colons_and_is_one_interface_s() {
        let mac = MacAddress([0x0a, 0, 1, 2, 0xff, 9]);
        assert_eq!((mac.to_string().as_str(), "0A:00:01:02:ff:09".parse()), ("0a:00:01:02:ff:09", Ok(mac)));
        for bad in [
            "",
            "0a:00:01:02:ff",
            "0a:00:01:02:ff:09:00",
            "0a:0:1:2:ff:9",
            "+a:00:01:02:ff:09",
            "01:00:5e:00:00:01",
            "00:00:00:00:00:00",
        ] {
            assert!(bad.parse::<MacAddress>().is_err(), "{bad}");
        }
    }

    #[test]
    fn subnets_overlap_when_one_lies_in_the_other() {
        let subnet: Ipv4Subnet = "10.7.0.0/24".parse().unwrap();
        for (address, prefix_len, expected) in [
            ([10, 7, 0, 9], 32, true),
            ([10, 7, 0, 128], 25, true),
            ([10, 0, 0, 0], 8, true),
            ([0, 0, 0, 0], 0, true),
            ([10, 7, 1, 0], 24, false),
            ([10, 7, 1, 1], 32, false),
        ] {
            assert_eq!(subnet.overlaps(address.into(), prefix_len), expected, "{address:?}/{prefix_len}");
        }
        assert!(subnet.contains([10, 7, 0, 255].into()) && !subnet.contains([10, 7, 1, 0].into()));
    }

    #[test]
    fn a_range_is_read_as_people_write_it() {
        let range = |text: &str| text.parse::<Ipv4Range>();
        for text in ["10.7.0.100-10.7.0.199", "10.7.0.100 - 10.7.0.199", "10.7.0.100-199"] {
            assert_eq!(range(text).unwrap().to_string(), "10.7.0.100-10.7.0.199");
        }
        assert_eq!(range("10.7.0.5").unwrap().to_string(), "10.7.0.5");
        assert!(range("10.7.0.5-10.7.0.9").unwrap().contains([10, 7, 0, 9].into()));
        for bad in ["", "10.7.0.9-10.7.0.5", "10.7.0.0/24", "10.7.0.5-", "-10.7.0.5", "10.7.0.5-300"] {
            assert!(range(bad).is_err(), "{bad}");
        }
    }
}
