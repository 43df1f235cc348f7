//! Parses the host's nftables ruleset from `nft --json` (libnftables-json(5)) and finds the chains that drop a given
//! packet.
//!
//! A packet must pass every base chain of its hook, so an accept in the pool's table can't undo a drop in another table. The evaluation
//! knows interfaces, connection state and the guest's address. A rule with any other condition selects special traffic, such as one port,
//! and is skipped.

use super::programs;
use serde::Deserialize;
use serde_json::Value;
use std::{collections::HashMap, fmt, io, net::Ipv4Addr};

/// The kernel's limit on nested jumps between chains.
const JUMPS_MAX: usize = 16;

/// Maximum number of rules evaluated per packet and base chain. Chains that are entered many times could otherwise take
/// exponential time.
const RULES_MAX: usize = 100_000;

/// Name prefix of the nftables tables of all pools.
pub const TABLE_PREFIX: &str = "pool_";

/// Identifies an nftables chain.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ChainName {
    /// Address family: `ip`, `inet`, `bridge` and so on.
    pub family: String,
    /// Name of the nftables table that contains the chain.
    pub table: String,
    /// Name of the chain within its table.
    pub name: String,
}

impl fmt::Display for ChainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.family, self.table, self.name)
    }
}

/// A typical IPv4 packet at a forward hook, used to evaluate the ruleset.
#[derive(Debug, Clone, Copy, Default)]
pub struct Packet<'a> {
    /// Name of the bridge that the packet crosses when evaluating a `bridge` family chain; `None` for `ip` and `inet`
    /// chains.
    pub bridge: Option<&'a str>,
    /// Name of the interface on which the packet arrives.
    pub input: &'a str,
    /// Name of the interface through which the packet leaves.
    pub output: &'a str,
    /// The packet's connection tracking state.
    pub state: &'a str,
    /// The packet's source IP address, if known.
    pub source: Option<Ipv4Addr>,
    /// The packet's destination address, if known.
    pub destination: Option<Ipv4Addr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Accept,
    Drop,
    Return,
}

#[derive(Deserialize)]
struct Listing {
    #[serde(default)]
    nftables: Vec<Object>,
}

/// A table, chain or rule. The rules of pools are dropped as they are read: nothing evaluates them, and those of 256 networks
/// would take hundreds of MiB.
#[derive(Deserialize)]
#[serde(from = "Value")]
struct Object(Value);

impl From<Value> for Object {
    fn from(object: Value) -> Self {
        let is_own = object["rule"]["table"].as_str().is_some_and(|table| table.starts_with(TABLE_PREFIX));
        Self(if is_own { Value::Null } else { object })
    }
}

/// All nftables tables of this network namespace.
#[derive(Debug, Default)]
pub struct Ruleset {
    /// The rules of each nftables chain. Each rule is a list of JSON statements.
    rules: HashMap<ChainName, Vec<Vec<Value>>>,
    /// Active base chains of the forward hooks, with their policies.
    forward: Vec<(ChainName, Verdict)>,
}

impl Ruleset {
    /// Lists the ruleset, without the elements of named sets. Blocks.
    ///
    /// # Errors
    /// Fails if `nft` is missing or reports an error.
    pub fn list() -> io::Result<Self> {
        Self::parse(&programs::run("nft", &["--json", "--terse", "list", "ruleset"], "")?)
    }

    fn parse(json: &str) -> io::Result<Self> {
        let listing: Listing = serde_json::from_str(json)?;
        let (mut ruleset, mut dormant) = (Self::default(), Vec::new());
        for Object(object) in &listing.nftables {
            let name = |object: &Value, key: &str| {
                let text = |key: &str| object[key].as_str().unwrap_or_default().to_owned();
                ChainName { family: text("family"), table: text("table"), name: text(key) }
            };
            if let Some(table) = object.get("table").filter(|table| is_dormant(&table["flags"])) {
                dormant.push((&table["family"], &table["name"]));
            } else if let Some(chain) = object.get("chain") {
                ruleset.rules.entry(name(chain, "name")).or_default();
                if chain["hook"] == "forward" && !dormant.contains(&(&chain["family"], &chain["table"])) {
                    let policy = if chain["policy"] == "drop" { Verdict::Drop } else { Verdict::Accept };
                    ruleset.forward.push((name(chain, "name"), policy));
                }
            } else if let Some(rule) = object.get("rule") {
                let statements = rule["expr"].as_array().cloned().unwrap_or_default();
                ruleset.rules.entry(name(rule, "chain")).or_default().push(statements);
            }
        }
        Ok(ruleset)
    }

    /// Returns whether the firewall ruleset has the given chain.
    pub fn contains(&self, chain: &ChainName) -> bool {
        self.rules.contains_key(chain)
    }

    /// Returns whether a table of the `ip` family has the named chain.
    pub fn has_chain(&self, table: &str, name: &str) -> bool {
        self.contains(&ChainName { family: "ip".to_owned(), table: table.to_owned(), name: name.to_owned() })
    }

    /// Returns whether another program has source NAT rules, as container runtimes and VPNs do.
    pub fn has_foreign_source_nat(&self) -> bool {
        let foreign = self.rules.iter().filter(|(chain, _)| !chain.table.starts_with(TABLE_PREFIX));
        foreign.flat_map(|(_, rules)| rules).flatten().filter_map(statement).any(|(kind, argument)| {
            let name = if kind == "xt" { argument["name"].as_str().unwrap_or_default() } else { kind };
            name.eq_ignore_ascii_case("masquerade") || name.eq_ignore_ascii_case("snat")
        })
    }

    /// Returns the base chains of other programs that drop a packet.
    pub fn dropping<'a>(&'a self, packet: Packet<'a>) -> impl Iterator<Item = &'a ChainName> {
        let families: &[&str] = if packet.bridge.is_some() { &["bridge"] } else { &["ip", "inet"] };
        self.forward.iter().filter_map(move |(chain, policy)| {
            if !families.contains(&chain.family.as_str()) || chain.table.starts_with(TABLE_PREFIX) {
                return None;
            }
            let verdict = Walk { ruleset: self, packet, rules_left: RULES_MAX }.chain(chain, 0);
            let verdict = if verdict == Verdict::Return { *policy } else { verdict };
            (verdict == Verdict::Drop).then_some(chain)
        })
    }
}

/// Returns whether a table's flags mark it as dormant. nft 1.0.6 prints arbitrary text for a single flag.
fn is_dormant(flags: &Value) -> bool {
    match flags {
        Value::String(flag) => flag != "owner" && flag != "persist",
        Value::Array(flags) => flags.iter().any(|flag| flag == "dormant"),
        _ => false,
    }
}

/// The state of evaluating one packet against a table's chains.
struct Walk<'a> {
    ruleset: &'a Ruleset,
    packet: Packet<'a>,
    rules_left: usize,
}

impl Walk<'_> {
    fn chain(&mut self, chain: &ChainName, depth: usize) -> Verdict {
        let ruleset = self.ruleset;
        for rule in ruleset.rules.get(chain).into_iter().flatten() {
            if depth > JUMPS_MAX || self.rules_left == 0 {
                return Verdict::Accept;
            }
            self.rules_left -= 1;
            let Some((action, argument)) = self.packet.action(rule) else { continue };
            let name = argument["target"].as_str().unwrap_or_default().to_owned();
            let target = ChainName { name, ..chain.clone() };
            match action {
                "accept" | "queue" => return Verdict::Accept,
                "drop" | "reject" => return Verdict::Drop,
                "return" => return Verdict::Return,
                "goto" => return self.chain(&target, depth + 1),
                "jump" => match self.chain(&target, depth + 1) {
                    Verdict::Return => {}
                    verdict => return verdict,
                },
                _ => {}
            }
        }
        Verdict::Return
    }
}

/// Splits an nft statement, a JSON object with a single key, into its kind and argument.
fn statement(value: &Value) -> Option<(&str, &Value)> {
    value.as_object()?.iter().next().map(|(kind, argument)| (kind.as_str(), argument))
}

impl Packet<'_> {
    /// Returns the verdict statement of an nftables rule, or `None` if the rule doesn't match this packet.
    fn action<'r>(&self, rule: &'r [Value]) -> Option<(&'r str, &'r Value)> {
        for (kind, argument) in rule.iter().filter_map(statement) {
            match kind {
                "counter" | "log" | "mangle" => {}
                "match" => {
                    if self.matches(&argument["left"], &argument["right"])? == (argument["op"] == "!=") {
                        return None;
                    }
                }
                "vmap" => {
                    let mut entries = argument["data"]["set"].as_array()?.iter();
                    let entry = entries.find(|entry| self.matches(&argument["key"], &entry[0]) == Some(true));
                    return statement(&entry?[1]);
                }
                // nft lists iptables extensions by name only, without their arguments.
                "xt" if argument["name"] == "comment" => {}
                "xt" if argument["name"] == "REJECT" => return Some(("reject", argument)),
                _ => return Some((kind, argument)),
            }
        }
        None
    }

    /// Returns whether the packet field that an nftables expression `property` selects has one of `values`, or `None`
    /// if the field is not modelled.
    fn matches(&self, property: &Value, values: &Value) -> Option<bool> {
        if let Some(values) = values.as_array().or_else(|| values["set"].as_array()) {
            return values.iter().try_fold(false, |any, value| Some(any | self.matches(property, value)?));
        }
        let (kind, selector) = statement(property)?;
        let text = match (kind, selector["key"].as_str().or_else(|| selector["field"].as_str())?) {
            ("meta", "iifname" | "iif") => self.input,
            ("meta", "oifname" | "oif") => self.output,
            ("meta", "ibrname" | "obrname") => self.bridge?,
            ("meta", "nfproto") => "ipv4",
            ("meta", "protocol") => "ip",
            ("ct", "state") => self.state,
            ("payload", "type") if selector["protocol"] == "ether" => "ip",
            ("payload", "saddr") if selector["protocol"] == "ip" => return contains(values, self.source?),
            ("payload", "daddr") if selector["protocol"] == "ip" => {
                return contains(values, self.destination?);
            }
            _ => return None,
        };
        let pattern = values.as_str().filter(|pattern| !pattern.starts_with('@'))?;
        Some(pattern.strip_suffix('*').map_or(pattern == text, |prefix| text.starts_with(prefix)))
    }
}

/// Returns whether the network prefix in a firewall rule contains `address`. Returns `None` if the rule names a single
/// address, since a rule for one guest doesn't concern ordinary traffic.
fn contains(value: &Value, address: Ipv4Addr) -> Option<bool> {
    let network: Ipv4Addr = value["prefix"]["addr"].as_str()?.parse().ok()?;
    let shared_bits = (network.to_bits() ^ address.to_bits()).leading_zeros();
    Some(u64::from(shared_bits) >= value["prefix"]["len"].as_u64()?)
}
