//! QUIC endpoints tuned for bulk memory transfer.

use super::{SpawnError, identity::Identity, tls};
use crate::wire::{BULK_STREAMS_MAX, CONNECTIONS_MAX, WireVersion};
use quinn::congestion::CubicConfig;
use quinn::{AckFrequencyConfig, ClientConfig, Connection, Endpoint, ServerConfig, TransportConfig, VarInt};
use sockets::Path;
use sockets::{Pacing, SocketReserve};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::{
    io,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};
use types::CertificateFingerprint;

/// Range of UDP ports on which a migration target may listen.
pub(super) type Ports = RangeInclusive<u16>;

/// Number of packets that the receiver may leave unacknowledged. Packets are large, and on a lossy link the congestion
/// window holds only a few of them, so a higher value stalls the sender.
const UNACKNOWLEDGED_MAX: u32 = 1;

/// Size of the receive windows and largest send window: enough for 10 Gbit/s at a round trip time of 13 ms.
const WINDOW_BYTES: u32 = 16 << 20;

/// Send window on a local network. It covers the time for which a thread at either end may be descheduled. With more,
/// batches leave the CPU cache before they are sent, and the encoder notices later that the link is the limit.
const SEND_WINDOW_BYTES_MIN: u64 = 2 << 20;

/// Rate for which the send window is sized: twice 10 Gbit/s, to allow for retransmissions.
const SEND_WINDOW_BYTES_PER_S: f64 = 2.5e9;

/// Sockets for the connections of an incoming migration and of the first outgoing one. Later attempts get the buffers
/// that `net.core.wmem_max` allows. A receive buffer holds what arrives while its thread waits for a CPU.
pub static SOCKETS: SocketReserve = SocketReserve::new(2 * CONNECTIONS_MAX as usize, 4 << 20);

/// Time without any packet after which the migration peer counts as gone. In post-copy, the VM waits this long for
/// pages before it is paused. A live peer answers sooner, because its network thread has no other work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// QUIC keep-alive interval. It keeps the idle migration connection open while the hosts wait for the commit.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// Initial congestion window in bytes. Any switch between two hosts can buffer this much.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;

/// Maximum acknowledgement delay, set to the shortest that quinn's timers support, because a delayed acknowledgement of
/// the last packet adds to the downtime.
const ACK_DELAY: Duration = Duration::from_millis(1);

fn transport() -> Arc<TransportConfig> {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_MAX)).max_ack_delay(Some(ACK_DELAY));
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    let mut transport = TransportConfig::default();
    transport.ack_frequency_config(Some(acks));
    transport.congestion_controller_factory(Arc::new(congestion));
    transport.stream_receive_window(VarInt::from_u32(WINDOW_BYTES));
    transport.receive_window(VarInt::from_u32(WINDOW_BYTES));
    transport.send_window(u64::from(WINDOW_BYTES));
    transport.max_concurrent_uni_streams(VarInt::from_u32(u32::from(BULK_STREAMS_MAX) + 1));
    transport.max_concurrent_bidi_streams(VarInt::from_u32(1));
    transport.datagram_receive_buffer_size(None);
    transport.keep_alive_interval(Some(KEEP_ALIVE));
    transport.max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT.as_millis() as u32).into()));
    transport.mtu_discovery_config(Some(sockets::mtu_discovery()));
    Arc::new(transport)
}

/// Sizes the send window of an established connection for its round-trip time.
pub(super) fn size_send_window(connection: &Connection) {
    connection.set_send_window(window_bytes(connection));
}

/// Shrinks the receive window likewise. A hypervisor counts buffered bytes as delivered, so they add to the downtime.
pub(super) fn size_receive_window(connection: &Connection, connections: u8) {
    let share = window_bytes(connection) / u64::from(connections);
    connection.set_receive_window(VarInt::from_u64(share).unwrap_or(VarInt::MAX));
}

pub(super) fn window_bytes(connection: &Connection) -> u64 {
    let in_flight = (connection.min_rtt().as_secs_f64() * SEND_WINDOW_BYTES_PER_S) as u64;
    in_flight.clamp(SEND_WINDOW_BYTES_MIN, WINDOW_BYTES.into())
}

/// Binds a socket to the first free port in `ports`, or to any port if no range is given.
fn bind(socket: &socket2::Socket, ip: IpAddr, ports: Option<&Ports>) -> io::Result<()> {
    let at = |port| socket.bind(&SocketAddr::new(ip, port).into());
    let Some(ports) = ports else { return at(0) };
    let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    let bound = ports.clone().map(at).find(|bound| !bound.as_ref().is_err_and(is_taken));
    bound.unwrap_or_else(|| {
        let (first, last) = (ports.start(), ports.end());
        let cause =
            format!("the UDP ports {first} to {last} are all in use: widen `migration_ports` in poold.toml");
        Err(io::Error::new(io::ErrorKind::AddrInUse, cause))
    })
}

fn endpoint(
    ip: IpAddr,
    paths: &[Path],
    ports: Option<&Ports>,
    server: Option<ServerConfig>,
    pacing: Pacing,
) -> Result<Endpoint, SpawnError> {
    let failed = |source| SpawnError::Socket { ip, source };
    let domain = socket2::Domain::for_address(SocketAddr::new(ip, 0));
    let socket = SOCKETS.take(domain).map_err(failed)?;
    // The paths don't apply if the host's migration address has changed since this process started.
    let (bound, paths) = match paths {
        [first, _, ..] if first.local == ip && ip.is_ipv4() => (Ipv4Addr::UNSPECIFIED.into(), paths),
        [first, _, ..] if first.local == ip => (Ipv6Addr::UNSPECIFIED.into(), paths),
        _ => (ip, &[][..]),
    };
    bind(&socket, bound, ports).map_err(failed)?;
    sockets::endpoint(socket, server, pacing, paths, Box::new(|task| drop(tokio::spawn(task))))
        .map_err(failed)
}

/// Creates a client endpoint that accepts only the `pinned` certificate. Must be called within the runtime that
/// will drive it.
pub(super) fn client(
    identity: &Identity,
    local: IpAddr,
    paths: &[Path],
    pinned: CertificateFingerprint,
    pacing: Pacing,
) -> Result<Endpoint, SpawnError> {
    let mut config = ClientConfig::new(Arc::new(tls::client(identity, pinned, &WireVersion::ALL)?));
    config.transport_config(transport());
    let mut endpoint = endpoint(local, paths, None, None, pacing)?;
    endpoint.set_default_client_config(config);
    Ok(endpoint)
}

/// Creates a server endpoint on a free port of `ip`, within `ports` if given. Must be called within the runtime that
/// will drive it.
pub(super) fn server(
    identity: &Identity,
    ip: IpAddr,
    paths: &[Path],
    ports: Option<&Ports>,
    pinned: CertificateFingerprint,
) -> Result<Endpoint, SpawnError> {
    let mut config = ServerConfig::with_crypto(Arc::new(tls::server(identity, pinned, &WireVersion::ALL)?));
    config.transport_config(transport());
    config.migration(false);
    endpoint(ip, paths, ports, Some(config), Pacing::default())
}

#[cfg(test)]
mod tests {
    use super::super::identity::SERVER_NAME;
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Instant;
    use tokio::net::UdpSocket;

    const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// Above this size, a packet is fragmented even on loopback.
    const JUMBO_BYTES: u16 = 8_952;

    /// Forwards the datagrams that `passes` accepts between `target` and one client. Returns the address to connect to.
    async fn relay(target: SocketAddr, passes: impl Fn(&[u8]) -> bool + Send + 'static) -> SocketAddr {
        let socket = UdpSocket::bind((LOOPBACK, 0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut buffer, mut client) = (vec![0; 1 << 16], target);
            while let Ok((bytes, from)) = socket.recv_from(&mut buffer).await {
                if from != target {
                    client = from;
                }
                if passes(&buffer[..bytes]) {
                    let _ =
                        socket.send_to(&buffer[..bytes], if from == target { client } else { target }).await;
                }
            }
        });
        address
    }

    /// Connects a source to a target through a [`relay`].
    async fn connect(passes: impl Fn(&[u8]) -> bool + Send + 'static) -> (Connection, Connection) {
        let (ours, theirs) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let target = server(&theirs, LOOPBACK, &[], None, ours.fingerprint()).unwrap();
        let address = relay(target.local_addr().unwrap(), passes).await;
        let source = client(&ours, LOOPBACK, &[], theirs.fingerprint(), Pacing::on()).unwrap();
        let connecting = async { source.connect(address, SERVER_NAME).unwrap().await.unwrap() };
        tokio::join!(connecting, async { target.accept().await.unwrap().await.unwrap() })
    }

    /// Sends and verifies data until the source's packet size is within `sizes`.
    async fn transfer_until((source, target): &(Connection, Connection), sizes: RangeInclusive<u16>) {
        // The relay's socket buffer holds this much, so only its filter loses packets.
        let (begun, sent): (_, Vec<u8>) = (Instant::now(), (0..50_000).map(|at| (at % 251) as u8).collect());
        loop {
            let write = async { source.open_uni().await.unwrap().write_all(&sent).await.unwrap() };
            let read = async { target.accept_uni().await.unwrap().read_to_end(sent.len()).await.unwrap() };
            assert!(tokio::join!(write, read).1 == sent);
            if sizes.contains(&source.stats().path.current_mtu) {
                return;
            }
            assert!(begun.elapsed() < Duration::from_secs(60), "{:?}", source.stats().path);
        }
    }

    /// Returns whether QUIC's fixed bit is set. Fragments lack it.
    fn is_quic(datagram: &[u8]) -> bool {
        datagram[0] & 0x40 != 0
    }

    #[tokio::test]
    async fn packets_outgrow_the_link_and_shrink_when_fragments_stop_arriving() {
        static IS_FILTERED: AtomicBool = AtomicBool::new(false);
        let link = connect(|datagram| is_quic(datagram) || !IS_FILTERED.load(Ordering::Relaxed)).await;
        transfer_until(&link, JUMBO_BYTES + 1..=u16::MAX).await;
        IS_FILTERED.store(true, Ordering::Relaxed);
        transfer_until(&link, 0..=JUMBO_BYTES).await;
    }

    #[tokio::test]
    async fn a_peer_that_does_not_join_fragments_gets_whole_packets() {
        transfer_until(&connect(is_quic).await, 5_000..=JUMBO_BYTES).await;
    }

    #[tokio::test]
    async fn packets_fit_a_path_that_is_narrower_than_the_link() {
        transfer_until(&connect(|datagram| datagram.len() <= 1_400).await, 1_201..=1_400).await;
    }

    #[test]
    fn the_next_free_port_of_a_range_is_taken_until_there_is_none() {
        let ip = IpAddr::from([127, 0, 0, 1]);
        let socket = || socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).unwrap();
        // Pick two adjacent ports that are currently free.
        let first =
            std::net::UdpSocket::bind((ip, 0)).unwrap().local_addr().unwrap().port().min(u16::MAX - 1);
        let ports = first..=first + 1;
        let (one, other, third) = (socket(), socket(), socket());
        bind(&one, ip, Some(&ports)).unwrap();
        bind(&other, ip, Some(&ports)).unwrap();
        let port = |socket: &socket2::Socket| socket.local_addr().unwrap().as_socket().unwrap().port();
        assert_eq!((port(&one), port(&other)), (first, first + 1));
        assert!(bind(&third, ip, Some(&ports)).unwrap_err().to_string().contains("migration_ports"));
    }
}
