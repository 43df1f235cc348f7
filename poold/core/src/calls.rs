//! Helpers for tower layers that wrap all services: the list of gRPC methods, and buffered requests that can be served
//! more than once.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use prost::Message as _;
use proto::limits::GRPC_MESSAGE_BYTES_MAX;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::codegen::http::request::Parts;

/// A gRPC method of the API.
pub struct Method {
    /// The request path: `/package.Service/Method`.
    pub path: String,
    /// The full name of the request type: `.package.Message`.
    pub input: String,
    /// Whether the method has a single request and a single response.
    pub is_unary: bool,
}

/// Decodes the API's protobuf descriptors, which gRPC reflection also serves.
pub fn descriptors() -> prost_types::FileDescriptorSet {
    prost_types::FileDescriptorSet::decode(proto::DESCRIPTORS).expect("the descriptors are our own")
}

/// Iterates over all methods in a descriptor set.
pub fn methods(set: &prost_types::FileDescriptorSet) -> impl Iterator<Item = Method> + '_ {
    let services =
        set.file.iter().flat_map(|file| file.service.iter().map(move |service| (file.package(), service)));
    services.flat_map(|(package, service)| {
        service.method.iter().map(move |method| Method {
            path: format!("/{package}.{}/{}", service.name(), method.name()),
            input: method.input_type().to_owned(),
            is_unary: !method.client_streaming() && !method.server_streaming(),
        })
    })
}

/// Returns the paths of all methods served on a host's port. The methods of VM processes are served on unix sockets
/// instead.
pub fn paths_of_hosts() -> Vec<String> {
    let set = descriptors();
    methods(&set).map(|method| method.path).filter(|path| !path.starts_with("/pool.v1.Machine/")).collect()
}

/// Takes the service that `poll_ready` was called on, for use in a future, and leaves a clone in its place. Only the
/// original is known to be ready.
pub fn take_ready<S: Clone>(service: &mut S) -> S {
    let waiting = service.clone();
    std::mem::replace(service, waiting)
}

/// An HTTP request with a fully buffered body, which can be served repeatedly.
pub struct BufferedRequest {
    parts: Parts,
    content: Bytes,
}

impl BufferedRequest {
    /// Reads a request's whole body into memory.
    ///
    /// # Errors
    /// The body is interrupted or exceeds the gRPC message limit; the error holds the request's head and the cause.
    #[expect(clippy::result_large_err, reason = "both cases hold a request")]
    pub async fn read(request: Request<Body>) -> Result<Self, (Self, Status)> {
        let (parts, body) = request.into_parts();
        match Limited::new(body, GRPC_MESSAGE_BYTES_MAX).collect().await {
            Ok(content) => Ok(Self { parts, content: content.to_bytes() }),
            Err(cause) => Err((Self { parts, content: Bytes::new() }, Status::from_error(cause))),
        }
    }

    /// Returns the request's buffered body.
    pub fn content(&self) -> &[u8] {
        &self.content
    }

    /// Replaces the body.
    pub fn set_content(&mut self, content: Vec<u8>) {
        self.parts.headers.remove("content-length");
        self.content = content.into();
    }

    /// Builds a new HTTP request from the buffered head and body, so that the call can be served again.
    pub fn request(&self) -> Request<Body> {
        Request::from_parts(self.parts.clone(), Body::new(Full::new(self.content.clone())))
    }
}
