//! Applies received pages to the target VM's memory.
//!
//! The batches of all streams pass through a single [`PageApplier`] on a single thread.
//!
//! Two mechanisms keep an old copy of a page from overwriting a newer one. The source starts a round only after the
//! target has confirmed the previous round. In addition, the applier records the round of every page and drops copies
//! from older rounds, in whatever order the streams deliver them, so correctness does not depend on a well-behaved
//! peer.

mod error;
mod references;
mod rounds;

pub use error::ApplyError;

use crate::{
    bitmap::PageBitmap,
    compression::{Compression, Decompressor},
    machine::{PAGE_BYTES, TargetVm, VmError},
    proof::{HashedMemory, MemoryHash, MemoryProof, PageHashes, Sample, ZERO_MARK},
    wire::{
        PageFrame, Pieces, ScatteredFrame, ScatteredReader,
        batch::{RUN_PAGES_MAX, Round},
    },
};
use bytes::Bytes;
use references::ReferenceResolver;
use std::ops::Range;
use types::PageIndex;

#[derive(Debug, Clone, Copy)]
struct StreamProgress {
    ended: Round,
    pages: u64,
}

/// Writes received batches to the target VM's memory and tracks which pages have arrived.
#[derive(Debug)]
pub struct PageApplier {
    /// For each page, the migration round that delivered its current content; 0 if none has arrived.
    rounds: rounds::PageRounds,
    /// Pages that hold data, as opposed to zero pages.
    written: PageBitmap,
    hashes: Option<PageHashes>,
    keeps: KeepHashes,
    streams: Vec<StreamProgress>,
    completed: Round,
    unpacked: Vec<u8>,
    decompressor: Decompressor,
    referred: ReferenceResolver,
    on_demand: Option<PostCopyState>,
}

/// The target's post-copy state. The guest may already be running, so only missing pages may be written.
#[derive(Debug)]
struct PostCopyState {
    round: Round,
    missing: PageBitmap,
    left: u64,
    is_reported: bool,
}

/// Whether page hashes are kept for memory verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepHashes {
    /// Keep hashes for the sample of pages that memory verification will compare.
    Of(Sample),
    /// Keep no page hashes, because the migration will not verify memory.
    No,
}

impl KeepHashes {
    /// Keep the hashes of all pages.
    pub const ALL: Self = Self::Of(Sample::ALL);
}

impl PageApplier {
    /// Creates an applier for an empty VM of `page_count` pages that receives batches on `streams` streams.
    #[must_use]
    pub fn new(page_count: u64, streams: u8, hashes: KeepHashes) -> Self {
        Self {
            rounds: rounds::PageRounds::new(page_count),
            written: PageBitmap::new(page_count),
            hashes: match hashes {
                KeepHashes::Of(sample) => Some(PageHashes::sampled(page_count, sample)),
                KeepHashes::No => None,
            },
            keeps: hashes,
            streams: vec![StreamProgress { ended: Round(0), pages: 0 }; usize::from(streams)],
            completed: Round(0),
            unpacked: vec![0; RUN_PAGES_MAX * PAGE_BYTES],
            decompressor: Decompressor::default(),
            referred: ReferenceResolver::default(),
            on_demand: None,
        }
    }

    /// Declares that guest memory starts as a retained image with the given page hashes.
    ///
    /// # Panics
    /// The hashes are for a different memory size, or a round has already completed. Both are bugs in the caller.
    pub fn use_retained_image(&mut self, kept: PageHashes) {
        assert!(kept.page_count() == self.written.page_count() && self.completed == Round(0));
        let is_full = |page: &PageIndex| kept.get(*page) != &ZERO_MARK;
        (0..kept.page_count()).map(PageIndex).filter(is_full).for_each(|page| self.written.insert(page));
        if let KeepHashes::Of(sample) = self.keeps {
            self.hashes = Some(kept.restricted(sample));
        }
    }

    /// Switches to post-copy: from now on only the `missing` pages are accepted, once each and in frames of round
    /// `round`. All batches sent earlier must have been applied.
    pub fn begin_on_demand(&mut self, round: Round, missing: PageBitmap) {
        // Discard the page hashes: during post-copy the guest runs and changes its memory, so they can no longer verify
        // it.
        self.hashes = None;
        let left = missing.count();
        self.on_demand = Some(PostCopyState { round, missing, left, is_reported: false });
    }

    /// Returns the post-copy pages that have not arrived yet, or `None` during pre-copy.
    #[must_use]
    pub fn missing(&self) -> Option<&PageBitmap> {
        self.on_demand.as_ref().map(|on_demand| &on_demand.missing)
    }

    /// Returns true once, after the last missing post-copy page has been installed.
    pub fn has_filled(&mut self) -> bool {
        self.on_demand.as_mut().is_some_and(|on_demand| {
            on_demand.left == 0 && !std::mem::replace(&mut on_demand.is_reported, true)
        })
    }

    /// Applies one batch, given without its length prefix. Returns the rounds that are now complete on all streams.
    ///
    /// # Errors
    /// Any error is fatal to the migration and leaves guest memory unusable.
    pub fn apply<V: TargetVm>(
        &mut self,
        vm: &V,
        stream: u8,
        batch: impl Into<Pieces>,
    ) -> Result<Vec<Round>, ApplyError> {
        let mut completed = Vec::new();
        let mut reader = ScatteredReader::new(batch.into());
        while let Some(frame) = reader.next_frame()? {
            if !matches!(frame, ScatteredFrame::Whole(PageFrame::Reference { .. })) {
                self.referred.write(vm)?;
            }
            match frame {
                ScatteredFrame::Raw { round, first, count, pieces } if self.on_demand.is_none() => {
                    self.admit(stream, round, first, count)?;
                    self.write_pieces(vm, round, first..PageIndex(first.0 + count), pieces)?;
                }
                ScatteredFrame::Raw { round, first, pieces, .. } => {
                    let data = &pieces.concat();
                    self.place_frame(vm, PageFrame::Raw { round, first, data })?;
                }
                ScatteredFrame::Whole(frame) => completed.extend(self.frame(vm, stream, frame)?),
            }
        }
        self.referred.write(vm)?;
        Ok(completed)
    }

    /// Returns the verification hash of the received memory, or `None` if no page hashes are kept.
    #[must_use]
    pub fn proof(&mut self) -> Option<MemoryProof> {
        self.hashes.as_mut().map(PageHashes::combine)
    }

    /// Returns the sample of pages that memory verification covers, if any.
    #[must_use]
    pub fn sample(&self) -> Option<Sample> {
        match self.keeps {
            KeepHashes::Of(sample) => Some(sample),
            KeepHashes::No => None,
        }
    }

    /// Brings the memory verification hashes up to date now, so that [`Self::proof`] has less to compute later.
    pub fn settle(&mut self) {
        if let Some(hashes) = &mut self.hashes {
            hashes.settle();
        }
    }

    fn frame<V: TargetVm>(
        &mut self,
        vm: &V,
        stream: u8,
        frame: PageFrame<'_>,
    ) -> Result<Option<Round>, ApplyError> {
        if self.on_demand.is_some() {
            return self.place_frame(vm, frame).map(|()| None);
        }
        match frame {
            PageFrame::Zero { round, first, count } => {
                self.admit(stream, round, first, u64::from(count))?;
                self.zero(vm, round, first.0..first.0 + u64::from(count))?;
            }
            // Frames of uncompressed pages normally arrive as scattered buffers and take another path; this arm handles
            // contiguous ones.
            PageFrame::Raw { round, first, data } => {
                self.admit(stream, round, first, (data.len() / PAGE_BYTES) as u64)?;
                self.write(vm, round, first, data)?;
            }
            PageFrame::Compressed { compression, round, first, count, block } => {
                self.admit(stream, round, first, u64::from(count))?;
                self.unpack(compression, (first, count), block, |this, pages| {
                    this.write(vm, round, first, pages)
                })?;
            }
            PageFrame::Delta { round, page, base, block } => {
                self.admit(stream, round, page, 1)?;
                self.delta(vm, round, page, base, block)?;
            }
            PageFrame::Reference { round, page, source, hash } => {
                self.admit(stream, round, page, 1)?;
                self.reference(vm, round, page, source, hash)?;
            }
            PageFrame::Kept { round, first, count } => {
                self.admit(stream, round, first, u64::from(count))?;
                self.keep(round, first.0..first.0 + u64::from(count))?;
            }
            PageFrame::RoundEnd { round, pages } => return self.round_end(stream, round, pages),
        }
        Ok(None)
    }

    fn place_frame<V: TargetVm>(&mut self, vm: &V, frame: PageFrame<'_>) -> Result<(), ApplyError> {
        // Ignore a pre-copy frame that arrives after post-copy has begun, because its pages are out of date.
        if self.on_demand.as_ref().is_some_and(|on_demand| frame.round() < on_demand.round) {
            return Ok(());
        }
        match frame {
            PageFrame::Zero { round, first, count } => {
                let zeros = [0; PAGE_BYTES];
                self.check_range(first, u64::from(count))?;
                (0..u64::from(count)).try_for_each(|page| self.place(vm, round, first.0 + page, &zeros))
            }
            PageFrame::Raw { round, first, data } => self.place(vm, round, first.0, data),
            PageFrame::Compressed { compression, round, first, count, block } => {
                self.unpack(compression, (first, count), block, |this, pages| {
                    this.place(vm, round, first.0, pages)
                })
            }
            // In post-copy, reject frames that are decoded from memory already on the target, since the running guest
            // may have changed it.
            PageFrame::Delta { page, .. }
            | PageFrame::Reference { page, .. }
            | PageFrame::Kept { first: page, .. } => Err(ApplyError::NotWhole { page }),
            // Ignore end-of-round frames, since post-copy tracks its completion per page.
            PageFrame::RoundEnd { .. } => Ok(()),
        }
    }

    /// Decompresses a run of pages and passes them to `store`.
    fn unpack(
        &mut self,
        compression: Compression,
        (first, count): (PageIndex, u32),
        block: &[u8],
        store: impl FnOnce(&mut Self, &[u8]) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let mut unpacked = std::mem::take(&mut self.unpacked);
        let pages = &mut unpacked[..count as usize * PAGE_BYTES];
        let is_valid = self.decompressor.decompress(compression, block, pages);
        let stored = if is_valid { store(self, pages) } else { Err(ApplyError::Block { first }) };
        self.unpacked = unpacked;
        stored
    }

    /// Installs received post-copy pages in guest memory. Skips those that are no longer missing, because the guest may
    /// have written to them.
    fn place<V: TargetVm>(
        &mut self,
        vm: &V,
        round: Round,
        first: u64,
        data: &[u8],
    ) -> Result<(), ApplyError> {
        let count = (data.len() / PAGE_BYTES) as u64;
        self.check_range(PageIndex(first), count)?;
        let Some(on_demand) = &mut self.on_demand else { return Ok(()) };
        if round != on_demand.round {
            return Err(ApplyError::RoundOrder { found: round, ended: on_demand.round });
        }
        let mut at = first;
        while at < first + count {
            let is_missing = |page: &u64| on_demand.missing.contains(PageIndex(*page));
            let run = (at..first + count).take_while(is_missing).count() as u64;
            if run > 0 {
                let bytes = (at - first) as usize * PAGE_BYTES..(at + run - first) as usize * PAGE_BYTES;
                vm.place_pages(PageIndex(at), &data[bytes])?;
                (at..at + run).for_each(|page| on_demand.missing.remove(PageIndex(page)));
                on_demand.left -= run;
            }
            at += run + 1;
        }
        Ok(())
    }

    fn check_range(&self, first: PageIndex, count: u64) -> Result<(), ApplyError> {
        let page_count = self.written.page_count();
        match first.0.checked_add(count) {
            Some(end) if end <= page_count => Ok(()),
            _ => Err(ApplyError::OutOfRange { first, count, page_count }),
        }
    }

    fn delta<V: TargetVm>(
        &mut self,
        vm: &V,
        round: Round,
        page: PageIndex,
        base: Round,
        block: &[u8],
    ) -> Result<(), ApplyError> {
        let held = Round(self.rounds.get(page.0));
        if held > round {
            return Ok(());
        }
        if held != base {
            return Err(ApplyError::Base { page, base, held });
        }
        let (mut content, mut changed) = ([0; PAGE_BYTES], [0; PAGE_BYTES]);
        match lz4_flex::block::decompress_into(block, &mut changed) {
            Ok(PAGE_BYTES) => {}
            _ => return Err(ApplyError::Block { first: page }),
        }
        vm.read_pages(page, &mut content)?;
        content.iter_mut().zip(&changed).for_each(|(byte, change)| *byte ^= change);
        self.write(vm, round, page, &content)
    }

    fn reference<V: TargetVm>(
        &mut self,
        vm: &V,
        round: Round,
        page: PageIndex,
        source: PageIndex,
        hash: MemoryHash,
    ) -> Result<(), ApplyError> {
        if self.rounds.get(page.0) > round.0 {
            return Ok(());
        }
        let is_written = self.written.contains(source);
        let content = self.referred.content(vm, source, hash, is_written)?;
        let content = content.ok_or(ApplyError::Reference { page, source_page: source })?;
        self.referred.put(vm, page, content)?;
        self.accept(page.0, round);
        self.written.insert(page);
        if let Some(hashes) = &mut self.hashes {
            hashes.set_hash(page, hash);
        }
        Ok(())
    }

    /// Accepts pages that the source reports as unchanged from the target's retained memory image. Fails for a page
    /// that was already received in this migration.
    fn keep(&mut self, round: Round, pages: Range<u64>) -> Result<(), ApplyError> {
        for page in pages {
            let is_first = self.rounds.get(page) == 0;
            if !is_first || !self.written.contains(PageIndex(page)) {
                return Err(ApplyError::NotKept { page: PageIndex(page) });
            }
            self.accept(page, round);
        }
        Ok(())
    }

    /// Checks that a frame's page range and migration round are valid for its stream, and adds its pages to the
    /// stream's count.
    fn admit(&mut self, stream: u8, round: Round, first: PageIndex, count: u64) -> Result<(), ApplyError> {
        self.check_range(first, count)?;
        let progress = self.streams.get_mut(usize::from(stream)).ok_or(ApplyError::Stream { stream })?;
        if round.0 != progress.ended.0.saturating_add(1) {
            return Err(ApplyError::RoundOrder { found: round, ended: progress.ended });
        }
        progress.pages = progress.pages.saturating_add(count);
        Ok(())
    }

    /// Returns whether the copy of `page` sent in `round` is at least as recent as the copy already received. If so,
    /// records `round` for the page.
    fn accept(&mut self, page: u64, round: Round) -> bool {
        let is_newer = self.rounds.get(page) <= round.0;
        if is_newer {
            self.rounds.set(page, round.0);
        }
        is_newer
    }

    /// Like [`Self::write`], but takes scattered buffers and avoids concatenating them.
    fn write_pieces<V: TargetVm>(
        &mut self,
        vm: &V,
        round: Round,
        pages: Range<PageIndex>,
        pieces: &[Bytes],
    ) -> Result<(), ApplyError> {
        let (first, pages) = (pages.start, pages.start.0..pages.end.0);
        let is_newer = |page: u64| self.rounds.get(page) <= round.0;
        if !pages.clone().all(is_newer) {
            return self.write(vm, round, first, &pieces.concat());
        }
        for page in pages {
            self.rounds.set(page, round.0);
            self.written.insert(PageIndex(page));
            if let Some(hashes) = &mut self.hashes
                && hashes.sample().contains(PageIndex(page))
            {
                let start = (page - first.0) as usize * PAGE_BYTES;
                copy_out(pieces, start, &mut self.unpacked[..PAGE_BYTES]);
                hashes.set(PageIndex(page), &self.unpacked[..PAGE_BYTES]);
            }
        }
        Ok(vm.write_pieces(first, pieces)?)
    }

    fn write<V: TargetVm>(
        &mut self,
        vm: &V,
        round: Round,
        first: PageIndex,
        data: &[u8],
    ) -> Result<(), ApplyError> {
        let mut fresh = 0..0;
        for (index, content) in data.chunks_exact(PAGE_BYTES).enumerate() {
            let page = first.0 + index as u64;
            if !self.accept(page, round) {
                Self::write_part(vm, first, data, &fresh)?;
                fresh = index + 1..index + 1;
                continue;
            }
            fresh.end = index + 1;
            self.written.insert(PageIndex(page));
            if let Some(hashes) = &mut self.hashes {
                hashes.set(PageIndex(page), content);
            }
        }
        Ok(Self::write_part(vm, first, data, &fresh)?)
    }

    fn write_part<V: TargetVm>(
        vm: &V,
        first: PageIndex,
        data: &[u8],
        part: &Range<usize>,
    ) -> Result<(), VmError> {
        if part.is_empty() {
            return Ok(());
        }
        let bytes = &data[part.start * PAGE_BYTES..part.end * PAGE_BYTES];
        vm.write_pages(PageIndex(first.0 + part.start as u64), bytes)
    }

    fn zero<V: TargetVm>(&mut self, vm: &V, round: Round, pages: Range<u64>) -> Result<(), ApplyError> {
        let mut cleared = pages.start..pages.start;
        for page in pages.clone() {
            let held_something = self.accept(page, round) && self.written.contains(PageIndex(page));
            if held_something {
                self.written.remove(PageIndex(page));
                if let Some(hashes) = &mut self.hashes {
                    hashes.set_zero(PageIndex(page));
                }
                cleared.end = page + 1;
            } else {
                Self::zero_part(vm, &cleared)?;
                cleared = page + 1..page + 1;
            }
        }
        Ok(Self::zero_part(vm, &cleared)?)
    }

    fn zero_part<V: TargetVm>(vm: &V, part: &Range<u64>) -> Result<(), VmError> {
        if part.is_empty() { Ok(()) } else { vm.zero_pages(PageIndex(part.start)..PageIndex(part.end)) }
    }

    fn round_end(&mut self, stream: u8, round: Round, announced: u64) -> Result<Option<Round>, ApplyError> {
        self.admit(stream, round, PageIndex(0), 0)?;
        let progress = &mut self.streams[usize::from(stream)];
        let received = std::mem::take(&mut progress.pages);
        progress.ended = round;
        if announced != received {
            return Err(ApplyError::PageTotal { round, announced, received });
        }
        let slowest = self.streams.iter().map(|progress| progress.ended).min().unwrap_or(Round(0));
        if slowest <= self.completed {
            return Ok(None);
        }
        self.completed = slowest;
        if slowest == Round(1)
            && let Some(first) = self.rounds.first_missing()
        {
            return Err(ApplyError::Missing { first });
        }
        Ok(Some(slowest))
    }
}

/// Fills `out` from the scattered `pieces`, starting at byte offset `start`.
fn copy_out(pieces: &[Bytes], start: usize, out: &mut [u8]) {
    let (mut skip, mut done) = (start, 0);
    for piece in pieces {
        let from = skip.min(piece.len());
        skip -= from;
        let part = (piece.len() - from).min(out.len() - done);
        out[done..done + part].copy_from_slice(&piece[from..from + part]);
        done += part;
    }
    assert_eq!(done, out.len(), "the buffers are shorter than the page range");
}

/// Adapter that exposes the target VM's memory to the full re-hash. It reads every page, including non-resident ones.
#[derive(Debug)]
pub struct TargetMemory<'a, V>(pub &'a V);

impl<V: TargetVm> HashedMemory for TargetMemory<'_, V> {
    fn page_count(&self) -> u64 {
        self.0.page_count()
    }
    fn present(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        Ok(vec![range])
    }
    fn read(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.0.read_pages(first, out)
    }
}

#[cfg(test)]
mod tests;
