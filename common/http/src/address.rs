//! Address filter for downloads, which protects against server-side request forgery (SSRF).
//!
//! A host can reach networks that its administrators' browsers can't: its own services, the storage ports of other
//! hosts, and a cloud's metadata service. Neither a user-supplied URL nor a redirect may lead to these.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The reason why a download address is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The download address is a loopback address.
    #[error("it belongs to this host")]
    Loopback,
    /// A link-local or site-local address, or a cloud's metadata service, which serves instance secrets.
    #[error("it is a link-local address")]
    LinkLocal,
    /// The download address belongs to this machine or to another host of the pool.
    #[error("it belongs to this machine or to a host of the pool")]
    Host,
    /// An unspecified, multicast, reserved or broadcast address.
    #[error("it is not the address of a server")]
    NotUnicast,
}

/// The IPv6 address of a cloud's metadata service, which lies outside the link-local range.
const METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// Checks that a download may come from `address`. `hosts` lists the addresses of this machine and of the pool's hosts.
///
/// # Errors
/// Returns the reason if the address is refused.
pub fn check(address: IpAddr, hosts: &[IpAddr]) -> Result<(), Refused> {
    // An IPv6 address that embeds an IPv4 address is checked as that IPv4 address.
    let address = embedded(address);
    match address {
        IpAddr::V4(address) => check_v4(address)?,
        IpAddr::V6(address) => check_v6(address)?,
    }
    if hosts.iter().any(|host| embedded(*host) == address) { Err(Refused::Host) } else { Ok(()) }
}

fn check_v4(address: Ipv4Addr) -> Result<(), Refused> {
    if address.is_loopback() {
        Err(Refused::Loopback)
    } else if address.is_link_local() {
        Err(Refused::LinkLocal)
    } else if address.octets()[0] == 0 || address.octets()[0] >= 224 {
        // Refuse 0.0.0.0/8, which Linux treats as the local host, and the multicast, reserved and broadcast ranges.
        Err(Refused::NotUnicast)
    } else {
        Ok(())
    }
}

fn check_v6(address: Ipv6Addr) -> Result<(), Refused> {
    if address.is_loopback() {
        Err(Refused::Loopback)
    } else if address.is_unicast_link_local() || address == METADATA || is_site_local(address) {
        Err(Refused::LinkLocal)
    } else if address.is_unspecified() || address.is_multicast() {
        Err(Refused::NotUnicast)
    } else {
        Ok(())
    }
}

/// Returns whether the address is in the site-local range `fec0::/10`, which is deprecated but still routed in some
/// networks.
fn is_site_local(address: Ipv6Addr) -> bool {
    address.segments()[0] & 0xffc0 == 0xfec0
}

/// Returns the IPv4 address embedded in a mapped, compatible, NAT64 or 6to4 IPv6 address. Other addresses are returned
/// unchanged.
fn embedded(address: IpAddr) -> IpAddr {
    let IpAddr::V6(six) = address else { return address };
    let [a, b, c, d, e, f, high, low] = six.segments();
    let v4 = |high: u16, low: u16| {
        let ([a, b], [c, d]) = (high.to_be_bytes(), low.to_be_bytes());
        IpAddr::V4(Ipv4Addr::new(a, b, c, d))
    };
    match (a, b, c, d, e, f) {
        (0, 0, 0, 0, 0, 0xffff) | (0, 0, 0, 0, 0xffff, 0) | (0x64, 0xff9b, 0, 0, 0, 0) => v4(high, low),
        // `::1` and `::` do not embed an IPv4 address.
        (0, 0, 0, 0, 0, 0) if high != 0 => v4(high, low),
        (0x2002, ..) => v4(b, c),
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(address: &str) -> Result<(), Refused> {
        check(address.parse().unwrap(), &["10.0.0.1".parse().unwrap(), "fd12::7".parse().unwrap()])
    }

    #[test]
    fn servers_are_reached_also_inside_of_an_own_network() {
        for address in ["151.101.2.132", "10.0.0.9", "192.168.1.20", "2a04:4e42::644", "fd12::8"] {
            assert_eq!(verdict(address), Ok(()), "{address}");
        }
    }

    #[test]
    fn nothing_leads_to_this_host_its_link_or_the_pool() {
        let cases = [
            ("127.0.0.1", Refused::Loopback),
            ("127.8.9.1", Refused::Loopback),
            ("::1", Refused::Loopback),
            ("::ffff:127.0.0.1", Refused::Loopback),
            ("::127.0.0.1", Refused::Loopback),
            ("64:ff9b::7f00:1", Refused::Loopback),
            ("2002:7f00:1::", Refused::Loopback),
            ("169.254.169.254", Refused::LinkLocal),
            ("::ffff:a9fe:a9fe", Refused::LinkLocal),
            ("fe80::1", Refused::LinkLocal),
            ("fec0::1", Refused::LinkLocal),
            ("fd00:ec2::254", Refused::LinkLocal),
            ("10.0.0.1", Refused::Host),
            ("::ffff:10.0.0.1", Refused::Host),
            ("fd12::7", Refused::Host),
            ("0.0.0.0", Refused::NotUnicast),
            ("0.1.2.3", Refused::NotUnicast),
            ("::", Refused::NotUnicast),
            ("224.0.0.1", Refused::NotUnicast),
            ("255.255.255.255", Refused::NotUnicast),
            ("ff02::1", Refused::NotUnicast),
        ];
        for (address, refused) in cases {
            assert_eq!(verdict(address), Err(refused), "{address}");
        }
    }
}
