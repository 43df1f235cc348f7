//! Parsers for human-written values on the command line and in `poold.toml`: addresses, port ranges and the memory for
//! VMs.

use pool_state::limits::VM_MEMORY_BYTES_MIN;
use proto::ByteCount;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// Default port on which a host listens.
pub const PORT: u16 = 7443;

/// Default port for Prometheus metrics.
pub const METRICS_PORT: u16 = 9443;

/// Parses a host's listen address; the port is optional.
///
/// # Errors
/// The text is not an address; the error shows the expected form.
pub fn listen_address(text: &str) -> Result<SocketAddr, String> {
    address(text, PORT)
}

/// Parses the listen address for metrics; the port is optional.
///
/// # Errors
/// See [`listen_address`].
pub fn metrics_address(text: &str) -> Result<SocketAddr, String> {
    address(text, METRICS_PORT)
}

/// An inclusive range of UDP ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PortRange {
    /// Lowest UDP port of the range.
    pub first: u16,
    /// The last port of the range, inclusive.
    pub last: u16,
}

/// Minimum size of the migration port range: each migration uses up to four ports, and several run at once.
const PORTS_MIN: u16 = 16;

/// Lowest allowed migration port; lower ports belong to system services.
const PORT_FIRST_MIN: u16 = 1_024;

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let port = |text: &str| text.trim().parse::<u16>().ok();
        let ports = text.split_once('-').and_then(|(first, last)| port(first).zip(port(last)));
        let Some((first, last)) = ports else {
            return Err(format!(
                "`{text}` is not a range of ports: write the first and the last one, such as \"50000-50099\""
            ));
        };
        match last.checked_sub(first) {
            Some(more) if more >= PORTS_MIN - 1 && first >= PORT_FIRST_MIN => Ok(Self { first, last }),
            _ => Err(format!(
                "{text}: migrations need {PORTS_MIN} ports or more, starting at {PORT_FIRST_MIN} or above, such as \"50000-50099\""
            )),
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl TryFrom<String> for PortRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<PortRange> for String {
    fn from(ports: PortRange) -> Self {
        ports.to_string()
    }
}

fn address(text: &str, port: u16) -> Result<SocketAddr, String> {
    let plain = text.trim();
    let bare = plain.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(plain);
    let with_port = plain.parse().ok();
    let address = with_port.or_else(|| Some(SocketAddr::new(bare.parse::<IpAddr>().ok()?, port)));
    address.ok_or_else(|| {
        let example = format!("write IP:PORT, such as 192.0.2.1:{port} or [2001:db8::1]:{port}");
        match plain.trim_start_matches(':').parse::<u16>() {
            Ok(given) => {
                format!("`{plain}` is a port without an address: write IP:{given}, such as 192.0.2.1:{given}")
            }
            Err(_) => format!("`{plain}` is not an IP address with a port: {example}"),
        }
    })
}

/// The amount of a host's memory that VMs may use, as configured by the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmMemory {
    /// VMs may use this fixed number of bytes of the host's memory.
    Size(ByteCount),
    /// VMs may use this percentage of the host's memory.
    Percent(u64),
}

impl FromStr for VmMemory {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some(share) = text.trim().strip_suffix('%') else {
            return text.parse::<ByteCount>().map(Self::Size).map_err(|error| error.to_string());
        };
        let percent = share.trim().parse().ok().filter(|percent| (1..=100).contains(percent));
        percent.map(Self::Percent).ok_or_else(|| {
            format!(
                "`{}` is not a share of the machine's memory: write 1% to 100%, or a size such as 64GiB",
                text.trim()
            )
        })
    }
}

impl VmMemory {
    /// Returns the memory for VMs in bytes, resolving a percentage against the host's `total_bytes`.
    #[must_use]
    pub fn bytes_of(self, total_bytes: u64) -> u64 {
        match self {
            Self::Size(size) => size.0,
            Self::Percent(percent) => total_bytes / 100 * percent,
        }
    }
}

/// Checks the memory for VMs against the machine's total memory; a total of 0 means unknown.
///
/// # Errors
/// The amount is too small for any VM, or exceeds the machine's memory. The message includes a remedy.
pub fn check_vm_memory(bytes: u64, total_bytes: u64) -> Result<(), String> {
    let (size, total) = (ByteCount(bytes), ByteCount(total_bytes));
    if bytes < VM_MEMORY_BYTES_MIN {
        let least = ByteCount(VM_MEMORY_BYTES_MIN);
        // Such a small value was probably meant in GiB or MiB, so suggest the unit with which it would fit the machine.
        let units = [("GiB", 1 << 30), ("MiB", 1 << 20)];
        let fits = |scale: u64| (1..=total_bytes).contains(&bytes.saturating_mul(scale));
        let meant = units.iter().find(|(_, scale)| fits(*scale));
        let meant = meant.map_or("a size such as 64GiB, or a share such as 80%".to_owned(), |(unit, _)| {
            format!("{bytes}{unit}")
        });
        return Err(format!("{bytes} is {bytes} bytes, and the smallest VM has {least}: write {meant}"));
    }
    if total_bytes != 0 && bytes > total_bytes {
        return Err(format!(
            "{size} is more than the {total} of this machine: write a smaller size, or a share such as 80%"
        ));
    }
    Ok(())
}

/// Deserializes the `listen` key.
pub(super) fn listen<'de, D: Deserializer<'de>>(value: D) -> Result<SocketAddr, D::Error> {
    listen_address(&text(value)?).map_err(D::Error::custom)
}

/// Deserializes the `storage_address` key.
pub(super) fn storage<'de, D: Deserializer<'de>>(value: D) -> Result<Option<SocketAddr>, D::Error> {
    listen(value).map(Some)
}

/// Deserializes the `metrics` configuration key, the listen address of the metrics endpoint.
pub(super) fn metrics<'de, D: Deserializer<'de>>(value: D) -> Result<Option<SocketAddr>, D::Error> {
    metrics_address(&text(value)?).map(Some).map_err(D::Error::custom)
}

/// Deserializes `vm_memory_bytes`: a number of bytes, or a quoted size or percentage.
pub(super) fn vm_memory<'de, D: Deserializer<'de>>(value: D) -> Result<u64, D::Error> {
    let memory: VmMemory = text(value)?.parse().map_err(D::Error::custom)?;
    Ok(memory.bytes_of(crate::hardware::local_facts().memory_total_bytes))
}

/// Deserializes a string, or an integer as its decimal text.
fn text<'de, D: Deserializer<'de>>(value: D) -> Result<String, D::Error> {
    match toml::Value::deserialize(value)? {
        toml::Value::String(text) => Ok(text),
        toml::Value::Integer(number) => Ok(number.to_string()),
        other => Err(D::Error::custom(format!("`{other}` is neither a number nor a string"))),
    }
}

/// Returns a hint that shows how to fix the first TOML line with an unquoted string value, if there is one.
#[must_use]
pub fn missing_quotes(toml: &str) -> Option<String> {
    (1..).zip(toml.lines()).find_map(|(number, line)| {
        let (key, value) = line.split_once('=')?;
        let value = value.split('#').next()?.trim();
        let is_bare = !value.is_empty() && !value.starts_with(['"', '\'', '[', '{']);
        let is_broken = format!("key = {value}").parse::<toml::Table>().is_err();
        let key = key.trim();
        // Strip typographic quotes, which TOML doesn't accept, so that the hint shows the value in straight quotes
        // only.
        let value = value.trim_matches(['“', '”', '„', '‘', '’', '«', '»']);
        (is_bare && is_broken)
            .then(|| format!("line {number}: write the value in straight quotes: {key} = \"{value}\""))
    })
}

/// Deserializes a command: a list of program and arguments, or just the program's path.
///
/// # Errors
/// The value is neither a string nor a list of strings.
pub fn command<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        Path(String),
        Words(Vec<String>),
    }
    let written = Written::deserialize(deserializer);
    let written = written
        .map_err(|_| D::Error::custom("write a path, or a list: [\"/path/to/program\", \"argument\"]"))?;
    Ok(match written {
        Written::Path(path) => vec![path],
        Written::Words(words) => words,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_neither_its_port_nor_its_brackets() {
        for (text, address) in [
            ("192.0.2.1:7000", "192.0.2.1:7000"),
            (" 192.0.2.1 ", "192.0.2.1:7443"),
            ("2001:db8::1", "[2001:db8::1]:7443"),
            ("[2001:db8::1]", "[2001:db8::1]:7443"),
            ("::1", "[::1]:7443"),
        ] {
            assert_eq!(listen_address(text), Ok(address.parse().unwrap()), "{text}");
        }
        for bad in ["", "h1", "h1:7443", "https://192.0.2.1:7443", ":7443", "192.0.2.1:", "192.0.2.1:70000"] {
            assert!(listen_address(bad).unwrap_err().contains("192.0.2.1:7443"), "{bad}");
        }
        assert!(metrics_address(":9100").unwrap_err().contains("192.0.2.1:9100"));
    }

    #[test]
    fn ports_for_moves_are_enough_and_those_of_nobody_else() {
        let read = |text: &str| text.parse::<PortRange>().map(|ports| ports.to_string());
        assert_eq!(read("50000 - 50015"), Ok("50000-50015".to_owned()));
        for bad in ["50000", "50000-50014", "50099-50000", "80-200", "50000-70000", ""] {
            assert!(read(bad).unwrap_err().contains("50000-50099"), "{bad}");
        }
    }

    #[test]
    fn memory_is_a_size_or_a_share() {
        let read = |text: &str| text.parse::<VmMemory>().map(|memory| memory.bytes_of(1000 << 30));
        assert_eq!(read("64GiB"), Ok(64 << 30));
        assert_eq!(read(" 80 % "), Ok(800 << 30));
        for bad in ["0%", "101%", "-1%", "%", "much"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn memory_that_no_vm_fits_in_or_no_machine_has_is_told_with_what_was_meant() {
        let total = 24 << 30;
        let told = |bytes| check_vm_memory(bytes, total).unwrap_err();
        assert!(told(8).contains("8 is 8 bytes") && told(8).contains("write 8GiB"), "{}", told(8));
        assert!(told(2048).contains("write 2048MiB"), "{}", told(2048));
        assert!(told(0).contains("such as 64GiB"), "{}", told(0));
        assert!(told(1 << 40).contains("24 GiB"), "{}", told(1 << 40));
        assert_eq!((check_vm_memory(total, total), check_vm_memory(1 << 40, 0)), (Ok(()), Ok(())));
    }

    #[test]
    fn a_value_without_quotes_is_found() {
        let told = missing_quotes("host_id = 3\nvm_memory_bytes = 64GiB # all\n").unwrap();
        assert!(told.contains("line 2") && told.contains("vm_memory_bytes = \"64GiB\""), "{told}");
        let told = missing_quotes("log_filter = “info”\n").unwrap();
        assert!(told.ends_with("log_filter = \"info\""), "{told}");
        assert_eq!(missing_quotes("host_id = 3\nx = \"a\"\ny = [1,\n2]\n"), None);
    }
}
