//! Settings and users of the login by OpenID Connect.

use super::user::Role;
use serde::{Deserialize, Serialize};
use types::{backup::SecretText, labels::Labels};

/// Prefix of the names of a provider's users. No local user's name can contain its colon.
pub const OIDC_USER_PREFIX: &str = "oidc:";

/// The pool's OpenID provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcSettings {
    pub issuer: String,
    pub client_id: String,
    /// Empty for a public client.
    pub client_secret: SecretText,
    /// Name on the login button; empty selects the issuer's host name.
    pub display_name: String,
    pub user_claim: String,
    pub groups_claim: String,
    /// Scopes to request in addition to `openid` and `profile`.
    pub scopes: Vec<String>,
    pub mappings: Vec<OidcMapping>,
    /// CAs that are trusted in addition to the host's.
    pub ca_pem: String,
}

/// The rights of a group's members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcMapping {
    pub group: String,
    pub role: Role,
    pub scope: Labels,
}

impl OidcSettings {
    /// Returns the first mapping that names one of the groups.
    #[must_use]
    pub fn mapping_of(&self, groups: &[String]) -> Option<&OidcMapping> {
        self.mappings.iter().find(|mapping| groups.contains(&mapping.group))
    }

    /// Hashes the settings that give a user's subject and groups their meaning. Subjects may differ between clients.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 32] {
        let Self { issuer, client_id, groups_claim, .. } = self;
        *blake3::hash(format!("{issuer}\n{client_id}\n{groups_claim}").as_bytes()).as_bytes()
    }
}
