//! Dry runs of a host drain and of a VM creation. They change nothing, and use the same state machine code as the real
//! operations.

use crate::{template::service, views};
use pool_state::command::{CreateVm, ImageCommand, TemplateCommand, VmCommand};
use pool_state::explain::explain;
use pool_state::spec::{DiskSpec, VmSpec};
use pool_state::state::{ContentHash, FirmwareSupport, Host, Vm, Volume};
use pool_state::{Command, DrainBlocker, Outcome, PoolState};
use poold_core::clock::pool_ms;
use poold_core::convert::spec;
use poold_core::status::rejected;
use prost::Message as _;
use proto::{
    ByteCount, HostId, VmId,
    v1::{
        CreateVmFromTemplateRequest, CreateVmPlan, CreateVmRequest, DrainPlan, ErrorDetail, PlanBlocker,
        PlanCreateVmRequest, PlannedMove, StayingVm,
    },
};
use tonic::Status;

/// Placeholder name for a planned VM, chosen not to collide with real names.
const UNNAMED: &str = "vm-that-is-planned";

/// Plans a drain: where the host's VMs would go, and which volumes would lack replicas while the host is off.
#[must_use]
pub fn drain(state: &PoolState, voters: &[HostId], host: &Host) -> DrainPlan {
    let plan = state.plan_drain(host.id);
    let name = |vm: VmId| state.vms.get(&vm).map_or_else(|| vm.to_string(), |vm| vm.name.clone());
    let moves = plan.migrations.into_iter().map(|(vm, target)| PlannedMove {
        vm: name(vm),
        source: host.name.clone(),
        target: state.host_name(target),
        reason: String::new(),
    });
    let stays = plan.blockers.into_iter().map(|DrainBlocker { vm, obstacle, .. }| StayingVm {
        vm: name(vm),
        reason: obstacle.to_string(),
        remedy: obstacle.remedy(),
    });
    let (mut volumes_short, mut volumes_unavailable) = (0, Vec::new());
    for volume in state.listed_volumes() {
        let Some(others) = replicas_without(state, volume, host.id) else { continue };
        volumes_short += u32::from(others < volume.replicas_wanted as usize);
        if others == 0 {
            volumes_unavailable.push(volume.name.clone());
        }
    }
    DrainPlan {
        host: host.name.clone(),
        moves: moves.collect(),
        stays: stays.collect(),
        volumes_short,
        volumes_unavailable,
        stop_obstacles: pool_state::shutdown::obstacles(state, voters, &[host.id]),
        revision: state.revision,
    }
}

/// Counts a volume's in-sync replicas on hosts other than `host`. Returns `None` if `host` has no in-sync replica.
fn replicas_without(state: &PoolState, volume: &Volume, host: HostId) -> Option<usize> {
    let at: Vec<HostId> =
        state.serving_members(volume).map(|member| state.host_of_store(member.store)).collect();
    at.contains(&host).then(|| at.iter().filter(|other| **other != host).count())
}

/// Plans a VM creation: whether the VM could be created and started, and on which host.
#[must_use]
pub fn new_vm(state: &PoolState, mut request: PlanCreateVmRequest) -> CreateVmPlan {
    if request.name.is_empty() {
        request.name = UNNAMED.to_owned();
    }
    let mut blockers: Vec<Status> = rehearse(state, &request).err().into_iter().collect();
    let mut plan = CreateVmPlan::default();
    // Evaluate the candidate hosts even if the VM can't be created, for example because its name is taken.
    if let Ok((spec, disks)) = planned_spec(state, &request) {
        let spec = VmSpec { disks: disks.into_iter().chain(spec.disks.iter().copied()).collect(), ..spec };
        let vm = Vm::unused(VmId(state.revision + 1), &request.name, spec);
        plan.hosts = views::verdicts(state, explain(state, &vm).hosts);
        plan.host =
            plan.hosts.first().filter(|best| best.fits).map(|best| best.host.clone()).unwrap_or_default();
        if plan.host.is_empty()
            && blockers.is_empty()
            && let Err(refusal) = state.host_for(&vm)
        {
            blockers.push(rejected(&refusal));
        }
    }
    if !blockers.is_empty() {
        plan.host.clear();
    }
    plan.blockers = blockers.iter().map(blocker).collect();
    plan.revision = state.revision;
    plan
}

fn blocker(status: &Status) -> PlanBlocker {
    PlanBlocker { message: status.message().to_owned(), detail: ErrorDetail::decode(status.details()).ok() }
}

/// Dry-runs the creation and start of a VM on a copy of the pool state.
fn rehearse(state: &PoolState, request: &PlanCreateVmRequest) -> Result<(), Status> {
    let state = &with_firmware(state);
    let refused = |refusal| rejected(&refusal);
    if !request.template.is_empty() {
        let command = service::create_command(state, from_template(request))?;
        return state.rehearse(command, pool_ms()).map(drop).map_err(refused);
    }
    let create = CreateVm { name: request.name.clone(), spec: without_template(state, request)? };
    let create = create.command(ByteCount(request.disk_size_bytes), Vec::new());
    let (mut draft, outcome) = state.rehearse(create.into(), pool_ms()).map_err(refused)?;
    if let Outcome::Task(task) = outcome {
        (draft, _) =
            draft.rehearse(TemplateCommand::StepProvisioning { task }.into(), pool_ms()).map_err(refused)?;
    }
    let vm = views::found(draft.resolve_vm(&request.name))?.id;
    let start = Command::Vm(VmCommand::start(vm, None));
    draft.rehearse(start, pool_ms()).map(drop).map_err(refused)
}

/// Returns the state with a placeholder for the firmware image that the creation of the first q35 VM imports.
fn with_firmware(state: &PoolState) -> PoolState {
    let import = ImageCommand::CreateFirmwareImage {
        name: UNNAMED.to_owned(),
        blake3: ContentHash([0; 32]),
        size: ByteCount(0),
        holders: state.members().map(|host| host.id).collect(),
        support: FirmwareSupport { uefi: true, secure_boot: true },
    };
    let has_none = state.images.values().all(|image| image.firmware.is_none());
    let imported = has_none.then(|| state.rehearse(import.into(), pool_ms()).ok()).flatten();
    imported.map_or_else(|| state.clone(), |(draft, _)| draft)
}

fn without_template(state: &PoolState, request: &PlanCreateVmRequest) -> Result<VmSpec, Status> {
    spec::from_create_request(state, &CreateVmRequest { spec: request.spec.clone(), ..Default::default() })
}

fn from_template(request: &PlanCreateVmRequest) -> CreateVmFromTemplateRequest {
    CreateVmFromTemplateRequest {
        name: request.name.clone(),
        template: request.template.clone(),
        spec: request.spec.clone(),
        disk_size_bytes: request.disk_size_bytes,
        ..Default::default()
    }
}

/// Returns the spec of the VM to be planned, and the disks of its template. Placement prefers hosts with replicas of
/// those disks.
fn planned_spec(state: &PoolState, request: &PlanCreateVmRequest) -> Result<(VmSpec, Vec<DiskSpec>), Status> {
    if request.template.is_empty() {
        return Ok((without_template(state, request)?, Vec::new()));
    }
    let (_, version) = views::found(state.resolve_version(&request.template))?;
    let disks = version.disks.iter().filter_map(|disk| Some(state.snapshots.get(disk)?.volume.into()));
    let Command::Template(TemplateCommand::CreateFromTemplate { vm, .. }) =
        service::create_command(state, from_template(request))?
    else {
        return Err(Status::internal("unexpected command for creating a VM from a template"));
    };
    Ok((vm.spec, disks.collect()))
}
