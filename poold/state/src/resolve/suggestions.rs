//! "Did you mean" suggestions for references that match no object.

use super::{Candidate, NAMES_SHOWN, TEXT_SHOWN, Unresolved};
use crate::rejection::{ObjectKind, Rejection};
use types::units::name::{latin_homoglyph, normalised};

/// Minimum length of user input for which typo corrections are suggested; any two-letter name resembles all others.
const TYPO_LENGTH_MIN: usize = 3;

/// Builds the error for a reference that matches no object, and suggests similar names.
pub(super) fn not_found<V>(kind: ObjectKind, text: &str, candidates: &[Candidate<'_, V>]) -> Unresolved {
    let mut near: Vec<(Likeness, &str)> =
        candidates.iter().filter_map(|it| Some((likeness(text, it.name)?, it.name))).collect();
    near.sort_unstable();
    let count = near.len();
    let names: Vec<String> =
        near.into_iter().take(NAMES_SHOWN).map(|(_, name)| format!("`{name}`")).collect();
    let unresolved = Unresolved::from(Rejection::NotFound { kind, text: shown(text) });
    if count == 0 {
        return unresolved;
    }
    unresolved.with_remedy(format!("did you mean {}? Use the full name", list(names, count, "or")))
}

/// How closely an object's name resembles the text that the user typed, closest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    /// The name equals the user's input except for case, surrounding spaces or quotes, or look-alike letters.
    Same,
    /// The object's name and the user's input differ by one typo.
    Typo,
    /// The user's input is a prefix of the object's name.
    Prefix,
}

fn likeness(text: &str, name: &str) -> Option<Likeness> {
    let (text, name) = (normalised(text), name.to_lowercase());
    if text.is_empty() {
        None
    } else if text == name {
        Some(Likeness::Same)
    } else if text.len() >= TYPO_LENGTH_MIN && is_typing_error(text.as_bytes(), name.as_bytes()) {
        Some(Likeness::Typo)
    } else {
        name.starts_with(&text).then_some(Likeness::Prefix)
    }
}

/// Returns whether two texts differ by one missing, extra or replaced letter, or by two swapped letters. Digits are
/// never typos: `vm1` and `vm2` are different objects.
fn is_typing_error(one: &[u8], other: &[u8]) -> bool {
    let same = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let (one, other) = (&one[same..], &other[same..]);
    let same = one.iter().rev().zip(other.iter().rev()).take_while(|(a, b)| a == b).count();
    let (one, other) = (&one[..one.len() - same], &other[..other.len() - same]);
    let is_error = match (one, other) {
        ([a, b], [c, d]) => (a, b) == (d, c),
        _ => one.len() <= 1 && other.len() <= 1,
    };
    is_error && !one.iter().chain(other).any(u8::is_ascii_digit)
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

/// Joins words as `a`, `a or b` or `a, b or c`; or as `a, b or 7 others` if `count` exceeds the words given.
pub(super) fn list(mut words: Vec<String>, count: usize, joint: &str) -> String {
    if count > words.len() {
        words.push(format!("{} others", count - words.len()));
    }
    let last = words.pop().unwrap_or_default();
    if words.is_empty() { last } else { format!("{} {joint} {last}", words.join(", ")) }
}
