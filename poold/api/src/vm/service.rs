//! The gRPC service `VmService`: VM life cycle, settings, hot-plug, clones and snapshots.

use crate::agent::Agents;
use crate::{
    placement::plans,
    rpc::pagination,
    views,
    vm::{appliance, create, guest_info, new_disks, snapshots, stats},
};
use pool_state::scope::HIDDEN;
use pool_state::{
    Command, Outcome, PoolState, Rejection,
    command::{CloneSource, SetVm, VmCommand},
    features::Feature,
    rejection::{PcRejection, VmRejection, require_setting},
    spec::{GuestSeed, Setting, UserKeys},
    state::{DiskCloning, StopMode},
};
use poold_core::auth::{Principal, require_user};
use poold_core::context::NodeContext;
use poold_core::convert::metadata;
use poold_core::convert::{container::Additions, guest, pc, spec};
use poold_core::status::{reason, rejected};
use poold_host::images::firmware;
use poold_host::supervisor::Supervisor;
use poold_host::transfers::{self, ImportedVms, VolumeTransfers};
use proto::{
    VmId,
    pc::DiskModel,
    v1::{
        ApplianceDescription, ChangeVmGuestRequest, CloneVmRequest, CreateVmPlan, CreateVmRequest,
        DescribeApplianceRequest, ImportVmsResponse, ImportVolumePart, ImportedVm, ListVmSnapshotsRequest,
        ListVmSnapshotsResponse, ListVmsRequest, ListVmsResponse, PlanCreateVmRequest, RequestMeta,
        RevertVmRequest, SetVmRequest, SnapshotVmRequest, StartVmRequest, StopVmRequest, Task,
        UpdateImportRequest, Vm, VmChangeRequest, VmExplanation, VmRef, VmSnapshot, VmSnapshotChangeRequest,
        VmStats, WakeVmRequest, change_vm_guest_request::Change, vm_service_server::VmService,
    },
};
use tonic::{Request, Response, Status, Streaming};

/// Maximum attempts of a settings change that conflicts with concurrent changes; only a few operators edit a VM at
/// once.
const SET_ATTEMPTS_MAX: usize = 8;

/// gRPC service `VmService`.
pub struct VmApi {
    context: NodeContext,
    copies: VolumeTransfers,
    agents: Agents,
}

impl VmApi {
    pub fn new(context: NodeContext, supervisor: Supervisor, agents: Agents) -> Self {
        Self { copies: VolumeTransfers { context: context.clone(), supervisor }, context, agents }
    }

    /// Proposes a change to one VM and returns the VM's resulting state.
    async fn change(
        &self,
        request: Request<VmChangeRequest>,
        command: impl FnOnce(VmId) -> Command,
    ) -> Result<Response<Vm>, Status> {
        let principal = require_user(&request)?;
        let VmChangeRequest { meta, vm } = request.into_inner();
        let before = self.context.read().await?;
        let id = views::found(before.resolve_vm(&vm))?.id;
        let (_, state) = self.context.change(&principal, meta, command(id)).await?;
        Ok(Response::new(view_of(&state, id)?))
    }

    /// Starts a task that operates on one VM.
    async fn task(
        &self,
        principal: &Principal,
        meta: Option<RequestMeta>,
        vm: &str,
        command: impl FnOnce(VmId) -> Command,
    ) -> Result<Response<Task>, Status> {
        let before = self.context.read().await?;
        let vm = match views::to_work_on(&before, meta.as_ref(), before.resolve_vm(vm))? {
            Ok(vm) => vm.id,
            Err(task) => return Ok(Response::new(task)),
        };
        let (outcome, state) = self.context.change(principal, meta, command(vm)).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }

    /// Deletes a VM and returns its last description.
    async fn delete_by(
        &self,
        request: Request<VmChangeRequest>,
        command: fn(VmId) -> VmCommand,
    ) -> Result<Response<Vm>, Status> {
        let principal = require_user(&request)?;
        let VmChangeRequest { meta, vm } = request.into_inner();
        let before = self.context.read().await?;
        let Some(found) = views::to_delete(&before, meta.as_ref(), before.resolve_vm(&vm))? else {
            return Ok(Response::new(Vm { name: vm, ..Vm::default() }));
        };
        self.context.change(&principal, meta, command(found.id).into()).await?;
        Ok(Response::new(views::vm(&before, found)))
    }
}

fn view_of(state: &PoolState, vm: VmId) -> Result<Vm, Status> {
    Ok(views::vm(state, views::found(state.vm(vm))?))
}

/// Builds the `SetVm` command by applying a request to the VM's current settings.
fn set_command(state: &PoolState, request: &SetVmRequest) -> Result<Command, Status> {
    let SetVmRequest {
        meta: _,
        vm,
        name,
        spec,
        remove_disks,
        remove_nics,
        force: _,
        change_nics,
        seed,
        eject,
        new_disk_bytes: _,
        keep_disks_until_boot: _,
    } = request;
    let vm = views::found(state.resolve_vm(vm))?;
    let kept = spec::without_devices(state, vm, remove_disks, remove_nics)?;
    let mut kept = spec::with_changed_nics(state, vm, kept, change_nics)?;
    pc::eject(state, &vm.name, &mut kept, eject)?;
    let seed = guest::seed_change(vm.spec.seed.as_deref(), seed.as_ref())?;
    let (to, Additions { new_mounts, texts }) = spec::with_container_changes(
        state,
        format!("vm {}", vm.name),
        kept,
        spec.clone().unwrap_or_default(),
    )?;
    views::found(require_setting(new_mounts.is_empty(), || {
        format!("the volume for {} does not exist; `poolctl container update` creates it", new_mounts[0].path)
    }))?;
    // An existing guest gets another machine only on request.
    if vm.spec.pc.is_none() && to.pc.is_some() && spec.as_ref().is_some_and(|spec| spec.machine.is_none()) {
        return Err(rejected(&PcRejection::NeedsQ35));
    }
    let name = (!name.is_empty()).then(|| name.clone());
    Ok(Command::Vm(VmCommand::SetVm(Box::new(SetVm {
        vm: vm.id,
        name,
        from: vm.spec.clone(),
        to,
        seed,
        texts,
        disks_until_boot: disks_until_boot(state, vm, request),
    }))))
}

/// Returns the removed disks that stay in a VM's guest after a request, if the request changes them.
fn disks_until_boot(
    state: &PoolState,
    vm: &pool_state::state::Vm,
    request: &SetVmRequest,
) -> Option<Vec<proto::VolumeId>> {
    let removed: Vec<_> =
        request.remove_disks.iter().filter_map(|disk| Some(state.resolve_volume(disk).ok()?.id)).collect();
    let mut staying = vm.disks_until_boot.clone();
    // A force that names no device means all removed ones.
    let forces_all = request.force
        && removed.is_empty()
        && request.remove_nics.is_empty()
        && request.change_nics.is_empty();
    staying.retain(|disk| !forces_all && !removed.contains(disk));
    if request.keep_disks_until_boot && (vm.placement.is_some() || vm.is_suspended()) {
        staying.extend(removed);
    }
    (staying != vm.disks_until_boot).then_some(staying)
}

/// Builds the command that clones a VM or VM snapshot. `present` is the source VM's seed.
fn clone_command(
    source: CloneSource,
    present: Option<&GuestSeed>,
    request: CloneVmRequest,
) -> Result<VmCommand, Status> {
    let CloneVmRequest { meta: _, vm: _, name, full, seed } = request;
    let disks = if full { DiskCloning::Full } else { DiskCloning::Linked };
    Ok(match (guest::seed_change(present, seed.as_ref())?, source) {
        (Some(seed), source) => VmCommand::CloneVmWithSeed { source, name, disks, seed: Box::new(seed) },
        (None, CloneSource::Vm(vm)) => VmCommand::CloneVm { vm, name, disks },
        (None, CloneSource::Snapshot(snapshot)) => VmCommand::CloneVmSnapshot { snapshot, name, disks },
    })
}

/// If the request has `force` set, checks that the VM supports a forced hot-unplug. Call this before changing the VM's
/// settings, since that change can't be undone.
fn check_force(state: &PoolState, request: &SetVmRequest) -> Result<(), Status> {
    let vm = views::found(state.resolve_vm(&request.vm))?;
    let is_pending = vm.pending().any(|setting| matches!(setting, Setting::Disks | Setting::Nics));
    let takes_nics = !request.remove_nics.is_empty() || !request.change_nics.is_empty();
    let takes = is_pending || !request.remove_disks.is_empty() || takes_nics;
    let has_machine = vm.placement.is_some() || vm.is_suspended();
    if request.force && takes && has_machine && !vm.can_plug() {
        let vm = vm.name.clone();
        return views::found(Err(Rejection::from(VmRejection::CannotForceUnplug { vm })));
    }
    let machine = vm.running_spec();
    for disk in request.remove_disks.iter().filter(|_| request.force && has_machine) {
        if let Ok(volume) = state.resolve_volume(disk)
            && machine.disks.contains(&volume.id.into())
            && machine.disk_model(volume.id) != DiskModel::Virtio
        {
            let (volume, vm) = (volume.name.clone(), vm.name.clone());
            return Err(rejected(&PcRejection::FixedDisk { volume, vm }));
        }
    }
    Ok(())
}

#[tonic::async_trait]
impl VmService for VmApi {
    async fn create(&self, request: Request<CreateVmRequest>) -> Result<Response<Vm>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(create::create(&self.copies, &principal, request.into_inner()).await?))
    }

    type UpdateImportStream = transfers::PassResponses;

    async fn update_import(
        &self,
        request: Request<Streaming<UpdateImportRequest>>,
    ) -> Result<Response<Self::UpdateImportStream>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(self.copies.update_import(principal, request.into_inner()).await?))
    }

    async fn import(
        &self,
        request: Request<Streaming<ImportVolumePart>>,
    ) -> Result<Response<ImportVmsResponse>, Status> {
        let principal = require_user(&request)?;
        let ImportedVms { vms, state } = self.copies.import_vms(&principal, request.into_inner()).await?;
        let view = |transfers::ImportedVm { vm, boot, notes }| {
            Ok(ImportedVm { vm: Some(views::with_notes(view_of(&state, vm)?, notes)), boot })
        };
        let vms = vms.into_iter().map(view).collect::<Result<_, Status>>()?;
        Ok(Response::new(ImportVmsResponse { vms }))
    }

    async fn describe_appliance(
        &self,
        request: Request<DescribeApplianceRequest>,
    ) -> Result<Response<ApplianceDescription>, Status> {
        require_user(&request)?;
        let state = self.context.read().await?;
        Ok(Response::new(appliance::describe(&state, request.get_ref())?))
    }

    async fn set(&self, request: Request<SetVmRequest>) -> Result<Response<Vm>, Status> {
        let principal = require_user(&request)?;
        let mut request = request.into_inner();
        let mut attempt = 1;
        let (vm, state) = loop {
            let state = self.context.read().await?;
            // If this is a retry of an applied request, return its stored result. Rebuilding the command from the VM's
            // current settings would give a different command.
            if let Some(outcome) = views::answered(&state, request.meta.as_ref()) {
                let Outcome::Vm(vm) = outcome else { return Err(views::unexpected(outcome)) };
                break (vm, state);
            }
            check_force(&state, &request)?;
            self.copies.match_secure_boot(&principal, &state, request.spec.as_mut()).await?;
            let command = set_command(&state, &request)?;
            if let Command::Vm(VmCommand::SetVm(set)) = &command {
                firmware::ensure(&self.context, &principal, &set.to).await?;
            }
            // The dry run needs a state with the firmware image, and can conflict like the change itself.
            let changed = match new_disks::check(&self.context.consensus.local(), &command, &request) {
                Ok(()) => self.context.change(&principal, request.meta.clone(), command).await,
                Err(status) => Err(status),
            };
            match changed {
                Ok((Outcome::Vm(vm), state)) => break (vm, state),
                Ok((outcome, _)) => return Err(views::unexpected(outcome)),
                // Another request changed the VM's settings after they were read above, so rebuild the command and
                // retry.
                Err(status) if attempt < SET_ATTEMPTS_MAX && reason(&status) == "VM_SETTINGS_CHANGED" => {
                    attempt += 1;
                }
                Err(status) => return Err(status),
            }
        };
        let state = new_disks::add(&self.context, &principal, (vm, state), &request).await?;
        if !request.force {
            return Ok(Response::new(view_of(&state, vm)?));
        }
        let pull = Command::Vm(VmCommand::ForceUnplugVmDevices { vm });
        let (_, state) = self.context.change(&principal, None, pull).await?;
        Ok(Response::new(view_of(&state, vm)?))
    }

    async fn clone_vm(&self, request: Request<CloneVmRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let (meta, state) = (request.meta.clone(), self.context.read().await?);
        let source = if request.vm.contains('@') {
            state.resolve_vm_snapshot(&request.vm).map(|it| (CloneSource::Snapshot(it.id), it.vm))
        } else {
            state.resolve_vm(&request.vm).map(|vm| (CloneSource::Vm(vm.id), vm.id))
        };
        let (source, vm) = match views::to_work_on(&state, meta.as_ref(), source)? {
            Ok(source) => source,
            Err(task) => return Ok(Response::new(task)),
        };
        let command = clone_command(source, views::found(state.vm(vm))?.spec.seed.as_deref(), request)?;
        let (outcome, state) = self.context.change(&principal, meta, command.into()).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }

    async fn start(&self, request: Request<StartVmRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let StartVmRequest { meta, vm, host, in_turn, wait_for_viewer } = request.into_inner();
        let state = self.context.read().await?;
        let host = match host.as_str() {
            "" => None,
            host => Some(views::found(state.resolve_host(host))?.id),
        };
        if let Ok(vm) = state.resolve_vm(&vm)
            && !state.has_feature(Feature::ExplainedStarts)
            && views::answered(&state, meta.as_ref()).is_none()
        {
            views::found(state.check_host_is_not_down(vm))?;
        }
        snapshots::wait_until_resumable(&self.context, &vm).await;
        let for_viewer = wait_for_viewer && state.resolve_vm(&vm).is_ok_and(|vm| vm.spec.pc.is_some());
        let in_order = in_turn && host.is_none() && !for_viewer;
        self.task(&principal, meta, &vm, |vm| VmCommand::StartVm { vm, host, in_order, for_viewer }.into())
            .await
    }

    async fn stop(&self, request: Request<StopVmRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let StopVmRequest { meta, vm, force, guest_timeout_s, in_turn } = request.into_inner();
        let mode = if force { StopMode::Force } else { StopMode::Clean };
        let within_s = (!force && guest_timeout_s > 0).then_some(guest_timeout_s);
        let in_order = in_turn && !force && within_s.is_none();
        self.task(&principal, meta, &vm, |vm| VmCommand::StopVm { vm, mode, within_s, in_order }.into()).await
    }

    async fn reboot(&self, request: Request<StopVmRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let StopVmRequest { meta, vm, force, .. } = request.into_inner();
        let mode = if force { StopMode::Force } else { StopMode::Clean };
        self.task(&principal, meta, &vm, |vm| Command::Vm(VmCommand::RebootVm { vm, mode })).await
    }

    async fn pause(&self, request: Request<VmChangeRequest>) -> Result<Response<Vm>, Status> {
        self.change(request, |vm| Command::Vm(VmCommand::PauseVm { vm })).await
    }

    async fn resume(&self, request: Request<VmChangeRequest>) -> Result<Response<Vm>, Status> {
        self.change(request, |vm| Command::Vm(VmCommand::ResumeVm { vm })).await
    }

    async fn suspend(&self, request: Request<VmChangeRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let VmChangeRequest { meta, vm } = request.into_inner();
        self.task(&principal, meta, &vm, |vm| Command::Vm(VmCommand::SuspendVm { vm })).await
    }

    async fn wake(&self, request: Request<WakeVmRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let WakeVmRequest { meta, vm, host, discard_memory: discard } = request.into_inner();
        let state = self.context.read().await?;
        let host = match host.as_str() {
            "" => None,
            host => Some(views::found(state.resolve_host(host))?.id),
        };
        snapshots::wait_until_resumable(&self.context, &vm).await;
        let command = |vm| Command::Vm(VmCommand::WakeVm { vm, host, discard });
        let task = self.task(&principal, meta, &vm, command).await?;
        poold_core::dry_run::note(
            &format!("vm {vm}"),
            discard.then(|| "loses its saved memory".to_owned()).as_slice(),
        );
        Ok(task)
    }

    async fn delete(&self, request: Request<VmChangeRequest>) -> Result<Response<Vm>, Status> {
        self.delete_by(request, |vm| VmCommand::DeleteVm { vm }).await
    }

    async fn delete_with_disks(&self, request: Request<VmChangeRequest>) -> Result<Response<Vm>, Status> {
        self.delete_by(request, |vm| VmCommand::DeleteVmWithDisks { vm }).await
    }

    async fn list(&self, request: Request<ListVmsRequest>) -> Result<Response<ListVmsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let selector = metadata::selector(&request.get_ref().selector)?;
        let named = state.vms_by_keys(&request.get_ref().keys).into_iter();
        let selected = named.filter(|it| it.name != HIDDEN && selector.matches(&it.metadata.labels));
        let page = pagination::candidates(request.get_ref(), selected, |vm| vm.id.0);
        let mut vms: Vec<Vm> = page.map(|vm| views::vm(&state, vm)).collect();
        guest_info::add_addresses(&self.agents, &state, &mut vms).await;
        pagination::answer(
            request.get_ref(),
            ListVmsResponse { revision: state.revision, vms, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<VmRef>) -> Result<Response<Vm>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = views::found(state.resolve_vm(&request.get_ref().r#ref))?;
        let mut message = views::vm(&state, vm);
        guest_info::add_all(&self.agents, vm, &mut message).await;
        Ok(Response::new(message))
    }

    async fn explain(&self, request: Request<VmRef>) -> Result<Response<VmExplanation>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = views::found(state.resolve_vm(&request.get_ref().r#ref))?;
        Ok(Response::new(views::explanation(&state, vm)))
    }

    async fn stats(&self, request: Request<VmRef>) -> Result<Response<VmStats>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = views::found(state.resolve_vm(&request.get_ref().r#ref))?;
        let host = vm.placement.ok_or_else(|| rejected(&state.without_host(vm)))?;
        let machine = self.agents.vm_stats(host, vm.id).await?;
        Ok(Response::new(stats::of_vm(&state, vm, host, machine)))
    }

    async fn plan_create(
        &self,
        request: Request<PlanCreateVmRequest>,
    ) -> Result<Response<CreateVmPlan>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        Ok(Response::new(plans::new_vm(&state, request.into_inner())))
    }

    async fn snapshot(&self, request: Request<SnapshotVmRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(snapshots::create(&self.context, &principal, request.into_inner()).await?))
    }

    async fn list_snapshots(
        &self,
        request: Request<ListVmSnapshotsRequest>,
    ) -> Result<Response<ListVmSnapshotsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = match request.get_ref().vm.as_str() {
            "" => None,
            name => Some(views::found(state.resolve_vm(name))?.id),
        };
        let (revision, snapshots) = (state.revision, snapshots::list(&state, vm));
        pagination::answer(
            request.get_ref(),
            ListVmSnapshotsResponse { revision, snapshots, ..Default::default() },
        )
    }

    async fn delete_snapshot(
        &self,
        request: Request<VmSnapshotChangeRequest>,
    ) -> Result<Response<VmSnapshot>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(snapshots::delete(&self.context, &principal, request.into_inner()).await?))
    }

    async fn revert(&self, request: Request<RevertVmRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(snapshots::revert(&self.context, &principal, request.into_inner()).await?))
    }

    async fn change_guest(&self, request: Request<ChangeVmGuestRequest>) -> Result<Response<Vm>, Status> {
        let principal = require_user(&request)?;
        let ChangeVmGuestRequest { meta, vm, change } = request.into_inner();
        let change = change.map(guest::login).transpose()?;
        let id = views::found(self.context.read().await?.resolve_vm(&vm))?.id;
        let (_, state) =
            self.context.change(&principal, meta, Command::Vm(VmCommand::ChangeVmLogin { vm: id })).await?;
        let vm = views::found(state.vm(id))?;
        guest_info::change(&self.agents, (&state, vm), change.clone()).await?;
        tracing::info!(%principal, vm = vm.name, "guest login changed through the guest agent");
        if let Some(Change::Password(set)) = &change
            && vm.spec.seed.as_ref().is_some_and(|seed| seed.may_set_password_of(&set.user))
        {
            self.context.change(&principal, None, VmCommand::ForgetVmPassword { vm: id }.into()).await?;
        }
        // Record the SSH keys in the pool state only now, so that the pool never enforces keys that the guest refused.
        let is_recorded = vm.spec.seed.is_some();
        let Some(Change::SshKeys(set)) = change.filter(|_| is_recorded) else {
            return Ok(Response::new(views::vm(&state, vm)));
        };
        let keys = UserKeys { user: set.user, keys: set.keys };
        let record = VmCommand::RecordVmKeys { vm: id, keys, replace: set.replace };
        let (_, state) = self.context.change(&principal, None, record.into()).await?;
        Ok(Response::new(view_of(&state, id)?))
    }

    async fn r#where(&self, request: Request<VmRef>) -> Result<Response<Vm>, Status> {
        require_user(&request)?;
        let state = self.context.read().await?;
        Ok(Response::new(views::vm(&state, views::found(state.resolve_vm(&request.get_ref().r#ref))?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::{spec::VmSpec, state};
    use proto::HostId;

    #[test]
    fn nothing_is_taken_by_force_from_a_guest_that_can_lose_nothing_now() {
        let mut vm = state::Vm::unused(VmId(7), "web", VmSpec::default());
        let check = |vm: &state::Vm, force: bool, disk: &str| {
            let mut state = PoolState::default();
            state.vms.insert(vm.id, vm.clone());
            let remove_disks = if disk.is_empty() { Vec::new() } else { vec![disk.to_owned()] };
            check_force(
                &state,
                &SetVmRequest { vm: vm.name.clone(), remove_disks, force, ..Default::default() },
            )
        };
        assert!(check(&vm, true, "data").is_ok(), "a stopped VM has no guest");
        // Forced disk removal is refused for a running VM whose bus does not support hot-plug.
        vm.placement = Some(HostId(1));
        assert_eq!(reason(&check(&vm, true, "data").unwrap_err()), "VM_CANNOT_PULL");
        assert!(check(&vm, false, "data").is_ok() && check(&vm, true, "").is_ok());
    }
}
