//! Range checks for numbers and text lengths.

use super::{Field, Rejection};
use types::settings::Range;

/// Checks that a value is between `min` and `max`, inclusive.
pub fn check_range(field: Field, value: u64, min: u64, max: u64) -> Result<(), Rejection> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(Rejection::OutOfRange { field, value, min, max }) }
}

/// Checks that a value is within a setting's range.
pub fn check_setting(field: Field, value: u64, range: Range) -> Result<(), Rejection> {
    check_range(field, value, range.min, range.max)
}

/// Checks that a text is not empty and has at most `max` bytes.
pub fn check_length(field: Field, text: &[u8], max: usize) -> Result<(), Rejection> {
    check_range(field, text.len() as u64, 1, max as u64)
}
