//! Atomic output files for configurations and reports, created before the command changes anything in the pool.
//!
//! A missing or unwritable directory is thus detected early, and a partial file never appears under the final name.

use crate::failure::{Exit, Failure};
use images::ImageError;
use std::{
    fs::{self, Metadata},
    io::{self, Write},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

/// Disk space in bytes to reserve for a new configuration file before asking the pool for the credentials that go into
/// it. The certificates take a few KiB.
const RESERVED_BYTES: usize = 32 << 10;

/// An output file that gets its name only when it is finished. Only its owner can read it, because most such files hold
/// keys.
#[derive(Debug)]
pub struct NewFile {
    path: PathBuf,
    new: images::NewFile,
    written: u64,
    /// Metadata of the file being replaced, if any.
    old: Option<Metadata>,
}

impl NewFile {
    /// Starts writing a file that must not exist yet.
    ///
    /// # Errors
    /// Fails if the file exists or its directory is not writable.
    pub fn create(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Err(refuse(path, "this command can't write to standard output")
                .with_remedy("choose a file; for a file named `-`, write ./-"));
        }
        if fs::symlink_metadata(path).is_ok() {
            return Err(refuse(path, "the file already exists").with_remedy("choose another file"));
        }
        Self::begin(path.to_owned(), None)
    }

    /// Starts writing a replacement for an existing file, whose mode and owner are preserved.
    ///
    /// # Errors
    /// Fails if the file does not exist or its directory is not writable.
    pub fn replace(path: &Path) -> Result<Self, Failure> {
        // Resolve symbolic links, so that the target is replaced instead of the link.
        let path = fs::canonicalize(path).map_err(|error| refuse(path, error))?;
        let old = fs::metadata(&path).map_err(|error| refuse(&path, error))?;
        Self::begin(path, Some(old))
    }

    fn begin(path: PathBuf, old: Option<Metadata>) -> Result<Self, Failure> {
        if path.file_name().is_none() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
            return Err(
                refuse(&path, "it is the name of a directory").with_remedy("name a file in that directory")
            );
        }
        let new = images::NewFile::private(&path).map_err(to_io_error);
        let new = new.map_err(|error| match (error.kind(), path.parent()) {
            (io::ErrorKind::NotFound, Some(folder)) => {
                refuse(&path, format!("there is no directory {}", folder.display()))
                    .with_remedy("create the directory first, or choose another file")
            }
            _ => refuse(&path, error).with_remedy("choose a directory that you can write to"),
        })?;
        Ok(Self { path, new, written: 0, old })
    }

    /// Reserves disk space in the new configuration file, so that a full disk is detected before the content is
    /// written.
    ///
    /// # Errors
    /// Fails if the space can't be allocated.
    pub fn reserve_space(self) -> Result<Self, Failure> {
        use std::os::unix::fs::FileExt as _;
        let file = self.new.file();
        let taken = file.write_all_at(&vec![0; RESERVED_BYTES], 0).and_then(|()| file.sync_data());
        taken.map_err(|error| {
            refuse(&self.path, error).with_remedy("free some space, or choose another disk")
        })?;
        Ok(self)
    }

    /// Syncs the written content and gives the file its final name.
    ///
    /// # Errors
    /// Fails on an I/O error; the unfinished file is then removed.
    pub fn finish(self) -> io::Result<()> {
        let file = self.new.file();
        file.set_len(self.written)?;
        let Some(old) = &self.old else { return self.new.finish().map_err(to_io_error) };
        file.set_permissions(fs::Permissions::from_mode(old.mode() & 0o777))?;
        let own = file.metadata()?;
        if (own.uid(), own.gid()) != (old.uid(), old.gid()) {
            fchown(file, Some(old.uid()), Some(old.gid()))?;
        }
        self.new.finish_over().map_err(to_io_error)
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.new.file().write(bytes)?;
        self.written += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.new.file().flush()
    }
}

/// Converts an error of `images::NewFile` to an I/O error.
fn to_io_error(error: ImageError) -> io::Error {
    match error {
        ImageError::Exists => io::ErrorKind::AlreadyExists.into(),
        ImageError::Io(error) => error,
        other => io::Error::other(other),
    }
}

fn refuse(path: &Path, cause: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, "LOCAL_ERROR", path.display().to_string(), cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_file_is_there_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.toml");
        let mut given_up = NewFile::create(&path).unwrap().reserve_space().unwrap();
        given_up.write_all(b"half").unwrap();
        assert!(!path.exists());
        drop(given_up);
        assert!(names(dir.path()).is_empty());

        let mut file = NewFile::create(&path).unwrap().reserve_space().unwrap();
        file.write_all(b"whole").unwrap();
        file.finish().unwrap();
        assert_eq!(names(dir.path()), ["admin.toml"]);
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_place_where_no_file_can_be_is_refused_at_the_beginning() {
        let dir = tempfile::tempdir().unwrap();
        let taken = dir.path().join("taken");
        fs::write(&taken, "mine").unwrap();
        for (path, told) in [
            (taken.clone(), "the file already exists"),
            (dir.path().join("missing/x"), "there is no directory"),
            (dir.path().join("new/"), "it is the name of a directory"),
            (taken.join("x"), "Not a directory"),
            (PathBuf::from("-"), "can't write to standard output"),
        ] {
            let failure = NewFile::create(&path).unwrap_err();
            assert!(failure.cause.contains(told) && !failure.remedy.is_empty(), "{failure}");
        }
        assert_eq!(names(dir.path()), ["taken"]);
    }

    #[test]
    fn a_file_that_somebody_else_has_made_meanwhile_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        let mut file = NewFile::create(&path).unwrap();
        file.write_all(b"ours").unwrap();
        fs::write(&path, "theirs").unwrap();
        assert_eq!(file.finish().unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!((fs::read(&path).unwrap(), names(dir.path())), (b"theirs".to_vec(), vec!["x".to_owned()]));
    }

    #[test]
    fn a_file_in_the_place_of_another_keeps_its_mode_and_the_link_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("real"), dir.path().join("link"));
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let mut file = NewFile::replace(&link).unwrap();
        file.write_all(b"new").unwrap();
        file.finish().unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(
            (fs::read(&path).unwrap(), fs::metadata(&path).unwrap().mode() & 0o777),
            (b"new".to_vec(), 0o640)
        );
    }
}
