//! Parses and validates an ext2, ext3 or ext4 superblock before its values size any allocation, and builds the
//! sanitised superblock for the library. Offsets and names follow the kernel's
//! `Documentation/filesystems/ext4/globals.rst`.

use crate::crc::CASTAGNOLI;
use crate::fs::OpenError;
use crate::numbers::u32_at;

/// Fills a buffer from a byte offset of the volume, before or after the journal's replay.
pub type ReadAt<'a> = &'a dyn Fn(u64, &mut [u8]) -> Result<(), OpenError>;

/// Size of the fields that all inodes have.
pub const INODE_BYTES: usize = 128;

/// Byte offset and size of the superblock.
pub const SUPERBLOCK: u64 = 1024;
pub const SUPERBLOCK_BYTES: usize = 1024;
const MAGIC: u16 = 0xef53;

/// Maximum number of block groups: 16 TiB at the usual 128 MiB per group. The library keeps every group descriptor in
/// memory.
const GROUPS_MAX: u64 = 1 << 17;

/// Flags of the superblock's `s_feature_compat` field.
const HAS_JOURNAL: u32 = 0x4;
const SPARSE_SUPER2: u32 = 0x200;
const FAST_COMMIT: u32 = 0x400;
/// Flags of the superblock's `s_feature_incompat` field.
const COMPRESSION: u32 = 0x1;
const FILETYPE: u32 = 0x2;
const RECOVER: u32 = 0x4;
const JOURNAL_DEVICE: u32 = 0x8;
const META_BG: u32 = 0x10;
const EXTENTS: u32 = 0x40;
const BITS_64: u32 = 0x80;
const MMP: u32 = 0x100;
const FLEX_BG: u32 = 0x200;
const EA_INODE: u32 = 0x400;
const DIRDATA: u32 = 0x1000;
const CSUM_SEED: u32 = 0x2000;
const LARGEDIR: u32 = 0x4000;
const INLINE_DATA: u32 = 0x8000;
const ENCRYPT: u32 = 0x1_0000;
const CASEFOLD: u32 = 0x2_0000;
/// Flags of the superblock's `s_feature_ro_compat` field.
const SPARSE_SUPER: u32 = 0x1;
const METADATA_CSUM: u32 = 0x400;

/// Minimum inode size that holds both halves of the checksum, which the library requires. Smaller inodes have 128
/// bytes; until 2021, mke2fs used them on file systems below 512 MiB, such as a separate `/boot`.
const INODE_WITH_CHECKSUM_BYTES: u16 = 0x84;

/// The ext4 `INCOMPAT` feature flags that the ext4 library supports.
const SUPPORTED: u32 = FILETYPE | EXTENTS | BITS_64 | FLEX_BG | CSUM_SEED | ENCRYPT;
/// ext4 `INCOMPAT` feature flags that are hidden from the ext4 library, because they don't affect reading or are
/// handled by this module.
const HIDDEN: u32 = RECOVER | META_BG | MMP | EA_INODE | LARGEDIR | CASEFOLD;
/// The ext4 incompatible features that this reader rejects, with their names for error messages.
const REFUSED: [(u32, &str); 4] = [
    (COMPRESSION, "compression"),
    (JOURNAL_DEVICE, "journal_dev"),
    (DIRDATA, "dirdata"),
    (INLINE_DATA, "inline_data"),
];

/// The journal recovery that a file system needs after an unclean shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// The file system has no journal, or the journal is clean.
    NotNeeded,
    /// The journal, stored in the inode with the given number, must be replayed.
    Inode(u32),
    /// The journal is on an external device.
    ExternalJournal,
}

/// The geometry of an ext file system, from its superblock.
#[derive(Debug, Clone)]
pub struct Geometry {
    pub block_bytes: u64,
    pub recovery: Recovery,
    pub may_have_fast_commits: bool,
    first_data_block: u64,
    blocks_per_group: u64,
    inodes_per_group: u32,
    inode_bytes: u64,
    descriptor_bytes: u64,
    /// First group descriptor block that uses the `meta_bg` layout, in which each block is stored in the first group
    /// that it describes.
    first_meta_block: u64,
    /// The block groups that start with a backup superblock.
    backups: BackupGroups,
}

#[derive(Debug, Clone, Copy)]
enum BackupGroups {
    Everywhere,
    /// Superblock backups are in block groups 0, 1 and the powers of 3, 5 and 7 (`sparse_super`).
    Sparse,
    /// Block group 0 and the two given groups hold a superblock (`sparse_super2`).
    Two([u32; 2]),
}

impl Geometry {
    /// Parses and validates the superblock of a volume of `bytes` bytes.
    pub fn of(superblock: &[u8; SUPERBLOCK_BYTES], bytes: u64) -> Result<Self, OpenError> {
        let other = |cause: &str| OpenError::other(cause);
        let half = |at: usize| u16::from_le_bytes([superblock[at], superblock[at + 1]]);
        let word = |at: usize| u32::from(half(at)) | u32::from(half(at + 2)) << 16;
        if half(56) != MAGIC {
            return Err(OpenError::WrongType);
        }
        let (compatible, incompatible, read_only) = (word(92), word(96), word(100));
        let feature = REFUSED.iter().find(|(bit, _)| incompatible & bit != 0);
        if let Some((_, name)) = feature {
            return Err(other(&format!(
                "ext4 with the feature `{name}`, which can't be read; copy its files to a file system without it"
            )));
        }
        let unknown = incompatible & !(SUPPORTED | HIDDEN);
        if unknown != 0 {
            return Err(other(&format!("ext4 with unknown features {unknown:#x}")));
        }
        if incompatible & FILETYPE == 0 {
            return Err(other(
                "ext2 or ext3 without the feature `filetype`; add it with `tune2fs -O filetype`",
            ));
        }
        // The high half of the block count is valid only with the `64bit` feature. Otherwise a non-zero value makes the
        // size check fail, as intended.
        let blocks = u64::from(word(4)) | u64::from(word(0x150)) << 32;
        let block_bytes = 1024_u64.checked_shl(word(24)).filter(|bytes| (1024..=65_536).contains(bytes));
        let block_bytes = block_bytes.ok_or_else(|| other("damaged ext4: invalid block size"))?;
        if blocks.checked_mul(block_bytes).is_none_or(|size| size > bytes) {
            return Err(other("damaged ext4: larger than its partition"));
        }
        let blocks_per_group = u64::from(word(32).max(1));
        if blocks / blocks_per_group > GROUPS_MAX {
            return Err(other("damaged ext4: too many block groups"));
        }
        let needs_recovery = compatible & HAS_JOURNAL != 0 && incompatible & RECOVER != 0;
        let recovery = match (needs_recovery, word(224)) {
            (false, _) => Recovery::NotNeeded,
            (true, 0) => Recovery::ExternalJournal,
            (true, inode) => Recovery::Inode(inode),
        };
        let copies = match () {
            () if compatible & SPARSE_SUPER2 != 0 => BackupGroups::Two([word(0x24c), word(0x250)]),
            () if read_only & SPARSE_SUPER != 0 => BackupGroups::Sparse,
            () => BackupGroups::Everywhere,
        };
        let descriptor_bytes = if incompatible & BITS_64 != 0 { u64::from(half(254)) } else { 32 };
        if !(32..=block_bytes).contains(&descriptor_bytes) {
            return Err(other("damaged ext4: invalid group descriptor size"));
        }
        Ok(Self {
            block_bytes,
            recovery,
            may_have_fast_commits: needs_recovery && compatible & FAST_COMMIT != 0,
            first_data_block: u64::from(word(20)),
            blocks_per_group,
            inodes_per_group: word(40).max(1),
            inode_bytes: u64::from(half(88)),
            descriptor_bytes,
            first_meta_block: if incompatible & META_BG != 0 { u64::from(word(260)) } else { u64::MAX },
            backups: copies,
        })
    }

    /// Returns the actual location of a group descriptor block. The library asks for `block`, assuming that all
    /// descriptors follow the superblock.
    pub fn descriptors_at(&self, block: u64) -> u64 {
        let Some(index) =
            block.checked_sub(self.first_descriptors()).filter(|at| *at >= self.first_meta_block)
        else {
            return block;
        };
        let group = index.saturating_mul(self.block_bytes / self.descriptor_bytes);
        let start = group.saturating_mul(self.blocks_per_group).saturating_add(self.first_data_block);
        let has_copy = match self.backups {
            BackupGroups::Everywhere => true,
            BackupGroups::Two(groups) => group == 0 || groups.iter().any(|copy| u64::from(*copy) == group),
            BackupGroups::Sparse => group <= 1 || [3, 5, 7].iter().any(|base| is_power(group, *base)),
        };
        // With 1 KiB blocks and a first data block of 0, the primary superblock is in block 1.
        let is_shifted = group == 0 && self.block_bytes == 1024 && self.first_data_block == 0;
        start.saturating_add(u64::from(has_copy) + u64::from(is_shifted))
    }

    /// Returns the first group descriptor block, which follows the superblock.
    fn first_descriptors(&self) -> u64 {
        if self.block_bytes == 1024 { 2 } else { 1 }
    }

    /// Reads an inode.
    pub fn inode(&self, read: ReadAt, number: u32) -> Result<[u8; INODE_BYTES], OpenError> {
        let index = number.checked_sub(1).ok_or_else(|| OpenError::other("damaged ext4: inode 0"))?;
        let (group, index) = (index / self.inodes_per_group, index % self.inodes_per_group);
        let per_block = self.block_bytes / self.descriptor_bytes;
        let (block, within) = (u64::from(group) / per_block, u64::from(group) % per_block);
        let block = self.descriptors_at(self.first_descriptors() + block);
        let mut descriptor = [0; 64];
        let len = usize::try_from(self.descriptor_bytes).map_or(64, |bytes| bytes.min(64));
        let at = block.saturating_mul(self.block_bytes).saturating_add(within * self.descriptor_bytes);
        read(at, &mut descriptor[..len])?;
        let word = |at: usize| u64::from(u32_at(&descriptor, at));
        let table = word(8) | word(40) << 32;
        let mut inode = [0; INODE_BYTES];
        let at = table.saturating_mul(self.block_bytes);
        read(at.saturating_add(u64::from(index) * self.inode_bytes), &mut inode)?;
        Ok(inode)
    }
}

/// Returns the size of an inode's file.
pub fn file_bytes(inode: &[u8; INODE_BYTES]) -> u64 {
    u64::from(u32_at(inode, 4)) | u64::from(u32_at(inode, 108)) << 32
}

fn is_power(mut number: u64, base: u64) -> bool {
    while number > 1 && number.is_multiple_of(base) {
        number /= base;
    }
    number == 1
}

/// Returns the superblock to present to the library: marked as cleanly unmounted, and without the features that the
/// library would reject needlessly.
pub fn sanitized_superblock(superblock: &[u8; SUPERBLOCK_BYTES]) -> [u8; SUPERBLOCK_BYTES] {
    let mut shown = *superblock;
    let incompatible = u32_at(&shown, 96) & !HIDDEN;
    shown[96..100].copy_from_slice(&incompatible.to_le_bytes());
    let (content, checksum) = shown.split_at_mut(SUPERBLOCK_BYTES - 4);
    let read_only = u32_at(content, 100);
    // Recompute the checksum only if it was valid, so that a corrupt superblock is still rejected.
    if read_only & METADATA_CSUM != 0
        && CASTAGNOLI.update(!0, &superblock[..SUPERBLOCK_BYTES - 4]).to_le_bytes() == *checksum
    {
        if u16::from_le_bytes([content[88], content[89]]) < INODE_WITH_CHECKSUM_BYTES {
            content[100..104].copy_from_slice(&(read_only & !METADATA_CSUM).to_le_bytes());
        }
        checksum.copy_from_slice(&CASTAGNOLI.update(!0, content).to_le_bytes());
    }
    shown
}
