//! Backup targets: folders and S3 buckets as flat stores of files.

mod store;

pub use store::{Store, StoredFile};
