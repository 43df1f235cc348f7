//! The named safety rules of the block store.
//!
//! Each guard in the code names its rule, and `SAFETY.md` describes the hazard that it prevents. Test builds can
//! disable a rule; the simulation must then fail, which shows that the rule is needed and that the simulation covers
//! it. In other builds [`Rule::holds`] is the constant `true`.

#[cfg(not(test))]
use types::Sabotage;

/// A safety rule of the block store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// A replica durably records a new owner's epoch, its promise to reject older ones, before it accepts that owner.
    PromiseIsDurable,
    /// A replica accepts only operations from the owner epoch that it has promised.
    EpochIsChecked,
    /// A replica accepts only operations of the latest attachment.
    SessionIsChecked,
    /// An older owner's batched operations are either written before a newer epoch is promised, or never written.
    PromiseIsABarrier,
    /// A replica accepts writes only in sequence order, without gaps.
    NoGap,
    /// Writes at the end of a replica that diverge from the volume's history are invalidated before a resync.
    DivergentTailIsCut,
    /// A voided block is remembered until it is overwritten, even across a restart of the replica.
    VoidIsRemembered,
    /// A replica that is being resynced stores a tombstone for every discarded block, also for one that it has not received yet.
    ResyncKeepsDiscards,
    /// A batch is admitted only if the disk still has space for a checkpoint and for garbage collection.
    CheckpointHasRoom,
    /// A log batch is replayed only if it is complete.
    BatchIsWhole,
    /// A write is acknowledged when every member of the in-sync set has it.
    AllMembersAcknowledge,
    /// Acknowledgements also wait for a joining replica, which may enter the in-sync set at any moment.
    JoiningCounts,
    /// A replica leaves the in-sync set only through a committed Raft entry.
    LeavesByCommit,
    /// Members with a shorter tail are extended to the longest tail before a new owner serves I/O.
    TailIsExtended,
    /// Members that are missing during a recovery leave the in-sync set before the new owner serves I/O.
    MissingAreRemoved,
    /// The source of a resync holds all writes up to the point from which the target receives live writes.
    SourceHoldsAll,
    /// A read completes only after the overlapping writes in flight are acknowledged.
    ReadsAwaitWrites,
    /// A flush completes only when every in-sync member has reported it durable.
    FlushIsDurable,
    /// A snapshot completes only when every in-sync member has made it durable.
    SnapshotIsDurable,
    /// A resync also copies the snapshots that a replica has missed.
    SnapshotsFollow,
    /// Batches cut off by a power loss are never resurrected by a later replay.
    LostBatchesStayLost,
    /// A log segment is freed only after a durable checkpoint no longer needs it.
    SegmentAwaitsCheckpoint,
    /// A map page is accepted only if it is the version that its parent page references, never an older one.
    PageIsTheLatest,
    /// If durable batches are missing from the log, only the state from before the gap is trusted.
    GapIsDistrusted,
    /// After a power loss of all hosts, a member counts only if it still has the log with which it was admitted. The
    /// guard is in `pool-state`; this simulation shows why it is needed.
    #[cfg(test)]
    MemberKeepsItsLog,
    /// A store without any data of a volume that an owner has opened on it reports the replica as lost, not as empty.
    LostIsNotEmpty,
    /// Blocks that a clone inherits from its origin count as written at the time of cloning, even next to blocks copied
    /// by a resync.
    OriginCountsAsCloned,
    /// Layers that no log record names are numbered separately, because a replay assigns them different numbers than
    /// the original run did.
    UnnamedLayersKeepApart,
    /// A clone keeps the position at which it was cloned even if a resync rebases its live data, because its snapshots
    /// still depend on the origin.
    CloneRemembersItsStart,
    /// A clone's replica is based on the origin snapshot only in a store where that snapshot is complete.
    CloneOfWholeSnapshot,
    /// A revert of a clone's origin does not count as the start of the clone's own data.
    CloneBeginsByItself,
    /// A resync reads each block from any replica that has it intact, and copies it as damaged if none does.
    ResyncPassesDamage,
    /// A replica that the pool has dropped or keeps refusing stops joining, so that it does not block other replicas.
    FormerReplicasStopJoining,
    /// A new replica of a linked clone shares blocks with its origin or another relative in the same store.
    ResyncKeepsSharing,
}

impl Rule {
    /// Returns whether the rule is enforced. Always `true`, unless a sabotage build or a simulation has disabled it.
    #[inline]
    #[must_use]
    pub fn holds(self) -> bool {
        !self.is_sabotaged() && !self.is_taken_out()
    }

    #[cfg(not(test))]
    fn is_sabotaged(self) -> bool {
        match self {
            Self::PromiseIsDurable => Sabotage::PromiseNotSynced.is_on(),
            Self::EpochIsChecked => Sabotage::EpochUnchecked.is_on(),
            Self::LeavesByCommit => Sabotage::LeaveWithoutCommit.is_on(),
            Self::DivergentTailIsCut => Sabotage::DivergentTailKept.is_on(),
            Self::AllMembersAcknowledge => Sabotage::AcknowledgedEarly.is_on(),
            _ => false,
        }
    }

    #[cfg(test)]
    const fn is_sabotaged(self) -> bool {
        false
    }

    #[cfg(not(any(test, feature = "simulation")))]
    const fn is_taken_out(self) -> bool {
        false
    }

    #[cfg(any(test, feature = "simulation"))]
    fn is_taken_out(self) -> bool {
        TAKEN_OUT.with(|taken_out| taken_out.get() == Some(self))
    }

    /// Runs `act` on the current thread with the rule disabled.
    #[cfg(any(test, feature = "simulation"))]
    pub fn taken_out<T>(self, act: impl FnOnce() -> T) -> T {
        TAKEN_OUT.with(|taken_out| taken_out.set(Some(self)));
        let result = act();
        TAKEN_OUT.with(|taken_out| taken_out.set(None));
        result
    }
}

#[cfg(test)]
impl Rule {
    /// All rules that prevent data loss.
    pub const ALL: [Self; 31] = [
        Self::PromiseIsDurable,
        Self::EpochIsChecked,
        Self::SessionIsChecked,
        Self::PromiseIsABarrier,
        Self::NoGap,
        Self::DivergentTailIsCut,
        Self::VoidIsRemembered,
        Self::ResyncKeepsDiscards,
        Self::CheckpointHasRoom,
        Self::BatchIsWhole,
        Self::AllMembersAcknowledge,
        Self::JoiningCounts,
        Self::LeavesByCommit,
        Self::TailIsExtended,
        Self::MissingAreRemoved,
        Self::SourceHoldsAll,
        Self::ReadsAwaitWrites,
        Self::FlushIsDurable,
        Self::SnapshotIsDurable,
        Self::SnapshotsFollow,
        Self::LostBatchesStayLost,
        Self::SegmentAwaitsCheckpoint,
        Self::GapIsDistrusted,
        Self::PageIsTheLatest,
        Self::MemberKeepsItsLog,
        Self::LostIsNotEmpty,
        Self::OriginCountsAsCloned,
        Self::UnnamedLayersKeepApart,
        Self::CloneRemembersItsStart,
        Self::CloneOfWholeSnapshot,
        Self::CloneBeginsByItself,
    ];
}

#[cfg(any(test, feature = "simulation"))]
impl Rule {
    /// Rules that matter when several volumes share a store and its layers. The whole-pool simulation can disable them.
    pub const OF_CLONES: [Self; 5] = [
        Self::OriginCountsAsCloned,
        Self::UnnamedLayersKeepApart,
        Self::CloneRemembersItsStart,
        Self::CloneOfWholeSnapshot,
        Self::CloneBeginsByItself,
    ];
}

#[cfg(any(test, feature = "simulation"))]
thread_local! {
    static TAKEN_OUT: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}
