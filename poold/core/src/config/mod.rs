//! `poold.toml`: the few settings that a host needs before it can read the pool state.

pub mod reference;
pub mod short_path;
pub mod values;

use crate::hardware::local_facts;
use crate::identity::write_private;
use crate::logs::read_filter;
use pool_http::proxy::{Proxy, ProxySettings, hide_credentials};
use pool_state::features;
use proto::{HostId, pc::Accelerator, units::text};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use values::PortRange;

/// How thoroughly a VM's memory is verified after a migration.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum MemoryProof {
    /// Compare checksums of everything sent, and of a sample of the memory
    #[default]
    Sampled,
    /// Compare checksums of all memory while the VM is paused; this finds every lost write, but increases the downtime
    Full,
}

/// The host's configuration, written by `init` and `join`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostConfig {
    /// ID of the pool that this host belongs to.
    pub pool_id: String,
    /// ID of this host, which is also its Raft node ID.
    pub host_id: u64,
    /// Name of this host.
    pub host_name: String,
    /// Address to listen on: TCP for gRPC, UDP for the block store.
    #[serde(deserialize_with = "values::listen")]
    pub listen: SocketAddr,
    /// Memory that VMs may use, in bytes.
    #[serde(deserialize_with = "values::vm_memory")]
    pub vm_memory_bytes: u64,
    /// The pool's timing profile, which sets the election and heartbeat intervals.
    pub timing: TimingName,
    /// Cap on this host's feature level, which keeps the pool from upgrading beyond it. Defaults to the newest level of
    /// this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level_max: Option<u32>,
    /// Listen address for Prometheus metrics; `None` disables the endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "values::metrics")]
    pub metrics: Option<SocketAddr>,
    /// File with the bearer token that `/metrics` requires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics_token_file: Option<PathBuf>,
    /// Format of the daemon's log; text by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_format: Option<LogFormat>,
    /// Log level filter; [`LOG_FILTER`] by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_filter: Option<String>,
    /// How memory is verified in outgoing migrations; by a sample by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prove_memory: Option<MemoryProof>,
    /// Listen address of the block store, if storage uses a separate network.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "values::storage")]
    pub storage_address: Option<SocketAddr>,
    /// IP address for live migration, if migration uses a separate network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_address: Option<IpAddr>,
    /// UDP ports for incoming migrations; any free port by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_ports: Option<PortRange>,
    /// Threads for the replica connections of each disk; `None` follows the number of CPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_threads: Option<NonZero<u8>>,
    /// HTTP proxy for downloads; taken from the environment by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<Proxy>,
    /// Comma-separated servers that are reached without the proxy; taken from the environment by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_proxy: Option<String>,
    /// Time allowed for VMs to migrate away when the machine shuts down; [`EVACUATION_S_DEFAULT`] by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evacuation_seconds: Option<u32>,
    /// Whether this host is a witness, which only votes. Written by `poold join --witness`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    /// The program to run for alerts, with its arguments; empty if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "values::command")]
    pub event_command: Vec<String>,
    /// The programs for q35 VMs; see [`QemuSettings`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qemu: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swtpm: Option<PathBuf>,
    /// Name of QEMU's [`Accelerator`]; KVM by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qemu_accelerator: Option<String>,
    /// The folder with the files of the package `poold-guest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest_dir: Option<PathBuf>,
}

/// The programs for q35 VMs. Each is an absolute path or a name in `PATH`, or `None` if it is turned off.
#[derive(Debug, Clone, Default)]
pub struct QemuSettings {
    pub qemu: Option<PathBuf>,
    pub swtpm: Option<PathBuf>,
    pub accelerator: Accelerator,
}

/// Default time for VMs to migrate away from a machine that shuts down; enough for a few dozen VMs on a fast network.
pub const EVACUATION_S_DEFAULT: u32 = 300;

/// Maximum evacuation time. systemd powers a machine off after 30 minutes regardless, and guests that did not migrate
/// still need time to shut down.
pub const EVACUATION_S_MAX: u32 = 1_200;

/// Default log filter. openraft is silenced because it logs transient conditions as errors.
pub const LOG_FILTER: &str = "info,openraft=off,sled=warn";

/// Default log filter for `poold` subcommands other than the daemon.
pub const COMMAND_LOG_FILTER: &str = "warn,openraft=off";

/// Format of the daemon's log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// Plain-text log lines for human readers.
    #[default]
    Text,
    /// Structured logs, with one JSON object per line.
    Json,
}

/// A named timing profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum TimingName {
    /// Timings for production.
    Default,
    /// A fifth of the default timings, for tests on one machine.
    Fast,
}

impl TimingName {
    /// Returns the timing values of this profile.
    #[must_use]
    pub fn timing(self) -> pool_state::Timing {
        match self {
            Self::Default => pool_state::Timing::default(),
            Self::Fast => pool_state::Timing::fast(),
        }
    }
}

/// Error from loading or saving `poold.toml`.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file can't be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The data directory's path names a file, such as `poold.toml` itself.
    #[error(
        "{} is a file, not a data directory: name the directory, such as --data {}",
        path.display(),
        path.parent().unwrap_or(Path::new("DIR")).display()
    )]
    NoFolder { path: PathBuf },
    /// The file has a syntax error or an invalid value.
    #[error("{} is not a valid configuration: {}", path.display(), hide_credentials(cause))]
    Invalid { path: PathBuf, cause: String },
    /// The configuration file contains an unknown key.
    #[error("{}: there is no key `{key}`{}; `poold config example` lists all keys", path.display(), meant(*nearest))]
    UnknownKey { path: PathBuf, key: String, nearest: Option<&'static str> },
}

fn meant(nearest: Option<&str>) -> String {
    nearest.map(|key| format!(", did you mean `{key}`?")).unwrap_or_default()
}

impl HostConfig {
    /// Loads the configuration from a data directory. Returns `None` if the host belongs to no pool yet.
    ///
    /// # Errors
    /// The file can't be read or is invalid.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, ConfigError> {
        let path = data_dir.join("poold.toml");
        let bytes = match proto::files::read(&path, proto::files::TEXT_BYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                return Err(ConfigError::NoFolder { path: data_dir.to_owned() });
            }
            Err(source) => return Err(ConfigError::Io { path, source }),
        };
        let text = match text::decode(bytes) {
            Ok(text) => text,
            Err(error) => return Err(ConfigError::Invalid { path, cause: error.to_string() }),
        };
        let invalid = |error: toml::de::Error| {
            let quotes =
                values::missing_quotes(&text).map(|remedy| format!("{remedy}\n")).unwrap_or_default();
            ConfigError::Invalid { path: path.clone(), cause: format!("{quotes}{error}") }
        };
        let keys: toml::Table = text.parse().map_err(invalid)?;
        if let Some(key) = keys.keys().find(|key| reference::KEYS.iter().all(|known| known.name != **key)) {
            let (key, nearest) = (key.clone(), reference::nearest(key));
            return Err(ConfigError::UnknownKey { path, key, nearest });
        }
        let config: Self = toml::from_str(&text).map_err(invalid)?;
        config.check().map_err(|cause| ConfigError::Invalid { path, cause })?;
        Ok(Some(config))
    }

    /// Returns non-fatal configuration errors. Existing hosts may run with such values, so the daemon logs them and
    /// uses a fallback.
    #[must_use]
    pub fn mistakes(&self) -> Vec<String> {
        let memory = values::check_vm_memory(self.vm_memory_bytes, local_facts().memory_total_bytes);
        let memory = memory.err().map(|problem| format!("`vm_memory_bytes`: {problem}"));
        let filter = self.log_filter.as_deref().and_then(|filter| read_filter(filter).err());
        memory.into_iter().chain(filter.map(|problem| format!("`log_filter`: {problem}"))).collect()
    }

    /// Validates the values of a configuration that was parsed successfully.
    fn check(&self) -> Result<(), String> {
        if self.pool_id.is_empty() || self.host_id == 0 {
            return Err(
                "`pool_id` and `host_id` must keep the values that `poold init` or `poold join` wrote"
                    .to_owned(),
            );
        }
        if !proto::limits::is_valid_name(&self.host_name) {
            return Err(format!("`host_name` {} is not a valid name", self.host_name));
        }
        let is_nowhere = |address: &SocketAddr| address.port() == 0 || address.ip().is_unspecified();
        let nowhere = [
            ("listen", Some(self.listen).filter(is_nowhere).map(|it| it.to_string())),
            ("storage_address", self.storage_address.filter(is_nowhere).map(|it| it.to_string())),
            (
                "migration_address",
                self.migration_address.filter(IpAddr::is_unspecified).map(|it| it.to_string()),
            ),
        ];
        if let Some((key, address)) = nowhere.into_iter().find_map(|(key, address)| Some((key, address?))) {
            return Err(format!("`{key}` {address} is not an address that other hosts could reach"));
        }
        if self.vm_memory_bytes == 0 {
            return Err(
                "`vm_memory_bytes` is 0: no VM could run here; write a size such as \"64GiB\"".to_owned()
            );
        }
        if let Some(level) = self.feature_level_max
            && !(features::OLDEST..=features::NEWEST).contains(&level)
        {
            let (oldest, newest) = (features::OLDEST, features::NEWEST);
            let remedy = if level < oldest {
                "remove the line on every host. If the pool is running, do that with poold 0.4, restart the daemons, and upgrade when \
                 `poolctl upgrade status` shows level 7".to_owned()
            } else {
                "remove the line".to_owned()
            };
            return Err(format!(
                "`feature_level_max` is {level}, but this version supports {oldest} to {newest}: {remedy}"
            ));
        }
        if let Some(filter) = &self.log_filter
            && filter.parse::<tracing_subscriber::filter::Targets>().is_err()
            && let Err(problem) = read_filter(filter)
        {
            return Err(format!("`log_filter`: {problem}"));
        }
        if let Some(program) = self.event_command.first()
            && !program.starts_with('/')
        {
            return Err(format!(
                "`event_command` {program} is not an absolute path, such as /usr/local/bin/pool-alert"
            ));
        }
        if self.guest_dir.as_ref().is_some_and(|path| path.is_relative()) {
            return Err("`guest_dir` is not an absolute path, such as /usr/share/poold/guest".to_owned());
        }
        if self.metrics == Some(self.listen) {
            return Err("`metrics` must use a different port from `listen`".to_owned());
        }
        if self.evacuation_seconds.is_some_and(|seconds| seconds > EVACUATION_S_MAX) {
            return Err(format!(
                "`evacuation_seconds` must be at most {EVACUATION_S_MAX}: systemd forces a shutdown after 30 minutes"
            ));
        }
        self.check_qemu()
    }

    fn check_qemu(&self) -> Result<(), String> {
        for (key, program) in [("qemu", &self.qemu), ("swtpm", &self.swtpm)] {
            if program.as_ref().is_some_and(|it| it.is_relative() && it.components().count() != 1) {
                return Err(format!("`{key}` must be an absolute path, a program's name, or \"none\""));
            }
        }
        let accelerator = self.qemu_accelerator.as_deref().map(str::parse::<Accelerator>).transpose();
        accelerator.map(drop).map_err(|error| format!("`qemu_accelerator`: {error}"))
    }

    /// Returns the settings for q35 VMs, with their defaults.
    #[must_use]
    pub fn qemu_settings(&self) -> QemuSettings {
        let program = |set: Option<PathBuf>, default: &str| {
            Some(set.unwrap_or_else(|| default.into())).filter(|it| it != Path::new("none"))
        };
        let qemu = self.qemu.clone().or_else(|| std::env::var_os("POOLD_QEMU").map(PathBuf::from));
        QemuSettings {
            qemu: program(qemu, "qemu-system-x86_64"),
            swtpm: program(self.swtpm.clone(), "swtpm"),
            accelerator: self
                .qemu_accelerator
                .as_ref()
                .and_then(|name| name.parse().ok())
                .unwrap_or_default(),
        }
    }

    /// Writes `poold.toml`. This is the step that makes a host a member of its pool.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn save(&self, data_dir: &Path) -> Result<(), ConfigError> {
        let path = data_dir.join("poold.toml");
        let text = toml::to_string(self)
            .map_err(|error| ConfigError::Invalid { path: path.clone(), cause: error.to_string() })?;
        write_private(&path, text.as_bytes()).map_err(|source| ConfigError::Io { path, source })
    }

    /// Rewrites only the `listen` line of `poold.toml`, preserving the operator's comments.
    ///
    /// # Errors
    /// The file can't be read or written, or the result would be invalid.
    pub fn set_listen(data_dir: &Path, listen: SocketAddr) -> Result<(), ConfigError> {
        let path = data_dir.join("poold.toml");
        let io = |source| ConfigError::Io { path: path.clone(), source };
        let text = proto::files::read(&path, proto::files::TEXT_BYTES_MAX).map_err(io)?;
        let invalid = |cause: String| ConfigError::Invalid { path: path.clone(), cause };
        let text = text::decode(text).map_err(|error| invalid(error.to_string()))?;
        let is_listen = |line: &str| line.split_once('=').is_some_and(|(key, _)| key.trim() == "listen");
        let line = |line: &str| match is_listen(line) {
            true => format!("listen = \"{listen}\"\n"),
            false => format!("{line}\n"),
        };
        let text: String = text.lines().map(line).collect();
        let config: Self = toml::from_str(&text).map_err(|error| invalid(error.to_string()))?;
        config.check().map_err(invalid)?;
        write_private(&path, text.as_bytes()).map_err(io)
    }

    /// Returns the highest feature level that this host supports.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.feature_level_max.unwrap_or(features::NEWEST)
    }

    /// Returns the block store's listen address if it differs from `listen`.
    #[must_use]
    pub fn storage(&self) -> Option<SocketAddr> {
        self.storage_address.filter(|storage| *storage != self.listen)
    }

    /// Returns the IP addresses that this machine needs before it can serve. The migration address is omitted, since
    /// only migrations fail without it.
    #[must_use]
    pub fn own_addresses(&self) -> Vec<IpAddr> {
        let further = self.storage_address.map(|storage| storage.ip()).into_iter();
        let mut all = vec![self.listen.ip()];
        all.extend(further.filter(|address| *address != self.listen.ip()));
        all.dedup();
        all
    }

    /// Returns the time allowed for VMs to migrate away when the machine shuts down.
    #[must_use]
    pub fn evacuation_seconds(&self) -> u32 {
        self.evacuation_seconds.unwrap_or(EVACUATION_S_DEFAULT)
    }

    /// Returns the HTTP proxy settings for downloads.
    #[must_use]
    pub fn proxy_settings(&self) -> ProxySettings {
        ProxySettings { proxy: self.proxy.clone(), no_proxy: self.no_proxy.clone() }
    }

    /// Returns this host's ID.
    #[must_use]
    pub fn host(&self) -> HostId {
        HostId(self.host_id)
    }
}

#[cfg(test)]
mod tests;
