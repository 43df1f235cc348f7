//! Minimal server during startup admission: answers only other starting hosts. Browsers get a self-refreshing
//! "starting" page.
//!
//! This server prevents a deadlock after a power failure, when all hosts ask each other at once and none serves before
//! it has asked.

use super::{DRAIN, ServerError, connections::Connections, incoming::incoming, tls};
use futures::future::{Either, Ready, ready};
use poold_core::{
    identity::SharedIdentity,
    starts::{StartApi, Starts},
};
use proto::v1::start_service_server::{SERVICE_NAME, StartServiceServer};
use std::task::{Context, Poll};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::{
    Status,
    body::Body,
    codegen::http::{self, HeaderValue, Method, StatusCode, header},
    transport::Server,
};
use tower::{Layer, Service};

/// Maximum number of connections while the daemon is starting: one for each other host, plus some for clients, which
/// are turned away.
const CONNECTIONS_MAX: usize = 128;

/// The page that browsers get during startup. It reloads every 2 s.
const PAGE: &str = "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" \
content=\"width=device-width,initial-scale=1\"><meta name=\"color-scheme\" content=\"light dark\"><meta \
http-equiv=\"refresh\" content=\"2\"><title>Starting</title><style>body{font:16px/1.5 \
system-ui,sans-serif;max-width:34em;margin:15vh auto;padding:0 1em}</style><h1>This host is starting</h1><p>It checks with \
the other hosts of the pool first, which takes a few seconds. This page then reloads automatically.</p><p>The other hosts \
keep running meanwhile, and each of them shows the whole pool.</p>";

/// Answers other hosts' queries about their daemon start counters until `done` completes, then returns the listener.
///
/// # Errors
/// Fails if the identity is unusable or the listener can't be duplicated.
pub async fn answer_starts<T>(
    listener: TcpListener,
    identity: &SharedIdentity,
    starts: Starts,
    done: impl Future<Output = T>,
) -> Result<(TcpListener, T), ServerError> {
    let listener = listener.into_std().map_err(ServerError::Port)?;
    let shared = TcpListener::from_std(listener.try_clone().map_err(ServerError::Port)?);
    let table = Connections::new(CONNECTIONS_MAX);
    let (tls::Admitted { control, others }, doorman) =
        tls::secured(incoming(shared.map_err(ServerError::Port)?, table.clone()), identity)?;
    let ended = CancellationToken::new();
    let server = Server::builder()
        .accept_http1(true)
        .layer(super::note_requests(&table))
        .layer(OnlyStarts)
        .add_service(StartServiceServer::new(StartApi::new(starts, None)))
        .serve_with_incoming_shutdown(
            futures::stream::select(control, others),
            ended.clone().cancelled_owned(),
        );
    let mut server = tokio::spawn(server);
    let outcome = done.await;
    ended.cancel();
    if tokio::time::timeout(DRAIN, &mut server).await.is_err() {
        server.abort();
        let _ = server.await;
    }
    // Wait for the acceptor task, which holds a duplicate of the listener.
    let _ = doorman.await;
    Ok((TcpListener::from_std(listener).map_err(ServerError::Port)?, outcome))
}

/// Middleware for a starting daemon that rejects every call except `StartService` queries as unavailable, so that
/// clients try the next host.
#[derive(Clone)]
struct OnlyStarts;

impl<S> Layer<S> for OnlyStarts {
    type Service = Filter<S>;

    fn layer(&self, inner: S) -> Filter<S> {
        Filter { inner }
    }
}

#[derive(Clone)]
struct Filter<S> {
    inner: S,
}

/// Returns the "starting" page. Its status 503 tells programs, such as other hosts' consoles, that this host is not
/// serving.
fn page() -> http::Response<Body> {
    let mut answer = http::Response::new(Body::new(PAGE.to_owned()));
    *answer.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CACHE_CONTROL, "no-store"),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
        ),
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
    ];
    answer.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    answer
}

impl<S, A> Service<http::Request<A>> for Filter<S>
where
    S: Service<http::Request<A>, Response = http::Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<A>) -> Self::Future {
        let service = request.uri().path().strip_prefix('/').and_then(|path| path.split_once('/'));
        match service {
            Some((SERVICE_NAME, _)) => Either::Left(self.inner.call(request)),
            // Answer `GET` and `HEAD` with a web page; gRPC uses neither method.
            _ if matches!(*request.method(), Method::GET | Method::HEAD) => Either::Right(ready(Ok(page()))),
            _ => Either::Right(ready(Ok(Status::unavailable("this host is starting").into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use std::convert::Infallible;
    use tower::ServiceExt as _;

    async fn asked(method: Method, path: &str) -> http::Response<Body> {
        let inner = |_: http::Request<()>| async { Ok::<_, Infallible>(http::Response::new(Body::empty())) };
        let request = http::Request::builder().method(method).uri(path).body(()).unwrap();
        OnlyStarts.layer(tower::service_fn(inner)).oneshot(request).await.unwrap()
    }

    #[tokio::test]
    async fn a_browser_hears_that_the_host_starts_and_asks_again() {
        for path in ["/", "/vms/web", "/alive"] {
            let answer = asked(Method::GET, path).await;
            assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE, "{path}");
            assert_eq!(answer.headers()[header::CONTENT_TYPE], "text/html; charset=utf-8");
            let page = answer.into_body().collect().await.unwrap().to_bytes();
            let page = String::from_utf8_lossy(&page).into_owned();
            assert!(page.contains("is starting") && page.contains("http-equiv=\"refresh\""), "{page}");
        }
    }

    #[tokio::test]
    async fn a_client_of_grpc_is_sent_to_another_host() {
        let answer = asked(Method::POST, "/pool.v1.VmService/List").await;
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::Unavailable);
        let answer = asked(Method::POST, &format!("/{SERVICE_NAME}/Ask")).await;
        assert!(Status::from_header_map(answer.headers()).is_none(), "it is passed on");
    }
}
