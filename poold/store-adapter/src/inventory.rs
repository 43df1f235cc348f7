//! Converts a replica's write position and snapshots into the reports that a recovered pool needs. The simulator also
//! compiles this file, so it must not depend on the rest of the daemon.

use pool_state::{
    command::ReportedReplica,
    state::{CopyCondition, Position, volume::inventory::CopyContents},
};
use storage::{Condition, Lineage, ReplicaProgress, Tail};
use types::{ByteCount, VolumeId};

/// Builds the report for one replica. `size` is the volume's size as the store remembers it, or 0 if unknown.
pub fn reported(volume: VolumeId, reach: ReplicaProgress, size: ByteCount) -> ReportedReplica {
    let ReplicaProgress { last, promised, condition } = reach;
    let condition = match condition {
        Condition::Whole => CopyCondition::Whole,
        Condition::Partial => CopyCondition::Partial,
        Condition::Damaged => CopyCondition::Damaged,
    };
    ReportedReplica { volume, last: position(last), promised, condition, size }
}

/// Returns the last write and the snapshots of a replica, unless it is incomplete or damaged. `reach` must be read
/// before `lineage`.
pub fn contents(reach: ReplicaProgress, lineage: &Lineage) -> Option<CopyContents> {
    let snapshots = lineage.snapshots.iter().map(|found| (found.snapshot, position(found.tail))).collect();
    (reach.condition == Condition::Whole).then_some(CopyContents { last: position(reach.last), snapshots })
}

fn position(tail: Tail) -> Position {
    Position { epoch: tail.epoch, sequence: tail.sequence }
}
