//! Fault injection: random failures and repairs, and concurrent operator requests.

use super::host::Process;
use super::world::World;
use pool_state::{
    Command,
    command::{HostCommand, MigrationCommand, PoolCommand, SetVm, SetVolume, VmCommand, VolumeCommand},
    state::{HaPolicy, MigrationOptions, MigrationPolicy, StopMode, TaskKind},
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
            if world.rng.percent(2) {
                world.misjudge_unmanaged_host();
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
            self.hosts[at].repair_ms = self.now_ms + self.rng.range(500, 9_000);
            self.cut_power(at);
        } else if let Some(process) = self.hosts[at].processes.get_mut(&(migration.vm, migration.to_epoch()))
        {
            *process = Process::new(None, 0);
            self.hosts[at].dirty = true;
        }
    }

    pub fn cut_power(&mut self, host: usize) {
        self.leader = self.leader.filter(|leader| *leader != host);
        self.hosts[host].lose_power();
        self.lose_unflushed(host);
    }

    fn repair(&mut self) {
        self.end_hangs(self.now_ms);
        for host in 0..self.size.hosts {
            let it = &self.hosts[host];
            let broken = !it.power || !it.daemon || it.cut || it.is_storage_cut;
            if broken && self.now_ms >= self.hosts[host].repair_ms {
                self.note(|| format!("h{} is repaired", host + 1));
                self.repair_host(host);
            }
        }
    }

    fn end_hangs(&mut self, until_ms: u64) {
        for process in self.hosts.iter_mut().flat_map(|host| host.processes.values_mut()) {
            process.hang.take_if(|hang| hang.end <= until_ms);
        }
    }

    pub fn repair_host(&mut self, host: usize) {
        let timing = self.timing;
        let it = &mut self.hosts[host];
        (it.cut, it.is_storage_cut) = (false, false);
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
                self.hosts[host].repair_ms = self.now_ms + self.rng.range(500, 9_000);
                self.cut_power(host);
            }
        }
    }

    fn break_something(&mut self) {
        if self.rng.percent(5) {
            return self.break_rack();
        }
        let host = self.rng.below(self.size.hosts as u64) as usize;
        if self.rng.percent(3) && self.hosts[host].power && !self.hosts[host].awaits_former_machine {
            return self.copy_data_directory(host);
        }
        // In a large pool a random fault would rarely hit the Raft leader, so pick the leader deliberately in some
        // cases.
        let host = match self.leader {
            Some(leader) if self.size.hosts > LARGE && self.rng.percent(25) => leader,
            _ => host,
        };
        let (kind, pause) = (self.rng.below(9), self.rng.range(500, 9_000));
        self.note(|| format!("h{} breaks: {kind} for {pause}", host + 1));
        let now_ms = self.now_ms;
        // A power loss or daemon crash ends the host's Raft leadership, however quickly the daemon returns.
        if self.leader == Some(host) && matches!(kind, 0 | 1 | 6) {
            self.leader = None;
        }
        let it = &mut self.hosts[host];
        it.repair_ms = now_ms + pause;
        match kind {
            0 => self.cut_power(host),
            1 | 6 => {
                it.daemon = false;
                it.leads = false;
                it.busy.clear();
            }
            2 | 3 => it.cut = true,
            4 => it.stalled_until_ms = now_ms + pause / 3,
            7 => it.is_storage_cut = true,
            8 => {
                // A process of a migration is the more interesting victim.
                let live = it
                    .processes
                    .values_mut()
                    .filter(|process| process.state.is_some() && process.hang.is_none());
                if let Some(process) = live.max_by_key(|process| process.migration.as_ref().map(|it| it.id()))
                {
                    process.hang = Some(now_ms..now_ms + 2 * pause);
                }
            }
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
        let command = match self.rng.below(26) {
            0..3 => Command::Vm(VmCommand::start(vm, None)),
            3 => Command::Vm(VmCommand::stop(vm, StopMode::Clean)),
            4 => Command::Vm(VmCommand::PauseVm { vm }),
            5 => Command::Vm(VmCommand::ResumeVm { vm }),
            21 => Command::Pool(PoolCommand::HaDisarm),
            22 | 23 => Command::Pool(PoolCommand::HaArm),
            6..9 | 24 | 25 => {
                let target = self.rng.percent(50).then_some(host);
                let policy =
                    if self.rng.percent(40) { MigrationPolicy::PostCopy } else { MigrationPolicy::Default };
                Command::Migration(MigrationCommand::StartMigration {
                    vm,
                    target,
                    options: MigrationOptions { policy, ..MigrationOptions::default() },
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

    /// Repairs all faults, cancels drains, restores and balances, uncordons all hosts, and lets recovery go on.
    pub fn heal(&mut self) {
        for host in 0..self.size.hosts {
            self.retire_former_machines(host);
            self.repair_host(host);
        }
        self.end_hangs(u64::MAX);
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
        self.commit(Command::Pool(PoolCommand::HaArm));
    }
}
