//! Faults that affect several hosts at once, and the final checks of a run.

use super::lab::Lab;
use super::{BLOCKS, HOSTS, WAIT_TIMEOUT};
use crate::owner::core::{Command, CommandId, Input, Reply};
use crate::simulation::contents::write_command;
use crate::simulation::disk::SimDisk;
use crate::types::{IsrMember, VolumeOp};
use std::time::Duration;
use types::{SnapshotId, StoreId, VolumeId};

impl Lab {
    /// Makes the replicas' logs diverge: sends operations to all in-sync members except `lacking`, stops those members,
    /// and lets `lacking` continue alone.
    pub(super) fn diverge(&mut self, id: VolumeId, lacking: StoreId, mut ops: u64) -> Result<(), String> {
        if self.volumes[&id].is_closed {
            self.own(id)?;
        }
        let others: Vec<StoreId> = self.stores.keys().copied().filter(|store| *store != lacking).collect();
        self.stop(lacking);
        let snapshots: Vec<SnapshotId> = self.volumes[&id].snapshots.keys().copied().collect();
        let mut own = Vec::new();
        for _ in 0..1 + ops % 4 {
            ops /= 4;
            let known: Vec<SnapshotId> = snapshots.iter().chain(&own).copied().collect();
            let command = self.any_command(id, &mut ops, &known, &mut own);
            let number = CommandId(self.fresh());
            self.queue.push_back((id, Input::Command { id: number, command }));
            self.run();
            let reply = self.volumes[&id].replies.get(&number);
            if matches!(reply, Some(Reply::Done(Ok(())) | Reply::Operated(Ok(_)))) {
                return Err(format!("{id}: it is acknowledged without {lacking}"));
            }
        }
        // Kill the volume's owner and all replica hosts except `lacking`, the only one that missed the commands above.
        self.conns.retain(|_, conn| conn.volume != id);
        self.volumes.get_mut(&id).unwrap().routes.clear();
        self.queue.clear();
        others.iter().for_each(|store| self.stop(*store));
        self.start(lacking);
        self.own(id)?;
        self.check_owner(id)?;
        // While only one store runs, wait until the in-sync sets of the other volumes have also shrunk to that one
        // replica.
        self.wait(Duration::from_secs(3));
        others.iter().for_each(|store| self.start(*store));
        Ok(())
    }

    /// Returns a random write, snapshot, revert or snapshot deletion; the last two pick from `known`. Updates `own`,
    /// the list of snapshots that only some replicas have.
    fn any_command(
        &mut self,
        id: VolumeId,
        ops: &mut u64,
        known: &[SnapshotId],
        own: &mut Vec<SnapshotId>,
    ) -> Command {
        let any = known.get((*ops / 8) as usize % known.len().max(1)).copied();
        let kind = *ops % 8;
        *ops /= 64;
        let op = match (kind, any) {
            (0..2, _) => {
                let snapshot = SnapshotId(self.fresh());
                own.push(snapshot);
                VolumeOp::Snapshot { snapshot }
            }
            (2, Some(snapshot)) => VolumeOp::Revert { snapshot },
            (3, Some(snapshot)) => {
                own.retain(|own| *own != snapshot);
                VolumeOp::DeleteSnapshot { snapshot }
            }
            _ => {
                let first = *ops % (BLOCKS - 4);
                return write_command(id, first..first + 4, self.fresh());
            }
        };
        Command::Op { op }
    }

    /// Flushes all volumes, then cuts the power of all hosts. Host `late` comes back after the others, and host
    /// `replaced` comes back with an empty disk.
    pub(super) fn cut_all_power(&mut self, late: StoreId, replaced: Option<StoreId>) -> Result<(), String> {
        let ids: Vec<VolumeId> = self.volumes.keys().copied().collect();
        for id in &ids {
            let is_sole = |member: &IsrMember| Some(member.store) == replaced;
            if self.volumes[id].pool.isr.iter().all(is_sole) {
                return Ok(());
            }
            self.command(*id, Command::Flush)?;
        }
        self.conns.clear();
        self.queue.clear();
        self.volumes.values_mut().for_each(|volume| volume.routes.clear());
        for id in self.stores.keys().copied().collect::<Vec<_>>() {
            self.stop(id);
            let log = self.fresh();
            let store = self.stores.get_mut(&id).unwrap();
            store.boot += 1;
            if Some(id) == replaced {
                (store.disk, store.log) = (SimDisk::with_deferred_reads(log), log);
            } else {
                store.disk.cut_power(&mut self.random);
            }
        }
        // Start all hosts so that they report to the pool; then keep the host `late` unreachable for a while.
        for id in self.stores.keys().copied().collect::<Vec<_>>() {
            self.start(id);
        }
        self.stop(late);
        let mut waits = Vec::new();
        for id in &ids {
            if self.own(*id).is_err() {
                waits.push(*id);
            }
        }
        self.start(late);
        for id in waits {
            self.own(id)?;
        }
        ids.into_iter().try_for_each(|id| self.check_owner(id))
    }

    /// Starts all hosts and checks that all replicas get in sync and are identical, also after a restart.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        for store in 1..=HOSTS {
            self.start(StoreId(store));
        }
        for id in self.volumes.keys().copied().collect::<Vec<_>>() {
            if self.volumes[&id].is_closed {
                self.own(id)?;
            }
        }
        let end = self.now + WAIT_TIMEOUT;
        let is_whole = |lab: &Self| {
            let all = HOSTS as usize;
            lab.volumes.values().all(|volume| volume.pool.isr.len() == all && volume.owner.members() == all)
        };
        while !is_whole(self) {
            if self.now > end {
                let all: Vec<String> = self
                    .volumes
                    .iter()
                    .map(|(id, volume)| format!("{id}: {}", volume.owner.describe()))
                    .collect();
                return Err(format!("not in sync: {}", all.join("; ")));
            }
            self.tick();
        }
        self.check_hosts()?;
        for store in 1..=HOSTS {
            self.stop(StoreId(store));
            self.start(StoreId(store));
        }
        self.check_hosts().map_err(|error| format!("after a restart {error}"))
    }
}
