//! Resumable uploads of disk images, which users send to this host in chunks.
//!
//! ```text
//!  chunk at its offset ─▶ DATA/uploads/ID/SIZE ─▶ complete ─▶ parsed like a download ─▶ volume or template
//! ```
//! An upload's whole state is its file and that file's name, so it survives a daemon restart and resumes at the file's
//! length. A chunk counts once it is durable. File systems don't extend a file before its data is written, so a power
//! failure leaves no hole.
//!
//! Invariants: each upload is bounded by the size that its first chunk announces; all uploads together are bounded in
//! number and by the free space not yet reserved for others. An upload without progress for a day is removed.

use catalogue::{FREE_BYTES_MIN, IMAGE_BYTES_MAX};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::statvfs::statvfs;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};
use tokio_util::sync::CancellationToken;

/// Maximum number of concurrent uploads.
const UPLOADS_MAX: usize = 16;

/// Time without progress after which an upload expires. Long enough to resume the next morning.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Interval between scans for expired uploads.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// Allowed length of an upload ID.
const ID_LETTERS: std::ops::RangeInclusive<usize> = 8..=64;

/// Failure of an upload operation.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The upload ID is not a valid directory name.
    #[error("an upload ID has 8 to 64 lower-case letters, digits and dashes")]
    Id,
    /// The upload's declared size is zero or too large.
    #[error("invalid image size of {size} bytes: it must be between 1 byte and 64 GiB")]
    Size {
        /// File size in bytes that the client announced.
        size: u64,
    },
    /// The chunk does not start at the current end of the upload.
    #[error("the next chunk must start at byte {have}")]
    Offset {
        /// Number of bytes received so far.
        have: u64,
    },
    /// The chunk extends beyond the upload's announced size.
    #[error("the chunk extends beyond the end of the file, which has {size} bytes")]
    Long {
        /// Total size of the file, as announced when the upload began.
        size: u64,
    },
    /// An upload with the requested ID already exists, but announced a different file size.
    #[error("this upload is a file of {size} bytes; use another ID for another file")]
    Other {
        /// The file size that was announced when the existing upload was created.
        size: u64,
    },
    /// Too many uploads are in progress.
    #[error(
        "{UPLOADS_MAX} uploads are in progress on this host; finish or cancel one, or wait: an upload expires after a day \
         without progress"
    )]
    Many,
    /// The host has too little free disk space for the uploaded image.
    #[error("not enough space for the image on this host: {needed} bytes are needed, {free} are free")]
    NoSpace {
        /// Disk space that the upload needs, in bytes.
        needed: u64,
        /// Free disk space in bytes, less what other uploads have reserved.
        free: u64,
    },
    /// The upload is busy: another chunk is being written, or its image is being read.
    #[error("this upload is in use; try again in a moment")]
    Busy,
    /// The upload does not exist.
    #[error("there is no such upload on this host")]
    Missing,
    /// The upload is incomplete.
    #[error("{have} of {size} bytes have been received")]
    Part {
        /// Number of bytes of the upload received so far.
        have: u64,
        /// The upload's total size in bytes, as the client announced it.
        size: u64,
    },
    /// Accessing an upload's file or directory failed.
    #[error("{path}: {source}")]
    Io {
        /// The upload's file or directory that could not be accessed.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

fn at(path: &Path) -> impl Fn(io::Error) -> UploadError {
    move |source| UploadError::Io { path: path.to_owned(), source }
}

/// An existing upload, as found on disk.
#[derive(Debug)]
struct UploadFile {
    folder: PathBuf,
    path: PathBuf,
    /// The upload's declared total size in bytes.
    size: u64,
    have: u64,
    changed: SystemTime,
}

/// The uploads of this host. Clones share their state.
#[derive(Debug, Clone)]
pub struct Uploads {
    folder: Arc<PathBuf>,
    /// Serializes creating and removing uploads, so that the limits on count and space are checked atomically.
    admission: Arc<Mutex<()>>,
}

impl Uploads {
    /// Creates a handle for the uploads in this directory.
    #[must_use]
    pub fn new(folder: PathBuf) -> Self {
        Self { folder: Arc::new(folder), admission: Arc::default() }
    }

    /// Appends a chunk to an upload and returns the number of bytes received so far. The first chunk creates the
    /// upload. This call blocks.
    ///
    /// # Errors
    /// See [`UploadError`]. On an error, no part of the chunk is kept.
    pub fn add(&self, id: &str, size: u64, offset: u64, piece: &[u8]) -> Result<u64, UploadError> {
        let folder = self.folder_of(id)?;
        if size == 0 || size > IMAGE_BYTES_MAX {
            return Err(UploadError::Size { size });
        }
        let path = match find_upload(&folder)? {
            Some(upload) if upload.size != size => return Err(UploadError::Other { size: upload.size }),
            Some(upload) => upload.path,
            None if offset > 0 => return Err(UploadError::Offset { have: 0 }),
            None => self.begin(&folder, size)?,
        };
        let file = locked(&path)?;
        let have = file.metadata().map_err(at(&path))?.len();
        if offset != have {
            return Err(UploadError::Offset { have });
        }
        let end = offset.saturating_add(piece.len() as u64);
        if end > size {
            return Err(UploadError::Long { size });
        }
        let written = file.write_all_at(piece, offset).and_then(|()| file.sync_data());
        if let Err(error) = written {
            // Undo the partial write, so that the client can retry at the same offset. If that fails too, the file's
            // length tells the client where to resume.
            let _ = file.set_len(have);
            return Err(match error.kind() {
                io::ErrorKind::StorageFull => UploadError::NoSpace { needed: size - have, free: 0 },
                _ => at(&path)(error),
            });
        }
        Ok(end)
    }

    /// Locks and returns a complete upload, which can't change while it is held. Blocks.
    ///
    /// # Errors
    /// Fails if the upload is missing, incomplete or in use.
    pub fn lock_complete(&self, id: &str) -> Result<CompleteUpload, UploadError> {
        let upload = find_upload(&self.folder_of(id)?)?.ok_or(UploadError::Missing)?;
        let lock = locked(&upload.path)?;
        let have = lock.metadata().map_err(at(&upload.path))?.len();
        if have < upload.size {
            return Err(UploadError::Part { have, size: upload.size });
        }
        Ok(CompleteUpload { folder: upload.folder, file: upload.size.to_string(), _lock: lock })
    }

    /// Removes an upload; a missing one is not an error. Blocks.
    ///
    /// # Errors
    /// Fails if the upload is in use, or on a file system error.
    pub fn remove(&self, id: &str) -> Result<(), UploadError> {
        let folder = self.folder_of(id)?;
        let _turn = self.admission.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(upload) = find_upload(&folder)? else { return Ok(()) };
        let _lock = locked(&upload.path)?;
        fs::remove_dir_all(&folder).map_err(at(&folder))
    }

    /// Periodically removes expired uploads until the daemon shuts down.
    pub async fn expire(self, shutdown: CancellationToken) {
        let mut ticks = tokio::time::interval(EXPIRY_INTERVAL);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = shutdown.cancelled() => return,
            }
            let uploads = self.clone();
            let looked = tokio::task::spawn_blocking(move || uploads.remove_idle(SystemTime::now())).await;
            if let Ok(Err(error)) = looked {
                tracing::warn!(%error, "can't remove old uploads");
            }
        }
    }

    fn remove_idle(&self, now: SystemTime) -> Result<(), UploadError> {
        let _turn = self.admission.lock().unwrap_or_else(PoisonError::into_inner);
        for upload in self.all()? {
            // An upload whose modification time is in the future, because the clock was set back, is not idle. Its idle
            // time counts from that modification time.
            let is_idle = now.duration_since(upload.changed).is_ok_and(|age| age > IDLE_MAX);
            if is_idle && let Ok(_lock) = locked(&upload.path) {
                fs::remove_dir_all(&upload.folder).map_err(at(&upload.folder))?;
                tracing::info!(folder = %upload.folder.display(), "removed an expired upload");
            }
        }
        Ok(())
    }

    fn folder_of(&self, id: &str) -> Result<PathBuf, UploadError> {
        let is_plain = |letter: u8| matches!(letter, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if !ID_LETTERS.contains(&id.len()) || !id.bytes().all(is_plain) {
            return Err(UploadError::Id);
        }
        Ok(self.folder.join(id))
    }

    fn all(&self) -> Result<Vec<UploadFile>, UploadError> {
        let entries = match fs::read_dir(self.folder.as_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(at(&self.folder))?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let folder = entry.map_err(at(&self.folder))?.path();
            match find_upload(&folder)? {
                Some(upload) => all.push(upload),
                // Remove an upload directory without a file: the daemon exited between creating the two.
                None => drop(fs::remove_dir_all(&folder)),
            }
        }
        Ok(all)
    }

    /// Creates the empty file of a new upload, if there is space for all of it.
    fn begin(&self, folder: &Path, size: u64) -> Result<PathBuf, UploadError> {
        let _turn = self.admission.lock().unwrap_or_else(PoisonError::into_inner);
        let others = self.all()?;
        if others.len() >= UPLOADS_MAX {
            return Err(UploadError::Many);
        }
        fs::create_dir_all(self.folder.as_path()).map_err(at(&self.folder))?;
        let room = statvfs(self.folder.as_path()).map_err(|errno| at(&self.folder)(errno.into()))?;
        let promised: u64 = others.iter().map(|upload| upload.size.saturating_sub(upload.have)).sum();
        let free = room.blocks_available().saturating_mul(room.fragment_size());
        let free = free.saturating_sub(FREE_BYTES_MIN).saturating_sub(promised);
        if size > free {
            return Err(UploadError::NoSpace { needed: size, free });
        }
        fs::create_dir_all(folder).map_err(at(folder))?;
        let path = folder.join(size.to_string());
        let file = File::options().write(true).create(true).truncate(false).open(&path).map_err(at(&path))?;
        // Make the file world-readable: the parsing process runs as another user, and sees only this directory.
        file.set_permissions(fs::Permissions::from_mode(0o644)).map_err(at(&path))?;
        Ok(path)
    }
}

/// Finds the uploaded file in an upload directory. Its name is its announced size, which distinguishes it from files
/// that the image parser has left there.
fn find_upload(folder: &Path) -> Result<Option<UploadFile>, UploadError> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(at(folder))?,
    };
    for entry in entries {
        let entry = entry.map_err(at(folder))?;
        let Some(size) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // Skip a file that has vanished: the upload may have just been imported and deleted.
        let Ok(metadata) = entry.metadata() else { continue };
        let changed = metadata.modified().map_err(at(folder))?;
        let (folder, path) = (folder.to_owned(), entry.path());
        return Ok(Some(UploadFile { folder, path, size, have: metadata.len(), changed }));
    }
    Ok(None)
}

/// Opens an upload's file with an exclusive lock. `Flock` unlocks when it is dropped. Closing the file would not, while a
/// child process between fork and exec has a copy of the descriptor.
fn locked(path: &Path) -> Result<Flock<File>, UploadError> {
    let file = match File::options().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(UploadError::Missing),
        file => file.map_err(at(path))?,
    };
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        Errno::EWOULDBLOCK => UploadError::Busy,
        errno => at(path)(errno.into()),
    })
}

/// A complete upload, locked for import.
#[derive(Debug)]
pub struct CompleteUpload {
    folder: PathBuf,
    file: String,
    _lock: Flock<File>,
}

impl CompleteUpload {
    /// Returns the directory that holds the uploaded file.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the file name within the upload's directory.
    #[must_use]
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Deletes the upload after it has been imported.
    pub fn remove(self) {
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            tracing::warn!(%error, folder = %self.folder.display(), "can't delete an uploaded image after its import; it \
             expires in a day");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "disk-0001";

    fn uploads() -> (tempfile::TempDir, Uploads) {
        let root = tempfile::tempdir().unwrap();
        let uploads = Uploads::new(root.path().join("uploads"));
        (root, uploads)
    }

    #[test]
    fn an_upload_goes_on_where_it_ended_also_with_another_daemon() {
        let (root, uploads) = uploads();
        assert!(matches!(uploads.add(ID, 10, 4, b"late"), Err(UploadError::Offset { have: 0 })));
        assert_eq!(uploads.add(ID, 10, 0, b"begin").unwrap(), 5);
        let next = Uploads::new(root.path().join("uploads"));
        for offset in [0, 4, 6] {
            assert!(matches!(next.add(ID, 10, offset, b"x"), Err(UploadError::Offset { have: 5 })));
        }
        assert!(matches!(next.lock_complete(ID), Err(UploadError::Part { have: 5, size: 10 })));
        assert!(matches!(next.add(ID, 10, 5, b"longer"), Err(UploadError::Long { size: 10 })));
        assert!(matches!(next.add(ID, 11, 5, b"other"), Err(UploadError::Other { size: 10 })));
        assert_eq!(next.add(ID, 10, 5, b"- end").unwrap(), 10);
        let whole = next.lock_complete(ID).unwrap();
        assert_eq!(fs::read(whole.folder().join(whole.file())).unwrap(), b"begin- end");
        // An upload can't be removed while it is being read.
        assert!(matches!(next.remove(ID), Err(UploadError::Busy)));
        whole.remove();
        assert!(matches!(next.lock_complete(ID), Err(UploadError::Missing)));
    }

    #[test]
    fn inherited_descriptor_does_not_keep_an_upload_locked() {
        let (root, uploads) = uploads();
        uploads.add(ID, 10, 0, b"x").unwrap();
        let _inherited =
            locked(&root.path().join("uploads").join(ID).join("10")).unwrap().try_clone().unwrap();
        assert_eq!(uploads.add(ID, 10, 1, b"x").unwrap(), 2);
    }

    #[test]
    fn number_room_and_names_are_bounded() {
        let (_root, uploads) = uploads();
        for id in ["", "short", "../../../etc", "UPPER-CASE", "with/slash", &"a".repeat(65)] {
            assert!(matches!(uploads.add(id, 10, 0, b"x"), Err(UploadError::Id)), "{id}");
        }
        for size in [0, IMAGE_BYTES_MAX + 1] {
            assert!(matches!(uploads.add(ID, size, 0, b""), Err(UploadError::Size { .. })), "{size}");
        }
        for number in 0..UPLOADS_MAX {
            uploads.add(&format!("upload-{number}"), 10, 0, b"x").unwrap();
        }
        assert!(matches!(uploads.add(ID, 10, 0, b"x"), Err(UploadError::Many)));
        uploads.remove("upload-0").unwrap();
        assert_eq!(uploads.add(ID, 10, 0, b"x").unwrap(), 1);
    }

    #[test]
    fn an_upload_without_progress_ends_after_a_day() {
        let (_root, uploads) = uploads();
        uploads.add(ID, 10, 0, b"x").unwrap();
        let now = SystemTime::now();
        uploads.remove_idle(now + IDLE_MAX / 2).unwrap();
        assert_eq!(uploads.add(ID, 10, 1, b"x").unwrap(), 2);
        uploads.remove_idle(now + 2 * IDLE_MAX).unwrap();
        assert!(matches!(uploads.lock_complete(ID), Err(UploadError::Missing)));
    }
}
