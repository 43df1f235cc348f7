//! Stale reads: marks the responses of a host that has lost quorum with their age.
//!
//! A host without quorum still serves its last known state, since stale data is better than none if it is labelled.
//! Such a response carries the header [`AGE_HEADER`], even if it is an error: an object that was not found may have
//! been created since. Responses without the header reflect the current state. A watch ends when its host loses or
//! regains quorum, so a client that reopens it learns immediately which of the two happened.
//!
//! The layer wraps all services, so that no handler can omit the header: [`Consensus::fresh`] records the age, and the
//! layer adds it to the response.

use futures::future::BoxFuture;
use futures::{FutureExt as _, Stream};
use poold_core::consensus::{Consensus, with_age};
use proto::AGE_HEADER;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::Status;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tower::{Layer, Service};

/// Interval at which a streaming watch call checks whether the host that serves it still has quorum.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Tower layer that adds the age header to the stale responses of all services.
#[derive(Debug, Clone, Copy, Default)]
pub struct AgeLayer;

impl<S> Layer<S> for AgeLayer {
    type Service = Aging<S>;

    fn layer(&self, inner: S) -> Aging<S> {
        Aging { inner }
    }
}

/// A service wrapped by [`AgeLayer`].
#[derive(Debug, Clone)]
pub struct Aging<S> {
    inner: S,
}

impl<S, A, B> Service<Request<A>> for Aging<S>
where
    S: Service<Request<A>, Response = Response<B>>,
    S::Future: Send + 'static,
    S::Error: 'static,
    B: 'static,
{
    type Response = Response<B>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<B>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        let answer = with_age(self.inner.call(request));
        Box::pin(async move {
            let (answer, age) = answer.await;
            let mut answer = answer?;
            if let Some(age) = age {
                let ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                answer.headers_mut().insert(AGE_HEADER, HeaderValue::from(ms));
            }
            Ok(answer)
        })
    }
}

/// A stream of updates for a watch call, which ends when the serving host loses or regains quorum.
pub struct QuorumWatch<T> {
    updates: Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>,
    /// Future that resolves when the host loses or regains quorum; `None` once the stream has reported that change.
    quorum_change: Option<BoxFuture<'static, Status>>,
}

/// Wraps a watch stream so that it ends when this host loses or regains quorum. The client then reopens it, trying
/// another host first.
pub fn watched<T>(
    consensus: &Consensus,
    updates: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> QuorumWatch<T> {
    let consensus = consensus.clone();
    let turn = async move {
        let began = consensus.is_in_contact();
        while consensus.is_in_contact() == began {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Status::unavailable(if began {
            "this host can no longer reach a quorum of the pool's voters"
        } else {
            "this host has reconnected to the pool"
        })
    };
    QuorumWatch { updates: Box::pin(updates), quorum_change: Some(Box::pin(turn)) }
}

impl<T> Stream for QuorumWatch<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(turn) = &mut self.quorum_change else { return Poll::Ready(None) };
        if let Poll::Ready(status) = turn.poll_unpin(context) {
            self.quorum_change = None;
            return Poll::Ready(Some(Err(status)));
        }
        self.updates.as_mut().poll_next(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt as _;
    use std::convert::Infallible;

    #[tokio::test]
    async fn the_present_state_has_no_age() {
        let answer = |_: Request<()>| async { Ok::<_, Infallible>(Response::new(())) };
        let service = AgeLayer.layer(tower::service_fn(answer));
        let answer = tower::ServiceExt::oneshot(service, Request::new(())).await.unwrap();
        assert!(answer.headers().get(AGE_HEADER).is_none());
    }

    #[tokio::test]
    async fn a_watch_goes_on_until_its_host_loses_the_pool_and_then_ends_with_an_error() {
        let (sender, turned) = tokio::sync::oneshot::channel::<()>();
        let turn = turned.map(|_| Status::unavailable("cut off"));
        let updates = futures::stream::iter([Ok(1), Ok(2)]).chain(futures::stream::pending());
        let mut watched = QuorumWatch { updates: Box::pin(updates), quorum_change: Some(Box::pin(turn)) };
        assert_eq!(watched.next().await.unwrap().unwrap(), 1);
        assert_eq!(watched.next().await.unwrap().unwrap(), 2);
        sender.send(()).unwrap();
        assert_eq!(watched.next().await.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
        assert!(watched.next().await.is_none());
    }
}
