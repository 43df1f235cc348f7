//! Loopback ports on which `poolctl` serves a browser or a viewer.

use crate::failure::{Exit, Failure};
use std::{net::Ipv4Addr, time::Duration};
use tokio::net::{TcpListener, TcpStream};

/// Pause after a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Listens on the port of a `--port` option or on any free one, and returns the port.
///
/// # Errors
/// Fails if the port can't be bound.
pub async fn listen(port: Option<u16>) -> Result<(TcpListener, u16), Failure> {
    let port = port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        Failure::new(Exit::Blocked, "PORT_TAKEN", format!("port {port}"), error.to_string())
            .with_remedy("choose another port with --port, or omit the option")
    })?;
    let port = listener.local_addr().map_err(|error| Failure::local("loopback", error))?.port();
    Ok((listener, port))
}

/// Returns the next connection, on which small writes are not delayed.
pub async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if stream.set_nodelay(true).is_ok() => return stream,
            _ => tokio::time::sleep(ACCEPT_RETRY).await,
        }
    }
}
