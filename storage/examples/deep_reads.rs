//! Benchmark that compares reads of a deep chain of clones with reads of a plain volume in one run. Prints one result
//! per line:
//!
//! ```sh
//! cargo run --release -p storage --example deep_reads         # 127 generations; needs 1 GiB of memory
//! cargo run --release -p storage --example deep_reads -- 20   # 20 generations
//! ```
//! Both volumes hold the same data, written at the same time. Reads are random, of 4 and 64 KiB, from an in-memory file
//! system and without a network, which maximizes the share of block lookup in the read time.

use anyhow::{Context, Result};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::HashMap;
use std::hint::black_box;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use storage::log::FileDisk;
use storage::replica::{Checkpoints, Engine, Folder, Op, OpCompletion, OpKind, Promises, Session};
use storage::{HashedBlocks, ReplicaHistory, Tail, View, VolumeOp};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

/// Like `println!`, but returns a write error to the caller instead of panicking.
macro_rules! say {
    ($($part:tt)*) => { writeln!(std::io::stdout(), $($part)*)? };
}

const EPOCH: Epoch = Epoch(1);
const PLAIN: VolumeId = VolumeId(1);

/// Default depth of the clone chain; the first argument overrides it.
const GENERATIONS: u64 = 127;

/// Size of each volume in blocks (256 MiB).
const BLOCKS: u64 = 1 << 16;

/// Number of writes to each generation of clones, and blocks per write. Together they cover 1 MiB, or 1/256 of the
/// volume.
const WRITES: usize = 16;
const WRITE_BLOCKS: u64 = 16;

/// Blocks per write when the volumes are first filled.
const RUN: u64 = 128;

/// Reads per volume in each round, and the number of rounds. Rounds are short so that background noise affects both
/// volumes equally and spoils few samples.
const READS: usize = 200;
const ROUNDS: usize = 300;

struct Store {
    engine: Engine<()>,
    volumes: HashMap<VolumeId, (Session, u64)>,
}

impl Store {
    fn open(dir: &Path) -> Result<Self> {
        let folder = |name: &str| Folder::open(&dir.join(name));
        let (promises, checkpoints) =
            (Promises::new(folder("promises")?), Checkpoints::new(folder("checkpoints")?));
        let disk = Arc::new(FileDisk::open(&dir.join("segments"), None)?);
        Ok(Self { engine: Engine::open(disk, promises, checkpoints)?, volumes: HashMap::new() })
    }

    /// Submits the next operation of a volume and returns its position in the write order.
    fn issue(&mut self, volume: VolumeId, kind: impl FnOnce(Tail) -> OpKind) -> Result<Tail> {
        if !self.volumes.contains_key(&volume) {
            let attached = self.engine.attach(volume, EPOCH, ReplicaHistory::Blank, &mut |(), _| {})?;
            self.volumes.insert(volume, (attached.context("attaching")?.session, 0));
        }
        let (session, sequence) = self.volumes.get_mut(&volume).context("it was just attached")?;
        *sequence += 1;
        let tail = Tail { epoch: EPOCH, sequence: Sequence(*sequence) };
        let op = Op { volume, session: *session, kind: kind(tail), waiter: () };
        self.engine.gather(op, &mut assert_accepted)?;
        Ok(tail)
    }

    fn write(&mut self, volume: VolumeId, first: u64, content: &[u8]) -> Result<()> {
        let (first, count) = (BlockIndex(first), (content.len() / BLOCK_BYTES) as u32);
        let content = HashedBlocks::new(volume, first, Bytes::copy_from_slice(content));
        self.issue(volume, |tail| OpKind::Write { tail, first, count, content: Some(content) })?;
        Ok(())
    }

    /// Commits until the engine has no background work left.
    fn settle(&mut self) -> Result<()> {
        self.engine.commit(&mut assert_accepted)?;
        while self.engine.is_busy() {
            self.engine.commit(&mut assert_accepted)?;
        }
        Ok(())
    }

    /// Reads `count` blocks at each offset in `places` in turn, and returns the elapsed seconds.
    fn read(&self, volume: VolumeId, count: u64, places: &[u64]) -> Result<f64> {
        let begun = Instant::now();
        for first in places {
            let blocks = BlockIndex(*first)..BlockIndex(first + count);
            for read in self.engine.reader().read(volume, EPOCH, View::Live, blocks)? {
                black_box(read?.data.context("every block was written")?);
            }
        }
        Ok(begun.elapsed().as_secs_f64())
    }
}

fn assert_accepted((): (), told: OpCompletion) {
    if let OpCompletion::Mark(mark) = told {
        assert!(mark.refused.is_none(), "it is refused: {:?}", mark.refused);
    }
}

fn main() -> Result<()> {
    let generations = std::env::args().nth(1).map_or(Ok(GENERATIONS), |text| text.parse());
    let generations = generations.context("how many generations?")?;
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let (mut store, mut random) = (Store::open(dir.path())?, StdRng::seed_from_u64(1));
    let mut last = VolumeId(2);
    for first in (0..BLOCKS).step_by(RUN as usize) {
        let content = vec![first as u8 | 1; RUN as usize * BLOCK_BYTES];
        store.write(PLAIN, first, &content)?;
        store.write(last, first, &content)?;
    }
    for generation in 0..generations {
        let (origin, snapshot) = (last, SnapshotId(generation + 1));
        let at = store.issue(origin, |tail| OpKind::Op { tail, op: VolumeOp::Snapshot { snapshot } })?;
        last = VolumeId(origin.0 + 1);
        store.issue(last, |tail| OpKind::Op { tail, op: VolumeOp::Clone { origin, snapshot, at } })?;
        let content = vec![generation as u8 | 1; WRITE_BLOCKS as usize * BLOCK_BYTES];
        for _ in 0..WRITES {
            let first = random.random_range(0..=BLOCKS - WRITE_BLOCKS);
            store.write(PLAIN, first, &content)?;
            store.write(last, first, &content)?;
        }
    }
    let begun = Instant::now();
    store.settle()?;
    say!("settled-after-seconds {:.2}", begun.elapsed().as_secs_f64());
    let all: Vec<u64> = (0..BLOCKS).collect();
    store.read(PLAIN, 1, &all)?;
    store.read(last, 1, &all)?;
    for count in [1, 16] {
        let (mut of_plain, mut of_clone) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            // Read different random blocks from each volume. Blocks with the same index in the two volumes are adjacent
            // in the log, so reading the same ones would favor the volume that is read second.
            let mut places =
                || (0..READS).map(|_| random.random_range(0..=BLOCKS - count)).collect::<Vec<u64>>();
            of_plain.push(store.read(PLAIN, count, &places())?);
            of_clone.push(store.read(last, count, &places())?);
        }
        let [plain, clone] = [of_plain, of_clone].map(|mut seconds| {
            seconds.sort_by(f64::total_cmp);
            READS as f64 / seconds[ROUNDS / 2]
        });
        let size = format!("{}k", (count * BLOCK_BYTES as u64) >> 10);
        say!("plain-{size}-reads-per-second {plain:.0}");
        say!("clone-{size}-reads-per-second {clone:.0}");
        say!("clone-{size}-read-ratio {:.3}", clone / plain);
    }
    Ok(())
}
