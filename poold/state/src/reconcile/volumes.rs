//! Reconciliation of the work of volume owners on this host, which are VM processes or volume processes.

use super::{
    action::HostAction,
    observed::{ObservedScrub, ObservedScrubState},
};
use crate::{
    command::{Command, ScrubEnd, TransferEnd, VolumeCommand},
    state::{Key, PoolState, ScrubCursor, TransferKey, TransferPurpose, TransferSession, VmSnapshot, Volume},
};
use std::collections::BTreeSet;
use types::{HostId, ProcessKey, limits::BLOCK_BYTES};

/// Each record of a scrub's progress is a Raft entry. One is due after a sixteenth of the volume, within these bounds.
const SCRUB_STEP_BYTES: [u64; 2] = [4 << 20, 4 << 30];

/// Returns the volumes that a running process of this host has open.
fn owned_by(state: &PoolState, me: HostId) -> impl Iterator<Item = &Volume> {
    let serves = move |volume: &&Volume| match volume.owner.filter(|owner| owner.host == me) {
        None => false,
        Some(owner) => match owner.vm().and_then(|vm| state.vms.get(&vm)) {
            Some(vm) => vm.is_reported_running(),
            None => volume.service.as_ref().is_some_and(|service| service.serves_at(volume.epoch)),
        },
    };
    state.volumes_with(Key::Host(me)).filter(serves)
}

/// Returns the next operations that this host's volume owners must perform in order with their writes.
#[must_use]
pub fn reconcile_work(state: &PoolState, me: HostId) -> Vec<HostAction> {
    let pending = state.volumes_with_pending_snapshots();
    let busy = owned_by(state, me).filter(|it| it.rewriting.is_some() || pending.contains(&it.id));
    let work = busy.filter_map(|volume| {
        let work = state.work_for(volume)?;
        Some(HostAction::Work { volume: volume.id, epoch: volume.epoch, work })
    });
    work.collect()
}

/// Returns the VM snapshots that this host's VM processes must take.
#[must_use]
pub fn reconcile_vm_snapshots(state: &PoolState, me: HostId) -> Vec<HostAction> {
    let wanted = state.vm_snapshots_with(Key::Pending);
    let action = |snapshot: &VmSnapshot| {
        let vm = state.vms.get(&snapshot.vm).filter(|vm| vm.placement == Some(me))?;
        let is_due = state.vm_snapshot_due(vm).is_some_and(|due| due.id == snapshot.id);
        let process = ProcessKey::vm(vm.id, vm.process_epoch());
        (is_due && vm.is_reported_running())
            .then_some(HostAction::SnapshotVm { process, snapshot: snapshot.id })
    };
    wanted.filter_map(action).collect()
}

/// Returns the actions that start, cancel and report scrubs on this host.
#[must_use]
pub fn reconcile_scrubs(state: &PoolState, me: HostId, observed: &[ObservedScrub]) -> Vec<HostAction> {
    let action = |volume: &Volume| {
        let (id, epoch) = (volume.id, volume.epoch);
        let seen = observed.iter().find(|seen| seen.volume == id && seen.epoch == epoch);
        match (volume.scrub, seen) {
            (None, Some(ObservedScrub { state: ObservedScrubState::Running, .. })) => {
                Some(HostAction::EndScrub { volume: id, epoch })
            }
            (None, _) => None,
            (Some(scrub), Some(seen)) if seen.task == scrub.task => {
                let end = match &seen.state {
                    ObservedScrubState::Running => return scrub_progress(volume, seen),
                    ObservedScrubState::Done(counts) => ScrubEnd::Done(*counts),
                    ObservedScrubState::Failed { problem } => ScrubEnd::Failed { problem: problem.clone() },
                };
                let report = VolumeCommand::VolumeScrubbed { volume: id, epoch, task: scrub.task, end };
                Some(HostAction::Report(Command::Volume(report)))
            }
            (Some(scrub), _) => Some(HostAction::Scrub { volume: id, epoch, scrub }),
        }
    };
    owned_by(state, me).filter_map(action).collect()
}

fn scrub_progress(volume: &Volume, seen: &ObservedScrub) -> Option<HostAction> {
    let step = (volume.size.0 / 16).clamp(SCRUB_STEP_BYTES[0], SCRUB_STEP_BYTES[1]) / BLOCK_BYTES as u64;
    let has_advanced = |cursor: &ScrubCursor| {
        let recorded =
            volume.scrub_cursors.iter().find(|it| it.store == cursor.store).map_or(0, |it| it.checked);
        volume.replicas.contains(&cursor.store) && cursor.checked.saturating_sub(recorded) >= step
    };
    (seen.cursors.iter().any(has_advanced)).then(|| {
        let report = VolumeCommand::ScrubAdvanced {
            volume: volume.id,
            task: seen.task,
            cursors: seen.cursors.clone(),
        };
        HostAction::Report(report.into())
    })
}

/// Reports this host's import and export sessions as failed if they are not in `known`, which means that their client or
/// their daemon has gone. Snapshot copies are exempt, because they simply start again.
#[must_use]
pub fn reconcile_transfer_sessions(
    state: &PoolState,
    me: HostId,
    known: &BTreeSet<TransferKey>,
) -> Vec<HostAction> {
    let sessions =
        state.services_on(me).filter_map(|(volume, service)| Some((volume.id, service.transfer_session?)));
    let is_forgotten = |transfer_session: &TransferSession| match transfer_session.purpose {
        TransferPurpose::Copy { .. } => false,
        TransferPurpose::Import | TransferPurpose::Export | TransferPurpose::Update => {
            !known.contains(&transfer_session.key)
        }
    };
    let end = |(volume, transfer_session): (_, TransferSession)| {
        let end = TransferEnd::Failed {
            problem: "its client has disconnected, or its daemon was restarted".to_owned(),
        };
        HostAction::Report(Command::Volume(VolumeCommand::EndTransferSession {
            volume,
            key: transfer_session.key,
            end,
        }))
    };
    sessions.filter(|(_, transfer_session)| is_forgotten(transfer_session)).map(end).collect()
}
