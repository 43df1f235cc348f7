//! Names of gRPC status codes.

use tonic::Code;

/// Returns a status code's name in the gRPC specification, such as `NOT_FOUND`. It is the reason code of errors that
/// have no more specific one.
#[must_use]
pub fn code_name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}
