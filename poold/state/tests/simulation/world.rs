//! The simulated world: clock, network, replicated log and leader election.

use super::backups::Backups;
use super::clients::{Clients, Delivery};
use super::disks::{Disks, Owner};
use super::host::{Host, Key};
use super::waits::Waits;
use pool_state::{
    Command, Entry, EntryForm, Outcome, PoolState, Rejection, Seed, Timing,
    command::{
        CreateVm, HostCommand, HostFacts, ImageCommand, InitPool, JoinHost, MigrationCommand, PoolCommand,
        UpdateHost, VmCommand, VolumeCommand,
    },
    invariants,
    lease::{GuestRenewal, HostLeaseEvent, LeaseEvent},
    planner::{LeaderView, plan},
    reconcile::{HostAction, reconcile},
    spec::VmSpec,
    state::{CertificateFingerprint, ContentHash, HaPolicy, ProcessFault, StuckProcess},
};
use sim_core::{agenda::Agenda, random::Random};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use types::{ByteCount, Epoch, HostId, Incarnation, Subject, VmId};

/// The size of a simulated pool.
#[derive(Clone, Copy)]
pub struct Size {
    pub hosts: usize,
    pub vms: usize,
}

impl Size {
    /// Returns the memory of each host, sized so that all VMs fit with a margin while some hosts are down.
    fn memory(self) -> ByteCount {
        ByteCount(((2 * self.vms).div_ceil(self.hosts) as u64 + 4) << 30)
    }
}

/// Time within which the pool must converge after all faults are healed, with the fast timing profile.
const REST_MS: u64 = 60_000;
/// Interval between clock ticks on all hosts.
pub const TICK_MS: u64 = 50;
/// Interval between reconciler passes while nothing changes.
const PASS_MS: u64 = 500;
/// Time after which a host reports a process that hangs, with fast timing.
const HUNG_AFTER_MS: u64 = 2_500;

/// A scheduled event of the simulation.
pub enum Event {
    /// A command that a host has proposed reaches the Raft leader.
    Propose { from: usize, command: Command },
    /// A lease renewal reaches the leader.
    Renewal { from: usize, to: usize, sent_ms: u64 },
    /// The answer to a lease renewal reaches the host.
    Answer { to: usize, sent_ms: u64, ttl_ms: u64 },
    /// A VM process's own lease renewal reaches the leader.
    GuestRenewal { host: usize, boot: u32, key: Key, renewal: GuestRenewal, sent_ms: u64 },
    /// The leader's grant reaches that process.
    GuestGrant { host: usize, boot: u32, key: Key, deadline_ms: u64 },
    /// A host carries out a reconciler action.
    Act { host: usize, boot: u32, slot: String, action: Box<HostAction> },
    /// A VM finishes booting, provided that it can take over its volumes.
    Booted { host: usize, boot: u32, key: Key },
    /// A migration's source has finished pre-copy; only the pages for the final round remain.
    Copied { host: usize, boot: u32, key: Key },
    /// The source of a migration has paused its VM and times out waiting for the migration's commit to be proposed.
    DowntimeExpired { host: usize, boot: u32, key: Key },
    /// A VM process that is saving its guest's memory has written all but the last pages.
    Saved { host: usize, boot: u32, key: Key },
    /// A migration's target process takes over the VM's volumes.
    Activated { host: usize, boot: u32, key: Key },
    /// A client's API call arrives at a host.
    Call { call: usize, delivery: Delivery },
    /// The command that a host built from a client's API call arrives at the Raft leader.
    Decided { call: usize, delivery: Delivery, command: Command },
}

/// The complete state of one simulation run: the hosts, the pool state and the scheduled events.
pub struct World {
    pub rng: Random,
    pub size: Size,
    pub now_ms: u64,
    pub timing: Timing,
    pub hosts: Vec<Host>,
    /// The newest committed state.
    pub committed: Arc<PoolState>,
    pub leader: Option<usize>,
    election_ms: u64,
    /// Revision at which the planner last ran.
    planned: u64,
    agenda: Agenda<Event>,
    /// For each VM, the last epoch in which its volumes had an active owner.
    pub active: BTreeMap<VmId, Epoch>,
    /// Number of VMs that resumed on their migration's source after the target died.
    pub taken_back: usize,
    /// The numbers of guest leases that were granted, of post-copies that ended, and of remedies.
    pub guest_grants: usize,
    pub post_copies: usize,
    pub remedies_followed: usize,
    /// The simulated replicas of all VM disks.
    pub disks: Disks,
    /// The simulated volume owners that run in the VM processes.
    pub owners: BTreeMap<(usize, Key), Owner>,
    /// The newest revision that any client has seen, in the answer to a change or a read.
    newest_seen_revision: u64,
    /// The simulated clients, which create and delete objects.
    pub clients: Clients,
    pub backups: Backups,
    /// Whether fault injection is active.
    pub has_faults: bool,
    pub waits: Waits,
    violation: Option<String>,
    trace: Vec<String>,
}

impl World {
    pub fn new(seed: u64, size: Size) -> Self {
        let timing = Timing::fast();
        let mut world = Self {
            rng: Random::new(seed),
            size,
            now_ms: 1_000,
            timing,
            hosts: Vec::new(),
            committed: Arc::new(PoolState::default()),
            leader: Some(0),
            election_ms: 0,
            planned: 0,
            agenda: Agenda::default(),
            active: BTreeMap::new(),
            taken_back: 0,
            guest_grants: 0,
            post_copies: 0,
            remedies_followed: 0,
            disks: Disks::default(),
            owners: BTreeMap::new(),
            newest_seen_revision: 0,
            clients: Clients::new(seed),
            backups: Backups::default(),
            has_faults: false,
            waits: Waits::default(),
            violation: None,
            trace: Vec::new(),
        };
        world.found();
        world
    }

    fn found(&mut self) {
        let vm_memory = self.size.memory();
        let facts = |number: usize| HostFacts {
            name: format!("h{number}"),
            address: format!("10.0.0.{number}:1"),
            public_key: vec![1],
            cpu_vendor: "v".to_owned(),
            vm_memory,
            feature_level: pool_state::features::NEWEST,
        };
        self.commit(Command::Pool(PoolCommand::InitPool(Box::new(InitPool {
            pool_id: "sim".to_owned(),
            name: "sim".to_owned(),
            timing: self.timing,
            ca_cert_pem: "c".to_owned(),
            ca_key_pem: "k".to_owned(),
            feature_level: pool_state::features::NEWEST,
            first_host: facts(1),
        }))));
        for number in 2..=self.size.hosts {
            let secret_hash = [number as u8; 32];
            self.commit(Command::Pool(PoolCommand::CreateToken { secret_hash, ttl_ms: 1_000_000 }));
            self.commit(Command::Host(HostCommand::JoinHost(JoinHost { secret_hash, facts: facts(number) })));
        }
        let ids: Vec<HostId> = self.committed.hosts.keys().copied().collect();
        for id in &ids {
            self.hosts.push(Host::new(*id, &self.timing, self.committed.clone()));
        }
        (0..self.size.hosts).for_each(|host| self.announce(host));
        self.install_qemu(&ids);
        let (blake3, size) = (ContentHash([1; 32]), ByteCount(1));
        self.commit(Command::Image(ImageCommand::CreateImage {
            name: "linux".to_owned(),
            blake3,
            size,
            holders: ids,
        }));
        for number in 0..self.size.vms {
            self.create_vm(number);
        }
        let leader = &mut self.hosts[0];
        leader.leads = true;
        leader.table.handle(self.now_ms, LeaseEvent::BecameLeader);
    }

    fn create_vm(&mut self, number: usize) {
        let (name, size) = (format!("d{number}"), ByteCount(1 << 30));
        let create = VolumeCommand::CreateVolume { name, size, replicas: None };
        let Some(Outcome::Volume(disk)) = self.commit(create.into()) else { panic!("a volume") };
        let mut spec = VmSpec { vcpus: 1, memory: size, disks: vec![disk.into()], ..VmSpec::default() };
        spec.kernel = self.committed.images.keys().next_back().copied();
        if number % 3 == 2 {
            super::q35::switch_machine(&mut spec);
        }
        spec.ha = if number % 4 == 3 { HaPolicy::None } else { HaPolicy::Restart };
        spec.priority = number as u8;
        self.start_new_vm(format!("vm{number}"), spec);
    }

    /// Adds VMs without a disk, which no epoch fences, and private networks, whose routers some hosts can't set up.
    pub fn add_variety(&mut self) {
        for (number, ha) in [HaPolicy::None, HaPolicy::Restart].into_iter().enumerate() {
            let kernel = self.committed.images.keys().next_back().copied();
            let spec = VmSpec { vcpus: 1, memory: ByteCount(1 << 28), kernel, ha, ..VmSpec::default() };
            self.start_new_vm(format!("diskless{number}"), spec);
            self.create_private_network(number as u8);
        }
        self.hosts.iter_mut().for_each(|host| host.lacks_bridge = self.rng.percent(20));
    }

    fn start_new_vm(&mut self, name: String, spec: VmSpec) {
        let vm = self.commit(VmCommand::CreateVm(Box::new(CreateVm { name, spec })).into());
        let Some(Outcome::Vm(vm)) = vm else { panic!("a VM") };
        self.commit(Command::Vm(VmCommand::start(vm, None)));
    }

    /// Commits a command and checks the invariants. Returns its outcome, or `None` if it was rejected.
    pub fn commit(&mut self, command: Command) -> Option<Outcome> {
        self.try_commit(command).ok()
    }

    /// Like [`World::commit`], but returns the rejection.
    pub fn try_commit(&mut self, command: Command) -> Result<Outcome, Rejection> {
        self.try_commit_as(None, command)
    }

    /// Like [`World::try_commit`], but with a request id, so that duplicates are detected.
    pub fn try_commit_as(
        &mut self,
        request_id: Option<String>,
        command: Command,
    ) -> Result<Outcome, Rejection> {
        let before = self.committed.clone();
        let mut next = PoolState::clone(&before);
        let index = before.revision + 1;
        let seed = Seed([(index % 251) as u8; 32]);
        let principal = "user-sim".to_owned();
        let entry =
            Entry { form: EntryForm::Names, request_id, principal, time_ms: self.now_ms, seed, command };
        let outcome = next.apply(index, &entry);
        let committed = match &entry.command {
            Command::Migration(MigrationCommand::MigrationCommit { migration, .. }) if outcome.is_ok() => {
                Some(*migration)
            }
            _ => None,
        };
        if outcome.is_ok() {
            let checked = invariants::check(&next).and_then(|()| invariants::check_step(&before, &next));
            if let Err(violation) = checked {
                self.violate(format!("{violation} after {entry:?}"));
            }
            self.note(|| format!("{:?}", entry.command));
        }
        self.committed = Arc::new(next);
        if let Some(migration) = committed {
            self.strike_arrival(migration);
        }
        outcome
    }

    /// Returns the first invariant violation that the simulation has found, if any.
    pub fn broken(&self) -> Option<String> {
        self.violation.clone()
    }

    pub fn note(&mut self, text: impl FnOnce() -> String) {
        // Record a trace only when a single seed is replayed.
        if std::env::var_os("SIM_SEED").is_some() {
            let line = format!("{:>7} {}", self.now_ms, text());
            self.trace.push(line);
        }
    }

    pub fn violate(&mut self, text: String) {
        if self.violation.is_none() {
            let told = self.trace.join("\n");
            self.violation = Some(format!("{told}\nat {} ms: {text}", self.now_ms));
        }
    }

    pub fn after(&mut self, delay_ms: u64, event: Event) {
        self.agenda.plan(Duration::from_millis(self.now_ms + delay_ms), event);
    }

    /// Returns a random delay for a message, or `None` if the message is lost.
    pub fn message(&mut self) -> Option<u64> {
        let lost = self.rng.percent(3);
        let delay = if self.rng.percent(5) { self.rng.range(50, 800) } else { self.rng.range(1, 20) };
        (!lost).then_some(delay)
    }

    pub fn propose(&mut self, from: usize, command: Command) {
        if let Some(delay) = self.message() {
            self.after(delay, Event::Propose { from, command });
        }
    }

    pub fn connected(&self) -> usize {
        self.hosts.iter().filter(|host| host.is_connected(self.now_ms)).count()
    }

    /// Returns whether a leader exists and is connected to a quorum.
    pub fn has_quorum(&self) -> bool {
        let leads = self.leader.is_some_and(|leader| self.hosts[leader].is_connected(self.now_ms));
        leads && self.connected() * 2 > self.size.hosts
    }

    /// Simulates a linearizable read: returns the committed pool state, or `None` if `host` can't reach a quorum.
    pub fn read(&self, host: usize) -> Option<Arc<PoolState>> {
        let may = self.has_quorum() && self.hosts[host].is_connected(self.now_ms);
        may.then(|| self.committed.clone())
    }

    pub fn index_of(&self, id: HostId) -> usize {
        self.hosts.iter().position(|host| host.id == id).expect("hosts never leave")
    }

    /// Runs the simulation until `end_ms` or the first violation.
    pub fn run_until(&mut self, end_ms: u64, mut each_tick: impl FnMut(&mut Self)) {
        while self.now_ms < end_ms && self.violation.is_none() {
            let tick_ms = (self.now_ms / TICK_MS + 1) * TICK_MS;
            while self.violation.is_none()
                && let Some((at, event)) = self.agenda.next_until(Duration::from_millis(tick_ms))
            {
                self.now_ms = self.now_ms.max(at.as_millis() as u64);
                self.handle(event);
                self.check_single_copy();
            }
            self.now_ms = tick_ms;
            self.tick();
            each_tick(self);
            self.check_single_copy();
            self.check_waits();
        }
    }

    fn check_single_copy(&mut self) {
        let mut running: BTreeMap<VmId, usize> = BTreeMap::new();
        for host in &self.hosts {
            for ((vm, _), process) in &host.processes {
                if process.executes(self.now_ms) {
                    *running.entry(*vm).or_default() += 1;
                }
            }
        }
        if let Some((vm, count)) = running.into_iter().find(|(_, count)| *count > 1) {
            self.violate(format!("I1: {count} copies of {vm} run"));
        }
        self.check_single_router();
    }

    fn handle(&mut self, event: Event) {
        if let Event::Booted { host, key, .. }
        | Event::Copied { host, key, .. }
        | Event::DowntimeExpired { host, key, .. }
        | Event::Saved { host, key, .. }
        | Event::Activated { host, key, .. }
        | Event::GuestGrant { host, key, .. } = event
            && self.hosts[host].hangs(key)
        {
            return self.after(PASS_MS, event);
        }
        match event {
            Event::GuestRenewal { host, boot, key, renewal, sent_ms } => {
                self.answer_guest(host, boot, key, renewal, sent_ms);
            }
            Event::GuestGrant { host, boot, key, deadline_ms } => {
                self.on_process(host, boot, |it| it.grant_guest(host, key, deadline_ms));
            }
            Event::Propose { from, command } => {
                if self.has_quorum() && self.hosts[from].is_connected(self.now_ms) {
                    self.commit(command);
                    self.newest_seen_revision = self.committed.revision;
                }
            }
            Event::Renewal { from, to, sent_ms } => self.renewal(from, to, sent_ms),
            Event::Answer { to, sent_ms, ttl_ms } => {
                let (now_ns, sent_ns) = (self.now_ms * 1_000_000, sent_ms * 1_000_000);
                if self.hosts[to].works(self.now_ms) {
                    let answered = HostLeaseEvent::Answered { sent_ns, ttl_ms };
                    let commands = self.hosts[to].lease.handle(now_ns, answered);
                    self.lease_commands(to, commands);
                }
            }
            Event::Act { host, boot, slot, action } => {
                self.hosts[host].busy.remove(&slot);
                self.hosts[host].dirty = true;
                if self.hosts[host].boot == boot && self.hosts[host].works(self.now_ms) {
                    self.act(host, *action);
                }
            }
            Event::Booted { host, boot, key } => self.on_process(host, boot, |it| it.booted(host, key)),
            Event::Copied { host, boot, key } => self.on_process(host, boot, |it| it.copied(host, key)),
            Event::DowntimeExpired { host, boot, key } => {
                self.on_process(host, boot, |it| it.blackout(host, key))
            }
            Event::Saved { host, boot, key } => self.on_process(host, boot, |it| it.saved(host, key)),
            Event::Activated { host, boot, key } => {
                self.on_process(host, boot, |it| it.activated(host, key));
            }
            Event::Call { call, delivery } => self.serve_call(call, delivery),
            Event::Decided { call, delivery, command } => self.decide_call(call, delivery, command),
        }
    }

    /// Runs a step of a VM process, unless its host has lost power or rebooted since the step was scheduled.
    fn on_process(&mut self, host: usize, boot: u32, work: impl FnOnce(&mut Self)) {
        if self.hosts[host].boot == boot && self.hosts[host].power {
            self.hosts[host].dirty = true;
            work(self);
        }
    }

    fn tick(&mut self) {
        self.elect();
        for host in 0..self.hosts.len() {
            self.renew_guests(host);
            self.fill_memory(host);
            if !self.hosts[host].works(self.now_ms) {
                continue;
            }
            if self.hosts[host].awaits_former_machine {
                self.follow(host);
                let is_over =
                    self.read(host).is_some_and(|state| state.is_former_machine_fenced(self.hosts[host].id));
                self.hosts[host].awaits_former_machine = !is_over;
                continue;
            }
            let commands = self.hosts[host].lease.handle(self.now_ms * 1_000_000, HostLeaseEvent::Tick);
            self.lease_commands(host, commands);
            self.follow(host);
            self.pass(host);
            self.back_up(host);
            self.pass_routers(host);
            self.watch_storage_link(host);
        }
        self.write_disks();
        self.ask();
        self.call();
        if self.has_quorum() && self.now_ms.is_multiple_of(100) {
            self.lead();
        }
    }

    /// Checks I3: a read on a random host must not return an older revision than any client has already seen.
    fn ask(&mut self) {
        let host = self.rng.below(self.size.hosts as u64) as usize;
        let Some(state) = self.read(host) else { return };
        if state.revision < self.newest_seen_revision {
            let (told, read) = (self.newest_seen_revision, state.revision);
            self.violate(format!("I3: h{} answers with revision {read} after {told} was told", host + 1));
        }
        self.newest_seen_revision = self.newest_seen_revision.max(state.revision);
    }

    /// Lets a host apply the committed entries, after a random delay.
    fn follow(&mut self, host: usize) {
        let now_ms = self.now_ms;
        if self.hosts[host].is_connected(now_ms) && self.has_quorum() && self.rng.percent(70) {
            self.hosts[host].adopt(now_ms, &self.committed);
        }
        let me = self.hosts[host].id;
        let boot = Incarnation(format!("{me}/{}", self.hosts[host].boot));
        let known = self.hosts[host].state.hosts.get(&me).and_then(|host| host.incarnation.clone());
        if known.is_some_and(|known| known != boot) && self.read(host).is_some() {
            self.announce(host);
        }
    }

    fn announce(&mut self, host: usize) {
        let id = self.hosts[host].id;
        let address = self.committed.host(id).expect("it joined").address.clone();
        self.commit(Command::Host(HostCommand::UpdateHost(UpdateHost {
            host: id,
            incarnation: Incarnation(format!("{id}/{}", self.hosts[host].boot)),
            replica_fingerprint: CertificateFingerprint([1; 32]),
            boot_id: String::new(),
            address,
            vm_memory: self.size.memory(),
        })));
    }

    fn pass(&mut self, host: usize) {
        let due = self.hosts[host].dirty || self.now_ms - self.hosts[host].last_pass_ms >= PASS_MS;
        if !due {
            return;
        }
        let (id, boot) = (self.hosts[host].id, self.hosts[host].boot);
        self.hosts[host].dirty = false;
        self.hosts[host].last_pass_ms = self.now_ms;
        let observed = self.hosts[host].observe();
        let mut actions = reconcile(&self.hosts[host].state, id, self.now_ms, &observed);
        let processes = self.hosts[host].processes.iter();
        let hung = processes
            .filter(|(_, it)| it.hang.as_ref().is_some_and(|hang| self.now_ms - hang.start >= HUNG_AFTER_MS));
        let hung = Vec::from_iter(hung.map(|(&(vm, epoch), _)| StuckProcess {
            vm,
            epoch,
            fault: ProcessFault::Hangs,
        }));
        actions.extend(
            self.hosts[host].state.stuck_processes_report(id, &hung).map(|it| HostAction::Report(it.into())),
        );
        for action in actions.into_iter().filter(|action| !is_about_volume(action)) {
            let slot = format!("{action:?}");
            if self.hosts[host].busy.insert(slot.clone()) {
                let delay = self.rng.range(2, 60);
                self.after(delay, Event::Act { host, boot, slot, action: Box::new(action) });
            }
        }
    }

    fn elect(&mut self) {
        let now_ms = self.now_ms;
        if self.has_quorum() {
            let leader = self.leader.expect("it has a quorum");
            self.hosts[leader].proof_ms = now_ms;
            self.election_ms =
                now_ms + self.rng.range(self.timing.election_min_ms, self.timing.election_max_ms);
            return;
        }
        if now_ms < self.election_ms || self.connected() * 2 <= self.size.hosts {
            return;
        }
        let able: Vec<usize> =
            (0..self.size.hosts).filter(|host| self.hosts[*host].is_connected(now_ms)).collect();
        let Some(next) = self.rng.pick_any(&able) else { return };
        self.note(|| format!("h{} leads", next + 1));
        self.leader = Some(next);
        let committed = self.committed.clone();
        for host in &mut self.hosts {
            // Depose the former leader only if it is connected; a partitioned one does not learn of the election.
            if host.leads && host.is_connected(now_ms) {
                host.leads = false;
                host.table.handle(now_ms, LeaseEvent::LostLeadership);
            }
        }
        let leader = &mut self.hosts[next];
        (leader.leads, leader.proof_ms) = (true, now_ms);
        leader.adopt(now_ms, &committed);
        leader.table.handle(now_ms, LeaseEvent::BecameLeader);
    }

    /// Runs the leader's lease table and planner.
    fn lead(&mut self) {
        let Some(leader) = self.leader else { return };
        for host in 0..self.size.hosts {
            // Make every former leader that is connected again step down, as it would on receiving a message from the
            // current leader.
            if host != leader && self.hosts[host].leads && self.hosts[host].is_connected(self.now_ms) {
                self.hosts[host].leads = false;
                self.hosts[host].table.handle(self.now_ms, LeaseEvent::LostLeadership);
            }
        }
        self.hosts[leader].adopt(self.now_ms, &self.committed);
        self.tick_table(leader);
        // Run the planner as the daemon does: after every state change, and periodically for time-based work.
        let changed = self.planned != self.committed.revision;
        if changed || self.now_ms.is_multiple_of(PASS_MS) {
            let members = self.committed.members().map(|host| host.id);
            let suspects = self.hosts[leader].table.suspects(self.now_ms, members);
            for command in plan(&self.committed, &LeaderView { now_ms: self.now_ms, suspects }) {
                self.commit(command);
            }
            self.planned = self.committed.revision;
        }
    }

    /// Runs the simulation until the pool has converged.
    pub fn settle(&mut self) -> Result<(), String> {
        let end_ms = self.now_ms + REST_MS;
        while self.violation.is_none() && self.convergence_problem().is_some() && self.now_ms < end_ms {
            self.run_until(self.now_ms + 500, |_| {});
            self.reboot_cut_off();
            self.follow_remedy();
        }
        if let Some(unrest) = self.convergence_problem() {
            self.violate(format!("not at rest {REST_MS} ms after the last fault: {unrest}"));
        }
        self.violation.clone().map_or(Ok(()), Err)
    }
}

/// Returns whether an action concerns a volume process, which the simulation does not model.
fn is_about_volume(action: &HostAction) -> bool {
    match action {
        HostAction::Start { process } => matches!(process.subject, Subject::Volume(_)),
        HostAction::Report(command) => matches!(command, Command::Volume(_)),
        _ => false,
    }
}
