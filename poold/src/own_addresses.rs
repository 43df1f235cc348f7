//! Waits for the local addresses that the daemon needs, since the network may come up after the daemon.

use poold_core::addresses::reachable_remedy;
use std::{
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr, UdpSocket},
    time::{Duration, Instant},
};
use tokio::net::{TcpListener, TcpSocket};

/// Interval between checks of whether this machine has acquired an IP address that the daemon is waiting for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between warnings that this machine doesn't have a configured IP address yet.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Listen backlog of the metrics port.
const BACKLOG: u32 = 16;

/// Waits indefinitely until this machine has all these addresses, logging warnings meanwhile.
pub async fn wait_for(addresses: &[IpAddr]) {
    let (begun, mut logged_at): (Instant, Option<Instant>) = (Instant::now(), None);
    while let Some(missing) = addresses.iter().find(|address| is_missing(**address)) {
        if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= WARN_INTERVAL) {
            tracing::warn!(
                "this machine does not have the address {missing} yet, so the daemon waits for it; {}. If the address has changed, write \
                 the new one into poold.toml and restart poold",
                reachable_remedy()
            );
            logged_at = Some(Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if logged_at.is_some() {
        tracing::info!(waited = ?begun.elapsed(), "all configured addresses are now available");
    }
}

fn is_missing(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Listens on an address that this machine may get only later (`IP_FREEBIND`), so that the metrics port never delays
/// startup.
///
/// # Errors
/// Fails if the port is in use or the address can't be bound.
pub fn listen_early(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    if is_missing(address.ip()) {
        tracing::warn!("metrics can be read as soon as this machine has the address {}", address.ip());
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::IpFreebind, &true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn metrics_wait_for_no_address_and_the_daemon_for_its_own() {
        // An address reserved for documentation, which no machine has.
        let nowhere: IpAddr = "192.0.2.77".parse().unwrap();
        assert!(listen_early(SocketAddr::new(nowhere, 0)).is_ok());
        wait_for(&["127.0.0.9".parse().unwrap()]).await;
        assert!(tokio::time::timeout(Duration::from_millis(50), wait_for(&[nowhere])).await.is_err());
    }
}
