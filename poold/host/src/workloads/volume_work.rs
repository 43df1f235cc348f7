//! Reconciler actions that a volume's owner carries out besides serving I/O: snapshots, scrubs and copies.

use super::{error::ActionError, execute::Executor};
use crate::{
    supervisor::{Machine, MachineError, ProcessKey, StopMode, Subject},
    transfers::VolumeTransfers,
};
use pool_state::{
    Command, PoolState,
    command::{ScrubEnd, TakenDisk, TransferEnd, VmCommand, VmSnapshotTaken, VolumeCommand},
    state::{GuestFiles, Position, Scrub, ScrubCursor, TransferSession, VmSnapshotDisk, VolumeWork},
};
use proto::{
    Epoch, Sequence, SnapshotId, VmSnapshotId, VolumeId,
    v1::{
        DiskSnapshot, SnapshotDisksRequest, VolumeCloneOf, VolumeOperateRequest, VolumePosition,
        VolumeScrubRequest, volume_operate_request::Op, volume_operated::Outcome,
    },
};
use tonic::{Code, Status};

impl Executor {
    /// Returns the process on this host that owns the given volume at the given epoch.
    fn owner_of(
        &self,
        state: &PoolState,
        (volume, epoch): (VolumeId, Epoch),
    ) -> Result<(ProcessKey, Machine), ActionError> {
        let key = state.owner_process(volume, epoch).unwrap_or(ProcessKey::volume(volume, epoch));
        Ok((key, self.machine(key)?))
    }

    fn transfers(&self) -> VolumeTransfers {
        VolumeTransfers { context: self.context.clone(), supervisor: self.supervisor.clone() }
    }

    /// Proposes `command`, which reports the result of this host's work, to the pool. Before reporting a completed
    /// scrub, records the blocks that the scrub could not repair.
    pub(super) async fn report(&self, command: &Command) -> Result<(), ActionError> {
        if let Command::Volume(VolumeCommand::VolumeScrubbed {
            volume,
            epoch,
            task,
            end: ScrubEnd::Done(_),
        }) = command
        {
            self.transfers().check_damage((*volume, *epoch), Some(*task)).await;
        }
        Ok(self.context.try_report(command.clone()).await?)
    }

    /// Records the damaged blocks that a volume's process knows of, before the process is stopped.
    pub(super) async fn before_stop(&self, process: ProcessKey, mode: StopMode) {
        if let (Subject::Volume(volume), StopMode::Shutdown | StopMode::PowerOff) = (process.subject, mode) {
            self.transfers().check_damage((volume, process.epoch), None).await;
        }
    }

    /// Fills a full clone from its snapshot. A permanent error ends the transfer session as failed.
    pub(super) async fn copy_snapshot(
        &self,
        (volume, epoch): (VolumeId, Epoch),
        transfer_session: TransferSession,
    ) -> Result<(), ActionError> {
        let end = match self.transfers().copy_snapshot((volume, epoch), transfer_session).await {
            Ok(()) => TransferEnd::Done,
            Err(status) if is_final(&status) => TransferEnd::Failed { problem: status.message().to_owned() },
            Err(status) => return Err(ActionError::Copy { volume, cause: status.message().to_owned() }),
        };
        let report = VolumeCommand::EndTransferSession { volume, key: transfer_session.key, end };
        Ok(self.context.try_report(Command::Volume(report)).await?)
    }

    /// Asks the owner to start or continue a scrub, or to cancel the running one if `scrub` is `None`.
    pub(super) async fn scrub(
        &self,
        state: &PoolState,
        (volume, epoch): (VolumeId, Epoch),
        scrub: Option<&Scrub>,
    ) -> Result<(), ActionError> {
        let (key, machine) = self.owner_of(state, (volume, epoch))?;
        let none = VolumeScrubRequest { volume_id: volume.0, ..VolumeScrubRequest::default() };
        let record = state.volume(volume)?;
        let cursors = record.scrub_cursors.iter().filter(|cursor| record.replicas.contains(&cursor.store));
        let resume = cursors.map(|&ScrubCursor { store, next_block, checked, repaired }| {
            proto::v1::ScrubCursor { store_id: store.0, next_block, checked, repaired }
        });
        let request = scrub.map_or(none, |scrub| VolumeScrubRequest {
            volume_id: volume.0,
            task_id: scrub.task.0,
            host_id: scrub.replica.map_or(0, |host| host.0),
            bytes_per_s_max: scrub.bytes_per_s.unwrap_or(0),
            resume: resume.collect(),
        });
        machine.volume_scrub(request).await?;
        self.supervisor.poke(key);
        Ok(())
    }

    /// Asks the owner to run the volume's next snapshot, revert or clone operation. A permanent refusal is reported as
    /// a failure.
    pub(super) async fn work(
        &self,
        state: &PoolState,
        (volume, epoch): (VolumeId, Epoch),
        work: VolumeWork,
    ) -> Result<(), ActionError> {
        let (key, machine) = self.owner_of(state, (volume, epoch))?;
        let op = match work {
            VolumeWork::Snapshot { snapshot } => Op::TakeSnapshotId(snapshot.0),
            VolumeWork::DeleteSnapshot { snapshot } => Op::DeleteSnapshotId(snapshot.0),
            VolumeWork::Revert { snapshot } => Op::RevertSnapshotId(snapshot.0),
            VolumeWork::Clone { origin, snapshot, at } => Op::Clone(VolumeCloneOf {
                origin_volume_id: origin.0,
                snapshot_id: snapshot.0,
                at: Some(VolumePosition { epoch: at.epoch.0, sequence: at.sequence.0 }),
            }),
        };
        let request = VolumeOperateRequest { volume_id: volume.0, op: Some(op) };
        let report = match machine.volume_operate(request).await?.outcome {
            Some(Outcome::At(at)) => {
                let at = Position { epoch: Epoch(at.epoch), sequence: Sequence(at.sequence) };
                if !state.suspect_blocks(state.volume(volume)?).is_empty() {
                    self.transfers().check_damage((volume, epoch), None).await;
                }
                VolumeCommand::VolumeWorkDone { volume, epoch, work, at }
            }
            Some(Outcome::Refused(problem)) => {
                VolumeCommand::VolumeWorkFailed { volume, epoch, work, problem }
            }
            None => {
                let cause = "the reply contains no outcome".into();
                return Err(MachineError::Failed { key, call: "VolumeOperate", cause }.into());
            }
        };
        Ok(self.context.try_report(Command::Volume(report)).await?)
    }
}

impl Executor {
    /// Asks a VM's process to snapshot all its disks. The call is idempotent; a failure is reported, and the pool then
    /// requests new snapshots.
    pub(super) async fn snapshot_vm(
        &self,
        state: &PoolState,
        key: ProcessKey,
        id: VmSnapshotId,
    ) -> Result<(), ActionError> {
        let snapshot = state.vm_snapshot(id)?;
        let vm = state.vm(snapshot.vm)?;
        let (epoch, is_windows) =
            (vm.epoch, vm.running_spec().pc.as_ref().is_some_and(|pc| pc.os == proto::pc::GuestOs::Windows));
        let disk = |disk: &VmSnapshotDisk| {
            let snapshot_id = disk.snapshot?.0;
            Some(DiskSnapshot { volume_id: disk.volume.0, snapshot_id, at: None })
        };
        let request = SnapshotDisksRequest {
            disks: snapshot.disks.iter().filter_map(disk).collect(),
            freeze: snapshot.guest == GuestFiles::ToFreeze,
        };
        let answer = self.machine(key)?.snapshot_disks(request, is_windows).await?;
        let taken = |disk: DiskSnapshot| {
            let at = disk.at?;
            let at = Position { epoch: Epoch(at.epoch), sequence: Sequence(at.sequence) };
            Some(TakenDisk { snapshot: SnapshotId(disk.snapshot_id), at })
        };
        let report = VmSnapshotTaken {
            snapshot: id,
            epoch,
            disks: answer.disks.into_iter().filter_map(taken).collect(),
            was_frozen: answer.was_frozen,
            problem: if answer.refused.is_empty() { answer.not_frozen } else { answer.refused },
        };
        Ok(self.context.try_report(Command::Vm(VmCommand::VmSnapshotTaken(report))).await?)
    }
}

/// Returns whether an error from copying a snapshot is permanent, so that a retry would fail too.
fn is_final(status: &Status) -> bool {
    matches!(status.code(), Code::ResourceExhausted | Code::NotFound | Code::InvalidArgument | Code::DataLoss)
}
