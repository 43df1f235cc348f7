//! QUIC transport settings between owners and replicas, tuned for a local network, large writes and short timer delays.
//!
//! ```text
//!  a new connection          quinn's settings                     these
//!  64 KiB written at once    12 KB, then 25 ms of silence, …      all of it at once
//!  the last packet is lost   noticed after 25 ms                  after 1 ms
//! ```
//! A receiver acknowledges every [`ACK_EVERY`]th packet immediately, and other packets after a delay. A sender whose
//! window holds fewer packets than that has to wait for the delay.

use quinn::congestion::CubicConfig;
use quinn::{AckFrequencyConfig, MtuDiscoveryConfig, TransportConfig, VarInt};
use socket2::{Domain, Protocol, Socket, Type};
use sockets::DATAGRAM_BYTES_MAX;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

/// Idle timeout after which a peer counts as dead; the owner then updates its in-sync set.
const IDLE_TIMEOUT_MS: u32 = 2_000;
/// Keep-alive interval; well below the idle timeout, so that two lost packets do no harm.
const KEEP_ALIVE: Duration = Duration::from_millis(400);
/// Socket buffer size in bytes requested by unprivileged processes: a few milliseconds at 10 Gbit/s.
const SOCKET_BUFFER_BYTES: usize = 2 << 20;
/// Maximum bytes in flight on one connection.
const WINDOW_BYTES: u32 = 16 << 20;
/// Receive buffer size in bytes for data that arrives while the thread is busy. It holds a full window, because
/// overflowing packets are dropped and retransmitted.
const RECEIVE_BUFFER_BYTES: libc::c_int = WINDOW_BYTES as libc::c_int;
/// Initial congestion window in bytes. Any switch between two hosts can buffer this much.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;
/// Round-trip time assumed before the first measurement. An unanswered first packet, as during a daemon restart, is
/// retransmitted after three times this value.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Number of packets covered by one acknowledgement. A standalone ACK costs a packet, and responses carry ACKs anyway.
const ACK_EVERY: u32 = 16;
/// Maximum acknowledgement delay; the shortest that quinn's timers support.
const ACK_DELAY: Duration = Duration::from_millis(1);
/// Maximum number of streams per connection: one per volume of a VM.
const STREAMS_MAX: u32 = 64;

/// Returns the transport settings, which are the same on client and server.
pub(super) fn settings() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(DATAGRAM_BYTES_MAX);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY)).max_ack_delay(Some(ACK_DELAY));
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    let mut transport = TransportConfig::default();
    transport
        .congestion_controller_factory(Arc::new(congestion))
        .ack_frequency_config(Some(acks))
        .initial_rtt(INITIAL_RTT)
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .mtu_discovery_config(Some(mtu))
        .receive_window(WINDOW_BYTES.into())
        .stream_receive_window(WINDOW_BYTES.into())
        .send_window(WINDOW_BYTES.into())
        .max_concurrent_bidi_streams(STREAMS_MAX.into());
    transport
}

/// Binds a UDP socket with large buffers to `address`.
pub(super) fn socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    if let Err(error) = force_receive_buffer(&socket) {
        // Failure is expected in a VM process, which lacks the privilege to exceed the kernel's buffer limit. That is
        // harmless, since it receives only data that it has requested.
        tracing::debug!(%error, "can't raise the UDP receive buffer above the unprivileged limit");
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Raises the receive buffer beyond `net.core.rmem_max`, which defaults to 0.2 MiB.
fn force_receive_buffer(socket: &Socket) -> io::Result<()> {
    let bytes = RECEIVE_BUFFER_BYTES;
    let len = libc::socklen_t::try_from(size_of_val(&bytes)).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open, and `value` points to `len` bytes that outlive the call.
    let result = unsafe {
        let value = (&raw const bytes).cast();
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, value, len)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_of_the_daemon_holds_a_whole_window() {
        let socket = Socket::from(socket(([127, 0, 0, 1], 0).into()).unwrap());
        let room = socket.recv_buffer_size().unwrap();
        // Expect twice the requested size, because the kernel doubles it to allow for its own bookkeeping.
        match force_receive_buffer(&socket) {
            Ok(()) => assert!(room >= 2 * WINDOW_BYTES as usize, "{room}"),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::PermissionDenied),
        }
    }
}
