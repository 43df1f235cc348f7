//! TLS of the port, with an identity that may change while it is open.
//!
//! ```text
//!  accepted ─▶ hello ─┬─ offers h2 alone: the pool's certificate; asked for one ──▶ handshake ─▶ gRPC server
//!                     └─ anything else, a browser: that of the web; asked for none ─┘
//!             several at a time, each bounded; certificates and trust as of now
//! ```
//! Browsers would ask their user which certificate to show, and would warn of the pool's. Programs that offer HTTP/1.1 or no protocol, such
//! as curl, are taken for browsers and can use an access token, unless they call the host by a name of the pool. HTTP/2 is preferred.
//!
//! Invariants: a new connection shows and trusts what is present; when an authority is trusted no more, the connections that were
//! made while it was are closed, since somebody may have come in by it.

use super::incoming::Counted;
use futures::{Stream, StreamExt as _};
use poold_core::identity::{HostIdentity, SharedIdentity, WebIdentity};
use rustls::crypto::ring;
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

/// A handshake that takes longer is no client of ours.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client without a certificate must send a request within this time after the handshake. Others may connect long before they call.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The application protocols, in the order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Connections that are ready and not yet taken by the server, which takes each at once.
const READY_MAX: usize = 64;

/// The identity can't be used for TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A PEM text is damaged.
    #[error("a file in identity/ is damaged")]
    Pem(#[from] pem::Error),
    /// rustls refuses the certificate or the key.
    #[error("TLS refuses the certificates in identity/")]
    Rustls(#[from] rustls::Error),
    /// Nobody is trusted.
    #[error("identity/ca.pem can't be used to check clients")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// An encrypted connection.
pub type Secured = TlsStream<Counted>;

/// What is shown and trusted, in the form that rustls wants.
///
/// # Errors
/// The identity is unusable.
pub fn server_config(identity: &HostIdentity) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(ring::default_provider());
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(identity.ca_pem.as_bytes()) {
        roots.add(certificate?)?;
    }
    // A joining host has no certificate yet, and a program with a token needs none.
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(identity.cert_pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain?, key)?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(config)
}

/// The same for browsers, which are asked for no certificate.
fn browser_config(identity: &WebIdentity) -> Result<ServerConfig, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(identity.cert_pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain?, key)?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(config)
}

/// Secures connections as they come. The task ends when the stream is dropped, and the port is free then.
///
/// # Errors
/// The identity is unusable.
pub fn secured(
    incoming: impl Stream<Item = io::Result<Counted>> + Send + 'static,
    identity: &SharedIdentity,
) -> Result<(ReceiverStream<io::Result<Secured>>, JoinHandle<()>), TlsError> {
    let (ready, connections) = mpsc::channel(READY_MAX);
    let doorman = Doorman::new(identity)?;
    let task = tokio::spawn(doorman.run(incoming, ready));
    Ok((ReceiverStream::new(connections), task))
}

/// Browsers offer HTTP/1.1, too; clients of gRPC don't. Programs that do both say by the name of the host that they know the pool.
fn is_browser(hello: &ClientHello<'_>) -> bool {
    let knows_pool = hello.server_name().is_some_and(|name| name.to_ascii_lowercase().ends_with(".pool"));
    !knows_pool && hello.alpn().is_none_or(|mut offered| offered.any(|protocol| protocol == b"http/1.1"))
}

struct Doorman {
    identity: watch::Receiver<Arc<HostIdentity>>,
    web: watch::Receiver<Option<Arc<WebIdentity>>>,
    present: Arc<HostIdentity>,
    config: Arc<ServerConfig>,
    /// None: as for all others.
    for_browsers: Option<Arc<ServerConfig>>,
    /// Cancelled when the connections that were made under it count no more.
    trust: CancellationToken,
}

impl Doorman {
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
        incoming: impl Stream<Item = io::Result<Counted>> + Send + 'static,
        ready: mpsc::Sender<io::Result<Secured>>,
    ) {
        let mut incoming = std::pin::pin!(incoming);
        loop {
            tokio::select! {
                accepted = incoming.next() => match accepted {
                    Some(Ok(connection)) => self.admit(connection, ready.clone()),
                    // It was logged where it happened.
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
                () = ready.closed() => return,
            }
        }
    }

    /// Takes the new identity; an unusable one leaves the old one in force.
    fn renew(&mut self) {
        let next = self.identity.borrow_and_update().clone();
        match server_config(&next) {
            Ok(config) => self.config = Arc::new(config),
            Err(error) => {
                tracing::error!(%error, "the new certificate can't be used; the old one stays");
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

    /// Shows browsers another certificate; an unusable one leaves the old one in force.
    fn renew_web(&mut self) {
        let Some(next) = self.web.borrow_and_update().clone() else { return };
        match browser_config(&next) {
            Ok(config) => self.for_browsers = Some(Arc::new(config)),
            Err(error) => tracing::error!(
                %error,
                "the certificate for browsers can't be used: look at identity/web-cert.pem and identity/web-key.pem in the data folder"
            ),
        }
    }

    fn admit(&self, connection: Counted, ready: mpsc::Sender<io::Result<Secured>>) {
        let (config, for_browsers) = (self.config.clone(), self.for_browsers.clone());
        let connection = connection.under(self.trust.clone());
        let handshake = async move {
            let hello = LazyConfigAcceptor::new(Acceptor::default(), connection).await?;
            let config = for_browsers.filter(|_| is_browser(&hello.client_hello())).unwrap_or(config);
            hello.into_stream(config).await
        };
        tokio::spawn(async move {
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
                Ok(Ok(secured)) => {
                    let (connection, session) = secured.get_ref();
                    if session.peer_certificates().is_none() {
                        connection.expect_request_within(FIRST_REQUEST_TIMEOUT);
                    }
                    // A server that has ended takes no connection any more.
                    drop(ready.send(Ok(secured)).await);
                }
                Ok(Err(error)) => tracing::debug!(%error, "a handshake failed"),
                Err(_) => tracing::debug!("a handshake took too long"),
            }
        });
    }
}
