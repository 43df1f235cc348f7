//! The protocol between the daemon and `poold-backup`, on a unix socket that is the process's standard input.
//!
//! ```text
//!  daemon ── Target ──▶ process, which then enters its sandbox
//!         ── Request ─▶
//!         ◀─ Event* ───  the daemon answers `Wanted` with a `Piece` for each, and `MayRemove` with `Permit`
//!         ◀─ Done or Failed; the next request may follow
//! ```
//! The process exits when the socket closes. Hosts relay these messages to each other, so changes must be additive.

pub mod frame;
mod manifest;
mod messages;

pub use manifest::*;
pub use messages::*;
pub use types::Sabotage;
pub use types::backup::{BackupContent, BackupId, Location, S3Credentials, SecretText};
