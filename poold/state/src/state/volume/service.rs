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

/// The desired and reported state of the process that serves a volume without a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeService {
    /// The host that runs the volume's own process.
    pub host: HostId,
    /// The NBD export that an operator requested, if any.
    pub nbd: Option<NbdExport>,
    /// The transfer session in progress, if any.
    #[serde(rename = "loan")]
    pub transfer_session: Option<TransferSession>,
    /// Whether the service should keep running or close.
    pub wanted: ServiceWanted,
    /// Epoch at which the process was last reported as serving.
    pub serving_epoch: Option<Epoch>,
    /// Unix time at which the process first reported serving; `None` if it never has.
    pub served_ms: Option<u64>,
    /// Number of consecutive process exits without serving in between.
    pub failures: u32,
    /// Unix time before which the process must not be restarted (back-off).
    pub not_before_ms: u64,
    /// The reason why the process is not serving although it should.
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
    /// Key that the daemon chose before requesting the session, to recognise its own sessions; after a restart it
    /// recognises none. A session that copies a snapshot is not tied to one run of the daemon.
    pub key: TransferKey,
}

/// The key by which a daemon recognises its own transfer sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename = "LoanKey")]
pub struct TransferKey(pub u64);

/// The kind of a transfer session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "LoanPurpose")]
pub enum TransferPurpose {
    /// Data is being imported into the volume, which is deleted if the import fails.
    Import,
    /// A snapshot is being copied into the volume, which is deleted if the copy fails.
    Copy {
        /// The source snapshot, which must exist until the copy ends.
        snapshot: SnapshotId,
    },
    /// The volume is being read for an export.
    Export,
}

/// The address at which a volume is served over NBD.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NbdExport {
    /// The listen address that the operator requested.
    pub listen: ListenAddress,
    /// The NBD URI that the volume's process reported.
    pub uri: Option<String>,
}

/// The desired state of a volume service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceWanted {
    /// The service's process should keep the volume open.
    Open,
    /// The service's process should close the volume and exit.
    Closed,
}

impl TransferPurpose {
    /// Returns whether the transfer fills the volume, which is then useless until the transfer completes.
    #[must_use]
    pub fn fills(self) -> bool {
        match self {
            Self::Import | Self::Copy { .. } => true,
            Self::Export => false,
        }
    }
}

impl VolumeService {
    /// Creates a service on a host, not yet started.
    #[must_use]
    pub fn new(host: HostId, listen: Option<ListenAddress>) -> Self {
        Self {
            host,
            nbd: listen.map(|listen| NbdExport { listen, uri: None }),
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

    /// Returns whether a client requested the service and still wants it to run.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.wanted == ServiceWanted::Open && (self.nbd.is_some() || self.transfer_session.is_some())
    }

    /// Returns whether the service exists only for the pool's background work, such as a resync.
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
