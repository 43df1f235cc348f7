//! Commands for users, passwords and login sessions.

use crate::form::is_default;
use crate::state::{OidcIdentity, OidcSettings, Role};
use serde::{Deserialize, Serialize};
use types::TokenId;
use types::labels::Labels;

/// A change to a user or to a user's login session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum UserCommand {
    /// Creates a user, or recreates a deleted one. Idempotent for the same key and role.
    CreateUser {
        name: String,
        role: Role,
        /// BLAKE3 hash of the user's public key.
        key_hash: [u8; 32],
        #[serde(default, skip_serializing_if = "is_default")]
        scope: Labels,
    },
    /// Changes a user's role.
    SetUserRole {
        name: String,
        role: Role,
        /// `None` leaves the scope unchanged.
        #[serde(default, skip_serializing_if = "is_default")]
        scope: Option<Labels>,
    },
    /// Replaces a user's key.
    RotateUser {
        name: String,
        /// BLAKE3 hash of the user's new public key.
        key_hash: [u8; 32],
        /// Whether the user's other credentials stay. Below feature level 8, they always do.
        #[serde(default, skip_serializing_if = "is_default")]
        keeps_access: bool,
    },
    /// Deletes a user.
    DeleteUser { name: String },
    /// Records the expiry of a user's certificate that is valid for longer than any recorded for that user.
    UserCertificate {
        name: String,
        /// Expiry of the certificate, in Unix milliseconds.
        ends_ms: u64,
    },
    /// Saves an SSH public key, a line of `authorized_keys`, for a user. Idempotent for the same name and key.
    AddSshKey { user: String, name: String, key: String },
    /// Deletes a user's saved SSH key.
    DeleteSshKey { user: String, name: String },
    /// Sets or removes a user's password, and ends the sessions that were opened with the old one.
    SetPassword {
        name: String,
        /// The password hash as `$argon2id$…`; `None` disables password login.
        hash: Option<Secret<String>>,
        /// The login session that requested the change, if any. It is the only one that stays open.
        keep: Option<TokenId>,
    },
    /// Enables or disables TOTP as a second factor for a user's logins.
    SetTotp {
        name: String,
        /// The secret shared with the authenticator app; `None` disables TOTP.
        secret: Option<Secret<Vec<u8>>>,
        /// The 30-second time step of the TOTP code that proved possession of the secret.
        step: u64,
    },
    /// Opens a session for a user who has logged in with a password. Returns `Outcome::Token`.
    OpenSession {
        name: String,
        /// Random bytes from which the browser's session cookie is derived.
        nonce: [u8; 32],
        /// The 30-second time step of the TOTP code that the user entered.
        step: Option<u64>,
    },
    /// Reports that a login session is in use, which extends its idle timeout.
    UseSession { session: TokenId },
    /// Creates a user and sets its password. Unlike `CreateUser`, it rejects any existing user.
    CreateUserWithPassword {
        name: String,
        role: Role,
        key_hash: [u8; 32],
        scope: Labels,
        hash: Secret<String>,
    },
    /// Records that a session's user has logged in again.
    ConfirmSession {
        session: TokenId,
        /// Hash of the browser's binding.
        browser: [u8; 32],
        /// The 30-second time step of the TOTP code that the user entered.
        step: Option<u64>,
    },
    /// Replaces the settings of the OpenID provider; `None` disables that login.
    SetOidc { settings: Option<Box<OidcSettings>> },
    /// Opens a session for a user of the OpenID provider. Returns `Outcome::Token`.
    OidcLogin(Box<OidcLogin>),
}

/// A verified login at the OpenID provider.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OidcLogin {
    /// Fingerprint of the settings with which the login was verified.
    pub settings: [u8; 32],
    /// The user's name, if this is its first login.
    pub name: String,
    pub identity: OidcIdentity,
    /// Random bytes from which the browser's session cookie is derived.
    pub nonce: [u8; 32],
    /// The browser's session, which is returned instead of a new one unless the user's rights have changed.
    pub keep: Option<TokenId>,
}

/// Wrapper that hides a secret from `Debug` output, so that it can't reach a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret<T>(pub T);

impl<T> std::fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("…")
    }
}
