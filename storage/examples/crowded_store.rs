//! Measures the CPU time of a store's operations among `VOLUMES` volumes with 100 snapshots each. Prints one figure per
//! line, in microseconds. It needs 6 GiB in the temporary directory for 1,000 volumes.

use anyhow::{Context, Result};
use nix::time::{ClockId, clock_gettime};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::log::FileDisk;
use storage::replica::{Checkpoints, Engine, Folder, Op, OpCompletion, OpKind, Promises, Session};
use storage::{HashedBlocks, ReplicaHistory, Tail, VolumeOp};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

const SNAPSHOTS: u64 = 100;

/// Number of operations that fill a volume's list of recent writes.
const RECENT_WRITES: u64 = 4096;

const SAMPLES: u32 = 50;

struct Store {
    engine: Engine<()>,
    /// The session and the last write of each volume.
    volumes: Vec<(Session, Tail)>,
}

fn check((): (), completion: OpCompletion) {
    match completion {
        OpCompletion::Mark(mark) => assert!(mark.refused.is_none(), "the disk is too small"),
        OpCompletion::Done(done) => assert!(done.is_ok(), "{done:?}"),
    }
}

fn open(dir: &Path) -> Result<Engine<()>> {
    let (disk, folder) =
        (Arc::new(FileDisk::open(&dir.join("segments"), None)?), |name| Folder::open(&dir.join(name)));
    Ok(Engine::open(disk, Promises::new(folder("promises")?), Checkpoints::new(folder("checkpoints")?))?)
}

fn settle(engine: &mut Engine<()>) -> Result<()> {
    engine.commit(&mut check)?;
    while engine.is_busy() {
        engine.commit(&mut check)?;
    }
    Ok(())
}

impl Store {
    fn submit(&mut self, index: u32, kind: impl FnOnce(VolumeId, Tail) -> OpKind) -> Result<()> {
        let (volume, (session, tail)) = (VolumeId(u64::from(index) + 1), &mut self.volumes[index as usize]);
        tail.sequence = tail.sequence.next();
        Ok(self
            .engine
            .gather(Op { volume, session: *session, kind: kind(volume, *tail), waiter: () }, &mut check)?)
    }

    fn write(&mut self, index: u32, block: u64) -> Result<()> {
        let (first, data) = (BlockIndex(block), vec![1; BLOCK_BYTES].into());
        self.submit(index, |id, tail| OpKind::Write {
            tail,
            first,
            count: 1,
            content: Some(HashedBlocks::new(id, first, data)),
        })
    }

    fn operate(&mut self, index: u32, op: VolumeOp) -> Result<()> {
        self.submit(index, |_, tail| OpKind::Op { tail, op })
    }

    fn add_volume(&mut self, index: u32) -> Result<()> {
        let attached = self.engine.attach(
            VolumeId(u64::from(index) + 1),
            Epoch(1),
            ReplicaHistory::Blank,
            &mut check,
        )??;
        self.volumes.push((attached.session, Tail { epoch: Epoch(1), sequence: Sequence(0) }));
        for _ in 0..RECENT_WRITES {
            self.submit(index, |_, tail| OpKind::Write {
                tail,
                first: BlockIndex(0),
                count: 1,
                content: None,
            })?;
        }
        for id in 1..=SNAPSHOTS {
            self.write(index, id)?;
            self.operate(index, VolumeOp::Snapshot { snapshot: SnapshotId(id) })?;
        }
        Ok(())
    }

    /// Measures an operation on each of the first volumes, with the background work that it causes.
    fn sample(&mut self, name: &str, operation: impl Fn(&mut Self, u32) -> Result<()>) -> Result<()> {
        measure(name, SAMPLES, |index| operation(self, index).and_then(|()| settle(&mut self.engine)))
    }
}

fn measure(name: &str, times: u32, work: impl FnMut(u32) -> Result<()>) -> Result<()> {
    let now = || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from);
    let begun = now()?;
    (0..times).try_for_each(work)?;
    Ok(writeln!(std::io::stdout(), "{name} {}", ((now()? - begun) / times).as_micros())?)
}

fn main() -> Result<()> {
    let count =
        std::env::args().nth(1).and_then(|count| count.parse().ok()).filter(|count| *count >= SAMPLES);
    let (count, dir) = (count.context("usage: crowded_store VOLUMES, at least 50")?, tempfile::tempdir()?);
    let mut store = Store { engine: open(dir.path())?, volumes: Vec::new() };
    store.engine.upgrade_format()?;
    (0..count).try_for_each(|index| store.add_volume(index))?;
    store.engine.checkpoint()?;
    settle(&mut store.engine)?;
    store.sample("write", |store, index| {
        store.write(index, 0).and_then(|()| {
            Ok(store.engine.gather(
                Op { volume: VolumeId(1), session: store.volumes[0].0, kind: OpKind::Flush, waiter: () },
                &mut check,
            )?)
        })
    })?;
    store.sample("snapshot", |store, index| {
        store.operate(index, VolumeOp::Snapshot { snapshot: SnapshotId(SNAPSHOTS + 1) })
    })?;
    store.sample("deletion", |store, index| {
        store.operate(index, VolumeOp::DeleteSnapshot { snapshot: SnapshotId(1) })
    })?;
    store.sample("truncation", |store, index| store.submit(index, |_, cut| OpKind::Truncate { cut }))?;
    measure("usage", 5, |_| {
        store.engine.reader().used_bytes().get(&VolumeId(1)).map(drop).context("a volume is missing")
    })?;
    measure("checkpoint", 5, |_| Ok(store.engine.checkpoint()?))?;
    drop(store);
    measure("restart", 1, |_| open(dir.path()).map(drop))
}
