//! Runs this host's block store servers, which authorize attachments and in-sync set changes through the daemon.
//!
//! ```text
//!  owner (VM process) ──attach──▶ ReplicaServer ──▶ PoolAuthority ──▶ applied state: epoch, secret
//!                     ──propose─▶               ──▶               ──▶ consensus: in-sync set, epoch start
//!  applied state ──▶ duties: account:  report replicas that differ from the pool state
//!                         ├─ announce: which incarnation of the store serves here, and with which certificate
//!                         └─ settle:   free the data of volumes that were deleted or placed elsewhere
//! ```
//! The first store is in the data directory, beside the Raft log; if it fails, the daemon exits. [`disk`] serves one
//! more store on each additional disk.
//!
//! - [`authority`]: answers the replica server's requests from the pool state, using the pure functions in [`terms`].
//! - [`housekeeping`]: the periodic work for each store, as decided by `pool_state::stored`. [`unclaimed`]: data that a
//!   recovered pool does not know. [`lost_found`]: reports that data to the pool. [`labels`]: volume names stored
//!   beside the data. [`reach`]: the write positions of replicas.
//! - [`disk`]: serves the additional disks. [`folder`]: the identity of a disk's directory. [`medium`]: detects
//!   memory-backed storage.
//!   [`stores`]: usage and statistics of all stores.
//! - [`open_count`]: detects a store that was restored from an older copy.
//!
//! Invariants: an owner attaches only with the epoch and secret in the pool state; data is freed only based on a state
//! that is newer than the list of stored volumes, and only if it was removed by a later entry than the first one after
//! a recovery. This module makes no other decision about in-sync sets: the owner proposes changes and the state machine
//! accepts them.

mod authority;
mod disk;
mod folder;
mod handover;
mod housekeeping;
mod inventory;
mod labels;
mod lost_found;
mod open_count;
mod stores;
mod unclaimed;

pub use super::medium::memory_behind;
pub use inventory::inventories;
pub use labels::{Label, Labels};
pub use storage::{crypto_provider, default_server_threads, heap};
pub use stores::{StoreFacts, Stores};
pub use unclaimed::note_recovery;

use crate::workloads::replica_socket;
use authority::PoolAuthority;
use disk::Disks;
use folder::{DiskFolder, FolderError};
use futures::future::{BoxFuture, FutureExt as _, Shared};
use handover::Handovers;
use housekeeping::Housekeeper;
use poold_core::context::NodeContext;
use proto::StoreId;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use storage::{ReplicaOptions, ReplicaPort, ReplicaServer, StoreError};

/// An error in opening or running the block store on the host's first disk.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The block store can't be opened, or has failed while in use.
    #[error("the block store in {dir}: {source}")]
    Store {
        /// The store's directory.
        dir: PathBuf,
        /// The error that the block store returned.
        source: StoreError,
    },
    /// The directory for the store's socket can't be created.
    #[error("{path}: {source}")]
    Socket {
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

/// Time after which a restarted daemon goes on without its first store. Opening a large one can outlast the lease.
const OPEN_WAIT_MAX: Duration = Duration::from_secs(3);

/// The first store's server, and the port that all stores share.
type Opened = Result<(ReplicaServer, ReplicaPort), StoreError>;

/// The replica servers of this host. Their tasks begin once the first store is open.
#[derive(Clone)]
pub struct Replica {
    context: NodeContext,
    boot_id: String,
    stores: Stores,
    handovers: Handovers,
    opening: Shared<BoxFuture<'static, Opened>>,
}

impl Replica {
    /// Returns the registry of all stores that this host serves.
    pub fn stores(&self) -> Stores {
        self.stores.clone()
    }

    /// Resolves when the host's first block store can't be opened, or has failed.
    pub async fn failed(&self) -> ReplicaError {
        let source = match self.opening.clone().await {
            Ok((server, _)) => server.failed().await,
            Err(error) => error,
        };
        ReplicaError::Store { dir: store_dir(&self.context.data_dir), source }
    }

    /// Shuts down the first store's server. The others stop when the [`disks`](Self::disks) task ends.
    pub async fn stop(self) {
        if let Ok((server, _)) = self.opening.await {
            server.shutdown().await;
        }
    }

    /// Runs housekeeping for the host's first block store until the daemon stops: reports the store's status and frees
    /// deleted volumes.
    pub fn housekeeping(&self) -> impl Future<Output = ()> + Send + use<> {
        let Self { context, boot_id, opening, .. } = self.clone();
        async move {
            let Ok((server, _)) = opening.await else { return };
            if !context.caught_up().await {
                return;
            }
            let mut duties = Housekeeper::new(context.clone(), context.host.into(), server, boot_id);
            loop {
                duties.pass().await;
                if !duties.wait_for_work().await {
                    return;
                }
            }
        }
    }

    /// Returns VMs from migration targets that don't take over, until the node stops.
    pub fn handovers(&self) -> impl Future<Output = ()> + Send + use<> {
        let Self { context, stores, handovers, opening, .. } = self.clone();
        async move {
            if opening.await.is_ok() {
                let promised = |store, volume| Some(stores.server(store)?.reach(volume)?.promised);
                context.shutdown.run_until_cancelled(handovers.watch(&context, promised)).await;
            }
        }
    }

    /// Serves the stores on all of the host's links until the node stops.
    pub fn links(&self) -> impl Future<Output = ()> + Send + use<> {
        let Self { context, opening, .. } = self.clone();
        async move {
            let Ok((server, port)) = opening.await else { return };
            let listen = |address| match context.storage_address == Some(address) {
                true => Ok(None),
                false => server.serve_also_at(&port, address).map(|end| Some(end.drop_guard())),
            };
            context
                .shutdown
                .run_until_cancelled(poold_core::listeners::maintain(&context.consensus, listen))
                .await;
        }
    }

    /// Serves the host's additional disks until the node stops.
    pub fn disks(&self) -> impl Future<Output = ()> + Send + use<> {
        let Self { context, boot_id, stores, handovers, opening, .. } = self.clone();
        async move {
            if let Ok((_, port)) = opening.await {
                disk::run(Disks { context, boot_id, port, stores, handovers }).await;
            }
        }
    }
}

/// Minimum free space of a new disk: enough for several block store segments and, on the first disk, the Raft log.
pub const STORE_FREE_BYTES_MIN: u64 = 1 << 30;

/// Returns the directory of a host's first block store.
fn store_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("store")
}

/// Opens the host's first block store and serves it on the replica Unix socket and over UDP at the host's address.
///
/// # Errors
/// Fails if the store can't be opened or an address is in use. After a few seconds, [`Replica::failed`] may report
/// that instead.
pub async fn start(context: &NodeContext, boot_id: &str) -> Result<Replica, ReplicaError> {
    let socket = replica_socket(&context.data_dir);
    if let Some(parent) = socket.parent() {
        std::fs::create_dir_all(parent)
            .map_err(|source| ReplicaError::Socket { path: parent.to_owned(), source })?;
    }
    let (context, boot_id) = (context.clone(), boot_id.to_owned());
    let (stores, handovers) = (Stores::new(context.host.into()), Handovers::default());
    let opening = open(context.clone(), boot_id.clone(), stores.clone(), handovers.clone()).boxed().shared();
    let is_slow = tokio::time::timeout(OPEN_WAIT_MAX, opening.clone()).await.is_err();
    // After a reboot no guest needs the lease, and renewing it would delay their restart elsewhere.
    let state = context.consensus.local();
    let restarted = state.hosts.get(&context.host).filter(|host| is_slow && host.boot_id == boot_id);
    if restarted.is_some_and(|host| host.incarnation.is_some()) {
        tracing::info!("the block store is still opening; the daemon starts without it");
    } else {
        let failed = |source| ReplicaError::Store { dir: store_dir(&context.data_dir), source };
        opening.clone().await.map_err(failed)?;
    }
    Ok(Replica { context, boot_id, stores, handovers, opening })
}

async fn open(context: NodeContext, boot_id: String, stores: Stores, handovers: Handovers) -> Opened {
    let (id, dir) = (StoreId::from(context.host), store_dir(&context.data_dir));
    let options = ReplicaOptions {
        dir: dir.clone(),
        store: id,
        boot_id,
        capacity: None,
        threads: context.replica_threads,
        faults: poold_core::faults::present().map(|faults| faults.disk.clone()),
    };
    let authority = Arc::new(PoolAuthority::new(context.clone(), id, handovers));
    let (data_dir, store) = (context.data_dir.clone(), dir.clone());
    let opened = tokio::task::spawn_blocking(move || {
        open_count::count(&data_dir, &store)
            .map_err(|error| StoreError::Open { dir: store, cause: error.to_string() })?;
        ReplicaServer::open(options, authority)
    })
    .await;
    let server =
        opened.map_err(|error| StoreError::Open { dir: dir.clone(), cause: error.to_string() })??;
    let port = server.serve(&replica_socket(&context.data_dir), context.address).await?;
    if let Some(storage) = context.storage_address {
        // Also listen on the host's dedicated storage address. The main address stays open, because older releases know
        // no other.
        server.serve_also_at(&port, storage)?;
    }
    stores.set_first(server.clone());
    stores.note_medium(id, &dir);
    Ok((server, port))
}

/// The storage media that an operator accepts for a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Media {
    /// Accept only storage media whose contents survive a reboot.
    Persistent,
    /// Accept any storage medium, even RAM, whose contents a reboot erases.
    Any,
}

/// Prepares a directory for a block store on an operator's command. If `store` is given, the directory replaces that
/// store's disk. Blocks.
///
/// # Errors
/// Fails if the directory is unsuitable, or if the disk to replace is still working.
pub fn prepare_disk(
    context: &NodeContext,
    stores: &Stores,
    path: &Path,
    store: Option<StoreId>,
    media: Media,
) -> Result<(), FolderError> {
    if store.is_some_and(|store| stores.is_served(store)) {
        return Err(FolderError::InUse { path: path.to_owned() });
    }
    if super::medium::is_device(path) {
        return Err(FolderError::Device { path: path.to_owned() });
    }
    if let Some(kind) = memory_behind(path).filter(|_| media == Media::Persistent) {
        return Err(FolderError::Volatile { path: path.to_owned(), kind });
    }
    let state = context.consensus.local();
    let owner = disk::owner(&state, context);
    let others = state.disks.values().filter(|disk| disk.host == context.host && Some(disk.id) != store);
    let others = others.map(|disk| PathBuf::from(&disk.path)).collect();
    let folder = DiskFolder::new(path, &context.data_dir).beside(others).with_free(STORE_FREE_BYTES_MIN);
    folder.prepare(&owner, store, |id| disk::known_name(&state, id))
}
