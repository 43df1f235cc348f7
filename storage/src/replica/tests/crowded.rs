//! Tests that the work of a store does not grow with its volumes and snapshots.

use super::*;
use crate::log::Disk;

/// Writes blocks of which a third stays live, with a snapshot after each of `layers` rounds.
fn layered(mut store: Store, layers: u64) -> Store {
    for layer in 1..=layers {
        (0..3).for_each(|_| store.write(VOLUME, layer * 8, 8, Some(layer as u8)));
        store.operate(VOLUME, snapshot(layer));
    }
    store
}

/// Makes garbage until the first segments should have been collected, and returns whether they were.
fn frees_first_segments(store: &mut Store) -> bool {
    (0..3000).for_each(|index| store.write(VOLUME, 10_000 + 2 * index, 20, Some(9)));
    store.disk.list().unwrap()[0] > SegmentId(2)
}

#[test]
fn a_block_is_looked_up_in_one_of_a_hundred_layers_also_after_a_restart() {
    let mut store = layered(Store::new(), 100);
    store.engine.checkpoint().unwrap();
    store.reopen();
    let layers = store.engine.reader().look(|catalog| {
        catalog.layers.of(VOLUME).filter(|tree| catalog.maps.held.may_have(*tree, Sequence(201))).count()
    });
    assert_eq!(layers, 1);
}

#[test]
fn merged_layers_and_those_of_an_older_checkpoint_are_collected() {
    let is_collected = |store: Store| {
        let mut store = layered(store, 10);
        store.engine.checkpoint().unwrap();
        store.reopen();
        store.engine.upgrade_format().unwrap();
        (1..10).for_each(|layer| _ = store.operate(VOLUME, delete(layer)));
        let is_freed = frees_first_segments(&mut store);
        assert!((1..=10).all(|layer| store.read(VOLUME, layer * 8) == Some(layer as u8)));
        is_freed
    };
    assert!(is_collected(Store::new()) && is_collected(Store::at_level_6(RamDisk::default())));
    assert!(!Rule::RangeFollowsMerge.taken_out(|| is_collected(Store::new())));
}

#[test]
fn the_recent_writes_in_a_checkpoint_do_not_grow_with_the_volumes() {
    let checkpoint_bytes = |volumes: u64| {
        let mut store = Store::on(RamDisk::with_segments(1024));
        (1..=volumes).for_each(|id| (0..256).for_each(|_| store.write(VolumeId(id), 0, 1, None)));
        store.engine.checkpoint().unwrap();
        store.folder.path().join("checkpoint").metadata().unwrap().len()
    };
    assert!(checkpoint_bytes(96) < checkpoint_bytes(32) * 3 / 2);
}

#[test]
fn checkpoints_do_not_end_the_release_of_blocks_that_a_clone_has_overwritten() {
    let (mut store, clone) = (Store::new(), VolumeId(2));
    (0..100).for_each(|leaf| store.write(VOLUME, leaf * LEAF_BLOCKS, 1, Some(1)));
    let at = store.operate(VOLUME, snapshot(1));
    store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(1), at });
    (0..100).for_each(|leaf| store.write(clone, leaf * LEAF_BLOCKS, 1, Some(2)));
    store.engine.delete(VOLUME, (), &mut |(), _| {}).unwrap();
    for _ in 0..30 {
        store.engine.commit(&mut |(), _| {}).unwrap();
        store.engine.checkpoint().unwrap();
    }
    assert_eq!(store.engine.reader().used_bytes()[&clone], 100 * BLOCK_BYTES as u64);
}
