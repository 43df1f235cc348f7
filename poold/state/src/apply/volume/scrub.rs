//! Scrubs: scheduling, requests and results. The volume's owner runs a scrub in the background.

use crate::{
    apply::{Applied, Change, truncate_text},
    command::ScrubEnd,
    limits::{PLANNED_WORK_MS, SCRUB_BYTES_PER_S, SCRUB_PATIENCE},
    outcome::Outcome,
    rejection::{Field, Rejection, VolumeRejection, check_setting},
    state::{
        EventKind, PoolState, Scrub, ScrubCounts, ScrubCursor, ScrubRecord, TaskKind, TaskState, Volume,
    },
};
use std::collections::BTreeSet;
use types::{Epoch, HostId, StoreId, TaskId, VolumeId, settings::PoolSetting};

impl PoolState {
    /// Returns the volumes that are due for a scrub, most overdue first. Skips volumes that share a store with another
    /// scrub, so that each disk serves one scrub at a time.
    pub(crate) fn scrubs_due(&self, now_ms: u64) -> Vec<VolumeId> {
        let interval_ms = self.settings.scrub_interval_ms;
        let can = |volume: &&Volume| {
            let can = volume.rewriting.is_none() && self.serving_members(volume).next().is_some();
            can && !volume.is_being_filled() && volume.scrub.is_none() && volume.moving.is_none()
        };
        if interval_ms == 0 {
            return Vec::new();
        }
        let late = |(from_ms, _): &(u64, VolumeId)| now_ms >= from_ms.saturating_add(interval_ms);
        let longest_ago = self.index.by_scrub().take_while(late).filter_map(|(_, id)| self.volumes.get(&id));
        let mut due: Vec<&Volume> = longest_ago.filter(can).collect();
        let unsettled = self.index.unsettled().filter_map(|id| self.volumes.get(&id));
        let at_work = unsettled.filter(|volume| volume.scrub.is_some());
        let mut busy: BTreeSet<StoreId> =
            at_work.flat_map(|volume| volume.replicas.iter().copied()).collect();
        due.retain(|volume| {
            let is_free = !volume.replicas.iter().any(|store| busy.contains(store));
            if is_free {
                busy.extend(&volume.replicas);
            }
            is_free
        });
        due.into_iter().map(|volume| volume.id).collect()
    }
}

impl Change<'_> {
    /// Starts a scrub of a volume, or returns the task of the scrub already in progress.
    pub(crate) fn scrub_volume(
        &mut self,
        id: VolumeId,
        replica: Option<HostId>,
        bytes_per_s: Option<u64>,
    ) -> Applied {
        self.check_not_rewriting(id)?;
        let volume = self.state.volume(id)?;
        if let Some(scrub) = volume.scrub {
            return Ok(Outcome::Task(scrub.task));
        }
        if volume.is_being_filled() {
            self.check_no_transfer_session(id)?;
        }
        if let Some(rate) = bytes_per_s {
            check_setting(Field::Bandwidth, rate, PoolSetting::ScrubRate.range())?;
        }
        let store = replica.and_then(|host| self.state.replica_at(volume, host));
        if let Some(host) = replica {
            let (name, volume_name) = (self.state.host_name(host), volume.name.clone());
            if store.is_none() {
                return Err(Rejection::NotAReplica { volume: volume_name, host: name });
            }
            if !self.state.serving_members(volume).any(|member| Some(member.store) == store) {
                let refusal = VolumeRejection::ReplicaNotInSync { volume: volume_name, host: name };
                return Err(Rejection::Volume(refusal));
            }
        }
        let layers = volume.snapshots.len() as u64 + 1;
        let reads_s = volume.size.0.saturating_mul(layers) / bytes_per_s.unwrap_or(SCRUB_BYTES_PER_S);
        let ms = PLANNED_WORK_MS.saturating_add(reads_s.saturating_mul(1000 * SCRUB_PATIENCE));
        let object = format!("volume {}", volume.name);
        // A periodic scrub continues an unfinished one. An operator expects that all data is read now.
        let settings = &self.state.settings;
        let is_periodic = (replica, bytes_per_s) == (None, Some(settings.scrub_bytes_per_s))
            && (1..=self.time_ms.saturating_sub(volume.scrub_from_ms)).contains(&settings.scrub_interval_ms);
        let mut cursors = volume.scrub_cursors.clone();
        cursors.retain(|cursor| {
            is_periodic && self.state.serving_members(volume).any(|it| it.store == cursor.store)
        });
        let task = self.create_pool_task(TaskKind::VolumeScrub { volume: id }, object, ms);
        let volume = self.volume_mut(id)?;
        (volume.scrub, volume.scrub_cursors) = (Some(Scrub { task, replica: store, bytes_per_s }), cursors);
        Ok(Outcome::Task(task))
    }

    /// Records a scrub's progress. A late report of a former owner is true as well.
    pub(crate) fn advance_scrub(&mut self, id: VolumeId, task: TaskId, cursors: &[ScrubCursor]) -> Applied {
        let volume = self.volume_mut(id)?;
        if volume.scrub.is_none_or(|scrub| scrub.task != task) {
            return Err(Rejection::Volume(VolumeRejection::WorkNotWanted { volume: volume.name.clone() }));
        }
        let cursor = |store: &StoreId| cursors.iter().copied().find(|cursor| cursor.store == *store);
        volume.scrub_cursors = volume.replicas.iter().filter_map(cursor).collect();
        Ok(Outcome::Volume(id))
    }

    /// Records the result of a scrub. Unrepaired damage fails the task, so that the operator learns of it immediately.
    pub(crate) fn volume_scrubbed(
        &mut self,
        (id, epoch): (VolumeId, Epoch),
        task: TaskId,
        end: &ScrubEnd,
    ) -> Applied {
        let volume = self.state.volume(id)?;
        if volume.epoch != epoch {
            let (volume, isr_version) = (volume.name.clone(), volume.isr_version);
            return Err(Rejection::StaleVolume { volume, epoch, isr_version });
        }
        let Some(scrub) = volume.scrub.filter(|scrub| scrub.task == task) else {
            let volume = volume.name.clone();
            return Err(Rejection::Volume(VolumeRejection::WorkNotWanted { volume }));
        };
        let counts = match end {
            ScrubEnd::Done(counts) => *counts,
            ScrubEnd::Failed { problem } => {
                self.end_scrub(id, TaskState::Failed { problem: truncate_text(problem) })?;
                return Ok(Outcome::Volume(id));
            }
        };
        let ScrubCounts { checked, damaged, repaired } = counts;
        let ended_ms = self.time_ms;
        let volume = self.volume_mut(id)?;
        volume.scrub_cursors.clear();
        volume.last_scrub = Some(ScrubRecord { task, ended_ms, counts });
        if counts.left() == 0 {
            // No damage is left, so clear the volume's damage record, unless this scrub created it. Such a record may
            // concern a replica that has left the in-sync set, which the scrub's counts omit.
            volume.damage.take_if(|record| record.scrub != Some(task));
        }
        if scrub.replica.is_none() {
            volume.scrub_from_ms = ended_ms;
        }
        let object = format!("volume {}", volume.name);
        let message = format!("{checked} blocks compared, {damaged} damaged, {repaired} repaired");
        self.event(EventKind::VolumeScrubbed, object, message);
        let end = match counts.left() {
            0 => TaskState::Done,
            left => TaskState::Failed {
                problem: format!(
                    "{left} of {checked} blocks are damaged, and no in-sync replica has them intact: \
                     what is read of them fails until they are written again"
                ),
            },
        };
        self.end_scrub(id, end)?;
        Ok(Outcome::Volume(id))
    }

    /// Clears a volume's scrub, if it has one, and finishes the scrub's task in state `end`.
    pub(crate) fn end_scrub(&mut self, id: VolumeId, end: TaskState) -> Result<(), Rejection> {
        if let Some(scrub) = self.volume_mut(id)?.scrub.take() {
            self.end_task(scrub.task, end);
        }
        Ok(())
    }
}
