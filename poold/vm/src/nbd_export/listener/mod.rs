//! NBD listener on exactly the unix socket or TCP address that was configured.

use super::client::Client;
use nix::sys::socket::{setsockopt, sockopt};
use proto::{ListenAddress, listen::UNPRIVILEGED_PORT_MIN};
use sockets::QuietStream;
use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use storage::nbd::{Export, SessionError, serve};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of concurrent connections. Each can buffer two maximum-size requests (64 MiB), and clients open at
/// most one per thread.
const CONNECTIONS_MAX: usize = 64;

/// TCP keep-alive settings: idle time and probe interval in seconds, and number of probes. A client whose host is gone
/// loses its connection slot after two minutes.
const KEEPALIVE_IDLE_S: u32 = 60;
const KEEPALIVE_INTERVAL_S: u32 = 10;
const KEEPALIVE_PROBES: u32 = 6;

/// Delay after a failed accept. The likely cause is a lack of file descriptors, which lasts until other connections
/// end.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// File in the process's directory that lists the sockets created elsewhere, so that they can be cleaned up after the
/// process ends.
const SOCKETS_FILE: &str = "sockets";

/// A bound socket that is not accepting connections yet.
pub enum BoundSocket {
    Unix(UnixListener, SocketFile),
    Tcp(TcpListener, SocketAddr),
}

/// Path of a unix socket; the file is removed on drop.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.0.display(), %error, "can't remove the socket");
        }
    }
}

/// Checks that an address is neither a privileged port nor, by any path, inside one of the `reserved` directories.
///
/// # Errors
/// The address is not allowed; the message is meant for the operator.
pub fn check_address(listen: &ListenAddress, reserved: &[PathBuf]) -> Result<(), String> {
    let cause = match listen {
        ListenAddress::Tcp(address) => (1..UNPRIVILEGED_PORT_MIN)
            .contains(&address.port())
            .then(|| format!("ports below {UNPRIVILEGED_PORT_MIN} are reserved for system services")),
        ListenAddress::Unix(path) => {
            // Compare the socket's parent directories with the reserved ones by inode, which also detects bind mounts.
            // A directory that can't be resolved is accepted, since no socket can be created in it.
            let inode = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
            let folder = path.parent().and_then(|parent| fs::canonicalize(parent).ok()).unwrap_or_default();
            let above: Vec<_> = folder.ancestors().filter_map(inode).collect();
            let owner = reserved.iter().find(|it| inode(it).is_some_and(|it| above.contains(&it)));
            owner.map(|owner| format!("{} holds the pool's data", owner.display()))
        }
    };
    cause.map_or(Ok(()), |cause| Err(format!("can't listen on {listen}: {cause}; choose another address")))
}

/// Binds an address. A unix socket is accessible only to this user, and is recorded in `directory` before it is
/// created.
///
/// # Errors
/// The address can't be bound; the message is meant for the operator.
pub async fn bind(listen: &ListenAddress, directory: &Path) -> Result<BoundSocket, String> {
    let refused = |error: io::Error| format!("can't listen on {listen}: {error}; choose another address");
    match listen {
        ListenAddress::Tcp(address) => {
            let listener = TcpListener::bind(address).await.map_err(refused)?;
            let bound = listener.local_addr().map_err(refused)?;
            Ok(BoundSocket::Tcp(listener, bound))
        }
        ListenAddress::Unix(path) => {
            remove_dead(path).map_err(refused)?;
            let line = format!("{}\n", path.display());
            fs::write(directory.join(SOCKETS_FILE), line).map_err(refused)?;
            let listener = UnixListener::bind(path).map_err(refused)?;
            let file = SocketFile(path.clone());
            fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(refused)?;
            Ok(BoundSocket::Unix(listener, file))
        }
    }
}

/// Removes a stale socket, as left by a killed process. Live sockets and other files are not touched.
fn remove_dead(path: &Path) -> io::Result<()> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
    let answer = std::os::unix::net::UnixStream::connect(path);
    let is_dead = answer.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    if is_socket && is_dead { fs::remove_file(path) } else { Ok(()) }
}

/// A running NBD listener. Dropping it closes the socket and all its connections.
pub struct Listener {
    uri: String,
    slots: Arc<Semaphore>,
    refused: Arc<AtomicU64>,
    end: CancellationToken,
    accepting: AbortOnDropHandle<()>,
    file: Option<SocketFile>,
}

impl BoundSocket {
    /// Starts serving `export` under `name` to all clients that connect.
    pub fn serve(self, name: String, export: Arc<dyn Export>) -> Listener {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let refused = Arc::new(AtomicU64::new(0));
        let end = CancellationToken::new();
        let door = Acceptor {
            name: name.into(),
            export,
            slots: places.clone(),
            refused: refused.clone(),
            end: end.clone(),
        };
        let (uri, accepting, file) = match self {
            Self::Unix(listener, file) => {
                let uri = ListenAddress::Unix(file.0.clone()).nbd_uri(&door.name);
                (uri, tokio::spawn(door.accept_from(listener)), Some(file))
            }
            Self::Tcp(listener, address) => {
                let uri = ListenAddress::Tcp(address).nbd_uri(&door.name);
                (uri, tokio::spawn(door.accept_from(listener)), None)
            }
        };
        Listener { uri, slots: places, refused, end, accepting: AbortOnDropHandle::new(accepting), file }
    }
}

impl Listener {
    /// Returns the NBD URI of the export.
    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// Returns the number of connected NBD clients.
    pub fn connections(&self) -> u32 {
        u32::try_from(CONNECTIONS_MAX - self.slots.available_permits()).unwrap_or(u32::MAX)
    }

    /// Returns the number of connections closed for a protocol violation, a timeout or the connection limit.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Stops accepting clients and requests, and waits up to `limit` for the accepted requests to be answered.
    pub async fn finish(self, limit: Duration) {
        drop(self.file);
        self.end.cancel();
        if tokio::time::timeout(limit, self.accepting).await.is_err() {
            tracing::warn!("NBD requests are still in flight after {limit:?}; disconnecting the clients");
        }
    }
}

/// A listening socket that accepts connections.
trait Accept: Send + Sync + 'static {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    fn accept_one(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

impl Accept for UnixListener {
    type Stream = QuietStream<std::os::unix::net::UnixStream>;

    async fn accept_one(&self) -> io::Result<Self::Stream> {
        QuietStream::try_from(self.accept().await?.0)
    }
}

impl Accept for TcpListener {
    type Stream = QuietStream<std::net::TcpStream>;

    async fn accept_one(&self) -> io::Result<Self::Stream> {
        let (stream, _) = self.accept().await?;
        // Disable Nagle's algorithm for small replies. A failure only adds latency.
        let _ = stream.set_nodelay(true);
        if let Err(error) = keep_alive(&stream) {
            tracing::warn!(%error, "can't enable TCP keep-alive; a client that vanishes will keep its connection slot");
        }
        QuietStream::try_from(stream)
    }
}

/// Enables TCP keep-alive, so that the kernel detects a dead peer.
fn keep_alive(stream: &TcpStream) -> nix::Result<()> {
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_S)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEPALIVE_INTERVAL_S)?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEPALIVE_PROBES)?;
    setsockopt(stream, sockopt::KeepAlive, &true)
}

struct Acceptor {
    name: Arc<str>,
    export: Arc<dyn Export>,
    slots: Arc<Semaphore>,
    refused: Arc<AtomicU64>,
    end: CancellationToken,
}

impl Acceptor {
    /// Accepts clients until shutdown, then waits for their sessions to end.
    async fn accept_from(self, listener: impl Accept) {
        let mut sessions = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept_one() => accepted,
                () = self.end.cancelled() => break,
            };
            while sessions.try_join_next().is_some() {}
            match accepted {
                Ok(stream) => self.admit(&mut sessions, stream),
                Err(error) => {
                    tracing::warn!(%error, "can't accept an NBD client");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
        drop(listener);
        while sessions.join_next().await.is_some() {}
    }

    /// Spawns a session for a client into `sessions`, which aborts it when the acceptor is dropped. A client over the
    /// limit is disconnected immediately rather than left waiting for a greeting.
    fn admit(
        &self,
        sessions: &mut JoinSet<()>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) {
        let Ok(place) = self.slots.clone().try_acquire_owned() else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("rejected an NBD client: the limit of {CONNECTIONS_MAX} connections is reached");
            return;
        };
        let (name, export, refused) = (self.name.clone(), self.export.clone(), self.refused.clone());
        let end = self.end.clone();
        sessions.spawn(async move {
            let (client, returned) = Client::new(stream, end.clone());
            if let Err(error) = serve(client, &name, export).await {
                if let SessionError::Protocol(_) | SessionError::Timeout = error {
                    refused.fetch_add(1, Ordering::Relaxed);
                }
                tracing::warn!(%error, "an NBD session failed");
            }
            if end.is_cancelled() {
                returned.wait_for_disconnect().await;
            }
            drop(place);
        });
    }
}

#[cfg(test)]
mod tests;
