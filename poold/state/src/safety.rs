//! The rules of the pool that keep data safe, by name, as `storage` has those of the block store.
//!
//! Each guard in the code names its rule. Simulations can take a rule out and must then find what it prevents; elsewhere
//! [`Rule::holds`] is the constant `true`.

/// A rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// After a loss of power everywhere a copy counts only with the store with which it was admitted.
    CopyKeepsItsStore,
    /// A recovered pool goes on with copies that have every flushed write, and with others only where there is no such copy.
    FlushedCopiesGoFirst,
    /// What the first state after a recovery does not name stays where it is.
    UnknownDataStays,
    /// No recovery gives out ids and epochs that an earlier one has given out.
    RecoveriesKeepApart,
    /// After a recovery a volume goes on with the copies that got furthest, whatever the recovered state says of them.
    FurthestCopiesCount,
    /// The default number of replicas of a new volume counts hosts that are drained or down.
    WantedReplicasCountAbsentHosts,
    /// A recovery ends the imports and full clones that its state lists, so that they are neither cleaned up nor repeated.
    RecoveryEndsTransfers,
    /// A recovered pool lists the snapshots that its stores have.
    RecoveryFindsSnapshots,
}

impl Rule {
    /// All of them.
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

    /// Whether the rule holds: always, but for a simulation that has taken it out.
    #[cfg(not(feature = "simulation"))]
    #[inline]
    #[must_use]
    pub const fn holds(self) -> bool {
        true
    }

    /// Whether the rule holds: always, but for a simulation that has taken it out.
    #[cfg(feature = "simulation")]
    #[must_use]
    pub fn holds(self) -> bool {
        TAKEN_OUT.with(|taken_out| taken_out.get() != Some(self))
    }

    /// Does something on this thread without the rule.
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
