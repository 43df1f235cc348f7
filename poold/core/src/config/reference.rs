//! Reference for `poold.toml`: every key, plus the pool's timings and this version's limits, which can't be configured.
//!
//! `poold config example` prints a file with every key, and `poold config check` prints a host's effective values. A
//! test compares these keys with the parsed ones, so none can be missing here.

use super::HostConfig;
use pool_http::proxy::hide_credentials;
use pool_state::{features, limits};
use std::fmt::Write as _;

/// Documentation of one key in `poold.toml`.
pub struct Key {
    pub name: &'static str,
    /// An example value for the configuration key, in TOML syntax.
    pub example: &'static str,
    /// Description of the default value; `None` if the key is required.
    pub default: Option<&'static str>,
    /// Help text for the configuration key.
    pub help: &'static str,
}

const fn key(
    name: &'static str,
    example: &'static str,
    default: Option<&'static str>,
    help: &'static str,
) -> Key {
    Key { name, example, default, help }
}

/// All keys of `poold.toml`, in the order of the example file.
pub const KEYS: &[Key] = &[
    key(
        "pool_id",
        "\"0f8e2c6a\"",
        None,
        "Id of the pool. Written by `poold init` and `poold join`; never changed.",
    ),
    key("host_id", "3", None, "Id of this host, which is its Raft node id. Written as above; never changed."),
    key("host_name", "\"h3\"", None, "Name of this host. Written as above; never changed."),
    key(
        "listen",
        "\"192.0.2.3:7443\"",
        None,
        "IP:PORT that the other hosts reach: TCP for gRPC, UDP for the block store. After a change, the pool learns the new address when the daemon starts.",
    ),
    key(
        "vm_memory_bytes",
        "68719476736",
        None,
        "Memory for VMs: bytes, or in quotes a size or a share of the host's memory, such as \"64GiB\" or \"80%\". A lower value does not affect VMs that are running.",
    ),
    key(
        "timing",
        "\"default\"",
        None,
        "Timing profile that the pool was created with: `default`, or `fast` for tests.",
    ),
    key(
        "feature_level_max",
        "4",
        Some("the newest level of this version"),
        "Highest feature level of this host, and so of the pool; it lets you return to an older version.",
    ),
    key(
        "metrics",
        "\"192.0.2.3:9443\"",
        Some("none"),
        "IP:PORT for Prometheus metrics and /healthz over HTTP; see docs/metrics.md. `--metrics` takes precedence.",
    ),
    key(
        "metrics_token_file",
        "\"/etc/poold/metrics.token\"",
        Some("none"),
        "File with a bearer token that /metrics then requires.",
    ),
    key(
        "log_format",
        "\"json\"",
        Some("\"text\""),
        "Log format: `text` or `json`. `--log-json` takes precedence.",
    ),
    key(
        "log_filter",
        "\"info,poold=debug\"",
        Some("\"info,openraft=off,sled=warn\""),
        "Log level of each module: error, warn, info, debug, trace, off. $RUST_LOG takes precedence.",
    ),
    key(
        "prove_memory",
        "\"full\"",
        Some("\"sampled\""),
        "How to verify the memory of VMs that migrate away: `sampled`, or `full` while the VM is paused. `--prove-memory` takes precedence.",
    ),
    key(
        "storage_address",
        "\"198.51.100.3:7443\"",
        Some("`listen`"),
        "IP:PORT (UDP) of the block store on a dedicated network.",
    ),
    key(
        "migration_address",
        "\"203.0.113.3\"",
        Some("the address in `listen`"),
        "IP address for live migration traffic, on a dedicated network; set it on all hosts.",
    ),
    key(
        "migration_ports",
        "\"50000-50099\"",
        Some("any free port"),
        "UDP ports on which VMs migrate to this host, for firewall rules.",
    ),
    key(
        "replica_threads",
        "4",
        Some("one for every four CPUs, from 1 to 8"),
        "Threads for the replica connections of each disk.",
    ),
    key(
        "proxy",
        "\"http://proxy.example.org:3128\"",
        Some("$https_proxy and $http_proxy"),
        "HTTP proxy for downloads of images, as http://HOST:PORT or http://USER:PASSWORD@HOST:PORT. Set it on every host.",
    ),
    key(
        "no_proxy",
        "\"mirror.example.org,192.0.2.0/24\"",
        Some("$no_proxy"),
        "Domains, addresses and subnets that are reached without the proxy, separated by commas.",
    ),
    key(
        "evacuation_seconds",
        "300",
        Some("300"),
        "Time for VMs to migrate away when the machine shuts down. The remaining VMs are then shut down.",
    ),
    key(
        "witness",
        "true",
        Some("false"),
        "Whether this host only votes. Written by `poold join --witness`; never changed.",
    ),
    key(
        "event_command",
        "[\"/usr/local/bin/pool-alert\", \"ops@example.org\"]",
        Some("none"),
        "Program that is called when an alert begins and ends, with its arguments; see docs/alerts.md. Set it on every host.",
    ),
    key(
        "guest_dir",
        "\"/opt/poold/guest\"",
        Some("../share/poold/guest from the folder of poold, or /usr/share/poold/guest"),
        "Folder with the kernel, agent and tools of containers, from the package poold-guest.",
    ),
    key(
        "qemu",
        "\"/usr/local/bin/qemu-system-x86_64\"",
        Some("$POOLD_QEMU, or qemu-system-x86_64 in PATH"),
        "QEMU for q35 VMs, installed below /usr. With `none`, this host runs no q35 VMs.",
    ),
    key(
        "swtpm",
        "\"/usr/local/bin/swtpm\"",
        Some("swtpm in PATH"),
        "TPM emulator for q35 VMs, installed below /usr. With `none`, this host runs no VMs with a TPM.",
    ),
    key(
        "qemu_accelerator",
        "\"tcg\"",
        Some("\"kvm\""),
        "How QEMU executes guests: `kvm`, or `tcg` (slow emulation) for tests. Use the same on every host.",
    ),
];

/// Renders an example file with every key; optional keys are commented out.
#[must_use]
pub fn example() -> String {
    let mut text =
        "# poold.toml, in the data directory of each host. `poold config check --data DIR` checks it.\n"
            .to_owned();
    for key in KEYS {
        let (sign, default) = match key.default {
            Some(default) => ("#", format!(" Default: {default}.")),
            None => ("", String::new()),
        };
        // The result is ignored because writing to a `String` can't fail.
        let _ = write!(text, "\n# {}{default}\n{sign}{} = {}\n", key.help, key.name, key.example);
    }
    text
}

/// Renders a host's effective configuration: every key, the timings and the limits.
///
/// # Errors
/// The configuration can't be serialised, which would be a bug.
pub fn effective(config: &HostConfig) -> Result<String, toml::ser::Error> {
    let set = toml::Table::try_from(config)?;
    let mut text = String::new();
    for key in KEYS {
        let value = set.get(key.name).map(|value| hide_credentials(&value.to_string()));
        let value = value.unwrap_or_else(|| format!("({})", key.default.unwrap_or("missing")));
        let _ = write!(text, "{} = {value}\n    {}\n", key.name, key.help);
    }
    let _ = write!(
        text,
        "\nTimings of the pool, profile `{}`, in milliseconds:\n",
        set["timing"].as_str().unwrap_or("")
    );
    for (name, value, help) in config.timing.timing().list() {
        let _ = writeln!(text, "{name} = {value}\n    {help}");
    }
    let (oldest, newest) = (features::OLDEST, features::NEWEST);
    let _ = write!(text, "\nLimits of this version, which works at feature levels {oldest} to {newest}:\n");
    for limit in limits::ALL {
        let _ =
            writeln!(text, "{} = {}\n    {}", limit.name.to_lowercase(), limit.value, limit.reason.trim());
    }
    Ok(text)
}

/// Returns the known key that is closest to a misspelled one.
#[must_use]
pub fn nearest(typed: &str) -> Option<&'static str> {
    let name = typed.to_lowercase();
    // Prefer a key that starts with the typed text; edit distance alone would rank it below unrelated keys.
    if let Some(key) = KEYS.iter().find(|key| name.len() >= 3 && key.name.starts_with(&name)) {
        return Some(key.name);
    }
    let near = KEYS.iter().map(|key| (strsim::levenshtein(typed, key.name), key.name)).min()?;
    // Suggest nothing if more than half of the characters differ.
    (near.0 * 2 <= typed.len().max(near.1.len())).then_some(near.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_of_the_proxy_is_in_no_message() {
        let dir = tempfile::tempdir().unwrap();
        let load = |line: &str| {
            std::fs::write(dir.path().join("poold.toml"), format!("{line}\n{}", example())).unwrap();
            HostConfig::load(dir.path())
        };
        let config = load("proxy = \"ann:s3cret@p:3128\"").unwrap().unwrap();
        let mut texts = vec![effective(&config).unwrap(), format!("{config:?}")];
        for line in [
            "proxy = http://ann:s3cret@p:3128",
            "proxy = \"socks5://ann:s3cret@p:3128\"",
            "proxy = ann:s3cret@p:3128",
        ] {
            texts.push(load(line).unwrap_err().to_string());
        }
        for text in texts {
            assert!(text.contains("p:3128") && !text.contains("s3cret"), "{text}");
        }
    }
}
