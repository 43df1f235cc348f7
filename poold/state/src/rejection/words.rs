//! Names of object kinds and numeric request fields, as used in rejection messages.

use crate::plural::{agreeing, counted};
use serde::{Deserialize, Serialize};

/// The kinds of objects that a request can refer to. Add new variants at the end, as in [`Field`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ObjectKind {
    Host,
    Vm,
    Volume,
    Snapshot,
    Image,
    Task,
    Migration,
    /// A join token.
    Token,
    Group,
    User,
    /// The pool as a whole, rather than an object in it.
    Pool,
    Network,
    Cluster,
    /// A disk of a host.
    Disk,
    Template,
    SshKey,
    BackupTarget,
    BackupPlan,
    Repository,
    Channel,
    Silence,
    Registry,
    /// A firewall rule set.
    Firewall,
}

impl ObjectKind {
    /// Returns the object kind's name as shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Vm => "vm",
            Self::Volume => "volume",
            Self::Snapshot => "snapshot",
            Self::Image => "image",
            Self::Task => "task",
            Self::Migration => "migration",
            Self::Token => "token",
            Self::Group => "group",
            Self::User => "user",
            Self::Pool => "pool",
            Self::Network => "network",
            Self::Cluster => "cluster",
            Self::Disk => "disk",
            Self::Registry => "registry",
            Self::Firewall => "firewall",
            Self::Channel => "channel",
            Self::Silence => "silence",
            Self::Template => "template",
            Self::SshKey => "ssh-key",
            Self::BackupTarget => "backup target",
            Self::BackupPlan => "backup plan",
            Self::Repository => "backup repository",
        }
    }
}

impl std::fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A numeric request field with a limited range. Add new variants at the end: hosts at feature level 4 decode
/// rejections by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Field {
    /// Number of vCPUs.
    Vcpus,
    /// Guest memory size in bytes.
    Memory,
    /// Volume size in bytes.
    VolumeSize,
    /// Length of a kernel command line in bytes.
    Cmdline,
    /// Number of disks of a VM or template.
    Disks,
    /// Number of replicas of a volume.
    Replicas,
    /// IOPS limit.
    Operations,
    /// Bandwidth limit in bytes per second.
    Bandwidth,
    /// Number of connections of a migration.
    Connections,
    /// Length of a host's address in bytes.
    Address,
    /// Length of a public key in bytes.
    PublicKey,
    /// Length in bytes of a PEM-encoded certificate or key.
    Pem,
    /// Lifetime of a token in milliseconds.
    TokenTtl,
    /// First write sequence number of an epoch.
    StartSequence,
    /// Length in bytes of a short string field: CPU vendor, boot id, pool id or incarnation.
    ShortText,
    /// Length of a label's value in bytes.
    Label,
    /// Number of labels.
    Labels,
    /// Number of VMs in a group.
    GroupVms,
    /// Number of hosts in a group.
    GroupHosts,
    /// CPU overcommit ratio, in vCPUs per logical CPU.
    CpuOvercommit,
    /// Interval between scrubs in milliseconds.
    ScrubInterval,
    /// Retention of lost-found data in milliseconds.
    UnclaimedKeep,
    /// Length of a guest user name in bytes.
    Login,
    /// Size in bytes of the record of where a template's image was downloaded from.
    TemplateSource,
    /// Total size of SSH keys in bytes.
    SshKeys,
    /// Size of a cloud-init text in bytes.
    SeedText,
    /// Guest shutdown timeout in milliseconds.
    StopTimeout,
    /// Length of a password hash in bytes.
    PasswordHash,
    /// Length of a TOTP secret in bytes.
    TotpSecret,
    /// Seconds between the starts of a group's VMs.
    GroupDelay,
    /// Maximum memory in bytes that a running guest can get by hot-plug.
    MemoryMax,
    /// Duration of a silence in milliseconds.
    SilenceDuration,
    /// Interval of automatic balancing in milliseconds.
    BalanceInterval,
    /// Threshold of automatic balancing in percentage points.
    BalanceThreshold,
    /// Recovery time in milliseconds.
    RecoveryTime,
}

impl Field {
    /// Returns whether the field is a byte count that operators write as a size with a unit.
    #[must_use]
    pub fn is_bytes(self) -> bool {
        matches!(
            self,
            Self::Memory
                | Self::MemoryMax
                | Self::VolumeSize
                | Self::Bandwidth
                | Self::SshKeys
                | Self::SeedText
        )
    }

    /// Formats a value of this field with its unit, in the form that operators type.
    #[must_use]
    pub fn show(self, value: u64) -> String {
        match self {
            _ if self.is_bytes() => types::ByteCount(value).to_string(),
            Self::TokenTtl
            | Self::ScrubInterval
            | Self::UnclaimedKeep
            | Self::StopTimeout
            | Self::RecoveryTime
            | Self::SilenceDuration
            | Self::BalanceInterval => types::units::duration::show_ms(value),
            _ => value.to_string(),
        }
    }

    /// Returns the name of the limited field, as shown to operators in a rejection message.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vcpus => "vcpus",
            Self::Memory => "memory",
            Self::MemoryMax => "memory-max",
            Self::VolumeSize => "size",
            Self::Cmdline => "length of cmdline",
            Self::Disks => "number of disks",
            Self::Replicas => "replicas",
            Self::Operations => "operations per second",
            Self::Bandwidth => "bytes per second",
            Self::Connections => "connections",
            Self::Address => "length of the address",
            Self::PublicKey => "length of the public key",
            Self::Pem => "length of the PEM text",
            Self::TokenTtl => "ttl",
            Self::StartSequence => "start sequence",
            Self::ShortText => "length of the text",
            Self::Label => "length of the label's value",
            Self::Labels => "number of labels",
            Self::GroupVms => "number of VMs",
            Self::GroupHosts => "number of hosts",
            Self::GroupDelay => "delay in seconds",
            Self::CpuOvercommit => "cpu-overcommit",
            Self::ScrubInterval => "scrub-interval",
            Self::UnclaimedKeep => "unclaimed-keep",
            Self::RecoveryTime => "recovery-time",
            Self::SilenceDuration => "duration",
            Self::BalanceInterval => "balance-interval",
            Self::BalanceThreshold => "balance-threshold",
            Self::Login => "length of the user name",
            Self::TemplateSource => "length of the catalogue's entry",
            Self::SshKeys => "size of the SSH keys",
            Self::SeedText => "size of the user data or network configuration",
            Self::StopTimeout => "stop-timeout",
            Self::PasswordHash => "length of the password's hash",
            Self::TotpSecret => "length of the second factor's secret",
        }
    }
}

impl std::fmt::Display for Field {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Formats the phrase that says how many hosts a replica count needs, such as "3 replicas need 3 hosts".
pub(super) fn hosts_needed(replicas: u64) -> String {
    format!(
        "{} {} {}",
        counted(replicas, "replica"),
        agreeing(replicas, "needs", "need"),
        counted(replicas, "host")
    )
}
