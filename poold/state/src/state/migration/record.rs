//! Live migrations of running VMs, and their phases.
//!
//! ```text
//! Queued ─▶ Intent ─▶ Prepared ─▶ Copying ─▶ Paused ─▶ Committed ─▶ Done
//!    └────────┴──────────┴───────────┴─────────┘           ├─▶ (failed: the target was lost, the VM starts anew)
//!                           │                              └─▶ Reclaimed (failed: the target died before it ran it;
//!                           ▼                                             the source has it)
//!                   Aborted (failed or cancelled; the source runs on)
//! ```
//! A migration waits in `Queued` while its hosts are at their concurrency limits; it reserves nothing and no host works
//! on it. A migration that need not wait starts in `Intent`.
//!
//! `Committed` is the point of no return, unless a handover precedes it.
//! `Copying` may go directly to `Committed`: the entry for `Paused` is only for
//! display and must not lengthen the downtime.

use super::{
    handover::{Handover, VolumeHandover},
    statistics::MigrationRecord,
};
use crate::common::phases::MigrationPhase;
use serde::{Deserialize, Serialize};
use types::{
    CertificateFingerprint, Epoch, HostId, IsrVersion, MigrationId, Sequence, TaskId, VmId, VolumeId,
};

/// One attempt to live-migrate a VM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Migration {
    /// Log index of the entry that created the migration.
    pub id: MigrationId,
    pub vm: VmId,
    /// Name of the VM when the migration began.
    pub vm_name: String,
    /// The host that the VM migrates from.
    pub source: HostId,
    /// The host that the VM migrates to. If the pool chooses the target, it may still change while the migration is
    /// queued.
    pub target: HostId,
    /// Whether the target host is named in the migration request or chosen by the pool.
    pub choice: TargetChoice,
    pub options: MigrationOptions,
    /// The event or request that triggered the migration.
    pub cause: MigrationCause,
    /// The VM's epoch on the source; the target gets the next epoch.
    pub from_epoch: Epoch,
    /// The epoch under which the source process was started.
    pub source_process: Epoch,
    /// The state of each of the VM's volumes when the source handed them over at the migration's commit.
    pub handed: Vec<HandedVolume>,
    /// The latest phase that the migration has reached.
    pub phase: MigrationPhase,
    /// Whether and how the migration ended.
    pub outcome: MigrationOutcome,
    /// The reason why the migration failed or was cancelled.
    pub error: Option<String>,
    /// The task that tracks the migration.
    pub task: TaskId,
    /// Fingerprint of the source process's certificate.
    pub source_fingerprint: Option<CertificateFingerprint>,
    /// Address and certificate of the VM process on the target host; set from the `Prepared` phase on.
    pub target_endpoint: Option<TargetEndpoint>,
    /// Unix time at which the migration was created.
    pub created_ms: u64,
    /// Unix time at which the current phase times out.
    pub deadline_ms: u64,
    /// Unix time at which the migration ended.
    pub ended_ms: Option<u64>,
    /// Final statistics of the migration.
    pub record: Option<MigrationRecord>,
    /// `None` if the guest stays paused until the commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// Whether the source's VM process ended during post-copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_source_ended: bool,
}

/// The reason why a VM is migrated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename = "MoveCause")]
pub enum MigrationCause {
    /// An operator requested the migration.
    Operator,
    /// The VM's host is being drained.
    Drain,
    /// The VM returns to its home host, which has exited maintenance.
    Restore,
    /// The pool is balancing the hosts' load.
    Balance,
    /// The VM is a container whose host is low on memory.
    LowMemory,
    /// The VM's host can't reach the replicas of its disks.
    StorageCutOff,
}

/// The party that chooses a migration's target host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TargetChoice {
    /// The caller specified the target host in the migration request.
    Caller,
    /// The pool chooses the target when the migration starts.
    Pool,
}

/// The address and identity of a migration's target process.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TargetEndpoint {
    /// UDP `IP:PORT` at which the target process listens.
    pub address: String,
    /// Fingerprint of the target process's certificate.
    pub fingerprint: CertificateFingerprint,
}

/// The state of a volume when a migration's source handed it over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HandedVolume {
    pub volume: VolumeId,
    /// Sequence number of the last write that the migration source issued to the volume.
    pub last: Sequence,
    /// Version of the volume's in-sync set when the source handed it over. The target may change the set once it has
    /// activated the volume.
    pub isr_version: IsrVersion,
}

/// Tuning options of a live migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct MigrationOptions {
    /// Convergence policy, for a guest that dirties memory faster than the link carries it.
    pub policy: MigrationPolicy,
    /// Bandwidth limit in bytes per second; 0 for no limit.
    pub bandwidth_bytes_per_s: u64,
    /// Downtime goal in milliseconds; 0 selects the engine's default.
    pub downtime_ms: u32,
    /// Number of connections for page data; 0 lets the source choose.
    pub connections: u8,
}

/// How a migration converges when the guest dirties memory faster than the link carries it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum MigrationPolicy {
    /// Aborts a migration that does not converge; never throttles the guest.
    Gentle,
    /// Throttles the guest's vCPUs, up to a limit, to make pre-copy converge.
    #[default]
    Default,
    /// Resumes the guest on the target and fetches the remaining pages on demand.
    PostCopy,
    /// Always completes the migration, accepting a longer downtime if necessary.
    MustFinish,
}

/// Whether and how a migration ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationOutcome {
    /// The migration is queued or in progress.
    Running,
    /// The VM runs at the target.
    Done,
    /// The migration failed.
    Failed,
    /// An operator cancelled the migration.
    Cancelled,
}

impl MigrationPolicy {
    /// Returns whether the VM may run on the target before all of its memory has arrived (post-copy).
    #[must_use]
    pub fn is_post_copy(self) -> bool {
        self == Self::PostCopy
    }

    /// Returns the policy's name as operators read and type it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gentle => "gentle",
            Self::Default => "default",
            Self::PostCopy => "post-copy",
            Self::MustFinish => "must-finish",
        }
    }
}

impl MigrationOutcome {
    /// Returns the phase's name as shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl Migration {
    /// Returns whether the migration is queued or in progress.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.outcome == MigrationOutcome::Running
    }

    /// Returns whether the migration has left the queue and not ended, so that it counts towards its hosts' limits.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        self.is_running() && self.phase != MigrationPhase::Queued
    }

    /// Returns whether the migration is queued until the concurrency limits allow it to start.
    #[must_use]
    pub fn is_queued(&self) -> bool {
        self.is_running() && self.phase == MigrationPhase::Queued
    }

    /// Returns whether the VM was handed to the target and not reclaimed, even if the migration failed afterwards.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        matches!(self.phase, MigrationPhase::Committed | MigrationPhase::Done)
    }

    /// Returns the host that reserves memory for the VM in addition to the one it is placed on. That is the target
    /// until the commit, and then the source until the migration ends, since the VM may have to return.
    #[must_use]
    pub fn reserves(&self) -> Option<HostId> {
        let host = if self.is_committed() { self.source } else { self.target };
        self.is_under_way().then_some(host)
    }

    /// Returns the VM's epoch on the target.
    #[must_use]
    pub fn to_epoch(&self) -> Epoch {
        self.from_epoch.next()
    }

    /// Returns whether the guest may run on the target although the VM is placed on the source.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        self.handover.is_some()
            && matches!(
                self.phase,
                MigrationPhase::Prepared | MigrationPhase::Copying | MigrationPhase::Paused
            )
    }

    /// Returns whether an abort waits for its proof.
    #[must_use]
    pub fn is_aborting(&self) -> bool {
        matches!(self.handover, Some(Handover::Aborting { .. }))
    }

    /// Returns how the volumes have followed, if the pool has recorded a handover.
    #[must_use]
    pub fn handed_over(&self) -> Option<VolumeHandover> {
        if let Some(Handover::Done(volumes)) = self.handover { Some(volumes) } else { None }
    }
}
