//! Replays an ext4 (jbd2) journal in memory, as the kernel does at mount time. Nothing is written to the disk.
//!
//! ```text
//!  descriptor: target blocks ─ their new content ─ revoked blocks ─ commit   ◀── one transaction
//! ```
//! The result maps each file system block to the journal block with its latest content. The format is described in the
//! kernel's `Documentation/filesystems/ext4/journal.rst`; all jbd2 checksum versions are supported.
//!
//! Fast commits are ignored. They only extend the last full transaction, which is at most five seconds older. Its files
//! are intact, because their blocks are not reused before the next full commit.

use super::blocks::BlockMap;
use super::geometry::Geometry;
use crate::crc::{CASTAGNOLI, update_msb_first};
use crate::fs::OpenError;
use crate::volumes::VolumeReader;
use std::collections::BTreeMap;

/// Magic number at the start of every journal metadata block.
pub const MAGIC: [u8; 4] = 0xc03b_3998_u32.to_be_bytes();
const HEADER_BYTES: usize = 12;

const DESCRIPTOR: u32 = 1;
const COMMIT: u32 = 2;
const SUPERBLOCK_V1: u32 = 3;
const SUPERBLOCK_V2: u32 = 4;
const REVOKE: u32 = 5;

/// `s_feature_compat` flag: each transaction has a checksum.
const CHECKSUM: u32 = 1;
/// Flags of the journal's `s_feature_incompat` field.
const REVOKES: u32 = 0x1;
const BITS_64: u32 = 0x2;
const ASYNC_COMMIT: u32 = 0x4;
const CSUM_V2: u32 = 0x8;
const CSUM_V3: u32 = 0x10;
const FAST_COMMIT: u32 = 0x20;
const KNOWN: u32 = REVOKES | BITS_64 | ASYNC_COMMIT | CSUM_V2 | CSUM_V3 | FAST_COMMIT;

/// Flags of a descriptor tag: the block's content began with the magic number; no UUID follows; this is the last tag.
const ESCAPED: u32 = 1;
const SAME_UUID: u32 = 2;
const LAST: u32 = 8;
const UUID_BYTES: usize = 16;

/// Default number of fast-commit blocks at the end of the journal.
const FAST_COMMIT_BLOCKS: u64 = 256;

/// The location in the ext4 journal of the latest version of a file system block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournaledBlock {
    /// Number of the physical block in the journal that holds this version's content.
    pub block: u64,
    /// Whether the block's content starts with the journal's magic number, which the journal's copy replaces with
    /// zeros.
    pub is_escaped: bool,
    checksum: Option<DataChecksum>,
}

/// Checksum of a journaled data block, over the sequence number and the content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DataChecksum {
    /// CRC of the journal transaction's sequence number. It is the initial value for the CRC of the block's content.
    start: u32,
    /// Mask of the CRC bits to compare with `expected`; journal checksum version 2 stores only the low 16 bits.
    mask: u32,
    expected: u32,
}

impl JournaledBlock {
    /// Returns whether `content` matches its checksum. The kernel skips blocks that don't.
    pub fn matches_checksum(&self, content: &[u8]) -> bool {
        self.checksum.is_none_or(|sum| CASTAGNOLI.update(sum.start, content) & sum.mask == sum.expected)
    }
}

/// Journaled blocks, keyed by the file system block that they replace.
pub type ReplayedBlocks = BTreeMap<u64, JournaledBlock>;

/// Replays the journal stored in `inode`.
///
/// # Errors
/// The disk can't be read, or the journal is damaged before its first transaction.
pub fn replay(window: &VolumeReader, shape: &Geometry, inode: u32) -> Result<ReplayedBlocks, OpenError> {
    let read = |at, out: &mut [u8]| Ok(window.read(at, out)?);
    let inode = shape.inode(&read, inode)?;
    let map = BlockMap::read(&read, shape, &inode)?;
    let Some(mut log) = Log::open(window, shape, map)? else { return Ok(ReplayedBlocks::new()) };
    let mut all = ReplayedBlocks::new();
    // Replay the transactions in order. The loop terminates, because each one consumes at least one journal block.
    while let Some(transaction) = log.transaction()? {
        all.extend(transaction.written);
        for block in transaction.revoked {
            all.remove(&block);
        }
    }
    Ok(all)
}

#[derive(Default)]
struct Transaction {
    written: Vec<(u64, JournaledBlock)>,
    revoked: Vec<u64>,
}

struct Log<'a> {
    window: &'a VolumeReader,
    shape: &'a Geometry,
    map: BlockMap,
    compatible: u32,
    incompatible: u32,
    /// Checksum seed, derived from the journal's UUID.
    seed: u32,
    /// Block range of the circular log.
    ring: std::ops::Range<u64>,
    next: u64,
    sequence: u32,
    /// Number of blocks that may still be read before the scan has gone once around the circular journal.
    left: u64,
    block: Vec<u8>,
}

impl<'a> Log<'a> {
    /// Reads the journal superblock. Returns `None` if there is nothing to replay.
    fn open(window: &'a VolumeReader, shape: &'a Geometry, map: BlockMap) -> Result<Option<Self>, OpenError> {
        let mut block = vec![0; usize::try_from(shape.block_bytes).expect("at most 64 KiB")];
        read(window, shape, &map, 0, &mut block)?;
        let word = |at: usize| be_word(&block, at);
        let is_new = match (block[..4] == MAGIC, word(4)) {
            (true, SUPERBLOCK_V1) => false,
            (true, SUPERBLOCK_V2) => true,
            _ => return Err(OpenError::other("damaged ext4: its journal has no superblock")),
        };
        let (compatible, incompatible) = if is_new { (word(36), word(40)) } else { (0, 0) };
        if incompatible & !KNOWN != 0 {
            let unknown = incompatible & !KNOWN;
            return Err(OpenError::other(&format!("ext4 whose journal has unknown features {unknown:#x}")));
        }
        if u64::from(word(12)) != shape.block_bytes {
            return Err(OpenError::other("damaged ext4: its journal has a different block size"));
        }
        if incompatible & (CSUM_V2 | CSUM_V3) != 0 {
            let mut superblock = block[..1024].to_vec();
            superblock[252..256].fill(0);
            if CASTAGNOLI.update(!0, &superblock) != word(252) {
                return Err(OpenError::other(
                    "damaged ext4: the superblock of its journal has a wrong checksum",
                ));
            }
        }
        let (mut end, first, start) = (u64::from(word(16)), u64::from(word(20)), u64::from(word(28)));
        if incompatible & FAST_COMMIT != 0 {
            let blocks = Some(u64::from(word(84))).filter(|blocks| *blocks > 0).unwrap_or(FAST_COMMIT_BLOCKS);
            end = end.saturating_sub(blocks);
        }
        if start == 0 {
            return Ok(None);
        }
        if !(first..end).contains(&start) || first == 0 {
            return Err(OpenError::other("damaged ext4: its journal has an invalid start block"));
        }
        let (seed, sequence) = (CASTAGNOLI.update(!0, &block[48..64]), word(24));
        let (ring, left) = (first..end, end - first);
        Ok(Some(Self {
            window,
            shape,
            map,
            compatible,
            incompatible,
            seed,
            ring,
            next: start,
            sequence,
            left,
            block,
        }))
    }

    fn has(&self, feature: u32) -> bool {
        self.incompatible & feature != 0
    }

    fn has_checksums(&self) -> bool {
        self.has(CSUM_V2 | CSUM_V3)
    }

    /// Returns the journal's next complete transaction, or `None` at the first one that is torn, stale or unreadable.
    fn transaction(&mut self) -> Result<Option<Transaction>, OpenError> {
        let mut transaction = Transaction::default();
        let mut sum = !0;
        loop {
            if !self.advance()? || self.block[..4] != MAGIC || be_word(&self.block, 8) != self.sequence {
                return Ok(None);
            }
            match be_word(&self.block, 4) {
                DESCRIPTOR if self.is_tail_valid() => {
                    if self.compatible & CHECKSUM != 0 {
                        sum = update_msb_first(sum, &self.block);
                    }
                    let from = transaction.written.len();
                    if !self.parse_descriptor(&mut transaction.written) {
                        return Ok(None);
                    }
                    if self.compatible & CHECKSUM != 0 {
                        for (_, newest) in &transaction.written[from..] {
                            let at = newest.block.saturating_mul(self.shape.block_bytes);
                            self.window.read(at, &mut self.block)?;
                            sum = update_msb_first(sum, &self.block);
                        }
                    }
                }
                REVOKE if self.is_tail_valid() => {
                    if !self.revoke(&mut transaction.revoked) {
                        return Ok(None);
                    }
                }
                COMMIT if self.is_commit_valid(sum) => {
                    self.sequence = self.sequence.wrapping_add(1);
                    return Ok(Some(transaction));
                }
                _ => return Ok(None),
            }
        }
    }

    /// Advances to the next block of the circular journal and returns its index, or `None` once the whole journal has
    /// been read.
    fn take(&mut self) -> Option<u64> {
        self.left = self.left.checked_sub(1)?;
        let taken = self.next;
        self.next = if taken + 1 == self.ring.end { self.ring.start } else { taken + 1 };
        Some(taken)
    }

    fn advance(&mut self) -> Result<bool, OpenError> {
        let Some(index) = self.take() else { return Ok(false) };
        read(self.window, self.shape, &self.map, index, &mut self.block)?;
        Ok(true)
    }

    /// Verifies the checksum at the end of a descriptor or revoke block.
    fn is_tail_valid(&self) -> bool {
        if !self.has_checksums() {
            return true;
        }
        let (content, tail) = self.block.split_at(self.block.len() - 4);
        let sum = CASTAGNOLI.update(CASTAGNOLI.update(self.seed, content), &[0; 4]);
        sum.to_be_bytes() == *tail
    }

    fn is_commit_valid(&self, sum: u32) -> bool {
        if self.has_checksums() {
            let (before, rest) = self.block.split_at(16);
            let sum = CASTAGNOLI.update(CASTAGNOLI.update(self.seed, before), &[0; 4]);
            return CASTAGNOLI.update(sum, &rest[4..]).to_be_bytes() == rest[..4];
        }
        if self.compatible & CHECKSUM == 0 {
            return true;
        }
        // Checksum type 1 is a four-byte CRC-32. A commit block without a checksum was written before checksums were
        // enabled.
        let (kind, len, expected) = (self.block[12], self.block[13], be_word(&self.block, 16));
        (kind, len, expected) == (0, 0, 0) || (kind, len, expected) == (1, 4, sum)
    }

    /// Parses the tags of a journal descriptor block and skips the data blocks that they describe. Returns false if
    /// those blocks extend past the journal.
    fn parse_descriptor(&mut self, written: &mut Vec<(u64, JournaledBlock)>) -> bool {
        let tag_bytes = match () {
            () if self.has(CSUM_V3) => 16,
            () => 8 + 2 * usize::from(self.has(CSUM_V2)) + 4 * usize::from(self.has(BITS_64)),
        };
        let tail_bytes = if self.has_checksums() { 4 } else { 0 };
        let sequence = CASTAGNOLI.update(self.seed, &self.sequence.to_be_bytes());
        let mut at = HEADER_BYTES;
        while at + tag_bytes + tail_bytes <= self.block.len() {
            let tag = &self.block[at..at + tag_bytes];
            let half = |at: usize| u32::from(u16::from_be_bytes([tag[at], tag[at + 1]]));
            let low = u64::from(be_word(tag, 0));
            let high = |at: usize| if self.has(BITS_64) { u64::from(be_word(tag, at)) << 32 } else { 0 };
            let (target, flags, checksum) = if self.has(CSUM_V3) {
                let checksum = DataChecksum { start: sequence, mask: !0, expected: be_word(tag, 12) };
                (low | high(8), be_word(tag, 4), Some(checksum))
            } else {
                let checksum = DataChecksum { start: sequence, mask: 0xffff, expected: half(4) };
                (low | high(8), half(6), self.has(CSUM_V2).then_some(checksum))
            };
            let Some(block) = self.take().and_then(|index| self.map.physical_block(index)) else {
                return false;
            };
            written.push((target, JournaledBlock { block, is_escaped: flags & ESCAPED != 0, checksum }));
            at += tag_bytes + if flags & SAME_UUID == 0 { UUID_BYTES } else { 0 };
            if flags & LAST != 0 {
                break;
            }
        }
        true
    }

    /// Parses a revoke block, which lists blocks whose earlier journal entries must not be replayed. Returns false if
    /// the list overruns the block.
    fn revoke(&self, revoked: &mut Vec<u64>) -> bool {
        let end = usize::try_from(be_word(&self.block, 12)).unwrap_or(usize::MAX);
        let tail_bytes = if self.has_checksums() { 4 } else { 0 };
        let Some(list) = self.block.get(16..end).filter(|_| end + tail_bytes <= self.block.len()) else {
            return false;
        };
        if self.has(BITS_64) {
            let blocks = list.chunks_exact(8);
            revoked.extend(blocks.map(|block| u64::from_be_bytes(block.try_into().expect("eight bytes"))));
        } else {
            revoked.extend(list.chunks_exact(4).map(|block| u64::from(be_word(block, 0))));
        }
        true
    }
}

fn read(
    window: &VolumeReader,
    shape: &Geometry,
    map: &BlockMap,
    index: u64,
    out: &mut [u8],
) -> Result<(), OpenError> {
    let block =
        map.physical_block(index).ok_or_else(|| OpenError::other("damaged ext4: its journal has a hole"))?;
    Ok(window.read(block.saturating_mul(shape.block_bytes), out)?)
}

fn be_word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}
