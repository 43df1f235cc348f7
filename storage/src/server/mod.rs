//! The replica server of a store: local owners by unix socket, others by QUIC; the same frames on both.
//!
//! A host has a server for each of its disks, with a log, threads, a certificate and a unix socket of its own, and one [`ReplicaPort`]
//! for all. One that fails ends alone.
//!
//! A connection is nobody's until it has attached with the epoch's secret; until then it can make the server allocate a
//! kilobyte and ask the pool once at a time.

mod connection;
mod inspect;
mod overtaken;
mod port;
mod quic;
mod superblock;
mod thread;
pub(crate) mod work;

pub use inspect::inspect;
pub use port::ReplicaPort;
#[cfg(test)]
pub(crate) use quic::fingerprint_of_pem;
pub use quic::{ClientEndpoint, QuicError};
pub use superblock::{begin_another_log, log_id};

use crate::incoming::Buffered;
use crate::log::{Disk, FaultyDisk, FileDisk};
use crate::pinned::PinnedFolder;
use crate::replica::{Reach, RepairCounts, Store, StoreError, StoredCopy, Usage};
use crate::types::Authority;
use crate::types::{Lineage, Tail};
use connection::Connection;
use sockets::QuietStream;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use thread::ServerThread;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::DiskFaults;
use types::{ByteCount, CertificateFingerprint, Incarnation, StoreId, VolumeId};

/// Where and as whom.
#[derive(Debug, Clone)]
pub struct ReplicaOptions {
    /// Folder of the store.
    pub dir: PathBuf,
    /// Which one it is in the pool.
    pub store: StoreId,
    /// Boot id of its kernel.
    pub boot_id: String,
    /// Bytes that segments may take; none: the file system's.
    pub capacity: Option<ByteCount>,
    /// Faults of its disk; none but in campaigns.
    pub faults: Option<Arc<DiskFaults>>,
}

/// The server; clones are handles of the same one.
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
    attachments: overtaken::Attachments,
}

impl Shared {
    /// A peer did not keep to the protocol, or has no right to what it asked for.
    pub(crate) fn count_refusal(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// A task that ends at `end`, which is the server's shutdown or a part of it, and that the shutdown waits for.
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
    /// Opens the store; blocking.
    ///
    /// # Errors
    /// The folder can't be used.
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
        let thread = ServerThread::start(shutdown.clone(), tasks.clone()).map_err(open)?;
        tracing::info!(store = %options.store, %incarnation, "block store opened");
        let refused = AtomicU64::new(0);
        let attachments = overtaken::Attachments::default();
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
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    #[cfg(test)]
    pub(crate) fn store(&self) -> Store {
        self.shared.store.clone()
    }

    /// This life of the store.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation.clone()
    }

    /// The certificate that QUIC clients must see.
    #[must_use]
    pub fn certificate_fingerprint(&self) -> CertificateFingerprint {
        self.shared.identity.fingerprint
    }

    /// Serves on a unix socket and on UDP, until `shutdown`. Further stores of the host may be added to the port.
    ///
    /// # Errors
    /// An address can't be bound.
    pub async fn serve(&self, unix: &Path, udp: SocketAddr) -> Result<ReplicaPort, StoreError> {
        self.serve_local(unix)?;
        let _on_the_thread = self.shared.thread.handle().enter();
        let failed =
            |error: io::Error| StoreError::Serve { address: udp.to_string(), cause: error.to_string() };
        ReplicaPort::listen(self, udp).map_err(failed)
    }

    /// Lets the stores of a port be reached at a further UDP address. This is the first one of them.
    ///
    /// # Errors
    /// It can't be bound.
    pub fn serve_also_at(&self, port: &ReplicaPort, udp: SocketAddr) -> Result<(), StoreError> {
        let _on_the_thread = self.shared.thread.handle().enter();
        let failed =
            |error: io::Error| StoreError::Serve { address: udp.to_string(), cause: error.to_string() };
        port.listen_also_at(self, udp).map_err(failed)
    }

    /// Serves on a unix socket, until `shutdown`.
    ///
    /// # Errors
    /// It can't be made.
    pub fn serve_local(&self, unix: &Path) -> Result<(), StoreError> {
        let failed = |error: io::Error| StoreError::Serve {
            address: unix.display().to_string(),
            cause: error.to_string(),
        };
        match fs::remove_file(unix) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        // Sockets belong to the runtime in which they are made.
        let _on_the_thread = self.shared.thread.handle().enter();
        let listener = UnixListener::bind(unix).map_err(failed)?;
        // Owners are processes of other users, which prove themselves by their secrets.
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
                    Err(error) => tracing::warn!(%error, "taking an owner in"),
                },
                Err(error) => {
                    // Out of descriptors, most likely: others must end first.
                    tracing::warn!(%error, "accepting an owner");
                    tokio::time::sleep(quic::ACCEPT_RETRY).await;
                }
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.spawn(self.shared.shutdown.clone(), task);
    }

    /// The volumes that have data or a promise here.
    #[must_use]
    pub fn volumes(&self) -> Vec<VolumeId> {
        self.shared.store.volumes()
    }

    /// Forgets a volume that the pool has deleted or moved away.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn delete_volume(&self, volume: VolumeId) -> Result<(), StoreError> {
        let deleted = self.shared.store.delete(volume).await;
        deleted.map_err(|error| StoreError::Failed { cause: error.to_string() })
    }

    /// Bytes of data that are kept for each volume and its snapshots, without what a clone shares with its origin.
    #[must_use]
    pub fn used_bytes(&self) -> BTreeMap<VolumeId, u64> {
        self.shared.store.used_bytes()
    }

    /// Which one it is in the pool.
    #[must_use]
    pub fn id(&self) -> StoreId {
        self.shared.id
    }

    /// Folder of the store.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// The same folder, also when another disk is mounted at its path: for files that are written beside the store's own.
    #[must_use]
    pub fn folder(&self) -> &PinnedFolder {
        &self.shared.folder
    }

    /// The last write that the store has of a volume.
    #[must_use]
    pub fn last_write(&self, volume: VolumeId) -> Tail {
        self.shared.store.position(volume).0.last_write()
    }

    /// How far the copy of a volume got; none: there is none.
    #[must_use]
    pub fn reach(&self, volume: VolumeId) -> Option<Reach> {
        self.shared.store.reach(volume)
    }

    /// The snapshots of a volume's replica.
    #[must_use]
    pub fn lineage(&self, volume: VolumeId) -> Lineage {
        self.shared.store.lineage(volume)
    }

    /// Volumes whose copies here lack a part.
    #[must_use]
    pub fn half_made(&self) -> Vec<VolumeId> {
        self.shared.store.half_made()
    }

    /// Describes the copy of a volume, which need not have an owner; none: there is none. Blocking.
    ///
    /// # Errors
    /// Its map can't be read.
    pub fn survey(&self, volume: VolumeId) -> io::Result<Option<StoredCopy>> {
        self.shared.store.survey(volume)
    }

    /// Hashes of what a gibibyte of a volume holds from a byte on, to be compared with those of another copy. Blocking.
    ///
    /// # Errors
    /// There is no such volume, or its map can't be read.
    pub fn fingerprints(&self, volume: VolumeId, from_byte: u64) -> io::Result<Vec<u32>> {
        self.shared.store.fingerprints(volume, from_byte)
    }

    /// What was found damaged here, and what became of it.
    #[must_use]
    pub fn repairs(&self) -> RepairCounts {
        self.shared.store.repairs()
    }

    /// Connections that ended since their peers did not keep to the protocol, or had no right to a volume.
    #[must_use]
    pub fn refused_peers(&self) -> u64 {
        self.shared.refused.load(Ordering::Relaxed)
    }

    /// Keeps so many pages of maps in memory, for a measurement of what reads cost when most are not there.
    pub fn keep_map_pages(&self, pages: usize) {
        self.shared.store.keep_map_pages(pages);
    }

    /// How full the disk is.
    ///
    /// # Errors
    /// The file system can't be asked.
    pub fn usage(&self) -> io::Result<Usage> {
        self.shared.store.usage()
    }

    /// Resolves when the store has failed: nothing is acknowledged any more, and it must be shut down.
    pub async fn failed(&self) -> StoreError {
        self.shared.store.failed().await
    }

    /// Ends all connections and closes the store; on return its folder and its addresses are free.
    pub async fn shutdown(&self) {
        self.shared.shutdown.cancel();
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
        let shared = self.shared.clone();
        if tokio::task::spawn_blocking(move || shared.thread.join()).await.is_err() {
            tracing::error!("waiting for the thread of the replica server");
        }
        self.shared.store.close().await;
    }
}
