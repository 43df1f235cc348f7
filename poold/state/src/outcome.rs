//! The result of applying a Raft log entry that the state machine accepts.

use serde::{Deserialize, Serialize};
use types::{
    ClusterId, GroupId, HostId, ImageId, IsrVersion, MigrationId, NetworkId, StoreId, TaskId, TokenId, VmId,
    VolumeId,
};

/// The result of an accepted log entry, identifying the object that it created or changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The log entry was applied but has no object to report, or had nothing left to change.
    Done,
    /// The created join token.
    Token(TokenId),
    /// The host that the command affected.
    Host(HostId),
    /// The image that the command created or changed.
    Image(ImageId),
    /// The volume that the command affected.
    Volume(VolumeId),
    /// The new version of a volume's in-sync set.
    Isr(IsrVersion),
    /// The VM that the command created or changed.
    Vm(VmId),
    /// The VM group that the command created or changed.
    Group(GroupId),
    /// The network that the command affected.
    Network(NetworkId),
    /// The task that tracks the operation; it may already have finished.
    Task(TaskId),
    /// The command's live migration, and the task that tracks it.
    Migration {
        migration: MigrationId,
        /// The task that tracks the migration.
        task: TaskId,
    },
    /// The cluster that the command created or changed.
    Cluster(ClusterId),
    /// The host disk that the command affected.
    Disk(StoreId),
    /// The ID of the created silence.
    Silence(u64),
}
