//! Secondary indexes of the state, which make the planner's cost depend on the work in progress and not on the pool's
//! size.
//!
//! ```text
//!  tables as last seen ──diff (shared parts are passed over)──▶ changed objects ──▶ entries of the index
//! ```
//! `apply` updates the index after each entry. The index remembers the tables that it was built from, so it catches up
//! with any change to them, and with a freshly decoded state. It is never serialised and is ignored when states are
//! compared; [`invariants::check`](crate::invariants::check) compares it with a rebuilt index.

use super::{
    BackupJob, Host, HostDisk, Migration, PoolState, Snapshot, SnapshotPurpose, SnapshotState, Table, Task,
    TaskKind, Vm, VmSnapshot, Volume, keys::KeyIndex,
};
use imbl::{OrdMap, OrdSet};
use std::collections::BTreeSet;
use types::{ByteCount, HostId, MigrationId, SnapshotId, StoreId, TaskId, VolumeId};

/// Incrementally maintained indexes of a pool state; see the [module documentation](self).
#[derive(Debug, Clone, Default)]
pub struct Index {
    seen: IndexedTables,
    running_tasks: OrdSet<TaskId>,
    running_migrations: OrdSet<MigrationId>,
    pub(super) vm_keys: KeyIndex<Vm>,
    pub(super) volume_keys: KeyIndex<Volume>,
    pub(super) vm_snapshot_keys: KeyIndex<VmSnapshot>,
    pub(super) snapshot_keys: KeyIndex<Snapshot>,
    replicas_at: OrdMap<StoreId, OrdSet<VolumeId>>,
    /// The number of replicas of each size on a store.
    replica_sizes: OrdMap<(StoreId, ByteCount), usize>,
    unsettled: OrdSet<VolumeId>,
    by_scrub: OrdSet<(u64, VolumeId)>,
    by_end: OrdSet<(u64, SnapshotId)>,
    trash: OrdSet<VolumeId>,
}

/// The pool state's tables as of the last update of its indexes.
#[derive(Debug, Clone, Default)]
struct IndexedTables {
    hosts: Table<HostId, Host>,
    disks: Table<StoreId, HostDisk>,
    volumes: Table<VolumeId, Volume>,
    snapshots: Table<SnapshotId, Snapshot>,
    tasks: Table<TaskId, Task>,
    migrations: Table<MigrationId, Migration>,
    backup_jobs: Table<TaskId, BackupJob>,
}

/// Any two `Index` values compare equal, because they only hold data derived from the rest of the pool state.
impl PartialEq for Index {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Index {
    /// Returns whether two indexes have the same content.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        self.running_tasks == other.running_tasks
            && self.running_migrations == other.running_migrations
            && self.vm_keys.agrees_with(&other.vm_keys)
            && self.volume_keys.agrees_with(&other.volume_keys)
            && self.vm_snapshot_keys.agrees_with(&other.vm_snapshot_keys)
            && self.snapshot_keys.agrees_with(&other.snapshot_keys)
            && self.replicas_at == other.replicas_at
            && self.replica_sizes == other.replica_sizes
            && self.unsettled == other.unsettled
            && self.by_scrub == other.by_scrub
            && self.by_end == other.by_end
            && self.trash == other.trash
    }

    /// Returns the ids of all running tasks.
    pub(crate) fn running_tasks(&self) -> impl Iterator<Item = TaskId> {
        self.running_tasks.iter().copied()
    }

    /// Returns the ids of all migrations that have not ended.
    pub(crate) fn running_migrations(&self) -> impl Iterator<Item = MigrationId> {
        self.running_migrations.iter().copied()
    }

    /// Returns the volumes that need action now or may need it later. A volume is omitted only if it has its wanted
    /// replicas, all in sync on hosts that are up and not being removed, and has no volume process, pending operation
    /// or scrub. A snapshot that a VM process must take counts as a pending operation.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = VolumeId> {
        self.unsettled.iter().copied()
    }

    /// Returns (start time of the current scrub interval, volume) pairs, least recently scrubbed volume first.
    pub(crate) fn by_scrub(&self) -> impl Iterator<Item = (u64, VolumeId)> {
        self.by_scrub.iter().copied()
    }

    /// Returns the volumes in the trash.
    pub(crate) fn trash(&self) -> impl Iterator<Item = VolumeId> {
        self.trash.iter().copied()
    }

    /// Returns the snapshots that expire, with their expiry time, earliest first.
    pub(crate) fn by_end(&self) -> impl Iterator<Item = (u64, SnapshotId)> {
        self.by_end.iter().copied()
    }
}

/// Inserts `value` into the set `index[key]` or removes it, depending on `wanted`. A set that becomes empty is dropped.
fn place<K: Ord + Clone, V: Ord + Clone>(
    index: &mut OrdMap<K, OrdSet<V>>,
    key: K,
    value: V,
    wanted: Membership,
) {
    match wanted {
        Membership::In => _ = index.entry(key).or_default().insert(value),
        Membership::Out => {
            let emptied = index.get_mut(&key).is_some_and(|set| {
                set.remove(&value);
                set.is_empty()
            });
            if emptied {
                index.remove(&key);
            }
        }
    }
}

fn set<V: Ord + Clone>(index: &mut OrdSet<V>, value: V, wanted: Membership) {
    match wanted {
        Membership::In => _ = index.insert(value),
        Membership::Out => _ = index.remove(&value),
    }
}

/// Updates the numbers of replicas by store and size for a volume that changed from `old` to `new`.
fn count_replicas(
    counts: &mut OrdMap<(StoreId, ByteCount), usize>,
    old: Option<&Volume>,
    new: Option<&Volume>,
) {
    for (volume, step) in [(new, 1), (old, -1)] {
        for key in volume.into_iter().flat_map(|it| it.replicas.iter().map(|store| (*store, it.size))) {
            match counts.get(&key).unwrap_or(&0).saturating_add_signed(step) {
                0 => counts.remove(&key),
                count => counts.insert(key, count),
            };
        }
    }
}

/// Returns whether a snapshot is still being taken or deleted.
fn is_pending(snapshot: &Snapshot) -> bool {
    // A backup reads its snapshot through the owner.
    matches!(snapshot.purpose, SnapshotPurpose::Capture(_))
        || !matches!(snapshot.state, SnapshotState::Ready { .. })
}

/// Whether an object belongs in a given set of the pool state's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Membership {
    In,
    Out,
}

impl From<bool> for Membership {
    fn from(is_in: bool) -> Self {
        if is_in { Self::In } else { Self::Out }
    }
}

impl PoolState {
    /// Returns the numbers of replicas by store and size, including the volumes that the current entry has changed.
    pub(crate) fn replica_sizes(&self) -> OrdMap<(StoreId, ByteCount), usize> {
        let mut counts = self.index.replica_sizes.clone();
        self.index.seen.volumes.changes(&self.volumes, |_, old, new| count_replicas(&mut counts, old, new));
        counts
    }

    /// Rebuilds the pool state's lookup index from scratch and returns it, leaving the state unchanged.
    pub(crate) fn rebuilt_index(&self) -> Index {
        let mut state = Self { index: Index::default(), ..self.clone() };
        state.update_index();
        state.index
    }

    /// Updates the pool state's derived lookup index to match its tables of hosts, disks and volumes.
    pub(crate) fn update_index(&mut self) {
        let mut index = std::mem::take(&mut self.index);
        let (mut hosts, mut volumes) = (BTreeSet::new(), BTreeSet::new());
        index.vm_keys.follow(&self.vms);
        index.volume_keys.follow(&self.volumes);
        index.vm_snapshot_keys.follow(&self.vm_snapshots);
        index.snapshot_keys.follow(&self.snapshots);
        index.follow_work(self, &mut hosts);
        index.follow_hosts(self, &mut hosts);
        let of_hosts = hosts.into_iter().flat_map(|host| self.stores_of(host)).map(|store| store.id());
        let mut stores: BTreeSet<StoreId> = of_hosts.collect();
        index.follow_disks(self, &mut stores);
        for store in stores {
            volumes.extend(index.replicas_at.get(&store).into_iter().flatten());
        }
        index.follow_volumes(self, &mut volumes);
        for id in volumes {
            let unsettled = self.volumes.get(&id).is_some_and(|volume| !self.is_settled(volume));
            set(&mut index.unsettled, id, unsettled.into());
        }
        self.index = index;
    }

    /// Returns whether a volume needs no action; see [`Index::unsettled`].
    fn is_settled(&self, volume: &Volume) -> bool {
        let serves = |id: &StoreId| {
            let up = self.store(*id).is_some_and(|store| store.is_up());
            up && !self.is_behind(volume, *id) && self.store_removal_policy(*id).is_none()
        };
        volume.replicas.len() == volume.replicas_wanted as usize
            && volume.isr.len() == volume.replicas.len()
            && volume.replicas.iter().all(serves)
            && volume.service.is_none()
            && volume.scrub.is_none()
            && volume.moving.is_none()
            && volume.rewriting.is_none() && !self.is_read_for_backup(volume)
            // A volume with a pending snapshot is never settled. The process that must take the snapshot depends on the
            // state of the volume's VM, which can change without any change to the volume.
            && self.snapshots_of(volume.id).all(|snapshot| !is_pending(snapshot))
    }
}

impl Index {
    /// Updates the index with the changes to tasks and migrations. Adds to `concerned` each host whose
    /// removal task changed.
    fn follow_work(&mut self, state: &PoolState, concerned: &mut BTreeSet<HostId>) {
        let tasks = std::mem::replace(&mut self.seen.tasks, state.tasks.clone());
        tasks.changes(&state.tasks, |id, old, new| {
            set(&mut self.running_tasks, *id, new.is_some_and(Task::is_running).into());
            if let Some(TaskKind::HostRemove { host, .. }) = old.or(new).map(|task| task.kind) {
                concerned.insert(host);
            }
        });
        let migrations = std::mem::replace(&mut self.seen.migrations, state.migrations.clone());
        migrations.changes(&state.migrations, |id, _, new| {
            set(&mut self.running_migrations, *id, new.is_some_and(Migration::is_running).into());
        });
    }

    /// Collects the hosts with changes that affect the health of their replicas.
    fn follow_hosts(&mut self, state: &PoolState, concerned: &mut BTreeSet<HostId>) {
        let hosts = std::mem::replace(&mut self.seen.hosts, state.hosts.clone());
        let facts = |host: &Host| (host.state, host.duty, host.disk_duty, host.incarnation.clone());
        hosts.changes(&state.hosts, |id, old, new| {
            if old.map(facts) != new.map(facts) {
                concerned.insert(*id);
            }
        });
    }

    /// Adds to `concerned` each additional host disk whose maintenance state, problem or incarnation has changed, since
    /// these affect the health of its replicas.
    fn follow_disks(&mut self, state: &PoolState, concerned: &mut BTreeSet<StoreId>) {
        let disks = std::mem::replace(&mut self.seen.disks, state.disks.clone());
        let facts = |disk: &HostDisk| (disk.duty, disk.problem.clone(), disk.incarnation.clone());
        disks.changes(&state.disks, |id, old, new| {
            if old.map(facts) != new.map(facts) {
                concerned.insert(*id);
            }
        });
    }

    /// Updates the index for the volumes and snapshots that changed in `state`, and adds the affected volumes to
    /// `changed`.
    fn follow_volumes(&mut self, state: &PoolState, changed: &mut BTreeSet<VolumeId>) {
        let volumes = std::mem::replace(&mut self.seen.volumes, state.volumes.clone());
        volumes.changes(&state.volumes, |id, old, new| {
            changed.insert(*id);
            set(&mut self.trash, *id, new.is_some_and(|it| it.trashed.is_some()).into());
            let replicas = |volume: Option<&Volume>| volume.map(|it| it.replicas.clone()).unwrap_or_default();
            let (from, to) = (replicas(old), replicas(new));
            if from != to {
                from.into_iter().for_each(|store| place(&mut self.replicas_at, store, *id, Membership::Out));
                to.into_iter().for_each(|store| place(&mut self.replicas_at, store, *id, Membership::In));
            }
            count_replicas(&mut self.replica_sizes, old, new);
            let (from, to) = (old.map(|it| it.scrub_from_ms), new.map(|it| it.scrub_from_ms));
            if from != to {
                from.into_iter().for_each(|ms| set(&mut self.by_scrub, (ms, *id), Membership::Out));
                to.into_iter().for_each(|ms| set(&mut self.by_scrub, (ms, *id), Membership::In));
            }
        });
        let jobs = std::mem::replace(&mut self.seen.backup_jobs, state.backup_jobs.clone());
        jobs.changes(&state.backup_jobs, |_, old, new| {
            let captures = [old, new].into_iter().filter_map(|job| job?.capture.as_ref());
            changed.extend(captures.flat_map(|capture| &capture.disks).map(|disk| disk.volume));
        });
        let snapshots = std::mem::replace(&mut self.seen.snapshots, state.snapshots.clone());
        snapshots.changes(&state.snapshots, |id, old, new| {
            if old.map(is_pending) != new.map(is_pending) {
                changed.extend([old, new].into_iter().flatten().map(|it| it.volume));
            }
            let end = |snapshot: &Snapshot| Some(snapshot.delete_ms).filter(|ms| *ms != 0);
            let (from, to) = (old.and_then(end), new.and_then(end));
            if from != to {
                from.into_iter().for_each(|ms| set(&mut self.by_end, (ms, *id), Membership::Out));
                to.into_iter().for_each(|ms| set(&mut self.by_end, (ms, *id), Membership::In));
            }
        });
    }
}
