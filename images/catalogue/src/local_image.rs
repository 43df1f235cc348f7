//! A downloaded image in a directory, with a metadata file beside it. Both can be copied to a pool without internet
//! access.

use crate::checksums::Checksum;
use crate::proof::Proof;
use ring::digest::Context;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// Size of the read buffer for hashing.
const BUFFER_BYTES: usize = 1 << 20;

/// Maximum size of an image's metadata file.
const NOTE_BYTES_MAX: u64 = 64 << 10;

/// Failure to open or verify a local image.
#[derive(Debug, thiserror::Error)]
pub enum LocalImageError {
    /// The image directory has no metadata file for the requested operating system.
    #[error("{} does not exist: download it with `poolctl template fetch {name} --to {}`", .note.display(), .note.parent().unwrap_or(Path::new(".")).display())]
    Missing { name: String, note: PathBuf },
    /// The metadata file is invalid.
    #[error("{} can't be read: {problem}; fetch the image again", .note.display())]
    Note { note: PathBuf, problem: String },
    /// The image does not match the checksum in its metadata.
    #[error("{} has the checksum {found}, but should have {wanted}: it was modified or only partly copied; fetch it again", .file.display())]
    Changed { file: PathBuf, found: Checksum, wanted: Checksum },
    /// The image or its metadata file can't be read.
    #[error("{} can't be read: {source}", .file.display())]
    Io {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// A downloaded image file and its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalImage {
    /// The system's name in the catalogue.
    pub name: String,
    /// Human-readable name of the image's operating system.
    pub title: String,
    /// Name of the login user in guests that boot this image.
    pub user: Option<String>,
    /// Path of the image file.
    pub path: PathBuf,
    /// The image's checksum, as published by its distributor.
    pub checksum: Checksum,
    /// URL from which the image was downloaded.
    pub source: String,
    /// How the image's checksum was authenticated.
    pub proof: Proof,
}

#[derive(Serialize, Deserialize)]
struct Note {
    title: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    file: String,
    checksum: String,
    source: String,
    proof: Proof,
}

pub(crate) fn note(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.toml"))
}

impl LocalImage {
    /// Finds an image by its system's name and verifies its checksum.
    ///
    /// # Errors
    /// Fails if the image is missing, unreadable or corrupt.
    pub fn open(folder: &Path, name: &str) -> Result<Self, LocalImageError> {
        Self::read(folder, name)?.checked()
    }

    /// Verifies the image file against its checksum.
    pub(crate) fn checked(self) -> Result<Self, LocalImageError> {
        let failed = |source| LocalImageError::Io { file: self.path.clone(), source };
        let mut hash = Context::new(self.checksum.algorithm());
        hash_into(&mut File::open(&self.path).map_err(failed)?, &mut hash).map_err(failed)?;
        let found = Checksum::of(hash.finish());
        if found != self.checksum {
            return Err(LocalImageError::Changed { file: self.path, found, wanted: self.checksum });
        }
        Ok(self)
    }

    /// Reads an image's metadata file without verifying the image.
    pub(crate) fn read(folder: &Path, name: &str) -> Result<Self, LocalImageError> {
        let at = note(folder, name);
        let file = match File::open(&at) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(LocalImageError::Missing { name: name.to_owned(), note: at });
            }
            Err(source) => return Err(LocalImageError::Io { file: at, source }),
        };
        let mut text = String::new();
        let read = file.take(NOTE_BYTES_MAX).read_to_string(&mut text);
        read.map_err(|source| LocalImageError::Io { file: at.clone(), source })?;
        let damaged = |problem: String| LocalImageError::Note { note: at.clone(), problem };
        let note: Note = toml::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| damaged(error.to_string()))?;
        // The metadata file is untrusted, so reject an image file name that could point outside the image directory.
        if note.file.contains('/') || note.file.starts_with('.') || note.file.is_empty() {
            return Err(damaged(format!("{:?} is not a file in this directory", note.file)));
        }
        let checksum = Checksum::parse(&note.checksum);
        let checksum = checksum.ok_or_else(|| damaged("it has no SHA-256 or SHA-512 checksum".to_owned()))?;
        let path = folder.join(&note.file);
        let Note { title, user, source, proof, .. } = note;
        Ok(Self { name: name.to_owned(), title, user, path, checksum, source, proof })
    }

    /// Writes the metadata file atomically.
    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        let file = self.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let note = Note {
            title: self.title.clone(),
            user: self.user.clone(),
            file,
            checksum: self.checksum.to_string(),
            source: self.source.clone(),
            proof: self.proof.clone(),
        };
        let text = toml::to_string(&note).map_err(io::Error::other)?;
        let mut draft = tempfile::NamedTempFile::new_in(folder)?;
        io::Write::write_all(&mut draft, text.as_bytes())?;
        draft.as_file().sync_all()?;
        // Make the metadata world-readable, like the image beside it.
        std::fs::set_permissions(draft.path(), std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
        draft.persist(crate::local_image::note(folder, &self.name)).map_err(|error| error.error)?;
        Ok(())
    }
}

/// Feeds the rest of a file into a hash and returns the number of bytes read.
pub(crate) fn hash_into(file: &mut File, context: &mut Context) -> io::Result<u64> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut len = 0;
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(len),
            Ok(read) => {
                context.update(&buffer[..read]);
                len += read as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
