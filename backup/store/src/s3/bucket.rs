//! The operations of a [`Store`] as S3 calls.

use super::client::{Client, Limits};
use super::endpoint::{Call, Endpoint};
use super::refusal::refusal;
use crate::error::{advise, split};
use crate::store::{READ_BYTES_MAX, Store, StoredFile, check_listed, check_path, read_len, too_short};
use bytes::Bytes;
use hyper::{Response, header::CONTENT_RANGE};
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Maximum size of a page of a listing: 1,000 keys of 1 KiB, percent-encoded.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of pages of a listing. Those of a versioned bucket may be nearly empty.
const PAGES_MAX: usize = 20_000;
/// Maximum size of all keys of a listing.
const KEYS_BYTES_MAX: usize = 512 << 20;
/// Google's servers use the first XML namespace, and the parser expects the second.
const NAMESPACES: [&str; 2] =
    ["http://doc.s3.amazonaws.com/2006-03-01", "http://s3.amazonaws.com/doc/2006-03-01/"];

/// How long a call is tried.
struct Retries {
    pauses_ms: &'static [u64],
    silence: Duration,
    timeouts_max: u32,
}

/// Until the server has answered once, a wrong address is likely and a user may be waiting. A deletion must not be
/// repeated long after it was permitted.
const BRIEF: Retries =
    Retries { pauses_ms: &[0, 200, 800], silence: Duration::from_secs(20), timeouts_max: 1 };
/// Bridges the restart of a server. After a longer outage, the pool repeats the task.
const PATIENT: Retries = Retries {
    pauses_ms: &[0, 200, 800, 2000, 4000, 8000],
    silence: Duration::from_secs(60),
    timeouts_max: 2,
};

/// A bucket, or a prefix in it, as a [`Store`].
pub(crate) struct Bucket {
    endpoint: Endpoint,
    client: Client,
    has_answered: AtomicBool,
}

impl Bucket {
    /// Starts the client's threads.
    pub(crate) fn new(endpoint: Endpoint) -> io::Result<Self> {
        Ok(Self { endpoint, client: Client::new()?, has_answered: AtomicBool::new(false) })
    }

    /// Runs an operation on the key of a path, and adds the path and a remedy to its error.
    fn at<T>(&self, verb: &str, path: &str, run: impl FnOnce(&str) -> io::Result<T>) -> io::Result<T> {
        let Endpoint { prefix, location, .. } = &self.endpoint;
        check_path(path).and_then(|()| run(&format!("{prefix}{path}"))).map_err(|error| {
            let (cause, remedy) = split(&error, "check the URL, the S3 server and the network");
            advise(error.kind(), format!("can't {verb} {location}/{path}: {cause}"), remedy)
        })
    }

    /// Makes a call, with retries. All calls are idempotent.
    fn call(&self, key: &str, call: &Call, body_bytes: usize) -> io::Result<Response<Bytes>> {
        let is_patient = self.has_answered.load(Ordering::Relaxed) && !matches!(call, Call::Delete);
        let Retries { pauses_ms, silence, timeouts_max } = if is_patient { PATIENT } else { BRIEF };
        let (mut pauses_ms, mut timeouts) = (pauses_ms.iter(), 0);
        loop {
            let request = self.endpoint.request(key, call)?;
            let error = match self.client.send(&self.endpoint, request, Limits { body_bytes, silence }) {
                Ok(response) if response.status().is_success() => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Ok(response) => refusal(&response, self.endpoint.credentials.secret()),
                Err(error) => error,
            };
            timeouts += u32::from(error.kind() == ErrorKind::TimedOut);
            let may_pass =
                matches!(error.kind(), ErrorKind::Other | ErrorKind::TimedOut) && timeouts < timeouts_max;
            let Some(pause_ms) = pauses_ms.next().filter(|_| may_pass) else { return Err(error) };
            std::thread::sleep(Duration::from_millis(pause_ms + rand::random_range(0..=pause_ms / 4)));
        }
    }

    /// Calls `visit` with the key prefix of a folder and each page of its listing.
    fn pages(
        &self,
        folder: &str,
        delimiter: Option<&str>,
        mut visit: impl FnMut(&str, &ListObjectsV2Response) -> io::Result<()>,
    ) -> io::Result<()> {
        self.at("list", folder, |key| {
            let prefix = if folder.is_empty() { key } else { &format!("{key}/") };
            let (mut token, mut keys_bytes) = (None::<String>, 0);
            for _ in 0..PAGES_MAX {
                let response =
                    self.call(prefix, &Call::List { delimiter, token: token.as_deref() }, PAGE_BYTES_MAX)?;
                let text = String::from_utf8_lossy(response.body()).replacen(NAMESPACES[0], NAMESPACES[1], 1);
                // The parser would accept a document that has been cut off.
                if !text.trim_end().ends_with("</ListBucketResult>") {
                    return Err(invalid_listing());
                }
                let page = ListObjectsV2::parse_response(&text).map_err(|_| invalid_listing())?;
                let folders = page.common_prefixes.iter().map(|folder| &folder.prefix);
                for key in page.contents.iter().map(|object| &object.key).chain(folders) {
                    keys_bytes += key.len();
                    if !key.starts_with(prefix) {
                        return Err(invalid_listing());
                    }
                }
                visit(prefix, &page)?;
                match page.next_continuation_token {
                    None => return Ok(()),
                    next if next == token || keys_bytes > KEYS_BYTES_MAX => break,
                    next => token = next,
                }
            }
            Err(io::Error::other("the server's listing does not end"))
        })
    }

    fn read_range(&self, key: &str, range: &Range<u64>) -> io::Result<Bytes> {
        let len = read_len(range)?;
        // HTTP has no empty ranges.
        if len == 0 {
            return Ok(Bytes::new());
        }
        let response = self.call(key, &Call::Get(Some(range.clone())), len)?;
        let start = match response.headers().get(CONTENT_RANGE).and_then(|value| value.to_str().ok()) {
            Some(sent) => sent.split([' ', '-']).nth(1).and_then(|start| start.parse().ok()),
            None => Some(0),
        };
        if start != Some(range.start) {
            return Err(io::Error::other("the server did not send the requested range"));
        }
        Some(response.into_body()).filter(|data| data.len() == len).ok_or_else(|| too_short(range))
    }
}

fn invalid_listing() -> io::Error {
    io::Error::other("the server's response is not a valid S3 listing")
}

impl Store for Bucket {
    fn list(&self, folder: &str) -> io::Result<Vec<StoredFile>> {
        let mut files = Vec::new();
        self.pages(folder, None, |_, page| {
            // Web consoles represent a folder by an object whose key ends with a slash.
            for object in page.contents.iter().filter(|object| !object.key.ends_with('/')) {
                let path = object.key[self.endpoint.prefix.len()..].to_owned();
                files.push(StoredFile { path, size_bytes: object.size.ok_or_else(invalid_listing)? });
            }
            check_listed(files.len())
        })?;
        Ok(files)
    }

    fn folders(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.pages(folder, Some("/"), |prefix, page| {
            let found =
                page.common_prefixes.iter().map(|folder| folder.prefix[prefix.len()..].trim_end_matches('/'));
            names.extend(found.filter(|name| !name.is_empty()).map(str::to_owned));
            check_listed(names.len())
        })?;
        // A folder may continue on the next page.
        names.dedup();
        Ok(names)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.at("read", path, |key| match &range {
            Some(range) => self.read_range(key, range),
            None => Ok(self.call(key, &Call::Get(None), READ_BYTES_MAX as usize)?.into_body()),
        })
    }

    fn write(&self, path: &str, data: Bytes) -> io::Result<()> {
        self.at("write", path, |key| self.call(key, &Call::Put(data), PAGE_BYTES_MAX).map(drop))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.at("remove", path, |key| match self.call(key, &Call::Delete, PAGE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map(drop),
        })
    }
}
