//! UDP socket for QUIC endpoints, without spurious wakeups.

use crate::writable::{WritableWaiter, register};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Maximum total bytes of all datagrams in one send call.
const SEND_BYTES_MAX: usize = 65_400;

/// Maximum total bytes of all datagrams in one receive call.
const RECEIVE_BYTES_MAX: usize = 64 << 10;

/// Maximum datagram size. Two such datagrams fill one send call; on a path with a smaller MTU, a call carries as many
/// as fit. The cost per datagram is independent of its size.
pub const DATAGRAM_BYTES_MAX: u16 = 32_700;

/// Size of the receive buffer for one datagram.
pub const DATAGRAM_BUFFER_BYTES: u16 = 32 << 10;

const _: () = assert!(DATAGRAM_BYTES_MAX as usize * 2 <= SEND_BYTES_MAX);
const _: () = assert!(DATAGRAM_BYTES_MAX <= DATAGRAM_BUFFER_BYTES);

/// The UDP socket of a QUIC endpoint. Polls for writability only after a send would have blocked.
pub struct QuietUdp {
    incoming: AsyncFd<std::net::UdpSocket>,
    state: UdpSocketState,
    /// Set when a send would block, and cleared when the kernel reports the socket writable again.
    is_full: AtomicBool,
}

impl fmt::Debug for QuietUdp {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_tuple("QuietUdp").field(self.incoming.get_ref()).finish()
    }
}

impl QuietUdp {
    /// Wraps a UDP socket. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the kernel doesn't support the required socket options.
    pub fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { incoming: register(socket, Interest::READABLE)?, state, is_full: AtomicBool::new(false) })
    }

    /// Sends `transmit` with a single system call, and records whether the socket's send buffer is full.
    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.state.send(self.incoming.get_ref().into(), transmit).inspect_err(|error| {
            self.is_full.fetch_or(error.kind() == io::ErrorKind::WouldBlock, Ordering::Relaxed);
        })
    }
}

impl AsyncUdpSocket for QuietUdp {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller { socket: self, writable: WritableWaiter::default() })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(segment) = transmit.segment_size.filter(|_| transmit.contents.len() > SEND_BYTES_MAX) else {
            return self.send(transmit);
        };
        // Split the data into chunks of as many whole datagrams as fit in one system call.
        for (index, contents) in transmit.contents.chunks(SEND_BYTES_MAX / segment * segment).enumerate() {
            let part = Transmit { contents, src_ip: transmit.src_ip, ..*transmit };
            match self.send(&part) {
                // Earlier chunks were sent, so report success. QUIC treats the unsent chunks as lost and retransmits
                // them.
                Err(error) if index > 0 && error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                sent => sent?,
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.incoming.poll_read_ready(cx))?;
            if let Ok(received) =
                ready.try_io(|socket| self.state.recv(socket.get_ref().into(), buffers, meta))
            {
                if received.as_ref().is_ok_and(|count| *count < buffers.len()) {
                    // Fewer datagrams than buffers means that the socket is drained; new datagrams trigger another
                    // wakeup.
                    ready.clear_ready();
                }
                return Poll::Ready(received);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.incoming.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    /// Returns the maximum number of datagrams per receive call, from which quinn sizes its buffer. The kernel never
    /// coalesces more than this.
    fn max_receive_segments(&self) -> usize {
        RECEIVE_BYTES_MAX / usize::from(DATAGRAM_BUFFER_BYTES)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

#[derive(Debug)]
struct WritablePoller {
    socket: Arc<QuietUdp>,
    writable: WritableWaiter,
}

impl UdpPoller for WritablePoller {
    /// Polls the kernel only after a send would have blocked: quinn calls this before each datagram, and a poll costs
    /// more than sending a small datagram.
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, writable: room } = self.get_mut();
        if socket.is_full.load(Ordering::Relaxed) {
            ready!(room.poll(socket.incoming.get_ref(), cx))?;
            socket.is_full.store(false, Ordering::Relaxed);
        } else {
            // The socket is writable, so cancel any pending wait for that. One can be left if another connection on
            // this socket noticed first.
            *room = WritableWaiter::default();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    fn socket() -> QuietUdp {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        QuietUdp::new(socket).unwrap()
    }

    #[tokio::test]
    async fn a_sender_only_waits_for_room_after_it_has_found_none() {
        let socket = Arc::new(socket());
        let (mut one, mut other) = (socket.clone().create_io_poller(), socket.clone().create_io_poller());
        let may_send = |poller: &mut Pin<Box<dyn UdpPoller>>| {
            poller.as_mut().poll_writable(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        assert!(may_send(&mut one) && may_send(&mut one));
        // A loopback socket's send buffer never fills up, so set `is_full` manually.
        socket.is_full.store(true, Ordering::Relaxed);
        assert!(!may_send(&mut one) && !may_send(&mut other), "the kernel is asked first");
        std::future::poll_fn(|cx| one.as_mut().poll_writable(cx)).await.unwrap();
        assert!(may_send(&mut one) && may_send(&mut other));
    }

    #[tokio::test]
    async fn more_than_one_call_takes_is_sent_by_several() {
        let (ours, theirs) = (socket(), socket());
        let sent: Vec<u8> = (0..5 * 25_000_u32).map(|index| (index / 257) as u8).collect();
        let transmit = Transmit {
            destination: theirs.local_addr().unwrap(),
            ecn: None,
            contents: &sent,
            segment_size: Some(25_000),
            src_ip: None,
        };
        ours.try_send(&transmit).unwrap();
        let mut received = Vec::new();
        while received.len() < sent.len() {
            let mut buffer = vec![0; RECEIVE_BYTES_MAX];
            let mut meta = [RecvMeta::default()];
            let count = std::future::poll_fn(|cx| {
                theirs.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta)
            });
            assert_eq!(count.await.unwrap(), 1);
            received.extend_from_slice(&buffer[..meta[0].len]);
        }
        assert!(received == sent);
    }
}
