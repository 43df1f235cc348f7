//! The process's working directory, which the daemon creates for it and which is used only once.
//!
//! The `pid` file is created here, stays locked for the life of the process and is never removed. Its presence shows
//! that this epoch has run.

use guest_io::ConsoleRing;
use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;

/// Reasons why the process directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The process directory has been used before, by an earlier process for the same epoch.
    #[error("a process has run in {path} before: each epoch is run once, in a directory of its own")]
    Used { path: PathBuf },
    /// A file system operation failed.
    #[error("{path}: {source}; check the disk and the permissions")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// The runtime directory of this process, which holds its `pid` file and control socket.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// The `pid` file, locked for the life of the process.
    _pid: File,
}

impl Directory {
    /// Claims the directory for this process by creating and locking its `pid` file.
    ///
    /// # Errors
    /// The directory was used before, or is not writable.
    pub fn claim(path: &Path) -> Result<Self, DirectoryError> {
        let pid_path = path.join("pid");
        let at = |source| DirectoryError::Io { path: pid_path.clone(), source };
        let mut pid = File::create_new(&pid_path).map_err(|source| {
            if source.kind() == io::ErrorKind::AlreadyExists {
                DirectoryError::Used { path: path.to_owned() }
            } else {
                at(source)
            }
        })?;
        pid.lock().map_err(at)?;
        writeln!(pid, "{}", std::process::id()).map_err(at)?;
        Ok(Self { path: path.to_owned(), _pid: pid })
    }

    /// Saves the guest's last console output for the daemon to collect, as an 8-byte start offset followed by the data.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn save_console(&self, console: &ConsoleRing) -> Result<(), DirectoryError> {
        let (output, offset) = console.read_from(0);
        if output.is_empty() {
            return Ok(());
        }
        let path = self.path.join("console");
        let write = || {
            let mut file = File::create_new(&path)?;
            file.write_all(&offset.to_le_bytes())?;
            file.write_all(&output)
        };
        write().map_err(|source| DirectoryError::Io { path: path.clone(), source })
    }

    /// Listens on the control socket, which only this user can access. Must be called within the async runtime.
    ///
    /// # Errors
    /// The socket can't be created.
    pub fn listen(&self) -> Result<UnixListener, DirectoryError> {
        let path = self.path.join("machine.sock");
        let at = |source| DirectoryError::Io { path: path.clone(), source };
        // Bind the socket under a temporary name and set its permissions before renaming it, because the daemon takes
        // the appearance of `machine.sock` to mean that it is ready.
        let unready = self.path.join("machine.sock.new");
        let socket = UnixListener::bind(&unready).map_err(at)?;
        std::fs::set_permissions(&unready, Permissions::from_mode(0o600)).map_err(at)?;
        std::fs::rename(&unready, &path).map_err(at)?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_output_stays_with_its_position() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::claim(root.path()).unwrap();
        let mut console = ConsoleRing::default();
        directory.save_console(&console).unwrap();
        assert!(!root.path().join("console").exists(), "there is nothing to say");
        console.write_all(b"panic").unwrap();
        directory.save_console(&console).unwrap();
        assert_eq!(std::fs::read(root.path().join("console")).unwrap(), b"\0\0\0\0\0\0\0\0panic");
    }

    #[tokio::test]
    async fn a_directory_is_used_once_and_its_socket_is_private() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::claim(root.path()).unwrap();
        assert!(matches!(Directory::claim(root.path()), Err(DirectoryError::Used { .. })));
        let _socket = directory.listen().unwrap();
        let mode = std::fs::metadata(root.path().join("machine.sock")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let pid = std::fs::read_to_string(root.path().join("pid")).unwrap();
        assert_eq!(pid, format!("{}\n", std::process::id()));
    }
}
