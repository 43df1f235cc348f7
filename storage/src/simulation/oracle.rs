//! The simulation's oracle: the consistency guarantees that must hold under any fault.
//!
//! Each write has a version (epoch, sequence). The epoch starts recorded by the pool define a single timeline, the
//! *line*: a write is on it unless a later epoch started at or below its sequence. The checks are:
//! - An acknowledged write stays on the line. A flushed write stays even if all members lose power.
//! - For each block, a read returns a version on the line that is no older than any version acknowledged or read before
//!   the read began. Since the versions of a block are ordered like its writes, reads are linearizable.
//! - A new owner sees exactly the line up to its start, which is a prefix of the issued writes.
//! - A snapshot keeps the contents that the line had when it was taken, until it is deleted.

use crate::types::VolumeOp;
use std::collections::BTreeMap;
use types::{BlockIndex, Epoch, Sequence, SnapshotId};

/// Identifies a write by its epoch and sequence.
pub type Version = (Epoch, Sequence);

/// The content of a block: the id of a write, or 0 for zeros.
pub type Content = u64;

/// A data write, snapshot or revert that a volume's owner has issued.
#[derive(Debug, Clone)]
pub struct IssuedWrite {
    pub first: BlockIndex,
    pub count: u32,
    pub content: Content,
    pub acknowledged: bool,
    pub flushed: bool,
    /// The volume operation (such as a snapshot or revert) that was issued; `None` for a data write.
    pub op: Option<VolumeOp>,
}

/// The expected version and content of each block of a volume or snapshot.
pub type Blocks = Vec<(Version, Content)>;

/// Expected contents of the volume and its snapshots at one point of the timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    pub blocks: Blocks,
    pub snapshots: BTreeMap<SnapshotId, Blocks>,
    /// Write version of the volume's last revert. A block may have an older version only if that revert restored it.
    reverted: Version,
}

/// Selects which discards the oracle counts as updating a block's version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tombstones {
    /// Every discard updates the block's version, as on a replica that is being resynced.
    All,
    /// A discard updates a block's version only if the block held data. Every replica must have recorded such a discard
    /// or a later one.
    Needed,
}

impl IssuedWrite {
    fn covers(&self, block: usize) -> bool {
        let block = block as u64;
        (self.first.0..self.first.0 + u64::from(self.count)).contains(&block)
    }
}

/// Description of a violated invariant.
pub type Violation = String;

/// Records all issued writes and checks acknowledgements and reads against them.
pub struct Oracle {
    issued: BTreeMap<Version, IssuedWrite>,
    /// The sequence number of the first write in each epoch.
    starts: BTreeMap<Epoch, Sequence>,
    /// For each block, the oldest version that a read may still return.
    floors: Vec<Version>,
    /// Version of the volume's last acknowledged revert.
    reverted: Version,
    /// Highest epoch whose owner may have acknowledged writes that a power loss destroyed.
    power_lost: Option<Epoch>,
}

const NEVER: Version = (Epoch(0), Sequence(0));

impl Oracle {
    pub fn new(blocks: usize) -> Self {
        let (issued, starts) = (BTreeMap::new(), BTreeMap::new());
        Self { issued, starts, floors: vec![NEVER; blocks], reverted: NEVER, power_lost: None }
    }

    pub fn floors(&self) -> Vec<Version> {
        self.floors.clone()
    }

    fn is_on_line(&self, version: Version) -> bool {
        let later = (std::ops::Bound::Excluded(version.0), std::ops::Bound::Unbounded);
        self.starts.range(later).all(|(_, start)| *start > version.1)
    }

    /// Records a write that a volume owner has issued, under its version (epoch and sequence number).
    pub fn issued(&mut self, version: Version, write: IssuedWrite) {
        self.issued.insert(version, write);
    }

    /// Records that an owner has acknowledged a write, and checks that the write was not lost.
    pub fn acknowledged(&mut self, version: Version) -> Result<(), Violation> {
        if !self.is_on_line(version) && self.power_lost.is_none_or(|epoch| version.0 > epoch) {
            return Err(format!("write {version:?} is acknowledged by an owner that is over, and lost"));
        }
        if !self.is_on_line(version) {
            return Ok(());
        }
        let write = self.issued.get_mut(&version).expect("it was issued");
        write.acknowledged = true;
        if write.op.is_some() {
            // Treat a snapshot or revert as flushed, because these operations are durable once acknowledged.
            write.flushed = true;
            // A superseded owner may acknowledge a snapshot or revert late. Ignore it if later writes are already
            // acknowledged.
            let is_later =
                |(other, write): (&Version, &IssuedWrite)| write.acknowledged && self.is_on_line(*other);
            let later = (std::ops::Bound::Excluded(version), std::ops::Bound::Unbounded);
            if self.issued.range(later).any(is_later) {
                return Ok(());
            }
            return self.reset_floors(version.1.next());
        }
        if version < self.reverted {
            // Ignore a late acknowledgement of a write that a newer owner's revert has already undone.
            return Ok(());
        }
        for block in write.first.0..write.first.0 + u64::from(write.count) {
            let floor = &mut self.floors[block as usize];
            *floor = (*floor).max(version);
        }
        Ok(())
    }

    /// Returns the acknowledged but unflushed writes, which a flush starting now must make durable.
    pub fn acknowledged_writes(&self) -> Vec<Version> {
        let unflushed = |(version, write): (&Version, &IssuedWrite)| {
            (write.acknowledged && !write.flushed).then_some(*version)
        };
        self.issued.iter().filter_map(unflushed).collect()
    }

    /// Records a completed flush, and checks that none of the writes that it covers was lost.
    pub fn flushed(&mut self, covered: &[Version]) -> Result<(), Violation> {
        for version in covered {
            if !self.is_on_line(*version) {
                return Err(format!("write {version:?} is lost, and then flushed"));
            }
            if let Some(write) = self.issued.get_mut(version) {
                write.flushed = true;
            }
        }
        Ok(())
    }

    /// Records that all in-sync replicas have lost power, so unflushed writes may be gone.
    pub fn power_lost(&mut self, new: Epoch) {
        self.power_lost = Some(Epoch(new.0 - 1));
        for write in self.issued.values_mut() {
            write.acknowledged &= write.flushed;
        }
    }

    /// Records the committed start of an epoch, and checks that it drops no acknowledged write.
    pub fn started(&mut self, epoch: Epoch, start: Sequence) -> Result<(), Violation> {
        if let Some(known) = self.starts.insert(epoch, start) {
            return if known == start { Ok(()) } else { Err(format!("{epoch} starts twice")) };
        }
        let lost = self.issued.iter().find(|(version, write)| {
            version.0 < epoch && version.1 >= start && (write.acknowledged || write.flushed)
        });
        if let Some((version, write)) = lost {
            return Err(format!("epoch {epoch} starts at {start}: {version:?} is lost, {write:?}"));
        }
        self.reset_floors(start)
    }

    /// Resets each block's floor (the oldest version that a read may return) to its version just before sequence
    /// `below`.
    fn reset_floors(&mut self, below: Sequence) -> Result<(), Violation> {
        let line = self.line(below)?;
        self.floors = line.blocks.iter().map(|(version, _)| *version).collect();
        self.reverted = line.reverted;
        Ok(())
    }

    /// Returns the expected blocks and snapshots after all writes on the timeline below sequence `below`.
    pub fn line(&self, below: Sequence) -> Result<Line, Violation> {
        self.line_with(below, Tombstones::All)
    }

    fn line_with(&self, below: Sequence, tombstones: Tombstones) -> Result<Line, Violation> {
        let blocks = vec![(NEVER, 0); self.floors.len()];
        let mut line = Line { blocks, snapshots: BTreeMap::new(), reverted: NEVER };
        let mut next = Sequence(1);
        let on_line = self.issued.iter().filter(|(version, _)| self.is_on_line(**version));
        for (version, write) in on_line.take_while(|(version, _)| version.1 < below) {
            if version.1 != next {
                return Err(format!("write {next} is missing on the line before {version:?}"));
            }
            next = next.next();
            match &write.op {
                None => {
                    for block in write.first.0..write.first.0 + u64::from(write.count) {
                        let block = &mut line.blocks[block as usize];
                        if tombstones == Tombstones::All || (block.1, write.content) != (0, 0) {
                            *block = (*version, write.content);
                        }
                    }
                }
                Some(VolumeOp::Snapshot { snapshot }) => {
                    line.snapshots.insert(*snapshot, line.blocks.clone());
                }
                Some(VolumeOp::DeleteSnapshot { snapshot }) => drop(line.snapshots.remove(snapshot)),
                Some(VolumeOp::Revert { snapshot }) => {
                    line.blocks.clone_from(&line.snapshots[snapshot]);
                    line.reverted = *version;
                }
                Some(VolumeOp::Clone { .. }) => unreachable!("there is one volume"),
            }
        }
        if next < below { Err(format!("nobody has issued write {next}")) } else { Ok(line) }
    }

    /// Returns the blocks and snapshots that the volume should have after all writes of its surviving history.
    pub fn whole_line(&self, tombstones: Tombstones) -> Result<Line, Violation> {
        let on_line = self.issued.keys().filter(|version| self.is_on_line(**version));
        let last = on_line.map(|version| version.1).max().unwrap_or_default();
        self.line_with(last.next(), tombstones)
    }

    /// Checks that a read returned valid content for a block. `floors` holds, per block, the oldest version that was
    /// still valid when the read began.
    pub fn read(&mut self, block: usize, found: Content, floors: &[Version]) -> Result<(), Violation> {
        let floor = floors[block];
        if found == 0 && floor == NEVER {
            return Ok(());
        }
        let versions = self.issued.range(floor..).filter(|(_, write)| write.covers(block));
        let reverted = self.reverted;
        let mut candidates = versions.filter(|(version, write)| {
            write.op.is_none() && write.content == found && (**version == floor || **version > reverted)
        });
        match candidates.find(|(version, _)| self.is_on_line(**version)) {
            Some((version, _)) => {
                let version = *version;
                self.floors[block] = self.floors[block].max(version);
                Ok(())
            }
            None => {
                let of =
                    self.issued.iter().filter(|(_, write)| write.covers(block) && write.content == found);
                let of: Vec<_> = of.map(|(version, write)| (*version, write.acknowledged)).collect();
                Err(format!("block {block}: found {found} of {of:?}, older than {floor:?} or lost"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn oracle(writes: &[(u64, u64, u64)]) -> Oracle {
        let mut oracle = Oracle::new(1);
        for &(epoch, sequence, content) in writes {
            let (first, count) = (BlockIndex(0), 1);
            let write = IssuedWrite { first, count, content, acknowledged: false, flushed: false, op: None };
            oracle.issued((Epoch(epoch), Sequence(sequence)), write);
        }
        oracle
    }

    #[test]
    fn a_lost_acknowledged_write_is_found() {
        let mut oracle = oracle(&[(1, 1, 11), (1, 2, 12)]);
        oracle.acknowledged((Epoch(1), Sequence(2))).unwrap();
        assert!(oracle.started(Epoch(2), Sequence(2)).is_err());
    }

    #[test]
    fn a_loss_of_power_takes_what_was_not_flushed_and_no_more() {
        let mut lost = oracle(&[(1, 1, 11), (1, 2, 12)]);
        lost.acknowledged((Epoch(1), Sequence(1))).unwrap();
        lost.flushed(&lost.acknowledged_writes()).unwrap();
        lost.acknowledged((Epoch(1), Sequence(2))).unwrap();
        lost.power_lost(Epoch(2));
        lost.started(Epoch(2), Sequence(2)).unwrap();
        assert!(lost.started(Epoch(3), Sequence(1)).is_err());
    }

    #[test]
    fn a_read_of_less_than_before_is_found() {
        let mut oracle = oracle(&[(1, 1, 11), (1, 2, 12)]);
        oracle.read(0, 12, &oracle.floors()).unwrap();
        assert!(oracle.read(0, 11, &oracle.floors()).is_err());
    }

    #[test]
    fn a_late_word_of_an_owner_that_is_over_does_not_undo_a_revert() {
        let mut oracle = oracle(&[(1, 1, 11)]);
        let op = |op| IssuedWrite {
            first: BlockIndex(0),
            count: 0,
            content: 0,
            acknowledged: false,
            flushed: false,
            op,
        };
        let snapshot = SnapshotId(1);
        oracle.issued((Epoch(1), Sequence(2)), op(Some(VolumeOp::Snapshot { snapshot })));
        let write = IssuedWrite { count: 1, content: 13, ..op(None) };
        oracle.issued((Epoch(1), Sequence(3)), write);
        oracle.started(Epoch(2), Sequence(4)).unwrap();
        oracle.issued((Epoch(2), Sequence(4)), op(Some(VolumeOp::Revert { snapshot })));
        oracle.acknowledged((Epoch(2), Sequence(4))).unwrap();
        oracle.acknowledged((Epoch(1), Sequence(2))).unwrap();
        oracle.acknowledged((Epoch(1), Sequence(3))).unwrap();
        oracle.read(0, 11, &oracle.floors()).unwrap();
        assert!(oracle.read(0, 13, &oracle.floors()).is_err());
    }

    #[test]
    fn a_write_beside_the_line_is_found() {
        let mut oracle = oracle(&[(1, 1, 11), (1, 2, 12)]);
        oracle.started(Epoch(2), Sequence(2)).unwrap();
        assert!(oracle.read(0, 12, &oracle.floors()).is_err());
        oracle.read(0, 11, &oracle.floors()).unwrap();
    }
}
