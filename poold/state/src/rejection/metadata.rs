//! Rejections that concern labels, protection and roles that are limited to a selector.

use super::RejectionClass;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum MetadataRejection {
    #[error("{problem}")]
    Invalid { object: String, problem: String },
    /// `object` is the one that has the flag, such as `vm web`.
    #[error("{object} is protected against deletion and revert")]
    Protected { object: String },
    #[error("your role is limited to objects with the labels {selector}")]
    OutsideScope { object: String, selector: String },
    #[error("the role admin can't be limited to a selector, since an admin could lift the limit")]
    ScopedAdmin { user: String },
    #[error("the token's selector contradicts its user's, which is {selector}")]
    ScopeConflict { user: String, selector: String },
}

impl MetadataRejection {
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::Invalid { .. } => "BAD_METADATA",
            Self::Protected { .. } => "PROTECTED",
            Self::OutsideScope { .. } => "OUTSIDE_SELECTOR",
            Self::ScopedAdmin { .. } | Self::ScopeConflict { .. } => "BAD_SELECTOR",
        }
    }

    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::Protected { .. } => RejectionClass::Precondition,
            Self::OutsideScope { .. } => RejectionClass::Denied,
            Self::Invalid { .. } | Self::ScopedAdmin { .. } | Self::ScopeConflict { .. } => {
                RejectionClass::Invalid
            }
        }
    }

    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::Invalid { object, .. } | Self::Protected { object } | Self::OutsideScope { object, .. } => {
                object.clone()
            }
            Self::ScopedAdmin { user } | Self::ScopeConflict { user, .. } => format!("user {user}"),
        }
    }

    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::Invalid { .. } => "correct it and try again".into(),
            Self::Protected { object } => {
                format!("first run `poolctl {} --unprotect`", object.replacen(' ', " set ", 1))
            }
            Self::OutsideScope { .. } => "ask an admin of the pool to do it".into(),
            Self::ScopedAdmin { .. } => "choose the role operator or viewer, or remove the selector".into(),
            Self::ScopeConflict { .. } => "name only further labels; those of the user always apply".into(),
        }
    }
}
