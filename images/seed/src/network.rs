//! cloud-init network configuration: validates a user's own, or generates one with DHCP on every NIC.

use crate::text;
use crate::yaml::{YamlError, check_mapping};
use serde::Deserialize;
use serde::de::{self, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Value, json};
use std::fmt;
use types::MacAddress;

/// Maximum size of a user's network configuration, enough for a few hundred interfaces.
pub const NETWORK_CONFIG_BYTES_MAX: usize = types::limits::pool::SEED_TEXT_BYTES_MAX as usize;

/// Kernel argument that makes cloud-init rewrite the network configuration at this boot, and not only for a new instance. It is
/// `{updates: {network: {when: [boot]}}}`, URL-encoded.
///
/// In vendor data this setting would take effect one boot late, because cloud-init configures the network before it reads vendor data.
pub const REWRITE_NETWORK_ARGUMENT: &str =
    "cc:%7Bupdates:%20%7Bnetwork:%20%7Bwhen:%20%5Bboot%5D%7D%7D%7D end_cc";

/// Error for a network configuration that cloud-init would reject.
#[derive(Debug, thiserror::Error)]
pub enum NetworkConfigError {
    /// The network configuration file is not text.
    #[error("the network configuration is not text: give a YAML file in netplan format")]
    NotText,
    /// The file exceeds [`NETWORK_CONFIG_BYTES_MAX`].
    #[error(
        "the network configuration takes {bytes} bytes, but the limit is {NETWORK_CONFIG_BYTES_MAX}: remove the settings for \
         NICs that the VM does not have"
    )]
    TooLarge { bytes: usize },
    /// The file is not valid YAML of the expected form.
    #[error("the network configuration can't be read: {0}")]
    Unreadable(#[from] YamlError),
    /// The network configuration declares no version that cloud-init knows.
    #[error("the network configuration has no `version: 2` (as netplan) or `version: 1`: add it at the top")]
    NoVersion,
}

/// The keys that identify a network configuration's format version. Netplan files nest them under `network`.
#[derive(Deserialize)]
struct Versioned {
    version: Option<u64>,
    config: Option<Config>,
    network: Option<Inner>,
}

#[derive(Deserialize)]
struct Inner {
    version: Option<u64>,
    config: Option<Config>,
}

/// The value of cloud-init's network `config` key: the word `disabled`, or a list in the version 1 format.
struct Config {
    is_disabled: bool,
}

/// Deserialises the `config` value. A list is skipped instead of built in memory, because YAML aliases can make it
/// huge.
impl<'de> Deserialize<'de> for Config {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self { is_disabled: false })
    }
}

impl<'de> Visitor<'de> for Config {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("`disabled` or a list of interfaces")
    }

    fn visit_str<E: de::Error>(self, word: &str) -> Result<Self, E> {
        Ok(Self { is_disabled: word == "disabled" })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self, A::Error> {
        IgnoredAny.visit_seq(items).map(|_| self)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Self, A::Error> {
        IgnoredAny.visit_map(entries).map(|_| self)
    }
}

/// Validates a network configuration (netplan, cloud-init version 1, or `config: disabled`) and returns the text for
/// the guest.
///
/// # Errors
/// Fails if cloud-init would reject the configuration.
pub fn network_config(file: &[u8]) -> Result<String, NetworkConfigError> {
    if file.len() > NETWORK_CONFIG_BYTES_MAX {
        return Err(NetworkConfigError::TooLarge { bytes: file.len() });
    }
    let text = text::decode(file).map_err(|_| NetworkConfigError::NotText)?;
    check_mapping(&text)?;
    // A file with only comments parses as `None`.
    let read: Option<Versioned> = serde_norway::from_str(&text).map_err(YamlError::from)?;
    let Versioned { version, config, network } = read.ok_or(NetworkConfigError::NoVersion)?;
    let inner = network.unwrap_or(Inner { version: None, config: None });
    let is_disabled = config.or(inner.config).is_some_and(|config| config.is_disabled);
    if is_disabled || matches!(version.or(inner.version), Some(1 | 2)) {
        Ok(text)
    } else {
        Err(NetworkConfigError::NoVersion)
    }
}

/// Generates a cloud-init network configuration (version 2) for `nics`. The guest's boot waits only for the first NIC,
/// because the others may be on networks without a DHCP server.
pub fn of_nics(nics: &[MacAddress]) -> Value {
    let entry = |(index, mac): (usize, &MacAddress)| {
        // Identify the DHCP client by MAC address. The default uses the machine ID, so clones of a disk would get the
        // same IP address.
        let mut entry =
            json!({ "match": { "macaddress": mac.to_string() }, "dhcp4": true, "dhcp-identifier": "mac" });
        if index > 0 {
            entry["optional"] = true.into();
        }
        (format!("eth{index}"), entry)
    };
    let ethernets: serde_json::Map<String, Value> = nics.iter().enumerate().map(entry).collect();
    json!({ "version": 2, "ethernets": ethernets })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn netplan_and_version_1_pass_unchanged() {
        let files = [
            "version: 2\nethernets:\n  eth0: { dhcp4: yes }\n",
            "# office\nnetwork:\n  version: 2\n  renderer: networkd\n",
            "version: 1\nconfig:\n  - type: physical\n    name: eth0\n",
            "network:\n  config: disabled\n",
            "config: disabled\n",
        ];
        for file in files {
            assert_eq!(network_config(file.as_bytes()).unwrap(), file);
        }
    }

    #[test]
    fn what_cloud_init_would_not_take_is_refused_with_what_helps() {
        let cases = [
            ("", "version: 2"),
            ("ethernets: {}\n", "version: 2"),
            ("version: 3\n", "version: 2"),
            ("network: {config: off-line}\n", "version: 2"),
            ("version: 2\nethernets:\n\teth0: {}\n", "line 3"),
            ("auto eth0\niface eth0 inet dhcp\n", "name: value"),
        ];
        for (file, what) in cases {
            let refused = network_config(file.as_bytes()).unwrap_err().to_string();
            assert!(refused.contains(what), "{refused}");
        }
        let large = "#".repeat(NETWORK_CONFIG_BYTES_MAX + 1);
        assert!(matches!(network_config(large.as_bytes()), Err(NetworkConfigError::TooLarge { .. })));
    }
}
