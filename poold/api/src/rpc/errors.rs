//! Converts errors to the standard gRPC rich error model: a `google.rpc.Status` in `grpc-status-details-bin`, with a
//! `pool.v1.ErrorDetail` among its details.
//!
//! The pool's own programs put a bare `ErrorDetail` in that header, and earlier versions can read nothing else. They
//! are recognised by tonic's default user agent, which begins with `tonic/`, and still get the bare form.

use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use prost::Message;
use prost_types::Any;
use proto::code_name;
use proto::v1::ErrorDetail;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response, header::USER_AGENT};
use tonic::codegen::{Bytes, StdError};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};
use tonic::{Code, Status};
use tower::{Layer, Service};

/// User agent prefix of the pool's own programs.
const OWN_AGENT: &[u8] = b"tonic/";

/// Type URL of an `ErrorDetail` packed in an `Any`.
const DETAIL_TYPE: &str = "type.googleapis.com/pool.v1.ErrorDetail";

/// `google.rpc.Status`.
#[derive(Clone, PartialEq, Message)]
pub struct RpcStatus {
    /// The gRPC status code.
    #[prost(int32, tag = "1")]
    pub code: i32,
    /// The human-readable error message.
    #[prost(string, tag = "2")]
    pub message: String,
    /// Error details; poold always sends exactly one `ErrorDetail`.
    #[prost(message, repeated, tag = "3")]
    pub details: Vec<Any>,
}

/// Rewrites the error details in these headers as a `google.rpc.Status`, which all gRPC libraries can read.
fn enrich(headers: &mut HeaderMap) {
    let Some(status) = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok) else {
        return;
    };
    let detail = match status.details() {
        // Create an `ErrorDetail` if the status has none, so that clients can rely on finding one in every error.
        [] => ErrorDetail { reason: code_name(status.code()), ..ErrorDetail::default() }.encode_to_vec(),
        detail if ErrorDetail::decode(detail).is_ok() => detail.to_vec(),
        // If the status carries details that are not an `ErrorDetail`, leave the headers unchanged.
        _ => return,
    };
    let detail = Any { type_url: DETAIL_TYPE.to_owned(), value: detail };
    let rich =
        RpcStatus { code: status.code().into(), message: status.message().to_owned(), details: vec![detail] };
    let mut metadata = MetadataMap::new();
    metadata.insert_bin("grpc-status-details-bin", BinaryMetadataValue::from_bytes(&rich.encode_to_vec()));
    headers.extend(metadata.into_headers());
}

/// Returns whether the client expects a `google.rpc.Status`.
fn reads_status<B>(request: &Request<B>) -> bool {
    let agent = request.headers().get(USER_AGENT);
    agent.is_none_or(|agent| !agent.as_bytes().starts_with(OWN_AGENT))
}

/// Tower layer that converts the errors of all services to `google.rpc.Status`.
#[derive(Debug, Clone, Copy, Default)]
pub struct ErrorLayer;

impl<S> Layer<S> for ErrorLayer {
    type Service = Enriching<S>;

    fn layer(&self, inner: S) -> Enriching<S> {
        Enriching { inner }
    }
}

/// A service wrapped by [`ErrorLayer`].
#[derive(Debug, Clone)]
pub struct Enriching<S> {
    inner: S,
}

impl<S, A, B> Service<Request<A>> for Enriching<S>
where
    S: Service<Request<A>, Response = Response<B>>,
    S::Future: Send + 'static,
    B: tonic::codegen::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        let is_wanted = reads_status(&request);
        let answer = self.inner.call(request);
        Box::pin(async move {
            let mut answer = answer.await?;
            if !is_wanted {
                return Ok(answer.map(Body::new));
            }
            enrich(answer.headers_mut());
            // A streaming response carries its error in the trailers, so add the error details there too.
            Ok(answer.map(|body| {
                if body.is_end_stream() {
                    return Body::new(body);
                }
                Body::new(body.map_frame(|mut frame| {
                    if let Some(trailers) = frame.trailers_mut() {
                        enrich(trailers);
                    }
                    frame
                }))
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use poold_core::status::detailed;

    async fn told(agent: &str) -> Response<Body> {
        let refuse = |_: Request<Body>| async {
            let status =
                detailed(Code::NotFound, "VM_NOT_FOUND", "vm web", "poolctl vm list", "there is none");
            Ok::<_, std::convert::Infallible>(status.into_http::<Body>())
        };
        let request = Request::builder().header(USER_AGENT, agent).body(Body::empty()).unwrap();
        tower::ServiceExt::oneshot(ErrorLayer.layer(tower::service_fn(refuse)), request).await.unwrap()
    }

    #[tokio::test]
    async fn other_languages_get_a_status_and_earlier_programs_of_ours_what_they_know() {
        let detail = |bytes: &[u8]| ErrorDetail::decode(bytes).unwrap().reason;
        for agent in ["grpc-python/1.80.0 grpc-c/53", "grpc-go/1.75.0", "backup/1.0 tonic/0.14.2"] {
            let status = Status::from_header_map(told(agent).await.headers()).unwrap();
            let rich = RpcStatus::decode(status.details()).unwrap();
            assert_eq!(
                (rich.code, rich.message.as_str()),
                (Code::NotFound as i32, "there is none"),
                "{agent}"
            );
            assert_eq!(rich.details[0].type_url, DETAIL_TYPE);
            assert_eq!(detail(&rich.details[0].value), "VM_NOT_FOUND");
        }
        let status = Status::from_header_map(told("tonic/0.14.2").await.headers()).unwrap();
        assert_eq!(detail(status.details()), "VM_NOT_FOUND");
    }

    #[test]
    fn an_error_without_details_has_a_status_all_the_same_and_a_success_has_none() {
        let enriched = |status: Status| {
            let mut headers = HeaderMap::new();
            status.add_header(&mut headers).unwrap();
            enrich(&mut headers);
            Status::from_header_map(&headers).unwrap()
        };
        assert!(enriched(Status::ok("")).details().is_empty());
        let rich = RpcStatus::decode(enriched(Status::invalid_argument("what?")).details()).unwrap();
        assert_eq!((rich.code, rich.message.as_str()), (Code::InvalidArgument as i32, "what?"));
        assert_eq!(ErrorDetail::decode(&rich.details[0].value[..]).unwrap().reason, "INVALID_ARGUMENT");
        // Check that `enrich` leaves a status's details unchanged if they are not a valid `ErrorDetail`.
        let other = Status::with_details(Code::Internal, "", vec![0xff, 0xff, 0x01].into());
        assert_eq!(enriched(other).details(), [0xff, 0xff, 0x01]);
    }
}
