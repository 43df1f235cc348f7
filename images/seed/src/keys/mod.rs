//! Parses SSH public keys in the forms that users have: `ssh-keygen` files, `authorized_keys`, GitHub key lists, and
//! lines pasted from email.

use crate::text;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

#[cfg(test)]
mod tests;

/// Maximum total size of a VM's SSH keys, enough for a few hundred keys.
pub const KEYS_BYTES_MAX: usize = types::limits::pool::SEED_TEXT_BYTES_MAX as usize;

/// Key types that sshd accepts, each with the number of fields after the type name in the key blob (RFC 4253, 6.6; RFC
/// 5656, 3.1; RFC 8709, 4; PROTOCOL.u2f).
const KINDS: [(&str, usize); 7] = [
    ("ssh-ed25519", 1),
    ("ssh-rsa", 2),
    ("ecdsa-sha2-nistp256", 2),
    ("ecdsa-sha2-nistp384", 2),
    ("ecdsa-sha2-nistp521", 2),
    ("sk-ssh-ed25519@openssh.com", 2),
    ("sk-ecdsa-sha2-nistp256@openssh.com", 3),
];

/// Options that may precede a key (sshd(8), AUTHORIZED_KEYS). sshd ignores a key with an unknown option.
const OPTIONS: [&str; 22] = [
    "agent-forwarding",
    "cert-authority",
    "command",
    "environment",
    "expiry-time",
    "from",
    "no-agent-forwarding",
    "no-port-forwarding",
    "no-pty",
    "no-touch-required",
    "no-user-rc",
    "no-x11-forwarding",
    "permitlisten",
    "permitopen",
    "port-forwarding",
    "principals",
    "pty",
    "restrict",
    "tunnel",
    "user-rc",
    "verify-required",
    "x11-forwarding",
];

/// File types that users often supply instead of an OpenSSH public key, as (text that identifies the type, description,
/// remedy).
const OTHERS: [(&str, &str, &str); 8] = [
    (
        "PuTTY-User-Key-File-",
        "a private key of PuTTY",
        "open it in PuTTYgen and copy the line that begins with `ssh-`",
    ),
    (
        "---- BEGIN SSH2 PUBLIC KEY ----",
        "a public key in PuTTY format",
        "convert it with `ssh-keygen -i -f FILE`",
    ),
    (
        "-----BEGIN PUBLIC KEY-----",
        "a public key in OpenSSL format",
        "convert it with `ssh-keygen -i -m PKCS8 -f FILE`",
    ),
    (
        "-----BEGIN RSA PUBLIC KEY-----",
        "a public key in OpenSSL format",
        "convert it with `ssh-keygen -i -m PEM -f FILE`",
    ),
    ("-----BEGIN CERTIFICATE-----", "a TLS certificate", GIVE_PUBLIC),
    ("PRIVATE KEY-----", "a private key, which must stay secret", GIVE_PUBLIC),
    ("SSH PRIVATE KEY FILE FORMAT", "a private key, which must stay secret", GIVE_PUBLIC),
    ("-----BEGIN PGP ", "a GnuPG key", GIVE_PUBLIC),
];

const GIVE_PUBLIC: &str = "give the public key, whose file ends in `.pub`";

/// Error for input that is not a usable list of SSH public keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The input is a known other kind of file, such as a private key.
    #[error("this is {what}: {remedy}")]
    Other { what: &'static str, remedy: &'static str },
    /// The input that should contain SSH public keys is not text.
    #[error("this is not text: {GIVE_PUBLIC}")]
    NotText,
    /// The input contains no key.
    #[error("there is no SSH key in it: {GIVE_PUBLIC}")]
    None,
    /// A line is not an SSH key.
    #[error("line {line} (`{beginning}`) is not an SSH key: {GIVE_PUBLIC}")]
    NoKey { line: usize, beginning: String },
    /// A key is of a type that sshd rejects.
    #[error(
        "line {line} has a key of type {kind}, which no guest accepts: make one with `ssh-keygen -t ed25519`"
    )]
    Kind { line: usize, kind: String },
    /// An SSH key is truncated or corrupted.
    #[error("the key in line {line} is truncated or damaged: copy it again as a single line")]
    Damaged { line: usize },
    /// A key has an option that sshd does not know.
    #[error("line {line} has `{option}` before the key, which is not an sshd option: remove it")]
    Option { line: usize, option: String },
    /// The total size of the SSH keys exceeds [`KEYS_BYTES_MAX`].
    #[error("the keys take {bytes} bytes, but the limit per VM is {KEYS_BYTES_MAX}: remove some keys")]
    TooMany { bytes: usize },
}

/// Parses the SSH keys in a file and returns each as a line of `authorized_keys`.
///
/// # Errors
/// Fails if the file contains no key or anything other than keys; see [`KeyError`].
pub fn ssh_keys(file: &[u8]) -> Result<Vec<String>, KeyError> {
    let text = text::decode(file).map_err(|_| KeyError::NotText)?;
    if let Some((_, what, remedy)) = OTHERS.into_iter().find(|(sign, ..)| text.contains(sign)) {
        return Err(KeyError::Other { what, remedy });
    }
    let mut keys: Vec<String> = Vec::new();
    // Also split at a lone carriage return, with which some old editors end lines.
    for (line, text) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let text = text.trim();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let key = key(line, text)?;
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    check_keys_size(&keys)?;
    if keys.is_empty() { Err(KeyError::None) } else { Ok(keys) }
}

/// Checks the total size of a VM's keys, which may come from several files.
///
/// # Errors
/// Fails if the keys exceed [`KEYS_BYTES_MAX`].
pub fn check_keys_size(keys: &[String]) -> Result<(), KeyError> {
    match keys.iter().map(String::len).sum() {
        0..=KEYS_BYTES_MAX => Ok(()),
        bytes => Err(KeyError::TooMany { bytes }),
    }
}

/// Returns the binary key in a line of `authorized_keys`. A fingerprint is a hash of it.
#[must_use]
pub fn key_blob(line: &str) -> Option<Vec<u8>> {
    let (first, rest) = split_word(line);
    let after_kind = if is_kind(first) { rest } else { split_word(rest).1 };
    STANDARD.decode(split_word(after_kind).0).ok()
}

/// Validates one key line and normalizes it to single spaces between its parts.
fn key(line: usize, text: &str) -> Result<String, KeyError> {
    let no_key = || KeyError::NoKey { line, beginning: text::beginning(text) };
    // Reject control characters and Unicode line separators, which some parsers would treat as the start of a second
    // line.
    if text.contains(|c: char| c != '\t' && (c.is_control() || ['\u{2028}', '\u{2029}'].contains(&c))) {
        return Err(no_key());
    }
    let (first, rest) = split_word(text);
    let (options, kind, rest) = if is_kind(first) {
        (None, first, rest)
    } else {
        let (kind, rest) = split_word(rest);
        if !is_kind(kind) {
            return Err(no_key());
        }
        check_options(line, first)?;
        (Some(first), kind, rest)
    };
    let Some((_, fields)) = KINDS.into_iter().find(|(known, _)| *known == kind) else {
        return Err(KeyError::Kind { line, kind: kind.to_owned() });
    };
    let (encoded, comment) = split_word(rest);
    let blob = STANDARD.decode(encoded).map_err(|_| KeyError::Damaged { line })?;
    if !is_whole(&blob, kind, fields) {
        return Err(KeyError::Damaged { line });
    }
    let parts = [options.unwrap_or_default(), kind, encoded, comment];
    Ok(parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" "))
}

/// Returns whether a word names a key type, including obsolete ones.
fn is_kind(word: &str) -> bool {
    ["ssh-", "ecdsa-sha2-", "sk-ssh-", "sk-ecdsa-"].iter().any(|prefix| word.starts_with(prefix))
}

/// Returns a stateful predicate that matches separators outside double quotes. An escaped `\"` is not a quote.
fn unquoted(is_separator: fn(char) -> bool) -> impl FnMut(char) -> bool {
    let (mut is_quoted, mut is_escaped) = (false, false);
    move |c| {
        let is_quote = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_quoted ^= is_quote;
        is_separator(c) && !is_quoted
    }
}

/// Splits off the first word, which may contain quoted spaces, and returns it with the rest.
fn split_word(text: &str) -> (&str, &str) {
    let end = text.find(unquoted(char::is_whitespace));
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    (word, rest.trim_start())
}

fn check_options(line: usize, options: &str) -> Result<(), KeyError> {
    let options = options.split(unquoted(|c| c == ','));
    for option in options {
        let name = option.split('=').next().unwrap_or_default().to_ascii_lowercase();
        if !OPTIONS.contains(&name.as_str()) {
            return Err(KeyError::Option { line, option: text::beginning(option) });
        }
    }
    Ok(())
}

/// Returns whether a key blob consists of exactly its type name and `fields` length-prefixed fields.
fn is_whole(mut blob: &[u8], kind: &str, fields: usize) -> bool {
    let mut next = || {
        let (length, rest) = blob.split_first_chunk::<4>()?;
        let (field, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        blob = rest;
        Some(field)
    };
    next() == Some(kind.as_bytes())
        && (0..fields).all(|_| next().is_some_and(|field| !field.is_empty()))
        && blob.is_empty()
}
