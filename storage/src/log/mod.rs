//! The append-only log that all volumes of a host share.
//!
//! ```text
//!  segment file (64 MiB): │ batch │ batch │ batch │ …            batch = header (n × 4 KiB) + data blocks (4 KiB each)
//!  batch header: segment, LSN, hash of the previous batch, last durable LSN, records
//!  record: volume, layer, epoch, sequence, kind, first block, count, 64-bit checksum of each block
//! ```
//! Replay starts at the end of the last checkpoint. Older data is reached only through the block maps, and its segments
//! may have been freed.
//!
//! Invariants: after a crash a batch is valid only if it is complete. Batches are chained by hash, so a stale batch in
//! recycled space is never mistaken for the next batch. Nothing more is written after a failed sync.

pub mod disk;
pub mod format;
mod replay;
mod window;
mod writer;

pub use crate::hashed::block_checksum;
pub use disk::{Disk, FaultyDisk, FileDisk};
pub use format::{BatchHeader, Record, RecordKind};
pub use replay::{Batch, Replay, ReplayItem, ReplayedRecord, read_batch, read_header, replay};
pub use window::Window;
pub use writer::{AppendedBatch, LogEnd, LogWriter, Survives, WriteClass};

/// Size of a log segment: large enough that file operations are rare, small enough that dead segments are reclaimed
/// soon.
pub const SEGMENT_BYTES: u64 = 64 << 20;

/// Number of a segment file. Numbers ascend and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

/// The position of a block in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    pub segment: SegmentId,
    /// Byte offset of the block within its log segment.
    pub offset: u32,
}

/// A log failure: either the store can't continue, or part of the log is unreadable.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("the disk is full")]
    NoSpace,
    /// I/O on a log segment file failed.
    #[error("{action} segment {}: {source}", segment.0)]
    Io {
        action: &'static str,
        segment: SegmentId,
        #[source]
        source: std::io::Error,
    },
    /// The segment directory can't be listed.
    #[error("the segments can't be listed: {0}")]
    List(#[source] std::io::Error),
    /// Data in the middle of the log, as opposed to a torn write at its end, is corrupt or missing.
    #[error("segment {} is damaged at byte {offset}: {what}", segment.0)]
    Damaged { segment: SegmentId, offset: u64, what: String },
}
