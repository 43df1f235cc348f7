//! Maintains the host's firewall rules for the pool's networks. All calls block.
//!
//! ```text
//!  claim forwarding ─▶ replace the table ─▶ switch forwarding on ─▶ open FORWARD ─▶ find other chains that drop
//! ```
//! The pool never has forwarding on without its nftables table: the table is created first and deleted last. If another
//! program changes the ruleset, e.g. by a flush, the next pass repairs it.

use super::link::Transit;
use super::{
    changes::Changes,
    forward::{self, GuestBridge},
    iptables::{self, SHARED_CHAINS},
    link::{Link, LinkOwner},
    nat::{ForwardingLimit, NatPolicy},
    plan::{DesiredNetworks, Problem},
    programs,
    routing::{self, Routing},
    ruleset::{ChainName, Ruleset, TABLE_PREFIX},
    udp_flows::UdpFlows,
};
use proto::NetworkId;
use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    path::Path,
    time::{Duration, Instant},
};

/// Interval between periodic firewall checks. They are needed because legacy iptables and sysctl send no change
/// notifications.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Interval at which the table is loaded although nothing shows a change, which takes a second with hundreds of networks. It
/// repairs an edit whose notification was discarded along with those of the pool's own.
const RELOAD_INTERVAL: Duration = Duration::from_secs(600);

/// All inputs that the firewall rules depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallInputs {
    table: String,
    nat: NatPolicy,
    own_dns: Vec<Ipv4Addr>,
    bridges: BTreeMap<NetworkId, GuestBridge>,
    uplink: String,
    limit: ForwardingLimit,
}

impl FirewallInputs {
    /// Collects the firewall inputs from the desired networks, the host's links and its name servers.
    pub fn new(ours: &LinkOwner, wanted: &DesiredNetworks, links: &[Link], own_dns: Vec<Ipv4Addr>) -> Self {
        let pool = ours.pool_id.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        // nft strings have no escape sequences, so names that would need one are skipped.
        let is_quotable =
            |name: &String| name.bytes().all(|it| it.is_ascii_graphic() && !b"\"\\*".contains(&it));
        let all = links.iter().filter(|link| link.is_bridge).map(|link| link.name.clone());
        let all: Vec<String> = all.filter(is_quotable).collect();
        let present = wanted.carriers().filter(|(_, name, _)| all.iter().any(|bridge| bridge == name));
        let bridges = present.map(|(id, name, _)| {
            let nat = wanted.nat.networks.get(&id).map(|network| network.gateway);
            (id, GuestBridge { name: name.to_owned(), nat })
        });
        let managed = all.iter().filter(|name| routing::is_managed_bridge(name)).cloned().collect();
        Self {
            table: format!("{TABLE_PREFIX}{pool}_{}", ours.host.0),
            nat: wanted.nat.clone(),
            own_dns,
            bridges: bridges.collect(),
            uplink: forward::uplink(links).to_owned(),
            limit: ForwardingLimit { bridges: all, managed },
        }
    }

    fn has_nat(&self) -> bool {
        !self.nat.networks.is_empty()
    }
}

/// The result of one reconciliation of the host's firewall rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Networks whose firewall rules can't be installed, each with the reason.
    pub problems: BTreeMap<NetworkId, Problem>,
    /// Networks whose packets are dropped by another program's firewall chain, each with the remedy.
    pub drops: BTreeMap<NetworkId, String>,
    /// Whether the pool's nftables table restricts forwarding, which must be reconciled even when there are no
    /// networks.
    pub is_limiting: bool,
}

/// Manages the rules that the pool adds to the host's packet filter.
pub struct Firewall {
    routing: Routing,
    changes: Changes,
    flows: UdpFlows,
    last: Option<(FirewallInputs, Instant, Findings)>,
    /// The last listing and its time, unless a change was notified since.
    listed: Option<(Ruleset, Instant)>,
    /// The script that made the table of that listing.
    loaded: Option<String>,
}

impl Firewall {
    /// Creates the firewall handle without changing any rules.
    pub fn new(routing: Routing, data_dir: &Path) -> Self {
        Self {
            routing,
            changes: Changes::of_ruleset(),
            flows: UdpFlows::load(data_dir),
            last: None,
            listed: None,
            loaded: None,
        }
    }

    /// Installs the firewall rules, unless they are known to be in place.
    pub fn apply(&mut self, needs: FirewallInputs) -> Findings {
        let has_changed = self.changes.any() || (needs.has_nat() && !routing::is_on());
        if let Some((last, at, findings)) = &self.last
            && *last == needs
            && at.elapsed() < RECHECK_INTERVAL
            && !has_changed
        {
            return findings.clone();
        }
        let known = self.listed.take().filter(|(_, at)| !has_changed && at.elapsed() < RELOAD_INTERVAL);
        let (mut ruleset, listed_at) = known.map_or_else(
            || {
                self.loaded = None;
                (list(), Instant::now())
            },
            |(ruleset, at)| (Some(ruleset), at),
        );
        let table = self.set_table(&needs, ruleset.as_ref());
        let (opened, has_edited) = open_shared_chains(&needs, ruleset.as_ref());
        let mut is_settled = table.is_ok();
        if has_edited || table == Ok(true) {
            // Discard the change notifications caused by our own rule edits. Listing the ruleset again shows any
            // concurrent changes by other programs.
            self.changes.any();
            ruleset = list();
            let is_flushed = ruleset.as_ref().is_some_and(|it| !it.has_chain(&needs.table, "forward"));
            is_settled &= !(needs.has_nat() && is_flushed);
        }
        let mut findings = Findings { is_limiting: self.routing.is_claimed(), ..Findings::default() };
        if let Err(problem) = table {
            findings.problems = needs.nat.networks.keys().map(|id| (*id, problem.clone())).collect();
        }
        for (id, bridge) in &needs.bridges {
            let mut chains = ruleset.iter().flat_map(|ruleset| bridge.dropping(ruleset, &needs.uplink));
            let chain = chains.find(|chain| !opened.contains(chain));
            findings.drops.extend(chain.map(|chain| (*id, bridge.finding(&chain))));
        }
        self.listed = ruleset.filter(|_| is_settled).map(|ruleset| (ruleset, listed_at));
        self.last = is_settled.then(|| (needs, Instant::now(), findings.clone()));
        findings
    }

    /// Updates the pool's nftables table and the IP forwarding sysctl. Returns whether the ruleset was modified.
    fn set_table(&mut self, needs: &FirewallInputs, ruleset: Option<&Ruleset>) -> Result<bool, Problem> {
        let switch_failed = |error: io::Error| Problem::Failed(format!("{}: {error}", routing::SWITCH));
        self.routing.review(needs.has_nat(), ruleset.unwrap_or(&Ruleset::default()), &needs.table);
        if !needs.has_nat() && needs.limit.managed.is_empty() {
            self.routing.switch_off().map_err(switch_failed)?;
        }
        let limit = self.routing.is_claimed().then_some(&needs.limit);
        let is_wanted = needs.has_nat() || limit.is_some();
        if !is_wanted && ruleset.is_some_and(|ruleset| !ruleset.has_chain(&needs.table, "postrouting")) {
            return Ok(false);
        }
        self.flows.set(needs.nat.forwards.iter().map(|&(_, ip, forward)| (ip, forward)));
        let script = needs.nat.script(&needs.table, &needs.own_dns, limit, &self.flows);
        let is_new = self.loaded.take().is_none_or(|loaded| loaded != script);
        let loaded = if is_new { programs::nft(&script) } else { Ok(()) };
        if loaded.is_err() && !routing::is_on() {
            // Loading the table failed and IP forwarding is off, so drop the record that the pool controls forwarding.
            // Another program may enable it before the next attempt.
            self.routing.forget();
        }
        match loaded {
            Ok(()) => {
                self.loaded = Some(script);
                let is_guest = |ip| needs.nat.networks.values().any(|it| it.subnet.contains(ip));
                self.flows.delete_stale(is_guest, &needs.nat.hosts);
            }
            // Without nftables there is no table to delete.
            Err(_) if !is_wanted && ruleset.is_none() => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Problem::Failed("`nft` is missing; run `apt-get install nftables`".to_owned()));
            }
            Err(error) => return Err(Problem::Failed(error.to_string())),
        }
        if needs.has_nat() && !routing::is_on() {
            // IP forwarding may have been disabled since it was last checked. Before enabling it, make sure that the
            // nftables table restricts forwarding to the pool's links.
            if limit.is_none() {
                return self.set_table(needs, ruleset);
            }
            self.routing.switch_on().map_err(switch_failed)?;
        }
        Ok(is_new)
    }
}

fn list() -> Option<Ruleset> {
    Ruleset::list().inspect_err(|error| tracing::debug!(%error, "can't list the nftables ruleset")).ok()
}

/// Maintains the pool's accept rules in the iptables chains. Returns the chains that now accept guest traffic, and
/// whether any was edited.
fn open_shared_chains(needs: &FirewallInputs, ruleset: Option<&Ruleset>) -> (Vec<ChainName>, bool) {
    let (mut opened, mut has_edited) = (Vec::new(), false);
    for chain in SHARED_CHAINS {
        let in_ruleset = |name: ChainName| ruleset.is_none_or(|ruleset| ruleset.contains(&name));
        if !chain.name().map_or_else(|| chain.is_legacy_in_use(), in_ruleset) {
            continue;
        }
        let matches = needs.bridges.values().flat_map(|bridge| match bridge.nat {
            Some(_) if chain.family == "ip" => iptables::routed(&bridge.name),
            _ => iptables::bridged(&bridge.name),
        });
        let has_forwards =
            |id: &NetworkId| needs.nat.forwards.iter().any(|it| it.0 == Transit::network_of(*id));
        let published = needs.nat.networks.iter().filter(|(id, _)| chain.family == "ip" && has_forwards(id));
        let matches = matches.chain(published.map(|(_, network)| iptables::published(&network.bridge)));
        match chain.open(&needs.table, &matches.collect::<Vec<_>>()) {
            Ok(is_edited) => {
                has_edited |= is_edited;
                opened.extend(chain.name());
            }
            // Log only at debug level: if this chain does drop guest packets, the later evaluation of the ruleset
            // reports it.
            Err(error) if chain.name().is_some() => tracing::debug!(%error, "can't open the FORWARD chain"),
            Err(error) => tracing::warn!(%error, chain.program, "can't open the FORWARD chain"),
        }
    }
    (opened, has_edited)
}

#[cfg(test)]
mod tests;
