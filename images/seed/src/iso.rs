//! Minimal ISO 9660 writer (ECMA-119) for the seed's files, with their real names in Rock Ridge fields (SUSP 1.12, RRIP
//! 1.09).
//!
//! ```text
//!  sector 16 volume descriptor · 17 terminator · 18, 19 path tables · 20 root directory ─ ─ ─ 640 files, sector-aligned ─ ─ ─ end
//! ```
//! The space before and after the files is left empty. File system probes such as `blkid`, which runs at every boot,
//! read the start and end of a disk and some well-known offsets, and so never touch the files.
//!
//! Windows ignores Rock Ridge. Its disks also have a Joliet descriptor, after the first one, and a second set of path
//! tables and root directory.
//!
//! Out of scope: subdirectories.

use crate::image::{Extent, Image};

/// Size of an ISO 9660 logical sector and logical block, in bytes.
const SECTOR: usize = 2048;

/// Sector of the primary volume descriptor.
const DESCRIPTOR_AT: u32 = 16;

/// Sectors of a directory tree: two path tables and the root directory.
const TREE_SECTORS: u32 = 3;

/// The way in which a directory tree names its files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Naming {
    RockRidge,
    Joliet,
}

/// Sector of the first file, at 1.25 MiB: between the offsets of 1 and 2 MiB that are probed for VMFS and LUKS
/// signatures.
const FILES_AT: u32 = 640;

/// Size of the empty space at the end of the seed disk. It keeps file data out of the last 512 KiB, which guests probe
/// for ZFS and RAID signatures.
const END_BYTES: u64 = 512 << 10;

/// Granularity of the seed disk's size, which matches the alignment of the ZFS and RAID signatures.
const SIZE_STEP_BYTES: u64 = 256 << 10;

/// Fixed timestamp of all records, which keeps the image reproducible: 1980-01-01 00:00:00 UTC, with the year counted
/// from 1900.
const RECORDED: [u8; 7] = [80, 1, 1, 0, 0, 0, 0];

const DIRECTORY_FLAG: u8 = 1 << 1;

/// Directory and file modes. Only root has access, because user data often contains passwords.
const DIRECTORY_MODE: u32 = 0o040_500;
const FILE_MODE: u32 = 0o100_400;

/// ISO 9660 identifiers of the `.` and `..` directory entries.
const SELF: &[u8] = &[0];
const PARENT: &[u8] = &[1];

/// A file in the image's root directory.
pub struct File<'a> {
    /// File name as the guest sees it (Rock Ridge).
    pub name: &'static str,
    /// File name in the ISO 9660 character set. The image's files must be sorted by this name.
    pub identifier: &'static str,
    pub content: &'a [u8],
}

/// Start sector and length of a file or directory in the image.
#[derive(Clone, Copy)]
struct SectorExtent {
    sector: u32,
    bytes: u32,
}

impl SectorExtent {
    fn end(self) -> u32 {
        self.sector + self.bytes.div_ceil(SECTOR as u32)
    }
}

/// Builds an ISO 9660 image that contains `files`. The image's `settings_offset` points to the first file.
pub fn write(label: &str, files: &[File<'_>], namings: &[Naming]) -> Image {
    let mut next = FILES_AT;
    let mut content = Vec::new();
    let mut place = |file: &File<'_>| {
        let bytes = u32::try_from(file.content.len()).expect("limits keep files small");
        let place = SectorExtent { sector: next, bytes };
        next = place.end();
        content.extend_from_slice(file.content);
        content.resize(content.len().next_multiple_of(SECTOR), 0);
        place
    };
    let places: Vec<SectorExtent> = files.iter().map(&mut place).collect();
    let bytes = offset(next).next_multiple_of(SIZE_STEP_BYTES) + END_BYTES;
    let sectors = u32::try_from(bytes / SECTOR as u64).expect("limits keep files small");

    let (mut descriptors, mut trees) = (Vec::new(), Vec::new());
    let terminator_at = DESCRIPTOR_AT + namings.len() as u32;
    for (naming, number) in namings.iter().zip(1..) {
        let root = SectorExtent { sector: terminator_at + number * TREE_SECTORS, bytes: SECTOR as u32 };
        descriptors.push(descriptor(*naming, label, sectors, root));
        trees.push(path_table(root.sector.to_le_bytes(), 1_u16.to_le_bytes()));
        trees.push(path_table(root.sector.to_be_bytes(), 1_u16.to_be_bytes()));
        trees.push(match naming {
            Naming::RockRidge => root_directory(root, files, &places),
            Naming::Joliet => joliet_directory(root, files, &places),
        });
    }
    let head = descriptors.into_iter().chain([terminator()]).chain(trees).flat_map(sector).collect();
    let extents = vec![
        Extent { offset: offset(DESCRIPTOR_AT), data: head },
        Extent { offset: offset(FILES_AT), data: content },
    ];
    Image { bytes, extents, settings_offset: offset(FILES_AT) }
}

fn offset(sector: u32) -> u64 {
    u64::from(sector) * SECTOR as u64
}

/// Pads `bytes` with zeros to one sector.
fn sector(mut bytes: Vec<u8>) -> Vec<u8> {
    assert!(bytes.len() <= SECTOR, "a few files take less than a sector");
    bytes.resize(SECTOR, 0);
    bytes
}

/// Encodes a 32-bit number in both byte orders (7.3.3).
fn both(number: u32) -> [u8; 8] {
    let (little, big) = (number.to_le_bytes(), number.to_be_bytes());
    std::array::from_fn(|index| if index < 4 { little[index] } else { big[index - 4] })
}

/// Encodes a 16-bit number in both byte orders (7.2.3).
fn both_short(number: u16) -> [u8; 4] {
    let ([a, b], [c, d]) = (number.to_le_bytes(), number.to_be_bytes());
    [a, b, c, d]
}

/// Truncates or space-pads `text` to `length` bytes.
fn padded(naming: Naming, text: &str, length: usize) -> Vec<u8> {
    let text = format!("{text:length$}");
    let mut bytes = if naming == Naming::Joliet { ucs2(&text) } else { text.into_bytes() };
    bytes.truncate(length);
    bytes
}

fn ucs2(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// Builds the ISO 9660 primary volume descriptor (ECMA-119, 8.4), or the supplementary one for Joliet (8.5).
fn descriptor(naming: Naming, label: &str, sectors: u32, root: SectorExtent) -> Vec<u8> {
    /// Size of the path table, which contains only the root directory.
    const PATH_TABLE_BYTES: u32 = 10;
    /// Encoding of an unspecified date (ECMA-119, 8.4.26.1).
    const NO_DATE: [u8; 17] = *b"0000000000000000\0";
    let (kind, character_set) = if naming == Naming::Joliet { (2, *b"%/E") } else { (1, [0; 3]) };
    let mut bytes = [&[kind], &b"CD001\x01\0"[..]].concat();
    bytes.extend(padded(naming, "", 32));
    bytes.extend(padded(naming, label, 32));
    bytes.extend([0; 8]);
    bytes.extend(both(sectors));
    bytes.extend(character_set);
    bytes.extend([0; 29]);
    // ISO 9660 descriptor fields: volume set size, volume sequence number and logical block size.
    bytes.extend([both_short(1), both_short(1), both_short(SECTOR as u16)].concat());
    bytes.extend(both(PATH_TABLE_BYTES));
    bytes.extend([(root.sector - 2).to_le_bytes(), [0; 4]].concat());
    bytes.extend([(root.sector - 1).to_be_bytes(), [0; 4]].concat());
    bytes.extend(record(SELF, DIRECTORY_FLAG, root, &[]));
    // Leave these identifiers blank: volume set, publisher, preparer, application, and the copyright, abstract and
    // bibliographic files.
    bytes.extend([4 * 128, 37, 37, 37].map(|length| padded(naming, "", length)).concat());
    bytes.extend([NO_DATE; 4].concat());
    // The ISO 9660 descriptor's file structure version, which is always 1.
    bytes.push(1);
    bytes
}

/// Builds the volume descriptor set terminator (8.3).
fn terminator() -> Vec<u8> {
    b"\xffCD001\x01".to_vec()
}

/// Builds a path table with only the root directory, which is its own parent (9.4).
fn path_table(extent: [u8; 4], parent: [u8; 2]) -> Vec<u8> {
    [&[1, 0], extent.as_slice(), &parent, SELF, &[0]].concat()
}

fn joliet_directory(root: SectorExtent, files: &[File<'_>], places: &[SectorExtent]) -> Vec<u8> {
    let files = files.iter().zip(places).map(|(file, place)| record(&ucs2(file.name), 0, *place, &[]));
    [SELF, PARENT]
        .map(|name| record(name, DIRECTORY_FLAG, root, &[]))
        .into_iter()
        .chain(files)
        .flatten()
        .collect()
}

fn root_directory(root: SectorExtent, files: &[File<'_>], places: &[SectorExtent]) -> Vec<u8> {
    let of_root = [sharing_protocol(), attributes(DIRECTORY_MODE, 2), extension()].concat();
    let mut bytes = record(SELF, DIRECTORY_FLAG, root, &of_root);
    bytes.extend(record(PARENT, DIRECTORY_FLAG, root, &attributes(DIRECTORY_MODE, 2)));
    for (file, place) in files.iter().zip(places) {
        let system_use = [attributes(FILE_MODE, 1), name(file.name)].concat();
        bytes.extend(record(file.identifier.as_bytes(), 0, *place, &system_use));
    }
    bytes
}

/// Builds an ISO 9660 directory record (ECMA-119, 9.1).
fn record(identifier: &[u8], flags: u8, place: SectorExtent, system_use: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0, 0];
    bytes.extend(both(place.sector));
    bytes.extend(both(place.bytes));
    bytes.extend(RECORDED);
    // Append the file flags, two zero bytes that disable ISO 9660 interleaving, and volume sequence number 1.
    bytes.extend([flags, 0, 0]);
    bytes.extend(both_short(1));
    bytes.push(u8::try_from(identifier.len()).expect("identifiers are short"));
    bytes.extend(identifier);
    // Pad so that the system use area and the next record both start at an even offset.
    for part in [&[], system_use] {
        bytes.extend(part);
        bytes.resize(bytes.len().next_multiple_of(2), 0);
    }
    bytes[0] = u8::try_from(bytes.len()).expect("names are short");
    bytes
}

/// Builds a system use entry (SUSP, 4).
fn entry(signature: [u8; 2], content: &[u8]) -> Vec<u8> {
    let length = u8::try_from(content.len() + 4).expect("names are short");
    [&signature, [length, 1].as_slice(), content].concat()
}

/// Builds the `SP` entry, which announces that SUSP is in use (SUSP, 5.3).
fn sharing_protocol() -> Vec<u8> {
    entry(*b"SP", &[0xbe, 0xef, 0])
}

/// Builds the `ER` entry, which identifies the Rock Ridge extension, without a description (SUSP, 5.5; RRIP, 4.3).
fn extension() -> Vec<u8> {
    const IDENTIFIER: &[u8] = b"RRIP_1991A";
    entry(*b"ER", &[&[IDENTIFIER.len() as u8, 0, 0, 1], IDENTIFIER].concat())
}

/// Builds the `PX` entry with the file mode and link count; the owner is root (RRIP, 4.1.1).
fn attributes(mode: u32, links: u32) -> Vec<u8> {
    entry(*b"PX", &[both(mode), both(links), both(0), both(0)].concat())
}

/// Builds the `NM` entry with the full file name (RRIP, 4.1.4).
fn name(name: &str) -> Vec<u8> {
    entry(*b"NM", &[&[0], name.as_bytes()].concat())
}
