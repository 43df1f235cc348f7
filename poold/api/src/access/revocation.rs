//! Ends long-lived streams, such as consoles, watches and imports, when their user's access is revoked.

use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::HeaderMap;

/// Interval at which the user of a stream is re-authorized.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How a streaming HTTP body is ended when the caller's access is revoked.
#[derive(Debug, Clone, Copy)]
enum Termination {
    /// End the body with the error status in the gRPC trailers, where clients read it. Used for response bodies.
    Trailers,
    /// End the body with an error, so that the service doesn't mistake a truncated request for a complete one.
    Error,
}

/// Wraps a response body so that it ends, with the error in its trailers, once the access check `look` fails.
pub fn answer(body: Body, look: impl FnMut() -> Result<(), Status> + Send + 'static) -> Body {
    revocable(body, look, Termination::Trailers)
}

/// Wraps a request body so that reading it returns an error once the access check passed as `look` fails.
pub fn request(body: Body, look: impl FnMut() -> Result<(), Status> + Send + 'static) -> Body {
    revocable(body, look, Termination::Error)
}

fn revocable(
    body: Body,
    look: impl FnMut() -> Result<(), Status> + Send + 'static,
    farewell: Termination,
) -> Body {
    if tonic::codegen::Body::is_end_stream(&body) {
        return body;
    }
    let due = Box::pin(sleep(RECHECK_INTERVAL));
    Body::new(RevocableBody { body, look: Box::new(look), due, farewell, is_over: false })
}

struct RevocableBody {
    body: Body,
    look: Box<dyn FnMut() -> Result<(), Status> + Send>,
    due: Pin<Box<Sleep>>,
    farewell: Termination,
    /// Whether this body has already reported that the caller's access was revoked; it then yields no more frames.
    is_over: bool,
}

impl tonic::codegen::Body for RevocableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.is_over {
            return Poll::Ready(None);
        }
        while this.due.as_mut().poll(context).is_ready() {
            if let Err(status) = (this.look)() {
                this.is_over = true;
                if let Termination::Error = this.farewell {
                    return Poll::Ready(Some(Err(status)));
                }
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers)?;
                return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
            }
            this.due.as_mut().reset(Instant::now() + RECHECK_INTERVAL);
        }
        Pin::new(&mut this.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.is_over || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt as _, StreamBody};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tonic::Code;

    /// Returns a body that stalls after one frame, an "allowed" flag, and an access check that fails once the flag is
    /// cleared.
    fn silent() -> (Body, Arc<AtomicBool>, impl FnMut() -> Result<(), Status> + Send + 'static) {
        let frames = [Ok::<_, Status>(Frame::data(Bytes::from_static(b"piece")))];
        let frames = futures::StreamExt::chain(futures::stream::iter(frames), futures::stream::pending());
        let may = Arc::new(AtomicBool::new(true));
        let asked = may.clone();
        let look = move || match asked.load(Ordering::Acquire) {
            true => Ok(()),
            false => Err(Status::unauthenticated("the user was deleted")),
        };
        (Body::new(StreamBody::new(frames)), may, look)
    }

    #[tokio::test]
    async fn a_silent_answer_ends_with_the_reason_when_its_reader_is_refused() {
        let (body, may, look) = silent();
        let mut answer = answer(body, look);
        assert_eq!(answer.frame().await.unwrap().unwrap().into_data().unwrap(), "piece");
        may.store(false, Ordering::Release);
        let trailers = answer.frame().await.unwrap().unwrap().into_trailers().unwrap();
        assert_eq!(Status::from_header_map(&trailers).unwrap().code(), Code::Unauthenticated);
        assert!(answer.frame().await.is_none());
    }

    #[tokio::test]
    async fn a_request_breaks_off_with_the_reason_when_its_sender_is_refused() {
        let (body, may, look) = silent();
        let mut request = request(body, look);
        assert_eq!(request.frame().await.unwrap().unwrap().into_data().unwrap(), "piece");
        may.store(false, Ordering::Release);
        let status = request.frame().await.unwrap().unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Unauthenticated, "the user was deleted"));
    }
}
