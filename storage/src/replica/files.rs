//! Access to a store's small metadata files, behind a trait so that tests can simulate the loss of unsynced data.

use crate::pinned::PinnedFolder;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Operations on the small files of one directory.
pub trait SmallFiles: Send + 'static {
    /// Lists the names of all files in the directory.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Reads a whole file.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Creates or overwrites a file, without syncing it.
    fn write(&self, name: &str, content: &[u8]) -> io::Result<()>;
    /// Makes a file's content durable.
    fn sync(&self, name: &str) -> io::Result<()>;
    /// Renames a file, replacing any file at `to`. Durable only after `sync_names`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file. Durable only after `sync_names`.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes all directory entries durable.
    fn sync_names(&self) -> io::Result<()>;

    /// Replaces a file's content atomically and durably by writing to `temporary` and renaming it. After a crash the
    /// file has either the old or the new content.
    fn replace(&self, name: &str, temporary: &str, content: &[u8]) -> io::Result<()> {
        self.write(temporary, content)?;
        self.sync(temporary)?;
        self.rename(temporary, name)?;
        self.sync_names()
    }
}

/// [`SmallFiles`] in a directory of the real file system.
pub struct Folder {
    folder: PinnedFolder,
}

impl Folder {
    /// Opens or creates the directory.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        Ok(Self { folder: PinnedFolder::open(path)? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}

impl SmallFiles for Folder {
    fn list(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(self.folder.path())?.map(|entry| Ok(entry?.file_name().into_string().ok()));
        Ok(names.collect::<io::Result<Vec<_>>>()?.into_iter().flatten().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.path(name))
    }

    fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        File::create(self.path(name))?.write_all(content)
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        File::open(self.path(name))?.sync_all()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn sync_names(&self) -> io::Result<()> {
        File::open(self.folder.path())?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_to_the_place_of_a_folder_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (place, away) = (dir.path().join("checkpoints"), dir.path().join("away"));
        let folder = Folder::open(&place).unwrap();
        // Swap the directory, as if another disk had been mounted over it.
        fs::rename(&place, &away).unwrap();
        fs::create_dir(&place).unwrap();
        fs::write(place.join("checkpoint"), "of another store").unwrap();
        folder.replace("checkpoint", "checkpoint.tmp", b"own").unwrap();
        assert_eq!(fs::read(place.join("checkpoint")).unwrap(), b"of another store");
        assert_eq!(fs::read(away.join("checkpoint")).unwrap(), b"own");
        assert_eq!(folder.list().unwrap(), ["checkpoint"]);
    }
}
