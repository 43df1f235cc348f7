//! Encodes the guest pages of one round into batches.
//!
//! Pages are processed chunk by chunk, in an order that loses no guest write:
//! ```text
//! clear the dirty bits of the chunk → query which of its pages are resident → read them
//! ```
//! A page that the guest writes after the clear is dirty again and is sent in the next round. A page that becomes
//! resident after the query was also written after the clear. In any other order, such writes could be missed.
//!
//! A chunk always uses the same stream (chunk index modulo stream count), so the copies of a page stay in order. The
//! encoding is chosen per page; [`crate::held`] finds the pages whose content need not be sent.

use crate::{
    bitmap::{CHUNK_WORDS, PageBitmap, WORD_PAGES},
    codec::Codec,
    compression::Compressor,
    held::{Deltas, Shortcut, TargetContents},
    machine::{PAGE_BYTES, SourceVm, VmError},
    proof::is_zero,
    stats::PageCounts,
    wire::{
        BatchBuffers, BatchWriter, PageFrame,
        batch::{RUN_PAGES_MAX, Round},
    },
};
use bytes::Bytes;
use std::ops::Range;
use types::PageIndex;

/// Number of guest pages in a chunk, the unit in which the dirty log is cleared and pages are read.
pub const CHUNK_PAGES: u64 = CHUNK_WORDS as u64 * WORD_PAGES;

/// Selects the guest pages that a migration round sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoundScope {
    /// The round covers all guest pages. Those not in the round's page bitmap are unchanged from the target's retained
    /// memory image, and are not read.
    Everything,
    /// A pre-copy round that sends the pages marked in the dirty bitmap while the guest keeps running.
    Dirty,
    /// The final round, which sends the remaining dirty pages while the guest is paused. It doesn't clear their dirty
    /// bits, since no page can be dirtied again.
    Last,
}

/// Error that ends a round of page sending early, because the link accepts no more batches or the round was cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopped;

/// Destination of encoded page batches.
pub trait BatchSink {
    /// Sends an encoded batch that contains `page_bytes` bytes of non-zero pages. Blocks while the link is busy.
    ///
    /// # Errors
    /// [`Stopped`] if the pre-copy round must end early.
    fn send(&mut self, stream: u8, batch: Bytes, page_bytes: u64) -> Result<(), Stopped>;

    /// Returns the compression codec to use for the next run of pages.
    fn codec(&self) -> Codec;

    /// Returns the compressor, which outlives the round because its context is expensive to set up.
    fn compressor(&mut self) -> &mut Compressor;

    /// Reports the number of pages that are still to be sent in the current pre-copy round.
    fn remaining(&mut self, pages: u64);

    /// Returns the buffer pool from which batches are allocated.
    fn buffers(&self) -> BatchBuffers {
        BatchBuffers::default()
    }
}

/// Reasons why a pre-copy round was not sent completely.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// An operation on the source VM failed.
    #[error(transparent)]
    Vm(#[from] VmError),
    /// The sink for the encoded pages cancelled the pre-copy round.
    #[error("the round was cancelled")]
    Stopped,
}

impl From<Stopped> for EncodeError {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}

/// Page and byte totals of a sent round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RoundTotals {
    /// Pages sent, by encoding.
    pub pages: PageCounts,
    /// Total size of the round's batches in bytes.
    pub bytes: u64,
}

/// Parameters for sending one round of guest pages.
#[derive(Debug, Clone, Copy)]
pub struct RoundPlan<'a> {
    pub round: Round,
    /// Which pages this migration round covers, and whether the guest can still modify them.
    pub scope: RoundScope,
    /// The guest pages to send in this migration round.
    pub pages: &'a PageBitmap,
    /// The part of `pages` to send, as a range of bitmap words; `None` sends all.
    pub window: Option<(usize, usize)>,
    /// Number of QUIC streams that carry page batches. It must be the same in all pre-copy rounds.
    pub streams: u8,
}

/// Encodes and sends the pages of one migration round. `held` tracks the pages that the target already has, and is
/// updated with those sent now.
///
/// # Errors
/// Fails if an operation on the VM fails, or if `sink` stops the round.
pub fn send_round<V: SourceVm, S: BatchSink>(
    vm: &V,
    plan: RoundPlan<'_>,
    held: &mut TargetContents,
    sink: &mut S,
) -> Result<RoundTotals, EncodeError> {
    let RoundPlan { round, scope, pages, window, streams } = plan;
    let (start, end) = window.unwrap_or((0, pages.words().len()));
    let end = end.min(pages.words().len());
    let buffers = sink.buffers();
    let lane = |_| Lane { writer: BatchWriter::new(buffers.clone()), pages: 0, page_bytes: 0 };
    let lanes = (0..streams).map(lane).collect();
    let totals = RoundTotals::default();
    let mut encoder =
        Encoder { round, lanes, totals, held, sink, scratch: Vec::new(), expected: PagePrediction::Plain };
    let mut left = pages.count_in(start..end);
    let chunks: Vec<_> = if scope == RoundScope::Everything {
        (start..end).step_by(CHUNK_WORDS).map(|first| first..(first + CHUNK_WORDS).min(end)).collect()
    } else {
        pages.used_chunks(start..end).collect()
    };
    for words in chunks {
        let lane = words.start / CHUNK_WORDS % encoder.lanes.len();
        if scope == RoundScope::Everything {
            for gap in pages.gaps(words.clone()) {
                encoder.unchanged(lane, gap.start.0..gap.end.0)?;
            }
        }
        let runs = pages.runs(words.clone());
        let (Some(first), Some(last)) = (runs.first(), runs.last()) else { continue };
        if scope != RoundScope::Last {
            vm.clear_dirty(words.start, &pages.words()[words.clone()])?;
        }
        let resident = if scope == RoundScope::Everything {
            vm.resident(first.start..last.end)?
        } else {
            // Dirty pages are rarely absent, and the search for the next absent page may scan all memory.
            let tail =
                |run: &Range<PageIndex>| Ok(vm.first_resident(run.clone())?.map(|first| first..run.end));
            runs.iter().map(tail).filter_map(Result::transpose).collect::<Result<_, VmError>>()?
        };
        for run in &runs {
            encoder.run(vm, lane, run, &resident)?;
            left -= run.end.0 - run.start.0;
        }
        encoder.sink.remaining(left);
    }
    encoder.finish()
}

/// Encoder state of one stream during one round.
struct Lane {
    writer: BatchWriter,
    pages: u64,
    page_bytes: u64,
}

/// A run of consecutive pages with the same encoding.
struct PageRun {
    kind: Kind,
    pages: Range<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Zero,
    Data,
    /// The page is identical in the memory image that the target has retained.
    Kept,
}

/// The encoder's prediction of whether the next pages will all be sent raw. A wrong prediction costs one extra memory
/// copy of those pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PagePrediction {
    /// The encoder expects to send all of the next pages uncompressed.
    Plain,
    /// Some of the next pages are predicted not to be sent raw, for example because they are zero.
    Mixed,
}

/// Returns a predicate for whether a page is sent on stream `lane` out of `lanes`.
fn of_lane(lane: usize, lanes: usize) -> impl Fn(PageIndex) -> bool + Copy {
    move |page| page.0 / CHUNK_PAGES % lanes as u64 == lane as u64
}

struct Encoder<'a, S> {
    round: Round,
    lanes: Vec<Lane>,
    totals: RoundTotals,
    held: &'a mut TargetContents,
    sink: &'a mut S,
    scratch: Vec<u8>,
    expected: PagePrediction,
}

impl<S: BatchSink> Encoder<'_, S> {
    /// Sends a contiguous range of guest pages: resident pages with their data, the others as zero pages.
    fn run<V: SourceVm>(
        &mut self,
        vm: &V,
        lane: usize,
        run: &Range<PageIndex>,
        resident: &[Range<PageIndex>],
    ) -> Result<(), EncodeError> {
        let mut at = run.start.0;
        for part in resident {
            let (start, end) = (part.start.0.max(at), part.end.0.min(run.end.0));
            if start >= end {
                continue;
            }
            self.zero(lane, at..start)?;
            self.present(vm, lane, start..end)?;
            at = end;
        }
        self.zero(lane, at..run.end.0)
    }

    /// Reads resident pages and sends them as runs of zero and non-zero pages.
    fn present<V: SourceVm>(&mut self, vm: &V, lane: usize, pages: Range<u64>) -> Result<(), EncodeError> {
        let mut first = pages.start;
        while first < pages.end {
            let count = (pages.end - first).min(RUN_PAGES_MAX as u64) as usize;
            if self.expected == PagePrediction::Plain && self.sink.codec() == Codec::Raw {
                self.in_place(vm, lane, first, count)?;
            } else {
                let mut scratch = std::mem::take(&mut self.scratch);
                scratch.resize(RUN_PAGES_MAX * PAGE_BYTES, 0);
                let bytes = &mut scratch[..count * PAGE_BYTES];
                vm.read_pages(PageIndex(first), bytes)?;
                let raw_before = self.totals.pages.raw;
                self.classify(lane, first, bytes, None)?;
                let is_plain = self.totals.pages.raw - raw_before == count as u64;
                self.expected = if is_plain { PagePrediction::Plain } else { PagePrediction::Mixed };
                self.scratch = scratch;
            }
            first += count as u64;
        }
        Ok(())
    }

    /// Reads pages directly into the batch buffer, which avoids a copy as long as all of them are sent raw.
    fn in_place<V: SourceVm>(
        &mut self,
        vm: &V,
        lane: usize,
        first: u64,
        count: usize,
    ) -> Result<(), EncodeError> {
        if let Some(batch) = self.lanes[lane].writer.reserve_raw(count) {
            self.send(lane, batch)?;
        }
        let same_stream = of_lane(lane, self.lanes.len());
        let slot = &mut self.lanes[lane];
        let bytes = slot.writer.raw_space(count);
        vm.read_pages(PageIndex(first), bytes)?;
        let (mut plain, mut known) = (0, None);
        for (at, content) in (first..).zip(bytes.chunks_exact(PAGE_BYTES)) {
            if is_zero(content) {
                break;
            }
            known = self.held.data(PageIndex(at), self.round, content, Deltas::Skip, same_stream);
            if known.is_some() {
                break;
            }
            plain += 1;
        }
        // Copy the first page that can't be sent raw, and all later pages, to the scratch buffer so that they can be
        // encoded separately.
        self.scratch.clear();
        self.scratch.extend_from_slice(&bytes[plain * PAGE_BYTES..]);
        if plain > 0 {
            slot.writer.push_raw_in_place(self.round, PageIndex(first), plain);
            slot.pages += plain as u64;
            slot.page_bytes += (plain * PAGE_BYTES) as u64;
            self.totals.pages.raw += plain as u64;
        }
        if plain == count {
            return Ok(());
        }
        self.expected = PagePrediction::Mixed;
        let rest = std::mem::take(&mut self.scratch);
        self.classify(lane, first + plain as u64, &rest, known)?;
        self.scratch = rest;
        Ok(())
    }

    /// Classifies pages as zero, data, or a `Shortcut` that avoids sending the full page, and sends them in runs.
    /// `known` is a shortcut that the caller has already found for the first page and recorded in `held`, the model of
    /// the target's memory.
    fn classify(
        &mut self,
        lane: usize,
        first: u64,
        bytes: &[u8],
        mut known: Option<Shortcut>,
    ) -> Result<(), EncodeError> {
        let deltas = if self.sink.codec() == Codec::Raw { Deltas::Skip } else { Deltas::Try };
        let same_stream = of_lane(lane, self.lanes.len());
        let mut open: Option<PageRun> = None;
        for (at, content) in (first..).zip(bytes.chunks_exact(PAGE_BYTES)) {
            let kind = if known.is_none() && is_zero(content) {
                Kind::Zero
            } else {
                // Send the pending run of zero pages before looking this page up in `held`: that record of the target's
                // memory is updated only when pages are sent.
                if open.as_ref().is_some_and(|stretch| stretch.kind == Kind::Zero) {
                    self.stretch(lane, open.take(), first, bytes)?;
                }
                let look = || self.held.data(PageIndex(at), self.round, content, deltas, same_stream);
                match known.take().or_else(look) {
                    None => Kind::Data,
                    Some(Shortcut::Kept) => Kind::Kept,
                    // Send the pending run of pages before this page, so that frames go out in the order in which their
                    // pages were recorded in `held`, the model of the target's memory.
                    Some(shortcut) => {
                        self.stretch(lane, open.take(), first, bytes)?;
                        self.shortcut(lane, PageIndex(at), &shortcut)?;
                        continue;
                    }
                }
            };
            match &mut open {
                Some(stretch) if stretch.kind == kind => stretch.pages.end = at + 1,
                _ => {
                    self.stretch(lane, open.take(), first, bytes)?;
                    open = Some(PageRun { kind, pages: at..at + 1 });
                }
            }
        }
        self.stretch(lane, open, first, bytes)
    }

    /// Sends a run of pages with the same encoding. `bytes` holds the page contents starting at page `first`.
    fn stretch(
        &mut self,
        lane: usize,
        stretch: Option<PageRun>,
        first: u64,
        bytes: &[u8],
    ) -> Result<(), EncodeError> {
        let Some(PageRun { kind, pages }) = stretch else { return Ok(()) };
        match kind {
            Kind::Zero => self.zero(lane, pages),
            Kind::Kept => self.kept(lane, pages),
            Kind::Data => {
                let at = |page: u64| (page - first) as usize * PAGE_BYTES;
                self.data(lane, pages.start, &bytes[at(pages.start)..at(pages.end)])
            }
        }
    }

    /// Sends frames without data for pages that equal those in the target's retained memory image. Pages that are zero
    /// in that image are announced as zero pages.
    fn unchanged(&mut self, lane: usize, pages: Range<u64>) -> Result<(), EncodeError> {
        let mut at = pages.start;
        while at < pages.end {
            let is_full = self.held.unchanged(PageIndex(at));
            let rest = at + 1..pages.end;
            let end = rest.take_while(|page| self.held.unchanged(PageIndex(*page)) == is_full).last();
            let stretch = at..end.unwrap_or(at) + 1;
            at = stretch.end;
            if is_full { self.kept(lane, stretch)? } else { self.zero(lane, stretch)? }
        }
        Ok(())
    }

    fn kept(&mut self, lane: usize, pages: Range<u64>) -> Result<(), EncodeError> {
        let count = u32::try_from(pages.end - pages.start).expect("a run lies within one chunk");
        self.totals.pages.reference += u64::from(count);
        let frame = PageFrame::Kept { round: self.round, first: PageIndex(pages.start), count };
        self.push(lane, &frame, u64::from(count), 0)
    }

    fn zero(&mut self, lane: usize, pages: Range<u64>) -> Result<(), EncodeError> {
        if pages.is_empty() {
            return Ok(());
        }
        let count = u32::try_from(pages.end - pages.start).expect("a run lies within one chunk");
        self.totals.pages.zero += u64::from(count);
        self.held.zero(pages.clone());
        let frame = PageFrame::Zero { round: self.round, first: PageIndex(pages.start), count };
        self.push(lane, &frame, u64::from(count), 0)
    }

    fn shortcut(&mut self, lane: usize, page: PageIndex, shortcut: &Shortcut) -> Result<(), EncodeError> {
        let round = self.round;
        let frame = match shortcut {
            Shortcut::Reference { source, hash } => {
                self.totals.pages.reference += 1;
                PageFrame::Reference { round, page, source: *source, hash: *hash }
            }
            Shortcut::Kept => return self.kept(lane, page.0..page.0 + 1),
            Shortcut::Delta { base, block } => {
                self.totals.pages.delta += 1;
                PageFrame::Delta { round, page, base: *base, block }
            }
        };
        self.push(lane, &frame, 1, PAGE_BYTES as u64)
    }

    fn data(&mut self, lane: usize, first: u64, data: &[u8]) -> Result<(), EncodeError> {
        let (round, first, pages) = (self.round, PageIndex(first), (data.len() / PAGE_BYTES) as u64);
        let page_bytes = data.len() as u64;
        let mut compressor = std::mem::take(self.sink.compressor());
        let compression = self.sink.codec().compression();
        let frame = match compression.and_then(|it| Some((it, compressor.compress(it, data)?))) {
            Some((compression, block)) => {
                let count = u32::try_from(pages).expect("at most RUN_PAGES_MAX");
                self.totals.pages.compressed += pages;
                PageFrame::Compressed { compression, round, first, count, block }
            }
            None => {
                self.totals.pages.raw += pages;
                PageFrame::Raw { round, first, data }
            }
        };
        let pushed = self.push(lane, &frame, pages, page_bytes);
        *self.sink.compressor() = compressor;
        pushed
    }

    fn push(
        &mut self,
        lane: usize,
        frame: &PageFrame<'_>,
        pages: u64,
        page_bytes: u64,
    ) -> Result<(), EncodeError> {
        let slot = &mut self.lanes[lane];
        slot.pages += pages;
        let full = slot.writer.push(frame);
        if let Some(batch) = full {
            self.send(lane, batch)?;
        }
        self.lanes[lane].page_bytes += page_bytes;
        Ok(())
    }

    fn send(&mut self, lane: usize, batch: Bytes) -> Result<(), EncodeError> {
        self.totals.bytes += batch.len() as u64;
        let page_bytes = std::mem::take(&mut self.lanes[lane].page_bytes);
        let stream = u8::try_from(lane).expect("streams are counted in a byte");
        Ok(self.sink.send(stream, batch, page_bytes)?)
    }

    fn finish(mut self) -> Result<RoundTotals, EncodeError> {
        for lane in 0..self.lanes.len() {
            let end = PageFrame::RoundEnd { round: self.round, pages: self.lanes[lane].pages };
            self.push(lane, &end, 0, 0)?;
            if let Some(batch) = self.lanes[lane].writer.take() {
                self.send(lane, batch)?;
            }
        }
        Ok(self.totals)
    }
}
