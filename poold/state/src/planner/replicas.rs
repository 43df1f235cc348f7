//! Replica repair planning: replaces permanently lost or missing replicas, and arranges the resync of stale ones.
//!
//! A volume's owner performs the resync itself, so the planner only ensures that the volume has an owner.

use super::Draft;
use crate::{
    command::{Command, RestartCause, VmCommand, VolumeCommand},
    limits::SERVICES_PER_HOST_MAX,
    state::{ServiceWanted, Vm, Volume},
};
use std::collections::{BTreeMap, BTreeSet};
use types::{HostId, StoreId, VolumeId};

impl Draft {
    pub(super) fn maintain_replicas(&mut self) {
        self.abandon_inventory_reports();
        // No replicas are replaced during a recovery hold, so that a false alarm does not copy all of the pool's data.
        let misplaced = self.misplaced();
        if !self.state.settings.ha_braked {
            self.replace_replicas(&misplaced);
        }
        self.drop_replicas(&misplaced);
        self.reopen_volumes();
        self.work_on_volumes();
    }

    /// Reopens, at a new epoch, volumes whose current epoch began before their last in-sync host reported its current
    /// store, or before a store came back. Their processes would otherwise keep waiting for store incarnations that a
    /// power loss has ended.
    fn reopen_volumes(&mut self) {
        let reopen = |volume: &Volume| {
            let Some(vm) = volume.owner?.vm() else {
                let host = self.state.stuck_service_host(volume)?;
                return Some(Command::Volume(VolumeCommand::WorkOnVolume { volume: volume.id, host }));
            };
            // Restart only a VM that is still booting. `restart_cut_off_owners` restarts a running VM, with a reason
            // that the operator sees.
            let boots =
                |vm: &&Vm| !vm.is_reported_running() && !vm.start_cause.is_live() && vm.intent.is_none();
            let vm = self.state.vms.get(&vm).filter(boots)?;
            if vm.memory_to_load().is_some() || !self.state.has_only_flushed_writes(volume) {
                self.state.disk_after_power_loss(vm)?;
            }
            let (vm, expect_epoch, cause) = (vm.id, vm.epoch, RestartCause::Requested);
            Some(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause }))
        };
        let due: Vec<Command> = self.unsettled().filter_map(reopen).collect();
        due.into_iter().for_each(|command| self.propose(command));
    }

    /// Stops waiting for the inventory reports of permanently lost stores. After a pool recovery, a volume waits for
    /// every store's report; this ends that wait unless the store is listed as one of its replicas.
    fn abandon_inventory_reports(&mut self) {
        let silent = self.state.inventory.stores.iter();
        let silent = silent.filter(|(_, store)| store.incarnation.is_none() && !store.is_given_up);
        let lost = silent.map(|(id, _)| *id).filter(|id| self.state.is_store_lost_for_good(*id, self.now_ms));
        for store in lost.collect::<Vec<_>>() {
            self.propose(Command::Volume(VolumeCommand::SkipInventoryReport { store }));
        }
    }

    /// Returns the volumes whose replicas may have to change: too many, too few, or on a host or disk that is being
    /// removed or permanently lost.
    fn misplaced(&self) -> Vec<VolumeId> {
        let goes = |id: &StoreId| {
            self.state.store_removal_policy(*id).is_some()
                || self.state.is_store_lost_for_good(*id, self.now_ms)
        };
        let going: BTreeSet<StoreId> = self.state.stores().map(|store| store.id()).filter(goes).collect();
        let in_place = |volume: &Volume| {
            volume.replicas.len() == volume.replicas_wanted as usize
                && !volume.replicas.iter().any(|store| going.contains(store))
        };
        // Skip volumes that await the replica inventory after a pool recovery: any of their replicas may be the newest.
        let may_change = |volume: &&Volume| !in_place(volume) && !self.state.awaits_inventory(volume.id);
        self.least_redundant_first(self.unsettled().filter(may_change))
    }

    fn least_redundant_first<'a>(&self, volumes: impl Iterator<Item = &'a Volume>) -> Vec<VolumeId> {
        let mut volumes: Vec<&Volume> = volumes.collect();
        volumes.sort_by_cached_key(|volume| self.state.resync_rank(volume));
        volumes.into_iter().map(|volume| volume.id).collect()
    }

    fn replace_replicas(&mut self, misplaced: &[VolumeId]) {
        let volumes = misplaced.iter().filter_map(|id| self.state.volumes.get(id));
        let due: Vec<(VolumeId, Option<StoreId>)> =
            volumes.filter_map(|volume| Some((volume.id, self.missing(volume)?))).collect();
        for (id, replaces) in due {
            let Some(volume) = self.state.volumes.get(&id) else { continue };
            if let Some(store) = self.state.next_replica_store(volume, replaces) {
                self.propose(Command::Volume(VolumeCommand::PlaceReplica { volume: id, store, replaces }));
            }
        }
    }

    /// Starts the periodic scrubs that are due, rate-limited and at most one per disk.
    pub(super) fn scrub_volumes(&mut self) {
        let rate = self.state.settings.scrub_bytes_per_s;
        for volume in self.state.scrubs_due(self.now_ms) {
            let (replica, bytes_per_s) = (None, Some(rate));
            self.propose(Command::Volume(VolumeCommand::ScrubVolume { volume, replica, bytes_per_s }));
        }
    }

    /// Returns `Some(Some(store))` if the replica on `store` must be replaced, `Some(None)` if a replica must be added,
    /// and `None` otherwise.
    fn missing(&self, volume: &Volume) -> Option<Option<StoreId>> {
        let lost = |store: &&StoreId| self.state.is_store_lost_for_good(**store, self.now_ms);
        if let Some(store) = volume.replicas.iter().find(lost) {
            return Some(Some(*store));
        }
        (self.state.staying_replicas(volume).len() < self.state.replicas_needed(volume)).then_some(None)
    }

    /// Drops surplus replicas and replicas on hosts being removed, once the other replicas are in sync.
    fn drop_replicas(&mut self, misplaced: &[VolumeId]) {
        let surplus = |volume: &Volume| Some((volume.id, self.state.surplus_replica(volume)?));
        let volumes = misplaced.iter().filter_map(|id| self.state.volumes.get(id));
        let surplus: Vec<(VolumeId, StoreId)> = volumes.filter_map(surplus).collect();
        for (volume, store) in surplus {
            self.propose(Command::Volume(VolumeCommand::DropReplica { volume, store }));
        }
    }

    fn work_on_volumes(&mut self) {
        // Every volume that needs a volume process counts as unsettled, so the settled ones need not be scanned.
        let volumes = self.least_redundant_first(self.unsettled());
        let mut working: BTreeMap<HostId, usize> = BTreeMap::new();
        let counted = self.unsettled().filter(|volume| !self.state.is_read_for_backup(volume));
        for service in counted.filter_map(|volume| volume.service.as_ref()) {
            *working.entry(service.host).or_default() += usize::from(service.is_work());
        }
        // Limit each host to one clone that waits for a related volume to share blocks with; more would starve other
        // work. If the related volume is stuck, the clone gets a full copy instead.
        let host_of_waiting = |volume: &Volume| {
            let service = volume.service.as_ref().filter(|service| service.is_work())?;
            self.state.only_awaits_relatives(volume).then_some(service.host)
        };
        let mut waiting: BTreeSet<HostId> = self.unsettled().filter_map(host_of_waiting).collect();
        for id in volumes {
            let Some(volume) = self.state.volumes.get(&id) else { continue };
            let behind = self.state.has_work(volume);
            match &volume.service {
                None if behind && volume.owner.is_none() => {
                    // Open the volume on a host with an in-sync replica, which can read without the network.
                    let is_exempt = self.state.is_read_for_backup(volume);
                    let free = |host: &HostId| {
                        is_exempt || working.get(host).is_none_or(|count| *count < SERVICES_PER_HOST_MAX)
                    };
                    let mut members = self.state.hosts_to_open_at(volume);
                    // Prefer hosts that are not being removed.
                    members.sort_by_key(|host| self.state.host_removal_policy(*host).is_some());
                    members.retain(free);
                    let waits = !is_exempt && !members.is_empty() && self.state.only_awaits_relatives(volume);
                    if let Some(host) = members.into_iter().find(|host| !waits || waiting.insert(*host)) {
                        let command = Command::Volume(VolumeCommand::WorkOnVolume { volume: id, host });
                        let begun = self.try_propose(command).is_ok();
                        *working.entry(host).or_default() += usize::from(begun && !is_exempt);
                    }
                }
                Some(service) if service.is_work() && service.wanted == ServiceWanted::Open && !behind => {
                    self.propose(Command::Volume(VolumeCommand::FinishVolumeWork { volume: id }));
                }
                _ => {}
            }
        }
    }
}
