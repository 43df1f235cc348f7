//! The words for kinds of objects and for the numbers of a request.

use serde::{Deserialize, Serialize};

/// Kinds of objects that can be referred to. A new one comes last, as in [`Field`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ObjectKind {
    /// A host.
    Host,
    /// A VM.
    Vm,
    /// A volume.
    Volume,
    /// A snapshot.
    Snapshot,
    /// An image.
    Image,
    /// A task.
    Task,
    /// A migration.
    Migration,
    /// A join token.
    Token,
    /// A group.
    Group,
    /// A user.
    User,
    /// The pool itself.
    Pool,
    /// A network.
    Network,
    /// A cluster.
    Cluster,
    /// A disk of a host.
    Disk,
    /// A template.
    Template,
}

impl ObjectKind {
    /// The word that operators see.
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
            Self::Template => "template",
        }
    }
}

impl std::fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A number of a request that is out of its range. Hosts of feature level 4 read refusals by position: a new one comes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Field {
    /// Number of vCPUs.
    Vcpus,
    /// Bytes of guest memory.
    Memory,
    /// Bytes of a volume.
    VolumeSize,
    /// Bytes of a kernel command line.
    Cmdline,
    /// Number of disks.
    Disks,
    /// Number of replicas.
    Replicas,
    /// Operations per second.
    Operations,
    /// Bytes per second.
    Bandwidth,
    /// Connections of a migration.
    Connections,
    /// Bytes of a host's address.
    Address,
    /// Bytes of a public key.
    PublicKey,
    /// Bytes of a PEM text.
    Pem,
    /// Milliseconds of a token's lifetime.
    TokenTtl,
    /// First sequence of an epoch.
    StartSequence,
    /// Bytes of a short text: CPU vendor, boot id, pool id, incarnation.
    ShortText,
    /// Bytes of a label's value.
    Label,
    /// Number of labels.
    Labels,
    /// Number of VMs of a group.
    GroupVms,
    /// Number of hosts of a group.
    GroupHosts,
    /// vCPUs that a logical CPU is counted for.
    CpuOvercommit,
    /// Milliseconds between two scrubs.
    ScrubInterval,
    /// Milliseconds that unclaimed data stays.
    UnclaimedKeep,
    /// Bytes of the name of a user in a guest.
    Login,
    /// Bytes that say where the image of a template came from.
    TemplateSource,
    /// Bytes of SSH keys.
    SshKeys,
    /// Bytes of a text for cloud-init.
    SeedText,
    /// Milliseconds that a guest has to shut itself down.
    StopTimeout,
    /// Bytes of the hash of a password.
    PasswordHash,
    /// Bytes of the secret of a second factor.
    TotpSecret,
    /// Seconds between the starts of a group's VMs.
    GroupDelay,
    /// Bytes of memory that a guest can get while it runs.
    MemoryMax,
}

impl Field {
    /// Whether it counts bytes that an operator writes as a size.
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

    /// A value of the field with its unit, as it can be typed.
    #[must_use]
    pub fn show(self, value: u64) -> String {
        match self {
            _ if self.is_bytes() => types::ByteCount(value).to_string(),
            Self::TokenTtl | Self::ScrubInterval | Self::UnclaimedKeep | Self::StopTimeout => {
                types::units::duration::show_ms(value)
            }
            _ => value.to_string(),
        }
    }

    /// The word that operators see.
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
