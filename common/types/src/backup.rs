//! The address and the secrets of a backup target, and the ID of a backup.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Where a backup target stores its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    /// A directory or mounted share, by its absolute path.
    Folder { path: String },
    /// An S3 bucket, as `https://SERVER/BUCKET[/PREFIX]`.
    S3 { url: String, credentials: S3Credentials },
}

/// Access to an S3 bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Credentials {
    pub access_key_id: String,
    pub secret_access_key: SecretText,
    pub region: String,
    /// Certificates that are trusted in addition to the host's; may be empty.
    pub ca_pem: String,
}

/// A password, which `Debug` hides.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretText(pub String);

/// What a repository holds backups of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupContent {
    Vm,
    Volume,
    Pool,
    Template,
}

/// The first 64 bits of a restic snapshot's ID, which identify a backup within its repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BackupId(pub u64);

/// Returns whether a text has the form of a target's key: 32 bytes in lower-case hexadecimal.
#[must_use]
pub fn is_valid_key(key: &str) -> bool {
    key.len() == 64 && key.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

impl BackupContent {
    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vm => "vm",
            Self::Template => "template",
            Self::Volume => "volume",
            Self::Pool => "pool",
        }
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Folder { path: text } | Self::S3 { url: text, .. }) = self;
        f.write_str(text)
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretText")
    }
}
