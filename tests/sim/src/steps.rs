//! The steps that make up a simulation run, and their execution.

use crate::parts::{BLOCKS, Block, End, Guest, Source};
use crate::vm::Victim;
use crate::wear::LONG_OUTAGE;
use crate::world::{MOMENT, World};
use pool_state::{
    Command, Outcome,
    command::{DiskCommand, HostCommand, SetVolume, VolumeCommand},
    invariants,
    state::{Copies, SnapshotState, StopMode, Volume},
};
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{ByteCount, HostId, SnapshotId, StoreId, VmId, VolumeId};

/// Maximum number of disks per host.
const DISKS_MAX: usize = 3;

/// Maximum number of snapshots per simulated volume; enough to need several merged maps. Hundreds would test nothing
/// new, but would cost garbage collection and every check hundreds of lookups per block.
const SNAPSHOTS_MAX: usize = 16;

/// Choices for the number of pages damaged at once, from a single flipped bit to a worn area.
const DAMAGED_PAGES: [usize; 4] = [1, 1, 4, 16];

/// Size of every simulated volume: the minimum volume size.
const SIZE: ByteCount = ByteCount(1 << 20);

/// One step of a simulation run. Its numbers for volumes, snapshots and other objects are not ids; they select among
/// the objects that exist when the step runs.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Creates a volume.
    Create { replicas: u32 },
    /// Creates a volume with the default number of replicas.
    CreateDefault,
    /// Imports a volume with the default number of replicas.
    Import,
    /// Creates a full clone of a snapshot with the default number of replicas.
    FullClone { volume: usize, snapshot: usize },
    /// Discards a whole, mostly unwritten volume, as `mkfs` does.
    Discard { volume: usize },
    /// Corrupts one block in the given number of replicas.
    BadBlock { volume: usize, block: u64, replicas: usize },
    /// Stops the daemon that serves a volume, and keeps it down until the pool has replaced the volume's replicas.
    Outlast { volume: usize },
    /// Drains a host for maintenance.
    Drain { host: u64 },
    /// Takes all hosts out of maintenance.
    Restore,
    /// Fills a disk with unrelated data, or removes that data again.
    FillDisk { disk: usize },
    /// Schedules a pool state backup after `entries` more Raft entries, so that it lands in the middle of the next
    /// operation.
    BackupSoon { entries: u64 },
    /// Creates a linked clone of a snapshot.
    Clone { volume: usize, snapshot: usize },
    /// Closes a volume and deletes it with its snapshots.
    Delete { volume: usize },
    /// Writes and flushes a range of blocks.
    Write { volume: usize, first: u64, count: u64, zero: bool },
    /// Writes all blocks of a volume one by one, the given number of times.
    Fill { volume: usize, times: usize },
    /// Reads a volume and compares it with the expected contents.
    Check { volume: usize },
    /// Takes a snapshot of a volume.
    Snapshot { volume: usize },
    /// Deletes a snapshot of a volume.
    DeleteSnapshot { volume: usize, snapshot: usize },
    /// Reverts a volume to a snapshot.
    Revert { volume: usize, snapshot: usize },
    /// Changes the replica count of a volume.
    SetReplicas { volume: usize, replicas: u32 },
    /// Stops serving a volume to clients.
    Close { volume: usize },
    /// Starts a VM with the given volume as its disk.
    StartVm { volume: usize },
    /// Starts a VM with two disks.
    StartPair { volume: usize, other: usize },
    /// Takes a snapshot of all disks of a VM.
    SnapshotVm { vm: usize },
    /// Stops a VM and reverts all its disks to a VM snapshot.
    RevertVm { vm: usize, snapshot: usize },
    /// Deletes a VM snapshot.
    DeleteVmSnapshot { vm: usize, snapshot: usize },
    /// Stops a VM, or deletes it if it is not running.
    StopVm { vm: usize, mode: StopMode },
    /// Live-migrates a VM to another host.
    MigrateVm { vm: usize },
    /// Live-migrates a VM and injects a fault after the given number of messages between source and target.
    BreakMigration { vm: usize, messages: u64, victim: Victim },
    /// Migrates a VM with post-copy, optionally injecting a fault after the given number of messages.
    PostCopy { vm: usize, trouble: Option<(u64, Victim)> },
    /// Kills the process of a VM.
    KillVm { vm: usize },
    /// Puts all VMs into a start-order group and starts them.
    StartInOrder,
    /// Stops the VMs of the group that `StartInOrder` created, in reverse start order.
    StopInOrder,
    /// Stops a daemon cleanly and restarts it after the given number of steps.
    Stop { host: u64, steps: u64 },
    /// Starts one of the stopped daemons.
    Start { host: u64 },
    /// Kills a daemon and restarts it immediately.
    Kill { host: u64 },
    /// Restarts a host's daemon, and kills it again after `messages` simulated messages.
    Interrupt { host: u64, messages: u64 },
    /// Cuts the power of a host, which may lose unsynced data, and restarts it.
    PowerCut { host: u64 },
    /// Cuts the power of all hosts. `away` is a bit mask of the hosts that stay off.
    PowerCutAll { away: u64 },
    /// Writes a checkpoint on a disk, as if its log had grown enough.
    Checkpoint { disk: usize },
    /// Adds a disk to a host.
    AddDisk { host: u64 },
    /// Drains a disk and removes it from the pool.
    RemoveDisk { disk: usize },
    /// Moves a replica to the best other disk.
    MoveReplica { volume: usize, replica: usize },
    /// Returns a drained disk to service, or cancels its removal.
    UseDisk { disk: usize },
    /// Makes a disk fail, or repairs a failed disk.
    Break { disk: usize },
    /// Corrupts random pages of a disk and restarts its host.
    Rot { disk: usize },
    /// Unplugs a disk and puts an empty one in its slot.
    Unplug { disk: usize },
    /// Plugs a disk that was unplugged earlier back into its slot.
    Replug { disk: usize },
    /// Temporarily swaps two disks of different hosts.
    Exchange { disk: usize, other: usize },
    /// Makes a copy of a disk. If an earlier step already made one, plugs in that outdated copy instead.
    Copy { disk: usize },
    /// Recovers a volume from a replica chosen by the operator, if it has no valid in-sync replica.
    Choose { volume: usize, copy: usize },
    /// Backs up the pool state.
    Backup,
    /// Runs a pool recovery although nothing was lost.
    Recover { from: Source },
    /// Lets time pass; with `long`, enough for the replicas of a down host to be rebuilt elsewhere.
    Wait { long: bool },
}

impl World {
    /// Maps a step's random index to a volume. An even index picks the most recently used volume.
    fn volume_at(&self, at: usize) -> Option<VolumeId> {
        let same = self.last_used.filter(|id| at.is_multiple_of(2) && self.guests.contains_key(id));
        same.or_else(|| self.guests.keys().nth(at / 2 % self.guests.len().max(1)).copied())
    }

    fn move_replica(&mut self, volume: usize, replica: usize) {
        let Some(volume) = self.volume_at(volume).and_then(|id| self.state.volumes.get(&id)) else { return };
        let (from, to) =
            (volume.replicas[replica % volume.replicas.len()], pool_state::command::MoveTarget::Any);
        self.ask_pool(VolumeCommand::MoveReplica { volume: volume.id, from, to });
    }

    fn vm_at(&self, at: usize) -> Option<VmId> {
        self.state.vms.keys().nth(at % self.state.vms.len().max(1)).copied()
    }

    fn host_at(&self, at: u64) -> HostId {
        self.hosts.keys().nth(at as usize % self.hosts.len()).copied().unwrap_or(HostId(1))
    }

    /// Maps a step's random index to a store. An even index picks a store with a replica of the most recently used
    /// volume, so that disk faults hit active data.
    fn store_at(&self, at: usize) -> StoreId {
        let in_hand =
            self.last_used.filter(|_| at.is_multiple_of(2)).and_then(|id| self.state.volumes.get(&id));
        let stores: Vec<StoreId> = match in_hand.filter(|volume| !volume.replicas.is_empty()) {
            Some(volume) => volume.replicas.clone(),
            None => self.state.stores().map(|store| store.id()).collect(),
        };
        stores[at / 2 % stores.len()]
    }

    /// Picks one of the volume's ready snapshots. `at % 3` selects the latest (0), the oldest (1) or an arbitrary one
    /// (2).
    fn snapshot_at(&self, volume: VolumeId, at: usize) -> Option<SnapshotId> {
        let ready =
            self.state.snapshots_of(volume).filter(|it| matches!(it.state, SnapshotState::Ready { .. }));
        let ready: Vec<SnapshotId> = ready.map(|it| it.id).collect();
        match at % 3 {
            0 => ready.last(),
            1 => ready.first(),
            _ => ready.get(at / 3 % ready.len().max(1)),
        }
        .copied()
    }

    /// Submits an operator command. Returns `None` if it is rejected, which changes nothing.
    pub(crate) fn ask_pool(&mut self, command: impl Into<Command>) -> Option<Outcome> {
        // Like the daemon, wait briefly until all hosts have reported their block stores before applying the command.
        let end = self.now + MOMENT;
        while self.state.awaits_stores() && self.now < end {
            self.tick();
        }
        self.apply("user-ann", command.into()).ok()
    }

    /// Executes a step, or skips it if it is not possible in the current state.
    ///
    /// # Errors
    /// Fails if data differs from what was written, or if a volume is unavailable without a reason.
    pub fn take(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Create { replicas } => _ = self.create(Some(replicas)),
            Step::CreateDefault | Step::Import if !self.free_volume_slot(None) => {}
            Step::CreateDefault => self.create(None).map_or(Ok(()), |id| self.check_default_replicas(id))?,
            Step::Import => self.import(SIZE)?,
            Step::Drain { host } => _ = self.ask_pool(HostCommand::DrainHost { host: self.host_at(host) }),
            Step::Restore => self.restore_hosts(),
            Step::FillDisk { disk } => self.fill_or_free(self.store_at(disk)),
            Step::BackupSoon { entries } => self.backup_in = Some(entries),
            Step::Stop { host, steps } => {
                let host = self.host_at(host);
                self.stop(host, End::Clean);
                self.pending_restarts.push((host, steps));
            }
            Step::Start { host } => {
                let away = self.hosts.iter().filter(|(_, host)| host.down_since.is_some());
                let away: Vec<HostId> = away.map(|(id, _)| *id).collect();
                if let Some(id) = away.get(host as usize % away.len().max(1)) {
                    self.start(*id);
                }
            }
            Step::Kill { host } => {
                let host = self.host_at(host);
                if self.hosts[&host].down_since.is_none() {
                    self.stop(host, End::Killed);
                    self.start(host);
                }
            }
            Step::Interrupt { host, messages } => self.interrupt(self.host_at(host), messages),
            Step::PowerCut { host } => {
                let host = self.host_at(host);
                if self.hosts[&host].down_since.is_none() {
                    self.cut_power(host);
                    self.start(host);
                }
            }
            Step::PowerCutAll { away } => {
                let hosts = self.hosts.iter().filter(|(_, host)| host.down_since.is_none());
                let hosts: Vec<HostId> = hosts.map(|(id, _)| *id).collect();
                hosts.iter().for_each(|host| self.cut_power(*host));
                let back = hosts.iter().enumerate().filter(|(at, _)| away & 1 << at == 0);
                back.for_each(|(_, host)| self.start(*host));
            }
            Step::Checkpoint { disk } => _ = self.checkpoint(self.store_at(disk)),
            Step::AddDisk { host } => {
                let host = self.host_at(host);
                if self.state.stores_of(host).count() < DISKS_MAX {
                    let path = format!("/mnt/{}", self.fresh());
                    self.ask_pool(DiskCommand::AddDisk { host, path });
                }
            }
            Step::RemoveDisk { disk } => {
                let remove = DiskCommand::RemoveDisk { disk: self.store_at(disk), copies: Copies::AsMany };
                self.ask_pool(remove);
            }
            Step::MoveReplica { volume, replica } => self.move_replica(volume, replica),
            Step::UseDisk { disk } => {
                let disk = self.store_at(disk);
                self.ask_pool(DiskCommand::UseDisk { disk });
            }
            Step::Break { disk } => self.break_or_mend(disk),
            Step::Rot { disk } => self.damage(self.store_at(disk)),
            Step::Unplug { disk } => self.unplug(self.store_at(disk)),
            Step::Replug { disk } => self.replug(self.store_at(disk)),
            Step::Exchange { disk, other } => {
                let (one, other) = (self.store_at(disk), self.store_at(other));
                if self.home(one) != self.home(other) {
                    // Simulate an operator who swaps two disks by mistake, soon notices, and swaps them back.
                    self.exchange(one, other);
                    self.wait(MOMENT);
                    self.exchange(one, other);
                }
            }
            Step::Copy { disk } => self.copy_or_put_back(self.store_at(disk)),
            Step::Backup => self.back_up(),
            Step::Recover { from } => self.recover_pool(from)?,
            Step::StartInOrder => self.start_in_order(),
            Step::StopInOrder => self.stop_in_order(),
            Step::Wait { long } => self.wait(if long { LONG_OUTAGE } else { MOMENT }),
            Step::StopVm { vm, .. }
            | Step::MigrateVm { vm }
            | Step::BreakMigration { vm, .. }
            | Step::PostCopy { vm, .. }
            | Step::KillVm { vm }
            | Step::SnapshotVm { vm }
            | Step::RevertVm { vm, .. }
            | Step::DeleteVmSnapshot { vm, .. } => match (self.vm_at(vm), step) {
                (Some(vm), Step::StopVm { mode, .. }) => self.stop_vm(vm, mode),
                (Some(vm), Step::MigrateVm { .. }) => self.migrate_vm(vm),
                (Some(vm), Step::BreakMigration { messages, victim, .. }) => {
                    self.planned_fault = Some((messages, victim));
                    self.migrate_vm(vm);
                }
                (Some(vm), Step::PostCopy { trouble, .. }) => {
                    self.planned_fault = trouble;
                    self.migrate_vm_post_copy(vm);
                }
                (Some(vm), Step::SnapshotVm { .. }) => self.snapshot_vm(vm),
                (Some(vm), Step::RevertVm { snapshot, .. }) => self.revert_vm(vm, snapshot),
                (Some(vm), Step::DeleteVmSnapshot { snapshot, .. }) => {
                    self.forget_snapshot_of_vm(vm, snapshot)
                }
                (Some(vm), _) => self.kill_vm(vm),
                (None, _) => {}
            },
            Step::Clone { volume, .. }
            | Step::FullClone { volume, .. }
            | Step::Discard { volume }
            | Step::BadBlock { volume, .. }
            | Step::Outlast { volume }
            | Step::Delete { volume }
            | Step::Write { volume, .. }
            | Step::Fill { volume, .. }
            | Step::Check { volume }
            | Step::Snapshot { volume }
            | Step::DeleteSnapshot { volume, .. }
            | Step::Revert { volume, .. }
            | Step::SetReplicas { volume, .. }
            | Step::Close { volume }
            | Step::Choose { volume, .. }
            | Step::StartVm { volume }
            | Step::StartPair { volume, .. } => {
                if let Some(id) = self.volume_at(volume) {
                    self.last_used = Some(id);
                    self.take_volume(id, step)?;
                }
            }
        }
        self.pending_restarts.iter_mut().for_each(|(_, steps)| *steps = steps.saturating_sub(1));
        for (host, _) in self.pending_restarts.extract_if(.., |(_, steps)| *steps == 0).collect::<Vec<_>>() {
            self.start(host);
        }
        self.wait(Duration::from_millis(200));
        self.check_changed_isrs()?;
        self.check_tasks()?;
        invariants::check(&self.state).map_err(|violation| violation.to_string())
    }

    fn create(&mut self, replicas: Option<u32>) -> Option<VolumeId> {
        if self.guests.len() >= self.volumes_max {
            return None;
        }
        let create = VolumeCommand::CreateVolume { name: format!("v{}", self.fresh()), size: SIZE, replicas };
        let Outcome::Volume(id) = self.ask_pool(create)? else { return None };
        self.guests.insert(id, Guest::blank());
        self.last_used = Some(id);
        Some(id)
    }

    /// Cuts the power of a host; unsynced data may be lost.
    pub(crate) fn cut_power(&mut self, id: HostId) {
        self.stop(id, End::Killed);
        self.end_processes_at(id);
        let Some(host) = self.hosts.get_mut(&id) else { return };
        host.boot += 1;
        for slot in host.slots.values() {
            slot.drive.disk.cut_power(&mut self.random);
        }
    }

    /// Interrupts a daemon's startup: restarts it, kills it once `messages` messages have passed, and starts it again.
    fn interrupt(&mut self, id: HostId, messages: u64) {
        self.stop(id, End::Killed);
        self.messages_left = Some(messages);
        self.start(id);
        let end = self.now + MOMENT;
        while self.messages_left != Some(0) && self.now < end {
            self.tick();
        }
        self.stop(id, End::Killed);
        self.messages_left = None;
        self.start(id);
    }

    /// Corrupts random pages of a disk. A history always damages the same disk, because data that is damaged on all
    /// replicas is unrecoverable.
    fn damage(&mut self, store: StoreId) {
        let store = self.damaged_store.unwrap_or(store);
        let home = self.home(store);
        if self.hosts.get(&home).is_none_or(|host| host.down_since.is_some()) {
            return;
        }
        self.stop(home, End::Killed);
        // Allow stale reads of each volume that has no current in-sync replica outside the damaged disk. Its other
        // replicas have lost power or are still resyncing, so they may lack data that the damaged replica had.
        let is_elsewhere = |volume: &Volume| {
            volume.isr.iter().any(|member| {
                member.store != store && self.incarnation_of(member.store) == member.incarnation
            })
        };
        let alone = self.state.volumes.values().filter(|volume| !is_elsewhere(volume));
        for id in alone.map(|volume| volume.id).collect::<Vec<_>>() {
            self.guests.get_mut(&id).map(Guest::allow_stale);
        }
        let has_one = |volume: &&Volume| volume.replicas.contains(&store);
        self.doubted.extend(self.state.volumes.values().filter(has_one).map(|volume| volume.id));
        self.stash.exposed.extend(&self.doubted);
        if let Some(disk) = self.slot(store).map(|slot| slot.drive.disk.clone()) {
            for _ in 0..*self.random.pick(&DAMAGED_PAGES) {
                self.damaged_store = self.damaged_store.or(disk.damage(&mut self.random).map(|_| store));
            }
        }
        self.start(home);
    }

    fn break_or_mend(&mut self, disk: usize) {
        let store = self.store_at(disk);
        // Skip a host's first disk, which fails only together with its host.
        if !self.state.disks.contains(&store) {
            return;
        }
        let Some(slot) = self.slot_mut(store) else { return };
        slot.has_failed = !slot.has_failed;
        if slot.has_failed {
            self.close(store);
            self.run();
        }
    }

    fn take_volume(&mut self, id: VolumeId, step: Step) -> Result<(), String> {
        match step {
            Step::Write { first, count, zero, .. } => {
                self.write(id, std::iter::once(first..first + count), zero)?;
            }
            Step::Fill { times, .. } => {
                let all = (0..times).flat_map(|_| (0..BLOCKS).map(|first| first..first + 1));
                self.write(id, all, false)?;
            }
            Step::Discard { .. } => self.write(id, std::iter::once(0..SIZE.0 / BLOCK_BYTES as u64), true)?,
            Step::BadBlock { block, replicas, .. } => self.damage_block(id, block, replicas),
            Step::Outlast { .. } => {
                self.outlast(id);
                self.check_replicas()?;
            }
            Step::Check { .. } => _ = self.check(id)?,
            Step::Snapshot { .. } if self.state.snapshots_of(id).count() >= SNAPSHOTS_MAX => {}
            Step::Snapshot { .. } => {
                let name = format!("s{}", self.fresh());
                let content = self.guests[&id].live.clone();
                if let Some(Outcome::Task(task)) =
                    self.ask_pool(VolumeCommand::TakeSnapshot { volume: id, name })
                {
                    let snapshot = SnapshotId(task.0);
                    // Record the snapshot's expected contents only if the snapshot completes within this step. If it is
                    // delayed, it may include later writes.
                    if self.wait_for_work(id)
                        && let Some(guest) = self.guests.get_mut(&id)
                    {
                        // Taking the snapshot opens the volume, which may make some blocks' expected content unknown.
                        // Mark those blocks as unknown in the snapshot too.
                        let known =
                            |(then, now): (Block, &Block)| if now.is_empty() { Block::new() } else { then };
                        guest
                            .snapshots
                            .insert(snapshot, content.into_iter().zip(&guest.live).map(known).collect());
                    }
                }
            }
            Step::DeleteSnapshot { snapshot, .. } => {
                if let Some(snapshot) = self.snapshot_at(id, snapshot)
                    && self.ask_pool(VolumeCommand::DeleteSnapshot { snapshot }).is_some()
                {
                    self.guests.get_mut(&id).map(|guest| guest.snapshots.remove(&snapshot));
                    self.wait_for_work(id);
                }
            }
            Step::Revert { snapshot, .. } => {
                self.close_volume(id);
                let Some(snapshot) = self.snapshot_at(id, snapshot) else { return Ok(()) };
                let Some(content) = self.guests[&id].snapshots.get(&snapshot).cloned() else { return Ok(()) };
                if self.ask_pool(VolumeCommand::RevertVolume { snapshot }).is_some() {
                    self.forget_pending_reverts(id);
                    let is_done = self.wait_for_work(id);
                    if let Some(guest) = self.guests.get_mut(&id) {
                        for (live, old) in guest.live.iter_mut().zip(content) {
                            // If the revert has not finished, it may complete at any time, so accept both the block's
                            // current content and the snapshot's.
                            if is_done || old.is_empty() {
                                *live = old;
                            } else if !live.is_empty() {
                                live.extend(old);
                            }
                        }
                    }
                }
            }
            Step::Clone { snapshot, .. } | Step::FullClone { snapshot, .. } => {
                let Some(snapshot) = self.snapshot_at(id, snapshot) else { return Ok(()) };
                let Some(content) = self.guests[&id].snapshots.get(&snapshot).cloned() else { return Ok(()) };
                if !self.free_volume_slot(Some(id)) {
                    return Ok(());
                }
                if matches!(step, Step::FullClone { .. }) {
                    return self.clone_fully(snapshot, content);
                }
                let name = format!("c{}", self.fresh());
                if let Some(Outcome::Task(task)) =
                    self.ask_pool(VolumeCommand::CloneVolume { snapshot, name })
                {
                    let clone = VolumeId(task.0);
                    self.stash.linked.extend([id, clone]);
                    if self.wait_for_work(clone) && self.state.volumes.contains(&clone) {
                        self.guests.insert(clone, Guest { live: content, ..Guest::blank() });
                        self.last_used = Some(clone);
                    }
                }
            }
            Step::Delete { .. } => self.delete(id),
            Step::SetReplicas { replicas, .. } => {
                let (name, operations_per_s, bytes_per_s) = (None, None, None);
                let replicas = Some(replicas);
                let set = SetVolume { volume: id, name, replicas, operations_per_s, bytes_per_s };
                self.ask_pool(VolumeCommand::SetVolume(set));
            }
            Step::Close { .. } => self.close_volume(id),
            Step::Choose { copy, .. } => self.choose_replica(id, copy),
            Step::StartVm { .. } => self.start_vm(id, None),
            Step::StartPair { other, .. } => {
                let other = self.volume_at(other).filter(|other| *other != id);
                self.start_vm(id, other);
            }
            _ => {}
        }
        Ok(())
    }

    /// Deletes a volume if the simulation's volume limit is reached, choosing the newest so that the others get long
    /// histories. Returns whether another volume can be created.
    fn free_volume_slot(&mut self, beside: Option<VolumeId>) -> bool {
        if self.guests.len() >= self.volumes_max
            && let Some(last) = self.guests.keys().copied().rfind(|other| Some(*other) != beside)
        {
            self.delete(last);
        }
        self.guests.len() < self.volumes_max
    }

    fn delete(&mut self, id: VolumeId) {
        self.close_volume(id);
        for snapshot in self.state.snapshots_of(id).map(|it| it.id).collect::<Vec<_>>() {
            if self.ask_pool(VolumeCommand::DeleteSnapshot { snapshot }).is_some() {
                self.guests.get_mut(&id).map(|guest| guest.snapshots.remove(&snapshot));
            }
        }
        self.wait_for_work(id);
        self.close_volume(id);
        if self.ask_pool(VolumeCommand::DeleteVolume { volume: id }).is_some() {
            self.guests.remove(&id);
        }
    }

    pub(crate) fn close_volume(&mut self, id: VolumeId) {
        if self.ask_pool(VolumeCommand::StopServingVolume { volume: id }).is_some() {
            self.wait_for_volume(id, |world| {
                world.state.volumes.get(&id).is_none_or(|it| it.service.is_none())
            });
        }
    }

    /// Waits until the pool has no pending operation for a volume's owner. Returns `false` on timeout.
    fn wait_for_work(&mut self, id: VolumeId) -> bool {
        self.wait_for_volume(id, |world| {
            world.state.volumes.get(&id).is_none_or(|it| world.state.work_for(it).is_none())
        })
    }
}
