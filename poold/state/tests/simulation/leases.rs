//! The leases of simulated hosts and guests, and the fencing that is off while the pool would restart no guest.

use super::host::{Key, Process};
use super::world::{Event, World};
use pool_state::{
    lease::{
        FencingStep, FencingView, GuestRenewal, HostLeaseCommand, LeaseCommand, LeaseEvent, ProcessLease,
    },
    state::Unfenced,
};
use types::ProcessKey;

/// An unfenced process moves its deadline this far ahead whenever half as much is left, as a real one does.
const SELF_EXTENSION_MS: u64 = 4_000;

/// Whether a process depends on its host's lease, as of a revision of the pool state.
#[derive(Clone, Copy, Default)]
pub struct Fencing {
    revision: u64,
    is_off: bool,
}

impl Process {
    /// Extends the lease. Once it has expired, that needs the pool's word that the process may still run.
    fn extend(&mut self, now_ms: u64, fence_ms: u64, is_confirmed: impl FnOnce() -> bool) {
        self.fenced |= now_ms >= self.fence_ms && self.fence_ms != 0;
        if !self.fenced || is_confirmed() {
            self.fenced = false;
            self.fence_ms = self.fence_ms.max(fence_ms);
        }
    }
}

impl World {
    pub fn renewal(&mut self, from: usize, to: usize, sent_ms: u64) {
        let now_ms = self.now_ms;
        let reachable = from == to || (self.hosts[from].is_connected(now_ms) && !self.hosts[to].cut);
        if !reachable || !self.hosts[to].works(now_ms) || !self.hosts[to].leads {
            return;
        }
        let id = self.hosts[from].id;
        let leader = &mut self.hosts[to];
        let state = leader.state.hosts.get(&id).map(|host| host.state);
        let quorum_age_ms = now_ms - leader.proof_ms;
        let answers = leader.table.handle(now_ms, LeaseEvent::Renewal { host: id, state, quorum_age_ms });
        for answer in answers {
            if let (LeaseCommand::Answer { ttl_ms, .. }, Some(delay)) = (answer, self.message()) {
                self.after(delay, Event::Answer { to: from, sent_ms, ttl_ms });
            }
        }
    }

    pub fn lease_commands(&mut self, host: usize, commands: Vec<HostLeaseCommand>) {
        for command in commands {
            match command {
                HostLeaseCommand::SendRenewal => {
                    let to = self.hosts[host].leads.then_some(host).or(self.leader);
                    if let (Some(to), Some(delay)) = (to, self.message()) {
                        self.after(delay, Event::Renewal { from: host, to, sent_ms: self.now_ms });
                    }
                }
                HostLeaseCommand::Deadline { boottime_ns } => {
                    self.pass_lease_on(host, boottime_ns / 1_000_000);
                    self.update_fencing(host, boottime_ns / 1_000_000);
                }
            }
        }
    }

    /// Gives a host's processes a new lease deadline, and the host's view of whether they depend on it.
    fn pass_lease_on(&mut self, host: usize, deadline_ms: u64) {
        let confirmed = self.read(host);
        let fence_ms = deadline_ms + self.rng.below(self.timing.fence_exit_ms);
        let host = &mut self.hosts[host];
        let is_off = host.state.unfenced.get(&host.id) == Some(&Unfenced::Active);
        for ((vm, epoch), process) in host.processes.iter_mut().filter(|(_, process)| process.hang.is_none())
        {
            if host.state.revision > process.fencing.revision {
                process.fencing = Fencing { revision: host.state.revision, is_off };
            }
            let key = ProcessKey::vm(*vm, *epoch);
            process.extend(self.now_ms, fence_ms, || {
                confirmed.as_ref().is_some_and(|it| it.may_run(host.id, key))
            });
        }
    }

    fn update_fencing(&mut self, at: usize, deadline_ms: u64) {
        let host = &self.hosts[at];
        let lease_of = |process: &Process| ProcessLease {
            fenced_revision: Some(if process.fencing.is_off { 0 } else { process.fencing.revision }),
            // `fence_ms` includes the time that the vCPUs take to stop.
            deadline_ns: match process.fence_ms {
                u64::MAX => 0,
                fence_ms => fence_ms.saturating_sub(self.timing.fence_exit_ms) * 1_000_000,
            },
        };
        let view = || {
            let live = host.processes.iter().filter(|(_, process)| process.state.is_some());
            let routers = host.routers.iter().filter_map(|(id, router)| Some((*id, router.fenced_revision?)));
            FencingView {
                deadline_ns: deadline_ms * 1_000_000,
                processes: live.map(|((vm, _), process)| (*vm, Some(lease_of(process)))).collect(),
                routers: routers.collect(),
            }
        };
        if let Some(FencingStep::Report(command)) = host.state.fencing_step(host.id, view) {
            self.propose(at, command.into());
        }
    }

    /// Lets the processes of a machine act for themselves: an unfenced one extends its deadline, and one whose daemon is
    /// overdue asks the leader through a replica.
    pub fn renew_guests(&mut self, host: usize) {
        let now_ms = self.now_ms;
        let mut overdue = Vec::new();
        for (key, process) in &mut self.hosts[host].processes {
            if process.hang.is_some() || [0, u64::MAX].contains(&process.fence_ms) {
                continue;
            }
            let left_ms = process.fence_ms.saturating_sub(now_ms);
            if process.fencing.is_off {
                if !process.fenced && left_ms < SELF_EXTENSION_MS / 2 {
                    process.fence_ms = now_ms + SELF_EXTENSION_MS;
                }
            } else if left_ms < self.timing.lease_ttl_ms * 7 / 10
                && !process.held_by_migration
                && !process.held_by_memory
            {
                overdue.push(*key);
            }
        }
        for key in overdue
            .into_iter()
            .filter(|_| now_ms.is_multiple_of(self.timing.lease_renew_ms))
            .collect::<Vec<_>>()
        {
            if let (Some(renewal), Some(delay)) = (self.guest_renewal(host, key), self.message()) {
                let boot = self.hosts[host].boot;
                self.after(delay, Event::GuestRenewal { host, boot, key, renewal, sent_ms: now_ms });
            }
        }
    }

    pub fn answer_guest(&mut self, host: usize, boot: u32, key: Key, renewal: GuestRenewal, sent_ms: u64) {
        let Some(leader) = self.leader.map(|at| &mut self.hosts[at]) else { return };
        if !leader.is_connected(self.now_ms) {
            return;
        }
        let ttl_ms =
            leader.table.renew_guest(self.now_ms, &leader.state, renewal, self.now_ms - leader.proof_ms);
        if let Some(delay) = self.message().filter(|_| ttl_ms > 0) {
            self.after(delay, Event::GuestGrant { host, boot, key, deadline_ms: sent_ms + ttl_ms });
        }
    }

    pub fn grant_guest(&mut self, host: usize, key: Key, deadline_ms: u64) {
        let fence_ms = deadline_ms + self.rng.below(self.timing.fence_exit_ms);
        if let Some(process) = self.hosts[host].processes.get_mut(&key).filter(|_| deadline_ms > self.now_ms)
        {
            process.extend(self.now_ms, fence_ms, || true);
            self.guest_grants += 1;
        }
    }

    /// Runs the leader's lease table.
    pub fn tick_table(&mut self, leader: usize) {
        let (now_ms, state) = (self.now_ms, self.committed.clone());
        let table = &mut self.hosts[leader].table;
        table.observe(now_ms, &state);
        table.handle(now_ms, LeaseEvent::Quorum { age_ms: 0, since_outage_ms: None });
        let mut commands = table.tick_guests(now_ms, &state);
        let members = state.members().map(|host| (host.id, host.state)).collect();
        commands.extend(
            table.handle(now_ms, LeaseEvent::Tick { members, recovery_on_hold: state.settings.ha_braked }),
        );
        for command in commands {
            if let LeaseCommand::Propose(command) = command {
                self.commit(command);
            }
        }
        self.hosts[leader].adopt(now_ms, &self.committed);
    }
}
