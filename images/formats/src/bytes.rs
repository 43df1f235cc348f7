//! Parsing of integer fields in image headers.

/// Reads a big-endian integer of at most 8 bytes from `bytes[at..at + len]`. Returns 0 if the range is out of bounds.
pub fn big(bytes: &[u8], at: usize, len: usize) -> u64 {
    let field = bytes.get(at..at + len).unwrap_or_default();
    field.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Like [`big`], but reads a little-endian integer of `len` bytes at offset `at`.
pub fn little(bytes: &[u8], at: usize, len: usize) -> u64 {
    let field = bytes.get(at..at + len).unwrap_or_default();
    field.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Converts a length to `usize`, saturating. Buffer sizes are bounded far below that limit.
pub fn index(len: u64) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}
