//! Builds network interface names within the kernel's limit of 15 bytes.
//!
//! Names consist of ids and epochs, which have 16 digits after a pool recovery. A name that is too long is hashed. A
//! name that fits must never change, since interfaces outlive the daemon.

/// Maximum size of an interface name, including the terminating NUL (`IFNAMSIZ`).
pub const NAME_BYTES: usize = 16;

/// Returns the interface name formed by appending `words` to the prefix `kind`. If that is too long, appends a hash of
/// `words` instead.
pub fn interface_name(kind: &str, words: &str) -> String {
    let name = format!("{kind}{words}");
    if name.len() < NAME_BYTES {
        return name;
    }
    let hash = blake3::hash(words.as_bytes());
    let number = u64::from_le_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default());
    // Insert an `x` after the prefix, so that a hashed interface name can't be mistaken for an unhashed one.
    let mut name = format!("{kind}x{}", base36(number));
    name.truncate(NAME_BYTES - 1);
    name
}

/// Formats a number in base 36.
pub fn base36(mut number: u64) -> String {
    let mut digits = Vec::new();
    loop {
        let digit = u32::try_from(number % 36).expect("below 36");
        digits.push(char::from_digit(digit, 36).expect("a digit of base 36"));
        number /= 36;
        if number == 0 {
            return digits.iter().rev().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_fits_stays_and_one_that_does_not_is_cut_to_its_own() {
        assert_eq!(interface_name("pnet", "17"), "pnet17");
        let recovered = interface_name("pvlan", &(1_u64 << 45).to_string());
        assert!(recovered.starts_with("pvlanx") && recovered.len() < NAME_BYTES, "{recovered}");
        assert_ne!(recovered, interface_name("pvlan", &((1_u64 << 45) + 1).to_string()));
    }
}
