//! Users, roles and credentials for the API.

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};
use types::TokenId;
use types::labels::Labels;

/// Name of the administrator that is created with the pool. The pool state has no `User` record for this user until the
/// user is first modified.
pub const FOUNDER: &str = "admin";

/// A hash that matches no key: a user with this hash can't authenticate with any certificate.
pub const NO_KEY: [u8; 32] = [0; 32];

/// A user, identified by the key of a client certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Name, unique among users.
    pub name: String,
    /// The user's role; `None` if the user was deleted, which invalidates the user's certificates.
    pub role: Option<Role>,
    /// blake3 hash of the user's public key (SubjectPublicKeyInfo); `None` if the user has the key issued when the pool
    /// was created.
    pub key_hash: Option<[u8; 32]>,
    /// Unix time at which the user was created.
    pub created_ms: u64,
    /// Unix time at which the user's last certificate expires; `None` if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub certificate_ends_ms: Option<u64>,
    /// The certificate expiry time for which the last warning was issued, so that each certificate causes only one
    /// warning.
    #[serde(default, skip_serializing_if = "is_default")]
    pub end_warned_ms: Option<u64>,
    /// The user's saved SSH public keys by name, each as a line of `authorized_keys`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ssh_keys: BTreeMap<String, String>,
    /// Credentials for the web console; `None` if the user has no password.
    #[serde(default, skip_serializing_if = "is_default")]
    pub login: Option<Box<Login>>,
    /// The labels to which the role is limited; empty for the whole pool.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scope: Labels,
    /// The user's identity at the OpenID provider; `None` for a local user.
    #[serde(default, skip_serializing_if = "is_default")]
    pub oidc: Option<Box<OidcIdentity>>,
}

/// The OpenID provider's statement about a user at the last login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcIdentity {
    /// The provider's permanent ID of the user. Names can change and need not be unique.
    pub subject: String,
    /// Kept so that changed mappings apply without another login.
    pub groups: Vec<String>,
}

/// A user's credentials for password login.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Hash of the password with its salt and parameters, as `$argon2id$…`.
    pub password_hash: String,
    /// The TOTP second factor; `None` if the password alone is enough.
    pub totp: Option<Totp>,
}

/// A second factor based on time-based one-time passwords (TOTP).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totp {
    /// The secret shared with the authenticator app.
    pub secret: Vec<u8>,
    /// The 30-second time step of the last TOTP code used; codes of that step and earlier ones are rejected.
    pub last_step: u64,
}

impl fmt::Debug for Login {
    /// Omits the secrets, so that they can't reach a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("has_totp", &self.totp.is_some()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Totp {
    /// Omits the TOTP secret from the `Debug` output, so that it can't reach a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Totp").field("last_step", &self.last_step).finish_non_exhaustive()
    }
}

/// A bearer token with which a program acts for a user without a certificate, or a user's browser session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    /// Log index of the entry that created the token.
    pub id: TokenId,
    /// The user that the token acts for.
    pub user: String,
    /// The token's role, capped by the user's role at the time of use.
    pub role: Role,
    /// BLAKE3 hash of the token's secret; the secret itself is never stored. For a browser session, this instead holds
    /// random bytes from which the session's cookie is derived and verified.
    pub secret_hash: [u8; 32],
    /// Unix time at which the token was created.
    pub created_ms: u64,
    /// Unix time at which the token expires; for a session, its idle timeout.
    pub expires_ms: u64,
    /// Unix time at which a session expires even if it is in use; `None` if the token is not a session.
    #[serde(default, skip_serializing_if = "is_default")]
    pub session_ends_ms: Option<u64>,
    /// Whether the token is barred from calls that grant lasting access, regardless of its role.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restricted: bool,
    /// The labels to which the token is limited, in addition to its user's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scope: Labels,
    /// A session's last confirmation, which may have expired.
    #[serde(default, skip_serializing_if = "is_default")]
    pub confirmation: Option<Confirmation>,
}

/// A repeated login, which lets a session grant lasting access for a short time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// Hash of the confirming browser's binding. Another browser can get the same session from a failover pass.
    pub browser: [u8; 32],
    pub ends_ms: u64,
}

impl AccessToken {
    /// Returns whether the token is a browser session.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.session_ends_ms.is_some()
    }

    /// Returns whether the token may make calls that grant lasting access, such as creating users and tokens.
    #[must_use]
    pub fn may_grant(&self, browser: &[u8; 32], now_ms: u64) -> bool {
        if self.is_session() {
            self.confirmation.is_some_and(|it| it.browser == *browser && now_ms < it.ends_ms)
        } else {
            !self.restricted
        }
    }
}

/// A user's permissions. Each role includes those of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Has read-only access to the pool.
    Viewer,
    /// May manage VMs, volumes and host maintenance.
    Operator,
    /// Has all rights of the operator role, and may also manage the pool's membership, users and backups.
    Admin,
}

impl Role {
    /// All roles, weakest first.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Admin];

    /// Returns the role's name as operators read and type it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}
