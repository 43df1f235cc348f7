//! Atomic file creation: a file appears under its name complete or not at all.
//!
//! ```text
//!  begin ─▶ unnamed file ─▶ written and synced ─▶ linked under its name
//! ```
//! A crash or power failure before the last step leaves nothing behind. On file systems without `O_TMPFILE`, the file
//! has a temporary name and is removed on drop. An existing file is overwritten only on request.

use crate::ImageError;
use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, AtFlags, OFlag},
    unistd::linkat,
};
use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// File modes: accessible as far as the umask allows, or to the owner only.
const COMMON: u32 = 0o666;
const PRIVATE: u32 = 0o600;

/// An output file that does not have its final name yet.
#[derive(Debug)]
pub struct NewFile {
    path: PathBuf,
    file: File,
    /// Temporary path of the file while it is being written; `None` if it needs none.
    part: Option<PathBuf>,
}

impl NewFile {
    /// Creates a file that will be named `path` when it is finished.
    ///
    /// # Errors
    /// Fails if `path` exists or its directory is not writable.
    pub fn begin(path: &Path) -> Result<Self, ImageError> {
        if path.symlink_metadata().is_ok() {
            return Err(ImageError::Exists);
        }
        Self::with_mode(path, COMMON)
    }

    /// Creates a file that only its owner can read. `path` may exist; see [`finish_over`](Self::finish_over).
    ///
    /// # Errors
    /// Fails if the directory is not writable.
    pub fn private(path: &Path) -> Result<Self, ImageError> {
        Self::with_mode(path, PRIVATE)
    }

    fn with_mode(path: &Path, mode: u32) -> Result<Self, ImageError> {
        let name = path.file_name().ok_or_else(|| io::Error::other("the path has no file name"))?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut options = File::options();
        options.read(true).write(true).mode(mode);
        let nameless = options.clone().custom_flags(OFlag::O_TMPFILE.bits()).open(parent);
        match nameless {
            Ok(file) => Ok(Self { path: path.to_owned(), file, part: None }),
            // This file system or kernel does not support `O_TMPFILE`.
            Err(error)
                if matches!(
                    error.raw_os_error().map(Errno::from_raw),
                    Some(Errno::EOPNOTSUPP | Errno::EISDIR)
                ) =>
            {
                let part = part_of(path, name);
                let file = options.create_new(true).open(&part)?;
                Ok(Self { path: path.to_owned(), file, part: Some(part) })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the handle through which the new file's content is written.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the file's final path, to which it is renamed once complete.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Syncs the file and links it under its final name.
    ///
    /// # Errors
    /// Fails on an I/O error or if another process has created that name in the meantime.
    pub fn finish(mut self) -> Result<(), ImageError> {
        self.file.sync_all()?;
        let named = match &self.part {
            Some(part) => fs::hard_link(part, &self.path).or_else(|error| match error.kind() {
                io::ErrorKind::AlreadyExists => Err(error),
                // Fall back to a rename on a file system without hard links. This could overwrite a file created
                // concurrently under that name, but that is unlikely.
                _ => fs::rename(part, &self.path),
            }),
            None => self.name(&self.path),
        };
        named.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => ImageError::Exists,
            _ => error.into(),
        })?;
        self.remove_part();
        self.sync_folder();
        Ok(())
    }

    /// Syncs the file and atomically replaces any existing file of the same name.
    ///
    /// # Errors
    /// Fails on an I/O error; the existing file is then unchanged.
    pub fn finish_over(mut self) -> Result<(), ImageError> {
        self.file.sync_all()?;
        if self.part.is_none() {
            // `rename` needs a source path, so link the unnamed file under a temporary name first.
            let part = part_of(&self.path, self.path.file_name().unwrap_or_default());
            self.name(&part)?;
            self.part = Some(part);
        }
        if let Some(part) = &self.part {
            fs::rename(part, &self.path)?;
        }
        self.part = None;
        self.sync_folder();
        Ok(())
    }

    /// Gives this still unnamed temporary file the name `path`, which must not exist yet.
    fn name(&self, path: &Path) -> io::Result<()> {
        let own = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        linkat(AT_FDCWD, own.as_str(), AT_FDCWD, path, AtFlags::AT_SYMLINK_FOLLOW).map_err(io::Error::from)
    }

    fn sync_folder(&self) {
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        // Ignore errors: the content is already durable, and some file systems can't sync a directory.
        let _ = File::open(parent.unwrap_or(Path::new("."))).and_then(|folder| folder.sync_all());
    }

    fn remove_part(&mut self) {
        if let Some(part) = self.part.take() {
            // Ignore errors: the temporary file is already gone after a rename, and other failures have no remedy.
            let _ = fs::remove_file(part);
        }
    }
}

/// Returns the temporary path, `NAME.part-PID`, under which a new file is written until it is complete.
fn part_of(path: &Path, name: &OsStr) -> PathBuf {
    let mut part = name.to_owned();
    part.push(format!(".part-{}", std::process::id()));
    path.with_file_name(part)
}

impl Drop for NewFile {
    fn drop(&mut self) {
        self.remove_part();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(folder).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Creates a `NewFile` with a temporary name, as on a file system without `O_TMPFILE`.
    fn begin_with_a_name(path: &Path) -> Result<NewFile, ImageError> {
        let part = path.with_extension("part");
        let file = File::options().write(true).create_new(true).open(&part)?;
        Ok(NewFile { path: path.to_owned(), file, part: Some(part) })
    }

    type Begin = fn(&Path) -> Result<NewFile, ImageError>;

    #[test]
    fn a_file_has_its_name_when_it_is_whole_and_nothing_is_written_over() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("disk");
        let begin: [Begin; 2] = [NewFile::begin, begin_with_a_name];
        for begin in begin {
            drop(begin(&path).unwrap());
            assert!(names(root.path()).is_empty(), "something is left of a file that was given up");
            let (first, second) = (begin(&path).unwrap(), NewFile::begin(&path).unwrap());
            first.file().write_all(b"first").unwrap();
            assert!(!path.exists(), "it has its name before it is whole");
            first.finish().unwrap();
            assert!(matches!(second.finish(), Err(ImageError::Exists)));
            assert!(matches!(NewFile::begin(&path), Err(ImageError::Exists)));
            assert_eq!((fs::read(&path).unwrap(), names(root.path()).len()), (b"first".to_vec(), 1));
            fs::remove_file(&path).unwrap();
        }
        assert!(NewFile::begin(&root.path().join("nowhere/disk")).is_err());
    }
    #[test]
    fn a_file_takes_the_place_of_another_when_it_is_whole_and_nothing_is_left_when_it_is_given_up() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("key");
        fs::write(&path, "old").unwrap();
        let begin: [Begin; 2] = [NewFile::private, begin_with_a_name];
        for begin in begin {
            drop(begin(&path).unwrap());
            let new = begin(&path).unwrap();
            new.file().write_all(b"new").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"old");
            new.finish_over().unwrap();
            assert_eq!(
                (fs::read(&path).unwrap(), names(root.path())),
                (b"new".to_vec(), vec!["key".to_owned()])
            );
            fs::write(&path, "old").unwrap();
        }
    }
}
