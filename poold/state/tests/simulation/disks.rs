//! Simulated replicas of the VMs' disks, and the owners in the VM processes that write to them.
//!
//! ```text
//!  owner, epoch e ──write──▶ each in-sync replica: promised ≤ e? ──all have it──▶ acknowledged
//!        │ one does not answer                       │ no: fenced
//!        └─ RemoveFromIsr ─▶ log ─▶ the rest acknowledges
//! ```
//! The model follows the block store's protocol without data: a replica is the list of the epochs of its writes. A
//! power loss drops unflushed writes and starts a new incarnation; the promised epoch survives.
//!
//! Checked: no replica accepts a write below the epoch that it promised (I2). A volume's new owner has every
//! acknowledged write, or every flushed write if a replica that held it lost power (I4); only a power loss may drop
//! unflushed writes.
//!
//! Not detected here: in-sync set changes accepted without checking their epoch and version, because replicas fence the
//! old owner before such an entry does harm. The unit tests of `apply` cover that rule.

use super::host::{Key, Process};
use super::world::World;
use pool_state::{
    Command, Rejection,
    command::{IsrChange, VolumeCommand, VolumeStart},
    lease::GuestRenewal,
    state::{Holder, IsrMember, StoredDisk, Volume},
};
use std::collections::{BTreeMap, BTreeSet};
use types::{Epoch, HostId, Incarnation, IsrVersion, ProcessState, Sequence, StoreId, VmId, VolumeId};

/// Time after which an unreachable replica is evicted from the in-sync set.
const EVICT_AFTER_MS: u64 = 400;
/// Interval between repeated proposals of the same in-sync set change.
const PROPOSE_AGAIN_MS: u64 = 500;
/// Maximum number of writes per disk in one history.
const WRITES_MAX: usize = 400;

/// A simulated replica of one volume on one host.
#[derive(Default)]
struct Replica {
    promised: Epoch,
    /// The replica's writes in order, each recorded only as the epoch of the owner that issued it.
    writes: Vec<Epoch>,
    flushed: usize,
}

/// A write that was acknowledged to the guest.
struct Acknowledged {
    epoch: Epoch,
    flushed: bool,
    /// The replicas that stored the write before it was acknowledged, with their stores' incarnations.
    holders: Vec<IsrMember>,
}

/// All VM disks of one simulation run, and the records that the invariant checks keep about them.
#[derive(Default)]
pub struct Disks {
    replicas: BTreeMap<(VolumeId, StoreId), Replica>,
    acknowledged: BTreeMap<VolumeId, Vec<Acknowledged>>,
    /// The highest epoch that each replica ever promised, tracked independently of the replica.
    promises: BTreeMap<(VolumeId, StoreId), Epoch>,
    /// The saved-memory volumes that a guest has already resumed from.
    used: BTreeSet<VolumeId>,
    pub writes: usize,
    pub fenced: usize,
}

/// The simulated owner of a volume that a VM process uses as a disk.
pub struct Owner {
    volume: VolumeId,
    epoch: Epoch,
    isr: Vec<IsrMember>,
    isr_version: IsrVersion,
    writes: Vec<Epoch>,
    /// Number of writes acknowledged so far.
    acknowledged: usize,
    /// A resynced replica that has been proposed for the in-sync set. Writes already wait for its acknowledgement.
    joining: Option<IsrMember>,
    away_since_ms: BTreeMap<StoreId, u64>,
    proposed_ms: u64,
}

/// A replica's response to a write.
enum WriteResult {
    Yes,
    /// The write was not accepted: the replica is unreachable or out of sync.
    No,
    Fenced,
}

impl World {
    /// Returns the current incarnation of a host's store.
    fn store_incarnation(&self, store: StoreId) -> Incarnation {
        let host = HostId(store.0);
        Incarnation(format!("{host}/{}", self.hosts[self.index_of(host)].boot))
    }

    /// Returns whether a process on host `from` can reach a store, which is served by its host's daemon.
    pub fn reaches(&self, from: usize, to: StoreId) -> bool {
        let there = self.index_of(HostId(to.0));
        let serves = self.hosts[there].works(self.now_ms);
        serves
            && (from == there
                || [from, there].iter().all(|at| !self.hosts[*at].cut && !self.hosts[*at].is_storage_cut))
    }

    /// Returns the lease renewal of a process, if it can write and one of its replicas can forward that to the leader.
    pub fn guest_renewal(&self, host: usize, key: Key) -> Option<GuestRenewal> {
        let owner = self.owners.get(&(host, key))?;
        let reached = owner.isr.iter().filter(|member| self.reaches(host, member.store));
        let forwards =
            |member: &IsrMember| self.hosts[self.index_of(HostId(member.store.0))].is_connected(self.now_ms);
        let can_write = reached.clone().count() >= self.committed.volumes.get(&owner.volume)?.min_isr();
        (can_write && reached.clone().any(forwards)).then_some(GuestRenewal {
            volume: owner.volume,
            volume_epoch: owner.epoch,
            process_epoch: key.1,
        })
    }

    /// Drops a random suffix of the unflushed writes in a host's replicas, as a power loss does.
    pub fn lose_unflushed(&mut self, host: usize) {
        let id = StoreId::from(self.hosts[host].id);
        for ((_, at), replica) in &mut self.disks.replicas {
            if *at == id && replica.writes.len() > replica.flushed {
                let lost = self.rng.below((replica.writes.len() - replica.flushed) as u64 + 1) as usize;
                let kept = replica.writes.len() - lost;
                replica.writes.truncate(kept);
            }
        }
    }

    pub fn is_diskless(&self, vm: VmId) -> bool {
        self.committed.vms.get(&vm).is_some_and(|vm| vm.spec.disks.is_empty())
    }

    /// Attaches a VM's process to its volumes at `epoch`. Returns `None` if that is not possible yet, and `Some(false)`
    /// if the volumes have another owner.
    pub fn volumes_accept(&mut self, host: usize, key: Key, epoch: Epoch) -> Option<bool> {
        let vm = key.0;
        if self.is_diskless(vm) {
            self.active.insert(vm, epoch);
            return Some(true);
        }
        if self.hosts[host].cut {
            return None;
        }
        let state = self.hosts[host].state.clone();
        let known = state.vms.get(&vm)?;
        if known.epoch != epoch {
            return (known.epoch > epoch).then_some(false);
        }
        let Some(volume) = known.running_spec().volumes().next().and_then(|disk| state.volumes.get(&disk))
        else {
            return Some(false);
        };
        if volume.owner.is_none_or(|owner| owner.holder != Holder::Vm(vm)) {
            return Some(false);
        }
        let attached = match self.attach(host, volume) {
            Ok(attached) => attached,
            Err(()) => return Some(false),
        };
        let members: Vec<IsrMember> = volume
            .isr
            .iter()
            .filter(|member| {
                attached.contains(&member.store) && self.store_incarnation(member.store) == member.incarnation
            })
            .cloned()
            .collect();
        let content = |host: StoreId| &self.disks.replicas[&(volume.id, host)].writes;
        let longest = members.iter().max_by_key(|it| {
            (content(HostId(it.store.0).into()).last().copied(), content(HostId(it.store.0).into()).len())
        })?;
        let writes = content(HostId(longest.store.0).into()).clone();
        for member in &members {
            self.copy(volume.id, member.store, &writes);
        }
        if !self.record_start(volume, writes.len()) {
            return None;
        }
        self.check_acknowledged(volume.id, &writes);
        let owner = Owner {
            volume: volume.id,
            epoch: volume.epoch,
            isr: volume.isr.clone(),
            isr_version: volume.isr_version,
            // Start from the writes that were acknowledged before. Any others that the new owner has found are
            // acknowledged later, once every in-sync replica has them.
            acknowledged: self.disks.acknowledged.get(&volume.id).map_or(0, Vec::len),
            writes,
            joining: None,
            away_since_ms: BTreeMap::new(),
            proposed_ms: 0,
        };
        self.active.insert(vm, epoch);
        self.owners.insert((host, key), owner);
        Some(true)
    }

    /// Records the start of a volume's epoch in the pool state, before any write of that epoch. Replicas that the epoch
    /// left out then stay out of the in-sync set.
    fn record_start(&mut self, volume: &Volume, writes: usize) -> bool {
        let start = VolumeStart { epoch: volume.epoch, start_seq: Sequence(writes as u64 + 1) };
        let record = VolumeCommand::RecordVolumeStart { volume: volume.id, start };
        let is_known = |result| matches!(result, Ok(_) | Err(Rejection::StartAlreadyRecorded { .. }));
        self.has_quorum() && is_known(self.try_commit(record.into()))
    }

    /// Attaches an owner to the volume's reachable replicas whose hosts know its current epoch; those replicas then
    /// refuse older epochs. Fails if a replica has seen a higher epoch.
    fn attach(&mut self, host: usize, volume: &Volume) -> Result<BTreeSet<StoreId>, ()> {
        let mut attached = BTreeSet::new();
        for replica in &volume.replicas {
            if !self.reaches(host, *replica) {
                continue;
            }
            let there = &self.hosts[self.index_of(HostId(replica.0))].state;
            let known = there.volumes.get(&volume.id).map(|volume| volume.epoch);
            let at = (volume.id, *replica);
            let store = self.disks.replicas.entry(at).or_default();
            if store.promised > volume.epoch || known.is_some_and(|known| known > volume.epoch) {
                return Err(());
            }
            if known == Some(volume.epoch) {
                store.promised = volume.epoch;
                let promise = self.disks.promises.entry(at).or_default();
                *promise = (*promise).max(volume.epoch);
                attached.insert(*replica);
            }
        }
        Ok(attached)
    }

    fn copy(&mut self, volume: VolumeId, store: StoreId, writes: &[Epoch]) {
        let replica = self.disks.replicas.entry((volume, store)).or_default();
        if replica.writes != writes {
            replica.writes = writes.to_vec();
            // Mark all copied writes as durable, because a real resync ends with a flush.
            replica.flushed = writes.len();
        }
    }

    /// Checks I4: a volume's new owner has every acknowledged write.
    fn check_acknowledged(&mut self, volume: VolumeId, writes: &[Epoch]) {
        let lost = self.disks.acknowledged.get(&volume).and_then(|acknowledged| {
            acknowledged.iter().enumerate().find(|(at, write)| {
                let lost_power =
                    || write.holders.iter().any(|it| self.store_incarnation(it.store) != it.incarnation);
                writes.get(*at) != Some(&write.epoch) && (write.flushed || !lost_power())
            })
        });
        if let Some((at, write)) = lost {
            let text = format!("I4: write {at} of {volume}, acknowledged at epoch {}, is lost", write.epoch);
            self.violate(text);
        }
        if let Some(acknowledged) = self.disks.acknowledged.get_mut(&volume) {
            acknowledged.truncate(writes.len());
        }
    }

    /// Frees the data of replicas that were dropped from their volume. The promised epoch is kept.
    fn free_dropped_replicas(&mut self) {
        for ((volume, store), replica) in &mut self.disks.replicas {
            let Some(there) = self.hosts.iter().find(|it| StoreId::from(it.id) == *store) else { continue };
            let known = there.state.volumes.get(volume);
            if there.works(self.now_ms) && known.is_some_and(|volume| !volume.replicas.contains(store)) {
                replica.writes.clear();
                replica.flushed = 0;
            }
        }
    }

    /// Advances all volume owners by one tick.
    pub fn write_disks(&mut self) {
        self.free_dropped_replicas();
        let keys: Vec<(usize, Key)> = self.owners.keys().copied().collect();
        for (host, key) in keys {
            let process = self.hosts[host].processes.get(&key);
            let alive = |it: &&Process| !matches!(it.state, None | Some(ProcessState::Failed));
            let Some(executes) = process.filter(alive).map(|it| it.executes(self.now_ms)) else {
                self.owners.remove(&(host, key));
                continue;
            };
            let Some(mut owner) = self.owners.remove(&(host, key)) else { continue };
            if self.hosts[host].hangs(key) || self.work(host, &mut owner, executes) {
                self.owners.insert((host, key), owner);
            }
        }
    }

    /// Simulates one step of a volume owner: it may issue a write, and sends pending writes to the replicas. Returns
    /// `false` if the owner was fenced.
    fn work(&mut self, host: usize, owner: &mut Owner, executes: bool) -> bool {
        self.learn(host, owner);
        if executes && owner.is_quiet() && owner.writes.len() < WRITES_MAX && self.rng.percent(60) {
            owner.writes.push(owner.epoch);
        }
        let required: Vec<IsrMember> = owner.isr.iter().chain(&owner.joining).cloned().collect();
        let flush = self.rng.percent(30);
        let mut complete = true;
        for member in &required {
            match self.send(host, owner, member, flush) {
                WriteResult::Yes => drop(owner.away_since_ms.remove(&member.store)),
                WriteResult::No => {
                    owner.away_since_ms.entry(member.store).or_insert(self.now_ms);
                    complete = false;
                }
                WriteResult::Fenced => {
                    self.disks.fenced += 1;
                    return false;
                }
            }
        }
        let min_isr = self.committed.volumes.get(&owner.volume).map_or(1, Volume::min_isr);
        if complete && owner.isr.len() >= min_isr && !owner.is_quiet() {
            owner.acknowledged = owner.writes.len();
            self.disks.writes += 1;
            self.disks.acknowledge(owner, &required, flush);
        }
        if self.now_ms >= owner.proposed_ms + PROPOSE_AGAIN_MS {
            self.change_isr(host, owner);
        }
        true
    }

    /// Sends the owner's last write to a replica, which accepts it only if it has all earlier writes.
    fn send(&mut self, host: usize, owner: &Owner, member: &IsrMember, flush: bool) -> WriteResult {
        if !self.reaches(host, member.store) || self.store_incarnation(member.store) != member.incarnation {
            return WriteResult::No;
        }
        let at = (owner.volume, member.store);
        let replica = self.disks.replicas.entry(at).or_default();
        if replica.promised > owner.epoch {
            return WriteResult::Fenced;
        }
        if replica.writes.len() + 1 == owner.writes.len() && owner.writes.starts_with(&replica.writes) {
            replica.writes.push(owner.epoch);
            if let Some(promise) = self.disks.promises.get(&at).filter(|promise| **promise > owner.epoch) {
                let text = format!("I2: {} at {} promised {promise} and took {}", at.0, at.1, owner.epoch);
                self.violate(text);
            }
        }
        let replica = self.disks.replicas.entry(at).or_default();
        if replica.writes != owner.writes {
            return WriteResult::No;
        }
        if flush {
            replica.flushed = replica.writes.len();
        }
        WriteResult::Yes
    }

    /// Returns the volume and last write sequence of a process's disk, according to its owner.
    pub fn disk_of(&self, host: usize, key: Key) -> Option<StoredDisk> {
        let owner = self.owners.get(&(host, key))?;
        Some(StoredDisk { volume: owner.volume, last: Sequence(owner.writes.len() as u64) })
    }

    /// Flushes a simulated process's writes. Returns its volume and last sequence number if every in-sync replica has
    /// flushed.
    pub fn flush(&mut self, host: usize, key: Key) -> Option<StoredDisk> {
        let disk = self.disk_of(host, key)?;
        let owner = self.owners.remove(&(host, key))?;
        let has_all = |member| matches!(self.send(host, &owner, member, true), WriteResult::Yes);
        let is_flushed = owner.is_quiet() && owner.isr.iter().chain(&owner.joining).all(has_all);
        if is_flushed && let Some(acknowledged) = self.disks.acknowledged.get_mut(&owner.volume) {
            acknowledged.iter_mut().for_each(|write| write.flushed = true);
        }
        self.owners.insert((host, key), owner);
        is_flushed.then_some(disk)
    }

    /// Refreshes a simulated volume owner's in-sync set from the newest pool state among the hosts that `host` can
    /// reach, including itself.
    fn learn(&mut self, host: usize, owner: &mut Owner) {
        let sources = (0..self.hosts.len()).filter(|at| self.reaches(host, self.hosts[*at].id.into()));
        let newest = sources.map(|at| &self.hosts[at].state).max_by_key(|state| state.revision);
        let Some(state) = newest else { return };
        let Some(volume) = state.volumes.get(&owner.volume).filter(|it| it.epoch == owner.epoch) else {
            return;
        };
        if volume.isr_version > owner.isr_version {
            owner.isr_version = volume.isr_version;
            owner.isr = volume.isr.clone();
        }
        // Forget the replica that was joining the in-sync set once it is a member, or once it can't join because it
        // lost power or was replaced.
        let may_join = |joining: &IsrMember| {
            let is_replica = volume.replicas.contains(&joining.store);
            !volume.isr.contains(joining) && is_replica && state.is_current(joining)
        };
        owner.joining = owner.joining.take().filter(may_join);
    }

    /// Proposes to evict an unreachable replica from the in-sync set, or to add a resynced one.
    fn change_isr(&mut self, host: usize, owner: &mut Owner) {
        let away = |member: &&IsrMember| {
            let since = owner.away_since_ms.get(&member.store);
            since.is_some_and(|since| self.now_ms >= since + EVICT_AFTER_MS)
        };
        // Evict a replica only if another reachable in-sync replica remains.
        let stays = |member: &IsrMember| !owner.away_since_ms.contains_key(&member.store);
        let leaves = owner.isr.iter().find(away).filter(|_| owner.isr.iter().any(stays)).cloned();
        let joins = owner.joining.clone();
        let change = |member: &IsrMember| IsrChange {
            volume: owner.volume,
            epoch: owner.epoch,
            isr_version: owner.isr_version,
            store: member.store,
            incarnation: member.incarnation.clone(),
        };
        let command = match (&leaves, &joins) {
            (Some(member), _) => Command::Volume(VolumeCommand::RemoveFromIsr(change(member))),
            (None, Some(member)) => Command::Volume(VolumeCommand::AddToIsr(change(member))),
            (None, None) => return self.resync(host, owner),
        };
        owner.proposed_ms = self.now_ms;
        // Propose the in-sync set change through the host of any reachable replica.
        let known = self.hosts[host].state.volumes.get(&owner.volume);
        let replicas = known.map(|volume| volume.replicas.clone()).unwrap_or_default();
        let through: Vec<StoreId> = replicas.into_iter().filter(|it| self.reaches(host, *it)).collect();
        if let Some(through) = self.rng.pick_any(&through).map(|store| self.index_of(HostId(store.0)))
            && leaves.is_none_or(|member| self.forwards_eviction(through, owner.volume, member.store))
        {
            self.propose(through, command);
        }
    }

    /// Simulates the resync of a random replica that is not in the in-sync set. Afterwards the owner acknowledges a
    /// write only once that replica has it too.
    fn resync(&mut self, host: usize, owner: &mut Owner) {
        let state = self.hosts[host].state.clone();
        let Some(volume) = state.volumes.get(&owner.volume).filter(|it| it.epoch == owner.epoch) else {
            return;
        };
        let is_member = |store: &StoreId| owner.isr.iter().any(|member| member.store == *store);
        let outside: Vec<StoreId> = volume.replicas.iter().filter(|it| !is_member(it)).copied().collect();
        let Some(next) = self.rng.pick_any(&outside).filter(|next| self.reaches(host, *next)) else { return };
        let known =
            self.hosts[self.index_of(HostId(next.0))].state.volumes.get(&owner.volume).map(|it| it.epoch);
        let store = self.disks.replicas.entry((owner.volume, next)).or_default();
        if known != Some(owner.epoch) || store.promised > owner.epoch {
            return;
        }
        store.promised = owner.epoch;
        let promise = self.disks.promises.entry((owner.volume, next)).or_default();
        *promise = (*promise).max(owner.epoch);
        self.copy(owner.volume, next, &owner.writes);
        // Mark all writes as flushed on the resynced replica, including those it already had, as a real resync does.
        self.disks.replicas.entry((owner.volume, next)).or_default().flushed = owner.writes.len();
        owner.joining = Some(IsrMember { store: next, incarnation: self.store_incarnation(next) });
    }
}

impl Owner {
    /// Returns whether all of the owner's writes are acknowledged.
    pub fn is_quiet(&self) -> bool {
        self.acknowledged == self.writes.len()
    }

    /// Returns whether no replica can still join the in-sync set through this owner.
    pub fn is_settled(&self) -> bool {
        self.joining.is_none()
    }
}

impl Disks {
    /// Records that a guest resumed from the saved memory in volume `memory`. Returns `false` if a guest already
    /// resumed from it.
    pub fn use_up(&mut self, memory: VolumeId) -> bool {
        self.used.insert(memory)
    }

    /// Returns the number of guests that resumed from saved memory.
    pub fn recalled(&self) -> usize {
        self.used.len()
    }

    fn acknowledge(&mut self, owner: &Owner, holders: &[IsrMember], flushed: bool) {
        let acknowledged = self.acknowledged.entry(owner.volume).or_default();
        for epoch in &owner.writes[acknowledged.len()..] {
            acknowledged.push(Acknowledged { epoch: *epoch, flushed: false, holders: holders.to_vec() });
        }
        if flushed {
            // A flush makes all previously acknowledged writes durable too.
            acknowledged.iter_mut().for_each(|write| write.flushed = true);
        }
    }

    /// Returns a disk of the VM whose number of replicas or of in-sync replicas differs from the wanted count. Used by
    /// the simulation's final checks.
    pub fn behind(state: &pool_state::PoolState, vm: VmId) -> Option<&Volume> {
        let disks = state.vms.get(&vm)?.running_spec().volumes();
        disks
            .filter_map(|disk| state.volumes.get(&disk))
            .find(|volume| [volume.isr.len(), volume.replicas.len()] != [volume.replicas_wanted as usize; 2])
    }
}
