//! The deltas of one map tree: entries that are newer than their leaf page in the log.

use super::page::{BlockAddress, Content, Entry, JournalRecord, LEAF_BLOCKS};
use crate::keys::BlockVersion;
use crate::log::SegmentId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::Sequence;

/// Number of adjacent blocks whose deltas share a sorted vector. A vector for each leaf would double the memory use.
const GROUP_BLOCKS: u64 = 8 * LEAF_BLOCKS;

/// Memory that a delta takes, including unused capacity, and that a group takes besides.
const DELTA_BYTES: usize = 36;
const GROUP_BYTES: usize = 80;

/// Flags of a delta: it is a tombstone; the journal lacks this version; the journal has some version of the block.
const IS_ZERO: u16 = 1 << 15;
const IS_UNLOGGED: u16 = 1 << 14;
const WAS_LOGGED: u16 = 1 << 13;

/// An [`Entry`] and its position, packed.
#[derive(Clone, Copy)]
struct Delta {
    version: BlockVersion,
    checksum: u64,
    segment: u32,
    place: u16,
    /// The block's offset in its group, and the flags.
    tag: u16,
}

const _: () = assert!(size_of::<Delta>() == 32 && GROUP_BLOCKS <= WAS_LOGGED as u64);

impl Delta {
    fn new(block: u64, Entry { version, content }: Entry, flags: u16) -> Self {
        let tag = (block % GROUP_BLOCKS) as u16 | flags;
        let Content::Data { place, checksum } = content else {
            return Self { version, checksum: 0, segment: 0, place: 0, tag: tag | IS_ZERO };
        };
        let segment = u32::try_from(place.segment.0).expect("fewer segments than 2^32");
        Self { version, checksum, segment, place: place.block, tag }
    }

    fn offset(&self) -> u64 {
        u64::from(self.tag) % GROUP_BLOCKS
    }

    fn has(&self, flag: u16) -> bool {
        self.tag & flag != 0
    }

    fn entry(&self) -> Entry {
        let place = BlockAddress { segment: SegmentId(self.segment.into()), block: self.place };
        let content =
            if self.has(IS_ZERO) { Content::Zero } else { Content::Data { place, checksum: self.checksum } };
        Entry { version: self.version, content }
    }
}

/// Returns the part of a group that belongs to the leaf of `block`.
fn leaf_part(group: &[Delta], block: u64) -> Range<usize> {
    let first = block % GROUP_BLOCKS / LEAF_BLOCKS * LEAF_BLOCKS;
    let before = |offset| group.partition_point(|delta| delta.offset() < offset);
    before(first)..before(first + LEAF_BLOCKS)
}

/// The deltas of a tree, and the changes to them that its journal still lacks. Void entries are never deltas.
#[derive(Default)]
pub struct Deltas {
    groups: BTreeMap<u64, Vec<Delta>>,
    len: usize,
    /// The groups that may have unlogged deltas, and the number of those.
    changed: BTreeSet<u64>,
    unlogged: usize,
    /// A block of each leaf whose logged deltas have been removed.
    cleared: Vec<u64>,
}

impl Deltas {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns an estimate of the memory use.
    pub fn bytes(&self) -> usize {
        self.len * DELTA_BYTES + self.groups.len() * GROUP_BYTES
    }

    /// Returns the number of records that the journal lacks.
    pub fn pending(&self) -> usize {
        self.unlogged + self.cleared.len()
    }

    pub fn get(&self, block: u64) -> Option<Entry> {
        let group = self.groups.get(&(block / GROUP_BLOCKS))?;
        Some(group[group.binary_search_by_key(&(block % GROUP_BLOCKS), Delta::offset).ok()?].entry())
    }

    /// Returns the slots and entries of the deltas in the leaf of `block`.
    pub fn of_leaf(&self, block: u64) -> impl ExactSizeIterator<Item = (usize, Entry)> {
        let group = self.groups.get(&(block / GROUP_BLOCKS)).map_or(&[][..], Vec::as_slice);
        group[leaf_part(group, block)]
            .iter()
            .map(|delta| ((delta.offset() % LEAF_BLOCKS) as usize, delta.entry()))
    }

    /// Returns the first of `blocks` that has a delta newer than `after`.
    pub fn first_in(&self, blocks: Range<u64>, after: Sequence) -> Option<u64> {
        let all = self.groups.range(blocks.start / GROUP_BLOCKS..).flat_map(|(index, group)| {
            group.iter().map(move |delta| (index * GROUP_BLOCKS + delta.offset(), delta.version.sequence))
        });
        let mut all = all.take_while(|(block, _)| *block < blocks.end);
        all.find(|(block, sequence)| *block >= blocks.start && *sequence > after).map(|(block, _)| block)
    }

    pub fn set(&mut self, block: u64, entry: Entry) {
        if !self.insert(block, entry, IS_UNLOGGED).is_some_and(|old| old.has(IS_UNLOGGED)) {
            self.unlogged += 1;
            self.changed.insert(block / GROUP_BLOCKS);
        }
    }

    fn insert(&mut self, block: u64, entry: Entry, flags: u16) -> Option<Delta> {
        let group = self.groups.entry(block / GROUP_BLOCKS).or_default();
        match group.binary_search_by_key(&(block % GROUP_BLOCKS), Delta::offset) {
            Ok(at) => {
                let new = Delta::new(block, entry, flags | group[at].tag & WAS_LOGGED);
                Some(std::mem::replace(&mut group[at], new))
            }
            Err(at) => {
                if group.len() == group.capacity() {
                    group.reserve_exact(group.len() / 4 + 1);
                }
                group.insert(at, Delta::new(block, entry, flags));
                self.len += 1;
                None
            }
        }
    }

    /// Removes the deltas in the leaf of `block`, and returns their newest sequence number.
    pub fn clear_leaf(&mut self, block: u64) -> Sequence {
        let (index, mut newest, mut was_logged) = (block / GROUP_BLOCKS, Sequence(0), false);
        let Some(group) = self.groups.get_mut(&index) else { return newest };
        for delta in group.drain(leaf_part(group, block)) {
            self.len -= 1;
            self.unlogged -= usize::from(delta.has(IS_UNLOGGED));
            was_logged |= delta.has(WAS_LOGGED);
            newest = newest.max(delta.version.sequence);
        }
        group.shrink_to_fit();
        if group.is_empty() {
            self.groups.remove(&index);
            self.changed.remove(&index);
        }
        self.cleared.extend(was_logged.then_some(block));
        newest
    }

    /// Takes up to `count` of the records that the journal lacks, in the order in which they must be applied.
    pub fn take_pending(&mut self, count: usize) -> Vec<JournalRecord> {
        let cleared = self.cleared.drain(self.cleared.len().saturating_sub(count)..);
        let mut records: Vec<_> = cleared.map(|block| JournalRecord { block, entry: None }).collect();
        while let Some(&index) = self.changed.first() {
            for delta in self.groups.get_mut(&index).into_iter().flatten().filter(|it| it.has(IS_UNLOGGED)) {
                if records.len() == count {
                    return records;
                }
                delta.tag = delta.tag & !IS_UNLOGGED | WAS_LOGGED;
                self.unlogged -= 1;
                records.push(JournalRecord {
                    block: index * GROUP_BLOCKS + delta.offset(),
                    entry: Some(delta.entry()),
                });
            }
            self.changed.pop_first();
        }
        records
    }

    /// Applies a record that was read from the journal.
    pub fn restore(&mut self, JournalRecord { block, entry }: JournalRecord) {
        match entry {
            Some(entry) => _ = self.insert(block, entry, WAS_LOGGED),
            None => _ = self.clear_leaf(block),
        }
        self.cleared.clear();
    }

    /// Has about `count` deltas from block `from` on logged again. Returns the block at which to continue, if any.
    pub fn log_again(&mut self, from: u64, mut count: usize) -> Option<u64> {
        for (index, group) in self.groups.range_mut(from / GROUP_BLOCKS..) {
            if count == 0 {
                return Some(index * GROUP_BLOCKS);
            }
            count = count.saturating_sub(group.len());
            self.changed.insert(*index);
            for delta in group {
                self.unlogged += usize::from(!delta.has(IS_UNLOGGED));
                delta.tag |= IS_UNLOGGED;
            }
        }
        None
    }
}
