//! Explains why a VM whose host is down can't be started.
//!
//! The state rejects every VM that has a placement as "already running or starting". That is wrong if its host is down,
//! but `apply` must give the same result as on older hosts, so this check runs first.

use crate::views;
use pool_state::state::{HaPolicy, HostState, Vm};
use pool_state::{PoolState, Rejection, explain::explain};
use poold_core::status::{detailed, rejected};
use proto::v1::RequestMeta;
use tonic::{Code, Status};

/// Refuses to start a VM that is placed on a host that is down. All other checks are left to the pool's state machine.
pub fn check(state: &PoolState, vm: &str, meta: Option<&RequestMeta>) -> Result<(), Status> {
    match state.resolve_vm(vm) {
        Ok(vm) if views::answered(state, meta).is_none() => refusal(state, vm).map_or(Ok(()), Err),
        _ => Ok(()),
    }
}

fn refusal(state: &PoolState, vm: &Vm) -> Option<Status> {
    let host = state.hosts.get(&vm.placement?).filter(|host| host.state == HostState::Lost)?;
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
