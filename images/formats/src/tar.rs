//! Lists the members of a tar archive, in order to name its disks in error messages and to read an appliance's disks in
//! place.

use crate::bytes::{big, index};
use std::{fs::File, os::unix::fs::FileExt, path::Path};

/// Size of a tar block. Headers and member contents are padded to it.
const BLOCK_BYTES: u64 = 512;

/// Maximum number of archive entries to scan. Appliances have only a few disks per machine.
const MEMBERS_MAX: usize = 1024;

/// File name extensions of disk images in an archive.
const DISKS: [&str; 8] = ["vmdk", "qcow2", "raw", "img", "vhd", "vhdx", "vdi", "iso"];

/// Maximum size of an extended header (pax or GNU long name); ample for any system's names and timestamps.
const RECORD_BYTES_MAX: u64 = 64 << 10;

/// Maximum number of blocks in a GNU sparse map. Each holds 21 extents, so this allows a million extents.
const PART_BLOCKS_MAX: usize = 50_000;

/// A regular file in a tar archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Path of the file within the archive.
    pub name: String,
    /// Offset of the file's content in the archive.
    pub start: u64,
    /// Length of the file's content in bytes.
    pub len: u64,
    /// Whether the file is stored without its holes, so that it can't be read in place.
    pub is_sparse: bool,
}

/// Attributes from tar extended headers, which override those in the next archive member's own header.
#[derive(Default)]
struct ExtendedHeader {
    name: Option<String>,
    len: Option<u64>,
    is_sparse: bool,
}

impl ExtendedHeader {
    /// Parses POSIX pax records: `LENGTH KEY=VALUE` and a newline, which the length includes.
    fn read(&mut self, mut records: &[u8]) {
        while let Some(blank) = records.iter().position(|byte| *byte == b' ') {
            let len = std::str::from_utf8(&records[..blank]).ok().and_then(|len| len.parse::<usize>().ok());
            let Some(record) =
                len.filter(|len| *len > blank + 1).and_then(|len| records.get(blank + 1..len - 1))
            else {
                return;
            };
            records = &records[blank + 2 + record.len()..];
            let record = String::from_utf8_lossy(record);
            let Some((key, value)) = record.split_once('=') else { return };
            match key {
                // For a sparse file, `GNU.sparse.name` is the real name and `path` is a placeholder.
                "path" if self.is_sparse && self.name.is_some() => {}
                "path" | "GNU.sparse.name" => self.name = Some(value.to_owned()),
                "size" => self.len = value.parse().ok(),
                _ => {}
            }
            self.is_sparse |= key.starts_with("GNU.sparse.");
        }
    }
}

/// Parses a tar header, or returns `None` if the block is not one. Validates the checksum, because old archives have no
/// magic.
pub fn member(header: &[u8]) -> Option<Member> {
    let header = header.get(..512)?;
    let octal = |field: &[u8]| {
        let text = std::str::from_utf8(field).ok()?.trim_matches(['\0', ' ']);
        u64::from_str_radix(text, 8).ok()
    };
    // A tar header's checksum is computed with the checksum field itself set to spaces.
    let sum: u64 = header.iter().map(|byte| u64::from(*byte)).sum();
    let own: u64 = header[148..156].iter().map(|byte| u64::from(*byte)).sum();
    if header[0] == 0 || octal(&header[148..156])? != sum - own + 8 * u64::from(b' ') {
        return None;
    }
    let text = |field: &[u8]| {
        String::from_utf8_lossy(field.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
    };
    // GNU tar stores other fields where ustar has the name prefix.
    let folder = if header[257..].starts_with(b"ustar\0") { text(&header[345..500]) } else { String::new() };
    let name = text(&header[..100]);
    let name = if folder.is_empty() { name } else { format!("{folder}/{name}") };
    // tar stores a file size that is too large for the octal field in binary (base 256).
    let is_binary = header[124] & 0x80 != 0;
    let len = if is_binary { big(header, 128, 8) } else { octal(&header[124..136]).unwrap_or(0) };
    Some(Member { name, start: 0, len, is_sparse: header[156] == b'S' })
}

/// Skips the extension blocks of a GNU sparse map and returns the offset of the file's content.
fn skip_sparse_map(archive: &impl FileExt, mut start: u64, mut is_continued: bool) -> u64 {
    let mut block = [0; 512];
    for _ in 0..PART_BLOCKS_MAX {
        if !is_continued || archive.read_exact_at(&mut block, start).is_err() {
            break;
        }
        start = start.saturating_add(BLOCK_BYTES);
        is_continued = block[504] != 0;
    }
    start
}

/// Returns the regular files in a tar archive, or an empty list if the file is not an archive.
#[must_use]
pub fn members(archive: &impl FileExt) -> Vec<Member> {
    let mut members = Vec::new();
    let (mut at, mut header, mut more) = (0_u64, [0; 512], ExtendedHeader::default());
    for _ in 0..MEMBERS_MAX {
        // On a read error, return the archive members found so far.
        if archive.read_exact_at(&mut header, at).is_err() {
            break;
        }
        let Some(found) = member(&header) else { break };
        let kind = header[156];
        let mut start = at.saturating_add(BLOCK_BYTES);
        // Directories, symbolic links and devices have no content, regardless of their size field.
        let len = if matches!(kind, b'2'..=b'6') { 0 } else { more.len.unwrap_or(found.len) };
        if kind == b'S' {
            start = skip_sparse_map(archive, start, header[482] != 0);
        }
        let end = start.checked_add(len);
        let Some(next) = end.and_then(|end| end.checked_next_multiple_of(BLOCK_BYTES)) else { break };
        at = next;
        if matches!(kind, b'x' | b'L') {
            let mut record = vec![0; index(len.min(RECORD_BYTES_MAX))];
            if archive.read_exact_at(&mut record, start).is_err() {
                break;
            }
            if kind == b'x' {
                more.read(&record);
            } else {
                let name = record.split(|byte| *byte == 0).next().unwrap_or_default();
                more.name = Some(String::from_utf8_lossy(name).into_owned());
            }
            continue;
        }
        // Skip global pax headers and GNU long link targets.
        if matches!(kind, b'g' | b'K') {
            continue;
        }
        let ExtendedHeader { name, is_sparse, .. } = std::mem::take(&mut more);
        let name = name.unwrap_or(found.name);
        if matches!(kind, 0 | b'0' | b'7' | b'S') && !name.ends_with('/') {
            let name = name.trim_start_matches("./").to_owned();
            members.push(Member { name, start, len, is_sparse: is_sparse || found.is_sparse });
        }
    }
    members
}

/// Returns the names of the disk images in an archive that are safe to put on a command line.
pub fn disks(archive: &File) -> Vec<String> {
    let is_disk = |name: &String| {
        let ending = Path::new(name).extension().and_then(|it| it.to_str()).unwrap_or_default();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._- /".contains(c);
        let is_typed = name.chars().all(is_plain) && !name.starts_with(['-', '/', '.']);
        is_typed && DISKS.contains(&ending.to_lowercase().as_str())
    };
    members(archive).into_iter().map(|member| member.name).filter(is_disk).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn disks_of_an_archive_are_named_and_other_files_are_not() {
        let root = tempfile::tempdir().unwrap();
        for name in ["a.ovf", "a b.vmdk", "a.mf", "two.QCOW2"] {
            std::fs::write(root.path().join(name), vec![1; 700]).unwrap();
        }
        for format in ["v7", "ustar", "gnu"] {
            let archive = root.path().join(format);
            let mut tar = Command::new("tar");
            tar.arg(format!("--format={format}")).arg("-cf").arg(&archive).arg("-C").arg(root.path());
            assert!(tar.args(["a.ovf", "a b.vmdk", "a.mf", "two.QCOW2"]).status().unwrap().success());
            assert_eq!(disks(&File::open(&archive).unwrap()), ["a b.vmdk", "two.QCOW2"], "{format}");
        }
        assert!(member(&[0; 512]).is_none());
        assert!(member(&[b'a'; 512]).is_none());
    }

    #[test]
    fn files_have_their_names_and_content_whatever_the_archive_has_beside_them() {
        let root = tempfile::tempdir().unwrap();
        let folder = format!("{}/{}", "f".repeat(90), "g".repeat(40));
        std::fs::create_dir_all(root.path().join(&folder)).unwrap();
        let (long, chinese) = (format!("{folder}/disk.vmdk"), "虚拟机".repeat(12) + ".vmdk");
        for name in [&long, &chinese] {
            std::fs::write(root.path().join(name), name).unwrap();
        }
        std::os::unix::fs::symlink("/etc/passwd", root.path().join("link.vmdk")).unwrap();
        for format in ["ustar", "gnu", "pax"] {
            let archive = root.path().join(format);
            let mut tar = Command::new("tar");
            tar.arg(format!("--format={format}")).arg("-cf").arg(&archive).arg("-C").arg(root.path());
            tar.arg(format!("./{}", "f".repeat(90))).arg("./link.vmdk");
            let mut expected = vec![&long];
            // The ustar format can't store a name this long.
            if format != "ustar" {
                tar.arg(format!("./{chinese}"));
                expected.push(&chinese);
            }
            assert!(tar.status().unwrap().success());
            let archive = File::open(&archive).unwrap();
            let found = members(&archive);
            assert_eq!(found.iter().map(|member| &member.name).collect::<Vec<_>>(), expected, "{format}");
            for member in found {
                let mut content = vec![0; index(member.len)];
                archive.read_exact_at(&mut content, member.start).unwrap();
                assert_eq!(content, member.name.as_bytes(), "{format}");
            }
        }
    }

    #[test]
    fn files_behind_one_that_was_packed_without_its_holes_are_found() {
        let root = tempfile::tempdir().unwrap();
        let file = File::create(root.path().join("disk.vmdk")).unwrap();
        // Create more extents than fit into the sparse map of a tar member's header.
        for part in 1..40 {
            file.write_all_at(&[7; 4096], part << 20).unwrap();
        }
        std::fs::write(root.path().join("a.mf"), "end").unwrap();
        for format in ["gnu", "pax"] {
            let archive = root.path().join(format);
            let mut tar = Command::new("tar");
            tar.arg(format!("--format={format}")).arg("-Scf").arg(&archive).arg("-C").arg(root.path());
            assert!(tar.args(["disk.vmdk", "a.mf"]).status().unwrap().success());
            let found = members(&File::open(&archive).unwrap());
            let found: Vec<_> = found.iter().map(|it| (it.name.as_str(), it.is_sparse)).collect();
            assert_eq!(found, [("disk.vmdk", true), ("a.mf", false)], "{format}");
        }
    }
}
