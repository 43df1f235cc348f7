//! Classification of TLS certificate errors, shared by clients and hosts.

use rustls::{CertificateError, Error};

/// Returns whether a certificate was refused only because, by this machine's clock, it has expired or is not yet valid.
#[must_use]
pub fn is_validity_error(refusal: &Error) -> bool {
    matches!(
        refusal,
        Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        )
    )
}
