//! What precedes the proposal to start a VM.
//!
//! The state rejects every VM that has a placement as "already running or starting". That is wrong if its host is down,
//! but `apply` must give the same result as on older hosts, so [`check`] runs first.

use crate::views;
use pool_state::state::{HaPolicy, HostState, Vm};
use pool_state::{PoolState, Rejection, explain::explain};
use poold_core::context::NodeContext;
use poold_core::status::{detailed, rejected};
use proto::v1::RequestMeta;
use std::time::Duration;
use tonic::{Code, Status};

/// How long a resume waits for snapshot operations; shorter than a client's timeout.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(4);

/// Waits until no snapshot of a suspended VM is being taken or deleted, since the pool refuses to resume it meanwhile.
pub async fn wait_for_snapshots(context: &NodeContext, vm: &str) {
    let is_busy = |state: &PoolState| {
        let suspended = state.resolve_vm(vm).ok().filter(|vm| vm.is_suspended());
        let mut disks = suspended.iter().flat_map(|vm| vm.running_spec().volumes());
        disks.any(|disk| state.volumes.get(&disk).is_some_and(|disk| state.work_for(disk).is_some()))
    };
    // After the timeout, the pool's rejection explains the cause.
    let _ = tokio::time::timeout(SNAPSHOT_WAIT, context.consensus.watch().wait_for(|state| !is_busy(state)))
        .await;
}

/// Refuses to start a VM that is placed on a host that is down. All other checks are left to the pool's state machine.
pub fn check(state: &PoolState, vm: &str, meta: Option<&RequestMeta>) -> Result<(), Status> {
    match state.resolve_vm(vm) {
        Ok(vm) if views::answered(state, meta).is_none() => refusal(state, vm).map_or(Ok(()), Err),
        _ => Ok(()),
    }
}

fn refusal(state: &PoolState, vm: &Vm) -> Option<Status> {
    let host = state.hosts.get(&vm.placement?).filter(|host| host.state == HostState::Lost)?;
    if state.guest_lease(vm).is_some() {
        return None;
    }
    let name = &vm.name;
    Some(match vm.ha() {
        HaPolicy::None => rejected(&Rejection::MayStillRun { vm: name.clone(), host: host.name.clone() }),
        HaPolicy::Restart => detailed(
            Code::FailedPrecondition,
            "VM_ALREADY_PLACED",
            &format!("vm {name}"),
            &format!("the pool restarts it as soon as it can; see `poolctl vm explain {name}`"),
            &format!("it is waiting for recovery: {}", explain(state, vm).reasons.join("; ")),
        ),
    })
}
