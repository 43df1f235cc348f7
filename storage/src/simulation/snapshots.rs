//! Snapshot operations of simulated guests, and the scrub that finds and repairs damage.

use super::oracle::{Blocks, Tombstones};
use super::process::{Pending, content_of};
use super::world::{BLOCKS, ProcessId, World};
use crate::owner::core::{BlockQuery, Command, CommandId, QueryResult};
use crate::types::{Tail, View, VolumeOp};
use bytes::Bytes;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, SnapshotId, StoreId};

/// Checks that data read from a snapshot matches the contents at the time it was taken.
pub fn check_snapshot(
    snapshot: SnapshotId,
    first: BlockIndex,
    expected: &Blocks,
    data: &Bytes,
) -> Result<(), String> {
    for (block, bytes) in (first.0..).zip(data.chunks_exact(BLOCK_BYTES)) {
        let (found, (_, wanted)) = (content_of(bytes, block)?, expected[block as usize]);
        if found != wanted {
            return Err(format!("{snapshot} holds {found} in block {block}, it was taken with {wanted}"));
        }
    }
    Ok(())
}

impl World {
    pub fn operated(&mut self, id: ProcessId, command: CommandId, op: &VolumeOp, tail: Tail) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        match op {
            VolumeOp::Snapshot { snapshot } => {
                self.stats.add("snapshot taken");
                process.snapshots.push(*snapshot);
            }
            VolumeOp::DeleteSnapshot { .. } => self.stats.add("snapshot deleted"),
            VolumeOp::Revert { .. } => self.stats.add("reverted"),
            VolumeOp::Clone { .. } => {}
        }
        let version = process.commands.remove(&command);
        // Skip the check for a repeat of an operation that was already applied, since it got no sequence number of its
        // own.
        if let Some(version) = version {
            let result = if version == (tail.epoch, tail.sequence) {
                self.oracle.acknowledged(version)
            } else {
                Err(format!("{op:?} was issued as {version:?} and is acknowledged as {tail:?}"))
            };
            self.check(result);
        }
        self.worst_moment(10);
    }

    /// Verifies every view of a store's replica against its checksums.
    pub fn verify(&mut self, store: StoreId) {
        let Some(id) = self.current() else { return };
        let snapshots =
            self.oracle.whole_line(Tombstones::All).map(|line| line.snapshots).unwrap_or_default();
        for view in snapshots.into_keys().map(View::Snapshot).chain([View::Live]) {
            let look = BlockQuery::Verify { store, view, from: BlockIndex(0) };
            self.command(id, Command::Query { look }, Some(Pending::Verify { store, view }));
        }
    }

    pub fn verified(&mut self, id: ProcessId, store: StoreId, view: View, looked: QueryResult) {
        let QueryResult::Verified { damaged, next, .. } = looked else {
            return self.check(Err(format!("a verification is answered by {looked:?}")));
        };
        if next.is_some() {
            self.check(Err("a small volume takes more than one verification".to_owned()));
        }
        for first in damaged {
            self.stats.add("damaged block found");
            let command = Command::Read { view, first, count: 1 };
            self.command(id, command, Some(Pending::ReadForRepair { store, first }));
        }
    }

    pub fn take_snapshot(&mut self, id: ProcessId) {
        let snapshot = SnapshotId(self.fresh_id());
        let op = VolumeOp::Snapshot { snapshot };
        self.command(id, Command::Op { op }, Some(Pending::Op(op)));
    }

    /// Reads, deletes or reverts to a random snapshot.
    pub fn use_snapshot(&mut self, id: ProcessId) {
        let Some(process) = self.processes.get(&id).filter(|process| process.epoch == self.pool.epoch) else {
            return;
        };
        let is_idle = process.pending.is_empty();
        // Get the volume's snapshots from the test oracle, since earlier owners may have taken some.
        let Ok(line) = self.oracle.whole_line(Tombstones::All) else { return };
        let known: Vec<SnapshotId> = line.snapshots.keys().copied().collect();
        if known.is_empty() {
            return;
        }
        let snapshot = *self.random.pick(&known);
        match self.random.below(4) {
            0 => {
                let op = VolumeOp::DeleteSnapshot { snapshot };
                self.command(id, Command::Op { op }, Some(Pending::Op(op)));
            }
            1 if is_idle => {
                let op = VolumeOp::Revert { snapshot };
                self.command(id, Command::Op { op }, Some(Pending::Op(op)));
            }
            _ => {
                let process = &self.processes[&id];
                if !process.snapshots.contains(&snapshot) {
                    return;
                }
                let (first, expected) = (BlockIndex(0), line.snapshots[&snapshot].clone());
                let command = Command::Read { view: View::Snapshot(snapshot), first, count: BLOCKS as u32 };
                let pending = Pending::ReadSnapshot { snapshot, first, expected };
                self.command(id, command, Some(pending));
            }
        }
    }
}
