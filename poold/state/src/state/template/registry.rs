//! Container registries that an administrator has added.

use serde::{Deserialize, Serialize};
use types::backup::SecretText;

/// A registry that hosts may pull from at any address, and its credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    /// `HOST` or `HOST:PORT`, as in complete image references.
    pub host: String,
    /// Empty for anonymous pulls.
    pub user: String,
    pub password: SecretText,
    pub plain_http: bool,
    /// CAs that are trusted in addition to the host's.
    pub ca_pem: String,
    /// The scopes of the limited roles that may use the login. `None` means all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_with: Option<Vec<types::labels::Labels>>,
}
