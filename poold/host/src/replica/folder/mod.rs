//! The directory of an additional disk: verifies its owner, and that it is still the same disk.
//!
//! ```text
//!  `disk add` ─▶ prepare: an empty directory on a disk of its own gets a label ─▶ the pool state lists the disk
//!  each start ─▶ claim:   the label must match this pool, host and store, and the last disk used ─▶ the store is opened
//! ```
//! The label is stored beside the data. The disk's start count is also recorded in the host's data directory, so that
//! an older copy of the disk is detected.
//!
//! Invariants: only an operator's command creates a label, never a daemon start, so an unmounted mount point stays
//! empty. No store is served from a directory without the right label.

use poold_core::identity::write_private;
use poold_core::record::lines;
use proto::{HostId, StoreId};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// File name of the disk label in the store's directory.
const LABEL: &str = "disk";

/// First line of the label file that identifies a store's disk; it includes the format version.
const LABEL_VERSION: &str = "pool-disk 1";

/// Upper bound on the size of a label file.
const LABEL_BYTES_MAX: u64 = 4096;

/// First line of a disk's start counter file, with the format version.
const RECORD_VERSION: &str = "pool-disk-starts 1";

/// Subdirectory of the data directory that holds each disk's start counter file.
const RECORDS: &str = "disks";

/// Name of the directory that `mkfs` creates in the root of an otherwise empty file system.
const LOST_AND_FOUND: &str = "lost+found";

/// Names of the files and subdirectories in a store's directory, apart from [`HOUSEKEEPING_FILES`]. The disk label is
/// not listed, because it is deleted last.
const STORE_ENTRIES: [&str; 7] =
    ["segments", "promises", "checkpoints", "superblock", "cert.pem", "key.pem", "lock"];

/// Files that a running store may write again after its directory was emptied, until the daemon notices that. They only
/// describe data, so they mean nothing without it.
const HOUSEKEEPING_FILES: [&str; 2] = ["labels", "unclaimed"];

/// The reason why a directory can't be served or used for a disk.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// The directory does not exist (or, when preparing a disk, its parent doesn't).
    #[error("there is no directory {path}")]
    Missing { path: PathBuf },
    /// The directory shares a file system with the root, the data directory or another store.
    #[error("no disk is mounted at {path}: it is on the same file system as {other}")]
    NotMounted { path: PathBuf, other: PathBuf },
    /// The path is a device node or lies in the `/dev` file system.
    #[error("{path} is a device path, not a directory on a mounted disk")]
    Device { path: PathBuf },
    /// The directory's file system is in memory and does not survive a reboot.
    #[error("{path} is in memory ({kind}), so its replicas would be lost at the next reboot")]
    Volatile { path: PathBuf, kind: &'static str },
    /// A disk is mounted, but holds no store.
    #[error("the disk at {path} is empty")]
    Empty { path: PathBuf },
    /// The disk's directory holds files that don't belong to a block store.
    #[error("{path} holds `{example}`")]
    NotEmpty { path: PathBuf, example: String },
    /// The disk has too little free space for a block store.
    #[error("the disk at {path} has {} MiB free, {} MiB are needed", free >> 20, needed >> 20)]
    TooSmall { path: PathBuf, free: u64, needed: u64 },
    /// The disk's label names another pool, host or store.
    #[error("the disk at {path} is another one: it belongs to {owner}")]
    Another { path: PathBuf, owner: String },
    /// The disk at `path` is a former disk of this store, which has since been replaced.
    #[error("the disk at {path} was used here earlier, but has since been replaced")]
    Earlier { path: PathBuf },
    /// Another disk is now mounted in place of the removed one.
    #[error("another disk was mounted at {path} meanwhile")]
    Exchanged { path: PathBuf },
    /// The disk is a stale copy: it records fewer starts of its store than the original had.
    #[error("the disk at {path} is an older copy: it was started {found} times, the original {known} times")]
    OlderCopy { path: PathBuf, found: u64, known: u64 },
    /// The disk can't be replaced, because it is in use and healthy.
    #[error("the disk at {path} is in use and works")]
    InUse { path: PathBuf },
    /// The disk label or the start record is corrupt.
    #[error("{path} is damaged")]
    Damaged { path: PathBuf },
    /// A file system error.
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl FolderError {
    /// Returns the stable reason code for a refused command.
    pub fn reason(&self) -> &'static str {
        if let Self::Volatile { .. } = self { "DISK_IN_MEMORY" } else { "DISK_NOT_USABLE" }
    }

    /// Returns the remedy to show when this error makes an operator's command fail. Nothing retries such a command, so
    /// the operator must repeat it.
    pub fn remedy_of_command(&self) -> String {
        match self {
            Self::Missing { .. } | Self::NotMounted { .. } => {
                "mount the disk there, and run the command again".to_owned()
            }
            Self::Io { .. } => "check that the disk is writable; the kernel log may have details".to_owned(),
            _ => self.remedy(),
        }
    }

    /// Returns the operator's remedy for a disk that the daemon keeps trying to open.
    pub fn remedy(&self) -> String {
        match self {
            Self::Missing { .. } | Self::NotMounted { .. } => "mount the disk there; it is then used automatically",
            Self::Empty { .. } | Self::Earlier { .. } => {
                "mount the right disk, or use this one in its place: `poolctl disk replace`"
            }
            Self::NotEmpty { .. } => "mount the right disk, or use an empty directory",
            Self::TooSmall { .. } => "use a larger disk",
            Self::Device { .. } => "create a file system on the device, mount it, and name the mount point, such as /mnt/ssd2",
            Self::Volatile { .. } => "mount a disk there; for a test, `--allow-volatile` accepts memory",
            Self::Exchanged { .. } => "nothing on it was changed; empty the disk that was removed before you use it again",
            Self::Another { .. } => "mount the right disk, or empty this one if its data is no longer needed",
            Self::OlderCopy { .. } => {
                "mount the disk itself, or empty this one and use it in its place: `poolctl disk replace`"
            }
            Self::InUse { .. } => "nothing needs to be replaced; to take it out run `poolctl disk remove`",
            Self::Damaged { .. } | Self::Io { .. } => {
                "check the kernel log; if the disk is broken, mount an empty one in its place and run `poolctl disk replace`"
            }
        }
        .to_owned()
    }
}

/// The pool and host that a disk belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub pool: String,
    pub host: HostId,
}

/// The contents of a disk's label file.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Label {
    owner: Owner,
    /// The store's id, or `None` if `disk add` has prepared the disk but the pool has not assigned an id yet.
    store: Option<StoreId>,
    /// Unique id of the disk, generated with the label.
    disk: String,
    /// Number of times that the disk's store was started.
    starts: u64,
    /// Whether the daemon created the disk's directory, and so deletes it when the disk is removed. Older releases
    /// ignore this field and drop it when they rewrite the label.
    owns_folder: bool,
}

/// The directory of one of this host's additional disks.
#[derive(Debug, Clone)]
pub struct DiskFolder {
    path: PathBuf,
    data_dir: PathBuf,
    /// Directories of the host's other disks.
    others: Vec<PathBuf>,
    /// Minimum free space of a new disk, in bytes.
    free_min: u64,
}

/// Device and inode of a directory. They change when the disk is unmounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DirectoryId {
    device: u64,
    inode: u64,
}

impl DiskFolder {
    /// Creates a handle for the disk directory `path` of the host whose data directory is `data_dir`.
    pub fn new(path: &Path, data_dir: &Path) -> Self {
        Self { path: path.to_owned(), data_dir: data_dir.to_owned(), others: Vec::new(), free_min: 0 }
    }

    /// Sets the directories of the host's other disks, so that a shared disk is detected. Two stores on one disk would
    /// fail together and count its space twice.
    pub fn beside(self, others: Vec<PathBuf>) -> Self {
        Self { others, ..self }
    }

    /// Sets the free space that a new disk must have. A disk with less would be assigned replicas but couldn't hold
    /// their data.
    pub fn with_free(self, free_min: u64) -> Self {
        Self { free_min, ..self }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Prepares an empty directory for a block store of `owner`, at an operator's request. `store` is the store whose
    /// disk is being replaced, or `None` for a new disk. `name` looks up a store's name in the pool; a disk holding a
    /// store that the pool no longer knows is reused as it is.
    ///
    /// # Errors
    /// Fails if the directory is unsuitable for a store or holds other data.
    pub fn prepare(
        &self,
        owner: &Owner,
        store: Option<StoreId>,
        name: impl Fn(StoreId) -> Option<String>,
    ) -> Result<(), FolderError> {
        if self.path.starts_with(&self.data_dir) {
            let (path, other) = (self.path.clone(), self.data_dir.clone());
            return Err(FolderError::NotMounted { path, other });
        }
        let is_new = self.make()?;
        let prepared = self.mark(owner, (store, is_new), name);
        if is_new && prepared.is_err() {
            // Remove the directory that was just created, so that a mistyped path leaves nothing behind.
            fs::remove_dir(&self.path).ok();
        }
        prepared
    }

    /// Writes the label file that marks an existing directory as a disk of this pool.
    fn mark(
        &self,
        owner: &Owner,
        (store, owns_folder): (Option<StoreId>, bool),
        name: impl Fn(StoreId) -> Option<String>,
    ) -> Result<(), FolderError> {
        if let Some(other) = self.shared_with()? {
            return Err(FolderError::NotMounted { path: self.path.clone(), other });
        }
        let label = match self.label()? {
            None => {
                let leftovers = if store.is_some() { &HOUSEKEEPING_FILES[..] } else { &[] };
                self.check_empty(leftovers)?;
                self.check_free()?;
                self.remove_entries(leftovers)?;
                let disk = new_disk().map_err(|source| self.io(source))?;
                Label { owner: owner.clone(), store, disk, starts: 0, owns_folder }
            }
            Some(label) => {
                let is_known = label.store.filter(|found| Some(*found) != store).and_then(name);
                if label.owner.pool != owner.pool || is_known.is_some() {
                    let owner =
                        is_known.map_or_else(|| "another pool".to_owned(), |name| format!("disk {name}"));
                    return Err(FolderError::Another { path: self.path.clone(), owner });
                }
                Label { owner: owner.clone(), store, ..label }
            }
        };
        if let Some(store) = store {
            let mut record = Record::read(&self.data_dir, store)?;
            self.check_age(&label, &record)?;
            record.last = Some(label.disk.clone());
            record.write(&self.data_dir, store)?;
        }
        self.write(&label)
    }

    /// Checks that the store's disk is mounted here, and increments its start count. `name` returns the display name of
    /// a store.
    ///
    /// # Errors
    /// Fails if the disk is missing or is not the expected one.
    pub fn claim(
        &self,
        owner: &Owner,
        store: StoreId,
        name: impl Fn(StoreId) -> Option<String>,
    ) -> Result<DirectoryId, FolderError> {
        let place = self.directory_id()?;
        let Some(label) = self.label()? else {
            return Err(match self.shared_with()? {
                Some(other) => FolderError::NotMounted { path: self.path.clone(), other },
                None => {
                    let empty = || FolderError::Empty { path: self.path.clone() };
                    self.check_empty(&HOUSEKEEPING_FILES).err().unwrap_or_else(empty)
                }
            });
        };
        let another = |owner: String| FolderError::Another { path: self.path.clone(), owner };
        if label.owner.pool != owner.pool {
            return Err(another("another pool".to_owned()));
        }
        match label.store {
            Some(found) if found != store => {
                return Err(another(name(found).map_or_else(
                    || format!("{found} of {}, which is no longer part of the pool", label.owner.host),
                    |name| format!("disk {name}"),
                )));
            }
            _ if label.owner.host != owner.host => {
                return Err(another(format!("another host, {}", label.owner.host)));
            }
            _ => {}
        }
        let mut record = Record::read(&self.data_dir, store)?;
        if record.last.as_ref().is_some_and(|last| *last != label.disk) && label.store.is_some() {
            return Err(FolderError::Earlier { path: self.path.clone() });
        }
        self.check_age(&label, &record)?;
        // Increment the start count in the disk's label before the one in the data directory's record. After a crash,
        // the label may then be one ahead of the record, but never behind it.
        let label = Label { store: Some(store), starts: label.starts + 1, ..label };
        self.write(&label)?;
        record.last = Some(label.disk.clone());
        record.starts.insert(label.disk, label.starts);
        record.write(&self.data_dir, store)?;
        Ok(place)
    }

    /// Returns the identity of the directory that the path currently leads to.
    ///
    /// # Errors
    /// Fails if the directory is missing or inaccessible.
    pub fn directory_id(&self) -> Result<DirectoryId, FolderError> {
        match fs::metadata(&self.path) {
            Ok(found) => Ok(DirectoryId { device: found.dev(), inode: found.ino() }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(FolderError::Missing { path: self.path.clone() })
            }
            Err(source) => Err(self.io(source)),
        }
    }

    /// Returns whether the directory still has a disk label.
    ///
    /// # Errors
    /// Fails if the label is unreadable or corrupt.
    pub fn is_labelled(&self) -> Result<bool, FolderError> {
        self.label().map(|label| label.is_some())
    }

    /// Deletes the files of an empty store, so that its disk can be reused. `place` identifies the directory from which
    /// it was served.
    ///
    /// # Errors
    /// Fails if another disk is mounted there now, or on a file system error.
    pub fn clear(&self, store: StoreId, place: DirectoryId) -> Result<(), FolderError> {
        if self.directory_id()? != place {
            return Err(FolderError::Exchanged { path: self.path.clone() });
        }
        let owns_folder = self.label().is_ok_and(|label| label.is_some_and(|label| label.owns_folder));
        self.remove_entries(&STORE_ENTRIES)?;
        self.remove_entries(&HOUSEKEEPING_FILES)?;
        self.remove_entries(&[LABEL])?;
        if owns_folder {
            // Remove the disk's directory if it is empty. Ignore a failure: the directory must stay if it holds other
            // files.
            fs::remove_dir(&self.path).ok();
        }
        match fs::remove_file(Record::path(&self.data_dir, store)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.io(error)),
            _ => Ok(()),
        }
    }

    /// Deletes these entries and their temporary files.
    fn remove_entries(&self, names: &[&str]) -> Result<(), FolderError> {
        for path in names.iter().flat_map(|name| self.paths_of(name)) {
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            match removed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(self.io(error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the paths of an entry's temporary file, which a crash can leave behind, and of the entry itself.
    fn paths_of(&self, name: &str) -> [PathBuf; 2] {
        let path = self.path.join(name);
        [path.with_extension("tmp"), path]
    }

    fn io(&self, source: io::Error) -> FolderError {
        FolderError::Io { path: self.path.clone(), source }
    }

    /// Creates the disk's directory, and returns whether it was missing. Doesn't create its parents, since a missing
    /// parent means a missing mount point.
    fn make(&self) -> Result<bool, FolderError> {
        match fs::DirBuilder::new().mode(0o700).create(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(FolderError::Missing { path: self.path.clone() })
            }
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(self.io(error)),
            made => Ok(made.is_ok()),
        }
    }

    /// Returns a directory that shares this disk directory's file system, from among `/`, the data directory and the
    /// other stores. A match means that no separate disk is mounted here.
    fn shared_with(&self) -> Result<Option<PathBuf>, FolderError> {
        let device = self.directory_id()?.device;
        let mut others = [self.data_dir.clone(), PathBuf::from("/")].into_iter().chain(self.others.clone());
        let shares = |other: &PathBuf| fs::metadata(other).is_ok_and(|other| other.dev() == device);
        Ok(others.find(shares))
    }

    /// Fails if the directory holds anything but a partial label, the regular files in `ignored` and their temporary
    /// files.
    fn check_empty(&self, ignored: &[&str]) -> Result<(), FolderError> {
        let [temporary_label, _] = self.paths_of(LABEL);
        for entry in fs::read_dir(&self.path).map_err(|source| self.io(source))? {
            let entry = entry.map_err(|source| self.io(source))?;
            let (path, example) = (entry.path(), entry.file_name());
            let is_ignored = entry.file_type().is_ok_and(|kind| kind.is_file())
                && (ignored.iter().any(|name| self.paths_of(name).contains(&path))
                    || (path == temporary_label && is_partial_label(&path)));
            if example != LOST_AND_FOUND && !is_ignored {
                let example = example.to_string_lossy().into_owned();
                return Err(FolderError::NotEmpty { path: self.path.clone(), example });
            }
        }
        Ok(())
    }

    fn check_free(&self) -> Result<(), FolderError> {
        let space = nix::sys::statvfs::statvfs(&self.path).map_err(|errno| self.io(errno.into()))?;
        let (free, needed) = (space.blocks_available() * space.fragment_size(), self.free_min);
        if free < needed {
            return Err(FolderError::TooSmall { path: self.path.clone(), free, needed });
        }
        Ok(())
    }

    /// Fails if the disk is an outdated copy: its label has a known disk id, but a lower start count than this host has
    /// recorded for that id.
    fn check_age(&self, label: &Label, record: &Record) -> Result<(), FolderError> {
        match record.starts.get(&label.disk) {
            Some(known) if label.starts < *known => {
                Err(FolderError::OlderCopy { path: self.path.clone(), found: label.starts, known: *known })
            }
            _ => Ok(()),
        }
    }

    fn label(&self) -> Result<Option<Label>, FolderError> {
        let path = self.path.join(LABEL);
        match fs::read_to_string(&path) {
            Ok(text) => Label::parse(&text).map(Some).ok_or(FolderError::Damaged { path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(FolderError::Io { path, source }),
        }
    }

    fn write(&self, label: &Label) -> Result<(), FolderError> {
        let path = self.path.join(LABEL);
        let write = || write_private(&path, label.text().as_bytes());
        let written = storage::log::disk::write_beside_store(self.path(), write);
        written.map_err(|source| FolderError::Io { path, source })
    }
}

/// Returns whether a file is the result of an interrupted write of a label: its beginning, or zeros after a power cut.
fn is_partial_label(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.len() <= LABEL_BYTES_MAX)
        && fs::read(path).is_ok_and(|bytes| {
            bytes.iter().zip(LABEL_VERSION.as_bytes()).all(|(found, expected)| found == expected)
                || bytes.iter().all(|byte| *byte == 0)
        })
}

/// Generates a unique disk id.
fn new_disk() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned())
}

impl Label {
    fn text(&self) -> String {
        let Self { owner: Owner { pool, host }, store, disk, starts, owns_folder } = self;
        let folder = if *owns_folder { "folder created\n" } else { "" };
        let store = store.map(|store| format!("store {}\n", store.0)).unwrap_or_default();
        format!(
            "{LABEL_VERSION}\npool {pool}\nhost {}\n{store}disk {disk}\nstarts {starts}\n{folder}end\n",
            host.0
        )
    }

    /// Parses a label. Returns `None` if it is corrupt or of a newer version.
    fn parse(text: &str) -> Option<Self> {
        let words = words_of(text, LABEL_VERSION)?;
        let word = |name: &str| words.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
        let store = word("store").map(str::parse).transpose().ok()?.map(StoreId);
        let owner = Owner { pool: word("pool")?.to_owned(), host: HostId(word("host")?.parse().ok()?) };
        let (disk, starts) = (word("disk")?.to_owned(), word("starts")?.parse().ok()?);
        Some(Self { owner, store, disk, starts, owns_folder: word("folder") == Some("created") })
    }
}

/// Splits the lines between the version line and the end marker into key-value pairs.
fn words_of<'a>(text: &'a str, version: &str) -> Option<Vec<(&'a str, &'a str)>> {
    lines(text, version)?.map(|line| line.split_once(' ')).collect()
}

/// Record of every disk that has backed a store, with the number of times that the store was started on each. It is
/// kept in the host's data directory.
#[derive(Debug, Default, PartialEq, Eq)]
struct Record {
    /// ID of the disk on which the store was last started.
    last: Option<String>,
    /// Number of times that the store was started on each disk, by disk id.
    starts: BTreeMap<String, u64>,
}

impl Record {
    fn path(data_dir: &Path, store: StoreId) -> PathBuf {
        data_dir.join(RECORDS).join(store.0.to_string())
    }

    /// Reads a store's record of disks and start counts. A missing record means that the data directory is newer than
    /// the store's disk; the default record then accepts any disk.
    fn read(data_dir: &Path, store: StoreId) -> Result<Self, FolderError> {
        let path = Self::path(data_dir, store);
        match fs::read_to_string(&path) {
            Ok(text) => Self::parse(&text).ok_or(FolderError::Damaged { path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(source) => Err(FolderError::Io { path, source }),
        }
    }

    fn write(&self, data_dir: &Path, store: StoreId) -> Result<(), FolderError> {
        let path = Self::path(data_dir, store);
        let written = fs::create_dir_all(data_dir.join(RECORDS))
            .and_then(|()| write_private(&path, self.text().as_bytes()));
        written.map_err(|source| FolderError::Io { path, source })
    }

    fn text(&self) -> String {
        let mut text = format!("{RECORD_VERSION}\n");
        // Ignore the results, since writing to a `String` can't fail.
        for (disk, starts) in &self.starts {
            let _ = writeln!(text, "{disk} {starts}");
        }
        if let Some(last) = &self.last {
            let _ = writeln!(text, "last {last}");
        }
        text + "end\n"
    }

    fn parse(text: &str) -> Option<Self> {
        let mut record = Self::default();
        for (key, value) in words_of(text, RECORD_VERSION)? {
            match key {
                "last" => record.last = Some(value.to_owned()),
                disk => _ = record.starts.insert(disk.to_owned(), value.parse().ok()?),
            }
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests;
