//! Faults caused by operators: unplugged, swapped or outdated disks, and recoveries from backups.

use crate::parts::{Drive, End, Guest, Slot, Source};
use crate::wear::make_space;
use crate::world::World;
use pool_state::{
    PoolState,
    command::{ChosenCopy, ChosenSnapshot, RecoverVolume, VolumeCommand},
    recovery::{Recovery, recover},
    state::{
        IsrMember, Position, Volume,
        volume::inventory::{StoreInventory, StoredVolume},
    },
};
use std::collections::BTreeSet;
use std::time::Duration;
use storage::replica::{Condition, StoredReplica};
use store_adapter::inventory::contents;
use types::{HostId, StoreId, VolumeId};

impl World {
    /// Unplugs the disk of a store and puts an empty disk in its slot.
    pub(crate) fn unplug(&mut self, store: StoreId) {
        let (host, log) = (self.home(store), self.fresh());
        let label = self.state.disks.contains(&store).then_some(StoreId(0));
        self.with_power_off(host, |world| {
            let Some(slot) = world.slot_mut(store) else { return };
            let drive = std::mem::replace(&mut slot.drive, Drive::blank(log, label));
            world.stash.keep(store, drive);
        });
    }

    /// Plugs the original disk of a store back in.
    pub(crate) fn replug(&mut self, store: StoreId) {
        let Some(drive) = self.stash.drives.remove(&store) else { return };
        let host = self.home(store);
        self.take_choices_back(store);
        self.with_power_off(host, |world| {
            if let Some(slot) = world.slot_mut(store) {
                let other = std::mem::replace(&mut slot.drive, drive);
                world.stash.put_aside(other);
            }
        });
    }

    /// Lets the checker accept stale data for volumes whose operator-chosen replica is on a disk that is unplugged
    /// before it reports to the recovered pool. If the recovered state predates the operator's choice, it is consistent
    /// with the remaining disks, so the pool can't detect that later writes were lost.
    fn take_choices_back(&mut self, store: StoreId) {
        let log = self.slot(store).map(|slot| slot.drive.log);
        let is_unheard = self.state.wants_report(store, &self.incarnation_of(store));
        for (id, _) in self.stash.chosen.iter().filter(|(_, on)| is_unheard && Some(*on) == log) {
            let counts = |member: &IsrMember| member.after_power_loss(&self.incarnation_of(store)).is_some();
            let is_known = self.state.volumes.get(id).is_some_and(|volume| volume.isr.iter().any(counts));
            if self.state.awaits_inventory(*id) && !is_known {
                self.guests.get_mut(id).map(Guest::allow_stale);
            }
        }
    }

    /// Swaps the disks of two stores on different hosts.
    pub(crate) fn exchange(&mut self, one: StoreId, other: StoreId) {
        let (home, other_home) = (self.home(one), self.home(other));
        self.with_power_off(home, |world| {
            world.with_power_off(other_home, |world| {
                let drive = |store| world.slot(store).map(|slot| slot.drive.clone());
                let (Some(first), Some(second)) = (drive(one), drive(other)) else { return };
                for (store, drive) in [(one, second), (other, first)] {
                    if let Some(slot) = world.slot_mut(store) {
                        slot.drive = drive;
                    }
                }
            });
        });
    }

    /// Saves a copy of a store's disk. If a saved copy already exists, installs that outdated copy in place of the disk
    /// instead, and sets the real disk aside.
    pub(crate) fn copy_or_put_back(&mut self, store: StoreId) {
        let host = self.home(store);
        let Some(copy) = self.stash.copies.remove(&store) else {
            let copy = |world: &mut Self| {
                let slot = world.slot(store)?;
                let disk = slot.drive.disk.fork();
                if world.full.contains_key(&store) {
                    make_space(&disk);
                }
                Some(Drive { disk, ..slot.drive.clone() })
            };
            let copied = self.with_power_off(host, copy);
            self.stash.copies.extend(copied.map(|copy| (store, copy)));
            return;
        };
        self.with_power_off(host, |world| {
            let Some(slot) = world.slot_mut(store) else { return };
            let drive = std::mem::replace(&mut slot.drive, copy);
            world.stash.keep(store, drive);
        });
    }

    /// Runs `act` while a host is powered off, then restarts the host if it was running.
    pub(crate) fn with_power_off<T>(&mut self, host: HostId, act: impl FnOnce(&mut Self) -> T) -> T {
        let was_up = self.hosts.get(&host).is_some_and(|host| host.down_since.is_none());
        self.stop(host, End::Clean);
        self.end_processes_at(host);
        if let Some(host) = self.hosts.get_mut(&host) {
            host.boot += 1;
        }
        let result = act(self);
        if was_up {
            self.start(host);
        }
        result
    }

    pub(crate) fn back_up(&mut self) {
        self.stash.backup = Some(self.state.clone());
    }

    /// Recovers the pool although all its hosts survive, as an operator might by mistake. Uses the backup if `from`
    /// selects it and one exists.
    pub(crate) fn recover_pool(&mut self, from: Source) -> Result<(), String> {
        let newest = self.state.clone();
        let state = match &self.stash.backup {
            Some(backup) if from != Source::Newest => backup.clone(),
            _ => newest.clone(),
        };
        // Skip the recovery if the pool's hosts have changed since the backup; that case is not simulated.
        let members = |state: &PoolState| state.members().map(|host| host.id).collect::<Vec<_>>();
        let survivors = members(&state);
        if survivors != members(&newest) {
            return Ok(());
        }
        let (now_ms, seed) = (self.now_ms(), self.seed());
        // Simulate at random a recovering host that knows no pool state newer than the backup.
        let known = (from == Source::Newest || self.random.percent(50)).then_some(&newest);
        let stores = if from == Source::Backup { self.inventories(survivors[0]) } else { Vec::new() };
        let recovery =
            Recovery { survivors: &survivors, now_ms, seed, newest: known, newcomer: None, stores: &stores };
        let (recovered, losses) = recover(&state, &recovery).map_err(|error| error.to_string())?;
        let engines = self.hosts.values().flat_map(|host| host.slots.values());
        let engines = engines.filter_map(|slot| slot.engine.as_ref());
        let stored: BTreeSet<VolumeId> = engines.flat_map(|engine| engine.reader().volumes()).collect();
        let is_up = |host: &HostId| self.hosts[host].down_since.is_none();
        let up: Vec<HostId> = survivors.iter().copied().filter(is_up).collect();
        for host in &survivors {
            self.stop(*host, End::Clean);
            self.end_processes_at(*host);
        }
        self.state = recovered;
        // Drop the simulation's records of operations in progress, because the recovered pool state doesn't contain
        // them.
        self.pending_reverts.clear();
        self.backup_in = None;
        self.clear_migrations();
        // The recovery marker is written only on the host that ran the command; other hosts detect the recovery from
        // the state revision.
        if let Some(slot) = self.hosts.get_mut(&survivors[0]).and_then(|host| host.slots.values_mut().next())
        {
            slot.drive.claims.is_recovered = true;
        }
        let gone: Vec<VolumeId> =
            self.guests.keys().copied().filter(|id| !self.state.volumes.contains(id)).collect();
        // Let guests read stale data from the volumes that the pool recovery reported to the operator as stale.
        for volume in self.state.volumes.values().filter(|it| losses.stale_volumes.contains(&it.name)) {
            if let Some(guest) = self.guests.get_mut(&volume.id) {
                guest.allow_stale();
            }
        }
        for id in gone {
            self.guests.remove(&id);
            // Remember the stored data of each volume that the recovered state lacks. A volume that was never opened
            // has none.
            self.stash.unknown.extend(stored.get(&id));
        }
        up.into_iter().for_each(|host| self.start(host));
        Ok(())
    }

    /// Returns the replica inventories of a host's stores, as `poold recover` reads them. Volume sizes are omitted
    /// because the simulation never resizes volumes.
    fn inventories(&self, host: HostId) -> Vec<StoreInventory> {
        let inventory = |(store, slot): (&StoreId, &Slot)| {
            let reader = slot.engine.as_ref()?.reader();
            let describe = |id| {
                let contents = reader.progress(id).and_then(|reach| contents(reach, &reader.lineage(id)));
                (id, StoredVolume { contents, ..StoredVolume::default() })
            };
            let volumes = reader.volumes().into_iter().map(describe).collect();
            Some(StoreInventory { store: *store, incarnation: self.incarnation_of(*store), volumes })
        };
        self.hosts[&host].slots.iter().filter_map(inventory).collect()
    }

    /// Recovers a volume that has no valid in-sync replica from an arbitrary surviving replica. The live contents are
    /// then unknown, but snapshots must be unchanged and new replicas must match the chosen one.
    pub(crate) fn choose_replica(&mut self, id: VolumeId, at: usize) {
        let is_lost = |world: &Self| {
            world
                .state
                .volumes
                .get(&id)
                .is_some_and(|volume| world.state.manual_recovery_reason(volume).is_some())
        };
        if !is_lost(self) {
            return;
        }
        // Stop the volume's NBD export first, because its clients can't make progress while the volume is lost.
        self.ask_pool(VolumeCommand::StopServingVolume { volume: id });
        self.wait(Duration::from_secs(1));
        let Some(volume) = self.state.volumes.get(&id).filter(|_| is_lost(self)) else { return };
        let (stores, isr_version) = (self.state.stores_holding_volume(volume), volume.isr_version);
        let reader = |store: &StoreId| Some(self.slot(*store)?.engine.as_ref()?.reader());
        let promised = stores.iter().filter_map(|store| Some(reader(store)?.position(id).0.promised()));
        let promised = promised.max().unwrap_or_default();
        let inventory = |store: &StoreId| Some((*store, reader(store)?.inventory(id).ok()??));
        let found: Vec<(StoreId, StoredReplica)> = stores.iter().filter_map(inventory).collect();
        let Some((store, copy)) = found.get(at % found.len().max(1)) else { return };
        let snapshots = copy.lineage.snapshots.iter().map(|it| ChosenSnapshot {
            snapshot: it.snapshot,
            at: Position { epoch: it.tail.epoch, sequence: it.tail.sequence },
        });
        let chosen = ChosenCopy {
            volume: id,
            store: *store,
            incarnation: self.incarnation_of(*store),
            promised: promised.max(copy.last.epoch),
            snapshots: snapshots.collect(),
            depth: copy.depth,
            is_half_made: copy.condition != Condition::Whole,
        };
        let is_damaged = self.damaged_store == Some(*store);
        let choice = RecoverVolume { copy: chosen, isr_version, given_up: stores };
        if self.ask_pool(VolumeCommand::RecoverVolume(choice)).is_none() {
            return;
        }
        self.stash.chosen.extend(self.slot(*store).map(|slot| (id, slot.drive.log)));
        let Some(guest) = self.guests.get_mut(&id) else { return };
        if is_damaged {
            return guest.allow_stale();
        }
        guest.live.iter_mut().for_each(Vec::clear);
        guest.snapshots.retain(|snapshot, _| self.state.snapshots.contains(snapshot));
    }

    /// Lets the simulation accept stale volume contents once a recovered pool stops waiting for `store`'s replica
    /// inventory. That store may hold newer data than the recovered state knows of, and the data is lost even if the
    /// store returns.
    pub(crate) fn note_given_up(&mut self, store: StoreId) {
        let is_named =
            |volume: &Volume| volume.replicas.contains(&store) || volume.unclaimed_at.contains(&store);
        let volumes =
            self.state.volumes.values().filter(|it| self.state.awaits_inventory(it.id) && !is_named(it));
        for id in volumes.map(|volume| volume.id).collect::<Vec<_>>() {
            if let Some(guest) = self.guests.get_mut(&id) {
                guest.allow_stale();
            }
        }
    }

    /// Plugs every unplugged disk back into its original slot.
    pub(crate) fn replug_all(&mut self) {
        for store in self.stash.drives.keys().copied().collect::<Vec<_>>() {
            self.replug(store);
        }
    }
}
