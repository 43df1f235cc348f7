//! Replica inventory: describes a replica to an operator who must choose between replicas. It needs no owner and
//! changes nothing.
//!
//! Replicas are compared by their block versions, since equal versions come from the same write; only maps are read, no
//! data. The versions of adjacent blocks are hashed together, which keeps the reply at 64 KiB per GiB.

use super::catalog::Catalog;
use super::merged::Precision;
use super::read::reader::Reader;
use super::state::Replica;
use super::views::{Changes, EVER};
use crate::map::{Content, ListSlice, MapError, PageReader, TreeId};
use crate::types::{Lineage, Tail, View};
use std::io;
use std::ops::{Range, RangeInclusive};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, VolumeId};

/// Number of adjacent blocks that share one fingerprint.
const PIECE_BLOCKS: u64 = 16;

/// Bytes of a volume that one fingerprint request covers: as much as a host can look up in a second or two.
pub const COMPARED_BYTES: u64 = 1 << 30;

/// Size in bytes of the volume range that is hashed into one fingerprint when replicas are compared.
pub const PIECE_BYTES: u64 = PIECE_BLOCKS * BLOCK_BYTES as u64;

/// Number of blocks looked up per acquisition of the catalog lock, during which the host's guests wait.
const LOOKUP_BLOCKS: usize = 512;

/// Upper bound on the block index of any volume (64 TiB).
const BLOCKS_MAX: u64 = 1 << 34;

/// Whether a replica is complete, partly resynced or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The replica has no gaps: it holds every write up to the last one that it received.
    Whole,
    /// The replica's resync was interrupted, so it holds a mix of current and outdated blocks.
    Partial,
    /// The replica has lost data, because part of the store's log is lost.
    Damaged,
}

/// A store's description of one of its replicas: write position, condition and snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredReplica {
    /// Position of the replica's last write.
    pub last: Tail,
    /// The highest epoch that the replica has promised.
    pub promised: Epoch,
    pub condition: Condition,
    /// Position in the volume's write order up to which this replica has all writes.
    pub whole_to: Tail,
    /// For a partial replica, the number of bytes known to be missing. This is a lower bound, since the store doesn't
    /// know about missed writes until it receives them.
    pub missing_bytes: u64,
    /// The snapshots whose data the replica holds in full.
    pub lineage: Lineage,
    /// Number of block map layers in this replica's chain that belong to other volumes, such as a linked clone's
    /// origin.
    pub depth: u32,
    /// Byte offset of the end of the last written block.
    pub end_bytes: u64,
}

/// A replica's last write position, promised epoch and completeness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// Epoch and sequence number of the replica's last write.
    pub last: Tail,
    /// The highest epoch that the replica has promised.
    pub promised: Epoch,
    pub condition: Condition,
}

impl From<Replica> for ReplicaProgress {
    fn from(replica: Replica) -> Self {
        let condition = match (replica.is_damaged(), replica.is_incomplete()) {
            (true, _) => Condition::Damaged,
            (false, true) => Condition::Partial,
            (false, false) => Condition::Whole,
        };
        Self { last: replica.last_write(), promised: replica.promised(), condition }
    }
}

impl Reader {
    /// Returns the progress of a volume's replica, or `None` if the store has none. Unlike
    /// [`inventory`](Self::inventory), it reads no map.
    #[must_use]
    pub fn progress(&self, id: VolumeId) -> Option<ReplicaProgress> {
        self.look(|catalog| catalog.volumes.get(&id).map(|volume| volume.replica.into()))
    }

    /// Describes a volume's replica, or returns `None` if the store has none or it has received no data yet.
    ///
    /// # Errors
    /// Fails if the replica's map can't be read.
    pub fn inventory(&self, id: VolumeId) -> io::Result<Option<StoredReplica>> {
        let Some(copy) = self.describe(id)? else { return Ok(None) };
        let missing_bytes = match copy.condition {
            Condition::Partial => self.void_blocks(id)? * BLOCK_BYTES as u64,
            Condition::Whole | Condition::Damaged => 0,
        };
        Ok(Some(StoredReplica { missing_bytes, ..copy }))
    }

    /// Describes a volume's replica like `inventory`, but skips the slow count of missing blocks.
    pub(super) fn describe(&self, id: VolumeId) -> io::Result<Option<StoredReplica>> {
        let end = self.end_of(id).map_err(io::Error::other)?;
        Ok(self.look(|catalog| {
            let volume = catalog.volumes.get(&id)?;
            let (replica, top) = (volume.replica, volume.top);
            let ReplicaProgress { last, promised, condition } = replica.into();
            let below = catalog.layers.chain(top).filter(|(_, layer)| layer.volume != id).count();
            let (mut lineage, whole_to) = (catalog.lineage(id), replica.tail());
            if condition != Condition::Whole {
                lineage.snapshots.retain(|snapshot| snapshot.tail.sequence <= whole_to.sequence);
            }
            // Don't report a volume that an owner only attached to: it has a promised epoch, but no data.
            let is_begun = condition != Condition::Whole || last.sequence == Sequence(0);
            if is_begun && end == 0 && lineage.snapshots.is_empty() {
                return None;
            }
            Some(StoredReplica {
                last,
                promised,
                condition,
                whole_to,
                missing_bytes: 0,
                lineage,
                depth: u32::try_from(below).unwrap_or(u32::MAX),
                end_bytes: end * BLOCK_BYTES as u64,
            })
        }))
    }

    /// Counts a replica's voided blocks, i.e. those that were invalidated for a resync and have not been copied again
    /// yet.
    fn void_blocks(&self, id: VolumeId) -> io::Result<u64> {
        let (mut count, mut from) = (0, Some(BlockIndex(0)));
        while let Some(block) = from {
            self.yield_to_waiters();
            let found = self.look_up(|catalog, pages| some_void(catalog, pages, id, block));
            let (voids, next) = found.map_err(io::Error::other)?;
            (count, from) = (count + voids, next);
        }
        Ok(count)
    }

    /// Returns the highest sequence number of any block in the replica. After an interrupted resync, it may exceed that
    /// of the replica's last ordered write.
    ///
    /// # Errors
    /// Fails if the replica's map can't be read.
    pub(super) fn newest_block(&self, id: VolumeId) -> io::Result<Sequence> {
        let (mut low, mut high) = (0, Sequence::MAX.0);
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            let everywhere = BlockIndex(0)..BlockIndex(BLOCKS_MAX);
            let later = self.written(id, Sequence(middle)..=Sequence::MAX, everywhere, 1);
            let is_later = later.map_err(io::Error::other)?.is_some_and(|found| !found.is_empty());
            if is_later { low = middle } else { high = middle - 1 }
        }
        Ok(Sequence(low))
    }

    /// Returns the index of the volume's highest block that was ever written, plus one.
    fn end_of(&self, id: VolumeId) -> Result<u64, MapError> {
        let (mut low, mut high) = (0, BLOCKS_MAX);
        while low < high {
            let middle = u64::midpoint(low, high);
            let behind = self.written(id, EVER, BlockIndex(middle)..BlockIndex(BLOCKS_MAX), 1)?;
            let is_written = behind.is_some_and(|found| !found.is_empty());
            if is_written { low = middle + 1 } else { high = middle }
        }
        Ok(low)
    }

    /// Lists at most `limit` blocks of `range` whose sequence is within `written`, or returns `None` if the volume
    /// doesn't exist.
    fn written(
        &self,
        id: VolumeId,
        written: RangeInclusive<Sequence>,
        range: Range<BlockIndex>,
        limit: usize,
    ) -> Result<Option<Vec<BlockIndex>>, MapError> {
        ListSlice::gather(range, limit, |range, limit| {
            let slice = Changes { view: View::Live, since: None, written: written.clone(), range, limit };
            self.yield_to_waiters();
            self.look_up(|catalog, pages| catalog.changed(pages, id, &slice))
        })
    }

    /// Fingerprints one GiB of a volume starting at `from_byte`: a hash of the block versions for each piece, or 0 for
    /// a piece without data. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the volume doesn't exist or its map can't be read.
    pub fn fingerprints(&self, id: VolumeId, from_byte: u64) -> io::Result<Vec<u32>> {
        let first = from_byte / BLOCK_BYTES as u64;
        let end = BlockIndex(first + COMPARED_BYTES / BLOCK_BYTES as u64);
        let mut pieces = vec![0; usize::try_from(COMPARED_BYTES / PIECE_BYTES).unwrap_or_default()];
        let mut piece = Piece::default();
        let mut from = BlockIndex(first);
        loop {
            let found = self.versions(id, from..end).map_err(io::Error::other)?;
            let (versions, next) = found.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
            for (block, version) in versions {
                let at = (block - first) / PIECE_BLOCKS;
                if at != piece.at {
                    piece.close(&mut pieces);
                    piece = Piece { at, versions: Vec::new() };
                }
                piece.versions.extend(block.to_le_bytes().into_iter().chain(version));
            }
            match next {
                Some(next) => from = next,
                None => break,
            }
        }
        piece.close(&mut pieces);
        Ok(pieces)
    }

    /// Returns the next batch of data blocks in `range` with their versions, and the block at which the following batch
    /// starts. Returns `None` if the volume doesn't exist.
    #[expect(clippy::type_complexity, reason = "it is taken apart at once")]
    fn versions(
        &self,
        id: VolumeId,
        range: Range<BlockIndex>,
    ) -> Result<Option<(Vec<(u64, [u8; 16])>, Option<BlockIndex>)>, MapError> {
        let Some(written) = self.written(id, EVER, range, LOOKUP_BLOCKS)? else { return Ok(None) };
        let seen = self.look_up(|catalog, pages| {
            let Some(top) = catalog.top_of(id, View::Live) else { return Ok(Vec::new()) };
            let see = |block: &BlockIndex| catalog.resolve(pages, id, top, *block, Precision::Exact);
            written.iter().map(see).collect::<Result<Vec<_>, _>>()
        })?;
        let mut versions = Vec::new();
        for (block, seen) in written.iter().zip(seen) {
            // Skip zero blocks, so that written zeros and unwritten blocks compare equal.
            if seen.content.place().is_some() {
                let (epoch, sequence) = (seen.version.epoch.0, seen.version.sequence.0);
                let mut version = [0; 16];
                version[..8].copy_from_slice(&epoch.to_le_bytes());
                version[8..].copy_from_slice(&sequence.to_le_bytes());
                versions.push((block.0, version));
            }
        }
        let last = written.last().filter(|_| written.len() == LOOKUP_BLOCKS);
        Ok(Some((versions, last.map(|last| BlockIndex(last.0 + 1)))))
    }
}

/// Counts a replica's voided blocks in one batch starting at block `from`, and returns the count and the start of the
/// next batch. Lower layers are searched too, because a snapshot taken during a resync can hold voided blocks.
fn some_void(
    catalog: &mut Catalog,
    pages: &dyn PageReader,
    id: VolumeId,
    from: BlockIndex,
) -> Result<(u64, Option<BlockIndex>), MapError> {
    let Some(volume) = catalog.volumes.get(&id) else { return Ok((0, None)) };
    let top = volume.top;
    let own = catalog.layers.chain(top).filter(|(_, layer)| layer.volume == id);
    let mut lists = Vec::new();
    for tree in own.map(|(tree, _)| tree).collect::<Vec<TreeId>>() {
        let range = from..BlockIndex(BLOCKS_MAX);
        lists.push(catalog.maps.voided(pages, tree, range, LOOKUP_BLOCKS)?);
    }
    let ListSlice { blocks, next } = ListSlice::union(lists, LOOKUP_BLOCKS);
    let mut count = 0;
    for block in blocks {
        let seen = catalog.resolve(pages, id, top, block, Precision::Exact)?;
        count += u64::from(seen.content == Content::Void);
    }
    Ok((count, next))
}

/// Accumulates the block versions of one range of a replica, to compute that range's fingerprint.
#[derive(Default)]
struct Piece {
    at: u64,
    versions: Vec<u8>,
}

impl Piece {
    fn close(&self, pieces: &mut [u32]) {
        if self.versions.is_empty() {
            return;
        }
        let hash = blake3::hash(&self.versions);
        let short = hash.as_bytes().first_chunk().copied().map_or(1, u32::from_le_bytes);
        if let Some(piece) = usize::try_from(self.at).ok().and_then(|at| pieces.get_mut(at)) {
            *piece = short.max(1);
        }
    }
}
