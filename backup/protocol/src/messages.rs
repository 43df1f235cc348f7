//! Requests to the backup process, and its events. A `repository` is a path within the target: `pool` or `vms/NAME`.

use crate::manifest::{Description, Owner};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use types::backup::{BackupId, Location, SecretText};

/// Piece numbers, as ascending and disjoint ranges.
pub type Pieces = Vec<Range<u32>>;

/// The first message: the only target that the process uses.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Target {
    pub location: Location,
    pub key: SecretText,
    /// The ID that `target.json` must have; `None` while the target is being added.
    pub id: Option<String>,
    /// This pool. Nothing is written or removed unless `target.json` names it as the owner.
    pub pool: Owner,
    /// Limits the uploads and the reads of whole packs, unless it is 0.
    #[serde(default)]
    pub bytes_per_s_max: u64,
}

/// An operation on the target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Creates the target unless it exists with this key, then does `Probe`.
    Create,
    /// Checks the key and tries every call; on another pool's target only those that read. Yields `Reply::Target`.
    Probe,
    /// Makes this pool the owner, then does `Probe`.
    TakeOver,
    /// Yields `Reply::Repositories`.
    Repositories,
    /// Yields `Reply::Listing`, which is empty if the repository does not exist.
    List { repository: String },
    /// Yields `Reply::Size`.
    Size { repository: String },
    /// Yields `Reply::Manifest`.
    Manifest { repository: String, backup: BackupId },
    /// Creates the repository if necessary, and stores a backup. Yields `Reply::Saved`.
    Save { repository: String, backup: Box<NewBackup> },
    /// Sends a part's stored pieces in order as `Event::Data`, each verified against its hashes.
    Restore {
        repository: String,
        backup: BackupId,
        folder: String,
        #[serde(default)]
        options: ReadOptions,
    },
    /// Sends the number of each of a part's pieces, followed by a digest of its content, as `Event::Data`.
    Digests { repository: String, backup: BackupId, folder: String },
    /// Protects a backup from `Forget`, or ends that protection.
    Pin { repository: String, backup: BackupId, pinned: bool },
    /// Removes backups but not their data. Absent ones are ignored, and a pinned one fails the request.
    Forget { repository: String, backups: Vec<BackupId> },
    /// Frees unused data, provided that all `expected` backups are listed and all listed ones are readable. Packs are
    /// first marked, and removed by a later prune that comes at least `grace_ms` afterwards. Yields `Reply::Pruned`.
    Prune { repository: String, expected: Vec<BackupId>, grace_ms: u64 },
    /// Checks the structure, and reads the packs of `slice` out of `slices`. If this pool owns the target, damaged data
    /// leaves the index. Yields `Reply::Verified`.
    Verify { repository: String, slice: u32, slices: u32 },
    /// Sends an `Event::File` for each entry, followed by `Event::Data` with its content if that was requested.
    Files { repository: String, backup: BackupId, query: FileQuery },
}

/// Size of an item in the reply to `Digests`, which begins with a little-endian `u32`.
pub const DIGEST_BYTES: usize = 20;

/// The options of reading a part.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ReadOptions {
    /// Only these pieces are read.
    pub pieces: Option<Pieces>,
    /// Whether damaged data is reported by `Event::Lost` and reads as zeros, instead of failing the request.
    pub skip_damaged: bool,
}

/// A backup to store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NewBackup {
    pub description: Description,
    /// The settings of the VM or volume, which only the daemon interprets.
    pub settings: serde_json::Value,
    /// One item for each part of the description.
    pub pieces: Vec<PartPieces>,
    /// The backup that `changed` refers to. Whatever it can't provide is read again.
    pub parent: Option<BackupId>,
    /// Whether to read unchanged pieces too, and compare them with the parent.
    pub read_all: bool,
    /// Whether `read_all` leaves the stored packs to the daily verification.
    #[serde(default)]
    pub trusts_packs: bool,
}

/// The pieces of one part of a new backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PartPieces {
    /// The pieces that have data.
    pub written: Pieces,
    /// The pieces that may differ from the parent's folder of the same name; `None` if that is unknown.
    pub changed: Option<Pieces>,
}

/// Selects files in a backup; see `pool.v1.BackupFilesRequest`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileQuery {
    pub path: String,
    pub file_system: String,
    pub get: bool,
    /// The folder of the only disk to read.
    pub disk: Option<String>,
    /// A container's mounts, each as the number of its disk and its path.
    pub mounts: Vec<(u8, String)>,
}

/// A message of the process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Event {
    /// Sent at most a few times a second, and only if the request has advanced, even if the figures are the same.
    Progress {
        done_bytes: u64,
        total_bytes: u64,
    },
    /// Asks for pieces of the part with this index.
    Wanted {
        part: usize,
        pieces: Pieces,
    },
    /// Asks whether the process may remove files.
    MayRemove,
    /// The frame's data belongs at this offset of a part or file.
    Data {
        offset: u64,
    },
    /// These bytes of a part are damaged.
    Lost(Range<u64>),
    File(FileEntry),
    Done(Reply),
    Failed(Failure),
}

/// The daemon's answer to an event.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Answer {
    /// The frame's data is the next wanted piece. From now on, uploads are limited to `bytes_per_s_max` unless it is 0.
    Piece { index: u32, bytes_per_s_max: u64 },
    /// Files may be removed for this long, measured on `CLOCK_BOOTTIME` from before `MayRemove` was sent.
    Permit { valid_ms: u64 },
}

/// The result of a request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Reply {
    Empty,
    Target { id: String, owner: Owner },
    Repositories(Vec<String>),
    Listing(Listing),
    Size { stored_bytes: u64 },
    Manifest { description: Description, settings: serde_json::Value },
    Saved(Saved),
    Pruned { stored_bytes: u64 },
    Verified(Verified),
}

/// The backups of a repository.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Listing {
    /// Highest sequence first.
    pub backups: Vec<Listed>,
    /// Backups whose description can't be read.
    pub unreadable: Vec<BackupId>,
}

/// A stored backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Listed {
    pub id: BackupId,
    pub description: Description,
    pub read_bytes: u64,
    pub added_bytes: u64,
    pub pinned: bool,
}

/// A backup that has been stored completely.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Saved {
    pub backup: Listed,
    /// Size of the whole repository.
    pub stored_bytes: u64,
    /// Number of pieces that differ from the parent although `changed` did not name them.
    pub unlisted_changes: u64,
}

/// The findings of a verification.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Verified {
    /// The backups that can't be restored completely, including those whose damage was found earlier.
    pub damaged: Vec<BackupId>,
    /// A sentence on the damage; empty if there is none.
    pub problem: String,
    pub stored_bytes: u64,
}

/// An entry of a guest's file system; see `pool.v1.BackupFile`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    pub path: String,
    pub file_type: FileType,
    pub size_bytes: u64,
    pub detail: String,
    pub problem: String,
    pub mode: u32,
}

/// The type of a [`FileEntry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileType {
    File,
    Directory,
    Symlink,
    Other,
    FileSystem,
}

/// A failed request, in words for the operator.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Failure {
    pub kind: FailureKind,
    pub cause: String,
    pub remedy: String,
}

/// The class of a [`Failure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The target is away, full or unreliable, so a later attempt may succeed.
    Unavailable,
    /// Another pool owns the target.
    NotOwner,
    /// The backup or file does not exist.
    NotFound,
    /// Stored data is missing or corrupt.
    Damaged,
    /// The key, the location or the request is not acceptable.
    Refused,
}
