//! Volume services: the process that owns a volume which has no running VM.
//!
//! A volume has such a process only while it is needed: an operator serves it over NBD, or the pool has work that only
//! an owner can do. Like a VM process, it owns the volume under its own epoch and with a lease.
//!
//! ```text
//!            ServeNbd, or work           VolumeServing
//!  (none) ─────────────────────▶ opening ─────────────▶ serving ── its process ends ──▶ opening, at the next epoch
//!     ▲                                                    │ StopNbd, or the work is done
//!     └────────── VolumeServiceEnded ◀── closing ◀─────────┘
//! ```
//! A starting VM preempts a service that only does background work; a service that an operator requested keeps the VM
//! from starting.

use serde::{Deserialize, Serialize};
use types::{Epoch, HostId, ListenAddress, SnapshotId, TaskId};

/// Desired and reported state of a volume process, which serves a volume that no VM has open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeService {
    /// The host that runs the volume's own process.
    pub host: HostId,
    /// The NBD export that an operator requested, if any.
    pub nbd: Option<NbdExport>,
    /// The transfer session in progress, if any.
    #[serde(rename = "loan")]
    pub transfer_session: Option<TransferSession>,
    /// Whether the volume's process should keep running or close the volume.
    pub wanted: ServiceWanted,
    /// Epoch at which the process was last reported as serving.
    pub serving_epoch: Option<Epoch>,
    /// Unix time at which the process first reported serving; `None` if it never has.
    pub served_ms: Option<u64>,
    /// Number of times in a row that the volume process has exited before it served the volume.
    pub failures: u32,
    /// Unix time before which the process must not be restarted (back-off).
    pub not_before_ms: u64,
    /// Why the volume's process is not serving the volume although it should be.
    pub problem: Option<String>,
    /// The task that is starting or stopping the volume's process.
    pub task: Option<TaskId>,
}

/// A transfer session: a daemon imports, exports or copies a volume on behalf of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Loan")]
pub struct TransferSession {
    pub task: TaskId,
    pub purpose: TransferPurpose,
    /// Key chosen by the requesting daemon so that it can recognise its own sessions. A restarted daemon recognises no
    /// earlier key, but a session that copies a snapshot survives the restart.
    pub key: TransferKey,
}

/// A key that a daemon chooses for a volume import or export, by which it recognises that transfer session as its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename = "LoanKey")]
pub struct TransferKey(pub u64);

/// Whether a transfer session imports data into a volume, copies a snapshot into it, or exports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "LoanPurpose")]
pub enum TransferPurpose {
    /// Data is being imported into the volume, which is deleted if the import fails.
    Import,
    /// A snapshot is being copied into the volume, which is deleted if the copy fails.
    Copy {
        /// The snapshot being copied, which must not be deleted before the copy ends.
        snapshot: SnapshotId,
    },
    /// The volume is being read for an export.
    Export,
    /// A pass of a VM's import is writing to the volume, which survives a failure.
    Update,
}

/// The address at which a volume is served over NBD.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NbdExport {
    /// The NBD server's listen address, as the operator requested it.
    pub listen: ListenAddress,
    /// The URI of the NBD export; `None` until the volume's process has reported it.
    pub uri: Option<String>,
    /// The user who started the server; empty if that was before feature level 7.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub user: String,
}

/// The desired state of a volume's dedicated process, which serves it without a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceWanted {
    /// The volume process should keep the volume open.
    Open,
    /// The process that serves the volume should close it and exit.
    Closed,
}

impl TransferPurpose {
    /// Returns whether the transfer writes the volume's contents, so that the volume is unusable until it completes.
    #[must_use]
    pub fn fills(self) -> bool {
        match self {
            Self::Import | Self::Copy { .. } => true,
            Self::Export | Self::Update => false,
        }
    }
}

impl VolumeService {
    /// Creates the record of a process that will serve a volume on `host` but has not started yet.
    #[must_use]
    pub fn new(host: HostId, listen: Option<ListenAddress>) -> Self {
        Self {
            host,
            nbd: listen.map(|listen| NbdExport { listen, uri: None, user: String::new() }),
            transfer_session: None,
            wanted: ServiceWanted::Open,
            serving_epoch: None,
            served_ms: None,
            failures: 0,
            not_before_ms: 0,
            problem: None,
            task: None,
        }
    }

    /// Returns whether a client needs the volume to stay open, for an NBD export or a transfer session.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.wanted == ServiceWanted::Open && (self.nbd.is_some() || self.transfer_session.is_some())
    }

    /// Returns whether the volume's dedicated process runs only for the pool's background work, such as a resync, and
    /// not for a client.
    #[must_use]
    pub fn is_work(&self) -> bool {
        self.nbd.is_none() && self.transfer_session.is_none()
    }

    /// Returns whether the service's process is serving at the given volume epoch.
    #[must_use]
    pub fn serves_at(&self, epoch: Epoch) -> bool {
        self.serving_epoch == Some(epoch) && self.wanted == ServiceWanted::Open
    }
}
