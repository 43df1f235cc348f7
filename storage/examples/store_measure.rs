//! Benchmarks the on-disk side of the block store. Prints one result per line, in the format that `cargo xtask bench
//! storage` reads:
//!
//! ```sh
//! cargo run --release -p storage --example store_measure            # all: some minutes, 4 GiB in the temporary directory
//! cargo run --release -p storage --example store_measure -- writes  # or: map
//! ```
//! - `writes`: write amplification of uniform 4 KiB overwrites, at the live-block ratio that garbage collection
//!   maintains.
//! - `map`: memory use of the block map after 1 TiB is written sequentially and then overwritten at random offsets.

use anyhow::{Context, Result};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use storage::log::disk::DiskUsage;
use storage::log::{Disk, FileDisk, SegmentId};
use storage::map::{BlockAddress, BlockVersion, Maps, PAGE_BYTES, PageReader};
use storage::replica::{
    Checkpoints, Engine, Folder, MAP_PAGES_MAX, Op, OpCompletion, OpKind, Promises, Session,
};
use storage::{HashedBlocks, ReplicaHistory, Tail};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, VolumeId};

/// Prints a line to standard output, and propagates a write error.
macro_rules! say {
    ($($part:tt)*) => { writeln!(std::io::stdout(), $($part)*)? };
}

const VOLUME: VolumeId = VolumeId(1);
const EPOCH: Epoch = Epoch(1);

/// Size of the overwritten volume in blocks (1 GiB).
const BLOCKS: u64 = 1 << 18;

/// Number of writes per group commit, as at queue depth 32.
const DEPTH: usize = 32;

/// Capacity of the store in bytes: only twice the data written, so that garbage collection has to relocate live blocks.
const CAPACITY: u64 = 2 * BLOCKS * BLOCK_BYTES as u64;

/// A disk wrapper that counts the bytes written.
struct CountingDisk {
    disk: FileDisk,
    written: AtomicU64,
}

impl Disk for CountingDisk {
    fn list(&self) -> std::io::Result<Vec<SegmentId>> {
        self.disk.list()
    }
    fn create(&self, segment: SegmentId) -> std::io::Result<()> {
        self.disk.create(segment)
    }
    fn remove(&self, segment: SegmentId) -> std::io::Result<()> {
        self.disk.remove(segment)
    }
    fn write(&self, segment: SegmentId, offset: u64, bytes: &[u8]) -> std::io::Result<()> {
        self.write_parts(segment, offset, &[bytes])
    }
    fn write_parts(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> std::io::Result<()> {
        self.count(parts);
        self.disk.write_parts(segment, offset, parts)
    }
    fn write_through(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> std::io::Result<()> {
        self.count(parts);
        self.disk.write_through(segment, offset, parts)
    }
    fn read(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> std::io::Result<()> {
        self.disk.read(segment, offset, out)
    }
    fn sync(&self, segment: SegmentId) -> std::io::Result<()> {
        self.disk.sync(segment)
    }
    fn usage(&self) -> std::io::Result<DiskUsage> {
        self.disk.usage()
    }
}

impl CountingDisk {
    fn count(&self, parts: &[&[u8]]) {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

struct Store {
    disk: Arc<CountingDisk>,
    engine: Engine<()>,
    session: Session,
    sequence: u64,
    random: StdRng,
}

fn open(dir: &Path) -> Result<(Arc<CountingDisk>, Engine<()>)> {
    let disk = Arc::new(CountingDisk {
        disk: FileDisk::open(&dir.join("segments"), Some(CAPACITY))?,
        written: AtomicU64::new(0),
    });
    let folder = |name: &str| Folder::open(&dir.join(name));
    let (promises, checkpoints) =
        (Promises::new(folder("promises")?), Checkpoints::new(folder("checkpoints")?));
    let engine = Engine::open(disk.clone(), promises, checkpoints)?;
    Ok((disk, engine))
}

impl Store {
    fn open(dir: &Path) -> Result<Self> {
        let (disk, mut engine) = open(dir)?;
        engine.upgrade_format()?;
        let attached =
            engine.attach(VOLUME, EPOCH, ReplicaHistory::Blank, &mut |(), _| {})?.context("attaching")?;
        Ok(Self { disk, engine, session: attached.session, sequence: 0, random: StdRng::seed_from_u64(1) })
    }

    /// Writes the given blocks, with a group commit after every [`DEPTH`] writes.
    fn write(&mut self, blocks: impl Iterator<Item = u64>) -> Result<()> {
        let mut content = vec![0_u8; BLOCK_BYTES];
        for (number, block) in blocks.enumerate() {
            self.sequence += 1;
            content[..8].copy_from_slice(&self.sequence.to_le_bytes());
            let tail = Tail { epoch: EPOCH, sequence: Sequence(self.sequence) };
            let first = BlockIndex(block);
            let content = Some(HashedBlocks::new(VOLUME, first, Bytes::copy_from_slice(&content)));
            let kind = OpKind::Write { tail, first, count: 1, content };
            let op = Op { volume: VOLUME, session: self.session, kind, waiter: () };
            let mut tell = |(), told: OpCompletion| {
                if let OpCompletion::Mark(mark) = told {
                    assert!(mark.refused.is_none(), "the disk is too small");
                }
            };
            self.engine.gather(op, &mut tell)?;
            if number % DEPTH == DEPTH - 1 {
                self.engine.commit(&mut tell)?;
            }
        }
        self.engine.commit(&mut |(), _| {})?;
        Ok(())
    }

    fn overwrite(&mut self, count: u64) -> Result<()> {
        let blocks: Vec<u64> = (0..count).map(|_| self.random.random_range(0..BLOCKS)).collect();
        self.write(blocks.into_iter())
    }
}

fn writes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut store = Store::open(dir.path())?;
    store.write(0..BLOCKS)?;
    // Warm up until garbage collection reaches a steady state.
    store.overwrite(3 * BLOCKS)?;
    let before = store.disk.written.load(Ordering::Relaxed);
    let (begun, count) = (Instant::now(), 3 * BLOCKS);
    store.overwrite(count)?;
    let written = store.disk.written.load(Ordering::Relaxed) - before;
    let guest = count * BLOCK_BYTES as u64;
    let in_use = store.engine.segments_in_use() as u64 * store.disk.segment_bytes();
    say!("write-amplification {:.3}", written as f64 / guest as f64);
    say!("live-percent {:.1}", 100.0 * (BLOCKS * BLOCK_BYTES as u64) as f64 / in_use as f64);
    say!("segments {}", store.engine.segments().len());
    say!("writes-per-second {:.0}", count as f64 / begun.elapsed().as_secs_f64());
    Ok(())
}

/// A file that stores block map pages sequentially.
struct PageFile(File);

impl PageReader for PageFile {
    fn read_page(&self, place: BlockAddress, out: &mut [u8; PAGE_BYTES]) -> std::io::Result<()> {
        self.0.read_exact_at(out, offset_of(place))
    }
}

const PAGES_PER_SEGMENT: u64 = 16_000;

fn offset_of(place: BlockAddress) -> u64 {
    (place.segment.0 * PAGES_PER_SEGMENT + u64::from(place.block)) * PAGE_BYTES as u64
}

fn resident_mib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with("VmRSS")).context("VmRSS")?;
    let kib: u64 = line.split_whitespace().nth(1).context("VmRSS")?.parse()?;
    Ok(kib >> 10)
}

/// Measures the memory use of a real block map, filled with fake data locations.
fn map() -> Result<()> {
    const TIB_BLOCKS: u64 = (1 << 40) / BLOCK_BYTES as u64;
    const RUN: u64 = 256;
    const DIRTY_MAX: usize = 24_000;
    let file = PageFile(tempfile::tempfile()?);
    let before = resident_mib()?;
    let mut maps = Maps::new(BTreeMap::new(), BTreeMap::new(), MAP_PAGES_MAX);
    let tree = storage::map::TreeId(1);
    let (mut next, mut sequence, mut peak, mut pages_peak) = (0, 0, 0, 0);
    let mut put = |maps: &mut Maps, first: u64, count: u64| -> Result<()> {
        sequence += 1;
        let version = BlockVersion { epoch: EPOCH, sequence: Sequence(sequence) };
        let place = |block: u64| {
            let segment = SegmentId(1_000_000 + block / PAGES_PER_SEGMENT);
            (BlockAddress { segment, block: (block % PAGES_PER_SEGMENT) as u16 }, block)
        };
        let places: Vec<_> = (first..first + count).map(place).collect();
        maps.put_run(&file, tree, first..first + count, version, Some(&places))?;
        if maps.dirty_pages() < DIRTY_MAX {
            return Ok(());
        }
        pages_peak = pages_peak.max(maps.pages());
        peak = peak.max(resident_mib()?);
        while maps.write_some(|pages| {
            let put = |(_, bytes): &(_, &[u8; PAGE_BYTES])| {
                let place = BlockAddress {
                    segment: SegmentId(next / PAGES_PER_SEGMENT),
                    block: (next % PAGES_PER_SEGMENT) as u16,
                };
                next += 1;
                file.0.write_all_at(&bytes[..], offset_of(place))?;
                Ok::<_, std::io::Error>(place)
            };
            pages.iter().map(put).collect()
        })? {}
        Ok(())
    };
    for first in (0..TIB_BLOCKS).step_by(RUN as usize) {
        put(&mut maps, first, RUN)?;
    }
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..200_000 {
        put(&mut maps, random.random_range(0..TIB_BLOCKS), 1)?;
    }
    say!("map-pages {pages_peak}");
    say!("map-mib {}", peak - before);
    Ok(())
}

fn main() -> Result<()> {
    let wanted = std::env::args().nth(1);
    let is_wanted = |name: &str| wanted.as_deref().is_none_or(|wanted| wanted == name);
    if is_wanted("writes") {
        writes()?;
    }
    if is_wanted("map") {
        map()?;
    }
    Ok(())
}
