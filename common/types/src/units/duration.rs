//! Durations: `30ms`, `1.5s`, `5 min`, `1h30m`, `1w`. A number without a unit is rejected.

use super::number;
use std::time::Duration;

/// The error for a text that is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a duration; write {}", .meant.as_deref().unwrap_or("a number with a unit, such as 30ms, 10s, 5m or 3h"))]
pub struct ParseDurationError {
    /// The text that failed to parse as a duration.
    pub text: String,
    /// A valid spelling of the duration that the operator probably meant, to suggest in the error message.
    pub meant: Option<String>,
}

/// Unit names with their length in milliseconds, longest first. The first name of each unit is used for printing.
const UNITS: [(&[&str], u64); 6] = [
    (&["w", "week", "weeks"], 604_800_000),
    (&["d", "day", "days"], 86_400_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["s", "sec", "secs", "second", "seconds"], 1000),
    (&["ms", "msec", "msecs", "millisecond", "milliseconds"], 1),
];

/// Parses a duration written as numbers with units, longest unit first.
///
/// # Errors
/// Fails if the text is not a duration, lacks a unit, or is ambiguous.
pub fn parse(text: &str) -> Result<Duration, ParseDurationError> {
    read(text).ok_or_else(|| ParseDurationError { text: text.to_owned(), meant: suggestion(text) })
}

fn read(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut sum = Duration::ZERO;
    let mut last = u64::MAX;
    while !rest.is_empty() {
        let (number, behind) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let behind = behind.trim_start();
        let (unit, behind) =
            behind.split_at(behind.find(|c: char| !c.is_alphabetic()).unwrap_or(behind.len()));
        let scale = scale_of(unit).filter(|scale| *scale < last)?;
        let number: f64 = number.parse().ok()?;
        let part = Duration::try_from_secs_f64(number * scale as f64 / 1000.0).ok()?;
        (sum, last, rest) = (sum.checked_add(part)?, scale, behind.trim_start());
    }
    (last != u64::MAX).then_some(sum)
}

/// Returns a unit's length in milliseconds. A capital `M` is rejected, because it could mean months.
fn scale_of(unit: &str) -> Option<u64> {
    let is_meant = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(unit));
    UNITS.iter().find(|(names, _)| is_meant(names)).map(|(_, scale)| *scale).filter(|_| unit != "M")
}

fn suggestion(text: &str) -> Option<String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let unit = if unit == "M" { "m" } else { unit };
    number::alternatives(number, unit, |text| read(text).is_some())
}

/// Formats milliseconds in the largest unit, up to days, that gives a whole number. The result can be parsed back.
#[must_use]
pub fn show_ms(ms: u64) -> String {
    let fits = |(_, scale): &&(&[&str], u64)| ms >= *scale && ms.is_multiple_of(*scale);
    // Skip the first unit, weeks: it is accepted as input, but periods are easier to read in days.
    let (names, scale) = UNITS[1..].iter().find(fits).unwrap_or(&UNITS[5]);
    format!("{}{}", ms / scale, names[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_numbers_with_units() {
        for (text, ms) in [
            ("30ms", 30),
            ("1.5s", 1500),
            ("5m", 300_000),
            ("3h", 10_800_000),
            ("2d", 172_800_000),
            ("5min", 300_000),
            ("5 min", 300_000),
            ("1h30m", 5_400_000),
            ("1 h 30 min", 5_400_000),
            ("1w", 604_800_000),
            ("3H", 10_800_000),
            (" 10s\r", 10_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn what_has_no_unit_or_two_readings_is_refused_with_the_form_to_write() {
        for bad in
            ["", "30", "s", "-1s", "1.2.3s", "30m1h", "1h1h", "1h30", "5 parsecs", "9999999999999999999999d"]
        {
            assert!(parse(bad).unwrap_err().to_string().contains("such as 30ms"), "{bad}");
        }
        for (text, meant) in [("5M", "write 5m"), ("1,5h", "write 1.5h"), ("1 000 ms", "write 1000ms")] {
            assert!(parse(text).unwrap_err().to_string().ends_with(meant), "{text}");
        }
    }

    #[test]
    fn a_duration_prints_as_it_is_typed() {
        for (ms, text) in [(0, "0ms"), (1, "1ms"), (1500, "1500ms"), (604_800_000, "7d"), (5_400_000, "90m")]
        {
            assert_eq!(show_ms(ms), text);
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)));
        }
    }
}
