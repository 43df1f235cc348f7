//! Provenance of an image's checksum.

use serde::{Deserialize, Serialize};

/// How the checksum of an image was authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Proof {
    /// The distributor has signed the checksum with the key that has this fingerprint.
    Signed { fingerprint: String },
    /// The image's checksum is unsigned, but was fetched from the distributor's server over HTTPS.
    Https,
    /// The checksum is unauthenticated: neither signed nor received over https.
    Unproved,
}

impl std::fmt::Display for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Signed { fingerprint } => write!(f, "checksum signed with the key {fingerprint}"),
            Self::Https => f.write_str("checksum received by https; no signature was checked"),
            Self::Unproved => {
                f.write_str("checksum neither signed nor sent by https: only the mirror vouches for it")
            }
        }
    }
}
