//! Counts the blocks of a resync's later passes, so that its time left is known while snapshots remain to be copied.

use super::{ListCursor, Recipient, Resync, SyncRequest, SyncRequestKind};
use crate::limits::is_list_of_blocks;
use crate::owner::lineage::ResyncPass;
use crate::wire::{Answer, Request, RequestId};
use bytes::Bytes;
use types::Sequence;

/// Number of copied blocks after which a resync is long enough to need a forecast.
const FORECAST_AFTER_BLOCKS: u64 = 512;

#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// The blocks of the passes that are counted, last pass first.
    counts: Vec<u64>,
    /// The progress in the next pass.
    blocks: u64,
    pub(super) cursor: ListCursor,
}

impl Resync {
    /// Returns the blocks that remain after the current pass, and those of the current one if they were forecast.
    pub(super) fn forecast(&self) -> Option<(u64, Option<u64>)> {
        let (later, current) = self.forecast.counts.split_at_checked(self.passes.len())?;
        Some((later.iter().sum(), current.first().copied()))
    }

    pub(super) fn next_forecast(&mut self, recipient: Recipient) -> Option<SyncRequest> {
        let Forecast { counts, cursor, .. } = &mut self.forecast;
        let ResyncPass { view, since, after, tail, .. } = *self.passes.iter().rev().nth(counts.len())?;
        if self.copied < FORECAST_AFTER_BLOCKS || std::mem::replace(&mut cursor.asked, true) {
            return None;
        }
        let upto = tail.map_or(Sequence::MAX, |tail| tail.sequence);
        let request = Request::Changed { id: RequestId(0), view, since, after, upto, from: cursor.from };
        Some(SyncRequest { recipient, ask: SyncRequestKind::Forecast, request, data: Bytes::new() })
    }
}

impl Forecast {
    /// Counts a part of a pass. After a failure, the forecast waits for another source.
    pub(super) fn answered(&mut self, answer: Answer) {
        if let Answer::Blocks { blocks, full } = answer
            && is_list_of_blocks(self.cursor.from, &blocks)
        {
            self.blocks += self.cursor.take(blocks, full, None).len() as u64;
        }
        if self.cursor.done {
            self.counts.push(std::mem::take(&mut self.blocks));
            self.cursor = ListCursor::default();
        }
    }
}
