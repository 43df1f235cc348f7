//! Finds other programs' firewall chains that drop guest traffic, and suggests a remedy.

use super::{
    iptables::NFT_IPV4,
    kernel::Kernel,
    link::Link,
    ruleset::{ChainName, Packet, Ruleset},
};
use std::{io, net::Ipv4Addr};

/// Sysctl that makes bridged IPv4 packets pass the forward hook too. It exists with the `br_netfilter` module, which
/// Docker loads.
const BRIDGE_FILTER: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";

/// Name pattern of all bridges that the pool creates.
const OWN_BRIDGES: &str = "pnet*";

/// The bridge that carries the guests of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestBridge {
    /// The bridge's interface name.
    pub name: String,
    /// The gateway's address if the network uses NAT. It serves as a sample address from the guests' subnet.
    pub nat: Option<Ipv4Addr>,
}

/// Returns the interface with the IPv4 default route, or an empty string if there is none.
pub fn uplink(links: &[Link]) -> &str {
    links.iter().find(|link| link.has_ipv4_gateway()).map_or("", |link| &link.name)
}

impl GuestBridge {
    /// Returns the chains that drop ordinary guest traffic, without duplicates.
    pub fn dropping(&self, ruleset: &Ruleset, uplink: &str) -> Vec<ChainName> {
        let (name, guest) = (self.name.as_str(), self.nat);
        let new = Packet { state: "new", source: guest, ..Packet::default() };
        let mut packets = vec![Packet { bridge: Some(name), input: "pv", output: "pv", ..new }];
        if std::fs::read_to_string(BRIDGE_FILTER).is_ok_and(|value| value.trim() == "1") {
            packets.push(Packet { input: name, output: name, destination: guest, ..new });
        }
        if self.nat.is_some() {
            let reply = Packet { state: "established", destination: guest, ..Packet::default() };
            packets.push(Packet { input: name, output: uplink, ..new });
            packets.push(Packet { input: uplink, output: name, ..reply });
        }
        let mut chains = Vec::new();
        for chain in packets.into_iter().flat_map(|packet| ruleset.dropping(packet)) {
            if !chains.contains(chain) {
                chains.push(chain.clone());
            }
        }
        chains
    }

    /// Returns a message that names the firewall chain that drops guest traffic, and the command that allows it.
    pub fn finding(&self, chain: &ChainName) -> String {
        let name = &self.name;
        let insert = format!("insert rule {chain}");
        let nft =
            |rules: String| format!("run `nft '{rules}'`, and add the same to the firewall's configuration");
        let firewalld =
            |change: String| format!("run `firewall-cmd --permanent {change}` and `firewall-cmd --reload`");
        let remedy = match (chain.family.as_str(), chain.table.as_str(), self.nat) {
            // nftables' bridge family matches on bridge ports, so accept all taps by their common name prefix.
            ("bridge", ..) => {
                nft(format!("{insert} iifname \"pv*\" accept; {insert} oifname \"pv*\" accept"))
            }
            (_, "firewalld", Some(_)) => {
                firewalld(format!("--zone=trusted --add-interface={}", name.replace('*', "+")))
            }
            // For a network without NAT, advise forwarding within the bridge's current firewalld zone. The trusted zone
            // would also expose any address that the host has on this bridge.
            (_, "firewalld", None) => {
                format!(
                    "with the ZONE that has {name}, {}",
                    firewalld("--zone=ZONE --add-forward".to_owned())
                )
            }
            (.., Some(_)) => nft(format!(
                "{insert} iifname \"{name}\" accept; {insert} oifname \"{name}\" ct state established,related accept"
            )),
            (.., None) => nft(format!("{insert} iifname \"{name}\" oifname \"{name}\" accept")),
        };
        format!("the firewall chain `{chain}` drops packets of guests on {name}; {remedy}")
    }
}

/// Returns a message with a remedy for each firewall chain that drops guest traffic and that the daemon can't open
/// itself. Blocks.
///
/// Examines the pool's own bridges and those with a running VM. If there are none, examines a hypothetical NAT network.
///
/// # Errors
/// Fails if the links or the ruleset can't be listed, with [`io::ErrorKind::NotFound`] if `nft` is missing.
pub fn forward_drops() -> io::Result<Vec<String>> {
    let (ruleset, links) = (Ruleset::list()?, links()?);
    let has_vm = |bridge: &Link| {
        links.iter().any(|tap| tap.is_tap && tap.name.starts_with("pv") && tap.master == Some(bridge.index))
    };
    let bridges = links.iter().filter(|link| link.is_bridge).filter_map(|link| {
        let is_own = link.name.starts_with("pnet");
        let nat = link.addresses.first().filter(|_| is_own).map(|(gateway, _)| *gateway);
        (is_own || has_vm(link)).then(|| GuestBridge { name: link.name.clone(), nat })
    });
    let mut bridges: Vec<GuestBridge> = bridges.collect();
    if bridges.is_empty() {
        bridges.push(GuestBridge { name: OWN_BRIDGES.to_owned(), nat: Some(Ipv4Addr::UNSPECIFIED) });
    }
    let (mut chains, mut findings) = (Vec::new(), Vec::new());
    for bridge in &bridges {
        for chain in bridge.dropping(&ruleset, uplink(&links)) {
            if !chains.contains(&chain) && !is_shared(&chain) {
                findings.push(bridge.finding(&chain));
                chains.push(chain);
            }
        }
    }
    Ok(findings)
}

/// Returns whether the daemon adds its own accept rules to the firewall chain `chain`.
fn is_shared(chain: &ChainName) -> bool {
    NFT_IPV4.name().as_ref() == Some(chain) && NFT_IPV4.list().is_ok()
}

/// Lists the host's network interfaces. Uses a separate thread with its own Tokio runtime, since the caller may or may
/// not be inside a runtime.
fn links() -> io::Result<Vec<Link>> {
    let list = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        runtime.block_on(async { Kernel::connect()?.links().await }).map_err(io::Error::other)
    };
    let listed = std::thread::Builder::new().spawn(list)?.join();
    listed.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::sandbox::{in_namespace, nft, sh};

    fn forward(table: &str, policy: &str, rules: &str) -> String {
        format!(
            "table {table} {{\nchain forward {{\ntype filter hook forward priority 0; policy {policy};\n{rules}\n}}\n}}\n"
        )
    }

    /// Runs the shell command that a diagnostic message suggests as its remedy, in backquotes.
    fn follow(finding: &str) {
        sh(finding.split('`').nth(3).unwrap());
    }

    #[test]
    fn a_chain_that_drops_is_named_until_its_remedy_is_applied() {
        in_namespace(|| {
            assert_eq!(forward_drops().unwrap(), [""; 0]);
            nft(&forward("inet filter", "drop", "tcp dport 22 accept"));
            nft(&forward("bridge layer2", "accept", "counter drop"));
            let findings = forward_drops().unwrap();
            assert_eq!(findings.len(), 2, "{findings:?}");
            assert!(findings[1].contains("`inet filter forward`"), "{findings:?}");
            findings.iter().for_each(|finding| follow(finding));
            assert_eq!(forward_drops().unwrap(), [""; 0]);
        });
    }

    #[test]
    fn only_chains_that_drop_ordinary_traffic_count() {
        in_namespace(|| {
            sh("ip link add pnet7 type bridge; ip address add 10.7.0.1/24 dev pnet7");
            let replies = "ct state vmap { established : accept, invalid : drop }";
            for (policy, rules, drops) in [
                (
                    "accept",
                    "tcp dport 25 drop; ct state invalid drop; iifname \"eth9\" drop".to_owned(),
                    false,
                ),
                ("accept", "limit rate over 9/second drop".to_owned(), false),
                ("accept", "iifname != \"eth9\" log reject".to_owned(), true),
                ("drop", "iifname \"pnet7\" accept".to_owned(), true),
                ("drop", format!("{replies}; iifname {{ \"pnet7\", \"x\" }} accept"), false),
                ("drop", format!("{replies}; ip saddr 10.0.0.0/8 accept"), false),
                ("drop", format!("{replies}; ip saddr 10.8.0.0/24 accept"), true),
            ] {
                nft(&format!("flush ruleset\n{}", forward("ip own", policy, &rules)));
                assert_eq!(forward_drops().unwrap().len(), usize::from(drops), "{policy}: {rules}");
            }
            nft("add table ip own { flags dormant; }");
            // A `DROP` policy in the iptables `FORWARD` chain must not be reported, because the daemon adds its own
            // accept rules to that chain.
            sh("iptables-nft -P FORWARD DROP");
            assert_eq!(forward_drops().unwrap(), [""; 0]);
        });
    }

    #[test]
    fn the_zones_of_firewalld_are_followed() {
        in_namespace(|| {
            sh("ip link add pnet7 type bridge; ip address add 10.7.0.1/24 dev pnet7");
            nft("table inet firewalld {
                chain trusted { accept; }
                chain public { meta l4proto icmp accept; }
                chain zones { goto public; }
            }");
            let rules = "ct state { established, related } accept; ct status dnat accept; jump zones; reject";
            nft(&forward("inet firewalld", "accept", rules));
            let findings = forward_drops().unwrap();
            assert!(findings[0].contains("--zone=trusted --add-interface=pnet7"), "{findings:?}");
            nft("insert rule inet firewalld zones iifname \"pnet7\" goto trusted");
            assert_eq!(forward_drops().unwrap(), [""; 0]);
        });
    }
}
