//! "Did you mean" suggestions for a name that matches no object.

use super::name::normalised;

/// Maximum number of objects that an error message lists.
pub const NAMES_SHOWN: usize = 4;

/// Minimum length of user input for which typo corrections are suggested; any two-letter name resembles all others.
const TYPO_LENGTH_MIN: usize = 3;

/// Returns a remedy with the `names` that resemble `text`, closest first, or `None` if there is none.
#[must_use]
pub fn did_you_mean<'a>(text: &str, names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let mut near: Vec<(Likeness, &str)> =
        names.into_iter().filter_map(|name| Some((likeness(text, name)?, name))).collect();
    near.sort_unstable();
    near.dedup();
    let shown = near.iter().take(NAMES_SHOWN).map(|(_, name)| format!("`{name}`")).collect();
    (!near.is_empty()).then(|| format!("did you mean {}? Use the full name", list(shown, near.len(), "or")))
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

/// Joins words as `a`, `a or b` or `a, b or c`; or as `a, b or 7 others` if `count` exceeds the words given.
#[must_use]
pub fn list(mut words: Vec<String>, count: usize, joint: &str) -> String {
    if count > words.len() {
        words.push(format!("{} others", count - words.len()));
    }
    let last = words.pop().unwrap_or_default();
    if words.is_empty() { last } else { format!("{} {joint} {last}", words.join(", ")) }
}
