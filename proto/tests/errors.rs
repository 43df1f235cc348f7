//! Tests of the names and classes of errors.

use proto::code_name;
use proto::tls::is_validity_error;
use rustls::{CertificateError, Error};
use tonic::Code;

#[test]
fn codes_have_the_names_of_the_specification() {
    let names = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    for (number, name) in (0..).zip(names) {
        assert_eq!(code_name(Code::from_i32(number)), name);
    }
}

#[test]
fn the_clock_is_blamed_for_times_and_for_nothing_else() {
    for (cause, blames) in [
        (CertificateError::Expired, true),
        (CertificateError::NotValidYet, true),
        (CertificateError::UnknownIssuer, false),
    ] {
        assert_eq!(is_validity_error(&Error::InvalidCertificate(cause)), blames);
    }
    assert!(!is_validity_error(&Error::DecryptError));
}
