//! Fault injection: random failures and repairs, and concurrent operator requests.

use super::host::Process;
use super::world::World;
use pool_state::{
    Command,
    command::{HostCommand, MigrationCommand, PoolCommand, SetVm, SetVolume, VmCommand, VolumeCommand},
    state::{HaPolicy, MigrationOptions, StopMode, TaskKind},
};
use types::{ByteCount, MigrationId, VmId, VolumeId};

/// Number of hosts above which a simulated pool counts as large.
const LARGE: usize = 8;
/// Duration of the fault injection phase in milliseconds.
const FAULTS_MS: u64 = 40_000;

impl World {
    /// Runs the phase of a simulation that injects random faults and client requests.
    pub fn run_faults(&mut self) {
        self.has_faults = true;
        self.clients.are_at_work = true;
        self.run_until(FAULTS_MS, |world| {
            world.repair();
            if world.rng.percent(2) {
                world.break_something();
            }
            if world.rng.percent(6) {
                world.ask_for_something();
            }
        });
        self.has_faults = false;
        self.clients.are_at_work = false;
    }

    /// Randomly kills a migration's target right after the commit, when the VM is placed on the target but has not run
    /// there yet.
    pub fn strike_arrival(&mut self, id: MigrationId) {
        if !self.has_faults || !self.rng.percent(25) {
            return;
        }
        let Some(migration) = self.committed.migrations.get(&id).cloned() else { return };
        let at = self.index_of(migration.target);
        self.note(|| format!("h{} dies with what arrives by {id}", at + 1));
        if self.rng.percent(50) {
            if self.leader == Some(at) {
                self.leader = None;
            }
            let repair_ms = self.now_ms + self.rng.range(500, 9_000);
            self.hosts[at].repair_ms = repair_ms;
            self.hosts[at].lose_power();
            self.lose_unflushed(at);
        } else if let Some(process) = self.hosts[at].processes.get_mut(&(migration.vm, migration.to_epoch()))
        {
            *process = Process::new(None, 0);
            self.hosts[at].dirty = true;
        }
    }

    fn repair(&mut self) {
        for host in 0..self.size.hosts {
            let broken = !self.hosts[host].power || !self.hosts[host].daemon || self.hosts[host].cut;
            if broken && self.now_ms >= self.hosts[host].repair_ms {
                self.note(|| format!("h{} is repaired", host + 1));
                self.repair_host(host);
            }
        }
    }

    pub fn repair_host(&mut self, host: usize) {
        let timing = self.timing;
        let it = &mut self.hosts[host];
        it.cut = false;
        it.dirty = true;
        if !it.power || !it.daemon {
            it.start(&timing);
        }
    }

    /// Simulates a rack power failure: several hosts fail at once and return one after another.
    fn break_rack(&mut self) {
        self.note(|| "the power of a rack fails".to_owned());
        for host in 0..self.size.hosts {
            if self.rng.percent(60) && self.hosts[host].power {
                if self.leader == Some(host) {
                    self.leader = None;
                }
                self.hosts[host].repair_ms = self.now_ms + self.rng.range(500, 9_000);
                self.hosts[host].lose_power();
                self.lose_unflushed(host);
            }
        }
    }

    fn break_something(&mut self) {
        if self.rng.percent(5) {
            return self.break_rack();
        }
        let host = self.rng.below(self.size.hosts as u64) as usize;
        // In a large pool a random fault would rarely hit the Raft leader, so pick the leader deliberately in some
        // cases.
        let host = match self.leader {
            Some(leader) if self.size.hosts > LARGE && self.rng.percent(25) => leader,
            _ => host,
        };
        let (kind, pause) = (self.rng.below(6), self.rng.range(500, 9_000));
        self.note(|| format!("h{} breaks: {kind} for {pause}", host + 1));
        let now_ms = self.now_ms;
        // A power loss or daemon crash ends the host's Raft leadership, however quickly the daemon returns.
        if self.leader == Some(host) && kind < 2 {
            self.leader = None;
        }
        let it = &mut self.hosts[host];
        it.repair_ms = now_ms + pause;
        match kind {
            0 => {
                it.lose_power();
                self.lose_unflushed(host);
            }
            1 => {
                it.daemon = false;
                it.leads = false;
                it.busy.clear();
            }
            2 | 3 => it.cut = true,
            4 => it.stalled_until_ms = now_ms + pause / 3,
            _ => {
                if let Some(process) = it.processes.values_mut().next() {
                    *process = Process::new(None, 0);
                    it.dirty = true;
                }
            }
        }
    }

    /// Submits a random operator request.
    fn ask_for_something(&mut self) {
        let vms: Vec<VmId> = self.committed.vms.keys().copied().collect();
        let hosts: Vec<usize> = (0..self.size.hosts).collect();
        let (Some(vm), Some(at)) = (self.rng.pick_any(&vms), self.rng.pick_any(&hosts)) else { return };
        let host = self.hosts[at].id;
        let command = match self.rng.below(21) {
            0..3 => Command::Vm(VmCommand::start(vm, None)),
            3 => Command::Vm(VmCommand::stop(vm, StopMode::Clean)),
            4 => Command::Vm(VmCommand::PauseVm { vm }),
            5 => Command::Vm(VmCommand::ResumeVm { vm }),
            6..9 => {
                let target = self.rng.percent(50).then_some(host);
                Command::Migration(MigrationCommand::StartMigration {
                    vm,
                    target,
                    options: MigrationOptions::default(),
                })
            }
            9 => Command::Host(HostCommand::DrainHost { host }),
            10 => Command::Host(HostCommand::RestoreHost { host }),
            11 => Command::Pool(PoolCommand::StartBalance),
            12 => Command::Pool(PoolCommand::HaResume),
            13 | 14 => self.other_settings(vm),
            15 | 16 => {
                let volumes: Vec<VolumeId> = self.committed.volumes.keys().copied().collect();
                let Some(volume) = self.rng.pick_any(&volumes) else { return };
                let replicas = Some(self.rng.range(1, 5) as u32);
                let (name, operations_per_s, bytes_per_s) = (None, None, None);
                VolumeCommand::SetVolume(SetVolume { volume, name, replicas, operations_per_s, bytes_per_s })
                    .into()
            }
            17 | 18 => Command::Vm(VmCommand::SuspendVm { vm }),
            19 => Command::Vm(VmCommand::WakeVm { vm, host: None, discard: self.rng.percent(20) }),
            _ => match self.committed.tasks.keys().next_back() {
                Some(task) => Command::Pool(PoolCommand::CancelTask { task: *task }),
                None => return,
            },
        };
        self.propose(at, command);
    }

    /// Returns a command that changes a VM's HA policy or memory size, effective from its next boot.
    fn other_settings(&mut self, vm: VmId) -> Command {
        let from = self.committed.vms.get(&vm).map(|vm| vm.spec.clone()).unwrap_or_default();
        let mut to = from.clone();
        if self.rng.percent(50) {
            to.ha = if from.ha == HaPolicy::None { HaPolicy::Restart } else { HaPolicy::None };
        } else if self.rng.percent(30) {
            super::q35::switch_machine(&mut to);
        } else {
            to.memory = ByteCount(self.rng.range(1, 4) << 30);
        }
        Command::Vm(VmCommand::SetVm(Box::new(SetVm {
            vm,
            name: None,
            from,
            to,
            seed: None,
            texts: Vec::new(),
            disks_until_boot: None,
        })))
    }

    /// Repairs all faults, cancels drains, restores and balances, uncordons all hosts, and lifts the recovery hold.
    pub fn heal(&mut self) {
        (0..self.size.hosts).for_each(|host| self.repair_host(host));
        self.hosts.iter_mut().for_each(|host| host.stalled_until_ms = 0);
        self.run_until(self.now_ms + 2 * self.timing.election_max_ms, |_| {});
        let of_pool = |kind| {
            matches!(kind, TaskKind::HostDrain { .. } | TaskKind::HostRestore { .. } | TaskKind::PoolBalance)
        };
        let state = self.committed.clone();
        for task in state.tasks.values().filter(|task| task.is_running() && of_pool(task.kind)) {
            self.commit(Command::Pool(PoolCommand::CancelTask { task: task.id }));
        }
        for host in state.hosts.keys() {
            self.commit(Command::Host(HostCommand::UncordonHost { host: *host }));
        }
        self.commit(Command::Pool(PoolCommand::HaResume));
    }
}
