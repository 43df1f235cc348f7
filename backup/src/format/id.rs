//! The names of files and blobs.

use backup_protocol::BackupId;
use ring::digest;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The SHA-256 hash of a file as stored, or of a blob's plain content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Id(#[serde(with = "hex")] pub [u8; 32]);

impl Id {
    pub fn of(data: &[u8]) -> Self {
        Self(digest::digest(&digest::SHA256, data).as_ref().try_into().expect("SHA-256 yields 32 bytes"))
    }

    pub fn parse(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }

    /// Returns the first 64 bits.
    pub fn prefix(self) -> u64 {
        u64::from_be_bytes(self.0.as_chunks().0[0])
    }

    /// Returns the ID of the backup whose snapshot file has this name.
    pub fn backup(self) -> BackupId {
        BackupId(self.prefix())
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}
