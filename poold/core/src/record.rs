//! Format of the small text records that a host stores: a version line, content lines, and an end marker that detects
//! truncation.

use std::str::Lines;

/// Returns the content lines of a text record, or `None` if it is truncated or does not start with `version`.
#[must_use]
pub fn lines<'a>(text: &'a str, version: &str) -> Option<Lines<'a>> {
    Some(text.strip_prefix(version)?.strip_prefix('\n')?.strip_suffix("end\n")?.lines())
}
