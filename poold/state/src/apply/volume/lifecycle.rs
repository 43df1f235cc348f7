//! Applies volume creation and deletion, and changes to the in-sync set by compare-and-swap on (epoch, version).
//! Changes to a volume's settings are in a separate module.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name, check_object_limit, check_range},
    command::{IsrChange, VolumeStart},
    limits::{REPLICAS_MAX, VOLUMES_MAX},
    outcome::Outcome,
    rejection::{Field, ObjectKind, Rejection, check_setting},
    safety::Rule,
    state::{EpochStart, EventKind, IsrMember, PoolState, Store, TaskState, Volume},
};
use std::collections::BTreeSet;
use types::{ByteCount, HostId, StoreId, VolumeId, limits::BLOCK_BYTES, settings::VolumeSetting};

impl PoolState {
    /// Returns the number of hosts that have a store matching `fits`.
    pub(crate) fn hosts_with(&self, fits: impl Fn(&Store<'_>) -> bool) -> usize {
        let fitting = self.stores().filter(|store| fits(store));
        fitting.map(|store| store.host.id).collect::<BTreeSet<_>>().len()
    }

    /// Returns whether hosts that are drained or down count towards the number of replicas that a volume may want.
    pub(crate) fn counts_absent_hosts(&self) -> bool {
        !self.replays(OldRule::OnlyPresentHostsCount) && Rule::WantedReplicasCountAbsentHosts.holds()
    }

    /// Returns the replica count for a new volume: the requested count, or else the default.
    pub(crate) fn replicas_of_new(&self, asked: Option<u32>) -> Result<u32, Rejection> {
        let Some(wanted) = asked else {
            if self.counts_absent_hosts() {
                return Ok(self.default_replicas());
            }
            let may = self.hosts_with(|store| store.may_have_replicas());
            let may = u32::try_from(may).unwrap_or(REPLICAS_MAX);
            return Ok(may.clamp(1, self.settings.replicas_default.max(1)));
        };
        check_setting(Field::Replicas, wanted.into(), VolumeSetting::Replicas.range())?;
        Ok(wanted)
    }

    /// Returns the hosts that own the given stores.
    pub(crate) fn hosts_of(&self, stores: &[StoreId]) -> BTreeSet<HostId> {
        stores.iter().map(|store| self.host_of_store(*store)).collect()
    }
}

impl Change<'_> {
    pub(crate) fn create_volume(&mut self, name: &str, size: ByteCount, replicas: Option<u32>) -> Applied {
        let outcome = self.create_volume_avoiding((name, size), replicas, &BTreeSet::new())?;
        if replicas.is_some() {
            self.mark_replicas_explicit(VolumeId(self.index))?;
        }
        Ok(outcome)
    }

    /// Creates a volume, placing replicas on the stores in `avoid` and their hosts only as a last resort.
    pub(crate) fn create_volume_avoiding(
        &mut self,
        (name, size): (&str, ByteCount),
        replicas: Option<u32>,
        avoid: &BTreeSet<StoreId>,
    ) -> Applied {
        check_name(
            ObjectKind::Volume,
            name,
            self.state.volumes_named(name).map(|volume| volume.name.as_str()),
        )?;
        check_object_limit(ObjectKind::Volume, self.state.volumes.len(), VOLUMES_MAX)?;
        check_size(size)?;
        let mut candidates = self.state.replica_stores();
        let hosts: BTreeSet<HostId> = avoid.iter().map(|store| self.state.host_of_store(*store)).collect();
        candidates
            .sort_by_key(|store| (hosts.contains(&self.state.host_of_store(*store)), avoid.contains(store)));
        let can = self.state.hosts_of(&candidates).len();
        let may = self.state.hosts_with(|store| store.may_have_replicas());
        let replicas_wanted = self.state.replicas_of_new(replicas)?;
        let wanted = replicas_wanted as usize;
        let counts_absent = self.state.counts_absent_hosts() && may > 0;
        let possible = if counts_absent { self.state.replica_hosts().count() } else { can };
        // If some hosts are unavailable, create the volume with fewer replicas; the planner adds the missing ones when
        // those hosts return. Lack of disk space is still an error.
        let initial = if counts_absent && wanted <= possible { wanted.min(may) } else { wanted };
        if can < initial && may >= initial {
            return Err(self.state.no_space(initial as u64, can as u64));
        }
        if can < initial {
            return Err(Rejection::NotEnoughHosts { wanted: initial as u64, up: possible as u64 });
        }
        let mut stores: Vec<StoreId> = Vec::new();
        while stores.len() < initial
            && let Some(next) = self.state.next_replica(size, &candidates, &stores)
        {
            stores.push(next);
        }
        stores.sort_unstable();
        let isr: Vec<IsrMember> = stores
            .iter()
            .filter_map(|&store| {
                let incarnation = self.state.store(store)?.incarnation()?.clone();
                Some(IsrMember { store, incarnation })
            })
            .collect();
        let id = VolumeId(self.index);
        let volume = Volume {
            scrub_from_ms: self.time_ms,
            created_ms: self.creation_ms(),
            ..Volume::unused(id, name, size, stores, replicas_wanted, isr)
        };
        let message = match wanted - initial {
            0 if initial == 1 => {
                format!("created, {size} on 1 host")
            }
            0 => format!("created, {size} on {initial} hosts"),
            _ => format!(
                "created, {size}, with {initial} of {replicas_wanted} replicas while hosts are unavailable"
            ),
        };
        self.state.volumes.insert(id, volume);
        self.event(EventKind::VolumeCreated, format!("volume {name}"), message);
        Ok(Outcome::Volume(id))
    }

    pub(crate) fn delete_volume(&mut self, id: VolumeId) -> Applied {
        let volume = self.state.volume(id)?;
        let name = volume.name.clone();
        if let Some(vm) = volume.attached_to {
            let vm = self.state.vm(vm)?.name.clone();
            return Err(Rejection::VolumeInUse { volume: name, vm });
        }
        self.check_not_template_disk(id)?;
        self.state.check_no_memory(id)?;
        self.check_not_served(id)?;
        self.check_no_snapshots(id)?;
        self.abort_rewrite(id, "the volume was deleted")?;
        self.end_scrub(id, TaskState::Cancelled)?;
        self.drop_service(id)?;
        self.forget_volume(id);
        self.event(EventKind::VolumeDeleted, format!("volume {name}"), "deleted".into());
        Ok(Outcome::Volume(id))
    }

    pub(crate) fn record_volume_start(&mut self, id: VolumeId, start: VolumeStart) -> Applied {
        check_range(Field::StartSequence, start.start_seq.0, 1, u64::MAX)?;
        let volume = self.state.volume(id)?;
        if volume.epoch != start.epoch || volume.owner.is_none() {
            return Err(stale(volume));
        }
        let taken = || Rejection::StartAlreadyRecorded { volume: volume.name.clone(), epoch: start.epoch };
        match volume.epoch_history.last() {
            Some(EpochStart { start_seq: Some(known), .. }) if *known == start.start_seq => {
                return Ok(Outcome::Volume(id));
            }
            Some(EpochStart { start_seq: Some(_), .. }) => return Err(taken()),
            Some(EpochStart { start_seq: None, .. }) | None => {}
        }
        let volume = self.volume_mut(id)?;
        // The epoch has started, so the replicas excluded from it will miss writes and can't simply rejoin the in-sync
        // set.
        volume.left_out.clear();
        (volume.chosen, volume.chosen_half_made) = (None, false);
        volume.epoch_history.pop();
        volume.epoch_history.push(start.into());
        Ok(Outcome::Volume(id))
    }

    pub(crate) fn remove_from_isr(&mut self, change: &IsrChange) -> Applied {
        let volume = self.checked_volume(change)?;
        let leaving = IsrMember { store: change.store, incarnation: change.incarnation.clone() };
        if !volume.isr.contains(&leaving) {
            // A host uses the special `gone` incarnation to report a replica missing from its own store. Volume owners
            // never send it.
            let denies = leaving == IsrMember::gone(change.store)
                && self.principal == self.state.host_of_store(change.store).to_string();
            let is_member = volume.isr_member(change.store).is_some();
            if denies && is_member && !self.state.replays(OldRule::UnprovedReplicas) {
                return self.record_lost_replica(change);
            }
            if denies && !is_member && !self.state.replays(OldRule::IgnoredUnclaimedData) {
                return self.toggle_unclaimed_data(change);
            }
            let host = self.state.store_name(change.store);
            return Err(Rejection::NotInIsr { volume: volume.name.clone(), host });
        }
        // Refuse unless another in-sync member remains that has not lost power. A member that has lost power may lack
        // writes that the leaving member holds.
        if !volume.isr.iter().any(|member| *member != leaving && self.state.is_current(member)) {
            return Err(Rejection::IsrWouldBeEmpty { volume: volume.name.clone() });
        }
        let volume = self.volume_mut(change.volume)?;
        volume.isr.retain(|member| *member != leaving);
        self.isr_changed(change, "left the in-sync set")
    }

    /// Handles a host's report that its store no longer holds its replica of a volume.
    fn record_lost_replica(&mut self, change: &IsrChange) -> Applied {
        let volume = self.volume_mut(change.volume)?;
        // Remove the lost replica from the in-sync set. Any remaining member has at least the flushed writes, and no
        // later writes exist any more.
        volume.isr.retain(|member| member.store != change.store);
        if volume.isr.is_empty() {
            volume.isr = std::mem::take(&mut volume.left_out);
        }
        if volume.isr.is_empty() {
            // If the in-sync set would be empty, keep a placeholder member that shows which store lost the replica.
            volume.isr.push(IsrMember::gone(change.store));
        }
        self.isr_changed(change, "has lost its replica")
    }

    /// Handles a host's report that its store holds unclaimed data of the volume. The store then gets no replica, which
    /// would overwrite that data. A report for data that is already recorded means that the data is gone, because the
    /// disk belonged to another host. Each report carries the in-sync set's version, so a duplicate can't clear the
    /// record by mistake.
    fn toggle_unclaimed_data(&mut self, change: &IsrChange) -> Applied {
        let volume = self.volume_mut(change.volume)?;
        if volume.unclaimed_at.contains(&change.store) {
            volume.unclaimed_at.retain(|store| *store != change.store);
            return self.isr_changed(change, "no longer stores unclaimed data of it");
        }
        volume.unclaimed_at.push(change.store);
        volume.unclaimed_at.sort_unstable();
        volume.drop_replica(change.store);
        let message = "stores unclaimed data of it";
        self.isr_changed(change, message)
    }

    pub(crate) fn add_to_isr(&mut self, change: &IsrChange) -> Applied {
        let volume = self.checked_volume(change)?;
        if !volume.replicas.contains(&change.store) {
            let host = self.state.store_name(change.store);
            return Err(Rejection::NotAReplica { volume: volume.name.clone(), host });
        }
        let entering = IsrMember { store: change.store, incarnation: change.incarnation.clone() };
        if !self.state.is_current(&entering) {
            return Err(Rejection::StaleIncarnation { host: self.state.store_name(change.store) });
        }
        if volume.isr.contains(&entering) {
            return Ok(Outcome::Isr(volume.isr_version));
        }
        let volume = self.volume_mut(change.volume)?;
        volume.isr.retain(|member| member.store != change.store);
        volume.left_out.retain(|member| member.store != change.store);
        volume.isr.push(entering);
        volume.isr.sort_unstable_by_key(|member| member.store);
        self.isr_changed(change, "entered the in-sync set")
    }

    /// Returns the volume that `change` applies to, or a rejection if its epoch or in-sync set version has changed
    /// since the proposal.
    fn checked_volume(&self, change: &IsrChange) -> Result<&Volume, Rejection> {
        let volume = self.state.volume(change.volume)?;
        if (volume.epoch, volume.isr_version) == (change.epoch, change.isr_version) {
            Ok(volume)
        } else {
            Err(stale(volume))
        }
    }

    fn isr_changed(&mut self, change: &IsrChange, what: &str) -> Applied {
        let volume = self.volume_mut(change.volume)?;
        volume.isr_version = volume.isr_version.next();
        let (version, object) = (volume.isr_version, format!("volume {}", volume.name));
        let message = format!("host {} {what}", self.state.store_name(change.store));
        self.event(EventKind::VolumeIsr, object, message);
        Ok(Outcome::Isr(version))
    }
}

pub(crate) fn check_size(size: ByteCount) -> Result<(), Rejection> {
    check_setting(Field::VolumeSize, size.0, VolumeSetting::Size.range())?;
    if size.0.is_multiple_of(BLOCK_BYTES as u64) {
        return Ok(());
    }
    Err(Rejection::NotAligned { field: Field::VolumeSize, value: size.0 })
}

pub(crate) fn stale(volume: &Volume) -> Rejection {
    Rejection::StaleVolume {
        volume: volume.name.clone(),
        epoch: volume.epoch,
        isr_version: volume.isr_version,
    }
}
