//! Tests that tombstones are stored only where they hide older data or where a resync needs to see the discard.

use super::{VOLUME, delete, snapshot};
use crate::hashed::HashedBlocks;
use crate::limits::ZERO_BLOCKS_MAX;
use crate::replica::op::{CopiedRun, OpKind};
use crate::replica::testing::{EPOCH, Store};
use crate::replica::{BlockVersion, Changes};
use crate::types::{Tail, View, VolumeOp};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, SnapshotId, VolumeId};

/// Returns the blocks that a resync would copy to a replica that is complete up to sequence `after`.
fn changed(store: &Store, volume: VolumeId, after: u64) -> Vec<u64> {
    let (written, range) = (Sequence(after + 1)..=Sequence::MAX, BlockIndex(0)..BlockIndex(1 << 30));
    let changes = Changes { view: View::Live, since: None, written, range, limit: 1000 };
    store.engine.reader().changed(volume, &changes).unwrap().into_iter().map(|block| block.0).collect()
}

fn discard_gibibyte(store: &mut Store, volume: VolumeId) {
    for first in (0..1 << 18).step_by(ZERO_BLOCKS_MAX as usize) {
        store.write(volume, first, ZERO_BLOCKS_MAX, None);
    }
}

#[test]
fn a_discard_of_unwritten_space_makes_no_page_also_at_replay() {
    let mut store = Store::new();
    discard_gibibyte(&mut store, VOLUME);
    for _ in 0..2 {
        assert_eq!(store.engine.reader().look(|catalog| catalog.maps.pages()), 0);
        assert_eq!(store.attach(VOLUME).session.epoch, EPOCH);
        assert_eq!(store.engine.reader().position(VOLUME).0.tail().sequence, Sequence(64));
        store.reopen();
    }
}

#[test]
fn a_discard_hides_exactly_the_data_of_snapshots_and_origins() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    store.write(VOLUME, 126, 4, Some(1));
    store.operate(VOLUME, snapshot(4));
    store.write(VOLUME, 9_000, 1, Some(2));
    let at = store.operate(VOLUME, snapshot(5));
    store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at });
    store.engine.checkpoint().unwrap();
    let written = [126, 127, 128, 129, 9_000];
    for (volume, before) in [(clone, 1), (VOLUME, at.sequence.0)] {
        store.engine.reader().forget_map_pages();
        discard_gibibyte(&mut store, volume);
        assert_eq!(changed(&store, volume, before), written);
        let last = store.sequences[&volume];
        discard_gibibyte(&mut store, volume);
        assert_eq!(changed(&store, volume, last), [0; 0], "a tombstone is not renewed");
    }
    assert_eq!(written.map(|block| store.read_snapshot(VOLUME, 5, block)), [1, 1, 1, 1, 2].map(Some));
    store.operate(VOLUME, delete(4));
    store.operate(VOLUME, delete(5));
    for _ in 0..2 {
        store.settle();
        for volume in [VOLUME, clone] {
            assert_eq!(written.map(|block| store.read(volume, block)), [None; 5]);
        }
        store.reopen();
    }
}

#[test]
fn a_discard_during_a_resync_hides_a_late_copy_and_is_passed_on() {
    let mut store = Store::new();
    let last = Tail { epoch: EPOCH, sequence: Sequence(9) };
    store.op(VOLUME, OpKind::Truncate { cut: Tail::default() });
    store.op(VOLUME, OpKind::Begin { last });
    store.sequences.insert(VOLUME, 9);
    store.write(VOLUME, 3, 2, None);
    let (first, version) = (BlockIndex(3), BlockVersion { epoch: EPOCH, sequence: Sequence(5) });
    let content = Some(HashedBlocks::new(VOLUME, first, vec![7; BLOCK_BYTES].into()));
    store.op(VOLUME, OpKind::Copy { runs: vec![CopiedRun { first, count: 1, version, content }] });
    store.op(VOLUME, OpKind::Complete { tail: last });
    for _ in 0..2 {
        assert_eq!(store.read(VOLUME, 3), None);
        // Block 4 was discarded and never copied by the resync. It still needs a tombstone, because a third replica may
        // hold its old data.
        assert_eq!(changed(&store, VOLUME, 9), [3, 4]);
        store.reopen();
    }
}
