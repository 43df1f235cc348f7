//! Forwards browser requests from `poolctl web` unchanged to any host, with failover.

use super::{Client, RETRY_LIMIT, RETRY_PAUSE, connect::Attempt};
use crate::failure::Failure;
use proto::AGE_HEADER;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use tokio::time::Instant;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, StatusCode};
use tonic::codegen::{Bytes, Service as _};

/// Largest request body on the shared connection, whose short ping timeout would expire behind more on a slow link.
const SHARED_BODY_BYTES_MAX: usize = 64 << 10;

/// Returns whether a response is unavailable or stale, so that another host should be tried.
fn is_unserved<B>(answer: &Response<B>) -> bool {
    let status = answer.headers().get("grpc-status").map(|status| Code::from_bytes(status.as_bytes()));
    let is_down = answer.status() == StatusCode::SERVICE_UNAVAILABLE;
    status == Some(Code::Unavailable) || is_down || answer.headers().contains_key(AGE_HEADER)
}

impl Client {
    /// Forwards a request, failing over between hosts, so the request may be sent several times. If no host can serve
    /// it, returns the last host's response.
    ///
    /// # Errors
    /// Fails if no host responds or the client certificate is rejected.
    pub async fn forward(&self, request: &Request<Bytes>) -> Result<Response<Body>, Failure> {
        let start = Instant::now();
        let mut asked = BTreeSet::new();
        loop {
            let failure = match self.try_forward(request).await {
                Ok((host, answer)) => {
                    // Return the response if the host served the request, all hosts have been tried, or time is up.
                    // Otherwise try the next host.
                    if !is_unserved(&answer) || !asked.insert(host) || start.elapsed() >= RETRY_LIMIT {
                        return Ok(answer);
                    }
                    self.abandon(host);
                    continue;
                }
                Err(Attempt::Refused(failure)) => return Err(failure),
                Err(Attempt::Unserved(failure)) => failure,
            };
            if start.elapsed() >= RETRY_LIMIT {
                return Err(failure);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn try_forward(&self, request: &Request<Bytes>) -> Result<(SocketAddr, Response<Body>), Attempt> {
        let (address, mut channel) = self.connection().await?;
        if request.body().len() > SHARED_BODY_BYTES_MAX {
            let mut state = self.state();
            state.chunks = state.chunks.take().or_else(|| self.connector.for_transfer(address));
            channel = state.chunks.clone().unwrap_or(channel);
        }
        let mut copy = Request::new(Body::new(http_body_util::Full::new(request.body().clone())));
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.headers_mut() = request.headers().clone();
        let answer = async {
            std::future::poll_fn(|context| channel.poll_ready(context)).await?;
            channel.call(copy).await
        };
        match answer.await {
            Ok(answer) => Ok((address, answer.map(Body::new))),
            Err(error) => {
                self.abandon(address);
                Err(super::connect::failure_of_lost_call(address, tonic::Status::from_error(Box::new(error))))
            }
        }
    }
}
