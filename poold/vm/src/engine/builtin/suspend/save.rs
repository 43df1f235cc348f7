//! Saves a running VM's memory and state to a volume.
//!
//! ```text
//!  all pages ─▶ dirty pages, in rounds ── few are left, or no progress ──▶ pause ─▶ the last pages, the state, flush
//! ```
//! This works like a pre-copy migration, but each page has a fixed offset, so the volume holds it once however often it
//! is written.

use crate::engine::builtin::outgoing::OutgoingVm;
use crate::engine::suspend::save::{SaveError, SaveJob, Saver, is_last_round};
use crate::volumes::LastSequences;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use migrate::{PAGE_BYTES, PageBitmap, SourceVm as _, VmError};
use proto::PageIndex;
use proto::limits::STORED_STATE_BYTES;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use storage::owner::VolumeError;
use vmm::state::stored;

/// Number of dirty bitmap words whose pages are read and saved as one part: 4 MiB of guest memory.
const PART_WORDS: usize = 16;

/// Number of 4 MiB parts of guest memory written concurrently. It hides the latency to the replicas and bounds the
/// memory used for buffers.
const PARTS_IN_FLIGHT: usize = 4;

const PAGE: u64 = PAGE_BYTES as u64;

/// Content of a run of pages: data, or all zeros.
enum Piece {
    Content { first: PageIndex, data: Bytes },
    Empty(Range<PageIndex>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Round {
    /// The first pass over guest memory. The volume is still empty, so zero pages are skipped.
    First,
    Later,
}

impl Saver for OutgoingVm {
    fn save(self: Arc<Self>, job: &SaveJob) -> BoxFuture<'_, Result<LastSequences, SaveError>> {
        Box::pin(async move { Writer { vm: self, job }.save().await })
    }

    fn abandon(&self) -> Result<(), VmError> {
        self.resume()?;
        self.stop_dirty_tracking()
    }
}

struct Writer<'a> {
    vm: Arc<OutgoingVm>,
    job: &'a SaveJob,
}

impl Writer<'_> {
    async fn save(&self) -> Result<LastSequences, SaveError> {
        let pages = self.vm.page_count();
        self.job.check_size(pages * PAGE + STORED_STATE_BYTES)?;
        let vm = self.vm.clone();
        self.job.calls.make(move || vm.start_dirty_tracking()).await?;
        let mut dirty = self.dirty().await?;
        for round in 1.. {
            let before = dirty.count();
            self.copy(dirty, if round == 1 { Round::First } else { Round::Later }).await?;
            // Fetch the dirty pages for the next round. Leaving the loop after this loses no page, because a dirty bit
            // stays set until its page is copied.
            dirty = self.dirty().await?;
            let left = dirty.count();
            tracing::info!(round, before, left, "finished a round of saving memory pages");
            if is_last_round(round, before, left) {
                break;
            }
        }
        let paused = self.vm.pause_and_drain(migrate::PauseMode::Drain).await?;
        let vm = self.vm.clone();
        // Save the VM's state before fetching the dirty pages for the last time, because saving may write to guest
        // memory.
        let state = self.job.calls.make(move || vm.save_state()).await?;
        self.copy(self.dirty().await?, Round::Later).await?;
        self.job.volume.write(pages * PAGE, Bytes::from(stored::write(&state, pages))).await?;
        self.job.volume.flush().await?;
        Ok(paused.last_sequences)
    }

    async fn dirty(&self) -> Result<PageBitmap, SaveError> {
        let vm = self.vm.clone();
        let fetch = move || {
            let mut dirty = PageBitmap::new(vm.page_count());
            vm.fetch_dirty(&mut dirty).map(|()| dirty)
        };
        self.job.calls.make(fetch).await
    }

    /// Writes the current content of `pages` to the volume.
    async fn copy(&self, pages: PageBitmap, round: Round) -> Result<(), SaveError> {
        self.job.counts.left.store(pages.count() * PAGE, Ordering::Relaxed);
        let (words, pages) = (pages.words().len(), Arc::new(pages));
        let parts = (0..words).step_by(PART_WORDS).map(|start| start..words.min(start + PART_WORDS));
        let parts: Vec<Range<usize>> = parts.filter(|part| pages.count_in(part.clone()) > 0).collect();
        // Read guest memory one part at a time, while earlier parts are being written to the volume.
        let read = stream::iter(parts).then(|part| {
            let (vm, pages) = (self.vm.clone(), pages.clone());
            self.job
                .calls
                .make(move || Ok((pages.count_in(part.clone()), read_part(&vm, &pages, part, round)?)))
        });
        let write = |(count, pieces): (u64, Vec<Piece>)| async move {
            for piece in pieces {
                self.write(piece).await?;
            }
            self.job.counts.done.fetch_add(count * PAGE, Ordering::Relaxed);
            self.job.counts.left.fetch_sub(count * PAGE, Ordering::Relaxed);
            Ok::<(), SaveError>(())
        };
        read.try_for_each_concurrent(PARTS_IN_FLIGHT, write).await
    }

    async fn write(&self, piece: Piece) -> Result<(), VolumeError> {
        match piece {
            Piece::Content { first, data } => self.job.volume.write(first.0 * PAGE, data).await,
            Piece::Empty(run) => {
                let (start, end) = (run.start.0 * PAGE, run.end.0 * PAGE);
                self.job.volume.write_zeroes(start, end - start).await
            }
        }
    }
}

/// Reads the dirty pages in a range of bitmap words. Their bits are cleared first, so any later write is caught by the
/// next round.
fn read_part(
    vm: &OutgoingVm,
    pages: &PageBitmap,
    words: Range<usize>,
    round: Round,
) -> Result<Vec<Piece>, VmError> {
    vm.clear_dirty(words.start, &pages.words()[words.clone()])?;
    let mut pieces = Vec::new();
    for run in pages.runs(words) {
        let mut next = run.start;
        for there in vm.resident(run.clone())? {
            push_empty(&mut pieces, next..there.start, round);
            let count = usize::try_from(there.end.0 - there.start.0).expect("a part of memory");
            let mut content = BytesMut::zeroed(count * PAGE_BYTES);
            vm.read_pages(there.start, &mut content)?;
            split(&mut pieces, there.start, &content.freeze(), round);
            next = there.end;
        }
        push_empty(&mut pieces, next..run.end, round);
    }
    Ok(pieces)
}

fn push_empty(pieces: &mut Vec<Piece>, run: Range<PageIndex>, round: Round) {
    if round == Round::Later && run.start < run.end {
        pieces.push(Piece::Empty(run));
    }
}

/// Splits `content` into runs of zero pages and runs of data pages.
fn split(pieces: &mut Vec<Piece>, first: PageIndex, content: &Bytes, round: Round) {
    const ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
    let is_empty = |page: usize| content[page * PAGE_BYTES..(page + 1) * PAGE_BYTES] == ZEROS;
    let count = content.len() / PAGE_BYTES;
    let mut start = 0;
    while start < count {
        let empty = is_empty(start);
        let end = (start + 1..count).find(|page| is_empty(*page) != empty).unwrap_or(count);
        let index = |page: usize| PageIndex(first.0 + page as u64);
        if empty {
            push_empty(pieces, index(start)..index(end), round);
        } else {
            let data = content.slice(start * PAGE_BYTES..end * PAGE_BYTES);
            pieces.push(Piece::Content { first: index(start), data });
        }
        start = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_zeros_take_no_space_and_take_the_place_of_what_was_there() {
        let mut content = vec![0; 6 * PAGE_BYTES];
        for page in [1, 2, 4] {
            content[page * PAGE_BYTES + 7] = 1;
        }
        let content = Bytes::from(content);
        let pieces = |round| {
            let mut pieces = Vec::new();
            split(&mut pieces, PageIndex(100), &content, round);
            let shown = pieces.into_iter().map(|piece| match piece {
                Piece::Content { first, data } => (first.0, first.0 + data.len() as u64 / PAGE, true),
                Piece::Empty(run) => (run.start.0, run.end.0, false),
            });
            shown.collect::<Vec<_>>()
        };
        assert_eq!(pieces(Round::First), [(101, 103, true), (104, 105, true)]);
        let later = [(100, 101, false), (101, 103, true), (103, 104, false), (104, 105, true)];
        assert_eq!(pieces(Round::Later), [&later[..], &[(105, 106, false)]].concat());
    }
}
