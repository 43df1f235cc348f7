//! Reasons why a pull fails.

use crate::error::ImageError;
use crate::reference::ReferenceError;
use hyper::StatusCode;
use pool_http::{HttpError, tls::TlsError};
use std::io;
use std::time::Duration;

/// A user waits for the pull, so a longer `Retry-After` fails it at once.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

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
    #[error("{server} {} ({status}{detail:.300})", meaning(*.status, user, *.retry_after_s))]
    Status { server: String, status: StatusCode, user: String, detail: String, retry_after_s: Option<u64> },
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

fn meaning(status: StatusCode, user: &str, retry_after_s: Option<u64>) -> String {
    let when = retry_after_s.map_or("later".to_owned(), |seconds| format!("in {seconds} s"));
    match status.as_u16() {
        401 | 403 if user.is_empty() => {
            "denies access: the image does not exist, or needs a user and password".into()
        }
        401 => format!("refuses the password of user {user}, or that user's access to the image"),
        403 => format!("denies user {user} access to the image"),
        404 => "does not have the image".into(),
        429 if user.is_empty() => {
            format!("has reached its rate limit for anonymous pulls; try again {when}, or use a login")
        }
        429 => format!("has reached its rate limit for pulls by user {user}; try again {when}"),
        500.. => format!("has a problem; try again {when}"),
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
    /// Returns whether the registry has refused the pull because of its rate limit.
    #[must_use]
    pub fn is_rate_limited(&self) -> bool {
        matches!(self, Self::Status { status: StatusCode::TOO_MANY_REQUESTS, .. })
    }

    /// Returns the pause before the next attempt, which is at least `minimum`, or `None` if a retry is futile.
    pub(super) fn pause(&self, minimum: Duration) -> Option<Duration> {
        let pause = match self {
            Self::Status { retry_after_s: Some(seconds), .. } => minimum.max(Duration::from_secs(*seconds)),
            _ => minimum,
        };
        (self.is_transient() && pause <= RETRY_AFTER_MAX).then_some(pause)
    }

    fn is_transient(&self) -> bool {
        match self {
            Self::Http(error) => error.is_transient(),
            Self::Status { status, .. } => status.is_server_error() || self.is_rate_limited(),
            _ => false,
        }
    }
}
