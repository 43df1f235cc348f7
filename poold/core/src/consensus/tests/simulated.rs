//! Deterministic simulation of Raft with the real state machine, snapshots and timings. Crashes lose the unsynced end
//! of a log, and messages are delayed, lost or blocked in one direction.
//!
//! ```text
//!  clients ──change, read──▶ nodes ──messages──▶ net: delay, loss, cuts (one seed)
//!                              │ applied states
//!                              ▼
//!                           checkers
//! ```
//! Checked invariants: two nodes never differ at the same revision; a term has one leader; an acknowledged change is in
//! every later read and eventually on every node (I4); a read includes everything acknowledged before it began (I3);
//! after the faults end, the pool accepts changes again (I6).
//!
//! All randomness, including election timeouts, comes from one seed (see [`runtime`](super::runtime)), so a seed
//! reproduces a history. `RAFT_SEED=17` runs one seed, and `RAFT_SEEDS=200` runs many.

use super::memory_log::{MemoryLog, SyncTimes};
use super::net::{Net, Network, Node};
use super::runtime::{TestInstant, TestRuntime, pass, simulate};
use crate::consensus::election::{self, raft_config};
use crate::consensus::handle::ANSWER_TIMEOUT;
use crate::consensus::pledge::Pledge;
use crate::consensus::quorum::QuorumProof;
use crate::consensus::state_store::StateStore;
use crate::consensus::step_down::LeaderHealth;
use crate::consensus::{Applied, PoolRaft, heartbeats};
use openraft::{AsyncRuntime as _, BasicNode, Config, Instant as _, SnapshotPolicy};
use pool_state::command::{CreateGroup, GroupCommand, HostFacts, InitPool, PoolCommand};
use pool_state::state::{GroupRule, GroupStrength};
use pool_state::{Command, Entry, EntryForm, PoolState, Seed, Timing, features};
use proto::ByteCount;
use rand::RngExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;

/// Number of simulated nodes, all of them voters.
pub(super) const NODES: u64 = 5;
/// Number of simulations, each with its own random seed, in a default test run.
const SEEDS: u64 = 12;
/// Number of simulations run in parallel, one per CPU of a small machine.
const TOGETHER: usize = 2;
/// Simulated duration of the phase with faults.
const FAULTS: Duration = Duration::from_secs(60);
/// How long a client waits for an answer.
const PATIENCE: Duration = ANSWER_TIMEOUT;
/// Time allowed after the last fault for elections and snapshot transfers, until the pool works and all nodes have
/// caught up.
const RECOVERY: Duration = Duration::from_secs(60);
/// Maximum think time of a client between requests, in milliseconds.
const THOUGHT_MS: u64 = 1_500;
/// Number of log entries between Raft snapshots. It is small, so that a node that was down needs a snapshot to catch
/// up.
const SNAPSHOT_ENTRIES: u64 = 60;
/// Maximum number of groups that one simulation creates, below the pool's limit.
const CHANGES_MAX: u64 = 600;

/// Ranges of sync latency for an idle disk, and for a disk that guests are writing to.
pub(super) const FREE_DISK: SyncTimes = 100..3_000;
pub(super) const BUSY_DISK: SyncTimes = 700_000..1_300_000;

/// The parts of a simulated Raft node that survive its crashes.
struct Host {
    log: MemoryLog,
    dir: TempDir,
    state: Option<watch::Receiver<Arc<PoolState>>>,
}

/// One simulated pool: its network, hosts and checkers.
pub(super) struct World {
    pub(super) net: Arc<Net>,
    hosts: BTreeMap<u64, Host>,
    config: Arc<Config>,
    steps_down: bool,
    pub(super) checks: Arc<Mutex<Checks>>,
}

/// The observations that the invariant checkers have collected.
#[derive(Default)]
pub(super) struct Checks {
    /// The pool state at each revision, as seen on the first node that applied that revision.
    states: BTreeMap<u64, Arc<PoolState>>,
    pub(super) leaders: BTreeMap<u64, u64>,
    /// Identifying numbers of the state changes that were acknowledged to clients.
    answered: BTreeSet<u64>,
    pub(super) changes: usize,
    reads: usize,
    /// Description of an invariant violation, if one was seen.
    violation: Option<String>,
}

fn founding() -> Command {
    Command::Pool(PoolCommand::InitPool(Box::new(InitPool {
        pool_id: "sim".to_owned(),
        name: "sim".to_owned(),
        timing: Timing::default(),
        ca_cert_pem: "c".to_owned(),
        ca_key_pem: "k".to_owned(),
        feature_level: features::NEWEST,
        first_host: facts(1),
    })))
}

pub(super) fn facts(number: u8) -> HostFacts {
    HostFacts {
        name: format!("h{number}"),
        address: format!("10.0.0.{number}:1"),
        public_key: vec![number],
        cpu_vendor: String::new(),
        vm_memory: ByteCount(1 << 30),
        feature_level: features::NEWEST,
    }
}

pub(super) fn entry(command: Command) -> Entry {
    Entry {
        form: EntryForm::Names,
        request_id: None,
        principal: "user-sim".to_owned(),
        time_ms: 1,
        seed: Seed([1; 32]),
        command,
    }
}

fn name(number: u64) -> String {
    format!("g{number}")
}

/// Returns the first of `changes` that is missing from the pool state. Change N creates the group named `gN`.
fn unknown(state: &PoolState, changes: &BTreeSet<u64>) -> Option<u64> {
    let known: BTreeSet<&str> = state.groups.values().map(|group| group.name.as_str()).collect();
    changes.iter().copied().find(|number| !known.contains(name(*number).as_str()))
}

impl World {
    pub(super) async fn new(seed: u64, syncs: &SyncTimes) -> Self {
        Self::with(seed, syncs, NODES, true).await
    }

    /// Creates a pool of at most [`NODES`] nodes. Without `steps_down`, an unhealthy leader stays.
    pub(super) async fn with(seed: u64, syncs: &SyncTimes, nodes: u64, steps_down: bool) -> Self {
        let config = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
            max_in_snapshot_log_to_keep: 0,
            purge_batch_size: 1,
            ..raft_config(&Timing::default())
        };
        let net = Net::new(seed);
        let host =
            || Host { log: MemoryLog::new(syncs.clone()), dir: tempfile::tempdir().unwrap(), state: None };
        let mut world = Self {
            net: Arc::new(net),
            hosts: (1..=nodes).map(|id| (id, host())).collect(),
            config: Arc::new(config.validate().unwrap()),
            checks: Arc::default(),
            steps_down,
        };
        for id in 1..=nodes {
            world.start(id).await;
        }
        let members: BTreeMap<u64, BasicNode> = (1..=nodes).map(|id| (id, BasicNode::default())).collect();
        world.raft(1).unwrap().initialize(members).await.unwrap();
        // Also check the hosts' state, because the pool may have been initialised even if the proposal timed out.
        let is_founded =
            |host: &Host| host.state.as_ref().is_some_and(|it| it.borrow().settings.is_initialised());
        let founded = async || world.change(founding()).await || world.hosts.values().any(is_founded);
        eventually("the pool is founded", founded).await;
        world
    }

    pub(super) fn raft(&self, id: u64) -> Option<PoolRaft> {
        self.net.nodes.lock().unwrap().get(&id).map(|node| node.raft.clone())
    }

    pub(super) async fn start(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).unwrap();
        let (mut store, state) = StateStore::open(host.dir.path(), features::NEWEST).unwrap();
        host.state = Some(state.clone());
        let log = host.log.start();
        store.apply_from(log.clone());
        let quorum = QuorumProof::default();
        let pledge = Pledge::default();
        let health = LeaderHealth::new(Timing::default(), log.clone(), quorum.clone(), pledge.clone());
        let network = Network { from: id, net: self.net.clone(), health: health.clone() };
        let (config, others) = (self.config.clone(), network.clone());
        let raft = PoolRaft::new(id, config, network.clone(), host.log.clone(), store).await.unwrap();
        TestRuntime::spawn(election::run(raft.clone(), id, Timing::default(), log.clone(), others));
        TestRuntime::spawn(heartbeats::run(raft.clone(), Timing::default(), TestRuntime::sleep));
        if self.steps_down {
            TestRuntime::spawn(health.run(raft.clone(), network.clone(), TestRuntime::sleep));
        }
        TestRuntime::spawn(follow(id, state.clone(), raft.clone(), self.checks.clone()));
        self.net
            .nodes
            .lock()
            .unwrap()
            .insert(id, Node { raft, log, disk: host.log.clone(), quorum, pledge, network, state });
    }

    pub(super) async fn stop(&mut self, id: u64) {
        let node = self.net.nodes.lock().unwrap().remove(&id);
        if let Some(node) = node {
            node.raft.shutdown().await.unwrap();
            self.hosts[&id].log.crash();
        }
    }

    /// Proposes `command` to each Raft node until it finds the leader, and returns whether the command was
    /// acknowledged. An unacknowledged command may still have been committed.
    pub(super) async fn change(&self, command: Command) -> bool {
        for id in 1..=NODES {
            let Some(raft) = self.raft(id) else { continue };
            let answer = TestRuntime::timeout(PATIENCE, raft.client_write(entry(command.clone()))).await;
            match answer {
                Ok(Ok(answer)) => return matches!(answer.data, Applied::Entry(Ok(_))),
                Ok(Err(error)) if error.forward_to_leader().is_some() => {}
                // Give up: the proposal's outcome is unknown, and a retry might apply the change twice.
                _ => return false,
            }
        }
        false
    }

    /// Performs a linearizable read, if any node can serve one.
    async fn read(&self) -> Option<Arc<PoolState>> {
        for id in 1..=NODES {
            let Some(raft) = self.raft(id) else { continue };
            let leads = TestRuntime::timeout(PATIENCE, raft.ensure_linearizable()).await;
            if matches!(leads, Ok(Ok(_))) {
                return self.hosts[&id].state.as_ref().map(|state| state.borrow().clone());
            }
        }
        None
    }

    /// Injects or heals one random fault.
    async fn disturb(&mut self) {
        let (id, other, kind) = self
            .net
            .roll(|rng| (rng.random_range(1..=NODES), rng.random_range(1..=NODES), rng.random_range(0..8)));
        match kind {
            0 => self.stop(id).await,
            1 => {
                let leader = self.raft(id).and_then(|raft| raft.metrics().borrow().current_leader);
                self.stop(leader.unwrap_or(id)).await;
            }
            2 | 3 if self.raft(id).is_none() => self.start(id).await,
            2 => _ = self.net.cut.lock().unwrap().insert((id, other)),
            3 => {
                let mut cut = self.net.cut.lock().unwrap();
                cut.extend((1..=NODES).flat_map(|other| [(id, other), (other, id)]));
            }
            _ => self.net.cut.lock().unwrap().clear(),
        }
    }

    async fn heal(&mut self) {
        self.net.cut.lock().unwrap().clear();
        for id in 1..=NODES {
            if self.raft(id).is_none() {
                self.start(id).await;
            }
        }
    }

    /// Performs one random client operation: a write to the pool state, or a read that is checked to include every
    /// previously acknowledged write.
    pub(super) async fn step(&self, number: u64) {
        assert_eq!(self.checks.lock().unwrap().violation, None);
        if self.net.roll(|rng| rng.random_ratio(1, 4)) {
            let before = self.checks.lock().unwrap().answered.clone();
            let Some(state) = self.read().await else { return };
            assert_eq!(
                unknown(&state, &before),
                None,
                "I3, I4: a read at revision {} does not know a change",
                state.revision
            );
            self.checks.lock().unwrap().reads += 1;
            return;
        }
        let create = CreateGroup {
            name: name(number),
            rule: GroupRule::Affinity,
            strength: GroupStrength::Should,
            vms: Vec::new(),
            hosts: Vec::new(),
        };
        if self.change(Command::Group(GroupCommand::CreateGroup(create))).await {
            let mut checks = self.checks.lock().unwrap();
            checks.answered.insert(number);
            checks.changes += 1;
        }
    }
}

/// Checks a node's applied states and leadership against those of the other nodes.
async fn follow(
    id: u64,
    mut states: watch::Receiver<Arc<PoolState>>,
    raft: PoolRaft,
    checks: Arc<Mutex<Checks>>,
) {
    let mut metrics = raft.metrics();
    let mut compared = None;
    loop {
        {
            let state = states.borrow_and_update().clone();
            let now = metrics.borrow_and_update().clone();
            let mut checks = checks.lock().unwrap();
            if compared != Some(state.revision) {
                compared = Some(state.revision);
                let known = checks.states.entry(state.revision).or_insert_with(|| state.clone()).clone();
                if known != state {
                    checks.violation = Some(format!("node {id} differs at revision {}", state.revision));
                }
            }
            if now.state == openraft::ServerState::Leader {
                let leader = *checks.leaders.entry(now.current_term).or_insert(id);
                if leader != id {
                    checks.violation = Some(format!("two leaders in term {}", now.current_term));
                }
            }
        }
        tokio::select! {
            biased;
            changed = states.changed() => if changed.is_err() { return },
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

async fn play(seed: u64) -> RunSummary {
    // In every third simulation run, give the nodes busy disks with slow syncs.
    let syncs = if seed % 3 == 2 { BUSY_DISK } else { FREE_DISK };
    let mut world = World::new(seed, &syncs).await;
    let end = TestInstant::now() + FAULTS;
    let mut number = 0;
    while TestInstant::now() < end && number + 4 < CHANGES_MAX {
        let steps = (number..number + 4).map(|number| world.step(number));
        futures::future::join_all(steps).await;
        number += 4;
        let thought_ms = world.net.roll(|rng| rng.random_range(0..THOUGHT_MS));
        pass(Duration::from_millis(thought_ms)).await;
        if world.net.roll(|rng| rng.random_ratio(1, 3)) {
            world.disturb().await;
        }
    }
    world.heal().await;
    // Use a new number, and so a new name, for each attempt: an unacknowledged earlier change may have taken the
    // previous name.
    let next = std::sync::atomic::AtomicU64::new(number);
    let answered = async || {
        let number = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        world.step(number).await;
        world.checks.lock().unwrap().answered.contains(&number)
    };
    eventually("the pool takes a change after the last fault", answered).await;
    let checks = world.checks.clone();
    let everywhere = async || {
        let answered = checks.lock().unwrap().answered.clone();
        let has_all = |host: &Host| {
            let state = host.state.as_ref().map(|state| state.borrow().clone());
            state.is_some_and(|state| unknown(&state, &answered).is_none())
        };
        world.hosts.values().all(has_all)
    };
    eventually("every node has every change that was answered", everywhere).await;
    for id in 1..=NODES {
        world.stop(id).await;
    }
    let checks = checks.lock().unwrap();
    assert_eq!(checks.violation, None);
    let last = checks.states.values().next_back().cloned().unwrap_or_default();
    RunSummary {
        changes: checks.changes,
        reads: checks.reads,
        leaders: checks.leaders.clone(),
        seen: checks.states.keys().copied().collect(),
        last,
    }
}

/// Waits in simulated time until a condition holds, and panics after `RECOVERY`.
async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let end = TestInstant::now() + RECOVERY;
    while !holds().await {
        assert!(TestInstant::now() < end, "{what}: not within {RECOVERY:?}");
        pass(Duration::from_millis(100)).await;
    }
}

/// The observable result of one simulation, compared to check determinism.
#[derive(Debug, Clone, PartialEq)]
struct RunSummary {
    changes: usize,
    reads: usize,
    leaders: BTreeMap<u64, u64>,
    /// The revisions of all pool states that any node published during the run.
    seen: Vec<u64>,
    last: Arc<PoolState>,
}

/// Runs the simulation for one seed on its own thread.
fn history(seed: u64) -> std::thread::JoinHandle<RunSummary> {
    std::thread::spawn(move || simulate(seed, play(seed)))
}

#[test]
fn raft_loses_nothing_and_reads_nothing_stale_whatever_the_network_does() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = match number("RAFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFT_SEEDS").unwrap_or(SEEDS),
    };
    let (mut changes, mut reads, mut terms) = (0, 0, 0);
    // The test harness shows this output only on failure.
    eprintln!("seeds {seeds:?}");
    let seeds: Vec<u64> = seeds.collect();
    for together in seeds.chunks(TOGETHER) {
        let histories: Vec<_> = together.iter().map(|seed| (*seed, history(*seed))).collect();
        for (seed, history) in histories {
            let told = history.join().unwrap_or_else(|_| panic!("seed {seed}, see above"));
            changes += told.changes;
            reads += told.reads;
            terms += told.leaders.len();
        }
    }
    assert!(changes > 0 && reads > 0, "{changes} changes, {reads} reads");
    eprintln!("{} histories: {changes} changes answered, {reads} reads, {terms} leaders", seeds.len());
}

#[test]
fn a_seed_is_a_history() {
    for seed in 100..102 {
        let (once, again) = (history(seed).join().unwrap(), history(seed).join().unwrap());
        assert_eq!(once, again, "seed {seed}");
    }
}
