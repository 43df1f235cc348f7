//! The on-disk format of a map page.
//!
//! ```text
//!  0  magic u32, level u8, 3 zero bytes     8  tree u64       16  index u64     24  checksum u64 (blake3 of all the rest)
//! 32  newest sequence below, as the page above has it
//!  leaf (level 0), from 256: 128 × 30       epoch u64 │ sequence u64 │ segment u32 │ block u16 │ checksum u64
//!  node (level 1…4), from 256: 256 × 14     newest sequence u64 │ segment u32 │ block u16
//!                   from 3840: 256 × 1      the first byte of the child's checksum
//!  journal (level 0), from 256: 101 × 38    block + 1 u64, or 0 at the end │ an entry as in a leaf
//! ```
//! All fields are little-endian. In a leaf, epoch 0 means that the block was never written. Block number 0xffff means a
//! tombstone in a leaf and no child in a node; 0xfffe means void. An intact but stale version of a page is detected by
//! the sequence number and checksum byte in its parent.

use crate::keys::{BlockVersion, PageKey, TreeId};
use crate::log::{Location, SEGMENT_BYTES, SegmentId};
use types::limits::BLOCK_BYTES;
use types::{Epoch, Sequence};

/// Size of a map page: one block of the log.
pub const PAGE_BYTES: usize = BLOCK_BYTES;

/// Number of volume blocks that one leaf page of a block map covers.
pub const LEAF_BLOCKS: u64 = 128;

/// Number of children of an inner page of the block map tree.
pub const NODE_CHILDREN: u64 = 256;

/// Tree level of a block map's root page; enough to address 2^39 blocks.
pub const ROOT_LEVEL: u8 = 4;

/// Magic number of a map page; the last byte is the format version. In version 2, pages belong to a tree instead of a
/// volume, and blocks can be void.
const MAGIC: u32 = u32::from_le_bytes(*b"pmp\x02");

const CHECKSUM_AT: usize = 24;
const NEWEST_AT: usize = 32;
const BODY_AT: usize = 256;
const TAGS_AT: usize = PAGE_BYTES - NODE_CHILDREN as usize;
const ENTRY_BYTES: usize = 30;
const CHILD_BYTES: usize = 14;
const RECORD_BYTES: usize = 8 + ENTRY_BYTES;
const NO_PLACE: u16 = 0xffff;
const VOID: u16 = 0xfffe;

const _: () = assert!(BODY_AT + LEAF_BLOCKS as usize * ENTRY_BYTES <= PAGE_BYTES);
const _: () = assert!(BODY_AT + NODE_CHILDREN as usize * CHILD_BYTES <= TAGS_AT);
const _: () = assert!(SEGMENT_BYTES / (BLOCK_BYTES as u64) < VOID as u64);

/// Number of records in a journal page.
pub const JOURNAL_RECORDS: usize = (PAGE_BYTES - BODY_AT) / RECORD_BYTES;

/// The address of a 4 KiB block in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockAddress {
    pub segment: SegmentId,
    /// Index of the 4 KiB block within its log segment.
    pub block: u16,
}

impl BlockAddress {
    /// Converts the block address to a segment and a byte offset within it.
    #[must_use]
    pub fn location(self) -> Location {
        Location { segment: self.segment, offset: u32::from(self.block) * BLOCK_BYTES as u32 }
    }
}

impl From<Location> for BlockAddress {
    fn from(location: Location) -> Self {
        let block = location.offset / BLOCK_BYTES as u32;
        Self { segment: location.segment, block: u16::try_from(block).expect("a segment has 16384 blocks") }
    }
}

/// The content of a mapped block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// The block's data is in the log at `place`, and has this checksum.
    Data { place: BlockAddress, checksum: u64 },
    /// A tombstone: the block reads as zeros.
    Zero,
    /// The block's content was invalidated and must be copied from another replica.
    Void,
}

impl Content {
    /// Returns the address of the block's data, if it has any.
    #[must_use]
    pub fn place(self) -> Option<BlockAddress> {
        match self {
            Self::Data { place, .. } => Some(place),
            Self::Zero | Self::Void => None,
        }
    }
}

/// The map entry of a block that has been written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub version: BlockVersion,
    pub content: Content,
}

/// A change to the deltas of a tree.
#[derive(Debug, Clone, Copy)]
pub struct JournalRecord {
    pub block: u64,
    /// The block's new delta; `None` removes all deltas of the block's leaf.
    pub entry: Option<Entry>,
}

impl PageKey {
    /// Returns the key of the block map's leaf page that holds the entry for `block`.
    #[must_use]
    pub fn leaf_of(tree: TreeId, block: u64) -> Self {
        Self { tree, level: 0, index: block / LEAF_BLOCKS }
    }

    /// Returns the key of a tree's root page.
    #[must_use]
    pub fn root(tree: TreeId) -> Self {
        Self { tree, level: ROOT_LEVEL, index: 0 }
    }

    /// Returns the parent's key and this page's slot in it, or `None` for a root.
    #[must_use]
    pub fn parent(self) -> Option<(Self, usize)> {
        let slot = usize::try_from(self.index % NODE_CHILDREN).expect("less than 256");
        let above = Self { level: self.level + 1, index: self.index / NODE_CHILDREN, ..self };
        (self.level < ROOT_LEVEL).then_some((above, slot))
    }

    /// Returns the key of this map page's child page in `slot`.
    #[must_use]
    pub fn child(self, slot: usize) -> Self {
        Self { level: self.level - 1, index: self.index * NODE_CHILDREN + slot as u64, ..self }
    }

    /// Returns the index of the first volume block that this map page covers.
    #[must_use]
    pub fn first_block(self) -> u64 {
        self.index * self.blocks()
    }

    /// Returns the number of volume blocks that this block map page covers.
    #[must_use]
    pub fn blocks(self) -> u64 {
        LEAF_BLOCKS * NODE_CHILDREN.pow(u32::from(self.level))
    }
}

/// An inner node's reference to a child page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Child {
    /// Log address at which the child page was last written; `None` if it exists only in memory or not at all.
    pub place: Option<BlockAddress>,
    /// The highest write sequence number of any block in the child's subtree; 0 if the subtree is empty.
    pub newest: Sequence,
}

/// The reason why bytes are not the expected map page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PageError {
    /// The map page's magic number or checksum is wrong.
    #[error("the page does not match its checksum")]
    Damaged,
    /// The map page's checksum is valid, but it is not the expected page or is a stale version.
    #[error("another page is in its place")]
    OutOfPlace,
}

/// Writes the header and checksum into the bytes of a map page, and returns the checksum. `newest` is the sequence
/// number that the parent page records for it.
pub fn seal(bytes: &mut [u8; PAGE_BYTES], key: PageKey, newest: Sequence) -> u64 {
    let mut put = |at: usize, number: u64| bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
    put(0, u64::from(MAGIC) | u64::from(key.level) << 32);
    put(8, key.tree.0);
    put(16, key.index);
    put(NEWEST_AT, newest.0);
    let checksum = checksum(bytes);
    bytes[CHECKSUM_AT..CHECKSUM_AT + 8].copy_from_slice(&checksum.to_le_bytes());
    checksum
}

/// Computes a page's checksum over all bytes except the checksum field.
fn checksum(bytes: &[u8; PAGE_BYTES]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&bytes[..CHECKSUM_AT]).update(&bytes[CHECKSUM_AT + 8..]);
    let mut short = [0; 8];
    short.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(short)
}

/// A map page, kept in its encoded form so that it has the same size in memory as on disk.
#[derive(Clone)]
pub struct Page {
    bytes: Box<[u8; PAGE_BYTES]>,
}

impl Page {
    /// Creates an empty block map page for the given tree level.
    #[must_use]
    pub fn empty(level: u8) -> Self {
        let mut page = Self { bytes: Box::new([0; PAGE_BYTES]) };
        if level > 0 {
            (0..NODE_CHILDREN as usize).for_each(|slot| page.set_child(slot, Child::default()));
        }
        page
    }

    /// Validates bytes read from the log as the page `key`.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or belong to another page.
    pub fn decode(key: PageKey, bytes: Box<[u8; PAGE_BYTES]>) -> Result<Self, PageError> {
        let page = Self { bytes };
        if page.u64(CHECKSUM_AT) != checksum(&page.bytes) || page.u32(0) != MAGIC {
            return Err(PageError::Damaged);
        }
        let found = (page.bytes[4], page.u64(8), page.u64(16));
        if found == (key.level, key.tree.0, key.index) { Ok(page) } else { Err(PageError::OutOfPlace) }
    }

    /// Returns the map page's bytes. Its header may be outdated, because only the copy made for writeback is
    /// [sealed](seal).
    #[must_use]
    pub fn bytes(&self) -> &[u8; PAGE_BYTES] {
        &self.bytes
    }

    /// Returns the checksum stored in the map page, as of the time the page was read from disk.
    #[must_use]
    pub fn seal(&self) -> u64 {
        self.u64(CHECKSUM_AT)
    }

    /// Returns the newest sequence number in this map page, as its header recorded it when the page was read from disk.
    #[must_use]
    pub fn newest(&self) -> Sequence {
        Sequence(self.u64(NEWEST_AT))
    }

    /// Returns whether the map page `child` is the version that this parent page refers to, by comparing the sequence
    /// number and checksum byte recorded in `slot`.
    #[must_use]
    pub fn has_child(&self, slot: usize, child: &Self) -> bool {
        self.child(slot).newest == child.newest() && self.bytes[TAGS_AT + slot] == child.bytes[CHECKSUM_AT]
    }

    /// Records where a child page was written, and the low byte of its checksum `seal`.
    pub fn put_child(&mut self, slot: usize, place: BlockAddress, seal: u64) {
        let child = self.child(slot);
        self.set_child(slot, Child { place: Some(place), ..child });
        self.bytes[TAGS_AT + slot] = seal.to_le_bytes()[0];
    }

    /// Returns the entry in a slot of a leaf, or `None` if the block was never written.
    #[must_use]
    pub fn entry(&self, slot: usize) -> Option<Entry> {
        self.entry_at(BODY_AT + slot * ENTRY_BYTES)
    }

    pub(super) fn journal_records(&self) -> impl Iterator<Item = JournalRecord> {
        let record =
            |at| Some(JournalRecord { block: self.u64(at).checked_sub(1)?, entry: self.entry_at(at + 8) });
        (BODY_AT..).step_by(RECORD_BYTES).take(JOURNAL_RECORDS).map_while(record)
    }

    /// Fills an empty page with up to [`JOURNAL_RECORDS`] records.
    pub(super) fn set_journal_records(&mut self, records: &[JournalRecord]) {
        for (at, record) in (BODY_AT..).step_by(RECORD_BYTES).zip(records) {
            self.put(at, &(record.block + 1).to_le_bytes());
            self.set_entry_at(at + 8, record.entry);
        }
    }

    fn entry_at(&self, at: usize) -> Option<Entry> {
        let epoch = self.u64(at);
        if epoch == 0 {
            return None;
        }
        let version = BlockVersion { epoch: Epoch(epoch), sequence: Sequence(self.u64(at + 8)) };
        let content = match self.place(at + 16) {
            Some(place) => Content::Data { place, checksum: self.u64(at + 22) },
            None if self.u16(at + 20) == VOID => Content::Void,
            None => Content::Zero,
        };
        Some(Entry { version, content })
    }

    /// Sets or clears the entry in a slot of a leaf.
    ///
    /// # Panics
    /// Panics if the entry has epoch 0, which no owner ever has.
    pub fn set_entry(&mut self, slot: usize, entry: Option<Entry>) {
        self.set_entry_at(BODY_AT + slot * ENTRY_BYTES, entry);
    }

    fn set_entry_at(&mut self, at: usize, entry: Option<Entry>) {
        let Some(entry) = entry else {
            self.bytes[at..at + ENTRY_BYTES].fill(0);
            return;
        };
        assert!(entry.version.epoch.0 > 0, "the first epoch is 1");
        self.put(at, &entry.version.epoch.0.to_le_bytes());
        self.put(at + 8, &entry.version.sequence.0.to_le_bytes());
        self.put_place(at + 16, entry.content.place());
        let checksum = match entry.content {
            Content::Data { checksum, .. } => checksum,
            Content::Zero => 0,
            Content::Void => {
                self.put(at + 20, &VOID.to_le_bytes());
                0
            }
        };
        self.put(at + 22, &checksum.to_le_bytes());
    }

    /// Returns the child reference in a slot of an inner node.
    #[must_use]
    pub fn child(&self, slot: usize) -> Child {
        let at = BODY_AT + slot * CHILD_BYTES;
        Child { place: self.place(at + 8), newest: Sequence(self.u64(at)) }
    }

    /// Sets the child reference in a slot of an inner node.
    pub fn set_child(&mut self, slot: usize, child: Child) {
        let at = BODY_AT + slot * CHILD_BYTES;
        self.put(at, &child.newest.0.to_le_bytes());
        self.put_place(at + 8, child.place);
    }

    fn place(&self, at: usize) -> Option<BlockAddress> {
        let block = self.u16(at + 4);
        (block < VOID).then(|| BlockAddress { segment: SegmentId(u64::from(self.u32(at))), block })
    }

    fn put_place(&mut self, at: usize, place: Option<BlockAddress>) {
        let segment =
            place.map_or(0, |place| u32::try_from(place.segment.0).expect("fewer segments than 2^32"));
        self.put(at, &segment.to_le_bytes());
        self.put(at + 4, &place.map_or(NO_PLACE, |place| place.block).to_le_bytes());
    }

    fn u16(&self, at: usize) -> u16 {
        u16::from_le_bytes([self.bytes[at], self.bytes[at + 1]])
    }

    fn u64(&self, at: usize) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.bytes[at..at + 8]);
        u64::from_le_bytes(bytes)
    }

    fn u32(&self, at: usize) -> u32 {
        let mut bytes = [0; 4];
        bytes.copy_from_slice(&self.bytes[at..at + 4]);
        u32::from_le_bytes(bytes)
    }

    fn put(&mut self, at: usize, bytes: &[u8]) {
        self.bytes[at..at + bytes.len()].copy_from_slice(bytes);
    }
}
