//! Space simulation of one store on a small disk. Volumes, snapshots and clones fill it, another program takes the
//! remaining space, and the daemon is killed or loses power at any fill level.
//!
//! Checks: every view holds the written data; discarding unwritten space changes no map; a checkpoint always fits; a
//! deletion is always admitted; background work terminates; a disk stays full only while most of it is live; and all
//! space is reclaimed once everything is deleted or discarded.
//!
//! `SPACE_SEED` sets the first seed, `SPACE_SEEDS` how many are run.

use super::contents::{block_of, content_of};
use super::disk::SimDisk;
use super::histories::{catch_panics, env_number};
use crate::hashed::HashedBlocks;
use crate::limits::ZERO_BLOCKS_MAX;
use crate::log::Disk;
use crate::log::disk::DiskUsage;
use crate::map::DELTA_BYTES_MAX;
use crate::replica::{Checkpoints, Engine, Op, OpCompletion, OpKind, Promises, Session};
use crate::safety::Rule;
use crate::types::{ReplicaHistory, Tail, View, VolumeOp};
use sim_core::random::Random;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

const EPOCH: Epoch = Epoch(1);

/// Number of writable blocks per volume; more than fit on the disk. Higher blocks are only discarded.
const BLOCKS: u64 = 8192;

const VOLUMES_MAX: usize = 4;

/// Number of segments that a real disk keeps in reserve in case another program fills its file system.
const RESERVE_SEGMENTS: u64 = 2;

/// Maximum number of commits without new writes that the store may take to finish its background work.
const IDLE_COMMITS_MAX: usize = 5_000;

const SEEDS: u64 = 8;

/// Maps the index of each block that holds data to the number of the write that last changed it.
type Blocks = BTreeMap<u64, u64>;

#[derive(Default)]
struct Volume {
    last: u64,
    live: Blocks,
    snapshots: BTreeMap<SnapshotId, (Tail, Blocks)>,
}

struct Run {
    random: Random,
    disk: SimDisk,
    /// Disk capacity in segments while no other simulated program uses space on the file system.
    capacity: u64,
    engine: Engine<()>,
    volumes: BTreeMap<VolumeId, Volume>,
    sessions: BTreeMap<VolumeId, Session>,
    /// Whether the store reported a full disk in its last response.
    is_full: bool,
    next: u64,
}

fn open(disk: &SimDisk) -> Engine<()> {
    Engine::open(Arc::new(disk.clone()), Promises::new(disk.clone()), Checkpoints::new(disk.clone())).unwrap()
}

impl Run {
    fn new(seed: u64) -> Self {
        let (mut random, disk) = (Random::new(seed), SimDisk::default());
        let capacity = random.range(7, 11);
        disk.set_capacity(capacity);
        let (engine, volumes, sessions) = (open(&disk), BTreeMap::new(), BTreeMap::new());
        Self { random, disk, capacity, engine, volumes, sessions, is_full: false, next: 0 }
    }

    fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn volume(&mut self, id: VolumeId) -> &mut Volume {
        self.volumes.entry(id).or_default()
    }

    fn submit(&mut self, volume: VolumeId, kind: OpKind) -> bool {
        self.submit_all(volume, [kind])
    }

    /// Submits and commits a batch of operations, and returns whether the store admitted it.
    fn submit_all(&mut self, volume: VolumeId, kinds: impl IntoIterator<Item = OpKind>) -> bool {
        let session = *self.sessions.entry(volume).or_insert_with(|| {
            self.engine
                .attach(volume, EPOCH, ReplicaHistory::Blank, &mut |(), _| {})
                .unwrap()
                .unwrap()
                .session
        });
        let mut answer = None;
        let mut tell = |(), completion| answer = Some(completion);
        for kind in kinds {
            self.engine.gather(Op { volume, session, kind, waiter: () }, &mut tell).unwrap();
        }
        self.engine.commit(&mut tell).unwrap();
        let Some(OpCompletion::Mark(mark)) = answer else { panic!("{volume} got the answer {answer:?}") };
        self.is_full = mark.full;
        mark.refused.is_none()
    }

    /// Submits an operation with the volume's next sequence number, and returns its position if the store admitted it.
    fn in_order(&mut self, id: VolumeId, kind: impl FnOnce(Tail) -> OpKind) -> Option<Tail> {
        let tail = Tail { epoch: EPOCH, sequence: Sequence(self.volume(id).last + 1) };
        self.submit(id, kind(tail)).then(|| {
            self.volume(id).last += 1;
            tail
        })
    }

    fn operate(&mut self, id: VolumeId, op: VolumeOp) -> Tail {
        self.in_order(id, |tail| OpKind::Op { tail, op }).unwrap_or_else(|| panic!("{op:?} is refused"))
    }

    fn write(&mut self, id: VolumeId, blocks: Range<u64>) -> bool {
        let (number, first) = (self.fresh(), BlockIndex(blocks.start));
        let data: Vec<u8> = blocks.clone().flat_map(|block| block_of(number, block)).collect();
        let (content, count) =
            (Some(HashedBlocks::new(id, first, data.into())), blocks.clone().count() as u32);
        let written = self.in_order(id, |tail| OpKind::Write { tail, first, count, content });
        if written.is_some() {
            self.volume(id).live.extend(blocks.map(|block| (block, number)));
        }
        written.is_some()
    }

    /// Writes 16 random blocks below `end` in one batch, for which the disk must have space.
    fn scatter(&mut self, id: VolumeId, end: u64) {
        let writes: [OpKind; 16] = std::array::from_fn(|_| {
            let (number, first) = (self.fresh(), BlockIndex(self.random.below(end)));
            let volume = self.volume(id);
            volume.last += 1;
            volume.live.insert(first.0, number);
            let content = Some(HashedBlocks::new(id, first, block_of(number, first.0).into()));
            OpKind::Write {
                tail: Tail { epoch: EPOCH, sequence: Sequence(volume.last) },
                first,
                count: 1,
                content,
            }
        });
        assert!(self.submit_all(id, writes) && !self.is_full, "the disk is full after {} writes", self.next);
    }

    fn discard(&mut self, id: VolumeId, blocks: Range<u64>) -> bool {
        let (first, count) = (BlockIndex(blocks.start), (blocks.end - blocks.start) as u32);
        let written = self.in_order(id, |tail| OpKind::Write { tail, first, count, content: None });
        if written.is_some() {
            self.volume(id).live.retain(|block, _| !blocks.contains(block));
        }
        written.is_some()
    }

    /// Interleaves writes to several volumes, so that their blocks share segments. Some writes are in flight when the
    /// disk becomes full.
    fn fill(&mut self) {
        let ids: Vec<VolumeId> = self.volumes.keys().copied().collect();
        let (longest, mut in_flight) = (*self.random.pick(&[3, 24, 96]), self.random.below(8));
        for _ in 0..self.random.range(20, 300) {
            let (id, count) = (*self.random.pick(&ids), self.random.range(1, longest));
            let first = self.random.below(BLOCKS - count);
            if !self.write(id, first..first + count) || (self.is_full && in_flight == 0) {
                return;
            }
            in_flight -= u64::from(self.is_full);
        }
    }

    fn discard_unwritten(&mut self, id: VolumeId) {
        for _ in 0..8 {
            let first = BLOCKS + self.random.below(1 << 30);
            self.discard(id, first..first + u64::from(ZERO_BLOCKS_MAX));
        }
        let end = self.engine.reader().inventory(id).unwrap().map_or(0, |copy| copy.end_bytes);
        assert!(end <= BLOCKS * 4096, "{id} has entries for unwritten space, up to byte {end}");
    }

    fn delete_snapshot(&mut self, id: VolumeId) -> bool {
        let Some((snapshot, _)) = self.volume(id).snapshots.pop_first() else { return false };
        self.operate(id, VolumeOp::DeleteSnapshot { snapshot });
        true
    }

    fn delete(&mut self, id: VolumeId) {
        self.engine
            .delete(id, (), &mut |(), completion| {
                assert!(matches!(completion, OpCompletion::Done(Ok(()))), "{completion:?}")
            })
            .unwrap();
        self.volumes.remove(&id);
    }

    fn restart(&mut self) {
        if self.random.percent(50) {
            for id in self.volumes.keys().copied().collect::<Vec<_>>() {
                assert!(self.submit(id, OpKind::Flush));
            }
            self.disk.cut_power(&mut self.random);
        }
        self.engine = open(&self.disk);
        self.sessions.clear();
    }

    fn segments(&self) -> u64 {
        Disk::list(&self.disk).unwrap().len() as u64
    }

    fn settle(&mut self) {
        for _ in 0..IDLE_COMMITS_MAX {
            self.engine.commit(&mut |(), _| {}).unwrap();
            if !self.engine.is_busy() {
                return;
            }
        }
        panic!("background work has no end");
    }

    fn step(&mut self) {
        let ids: Vec<VolumeId> = self.volumes.keys().copied().collect();
        let has_room = ids.len() < VOLUMES_MAX;
        let Some(id) = self.random.pick_any(&ids).filter(|_| !has_room || self.random.percent(85)) else {
            let id = VolumeId(self.fresh());
            self.volume(id);
            assert!(self.submit(id, OpKind::Flush));
            return;
        };
        match self.random.below(100) {
            0..35 => self.fill(),
            35..50 => {
                let (first, count) = (self.random.below(BLOCKS), self.random.range(1, 3000));
                self.discard(id, first..first + count);
            }
            50..57 => self.discard_unwritten(id),
            57..65 => {
                let snapshot = SnapshotId(self.fresh());
                let kept = (self.operate(id, VolumeOp::Snapshot { snapshot }), self.volume(id).live.clone());
                self.volume(id).snapshots.insert(snapshot, kept);
            }
            65..71 => drop(self.delete_snapshot(id)),
            71..75 if has_room => {
                let Some((&snapshot, (at, live))) = self.volumes[&id].snapshots.last_key_value() else {
                    return;
                };
                let (op, live) = (VolumeOp::Clone { origin: id, snapshot, at: *at }, live.clone());
                let clone = VolumeId(self.fresh());
                self.operate(clone, op);
                self.volume(clone).live = live;
            }
            75..79 => self.delete(id),
            79..87 => self.restart(),
            87..90 => {
                // Finish background work before shrinking the disk, because only an idle store has all of its reserve
                // segments free.
                self.settle();
                let left = (self.segments() + RESERVE_SEGMENTS).max(6);
                self.disk.set_capacity(left.min(self.capacity));
            }
            90..92 => self.disk.set_capacity(self.capacity),
            92..95 => {
                self.engine.checkpoint().unwrap();
                assert_eq!(self.engine.dirty_pages(), 0, "the checkpoint does not fit");
            }
            _ => self.settle(),
        }
    }

    fn check_blocks(&self, end: u64) {
        for (id, volume) in &self.volumes {
            let snapshots =
                volume.snapshots.iter().map(|(snapshot, (_, kept))| (View::Snapshot(*snapshot), kept));
            for (view, wanted) in snapshots.chain([(View::Live, &volume.live)]) {
                let read =
                    self.engine.reader().read(*id, EPOCH, view, BlockIndex(0)..BlockIndex(end)).unwrap();
                let data =
                    (0..).zip(read).filter_map(|(at, block)| Some((at, content_of(&block.unwrap().data?))));
                assert!(data.collect::<Blocks>() == *wanted, "{id} {view:?} differs from what was written");
            }
        }
    }

    /// Checks that a disk stays full only if garbage collection has little left to reclaim.
    fn check_collected(&mut self) {
        self.settle();
        let DiskUsage { used, capacity, .. } = self.disk.usage().unwrap();
        let segment = self.disk.segment_bytes();
        let (live, is_full) = (self.engine.live_bytes(), capacity - used < 2 * segment);
        assert!(
            !is_full || 2 * live + 2 * segment >= used,
            "the disk stays full: {live} of {used} bytes are live"
        );
    }

    /// Deletes or discards each volume in turn and checks that its space is reclaimed, while unrelated files still
    /// occupy the disk.
    fn finish(&mut self) {
        self.check_blocks(BLOCKS);
        let discards = self.random.percent(50);
        for id in self.volumes.keys().copied().collect::<Vec<_>>() {
            if self.random.percent(30) {
                self.restart();
            }
            while self.delete_snapshot(id) {}
            if discards {
                self.settle();
                for first in (0..BLOCKS).step_by(2048) {
                    assert!(self.discard(id, first..first + 2048), "a discard of {id} is refused");
                    self.settle();
                }
            } else {
                self.delete(id);
            }
            self.check_collected();
            self.check_blocks(BLOCKS);
        }
        for id in self.volumes.keys().copied().collect::<Vec<_>>() {
            self.delete(id);
        }
        self.settle();
        self.engine.checkpoint().unwrap();
        self.settle();
        assert_eq!((self.engine.live_bytes(), self.segments().max(1)), (0, 1), "space is not freed");
        let id = VolumeId(self.fresh());
        assert!(self.write(id, 0..8), "an empty store refuses a write");
    }
}

fn run(seed: u64) -> Result<(), String> {
    catch_panics(|| {
        let mut run = Run::new(seed);
        for step in 0..run.random.range(20, 60) {
            if step == seed % 3 * 25 {
                run.engine.upgrade_format().unwrap();
            }
            run.step();
        }
        run.finish();
        Ok(())
    })
}

#[test]
fn deleting_and_discarding_free_space_at_any_fill_level() {
    let (first, seeds) = (env_number("SPACE_SEED").unwrap_or(0), env_number("SPACE_SEEDS").unwrap_or(SEEDS));
    let failed =
        (first..first + seeds).filter_map(|seed| Some(format!("SPACE_SEED={seed}: {}", run(seed).err()?)));
    assert_eq!(failed.collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn without_room_for_checkpoints_a_disk_stays_full() {
    assert!((0..SEEDS).any(|seed| Rule::CheckpointHasRoom.taken_out(|| run(seed)).is_err()));
}

/// Fills 80 % of a disk and overwrites it at random, across crashes and power cuts. Each volume's recent writes stay in
/// the log, so the volume is many times as large as they are.
fn age(seed: u64) -> Result<(), String> {
    const AGED_BLOCKS: u64 = 5 * BLOCKS;
    const RUN: u64 = 16;
    catch_panics(|| {
        let (mut run, id) = (Run::new(seed), VolumeId(1));
        run.disk.set_capacity(AGED_BLOCKS * 4096 * 100 / 80 / run.disk.segment_bytes());
        assert!((0..AGED_BLOCKS).step_by(64).all(|first| run.write(id, first..first + 64)));
        for round in 0..6 {
            for _ in 0..AGED_BLOCKS / RUN / 4 {
                let first = run.random.below(AGED_BLOCKS - RUN);
                assert!(
                    run.write(id, first..first + RUN) && !run.is_full,
                    "the disk is full in round {round}"
                );
            }
            if round == 2 {
                run.engine.upgrade_format().unwrap();
            }
            run.restart();
        }
        let before = run.segments();
        run.settle();
        let usage = run.engine.reader().usage().unwrap();
        assert!(run.segments() <= before && usage.used * 100 / usage.capacity <= 82, "{usage:?}");
        run.check_blocks(AGED_BLOCKS);
        Ok(())
    })
}

#[test]
fn overwrites_alone_never_fill_a_disk() {
    assert_eq!(age(env_number("SPACE_SEED").unwrap_or(0)), Ok(()));
    assert!(Rule::CollectionKeepsPace.taken_out(|| age(0)).is_err());
}

/// A scale model of 8 TB: the memory for deltas shrinks with the disk, and the limit of dirty pages with the segments. Most
/// updates then rewrite a map page, and so do most relocations.
#[test]
#[ignore = "writes 70 GiB to a disk in memory: `cargo xtask test --long`"]
fn overwrites_never_fill_a_disk_that_has_outgrown_its_journals() {
    const DISK_BYTES: u64 = 2 << 30;
    const DELTA_BYTES: usize = DELTA_BYTES_MAX / (8_000_000_000_000 / DISK_BYTES) as usize;
    for percent in [70, 80] {
        let (mut run, id, blocks) = (Run::new(0), VolumeId(1), DISK_BYTES / 4096 * percent / 100 / 64 * 64);
        let segment_blocks = run.disk.segment_bytes() / 4096;
        run.disk.set_capacity(DISK_BYTES / run.disk.segment_bytes());
        run.engine.upgrade_format().unwrap();
        assert!((0..blocks).step_by(64).all(|first| run.write(id, first..first + 64)));
        let written = |run: &Run| run.engine.segments().last().unwrap().0 * segment_blocks;
        for pass in 1..=3 {
            run.engine.reader().change(|catalog| catalog.maps.enable_journals(DELTA_BYTES));
            let before = written(&run);
            for _ in 0..blocks / 16 {
                run.scatter(id, blocks);
                if run.engine.dirty_pages() as u64 > segment_blocks * 3 / 2 {
                    run.engine.checkpoint().unwrap();
                }
            }
            eprintln!(
                "{percent} %, pass {pass}: amplification {:.1}",
                (written(&run) - before) as f64 / blocks as f64
            );
            run.restart();
        }
        run.check_blocks(blocks);
    }
}
