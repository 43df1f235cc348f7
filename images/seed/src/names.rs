//! Validates guest host names, user names and password hashes.

use types::limits::{HOST_NAME_BYTES_MAX, LABEL_BYTES_MAX, is_host_name};

/// Maximum length of a user name that `useradd` accepts.
const USER_NAME_BYTES_MAX: usize = types::limits::pool::LOGIN_BYTES_MAX as usize;

/// Error for a name or password hash that the guest would reject.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The host name is invalid.
    #[error(
        "`{name}` is not a valid host name: use letters, digits and hyphens, with dots between the parts of a domain, at \
         most {HOST_NAME_BYTES_MAX} characters in total"
    )]
    Host { name: String },
    /// The login user's name is invalid.
    #[error(
        "`{name}` is not a valid Linux user name: use lowercase letters, digits, `_` and `-`, beginning with a letter, \
         {USER_NAME_BYTES_MAX} at most"
    )]
    User { name: String },
    /// The text is not a password hash; it may be a plain password.
    #[error("this is not a password hash: make one with `openssl passwd -6`")]
    PasswordHash,
}

/// Checks a host name.
///
/// # Errors
/// Fails if a guest would reject or alter the name.
pub fn check_host_name(name: &str) -> Result<(), NameError> {
    if is_host_name(name) { Ok(()) } else { Err(NameError::Host { name: name.to_owned() }) }
}

/// Derives a default host name from a VM's name, which may contain characters that host names don't allow.
#[must_use]
pub fn host_name_of(vm_name: &str) -> String {
    if check_host_name(vm_name).is_ok() {
        return vm_name.to_owned();
    }
    let name: String =
        vm_name.chars().map(|c| if c.is_ascii_alphanumeric() || c == '-' { c } else { '-' }).collect();
    let name = name.trim_matches('-');
    match check_host_name(name) {
        Ok(()) => name.to_owned(),
        Err(_) => {
            let name: String = format!("vm-{name}").chars().take(LABEL_BYTES_MAX).collect();
            name.trim_end_matches('-').to_owned()
        }
    }
}

/// Checks a user name against the rules of `useradd(8)`.
///
/// # Errors
/// Fails if a guest would reject the name.
pub fn check_user_name(name: &str) -> Result<(), NameError> {
    let is_name = (1..=USER_NAME_BYTES_MAX).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte));
    if is_name { Ok(()) } else { Err(NameError::User { name: name.to_owned() }) }
}

/// Checks that a text is a password hash in /etc/shadow format (crypt(5)).
///
/// # Errors
/// Fails for any other text, which would lock the user out or store a plain password.
pub fn check_password_hash(hash: &str) -> Result<(), NameError> {
    /// Maximum length of a password hash; longer than any real one.
    const HASH_BYTES_MAX: usize = 512;
    let parts: Vec<&str> = hash.split('$').collect();
    let is_hash = hash.len() <= HASH_BYTES_MAX
        && hash.bytes().all(|byte| byte.is_ascii_graphic() && !b":\\!*;".contains(&byte))
        && matches!(parts.as_slice(), ["", kind, _, .., sum] if !kind.is_empty() && sum.len() >= 22);
    if is_hash { Ok(()) } else { Err(NameError::PasswordHash) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_host_name_is_named() {
        check_host_name("db.example.com").unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(check_host_name("web_1"), Err(NameError::Host { name: "web_1".to_owned() }));
    }

    #[test]
    fn every_vm_has_a_host_name() {
        let cases = [
            ("web", "web"),
            ("web_1", "web-1"),
            ("db.example.com", "db.example.com"),
            ("web.1", "web-1"),
            ("42", "vm-42"),
        ];
        for (vm, host) in cases {
            assert_eq!(host_name_of(vm), host);
        }
        for vm in ["1".repeat(63), "_".to_owned(), "a_".repeat(31), String::new()] {
            check_host_name(&host_name_of(&vm)).unwrap_or_else(|error| panic!("{vm}: {error}"));
        }
    }

    #[test]
    fn users_are_those_that_useradd_takes() {
        for name in ["debian", "_apt", "user-1", "root"] {
            check_user_name(name).unwrap_or_else(|error| panic!("{error}"));
        }
        for name in ["", "Alice", "1st", "-x", "a b", "a:b", "a\nb", "../etc", &"a".repeat(33)] {
            assert_eq!(check_user_name(name), Err(NameError::User { name: name.to_owned() }));
        }
    }

    #[test]
    fn a_password_in_place_of_its_hash_is_refused() {
        let hashes = [
            "$6$abcdefgh$ltjgWl6579NluT/Vi1nwEvcil.G5Nbc4NiXZaNGStk8PSwGfQv72N2CKPPrVACtLtip/cZ/1GM/O6IND4WQhG.",
            "$y$j9T$F5Jx5fExrKuPp53xLKQ..1$X3DX6M94c7o.9agCG9G317fhZg9SqC.5i5rd.RhAtQ7",
            "$2b$12$R9h/cIPz0gi.URNNX3kh2OPST9/PgBkqquzi.Ss7KIUgO2t0jWMUW",
        ];
        for hash in hashes {
            check_password_hash(hash).unwrap_or_else(|error| panic!("{error}: {hash}"));
        }
        for hash in [
            "",
            "hunter2",
            "$ecret$money$",
            "$6$salt$short",
            "!$6$a$0123456789012345678901",
            "$6$a$0123456789012345678901\nroot:",
        ] {
            assert_eq!(check_password_hash(hash), Err(NameError::PasswordHash), "{hash}");
        }
    }
}
