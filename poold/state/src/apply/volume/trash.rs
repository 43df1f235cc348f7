//! The trash. A volume in it keeps its replicas, but has a name that no user can choose, and is in no list or plan.

use crate::{
    apply::{Applied, Change},
    limits::VOLUMES_MAX,
    outcome::Outcome,
    rejection::{ObjectKind, Rejection},
    state::{
        BackupSource, EventKind, PoolState, Table, TaskState, Volume, backup::plan::DAY_MS,
        volume::record::Trashed,
    },
};
use types::VolumeId;

const KEEP_MS: u64 = 7 * DAY_MS;
/// Pause between purges for lack of space, in which the hosts report what the last one has freed.
const PURGE_PAUSE_MS: u64 = 15_000;
/// Number of volumes that can be created at once without waiting for a purge.
const SPARE_VOLUMES: usize = 64;

fn not_found(id: VolumeId) -> Rejection {
    Rejection::NotFound { kind: ObjectKind::Volume, text: id.to_string() }
}

impl PoolState {
    /// Returns the volumes that are not in the trash.
    pub fn listed_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values().filter(|volume| volume.trashed.is_none())
    }

    /// Returns the oldest volume in the trash that has expired, or whose space is needed.
    pub(crate) fn next_to_purge(&self, now_ms: u64) -> Option<VolumeId> {
        let is_crowded = self.volumes.len() + SPARE_VOLUMES > VOLUMES_MAX;
        let has_paused = now_ms.abs_diff(self.trash_purged_ms) >= PURGE_PAUSE_MS;
        let fills_disk = |volume: &Volume| {
            volume.replicas.iter().filter_map(|id| self.store(*id)).any(|it| it.is_up() && !it.has_space())
        };
        let trash = self
            .index
            .trash()
            .filter_map(|id| self.volumes.get(&id))
            .filter_map(|volume| Some((volume.trashed.as_ref()?.until_ms, volume)));
        let due = trash.filter(|(until_ms, volume)| {
            *until_ms <= now_ms || is_crowded || has_paused && fills_disk(volume)
        });
        due.min_by_key(|(until_ms, _)| *until_ms).map(|(_, volume)| volume.id)
    }
}

impl Change<'_> {
    pub(super) fn trash_volume(&mut self, id: VolumeId) -> Applied {
        let (before, ordinal) = (self.state.clone(), self.ordinal);
        let name =
            before.volume(id).ok().filter(|it| it.trashed.is_none()).ok_or(not_found(id))?.name.clone();
        // The same rules apply as to a deletion.
        self.delete_volume(id)?;
        (*self.state, self.ordinal) = (before, ordinal);
        if self.state.is_served_over_nbd(id) {
            self.drop_service(id)?;
        }
        self.end_scrub(id, TaskState::Cancelled)?;
        self.forget_backup_source(BackupSource::Volume(id))?;
        self.release_held_snapshots(id)?;
        self.event(
            EventKind::VolumeDeleted,
            format!("volume {name}"),
            "deleted, and kept in the trash".into(),
        );
        let until_ms = self.time_ms.saturating_add(KEEP_MS);
        let volume = self.volume_mut(id)?;
        (volume.name, volume.created_with) = (format!("_trash-{}", id.0), None);
        volume.trashed = Some(Trashed { name, until_ms });
        Ok(Outcome::Volume(id))
    }

    pub(super) fn untrash_volume(&mut self, id: VolumeId, name: &str) -> Applied {
        let trashed = self.volume_mut(id)?.trashed.take().ok_or(not_found(id))?;
        crate::apply::check_name(
            ObjectKind::Volume,
            name,
            self.state.volumes.values().map(|it| it.name.as_str()),
        )?;
        name.clone_into(&mut self.volume_mut(id)?.name);
        let source = BackupSource::Volume(id);
        self.rejoin(source, &self.state.backup_path(source))?;
        let message = format!("{} restored from the trash by {}", trashed.name, self.principal);
        self.event(EventKind::VolumeCreated, format!("volume {name}"), message);
        Ok(Outcome::Volume(id))
    }

    pub(super) fn purge_volume(&mut self, id: VolumeId) -> Applied {
        self.state.volume(id)?.trashed.as_ref().ok_or(not_found(id))?;
        self.state.trash_purged_ms = self.time_ms;
        self.delete_volume(id)
    }

    /// Rejects an entry that has put a volume in the trash to use, since its name was resolved before the deletion.
    pub(crate) fn check_trash_unused(&self, before: &Table<VolumeId, Volume>) -> Result<(), Rejection> {
        let mut used = None;
        before.changes(&self.state.volumes, |id, old, new| {
            if let Some((old, new)) = old.zip(new)
                && old.trashed.is_some()
                && new.trashed.is_some()
                && (new.attached_to.is_some()
                    || self.state.is_served_over_nbd(*id)
                    || new.snapshots.len() > old.snapshots.len()
                    || (&new.name, &new.metadata) != (&old.name, &old.metadata))
            {
                used = Some(*id);
            }
        });
        used.map_or(Ok(()), |id| Err(not_found(id)))
    }

    /// Starts the week again after a recovery, since a volume may have been restored after the recovered state.
    pub(crate) fn restart_trash_retention(&mut self) {
        let until_ms = self.time_ms.saturating_add(KEEP_MS);
        self.state.volumes.update(
            |it| it.trashed.is_some(),
            |it| it.trashed.iter_mut().for_each(|it| it.until_ms = until_ms),
        );
    }
}
