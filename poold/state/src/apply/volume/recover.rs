//! Manual recovery of a volume that has no usable in-sync replica left, from a replica that an operator chooses.
//!
//! ```text
//!  no usable replica ── RecoverVolume ─▶ the chosen replica, at a higher epoch ── its owner starts ─▶ the others are rebuilt from it
//! ```
//! The operator may choose any replica that a store still holds: one that was out of sync, one whose store has since
//! been replaced, or one that the pool lost track of. The other replicas may have diverged even if they look newer, so
//! the epoch history is cleared and they get a full resync. A replica whose resync was interrupted is permanently
//! incomplete, which the operator must acknowledge. The choice can be changed until an owner has started from the
//! replica. By design, the pool never makes this choice itself.

use super::lifecycle::stale;
use crate::{
    apply::{Applied, Change},
    command::{ChosenCopy, ChosenSnapshot, RecoverVolume},
    limits::{SNAPSHOTS_MAX, VOLUME_DEPTH_MAX},
    outcome::Outcome,
    rejection::{CopyRejection, Rejection, VolumeRejection},
    resolve::Unresolved,
    state::{EventKind, IsrMember, PoolState, Snapshot, Volume},
};
use types::{HostId, SnapshotId, StoreId, VolumeId};

impl PoolState {
    /// Returns the stores that hold a replica of a volume in any condition, including lost-found data.
    #[must_use]
    pub fn stores_holding_volume(&self, volume: &Volume) -> Vec<StoreId> {
        let mut stores: Vec<StoreId> = volume.replicas.iter().chain(&volume.unclaimed_at).copied().collect();
        stores.sort_unstable();
        stores
    }

    /// Returns why an operator may manually choose the replica from which a volume is recovered, or `None` if that is
    /// not allowed. It is allowed if no replica is usable, or if the volume has not been opened since an earlier
    /// choice.
    #[must_use]
    pub fn manual_recovery_reason(&self, volume: &Volume) -> Option<String> {
        let chosen = || {
            let host = self.store_name(volume.chosen?);
            Some(format!("it has not been opened yet with the chosen replica of host {host}"))
        };
        self.why_unavailable(volume).or_else(chosen)
    }

    /// Returns the unreachable stores that may hold a replica from which the volume would recover automatically.
    #[must_use]
    pub fn replicas_that_may_return(&self, volume: &Volume) -> Vec<StoreId> {
        let members = self.admissible_members(volume).into_iter();
        let members = members.filter(|member| self.may_return(volume, member)).map(|member| member.store);
        let mut stores: Vec<StoreId> = members.chain(self.unreported_replicas(volume)).collect();
        stores.sort_unstable();
        stores.dedup();
        stores
    }

    /// Resolves `text`, which is a store's name or id or a host's name, to one of the stores in `among`. Returns `None`
    /// if none of them matches.
    ///
    /// # Errors
    /// Fails if `text` names an unknown host.
    pub fn resolve_store_among(&self, text: &str, among: &[StoreId]) -> Result<Option<StoreId>, Unresolved> {
        let is_whole = |id: &&StoreId| self.store_name(**id) == text || id.to_string() == text;
        if let Some(store) = among.iter().find(is_whole) {
            return Ok(Some(*store));
        }
        let (host, disk) = text.split_once(':').map_or((text, None), |(host, disk)| (host, Some(disk)));
        let host: HostId = self.resolve_host(host)?.id;
        let of_host = among.iter().copied().find(|store| self.host_of_store(*store) == host);
        Ok(of_host.filter(|_| disk.is_none()))
    }
}

impl Change<'_> {
    pub(crate) fn recover_volume(&mut self, choice: &RecoverVolume) -> Applied {
        let RecoverVolume { copy, isr_version, given_up } = choice;
        let volume = self.state.volume(copy.volume)?;
        let name = volume.name.clone();
        if self.state.manual_recovery_reason(volume).is_none() {
            return Err(CopyRejection::NotLost { volume: name }.into());
        }
        if volume.isr_version != *isr_version {
            return Err(stale(volume));
        }
        self.check_no_vm_runs_on(volume)?;
        self.check_not_served(copy.volume)?;
        self.check_not_rewriting(copy.volume)?;
        if !self.state.stores_holding_volume(volume).contains(&copy.store) {
            let host = self.state.store_name(copy.store);
            return Err(CopyRejection::NoReplica { volume: name, host }.into());
        }
        let away = self.state.replicas_that_may_return(volume);
        if let Some(better) = away.iter().find(|store| **store != copy.store && !given_up.contains(store)) {
            let host = self.state.store_name(*better);
            return Err(CopyRejection::MayReturn { volume: name, host }.into());
        }
        self.check_replica_complete(copy, given_up, format!("volume {name}"))?;
        self.drop_service(copy.volume)?;
        self.recover_from_replica(copy)?;
        self.discard_import_checkpoint(copy.volume)?;
        let host = self.state.store_name(copy.store);
        let (partial, by) = (if copy.is_half_made { "partial " } else { "" }, self.principal);
        let message = format!(
            "recovered from the {partial}replica on host {host}, chosen by {by}; the others are rebuilt"
        );
        self.event(EventKind::VolumeIsr, format!("volume {name}"), message);
        Ok(Outcome::Volume(copy.volume))
    }

    /// Checks that the replica chosen for a volume's recovery is complete, or that the operator has accepted its
    /// missing data by listing its store in `given_up`.
    pub(crate) fn check_replica_complete(
        &self,
        copy: &ChosenCopy,
        given_up: &[StoreId],
        volume: String,
    ) -> Result<(), Rejection> {
        if !copy.is_half_made || given_up.contains(&copy.store) {
            return Ok(());
        }
        let host = self.state.store_name(copy.store);
        Err(CopyRejection::IncompleteReplica { volume, host }.into())
    }

    /// Recovers a volume that is not open by making the operator's chosen replica its only in-sync replica.
    pub(crate) fn recover_from_replica(&mut self, copy: &ChosenCopy) -> Result<(), Rejection> {
        let ChosenCopy { volume: id, store, incarnation, promised, .. } = copy;
        let name = self.state.store_name(*store);
        let found = self.state.store(*store).filter(|found| found.is_up());
        let present = found.and_then(|found| found.incarnation());
        match present {
            None => return Err(CopyRejection::StoreAway { host: name }.into()),
            Some(present) if present != incarnation => {
                return Err(Rejection::StaleIncarnation { host: name });
            }
            Some(_) => {}
        }
        self.adopt_replica(*id, *store)?;
        self.end_inventory_of(*id);
        let volume = self.volume_mut(*id)?;
        volume.isr = vec![IsrMember { store: *store, incarnation: incarnation.clone() }];
        volume.left_out.clear();
        volume.isr_version = volume.isr_version.next();
        // Raise the volume's epoch to the one that the store has promised. If the store's history has diverged, that
        // epoch may be higher than any this pool has issued.
        volume.epoch = volume.epoch.max(*promised);
        volume.epoch_history.clear();
        self.raise_volume_epoch(*id, None, None)?;
        let volume = self.volume_mut(*id)?;
        (volume.chosen, volume.chosen_half_made) = (Some(*store), copy.is_half_made);
        self.release_held_snapshots(*id)?;
        self.adopt_replica_snapshots(copy)
    }

    /// Adds a store that already holds a volume's data to the volume's replica set.
    pub(crate) fn adopt_replica(&mut self, id: VolumeId, store: StoreId) -> Result<(), Rejection> {
        // First drop the volume's other replicas on this store's host, because a host holds at most one. Also drop any
        // replica on a witness, where it was only a placeholder during a pool recovery.
        let host = self.state.host_of_store(store);
        let at_witness = |other: &StoreId| self.state.store(*other).is_some_and(|it| it.host.is_witness());
        let is_beside = |other: &StoreId| {
            *other != store && (self.state.host_of_store(*other) == host || at_witness(other))
        };
        let beside: Vec<StoreId> =
            self.state.volume(id)?.replicas.iter().copied().filter(is_beside).collect();
        let volume = self.volume_mut(id)?;
        beside.into_iter().for_each(|other| volume.drop_replica(other));
        volume.unclaimed_at.retain(|other| *other != store);
        if !volume.replicas.contains(&store) {
            volume.replicas.push(store);
            volume.replicas.sort_unstable();
        }
        self.forget_unclaimed(id, store);
        Ok(())
    }

    /// Replaces a volume's snapshots in the pool state with those of the replica that the operator chose for recovery.
    /// Snapshots unknown to the pool are added under new names.
    fn adopt_replica_snapshots(&mut self, copy: &ChosenCopy) -> Result<(), Rejection> {
        let has = |snapshot: &Snapshot| {
            let same = |it: &ChosenSnapshot| it.snapshot == snapshot.id && Some(it.at) == snapshot.taken_at();
            copy.snapshots.iter().any(same)
        };
        // Remove the snapshots that the chosen replica lacks. Snapshots still being taken or deleted are left to the
        // volume's next owner.
        let lost = self.state.snapshots_of(copy.volume).filter(|it| it.taken_at().is_some() && !has(it));
        for id in lost.map(|snapshot| snapshot.id).collect::<Vec<SnapshotId>>() {
            if let Some(user) = self.state.volume_using_snapshot(id) {
                let (snapshot, volume) = (self.state.snapshot_name(id), user.name.clone());
                return Err(VolumeRejection::SnapshotInUse { snapshot, volume }.into());
            }
            let message = "lost: the chosen replica does not have it";
            self.snapshot_event(id, message.to_owned());
            self.remove_snapshot(id)?;
        }
        for ChosenSnapshot { snapshot: id, at } in &copy.snapshots {
            let volume = self.state.volume(copy.volume)?;
            let has_room =
                volume.snapshots.len() < VOLUME_DEPTH_MAX && self.state.snapshots.len() < SNAPSHOTS_MAX;
            if self.state.snapshots.contains(id) || !has_room {
                continue;
            }
            let is_taken = |name: &String| self.state.snapshots_of(copy.volume).any(|it| it.name == *name);
            let mut found = self.found_snapshot(copy.volume, *id, *at)?;
            while is_taken(&found.name) {
                found.name.push('x');
            }
            self.add_snapshot(found)?;
            let message = "found in the chosen replica";
            self.snapshot_event(*id, message.to_owned());
        }
        Ok(())
    }
}
