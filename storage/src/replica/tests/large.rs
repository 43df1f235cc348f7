//! Tests that the steps for which all guests of a disk wait do not grow with a volume's block map.

use super::*;
use crate::types::Bookmark;

const ALL: std::ops::Range<BlockIndex> = BlockIndex(0)..BlockIndex(1 << 30);

/// Length of a write that changes its leaf page instead of the journal.
const RUN: u32 = 13;

fn store() -> Store {
    Store::on(RamDisk::with_segments(4096))
}

fn write_leaves(store: &mut Store, leaves: u64, blocks: u32) {
    (1..=leaves).for_each(|leaf| store.write(VOLUME, leaf * LEAF_BLOCKS, blocks, Some(7)));
}

fn last_write(store: &Store) -> Tail {
    Tail { epoch: EPOCH, sequence: Sequence(store.sequences[&VOLUME]) }
}

fn restart(store: &mut Store) {
    store.engine.checkpoint().unwrap();
    store.reopen();
}

/// Starts the resync of a replica whose write to block 1 is divergent.
fn diverge(store: &mut Store) {
    store.write(VOLUME, 0, 1, Some(1));
    let cut = last_write(store);
    store.write(VOLUME, 1, 1, Some(2));
    store.op(VOLUME, OpKind::Truncate { cut });
    store.op(VOLUME, OpKind::Begin { last: last_write(store) });
}

fn voids(store: &Store) -> Vec<BlockIndex> {
    store.engine.reader().voided(VOLUME, ALL, 9).unwrap()
}

#[test]
fn resuming_and_completing_a_resync_read_only_the_leaves_with_void_blocks() {
    let [small, large] = [25, 250].map(|leaves| {
        let mut store = store();
        diverge(&mut store);
        write_leaves(&mut store, leaves, RUN);
        let upto = last_write(&store);
        let bookmark = Bookmark { cursor: BlockIndex(1), upto };
        store.op(VOLUME, OpKind::Bookmark { bookmark, written: upto.sequence });
        restart(&mut store);
        store.serial_reads(|store| {
            store.op(VOLUME, OpKind::Resume { upto });
            assert_eq!(voids(store), [BlockIndex(1)]);
            store.op(VOLUME, OpKind::Complete { tail: upto });
            assert_eq!([0, 1].map(|block| store.read(VOLUME, block)), [Some(1), None]);
        })
    });
    assert_eq!(large, small);
}

#[test]
fn a_resync_that_starts_over_at_a_snapshot_does_not_walk_what_it_had_copied() {
    let [small, large] = [25, 250].map(|leaves| {
        let mut store = store();
        store.write(VOLUME, LEAF_BLOCKS, 1, Some(1));
        let cut = store.operate(VOLUME, snapshot(1));
        store.op(VOLUME, OpKind::Truncate { cut });
        write_leaves(&mut store, leaves, RUN);
        restart(&mut store);
        let reads = store.serial_reads(|store| store.op(VOLUME, OpKind::Truncate { cut }));
        store.op(VOLUME, OpKind::Complete { tail: cut });
        store.reopen();
        store.settle();
        assert_eq!([1, 2].map(|leaf| store.read(VOLUME, leaf * LEAF_BLOCKS)), [Some(1), None]);
        assert_eq!(store.engine.reader().used_bytes()[&VOLUME], BLOCK_BYTES as u64);
        reads
    });
    assert_eq!(large, small);
}

#[test]
fn a_restart_reads_journals_headers_and_map_pages_in_parallel() {
    let [small, large] = [100, 1000].map(|leaves| {
        let mut store = store();
        write_leaves(&mut store, leaves, RUN);
        store.engine.checkpoint().unwrap();
        (1..=leaves).for_each(|leaf| store.write(VOLUME, leaf * LEAF_BLOCKS + 1, 10, Some(8)));
        store.engine.checkpoint().unwrap();
        write_leaves(&mut store, leaves, 1);
        let reads = store.serial_reads(Store::reopen);
        assert_eq!([0, 1].map(|block| store.read(VOLUME, leaves * LEAF_BLOCKS + block)), [Some(7), Some(8)]);
        reads
    });
    assert!(small < 30 && large < 30, "{small} and {large} reads");
}

#[test]
fn void_blocks_are_found_after_a_restart_an_upgrade_and_a_merge() {
    let restarted = |mut store: Store| {
        diverge(&mut store);
        restart(&mut store);
        store.engine.upgrade_format().unwrap();
        restart(&mut store);
        voids(&store).len()
    };
    let merged = |mut store: Store| {
        store.operate(VOLUME, snapshot(1));
        diverge(&mut store);
        store.op(VOLUME, OpKind::Forget { snapshot: SnapshotId(1) });
        store.settle();
        voids(&store).len()
    };
    let found = || [restarted(store()), restarted(Store::at_level_6(RamDisk::default())), merged(store())];
    assert_eq!((found(), Rule::VoidsStayIndexed.taken_out(found)), ([1; 3], [0; 3]));
}
