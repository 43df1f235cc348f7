//! The simulated world: committed pool state and virtual time. All hosts see state changes immediately.

use crate::parts::{Conn, Guest, Host, PendingRevert, Process, Stash};
use crate::vm::{Event, Key, Link, Machine, Victim};
use pool_state::{
    Command, Entry, EntryForm, Outcome, PoolState, Rejection, Seed, Timing,
    command::{HostCommand, HostFacts, InitPool, JoinHost, PoolCommand, VolumeCommand},
    features::NEWEST,
    lease::{LeaseEvent, LeaseTable},
    planner::{LeaderView, plan},
};
use sim_core::agenda::Agenda;
use sim_core::random::Random;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use storage::simulation::disk::SimDisk;
use storage::simulation::histories::check_time;
use storage::simulation::owner::{Generation, Input, TICK};
use types::{ByteCount, HostId, IsrVersion, MigrationId, StoreId, VolumeId};

/// Number of hosts in the simulated pool.
pub const HOSTS: u64 = 4;

/// Choices for the maximum number of volumes. With few volumes, each gets more operations.
const VOLUMES_MAX: [usize; 3] = [2, 3, 5];

/// Timeout for the simulation's waits; longer than any operation that can succeed.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// A short wait, long enough for unreachable replicas to leave the in-sync set and for returning ones to rejoin.
pub const MOMENT: Duration = Duration::from_secs(3);

/// Time that a client waits for a volume that the pool currently can't serve.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Interval at which the leader and the processes poll an unchanged pool state.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between planner runs while the pool state is unchanged. It can be long, because time-triggered actions
/// become due only after minutes.
const PLAN_INTERVAL: Duration = Duration::from_secs(10);

/// Time without a state change after which the pool counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(3);

/// Amount by which simulated time advances per tick while the pool is idle.
const IDLE_TICK: Duration = Duration::from_secs(2);

/// Number of steps for which a host stays down after losing power during a migration.
const POWER_CUT_STEPS: u64 = 2;

/// Unix time in milliseconds at which every simulation run begins: 2026-12-01.
const BEGIN_MS: u64 = 1_796_083_200_000;

/// The complete state of one simulated pool.
pub struct World {
    pub(crate) now: Duration,
    pub(crate) random: Random,
    pub(crate) state: PoolState,
    pub(crate) hosts: BTreeMap<HostId, Host>,
    pub(crate) processes: BTreeMap<VolumeId, Process>,
    /// VM processes, including exited ones that have not been cleaned up.
    pub(crate) machines: BTreeMap<Key, Machine>,
    /// The leader's table of host leases.
    pub(crate) leases: LeaseTable,
    pub(crate) guests: BTreeMap<VolumeId, Guest>,
    pub(crate) conns: BTreeMap<Generation, Conn>,
    pub(crate) queue: VecDeque<(VolumeId, Input)>,
    /// Number of messages still to deliver before a host fault is injected; `None` means unlimited.
    pub(crate) messages_left: Option<u64>,
    /// Connections from a volume's owner to a store that were dropped; they are re-established on the next tick.
    pub(crate) dropped: Vec<(VolumeId, StoreId)>,
    pub(crate) stash: Stash,
    /// Maximum number of volumes that exist at the same time.
    pub(crate) volumes_max: usize,
    /// The most recently used volume.
    pub(crate) last_used: Option<VolumeId>,
    /// Stopped hosts, each with the number of steps until it restarts.
    pub(crate) pending_restarts: Vec<(HostId, u64)>,
    /// The store whose disk has been randomly corrupted. Data that has no other replica may be lost, but corrupt data
    /// must never be returned as valid.
    pub(crate) damaged_store: Option<StoreId>,
    /// Blocks that the simulation has corrupted in some stores, each with its content before the corruption.
    pub(crate) bad_blocks: BTreeSet<(u64, u64)>,
    /// Disks that the simulation has filled up with data from outside the pool.
    pub(crate) full: BTreeMap<StoreId, SimDisk>,
    /// A host whose daemon is starting, with the stale pool state by which it authorizes owners to attach to its
    /// replicas.
    pub(crate) lagging: Option<(HostId, PoolState)>,
    /// Countdown of Raft entries until the simulation takes a backup; `None` if none is scheduled.
    pub(crate) backup_in: Option<u64>,
    /// Version of each volume's in-sync set when its replicas were last verified.
    pub(crate) checked_isr_versions: BTreeMap<VolumeId, IsrVersion>,
    /// Volumes that have a replica on a disk that the simulation damaged, and have not been opened since.
    pub(crate) doubted: BTreeSet<VolumeId>,
    pub(crate) pending_reverts: Vec<PendingRevert>,
    /// Number of completed VM reverts.
    pub(crate) reverted: usize,
    /// Connections between the source and target processes of migrations.
    pub(crate) links: BTreeMap<MigrationId, Link>,
    /// Scheduled migration events, including messages in flight.
    pub(crate) agenda: Agenda<(MigrationId, Event)>,
    /// Whether a migration's source or target process has changed phase, so that its host's daemon must observe it
    /// again.
    pub(crate) migration_progressed: bool,
    /// The fault to inject into a migration: how many migration messages pass first, and which component then fails.
    pub(crate) planned_fault: Option<(u64, Victim)>,
    /// A host that loses power in the current tick.
    pub(crate) pending_power_cut: Option<HostId>,
    /// Number of migrations that were rolled back after their commit, so that the VM resumed on the source.
    pub(crate) taken_back: usize,
    /// Number of guests that were resumed before their commit.
    pub(crate) handed_over: usize,
    /// Number of migrations that completed in post-copy, with the guest already running.
    pub(crate) completed: usize,
    /// Total number of guest boots.
    pub(crate) boots: usize,
    /// The pool state revision that the processes were last reconciled with, and the time of the leader's last polling
    /// tick.
    last_poll: (u64, Duration),
    /// State revision and time of the last planner run.
    planned: (u64, Duration),
    next: u64,
}

pub(crate) fn facts(number: u64) -> HostFacts {
    HostFacts {
        name: format!("h{number}"),
        address: format!("10.0.0.{number}:7400"),
        public_key: vec![number as u8; 44],
        cpu_vendor: "vendor".into(),
        vm_memory: ByteCount(8 << 30),
        feature_level: NEWEST,
    }
}

impl World {
    /// Creates a pool with all hosts running.
    ///
    /// # Errors
    /// Fails if the state machine rejects the creation of the pool or a join.
    pub fn new(seed: u64) -> Result<Self, String> {
        let mut world = Self {
            now: Duration::ZERO,
            random: Random::new(seed),
            state: PoolState::default(),
            hosts: BTreeMap::new(),
            processes: BTreeMap::new(),
            machines: BTreeMap::new(),
            leases: LeaseTable::new(Timing::default()),
            guests: BTreeMap::new(),
            conns: BTreeMap::new(),
            queue: VecDeque::new(),
            messages_left: None,
            dropped: Vec::new(),
            stash: Stash::default(),
            volumes_max: 0,
            last_used: None,
            pending_restarts: Vec::new(),
            damaged_store: None,
            bad_blocks: BTreeSet::new(),
            full: BTreeMap::new(),
            lagging: None,
            backup_in: None,
            checked_isr_versions: BTreeMap::new(),
            doubted: BTreeSet::new(),
            pending_reverts: Vec::new(),
            reverted: 0,
            links: BTreeMap::new(),
            agenda: Agenda::default(),
            migration_progressed: false,
            planned_fault: None,
            pending_power_cut: None,
            taken_back: 0,
            handed_over: 0,
            completed: 0,
            boots: 0,
            last_poll: (0, Duration::ZERO),
            planned: (0, Duration::ZERO),
            next: 1_000,
        };
        world.volumes_max = *world.random.pick(&VOLUMES_MAX);
        world.leases.handle(0, LeaseEvent::BecameLeader);
        // Skip log index 1, which Raft uses for an internal entry.
        world.state.note_applied(1);
        let init = InitPool {
            pool_id: "5ca1ab1e".into(),
            name: "sim".into(),
            timing: Timing::default(),
            ca_cert_pem: "certificate".into(),
            ca_key_pem: "key".into(),
            feature_level: NEWEST,
            first_host: facts(1),
        };
        let refused = |rejection: Rejection| rejection.to_string();
        world.apply("user-ann", PoolCommand::InitPool(Box::new(init)).into()).map_err(refused)?;
        for number in 2..=HOSTS {
            let secret_hash = [number as u8; 32];
            let token = PoolCommand::CreateToken { secret_hash, ttl_ms: 60_000 };
            world.apply("user-ann", token.into()).map_err(refused)?;
            let join = HostCommand::JoinHost(JoinHost { secret_hash, facts: facts(number) });
            world.apply("user-ann", join.into()).map_err(refused)?;
        }
        for host in world.state.members().map(|host| host.id).collect::<Vec<_>>() {
            world.hosts.insert(host, Host::new(host));
            world.start(host);
        }
        Ok(world)
    }

    pub(crate) fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(crate) fn now_ms(&self) -> u64 {
        BEGIN_MS + u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn seed(&mut self) -> Seed {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&self.random.below(u64::MAX).to_le_bytes());
        Seed(seed)
    }

    /// Commits a command as the next Raft entry and applies it to the pool state.
    pub(crate) fn apply(&mut self, principal: &str, command: Command) -> Result<Outcome, Rejection> {
        let (time_ms, seed) = (self.now_ms(), self.seed());
        let principal = principal.to_owned();
        let entry = Entry { form: EntryForm::Names, request_id: None, principal, time_ms, seed, command };
        let applied = self.state.apply(self.state.revision + 1, &entry);
        tracing::debug!(by = entry.principal, command = ?entry.command, refused = applied.is_err(), "entry");
        if applied.is_ok() {
            if self.backup_in == Some(0) {
                self.stash.backup = Some(self.state.clone());
            }
            self.backup_in = self.backup_in.and_then(|entries| entries.checked_sub(1));
        }
        applied
    }

    /// Runs the leader's lease handling and planner.
    pub(crate) fn lead(&mut self) {
        self.renew_leases();
        let (seen, at) = self.planned;
        if seen == self.state.revision && self.now < at + PLAN_INTERVAL {
            return;
        }
        self.planned = (self.state.revision, self.now);
        for command in plan(&self.state, &LeaderView::at(self.now_ms())) {
            if let Command::Volume(VolumeCommand::SkipInventoryReport { store }) = command {
                self.note_given_up(store);
            }
            let _ = self.apply("planner", command);
        }
    }

    /// Advances virtual time by a tenth of a second.
    pub(crate) fn tick(&mut self) {
        self.advance(TICK);
    }

    fn advance(&mut self, time: Duration) {
        check_time();
        let end = self.now + time;
        self.advance_migrations(end);
        self.now = end;
        if let Some(host) = self.pending_power_cut.take() {
            self.cut_power(host);
            self.pending_restarts.push((host, POWER_CUT_STEPS));
        }
        for (volume, store) in std::mem::take(&mut self.dropped) {
            let has_one = self.conns.values().any(|conn| (conn.volume, conn.store) == (volume, store));
            let wants = |process: &Process| process.routes.contains(&store);
            if !has_one && self.processes.get(&volume).is_some_and(wants) {
                self.connect(volume, store);
            }
        }
        self.queue.extend(self.processes.keys().map(|id| (*id, Input::Tick)).collect::<Vec<_>>());
        self.run();
        for host in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.poll_host(host);
        }
        let (seen, at) = self.last_poll;
        let is_due = self.now >= at + POLL_INTERVAL;
        if is_due {
            self.lead();
        }
        let has_moved = std::mem::take(&mut self.migration_progressed);
        if is_due || has_moved || seen != self.state.revision || self.has_pending_reports() {
            self.last_poll = (self.state.revision, if is_due { self.now } else { at });
            self.reconcile_processes();
        }
        self.check_no_split_brain();
    }

    /// Advances virtual time by `time`, in larger steps while the pool is idle.
    pub(crate) fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        let (mut seen, mut since) = (self.state.revision, self.now);
        while self.now < end {
            let is_at_rest = self.now >= since + IDLE_AFTER && self.agenda.next_at().is_none();
            self.advance(if is_at_rest { IDLE_TICK } else { TICK });
            if self.state.revision != seen {
                (seen, since) = (self.state.revision, self.now);
            }
        }
    }

    /// Advances time until a condition holds or [`WAIT_TIMEOUT`] elapses. Returns whether the condition holds.
    pub(crate) fn wait_for(&mut self, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + WAIT_TIMEOUT;
        while self.now < end {
            if holds(self) {
                return true;
            }
            self.tick();
        }
        holds(self)
    }

    /// Waits like [`Self::wait_for`] until `holds` is true, but gives up early if too few replicas of volume `id` stay
    /// available.
    pub(crate) fn wait_for_volume(&mut self, id: VolumeId, holds: impl Fn(&Self) -> bool) -> bool {
        let (end, mut hopeful_at) = (self.now + WAIT_TIMEOUT, self.now);
        while self.now < end && !holds(self) {
            if !self.is_stuck(id) {
                hopeful_at = self.now;
            }
            if self.now >= hopeful_at + UNAVAILABLE_TIMEOUT {
                return false;
            }
            self.tick();
        }
        holds(self)
    }

    /// Returns whether a volume currently can't be opened or written.
    pub(crate) fn is_stuck(&self, id: VolumeId) -> bool {
        self.state.volumes.get(&id).is_some_and(|volume| {
            // Writes are blocked once the epoch has started with too few serving replicas. `why_unavailable` covers
            // volumes that can't be opened, once the absent hosts are declared down.
            let is_begun = volume.epoch_history.last().is_some_and(|epoch| epoch.start_seq.is_some());
            let there = self.state.serving_members(volume).count();
            is_begun && there < volume.min_isr() || self.state.why_unavailable(volume).is_some()
        })
    }
}
