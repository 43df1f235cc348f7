//! Writes a guest's files to the local disk. Names, link targets, modes and sizes are untrusted.
//!
//! Invariants:
//! - Every entry is created exclusively, at the root or in a directory that this module has created. Other users can't
//!   write to these directories, so they can't swap one for a link after it has been checked.
//! - A file gets its name only when it is complete.

use crate::{cells::printable, output::warning};
use proto::{
    limits::BLOCK_BYTES,
    v1::{BackupFile, BackupFilesPart},
};
use serde::Serialize;
use std::{
    fs::{DirBuilder, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt as _, FileExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};
use tempfile::NamedTempFile;

/// The permission bits that are restored: no setuid, setgid or sticky bit, and no write access for other users.
const MODE_MASK: u32 = 0o755;

/// The result of a copy.
#[derive(Debug, Default, Serialize)]
pub struct Restored {
    pub path: String,
    /// Number of regular files and symbolic links.
    pub files: u64,
    pub size_bytes: u64,
    /// Number of entries that could not be restored.
    #[serde(skip)]
    pub missing: u64,
    /// Problems of whole file systems, such as a log that was not replayed, by which the copy may lack recent changes.
    #[serde(skip)]
    pub problems: Vec<String>,
}

/// A copy in progress.
pub struct Tree {
    root: PathBuf,
    has_created_root: bool,
    open: Option<OpenFile>,
    restored: Restored,
}

/// The file whose data is arriving. Dropping it removes the data.
struct OpenFile {
    entry: BackupFile,
    path: PathBuf,
    temporary: NamedTempFile,
    offset: u64,
}

impl Tree {
    /// Starts a copy at `root`, which must not exist.
    pub fn new(root: PathBuf) -> Self {
        let restored = Restored { path: root.display().to_string(), ..Restored::default() };
        Self { root, has_created_root: false, open: None, restored }
    }

    /// Handles one message. An entry that fails is reported and counted, unless continuing is pointless.
    pub fn receive(&mut self, BackupFilesPart { file, data, .. }: BackupFilesPart) -> io::Result<()> {
        if let Some(entry) = file {
            // A file that fails midway is sent again with its problem.
            self.open.take_if(|open| open.entry.path == entry.path && !entry.problem.is_empty());
            self.close()?;
            self.create(&entry).or_else(|error| self.note_missing(&entry.path, error))?;
        }
        if let Some(mut open) = self.open.take() {
            match open.append(&data) {
                Ok(()) => self.open = Some(open),
                Err(error) => self.note_missing(&open.entry.path, error)?,
            }
        }
        Ok(())
    }

    /// Completes the last file.
    pub fn finish(&mut self) -> io::Result<()> {
        self.close()?;
        self.root.symlink_metadata().map(drop)
    }

    /// Makes the copy durable, which also reports delayed write errors. One call is much faster than a sync per file.
    pub fn sync(self) -> io::Result<Restored> {
        nix::unistd::syncfs(File::open(parent(&self.root))?)?;
        Ok(self.restored)
    }

    fn create(&mut self, entry: &BackupFile) -> io::Result<()> {
        if entry.file_type == "filesystem" {
            self.restored.problems.push(printable(&format!("{}: {}", entry.path, entry.problem)));
            return Ok(());
        }
        if !entry.problem.is_empty() {
            return Err(io::Error::other(entry.problem.clone()));
        }
        let (path, mode) = (self.local_path(&entry.path)?, entry.mode & MODE_MASK);
        match entry.file_type.as_str() {
            "directory" => {
                DirBuilder::new().mode(mode | 0o700).create(path)?;
                self.has_created_root = true;
            }
            "file" => {
                let permissions = Permissions::from_mode(if mode == 0 { 0o600 } else { mode });
                let mut builder = tempfile::Builder::new();
                let temporary =
                    builder.prefix(".part-").permissions(permissions).tempfile_in(parent(&path))?;
                self.open = Some(OpenFile { entry: entry.clone(), path, temporary, offset: 0 });
            }
            "symlink" => {
                symlink(&entry.detail, path)?;
                self.restored.files += 1;
            }
            "other" if !entry.path.is_empty() => {
                warning(&format!("skipped {}: it is a device, socket or pipe", printable(&entry.path)));
            }
            _ => return Err(io::Error::other("the source is not a file, directory or symbolic link")),
        }
        Ok(())
    }

    /// Maps an entry's path into the copy, without following a link.
    fn local_path(&self, relative: &str) -> io::Result<PathBuf> {
        let mut path = self.root.clone();
        for name in relative.split('/').filter(|_| !relative.is_empty()) {
            if matches!(name, "" | "." | "..") {
                return Err(io::Error::other("its name is not valid"));
            }
            if !self.has_created_root || !path.symlink_metadata()?.is_dir() {
                return Err(io::Error::other("its parent is not a restored directory"));
            }
            path.push(name);
        }
        Ok(path)
    }

    fn close(&mut self) -> io::Result<()> {
        let Some(open) = self.open.take() else { return Ok(()) };
        let (name, size_bytes) = (open.entry.path.clone(), open.offset);
        if let Err(error) = open.persist() {
            return self.note_missing(&name, error);
        }
        self.restored.files += 1;
        self.restored.size_bytes += size_bytes;
        Ok(())
    }

    fn note_missing(&mut self, name: &str, error: io::Error) -> io::Result<()> {
        let cause = printable(&error.to_string());
        if !self.has_created_root || matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        {
            return Err(io::Error::other(cause));
        }
        warning(&format!("can't restore `{}`: {cause}", printable(name)));
        self.restored.missing += 1;
        Ok(())
    }
}

impl OpenFile {
    /// Appends data, and leaves holes for blocks of zeros.
    fn append(&mut self, data: &[u8]) -> io::Result<()> {
        if data.len() as u64 > self.entry.size_bytes - self.offset {
            return Err(io::Error::other("it has more data than its size"));
        }
        for block in data.chunks(BLOCK_BYTES) {
            if block != &[0; BLOCK_BYTES][..block.len()] {
                self.temporary.as_file().write_all_at(block, self.offset)?;
            }
            self.offset += block.len() as u64;
        }
        Ok(())
    }

    fn persist(self) -> io::Result<()> {
        let Self { entry, path, temporary, offset } = self;
        if offset != entry.size_bytes {
            return Err(io::Error::other(format!("only {offset} of {} bytes arrived", entry.size_bytes)));
        }
        temporary.as_file().set_len(offset)?;
        temporary.persist_noclobber(path)?;
        Ok(())
    }
}

/// Returns the directory that holds `path`.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::MetadataExt as _};

    fn entry(file_type: &str, path: &str) -> BackupFile {
        BackupFile { path: path.into(), file_type: file_type.into(), mode: 0o6777, ..BackupFile::default() }
    }

    fn send(tree: &mut Tree, entry: BackupFile, data: &[u8]) {
        tree.receive(BackupFilesPart { file: Some(entry), ..Default::default() }).unwrap();
        tree.receive(BackupFilesPart { data: data.to_vec(), ..Default::default() }).unwrap();
    }

    fn file(path: &str, size_bytes: u64) -> BackupFile {
        BackupFile { size_bytes, ..entry("file", path) }
    }

    fn names(dir: &Path) -> Vec<std::ffi::OsString> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    fn new_tree() -> (tempfile::TempDir, Tree) {
        let dir = tempfile::tempdir().unwrap();
        let mut tree = Tree::new(dir.path().join("copy"));
        send(&mut tree, entry("directory", ""), b"");
        (dir, tree)
    }

    #[test]
    fn a_file_keeps_its_content_and_holes_but_not_its_setuid_bit() {
        let (dir, mut tree) = new_tree();
        let mut data = vec![0; 1 << 20];
        data[70_000] = 1;
        send(&mut tree, entry("directory", "bin"), b"");
        send(&mut tree, file("bin/su", 1 << 20), &data);
        tree.finish().unwrap();
        let path = dir.path().join("copy/bin/su");
        let metadata = path.metadata().unwrap();
        assert!(fs::read(path).unwrap() == data && metadata.blocks() < 1024);
        assert_eq!(metadata.mode() & 0o7722, 0o700);
        assert_eq!((tree.restored.files, tree.restored.missing), (1, 0));
    }

    #[test]
    fn no_entry_leaves_the_copy_or_replaces_another() {
        let (dir, mut tree) = new_tree();
        send(&mut tree, BackupFile { detail: "..".into(), ..entry("symlink", "up") }, b"");
        send(&mut tree, BackupFile { detail: "../x".into(), ..entry("symlink", "link") }, b"");
        send(&mut tree, file("first", 1), b"1");
        let absolute = dir.path().join("x").display().to_string();
        let paths = ["../x", &absolute, "up", "up/x", "up/copy/x", "link", "link/", "first", "a\0b", ""];
        for path in paths {
            send(&mut tree, file(path, 1), b"2");
            send(&mut tree, entry("directory", path), b"");
        }
        tree.finish().unwrap();
        assert_eq!(tree.restored.missing, 2 * paths.len() as u64);
        assert_eq!(names(dir.path()), ["copy"]);
        assert_eq!(fs::read(dir.path().join("copy/first")).unwrap(), b"1");
    }

    #[test]
    fn an_incomplete_file_leaves_nothing() {
        let (dir, mut tree) = new_tree();
        send(&mut tree, file("short", 2), b"1");
        send(&mut tree, file("long", 2), b"123");
        send(&mut tree, file("damaged", 2), b"12");
        send(&mut tree, BackupFile { problem: "bad block".into(), ..file("damaged", 2) }, b"");
        send(&mut tree, file("interrupted", 2), b"1");
        assert_eq!(tree.restored.missing, 3);
        drop(tree);
        assert!(names(&dir.path().join("copy")).is_empty());
    }
}
