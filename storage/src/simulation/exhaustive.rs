//! Exhaustive crash test: all sequences of up to three operations, with a power loss at every disk step.
//!
//! After each power loss the replica must hold a prefix of the issued operations that includes everything reported
//! durable. Its snapshots must be unchanged, and it must be able to continue.

use super::disk::SimDisk;
use crate::hashed::HashedBlocks;
use crate::replica::{Checkpoints, Engine, Op, OpCompletion, OpKind, Promises, Session};
use crate::types::{ReplicaHistory, Tail, View, VolumeOp};
use std::sync::Arc;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

const VOLUME: VolumeId = VolumeId(7);
const EPOCH: Epoch = Epoch(1);

/// Number of volume blocks that the test checks; each write touches two of them.
const BLOCKS: usize = 4;

/// Maximum length of the operation sequences that the exhaustive test enumerates.
const LENGTH: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Write,
    /// A write that is durable when it is acknowledged.
    Fua,
    Trim,
    Flush,
    Snapshot,
    /// A checkpoint of the store. Unlike the other kinds, it is not requested by the guest and can happen at any time.
    Checkpoint,
}

const KINDS: [Kind; 6] = [Kind::Write, Kind::Fua, Kind::Trim, Kind::Flush, Kind::Snapshot, Kind::Checkpoint];

type Blocks = [u8; BLOCKS];

/// Expected contents of the replica after an operation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct State {
    blocks: Blocks,
    snapshots: Vec<(SnapshotId, Blocks)>,
}

struct Run {
    engine: Engine<()>,
    session: Session,
    /// Expected state of the volume after each write, indexed by sequence number from 0.
    states: Vec<State>,
    durable: Sequence,
}

fn open(disk: &SimDisk) -> Result<Engine<()>, String> {
    let (promises, checkpoints) = (Promises::new(disk.clone()), Checkpoints::new(disk.clone()));
    Engine::open(Arc::new(disk.clone()), promises, checkpoints).map_err(|error| error.to_string())
}

impl Run {
    fn new(disk: &SimDisk) -> Self {
        let mut engine = open(disk).unwrap();
        engine.upgrade_format().unwrap();
        let session =
            engine.attach(VOLUME, EPOCH, ReplicaHistory::Blank, &mut |(), _| {}).unwrap().unwrap().session;
        Self { engine, session, states: vec![State::default()], durable: Sequence(0) }
    }

    /// Runs one store operation. Returns `false` if the simulated power failure interrupted it.
    fn step(&mut self, kind: Kind) -> bool {
        let mut state = self.states.last().cloned().unwrap_or_default();
        let number = self.states.len() as u64;
        let tail = Tail { epoch: EPOCH, sequence: Sequence(number) };
        // Advance by one block per step, so that consecutive two-block writes overlap.
        let first = (number as usize - 1) % (BLOCKS - 1);
        let mut ops = Vec::new();
        match kind {
            Kind::Write | Kind::Fua => {
                let block = BlockIndex(first as u64);
                let content = HashedBlocks::new(VOLUME, block, vec![number as u8; 2 * BLOCK_BYTES].into());
                ops.push(OpKind::Write { tail, first: block, count: 2, content: Some(content) });
                state.blocks[first..first + 2].fill(number as u8);
            }
            Kind::Trim => {
                ops.push(OpKind::Write { tail, first: BlockIndex(first as u64), count: 2, content: None });
                state.blocks[first..first + 2].fill(0);
            }
            Kind::Snapshot => {
                let snapshot = SnapshotId(number);
                ops.push(OpKind::Op { tail, op: VolumeOp::Snapshot { snapshot } });
                state.snapshots.push((snapshot, state.blocks));
            }
            Kind::Flush => {}
            Kind::Checkpoint => return self.engine.checkpoint().is_ok(),
        }
        if !ops.is_empty() {
            self.states.push(state);
        }
        if matches!(kind, Kind::Flush | Kind::Fua) {
            ops.push(OpKind::Flush);
        }
        for kind in ops {
            let op = Op { volume: VOLUME, session: self.session, kind, waiter: () };
            let mut durable = self.durable;
            let mut tell = |(), completion| durable = durable.max(durable_of(&completion));
            let gathered = self.engine.gather(op, &mut tell);
            self.durable = durable;
            if gathered.is_err() {
                return false;
            }
        }
        // Commit only after gathering all operations, so that a write and its flush end up in one log batch.
        let mut durable = self.durable;
        let done = self.engine.commit(&mut |(), completion| durable = durable.max(durable_of(&completion)));
        self.durable = durable;
        done.is_ok()
    }
}

fn durable_of(completion: &OpCompletion) -> Sequence {
    match completion {
        OpCompletion::Mark(mark) => {
            assert_eq!(mark.refused, None);
            mark.durable
        }
        OpCompletion::Done(_) => Sequence(0),
    }
}

fn read(engine: &Engine<()>, view: View) -> Result<Blocks, String> {
    let blocks = BlockIndex(0)..BlockIndex(BLOCKS as u64);
    let read = engine.reader().read(VOLUME, EPOCH, view, blocks).map_err(|error| error.to_string())?;
    let mut held = Blocks::default();
    for (held, block) in held.iter_mut().zip(read) {
        *held = block.map_err(|error| error.to_string())?.data.map_or(0, |data| data[0]);
    }
    Ok(held)
}

/// Checks the replica's invariants after the power is restored.
fn check(disk: &SimDisk, states: &[State], durable: Sequence) -> Result<(), String> {
    let mut engine = open(disk)?;
    for again in [false, true] {
        let position = engine.reader().position(VOLUME).0;
        let held = position.tail().sequence;
        if held < durable || position.is_incomplete() {
            return Err(format!("it holds {held}, and {durable} was durable"));
        }
        let expected = states.get(held.0 as usize).ok_or("it holds what was never issued")?;
        let snapshots = engine.reader().lineage(VOLUME).snapshots;
        let snapshots: Result<Vec<_>, String> = snapshots
            .iter()
            .map(|info| Ok((info.snapshot, read(&engine, View::Snapshot(info.snapshot))?)))
            .collect();
        let found = State { blocks: read(&engine, View::Live)?, snapshots: snapshots? };
        if found != *expected {
            return Err(format!("it holds {found:?} at {held}, not {expected:?}"));
        }
        if !again {
            // Check that the store remains usable after recovery: write a checkpoint, reopen it and verify again.
            engine.checkpoint().map_err(|error| error.to_string())?;
            engine = open(disk)?;
        }
    }
    Ok(())
}

/// Runs the operations once per simulated disk step, cutting the power at that step and checking the recovered state.
/// Returns the number of disk steps.
fn run_all_crashes(kinds: &[Kind]) -> u64 {
    let mut steps = 0;
    loop {
        let disk = SimDisk::default();
        let mut run = Run::new(&disk);
        disk.set_fuse(Some(steps));
        let is_done = kinds.iter().all(|kind| run.step(*kind));
        let Run { states, durable, .. } = run;
        // Vary which unsynced pages survive the power cut (none, all or some), since devices may reorder writes between
        // syncs.
        let masks: [&dyn Fn(usize) -> bool; 6] =
            [&|_| false, &|_| true, &|n| n != 0, &|n| n != 1, &|n| n == 1, &|n| n % 2 == 0];
        for (number, is_kept) in masks.iter().enumerate() {
            let disk = disk.fork();
            disk.restore_power(is_kept);
            if let Err(what) = check(&disk, &states, durable) {
                panic!("{kinds:?}, power lost after {steps} steps, mask {number}: {what}");
            }
        }
        if is_done && !disk.has_no_power() {
            return steps;
        }
        steps += 1;
    }
}

#[test]
fn every_short_sequence_survives_a_loss_of_power_at_every_step() {
    let mut sequences = vec![Vec::new()];
    let mut crashes = 0;
    for _ in 0..LENGTH {
        let longer = sequences.iter().flat_map(|sequence: &Vec<Kind>| {
            KINDS.iter().map(move |kind| sequence.iter().copied().chain([*kind]).collect())
        });
        sequences = longer.collect();
        crashes += sequences.iter().map(|sequence| run_all_crashes(sequence)).sum::<u64>();
    }
    assert!(crashes > 1_000, "{crashes} losses of power are hardly all");
}
