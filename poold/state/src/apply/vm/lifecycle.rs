//! Operator commands for VMs: create, delete, start, stop, reboot, pause and resume. Configuration changes are in a
//! module of their own.

use crate::features::Feature;
use crate::rejection::ClusterRejection;
use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name, check_object_limit, find_mut, placement::search::check_up},
    command::CreateVm,
    limits::{STOP_REST_S, VMS_MAX},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, VmRejection},
    spec::check_stop_timeout,
    state::{
        BackupSource, Desired, EventKind, HostState, MigrationOutcome, StartCause, StopMode, TaskKind,
        TaskState, Vm,
    },
};
use types::{HostId, TaskId, VmId};

impl Change<'_> {
    pub(crate) fn create_vm(&mut self, create: &CreateVm) -> Applied {
        check_name(
            ObjectKind::Vm,
            &create.name,
            self.state.vms_named(&create.name).map(|vm| vm.name.as_str()),
        )?;
        check_object_limit(ObjectKind::Vm, self.state.vms.len(), VMS_MAX)?;
        let id = VmId(self.index);
        let mut spec = self.checked_spec(id, &create.spec)?;
        self.check_container_boots(&create.name, &spec)?;
        self.state.make_first_disk_bootable(&mut spec);
        self.complete_pc((id, &create.name), &mut spec)?;
        for disk in spec.volumes() {
            self.volume_mut(disk)?.attached_to = Some(id);
        }
        let vm = Vm {
            created_ms: self.creation_ms(),
            firmware_volume: spec.firmware_volume(),
            ..Vm::unused(id, &create.name, spec)
        };
        self.state.vms.insert(id, vm);
        self.vm_event(EventKind::VmCreated, id, format!("created by {}", self.principal));
        Ok(Outcome::Vm(id))
    }

    /// Returns the creation time to store in a new object, or 0 if the pool's feature level doesn't support creation
    /// times.
    pub(crate) fn creation_ms(&self) -> u64 {
        if self.state.replays(OldRule::NoCreationTimes) { 0 } else { self.time_ms }
    }

    /// Deletes a stopped VM and detaches its volumes.
    pub(crate) fn delete_vm(&mut self, id: VmId) -> Applied {
        let vm = self.state.vm(id)?;
        if vm.placement.is_some() {
            return Err(Rejection::VmNotStopped { vm: vm.name.clone() });
        }
        if vm.is_suspended() {
            return Err(VmRejection::Suspended { vm: vm.name.clone() }.into());
        }
        self.check_not_reverting(vm)?;
        if vm.import.is_some() {
            vm.attached().into_iter().try_for_each(|disk| self.check_no_transfer_session(disk))?;
        }
        let firmware = vm.firmware_volume.filter(|_| self.state.has_feature(Feature::FaithfulCopies));
        for disk in vm.attached() {
            let volume = self.volume_mut(disk)?;
            (volume.attached_to, volume.was_firmware) = (None, Some(disk) == firmware);
        }
        self.forget_backup_source(BackupSource::Vm(id))?;
        self.dissolve_vm_snapshots(id)?;
        self.take_vm_from_groups(id)?;
        self.vm_event(EventKind::VmDeleted, id, format!("deleted by {}", self.principal));
        if let Some(vm) = self.state.vms.remove(&id) {
            self.keep_image_of(&vm.spec);
        }
        self.prune_seed_texts();
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn start_vm(&mut self, id: VmId, host: Option<HostId>) -> Applied {
        let host = self.host_to_start_at(id, host)?;
        let start_ms = self.state.settings.timing.vm_start_ms;
        let task = self.create_task(TaskKind::VmStart, id, Some(host), start_ms);
        self.begin_start(id, host, task)?;
        Ok(Outcome::Task(task))
    }

    /// Starts a VM for a client.
    pub(super) fn request_start(
        &mut self,
        id: VmId,
        host: Option<HostId>,
        in_order: bool,
        for_viewer: bool,
    ) -> Applied {
        if self.state.has_feature(Feature::ExplainedStarts) {
            self.state.check_host_is_not_down(self.state.vm(id)?)?;
        }
        let started = if in_order { self.start_vm_in_order(id, host) } else { self.start_vm(id, host) }?;
        if for_viewer {
            self.wait_for_viewer(id)?;
        }
        Ok(started)
    }

    /// Checks that a VM can be started, and returns the host to start it on.
    pub(crate) fn host_to_start_at(&self, id: VmId, host: Option<HostId>) -> Result<HostId, Rejection> {
        let vm = self.state.vm(id)?;
        if vm.placement.is_some() {
            return Err(match vm.desired {
                Desired::Stopped => Rejection::VmIsStopping { vm: vm.name.clone() },
                Desired::Running | Desired::Paused => Rejection::VmAlreadyPlaced { vm: vm.name.clone() },
            });
        }
        if self.state.is_shut_down() {
            return Err(ClusterRejection::PoolShutDown.into());
        }
        self.state.check_not_provisional(id)?;
        if !vm.spec.has_boot_source() {
            return Err(Rejection::VmWithoutKernel { vm: vm.name.clone() });
        }
        for disk in vm.spec.volumes() {
            self.check_not_served(disk)?;
            self.check_not_rewriting(disk)?;
        }
        self.state.check_resumable(vm)?;
        match host {
            Some(host) => self.state.check_fits(vm, host).map(|()| host),
            None => self.state.host_for(vm),
        }
    }

    /// Starts a VM by placing it on `host`, which the caller has already checked. `task` ends when the VM is running.
    pub(crate) fn begin_start(&mut self, id: VmId, host: HostId, task: TaskId) -> Result<(), Rejection> {
        let vm = self.vm_mut(id)?;
        vm.desired = Desired::Running;
        vm.problem = None;
        vm.failures = 0;
        vm.not_before_ms = 0;
        vm.task = Some(task);
        let beginning = self.epoch_start_kind(id, StartCause::Operator)?;
        self.place(id, host, &beginning)?;
        Ok(())
    }

    pub(crate) fn stop_vm_within(&mut self, id: VmId, seconds: u32) -> Applied {
        check_stop_timeout(seconds)?;
        let stopped = self.stop_vm(id, StopMode::Clean)?;
        let vm = self.vm_mut(id)?;
        if vm.placement.is_some() {
            vm.stop_within_s = Some(vm.stop_within_s.unwrap_or(0).max(seconds));
        }
        if let Some(task) = vm.task {
            let deadline_ms = self.time_ms.saturating_add(self.stop_limit_ms(id)?);
            let task = find_mut(&mut self.state.tasks, &task, ObjectKind::Task)?;
            task.deadline_ms = task.deadline_ms.max(deadline_ms);
        }
        Ok(stopped)
    }

    /// Returns the time after which a VM's stop counts as failed: the guest's shutdown timeout plus the time to close
    /// its volumes.
    pub(crate) fn stop_limit_ms(&self, id: VmId) -> Result<u64, Rejection> {
        let vm = self.state.vm(id)?;
        let usual = self.state.settings.timing.vm_stop_ms;
        let has_own = vm.spec.stop_timeout_s.is_some() || vm.stop_within_s.is_some();
        let own_ms = u64::from(vm.stop_timeout_s() + STOP_REST_S) * 1000;
        Ok(if has_own { usual.max(own_ms) } else { usual })
    }

    pub(crate) fn stop_vm(&mut self, id: VmId, mode: StopMode) -> Applied {
        let vm = self.state.vm(id)?;
        let Some(placement) = vm.placement else { return self.stop_unplaced(id, mode) };
        let (name, intent) = (vm.name.clone(), vm.intent);
        let may_still_run = vm.is_lease_exempt();
        let lost = self.state.host(placement)?.state == HostState::Lost;
        if lost && may_still_run && mode == StopMode::Clean {
            return Err(Rejection::MayStillRun { vm: name, host: self.state.host_name(placement) });
        }
        if lost && may_still_run && self.state.guest_lease(vm).is_none() {
            self.state.check_may_be_off(placement)?;
        }
        if lost {
            self.state.check_fenced(vm, placement)?;
        }
        if lost && mode == StopMode::Clean {
            self.state.check_no_guest_lease(vm)?;
        }
        // Otherwise the stop completes when the guest lease has expired.
        let is_fenced = lost && self.state.guest_lease(vm).is_none();
        let stopping = vm.desired == Desired::Stopped;
        self.abort_suspend(id, TaskState::Cancelled)?;
        let task = match self.state.vm(id)?.task.filter(|_| stopping) {
            Some(task) => task,
            None => {
                self.end_vm_task(id, |_| TaskState::Cancelled);
                let stop_ms = self.stop_limit_ms(id)?;
                self.create_task(TaskKind::VmStop, id, Some(placement), stop_ms)
            }
        };
        if let Some(intent) = intent
            && !self.state.migration(intent.migration)?.is_committed()
        {
            let reason = "the VM is to stop".to_owned();
            self.abandon_migration(intent.migration, MigrationOutcome::Cancelled, reason)?;
        }
        let vm = self.vm_mut(id)?;
        vm.desired = Desired::Stopped;
        vm.reboot = None;
        vm.turn_since_ms = 0;
        vm.task = Some(task);
        // If the VM is already stopping, let a forced stop override a clean one, but not the other way round.
        if !stopping || mode == StopMode::Force {
            vm.stop_mode = mode;
        }
        self.vm_event(EventKind::VmDesired, id, format!("stop requested by {}", self.principal));
        if is_fenced {
            self.finish_stop_of_lost(id)?;
        }
        Ok(Outcome::Task(task))
    }

    /// Completes the stop of a VM whose host is down. Raises the epochs of the VM and its volumes to fence any process
    /// still running there.
    pub(crate) fn finish_stop_of_lost(&mut self, id: VmId) -> Result<(), Rejection> {
        self.fence(id)?;
        let vm = self.vm_mut(id)?;
        vm.problem = None;
        self.end_vm_task(id, |_| TaskState::Done);
        let message = "stopped, since its host is down";
        self.vm_event(EventKind::VmStopped, id, message.into());
        Ok(())
    }

    /// Stops a VM that has no process: clears the error of a failed VM or, if forced, discards the memory of a
    /// suspended VM.
    fn stop_unplaced(&mut self, id: VmId, mode: StopMode) -> Applied {
        let vm = self.state.vm(id)?;
        if vm.is_suspended() {
            if mode == StopMode::Clean {
                return Err(VmRejection::Suspended { vm: vm.name.clone() }.into());
            }
            self.discard_memory(id)?;
            let task = self.create_task(TaskKind::VmStop, id, None, 0);
            self.end_task(task, TaskState::Done);
            return Ok(Outcome::Task(task));
        }
        if vm.problem.is_none() {
            return Err(self.state.without_host(vm));
        }
        let vm = self.vm_mut(id)?;
        (vm.desired, vm.problem) = (Desired::Stopped, None);
        let task = self.create_task(TaskKind::VmStop, id, None, 0);
        self.end_task(task, TaskState::Done);
        Ok(Outcome::Task(task))
    }

    pub(crate) fn reboot_vm(&mut self, id: VmId, mode: StopMode) -> Applied {
        self.state.check_steady(id)?;
        let vm = self.state.vm(id)?;
        let (placement, task) = (vm.placement, vm.task.filter(|_| vm.reboot.is_some()));
        let limit_ms = self.stop_limit_ms(id)? + self.state.settings.timing.vm_start_ms;
        let task = match task {
            Some(task) => task,
            None => self.create_task(TaskKind::VmReboot, id, placement, limit_ms),
        };
        let vm = self.vm_mut(id)?;
        vm.task = Some(task);
        // Don't let a later request for a clean reboot downgrade a pending forced reboot.
        if vm.reboot != Some(StopMode::Force) {
            vm.reboot = Some(mode);
        }
        self.vm_event(EventKind::VmDesired, id, format!("reboot requested by {}", self.principal));
        Ok(Outcome::Task(task))
    }

    /// Accepts an entry that only the audit log needs: a change of a guest's login, or a viewer of its screen.
    pub(crate) fn note_guest_access(&self, id: VmId) -> Applied {
        let vm = self.state.vm(id)?;
        match vm.placement {
            Some(_) => Ok(Outcome::Vm(id)),
            None => Err(self.state.without_host(vm)),
        }
    }

    pub(crate) fn pause_vm(&mut self, id: VmId) -> Applied {
        self.state.check_steady(id)?;
        let vm = self.vm_mut(id)?;
        if vm.desired != Desired::Paused {
            vm.desired = Desired::Paused;
            self.vm_event(EventKind::VmDesired, id, format!("pause requested by {}", self.principal));
        }
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn resume_vm(&mut self, id: VmId) -> Applied {
        self.state.check_steady(id)?;
        let vm = self.vm_mut(id)?;
        if vm.desired != Desired::Paused {
            return Err(Rejection::VmNotPaused { vm: vm.name.clone() });
        }
        vm.desired = Desired::Running;
        self.vm_event(EventKind::VmDesired, id, format!("resume requested by {}", self.principal));
        Ok(Outcome::Vm(id))
    }
}

impl crate::PoolState {
    /// Checks that a VM is running or paused on a host that is up, and is not stopping, migrating, suspending or
    /// resuming.
    pub(crate) fn check_steady(&self, id: VmId) -> Result<(), Rejection> {
        let vm = self.vm(id)?;
        let name = || vm.name.clone();
        let Some(placement) = vm.placement else { return Err(self.without_host(vm)) };
        if vm.desired == Desired::Stopped {
            return Err(Rejection::VmIsStopping { vm: name() });
        }
        if let Some(intent) = vm.intent {
            return Err(Rejection::VmIsMigrating { vm: name(), migration: intent.migration });
        }
        if vm.is_stored() {
            return Err(VmRejection::MemoryBusy { vm: name() }.into());
        }
        check_up(self.host(placement)?)?;
        if vm.is_reported_running() { Ok(()) } else { Err(Rejection::VmNotRunning { vm: name() }) }
    }
}
