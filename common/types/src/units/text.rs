//! Decoding of hand-edited text files, whichever editor or shell saved them.

/// The error for a file whose encoding can't be determined without guessing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not saved as UTF-8: save it again with the encoding UTF-8")]
pub struct NoTextError;

/// Decodes a file in UTF-8, or in UTF-16 as Windows shells and editors write it.
///
/// # Errors
/// Fails if the file has another encoding or is not text.
pub fn decode(bytes: Vec<u8>) -> Result<String, NoTextError> {
    let unit: fn([u8; 2]) -> u16 = match bytes.as_slice() {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        // Recognize UTF-16 without a byte order mark by its first character: a Latin letter has a zero in one of its
        // two bytes.
        [first, 0, ..] if *first != 0 => u16::from_le_bytes,
        [0, second, ..] if *second != 0 => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).map_err(|_| NoTextError),
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    let text = String::from_utf16(&units).map_err(|_| NoTextError)?;
    if rest.is_empty() { Ok(text.trim_start_matches('\u{feff}').to_owned()) } else { Err(NoTextError) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_in_each_encoding_that_windows_saves_unicode_in() {
        let text = "name = \"Größe\"\r\n";
        let utf16 = |mark: &str, bytes: fn(u16) -> [u8; 2]| {
            format!("{mark}{text}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            utf16("\u{feff}", u16::to_le_bytes),
            utf16("\u{feff}", u16::to_be_bytes),
            utf16("", u16::to_le_bytes),
            utf16("", u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    }

    #[test]
    fn another_encoding_is_refused_rather_than_guessed() {
        for bytes in [&b"Gr\xf6\xdfe"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8"] {
            assert_eq!(decode(bytes.to_vec()), Err(NoTextError), "{bytes:?}");
        }
    }
}
