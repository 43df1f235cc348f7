//! Restores a suspended VM from its memory volume and loads its pages on demand.
//!
//! ```text
//!  start ─▶ open the volume and read the saved VM state ────▶ serve ─▶ on a fault: that page and its neighbours first
//!                                                              │   otherwise: all other pages, starting at the last fault
//!                                                              └──▶ all pages loaded: close the volume
//! ```
//! The loader runs on a dedicated thread with its own runtime. The process's other threads write disk data into guest
//! memory and can block there on a missing page, so they could not serve faults.
//!
//! Demand paging is impossible with huge pages or without userfaultfd. In those cases all memory is read before the
//! guest resumes.

use crate::engine::builtin::BuiltinEngine;
use crate::engine::suspend::TransferCounts;
use crate::engine::suspend::load::{LoadError, Loading, Restore, Restoring, Stage, check_disks};
use crate::engine::{Engine, EngineError, blocking, install_held};
use crate::frame::gate::Hold;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use guest_memory::{DemandPaging, Memory, MemoryError};
use migrate::PAGE_BYTES;
use proto::PageIndex;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use storage::View;
use storage::owner::{ActivationStart, VolumeConfig, VolumeError, VolumeHandle};
use tokio::sync::{mpsc, oneshot, watch};
use vmm::StateError;
use vmm::state::stored;

const PAGE: u64 = PAGE_BYTES as u64;

/// Pages per background read: 1 MiB, the largest read that a volume supports.
const CHUNK_PAGES: u64 = 256;

/// Number of concurrent background reads: enough to hide the latency to a replica, and few enough that a fault waits
/// only briefly.
const CHUNKS_IN_FLIGHT: usize = 8;

/// Number of pages read around a faulted page. Reading 64 KiB takes little longer than reading 4 KiB.
const AROUND_PAGES: u64 = 16;

impl From<StateError> for LoadError {
    fn from(error: StateError) -> Self {
        Self::State(Box::new(error))
    }
}

impl From<MemoryError> for LoadError {
    fn from(error: MemoryError) -> Self {
        EngineError::Hypervisor(Box::new(error)).into()
    }
}

/// Result of reading the saved VM state, which follows the memory in the volume.
type SavedStateResult = Result<Vec<u8>, LoadError>;

/// Channels between the task that starts the VM and the thread that loads its saved memory.
struct LoaderChannels {
    state: oneshot::Receiver<SavedStateResult>,
    memory: oneshot::Sender<Arc<Memory>>,
    /// Signals that the loader is ready to serve page faults.
    serves: oneshot::Receiver<Result<(), LoadError>>,
    stage: watch::Receiver<Stage>,
}

/// Starts the loader thread, which opens the memory volume.
///
/// # Errors
/// The thread can't be started.
pub fn restore(vm: Restore, config: VolumeConfig) -> io::Result<(Loading, Restoring)> {
    let pages = vm.config.page_count();
    let (loading, publish) = Loading::new(config.volume);
    let (read, state) = oneshot::channel();
    let (memory, wanted) = oneshot::channel();
    let (serving, serves) = oneshot::channel();
    let (handle, counts) = (loading.handle.clone(), loading.counts.clone());
    counts.left.store(pages * PAGE, Ordering::Relaxed);
    let thread = MemoryLoader { config, pages, handle, counts };
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(error) => return drop(publish.send_replace(Stage::Lost(error.to_string()))),
        };
        let end = match runtime.block_on(thread.run((read, wanted), serving)) {
            Ok(()) => Stage::Done,
            Err(error) => Stage::Lost(error.to_string()),
        };
        publish.send_replace(end);
    };
    std::thread::Builder::new().name("memory".to_owned()).spawn(work)?;
    let stage = loading.watch();
    Ok((loading, Box::pin(load(vm, LoaderChannels { state, memory, serves, stage }))))
}

/// Builds a suspended VM's machine while its disks are being activated, and restores its saved state. The VM stays
/// paused.
async fn load(
    Restore { volumes, known, gate, config, generation }: Restore,
    source: LoaderChannels,
) -> Result<Arc<dyn Engine>, LoadError> {
    let LoaderChannels { state, memory, serves, stage } = source;
    let build = move || BuiltinEngine::new(config, None);
    let (found, engine, bytes) = tokio::try_join!(
        async { volumes.recover().await.map_err(LoadError::from) },
        async { blocking("build the VM", build).await.map_err(LoadError::from) },
        async { state.await.unwrap_or(Err(LoadError::Gone)) },
    )?;
    check_disks(&known, &found)?;
    let mut state = stored::read(&bytes, engine.machine.memory().page_count())?;
    state.ignore_elapsed_time();
    // Start demand paging before restoring the VM's saved state, because the restore touches guest pages.
    memory.send(engine.machine.memory().clone()).map_err(|_| LoadError::Gone)?;
    serves.await.unwrap_or(Err(LoadError::Gone))?;
    let ours = engine.clone();
    let install = move || {
        ours.machine.load(&state)?;
        if ours.machine.renew_generation(generation)? {
            tracing::info!("notified the guest of a new VM generation ID");
        }
        install_held(&gate, ours, Hold::Stored)
    };
    unless_lost(stage, blocking("restore the VM state", install)).await??;
    tracing::info!("restored the state of the suspended VM");
    Ok(engine)
}

/// Awaits `work`, which accesses guest pages. Fails if loading the saved memory fails, since `work` would then block
/// forever.
async fn unless_lost<T>(
    mut stage: watch::Receiver<Stage>,
    work: impl Future<Output = T>,
) -> Result<T, LoadError> {
    let cause = async {
        let over = stage.wait_for(|stage| *stage != Stage::Reading).await.map(|stage| stage.clone());
        match over {
            Ok(Stage::Lost(cause)) => LoadError::Lost(cause),
            Ok(Stage::Reading | Stage::Done) => std::future::pending().await,
            Err(_) => LoadError::Gone,
        }
    };
    tokio::select! {
        done = work => Ok(done),
        error = cause => Err(error),
    }
}

struct MemoryLoader {
    config: VolumeConfig,
    pages: u64,
    handle: Arc<OnceLock<VolumeHandle>>,
    counts: Arc<TransferCounts>,
}

impl MemoryLoader {
    /// Reads the VM's saved state from its memory volume, then supplies guest pages until all of them are loaded.
    async fn run(
        self,
        (read, wanted): (oneshot::Sender<SavedStateResult>, oneshot::Receiver<Arc<Memory>>),
        serving: oneshot::Sender<Result<(), LoadError>>,
    ) -> Result<(), LoadError> {
        let volume = VolumeHandle::open(self.config.clone());
        // Ignore the result: setting `handle` can't fail, because the memory volume is opened only once.
        let _ = self.handle.set(volume.clone());
        let state = self.read_state(&volume).await;
        let is_read = state.is_ok();
        // A failed send means that the VM's start was abandoned; the start reports its own failure.
        let is_wanted = read.send(state).is_ok();
        let memory = if is_read && is_wanted { wanted.await.ok() } else { None };
        let Some(memory) = memory else {
            volume.close().await;
            return Ok(());
        };
        let (faults, mut touched) = mpsc::unbounded_channel();
        // The page fault channel can be unbounded, because each blocked thread queues at most one fault. A send fails
        // only after demand paging has ended.
        let sink = Box::new(move |page| {
            let _ = faults.send(page);
        });
        let demand = DemandPaging::begin(memory.clone(), &[PageIndex(0)..PageIndex(self.pages)], sink);
        let filled = match demand {
            Ok(demand) => {
                drop(serving.send(Ok(())));
                self.fill(&volume, &demand, &mut touched).await
            }
            Err(error) => {
                tracing::info!(%error, "can't load memory on demand; reading all of it before the guest resumes");
                drop(serving.send(self.fill_first(&volume, &memory).await));
                Ok(())
            }
        };
        volume.close().await;
        filled
    }

    async fn read_state(&self, volume: &VolumeHandle) -> SavedStateResult {
        volume.activate(self.config.clone(), ActivationStart::Recover).await?;
        let behind = self.pages * PAGE;
        let head = volume.read(behind, PAGE_BYTES).await?;
        let length = stored::HEAD_BYTES + stored::state_bytes(&head, self.pages)?;
        Ok(volume.read(behind, length).await?.to_vec())
    }

    /// Loads faulted pages first, and all other pages in the background as fast as possible.
    async fn fill(
        &self,
        volume: &VolumeHandle,
        demand: &DemandPaging,
        touched: &mut mpsc::UnboundedReceiver<PageIndex>,
    ) -> Result<(), LoadError> {
        let mut walk = ChunkSchedule::new(self.pages.div_ceil(CHUNK_PAGES));
        let (mut chunks, mut asked) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            while chunks.len() < CHUNKS_IN_FLIGHT
                && let Some(chunk) = walk.next()
            {
                chunks.push(self.read_chunk(volume, chunk));
            }
            if chunks.is_empty() && asked.is_empty() {
                // All memory has been loaded. No faulting thread is left to wake: those waiting for a never-written
                // page were woken when that page was marked empty.
                return Ok(());
            }
            tokio::select! {
                biased;
                Some(page) = touched.recv() => {
                    walk.continue_at(page.0 / CHUNK_PAGES);
                    // Issue a separate read for the faulted page only if its chunk isn't being read already. Otherwise
                    // the page would arrive no sooner, and a guest that scans its memory would have all of it read
                    // twice.
                    if walk.is_open(page.0 / CHUNK_PAGES) {
                        let first = page.0 / AROUND_PAGES * AROUND_PAGES;
                        asked.push(self.read(volume, first..self.pages.min(first + AROUND_PAGES)));
                    }
                }
                Some(read) = asked.next() => {
                    let (first, data) = read?;
                    demand.fill(first, &data)?;
                }
                Some(chunk) = chunks.next() => {
                    let (pages, parts) = chunk?;
                    let mut next = pages.start;
                    for (first, data) in parts {
                        demand.leave_empty(PageIndex(next)..first)?;
                        demand.fill(first, &data)?;
                        next = first.0 + data.len() as u64 / PAGE;
                    }
                    demand.leave_empty(PageIndex(next)..PageIndex(pages.end))?;
                    self.note(pages.end - pages.start);
                }
            }
        }
    }

    /// Loads all pages before the guest runs, when demand paging is unavailable.
    async fn fill_first(&self, volume: &VolumeHandle, memory: &Memory) -> Result<(), LoadError> {
        let chunks = futures::stream::iter(0..self.pages.div_ceil(CHUNK_PAGES));
        let mut chunks = chunks.map(|chunk| self.read_chunk(volume, chunk)).buffered(CHUNKS_IN_FLIGHT);
        while let Some(chunk) = chunks.next().await {
            let (pages, parts) = chunk?;
            for (first, data) in parts {
                memory.fill_pages(first, &data)?;
            }
            self.note(pages.end - pages.start);
        }
        Ok(())
    }

    fn note(&self, pages: u64) {
        self.counts.done.fetch_add(pages * PAGE, Ordering::Relaxed);
        self.counts.left.fetch_sub(pages * PAGE, Ordering::Relaxed);
    }

    async fn read(
        &self,
        volume: &VolumeHandle,
        pages: Range<u64>,
    ) -> Result<(PageIndex, Bytes), VolumeError> {
        let bytes = usize::try_from((pages.end - pages.start) * PAGE).expect("a chunk at most");
        Ok((PageIndex(pages.start), volume.read(pages.start * PAGE, bytes).await?))
    }

    /// Reads one chunk of saved memory from the volume, skipping unallocated ranges, which were never written.
    async fn read_chunk(&self, volume: &VolumeHandle, chunk: u64) -> Result<Chunk, VolumeError> {
        let start = chunk * CHUNK_PAGES;
        let pages = start..self.pages.min(start + CHUNK_PAGES);
        let (offset, len) = (start * PAGE, (pages.end - start) * PAGE);
        let mut parts = Vec::new();
        for part in volume.allocated(View::Live, offset, len).await? {
            parts.push(self.read(volume, part.start / PAGE..part.end.div_ceil(PAGE)).await?);
        }
        Ok((pages, parts))
    }
}

/// A chunk of saved guest memory: its page range, and the data of its allocated parts in ascending order.
type Chunk = (Range<u64>, Vec<(PageIndex, Bytes)>);

/// Tracks the chunks of saved memory that remain to be read, and selects the next one.
struct ChunkSchedule {
    /// Disjoint ranges of unread chunks, as a map from start to end.
    open: BTreeMap<u64, u64>,
    at: u64,
}

impl ChunkSchedule {
    fn new(chunks: u64) -> Self {
        Self { open: (chunks > 0).then_some((0, chunks)).into_iter().collect(), at: 0 }
    }

    /// Moves the background loading of saved memory to `chunk`, because a guest that touches a page is likely to touch
    /// the following ones.
    fn continue_at(&mut self, chunk: u64) {
        self.at = chunk;
    }

    /// Returns whether this chunk of the saved memory has not been requested from the volume yet.
    fn is_open(&self, chunk: u64) -> bool {
        self.open.range(..=chunk).next_back().is_some_and(|(_, end)| *end > chunk)
    }

    fn next(&mut self) -> Option<u64> {
        let around = self.open.range(..=self.at).next_back().filter(|(_, end)| **end > self.at);
        let around = around.map(|(start, end)| (*start, *end, self.at));
        let behind = || {
            let next = self.open.range(self.at..).next().or_else(|| self.open.first_key_value());
            next.map(|(start, end)| (*start, *end, *start))
        };
        let (start, end, chunk) = around.or_else(behind)?;
        self.open.remove(&start);
        for (start, end) in [(start, chunk), (chunk + 1, end)] {
            if start < end {
                self.open.insert(start, end);
            }
        }
        self.at = chunk + 1;
        Some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_walk_follows_the_guest_and_reads_each_chunk_once() {
        let mut walk = ChunkSchedule::new(6);
        assert_eq!([walk.next(), walk.next()], [Some(0), Some(1)]);
        walk.continue_at(4);
        assert_eq!([walk.next(), walk.next()], [Some(4), Some(5)]);
        assert_eq!(
            [0, 1, 2, 3, 4, 5].map(|chunk| walk.is_open(chunk)),
            [false, false, true, true, false, false]
        );
        walk.continue_at(1);
        assert_eq!([walk.next(), walk.next(), walk.next()], [Some(2), Some(3), None]);
        assert_eq!(ChunkSchedule::new(0).next(), None);
    }

    #[tokio::test]
    async fn a_start_that_sleeps_for_a_page_fails_with_the_reason_when_none_will_come() {
        let (publish, stage) = watch::channel(Stage::Reading);
        let lose = async { publish.send_replace(Stage::Lost("block 9 is damaged".to_owned())) };
        let (start, _) = tokio::join!(unless_lost(stage.clone(), std::future::pending::<()>()), lose);
        assert_eq!(start.unwrap_err().to_string(), "block 9 is damaged");
        // Resuming the VM must also succeed if all guest memory is loaded before the rest of the VM's state.
        publish.send_replace(Stage::Done);
        drop(publish);
        assert!(unless_lost(stage, tokio::task::yield_now()).await.is_ok());
    }
}
