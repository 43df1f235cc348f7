//! Graceful host removal: a host's VMs and replicas are relocated before it leaves the pool.
//!
//! ```text
//!  RetireHost ─▶ Draining: VMs migrate; per replica: add one elsewhere ─▶ in sync ─▶ drop the old replica ─▶ removed
//!                   └── cancelled, timed out ─▶ migrated VMs and replicas stay; surplus replicas are dropped
//! ```
//! A volume never has fewer replicas than before, unless the operator has allowed it.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, placement::search::check_up},
    command::RemoveMode,
    limits::{PLANNED_WORK_MS, STORE_STEP_PERCENT},
    outcome::Outcome,
    rejection::{Rejection, VolumeRejection},
    state::{Copies, EventKind, HostMaintenance, PoolState, Store, TaskKind, TaskState, Volume},
};
use types::{HostId, StoreId, TaskId, VolumeId};

impl PoolState {
    /// Returns the replica policy of a host's removal, or `None` if the host is not being removed.
    #[must_use]
    pub fn host_removal_policy(&self, host: HostId) -> Option<Copies> {
        let HostMaintenance::Draining { task } = self.hosts.get(&host)?.duty else { return None };
        match self.tasks.get(&task)?.kind {
            TaskKind::HostRemove { copies, .. } => Some(copies),
            _ => None,
        }
    }

    /// Returns a volume's replicas on hosts and disks that are not being removed, except the target of a move.
    #[must_use]
    pub fn staying_replicas(&self, volume: &Volume) -> Vec<StoreId> {
        let stays =
            |store: &StoreId| self.store_removal_policy(*store).is_none() && !volume.is_moving_to(*store);
        volume.replicas.iter().copied().filter(stays).collect()
    }

    /// Returns the number of replicas that a volume needs, not counting those on disks that are being removed.
    #[must_use]
    pub fn replicas_needed(&self, volume: &Volume) -> usize {
        let wanted = volume.replicas_wanted as usize;
        let leaving = volume.replicas.iter().filter_map(|store| self.store_removal_policy(*store));
        match leaving.max() {
            Some(Copies::MayBeFewer) => wanted.min(self.count_replica_hosts(volume, None).max(1)),
            Some(Copies::AsMany) | None => wanted,
        }
    }

    /// Counts the hosts that hold or could hold a replica of a volume on a disk that is not being removed, ignoring the
    /// store `without`.
    pub(crate) fn count_replica_hosts(&self, volume: &Volume, without: Option<StoreId>) -> usize {
        let fits = |store: &Store<'_>| {
            let has_one = store.is_up() && volume.replicas.contains(&store.id());
            let takes_one = store.takes_replicas() && !volume.unclaimed_at.contains(&store.id());
            (has_one || takes_one)
                && self.store_removal_policy(store.id()).is_none()
                && Some(store.id()) != without
        };
        self.hosts_with(fits)
    }

    /// Returns a replica that can be dropped because enough others are in sync: one on a host or disk that is being
    /// removed, or one beyond the wanted count.
    #[must_use]
    pub fn surplus_replica(&self, volume: &Volume) -> Option<StoreId> {
        if volume.moving.is_some() {
            return None;
        }
        let needed = self.replicas_needed(volume);
        let stays = |id: StoreId| self.store_removal_policy(id).is_none();
        let serving: Vec<StoreId> = self.serving_members(volume).map(|member| member.store).collect();
        let enough_without = |id: StoreId, counts: &dyn Fn(StoreId) -> bool| {
            serving.iter().filter(|other| **other != id && counts(**other)).count() >= needed.max(1)
        };
        // Pick one replica on a store that is being removed. Other such replicas still count as in sync here, so only
        // one is dropped at a time.
        let goes = |id: &StoreId| !stays(*id) && enough_without(*id, &|_| true);
        let leaving = volume.replicas.iter().copied().find(goes);
        let too_many = self.staying_replicas(volume).len() > volume.replicas_wanted as usize;
        // Choose the replica to drop by these criteria, in order: it is out of sync, its zone has the most replicas,
        // the volume is outgrowing its disk, its disk is the fullest, it is not on the owner's host.
        let chooses = !self.replays(OldRule::SimpleReplicaChanges);
        let space = |id: StoreId| self.store(id).and_then(|store| store.space()).filter(|_| chooses);
        let fullness = |id: StoreId| space(id).map_or(0, |space| space.percent() / STORE_STEP_PERCENT);
        let is_remote =
            |id: StoreId| chooses && volume.owner.is_some_and(|owner| owner.host != self.host_of_store(id));
        let surplus = volume.replicas.iter().copied();
        let surplus = surplus.filter(|id| stays(*id) && enough_without(*id, &stays));
        leaving.or_else(|| {
            surplus.filter(|_| too_many).max_by_key(|id| {
                let in_zone = self.replicas_in_zone_of(*id, &volume.replicas);
                let outgrown = self.outgrows(volume.size, *id);
                (!serving.contains(id), in_zone, outgrown, fullness(*id), is_remote(*id), *id)
            })
        })
    }

    /// Returns the number of volumes with a replica on `host`. Host removal waits until it is zero.
    #[must_use]
    pub fn replicas_at(&self, host: HostId) -> usize {
        self.volumes.values().filter(|volume| self.replica_at(volume, host).is_some()).count()
    }
}

impl Change<'_> {
    pub(crate) fn retire_host(&mut self, id: HostId, copies: Copies) -> Applied {
        self.check_member(id)?;
        let host = self.state.host(id)?;
        check_up(host)?;
        if self.state.members().count() == 1 {
            return Err(Rejection::LastHost { host: host.name.clone() });
        }
        if self.state.host_removal_policy(id).is_some()
            && let HostMaintenance::Draining { task } = host.duty
        {
            return Ok(Outcome::Task(task));
        }
        self.check_host_removable(id, copies)?;
        if let HostMaintenance::Draining { task } = host.duty {
            self.end_task(task, TaskState::Cancelled);
        }
        self.end_restores_of(id);
        let object = format!("host {}", self.state.host_name(id));
        let task = self.create_pool_task(TaskKind::HostRemove { host: id, copies }, object, PLANNED_WORK_MS);
        self.set_maintenance_state(id, HostMaintenance::Draining { task })?;
        Ok(Outcome::Task(task))
    }

    /// Checks that the host serves no volume to a client and that its replicas can be placed on other hosts.
    fn check_host_removable(&self, id: HostId, copies: Copies) -> Result<(), Rejection> {
        for (volume, service) in self.state.services_on(id) {
            if service.is_kept() {
                self.check_not_served(volume.id)?;
            }
        }
        let here = self.state.volumes.values().filter(|volume| self.state.replica_at(volume, id).is_some());
        for volume in here.filter(|_| copies == Copies::AsMany) {
            let others = self.state.count_replica_hosts(volume, None).max(1);
            let others = others.saturating_sub(usize::from(self.is_replica_candidate(id, volume)));
            if others < volume.replicas_wanted as usize {
                let (volume, wanted) = (volume.name.clone(), volume.replicas_wanted.into());
                let (host, others) = (self.state.host_name(id), others as u64);
                return Err(Rejection::Volume(VolumeRejection::ReplicasWouldBeFewer {
                    volume,
                    host,
                    wanted,
                    others,
                }));
            }
        }
        Ok(())
    }

    /// Returns whether host `id` counts among the hosts that hold or could take a replica of `volume`.
    fn is_replica_candidate(&self, id: HostId, volume: &Volume) -> bool {
        self.state.host_removal_policy(id).is_none()
            && self
                .state
                .stores_of(id)
                .any(|store| store.takes_replicas() || store.is_up() && volume.replicas.contains(&store.id()))
    }

    /// Drops a surplus replica of a volume.
    pub(crate) fn drop_replica(&mut self, id: VolumeId, store: StoreId) -> Applied {
        let volume = self.state.volume(id)?;
        if self.state.surplus_replica(volume) != Some(store) {
            let volume = volume.name.clone();
            return Err(Rejection::Volume(VolumeRejection::ReplicaNeeded {
                volume,
                host: self.state.store_name(store),
            }));
        }
        let name = self.state.store_name(store);
        let volume = self.volume_mut(id)?;
        volume.drop_replica(store);
        volume.isr_version = volume.isr_version.next();
        let object = format!("volume {}", volume.name);
        let message = format!("its replica on host {name} is removed, since other hosts have enough");
        self.event(EventKind::VolumeIsr, object, message);
        Ok(Outcome::Volume(id))
    }

    /// Returns whether a host that is being removed has no VMs, replicas or volume processes left and is not the only
    /// holder of an image.
    pub(crate) fn is_ready_for_removal(&self, id: HostId) -> bool {
        let last_image = self.state.images.values().any(|image| image.holders == [id]);
        self.host_is_drained(id)
            && self.state.replicas_at(id) == 0
            && self.state.stores_of(id).all(|store| self.state.inventory_volumes_on(store.id()).is_empty())
            && self.state.services_on(id).next().is_none()
            && !self.state.may_route(id)
            && !last_image
    }

    /// Completes the removal of a drained host, which ends its membership.
    pub(crate) fn finish_host_removal(&mut self, id: HostId, task: TaskId) -> Applied {
        self.end_task(task, TaskState::Done);
        self.set_maintenance_state(id, HostMaintenance::Maintenance)?;
        self.remove_host(id, RemoveMode::Drained)
    }
}
