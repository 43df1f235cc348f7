//! State of this process's most recent migration.

use crate::request::{Refusal, Reply};
use crate::volumes::{LastSequences, VolumeSet};
use migrate::{Handover, SourceHandle, SourcePhase, SourceProgress, TargetHandle, TargetPhase};
use proto::{MigrationId, Sequence, VolumeId};
use tokio::sync::watch;

/// This process's role in its most recent migration, with that role's state.
pub(crate) enum MigrationRole {
    /// This process is the migration's source.
    Outgoing(Outgoing),
    /// This process is the migration target.
    Incoming(Incoming),
}

/// State of an outgoing migration.
pub(crate) struct Outgoing {
    pub(crate) migration: MigrationId,
    pub(crate) handle: SourceHandle,
    pub(crate) progress: watch::Receiver<SourceProgress>,
    /// Last write sequence number of each volume, recorded at the pause.
    pub(crate) last_sequences: LastSequences,
    /// Callers that wait for the source to resume the VM after the pool has returned it; `Some` only while that is in
    /// progress.
    pub(crate) taking_back: Option<Vec<Reply>>,
    /// The volumes that follow the guest in a handover, until that has begun.
    pub(crate) volumes: Option<VolumeSet>,
}

/// State of an incoming migration.
pub(crate) struct Incoming {
    pub(crate) migration: MigrationId,
    pub(crate) handle: TargetHandle,
    pub(crate) phase: watch::Receiver<TargetPhase>,
    pub(crate) stage: Stage,
    /// Callers waiting for the VM to run on this host.
    pub(crate) waiting: Vec<Reply>,
    pub(crate) handover: watch::Receiver<Option<Handover>>,
    pub(crate) pause: OperatorPause,
}

/// Whether the operator has paused the migrating VM. The VM state sent by the migration source does not include this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OperatorPause {
    Kept,
    None,
}

/// Progress of an incoming migration as seen by this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The migration is neither committed nor aborted yet; the migration engine's phase has the details.
    Receiving,
    /// The source has released the guest, whose vCPUs are being started.
    Resuming,
    /// The released guest runs, and its disk requests wait.
    AwaitingVolumes,
    /// The volumes are being taken over.
    Activating,
    /// The migration has released the VM to run on this host, although it may still be paused for another reason.
    Resumed,
    /// The migration has committed, but the VM could not be resumed on this host, the target.
    Failed { error: String },
}

impl Outgoing {
    /// Returns each volume's last write sequence number, preferring the values in `phase`. The event that stores them
    /// in `self` may still be queued, and a migration commit without them is refused.
    pub(crate) fn last_sequences<'a>(&'a self, phase: &'a SourcePhase) -> &'a [(VolumeId, Sequence)] {
        last_of(phase, &self.last_sequences)
    }
}

fn last_of<'a>(phase: &'a SourcePhase, kept: &'a [(VolumeId, Sequence)]) -> &'a [(VolumeId, Sequence)] {
    match phase {
        SourcePhase::Paused { last_sequences } | SourcePhase::CommitProposed { last_sequences } => {
            last_sequences
        }
        _ => kept,
    }
}

impl Incoming {
    /// Returns whether guest pages may still be on the source, so that reading guest memory could block indefinitely.
    pub(crate) fn awaits_pages(&self) -> bool {
        matches!(*self.phase.borrow(), TargetPhase::Ready { .. } | TargetPhase::Filling { .. })
    }
}

pub(crate) fn failed(action: &'static str, error: &dyn std::fmt::Display) -> Refusal {
    Refusal::Failed { action, cause: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_may_propose_the_commit_knows_the_last_writes() {
        let last_sequences = vec![(VolumeId(7), Sequence(41))];
        let paused = SourcePhase::Paused { last_sequences: last_sequences.clone() };
        assert_eq!(last_of(&paused, &[]), last_sequences, "the event has not come yet");
        assert_eq!(last_of(&SourcePhase::Committed, &last_sequences), last_sequences);
    }
}
