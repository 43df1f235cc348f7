//! Tracks credentials and other lasting access created by means of an access token, so that they can be revoked along
//! with that token if it leaks.

use crate::form::is_default;
use crate::state::Role;
use serde::{Deserialize, Serialize};
use types::labels::Labels;
use types::{TokenId, VmId, VolumeId};

/// Lasting access that was set up with an access token, or with a credential that such a token created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub granted: Granted,
    /// The access tokens that this grant derives from, oldest first. They may have expired or been revoked since.
    pub origins: Vec<TokenId>,
}

/// A kind of lasting access that was granted, with the user, token or other object that it applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Granted {
    /// A user was created.
    User(String),
    /// A user's key was replaced.
    Key(String),
    /// A user's role was raised.
    Role {
        user: String,
        /// The user's previous role.
        before: Role,
        /// The scope that the user had.
        #[serde(default, skip_serializing_if = "is_default")]
        scope: Labels,
    },
    /// A user's password was set.
    Password(String),
    /// An access token was created.
    AccessToken(TokenId),
    /// A token was created with which a host joins or replaces its key.
    JoinToken(TokenId),
    /// A volume is served over NBD, which has no authentication.
    Nbd(VolumeId),
    /// A password or SSH key was set in a guest.
    GuestLogin(VmId),
    /// A backup of the pool state was downloaded, which includes the CA's private key. The value is the hash of that
    /// CA's certificate.
    Backup([u8; 32]),
    /// The login by OpenID Connect was set up or changed.
    Oidc,
}

impl Granted {
    /// Returns the user whose credentials or role this grant changed, or `None` if it concerns no user.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(user) | Self::Key(user) | Self::Role { user, .. } | Self::Password(user) => Some(user),
            Self::AccessToken(_)
            | Self::JoinToken(_)
            | Self::Nbd(_)
            | Self::GuestLogin(_)
            | Self::Backup(_)
            | Self::Oidc => None,
        }
    }
}
