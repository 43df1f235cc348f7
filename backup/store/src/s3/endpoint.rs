//! The address of a bucket, and signed requests to it.

use crate::error::advise;
use crate::store::check_path;
use backup_protocol::S3Credentials;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper::header::{CONTENT_LENGTH, HOST, PROXY_AUTHORIZATION, RANGE, USER_AGENT};
use md5::{Digest as _, Md5};
use percent_encoding::percent_decode_str;
use pool_http::tls::{Tls, TlsError};
use pool_http::{Route, proxy::ProxySettings};
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::time::Duration;
use url::{Position, Url};

/// Validity of a signature, which is also the clock skew that AWS tolerates.
pub(super) const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
const DEFAULT_REGION: &str = "us-east-1";

/// An S3 call on a key, or on a key prefix for listings.
pub(super) enum Call<'a> {
    List { delimiter: Option<&'a str>, token: Option<&'a str> },
    Get(Option<Range<u64>>),
    Put(Bytes),
    Delete,
}

/// Everything that is needed to reach a bucket.
pub(crate) struct Endpoint {
    pub(crate) route: Route,
    pub(super) tls: Option<Tls>,
    /// The target's URL, for messages.
    pub(super) location: String,
    /// Prefix of all keys: empty, or ending with a slash.
    pub(super) prefix: String,
    pub(super) credentials: Credentials,
    bucket: rusty_s3::Bucket,
}

/// Converts a TLS failure. Only a broken connection is worth a retry.
pub(super) fn tls_error(error: TlsError) -> io::Error {
    match error {
        TlsError::Io(error) => io::Error::other(error),
        error => advise(ErrorKind::InvalidInput, error.to_string(), error.remedy()),
    }
}

impl Endpoint {
    /// Checks a URL, and reads the proxy variables and this host's CAs.
    pub(crate) fn new(text: &str, credentials: &S3Credentials) -> io::Result<Self> {
        // The message omits the URL, since it may contain a password.
        let invalid = |problem: &str| {
            let remedy = "write it as https://SERVER/BUCKET or https://SERVER/BUCKET/PREFIX";
            advise(ErrorKind::InvalidInput, format!("the S3 URL is invalid: {problem}"), remedy)
        };
        let mut url = Url::parse(text).map_err(|error| invalid(&error.to_string()))?;
        if !url.username().is_empty() || url.password().or(url.query()).or(url.fragment()).is_some() {
            return Err(invalid("it contains credentials, a query or a fragment"));
        }
        let path = percent_decode_str(url.path().trim_matches('/')).decode_utf8().unwrap_or_default();
        if path.is_empty() || check_path(&path).is_err() {
            return Err(invalid("it has no bucket, or an unusable prefix"));
        }
        let path = format!("{path}/");
        let (name, prefix) = path.split_once('/').unwrap_or_default();
        url.set_path("/");
        let S3Credentials { access_key_id, secret_access_key, region, ca_pem } = credentials;
        let region = if region.is_empty() { DEFAULT_REGION } else { region };
        let bucket = rusty_s3::Bucket::new(url.clone(), UrlStyle::Path, name.to_owned(), region.to_owned());
        Ok(Self {
            bucket: bucket.map_err(|_| invalid("it is neither https nor http"))?,
            route: Route::new(&url, &ProxySettings::default().proxies().map_err(io::Error::other)?),
            tls: (url.scheme() == "https").then(|| Tls::new(&url, ca_pem)).transpose().map_err(tls_error)?,
            location: text.trim_end_matches('/').to_owned(),
            prefix: prefix.to_owned(),
            credentials: Credentials::new(access_key_id, &secret_access_key.0),
        })
    }

    /// Builds and signs a request.
    pub(super) fn request(&self, key: &str, call: &Call) -> io::Result<Request<Full<Bytes>>> {
        let (bucket, credentials) = (&self.bucket, Some(&self.credentials));
        let (mut request, mut body) = (Request::builder(), Bytes::new());
        let (method, url) = match call {
            Call::List { delimiter, token } => {
                let mut list = bucket.list_objects_v2(credentials);
                list.with_prefix(key);
                if let Some(delimiter) = *delimiter {
                    list.with_delimiter(delimiter);
                }
                if let Some(token) = *token {
                    list.with_continuation_token(token);
                }
                ("GET", list.sign(SIGNATURE_LIFETIME))
            }
            Call::Get(range) => {
                if let Some(Range { start, end }) = range {
                    request = request.header(RANGE, format!("bytes={start}-{}", end - 1));
                }
                ("GET", bucket.get_object(credentials, key).sign(SIGNATURE_LIFETIME))
            }
            Call::Put(data) => {
                // The server rejects data that was altered on the way. Buckets with object locks require the header.
                let digest = STANDARD.encode(Md5::digest(data));
                request = request.header("content-md5", &digest).header(CONTENT_LENGTH, data.len());
                body = data.clone();
                let mut put = bucket.put_object(credentials, key);
                put.headers_mut().insert("content-md5", digest);
                ("PUT", put.sign(SIGNATURE_LIFETIME))
            }
            Call::Delete => ("DELETE", bucket.delete_object(credentials, key).sign(SIGNATURE_LIFETIME)),
        };
        let proxy = self.route.forwarding_proxy();
        if let Some(authorization) = proxy.and_then(|proxy| proxy.authorization()) {
            request = request.header(PROXY_AUTHORIZATION, authorization);
        }
        request
            .method(method)
            .uri(if proxy.is_some() { url.as_str() } else { &url[Position::BeforePath..] })
            .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
            .header(USER_AGENT, concat!("poold/", env!("CARGO_PKG_VERSION")))
            .body(Full::new(body))
            .map_err(io::Error::other)
    }
}
