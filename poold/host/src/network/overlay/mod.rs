//! Connects the bridges of private networks across hosts. The kernel learns where guests are.
//!
//! ```text
//!  bridge ─ VXLAN port ─┬─ [ namespace: VXLAN socket ─ wg0 ] ─ UDP 7444
//!                       └─ plain: UDP 7445, from hosts only
//! ```

mod desired;
mod probes;
mod wireguard;

pub use desired::DesiredOverlay;

use super::link::{Link, LinkOwner, own_bridge};
use super::namespace::{Namespace, link_index, set_sysctls};
use super::programs::{batch, nft, require, run};
use super::{changes::Changes, link_name::interface_name, nat::set, ruleset::TABLE_PREFIX};
use desired::{Peer, Segment};
use pool_state::state::private_network::VXLAN_PORT;
use probes::Prober;
use proto::NetworkId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use std::{io, net::IpAddr};

/// Interval at which settings without change notifications are restored.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Every host needs the router's programs too.
const PROGRAMS: [(&str, &str); 3] =
    [("bridge", "iproute2"), ("nft", "nftables"), ("dnsmasq", "dnsmasq-base")];
/// The address of the forwarding entries that get broadcasts.
const FLOOD: &str = "00:00:00:00:00:00";

#[derive(Debug, Default)]
pub struct OverlayFindings {
    pub missing: BTreeMap<NetworkId, String>,
    pub degraded: BTreeMap<NetworkId, String>,
}

pub struct Overlay {
    pub public_key: Option<[u8; 32]>,
    /// The settings of the last pass without a failure.
    applied: Option<(DesiredOverlay, Instant)>,
    ruleset_changes: Changes,
    filter: Option<Filter>,
    probers: BTreeMap<NetworkId, Prober>,
}

/// The loaded filter of unencrypted VXLAN. It is loaded again only if it differs, because any change of the ruleset makes the
/// firewall load its own table, which takes a second with hundreds of networks.
struct Filter {
    script: String,
    /// The table as `nft` listed it after the script.
    listing: String,
}

impl Default for Overlay {
    fn default() -> Self {
        Self {
            public_key: None,
            applied: None,
            ruleset_changes: Changes::of_ruleset(),
            filter: None,
            probers: BTreeMap::new(),
        }
    }
}

fn port_name(id: NetworkId) -> String {
    interface_name("povl", &id.0.to_string())
}

impl Overlay {
    /// Brings the tunnels in line with `wanted`, and probes them. The bridges must exist. It blocks.
    pub fn apply(&mut self, ours: &LinkOwner, wanted: &DesiredOverlay, links: &[Link]) -> OverlayFindings {
        let by_name = links.iter().map(|link| (link.name.as_str(), link)).collect();
        let pass = Pass { ours, wanted, links, by_name, namespace: Namespace::new(ours, "overlay") };
        let mut findings = OverlayFindings::default();
        let is_intact = |filter: &Filter| pass.list_filter().is_ok_and(|now| now == filter.listing);
        let is_edited = self.ruleset_changes.any() && self.filter.take_if(|it| !is_intact(it)).is_some();
        let is_current =
            self.applied.as_ref().is_some_and(|(last, at)| last == wanted && at.elapsed() < RECHECK_INTERVAL);
        if is_edited
            || !is_current
            || !wanted.segments.iter().all(|(id, segment)| pass.has_port(*id, segment))
        {
            let common = pass.remove_stale().and_then(|()| require(&PROGRAMS));
            let (plain, encrypted) = (
                pass.filter_plain(&mut self.filter),
                wireguard::apply(&pass.namespace, wanted).map(|key| self.public_key = key),
            );
            for (id, segment) in &wanted.segments {
                let transport = common.as_ref().and(if segment.plain { &plain } else { &encrypted }.as_ref());
                let result = transport
                    .map_err(io::Error::to_string)
                    .and_then(|()| pass.connect(*id, segment).map_err(|error| error.to_string()));
                findings.missing.extend(result.err().map(|problem| (*id, problem)));
            }
            let connected = wanted.segments.iter().filter(|(id, _)| !findings.missing.contains_key(id));
            let connected: BTreeMap<_, _> = connected.map(|(id, segment)| (*id, segment)).collect();
            if let Err(error) = pass.set_peers(&connected) {
                findings.missing.extend(connected.into_keys().map(|id| (id, error.to_string())));
            }
            self.applied = findings.missing.is_empty().then(|| (wanted.clone(), Instant::now()));
        }
        self.probers.retain(|id, _| wanted.probing.contains_key(id));
        let mut problems = BTreeMap::new();
        for (id, peers) in wanted.probing.iter().filter(|(id, _)| !findings.missing.contains_key(id)) {
            let port = port_name(*id);
            let sender = (ours.host, ours.bridge_address(&port));
            let probed =
                self.probers.entry(*id).or_default().poll(&port, sender, &wanted.segments[id], peers);
            let problem = probed.unwrap_or_else(|error| Some(format!("it can't be probed: {error}")));
            problems.extend(problem.map(|text| (*id, text)));
        }
        let degraded =
            wanted.segments.iter().filter_map(|(id, it)| Some((*id, problems.get(&it.probed_by)?.clone())));
        findings.degraded = degraded.collect();
        findings
    }
}

struct Pass<'a> {
    ours: &'a LinkOwner,
    wanted: &'a DesiredOverlay,
    links: &'a [Link],
    by_name: BTreeMap<&'a str, &'a Link>,
    namespace: Namespace,
}

impl Pass<'_> {
    fn has_plain(&self) -> bool {
        self.wanted.segments.values().any(|it| it.plain)
    }

    fn table(&self) -> String {
        format!("{TABLE_PREFIX}{}", self.namespace.name.replace('-', "_"))
    }

    /// Returns the alias of a VXLAN port, which records the settings that need a new port.
    fn alias(&self, segment: &Segment) -> String {
        format!(
            "{} vxlan {} {}",
            self.ours.alias(),
            segment.vni,
            if segment.plain { "plain" } else { "encrypted" }
        )
    }

    fn ports(&self) -> impl Iterator<Item = &Link> {
        let mark = self.ours.alias() + " vxlan ";
        self.links.iter().filter(move |link| link.alias.starts_with(&mark))
    }

    fn bridge(&self, id: NetworkId) -> Option<&Link> {
        self.by_name.get(own_bridge(id.0).as_str()).copied().filter(|link| link.is_of_pool(self.ours))
    }

    fn has_port(&self, id: NetworkId, segment: &Segment) -> bool {
        let (name, bridge) = (port_name(id), self.bridge(id).map(|it| it.index));
        self.by_name.get(name.as_str()).is_some_and(|it| {
            it.alias == self.alias(segment) && it.is_up && it.mtu == segment.mtu && it.master == bridge
        })
    }

    fn remove_stale(&self) -> io::Result<()> {
        let wanted: BTreeSet<String> = self.wanted.segments.keys().copied().map(port_name).collect();
        batch(
            "ip",
            &self
                .ports()
                .filter(|it| !wanted.contains(&it.name))
                .map(|it| format!("link delete {}\n", it.name))
                .collect::<String>(),
        )
    }

    fn list_filter(&self) -> io::Result<String> {
        run("nft", &["list", "table", "inet", &self.table()], "")
    }

    /// Accepts unencrypted VXLAN only from hosts, and not from the guests that are masqueraded as one.
    fn filter_plain(&self, loaded: &mut Option<Filter>) -> io::Result<()> {
        let table = self.table();
        let mut script = format!("add table inet {table}\ndelete table inet {table}\n");
        if self.has_plain() {
            let (mut input, mut forward) = (String::new(), String::new());
            for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
                let Some(hosts) = set(self.wanted.hosts.iter().filter(|ip| ip.is_ipv4() == is_ipv4)) else {
                    continue;
                };
                input +=
                    &format!("udp dport {VXLAN_PORT} iifname != \"pnet*\" {family} saddr {hosts} accept; ");
                forward += &format!("udp dport {VXLAN_PORT} {family} daddr {hosts} drop; ");
            }
            script += &format!(
                "table inet {table} {{
                chain input {{ type filter hook input priority filter; {input}udp dport {VXLAN_PORT} drop; }}
                chain forward {{ type filter hook forward priority filter; {forward}}}
                }}\n"
            );
            if loaded.as_ref().is_none_or(|it| it.script != script) {
                *loaded = None;
                nft(&script)?;
                *loaded = Some(Filter { script, listing: self.list_filter()? });
            }
        } else if loaded.take().is_some() || self.ports().next().is_some() {
            nft(&script)?;
        }
        Ok(())
    }

    fn connect(&self, id: NetworkId, segment: &Segment) -> io::Result<()> {
        let (port, Segment { vni, mtu, plain, .. }) = (port_name(id), segment);
        let bridge = &self.bridge(id).ok_or_else(|| io::Error::other("its bridge is missing"))?.name;
        if !self.has_port(id, segment) {
            if link_index(&port).is_ok() {
                batch("ip", &format!("link delete {port}\n"))?;
            }
            // When a learned address moves, the kernel keeps its cached route, even over a failed link. Any TOS
            // turns that cache off. This one has only an ECN bit, which the inner packet's replaces.
            let tos = if *plain { " tos 2" } else { "" };
            // A VXLAN's socket stays in the namespace from which the link is created.
            let family = if *plain && self.wanted.is_over_ipv6 { " local ::" } else { "" };
            let add = format!(
                "link add {port} netns {} mtu {mtu} type vxlan id {vni} dstport {VXLAN_PORT}{tos}{family}\n",
                nix::unistd::gettid()
            );
            let added = if *plain { batch("ip", &add) } else { self.namespace.enter(|| batch("ip", &add)) };
            added.map_err(|error| {
                io::Error::other(format!("can't create a VXLAN ({error}); run `modprobe vxlan`"))
            })?;
            set_sysctls(&[(&format!("ipv6/conf/{port}/disable_ipv6"), 1)])?;
            batch("ip", &format!("link set {port} alias \"{}\" master {bridge} up\n", self.alias(segment)))?;
        }
        Ok(())
    }

    /// Sets the hosts that get broadcasts, and forgets the guests that were learned behind a former one. All networks share
    /// one listing and one batch, since each takes a process.
    fn set_peers(&self, segments: &BTreeMap<NetworkId, &Segment>) -> io::Result<()> {
        #[derive(serde::Deserialize)]
        struct Entry {
            ifname: String,
            mac: String,
            dst: Option<IpAddr>,
        }
        if segments.is_empty() {
            return Ok(());
        }
        let mut by_port = BTreeMap::<String, Vec<(String, IpAddr)>>::new();
        for entry in serde_json::from_str::<Vec<Entry>>(&run("bridge", &["-json", "fdb", "show"], "")?)? {
            by_port.entry(entry.ifname).or_default().extend(entry.dst.map(|ip| (entry.mac, ip)));
        }
        let (mut additions, mut deletions) = (String::new(), String::new());
        for (id, segment) in segments {
            let address = |peer: &Peer| {
                if segment.plain { Some(peer.address) } else { Some(peer.tunnel?.address.into()) }
            };
            let peers: BTreeSet<IpAddr> = self.wanted.peers.iter().filter_map(address).collect();
            let port = port_name(*id);
            let entries = by_port.remove(&port).unwrap_or_default();
            let present: BTreeSet<IpAddr> =
                entries.iter().filter(|(mac, _)| mac == FLOOD).map(|(_, ip)| *ip).collect();
            additions.extend(
                peers.difference(&present).map(|ip| format!("fdb append {FLOOD} dev {port} dst {ip}\n")),
            );
            let stale = entries.iter().filter(|(_, ip)| present.contains(ip) && !peers.contains(ip));
            deletions.extend(stale.map(|(mac, ip)| format!("fdb delete {mac} dev {port} dst {ip} self\n")));
        }
        batch("bridge", &(additions + &deletions))
    }
}
