//! HTTP/1.1 client that downloads a file from any offset. Redirects are followed and checked like the original URL.

use crate::dial::{Connection, Dial, DialError};
use crate::proxy;
use crate::tls::{TlsError, client_config, host_roots};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, HOST, HeaderMap,
    LOCATION, RANGE, USER_AGENT,
};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, DuplexStream};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::Url;

/// Maximum number of redirects for one request. Mirrors use two or three.
const REDIRECTS_MAX: usize = 8;

/// Idle timeout for a server's response.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Buffer size for relaying a proxy's response. It also holds a whole request.
const RELAY_BYTES: usize = 256 << 10;

/// Limits on the body of an error response, which only adds detail to a message.
const REFUSAL_BYTES_MAX: usize = 16 << 10;
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Failure to download a file over HTTP.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The connection to the server can't be opened.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The TLS handshake has failed, e.g. because the certificate is invalid or for another name.
    #[error(
        "the TLS certificate of {host} can't be verified: {source}; check this machine's clock, and that the package \
         ca-certificates is installed"
    )]
    Tls {
        host: String,
        #[source]
        source: io::Error,
    },
    /// The host name is not a valid TLS server name.
    #[error("{host} is not a valid server name")]
    Name {
        host: String,
        #[source]
        source: InvalidDnsNameError,
    },
    /// This machine has no trusted root certificates.
    #[error("this machine has no list of trusted certificates; install the package ca-certificates")]
    NoRoots,
    /// The server has responded with an error status.
    #[error("{url} was answered with {status}{}", hint(*.status))]
    Status { url: String, status: StatusCode },
    /// The server has redirected to a mirror that lacks the file or is broken; it may choose another one next time.
    #[error(
        "{url} redirects to a failing mirror; try again later, or name a mirror in a catalogue of your own: {source}"
    )]
    Mirror {
        url: String,
        #[source]
        source: Box<HttpError>,
    },
    /// The request was redirected too many times.
    #[error("{url} redirects more than {REDIRECTS_MAX} times")]
    Redirects { url: String },
    /// A redirect points to an invalid or forbidden URL.
    #[error("{url} redirects to {to:?}, which is refused: {problem}")]
    Redirect { url: String, to: String, problem: &'static str },
    /// The HTTP response does not match the request, for example in its byte range or content encoding.
    #[error("{url}: the server {problem}")]
    Unusable { url: String, problem: String },
    /// The connection has failed during the request.
    #[error("{url}: the connection failed: {source}")]
    Broken {
        url: String,
        #[source]
        source: hyper::Error,
    },
    /// The response ended before the end of the file.
    #[error("{url}: the response ended after {sent} of {len} bytes")]
    Short { url: String, sent: u64, len: u64 },
    /// The server sent no data within the idle timeout.
    #[error("{url}: the server sent no data for {SILENCE_MAX:?}")]
    Silent { url: String },
    /// The download is larger than `max`, the size limit for the kind of file named by `what`.
    #[error("{url} has more than {max} bytes, the limit for {what}")]
    TooLarge { url: String, what: &'static str, max: u64 },
}

fn hint(status: StatusCode) -> &'static str {
    match status {
        StatusCode::NOT_FOUND | StatusCode::GONE => {
            ": the file no longer exists. Add its new URL to a custom catalogue"
        }
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => ": the server denies access to the file",
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => ": check the user and password in the proxy's address",
        status if status.is_server_error() => ": the server has a problem; try again later",
        _ => "",
    }
}

impl HttpError {
    /// Returns whether the error is transient, so that a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Broken { .. } | Self::Short { .. } | Self::Silent { .. } | Self::Mirror { .. } => true,
            Self::Dial(error) => error.is_transient(),
            Self::Status { status, .. } => {
                status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
            }
            _ => false,
        }
    }

    /// Wraps the error in [`Self::Mirror`] if the request for `url` was redirected to `at` on another host, and the
    /// failure is specific to that server.
    fn blame_mirror(self, url: &Url, at: &Url) -> Self {
        let is_of_one_server = match &self {
            Self::Status { status, .. } => matches!(status.as_u16(), 403 | 404 | 410),
            Self::Tls { .. } => true,
            _ => false,
        };
        if is_of_one_server && at.host() != url.host() {
            return Self::Mirror { url: url.to_string(), source: Box::new(self) };
        }
        self
    }
}

/// Policy for redirects from https to http.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectPolicy {
    /// Redirects from https to http are allowed, since the downloaded file is authenticated by other means.
    Any,
    /// An https URL may redirect only to https URLs.
    KeepHttps,
}

/// HTTP client for downloads.
#[derive(Clone)]
pub struct Http {
    dial: Arc<dyn Dial>,
    roots: Arc<rustls::RootCertStore>,
    tls: Option<Arc<rustls::ClientConfig>>,
}

/// A response with an error status.
pub struct Refusal {
    /// Final URL, after redirects.
    pub url: Url,
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// Empty if the body is long or late.
    pub body: Vec<u8>,
}

/// A successful response, whose body has not been read yet.
pub struct FileResponse {
    /// Final URL, after redirects.
    pub url: Url,
    /// Offset in the remote file at which the response body starts.
    pub from: u64,
    /// Size of the whole file, if the server states it.
    pub len: Option<u64>,
    pub headers: HeaderMap,
    body: Incoming,
}

impl Http {
    /// Creates a client that trusts this machine's root certificates.
    #[must_use]
    pub fn new(dial: Arc<dyn Dial>) -> Self {
        let roots = host_roots();
        Self { dial, tls: client_config(roots.clone(), "").ok(), roots: Arc::new(roots) }
    }

    /// Returns a client that also trusts the certificates in `ca_pem`.
    pub fn with_ca(&self, ca_pem: &str) -> Result<Self, TlsError> {
        let mut client = self.clone();
        if !ca_pem.is_empty() {
            client.tls = Some(client_config((*self.roots).clone(), ca_pem)?);
        }
        Ok(client)
    }

    /// Downloads a small file into memory.
    ///
    /// # Errors
    /// Fails if the download fails or the file is larger than `max`.
    pub async fn get_small_file(
        &self,
        url: &Url,
        way: RedirectPolicy,
        what: &'static str,
        max: usize,
    ) -> Result<Vec<u8>, HttpError> {
        self.get(url, way, 0).await?.bytes(what, max).await
    }

    /// Requests a file from byte `from`. The server may ignore the range and start at 0.
    ///
    /// # Errors
    /// Fails if the request fails or the response is unusable.
    pub async fn get(&self, url: &Url, way: RedirectPolicy, from: u64) -> Result<FileResponse, HttpError> {
        let (at, response) = self.follow_redirects(&Method::GET, url, way, from, &HeaderMap::new()).await?;
        answer(at.clone(), from, response).map_err(|error| error.blame_mirror(url, &at))
    }

    /// Sends GET or HEAD from byte `from` with further headers. A redirect to another origin drops the credentials.
    pub async fn request(
        &self,
        method: &Method,
        url: &Url,
        from: u64,
        headers: &HeaderMap,
    ) -> Result<Result<FileResponse, Refusal>, HttpError> {
        let (url, response) =
            self.follow_redirects(method, url, RedirectPolicy::KeepHttps, from, headers).await?;
        if response.status().is_success() {
            return answer(url, from, response).map(Ok);
        }
        let (head, body) = response.into_parts();
        let body = FileResponse { url: url.clone(), from: 0, len: None, headers: HeaderMap::new(), body }
            .bytes("an error", REFUSAL_BYTES_MAX);
        let body = tokio::time::timeout(REFUSAL_TIMEOUT, body).await.ok().and_then(Result::ok);
        Ok(Err(Refusal { url, status: head.status, headers: head.headers, body: body.unwrap_or_default() }))
    }

    async fn follow_redirects(
        &self,
        method: &Method,
        url: &Url,
        way: RedirectPolicy,
        from: u64,
        headers: &HeaderMap,
    ) -> Result<(Url, Response<Incoming>), HttpError> {
        let (mut at, mut headers) = (url.clone(), headers.clone());
        for _ in 0..=REDIRECTS_MAX {
            let response = tokio::time::timeout(SILENCE_MAX, self.ask(method, &at, from, &headers)).await;
            let response = response.map_err(|_late| HttpError::Silent { url: at.to_string() })?;
            let response = response.map_err(|error| error.blame_mirror(url, &at))?;
            if !response.status().is_redirection() {
                return Ok((at, response));
            }
            at = follow(&at, way, response.headers())?;
            if at.origin() != url.origin() {
                headers.remove(AUTHORIZATION);
            }
        }
        Err(HttpError::Redirects { url: url.to_string() })
    }

    async fn ask(
        &self,
        method: &Method,
        url: &Url,
        from: u64,
        headers: &HeaderMap,
    ) -> Result<Response<Incoming>, HttpError> {
        let host = url.host_str().unwrap_or_default();
        let Connection { stream, is_requested } = self.dial.dial(url, from).await?;
        match (url.scheme(), is_requested) {
            ("http", true) => return request(answer_only(stream), method, url, from, headers).await,
            ("http", false) => return request(stream, method, url, from, headers).await,
            _ => {}
        }
        let tls = self.tls.clone().ok_or(HttpError::NoRoots)?;
        let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(name);
        let name = name.map_err(|source| HttpError::Name { host: host.to_owned(), source })?;
        let stream = TlsConnector::from(tls).connect(name, stream).await;
        request(
            stream.map_err(|source| HttpError::Tls { host: host.to_owned(), source })?,
            method,
            url,
            from,
            headers,
        )
        .await
    }
}

/// Wraps a connection on which the HTTP request has already been sent, so that hyper can read the response. hyper
/// insists on writing a request first, so the wrapper discards what hyper writes.
fn answer_only(mut stream: TcpStream) -> DuplexStream {
    let (client, mut relay) = tokio::io::duplex(RELAY_BYTES);
    tokio::spawn(async move {
        relay.read_u8().await?;
        // Relay the server's response to hyper. A copy error needs no handling: hyper detects the truncated response.
        tokio::io::copy(&mut stream, &mut relay).await
    });
    client
}

async fn request(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    method: &Method,
    url: &Url,
    from: u64,
    headers: &HeaderMap,
) -> Result<Response<Incoming>, HttpError> {
    let broken = |source| HttpError::Broken { url: url.to_string(), source };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    // Drive the HTTP connection in a detached task. The task ends with the response body, and any connection error
    // surfaces when the body is read.
    tokio::spawn(connection);
    let place = &url[url::Position::BeforePath..url::Position::AfterQuery];
    let host = &url[url::Position::BeforeHost..url::Position::AfterPort];
    let mut request = Request::builder()
        .method(method)
        .uri(place)
        .header(HOST, host)
        .header(USER_AGENT, proxy::USER_AGENT)
        .header(ACCEPT_ENCODING, "identity");
    for (name, value) in headers {
        request = request.header(name, value);
    }
    if from > 0 {
        request = request.header(RANGE, format!("bytes={from}-"));
    }
    let request = request.body(Empty::<Bytes>::new());
    let request =
        request.map_err(|error| HttpError::Unusable { url: url.to_string(), problem: error.to_string() })?;
    sender.send_request(request).await.map_err(broken)
}

fn follow(url: &Url, way: RedirectPolicy, headers: &HeaderMap) -> Result<Url, HttpError> {
    let to = headers
        .get(LOCATION)
        .map(|to| String::from_utf8_lossy(to.as_bytes()).into_owned())
        .unwrap_or_default();
    let refused = |problem| HttpError::Redirect { url: url.to_string(), to: to.clone(), problem };
    let next = url.join(&to).map_err(|_| refused("it is not a valid URL"))?;
    match next.scheme() {
        "https" => Ok(next),
        "http" if way == RedirectPolicy::Any || url.scheme() == "http" => Ok(next),
        "http" => Err(refused("without https the file could be altered in transit")),
        _ => Err(refused("only https and http are used")),
    }
}

fn answer(url: Url, wanted: u64, response: Response<Incoming>) -> Result<FileResponse, HttpError> {
    let (head, body) = response.into_parts();
    let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let unusable = |problem: String| HttpError::Unusable { url: url.to_string(), problem };
    if let Some(packed) = text(CONTENT_ENCODING).filter(|kind| *kind != "identity") {
        return Err(unusable(format!("compresses the file with {packed}, although it was asked not to")));
    }
    let here = text(CONTENT_LENGTH).and_then(|len| len.parse::<u64>().ok());
    let (from, len) = match head.status {
        StatusCode::OK => (0, here),
        StatusCode::PARTIAL_CONTENT => {
            let range = text(CONTENT_RANGE).unwrap_or_default();
            let (from, len) =
                range_of(range).ok_or_else(|| unusable(format!("sends the range {range:?}")))?;
            if from != wanted {
                return Err(unusable(format!("begins at byte {from}, not at {wanted}")));
            }
            (from, len)
        }
        status => return Err(HttpError::Status { url: url.to_string(), status }),
    };
    Ok(FileResponse { url, from, len, headers: head.headers, body })
}

/// Parses a `Content-Range` like `bytes 100-199/200` into the start offset and the file size, which is `None` for `*`.
fn range_of(text: &str) -> Option<(u64, Option<u64>)> {
    let (range, len) = text.strip_prefix("bytes ")?.split_once('/')?;
    let from = range.split_once('-')?.0.parse().ok()?;
    let len = if len == "*" { None } else { Some(len.parse().ok()?) };
    Some((from, len))
}

impl FileResponse {
    /// Reads the whole body into memory, unless it has more than `max` bytes.
    pub async fn bytes(mut self, what: &'static str, max: usize) -> Result<Vec<u8>, HttpError> {
        let mut bytes = Vec::new();
        while let Some(piece) = self.next().await? {
            if bytes.len() + piece.len() > max {
                return Err(HttpError::TooLarge { url: self.url.to_string(), what, max: max as u64 });
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// Returns the next chunk of the body, or `None` at its end.
    ///
    /// # Errors
    /// Fails if the connection breaks or the idle timeout expires.
    pub async fn next(&mut self) -> Result<Option<Bytes>, HttpError> {
        loop {
            let frame = tokio::time::timeout(SILENCE_MAX, self.body.frame()).await;
            let frame = frame.map_err(|_late| HttpError::Silent { url: self.url.to_string() })?;
            match frame {
                None => return Ok(None),
                Some(Err(source)) => return Err(HttpError::Broken { url: self.url.to_string(), source }),
                // Return data frames, and skip HTTP trailers.
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
            }
        }
    }
}
