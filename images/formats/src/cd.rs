//! Checks a CD image by its first bytes and its length, so that a bad download is refused before it is stored.
//!
//! Only the volume descriptors are read (ECMA-119, section 8). Damage within files needs the publisher's checksum.

use crate::{
    bytes::little,
    detect::{DetectedFormat, HeadAndTail},
    truncation::ISO_PADDING_BYTES,
};

const SECTOR_BYTES: usize = 2048;

/// Number of sectors before the first volume descriptor.
const SYSTEM_AREA_SECTORS: usize = 16;

/// Reasons why a file can't be used as a CD.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CdError {
    #[error("the CD image is truncated: it has {has_bytes} of {declared_bytes} bytes")]
    Truncated { has_bytes: u64, declared_bytes: u64 },
    #[error("the CD image is damaged: {0}")]
    Damaged(&'static str),
    #[error("the file is named like a CD image, but it is {0}")]
    OtherFormat(&'static str),
}

impl CdError {
    /// Returns advice for the user.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::OtherFormat(_) => "unpack it if it is packed; otherwise download the ISO file again",
            _ => "download it again, and compare its checksum with the publisher's",
        }
    }
}

/// The number of bytes that [`is_cd`] needs.
pub const CD_HEAD_BYTES: usize = (SYSTEM_AREA_SECTORS + 1) * SECTOR_BYTES;

/// Returns whether the first bytes of a file are those of ISO 9660 or UDF.
#[must_use]
pub fn is_cd(head: &[u8]) -> bool {
    matches!(
        head.get(SYSTEM_AREA_SECTORS * SECTOR_BYTES + 1..),
        Some([b'C', b'D', b'0', b'0', b'1', ..] | [b'B', b'E', b'A', b'0', b'1', ..])
    )
}

/// Checks a file if its content or its name says that it is a CD image. `head` has its first
/// [`HEAD_BYTES`](crate::HEAD_BYTES).
///
/// # Errors
/// The image is truncated or damaged, or the file is no CD image in spite of its name.
pub fn check_cd(name: &str, head: &[u8], len: u64) -> Result<(), CdError> {
    let sectors = || head.chunks(SECTOR_BYTES).skip(SYSTEM_AREA_SECTORS);
    let has_whole_sectors = len.is_multiple_of(SECTOR_BYTES as u64);
    match sectors().next().and_then(|sector| sector.get(1..6)) {
        Some(b"CD001") => {}
        // UDF without ISO 9660 does not declare its size here.
        Some(b"BEA01") if has_whole_sectors => return Ok(()),
        Some(b"BEA01") => return Err(CdError::Damaged("it ends within a sector")),
        _ if is_named_as_cd(name) => return Err(CdError::OtherFormat(format_name(head, len))),
        _ => return Ok(()),
    }
    let descriptor = |start: &[u8]| sectors().find(|it| it.len() == SECTOR_BYTES && it.starts_with(start));
    let primary = descriptor(b"\x01CD001").ok_or(CdError::Damaged("it has no primary volume descriptor"))?;
    let (blocks, block_bytes) = (little(primary, 80, 4), little(primary, 128, 2));
    if blocks == 0 || ![512, 1024, 2048].contains(&block_bytes) {
        return Err(CdError::Damaged("its volume descriptor has no valid size"));
    }
    let declared_bytes = blocks * block_bytes;
    if declared_bytes.saturating_sub(len) > if has_whole_sectors { ISO_PADDING_BYTES } else { 0 } {
        return Err(CdError::Truncated { has_bytes: len, declared_bytes });
    }
    if !(1..len / block_bytes).contains(&little(primary, 158, 4)) {
        return Err(CdError::Damaged("its root directory lies outside the file"));
    }
    let boot_record = descriptor(b"\0CD001\x01EL TORITO");
    if boot_record.is_some_and(|record| little(record, 71, 4) >= len / SECTOR_BYTES as u64) {
        return Err(CdError::Damaged("its boot catalogue lies outside the file"));
    }
    Ok(())
}

/// Returns whether a name ends in `.iso`, possibly followed by the extension of a packer or an unfinished download.
fn is_named_as_cd(name: &str) -> bool {
    let endings = ["", ".gz", ".xz", ".bz2", ".zst", ".zip", ".7z", ".part", ".crdownload", ".torrent"];
    name.to_ascii_lowercase().rsplit_once(".iso").is_some_and(|(_, rest)| endings.contains(&rest))
}

fn format_name(head: &[u8], len: u64) -> &'static str {
    match (HeadAndTail { len, head: head.to_vec(), tail: Vec::new() }).detect() {
        DetectedFormat::Raw => "neither ISO 9660 nor UDF",
        DetectedFormat::Qcow2 | DetectedFormat::Disk(_) => "a disk image",
        DetectedFormat::Packed(_) => "compressed",
        DetectedFormat::Foreign(foreign) => foreign.name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a bootable CD that xorriso has made.
    fn cd() -> Vec<u8> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("loader"), vec![7; 1 << 20]).unwrap();
        let mut xorriso = skip::command("xorriso");
        xorriso.args(["-as", "mkisofs", "-b", "loader", "-no-emul-boot"]).arg(folder.path());
        xorriso.output().unwrap().stdout
    }

    fn check(name: &str, file: &[u8]) -> Result<(), CdError> {
        check_cd(name, &file[..file.len().min(crate::HEAD_BYTES)], file.len() as u64)
    }

    #[test]
    fn a_cd_may_lack_only_its_padding() {
        let cd = cd();
        assert_eq!(check("a.iso", &cd), Ok(()));
        assert_eq!(check("a.iso", &cd[..cd.len() - 150 * SECTOR_BYTES]), Ok(()));
        for len in [cd.len() - 1, cd.len() - 151 * SECTOR_BYTES, 40_000] {
            assert!(matches!(check("-", &cd[..len]), Err(CdError::Truncated { .. })), "{len}");
        }
        for len in (0..36_000).step_by(97) {
            assert!(check("a.iso", &cd[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn damaged_descriptors_are_named() {
        let cd = cd();
        for (at, part) in [(0, "primary"), (129, "size"), (161, "root"), (SECTOR_BYTES + 74, "boot")] {
            let mut damaged = cd.clone();
            damaged[SYSTEM_AREA_SECTORS * SECTOR_BYTES + at] = 0x77;
            let error = check("a", &damaged).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn other_files_are_refused_only_under_the_name_of_a_cd() {
        let gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03";
        assert_eq!(check("initrd.isolinux.gz", gzip), Ok(()));
        assert_eq!(check("bsd.iso.gz", gzip), Err(CdError::OtherFormat("compressed")));
        assert_eq!(check("WIN.ISO", b"<html>Sign in"), Err(CdError::OtherFormat("a web page")));
    }
}
