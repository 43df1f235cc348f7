//! The pool's accept rules in the iptables `FORWARD` chain, which Docker and ufw configure to drop packets. All calls
//! block.
//!
//! The rules exist only while the chain drops by default, so they don't bypass the selective rules of a chain that
//! accepts by default. They are inserted at the head, with the name of the pool's table as their comment. They are
//! written with `iptables`, because it refuses a chain containing rules that it can't translate.

use super::{programs::run, ruleset::ChainName};
use std::{fmt::Write as _, io};

/// Seconds to wait for the lock of the legacy iptables backend.
const LOCK_WAIT: &str = "5";

/// One of the `FORWARD` chains of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedChain {
    /// The iptables variant that manages the chain.
    pub program: &'static str,
    /// Address family: `ip` or `ip6`.
    pub family: &'static str,
    /// The `/proc` file that lists the iptables tables; set only for the legacy backend.
    pub legacy_tables: Option<&'static str>,
}

/// The IPv4 `FORWARD` chain of `iptables-nft`.
pub const NFT_IPV4: SharedChain = SharedChain { program: "iptables-nft", family: "ip", legacy_tables: None };

/// The `FORWARD` chains of both iptables backends; a packet traverses both.
pub const SHARED_CHAINS: [SharedChain; 4] = [
    NFT_IPV4,
    SharedChain { program: "ip6tables-nft", family: "ip6", legacy_tables: None },
    SharedChain { program: "iptables-legacy", family: "ip", legacy_tables: Some("ip_tables_names") },
    SharedChain { program: "ip6tables-legacy", family: "ip6", legacy_tables: Some("ip6_tables_names") },
];

/// Returns the iptables matches for traffic between the ports of a bridge.
pub fn bridged(bridge: &str) -> Vec<String> {
    vec![format!("-i {bridge} -o {bridge}")]
}

/// Returns the iptables matches for the traffic of a NAT network. Traffic that the pool's own nftables table blocks
/// stays blocked.
pub fn routed(bridge: &str) -> Vec<String> {
    vec![format!("-i {bridge}"), format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED")]
}

/// Returns the iptables match for connections to a network's forwarded ports.
pub fn published(bridge: &str) -> String {
    format!("-o {bridge} -m conntrack --ctstate DNAT")
}

impl SharedChain {
    /// Returns the chain's name in the nftables ruleset, or `None` for the legacy backend.
    pub fn name(self) -> Option<ChainName> {
        let name = ChainName { family: self.family.into(), table: "filter".into(), name: "FORWARD".into() };
        self.legacy_tables.is_none().then_some(name)
    }

    /// Returns whether the legacy backend has a filter table, without listing the chain, which would create the table.
    pub fn is_legacy_in_use(self) -> bool {
        let names =
            self.legacy_tables.map(|file| std::fs::read_to_string(format!("/proc/thread-self/net/{file}")));
        names.and_then(Result::ok).is_some_and(|names| names.lines().any(|name| name == "filter"))
    }

    /// Lists the chain's policy and rules.
    ///
    /// # Errors
    /// Fails if the program is missing or can't read a chain that was written with `nft`.
    pub fn list(self) -> io::Result<String> {
        run(self.program, &["-w", LOCK_WAIT, "-S", "FORWARD"], "")
    }

    /// Maintains accept rules for `matches`, tagged with `comment`, if the chain drops by default. Returns whether the
    /// chain was changed.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::list`], or if the change is refused.
    pub fn open(self, comment: &str, matches: &[String]) -> io::Result<bool> {
        let Some(script) = changes(&self.list()?, comment, matches) else { return Ok(false) };
        run(&format!("{}-restore", self.program), &["-w", LOCK_WAIT, "--noflush"], &script).map(|_| true)
    }
}

/// Returns the input for `iptables-restore`, or `None` if the chain is already correct.
fn changes(listing: &str, comment: &str, matches: &[String]) -> Option<String> {
    let suffix = format!(" -m comment --comment {comment} -j ACCEPT");
    let rules: Vec<&str> = listing.lines().filter_map(|line| line.strip_prefix("-A FORWARD ")).collect();
    let final_drop = rules.iter().position(|rule| *rule == "-j DROP" || rule.starts_with("-j REJECT"));
    let drops = final_drop.is_some() || listing.lines().any(|line| line == "-P FORWARD DROP");
    let wanted = if drops { matches } else { &[] };
    let present: Vec<&str> = rules.iter().filter_map(|rule| rule.strip_suffix(&suffix)).collect();
    let is_shadowed = rules.iter().rposition(|rule| rule.ends_with(&suffix)).zip(final_drop);
    if present == wanted && is_shadowed.is_none_or(|(last, drop)| last < drop) {
        return None;
    }
    let deletions = present.iter().map(|rule| format!("-D FORWARD {rule}"));
    let insertions = wanted.iter().rev().map(|rule| format!("-I FORWARD 1 {rule}"));
    let mut script = "*filter\n".to_owned();
    for change in deletions.chain(insertions) {
        // Ignore the result: writing to a `String` can't fail.
        let _ = writeln!(script, "{change}{suffix}");
    }
    Some(script + "COMMIT\n")
}
