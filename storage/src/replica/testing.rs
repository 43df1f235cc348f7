//! An in-memory store with fault injection, for tests.

use super::checkpoint::Checkpoints;
use super::engine::Engine;
use super::files::Folder;
use super::op::{Attached, Op, OpCompletion, OpKind};
use super::promise::Promises;
use crate::hashed::HashedBlocks;
use crate::log::disk::{DiskUsage, ReadDone};
use crate::log::{Disk, SegmentId};
use crate::types::{ReplicaHistory, Tail, View, VolumeOp};
use bytes::BytesMut;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

/// Blocks per test segment; small, so that a few thousand blocks fill many segments.
pub const SEGMENT_BLOCKS: usize = 128;

pub const EPOCH: Epoch = Epoch(3);

/// An asynchronous read that completes only when the test says so.
pub struct DeferredRead {
    segment: SegmentId,
    offset: u64,
    len: usize,
    done: ReadDone,
}

/// A hook that runs just before a read: the number of reads to skip first, and the action.
type ReadHook = (usize, Box<dyn FnOnce() + Send>);

/// A [`Disk`] that keeps its segments in memory.
pub struct RamDisk {
    segments: Mutex<BTreeMap<SegmentId, Vec<u8>>>,
    /// The simulated page cache, filled by `warm_up`.
    cached: Mutex<BTreeMap<SegmentId, Vec<u8>>>,
    /// Number of blocks that can still be written before the disk is full, even within preallocated segments. Once it
    /// is zero, even a synced write fails with ENOSPC.
    pub writable_blocks: AtomicU64,
    segment_blocks: usize,
    /// Capacity of the disk in segments.
    pub segments_max: AtomicU64,
    pub sync_fails: AtomicBool,
    /// Total number of bytes written to this test disk.
    pub written: AtomicU64,
    /// Number of reads that no read-ahead has announced, each of which waits for the device alone.
    serial_reads: AtomicU64,
    /// The offsets of the blocks that have been read ahead.
    announced: Mutex<HashSet<(SegmentId, u64)>>,
    /// The threads that have written to this disk.
    pub writers: Mutex<HashSet<ThreadId>>,
    /// The pending asynchronous reads, if deferring is enabled.
    late: Mutex<Option<Vec<DeferredRead>>>,
    meanwhile: Mutex<Option<ReadHook>>,
}

impl Default for RamDisk {
    fn default() -> Self {
        Self::with_segments(SEGMENT_BLOCKS)
    }
}

impl RamDisk {
    /// Creates a disk whose segments have `segment_blocks` blocks.
    pub fn with_segments(segment_blocks: usize) -> Self {
        let segments_max = AtomicU64::new(1 << 30);
        Self {
            segments: Mutex::default(),
            cached: Mutex::default(),
            writable_blocks: AtomicU64::new(u64::MAX),
            segment_blocks,
            segments_max,
            sync_fails: AtomicBool::new(false),
            written: AtomicU64::new(0),
            serial_reads: AtomicU64::new(0),
            announced: Mutex::default(),
            writers: Mutex::default(),
            late: Mutex::default(),
            meanwhile: Mutex::default(),
        }
    }

    /// Lets `reads` more disk reads pass, then runs `act` just before the next one, to simulate a concurrent change.
    pub fn before_read(&self, reads: usize, act: impl FnOnce() + Send + 'static) {
        *self.meanwhile.lock().unwrap() = Some((reads, Box::new(act)));
    }

    fn run_read_hook(&self) {
        let mut meanwhile = self.meanwhile.lock().unwrap();
        match &mut *meanwhile {
            Some((0, _)) => {}
            Some((reads, _)) => return *reads -= 1,
            None => return,
        }
        let act = meanwhile.take();
        drop(meanwhile);
        act.into_iter().for_each(|(_, act)| act());
    }

    /// Defers all asynchronous reads until `complete_read` is called for them.
    pub fn defer_reads(&self) {
        *self.late.lock().unwrap() = Some(Vec::new());
    }

    /// Returns the number of deferred reads.
    pub fn deferred_reads(&self) -> usize {
        self.late.lock().unwrap().as_ref().map_or(0, Vec::len)
    }

    /// Completes the deferred read at index `at` with the disk's current content.
    pub fn complete_read(&self, at: usize) {
        let read = self.late.lock().unwrap().as_mut().map(|late| late.swap_remove(at));
        let DeferredRead { segment, offset, len, done } = read.unwrap();
        let mut data = BytesMut::zeroed(len);
        done(self.read(segment, offset, &mut data).map(|()| data));
    }

    /// Copies all segments into the simulated page cache, which then serves cached reads.
    pub fn warm_up(&self) {
        self.cached.lock().unwrap().clone_from(&self.segments.lock().unwrap());
    }

    /// Modifies a segment on the device without updating the simulated page cache.
    pub fn tamper(&self, segment: SegmentId, change: impl FnOnce(&mut Vec<u8>)) {
        change(self.segments.lock().unwrap().get_mut(&segment).unwrap());
    }

    /// Flips a bit in each block that equals `content`, and returns the number of such blocks.
    pub fn damage(&self, content: &[u8]) -> usize {
        let mut damaged = 0;
        for segment in self.segments.lock().unwrap().values_mut() {
            for block in segment.chunks_exact_mut(BLOCK_BYTES).filter(|block| *block == content) {
                block[17] ^= 4;
                damaged += 1;
            }
        }
        damaged
    }
}

impl Disk for RamDisk {
    fn segment_bytes(&self) -> u64 {
        (self.segment_blocks * BLOCK_BYTES) as u64
    }

    fn list(&self) -> io::Result<Vec<SegmentId>> {
        Ok(self.segments.lock().unwrap().keys().copied().collect())
    }

    fn create(&self, segment: SegmentId) -> io::Result<()> {
        let mut segments = self.segments.lock().unwrap();
        if segments.len() as u64 >= self.segments_max.load(Ordering::Relaxed) {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        segments.insert(segment, vec![0; self.segment_blocks * BLOCK_BYTES]);
        Ok(())
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        self.segments.lock().unwrap().remove(&segment);
        self.cached.lock().unwrap().remove(&segment);
        Ok(())
    }

    fn write(&self, segment: SegmentId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.written.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.writers.lock().unwrap().insert(thread::current().id());
        let (blocks, room) = (bytes.len() / BLOCK_BYTES, self.writable_blocks.load(Ordering::Relaxed));
        let taken = usize::try_from(room).map_or(blocks, |room| blocks.min(room));
        if room < u64::MAX {
            self.writable_blocks.store(room - taken as u64, Ordering::Relaxed);
        }
        let bytes = &bytes[..taken * BLOCK_BYTES];
        let mut segments = self.segments.lock().unwrap();
        let at = usize::try_from(offset).unwrap();
        segments.get_mut(&segment).ok_or(io::ErrorKind::NotFound)?[at..at + bytes.len()]
            .copy_from_slice(bytes);
        if let Some(cached) = self.cached.lock().unwrap().get_mut(&segment) {
            cached[at..at + bytes.len()].copy_from_slice(bytes);
        }
        if taken < blocks { Err(io::Error::from(io::ErrorKind::StorageFull)) } else { Ok(()) }
    }

    fn write_through(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.write_parts(segment, offset, parts)?;
        if self.writable_blocks.load(Ordering::Relaxed) == 0 {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        self.sync(segment)
    }

    fn read(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.run_read_hook();
        let is_announced = self.announced.lock().unwrap().contains(&(segment, offset));
        self.serial_reads.fetch_add(u64::from(!is_announced), Ordering::Relaxed);
        let at = usize::try_from(offset).unwrap();
        match self.cached.lock().unwrap().get(&segment) {
            Some(cached) => out.copy_from_slice(&cached[at..at + out.len()]),
            None => return self.read_device(segment, offset, out),
        }
        Ok(())
    }

    fn read_ahead(&self, segment: SegmentId, offset: u64, len: usize) {
        let offsets = (offset..offset + len as u64).step_by(BLOCK_BYTES);
        self.announced.lock().unwrap().extend(offsets.map(|offset| (segment, offset)));
    }

    fn read_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        if let Some(late) = &mut *self.late.lock().unwrap() {
            return late.push(DeferredRead { segment, offset, len, done });
        }
        let mut data = BytesMut::zeroed(len);
        done(self.read(segment, offset, &mut data).map(|()| data));
    }

    fn read_device(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let segments = self.segments.lock().unwrap();
        let at = usize::try_from(offset).unwrap();
        out.copy_from_slice(&segments.get(&segment).ok_or(io::ErrorKind::NotFound)?[at..at + out.len()]);
        Ok(())
    }

    fn sync(&self, _: SegmentId) -> io::Result<()> {
        if self.sync_fails.load(Ordering::Relaxed) {
            Err(io::Error::from_raw_os_error(libc::EIO))
        } else {
            Ok(())
        }
    }

    fn usage(&self) -> io::Result<DiskUsage> {
        let segments = self.segments.lock().unwrap().len() as u64;
        let capacity = self.segments_max.load(Ordering::Relaxed) * self.segment_bytes();
        let log = segments * self.segment_bytes();
        Ok(DiskUsage { used: log, log, capacity })
    }
}

/// A test store that also acts as the owner of its volumes.
pub struct Store {
    pub disk: Arc<RamDisk>,
    pub folder: tempfile::TempDir,
    pub engine: Engine<()>,
    attached: HashMap<VolumeId, Attached>,
    pub sequences: HashMap<VolumeId, u64>,
}

pub fn open(disk: &Arc<RamDisk>, folder: &tempfile::TempDir) -> Engine<()> {
    let folder = || Folder::open(folder.path()).unwrap();
    Engine::open(disk.clone(), Promises::new(folder()), Checkpoints::new(folder())).unwrap()
}

impl Store {
    pub fn new() -> Self {
        Self::on(RamDisk::default())
    }

    pub fn on(disk: RamDisk) -> Self {
        let mut store = Self::at_level_6(disk);
        store.engine.upgrade_format().unwrap();
        store
    }

    /// Creates a store without journals, whose every update changes a leaf page.
    pub fn at_level_6(disk: RamDisk) -> Self {
        let (disk, folder) = (Arc::new(disk), tempfile::tempdir().unwrap());
        let engine = open(&disk, &folder);
        Self { disk, folder, engine, attached: HashMap::new(), sequences: HashMap::new() }
    }

    /// Reopens the store as after a crash of the process.
    pub fn reopen(&mut self) {
        self.engine = open(&self.disk, &self.folder);
        self.attached.clear();
    }

    pub fn attach(&mut self, volume: VolumeId) -> &Attached {
        let engine = &mut self.engine;
        self.attached.entry(volume).or_insert_with(|| {
            engine.attach(volume, EPOCH, ReplicaHistory::Blank, &mut |(), _| {}).unwrap().unwrap()
        })
    }

    /// Runs a replica operation on `volume`. If the store refuses it, returns the `Debug` text of its completion as the
    /// error.
    pub fn try_op(&mut self, volume: VolumeId, kind: OpKind) -> Result<(), String> {
        let session = self.attach(volume).session;
        let is_refused = |completion: &OpCompletion| match completion {
            OpCompletion::Mark(mark) => mark.refused.is_some(),
            OpCompletion::Done(done) => done.is_err(),
        };
        let mut refused = None;
        let mut tell = |(), completion: OpCompletion| {
            if is_refused(&completion) {
                refused = Some(format!("{completion:?}"));
            }
        };
        self.engine.gather(Op { volume, session, kind, waiter: () }, &mut tell).unwrap();
        self.engine.commit(&mut tell).unwrap();
        refused.map_or(Ok(()), Err)
    }

    pub fn op(&mut self, volume: VolumeId, kind: OpKind) {
        self.try_op(volume, kind).unwrap();
    }

    pub fn next_tail(&mut self, volume: VolumeId) -> Tail {
        let sequence = self.sequences.entry(volume).or_default();
        *sequence += 1;
        Tail { epoch: EPOCH, sequence: Sequence(*sequence) }
    }

    pub fn write(&mut self, volume: VolumeId, first: u64, count: u32, fill: Option<u8>) {
        let tail = self.next_tail(volume);
        let first = BlockIndex(first);
        let filled = |fill| HashedBlocks::new(volume, first, vec![fill; count as usize * BLOCK_BYTES].into());
        self.op(volume, OpKind::Write { tail, first, count, content: fill.map(filled) });
    }

    pub fn operate(&mut self, volume: VolumeId, op: VolumeOp) -> Tail {
        let tail = self.next_tail(volume);
        self.op(volume, OpKind::Op { tail, op });
        tail
    }

    /// Returns the first byte of a block, or `None` for a zero block.
    pub fn read(&self, volume: VolumeId, block: u64) -> Option<u8> {
        self.read_view(volume, View::Live, block).unwrap()
    }

    pub fn read_snapshot(&self, volume: VolumeId, snapshot: u64, block: u64) -> Option<u8> {
        self.read_view(volume, View::Snapshot(SnapshotId(snapshot)), block).unwrap()
    }

    pub fn read_view(&self, volume: VolumeId, view: View, block: u64) -> io::Result<Option<u8>> {
        let blocks = BlockIndex(block)..BlockIndex(block + 1);
        let read = self.engine.reader().read(volume, EPOCH, view, blocks).unwrap();
        let block = read.into_iter().next().unwrap()?;
        Ok(block.data.map(|data| data[0]))
    }

    /// Runs background work to completion.
    pub fn settle(&mut self) {
        for _ in 0..200 {
            self.engine.commit(&mut |(), _| {}).unwrap();
        }
    }

    /// Empties all caches, and returns the number of reads for which `work` waits one after another.
    pub fn serial_reads(&mut self, work: impl FnOnce(&mut Self)) -> u64 {
        self.engine.reader().forget_map_pages();
        self.disk.announced.lock().unwrap().clear();
        self.disk.serial_reads.store(0, Ordering::Relaxed);
        work(self);
        self.disk.serial_reads.load(Ordering::Relaxed)
    }

    pub fn segments(&self) -> usize {
        self.disk.list().unwrap().len()
    }
}
