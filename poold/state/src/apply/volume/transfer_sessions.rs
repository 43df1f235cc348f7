//! Transfer sessions: a host's daemon fills or reads a volume for an import, an export or a full copy.
//!
//! The daemon does its I/O through the volume's own process, so the volume is owned and fenced like any other. A
//! session ends when the daemon reports its end, when the volume's process or host fails, or at its deadline. A volume
//! whose import failed is deleted.

use crate::{
    apply::{Applied, Change, placement::search::check_up, truncate_text},
    command::{CreateVm, ImportedDisk, TransferEnd},
    limits::PLANNED_WORK_MS,
    outcome::Outcome,
    rejection::{Rejection, VolumeRejection},
    spec::{DiskSpec, VmSpec},
    state::{
        EventKind, PoolState, ServiceWanted, TaskKind, TaskState, TransferKey, TransferPurpose,
        TransferSession, VolumeService,
    },
};
use std::collections::BTreeSet;
use types::{ByteCount, HostId, SnapshotId, StoreId, VolumeId};

/// Whether a volume still exists after its transfer session has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VolumeAfterTransfer {
    Exists,
    /// The volume was deleted because the import or copy that was filling it failed.
    Deleted,
}

impl PoolState {
    /// Returns the volume's transfer session if it has this key.
    pub(crate) fn transfer_session(
        &self,
        id: VolumeId,
        key: TransferKey,
    ) -> Result<TransferSession, Rejection> {
        let volume = self.volume(id)?;
        let session = volume.service.as_ref().and_then(|it| it.transfer_session).filter(|it| it.key == key);
        session.ok_or_else(|| VolumeRejection::TransferSessionEnded { volume: volume.name.clone() }.into())
    }

    /// Picks the host whose daemon fills a volume: the least busy reachable host with an in-sync replica, other than
    /// `lost`.
    fn host_for_copy(&self, id: VolumeId, lost: Option<HostId>) -> Option<HostId> {
        let volume = self.volumes.get(&id)?;
        let serving = self.serving_members(volume).map(|member| self.host_of_store(member.store));
        serving
            .filter(|host| Some(*host) != lost)
            .min_by_key(|host| (self.background_services_on(*host), *host))
    }
}

impl Change<'_> {
    pub(crate) fn import_volume(
        &mut self,
        name: &str,
        size: ByteCount,
        replicas: Option<u32>,
        (host, key): (HostId, TransferKey),
    ) -> Applied {
        check_up(self.state.host(host)?)?;
        let outcome = self.create_volume(name, size, replicas)?;
        let Outcome::Volume(id) = outcome else { return Ok(outcome) };
        let task = self.create_volume_task(TaskKind::VolumeImport { volume: id }, id, host, PLANNED_WORK_MS);
        self.begin_transfer_session(
            id,
            host,
            TransferSession { task, purpose: TransferPurpose::Import, key },
        )?;
        Ok(outcome)
    }

    /// Sets the size of a volume that is imported from a stream. Its daemon has written nothing beyond that size.
    pub(crate) fn resize_import(&mut self, id: VolumeId, key: TransferKey, size: ByteCount) -> Applied {
        super::lifecycle::check_size(size)?;
        self.state.transfer_session(id, key)?;
        self.volume_mut(id)?.size = size;
        Ok(Outcome::Volume(id))
    }

    /// Completes the disk imports and creates the VM in one Raft log entry. If the client or daemon fails, either the
    /// VM exists with all its disks, or the disks are deleted as after any failed import.
    pub(crate) fn import_vm(&mut self, create: &CreateVm, disks: &[ImportedDisk]) -> Applied {
        for disk in disks {
            self.end_transfer_session_by_key(disk.volume, disk.key, &TransferEnd::Done)?;
        }
        self.mark_own_disks(disks.iter().map(|disk| disk.volume))?;
        let volumes = disks.iter().map(|disk| disk.volume);
        let imported = volumes.filter(|it| Some(*it) != create.spec.firmware_volume()).map(DiskSpec::from);
        let disks = imported.chain(create.spec.disks.iter().copied()).collect();
        self.create_vm(&CreateVm { name: create.name.clone(), spec: VmSpec { disks, ..create.spec.clone() } })
    }

    /// Creates a volume as a full copy of a snapshot, sharing no data with it. If the copying daemon dies, another one
    /// starts over, which is safe because it writes the same data.
    pub(crate) fn copy_snapshot(&mut self, id: SnapshotId, name: &str, replicas: Option<u32>) -> Applied {
        self.start_snapshot_copy(id, |change, size| change.create_volume(name, size, replicas))
    }

    /// Creates a full copy of a snapshot with as many replicas as its volume, on stores outside `avoid` where possible.
    pub(crate) fn copy_snapshot_avoiding(
        &mut self,
        id: SnapshotId,
        name: &str,
        avoid: &BTreeSet<StoreId>,
    ) -> Applied {
        let origin = self.state.volume(self.state.snapshot(id)?.volume)?;
        let replicas = Some(origin.replicas_wanted);
        self.start_snapshot_copy(id, |change, size| {
            change.create_volume_avoiding((name, size), replicas, avoid)
        })
    }

    fn start_snapshot_copy(
        &mut self,
        id: SnapshotId,
        create: impl FnOnce(&mut Self, ByteCount) -> Applied,
    ) -> Applied {
        let snapshot = self.state.snapshot(id)?;
        snapshot.taken_at().ok_or_else(|| self.state.not_ready(snapshot))?;
        let size = snapshot.size;
        let outcome = create(self, size)?;
        let Outcome::Volume(volume) = outcome else { return Ok(outcome) };
        // Run the copy on a host that has a replica of the new volume, so that one replica is written locally.
        let host =
            self.state.host_for_copy(volume, None).ok_or(Rejection::NotEnoughHosts { wanted: 1, up: 0 })?;
        let key = TransferKey(self.index);
        let kind = TaskKind::VolumeCopy { volume };
        let task = self.create_volume_task(kind, volume, host, PLANNED_WORK_MS);
        self.begin_transfer_session(
            volume,
            host,
            TransferSession { task, purpose: TransferPurpose::Copy { snapshot: id }, key },
        )?;
        Ok(Outcome::Task(task))
    }

    pub(crate) fn export_volume(&mut self, id: VolumeId, host: HostId, key: TransferKey) -> Applied {
        check_up(self.state.host(host)?)?;
        self.check_not_served(id)?;
        self.check_not_rewriting(id)?;
        self.state.check_no_memory(id)?;
        self.check_no_vm_runs_on(self.state.volume(id)?)?;
        self.drop_service(id)?;
        let task = self.create_volume_task(TaskKind::VolumeExport { volume: id }, id, host, PLANNED_WORK_MS);
        self.begin_transfer_session(
            id,
            host,
            TransferSession { task, purpose: TransferPurpose::Export, key },
        )?;
        Ok(Outcome::Task(task))
    }

    pub(crate) fn begin_transfer_session(
        &mut self,
        id: VolumeId,
        host: HostId,
        transfer_session: TransferSession,
    ) -> Result<(), Rejection> {
        let service =
            VolumeService { transfer_session: Some(transfer_session), ..VolumeService::new(host, None) };
        self.own_by_service(id, service)?;
        let word = match transfer_session.purpose {
            TransferPurpose::Import | TransferPurpose::Copy { .. } => "fills",
            TransferPurpose::Export => "reads",
            TransferPurpose::Update => "updates",
        };
        let is_attributed = self.state.has_feature(crate::features::Feature::AttributedEvents);
        let client = if is_attributed { String::new() } else { format!(", for {}", self.principal) };
        self.service_event(id, format!("host {} {word} it{client}", self.state.host_name(host)));
        Ok(())
    }

    pub(crate) fn end_transfer_session_by_key(
        &mut self,
        id: VolumeId,
        key: TransferKey,
        end: &TransferEnd,
    ) -> Applied {
        let task = self.state.transfer_session(id, key)?.task;
        let end = match end {
            TransferEnd::Done => TaskState::Done,
            TransferEnd::Failed { problem } => TaskState::Failed { problem: truncate_text(problem) },
        };
        self.end_transfer_session(id, end)?;
        Ok(Outcome::Task(task))
    }

    /// Restarts the full copy of a snapshot into volume `id` on another host, after the copying host `lost` went down.
    /// Returns `false` if no such copy is in progress or no other host is available.
    pub(crate) fn restart_copy_elsewhere(&mut self, id: VolumeId, lost: HostId) -> Result<bool, Rejection> {
        let Some(service) = self.state.volume(id)?.service.clone() else { return Ok(false) };
        let Some(transfer_session) = service
            .transfer_session
            .filter(|transfer_session| matches!(transfer_session.purpose, TransferPurpose::Copy { .. }))
        else {
            return Ok(false);
        };
        let Some(host) = self.state.host_for_copy(id, Some(lost)) else { return Ok(false) };
        self.own_by_service(
            id,
            VolumeService { transfer_session: Some(transfer_session), ..VolumeService::new(host, None) },
        )?;
        if let Some(task) = self.state.tasks.get_mut(&transfer_session.task) {
            task.executor = Some(host);
        }
        let name = self.state.host_name(host);
        self.service_event(id, format!("host {name} fills it now, from the beginning"));
        Ok(true)
    }

    /// Ends a volume's transfer session, if it has one: asks the volume's process to close, and deletes the volume if
    /// its import or copy is unfinished.
    pub(crate) fn end_transfer_session(
        &mut self,
        id: VolumeId,
        end: TaskState,
    ) -> Result<VolumeAfterTransfer, Rejection> {
        let Some(service) = &mut self.volume_mut(id)?.service else { return Ok(VolumeAfterTransfer::Exists) };
        let Some(transfer_session) = service.transfer_session.take() else {
            return Ok(VolumeAfterTransfer::Exists);
        };
        service.wanted = ServiceWanted::Closed;
        let is_lost = transfer_session.purpose.fills() && end != TaskState::Done;
        self.end_task(transfer_session.task, end);
        if !is_lost {
            return Ok(VolumeAfterTransfer::Exists);
        }
        let name = self.state.volume(id)?.name.clone();
        self.check_no_snapshots(id)?;
        self.forget_volume(id);
        let message = "deleted, since its transfer did not complete";
        self.event(EventKind::VolumeDeleted, format!("volume {name}"), message.into());
        Ok(VolumeAfterTransfer::Deleted)
    }

    /// Checks that a volume has no transfer session.
    pub(crate) fn check_no_transfer_session(&self, id: VolumeId) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        match volume.service.as_ref().and_then(|service| service.transfer_session) {
            Some(transfer_session) => Err(Rejection::Volume(VolumeRejection::VolumeInTransfer {
                volume: volume.name.clone(),
                task: transfer_session.task,
            })),
            None => Ok(()),
        }
    }
}
