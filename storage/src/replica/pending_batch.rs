//! The pending batch, in which the engine gathers operations for the next group commit.

use crate::hashed::HashedBlocks;
use crate::log::{Record, RecordKind};
use crate::map::TreeId;
use crate::types::Tail;
use bytes::Bytes;
use std::collections::HashMap;
use std::ops::Range;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, VolumeId};

/// The records and data of one batch, and the waiters for its completion.
pub(super) struct PendingBatch<T> {
    pub records: Vec<Record>,
    pub data: Vec<Bytes>,
    pub blocks: usize,
    /// Number of blocks that the batch discards.
    pub discarded: u64,
    /// Write position of each volume's last ordered operation in this batch. A replica's position advances to it only
    /// once the batch is written.
    pub tails: HashMap<VolumeId, Tail>,
    pub marks: Vec<(VolumeId, T)>,
    pub dones: Vec<T>,
    pub sync: bool,
}

impl<T> Default for PendingBatch<T> {
    fn default() -> Self {
        let (records, data, marks, dones) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        Self { records, data, blocks: 0, discarded: 0, tails: HashMap::new(), marks, dones, sync: false }
    }
}

impl<T> PendingBatch<T> {
    pub fn push(
        &mut self,
        volume: VolumeId,
        tail: Tail,
        blocks: Range<BlockIndex>,
        content: Option<HashedBlocks>,
        is_copy: bool,
    ) {
        let (data, checksums) = content.map(HashedBlocks::into_parts).unzip();
        let kind = match &checksums {
            Some(checksums) => {
                let checksums = checksums.to_vec();
                if is_copy { RecordKind::Copy { checksums } } else { RecordKind::Write { checksums } }
            }
            None if is_copy => RecordKind::CopyZero,
            None => RecordKind::Zero,
        };
        let Tail { epoch, sequence } = tail;
        let count = u32::try_from(blocks.end.0 - blocks.start.0).expect("a request is small");
        let (first, layer) = (blocks.start, TreeId(0));
        self.records.push(Record { volume, layer, epoch, sequence, first, count, kind });
        match data {
            Some(data) => {
                self.blocks += data.len() / BLOCK_BYTES;
                self.data.push(data);
            }
            None => self.discarded += u64::from(count),
        }
    }

    /// Adds a log record without data to the batch. Also requests a sync, so that the record is durable when its
    /// operation completes.
    pub fn record(&mut self, volume: VolumeId, tail: Tail, kind: RecordKind, layer: TreeId) {
        let Tail { epoch, sequence } = tail;
        self.records.push(Record { volume, layer, epoch, sequence, first: BlockIndex(0), count: 0, kind });
        self.sync = true;
    }

    pub fn mark(&mut self, volume: VolumeId, tail: Tail, kind: RecordKind, layer: TreeId, waiter: T) {
        self.record(volume, tail, kind, layer);
        self.dones.push(waiter);
    }
}
