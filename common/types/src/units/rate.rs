//! Rates in bytes per second: `100MiB`, with or without `/s`. Bit rates are rejected, since confusing the two is off by
//! a factor of eight.

use super::{ByteCount, ParseByteCountError, number};

/// The error for a text that is not a rate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseRateError {
    /// The rate's byte amount is not a valid size.
    #[error(transparent)]
    Size(#[from] ParseByteCountError),
    /// The rate is given in bits per second instead of bytes per second.
    #[error("`{text}` counts bits; write bytes per second: {meant}")]
    Bits {
        /// The rejected rate, as the user wrote it.
        text: String,
        /// The equivalent rate in bytes per second, suggested in the error message.
        meant: String,
    },
}

/// Optional "per second" suffixes of a rate.
const PER_SECOND: [&str; 3] = ["/s", "/sec", "/second"];

/// Parses a rate in bytes per second.
///
/// # Errors
/// Fails if the text is not a rate, or is a rate in bits.
pub fn parse(text: &str) -> Result<ByteCount, ParseRateError> {
    let trimmed = text.trim();
    let size = PER_SECOND.iter().find_map(|end| trimmed.strip_suffix(end)).unwrap_or(trimmed);
    size.parse().map_err(|error| match in_bytes(size) {
        Some(meant) => ParseRateError::Bits { text: text.to_owned(), meant },
        None => ParseRateError::Size(ParseByteCountError { text: text.to_owned(), ..error }),
    })
}

/// Converts a bit rate with decimal prefixes to a byte size of at least two digits.
fn in_bytes(text: &str) -> Option<String> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let lower = unit.to_ascii_lowercase();
    // Match the short suffixes case-sensitively, because `b` means bits and `B` means bytes.
    let short = unit.strip_suffix("bps").or_else(|| unit.strip_suffix('b')).map(str::to_ascii_lowercase);
    let long = || ["bits", "bit"].iter().find_map(|end| lower.strip_suffix(end)).map(ToOwned::to_owned);
    let power = match short.or_else(long)?.as_str() {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        _ => return None,
    };
    let number: f64 = number::alternatives(number, "", |text| text.parse::<f64>().is_ok())?.parse().ok()?;
    let bytes = number * 1000_f64.powi(power) / 8.0;
    let units = [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
    let fits = |(_, scale): &&(&str, u64)| bytes >= 10.0 * *scale as f64;
    let (name, scale) = units.iter().find(fits)?;
    Some(format!("{}{name}", (bytes / *scale as f64).floor()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_per_second_are_read_with_and_without_saying_so() {
        for text in ["100MiB", "100MiB/s", " 100 MiB/s\r", "100M/sec"] {
            assert_eq!(parse(text), Ok(ByteCount(100 << 20)), "{text}");
        }
        assert_eq!(parse("0"), Ok(ByteCount(0)));
        assert_eq!(parse("100MB/s"), Ok(ByteCount(100_000_000)));
    }

    #[test]
    fn bits_are_refused_with_the_same_in_bytes() {
        for (text, meant) in [
            ("1Gbit", "119MiB"),
            ("1Gbit/s", "119MiB"),
            ("1 Gbps", "119MiB"),
            ("10Gb/s", "1192MiB"),
            ("100mbit", "11MiB"),
            ("2,5Gbit", "298MiB"),
            ("800bps", "100B"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert_eq!(error, format!("`{text}` counts bits; write bytes per second: {meant}"));
            assert!(meant.parse::<ByteCount>().is_ok());
        }
        for (text, told) in [("1,5MB/s", "write 1.5MB"), ("fast", "such as 512MiB"), ("bit", "such as")] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(told) && error.contains(&format!("`{text}`")), "{error}");
        }
    }
}
