//! Streams a file from a URL that a user has given, such as an installer's CD. Nothing is stored on the way.

use crate::checksums::Checksum;
use crate::fetch::{ATTEMPTS_MAX, Fetcher};
use pool_http::{HttpError, RedirectPolicy};
use ring::digest::Context;
use serde::{Deserialize, Serialize};
use std::io;
use url::Url;

/// A file on a web server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RemoteFile {
    url: Url,
    checksum: Option<Checksum>,
}

/// Failure to stream a file.
#[derive(Debug, thiserror::Error)]
pub enum RemoteFileError {
    #[error("{problem}")]
    Url { problem: String },
    #[error("the checksum must be a SHA-256 or SHA-512, as 64 or 128 hexadecimal digits")]
    Checksum,
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("the server has no file at this URL")]
    NotFound,
    #[error("the server does not state the file's size, so the URL is probably that of a web page")]
    NoSize,
    #[error("the file was replaced during the download")]
    Replaced,
    #[error("the file has the checksum {found}, not {wanted}")]
    Mismatch { found: Checksum, wanted: Checksum },
    #[error(transparent)]
    Sink(#[from] io::Error),
}

/// A part of a streamed file. The size comes first, and only once.
#[derive(Debug)]
pub enum FilePart<'a> {
    Size(u64),
    Data { offset: u64, data: &'a [u8] },
}

type Sink<'a> = &'a mut (dyn FnMut(FilePart<'_>) -> io::Result<()> + Send);

/// The progress of a download over all its connections.
struct Received {
    size: Option<u64>,
    bytes: u64,
    hash: Option<Context>,
}

impl RemoteFile {
    /// Parses a URL and a checksum, which may be empty.
    ///
    /// # Errors
    /// One of them is invalid.
    pub fn new(url: &str, checksum: &str) -> Result<Self, RemoteFileError> {
        let url = crate::entry::check(url).map_err(|problem| RemoteFileError::Url { problem })?;
        let checksum = match checksum.trim().trim_start_matches("sha256:").trim_start_matches("sha512:") {
            _ if checksum.is_empty() => None,
            digits => Some(Checksum::parse(digits).ok_or(RemoteFileError::Checksum)?),
        };
        Ok(Self { url, checksum })
    }

    /// Returns the last segment of the URL's path.
    #[must_use]
    pub fn name(&self) -> &str {
        self.url.path().rsplit('/').next().unwrap_or_default()
    }

    /// Passes the file to `sink`, resuming after transient errors. The data is valid only if the call succeeds.
    ///
    /// # Errors
    /// The download fails, or the file does not have its checksum.
    pub async fn stream(&self, fetcher: &Fetcher, sink: Sink<'_>) -> Result<(), RemoteFileError> {
        let hash = self.checksum.as_ref().map(|checksum| Context::new(checksum.algorithm()));
        let (mut received, mut failures) = (Received { size: None, bytes: 0, hash }, 0);
        loop {
            let before = received.bytes;
            let error = match self.stream_rest(fetcher, &mut received, sink).await {
                Ok(()) => break,
                Err(RemoteFileError::Http(HttpError::Status { status, .. }))
                    if matches!(status.as_u16(), 404 | 410) =>
                {
                    return Err(RemoteFileError::NotFound);
                }
                Err(RemoteFileError::Http(error)) if error.is_transient() => error,
                Err(error) => return Err(error),
            };
            failures = if received.bytes > before { 1 } else { failures + 1 };
            if failures == ATTEMPTS_MAX {
                return Err(error.into());
            }
            tokio::time::sleep(fetcher.pause * failures).await;
        }
        match received.hash.map(|hash| Checksum::of(hash.finish())).zip(self.checksum.clone()) {
            Some((found, wanted)) if found != wanted => Err(RemoteFileError::Mismatch { found, wanted }),
            _ => Ok(()),
        }
    }

    async fn stream_rest(
        &self,
        fetcher: &Fetcher,
        received: &mut Received,
        sink: Sink<'_>,
    ) -> Result<(), RemoteFileError> {
        let policy = if self.checksum.is_some() { RedirectPolicy::Any } else { RedirectPolicy::KeepHttps };
        let mut response = fetcher.http.get(&self.url, policy, received.bytes).await?;
        let len = response.len.ok_or(RemoteFileError::NoSize)?;
        match received.size.replace(len) {
            None => sink(FilePart::Size(len))?,
            Some(before) if before != len => return Err(RemoteFileError::Replaced),
            Some(_) => {}
        }
        let mut position = response.from;
        while received.bytes < len {
            let short = || HttpError::Short { url: self.url.to_string(), sent: position, len };
            let piece = response.next().await?.ok_or_else(short)?;
            // A server that ignores ranges sends the received part again.
            let known = usize::try_from(received.bytes - position).unwrap_or(usize::MAX);
            let data = piece.get(known..).unwrap_or_default();
            sink(FilePart::Data { offset: received.bytes, data })?;
            if let Some(hash) = &mut received.hash {
                hash.update(data);
            }
            position += piece.len() as u64;
            received.bytes += data.len() as u64;
        }
        Ok(())
    }
}
