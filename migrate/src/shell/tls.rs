//! Mutual TLS with certificate pinning: each side accepts exactly one certificate, identified by its fingerprint.

use super::{
    SpawnError,
    identity::{Identity, fingerprint_of},
};
use crate::wire::WireVersion;
use quinn::{Connection, crypto::rustls::HandshakeData};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
    },
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;
use types::CertificateFingerprint;

#[derive(Debug)]
struct Pinned {
    peer: CertificateFingerprint,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Pinned {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if fingerprint_of(certificate) == self.peer {
            Ok(())
        } else {
            Err(Error::InvalidCertificate(rustls::CertificateError::ApplicationVerificationFailure))
        }
    }
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(end_entity).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Pinned {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns a TLS provider limited to AES-128-GCM, which every CPU of a pool accelerates and which QUIC requires anyway.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but is the library of all our cryptography"
)]
fn provider() -> Arc<CryptoProvider> {
    let cipher_suites = vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() })
}

fn pinned(peer: CertificateFingerprint, provider: &CryptoProvider) -> Arc<Pinned> {
    Arc::new(Pinned { peer, algorithms: provider.signature_verification_algorithms })
}

/// Returns the ALPN names of the versions, newest first. The target picks the first entry of its own list that the
/// source also offers.
fn protocols(versions: &[WireVersion]) -> Vec<Vec<u8>> {
    versions.iter().map(|version| version.protocol().to_vec()).collect()
}

/// Returns the wire version negotiated in the TLS handshake.
///
/// # Panics
/// No version was negotiated. TLS does not establish a connection without a protocol that both ends offer.
pub(super) fn agreed(connection: &Connection) -> WireVersion {
    let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    let protocol = data.and_then(|data| data.protocol).unwrap_or_default();
    let version = WireVersion::ALL.into_iter().find(|version| version.protocol() == protocol);
    version.expect("a handshake ends with a protocol that this end has named")
}

pub(super) fn client(
    identity: &Identity,
    peer: CertificateFingerprint,
    versions: &[WireVersion],
) -> Result<quinn::crypto::rustls::QuicClientConfig, SpawnError> {
    let provider = provider();
    let verifier = pinned(peer, &provider);
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(SpawnError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(identity.chain(), identity.key())
        .map_err(SpawnError::Tls)?;
    config.alpn_protocols = protocols(versions);
    Ok(config.try_into().expect("TLS 1.3 with AES-128-GCM is configured"))
}

pub(super) fn server(
    identity: &Identity,
    peer: CertificateFingerprint,
    versions: &[WireVersion],
) -> Result<quinn::crypto::rustls::QuicServerConfig, SpawnError> {
    let provider = provider();
    let verifier = pinned(peer, &provider);
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(SpawnError::Tls)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(identity.chain(), identity.key())
        .map_err(SpawnError::Tls)?;
    config.alpn_protocols = protocols(versions);
    Ok(config.try_into().expect("TLS 1.3 with AES-128-GCM is configured"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::identity::SERVER_NAME;
    use quinn::{ClientConfig, Endpoint, ServerConfig};
    use std::net::{Ipv4Addr, SocketAddr};

    #[tokio::test]
    async fn both_ends_speak_the_newest_version_that_both_know() {
        let all = &WireVersion::ALL[..];
        let (ours, theirs) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listens = Arc::new(server(&theirs, ours.fingerprint(), all).unwrap());
        let listens = Endpoint::server(ServerConfig::with_crypto(listens), address).unwrap();
        let mut dials = Endpoint::client(address).unwrap();
        let config = Arc::new(client(&ours, theirs.fingerprint(), all).unwrap());
        dials.set_default_client_config(ClientConfig::new(config));
        let connecting = dials.connect(listens.local_addr().unwrap(), SERVER_NAME).unwrap();
        let accepting = async { listens.accept().await.unwrap().await };
        let (here, there) = tokio::join!(connecting, accepting);
        assert_eq!([here, there].map(|end| agreed(&end.unwrap())), [WireVersion::NEWEST; 2]);
    }
}
