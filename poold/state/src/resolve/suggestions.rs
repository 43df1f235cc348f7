//! Errors for references that match no object.

use super::{TEXT_SHOWN, Unresolved};
use crate::rejection::{ObjectKind, Rejection};
use types::units::{name::latin_homoglyph, suggestions::did_you_mean};

/// Builds the error for a reference that matches none of `names`, and suggests similar ones.
pub(super) fn not_found<'a>(
    kind: ObjectKind,
    text: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Unresolved {
    let unresolved = Unresolved::from(Rejection::NotFound { kind, text: shown(text) });
    match did_you_mean(text, names) {
        Some(remedy) => unresolved.with_remedy(remedy),
        None => unresolved,
    }
}

/// Escapes a user-supplied object name or id for display. Invisible characters are escaped, as are non-Latin look-alike
/// letters in text that otherwise appears Latin.
pub(super) fn shown(text: &str) -> String {
    let looks_latin = text.chars().all(|letter| letter.is_ascii() || latin_homoglyph(letter).is_some());
    let mut shown = String::new();
    for letter in text.chars().take(TEXT_SHOWN) {
        match letter {
            '\'' | '"' => shown.push(letter),
            _ if looks_latin && !letter.is_ascii() => shown.extend(letter.escape_unicode()),
            _ => shown.extend(letter.escape_debug()),
        }
    }
    shown
}
