//! Detects truncated raw disk images. A partial download looks like any other raw disk, so the file length is compared
//! with the end declared by the partition table, superblock or volume descriptor.

use crate::{
    ImageError,
    bytes::{big, index, little},
    detect::HeadAndTail,
};
use types::ByteCount;

/// Trailing padding of an ISO image, which some writers declare but omit.
pub const ISO_PADDING_BYTES: u64 = 150 * 2048;

/// Checks that a raw disk is at least as long as its partition table or file system declares.
///
/// # Errors
/// Fails if the image is truncated.
pub fn check(ends: &HeadAndTail) -> Result<(), ImageError> {
    match declared_ends(&ends.head).find(|(_, end)| *end > ends.len) {
        Some((what, end)) => {
            Err(ImageError::EndsEarly { what, end: ByteCount(end), has: ByteCount(ends.len) })
        }
        None => Ok(()),
    }
}

/// Returns the structures in the first bytes of a disk that declare where they end, each with that offset.
pub fn declared_ends(head: &[u8]) -> impl Iterator<Item = (&'static str, u64)> {
    let declared = [
        ("file system", ext(head).or_else(|| xfs(head))),
        ("iso 9660 file system", iso(head)),
        // The partition table of an ISO image may extend past the end of the file.
        ("last partition", iso(head).is_none().then(|| gpt(head).or_else(|| mbr(head))).flatten()),
    ];
    declared.into_iter().filter_map(|(what, end)| Some((what, end?)))
}

/// Returns the declared size of an unpartitioned ext2, ext3 or ext4 file system (Linux, `fs/ext4/ext4.h`).
fn ext(head: &[u8]) -> Option<u64> {
    let superblock = head.get(1024..2048).filter(|it| it[56..58] == [0x53, 0xef])?;
    let has_64_bits = little(superblock, 96, 4) & 0x80 != 0;
    let high = if has_64_bits { little(superblock, 336, 4) } else { 0 };
    let block_bytes =
        1024_u64.checked_shl(u32::try_from(little(superblock, 24, 4)).ok().filter(|log| *log <= 6)?)?;
    (high << 32 | little(superblock, 4, 4)).checked_mul(block_bytes)
}

/// Returns the declared size of an unpartitioned XFS file system.
fn xfs(head: &[u8]) -> Option<u64> {
    let is_it = head.starts_with(b"XFSB");
    is_it.then(|| big(head, 8, 8).checked_mul(big(head, 4, 4))).flatten()
}

/// Returns the declared size of an ISO 9660 file system without its padding (ECMA-119, 8.4).
fn iso(head: &[u8]) -> Option<u64> {
    let descriptor = head.get(0x8000..0x8800).filter(|it| it.starts_with(b"\x01CD001"))?;
    let end = little(descriptor, 80, 4) * little(descriptor, 128, 2);
    Some(end.saturating_sub(ISO_PADDING_BYTES))
}

/// Returns the end offset of the last partition in a GUID partition table (UEFI, 5.3), for 512- or 4096-byte sectors.
fn gpt(head: &[u8]) -> Option<u64> {
    let sector =
        [512, 4096].into_iter().find(|at| head.get(*at..).is_some_and(|it| it.starts_with(b"EFI PART")))?;
    let header = &head[sector..];
    let entries = head.get(index(little(header, 72, 8)).checked_mul(sector)?..)?;
    let (count, len) = (index(little(header, 80, 4)), index(little(header, 84, 4)).max(128));
    let used =
        entries.chunks_exact(len).take(count).filter(|entry| entry[..16].iter().any(|byte| *byte != 0));
    let last = used.map(|entry| little(entry, 40, 8)).max()?;
    last.checked_add(1)?.checked_mul(sector as u64)
}

/// Returns the end offset of the last partition in a master boot record. The entries' boot flags distinguish a
/// partition table from a file system's boot sector.
fn mbr(head: &[u8]) -> Option<u64> {
    let (entries, signature) = head.get(446..512)?.split_at(64);
    let entries: Vec<&[u8]> = entries.chunks_exact(16).collect();
    let is_table = signature == [0x55, 0xaa] && entries.iter().all(|entry| matches!(entry[0], 0 | 0x80));
    // Skip unused entries (type 0) and GPT's protective entry (type 0xee), whose size is arbitrary.
    let used = entries.iter().filter(|entry| !matches!(entry[4], 0 | 0xee));
    let ends = used.map(|entry| (little(entry, 8, 4) + little(entry, 12, 4)) * 512);
    is_table.then(|| ends.max()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs::File, path::Path};

    /// Runs the truncation check on a disk image as if the file were `len` bytes long.
    fn check_at(path: &Path, len: u64) -> Result<(), ImageError> {
        let mut head = vec![0; crate::detect::HEAD_BYTES];
        let read = std::os::unix::fs::FileExt::read_at(&File::open(path).unwrap(), &mut head, 0).unwrap();
        head.truncate(read);
        check(&HeadAndTail { len, head, tail: Vec::new() })
    }

    fn sector_with(at: usize, bytes: &[u8], len: u64) -> Result<(), ImageError> {
        let mut head = vec![0; 64 << 10];
        head[at..at + bytes.len()].copy_from_slice(bytes);
        head[510..512].copy_from_slice(&[0x55, 0xaa]);
        check(&HeadAndTail { len, head, tail: Vec::new() })
    }

    #[test]
    fn a_disk_that_ends_before_its_file_system_was_cut_off() {
        let root = tempfile::tempdir().unwrap();
        let disk = root.path().join("disk");
        for kind in ["ext2", "ext4"] {
            File::create(&disk).unwrap().set_len(8 << 20).unwrap();
            let made = skip::command("mke2fs").args(["-q", "-F", "-t", kind]).arg(&disk).status().unwrap();
            assert!(made.success());
            check_at(&disk, 8 << 20).unwrap();
            assert!(matches!(check_at(&disk, 7 << 20), Err(ImageError::EndsEarly { .. })), "{kind}");
        }
    }

    #[test]
    fn a_disk_that_ends_before_its_last_partition_was_cut_off() {
        // An MBR entry for a partition of 2048 sectors that starts at sector 2048, and so ends at 2 MiB.
        let entry = [0x80, 0, 0, 0, 0x83, 0, 0, 0, 0, 8, 0, 0, 0, 8, 0, 0];
        sector_with(446, &entry, 2 << 20).unwrap();
        assert!(sector_with(446, &entry, (2 << 20) - 1).is_err());
        // Neither boot code text nor a GPT's protective MBR entry may be mistaken for a partition.
        sector_with(446, b"NTLDR is missing", 1 << 20).unwrap();
        sector_with(446, &[0, 0, 0, 0, 0xee, 0, 0, 0, 1, 0, 0, 0, 255, 255, 255, 255], 1 << 20).unwrap();

        let mut table = b"EFI PART".to_vec();
        table.resize(1024, 0);
        (table[72], table[80], table[84]) = (2, 4, 128);
        // Add a second GPT entry, for a partition that ends at sector 4095.
        table[512 + 128] = 1;
        table[512 + 128 + 40..512 + 128 + 42].copy_from_slice(&4095_u16.to_le_bytes());
        sector_with(512, &table, 2 << 20).unwrap();
        assert!(sector_with(512, &table, (2 << 20) - 512).is_err());
    }

    #[test]
    fn an_iso_image_has_its_own_end_whatever_its_partitions_say() {
        let mut head = vec![0; 64 << 10];
        head[0x8000..0x8006].copy_from_slice(b"\x01CD001");
        // A hybrid (USB-bootable) ISO image: 2 MiB in 2 KiB blocks, with a partition that ends at 4 MiB.
        head[0x8000 + 80..0x8000 + 84].copy_from_slice(&1024_u32.to_le_bytes());
        head[0x8000 + 128..0x8000 + 130].copy_from_slice(&2048_u16.to_le_bytes());
        head[446..462].copy_from_slice(&[0x80, 0, 0, 0, 0x17, 0, 0, 0, 0, 0, 0, 0, 0, 0x20, 0, 0]);
        head[510..512].copy_from_slice(&[0x55, 0xaa]);
        let check_at = |len| check(&HeadAndTail { len, head: head.clone(), tail: Vec::new() });
        check_at(2 << 20).unwrap();
        check_at((2 << 20) - ISO_PADDING_BYTES).unwrap();
        assert!(check_at(1 << 20).is_err());
    }

    #[test]
    fn nonsense_in_the_first_sectors_is_no_announcement() {
        for byte in [0, 0x55, 0xff] {
            let head = vec![byte; 256 << 10];
            check(&HeadAndTail { len: 1 << 20, head, tail: Vec::new() }).unwrap();
        }
        for magic in [&b"EFI PART"[..], b"XFSB"] {
            let mut head = vec![0xff; 64 << 10];
            for at in [0, 512, 4096] {
                head[at..at + magic.len()].copy_from_slice(magic);
            }
            let _ = check(&HeadAndTail { len: 1 << 20, head, tail: Vec::new() });
        }
    }
}
