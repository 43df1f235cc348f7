//! Stores the Raft log, the vote and the purge mark in sled.
//!
//! Tree `log`: index as 8 bytes big-endian → sealed entry; a large one is in [`pieces`]. Tree `meta`: `vote`, `committed`, `purged`, and `owner`.
//!
//! The owner record is written when a host founds or joins a pool, before its configuration exists. `serve` opens only
//! a log with the right owner: a host whose log was lost, or stems from an earlier attempt, must not vote under its old
//! ID, since it may have forgotten a vote or acknowledged entries. A log that ends before the last acknowledged entry
//! is refused too ([`high_water`](super::high_water)).

mod pieces;
#[cfg(test)]
mod tests;

use super::TypeConfig;
use super::codec::{open, seal};
use super::durability::Durability;
use super::flusher::Flusher;
use super::high_water::HighWaterFile;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, Entry, ErrorSubject, ErrorVerb, LogId, LogState, OptionalSend, RaftLogReader, StorageError,
    StorageIOError, Vote,
};
use pieces::Reassembler;
use proto::HostId;
use proto::limits::{GRPC_MESSAGE_BYTES_MAX, RAFT_ENTRY_BYTES_MAX};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Size of sled's page cache in bytes. It is small because the log is read only at startup and for lagging peers.
const CACHE_BYTES: u64 = 16 << 20;

/// Maximum number of entries and of bytes in one Raft append request, so that it arrives within a heartbeat on an
/// ordinary network. The last entry may exceed the byte limit.
const BATCH_ENTRIES_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(BATCH_BYTES_MAX + 2 * RAFT_ENTRY_BYTES_MAX <= GRPC_MESSAGE_BYTES_MAX);

/// How long a database that was just closed may stay locked, and the interval for retrying the lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_RETRY: Duration = Duration::from_millis(10);

/// Name of sled's main database file.
const DB_FILE: &str = "db";

const OWNER: &str = "owner";
const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";

/// The remedy for a host whose Raft log or snapshot is lost.
pub(super) const REMEDY: &str = "If the other hosts have a quorum, remove this host with `poolctl host forget` and let it join \
    again with an empty data directory. Otherwise keep the directory, which may hold the only replicas, and run `poold recover` \
    on another host, or here with `--from BACKUP`";

/// The pool and host that a Raft log belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOwner {
    /// ID of the pool that the log belongs to.
    pub pool_id: String,
    /// ID of the host, which is also its Raft node ID.
    pub host: HostId,
}

/// Error from opening the Raft log.
#[derive(Debug, thiserror::Error)]
pub enum LogOpenError {
    /// An I/O error on the log's files.
    #[error("the Raft log can't be opened")]
    Io(#[from] io::Error),
    /// The Raft log is missing although the host has joined a pool.
    #[error(
        "the Raft log of {host} is gone, and with it the votes and entries that the host had acknowledged. {REMEDY}"
    )]
    Lost {
        /// The host whose Raft log is missing.
        host: HostId,
    },
    /// The Raft log has lost entries that this host had acknowledged, or a vote that it had cast.
    #[error(
        "the Raft log of {host} ends at entry {last} and term {term}, but {host} had acknowledged entry {acknowledged} and \
         voted in term {voted}: its disk has lost or corrupted written data. {REMEDY}"
    )]
    Reverted {
        /// The host whose log has lost data.
        host: HostId,
        /// Index of the last entry in the log.
        last: u64,
        /// Raft term of the last vote that the log still holds.
        term: u64,
        /// Index of the last entry that the host had acknowledged.
        acknowledged: u64,
        /// Raft term of the last vote that the host had cast.
        voted: u64,
    },
    /// sled can't recover its database.
    #[error("the Raft log of {host} is damaged ({cause}); check its disk. {REMEDY}")]
    Damaged {
        /// The host whose log is damaged.
        host: HostId,
        /// What sled reported.
        cause: io::Error,
    },
    /// The log belongs to another host or pool.
    #[error("the Raft log belongs to {} of pool {}, not to {} of pool {}", found.host, found.pool_id, wanted.host, wanted.pool_id)]
    Foreign {
        /// The host and pool to which the Raft log on disk belongs.
        found: LogOwner,
        /// The host, and its pool, that is trying to open the Raft log.
        wanted: LogOwner,
    },
}

/// The Raft log of one host. Clones share the log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    log: sled::Tree,
    meta: sled::Tree,
    flusher: Flusher,
    reached: Arc<HighWaterFile>,
    durability: Durability,
}

/// Tests the disk of a Raft log, without keeping the log open.
#[derive(Clone)]
pub struct DiskProbe(Weak<Shared>);

impl DiskProbe {
    /// Makes a small write durable after all earlier ones, and returns whether that succeeded.
    pub async fn sync(&self) -> bool {
        let (done, synced) = tokio::sync::oneshot::channel();
        if let Some(shared) = self.0.upgrade() {
            let marks = shared.reached.clone();
            shared.flusher.when_durable(Box::new(move |result| {
                if !done.is_closed() {
                    let _ = done.send(result.and_then(|()| marks.rewrite()).is_ok());
                }
            }));
        } else {
            return false;
        }
        synced.await.unwrap_or(false)
    }
}

type Result<T, E = StorageError<u64>> = std::result::Result<T, E>;

impl LogStore {
    /// Creates an empty log for a host that founds or joins a pool, replacing the leftovers of an interrupted attempt.
    ///
    /// # Errors
    /// The directory can't be written or is in use.
    pub async fn create(dir: &Path, owner: &LogOwner) -> io::Result<()> {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let store = Self::open_files(dir).await?;
        store.put(OWNER, owner)?;
        store.sync().await
    }

    /// Opens the log of a host.
    ///
    /// # Errors
    /// The files are damaged, in use or missing, or belong to another host.
    pub async fn open(dir: &Path, wanted: &LogOwner) -> Result<Self, LogOpenError> {
        let lost = LogOpenError::Lost { host: wanted.host };
        if !dir.join(DB_FILE).exists() {
            return Err(lost);
        }
        let store = Self::open_files(dir).await.map_err(|cause| match cause.kind() {
            io::ErrorKind::InvalidData => LogOpenError::Damaged { host: wanted.host, cause },
            _ => cause.into(),
        })?;
        match store.get::<LogOwner>(OWNER)? {
            None => return Err(lost),
            Some(found) if found != *wanted => {
                return Err(LogOpenError::Foreign { found, wanted: wanted.clone() });
            }
            Some(_) => {}
        }
        store.finish_purge().await?;
        store.check_high_water(wanted.host)?;
        // Mark all existing Raft entries as durable, since the log's files were synced when they were opened.
        if let Some(last) = store.last()?.max(store.purged()?) {
            store.shared.durability.reached(last.index);
        }
        Ok(store)
    }

    /// Checks that the log still holds every entry and vote that this host has acknowledged.
    fn check_high_water(&self, host: HostId) -> Result<(), LogOpenError> {
        let marks = self.shared.reached.marks();
        let last = self.last()?.max(self.purged()?).map_or(0, |id| id.index);
        let term = self.get::<Vote<u64>>(VOTE)?.map_or(0, |vote| vote.leader_id.term);
        if last >= marks.index && term >= marks.term {
            return Ok(());
        }
        Err(LogOpenError::Reverted { host, last, term, acknowledged: marks.index, voted: marks.term })
    }

    async fn open_files(dir: &Path) -> io::Result<Self> {
        clear_when_released(dir).await?;
        // sled's recovery skips the rest of a damaged segment, and then panics on the pages that are missing.
        let opened = std::panic::catch_unwind(|| -> sled::Result<_> {
            let db = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None).open()?;
            Ok((db.open_tree("log")?, db.open_tree("meta")?, db))
        });
        let (log, meta, db) =
            opened.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "its recovery failed"))??;
        let flusher = Flusher::start(db, dir)?;
        let reached = Arc::new(HighWaterFile::open(dir)?);
        Ok(Self {
            shared: Arc::new(Shared { log, meta, flusher, reached, durability: Durability::default() }),
        })
    }

    /// Returns a handle that tracks up to which entry the Raft log is durable.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.shared.durability.clone()
    }

    #[must_use]
    pub fn disk_probe(&self) -> DiskProbe {
        DiskProbe(Arc::downgrade(&self.shared))
    }

    /// Runs `work` on the blocking pool. Any call of sled may wait for the disk, and the runtime's threads also renew
    /// the host's lease.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.clone();
        tokio::task::spawn_blocking(move || work(&store)).await?
    }

    /// Removes the Raft log entries that remain if a purge was interrupted after it recorded the last purged index.
    async fn finish_purge(&self) -> io::Result<()> {
        let Some(purged) = self.purged()? else { return Ok(()) };
        self.remove(..key(purged.index + 1))?;
        self.sync().await
    }

    /// Returns the last entry that was purged because a snapshot covers it.
    ///
    /// # Errors
    /// The purge mark is damaged.
    pub fn purged(&self) -> io::Result<Option<LogId<u64>>> {
        self.get(PURGED)
    }

    async fn sync(&self) -> io::Result<()> {
        let (done, durable) = tokio::sync::oneshot::channel();
        self.shared.flusher.when_durable(Box::new(move |result| {
            // Ignore a send error: the task that waits for the sync may have been cancelled.
            let _ = done.send(result);
        }));
        durable.await.map_err(|_| io::Error::other("the flusher has stopped"))?
    }

    fn put<T: Serialize>(&self, key: &str, value: &T) -> io::Result<()> {
        self.shared.meta.insert(key, seal(value)?).map_err(io::Error::other)?;
        Ok(())
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> io::Result<Option<T>> {
        self.shared.meta.get(key).map_err(io::Error::other)?.map(|bytes| open(&bytes)).transpose()
    }

    fn remove(&self, range: impl RangeBounds<[u8; 8]>) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for key in self.shared.log.range(range).keys() {
            batch.remove(key.map_err(io::Error::other)?);
        }
        self.shared.log.apply_batch(batch).map_err(io::Error::other)
    }

    /// Reads entries from the start of the range, stopping at `entries_max` entries or after exceeding `bytes_max`
    /// bytes.
    fn read(
        &self,
        range: impl RangeBounds<[u8; 8]>,
        entries_max: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry<TypeConfig>>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for value in Reassembler::of(self.shared.log.range(range)).take(entries_max) {
            let value = value?;
            entries.push(open(&value)?);
            bytes += value.len();
            if bytes > bytes_max {
                break;
            }
        }
        without_holes(entries)
    }

    /// Returns the ID of the last entry, committed or not; `None` if the log is empty or fully purged.
    ///
    /// # Errors
    /// The entry can't be read.
    pub fn last(&self) -> io::Result<Option<LogId<u64>>> {
        let Some((last, _)) = self.shared.log.last().map_err(io::Error::other)? else { return Ok(None) };
        // A large log entry is split across several keys, so reassemble the last entry from all keys with its index.
        let index = last.first_chunk::<8>().copied().unwrap_or_default();
        let whole = Reassembler::of(self.shared.log.range(index..)).next().transpose()?;
        whole.map(|bytes| Ok(open::<Entry<TypeConfig>>(&bytes)?.log_id)).transpose()
    }
}

/// Waits until the Raft log's database is unlocked, then removes unfinished snapshot files. If it stays locked, does
/// nothing; opening the database reports that error later.
async fn clear_when_released(dir: &Path) -> io::Result<()> {
    match released(dir).await {
        Ok(Some(_lock)) => remove_unfinished_snapshots(dir),
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Waits for a log's files to be unlocked and locks them; sled releases its lock in the background after the last
/// handle is dropped. Returns `None` if the files don't exist.
///
/// # Errors
/// The files can't be opened, or stay in use.
pub(super) async fn released(dir: &Path) -> io::Result<Option<Flock<File>>> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        let opened = match File::open(dir.join(DB_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        match Flock::lock(opened, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(Some(lock)),
            Err((_, Errno::EWOULDBLOCK)) if Instant::now() < deadline => {
                tokio::time::sleep(RELEASE_RETRY).await
            }
            Err((_, error)) => return Err(error.into()),
        }
    }
}

/// Removes unfinished snapshots of sled's index. sled writes each snapshot to a temporary file and renames it. A file
/// left by a power loss or a full disk would be taken for the newest snapshot, and the log would appear damaged.
fn remove_unfinished_snapshots(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_str().is_some_and(|name| name.starts_with("snap.") && name.ends_with(".generating")) {
            tracing::warn!(file = %entry.path().display(), "removing an incomplete snapshot of the Raft log index");
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Fails if the entries are not consecutive, since entries after a gap would be applied to the wrong state.
fn without_holes(entries: Vec<Entry<TypeConfig>>) -> io::Result<Vec<Entry<TypeConfig>>> {
    let hole = entries.windows(2).find(|pair| pair[0].log_id.index + 1 != pair[1].log_id.index);
    match hole {
        None => Ok(entries),
        Some(pair) => {
            let (before, after) = (pair[0].log_id.index, pair[1].log_id.index);
            let cause = format!("entries are missing between {before} and {after}");
            Err(io::Error::new(io::ErrorKind::InvalidData, cause))
        }
    }
}

fn failed(subject: ErrorSubject<u64>, verb: ErrorVerb, error: &io::Error) -> StorageError<u64> {
    StorageError::from(StorageIOError::new(subject, verb, AnyError::new(error)))
}

/// Returns the key range for a range of entries, including their pieces, which sort right after the entry's index.
fn keys(range: &impl RangeBounds<u64>) -> (Bound<[u8; 8]>, Bound<[u8; 8]>) {
    let start = match range.start_bound() {
        Bound::Included(index) => Bound::Included(key(*index)),
        Bound::Excluded(index) => Bound::Included(key(*index + 1)),
        Bound::Unbounded => Bound::Unbounded,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => Bound::Excluded(key(*index + 1)),
        Bound::Excluded(index) => Bound::Excluded(key(*index)),
        Bound::Unbounded => Bound::Unbounded,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry<TypeConfig>>> {
        let keys = keys(&range);
        let read = self.blocking(move |log| log.read(keys, usize::MAX, usize::MAX)).await;
        read.map_err(|e| failed(ErrorSubject::Logs, ErrorVerb::Read, &e))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry<TypeConfig>>> {
        let read = self
            .blocking(move |log| log.read(key(start)..key(end), BATCH_ENTRIES_MAX, BATCH_BYTES_MAX))
            .await;
        read.map_err(|e| failed(ErrorSubject::Logs, ErrorVerb::Read, &e))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>> {
        let read = || -> io::Result<_> {
            let last_purged_log_id = self.purged()?;
            let last_log_id = self.last()?.or(last_purged_log_id);
            Ok(LogState { last_purged_log_id, last_log_id })
        };
        read().map_err(|e| failed(ErrorSubject::Logs, ErrorVerb::Read, &e))
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<()> {
        let (began, vote) = (Instant::now(), *vote);
        let saved = async {
            self.blocking(move |log| log.put(VOTE, &vote)).await?;
            self.sync().await?;
            self.shared.durability.took(began.elapsed());
            self.blocking(move |log| log.shared.reached.voted(vote.leader_id.term)).await
        };
        saved.await.map_err(|e| failed(ErrorSubject::Vote, ErrorVerb::Write, &e))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        self.get(VOTE).map_err(|e| failed(ErrorSubject::Vote, ErrorVerb::Read, &e))
    }

    /// Saves the commit index without a sync. Losing it only means that entries are applied again after a restart.
    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<()> {
        let saved = self.blocking(move |log| log.put(COMMITTED, &committed)).await;
        saved.map_err(|e| failed(ErrorSubject::Store, ErrorVerb::Write, &e))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>> {
        let read = || -> io::Result<_> {
            let committed = self.get::<Option<LogId<u64>>>(COMMITTED)?.flatten();
            // Clamp the saved commit index to the end of the log. On a sole voter, a crash can preserve the index but
            // lose the entry that it points to, which had not been published yet.
            Ok(committed.min(self.last()?.max(self.purged()?)))
        };
        read().map_err(|e| failed(ErrorSubject::Store, ErrorVerb::Read, &e))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<()>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let Some(last) = entries.last().map(|entry| entry.log_id.index) else {
            callback.log_io_completed(Ok(()));
            return Ok(());
        };
        self.shared.durability.writing(last);
        let write = self.blocking(move |store| {
            let mut batch = sled::Batch::default();
            for entry in entries {
                pieces::insert(&mut batch, &entry, seal(&entry)?);
            }
            store.shared.log.apply_batch(batch).map_err(io::Error::other)
        });
        write.await.map_err(|e| failed(ErrorSubject::Logs, ErrorVerb::Write, &e))?;
        // The callback must not capture the whole log store: dropping its last reference on the flusher thread would
        // make that thread wait for itself.
        let (reached, durability) = (self.shared.reached.clone(), self.shared.durability.clone());
        let written = Instant::now();
        self.shared.flusher.when_durable(Box::new(move |result| {
            durability.took(written.elapsed());
            match result.and_then(|()| reached.appended(last)) {
                Ok(()) => durability.reached(last),
                Err(error) => durability.failed(&error),
            }
        }));
        // Report the append to openraft as complete before it is durable. Operations that expose these entries outside
        // this host wait for the disk (see `durability`).
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<()> {
        let removed = async {
            // Sync first, so that earlier appends can't raise the high-water mark after it is lowered.
            self.sync().await?;
            self.blocking(move |log| log.shared.reached.before_truncate(log_id.index)).await?;
            self.shared.durability.truncated(log_id.index);
            self.blocking(move |log| log.remove(key(log_id.index)..)).await?;
            self.sync().await
        };
        removed.await.map_err(|e| failed(ErrorSubject::Log(log_id), ErrorVerb::Delete, &e))
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<()> {
        // Persist the last purged log ID before removing entries; otherwise a crash could leave a gap after that ID.
        let purged = async {
            self.blocking(move |log| log.put(PURGED, &log_id)).await?;
            self.sync().await?;
            self.shared.durability.reached(log_id.index);
            self.blocking(move |log| log.remove(..key(log_id.index + 1))).await
        };
        purged.await.map_err(|e| failed(ErrorSubject::Log(log_id), ErrorVerb::Delete, &e))
    }
}
