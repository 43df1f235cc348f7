//! Lost-found: replica data that no volume claims. It is listed, restored as a volume, or freed by an operator or when
//! its retention period ends.
//!
//! Invariants: data is freed automatically only after a notice period during which its host was up; a restored replica
//! becomes the volume's only in-sync replica.

use super::lifecycle::check_size;
use crate::{
    apply::{Applied, Change, check_name, check_object_limit, truncate_text},
    command::{RestoreVolume, UnclaimedCommand},
    limits::{UNCLAIMED_KEEP_MS, VOLUMES_MAX},
    outcome::Outcome,
    rejection::{CopyRejection, ObjectKind, Rejection, VolumeRejection},
    state::{EventKind, PoolState, UnclaimedCopy, UnclaimedData, Volume},
};
use types::{ByteCount, HostId, StoreId, VolumeId};

/// The deletion of lost-found data is announced when 1/`NOTICE_DIVISOR` of its retention period remains, e.g. one week of four.
const NOTICE_DIVISOR: u64 = 4;

/// The next step in the expiry of lost-found data: announcing its deletion, or deleting it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpiryStep {
    Announcement,
    End,
}

impl PoolState {
    /// Returns all lost-found replicas, each with the ID of the volume that it belonged to.
    pub fn unclaimed_copies(&self) -> impl Iterator<Item = (VolumeId, &UnclaimedCopy)> {
        self.unclaimed.values().flat_map(|data| data.copies.iter().map(|copy| (data.volume, copy)))
    }

    /// Returns whether a store must free its lost-found data of a volume, because the data has expired or an operator
    /// deleted it.
    #[must_use]
    pub fn is_unclaimed_data_deleted(&self, volume: VolumeId, store: StoreId) -> bool {
        self.unclaimed.get(&volume).and_then(|data| data.copy(store)).is_some_and(|copy| copy.leaves)
    }

    /// Returns the retention period of lost-found data, or `None` if it is kept forever.
    #[must_use]
    pub fn unclaimed_keep_ms(&self) -> Option<u64> {
        Some(self.settings.unclaimed_keep_ms.unwrap_or(UNCLAIMED_KEEP_MS)).filter(|keep_ms| *keep_ms > 0)
    }

    /// Returns whether the announcement or the deletion of a lost-found replica is due. Always false while its store is
    /// unreachable.
    pub(crate) fn unclaimed_is_due(&self, copy: &UnclaimedCopy, now_ms: u64) -> bool {
        self.unclaimed_due(copy, now_ms).is_some()
    }

    fn unclaimed_due(&self, copy: &UnclaimedCopy, now_ms: u64) -> Option<ExpiryStep> {
        let keep_ms = self.unclaimed_keep_ms()?;
        let is_up = self.store(copy.store).is_some_and(|store| store.is_up());
        let notice_ms = keep_ms / NOTICE_DIVISOR;
        let end_ms = copy.since_ms.saturating_add(keep_ms);
        match copy.announced_ms {
            _ if copy.leaves || !is_up => None,
            None => (now_ms >= end_ms - notice_ms).then_some(ExpiryStep::Announcement),
            Some(announced_ms) => {
                (now_ms >= end_ms.max(announced_ms.saturating_add(notice_ms))).then_some(ExpiryStep::End)
            }
        }
    }

    /// Builds the rejection for too few stores with free space, mentioning any lost-found data on the full ones.
    pub(crate) fn no_space(&self, wanted: u64, with_space: u64) -> Rejection {
        let is_full = |id: StoreId| self.store(id).is_some_and(|store| store.is_up() && !store.has_space());
        let on_full = self.unclaimed_copies().filter(|(_, copy)| is_full(copy.store));
        match on_full.map(|(_, copy)| copy.used.0).sum() {
            0 => VolumeRejection::NoHostHasSpace { wanted, with_space }.into(),
            unclaimed => {
                let unclaimed = ByteCount(unclaimed);
                CopyRejection::UnclaimedFillsDisks { wanted, with_space, unclaimed }.into()
            }
        }
    }
}

impl Change<'_> {
    pub(crate) fn dispatch_unclaimed(&mut self, command: &UnclaimedCommand) -> Applied {
        match command {
            UnclaimedCommand::ReportUnclaimed { volume, store, name, used } => {
                self.report_unclaimed(*volume, *store, name, *used)
            }
            UnclaimedCommand::UnclaimedGone { volume, store } => self.unclaimed_gone(*volume, *store),
            UnclaimedCommand::DeleteUnclaimed { volume, store } => self.delete_unclaimed(*volume, *store),
            UnclaimedCommand::ExpireUnclaimed { volume, store } => self.expire_unclaimed(*volume, *store),
            UnclaimedCommand::RestoreVolume(restore) => self.restore_volume(restore),
            UnclaimedCommand::ReportSnapshots { volume, epoch, isr_version, contents, seen } => {
                self.report_snapshots((*volume, *epoch, *isr_version), contents, *seen)
            }
        }
    }

    fn report_unclaimed(&mut self, id: VolumeId, store: StoreId, name: &str, used: ByteCount) -> Applied {
        let is_named = self.state.volumes.get(&id).is_some_and(|volume| volume.replicas.contains(&store));
        let host = self.state.store_name(store);
        if is_named || self.state.store(store).is_none() {
            return Err(CopyRejection::NotUnclaimed { volume: id.to_string(), host }.into());
        }
        if let Some(known) = self.unclaimed_mut(id, store) {
            known.used = used;
            return Ok(Outcome::Done);
        }
        check_object_limit(ObjectKind::Volume, self.state.unclaimed.len(), VOLUMES_MAX)?;
        let since_ms = self.time_ms;
        let copy = UnclaimedCopy {
            store,
            name: truncate_text(name),
            used,
            since_ms,
            announced_ms: None,
            leaves: false,
        };
        let mut data = self.state.unclaimed.get(&id).cloned();
        let data = data.get_or_insert_with(|| UnclaimedData { volume: id, copies: Vec::new() });
        data.copies.push(copy);
        data.copies.sort_unstable_by_key(|copy| copy.store);
        self.state.unclaimed.insert(id, data.clone());
        let was = if name.is_empty() {
            String::new()
        } else {
            format!(" of the former volume {}", truncate_text(name))
        };
        let message = format!(
            "host {host} stores {used}{was} that no volume claims; see `poolctl volume lost-found list`"
        );
        self.event(EventKind::VolumeChanged, id.to_string(), message);
        Ok(Outcome::Done)
    }

    fn unclaimed_gone(&mut self, id: VolumeId, store: StoreId) -> Applied {
        let leaves = self.checked_unclaimed(id, store)?.leaves;
        self.forget_unclaimed(id, store);
        let host = self.state.store_name(store);
        let message = match leaves {
            true => format!("its unclaimed data on host {host} was deleted"),
            false => format!("host {host} stores no unclaimed data of it any more"),
        };
        self.event(EventKind::VolumeDeleted, id.to_string(), message);
        Ok(Outcome::Done)
    }

    fn delete_unclaimed(&mut self, id: VolumeId, store: StoreId) -> Applied {
        let copy = self.checked_unclaimed(id, store)?;
        if !copy.leaves {
            copy.leaves = true;
            let host = self.state.store_name(store);
            let message =
                format!("its unclaimed data on host {host} is to be deleted, by {}", self.principal);
            self.event(EventKind::VolumeChanged, id.to_string(), message);
        }
        Ok(Outcome::Done)
    }

    fn expire_unclaimed(&mut self, id: VolumeId, store: StoreId) -> Applied {
        let time_ms = self.time_ms;
        let copy = self.checked_unclaimed(id, store)?.clone();
        let host = self.state.store_name(store);
        let message = match self.state.unclaimed_due(&copy, time_ms) {
            None => return Err(CopyRejection::NotDue { volume: id.to_string(), host }.into()),
            Some(ExpiryStep::Announcement) => {
                self.checked_unclaimed(id, store)?.announced_ms = Some(time_ms);
                let notice_ms = self.state.unclaimed_keep_ms().unwrap_or_default() / NOTICE_DIVISOR;
                let left = types::units::duration::show_ms(notice_ms);
                format!(
                    "its unclaimed data on host {host} ({}) will be deleted in {left}; keep it with `poolctl volume lost-found restore`",
                    copy.used
                )
            }
            Some(ExpiryStep::End) => {
                self.checked_unclaimed(id, store)?.leaves = true;
                format!("its unclaimed data on host {host} is being deleted: its time is over")
            }
        };
        self.event(EventKind::VolumeChanged, id.to_string(), message);
        Ok(Outcome::Done)
    }

    /// Restores a volume from a lost-found replica. Other lost-found replicas that join the volume are rebuilt from the
    /// chosen one.
    fn restore_volume(&mut self, restore: &RestoreVolume) -> Applied {
        let RestoreVolume { copy, name, size, replicas, given_up } = restore;
        let (id, store) = (copy.volume, copy.store);
        let host = self.state.store_name(store);
        if self.checked_unclaimed(id, store)?.leaves {
            return Err(CopyRejection::Leaves { volume: id.to_string(), host }.into());
        }
        if let Some(volume) = self.state.volumes.get(&id) {
            let (id, volume) = (id.to_string(), volume.name.clone());
            return Err(CopyRejection::VolumeExists { id, volume, host }.into());
        }
        self.check_replica_complete(copy, given_up, id.to_string())?;
        check_name(
            ObjectKind::Volume,
            name,
            self.state.volumes_named(name).map(|volume| volume.name.as_str()),
        )?;
        check_object_limit(ObjectKind::Volume, self.state.volumes.len(), VOLUMES_MAX)?;
        check_size(*size)?;
        let wanted = self.state.replicas_of_new(*replicas)?;
        let others = self.state.unclaimed.get(&id).map(|data| data.copies.clone()).unwrap_or_default();
        let others = others.iter().filter(|other| other.store != store && !other.leaves);
        let (mut stores, mut kept) = (vec![store], Vec::new());
        for other in others.map(|other| other.store) {
            let shares = self.state.hosts_of(&stores).contains(&self.state.host_of_store(other));
            let is_replica = stores.len() < wanted as usize && !shares;
            if is_replica { &mut stores } else { &mut kept }.push(other);
        }
        stores.iter().for_each(|store| self.forget_unclaimed(id, *store));
        stores.sort_unstable();
        let volume = Volume {
            unclaimed_at: kept,
            depth: copy.depth,
            scrub_from_ms: self.time_ms,
            created_ms: self.creation_ms(),
            ..Volume::unused(id, name, *size, stores, wanted, Vec::new())
        };
        self.state.volumes.insert(id, volume);
        self.recover_from_replica(copy)?;
        let message = format!("restored from what host {host} had kept, by {}", self.principal);
        self.event(EventKind::VolumeCreated, format!("volume {name}"), message);
        Ok(Outcome::Volume(id))
    }

    fn unclaimed_mut(&mut self, id: VolumeId, store: StoreId) -> Option<&mut UnclaimedCopy> {
        let data = self.state.unclaimed.get_mut(&id)?;
        data.copies.iter_mut().find(|copy| copy.store == store)
    }

    fn checked_unclaimed(&mut self, id: VolumeId, store: StoreId) -> Result<&mut UnclaimedCopy, Rejection> {
        let host = self.state.store_name(store);
        let unknown = || Rejection::from(CopyRejection::NotUnclaimed { volume: id.to_string(), host });
        self.unclaimed_mut(id, store).ok_or_else(unknown)
    }

    /// Removes a replica from the lost-found list.
    pub(crate) fn forget_unclaimed(&mut self, id: VolumeId, store: StoreId) {
        let Some(data) = self.state.unclaimed.get_mut(&id) else { return };
        data.copies.retain(|copy| copy.store != store);
        if data.copies.is_empty() {
            self.state.unclaimed.remove(&id);
        }
    }

    /// Removes all lost-found entries of a store that has left the pool.
    pub(crate) fn forget_unclaimed_at(&mut self, store: StoreId) {
        let there = self.state.unclaimed_copies().filter(|(_, copy)| copy.store == store);
        for volume in there.map(|(volume, _)| volume).collect::<Vec<_>>() {
            self.forget_unclaimed(volume, store);
        }
    }

    /// Withdraws the deletion notices for lost-found data on a host that went down. The data can't be inspected
    /// meanwhile, so the notice period restarts when the host returns.
    pub(crate) fn unclaimed_lost_its_host(&mut self, host: HostId) {
        let there = self.state.unclaimed_copies();
        let there = there.filter(|(_, copy)| self.state.host_of_store(copy.store) == host);
        for (volume, store) in there.map(|(volume, copy)| (volume, copy.store)).collect::<Vec<_>>() {
            if let Some(copy) = self.unclaimed_mut(volume, store) {
                copy.announced_ms = None;
            }
        }
    }
}
