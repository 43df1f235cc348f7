//! The encodings of restic's repository format, version 2. Nothing here does I/O.

mod blob;
mod documents;
mod id;
mod key;
pub mod pack;

pub use blob::{Blob, BlobKind, Handle};
pub use documents::{Config, IndexFile, IndexedPack, Node, SnapshotFile, Tree, to_json};
pub use id::Id;
pub use key::Key;
