//! The role and phase that a VM process reports for its last migration, in `MigrationState.role` and `phase`.

words! {
    /// The phase of a migration's source.
    SourcePhase {
        /// The source is in pre-copy, sending memory while the guest runs.
        Copying = "copying",
        /// The source has paused the guest and sent the remaining state.
        Paused = "paused",
        /// The migration's commit is being proposed to the pool, so the source may no longer resume the guest on its
        /// own.
        CommitProposed = "commit-proposed",
        /// The pool has committed the migration, so the VM belongs to the target.
        Committed = "committed",
        /// The guest runs on the target, and the migration record is final.
        Done = "done",
        /// The source aborted the migration, and the guest keeps running there.
        Aborted = "aborted",
        /// The migration was aborted, but the source does not resume the guest.
        Lost = "lost",
    }
}

words! {
    /// The phase of a migration's target.
    TargetPhase {
        /// The target is waiting for the source to connect.
        Listening = "listening",
        /// The target is receiving memory.
        Receiving = "receiving",
        /// The migration target has received all the state that it needs to run the guest.
        Ready = "ready",
        /// The migration target is activating the VM's volumes.
        Activating = "activating",
        /// Post-copy: the guest runs while some of its memory is still on the source.
        Filling = "filling",
        /// Post-copy has lost its connection to the source, so the guest is blocked.
        Starved = "starved",
        /// The guest runs on the target with all of its memory.
        Resumed = "resumed",
        /// The migration has failed on the target and can't continue.
        Failed = "failed",
    }
}

words! {
    /// The progress of a handover, in which the guest changes hosts before the pool records that.
    HandoverPhase {
        /// The source has given the guest up for good, and its volumes have yet to follow.
        Released = "released",
        /// The target continues the volumes at the source's epochs.
        Continued = "continued",
        /// The target recovers the volumes at new epochs.
        Reopened = "reopened",
    }
}

/// Part of the error message that a migration's target reports when memory verification fails. The pool raises an alert
/// when it finds this text, and also looks for it in errors that are already stored.
pub const MEMORY_DIFFERS: &str = "memory differs from the source's";

/// A process's role in a migration, with its phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MigrationPart {
    /// The process is the migration's source.
    Source(SourcePhase),
    /// The process is the migration's target, which receives the guest.
    Target(TargetPhase),
}

impl MigrationPart {
    /// Parses a role and a phase. Returns `None` for a role that this release does not know.
    #[must_use]
    pub fn of_words(role: &str, phase: &str) -> Option<Self> {
        match role {
            "source" => Some(Self::Source(SourcePhase::of_word(phase))),
            "target" => Some(Self::Target(TargetPhase::of_word(phase))),
            _ => None,
        }
    }

    /// Returns the migration role (`source` or `target`) and the phase as strings.
    #[must_use]
    pub const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Source(phase) => ("source", phase.word()),
            Self::Target(phase) => ("target", phase.word()),
        }
    }

    /// Returns the phase's position in the migration's progress, so that status reports can be ordered: lower is older.
    #[must_use]
    pub const fn rank(self) -> u8 {
        match self {
            Self::Source(phase) => match phase {
                SourcePhase::Copying | SourcePhase::Unknown => 0,
                SourcePhase::Paused => 1,
                SourcePhase::CommitProposed => 2,
                SourcePhase::Committed => 3,
                SourcePhase::Done | SourcePhase::Aborted | SourcePhase::Lost => 4,
            },
            Self::Target(phase) => match phase {
                TargetPhase::Listening | TargetPhase::Receiving | TargetPhase::Unknown => 0,
                TargetPhase::Ready => 1,
                TargetPhase::Activating => 2,
                // A post-copy target can alternate between `Filling` and `Starved`, so these phases share a rank.
                TargetPhase::Filling | TargetPhase::Starved => 3,
                TargetPhase::Resumed | TargetPhase::Failed => 4,
            },
        }
    }

    /// Returns whether the migration has reached its final phase in this process.
    #[must_use]
    pub const fn is_final(self) -> bool {
        self.rank() == 4
    }
}
