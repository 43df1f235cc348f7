//! Saves a running VM's memory and state to a volume.
//!
//! ```text
//!  all pages ─▶ dirty pages, in rounds ── few are left, or no progress ──▶ pause ─▶ the last pages, the state, flush
//! ```
//! This works like a pre-copy migration, but each page has a fixed offset, so the volume holds it once however often it
//! is written.

use super::{Progress, TransferCounts};
use crate::engine::builtin::outgoing::OutgoingVm;
use crate::volumes::LastSequences;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use migrate::wire::WireVersion;
use migrate::{PAGE_BYTES, PageBitmap, SourceVm as _, VmError};
use proto::limits::STORED_STATE_BYTES;
use proto::process::MemoryPhase;
use proto::{PageIndex, VolumeId};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use storage::owner::{ActivateError, ActivationStart, VolumeConfig, VolumeError, VolumeHandle};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use vmm::state::stored;

/// Maximum number of pre-copy rounds when saving a running VM's memory. More would not help a guest that dirties pages
/// faster than they can be written to the volume.
const ROUNDS_MAX: u32 = 6;

/// Number of dirty pages at which the guest is paused: 64 MiB, which takes a few tenths of a second to write.
const LAST_PAGES: u64 = 16 << 10;

/// Number of dirty bitmap words whose pages are read and saved as one part: 4 MiB of guest memory.
const PART_WORDS: usize = 16;

/// Number of 4 MiB parts of guest memory written concurrently. It hides the latency to the replicas and bounds the
/// memory used for buffers.
const PARTS_IN_FLIGHT: usize = 4;

const PAGE: u64 = PAGE_BYTES as u64;

/// Reasons why a VM could not be saved. The VM keeps running.
#[derive(Debug, thiserror::Error)]
enum SaveError {
    /// An operation on the VM failed.
    #[error(transparent)]
    Vm(#[from] VmError),
    /// A write to the memory volume failed.
    #[error("the VM's memory can't be written: {0}")]
    Write(#[from] VolumeError),
    /// The volume to which the VM's memory is to be saved can't be opened.
    #[error("the VM's memory volume can't be opened: {0}")]
    Activate(#[from] ActivateError),
    /// The memory volume is too small for this VM.
    #[error("the VM's memory volume has {has} bytes, but {needed} are needed")]
    TooSmall { has: u64, needed: u64 },
    /// A blocking task panicked or was cancelled.
    #[error("the VM's memory can't be read: {0}")]
    Work(#[from] tokio::task::JoinError),
}

/// Handle to a memory save that is in progress or finished.
pub struct Saving {
    pub volume: VolumeId,
    pub handle: VolumeHandle,
    pub progress: watch::Receiver<Progress>,
    pub counts: Arc<TransferCounts>,
    end: Arc<watch::Sender<bool>>,
}

impl Saving {
    /// Starts saving the VM's memory and state to a volume. Must be called within the async runtime.
    pub fn begin(vm: Arc<OutgoingVm>, config: VolumeConfig) -> Self {
        let (volume, handle) = (config.volume, VolumeHandle::open(config.clone()));
        let (publish, progress) = watch::channel(Progress::of(MemoryPhase::Saving));
        let (end, ended) = watch::channel(false);
        let counts = Arc::<TransferCounts>::default();
        let calls = BlockingCalls::default();
        let writer = Writer { vm, calls, volume: handle.clone(), counts: counts.clone() };
        tokio::spawn(writer.run(config, publish, ended));
        Self { volume, handle, progress, counts, end: Arc::new(end) }
    }

    /// Aborts saving the guest's memory. The guest has resumed when the returned future completes.
    pub fn end(&self) -> BoxFuture<'static, ()> {
        let (end, mut progress) = (self.end.clone(), self.progress.clone());
        Box::pin(async move {
            end.send_replace(true);
            let is_over =
                |progress: &Progress| !matches!(progress.phase, MemoryPhase::Saving | MemoryPhase::Saved);
            // Wait for the save to end. An error only means that its task has already exited.
            drop(progress.wait_for(is_over).await);
        })
    }
}

/// Completes when the pool abandons the memory save. Stays pending if the process is ending instead, since the VM must
/// not resume then.
async fn given_up(ended: &mut watch::Receiver<bool>) {
    let is_gone = ended.wait_for(|ended| *ended).await.is_err();
    if is_gone {
        std::future::pending::<()>().await;
    }
}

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

/// Tracks blocking calls into the VM. A call keeps running even if its caller stops waiting for it.
#[derive(Default)]
struct BlockingCalls(TaskTracker);

impl BlockingCalls {
    async fn make<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> Result<T, VmError> + Send + 'static,
    ) -> Result<T, SaveError> {
        Ok(self.0.spawn_blocking(call).await??)
    }

    /// Waits until all blocking calls into the VM have finished.
    async fn end(&self) {
        self.0.close();
        self.0.wait().await;
    }
}

struct Writer {
    vm: Arc<OutgoingVm>,
    calls: BlockingCalls,
    volume: VolumeHandle,
    counts: Arc<TransferCounts>,
}

impl Writer {
    async fn run(
        self,
        config: VolumeConfig,
        publish: watch::Sender<Progress>,
        mut ended: watch::Receiver<bool>,
    ) {
        let saved = tokio::select! {
            saved = self.save(config) => Some(saved),
            () = given_up(&mut ended) => None,
        };
        let mut error = String::new();
        match saved {
            Some(Ok(disks)) => {
                tracing::info!("the VM is saved and paused");
                publish.send_replace(Progress { disks, ..Progress::of(MemoryPhase::Saved) });
                given_up(&mut ended).await;
            }
            Some(Err(cause)) => error = cause.to_string(),
            None => {}
        }
        // Wait for outstanding calls into the VMM. A late call could start dirty tracking that is never stopped, or
        // clear dirty bits that the next migration needs.
        self.calls.end().await;
        // Call `resume` even if the VM isn't paused yet: it also keeps a pause that is still in progress from stopping
        // the VM later.
        let vm = self.vm.clone();
        let resumed = self.calls.make(move || {
            vm.resume()?;
            vm.stop_dirty_tracking()
        });
        let resumed = resumed.await;
        self.volume.close().await;
        publish.send_replace(match resumed {
            Ok(()) => {
                tracing::info!(error, "suspend abandoned; the VM continues to run");
                Progress::with_error(MemoryPhase::Abandoned, error)
            }
            Err(cause) => {
                let error = format!("the VM can't resume after an abandoned suspend ({error}): {cause}");
                Progress::with_error(MemoryPhase::Lost, error)
            }
        });
    }

    async fn save(&self, config: VolumeConfig) -> Result<LastSequences, SaveError> {
        let pages = self.vm.page_count();
        let (has, needed) = (self.volume.size_bytes(), pages * PAGE + STORED_STATE_BYTES);
        if has < needed {
            return Err(SaveError::TooSmall { has, needed });
        }
        self.volume.activate(config, ActivationStart::Recover).await?;
        let vm = self.vm.clone();
        self.calls.make(move || vm.start_dirty_tracking()).await?;
        let mut dirty = self.dirty().await?;
        for round in 0..ROUNDS_MAX {
            let before = dirty.count();
            self.copy(dirty, if round == 0 { Round::First } else { Round::Later }).await?;
            // Fetch the dirty pages for the next round. Leaving the loop after this loses no page, because a dirty bit
            // stays set until its page is copied.
            dirty = self.dirty().await?;
            let left = dirty.count();
            tracing::info!(round, before, left, "finished a round of saving memory pages");
            if left <= LAST_PAGES || left > before / 4 * 3 {
                break;
            }
        }
        let paused = self.vm.pause_and_drain().await?;
        let vm = self.vm.clone();
        // Save the VM's state before fetching the dirty pages for the last time, because saving may write to guest
        // memory.
        let state = self.calls.make(move || vm.save_state(WireVersion::V5)).await?;
        self.copy(self.dirty().await?, Round::Later).await?;
        self.volume.write(pages * PAGE, Bytes::from(stored::write(&state, pages))).await?;
        self.volume.flush().await?;
        Ok(paused.last_sequences)
    }

    async fn dirty(&self) -> Result<PageBitmap, SaveError> {
        let vm = self.vm.clone();
        let fetch = move || {
            let mut dirty = PageBitmap::new(vm.page_count());
            vm.fetch_dirty(&mut dirty).map(|()| dirty)
        };
        self.calls.make(fetch).await
    }

    /// Writes the current content of `pages` to the volume.
    async fn copy(&self, pages: PageBitmap, round: Round) -> Result<(), SaveError> {
        self.counts.left.store(pages.count() * PAGE, Ordering::Relaxed);
        let (words, pages) = (pages.words().len(), Arc::new(pages));
        let parts = (0..words).step_by(PART_WORDS).map(|start| start..words.min(start + PART_WORDS));
        let parts: Vec<Range<usize>> = parts.filter(|part| pages.count_in(part.clone()) > 0).collect();
        // Read guest memory one part at a time, while earlier parts are being written to the volume.
        let read = stream::iter(parts).then(|part| {
            let (vm, pages) = (self.vm.clone(), pages.clone());
            self.calls.make(move || Ok((pages.count_in(part.clone()), read_part(&vm, &pages, part, round)?)))
        });
        let write = |(count, pieces): (u64, Vec<Piece>)| async move {
            for piece in pieces {
                self.write(piece).await?;
            }
            self.counts.done.fetch_add(count * PAGE, Ordering::Relaxed);
            self.counts.left.fetch_sub(count * PAGE, Ordering::Relaxed);
            Ok::<(), SaveError>(())
        };
        read.try_for_each_concurrent(PARTS_IN_FLIGHT, write).await
    }

    async fn write(&self, piece: Piece) -> Result<(), VolumeError> {
        match piece {
            Piece::Content { first, data } => self.volume.write(first.0 * PAGE, data).await,
            Piece::Empty(run) => {
                let (start, end) = (run.start.0 * PAGE, run.end.0 * PAGE);
                self.volume.write_zeroes(start, end - start).await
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
    use futures::FutureExt as _;
    use std::sync::mpsc::channel;

    #[tokio::test]
    async fn a_call_that_nobody_waits_for_ends_before_the_machine_goes_on() {
        let (calls, (go_on, told)) = (BlockingCalls::default(), channel::<()>());
        let mut call = Box::pin(calls.make(move || {
            let _ = told.recv();
            Ok(())
        }));
        assert!((&mut call).now_or_never().is_none());
        drop(call);
        let mut end = Box::pin(calls.end());
        assert!((&mut end).now_or_never().is_none(), "it may still clear bits");
        drop(go_on);
        end.await;
    }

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
