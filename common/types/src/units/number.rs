//! Parsing of whole numbers within a range, with suggestions for other spellings.

use std::ops::RangeInclusive;

/// Error for input that is not a whole number within the allowed range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not {}{}", wanted(.range), .meant.as_ref().map(|meant| format!("; write {meant}")).unwrap_or_default())]
pub struct ParseNumberError {
    pub text: String,
    /// The range that the number must be in.
    pub range: RangeInclusive<u64>,
    /// The number that the user probably meant, to suggest in the error message.
    pub meant: Option<String>,
}

fn wanted(range: &RangeInclusive<u64>) -> String {
    let (least, most) = (range.start(), range.end());
    // Leave the upper bound out of the message if it is merely the maximum of the integer type.
    if *most >= u64::from(u32::MAX) {
        format!("a whole number of at least {least}")
    } else {
        format!("a whole number from {least} to {most}")
    }
}

/// Parses a whole number within a range.
///
/// # Errors
/// Fails if the text is not a whole number or is out of range.
pub fn parse(text: &str, range: RangeInclusive<u64>) -> Result<u64, ParseNumberError> {
    let fits = |number: &u64| range.contains(number);
    text.trim().parse().ok().filter(fits).ok_or_else(|| {
        let meant = suggestion(text).filter(fits).map(|number| number.to_string());
        ParseNumberError { text: text.to_owned(), range: range.clone(), meant }
    })
}

/// Returns the number that the user probably meant by a malformed value such as `5k`, `2.0`, `1 000` or `vlan21`, if
/// that is unambiguous.
fn suggestion(text: &str) -> Option<u64> {
    let text = text.trim().trim_start_matches(|c: char| c.is_ascii_alphabetic());
    let (number, scale) = match text.char_indices().last()? {
        (end, 'k' | 'K') => (&text[..end], 1_000),
        (end, 'M') => (&text[..end], 1_000_000),
        _ => (text, 1),
    };
    let [number] = spellings(number)?.try_into().ok()?;
    let whole = number.split_once('.').map_or(Some(number.as_str()), |(whole, rest)| {
        rest.bytes().all(|digit| digit == b'0').then_some(whole)
    });
    whole?.parse::<u64>().ok()?.checked_mul(scale)
}

/// Suggests corrected spellings of a malformed number with its unit. Returns `None` unless the parser `reads` accepts
/// them all.
pub(super) fn alternatives(number: &str, unit: &str, reads: impl Fn(&str) -> bool) -> Option<String> {
    let forms: Vec<String> = spellings(number)?.into_iter().map(|number| number + unit).collect();
    forms.iter().all(|form| reads(form)).then(|| forms.join(" or "))
}

/// Rewrites a number without digit separators and with a decimal point. A comma before three digits can be a thousands
/// separator or a decimal comma, so it yields both forms. Returns `None` if the text is not a number.
fn spellings(number: &str) -> Option<Vec<String>> {
    let is_mark = |c: char| c.is_whitespace() || matches!(c, '_' | '\'');
    let plain: String = number.chars().filter(|c| !is_mark(*c)).collect();
    let is_number = plain.starts_with(|c: char| c.is_ascii_digit())
        && plain.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | ','));
    let thousands = plain.replace(',', "");
    let groups: Vec<&str> = plain.split(',').collect();
    match groups.as_slice() {
        _ if !is_number => None,
        [_] => Some(vec![plain]),
        [whole, group] if group.len() == 3 && !plain.contains('.') => {
            Some(vec![thousands, format!("{whole}.{group}")])
        }
        [whole, fraction] if !plain.contains('.') => Some(vec![format!("{whole}.{fraction}")]),
        [_, more @ ..]
            if more.iter().all(|group| group.split('.').next().is_some_and(|it| it.len() == 3)) =>
        {
            Some(vec![thousands])
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_out_of_its_range_names_the_range() {
        assert_eq!(parse(" 21\r", 1..=4094), Ok(21));
        assert_eq!(parse("+5", 1..=u64::MAX), Ok(5));
        for (text, told) in [
            ("4095", "`4095` is not a whole number from 1 to 4094"),
            ("0", "`0` is not a whole number from 1 to 4094"),
            ("-1", "`-1` is not a whole number from 1 to 4094"),
            ("high", "`high` is not a whole number from 1 to 4094"),
            ("", "`` is not a whole number from 1 to 4094"),
            ("2.5", "`2.5` is not a whole number from 1 to 4094"),
            ("1,5", "`1,5` is not a whole number from 1 to 4094"),
            ("99999999999999999999999", "`99999999999999999999999` is not a whole number from 1 to 4094"),
        ] {
            assert_eq!(parse(text, 1..=4094).unwrap_err().to_string(), told);
        }
    }

    #[test]
    fn a_number_in_another_form_is_refused_with_the_form_to_write() {
        for (text, meant) in [
            ("5k", "5000"),
            ("2.0", "2"),
            ("vlan21", "21"),
            ("1 000", "1000"),
            ("1_000", "1000"),
            ("1.5M", ""),
        ] {
            let error = parse(text, 1..=u64::MAX).unwrap_err();
            assert_eq!(error.meant.clone().unwrap_or_default(), meant, "{text}");
            assert!(error.to_string().contains("a whole number of at least 1"), "{error}");
        }
        assert_eq!(parse("1,000", 1..=u64::MAX).unwrap_err().meant, None, "a comma has two readings");
        assert_eq!(parse("5k", 1..=255).unwrap_err().meant, None, "what is meant is out of the range too");
    }
}
