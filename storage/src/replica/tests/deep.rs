//! Tests of volumes with many layers: clones of clones, most of whose origins are deleted.

use super::{VOLUME, delete, snapshot};
use crate::map::{LEAF_BLOCKS, PAGE_BYTES, TreeId};
use crate::replica::merged::Precision;
use crate::replica::merging::Search;
use crate::replica::testing::{RamDisk, Store};
use crate::types::VolumeOp;
use std::collections::BTreeMap;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, SnapshotId, VolumeId};

/// The greatest clone depth that release 0.1 could read.
const GENERATIONS: u64 = 127;

/// Number of blocks in each volume, enough to span two leaves of the block map.
const BLOCKS: u64 = 200;

const BASE: u8 = 250;

/// Creates a chain of clones, each of which overwrites one block. Returns the last clone and its expected content.
fn generations(store: &mut Store, count: u64) -> (VolumeId, BTreeMap<u64, u8>) {
    store.write(VOLUME, 0, BLOCKS as u32, Some(BASE));
    let mut content: BTreeMap<u64, u8> = (0..BLOCKS).map(|block| (block, BASE)).collect();
    for generation in 1..=count {
        let (origin, clone) = (VolumeId(generation), VolumeId(generation + 1));
        let at = store.operate(origin, snapshot(generation));
        store.operate(clone, VolumeOp::Clone { origin, snapshot: SnapshotId(generation), at });
        let block = generation * 7 % BLOCKS;
        store.write(clone, block, 1, Some(generation as u8));
        content.insert(block, generation as u8);
    }
    (VolumeId(count + 1), content)
}

fn holds(store: &Store, volume: VolumeId, content: &BTreeMap<u64, u8>) {
    for (block, fill) in content {
        assert_eq!(store.read(volume, *block), Some(*fill), "block {block} of {volume}");
    }
    assert_eq!(store.read(volume, BLOCKS + 1), None);
}

/// Returns how many block maps are consulted to look up `block` in the volume's chain of layers.
fn maps_consulted(store: &Store, volume: VolumeId, block: u64) -> usize {
    let reader = store.engine.reader();
    reader.change(|catalog| {
        let (mut next, mut looks) = (Some(catalog.volumes[&volume].top), 0);
        while let Some(tree) = next {
            looks += usize::from(catalog.merged.of(tree).is_some());
            let tree = match catalog.search(reader.pages(), tree, BlockIndex(block), None).unwrap() {
                Search::Indexed { content: Some(_), .. } => return looks,
                Search::At(tree) | Search::Indexed { layer: tree, .. } => tree,
                Search::Below(tree) => {
                    next = catalog.layers.get(tree).unwrap().parent;
                    continue;
                }
            };
            looks += 1;
            if catalog.maps.get(reader.pages(), tree, BlockIndex(block)).unwrap().is_some() {
                return looks;
            }
            next = catalog.layers.get(tree).unwrap().parent;
        }
        looks
    })
}

fn most_looks(store: &Store, volume: VolumeId) -> usize {
    (0..=BLOCKS).map(|block| maps_consulted(store, volume, block)).max().unwrap()
}

fn settle(store: &mut Store) {
    for _ in 0..100 {
        if !store.engine.is_busy() {
            return;
        }
        store.settle();
    }
    panic!("there is always something to do");
}

fn live(store: &Store) -> u64 {
    store.engine.reader().look(|catalog| catalog.maps.live_total())
}

#[test]
fn a_clone_at_depth_127_is_read_through_a_few_maps_and_takes_snapshots() {
    let mut store = Store::on(RamDisk::with_segments(1024));
    let (last, mut content) = generations(&mut store, GENERATIONS);
    holds(&store, last, &content);
    for round in 0..3_u8 {
        settle(&mut store);
        assert!(most_looks(&store, last) <= 4, "{} maps", most_looks(&store, last));
        holds(&store, last, &content);
        // A read of a clone in the middle of the chain also consults at most four block maps.
        let middle = VolumeId(GENERATIONS / 2);
        assert!(most_looks(&store, middle) <= 4, "{} maps", most_looks(&store, middle));
        assert_eq!(store.read(middle, 7 * (GENERATIONS / 2 + 1) % BLOCKS), Some(BASE), "of a later one");
        store.operate(last, snapshot(1_000 + u64::from(round)));
        store.write(last, 3, 2, Some(200 + round));
        content.extend([(3, 200 + round), (4, 200 + round)]);
        if round == 1 {
            // A restart drops the merged maps, which must then be rebuilt.
            store.engine.checkpoint().unwrap();
            store.reopen();
            assert!(most_looks(&store, last) > 60);
            holds(&store, last, &content);
        }
    }
    assert_eq!(store.read_snapshot(last, 1_001, 3), Some(200));
    assert_eq!(store.read_snapshot(last, 1_002, 3), Some(201));
}

#[test]
fn clones_share_one_merged_map_and_nothing_of_it_is_left_behind() {
    let mut store = Store::on(RamDisk::with_segments(1024));
    let (last, content) = generations(&mut store, 40);
    let at = store.operate(last, snapshot(5_000));
    settle(&mut store);
    store.engine.checkpoint().unwrap();
    settle(&mut store);
    let before = live(&store);
    let clones: Vec<VolumeId> = (100..200).map(VolumeId).collect();
    for clone in &clones {
        store.operate(*clone, VolumeOp::Clone { origin: last, snapshot: SnapshotId(5_000), at });
    }
    settle(&mut store);
    store.engine.checkpoint().unwrap();
    assert!(live(&store) < before + 100, "{} blocks and pages more", live(&store) - before);
    for clone in clones.iter().step_by(33) {
        assert!(most_looks(&store, *clone) <= 4);
        holds(&store, *clone, &content);
    }
    // Reopen the store before deleting the volumes, to check that the checkpoint's live block counts exclude the pages
    // of merged maps.
    store.reopen();
    for volume in (1..=41).map(VolumeId).chain(clones) {
        store.engine.delete(volume, (), &mut |(), _| {}).unwrap();
    }
    settle(&mut store);
    assert_eq!(live(&store), 0);
}

#[test]
fn a_clone_keeps_what_it_shows_of_deleted_origins_and_counts_it() {
    let mut store = Store::on(RamDisk::with_segments(1024));
    let (last, mut content) = generations(&mut store, 20);
    let used = |store: &Store| -> BTreeMap<u64, u64> {
        let used = store.engine.reader().used_bytes().into_iter();
        used.map(|(id, bytes)| (id.0, bytes / BLOCK_BYTES as u64)).collect()
    };
    assert_eq!(used(&store)[&1], BLOCKS);
    assert_eq!(used(&store)[&last.0], 1, "its own block");
    for origin in (1..last.0).map(VolumeId) {
        store.engine.delete(origin, (), &mut |(), _| {}).unwrap();
    }
    settle(&mut store);
    // Each of the 20 generations of clones overwrote one block. With the origins deleted, the overwritten versions are
    // freed, so each block counts once towards the last clone's used space.
    assert_eq!(used(&store), BTreeMap::from([(last.0, BLOCKS)]));
    holds(&store, last, &content);
    // When the clone overwrites its inherited blocks, they are released, and layers that become empty are removed.
    for block in 0..BLOCKS {
        store.write(last, block, 1, Some(9));
        content.insert(block, 9);
    }
    store.engine.checkpoint().unwrap();
    settle(&mut store);
    assert_eq!(used(&store), BTreeMap::from([(last.0, BLOCKS)]));
    let layers = store.engine.reader().look(|catalog| catalog.layers.iter().count());
    assert_eq!(layers, 1, "a chain that lasts for ever");
    store.reopen();
    holds(&store, last, &content);
}

#[test]
fn what_two_clones_keep_of_a_deleted_volume_counts_for_the_older_one() {
    let (mut store, clones) = (Store::new(), [VolumeId(7), VolumeId(5)]);
    store.write(VOLUME, 0, 8, Some(1));
    let at = store.operate(VOLUME, snapshot(5));
    for clone in clones {
        store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at });
        store.write(clone, 0, 2, Some(2));
    }
    let used = |store: &Store| store.engine.reader().used_bytes().into_values().collect::<Vec<_>>();
    let blocks = |counts: &[u64]| counts.iter().map(|count| count * BLOCK_BYTES as u64).collect::<Vec<_>>();
    store.operate(VOLUME, delete(5));
    settle(&mut store);
    assert_eq!(used(&store), blocks(&[8, 2, 2]), "the origin still shows it");
    store.engine.delete(VOLUME, (), &mut |(), _| {}).unwrap();
    settle(&mut store);
    assert_eq!(used(&store), blocks(&[10, 2]));
    store.engine.delete(VolumeId(5), (), &mut |(), _| {}).unwrap();
    settle(&mut store);
    assert_eq!(used(&store), blocks(&[8]), "what it has overwritten is gone");
    assert_eq!([0, 1, 2, 7].map(|block| store.read(VolumeId(7), block)), [2, 2, 1, 1].map(Some));
}

#[test]
fn blocks_that_an_origin_has_overwritten_count_for_the_clone_that_keeps_them() {
    let (mut store, clone) = (Store::new(), VolumeId(7));
    store.write(VOLUME, 0, 8, Some(1));
    let at = store.operate(VOLUME, snapshot(5));
    store.operate(clone, VolumeOp::Clone { origin: VOLUME, snapshot: SnapshotId(5), at });
    // Three blocks are overwritten, and two are new.
    store.write(VOLUME, 5, 5, Some(2));
    let used = |store: &Store| {
        Vec::from_iter(
            store.engine.reader().used_bytes().into_values().map(|bytes| bytes / BLOCK_BYTES as u64),
        )
    };
    assert_eq!(used(&store), [13, 0], "the snapshot needs them too");
    store.operate(VOLUME, delete(5));
    settle(&mut store);
    assert_eq!(used(&store), [10, 3]);
    store.operate(VOLUME, snapshot(6));
    store.write(VOLUME, 0, 2, Some(3));
    assert_eq!(used(&store), [12, 3], "the new snapshot still reads what was overwritten after it");
    store.operate(VOLUME, delete(6));
    settle(&mut store);
    store.write(VOLUME, 2, 1, Some(4));
    assert_eq!(used(&store), [10, 6]);
}

#[test]
fn a_damaged_merged_map_is_made_anew_and_no_replica_is_lost() {
    let mut store = Store::on(RamDisk::with_segments(1024));
    let (last, content) = generations(&mut store, 20);
    settle(&mut store);
    store.engine.checkpoint().unwrap();
    let mut damaged = 0;
    for segment in store.engine.segments().clone() {
        store.disk.tamper(segment, |bytes| {
            for page in bytes.chunks_exact_mut(PAGE_BYTES).filter(|page| page.starts_with(b"pmp")) {
                let tree = TreeId(u64::from_le_bytes(page[8..16].try_into().unwrap()));
                if tree.is_merged() {
                    page[300] ^= 1;
                    damaged += 1;
                }
            }
        });
    }
    assert!(damaged > 0);
    store.engine.reader().change(|catalog| catalog.maps.forget_clean_pages());
    holds(&store, last, &content);
    assert!(!store.engine.reader().is_lost(last));
    settle(&mut store);
    assert!(most_looks(&store, last) <= 4);
    holds(&store, last, &content);
}

#[test]
fn a_snapshot_in_the_middle_of_many_goes_and_a_revert_brings_others_back() {
    let mut store = Store::new();
    let mut kept: BTreeMap<u64, BTreeMap<u64, u8>> = BTreeMap::new();
    let mut content: BTreeMap<u64, u8> = BTreeMap::new();
    for id in 1..=60 {
        for block in [id % 10, 10 + id % 3, 20 + id] {
            store.write(VOLUME, block, 1, Some(id as u8));
            content.insert(block, id as u8);
        }
        store.operate(VOLUME, snapshot(id));
        kept.insert(id, content.clone());
    }
    let check = |store: &Store, kept: &BTreeMap<u64, BTreeMap<u64, u8>>| {
        for (id, then) in kept {
            for block in 0..90 {
                let found = store.read_snapshot(VOLUME, *id, block);
                assert_eq!(found, then.get(&block).copied(), "block {block} of snapshot {id}");
            }
        }
    };
    settle(&mut store);
    check(&store, &kept);
    for (step, id) in [30, 29, 58, 60, 1, 31, 2].into_iter().enumerate() {
        store.operate(VOLUME, delete(id));
        kept.remove(&id);
        // Run a varying number of commits, each of which advances the layer merge, to check both partial and finished
        // merges.
        (0..step % 3).for_each(|_| store.engine.commit(&mut |(), _| {}).unwrap());
        check(&store, &kept);
    }
    settle(&mut store);
    store.operate(VOLUME, VolumeOp::Revert { snapshot: SnapshotId(40) });
    content = kept[&40].clone();
    for id in (41..60).filter(|id| kept.remove(id).is_some()) {
        store.operate(VOLUME, delete(id));
    }
    for id in 100..110 {
        store.write(VOLUME, id % 10, 1, Some(id as u8));
        content.insert(id % 10, id as u8);
        store.operate(VOLUME, snapshot(id));
        kept.insert(id, content.clone());
        check(&store, &kept);
    }
    settle(&mut store);
    check(&store, &kept);
    for block in 0..90 {
        assert_eq!(store.read(VOLUME, block), content.get(&block).copied());
    }
}

/// Garbage collection relocates blocks without updating merged maps. The first read of such a block detects the stale
/// address and corrects it for later reads.
#[test]
fn a_clone_reads_what_cleaning_has_moved_below_it() {
    let mut store = Store::on(RamDisk::with_segments(1024));
    let (last, content) = generations(&mut store, 20);
    settle(&mut store);
    let place = |store: &Store, precision| {
        let reader = store.engine.reader();
        let top = reader.look(|catalog| catalog.volumes[&last].top);
        reader
            .change(|catalog| catalog.resolve(reader.pages(), last, top, BlockIndex(1), precision))
            .unwrap()
            .content
    };
    let before = place(&store, Precision::Quick);
    // Fill many segments with mostly dead blocks of other volumes, so that garbage collection relocates the live ones.
    let (busy, kept) = (VolumeId(1_000), VolumeId(1_001));
    for round in 0..400_u64 {
        store.write(busy, round % 7 * 64, 64, Some(round as u8 | 1));
        if round % 16 == 0 {
            store.write(kept, round, 1, Some(1));
        }
    }
    for _ in 0..4 {
        store.engine.checkpoint().unwrap();
        store.settle();
    }
    assert_eq!(place(&store, Precision::Quick), before, "the merged map does not know yet");
    assert_ne!(place(&store, Precision::Exact), before, "nothing was moved");
    holds(&store, last, &content);
    assert_eq!(store.engine.reader().repairs().damaged, 0);
    let now = place(&store, Precision::Exact);
    assert_eq!(place(&store, Precision::Quick), now);
}

/// Tests reads during an incremental layer merge, when a merged map still lists the upper layer for blocks that have
/// already moved to the lower layer.
#[test]
fn layers_are_read_while_they_are_merged() {
    const LEAVES: u64 = 100;
    let mut store = Store::on(RamDisk::with_segments(1024));
    for id in 1..=6 {
        for leaf in 0..LEAVES {
            store.write(VOLUME, leaf * LEAF_BLOCKS + id, 1, Some(id as u8));
        }
        store.operate(VOLUME, snapshot(id));
    }
    settle(&mut store);
    store.operate(VOLUME, delete(3));
    let mut steps = 0;
    while store.engine.is_busy() {
        for (leaf, id) in (0..LEAVES).flat_map(|leaf| (1..=6).map(move |id| (leaf, id))) {
            let block = leaf * LEAF_BLOCKS + id;
            assert_eq!(store.read(VOLUME, block), Some(id as u8), "block {id} of leaf {leaf}, step {steps}");
            for kept in [1, 2, 4, 5, 6] {
                let then = (id <= kept).then_some(id as u8);
                assert_eq!(
                    store.read_snapshot(VOLUME, kept, block),
                    then,
                    "{id} of {leaf} in {kept}, step {steps}"
                );
            }
        }
        store.engine.commit(&mut |(), _| {}).unwrap();
        steps += 1;
    }
    assert!(steps > 4, "it was done at once");
}
