//! A short symlink to a data directory whose path is too long for the unix sockets inside it.
//!
//! The kernel limits a unix socket's path to 107 bytes. For longer paths, the daemon and its VM processes use a
//! symlink:
//!
//! ```text
//!  /run/poold/3f…a1 ─▶ /srv/…/a/long/path      sockets: /run/poold/3f…a1/vms/vm-17-e3/machine.sock
//! ```
//! Both paths lead to the same files, so processes that were started with the other path are still found.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Longest data directory path, in bytes, that is used without a symlink. It is followed by
/// `/vms/vm-NUMBER-eNUMBER/machine.sock.new`, and both numbers have 16 digits after a pool recovery.
const FOLDER_BYTES_MAX: usize = 48;

/// Interval for checking that the short symlink to the data directory still exists, since a cleaner of temporary files
/// may remove it.
const KEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The path through which the daemon accesses its data directory: the real path, or a short symlink to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirPath {
    path: PathBuf,
    /// The data directory to which the symlink points, or `None` if no symlink is used.
    target: Option<PathBuf>,
}

impl DataDirPath {
    /// Uses the data directory's path directly, without a symlink to shorten it.
    #[must_use]
    pub fn direct(data: &Path) -> Self {
        Self { path: data.to_owned(), target: None }
    }

    /// Returns a usable path to an existing directory, creating a symlink if its own path is too long or not UTF-8.
    ///
    /// # Errors
    /// The symlink can't be created.
    pub fn to(data: &Path) -> io::Result<Self> {
        if data.as_os_str().len() <= FOLDER_BYTES_MAX && data.to_str().is_some() {
            return Ok(Self::direct(data));
        }
        let user = nix::unistd::Uid::effective();
        let folder = if user.is_root() { "/run/poold".into() } else { format!("/tmp/poold-{user}") };
        Self::via_link(Path::new(&folder), data)
    }

    fn via_link(folder: &Path, data: &Path) -> io::Result<Self> {
        let target = data.canonicalize()?;
        let name = blake3::hash(target.as_os_str().as_encoded_bytes()).to_hex();
        let way = Self { path: folder.join(&name.as_str()[..16]), target: Some(target) };
        way.ensure_link()?;
        Ok(way)
    }

    /// Returns the path by which to access the data directory, which may be a shorter symbolic link to it.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Recreates the short symlink to the data directory whenever it disappears. Returns immediately if no symlink is
    /// used.
    pub async fn keep(self) {
        while self.target.is_some() {
            tokio::time::sleep(KEEP_INTERVAL).await;
            if let Err(error) = self.ensure_link() {
                tracing::warn!(path = %self.path.display(), %error, "failed to restore the symlink to the data directory");
            }
        }
    }

    fn ensure_link(&self) -> io::Result<()> {
        let Some((target, folder)) = self.target.as_ref().zip(self.path.parent()) else { return Ok(()) };
        if fs::read_link(&self.path).is_ok_and(|leads_to| leads_to == *target) {
            return Ok(());
        }
        match DirBuilder::new().mode(0o700).create(folder) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        // Check the directory's owner and mode: in a world-writable parent such as `/tmp`, another user may have
        // created it first.
        let found = fs::symlink_metadata(folder)?;
        let is_ours = found.uid() == nix::unistd::Uid::effective().as_raw() && found.mode() & 0o022 == 0;
        if !found.is_dir() || !is_ours {
            let problem = format!("{} is not a directory private to this user: remove it", folder.display());
            return Err(io::Error::new(ErrorKind::PermissionDenied, problem));
        }
        let new = self.path.with_extension("new");
        match fs::remove_file(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        std::os::unix::fs::symlink(target, &new)?;
        fs::rename(new, &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::{UnixListener, UnixStream};

    #[test]
    fn a_short_path_is_used_as_it_is() {
        let data = Path::new("/var/lib/poold");
        assert_eq!(DataDirPath::to(data).unwrap().path(), data);
    }

    #[test]
    fn sockets_fit_below_any_folder_and_are_the_same_by_both_paths() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("long".repeat(30)).join("ä b");
        fs::create_dir_all(data.join("run")).unwrap();
        let links = root.path().join("links");
        let way = DataDirPath::via_link(&links, &data).unwrap();
        let _listener = UnixListener::bind(way.path().join("run/replica.sock")).unwrap();
        assert!(data.join("run/replica.sock").exists());
        // A restarted daemon must derive the same symlink path for the data directory, and recreate the link if it is
        // missing.
        fs::remove_file(way.path()).unwrap();
        assert_eq!(DataDirPath::via_link(&links, &data).unwrap(), way);
        UnixStream::connect(way.path().join("run/replica.sock")).unwrap();
    }

    #[test]
    fn a_folder_that_others_can_write_is_not_trusted() {
        use std::os::unix::fs::PermissionsExt as _;
        let root = tempfile::tempdir().unwrap();
        let links = root.path().join("links");
        fs::create_dir(&links).unwrap();
        fs::set_permissions(&links, fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(
            DataDirPath::via_link(&links, root.path()).unwrap_err().kind(),
            ErrorKind::PermissionDenied
        );
    }
}
