//! Start order: in an ordered group, a VM starts once the guest agent of its predecessor responds, and stops once its
//! successor has stopped.
//!
//! ```text
//!  start   db ── answers, or has run for the delay, or 2 minutes ──▶ app ──▶ web
//!  stop    db ◀── has stopped ── app ◀── has stopped ── web
//! ```
//! All VMs are placed immediately, which reserves their resources; each host then waits for its VM's turn. The turn is
//! derived from the pool state and the time, so no VM waits forever, whichever host leads or fails. A VM that is
//! started alone finds the others running and doesn't wait.

use crate::{
    apply::{Applied, Change, find_mut},
    limits::{STOP_REST_S, TURN_MS},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, VmRejection},
    state::{Desired, EventKind, Group, GroupRule, PoolState, StartCause, StopMode, Vm},
};
use types::HostId;
use types::{Epoch, VmId};

/// Returns the longest time for which a stopping VM may delay the next one: its shutdown timeout plus the time to close
/// its volumes.
fn stop_ms(vm: &Vm) -> u64 {
    u64::from(vm.stop_timeout_s().saturating_add(STOP_REST_S)) * 1000
}

fn runs(vm: &Vm) -> bool {
    vm.is_reported_running() || vm.start_cause.is_live()
}

/// Returns whether the guest's agent has responded in an earlier boot but not since the current one began.
fn agent_is_silent(vm: &Vm) -> bool {
    vm.answered_ms != 0 && vm.answered_ms < vm.running_since_ms
}

/// Returns the time at which `vm` counts as ready, so that its successor in the start order may start. Returns `None`
/// if `vm` is not running.
fn ready_ms(vm: &Vm, delay_ms: u64) -> Option<u64> {
    let ms = match vm.answered_ms {
        0 => vm.running_since_ms.saturating_add(delay_ms),
        _ if agent_is_silent(vm) => vm.running_since_ms.saturating_add(TURN_MS),
        answered_ms => answered_ms,
    };
    runs(vm).then_some(ms)
}

impl PoolState {
    /// Returns the start order group that a VM belongs to, and the group's delay in milliseconds.
    fn order_of(&self, vm: VmId) -> Option<(&Group, u64)> {
        self.groups.values().find_map(|group| match group.rule {
            GroupRule::InOrder { delay_s } if group.vms.contains(&vm) => {
                Some((group, u64::from(delay_s) * 1000))
            }
            _ => None,
        })
    }

    /// Returns whether a VM is in a start order group, in which case the pool must be told when its guest agent
    /// responds.
    pub(crate) fn is_in_order(&self, vm: VmId) -> bool {
        self.order_of(vm).is_some()
    }

    /// Returns the running or starting VMs that precede `vm` in its start order group.
    fn started_before<'a>(&'a self, group: &'a Group, vm: VmId) -> impl Iterator<Item = &'a Vm> {
        let before = group.vms.iter().take_while(move |id| **id != vm).filter_map(move |id| self.vms.get(id));
        before.filter(|vm| vm.desired == Desired::Running && vm.placement.is_some())
    }

    fn successors_in_order<'a>(&'a self, group: &'a Group, vm: VmId) -> impl Iterator<Item = &'a Vm> {
        group.vms.iter().skip_while(move |id| **id != vm).skip(1).filter_map(move |id| self.vms.get(id))
    }

    /// Returns the VMs that must stop before `vm`, because its group starts them later.
    pub fn stops_after(&self, vm: VmId) -> impl Iterator<Item = &Vm> {
        self.order_of(vm).into_iter().flat_map(move |(group, _)| self.successors_in_order(group, vm))
    }

    /// Returns the VM that `vm` must wait for before it starts or stops, or `None` if it need not wait.
    #[must_use]
    pub fn start_order_blocker(&self, vm: &Vm, now_ms: u64) -> Option<&Vm> {
        let has_started = vm.is_reported_running() && vm.desired != Desired::Stopped;
        if vm.turn_since_ms == 0 || has_started {
            return None;
        }
        let (group, delay_ms) = self.order_of(vm.id)?;
        if vm.desired == Desired::Stopped {
            let is_stopping = |it: &&Vm| it.desired == Desired::Stopped && it.placement.is_some();
            let longest_ms: u64 = self.successors_in_order(group, vm.id).map(stop_ms).sum();
            let is_late = now_ms >= vm.turn_since_ms.saturating_add(longest_ms);
            return self.successors_in_order(group, vm.id).find(is_stopping).filter(|_| !is_late);
        }
        let mut turn_ms = vm.turn_since_ms;
        let mut awaited = None;
        for before in self.started_before(group, vm.id) {
            let latest_ms = turn_ms.saturating_add(TURN_MS);
            let at_ms = ready_ms(before, delay_ms).map_or(latest_ms, |ready_ms| ready_ms.min(latest_ms));
            if at_ms > now_ms && awaited.is_none() {
                awaited = Some(before);
            }
            turn_ms = turn_ms.max(at_ms);
        }
        // Ignore the start order if the wait would exceed the group's maximum: a leader with a wrong clock may have
        // recorded a start time years in the future.
        let longest_ms = TURN_MS.saturating_mul(group.vms.len() as u64);
        awaited.filter(|_| turn_ms.saturating_sub(now_ms) <= longest_ms)
    }
}

impl Change<'_> {
    /// Returns the time from which a starting VM waits for its predecessor in its group's start order, or 0 if it
    /// doesn't wait. Only automatic restarts and HA recoveries wait, because after a power failure they would start all
    /// VMs of a group at once.
    pub(crate) fn start_order_since_ms(&self, id: VmId, cause: StartCause) -> u64 {
        let waits = matches!(cause, StartCause::Restart | StartCause::Recovery) && self.state.is_in_order(id);
        if waits { self.time_ms } else { 0 }
    }

    pub(crate) fn start_vm_in_order(&mut self, id: VmId, host: Option<HostId>) -> Applied {
        let started = self.start_vm(id, host)?;
        let Some((group, _)) = self.state.order_of(id) else { return Ok(started) };
        let longest_ms = TURN_MS.saturating_mul(self.state.started_before(group, id).count() as u64);
        self.wait_for_turn(id, longest_ms)?;
        Ok(started)
    }

    pub(crate) fn request_stop(
        &mut self,
        id: VmId,
        mode: StopMode,
        within_s: Option<u32>,
        in_order: bool,
    ) -> Applied {
        let is_stopping = self.state.vms.get(&id).is_some_and(|vm| vm.desired == Desired::Stopped);
        let stopped = match within_s {
            Some(seconds) => self.stop_vm_within(id, seconds),
            None => self.stop_vm(id, mode),
        }?;
        // A VM that is already stopping or stopped is not delayed by its group's start order.
        if !in_order || is_stopping || self.state.vm(id)?.placement.is_none() {
            return Ok(stopped);
        }
        let Some((group, _)) = self.state.order_of(id) else { return Ok(stopped) };
        let longest_ms = self.state.successors_in_order(group, id).map(stop_ms).sum();
        self.wait_for_turn(id, longest_ms)?;
        Ok(stopped)
    }

    /// Makes a VM wait for the other VMs in its start order, and extends its task's deadline by `longest_ms`.
    fn wait_for_turn(&mut self, id: VmId, longest_ms: u64) -> Result<(), Rejection> {
        let time_ms = self.time_ms;
        let vm = self.vm_mut(id)?;
        vm.turn_since_ms = time_ms;
        if let Some(task) = vm.task {
            let task = find_mut(&mut self.state.tasks, &task, ObjectKind::Task)?;
            task.deadline_ms = task.deadline_ms.saturating_add(longest_ms);
        }
        Ok(())
    }

    /// Emits an event if a VM was started because its wait for an earlier VM in its group's start order timed out.
    pub(crate) fn report_skipped_predecessor(&mut self, id: VmId) -> Result<(), Rejection> {
        let since_ms = self.state.vm(id)?.turn_since_ms;
        if since_ms == 0 || self.time_ms < since_ms.saturating_add(TURN_MS) {
            return Ok(());
        }
        let Some((group, _)) = self.state.order_of(id) else { return Ok(()) };
        let Some(silent) = self.state.started_before(group, id).find(|vm| !runs(vm) || agent_is_silent(vm))
        else {
            return Ok(());
        };
        let (silent, group) = (silent.name.clone(), group.name.clone());
        let message =
            format!("started without waiting for vm {silent} of group {group}, which does not respond");
        self.vm_event(EventKind::VmRunning, id, message);
        Ok(())
    }

    /// Records the first response of a VM's guest agent since the VM booted.
    pub(crate) fn vm_answers(&mut self, id: VmId, epoch: Epoch) -> Applied {
        self.placed_at(id, epoch)?;
        let time_ms = self.time_ms;
        let vm = self.vm_mut(id)?;
        vm.answered_ms = time_ms.max(vm.running_since_ms);
        Ok(Outcome::Vm(id))
    }

    /// Checks that no VM is in more than one start order group, because two orders could deadlock.
    pub(crate) fn check_one_order(&self, group: &Group) -> Result<(), Rejection> {
        let others =
            || self.state.groups.values().filter(|other| other.id != group.id && other.is_in_order());
        for vm in &group.vms {
            if let Some(other) = others().find(|other| other.vms.contains(vm)) {
                let (vm, group) = (self.state.vm(*vm)?.name.clone(), other.name.clone());
                return Err(VmRejection::HasOrder { vm, group }.into());
            }
        }
        Ok(())
    }
}
