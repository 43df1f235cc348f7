//! Singular and plural forms for messages.

use std::fmt::Display;

/// Returns `one` for a count of 1, and `many` for any other count.
#[must_use]
pub fn agreeing<N: PartialEq + From<u8> + Copy>(
    count: N,
    one: &'static str,
    many: &'static str,
) -> &'static str {
    if count == N::from(1) { one } else { many }
}

/// Formats a count with a noun whose plural ends in `s`: "1 VM", "2 VMs".
#[must_use]
pub fn counted<N: PartialEq + From<u8> + Copy + Display>(count: N, noun: &str) -> String {
    format!("{count} {noun}{}", agreeing(count, "", "s"))
}

/// Maximum number of names in a message; further ones are only counted.
const NAMES_MAX: usize = 5;

/// Returns a list of names for a message.
#[must_use]
pub fn listed(names: &[impl std::borrow::Borrow<str>]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
