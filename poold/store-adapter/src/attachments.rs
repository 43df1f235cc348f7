//! Pure functions of the pool state that answer a volume owner's attachment requests and proposals. The simulator also
//! compiles this file, so it must not depend on the rest of the daemon.

use pool_state::{
    Command, PoolState, Rejection,
    command::{IsrChange, VolumeCommand, VolumeStart},
    state::{SnapshotState, Volume},
};
use storage::{
    AttachRefused, Attachment, EpochStart, IsrMember, Origin, ProposalError, RelatedVolumes, Relative,
    ReplicaHistory, Tail, VolumeProposal, VolumeView,
};
use types::{Epoch, IsrVersion, Sequence, StoreId, VolumeId};

/// A volume owner's proposal, translated into a command for the pool's state machine.
pub struct Terms {
    pub volume: VolumeId,
    /// Epoch of the proposing owner.
    pub epoch: Epoch,
    /// Version of the in-sync set on which the owner based its proposal; `None` for a proposal that records the start
    /// of an epoch.
    pub isr_version: Option<IsrVersion>,
    pub command: Command,
}

impl Terms {
    /// Translates a volume owner's proposal into a pool command.
    pub fn of(proposal: VolumeProposal) -> Self {
        match proposal {
            VolumeProposal::RecordStart { volume, epoch, start } => {
                let start = VolumeStart { epoch, start_seq: start };
                Self {
                    volume,
                    epoch,
                    isr_version: None,
                    command: Command::Volume(VolumeCommand::RecordVolumeStart { volume, start }),
                }
            }
            VolumeProposal::RemoveFromIsr { volume, epoch, isr_version, store, incarnation } => {
                let change = IsrChange { volume, epoch, isr_version, store, incarnation };
                let command = Command::Volume(VolumeCommand::RemoveFromIsr(change));
                Self { volume, epoch, isr_version: Some(isr_version), command }
            }
            VolumeProposal::AddToIsr { volume, epoch, isr_version, store, incarnation } => {
                let change = IsrChange { volume, epoch, isr_version, store, incarnation };
                let command = Command::Volume(VolumeCommand::AddToIsr(change));
                Self { volume, epoch, isr_version: Some(isr_version), command }
            }
        }
    }
}

/// Decides whether a volume owner at `epoch` may attach to the volume's replica in the local store `me`.
pub fn attachment(
    state: &PoolState,
    me: StoreId,
    volume: VolumeId,
    epoch: Epoch,
) -> Result<Attachment, AttachRefused> {
    let volume = state.volumes.get(&volume).ok_or(AttachRefused::UnknownVolume)?;
    if volume.epoch > epoch {
        return Err(AttachRefused::StaleEpoch { current: volume.epoch });
    }
    if !volume.replicas.contains(&me) {
        return Err(AttachRefused::NotAReplica);
    }
    if state.awaits_inventory(volume.id) {
        let cause = state.why_unavailable(volume).unwrap_or_default();
        return Err(AttachRefused::Unavailable { cause });
    }
    match &volume.secret {
        Some(secret) if volume.epoch == epoch => {
            let history =
                kin(state, volume, me).map_or_else(|| history(volume, me), ReplicaHistory::LinkedClone);
            let (secret, size) = (secret.clone(), volume.size);
            let vm = volume.attached_to.and_then(|vm| state.vms.get(&vm));
            let is_read_once = vm.is_some_and(|vm| vm.memory_volume() == Some(volume.id));
            Ok(Attachment { epoch, secret, size, history, is_read_once })
        }
        _ => {
            let cause =
                format!("volume {} is at epoch {}, epoch {epoch} is not known", volume.name, volume.epoch);
            Err(AttachRefused::Unavailable { cause })
        }
    }
}

/// Returns the volumes in store `me` with which the linked clone `clone` can share data while it is resynced from
/// another replica. Returns `None` if `clone` is not such a volume.
fn kin(state: &PoolState, clone: &Volume, me: StoreId) -> Option<RelatedVolumes> {
    let has_source = state.serving_members(clone).any(|member| member.store != me);
    if clone.origin.is_none() || !has_source {
        return None;
    }
    let is_awaited = state.awaits_relative(clone, me);
    if clone.is_being_cloned() {
        // The in-sync replicas have yet to perform the clone operation. A replica outside the in-sync set must wait
        // until they have, or it would be resynced as an ordinary volume that shares no blocks.
        return (is_awaited && clone.isr_member(me).is_none())
            .then_some(RelatedVolumes { is_awaited, ..RelatedVolumes::default() });
    }
    let origin = state.origin_of(clone).and_then(|snapshot| {
        let at = snapshot.taken_at()?;
        // Find the epoch in which the clone was created, which starts at sequence 1. Skip the oldest history entry
        // unless it is epoch 1: after a pool recovery, it may claim sequence 1 although the clone has writes from
        // earlier epochs.
        let reliable =
            clone.epoch_history.iter().enumerate().filter(|(at, it)| *at > 0 || it.epoch == Epoch(1));
        let first = reliable.map(|(_, it)| it).rfind(|epoch| epoch.start_seq == Some(Sequence(1)));
        Some(Origin {
            volume: snapshot.volume,
            snapshot: snapshot.id,
            at: Tail { epoch: at.epoch, sequence: at.sequence },
            cloned_in: first.map(|first| first.epoch),
            oldest_epoch: clone.epoch_history.first()?.epoch,
        })
    });
    let relative = state.relative_at(clone, me).filter(|other| !state.is_behind(other, me)).map(|other| {
        let taken =
            state.snapshots_of(other.id).filter(|it| !matches!(it.state, SnapshotState::Taking { .. }));
        Relative { volume: other.id, newest_snapshot: taken.map(|snapshot| snapshot.id).max() }
    });
    Some(RelatedVolumes { origin, relative, is_awaited })
}

/// Returns what the replica in store `me` is expected to hold. It must have an earlier owner's data only if it is in
/// sync and an epoch start is recorded. This holds because an owner records the start only after every in-sync member
/// has accepted it, and a replica joins the in-sync set only after its resync.
fn history(volume: &Volume, me: StoreId) -> ReplicaHistory {
    if volume.chosen == Some(me) {
        let is_half_made = volume.chosen_half_made;
        return if is_half_made { ReplicaHistory::ChosenIncomplete } else { ReplicaHistory::Chosen };
    }
    let is_in_sync = volume.isr.iter().any(|member| member.store == me);
    if is_in_sync && volume.was_opened() { ReplicaHistory::Opened } else { ReplicaHistory::Blank }
}

/// Returns the volume's epoch and in-sync set after an owner's proposal was accepted. Fails if the volume has since got
/// a newer epoch or was deleted.
pub fn accepted(state: &PoolState, volume: VolumeId, epoch: Epoch) -> Result<VolumeView, ProposalError> {
    match state.volumes.get(&volume) {
        Some(volume) if volume.epoch == epoch => Ok(view(volume)),
        Some(volume) => Err(ProposalError::Fenced { current: volume.epoch }),
        None => Err(ProposalError::Refused { cause: format!("{volume} was deleted") }),
    }
}

/// Converts the pool's rejection of an owner's proposal into the error for that owner. `state` is the pool state that
/// rejected the proposal, or a later one.
pub fn refused(
    state: &PoolState,
    volume: VolumeId,
    epoch: Epoch,
    isr_version: Option<IsrVersion>,
    rejection: &Rejection,
) -> ProposalError {
    match state.volumes.get(&volume) {
        Some(volume) if volume.epoch > epoch => ProposalError::Fenced { current: volume.epoch },
        Some(volume) if isr_version.is_some_and(|seen| seen != volume.isr_version) => {
            ProposalError::Conflict { view: view(volume) }
        }
        Some(_) | None => ProposalError::Refused { cause: rejection.to_string() },
    }
}

fn view(volume: &Volume) -> VolumeView {
    let member = |member: &pool_state::state::IsrMember| IsrMember {
        store: member.store,
        incarnation: member.incarnation.clone(),
    };
    let start =
        |start: &pool_state::state::EpochStart| EpochStart { epoch: start.epoch, start: start.start_seq };
    VolumeView {
        epoch: volume.epoch,
        isr_version: volume.isr_version,
        isr: volume.isr.iter().map(member).collect(),
        epoch_history: volume.epoch_history.iter().map(start).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{AttachmentSecret, ByteCount, Incarnation, Sequence};

    const VOLUME: VolumeId = VolumeId(20);
    const ME: StoreId = StoreId(1);

    fn state(epoch: Epoch) -> PoolState {
        let mut state = PoolState::default();
        let isr = vec![pool_state::state::IsrMember { store: ME, incarnation: Incarnation("a".to_owned()) }];
        let volume = Volume {
            isr_version: IsrVersion(5),
            epoch,
            secret: Some(AttachmentSecret([7; 32])),
            ..Volume::unused(VOLUME, "data", ByteCount(1 << 20), vec![ME], 1, isr)
        };
        state.volumes.insert(VOLUME, volume);
        state
    }

    fn rejection() -> Rejection {
        PoolState::default().volume(VOLUME).map(|_| ()).unwrap_err()
    }

    #[test]
    fn only_the_present_epoch_may_attach() {
        let state = state(Epoch(4));
        let attached = attachment(&state, ME, VOLUME, Epoch(4)).unwrap();
        assert_eq!((attached.epoch, attached.size), (Epoch(4), ByteCount(1 << 20)));
        let stale = attachment(&state, ME, VOLUME, Epoch(3));
        assert!(matches!(stale, Err(AttachRefused::StaleEpoch { current: Epoch(4) })));
        let ahead = attachment(&state, ME, VOLUME, Epoch(5));
        assert!(matches!(ahead, Err(AttachRefused::Unavailable { .. })));
        let elsewhere = attachment(&state, StoreId(2), VOLUME, Epoch(4));
        assert!(matches!(elsewhere, Err(AttachRefused::NotAReplica)));
        let unknown = attachment(&state, ME, VolumeId(21), Epoch(4));
        assert!(matches!(unknown, Err(AttachRefused::UnknownVolume)));
    }

    #[test]
    fn the_memory_of_a_vm_is_read_once_and_its_disks_are_not() {
        use pool_state::state::{MemoryStage, Processor, StoredMemory, Vm};
        let is_read_once = |volume: VolumeId| {
            let (mut state, id) = (state(Epoch(4)), types::VmId(7));
            let memory = StoredMemory {
                volume,
                stage: MemoryStage::Kept,
                host: types::HostId(1),
                disks: Vec::new(),
                since_ms: 0,
                snapshot: None,
                processor: Processor::default(),
            };
            let vm = Vm::unused(id, "web", pool_state::spec::VmSpec::default());
            state.vms.insert(id, Vm { memory: Some(memory), ..vm });
            state.volumes.get_mut(&VOLUME).unwrap().attached_to = Some(id);
            attachment(&state, ME, VOLUME, Epoch(4)).unwrap().is_read_once
        };
        assert_eq!([is_read_once(VOLUME), is_read_once(VolumeId(21))], [true, false]);
    }

    #[test]
    fn nobody_attaches_while_it_is_not_known_which_copy_got_furthest() {
        let mut state = state(Epoch(4));
        state.inventory.volumes.insert(VOLUME, Vec::new());
        assert!(matches!(attachment(&state, ME, VOLUME, Epoch(4)), Err(AttachRefused::Unavailable { .. })));
    }

    #[test]
    fn a_replica_must_have_something_when_it_is_in_sync_and_the_volume_was_opened() {
        let started = pool_state::state::EpochStart { epoch: Epoch(3), start_seq: Some(Sequence(1)) };
        let present = pool_state::state::EpochStart { epoch: Epoch(4), start_seq: None };
        let history = |epochs: &[pool_state::state::EpochStart], isr: &[u64]| {
            let mut state = state(Epoch(4));
            let volume = state.volumes.get_mut(&VOLUME).unwrap();
            volume.epoch_history = epochs.to_vec();
            volume.isr.retain(|member| isr.contains(&member.store.0));
            attachment(&state, ME, VOLUME, Epoch(4)).unwrap().history
        };
        assert_eq!(history(&[started, present], &[ME.0]), ReplicaHistory::Opened);
        assert_eq!(history(&[present], &[ME.0]), ReplicaHistory::Blank, "nobody has opened it before");
        assert_eq!(history(&[started, present], &[]), ReplicaHistory::Blank, "it is new, or being copied");
    }

    #[test]
    fn what_an_operator_has_chosen_counts_as_half_made_only_if_he_took_it_for_that() {
        let history = |chosen_half_made| {
            let mut state = state(Epoch(4));
            let volume = state.volumes.get_mut(&VOLUME).unwrap();
            (volume.chosen, volume.chosen_half_made) = (Some(ME), chosen_half_made);
            attachment(&state, ME, VOLUME, Epoch(4)).unwrap().history
        };
        assert_eq!(history(false), ReplicaHistory::Chosen);
        assert_eq!(history(true), ReplicaHistory::ChosenIncomplete);
    }

    #[test]
    fn a_rejected_owner_learns_whether_it_is_fenced_or_only_late() {
        let state = state(Epoch(4));
        let refused = |epoch, seen| refused(&state, VOLUME, epoch, seen, &rejection());
        assert!(matches!(refused(Epoch(3), None), ProposalError::Fenced { current: Epoch(4) }));
        let late = refused(Epoch(4), Some(IsrVersion(4)));
        assert!(matches!(late, ProposalError::Conflict { view } if view.isr_version == IsrVersion(5)));
        assert!(matches!(refused(Epoch(4), Some(IsrVersion(5))), ProposalError::Refused { .. }));
    }

    #[test]
    fn an_accepted_proposal_of_a_past_owner_still_fences_it() {
        assert!(accepted(&state(Epoch(4)), VOLUME, Epoch(4)).is_ok());
        let moved_on = accepted(&state(Epoch(5)), VOLUME, Epoch(4));
        assert!(matches!(moved_on, Err(ProposalError::Fenced { current: Epoch(5) })));
    }
}
