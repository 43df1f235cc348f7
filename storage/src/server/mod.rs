//! The replica server of a store. Local owners connect by unix socket and remote owners by QUIC, with the same frames
//! on both.
//!
//! A host runs one server per disk, each with its own log, threads, certificate and unix socket; all share one
//! [`ReplicaPort`]. A failing server does not affect the others.
//!
//! A connection is unauthenticated until it has attached with the epoch's secret. Until then it can only make the
//! server allocate one kilobyte and send one query at a time to the pool.

mod connection;
mod fencing;
mod inspect;
mod port;
mod quic;
mod superblock;
mod thread;
mod throttle;
pub(crate) mod work;

pub use inspect::inspect;
pub use port::ReplicaPort;
#[cfg(test)]
pub(crate) use quic::fingerprint_of_pem;
pub use quic::{CLIENT_SOCKETS, ClientEndpoint, QuicError, crypto_provider};
pub use superblock::{log_id, reset_log_id};
pub use thread::default_server_threads;

use crate::incoming::Buffered;
use crate::log::{Disk, FaultyDisk, FileDisk};
use crate::pinned::PinnedFolder;
use crate::replica::{RepairCounts, ReplicaProgress, Store, StoreError, StoredReplica, Usage};
use crate::types::Authority;
use crate::types::{Lineage, Tail};
use connection::Connection;
use sockets::QuietStream;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::num::NonZero;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use thread::ServerThread;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::DiskFaults;
use types::{ByteCount, CertificateFingerprint, Incarnation, StoreId, VolumeId};

/// Location, identity and limits of a replica server.
#[derive(Debug, Clone)]
pub struct ReplicaOptions {
    /// Directory of the block store.
    pub dir: PathBuf,
    /// Id of the store in the pool.
    pub store: StoreId,
    /// Boot id of the host's kernel.
    pub boot_id: String,
    /// Maximum total size of the log segments; `None` uses the capacity of the file system.
    pub capacity: Option<ByteCount>,
    /// Disk faults to inject; `None` except in fault-injection campaigns.
    pub faults: Option<Arc<DiskFaults>>,
    /// Number of threads for the connections, and of sockets for each UDP address.
    pub threads: NonZero<u8>,
}

/// A cloneable handle to the replica server of one store.
#[derive(Clone)]
pub struct ReplicaServer {
    shared: Arc<Shared>,
}

pub(crate) struct Shared {
    id: StoreId,
    dir: PathBuf,
    folder: PinnedFolder,
    pub(crate) store: Store,
    pub(crate) authority: Arc<dyn Authority>,
    pub(crate) incarnation: Incarnation,
    identity: quic::ServerIdentity,
    pub(crate) shutdown: CancellationToken,
    tasks: TaskTracker,
    thread: ServerThread,
    refused: AtomicU64,
    attachments: fencing::Attachments,
    throttle: Mutex<throttle::Throttle>,
}

impl Shared {
    /// Counts a peer that violated the protocol or was not authorized.
    pub(crate) fn count_refusal(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Spawns a task on the server thread. The task is cancelled by `end`, the server's shutdown token or a child of
    /// it, and shutdown waits for it.
    pub(crate) fn spawn(&self, end: CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
        let task = async move {
            tokio::select! {
                () = end.cancelled() => {}
                () = task => {}
            }
        };
        self.tasks.spawn_on(task, self.thread.handle());
    }
}

impl ReplicaServer {
    /// Opens the store and starts its server thread. Blocks on I/O.
    ///
    /// # Errors
    /// Fails if the store's directory can't be used.
    pub fn open(options: ReplicaOptions, authority: Arc<dyn Authority>) -> Result<Self, StoreError> {
        let dir = options.dir.clone();
        let open = |error: io::Error| StoreError::Open { dir: dir.clone(), cause: error.to_string() };
        let limit = options.capacity.map(|capacity| capacity.0);
        let disk = FileDisk::open(&options.dir.join("segments"), limit).map_err(open)?;
        let incarnation = Incarnation(format!(
            "{}:{}",
            options.boot_id,
            superblock::log_id_or_new(&options.dir).map_err(open)?
        ));
        let identity = quic::ServerIdentity::load(&options.dir).map_err(open)?;
        let disk: Arc<dyn Disk> = match options.faults {
            Some(faults) => Arc::new(FaultyDisk::new(disk, faults)),
            None => Arc::new(disk),
        };
        let store = Store::open(&options.dir, disk)?;
        let folder = PinnedFolder::open(&options.dir).map_err(open)?;
        let shutdown = CancellationToken::new();
        let tasks = TaskTracker::new();
        let thread = ServerThread::start(options.threads, shutdown.clone(), tasks.clone()).map_err(open)?;
        tracing::info!(store = %options.store, %incarnation, "block store opened");
        let refused = AtomicU64::new(0);
        let attachments = fencing::Attachments::default();
        let shared = Shared {
            id: options.store,
            dir: options.dir,
            folder,
            store,
            authority,
            incarnation,
            identity,
            shutdown,
            tasks,
            thread,
            refused,
            attachments,
            throttle: Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    #[cfg(test)]
    pub(crate) fn store(&self) -> Store {
        self.shared.store.clone()
    }

    /// Returns the current incarnation of the store: the kernel's boot id and the log id.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation.clone()
    }

    /// Returns the fingerprint of the certificate that QUIC clients must pin.
    #[must_use]
    pub fn certificate_fingerprint(&self) -> CertificateFingerprint {
        self.shared.identity.fingerprint
    }

    /// Serves on a unix socket and a UDP address until `shutdown`. Other stores of the host can be added to the
    /// returned port.
    ///
    /// # Errors
    /// Fails if an address can't be bound.
    pub async fn serve(&self, unix: &Path, udp: SocketAddr) -> Result<ReplicaPort, StoreError> {
        self.serve_local(unix)?;
        let _on_the_thread = self.shared.thread.handle().enter();
        let failed =
            |error: io::Error| StoreError::Serve { address: udp.to_string(), cause: error.to_string() };
        ReplicaPort::listen(self, udp).map_err(failed)
    }

    /// Makes all stores served by `port` reachable at an additional UDP address. `self` must be the first of those
    /// stores. Cancelling the returned token closes the address.
    ///
    /// # Errors
    /// Fails if the address can't be bound.
    pub fn serve_also_at(
        &self,
        port: &ReplicaPort,
        udp: SocketAddr,
    ) -> Result<CancellationToken, StoreError> {
        let _on_the_thread = self.shared.thread.handle().enter();
        let failed =
            |error: io::Error| StoreError::Serve { address: udp.to_string(), cause: error.to_string() };
        let end = self.shared.shutdown.child_token();
        port.listen_also_at(self, udp, &end).map(|_| end).map_err(failed)
    }

    /// Serves this store's replicas to local owners on a Unix socket, until `shutdown` is called.
    ///
    /// # Errors
    /// Fails if the socket can't be created.
    pub fn serve_local(&self, unix: &Path) -> Result<(), StoreError> {
        let failed = |error: io::Error| StoreError::Serve {
            address: unix.display().to_string(),
            cause: error.to_string(),
        };
        match fs::remove_file(unix) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        // Enter the server's runtime, because a socket is bound to the runtime that creates it.
        let _on_the_thread = self.shared.thread.handle().enter();
        let listener = UnixListener::bind(unix).map_err(failed)?;
        // Make the socket accessible to all users, because volume owners run under other user ids. They authenticate
        // with their attachment secrets instead.
        fs::set_permissions(unix, fs::Permissions::from_mode(0o666)).map_err(failed)?;
        self.shared.tasks.spawn(self.clone().accept_unix(listener));
        Ok(())
    }

    async fn accept_unix(self, listener: UnixListener) {
        loop {
            let accepted = tokio::select! {
                () = self.shared.shutdown.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => match QuietStream::try_from(stream) {
                    Ok(stream) => {
                        let (read, write) = tokio::io::split(stream);
                        self.spawn(Connection::new(self.shared.clone()).run(Buffered::new(read), write));
                    }
                    Err(error) => tracing::warn!(%error, "failed to register an owner's connection"),
                },
                Err(error) => {
                    // `accept` probably failed for lack of file descriptors, so pause to let other connections close.
                    tracing::warn!(%error, "failed to accept an owner's connection");
                    tokio::time::sleep(quic::ACCEPT_RETRY).await;
                }
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.spawn(self.shared.shutdown.clone(), task);
    }

    /// Returns the volumes that have data or a promised epoch in this store.
    #[must_use]
    pub fn volumes(&self) -> Vec<VolumeId> {
        self.shared.store.volumes()
    }

    /// Deletes the replica of a volume that the pool has deleted or placed elsewhere.
    ///
    /// # Errors
    /// Fails if the store has failed.
    pub async fn delete_volume(&self, volume: VolumeId) -> Result<(), StoreError> {
        let deleted = self.shared.store.delete(volume).await;
        deleted.map_err(|error| StoreError::Failed { cause: error.to_string() })
    }

    /// Has an idle store notice that other files need the space of its garbage.
    pub async fn check_space(&self) {
        self.shared.store.check_space().await;
    }

    /// Switches the store to the formats of feature level 7, for good.
    pub async fn upgrade_format(&self) {
        self.shared.store.upgrade_format().await;
    }

    /// Returns the bytes stored for each volume and its snapshots, excluding blocks that a clone shares with its
    /// origin.
    #[must_use]
    pub fn used_bytes(&self) -> BTreeMap<VolumeId, u64> {
        self.shared.store.used_bytes()
    }

    /// Returns the id of the store in the pool.
    #[must_use]
    pub fn id(&self) -> StoreId {
        self.shared.id
    }

    /// Returns the path of the store's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// Returns a handle to the store's directory that stays valid if another disk is mounted at its path. Used for
    /// files kept next to the store's own.
    #[must_use]
    pub fn folder(&self) -> &PinnedFolder {
        &self.shared.folder
    }

    /// Returns the position of the last write of a volume in this store.
    #[must_use]
    pub fn last_write(&self, volume: VolumeId) -> Tail {
        self.shared.store.position(volume).0.last_write()
    }

    /// Returns the last write, promised epoch and condition of a volume's replica, or `None` if the store has no
    /// replica.
    #[must_use]
    pub fn reach(&self, volume: VolumeId) -> Option<ReplicaProgress> {
        self.shared.store.progress(volume)
    }

    /// Returns the snapshot lineage of a volume's replica.
    #[must_use]
    pub fn lineage(&self, volume: VolumeId) -> Lineage {
        self.shared.store.lineage(volume)
    }

    /// Returns the volumes whose replica in this store is incomplete.
    #[must_use]
    pub fn incomplete_volumes(&self) -> Vec<VolumeId> {
        self.shared.store.incomplete_volumes()
    }

    /// Describes the replica of a volume, which need not have an owner. Returns `None` if there is no replica. Blocks
    /// on I/O.
    ///
    /// # Errors
    /// Fails if the replica's block map can't be read.
    pub fn describe_replica(&self, volume: VolumeId) -> io::Result<Option<StoredReplica>> {
        self.shared.store.inventory(volume)
    }

    /// Returns hashes of 1 GiB of a volume starting at `from_byte`, for comparison with another replica. Blocks on I/O.
    ///
    /// # Errors
    /// Fails if the volume doesn't exist or its block map can't be read.
    pub fn fingerprints(&self, volume: VolumeId, from_byte: u64) -> io::Result<Vec<u32>> {
        self.shared.store.fingerprints(volume, from_byte)
    }

    /// Returns the store's counters of detected damage and repairs.
    #[must_use]
    pub fn repairs(&self) -> RepairCounts {
        self.shared.store.repairs()
    }

    /// Returns the number of peers rejected for a protocol violation or failed authorization.
    #[must_use]
    pub fn refused_peers(&self) -> u64 {
        self.shared.refused.load(Ordering::Relaxed)
    }

    /// Sets the size of the map page cache. Used to benchmark reads that mostly miss the cache.
    pub fn keep_map_pages(&self, pages: usize) {
        self.shared.store.keep_map_pages(pages);
    }

    /// Returns the space usage of the store's disk.
    ///
    /// # Errors
    /// Fails if the file system can't be queried.
    pub fn usage(&self) -> io::Result<Usage> {
        self.shared.store.usage()
    }

    /// Resolves when the store has failed. It then acknowledges nothing and must be shut down.
    pub async fn failed(&self) -> StoreError {
        self.shared.store.failed().await
    }

    /// Closes all connections and the store. On return, its directory and addresses are released.
    pub async fn shutdown(&self) {
        self.shared.shutdown.cancel();
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
        let shared = self.shared.clone();
        if tokio::task::spawn_blocking(move || shared.thread.join()).await.is_err() {
            tracing::error!("failed to join the replica server thread");
        }
        self.shared.store.close().await;
    }
}
