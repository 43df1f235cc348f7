//! Host disks, which store replicas: adding, failure, draining and removal.
//!
//! ```text
//!  AddDisk ─▶ host creates the store ──── DiskServes ─▶ up ⇄ failed
//!                                                        │ RemoveDisk
//!                                                        ▼
//!                 draining, per replica: add one elsewhere ─▶ in sync ─▶ drop the old replica ─▶ removed
//! ```
//! The replacement replica may be on another disk of the same host. The volume then has two replicas on that host until
//! the new one is in sync.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_length, find_mut, placement::search::check_no_witness, truncate_text},
    command::DiskServes,
    limits::{DISK_PATH_BYTES_MAX, DISKS_PER_HOST_MAX, FACT_BYTES_MAX, PLANNED_WORK_MS},
    outcome::Outcome,
    rejection::{DiskRejection, Field, ObjectKind, Rejection},
    state::{
        Copies, DiskMaintenance, DiskProblem, EventKind, HostDisk, PoolState, StoreSpace, TaskKind,
        TaskState, Volume,
    },
};
use std::collections::BTreeMap;
use types::{HostId, StoreId, TaskId};

impl PoolState {
    /// If a store is being drained for the removal of its host or disk, returns whether its volumes may end up with
    /// fewer replicas. Returns `None` for any other store.
    #[must_use]
    pub fn store_removal_policy(&self, id: StoreId) -> Option<Copies> {
        let store = self.store(id)?;
        let with_disk = match store.duty() {
            DiskMaintenance::Active => None,
            DiskMaintenance::Unused => Some(Copies::AsMany),
            DiskMaintenance::Leaving { task } => match self.tasks.get(&task).map(|task| task.kind) {
                Some(TaskKind::DiskRemove { copies, .. }) => Some(copies),
                _ => Some(Copies::AsMany),
            },
        };
        self.host_removal_policy(store.host.id).max(with_disk)
    }

    /// Returns the number of volumes that have a replica on `store`.
    #[must_use]
    pub fn replicas_on(&self, store: StoreId) -> usize {
        self.volumes.values().filter(|volume| volume.replicas.contains(&store)).count()
    }

    /// Returns the number of replicas per store, omitting stores that have none.
    #[must_use]
    pub fn replica_counts(&self) -> BTreeMap<StoreId, usize> {
        let mut counts = BTreeMap::new();
        for store in self.volumes.values().flat_map(|volume| &volume.replicas) {
            *counts.entry(*store).or_default() += 1;
        }
        counts
    }

    /// Validates the directory for a new disk, which must not overlap with that of another store on the host.
    ///
    /// # Errors
    /// Fails if the path overlaps with another store's directory or is not a valid absolute path.
    pub fn check_disk_path(&self, host: HostId, path: &str) -> Result<(), Rejection> {
        let bad = |problem: &str| {
            let (path, problem) = (truncate_text(path), problem.to_owned());
            Err(DiskRejection::BadPath { path, problem }.into())
        };
        if !path.starts_with('/') {
            return bad("it does not begin with /");
        }
        if path.len() > DISK_PATH_BYTES_MAX {
            return bad("it is too long");
        }
        if path.chars().any(char::is_control) {
            return bad("it has control characters");
        }
        let parts: Vec<&str> = parts_of(path).collect();
        if parts.is_empty() {
            return bad("it is the root of the file system");
        }
        if parts.iter().any(|part| matches!(*part, "." | "..")) {
            return bad("it has `.` or `..` in it");
        }
        let shares = |other: &&HostDisk| {
            let others: Vec<&str> = parts_of(&other.path).collect();
            parts.starts_with(&others) || others.starts_with(&parts)
        };
        match self.disks.values().filter(|disk| disk.host == host).find(shares) {
            Some(other) => {
                let (host, path, other) = (self.host_name(host), path.to_owned(), other.path.clone());
                Err(DiskRejection::PathTaken { host, path, other }.into())
            }
            None => Ok(()),
        }
    }
}

fn parts_of(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|part| !part.is_empty())
}

impl Change<'_> {
    pub(crate) fn add_disk(&mut self, host: HostId, path: &str) -> Applied {
        self.check_member(host)?;
        check_no_witness(self.state.host(host)?)?;
        self.state.check_disk_path(host, path)?;
        let name = self.state.host_name(host);
        if self.state.stores_of(host).count() >= DISKS_PER_HOST_MAX {
            return Err(DiskRejection::TooMany { host: name, max: DISKS_PER_HOST_MAX as u64 }.into());
        }
        let id = StoreId(self.index);
        let disk = HostDisk {
            id,
            host,
            path: format!("/{}", parts_of(path).collect::<Vec<_>>().join("/")),
            incarnation: None,
            replica_fingerprint: None,
            space: None,
            duty: DiskMaintenance::Active,
            problem: None,
            added_ms: self.time_ms,
        };
        self.state.disks.insert(id, disk);
        self.disk_event(id, format!("added to host {name}"));
        Ok(Outcome::Disk(id))
    }

    pub(crate) fn disk_serves(&mut self, report: &DiskServes) -> Applied {
        check_length(Field::ShortText, report.incarnation.0.as_bytes(), FACT_BYTES_MAX)?;
        let disk = self.disk_mut(report.disk)?;
        let before = disk.clone();
        disk.incarnation = Some(report.incarnation.clone());
        disk.replica_fingerprint = Some(report.replica_fingerprint);
        disk.problem = None;
        if *disk != before {
            self.disk_event(report.disk, "serves".into());
        }
        Ok(Outcome::Disk(report.disk))
    }

    pub(crate) fn set_disk_space(&mut self, id: StoreId, space: StoreSpace) -> Applied {
        let disk = self.disk_mut(id)?;
        let had_room = disk.space.is_none_or(|space| space.has_space());
        disk.space = Some(space);
        if space.has_space() != had_room {
            let word = if had_room { "takes no further replicas" } else { "takes replicas again" };
            self.disk_event(id, format!("{word}: it is {} percent full", space.percent()));
        }
        Ok(Outcome::Disk(id))
    }

    pub(crate) fn disk_failed(&mut self, id: StoreId, problem: &str) -> Applied {
        let (time_ms, text) = (self.time_ms, truncate_text(problem));
        let disk = self.disk_mut(id)?;
        let since_ms = disk.problem.as_ref().map_or(time_ms, |before| before.since_ms);
        let is_new = disk.problem.as_ref().is_none_or(|before| before.text != text);
        disk.problem = Some(DiskProblem { text: text.clone(), since_ms });
        if is_new {
            self.disk_event(id, format!("can't be used: {text}"));
        }
        Ok(Outcome::Disk(id))
    }

    pub(crate) fn remove_disk(&mut self, id: StoreId, copies: Copies) -> Applied {
        self.check_store(id)?;
        let store = self.store(id)?;
        if let DiskMaintenance::Leaving { task } = store.duty() {
            return Ok(Outcome::Task(task));
        }
        if store.duty() == DiskMaintenance::Unused {
            return Err(DiskRejection::Leaving { disk: store.name() }.into());
        }
        if !store.is_up() {
            self.check_available_without_disk(id)?;
        }
        if copies == Copies::AsMany {
            self.check_disk_replicas_fit_elsewhere(id)?;
        }
        self.start_disk_drain(id, copies)
    }

    pub(crate) fn use_disk(&mut self, id: StoreId) -> Applied {
        self.check_store(id)?;
        let store = self.store(id)?;
        match store.duty() {
            DiskMaintenance::Active => return Err(DiskRejection::InUse { disk: store.name() }.into()),
            DiskMaintenance::Leaving { task } => self.end_task(task, TaskState::Cancelled),
            DiskMaintenance::Unused => {}
        }
        self.reactivate_disk(id)?;
        self.disk_event(id, "takes replicas again".into());
        Ok(Outcome::Disk(id))
    }

    fn start_disk_drain(&mut self, id: StoreId, copies: Copies) -> Applied {
        let object = format!("disk {}", self.state.store_name(id));
        let task = self.create_pool_task(TaskKind::DiskRemove { disk: id, copies }, object, PLANNED_WORK_MS);
        self.set_disk_service_state(id, DiskMaintenance::Leaving { task })?;
        Ok(Outcome::Task(task))
    }

    /// Checks that every replica on a disk can be placed on another store.
    fn check_disk_replicas_fit_elsewhere(&self, id: StoreId) -> Result<(), Rejection> {
        for volume in self.state.volumes.values().filter(|volume| volume.replicas.contains(&id)) {
            let others = self.state.count_replica_hosts(volume, Some(id)) as u64;
            if others < volume.replicas_wanted.into() {
                let (wanted, disk) = (volume.replicas_wanted.into(), self.state.store_name(id));
                let volume = volume.name.clone();
                return Err(DiskRejection::ReplicasWouldBeFewer { volume, disk, wanted, others }.into());
            }
        }
        Ok(())
    }

    /// Checks that every volume on an unusable disk is available without that disk. Data that exists only on the disk
    /// can never be copied off it.
    fn check_available_without_disk(&self, id: StoreId) -> Result<(), Rejection> {
        let mut here = self.state.volumes.values().filter(|volume| volume.replicas.contains(&id));
        match here.find(|volume| self.state.why_unavailable(volume).is_some()) {
            None => Ok(()),
            Some(volume) => {
                let (disk, volume) = (self.state.store_name(id), volume.name.clone());
                Err(DiskRejection::LastReplica { disk, volume }.into())
            }
        }
    }

    /// Returns whether a disk that is being removed is empty: neither a volume nor the post-recovery replica inventory
    /// lists a replica on it.
    pub(crate) fn disk_is_empty(&self, id: StoreId) -> bool {
        self.state.replicas_on(id) == 0 && self.state.inventory_volumes_on(id).is_empty()
    }

    /// Completes the removal of a drained disk. An additional disk is deleted from the state; a host's first disk holds
    /// the data directory, so it is only marked as unused.
    pub(crate) fn finish_disk_removal(&mut self, id: StoreId, task: TaskId) -> Result<(), Rejection> {
        self.end_task(task, TaskState::Done);
        if self.state.disks.get(&id).is_none() {
            let message = "is empty and takes no new replicas";
            self.disk_event(id, message.into());
            return self.set_disk_service_state(id, DiskMaintenance::Unused);
        }
        self.disk_event(id, "has no replicas any more and was removed".into());
        self.forget_disk(id)
    }

    /// Aborts a disk removal that was cancelled or timed out. Replicas that were already relocated stay on their new
    /// disks.
    pub(crate) fn abort_disk_removal(&mut self, id: StoreId, end: TaskState) -> Result<(), Rejection> {
        self.end_disk_removal(id, end)?;
        self.reactivate_disk(id)
    }

    /// Ends the disk's removal task, if there is one, and marks the disk as active.
    pub(crate) fn end_disk_removal(&mut self, id: StoreId, end: TaskState) -> Result<(), Rejection> {
        if let Some(DiskMaintenance::Leaving { task }) = self.state.store(id).map(|store| store.duty()) {
            self.end_task(task, end);
            self.set_disk_service_state(id, DiskMaintenance::Active)?;
        }
        Ok(())
    }

    /// Puts a disk back into service. If a volume has meanwhile gained a replica on another disk of the same host, one
    /// of the two replicas is dropped.
    fn reactivate_disk(&mut self, id: StoreId) -> Result<(), Rejection> {
        self.set_disk_service_state(id, DiskMaintenance::Active)?;
        let host = self.state.host_of_store(id);
        let twin = |volume: &Volume| {
            let is_there = |store: &StoreId| *store != id && self.state.host_of_store(*store) == host;
            let stays = |store: &StoreId| self.state.store_removal_policy(*store).is_none();
            let twin = volume.replicas.iter().copied().find(|store| is_there(store) && stays(store))?;
            // Of the host's two replicas, keep the one that is up to date, or failing that, the one that is still in
            // the in-sync set.
            let worth = |store| volume.isr_member(store).map(|member| self.state.is_current(member));
            Some((volume.id, if worth(twin) > worth(id) { id } else { twin }))
        };
        let here = self.state.volumes.values().filter(|volume| volume.replicas.contains(&id));
        for (volume, goes) in here.filter_map(twin).collect::<Vec<_>>() {
            // While the volume awaits the replica inventory after a pool recovery, refuse to drop one of the host's two
            // replicas: either may be the only one with the data.
            if self.state.awaits_inventory(volume) && !self.state.replays(OldRule::EarlyReplicaDrop) {
                self.state.check_available(self.state.volume(volume)?)?;
            }
            let volume = self.volume_mut(volume)?;
            volume.drop_replica(goes);
            volume.isr_version = volume.isr_version.next();
        }
        Ok(())
    }

    /// Removes a disk that has no replicas from the pool state.
    pub(crate) fn forget_disk(&mut self, id: StoreId) -> Result<(), Rejection> {
        let holds = |volume: &&Volume| volume.unclaimed_at.contains(&id);
        for volume in self.state.volumes.values().filter(holds).map(|volume| volume.id).collect::<Vec<_>>() {
            self.volume_mut(volume)?.unclaimed_at.retain(|store| *store != id);
        }
        self.forget_unclaimed_at(id);
        self.state.disks.remove(&id);
        self.remove_store_from_inventory(id)
    }

    fn set_disk_service_state(&mut self, id: StoreId, duty: DiskMaintenance) -> Result<(), Rejection> {
        match self.state.disks.get_mut(&id) {
            Some(disk) => disk.duty = duty,
            None => self.host_mut(HostId(id.0))?.disk_duty = duty,
        }
        Ok(())
    }

    fn disk_mut(&mut self, id: StoreId) -> Result<&mut HostDisk, Rejection> {
        find_mut(&mut self.state.disks, &id, ObjectKind::Disk)
    }

    fn store(&self, id: StoreId) -> Result<crate::state::Store<'_>, Rejection> {
        let unknown = || Rejection::NotFound { kind: ObjectKind::Disk, text: id.to_string() };
        self.state.store(id).ok_or_else(unknown)
    }

    fn check_store(&self, id: StoreId) -> Result<(), Rejection> {
        self.check_member(self.store(id)?.host.id)
    }

    fn disk_event(&mut self, id: StoreId, message: String) {
        let object = format!("disk {}", self.state.store_name(id));
        self.event(EventKind::Disk, object, message);
    }
}
