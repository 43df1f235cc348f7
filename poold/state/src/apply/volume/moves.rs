//! Moves of replicas between disks.
//!
//! ```text
//!  MoveReplica: one more replica ─▶ it is in sync ─▶ FinishTask: the old one is dropped
//!                    └── cancelled, too late, the target is unfit, or a repair is due ─▶ the new one is dropped
//! ```
//! No other replica of the volume is added or dropped as surplus meanwhile, so either outcome keeps them on distinct hosts.

use crate::{
    apply::{Applied, Change},
    command::MoveTarget,
    limits::{PLANNED_WORK_MS, REPLICAS_MAX},
    outcome::Outcome,
    rejection::{Rejection, VolumeRejection},
    state::{EventKind, PoolState, ReplicaMove, TaskKind, TaskState, Volume},
};
use types::{StoreId, TaskId, VolumeId};

/// The slowest copy that a move's deadline allows for.
const BYTES_PER_MS_MIN: u64 = 2 << 10;

impl PoolState {
    /// Returns the reason why the volume's replicas must be left to the repair, if there is one.
    fn repair_due(&self, volume: &Volume, now_ms: u64) -> Option<String> {
        let staying = self.staying_replicas(volume).len();
        let goes = |id: &&StoreId| {
            self.store_removal_policy(**id).is_some() || self.is_store_lost_for_good(**id, now_ms)
        };
        if let Some(store) = volume.replicas.iter().find(goes) {
            return Some(format!("disk {} is lost or being removed", self.store_name(*store)));
        }
        let grows =
            staying < volume.replicas_wanted as usize && self.next_replica_store(volume, None).is_some();
        (grows || staying > volume.replicas_wanted as usize)
            .then(|| "the number of replicas is changing".to_owned())
    }

    /// Returns the reason why none of a volume's replicas can be moved now, if there is one.
    pub(crate) fn move_obstacle(&self, volume: &Volume, now_ms: u64) -> Option<String> {
        let count = volume.replicas.len();
        if let Some(moving) = volume.moving {
            return Some(format!("{} is moving a replica of it", moving.task));
        }
        if volume.rewriting.is_some() || volume.is_being_filled() {
            return Some("its content is being replaced".to_owned());
        }
        if self.serving_members(volume).next().is_none()
            || count > REPLICAS_MAX as usize
            || volume.would_stall(count + 1, volume.replicas_wanted)
        {
            return Some("too few replicas are in sync".to_owned());
        }
        self.repair_due(volume, now_ms)
    }

    /// Returns the reason why the store `to` can't take the place of `from`, as a predicate of that disk.
    pub(crate) fn target_obstacle(
        &self,
        volume: &Volume,
        from: StoreId,
        to: StoreId,
    ) -> Option<&'static str> {
        let others: Vec<StoreId> = volume.replicas.iter().copied().filter(|store| *store != from).collect();
        let Some(store) = self.store(to).filter(|store| store.may_have_replicas()) else {
            return Some("takes no replicas now");
        };
        let checks = [
            (from == to, "has it already"),
            (self.hosts_of(&others).contains(&store.host.id), "is on a host that has another replica"),
            (!store.has_space(), "is too full"),
            (volume.unclaimed_at.contains(&to), "holds lost-found data of the volume"),
            (
                !self.is_free_for(volume, to),
                "is unknown to the volume's process until that restarts or migrates",
            ),
            (
                self.replicas_in_zone_of(to, &others) > self.replicas_in_zone_of(from, &others),
                "is in a zone with more replicas",
            ),
        ];
        checks.into_iter().find_map(|(applies, text)| applies.then_some(text))
    }

    fn move_target(&self, volume: &Volume, from: StoreId, target: MoveTarget) -> Result<StoreId, String> {
        let is_named = |store: &StoreId| match target {
            MoveTarget::Disk(disk) => *store == disk,
            MoveTarget::Host(host) => self.host_of_store(*store) == host,
            MoveTarget::Any => true,
        };
        let fit = self
            .replica_stores()
            .into_iter()
            .filter(is_named)
            .filter(|to| self.target_obstacle(volume, from, *to).is_none());
        fit.min_by_key(|to| self.outgrows(volume.size, *to)).ok_or_else(|| {
            let named =
                self.stores().map(|store| store.id()).filter(is_named).filter(|_| target != MoveTarget::Any);
            let cause = |to| {
                Some(format!("disk {} {}", self.store_name(to), self.target_obstacle(volume, from, to)?))
            };
            named
                .min_by_key(|to| *to == from)
                .and_then(cause)
                .unwrap_or_else(|| "no other disk can take it".to_owned())
        })
    }

    /// Returns how a move has to end now, or `None` while it is copying.
    fn move_outcome(&self, id: VolumeId, moving: ReplicaMove, now_ms: u64) -> Option<TaskState> {
        let Some(volume) = self.volumes.get(&id) else { return Some(TaskState::Cancelled) };
        let is_copied = self.serving_members(volume).any(|member| member.store == moving.to);
        let problem = match self.store(moving.to).filter(|_| volume.moving == Some(moving)) {
            None => "one of its two replicas was dropped meanwhile".to_owned(),
            Some(_) if is_copied => return Some(TaskState::Done),
            Some(target) if !target.has_space() => format!("disk {} is too full", target.name()),
            Some(_) => self.repair_due(volume, now_ms)?,
        };
        Some(TaskState::Failed { problem })
    }
}

impl Change<'_> {
    pub(crate) fn move_replica(&mut self, id: VolumeId, from: StoreId, target: MoveTarget) -> Applied {
        let volume = self.state.volume(id)?;
        let name = volume.name.clone();
        if !volume.replicas.contains(&from) {
            return Err(Rejection::NotAReplica { volume: name, host: self.state.store_name(from) });
        }
        let object = format!("volume {name}");
        let to = self
            .state
            .move_obstacle(volume, self.time_ms)
            .map_or_else(|| self.state.move_target(volume, from, target), Err);
        let to = to
            .map_err(|cause| Rejection::Volume(VolumeRejection::ReplicaNotMovable { volume: name, cause }))?;
        let bytes = volume.size.0.saturating_mul(volume.snapshots.len() as u64 + 1);
        let kind = TaskKind::VolumeMove { volume: id, from, to };
        let task = self.create_pool_task(kind, object.clone(), PLANNED_WORK_MS + bytes / BYTES_PER_MS_MIN);
        let volume = self.volume_mut(id)?;
        volume.moving = Some(ReplicaMove { task, from, to });
        volume.replicas.push(to);
        volume.replicas.sort_unstable();
        volume.isr_version = volume.isr_version.next();
        let message =
            format!("its replica on {} moves to {}", self.state.store_name(from), self.state.store_name(to));
        self.event(EventKind::VolumeIsr, object, message);
        Ok(Outcome::Task(task))
    }

    pub(crate) fn finish_move(&mut self, id: VolumeId, moving: ReplicaMove) -> Applied {
        let task = moving.task;
        let end =
            self.state.move_outcome(id, moving, self.time_ms).ok_or(Rejection::TaskNotFinished { task })?;
        self.end_move(id, task, end).map(|()| Outcome::Task(task))
    }

    /// Ends a move, and drops one of its two replicas. The new one also stays if only it has all writes.
    pub(crate) fn end_move(&mut self, id: VolumeId, task: TaskId, end: TaskState) -> Result<(), Rejection> {
        if let Some(volume) = self.state.volumes.get(&id)
            && let Some(ReplicaMove { from, to, .. }) = volume.moving.filter(|it| it.task == task)
        {
            // After a pool recovery, either replica may be the only one with the data.
            if self.state.awaits_inventory(id) {
                self.state.check_available(volume)?;
            }
            let worth = |store| {
                let member = volume.isr_member(store);
                (
                    member.map(|it| (self.state.is_current(it), self.state.still_holds_replica(volume, it))),
                    volume.left_out.iter().any(|it| it.store == store),
                )
            };
            let goes = if end == TaskState::Done || worth(to) > worth(from) { from } else { to };
            let volume = self.volume_mut(id)?;
            volume.drop_replica(goes);
            volume.isr_version = volume.isr_version.next();
        }
        self.end_task(task, end);
        Ok(())
    }
}
