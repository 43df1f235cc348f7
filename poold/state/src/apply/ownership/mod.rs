//! Placements, epochs and fencing. A VM's placement and epoch, and the epoch, owner and secret of all its volumes,
//! change in one step and only in this module. No entry can therefore relocate a VM without fencing its old instance at
//! the replicas, which keeps a split brain from corrupting data. The exception is a migration's source that has closed
//! its volumes and passed them on.
//!
//! - `replicas`: which replicas of a volume are usable.

mod replicas;
#[cfg(test)]
mod tests;

use super::{Change, placement::search::check_no_witness};
use crate::replay::OldRule;
use crate::{
    command::LastSequence,
    rejection::Rejection,
    safety::Rule,
    state::{
        AttachmentSecret, EventKind, Holder, HostState, IsrMember, MemoryStage, StartCause, TaskState,
        VolumeHandover, VolumeOwner, VolumeService,
    },
};
use types::{Epoch, HostId, Sequence, VmId, VolumeId};

/// How a VM's new epoch starts.
pub(super) enum EpochStartKind<'a> {
    /// The guest boots. As after a power loss, only flushed writes are guaranteed to be on its disks.
    Cold(StartCause),
    /// The guest resumes from saved memory. All writes to its disks were flushed before it was suspended.
    Stored(StartCause),
    /// The guest continues after a live migration. Holds the sequence number of the source's last write to each disk.
    Live(&'a [LastSequence]),
    /// The source of a live migration has already given the guest to the target.
    HandedOver(VolumeHandover),
    /// The guest resumes on the source after a failed migration. No other process has used its disks since the
    /// handover.
    Reclaimed(&'a [LastSequence], Epoch),
}

impl Change<'_> {
    /// Places a VM on a host at the next epoch.
    pub(super) fn place(
        &mut self,
        id: VmId,
        host: HostId,
        beginning: &EpochStartKind<'_>,
    ) -> Result<Epoch, Rejection> {
        self.state.check_not_armed(id)?;
        if let EpochStartKind::Cold(_) = beginning {
            let problem = "the VM was restarted in the meantime".to_owned();
            self.drop_memory(id, TaskState::Failed { problem })?;
            for volume in self.discard_running_spec(id)? {
                self.raise_volume_epoch(volume, None, None)?;
            }
        }
        let turn_since_ms = match beginning {
            EpochStartKind::Cold(cause) | EpochStartKind::Stored(cause) => {
                self.start_order_since_ms(id, *cause)
            }
            EpochStartKind::Live(_) | EpochStartKind::HandedOver(_) | EpochStartKind::Reclaimed(..) => 0,
        };
        let vm = self.vm_mut(id)?;
        vm.turn_since_ms = turn_since_ms;
        vm.placement = Some(host);
        vm.reboot = None;
        vm.power_was_cut = false;
        vm.running_epoch = None;
        vm.short_of_space.clear();
        vm.home = vm.home.filter(|home| *home != host);
        vm.start_cause = match beginning {
            EpochStartKind::Cold(cause) | EpochStartKind::Stored(cause) => *cause,
            EpochStartKind::HandedOver(_) | EpochStartKind::Live(_) => StartCause::Migration,
            EpochStartKind::Reclaimed(..) => StartCause::Reclaim,
        };
        // A guest that still runs proves that no earlier target has used the epoch.
        if std::mem::take(&mut vm.next_epoch_is_used) && !vm.start_cause.is_live() {
            vm.epoch = vm.epoch.next();
        }
        vm.epoch = vm.epoch.next();
        vm.older_process = match beginning {
            EpochStartKind::Reclaimed(_, process) => Some(*process),
            EpochStartKind::Cold(_)
            | EpochStartKind::Stored(_)
            | EpochStartKind::HandedOver(_)
            | EpochStartKind::Live(_) => None,
        };
        if let (EpochStartKind::Stored(_), Some(memory)) = (beginning, &mut vm.memory) {
            memory.stage = MemoryStage::Loading;
        }
        let (epoch, volumes) = (vm.epoch, vm.open_volumes().collect::<Vec<_>>());
        if let EpochStartKind::Cold(_) = beginning {
            self.vm_mut(id)?.container.reset_for_boot();
            self.resolve_guest_cpu(id, host)?;
            self.resolve_machine_version(id)?;
        }
        self.record_libtpms(id, host)?;
        let owner = VolumeOwner { holder: Holder::Vm(id), host };
        for volume in volumes {
            self.transfer_volume(volume, owner, beginning)?;
        }
        let message = format!("placed on host {}", self.state.host_name(host));
        self.vm_event(EventKind::VmPlaced, id, message);
        Ok(epoch)
    }

    fn transfer_volume(
        &mut self,
        volume: VolumeId,
        owner: VolumeOwner,
        beginning: &EpochStartKind<'_>,
    ) -> Result<(), Rejection> {
        if let EpochStartKind::Cold(_) = beginning {
            self.give_up_unflushed_writes(volume)?;
        }
        if let EpochStartKind::Cold(StartCause::Operator) | EpochStartKind::Stored(StartCause::Operator) =
            beginning
        {
            self.state.check_available(self.state.volume(volume)?)?;
        }
        // Remove the process that serves only this volume, if any, because the VM's process becomes the volume's
        // owner.
        self.drop_service(volume)?;
        let start = match beginning {
            EpochStartKind::Cold(_) | EpochStartKind::Stored(_) => {
                self.settle_in_sync_set(volume)?;
                None
            }
            EpochStartKind::HandedOver(VolumeHandover::Continued) => {
                self.volume_mut(volume)?.owner = Some(owner);
                return Ok(());
            }
            EpochStartKind::HandedOver(VolumeHandover::Reopened) => None,
            EpochStartKind::Live(last) | EpochStartKind::Reclaimed(last, _) => {
                if matches!(beginning, EpochStartKind::Reclaimed(..)) {
                    self.exclude_lost_replicas(volume)?;
                }
                last.iter().find(|last| last.volume == volume).map(|last| last.sequence.next())
            }
        };
        self.raise_volume_epoch(volume, Some(owner), start)
    }

    /// Makes a running VM the owner of a volume at the volume's next epoch.
    pub(super) fn own_by_vm(&mut self, volume: VolumeId, id: VmId, host: HostId) -> Result<(), Rejection> {
        self.state.check_available(self.state.volume(volume)?)?;
        self.drop_service(volume)?;
        self.settle_in_sync_set(volume)?;
        self.raise_volume_epoch(volume, Some(VolumeOwner { holder: Holder::Vm(id), host }), None)
    }

    /// Discards the spec that a VM was running with, so that its configured spec applies from now on. Returns the
    /// volumes that the VM no longer opens; the disks among them are now free.
    pub(super) fn discard_running_spec(&mut self, id: VmId) -> Result<Vec<VolumeId>, Rejection> {
        let vm = self.vm_mut(id)?;
        vm.boot_memory = None;
        let Some(machine) = vm.booted.take() else { return Ok(Vec::new()) };
        let stay: Vec<VolumeId> = vm.spec.volumes().collect();
        let taken: Vec<VolumeId> = machine.volumes().filter(|volume| !stay.contains(volume)).collect();
        let firmware = vm.firmware_volume;
        for volume in taken.iter().filter(|volume| Some(**volume) != firmware) {
            self.volume_mut(*volume)?.attached_to = None;
        }
        Ok(taken)
    }

    /// Clears the placement of a VM whose process has ended.
    pub(super) fn release(&mut self, id: VmId) -> Result<(), Rejection> {
        self.state.check_not_armed(id)?;
        let vm = self.vm_mut(id)?;
        vm.placement = None;
        vm.reboot = None;
        vm.stop_within_s = None;
        vm.running_epoch = None;
        vm.short_of_space.clear();
        vm.reboots = 0;
        vm.home = None;
        for volume in vm.open_volumes().collect::<Vec<_>>() {
            let volume = self.volume_mut(volume)?;
            volume.owner = None;
            volume.secret = None;
        }
        if self.settle_memory(id)? {
            // The VM is suspended, so keep the configuration that it was running with; it needs that to resume.
            return Ok(());
        }
        self.discard_running_spec(id).map(drop)
    }

    /// Clears the placement of a VM whose process is unreachable, and fences that process by raising the epochs of the
    /// VM and its open volumes.
    pub(super) fn fence(&mut self, id: VmId) -> Result<(), Rejection> {
        self.fail_post_copy(id)?;
        let volumes: Vec<VolumeId> = self.state.vm(id)?.open_volumes().collect();
        self.release(id)?;
        let vm = self.vm_mut(id)?;
        vm.epoch = vm.epoch.next();
        for volume in volumes {
            // Skip volumes that no longer exist: the one that held the VM's saved memory may have been deleted.
            if self.state.volumes.contains(&volume) {
                self.raise_volume_epoch(volume, None, None)?;
            }
        }
        Ok(())
    }

    /// Makes a dedicated volume process the owner of a volume at the next epoch. Fails if the volume has no usable
    /// replica.
    pub(super) fn own_by_service(
        &mut self,
        id: VolumeId,
        service: VolumeService,
    ) -> Result<Epoch, Rejection> {
        check_no_witness(self.state.host(service.host)?)?;
        self.state.check_available(self.state.volume(id)?)?;
        self.own_by_service_unchecked(id, service)
    }

    /// Assigns a volume to a dedicated owner process, even if no replica is usable now. The process then recovers by
    /// itself when a replica returns.
    pub(super) fn own_by_service_unchecked(
        &mut self,
        id: VolumeId,
        service: VolumeService,
    ) -> Result<Epoch, Rejection> {
        self.settle_in_sync_set(id)?;
        let owner = VolumeOwner { holder: Holder::Service, host: service.host };
        self.raise_volume_epoch(id, Some(owner), None)?;
        let volume = self.volume_mut(id)?;
        volume.service = Some(service);
        Ok(volume.epoch)
    }

    /// Clears the owner of a volume whose dedicated process has ended.
    pub(super) fn release_service(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.volume_mut(id)?;
        volume.service = None;
        volume.owner = None;
        volume.secret = None;
        Ok(())
    }

    /// Clears the owner of a volume whose volume process is unreachable, and raises the volume's epoch to fence that
    /// process.
    pub(super) fn fence_service(&mut self, id: VolumeId) -> Result<(), Rejection> {
        self.release_service(id)?;
        self.raise_volume_epoch(id, None, None)
    }

    pub(super) fn raise_volume_epoch(
        &mut self,
        id: VolumeId,
        owner: Option<VolumeOwner>,
        start_seq: Option<Sequence>,
    ) -> Result<(), Rejection> {
        let seed = self.seed.0;
        let finds_disks = owner.is_some() && !self.state.replays(OldRule::OneDiskPerHost);
        let volume = self.volume_mut(id)?;
        volume.begin_epoch(volume.epoch.next(), start_seq);
        if start_seq.is_some() {
            // With its start sequence already known, the new owner may write at once. Replicas left out of the in-sync
            // set are therefore stale and can't be readmitted.
            volume.left_out.clear();
        }
        volume.secret = owner.map(|_| derive_secret(seed, id, volume.epoch));
        volume.owner = owner;
        volume.finds_disks = finds_disks;
        Ok(())
    }

    /// Determines a volume's in-sync set for a new owner, which needs only the writes that were flushed.
    fn settle_in_sync_set(&mut self, id: VolumeId) -> Result<(), Rejection> {
        if self.state.awaits_inventory(id) {
            // After a pool recovery, leave the in-sync set alone: it is decided once the replica inventory is complete,
            // and the owner waits until then.
            return Ok(());
        }
        self.readmit_left_out(id)?;
        self.readmit_after_power_loss(id)?;
        self.exclude_lost_replicas(id)
    }

    /// Lets a booting guest start from the replicas that have lost power, without waiting for one that is down. They
    /// have every flushed write, and no memory survives that could expect more. `tests/models/in_sync.pml` checks this.
    fn give_up_unflushed_writes(&mut self, id: VolumeId) -> Result<(), Rejection> {
        if !self.state.has_only_flushed_writes(self.state.volume(id)?) {
            return Ok(());
        }
        self.readmit_left_out(id)?;
        let flushed =
            |member: &IsrMember| member.after_power_loss(self.state.store(member.store)?.incarnation()?);
        let members = self.state.volume(id)?.isr.iter();
        let isr = members.map(|member| flushed(member).unwrap_or_else(|| member.clone())).collect();
        let volume = self.volume_mut(id)?;
        volume.isr = isr;
        volume.isr_version = volume.isr_version.next();
        let object = format!("volume {}", volume.name);
        let message = "all reachable replicas had lost power: its VM boots with every flushed write, and unflushed ones may be lost";
        self.event(EventKind::VolumeIsr, object, message.to_owned());
        Ok(())
    }

    /// Re-adds to the in-sync set the replicas that were excluded from an epoch that never started. This is safe
    /// because they missed no writes.
    fn readmit_left_out(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let members = self.state.admissible_members(self.state.volume(id)?);
        let volume = self.volume_mut(id)?;
        volume.left_out.clear();
        if members.len() > volume.isr.len() {
            volume.isr = members;
            volume.isr_version = volume.isr_version.next();
        }
        Ok(())
    }

    /// Restores the in-sync set after all its members have lost power.
    ///
    /// Each member has every flushed write, because it acknowledged the flush. Unflushed writes may be gone, which a
    /// booting guest expects after a power loss. If any member has not lost power, it has more data and the others stay
    /// out. A store that was recreated in the meantime has no data; if all were, the set is left unchanged and the
    /// volume can't be opened until an original store returns.
    fn readmit_after_power_loss(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        if self.state.is_blank(volume) {
            return self.admit_current_stores(id);
        }
        if volume.isr.iter().any(|member| self.state.is_current(member)) {
            return Ok(());
        }
        let proves = !self.state.replays(OldRule::UnprovedReplicas) && Rule::CopyKeepsItsStore.holds();
        let flushed = |member: &IsrMember| {
            let present = self.state.store(member.store)?.incarnation()?;
            let unproved = || IsrMember { store: member.store, incarnation: present.clone() };
            if proves { member.after_power_loss(present) } else { Some(unproved()) }
        };
        let isr: Vec<IsrMember> = volume.isr.iter().filter_map(flushed).collect();
        if isr.is_empty() {
            return Ok(());
        }
        let stays_out = |member: &&IsrMember| !isr.iter().any(|other| other.store == member.store);
        let out = volume.isr.iter().filter(stays_out).map(|member| self.state.store_name(member.store));
        let out: Vec<String> = out.collect();
        let object = format!("volume {}", volume.name);
        let volume = self.volume_mut(id)?;
        volume.isr = isr;
        volume.isr_version = volume.isr_version.next();
        let mut message =
            "every in-sync replica had lost power; their flushed content is in sync again".to_owned();
        if !out.is_empty() {
            message += &format!(", without host {}, whose block store is another one", out.join(", "));
        }
        self.event(EventKind::VolumeIsr, object, message);
        Ok(())
    }

    /// Updates the in-sync set of a never-written volume to its stores' current incarnations. With no data to lose,
    /// even a recreated store is in sync.
    fn admit_current_stores(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let present = |member: &IsrMember| {
            let incarnation = self.state.store(member.store)?.incarnation()?.clone();
            Some(IsrMember { store: member.store, incarnation })
        };
        let volume = self.state.volume(id)?;
        let isr: Vec<IsrMember> = volume.isr.iter().filter_map(present).collect();
        if !isr.is_empty() && isr != volume.isr {
            let volume = self.volume_mut(id)?;
            volume.isr = isr;
            volume.isr_version = volume.isr_version.next();
        }
        Ok(())
    }

    /// Removes the replicas on down hosts or failed disks from the in-sync set, so that a new owner doesn't wait for
    /// them when it activates the volume. The remaining replicas have every acknowledged write. The old owner still
    /// uses the larger set, but is fenced by the epoch that this same log entry raises.
    fn exclude_lost_replicas(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        let store_of = |member: &IsrMember| self.state.store(member.store);
        let is_lost = |member: &IsrMember| {
            store_of(member).is_some_and(|it| it.host.state == HostState::Lost || it.problem().is_some())
        };
        let serves = |member: &IsrMember| {
            store_of(member).is_some_and(|it| it.is_up()) && self.state.is_current(member)
        };
        let (lost, stay): (Vec<IsrMember>, Vec<IsrMember>) =
            volume.isr.iter().cloned().partition(|member| is_lost(member));
        if lost.is_empty() || !stay.iter().any(serves) {
            return Ok(());
        }
        let object = format!("volume {}", volume.name);
        let names: Vec<String> = lost.iter().map(|member| self.state.store_name(member.store)).collect();
        // Remember the excluded replicas so that they can be readmitted. The remaining in-sync replicas are not known
        // to still hold the data until one of them has accepted the new owner.
        let may_return = !self.state.replays(OldRule::UnprovedReplicas);
        let volume = self.volume_mut(id)?;
        volume.left_out = if may_return { lost } else { Vec::new() };
        volume.isr = stay;
        volume.isr_version = volume.isr_version.next();
        let message = format!("lost host {} left the in-sync set", names.join(", "));
        self.event(EventKind::VolumeIsr, object, message);
        Ok(())
    }
}

/// Derives the secret with which a volume's owner authenticates to the replicas in one epoch. Secrets never repeat,
/// because each epoch of a volume is issued only once.
fn derive_secret(seed: [u8; 32], volume: VolumeId, epoch: Epoch) -> AttachmentSecret {
    let mut hasher = blake3::Hasher::new_keyed(&seed);
    hasher.update(b"attachment of a volume");
    hasher.update(&volume.0.to_le_bytes());
    hasher.update(&epoch.0.to_le_bytes());
    AttachmentSecret(*hasher.finalize().as_bytes())
}
