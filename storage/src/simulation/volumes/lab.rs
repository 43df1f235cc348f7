//! The hosts, volumes and owners of the multi-volume simulation.

use super::replica_servers::{Conn, Waiter};
use super::{BLOCKS, Blocks, HOSTS, WAIT_TIMEOUT};
use crate::owner::core::{Command, CommandId, Generation, Input, Output, Owner, Reply, TICK};
use crate::owner::{ActivationStart, ReplicaEndpoint, ReplicaRoute, VolumeConfig};
use crate::replica::{Checkpoints, Engine, Promises, Watermark};
use crate::simulation::disk::SimDisk;
use crate::simulation::pool::{Pool, secret};
use crate::simulation::responses::ResponseKind;
use crate::types::{IsrMember, Tail, VolumeOp};
use crate::wire::Request;
use sim_core::random::Random;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{ByteCount, Incarnation, SnapshotId, StoreId, VolumeId};

/// A simulated host with its store.
pub(super) struct Host {
    pub disk: SimDisk,
    /// The open store; `None` while the daemon is down.
    pub engine: Option<Engine<Waiter>>,
    pub boot: u64,
    pub log: u64,
}

/// A simulated volume: its pool state, its owner and its expected contents.
pub(super) struct Volume {
    pub pool: Pool,
    pub owner: Owner,
    born: Duration,
    /// Stores that the owner has requested a connection to.
    pub routes: BTreeSet<StoreId>,
    pub is_closed: bool,
    pub replies: BTreeMap<CommandId, Reply>,
    pub live: Blocks,
    pub snapshots: BTreeMap<SnapshotId, (Tail, Blocks)>,
}

/// The complete state of one multi-volume simulation.
pub(super) struct Lab {
    pub now: Duration,
    pub random: Random,
    pub stores: BTreeMap<StoreId, Host>,
    pub volumes: BTreeMap<VolumeId, Volume>,
    pub conns: BTreeMap<Generation, Conn>,
    pub queue: VecDeque<(VolumeId, Input)>,
    /// Connections from a volume's owner to a store that were dropped; they are re-established on the next tick.
    pub dropped: Vec<(VolumeId, StoreId)>,
    next: u64,
    pub deleted: BTreeSet<VolumeId>,
    /// The snapshot that each clone was made from.
    pub origins: BTreeMap<VolumeId, (VolumeId, SnapshotId)>,
    /// Whether a disk has been damaged. Reads may then fail, but must never return wrong data.
    pub has_damage: bool,
    /// Whether replica servers behave like release 0.1, which treats a volume without any data as empty rather than
    /// lost.
    pub is_first_release: bool,
    /// If set, the fetches of resyncs wait here.
    pub held: Option<Vec<(Generation, Request)>>,
}

impl Lab {
    pub(super) fn new(seed: u64) -> Self {
        let store = |log| Host { disk: SimDisk::with_deferred_reads(log), engine: None, boot: 1, log };
        let mut lab = Self {
            now: Duration::ZERO,
            random: Random::new(seed),
            stores: (1..=HOSTS).map(|id| (StoreId(id), store(id))).collect(),
            volumes: BTreeMap::new(),
            conns: BTreeMap::new(),
            queue: VecDeque::new(),
            dropped: Vec::new(),
            next: 1000,
            deleted: BTreeSet::new(),
            origins: BTreeMap::new(),
            has_damage: false,
            is_first_release: false,
            held: None,
        };
        (1..=HOSTS).for_each(|store| lab.start(StoreId(store)));
        lab
    }

    pub(super) fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(super) fn incarnation_of(&self, store: StoreId) -> Incarnation {
        Incarnation(format!("{}:{}", self.stores[&store].boot, self.stores[&store].log))
    }

    pub(super) fn start(&mut self, id: StoreId) {
        if self.stores[&id].engine.is_some() {
            return;
        }
        let disk = self.stores[&id].disk.clone();
        let mut engine =
            Engine::open(Arc::new(disk.clone()), Promises::new(disk.clone()), Checkpoints::new(disk))
                .unwrap();
        // The first store keeps the older format until it restarts.
        if id != StoreId(1) || !self.volumes.is_empty() {
            engine.upgrade_format().unwrap();
        }
        let gone: Vec<VolumeId> =
            engine.reader().volumes().into_iter().filter(|id| self.deleted.contains(id)).collect();
        self.stores.get_mut(&id).unwrap().engine = Some(engine);
        for volume in gone {
            self.delete_at(id, volume);
        }
        let life = self.incarnation_of(id);
        for volume in self.volumes.values_mut() {
            volume.pool.incarnations.insert(id, life.clone());
        }
        let wanted: Vec<VolumeId> = self
            .volumes
            .iter()
            .filter(|(_, volume)| volume.routes.contains(&id))
            .map(|(id, _)| *id)
            .collect();
        wanted.into_iter().for_each(|volume| self.connect(volume, id));
        self.run();
    }

    pub(super) fn stop(&mut self, id: StoreId) {
        self.stores.get_mut(&id).unwrap().engine = None;
        for (generation, conn) in self.conns.extract_if(.., |_, conn| conn.store == id) {
            self.queue.push_back((conn.volume, Input::Disconnected { store: id, generation }));
        }
        self.run();
    }

    pub(super) fn delete_at(&mut self, store: StoreId, volume: VolumeId) {
        let Some(engine) = &mut self.stores.get_mut(&store).unwrap().engine else { return };
        let waiter = Waiter { conn: Generation(0), what: ResponseKind::Mark };
        engine.delete(volume, waiter, &mut |_, _| {}).unwrap();
    }

    /// Returns whether every volume has at least `members` in-sync replicas on running stores other than `store`.
    pub(super) fn has_members_besides(&self, store: StoreId, members: usize) -> bool {
        self.volumes.values().all(|volume| {
            let others = volume.pool.isr.iter().filter(|member| {
                member.store != store
                    && self.stores[&member.store].engine.is_some()
                    && self.incarnation_of(member.store) == member.incarnation
            });
            others.count() >= members
        })
    }

    pub(super) fn connect(&mut self, volume: VolumeId, store: StoreId) {
        if self.stores[&store].engine.is_none() {
            return;
        }
        let generation = Generation(self.fresh());
        let conn = Conn { volume, store, attachment: None, mark: Watermark::default() };
        self.conns.insert(generation, conn);
        let incarnation = self.incarnation_of(store);
        self.queue.push_back((volume, Input::Connected { store, generation, incarnation }));
    }

    /// Delivers queued inputs to owners until the queue is empty.
    pub(super) fn run(&mut self) {
        let mut inputs = 0;
        while let Some((id, input)) = self.queue.pop_front() {
            inputs += 1;
            assert!(inputs < 100_000, "{id} has no rest: {input:?}");
            let now = self.now;
            let Some(volume) = self.volumes.get_mut(&id).filter(|volume| !volume.is_closed) else { continue };
            for output in volume.owner.handle(now - volume.born, [input]) {
                self.perform(id, output);
            }
        }
    }

    pub(super) fn perform(&mut self, id: VolumeId, output: Output) {
        let volume = self.volumes.get_mut(&id).unwrap();
        match output {
            Output::Connect { store, .. } => {
                volume.routes.insert(store);
                self.connect(id, store);
            }
            Output::Disconnect { store } => {
                volume.routes.remove(&store);
                self.conns.retain(|_, conn| (conn.volume, conn.store) != (id, store));
            }
            Output::Drop { store, generation } => {
                self.conns.remove(&generation);
                self.dropped.push((id, store));
            }
            Output::Send { generation, request, data, .. } => match (&mut self.held, &request) {
                (Some(held), Request::Fetch { .. }) => held.push((generation, request)),
                _ => self.serve(generation, request, data),
            },
            Output::Reply { id: command, reply } => {
                volume.replies.insert(command, reply);
            }
        }
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        for (volume, store) in std::mem::take(&mut self.dropped) {
            let has_one = self.conns.values().any(|conn| (conn.volume, conn.store) == (volume, store));
            let is_wanted = self.volumes.get(&volume).is_some_and(|volume| volume.routes.contains(&store));
            if is_wanted && !has_one {
                self.connect(volume, store);
            }
        }
        self.queue.extend(self.volumes.keys().map(|id| (*id, Input::Tick)).collect::<Vec<_>>());
        self.run();
    }

    /// Runs a command to completion and returns its reply, opening the volume if necessary.
    pub(super) fn command(&mut self, id: VolumeId, command: Command) -> Result<Reply, String> {
        if self.volumes[&id].is_closed {
            self.own(id)?;
        }
        let number = CommandId(self.fresh());
        self.queue.push_back((id, Input::Command { id: number, command }));
        self.run();
        let end = self.now + WAIT_TIMEOUT;
        loop {
            let volume = self.volumes.get_mut(&id).unwrap();
            if let Some(reply) = volume.replies.remove(&number) {
                return Ok(reply);
            }
            if self.now > end {
                return Err(format!("{id}: it has no end: {}", volume.owner.describe()));
            }
            self.tick();
        }
    }

    pub(super) fn config(&self, id: VolumeId, pool: &Pool) -> VolumeConfig {
        let replicas = self.stores.keys().map(|store| {
            let member = pool.isr.iter().find(|member| member.store == *store);
            let route = ReplicaRoute::Unix(PathBuf::new());
            ReplicaEndpoint {
                store: *store,
                in_second_zone: false,
                route,
                isr: member.map(|member| member.incarnation.clone()),
            }
        });
        VolumeConfig {
            volume: id,
            size: pool.size,
            epoch: pool.epoch,
            isr_version: pool.isr_version,
            secret: secret(pool.epoch),
            replicas: replicas.collect(),
            epoch_history: pool.history.clone(),
            min_isr: pool.min_isr,
        }
    }

    /// Creates and activates a volume with the given in-sync set.
    pub(super) fn create(&mut self, isr: Vec<IsrMember>, live: Blocks) -> Result<VolumeId, String> {
        let id = VolumeId(self.fresh());
        let mut pool = Pool::new(ByteCount(BLOCKS * BLOCK_BYTES as u64), 1);
        pool.isr = isr;
        pool.incarnations = self.stores.keys().map(|store| (*store, self.incarnation_of(*store))).collect();
        let owner = Owner::new(self.config(id, &pool));
        let (routes, replies, snapshots) = (BTreeSet::new(), BTreeMap::new(), BTreeMap::new());
        let volume =
            Volume { pool, owner, born: self.now, routes, is_closed: false, replies, live, snapshots };
        self.volumes.insert(id, volume);
        self.own(id)?;
        Ok(id)
    }

    /// Activates the volume with a new owner at the next epoch.
    pub(super) fn own(&mut self, id: VolumeId) -> Result<(), String> {
        self.conns.retain(|_, conn| conn.volume != id);
        self.queue.retain(|(volume, _)| *volume != id);
        let now = self.now;
        let volume = self.volumes.get_mut(&id).unwrap();
        volume.pool.raise(now, None);
        let config = self.config(id, &self.volumes[&id].pool);
        let volume = self.volumes.get_mut(&id).unwrap();
        (volume.owner, volume.born) = (Owner::new(config.clone()), now);
        volume.routes.clear();
        volume.is_closed = false;
        match self.command(id, Command::Activate { config, start: ActivationStart::Recover })? {
            Reply::Activated(Ok(_)) => Ok(()),
            reply => Err(format!("{id}: {reply:?}")),
        }
    }

    pub(super) fn operate(&mut self, id: VolumeId, op: VolumeOp) -> Result<Tail, String> {
        match self.command(id, Command::Op { op })? {
            Reply::Operated(Ok(tail)) => Ok(tail),
            reply => Err(format!("{id}: {op:?}: {reply:?}")),
        }
    }

    pub(super) fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick();
        }
    }
}
