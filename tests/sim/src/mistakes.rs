//! Histories in which operators make every kind of mistake that the pool state can detect, one after another, while
//! clients write.
//!
//! ```text
//!  healthy pool ─▶ clients write, clone, take snapshots ─▶ a mistake, and the remedy that its message advises ─▶ healthy pool
//! ```
//! In other histories ([`crate::steps`]) disks and hosts may stay away indefinitely, so a volume can be legitimately
//! unavailable. Here the pool must recover from each mistake before the next: afterwards every volume has all its
//! replicas, and every replica holds the written data.

use crate::mix::any_step;
use crate::parts::{BLOCKS, Drive, End, Host, Source};
use crate::steps::Step;
use crate::world::{World, facts};
use pool_state::{
    Command, Entry, EntryForm, Outcome, Rejection,
    command::{
        DiskCommand, HostCommand, HostFacts, JoinHost, PoolCommand, RemoveMode, ServiceEnd, UpdateHost,
        VolumeCommand,
    },
    planner::{LeaderView, plan},
    recovery::{Recovery, RecoveryError, recover},
    state::StartCountedBy,
};
use sim_core::random::Random;
use std::time::Duration;
use storage::simulation::contents::write_command;
use storage::simulation::histories::catch_panics;
use storage::simulation::owner::{CommandId, Input};
use types::{ByteCount, HostId, SnapshotId, StoreId, VolumeId};

/// Time to wait for the pool to detect a fault, and for a wrong placement decision to become visible.
const MOMENT: Duration = Duration::from_secs(3);

/// Maximum number of client workload steps between two simulated operator mistakes.
const LOAD_MAX: u64 = 5;

/// Clock errors in seconds, as caused by a dead battery, a mistyped year or a wrong time zone.
const OFFSETS_S: [i64; 4] = [-400 * 24 * 3600, -2 * 3600, 2 * 3600, 400 * 24 * 3600];

/// A kind of operator mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mistake {
    /// A disk is temporarily not mounted.
    DiskNotMounted,
    /// A disk is replaced with an empty one.
    DiskReplaced,
    /// The disks of two hosts are swapped.
    DisksMixedUp,
    /// A disk is replaced with an outdated copy of itself.
    OldDisk,
    /// The first block store of a host is deleted.
    StoreEmptied,
    /// A host starts with an outdated copy of its data directory, and is then replaced.
    OldDataFolder,
    /// A host's disks are copied to another machine, and both machines are started as that host.
    HostCloned,
    /// The pool is recovered from an old backup.
    OldBackup,
    /// An operator runs a needless pool recovery, which is interrupted and then repeated twice.
    RecoveredTwice,
    /// A pool recovery is started with the name of a host that never existed.
    RecoveryWithWrongName,
    /// A pool recovery is started with a list of surviving hosts that is empty or names only a removed host.
    RecoveryFromWrongHost,
    /// The operator changes a host's address three times: to another host's address, to a new address, and back to the
    /// original one.
    HostReaddressed,
    /// A host joins, is never started, and is removed later.
    HostNeverStarted,
    /// The leader starts with a wrong clock, which is corrected later.
    WrongClock,
    /// The operator refers to an object by only a prefix of its name.
    NamesArePrefixes,
    /// A client disconnects in the middle of an operation.
    ClientInterrupted,
}

impl Mistake {
    /// Every kind of operator mistake that the simulation can inject.
    pub const ALL: [Self; 16] = [
        Self::DiskNotMounted,
        Self::DiskReplaced,
        Self::DisksMixedUp,
        Self::OldDisk,
        Self::StoreEmptied,
        Self::OldDataFolder,
        Self::HostCloned,
        Self::OldBackup,
        Self::RecoveredTwice,
        Self::RecoveryWithWrongName,
        Self::RecoveryFromWrongHost,
        Self::HostReaddressed,
        Self::HostNeverStarted,
        Self::WrongClock,
        Self::NamesArePrefixes,
        Self::ClientInterrupted,
    ];
}

/// Makes each mistake once, in random order, and returns that order.
///
/// # Errors
/// Fails if the pool did not recover from a mistake, or if data differs from what was written.
pub fn make_all(seed: u64) -> Result<Vec<Mistake>, String> {
    let mut made = Vec::new();
    catch_panics(|| {
        let mut world = World::new(seed)?;
        for host in world.hosts.keys().copied().collect::<Vec<_>>() {
            world.add_disk(host)?;
        }
        world.take(Step::Create { replicas: 3 })?;
        let mut left = Mistake::ALL.to_vec();
        while !left.is_empty() {
            let mistake = left.swap_remove(world.random.below(left.len() as u64) as usize);
            let tried = world.run_client_load().and_then(|()| world.await_healthy());
            tried.map_err(|error| format!("before {mistake:?}, after {made:?}: {error}"))?;
            made.push(mistake);
            let tried = world.make(mistake).and_then(|()| world.await_healthy());
            tried.map_err(|error| format!("the last of {made:?}: {error}"))?;
        }
        world.finish()
    })?;
    Ok(made)
}

/// Returns a random client operation on volumes. Volumes always get at least two replicas.
fn any_load(random: &mut Random) -> Step {
    loop {
        let replicas = 2 + random.below(2) as u32;
        match any_step(random) {
            Step::Create { .. } => return Step::Create { replicas },
            Step::SetReplicas { volume, .. } => return Step::SetReplicas { volume, replicas },
            step @ (Step::Clone { .. }
            | Step::Delete { .. }
            | Step::Write { .. }
            | Step::Fill { .. }
            | Step::Check { .. }
            | Step::Snapshot { .. }
            | Step::DeleteSnapshot { .. }
            | Step::Revert { .. }
            | Step::Close { .. }) => return step,
            _ => {}
        }
    }
}

impl World {
    fn run_client_load(&mut self) -> Result<(), String> {
        for _ in 0..self.random.below(LOAD_MAX + 1) {
            let step = any_load(&mut self.random);
            self.take(step).map_err(|error| format!("{step:?}: {error}"))?;
        }
        Ok(())
    }

    /// Waits until all disks are serving and all volumes are open and fully replicated, then verifies all data.
    fn await_healthy(&mut self) -> Result<(), String> {
        let serve = |world: &Self| {
            world
                .state
                .stores()
                .all(|it| it.host.is_up() && it.incarnation().is_some() && it.problem().is_none())
        };
        if !self.wait_for(serve) {
            let missing =
                self.state.stores().filter(|it| it.problem().is_some() || it.incarnation().is_none());
            let missing: Vec<StoreId> = missing.map(|store| store.id()).collect();
            return Err(format!("not all hosts and disks serve: {missing:?}"));
        }
        let volumes: Vec<VolumeId> = self.guests.keys().copied().collect();
        for id in &volumes {
            if !self.open_volume(*id)? {
                let missing = self.state.volumes.get(id).map(|volume| self.state.why_unavailable(volume));
                return Err(format!("{id} can't be opened: {missing:?}"));
            }
        }
        for id in volumes {
            let has_all = |world: &Self| {
                world.state.volumes.get(&id).is_some_and(|volume| {
                    let current = volume.isr.iter().filter(|member| world.state.is_current(member));
                    current.count() >= volume.replicas_wanted as usize
                })
            };
            if !self.wait_for(has_all) {
                let volume = self.state.volumes.get(&id).map(|it| (&it.replicas, &it.isr, &it.service));
                return Err(format!("{id} has not all its copies: {volume:?}"));
            }
            // Retry the read check once, because a client may just have asked to close the volume.
            if !self.check(id)? {
                self.wait(MOMENT);
                if !self.check(id)? {
                    return Err(format!("{id} can't be read"));
                }
            }
        }
        Ok(())
    }

    fn make(&mut self, mistake: Mistake) -> Result<(), String> {
        let hosts: Vec<HostId> = self.hosts.keys().copied().collect();
        let at = self.random.below(hosts.len() as u64) as usize;
        let (host, other) = (hosts[at], hosts[(at + 1) % hosts.len()]);
        match mistake {
            Mistake::DiskNotMounted => self.unmount_for_a_while(host),
            Mistake::DiskReplaced => self.replace_disk(host),
            Mistake::DisksMixedUp => {
                let (one, other) = (self.extra_disk(host)?, self.extra_disk(other)?);
                self.exchange(one, other);
                self.wait(MOMENT);
                self.exchange(one, other);
                Ok(())
            }
            Mistake::OldDisk => self.put_old_disk_back(host),
            Mistake::StoreEmptied => self.destroy(|world| {
                world.unplug(StoreId::from(host));
                world.throw_away(StoreId::from(host));
                Ok(())
            }),
            Mistake::OldDataFolder => {
                let start = self.count_start(host, 1)?;
                if self.seen(host, start - 1, 2) != Some(StartCountedBy::Elsewhere) {
                    return Err(format!("{host} may start with an old copy of its data folder"));
                }
                self.destroy(|world| world.replace_host(host))
            }
            Mistake::HostCloned => self.clone_host(host),
            Mistake::OldBackup => {
                self.back_up();
                self.run_client_load()?;
                self.recover_pool(Source::Backup)
            }
            Mistake::RecoveredTwice => {
                let (now_ms, seed) = (self.now_ms(), self.seed());
                let recovery =
                    Recovery { survivors: &hosts, now_ms, seed, newest: None, newcomer: None, stores: &[] };
                // Simulate a recovery that is interrupted before it writes anything, by discarding its result.
                recover(&self.state, &recovery).map_err(|error| error.to_string())?;
                self.recover_pool(Source::Newest)?;
                self.recover_pool(Source::Newest)
            }
            Mistake::RecoveryWithWrongName => self.recovery_is_refused(&[host, HostId(u64::MAX)]),
            Mistake::RecoveryFromWrongHost => {
                let removed = self.join_idle()?;
                self.recovery_is_refused(&[removed])?;
                self.recovery_is_refused(&[])
            }
            Mistake::HostReaddressed => self.readdress(host, other),
            Mistake::HostNeverStarted => self.join_idle().map(drop),
            Mistake::WrongClock => {
                self.set_clock_wrong();
                Ok(())
            }
            Mistake::NamesArePrefixes => self.check_prefix_names(),
            Mistake::ClientInterrupted => {
                self.interrupt_client();
                Ok(())
            }
        }
    }

    fn unmount_for_a_while(&mut self, host: HostId) -> Result<(), String> {
        let disk = self.extra_disk(host)?;
        self.unplug(disk);
        self.wait(MOMENT);
        self.run_client_load()?;
        self.replug(disk);
        Ok(())
    }

    fn replace_disk(&mut self, host: HostId) -> Result<(), String> {
        let (disk, log) = (self.extra_disk(host)?, self.fresh());
        self.destroy(|world| {
            world.unplug(disk);
            world.wait(MOMENT);
            world.throw_away(disk);
            world.with_power_off(host, |world| {
                if let Some(slot) = world.slot_mut(disk) {
                    slot.drive = Drive::blank(log, Some(disk));
                }
            });
            Ok(())
        })
    }

    fn put_old_disk_back(&mut self, host: HostId) -> Result<(), String> {
        let disks = [StoreId::from(host), self.extra_disk(host)?];
        let disk = *self.random.pick(&disks);
        self.copy_or_put_back(disk);
        self.run_client_load()?;
        self.await_healthy()?;
        self.copy_or_put_back(disk);
        self.wait(MOMENT);
        self.run_client_load()?;
        self.replug(disk);
        Ok(())
    }

    /// Runs `act`, a simulated mistake that destroys replicas. Volumes that are missing from the recovered pool state
    /// may lose their only replica by it; the simulation then stops checking that their data is kept.
    fn destroy(&mut self, act: impl FnOnce(&mut Self) -> Result<(), String>) -> Result<(), String> {
        let unknown = std::mem::take(&mut self.stash.unknown);
        if let Some(gone) = unknown.iter().find(|id| !self.is_stored(**id)) {
            return Err(format!("{gone} is newer than the recovered state, and its data is gone"));
        }
        act(self)?;
        self.stash.unknown = unknown.into_iter().filter(|id| self.is_stored(*id)).collect();
        Ok(())
    }

    fn add_disk(&mut self, host: HostId) -> Result<(), String> {
        let path = format!("/mnt/{}", self.fresh());
        self.must(DiskCommand::AddDisk { host, path }).map(drop)
    }

    /// Returns an additional disk of a host, i.e. not its first one.
    fn extra_disk(&self, host: HostId) -> Result<StoreId, String> {
        let disk = self.state.disks.values().find(|disk| disk.host == host);
        disk.map(|disk| disk.id).ok_or_else(|| format!("{host} has no further disk"))
    }

    /// Permanently discards the simulated drive of `store` that was previously unplugged from its host.
    fn throw_away(&mut self, store: StoreId) {
        self.stash.drives.remove(&store);
    }

    /// Increments a host's count of daemon starts in the pool state, as its daemon would.
    fn count_start(&mut self, host: HostId, attempt: u64) -> Result<u64, String> {
        let start = self.state.hosts.get(&host).map_or(0, |host| host.starts) + 1;
        self.must(HostCommand::CountStart { host, start, attempt })?;
        Ok(start)
    }

    fn seen(&self, host: HostId, start: u64, attempt: u64) -> Option<StartCountedBy> {
        self.state.hosts.get(&host).map(|host| host.counted(start, attempt))
    }

    /// Simulates a second machine booted from copies of a host's disks. Both daemons record the same start counter
    /// value, and the pool must tell them apart.
    fn clone_host(&mut self, host: HostId) -> Result<(), String> {
        self.with_power_off(host, |world| {
            let Some(host) = world.hosts.get_mut(&host) else { return };
            for slot in host.slots.values_mut() {
                slot.drive.disk = slot.drive.disk.fork();
            }
        });
        let start = self.count_start(host, 1)?;
        self.must(HostCommand::CountStart { host, start, attempt: 2 })?;
        match (self.seen(host, start, 1), self.seen(host, start, 2)) {
            (Some(StartCountedBy::Here), Some(StartCountedBy::Elsewhere)) => Ok(()),
            both => Err(format!("two machines are {host}: {both:?}")),
        }
    }

    /// Replaces a permanently failed host with a new host that has empty disks.
    fn replace_host(&mut self, host: HostId) -> Result<(), String> {
        self.stop(host, End::Killed);
        self.end_processes_at(host);
        if !self.wait_for(|world| world.state.hosts.get(&host).is_some_and(|it| it.lost_ms.is_some())) {
            return Err(format!("{host} is gone, and not lost"));
        }
        let remove = HostCommand::RemoveHost { host, mode: RemoveMode::ConfirmDead };
        if let Err(rejection) = self.apply("user-ann", remove.into()) {
            // A recovery can bring back a volume that was deleted after the backup, and this host may hold its only
            // replica.
            let is_elsewhere = |id: &VolumeId| {
                let members = self.state.volumes.get(id).into_iter().flat_map(|volume| &volume.isr);
                let mut members = members.filter(|member| self.state.is_current(member));
                members.any(|member| self.home(member.store) != host)
            };
            if rejection.reason_code() != "LAST_IN_SYNC_REPLICA" || !self.guests.keys().all(is_elsewhere) {
                return Err(format!("{host} can't be removed: {rejection}"));
            }
            self.start(host);
            return Ok(());
        }
        for store in self.hosts.remove(&host).into_iter().flat_map(|host| host.slots.into_keys()) {
            self.throw_away(store);
            self.stash.copies.remove(&store);
        }
        let host = self.join()?;
        self.hosts.insert(host, Host::new(host));
        self.start(host);
        self.add_disk(host)
    }

    fn join(&mut self) -> Result<HostId, String> {
        let number = self.fresh();
        let mut secret_hash = [0; 32];
        secret_hash[..8].copy_from_slice(&number.to_le_bytes());
        self.must(PoolCommand::CreateToken { secret_hash, ttl_ms: 60_000 })?;
        let facts = HostFacts { public_key: number.to_le_bytes().repeat(6), ..facts(number) };
        match self.must(HostCommand::JoinHost(JoinHost { secret_hash, facts }))? {
            Outcome::Host(id) => Ok(id),
            other => Err(format!("a host that joins is {other:?}")),
        }
    }

    /// Joins a host that never starts its block store, and checks that it does not hold up clients, gets no replicas
    /// and can be removed. Returns the id of the removed host.
    fn join_idle(&mut self) -> Result<HostId, String> {
        let id = self.join()?;
        self.wait(MOMENT);
        self.run_client_load()?;
        let is_there = |store| self.state.host_of_store(store) == id;
        if let Some(volume) = self.state.volumes.values().find(|it| it.replicas.iter().copied().any(is_there))
        {
            return Err(format!("a copy of {} is at a host that never served", volume.name));
        }
        self.must(HostCommand::RemoveHost { host: id, mode: RemoveMode::Drained })?;
        Ok(id)
    }

    fn recovery_is_refused(&mut self, survivors: &[HostId]) -> Result<(), String> {
        let (now_ms, seed) = (self.now_ms(), self.seed());
        let recovery = Recovery { survivors, now_ms, seed, newest: None, newcomer: None, stores: &[] };
        match recover(&self.state, &recovery) {
            Err(RecoveryError::NoMember { .. } | RecoveryError::NoSurvivor) => Ok(()),
            other => {
                Err(format!("a recovery with {survivors:?} came to {:?}", other.map(|(_, losses)| losses)))
            }
        }
    }

    fn readdress(&mut self, host: HostId, other: HostId) -> Result<(), String> {
        let address = |world: &Self, host| world.state.hosts.get(&host).map(|it| it.address.clone());
        let (Some(own), Some(taken)) = (address(self, host), address(self, other)) else {
            return Err("a host has no address".to_owned());
        };
        let new = format!("10.0.1.1:{}", self.fresh());
        for (address, is_free) in [(taken, false), (new, true), (own, true)] {
            let Some(known) = self.state.hosts.get(&host) else { return Err(format!("{host} is gone")) };
            let (Some(incarnation), Some(replica_fingerprint)) =
                (known.incarnation.clone(), known.replica_fingerprint)
            else {
                return Err(format!("{host} does not serve"));
            };
            let (boot_id, vm_memory) = (known.boot_id.clone(), known.vm_memory);
            let update = UpdateHost {
                host,
                incarnation,
                replica_fingerprint,
                boot_id,
                address: address.clone(),
                vm_memory,
            };
            let updated = self.apply(&host.to_string(), HostCommand::UpdateHost(update).into());
            if updated.is_ok() != is_free {
                return Err(format!("{host} at {address}: {updated:?}"));
            }
            self.run_client_load()?;
        }
        Ok(())
    }

    /// Commits host reports and planner commands with timestamps from a wrong leader clock. Later entries use the
    /// correct time again.
    fn set_clock_wrong(&mut self) {
        let offset_ms = *self.random.pick(&OFFSETS_S) * 1_000;
        let ended: Vec<(VolumeId, HostId)> =
            self.processes.iter().map(|(id, process)| (*id, process.host)).collect();
        for (volume, host) in ended {
            let epoch = self.processes.get(&volume).map(|process| process.epoch);
            let Some(epoch) = epoch else { continue };
            self.end_processes_at(host);
            let end = ServiceEnd::Died { problem: "its process died".to_owned() };
            let report = VolumeCommand::VolumeServiceEnded { volume, epoch, end };
            // Ignore a rejection of this report, which can happen if the volume process was already due to end.
            let _ = self.apply_with_skew(offset_ms, &host.to_string(), report.into());
        }
        for command in plan(&self.state, &LeaderView::at(self.now_ms().saturating_add_signed(offset_ms))) {
            let _ = self.apply_with_skew(offset_ms, "planner", command);
        }
    }

    /// Applies a command to the pool state as a log entry whose timestamp is skewed by `offset_ms`.
    fn apply_with_skew(
        &mut self,
        offset_ms: i64,
        principal: &str,
        command: Command,
    ) -> Result<Outcome, Rejection> {
        let (time_ms, seed) = (self.now_ms().saturating_add_signed(offset_ms), self.seed());
        let principal = principal.to_owned();
        let entry = Entry { form: EntryForm::Names, request_id: None, principal, time_ms, seed, command };
        self.state.apply(self.state.revision + 1, &entry)
    }

    /// Checks name resolution for two volumes where one name is a prefix of the other.
    fn check_prefix_names(&mut self) -> Result<(), String> {
        let short = format!("db{}", self.fresh());
        let long = format!("{short}-old");
        let mut made = Vec::new();
        for name in [&short, &long] {
            let (name, size) = (name.clone(), ByteCount(1 << 20));
            match self.must(VolumeCommand::CreateVolume { name, size, replicas: Some(2) })? {
                Outcome::Volume(id) => made.push(id),
                other => return Err(format!("a new volume is {other:?}")),
            }
        }
        let half = &long[..=short.len()];
        for (name, volume) in [(&short[..], Some(made[0])), (&long[..], Some(made[1])), (half, None)] {
            let found = self.state.resolve_volume(name).map(|volume| volume.id).ok();
            if found != volume {
                return Err(format!("{name} means {found:?} instead of {volume:?}"));
            }
        }
        made.into_iter().try_for_each(|volume| self.must(VolumeCommand::DeleteVolume { volume }).map(drop))
    }

    /// Simulates an interrupted client: starts an operation on a random volume and closes the volume shortly
    /// afterwards.
    fn interrupt_client(&mut self) {
        let volumes: Vec<VolumeId> = self.guests.keys().copied().collect();
        if volumes.is_empty() {
            return;
        }
        let volume = *self.random.pick(&volumes);
        let snapshots: Vec<SnapshotId> = self.state.snapshots_of(volume).map(|it| it.id).collect();
        let name = format!("half{}", self.fresh());
        match (self.random.below(3), snapshots.first()) {
            (0, _) => _ = self.apply("user-ann", VolumeCommand::TakeSnapshot { volume, name }.into()),
            (1, Some(snapshot)) => {
                let clone = VolumeCommand::CloneVolume { snapshot: *snapshot, name };
                if let Ok(Outcome::Task(task)) = self.apply("user-ann", clone.into()) {
                    let volume = VolumeId(task.0);
                    let _ = self.apply("user-ann", VolumeCommand::DeleteVolume { volume }.into());
                }
            }
            _ => {
                let (block, content) = (self.random.below(BLOCKS), self.fresh());
                let (id, command) =
                    (CommandId(self.fresh()), write_command(volume, block..block + 1, content));
                self.queue.push_back((volume, Input::Command { id, command }));
                let guest = self.guests.get_mut(&volume);
                if let Some(block) = guest.and_then(|guest| guest.live.get_mut(block as usize))
                    && !block.is_empty()
                {
                    block.push(content);
                }
            }
        }
        for _ in 0..self.random.below(3) {
            self.tick();
        }
        // Ignore a rejection: the pool refuses to stop serving the volume while a snapshot is in progress, and the
        // volume then stays open.
        let _ = self.apply("user-ann", VolumeCommand::StopServingVolume { volume }.into());
    }

    /// Applies a command that must be accepted; a rejection is returned as an error.
    fn must(&mut self, command: impl Into<Command>) -> Result<Outcome, String> {
        let command = command.into();
        let text = format!("{command:?}");
        self.apply("user-ann", command).map_err(|rejection| format!("{text} was refused: {rejection}"))
    }
}
