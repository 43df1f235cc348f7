//! The state machine of one replica: epoch fencing, sessions and write order, without I/O.
//!
//! ```text
//!             attach (higher epoch: promised durably first)
//!  complete ─────────────────────────────────────────────▶ complete, next session
//!     │ truncate(cut)                                      ▲ complete(tail)
//!     ▼                                                    │
//!  incomplete: counts up to `cut` ── reached(snapshot): up to there ── begin(last), writes behind it, copies
//! ```
//! Invariants: a promise is never lowered (I2). Only operations of the latest session are accepted. Writes are accepted
//! in order and without gaps. The writes reported as held are a prefix of those that the owners issued.

use crate::limits::SNAPSHOTS_HELD_MAX;
use crate::safety::Rule;
use crate::types::{Bookmark, Tail};
use types::{Epoch, Sequence};

/// Identifies one attachment of a volume owner to a replica, so that operations from an earlier attachment can be
/// refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session {
    /// Epoch at which the volume owner attached.
    pub epoch: Epoch,
    /// Counts the owner attachments to this volume since the store was opened.
    pub number: u64,
}

/// One replica's promised epoch, session and position in the write stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Replica {
    promised: Epoch,
    sessions: u64,
    /// Epoch and sequence number of the last write that the replica received through the ordered write stream.
    tail: Tail,
    /// The position up to which the replica is complete while a resync is unfinished; otherwise `None`.
    incomplete_after: Option<Tail>,
    /// Whether the replica was invalidated; it then serves no requests until an owner attaches again.
    broken: bool,
    /// Set if the replica has lost its data after this write position. Only a resync that starts at or before that
    /// position repairs the replica.
    lost_after: Option<Tail>,
    /// What the current pass of a resync has copied beyond `incomplete_after`.
    pub(crate) progress: Option<Bookmark>,
}

/// The reason why a replica refused an operation. The owner must attach again, unless it is fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WriteRefused {
    /// The owner is fenced: a newer epoch has been promised.
    #[error("the replica has promised epoch {promised}")]
    Fenced { promised: Epoch },
    /// The request belongs to an outdated attachment: the volume's owner has attached again, or the replica was
    /// invalidated.
    #[error("the session has ended; the owner must attach again")]
    Superseded,
    /// The write's sequence number does not directly follow that of the replica's last write.
    #[error("write {got} does not follow {tail}")]
    Gap { tail: Sequence, got: Sequence },
    /// The replica has more snapshots than any owner would create.
    #[error("the replica has {SNAPSHOTS_HELD_MAX} snapshots of the volume, more than a volume may have")]
    TooManySnapshots,
}

impl Replica {
    /// Returns the highest owner epoch that the replica has promised; it rejects all older owners.
    #[must_use]
    pub fn promised(&self) -> Epoch {
        self.promised
    }

    /// Returns the position up to which the replica is complete, which recovery and resync rely on.
    #[must_use]
    pub fn tail(&self) -> Tail {
        self.incomplete_after.unwrap_or(self.tail)
    }

    /// Returns the position of the latest write that the replica has received, even if a resync has yet to copy earlier
    /// ones.
    #[must_use]
    pub fn last_write(&self) -> Tail {
        self.tail
    }

    /// Returns whether a resync of this replica has started but not completed.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.incomplete_after.is_some()
    }

    /// Returns whether `epoch` is newer than the promised epoch, and so must be durably promised before `attach`.
    ///
    /// # Errors
    /// A newer epoch was promised.
    pub fn check_attach(&self, epoch: Epoch) -> Result<bool, WriteRefused> {
        if epoch < self.promised {
            return Err(WriteRefused::Fenced { promised: self.promised });
        }
        Ok(epoch > self.promised)
    }

    /// Raises the promised epoch. Call only after the promise is durable.
    ///
    /// # Panics
    /// Panics if a higher epoch was promised.
    pub fn promise(&mut self, epoch: Epoch) {
        assert!(epoch >= self.promised, "a promise is never lowered");
        self.promised = epoch;
    }

    /// Starts a new session for the owner of the epoch that this replica has promised, which invalidates all earlier
    /// sessions.
    pub fn attach(&mut self) -> Session {
        self.sessions += 1;
        self.broken = false;
        Session { epoch: self.promised, number: self.sessions }
    }

    /// Checks that an owner at `epoch` is not fenced.
    ///
    /// # Errors
    /// A newer epoch was promised.
    pub fn check_epoch(&self, epoch: Epoch) -> Result<(), WriteRefused> {
        if epoch == self.promised || !Rule::EpochIsChecked.holds() {
            return Ok(());
        }
        Err(WriteRefused::Fenced { promised: self.promised })
    }

    /// Checks that an owner's session may still issue operations on this replica.
    ///
    /// # Errors
    /// Fails if a newer epoch or a later session has superseded it.
    pub fn check(&self, session: Session) -> Result<(), WriteRefused> {
        self.check_epoch(session.epoch)?;
        let is_over = session.epoch == self.promised && session.number != self.sessions;
        if is_over && Rule::SessionIsChecked.holds() { Err(WriteRefused::Superseded) } else { Ok(()) }
    }

    /// Checks that `session` may write and that `sequence` is the next in order.
    ///
    /// # Errors
    /// Fails if the session is not the latest, or if the write would leave a gap.
    pub fn check_write(&self, session: Session, sequence: Sequence) -> Result<(), WriteRefused> {
        self.check(session)?;
        let tail = self.tail.sequence;
        let is_next = sequence.0.checked_sub(1) == Some(tail.0);
        if is_next || !Rule::NoGap.holds() { Ok(()) } else { Err(WriteRefused::Gap { tail, got: sequence }) }
    }

    /// Advances the replica's write position to `tail`, after that write was appended to the log.
    pub fn wrote(&mut self, tail: Tail) {
        self.tail = tail;
    }

    /// Invalidates all of the replica's writes after position `cut`, as the first step of a resync.
    pub fn truncate(&mut self, cut: Tail) {
        // Keep `lost_after` if the cut lies beyond it. During log replay, a logged truncation is older than any data
        // loss that the replay has found, so it doesn't repair that loss.
        self.lost_after = self.lost_after.filter(|lost| cut > *lost);
        self.reached(cut);
    }

    /// Sets the replica's position to `last`, so that it accepts the live writes after it while a resync copies the
    /// earlier ones.
    pub fn begin(&mut self, last: Tail) {
        self.tail = last;
    }

    /// Records that a resync has copied everything up to the snapshot at position `tail`, or resumes from there. The
    /// replica stays marked incomplete, so that after an interruption it doesn't claim the writes that `begin` skipped.
    pub fn reached(&mut self, tail: Tail) {
        (self.tail, self.progress) = (tail, None);
        self.incomplete_after = Some(self.lost_after.map_or(tail, |lost| tail.min(lost)));
    }

    /// Invalidates the replica's data after position `cut`. Also ends the owner's session: until a resync sets a new
    /// position, further writes would leave a gap in the write order.
    pub fn invalidate(&mut self, cut: Tail) {
        let cut = self.tail().min(cut);
        self.sessions += 1;
        self.lost_after = Some(cut);
        self.reached(cut);
        self.broken = true;
    }

    /// Marks the replica as complete after an operator has accepted the data loss.
    pub fn accept(&mut self) {
        (self.lost_after, self.incomplete_after, self.progress) = (None, None, None);
    }

    /// Whether the replica was invalidated since its owner attached.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.broken
    }

    /// Whether the replica has lost data that only a resync can restore.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.lost_after.is_some()
    }

    /// Checks that an owner at `epoch` may read from the replica.
    ///
    /// # Errors
    /// Fails if a newer epoch was promised, or if the replica was invalidated.
    pub fn check_read(&self, epoch: Epoch) -> Result<(), WriteRefused> {
        self.check_epoch(epoch)?;
        if self.broken { Err(WriteRefused::Superseded) } else { Ok(()) }
    }

    /// Restores a replica's position from a checkpoint.
    #[must_use]
    pub fn restored(tail: Tail, incomplete_after: Option<Tail>) -> Self {
        Self { tail, incomplete_after, ..Self::default() }
    }

    /// Ends a resync: the replica is complete up to `tail`, or up to its last ordered write if that is later.
    pub fn complete(&mut self, tail: Tail) {
        (self.incomplete_after, self.progress) = (self.lost_after, None);
        self.tail = self.tail.max(tail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(epoch: u64, sequence: u64) -> Tail {
        Tail { epoch: Epoch(epoch), sequence: Sequence(sequence) }
    }

    fn attached(epoch: u64) -> (Replica, Session) {
        let mut replica = Replica::default();
        replica.promise(Epoch(epoch));
        let session = replica.attach();
        (replica, session)
    }

    #[test]
    fn a_promise_fences_every_lower_epoch() {
        let (mut replica, old) = attached(2);
        assert_eq!(replica.check_attach(Epoch(2)), Ok(false));
        assert_eq!(replica.check_attach(Epoch(3)), Ok(true));
        replica.promise(Epoch(3));
        let fenced = WriteRefused::Fenced { promised: Epoch(3) };
        assert_eq!(replica.check_attach(Epoch(2)), Err(fenced));
        assert_eq!(replica.check_write(old, Sequence(1)), Err(fenced));
        let new = replica.attach();
        assert_eq!(replica.check_write(new, Sequence(1)), Ok(()));
    }

    #[test]
    fn an_attachment_ends_the_ones_before_it() {
        let (mut replica, first) = attached(1);
        let second = replica.attach();
        assert_eq!(replica.check(first), Err(WriteRefused::Superseded));
        assert_eq!(replica.check(second), Ok(()));
    }

    #[test]
    fn writes_leave_no_gap() {
        let (mut replica, session) = attached(1);
        assert!(matches!(replica.check_write(session, Sequence(2)), Err(WriteRefused::Gap { .. })));
        replica.wrote(tail(1, 1));
        assert_eq!(replica.check_write(session, Sequence(2)), Ok(()));
        assert!(matches!(replica.check_write(session, Sequence(1)), Err(WriteRefused::Gap { .. })));
        replica.wrote(tail(1, u64::MAX));
        assert!(matches!(replica.check_write(session, Sequence(0)), Err(WriteRefused::Gap { .. })));
    }

    #[test]
    fn a_replica_that_has_lost_something_goes_on_with_nobody() {
        let (mut replica, session) = attached(1);
        replica.wrote(tail(1, 9));
        replica.invalidate(tail(1, 4));
        assert_eq!((replica.tail(), replica.is_incomplete()), (tail(1, 4), true));
        assert_eq!(replica.check_write(session, Sequence(10)), Err(WriteRefused::Superseded));
        let next = replica.attach();
        assert!(matches!(replica.check_write(next, Sequence(10)), Err(WriteRefused::Gap { .. })));
    }

    #[test]
    fn a_resync_that_has_reached_a_snapshot_is_not_finished() {
        let (mut replica, _) = attached(2);
        replica.truncate(tail(1, 40));
        replica.reached(tail(1, 60));
        replica.begin(tail(2, 90));
        replica.wrote(tail(2, 91));
        assert_eq!((replica.tail(), replica.is_incomplete()), (tail(1, 60), true));
    }

    #[test]
    fn what_is_lost_is_made_good_only_by_a_resync_that_begins_there() {
        let (mut replica, _) = attached(1);
        replica.wrote(tail(1, 9));
        replica.invalidate(tail(1, 4));
        // Simulate the log replay of an older resync. It starts after the last write that survived the invalidation, so
        // the replica must stay incomplete.
        replica.truncate(tail(1, 7));
        replica.reached(tail(1, 8));
        replica.complete(tail(1, 9));
        assert_eq!((replica.tail(), replica.is_incomplete()), (tail(1, 4), true));
        replica.truncate(tail(1, 4));
        replica.complete(tail(1, 9));
        assert_eq!((replica.tail(), replica.is_incomplete()), (tail(1, 9), false));
    }

    #[test]
    fn an_unfinished_resync_counts_only_up_to_its_cut() {
        let (mut replica, _) = attached(2);
        replica.wrote(tail(1, 50));
        replica.truncate(tail(1, 40));
        replica.begin(tail(2, 90));
        replica.wrote(tail(2, 91));
        assert_eq!(replica.tail(), tail(1, 40));
        replica.complete(tail(2, 90));
        assert_eq!(replica.tail(), tail(2, 91));
    }
}
