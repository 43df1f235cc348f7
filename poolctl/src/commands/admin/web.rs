//! The `poolctl web` command: a local proxy that serves the web console to a browser, authenticated with the
//! credentials of this configuration.
//!
//! ```text
//!  browser ──HTTP/1.1, loopback──▶ poolctl web ──HTTP/2, mTLS──▶ any host
//!     1. the URL with its single-use key ─▶ a cookie, and a secret in the page's storage
//!     2. GET of the console's public files ─▶ needs the cookie
//!     3. every call ─▶ needs the secret in a header
//! ```
//! An admitted request has all of the user's rights, so the proxy listens only on loopback. The key is single-use,
//! because it could be read from the terminal's history. Browsers send cookies to every port of an address (RFC 6265,
//! 8.5), whereas storage is separate per port, so the cookie alone authorizes no call. Cross-site requests are rejected
//! by their `Host` and `Origin` headers.
//!
//! The proxy injects a script into the page that sends the secret, so the pages of older hosts work too.

use crate::{
    client::{Client, call},
    failure::Failure,
    loopback,
    output::hint,
    session::Session,
};
use clap::Args;
use futures::{StreamExt as _, stream::FuturesUnordered};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use proto::v1::{WhoAmIRequest, user_service_client::UserServiceClient};
use std::cell::Cell;
use std::convert::Infallible;
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;
use tonic::codegen::Bytes;

/// Maximum number of concurrent connections. A browser opens 6.
const CONNECTIONS_MAX: usize = 64;

/// Maximum request body size: one upload chunk plus its framing.
const REQUEST_BYTES_MAX: usize = proto::limits::api::UPLOAD_CHUNK_BYTES_MAX + 1024;

/// Hop-by-hop headers, which the proxy must not forward.
const HOP_BY_HOP_HEADERS: [HeaderName; 6] = [
    header::CONNECTION,
    header::HOST,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::CONTENT_LENGTH,
];

/// The script that the proxy injects into the console's page to store and send the proxy's secret, the script's URL
/// path, and the HTTP header that carries the secret.
const SCRIPT: &str = include_str!("../../../../web/proxy/secret.js");
const SCRIPT_PATH: &str = "/poolctl-web.js";
const SECRET_HEADER: &str = "poolctl-web-secret";

/// Maximum size of an HTML page from a host. The console's page is about 1 KiB.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// `poolctl web …`
#[derive(Debug, Args)]
pub struct WebArguments {
    /// Local port, for example to forward it with `ssh -L` [default: any free one]
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
}

/// Serves the web console until it is interrupted.
///
/// # Errors
/// Fails if the port can't be bound or the pool is unreachable.
pub async fn run(arguments: WebArguments, session: &mut Session) -> Result<(), Failure> {
    let user = call!(session.client, UserServiceClient, who_am_i, WhoAmIRequest {}).await?;
    let (listener, port) = loopback::listen(arguments.port).await?;
    let door = ProxyAuth::new(port);
    session.output.raw(format!("{}\n", door.address()).as_bytes())?;
    hint(&format!(
        "Open this address in a browser on this machine; it works once. You are logged in as user {} with the \
         role {} until you press Ctrl-C.",
        user.name, user.role
    ));
    serve(listener, &door, &session.client).await;
    Ok(())
}

async fn serve(listener: TcpListener, door: &ProxyAuth, client: &Client) {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            stream = loopback::accept(&listener), if connections.len() < CONNECTIONS_MAX => {
                connections.push(converse(stream, door, client));
            }
            Some(()) = connections.next() => {}
        }
    }
}

async fn converse(stream: TcpStream, door: &ProxyAuth, client: &Client) {
    let service =
        service_fn(|request| async move { Ok::<_, Infallible>(answer(request, door, client).await) });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new());
    // Ignore errors, such as a browser closing the connection.
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

async fn answer(request: Request<Incoming>, door: &ProxyAuth, client: &Client) -> Response<Body> {
    if request.uri().path() == SCRIPT_PATH {
        let mut answer = page(StatusCode::OK, SCRIPT);
        answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/javascript"));
        return answer;
    }
    match door.admit(request.method(), request.uri().query(), request.headers()) {
        // The JSON API answers GET too, for which the cookie must not be enough.
        Admission::Allow
            if request.uri().path().starts_with("/api/") && !door.has_secret(request.headers()) =>
        {
            page(StatusCode::FORBIDDEN, "Send API calls to a host of the pool, with an access token.")
        }
        Admission::Allow => pass_on(request, client).await,
        Admission::Welcome { cookie, secret } => {
            // Use a meta refresh instead of an HTTP redirect: after a cross-site link, browsers would omit the SameSite
            // cookie from the redirect.
            let mut answer = page(
                StatusCode::OK,
                &format!(
                    "<!doctype html><meta charset=\"utf-8\"><script src=\"{SCRIPT_PATH}\" data-secret=\"{secret}\"></script>\
                     <meta http-equiv=\"refresh\" content=\"0;url=/\"><title>Pool</title>"
                ),
            );
            if let Ok(cookie) = HeaderValue::from_str(&cookie) {
                answer.headers_mut().insert(header::SET_COOKIE, cookie);
            }
            answer
        }
        Admission::Deny(why) => page(
            StatusCode::FORBIDDEN,
            &format!(
                "<!doctype html><meta charset=\"utf-8\"><title>Not open</title><h1>Not open</h1><p>{why}</p>"
            ),
        ),
    }
}

fn page(status: StatusCode, text: &str) -> Response<Body> {
    let mut answer = Response::new(Body::new(Full::new(Bytes::from(text.to_owned()))));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'none'; script-src 'self'; frame-ancestors 'none'"),
    );
    answer
}

async fn pass_on(request: Request<Incoming>, client: &Client) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let Ok(body) = Limited::new(body, REQUEST_BYTES_MAX).collect().await else {
        return page(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large, or was interrupted");
    };
    for name in HOP_BY_HOP_HEADERS {
        head.headers.remove(name);
    }
    // Remove the proxy's cookie, which the pool host would mistake for one of its own login session cookies.
    head.headers.remove(header::COOKIE);
    head.headers.remove(SECRET_HEADER);
    if !head.uri.path().starts_with("/assets/") {
        // This request may be for the web console's HTML page, into which `with_script` injects a script. Disable
        // compression and 304 responses, so that the page arrives as plain text.
        head.headers.remove(header::ACCEPT_ENCODING);
        head.headers.remove(header::IF_NONE_MATCH);
    }
    let mut copy = Request::new(body.to_bytes());
    *copy.method_mut() = head.method;
    *copy.uri_mut() = head.uri;
    *copy.headers_mut() = head.headers;
    match client.forward(&copy).await {
        Ok(answer) => with_script(answer).await,
        Err(failure) => page(StatusCode::BAD_GATEWAY, &escaped(&failure.to_string())),
    }
}

/// Injects a script tag for `SCRIPT_PATH` into an HTML response, ahead of the page's own scripts. Other responses pass
/// through unchanged.
async fn with_script(answer: Response<Body>) -> Response<Body> {
    if !answer
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"))
    {
        return answer;
    }
    let (mut head, body) = answer.into_parts();
    let Ok(body) = Limited::new(body, PAGE_BYTES_MAX).collect().await else {
        return page(StatusCode::BAD_GATEWAY, "the host's page is too large, or was interrupted");
    };
    let script = format!("<head><script src=\"{SCRIPT_PATH}\"></script>");
    let text = String::from_utf8_lossy(&body.to_bytes()).replacen("<head>", &script, 1);
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.remove(header::ETAG);
    Response::from_parts(head, Body::new(Full::new(Bytes::from(text))))
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// The credentials with which the local web console proxy authenticates its browser.
struct ProxyAuth {
    port: u16,
    /// Single-use key in the printed URL, or `None` once it has been used.
    key: Cell<Option<String>>,
    /// Cookie that authorizes requests for static files.
    cookie: String,
    /// Secret that authorizes API calls.
    secret: String,
}

/// Access decision for a browser's request.
#[derive(Debug, PartialEq, Eq)]
enum Admission {
    Allow,
    /// The request's URL carries the valid single-use login key, so the browser is given a cookie and a secret.
    Welcome {
        cookie: String,
        secret: String,
    },
    Deny(&'static str),
}

impl ProxyAuth {
    fn new(port: u16) -> Self {
        let secret = || uuid::Uuid::new_v4().simple().to_string();
        // Cookies are shared across ports, so include the port in the name to keep concurrent proxies apart.
        Self {
            port,
            key: Cell::new(Some(secret())),
            cookie: format!("poolctl-{port}={}", secret()),
            secret: secret(),
        }
    }

    fn address(&self) -> String {
        let key = self.key.take();
        let address = format!("http://127.0.0.1:{}/?key={}", self.port, key.as_deref().unwrap_or_default());
        self.key.set(key);
        address
    }

    fn has_secret(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(SECRET_HEADER).and_then(|value| value.to_str().ok());
        given.is_some_and(|given| is_same(given, &self.secret))
    }

    fn admit(&self, method: &Method, query: Option<&str>, headers: &HeaderMap) -> Admission {
        let text = |name: HeaderName| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let names = ["127.0.0.1", "localhost"].map(|name| format!("{name}:{}", self.port));
        let Some(host) = text(header::HOST).filter(|host| names.iter().any(|name| name == host)) else {
            return Admission::Deny("There is no web console at this address.");
        };
        let is_own = |origin: &str| origin.strip_prefix("http://") == Some(host);
        let reads = matches!(*method, Method::GET | Method::HEAD);
        if !text(header::ORIGIN).map_or(reads, is_own) {
            return Admission::Deny("Cross-origin requests are not allowed.");
        }
        let mut cookies = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
        let is_admitted = if reads {
            cookies.any(|line| line.split(';').any(|cookie| is_same(cookie.trim(), &self.cookie)))
        } else {
            self.has_secret(headers)
        };
        if is_admitted {
            return Admission::Allow;
        }
        let given = query.and_then(|query| query.strip_prefix("key="));
        let key = self.key.take();
        match (given, key) {
            (Some(given), Some(key)) if *method == Method::GET && is_same(given, &key) => {
                Admission::Welcome {
                    cookie: format!("{}; Path=/; HttpOnly; SameSite=Strict", self.cookie),
                    secret: self.secret.clone(),
                }
            }
            (_, key) => {
                self.key.set(key);
                Admission::Deny(
                    "An address of `poolctl web` works once, in one browser. Run the command again to get a new address.",
                )
            }
        }
    }
}

/// Compares secrets in constant time.
fn is_same(given: &str, secret: &str) -> bool {
    let differences = given.bytes().zip(secret.bytes()).fold(0, |all, (one, other)| all | (one ^ other));
    given.len() == secret.len() && differences == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(all: &[(HeaderName, &str)]) -> HeaderMap {
        all.iter().map(|(name, value)| (name.clone(), HeaderValue::from_str(value).unwrap())).collect()
    }

    #[test]
    fn the_key_opens_once_and_then_calls_need_the_secret() {
        let door = ProxyAuth::new(8000);
        let host = (header::HOST, "127.0.0.1:8000");
        let address = door.address();
        let key = address.strip_prefix("http://127.0.0.1:8000/?").unwrap();
        let bare = headers(std::slice::from_ref(&host));
        assert!(matches!(door.admit(&Method::GET, None, &bare), Admission::Deny(_)));
        assert!(matches!(door.admit(&Method::GET, Some("key=wrong"), &bare), Admission::Deny(_)));
        let Admission::Welcome { cookie, secret } = door.admit(&Method::GET, Some(key), &bare) else {
            panic!("{key}")
        };
        assert!(cookie.ends_with("HttpOnly; SameSite=Strict"));
        assert!(matches!(door.admit(&Method::GET, Some(key), &bare), Admission::Deny(_)), "it was used");
        let shown = format!("other=1; {}", cookie.split(';').next().unwrap());
        let mut known = vec![host, (header::COOKIE, shown.as_str())];
        assert_eq!(door.admit(&Method::GET, None, &headers(&known)), Admission::Allow);
        known.push((header::ORIGIN, "http://127.0.0.1:8000"));
        for method in [Method::POST, Method::PUT, Method::DELETE] {
            let with_cookie = door.admit(&method, None, &headers(&known));
            assert!(matches!(with_cookie, Admission::Deny(_)), "every local server gets the cookie");
        }
        known.push((HeaderName::from_static(SECRET_HEADER), &secret));
        assert_eq!(door.admit(&Method::POST, None, &headers(&known)), Admission::Allow);
    }

    #[test]
    fn pages_from_elsewhere_are_refused_even_with_the_cookie() {
        let door = ProxyAuth::new(8000);
        let cookie = door.cookie.clone();
        let asked = |method: Method, host: &str, origin: Option<&str>| {
            let mut all = vec![(header::HOST, host), (header::COOKIE, cookie.as_str())];
            all.push((HeaderName::from_static(SECRET_HEADER), &door.secret));
            all.extend(origin.map(|origin| (header::ORIGIN, origin)));
            door.admit(&method, None, &headers(&all))
        };
        assert_eq!(asked(Method::GET, "localhost:8000", None), Admission::Allow);
        for (method, host, origin) in [
            // These must be rejected: DNS rebinding, a wrong port, form posts from other origins, and a POST without an
            // `Origin`.
            (Method::GET, "rebound.example:8000", None),
            (Method::GET, "127.0.0.1:8001", None),
            (Method::POST, "127.0.0.1:8000", Some("https://pages.example")),
            (Method::POST, "127.0.0.1:8000", Some("http://localhost:8000")),
            (Method::POST, "127.0.0.1:8000", Some("null")),
            (Method::POST, "127.0.0.1:8000", None),
        ] {
            assert!(
                matches!(asked(method.clone(), host, origin), Admission::Deny(_)),
                "{method} {host} {origin:?}"
            );
        }
    }
}
