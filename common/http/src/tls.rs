//! TLS to a server that an administrator has configured, with this host's CAs and the configured certificates.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::{io, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};
use url::Url;

/// Failure to set up TLS with a server.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the CA is not a valid certificate, or comes with a private key")]
    Ca,
    #[error("this host lacks the package ca-certificates")]
    NoRoots,
    #[error("the TLS handshake failed: {0}")]
    Handshake(#[from] Error),
    #[error(transparent)]
    Io(io::Error),
}

impl TlsError {
    /// Returns advice for the administrator.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        use CertificateError::{Other, UnknownIssuer};
        match self {
            Self::Ca
            | Self::NoRoots
            | Self::Handshake(Error::InvalidCertificate(UnknownIssuer | Other(_))) => {
                "give the certificate of the server's CA as the CA file, in PEM format"
            }
            Self::Handshake(Error::InvalidCertificate(_)) => {
                "check the server's certificate and name, and this host's clock"
            }
            Self::Handshake(_) | Self::Io(_) => "check that the server speaks https on this port",
        }
    }
}

/// Checks that a text is empty or holds certificates and no private key, and returns the certificates.
pub fn check_ca(pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let own =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    let (valid, _) = RootCertStore::empty().add_parsable_certificates(own.clone());
    if (valid == 0 && !pem.trim().is_empty()) || pem.contains("PRIVATE KEY") {
        Err(TlsError::Ca)
    } else {
        Ok(own)
    }
}

/// Loads this host's CAs, except those that are too old to parse; every system trust store has some.
pub(crate) fn host_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Returns the cryptography of TLS connections.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but is the library of all our cryptography"
)]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns settings that trust `roots` and the certificates in `ca_pem`.
pub(crate) fn client_config(mut roots: RootCertStore, ca_pem: &str) -> Result<Arc<ClientConfig>, TlsError> {
    let own = check_ca(ca_pem)?;
    roots.add_parsable_certificates(own.clone());
    let provider = provider();
    let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let standard = standard.map_err(|_| TlsError::NoRoots)?;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { standard, own }))
        .with_no_client_auth();
    Ok(Arc::new(config))
}

/// The TLS settings for one server.
pub struct Tls {
    connector: TlsConnector,
    name: ServerName<'static>,
}

impl Tls {
    /// Loads this host's CAs, and adds those in `ca_pem`.
    pub fn new(url: &Url, ca_pem: &str) -> Result<Self, TlsError> {
        let config = client_config(host_roots(), ca_pem)?;
        let name = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(name).map_err(|error| TlsError::Io(io::Error::other(error)))?;
        Ok(Self { connector: config.into(), name })
    }

    /// Performs the handshake on a connected stream.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<TlsStream<S>, TlsError> {
        let connected = self.connector.connect(self.name.clone(), stream).await;
        connected.map_err(|error| error.downcast::<Error>().map_or_else(TlsError::Io, TlsError::Handshake))
    }
}

/// Also accepts a server that presents one of the configured certificates itself. `openssl req -x509` and NAS devices
/// mark a self-signed certificate as a CA, which the standard verifier rejects for a server.
#[derive(Debug)]
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    own: Vec<CertificateDer<'static>>,
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer,
        chain: &[CertificateDer],
        name: &ServerName,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.standard.verify_server_cert(server, chain, name, ocsp, now) {
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if self.own.contains(server) => {
                verify_server_name(&server.try_into()?, name).map(|()| ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        text: &[u8],
        by: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Signed {
        self.standard.verify_tls12_signature(text, by, signed)
    }

    fn verify_tls13_signature(
        &self,
        text: &[u8],
        by: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Signed {
        self.standard.verify_tls13_signature(text, by, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
