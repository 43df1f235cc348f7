//! Keeps port forwards from capturing the ports of the host's own servers.

use super::nat::NatPolicy;
use proto::{
    NetworkId,
    traffic::{TCP, UDP},
};
use std::collections::BTreeMap;

/// Returns the ports on which a protocol's servers listen beyond loopback (proc_net(5)).
fn listening(protocol: u8) -> Vec<u16> {
    const LOOPBACK_V6: &str = "00000000000000000000000001000000";
    let (table, state) = if protocol == TCP { ("tcp", "0A") } else { ("udp", "07") };
    let text = ["", "6"]
        .map(|version| {
            std::fs::read_to_string(format!("/proc/thread-self/net/{table}{version}")).unwrap_or_default()
        })
        .concat();
    let port = |line: &str| {
        let mut fields = line.split_whitespace();
        let (address, port) = fields.nth(1)?.split_once(':')?;
        let is_loopback = address == LOOPBACK_V6 || (address.len() == 8 && address.ends_with("7F"));
        u16::from_str_radix(port, 16).ok().filter(|_| !is_loopback && fields.nth(1) == Some(state))
    };
    text.lines().filter_map(port).collect()
}

/// Removes the forwards whose ports are in use, and returns a finding for each affected network.
pub fn withhold_forwards(policy: &mut NatPolicy) -> BTreeMap<NetworkId, String> {
    let mut findings = BTreeMap::new();
    for protocol in [TCP, UDP] {
        let ports = std::cell::LazyCell::new(|| listening(protocol));
        let taken = policy.forwards.extract_if(.., |(.., it)| {
            it.protocol == protocol && ports.iter().any(|port| it.public.contains(*port))
        });
        findings.extend(taken.map(|(id, _, it)| {
            (
                id,
                format!(
                    "a program on this host listens on {it}, so it is not forwarded; choose another port"
                ),
            )
        }));
    }
    findings
}
