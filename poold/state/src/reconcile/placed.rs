//! Reconciliation of the VMs and volumes that are placed on this host.

use super::{
    action::{DestroyReason, HostAction},
    handover, hotplug,
    local::HostReconciler,
    observed::{ObservedProcess, VolumesDigest},
    reports,
};
use crate::{
    state::{StartCause, TransferPurpose},
    workload::{DesiredRunState, Workload, WorkloadKind},
};
use types::{ProcessState, Subject, process::StopMode};

impl HostReconciler<'_> {
    pub(super) fn placed(&self, workload: &Workload<'_>, actions: &mut Vec<HostAction>) {
        let seen = self.process(workload.process);
        let Some(process) = seen.filter(|process| process.is_live()) else {
            actions.extend(self.without_process(workload, seen));
            return;
        };
        match self.unresolved(workload, process) {
            // An abort waits for stalled writes, which may need new replicas. A forced stop must not wait with it.
            Some(HostAction::ResumeAfterAbort { .. })
                if workload.wanted == DesiredRunState::Ended(StopMode::Kill) => {}
            Some(resume @ HostAction::ResumeAfterAbort { .. }) => {
                actions.push(resume);
                return actions.extend(self.update_volumes(workload, process));
            }
            Some(action) => return actions.push(action),
            None => {}
        }
        if let DesiredRunState::Ended(mode) = workload.wanted
            && !self.is_in_handover(workload, process)
            && !self.waits_for_start_order(workload)
        {
            actions.push(HostAction::Stop { process: process.key, mode });
            // A guest still writes while it shuts down.
            if mode == StopMode::Shutdown && !process.is_arriving() {
                actions.extend(self.update_volumes(workload, process));
            }
            return;
        }
        if let WorkloadKind::Vm(vm) = workload.kind
            && let Some(problem) = self.memory_lost(process)
        {
            actions.push(reports::failed(workload, vm, problem).into());
            return;
        }
        if process.is_arriving() {
            actions.extend(self.arriving(workload, process));
            return;
        }
        actions.extend(self.update_volumes(workload, process));
        // Plan hot-plug steps before any migration step, because a migration's target builds the devices that the pool
        // state lists.
        if let WorkloadKind::Vm(vm) = workload.kind
            && workload.is_reported
            && !process.is_new()
        {
            actions.extend(hotplug::next(self.state, vm, process));
        }
        match self.outgoing_migration(workload) {
            Some(migration) => self.sending(migration, process, actions),
            None if workload.vm().is_some_and(|vm| self.advance_stored_memory(vm, process, actions)) => {}
            None => actions.extend(self.steady(workload, process)),
        }
        if !workload.is_reported && runs(workload, process) {
            actions.push(reports::running(workload, process).into());
        }
        if let WorkloadKind::Vm(vm) = workload.kind
            && workload.is_reported
        {
            actions.extend(self.filled(vm, process));
            actions.extend(reports::short_of_space(vm, process).map(HostAction::from));
            actions.extend(reports::seed_read(vm, process).map(HostAction::from));
            actions.extend(reports::stays_frozen(vm, process).map(HostAction::from));
            if vm.container.may_report(self.now_ms) {
                actions.extend(reports::container(vm, process).map(HostAction::from));
            }
            actions.extend(reports::answers(self.state, vm, process).map(HostAction::from));
        }
    }

    /// Returns the action that sends the current replica sets to a process that lacks them.
    fn update_volumes(&self, workload: &Workload<'_>, process: &ObservedProcess) -> Option<HostAction> {
        let digest = VolumesDigest::of(self.state, &workload.volumes());
        let is_outdated = !process.is_new() && process.volumes != Some(digest);
        is_outdated.then_some(HostAction::UpdateVolumes { process: process.key, digest })
    }

    /// Returns the next action for a workload that has no live process at its current epoch. If a process may already
    /// have run at that epoch, reports that it has ended, because an epoch is never started twice.
    fn without_process(&self, workload: &Workload<'_>, left: Option<&ObservedProcess>) -> Option<HostAction> {
        if left.is_none() && !workload.has_begun() && !matches!(workload.wanted, DesiredRunState::Ended(_)) {
            return self.start(workload);
        }
        if let Some(migration) = workload.vm().and_then(|vm| self.state.armed_migration(vm)) {
            return handover::without_source(migration);
        }
        let back = self.lost_on_arrival(workload);
        Some(back.unwrap_or_else(|| reports::ended(workload, left)).into())
    }

    /// Returns whether a clean stop must wait, because the guest may have left or still lacks its disks.
    fn is_in_handover(&self, workload: &Workload<'_>, process: &ObservedProcess) -> bool {
        let is_armed = workload.vm().is_some_and(|vm| self.state.armed_migration(vm).is_some());
        workload.wanted != DesiredRunState::Ended(StopMode::Kill)
            && (is_armed || (process.handover.is_some() && process.is_arriving()))
    }

    fn start(&self, workload: &Workload<'_>) -> Option<HostAction> {
        let key = workload.process;
        // Don't start while this workload still has a local process from an older epoch, whatever the state of that
        // process's lease.
        let is_older =
            |it: &ObservedProcess| it.is_live() && it.key.subject == key.subject && it.key.epoch < key.epoch;
        let may_start = self.is_up()
            && workload.is_due(&self.state.settings.timing, self.now_ms)
            && !self.waits_for_start_order(workload)
            && !self.observed.iter().any(is_older);
        may_start.then_some(HostAction::Start { process: key })
    }

    /// Returns whether a VM must wait for other VMs to start or stop, because of its group's start order.
    fn waits_for_start_order(&self, workload: &Workload<'_>) -> bool {
        workload.vm().is_some_and(|vm| self.state.start_order_blocker(vm, self.now_ms).is_some())
    }

    fn steady(&self, workload: &Workload<'_>, process: &ObservedProcess) -> Option<HostAction> {
        let key = process.key;
        match (process.state?, workload.wanted) {
            _ if process.is_new() => self.start(workload),
            (ProcessState::Running, DesiredRunState::Paused) => Some(HostAction::Pause { process: key }),
            (ProcessState::Running, DesiredRunState::Running) => copy(workload),
            // Don't resume a guest that is paused for missing post-copy pages; it resumes by itself once it reconnects
            // to its source.
            (ProcessState::Paused, DesiredRunState::Running) if process.is_starved() => None,
            (ProcessState::Paused, DesiredRunState::Running) if self.is_up() => {
                Some(HostAction::Resume { process: key })
            }
            _ => None,
        }
    }

    /// Returns the action that kills a stuck process of a VM that is stopped by force. The steps of a migration would wait
    /// for that process to answer.
    pub(super) fn end_if_stuck(&self, process: &ObservedProcess) -> Option<HostAction> {
        self.state.process_fault(self.me, process.key)?;
        let is_forced =
            self.state.workload(process.key.subject)?.wanted == DesiredRunState::Ended(StopMode::Kill);
        (is_forced && process.is_live())
            .then_some(HostAction::Stop { process: process.key, mode: StopMode::Kill })
    }

    /// Returns the action that destroys a process which matches no workload of this host, unless a running migration
    /// needs it.
    pub(super) fn outdated(&self, process: &ObservedProcess) -> Option<HostAction> {
        let exists = match process.key.subject {
            Subject::Vm(vm) => self.state.vms.contains(&vm),
            Subject::Volume(volume) => self.state.volumes.contains(&volume),
        };
        let reason = match process.state {
            _ if !exists => DestroyReason::Deleted,
            _ if self.is_part_of_migration(process.key) => return None,
            Some(ProcessState::Incoming) => DestroyReason::MigrationEnded,
            _ => DestroyReason::NotPlacedHere,
        };
        Some(HostAction::Destroy { process: process.key, reason })
    }
}

/// Returns the action that copies a snapshot into a volume, once its process has reported the volume open.
fn copy(workload: &Workload<'_>) -> Option<HostAction> {
    let WorkloadKind::Volume(volume, service) = workload.kind else { return None };
    let transfer_session = service
        .transfer_session
        .filter(|transfer_session| matches!(transfer_session.purpose, TransferPurpose::Copy { .. }))?;
    let (volume, epoch) = (volume.id, volume.epoch);
    workload.is_reported.then_some(HostAction::CopySnapshot { volume, epoch, transfer_session })
}

/// Returns whether the process has completed its start or incoming migration. This includes a VM that stays paused on
/// the target, either on request or because post-copy lost its source. The pool must learn that such a VM has arrived;
/// only then does the source's exit finish the migration and let the VM restart. It also includes a paused VM that its
/// source has taken back.
fn runs(workload: &Workload<'_>, process: &ObservedProcess) -> bool {
    let stands_still = workload.wanted == DesiredRunState::Paused || process.is_starved();
    let is_paused = process.state == Some(ProcessState::Paused) && stands_still;
    let is_back =
        workload.vm().is_some_and(|vm| vm.start_cause == StartCause::Reclaim) && process.has_aborted();
    process.state == Some(ProcessState::Running) || (is_paused && (process.has_arrived() || is_back))
}
