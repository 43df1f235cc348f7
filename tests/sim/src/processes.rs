//! Simulated volume processes. Each is an owner that the pool has placed on a host, for an operator or for an internal
//! task.

use crate::parts::{Guest, Process};
use crate::vm::Machine;
use crate::world::World;
use pool_state::{
    command::{ServiceEnd, VolumeCommand},
    reconcile::{HostAction, reconcile_work},
    state::{Position, Volume, VolumeWork},
    workload::{DesiredRunState, Workload, WorkloadKind},
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use storage::owner::{ActivationStart, ReplicaEndpoint, ReplicaRoute, VolumeConfig};
use storage::simulation::owner::{Command, CommandId, Input, Output, Owner, Reply};
use storage::{EpochStart, Tail, VolumeOp};
use types::{Epoch, HostId, StoreId, VolumeId};

/// Builds the owner's configuration of a volume from the pool state.
pub(crate) fn config_of(world: &World, volume: &Volume) -> VolumeConfig {
    let endpoint = |id: &StoreId| {
        let store = world.state.store(*id).filter(|store| store.host.is_member())?;
        store.fingerprint()?;
        let isr = volume.isr_member(*id).map(|member| member.incarnation.clone());
        Some(ReplicaEndpoint {
            store: *id,
            in_second_zone: false,
            route: ReplicaRoute::Unix(PathBuf::new()),
            isr,
        })
    };
    let start =
        |start: &pool_state::state::EpochStart| EpochStart { epoch: start.epoch, start: start.start_seq };
    VolumeConfig {
        volume: volume.id,
        size: volume.size,
        epoch: volume.epoch,
        isr_version: volume.isr_version,
        secret: volume.secret.clone().unwrap_or(types::AttachmentSecret([0; 32])),
        replicas: volume.replicas.iter().filter_map(endpoint).collect(),
        epoch_history: volume.epoch_history.iter().map(start).collect(),
        min_isr: u32::try_from(volume.min_isr()).unwrap_or(u32::MAX),
    }
}

fn op_of(work: VolumeWork) -> VolumeOp {
    match work {
        VolumeWork::Snapshot { snapshot } => VolumeOp::Snapshot { snapshot },
        VolumeWork::DeleteSnapshot { snapshot } => VolumeOp::DeleteSnapshot { snapshot },
        VolumeWork::Revert { snapshot } => VolumeOp::Revert { snapshot },
        VolumeWork::Clone { origin, snapshot, at } => {
            VolumeOp::Clone { origin, snapshot, at: Tail { epoch: at.epoch, sequence: at.sequence } }
        }
    }
}

impl World {
    /// Delivers queued inputs to the volume owners until the queue is empty or `messages_left` reaches zero, which is
    /// when a planned fault is due.
    pub(crate) fn run(&mut self) {
        let mut inputs = 0;
        while self.messages_left != Some(0)
            && let Some((id, input)) = self.queue.pop_front()
        {
            self.messages_left = self.messages_left.map(|left| left - 1);
            inputs += 1;
            assert!(inputs < 200_000, "{id} has no rest: {input:?}");
            let now = self.now;
            let Some(process) = self.processes.get_mut(&id) else { continue };
            for output in process.owner.handle(now.saturating_sub(process.born), [input]) {
                self.perform(id, output);
            }
        }
    }

    fn perform(&mut self, id: VolumeId, output: Output) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        match output {
            Output::Connect { store, .. } => {
                process.routes.insert(store);
                self.connect(id, store);
            }
            Output::Disconnect { store } => {
                process.routes.remove(&store);
                self.conns.retain(|_, conn| (conn.volume, conn.store) != (id, store));
            }
            Output::Drop { store, generation } => {
                self.conns.remove(&generation);
                self.dropped.push((id, store));
            }
            Output::Send { generation, request, data, .. } => self.serve(generation, request, data),
            Output::Reply { id: command, reply } => _ = process.replies.insert(command, reply),
        }
    }

    /// Reconciles volume and VM processes with the pool state and commits their reports.
    pub(crate) fn reconcile_processes(&mut self) {
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            let is_wanted =
                |volume: &Volume| volume.epoch == self.processes[&id].epoch && volume.owner.is_some();
            if !self.state.volumes.get(&id).is_some_and(is_wanted) {
                self.end(id);
            }
        }
        let open: Vec<VolumeId> =
            self.state.volumes.values().filter(|it| it.service.is_some()).map(|it| it.id).collect();
        open.into_iter().for_each(|id| self.reconcile_volume_process(id));
        self.run_machines();
    }

    /// Returns whether any volume owner has finished opening its volume or performing an operation, and its host has
    /// yet to report that to the pool.
    pub(crate) fn has_pending_reports(&self) -> bool {
        let is_reported = |process: &Process| {
            let of_work = process.work.is_some_and(|(number, _)| process.replies.contains_key(&number));
            of_work || process.replies.contains_key(&process.opening)
        };
        self.processes.values().any(is_reported)
    }

    pub(crate) fn end(&mut self, id: VolumeId) {
        self.processes.remove(&id);
        self.conns.retain(|_, conn| conn.volume != id);
        self.queue.retain(|(volume, _)| *volume != id);
    }

    /// Kills all processes of a host, as on power loss.
    pub(crate) fn end_processes_at(&mut self, host: HostId) {
        self.machines.values_mut().filter(|machine| machine.host == host).for_each(Machine::die);
        let there = self.processes.iter().filter(|(_, process)| process.host == host);
        for id in there.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end(id);
        }
    }

    fn reconcile_volume_process(&mut self, id: VolumeId) {
        let Some(workload) = self.state.workload(types::Subject::Volume(id)) else { return };
        let Workload { host, wanted, is_reported, .. } = workload;
        let WorkloadKind::Volume(volume, _) = workload.kind else { return };
        let (epoch, config) = (volume.epoch, config_of(self, volume));
        let is_due = workload.is_due(&self.state.settings.timing, self.now_ms());
        // Do nothing while the host is down, since only its daemon can start processes or report their state.
        if self.hosts.get(&host).is_none_or(|it| it.down_since.is_some()) {
            return;
        }
        let report = |world: &mut Self, command: VolumeCommand| {
            let _ = world.apply(&host.to_string(), command.into());
        };
        let Some(process) = self.processes.get_mut(&id) else {
            match wanted {
                DesiredRunState::Ended(_) => {
                    report(
                        self,
                        VolumeCommand::VolumeServiceEnded { volume: id, epoch, end: ServiceEnd::Closed },
                    );
                }
                _ if is_reported => {
                    let end = ServiceEnd::Died { problem: "its process died".into() };
                    report(self, VolumeCommand::VolumeServiceEnded { volume: id, epoch, end });
                }
                // Like the daemon, start no volume process until the replica inventory has identified the newest
                // replica.
                _ if is_due && !self.state.awaits_inventory(id) => {
                    self.begin(id, host, config, ActivationStart::Recover);
                }
                _ => {}
            }
            return;
        };
        if let DesiredRunState::Ended(_) = wanted {
            self.end(id);
            return report(
                self,
                VolumeCommand::VolumeServiceEnded { volume: id, epoch, end: ServiceEnd::Closed },
            );
        }
        match process.replies.remove(&process.opening) {
            Some(Reply::Activated(Ok(_))) => {
                let uri = "nbd://".to_owned();
                report(self, VolumeCommand::VolumeServing { volume: id, epoch, uri });
            }
            Some(Reply::Activated(Err(error))) => {
                let end = ServiceEnd::Died { problem: error.to_string() };
                self.end(id);
                return report(self, VolumeCommand::VolumeServiceEnded { volume: id, epoch, end });
            }
            _ => {}
        }
        self.update(id, config);
        self.work_on(id, host, epoch);
        self.continue_full_clone(id, host);
    }

    /// Lets the guest's checker accept stale data if a volume is opened without an undamaged in-sync replica. A damaged
    /// log tail looks like a torn write, so only a comparison with another replica could detect the lost writes.
    fn settle_doubts(&mut self, id: VolumeId, config: &VolumeConfig) {
        if !self.doubted.remove(&id) {
            return;
        }
        let is_sound = |replica: &ReplicaEndpoint| {
            let serves = self.slot(replica.store).is_some_and(|slot| slot.engine.is_some());
            serves
                && self.damaged_store != Some(replica.store)
                && replica.isr.as_ref() == Some(&self.incarnation_of(replica.store))
        };
        if !config.replicas.iter().any(is_sound) {
            self.guests.get_mut(&id).map(Guest::allow_stale);
        }
    }

    pub(crate) fn begin(&mut self, id: VolumeId, host: HostId, config: VolumeConfig, start: ActivationStart) {
        self.settle_doubts(id, &config);
        let opening = CommandId(self.fresh());
        let process = Process {
            host,
            epoch: config.epoch,
            owner: Owner::new(config.clone()),
            born: self.now,
            routes: BTreeSet::new(),
            replies: BTreeMap::new(),
            opening,
            work: None,
            copied: (0, None),
            config: config.clone(),
        };
        self.processes.insert(id, process);
        let command = Command::Activate { config, start };
        self.queue.push_back((id, Input::Command { id: opening, command }));
        self.run();
    }

    /// Passes a changed volume configuration to the owner.
    pub(crate) fn update(&mut self, id: VolumeId, config: VolumeConfig) {
        let Some(process) = self.processes.get_mut(&id).filter(|it| it.config != config) else { return };
        process.config = config.clone();
        let number = CommandId(self.fresh());
        self.queue.push_back((id, Input::Command { id: number, command: Command::Update { config } }));
        self.run();
    }

    /// Submits the volume's next snapshot, clone or revert operation to its owner, or reports the result of the current
    /// one.
    pub(crate) fn work_on(&mut self, id: VolumeId, host: HostId, epoch: Epoch) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        if let Some((number, work)) = process.work {
            let Some(reply) = process.replies.remove(&number) else { return };
            process.work = None;
            let report = match reply {
                Reply::Operated(Ok(tail)) => {
                    let at = Position { epoch: tail.epoch, sequence: tail.sequence };
                    VolumeCommand::VolumeWorkDone { volume: id, epoch, work, at }
                }
                Reply::Operated(Err(error)) => {
                    VolumeCommand::VolumeWorkFailed { volume: id, epoch, work, problem: error.to_string() }
                }
                reply => panic!("{id}: {reply:?}"),
            };
            let _ = self.apply(&host.to_string(), report.into());
            return;
        }
        let next = reconcile_work(&self.state, host).into_iter().find_map(|action| match action {
            HostAction::Work { volume, work, .. } if volume == id => Some(work),
            _ => None,
        });
        if let Some(work) = next {
            let number = CommandId(self.fresh());
            if let Some(process) = self.processes.get_mut(&id) {
                process.work = Some((number, work));
            }
            let command = Command::Op { op: op_of(work) };
            self.queue.push_back((id, Input::Command { id: number, command }));
            self.run();
        }
    }

    /// Runs a client command to completion. Returns `None` if the volume was closed in the meantime or the command
    /// timed out.
    pub(crate) fn ask(&mut self, id: VolumeId, command: Command) -> Option<Reply> {
        let number = CommandId(self.fresh());
        let opening = self.processes.get(&id)?.opening;
        self.queue.push_back((id, Input::Command { id: number, command }));
        self.run();
        let is_over = |world: &Self| {
            let process = world.processes.get(&id).filter(|process| process.opening == opening);
            process.is_none_or(|process| process.replies.contains_key(&number))
        };
        if !self.wait_for_volume(id, is_over) {
            // The command timed out. Kill the volume's owner, so that the command can't take effect later.
            match self.user_of(id) {
                Some(vm) => self.kill_vm(vm),
                None => self.end(id),
            }
            return None;
        }
        let process = self.processes.get_mut(&id).filter(|process| process.opening == opening)?;
        process.replies.remove(&number)
    }
}
