//! Replica placement and repair: replaces permanently lost replicas, adds missing ones, and opens idle volumes in a
//! dedicated process to resync them.
//!
//! Spreading over zones is enforced here, not only in the planner. Plans from different leaders, or a plan made before
//! a label changed, therefore can't put two replicas in one failure domain while a better place exists.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change},
    limits::{REPLICAS_MAX, SERVICES_PER_HOST_MAX},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, VolumeRejection},
    state::{EventKind, Host, HostState, IsrMember, PoolState, ServiceWanted, Volume, VolumeService},
};
use types::{HostId, StoreId, VolumeId};

impl PoolState {
    /// Returns whether a host has been down long enough for its replicas to be rebuilt on other hosts.
    #[must_use]
    pub fn is_lost_for_good(&self, host: HostId, now_ms: u64) -> bool {
        let patience_ms = self.settings.timing.replica_replace_ms;
        self.hosts.get(&host).is_some_and(|host| {
            let since_ms = host.lost_ms.filter(|_| host.state == HostState::Lost);
            since_ms.is_some_and(|since_ms| now_ms >= since_ms.saturating_add(patience_ms))
        })
    }

    /// Returns whether a store's host has been down, or its disk has been failed, long enough for its replicas to be
    /// rebuilt elsewhere.
    #[must_use]
    pub fn is_store_lost_for_good(&self, id: StoreId, now_ms: u64) -> bool {
        let patience_ms = self.settings.timing.replica_replace_ms;
        let failed_ms = self.store(id).and_then(|store| Some(store.problem()?.since_ms));
        let has_failed = failed_ms.is_some_and(|since_ms| now_ms >= since_ms.saturating_add(patience_ms));
        has_failed || self.is_lost_for_good(self.host_of_store(id), now_ms)
    }

    /// Returns whether a replica can be resynced now: it is out of sync and its store is reachable.
    #[must_use]
    pub fn is_behind(&self, volume: &Volume, id: StoreId) -> bool {
        let up = self.store(id).is_some_and(|store| store.is_up() && store.incarnation().is_some());
        up && !volume.isr_member(id).is_some_and(|member| self.is_current(member))
    }

    /// Returns whether a volume needs an owner for a resync, a snapshot operation, a scrub or a backup.
    #[must_use]
    pub fn has_work(&self, volume: &Volume) -> bool {
        self.work_for(volume).is_some()
            || volume.scrub.is_some()
            || self.is_read_for_backup(volume)
            || volume.replicas.iter().any(|store| self.is_behind(volume, *store))
    }

    /// Returns the members of a volume's in-sync set that are reachable now.
    pub fn serving_members<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a IsrMember> {
        let up = |member: &&IsrMember| self.store(member.store).is_some_and(|store| store.is_up());
        // Return no members while the volume awaits its replica inventory after a pool recovery, because a replica
        // outside the in-sync set may be newer.
        let is_known = !self.awaits_inventory(volume.id);
        volume.isr.iter().filter(move |member| is_known && up(member) && self.is_current(member))
    }

    /// Chooses the store for a new replica of a volume, either an additional one or a replacement for `replaces`. A
    /// linked clone prefers a store that holds a related volume, unless that would spread its replicas less evenly over
    /// zones.
    #[must_use]
    pub fn next_replica_store(&self, volume: &Volume, replaces: Option<StoreId>) -> Option<StoreId> {
        let mut present = self.staying_replicas(volume);
        present.retain(|replica| Some(*replica) != replaces);
        let best = self.place_for_replica(volume, &present)?;
        let is_as_good = |id: &StoreId| {
            self.store(*id).is_some_and(|store| store.takes_replicas())
                && self.is_free_for(volume, *id)
                && self.next_replica(volume.size, &[*id], &present).is_some()
                && self.replicas_in_zone_of(*id, &present) == self.replicas_in_zone_of(best, &present)
        };
        let mut shared = self.relatives(volume).flat_map(|relative| relative.replicas.iter().copied());
        Some(shared.find(is_as_good).unwrap_or(best))
    }

    /// Returns the best store for one more replica of `volume`, given its replicas in `present`. Stores that already
    /// hold any of the volume's data are excluded.
    #[must_use]
    pub(crate) fn place_for_replica(&self, volume: &Volume, present: &[StoreId]) -> Option<StoreId> {
        let mut candidates = self.replica_stores();
        candidates.retain(|store| self.is_free_for(volume, *store));
        self.next_replica(volume.size, &candidates, present)
    }

    /// Returns whether a new replica of `volume` can be placed on `store`: the store holds no data of the volume, and
    /// the volume's owner, if any, is able to connect to it.
    pub(crate) fn is_free_for(&self, volume: &Volume, store: StoreId) -> bool {
        let is_found = volume.owner.is_none() || volume.finds_disks || !self.disks.contains(&store);
        is_found && !volume.unclaimed_at.contains(&store) && !volume.replicas.contains(&store)
    }

    /// Returns the host of a volume's dedicated owner process, if that process is stuck because all in-sync replicas
    /// have lost power and the volume must be reopened.
    #[must_use]
    pub fn stuck_service_host(&self, volume: &Volume) -> Option<HostId> {
        let service = volume.service.as_ref().filter(|service| service.wanted == ServiceWanted::Open)?;
        let is_up = self.hosts.get(&service.host).is_some_and(Host::is_up);
        (is_up && self.needs_reopen_after_power_loss(volume)).then_some(service.host)
    }

    /// Returns the number of volume processes on a host that run only for the pool's background work. Those for
    /// backups don't count: a backup needs all its disks open, and must not hold up repairs for hours.
    #[must_use]
    pub fn background_services_on(&self, host: HostId) -> usize {
        self.services_on(host)
            .filter(|(volume, service)| service.is_work() && !self.is_read_for_backup(volume))
            .count()
    }
}

impl Change<'_> {
    /// Places a replica on a store, either to replace a permanently lost replica or because the volume has too few.
    pub(crate) fn place_replica(
        &mut self,
        id: VolumeId,
        store: StoreId,
        replaces: Option<StoreId>,
    ) -> Applied {
        let volume = self.state.volume(id)?;
        let unwanted =
            || Rejection::Volume(VolumeRejection::ReplicaNotWanted { volume: volume.name.clone() });
        let present: Vec<StoreId> =
            volume.replicas.iter().copied().filter(|replica| Some(*replica) != replaces).collect();
        // Don't count replicas on disks or hosts that are being removed toward the replica count. They are dropped once
        // their replacements are in sync.
        let stays = |replica: &StoreId| self.state.store_removal_policy(*replica).is_none();
        let staying: Vec<StoreId> = present.iter().copied().filter(stays).collect();
        let room = staying.len() < volume.replicas_wanted.min(REPLICAS_MAX) as usize;
        let is_due = match replaces {
            Some(old) => {
                volume.replicas.contains(&old) && self.state.is_store_lost_for_good(old, self.time_ms)
            }
            None => true,
        };
        // Allow at most `REPLICAS_MAX` + 1 replicas, the most that an owner supports, however many hosts are being
        // removed.
        let fits = present.len() <= REPLICAS_MAX as usize;
        // Add replicas one at a time: going from one replica straight to three would stall writes until a second is in
        // sync.
        let stalls = volume.would_stall(present.len() + 1, volume.replicas_wanted)
            && !self.state.replays(OldRule::SimpleReplicaChanges);
        let host = self.state.host_of_store(store);
        let has_one = staying.iter().any(|other| self.state.host_of_store(*other) == host);
        if !room
            || !fits
            || !is_due
            || stalls
            || has_one
            || present.contains(&store)
            || volume.moving.is_some()
        {
            return Err(unwanted());
        }
        if volume.unclaimed_at.contains(&store) {
            let (volume, host) = (volume.name.clone(), self.state.store_name(store));
            return Err(Rejection::Volume(VolumeRejection::HostHasOtherData { volume, host }));
        }
        if replaces != Some(store) && !self.state.is_free_for(volume, store) {
            return Err(unwanted());
        }
        self.check_replica_store(volume, &staying, store)?;
        let stays = |member: &&IsrMember| Some(member.store) != replaces;
        if !self.state.serving_members(volume).any(|member| stays(&member)) {
            let host = self.state.store_name(replaces.unwrap_or(store));
            return Err(Rejection::LastInSyncReplica { host, volume: volume.name.clone() });
        }
        let name = self.state.store_name(store);
        let message = match replaces {
            Some(old) => {
                format!("the replica of host {} is rebuilt on host {name}", self.state.store_name(old))
            }
            None => format!("gets one more replica, on host {name}"),
        };
        let volume = self.volume_mut(id)?;
        if let Some(old) = replaces {
            volume.drop_replica(old);
        }
        volume.replicas.push(store);
        volume.replicas.sort_unstable();
        volume.isr_version = volume.isr_version.next();
        let object = format!("volume {}", volume.name);
        self.event(EventKind::VolumeIsr, object, message);
        Ok(Outcome::Volume(id))
    }

    /// Checks that store `id` can take a replica of `volume` besides those in `present`, and that no eligible store is
    /// in a zone with fewer of the volume's replicas.
    fn check_replica_store(
        &self,
        volume: &Volume,
        present: &[StoreId],
        id: StoreId,
    ) -> Result<(), Rejection> {
        let Some(store) = self.state.store(id) else {
            return Err(Rejection::NotFound { kind: ObjectKind::Disk, text: id.to_string() });
        };
        crate::apply::placement::search::check_up(store.host)?;
        if store.may_have_replicas() && !store.has_space() {
            let percent = store.space().map_or(100, |space| space.percent());
            let host = store.name();
            return Err(Rejection::Volume(VolumeRejection::HostStoreFull { host, percent }));
        }
        if !store.takes_replicas() {
            let duty = match store.disk {
                Some(_) => store.state_word().to_owned(),
                None => store.host.duty.as_str().to_owned(),
            };
            return Err(Rejection::HostOutOfService { host: store.name(), duty });
        }
        let best = self.state.place_for_replica(volume, present);
        let in_zone_of = |store| self.state.replicas_in_zone_of(store, present);
        if best.is_some_and(|best| in_zone_of(best) < in_zone_of(id)) {
            let (volume, zone) = (volume.name.clone(), store.host.zone().to_owned());
            return Err(Rejection::Volume(VolumeRejection::ZoneHasReplica {
                volume,
                host: store.name(),
                zone,
            }));
        }
        Ok(())
    }

    /// Opens an idle volume in a dedicated process for background work such as a resync. If the volume's existing
    /// process is stuck waiting for replicas that have since lost power, reopens the volume instead.
    pub(crate) fn work_on_volume(&mut self, id: VolumeId, host: HostId) -> Applied {
        let volume = self.state.volume(id)?;
        let proves = !self.state.replays(OldRule::UnprovedReplicas);
        if proves && self.state.stuck_service_host(volume) == Some(host) {
            return self.reopen_service(id);
        }
        let is_free = volume.owner.is_none() && volume.service.is_none();
        let behind = self.state.has_work(volume);
        let can = match proves {
            true => self.state.why_unavailable(volume).is_none(),
            false => self.state.serving_members(volume).next().is_some(),
        };
        if !is_free || !behind || !can {
            return Err(Rejection::Volume(VolumeRejection::ReplicaNotWanted { volume: volume.name.clone() }));
        }
        crate::apply::placement::search::check_up(self.state.host(host)?)?;
        let is_read = self.state.is_read_for_backup(volume);
        if !is_read && self.state.background_services_on(host) >= SERVICES_PER_HOST_MAX {
            let (host, max) = (self.state.host_name(host), SERVICES_PER_HOST_MAX as u64);
            return Err(Rejection::Volume(VolumeRejection::TooMuchWork { host, max }));
        }
        self.own_by_service(id, VolumeService::new(host, None))?;
        let work = if is_read { "opens it for a backup" } else { "brings its replicas up to date" };
        let message = format!("host {} {work}", self.state.host_name(host));
        self.service_event(id, message);
        Ok(Outcome::Volume(id))
    }

    /// Closes a volume that was open only for background work, once that work is done.
    pub(crate) fn finish_volume_work(&mut self, id: VolumeId) -> Applied {
        let volume = self.state.volume(id)?;
        let unwanted =
            || Rejection::Volume(VolumeRejection::ReplicaNotWanted { volume: volume.name.clone() });
        let behind = self.state.has_work(volume);
        let works = volume.service.as_ref().filter(|service| service.is_work());
        if behind || works.is_none_or(|service| service.wanted == ServiceWanted::Closed) {
            return Err(unwanted());
        }
        self.service_mut(id)?.wanted = ServiceWanted::Closed;
        Ok(Outcome::Volume(id))
    }
}
