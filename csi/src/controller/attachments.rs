//! Attaches volumes to the nodes' VMs by hot-plug, and detaches them.
//!
//! The pool lets a volume belong to one VM, and fences a VM from a volume that it has lost. No race between calls can
//! therefore give two nodes one volume.

use super::pool::{Pool, WAIT_LIMIT, has_reason, meta, optional, pause};
use super::volumes;
use crate::arguments::{Capability, required};
use crate::wire::{AttachRequest, DetachRequest, Empty};
use proto::v1::{self, SetVmRequest, Vm, VmSpec};
use std::time::{Duration, Instant};
use tonic::{Code, Result, Status};

async fn all_vms(pool: &Pool) -> Result<Vec<Vm>> {
    Ok(pool.call::<v1::ListVmsResponse>("VmService/List", ()).await?.vms)
}

/// Finds the VM whose name or host name is the node's name, or else the node's name without its domain.
async fn vm_of_node(pool: &Pool, node: &str) -> Result<Option<Vm>> {
    let vms = all_vms(pool).await?;
    for name in [node].into_iter().chain(node.split('.').next()).filter(|it| !it.is_empty()) {
        let has_host_name = |spec: &VmSpec| spec.hostname().eq_ignore_ascii_case(name);
        let mut found =
            vms.iter().filter(|vm| vm.name == name || vm.spec.as_ref().is_some_and(has_host_name));
        match (found.next(), found.next()) {
            (None, _) => {}
            (Some(vm), None) => return Ok(Some(vm.clone())),
            (Some(first), Some(second)) => {
                return Err(Status::failed_precondition(format!(
                    "node {node} may be VM {} or VM {}; change one with `poolctl vm set --hostname`",
                    first.name, second.name
                )));
            }
        }
    }
    Ok(None)
}

async fn refresh(pool: &Pool, vm: &Vm) -> Result<Vm> {
    let now: Vm = pool.call("VmService/Where", v1::VmRef { r#ref: vm.name.clone() }).await?;
    // The name of a deleted VM may belong to another by now.
    if now.id == vm.id { Ok(now) } else { Err(Status::not_found(format!("VM {} is gone", vm.name))) }
}

fn is_configured(vm: &Vm, volume: &str) -> bool {
    vm.spec.iter().flat_map(|spec| &spec.disks).any(|disk| disk == volume)
}

/// Changes a VM, and tries again if the change of another volume came between.
async fn change(pool: &Pool, vm: &Vm, request: SetVmRequest) -> Result<Vm> {
    let start = Instant::now();
    loop {
        let request = SetVmRequest { meta: meta(), vm: vm.name.clone(), ..request.clone() };
        match pool.call("VmService/Set", request).await {
            Err(status) if status.code() == Code::Aborted && start.elapsed() < WAIT_LIMIT => {
                pause(start).await
            }
            result => return result,
        }
    }
}

/// Fails if a hot-plug is not worth waiting for. The pool still carries it out when it can.
fn check_progress(vm: &Vm, volume: &str, waited: Duration) -> Result<()> {
    if waited < WAIT_LIMIT && !["paused", "suspended", "failed"].contains(&vm.state.as_str()) {
        return Ok(());
    }
    let Vm { name, state, .. } = vm;
    Err(Status::unavailable(format!(
        "volume {volume} is waiting for VM {name}, whose state is {state}; see `poolctl vm show {name}`"
    )))
}

async fn add_disk(pool: &Pool, vm: &Vm, volume: &str) -> Result<Vm> {
    let name = &vm.name;
    if vm.spec.as_ref().is_none_or(|spec| spec.bus() != "pci") || vm.pending.iter().any(|it| it == "bus") {
        let text = format!("VM {name} has no hot-plug; run `poolctl vm set {name} --bus pci` and reboot it");
        return Err(Status::failed_precondition(text));
    }
    // An imported q35 VM may default to SATA, which has no hot-plug.
    let disk_models = [(volume.into(), "virtio".into())].into();
    let is_q35 = vm.spec.as_ref().is_some_and(|spec| spec.pc.is_some());
    let pc = is_q35.then(|| v1::PcSpec { disk_models, ..Default::default() });
    let spec = Some(VmSpec { disks: vec![volume.into()], pc, ..Default::default() });
    match change(pool, vm, SetVmRequest { spec, ..Default::default() }).await {
        Err(status) if has_reason(&status, "DUPLICATE_DISK") => refresh(pool, vm).await,
        Err(status) if status.code() == Code::OutOfRange => {
            Err(Status::resource_exhausted(format!("VM {name} has no free disk slot")))
        }
        result => result,
    }
}

pub async fn attach(pool: Pool, request: AttachRequest) -> Result<Empty> {
    let node = required("node_id", &request.node_id)?;
    Capability::parse(request.volume_capability.as_ref(), Code::InvalidArgument)?;
    if request.readonly {
        return Err(Status::invalid_argument(
            "a volume can be mounted read-only, but not attached read-only",
        ));
    }
    let volume = volumes::get(&pool, &request.volume_id).await?.name;
    let mut vm = vm_of_node(&pool, &node).await?.ok_or_else(|| {
        Status::not_found(format!(
            "no VM with the labels of the token's selector has the name or host name {node}"
        ))
    })?;
    if !is_configured(&vm, &volume) {
        vm = add_disk(&pool, &vm, &volume).await?;
    }
    let start = Instant::now();
    while !vm.disks.contains(&volume) {
        check_progress(&vm, &volume, start.elapsed())?;
        pause(start).await;
        vm = refresh(&pool, &vm).await?;
    }
    Ok(Empty {})
}

/// Kubernetes detaches a volume only once it is unmounted or its node is given up. A guest that does not release the
/// disk within `unplug_timeout` is hung, and loses it by force so that the pod can start elsewhere.
pub async fn detach(pool: Pool, request: DetachRequest, unplug_timeout: Duration) -> Result<Empty> {
    let DetachRequest { volume_id: volume, node_id: node } = request;
    if volumes::find(&pool, &volume).await?.is_none() {
        return Ok(Empty {});
    }
    let has_volume = |vm: &Vm| vm.disks.contains(&volume) || is_configured(vm, &volume);
    let mut holder = match node.as_str() {
        "" => all_vms(&pool).await?.into_iter().find(has_volume),
        node => vm_of_node(&pool, node).await?,
    };
    let start = Instant::now();
    // A guest is not asked to release the disk while it migrates or starts, so that time does not count.
    let mut running_since = start;
    while let Some(vm) = holder.filter(has_volume) {
        if vm.state != "running" {
            running_since = Instant::now();
        }
        let force = !is_configured(&vm, &volume) && running_since.elapsed() > unplug_timeout;
        if !is_configured(&vm, &volume) {
            check_progress(&vm, &volume, start.elapsed().saturating_sub(unplug_timeout))?;
        }
        if force || is_configured(&vm, &volume) {
            let request = SetVmRequest { remove_disks: vec![volume.clone()], force, ..Default::default() };
            match change(&pool, &vm, request).await {
                // A migration or reboot has just begun.
                Err(status) if force && status.code() == Code::FailedPrecondition => {}
                result => drop(optional(result)?),
            }
            running_since = Instant::now();
        }
        pause(start).await;
        holder = optional(refresh(&pool, &vm).await)?;
    }
    Ok(Empty {})
}
