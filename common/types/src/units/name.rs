//! Validation of object names, with errors that tell the user what is wrong.

use crate::limits::{NAME_BYTES_MAX, is_valid_name};

/// The reason why a text is not a valid name for a new object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("a name is needed")]
    Empty,
    /// The name is longer than a DNS label.
    #[error("a name has at most {NAME_BYTES_MAX} characters, not {characters}")]
    TooLong {
        /// Number of characters in the rejected name.
        characters: usize,
    },
    /// The name contains a forbidden character.
    #[error("a name has no {}", shown(*.character))]
    Character {
        /// The first forbidden character in the name.
        character: char,
    },
    /// The name starts or ends with a dot, dash or underscore.
    #[error("a name begins and ends with a letter or a digit")]
    Ends,
    /// The name could be mistaken for an object id.
    #[error("it looks like an id")]
    LooksLikeId,
}

fn shown(character: char) -> String {
    match character {
        ' ' => "blanks".to_owned(),
        // Escape the character, so that an invisible one can be seen in the error message.
        other => format!("`{}`", other.escape_debug()),
    }
}

/// The rule for valid object names, as shown in error messages.
pub const RULE: &str = "use 1 to 63 of a-z A-Z 0-9 . _ - and no form of an id such as vm-17";

/// Checks that a name is valid for a new object.
///
/// # Errors
/// Returns the first rule that the name violates.
pub fn check(name: &str) -> Result<(), NameError> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let is_end = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let characters = name.chars().count();
    if is_valid_name(name) {
        Ok(())
    } else if name.is_empty() {
        Err(NameError::Empty)
    } else if let Some(character) = name.chars().find(|c| !is_part(*c)) {
        Err(NameError::Character { character })
    } else if characters > NAME_BYTES_MAX {
        Err(NameError::TooLong { characters })
    } else if is_end(name.chars().next()) && is_end(name.chars().last()) {
        Err(NameError::LooksLikeId)
    } else {
        Err(NameError::Ends)
    }
}

/// Suggests a valid name similar to an invalid one, if there is an obvious candidate.
#[must_use]
pub fn suggest_valid(name: &str) -> Option<String> {
    let like = match check(name) {
        Err(NameError::LooksLikeId) => name.replace('-', ""),
        Err(NameError::Character { .. }) if name.is_ascii() => {
            let parts = name.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-'));
            parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("-")
        }
        _ => return None,
    };
    is_valid_name(&like).then_some(like)
}

/// Strips the white space and invisible characters that pasting or Windows scripts leave around an object's name or ID.
#[must_use]
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}'))
}

/// Returns the name in a reference of the form `=NAME`, which means the same as `NAME`.
#[must_use]
pub fn without_exact_mark(text: &str) -> &str {
    text.strip_prefix('=').unwrap_or(text)
}

/// Lower-case Cyrillic and Greek letters that look like Latin ones or share their keys, with their Latin equivalents.
/// Users who switch keyboard layouts type them unnoticed.
const HOMOGLYPHS: [(&str, &str); 2] =
    [("авекмнорстухіјѕ", "abekmhopctyxijs"), ("αβεζηικμνορτυχ", "abezhikmnoptyx")];

/// Returns the lower-case Latin letter that a letter of another alphabet is easily mistaken for.
#[must_use]
pub fn latin_homoglyph(letter: char) -> Option<char> {
    let small = letter.to_lowercase().next()?;
    HOMOGLYPHS
        .iter()
        .find_map(|(others, latin)| others.chars().zip(latin.chars()).find(|(other, _)| *other == small))
        .map(|(_, latin)| latin)
}

/// Normalises a text for look-alike comparison, ignoring case, quotes and the alphabet of each letter.
#[must_use]
pub fn normalised(text: &str) -> String {
    let is_quote = |c: &char| matches!(c, '"' | '\'' | '`' | '“' | '”' | '„' | '‘' | '’' | '«' | '»');
    let seen = trimmed(text).chars().filter(|c| !is_quote(c)).map(|c| latin_homoglyph(c).unwrap_or(c));
    seen.flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bad_name_is_refused_for_its_own_reason() {
        let long = "x".repeat(64);
        for (name, told, like) in [
            ("", "a name is needed", None),
            ("my kernel", "a name has no blanks", Some("my-kernel")),
            ("Größe", "a name has no `ö`", None),
            ("web\r", "a name has no `\\r`", Some("web")),
            ("a/b", "a name has no `/`", Some("a-b")),
            ("-a", "a name begins and ends with a letter or a digit", None),
            ("a.", "a name begins and ends with a letter or a digit", None),
            ("host-1", "it looks like an id", Some("host1")),
            (&long, "a name has at most 63 characters, not 64", None),
        ] {
            assert_eq!(check(name).unwrap_err().to_string(), told, "{name}");
            assert_eq!(suggest_valid(name).as_deref(), like, "{name}");
        }
        assert_eq!(check("db.prod_2"), Ok(()));
    }

    #[test]
    fn a_pasted_name_loses_what_can_not_be_seen() {
        for text in ["web", "web\r", " web\t", "\u{feff}web", "web\u{a0}\u{200b}"] {
            assert_eq!(trimmed(text), "web", "{text:?}");
        }
        assert_eq!(trimmed("my web"), "my web");
    }

    #[test]
    fn texts_that_look_the_same_are_the_same_but_for_what_can_be_seen() {
        for text in ["rack-a", "\"rack-a\"", "“Rack-A”", "r\u{430}ck-a", "rack-\u{391}", " 'rack-a'\r"] {
            assert_eq!(normalised(text), "rack-a", "{text:?}");
        }
        assert_ne!(normalised("rack-1"), normalised("rack1"));
        assert_eq!(normalised("Größe"), "größe");
        assert!(HOMOGLYPHS.iter().all(|(others, latin)| others.chars().count() == latin.len()));
    }
}
