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
    /// Before a replica accepts a new owner, it durably records that owner's epoch as a promise to reject all older
    /// epochs.
    PromiseIsDurable,
    /// A replica accepts only operations from the owner epoch that it has promised.
    EpochIsChecked,
    /// A replica accepts operations only from the owner's most recent attachment session.
    SessionIsChecked,
    /// Once a replica promises a newer epoch, it writes none of the operations that it had batched from an older owner;
    /// they are written before the promise or never.
    PromiseIsABarrier,
    /// A replica accepts writes only in sequence order, without gaps.
    NoGap,
    /// Before a resync, a replica's latest writes are invalidated if they diverge from the volume's history.
    DivergentTailIsCut,
    /// A block that was invalidated for a resync stays marked as invalid until it is overwritten, even if the replica
    /// restarts.
    VoidIsRemembered,
    /// A replica that is being resynced stores a tombstone for every discarded block, also for one that it has not received yet.
    ResyncKeepsDiscards,
    /// A log batch is accepted only if it leaves enough disk space for a checkpoint and for garbage collection.
    CheckpointHasRoom,
    /// A log batch is replayed only if it is complete.
    BatchIsWhole,
    /// A write is acknowledged when every member of the in-sync set has it.
    AllMembersAcknowledge,
    /// A write is acknowledged only once a joining replica has it too, since that replica may enter the in-sync set at
    /// any time.
    JoiningCounts,
    /// A replica leaves the in-sync set only through a committed Raft entry.
    LeavesByCommit,
    /// Before a new owner serves I/O, it copies missing writes to every in-sync replica that has fewer writes than
    /// another.
    TailIsExtended,
    /// In-sync replicas that are unreachable when a new owner recovers the volume leave the in-sync set before it
    /// serves I/O.
    MissingAreRemoved,
    /// A resync copies only from a replica that has every write up to the position at which the resyncing replica
    /// starts to receive new writes directly.
    SourceHoldsAll,
    /// A read completes only after the overlapping writes in flight are acknowledged.
    ReadsAwaitWrites,
    /// A flush completes only when every in-sync member has reported it durable.
    FlushIsDurable,
    /// A snapshot completes only when every in-sync member has made it durable.
    SnapshotIsDurable,
    /// A resync also copies the snapshots that a replica has missed.
    SnapshotsFollow,
    /// Log batches that were discarded after a power loss never reappear in a later log replay.
    LostBatchesStayLost,
    /// A log segment is freed only after a durable checkpoint no longer needs it.
    SegmentAwaitsCheckpoint,
    /// A map page is accepted only if it is the version that its parent page references, never an older one.
    PageIsTheLatest,
    /// If durable batches are missing from the log, only the state from before the gap is trusted.
    GapIsDistrusted,
    /// After all hosts lose power, an in-sync replica is trusted only if its store still has the log with which it
    /// joined the in-sync set. `pool-state` enforces this; the simulation here shows why it is needed.
    #[cfg(test)]
    MemberKeepsItsLog,
    /// If a store has no data for a volume that an owner once opened there, it reports the replica as lost, not empty.
    LostIsNotEmpty,
    /// Blocks that a clone inherits from its origin count as written at the time of cloning, even next to blocks copied
    /// by a resync.
    OriginCountsAsCloned,
    /// Block map layers that no log record refers to get their ids from a separate counter, because a log replay
    /// numbers them differently than the original run did.
    UnnamedLayersKeepApart,
    /// A clone keeps the position at which it was cloned even if a resync rebases its live data, because its snapshots
    /// still depend on the origin.
    CloneRemembersItsStart,
    /// A store builds a clone's replica on the origin snapshot only if its own copy of that snapshot is complete.
    CloneOfWholeSnapshot,
    /// Only a clone's own layers determine the sequence number at which its data begins; reverts in its origin are
    /// ignored.
    CloneBeginsByItself,
    /// A resync reads each block from any replica that has it intact, and copies it as damaged if none does.
    ResyncPassesDamage,
    /// The owner stops trying to add a replica to the in-sync set if the pool has dropped it or keeps refusing it, so
    /// that other replicas can join.
    FormerReplicasStopJoining,
    /// A resynced replica of a linked clone shares blocks with the clone's origin, or with a related volume, in its
    /// store.
    ResyncKeepsSharing,
    /// The deltas that a leaf page has absorbed are not applied to it again after a restart.
    AbsorbedDeltasEnd,
    /// The old pages of a map's journal are dropped only in favour of new records of all its deltas.
    CompactionKeepsDeltas,
    /// A layer whose journal can't be read in full is not used.
    JournalIsWhole,
    /// A layer's range of writes includes those that are merged into it.
    RangeFollowsMerge,
    /// Garbage collection starts before a disk runs out of space, and speeds up until it frees what the writes take.
    CollectionKeepsPace,
    /// An owner passes its epoch on only when it has no write or proposal in flight.
    HandoverAwaitsRest,
    /// A divergent tail is also voided in the layer into which the top layer is being merged.
    MergedWritesAreCut,
    /// A replica records the progress of a resync only if it has the live writes that were sent before.
    BookmarkFollowsWrites,
    /// A resumed resync voids the blocks that are newer than what it continues from.
    ResumeCutsTail,
    /// A resumed resync copies the blocks before its cursor that have changed meanwhile.
    ResumeCopiesChanges,
    /// The index of void blocks follows them through merges and restarts.
    VoidsStayIndexed,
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
    pub const ALL: [Self; 32] = [
        Self::HandoverAwaitsRest,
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
    /// Safety rules for linked clones, which share block map layers with other volumes in a store. The whole-pool
    /// simulation can disable them.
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
