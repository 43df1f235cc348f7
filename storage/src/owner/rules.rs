//! The owner's decisions that data safety depends on, as pure functions.

use crate::safety::Rule;
use crate::types::{EpochStart, IsrMember, Tail};
use types::{Epoch, Incarnation, Sequence, StoreId};

/// Returns the position up to which a replica's writes certainly match the volume's history. This is the replica's last
/// write, `tail`, or the last write before any later epoch started, whichever comes first. The replica's writes beyond
/// that position are divergent.
///
/// Returns `None` if no common prefix is known, so that a resync must copy everything.
#[must_use]
pub fn common_prefix(tail: Tail, history: &[EpochStart]) -> Option<Tail> {
    let known_from = history.first()?.epoch;
    if tail.epoch < known_from {
        return None;
    }
    // Skip epochs without a start sequence, whose owners never wrote. Consider all later epochs, not just the next:
    // after all in-sync replicas lose power, a later epoch may start at a lower sequence number.
    let starts = history.iter().filter(|entry| entry.epoch > tail.epoch).filter_map(|entry| entry.start);
    let end = starts.min().map_or(tail.sequence, |start| Sequence(start.0.saturating_sub(1)));
    Some(Tail { epoch: tail.epoch, sequence: tail.sequence.min(end) })
}

/// The state of an attached replica, from which a new volume owner plans how to recover the volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The store that holds the replica.
    pub store: StoreId,
    /// Current incarnation of the replica's store.
    pub incarnation: Incarnation,
    /// Position of the last write that the replica holds.
    pub tail: Tail,
}

/// The plan by which a volume's new owner brings all in-sync replicas up to the same last write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// Position of the last write on the most advanced of the attached in-sync replicas.
    pub longest: Tail,
    /// The in-sync replica with the most writes, from which the others catch up.
    pub source: StoreId,
    /// The in-sync replicas that lack some of the writes up to `longest`, each with the position of its own last write.
    pub behind: Vec<(StoreId, Tail)>,
    /// In-sync members that have not attached with the expected store incarnation.
    pub missing: Vec<IsrMember>,
}

/// Plans how a new owner brings a volume's in-sync replicas to the same position. It uses only replicas whose store
/// incarnation matches the in-sync set, because each of those has every acknowledged write.
///
/// Returns `None` if no such replica is attached.
#[must_use]
pub fn plan_recovery(isr: &[IsrMember], attached: &[Candidate]) -> Option<Recovery> {
    let is_member = |candidate: &&Candidate| {
        isr.iter().any(|m| m.store == candidate.store && m.incarnation == candidate.incarnation)
    };
    let members: Vec<&Candidate> = attached.iter().filter(is_member).collect();
    let source = members.iter().max_by_key(|member| member.tail)?;
    let behind = members.iter().filter(|member| member.tail < source.tail);
    let missing = isr.iter().filter(|m| !members.iter().any(|member| member.store == m.store));
    Some(Recovery {
        longest: source.tail,
        source: source.store,
        behind: behind.map(|member| (member.store, member.tail)).collect(),
        missing: missing.cloned().collect(),
    })
}

/// Write progress of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Sequence number up to which the replica has appended all writes to its log, not necessarily durably.
    pub written: Sequence,
    /// Sequence up to which all writes are durable.
    pub durable: Sequence,
}

/// Returns the sequence numbers up to which writes may be acknowledged: the minimum progress of the `required`
/// replicas, or zero if there are none.
#[must_use]
pub fn acknowledged(required: impl Iterator<Item = Progress>) -> Progress {
    let least = |a: Progress, b: Progress| {
        if !Rule::AllMembersAcknowledge.holds() {
            return Progress { written: a.written.max(b.written), durable: a.durable.max(b.durable) };
        }
        Progress { written: a.written.min(b.written), durable: a.durable.min(b.durable) }
    };
    required.reduce(least).unwrap_or_default()
}

/// The state that a replica reports when it attaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttachedState {
    /// Position in the volume's write order up to which the replica holds all writes.
    pub tail: Tail,
    /// Whether the replica is incomplete because a resync has not finished.
    pub incomplete: bool,
}

/// Returns whether a reconnected in-sync member can resume streaming, i.e. the owner still holds every write that it
/// lacks.
#[must_use]
pub fn can_resume(standing: AttachedState, epoch: Epoch, acknowledged: Sequence, issued: Sequence) -> bool {
    let AttachedState { tail, incomplete } = standing;
    !incomplete && tail.epoch <= epoch && tail.sequence >= acknowledged && tail.sequence <= issued
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(epoch: u64, sequence: u64) -> Tail {
        Tail { epoch: Epoch(epoch), sequence: Sequence(sequence) }
    }

    fn start(epoch: u64, start: Option<u64>) -> EpochStart {
        EpochStart { epoch: Epoch(epoch), start: start.map(Sequence) }
    }

    fn member(store: u64, incarnation: &str) -> IsrMember {
        IsrMember { store: StoreId(store), incarnation: Incarnation(incarnation.to_owned()) }
    }

    fn candidate(store: u64, incarnation: &str, tail: Tail) -> Candidate {
        Candidate { store: StoreId(store), incarnation: Incarnation(incarnation.to_owned()), tail }
    }

    #[test]
    fn a_divergent_tail_is_cut_at_the_start_of_the_next_epoch() {
        let history = [start(1, Some(1)), start(2, Some(101)), start(3, None), start(4, Some(151))];
        assert_eq!(common_prefix(tail(1, 120), &history), Some(tail(1, 100)));
        assert_eq!(common_prefix(tail(1, 80), &history), Some(tail(1, 80)));
        assert_eq!(
            common_prefix(tail(2, 160), &history),
            Some(tail(2, 150)),
            "an epoch that never wrote is passed over"
        );
        assert_eq!(common_prefix(tail(4, 170), &history), Some(tail(4, 170)));
    }

    #[test]
    fn a_later_epoch_that_started_before_the_next_one_decides() {
        // All in-sync replicas lost power in epoch 2, which also lost the last writes of epoch 1. Epoch 3 therefore
        // starts at a lower sequence than epoch 2.
        let history = [start(1, Some(1)), start(2, Some(101)), start(3, Some(91))];
        assert_eq!(common_prefix(tail(1, 100), &history), Some(tail(1, 90)));
    }

    #[test]
    fn below_the_horizon_everything_is_copied() {
        assert_eq!(common_prefix(tail(1, 120), &[start(2, Some(101))]), None);
        assert_eq!(common_prefix(tail(0, 0), &[]), None);
    }

    #[test]
    fn the_longest_tail_of_the_in_sync_members_wins() {
        let isr = [member(1, "a"), member(2, "b"), member(3, "c")];
        let attached = [
            candidate(1, "a", tail(1, 10)),
            candidate(2, "b", tail(1, 12)),
            // These two must be ignored despite their longer tails: one has a different incarnation, and the other is
            // not in the in-sync set.
            candidate(3, "other", tail(1, 99)),
            candidate(4, "d", tail(2, 50)),
        ];
        let recovery = plan_recovery(&isr, &attached).unwrap();
        assert_eq!((recovery.longest, recovery.source), (tail(1, 12), StoreId(2)));
        assert_eq!(recovery.behind, [(StoreId(1), tail(1, 10))]);
        assert_eq!(recovery.missing, [member(3, "c")]);
        assert_eq!(plan_recovery(&isr, &attached[2..]), None);
    }

    #[test]
    fn the_slowest_required_replica_decides() {
        let of = |written, durable| Progress { written: Sequence(written), durable: Sequence(durable) };
        let least = |of: &[Progress]| acknowledged(of.iter().copied());
        assert_eq!(least(&[of(9, 5), of(7, 7)]), of(7, 5));
        assert_eq!(least(&[of(9, 5), Progress::default()]), of(0, 0), "an absent member holds everything up");
        assert_eq!(least(&[]), of(0, 0));
    }

    #[test]
    fn a_member_resumes_only_where_nothing_was_let_go() {
        let resumes = |standing| can_resume(standing, Epoch(2), Sequence(10), Sequence(12));
        let complete = |tail| AttachedState { tail, incomplete: false };
        assert!(resumes(complete(tail(2, 10))));
        assert!(!resumes(complete(tail(2, 9))), "lacks an acknowledged write");
        assert!(!resumes(complete(tail(2, 13))), "holds what was never issued");
        assert!(!resumes(AttachedState { tail: tail(2, 10), incomplete: true }), "has holes");
    }
}
