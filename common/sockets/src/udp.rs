//! The UDP socket of a QUIC endpoint: batches and paces bulk data, and sends everything else at once.

use crate::batch::{SEND_BYTES_MAX, SendBatch, is_bulk};
use crate::pacer::Pacing;
use crate::timer::PreciseTimer;
use crate::writable::{WritableWaiter, register};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Maximum UDP payload: a 9,000-byte jumbo frame minus the IPv6 and UDP headers.
pub const DATAGRAM_BYTES_MAX: u16 = 9_000 - 48;

/// Maximum total bytes of the datagrams that the kernel coalesces into one message.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Number of messages per receive call. quinn copies each one, so its buffers should stay in the CPU cache.
const RECEIVE_MESSAGES: usize = 4;

/// The reason why the batch can't be sent now.
#[derive(Debug, Clone, Copy)]
enum Blocked {
    /// The socket's send buffer is full.
    Full,
    /// The pacer delays the batch until this time.
    Until(Instant),
}

#[derive(Debug, Default)]
struct Sender {
    batch: SendBatch,
    /// The time that the pacer has reserved for the batch.
    slot: Option<Instant>,
    /// Whether quinn's last transmit was refused, so that it must wait for the batch to be sent.
    has_refused: bool,
}

/// The resources with which one task waits until it can send.
#[derive(Debug, Default)]
pub struct SendWaiter {
    writable: WritableWaiter,
    timer: PreciseTimer,
}

#[derive(Debug)]
pub struct QuicSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    pacing: Pacing,
    sender: Mutex<Sender>,
    batched: AtomicU64,
}

impl QuicSocket {
    pub fn new(socket: UdpSocket, pacing: Pacing) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let socket = register(socket, Interest::READABLE)?;
        Ok(Self { socket, state, pacing, sender: Mutex::default(), batched: AtomicU64::new(0) })
    }

    /// Returns the number of transmits that have been added to a batch so far.
    pub fn batched(&self) -> u64 {
        self.batched.load(Ordering::Relaxed)
    }

    /// Returns whether a batch has been started and has room for more.
    pub fn wants_more(&self) -> bool {
        let sender = self.sender();
        !sender.batch.is_empty() && sender.batch.is_open(self.batch_limit())
    }

    /// Sends the batch, waiting for the pacer and for space in the send buffer.
    pub fn poll_flush(&self, waiter: &mut SendWaiter, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let flushed = self.flush(&mut self.sender());
            match flushed {
                Ok(()) => break,
                Err(Blocked::Full) => ready!(waiter.writable.poll(self.socket.get_ref(), cx))?,
                Err(Blocked::Until(time)) => ready!(waiter.timer.poll_until(time, cx))?,
            }
        }
        // Cancel a wait that is left because another task has sent the batch.
        waiter.writable = WritableWaiter::default();
        Poll::Ready(Ok(()))
    }

    fn sender(&self) -> MutexGuard<'_, Sender> {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn batch_limit(&self) -> usize {
        self.pacing.pacer().as_ref().map_or(SEND_BYTES_MAX, |pacer| pacer.burst_bytes().min(SEND_BYTES_MAX))
    }

    fn flush(&self, sender: &mut Sender) -> Result<(), Blocked> {
        while let Some(front) = sender.batch.front(self.state.max_gso_segments()) {
            let bytes = front.contents.len();
            if let Some(pacer) = &mut *self.pacing.pacer() {
                let admitted = pacer.admit(Instant::now(), bytes, &mut sender.slot, || self.queued_bytes());
                admitted.map_err(Blocked::Until)?;
            }
            if !self.send(&front) {
                return Err(Blocked::Full);
            }
            sender.batch.advance(bytes);
        }
        sender.has_refused = false;
        Ok(())
    }

    /// Makes one send call, and returns false if the send buffer is full. Any other error is packet loss.
    fn send(&self, transmit: &Transmit<'_>) -> bool {
        let sent = self.state.send(self.socket.get_ref().into(), transmit);
        !sent.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Returns the memory of the packets that this socket has sent and that have not left the host yet.
    fn queued_bytes(&self) -> usize {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the descriptor is open, and the request (`SIOCOUTQ`) writes one integer. A failure leaves it at zero.
        unsafe { libc::ioctl(self.socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
        usize::try_from(bytes).unwrap_or(0)
    }
}

impl AsyncUdpSocket for QuicSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, waiter: SendWaiter::default() })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut sender = self.sender();
        let limit = self.batch_limit();
        // Keep the datagrams in order, because QUIC takes reordering for loss.
        if !sender.batch.accepts(transmit, limit) && self.flush(&mut sender).is_err() {
            sender.has_refused = true;
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if sender.batch.is_empty() && !is_bulk(transmit) && self.send(transmit) {
            return Ok(());
        }
        sender.batch.push(transmit);
        self.batched.fetch_add(1, Ordering::Relaxed);
        if !sender.batch.is_open(limit) {
            // If this is blocked, the task that added the datagrams waits until they are sent.
            let _ = self.flush(&mut sender);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = buffers.len().min(RECEIVE_MESSAGES);
        let (buffers, meta) = (&mut buffers[..count], &mut meta[..count]);
        loop {
            let mut ready = ready!(self.socket.poll_read_ready(cx))?;
            if let Ok(received) =
                ready.try_io(|socket| self.state.recv(socket.get_ref().into(), buffers, meta))
            {
                if received.as_ref().is_ok_and(|received| *received < count) {
                    // Fewer datagrams than buffers means that the socket is drained; new datagrams trigger another
                    // wakeup.
                    ready.clear_ready();
                }
                return Poll::Ready(received);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    /// Returns the factor by which quinn multiplies the largest datagram to size its buffer for one message.
    fn max_receive_segments(&self) -> usize {
        MESSAGE_BYTES_MAX.div_ceil(DATAGRAM_BYTES_MAX.into())
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

#[derive(Debug)]
struct Poller {
    socket: Arc<QuicSocket>,
    waiter: SendWaiter,
}

impl UdpPoller for Poller {
    /// Waits only after a transmit was refused: quinn calls this before each one.
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, waiter } = self.get_mut();
        if socket.sender().has_refused {
            return socket.poll_flush(waiter, cx);
        }
        waiter.writable = WritableWaiter::default();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Waker;
    use std::time::Duration;

    fn socket(pacing: Pacing) -> Arc<QuicSocket> {
        Arc::new(QuicSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), pacing).unwrap())
    }

    fn transmit<'a>(to: &QuicSocket, contents: &'a [u8]) -> Transmit<'a> {
        Transmit {
            destination: to.local_addr().unwrap(),
            ecn: None,
            contents,
            segment_size: Some(1452),
            src_ip: None,
        }
    }

    /// Returns the next message, which holds the datagrams of one send call.
    async fn receive(socket: &QuicSocket) -> Vec<u8> {
        let (mut buffer, mut meta) = (vec![0; MESSAGE_BYTES_MAX], [RecvMeta::default()]);
        poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta)).await.unwrap();
        buffer[..meta[0].len].to_vec()
    }

    #[tokio::test]
    async fn bulk_data_is_joined_and_a_small_request_is_sent_at_once() {
        let (ours, theirs) = (socket(Pacing::default()), socket(Pacing::default()));
        ours.try_send(&transmit(&theirs, &[9; 4200])).unwrap();
        assert_eq!(receive(&theirs).await, [9; 4200]);
        let parts = [1, 2, 3, 4, 5].map(|fill| [fill; 14_520]);
        parts.iter().for_each(|part| ours.try_send(&transmit(&theirs, part)).unwrap());
        assert!(receive(&theirs).await == parts[..4].concat());
        poll_fn(|cx| ours.poll_flush(&mut SendWaiter::default(), cx)).await.unwrap();
        assert!(receive(&theirs).await == parts[4]);
    }

    #[tokio::test]
    async fn a_paced_sender_waits_and_keeps_the_order() {
        let (ours, theirs) = (socket(Pacing::on()), socket(Pacing::default()));
        // Hold the first burst back, as the pacer does on a full link.
        ours.sender().slot = Some(Instant::now() + Duration::from_millis(50));
        let mut poller = ours.clone().create_io_poller();
        assert!(poller.as_mut().poll_writable(&mut Context::from_waker(Waker::noop())).is_ready());
        let (parts, mut refusals) = ([&[1; 14_520][..], &[2; 14_520], &[3; 100]], 0);
        for part in parts {
            let segment_size = Some(1452).filter(|size| part.len() > *size);
            while ours.try_send(&Transmit { segment_size, ..transmit(&theirs, part) }).is_err() {
                refusals += 1;
                poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
            }
        }
        assert!(refusals <= 1, "the sender must not spin");
        assert!(receive(&theirs).await == parts[..2].concat());
        assert!(receive(&theirs).await == parts[2]);
    }
}
