//! Raft's state machine: applies committed entries to the in-memory pool state, publishes that state to the daemon, and
//! saves snapshots.

use super::durability::Durability;
use super::log_store::REMEDY;
use super::snapshot_file::{SnapshotContent, SnapshotDir, SnapshotError, decode_announced, encode};
use super::{Applied, TypeConfig};
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{
    AnyError, BasicNode, Entry, EntryPayload, ErrorSubject, ErrorVerb, LogId, OptionalSend,
    RaftSnapshotBuilder, SnapshotMeta, StorageError, StorageIOError, StoredMembership,
};
use pool_state::{Outcome, PoolState, Rejection};
use std::io::{self, Cursor};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

type Result<T> = std::result::Result<T, StorageError<u64>>;
type Meta = SnapshotMeta<u64, BasicNode>;

/// The Raft log no longer holds all entries that follow the newest readable snapshot, so the pool state can't be rebuilt.
#[derive(Debug, thiserror::Error)]
#[error(
    "the snapshot in {dir} is lost or damaged, and the log no longer has the entries before {log_begins}. {REMEDY}"
)]
pub struct SnapshotLost {
    dir: String,
    log_begins: u64,
}

/// The Raft state machine of one host.
pub struct StateStore {
    content: SnapshotContent,
    snapshots: SnapshotDir,
    publish: watch::Sender<Arc<PoolState>>,
    /// The membership as of the last applied entry. Unlike the one in openraft's metrics, it is always committed.
    members: watch::Sender<StoredMembership<u64, BasicNode>>,
    /// Raft entries up to this index were applied by an earlier run of the daemon, so they get no audit log message.
    logged_up_to: u64,
    /// Tracks how much of the local Raft log is durable, so that an entry is applied only once it is. `None` if no log
    /// supplies the entries.
    log: Option<Durability>,
    /// Index of the last applied entry that has raised the feature level, or 0.
    rise: watch::Sender<u64>,
}

impl StateStore {
    /// Loads the newest snapshot; Raft then replays the later entries from the log. `supported` is the highest feature
    /// level that this host supports.
    ///
    /// # Errors
    /// The directory can't be read, or a newer daemon has written to it.
    pub fn open(
        dir: &Path,
        supported: u32,
    ) -> std::result::Result<(Self, watch::Receiver<Arc<PoolState>>), SnapshotError> {
        let snapshots = SnapshotDir::open(dir, supported)?;
        let content = snapshots.newest()?.map(|(content, _)| content).unwrap_or_default();
        let (publish, published) = watch::channel(Arc::new(content.state.clone()));
        let members = watch::Sender::new(content.membership.clone());
        Ok((
            Self {
                content,
                snapshots,
                publish,
                members,
                logged_up_to: 0,
                log: None,
                rise: watch::Sender::new(0),
            },
            published,
        ))
    }

    /// Checks that the state includes every entry up to `purged`, the last one that the Raft log has dropped.
    ///
    /// # Errors
    /// Entries are missing, so replaying the rest of the log would give a wrong state.
    pub fn check_covers(&self, purged: Option<LogId<u64>>) -> std::result::Result<(), SnapshotLost> {
        match purged {
            Some(purged) if self.last_applied() < Some(purged) => Err(SnapshotLost {
                dir: self.snapshots.path().display().to_string(),
                log_begins: purged.index + 1,
            }),
            _ => Ok(()),
        }
    }

    /// Suppresses the daemon's log messages while Raft entries up to `up_to` are applied. These entries are replayed at
    /// every start, and their messages would bury new ones.
    pub fn replay_quietly(&mut self, up_to: Option<LogId<u64>>) {
        self.logged_up_to = up_to.map_or(0, |last| last.index);
    }

    /// Makes the state machine wait until entries are durable in `log` before it applies them.
    pub fn apply_from(&mut self, log: Durability) {
        self.log = Some(log);
    }

    /// Subscribes to changes of the committed membership.
    #[must_use]
    pub fn members(&self) -> watch::Receiver<StoredMembership<u64, BasicNode>> {
        self.members.subscribe()
    }

    /// Subscribes to the index of the last entry that has raised the feature level.
    #[must_use]
    pub fn rises(&self) -> watch::Receiver<u64> {
        self.rise.subscribe()
    }

    /// Returns the ID of the last applied entry.
    #[must_use]
    pub fn last_applied(&self) -> Option<LogId<u64>> {
        self.content.last_applied
    }

    /// Consumes the store and returns the pool state.
    #[must_use]
    pub fn into_state(self) -> PoolState {
        self.content.state
    }

    fn apply_one(&mut self, entry: Entry<TypeConfig>) -> Applied {
        let log_id = entry.log_id;
        self.content.last_applied = Some(log_id);
        match entry.payload {
            EntryPayload::Normal(entry) => {
                let audited = self.content.state.describe(&entry.command);
                let level = self.content.state.settings.feature_level;
                let result = self.content.state.apply(log_id.index, &entry);
                if level != 0 && self.content.state.settings.feature_level > level {
                    self.rise.send_replace(log_id.index);
                }
                if let Some((action, object)) = audited.filter(|_| log_id.index > self.logged_up_to) {
                    log_applied(log_id.index, &entry, (action, &object), &result);
                }
                return Applied::Entry(result);
            }
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                self.content.membership = StoredMembership::new(Some(log_id), membership);
                self.members.send_replace(self.content.membership.clone());
            }
        }
        // Skip the pool's initial membership entry: its index, 0, is already the revision of the empty state.
        if log_id.index > 0 {
            self.content.state.note_applied(log_id.index);
        }
        Applied::Nothing
    }
}

/// Logs an applied command on every host, with the IDs that trace one request across all hosts' logs.
fn log_applied(
    index: u64,
    entry: &pool_state::Entry,
    (action, object): (&str, &str),
    result: &std::result::Result<Outcome, Rejection>,
) {
    let request = entry.request_id.as_deref().map_or("", pool_state::state::request::client_id);
    let by = &entry.principal;
    match result {
        Ok(Outcome::Task(task) | Outcome::Migration { task, .. }) => {
            tracing::info!(index, request, by, %task, action, object, "applied");
        }
        Ok(_) => tracing::info!(index, request, by, action, object, "applied"),
        Err(rejection) => tracing::info!(index, request, by, action, object, %rejection, "refused"),
    }
}

fn failed(verb: ErrorVerb, error: &SnapshotError) -> StorageError<u64> {
    StorageError::from(StorageIOError::new(ErrorSubject::Snapshot(None), verb, AnyError::new(error)))
}

/// Runs snapshot I/O on the blocking pool, or inline if there is no tokio runtime, as in simulations.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::result::Result<T, SnapshotError> + Send + 'static,
) -> std::result::Result<T, SnapshotError> {
    match tokio::runtime::Handle::try_current() {
        Ok(tokio) => {
            tokio.spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error).into()))
        }
        Err(_) => work(),
    }
}

fn meta(content: &SnapshotContent) -> Meta {
    let last = content.last_applied;
    let snapshot_id =
        last.map_or_else(|| "0-0".to_owned(), |id| format!("{}-{}", id.leader_id.term, id.index));
    SnapshotMeta { last_log_id: last, last_membership: content.membership.clone(), snapshot_id }
}

impl RaftStateMachine<TypeConfig> for StateStore {
    type SnapshotBuilder = SnapshotTask;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        Ok((self.content.last_applied, self.content.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Applied>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry<TypeConfig>> = entries.into_iter().collect();
        if let Some((log, last)) = self.log.as_ref().zip(entries.last()) {
            let durable = log.wait(last.log_id.index).await;
            durable.map_err(|error| StorageIOError::apply(last.log_id, AnyError::new(&error)))?;
        }
        let answers = entries.into_iter().map(|entry| self.apply_one(entry)).collect();
        self.publish.send_replace(Arc::new(self.content.state.clone()));
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotTask {
        SnapshotTask { content: self.content.clone(), snapshots: self.snapshots.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>> {
        Ok(Box::new(Cursor::new(Vec::new())))
    }

    async fn install_snapshot(&mut self, wanted: &Meta, snapshot: Box<Cursor<Vec<u8>>>) -> Result<()> {
        let bytes = snapshot.into_inner();
        let snapshots = self.snapshots.clone();
        let last = wanted.last_log_id;
        let written = run_blocking(move || {
            let content = decode_announced(&bytes, last, snapshots.supported())?;
            snapshots.write(last, &bytes)?;
            Ok(content)
        });
        let content = written.await.map_err(|error| failed(ErrorVerb::Write, &error))?;
        self.content = content;
        self.members.send_replace(self.content.membership.clone());
        self.publish.send_replace(Arc::new(self.content.state.clone()));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>> {
        let snapshots = self.snapshots.clone();
        let newest = run_blocking(move || snapshots.newest())
            .await
            .map_err(|error| failed(ErrorVerb::Read, &error))?;
        Ok(newest.map(|(content, bytes)| Snapshot {
            meta: meta(&content),
            snapshot: Box::new(Cursor::new(bytes)),
        }))
    }
}

/// Writes one Raft snapshot from a copy of the pool state, so that the state machine can keep applying entries.
pub struct SnapshotTask {
    content: SnapshotContent,
    snapshots: SnapshotDir,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotTask {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>> {
        let content = self.content.clone();
        let snapshots = self.snapshots.clone();
        let written = run_blocking(move || {
            let bytes = encode(&content)?;
            snapshots.write(content.last_applied, &bytes)?;
            Ok(Snapshot { meta: meta(&content), snapshot: Box::new(Cursor::new(bytes)) })
        });
        written.await.map_err(|error| failed(ErrorVerb::Write, &error))
    }
}
