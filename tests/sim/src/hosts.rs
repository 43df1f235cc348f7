//! Simulated hosts: their removable disks, and the daemon's management of its block stores.

use crate::parts::{Drive, End, Host, Slot, Waiter};
use crate::world::World;
use pool_state::{
    command::{DiskCommand, DiskServes, HostCommand, UpdateHost, VolumeCommand},
    state::CertificateFingerprint,
    stored::StoreContents,
};
use std::sync::Arc;
use std::time::Duration;
use storage::log::LogError;
use storage::replica::{Checkpoints, Engine, Promises};
use storage::simulation::owner::{Generation, Input};
use storage::simulation::responses::ResponseKind;
use store_adapter::inventory::{contents, reported};
use types::{ByteCount, HostId, Incarnation, StoreId, VolumeId};

/// Interval between a host's passes over its stores while the pool state is unchanged.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which a simulated host polls its stores after the pool state has changed.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

impl World {
    /// Returns the host that holds the disk of a store, even if a recovered state doesn't list the disk.
    pub(crate) fn home(&self, store: StoreId) -> HostId {
        let has_it = |(_, host): &(&HostId, &Host)| host.slots.contains_key(&store);
        match self.state.disks.get(&store) {
            Some(disk) => disk.host,
            None => self.hosts.iter().find(has_it).map_or(HostId(store.0), |(id, _)| *id),
        }
    }

    pub(crate) fn slot(&self, store: StoreId) -> Option<&Slot> {
        self.hosts.get(&self.home(store))?.slots.get(&store)
    }

    pub(crate) fn slot_mut(&mut self, store: StoreId) -> Option<&mut Slot> {
        let host = self.home(store);
        self.hosts.get_mut(&host)?.slots.get_mut(&store)
    }

    /// Returns a store's current incarnation: its host's boot count and the log id of the drive now in its disk slot.
    pub(crate) fn incarnation_of(&self, store: StoreId) -> Incarnation {
        let boot = self.hosts.get(&self.home(store)).map_or(0, |host| host.boot);
        let log = self.slot(store).map_or(0, |slot| slot.drive.log);
        Incarnation(format!("{boot}:{log}"))
    }

    /// Starts the daemon of a host.
    pub(crate) fn start(&mut self, id: HostId) {
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.down_since.is_some()) else { return };
        host.down_since = None;
        for store in host.slots.keys().copied().collect::<Vec<_>>() {
            self.open(store);
        }
        if self.lagging.is_some() {
            self.run();
            self.lagging = None;
        }
        self.reconcile_stores(id);
        self.reconcile_processes();
        self.run();
    }

    /// Opens a store, unless its disk has failed, belongs to another store, or is an outdated copy.
    fn open(&mut self, store: StoreId) {
        let (host_id, fresh) = (self.home(store), self.fresh());
        let Some(host) = self.hosts.get_mut(&host_id) else { return };
        let Some(slot) = host.slots.get_mut(&store) else { return };
        let is_first = store == StoreId::from(host_id);
        let is_other = !is_first && slot.drive.label != Some(store);
        if slot.has_failed || is_other || slot.engine.is_some() {
            return;
        }
        let seen = host.openings.get(&slot.drive.log).copied().unwrap_or(0);
        if slot.drive.openings < seen {
            if !is_first {
                return;
            }
            // The disk holds an outdated copy of the store, so give it a new log ID, which invalidates its replicas.
            slot.drive.log = fresh;
        }
        slot.drive.openings += 1;
        host.openings.insert(slot.drive.log, slot.drive.openings);
        let disk = slot.drive.disk.clone();
        let engine =
            Engine::open(Arc::new(disk.clone()), Promises::new(disk.clone()), Checkpoints::new(disk));
        let engine = slot.engine.insert(engine.unwrap_or_else(|error| panic!("{store}: {error}")));
        engine.upgrade_format().unwrap();
        self.connect_to(store);
    }

    /// Connects `store` to every volume owner that has requested a connection to it.
    fn connect_to(&mut self, store: StoreId) {
        let wants = self.processes.iter().filter(|(_, process)| process.routes.contains(&store));
        for volume in wants.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.connect(volume, store);
        }
    }

    /// Stops or kills the daemon of a host. Volume processes keep running.
    pub(crate) fn stop(&mut self, id: HostId, end: End) {
        let now = self.now;
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.down_since.is_none()) else { return };
        host.down_since = Some(now);
        host.imports.clear();
        for store in host.slots.keys().copied().collect::<Vec<_>>() {
            if end == End::Clean {
                // Write a checkpoint so that the next start has no log to replay.
                self.checkpoint(store);
            }
            self.close(store);
        }
        self.run();
    }

    /// Writes a checkpoint of a store. Returns `false` if the store is closed or its disk is full.
    pub(crate) fn checkpoint(&mut self, store: StoreId) -> bool {
        match self.slot_mut(store).and_then(|slot| slot.engine.as_mut()).map(Engine::checkpoint) {
            Some(Ok(())) => true,
            None | Some(Err(LogError::NoSpace)) => false,
            Some(Err(error)) => panic!("{store}: {error}"),
        }
    }

    pub(crate) fn close(&mut self, store: StoreId) {
        if let Some(slot) = self.slot_mut(store) {
            slot.engine = None;
        }
        for (generation, conn) in self.conns.extract_if(.., |_, conn| conn.store == store) {
            self.queue.push_back((conn.volume, Input::Disconnected { store, generation }));
        }
    }

    /// Runs the background work of a host's stores and daemon.
    pub(crate) fn poll_host(&mut self, id: HostId) {
        let (revision, now) = (self.state.revision, self.now);
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.down_since.is_none()) else { return };
        for engine in host.slots.values_mut().filter_map(|slot| slot.engine.as_mut()) {
            if engine.is_busy() {
                engine.commit(&mut |_, _| {}).unwrap_or_else(|error| panic!("{id}: {error}"));
            }
        }
        let (seen, at) = host.last_poll;
        let interval = if seen == revision { IDLE_POLL_INTERVAL } else { CHANGE_INTERVAL };
        if now >= at + interval {
            host.last_poll = (revision, now);
            self.reconcile_stores(id);
        }
    }

    /// Reconciles each store of a host with the pool state.
    fn reconcile_stores(&mut self, id: HostId) {
        let Some(host) = self.hosts.get(&id).filter(|host| host.down_since.is_none()) else { return };
        let known: Vec<StoreId> = self.state.stores_of(id).map(|store| store.id()).collect();
        let gone: Vec<StoreId> = host.slots.keys().copied().filter(|it| !known.contains(it)).collect();
        gone.into_iter().for_each(|store| self.detach_disk(store));
        if !self.state.hosts.get(&id).is_some_and(pool_state::state::Host::is_member) {
            return;
        }
        self.end_forgotten_imports(id);
        for store in known {
            let log = self.fresh();
            let Some(host) = self.hosts.get_mut(&id) else { return };
            // Give the store a blank simulated disk if an operator has just added it.
            host.slots.entry(store).or_insert_with(|| Slot {
                drive: Drive::blank(log, Some(store)),
                engine: None,
                has_failed: false,
            });
            self.open(store);
            self.serve_store(id, store);
        }
    }

    /// Detaches a disk that is no longer in the pool state. If it still holds volumes, the simulation keeps it in its
    /// stash of unplugged disks.
    fn detach_disk(&mut self, store: StoreId) {
        let freed = self.settle(store);
        freed.into_iter().for_each(|volume| self.free(store, volume));
        let engine = self.slot(store).and_then(|slot| slot.engine.as_ref());
        let is_empty = engine.is_some_and(|engine| engine.reader().volumes().is_empty());
        self.close(store);
        let home = self.home(store);
        let slot = self.hosts.get_mut(&home).and_then(|host| host.slots.remove(&store));
        if let Some(slot) = slot.filter(|_| !is_empty) {
            self.stash.put_aside(slot.drive);
        }
    }

    /// Updates a store's record of lost-found volumes, which it keeps although the pool state doesn't list them.
    /// Returns the volumes that the store should free.
    fn settle(&mut self, store: StoreId) -> Vec<VolumeId> {
        let Some(slot) = self.slot(store) else { return Vec::new() };
        let Some(engine) = &slot.engine else { return Vec::new() };
        let (claims, freed) = slot.drive.claims.settle(&self.state, store, &engine.reader().volumes());
        if let Some(slot) = self.slot_mut(store) {
            slot.drive.claims = claims;
        }
        freed
    }

    fn serve_store(&mut self, host: HostId, store: StoreId) {
        let principal = host.to_string();
        let Some(slot) = self.slot(store) else { return };
        let Some(engine) = &slot.engine else {
            let is_known = self.state.disks.get(&store).is_none_or(|disk| disk.problem.is_some());
            if !is_known {
                let failed = DiskCommand::DiskFailed { disk: store, problem: "it can't be used".into() };
                let _ = self.apply(&principal, failed.into());
            }
            return;
        };
        let stored = engine.reader().volumes().into_iter().collect();
        let half_made = engine.reader().incomplete_volumes().into_iter().collect();
        let freed = self.settle(store);
        let unclaimed = self.slot(store).map(|slot| slot.drive.claims.volumes.clone()).unwrap_or_default();
        let present =
            StoreContents { store, incarnation: self.incarnation_of(store), stored, half_made, unclaimed };
        for statement in present.account(&self.state) {
            let _ = self.apply(&principal, VolumeCommand::RemoveFromIsr(statement.change).into());
        }
        if !present.account(&self.state).iter().any(|statement| statement.is_due_first) {
            // Report each replica's volume size as 0 (unknown), since the simulation never resizes volumes.
            let describe = |volume| {
                let engine = self.slot(store)?.engine.as_ref()?;
                Some(reported(volume, engine.reader().progress(volume)?, ByteCount(0)))
            };
            let reports = present.reports(&self.state, describe);
            for report in reports {
                let _ = self.apply(&principal, VolumeCommand::ReportInventory(report).into());
            }
            let read = |volume| {
                let reader = self.slot(store)?.engine.as_ref()?.reader();
                contents(reader.progress(volume)?, &reader.lineage(volume))
            };
            for report in present.snapshot_reports(&self.state, read) {
                let _ = self.apply(&principal, report.into());
            }
            self.announce(host, store, &principal);
        }
        self.report_space(host, store);
        freed.into_iter().for_each(|volume| self.free(store, volume));
    }

    fn announce(&mut self, id: HostId, store: StoreId, principal: &str) {
        let (incarnation, replica_fingerprint) =
            (self.incarnation_of(store), CertificateFingerprint([store.0 as u8; 32]));
        let Some(known) = self.state.store(store) else { return };
        if known.incarnation() == Some(&incarnation)
            && known.problem().is_none()
            && known.fingerprint().is_some()
        {
            return;
        }
        let command = if known.disk.is_some() {
            DiskCommand::DiskServes(DiskServes { disk: store, incarnation, replica_fingerprint }).into()
        } else {
            let (boot_id, address) = (format!("{}", self.hosts[&id].boot), known.host.address.clone());
            let vm_memory = ByteCount(8 << 30);
            let update =
                UpdateHost { host: id, incarnation, replica_fingerprint, boot_id, address, vm_memory };
            HostCommand::UpdateHost(update).into()
        };
        let _ = self.apply(principal, command);
    }

    /// Frees the data of a volume.
    pub(crate) fn free(&mut self, store: StoreId, volume: VolumeId) {
        let waiter = Waiter { conn: Generation(0), what: ResponseKind::Mark };
        let Some(engine) = self.slot_mut(store).and_then(|slot| slot.engine.as_mut()) else { return };
        engine.delete(volume, waiter, &mut |_, _| {}).unwrap_or_else(|error| panic!("{store}: {error}"));
    }
}
