//! Parsers for values as operators write them. Each kind has one parser, so that all programs accept the same input.
//!
//! - [`ByteCount`]: `512MiB`, `10GiB`, `1.5G`, `25GB`. [`rate`]: bytes per second. [`duration`]: `30s`, `1h30m`.
//! - [`number`]: whole numbers within a range. [`endpoint`]: addresses of hosts. [`name`]: names of objects.
//! - [`text`]: decoding of hand-edited text files.
//!
//! Ambiguous input is rejected, and the error suggests the forms that were probably meant.

pub mod duration;
pub mod endpoint;
pub mod name;
pub mod number;
pub mod rate;
pub mod suggestions;
pub mod text;

use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// A number of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct ByteCount(pub u64);

/// The error for a text that is not a size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a size; write {}", .meant.as_deref().unwrap_or("a number with a unit, such as 512MiB or 10GiB"))]
pub struct ParseByteCountError {
    /// The input that could not be parsed as a size.
    pub text: String,
    /// A valid size that the user probably meant, to suggest in the error message.
    pub meant: Option<String>,
}

/// Binary units, largest first. A bare `K`, `M`, `G`, `T` means the binary unit, as in most virtualisation tools.
const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// Decimal units, as used for disk capacities. A lower-case b after a capital means bits, so `Gb` is not accepted.
const DECIMAL_UNITS: [(&str, u64); 4] =
    [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000), ("KB", 1_000)];

fn scale_of(unit: &str) -> Option<u64> {
    let is_binary =
        |name: &str| [name, &name[..2], &name[..1]].iter().any(|form| form.eq_ignore_ascii_case(unit));
    let is_decimal =
        |name: &str| unit == name || unit == name.to_ascii_lowercase() || unit == "kB" && name == "KB";
    match unit {
        "" | "B" => Some(1),
        _ => {
            let binary = UNITS.iter().find(|(name, _)| is_binary(name));
            binary
                .or_else(|| DECIMAL_UNITS.iter().find(|(name, _)| is_decimal(name)))
                .map(|(_, scale)| *scale)
        }
    }
}

impl FromStr for ByteCount {
    type Err = ParseByteCountError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        read(text).ok_or_else(|| ParseByteCountError { text: text.to_owned(), meant: suggestion(text) })
    }
}

fn read(text: &str) -> Option<ByteCount> {
    let trimmed = text.trim();
    let split = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
    let (number, unit) = trimmed.split_at(split);
    let scale = scale_of(unit.trim())?;
    if let Ok(whole) = number.parse::<u64>() {
        return whole.checked_mul(scale).map(ByteCount);
    }
    let fraction: f64 = number.parse().ok()?;
    let bytes = fraction * scale as f64;
    // Above 2^53 a float can't represent every byte count; such sizes must be written as integers.
    (bytes.is_finite() && bytes < 9e15).then(|| ByteCount(bytes.round() as u64))
}

/// Suggests a valid spelling of a size, by fixing spaces and commas in the number and a unit of bits.
fn suggestion(text: &str) -> Option<String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let is_decimal = |name: &str| unit.trim().eq_ignore_ascii_case(name);
    let unit = DECIMAL_UNITS.iter().find(|(name, _)| is_decimal(name)).map_or(unit.trim(), |(name, _)| name);
    number::alternatives(number, unit, |text| read(text).is_some())
}

impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UNITS.iter().find(|&&(_, scale)| self.0 >= scale) {
            Some(&(name, scale)) if self.0.is_multiple_of(scale) => write!(f, "{} {name}", self.0 / scale),
            Some(&(name, scale)) => write!(f, "{:.1} {name}", self.0 as f64 / scale as f64),
            None => write!(f, "{} B", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_and_without_units() {
        for (text, bytes) in [
            ("0", 0),
            ("512MiB", 512 << 20),
            ("1.5 GiB", 3 << 29),
            ("2g", 2 << 30),
            ("7B", 7),
            ("10Gi", 10 << 30),
            (" 10 gib\r", 10 << 30),
            ("25GB", 25_000_000_000),
            ("500 mb", 500_000_000),
            ("64kB", 64_000),
            ("1.1GB", 1_100_000_000),
            ("1.3GiB", 1_395_864_371),
        ] {
            assert_eq!(text.parse(), Ok(ByteCount(bytes)), "{text}");
        }
        for bad in ["", "MiB", "1 XB", "-1", "99999999999 TiB", "1.2.3G", "1e9999", "10b", "+1GiB", "٣GiB"] {
            assert!(bad.parse::<ByteCount>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_size_that_can_be_guessed_is_refused_with_the_form_to_write() {
        for (text, wanted) in [
            ("1,5GiB", "write 1.5GiB"),
            ("1 000 MiB", "write 1000MiB"),
            ("1_000MiB", "write 1000MiB"),
            ("1,000,000K", "write 1000000K"),
            ("1,000MiB", "write 1000MiB or 1.000MiB"),
            ("10Gb", "write 10GB"),
            ("1,5 tb", "write 1.5TB"),
            ("ten", "such as 512MiB"),
            ("10 parsecs", "such as 512MiB"),
        ] {
            let error = text.parse::<ByteCount>().unwrap_err().to_string();
            assert!(
                error.ends_with(wanted) || error.contains(wanted) && wanted.starts_with("such"),
                "{error}"
            );
        }
    }

    #[test]
    fn sizes_print_in_the_largest_unit() {
        assert_eq!(ByteCount(512 << 20).to_string(), "512 MiB");
        assert_eq!(ByteCount((3 << 30) / 2).to_string(), "1.5 GiB");
    }
}
