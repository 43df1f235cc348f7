//! Folders for pulling and unpacking container images. A folder is in use while it is locked, so a new daemon can tell
//! which ones are left over.

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use std::cmp::Reverse;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Interval between attempts to lock a folder that another pull holds.
const LOCK_INTERVAL: Duration = Duration::from_millis(100);

/// A locked folder. Dropping it leaves the folder to the next [`sweep`].
#[derive(Debug)]
pub struct WorkFolder {
    pub path: PathBuf,
    _lock: Flock<File>,
}

impl WorkFolder {
    /// Creates the folder if it is missing, and waits for its lock.
    pub(super) async fn lock(path: &Path) -> io::Result<Self> {
        loop {
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            match Self::try_lock(path)? {
                Some(folder) => return Ok(folder),
                None => tokio::time::sleep(LOCK_INTERVAL).await,
            }
        }
    }

    fn try_lock(path: &Path) -> io::Result<Option<Self>> {
        let folder = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            folder => folder?,
        };
        let lock = match Flock::lock(folder, FlockArg::LockExclusiveNonblock) {
            Err((_, Errno::EWOULDBLOCK)) => return Ok(None),
            lock => lock.map_err(|(_, errno)| errno)?,
        };
        // The previous holder may have removed the folder.
        let inode = lock.metadata()?.ino();
        let is_current = path.metadata().is_ok_and(|current| current.ino() == inode);
        Ok(is_current.then(|| Self { path: path.to_owned(), _lock: lock }))
    }

    /// Removes the folder's files, so that the next sweep removes the folder. It stays locked.
    pub async fn clear(&self) {
        let files: Vec<_> = self.files().map(|file| file.path()).collect();
        // Files that can't be removed expire.
        drop(tokio::task::spawn_blocking(|| files.into_iter().try_for_each(fs::remove_file)).await);
    }

    fn files(&self) -> impl Iterator<Item = fs::DirEntry> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
    }

    /// Returns the time of the last download; `None` if there is nothing to resume.
    fn written(&self) -> Option<SystemTime> {
        let files = self.files().filter_map(|file| file.metadata().ok()).filter(|file| file.len() > 0);
        files.filter_map(|file| file.modified().ok()).max()
    }
}

/// Removes the unlocked folders in `parent`, except the newest `kept` ones with a download after `since`. Blocks.
pub(super) fn sweep(parent: &Path, kept: usize, since: SystemTime) {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let mut idle: Vec<_> = entries.filter_map(|entry| WorkFolder::try_lock(&entry.path()).ok()?).collect();
    idle.sort_by_cached_key(|folder| Reverse(folder.written()));
    for (rank, folder) in idle.into_iter().enumerate() {
        if (rank >= kept || folder.written() < Some(since))
            && let Err(error) = fs::remove_dir_all(&folder.path)
        {
            tracing::warn!(%error, folder = %folder.path.display(), "can't remove a container image's temporary files");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_locked_folders_and_the_newest_downloads_stay() {
        let parent = tempfile::tempdir().unwrap();
        let time = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let _held = WorkFolder::lock(&parent.path().join("held")).await.unwrap();
        fs::create_dir_all(parent.path().join("unpacked/files")).unwrap();
        for (name, seconds) in [("old", 10), ("new", 20)] {
            fs::create_dir(parent.path().join(name)).unwrap();
            let blob = File::create(parent.path().join(name).join("blob")).unwrap();
            blob.set_len(1).and_then(|()| blob.set_modified(time(seconds))).unwrap();
        }
        sweep(parent.path(), 1, time(5));
        let exists = ["held", "unpacked", "old", "new"].map(|name| parent.path().join(name).exists());
        assert_eq!(exists, [true, false, false, true]);
    }
}
