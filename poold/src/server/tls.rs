//! TLS termination for the host's port, with certificates that can be replaced at run time.
//!
//! ```text
//!  accepted ─▶ hello ─┬─ offers only h2: pool certificate, client auth offered ───▶ handshake ─▶ gRPC server
//!                     └─ anything else, a browser: web certificate, no client auth ─┘
//!             handshakes run concurrently, each with a timeout and the current certificates
//! ```
//! Browsers get their own configuration, since they would prompt for a client certificate and warn about the pool's
//! certificate. Programs that offer HTTP/1.1 or no ALPN protocol, such as curl, are treated as browsers and can use an
//! access token, unless they address the host by a pool name. HTTP/2 is preferred. Plain HTTP is redirected.
//!
//! Invariants: a new connection uses the current certificate and trusted CAs; when a CA is no longer trusted, all
//! connections made while it was are closed, since it may have authenticated them.

use super::incoming::TrackedStream;
use futures::{Stream, StreamExt as _};
use poold_api::web::redirect::redirect_plain_http;
use poold_core::control;
use poold_core::identity::{CertificateName, HostIdentity, SharedIdentity, WebIdentity, name_of};
use rustls::server::{Acceptor, ClientHello, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem, pem::PemObject as _};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// Timeout for a TLS handshake; no legitimate client takes longer.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client without a certificate must send a request within this time after the handshake. Clients with one may
/// connect long before they call.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const HTTP2: &[u8] = b"h2";

/// The ALPN protocols, in order of preference.
const PROTOCOLS: [&[u8]; 2] = [HTTP2, b"http/1.1"];

/// Capacity of the queue that passes connections to the server after their TLS handshake. The server drains it at once.
const READY_MAX: usize = 64;

/// Error for a host identity whose certificates or key can't be used for TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A certificate or key file is not valid PEM.
    #[error("a file in identity/ is damaged")]
    Pem(#[from] pem::Error),
    /// rustls refuses the certificate or the key.
    #[error("the certificates in identity/ are not valid for TLS")]
    Rustls(#[from] rustls::Error),
    /// No client verifier can be built, e.g. because no CA is trusted.
    #[error("identity/ca.pem can't be used to check clients")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// A TLS connection to a client.
pub type Secured = TlsStream<TrackedStream>;

/// The connections that have completed their handshake.
pub struct Admitted {
    /// Other hosts' connections for Raft and leases.
    pub control: ReceiverStream<io::Result<Secured>>,
    pub others: ReceiverStream<io::Result<Secured>>,
}

/// The sending ends of [`Admitted`].
#[derive(Clone)]
struct Ready {
    control: mpsc::Sender<io::Result<Secured>>,
    others: mpsc::Sender<io::Result<Secured>>,
}

/// Builds the rustls configuration from the host's certificate and trusted CAs.
///
/// # Errors
/// Fails if the identity is unusable.
pub fn server_config(identity: &HostIdentity) -> Result<ServerConfig, TlsError> {
    // Disks are imported and exported through these connections, so prefer the cheapest cipher, as the replica links do.
    let provider = Arc::new(poold_host::replica::crypto_provider());
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(identity.ca_pem.as_bytes()) {
        roots.add(certificate?)?;
    }
    // Make client certificates optional: a joining host has none yet, and a client with an access token needs none.
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(identity.cert_pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain?, key)?;
    config.ignore_client_order = true;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(config)
}

/// Builds the rustls configuration for browsers, which are not asked for a client certificate.
fn browser_config(identity: &WebIdentity) -> Result<ServerConfig, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(identity.cert_pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
    let mut config = ServerConfig::builder_with_provider(pool_http::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain?, key)?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(config)
}

/// Runs TLS handshakes on incoming connections. The task ends and releases the port when the returned streams are
/// dropped.
///
/// # Errors
/// Fails if the identity is unusable.
pub fn secured(
    incoming: impl Stream<Item = io::Result<TrackedStream>> + Send + 'static,
    identity: &SharedIdentity,
) -> Result<(Admitted, JoinHandle<()>), TlsError> {
    let ((to_control, control), (to_others, others)) = (mpsc::channel(READY_MAX), mpsc::channel(READY_MAX));
    let ready = Ready { control: to_control, others: to_others };
    let doorman = HandshakeTask::new(identity)?;
    let task = tokio::spawn(doorman.run(incoming, ready));
    Ok((Admitted { control: control.into(), others: others.into() }, task))
}

/// Returns whether a client is treated as a browser: it offers HTTP/1.1 or no ALPN protocol, unlike gRPC clients, and
/// does not use a `.pool` server name.
fn is_browser(hello: &ClientHello<'_>) -> bool {
    let knows_pool = hello.server_name().is_some_and(|name| name.to_ascii_lowercase().ends_with(".pool"));
    !knows_pool && hello.alpn().is_none_or(|mut offered| offered.any(|protocol| protocol == b"http/1.1"))
}

struct HandshakeTask {
    identity: watch::Receiver<Arc<HostIdentity>>,
    web: watch::Receiver<Option<Arc<WebIdentity>>>,
    present: Arc<HostIdentity>,
    config: Arc<ServerConfig>,
    /// TLS configuration for browsers, or `None` if all clients get the pool's TLS configuration.
    for_browsers: Option<Arc<ServerConfig>>,
    /// Cancellation token that closes all connections accepted under the current set of trusted CAs.
    trust: CancellationToken,
}

impl HandshakeTask {
    fn new(shared: &SharedIdentity) -> Result<Self, TlsError> {
        let mut identity = shared.watch();
        let present = identity.borrow_and_update().clone();
        let config = Arc::new(server_config(&present)?);
        let (web, trust) = (shared.watch_web(), CancellationToken::new());
        let mut doorman = Self { identity, web, present, config, for_browsers: None, trust };
        doorman.renew_web();
        Ok(doorman)
    }

    async fn run(
        mut self,
        incoming: impl Stream<Item = io::Result<TrackedStream>> + Send + 'static,
        ready: Ready,
    ) {
        let mut incoming = std::pin::pin!(incoming);
        loop {
            tokio::select! {
                accepted = incoming.next() => match accepted {
                    Some(Ok(connection)) => self.admit(connection, ready.clone()),
                    // Skip a failed `accept`; the `incoming` stream has already logged the error.
                    Some(Err(_)) => {}
                    None => return,
                },
                changed = self.identity.changed() => match changed {
                    Ok(()) => self.renew(),
                    Err(_) => return,
                },
                changed = self.web.changed() => match changed {
                    Ok(()) => self.renew_web(),
                    Err(_) => return,
                },
                () = ready.others.closed() => return,
            }
        }
    }

    /// Rebuilds the server's TLS configuration from the host's renewed certificate. If that certificate is unusable,
    /// the old one stays in effect.
    fn renew(&mut self) {
        let next = self.identity.borrow_and_update().clone();
        match server_config(&next) {
            Ok(config) => self.config = Arc::new(config),
            Err(error) => {
                tracing::error!(%error, "the new certificate can't be used; keeping the old one");
                return;
            }
        }
        let trusts = |pem: &str| -> Vec<CertificateDer<'static>> {
            CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(Result::ok).collect()
        };
        let now = trusts(&next.ca_pem);
        if trusts(&self.present.ca_pem).iter().any(|ca| !now.contains(ca)) {
            std::mem::take(&mut self.trust).cancel();
        }
        self.present = next;
    }

    /// Switches to the new browser certificate. If it is unusable, the old one stays in effect.
    fn renew_web(&mut self) {
        let Some(next) = self.web.borrow_and_update().clone() else { return };
        match browser_config(&next) {
            Ok(config) => self.for_browsers = Some(Arc::new(config)),
            Err(error) => tracing::error!(
                %error,
                "the web console certificate can't be used: check identity/web-cert.pem and identity/web-key.pem in the data \
                 directory"
            ),
        }
    }

    fn admit(&self, connection: TrackedStream, ready: Ready) {
        let (config, for_browsers) = (self.config.clone(), self.for_browsers.clone());
        let mut connection = connection.with_admission(self.trust.clone());
        let handshake = async move {
            if redirect_plain_http(connection.socket()).await {
                return Err(io::Error::other("the client sent plain HTTP"));
            }
            let hello = LazyConfigAcceptor::new(Acceptor::default(), connection).await?;
            let offers_control =
                hello.client_hello().alpn().is_some_and(|mut all| all.any(|it| it == control::PROTOCOL));
            let config = for_browsers.filter(|_| is_browser(&hello.client_hello())).unwrap_or(config);
            let secured = hello.into_stream(config).await?;
            let (connection, session) = secured.get_ref();
            if session.alpn_protocol() == Some(HTTP2) {
                connection.expect_acknowledgements()?;
            }
            let is_of_host = |chain: &[CertificateDer<'_>]| {
                chain.first().is_some_and(|own| matches!(name_of(own), Ok(CertificateName::Host(_))))
            };
            let is_control = offers_control && session.peer_certificates().is_some_and(is_of_host);
            Ok((secured, if is_control { ready.control } else { ready.others }))
        };
        tokio::spawn(async move {
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
                Ok(Ok((secured, ready))) => {
                    let (connection, session) = secured.get_ref();
                    if session.peer_certificates().is_none() {
                        connection.expect_request_within(FIRST_REQUEST_TIMEOUT);
                    }
                    // Hand the TLS connection to the server. Ignore a send error, which only means that the server has
                    // exited.
                    drop(ready.send(Ok(secured)).await);
                }
                Ok(Err(error)) => tracing::debug!(%error, "a handshake failed"),
                Err(_) => tracing::debug!("a TLS handshake timed out"),
            }
        });
    }
}
