//! Frees guest memory that holds only zeros.
//!
//! QEMU reads every page when it saves the guest or loads a plain stream, and reading shared memory allocates it. Without
//! this, the guest would occupy its full size after a snapshot, a resume or an aborted migration.

use super::QemuEngine;
use super::error::QemuError;
use super::keeper::Request;
use super::os::{lock, spawn};
use guest_memory::{Memory, MemoryError};
use migrate::{PAGE_BYTES, proof::is_zero};
use proto::{PageIndex, limits::HUGE_PAGE_BYTES};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Memory is freed in whole huge pages, so that none is split.
const PIECE_PAGES: u64 = HUGE_PAGE_BYTES / PAGE_BYTES as u64;
/// Number of pieces that are freed while QEMU is stopped once, which takes about two milliseconds.
const PIECES_PER_STOP: usize = 8;
/// Time for which QEMU runs after such a stop, as a multiple of it.
const RUN_FACTOR: u32 = 9;
/// Time before a gradual trim begins, which keeps it out of the downtime of an arrival.
const DELAY: Duration = Duration::from_secs(1);

fn is_resident_zeros(memory: &Memory, piece: &Range<PageIndex>) -> Result<bool, MemoryError> {
    let mut content = [0; 16 * PAGE_BYTES];
    if memory.resident(piece.clone())? != [piece.clone()] {
        return Ok(false);
    }
    for first in (piece.start.0..piece.end.0).step_by(content.len() / PAGE_BYTES) {
        memory.read_file(PageIndex(first), &mut content)?;
        if !content.chunks_exact(PAGE_BYTES).all(is_zero) {
            return Ok(false);
        }
    }
    Ok(true)
}

impl QemuEngine {
    /// Trims the memory of a guest that never runs here again. Blocks.
    pub(super) fn trim_now(&self) {
        self.trim(|memory, pieces| {
            Ok(pieces.iter().try_for_each(|it| memory.zero_pages(it.clone())).map(|()| true)?)
        });
    }

    /// Trims the memory in the background, until the next migration or save begins. Post-copy must not be
    /// running, because it writes while QEMU is stopped.
    pub(super) fn trim_gradually(&self) {
        let (engine, turn) = (self.shared(), self.trim_turn.fetch_add(1, Ordering::SeqCst) + 1);
        let free = move |engine: &Self, memory: &Memory, pieces: &[Range<PageIndex>]| {
            let stopping = lock(&engine.stopping_process);
            if engine.trim_turn.load(Ordering::SeqCst) != turn {
                return Ok(false);
            }
            // The guest may have written since the first check, and must not write between this one and the discard.
            let begun = Instant::now();
            engine.keeper.call(&Request::Rest { until_ns: u64::MAX })?;
            let freed = pieces.iter().try_for_each(|piece| {
                if is_resident_zeros(memory, piece)? { memory.zero_pages(piece.clone()) } else { Ok(()) }
            });
            engine.keeper.call(&Request::Rest { until_ns: 0 })?;
            drop(stopping);
            std::thread::sleep(begun.elapsed() * RUN_FACTOR);
            Ok(freed.map(|()| true)?)
        };
        let work = move || {
            std::thread::sleep(DELAY);
            engine.trim(|memory, pieces| free(&engine, memory, pieces));
        };
        if let Err(error) = spawn("qemu-trim", work) {
            tracing::warn!(%error, "can't free the guest's unused memory");
        }
    }

    /// Ends a trim in the background. It won't stop QEMU once this has returned.
    pub(super) fn end_trim(&self) {
        let _stopping = lock(&self.stopping_process);
        self.trim_turn.fetch_add(1, Ordering::SeqCst);
    }

    /// Passes the pieces that hold only zeros to `free`, until that returns `false`.
    fn trim(&self, free: impl Fn(&Memory, &[Range<PageIndex>]) -> Result<bool, QemuError>) {
        let trim_all = || {
            for memory in
                self.memory.areas.iter().map(|area| &*area.memory).filter(|it| !it.pages().is_huge())
            {
                let (count, mut pieces) = (memory.page_count() / PIECE_PAGES, Vec::new());
                for number in 0..count {
                    let piece = PageIndex(number * PIECE_PAGES)..PageIndex((number + 1) * PIECE_PAGES);
                    pieces.extend(is_resident_zeros(memory, &piece)?.then_some(piece));
                    let is_due =
                        pieces.len() == PIECES_PER_STOP || (number + 1 == count && !pieces.is_empty());
                    if is_due && !free(memory, &std::mem::take(&mut pieces))? {
                        return Ok(());
                    }
                }
            }
            Ok::<_, QemuError>(())
        };
        if let Err(error) = trim_all() {
            tracing::debug!(%error, "the guest's unused memory was not freed");
        }
    }
}
