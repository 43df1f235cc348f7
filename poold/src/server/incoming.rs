//! Accepts TCP connections, with a limit on their number and a back-off after accept errors.

use super::connections::{ConnectionId, Connections};
use futures::StreamExt;
use poold_core::{consensus::Consensus, listeners};
use std::io;
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::{Connected, TcpConnectInfo, TcpIncoming};

/// TCP keepalive settings that drop a vanished peer after a minute. HTTP/2 pings work only after the preface, and
/// HTTP/1.1 has none.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Limit for the unsent data in a socket. On a slow link, an HTTP/2 ping would time out behind a full send buffer.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// Time for which an HTTP/2 peer may acknowledge nothing. Unlike a ping's timeout, it does not expire on a slow link.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(20);

/// Delay after a failed accept, e.g. for lack of file descriptors. An immediate retry would only burn CPU time that is
/// needed to close some.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// A TCP connection that is tracked in the connection table until it is dropped.
pub struct TrackedStream {
    stream: TcpStream,
    /// Cancellation token that fires when the CA trust under which this connection was accepted is revoked.
    admission: CancellationToken,
    connections: Connections,
    id: ConnectionId,
}

impl Drop for TrackedStream {
    /// Removes the connection from the table before its socket is closed.
    fn drop(&mut self) {
        self.connections.remove(self.id);
    }
}

/// Returns the stream of a listener's connections, each added to the table.
pub fn incoming(
    listener: TcpListener,
    connections: Connections,
) -> impl Stream<Item = io::Result<TrackedStream>> + Send + 'static {
    let accepted = TcpIncoming::from(listener)
        .with_nodelay(Some(true))
        .with_keepalive(Some(KEEPALIVE_IDLE))
        .with_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .with_keepalive_retries(Some(KEEPALIVE_PROBES));
    Box::pin(accepted.then(move |accepted| {
        let connections = connections.clone();
        async move {
            match accepted {
                Ok(stream) => {
                    socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
                    let id = connections.add(stream.peer_addr()?, stream.as_raw_fd());
                    let id = id.ok_or(io::ErrorKind::ConnectionRefused)?;
                    Ok(TrackedStream { stream, admission: CancellationToken::new(), connections, id })
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    Err(error)
                }
            }
        }
    }))
}

/// Returns the connections that arrive on this host's other links.
pub fn on_other_links(
    consensus: Consensus,
    connections: Connections,
) -> ReceiverStream<io::Result<TrackedStream>> {
    let (sender, accepted) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        let listen = |address| {
            let listener = std::net::TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            let mut streams = Box::pin(incoming(TcpListener::from_std(listener)?, connections.clone()));
            let sender = sender.clone();
            let forward = async move {
                while let Some(stream) = streams.next().await
                    && sender.send(stream).await.is_ok()
                {}
            };
            io::Result::Ok(AbortOnDropHandle::new(tokio::spawn(forward)))
        };
        tokio::select! {
            () = listeners::maintain(&consensus, listen) => {}
            () = sender.closed() => {}
        }
    });
    ReceiverStream::new(accepted)
}

impl TrackedStream {
    /// Makes reads on this connection fail once the `admission` token is cancelled.
    pub fn with_admission(mut self, admission: CancellationToken) -> Self {
        self.admission = admission;
        self
    }

    /// Returns the socket, for use before the TLS handshake.
    pub fn socket(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Makes the kernel close the connection when the peer stops acknowledging data. This also ends a connection whose
    /// receive window stays closed, so it does not suit HTTP/1, where a client pauses a download that way.
    pub fn expect_acknowledgements(&self) -> io::Result<()> {
        socket2::SockRef::from(&self.stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT))
    }

    /// Closes the connection unless a request arrives within `time`.
    pub fn expect_request_within(&self, time: Duration) {
        let (connections, id) = (self.connections.clone(), self.id);
        tokio::spawn(async move {
            tokio::time::sleep(time).await;
            connections.close_if_silent(id);
        });
    }
}

impl Connected for TrackedStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for TrackedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Check on each read whether the connection's access was revoked, so that no later request is answered.
        if self.admission.is_cancelled() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for TrackedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;

    #[tokio::test]
    async fn a_full_port_closes_a_silent_connection_for_a_new_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = incoming(listener, Connections::new(2));
        let (mut clients, mut accepted) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            clients.push(TcpStream::connect(address).await.unwrap());
            let next = tokio::time::timeout(Duration::from_secs(10), connections.next()).await;
            accepted.push(next.unwrap().unwrap().unwrap());
        }
        assert_eq!(clients[0].read(&mut [0]).await.unwrap(), 0);
        assert_eq!(accepted[0].read(&mut [0]).await.unwrap(), 0, "the task that serves it ends, too");
        assert_eq!(clients[1].try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
