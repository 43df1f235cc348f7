//! An NBD client connection that can be shut down without losing a reply.
//!
//! ```text
//!  shutdown:  stop reading ─▶ finish the requests already read ─▶ send their replies ─▶ the client disconnects
//! ```
//! The session sees end of input, as if the client had finished. It then returns the connection, which is read until
//! the client closes it, because closing a socket with unread data discards the replies sent last.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Time that a client gets to disconnect after its last reply.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// Size of the buffer for discarding a client's remaining input.
const DISCARD_BYTES: usize = 64 << 10;

/// A connection whose input ends when a cancellation token fires.
pub struct Client<S> {
    stream: Option<S>,
    is_over: CancellationToken,
    end: Pin<Box<WaitForCancellationFutureOwned>>,
    back: Option<oneshot::Sender<S>>,
}

/// Channel on which a client's connection is handed back once its NBD session has dropped it.
pub struct ReturnedStream<S>(oneshot::Receiver<S>);

impl<S> Client<S> {
    /// Wraps `stream` so that its input ends when `end` is cancelled.
    pub fn new(stream: S, end: CancellationToken) -> (Self, ReturnedStream<S>) {
        let (back, returned) = oneshot::channel();
        let (is_over, end) = (end.clone(), Box::pin(end.cancelled_owned()));
        let client = Self { stream: Some(stream), is_over, end, back: Some(back) };
        (client, ReturnedStream(returned))
    }
}

impl<S: Unpin> Client<S> {
    fn stream(&mut self) -> Pin<&mut S> {
        Pin::new(self.stream.as_mut().expect("it is here until the drop"))
    }
}

impl<S> Drop for Client<S> {
    fn drop(&mut self) {
        if let (Some(stream), Some(back)) = (self.stream.take(), self.back.take()) {
            // Hand the client's stream back to its `ReturnedStream`. Ignore a send error: the receiver waits for the
            // stream only during a shutdown.
            drop(back.send(stream));
        }
    }
}

impl<S: AsyncRead + Unpin> ReturnedStream<S> {
    /// Discards input until the client disconnects or a short timeout expires.
    pub async fn wait_for_disconnect(self) {
        let Ok(mut stream) = self.0.await else { return };
        let mut waste = vec![0; DISCARD_BYTES];
        let hangs_up = async { while matches!(stream.read(&mut waste).await, Ok(1..)) {} };
        if tokio::time::timeout(GOODBYE_TIMEOUT, hangs_up).await.is_err() {
            tracing::debug!("an NBD client did not disconnect in time");
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Client<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let client = self.get_mut();
        // Once the export is ending, return zero bytes, which the NBD session takes as the end of input.
        if client.is_over.is_cancelled() {
            return Poll::Ready(Ok(()));
        }
        match client.stream().poll_read(cx, out) {
            Poll::Pending => client.end.as_mut().poll(cx).map(Ok),
            read => read,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Client<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().stream().poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream().poll_shutdown(cx)
    }
}
