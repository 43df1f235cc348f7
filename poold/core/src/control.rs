//! The runtime of Raft and the leases, which shares no thread with the daemon's other work.
//!
//! A task that blocks or spins elsewhere must not get a healthy host declared down. So everything between a timer and the
//! process that needs the lease runs here: the Raft member, the lease tasks, and both ends of their connections.

use std::io;
use std::sync::OnceLock;
use tokio::runtime::{Builder, Handle, Runtime};

/// One thread applies entries while the other sends heartbeats and renewals.
const THREADS: usize = 2;

/// The ALPN protocol that a host offers besides HTTP/2 on a connection for Raft and leases. No server selects it, so the
/// previous release ignores it.
pub const PROTOCOL: &[u8] = b"poold-control";

static RUNTIME: OnceLock<Runtime> = OnceLock::new();

/// Starts the threads of the control runtime, which last as long as the process.
///
/// # Errors
/// The threads can't be created.
pub fn start() -> io::Result<()> {
    let runtime =
        Builder::new_multi_thread().worker_threads(THREADS).thread_name("control").enable_all().build()?;
    RUNTIME.get_or_init(|| runtime);
    Ok(())
}

/// Returns the control runtime. Commands other than `serve` start none, and use their only runtime.
#[must_use]
pub fn runtime() -> Handle {
    RUNTIME.get().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}
