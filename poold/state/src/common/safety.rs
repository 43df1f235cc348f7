//! Named safety rules of the control plane. The `storage` crate has the equivalent for the block store.
//!
//! Each guard in the code names its rule. A simulation can disable a rule and must then detect the failure that it
//! prevents; in other builds [`Rule::holds`] is the constant `true`.

/// A data safety rule that simulations can disable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// After a power loss on all hosts, a replica is trusted as in sync only if it is still in the store in which it
    /// joined the in-sync set.
    CopyKeepsItsStore,
    /// After a pool recovery, a volume uses the replicas that have every flushed write, and other replicas only if
    /// there are none.
    FlushedCopiesGoFirst,
    /// After a pool recovery, volume data that the recovered state does not list is left in place.
    UnknownDataStays,
    /// A recovery never reuses ids or epochs that an earlier recovery issued.
    RecoveriesKeepApart,
    /// After a pool recovery, a volume continues from the replicas with the newest writes, even if the recovered state
    /// doesn't list them as in sync.
    FurthestCopiesCount,
    /// When a new volume's default replica count is chosen, hosts that are drained or down count as available.
    WantedReplicasCountAbsentHosts,
    /// A pool recovery ends the imports and full clones that are in progress in the recovered state, so that they are
    /// neither cleaned up nor repeated.
    RecoveryEndsTransfers,
    /// A pool recovery adds the snapshots that it finds in the block stores to the pool state.
    RecoveryFindsSnapshots,
    /// An armed migration is aborted only once its target is known not to run the guest.
    AbortAwaitsProof,
    /// A router that could not be set up does not keep its host unfenced.
    RouterWithoutPortsIsFenced,
    /// An operator's word that a host is off is refused while one of its guests renews a lease.
    GuestLeasesRefuteConfirmation,
    /// A data directory on another machine starts nothing while guests without a lease may run on the first.
    OtherMachineAwaitsConfirmation,
    /// A post-copy migration lasts until the target has all pages, even if one of its hosts is declared down.
    PostCopyOutlastsVerdict,
}

impl Rule {
    /// The safety rules that the simulation of the whole pool covers.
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

    /// Returns whether this safety rule is enforced. Always `true` here, because rules can be disabled only in
    /// simulation builds.
    #[cfg(not(feature = "simulation"))]
    #[inline]
    #[must_use]
    pub const fn holds(self) -> bool {
        true
    }

    /// Returns whether this safety rule is in force. A simulation can disable one rule for the current thread.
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
