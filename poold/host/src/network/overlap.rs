//! Checks whether a guest subnet overlaps this host's own addresses.

use super::link_name::NAME_BYTES;
use pool_state::{command::CreateNetwork, rejection::NetworkRejection, state::NetworkLink};
use std::net::Ipv4Addr;

/// Name prefix of the bridges that the pool creates; see [`plan`](super::plan).
const OWN_BRIDGE: &str = "pnet";

/// Checks that a NAT network's subnet contains no address of this host. This is only an early aid, not a pool-wide
/// rule, since other hosts may have other addresses.
///
/// # Errors
/// Fails with the conflicting address.
pub fn check_subnet_here(create: &CreateNetwork, host: &str) -> Result<(), NetworkRejection> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?.as_sockaddr_in()?.ip();
        // Skip the bridges that the pool created, because a deleted network's bridge may linger briefly.
        (!is_own(&interface.interface_name)).then_some(address)
    });
    check(create, host, addresses)
}

fn is_own(interface: &str) -> bool {
    let id = interface.strip_prefix(OWN_BRIDGE).unwrap_or_default();
    // Also recognise bridge names that hold a hash of the network ID. IDs issued after a pool recovery are too long for
    // an interface name.
    let is_hashed = id.starts_with('x') && interface.len() == NAME_BYTES - 1;
    is_hashed || !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit())
}

fn check(
    create: &CreateNetwork,
    host: &str,
    mut addresses: impl Iterator<Item = Ipv4Addr>,
) -> Result<(), NetworkRejection> {
    let subnet = create.addressing.as_ref().filter(|_| create.link == NetworkLink::Nat);
    let Some(subnet) = subnet.map(|addressing| addressing.subnet) else { return Ok(()) };
    match addresses.find(|address| subnet.contains(*address)) {
        Some(address) => Err(NetworkRejection::SubnetOfHost { subnet, address, host: host.to_owned() }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::state::{Ipv6Mode, NetworkAddressing};

    #[test]
    fn guests_get_no_subnet_that_the_host_is_in() {
        let create = |link, subnet: &str| CreateNetwork {
            name: "lab".to_owned(),
            link,
            addressing: Some(NetworkAddressing::of(subnet.parse().unwrap())),
            ipv6: Ipv6Mode::default(),
        };
        let own = || [Ipv4Addr::new(192, 168, 1, 5)].into_iter();
        let refusal = check(&create(NetworkLink::Nat, "192.168.0.0/16"), "h1", own()).unwrap_err();
        assert!(refusal.to_string().contains("192.168.1.5, the address of host h1"), "{refusal}");
        assert_eq!(check(&create(NetworkLink::Nat, "192.168.2.0/24"), "h1", own()), Ok(()));
        let bridge = NetworkLink::Bridge { bridge: "br0".to_owned() };
        assert_eq!(check(&create(bridge, "192.168.1.0/24"), "h1", own()), Ok(()));
        assert!(check_subnet_here(&create(NetworkLink::Nat, "127.0.0.0/8"), "h1").is_err());
        assert!(is_own("pnet17") && !is_own("pnet") && !is_own("eth0"));
        let recovered = super::super::link_name::interface_name(OWN_BRIDGE, &(1_u64 << 45).to_string());
        assert!(is_own(&recovered) && !is_own("pnetx"), "{recovered}");
    }
}
