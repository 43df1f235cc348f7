//! Tests of the journals of block maps.

use crate::log::Disk;
use crate::replica::testing::{RamDisk, Store};
use crate::safety::Rule;
use std::sync::atomic::Ordering;
use types::VolumeId;
use types::limits::BLOCK_BYTES;

const VOLUME: VolumeId = VolumeId(1);

fn write_and_checkpoint(store: &mut Store, first: u64, count: u32, fill: u8) {
    store.write(VOLUME, first, count, Some(fill));
    store.engine.checkpoint().unwrap();
}

#[test]
fn scattered_writes_share_journal_pages_only_at_level_7() {
    let checkpoint_blocks = |mut store: Store| {
        (0..400).for_each(|leaf| store.write(VOLUME, leaf * 1000, 1, Some(1)));
        let before = store.disk.written.load(Ordering::Relaxed);
        store.engine.checkpoint().unwrap();
        let written = store.disk.written.load(Ordering::Relaxed) - before;
        store.reopen();
        assert!((0..400).all(|leaf| store.read(VOLUME, leaf * 1000) == Some(1)));
        (std::fs::read(store.folder.path().join("checkpoint")).unwrap()[0], written / BLOCK_BYTES as u64)
    };
    assert!(matches!(checkpoint_blocks(Store::at_level_6(RamDisk::with_segments(2048))), (2, 400..)));
    assert!(matches!(checkpoint_blocks(Store::on(RamDisk::with_segments(2048))), (3, ..20)));
}

#[test]
fn an_absorbed_delta_does_not_return_after_a_restart() {
    let content = || {
        let mut store = Store::new();
        write_and_checkpoint(&mut store, 500, 1, 1);
        write_and_checkpoint(&mut store, 7, 1, 1);
        write_and_checkpoint(&mut store, 0, 40, 2);
        store.reopen();
        store.read(VOLUME, 7)
    };
    assert_eq!((content(), Rule::AbsorbedDeltasEnd.taken_out(content)), (Some(2), Some(1)));
}

#[test]
fn compaction_bounds_a_journal_and_keeps_its_old_deltas() {
    let content = || {
        let mut store = Store::new();
        write_and_checkpoint(&mut store, 500, 1, 1);
        for fill in 0..60 {
            (0..3).for_each(|_| store.write(VOLUME, 7, 1, Some(fill)));
            store.engine.checkpoint().unwrap();
        }
        store.reopen();
        let (_, pages) = store.engine.reader().look(|catalog| catalog.maps.journal_pages().next()).unwrap();
        assert!(pages.count() < 10);
        store.read(VOLUME, 500)
    };
    assert_eq!((content(), Rule::CompactionKeepsDeltas.taken_out(content)), (Some(1), None));
}

#[test]
fn a_damaged_journal_invalidates_only_its_replica_and_leaks_no_space() {
    let damaged = || {
        let (mut store, block) = (Store::new(), 0x00ab_cdef);
        store.write(VolumeId(2), 0, 1, Some(3));
        write_and_checkpoint(&mut store, 0, 40, 1);
        write_and_checkpoint(&mut store, block, 1, 2);
        for segment in store.disk.list().unwrap() {
            store.disk.tamper(segment, |bytes| {
                let pages =
                    bytes.chunks_mut(BLOCK_BYTES).filter(|page| page[256..264] == (block + 1).to_le_bytes());
                pages.for_each(|page| page[300] ^= 1);
            });
        }
        store.reopen();
        store
    };
    let mut store = damaged();
    assert!(store.attach(VOLUME).incomplete && !store.attach(VolumeId(2)).incomplete);
    assert_eq!(store.read(VolumeId(2), 0), Some(3));
    assert!(store.engine.live_bytes() < 10 * BLOCK_BYTES as u64);
    assert!(!Rule::JournalIsWhole.taken_out(damaged).attach(VOLUME).incomplete);
}
