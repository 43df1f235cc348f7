//! I/O shells of the migration engine: the sockets, threads and clocks around the state machines.
//!
//! Each side of a migration runs on one thread with its own single-threaded runtime and UDP socket, so that it delays
//! neither the vCPUs nor the API of the process. Blocking work (reading, hashing, prefaulting and applying pages) runs
//! on further threads, one per kind, connected by short bounded queues:
//!
//! ```text
//! source:  page reader ─▶ batches ─▶ stream writer ⋯ QUIC ⋯ stream reader ─▶ batches ─▶ page applier  :target
//!                │ events                  ▲ commands              │                        │ events
//!                └──────▶ Source ──────────┘                       └─────▶ Target ◀─────────┘
//! ```
//! The drivers ([`source`], [`target`]) run the commit protocol. A [`copier`] moves the VM, as pages or as a stream.

mod copier;
mod cpu;
pub(crate) mod endpoint;
mod fault_waits;
pub(crate) mod identity;
mod prefault;
pub(crate) mod rehash;
pub(crate) mod source;
pub(crate) mod source_handle;
mod source_link;
mod source_pages;
mod source_relay;
mod source_stream;
mod source_worker;
mod stripes;
pub(crate) mod target;
mod target_link;
mod target_pages;
mod target_stream;
mod tls;

use cpu::CpuMeter;
use std::{io, sync::Arc};
use tokio::sync::mpsc;

/// Number of page batches (1 MiB) that each stream can queue between two threads. This covers a thread's wake-up
/// latency, and leaves little to discard if the migration is cancelled.
const QUEUE_BATCHES: usize = 4;

/// Capacity of a migration driver's event queue. Each event is the result of one command, or comes from one of four
/// reader tasks, which block while the queue is full.
const QUEUE_EVENTS: usize = 64;

/// Capacity of the outgoing control message queue. It must hold one message per pre-copy round, one per 4 GiB of memory
/// for the set of missing pages, and one per faulting thread in post-copy.
const QUEUE_MESSAGES: usize = 1024;

/// Largest piece in which a hypervisor's stream is relayed: about one socket buffer.
const RELAY_BYTES: usize = 256 << 10;

/// Time allowed for sending the final packets, so that the peer learns that the link was closed.
const CLOSE_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(500);

/// Reasons why a migration task could not be started.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// The UDP socket could not be opened.
    #[error("can't open a UDP socket on {ip}")]
    Socket {
        /// Local address of the socket.
        ip: std::net::IpAddr,
        /// Underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A thread or its async runtime could not be started.
    #[error("can't start the migration thread")]
    Thread(#[source] io::Error),
    /// The TLS configuration could not be built.
    #[error("can't set up TLS with this process's own certificate")]
    Tls(#[source] rustls::Error),
}

/// A sender that tags each event with the number of its migration connection, so that the receiver can ignore events
/// from abandoned connections.
struct LinkEvents<E> {
    events: mpsc::Sender<(LinkNumber, E)>,
    link: LinkNumber,
}

/// Sequence number of a source-to-target link within one migration, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct LinkNumber(u32);

/// Link number for migration events that belong to no particular source-to-target link.
const NO_LINK: LinkNumber = LinkNumber(0);

impl<E> Clone for LinkEvents<E> {
    fn clone(&self) -> Self {
        Self { events: self.events.clone(), link: self.link }
    }
}

impl<E> LinkEvents<E> {
    /// Sends a link event to the task that drives the migration. Fails if that task has ended.
    async fn send(&self, event: E) -> Result<(), DriverEnded> {
        self.events.send((self.link, event)).await.map_err(|_| DriverEnded)
    }

    /// Like [`Self::send`], for threads that may block.
    fn blocking_send(&self, event: E) -> Result<(), DriverEnded> {
        self.events.blocking_send((self.link, event)).map_err(|_| DriverEnded)
    }

    /// Waits until the migration's driver task has ended and receives no more events.
    async fn closed(&self) {
        self.events.closed().await;
    }
}

/// Error indicating that the task that drives the migration's state machine has ended and no longer receives events.
#[derive(Debug)]
struct DriverEnded;

/// Runs `driver` on a new thread with its own single-threaded runtime.
fn spawn_driver<F, D>(name: &str, meter: &Arc<CpuMeter>, driver: D) -> Result<(), SpawnError>
where
    D: FnOnce() -> F + Send + 'static,
    F: Future<Output = ()>,
{
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(SpawnError::Thread)?;
    let meter = meter.clone();
    let body = move || {
        let _counted = meter.count();
        runtime.block_on(async { driver().await });
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(body).map_err(SpawnError::Thread)?;
    Ok(())
}

/// Runs the relay of a hypervisor's stream. With several connections it gets its own thread, so that the first of them
/// is not slower than the others. Dropping the returned future ends the relay.
async fn run_relay<T: Send + 'static>(
    connections: u8,
    meter: &Arc<CpuMeter>,
    relay: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    if connections == 1 {
        return Ok(relay.await);
    }
    let (mut done, result) = tokio::sync::oneshot::channel();
    let run = move || async move {
        tokio::select! {
            result = relay => drop(done.send(result)),
            () = done.closed() => {}
        }
    };
    spawn_driver("migrate-relay", meter, run).map_err(io::Error::other)?;
    result.await.map_err(io::Error::other)
}
