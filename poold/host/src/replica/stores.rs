//! Registry of the stores that this host serves, with their statistics.

use crate::medium::memory_behind;
use nix::time::{ClockId, clock_gettime};
use proto::{StoreId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use storage::{RepairCounts, ReplicaServer, Usage};

/// The first store's statistics serve again for this multiple of the processor time that they took. They read every layer, and
/// with thousands of snapshots, clients that follow tasks would otherwise keep a core busy.
const REUSE_FACTOR: u32 = 20;

/// The block stores that this host serves. Clones of this handle share their state.
#[derive(Clone)]
pub struct Stores {
    first: (StoreId, Arc<OnceLock<ReplicaServer>>),
    /// The first store's last statistics, and the time until which they serve.
    first_facts: Arc<Mutex<Option<(StoreFacts, Instant)>>>,
    /// The stores on additional disks, each with its cached statistics. They are cached because querying a hung disk
    /// would block the caller.
    further: Arc<Mutex<BTreeMap<StoreId, (ReplicaServer, StoreFacts)>>>,
    /// Stores that were memory-backed when they were last opened.
    volatile: Arc<Mutex<BTreeSet<StoreId>>>,
}

/// Usage and error statistics of a store.
#[derive(Debug, Clone, Default)]
pub struct StoreFacts {
    /// Usage of the store's disk, or `None` if it can't be read.
    pub usage: Option<Usage>,
    /// Counts of the damage that the store has found.
    pub repairs: RepairCounts,
    /// Number of refused peer connections.
    pub refused: u64,
    /// Number of bytes that each volume's replica occupies in this store.
    pub used_bytes: BTreeMap<VolumeId, u64>,
}

impl StoreFacts {
    /// Reads the statistics of a store. Blocks.
    pub(super) fn of(server: &ReplicaServer) -> Self {
        Self {
            usage: server.usage().ok(),
            repairs: server.repairs(),
            refused: server.refused_peers(),
            used_bytes: server.used_bytes(),
        }
    }
}

impl Stores {
    pub(super) fn new(id: StoreId) -> Self {
        Self {
            first: (id, Arc::default()),
            first_facts: Arc::default(),
            further: Arc::default(),
            volatile: Arc::default(),
        }
    }

    /// Returns the statistics of all served stores, starting with the first store.
    pub fn facts(&self) -> Vec<(StoreId, StoreFacts)> {
        let (id, server) = &self.first;
        let further: Vec<_> = self.lock().iter().map(|(id, (_, facts))| (*id, facts.clone())).collect();
        server.get().map(|server| (*id, self.facts_of_first(server))).into_iter().chain(further).collect()
    }

    fn facts_of_first(&self, server: &ReplicaServer) -> StoreFacts {
        let last = || self.first_facts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((facts, _)) = last().as_ref().filter(|(_, until)| Instant::now() < *until) {
            return facts.clone();
        }
        let cpu_time =
            || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from);
        let before = cpu_time();
        let facts = StoreFacts::of(server);
        *last() = Some((facts.clone(), Instant::now() + cpu_time().saturating_sub(before) * REUSE_FACTOR));
        facts
    }

    /// Returns whether a store is currently served.
    pub fn is_served(&self, id: StoreId) -> bool {
        self.first.0 == id || self.lock().contains_key(&id)
    }

    /// Returns the server of a store that is currently served.
    pub fn server(&self, id: StoreId) -> Option<ReplicaServer> {
        if self.first.0 == id {
            return self.first.1.get().cloned();
        }
        self.lock().get(&id).map(|(server, _)| server.clone())
    }

    /// Returns the block stores whose file system is in RAM, so that their data doesn't survive a reboot.
    pub fn volatile(&self) -> BTreeSet<StoreId> {
        self.volatile.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records whether a store that is being opened is backed by RAM, and warns if so. Does blocking I/O.
    pub(super) fn note_medium(&self, id: StoreId, folder: &Path) {
        let memory = memory_behind(folder);
        let mut volatile = self.volatile.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(kind) = memory {
            tracing::warn!(disk = %id, path = %folder.display(), "this disk is in memory ({kind}) and loses its data at a reboot");
            volatile.insert(id);
        } else {
            volatile.remove(&id);
        }
    }

    pub(super) fn set_first(&self, server: ReplicaServer) {
        self.first.1.get_or_init(|| server);
    }

    pub(super) fn set(&self, id: StoreId, server: ReplicaServer, facts: StoreFacts) {
        self.lock().insert(id, (server, facts));
    }

    pub(super) fn remove(&self, id: StoreId) {
        self.lock().remove(&id);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<StoreId, (ReplicaServer, StoreFacts)>> {
        self.further.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
