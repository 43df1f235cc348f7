//! Commands for live migrations.

use crate::state::{
    AbortProof, CertificateFingerprint, MigrationCause, MigrationOptions, MigrationRecord, TargetEndpoint,
    VolumeHandover,
};
use serde::{Deserialize, Serialize};
use types::{HostId, MigrationId, Sequence, VmId, VolumeId};

/// A command that starts, advances or ends a live migration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MigrationCommand {
    /// Starts a live migration of a running VM. Returns `Outcome::Migration`.
    StartMigration {
        vm: VmId,
        /// The target host; `None` lets the pool choose.
        target: Option<HostId>,
        options: MigrationOptions,
    },
    /// Reports the certificate that the source's VM process will present to the target.
    MigrationSourceReady {
        migration: MigrationId,
        /// SHA-256 fingerprint of the source's certificate.
        fingerprint: CertificateFingerprint,
    },
    /// Reports that the target's VM process is listening for the migration.
    MigrationPrepared {
        migration: MigrationId,
        /// Address and certificate of the VM process that listens on the migration target.
        endpoint: TargetEndpoint,
    },
    /// Reports that the migration's source has started the pre-copy of guest memory.
    MigrationCopying { migration: MigrationId },
    /// Reports that the source has paused the vCPUs. Optional; used only for display.
    MigrationPaused { migration: MigrationId },
    /// Commits a migration by transferring the placement and epochs to the target. This is the point of no return.
    MigrationCommit {
        migration: MigrationId,
        /// The last sequence number that the source wrote to each of the VM's disks.
        last_sequences: Vec<LastSequence>,
    },
    /// Gives a VM back to its source host when the migration has committed but the target died before running the VM.
    MigrationReclaim { migration: MigrationId },
    /// Aborts a migration that has not committed.
    MigrationAbort {
        migration: MigrationId,
        /// The reason why the migration is aborted, shown to the operator.
        reason: String,
    },
    /// Completes a migration whose VM is running on the target.
    MigrationDone {
        migration: MigrationId,
        /// Statistics of the migration, if the reporting host has them.
        record: Option<Box<MigrationRecord>>,
    },
    /// Starts a queued migration once the concurrency limits allow it. Returns `Outcome::Migration`.
    BeginMigration { migration: MigrationId },
    /// Cancels an uncommitted migration at an operator's request.
    CancelMigration { migration: MigrationId },
    /// Starts a migration that the leader has planned for a drain, restore or balance task. Returns
    /// `Outcome::Migration`.
    #[serde(rename = "MoveVm")]
    QueueMigration {
        vm: VmId,
        target: HostId,
        /// The reason for the migration, such as a host drain or a rebalance.
        cause: MigrationCause,
    },
    /// Like `MigrationSourceReady`, from a source that can hand its guest over before the commit.
    MigrationArm { migration: MigrationId, fingerprint: CertificateFingerprint },
    /// Commits an armed migration whose source has given the guest up.
    MigrationHandedOver {
        migration: MigrationId,
        volumes: VolumeHandover,
        /// The source's volumes. Their sequence numbers count only if they are continued.
        last_sequences: Vec<LastSequence>,
    },
    /// Aborts an armed migration.
    MigrationWithdraw { migration: MigrationId, proof: AbortProof, reason: String },
    /// Reports that the source's VM process has ended during post-copy. Only the target knows whether all pages arrived.
    MigrationSourceEnded { migration: MigrationId },
}

/// The last sequence that a migration's source wrote to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastSequence {
    pub volume: VolumeId,
    /// Sequence number of the volume's last write; 0 if it was never written.
    pub sequence: Sequence,
}
