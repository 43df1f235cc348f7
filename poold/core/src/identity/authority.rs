//! The pool's certificate authority (CA), which signs the certificates of hosts and users.

use super::names::{ANY_HOST, host_domain, user_domain};
use crate::faults::clock;
use proto::HostId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SubjectPublicKeyInfo,
};
use std::time::Duration;

/// Validity of the CA's certificate. An operator replaces it long before it expires, with `poolctl pool ca rotate`.
const CA_LIFE: Duration = Duration::from_secs(10 * 366 * 24 * 3600);

/// Validity of a host's certificate, which the host renews automatically.
const HOST_LIFE: Duration = Duration::from_secs(90 * 24 * 3600);

/// Validity of a user's certificate, which the user renews with `poolctl user renew`.
const USER_LIFE: Duration = Duration::from_secs(366 * 24 * 3600);

/// Error from creating or parsing a certificate or key.
#[derive(Debug, thiserror::Error)]
#[error("{action}: {source}")]
pub struct CaError {
    /// Description of the certificate or key operation that failed, for the error message.
    pub action: &'static str,
    /// The underlying error from `rcgen`.
    #[source]
    pub source: rcgen::Error,
}

fn failed(action: &'static str) -> impl FnOnce(rcgen::Error) -> CaError {
    move |source| CaError { action, source }
}

/// Generates a key pair. Returns the private key in PEM and its SubjectPublicKeyInfo in DER.
///
/// # Errors
/// The system's random source fails.
pub fn generate_key() -> Result<(String, Vec<u8>), CaError> {
    let key = KeyPair::generate().map_err(failed("generate a key"))?;
    Ok((key.serialize_pem(), rcgen::PublicKeyData::subject_public_key_info(&key)))
}

/// Returns whether the bytes are a public key (SubjectPublicKeyInfo in DER) that the CA can certify.
#[must_use]
pub fn is_public_key(der: &[u8]) -> bool {
    SubjectPublicKeyInfo::from_der(der).is_ok()
}

/// The pool's CA with its private key. Both are in the replicated state, so any host can sign.
pub struct CertificateAuthority {
    cert_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates a new self-signed CA for a pool.
    ///
    /// # Errors
    /// The system's random source fails.
    pub fn create(pool_name: &str) -> Result<Self, CaError> {
        let key = KeyPair::generate().map_err(failed("generate the CA's key"))?;
        let cert = Self::params(pool_name).self_signed(&key).map_err(failed("sign the CA's certificate"))?;
        Self::load(&cert.pem(), &key.serialize_pem())
    }

    /// Creates the successor CA for a rotation. Also returns its certificate cross-signed by this CA, for peers that
    /// trust only this one so far.
    ///
    /// # Errors
    /// The system's random source fails.
    pub fn succeed(&self, pool_name: &str) -> Result<(Self, String), CaError> {
        let key = KeyPair::generate().map_err(failed("generate the CA's key"))?;
        let params = Self::params(pool_name);
        let cert = params.self_signed(&key).map_err(failed("sign the CA's certificate"))?;
        let cross = params.signed_by(&key, &self.issuer).map_err(failed("sign the next CA's certificate"))?;
        Ok((Self::load(&cert.pem(), &key.serialize_pem())?, cross.pem()))
    }

    fn params(pool_name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.not_after = (clock::now() + CA_LIFE).into();
        // Allow one intermediate certificate below this CA, for the cross-signed certificate of the CA that later
        // replaces it.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name = DistinguishedName::new();
        // Give each CA of a pool a unique name, so that a certificate's issuer identifies its CA.
        let name = format!("pool {pool_name} {:08x}", rand::random::<u32>());
        params.distinguished_name.push(DnType::CommonName, name);
        params
    }

    /// Loads the CA from the PEM texts in the pool state.
    ///
    /// # Errors
    /// The PEM text is damaged.
    pub fn load(cert_pem: &str, key_pem: &str) -> Result<Self, CaError> {
        let key = KeyPair::from_pem(key_pem).map_err(failed("read the CA's key"))?;
        let issuer = Issuer::from_ca_cert_pem(cert_pem, key).map_err(failed("read the CA's certificate"))?;
        Ok(Self { cert_pem: cert_pem.to_owned(), key_pem: key_pem.to_owned(), issuer })
    }

    /// Returns the CA's certificate in PEM.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Returns the CA's private key in PEM.
    #[must_use]
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Signs a host certificate for a public key (SubjectPublicKeyInfo in DER).
    ///
    /// # Errors
    /// The key is malformed or of an unsupported type.
    pub fn sign_host(&self, host: HostId, public_key: &[u8]) -> Result<String, CaError> {
        self.sign_host_at(host, public_key, &[])
    }

    /// Signs a host certificate that also lists these names and addresses; see [`names_of_host`](super::names_of_host).
    ///
    /// # Errors
    /// See [`sign_host`](Self::sign_host).
    pub fn sign_host_at(&self, host: HostId, public_key: &[u8], names: &[String]) -> Result<String, CaError> {
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(failed("read the host's public key"))?;
        // List the `.pool` names first, because a certificate is attributed to the first of its names that identifies a
        // host or user.
        let names = [&[ANY_HOST.to_owned(), host_domain(host)], names].concat();
        let params = leaf(&host.to_string(), names, HOST_LIFE)?;
        Ok(params.signed_by(&key, &self.issuer).map_err(failed("sign the host's certificate"))?.pem())
    }

    /// Signs a user certificate for a public key (SubjectPublicKeyInfo in DER).
    ///
    /// # Errors
    /// The key is malformed or of an unsupported type, or the name is not a DNS label.
    pub fn sign_user(&self, name: &str, public_key: &[u8]) -> Result<String, CaError> {
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(failed("read the user's public key"))?;
        let params = leaf(&format!("user-{name}"), vec![user_domain(name)], USER_LIFE)?;
        Ok(params.signed_by(&key, &self.issuer).map_err(failed("sign a user's certificate"))?.pem())
    }

    /// Generates a key for a user and signs it. Returns the key and the certificate in PEM.
    ///
    /// # Errors
    /// The system's random source fails, or the name is not a DNS label.
    pub fn issue_user(&self, name: &str) -> Result<(String, String), CaError> {
        let key = KeyPair::generate().map_err(failed("generate a user's key"))?;
        let params = leaf(&format!("user-{name}"), vec![user_domain(name)], USER_LIFE)?;
        let cert = params.signed_by(&key, &self.issuer).map_err(failed("sign a user's certificate"))?;
        Ok((key.serialize_pem(), cert.pem()))
    }
}

fn leaf(common_name: &str, names: Vec<String>, life: Duration) -> Result<CertificateParams, CaError> {
    let mut params = CertificateParams::new(names).map_err(failed("name a certificate"))?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_after = (clock::now() + life).into();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}
