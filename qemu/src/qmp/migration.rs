//! The QMP commands for migration.

use super::commands::commands;
use super::{Command, Empty};
use serde::{Deserialize, Serialize};

commands! {
    "migrate-set-capabilities" => SetCapabilities { capabilities: Vec<Capability> } -> Empty;
    "migrate-set-parameters" => SetLimits { max_bandwidth: u64, downtime_limit: u64 } -> Empty;
    "migrate-set-parameters" => SetThrottle {
        throttle_trigger_threshold: u8, cpu_throttle_initial: u8, cpu_throttle_increment: u8, max_cpu_throttle: u8
    } -> Empty;
    "migrate" => Migrate { uri: String } -> Empty;
    "migrate-incoming" => MigrateIncoming { uri: String } -> Empty;
    "migrate-continue" => Continue { state: Phase } -> Empty;
    "migrate_cancel" => Cancel {} -> Empty;
    "query-migrate" => QueryMigration {} -> Migration;
}

/// The largest downtime limit that QEMU accepts, in milliseconds.
const DOWNTIME_MS_MAX: u64 = 2_000_000;

/// A rate above that of any link. QEMU's default would limit the stream to 128 MiB/s.
const UNLIMITED_BYTES_PER_S: u64 = 1 << 40;

impl SetLimits {
    /// Sets the downtime limit, and leaves the bandwidth to the reader of the stream.
    #[must_use]
    pub fn downtime(limit: std::time::Duration) -> Self {
        let downtime_limit = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX).clamp(1, DOWNTIME_MS_MAX);
        Self { max_bandwidth: UNLIMITED_BYTES_PER_S, downtime_limit }
    }
}

impl SetThrottle {
    /// Makes `auto-converge` go straight to `percent`. It can't be switched off during a migration, so zero stands for
    /// its weakest setting: 1%, once the guest outruns the link.
    #[must_use]
    pub fn to(percent: u8) -> Self {
        let step = percent.clamp(1, 99);
        Self {
            throttle_trigger_threshold: if percent == 0 { 100 } else { 1 },
            cpu_throttle_initial: step,
            cpu_throttle_increment: step,
            max_cpu_throttle: step,
        }
    }
}

/// An optional migration feature.
#[derive(Debug, Serialize)]
pub struct Capability {
    pub capability: &'static str,
    pub state: bool,
}

/// Phase of a migration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    #[default]
    None,
    /// The vCPUs are stopped, and QEMU waits for [`Continue`].
    PreSwitchover,
    Completed,
    Failed,
    Cancelled,
    #[serde(other)]
    InProgress,
}

/// Status of QEMU's most recent migration.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Migration {
    pub status: Phase,
    pub error_desc: Option<String>,
    pub ram: Ram,
    pub cpu_throttle_percentage: u8,
}

/// Memory counters of an outgoing migration.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Ram {
    /// Bytes sent.
    pub transferred: u64,
    /// Bytes known to be dirty.
    pub remaining: u64,
    /// Pages sent with their content.
    pub normal: u64,
    /// Pages sent as zero pages.
    pub duplicate: u64,
    /// Number of times that the dirty bitmap was read, including once at the start.
    pub dirty_sync_count: u64,
}
