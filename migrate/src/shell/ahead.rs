//! Gets the target's memory ready for a batch, before the batch stands in line.
//!
//! In the first round most of the work on a page is the kernel's, which finds memory for it and clears it. One thread applies all batches;
//! this work each stream has done by itself, so as many processors do it as there are streams.

use super::cpu::CpuMeter;
use crate::{
    machine::{PAGE_BYTES, TargetVm},
    wire::{PageFrame, Pieces, ScatteredFrame, ScatteredReader, batch::Round},
};
use std::{ops::Range, sync::Arc};
use types::{PageIndex, limits::HUGE_PAGE_BYTES};

/// Pages that are taken at once: a large page of the kernel, and so a part of one stream's chunk.
const PIECE_PAGES: u64 = HUGE_PAGE_BYTES / PAGE_BYTES as u64;

/// Of one stream; each has a clone.
#[derive(Clone)]
pub(super) struct Ahead {
    take: Arc<dyn Fn(Range<PageIndex>) + Send + Sync>,
    progress: Progress,
}

impl Ahead {
    /// For a machine whose memory is empty.
    pub(super) fn of<V: TargetVm>(vm: Arc<V>, meter: Arc<CpuMeter>) -> Self {
        let take = move |pages| {
            let _counted = meter.count();
            vm.take_memory(pages);
        };
        Self { take: Arc::new(take), progress: Progress::At(0) }
    }

    /// Waits until the memory is there that this batch is the first to fill.
    pub(super) async fn prepare(&mut self, batch: &Pieces) {
        let (pieces, take) = (self.progress.new_pieces(batch), self.take.clone());
        if !pieces.is_empty() {
            // Without it the batch is applied all the same.
            let _ = tokio::task::spawn_blocking(move || pieces.into_iter().for_each(&*take)).await;
        }
    }
}

/// How far a stream is with the first round, whose pages ascend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Pages before this one are done with.
    At(u64),
    Over,
}

impl Progress {
    /// The pieces for which a batch brings the first content. What is wrong with a batch is for the applier to say.
    fn new_pieces(&mut self, batch: &Pieces) -> Vec<Range<PageIndex>> {
        let Self::At(mut done) = *self else { return Vec::new() };
        let (mut pieces, mut frames) = (Vec::new(), ScatteredReader::new(batch.clone()));
        while let Ok(Some(frame)) = frames.next_frame() {
            let (first, count) = match frame {
                ScatteredFrame::Raw { round: Round(1), first, count, .. } => (first.0, count),
                ScatteredFrame::Whole(PageFrame::Lz4 { round: Round(1), first, count, .. }) => {
                    (first.0, u64::from(count))
                }
                ScatteredFrame::Whole(PageFrame::Reference { round: Round(1), page, .. }) => (page.0, 1),
                ScatteredFrame::Whole(PageFrame::Zero { round: Round(1), .. }) => continue,
                _ => {
                    *self = Self::Over;
                    return pieces;
                }
            };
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
    use crate::wire::{BatchWriter, batch::BATCH_PREFIX_BYTES};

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
