//! TLS to an S3 server, with this host's CAs and the target's own certificates.

use crate::error::advise;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};
use url::Url;

const CA_REMEDY: &str = "add the certificate of the server's CA to the target's credentials, in PEM format";

/// The TLS settings for one server.
pub(super) struct Tls {
    connector: TlsConnector,
    name: ServerName<'static>,
}

impl Tls {
    pub(super) fn new(url: &Url, ca_pem: &str) -> io::Result<Self> {
        let invalid = |cause| advise(ErrorKind::InvalidInput, cause, CA_REMEDY);
        let own = CertificateDer::pem_slice_iter(ca_pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let (own, mut roots) = (own.unwrap_or_default(), RootCertStore::empty());
        roots.add_parsable_certificates(own.clone());
        if roots.is_empty() && !ca_pem.trim().is_empty() {
            return Err(invalid("the target's CA is not a valid certificate"));
        }
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
        let standard = standard.map_err(|_| invalid("this host lacks the package ca-certificates"))?;
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier { standard, own }))
            .with_no_client_auth();
        let name = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        Ok(Self { connector: Arc::new(config).into(), name: name.try_into().map_err(io::Error::other)? })
    }

    pub(super) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        self.connector.connect(self.name.clone(), stream).await.map_err(|error| {
            let remedy = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::Other(_),
                )) => CA_REMEDY,
                Some(Error::InvalidCertificate(_)) => {
                    "check the server's certificate and name, and this host's clock"
                }
                Some(_) => "check that the server speaks https on this port",
                None => return io::Error::other(error),
            };
            advise(ErrorKind::InvalidInput, format!("the TLS handshake failed: {error}"), remedy)
        })
    }
}

/// Also accepts a server that presents one of the target's own certificates itself. `openssl req -x509` and NAS devices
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
