//! Splits a block request into chunks that the backend accepts, and completes it when all have finished.
//!
//! ```text
//!                      ┌ chunk ─┐
//!  guest's request ────┼ chunk ─┼──▶ backend ──▶ all finished ──▶ one completion
//!                      └ chunk ─┘
//! ```
//! Guests send larger requests than a backend accepts: Linux up to 1,280 KiB, and 4 MiB since 6.17. Each request always
//! has one chunk in flight, and more if the device has spare permits. No new chunk starts after a failure.
//!
//! Invariant: only the thread that set `is_driven` submits chunks, so a backend that completes synchronously is never
//! re-entered from its own completion.

use super::request::TransferKind;
use bytes::Bytes;
use guest_io::{BlockBackend, BlockError};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum size of one discard or unmapping write-zeroes chunk, so that none occupies the store for long.
pub const CLEAR_BYTES_MAX: u64 = 128 << 20;

/// The interface that a chunked block transfer needs from the virtio device whose request it executes.
pub trait Requester: Clone + Send + Sync + 'static {
    /// Handle of a request that was taken from a queue and awaits completion.
    type Ticket: Send + Sync;
    /// Permit for one additional in-flight chunk of a request; the first chunk needs none. Released on drop.
    type Spare: Send;

    /// Returns the block backend that executes the chunks of a request.
    fn backend(&self) -> &dyn BlockBackend;
    /// Returns the maximum chunk size, a positive multiple of the sector size.
    fn transfer_bytes_max(&self) -> u64;
    /// Acquires a permit to put one more chunk of a request in flight, if one is free.
    fn spare(&self) -> Option<Self::Spare>;
    /// Returns whether the guest still expects this request's completion, i.e. hasn't reset the device.
    fn awaits(&self, ticket: &Self::Ticket) -> bool;
    /// Reads `len` bytes of a request's data from guest memory, starting at offset `at`.
    fn get(&self, ticket: &Self::Ticket, at: usize, len: usize) -> Result<Bytes, BlockError>;
    /// Writes data at offset `at` of a request's buffers. Does nothing if the guest has reset the device.
    fn put(&self, ticket: &Self::Ticket, at: usize, data: Option<&[u8]>) -> Result<(), BlockError>;
    /// Completes a guest's block request with the number of bytes written to guest memory, or with an error.
    fn complete(&self, ticket: &Self::Ticket, result: Result<usize, BlockError>);
}

/// An in-flight block request.
pub struct Transfer<D: Requester> {
    device: D,
    ticket: D::Ticket,
    work: TransferKind,
    range: Range<u64>,
    chunk_bytes_max: u64,
    /// Buffer of zeros for write-zeroes requests that keep their space allocated.
    zeros: Bytes,
    progress: Mutex<Progress>,
}

struct Progress {
    /// Disk offset of the next chunk.
    next: u64,
    in_flight: u32,
    failure: Option<BlockError>,
    is_driven: bool,
}

impl<D: Requester> Transfer<D> {
    /// Starts the chunked I/O for a guest's block request, and completes the request when all chunks are done.
    pub fn begin(device: D, ticket: D::Ticket, work: TransferKind, range: Range<u64>) {
        let piece_bytes_max = match work {
            TransferKind::Read | TransferKind::Write | TransferKind::Zero => device.transfer_bytes_max(),
            TransferKind::Discard | TransferKind::Free => CLEAR_BYTES_MAX,
        };
        let zeros = match work {
            TransferKind::Zero => vec![0; len_of(&(0..piece_bytes_max.min(range.end - range.start)))].into(),
            _ => Bytes::new(),
        };
        let progress = Progress { next: range.start, in_flight: 0, failure: None, is_driven: false };
        let progress = Mutex::new(progress);
        Arc::new(Self { device, ticket, work, range, chunk_bytes_max: piece_bytes_max, zeros, progress })
            .drive();
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Submits the block request's next chunks to the backend, as far as the in-flight limit allows. Completes the
    /// request once all chunks have finished.
    fn drive(self: Arc<Self>) {
        loop {
            let mut progress = self.progress();
            progress.is_driven = true;
            let is_last = progress.next == self.range.end || progress.failure.is_some();
            if is_last && progress.in_flight == 0 {
                let failure = progress.failure.take();
                drop(progress);
                return self.end(failure);
            }
            let spare = if is_last || progress.in_flight == 0 { None } else { self.device.spare() };
            if progress.in_flight > 0 && spare.is_none() {
                progress.is_driven = false;
                return;
            }
            let piece = progress.next..self.chunk_end(progress.next);
            progress.next = piece.end;
            progress.in_flight += 1;
            drop(progress);
            self.submit(piece, spare);
        }
    }

    /// Returns the end of the chunk that starts at `start`. Chunks end at multiples of their size, so only the first
    /// and last can split a store block.
    fn chunk_end(&self, start: u64) -> u64 {
        let end = (start / self.chunk_bytes_max + 1).saturating_mul(self.chunk_bytes_max);
        end.min(self.range.end)
    }

    fn submit(self: &Arc<Self>, piece: Range<u64>, spare: Option<D::Spare>) {
        let transfer = self.clone();
        let ended = move |result| {
            drop(spare);
            transfer.ended(result);
        };
        // If the guest has reset the device since this request began, skip its remaining chunks, because the reset
        // waits for it to end.
        if piece.start > self.range.start && !self.device.awaits(&self.ticket) {
            return ended(Err(BlockError::Io { cause: "the guest has reset the disk".to_owned() }));
        }
        let (offset, len) = (piece.start, len_of(&piece));
        let at = len_of(&(self.range.start..piece.start));
        let backend = self.device.backend();
        match self.work {
            TransferKind::Read => {
                let transfer = self.clone();
                let put = move |data: Bytes| transfer.device.put(&transfer.ticket, at, data.get(..len));
                backend.read(offset, len, Box::new(move |data| ended(data.and_then(put))));
            }
            TransferKind::Write => match self.device.get(&self.ticket, at, len) {
                Ok(data) => backend.write(offset, data, Box::new(ended)),
                Err(error) => ended(Err(error)),
            },
            TransferKind::Zero => backend.write(offset, self.zeros.slice(..len), Box::new(ended)),
            TransferKind::Discard => backend.discard(offset, piece.end - piece.start, Box::new(ended)),
            TransferKind::Free => backend.write_zeroes(offset, piece.end - piece.start, Box::new(ended)),
        }
    }

    fn ended(self: Arc<Self>, result: Result<(), BlockError>) {
        let mut progress = self.progress();
        progress.in_flight -= 1;
        if let Err(error) = result {
            progress.failure.get_or_insert(error);
        }
        let is_driven = progress.is_driven;
        drop(progress);
        if !is_driven {
            self.drive();
        }
    }

    fn end(&self, failure: Option<BlockError>) {
        let written = if self.work == TransferKind::Read { len_of(&self.range) } else { 0 };
        self.device.complete(&self.ticket, failure.map_or(Ok(written), Err));
    }
}

/// Returns the length of a byte range within a descriptor chain, as a `usize`.
fn len_of(range: &Range<u64>) -> usize {
    usize::try_from(range.end - range.start).expect("a chain has less than 4 GiB")
}
