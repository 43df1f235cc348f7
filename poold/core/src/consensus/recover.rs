//! Disaster recovery after a permanent loss of quorum: rebuilds the pool from one host's Raft stores or from a backup.
//! The daemon must be stopped.
//!
//! ```text
//!  raft/, snapshots/ ──all entries, committed or not──▶ state ──recover──▶ plan            nothing has changed
//!  recovery.new/ ──written, renamed──▶ recovery/ ──▶ old stores to before-recovery/, new ones in their place
//! ```
//! Invariants: until `recovery/` exists the host is unchanged, and from then on the recovery always completes, at the
//! next start if necessary. No store of the old pool is deleted. Stores set aside by an earlier recovery stay
//! authoritative until the recovered pool has run, so that recovery can be redone, e.g. with other survivors. Volume
//! data stays in place, even if the recovered state doesn't know it. The next step is derived from the directory alone,
//! and each step is atomic or idempotent, so an interrupted command can simply be run again.

use super::backup;
use super::handle::{RAFT_DIR, SNAPSHOTS_DIR};
use super::log_store::{LogOpenError, LogOwner, LogStore, released};
use super::snapshot_file::{SnapshotContent, SnapshotDir, SnapshotError, encode};
use super::state_store::{SnapshotLost, StateStore};
use crate::clock::unix_ms;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::{BasicNode, CommittedLeaderId, LogId, Membership, RaftLogReader as _, StoredMembership, Vote};
use pool_state::command::HostFacts;
use pool_state::recovery::{Losses, Recovery, RecoveryError, recover};
use pool_state::state::volume::inventory::StoreInventory;
use pool_state::{PoolState, Seed};
use proto::HostId;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Directory in which the old pool's Raft stores are kept.
pub const KEPT_DIR: &str = "before-recovery";

/// Names of the directory for the recovered pool's Raft stores: while they are being written, and once they are
/// complete.
const STAGED_DIR: &str = "recovery.new";
const READY_DIR: &str = "recovery";

/// The subdirectories of the data directory that a recovery replaces.
const PARTS: [&str; 2] = [RAFT_DIR, SNAPSHOTS_DIR];

/// Number of Raft terms that a recovery skips: the recovered pool starts this far above the last term that this host
/// knows.
const TERM_JUMP: u64 = 1_000;

/// Error from recovering the pool.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// A file can't be read or written.
    #[error("{what}")]
    Io {
        /// Path of the file or directory that could not be read or written.
        what: String,
        #[source]
        source: io::Error,
    },
    /// The Raft log can't be opened.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The pool state can't be rebuilt from this host's stores.
    #[error(transparent)]
    SnapshotLost(#[from] SnapshotLost),
    /// The log or the snapshot can't be read or written.
    #[error("the Raft stores can't be used: {cause}")]
    Store { cause: String },
    /// This host's Raft snapshot, or the backup to recover from, can't be read.
    #[error("{what} can't be used")]
    Snapshot {
        /// Names the unreadable source in the message: the snapshot directory's path, or the words "the backup".
        what: String,
        #[source]
        source: SnapshotError,
    },
    /// The backup belongs to another pool.
    #[error("the backup is of pool {name} ({pool_id}), but this host belongs to another pool")]
    OtherPool {
        /// Name of the pool that the backup belongs to.
        name: String,
        /// ID of the backup's pool.
        pool_id: String,
    },
    /// The pool state does not allow the requested recovery.
    #[error(transparent)]
    State(#[from] RecoveryError),
    /// Neither the host nor a backup provides an initialised pool state.
    #[error("this host holds no state of the pool: recover on another host, or from a backup")]
    NoState,
}

/// Identifies a host's Raft stores: their data directory, pool and host.
#[derive(Debug, Clone, Copy)]
pub struct HostStores<'a> {
    /// The host's data directory.
    pub data_dir: &'a Path,
    /// ID of the pool that the stores belong to.
    pub pool_id: &'a str,
    /// ID of the host that the stores belong to.
    pub host: HostId,
    /// The highest feature level that the host supports.
    pub feature_level: u32,
}

impl HostStores<'_> {
    fn owner(&self) -> LogOwner {
        LogOwner { pool_id: self.pool_id.to_owned(), host: self.host }
    }
}

/// Hook that updates other files in a data directory before a recovery replaces its Raft stores.
pub type BeforeSwitch<'a> = &'a (dyn Fn(&Path) -> io::Result<()> + Sync);

fn at(path: &Path) -> impl FnOnce(io::Error) -> RecoverError {
    let what = path.display().to_string();
    move |source| RecoverError::Io { what, source }
}

fn unreadable<E: Into<SnapshotError>>(what: impl std::fmt::Display) -> impl FnOnce(E) -> RecoverError {
    let what = what.to_string();
    move |source| RecoverError::Snapshot { what, source: source.into() }
}

fn store(error: impl std::fmt::Display) -> RecoverError {
    RecoverError::Store { cause: error.to_string() }
}

/// Which of a host's Raft stores are authoritative: those in the usual location, or those set aside by a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ValidStores {
    /// The Raft stores in their usual location in the data directory.
    Present,
    /// The Raft stores that an earlier recovery set aside. They remain authoritative because the recovered pool has
    /// never run.
    SetAside,
}

impl ValidStores {
    fn path(self, data_dir: &Path, part: &str) -> PathBuf {
        let kept = data_dir.join(KEPT_DIR).join(part);
        // Use the set-aside path only if it exists: an interrupted recovery may have moved only one of the Raft log and
        // the Raft snapshots.
        if self == Self::SetAside && kept.exists() { kept } else { data_dir.join(part) }
    }
}

async fn valid(place: HostStores<'_>) -> Result<ValidStores, RecoverError> {
    let (kept, raft) = (place.data_dir.join(KEPT_DIR), place.data_dir.join(RAFT_DIR));
    if !PARTS.iter().any(|part| kept.join(part).exists()) {
        return Ok(ValidStores::Present);
    }
    if !raft.exists() {
        return Ok(ValidStores::SetAside);
    }
    let log = match LogStore::open(&raft, &place.owner()).await {
        // The new Raft log is incomplete, so a recovery was interrupted while creating it. The Raft stores that the
        // recovery set aside are still valid.
        Err(LogOpenError::Lost { .. }) => return Ok(ValidStores::SetAside),
        opened => opened?,
    };
    // The current Raft stores are valid only if a daemon has used them. A recovery leaves the new log empty, so any
    // entry proves that one has.
    let has_worked = log.last().map_err(at(&raft))?.is_some() || log.purged().map_err(at(&raft))?.is_some();
    Ok(if has_worked { ValidStores::Present } else { ValidStores::SetAside })
}

/// Rebuilds the state from a host's stores, including uncommitted entries. Also returns the highest known term.
async fn read_stores(place: HostStores<'_>, valid: ValidStores) -> Result<(PoolState, u64), RecoverError> {
    let mut log = LogStore::open(&valid.path(place.data_dir, RAFT_DIR), &place.owner()).await?;
    let snapshots = valid.path(place.data_dir, SNAPSHOTS_DIR);
    let opened = StateStore::open(&snapshots, place.feature_level);
    let (mut states, _) = opened.map_err(unreadable(snapshots.display()))?;
    states.check_covers(log.purged().map_err(store)?)?;
    let first = states.last_applied().map_or(0, |last| last.index + 1);
    let entries = log.try_get_log_entries(first..).await.map_err(store)?;
    let last_term = entries.last().map_or(0, |entry| entry.log_id.leader_id.term);
    states.replay_quietly(entries.last().map(|entry| entry.log_id));
    states.apply(entries).await.map_err(store)?;
    let applied = states.last_applied().map_or(0, |last| last.leader_id.term);
    let voted = log.read_vote().await.map_err(store)?.map_or(0, |vote| vote.leader_id().term);
    Ok((states.into_state(), voted.max(applied).max(last_term)))
}

/// Reads the pool state from a host's stores while its daemon is stopped.
///
/// # Errors
/// The host's stores can't be read.
pub async fn held_state(place: HostStores<'_>) -> Result<PoolState, RecoverError> {
    // Finish any interrupted pool recovery first: midway through one, the Raft log is missing or doesn't match the Raft
    // snapshots.
    complete(place.data_dir)?;
    read_stores(place, ValidStores::Present).await.map(|(state, _)| state)
}

/// The inputs from which a pool can be recovered.
#[derive(Debug)]
pub struct RecoverySource {
    /// The pool state to recover: from the backup if one was given, otherwise from this host.
    pub state: PoolState,
    /// This host's own copy of the pool state; set only when the pool is recovered from a backup.
    pub newest: Option<PoolState>,
    /// Why this host's own pool state couldn't be read, if so. The recovery then relies on the backup alone.
    pub unreadable: Option<RecoverError>,
    /// Inventory of this host's block stores; the caller fills it in when a backup is recovered.
    pub stores: Vec<StoreInventory>,
    term: u64,
}

impl RecoverySource {
    /// Reads the host's Raft stores and an optional backup.
    ///
    /// # Errors
    /// [`RecoverError`]; nothing has been changed.
    pub async fn read(place: HostStores<'_>, saved: Option<&[u8]>) -> Result<Self, RecoverError> {
        let saved = saved.map(|bytes| Self::read_backup(bytes, place.feature_level)).transpose()?;
        if let Some(other) = saved.as_ref().filter(|saved| saved.state.settings.pool_id != place.pool_id) {
            let settings = &other.state.settings;
            let (name, pool_id) = (settings.name.clone(), settings.pool_id.clone());
            return Err(RecoverError::OtherPool { name, pool_id });
        }
        complete(place.data_dir)?;
        let held = async { read_stores(place, valid(place).await?).await };
        match (held.await, saved) {
            (Ok((held, term)), Some(saved)) => Ok(Self { newest: Some(held), term, ..saved }),
            (Err(error), Some(saved)) => Ok(Self { unreadable: Some(error), ..saved }),
            (Ok((state, term)), None) if state.settings.is_initialised() => {
                Ok(Self { state, newest: None, unreadable: None, stores: Vec::new(), term })
            }
            (Ok(_), None) => Err(RecoverError::NoState),
            (Err(error), None) => Err(error),
        }
    }

    /// Reads a backup on a machine that belongs to no pool.
    ///
    /// # Errors
    /// The backup is damaged, too new, or holds no initialised pool.
    pub fn read_backup(bytes: &[u8], feature_level: u32) -> Result<Self, RecoverError> {
        let state = backup::decode(bytes, feature_level).map_err(unreadable("the backup"))?;
        if !state.settings.is_initialised() {
            return Err(RecoverError::NoState);
        }
        // Use the Unix time in seconds as the Raft term, so that it exceeds the term of any election that this machine
        // doesn't know of.
        Ok(Self { state, newest: None, unreadable: None, stores: Vec::new(), term: unix_ms() / 1000 })
    }

    /// Plans a pool recovery. The recovered pool consists either of `survivors`, the first of which becomes leader, or
    /// of the new machine `newcomer`.
    ///
    /// # Errors
    /// The pool state does not allow this recovery; nothing has been changed.
    pub fn plan(
        &self,
        survivors: &[HostId],
        newcomer: Option<&HostFacts>,
    ) -> Result<PlannedRecovery, RecoverError> {
        let (now_ms, seed) = (unix_ms(), Seed(rand::random()));
        let recovery = Recovery {
            survivors,
            now_ms,
            seed,
            newest: self.newest.as_ref(),
            newcomer,
            stores: &self.stores,
        };
        let (mut state, mut losses) = recover(&self.state, &recovery)?;
        let is_from_backup = newcomer.is_some() || self.newest.is_some() || self.unreadable.is_some();
        if is_from_backup {
            losses.differences.operations.extend(state.disown_backup_targets().into_iter().map(|name| {
                let advice = format!(
                    "read-only; unless this is a rehearsal, run `poolctl backup target take-over {name}`. \
                     `poolctl backup restore --all` restores what is lost"
                );
                (format!("backup target {name}"), advice)
            }));
        }
        // If the recovery adds a new machine to the pool, that host leads it. It is the member with the highest host
        // ID.
        let joined = newcomer.and_then(|_| state.members().map(|host| host.id).max());
        let leader = joined.or(survivors.first().copied()).ok_or(RecoveryError::NoSurvivor)?;
        let is_new_machine = newcomer.is_some();
        Ok(PlannedRecovery { state, losses, leader, term: self.term + TERM_JUMP, is_new_machine })
    }
}

/// A disaster recovery of the pool that has been planned but not started.
#[derive(Debug)]
pub struct PlannedRecovery {
    /// The state of the recovered pool.
    pub state: PoolState,
    /// Report for the operator of the data that the recovery loses or puts at risk.
    pub losses: Losses,
    /// The host that becomes the first Raft member and leader.
    pub leader: HostId,
    /// Whether the recovery runs on a machine whose data directory belongs to no host yet.
    pub is_new_machine: bool,
    term: u64,
}

impl PlannedRecovery {
    /// Executes the pool recovery, which makes the host that owns `data_dir` the first member of the recovered pool.
    /// Calls `note` just before the recovered state takes effect.
    ///
    /// # Errors
    /// [`RecoverError`]. After an error the host is either unchanged, or its next start completes the recovery.
    pub async fn execute(
        self,
        data_dir: &Path,
        feature_level: u32,
        note: BeforeSwitch<'_>,
    ) -> Result<(), RecoverError> {
        self.prepare(data_dir, feature_level, note).await?;
        complete(data_dir)
    }

    /// Stages the recovered Raft stores and commits the host to using them. After that, [`complete`] finishes the
    /// recovery, either now or at the daemon's next start.
    ///
    /// # Errors
    /// [`RecoverError`]; the host is unchanged.
    pub async fn prepare(
        self,
        data_dir: &Path,
        feature_level: u32,
        note: BeforeSwitch<'_>,
    ) -> Result<(), RecoverError> {
        if self.is_new_machine {
            vacate(data_dir)?;
        }
        let pool_id = self.state.settings.pool_id.clone();
        let place = HostStores { data_dir, pool_id: &pool_id, host: self.leader, feature_level };
        let staged = stage(place).await?;
        self.write(place, &staged).await?;
        commit(place, note).await
    }

    async fn write(self, place: HostStores<'_>, staged: &Path) -> Result<(), RecoverError> {
        let (node, term) = (place.host.0, self.term);
        let mut log = LogStore::open(&staged.join(RAFT_DIR), &place.owner()).await?;
        log.save_vote(&Vote::new(term, node)).await.map_err(store)?;
        let last_applied = LogId::new(CommittedLeaderId::new(term, node), self.state.revision);
        let address = self.state.hosts.get(&place.host).map(|host| host.address.clone()).unwrap_or_default();
        let nodes = BTreeMap::from([(node, BasicNode::new(address))]);
        let membership = Membership::new(vec![BTreeSet::from([node])], nodes);
        let content = SnapshotContent {
            last_applied: Some(last_applied),
            membership: StoredMembership::new(Some(last_applied), membership),
            state: self.state,
        };
        let dir = staged.join(SNAPSHOTS_DIR);
        let snapshots = SnapshotDir::open(&dir, place.feature_level).map_err(at(&dir))?;
        let bytes = encode(&content).map_err(unreadable(dir.display()))?;
        snapshots.write(content.last_applied, &bytes).map_err(at(&dir))
    }
}

/// Empties this host's Raft stores, so that it follows the survivor that leads the recovered pool.
///
/// # Errors
/// [`RecoverError`]; either the host is unchanged, or the next start completes the change.
pub async fn follow(place: HostStores<'_>, note: BeforeSwitch<'_>) -> Result<(), RecoverError> {
    complete(place.data_dir)?;
    stage(place).await?;
    commit(place, note).await?;
    complete(place.data_dir)
}

/// On a replacement host, moves aside the files left by an interrupted pool recovery. They never held live state and
/// must not be mistaken for the host's earlier Raft stores.
fn vacate(data_dir: &Path) -> Result<(), RecoverError> {
    complete(data_dir)?;
    let left: Vec<&str> =
        PARTS.into_iter().chain([KEPT_DIR]).filter(|it| data_dir.join(it).exists()).collect();
    if left.is_empty() {
        return Ok(());
    }
    let aside = free_name(data_dir);
    fs::create_dir(&aside).map_err(at(&aside))?;
    left.into_iter().try_for_each(|it| fs::rename(data_dir.join(it), aside.join(it)).map_err(at(&aside)))
}

/// Creates empty Raft stores in the staging directory, beside the current ones.
async fn stage(place: HostStores<'_>) -> Result<PathBuf, RecoverError> {
    let staged = place.data_dir.join(STAGED_DIR);
    match fs::remove_dir_all(&staged) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(&staged)(error)),
        _ => {}
    }
    super::Consensus::create_stores(&staged, place.pool_id, place.host).await.map_err(at(&staged))?;
    // Create the Raft snapshot directory even if it stays empty, so that the staged files replace the old snapshots.
    fs::create_dir_all(staged.join(SNAPSHOTS_DIR)).map_err(at(&staged))?;
    Ok(staged)
}

/// Commits a pool recovery: once this returns, the staged Raft log and snapshots will replace the current ones, even
/// across a crash.
async fn commit(place: HostStores<'_>, note: BeforeSwitch<'_>) -> Result<(), RecoverError> {
    let data_dir = place.data_dir;
    let kept = data_dir.join(KEPT_DIR);
    // If it can't be determined whether the pool has run since an earlier recovery, assume that it has. That keeps both
    // the current Raft stores and those that the earlier recovery set aside.
    let valid = valid(place).await.unwrap_or(ValidStores::Present);
    for dir in [data_dir.join(RAFT_DIR), data_dir.join(STAGED_DIR).join(RAFT_DIR)] {
        drop(released(&dir).await.map_err(at(&dir))?);
    }
    if valid == ValidStores::Present && kept.exists() {
        fs::rename(&kept, free_name(data_dir)).map_err(at(&kept))?;
    }
    note(data_dir).map_err(at(data_dir))?;
    let (staged, ready) = (data_dir.join(STAGED_DIR), data_dir.join(READY_DIR));
    sync(&staged)?;
    fs::rename(&staged, &ready).map_err(at(&ready))?;
    sync(data_dir)
}

/// Completes a committed recovery; does nothing if there is none.
///
/// # Errors
/// A file system operation fails.
pub fn complete(data_dir: &Path) -> Result<(), RecoverError> {
    while step(data_dir)? {}
    Ok(())
}

/// Performs one step of [`complete`], which swaps in the Raft stores staged by a recovery. Returns `false` if no step
/// is left.
///
/// # Errors
/// A file system operation fails.
pub fn step(data_dir: &Path) -> Result<bool, RecoverError> {
    let (ready, kept) = (data_dir.join(READY_DIR), data_dir.join(KEPT_DIR));
    if !ready.exists() {
        return Ok(false);
    }
    let Some(part) = PARTS.into_iter().find(|part| ready.join(part).exists()) else {
        if kept.exists() {
            sync(&kept)?;
        }
        sync(data_dir)?;
        fs::remove_dir(&ready).map_err(at(&ready))?;
        return Ok(true);
    };
    let (new, present, old) = (ready.join(part), data_dir.join(part), kept.join(part));
    let done = match (present.exists(), old.exists()) {
        // If an old version of this Raft store is already set aside, delete the current version. It was created by an
        // earlier recovery after which the pool never ran.
        (true, true) => fs::remove_dir_all(&present),
        (true, false) => fs::create_dir_all(&kept).and_then(|()| fs::rename(&present, &old)),
        (false, _) => fs::rename(&new, &present),
    };
    done.map_err(at(&present))?;
    Ok(true)
}

/// Returns advice for the operator if the Raft log is missing because an earlier version's `poold recover` moved it
/// aside and then failed.
#[must_use]
pub fn interrupted(data_dir: &Path) -> Option<String> {
    let kept = data_dir.join(KEPT_DIR);
    let is_moved = !data_dir.join(RAFT_DIR).exists() && kept.join(RAFT_DIR).exists();
    is_moved.then(|| {
        format!(
            "a recovery of this host was started but not completed; its Raft stores are in {}: run `poold recover` again, or \
             move `raft` and `snapshots` back from there to continue without a recovery",
            kept.display()
        )
    })
}

fn sync(dir: &Path) -> Result<(), RecoverError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(at(dir))
}

/// Returns an unused directory name to which the Raft stores that an earlier recovery set aside can be moved.
fn free_name(data_dir: &Path) -> PathBuf {
    let names = (2_u32..).map(|number| data_dir.join(format!("{KEPT_DIR}-{number}")));
    names.into_iter().find(|path| !path.exists()).expect("there are more numbers than folders")
}
