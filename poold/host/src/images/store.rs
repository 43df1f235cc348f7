//! File storage for images, addressed by content hash.

use pool_state::state::ContentHash;
use proto::ByteCount;
use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};
use tokio::{fs, io::AsyncWriteExt as _};

/// Maximum size of an image. A larger disk image is imported into a volume instead.
pub const IMAGE_BYTES_MAX: u64 = 64 << 30;

/// Free space that an import must leave on the file system, for the Raft log and the logs of VMs.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Number of bytes after which an incoming image is synced. Syncing gigabytes at once would stall the Raft log, which is
/// on the same disk.
const SYNC_BYTES: u64 = 32 << 20;

/// Age at which an image file is deleted if this daemon has never seen the pool state refer to it. Longer than any
/// import takes to commit.
const GARBAGE_AGE: Duration = Duration::from_secs(3600);

/// File name prefix of incomplete images.
const TEMPORARY: &str = "tmp-";

/// Failure to store or read an image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The image exceeds [`IMAGE_BYTES_MAX`].
    #[error(
        "an image of {size_bytes} bytes is larger than the limit of {IMAGE_BYTES_MAX}; import it into a volume"
    )]
    TooLarge { size_bytes: u64 },
    /// The imported image has a size of zero bytes.
    #[error("the image is empty")]
    Empty,
    /// The file system has too little free space for the image.
    #[error(
        "not enough space for an image of {} in {directory}: {} are free, and {} must stay free; delete images or add space",
        ByteCount(*size_bytes),
        ByteCount(*free_bytes),
        ByteCount(FREE_BYTES_MIN)
    )]
    NoSpace {
        /// Directory of the image store.
        directory: PathBuf,
        /// Size of the image that does not fit.
        size_bytes: u64,
        /// Free space in bytes on the file system that holds the image store.
        free_bytes: u64,
    },
    /// The number of bytes received differs from the announced size.
    #[error(
        "{announced_bytes} bytes were announced, but {received_bytes} were received; import the image again"
    )]
    WrongSize {
        /// The image size that the sender announced.
        announced_bytes: u64,
        /// The number of image bytes that were actually received.
        received_bytes: u64,
    },
    /// The image's content does not match its digest.
    #[error("image {expected} has the content of {found}; it was damaged and will be fetched again")]
    WrongContent {
        /// The digest under which the image is stored.
        expected: ContentHash,
        /// The digest of the image's actual content.
        found: ContentHash,
    },
    /// The image is not stored on this host.
    #[error("image {digest} is not on this host yet; it is being fetched")]
    Missing { digest: ContentHash },
    /// The image store failed to access one of its files or directories.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory that the image store failed to access.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Handle of the image store. Clones share their state.
#[derive(Debug, Clone)]
pub struct ImageStore {
    directory: Arc<PathBuf>,
    next_temporary: Arc<AtomicU64>,
    /// Images that the pool state has stopped referencing.
    dropped: Arc<Mutex<BTreeSet<ContentHash>>>,
}

impl ImageStore {
    /// Opens the store and removes the temporary files of an earlier daemon's unfinished imports.
    ///
    /// # Errors
    /// Fails if the directory can't be created or read.
    pub fn open(directory: PathBuf) -> Result<Self, ImageError> {
        let at = |source| ImageError::Io { path: directory.clone(), source };
        std::fs::create_dir_all(&directory).map_err(at)?;
        for entry in std::fs::read_dir(&directory).map_err(at)? {
            let entry = entry.map_err(at)?;
            if entry.file_name().to_string_lossy().starts_with(TEMPORARY) {
                std::fs::remove_file(entry.path()).map_err(at)?;
            }
        }
        Ok(Self { directory: Arc::new(directory), next_temporary: Arc::default(), dropped: Arc::default() })
    }

    /// Returns the path of an image, whether or not it exists.
    pub fn path(&self, digest: ContentHash) -> PathBuf {
        self.directory.join(digest.to_string())
    }

    /// Returns whether the store holds the image.
    pub fn contains(&self, digest: ContentHash) -> bool {
        self.path(digest).is_file()
    }

    /// Returns the digests of all stored images.
    ///
    /// # Errors
    /// Fails if the directory can't be read.
    pub fn list(&self) -> Result<Vec<ContentHash>, ImageError> {
        let at = |source| ImageError::Io { path: self.directory.to_path_buf(), source };
        let mut digests = Vec::new();
        for entry in std::fs::read_dir(self.directory.as_path()).map_err(at)? {
            let name = entry.map_err(at)?.file_name();
            let Some(digest) = name.to_str().and_then(|name| name.parse::<ContentHash>().ok()) else {
                continue;
            };
            // Only a file name in the digest's canonical form counts as an image.
            if name.to_str() == Some(digest.to_string().as_str()) {
                digests.push(digest);
            }
        }
        Ok(digests)
    }

    /// Starts writing an image of the given size.
    ///
    /// # Errors
    /// Fails if the size is zero, too large or exceeds the free space, or if the file can't be created.
    pub async fn begin(&self, size_bytes: u64) -> Result<ImageWriter, ImageError> {
        if size_bytes > IMAGE_BYTES_MAX {
            return Err(ImageError::TooLarge { size_bytes });
        }
        if size_bytes == 0 {
            return Err(ImageError::Empty);
        }
        self.check_space(0..size_bytes)?;
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{TEMPORARY}{number}"));
        let file = fs::File::create_new(&path)
            .await
            .map_err(|source| ImageError::Io { path: path.clone(), source })?;
        Ok(ImageWriter {
            store: self.clone(),
            file,
            temporary: Temporary { path },
            hasher: blake3::Hasher::new(),
            announced_bytes: size_bytes,
            received_bytes: 0,
        })
    }

    /// Hashes an image and compares the result with its digest. A corrupt image is removed, so that it is fetched
    /// again.
    ///
    /// # Errors
    /// Fails if the image is missing, corrupt or unreadable.
    pub async fn verify(&self, digest: ContentHash) -> Result<PathBuf, ImageError> {
        let path = self.path(digest);
        let reading = path.clone();
        let found = tokio::task::spawn_blocking(move || -> io::Result<ContentHash> {
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(std::fs::File::open(reading)?)?;
            Ok(ContentHash(*hasher.finalize().as_bytes()))
        })
        .await
        .map_err(|error| ImageError::Io { path: path.clone(), source: io::Error::other(error) })?;
        match found {
            Ok(found) if found == digest => Ok(path),
            Ok(found) => {
                self.remove(digest).await?;
                Err(ImageError::WrongContent { expected: digest, found })
            }
            Err(source) if source.kind() == io::ErrorKind::NotFound => Err(ImageError::Missing { digest }),
            Err(source) => Err(ImageError::Io { path, source }),
        }
    }

    /// Removes an image. Idempotent: a missing image is not an error.
    ///
    /// # Errors
    /// Fails on a file system error.
    pub async fn remove(&self, digest: ContentHash) -> Result<(), ImageError> {
        let path = self.path(digest);
        match fs::remove_file(&path).await {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(ImageError::Io { path, source }),
            _ => {
                self.dropped().remove(&digest);
                Ok(())
            }
        }
    }

    /// Opens an image for reading and returns the file and its size in bytes.
    ///
    /// # Errors
    /// Fails if the image is missing or unreadable.
    pub async fn read(&self, digest: ContentHash) -> Result<(fs::File, u64), ImageError> {
        let path = self.path(digest);
        let at = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => ImageError::Missing { digest },
            _ => ImageError::Io { path: path.clone(), source },
        };
        let file = fs::File::open(&path).await.map_err(at)?;
        let size = file.metadata().await.map_err(at)?.len();
        Ok((file, size))
    }

    /// Records that the pool state no longer references the image, which makes it garbage.
    pub fn mark_unreferenced(&self, digest: ContentHash) {
        if self.contains(digest) {
            self.dropped().insert(digest);
        }
    }

    /// Protects an image from garbage collection because it is about to be referenced (again).
    pub fn expect_reference(&self, digest: ContentHash) {
        self.dropped().remove(&digest);
    }

    fn dropped(&self) -> MutexGuard<'_, BTreeSet<ContentHash>> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether an unreferenced file is garbage: its image was deleted, or it is too old to belong to an
    /// uncommitted import.
    pub fn is_garbage(&self, digest: ContentHash) -> bool {
        if self.dropped().contains(&digest) {
            return true;
        }
        let modified = std::fs::metadata(self.path(digest)).and_then(|metadata| metadata.modified());
        // Using the wall clock is safe: the age limit only protects uncommitted imports, so a clock jump at worst
        // causes an image to be fetched again.
        modified.is_ok_and(|at| SystemTime::now().duration_since(at).is_ok_and(|age| age > GARBAGE_AGE))
    }

    /// Checks that the `missing` bytes at the end of an image fit on the disk.
    fn check_space(&self, missing: Range<u64>) -> Result<(), ImageError> {
        let free_bytes = self.free_bytes()?.saturating_add(missing.start);
        if free_bytes < missing.end.saturating_add(FREE_BYTES_MIN) {
            let directory = self.directory.to_path_buf();
            return Err(ImageError::NoSpace { directory, size_bytes: missing.end, free_bytes });
        }
        Ok(())
    }

    fn free_bytes(&self) -> Result<u64, ImageError> {
        let path = || self.directory.to_path_buf();
        let statistics = nix::sys::statvfs::statvfs(self.directory.as_path())
            .map_err(|errno| ImageError::Io { path: path(), source: errno.into() })?;
        Ok(statistics.blocks_available().saturating_mul(statistics.fragment_size()))
    }
}

/// Guard for an incomplete file, which is removed on drop unless it has been renamed.
#[derive(Debug)]
struct Temporary {
    path: PathBuf,
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // Ignore the error: after a successful rename, the temporary file no longer exists.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Writes an image into the store. Dropping the writer before [`ImageWriter::finish`] leaves nothing behind.
#[derive(Debug)]
pub struct ImageWriter {
    store: ImageStore,
    file: fs::File,
    temporary: Temporary,
    hasher: blake3::Hasher,
    announced_bytes: u64,
    received_bytes: u64,
}

impl ImageWriter {
    /// Appends data to the image.
    ///
    /// # Errors
    /// Fails if the data exceeds the announced size, the disk is full, or on a file system error.
    pub async fn write(&mut self, data: &[u8]) -> Result<(), ImageError> {
        self.received_bytes += data.len() as u64;
        if self.received_bytes > self.announced_bytes {
            return Err(self.wrong_size());
        }
        self.hasher.update(data);
        let written = self.file.write_all(data).await;
        written.map_err(|source| self.failed(source))?;
        if self.received_bytes % SYNC_BYTES < data.len() as u64 {
            let synced = self.file.sync_data().await;
            synced.map_err(|source| self.failed(source))?;
            // Volumes and other imports use the same disk meanwhile.
            self.store.check_space(self.received_bytes..self.announced_bytes)?;
        }
        Ok(())
    }

    /// Syncs the image and renames it to its digest, which marks it as complete.
    ///
    /// # Errors
    /// Fails if the image is shorter than announced or does not match `expected`, if the disk is full, or on a file
    /// system error.
    pub async fn finish(mut self, expected: Option<ContentHash>) -> Result<ContentHash, ImageError> {
        if self.received_bytes != self.announced_bytes {
            return Err(self.wrong_size());
        }
        let digest = ContentHash(*self.hasher.finalize().as_bytes());
        if let Some(expected) = expected.filter(|expected| *expected != digest) {
            return Err(ImageError::WrongContent { expected, found: digest });
        }
        let flushed = self.file.flush().await;
        flushed.map_err(|source| self.failed(source))?;
        let synced = self.file.sync_all().await;
        synced.map_err(|source| self.failed(source))?;
        self.store.expect_reference(digest);
        let path = self.store.path(digest);
        let renamed = fs::rename(&self.temporary.path, &path).await;
        renamed.map_err(|source| self.failed(source))?;
        sync_directory(&self.store.directory).await?;
        Ok(digest)
    }

    fn wrong_size(&self) -> ImageError {
        let (announced_bytes, received_bytes) = (self.announced_bytes, self.received_bytes);
        ImageError::WrongSize { announced_bytes, received_bytes }
    }

    fn failed(&self, source: io::Error) -> ImageError {
        if source.kind() == io::ErrorKind::StorageFull {
            let free_bytes = self.store.free_bytes().unwrap_or(0);
            let directory = self.store.directory.to_path_buf();
            return ImageError::NoSpace { directory, size_bytes: self.announced_bytes, free_bytes };
        }
        ImageError::Io { path: self.temporary.path.clone(), source }
    }
}

async fn sync_directory(path: &Path) -> Result<(), ImageError> {
    let at = |source| ImageError::Io { path: path.to_owned(), source };
    fs::File::open(path).await.map_err(at)?.sync_all().await.map_err(at)
}
