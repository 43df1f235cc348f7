//! `pool shutdown`: stops all VMs in order, and starts them again at the next power-on.

use crate::apply::{Applied, Change, truncate_text};
use crate::command::PoolCommand;
use crate::state::{Desired, EventKind, PoolState, Shutdown, Table, Vm};
use crate::{limits::TURN_MS, outcome::Outcome};
use types::VmId;

/// Time after a power-on for which a VM waits for hosts and replicas. It then counts as failed.
const START_WITHIN_MS: u64 = 15 * 60_000;

impl PoolState {
    /// Returns whether the pool stops its VMs, or waits for the next power-on.
    pub fn is_shut_down(&self) -> bool {
        self.shutdown.as_ref().is_some_and(|it| it.started_ms.is_none())
    }

    /// Returns whether every host that is up has booted since the shutdown. A witness may have its own power.
    fn was_powered_on(&self, shutdown: &Shutdown) -> bool {
        let mut up = self.members().filter(|host| host.is_up() && !host.is_witness()).peekable();
        up.peek().is_some() && up.all(|host| shutdown.boots.get(&host.id) != Some(&host.boot_id))
    }

    /// Returns the commands that the leader tries next. A start order holds only if they are applied in this order.
    pub(crate) fn shutdown_steps(&self) -> Vec<PoolCommand> {
        let Some(shutdown) = &self.shutdown else { return Vec::new() };
        let in_stop_order = |mut vms: Vec<VmId>| {
            vms.sort_by_cached_key(|id| {
                (self.stops_after(*id).count(), self.vms.get(id).map(|vm| vm.spec.priority))
            });
            vms.into_iter()
        };
        if shutdown.started_ms.is_some() {
            let vms = in_stop_order(shutdown.vms.keys().copied().collect()).rev();
            vms.map(|vm| PoolCommand::StartAfterShutdown { vm }).collect()
        } else if self.was_powered_on(shutdown) {
            vec![PoolCommand::StartUp]
        } else {
            let running = self.vms.values().filter(|vm| runs(vm)).map(|vm| vm.id);
            in_stop_order(running.collect()).map(|vm| PoolCommand::StopForShutdown { vm }).collect()
        }
    }
}

fn runs(vm: &Vm) -> bool {
    vm.placement.is_some() && vm.desired != Desired::Stopped
}

impl Change<'_> {
    pub(super) fn shut_down(&mut self) -> Applied {
        let mut boots = Table::default();
        self.state.members().for_each(|host| boots.insert(host.id, host.boot_id.clone()));
        let vms = self.state.shutdown.take().unwrap_or_default().vms;
        self.state.shutdown = Some(Shutdown { boots, vms, started_ms: None });
        self.pool_event(format!("shuts down, as requested by {}", self.principal));
        Ok(Outcome::Done)
    }

    pub(super) fn start_up(&mut self) -> Applied {
        if let Some(shutdown) = self.state.shutdown.take_if(|it| it.started_ms.is_none()) {
            self.state.shutdown =
                (!shutdown.vms.is_empty()).then_some(Shutdown { started_ms: Some(self.time_ms), ..shutdown });
            self.pool_event("starts the VMs that ran before its shutdown".to_owned());
        }
        Ok(Outcome::Done)
    }

    pub(super) fn stop_for_shutdown(&mut self, id: VmId) -> Applied {
        let vm = self.state.vm(id)?;
        let Some(host) = vm.placement.filter(|_| runs(vm) && self.state.is_shut_down()) else {
            return Ok(Outcome::Done);
        };
        if !self.state.temporary_vms.contains(&id)
            && let Some(shutdown) = &mut self.state.shutdown
        {
            shutdown.vms.insert(id, host);
        }
        self.request_stop(id, crate::state::StopMode::Clean, None, true)
    }

    pub(super) fn start_after_shutdown(&mut self, id: VmId) -> Applied {
        let Some(mut shutdown) = self.state.shutdown.clone() else { return Ok(Outcome::Done) };
        let Some((started_ms, host)) = shutdown.started_ms.zip(shutdown.vms.remove(&id)) else {
            return Ok(Outcome::Done);
        };
        let waited_ms = self.time_ms.saturating_sub(started_ms);
        if self.state.vms.get(&id).is_some_and(|vm| !runs(vm)) {
            // A predecessor that is not placed yet would not be waited for.
            let group =
                self.state.groups.values().find(|group| group.is_in_order() && group.vms.contains(&id));
            let mut before = group.into_iter().flat_map(|group| &group.vms).take_while(|other| **other != id);
            if let Some(other) = before.find(|other| waited_ms < TURN_MS && shutdown.vms.contains(other)) {
                return Err(self.state.without_host(self.state.vm(*other)?));
            }
            let (unchanged, host) = (self.state.clone(), self.host_to_start_at(id, Some(*host)).ok());
            match self.start_vm_in_order(id, host) {
                Ok(_) => {}
                Err(obstacle) if waited_ms < START_WITHIN_MS => return Err(obstacle),
                Err(obstacle) => {
                    *self.state = unchanged;
                    let problem =
                        truncate_text(&format!("it did not start after the pool's shutdown: {obstacle}"));
                    self.vm_mut(id)?.problem = Some(problem.clone());
                    self.vm_event(EventKind::VmFailed, id, problem);
                }
            }
        }
        self.state.shutdown = (!shutdown.vms.is_empty()).then_some(shutdown);
        Ok(Outcome::Done)
    }
}
