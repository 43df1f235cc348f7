//! The escape key that ends a serial console session.

use std::{fmt, str::FromStr};

/// Control letters that are also ordinary keys: Backspace, Tab, and Enter (typed or pasted). They can't be the escape
/// key, because the guest needs them.
const RESERVED_KEYS: [u8; 4] = *b"HIJM";

/// The key that ends a console session when pressed with Ctrl.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Escape(u8);

/// Error for a text that is not a valid escape key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` can't be the escape key; use another letter, such as b for Ctrl-B")]
pub struct ParseEscapeError {
    text: String,
}

impl Escape {
    /// Returns the control character that a terminal sends for this key.
    #[must_use]
    pub fn byte(self) -> u8 {
        self.0 & 0x1f
    }
}

/// The console's default escape key is Ctrl-], as in telnet and virsh.
impl Default for Escape {
    fn default() -> Self {
        Self(b']')
    }
}

impl fmt::Display for Escape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ctrl-{}", char::from(self.0))
    }
}

/// Parses the console's escape key: a letter or one of `\`, `]` and `_`, optionally prefixed with `^` or `ctrl-`.
impl FromStr for Escape {
    type Err = ParseEscapeError;

    fn from_str(text: &str) -> Result<Self, ParseEscapeError> {
        let upper = text.trim().to_ascii_uppercase();
        let key = ["CTRL-", "CTRL+", "^"].iter().find_map(|prefix| upper.strip_prefix(*prefix));
        match key.unwrap_or(&upper).as_bytes() {
            [key @ (b'A'..=b'Z' | b'\\' | b']' | b'_')] if !RESERVED_KEYS.contains(key) => Ok(Self(*key)),
            _ => Err(ParseEscapeError { text: text.to_owned() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_letter_is_what_the_terminal_sends_with_ctrl() {
        for (text, byte, shown) in [
            ("b", 0x02, "Ctrl-B"),
            ("^A", 0x01, "Ctrl-A"),
            ("ctrl-q", 0x11, "Ctrl-Q"),
            ("Ctrl+]", 0x1d, "Ctrl-]"),
        ] {
            let escape: Escape = text.parse().unwrap();
            assert_eq!((escape.byte(), escape.to_string().as_str()), (byte, shown));
        }
        assert_eq!(Escape::default(), "]".parse().unwrap());
    }

    #[test]
    fn what_a_guest_needs_to_be_typed_ends_no_console() {
        for text in ["", "^", "m", "^I", "[", "5", "ab", "ö", "ctrl-"] {
            assert!(text.parse::<Escape>().is_err(), "{text}");
        }
    }
}
