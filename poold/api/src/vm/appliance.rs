//! The call `VmService.DescribeAppliance`.

use super::snapshots;
use crate::views;
use ovf::{
    Hardware,
    export::{self, Options, Source},
};
use pool_state::{PoolState, Rejection, rejection::VmRejection};
use poold_core::status::{detailed, rejected};
use proto::{
    TaskId,
    v1::{self, ApplianceDescription, DescribeApplianceRequest},
};
use tonic::{Code, Status};

/// Describes a stopped VM or a VM snapshot. Disks are resolved by name, so that a limited role gets only its own.
pub fn describe(
    state: &PoolState,
    request: &DescribeApplianceRequest,
) -> Result<ApplianceDescription, Status> {
    let hardware = match request.target.as_str() {
        "" | "vmware" => Hardware::Vmware,
        "virtualbox" => Hardware::VirtualBox,
        _ => return Err(Status::invalid_argument("the target must be `vmware` or `virtualbox`")),
    };
    let options = Options { hardware, keep_macs: request.keep_macs };
    let (name, snapshot) = request.vm.split_once('@').unwrap_or((&request.vm, ""));
    let vm = views::vm(state, views::found(state.resolve_vm(name))?);
    export::check(&vm, snapshot).map_err(|error| {
        let object = format!("vm {}", vm.name);
        let message = format!("{object} can't be exported: {error}");
        detailed(Code::FailedPrecondition, error.reason_code(), &object, &error.remedy(), &message)
    })?;
    if snapshot.is_empty() {
        return Ok(export::describe(&vm, present_disks(state, &vm)?, options));
    }
    let snapshot = views::found(state.resolve_vm_snapshot(&request.vm))?;
    if !snapshot.is_ready() {
        let (snapshot, task) = (format!("{}@{}", vm.name, snapshot.name), TaskId(snapshot.id.0));
        return Err(rejected(&Rejection::from(VmRejection::SnapshotNotReady { snapshot, task })));
    }
    let snapshot = snapshots::view(state, snapshot);
    let mut appliance = export::describe(&vm, snapshot_disks(state, &snapshot)?, options);
    appliance.warnings.splice(..0, export::snapshot_warning(&vm, &snapshot));
    Ok(appliance)
}

fn present_disks(state: &PoolState, vm: &v1::Vm) -> Result<Vec<Source>, Status> {
    let source = |name: &String| {
        let size_bytes = views::found(state.resolve_volume(name))?.size.0;
        Ok(Source { volume: name.clone(), snapshot: String::new(), size_bytes })
    };
    vm.disks.iter().map(source).collect()
}

fn snapshot_disks(state: &PoolState, snapshot: &v1::VmSnapshot) -> Result<Vec<Source>, Status> {
    let source =
        |name: &String| Ok(views::snapshot(state, views::found(state.resolve_snapshot(name))?).into());
    snapshot.disks.iter().map(source).collect()
}
