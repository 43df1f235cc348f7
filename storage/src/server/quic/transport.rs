//! QUIC transport settings between owners and replicas, tuned for a local network, large writes and short timer delays.
//!
//! ```text
//!  a new connection          quinn's settings                     these
//!  64 KiB written at once    12 KB, then 25 ms of silence, …      all of it at once
//!  the last packet is lost   noticed after 25 ms                  after 1 ms
//! ```

use quinn::congestion::CubicConfig;
use quinn::{AckFrequencyConfig, TransportConfig, VarInt};
use socket2::{Domain, Socket};
use sockets::SocketReserve;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Idle timeout after which a peer counts as dead; the owner then updates its in-sync set.
const IDLE_TIMEOUT_MS: u32 = 2_000;
/// Keep-alive interval; well below the idle timeout, so that two lost packets do no harm.
const KEEP_ALIVE: Duration = Duration::from_millis(400);
/// Maximum bytes in flight on one connection.
const WINDOW_BYTES: u32 = 16 << 20;
/// Initial congestion window in bytes. Any switch between two hosts can buffer this much.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;
/// Round-trip time assumed before the first measurement. An unanswered first packet, as during a daemon restart, is
/// retransmitted after three times this value.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Number of packets that the receiver may leave unacknowledged. Responses carry acknowledgements anyway, but a sender
/// whose congestion window holds no more packets than this has to wait for [`ACK_DELAY`].
const UNACKNOWLEDGED_MAX: u32 = 3;
/// Maximum acknowledgement delay; the shortest that quinn's timers support.
const ACK_DELAY: Duration = Duration::from_millis(1);
/// Maximum number of streams per connection: one per volume of a VM.
const STREAMS_MAX: u32 = 64;

/// Sockets for the links of a VM process: two remote replicas for each of eight disks. Further links get the buffers
/// that `net.core.rmem_max` allows, which slows down large reads from remote replicas.
pub static CLIENT_SOCKETS: SocketReserve = SocketReserve::new(16, 4 << 20);

/// Returns the transport settings, which are the same on client and server.
pub(super) fn settings() -> TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_MAX)).max_ack_delay(Some(ACK_DELAY));
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    let mut transport = TransportConfig::default();
    transport
        .congestion_controller_factory(Arc::new(congestion))
        .ack_frequency_config(Some(acks))
        .initial_rtt(INITIAL_RTT)
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .mtu_discovery_config(Some(sockets::mtu_discovery()))
        .receive_window(WINDOW_BYTES.into())
        .stream_receive_window(WINDOW_BYTES.into())
        .send_window(WINDOW_BYTES.into())
        .max_concurrent_bidi_streams(STREAMS_MAX.into());
    transport
}

/// Binds `count` sockets to one address. The kernel delivers all datagrams of a peer to the same socket.
///
/// Each receive buffer holds a full window, because data that arrives while the threads are busy would otherwise be
/// dropped and retransmitted.
pub(crate) fn server_sockets(address: SocketAddr, count: usize) -> io::Result<Vec<Socket>> {
    let open = || sockets::udp_socket(Domain::for_address(address), WINDOW_BYTES as usize);
    // The first bind is exclusive, so that a second daemon fails instead of receiving a share of the traffic.
    let first = open()?;
    first.bind(&address.into())?;
    first.set_reuse_port(count > 1)?;
    let bound = first.local_addr()?;
    let mut group = vec![first];
    while group.len() < count {
        let socket = open()?;
        socket.set_reuse_port(true)?;
        socket.bind(&bound)?;
        group.push(socket);
    }
    Ok(group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeMap, net::UdpSocket};

    #[test]
    fn peers_spread_over_a_group_that_no_second_server_can_join() {
        const PEERS: usize = 128;
        let group: Vec<UdpSocket> =
            server_sockets(([127, 0, 0, 1], 0).into(), 4).unwrap().into_iter().map(Into::into).collect();
        let address = group[0].local_addr().unwrap();
        assert_eq!(server_sockets(address, 4).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let peers: Vec<_> = (0..PEERS).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
        for peer in peers.iter().chain(&peers) {
            peer.send_to(&[1], address).unwrap();
        }
        let mut sockets = BTreeMap::new();
        for (index, socket) in group.iter().enumerate() {
            socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
            while let Ok((_, peer)) = socket.recv_from(&mut [0]) {
                assert_eq!(*sockets.entry(peer).or_insert(index), index, "{peer} has changed sockets");
            }
            assert!(sockets.values().any(|used| *used == index), "socket {index} has no peer");
        }
        assert_eq!(sockets.len(), PEERS);
    }

    #[test]
    fn a_socket_of_the_daemon_holds_a_whole_window() {
        let room = server_sockets(([127, 0, 0, 1], 0).into(), 1).unwrap()[0].recv_buffer_size().unwrap();
        // Expect twice the requested size, because the kernel doubles it to allow for its own bookkeeping.
        assert!(room >= 2 * WINDOW_BYTES as usize || !nix::unistd::geteuid().is_root(), "{room}");
    }
}
