//! A repository on a target. All access to its files goes through this module.

mod index;
mod inventory;
mod keys;
mod packer;
pub mod repair;

pub use index::{Index, Pack};
pub use inventory::{FileKind, Inventory};
pub use packer::Packer;

use crate::daemon::Daemon;
use crate::error::{Error, Result, unless_damaged};
use crate::format::{Id, Key};
use backup_protocol::SecretText;
use backup_store::Target;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
use std::{io, ops::Range, sync::Arc};

/// A read or write that yields wrong data is repeated once, since the fault may have been in transit.
const ATTEMPTS: usize = 2;
/// A pack is read back in ranges of this size, so that it is not in memory twice.
const COMPARE_BYTES: usize = 4608 << 10;
const NAME_BYTES_MAX: usize = 255;
/// The file with the [`Marks`], which restic ignores.
const MARKS_FILE: &str = "unused";

/// The packs that pruning has found unused, each with the Unix time of that finding in milliseconds.
pub type Marks = BTreeMap<Id, u64>;

/// A repository, which need not exist yet. The names of files are relative to its folder.
#[derive(Clone)]
pub struct Repository {
    pub daemon: Arc<Daemon>,
    pub target: Arc<Target>,
    pub key: Key,
    password: SecretText,
    path: String,
}

/// Returns the paths of a target's repositories.
pub fn list(target: &Target) -> Result<Vec<String>> {
    let folders = |path| target.store().folders(path).map_err(Error::Store);
    let mut paths: Vec<_> =
        folders("vms")?.iter().filter(|name| is_name(name)).map(|name| format!("vms/{name}")).collect();
    if !folders("pool")?.is_empty() {
        paths.push("pool".into());
    }
    paths.sort();
    Ok(paths)
}

/// Returns the Unix time for a new mark.
pub fn now_ms() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// Returns whether a text is safe as one component of a path.
pub fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && !text.starts_with('.')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

impl Repository {
    pub fn open(
        target: Arc<Target>,
        daemon: Arc<Daemon>,
        path: String,
        password: &SecretText,
    ) -> Result<Self> {
        if path != "pool" && !path.strip_prefix("vms/").is_some_and(is_name) {
            return Err(Error::invalid(format!("{path:?} is not the path of a repository")));
        }
        let key = Key::derive(password, &path);
        let mut repository = Self { daemon, target, key, password: password.clone(), path };
        // The stored key differs from the derived one if the folder has been renamed.
        if let Some(key) = repository.stored_key()? {
            repository.key = key;
        }
        Ok(repository)
    }

    /// Returns a file's path from the target's root.
    pub fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    /// Lists all files.
    pub fn inventory(&self) -> Result<Inventory> {
        self.list_path(&self.path)
    }

    /// Lists the files of one folder.
    pub fn list(&self, folder: &str) -> Result<Inventory> {
        self.list_path(&self.path(folder))
    }

    /// Lists the files of one kind, ordered by ID.
    pub fn ids(&self, kind: FileKind) -> Result<Vec<Id>> {
        Ok(self.list(kind.folder())?.ids(kind))
    }

    fn list_path(&self, path: &str) -> Result<Inventory> {
        let files = self.target.store().list(path).map_err(Error::Store)?;
        self.daemon.advance(0)?;
        Ok(Inventory::new(&self.path(""), files))
    }

    /// Reads a file or a range. It counts as damaged if it is absent, too short or corrupt, or if `decode` rejects it.
    pub fn read<T>(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        mut decode: impl FnMut(Bytes) -> Option<T>,
    ) -> Result<T> {
        let path = self.path(name);
        for _ in 0..ATTEMPTS {
            let data = match self.target.store().read(&path, range.clone()) {
                Ok(data) => Some(data),
                Err(error) if matches!(error.kind(), NotFound | UnexpectedEof) => None,
                Err(error) if self.is_fault_of_file(&error) => {
                    eprintln!("{error}");
                    None
                }
                Err(error) => return Err(Error::Store(error)),
            };
            self.daemon.advance(0)?;
            if let Some(decoded) = data.and_then(&mut decode) {
                return Ok(decoded);
            }
        }
        Err(Error::damaged(path))
    }

    /// A disk that has been disconnected fails every read, so other files must remain readable.
    fn is_fault_of_file(&self, error: &io::Error) -> bool {
        (error.kind() == InvalidData || backup_protocol::Sabotage::UnknownIsAbsent.is_on())
            && self.target.check_readable().is_ok()
    }

    /// Returns whether a small file exists, without relying on a listing.
    pub fn exists(&self, name: &str) -> Result<bool> {
        match self.target.store().read(&self.path(name), None) {
            Err(error) if error.kind() == NotFound => Ok(false),
            other => other.map(|_| true).map_err(Error::Store),
        }
    }

    pub fn read_document<T: DeserializeOwned>(&self, kind: FileKind, id: Id) -> Result<T> {
        self.read(&kind.name(id), None, |data| self.key.open_document(&data).filter(|_| Id::of(&data) == id))
    }

    /// Writes a file, and reads it back.
    pub fn write(&self, name: &str, data: impl Into<Bytes>) -> Result<()> {
        let (path, data) = (self.path(name), data.into());
        for _ in 0..ATTEMPTS {
            self.target.check_owned()?;
            self.target.store().write(&path, data.clone()).map_err(Error::Store)?;
            if unless_damaged(self.compare(name, &data))?.is_some() {
                return Ok(());
            }
            eprintln!("{path} differs from what was written");
        }
        Err(Error::NotStored { path })
    }

    fn compare(&self, name: &str, data: &[u8]) -> Result<()> {
        (0..).step_by(COMPARE_BYTES).zip(data.chunks(COMPARE_BYTES)).try_for_each(|(start, expected)| {
            let range = (data.len() > COMPARE_BYTES).then_some(start..start + expected.len() as u64);
            self.read(name, range, |stored| (stored == expected).then_some(()))
        })
    }

    /// Writes a file that is named after its hash.
    pub fn add(&self, kind: FileKind, data: impl Into<Bytes>) -> Result<Id> {
        let data = data.into();
        let id = Id::of(&data);
        self.write(&kind.name(id), data).map(|()| id)
    }

    pub fn remove(&self, name: &str) -> Result<()> {
        self.target.check_owned()?;
        self.daemon.check_permit()?;
        self.target.store().remove(&self.path(name)).map_err(Error::Store)?;
        self.daemon.advance(0)
    }

    /// Reads the marks. Losing them only delays the removal of packs.
    pub fn marks(&self) -> Result<Marks> {
        Ok(unless_damaged(self.read(MARKS_FILE, None, |data| self.key.open_document(&data)))?
            .unwrap_or_default())
    }

    /// Keeps new backups from referring to these packs. Pruning still keeps a marked pack that a backup needs.
    pub fn avoid_packs(&self, packs: &[Id]) -> Result<()> {
        let mut marks: Marks = packs.iter().map(|id| (*id, now_ms())).collect();
        marks.extend(self.marks()?);
        self.write_marks(&marks)
    }

    pub fn write_marks(&self, marks: &Marks) -> Result<()> {
        if marks.is_empty() {
            self.remove(MARKS_FILE)
        } else {
            self.write(MARKS_FILE, self.key.seal_document(marks))
        }
    }
}
