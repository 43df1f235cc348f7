//! Hashes guest passwords with SHA-512 crypt, which both glibc and musl support.

use sha_crypt::{PasswordHasher as _, ShaCrypt};

/// Size of a salt. Its encoding has 16 characters, the most that crypt(5) allows.
pub const SALT_BYTES: usize = 12;

/// The longest password that musl's crypt accepts.
const PASSWORD_BYTES_MAX: usize = 256;

/// Error for a password that would not work at a login prompt. It never contains the password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    #[error("the password is longer than {PASSWORD_BYTES_MAX} bytes: choose a shorter one")]
    TooLong,
    #[error("the password has a line break or another control character: remove it")]
    ControlCharacter,
}

/// Returns the hash of a password in the format of `/etc/shadow`.
///
/// # Errors
/// Fails if the password is too long or can't be typed.
///
/// # Panics
/// Never panics in practice: every salt has a valid encoding.
pub fn hash_password(password: &str, salt: &[u8; SALT_BYTES]) -> Result<String, PasswordError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(PasswordError::TooLong);
    }
    if password.contains(char::is_control) {
        return Err(PasswordError::ControlCharacter);
    }
    let hash = ShaCrypt::SHA512.hash_password_with_salt(password.as_bytes(), salt);
    Ok(hash.expect("the salt has a valid encoding").to_string())
}
