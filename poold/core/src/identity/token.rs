//! The join token: one string with everything that a new host needs to find a pool, authenticate it, and be admitted.
//!
//! The format is `pool1-` followed by the hex of the postcard-encoded fields and a 4-byte BLAKE3 checksum. The checksum
//! distinguishes a typo from a wrong pool, so decoding can safely ignore what email or terminals add: line breaks,
//! quotes, invisible characters and capitals.

use serde::{Deserialize, Serialize};

/// Prefix of a join token; the digit is the format version.
const PREFIX: &str = "pool1-";
/// Length in bytes of a join token's checksum, which only has to detect typos.
const CHECKSUM_BYTES: usize = 4;
/// Maximum length in bytes of a text that is parsed as a token; enough for 64 addresses and any pasted extras.
pub const TEXT_BYTES_MAX: usize = 32 << 10;

/// The decoded content of a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Addresses (`IP:PORT`) of the pool's hosts.
    pub addresses: Vec<String>,
    /// BLAKE3 hash of the CA's certificate (DER) in hex, with which the new host authenticates the pool.
    pub ca_fingerprint: String,
    /// ID of the pool that issued the token.
    pub pool_id: String,
    /// One-time secret with which the pool authenticates the new host.
    pub secret: [u8; 32],
}

/// Error from decoding a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The input lacks the join token prefix.
    #[error(
        "this is not a join token: it must begin with `{PREFIX}`; create one with `poolctl host token create`"
    )]
    NotAToken,
    /// The token was truncated or altered.
    #[error(
        "the join token is incomplete or mistyped; copy the whole line that `poolctl host token create` printed"
    )]
    Damaged,
}

impl JoinToken {
    /// Encodes the token as the string that the operator copies.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut bytes = postcard::to_vec(self).expect("strings and bytes can always be written");
        let sum = blake3::hash(&bytes);
        bytes.extend_from_slice(&sum.as_bytes()[..CHECKSUM_BYTES]);
        let mut text = PREFIX.to_owned();
        text.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
        text
    }

    /// Decodes a token that an operator has pasted.
    ///
    /// # Errors
    /// The text is not a join token, or is incomplete.
    pub fn decode(text: &str) -> Result<Self, TokenError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(TokenError::Damaged);
        }
        let plain: String = text.chars().filter_map(normalize).collect();
        let start = plain.find(PREFIX).ok_or(TokenError::NotAToken)?;
        let digits = plain[start + PREFIX.len()..].replace('-', "");
        let bytes = from_hex(&digits).ok_or(TokenError::Damaged)?;
        let split = bytes.len().checked_sub(CHECKSUM_BYTES).ok_or(TokenError::Damaged)?;
        let (content, sum) = bytes.split_at(split);
        if blake3::hash(content).as_bytes()[..CHECKSUM_BYTES] != *sum {
            return Err(TokenError::Damaged);
        }
        postcard::from_bytes(content).map_err(|_| TokenError::Damaged)
    }

    /// Returns the secret in hex, as the API expects it.
    #[must_use]
    pub fn secret_hex(&self) -> String {
        self.secret.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Normalises one character of a pasted token, or returns `None` for a character to ignore.
fn normalize(letter: char) -> Option<char> {
    match letter {
        // Treat typographic dashes as hyphens, because word processors substitute them in pasted text.
        '-' | '\u{2010}'..='\u{2015}' | '\u{2212}' => Some('-'),
        letter if letter.is_alphanumeric() => Some(letter.to_ascii_lowercase()),
        _ => None,
    }
}

/// Decodes a hex string, or returns `None` if it is invalid.
pub fn from_hex(digits: &str) -> Option<Vec<u8>> {
    if !digits.len().is_multiple_of(2) {
        return None;
    }
    let nibble = |digit: u8| char::from(digit).to_digit(16);
    let pairs = digits.as_bytes().chunks_exact(2);
    pairs.map(|pair| u8::try_from(nibble(pair[0])? << 4 | nibble(pair[1])?).ok()).collect()
}

#[cfg(test)]
mod tests {
    use crate::identity::token::*;

    fn token() -> JoinToken {
        JoinToken {
            addresses: vec!["10.0.0.1:7000".to_owned()],
            ca_fingerprint: "ab".repeat(32),
            pool_id: "p".to_owned(),
            secret: [9; 32],
        }
    }

    #[test]
    fn a_token_survives_its_way_through_a_terminal() {
        let text = format!(" {}\n", token().encode());
        assert_eq!(JoinToken::decode(&text), Ok(token()));
    }

    #[test]
    fn what_a_mail_or_a_shell_has_added_does_not_matter() {
        let text = token().encode();
        let (head, tail) = text.split_at(40);
        for changed in [
            format!("{head}\r\n{tail}"),
            format!("> {head}\n> {tail}\n"),
            format!("\"{text}\""),
            format!("\u{201e}{text}\u{201c}"),
            format!("\u{feff}\u{200b}{head}\u{ad}{tail}"),
            format!("{head}-\n{tail}"),
            text.to_uppercase(),
            text.replacen('-', "\u{2013}", 1),
            format!("Token: {text}"),
        ] {
            assert_eq!(JoinToken::decode(&changed), Ok(token()), "{changed:?}");
        }
        let long = format!("{text}{}", " ".repeat(TEXT_BYTES_MAX));
        assert_eq!(JoinToken::decode(&long), Err(TokenError::Damaged));
    }

    #[test]
    fn damage_is_told_from_garbage() {
        let text = token().encode();
        assert_eq!(JoinToken::decode("hello"), Err(TokenError::NotAToken));
        assert_eq!(JoinToken::decode(""), Err(TokenError::NotAToken));
        for cut in PREFIX.len()..text.len() {
            assert_eq!(JoinToken::decode(&text[..cut]), Err(TokenError::Damaged), "{cut}");
        }
        assert_eq!(JoinToken::decode("pool1-äö"), Err(TokenError::Damaged));
    }
}
