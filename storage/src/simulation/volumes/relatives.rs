//! Tests that the resync of a linked clone shares blocks with the related volumes that the pool lists for it, and of
//! the space that the clone takes afterwards.

use super::lab::Lab;
use super::steps::Step;
use super::{BLOCKS, WAIT_TIMEOUT};
use crate::owner::ResyncObstacle;
use crate::safety::Rule;
use crate::types::{IsrMember, Origin, RelatedVolumes, Relative};
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{Sequence, StoreId, VolumeId};

impl Lab {
    fn is_in_sync(&self, id: VolumeId, store: StoreId) -> bool {
        self.volumes[&id].pool.isr.contains(&IsrMember { store, incarnation: self.incarnation_of(store) })
    }

    /// Returns the volumes related to clone `id`, as the pool would. Unlike the pool, it may name any volume, to check
    /// that the store doesn't assume that related volumes share data.
    pub(super) fn kin(&self, id: VolumeId, store: StoreId) -> Option<RelatedVolumes> {
        let (&(volume, snapshot), pool) = (self.origins.get(&id)?, &self.volumes[&id].pool);
        pool.isr.iter().find(|member| member.store != store && pool.is_current(member))?;
        let taken = self.volumes.get(&volume).and_then(|origin| origin.snapshots.get(&snapshot));
        let origin = taken.map(|(at, _)| {
            let first = pool.history.iter().rfind(|epoch| epoch.start == Some(Sequence(1)));
            // For clones with an even id, pretend that the pool has forgotten the epoch in which the clone was created.
            let cloned_in = first.map(|first| first.epoch).filter(|_| id.0.is_multiple_of(2));
            Origin { volume, snapshot, at: *at, cloned_in, oldest_epoch: pool.history[0].epoch }
        });
        let relative =
            self.volumes.iter().find(|(other, _)| **other != id && self.is_in_sync(**other, store));
        let relative = relative
            .map(|(id, it)| Relative { volume: *id, newest_snapshot: it.snapshots.keys().max().copied() });
        let is_awaited = match origin {
            Some(_) => !self.is_in_sync(volume, store),
            None => relative.is_none() && self.volumes.keys().any(|other| *other < id),
        };
        Some(RelatedVolumes { origin, relative, is_awaited })
    }

    fn do_steps(&mut self, steps: &[Step]) {
        for step in steps {
            self.do_step(*step).unwrap();
            self.check_hosts().unwrap();
        }
    }

    /// Finishes the run, which syncs and verifies all replicas, and returns the number of data blocks that store 3 then
    /// holds.
    fn blocks_at_the_end(mut self) -> u64 {
        self.finish().unwrap();
        self.do_steps(&[Step::Idle { store: 3 }]);
        let engine = self.stores[&StoreId(3)].engine.as_ref().unwrap();
        engine.reader().used_bytes().values().sum::<u64>() / BLOCK_BYTES as u64
    }
}

const CLONE: Step = Step::Clone { volume: 0, snapshot: 0 };
const REPLACE: Step = Step::Replace { store: 3 };

fn write(volume: usize, first: u64, count: u64) -> Step {
    Step::Write { volume, first, count, zero: false }
}

/// Returns a `Lab` that has run the steps `first`, then created, filled and snapshotted a volume, then run `steps`.
fn lab_after(first: &[Step], steps: &[Step]) -> Lab {
    let mut lab = Lab::new(0);
    lab.do_steps(first);
    lab.do_steps(&[Step::Create, write(0, 0, BLOCKS), Step::Snapshot { volume: 0 }]);
    lab.do_steps(steps);
    lab
}

fn blocks_after(steps: &[Step]) -> u64 {
    lab_after(&[], steps).blocks_at_the_end()
}

#[test]
fn clones_share_with_their_origin_on_a_new_disk() {
    let of_clone = [write(1, 0, 2), Step::Snapshot { volume: 1 }, Step::Clone { volume: 1, snapshot: 0 }];
    let steps = [&[CLONE, CLONE][..], &of_clone, &[write(3, 5, 1), REPLACE]].concat();
    assert_eq!(blocks_after(&steps), BLOCKS + 3);
    assert!(Rule::ResyncKeepsSharing.taken_out(|| blocks_after(&steps)) >= 4 * BLOCKS);
}

#[test]
fn clones_that_were_made_while_a_host_was_away_share_there_too() {
    assert_eq!(lab_after(&[Step::Stop { store: 3 }], &[CLONE, CLONE]).blocks_at_the_end(), BLOCKS);
}

#[test]
fn clones_share_when_the_snapshot_or_the_origin_is_deleted() {
    let forget = Step::Forget { volume: 0, snapshot: 0 };
    assert_eq!(blocks_after(&[CLONE, CLONE, forget, write(0, 0, 2), REPLACE]), BLOCKS + 2 * 2);
    let delete = Step::Delete { volume: 0 };
    assert_eq!(blocks_after(&[CLONE, CLONE, CLONE, delete, write(2, 0, 3), REPLACE]), BLOCKS + 3);
}

#[test]
fn a_clone_that_went_back_to_a_deleted_snapshot_still_shares() {
    let (volume, snapshot) = (1, 0);
    let revert =
        [Step::Snapshot { volume }, Step::Revert { volume, snapshot }, Step::Forget { volume, snapshot }];
    assert_eq!(blocks_after(&[&[CLONE][..], &revert, &[REPLACE]].concat()), BLOCKS);
}

#[test]
fn a_clone_does_not_start_on_a_descendant_that_lies_on_its_former_layers() {
    let (snapshot, delete) = (Step::Snapshot { volume: 0 }, Step::Delete { volume: 0 });
    let descendant = [snapshot, write(0, 17, 1), snapshot, Step::Clone { volume: 0, snapshot: 1 }];
    let remake = Step::Remake { volume: 0, store: 3 };
    let blocks = blocks_after(&[&[CLONE, delete][..], &descendant, &[remake]].concat());
    assert_eq!(blocks, 2 * BLOCKS + 1, "it gets a full copy");
}

#[test]
fn a_clone_waits_for_its_origin_and_not_for_ever() {
    let mut lab = lab_after(&[], &[CLONE, Step::Close { volume: 0 }, REPLACE]);
    let clone = *lab.origins.keys().next().unwrap();
    lab.wait(WAIT_TIMEOUT);
    let stalled = lab.volumes[&clone].owner.faults().stalled;
    assert_eq!(stalled.iter().map(|it| it.obstacle).collect::<Vec<_>>(), [ResyncObstacle::AwaitsOrigin]);
    lab.wait(Duration::from_secs(30));
    assert!(lab.is_in_sync(clone, StoreId(3)));
    assert_eq!(lab.blocks_at_the_end(), 2 * BLOCKS);
}
