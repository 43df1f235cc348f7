//! The `poolctl vm start`, `stop`, `reboot`, `pause` and `resume` commands, for one or more VMs. They are idempotent: a
//! VM that is already in the requested state is not an error.

use super::{console, end_of_task, state_and_host};
use crate::{
    batch,
    client::{Client, call, new_meta},
    failure::{Exit, Failure},
    idempotent::{self, RequestOutcome},
    session::Session,
};
use proto::limits::pool::STOP_TIMEOUT_S_MAX;
use proto::v1::{
    HostRef, ListTasksRequest, StartVmRequest, StopVmRequest, Task, Vm, VmChangeRequest,
    host_service_client::HostServiceClient, task_service_client::TaskServiceClient,
    vm_service_client::VmServiceClient,
};
use std::time::Duration;

/// Whether a command waits for the task that it has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// Wait until the task has finished.
    End,
    /// Print the started task and return without waiting for it.
    Task,
    /// Like `End`, for a start whose boot then waits for a viewer of the screen.
    ThenView,
}

impl Wait {
    /// Returns the wait mode that the `--async` flag selects.
    pub fn unless(detach: bool) -> Self {
        if detach { Self::Task } else { Self::End }
    }
}

/// Whether VMs follow their group's start order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartOrder {
    /// Start or stop the VM immediately, ignoring its group's start order.
    Ignore,
    /// Before starting or stopping a VM, wait for the VMs that precede it in its group's start or stop order.
    Follow,
}

/// Reports the outcome of a VM power command: follows the task that it started, or prints the VM if that was already in
/// the requested state.
pub(super) async fn end(
    session: &mut Session,
    done: RequestOutcome<Task, Vm>,
    what: &str,
    wait: Wait,
) -> Result<(), Failure> {
    match done {
        RequestOutcome::Applied(task) => {
            // Take the VM's name from the task, because the operator may have identified the VM by id.
            let vm = task.objects.first().map(|object| object.trim_start_matches("vm ").to_owned());
            let vm = vm.unwrap_or_default();
            end_of_task(session, task, &vm, &format!("{what} {vm}"), wait == Wait::Task).await
        }
        RequestOutcome::Unchanged(vm) => before(session, &vm),
    }
}

fn before(session: &mut Session, vm: &Vm) -> Result<(), Failure> {
    session.output.changed(vm, &format!("{} is already {}", vm.name, state_and_host(vm)))
}

/// Finds the running start task of a VM that is already starting.
async fn start_of(session: &Session, vm: &Vm) -> Result<Option<Task>, Failure> {
    let list = call!(session.client, TaskServiceClient, list, ListTasksRequest::default()).await?;
    let object = format!("vm {}", vm.name);
    let is_meant = |task: &Task| {
        task.state == "running" && task.kind == "vm.start" && task.objects.first() == Some(&object)
    };
    Ok(list.tasks.into_iter().find(is_meant))
}

/// Starts VMs.
///
/// # Errors
/// Fails if the pool rejects a request or a start fails.
pub async fn start(
    vms: Vec<String>,
    host: Option<String>,
    (turn, wait): (StartOrder, Wait),
    session: &mut Session,
) -> Result<(), Failure> {
    let in_turn = turn == StartOrder::Follow;
    let begin = async |session: &mut Session, vm: String| {
        let host = host.clone().unwrap_or_default();
        let request = StartVmRequest {
            meta: new_meta(),
            vm: vm.clone(),
            host: host.clone(),
            in_turn,
            wait_for_viewer: wait == Wait::ThenView,
        };
        let answer = call!(session.client, VmServiceClient, start, request).await;
        let runs = |vm: &Vm| matches!(vm.state.as_str(), "running" | "starting" | "migrating");
        let done = idempotent::vm(session, &vm, answer, "VM_ALREADY_PLACED", runs).await?;
        let RequestOutcome::Unchanged(vm) = done else { return Ok(done) };
        if !host.is_empty() {
            let wanted = call!(session.client, HostServiceClient, show, HostRef { r#ref: host }).await?.name;
            if wanted != vm.host {
                let cause = format!("it already runs on host {}", vm.host);
                let failure =
                    Failure::new(Exit::Blocked, "VM_ALREADY_PLACED", format!("vm {}", vm.name), cause);
                return Err(failure.with_remedy(format!("poolctl vm migrate {} --to {wanted}", vm.name)));
            }
        }
        let started = if vm.state == "starting" { start_of(session, &vm).await? } else { None };
        Ok(started.map_or(RequestOutcome::Unchanged(vm), RequestOutcome::Applied))
    };
    batch::together(session, vms, begin, async |session, done| end(session, done, "starting", wait).await)
        .await
}

/// Starts one VM and attaches to its screen or serial console.
///
/// # Errors
/// Fails if several VMs are given, the start fails, or the console can't be opened.
pub async fn start_attached(
    vms: Vec<String>,
    host: Option<String>,
    session: &mut Session,
) -> Result<(), Failure> {
    let Ok([vm]) = <[String; 1]>::try_from(vms) else {
        return Err(Failure::new(Exit::Usage, "USAGE", "--console", "it needs exactly one VM"));
    };
    start(vec![vm.clone()], host, (StartOrder::Ignore, Wait::ThenView), session).await?;
    console::attach(vm, session).await
}

/// Part of `--timeout` that is reserved for flushing volumes and reporting after the guest has shut down.
const CLEANUP_MARGIN: Duration = Duration::from_secs(15);

/// Derives the guest's shutdown timeout in seconds from `--timeout`. The pool ignores a value below the VM's own
/// setting.
fn guest_timeout_s(limit: Option<Duration>) -> u32 {
    let seconds = limit.map_or(0, |limit| limit.saturating_sub(CLEANUP_MARGIN).as_secs());
    u32::try_from(seconds).unwrap_or(u32::MAX).min(STOP_TIMEOUT_S_MAX)
}

/// Shuts down VMs, or powers them off if `force` is set.
///
/// # Errors
/// Fails if the pool rejects a request or a stop fails.
pub async fn stop(
    vms: Vec<String>,
    force: bool,
    (turn, wait): (StartOrder, Wait),
    session: &mut Session,
) -> Result<(), Failure> {
    let in_turn = turn == StartOrder::Follow;
    let begin = async |session: &mut Session, vm: String| {
        // When following the group's start order, send a timeout of 0, so that each VM uses its own shutdown timeout.
        let guest_timeout_s = if in_turn { 0 } else { guest_timeout_s(session.client.limit()) };
        let request = StopVmRequest { meta: new_meta(), vm: vm.clone(), force, guest_timeout_s, in_turn };
        let answer = call!(session.client, VmServiceClient, stop, request).await;
        idempotent::vm(session, &vm, answer, "VM_IS_STOPPED", |vm| vm.state == "stopped").await
    };
    batch::together(session, vms, begin, async |session, done| end(session, done, "stopping", wait).await)
        .await
}

/// Reboots VMs.
///
/// # Errors
/// Fails if the pool rejects a request or a reboot fails.
pub async fn reboot(vms: Vec<String>, force: bool, wait: Wait, session: &mut Session) -> Result<(), Failure> {
    let begin = async |session: &mut Session, vm: String| {
        Ok(RequestOutcome::Applied(begin_reboot(vm, force, &session.client).await?))
    };
    batch::together(session, vms, begin, async |session, done| end(session, done, "rebooting", wait).await)
        .await
}

/// Starts the task that reboots a VM or container.
pub(crate) async fn begin_reboot(vm: String, force: bool, client: &Client) -> Result<Task, Failure> {
    let request = StopVmRequest { meta: new_meta(), vm, force, ..StopVmRequest::default() };
    call!(client, VmServiceClient, reboot, request).await
}

/// Pauses VMs.
///
/// # Errors
/// Fails if the pool is unreachable or rejects a request.
pub async fn pause(vms: Vec<String>, session: &mut Session) -> Result<(), Failure> {
    let pause = async |session: &mut Session, vm: String| {
        let request = VmChangeRequest { meta: new_meta(), vm };
        let vm = call!(session.client, VmServiceClient, pause, request).await?;
        super::tell(session, vm)
    };
    batch::each(session, vms, pause).await
}

/// Resumes a paused VM.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn resume(session: &mut Session, vm: String) -> Result<(), Failure> {
    let request = VmChangeRequest { meta: new_meta(), vm: vm.clone() };
    let answer = call!(session.client, VmServiceClient, resume, request).await;
    match idempotent::vm(session, &vm, answer, "VM_NOT_PAUSED", |vm| vm.state == "running").await? {
        RequestOutcome::Applied(vm) => super::tell(session, vm),
        RequestOutcome::Unchanged(vm) => before(session, &vm),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_gets_what_the_command_may_take_without_the_end() {
        let seconds = |limit: u64| guest_timeout_s(Some(Duration::from_secs(limit)));
        assert_eq!([10, 300, 86_400].map(seconds), [0, 285, STOP_TIMEOUT_S_MAX]);
        assert_eq!(guest_timeout_s(None), 0);
    }
}
