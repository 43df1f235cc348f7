//! The on-disk format of a log batch and its records.

use super::SegmentId;
use crate::keys::{BlockVersion, PageKey, TreeId};
use crate::types::VolumeOp;
use serde::{Deserialize, Serialize};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

/// Magic number of a batch; the last byte is the format version. Version 2 added map pages and snapshots.
const MAGIC: &[u8; 8] = b"poolseg\x02";

/// Size of the header prefix: the magic number, the length of the encoded header, and its hash.
const PREFIX_BYTES: usize = 8 + 4 + 32;

/// Maximum number of data blocks in a batch. Bounds the size of a torn write and the latency of one commit.
pub const BATCH_BLOCKS_MAX: usize = 1024;

/// Maximum number of records in a batch.
pub const BATCH_RECORDS_MAX: usize = 1024;

/// Maximum size of a batch header: 96 bytes per record, plus 32 per block for its checksum and, for a map page, its
/// key.
pub const HEADER_BYTES_MAX: usize = 160 << 10;

const _: () = assert!(BATCH_RECORDS_MAX * 96 + BATCH_BLOCKS_MAX * 32 + 4096 <= HEADER_BYTES_MAX);

/// The operation that a log record describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordKind {
    /// A write of blocks whose content follows in the batch, with one checksum per block.
    Write { checksums: Vec<u64> },
    /// Sets blocks to zero by recording a tombstone.
    Zero,
    /// Invalidates all writes after the record's sequence, of any epoch: a divergent tail or an unfinished resync. The
    /// replica is incomplete until `Complete`.
    Truncate,
    /// Ends a resync: marks the replica as holding every write up to this log record's sequence number.
    Complete,
    /// Deletes the volume's replica on this host.
    Delete,
    /// A block that a resync copied from another replica, with the version it has there. It is not part of the ordered
    /// write stream. `checksums` has one element.
    Copy { checksums: Vec<u64> },
    /// A block copied from another replica, as with `Copy`, whose content is all zeros.
    CopyZero,
    /// New copies of existing blocks, written by garbage collection or by a repair.
    Moved { checksums: Vec<u64> },
    /// Block map pages and their keys. Log replay skips these records, because map pages are found through a
    /// checkpoint.
    Pages { keys: Vec<PageKey>, checksums: Vec<u64> },
    /// A volume operation that is ordered with the writes but carries no data.
    Op(VolumeOp),
    /// Rolls the replica back to snapshot `parent` (to empty if `None`) and starts a new layer on top of it. `begun` is
    /// the sequence number of the snapshot or revert that started this layer on the other replicas. The replica is
    /// incomplete until a `Complete` record follows.
    Rebase { parent: Option<SnapshotId>, begun: Sequence },
    /// Turns the replica's current content into a snapshot during a resync. The content includes all writes up to the
    /// record's sequence number. The replica stays incomplete until a `Complete` record.
    Freeze { snapshot: SnapshotId },
    /// Removes a snapshot from the replica during a resync.
    Forget { snapshot: SnapshotId },
    /// Like `Copy`, for blocks that no replica could read. They are stored with placeholder data that fails the
    /// checksum, so reads fail until the blocks are repaired or overwritten. Since feature level 6.
    CopyDamaged { checksums: Vec<u64> },
    /// Like `Moved`, but relocates the filler that `CopyDamaged` stored for unreadable blocks. Since feature level 6.
    MovedDamaged { checksums: Vec<u64> },
    /// Bases a clone's empty replica on a related volume: on `snapshot`, or on its live content if that is `None`. The
    /// record's position is that of the base. With live content, the related volume's further writes go to the layer
    /// that the record names. Since feature level 6.
    Share { relative: VolumeId, snapshot: Option<SnapshotId> },
    /// A resync has copied the blocks before the record's first, as of the record's position. Since feature level 7.
    Bookmark,
    /// Like `Truncate`, but keeps the resync's progress up to the record's position. Since feature level 7.
    Resume,
}

impl RecordKind {
    /// Whether the record stands for damaged blocks. Its data is then filler that deliberately fails the checksums.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        matches!(self, Self::CopyDamaged { .. } | Self::MovedDamaged { .. })
    }

    /// Returns the kind of log record that rewrites the `blocks` range of this record's blocks at a new address.
    #[must_use]
    pub fn moved(&self, blocks: std::ops::Range<usize>) -> Self {
        let checksums = self.checksums()[blocks].to_vec();
        if self.is_damaged() { Self::MovedDamaged { checksums } } else { Self::Moved { checksums } }
    }

    /// Returns whether the log record is a step of a resync, and so depends on all earlier steps of that resync.
    #[must_use]
    pub fn is_of_resync(&self) -> bool {
        match self {
            Self::Truncate
            | Self::Rebase { .. }
            | Self::Copy { .. }
            | Self::CopyZero
            | Self::Freeze { .. }
            | Self::Forget { .. }
            | Self::CopyDamaged { .. }
            | Self::Share { .. }
            | Self::Bookmark
            | Self::Resume
            | Self::Complete => true,
            Self::Write { .. }
            | Self::Zero
            | Self::Op(_)
            | Self::Moved { .. }
            | Self::Pages { .. }
            | Self::MovedDamaged { .. }
            | Self::Delete => false,
        }
    }

    /// Returns the checksums of the blocks whose content follows in the batch.
    #[must_use]
    pub fn checksums(&self) -> &[u64] {
        match self {
            Self::Write { checksums }
            | Self::Copy { checksums }
            | Self::Moved { checksums }
            | Self::CopyDamaged { checksums }
            | Self::MovedDamaged { checksums }
            | Self::Pages { checksums, .. } => checksums,
            Self::Zero
            | Self::Truncate
            | Self::Complete
            | Self::Delete
            | Self::CopyZero
            | Self::Op(_)
            | Self::Rebase { .. }
            | Self::Freeze { .. }
            | Self::Share { .. }
            | Self::Bookmark
            | Self::Resume
            | Self::Forget { .. } => &[],
        }
    }
}

/// A log record: one operation on one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub volume: VolumeId,
    /// ID of the block map layer that this log record creates, or 0 if it creates none.
    pub layer: TreeId,
    /// Epoch of the write, as issued by the volume's owner.
    pub epoch: Epoch,
    /// Sequence number of the write that this record stores.
    pub sequence: Sequence,
    /// Index of the first block that the record affects.
    pub first: BlockIndex,
    /// Number of blocks that the record affects.
    pub count: u32,
    pub kind: RecordKind,
}

impl Record {
    /// Creates a `CopyDamaged` record for a block that no replica could read.
    #[must_use]
    pub fn damaged(volume: VolumeId, block: BlockIndex, version: BlockVersion, checksum: u64) -> Self {
        let BlockVersion { epoch, sequence } = version;
        let kind = RecordKind::CopyDamaged { checksums: vec![checksum] };
        Self { volume, layer: TreeId(0), epoch, sequence, first: block, count: 1, kind }
    }
}

/// The header of a log batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchHeader {
    /// The segment that the batch was written to.
    pub segment: u64,
    /// Log sequence number of the batch, counted from 1 across all segments.
    pub lsn: u64,
    /// Hash of the previous log batch's header; all zeros in the log's first batch.
    pub previous: [u8; 32],
    /// Log sequence number of the last batch that was already durable when this batch was written.
    pub durable_lsn: u64,
    pub records: Vec<Record>,
}

/// The reason why bytes in a log segment can't be decoded as a batch of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The bytes do not start with a batch's magic number.
    #[error("no batch begins here")]
    NoBatch,
    /// The batch header does not match its hash.
    #[error("the header is damaged")]
    BadHeader,
    /// The batch header is intact but stale: it was written for another log segment.
    #[error("the batch belongs to another segment")]
    OutOfPlace,
}

/// An encoded header, padded to whole blocks, with its hash.
pub struct EncodedHeader {
    pub bytes: Vec<u8>,
    /// Hash of this header, which the next batch in the log refers to.
    pub hash: [u8; 32],
}

impl BatchHeader {
    /// Encodes the header and pads it to whole blocks.
    ///
    /// # Panics
    /// Panics if the header exceeds [`HEADER_BYTES_MAX`]. The caller must enforce the record and block limits of a
    /// batch.
    #[must_use]
    pub fn encode(&self) -> EncodedHeader {
        let body = postcard::to_vec(self).expect("plain data can be written");
        assert!(body.len() + PREFIX_BYTES <= HEADER_BYTES_MAX, "a header of {} bytes", body.len());
        let hash = *blake3::hash(&body).as_bytes();
        let mut bytes = Vec::with_capacity((body.len() + PREFIX_BYTES).next_multiple_of(BLOCK_BYTES));
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&u32::try_from(body.len()).expect("bounded above").to_le_bytes());
        bytes.extend_from_slice(&hash);
        bytes.extend_from_slice(&body);
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        EncodedHeader { bytes, hash }
    }

    /// Returns the padded length of a batch header, given its first block. The caller reads that many bytes for
    /// `decode`.
    ///
    /// # Errors
    /// Fails if no batch begins here, or if the length is implausible.
    pub fn encoded_len(first_block: &[u8]) -> Result<usize, FormatError> {
        let prefix = first_block.get(..PREFIX_BYTES).ok_or(FormatError::NoBatch)?;
        if !prefix.starts_with(MAGIC) {
            return Err(FormatError::NoBatch);
        }
        let len = u32::from_le_bytes([prefix[8], prefix[9], prefix[10], prefix[11]]) as usize;
        let total = len.saturating_add(PREFIX_BYTES).next_multiple_of(BLOCK_BYTES);
        if total > HEADER_BYTES_MAX { Err(FormatError::BadHeader) } else { Ok(total) }
    }

    /// Decodes a batch header and returns it with its hash.
    ///
    /// # Errors
    /// Fails if the header is corrupt or was written for another segment.
    pub fn decode(bytes: &[u8], segment: SegmentId) -> Result<(Self, [u8; 32]), FormatError> {
        let total = Self::encoded_len(bytes)?;
        let len = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]) as usize;
        let body = bytes.get(PREFIX_BYTES..PREFIX_BYTES + len).ok_or(FormatError::BadHeader)?;
        debug_assert!(total >= PREFIX_BYTES + len);
        let hash = *blake3::hash(body).as_bytes();
        if bytes[12..PREFIX_BYTES] != hash {
            return Err(FormatError::BadHeader);
        }
        let header: Self = postcard::from_bytes(body).map_err(|_| FormatError::BadHeader)?;
        let sound = header.records.iter().all(|record| match &record.kind {
            RecordKind::Write { checksums }
            | RecordKind::Copy { checksums }
            | RecordKind::CopyDamaged { checksums }
            | RecordKind::MovedDamaged { checksums }
            | RecordKind::Moved { checksums } => checksums.len() == record.count as usize,
            RecordKind::Pages { keys, checksums } => {
                checksums.len() == record.count as usize && keys.len() == checksums.len()
            }
            _ => record.kind.checksums().is_empty(),
        });
        match sound {
            false => Err(FormatError::BadHeader),
            true if header.segment != segment.0 => Err(FormatError::OutOfPlace),
            true => Ok((header, hash)),
        }
    }

    /// Returns the number of data blocks that follow the header.
    #[must_use]
    pub fn data_blocks(&self) -> usize {
        self.records.iter().map(|record| record.kind.checksums().len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header() -> BatchHeader {
        let record = Record {
            volume: VolumeId(3),
            layer: TreeId(0),
            epoch: Epoch(2),
            sequence: Sequence(9),
            first: BlockIndex(5),
            count: 2,
            kind: RecordKind::Write { checksums: vec![1, 2] },
        };
        BatchHeader { segment: 7, lsn: 4, previous: [1; 32], durable_lsn: 3, records: vec![record] }
    }

    #[test]
    fn a_header_is_read_back_only_where_it_was_written() {
        let encoded = header().encode();
        assert_eq!(encoded.bytes.len() % BLOCK_BYTES, 0);
        assert_eq!(BatchHeader::decode(&encoded.bytes, SegmentId(7)), Ok((header(), encoded.hash)));
        assert_eq!(BatchHeader::decode(&encoded.bytes, SegmentId(8)), Err(FormatError::OutOfPlace));
    }

    #[test]
    fn every_flipped_bit_of_a_header_shows() {
        let encoded = header().encode();
        let body = postcard::to_vec(&header()).unwrap().len();
        for at in 0..PREFIX_BYTES + body {
            let mut bytes = encoded.bytes.clone();
            bytes[at] ^= 1;
            assert!(BatchHeader::decode(&bytes, SegmentId(7)).is_err(), "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_decoder_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..9000)) {
            drop(BatchHeader::decode(&bytes, SegmentId(0)));
            if bytes.len() > 8 {
                bytes[..8].copy_from_slice(MAGIC);
                drop(BatchHeader::decode(&bytes, SegmentId(0)));
            }
        }
    }
}
