//! The table of open connections, and the eviction policy when it is full.
//!
//! ```text
//!  accepted ──▶ silent ──any request──▶ anonymous ──valid credentials──▶ of a user, or of a host
//! ```
//! A new connection is always admitted unless all others belong to hosts. It evicts the oldest connection of the
//! address with the most anonymous ones or, if there are few anonymous ones, the oldest of the user with the most.
//! Unauthenticated clients therefore can't lock out users or hosts.

use nix::sys::socket::{Shutdown, shutdown};
use poold_api::access::Authenticated;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of open connections: a few for each host of the largest pool, plus many clients. Each costs a file
/// descriptor and some buffers.
pub const CONNECTIONS_MAX: usize = 1024;

/// One in this many connection slots is reserved for unauthenticated clients, since every client counts as
/// unauthenticated until its first call.
const ANONYMOUS_SHARE: usize = 4;

/// The table of open connections. Clones share their state.
#[derive(Clone)]
pub struct Connections {
    max: usize,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    open: HashMap<SocketAddr, Connection>,
    accepted: u64,
}

struct Connection {
    /// Sequence number of the connection, in order of arrival.
    number: u64,
    /// The connection's socket descriptor, which stays open as long as the connection is in the connection table.
    socket: RawFd,
    is_silent: bool,
    holder: Holder,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Holder {
    Anonymous(IpAddr),
    Known(Authenticated),
}

/// Identifies one connection, even after its peer address has been reused.
#[derive(Clone, Copy)]
pub struct ConnectionId {
    peer: SocketAddr,
    number: u64,
}

impl Connections {
    /// Creates a table for at most `max` connections.
    pub fn new(max: usize) -> Self {
        Self { max, table: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection, which must be [removed](Self::remove) before its socket is closed. Returns `None` if the
    /// table is full of host connections.
    pub fn add(&self, peer: SocketAddr, socket: RawFd) -> Option<ConnectionId> {
        let mut table = self.lock();
        // The table is keyed by peer address, so close any older connection from the same one. It can exist because one
        // source port can connect to several of this host's addresses.
        table.close(peer);
        if table.open.len() >= self.max {
            let displaced = table.displaced(self.max / ANONYMOUS_SHARE)?;
            tracing::debug!(peer = %displaced, "connection limit reached: closing a connection to admit a new one");
            table.close(displaced);
        }
        table.accepted += 1;
        let (number, holder) = (table.accepted, Holder::Anonymous(peer.ip()));
        table.open.insert(peer, Connection { number, socket, is_silent: true, holder });
        Some(ConnectionId { peer, number })
    }

    /// Removes a connection from the table.
    pub fn remove(&self, id: ConnectionId) {
        let mut table = self.lock();
        if table.open.get(&id.peer).is_some_and(|it| it.number == id.number) {
            table.open.remove(&id.peer);
        }
    }

    /// Closes a connection that has not sent any request yet.
    pub fn close_if_silent(&self, id: ConnectionId) {
        let mut table = self.lock();
        if table.open.get(&id.peer).is_some_and(|it| it.number == id.number && it.is_silent) {
            table.close(id.peer);
        }
    }

    /// Records that the connection from `peer` has sent a request, and assigns the connection to `caller` if the
    /// request is authenticated.
    pub fn note_request(&self, peer: SocketAddr, caller: Option<&Authenticated>) {
        if let Some(connection) = self.lock().open.get_mut(&peer) {
            connection.is_silent = false;
            if let (Holder::Anonymous(_), Some(caller)) = (&connection.holder, caller) {
                connection.holder = Holder::Known(caller.clone());
            }
        }
    }
}

impl Table {
    /// Shuts a connection's socket down, which ends the task that serves it.
    fn close(&mut self, peer: SocketAddr) {
        if let Some(connection) = self.open.remove(&peer) {
            // Ignore the error: `shutdown` fails only if the peer has already closed the connection.
            let _ = shutdown(connection.socket, Shutdown::Both);
        }
    }

    /// Chooses the connection to evict for a new one. Up to `anonymous_kept` anonymous connections are spared while
    /// users hold others.
    fn displaced(&self, anonymous_kept: usize) -> Option<SocketAddr> {
        let mut held: HashMap<&Holder, usize> = HashMap::new();
        for connection in self.open.values() {
            *held.entry(&connection.holder).or_default() += 1;
        }
        let is_anonymous = |it: &Connection| matches!(it.holder, Holder::Anonymous(_));
        let anonymous_first = self.open.values().filter(|it| is_anonymous(it)).count() > anonymous_kept;
        let candidates = self.open.iter().filter(|(_, it)| it.holder != Holder::Known(Authenticated::Host));
        let chosen = candidates.max_by_key(|(_, it)| {
            (is_anonymous(it) == anonymous_first, held.get(&it.holder).copied(), std::cmp::Reverse(it.number))
        });
        chosen.map(|(peer, _)| *peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An invalid file descriptor, so that no real socket is affected.
    const SOCKET: RawFd = -1;

    fn peer(machine: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, machine], port))
    }

    fn open(connections: &Connections, peer: SocketAddr, caller: Option<Authenticated>) {
        connections.add(peer, SOCKET).unwrap();
        connections.note_request(peer, caller.as_ref());
    }

    #[test]
    fn floods_displace_their_own_connections() {
        let user = |name: &str| Some(Authenticated::User(name.to_owned()));
        let connections = Connections::new(16);
        let others = [(peer(1, 1), Some(Authenticated::Host)), (peer(2, 1), user("ann")), (peer(3, 1), None)];
        for (peer, caller) in others.clone() {
            open(&connections, peer, caller);
        }
        let has = |peer: &SocketAddr| connections.lock().open.contains_key(peer);
        for port in 2..100 {
            open(&connections, peer(2, port), None);
        }
        assert!(others.iter().all(|(peer, _)| has(peer)), "a stranger at the address of a user");
        connections.note_request(peer(3, 1), user("kim").as_ref());
        for port in 0..100 {
            open(&connections, peer(4, port), user("eve"));
        }
        for machine in 10..200 {
            open(&connections, peer(machine, 1), None);
        }
        assert!(others.iter().all(|(peer, _)| has(peer)), "a user, and then many strangers");
        assert_eq!(connections.lock().open.len(), 16);
    }

    #[test]
    fn hosts_are_never_displaced() {
        let connections = Connections::new(2);
        let first = connections.add(peer(1, 1), SOCKET).unwrap();
        connections.note_request(peer(1, 1), Some(&Authenticated::Host));
        open(&connections, peer(2, 1), Some(Authenticated::Host));
        assert!(connections.add(peer(3, 1), SOCKET).is_none());
        connections.remove(first);
        assert!(connections.add(peer(3, 1), SOCKET).is_some());
    }
}
