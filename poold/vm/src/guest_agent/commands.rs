//! Guest agent commands, and the parsing and sanitising of their replies.

use super::AgentError;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Maximum number of characters kept of a name from the guest.
const NAME_CHARS_MAX: usize = 64;

/// Maximum number of characters kept of an error message from the agent.
const CAUSE_CHARS_MAX: usize = 200;

/// Maximum number of interfaces kept. A VM has up to 8 NICs, but the guest may list its bridges and containers first.
const NICS_MAX: usize = 64;

/// A reply from the agent: either a value or an error.
#[derive(Deserialize)]
struct Answer<T> {
    #[serde(rename = "return")]
    value: Option<T>,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    desc: String,
}

/// Parses the agent's reply to `command`.
///
/// # Errors
/// The agent replied with an error, or the reply is malformed.
pub fn read<T: DeserializeOwned>(command: &'static str, line: &[u8]) -> Result<T, AgentError> {
    let nonsense = |cause: &str| AgentError::Nonsense { command, cause: plain(cause, CAUSE_CHARS_MAX) };
    let answer: Answer<T> = serde_json::from_slice(line).map_err(|error| nonsense(&error.to_string()))?;
    match (answer.value, answer.error) {
        (Some(value), None) => Ok(value),
        (None, Some(refusal)) => {
            Err(AgentError::Refused { command, cause: plain(&refusal.desc, CAUSE_CHARS_MAX) })
        }
        _ => Err(nonsense("it contains neither a value nor an error")),
    }
}

/// Sanitises guest text for display: truncates it and replaces everything but printable ASCII. Other characters could
/// hide or reorder the surrounding text.
pub fn plain(text: &str, chars_max: usize) -> String {
    let shown = |letter: char| if letter.is_ascii_graphic() || letter == ' ' { letter } else { '?' };
    text.chars().take(chars_max).map(shown).collect()
}

/// Sanitises a name from the guest, like [`plain`].
pub fn name(text: &str) -> String {
    plain(text, NAME_CHARS_MAX)
}

/// Reply to `guest-info`.
#[derive(Deserialize)]
pub struct Info {
    pub version: String,
}

/// Reply to `guest-get-osinfo`.
#[derive(Deserialize)]
pub struct System {
    #[serde(rename = "pretty-name", default)]
    pub name: String,
}

/// Reply to `guest-get-host-name`.
#[derive(Deserialize)]
pub struct HostName {
    #[serde(rename = "host-name")]
    pub name: String,
}

/// One interface in the reply to `guest-network-get-interfaces`.
#[derive(Deserialize)]
pub struct Interface {
    #[serde(rename = "hardware-address")]
    mac: Option<String>,
    #[serde(rename = "ip-addresses", default)]
    addresses: Vec<Address>,
}

#[derive(Deserialize)]
struct Address {
    #[serde(rename = "ip-address")]
    address: String,
}

/// The addresses that a guest reports for one NIC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedNic {
    pub mac: [u8; 6],
    /// The NIC's addresses: at most one for IPv4 and one for IPv6.
    pub addresses: Vec<IpAddr>,
}

/// Selects the interfaces that have a MAC address, each with its first externally reachable IPv4 and IPv6 address.
pub fn nics(interfaces: Vec<Interface>) -> Vec<NamedNic> {
    let named = interfaces.into_iter().filter_map(|interface| {
        let mac = hardware_address(interface.mac.as_deref()?)?;
        let all: Vec<IpAddr> = interface.addresses.iter().filter_map(|it| it.address.parse().ok()).collect();
        let first = |is_wanted: fn(&IpAddr) -> bool| all.iter().copied().find(is_wanted);
        let ipv4 = first(|ip| matches!(ip, IpAddr::V4(ip) if is_reachable(*ip)));
        let ipv6 = first(|ip| matches!(ip, IpAddr::V6(ip) if is_reachable_v6(*ip)));
        let addresses: Vec<IpAddr> = ipv4.into_iter().chain(ipv6).collect();
        (!addresses.is_empty()).then_some(NamedNic { mac, addresses })
    });
    named.take(NICS_MAX).collect()
}

fn is_reachable(ip: Ipv4Addr) -> bool {
    !(ip.is_unspecified() || ip.is_loopback() || ip.is_link_local() || ip.is_multicast() || ip.is_broadcast())
}

fn is_reachable_v6(ip: Ipv6Addr) -> bool {
    !(ip.is_unspecified() || ip.is_loopback() || ip.is_unicast_link_local() || ip.is_multicast())
}

fn hardware_address(text: &str) -> Option<[u8; 6]> {
    let parts = text.split([':', '-']).map(|part| u8::from_str_radix(part, 16));
    parts.collect::<Result<Vec<u8>, _>>().ok()?.try_into().ok()
}

/// A change that the guest agent applies inside the guest.
#[derive(Clone, PartialEq, Eq)]
pub enum Change {
    /// Sets a user's login password.
    Password { user: String, password: String, is_hash: bool },
    /// Adds or replaces a user's authorised SSH keys.
    SshKeys { user: String, keys: Vec<String>, replace: bool },
    /// Shuts the guest down.
    Shutdown,
    /// Sets the guest's clock to this Unix time in nanoseconds, after a long pause.
    Time { ns: i64 },
}

/// Prints only the command name, so that no password can reach a log.
impl std::fmt::Debug for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.command())
    }
}

impl Change {
    /// Returns the name of the agent command.
    pub fn command(&self) -> &'static str {
        match self {
            Self::Password { .. } => "guest-set-user-password",
            Self::SshKeys { .. } => "guest-ssh-add-authorized-keys",
            Self::Shutdown => "guest-shutdown",
            Self::Time { .. } => "guest-set-time",
        }
    }

    /// Returns whether the guest agent sends a reply when this command succeeds.
    pub fn is_answered(&self) -> bool {
        *self != Self::Shutdown
    }

    pub fn arguments(&self) -> Value {
        match self {
            Self::Password { user, password, is_hash } => {
                json!({ "username": user, "password": BASE64_STANDARD.encode(password), "crypted": is_hash })
            }
            Self::SshKeys { user, keys, replace } => {
                json!({ "username": user, "keys": keys, "reset": replace })
            }
            Self::Shutdown => json!({ "mode": "powerdown" }),
            Self::Time { ns } => json!({ "time": ns }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(line: &str) -> AgentError {
        read::<i64>("guest-ping", line.as_bytes()).unwrap_err()
    }

    #[test]
    fn an_answer_is_a_value_or_a_refusal_and_nothing_else() {
        assert_eq!(read::<i64>("guest-ping", b"{\"return\": 7}"), Ok(7));
        let refused = cause(r#"{"error": {"class": "GenericError", "desc": "no\u001b[2J\u202e way"}}"#);
        let expected = AgentError::Refused { command: "guest-ping", cause: "no?[2J? way".to_owned() };
        assert_eq!(refused, expected);
        let deep = format!("{{\"return\": {}", "[".repeat(100_000));
        for line in
            ["", "{}", "[]", r#"{"return": "7"}"#, r#"{"return": 7, "error": {"desc": "x"}}"#, deep.as_str()]
        {
            assert!(matches!(cause(line), AgentError::Nonsense { .. }), "{line:.20}");
        }
        let long = cause(&format!(r#"{{"error": {{"desc": "{}"}}}}"#, "x".repeat(1 << 20)));
        assert!(long.to_string().len() < 300);
    }

    #[test]
    fn of_its_interfaces_a_guest_shows_where_it_is_reached() {
        let line = br#"{"return": [
            {"name": "lo", "hardware-address": "00:00:00:00:00:00",
             "ip-addresses": [{"ip-address": "127.0.0.1", "ip-address-type": "ipv4", "prefix": 8}]},
            {"name": "eth0", "hardware-address": "0a:00:00:00:00:07", "statistics": {"rx-bytes": 7},
             "ip-addresses": [{"ip-address": "fe80::7"}, {"ip-address": "10.7.0.9"}, {"ip-address": "\u001b[2J"},
                              {"ip-address": "10.7.0.10"}, {"ip-address": "2001:db8::7"}]},
            {"name": "sit0"}, {"name": "odd", "hardware-address": "0a:00"}]}"#;
        let named = nics(read("guest-network-get-interfaces", line).unwrap());
        let addresses = vec!["10.7.0.9".parse().unwrap(), "2001:db8::7".parse().unwrap()];
        assert_eq!(named, [NamedNic { mac: [10, 0, 0, 0, 0, 7], addresses }]);
    }

    #[test]
    fn of_thousands_of_interfaces_some_are_kept_and_those_of_containers_hide_no_nic() {
        let interface = |mac: u16| {
            let [high, low] = mac.to_be_bytes();
            format!(
                r#"{{"name": "eth{mac}", "hardware-address": "0a:00:00:00:{high:02x}:{low:02x}",
                     "ip-addresses": [{{"ip-address": "10.7.{high}.{low}"}}]}}"#
            )
        };
        let all: Vec<String> = (1..=5000).map(interface).collect();
        let line = format!(r#"{{"return": [{}]}}"#, all.join(","));
        let named = nics(read("guest-network-get-interfaces", line.as_bytes()).unwrap());
        assert_eq!(named.len(), NICS_MAX);
        assert!(named.iter().any(|nic| nic.mac == [10, 0, 0, 0, 0, 20]));
    }

    #[test]
    fn a_password_arrives_as_it_was_typed_and_is_in_no_log() {
        let typed = "s\u{e9}cret \"'\\$(x)%:\u{1f511}";
        let change =
            Change::Password { user: "debian".to_owned(), password: typed.to_owned(), is_hash: false };
        let sent = change.arguments()["password"].as_str().map(|text| BASE64_STANDARD.decode(text));
        assert_eq!(sent, Some(Ok(typed.as_bytes().to_vec())));
        let (user, password) = ("debian".to_owned(), "secret".to_owned());
        let change = Change::Password { user, password, is_hash: false };
        assert_eq!(format!("{change:?}"), "guest-set-user-password");
        assert_eq!(change.arguments()["password"], "c2VjcmV0");
    }
}
