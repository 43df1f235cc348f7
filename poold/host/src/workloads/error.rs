//! Errors of reconciler actions.

use crate::{
    images::ImageError,
    network::NetworkError,
    supervisor::{MachineError, ProcessError, ProcessKey, qemu_ability::NoQemu},
};
use pool_state::{Rejection, reconcile::StartFailure};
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
    /// The VM or volume process could not be started.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// QEMU was removed after the pool placed a q35 VM here.
    #[error(transparent)]
    Qemu(#[from] NoQemu),
    /// The VM or volume process refused a request, failed or did not answer.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// An image of the VM is unusable.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// A network of the VM is not ready on this host.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The VM's images can't be placed in the process's directory.
    #[error("{key} can't be given its images: {source}; check the disk of this host")]
    GiveFiles { key: ProcessKey, source: io::Error },
    /// The process did not accept the tap of a hot-plugged NIC.
    #[error("{key} did not accept the hot-plugged NIC: {source}")]
    Tap {
        /// The VM process that did not accept the NIC's tap device.
        key: ProcessKey,
        /// The I/O error from passing the tap to the VM process.
        source: io::Error,
    },
    /// The pool did not accept the command with which this host reported an action's result.
    #[error(transparent)]
    Report(#[from] ReportError),
    /// The linearizable read that confirms the placement has failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The pool no longer places the workload on this host.
    #[error("{key} is no longer placed on this host")]
    NotPlaced {
        /// Identifies the workload's process.
        key: ProcessKey,
    },
    /// Copying data into a volume was interrupted by a transient read or write error.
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
        /// Name of the volume that can't be opened.
        volume: String,
        /// Description of the unreachable hosts or missing disks that hold the volume's replicas, for the error
        /// message.
        problem: String,
    },
    /// A reconciler action needs a VM or volume process that does not exist on this host.
    #[error("{key} has no process")]
    NoProcess {
        /// Key of the missing process.
        key: ProcessKey,
    },
    /// The VM can run neither here nor on any other host, so it waits.
    #[error("{key} is waiting for a host that can run it: {problem}")]
    NotHere {
        /// Identifies the waiting VM and its epoch.
        key: ProcessKey,
        /// The reason why the VM can't run on this host.
        problem: String,
    },
    /// The migration's record in the pool state lacks a value that an earlier phase should have set.
    #[error("{migration} has no {what} yet")]
    NotReady {
        migration: MigrationId,
        /// Name of the missing value, as it appears in the error message.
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

    /// Returns whether the cause lies with this host or the process. A lack of quorum has its own alert.
    pub(super) fn is_local(&self) -> bool {
        !self.is_overtaken() && !matches!(self, Self::Read(_) | Self::Report(_))
    }

    /// Returns the kind of failure if this error means that a process can't be started at all, which the daemon must
    /// report to the pool. A process that fails after it has started reports that in its own status.
    pub(super) fn start_failure(&self) -> Option<StartFailure> {
        match self {
            Self::Qemu(_) | Self::Process(ProcessError::Spawn { .. } | ProcessError::EndedAtStart { .. }) => {
                Some(StartFailure::Spawn)
            }
            Self::Network(NetworkError::NotReady { .. } | NetworkError::NotRoot)
            | Self::Machine(
                MachineError::Failed { call: "Configure", .. }
                | MachineError::Refused { call: "Configure", .. },
            ) => Some(StartFailure::Setup),
            _ => None,
        }
    }
}
