//! State enums of hosts and migrations. Both the stored pool state and command rejections use them.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A host's membership and liveness: `Joining → Up ⇄ Lost`, and from any of these `→ Removed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostState {
    /// The host has its certificate but has not started serving yet.
    Joining,
    /// The host is renewing its lease.
    Up,
    /// The leader declared the host down; nothing may run on it.
    Lost,
    /// The host is no longer a member, and its certificate is invalid.
    Removed,
}

impl HostState {
    /// Returns the host state's name as shown in the API and on the command line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Lost => "lost",
            Self::Removed => "removed",
        }
    }
}

impl fmt::Display for HostState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The direction of a migration from a host's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename = "MoveDirection")]
pub enum MigrationDirection {
    /// The host is the migration's source.
    Out,
    /// An incoming migration: this host is the target.
    In,
}

impl fmt::Display for MigrationDirection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Out => "sends",
            Self::In => "takes in",
        })
    }
}

/// The phases of a migration, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MigrationPhase {
    /// The migration waits until its hosts are below their concurrency limits.
    Queued,
    /// Memory is reserved on the target host, and the VM is locked for the migration.
    Intent,
    /// The target's VM process is listening for the source's connection.
    Prepared,
    /// Pre-copy: memory is being sent while the VM runs.
    Copying,
    /// The migration's source has stopped the vCPUs and sent the remaining VM state.
    Paused,
    /// The VM and the new epochs of its volumes are assigned to the migration target, which must now run the VM.
    Committed,
    /// The VM runs at the target.
    Done,
    /// The migration was aborted before the commit; the VM keeps running on the source.
    Aborted,
    /// The VM was returned to the source after the commit, because the target never ran it and never will.
    Reclaimed,
}

impl MigrationPhase {
    /// Returns the migration phase's name, as shown in the API and by `poolctl`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Intent => "intent",
            Self::Prepared => "prepared",
            Self::Copying => "copying",
            Self::Paused => "paused",
            Self::Committed => "committed",
            Self::Done => "done",
            Self::Aborted => "aborted",
            Self::Reclaimed => "reclaimed",
        }
    }
}

impl fmt::Display for MigrationPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
