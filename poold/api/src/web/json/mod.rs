//! JSON over HTTP: every public call as `/api/v1/Service/Method`, derived from the protobuf descriptors.
//!
//! ```text
//!  /api/v1/VmService/List ─▶ request: JSON to gRPC ─▶ all other layers, the service ─▶ response: gRPC to JSON
//!  /openapi.json          ─▶ the OpenAPI description
//! ```
//! The layer only translates. A request keeps its headers and its TLS identity, so authentication, revocation and
//! auditing are those of gRPC. The descriptors are loaded by the first request.

mod calls;
mod failure;
mod openapi;
mod request;
mod response;

use bytes::Bytes;
use calls::Call;
use failure::Failure;
use futures::future::{BoxFuture, Either};
use http_body_util::Full;
use poold_core::calls::take_ready;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Method, Request, Response, header};
use tower::{Layer, Service};

/// Paths of the OpenAPI description. Like gRPC reflection, it needs no credentials.
const DESCRIPTION_PATHS: [&str; 2] = ["/openapi.json", "/api/v1/openapi.json"];

/// Media types of a single message, and of a stream with one message on each line.
const JSON: &str = "application/json";
const NDJSON: &str = "application/x-ndjson";

/// Tower layer that serves the JSON API. It must wrap the access layer and the web console's layer.
#[derive(Debug, Clone, Copy)]
pub struct JsonLayer;

impl<S> Layer<S> for JsonLayer {
    type Service = Transcoder<S>;

    fn layer(&self, inner: S) -> Transcoder<S> {
        Transcoder { inner }
    }
}

/// A service wrapped by [`JsonLayer`].
#[derive(Clone)]
pub struct Transcoder<S> {
    inner: S,
}

impl<S> Service<Request<Body>> for Transcoder<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let path = request.uri().path();
        if path.split('/').nth(1) != Some("api") && !DESCRIPTION_PATHS.contains(&path) {
            return Either::Left(self.inner.call(request));
        }
        let mut inner = take_ready(&mut self.inner);
        let send: SendGrpc = Box::new(move |request| {
            let answer = inner.call(request);
            Box::pin(async { answer.await.map_err(|_| Status::internal("the gRPC server has failed")) })
        });
        let answer = serve(request, send);
        Either::Right(Box::pin(async { Ok(answer.await) }))
    }
}

/// Passes a request to the inner service, whose type is erased to keep the generic code small.
type SendGrpc = Box<dyn FnOnce(Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Status>> + Send>;

fn serve(request: Request<Body>, send: SendGrpc) -> BoxFuture<'static, Response<Body>> {
    Box::pin(async {
        let is_head = request.method() == Method::HEAD;
        let mut answer = route(request, send).await.unwrap_or_else(Failure::into_response);
        let headers = answer.headers_mut();
        headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static(JSON));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if is_head { answer.map(|_| Body::empty()) } else { answer }
    })
}

async fn route(request: Request<Body>, send: SendGrpc) -> Result<Response<Body>, Failure> {
    let request = request::receive_if_small(request).await?;
    let (method, path) = (request.method(), request.uri().path());
    let is_get = matches!(*method, Method::GET | Method::HEAD);
    if DESCRIPTION_PATHS.contains(&path) {
        if !is_get {
            return Err(Failure::wrong_method(method, path, "GET, HEAD"));
        }
        return Ok(response_of(blocking(openapi::document).await?));
    }
    let call: &Call = blocking(calls::all).await?.get(path).ok_or_else(|| Failure::unknown_path(path))?;
    if method != Method::POST && !(is_get && call.allows_get()) {
        let allowed = if call.allows_get() { "GET, HEAD, POST" } else { "POST" };
        return Err(Failure::wrong_method(method, path, allowed));
    }
    let (request, body_failure) = request::to_grpc(call, request)?;
    let answer = send(request).await?;
    match body_failure.get() {
        Some(failure) => Err(failure.clone()),
        None => Ok(response::from_grpc(call, answer).await),
    }
}

fn response_of(content: impl Into<Bytes>) -> Response<Body> {
    Response::new(Body::new(Full::new(content.into())))
}

/// Runs a conversion outside the runtime's workers, where a large one would delay Raft and the leases.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|panic| Status::internal(panic.to_string()))
}
