//! Prefaults the target's memory for a batch before the batch is queued for the applier.
//!
//! In the first pre-copy round, most of the cost of a page is the kernel allocating and clearing it. A single thread
//! applies all batches, so each stream prefaults for itself, which spreads this work over as many CPUs as there are
//! streams.

use super::cpu::CpuMeter;
use crate::{
    machine::{PAGE_BYTES, TargetVm},
    wire::{Pieces, batch::Round, headers},
};
use std::{ops::Range, sync::Arc};
use types::{PageIndex, limits::HUGE_PAGE_BYTES};

/// Number of pages prefaulted at once: one huge page, which lies within a single stream's chunk.
const PIECE_PAGES: u64 = HUGE_PAGE_BYTES / PAGE_BYTES as u64;

/// Prefaults guest memory for one bulk stream; each stream has its own clone.
#[derive(Clone)]
pub(super) struct Prefaulter {
    take: Arc<dyn Fn(Range<PageIndex>) + Send + Sync>,
    progress: Progress,
}

impl Prefaulter {
    /// Creates a prefaulter for a VM whose memory is still empty.
    pub(super) fn of<V: TargetVm>(vm: Arc<V>, meter: Arc<CpuMeter>) -> Self {
        let take = move |pages| {
            let _counted = meter.count();
            vm.prefault(pages);
        };
        Self { take: Arc::new(take), progress: Progress::At(0) }
    }

    /// Prefaults the guest memory that `batch` will write for the first time, and waits until that is done.
    pub(super) async fn prepare(&mut self, batch: &Pieces) {
        let (pieces, take) = (self.progress.new_pieces(batch), self.take.clone());
        if !pieces.is_empty() {
            // Ignore a failure: prefaulting is only an optimisation, and the batch of pages can be applied without it.
            let _ = tokio::task::spawn_blocking(move || pieces.into_iter().for_each(&*take)).await;
        }
    }
}

/// How far a migration stream has advanced in the first pre-copy round, which sends pages in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Pages below this index need no more prefaulting.
    At(u64),
    Over,
}

impl Progress {
    /// Returns the huge-page ranges of guest memory that `batch` writes for the first time. A malformed batch is not an
    /// error here; it is reported when it is applied.
    fn new_pieces(&mut self, batch: &Pieces) -> Vec<Range<PageIndex>> {
        let Self::At(mut done) = *self else { return Vec::new() };
        let mut pieces = Vec::new();
        for header in headers(batch) {
            if header.round != Round(1) || header.is_round_end() {
                *self = Self::Over;
                return pieces;
            }
            let Some((PageIndex(first), count)) = header.written_pages() else { continue };
            let end = first.saturating_add(count).div_ceil(PIECE_PAGES).saturating_mul(PIECE_PAGES);
            if end > done {
                pieces.push(PageIndex(done.max(first - first % PIECE_PAGES))..PageIndex(end));
                done = end;
            }
        }
        *self = Self::At(done);
        pieces
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{BatchWriter, PageFrame, batch::BATCH_PREFIX_BYTES};

    const FIRST: Round = Round(1);

    fn raw(round: Round, first: u64) -> PageFrame<'static> {
        PageFrame::Raw { round, first: PageIndex(first), data: &[7; 2 * PAGE_BYTES] }
    }

    fn pieces(progress: &mut Progress, frames: &[PageFrame<'_>]) -> Vec<(u64, u64)> {
        let mut writer = BatchWriter::default();
        frames.iter().for_each(|frame| assert_eq!(writer.push(frame), None));
        let batch = writer.take().unwrap().slice(BATCH_PREFIX_BYTES..);
        progress.new_pieces(&batch.into()).iter().map(|pages| (pages.start.0, pages.end.0)).collect()
    }

    #[test]
    fn each_piece_that_gets_content_in_the_first_round_is_taken_once() {
        let progress = &mut Progress::At(0);
        assert_eq!(pieces(progress, &[raw(FIRST, 3), raw(FIRST, 8)]), [(0, 512)]);
        assert_eq!(pieces(progress, &[raw(FIRST, 10), raw(FIRST, 511)]), [(512, 1024)]);
        let zero = PageFrame::Zero { round: FIRST, first: PageIndex(2048), count: 1024 };
        let twin =
            PageFrame::Reference { round: FIRST, page: PageIndex(4100), source: PageIndex(3), hash: [1; 32] };
        assert_eq!(pieces(progress, &[zero, twin, raw(FIRST, 1500)]), [(4096, 4608)]);
        assert_eq!(pieces(progress, &[PageFrame::RoundEnd { round: FIRST, pages: 0 }]), []);
        assert_eq!(pieces(progress, &[raw(FIRST, 9000)]), [], "that round is over");
    }

    #[test]
    fn later_rounds_and_what_is_no_batch_take_nothing() {
        assert_eq!(pieces(&mut Progress::At(0), &[raw(Round(2), 3), raw(FIRST, 600)]), []);
        assert_eq!(Progress::At(0).new_pieces(&bytes::Bytes::from_static(&[2; 100]).into()), []);
        assert!(pieces(&mut Progress::At(0), &[raw(FIRST, u64::MAX - 2)]).len() <= 1);
    }
}
