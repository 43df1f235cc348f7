//! The UDP socket of a QUIC endpoint: fragments packets that exceed the link's MTU, and paces bulk data.

use crate::fragment::Splitter;
use crate::inbox::Inbox;
use crate::pacer::Pacing;
use crate::paths::{Path, Paths};
use crate::route::Routes;
use crate::timer::PreciseTimer;
use crate::writable::{WritableWaiter, register};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Maximum total bytes of all datagrams in one send call: as many Ethernet frames as fit into 64 KiB with their headers.
/// A traffic shaper whose burst has that size segments a larger send in software.
const SEND_BYTES_MAX: usize = 43 * (1500 - 28);

/// Size from which a transmit is bulk data, as opposed to a request or an acknowledgement. quinn passes at most ten
/// packets at a time, and the smallest MTU is 1,200 bytes.
const BULK_BYTES_MIN: usize = 12_000;

/// Number of receive calls without a whole packet after which the task yields, so that a flood of fragments can't keep
/// its thread from other work.
const RECEIVES_MAX: usize = 8;

/// Bytes that a socket sends without receiving, before it waits for the runtime's next poll for I/O. A busy tokio thread
/// polls only after 61 tasks, in which quinn sends a whole window. On an overloaded host, that takes longer than the
/// idle timeout, while the peer's acknowledgements lie unread.
const UNANSWERED_BYTES_MAX: usize = 1 << 20;

/// The reason why quinn's last transmit was refused.
#[derive(Debug, Clone, Copy)]
enum Blocked {
    /// The socket's send buffer is full, or it has sent [`UNANSWERED_BYTES_MAX`].
    UntilWritable,
    /// The pacer delays the transmit until this time.
    Until(Instant),
}

#[derive(Debug, Default)]
struct Sender {
    routes: Routes,
    splitter: Splitter,
    /// Packet size of the latest transmit that was bulk data or had several packets.
    packet_bytes: Option<usize>,
    /// The time that the pacer has reserved for the refused transmit.
    slot: Option<Instant>,
    blocked: Option<Blocked>,
}

#[derive(Debug)]
pub struct QuicSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    pacing: Pacing,
    sender: Mutex<Sender>,
    inbox: Mutex<Inbox>,
    unanswered_bytes: AtomicUsize,
    paths: Option<Mutex<Paths>>,
}

impl QuicSocket {
    pub fn new(socket: UdpSocket, pacing: Pacing, paths: &[Path]) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let socket = register(socket, Interest::READABLE)?;
        Ok(Self {
            socket,
            state,
            pacing,
            sender: Mutex::default(),
            inbox: Mutex::new(Inbox::new()),
            unanswered_bytes: AtomicUsize::new(0),
            paths: Paths::new(paths).map(Mutex::new),
        })
    }

    fn paths(&self) -> Option<MutexGuard<'_, Paths>> {
        self.paths.as_ref().map(|paths| paths.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn sender(&self) -> MutexGuard<'_, Sender> {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, sender: &mut Sender, transmit: &Transmit<'_>) -> Result<(), Blocked> {
        if self.unanswered_bytes.load(Ordering::Relaxed) >= UNANSWERED_BYTES_MAX {
            self.unanswered_bytes.store(0, Ordering::Relaxed);
            return Err(Blocked::UntilWritable);
        }
        let bytes = transmit.contents.len();
        let packet_bytes = transmit.segment_size.unwrap_or(bytes);
        if bytes >= BULK_BYTES_MIN || bytes > packet_bytes {
            sender.packet_bytes = Some(packet_bytes);
        }
        if bytes >= BULK_BYTES_MIN
            && let Some(pacer) = &mut *self.pacing.pacer()
        {
            let admitted = pacer.admit(Instant::now(), bytes, &mut sender.slot, || self.queued_bytes());
            admitted.map_err(Blocked::Until)?;
        }
        self.unanswered_bytes.fetch_add(bytes, Ordering::Relaxed);
        let Some(paths) = self.paths().map(|paths| paths.choose(transmit.destination.ip(), Instant::now()))
        else {
            return self.send_fragments(sender, transmit);
        };
        let sent = paths.into_iter().map(|Path { local, remote }| {
            let destination = SocketAddr::new(remote, transmit.destination.port());
            self.send_fragments(sender, &Transmit { destination, src_ip: Some(local), ..*transmit })
        });
        sent.reduce(Result::or).unwrap_or(Ok(()))
    }

    fn send_fragments(&self, sender: &mut Sender, transmit: &Transmit<'_>) -> Result<(), Blocked> {
        let packet_bytes = transmit.segment_size.unwrap_or(transmit.contents.len());
        let datagram_bytes = sender.routes.datagram_bytes(transmit.destination, packet_bytes);
        let (datagrams, stride) = if datagram_bytes < packet_bytes {
            sender.splitter.split(transmit.contents, packet_bytes, datagram_bytes)
        } else {
            (transmit.contents, packet_bytes)
        };
        let call_bytes = stride * (SEND_BYTES_MAX / stride).min(self.state.max_gso_segments());
        for (call, contents) in datagrams.chunks(call_bytes).enumerate() {
            let part = Transmit { contents, segment_size: Some(stride), ..*transmit };
            // The only error is a full send buffer. After the first call it is packet loss, like any other failure.
            if self.state.send(self.socket.get_ref().into(), &part).is_err() {
                return if call == 0 { Err(Blocked::UntilWritable) } else { Ok(()) };
            }
        }
        Ok(())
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
        Box::pin(Poller { socket: self, writable: WritableWaiter::default(), timer: PreciseTimer::default() })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut sender = self.sender();
        sender.blocked = self.send(&mut sender, transmit).err();
        sender.blocked.map_or(Ok(()), |_| Err(io::ErrorKind::WouldBlock.into()))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inbox = self.inbox.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..RECEIVES_MAX {
            if inbox.is_empty() {
                let mut ready = ready!(self.socket.poll_read_ready(cx))?;
                let filled = ready.try_io(|socket| {
                    inbox.fill(|buffers, meta| self.state.recv(socket.get_ref().into(), buffers, meta))
                });
                if let Ok(may_have_more) = filled
                    && !may_have_more?
                {
                    // The socket is drained; new datagrams trigger another wakeup.
                    ready.clear_ready();
                }
            }
            // quinn may acknowledge after each call, so fewer packets would mean more sends, and more wakeups of the peer.
            let slots = buffers.iter_mut().zip(&mut *meta);
            let count =
                slots.map_while(|(buffer, meta)| inbox.take(buffer).map(|taken| *meta = taken)).count();
            if count > 0 {
                self.unanswered_bytes.store(0, Ordering::Relaxed);
                if let Some(mut paths) = self.paths() {
                    meta[..count].iter_mut().for_each(|packet| paths.received(packet, Instant::now()));
                }
                return Poll::Ready(Ok(count));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        let bound = self.socket.get_ref().local_addr()?;
        Ok(self.paths().map_or(bound, |paths| SocketAddr::new(paths.first().local, bound.port())))
    }

    /// Returns the number of packets that fill one send call, or one of the pacer's bursts.
    fn max_transmit_segments(&self) -> usize {
        let packet_bytes = self.sender().packet_bytes.unwrap_or(BULK_BYTES_MIN);
        let burst_bytes = self.pacing.pacer().as_ref().map_or(usize::MAX, |pacer| pacer.burst_bytes());
        (burst_bytes.min(SEND_BYTES_MAX) / packet_bytes).max(BULK_BYTES_MIN.div_ceil(packet_bytes))
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

#[derive(Debug)]
struct Poller {
    socket: Arc<QuicSocket>,
    writable: WritableWaiter,
    timer: PreciseTimer,
}

impl UdpPoller for Poller {
    /// Waits only after a transmit was refused: quinn calls this before each one.
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, writable, timer } = self.get_mut();
        let blocked = socket.sender().blocked;
        match blocked {
            Some(Blocked::UntilWritable) => writable.poll(socket.socket.get_ref(), cx),
            Some(Blocked::Until(time)) => timer.poll_until(time, cx),
            None => {
                // Cancel a wait that is left because another connection has sent since.
                *writable = WritableWaiter::default();
                Poll::Ready(Ok(()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::time::Duration;

    const PACKET: usize = crate::fragment::PACKET_BYTES_MAX as usize;

    fn socket(pacing: Pacing) -> Arc<QuicSocket> {
        Arc::new(QuicSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), pacing, &[]).unwrap())
    }

    fn transmit<'a>(to: &QuicSocket, contents: &'a [u8], packet_bytes: usize) -> Transmit<'a> {
        let destination = to.local_addr().unwrap();
        Transmit { destination, ecn: None, contents, segment_size: Some(packet_bytes), src_ip: None }
    }

    /// Receives packets until they amount to `bytes`.
    async fn receive(socket: &QuicSocket, bytes: usize) -> Vec<Vec<u8>> {
        let (mut buffer, mut meta, mut packets) = (vec![0; PACKET], [RecvMeta::default()], Vec::new());
        while packets.iter().map(Vec::len).sum::<usize>() < bytes {
            let received = poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta));
            if tokio::time::timeout(Duration::from_secs(30), received).await.unwrap().unwrap() == 1 {
                packets.extend(buffer[..meta[0].len].chunks(meta[0].stride).map(<[u8]>::to_vec));
            }
        }
        packets
    }

    #[tokio::test]
    async fn packets_of_any_size_arrive_whole_and_later_transmits_fill_a_send_call() {
        let (ours, theirs) = (socket(Pacing::default()), socket(Pacing::default()));
        let contents: Vec<u8> = (0..70_000_u32).map(|index| 0x40 | (index / 257) as u8).collect();
        for (packet_bytes, packets_per_call) in [(1452, 43), (8952, 7), (8953, 7), (PACKET, 4)] {
            ours.try_send(&transmit(&theirs, &contents, packet_bytes)).unwrap();
            assert!(receive(&theirs, contents.len()).await.iter().eq(contents.chunks(packet_bytes)));
            assert_eq!(ours.max_transmit_segments(), packets_per_call);
        }
    }

    #[tokio::test]
    async fn the_packets_of_one_send_reach_quinn_in_one_call() {
        let (ours, theirs) = (socket(Pacing::default()), socket(Pacing::default()));
        ours.try_send(&transmit(&theirs, &vec![0x41; 3 * PACKET], PACKET)).unwrap();
        let (mut space, mut meta) = (vec![0; 4 * PACKET], [RecvMeta::default(); 4]);
        let mut buffers: Vec<_> = space.chunks_mut(PACKET).map(IoSliceMut::new).collect();
        assert_eq!(poll_fn(|cx| theirs.poll_recv(cx, &mut buffers, &mut meta)).await.unwrap(), 3);
        assert_eq!(meta.map(|it| it.len), [PACKET, PACKET, PACKET, 0]);
    }

    #[tokio::test]
    async fn a_sender_that_never_runs_out_of_data_still_receives() {
        static SENT: AtomicUsize = AtomicUsize::new(0);
        let (ours, theirs) = (socket(Pacing::default()), socket(Pacing::default()));
        theirs.try_send(&transmit(&ours, &[0x41; 40], 40)).unwrap();
        let (sender, mut poller) = (ours.clone(), ours.clone().create_io_poller());
        // Like quinn's connection driver, send 20 packets and then yield to other tasks.
        tokio::spawn(poll_fn(move |cx| {
            for _ in 0..20 {
                ready!(poller.as_mut().poll_writable(cx)).unwrap();
                if sender.try_send(&transmit(&theirs, &[0x42; PACKET], PACKET)).is_ok() {
                    SENT.fetch_add(PACKET, Ordering::Relaxed);
                }
            }
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        receive(&ours, 40).await;
        let sent = SENT.load(Ordering::Relaxed);
        assert!(sent < 2 << 20, "{sent} bytes were sent before the acknowledgement was read");
    }

    #[tokio::test]
    async fn the_pacer_delays_bulk_data_but_not_a_request() {
        let (ours, theirs) = (socket(Pacing::on()), socket(Pacing::default()));
        // Hold the first burst back, as the pacer does on a full link.
        let slot = Instant::now() + Duration::from_millis(50);
        ours.sender().slot = Some(slot);
        ours.try_send(&transmit(&theirs, &[0x41; 4200], 4200)).unwrap();
        let (mut poller, mut refusals) = (ours.clone().create_io_poller(), 0);
        while ours.try_send(&transmit(&theirs, &[0x42; PACKET], PACKET)).is_err() {
            refusals += 1;
            poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        }
        assert!(refusals <= 1 && Instant::now() >= slot, "the sender must wait, and not spin");
        assert!(receive(&theirs, 4200 + PACKET).await == [&[0x41; 4200][..], &[0x42; PACKET]]);
    }
}
