//! Simulated volume I/O: records the data written to each volume and verifies reads and replicas against it.

use crate::parts::{BLOCKS, Block};
use crate::world::World;
use pool_state::{
    command::VolumeCommand,
    state::{Volume, VolumeWork},
};
use std::collections::BTreeMap;
use std::ops::Range;
use storage::log::Disk as _;
use storage::simulation::contents::{content_of, write_command};
use storage::simulation::owner::{Command, Reply};
use storage::{Pressure, View};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, HostId, SnapshotId, StoreId, VolumeId};

pub(crate) fn is_expected(wanted: &Block, found: u64) -> bool {
    wanted.is_empty() || wanted.contains(&found)
}

impl World {
    /// Opens a volume for a client. Returns `false` if the volume is unavailable for a reason that the pool reports.
    pub(crate) fn open_volume(&mut self, id: VolumeId) -> Result<bool, String> {
        if let Some(vm) = self.user_of(id) {
            return Ok(self.guest_runs(vm, id));
        }
        let is_open = |world: &Self| {
            let volume = world.state.volumes.get(&id);
            let service = volume.and_then(|volume| volume.service.as_ref().zip(Some(volume.epoch)));
            service
                .is_some_and(|(service, epoch)| service.nbd.is_some() && service.serving_epoch == Some(epoch))
                && world.processes.contains_key(&id)
        };
        if is_open(self) {
            return Ok(true);
        }
        if self
            .state
            .volumes
            .get(&id)
            .is_some_and(|it| it.service.as_ref().is_some_and(|it| it.nbd.is_some()))
            && self.serving_host_is_down(id)
        {
            // The host that serves the volume is down. Stop the NBD export as an operator would, which is possible only
            // once the pool has declared the host down.
            let stop = VolumeCommand::StopServingVolume { volume: id };
            if !self.is_served_by_lost_host(id) || self.apply("user-ann", stop.into()).is_err() {
                return Ok(false);
            }
        }
        let up = self.hosts.iter().filter(|(_, host)| host.down_since.is_none()).map(|(id, _)| *id);
        let hosts: Vec<HostId> =
            up.filter(|id| self.state.hosts.get(id).is_some_and(|it| it.is_up())).collect();
        let Some(host) = hosts.get(self.random.below(hosts.len().max(1) as u64) as usize) else {
            return Ok(false);
        };
        let listen = "127.0.0.1:10809".parse().map_err(|_| "an address".to_owned())?;
        if self.state.volumes.get(&id).is_some_and(|it| it.service.as_ref().is_none_or(|it| it.nbd.is_none()))
        {
            let serve = VolumeCommand::ServeVolume { volume: id, host: *host, listen };
            // The pool may refuse to export the volume. Tolerate that: the cause is removed at the end of the
            // simulation run.
            if self.apply("user-ann", serve.into()).is_err() {
                return Ok(false);
            }
        }
        if self.wait_for_volume(id, is_open) {
            return Ok(true);
        }
        // Opening may time out before the pool has declared an unreachable host down, so wait until the pool can say
        // why the volume is unavailable.
        let has_cause = |world: &Self| {
            world.state.volumes.get(&id).is_none_or(|volume| world.state.why_unavailable(volume).is_some())
        };
        let is_excused = self.serving_host_is_down(id) || self.may_be_damaged(id) || self.is_on_full_disk(id);
        if !is_excused
            && !has_cause(self)
            && self.wait_for(|world| is_open(world) || has_cause(world))
            && is_open(self)
        {
            return Ok(true);
        }
        let volume = self.state.volume(id).map_err(|rejection| rejection.to_string())?;
        if is_excused || has_cause(self) {
            return Ok(false);
        }
        let service = &volume.service;
        Err(format!("{id} can't be opened, and nothing is missing: {}; {service:?}", self.describe(id)))
    }

    /// Returns whether a volume has a replica in the store that the simulation has damaged.
    pub(crate) fn may_be_damaged(&self, id: VolumeId) -> bool {
        let has_it = |store: &StoreId| {
            self.state.volumes.get(&id).is_some_and(|volume| volume.replicas.contains(store))
        };
        self.damaged_store.as_ref().is_some_and(has_it)
    }

    fn is_on_full_disk(&self, id: VolumeId) -> bool {
        let is_full = |store: &StoreId| {
            let usage = self.slot(*store).and_then(|slot| slot.drive.disk.usage().ok());
            usage.is_some_and(|usage| Pressure::of(usage.used, usage.capacity) == Pressure::Full)
        };
        self.state.volumes.get(&id).is_some_and(|volume| volume.replicas.iter().any(is_full))
    }

    fn is_served_by_lost_host(&self, id: VolumeId) -> bool {
        let service = self.state.volumes.get(&id).and_then(|volume| volume.service.as_ref());
        service.and_then(|service| self.state.hosts.get(&service.host)).is_some_and(|host| !host.is_up())
    }

    fn serving_host_is_down(&self, id: VolumeId) -> bool {
        let host = self.state.volumes.get(&id).and_then(|volume| Some(volume.service.as_ref()?.host));
        host.and_then(|host| self.hosts.get(&host)).is_none_or(|host| host.down_since.is_some())
    }

    /// Writes each range of blocks in turn, flushes, and updates the expected contents.
    pub(crate) fn write(
        &mut self,
        id: VolumeId,
        runs: impl Iterator<Item = Range<u64>>,
        zero: bool,
    ) -> Result<(), String> {
        // Skip the write while a revert of the volume is pending. The revert is waiting for the volume's unreachable
        // process, and will discard whatever that process writes.
        let rewriting = self.state.volumes.get(&id).and_then(|volume| volume.rewriting.as_ref());
        let is_taken_back =
            rewriting.is_some_and(|rewriting| matches!(rewriting.work, VolumeWork::Revert { .. }));
        if is_taken_back || !self.open_volume(id)? {
            return Ok(());
        }
        let is_done = |reply: Option<Reply>| match reply {
            Some(Reply::Done(Ok(()))) => true,
            // A write fails or gets no reply if too few replicas are available or the volume process has exited.
            Some(Reply::Done(Err(_))) | None => false,
            reply => panic!("{id}: {reply:?}"),
        };
        let mut sent = Vec::new();
        let mut is_written = true;
        for blocks in runs {
            let content = if zero { 0 } else { self.fresh() };
            sent.push((blocks.clone(), content));
            is_written = is_done(self.ask(id, write_command(id, blocks.clone(), content)));
            if !is_written {
                break;
            }
        }
        let flushed = is_written && is_done(self.ask(id, Command::Flush));
        self.forget_pending_reverts(id);
        let Some(guest) = self.guests.get_mut(&id) else { return Ok(()) };
        for (blocks, content) in sent {
            for block in blocks.filter(|block| *block < BLOCKS) {
                let block = &mut guest.live[block as usize];
                if flushed {
                    *block = vec![content];
                } else if !block.is_empty() {
                    block.push(content);
                }
            }
        }
        Ok(())
    }

    /// Reads a volume and its snapshots and compares them with the expected contents. Returns `false` if the volume
    /// can't be opened.
    pub(crate) fn check(&mut self, id: VolumeId) -> Result<bool, String> {
        if !self.guests.contains_key(&id) || !self.open_volume(id)? {
            return Ok(false);
        }
        let of_pool = |snapshot: &SnapshotId| {
            self.state.snapshots.get(snapshot).is_some_and(|snapshot| snapshot.taken_at().is_some())
        };
        let snapshots = self.guests[&id].snapshots.keys().copied().filter(of_pool);
        let views: Vec<View> = snapshots.map(View::Snapshot).chain([View::Live]).collect();
        for view in views {
            let read = Command::Read { view, first: BlockIndex(0), count: BLOCKS as u32 };
            let data = match self.ask(id, read) {
                Some(Reply::Read(Ok(data))) => data,
                None => return Ok(false),
                Some(Reply::Read(Err(_))) if self.may_be_damaged(id) => continue,
                Some(Reply::Read(Err(_))) if !self.bad_blocks.is_empty() || self.is_exposed(id) => {
                    match self.check_blocks(id, view)? {
                        true => continue,
                        false => return Ok(false),
                    }
                }
                Some(reply) => return Err(format!("{id} {view:?}: {reply:?}")),
            };
            if view == View::Live {
                self.check_revert_is_atomic(id, &data)?;
            }
            let Some(guest) = self.guests.get_mut(&id) else { return Ok(false) };
            let wanted = match view {
                View::Live => &mut guest.live,
                View::Snapshot(snapshot) => guest.snapshots.get_mut(&snapshot).expect("it was listed"),
            };
            for (at, (bytes, wanted)) in data.chunks_exact(BLOCK_BYTES).zip(wanted).enumerate() {
                let found = content_of(bytes);
                if !is_expected(wanted, found) {
                    let wrong = format!("holds {found} in block {at}, it was written with {wanted:?}");
                    return Err(format!("{id} {view:?} {wrong}; {}", self.describe(id)));
                }
                // The block may have had several valid contents, but all later reads must return the one just read.
                *wanted = vec![found];
            }
        }
        self.check_replica_contents(id).map(|()| true)
    }

    /// Reads a volume or snapshot block by block and compares it with the expected content. Only blocks that the
    /// simulation has damaged may fail. Returns whether the volume stayed open.
    fn check_blocks(&mut self, id: VolumeId, view: View) -> Result<bool, String> {
        for block in 0..BLOCKS {
            let reply = self.ask(id, Command::Read { view, first: BlockIndex(block), count: 1 });
            let wanted = self.guests.get(&id).and_then(|guest| match view {
                View::Live => guest.live.get(block as usize),
                View::Snapshot(snapshot) => guest.snapshots.get(&snapshot)?.get(block as usize),
            });
            let (Some(reply), Some(wanted)) = (reply, wanted) else { return Ok(false) };
            let found = match reply {
                Reply::Read(Ok(data)) if is_expected(wanted, content_of(&data)) => continue,
                Reply::Read(Err(_)) if self.may_be_bad(id, block, wanted) => continue,
                Reply::Read(Ok(data)) => content_of(&data).to_string(),
                reply => format!("{reply:?}"),
            };
            return Err(format!(
                "{id} {view:?} holds {found} in block {block}, it was written with {wanted:?}"
            ));
        }
        Ok(true)
    }

    /// Formats diagnostic details of a volume for a failure message.
    pub(crate) fn describe(&self, id: VolumeId) -> String {
        let owner = self.processes.get(&id).map(|process| process.owner.describe()).unwrap_or_default();
        let volume = self.state.volumes.get(&id);
        let isr = volume.map(|volume| (&volume.replicas, &volume.isr, &volume.epoch_history));
        let stores = volume.map(|volume| {
            volume.replicas.iter().map(|store| self.incarnation_of(*store)).collect::<Vec<_>>()
        });
        format!("damaged disk {:?}; {isr:?}; stores {stores:?}; {owner}", self.damaged_store)
    }

    /// Verifies every in-sync replica directly, not only the one that serves reads, since any of them may become the
    /// last one.
    fn check_replica_contents(&self, id: VolumeId) -> Result<(), String> {
        self.check_replica_contents_at(id, |_| true)
    }

    /// Verifies the replicas of every volume, open or not, whose in-sync set has changed. A replica on a deliberately
    /// damaged store is skipped until its volume is next opened, because only then is the data loss detected. This
    /// exemption doesn't cover clones created after the damage.
    pub(crate) fn check_changed_isrs(&mut self) -> Result<(), String> {
        let has_changed =
            |volume: &&Volume| self.checked_isr_versions.get(&volume.id) != Some(&volume.isr_version);
        let changed = self.state.volumes.values().filter(has_changed);
        for (id, version) in changed.map(|volume| (volume.id, volume.isr_version)).collect::<Vec<_>>() {
            self.checked_isr_versions.insert(id, version);
            let is_doubted = |store| self.damaged_store == Some(store) && self.doubted.contains(&id);
            self.check_replica_contents_at(id, |store| {
                !is_doubted(store) && self.has_complete_replica(store, id)
            })?;
        }
        Ok(())
    }

    fn has_complete_replica(&self, store: StoreId, id: VolumeId) -> bool {
        self.slot(store).and_then(|slot| slot.engine.as_ref()).is_some_and(|engine| {
            let (replica, _) = engine.reader().position(id);
            let is_there = engine.reader().volumes().contains(&id);
            is_there && !replica.is_incomplete() && !replica.is_broken()
        })
    }

    /// Verifies the in-sync replicas of a volume in the stores selected by `is_meant`.
    fn check_replica_contents_at(
        &self,
        id: VolumeId,
        is_meant: impl Fn(StoreId) -> bool,
    ) -> Result<(), String> {
        let (Some(volume), Some(guest)) = (self.state.volumes.get(&id), self.guests.get(&id)) else {
            return Ok(());
        };
        // Skip the check until the replica inventory completes: before that, the in-sync set is only the one from the
        // backup.
        if self.state.awaits_inventory(id) {
            return Ok(());
        }
        let of_pool = |snapshot: &SnapshotId| {
            self.state.snapshots.get(snapshot).is_some_and(|snapshot| snapshot.taken_at().is_some())
        };
        let snapshots = guest.snapshots.iter().filter(|(snapshot, _)| of_pool(snapshot));
        let views = snapshots.map(|(id, blocks)| (View::Snapshot(*id), blocks));
        let views: Vec<(View, &Vec<Block>)> = views.chain([(View::Live, &guest.live)]).collect();
        let mut versions = BTreeMap::new();
        let present =
            volume.isr.iter().filter(|member| self.incarnation_of(member.store) == member.incarnation);
        for store in present.map(|member| member.store).filter(|store| is_meant(*store)) {
            let Some(engine) = self.slot(store).and_then(|slot| slot.engine.as_ref()) else { continue };
            let promised = engine.reader().position(id).0.promised();
            let tail = engine.reader().position(id).0.tail();
            let lineage = engine.reader().lineage(id);
            if lineage.begun > tail.sequence && self.has_complete_replica(store, id) {
                return Err(format!(
                    "{id} in {store} begins with write {}, and ends at {tail:?}",
                    lineage.begun
                ));
            }
            for (number, (view, wanted)) in views.iter().enumerate() {
                let blocks = BlockIndex(0)..BlockIndex(BLOCKS);
                let what = || format!("{id} {view:?} in {store}");
                let read = engine.reader().read(id, promised, *view, blocks);
                if self.damaged_store == Some(store) && read.is_err() {
                    continue;
                }
                let read = read.map_err(|refused| format!("{} can't be read: {refused}", what()))?;
                for (at, (block, wanted)) in read.into_iter().zip(*wanted).enumerate() {
                    if block.is_err()
                        && (self.damaged_store == Some(store) || self.may_be_bad(id, at as u64, wanted))
                    {
                        continue;
                    }
                    let block = block.map_err(|error| format!("{}: block {at}: {error}", what()))?;
                    let found = block.data.map_or(0, |data| content_of(&data));
                    // Check that all replicas have the same version of each block, because a resync compares versions
                    // and may use any replica as its source.
                    let place = (tail.epoch, tail.sequence, number, at, found);
                    let (other, version) = *versions.entry(place).or_insert((store, block.version));
                    // Let replicas disagree on the version of a block that a clone inherited from its origin. A replica
                    // that shares the origin's blocks may not know in which epoch the clone was made.
                    let is_inherited = version.sequence.0 == 1 && block.version.sequence.0 == 1;
                    if found != 0 && version != block.version && !(is_inherited && volume.origin.is_some()) {
                        let (what, here) = (what(), block.version);
                        return Err(format!("{what} has block {at} of {here:?}, and {other} of {version:?}"));
                    }
                    if !is_expected(wanted, found) {
                        let what = what();
                        return Err(format!(
                            "{what} holds {found} in block {at}, it was written with {wanted:?}; {}",
                            self.describe(id)
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}
