//! The backup process, which stores disks in restic repositories.
//!
//! ```text
//!  daemon ◀─▶ session ─▶ requests ─▶ layout ─▶ repository ─▶ backup_store
//!                        save, prune  disks as   files, index,
//!                        and so on    trees      packs; encoded by `format`
//! ```
//! The target is not trusted to keep what it acknowledges, or to list what it has:
//! - Every file is read back after it is written, and every blob is checked against its hash when it is read.
//! - The index files are only a cache of the pack headers, and are compared with the target's listing when loaded.
//! - A snapshot file is written last, when everything that it refers to has been found on the target.
//! - Every write and removal needs ownership of the target, and every removal also the daemon's permit.
//!
//! The pool runs one task on a repository at a time, so restic's lock files are neither written nor respected.
//!
//! The library `rustic_core` is not used because version 0.13 does not recover from damage: a corrupt index file stops
//! both restoring and repairing, a lost pack stops pruning, and new backups keep referring to a corrupt pack. Its pack
//! and index writers are private, so a caller can't make up for that.

mod daemon;
mod error;
mod format;
mod layout;
mod parallel;
mod repository;
mod requests;
mod session;

pub use session::serve;
