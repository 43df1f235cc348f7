//! QUIC endpoints tuned for bulk memory transfer.

use super::{SpawnError, identity::Identity, tls};
use crate::wire::{BULK_STREAMS_MAX, WireVersion};
use quinn::congestion::CubicConfig;
use quinn::{
    AckFrequencyConfig, ClientConfig, Endpoint, EndpointConfig, MtuDiscoveryConfig, ServerConfig,
    TokioRuntime, TransportConfig, VarInt,
};
use sockets::{DATAGRAM_BUFFER_BYTES, DATAGRAM_BYTES_MAX, QuietUdp};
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

/// Initial UDP payload size in bytes for loopback connections: the largest that peers of release 0.1 accept.
const LOCAL_PACKET_BYTES: u16 = 6500;

/// Payload size that loopback connections reach within a few round trips. The cost of a packet hardly depends on its
/// size, but packets are built ten at a time, and an urgent post-copy page has to wait behind them.
const LOCAL_PACKET_BYTES_MAX: u16 = DATAGRAM_BYTES_MAX / 2;

/// Maximum UDP payload size on a real network: a 9,000-byte jumbo frame minus the IPv6 and UDP headers.
const PACKET_BYTES_MAX: u16 = 9_000 - 48;

/// Number of packets per acknowledgement. Each acknowledgement costs a packet of its own.
const ACK_EVERY: u32 = 16;

/// Size of the stream, connection and send windows: enough for 10 Gbit/s at a round trip time of 13 ms.
const WINDOW_BYTES: u32 = 16 << 20;

/// Size of the socket's kernel buffers. A 16 MiB burst at memory speed must not be dropped before the thread is
/// scheduled.
const SOCKET_BYTES: usize = 4 << 20;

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

fn transport(peer_is_local: IsLocal) -> Arc<TransportConfig> {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY)).max_ack_delay(Some(ACK_DELAY));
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
    let mut discovery = MtuDiscoveryConfig::default();
    match peer_is_local {
        IsLocal::Yes => {
            transport.initial_mtu(LOCAL_PACKET_BYTES).min_mtu(LOCAL_PACKET_BYTES);
            discovery.upper_bound(LOCAL_PACKET_BYTES_MAX);
        }
        IsLocal::No => _ = discovery.upper_bound(PACKET_BYTES_MAX),
    }
    transport.mtu_discovery_config(Some(discovery));
    Arc::new(transport)
}

/// Whether the peer is on this host, where packets of up to 64 KiB pass.
#[derive(Debug, Clone, Copy)]
enum IsLocal {
    Yes,
    No,
}

fn is_local(ip: IpAddr) -> IsLocal {
    if ip.is_loopback() { IsLocal::Yes } else { IsLocal::No }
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

fn endpoint(ip: IpAddr, ports: Option<&Ports>, server: Option<ServerConfig>) -> Result<Endpoint, SpawnError> {
    let failed = |source| SpawnError::Socket { ip, source };
    let domain = socket2::Domain::for_address(SocketAddr::new(ip, 0));
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, None).map_err(failed)?;
    // The kernel caps socket buffer sizes at net.core.*mem_max. Ignore failures, since smaller buffers only reduce
    // throughput.
    let _ = socket.set_send_buffer_size(SOCKET_BYTES);
    let _ = socket.set_recv_buffer_size(SOCKET_BYTES);
    bind(&socket, ip, ports).map_err(failed)?;
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BUFFER_BYTES).expect("the packet size is above QUIC's least");
    let socket = QuietUdp::new(socket.into()).map_err(failed)?;
    let runtime = Arc::new(TokioRuntime);
    Endpoint::new_with_abstract_socket(config, server, Arc::new(socket), runtime).map_err(failed)
}

/// Creates a client endpoint that connects only to `peer`. Must be called within the runtime that will drive it.
pub(super) fn client(
    identity: &Identity,
    local: IpAddr,
    peer: SocketAddr,
    pinned: CertificateFingerprint,
) -> Result<Endpoint, SpawnError> {
    let mut config = ClientConfig::new(Arc::new(tls::client(identity, pinned, &WireVersion::ALL)?));
    config.transport_config(transport(is_local(peer.ip())));
    let mut endpoint = endpoint(local, None, None)?;
    endpoint.set_default_client_config(config);
    Ok(endpoint)
}

/// Creates a server endpoint on a free port of `ip`, within `ports` if given. Must be called within the runtime that
/// will drive it.
pub(super) fn server(
    identity: &Identity,
    ip: IpAddr,
    ports: Option<&Ports>,
    pinned: CertificateFingerprint,
) -> Result<Endpoint, SpawnError> {
    let mut config = ServerConfig::with_crypto(Arc::new(tls::server(identity, pinned, &WireVersion::ALL)?));
    config.transport_config(transport(is_local(ip)));
    config.migration(false);
    endpoint(ip, ports, Some(config))
}

#[cfg(test)]
mod tests {
    use super::super::identity::SERVER_NAME;
    use super::*;
    use std::time::Instant;

    #[tokio::test]
    async fn packets_within_one_machine_become_as_large_as_they_may() {
        let (ours, theirs) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let ip = IpAddr::from([127, 0, 0, 1]);
        let target = server(&theirs, ip, None, ours.fingerprint()).unwrap();
        let address = target.local_addr().unwrap();
        let source = client(&ours, ip, address, theirs.fingerprint()).unwrap();
        let accepting = tokio::spawn(async move { target.accept().await.unwrap().await.unwrap() });
        let connection = source.connect(address, SERVER_NAME).unwrap().await.unwrap();
        let _accepted = accepting.await.unwrap();
        let begun = Instant::now();
        // Wait until the path MTU is near the maximum, which is quick because discovery is a binary search.
        while connection.stats().path.current_mtu < LOCAL_PACKET_BYTES_MAX - 1_000 {
            assert!(begun.elapsed() < Duration::from_secs(30), "{:?}", connection.stats().path);
            tokio::task::yield_now().await;
        }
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
