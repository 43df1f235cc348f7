//! Replica inventory: after a pool recovery, each volume continues from its most recent replicas only.
//!
//! The recovered state may be older than the replicas: some have left the in-sync set since and lack later writes, and
//! others have joined it. No volume is therefore opened until every store that may hold a replica has reported its last
//! write.
//!
//! | store that has not reported | the volume waits until |
//! |---|---|
//! | one that the state lists for the volume | it reports, its host is removed, or an operator chooses a replica |
//! | any other store | the same, or it has been down long enough for its replicas to be rebuilt elsewhere |
//!
//! A store that reports from a different disk than the state knows says nothing about the original disk. A volume waits
//! for that disk if it was in the volume's in-sync set, or if no member of that set still holds the volume, because the
//! replicas may have been relocated to it.
//!
//! Every member of an in-sync set has every acknowledged write. The complete replica with the latest write therefore
//! has them all, unless no member of that set has reported. In that case a partial or damaged replica often shows that
//! more was written, and an operator must choose. The same applies if stores have only accepted an owner: an empty
//! replica doesn't count unless the volume was never written.
//!
//! A replica on a disk that was replaced after its report is no longer usable, but still shows how much was written.
//!
//! A replica that an operator chose remains the only in-sync one, unless the volume has been written since, which the
//! recovered state may not know.
//!
//! Invariants: the result doesn't depend on the order of reports, and a duplicate or late report changes nothing.
//!
//! - `operations`: ends the operations that the recovered state lists as in progress.
//! - `snapshots`, `memory`: snapshots and suspended VMs that changed after the backup.

mod memory;
mod operations;
mod snapshots;

use super::lifecycle::check_size;
use crate::{
    apply::{Applied, Change, check_length},
    command::{ReportInventory, ReportedReplica},
    limits::{FACT_BYTES_MAX, REPLICAS_MAX},
    outcome::Outcome,
    rejection::{Field, ObjectKind, Rejection},
    safety::Rule,
    state::{
        CopyCondition, EpochStart, EventKind, HostState, InventoryReplica, InventoryStore, IsrMember,
        PoolState, ReplicaInventory, Table, Volume, is_same_log, volume::inventory::InventoryBaseline,
    },
};
use types::{Epoch, Incarnation, Sequence, StoreId, VolumeId, limits::WRITES_APART_MAX};

/// A reason why a volume's replica inventory is not complete yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InventoryObstacle {
    /// The store has not reported its replicas yet.
    Unreported(StoreId),
    /// The store that held an in-sync replica of the volume has been replaced, so that replica can't be reported.
    Replaced(StoreId),
    /// The store has been replaced, and a replica of the volume may have been relocated to the store before its
    /// replacement.
    Unseen(StoreId),
    /// The volume's newest writes are only in replicas that are incomplete, damaged, or on a disk that has been
    /// removed.
    Unfinished,
}

/// Returns the latest epoch of a volume whose start sequence is recorded, or epoch 0 if there is none.
fn last_started(volume: &Volume) -> Epoch {
    let started = volume.epoch_history.iter().rev().find(|epoch| epoch.start_seq.is_some());
    started.map_or(Epoch(0), |epoch| epoch.epoch)
}

/// Returns whether two replicas hold the same data. Their epochs may differ, if an owner started a later epoch on only
/// one of them and wrote nothing.
fn are_equal(volume: &Volume, copy: &InventoryReplica, best: &InventoryReplica) -> bool {
    if copy.last == best.last {
        return true;
    }
    let (history, last) = (&volume.epoch_history, last_started(volume));
    let earlier = copy.last.epoch.min(best.last.epoch);
    let is_known = |epoch: Epoch| epoch <= last && history.first().is_some_and(|first| first.epoch <= epoch);
    let mut later = history.iter().filter(|epoch| epoch.epoch > earlier).filter_map(|epoch| epoch.start_seq);
    copy.last.sequence == best.last.sequence
        && is_known(copy.last.epoch)
        && is_known(best.last.epoch)
        && later.all(|start| start > copy.last.sequence)
}

/// Returns whether a partial or damaged replica proves that more was written than the best complete replica holds.
fn shows_more(copy: &InventoryReplica, best: &InventoryReplica) -> bool {
    let ahead = copy.last.sequence.0.saturating_sub(best.last.sequence.0);
    match copy.condition {
        CopyCondition::Whole => false,
        // A replica under resync receives new writes in parallel with the in-sync replicas, so it may lead them by the
        // writes in flight. Only a lead above `WRITES_APART_MAX` proves that writes are missing.
        CopyCondition::Partial if copy.last.epoch == best.last.epoch => ahead > WRITES_APART_MAX,
        CopyCondition::Partial | CopyCondition::Damaged => ahead > 0 && copy.last.epoch >= best.last.epoch,
    }
}

/// Returns whether a volume's epoch history shows that writes have been acknowledged.
fn was_written(volume: &Volume) -> bool {
    volume.epoch_history.iter().filter_map(|epoch| epoch.start_seq).any(|start| start > Sequence(1))
}

impl PoolState {
    /// Returns the volumes for which an operator has chosen a replica to recover from. Each maps to the first epoch
    /// that may have written to the volume after that choice. `known` lists the pool states from which `self` derives,
    /// newest first.
    pub(crate) fn chosen_replica_epochs(&self, known: &[&Self]) -> Table<VolumeId, Epoch> {
        let mut choices = Table::default();
        for volume in self.volumes.values().filter(|volume| volume.chosen.is_some()) {
            let since = |state: &&Self| {
                let same = state.volumes.get(&volume.id).filter(|same| same.chosen == volume.chosen)?;
                // If an earlier recovery left its replica inventory incomplete, use the epoch recorded there for this
                // volume instead of the volume's current epoch.
                Some(state.inventory.chosen.get(&volume.id).copied().unwrap_or(same.epoch))
            };
            choices.insert(volume.id, known.iter().find_map(since).unwrap_or_default());
        }
        choices
    }

    /// Starts the replica inventory after a pool recovery, in which every store reports the last write of each of its
    /// replicas. A volume that has no surviving replica, now or since earlier, waits for an operator instead, because
    /// any data left of it may be stale.
    pub(crate) fn begin_inventory(&mut self, doubts: &InventoryBaseline<'_>) {
        self.inventory = ReplicaInventory::default();
        if !Rule::FurthestCopiesCount.holds() {
            return;
        }
        let InventoryBaseline { lost, stale, chosen, before, named } = doubts;
        let mut inventory = ReplicaInventory::default();
        // Don't wait for inventory reports from witnesses or from hosts that never finished joining, since they would
        // block the inventory.
        let counts = self.stores().filter(|it| it.host.state != HostState::Joining && !it.host.is_witness());
        for store in counts {
            // Prefer the store incarnation that an unfinished earlier inventory recorded: the pool state may have
            // recorded a replacement disk since that inventory began.
            let earlier = before.stores.get(&store.id()).and_then(|it| it.known_as.as_ref());
            let known_as = earlier.or_else(|| named.store(store.id())?.incarnation()).cloned();
            inventory.stores.insert(store.id(), InventoryStore { known_as, ..InventoryStore::default() });
        }
        let has_any = |volume: &Volume| volume.isr.iter().any(|it| *it != IsrMember::gone(it.store));
        let waits = |volume: &&Volume| {
            let is_open = stale.contains(&volume.id) || before.volumes.contains(&volume.id);
            !lost.contains(&volume.id) && (is_open || has_any(volume))
        };
        if !inventory.stores.is_empty() {
            for volume in self.volumes.values().filter(waits) {
                // Keep the replica reports from an earlier inventory as evidence, because a store's disk may be
                // replaced before the store reports again.
                let reported = before.volumes.get(&volume.id).into_iter().flatten();
                let reported = reported.filter(|copy| inventory.stores.contains(&copy.store));
                inventory.volumes.insert(volume.id, reported.cloned().map(as_evidence_only).collect());
                if let Some(since) = chosen.get(&volume.id).filter(|_| volume.chosen.is_some()) {
                    inventory.chosen.insert(volume.id, *since);
                }
            }
        }
        for id in stale.iter().filter(|id| inventory.volumes.contains(id)) {
            if let Some(volume) = self.volumes.get_mut(id) {
                // This volume's replicas were being resynced and may still be empty, so none counts as in sync until
                // its store has reported it.
                volume.isr.iter_mut().for_each(|member| *member = IsrMember::gone(member.store));
            }
        }
        if !inventory.volumes.is_empty() {
            self.inventory = inventory;
        }
    }

    /// Returns whether a volume is waiting for the replica inventory after a pool recovery.
    #[must_use]
    pub fn awaits_inventory(&self, volume: VolumeId) -> bool {
        self.inventory.volumes.contains(&volume)
    }

    /// Returns whether this incarnation of a store has yet to report its replicas after a pool recovery.
    #[must_use]
    pub fn wants_report(&self, store: StoreId, incarnation: &Incarnation) -> bool {
        let known = self.inventory.stores.get(&store).and_then(|store| store.incarnation.as_ref());
        !self.inventory.volumes.is_empty() && known != Some(incarnation)
    }

    /// Returns whether the replica inventory is waiting for a report from a store that is up.
    pub(crate) fn awaits_reports(&self) -> bool {
        let is_up = |store: &StoreId| self.store(*store).is_some_and(|store| store.is_up());
        self.inventory.stores.iter().any(|(id, store)| store.incarnation.is_none() && is_up(id))
    }

    /// Returns the stores listed for a volume that have not reported to the replica inventory. Any of them may hold the
    /// newest data.
    pub(crate) fn unreported_replicas(&self, volume: &Volume) -> Vec<StoreId> {
        if !self.awaits_inventory(volume.id) {
            return Vec::new();
        }
        let silent = self.inventory.stores.iter().filter(|(_, store)| store.incarnation.is_none());
        silent.map(|(id, _)| *id).filter(|id| is_listed_for(volume, *id)).collect()
    }

    /// Returns the volumes in the replica inventory whose newest replica may be on `store`, whatever the recovered pool
    /// state says. The store can't be removed while such volumes exist.
    pub(crate) fn inventory_volumes_on(&self, store: StoreId) -> Vec<&Volume> {
        let is_silent = self.inventory.stores.get(&store).is_some_and(|it| it.incarnation.is_none());
        let may_have =
            |copies: &[InventoryReplica]| is_silent || copies.iter().any(|copy| copy.store == store);
        let volumes = self.inventory.volumes.iter().filter(|(_, copies)| may_have(copies));
        volumes.filter_map(|(id, _)| self.volumes.get(id)).collect()
    }

    /// Explains what a volume's replica inventory is waiting for. Returns `None` if the volume is not in the inventory.
    pub(crate) fn inventory_wait_reason(&self, volume: &Volume) -> Option<String> {
        let copies = self.inventory.volumes.get(&volume.id)?;
        let describe = |obstacle: InventoryObstacle| {
            match obstacle {
            InventoryObstacle::Unreported(store) if is_listed_for(volume, store) => format!(
                "host {} has not reported its replica since the pool was recovered, and may have newer data",
                self.store_name(store)
            ),
            InventoryObstacle::Unreported(store) => format!(
                "host {} has not reported since the pool was recovered whether it has a newer replica",
                self.store_name(store)
            ),
            InventoryObstacle::Replaced(store) => format!(
                "the block store of host {} is not the one with its replica: a disk is missing, or it was emptied",
                self.store_name(store)
            ),
            InventoryObstacle::Unseen(store) => format!(
                "the block store of host {} is not the one that the pool knew, which may have the newest \
                 replica: a disk is missing, or it was emptied",
                self.store_name(store)
            ),
            InventoryObstacle::Unfinished => "the newest data is only in replicas that are incomplete or damaged, or on a disk that was taken \
                 out since the pool was recovered".to_owned(),
        }
        };
        let missing: Vec<String> =
            self.inventory_obstacles(volume, copies).into_iter().map(describe).collect();
        if missing.is_empty() {
            return Some("its replicas are being compared since the pool was recovered".to_owned());
        }
        let have_all_reported = self.inventory.stores.iter().all(|(_, store)| store.incarnation.is_some());
        let otherwise = match copies.is_empty() && have_all_reported {
            true => {
                "delete the volume if that disk is lost for good: no other store has a replica".to_owned()
            }
            false => format!("choose a replica with `poolctl volume recover {} --from HOST`", volume.name),
        };
        Some(format!("{}. Bring back what is missing, or {otherwise}", missing.join("; ")))
    }

    fn inventory_obstacles(&self, volume: &Volume, copies: &[InventoryReplica]) -> Vec<InventoryObstacle> {
        let is_awaited = |(id, store): &(&StoreId, &InventoryStore)| {
            store.incarnation.is_none() && (!store.is_given_up || is_listed_for(volume, **id))
        };
        let silent =
            self.inventory.stores.iter().filter(is_awaited).map(|(id, _)| InventoryObstacle::Unreported(*id));
        let members = self.admissible_members(volume);
        let was_in_sync =
            |copy: &InventoryReplica| members.iter().any(|member| belongs_to_member(copy, member));
        let has_one = copies.iter().any(|copy| copy.condition == CopyCondition::Whole && was_in_sync(copy));
        // Wait for an in-sync member whose store was replaced, because the original store may come back. The exception
        // is a store on an additional disk when a complete replica exists elsewhere: only an operator replaces such a
        // disk, and does so relying on the other replicas.
        let exchanged = members.iter().filter(|member| {
            self.store_was_replaced(member) && !(has_one && self.disks.contains(&member.store))
        });
        let mut obstacles: Vec<InventoryObstacle> =
            silent.chain(exchanged.map(|member| InventoryObstacle::Replaced(member.store))).collect();
        if !obstacles.is_empty() || self.stays_chosen(volume.id, copies) {
            return obstacles;
        }
        if !has_one {
            let unseen = self.inventory.stores.iter().filter(|(_, store)| reports_from_other_disk(store));
            obstacles.extend(unseen.map(|(id, _)| InventoryObstacle::Unseen(*id)));
        }
        let best = self.newest_replicas(volume, copies);
        let shows = |copy: &InventoryReplica| best.first().is_none_or(|best| shows_more(copy, best));
        if obstacles.is_empty() && copies.iter().any(shows) {
            obstacles.push(InventoryObstacle::Unfinished);
        }
        obstacles
    }

    /// Returns whether the operator's choice of a replica for `volume` still holds, which it does if no reported
    /// replica was written after the choice.
    fn stays_chosen(&self, volume: VolumeId, copies: &[InventoryReplica]) -> bool {
        let since = self.inventory.chosen.get(&volume);
        since.is_some_and(|since| copies.iter().all(|copy| copy.last.epoch < *since))
    }

    /// Returns whether an in-sync member's store was replaced, i.e. now reports a different log ID.
    fn store_was_replaced(&self, member: &IsrMember) -> bool {
        let present =
            self.inventory.stores.get(&member.store).and_then(|reported| reported.incarnation.as_ref());
        present.is_some_and(|present| !is_same_log(&member.incarnation, present))
            && *member != IsrMember::gone(member.store)
    }

    /// Returns the volume's complete replicas that have the newest data, best first. Empty if no store has a complete
    /// replica.
    fn newest_replicas<'a>(
        &self,
        volume: &Volume,
        copies: &'a [InventoryReplica],
    ) -> Vec<&'a InventoryReplica> {
        let (members, started) = (self.admissible_members(volume), last_started(volume));
        let was_in_sync =
            |copy: &InventoryReplica| members.iter().any(|member| belongs_to_member(copy, member));
        // Rank a replica last if it was out of sync and its newest write predates the volume's last started epoch. Such
        // a replica may hold writes that were never acknowledged.
        let goes_on = |copy: &InventoryReplica| copy.last.epoch >= started || was_in_sync(copy);
        // Ignore a replica that an owner attached to but that received no write, unless it was in sync and the volume
        // was never written.
        let has_come = |copy: &InventoryReplica| {
            copy.last.sequence > Sequence(0) || was_in_sync(copy) && !was_written(volume)
        };
        let is_there = |copy: &&InventoryReplica| {
            copy.condition == CopyCondition::Whole
                && has_come(copy)
                && self.store(copy.store).is_some_and(|store| store.host.is_member())
        };
        let mut whole: Vec<&InventoryReplica> = copies.iter().filter(is_there).collect();
        whole.sort_by_key(|copy| std::cmp::Reverse((goes_on(copy), copy.last)));
        if let Some(best) = whole.first().copied() {
            whole.retain(|copy| are_equal(volume, copy, best));
        }
        whole
    }
}

/// Returns whether the replica that a store reported is the one recorded as in-sync `member`: same store and same log.
fn belongs_to_member(copy: &InventoryReplica, member: &IsrMember) -> bool {
    copy.store == member.store && is_same_log(&member.incarnation, &copy.incarnation)
}

/// Returns whether a store's inventory report came from a different disk than the one recorded in the recovered state.
fn reports_from_other_disk(store: &InventoryStore) -> bool {
    let (Some(known), Some(present)) = (&store.known_as, &store.incarnation) else { return false };
    !is_same_log(known, present)
}

/// Marks a complete replica in the inventory as damaged. It then can't be used, but still shows how much was written to
/// the volume.
fn as_evidence_only(copy: InventoryReplica) -> InventoryReplica {
    match copy.condition {
        CopyCondition::Whole => InventoryReplica { condition: CopyCondition::Damaged, ..copy },
        CopyCondition::Partial | CopyCondition::Damaged => copy,
    }
}

fn is_listed_for(volume: &Volume, store: StoreId) -> bool {
    volume.replicas.contains(&store) || volume.unclaimed_at.contains(&store)
}

impl Change<'_> {
    pub(crate) fn report_replicas(&mut self, report: &ReportInventory) -> Applied {
        let ReportInventory { store, incarnation, copies, is_last } = report;
        check_length(Field::ShortText, incarnation.0.as_bytes(), FACT_BYTES_MAX)?;
        if self.state.store(*store).is_none_or(|store| !store.host.is_member()) {
            return Err(Rejection::NotFound { kind: ObjectKind::Disk, text: store.to_string() });
        }
        if !self.state.wants_report(*store, incarnation) {
            return Ok(Outcome::Done);
        }
        self.outdate_reports(*store, incarnation);
        for ReportedReplica { volume, last, promised, condition, size } in copies {
            let Some(known) = self.state.inventory.volumes.get_mut(volume) else { continue };
            known.retain(|copy| copy.store != *store || copy.incarnation != *incarnation);
            known.push(InventoryReplica {
                store: *store,
                incarnation: incarnation.clone(),
                last: *last,
                promised: *promised,
                condition: *condition,
                size: *size,
            });
            known.sort_by_key(|copy| copy.store);
        }
        let known = self.state.inventory.stores.get(store).cloned().unwrap_or_default();
        let reported = InventoryStore { incarnation: is_last.then(|| incarnation.clone()), ..known };
        self.state.inventory.stores.insert(*store, reported);
        if *is_last {
            self.settle_inventory()?;
        }
        Ok(Outcome::Done)
    }

    /// Invalidates the replica inventory reports that a store made before it restarted. Reports from its current disk
    /// are dropped, because unflushed writes may be lost. Of those from its earlier disks, the one with the newest
    /// write is kept, as evidence that such data exists.
    fn outdate_reports(&mut self, store: StoreId, present: &Incarnation) {
        let is_past = |copy: &InventoryReplica| copy.store == store && copy.incarnation != *present;
        let member = IsrMember { store, incarnation: present.clone() };
        self.change_reports(is_past, |copies| {
            let past = copies.extract_if(.., |copy| is_past(copy));
            let furthest = past.filter(|copy| !belongs_to_member(copy, &member)).max_by_key(|copy| copy.last);
            copies.extend(furthest.map(as_evidence_only));
            copies.sort_by_key(|copy| copy.store);
        });
    }

    /// For each volume that has a replica report matching the predicate `is_meant`, applies `change` to its list of
    /// reports.
    fn change_reports(
        &mut self,
        is_meant: impl Fn(&InventoryReplica) -> bool,
        change: impl Fn(&mut Vec<InventoryReplica>),
    ) {
        let volumes = self.state.inventory.volumes.iter().filter(|(_, copies)| copies.iter().any(&is_meant));
        for id in volumes.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(copies) = self.state.inventory.volumes.get_mut(&id) {
                change(copies);
            }
        }
    }

    /// Removes a volume from the pool state and from the replica inventory.
    pub(crate) fn forget_volume(&mut self, id: VolumeId) {
        self.state.volumes.remove(&id);
        self.end_inventory_of(id);
    }

    /// Removes a volume from the post-recovery replica inventory. Called once an operator has chosen a replica, or when
    /// no choice is needed any more.
    pub(crate) fn end_inventory_of(&mut self, id: VolumeId) {
        self.state.inventory.chosen.remove(&id);
        let was_last =
            self.state.inventory.volumes.remove(&id).is_some() && self.state.inventory.volumes.is_empty();
        if was_last {
            self.state.inventory = ReplicaInventory::default();
        }
    }

    /// Removes a store that no longer exists from the replica inventory, so that no volume waits for it.
    pub(crate) fn remove_store_from_inventory(&mut self, store: StoreId) -> Result<(), Rejection> {
        if self.state.inventory.stores.remove(&store).is_none() {
            return Ok(());
        }
        self.change_reports(|copy| copy.store == store, |copies| copies.retain(|copy| copy.store != store));
        self.settle_inventory()
    }

    pub(crate) fn stop_awaiting_report(&mut self, id: StoreId) -> Applied {
        let host = self.state.host(self.state.host_of_store(id))?;
        let not_due = Rejection::HostNotLost { host: host.name.clone(), state: host.state };
        let is_lost = self.state.is_store_lost_for_good(id, self.time_ms);
        let store = self.state.inventory.stores.get_mut(&id);
        match store.filter(|store| is_lost && store.incarnation.is_none()) {
            None => return Err(not_due),
            Some(store) if store.is_given_up => return Ok(Outcome::Done),
            Some(store) => store.is_given_up = true,
        }
        let host = self.state.store_name(id);
        let message = "down for too long since the pool was recovered: only volumes that had a replica there wait for it".to_owned();
        self.event(EventKind::VolumeIsr, format!("host {host}"), message);
        self.settle_inventory()?;
        Ok(Outcome::Done)
    }

    /// Completes the replica inventory of every volume for which all required reports have arrived.
    fn settle_inventory(&mut self) -> Result<(), Rejection> {
        let is_awaited = |store: &InventoryStore| store.incarnation.is_none() && !store.is_given_up;
        if self.state.inventory.stores.iter().any(|(_, store)| is_awaited(store)) {
            // Wait until every store has either reported its replicas or been given up on.
            return Ok(());
        }
        let is_known = |(id, copies): &(&VolumeId, &Vec<InventoryReplica>)| {
            let volume = self.state.volumes.get(id);
            volume.is_some_and(|volume| self.state.inventory_obstacles(volume, copies).is_empty())
        };
        let known: Vec<VolumeId> =
            self.state.inventory.volumes.iter().filter(is_known).map(|(id, _)| *id).collect();
        for id in known {
            let copies = self.state.inventory.volumes.get(&id).cloned().unwrap_or_default();
            let stays_chosen = self.state.stays_chosen(id, &copies);
            self.end_inventory_of(id);
            if !stays_chosen {
                self.adopt_newest_replicas(id, &copies)?;
            }
        }
        Ok(())
    }

    /// Makes the replicas with the newest data the volume's in-sync set. If no store has a complete replica, the set is
    /// left unchanged, so that it still shows which stores are missing.
    fn adopt_newest_replicas(&mut self, id: VolumeId, copies: &[InventoryReplica]) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        let mut best: Vec<InventoryReplica> =
            self.state.newest_replicas(volume, copies).into_iter().cloned().collect();
        let Some(last) = best.iter().map(|copy| copy.last).max() else { return Ok(()) };
        let members = |volume: &Volume| volume.isr.iter().map(|member| member.store).collect::<Vec<_>>();
        let (before, started, owner) = (members(volume), last_started(volume), volume.owner);
        // Prefer replicas that the pool state already lists for the volume. An unlisted replica may be on the same host
        // as a listed one, or exceed the replica limit.
        best.sort_by_key(|copy| !volume.replicas.contains(&copy.store));
        let mut isr: Vec<IsrMember> = Vec::new();
        for copy in &best {
            let replicas = &self.state.volume(id)?.replicas;
            let shares = |member: &IsrMember| {
                self.state.host_of_store(member.store) == self.state.host_of_store(copy.store)
            };
            if !replicas.contains(&copy.store) {
                let is_full = replicas.len() >= REPLICAS_MAX as usize;
                if isr.iter().any(shares) || (is_full && !isr.is_empty()) {
                    continue;
                }
                self.adopt_replica(id, copy.store)?;
            }
            isr.push(IsrMember { store: copy.store, incarnation: copy.incarnation.clone() });
        }
        isr.sort_unstable_by_key(|member| member.store);
        let size = best.iter().map(|copy| copy.size).max().filter(|size| check_size(*size).is_ok());
        let promised = copies.iter().map(|copy| copy.promised).max().unwrap_or_default();
        let volume = self.volume_mut(id)?;
        volume.isr = isr;
        volume.left_out.clear();
        // Discard an operator's earlier choice of replica, because the volume has been written since that choice.
        (volume.chosen, volume.chosen_half_made) = (None, false);
        volume.isr_version = volume.isr_version.next();
        // Take the replicas' size if it is larger: the volume may have grown after the backup, and the old size would
        // cut off data.
        volume.size = volume.size.max(size.unwrap_or_default());
        volume.epoch = volume.epoch.max(promised);
        if last.epoch > started {
            // Restart the epoch history at the epoch of the newest write, because the recovered state may not know the
            // epochs before it. Sequence 1 can stand in for that epoch's real start, since replicas without a write of
            // that epoch get a full resync.
            volume.epoch_history = vec![EpochStart { epoch: last.epoch, start_seq: Some(Sequence(1)) }];
        }
        // Raise the volume's epoch to fence any owner that has started since the recovery, because it uses the old
        // in-sync set.
        self.raise_volume_epoch(id, owner, None)?;
        let volume = self.state.volume(id)?;
        if members(volume) != before {
            let hosts: Vec<String> =
                volume.isr.iter().map(|member| self.state.store_name(member.store)).collect();
            let (object, hosts) = (format!("volume {}", volume.name), hosts.join(", "));
            let message = format!(
                "continues with the newest data, on host {hosts}; the other replicas resync from there"
            );
            self.event(EventKind::VolumeIsr, object, message);
        }
        Ok(())
    }
}
