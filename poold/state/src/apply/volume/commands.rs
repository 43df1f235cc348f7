//! Handler and audit action of each volume command.

use crate::{
    apply::{
        Applied, Change,
        audit::{Action, snapshot, volume},
    },
    command::{UnclaimedCommand, VolumeCommand},
    state::PoolState,
};
use types::VolumeId;

impl Change<'_> {
    pub(crate) fn dispatch_volume(&mut self, command: &VolumeCommand) -> Applied {
        if let Some(volume) = used_as_disk(self.state, command) {
            self.state.check_no_firmware(volume)?;
        }
        if let VolumeCommand::RevertVolume { snapshot }
        | VolumeCommand::CloneVolume { snapshot, .. }
        | VolumeCommand::CopySnapshot { snapshot, .. } = command
        {
            self.state.check_not_held(*snapshot)?;
        }
        match command {
            VolumeCommand::CreateVolume { name, size, replicas } => {
                self.create_volume(name, *size, *replicas)
            }
            VolumeCommand::DeleteVolume { volume } => self.delete_volume(*volume),
            VolumeCommand::TrashVolume { volume } => self.trash_volume(*volume),
            VolumeCommand::UntrashVolume { volume, name } => self.untrash_volume(*volume, name),
            VolumeCommand::PurgeVolume { volume } => self.purge_volume(*volume),
            VolumeCommand::RecordVolumeStart { volume, start } => self.record_volume_start(*volume, *start),
            VolumeCommand::RemoveFromIsr(change) => self.remove_from_isr(change),
            VolumeCommand::AddToIsr(change) => self.add_to_isr(change),
            VolumeCommand::ResizeImport { volume, key, size } => self.resize_import(*volume, *key, *size),
            VolumeCommand::ResizeVolume { volume, size } => self.resize_volume(*volume, *size),
            VolumeCommand::LimitVolume { volume, limits } => self.limit_volume(*volume, *limits),
            VolumeCommand::ServeVolume { volume, host, listen } => self.serve_volume(*volume, *host, listen),
            VolumeCommand::StopServingVolume { volume } => self.stop_serving_volume(*volume),
            VolumeCommand::VolumeServing { volume, epoch, uri } => self.volume_serving(*volume, *epoch, uri),
            VolumeCommand::VolumeServiceEnded { volume, epoch, end } => {
                self.volume_service_ended(*volume, *epoch, end)
            }
            VolumeCommand::ImportVolume { name, size, replicas, host, key } => {
                self.import_volume(name, *size, *replicas, (*host, *key))
            }
            VolumeCommand::ExportVolume { volume, host, key } => self.export_volume(*volume, *host, *key),
            VolumeCommand::EndTransferSession { volume, key, end } => {
                self.end_transfer_session_by_key(*volume, *key, end)
            }
            VolumeCommand::TakeSnapshot { volume, name } => self.snapshot_volume(*volume, name),
            VolumeCommand::DeleteSnapshot { snapshot } => self.delete_snapshot(*snapshot),
            VolumeCommand::RevertVolume { snapshot } => self.revert_volume(*snapshot),
            VolumeCommand::CloneVolume { snapshot, name } => self.clone_volume(*snapshot, name),
            VolumeCommand::CopySnapshot { snapshot, name, replicas } => {
                self.copy_snapshot(*snapshot, name, *replicas)
            }
            VolumeCommand::ScrubVolume { volume, replica, bytes_per_s } => {
                self.scrub_volume(*volume, *replica, *bytes_per_s)
            }
            VolumeCommand::ScrubAdvanced { volume, task, cursors } => {
                self.advance_scrub(*volume, *task, cursors)
            }
            VolumeCommand::VolumeScrubbed { volume, epoch, task, end } => {
                self.volume_scrubbed((*volume, *epoch), *task, end)
            }
            VolumeCommand::VolumeWorkDone { volume, epoch, work, at } => {
                self.volume_work_done((*volume, *epoch), *work, *at)
            }
            VolumeCommand::VolumeWorkFailed { volume, epoch, work, problem } => {
                self.volume_work_failed((*volume, *epoch), *work, problem)
            }
            VolumeCommand::PlaceReplica { volume, store, replaces } => {
                self.place_replica(*volume, *store, *replaces)
            }
            VolumeCommand::MoveReplica { volume, from, to } => self.move_replica(*volume, *from, *to),
            VolumeCommand::DropReplica { volume, store } => self.drop_replica(*volume, *store),
            VolumeCommand::WorkOnVolume { volume, host } => self.work_on_volume(*volume, *host),
            VolumeCommand::FinishVolumeWork { volume } => self.finish_volume_work(*volume),
            VolumeCommand::SetVolume(set) => self.set_volume(set),
            VolumeCommand::RaiseReplicas => self.raise_replicas(),
            VolumeCommand::RecoverVolume(choice) => self.recover_volume(choice),
            VolumeCommand::ReportInventory(report) => self.report_replicas(report),
            VolumeCommand::SkipInventoryReport { store } => self.stop_awaiting_report(*store),
            VolumeCommand::RecordDamage(report) => self.record_damage(report),
        }
    }
}

/// Returns the volume whose content or size an operator's command reads or changes.
fn used_as_disk(state: &PoolState, command: &VolumeCommand) -> Option<VolumeId> {
    match command {
        VolumeCommand::DeleteVolume { volume }
        | VolumeCommand::TrashVolume { volume }
        | VolumeCommand::ResizeVolume { volume, .. }
        | VolumeCommand::ServeVolume { volume, .. }
        | VolumeCommand::ExportVolume { volume, .. }
        | VolumeCommand::TakeSnapshot { volume, .. } => Some(*volume),
        VolumeCommand::RevertVolume { snapshot }
        | VolumeCommand::CloneVolume { snapshot, .. }
        | VolumeCommand::CopySnapshot { snapshot, .. } => {
            state.snapshots.get(snapshot).map(|snapshot| snapshot.volume)
        }
        _ => None,
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_volume(state: &PoolState, command: &VolumeCommand) -> Option<Action> {
    Some(match command {
        VolumeCommand::CreateVolume { name, .. } => ("volume.create", format!("volume {name}")),
        VolumeCommand::ResizeVolume { volume: id, .. } => ("volume.resize", volume(state, *id)),
        VolumeCommand::LimitVolume { volume: id, .. } => ("volume.set", volume(state, *id)),
        VolumeCommand::SetVolume(set) => ("volume.set", volume(state, set.volume)),
        VolumeCommand::RaiseReplicas => ("volume.raise-replicas", "volumes".to_owned()),
        VolumeCommand::UntrashVolume { volume: id, .. } => ("volume.untrash", volume(state, *id)),
        VolumeCommand::PurgeVolume { volume: id } => ("volume.purge", volume(state, *id)),
        VolumeCommand::DeleteVolume { volume: id } | VolumeCommand::TrashVolume { volume: id } => {
            ("volume.delete", volume(state, *id))
        }
        VolumeCommand::ImportVolume { name, .. } => ("volume.import", format!("volume {name}")),
        VolumeCommand::ExportVolume { volume: id, .. } => ("volume.export", volume(state, *id)),
        VolumeCommand::TakeSnapshot { volume: id, name } => {
            ("snapshot.create", format!("{}@{name}", volume(state, *id)))
        }
        VolumeCommand::DeleteSnapshot { snapshot: id } => ("snapshot.delete", snapshot(state, *id)),
        VolumeCommand::RevertVolume { snapshot: id } => ("volume.revert", snapshot(state, *id)),
        VolumeCommand::CloneVolume { name, .. } => ("volume.clone", format!("volume {name}")),
        VolumeCommand::CopySnapshot { name, .. } => ("volume.clone", format!("volume {name}")),
        VolumeCommand::ScrubVolume { volume: id, .. } => ("volume.scrub", volume(state, *id)),
        VolumeCommand::MoveReplica { volume: id, .. } => ("volume.move", volume(state, *id)),
        VolumeCommand::ServeVolume { volume: id, .. } => ("volume.nbd", volume(state, *id)),
        VolumeCommand::RecoverVolume(choice) => ("volume.recover", volume(state, choice.copy.volume)),
        VolumeCommand::StopServingVolume { volume: id } => ("volume.nbd-stop", volume(state, *id)),
        _ => return None,
    })
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_lost_found(state: &PoolState, command: &UnclaimedCommand) -> Option<Action> {
    Some(match command {
        UnclaimedCommand::RestoreVolume(restore) => {
            ("lost-found.restore", format!("volume {}", restore.name))
        }
        UnclaimedCommand::DeleteUnclaimed { volume, store } => {
            ("lost-found.delete", format!("{volume} at host {}", state.store_name(*store)))
        }
        _ => return None,
    })
}
