//! Parser for the checksum lists that distributors publish.
//!
//! ```text
//!  0123…cdef  image.qcow2          GNU: two spaces, or a space and `*`; with or without a folder
//!  SHA256 (image.qcow2) = 0123…    BSD, also between comments and in a signed text
//!  0123…cdef                       alone, in a file that is named after the image
//! ```

use ring::digest::{Algorithm, SHA256, SHA512};

/// A SHA-256 or SHA-512 checksum of a file.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Checksum(Vec<u8>);

impl Checksum {
    /// Creates a checksum from a finished digest.
    #[must_use]
    pub fn of(digest: ring::digest::Digest) -> Self {
        Self(digest.as_ref().to_vec())
    }

    /// Parses a SHA-256 or SHA-512 checksum in hexadecimal.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_known = matches!(text.len(), 64 | 128) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bytes = |text: &str| -> Option<Vec<u8>> {
            (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).ok()).collect()
        };
        is_known.then(|| bytes(text)).flatten().map(Self)
    }

    /// Returns the hash algorithm, which follows from the checksum's length.
    #[must_use]
    pub fn algorithm(&self) -> &'static Algorithm {
        if self.0.len() == 64 { &SHA512 } else { &SHA256 }
    }
}

impl std::fmt::Display for Checksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl std::fmt::Debug for Checksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

/// Returns the strongest checksum that the list has for `file`, or `None` if it has none or two conflicting ones of
/// that strength.
#[must_use]
pub fn find(list: &str, file: &str) -> Option<Checksum> {
    let list = list.trim_start_matches('\u{feff}');
    let named: Vec<Checksum> = list.lines().filter_map(|line| named(line.trim(), file)).collect();
    let found = if named.is_empty() { alone(list).into_iter().collect() } else { named };
    let strongest = found.iter().map(|checksum| checksum.0.len()).max()?;
    let mut strongest = found.into_iter().filter(|checksum| checksum.0.len() == strongest);
    let first = strongest.next()?;
    strongest.all(|other| other == first).then_some(first)
}

fn named(line: &str, file: &str) -> Option<Checksum> {
    let is_file = |name: &str| name.rsplit('/').next() == Some(file);
    if let Some((kind, rest)) = line.split_once(" (")
        && matches!(kind, "SHA256" | "SHA512")
        && let Some((name, checksum)) = rest.rsplit_once(") = ")
    {
        return is_file(name).then(|| Checksum::parse(checksum.trim())).flatten();
    }
    let (checksum, name) = line.split_once(char::is_whitespace)?;
    let name = name.trim_start();
    is_file(name.strip_prefix('*').unwrap_or(name)).then(|| Checksum::parse(checksum)).flatten()
}

/// Parses a checksum file that contains only one checksum and no file name.
fn alone(list: &str) -> Option<Checksum> {
    Checksum::parse(list.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

    fn long() -> String {
        SHORT.repeat(2)
    }

    #[test]
    fn every_usual_form_is_read() {
        let forms = [
            format!("{SHORT}  disk.qcow2\n"),
            format!("{SHORT} *disk.qcow2\r\n"),
            format!("\u{feff}{}  ./images/disk.qcow2\n", SHORT.to_uppercase()),
            format!(
                "# disk.qcow2: 300 bytes\nSHA256 (other) = {}\nSHA256 (disk.qcow2) = {SHORT}\n",
                &long()[3..67]
            ),
            format!("-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\nSHA256 (disk.qcow2) = {SHORT}\n"),
            format!("{SHORT}\n"),
        ];
        for form in forms {
            assert_eq!(
                find(&form, "disk.qcow2").map(|found| found.to_string()).as_deref(),
                Some(SHORT),
                "{form}"
            );
        }
    }

    #[test]
    fn the_strongest_of_several_counts() {
        let list = format!("{SHORT}  disk\n{}  disk\n", long());
        assert_eq!(find(&list, "disk").unwrap().to_string(), long());
        assert_eq!(find(&list, "disk").unwrap().algorithm(), &SHA512);
    }

    #[test]
    fn what_is_not_said_of_this_file_does_not_count() {
        let other = format!("{SHORT}  my-disk.qcow2\n{SHORT}  disk.qcow2.torrent\n{SHORT}  disk.qcow2/x\n");
        assert_eq!(find(&other, "disk.qcow2"), None);
        assert_eq!(find(&format!("{}  disk", &SHORT[1..]), "disk"), None, "no SHA-256 has 63 digits");
        assert_eq!(find("", "disk"), None);
        let two = format!("{SHORT}  disk\n{}  disk\n", SHORT.replace('9', "8"));
        assert_eq!(find(&two, "disk"), None, "which one?");
        assert_eq!(find("<html>not found</html>", "disk"), None);
        assert_eq!(Checksum::parse(&"é".repeat(32)), None);
    }
}
