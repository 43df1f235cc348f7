//! Discards the rest of an HTTP/1 request that was refused before its end, like nginx's `lingering_close`.
//!
//! Many clients read the response only after they have sent the whole body. Closing the connection before that gives
//! them a reset in place of the error message.

use hyper::body::{Body as HttpBody, Bytes, Frame, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Version, header};

/// Time after which the connection is closed although the client still sends.
const LINGER_MAX: Duration = Duration::from_secs(30);

/// Makes the request's body linger, unless its client watches for an early response: HTTP/2 ends only the stream, and
/// reading a body with `Expect: 100-continue` would ask the client to send it.
pub fn wrap(request: Request<Body>) -> Request<Body> {
    if request.version() >= Version::HTTP_2 || request.headers().contains_key(header::EXPECT) {
        return request;
    }
    request.map(|body| Body::new(Lingering(body)))
}

struct Lingering(Body);

impl HttpBody for Lingering {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        let mut body = std::mem::take(&mut self.0);
        if !body.is_end_stream()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                let discard = async {
                    while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
                    }
                };
                tokio::time::timeout(LINGER_MAX, discard).await.ok();
            });
        }
    }
}
