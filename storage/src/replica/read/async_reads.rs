//! Asynchronous block reads, which occupy no thread while they wait for the disk.
//!
//! ```text
//!  lookup (locked) ─▶ runs of contiguous blocks ────────▶ disk, unlocked ─▶ done ─▶ the waiter verifies each block
//!   └ ▲ pages of the map are read, unlocked                                         └ anything wrong ─▶ the same read again, locked
//! ```
//! The waiter verifies the checksums, not the disk's thread: data fresh from the disk is in no CPU cache, and every CPU
//! that touches it has to fetch it again.
//!
//! Invariant: code on the disk's thread never blocks; any blocking work is left to the waiter.
//!
//! Between the lookup and the disk read, a block may be overwritten and its segment recycled. The data then fails its
//! checksum and is reread under the catalog lock, which keeps segments from being removed.

use super::reader::{BlockLookup, Reader, ViewRead, resolve_blocks};
use crate::log::disk::{aligned, freeze_buffer};
use crate::log::{Location, block_checksum};
use crate::map::{BlockVersion, Content, InMemory, MissingPage};
use crate::replica::merged::Precision;
use crate::replica::state::WriteRefused;
use crate::replica::views::ResolvedBlock;
use crate::types::View;
use bytes::{Bytes, BytesMut};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, VolumeId};

/// Maximum number of times that an asynchronous read waits for block map pages to load. A read waits five times per
/// layer and normally visits few layers. Beyond the limit, the caller finishes the read synchronously. The limit bounds
/// the stack depth, since a disk that completes reads at once nests all their callbacks.
const ROUNDS_MAX: u32 = 100;

/// The result of a read from a replica. The outer error means that the replica refused the requesting owner; the inner
/// error is an I/O failure.
pub type ReadResult = Result<io::Result<Blocks>, WriteRefused>;

/// The blocks that a read from a replica returns.
#[derive(Debug)]
pub struct Blocks {
    /// The concatenated data of the blocks that were read.
    pub data: Bytes,
    /// For each block read, its version and whether it is all zeros. Empty unless the read requested versions.
    pub versions: Vec<(BlockVersion, bool)>,
}

/// Selects whether a read also returns block versions, and whether it bypasses the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    Data,
    /// Read the data but bypass the page cache, because the data won't be read again.
    DataOnce,
    /// Read the data and also return the version of each block.
    Versions,
}

/// The outcome of an asynchronous read. The requester turns it into the final result by calling `verified`.
pub enum ReadOutcome {
    /// The read's final result, which needs no checksum verification.
    Ready(ReadResult),
    /// The read could not be completed asynchronously, and must be repeated under the catalog lock.
    Retry(AsyncRead),
    /// Blocks from the disk whose checksums have yet to be verified.
    Unverified(Unverified),
}

impl ReadOutcome {
    /// Verifies the checksums of an asynchronous read and returns its data. On a mismatch, repeats the read
    /// synchronously on this thread.
    pub fn verified(self) -> ReadResult {
        match self {
            Self::Ready(result) => result,
            Self::Retry(wanted) => wanted.read_blocking(),
            Self::Unverified(Unverified { wanted, runs, data }) => {
                if runs.iter().all(|run| run.is_intact(&data[wanted.range(run)])) {
                    Ok(Ok(Blocks { data: freeze_buffer(data), versions: wanted.versions }))
                } else {
                    wanted.read_blocking()
                }
            }
        }
    }
}

/// Blocks that were read but not yet checked against their checksums.
pub struct Unverified {
    wanted: AsyncRead,
    runs: Vec<Run>,
    /// The contents of all requested blocks; blocks outside `runs` are zero.
    data: BytesMut,
}

/// An asynchronous read in progress.
pub struct AsyncRead {
    reader: Reader,
    asked: ViewRead,
    detail: ReadMode,
    /// Each block's version and whether it is zero, as found in the block map; empty unless the read requested
    /// versions.
    versions: Vec<(BlockVersion, bool)>,
    /// Number of times that this read has waited for map pages.
    rounds: u32,
}

/// The result of looking up where the blocks of a read are stored in the log.
enum AddressLookup {
    Known(Vec<Run>),
    /// The lookup needs the listed map pages, which must be loaded first.
    Missing(Vec<MissingPage>),
    /// The asynchronous path can't read these blocks; they must be read under the catalog lock.
    Unclear,
}

/// Consecutive blocks of a volume that are also stored contiguously in the log.
struct Run {
    /// The volume that wrote the blocks, which is an input to their checksums.
    volume: VolumeId,
    first: u64,
    location: Location,
    checksums: Vec<u64>,
}

/// Assembles the result of one volume read from its disk reads as they complete.
struct Gathering(Mutex<GatheringState>);

struct GatheringState {
    data: BytesMut,
    /// The runs of blocks that have been read so far.
    runs: Vec<Run>,
    missing: usize,
    failed: bool,
    /// The read request and its completion callback. `None` once the last run of blocks has been read.
    end: Option<(AsyncRead, Done)>,
}

type Done = Box<dyn FnOnce(ReadOutcome) + Send>;

impl Reader {
    /// Reads blocks asynchronously for an owner at `epoch`. Calls `done` either immediately or on the disk's thread.
    pub fn read_async(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        view: View,
        (blocks, detail): (Range<BlockIndex>, ReadMode),
        done: impl FnOnce(ReadOutcome) + Send + 'static,
    ) {
        let asked = ViewRead { volume, epoch, view, blocks };
        let wanted = AsyncRead { reader: self.clone(), asked, detail, versions: Vec::new(), rounds: 0 };
        wanted.begin(Box::new(done));
    }
}

impl AsyncRead {
    /// Looks up the blocks' addresses and submits the disk reads. If map pages are not cached, loads them and retries.
    fn begin(mut self, done: Done) {
        match self.look_up() {
            Err(refused) => done(ReadOutcome::Ready(Err(refused))),
            Ok(AddressLookup::Known(runs)) => self.read(runs, done),
            Ok(AddressLookup::Missing(pages)) if self.rounds < ROUNDS_MAX => {
                self.rounds += 1;
                let reader = self.reader.clone();
                reader.fetch_async(pages, move |have_come| match have_come {
                    true => self.begin(done),
                    false => done(ReadOutcome::Retry(self)),
                });
            }
            Ok(AddressLookup::Missing(_) | AddressLookup::Unclear) => done(ReadOutcome::Retry(self)),
        }
    }

    fn read(self, runs: Vec<Run>, done: Done) {
        let len = (self.asked.blocks.end.0 - self.asked.blocks.start.0) as usize * BLOCK_BYTES;
        if runs.is_empty() {
            let (data, versions) = (Bytes::from(vec![0; len]), self.versions);
            return done(ReadOutcome::Ready(Ok(Ok(Blocks { data, versions }))));
        }
        let is_one = runs.len() == 1 && runs[0].checksums.len() * BLOCK_BYTES == len;
        // If one run of blocks covers the whole read, use its buffer directly; otherwise copy the runs into one buffer.
        let mut data = BytesMut::new();
        if !is_one {
            data = aligned(len);
            data.resize(len, 0);
        }
        let (reader, missing, detail) = (self.reader.clone(), runs.len(), self.detail);
        let (runs_read, end) = (Vec::with_capacity(missing), Some((self, done)));
        let state = GatheringState { data, runs: runs_read, missing, failed: false, end };
        let gathering = Arc::new(Gathering(Mutex::new(state)));
        for run in runs {
            let gathering = gathering.clone();
            let (location, len) = (run.location, run.checksums.len() * BLOCK_BYTES);
            let (segment, offset) = (location.segment, u64::from(location.offset));
            let done = Box::new(move |result| gathering.take(run, result));
            match detail {
                ReadMode::Data | ReadMode::Versions => reader.disk().read_async(segment, offset, len, done),
                ReadMode::DataOnce => reader.disk().read_device_async(segment, offset, len, done),
            }
        }
    }

    /// Looks up the log addresses of the blocks to be read, using only cached map pages.
    fn look_up(&mut self) -> Result<AddressLookup, WriteRefused> {
        let precision = match self.detail {
            ReadMode::Data | ReadMode::DataOnce => Precision::Content,
            ReadMode::Versions => Precision::Quick,
        };
        let looked =
            self.reader.change(|catalog| resolve_blocks(catalog, &InMemory, &self.asked, precision))?;
        let seen = match looked {
            BlockLookup::Resolved(seen) => seen,
            BlockLookup::Missing(pages) => return Ok(AddressLookup::Missing(pages)),
        };
        let mut runs: Vec<Run> = Vec::new();
        for (block, seen) in (self.asked.blocks.start.0..).zip(seen) {
            let Ok(ResolvedBlock { version, content, volume }) = seen else {
                return Ok(AddressLookup::Unclear);
            };
            if self.detail == ReadMode::Versions {
                self.versions.push((version, content == Content::Zero));
            }
            let (location, checksum) = match content {
                Content::Data { place, checksum } => (place.location(), checksum),
                Content::Zero => continue,
                Content::Void => return Ok(AddressLookup::Unclear),
            };
            match runs.last_mut() {
                Some(run) if run.is_followed_by(volume, block, location) => run.checksums.push(checksum),
                _ => runs.push(Run { volume, first: block, location, checksums: vec![checksum] }),
            }
        }
        Ok(AddressLookup::Known(runs))
    }

    /// Reads the blocks synchronously on the calling thread, taking the catalog lock if needed.
    fn read_blocking(self) -> ReadResult {
        let ViewRead { volume, epoch, view, blocks } = self.asked;
        let found = self.reader.read(volume, epoch, view, blocks)?;
        let (mut data, mut versions) = (BytesMut::with_capacity(found.len() * BLOCK_BYTES), Vec::new());
        for block in found {
            let block = match block {
                Ok(block) => block,
                Err(error) => return Ok(Err(error)),
            };
            if self.detail == ReadMode::Versions {
                versions.push((block.version, block.data.is_none()));
            }
            match block.data {
                Some(block) => data.extend_from_slice(&block),
                None => data.resize(data.len() + BLOCK_BYTES, 0),
            }
        }
        Ok(Ok(Blocks { data: data.freeze(), versions }))
    }

    /// Returns the byte range that a run of contiguous blocks occupies in this read's buffer.
    fn range(&self, run: &Run) -> Range<usize> {
        let at = (run.first - self.asked.blocks.start.0) as usize * BLOCK_BYTES;
        at..at + run.checksums.len() * BLOCK_BYTES
    }
}

impl Run {
    fn is_followed_by(&self, volume: VolumeId, block: u64, location: Location) -> bool {
        let count = self.checksums.len() as u32;
        volume == self.volume
            && block == self.first + u64::from(count)
            && location == self.location.after_blocks(count)
    }

    fn is_intact(&self, data: &[u8]) -> bool {
        let blocks = (self.first..).zip(data.chunks_exact(BLOCK_BYTES)).zip(&self.checksums);
        blocks.into_iter().all(|((block, content), checksum)| {
            block_checksum(self.volume, BlockIndex(block), content) == *checksum
        })
    }
}

impl Gathering {
    /// Stores the result of one disk read, and calls the volume read's callback after the last one.
    fn take(&self, run: Run, result: io::Result<BytesMut>) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let GatheringState { data, runs, missing, failed, end } = &mut *state;
        *missing -= 1;
        match (result, &*end) {
            (Ok(read), _) if data.is_empty() => {
                *data = read;
                runs.push(run);
            }
            (Ok(read), Some((wanted, _))) => {
                data[wanted.range(&run)].copy_from_slice(&read);
                runs.push(run);
            }
            _ => *failed = true,
        }
        if *missing > 0 {
            return;
        }
        let Some((wanted, done)) = end.take() else { return };
        let (data, runs, failed) = (std::mem::take(data), std::mem::take(runs), *failed);
        drop(state);
        done(if failed {
            ReadOutcome::Retry(wanted)
        } else {
            ReadOutcome::Unverified(Unverified { wanted, runs, data })
        });
    }
}
