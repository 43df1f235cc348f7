//! Parses size units: `byte * 2^20` as in the standard (DSP0004, C.1), and words such as `MegaBytes` in older files.

/// Returns the number of bytes in a unit, or `None` if it is not a size unit.
pub fn bytes_of(unit: &str) -> Option<u64> {
    let unit = unit.trim().to_ascii_lowercase();
    let word = match unit.as_str() {
        "byte" | "bytes" => 0,
        "kilobytes" | "kilobyte" | "kb" | "kib" => 10,
        "megabytes" | "megabyte" | "mb" | "mib" => 20,
        "gigabytes" | "gigabyte" | "gb" | "gib" => 30,
        "terabytes" | "terabyte" | "tb" | "tib" => 40,
        _ => {
            let (name, factors) = unit.split_once('*')?;
            let one = matches!(name.trim(), "byte" | "bytes").then_some(1_u64)?;
            return factors.split('*').try_fold(one, |bytes, factor| {
                let (base, power) = factor.split_once('^').unwrap_or((factor, "1"));
                bytes.checked_mul(base.trim().parse::<u64>().ok()?.checked_pow(power.trim().parse().ok()?)?)
            });
        }
    };
    Some(1 << word)
}

/// Converts a number and its optional unit to bytes. Without a unit, the number is multiplied by `usual`.
pub fn size(number: &str, unit: Option<&str>, usual: u64) -> Option<u64> {
    let unit = match unit.map(str::trim) {
        None | Some("") => usual,
        Some(unit) => bytes_of(unit)?,
    };
    number.trim().parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_units_of_all_makers() {
        assert_eq!(size("10", Some("byte * 2^20"), 1), Some(10 << 20));
        assert_eq!(size("10", Some("byte*10^6"), 1), Some(10_000_000));
        assert_eq!(size(" 384 ", Some("MegaBytes"), 1), Some(384 << 20));
        assert_eq!(size("3", Some("byte * 1024 * 2 ^ 10"), 1), Some(3 << 20));
        assert_eq!(size("512", None, 1 << 20), Some(512 << 20));
        assert_eq!(size("4", Some(" "), 1), Some(4));
        for (number, unit) in
            [("1.5", "byte"), ("1", "hertz * 10^6"), ("99", "byte * 2^63"), ("1", "byte * 2^64")]
        {
            assert_eq!(size(number, Some(unit), 1), None, "{number} {unit}");
        }
    }
}
