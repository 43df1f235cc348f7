//! Disaster recovery after a permanent loss of quorum, when an operator confirms that the other hosts won't return.
//!
//! The survivors' state becomes the pool; entries that only the lost hosts had are gone. Ids and epochs jump ahead to
//! fence the old pool and prevent split brain: replicas refuse its owners, and its hosts are no longer members.
//!
//! ```text
//!  revision, epochs ──▶ the clock's mark, 2^20 for each second since 2026: the first id of the new pool
//!                       └ a later recovery starts above all IDs of an earlier one, on any host and from any backup
//! ```
//! A log never gets a million entries per second, so it never catches up with the clock. If the clock went back, or for
//! a second recovery within minutes, the jump starts from the newest known state.
//!
//! The disks determine which replicas are in sync. If the recovered state is older than the disks, the hosts' replica
//! inventory decides.
//!
//! Operations that the state lists as in progress are ended, never repeated or cleaned up (see `settle_operations`).
//!
//! - `newest`: takes over facts from a newer state and from the local stores, when an older state is recovered.

use crate::{
    command::{Command, HostCommand, HostFacts, JoinHost, MigrationCommand, PoolCommand, RemoveMode},
    entry::{Entry, EntryForm, Seed},
    invariants,
    rejection::Rejection,
    safety::Rule,
    state::{
        AbortProof, Event, EventKind, HostState, IsrMember, PoolState, ReplicaInventory, StartCause,
        volume::inventory::{Differences, InventoryBaseline, StoreInventory},
    },
};
use std::collections::BTreeSet;
use types::{AttachmentSecret, Epoch, HostId, SnapshotId, StoreId, VolumeId};

mod newest;
#[cfg(test)]
pub(crate) mod tests;

/// Minimum amount by which a pool recovery advances ids (log indices) and epochs. The log never grows this much while a
/// host is offline, so a returning host can detect a recovery from the size of the gap.
pub const JUMP: u64 = 1 << 29;

/// Number of ids (Raft log indices) reserved per second when a recovery derives its first id from the wall clock; more
/// than any pool uses in a second.
const IDS_PER_S: u64 = 1 << 20;

/// Unix time (the start of 2026) from which a recovery derives new ids from the clock. Such ids stay below 2^53, the
/// limit of exact JSON numbers, until 2298.
const MARKS_FROM_S: u64 = 1_767_225_600;

/// Returns the state revision at which a pool recovered at `now_ms` starts. `newest` is the highest revision known to
/// have been used before the recovery.
fn first_revision(newest: u64, now_ms: u64, seed: &Seed) -> u64 {
    let mark = (now_ms / 1000).saturating_sub(MARKS_FROM_S).saturating_mul(IDS_PER_S);
    // Add a random offset, so that two independent recoveries within the same second get different revisions.
    let hash = blake3::keyed_hash(&seed.0, b"distance of a recovery");
    let bytes = hash.as_bytes().first_chunk().copied().unwrap_or_default();
    mark.max(newest + JUMP) + u64::from_le_bytes(bytes) % IDS_PER_S
}

/// Returns whether the revision or id `now` comes from a different Raft log than `before`. That is so if it is lower
/// than `before`, or higher by more than a single log can grow.
#[must_use]
pub fn is_another_log(before: u64, now: u64) -> bool {
    now.checked_sub(before).is_none_or(|distance| distance >= LOG_MAX)
}

/// Returns whether the pool was recovered after revision `seen`. Two independent recoveries within minutes start at
/// revisions too close to tell apart, so the event log is checked too.
#[must_use]
pub fn is_recovered_since(state: &PoolState, seen: u64) -> bool {
    // Look for a `PoolCreated` event after `seen`, which a recovery logs. Skip revisions up to `JUMP`, where that event
    // means the pool's original creation.
    let mut newer = state.events.iter().rev().take_while(|event| event.revision > seen.max(JUMP));
    is_another_log(seen, state.revision) || newer.any(|event| event.kind == EventKind::PoolCreated)
}

/// Assumed maximum number of entries appended to the Raft log while a host is offline: sixty per second for fifty days.
/// If there are more, the host merely keeps data that it could free.
const LOG_MAX: u64 = 1 << 28;

const _: () = assert!(LOG_MAX < JUMP);

/// The parameters for recovering a pool that has permanently lost quorum.
#[derive(Debug, Clone, Copy)]
pub struct Recovery<'a> {
    /// Hosts that stay in the pool; all others are removed.
    pub survivors: &'a [HostId],
    /// Current Unix time in milliseconds.
    pub now_ms: u64,
    /// Random bytes from which new attachment secrets are derived.
    pub seed: Seed,
    /// The newest known pool state, if an older state is being recovered.
    pub newest: Option<&'a PoolState>,
    /// Set if the recovery is led by a machine that is not yet a member. The recovery adds it to the pool as a new
    /// host.
    pub newcomer: Option<&'a HostFacts>,
    /// Inventory of the recovering host's block stores, used when an older pool state is recovered.
    pub stores: &'a [StoreInventory],
}

/// The losses caused by a recovery, for the report to the operator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Losses {
    /// Names of the hosts that the recovery removed from the pool.
    pub removed_hosts: Vec<String>,
    /// Volumes with no replica on a surviving host, and where their replicas were. They stay in the pool but can't be
    /// opened.
    pub lost_volumes: Vec<(String, String)>,
    /// Images that no survivor has; VMs that boot from them can't start.
    pub lost_images: Vec<String>,
    /// Volumes whose surviving replicas were not in sync, so that recently acknowledged writes may be missing.
    pub stale_volumes: Vec<String>,
    /// Volumes whose replicas are on disks missing from the surviving hosts, each with a description of what is
    /// missing. These volumes can't be opened until the disks are back.
    pub unavailable_volumes: Vec<(String, String)>,
    /// VMs that were on removed hosts; they are stopped and may be started.
    pub stopped_vms: Vec<String>,
    /// Volumes that are missing from the recovered pool state because they were created later, each with the location
    /// of its data. The data is left in place.
    pub unknown_volumes: Vec<(String, String)>,
    /// VMs that were created after the state being recovered, and so are missing from the recovered pool.
    pub unknown_vms: Vec<String>,
    /// Operations whose effect the recovered pool state lacks: they were in progress when it was saved, or happened
    /// later.
    pub differences: Differences,
}

/// Lifetime of the join token for the new host, which uses it immediately.
const NEWCOMER_TTL_MS: u64 = 60_000;

/// Placeholder address of the new host until it gets its real address.
const NO_ADDRESS: &str = "0.0.0.0:0";

/// The reason why the pool can't be recovered with the given surviving hosts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// A host that the operator named as a survivor is not a member of the pool.
    #[error("{host} is not a member of the pool as this host knows it")]
    NoMember { host: HostId },
    /// A surviving host already has the name or address of the new host.
    #[error("host {host} survives, and has this name or address: choose another one")]
    Taken {
        /// Name of the surviving host whose name or address conflicts.
        host: String,
    },
    /// The recovery names no surviving host, so the pool would be empty.
    #[error("no host would be left: name a survivor")]
    NoSurvivor,
    /// The state machine rejected a recovery step.
    #[error("the state does not allow it: {0}")]
    Refused(#[from] Rejection),
    /// The pool state produced by the recovery would violate an invariant.
    #[error("the recovered state would be inconsistent: {0}")]
    Unsound(#[from] invariants::Violation),
}

/// Returns the state of the recovered pool, and the losses that the recovery causes.
///
/// # Errors
/// Returns a [`RecoveryError`] if the recovery is impossible; nothing is changed in that case.
pub fn recover(state: &PoolState, recovery: &Recovery<'_>) -> Result<(PoolState, Losses), RecoveryError> {
    let is_unknown = |host: &&HostId| !state.members().any(|member| member.id == **host);
    if let Some(host) = recovery.survivors.iter().find(is_unknown) {
        return Err(RecoveryError::NoMember { host: *host });
    }
    let mut work = RecoveryRun {
        // Discard any earlier replica inventory; all stores report again.
        state: PoolState {
            inventory: ReplicaInventory::default(),
            guest_leases: Default::default(),
            stuck_processes: Default::default(),
            shutdown: None,
            ..state.clone()
        },
        recovery,
        losses: Losses::default(),
        lost: BTreeSet::new(),
        stale: BTreeSet::new(),
        home: HostId(0),
    };
    work.state.convert_offline();
    let evidence = newest::evidence(state, recovery);
    let disks = work.keep_disks(&evidence);
    work.keep_replica_sets();
    work.keep_sizes(&evidence);
    work.keep_access(&evidence);
    let known: Vec<&PoolState> = recovery.newest.into_iter().chain([state]).collect();
    let chosen = work.state.chosen_replica_epochs(&known);
    work.losses.differences = work.state.settle_operations(&evidence, recovery.now_ms, &recovery.seed)?;
    work.losses.differences.operations.extend(disks);
    let named = work.state.clone();
    let jump = work.jump();
    work.home = match recovery.newcomer {
        Some(facts) => work.admit_newcomer(facts)?,
        None => *recovery.survivors.first().ok_or(RecoveryError::NoSurvivor)?,
    };
    work.admit_survivors()?;
    work.end_migrations();
    work.remove_others()?;
    work.name_newcomer()?;
    work.forget_stores(&named);
    work.raise_epochs(jump);
    work.keep_templates();
    if recovery.survivors.is_empty() {
        work.state.forget_lost_caches();
    }
    work.keep_epoch_histories();
    work.list_unknown_objects(state, &evidence);
    work.list_changed_objects(state, &evidence);
    let doubts = InventoryBaseline {
        lost: work.lost,
        stale: work.stale,
        chosen,
        before: &state.inventory,
        named: &named,
    };
    work.state.begin_inventory(&doubts);
    invariants::check(&work.state)?;
    Ok((work.state, work.losses))
}

struct RecoveryRun<'a> {
    state: PoolState,
    recovery: &'a Recovery<'a>,
    losses: Losses,
    /// Volumes that have no replica on the hosts that survive the recovery.
    lost: BTreeSet<VolumeId>,
    /// Volumes for which only out-of-sync replicas have survived.
    stale: BTreeSet<VolumeId>,
    /// The first host of the recovered pool.
    home: HostId,
}

impl RecoveryRun<'_> {
    fn survives(&self, host: HostId) -> bool {
        host == self.home || self.recovery.survivors.contains(&host)
    }

    fn apply(&mut self, command: Command, time_ms: u64) -> Result<(), Rejection> {
        let index = self.state.revision + 1;
        let (principal, seed) = ("recovery".to_owned(), self.recovery.seed);
        let entry = Entry { form: EntryForm::Names, request_id: None, principal, time_ms, seed, command };
        self.state.apply(index, &entry).map(drop)
    }

    /// Adds the new host under a placeholder name and address. Its real name and address may still belong to a host
    /// that it replaces, so they are assigned only after that host is removed.
    fn admit_newcomer(&mut self, facts: &HostFacts) -> Result<HostId, RecoveryError> {
        let secret_hash = *blake3::keyed_hash(&self.recovery.seed.0, b"token of a newcomer").as_bytes();
        let now_ms = self.recovery.now_ms;
        self.apply(Command::Pool(PoolCommand::CreateToken { secret_hash, ttl_ms: NEWCOMER_TTL_MS }), now_ms)?;
        let (name, address) = (format!("newcomer{}", self.state.revision), NO_ADDRESS.to_owned());
        let facts = HostFacts { name, address, ..facts.clone() };
        self.apply(Command::Host(HostCommand::JoinHost(JoinHost { secret_hash, facts })), now_ms)?;
        Ok(HostId(self.state.revision))
    }

    fn name_newcomer(&mut self) -> Result<(), RecoveryError> {
        let Some(facts) = self.recovery.newcomer else { return Ok(()) };
        let others = || self.state.members().filter(|host| host.id != self.home);
        if let Some(taken) = others().find(|host| host.name == facts.name || host.address == facts.address) {
            return Err(RecoveryError::Taken { host: taken.name.clone() });
        }
        if let Some(host) = self.state.hosts.get_mut(&self.home) {
            (host.name, host.address) = (facts.name.clone(), facts.address.clone());
        }
        Ok(())
    }

    /// Adds surviving replicas to the in-sync set of each volume that would otherwise have no in-sync replica left.
    fn admit_survivors(&mut self) -> Result<(), RecoveryError> {
        let survivors = self.recovery.survivors;
        let volumes: Vec<VolumeId> = self.state.volumes.keys().copied().collect();
        for id in volumes {
            let volume = self.state.volume(id)?;
            let stays = |member: &IsrMember| {
                self.survives(self.state.host_of_store(member.store)) && self.state.is_current(member)
            };
            if volume.isr.iter().any(stays) {
                continue;
            }
            let current = |id: &StoreId| {
                let store = self.state.store(*id)?;
                let incarnation = store.incarnation()?.clone();
                self.survives(store.host.id).then_some(IsrMember { store: *id, incarnation })
            };
            // Use only replicas that have every flushed write, if any: stale replicas added to the in-sync set would
            // count as equally valid.
            let flushed = |member: &IsrMember| member.after_power_loss(&current(&member.store)?.incarnation);
            let admitted = self.state.admissible_members(volume);
            let mut isr: Vec<IsrMember> = admitted.iter().filter_map(flushed).collect();
            if !Rule::FlushedCopiesGoFirst.holds() {
                isr = volume.replicas.iter().filter_map(current).collect();
            }
            if isr.is_empty() {
                // Fall back to members whose stores have not reported their contents since an earlier pool recovery.
                let is_silent = |member: &&IsrMember| {
                    let store = self.state.store(member.store);
                    store.is_some_and(|store| self.survives(store.host.id) && store.incarnation().is_none())
                };
                isr = admitted.iter().filter(is_silent).cloned().collect();
            }
            let stay = volume.isr.iter().all(|member| self.survives(self.state.host_of_store(member.store)));
            // If the hosts of all in-sync replicas survive, don't fall back to other replicas, but let an operator
            // choose. A missing in-sync disk may still be reconnected, and a replica that was being resynced may still
            // be empty.
            let is_stale = isr.is_empty() && !stay;
            if is_stale {
                // No in-sync replica survives, so fall back to out-of-sync replicas. Skip stores that have been
                // recreated, because they are empty.
                let behind = volume.replicas.iter().filter(|id| !admitted.iter().any(|it| it.store == **id));
                isr = behind.filter_map(current).collect();
            }
            let name = volume.name.clone();
            if isr.is_empty() && stay {
                let missing = self.state.why_unavailable(volume).unwrap_or_default();
                self.losses.unavailable_volumes.push((name, missing));
                continue;
            }
            let gone = |member: &IsrMember| !survivors.contains(&self.state.host_of_store(member.store));
            let mut others: Vec<IsrMember> = volume.isr.iter().filter(|it| gone(it)).cloned().collect();
            match self.state.volumes.get_mut(&id).filter(|_| !isr.is_empty()) {
                Some(volume) => {
                    volume.isr.clear();
                    volume.isr.append(&mut others);
                    volume.isr.extend(isr);
                    volume.isr.sort_unstable_by_key(|member| member.store);
                    volume.left_out.clear();
                    volume.isr_version = volume.isr_version.next();
                    if is_stale {
                        self.stale.insert(id);
                        self.losses.stale_volumes.push(name);
                    }
                }
                None => self.keep_lost(id),
            }
        }
        Ok(())
    }

    /// Keeps a volume in the pool state although it has no replica left. Its VMs can then report which disk is missing,
    /// and data found later can restore it.
    fn keep_lost(&mut self, id: VolumeId) {
        let Some(volume) = self.state.volumes.get_mut(&id) else { return };
        let stores: Vec<StoreId> = volume.replicas.clone();
        let (name, home) = (volume.name.clone(), StoreId::from(self.home));
        volume.unclaimed_at.retain(|store| *store != home);
        if !volume.replicas.contains(&home) {
            volume.replicas.push(home);
            volume.replicas.sort_unstable();
        }
        volume.isr = vec![IsrMember::gone(home)];
        volume.left_out.clear();
        volume.isr_version = volume.isr_version.next();
        self.lost.insert(id);
        let places: Vec<String> = stores.into_iter().map(|store| self.state.store_name(store)).collect();
        self.losses.lost_volumes.push((name, places.join(", ")));
    }

    /// For each template version whose primary disks are lost, promotes a surviving copy to primary. Otherwise the
    /// recovered pool, being smaller, might drop that copy as surplus.
    fn keep_templates(&mut self) {
        let snapshots = &self.state.snapshots;
        let is_left = |disks: &[SnapshotId]| {
            disks.iter().all(|id| snapshots.get(id).is_some_and(|disk| !self.lost.contains(&disk.volume)))
        };
        for id in self.state.templates.keys().copied().collect::<Vec<_>>() {
            for version in self.state.templates.get_mut(&id).into_iter().flat_map(|it| &mut it.versions) {
                let copy = version.copies.iter_mut().find(|copy| is_left(copy));
                if let Some(copy) = copy.filter(|_| !is_left(&version.disks)) {
                    std::mem::swap(copy, &mut version.disks);
                }
            }
        }
    }

    /// Ends all migrations that were running in the recovered state, since each has lost its peer or soon will: the
    /// recovery restarts every VM.
    fn end_migrations(&mut self) {
        let running: Vec<_> = self.state.running_migrations().map(|it| (it.id, it.task)).collect();
        for (migration, task) in running {
            let reason = "the pool was recovered after the loss of its quorum".to_owned();
            let now_ms = self.recovery.now_ms;
            let withdraw = MigrationCommand::MigrationWithdraw {
                migration,
                proof: AbortProof::TargetEnded,
                reason: reason.clone(),
            };
            if self.state.migrations.get(&migration).is_some_and(|it| it.is_armed())
                && self.apply(withdraw.into(), now_ms).is_ok()
            {
                continue;
            }
            // Abort the migration. That is rejected if it is already committed; in that case end it by expiring its
            // task.
            if self
                .apply(Command::Migration(MigrationCommand::MigrationAbort { migration, reason }), now_ms)
                .is_err()
            {
                let _ = self.apply(Command::Pool(PoolCommand::ExpireTask { task }), u64::MAX);
            }
        }
    }

    fn remove_others(&mut self) -> Result<(), RecoveryError> {
        let others: Vec<(HostId, HostState)> = self
            .state
            .members()
            .filter(|host| !self.survives(host.id))
            .map(|host| (host.id, host.state))
            .collect();
        let now_ms = self.recovery.now_ms;
        for (host, _) in others.iter().filter(|(_, state)| *state == HostState::Up) {
            self.apply(Command::Host(HostCommand::HostLost { host: *host }), now_ms)?;
        }
        for (host, state) in others {
            let there = self.state.vms_on(host).map(|vm| vm.name.clone());
            self.losses.stopped_vms.extend(there.collect::<Vec<_>>());
            self.losses.removed_hosts.push(self.state.host_name(host));
            let joining = state == HostState::Joining;
            let mode = if joining { RemoveMode::Drained } else { RemoveMode::ConfirmDead };
            self.apply(Command::Host(HostCommand::RemoveHost { host, mode }), now_ms)?;
        }
        let without = self.state.images.values().filter(|image| image.holders.is_empty());
        self.losses.lost_images = without.map(|image| image.name.clone()).collect();
        self.apply(Command::Pool(PoolCommand::HaResume), now_ms)?;
        Ok(())
    }

    /// Clears the recorded store incarnations, so that each host must report its stores before the pool uses them. A
    /// store may hold newer data than the recovered state knows of, or no data at all.
    fn forget_stores(&mut self, before: &PoolState) {
        // Also restart the timers after which down hosts and failed disks count as permanently lost: a host that was
        // down in the recovered state may be about to start.
        let now_ms = self.recovery.now_ms;
        for id in self.recovery.survivors {
            if let Some(host) = self.state.hosts.get_mut(id) {
                host.incarnation = None;
                host.lost_ms = host.lost_ms.map(|_| now_ms);
            }
        }
        for id in self.state.disks.keys().copied().collect::<Vec<_>>() {
            if let Some(disk) = self.state.disks.get_mut(&id) {
                disk.incarnation = None;
                disk.problem.iter_mut().for_each(|problem| problem.since_ms = now_ms);
            }
        }
        // Drop the replicas that this recovery assigned in place of those on removed hosts: they could overwrite newer
        // data in their stores.
        for old in before.volumes.values() {
            let is_lost = self.lost.contains(&old.id);
            let home = StoreId::from(self.home);
            let is_new = |store: &StoreId| !(old.replicas.contains(store) || is_lost && *store == home);
            let Some(volume) = self.state.volumes.get(&old.id) else { continue };
            let chosen: Vec<StoreId> = volume.replicas.iter().copied().filter(is_new).collect();
            if let Some(volume) = self.state.volumes.get_mut(&old.id).filter(|_| !chosen.is_empty()) {
                chosen.into_iter().for_each(|store| volume.drop_replica(store));
                volume.isr_version = volume.isr_version.next();
            }
        }
    }

    /// Raises the recovered state's revision above every object id that the old pool may have issued. Returns the
    /// increase.
    fn jump(&mut self) -> u64 {
        let before = self.state.revision;
        let newest = self.recovery.newest.map_or(before, |newest| newest.revision.max(before));
        self.state.revision = match Rule::RecoveriesKeepApart.holds() {
            true => first_revision(newest, self.recovery.now_ms, &self.recovery.seed),
            false => before + JUMP,
        };
        self.state.revision - before
    }

    /// Raises all VM and volume epochs by `jump`, the amount by which the recovery raised the revision. No epoch
    /// exceeds the revision of its pool state, so the new epochs are above any that a store has accepted from the
    /// newest state or an earlier recovery.
    fn raise_epochs(&mut self, jump: u64) {
        for id in self.state.vms.keys().copied().collect::<Vec<_>>() {
            let Some(vm) = self.state.vms.get_mut(&id) else { continue };
            vm.epoch = Epoch(vm.epoch.0 + jump);
            vm.older_process = None;
            vm.running_epoch = None;
            vm.start_cause = StartCause::Recovery;
        }
        for id in self.state.volumes.keys().copied().collect::<Vec<_>>() {
            let Some(volume) = self.state.volumes.get_mut(&id) else { continue };
            volume.begin_epoch(Epoch(volume.epoch.0 + jump), None);
            let secret = blake3::keyed_hash(&self.recovery.seed.0, &id.0.to_le_bytes());
            volume.secret = volume.owner.map(|_| AttachmentSecret(*secret.as_bytes()));
        }
        let event = Event {
            revision: self.state.revision,
            ordinal: 0,
            time_ms: self.recovery.now_ms,
            kind: EventKind::PoolCreated,
            object: format!("pool {}", self.state.settings.name),
            message: "recovered after the loss of its quorum; hosts keep the data that the recovered state does not \
                      list: `poolctl volume health`"
                .to_owned(),
            labels: Default::default(),
            cause: None,
            user: String::new(),
            changes: Vec::new(),
        };
        self.state.events.push(event);
    }
}
