//! Rejections: the reasons why a log entry or an object reference is refused. A rejected entry changes nothing and is
//! safe to retry.
//!
//! Every variant names its objects as operators know them; [`guidance`] adds the stable reason code, the class that
//! determines the exit code, and the remedy.

mod backups;
mod cluster;
mod container;
mod disks;
mod govern;
mod guidance;
mod memory;
mod metadata;
mod network;
mod pc;
mod placement;
mod range;
mod replicas;
mod templates;
mod vm;
mod volumes;
mod words;

pub use backups::BackupRejection;
pub use cluster::ClusterRejection;
pub use container::{ContainerRejection, require_setting};
pub use disks::DiskRejection;
pub use govern::GovernRejection;
pub use guidance::RejectionClass;
pub use memory::MemoryRejection;
pub use metadata::MetadataRejection;
pub use network::NetworkRejection;
pub use pc::PcRejection;
pub use placement::PlacementRejection;
pub(crate) use range::{check_length, check_range, check_setting};
pub use replicas::CopyRejection;
pub use templates::TemplateRejection;
pub use vm::VmRejection;
pub use volumes::VolumeRejection;
pub use words::{Field, ObjectKind};

use crate::{
    common::phases::{HostState, MigrationDirection, MigrationPhase},
    plural::agreeing,
    timing::TimingError,
};
use serde::{Deserialize, Serialize};
use types::{ByteCount, Epoch, IsrVersion, MigrationId, TaskId, VolumeId};

/// The reason why a log entry or an object reference was rejected. Fields named after an object kind (`vm`, `host`, …)
/// hold the object's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    /// A rejection concerning feature levels, certificates or credentials.
    #[error(transparent)]
    Govern(#[from] GovernRejection),
    /// A rejection concerning networks or NICs.
    #[error(transparent)]
    Network(#[from] NetworkRejection),
    /// A rejection concerning clusters or host labels.
    #[error(transparent)]
    Cluster(#[from] ClusterRejection),
    /// A rejection concerning huge pages or memory hot-plug.
    #[error(transparent)]
    Memory(#[from] MemoryRejection),
    /// The pool has not been initialised yet.
    #[error("the pool is not initialised")]
    PoolNotInitialised,
    /// The pool has already been initialised.
    #[error("the pool is already initialised")]
    PoolAlreadyInitialised,
    /// The pool's timing settings contradict each other.
    #[error(transparent)]
    BadTiming(TimingError),
    /// The request id was already used for a different command.
    #[error("request id `{request_id}` was already used for another change")]
    RequestIdReused { request_id: String },
    /// No object matches a reference or id.
    #[error("there is no {kind} `{text}`")]
    NotFound {
        kind: ObjectKind,
        /// The name or id that was looked up.
        text: String,
    },
    /// Several objects match a reference.
    #[error("`{text}` matches several objects: {kind} {}", matches.join(", "))]
    Ambiguous {
        kind: ObjectKind,
        /// The ambiguous name that was looked up.
        text: String,
        /// Names of the first few objects that match the reference.
        matches: Vec<String>,
    },
    /// The object name violates the naming rules.
    #[error("`{name}` is not a valid name")]
    BadName { name: String },
    /// Another object of the same kind has this name.
    #[error("{kind} `{name}` already exists")]
    NameTaken { kind: ObjectKind, name: String },
    /// Another host already has this address.
    #[error("address {address} belongs to host {host}")]
    AddressTaken {
        address: String,
        /// Name of the host that already uses the address.
        host: String,
    },
    /// A numeric value is outside its allowed range.
    #[error("{field} {} is out of range ({} to {})", field.show(*value), field.show(*min), field.show(*max))]
    OutOfRange {
        /// The setting that is out of range.
        field: Field,
        /// The value that is out of range.
        value: u64,
        /// Smallest value allowed for the setting.
        min: u64,
        /// Largest value allowed for the setting.
        max: u64,
    },
    /// A size is not a multiple of the block size.
    #[error("{field} of {value} bytes is not a multiple of 4 KiB")]
    NotAligned {
        /// The request field that holds the misaligned size.
        field: Field,
        /// The rejected size in bytes.
        value: u64,
    },
    /// The pool has reached its limit for this kind of object.
    #[error("the pool already has {max} objects of the kind {kind}, which is the limit")]
    TooMany { kind: ObjectKind, max: u64 },
    /// No join token matches the secret.
    #[error("the join token is unknown")]
    TokenUnknown,
    /// The join token has expired.
    #[error("the join token has expired")]
    TokenExpired,
    /// The join token was already used by another host.
    #[error("the join token was already used by host {host}")]
    TokenUsed {
        /// Name of the host that already used the join token.
        host: String,
    },
    /// The join token was revoked.
    #[error("the join token was revoked")]
    TokenRevoked,
    /// The host's daemon does not support the pool's feature level.
    #[error("the host supports feature level {host_level}, but the pool needs {pool_level}")]
    FeatureLevelTooLow {
        /// Highest feature level that the host supports.
        host_level: u32,
        /// The pool's current feature level.
        pool_level: u32,
    },
    /// The host has been removed from the pool.
    #[error("host {host} was removed from the pool")]
    HostRemoved { host: String },
    /// The operation requires a host that is up.
    #[error("host {host} is {state}")]
    HostNotUp { host: String, state: HostState },
    /// The operation requires a host that was declared down.
    #[error("host {host} is {state}, not lost")]
    HostNotLost { host: String, state: HostState },
    /// The operation requires an empty host, but VMs are still placed on it.
    #[error("host {host} still has VMs ({count} in total), for example {example}")]
    HostHasVms {
        host: String,
        /// Number of VMs on the host.
        count: u64,
        /// Name of one of the host's VMs, as an example for the message.
        example: String,
    },
    /// The request would remove a volume's only in-sync replica, or the host that stores it.
    #[error("host {host} has the only in-sync replica of volume {volume}")]
    LastInSyncReplica { host: String, volume: String },
    /// The host has the only copy of an image.
    #[error("host {host} has the only copy of image {image}")]
    LastImageHolder { host: String, image: String },
    /// The pool's last host can't be removed.
    #[error("host {host} is the last host of the pool")]
    LastHost { host: String },
    /// The image is in use: a VM boots from it.
    #[error("image {image} is used by vm {vm}")]
    ImageInUse { image: String, vm: String },
    /// The image can't be used, because no host has a copy of it.
    #[error("no host has a copy of image {image}")]
    ImageWithoutHolder { image: String },
    /// Fewer hosts are available than replicas were requested.
    #[error("{}, but only {up} {} up", words::hosts_needed(*wanted), agreeing(*up, "is", "are"))]
    NotEnoughHosts {
        /// Number of replicas requested.
        wanted: u64,
        /// Number of hosts that can take a replica.
        up: u64,
    },
    /// The volume is attached to a VM.
    #[error("volume {volume} is a disk of vm {vm}")]
    VolumeInUse { volume: String, vm: String },
    /// A volume is listed twice, or is already attached to the VM.
    #[error("volume {volume} would be two disks of the VM")]
    DuplicateDisk { volume: String },
    /// The command is based on an outdated epoch or in-sync set version of the volume.
    #[error("volume {volume} has changed meanwhile: it is at epoch {epoch}, version {isr_version}")]
    StaleVolume {
        volume: String,
        epoch: Epoch,
        /// Current version of the volume's in-sync set.
        isr_version: IsrVersion,
    },
    /// The volume's epoch already has a starting sequence number, and it differs from the proposed one.
    #[error("epoch {epoch} of volume {volume} already starts at another sequence")]
    StartAlreadyRecorded { volume: String, epoch: Epoch },
    /// The change would leave no in-sync replica.
    #[error("volume {volume} would have no in-sync replica")]
    IsrWouldBeEmpty { volume: String },
    /// The store is not in the volume's in-sync set, or is in it with another incarnation than the command names.
    #[error("host {host} is not an in-sync replica of volume {volume} in that incarnation")]
    NotInIsr { volume: String, host: String },
    /// The host has no replica of the volume.
    #[error("host {host} has no replica of volume {volume}")]
    NotAReplica { volume: String, host: String },
    /// The command names an outdated incarnation of the host's block store.
    #[error("the block store of host {host} has a new incarnation")]
    StaleIncarnation { host: String },
    /// The VM is already running or starting on a host.
    #[error("vm {vm} is already running or starting")]
    VmAlreadyPlaced { vm: String },
    /// The operation requires a stopped VM.
    #[error("vm {vm} is not stopped")]
    VmNotStopped { vm: String },
    /// The VM is stopped and has no host.
    #[error("vm {vm} is stopped")]
    VmIsStopped { vm: String },
    /// The VM is being stopped.
    #[error("vm {vm} is stopping")]
    VmIsStopping { vm: String },
    /// The operation requires a running VM.
    #[error("vm {vm} is not running")]
    VmNotRunning { vm: String },
    /// The VM is not paused.
    #[error("vm {vm} is not paused")]
    VmNotPaused { vm: String },
    /// The VM is locked by a migration.
    #[error("vm {vm} is being migrated ({migration})")]
    VmIsMigrating { vm: String, migration: MigrationId },
    /// The VM has neither a kernel nor a boot disk.
    #[error("vm {vm} has neither a kernel nor a disk to boot from")]
    VmWithoutKernel { vm: String },
    /// A command refers to an outdated epoch of the VM.
    #[error("vm {vm} is at epoch {actual}, not {expected}")]
    StaleEpoch {
        vm: String,
        /// The outdated epoch that the rejected command refers to.
        expected: Epoch,
        /// The VM's current epoch.
        actual: Epoch,
    },
    /// A VM without HA needs no lease, so it may still be running on its unreachable host.
    #[error("vm {vm} may still run on the lost host {host}, where no lease stops it")]
    MayStillRun { vm: String, host: String },
    /// The VM has automatic restart disabled, so the pool does not recover it.
    #[error("automatic restart is disabled for vm {vm}")]
    NotHighlyAvailable { vm: String },
    /// A recovery hold is in effect.
    #[error("recovery is on hold: more than half of the hosts disappeared at once")]
    #[serde(rename = "Braked")]
    RecoveryOnHold,
    /// An operator has disabled automatic recovery.
    #[error("recovery is disabled")]
    Disarmed,
    /// The host is cordoned, draining or in maintenance, and accepts no VMs.
    #[error("host {host} is {}{duty} and accepts no VMs", if duty == "maintenance" { "in " } else { "" })]
    HostOutOfService {
        host: String,
        /// The host's maintenance state.
        duty: String,
    },
    /// An affinity or anti-affinity rule forbids the placement.
    #[error("group {group} does not allow vm {vm} on host {host}")]
    GroupForbids { vm: String, host: String, group: String },
    /// The host is at its limit of concurrent outgoing or incoming migrations.
    #[error("host {host} already {direction} {max} VMs")]
    #[serde(rename = "TooManyMoves")]
    HostMigrationLimit {
        host: String,
        /// Which of the host's migration limits was reached: outgoing or incoming.
        direction: MigrationDirection,
        max: u64,
    },
    /// The pool is at its limit of concurrent migrations.
    #[error("the pool is already migrating {max} VMs")]
    #[serde(rename = "PoolMovesTooMany")]
    PoolMigrationLimit { max: u64 },
    /// The migration queue is full.
    #[error("{max} migrations are already queued")]
    #[serde(rename = "MoveQueueFull")]
    MigrationQueueFull { max: u64 },
    /// The task that planned the VM's migration has ended.
    #[error("the planned migration of vm {vm} is no longer needed")]
    #[serde(rename = "MoveNotWanted")]
    MigrationNotNeeded { vm: String },
    /// The task can't be marked as finished, because it still has work to do.
    #[error("{task} is not finished")]
    TaskNotFinished { task: TaskId },
    /// The change would leave the pool without an administrator.
    #[error("user {user} is the last admin")]
    LastAdmin { user: String },
    /// The host has too little unreserved memory.
    #[error("host {host} has {free} of free memory, but {needed} is needed")]
    NotEnoughMemory {
        host: String,
        /// Amount of memory that the VM to be placed on `host` needs.
        needed: ByteCount,
        /// Unreserved memory on the host.
        free: ByteCount,
    },
    /// No suitable host has enough free memory.
    #[error("no suitable host has {needed} of free memory")]
    NoHostFits {
        vm: String,
        /// Amount of memory that the VM needs on a host.
        needed: ByteCount,
    },
    /// The migration's target is the VM's current host.
    #[error("vm {vm} is already on host {host}")]
    TargetIsSource { vm: String, host: String },
    /// The target host's CPU is incompatible with the source's.
    #[error("host {target} has another CPU ({target_cpu}) than host {source_host} ({source_cpu})")]
    CpuMismatch {
        source_host: String,
        target: String,
        /// CPU of the source host.
        source_cpu: String,
        /// Description of the target host's CPU.
        target_cpu: String,
    },
    /// The host's CPU lacks features that the VM exposes, or would expose, to its guest.
    #[error("host {host} lacks CPU features that vm {vm} uses: {missing}")]
    CpuLacks {
        vm: String,
        host: String,
        /// Names of the missing CPU features.
        missing: String,
    },
    /// The target host can't provide the guest's TSC frequency.
    #[error(
        "the TSC of host {target} runs at {target_khz} kHz and can't be scaled to {source_khz} kHz, the rate of host {source_host}"
    )]
    TscMismatch {
        source_host: String,
        target: String,
        /// TSC frequency of the source host.
        source_khz: u32,
        /// TSC frequency of the target host.
        target_khz: u32,
    },
    /// The target host does not support the source's machine version.
    #[error(
        "host {source_host} runs VMs with machine version {source_version}, but host {target} supports only version {target_version}"
    )]
    MachineMismatch {
        source_host: String,
        target: String,
        /// The source's machine version, which defines the devices and their saved state.
        source_version: u32,
        /// Highest machine version that the target supports.
        target_version: u32,
    },
    /// The command is not valid in the migration's current phase.
    #[error("{migration} is in phase {phase}")]
    WrongPhase { migration: MigrationId, phase: MigrationPhase },
    /// The command needs a running migration, but this one has already ended.
    #[error("{migration} has already ended")]
    MigrationEnded { migration: MigrationId },
    /// A committed migration can't be rolled back to the source, because the VM may already have run on the target.
    #[error("vm {vm} may already run on the target of {migration}")]
    MayHaveArrived { migration: MigrationId, vm: String },
    /// The migration is committed, so the VM already belongs to the target.
    #[error("{migration} is already committed")]
    AlreadyCommitted { migration: MigrationId },
    /// The last write sequence numbers in a migration's commit do not match the VM's disks.
    #[error("{migration} gives no single last sequence for {volume}")]
    LastSequenceMismatch {
        migration: MigrationId,
        /// The volume that the migration's commit omits or lists twice, or that is not a disk of the VM.
        volume: VolumeId,
    },
    /// The command needs a running task, but the task has already ended.
    #[error("{task} has already ended")]
    TaskEnded { task: TaskId },
    /// A task that is stopping a VM can't be cancelled.
    #[error("{task} can't be cancelled: the VM is already stopping")]
    TaskNotCancellable { task: TaskId },
    /// A task can't be failed for a timeout before its deadline has passed.
    #[error("{task} is not past its deadline")]
    TaskNotExpired { task: TaskId },
    /// A rejection concerning volumes or their snapshots.
    #[error(transparent)]
    Volume(#[from] VolumeRejection),
    /// A rejection concerning a VM's settings, snapshots or saved memory.
    #[error(transparent)]
    Vm(#[from] VmRejection),
    /// A rejection concerning host disks.
    #[error(transparent)]
    Disk(#[from] DiskRejection),
    /// A rejection concerning volume recovery or lost-found data.
    #[error(transparent)]
    Copy(#[from] CopyRejection),
    /// A rejection concerning templates.
    #[error(transparent)]
    Template(#[from] TemplateRejection),
    /// A rejection that explains why no host can take a VM.
    #[error(transparent)]
    Placement(#[from] PlacementRejection),
    /// A rejection concerning q35 VMs.
    #[error(transparent)]
    Pc(#[from] PcRejection),
    /// A rejection concerning backups.
    #[error(transparent)]
    Backup(#[from] BackupRejection),
    /// A rejection concerning labels, protection or a scope.
    #[error(transparent)]
    Metadata(#[from] MetadataRejection),
    /// A rejection concerning containers or secrets.
    #[error(transparent)]
    Container(#[from] ContainerRejection),
}

crate::declare_thread_safe!(Rejection);
