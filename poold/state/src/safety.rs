//! Named safety rules of the control plane. The `storage` crate has the equivalent for the block store.
//!
//! Each guard in the code names its rule. A simulation can disable a rule and must then detect the failure that it
//! prevents; in other builds [`Rule::holds`] is the constant `true`.

/// A data safety rule that simulations can disable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// After a power loss on all hosts, a replica counts only if it is still in the store in which it joined the
    /// in-sync set.
    CopyKeepsItsStore,
    /// A recovered pool continues with replicas that have every flushed write, and uses other replicas only if none
    /// does.
    FlushedCopiesGoFirst,
    /// After a pool recovery, volume data that the recovered state does not list is left in place.
    UnknownDataStays,
    /// A recovery never reuses ids or epochs that an earlier recovery issued.
    RecoveriesKeepApart,
    /// After a recovery, a volume continues with its most advanced replicas, regardless of what the recovered state
    /// says about them.
    FurthestCopiesCount,
    /// The default number of replicas of a new volume counts hosts that are drained or down.
    WantedReplicasCountAbsentHosts,
    /// A recovery ends the imports and full clones that its state lists, so that they are neither cleaned up nor repeated.
    RecoveryEndsTransfers,
    /// A recovered pool lists the snapshots that its stores have.
    RecoveryFindsSnapshots,
}

impl Rule {
    /// All safety rules.
    pub const ALL: [Self; 8] = [
        Self::CopyKeepsItsStore,
        Self::FlushedCopiesGoFirst,
        Self::UnknownDataStays,
        Self::RecoveriesKeepApart,
        Self::FurthestCopiesCount,
        Self::WantedReplicasCountAbsentHosts,
        Self::RecoveryEndsTransfers,
        Self::RecoveryFindsSnapshots,
    ];

    /// Returns `true`: rules can be disabled only in simulation builds.
    #[cfg(not(feature = "simulation"))]
    #[inline]
    #[must_use]
    pub const fn holds(self) -> bool {
        true
    }

    /// Returns whether the rule is enabled on this thread.
    #[cfg(feature = "simulation")]
    #[must_use]
    pub fn holds(self) -> bool {
        TAKEN_OUT.with(|taken_out| taken_out.get() != Some(self))
    }

    /// Runs `act` with this safety rule disabled on the current thread.
    #[cfg(feature = "simulation")]
    pub fn taken_out<T>(self, act: impl FnOnce() -> T) -> T {
        TAKEN_OUT.with(|taken_out| taken_out.set(Some(self)));
        let result = act();
        TAKEN_OUT.with(|taken_out| taken_out.set(None));
        result
    }
}

#[cfg(feature = "simulation")]
thread_local! {
    static TAKEN_OUT: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}
