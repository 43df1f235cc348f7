//! Handler and audit action of each VM command.

use crate::{
    apply::{
        Applied, Change,
        audit::{Action, vm},
    },
    command::VmCommand,
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_vm(&mut self, command: &VmCommand) -> Applied {
        match &*command.combined() {
            VmCommand::CreateVm(create) => self.create_vm(create),
            VmCommand::CreateVmWithDisk { vm, size, more } => self.create_vm_with_disk(vm, *size, more),
            VmCommand::AddVmDisk { vm, size } => self.add_vm_disk(*vm, *size),
            VmCommand::ForgetVmPassword { vm } => self.forget_vm_password(*vm),
            VmCommand::ChangeVmMedia { vm, epoch } => self.change_vm_media(*vm, *epoch),
            VmCommand::CloneVm { vm, name, disks } => self.clone_vm(*vm, name, *disks),
            VmCommand::StepVmClone { task } => self.step_vm_clone(*task),
            VmCommand::SetVm(set) => {
                self.check_keeps_root(set)?;
                self.set_vm(set)
            }
            VmCommand::DeleteVm { vm } => self.delete_vm(*vm),
            VmCommand::DeleteVmWithDisks { vm } => self.delete_vm_with_disks(*vm),
            VmCommand::StartVm { vm, host, in_order, for_viewer } => {
                self.request_start(*vm, *host, *in_order, *for_viewer)
            }
            VmCommand::StopVm { vm, mode, within_s, in_order } => {
                self.request_stop(*vm, *mode, *within_s, *in_order)
            }
            VmCommand::RebootVm { vm, mode } => self.reboot_vm(*vm, *mode),
            VmCommand::PauseVm { vm } => self.pause_vm(*vm),
            VmCommand::ResumeVm { vm } => self.resume_vm(*vm),
            VmCommand::VmRunning { vm, epoch } => self.vm_running(*vm, *epoch),
            VmCommand::VmStopped { vm, epoch, reason } => self.vm_stopped(*vm, *epoch, *reason),
            VmCommand::VmFailed { vm, epoch, problem } => self.vm_failed(*vm, *epoch, problem),
            VmCommand::RestartVm { vm, expect_epoch, cause } => self.restart_vm(*vm, *expect_epoch, cause),
            VmCommand::VmShortOfSpace { vm, epoch, volumes } => self.vm_short_of_space(*vm, *epoch, volumes),
            VmCommand::VmSeedRead { vm, epoch } => self.vm_seed_read(*vm, *epoch),
            VmCommand::SnapshotVm { vm, name, freeze, memory, description } => {
                self.snapshot_vm_with_description(*vm, (name, description), *freeze, *memory)
            }
            VmCommand::StepVmSnapshot { task } => self.step_vm_snapshot(*task),
            VmCommand::VmSnapshotTaken(taken) => self.vm_snapshot_taken(taken),
            VmCommand::DeleteVmSnapshot { snapshot } => self.delete_vm_snapshot(*snapshot),
            VmCommand::RevertVm { snapshot, only_common } => self.revert_vm(*snapshot, *only_common),
            VmCommand::CloneVmSnapshot { snapshot, name, disks } => {
                self.clone_vm_snapshot(*snapshot, name, *disks)
            }
            VmCommand::VmStaysFrozen { vm, epoch } => self.vm_stays_frozen(*vm, *epoch),
            VmCommand::GuestAgentResponded { vm, epoch } => self.vm_answers(*vm, *epoch),
            VmCommand::SuspendVm { vm } => self.suspend_vm(*vm),
            VmCommand::WakeVm { vm, host, discard } => self.wake_vm(*vm, *host, *discard),
            VmCommand::VmMemoryMoved(report) => self.vm_memory_moved(report),
            VmCommand::PlugVmDisk { vm, epoch, volume } => self.plug_vm_disk(*vm, *epoch, *volume),
            VmCommand::VmDiskReleased { vm, epoch, volume } => self.vm_disk_released(*vm, *epoch, *volume),
            VmCommand::PlugVmNic { vm, epoch, mac } => self.plug_vm_nic(*vm, *epoch, *mac),
            VmCommand::VmNicReleased { vm, epoch, mac } => self.vm_nic_released(*vm, *epoch, *mac),
            VmCommand::VmMemory { vm, epoch, memory } => self.vm_memory(*vm, *epoch, *memory),
            VmCommand::ForceUnplugVmDevices { vm } => self.pull_vm_devices(*vm),
            VmCommand::ChangeVmLogin { vm }
            | VmCommand::OpenVmScreen { vm }
            | VmCommand::ExecInContainer { vm, .. } => self.note_guest_access(*vm),
            VmCommand::BeginWarmImport { vm, disks, import } => self.begin_warm_import(vm, disks, import),
            VmCommand::OpenImportDisk { vm, disk, host } => self.open_import_disk(*vm, *disk, *host),
            VmCommand::RecordImport { vm, disks, import } => self.record_import(*vm, disks, import),
            VmCommand::EndImportPass { vm, disks, is_last } => self.end_import_pass(*vm, disks, *is_last),
            VmCommand::ImportVm { vm, disks } => self.import_vm(vm, disks),
            VmCommand::CloneVmWithSeed { source, name, disks, seed } => {
                self.clone_vm_with_seed(*source, name, *disks, seed)
            }
            VmCommand::RecordVmKeys { vm, keys, replace } => self.record_vm_keys(*vm, keys, *replace),
            VmCommand::RecoverVm { vm, expect_epoch, host } => self.recover_vm(*vm, *expect_epoch, *host),
            VmCommand::StartVmForViewer { .. }
            | VmCommand::StartVmInOrder { .. }
            | VmCommand::StopVmWithin { .. }
            | VmCommand::StopVmInOrder { .. }
            | VmCommand::SnapshotVmWithMemory { .. }
            | VmCommand::SnapshotVmWithDescription { .. } => unreachable!("`combined` has replaced it"),
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_vm(state: &PoolState, command: &VmCommand) -> Option<Action> {
    Some(match &*command.combined() {
        VmCommand::CloneVm { name, .. } => ("vm.clone", format!("vm {name}")),
        VmCommand::CloneVmSnapshot { name, .. } | VmCommand::CloneVmWithSeed { name, .. } => {
            ("vm.clone", format!("vm {name}"))
        }
        VmCommand::SnapshotVm { vm: id, name, .. } => ("vm.snapshot", format!("{}@{name}", vm(state, *id))),
        VmCommand::DeleteVmSnapshot { snapshot } => {
            ("vm.delete-snapshot", format!("snapshot {}", state.vm_snapshot_name(*snapshot)))
        }
        VmCommand::RevertVm { snapshot, .. } => {
            ("vm.revert", format!("snapshot {}", state.vm_snapshot_name(*snapshot)))
        }
        VmCommand::CreateVm(create) | VmCommand::CreateVmWithDisk { vm: create, .. } => {
            ("vm.create", format!("vm {}", create.name))
        }
        VmCommand::OpenImportDisk { vm: id, .. } => ("vm.import-pass", vm(state, *id)),
        VmCommand::EndImportPass { vm: id, is_last: true, .. } => ("vm.cutover", vm(state, *id)),
        VmCommand::BeginWarmImport { vm, .. } | VmCommand::ImportVm { vm, .. } => {
            ("vm.import", format!("vm {}", vm.name))
        }
        VmCommand::AddVmDisk { vm: id, .. } => ("vm.add-disk", vm(state, *id)),
        VmCommand::SetVm(set) => ("vm.set", vm(state, set.vm)),
        VmCommand::ForceUnplugVmDevices { vm: id } => ("vm.pull", vm(state, *id)),
        VmCommand::ChangeVmLogin { vm: id } => ("vm.login", vm(state, *id)),
        VmCommand::ExecInContainer { vm: id, .. } => ("container.exec", vm(state, *id)),
        VmCommand::OpenVmScreen { vm: id } => ("vm.screen", vm(state, *id)),
        VmCommand::DeleteVm { vm: id } => ("vm.delete", vm(state, *id)),
        VmCommand::DeleteVmWithDisks { vm: id } => ("vm.delete-with-disks", vm(state, *id)),
        VmCommand::StartVm { vm: id, .. } => ("vm.start", vm(state, *id)),
        VmCommand::StopVm { vm: id, .. } => ("vm.stop", vm(state, *id)),
        VmCommand::RebootVm { vm: id, .. } => ("vm.reboot", vm(state, *id)),
        VmCommand::PauseVm { vm: id } => ("vm.pause", vm(state, *id)),
        VmCommand::SuspendVm { vm: id } => ("vm.suspend", vm(state, *id)),
        VmCommand::ResumeVm { vm: id } | VmCommand::WakeVm { vm: id, .. } => ("vm.resume", vm(state, *id)),
        _ => return None,
    })
}
