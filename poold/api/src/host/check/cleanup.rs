//! Deletes the temporary VMs and images of host checks.
//!
//! A check deletes its own objects when it ends. Leftovers are found by name: each host deletes those of checks that it
//! no longer coordinates, and the leader deletes those whose coordinator is not up.

use pool_state::command::{ImageCommand, VmCommand};
use pool_state::state::{Desired, Host, StopMode};
use pool_state::{Command, PoolState};
use poold_core::{context::NodeContext, polling};
use poold_host::check::RunName;
use proto::HostId;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum number of checks that one host coordinates at a time; each holds a kernel in memory and runs a VM.
const RUNS_MAX: usize = 4;

/// Interval between searches for leftovers of host checks.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

/// Delay between the steps in which a host check deletes its own temporary objects.
const STEP_INTERVAL: Duration = Duration::from_millis(100);

/// The set of host checks that this daemon is coordinating. Clones share the set.
#[derive(Debug, Clone, Default)]
pub struct Runs(Arc<Mutex<BTreeSet<RunName>>>);

/// Guard that keeps a host check registered as running; dropping the guard unregisters it.
pub struct RunGuard {
    runs: Runs,
    name: RunName,
}

impl Runs {
    /// Registers a new run of the host check, or returns `None` if too many are in progress.
    pub(super) fn begin(&self, coordinator: HostId) -> Option<RunGuard> {
        let name = RunName { coordinator, number: uuid::Uuid::new_v4().as_fields().0 };
        let mut names = self.lock();
        (names.len() < RUNS_MAX && names.insert(name)).then(|| RunGuard { runs: self.clone(), name })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<RunName>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RunGuard {
    pub fn name(&self) -> RunName {
        self.name
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.runs.lock().remove(&self.name);
    }
}

/// Returns the next commands for deleting the VMs and images of the host checks that `is_chosen` selects, or `None` if
/// none are left.
fn next_steps(state: &PoolState, is_chosen: impl Fn(RunName) -> bool) -> Option<Vec<Command>> {
    let is_due = |name: &str| RunName::of_object(name).is_some_and(&is_chosen);
    let vms: Vec<_> = state.vms.values().filter(|vm| is_due(&vm.name)).collect();
    if vms.is_empty() {
        // Delete the check's images, except any that an operator has since assigned to another VM.
        let is_used = |id| state.vms.values().any(|vm| vm.spec.images().any(|image| image == id));
        let images = state.images.values().filter(|image| is_due(&image.name) && !is_used(image.id));
        let steps: Vec<_> =
            images.map(|image| Command::Image(ImageCommand::DeleteImage { image: image.id })).collect();
        return (!steps.is_empty()).then_some(steps);
    }
    let steps = vms.into_iter().filter_map(|vm| {
        let stop = VmCommand::stop(vm.id, StopMode::Force);
        let Some(host) = vm.placement else {
            return Some(match vm.firmware_volume {
                _ if vm.is_suspended() => stop,
                Some(_) => VmCommand::DeleteVmWithDisks { vm: vm.id },
                None => VmCommand::DeleteVm { vm: vm.id },
            });
        };
        // If the VM's host is down, propose the stop again even if one is pending: the new one completes immediately.
        let is_stopping =
            vm.desired == Desired::Stopped && vm.stop_mode == StopMode::Force && is_up(state, host);
        (!is_stopping).then_some(stop)
    });
    Some(steps.map(Command::Vm).collect())
}

fn is_up(state: &PoolState, host: HostId) -> bool {
    state.hosts.get(&host).is_some_and(Host::is_up)
}

/// Deletes the test VMs and images that the host check `name` created, and waits until they are gone.
pub async fn remove(context: &NodeContext, name: RunName) {
    while let Some(steps) = next_steps(&context.consensus.local(), |run| run == name) {
        for step in steps {
            context.report(step).await;
        }
        tokio::time::sleep(STEP_INTERVAL).await;
    }
}

/// Periodically deletes the objects left behind by host checks that are no longer running, until the daemon stops.
pub async fn sweep(context: NodeContext, runs: Runs) {
    if !context.caught_up().await {
        return;
    }
    loop {
        let state = context.consensus.local();
        let is_over = |run: RunName| match run.coordinator == context.host {
            true => !runs.lock().contains(&run),
            false => {
                !is_up(&state, run.coordinator) && context.consensus.confirmed_leader() == Some(context.host)
            }
        };
        for step in next_steps(&state, is_over).unwrap_or_default() {
            context.report(step).await;
        }
        tokio::select! {
            () = polling::next(SWEEP_INTERVAL) => {}
            () = context.shutdown.cancelled() => return,
        }
    }
}
