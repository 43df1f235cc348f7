//! Tests that garbage collection frees space without changing any data, for any sequence of writes and restarts.

use super::super::op::OpKind;
use super::super::testing::{EPOCH, RamDisk, SEGMENT_BLOCKS, Store};
use super::Victim;
use crate::limits::WINDOW_BYTES;
use crate::log::{Disk, SegmentId};
use crate::safety::Rule;
use crate::types::Tail;
use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, VolumeId};

/// Number of eight-block writes in the test; enough to overflow a volume's window of recent writes several times.
const ROUNDS: u64 = 2_000;

/// Maximum number of log segments that the test allows: twice what the recent writes and the block map take, plus the
/// current segment and those awaiting a checkpoint.
const SEGMENTS_MAX: usize = 2 * (WINDOW_BYTES / BLOCK_BYTES + 100) / SEGMENT_BLOCKS + 24;

fn run_until_idle(store: &mut Store) {
    let mut steps = 0..10_000;
    while store.engine.is_busy() {
        steps.next().expect("the store becomes idle");
        store.engine.commit(&mut |(), _| {}).unwrap();
    }
}

#[test]
fn a_block_that_is_never_written_again_does_not_keep_its_segment() {
    let (cold, hot) = (VolumeId(1), VolumeId(2));
    let mut store = Store::new();
    store.write(cold, 7, 1, Some(77));
    store.write(cold, 9, 3, None);
    for round in 0..ROUNDS {
        store.write(hot, round % 10, 8, Some(round as u8));
        assert!(store.segments() <= SEGMENTS_MAX, "{} segments in round {round}", store.segments());
    }
    assert!(store.disk.list().unwrap()[0] > SegmentId(1));
    for _ in 0..2 {
        assert_eq!(
            (store.read(cold, 7), store.read(cold, 9), store.read(hot, 9)),
            (Some(77), None, Some(((ROUNDS - 1) % 256) as u8))
        );
        let (replica, _) = store.engine.reader().position(cold);
        assert_eq!(replica.tail(), Tail { epoch: EPOCH, sequence: Sequence(2) });
        store.reopen();
    }
    store.write(cold, 8, 1, Some(78));
    assert_eq!(store.read(cold, 8), Some(78));
}

#[test]
fn a_segment_that_was_cleaned_stays_until_a_checkpoint_is_behind_it() {
    let is_whole_after_a_restart = || {
        let volume = VolumeId(1);
        let mut store = Store::new();
        store.write(volume, 0, 8, Some(1));
        store.engine.checkpoint().unwrap();
        let checkpointed = store.engine.log.segment().unwrap();
        // Write too few segments to trigger garbage collection or another checkpoint.
        while store.engine.log.segment().unwrap().0 < checkpointed.0 + 3 {
            store.write(volume, 0, 8, Some(2));
        }
        let segment = SegmentId(checkpointed.0 + 1);
        store.engine.gc.begin(Some(Victim { segment, gain: 100 }));
        store.settle();
        assert!(!store.engine.is_collecting(), "it has come to its end");
        assert_eq!(store.engine.checkpointed_at, Some(checkpointed));
        store.reopen();
        !store.attach(volume).incomplete
    };
    assert!(is_whole_after_a_restart());
    assert!(!Rule::SegmentAwaitsCheckpoint.taken_out(is_whole_after_a_restart), "a part of the log is gone");
}

#[test]
fn the_end_of_a_resync_is_not_forgotten() {
    let (resynced, hot) = (VolumeId(1), VolumeId(2));
    let mut store = Store::new();
    store.write(resynced, 1, 1, Some(1));
    let tail = Tail { epoch: EPOCH, sequence: Sequence(50) };
    store.op(resynced, OpKind::Truncate { cut: Tail::default() });
    store.op(resynced, OpKind::Complete { tail });
    (0..ROUNDS).for_each(|round| store.write(hot, 0, 8, Some(round as u8)));
    assert!(store.segments() <= SEGMENTS_MAX);
    store.reopen();
    let (replica, _) = store.engine.reader().position(resynced);
    assert_eq!((replica.tail(), replica.is_incomplete()), (tail, false));
}

#[test]
fn what_an_unfinished_resync_needs_stays() {
    let (syncing, hot) = (VolumeId(1), VolumeId(2));
    let mut store = Store::new();
    store.write(syncing, 2, 1, Some(1));
    store.write(syncing, 1, 1, Some(1));
    let cut = Tail { epoch: EPOCH, sequence: Sequence(1) };
    store.op(syncing, OpKind::Truncate { cut });
    (0..ROUNDS).for_each(|round| store.write(hot, 0, 8, Some(round as u8)));
    store.reopen();
    let (replica, _) = store.engine.reader().position(syncing);
    assert!(replica.is_incomplete(), "a replica that lacks blocks would count as whole");
    assert_eq!(
        store.engine.reader().voided(syncing, BlockIndex(0)..BlockIndex(9), 9).unwrap(),
        [BlockIndex(1)]
    );
    store.op(syncing, OpKind::Complete { tail: Tail { epoch: EPOCH, sequence: Sequence(1) } });
    (0..ROUNDS).for_each(|round| store.write(hot, 0, 8, Some(round as u8)));
    assert!(store.segments() <= SEGMENTS_MAX, "{} segments after its end", store.segments());
}

#[test]
fn a_damaged_block_is_kept_for_repair_and_stops_nothing_else() {
    let (cold, hot) = (VolumeId(1), VolumeId(2));
    let mut store = Store::new();
    store.write(cold, 7, 1, Some(77));
    let first = store.disk.list().unwrap()[0];
    assert_eq!(store.disk.damage(&[77; BLOCK_BYTES]), 1);
    (0..ROUNDS).for_each(|round| store.write(hot, 0, 8, Some(round as u8)));
    assert_eq!(store.read(hot, 0), Some(((ROUNDS - 1) % 256) as u8));
    assert_eq!(store.disk.list().unwrap()[0], first);
}

#[test]
fn a_burst_defers_collection_only_on_a_mostly_empty_disk() {
    // Returns the bytes that the disk takes during random overwrites, and the segments in use at their end.
    let overwrite = |is_deferred, capacity| {
        let (mut store, mut random) = (Store::new(), blake3::Hasher::new().finalize_xof());
        store.disk.segments_max.store(capacity, Ordering::Relaxed);
        store.engine.gc.is_deferred = is_deferred;
        for _ in 0..ROUNDS {
            let mut place = [0];
            random.fill(&mut place);
            store.write(VolumeId(1), 16 * u64::from(place[0]), 16, Some(1));
        }
        (store.disk.written.load(Ordering::Relaxed), store.engine.segments_in_use())
    };
    let (eager, deferred) = (overwrite(false, 1000), overwrite(true, 1000));
    assert!(deferred.0 < eager.0 / 10 * 9 && deferred.1 < eager.1 * 16 / 10, "{eager:?}, {deferred:?}");
    assert_eq!(overwrite(true, 80), overwrite(false, 80));
}

#[test]
fn a_restart_after_a_burst_collects_its_garbage_in_bounded_work() {
    let mut store = Store::new();
    store.engine.gc.is_deferred = true;
    // Each write replaces 60 % of the previous one, so no segment becomes free by itself.
    for index in 0..600 {
        store.write(VolumeId(1), 8 * index, 20, Some(1));
    }
    let log_percent = |store: &Store| {
        let log_bytes = store.engine.segments_in_use() * SEGMENT_BLOCKS * BLOCK_BYTES;
        100 * log_bytes as u64 / store.engine.live_bytes()
    };
    assert!(log_percent(&store) > 230, "{}", log_percent(&store));
    store.reopen();
    run_until_idle(&mut store);
    assert!(log_percent(&store) < 210, "{}", log_percent(&store));
}

#[test]
fn an_idle_store_gives_up_its_garbage_when_other_files_need_the_space() {
    // In smaller segments, each victim's checkpoint would take the space that it frees.
    let disk = || RamDisk::with_segments(1024);
    gives_up_segments(Store::at_level_6(disk()), 3);
    gives_up_segments(Store::on(disk()), 2);
}

fn gives_up_segments(mut store: Store, count: usize) {
    (0..3000).for_each(|index| store.write(VolumeId(1), 16 * index, 20, Some(1)));
    store.settle();
    let before = store.segments();
    store.disk.segments_max.store(before as u64 + 3, Ordering::Relaxed);
    assert!(store.engine.reader().usage().unwrap().needs_watching());
    store.engine.check_space();
    store.engine.commit(&mut |(), _| {}).unwrap();
    run_until_idle(&mut store);
    assert!(
        store.segments() + count <= before && !store.engine.is_full(),
        "{} of {before}",
        store.segments()
    );
}

/// Each volume has a full window of recent writes. Together they are as large as the garbage that the disk has room for.
#[test]
fn recent_writes_of_many_volumes_do_not_fill_the_disk() {
    const VOLUMES: u64 = 14;
    const WRITES_PER_VOLUME: u64 = 22;
    const WRITE_BLOCKS: u32 = 64;
    // Recent writes are first mostly live data, and then mostly overwritten.
    for hot_writes in [WRITES_PER_VOLUME, 1] {
        let mut store = Store::on(RamDisk::with_segments(1024));
        store.disk.segments_max.store(26, Ordering::Relaxed);
        let mut random = StdRng::seed_from_u64(1);
        let fill = (0..VOLUMES * WRITES_PER_VOLUME).map(|at| (at % VOLUMES, at / VOLUMES));
        let overwrites =
            (0..600).map(|_| (random.random_range(0..VOLUMES), random.random_range(0..hot_writes)));
        let mut expected = BTreeMap::new();
        for (round, (volume, at)) in fill.chain(overwrites).enumerate() {
            let (volume, first) = (VolumeId(volume + 1), at * u64::from(WRITE_BLOCKS));
            store.write(volume, first, WRITE_BLOCKS, Some(round as u8));
            expected.insert((volume, first), round as u8);
            assert!(!store.engine.is_full(), "full in round {round}, with {hot_writes} hot writes");
        }
        store.reopen();
        for ((volume, first), fill) in expected {
            assert_eq!(store.read(volume, first), Some(fill));
        }
    }
}

/// A full disk gets no writes that would replace the recent ones, so it must drop them while it is idle.
#[test]
fn full_disk_frees_the_recent_writes_of_many_volumes() {
    const VOLUMES: u64 = 32;
    const WRITES_PER_VOLUME: u8 = 8;
    let mut store = Store::on(RamDisk::with_segments(1024));
    for round in 1..=WRITES_PER_VOLUME {
        (1..=VOLUMES).for_each(|volume| store.write(VolumeId(volume), 0, 64, Some(round)));
    }
    store.settle();
    let before = store.segments();
    store.disk.segments_max.store(before as u64 + 2, Ordering::Relaxed);
    store.engine.check_space();
    store.engine.watch_headroom();
    assert!(store.engine.is_full());
    store.engine.commit(&mut |(), _| {}).unwrap();
    run_until_idle(&mut store);
    assert!(!store.engine.is_full(), "{} of {before} segments remain", store.segments());
    store.reopen();
    (1..=VOLUMES).for_each(|volume| assert_eq!(store.read(VolumeId(volume), 63), Some(WRITES_PER_VOLUME)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn content_and_positions_survive(steps in proptest::collection::vec((0_u64..3, 0_u64..200, 1_u32..20, any::<u8>()), 100..600)) {
        let mut store = Store::new();
        let mut model: BTreeMap<(u64, u64), Option<u8>> = BTreeMap::new();
        for (volume, first, count, what) in steps {
            if what < 3 {
                store.reopen();
                continue;
            }
            let fill = (what >= 40).then_some(what);
            store.write(VolumeId(volume + 1), first, count, fill);
            model.extend((first..first + u64::from(count)).map(|block| ((volume, block), fill)));
        }
        let needed = model.values().filter(|fill| fill.is_some()).count();
        // Check the space bound: at most twice the segments needed for live data, tombstones and recent writes, plus an
        // allowance for the segments being written.
        prop_assert!(store.segments() <= 2 * (needed + model.len() + 3 * WINDOW_BYTES / BLOCK_BYTES) / SEGMENT_BLOCKS + 24, "{} segments for {needed}", store.segments());
        for _ in 0..2 {
            for ((volume, block), fill) in &model {
                prop_assert_eq!(store.read(VolumeId(volume + 1), *block), *fill);
            }
            for (volume, sequence) in &store.sequences {
                prop_assert_eq!(store.engine.reader().position(*volume).0.tail().sequence, Sequence(*sequence));
            }
            store.reopen();
        }
    }
}
