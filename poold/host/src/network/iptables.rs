//! The pool's accept rules in the `FORWARD` chain of iptables, which Docker and ufw make drop. All calls block.
//!
//! The rules exist only while the chain would drop everything else, so they don't bypass the selective rules of a chain that accepts by
//! default. They are inserted at the head, and carry the name of the pool's table as their comment. `iptables` writes them, because it
//! refuses a chain with rules that it can't translate.

use super::{programs::run, ruleset::ChainName};
use std::{fmt::Write as _, io};

/// Seconds to wait for the lock of the legacy backend.
const LOCK_WAIT: &str = "5";

/// One of the `FORWARD` chains of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedChain {
    /// The program that manages it.
    pub program: &'static str,
    /// `ip` or `ip6`.
    pub family: &'static str,
    /// Of the legacy backend: the file that lists its tables.
    pub legacy_tables: Option<&'static str>,
}

/// The chain that the nftables ruleset has for IPv4.
pub const NFT_IPV4: SharedChain = SharedChain { program: "iptables-nft", family: "ip", legacy_tables: None };

/// A packet passes the chains of both backends.
pub const SHARED_CHAINS: [SharedChain; 4] = [
    NFT_IPV4,
    SharedChain { program: "ip6tables-nft", family: "ip6", legacy_tables: None },
    SharedChain { program: "iptables-legacy", family: "ip", legacy_tables: Some("ip_tables_names") },
    SharedChain { program: "ip6tables-legacy", family: "ip6", legacy_tables: Some("ip6_tables_names") },
];

/// The matches that accept frames between the ports of a bridge.
pub fn bridged(bridge: &str) -> Vec<String> {
    vec![format!("-i {bridge} -o {bridge}")]
}

/// The matches that accept the traffic of a NAT network. The pool's own table still applies its blocks.
pub fn routed(bridge: &str) -> Vec<String> {
    vec![format!("-i {bridge}"), format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED")]
}

impl SharedChain {
    /// Its name in the nftables ruleset; none for the legacy backend.
    pub fn name(self) -> Option<ChainName> {
        let name = ChainName { family: self.family.into(), table: "filter".into(), name: "FORWARD".into() };
        self.legacy_tables.is_none().then_some(name)
    }

    /// Whether the legacy backend has its filter table. Listing the chain would create it.
    pub fn is_legacy_in_use(self) -> bool {
        let names =
            self.legacy_tables.map(|file| std::fs::read_to_string(format!("/proc/thread-self/net/{file}")));
        names.and_then(Result::ok).is_some_and(|names| names.lines().any(|name| name == "filter"))
    }

    /// Lists the policy and the rules.
    ///
    /// # Errors
    /// The program is missing, or can't read a chain that was written with `nft`.
    pub fn list(self) -> io::Result<String> {
        run(self.program, &["-w", LOCK_WAIT, "-S", "FORWARD"], "")
    }

    /// Makes the rules with this comment accept these matches, if the chain needs that. Returns whether it changed the chain.
    ///
    /// # Errors
    /// As [`Self::list`], or the change is refused.
    pub fn open(self, comment: &str, matches: &[String]) -> io::Result<bool> {
        let Some(script) = changes(&self.list()?, comment, matches) else { return Ok(false) };
        run(&format!("{}-restore", self.program), &["-w", LOCK_WAIT, "--noflush"], &script).map(|_| true)
    }
}

/// The input for `iptables-restore`; none if the chain is as it should be.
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
        // Writing to a string can't fail.
        let _ = writeln!(script, "{change}{suffix}");
    }
    Some(script + "COMMIT\n")
}
