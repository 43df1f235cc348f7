//! The commands by which a host reports on its workloads. This is the only part of reconciliation where VMs and volumes
//! use different commands. It also applies the VM restart policy.

use super::observed::ObservedProcess;
use crate::{
    command::{Command, ContainerCommand, RestartCause, ServiceEnd, StopReason, VmCommand, VolumeCommand},
    state::{ContainerPhase, Desired, HaPolicy, PoolState, SeedUse, StopMode, Vm, Volume},
    workload::{DesiredRunState, Workload, WorkloadKind},
};
use types::{GuestExit, ProcessState, container::RestartPolicy};

/// Returns the command that tells the pool that a VM's or volume's process is running.
pub(super) fn running(workload: &Workload<'_>, process: &ObservedProcess) -> Command {
    match workload.kind {
        WorkloadKind::Vm(vm) => Command::Vm(VmCommand::VmRunning { vm: vm.id, epoch: vm.epoch }),
        WorkloadKind::Volume(volume, _) => Command::Volume(VolumeCommand::VolumeServing {
            volume: volume.id,
            epoch: volume.epoch,
            uri: process.uri.clone(),
        }),
    }
}

/// Returns a command that reports which of a VM's disks are out of space, if that has changed. The VM process is
/// untrusted, so other volumes that it names are ignored; they would otherwise be reported forever.
pub(super) fn short_of_space(vm: &Vm, process: &ObservedProcess) -> Option<Command> {
    let full = vm.disks_among(&process.full);
    let is_new = full != vm.short_of_space;
    let volumes = full.into_iter().collect();
    is_new.then_some(Command::Vm(VmCommand::VmShortOfSpace { vm: vm.id, epoch: vm.epoch, volumes }))
}

/// Returns a report that the guest has read its seed disk, unless the state already records it.
pub(super) fn seed_read(vm: &Vm, process: &ObservedProcess) -> Option<Command> {
    let is_new = process.seed_read && vm.running_spec().has_cloud_init() && vm.seed_use != SeedUse::Read;
    is_new.then_some(Command::Vm(VmCommand::VmSeedRead { vm: vm.id, epoch: vm.epoch }))
}

/// Returns the command that reports that a guest's file systems may still be frozen, unless the pool state already
/// records that.
pub(super) fn stays_frozen(vm: &Vm, process: &ObservedProcess) -> Option<Command> {
    let is_new = process.stays_frozen && !vm.spec.no_freeze;
    is_new.then_some(Command::Vm(VmCommand::VmStaysFrozen { vm: vm.id, epoch: vm.epoch }))
}

/// Returns the command that records the guest agent's first response since the VM started. Only VMs in a group with a
/// start order need it.
pub(super) fn answers(state: &PoolState, vm: &Vm, process: &ObservedProcess) -> Option<Command> {
    let is_new = process.answers && vm.answered_ms < vm.running_since_ms && state.is_in_order(vm.id);
    is_new.then_some(Command::Vm(VmCommand::GuestAgentResponded { vm: vm.id, epoch: vm.epoch }))
}

/// Returns the report of a container's status, if that has changed.
pub(super) fn container(vm: &Vm, process: &ObservedProcess) -> Option<Command> {
    let status =
        process.container.clone().filter(|it| vm.spec.container.is_some() && *it != vm.container.status)?;
    Some(ContainerCommand::ReportStatus { vm: vm.id, epoch: vm.epoch, status }.into())
}

/// Returns the report of a container's exit code, which precedes that of its VM's end and has no rate limit.
fn container_exit(vm: &Vm, process: &ObservedProcess) -> Option<Command> {
    let is_new = process.container.as_ref()?.phase == ContainerPhase::Exited
        && vm.container.status.phase != ContainerPhase::Exited;
    container(vm, process).filter(|_| is_new && vm.memory_to_load().is_none())
}

/// Returns whether a container's process has exited, and its restart policy leaves it so.
fn has_finished(vm: &Vm) -> bool {
    let status = &vm.container.status;
    status.phase == ContainerPhase::Exited
        && match vm.running_spec().container.as_ref().map(|it| it.restart) {
            Some(RestartPolicy::No) => true,
            Some(RestartPolicy::OnFailure) => status.exit_code == Some(0),
            Some(RestartPolicy::Always) | None => false,
        }
}

/// Returns the report that a workload's process has ended. `process` is `None` if even its directory is gone.
pub(super) fn ended(workload: &Workload<'_>, process: Option<&ObservedProcess>) -> Command {
    match workload.kind {
        WorkloadKind::Vm(vm) => process
            .and_then(|process| container_exit(vm, process))
            .unwrap_or_else(|| vm_ended(workload, vm, process)),
        WorkloadKind::Volume(volume, _) => volume_ended(workload.wanted, volume, process),
    }
}

/// Returns the command that reports a VM's failure. A failed first start is final, so that the operator learns of it at
/// once; later failures cause a restart if HA is enabled.
pub(super) fn failed(workload: &Workload<'_>, vm: &Vm, problem: String) -> Command {
    if is_retried(workload, vm) {
        restart(vm, RestartCause::Failed { problem })
    } else {
        Command::Vm(VmCommand::VmFailed { vm: vm.id, epoch: vm.epoch, problem })
    }
}

/// The stage at which a host failed to start a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartFailure {
    /// The process could not be spawned or exited at once, e.g. because the host's disk is full.
    Spawn,
    /// The workload's networks or configuration could not be set up.
    Setup,
}

/// Returns the command that reports that a workload's process could not be started.
///
/// A VM that is being restarted or recovered keeps its restart policy. If its process can't be spawned, the host is at
/// fault, so the number of attempts is unlimited, as for a process that died.
#[must_use]
pub fn start_failed(workload: &Workload<'_>, failure: StartFailure, problem: String) -> Command {
    match workload.kind {
        WorkloadKind::Vm(vm) if failure == StartFailure::Spawn && is_retried(workload, vm) => {
            restart(vm, RestartCause::ProcessDied)
        }
        WorkloadKind::Vm(vm) => failed(workload, vm, problem),
        WorkloadKind::Volume(volume, _) => service_ended(volume, ServiceEnd::Failed { problem }),
    }
}

fn is_retried(workload: &Workload<'_>, vm: &Vm) -> bool {
    !workload.is_at_first_start() && vm.ha() == HaPolicy::Restart
}

fn vm_ended(workload: &Workload<'_>, vm: &Vm, process: Option<&ObservedProcess>) -> Command {
    if vm.desired == Desired::Stopped {
        if process.is_some_and(|it| it.guest_exit == GuestExit::Poweroff) {
            return stopped(vm, StopReason::Poweroff);
        }
        let was_cut = process.is_some_and(|process| process.guest_exit == GuestExit::PowerCut);
        let tells = was_cut && vm.stop_mode == StopMode::Clean;
        return stopped(vm, if tells { StopReason::PowerCut } else { StopReason::Requested });
    }
    // A host shutdown is not a VM failure, so the VM restarts on this host regardless of its HA policy.
    if process.is_some_and(|process| process.went_with_host) {
        return restart(vm, RestartCause::Requested);
    }
    // If a reboot was requested, restart the VM regardless of how its process exited.
    if vm.reboot.is_some() {
        return restart(vm, RestartCause::Requested);
    }
    if has_finished(vm) && process.is_none_or(|process| process.guest_exit != GuestExit::Reboot) {
        return stopped(vm, StopReason::Poweroff);
    }
    let restarts = vm.ha() == HaPolicy::Restart;
    let died = match restarts {
        true => restart(vm, RestartCause::ProcessDied),
        false => stopped(vm, StopReason::ProcessDied),
    };
    let Some(process) = process else { return died };
    match (process.state, process.guest_exit) {
        (Some(ProcessState::Failed), _) => failed(workload, vm, process.error.clone()),
        (Some(ProcessState::Stopped), GuestExit::Poweroff) => stopped(vm, StopReason::Poweroff),
        (Some(ProcessState::Stopped), GuestExit::Reboot) => restart(vm, RestartCause::GuestReboot),
        (Some(ProcessState::Stopped), GuestExit::Crash) if restarts => restart(vm, RestartCause::GuestCrash),
        (Some(ProcessState::Stopped), GuestExit::Crash) => stopped(vm, StopReason::Crash),
        _ => died,
    }
}

fn volume_ended(wanted: DesiredRunState, volume: &Volume, process: Option<&ObservedProcess>) -> Command {
    let problem = process.map_or_else(|| "its process is gone".to_owned(), |process| process.error.clone());
    let end = match process.and_then(|process| process.state) {
        _ if matches!(wanted, DesiredRunState::Ended(_)) => ServiceEnd::Closed,
        Some(ProcessState::Stopped) => ServiceEnd::Closed,
        Some(ProcessState::Failed) => ServiceEnd::Failed { problem },
        _ => ServiceEnd::Died { problem },
    };
    service_ended(volume, end)
}

fn service_ended(volume: &Volume, end: ServiceEnd) -> Command {
    Command::Volume(VolumeCommand::VolumeServiceEnded { volume: volume.id, epoch: volume.epoch, end })
}

fn stopped(vm: &Vm, reason: StopReason) -> Command {
    Command::Vm(VmCommand::VmStopped { vm: vm.id, epoch: vm.epoch, reason })
}

fn restart(vm: &Vm, cause: RestartCause) -> Command {
    Command::Vm(VmCommand::RestartVm { vm: vm.id, expect_epoch: vm.epoch, cause })
}
