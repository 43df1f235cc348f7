//! Plain HTTP on a host's API port, besides gRPC-web: the files of the web console, and `/alive`.
//!
//! ```text
//!  request ─▶ WebLayer ─┬─ GET, HEAD ─▶ /alive · /assets/… · index.html for the console's routes · 404
//!                       └─ all others ─▶ gRPC-web ─▶ errors, access table, services
//!                             └─ /upload/…: the same, but errors become HTTP status codes
//! ```
//! Only [`json`] wraps this layer, since the login page needs no certificate and gRPC never uses GET. The files reveal
//! nothing about the pool; the console gets its data through calls that pass the access table. Every response has a
//! Content Security Policy, which also forbids framing.

mod files;
mod http_errors;
pub mod json;
pub mod redirect;
#[cfg(test)]
mod tests;

use crate::access::is_upload;
use crate::metrics::Health;
use bytes::Bytes;
use files::File;
use futures::future::{BoxFuture, Either};
use http_body_util::Full;
use pool_state::PoolState;
use poold_core::consensus::Consensus;
use std::future::ready;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header,
};
use tower::{Layer, Service};

/// `Cache-Control` for assets, whose file names change with their content.
const CACHE_IMMUTABLE: &str = "public, max-age=31536000, immutable";

/// `Cache-Control` for web files with fixed names: browsers revalidate on each load, and download only changed content.
const CACHE_REVALIDATE: &str = "no-cache";

/// Returns the URL of the web console of the host with this address (`IP:PORT`).
#[must_use]
pub fn url_of(address: &str) -> String {
    if address.is_empty() { String::new() } else { format!("https://{address}") }
}

/// Returns the extra `connect-src` origins for the web console's Content Security Policy: the pool's hosts, to which
/// the console fails over. CSP can't name IPv6 addresses, so the console shows links to those hosts instead.
fn connect_sources(state: &PoolState) -> String {
    let addresses = state.members().filter_map(|host| host.address.parse::<SocketAddr>().ok());
    addresses.filter(SocketAddr::is_ipv4).map(|address| format!(" https://{address}")).collect()
}

/// Returns the Content Security Policy. Inline styles are allowed because the terminal emulator generates its own.
/// The screen decodes JPEG rectangles and cursors as `data:` images.
fn policy(state: &PoolState) -> String {
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; font-src 'self'; \
         manifest-src 'self'; connect-src 'self'{}; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
        connect_sources(state)
    )
}

/// The console's page to which an OpenID provider returns the browser.
pub(crate) const CALLBACK_PATH: &str = "/oidc/callback";

/// First path segment of each page of the web console, as defined in `web/src/routes.tsx`.
const SECTIONS: [&str; 13] = [
    "activity",
    "alerts",
    "backups",
    "hosts",
    "images",
    "migrations",
    "networks",
    "firewall",
    "settings",
    "storage",
    "templates",
    "vms",
    "volumes",
];

/// Response body for a path that is neither a file nor a route; the client is probably looking for a REST API.
const NOT_FOUND: &str =
    "There is no such page or file. The API is under /api/v1, and /openapi.json describes it.\n";

/// Returns whether a request navigates to a console route, rather than fetching a missing image, script or API path.
fn opens_page(path: &str, headers: &HeaderMap) -> bool {
    let section = path.split('/').next().unwrap_or_default();
    SECTIONS.contains(&section) && headers.get("sec-fetch-dest").is_none_or(|wanted| wanted == "document")
}

fn takes_gzip(headers: &HeaderMap) -> bool {
    let accepted =
        headers.get_all(header::ACCEPT_ENCODING).into_iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|one| one.trim() == "gzip")
}

fn plain(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut answer = Response::new(Body::new(Full::new(Bytes::from_static(text.as_bytes()))));
    *answer.status_mut() = status;
    set(answer.headers_mut(), header::CONTENT_TYPE, "text/plain; charset=utf-8");
    set(answer.headers_mut(), header::CACHE_CONTROL, "no-store");
    answer
}

fn set(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    // The conversion never fails, because callers pass only constants and addresses, which are valid header values.
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

/// Responds with a file, or with 304 Not Modified if the browser's cached copy is current.
fn send(file: &File, request: &HeaderMap, keep: &str) -> Response<Body> {
    let tag = format!("\"{}\"", file.tag);
    let has_it = request.get(header::IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let packed = if has_it || !takes_gzip(request) { None } else { file.gzipped() };
    let is_packed = packed.is_some();
    let content = match has_it {
        true => Bytes::new(),
        false => packed.unwrap_or_else(|| file.content.clone()),
    };
    let mut answer = Response::new(Body::new(Full::new(content)));
    let headers = answer.headers_mut();
    set(headers, header::CONTENT_TYPE, file.kind);
    set(headers, header::CACHE_CONTROL, keep);
    set(headers, header::VARY, "accept-encoding");
    set(headers, header::ETAG, &tag);
    if is_packed {
        set(headers, header::CONTENT_ENCODING, "gzip");
    }
    if has_it {
        *answer.status_mut() = StatusCode::NOT_MODIFIED;
    }
    answer
}

/// Responds with `index.html`, which serves every route of the console.
fn page(headers: &HeaderMap) -> Response<Body> {
    match files::file("index.html") {
        Some(file) => send(&file, headers, CACHE_REVALIDATE),
        None => {
            let mut answer = plain(StatusCode::SERVICE_UNAVAILABLE, files::MISSING);
            set(answer.headers_mut(), header::CONTENT_TYPE, "text/html; charset=utf-8");
            answer
        }
    }
}

/// Builds the response to a GET or HEAD request.
fn answer(
    state: &PoolState,
    health: impl FnOnce() -> Health,
    path: &str,
    headers: &HeaderMap,
) -> Response<Body> {
    let mut answer = match path.strip_prefix('/').unwrap_or_default() {
        "alive" => {
            let mut answer = match health() {
                Health::Serving => plain(StatusCode::OK, "alive\n"),
                Health::Failing(_) => plain(StatusCode::SERVICE_UNAVAILABLE, "not serving\n"),
            };
            // Allow any origin: consoles loaded from other hosts probe this endpoint to fail over.
            set(answer.headers_mut(), header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
            answer
        }
        "" => page(headers),
        _ if path == CALLBACK_PATH => page(headers),
        file => match files::file(file) {
            Some(found) if file.starts_with("assets/") => send(&found, headers, CACHE_IMMUTABLE),
            Some(found) => send(&found, headers, CACHE_REVALIDATE),
            None if opens_page(file, headers) => page(headers),
            None => plain(StatusCode::NOT_FOUND, NOT_FOUND),
        },
    };
    let headers = answer.headers_mut();
    set(headers, header::CONTENT_SECURITY_POLICY, &policy(state));
    set(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    set(headers, header::REFERRER_POLICY, "no-referrer");
    set(headers, HeaderName::from_static("cross-origin-opener-policy"), "same-origin");
    answer
}

/// Tower layer that serves the web console's files and `/alive`.
#[derive(Clone)]
pub struct WebLayer {
    consensus: Consensus,
}

impl WebLayer {
    /// Creates a layer that looks up the pool's hosts in the local state.
    #[must_use]
    pub fn new(consensus: Consensus) -> Self {
        Self { consensus }
    }
}

impl<S> Layer<S> for WebLayer {
    type Service = Web<S>;

    fn layer(&self, inner: S) -> Web<S> {
        Web { inner, consensus: self.consensus.clone() }
    }
}

/// A service wrapped by [`WebLayer`].
#[derive(Clone)]
pub struct Web<S> {
    inner: S,
    consensus: Consensus,
}

impl<S, A> Service<Request<A>> for Web<S>
where
    S: Service<Request<A>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<A>) -> Self::Future {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let is_upload = is_upload(request.uri().path());
            if is_upload {
                // Relabel uploads as HTTP/2, because the gRPC-web layer refuses every HTTP/1.1 request that is not
                // gRPC-web.
                *request.version_mut() = Version::HTTP_2;
            }
            let answer = self.inner.call(request);
            return match is_upload {
                true => Either::Right(Box::pin(async move { answer.await.map(http_errors::to_http_error) })),
                false => Either::Left(answer),
            };
        }
        let health = || Health::of(&self.consensus);
        let mut answer = answer(&self.consensus.local(), health, request.uri().path(), request.headers());
        if *request.method() == Method::HEAD {
            *answer.body_mut() = Body::empty();
        }
        Either::Right(Box::pin(ready(Ok(answer))))
    }
}
