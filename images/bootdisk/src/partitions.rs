//! Partition table parser: GPT (UEFI 2.10, 5.3), MBR with logical partitions, or no table at all.

use super::DiskBootError;
use super::numbers::{u32_at, u64_at};
use super::reader::DiskReader;

/// Sector size in bytes, as the virtio disk reports it.
const SECTOR: u64 = 512;

/// Sector size of 4K-native disks, whose partition tables count in this unit.
const LARGE_SECTOR: u64 = 4096;

/// Maximum number of partitions read, which is the size of a standard GPT table.
const PARTITIONS_MAX: usize = 128;

/// Number of bytes read from each GPT entry, and the maximum entry size that a table may declare.
const ENTRY_BYTES: u32 = 128;
const ENTRY_BYTES_MAX: u32 = 4096;

const GPT_SIGNATURE: &[u8; 8] = b"EFI PART";
pub const MBR_SIGNATURE: [u8; 2] = [0x55, 0xaa];
const MBR_TABLE: usize = 446;
const MBR_ENTRY_BYTES: usize = 16;

/// MBR partition types: protective MBR of a GPT disk, extended partition (three variants), EFI system partition.
const TYPE_GPT: u8 = 0xee;
const TYPES_EXTENDED: [u8; 3] = [0x05, 0x0f, 0x85];
const TYPE_EFI: u8 = 0xef;

/// GPT partition type GUIDs in on-disk byte order: C12A7328-F81F-11D2-BA4B-00A0C93EC93B (EFI system) and
/// 21686148-6449-6E6F-744E-656564454649 (BIOS boot).
const GUID_EFI: [u8; 16] =
    [0x28, 0x73, 0x2a, 0xc1, 0x1f, 0xf8, 0xd2, 0x11, 0xba, 0x4b, 0x00, 0xa0, 0xc9, 0x3e, 0xc9, 0x3b];
const GUID_GRUB_CODE: [u8; 16] = *b"Hah!IdontNeedEFI";

/// The partitioning scheme of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// The disk has no partition table.
    None,
    Mbr,
    Gpt,
}

/// The role of a partition in booting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The EFI system partition, which holds UEFI boot loaders.
    Efi,
    /// The BIOS boot partition, which holds GRUB's code on a GPT disk.
    GrubCode,
    /// A partition that is neither an EFI system partition nor a BIOS boot partition.
    Data,
}

/// A range of the disk that may hold a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Partition {
    /// One-based partition number, as the guest counts. 0 means the whole disk.
    pub number: u32,
    pub start: u64,
    pub bytes: u64,
    pub scheme: Scheme,
    pub purpose: Purpose,
    /// Offset on its disk of the GPT entry, or 0 without GPT.
    pub entry_offset: u64,
}

impl Partition {
    /// Returns the names by partition ID and label that an fstab may use.
    pub fn aliases(self, disk: &mut DiskReader) -> Result<Vec<String>, DiskBootError> {
        let (id, label) = match self.scheme {
            Scheme::None => return Ok(Vec::new()),
            Scheme::Mbr => {
                (format!("{:08x}-{:02x}", u32_at(&sector(disk, 0)?, 440), self.number), String::new())
            }
            Scheme::Gpt => {
                let mut entry = [0; ENTRY_BYTES as usize];
                disk.read(self.entry_offset, &mut entry)?;
                // The first three fields of a GUID are little-endian.
                [16..20, 20..22, 22..24].into_iter().for_each(|field| entry[field].reverse());
                let label = entry[56..].chunks_exact(2).map(|unit| u16::from_le_bytes([unit[0], unit[1]]));
                let label: Vec<u16> = label.take_while(|unit| *unit != 0).collect();
                (
                    entry[16..32].iter().map(|byte| format!("{byte:02x}")).collect(),
                    String::from_utf16_lossy(&label),
                )
            }
        };
        Ok(vec![
            format!("PARTUUID={id}"),
            format!("/dev/disk/by-partuuid/{id}"),
            format!("PARTLABEL={label}"),
            format!("/dev/disk/by-partlabel/{label}"),
        ])
    }

    /// Returns the partition's name for messages.
    pub fn name(self) -> String {
        if self.number == 0 { "the whole disk".to_owned() } else { format!("partition {}", self.number) }
    }
}

/// Lists the partitions of a disk, or the whole disk if it has no partition table.
///
/// # Errors
/// The disk can't be read, or its table is damaged.
pub fn partitions(disk: &mut DiskReader) -> Result<Vec<Partition>, DiskBootError> {
    let whole = Partition {
        number: 0,
        start: 0,
        bytes: disk.size(),
        scheme: Scheme::None,
        purpose: Purpose::Data,
        entry_offset: 0,
    };
    if disk.size() < 2 * SECTOR {
        return Ok(vec![whole]);
    }
    let mbr = sector(disk, 0)?;
    if mbr[510..512] != MBR_SIGNATURE {
        return Ok(vec![whole]);
    }
    let entries = mbr_entries(&mbr);
    if entries.iter().any(|entry| entry.kind == TYPE_GPT) {
        return gpt(disk);
    }
    let mut found = Vec::new();
    for (number, entry) in (1..).zip(entries) {
        if TYPES_EXTENDED.contains(&entry.kind) {
            logical(disk, entry.start, &mut found)?;
        } else if entry.kind != 0 && entry.bytes != 0 {
            found.push(check_bounds(disk, &entry.of_mbr(number))?);
        }
    }
    // With no partition entries, treat the whole disk as one partition: the boot sector may be a file system's.
    Ok(if found.is_empty() { vec![whole] } else { found })
}

fn sector(disk: &mut DiskReader, at: u64) -> Result<[u8; SECTOR as usize], DiskBootError> {
    let mut bytes = [0; SECTOR as usize];
    disk.read(at, &mut bytes)?;
    Ok(bytes)
}

fn bad(kind: &'static str, cause: impl Into<String>) -> DiskBootError {
    DiskBootError::Partitions { kind, cause: cause.into() }
}

fn check_bounds(disk: &DiskReader, partition: &Partition) -> Result<Partition, DiskBootError> {
    match partition.start.checked_add(partition.bytes) {
        Some(end) if end <= disk.size() => Ok(*partition),
        _ => {
            let kind = if partition.scheme == Scheme::Gpt { "GPT" } else { "MBR" };
            let cause = format!(
                "partition {} extends past the end of the disk of {} bytes",
                partition.number,
                disk.size()
            );
            Err(bad(kind, cause))
        }
    }
}

struct MbrEntry {
    kind: u8,
    start: u64,
    bytes: u64,
}

impl MbrEntry {
    fn of_mbr(&self, number: u32) -> Partition {
        let purpose = if self.kind == TYPE_EFI { Purpose::Efi } else { Purpose::Data };
        Partition {
            number,
            start: self.start,
            bytes: self.bytes,
            scheme: Scheme::Mbr,
            purpose,
            entry_offset: 0,
        }
    }
}

fn mbr_entries(mbr: &[u8; SECTOR as usize]) -> [MbrEntry; 4] {
    [0, 1, 2, 3].map(|index| {
        let entry = &mbr[MBR_TABLE + index * MBR_ENTRY_BYTES..][..MBR_ENTRY_BYTES];
        let sectors = |at| u64::from(u32_at(entry, at)) * SECTOR;
        MbrEntry { kind: entry[4], start: sectors(8), bytes: sectors(12) }
    })
}

/// Follows the chain of extended boot records, each of which has one logical partition and a link to the next.
fn logical(disk: &mut DiskReader, container: u64, found: &mut Vec<Partition>) -> Result<(), DiskBootError> {
    let mut at = container;
    // Number the logical partitions from 5, as Linux does.
    for number in 5..5 + PARTITIONS_MAX as u32 {
        let table = sector(disk, at)?;
        if table[510..512] != MBR_SIGNATURE {
            return Err(bad("MBR", format!("the table at byte {at} has no signature")));
        }
        let [first, next, ..] = mbr_entries(&table);
        if first.kind != 0 && first.bytes != 0 {
            let partition = Partition { start: at + first.start, ..first.of_mbr(number) };
            found.push(check_bounds(disk, &partition)?);
        }
        if !TYPES_EXTENDED.contains(&next.kind) {
            return Ok(());
        }
        at = container + next.start;
    }
    Err(bad("MBR", format!("more than {PARTITIONS_MAX} logical partitions")))
}

/// Reads the primary GPT, or the backup at the end of the disk if the primary is damaged.
fn gpt(disk: &mut DiskReader) -> Result<Vec<Partition>, DiskBootError> {
    let last = disk.size() - disk.size() % SECTOR - SECTOR;
    let found = match gpt_at(disk, SECTOR) {
        Err(DiskBootError::Partitions { .. }) => gpt_at(disk, last),
        main => main,
    };
    // Give a specific error for a GPT written for 4096-byte sectors; the guest's kernel would find no partitions
    // either.
    if matches!(found, Err(DiskBootError::Partitions { .. }))
        && disk.size() >= 2 * LARGE_SECTOR
        && sector(disk, LARGE_SECTOR)?.starts_with(GPT_SIGNATURE)
    {
        let cause = "it was written for sectors of 4096 bytes, but VM disks have sectors of 512; copy its file systems to a new disk";
        return Err(bad("GPT", cause));
    }
    found
}

fn gpt_at(disk: &mut DiskReader, at: u64) -> Result<Vec<Partition>, DiskBootError> {
    let header = sector(disk, at)?;
    if &header[..8] != GPT_SIGNATURE {
        return Err(bad("GPT", format!("there is no header at byte {at}")));
    }
    let (count, entry_bytes) = (u32_at(&header, 80), u32_at(&header, 84));
    if !(ENTRY_BYTES..=ENTRY_BYTES_MAX).contains(&entry_bytes) {
        return Err(bad("GPT", format!("entries of {entry_bytes} bytes")));
    }
    let table = u64_at(&header, 72).checked_mul(SECTOR);
    let table = table.ok_or_else(|| bad("GPT", "its entries are past the end of the disk"))?;
    let mut found = Vec::new();
    for index in 0..count.min(PARTITIONS_MAX as u32) {
        let mut entry = [0; ENTRY_BYTES as usize];
        let place = table.checked_add(u64::from(index) * u64::from(entry_bytes));
        let place = place.ok_or_else(|| bad("GPT", "its entries are past the end of the disk"))?;
        disk.read(place, &mut entry)?;
        // An entry with a zero type GUID is unused.
        if entry[..16].iter().all(|byte| *byte == 0) {
            continue;
        }
        let (first, last) = (u64_at(&entry, 32), u64_at(&entry, 40));
        let sectors = last.checked_sub(first).and_then(|count| count.checked_add(1));
        let range = sectors.and_then(|count| Some((first.checked_mul(SECTOR)?, count.checked_mul(SECTOR)?)));
        let (start, bytes) =
            range.ok_or_else(|| bad("GPT", format!("partition {} ends before it begins", index + 1)))?;
        let purpose = match &entry[..16] {
            kind if kind == GUID_EFI => Purpose::Efi,
            kind if kind == GUID_GRUB_CODE => Purpose::GrubCode,
            _ => Purpose::Data,
        };
        let partition =
            Partition { number: index + 1, start, bytes, scheme: Scheme::Gpt, purpose, entry_offset: place };
        found.push(check_bounds(disk, &partition)?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::super::testing::Image;
    use super::*;

    const MIB: u64 = 1 << 20;

    fn found(bytes: Vec<u8>) -> Result<Vec<Partition>, DiskBootError> {
        partitions(&mut DiskReader::new(Image::new(bytes)))
    }

    fn put_mbr(disk: &mut [u8], at: u64, entries: &[(u8, u64, u64)]) {
        let at = usize::try_from(at).unwrap();
        disk[at + 510..at + 512].copy_from_slice(&MBR_SIGNATURE);
        for (index, (kind, start, bytes)) in entries.iter().enumerate() {
            let entry = &mut disk[at + MBR_TABLE + index * MBR_ENTRY_BYTES..][..MBR_ENTRY_BYTES];
            entry[4] = *kind;
            entry[8..12].copy_from_slice(&u32::try_from(start / SECTOR).unwrap().to_le_bytes());
            entry[12..16].copy_from_slice(&u32::try_from(bytes / SECTOR).unwrap().to_le_bytes());
        }
    }

    fn put_gpt(disk: &mut [u8], header: u64, table: u64, parts: &[(usize, u64, u64)]) {
        let at = usize::try_from(header).unwrap();
        disk[at..at + 8].copy_from_slice(GPT_SIGNATURE);
        disk[at + 72..at + 80].copy_from_slice(&(table / SECTOR).to_le_bytes());
        disk[at + 80..at + 84].copy_from_slice(&128_u32.to_le_bytes());
        disk[at + 84..at + 88].copy_from_slice(&128_u32.to_le_bytes());
        for (index, start, bytes) in parts {
            let entry = &mut disk[usize::try_from(table).unwrap() + index * 128..][..128];
            entry[0] = 0xaf;
            entry[32..40].copy_from_slice(&(start / SECTOR).to_le_bytes());
            entry[40..48].copy_from_slice(&((start + bytes) / SECTOR - 1).to_le_bytes());
        }
    }

    /// Returns the number, start offset and size of each partition.
    fn ranges(found: Result<Vec<Partition>, DiskBootError>) -> Vec<(u32, u64, u64)> {
        found.unwrap().iter().map(|part| (part.number, part.start, part.bytes)).collect()
    }

    #[test]
    fn a_disk_without_a_table_is_one_file_system() {
        assert_eq!(ranges(found(vec![0; MIB as usize])), [(0, 0, MIB)]);
        assert_eq!(ranges(found(vec![0; 512])), [(0, 0, 512)]);
    }

    #[test]
    fn primary_and_logical_partitions_are_found() {
        let mut disk = vec![0; 16 * MIB as usize];
        put_mbr(&mut disk, 0, &[(0x83, MIB, 2 * MIB), (0x05, 4 * MIB, 8 * MIB)]);
        put_mbr(&mut disk, 4 * MIB, &[(0x83, MIB, MIB), (0x05, 3 * MIB, 3 * MIB)]);
        put_mbr(&mut disk, 7 * MIB, &[(0x82, MIB, MIB)]);
        let expected = [(1, MIB, 2 * MIB), (5, 5 * MIB, MIB), (6, 8 * MIB, MIB)];
        assert_eq!(ranges(found(disk)), expected);
    }

    #[test]
    fn a_gpt_is_found_also_by_its_copy() {
        let mut disk = vec![0; 8 * MIB as usize];
        put_mbr(&mut disk, 0, &[(TYPE_GPT, SECTOR, 8 * MIB - SECTOR)]);
        let parts = [(0, MIB, 4 * MIB), (14, 5 * MIB, MIB)];
        put_gpt(&mut disk, SECTOR, 2 * SECTOR, &parts);
        put_gpt(&mut disk, 8 * MIB - SECTOR, 8 * MIB - 33 * SECTOR, &parts);
        let expected = [(1, MIB, 4 * MIB), (15, 5 * MIB, MIB)];
        assert_eq!(ranges(found(disk.clone())), expected);
        disk[512..1024].fill(0);
        assert_eq!(ranges(found(disk.clone())), expected);
        let end = disk.len();
        disk[end - 512..].fill(0);
        assert!(matches!(found(disk), Err(DiskBootError::Partitions { kind: "GPT", .. })));
    }

    #[test]
    fn a_table_that_counts_larger_sectors_is_named() {
        let mut disk = vec![0; MIB as usize];
        put_mbr(&mut disk, 0, &[(TYPE_GPT, SECTOR, MIB - SECTOR)]);
        put_gpt(&mut disk, LARGE_SECTOR, 2 * LARGE_SECTOR, &[(0, MIB / 2, MIB / 4)]);
        let refused = found(disk).unwrap_err().to_string();
        assert!(refused.contains("sectors of 4096 bytes"), "{refused}");
    }

    #[test]
    fn tables_that_lead_nowhere_are_refused() {
        let mut behind = vec![0; MIB as usize];
        put_mbr(&mut behind, 0, &[(0x83, MIB / 2, MIB)]);
        assert!(matches!(found(behind), Err(DiskBootError::Partitions { kind: "MBR", .. })));
        // An extended boot record that links to itself.
        let mut looping = vec![0; MIB as usize];
        put_mbr(&mut looping, 0, &[(0x05, 4096, 8192)]);
        put_mbr(&mut looping, 4096, &[(0x83, 512, 512), (0x05, 0, 512)]);
        assert!(matches!(found(looping), Err(DiskBootError::Partitions { kind: "MBR", .. })));
        let mut reversed = vec![0; MIB as usize];
        put_mbr(&mut reversed, 0, &[(TYPE_GPT, SECTOR, MIB - SECTOR)]);
        put_gpt(&mut reversed, SECTOR, 2 * SECTOR, &[(0, 64 * SECTOR, 0)]);
        let entry = 2 * SECTOR as usize;
        reversed[entry + 40..entry + 48].copy_from_slice(&1_u64.to_le_bytes());
        assert!(matches!(found(reversed), Err(DiskBootError::Partitions { kind: "GPT", .. })));
        let mut far = vec![0; MIB as usize];
        put_mbr(&mut far, 0, &[(TYPE_GPT, SECTOR, MIB - SECTOR)]);
        put_gpt(&mut far, SECTOR, 2 * SECTOR, &[]);
        far[512 + 72..512 + 80].copy_from_slice(&u64::MAX.to_le_bytes());
        assert!(found(far).is_err());
    }
}
