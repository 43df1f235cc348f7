//! Simulates start order groups. Simulated guests have no agent, so each VM runs for a fixed delay before the next one
//! starts.
//!
//! Invariant, checked whenever a host starts or stops a VM: the VM never starts or stops ahead of a VM that it must
//! wait for, unless the wait has timed out.

use crate::world::World;
use pool_state::{
    command::{CreateGroup, GroupCommand, SetGroup, VmCommand},
    limits::{STOP_REST_S, TURN_MS},
    reconcile::HostAction,
    state::{Desired, GroupRule, GroupStrength, Vm},
};
use std::time::Duration;
use types::{Subject, VmId};

/// Start delay of the group: seconds that a VM runs before the next VM starts.
const DELAY_S: u32 = 5;

/// Minimum time in milliseconds that a stopping VM waits for the next VM in its group to stop.
const STOP_MS_MIN: u64 = STOP_REST_S as u64 * 1000;

/// Upper bound on the time that any VM waits because of the start order.
const ORDER_WAIT_MAX: Duration = Duration::from_millis(3 * TURN_MS);

/// Interval for polling whether any VM still waits because of the start order.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

impl World {
    /// Puts all VMs into a start-order group, newest first, and starts those that are not running.
    pub(crate) fn start_in_order(&mut self) {
        let vms: Vec<VmId> = self.state.vms.keys().rev().copied().collect();
        let known = self.state.groups.keys().next().copied();
        let change = match known {
            Some(group) => {
                let (name, rule, strength, hosts) = (None, None, None, None);
                GroupCommand::SetGroup(SetGroup {
                    group,
                    name,
                    rule,
                    strength,
                    vms: Some(vms.clone()),
                    hosts,
                })
            }
            None => GroupCommand::CreateGroup(CreateGroup {
                name: "order".to_owned(),
                rule: GroupRule::InOrder { delay_s: DELAY_S },
                strength: GroupStrength::Should,
                vms: vms.clone(),
                hosts: Vec::new(),
            }),
        };
        self.ask_pool(change);
        for vm in vms {
            let idle = self.state.vms.get(&vm).filter(|vm| vm.placement.is_none());
            let Some(disks) = idle.map(|vm| vm.spec.volumes().collect::<Vec<_>>()) else { continue };
            disks.into_iter().for_each(|disk| self.close_volume(disk));
            self.ask_pool(VmCommand::StartVmInOrder { vm });
        }
    }

    /// Stops the VMs of the start-order group in reverse order.
    pub(crate) fn stop_in_order(&mut self) {
        let group = self.state.groups.values().next();
        let vms: Vec<VmId> = group.map(|group| group.vms.iter().rev().copied().collect()).unwrap_or_default();
        for vm in &vms {
            self.ask_pool(VmCommand::StopVmInOrder { vm: *vm });
        }
        self.wait_for(|world| {
            let mut members = vms.iter().filter_map(|vm| world.state.vms.get(vm));
            members.all(|vm| vm.placement.is_none())
        });
    }

    /// Waits until no VM is waiting for another VM in its start order.
    pub(crate) fn wait_for_start_order(&mut self) {
        let waits = |world: &Self| {
            let now_ms = world.now_ms();
            world.state.vms.values().any(|vm| world.state.start_order_blocker(vm, now_ms).is_some())
        };
        let end = self.now + ORDER_WAIT_MAX;
        while self.now < end && waits(self) {
            self.wait(POLL_INTERVAL);
        }
    }

    /// # Panics
    /// Panics if an action starts or stops a VM out of order.
    pub(crate) fn check_start_order(&self, actions: &[HostAction]) {
        for action in actions {
            let (process, stops) = match action {
                HostAction::Start { process } => (process, false),
                HostAction::Stop { process, .. } => (process, true),
                _ => continue,
            };
            let Subject::Vm(id) = process.subject else { continue };
            let Some(vm) = self.state.vms.get(&id).filter(|vm| stops == (vm.desired == Desired::Stopped))
            else {
                continue;
            };
            if let Some(other) = self.awaited_by(vm) {
                panic!("{id} does not wait for {} at {:?}", other.id, self.now);
            }
        }
    }

    /// Returns the VM that must start or stop before `vm` under its group's start order, if any.
    fn awaited_by(&self, vm: &Vm) -> Option<&Vm> {
        let now_ms = self.now_ms();
        let waited_ms = now_ms.checked_sub(vm.turn_since_ms).filter(|_| vm.turn_since_ms != 0)?;
        let group = self.state.groups.values().find(|group| group.vms.contains(&vm.id))?;
        let place = group.vms.iter().position(|other| *other == vm.id)?;
        if vm.desired == Desired::Stopped {
            let mut after = group.vms[place + 1..].iter().filter_map(|id| self.state.vms.get(id));
            let stops = |other: &&Vm| other.desired == Desired::Stopped && other.placement.is_some();
            return after.find(stops).filter(|_| waited_ms < STOP_MS_MIN);
        }
        let has_run = |other: &Vm| {
            let runs = other.is_reported_running() || other.start_cause.is_live();
            runs && now_ms >= other.running_since_ms + u64::from(DELAY_S) * 1000
        };
        let mut before = group.vms[..place].iter().filter_map(|id| self.state.vms.get(id));
        let starts =
            |other: &&Vm| other.desired == Desired::Running && other.placement.is_some() && !has_run(other);
        before.find(starts).filter(|_| waited_ms < TURN_MS)
    }
}
