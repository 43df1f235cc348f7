//! QUIC client and server endpoints, and the server's pinned certificate.
//!
//! - [`transport`]: transport settings tuned for a local network.

mod transport;

pub use transport::CLIENT_SOCKETS;
pub(super) use transport::server_sockets;

use quinn::Endpoint;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::server::ResolvesServerCert;
use rustls::sign::CertifiedKey;
use rustls::{CipherSuite, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use socket2::{Domain, Socket};
use sockets::Pacing;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::TaskTracker;
use types::CertificateFingerprint;

/// Delay before retrying after accepting a connection has failed.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);

const ALPN: &[u8] = b"poolblock1";

/// TLS server name that selects a host's first store, for clients that don't name a specific one.
pub(super) const ANY_STORE: &str = "replica.pool";

/// Number of fingerprint bytes in a store's server name; a DNS label has at most 63 characters.
const NAME_BYTES: usize = 16;

/// Returns the TLS server name of the store with this certificate. Servers with a single store accept any name.
pub(super) fn server_name(fingerprint: &CertificateFingerprint) -> String {
    let mut name = "s".to_owned();
    for byte in &fingerprint.0[..NAME_BYTES] {
        // Writing to a string does not fail.
        let _ = write!(name, "{byte:02x}");
    }
    name + "." + ANY_STORE
}

/// Error for a failed QUIC connection to a replica.
#[derive(Debug, Clone, thiserror::Error)]
#[error("no connection to the replica at {address}: {cause}")]
pub struct QuicError {
    pub address: SocketAddr,
    /// Description of why the connection failed.
    pub cause: String,
}

/// The server's key and self-signed certificate, stored in the store's directory.
pub(crate) struct ServerIdentity {
    cert: CertificateDer<'static>,
    key_pem: String,
    pub(crate) fingerprint: CertificateFingerprint,
}

impl ServerIdentity {
    /// Loads the server's identity from `dir`, generating it on first use.
    pub(crate) fn load(dir: &Path) -> io::Result<Self> {
        let (cert_path, key_path) = (dir.join("cert.pem"), dir.join("key.pem"));
        if !cert_path.exists() {
            let made =
                rcgen::generate_simple_self_signed(vec![ANY_STORE.to_owned()]).map_err(io::Error::other)?;
            write_atomically(&key_path, made.signing_key.serialize_pem().as_bytes())?;
            // Write the certificate last, so that its presence implies that the key exists too.
            write_atomically(&cert_path, made.cert.pem().as_bytes())?;
        }
        let invalid = |error: rustls_pki_types::pem::Error| {
            io::Error::new(io::ErrorKind::InvalidData, error.to_string())
        };
        let cert = CertificateDer::from_pem_slice(&fs::read(&cert_path)?).map_err(invalid)?;
        let fingerprint = fingerprint(&cert);
        Ok(Self { cert, key_pem: fs::read_to_string(key_path)?, fingerprint })
    }

    /// Returns the certificate and signing key for TLS handshakes.
    pub(super) fn certified(&self) -> io::Result<Arc<CertifiedKey>> {
        let key = PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes()).map_err(io::Error::other)?;
        let certified = CertifiedKey::from_der(vec![self.cert.clone()], key, &ring_provider());
        certified.map(Arc::new).map_err(io::Error::other)
    }
}

/// Creates a listening endpoint that gets its certificates from `certificates` and tracks its tasks in `tasks`. The
/// socket is released only when all of them have ended.
pub(super) fn listen(
    socket: Socket,
    certificates: Arc<dyn ResolvesServerCert>,
    tasks: &TaskTracker,
) -> io::Result<Endpoint> {
    let mut tls = rustls::ServerConfig::builder_with_provider(Arc::new(ring_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(certificates);
    tls.alpn_protocols = vec![ALPN.to_vec()];
    let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(transport::settings()));
    let tasks = tasks.clone();
    let spawn = Box::new(move |task| drop(tasks.spawn(task)));
    sockets::endpoint(socket, Some(config), Pacing::default(), &[], spawn)
}

/// SHA-256 of a certificate.
fn fingerprint(cert: &CertificateDer<'_>) -> CertificateFingerprint {
    let suite = ring::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("a TLS 1.3 suite");
    let output = suite.common.hash_provider.hash(cert);
    CertificateFingerprint(output.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
pub(crate) fn fingerprint_of_pem(pem: &[u8]) -> Option<CertificateFingerprint> {
    Some(fingerprint(&CertificateDer::from_pem_slice(pem).ok()?))
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but is the library of all our cryptography"
)]
fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Returns a crypto provider that prefers AES-128; all servers support it. Each block is encrypted once
/// per remote replica, and AES-256 needs 40% more rounds.
#[must_use]
pub fn crypto_provider() -> CryptoProvider {
    let mut provider = ring_provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

/// A QUIC client endpoint.
#[derive(Clone)]
pub struct ClientEndpoint {
    endpoint: Endpoint,
}

impl ClientEndpoint {
    /// Creates an endpoint on an ephemeral port. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the socket can't be created.
    pub fn new(ipv6: bool, pacing: Pacing) -> io::Result<Self> {
        let any: SocketAddr = if ipv6 { ([0_u16; 8], 0).into() } else { ([0, 0, 0, 0], 0).into() };
        let socket = CLIENT_SOCKETS.take(Domain::for_address(any))?;
        socket.bind(&any.into())?;
        Ok(Self {
            endpoint: sockets::endpoint(
                socket,
                None,
                pacing,
                &[],
                Box::new(|task| drop(tokio::spawn(task))),
            )?,
        })
    }

    /// Connects to the store whose certificate has the `pinned` fingerprint.
    ///
    /// # Errors
    /// Fails if the server doesn't respond or presents another certificate.
    pub async fn connect(
        &self,
        address: SocketAddr,
        pinned: CertificateFingerprint,
    ) -> Result<quinn::Connection, QuicError> {
        self.connect_as(address, pinned, &server_name(&pinned)).await
    }

    /// Like [`Self::connect`], but with an explicit TLS server name.
    pub(super) async fn connect_as(
        &self,
        address: SocketAddr,
        pinned: CertificateFingerprint,
        name: &str,
    ) -> Result<quinn::Connection, QuicError> {
        let failed = |cause: String| QuicError { address, cause };
        let algorithms = ring_provider().signature_verification_algorithms;
        let mut tls = rustls::ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| failed(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PinnedCertificate { pinned, algorithms }))
            .with_no_client_auth();
        tls.alpn_protocols = vec![ALPN.to_vec()];
        let crypto = QuicClientConfig::try_from(tls).map_err(|error| failed(error.to_string()))?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(Arc::new(transport::settings()));
        let connecting = self.endpoint.connect_with(config, address, name);
        let connecting = connecting.map_err(|error| failed(error.to_string()))?;
        connecting.await.map_err(|error| failed(error.to_string()))
    }
}

#[derive(Debug)]
struct PinnedCertificate {
    pinned: CertificateFingerprint,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if fingerprint(end_entity) == self.pinned {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(rustls::CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, cert, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Writes a small file atomically and durably, with mode 0600.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    match path.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
