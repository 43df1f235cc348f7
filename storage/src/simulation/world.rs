//! Virtual time, scheduled events and the simulated network between owners and replicas.

use super::host::Host;
use super::oracle::{Oracle, Violation};
use super::pool::Pool;
use super::process::Process;
use crate::owner::core::{Generation, Input};
use crate::replica::Watermark;
use crate::server::work::Owner as Attachment;
use crate::wire::{Request, Response};
use bytes::Bytes;
use sim_core::agenda::Agenda;
use sim_core::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{ByteCount, StoreId, VolumeId};

pub const VOLUME: VolumeId = VolumeId(7);
pub const BLOCKS: u64 = 24;

/// Maximum number of events in one simulation run. It is ten times what the longest run needs.
const EVENTS_MAX: u64 = 500_000;

/// One in this many runs simulates memory pressure on its hosts.
const SHORT_OF_MEMORY: u64 = 3;

/// One in this many runs has a host whose disk is slow for the whole run.
const WITH_A_SLOW_DISK: u64 = 2;

/// Identifies a simulated process that owns a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub u64);

/// Identifies a simulated connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnId(pub u64);

/// A connection between an owner and a replica.
pub struct Conn {
    pub process: ProcessId,
    pub store: StoreId,
    pub generation: Generation,
    pub attachment: Option<Attachment>,
    pub mark: Watermark,
    /// Whether the owner and the replica, respectively, still consider the connection open.
    pub client_open: bool,
    pub server_open: bool,
    /// Whether the connection is cut. Frames already in flight may still arrive.
    severed: bool,
    /// Time until which frames from the owner to the replica are held back.
    held_until: Duration,
    last_to_server: Duration,
    last_to_client: Duration,
}

type Action = Box<dyn FnOnce(&mut World)>;

/// Event counters, for judging the coverage of the simulation.
#[derive(Debug, Default, Clone)]
pub struct Stats {
    pub counts: BTreeMap<&'static str, u64>,
}

impl Stats {
    pub fn add(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

/// The complete state of one simulation run.
pub struct World {
    pub now: Duration,
    agenda: Agenda<Action>,
    pub random: Random,
    pub pool: Pool,
    pub stores: BTreeMap<StoreId, Host>,
    pub processes: BTreeMap<ProcessId, Process>,
    pub conns: BTreeMap<ConnId, Conn>,
    pub next_id: u64,
    /// Pairs of hosts that are separated by a network partition.
    pub blocked: BTreeSet<(StoreId, StoreId)>,
    pub oracle: Oracle,
    pub violation: Option<Violation>,
    /// Whether fault injection has ended.
    pub is_calm: bool,
    /// Whether guests have stopped issuing new operations.
    pub is_quiet: bool,
    /// Whether hosts keep dropping their map cache, so that reads often miss it.
    pub is_short_of_memory: bool,
    pub stats: Stats,
    happened: u64,
    is_traced: bool,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut stores: BTreeMap<StoreId, Host> =
            (1..=3).map(|id| (StoreId(id), Host::new(StoreId(id), seed))).collect();
        // In some runs, make one host's disk slow throughout, so that its replica lags far behind the others.
        if seed.is_multiple_of(WITH_A_SLOW_DISK) {
            let slow = StoreId(1 + random.below(stores.len() as u64));
            if let Some(store) = stores.get_mut(&slow) {
                store.slow_until = Duration::MAX;
            }
        }
        let min_isr = if random.percent(80) { 2 } else { 1 };
        let pool = Pool::new(ByteCount(BLOCKS * 4096), min_isr);
        let mut world = Self {
            now: Duration::ZERO,
            agenda: Agenda::default(),
            random,
            pool,
            stores,
            processes: BTreeMap::new(),
            conns: BTreeMap::new(),
            next_id: 0,
            blocked: BTreeSet::new(),
            oracle: Oracle::new(BLOCKS as usize),
            violation: None,
            is_calm: false,
            is_quiet: false,
            is_short_of_memory: seed.is_multiple_of(SHORT_OF_MEMORY),
            stats: Stats::default(),
            happened: 0,
            is_traced: std::env::var_os("SIM_TRACE").is_some(),
        };
        for store in world.stores.keys().copied().collect::<Vec<_>>() {
            world.start_host(store);
            let incarnation = world.stores[&store].incarnation();
            world.pool.isr.push(crate::types::IsrMember { store, incarnation });
        }
        world
    }

    /// Schedules an action to run after `delay`.
    pub fn after(&mut self, delay: Duration, action: impl FnOnce(&mut Self) + 'static) {
        self.agenda.plan(self.now + delay, Box::new(action));
    }

    /// Runs events until time `end` or the first violation.
    pub fn run_until(&mut self, end: Duration) {
        while self.violation.is_none()
            && let Some((at, action)) = self.agenda.next_until(end)
        {
            self.now = at;
            self.happened += 1;
            if self.happened > EVENTS_MAX {
                self.violation = Some(format!("at {:?}: {EVENTS_MAX} events and no end", self.now));
            }
            action(self);
        }
        self.now = self.now.max(end);
    }

    /// Records a failed check as the run's violation, unless there already is one.
    pub fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result
            && self.violation.is_none()
        {
            self.violation = Some(format!("at {:?}: {violation}", self.now));
        }
    }

    /// Prints a trace line if `SIM_TRACE` is set, for debugging a single seed.
    pub fn trace(&self, what: impl FnOnce() -> String) {
        if self.is_traced {
            eprintln!("{:>12.6} {}", self.now.as_secs_f64(), what());
        }
    }

    pub fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn latency(&mut self) -> Duration {
        if !self.is_calm && self.random.percent(3) {
            return self.random.millis(1, 60);
        }
        self.random.micros(50, 400)
    }

    fn can_talk(&self, a: StoreId, b: StoreId) -> bool {
        a == b || !self.blocked.contains(&(a.min(b), a.max(b)))
    }

    /// Tries to connect an owner to a replica, and retries until it succeeds or the owner no longer wants the
    /// connection.
    pub fn connect(&mut self, process: ProcessId, store: StoreId) {
        let Some(client) = self.processes.get(&process).filter(|client| client.wants(store)) else { return };
        let home = client.home;
        let is_up = self.stores[&store].is_up();
        if !is_up || !self.can_talk(home, store) {
            let retry = self.random.millis(150, 250);
            return self.after(retry, move |world| world.connect(process, store));
        }
        let id = ConnId(self.fresh_id());
        let generation = Generation(id.0);
        let conn = Conn {
            process,
            store,
            generation,
            attachment: None,
            mark: Watermark::default(),
            client_open: true,
            server_open: true,
            severed: false,
            held_until: Duration::ZERO,
            last_to_server: self.now,
            last_to_client: self.now,
        };
        self.conns.insert(id, conn);
        if let Some(client) = self.processes.get_mut(&process) {
            client.conns.insert(store, id);
        }
        let incarnation = self.stores[&store].incarnation();
        let greeted = self.latency() * 3;
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.last_to_client = self.now + greeted;
        }
        self.after(greeted, move |world| {
            if world.conns.get(&id).is_some_and(|conn| conn.client_open) {
                world.input(process, Input::Connected { store, generation, incarnation });
            }
        });
    }

    /// Sends a frame from an owner to a replica. It arrives in order or not at all.
    pub fn send_to_server(&mut self, id: ConnId, request: Request, data: Bytes) {
        let latency = self.latency();
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.severed) else { return };
        let at = (self.now + latency).max(conn.last_to_server);
        let store = conn.store;
        conn.last_to_server = at;
        let is_step_of_resync =
            matches!(request, Request::Truncate { .. } | Request::Begin { .. } | Request::Complete { .. });
        if is_step_of_resync && !self.is_calm && self.random.percent(10) {
            self.after(Duration::ZERO, move |world| world.sever(id));
        }
        self.after(at - self.now, move |world| world.arrive(id, store, request, data));
    }

    fn arrive(&mut self, id: ConnId, store: StoreId, request: Request, data: Bytes) {
        let Some(conn) = self.conns.get(&id).filter(|conn| conn.server_open) else { return };
        if conn.held_until > self.now {
            let wait = conn.held_until - self.now;
            return self.after(wait, move |world| world.arrive(id, store, request, data));
        }
        self.trace(|| format!("{id:?} {store} <- {request:?}"));
        self.serve(id, request, data);
    }

    /// Sends a frame from a replica to an owner.
    pub fn send_to_client(&mut self, id: ConnId, response: Response, data: Bytes) {
        let latency = self.latency();
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.severed) else { return };
        let at = (self.now + latency).max(conn.last_to_client);
        conn.last_to_client = at;
        let (process, store, generation) = (conn.process, conn.store, conn.generation);
        self.after(at - self.now, move |world| {
            if world.conns.get(&id).is_some_and(|conn| conn.client_open) {
                world.trace(|| format!("{id:?} {process:?} <- {store} {response:?}"));
                world.input(process, Input::Received { store, generation, response, data });
            }
        });
    }

    /// Cuts a connection. Each side notices after a delay, and receives frames in flight until then.
    pub fn sever(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if std::mem::replace(&mut conn.severed, true) {
            return;
        }
        let notices = [0, 1].map(|_| {
            if self.random.percent(70) {
                self.random.micros(100, 20_000)
            } else {
                self.random.millis(100, 2_000)
            }
        });
        // Sometimes delay the frames in flight on the severed connection until long after the owner has reconnected.
        let held = if !self.is_calm && self.random.percent(40) {
            self.random.millis(200, 2_000)
        } else {
            Duration::ZERO
        };
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.held_until = self.now + held;
        }
        self.after(notices[0], move |world| world.close_client(id));
        self.after(notices[1] + held, move |world| world.close_server(id));
    }

    /// Closes the owner's end of a connection: notifies the owner of the loss and schedules a reconnect.
    pub fn close_client(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.severed = true;
        if !std::mem::replace(&mut conn.client_open, false) {
            return;
        }
        let (process, store, generation) = (conn.process, conn.store, conn.generation);
        if !conn.server_open {
            self.conns.remove(&id);
        }
        self.input(process, Input::Disconnected { store, generation });
        self.reconnect(process, store);
    }

    /// Closes a simulated replica connection from the volume owner's side.
    pub fn drop_by_client(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.client_open = false;
        self.sever(id);
    }

    pub fn reconnect(&mut self, process: ProcessId, store: StoreId) {
        let pause = self.random.millis(150, 250);
        self.after(pause, move |world| world.connect(process, store));
    }

    /// Notifies the replica that a connection is lost.
    pub fn close_server(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.severed = true;
        conn.server_open = false;
        if !conn.client_open {
            self.conns.remove(&id);
        }
    }

    /// Returns the connections between the owners and replicas of two hosts, in either direction.
    pub fn conns_between(&self, a: StoreId, b: StoreId) -> Vec<ConnId> {
        let home = |conn: &Conn| self.processes.get(&conn.process).map(|process| process.home);
        let is_between = |conn: &Conn| {
            (conn.store == a && home(conn) == Some(b)) || (conn.store == b && home(conn) == Some(a))
        };
        self.conns.iter().filter(|(_, conn)| is_between(conn)).map(|(id, _)| *id).collect()
    }
}
