//! Names, fingerprints and expiry times of certificates.

use pool_state::state::Host;
use proto::{HostId, limits::is_host_name};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// DNS name that every host's certificate carries.
pub const ANY_HOST: &str = "poold.pool";

/// Returns the DNS name that identifies one host in its certificate.
#[must_use]
pub fn host_domain(host: HostId) -> String {
    format!("{host}.pool")
}

/// Returns the DNS name that identifies a user in a certificate.
#[must_use]
pub fn user_domain(name: &str) -> String {
    format!("user-{name}.pool")
}

/// Returns the IP address and host name that standard TLS clients verify, in addition to the names under `.pool`.
#[must_use]
pub fn names_of_host(host: &Host) -> Vec<String> {
    names_at(&host.address, &host.name)
}

fn names_at(address: &str, name: &str) -> Vec<String> {
    let address = address.parse::<SocketAddr>().ok().map(|address| address.ip().to_string());
    // Omit names under `.pool`, which convey identity, and invalid host names, for which some libraries reject the
    // whole certificate.
    let is_free = |name: &&str| is_host_name(name) && !name.to_ascii_lowercase().ends_with(".pool");
    address.into_iter().chain(Some(name).filter(is_free).map(ToOwned::to_owned)).collect()
}

/// Returns whether a certificate lists all of these names and addresses.
pub(crate) fn has_names(certificate: &X509Certificate<'_>, names: &[String]) -> bool {
    let Ok(Some(known)) = certificate.subject_alternative_name() else { return names.is_empty() };
    let has = |wanted: &String| {
        known.value.general_names.iter().any(|name| match name {
            GeneralName::DNSName(name) => name == wanted,
            GeneralName::IPAddress(bytes) => match wanted.parse() {
                Ok(IpAddr::V4(address)) => address.octets() == *bytes,
                Ok(IpAddr::V6(address)) => address.octets() == *bytes,
                Err(_) => false,
            },
            _ => false,
        })
    };
    names.iter().all(has)
}

/// The host or user that a certificate belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateName {
    /// A host of the pool.
    Host(HostId),
    /// A user, who may be a person or a program.
    User(String),
}

impl fmt::Display for CertificateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => host.fmt(f),
            Self::User(name) => write!(f, "user-{name}"),
        }
    }
}

/// Error for a certificate that can't be attributed to a host or user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The bytes are not a valid certificate.
    #[error("the certificate can't be read: {cause}")]
    Unreadable { cause: String },
    /// The certificate names neither a host nor a user of a pool.
    #[error("the certificate names neither a host nor a user of a pool")]
    NoName,
}

/// Returns the owner of a certificate (DER). TLS must already have verified its chain.
///
/// # Errors
/// The certificate is unreadable or names no host or user.
pub fn name_of(der: &[u8]) -> Result<CertificateName, NameError> {
    name_in(&read(der)?)
}

/// Returns the owner of a certificate (DER) and its key hash, as computed by [`key_hash_of`].
///
/// # Errors
/// The certificate is unreadable or names no host or user.
pub fn holder_of(der: &[u8]) -> Result<(CertificateName, [u8; 32]), NameError> {
    let certificate = read(der)?;
    Ok((name_in(&certificate)?, key_hash_in(&certificate)))
}

fn read(der: &[u8]) -> Result<X509Certificate<'_>, NameError> {
    let read = X509Certificate::from_der(der);
    read.map(|(_, certificate)| certificate)
        .map_err(|error| NameError::Unreadable { cause: error.to_string() })
}

fn name_in(certificate: &X509Certificate<'_>) -> Result<CertificateName, NameError> {
    let names = certificate.subject_alternative_name();
    let names = names.map_err(|error| NameError::Unreadable { cause: error.to_string() })?;
    let names = names.map(|extension| &extension.value.general_names);
    let labels = names.into_iter().flatten().filter_map(|name| match name {
        GeneralName::DNSName(name) => name.strip_suffix(".pool"),
        _ => None,
    });
    labels
        .filter_map(|label| match label.strip_prefix("user-") {
            Some(user) => Some(CertificateName::User(user.to_owned())),
            None => label.parse().ok().map(CertificateName::Host),
        })
        .next()
        .ok_or(NameError::NoName)
}

/// Returns the BLAKE3 hash of a certificate's SubjectPublicKeyInfo, which identifies a user's key across certificate
/// renewals.
///
/// # Errors
/// The certificate is unreadable.
pub fn key_hash_of(der: &[u8]) -> Result<[u8; 32], NameError> {
    Ok(key_hash_in(&read(der)?))
}

fn key_hash_in(certificate: &X509Certificate<'_>) -> [u8; 32] {
    *blake3::hash(certificate.public_key().raw).as_bytes()
}

/// Returns the expiry of a certificate (DER) as Unix time in milliseconds, or `None` if it is unreadable.
#[must_use]
pub fn end_of_der(der: &[u8]) -> Option<u64> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    u64::try_from(certificate.validity().not_after.timestamp()).ok()?.checked_mul(1000)
}

/// Returns the expiry of the first certificate in a PEM text, as Unix time in milliseconds.
#[must_use]
pub fn end_of_pem(pem: &str) -> Option<u64> {
    end_of_der(&first_certificate(pem)?)
}

/// Returns a certificate's fingerprint: the BLAKE3 hash of its DER, in hex.
#[must_use]
pub fn fingerprint_of_der(der: &[u8]) -> String {
    blake3::hash(der).to_hex().to_string()
}

/// Returns the fingerprint of the first certificate in a PEM text, or `None` if there is none.
#[must_use]
pub fn fingerprint_of_pem(pem: &str) -> Option<String> {
    use rustls_pki_types::{CertificateDer, pem::PemObject};
    CertificateDer::from_pem_slice(pem.as_bytes()).ok().map(|der| fingerprint_of_der(&der))
}

pub(crate) fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(Result::ok).collect()
}

pub(crate) fn first_certificate(pem: &str) -> Option<CertificateDer<'static>> {
    certificates(pem).into_iter().next()
}

/// Returns whether this CA is the certificate's issuer. The signature itself is not verified.
pub(crate) fn is_signed_by(certificate: &X509Certificate<'_>, ca_pem: &str) -> bool {
    let Some(ca) = first_certificate(ca_pem) else { return false };
    // Comparing the issuer with the CA's subject name is enough, because each CA of a pool has a unique name.
    X509Certificate::from_der(&ca).is_ok_and(|(_, ca)| ca.subject().as_raw() == certificate.issuer().as_raw())
}

/// Returns whether this CA is the issuer of a certificate in DER.
#[must_use]
pub fn is_of_ca(der: &[u8], ca_pem: &str) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, certificate)| is_signed_by(&certificate, ca_pem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{CertificateAuthority, generate_key};
    use rustls_pki_types::{CertificateDer, pem::PemObject};

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    }

    #[test]
    fn a_host_is_called_by_its_address_and_name_and_can_pretend_to_be_nobody() {
        assert_eq!(names_at("192.0.2.7:7443", "h3.example"), ["192.0.2.7", "h3.example"]);
        assert_eq!(names_at("[2001:db8:0::7]:7443", "db_1"), ["2001:db8::7"]);
        for name in ["user-admin.pool", "poold.POOL", "10.0.0.1", "42", "a..b"] {
            assert!(names_at("", name).is_empty(), "{name}");
        }
    }

    #[test]
    fn certificates_name_their_owner() {
        let ca = CertificateAuthority::create("p").unwrap();
        let (_, public_key) = generate_key().unwrap();
        let host = ca.sign_host(HostId(12), &public_key).unwrap();
        assert_eq!(name_of(&der(&host)), Ok(CertificateName::Host(HostId(12))));
        let (_, user) = ca.issue_user("ann").unwrap();
        assert_eq!(name_of(&der(&user)), Ok(CertificateName::User("ann".to_owned())));
        let signed = ca.sign_user("ann", &public_key).unwrap();
        assert_eq!(name_of(&der(&signed)), Ok(CertificateName::User("ann".to_owned())));
        assert_eq!(key_hash_of(&der(&signed)), Ok(*blake3::hash(&public_key).as_bytes()));
        let holder = name_of(&der(&signed)).and_then(|name| Ok((name, key_hash_of(&der(&signed))?)));
        assert_eq!(holder_of(&der(&signed)), holder);
        assert_eq!(name_of(&der(ca.cert_pem())), Err(NameError::NoName));
        assert!(matches!(name_of(b"garbage"), Err(NameError::Unreadable { .. })));
    }

    #[test]
    fn a_public_key_that_is_none_is_refused() {
        let ca = CertificateAuthority::create("p").unwrap();
        assert!(ca.sign_host(HostId(12), b"garbage").is_err());
    }
}
