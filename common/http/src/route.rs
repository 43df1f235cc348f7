//! Connections to a server that an administrator has configured. Unlike a download's server, it may have any address.

use crate::dial::{DialError, connect_directly, connect_to_proxy, connect_via_proxy, resolve_server};
use crate::proxy::{Proxies, Proxy};
use tokio::net::TcpStream;
use url::Url;

/// The way to one HTTP server, directly or through a proxy.
#[derive(Debug, Clone)]
pub struct Route {
    url: Url,
    proxy: Option<Proxy>,
}

impl Route {
    /// Selects the route to the server of an http or https URL.
    #[must_use]
    pub fn new(url: &Url, proxies: &Proxies) -> Self {
        Self { url: url.clone(), proxy: proxies.of(url).cloned() }
    }

    /// Returns the TCP port that this machine connects to.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.proxy.as_ref().map(|proxy| proxy.port).or(self.url.port_or_known_default()).unwrap_or_default()
    }

    /// Returns the proxy if it receives the requests themselves, which then need absolute URLs and its credentials.
    #[must_use]
    pub fn forwarding_proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref().filter(|_| self.url.scheme() == "http")
    }

    /// Opens a connection to the server, or to the forwarding proxy.
    ///
    /// # Errors
    /// The server or the proxy can't be reached.
    pub async fn connect(&self) -> Result<TcpStream, DialError> {
        if let Some(proxy) = self.forwarding_proxy() {
            return connect_to_proxy(proxy).await;
        }
        if let Some(proxy) = &self.proxy {
            return Ok(connect_via_proxy(proxy, &self.url, 0).await?.stream);
        }
        let host = self.url.host().ok_or(DialError::Unusable)?;
        connect_directly(&host, &resolve_server(&host, self.port()).await?).await
    }
}
