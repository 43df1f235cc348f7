//! Rejections concerning pool administration: feature levels, the certificate authority, tokens and logins.

use super::RejectionClass;
use serde::{Deserialize, Serialize};

/// The reason why an administrative change to the pool was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum GovernRejection {
    /// The pool's feature level is too low for the command, so some hosts' daemons might not understand it.
    #[error("this needs feature level {needed}, but the pool is at level {present}")]
    LevelTooLow {
        /// The feature level that the command requires.
        needed: u32,
        /// Feature level at which the pool currently runs, which is below `needed`.
        present: u32,
    },
    /// A member host does not support the requested feature level.
    #[error("host {host} supports only feature level {supported}, not {level}")]
    LevelUnsupported {
        host: String,
        /// Highest feature level that the host supports.
        supported: u32,
        /// The feature level that the pool was asked to move to.
        level: u32,
    },
    /// The pool is already at or above the requested feature level, which can only rise.
    #[error("the pool is already at feature level {present}")]
    LevelReached {
        /// The pool's current feature level.
        present: u32,
    },
    /// A rotation of the certificate authority is already in progress.
    #[error("the certificate authority is already being replaced")]
    CaRotationRuns,
    /// No rotation of the certificate authority is in progress.
    #[error("the certificate authority is not being replaced")]
    NoCaRotation,
    /// Finishing the CA rotation would lock out a host that still has an old certificate.
    #[error("host {host} still uses a certificate of the old authority")]
    OldCertificate { host: String },
    /// An access token can't have a higher role than its user.
    #[error("user {user} has the role {role}, so its tokens can't have a higher one")]
    RoleTooHigh {
        user: String,
        /// The user's own role, which caps the role of its tokens.
        role: String,
    },
    /// A rekey token can't be used to join a new host.
    #[error("this token can only replace the key of host {host}")]
    TokenRekeys {
        /// The host for which the rekey token was issued.
        host: String,
    },
    /// A join token can't be used to replace a host's key.
    #[error("this token admits a new host; it can't replace a key")]
    TokenAdmits,
    /// The key belongs or belonged to a host and can't be reused.
    #[error("this key belongs or belonged to host {host}")]
    KeyInUse { host: String },
    /// The request was already rejected. A delayed duplicate must not succeed after its client was told that it failed.
    #[error("request `{request_id}` has already been refused")]
    RefusedBefore { request_id: String },
    /// The operation requires a user who has a password.
    #[error("user {user} has no password")]
    NoPassword { user: String },
    /// The TOTP code is missing or was already used; codes are single-use to prevent replay.
    #[error("this code of user {user} was used already, or is missing")]
    CodeUsed { user: String },
    /// A password, key or role of its own would outlive the provider's decisions about a user.
    #[error("user {user} logs in by OpenID Connect, so the provider determines its credentials and role")]
    OidcUser { user: String },
    /// A login was verified with settings that no longer apply.
    #[error("the OpenID Connect settings changed during the login")]
    OidcChanged,
}

impl GovernRejection {
    /// Returns the rejection's stable, upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::LevelTooLow { .. } => "LEVEL_TOO_LOW",
            Self::LevelUnsupported { .. } => "LEVEL_UNSUPPORTED",
            Self::LevelReached { .. } => "LEVEL_REACHED",
            Self::CaRotationRuns => "CA_ROTATION_RUNS",
            Self::NoCaRotation => "NO_CA_ROTATION",
            Self::OldCertificate { .. } => "OLD_CERTIFICATE",
            Self::RoleTooHigh { .. } => "ROLE_TOO_HIGH",
            Self::TokenRekeys { .. } => "TOKEN_FOR_KEY",
            Self::TokenAdmits => "TOKEN_FOR_NEW_HOST",
            Self::KeyInUse { .. } => "KEY_IN_USE",
            Self::RefusedBefore { .. } => "REQUEST_REFUSED_BEFORE",
            Self::NoPassword { .. } => "NO_PASSWORD",
            Self::CodeUsed { .. } => "CODE_USED",
            Self::OidcUser { .. } => "OIDC_USER",
            Self::OidcChanged => "OIDC_CHANGED",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::RoleTooHigh { .. } => RejectionClass::Invalid,
            Self::LevelReached { .. } | Self::RefusedBefore { .. } => RejectionClass::Conflict,
            Self::TokenRekeys { .. } | Self::TokenAdmits | Self::CodeUsed { .. } => RejectionClass::Denied,
            _ => RejectionClass::Precondition,
        }
    }

    /// Returns the object that the rejection concerns; empty if it concerns the whole pool.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::LevelUnsupported { host, .. }
            | Self::OldCertificate { host }
            | Self::TokenRekeys { host }
            | Self::KeyInUse { host } => format!("host {host}"),
            Self::RoleTooHigh { user, .. }
            | Self::NoPassword { user }
            | Self::CodeUsed { user }
            | Self::OidcUser { user } => {
                format!("user {user}")
            }
            Self::RefusedBefore { request_id } => format!("request {request_id}"),
            _ => String::new(),
        }
    }

    /// Returns advice on how to resolve this rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::LevelTooLow { .. } => {
                "upgrade poold on all hosts; `poolctl upgrade status` shows which ones are behind".into()
            }
            Self::LevelUnsupported { host, .. } => format!("upgrade poold on host {host}"),
            Self::LevelReached { .. } => "see `poolctl upgrade status`".into(),
            Self::CaRotationRuns => "complete the replacement with `poolctl pool ca finish`".into(),
            Self::NoCaRotation => "start a replacement with `poolctl pool ca rotate`".into(),
            Self::OldCertificate { host } => {
                format!("start poold on host {host}, or remove the host with `poolctl host forget {host}`")
            }
            Self::RoleTooHigh { role, .. } => format!("choose {role} or a lower role"),
            Self::TokenRekeys { host } => {
                format!(
                    "run `poold rekey` on host {host}, or create another token with `poolctl host token create`"
                )
            }
            Self::TokenAdmits => "create a token with `poolctl host rekey HOST`".into(),
            Self::KeyInUse { .. } => "run `poold rekey` again to generate a new key".into(),
            Self::RefusedBefore { .. } => "run the command again; it gets a new request ID".into(),
            Self::NoPassword { user } => format!("set one with `poolctl user password {user}`"),
            Self::CodeUsed { .. } => "wait for the next code of the app".into(),
            Self::OidcUser { .. } => {
                "change the user at the provider, or its role with `poolctl oidc set --map`".into()
            }
            Self::OidcChanged => "log in again".into(),
        }
    }
}
