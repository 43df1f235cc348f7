//! A Raft log on a simulated disk, for tests with a simulated clock. It outlives its node; a crash discards the entries
//! that were not durable, which were never acknowledged.

use super::runtime::{TestInstant, TestRuntime, TestSleep};
use crate::consensus::TypeConfig;
use crate::consensus::durability::Durability;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AsyncRuntime as _, Entry, LogId, LogState, OptionalSend, RaftLogReader, StorageError, Vote};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::{Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Range of a disk's sync latency, in microseconds.
pub type SyncTimes = Range<u64>;

/// The simulated log of one node. Clones share it.
#[derive(Clone)]
pub struct MemoryLog {
    data: Arc<Mutex<Data>>,
    syncs: SyncTimes,
}

#[derive(Default)]
struct Data {
    entries: BTreeMap<u64, Entry<TypeConfig>>,
    /// Raft log entries up to this index survive a simulated crash.
    durable: u64,
    /// Simulated log writes in flight, in start order, each with the index of the last entry that it makes durable.
    in_flight: BTreeMap<u64, u64>,
    begun: u64,
    /// Number of simulated crashes so far. Used to drop a vote write that was still in flight at a crash.
    life: u64,
    /// Times at which the running sync and the following one will finish. The following sync covers all writes made
    /// until it starts.
    sync_ends: (Option<TestInstant>, Option<TestInstant>),
    /// Tracks which log entries are durable since the simulated node last started.
    durability: Durability,
    /// Extra time that each sync takes.
    delay: Duration,
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
}

impl MemoryLog {
    /// Creates an empty log.
    pub fn new(syncs: SyncTimes) -> Self {
        Self { data: Arc::default(), syncs }
    }

    /// Simulates a restart of the Raft node that owns this log, and returns a new tracker of which entries are durable.
    pub fn start(&self) -> Durability {
        let mut data = self.data();
        data.durability = Durability::default();
        data.durability.reached(data.durable);
        data.durability.clone()
    }

    fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().unwrap()
    }

    pub fn delay_syncs(&self, delay: Duration) {
        self.data().delay = delay;
    }

    /// Simulates a power loss on the host.
    pub fn crash(&self) {
        let mut data = self.data();
        data.life += 1;
        data.in_flight.clear();
        data.sync_ends = (None, None);
        let lost_from = data.durable + 1;
        data.entries.split_off(&lost_from);
    }

    /// Simulates a sync of the log, queued behind any sync in progress. The returned future completes when it ends.
    pub fn sync(&self) -> TestSleep {
        self.sync_of(&mut self.data())
    }

    fn sync_of(&self, data: &mut Data) -> TestSleep {
        let us = rand_of_openraft::Rng::gen_range(&mut TestRuntime::thread_rng(), self.syncs.clone());
        let (took, now) = (Duration::from_micros(us) + data.delay, <TestInstant as openraft::Instant>::now());
        let (mut present, mut next) = data.sync_ends;
        if present.is_some_and(|end| end <= now) {
            (present, next) = (next, None);
        }
        let end = match present.filter(|end| *end > now) {
            None => *present.insert(now + took),
            Some(end) => *next.get_or_insert(end + took),
        };
        data.sync_ends = (present, next);
        TestRuntime::sleep_until(end)
    }

    /// Marks an in-flight log write as durable, unless the node has crashed since it was issued.
    fn written(&self, write: u64, took: Duration) {
        let mut data = self.data();
        let last = data.in_flight.remove(&write);
        data.durable = data.durable.max(last.unwrap_or_default());
        if let Some(last) = last {
            data.durability.took(took);
            data.durability.reached(last);
        }
    }
}

type Result<T> = std::result::Result<T, StorageError<u64>>;

impl RaftLogReader<TypeConfig> for MemoryLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<TypeConfig>>> {
        Ok(self.data().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>> {
        let data = self.data();
        let last = data.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: data.purged, last_log_id: last.or(data.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<()> {
        let (life, began) = (self.data().life, <TestInstant as openraft::Instant>::now());
        self.sync().await;
        let mut data = self.data();
        data.durability.took(<TestInstant as openraft::Instant>::now() - began);
        if data.life == life {
            data.vote = Some(*vote);
        }
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        Ok(self.data().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<()> {
        self.data().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>> {
        // As in the real store, a crash may keep the commit index but lose its entry.
        let last = self.get_log_state().await?.last_log_id;
        Ok(self.data().committed.min(last))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<()>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut data = self.data();
        data.entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        let last = data.entries.keys().next_back().copied().unwrap_or_default();
        data.durability.writing(last);
        data.begun += 1;
        let write = data.begun;
        data.in_flight.insert(write, last);
        drop(data);
        let (log, began, end) = (self.clone(), <TestInstant as openraft::Instant>::now(), self.sync());
        TestRuntime::spawn(async move {
            end.await;
            log.written(write, <TestInstant as openraft::Instant>::now() - began);
        });
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<()> {
        let cut = || {
            let mut data = self.data();
            data.entries.split_off(&from.index);
            let kept = from.index.saturating_sub(1);
            data.durable = data.durable.min(kept);
            data.durability.truncated(from.index);
            data.in_flight.values_mut().for_each(|last| *last = kept.min(*last));
            self.sync_of(&mut data)
        };
        cut().await;
        Ok(())
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<()> {
        let mut data = self.data();
        data.purged = Some(upto);
        data.durable = data.durable.max(upto.index);
        data.durability.reached(upto.index);
        data.entries = data.entries.split_off(&(upto.index + 1));
        Ok(())
    }
}
