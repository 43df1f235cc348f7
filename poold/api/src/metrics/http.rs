//! HTTP server for `/metrics` and `/healthz`; it handles one request per connection.

use super::{Health, Refusals, Sources};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use poold_core::polling::PollTimer;
use std::convert::Infallible;
use std::future::ready;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Maximum number of concurrent connections, enough for a few scrapers and a load balancer.
const CONNECTIONS_MAX: usize = 16;

/// Maximum size of a request head in bytes, the smallest that hyper allows. A larger head gets status 431.
const HEAD_BYTES_MAX: usize = 8192;

/// Timeout for a whole connection, so that an idle client can't hold a connection slot.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval for sampling the volume processes' counts of refused NBD connections, which are lost when a process exits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before retrying after `accept` fails.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Serves `/metrics` and `/healthz` until the daemon shuts down.
pub async fn serve(
    listener: TcpListener,
    sources: Sources,
    token_file: Option<PathBuf>,
    shutdown: CancellationToken,
) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let refusals = Arc::new(Mutex::new(Refusals::default()));
    let mut ticks = PollTimer::every(POLL_INTERVAL);
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let stream = tokio::select! {
            () = ticks.next() => {
                lock(&refusals).count(&sources.supervisor.processes());
                continue;
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "failed to accept a metrics connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            },
            () = shutdown.cancelled() => return,
        };
        let (sources, refusals, token_file) = (sources.clone(), refusals.clone(), token_file.clone());
        tokio::spawn(async move {
            // Ignore errors and timeouts: a client that disconnects or stays idle is harmless.
            let page = |path: &str| page(path, &sources, &refusals);
            let _ = tokio::time::timeout(EXCHANGE_TIMEOUT, exchange(stream, token_file, page)).await;
            drop(place);
        });
    }
}

fn lock(refusals: &Mutex<Refusals>) -> MutexGuard<'_, Refusals> {
    // Ignore lock poisoning: the refusal counters remain valid after a panic.
    refusals.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the HTTP status and body for a path, or `None` for an unknown path.
fn page(path: &str, sources: &Sources, refusals: &Mutex<Refusals>) -> Option<(StatusCode, String)> {
    match path {
        "/metrics" => Some((StatusCode::OK, sources.text_with(&mut lock(refusals)))),
        "/healthz" => Some(match sources.health() {
            Health::Serving => (StatusCode::OK, "ok\n".to_owned()),
            Health::Failing(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        }),
        _ => None,
    }
}

/// Serves one HTTP request on `stream`. `page` maps the request's path to the response's status and body.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    token_file: Option<PathBuf>,
    page: impl Fn(&str) -> Option<(StatusCode, String)>,
) -> hyper::Result<()> {
    // The file is read for each scrape, so that the token can change. If it is unreadable or empty, nothing matches.
    let token = match token_file {
        Some(file) => Some(tokio::fs::read_to_string(&file).await.unwrap_or_else(|error| {
            tracing::warn!(file = %file.display(), %error, "can't read `metrics_token_file`");
            String::new()
        })),
        None => None,
    };
    let service = service_fn(|request: Request<Incoming>| {
        let is_allowed = token.as_ref().is_none_or(|token| has_token(&request, token.trim()));
        let guarded = |path: &str| match path {
            "/metrics" if !is_allowed => Some((
                StatusCode::UNAUTHORIZED,
                "send the token in `metrics_token_file` as a bearer token\n".to_owned(),
            )),
            _ => page(path),
        };
        ready(Ok::<_, Infallible>(answer(&request, guarded)))
    });
    let mut server = http1::Builder::new();
    // Allow half-close, which some clients do right after sending the request. No header read timeout is needed,
    // because the connection's timeout covers it.
    server.keep_alive(false).half_close(true).header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX);
    server.serve_connection(TokioIo::new(stream), service).await
}

fn answer<B>(
    request: &Request<B>,
    page: impl Fn(&str) -> Option<(StatusCode, String)>,
) -> Response<Full<Bytes>> {
    let (status, text) = if matches!(*request.method(), Method::GET | Method::HEAD) {
        let none = || (StatusCode::NOT_FOUND, "not found; use /metrics or /healthz\n".to_owned());
        page(request.uri().path()).unwrap_or_else(none)
    } else {
        (StatusCode::BAD_REQUEST, "GET and HEAD only\n".to_owned())
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    if status == StatusCode::UNAUTHORIZED {
        headers.insert("www-authenticate", HeaderValue::from_static("Bearer"));
    }
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Compares hashes, which takes constant time.
fn has_token<B>(request: &Request<B>, token: &str) -> bool {
    let given = request.headers().get("authorization").and_then(|value| value.to_str().ok()?.split_once(' '));
    given.is_some_and(|(scheme, given)| {
        scheme.eq_ignore_ascii_case("bearer")
            && !token.is_empty()
            && blake3::hash(given.as_bytes()) == blake3::hash(token.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Sends a raw request, and returns the head and body of the response.
    async fn asked(request: &str) -> (String, String) {
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let page = |path: &str| (path == "/healthz").then(|| (StatusCode::OK, "ok\n".to_owned()));
        let served = tokio::spawn(exchange(server, None, page));
        client.write_all(request.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        // Ignore the server's result: the response shows whether the request was valid.
        let _ = served.await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_lowercase(), body.to_owned())
    }

    #[tokio::test]
    async fn a_head_gets_what_a_get_does_but_the_body() {
        for (path, status, text) in [
            ("/healthz", "200 ok", "ok\n"),
            ("/healthz?x=1", "200 ok", "ok\n"),
            ("/other", "404 not found", "not found; use /metrics or /healthz\n"),
        ] {
            let (get, body) = asked(&format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
            assert!(get.starts_with(&format!("http/1.1 {status}\r\n")) && body == text, "{get} {body}");
            let (head, nothing) = asked(&format!("HEAD {path} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
            assert_eq!(nothing, "");
            for answer in [get, head] {
                let length = format!("content-length: {}", text.len());
                for line in [&length, "content-type: text/plain; version=0.0.4", "connection: close"] {
                    assert!(answer.lines().any(|found| found == line), "{line} is not in {answer}");
                }
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_get_and_no_head_is_refused() {
        let long = format!("GET /healthz HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(HEAD_BYTES_MAX));
        for (request, status) in [
            ("POST /healthz HTTP/1.1\r\nHost: x\r\n\r\n", "400"),
            ("head /healthz HTTP/1.1\r\nHost: x\r\n\r\n", "400"),
            ("GET\r\n\r\n", "400"),
            (&long, "431"),
        ] {
            let (head, _) = asked(request).await;
            assert!(head.starts_with(&format!("http/1.1 {status} ")), "{request}: {head}");
        }
    }
}
