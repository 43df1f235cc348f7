//! HTTP for scrapers and load balancers: one request for each connection.

use super::{Health, Refusals, Sources};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use poold_core::looks::Looks;
use std::convert::Infallible;
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Connections at a time: a few scrapers and a load balancer.
const CONNECTIONS_MAX: usize = 16;

/// Largest head of a request in bytes, the least that hyper can be told. A larger one is answered with 431.
const HEAD_BYTES_MAX: usize = 8192;

/// Time for a connection, so that a silent one does not hold its place.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Between two looks at what the processes of volumes have refused: one that has ended says it no more.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after a connection could not be accepted.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Serves until the shutdown.
pub async fn serve(listener: TcpListener, sources: Sources, shutdown: CancellationToken) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let refusals = Arc::new(Mutex::new(Refusals::default()));
    let mut looks = Looks::every(LOOK_INTERVAL);
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let stream = tokio::select! {
            () = looks.next() => {
                lock(&refusals).count(&sources.supervisor.processes());
                continue;
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "a metrics connection could not be accepted");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            },
            () = shutdown.cancelled() => return,
        };
        let (sources, refusals) = (sources.clone(), refusals.clone());
        tokio::spawn(async move {
            // A client that goes away or says nothing is nobody's problem.
            let page = |path: &str| page(path, &sources, &refusals);
            let _ = tokio::time::timeout(EXCHANGE_TIMEOUT, exchange(stream, page)).await;
            drop(place);
        });
    }
}

fn lock(refusals: &Mutex<Refusals>) -> MutexGuard<'_, Refusals> {
    // Whatever a panic left of them is a count.
    refusals.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Status and text for a path; none if there is nothing.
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

/// Answers one request, with what `page` has for its path.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    page: impl Fn(&str) -> Option<(StatusCode, String)>,
) -> hyper::Result<()> {
    let service =
        service_fn(|request: Request<Incoming>| ready(Ok::<_, Infallible>(answer(&request, &page))));
    let mut server = http1::Builder::new();
    // Some clients close their side as soon as they have asked. The timeout is that of the whole connection.
    server.keep_alive(false).half_close(true).header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX);
    server.serve_connection(TokioIo::new(stream), service).await
}

fn answer<B>(
    request: &Request<B>,
    page: impl Fn(&str) -> Option<(StatusCode, String)>,
) -> Response<Full<Bytes>> {
    let (status, text) = if matches!(*request.method(), Method::GET | Method::HEAD) {
        let none = || (StatusCode::NOT_FOUND, "there are /metrics and /healthz\n".to_owned());
        page(request.uri().path()).unwrap_or_else(none)
    } else {
        (StatusCode::BAD_REQUEST, "GET and HEAD only\n".to_owned())
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// What comes back for some bytes: the head and the body.
    async fn asked(request: &str) -> (String, String) {
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let page = |path: &str| (path == "/healthz").then(|| (StatusCode::OK, "ok\n".to_owned()));
        let served = tokio::spawn(exchange(server, page));
        client.write_all(request.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        // Whether the request was one is in the answer.
        let _ = served.await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_lowercase(), body.to_owned())
    }

    #[tokio::test]
    async fn a_head_gets_what_a_get_does_but_the_body() {
        for (path, status, text) in [
            ("/healthz", "200 ok", "ok\n"),
            ("/healthz?x=1", "200 ok", "ok\n"),
            ("/other", "404 not found", "there are /metrics and /healthz\n"),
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
