//! Rejections concerning volumes: their owners, replicas and snapshots.

use super::words::hosts_needed;
use crate::plural::{agreeing, counted};
use serde::{Deserialize, Serialize};
use types::{ByteCount, TaskId};

/// The reason why a change to a volume was rejected. All of these depend on the pool's current state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum VolumeRejection {
    /// The volume is being served over NBD.
    #[error("volume {volume} is served over NBD by host {host}")]
    VolumeServed { volume: String, host: String },
    /// A volume can't shrink, because the data beyond its new end would be lost.
    #[error("volume {volume} has {size} and can't shrink to {wanted}")]
    VolumeWouldShrink {
        volume: String,
        size: ByteCount,
        /// The requested size, which is smaller than the current one.
        wanted: ByteCount,
    },
    /// A new replica is refused, because the volume already has its desired number of replicas or a repair is in
    /// progress.
    #[error("volume {volume} does not need another replica now")]
    ReplicaNotWanted { volume: String },
    /// The chosen host's zone already has more of the volume's replicas than another zone that could take the new one.
    #[error(
        "host {host} is in zone {zone}, which already has more replicas of volume {volume} than other zones"
    )]
    ZoneHasReplica {
        volume: String,
        host: String,
        /// The host's zone.
        zone: String,
    },
    /// The host is at its limit of concurrent volume jobs.
    #[error("host {host} is already working on {max} volumes")]
    TooMuchWork { host: String, max: u64 },
    /// The volume is in a transfer session for an import or export.
    #[error("volume {volume} is being imported or exported ({task})")]
    #[serde(rename = "VolumeLent")]
    VolumeInTransfer {
        volume: String,
        /// The task that is importing or exporting the volume.
        task: TaskId,
    },
    /// The volume's transfer session has ended.
    #[error("the import or export of volume {volume} on this host has ended")]
    #[serde(rename = "LoanEnded")]
    TransferSessionEnded { volume: String },
    /// The volume still has snapshots, which would be lost with it.
    #[error("volume {volume} has {}, for example {example}", counted(*count, "snapshot"))]
    VolumeHasSnapshots {
        volume: String,
        /// Number of snapshots that the volume has.
        count: u64,
        /// Name of one of the volume's snapshots, to show as an example in the error message.
        example: String,
    },
    /// A revert or clone is replacing the volume's whole content.
    #[error("volume {volume} is being reverted or cloned ({task})")]
    VolumeRewriting {
        volume: String,
        /// The task that is reverting or cloning the volume.
        task: TaskId,
    },
    /// The snapshot is still being taken or is being deleted.
    #[error("snapshot {snapshot} is {state}")]
    SnapshotNotReady {
        /// The snapshot as `VOLUME@NAME`.
        snapshot: String,
        /// The snapshot's current state, as shown in the error message.
        state: String,
    },
    /// The snapshot is in use, because a volume is being cloned from it.
    #[error("snapshot {snapshot} is being cloned to volume {volume}")]
    SnapshotInUse {
        /// The snapshot as `VOLUME@NAME`.
        snapshot: String,
        /// Name of the volume that is being cloned from the snapshot.
        volume: String,
    },
    /// The VM is running and has several disks. Cloning them one by one would capture different points in time.
    #[error("vm {vm} is running with {disks} disks, which can't be copied at the same moment")]
    #[serde(rename = "DisksInMotion")]
    DisksNotQuiescent {
        vm: String,
        /// Number of disks that the running VM has.
        disks: u64,
    },
    /// The volume has reached its limit of snapshots. Below feature level 5, the snapshots of its origins count too.
    #[error("volume {volume} has reached the limit of {max} snapshots")]
    TooManySnapshots { volume: String, max: u64 },
    /// A host reported on a volume operation that is already done or is no longer requested.
    #[error("this operation on volume {volume} is no longer needed")]
    WorkNotWanted { volume: String },
    /// Too few hosts have free disk space for the replicas.
    #[error(
        "{} with free space, but only {with_space} {} it",
        hosts_needed(*wanted),
        agreeing(*with_space, "has", "have")
    )]
    NoHostHasSpace {
        /// Number of replicas that the volume needs, each on a different host with free space.
        wanted: u64,
        /// Number of hosts that actually have free space for a replica.
        with_space: u64,
    },
    /// The host's disk is too full for one more replica.
    #[error("the block store of host {host} is {percent}% full and accepts no more replicas")]
    HostStoreFull {
        host: String,
        /// Usage of the host's disk, in percent.
        percent: u64,
    },
    /// The operation requires a host without replicas, but the host still stores some.
    #[error("host {host} has replicas of {}, for example {example}", counted(*count, "volume"))]
    HostHasReplicas {
        host: String,
        /// Number of volumes with a replica on the host.
        count: u64,
        /// Name of one volume with a replica on the host.
        example: String,
    },
    /// Without the host, too few hosts would remain for a volume's replicas.
    #[error(
        "volume {volume} needs {}, but without host {host} only {} can store one",
        counted(*wanted, "replica"),
        counted(*others, "host")
    )]
    #[serde(rename = "CopiesWouldBeFewer")]
    ReplicasWouldBeFewer {
        volume: String,
        host: String,
        /// Number of replicas that the volume needs.
        wanted: u64,
        /// Number of hosts that could still store a replica.
        others: u64,
    },
    /// The request would drop a replica that its volume still needs.
    #[error("the replica of volume {volume} on host {host} is still needed")]
    ReplicaNeeded { volume: String, host: String },
    /// The replica is not in the in-sync set.
    #[error("the replica of volume {volume} on host {host} is not in sync")]
    ReplicaNotInSync { volume: String, host: String },
    /// The volume is not being served over NBD.
    #[error("volume {volume} is not served over NBD")]
    VolumeNotServed { volume: String },
    /// A running VM has the volume open.
    #[error("vm {vm} is running and uses volume {volume}")]
    VmRunsOnVolume { volume: String, vm: String },
    /// No in-sync replica of the volume is reachable.
    #[error("volume {volume} is unavailable: {problem}")]
    VolumeUnavailable {
        volume: String,
        /// Description of the missing hosts or disks that hold the volume's replicas.
        problem: String,
    },
    /// A new replica would overwrite lost-found data of the volume on this host.
    #[error("host {host} stores different data of volume {volume} from before the recovery of the pool")]
    HostHasOtherData { volume: String, host: String },
    /// The volume snapshot belongs to a VM snapshot, whose other disk snapshots would be useless without it.
    #[error("snapshot {snapshot} is a part of the snapshot {of_vm} of a VM")]
    SnapshotOfVm {
        /// The snapshot as `VOLUME@NAME`.
        snapshot: String,
        /// The VM snapshot as `VM@NAME`.
        of_vm: String,
    },
    /// The volume must not change, because a suspended VM's saved memory depends on its content.
    #[error("vm {vm} is suspended or about to be, and volume {volume} must stay as the VM leaves it")]
    KnownToSuspended { volume: String, vm: String },
    /// The volume holds the saved memory of a VM snapshot.
    #[error("volume {volume} holds the memory of snapshot {snapshot}")]
    MemoryOfSnapshot {
        volume: String,
        /// The snapshot as `VM@NAME`.
        snapshot: String,
    },
    /// The volume holds a VM's saved memory and can't be used as a disk.
    #[error("volume {volume} holds the memory of vm {vm}")]
    HoldsMemory { volume: String, vm: String },
    #[error("the replica of volume {volume} can't be moved: {cause}")]
    ReplicaNotMovable { volume: String, cause: String },
}

impl VolumeRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::VolumeServed { .. } => "VOLUME_SERVED",
            Self::VolumeWouldShrink { .. } => "VOLUME_WOULD_SHRINK",
            Self::VolumeInTransfer { .. } => "VOLUME_LENT",
            Self::VolumeHasSnapshots { .. } => "VOLUME_HAS_SNAPSHOTS",
            Self::VolumeRewriting { .. } => "VOLUME_REWRITING",
            Self::SnapshotNotReady { .. } => "SNAPSHOT_NOT_READY",
            Self::SnapshotInUse { .. } => "SNAPSHOT_IN_USE",
            Self::DisksNotQuiescent { .. } => "DISKS_IN_MOTION",
            Self::TooManySnapshots { .. } => "TOO_MANY_SNAPSHOTS",
            Self::WorkNotWanted { .. } => "WORK_NOT_WANTED",
            Self::TransferSessionEnded { .. } => "LOAN_ENDED",
            Self::ReplicaNotWanted { .. } => "REPLICA_NOT_WANTED",
            Self::ZoneHasReplica { .. } => "ZONE_HAS_REPLICA",
            Self::TooMuchWork { .. } => "TOO_MUCH_WORK",
            Self::NoHostHasSpace { .. } => "NO_HOST_HAS_SPACE",
            Self::HostStoreFull { .. } => "HOST_STORE_FULL",
            Self::HostHasReplicas { .. } => "HOST_HAS_REPLICAS",
            Self::ReplicasWouldBeFewer { .. } => "COPIES_WOULD_BE_FEWER",
            Self::ReplicaNeeded { .. } => "REPLICA_NEEDED",
            Self::ReplicaNotInSync { .. } => "REPLICA_NOT_IN_SYNC",
            Self::ReplicaNotMovable { .. } => "REPLICA_NOT_MOVABLE",
            Self::VolumeNotServed { .. } => "VOLUME_NOT_SERVED",
            Self::VmRunsOnVolume { .. } => "VM_RUNS_ON_VOLUME",
            Self::VolumeUnavailable { .. } => "VOLUME_UNAVAILABLE",
            Self::HostHasOtherData { .. } => "HOST_HAS_OTHER_DATA",
            Self::SnapshotOfVm { .. } => "SNAPSHOT_OF_VM",
            Self::KnownToSuspended { .. } => "VM_SUSPENDED",
            Self::HoldsMemory { .. } | Self::MemoryOfSnapshot { .. } => "VOLUME_HOLDS_MEMORY",
        }
    }

    /// Returns the object that the rejection concerns.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::VolumeServed { volume, .. }
            | Self::VolumeNotServed { volume }
            | Self::VmRunsOnVolume { volume, .. }
            | Self::KnownToSuspended { volume, .. }
            | Self::HoldsMemory { volume, .. }
            | Self::MemoryOfSnapshot { volume, .. }
            | Self::VolumeUnavailable { volume, .. }
            | Self::HostHasOtherData { volume, .. }
            | Self::VolumeWouldShrink { volume, .. }
            | Self::ReplicaNotWanted { volume }
            | Self::ReplicaNotInSync { volume, .. }
            | Self::ReplicaNotMovable { volume, .. }
            | Self::ReplicaNeeded { volume, .. }
            | Self::ReplicasWouldBeFewer { volume, .. }
            | Self::ZoneHasReplica { volume, .. }
            | Self::VolumeInTransfer { volume, .. }
            | Self::TransferSessionEnded { volume }
            | Self::VolumeHasSnapshots { volume, .. }
            | Self::VolumeRewriting { volume, .. }
            | Self::TooManySnapshots { volume, .. }
            | Self::WorkNotWanted { volume } => format!("volume {volume}"),
            Self::DisksNotQuiescent { vm, .. } => format!("vm {vm}"),
            Self::NoHostHasSpace { .. } => "the pool".to_owned(),
            Self::TooMuchWork { host, .. }
            | Self::HostStoreFull { host, .. }
            | Self::HostHasReplicas { host, .. } => format!("host {host}"),
            Self::SnapshotNotReady { snapshot, .. }
            | Self::SnapshotOfVm { snapshot, .. }
            | Self::SnapshotInUse { snapshot, .. } => format!("snapshot {snapshot}"),
        }
    }

    /// Returns advice on how to resolve the rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::VolumeServed { volume, .. } => {
                format!("stop serving it first: `poolctl volume nbd {volume} --stop`")
            }
            Self::NoHostHasSpace { .. } | Self::HostStoreFull { .. } => {
                "delete volumes or snapshots that are not needed, or add a host; `poolctl host list -o wide` shows the used space".into()
            }
            Self::HostHasReplicas { host, .. } => {
                format!("use `poolctl host remove {host}`, which moves them to other hosts first")
            }
            Self::ReplicasWouldBeFewer { host, .. } => {
                format!("add a host first, or accept fewer replicas: `poolctl host remove {host} --fewer-copies`")
            }
            Self::ReplicaNotInSync { volume, .. } => {
                format!("wait until it is in sync: `poolctl volume show {volume}`")
            }
            Self::ReplicaNotMovable { volume, .. } => format!("see `poolctl volume show {volume}` and `poolctl disk list`"),
            Self::VolumeNotServed { volume } => format!("see `poolctl volume show {volume}`"),
            Self::KnownToSuspended { vm, .. } => format!(
                "resume the VM with `poolctl vm resume {vm}`, or discard its memory with `poolctl vm stop {vm} --force`"
            ),
            Self::MemoryOfSnapshot { snapshot, .. } => {
                format!("it is deleted with the snapshot: `poolctl vm delete-snapshot {snapshot}`")
            }
            Self::HoldsMemory { vm, .. } => format!("it is deleted once the VM has resumed: `poolctl vm resume {vm}`"),
            Self::VmRunsOnVolume { vm, .. } => format!("stop the VM first: `poolctl vm stop {vm}`"),
            Self::VolumeUnavailable { .. } => {
                "start the missing hosts or reconnect their disks; if a host no longer exists, remove it with `poolctl host forget HOST`"
                    .into()
            }
            Self::VolumeWouldShrink { size, .. } => {
                format!("choose {size} or more; to save space, copy the data to a smaller volume")
            }
            Self::VolumeInTransfer { task, .. } => format!("wait for the task, or cancel it with `poolctl task cancel {task}`"),
            Self::VolumeHasSnapshots { volume, example, .. } => {
                format!("delete them first: `poolctl snapshot delete {volume}@{example}`")
            }
            Self::DisksNotQuiescent { vm, .. } => {
                format!("take a snapshot with `poolctl vm snapshot {vm} NAME`, and clone {vm}@NAME")
            }
            Self::SnapshotOfVm { of_vm, .. } => {
                format!("delete the VM's snapshot instead: `poolctl vm delete-snapshot {of_vm}`")
            }
            Self::TooManySnapshots { volume, .. } => {
                format!("delete snapshots that `poolctl snapshot list --volume {volume}` shows, or make a full clone")
            }
            Self::VolumeRewriting { task, .. } => format!("wait for the task: `poolctl task wait {task}`"),
            Self::SnapshotNotReady { snapshot, .. } => format!("see `poolctl snapshot show {snapshot}`"),
            Self::SnapshotInUse { volume, .. } => format!("wait until the clone is finished: `poolctl volume show {volume}`"),
            _ => "the state has changed meanwhile; check it and try again".into(),
        }
    }
}
