//! Validation of NIC configurations.

use crate::request::{Refusal, check};
use guest_net::{Addressing, Ipv6Use, NetConfig, NicFilter, NicPolicy};
use proto::firewall::{AddressSet, PeerGroup};
use proto::traffic::{SyntaxError, parse_all};
use proto::{MacAddress, v1};
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;

/// The smallest MTU that virtio and DHCP allow, and the largest that a tap takes.
const MTU_MIN: u32 = 68;
const MTU_MAX: u32 = 65_521;

/// Validates and converts the configuration of a NIC.
///
/// # Errors
/// A field is invalid.
pub fn from_message(nic: &v1::NicConfig) -> Result<NetConfig, Refusal> {
    let mac = nic.mac.as_slice().try_into().map(MacAddress).map_err(|_| Refusal::Invalid {
        field: "nics.mac",
        problem: format!("a MAC address has 6 bytes, not {}", nic.mac.len()),
    })?;
    check(mac.0[0] & 1 == 0, "nics.mac", || format!("{mac} is a multicast address"))?;
    let ipv6 = match nic.ipv6.as_str() {
        "lan" => Ipv6Use::Lan,
        "off" => Ipv6Use::Off,
        // An older daemon sends no IPv6 mode, so default to `Lan` for a NIC without a pool-assigned address.
        "" if nic.ip.is_empty() => Ipv6Use::Lan,
        text => text.parse().map_or(Ipv6Use::LinkLocal, Ipv6Use::Prefix),
    };
    check(nic.mtu == 0 || nic.mtu >= MTU_MIN, "nics.mtu", || format!("{} is below {MTU_MIN}", nic.mtu))?;
    let mtu = u16::try_from(nic.mtu.min(MTU_MAX)).ok().and_then(NonZeroU16::new);
    let filter = NicFilter::default();
    if let Some(message) = &nic.policy {
        filter.set_policy(policy(message, &Peers::new())?);
    }
    if nic.ip.is_empty() {
        return Ok(NetConfig { mac, addressing: None, ipv6, mtu, filter });
    }
    let subnet = nic.subnet.parse().map_err(|_| Refusal::Invalid {
        field: "nics.subnet",
        problem: format!("`{}` is not a subnet", nic.subnet),
    })?;
    let gateway = if nic.gateway.is_empty() { None } else { Some(address("nics.gateway", &nic.gateway)?) };
    let dns = nic.dns.iter().map(|server| address("nics.dns", server)).collect::<Result<_, _>>()?;
    let ip = address("nics.ip", &nic.ip)?;
    // Convert the VM's name, which is not necessarily a valid host name.
    let host_name = if nic.host_name.is_empty() { String::new() } else { seed::host_name_of(&nic.host_name) };
    Ok(NetConfig {
        mac,
        addressing: Some(Addressing { ip, subnet, gateway, dns, host_name, domain: nic.domain.clone() }),
        ipv6,
        mtu,
        filter,
    })
}

/// Sets of addresses by their digests.
pub type Peers = HashMap<Vec<u8>, AddressSet>;

/// Validates and converts the options and firewall rules of a NIC.
///
/// # Errors
/// A field is invalid.
pub fn policy(message: &v1::NicPolicy, known: &Peers) -> Result<NicPolicy, Refusal> {
    let invalid = |error: SyntaxError| Refusal::Invalid { field: "nics.policy", problem: error.to_string() };
    let group = |it: &v1::PeerGroup| {
        let addresses = if it.prefixes.is_empty() && !it.digest.is_empty() {
            let problem = "it refers to addresses that the process does not have".to_owned();
            known.get(&it.digest).cloned().ok_or(Refusal::Invalid { field: "nics.policy", problem })?
        } else {
            parse_all(&it.prefixes).map_err(invalid)?.into()
        };
        Ok(PeerGroup {
            addresses,
            inbound: parse_all(&it.inbound).map_err(invalid)?,
            outbound: parse_all(&it.outbound).map_err(invalid)?,
        })
    };
    Ok(NicPolicy {
        options: message.options.clone().unwrap_or_default().parse().map_err(invalid)?,
        firewall: message.firewall.iter().map(group).collect::<Result<_, Refusal>>()?,
    })
}

fn address(field: &'static str, text: &str) -> Result<Ipv4Addr, Refusal> {
    let no_address = |_| Refusal::Invalid { field, problem: format!("`{text}` is not an IPv4 address") };
    text.parse().map_err(no_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nic() -> v1::NicConfig {
        v1::NicConfig {
            mac: vec![0x0a, 0, 0, 0, 0, 1],
            ip: "10.7.0.2".to_owned(),
            subnet: "10.7.0.0/24".to_owned(),
            gateway: String::new(),
            dns: vec!["10.7.0.1".to_owned()],
            host_name: "web1".to_owned(),
            ipv6: String::new(),
            mtu: 1450,
            ..v1::NicConfig::default()
        }
    }

    #[test]
    fn a_nic_is_read_with_and_without_addresses() {
        let addressing = from_message(&nic()).unwrap().addressing.unwrap();
        assert_eq!((addressing.ip, addressing.gateway), (Ipv4Addr::new(10, 7, 0, 2), None));
        let bare = v1::NicConfig { mac: nic().mac, ..v1::NicConfig::default() };
        assert_eq!(from_message(&bare).unwrap().addressing, None);
        assert_eq!([&nic(), &bare].map(|nic| from_message(nic).unwrap().mtu), [NonZeroU16::new(1450), None]);
        let named = v1::NicConfig { host_name: "db_2".to_owned(), ..nic() };
        assert_eq!(from_message(&named).unwrap().addressing.unwrap().host_name, "db-2");
    }

    #[test]
    fn a_nic_has_of_ipv6_what_it_is_told_and_from_an_older_daemon_what_it_had() {
        let ipv6 = |text: &str, ip: &str| {
            let (ipv6, ip) = (text.to_owned(), ip.to_owned());
            from_message(&v1::NicConfig { ipv6, ip, ..nic() }).unwrap().ipv6
        };
        assert_eq!(
            ["lan", "off", ""].map(|text| ipv6(text, "10.7.0.2")),
            [Ipv6Use::Lan, Ipv6Use::Off, Ipv6Use::LinkLocal]
        );
        assert_eq!(["lan", "off", ""].map(|text| ipv6(text, "")), [Ipv6Use::Lan, Ipv6Use::Off, Ipv6Use::Lan]);
    }

    #[test]
    fn each_unusable_field_is_named() {
        type Spoil = fn(&mut v1::NicConfig);
        let cases: [(&str, Spoil); 7] = [
            ("nics.mtu", |nic| nic.mtu = 67),
            ("nics.mac", |nic| nic.mac = vec![1]),
            ("nics.mac", |nic| nic.mac = vec![0xff; 6]),
            ("nics.ip", |nic| nic.ip = "fd00::1".to_owned()),
            ("nics.subnet", |nic| nic.subnet = "10.7.0.0".to_owned()),
            ("nics.gateway", |nic| nic.gateway = "x".to_owned()),
            ("nics.dns", |nic| nic.dns = vec![String::new()]),
        ];
        for (expected, spoil) in cases {
            let mut nic = nic();
            spoil(&mut nic);
            match from_message(&nic) {
                Err(Refusal::Invalid { field, .. }) => assert_eq!(field, expected),
                other => panic!("{expected}: {other:?}"),
            }
        }
    }
}
