//! Redirects a plain HTTP request on the TLS port to HTTPS, for users who type the address without a scheme.

use super::{plain, set};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::future::ready;
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::http::uri::{Authority, PathAndQuery};
use tonic::codegen::http::{Request, Response, StatusCode, header};

/// Maximum size of the request line and headers.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Answers one request if the client speaks plain HTTP, and returns whether it does. Otherwise the stream stays unread.
/// The caller limits the time.
pub async fn redirect_plain_http(stream: &mut TcpStream) -> bool {
    // HTTP begins with the name of a method, and TLS with the record type 22.
    let mut first = [0];
    if stream.peek(&mut first).await.is_err() || !first[0].is_ascii_uppercase() {
        return false;
    }
    let service = service_fn(|request| ready(Ok::<_, Infallible>(redirect(&request))));
    let mut server = http1::Builder::new();
    server.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a plain HTTP request failed");
    }
    true
}

fn redirect<B>(request: &Request<B>) -> Response<Body> {
    let mut answer = plain(StatusCode::BAD_REQUEST, "This port serves only https://.\n");
    let host = request.headers().get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let path = request.uri().path_and_query().map(PathAndQuery::as_str).filter(|path| path.starts_with('/'));
    // A program that followed the redirect would go on sending its secrets unencrypted, without anyone noticing.
    let may_have_secrets =
        !request.method().is_safe() || request.headers().contains_key(header::AUTHORIZATION);
    if let (Some(host), Some(path), false) = (host, path, may_have_secrets) {
        *answer.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        set(answer.headers_mut(), header::LOCATION, &format!("https://{host}{path}"));
    }
    answer
}
