//! Creates QUIC endpoints.

use crate::fragment::PACKET_BYTES_MAX;
use crate::pacer::Pacing;
use crate::udp::QuicSocket;
use quinn::{
    AsyncTimer, AsyncUdpSocket, Endpoint, EndpointConfig, MtuDiscoveryConfig, Runtime, ServerConfig,
    TokioRuntime,
};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;
use std::{fmt, io};

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Spawns a task of an endpoint.
pub type Spawn = Box<dyn Fn(Task) + Send + Sync>;

/// Returns the settings of path MTU discovery, which also finds out whether the peer joins fragments.
#[must_use]
pub fn mtu_discovery() -> MtuDiscoveryConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(PACKET_BYTES_MAX);
    discovery
}

/// Creates an endpoint on a bound socket. Must be called inside a tokio runtime.
/// With `paths`, the socket must be bound to the wildcard address.
///
/// # Errors
/// Fails if the kernel doesn't support the required socket options.
pub fn endpoint(
    socket: socket2::Socket,
    server: Option<ServerConfig>,
    pacing: Pacing,
    paths: &[crate::Path],
    spawn: Spawn,
) -> io::Result<Endpoint> {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(PACKET_BYTES_MAX).map_err(io::Error::other)?;
    // A packet whose fixed bit is cleared would be taken for a fragment.
    config.grease_quic_bit(false);
    let socket = Arc::new(QuicSocket::new(socket.into(), pacing, paths)?);
    Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(SpawningRuntime(spawn)))
}

/// tokio's runtime, with the caller's way of spawning tasks.
struct SpawningRuntime(Spawn);

impl fmt::Debug for SpawningRuntime {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("SpawningRuntime")
    }
}

impl Runtime for SpawningRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn spawn(&self, task: Task) {
        (self.0)(task);
    }

    fn wrap_udp_socket(&self, _: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "an endpoint keeps its socket"))
    }
}
