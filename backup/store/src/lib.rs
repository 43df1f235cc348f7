//! Backup targets: folders and S3 buckets as flat stores of files.
//!
//! Invariants:
//! - A file has its final name only when it is complete and durable.
//! - Nothing is written to a folder that has no `target.json`.
//! - A target's contents are untrusted: reads and listings are bounded, and links are not followed.
//! - No error contains a key or a signed URL.

mod error;
mod folder;
mod open;
mod s3;
mod sandbox;
mod store;
mod target;

pub use error::TargetError;
pub use open::{Sandbox, open};
pub use store::{Store, StoredFile};
pub use target::Target;
