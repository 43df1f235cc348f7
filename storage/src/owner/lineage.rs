//! Pure functions that maintain a volume's snapshot lineage and plan how a resync rebuilds missing snapshots.
//!
//! After an outage a replica may lack snapshots, keep deleted ones, or have its live data based on the wrong snapshot.
//! A resync proceeds from the oldest snapshot to the newest: each *pass* copies the blocks in which one snapshot
//! differs from its parent and then creates that snapshot; the last pass copies the live volume. If the replica holds
//! an earlier state of a pass's result, only newer writes are copied; otherwise the pass restarts from its parent.

use super::config::VolumeError;
use crate::limits::SNAPSHOTS_MAX;
use crate::safety::Rule;
use crate::types::{Lineage, SnapshotInfo, Tail, View, VolumeOp};
use std::collections::VecDeque;
use types::{Sequence, SnapshotId};

/// Result of applying an operation to a lineage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpOutcome {
    /// The operation has not been applied before, so the owner must send it to the replicas.
    New,
    /// The operation was already applied at write position `at`; the caller is retrying after a lost reply.
    AlreadyApplied { at: Tail },
}

/// Applies a snapshot, clone or revert operation to a lineage at position `at` in the write order.
///
/// # Errors
/// Fails if the snapshot limit is reached, the snapshot to revert to is unknown, or a clone target is not empty.
pub fn operate(lineage: &mut Lineage, op: &VolumeOp, at: Tail) -> Result<OpOutcome, VolumeError> {
    let find =
        |lineage: &Lineage, id: SnapshotId| lineage.snapshots.iter().find(|s| s.snapshot == id).copied();
    match *op {
        VolumeOp::Snapshot { snapshot } => {
            if let Some(known) = find(lineage, snapshot) {
                return Ok(OpOutcome::AlreadyApplied { at: known.tail });
            }
            if lineage.snapshots.len() >= SNAPSHOTS_MAX {
                return Err(VolumeError::TooManySnapshots { max: SNAPSHOTS_MAX });
            }
            freeze(lineage, snapshot, at);
        }
        VolumeOp::DeleteSnapshot { snapshot } => {
            if find(lineage, snapshot).is_none() {
                // The snapshot is already deleted, but its deletion may not be durable yet. Return the latest
                // operation's position, which covers the deletion.
                let sequence = Sequence(at.sequence.0.saturating_sub(1));
                return Ok(OpOutcome::AlreadyApplied { at: Tail { sequence, ..at } });
            }
            remove_snapshot(lineage, snapshot);
        }
        VolumeOp::Revert { snapshot } => {
            find(lineage, snapshot).ok_or(VolumeError::UnknownSnapshot { snapshot })?;
            (lineage.parent, lineage.begun) = (Some(snapshot), at.sequence);
        }
        VolumeOp::Clone { .. } => {
            if let Some(at) = lineage.cloned_at {
                return Ok(OpOutcome::AlreadyApplied { at });
            }
            if at.sequence > Sequence(1) {
                return Err(VolumeError::NotEmpty);
            }
            lineage.cloned_at = Some(at);
        }
    }
    Ok(OpOutcome::New)
}

fn freeze(lineage: &mut Lineage, snapshot: SnapshotId, tail: Tail) {
    let (parent, begun) = (lineage.parent, lineage.begun);
    lineage.snapshots.push(SnapshotInfo { snapshot, tail, parent, begun });
    (lineage.parent, lineage.begun) = (Some(snapshot), tail.sequence);
}

/// Removes a snapshot from the lineage and re-parents its children to its parent. A child that began directly after the
/// snapshot inherits the snapshot's start sequence. A child that began with a revert keeps its own; otherwise a replica
/// that missed the revert would keep the discarded data.
fn remove_snapshot(lineage: &mut Lineage, snapshot: SnapshotId) {
    let Some(at) = lineage.snapshots.iter().position(|info| info.snapshot == snapshot) else { return };
    let gone = lineage.snapshots.remove(at);
    let moved = |parent: &mut Option<SnapshotId>, begun: &mut Sequence| {
        if *parent == Some(snapshot) {
            *parent = gone.parent;
            if *begun == gone.tail.sequence {
                *begun = gone.begun;
            }
        }
    };
    lineage.snapshots.iter_mut().for_each(|info| moved(&mut info.parent, &mut info.begun));
    moved(&mut lineage.parent, &mut lineage.begun);
}

/// One pass of a resync, which rebuilds one snapshot or the live volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResyncPass {
    /// The snapshot or live view that this resync pass rebuilds.
    pub view: View,
    /// Parent snapshot of `view`, which is the snapshot or live volume being rebuilt.
    pub since: Option<SnapshotId>,
    /// If set, the replica rebuilds `view` from its parent snapshot plus the writes after this sequence number. `None`
    /// if the replica already holds an earlier state of `view`.
    pub rebase: Option<Sequence>,
    /// The resync pass copies only blocks written after this sequence number.
    pub after: Sequence,
    /// Position at which the snapshot was taken; `None` for the live view.
    pub tail: Option<Tail>,
}

/// The plan for the resync of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Snapshots that only this replica has, and that must be deleted.
    pub forget: VecDeque<SnapshotId>,
    /// The resync passes to run once the snapshots in `forget` are deleted, oldest snapshot first.
    pub passes: VecDeque<ResyncPass>,
}

/// Plans the resync of a replica that holds all writes up to position `cut`, turning its snapshot lineage `have` into
/// `want`.
#[must_use]
pub fn plan(cut: Tail, have: &Lineage, want: &Lineage) -> Plan {
    let mut have = have.clone();
    let is_wanted = |info: &SnapshotInfo| {
        info.tail.sequence <= cut.sequence
            && want.snapshots.iter().any(|want| (want.snapshot, want.tail) == (info.snapshot, info.tail))
    };
    let unwanted = have.snapshots.iter().filter(|info| !is_wanted(info));
    let unwanted: Vec<SnapshotId> = unwanted.map(|info| info.snapshot).collect();
    unwanted.iter().for_each(|snapshot| remove_snapshot(&mut have, *snapshot));
    let mut here = (have.parent, have.begun);
    if cut.sequence == Sequence(0) {
        have = Lineage::default();
        here = (None, Sequence(0));
    }
    let mut after = cut.sequence;
    // Discard the replica's live (post-snapshot) data if that data starts after `cut`, whichever snapshot it is based
    // on.
    let mut is_void = here.1 > cut.sequence;
    let mut legs = VecDeque::new();
    let mut go = |view, base: (Option<SnapshotId>, Sequence), tail: Option<Tail>| {
        // If the replica has written past a snapshot that it lacks, that snapshot can't be rebuilt incrementally.
        let is_beyond = tail.is_some_and(|tail| tail.sequence < after);
        let continues = base == here && !is_void && !is_beyond;
        let rebase = (!continues).then_some(base.1);
        let from = if continues { after } else { Sequence(0) };
        legs.push_back(ResyncPass { view, since: base.0, rebase, after: from, tail });
        is_void = false;
        if let (View::Snapshot(snapshot), Some(tail)) = (view, tail) {
            here = (Some(snapshot), tail.sequence);
            after = tail.sequence;
        }
    };
    let lacks = |info: &&SnapshotInfo| !have.snapshots.iter().any(|here| here.snapshot == info.snapshot);
    if Rule::SnapshotsFollow.holds() {
        for info in want.snapshots.iter().filter(lacks) {
            go(View::Snapshot(info.snapshot), (info.parent, info.begun), Some(info.tail));
        }
    }
    go(View::Live, (want.parent, want.begun), None);
    Plan { forget: unwanted.into(), passes: legs }
}

/// Plans to continue a pass whose copies are valid up to `valid`, on a replica that has all writes up to `held`. Returns
/// the position up to which they are kept, or `None` if the next pass has another base.
#[must_use]
pub fn plan_resume(held: Sequence, valid: Tail, have: &Lineage, want: &Lineage) -> Option<(Tail, Plan)> {
    let end = plan(valid, have, want).passes.front()?.tail.unwrap_or(valid);
    let kept = Tail { sequence: valid.sequence.min(end.sequence), ..valid };
    let mut plan = plan(kept, have, want);
    plan.passes.front_mut().filter(|first| first.rebase.is_none() && kept.sequence > held)?.after = held;
    Some((kept, plan))
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Epoch, VolumeId};

    fn tail(sequence: u64) -> Tail {
        Tail { epoch: Epoch(1), sequence: Sequence(sequence) }
    }

    fn snapshot(id: u64) -> VolumeOp {
        VolumeOp::Snapshot { snapshot: SnapshotId(id) }
    }

    fn lineage(ops: &[(u64, VolumeOp)]) -> Lineage {
        let mut lineage = Lineage::default();
        for (sequence, op) in ops {
            assert_eq!(operate(&mut lineage, op, tail(*sequence)), Ok(OpOutcome::New));
        }
        lineage
    }

    fn legs(cut: u64, have: &Lineage, want: &Lineage) -> Vec<(View, Option<u64>, u64)> {
        let plan = plan(tail(cut), have, want);
        plan.passes.iter().map(|leg| (leg.view, leg.rebase.map(|begun| begun.0), leg.after.0)).collect()
    }

    #[test]
    fn without_snapshots_what_was_written_since_is_copied() {
        let none = Lineage::default();
        assert_eq!(legs(50, &none, &none), [(View::Live, None, 50)]);
        assert_eq!(legs(0, &none, &none), [(View::Live, None, 0)]);
    }

    #[test]
    fn a_snapshot_that_is_missing_is_made_on_the_way() {
        let (have, want) = (Lineage::default(), lineage(&[(60, snapshot(1))]));
        let expected = [(View::Snapshot(SnapshotId(1)), None, 50), (View::Live, None, 60)];
        assert_eq!(legs(50, &have, &want), expected);
        assert_eq!(legs(70, &want, &want), [(View::Live, None, 70)], "it has it");
        // If the replica has deleted a snapshot that the source still has, the resync must copy that snapshot again.
        let expected = [(View::Snapshot(SnapshotId(1)), Some(0), 0), (View::Live, None, 60)];
        assert_eq!(legs(70, &have, &want), expected);
    }

    #[test]
    fn a_snapshot_beyond_the_cut_is_another_one() {
        let have = lineage(&[(60, snapshot(1))]);
        let plan = plan(tail(50), &have, &Lineage::default());
        assert_eq!(plan.forget, [SnapshotId(1)]);
        assert_eq!(plan.passes.len(), 1);
        assert_eq!((plan.passes[0].rebase, plan.passes[0].after), (None, Sequence(50)));
    }

    #[test]
    fn after_a_revert_the_volume_begins_anew_on_its_snapshot() {
        let have = lineage(&[(10, snapshot(1))]);
        let want = lineage(&[(10, snapshot(1)), (60, VolumeOp::Revert { snapshot: SnapshotId(1) })]);
        assert_eq!(legs(50, &have, &want), [(View::Live, Some(60), 0)]);
        // Swap the roles: the replica being resynced has applied the revert, but the resync's source has not.
        assert_eq!(legs(50, &want, &have), [(View::Live, Some(10), 0)]);
    }

    #[test]
    fn a_revert_counts_also_when_its_snapshot_is_deleted() {
        let revert = VolumeOp::Revert { snapshot: SnapshotId(1) };
        let delete = VolumeOp::DeleteSnapshot { snapshot: SnapshotId(1) };
        let have = lineage(&[(10, snapshot(1))]);
        let want = lineage(&[(10, snapshot(1)), (31, revert), (33, delete), (38, snapshot(2))]);
        let expected = [(View::Snapshot(SnapshotId(2)), Some(31), 0), (View::Live, None, 38)];
        assert_eq!(legs(24, &have, &want), expected, "it has what was taken back");
        assert_eq!(legs(35, &lineage(&[(10, snapshot(1)), (31, revert), (33, delete)]), &want)[0].1, None);
    }

    #[test]
    fn what_lay_on_a_deleted_snapshot_lies_on_the_one_below() {
        let delete = VolumeOp::DeleteSnapshot { snapshot: SnapshotId(2) };
        let both = lineage(&[(10, snapshot(1)), (20, snapshot(2))]);
        let one = lineage(&[(10, snapshot(1)), (20, snapshot(2)), (30, delete)]);
        assert_eq!((one.parent, one.begun), (Some(SnapshotId(1)), Sequence(10)));
        let plan = plan(tail(25), &both, &one);
        assert_eq!(plan.forget, [SnapshotId(2)]);
        assert_eq!((plan.passes[0].rebase, plan.passes[0].after), (None, Sequence(25)));
    }

    #[test]
    fn an_operation_that_is_asked_for_again_is_not_done_again() {
        let mut known = lineage(&[(10, snapshot(1))]);
        let again = operate(&mut known, &snapshot(1), tail(40));
        assert_eq!(again, Ok(OpOutcome::AlreadyApplied { at: tail(10) }));
        let revert = VolumeOp::Revert { snapshot: SnapshotId(9) };
        let unknown = Err(VolumeError::UnknownSnapshot { snapshot: SnapshotId(9) });
        assert_eq!(operate(&mut known, &revert, tail(40)), unknown);
        let clone = VolumeOp::Clone { origin: VolumeId(2), snapshot: SnapshotId(1), at: tail(1) };
        assert_eq!(operate(&mut known, &clone, tail(40)), Err(VolumeError::NotEmpty));
    }
}
