//! Checks at the end of a simulation run: clears all faults, then verifies data, replicas, snapshots, space usage and
//! tasks.

use crate::parts::{Block, End};
use crate::wear::make_space;
use crate::world::{MOMENT, World};
use pool_state::{
    explain::{OwnerReport, OwnerReports, Stall},
    state::{Task, Volume},
};
use std::collections::BTreeSet;
use std::time::Duration;
use storage::owner::ResyncObstacle;
use storage::replica::Reader;
use types::limits::BLOCK_BYTES;
use types::{HostId, SnapshotId, StoreId, VolumeId};

/// Simulated time in milliseconds within which every task should have finished.
const TASK_AGE_MS_MAX: u64 = 300_000;

fn stall(obstacle: ResyncObstacle) -> Stall {
    match obstacle {
        ResyncObstacle::Unreachable => Stall::Unreachable,
        ResyncObstacle::Refused => Stall::Refused,
        ResyncObstacle::NoSpace => Stall::NoSpace,
        ResyncObstacle::NoSource => Stall::NoSource,
        ResyncObstacle::AwaitsOrigin => Stall::AwaitsOrigin,
        ResyncObstacle::TooSlow => Stall::TooSlow,
        ResyncObstacle::Failed => Stall::Failed,
    }
}

impl World {
    /// Restores all hosts and their original disks, then verifies that all volumes are readable and that no data was
    /// lost unless it was deleted.
    ///
    /// # Errors
    /// Fails if data is missing or differs from what was written.
    pub fn finish(&mut self) -> Result<(), String> {
        for host in self.hosts.values_mut() {
            host.slots.values_mut().for_each(|slot| slot.has_failed = false);
        }
        (self.planned_fault, self.pending_power_cut) = (None, None);
        std::mem::take(&mut self.full).values().for_each(make_space);
        self.replug_all();
        for host in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.start(host);
        }
        self.wait(Duration::from_secs(30));
        self.restore_hosts();
        self.start_all_vms();
        self.wait_for_start_order();
        if let Some(vm) = self.starved_vm() {
            return Err(format!("{vm} still stands still for memory that can't come"));
        }
        self.check_all()?;
        self.await_no_problem(Self::lacking_replica)?;
        self.await_no_problem(Self::wrong_snapshots)?;
        self.await_no_problem(Self::wasted_space)?;
        self.await_no_problem(|world| world.silent_task(0))?;
        for host in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.stop(host, End::Killed);
            self.start(host);
        }
        self.wait(MOMENT);
        self.check_all().map_err(|error| format!("after a restart {error}"))?;
        for id in &self.stash.unknown {
            if !self.is_stored(*id) {
                return Err(format!("{id} is newer than the recovered state, and its data is gone"));
            }
        }
        Ok(())
    }

    /// Returns whether any simulated disk, installed in a host or removed from one, holds data of the volume.
    pub(crate) fn is_stored(&self, id: VolumeId) -> bool {
        let slots = self.hosts.values().flat_map(|host| host.slots.values());
        let mut engines = slots.filter_map(|slot| slot.engine.as_ref());
        engines.any(|engine| engine.reader().volumes().contains(&id)) || self.stash.hold(id)
    }

    /// Reads and verifies all volumes.
    fn check_all(&mut self) -> Result<(), String> {
        for id in self.guests.keys().copied().collect::<Vec<_>>() {
            if !self.check(id)? && !self.check_without_vm(id)? {
                let volume = self.state.volume(id).map_err(|rejection| rejection.to_string())?;
                let missing = self.state.why_unavailable(volume);
                // A volume may be unavailable if it was created on or moved to a temporary disk, or created or moved
                // after the restored backup. Its data must still exist, and the pool must report why it is unavailable.
                let is_there = self.is_stored(id) || self.guests[&id].is_blank();
                if missing.is_some() && is_there || self.may_be_damaged(id) {
                    continue;
                }
                return Err(format!(
                    "{id} can't be read at the end: {missing:?}; {:?}; {}",
                    volume.service,
                    self.describe(id)
                ));
            }
        }
        Ok(())
    }

    /// Checks that a new volume requests the default number of replicas, regardless of how many hosts are drained or
    /// down.
    pub(crate) fn check_default_replicas(&self, id: VolumeId) -> Result<(), String> {
        let keeps_replicas = |host: &HostId| {
            self.state
                .stores_of(*host)
                .any(|store| store.duty() == pool_state::state::DiskMaintenance::Active)
        };
        let hosts = self.state.members().map(|host| host.id).filter(keeps_replicas).count();
        let expected = hosts.clamp(1, self.state.settings.replicas_default as usize);
        match self.state.volumes.get(&id).map(|volume| volume.replicas_wanted as usize) {
            Some(wanted) if wanted < expected => {
                Err(format!("{id} wants {wanted} replicas in a pool of {hosts} hosts"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the volumes that can be opened and have no replica on the disk that the simulation corrupts at random.
    fn sound_volumes(&self) -> impl Iterator<Item = &Volume> {
        let volumes = self.guests.keys().filter_map(|id| self.state.volumes.get(id));
        volumes
            .filter(|volume| self.state.why_unavailable(volume).is_none() && !self.may_be_damaged(volume.id))
    }

    /// Returns a reader for the store of each in-sync replica of a volume.
    fn readers(&self, volume: &Volume) -> Vec<(StoreId, &Reader)> {
        let reader = |store| Some((store, self.slot(store)?.engine.as_ref()?.reader()));
        self.state.serving_members(volume).filter_map(|member| reader(member.store)).collect()
    }

    /// Waits until `find` reports no problem, and returns the remaining problem on timeout.
    fn await_no_problem(&mut self, find: impl Fn(&Self) -> Option<String>) -> Result<(), String> {
        self.wait_for(|world| find(world).is_none());
        find(self).map_or(Ok(()), Err)
    }

    /// Finds a volume with too few in-sync replicas although another replica could be added or resynced.
    fn lacking_replica(&self) -> Option<String> {
        let lacks = |volume: &&Volume| {
            let is_behind = volume.replicas.iter().any(|store| self.state.is_behind(volume, *store));
            let has_place =
                !self.state.settings.ha_braked && self.state.next_replica_store(volume, None).is_some();
            self.state.serving_members(volume).count() < volume.replicas_wanted as usize
                && (is_behind || has_place)
        };
        let volume = self.sound_volumes().find(lacks)?;
        Some(format!(
            "{} does not get its {} replicas: {}",
            volume.id,
            volume.replicas_wanted,
            self.describe(volume.id)
        ))
    }

    /// Describes the first inconsistent snapshot, if any: one that was taken but is no longer listed, or one on which
    /// the pool state and a replica disagree.
    fn wrong_snapshots(&self) -> Option<String> {
        if self.damaged_store.is_some() {
            // Skip this check if a store was deliberately corrupted: it may have lost a snapshot before the volume
            // moved to a healthy disk.
            return None;
        }
        self.sound_volumes().find_map(|volume| {
            let (id, listed): (_, BTreeSet<SnapshotId>) =
                (volume.id, volume.snapshots.iter().copied().collect());
            if let Some(lost) = self.guests[&id].snapshots.keys().find(|taken| !listed.contains(taken)) {
                return Some(format!("{id} does not list {lost}, which nobody has deleted"));
            }
            self.readers(volume).into_iter().find_map(|(store, reader)| {
                let stored: BTreeSet<_> = reader.lineage(id).snapshots.iter().map(|it| it.snapshot).collect();
                (stored != listed).then(|| format!("{id} lists {listed:?}, and has {stored:?} in {store}"))
            })
        })
    }

    /// Finds a store that leaks space: it keeps a deleted volume, or more blocks than a volume and its snapshots hold.
    fn wasted_space(&self) -> Option<String> {
        for (store, slot) in self.hosts.values().flat_map(|host| &host.slots) {
            let is_named =
                |id| self.state.volumes.get(id).is_some_and(|volume| volume.replicas.contains(store));
            let stored = slot.engine.as_ref().map(|engine| engine.reader().volumes()).unwrap_or_default();
            if let Some(id) =
                stored.iter().find(|id| !is_named(id) && !slot.drive.claims.volumes.contains(id))
            {
                return Some(format!("{store} does not free {id}"));
            }
        }
        // Check each volume's space usage, except for linked clones: they retain layers whose data neither the clone
        // nor its origin can see.
        self.sound_volumes().filter(|volume| !self.stash.linked.contains(&volume.id)).find_map(|volume| {
            let (id, guest) = (volume.id, &self.guests[&volume.id]);
            let data = |blocks: &Vec<Block>| blocks.iter().filter(|block| block[..] != [0]).count();
            let of_snapshot = |snapshot| guest.snapshots.get(snapshot).map_or(guest.live.len(), data);
            let blocks = data(&guest.live) + volume.snapshots.iter().map(of_snapshot).sum::<usize>();
            self.readers(volume).into_iter().find_map(|(store, reader)| {
                let used = reader.used_bytes().get(&id).copied().unwrap_or_default() / BLOCK_BYTES as u64;
                (used > blocks as u64)
                    .then(|| format!("{id} uses {used} blocks in {store}, and holds {blocks}"))
            })
        })
    }

    /// Returns the total bytes of volume data in all stores.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        let engines =
            self.hosts.values().flat_map(|host| host.slots.values()).filter_map(|slot| slot.engine.as_ref());
        engines.flat_map(|engine| engine.reader().used_bytes().into_values()).sum()
    }

    /// Finds a task that has run for at least `age_ms` without reporting an obstacle.
    fn silent_task(&self, age_ms: u64) -> Option<String> {
        let is_old =
            |task: &&Task| task.is_running() && task.created_ms.saturating_add(age_ms) <= self.now_ms();
        let is_silent =
            |task: &&Task| self.state.reported_obstacle(task, &self.owner_reports(), self.now_ms()).is_none();
        let task = self.state.tasks.values().filter(is_old).find(is_silent)?;
        let volumes: Vec<String> =
            self.state.volumes_of_task(task).iter().map(|it| self.describe(it.id)).collect();
        Some(format!("{:?} of {} neither ends nor names an obstacle: {volumes:?}", task.kind, task.object))
    }

    /// Checks that every volume reaches its replica count, provided that all hosts are up and no disk is full.
    pub(crate) fn check_replicas(&mut self) -> Result<(), String> {
        let is_sound = self.full.is_empty() && self.hosts.values().all(|host| host.down_since.is_none());
        if is_sound { self.await_no_problem(Self::lacking_replica) } else { Ok(()) }
    }

    /// Checks that every long-running task reports the obstacle that blocks it.
    pub(crate) fn check_tasks(&mut self) -> Result<(), String> {
        self.await_no_problem(|world| world.silent_task(TASK_AGE_MS_MAX))
    }

    /// Collects the resync obstacles reported by owners whose daemon is running.
    fn owner_reports(&self) -> OwnerReports {
        let is_up = |host| self.hosts.get(&host).is_some_and(|host| host.down_since.is_none());
        let processes = self.processes.iter().filter(|(_, process)| is_up(process.host));
        let reports = processes.map(|(id, process)| {
            let stalled = process.owner.faults().stalled.into_iter();
            let stalled = stalled.map(|stalled| (stalled.store, stall(stalled.obstacle))).collect();
            (*id, OwnerReport { lacks_space: process.owner.status().lacks_space, stalled })
        });
        reports.collect()
    }
}
