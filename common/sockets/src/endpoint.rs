//! Creates QUIC endpoints whose tasks send their socket's batch before they yield.

use crate::pacer::Pacing;
use crate::udp::{DATAGRAM_BYTES_MAX, QuicSocket, SendWaiter};
use quinn::{
    AsyncTimer, AsyncUdpSocket, Endpoint, EndpointConfig, MtuDiscoveryConfig, Runtime, ServerConfig,
    TokioRuntime,
};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use std::{fmt, io};

/// Maximum number of times that a task is polled before it yields. quinn passes 20 datagrams per poll.
const POLLS_MAX: usize = 4;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Spawns a task of an endpoint.
pub type Spawn = Box<dyn Fn(Task) + Send + Sync>;

/// Returns the settings of path MTU discovery, which finds sizes up to that of a jumbo frame.
#[must_use]
pub fn mtu_discovery() -> MtuDiscoveryConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(DATAGRAM_BYTES_MAX);
    discovery
}

/// Creates an endpoint on a bound socket. Must be called inside a tokio runtime.
///
/// # Errors
/// Fails if the kernel doesn't support the required socket options.
pub fn endpoint(
    socket: socket2::Socket,
    server: Option<ServerConfig>,
    pacing: Pacing,
    spawn: Spawn,
) -> io::Result<Endpoint> {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).map_err(io::Error::other)?;
    let socket = Arc::new(QuicSocket::new(socket.into(), pacing)?);
    let runtime = Arc::new(BatchingRuntime { socket: socket.clone(), spawn });
    Endpoint::new_with_abstract_socket(config, server, socket, runtime)
}

struct BatchingRuntime {
    socket: Arc<QuicSocket>,
    spawn: Spawn,
}

impl fmt::Debug for BatchingRuntime {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(to)
    }
}

impl Runtime for BatchingRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn spawn(&self, task: Task) {
        let (socket, waiter) = (self.socket.clone(), SendWaiter::default());
        (self.spawn)(Box::pin(BatchingTask { task, socket, waiter, has_unsent: false }));
    }

    fn wrap_udp_socket(&self, _: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "an endpoint keeps its socket"))
    }
}

/// Polls one of quinn's tasks until the socket's batch is full or the task has no more to send, then sends the batch.
struct BatchingTask {
    task: Task,
    socket: Arc<QuicSocket>,
    waiter: SendWaiter,
    /// Whether this task has added datagrams to the batch that are still waiting.
    has_unsent: bool,
}

impl Future for BatchingTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { task, socket, waiter, has_unsent } = self.get_mut();
        for _ in 0..POLLS_MAX {
            let before = socket.batched();
            if task.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            let has_added = socket.batched() != before;
            *has_unsent |= has_added;
            if !has_added || !socket.wants_more() {
                break;
            }
        }
        // After an error the datagrams count as lost. QUIC retransmits their content, or times out.
        *has_unsent = *has_unsent && socket.poll_flush(waiter, cx).is_pending();
        Poll::Pending
    }
}
