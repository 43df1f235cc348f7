//! Converts a replica's write position and snapshots into the reports that a recovered pool needs. The simulator also
//! compiles this file, so it must not depend on the rest of the daemon.

use pool_state::{
    command::ReportedReplica,
    state::{CopyCondition, Position, volume::inventory::CopyContents},
};
use storage::{Condition, Lineage, ReplicaProgress, Tail};
use types::{ByteCount, VolumeId};

/// Builds a replica's entry in a store inventory. `size` is the volume size that the store has recorded, or 0 if
/// unknown.
pub fn reported(volume: VolumeId, reach: ReplicaProgress, size: ByteCount) -> ReportedReplica {
    let ReplicaProgress { last, promised, condition } = reach;
    let condition = match condition {
        Condition::Whole => CopyCondition::Whole,
        Condition::Partial => CopyCondition::Partial,
        Condition::Damaged => CopyCondition::Damaged,
    };
    ReportedReplica { volume, last: position(last), promised, condition, size }
}

/// Returns a replica's last write position and its snapshots, or `None` if it is incomplete or damaged. The caller must
/// read `reach` from the store before `lineage`.
pub fn contents(reach: ReplicaProgress, lineage: &Lineage) -> Option<CopyContents> {
    let snapshots = lineage.snapshots.iter().map(|found| (found.snapshot, position(found.tail))).collect();
    (reach.condition == Condition::Whole).then_some(CopyContents { last: position(reach.last), snapshots })
}

fn position(tail: Tail) -> Position {
    Position { epoch: tail.epoch, sequence: tail.sequence }
}
