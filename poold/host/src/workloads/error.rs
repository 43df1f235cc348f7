//! Errors of reconciler actions.

use crate::{
    images::ImageError,
    network::NetworkError,
    supervisor::{MachineError, ProcessError, ProcessKey},
};
use pool_state::Rejection;
use poold_core::{
    consensus::{ProposeError, ReadError},
    context::ReportError,
};
use proto::{MigrationId, VolumeId};
use std::io;

/// Failure of a reconciler action. The action is retried as long as the pool state requires it.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    /// The pool state has changed since the action was planned.
    #[error("{0}")]
    Outdated(#[from] Rejection),
    /// The process could not be started.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The VM or volume process refused a request, failed or did not answer.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The kernel or initrd image is unusable.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// A network of the VM is not ready on this host.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The kernel and initrd can't be placed in the process's directory.
    #[error("{key} can't be given its kernel and initrd: {source}; check the disk of this host")]
    GiveFiles { key: ProcessKey, source: io::Error },
    /// The process did not accept the tap of a hot-plugged NIC.
    #[error("{key} did not accept the hot-plugged NIC: {source}")]
    Tap {
        /// The VM process that refused the tap.
        key: ProcessKey,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The pool did not accept this host's report of the action's result.
    #[error(transparent)]
    Report(#[from] ReportError),
    /// The linearizable read that confirms the placement has failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The pool no longer places the workload on this host.
    #[error("{key} is no longer placed on this host")]
    NotPlaced {
        /// The process of the workload that is no longer placed on this host.
        key: ProcessKey,
    },
    /// A copy into a volume was interrupted by a transient read or write error.
    #[error("the copy into {volume} was interrupted: {cause}")]
    Copy {
        /// The volume that was being copied into.
        volume: VolumeId,
        /// The read or write error that interrupted the copy.
        cause: String,
    },
    /// No replica of a volume is reachable; its process starts when one returns.
    #[error("volume {volume} can't be opened: {problem}")]
    Unavailable {
        /// The volume's name.
        volume: String,
        /// Description of the missing hosts or disks that hold the volume's replicas.
        problem: String,
    },
    /// The action's process does not exist.
    #[error("{key} has no process")]
    NoProcess {
        /// Key of the process that the action needs.
        key: ProcessKey,
    },
    /// The VM can run neither here nor on any other host, so it waits.
    #[error("{key} is waiting for a host that can run it: {problem}")]
    NotHere {
        /// The process that the waiting VM would run in.
        key: ProcessKey,
        /// The reason why the VM can't run on this host.
        problem: String,
    },
    /// The migration lacks a value that an earlier step should have recorded.
    #[error("{migration} has no {what} yet")]
    NotReady {
        migration: MigrationId,
        /// Name of the value that the migration lacks, for the message.
        what: &'static str,
    },
}

impl ActionError {
    /// Returns whether the action failed only because the pool state has changed since, which is not a real failure.
    pub fn is_overtaken(&self) -> bool {
        matches!(
            self,
            Self::Outdated(_)
                | Self::NotPlaced { .. }
                | Self::Report(ReportError::Propose(ProposeError::Rejected(_)))
        )
    }

    /// Returns whether a start has failed permanently and must be reported to the pool. A process that fails after
    /// starting reports that in its own status.
    pub(super) fn ends_start(&self) -> bool {
        match self {
            Self::Process(error) => {
                matches!(error, ProcessError::Spawn { .. } | ProcessError::EndedAtStart { .. })
            }
            Self::Network(error) => matches!(error, NetworkError::NotReady { .. } | NetworkError::NotRoot),
            Self::Machine(error) => matches!(
                error,
                MachineError::Failed { call: "Configure", .. }
                    | MachineError::Refused { call: "Configure", .. }
            ),
            _ => false,
        }
    }
}
