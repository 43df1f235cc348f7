//! Reasons why a pull fails.

use crate::error::ImageError;
use crate::reference::ReferenceError;
use hyper::StatusCode;
use pool_http::{HttpError, tls::TlsError};
use std::io;

/// Failure to download an image. Each message includes its cause.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error(transparent)]
    Ca(#[from] TlsError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http(HttpError),
    #[error(
        "the TLS handshake with {host} failed: {source}; `poolctl registry add` has --ca-file for a private CA, and \
         --plain-http for a registry without TLS"
    )]
    Tls { host: String, source: io::Error },
    #[error("{server} {} ({status}{detail:.300})", meaning(*.status, user))]
    Status { server: String, status: StatusCode, user: String, detail: String },
    #[error("the registry's token service `{realm:.200}` is not an https URL")]
    Realm { realm: String },
    #[error("the registry's token service sent no valid token")]
    Token,
    #[error("the registry did not answer within {seconds} s")]
    Timeout { seconds: u64 },
    #[error(
        "the size of the layer with the digest {digest} is not the {bytes} bytes that the manifest states"
    )]
    Size { digest: String, bytes: u64 },
}

fn meaning(status: StatusCode, user: &str) -> String {
    match status.as_u16() {
        401 | 403 if user.is_empty() => {
            "denies access: the image does not exist, or needs a user and password".into()
        }
        401 => format!("refuses the password of user {user}, or that user's access to the image"),
        403 => format!("denies user {user} access to the image"),
        404 => "does not have the image".into(),
        429 => "has reached its rate limit for pulls; try again later".into(),
        500.. => "has a problem; try again later".into(),
        _ => "refuses the request".into(),
    }
}

impl From<HttpError> for PullError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Tls { host, source } => Self::Tls { host, source },
            HttpError::Mirror { source, .. } => (*source).into(),
            other => Self::Http(other),
        }
    }
}

impl PullError {
    /// Returns whether an immediate retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Http(error) => error.is_transient(),
            Self::Status { status, .. } => {
                status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
            }
            _ => false,
        }
    }
}
