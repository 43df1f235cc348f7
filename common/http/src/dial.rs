//! Opens connections to download servers. A name is resolved once, and its addresses are checked before anything is
//! sent.
//!
//! Addresses are also checked before a request to a proxy. A name that only the proxy can resolve is passed on, and the
//! proxy's rules apply.

use crate::address::{self, Refused};
use crate::proxy::{Proxies, Proxy};
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::time::Duration;
use tokio::net::TcpStream;
use url::{Host, Url};

/// Timeout for connecting to a server or proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// DNS timeout when a proxy is used. Behind a proxy, name servers often don't answer queries for internet names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum length of a URL. Servers and proxies reject longer request lines.
const URL_BYTES_MAX: usize = 16 << 10;

/// The places where a proxy is configured, for error messages.
const PROXY_SETTING: &str = "`proxy` in poold.toml, or $https_proxy and $http_proxy";

/// Maximum number of addresses that are tried for one DNS name.
const ADDRESSES_MAX: usize = 8;

/// Failure to open a connection for a download.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The server's name can't be resolved.
    #[error(
        "the name {host} can't be resolved: {source}; check the spelling, and the DNS server of this machine. Behind a proxy, set {PROXY_SETTING}"
    )]
    Unknown {
        host: String,
        #[source]
        source: io::Error,
    },
    /// The server's name resolves to an address that the address filter refuses.
    #[error("{host} ({address}) is refused: {cause}. Give the address of a server outside of the pool")]
    Refused { host: String, address: IpAddr, cause: Refused },
    /// The server does not accept the connection.
    #[error("{host} ({address}) can't be reached: {source}. Behind a proxy, set {PROXY_SETTING}")]
    Unreachable {
        host: String,
        address: IpAddr,
        #[source]
        source: io::Error,
    },
    /// The proxy is unreachable or its response is invalid.
    #[error("the proxy {proxy} can't be used: {source}; check {PROXY_SETTING}")]
    Proxy {
        proxy: Proxy,
        #[source]
        source: io::Error,
    },
    /// The proxy refuses the `CONNECT` request.
    #[error("the proxy {proxy} answers the request for {host} with status {status}: {}", tunnel_hint(*.status))]
    Tunnel { proxy: Proxy, host: String, status: u16 },
    /// The URL is not a valid http or https URL, or is too long.
    #[error("only http and https addresses of up to {URL_BYTES_MAX} bytes are fetched")]
    Unusable,
    /// An error from the daemon, which opens connections on behalf of the sandboxed process.
    #[error("{problem}")]
    Outside { problem: String, may_pass: bool },
}

fn tunnel_hint(status: u16) -> &'static str {
    match status {
        401 | 407 => "check the user and password in the proxy's address",
        500.. => "it can't reach the server",
        _ => "ask its administrator to allow the server, or add the server to `no_proxy`",
    }
}

impl DialError {
    /// Returns whether the error is transient, so that a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Proxy { .. } => true,
            Self::Tunnel { status, .. } => *status >= 500,
            Self::Outside { may_pass, .. } => *may_pass,
            Self::Unknown { .. } | Self::Refused { .. } | Self::Unusable => false,
        }
    }
}

/// A TCP connection that carries one HTTP request of a download.
#[derive(Debug)]
pub struct Connection {
    /// Socket connected to the HTTP server, directly or through a tunnel, or else to an HTTP proxy.
    pub stream: TcpStream,
    /// Whether the request has already been sent to a proxy, so that only the response remains to be read.
    pub is_requested: bool,
}

/// Future of a connection attempt.
pub type Dialing<'a> = Pin<Box<dyn Future<Output = Result<Connection, DialError>> + Send + 'a>>;

/// Opens connections for downloads.
pub trait Dial: Send + Sync {
    /// Opens a connection for downloading `url` from byte `from`.
    fn dial<'a>(&'a self, url: &'a Url, from: u64) -> Dialing<'a>;
}

/// A [`Dial`] that uses this machine's DNS resolver and proxies, and applies the address filter.
#[derive(Debug, Default, Clone)]
pub struct Resolver {
    /// Addresses to which connections are refused: those of the pool's hosts and of this machine.
    hosts: Vec<IpAddr>,
    proxies: Proxies,
    /// The host of a registry that an administrator has added, which may have any address.
    registry: Option<Host>,
}

impl Resolver {
    /// Creates a resolver that refuses the addresses in `hosts` and those of this machine.
    ///
    /// # Errors
    /// Fails if this machine's addresses can't be listed.
    pub fn new(mut hosts: Vec<IpAddr>, proxies: Proxies) -> io::Result<Self> {
        for interface in nix::ifaddrs::getifaddrs()? {
            let Some(address) = interface.address else { continue };
            let four = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
            hosts.extend(four.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip()))));
        }
        Ok(Self { hosts, proxies, registry: None })
    }

    /// Exempts the host of `HOST[:PORT]` from the address filter, on all ports, since its token service may have another.
    #[must_use]
    pub fn with_registry(self, server: &str) -> Self {
        let url = Url::parse(&format!("https://{server}")).ok();
        Self { registry: url.and_then(|url| Some(url.host()?.to_owned())), ..self }
    }

    fn is_registry(&self, host: &Host<&str>) -> bool {
        self.registry.as_ref().is_some_and(|registry| registry == host)
    }

    async fn connect(&self, url: &Url, from: u64) -> Result<Connection, DialError> {
        // Validate the URL's scheme and length, because it may come from an untrusted sandboxed process.
        let is_usable = matches!(url.scheme(), "http" | "https") && url.as_str().len() <= URL_BYTES_MAX;
        let server = url.host().zip(url.port_or_known_default()).filter(|_| is_usable);
        let (host, port) = server.ok_or(DialError::Unusable)?;
        // A proxy would see the password of a registry without TLS.
        let is_direct = url.scheme() == "http" && self.is_registry(&host);
        if let Some(proxy) = self.proxies.of(url).filter(|_| !is_direct) {
            let found = tokio::time::timeout(LOOKUP_TIMEOUT, resolve(&host, port)).await;
            self.check(&host, &found.ok().and_then(Result::ok).unwrap_or_default())?;
            return connect_via_proxy(proxy, url, from).await;
        }
        let addresses = resolve_server(&host, port).await?;
        self.check(&host, &addresses)?;
        Ok(Connection { stream: connect_directly(&host, &addresses).await?, is_requested: false })
    }

    /// Rejects a host name if any address that it resolves to is not allowed, since such a name is probably malicious.
    fn check(&self, host: &Host<&str>, addresses: &[SocketAddr]) -> Result<(), DialError> {
        if self.is_registry(host) {
            return Ok(());
        }
        addresses.iter().map(SocketAddr::ip).try_for_each(|address| {
            let refused = |cause| DialError::Refused { host: host.to_string(), address, cause };
            address::check(address, &self.hosts).map_err(refused)
        })
    }
}

impl Dial for Resolver {
    fn dial<'a>(&'a self, url: &'a Url, from: u64) -> Dialing<'a> {
        Box::pin(self.connect(url, from))
    }
}

async fn resolve<S: AsRef<str> + Sync>(host: &Host<S>, port: u16) -> io::Result<Vec<SocketAddr>> {
    let address = match host {
        Host::Ipv4(address) => IpAddr::V4(*address),
        Host::Ipv6(address) => IpAddr::V6(*address),
        // Treat `localhost` and its subdomains as loopback (RFC 6761, 6.3): a proxy on this host may resolve them even
        // if the system resolver doesn't.
        Host::Domain(name) if name.as_ref().trim_end_matches('.').rsplit('.').next() == Some("localhost") => {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        }
        Host::Domain(name) => {
            return Ok(tokio::net::lookup_host((name.as_ref(), port)).await?.take(ADDRESSES_MAX).collect());
        }
    };
    Ok(vec![SocketAddr::new(address, port)])
}

pub(crate) async fn resolve_server(host: &Host<&str>, port: u16) -> Result<Vec<SocketAddr>, DialError> {
    resolve(host, port).await.map_err(|source| DialError::Unknown { host: host.to_string(), source })
}

pub(crate) async fn connect_directly(
    host: &Host<&str>,
    addresses: &[SocketAddr],
) -> Result<TcpStream, DialError> {
    first_to_answer(addresses).await.map_err(|source| match addresses.last() {
        Some(last) => DialError::Unreachable { host: host.to_string(), address: last.ip(), source },
        None => DialError::Unknown { host: host.to_string(), source },
    })
}

pub(crate) async fn connect_to_proxy(proxy: &Proxy) -> Result<TcpStream, DialError> {
    let failed = |source| DialError::Proxy { proxy: proxy.clone(), source };
    let addresses = resolve(&proxy.host, proxy.port).await.map_err(failed)?;
    first_to_answer(&addresses).await.map_err(failed)
}

/// Connects to the addresses in turn until one accepts. Fails with the error of the last address.
async fn first_to_answer(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut last = io::ErrorKind::NotFound.into();
    for address in addresses {
        match with_connect_timeout(TcpStream::connect(address)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn with_connect_timeout<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(CONNECT_TIMEOUT, step)
        .await
        .unwrap_or_else(|_late| Err(io::ErrorKind::TimedOut.into()))
}

/// Connects through a proxy to a URL that has already passed the address filter.
pub async fn connect_via_proxy(proxy: &Proxy, url: &Url, from: u64) -> Result<Connection, DialError> {
    let (host, port) = url.host().zip(url.port_or_known_default()).ok_or(DialError::Unusable)?;
    let failed = |source| DialError::Proxy { proxy: proxy.clone(), source };
    let mut stream = connect_to_proxy(proxy).await?;
    if url.scheme() == "http" {
        with_connect_timeout(proxy.get(&mut stream, url, from)).await.map_err(failed)?;
        return Ok(Connection { stream, is_requested: true });
    }
    match with_connect_timeout(proxy.tunnel(&mut stream, &host, port)).await.map_err(failed)? {
        200..300 => Ok(Connection { stream, is_requested: false }),
        status => Err(DialError::Tunnel { proxy: proxy.clone(), host: host.to_string(), status }),
    }
}
