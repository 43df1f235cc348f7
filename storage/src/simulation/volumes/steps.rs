//! The steps of a multi-volume simulation run, and their execution.

use super::lab::Lab;
use super::{BLOCKS, Blocks, HOSTS};
use crate::owner::core::{Command, Input, Reply};
use crate::simulation::contents::write_command;
use crate::simulation::disk::SimDisk;
use crate::types::{IsrMember, Tail, VolumeOp};
use sim_core::random::Random;
use std::time::Duration;
use types::{SnapshotId, StoreId, VolumeId};

/// Maximum number of volumes that exist at the same time.
const VOLUMES_MAX: usize = 5;

/// Duration of a short wait in the simulation: long enough for unreachable replicas to leave the in-sync set, and for
/// returning ones to rejoin.
const MOMENT: Duration = Duration::from_secs(3);

/// One step of a simulation run. Its `volume` and `snapshot` numbers are not ids; they select among the objects that
/// exist when the step runs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Create,
    Clone {
        volume: usize,
        snapshot: usize,
    },
    Delete {
        volume: usize,
    },
    Write {
        volume: usize,
        first: u64,
        count: u64,
        zero: bool,
    },
    Read {
        volume: usize,
    },
    Snapshot {
        volume: usize,
    },
    Forget {
        volume: usize,
        snapshot: usize,
    },
    Revert {
        volume: usize,
        snapshot: usize,
    },
    NewOwner {
        volume: usize,
    },
    /// Closes the volume until a later step uses it.
    Close {
        volume: usize,
    },
    Stop {
        store: u64,
    },
    Start {
        store: u64,
    },
    /// Kills a daemon and restarts it immediately.
    Restart {
        store: u64,
    },
    /// Cuts the power of a host; unsynced data may be lost.
    PowerCut {
        store: u64,
    },
    /// Replaces a host's disk with an empty one.
    Replace {
        store: u64,
    },
    Checkpoint {
        store: u64,
    },
    Idle {
        store: u64,
    },
    /// Makes replicas diverge: sends `ops` operations to only two of the three hosts, so that they are never
    /// acknowledged and are later discarded.
    Diverge {
        volume: usize,
        store: u64,
        ops: u64,
    },
    /// Deletes a replica, which is then rebuilt by a resync.
    Remake {
        volume: usize,
        store: u64,
    },
    /// Corrupts a page of a host's log and restarts its daemon.
    Rot {
        store: u64,
    },
    /// Cuts the power of all hosts after a flush. One host returns late, and one may get an empty disk.
    PowerCutAll {
        late: u64,
        replaced: Option<u64>,
    },
    /// Repeatedly writes to a volume, clones it and deletes it, so that only the last clone remains.
    Generations {
        volume: usize,
        count: u64,
    },
    /// Waits long enough for unreachable replicas to leave the in-sync set and for returning ones to rejoin.
    Wait,
}

/// Returns a random operation or fault for the volume simulation.
pub(super) fn any_step(random: &mut Random) -> Step {
    let (volume, snapshot) = (random.below(60) as usize, random.below(60) as usize);
    let store = 1 + random.below(HOSTS);
    match random.below(100) {
        0..3 => Step::Create,
        3..9 => Step::Clone { volume, snapshot },
        9..11 => Step::Delete { volume },
        11..40 => {
            let count = 1 + random.below(4);
            Step::Write { volume, first: random.below(BLOCKS - count + 1), count, zero: random.percent(15) }
        }
        40..44 => Step::Read { volume },
        44..52 => Step::Snapshot { volume },
        52..57 => Step::Forget { volume, snapshot },
        57..61 => Step::Revert { volume, snapshot },
        61..63 => Step::NewOwner { volume },
        63..65 => Step::Close { volume },
        65..72 => Step::Stop { store },
        72..79 => Step::Start { store },
        79..84 => Step::Restart { store },
        84..86 => Step::PowerCut { store },
        86..87 => Step::Replace { store },
        87..89 => Step::Checkpoint { store },
        89..91 => Step::Idle { store },
        91..94 => Step::Diverge { volume, store, ops: random.below(1 << 32) },
        94..95 => Step::Remake { volume, store },
        95..96 => {
            let replaced = 1 + random.below(HOSTS);
            let is_replaced = replaced != store && random.percent(50);
            Step::PowerCutAll { late: store, replaced: is_replaced.then_some(replaced) }
        }
        96..98 => Step::Generations { volume, count: 2 + random.below(6) },
        _ => Step::Wait,
    }
}

impl Lab {
    /// Executes a simulation step, or skips it if it is not possible in the current state.
    pub(super) fn do_step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Create => self.create_blank(),
            Step::Stop { store } => {
                if self.has_members_besides(StoreId(store), 1) {
                    self.stop(StoreId(store));
                }
                Ok(())
            }
            Step::Start { store } => {
                self.start(StoreId(store));
                Ok(())
            }
            Step::Restart { store }
            | Step::PowerCut { store }
            | Step::Replace { store }
            | Step::Checkpoint { store }
            | Step::Idle { store }
            | Step::Rot { store } => {
                self.do_to_host(StoreId(store), step);
                Ok(())
            }
            Step::PowerCutAll { late, replaced } if self.is_all_up() => {
                self.cut_all_power(StoreId(late), replaced.map(StoreId))
            }
            Step::Wait => {
                self.wait(MOMENT);
                Ok(())
            }
            Step::PowerCutAll { .. } => Ok(()),
            Step::Clone { volume, .. }
            | Step::Delete { volume }
            | Step::Write { volume, .. }
            | Step::Read { volume }
            | Step::Snapshot { volume }
            | Step::Forget { volume, .. }
            | Step::Revert { volume, .. }
            | Step::NewOwner { volume }
            | Step::Close { volume }
            | Step::Diverge { volume, .. }
            | Step::Generations { volume, .. }
            | Step::Remake { volume, .. } => {
                match self.volumes.keys().nth(volume % self.volumes.len().max(1)) {
                    Some(id) => self.do_to_volume(*id, step),
                    None => Ok(()),
                }
            }
        }
    }

    fn is_all_up(&self) -> bool {
        self.stores.values().all(|store| store.engine.is_some())
    }

    /// Creates an empty volume with all running hosts in its in-sync set.
    fn create_blank(&mut self) -> Result<(), String> {
        let up = self.stores.iter().filter(|(_, store)| store.engine.is_some()).map(|(id, _)| *id);
        let isr: Vec<IsrMember> =
            up.map(|store| IsrMember { store, incarnation: self.incarnation_of(store) }).collect();
        if self.volumes.len() < VOLUMES_MAX && !isr.is_empty() {
            self.create(isr, vec![0; BLOCKS as usize])?;
        }
        Ok(())
    }

    fn do_to_host(&mut self, id: StoreId, step: Step) {
        let can_spare = self.is_all_up() && self.has_members_besides(id, 2);
        match step {
            Step::Restart { .. } if self.stores[&id].engine.is_some() => {
                self.stop(id);
                self.start(id);
            }
            Step::PowerCut { .. } | Step::Replace { .. } if can_spare => {
                self.stop(id);
                let log = self.fresh();
                let store = self.stores.get_mut(&id).unwrap();
                store.boot += 1;
                if let Step::Replace { .. } = step {
                    (store.disk, store.log) = (SimDisk::with_deferred_reads(log), log);
                } else {
                    store.disk.cut_power(&mut self.random);
                }
                self.start(id);
            }
            Step::Rot { .. } => {
                self.has_damage = true;
                self.stop(id);
                let disk = self.stores[&id].disk.clone();
                disk.damage(&mut self.random);
                self.start(id);
            }
            _ => {
                let Some(engine) = &mut self.stores.get_mut(&id).unwrap().engine else { return };
                match step {
                    Step::Checkpoint { .. } => engine.checkpoint().unwrap(),
                    Step::Idle { .. } => (0..20).for_each(|_| engine.commit(&mut |_, _| {}).unwrap()),
                    _ => {}
                }
            }
        }
    }

    fn do_to_volume(&mut self, id: VolumeId, step: Step) -> Result<(), String> {
        match step {
            Step::Clone { snapshot, .. } if self.volumes.len() < VOLUMES_MAX => {
                self.clone_of(id, snapshot).map(drop)
            }
            Step::Generations { count, .. } if self.volumes.len() < VOLUMES_MAX => {
                (0..count).try_fold(id, |id, _| self.replace_with_clone(id)).map(drop)
            }
            Step::Delete { .. } => {
                self.delete(id);
                Ok(())
            }
            Step::Write { first, count, zero, .. } => self.write(id, first..first + count, zero),
            Step::Read { .. } => self.check_owner(id),
            Step::Snapshot { .. } => self.take_snapshot(id),
            Step::Forget { snapshot, .. } => {
                let Some((snapshot, ..)) = self.snapshot_of(id, snapshot) else { return Ok(()) };
                self.operate(id, VolumeOp::DeleteSnapshot { snapshot })?;
                self.volumes.get_mut(&id).unwrap().snapshots.remove(&snapshot);
                Ok(())
            }
            Step::Revert { snapshot, .. } => {
                let Some((snapshot, _, blocks)) = self.snapshot_of(id, snapshot) else { return Ok(()) };
                self.operate(id, VolumeOp::Revert { snapshot })?;
                self.volumes.get_mut(&id).unwrap().live = blocks;
                Ok(())
            }
            Step::NewOwner { .. } => self.own(id),
            Step::Close { .. } => {
                self.command(id, Command::Flush)?;
                self.conns.retain(|_, conn| conn.volume != id);
                let volume = self.volumes.get_mut(&id).unwrap();
                volume.routes.clear();
                volume.is_closed = true;
                Ok(())
            }
            Step::Diverge { store, .. } | Step::Remake { store, .. }
                if self.is_all_up() && self.has_members_besides(StoreId(store), 2) =>
            {
                self.disrupt_replica(id, StoreId(store), step)
            }
            _ => Ok(()),
        }
    }

    fn snapshot_of(&self, id: VolumeId, at: usize) -> Option<(SnapshotId, Tail, Blocks)> {
        let snapshots = &self.volumes[&id].snapshots;
        let found = snapshots.iter().nth(at % snapshots.len().max(1));
        found.map(|(id, (tail, blocks))| (*id, *tail, blocks.clone()))
    }

    fn take_snapshot(&mut self, id: VolumeId) -> Result<(), String> {
        let snapshot = SnapshotId(self.fresh());
        let tail = self.operate(id, VolumeOp::Snapshot { snapshot })?;
        let volume = self.volumes.get_mut(&id).unwrap();
        volume.snapshots.insert(snapshot, (tail, volume.live.clone()));
        Ok(())
    }

    fn delete(&mut self, id: VolumeId) {
        self.conns.retain(|_, conn| conn.volume != id);
        self.volumes.remove(&id);
        self.deleted.insert(id);
        (1..=HOSTS).for_each(|store| self.delete_at(StoreId(store), id));
    }

    /// Writes to a volume, clones it and deletes it. Returns the clone.
    fn replace_with_clone(&mut self, id: VolumeId) -> Result<VolumeId, String> {
        let first = self.random.below(BLOCKS - 1);
        self.write(id, first..first + 2, false)?;
        self.take_snapshot(id)?;
        let latest = self.volumes[&id].snapshots.len() - 1;
        let clone = self.clone_of(id, latest)?.expect("it has the snapshot");
        self.delete(id);
        Ok(clone)
    }

    fn clone_of(&mut self, origin: VolumeId, snapshot: usize) -> Result<Option<VolumeId>, String> {
        let Some((snapshot, at, blocks)) = self.snapshot_of(origin, snapshot) else { return Ok(None) };
        let is_serving = |member: &&IsrMember| {
            self.stores[&member.store].engine.is_some()
                && self.incarnation_of(member.store) == member.incarnation
        };
        let isr = self.volumes[&origin].pool.isr.iter().filter(is_serving).cloned().collect();
        let clone = self.create(isr, blocks)?;
        self.operate(clone, VolumeOp::Clone { origin, snapshot, at })?;
        self.origins.insert(clone, (origin, snapshot));
        Ok(Some(clone))
    }

    fn write(&mut self, id: VolumeId, blocks: std::ops::Range<u64>, zero: bool) -> Result<(), String> {
        let content = if zero { 0 } else { self.fresh() };
        match self.command(id, write_command(id, blocks.clone(), content))? {
            Reply::Done(Ok(())) => {}
            reply => return Err(format!("{id}: {reply:?}")),
        }
        let live = &mut self.volumes.get_mut(&id).unwrap().live;
        blocks.for_each(|block| live[block as usize] = content);
        Ok(())
    }

    /// Makes a volume's replica in `store` diverge from its other replicas or, for any other `step`, deletes it so that
    /// it is resynced.
    fn disrupt_replica(&mut self, id: VolumeId, store: StoreId, step: Step) -> Result<(), String> {
        if let Step::Diverge { ops, .. } = step {
            let here = IsrMember { store, incarnation: self.incarnation_of(store) };
            return if self.volumes[&id].pool.isr.contains(&here) {
                self.diverge(id, store, ops)
            } else {
                Ok(())
            };
        }
        if self.volumes[&id].is_closed {
            return Ok(());
        }
        self.delete_at(store, id);
        for (generation, _) in self.conns.extract_if(.., |_, conn| (conn.volume, conn.store) == (id, store)) {
            self.queue.push_back((id, Input::Disconnected { store, generation }));
            self.dropped.push((id, store));
        }
        self.run();
        self.wait(MOMENT);
        Ok(())
    }
}
