//! Blobs, the units of deduplication, compression and encryption.

use super::id::Id;
use serde::{Deserialize, Serialize};
use std::{num::NonZeroU32, ops::Range};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlobKind {
    Data = 0,
    Tree = 1,
}

/// Identifies a blob. A tree and a chunk of data with the same content are different blobs.
pub type Handle = (BlobKind, Id);

/// A blob's place in a pack, in bytes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Blob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobKind,
    pub offset: u32,
    pub length: u32,
    /// `None` if the blob is not compressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<NonZeroU32>,
}

impl Blob {
    pub fn handle(&self) -> Handle {
        (self.kind, self.id)
    }

    pub fn range(&self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.length)
    }
}
