//! Volume services: the dedicated processes that own volumes without a VM. Covers their start, reports, shutdown and
//! restart.
//!
//! Each report names the epoch of its process; reports about an earlier process are rejected.

use super::transfer_sessions::VolumeAfterTransfer;
use crate::replay::OldRule;
use crate::state::host_down_text;
use crate::{
    apply::{Applied, Change, placement::search::check_up, truncate_text},
    command::ServiceEnd,
    outcome::Outcome,
    rejection::{Rejection, VolumeRejection},
    state::{
        EventKind, HostState, ServiceWanted, TaskKind, TaskState, TransferPurpose, Volume, VolumeService,
    },
    workload::RetryLimit,
};
use types::{Epoch, HostId, ListenAddress, Subject, TaskId, VolumeId};

impl Change<'_> {
    pub(crate) fn serve_volume(&mut self, id: VolumeId, host: HostId, listen: &ListenAddress) -> Applied {
        self.check_no_transfer_session(id)?;
        self.check_not_rewriting(id)?;
        self.check_not_template_disk(id)?;
        self.state.check_content_may_change(id)?;
        let volume = self.state.volume(id)?;
        let serving_host = self.state.host(host)?;
        check_up(serving_host)?;
        self.check_no_vm_runs_on(volume)?;
        let message = format!("to be served at {listen} of host {}", serving_host.name);
        self.check_not_in_vm_snapshot(id)?;
        let volume = self.state.volume(id)?;
        if let Some(service) = volume.service.as_ref().filter(|service| service.is_kept()) {
            let same = service.nbd.as_ref().is_some_and(|nbd| nbd.listen == *listen) && service.host == host;
            if same {
                let (task, serves) = (service.task, service.serves_at(volume.epoch));
                return Ok(Outcome::Task(match task {
                    Some(task) => task,
                    None => self.serve_again(id, host, serves)?,
                }));
            }
            self.check_not_served(id)?;
        }
        // Remove the volume's previous owner, which is a background job or a process on a host that is down. The new
        // epoch fences that owner.
        self.drop_service(id)?;
        let start_ms = self.state.settings.timing.vm_start_ms;
        let task = self.create_volume_task(TaskKind::VolumeServe { volume: id }, id, host, start_ms);
        let mut service =
            VolumeService { task: Some(task), ..VolumeService::new(host, Some(listen.clone())) };
        if let Some(nbd) = &mut service.nbd
            && let Some((user, _)) = crate::scope::parse_principal(self.principal)
            && !self.state.replays(OldRule::NoTeamHandOver)
        {
            user.clone_into(&mut nbd.user);
        }
        self.own_by_service(id, service)?;
        self.service_event(id, format!("{message}, by {}", self.principal));
        Ok(Outcome::Task(task))
    }

    /// Creates a task for a repeated request to serve a volume over NBD. The task completes immediately if the export
    /// is already running.
    fn serve_again(&mut self, id: VolumeId, host: HostId, serves: bool) -> Result<TaskId, Rejection> {
        let start_ms = self.state.settings.timing.vm_start_ms;
        let task = self.create_volume_task(TaskKind::VolumeServe { volume: id }, id, host, start_ms);
        if serves {
            self.end_task(task, TaskState::Done);
        } else {
            self.service_mut(id)?.task = Some(task);
        }
        Ok(task)
    }

    pub(crate) fn stop_serving_volume(&mut self, id: VolumeId) -> Applied {
        let volume = self.state.volume(id)?;
        let not_served =
            || Rejection::Volume(VolumeRejection::VolumeNotServed { volume: volume.name.clone() });
        let service = volume.service.as_ref().filter(|service| service.nbd.is_some());
        let service = service.ok_or_else(not_served)?;
        let (host, wanted, task) = (service.host, service.wanted, service.task);
        if let (ServiceWanted::Closed, Some(task)) = (wanted, task) {
            return Ok(Outcome::Task(task));
        }
        self.end_service_task(id, |_| TaskState::Cancelled)?;
        let stop_ms = self.state.settings.timing.vm_stop_ms;
        let task = self.create_volume_task(TaskKind::VolumeClose { volume: id }, id, host, stop_ms);
        let service = self.service_mut(id)?;
        service.wanted = ServiceWanted::Closed;
        service.task = Some(task);
        self.service_event(id, format!("end of NBD service requested by {}", self.principal));
        if self.state.host(host)?.state == HostState::Lost {
            self.drop_service(id)?;
        }
        Ok(Outcome::Task(task))
    }

    pub(crate) fn volume_serving(&mut self, id: VolumeId, epoch: Epoch, uri: &str) -> Applied {
        self.check_service_epoch(id, epoch)?;
        let (time_ms, uri) = (self.time_ms, truncate_text(uri));
        let opened = "opened by the pool for a task".to_owned();
        let service = self.service_mut(id)?;
        if service.serving_epoch == Some(epoch) {
            return Ok(Outcome::Volume(id));
        }
        service.serving_epoch = Some(epoch);
        service.served_ms = service.served_ms.or(Some(time_ms));
        service.failures = 0;
        service.problem = None;
        let message = match &mut service.nbd {
            Some(nbd) => {
                let message = format!("served at {uri}");
                nbd.uri = Some(uri);
                message
            }
            None => opened,
        };
        if service.wanted == ServiceWanted::Open {
            self.end_service_task(id, |_| TaskState::Done)?;
        }
        self.service_event(id, message);
        Ok(Outcome::Volume(id))
    }

    pub(crate) fn volume_service_ended(&mut self, id: VolumeId, epoch: Epoch, end: &ServiceEnd) -> Applied {
        self.check_service_epoch(id, epoch)?;
        let problem = match end {
            ServiceEnd::Closed => "its process closed it".to_owned(),
            ServiceEnd::Died { problem } | ServiceEnd::Failed { problem } => truncate_text(problem),
        };
        // If the volume's process ended during an import or export, fail that transfer. A full copy keeps its transfer
        // session and starts over.
        let purpose = self
            .state
            .volume(id)?
            .service
            .as_ref()
            .and_then(|service| Some(service.transfer_session?.purpose));
        if !matches!(purpose, Some(TransferPurpose::Copy { .. })) {
            self.end_transfer_session(id, TaskState::Failed { problem: problem.clone() })?;
        }
        let Some(service) = self.state.volumes.get(&id).and_then(|volume| volume.service.as_ref()) else {
            return Ok(Outcome::Volume(id));
        };
        if service.wanted == ServiceWanted::Closed {
            self.end_service_task(id, |_| TaskState::Done)?;
            self.service_event(id, "closed".to_owned());
            self.release_service(id)?;
            return Ok(Outcome::Volume(id));
        }
        let failures = service.failures.saturating_add(1);
        let is_first = self.state.workload(Subject::Volume(id)).is_some_and(|it| it.is_at_first_start());
        let has_failed = matches!(end, ServiceEnd::Failed { .. });
        let patience = if has_failed && is_first { RetryLimit::FirstStart } else { RetryLimit::Unlimited };
        let Some(retry) = self.retry(failures, patience) else {
            self.end_service_task(id, |_| TaskState::Failed { problem: problem.clone() })?;
            self.service_event(id, format!("can't be served: {problem}"));
            self.release_service(id)?;
            return Ok(Outcome::Volume(id));
        };
        let service = self.service_mut(id)?;
        service.failures = retry.failures;
        service.not_before_ms = retry.not_before_ms;
        service.problem = Some(problem.clone());
        self.start_service_again(id, &problem)
    }

    /// Restarts a volume's owner process, with the same settings, after all in-sync replicas have lost power (or
    /// reported a power loss) since it opened the volume. It would otherwise wait forever for their old incarnations.
    pub(crate) fn reopen_service(&mut self, id: VolumeId) -> Applied {
        self.start_service_again(id, "its replicas have lost power")
    }

    /// Restarts a volume's process at the next epoch, with the same service settings.
    fn start_service_again(&mut self, id: VolumeId, cause: &str) -> Applied {
        let mut next = self.service_mut(id)?.clone();
        next.serving_epoch = None;
        if let Some(nbd) = &mut next.nbd {
            nbd.uri = None;
        }
        let epoch = self.own_by_service_unchecked(id, next)?;
        self.service_event(id, format!("{cause}; its process starts again at epoch {epoch}"));
        Ok(Outcome::Volume(id))
    }

    /// Fences a volume's dedicated process, wherever it runs, and ends its task: as done if the volume was being
    /// closed, otherwise as cancelled.
    pub(crate) fn drop_service(&mut self, id: VolumeId) -> Result<(), Rejection> {
        let Some(service) = &self.state.volume(id)?.service else { return Ok(()) };
        let done = service.wanted == ServiceWanted::Closed;
        self.end_service_task(id, |_| if done { TaskState::Done } else { TaskState::Cancelled })?;
        self.fence_service(id)
    }

    /// Handles the volume processes of a host that went down. Those doing background work are restarted elsewhere.
    /// Those that an operator requested stay assigned until the host returns or the operator acts.
    pub(crate) fn services_lost_their_host(&mut self, host: HostId, name: &str) -> Result<(), Rejection> {
        for id in self.services_of(host) {
            let problem = host_down_text(name);
            if self.restart_copy_elsewhere(id, host)? {
                continue;
            }
            if self.end_transfer_session(id, TaskState::Failed { problem: problem.clone() })?
                == VolumeAfterTransfer::Deleted
            {
                continue;
            }
            if !self.service_mut(id)?.is_kept() {
                self.drop_service(id)?;
                continue;
            }
            self.end_service_task(id, |_| TaskState::Failed { problem: problem.clone() })?;
            self.service_mut(id)?.problem = Some(problem.clone());
            self.service_event(id, problem);
        }
        Ok(())
    }

    pub(crate) fn services_have_their_host(&mut self, host: HostId) -> Result<(), Rejection> {
        for id in self.services_of(host) {
            self.service_mut(id)?.problem = None;
        }
        Ok(())
    }

    /// Ends the volume services of a host that has been removed from the pool. Full copies restart on another host.
    pub(crate) fn end_services_of_removed_host(
        &mut self,
        host: HostId,
        problem: &str,
    ) -> Result<(), Rejection> {
        for id in self.services_of(host) {
            if self.restart_copy_elsewhere(id, host)? {
                continue;
            }
            if self.end_transfer_session(id, TaskState::Failed { problem: problem.to_owned() })?
                == VolumeAfterTransfer::Deleted
            {
                continue;
            }
            self.end_service_task(id, |_| TaskState::Failed { problem: problem.to_owned() })?;
            self.fence_service(id)?;
            self.service_event(id, format!("not served any more: {problem}"));
        }
        Ok(())
    }

    /// Ends the current task of a volume's service, if any. `end` maps the task's kind to its final state.
    pub(crate) fn end_service_task(
        &mut self,
        id: VolumeId,
        end: impl FnOnce(TaskKind) -> TaskState,
    ) -> Result<(), Rejection> {
        let Some(service) = &mut self.volume_mut(id)?.service else { return Ok(()) };
        let Some(task) = service.task.take() else { return Ok(()) };
        if let Some(kind) = self.state.tasks.get(&task).map(|task| task.kind) {
            self.end_task(task, end(kind));
        }
        Ok(())
    }

    /// Checks that a volume has no transfer session and is not being served for an operator by a host that is up.
    pub(crate) fn check_not_served(&self, id: VolumeId) -> Result<(), Rejection> {
        self.check_no_transfer_session(id)?;
        let volume = self.state.volume(id)?;
        let Some(service) = volume.service.as_ref().filter(|service| service.is_kept()) else {
            return Ok(());
        };
        if self.state.host(service.host).is_ok_and(|host| host.state == HostState::Lost) {
            return Ok(());
        }
        let host = self.state.host_name(service.host);
        Err(Rejection::Volume(VolumeRejection::VolumeServed { volume: volume.name.clone(), host }))
    }

    /// Checks that no NBD client can write to any of several disks while they are snapshotted one at a time.
    pub(crate) fn check_none_served(&self, disks: &[VolumeId]) -> Result<(), Rejection> {
        // A single disk needs no NBD client check.
        if disks.len() < 2 || self.state.replays(OldRule::UncheckedNbdClients) {
            return Ok(());
        }
        let has_clients = |id: &&VolumeId| self.state.is_served_over_nbd(**id);
        disks.iter().filter(has_clients).try_for_each(|disk| self.check_not_served(*disk))
    }

    pub(crate) fn check_no_vm_runs_on(&self, volume: &Volume) -> Result<(), Rejection> {
        let Some(vm) = volume.attached_to else { return Ok(()) };
        let vm = self.state.vm(vm)?;
        match vm.placement {
            Some(_) => Err(Rejection::Volume(VolumeRejection::VmRunsOnVolume {
                volume: volume.name.clone(),
                vm: vm.name.clone(),
            })),
            None => Ok(()),
        }
    }

    /// Checks that a report comes from the current epoch of the volume's dedicated process.
    fn check_service_epoch(&self, id: VolumeId, epoch: Epoch) -> Result<(), Rejection> {
        let volume = self.state.volume(id)?;
        if volume.service.is_none() {
            return Err(Rejection::Volume(VolumeRejection::VolumeNotServed { volume: volume.name.clone() }));
        }
        if volume.epoch != epoch {
            let (volume, isr_version) = (volume.name.clone(), volume.isr_version);
            return Err(Rejection::StaleVolume { volume, epoch, isr_version });
        }
        Ok(())
    }

    pub(crate) fn service_mut(&mut self, id: VolumeId) -> Result<&mut VolumeService, Rejection> {
        let volume = self.volume_mut(id)?;
        let name = &volume.name;
        volume
            .service
            .as_mut()
            .ok_or_else(|| Rejection::Volume(VolumeRejection::VolumeNotServed { volume: name.clone() }))
    }

    fn services_of(&self, host: HostId) -> Vec<VolumeId> {
        self.state.services_on(host).map(|(volume, _)| volume.id).collect()
    }

    pub(crate) fn service_event(&mut self, id: VolumeId, message: String) {
        let name = self.state.volumes.get(&id).map(|volume| volume.name.clone()).unwrap_or_default();
        self.event(EventKind::VolumeService, format!("volume {name}"), message);
    }
}
