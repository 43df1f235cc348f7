//! Access to the directory that contains an image. Readers never open paths themselves, so that a sandboxed process can
//! supply file descriptors instead.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// The directory that contains an image.
pub trait Folder {
    /// Opens a regular file below this directory, by a name from a descriptor or an image.
    ///
    /// # Errors
    /// Fails if the file can't be read, and with `InvalidInput` if the name or a symbolic link leads elsewhere.
    fn open_within(&self, name: &str) -> io::Result<File>;

    /// Creates an unnamed scratch file and returns it with the directory whose space it uses.
    ///
    /// # Errors
    /// Fails if the file can't be created.
    fn scratch(&self) -> io::Result<(File, PathBuf)>;
}

/// A directory that this process can access by path.
pub struct LocalFolder(PathBuf);

impl LocalFolder {
    #[must_use]
    pub fn at(directory: &Path) -> Self {
        Self(directory.to_owned())
    }

    /// Returns the parent directory of `file`.
    #[must_use]
    pub fn of(file: &Path) -> Self {
        let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
        Self(parent.unwrap_or(Path::new(".")).to_owned())
    }
}

impl Folder for LocalFolder {
    fn open_within(&self, name: &str) -> io::Result<File> {
        let path = self.0.join(name).canonicalize()?;
        if !path.starts_with(self.0.canonicalize()?) || !path.is_file() {
            let cause = "it is not a regular file in the directory of the descriptor";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, cause));
        }
        open_image(&path)
    }

    fn scratch(&self) -> io::Result<(File, PathBuf)> {
        // The system's temporary directory may be in RAM, so use the image's directory unless the user has set
        // `TMPDIR`.
        let place = std::env::var_os("TMPDIR").map_or_else(|| self.0.clone(), PathBuf::from);
        let file = tempfile::tempfile_in(&place);
        let named = |error: io::Error| {
            let text =
                format!("a temporary file in {}: {error}; set TMPDIR to another directory", place.display());
            io::Error::new(error.kind(), text)
        };
        file.map_err(named).map(|file| (file, place.clone()))
    }
}

/// Opens a file or block device that may hold an image.
///
/// # Errors
/// Fails if the path can't be read or is neither a regular file nor a block device.
pub fn open_image(path: &Path) -> io::Result<File> {
    // Without `O_NONBLOCK`, opening a FIFO would block until it has a writer.
    let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
    let kind = file.metadata()?.file_type();
    if kind.is_fifo() {
        return Err(io::Error::other("it is a pipe, which can't be read twice; write it into a file first"));
    }
    if !kind.is_file() && !kind.is_block_device() {
        return Err(io::Error::other("it is neither a regular file nor a block device"));
    }
    Ok(file)
}
