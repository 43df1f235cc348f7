//! Rounds up sizes that are not a whole number of blocks, such as `25GB` and `1.3GiB`.

use crate::output::warning;
use proto::{ByteCount, limits::BLOCK_BYTES};

const MIB: u64 = 1 << 20;

/// Rounds a size that is not block-aligned up to whole MiB, and prints a notice if it does.
pub fn whole(what: &str, given: ByteCount) -> u64 {
    let size = rounded(given);
    if size != given.0 {
        warning(&format!(
            "{what} rounded up to {} MiB, as {} bytes is not a whole number of blocks",
            size / MIB,
            given.0
        ));
    }
    size
}

/// Like [`whole`], without the notice.
pub fn rounded(ByteCount(given): ByteCount) -> u64 {
    // Don't round an unaligned size below 1 MiB: the user probably forgot the unit, and the pool's error will suggest
    // one.
    if given.is_multiple_of(BLOCK_BYTES as u64) || given < MIB {
        return given;
    }
    given.checked_next_multiple_of(MIB).unwrap_or(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_whole_number_of_blocks_is_rounded_up_and_the_rest_stays() {
        let size = |text: &str| rounded(text.parse().unwrap());
        assert_eq!(size("25GB"), 23_842 * MIB);
        assert_eq!(size("1.3GiB"), 1332 * MIB);
        assert_eq!((size("4100KiB"), size("2048")), (4100 << 10, 2048));
        assert_eq!(rounded(ByteCount(u64::MAX)), u64::MAX);
    }
}
