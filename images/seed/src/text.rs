//! Decodes text files in the encodings that editors use.

/// Error for a file that is not valid text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not text")]
pub struct NotText;

/// Decodes UTF-8, or UTF-16 as written by Windows, and strips the byte order mark, which guests don't expect.
///
/// # Errors
/// Fails if the file is in another encoding or contains NUL characters.
pub fn decode(file: &[u8]) -> Result<String, NotText> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, []) = bytes.as_chunks::<2>() else { return Err(NotText) };
        String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>()).map_err(|_| NotText)
    };
    let text = match file {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => plain(rest)?,
        plain_text => plain(plain_text)?,
    };
    if text.contains('\0') { Err(NotText) } else { Ok(text) }
}

fn plain(bytes: &[u8]) -> Result<String, NotText> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| NotText)
}

/// Returns the start of a line, sanitized for an error message.
pub fn beginning(line: &str) -> String {
    /// Maximum number of characters that an error message quotes from a line: enough to identify the line.
    const SHOWN_CHARS: usize = 40;
    let mut shown: String = line.trim().chars().filter(|c| !c.is_control()).take(SHOWN_CHARS + 1).collect();
    if shown.chars().count() > SHOWN_CHARS {
        shown.pop();
        shown.push('…');
    }
    shown
}
