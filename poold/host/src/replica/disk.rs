//! The additional disks of this host. Each has its own task that serves its store and handles its failures
//! independently.
//!
//! ```text
//!            ┌───────────── again, after a pause ──────────────┐
//!            ▼                                                  │
//!  state ─▶ claim directory ──▶ open ─▶ serve ─▶ failed, gone ─┴─▶ report the problem to the pool
//!                                         └─▶ removed from the pool ─▶ free the remaining data ─▶ clear the directory
//! ```
//! Invariants: a store is served only from its own directory ([`DiskFolder`]), and only while the disk is mounted
//! there; a disk's failure affects only the volumes on that disk.

use super::authority::PoolAuthority;
use super::folder::{DirectoryId, DiskFolder, FolderError, Owner};
use super::handover::Handovers;
use super::housekeeping::{HOUSEKEEPING_INTERVAL, Housekeeper};
use super::stores::Stores;
use crate::workloads::disk_socket;
use pool_state::{Command, PoolState, command::DiskCommand};
use poold_core::context::NodeContext;
use poold_core::polling;
use proto::{DiskOperation, StoreId};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use storage::{ReplicaOptions, ReplicaPort, ReplicaServer, StoreError};
use tokio::task::{JoinError, JoinHandle, JoinSet, spawn_blocking};
use tokio_util::sync::CancellationToken;

/// Initial delay before a failed store is reopened; it doubles with each failure.
const REOPEN_FIRST: Duration = Duration::from_secs(10);

/// Maximum delay before a failed store is reopened.
const REOPEN_MAX: Duration = Duration::from_secs(600);

/// Uptime after which a store's reopen back-off is reset.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(3600);

/// Timeout for shutting down a store. If its disk hangs, the store is not closed until the daemon exits.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Context shared by the tasks that each run the block store on one of this host's disks.
#[derive(Clone)]
pub struct Disks {
    pub context: NodeContext,
    pub boot_id: String,
    pub port: ReplicaPort,
    pub stores: Stores,
    pub handovers: Handovers,
}

/// The reason why a disk is not being served.
#[derive(Debug, thiserror::Error)]
enum DiskError {
    /// The disk is missing, or its directory holds a different disk than the pool expects.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The disk's store can't be opened or has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The disk was unmounted while in use.
    #[error("the disk at {path} was unmounted while it was in use; mount it again")]
    Unmounted { path: PathBuf },
    /// The daemon is shutting down.
    #[error("opening the disk was cancelled: {0}")]
    Join(#[from] JoinError),
}

impl DiskError {
    /// Returns the error message together with its remedy.
    fn with_remedy(&self) -> String {
        match self {
            Self::Folder(error) => format!("{error}; {}", error.remedy()),
            Self::Store(error) => format!(
                "{error}; poold retries periodically. If the disk is broken, mount an empty one in its place and run \
                 `poolctl disk replace`"
            ),
            Self::Unmounted { .. } | Self::Join(_) => self.to_string(),
        }
    }
}

/// Serves the disks that the pool state lists for this host, until the node stops.
pub async fn run(disks: Disks) {
    let mut states = disks.context.consensus.watch();
    let mut running: BTreeMap<StoreId, CancellationToken> = BTreeMap::new();
    let (mut tasks, mut is_current) = (JoinSet::new(), false);
    loop {
        let wanted = local_disks(&states.borrow_and_update(), &disks.context);
        // Stop serving removed disks only once the pool state has caught up: a stale state may lack recently added
        // disks.
        running.retain(|id, end| {
            let stays = wanted.contains_key(id) || !is_current;
            if !stays {
                end.cancel();
            }
            stays
        });
        for (id, path) in &wanted {
            running.entry(*id).or_insert_with(|| {
                let end = CancellationToken::new();
                let folder = DiskFolder::new(path, &disks.context.data_dir);
                let task = DiskTask { disks: disks.clone(), id: *id, folder, removed: end.clone() };
                tasks.spawn(task.run());
                end
            });
        }
        let changed = states.wait_for(|state| self::local_disks(state, &disks.context) != wanted);
        tokio::select! {
            changed = changed => if changed.is_err() { break },
            caught_up = disks.context.caught_up(), if !is_current => is_current = caught_up,
            () = disks.context.shutdown.cancelled() => break,
        }
    }
    while tasks.join_next().await.is_some() {}
}

/// Returns this host's disks and their mount paths.
fn local_disks(state: &PoolState, context: &NodeContext) -> BTreeMap<StoreId, PathBuf> {
    let own = state.disks.values().filter(|disk| disk.host == context.host);
    own.map(|disk| (disk.id, PathBuf::from(&disk.path))).collect()
}

/// Returns the pool ID and host ID that identify the owner of this host's disks.
pub fn owner(state: &PoolState, context: &NodeContext) -> Owner {
    Owner { pool: state.settings.pool_id.clone(), host: context.host }
}

/// Returns the name of a store, if it belongs to a member of the pool.
pub fn known_name(state: &PoolState, id: StoreId) -> Option<String> {
    state.store(id).filter(|store| store.host.is_member()).map(|store| store.name())
}

struct DiskTask {
    disks: Disks,
    id: StoreId,
    folder: DiskFolder,
    removed: CancellationToken,
}

/// The reason why a host has stopped serving a disk's block store.
enum End {
    Stopped,
    Removed,
    Failed(DiskError),
}

impl DiskTask {
    async fn run(self) {
        let mut pause = REOPEN_FIRST;
        loop {
            let begun = Instant::now();
            let end = match self.open().await {
                Ok((server, place)) => self.serve(server, place).await,
                Err(error) => End::Failed(error),
            };
            let End::Failed(error) = end else { return };
            if begun.elapsed() >= BACKOFF_RESET_AFTER {
                pause = REOPEN_FIRST;
            }
            // Retry a missing disk at a short fixed interval, so that its mount is noticed soon. Back off exponentially
            // if its store has failed.
            let rest = if let DiskError::Store(_) = error { pause } else { HOUSEKEEPING_INTERVAL };
            if let DiskError::Store(_) = error {
                pause = (pause * 2).min(REOPEN_MAX);
            }
            tokio::select! {
                () = async {
                    self.report(&error).await;
                    tokio::time::sleep(rest).await;
                } => {}
                () = self.removed.cancelled() => return,
                () = self.disks.context.shutdown.cancelled() => return,
            }
        }
    }

    /// Reports a disk's problem to the pool, unless it is already recorded.
    async fn report(&self, error: &DiskError) {
        let context = &self.disks.context;
        let problem = error.with_remedy();
        let is_known = |state: &PoolState| {
            let known = state.disks.get(&self.id).and_then(|disk| disk.problem.as_ref());
            known.is_some_and(|known| !known.text.is_empty() && problem.starts_with(&known.text))
        };
        if is_known(&context.consensus.local()) {
            return;
        }
        tracing::error!(disk = %self.id, path = %self.folder.path().display(), %error, "a disk can't be used");
        if context.caught_up().await && !is_known(&context.consensus.local()) {
            context.report(Command::Disk(DiskCommand::DiskFailed { disk: self.id, problem })).await;
        }
    }

    async fn open(&self) -> Result<(ReplicaServer, DirectoryId), DiskError> {
        let Disks { context, boot_id, port, stores, handovers } = &self.disks;
        let stores = stores.clone();
        let faults = poold_core::faults::present().map(|faults| faults.disk_at(self.folder.path()));
        let options = ReplicaOptions {
            dir: self.folder.path().to_owned(),
            store: self.id,
            boot_id: boot_id.clone(),
            capacity: None,
            threads: context.replica_threads,
            faults: faults.clone(),
        };
        let (folder, id, state) = (self.folder.clone(), self.id, context.consensus.local());
        let owner = owner(&state, context);
        let authority = Arc::new(PoolAuthority::new(context.clone(), self.id, handovers.clone()));
        let opened = spawn_blocking(move || {
            // Test the disk by writing its label before opening the store, so that a failing disk is never reported as
            // serving.
            for operation in [DiskOperation::Write, DiskOperation::Sync] {
                let failed = |source| FolderError::Io { path: folder.path().to_owned(), source };
                faults.as_ref().map_or(Ok(()), |faults| faults.check(operation)).map_err(failed)?;
            }
            let place = folder.claim(&owner, id, |id| known_name(&state, id))?;
            stores.note_medium(id, folder.path());
            Ok::<_, DiskError>((ReplicaServer::open(options, authority)?, place))
        });
        let (server, place) = opened.await??;
        let served = server.serve_local(&disk_socket(&context.data_dir, self.id));
        if let Err(error) = served.and_then(|()| port.add(&server)) {
            server.shutdown().await;
            return Err(error.into());
        }
        Ok((server, place))
    }

    async fn serve(&self, server: ReplicaServer, place: DirectoryId) -> End {
        let Disks { context, boot_id, stores, port, .. } = &self.disks;
        let dir = self.folder.path();
        let mut duties = Housekeeper::new(context.clone(), self.id, server.clone(), boot_id.clone());
        let end = tokio::select! {
            error = server.failed() => End::Failed(error.into()),
            error = self.wait_until_detached(place) => End::Failed(error),
            () = self.removed.cancelled() => End::Removed,
            () = context.shutdown.cancelled() => End::Stopped,
            () = async {
                if !context.caught_up().await {
                    return;
                }
                loop {
                    stores.set(self.id, server.clone(), duties.pass().await);
                    if !duties.wait_for_work().await {
                        return;
                    }
                }
            } => End::Stopped,
        };
        stores.remove(self.id);
        let is_empty = matches!(end, End::Removed) && duties.leave().await;
        if tokio::time::timeout(CLOSE_TIMEOUT, server.shutdown()).await.is_err() {
            tracing::error!(disk = %self.id, "the block store did not shut down: its disk is unresponsive");
            return end;
        }
        // Drop every handle of the store, since open files prevent unmounting the disk.
        drop(duties);
        let port = port.clone();
        let released = spawn_blocking(move || {
            drop(server);
            port.release();
        });
        let notice = async {
            tracing::error!(disk = %self.id, "can't close the block store's files: its disk is unresponsive");
            if let End::Failed(error) = &end {
                self.report(error).await;
            }
        };
        let stopped = async {
            context.shutdown.cancelled().await;
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        };
        // Wait for this store's threads to exit before another store uses the directory.
        tokio::select! {
            released = finished(released, CLOSE_TIMEOUT, notice) => if let Err(error) = released {
                tracing::error!(disk = %self.id, %error, "can't close the block store's files");
            },
            () = stopped => return end,
        }
        if is_empty {
            let (folder, id) = (self.folder.clone(), self.id);
            match spawn_blocking(move || folder.clear(id, place)).await {
                Ok(Ok(())) => {
                    tracing::info!(disk = %self.id, path = %dir.display(), "disk removed; it can be unmounted")
                }
                Ok(Err(error)) => {
                    tracing::warn!(disk = %self.id, %error, "can't delete the files of a removed disk")
                }
                Err(error) => {
                    tracing::warn!(disk = %self.id, %error, "can't delete the files of a removed disk")
                }
            }
        } else if matches!(end, End::Removed) {
            tracing::warn!(
                disk = %self.id, path = %dir.display(),
                "this disk is no longer part of the pool, but holds data that the pool has not deleted; keeping all of its data"
            );
        }
        end
    }

    /// Resolves when the disk's path no longer leads to the open store. If the disk was unmounted, new files would go
    /// to another disk. If the directory was emptied, writes go to unlinked files that vanish when this process exits.
    async fn wait_until_detached(&self, place: DirectoryId) -> DiskError {
        loop {
            polling::next(HOUSEKEEPING_INTERVAL).await;
            let folder = self.folder.clone();
            match spawn_blocking(move || {
                Ok::<_, FolderError>((folder.directory_id()?, folder.is_labelled()?))
            })
            .await
            {
                Ok(Ok((now, true))) if now == place => {}
                Ok(Ok((now, false))) if now == place => {
                    return FolderError::Empty { path: self.folder.path().to_owned() }.into();
                }
                Ok(Err(error @ FolderError::Io { .. })) => return error.into(),
                Ok(_) => return DiskError::Unmounted { path: self.folder.path().to_owned() },
                Err(error) => return error.into(),
            }
        }
    }
}

/// Waits for blocking work. If it takes longer than `patience`, runs `notice` first, since a hung disk may block it
/// forever.
async fn finished(
    mut work: JoinHandle<()>,
    patience: Duration,
    notice: impl Future<Output = ()>,
) -> Result<(), JoinError> {
    if let Ok(done) = tokio::time::timeout(patience, &mut work).await {
        return done;
    }
    notice.await;
    work.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[tokio::test]
    async fn the_pool_hears_of_a_disk_that_hangs_before_that_lets_go() {
        let (let_go, held) = channel::<()>();
        let hangs = spawn_blocking(move || {
            // Simulate a hung disk: block until `let_go` is dropped.
            let _ = held.recv();
        });
        let notice = async move { drop(let_go) };
        let waited = finished(hangs, Duration::from_millis(1), notice);
        let done = tokio::time::timeout(Duration::from_secs(60), waited).await;
        assert!(done.is_ok_and(|done| done.is_ok()));
    }
}
