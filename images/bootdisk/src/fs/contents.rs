//! Identifies the content of a volume without a readable file system, by the magic numbers that `blkid` uses. The
//! result is used in messages and advice.

use crate::DiskBootError;
use crate::volumes::VolumeReader;

/// The detected content type of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    /// A volume encrypted with LUKS or BitLocker.
    Encrypted(&'static str),
    Fat,
    /// An unsupported file system, or swap space.
    Known(&'static str),
    /// The partition or logical volume appears empty: it starts with only zeros.
    Empty,
    Unknown,
}

impl Contents {
    /// Returns the name of the content type for messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Encrypted(name) | Self::Known(name) => name,
            Self::Fat => "FAT",
            Self::Empty => "empty",
            Self::Unknown => "unknown content",
        }
    }
}

/// Known signatures: byte offset, magic number and content type.
const MAGICS: [(u64, &[u8], Contents); 15] = [
    (0, b"LUKS\xba\xbe", Contents::Encrypted("LUKS")),
    (3, b"-FVE-FS-", Contents::Encrypted("BitLocker")),
    (3, b"NTFS    ", Contents::Known("NTFS")),
    (3, b"EXFAT   ", Contents::Known("exFAT")),
    (54, b"FAT1", Contents::Fat),
    (82, b"FAT32", Contents::Fat),
    (0, b"hsqs", Contents::Known("SquashFS")),
    (1024, b"\xe2\xe1\xf5\xe0", Contents::Known("EROFS")),
    (1024, b"\x10\x20\xf5\xf2", Contents::Known("F2FS")),
    (4086, b"SWAPSPACE2", Contents::Known("swap")),
    (4120, b"\xc6\x85\x73\xf6\x4e\x1a\x45\xca", Contents::Known("bcachefs")),
    (32_769, b"CD001", Contents::Known("ISO 9660")),
    (66_908, b"\x19\x01\x54\x19", Contents::Known("UFS")),
    (9564, b"\x19\x01\x54\x19", Contents::Known("UFS")),
    (65_600, b"_BHRfS_M", Contents::Known("btrfs")),
];

/// Magic number of a ZFS uberblock. The newest uberblock is in one of 128 slots of the first label.
const ZFS_MAGIC: u64 = 0x00ba_b10c;
const ZFS_BLOCKS: std::ops::Range<u64> = 128 << 10..256 << 10;

/// Number of leading bytes that must be zero for a volume to count as empty.
const HEAD_BYTES: usize = 64 << 10;

/// Detects the content type of a volume.
///
/// # Errors
/// The disk can't be read.
pub fn of(window: &VolumeReader) -> Result<Contents, DiskBootError> {
    for (place, magic, contents) in MAGICS {
        let found = window.peek::<16>(place)?;
        if found.is_some_and(|found| found.starts_with(magic)) {
            return Ok(contents);
        }
    }
    for place in ZFS_BLOCKS.step_by(1024) {
        if window.peek(place)?.is_some_and(|found| u64::from_le_bytes(found) == ZFS_MAGIC) {
            return Ok(Contents::Known("ZFS"));
        }
    }
    let mut head =
        vec![0; usize::try_from(window.volume.bytes).map_or(HEAD_BYTES, |size| size.min(HEAD_BYTES))];
    window.read(0, &mut head)?;
    Ok(if head.iter().all(|byte| *byte == 0) { Contents::Empty } else { Contents::Unknown })
}
