//! Tasks: long-running operations. Every task ends as done, failed or cancelled, whichever process or host fails.

use crate::form::is_default;
use crate::state::metadata::Metadata;
use serde::{Deserialize, Serialize};
use types::{HostId, MigrationId, SnapshotId, StoreId, TaskId, VmId, VmSnapshotId, VolumeId};

/// A long-running operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// Log index of the entry that created the task.
    pub id: TaskId,
    pub kind: TaskKind,
    /// The VM that the task changes, if any.
    pub vm: Option<VmId>,
    /// The object that the task changes, such as `vm web1`. Follows renames while the task runs, and is fixed when it
    /// ends.
    pub object: String,
    /// The principal that requested the task.
    pub principal: String,
    /// The client's request id, which can be searched for in the logs of all hosts; empty if there was none.
    pub request_id: String,
    /// The host that executes the task.
    pub executor: Option<HostId>,
    pub state: TaskState,
    /// Unix time at which the task was created.
    pub created_ms: u64,
    /// Unix time at which the leader expires the task.
    pub deadline_ms: u64,
    /// Unix time at which the task ended.
    pub ended_ms: Option<u64>,
    /// The metadata for the object that the task creates, or else the access labels of the task's object.
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Metadata,
    /// The ways in which the result differs from what the user may expect.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub notes: Vec<String>,
}

/// The operation that a task performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskKind {
    /// Starts a VM.
    VmStart,
    /// Stops a VM.
    VmStop,
    /// Stops a VM and starts it again at the same host.
    VmReboot,
    /// Live-migrates a VM.
    VmMigrate {
        /// The migration that the task tracks; its ID has the same number as the task's.
        migration: MigrationId,
    },
    /// Migrates all VMs away from a host.
    HostDrain { host: HostId },
    /// Moves all VMs and replicas off a host and removes it from the pool.
    HostRemove {
        host: HostId,
        /// Whether the host's removal may leave volumes with fewer replicas.
        copies: Copies,
    },
    /// Migrates VMs back to the host from which a drain moved them.
    HostRestore { host: HostId },
    /// Balances the load of the hosts.
    PoolBalance,
    /// Serves a volume over NBD.
    VolumeServe { volume: VolumeId },
    /// Stops serving a volume over NBD.
    VolumeClose { volume: VolumeId },
    /// Imports data into a new volume.
    VolumeImport { volume: VolumeId },
    /// Exports a volume's data.
    VolumeExport { volume: VolumeId },
    /// Takes a snapshot of a volume.
    SnapshotTake {
        /// The snapshot being taken. Its id has the same number as the task's id.
        snapshot: SnapshotId,
    },
    /// Deletes a snapshot.
    SnapshotDelete { snapshot: SnapshotId },
    /// Creates a volume as a full copy of a snapshot.
    VolumeCopy { volume: VolumeId },
    /// Scrubs a volume.
    VolumeScrub { volume: VolumeId },
    /// Clones a VM.
    VmClone {
        /// The VM being cloned.
        source: VmId,
    },
    /// Reverts a volume to a snapshot, or creates it as a linked clone.
    VolumeRewrite {
        volume: VolumeId,
        /// Whether the task reverts the volume or creates it as a linked clone.
        kind: RewriteKind,
    },
    /// Moves all replicas off a host's disk and removes it from the pool.
    DiskRemove {
        disk: StoreId,
        /// Whether the disk's removal may leave volumes with fewer replicas.
        copies: Copies,
    },
    /// Creates a template or a new version of one.
    TemplateCreate,
    /// Creates a VM from a template and starts it.
    VmCreate,
    /// Copies a template to more hosts.
    TemplateCopy,
    /// Takes a snapshot of all disks of a VM.
    VmSnapshot {
        /// The VM snapshot that the task takes; its ID has the same number as the task's.
        snapshot: VmSnapshotId,
    },
    /// Saves a VM's memory to a volume and releases its host.
    VmSuspend,
    /// Reverts all disks of a VM to a snapshot.
    VmRevert {
        /// The snapshot taken automatically before the revert. It has the same numeric ID as the task.
        before: VmSnapshotId,
    },
    /// Works on a backup repository.
    Backup { kind: BackupTask },
    /// Changes a container's image or settings, and restarts it.
    ContainerUpdate,
    /// Moves a replica to another disk.
    VolumeMove { volume: VolumeId, from: StoreId, to: StoreId },
}

/// The kinds of backup tasks, ordered by the importance of their failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackupTask {
    Run,
    Test,
    Verify,
    Prune,
    Restore,
    Delete,
    Copy,
}

impl BackupTask {
    /// Returns the name of the task kind and of its audit action.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Run => "backup.run",
            Self::Test => "backup.test",
            Self::Verify => "backup.verify",
            Self::Prune => "backup.prune",
            Self::Restore => "backup.restore",
            Self::Delete => "backup.delete",
            Self::Copy => "backup.copy",
        }
    }

    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Run => "backup",
            Self::Test => "test restore",
            Self::Verify => "verification",
            Self::Prune => "prune",
            Self::Restore => "restore",
            Self::Delete => "deletion",
            Self::Copy => "copy",
        }
    }
}

/// Whether volumes may end up with fewer replicas when a host or disk is removed. Variants are ordered from the
/// strongest guarantee to the weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Copies {
    /// Every volume keeps its wanted number of replicas.
    AsMany,
    /// A volume may end up with fewer replicas than it wants, if no other store can take the one being removed.
    MayBeFewer,
}

/// The kind of operation that replaces a volume's whole content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewriteKind {
    /// The volume is reverted to one of its snapshots.
    Revert,
    /// The volume is initialised from another volume's snapshot.
    Clone,
}

/// The state of a task: `Running → Done | Failed | Cancelled`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskState {
    /// The task is in progress.
    Running,
    /// The task succeeded.
    Done,
    /// The task failed.
    Failed { problem: String },
    /// An operator cancelled the task.
    Cancelled,
}

impl TaskKind {
    /// Returns the task kind's name as shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::VmStart => "vm.start",
            Self::VmStop => "vm.stop",
            Self::VmReboot => "vm.reboot",
            Self::VmMigrate { .. } => "vm.migrate",
            Self::HostDrain { .. } => "host.drain",
            Self::HostRemove { .. } => "host.remove",
            Self::HostRestore { .. } => "host.restore",
            Self::PoolBalance => "pool.balance",
            Self::VolumeServe { .. } => "volume.nbd",
            Self::VolumeClose { .. } => "volume.nbd-stop",
            Self::VolumeImport { .. } => "volume.import",
            Self::VolumeExport { .. } => "volume.export",
            Self::SnapshotTake { .. } => "snapshot.create",
            Self::SnapshotDelete { .. } => "snapshot.delete",
            Self::VolumeRewrite { kind: RewriteKind::Revert, .. } => "volume.revert",
            Self::VolumeRewrite { kind: RewriteKind::Clone, .. } | Self::VolumeCopy { .. } => "volume.clone",
            Self::VolumeScrub { .. } => "volume.scrub",
            Self::VolumeMove { .. } => "volume.move",
            Self::VmClone { .. } => "vm.clone",
            Self::DiskRemove { .. } => "disk.remove",
            Self::TemplateCopy => "template.copy",
            Self::TemplateCreate => "template.create",
            Self::VmCreate => "vm.create",
            Self::ContainerUpdate => "container.update",
            Self::VmSnapshot { .. } => "vm.snapshot",
            Self::VmSuspend => "vm.suspend",
            Self::VmRevert { .. } => "vm.revert",
            Self::Backup { kind } => kind.as_str(),
        }
    }
}

impl TaskState {
    /// Returns the state's name as shown to operators.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed { .. } => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl Task {
    /// Returns whether the task is still in progress.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == TaskState::Running
    }
}
