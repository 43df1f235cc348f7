//! The source's blocking worker thread, which runs all page reads and dirty-log queries in order.

use super::{
    copier::{JobResult, Shared, SourceContext},
    source_handle::SourceConfig,
};
use crate::{
    bitmap::PageBitmap,
    codec::{BatchTiming, Codec, CodecChoice},
    compression::Compressor,
    encode::{BatchSink, EncodeError, RoundPlan, RoundScope, RoundTotals, Stopped, send_round},
    held::{FingerprintKey, TargetContents, VERSIONS_BYTES},
    index::{self, RetainedPages},
    machine::{PAGE_BYTES, SourceVm, TrackedSince, VmError},
    moment::Moment,
    proof::{PageHashes, Sample, SourceMemory, is_zero},
    rate::TokenBucket,
    source::SourceEvent,
    unsent::Unsent,
    wire::{BatchBuffers, BatchWriter, LAUNCH_BYTES_MAX, PageFrame, batch::Round},
};
use bytes::Bytes;
use std::{
    hash::{BuildHasher, RandomState},
    sync::{Arc, atomic::Ordering, mpsc as std_mpsc},
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, oneshot};
use types::{MigrationId, PageIndex};

/// Longest single sleep under a bandwidth limit, so that a cancellation is noticed quickly.
const SLEEP_MAX: Duration = Duration::from_millis(20);

/// Number of queued batches that show a backlog behind a full send window. A single one may just be waiting for the
/// connection's thread to wake.
const BACKLOG_BATCHES: usize = 2;

/// A job for the worker thread of a migration's source.
pub(super) enum Job {
    /// Sets the worker's output queues, one per bulk stream, in stream order.
    Streams(Vec<mpsc::Sender<Bytes>>),
    /// Tells the worker which pages the target kept from the VM's earlier stay, so that unchanged pages aren't sent.
    UseRetainedImage(Box<RetainedPages>),
    /// Builds an index of the hashes of the pages that were sent to the target, for use in a return migration.
    TakeIndex(oneshot::Sender<Option<Vec<u8>>>),
    Describe,
    StartTracking,
    FetchDirty,
    ListMissing,
    /// Sends the remaining post-copy pages in the background.
    Serve {
        round: Round,
        unsent: Arc<Unsent>,
    },
    SendRound {
        round: Round,
        scope: RoundScope,
    },
    SaveState,
    /// Computes the verification hash from the hashes of the sent pages.
    Prove,
    Throttle(Vec<u8>),
    StopTracking,
}

pub(super) struct Worker<V> {
    vm: Arc<V>,
    shared: Arc<Shared>,
    out: mpsc::Sender<JobResult>,
    dirty: PageBitmap,
    held: TargetContents,
    sink: QueueSink,
    migration: MigrationId,
    /// The event since which the dirty bitmap has recorded all guest writes.
    since: TrackedSince,
}

impl<V: SourceVm> Worker<V> {
    /// Starts the worker thread, which ends when the job queue is dropped. It keeps the hashes of the pages of `sample`.
    pub(super) fn spawn(
        vm: Arc<V>,
        config: &SourceConfig,
        sample: Option<Sample>,
        context: SourceContext,
    ) -> std::io::Result<std_mpsc::Sender<Job>> {
        let SourceContext { shared, meter, results: out, .. } = context;
        // The job queue can be unbounded, because the source state machine has at most one pre-copy round and a few
        // other jobs outstanding.
        let (queue, jobs) = std_mpsc::channel();
        let origin = Instant::now();
        let sink = QueueSink {
            queues: Vec::new(),
            shared: shared.clone(),
            choice: CodecChoice::default(),
            compressor: Compressor::default(),
            bucket: config.bandwidth_bytes_per_s.map(|limit| TokenBucket::new(limit, Moment::default())),
            buffers: BatchBuffers::default(),
            origin,
            last_batch: origin,
        };
        let dirty = PageBitmap::new(vm.page_count());
        let hashes = sample.map(|sample| PageHashes::sampled(vm.page_count(), sample));
        let held = TargetContents::new(hashes, VERSIONS_BYTES)
            .with_duplicate_detection(vm.page_count(), random_key());
        let (migration, since) = (config.migration, TrackedSince::Now);
        let mut worker = Self { vm, shared, out, dirty, held, sink, migration, since };
        std::thread::Builder::new().name("migrate-read".to_owned()).spawn(move || {
            let _counted = meter.count();
            for job in jobs {
                if let Some(done) = worker.job(job)
                    && worker.out.blocking_send(done).is_err()
                {
                    break;
                }
            }
        })?;
        Ok(queue)
    }

    fn job(&mut self, job: Job) -> Option<JobResult> {
        let failed = |error: &dyn std::fmt::Display| {
            JobResult::Event(SourceEvent::VmFailed { error: error.to_string() })
        };
        let done = match job {
            Job::Streams(queues) => {
                self.sink.choice = CodecChoice::default();
                self.sink.queues = queues;
                return None;
            }
            Job::UseRetainedImage(kept) => {
                self.held.use_retained_image(*kept);
                return None;
            }
            Job::TakeIndex(answer) => {
                self.vm.trim();
                let hashes = PageHashes::of(&SourceMemory(&*self.vm), index::PAGES_MAX).unwrap_or_else(|error| {
                    tracing::warn!(%error, "can't read the source's memory; no image is retained for a return migration");
                    None
                });
                // Reply with the page hash index of the memory image. If the requester is gone, the image is simply not
                // retained.
                let kept = hashes.map(|hashes| RetainedPages { hashes, left_by: Some(self.migration) });
                let _ = answer.send(kept.and_then(|kept| index::encode(&kept)));
                return None;
            }
            Job::Throttle(percents) => {
                if let Err(error) = self.vm.throttle(&percents) {
                    tracing::warn!(?percents, %error, "can't throttle the vCPUs; the migration continues without throttling");
                }
                return None;
            }
            Job::StopTracking => {
                if let Err(error) = self.vm.stop_dirty_tracking() {
                    tracing::warn!(%error, "can't stop dirty tracking; the VM is slower until it restarts");
                }
                JobResult::Event(SourceEvent::TrackingStopped)
            }
            Job::Describe => match self.vm.describe() {
                Ok(description) if description.len() > LAUNCH_BYTES_MAX => {
                    failed(&format!("the VM's description exceeds the limit of {LAUNCH_BYTES_MAX} bytes"))
                }
                Ok(description) => JobResult::Event(SourceEvent::Described(description)),
                Err(error) => failed(&error),
            },
            Job::StartTracking => match self.vm.start_dirty_tracking() {
                Ok(since) => {
                    self.since = since;
                    JobResult::Event(SourceEvent::TrackingStarted)
                }
                Err(error) => failed(&error),
            },
            Job::FetchDirty => match self.fetch_dirty() {
                Ok(()) if self.vm.has_paused() => {
                    JobResult::Event(SourceEvent::PausedUnasked { pages: self.dirty.count() })
                }
                Ok(()) => {
                    let (pages, vcpus) = (self.dirty.count(), self.vm.vcpu_activity());
                    JobResult::Event(SourceEvent::DirtyFetched { pages, vcpus })
                }
                Err(error) => failed(&error),
            },
            Job::ListMissing => match self.fetch_dirty() {
                Ok(()) => JobResult::Event(SourceEvent::MissingListed(self.dirty.clone())),
                Err(error) => failed(&error),
            },
            Job::Serve { round, unsent } => match self.serve(round, &unsent) {
                Ok(totals) => JobResult::Event(SourceEvent::RoundSent(totals)),
                // The connection to the target is down; the missing pages are sent after reconnecting.
                Err(EncodeError::Stopped) => return None,
                Err(error) => failed(&error),
            },
            Job::SaveState => match self.vm.save_state() {
                Ok(state) => JobResult::State(state),
                Err(error) => failed(&error),
            },
            Job::Prove => match self.prove() {
                Ok(event) => JobResult::Event(event?),
                Err(error) => failed(&error),
            },
            Job::SendRound { round, scope } => match self.send_round(round, scope) {
                Ok(done) => done,
                Err(EncodeError::Stopped) => return None,
                Err(error) => failed(&error),
            },
        };
        Some(done)
    }

    fn fetch_dirty(&mut self) -> Result<(), VmError> {
        self.dirty.clear();
        self.vm.fetch_dirty(&mut self.dirty)
    }

    /// Runs the sampled memory verification on the source. It is called after the last round, so the pages that are
    /// still marked dirty have just been sent.
    fn prove(&mut self) -> Result<Option<SourceEvent>, VmError> {
        if self.shared.is_cancelled.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let Some(hashes) = self.held.hashes() else { return Ok(None) };
        let memory = SourceMemory(&*self.vm);
        if let Some(page) = hashes.first_changed(&memory, &self.dirty)? {
            return Ok(Some(SourceEvent::WriteLost { page }));
        }
        Ok(Some(SourceEvent::MemoryHashed(hashes.combine())))
    }

    fn serve(&mut self, round: Round, unsent: &Unsent) -> Result<RoundTotals, EncodeError> {
        let streams = u8::try_from(self.sink.queues.len()).expect("streams are counted in a byte");
        let (mut totals, mut held) = (RoundTotals::default(), TargetContents::new(None, 0));
        let mut pages = PageBitmap::new(self.vm.page_count());
        while let Some(words) = unsent.take_piece(&mut pages) {
            let window = Some((words.start, words.end));
            let plan = RoundPlan { round, scope: RoundScope::Last, pages: &pages, window, streams };
            let part = send_round(&*self.vm, plan, &mut held, &mut self.sink)?;
            totals.pages.add(&part.pages);
            totals.bytes += part.bytes;
            pages.clear_words(words);
        }
        Ok(totals)
    }

    /// Selects the pages for the first pre-copy round. Normally that is all pages; if the target retained the memory
    /// image from the migration that brought the VM here, it is only the pages written since.
    fn begin(&mut self) -> Result<(), VmError> {
        if let TrackedSince::Arrival(migration) = self.since
            && self.held.left_by() == Some(migration)
        {
            self.held.scan_written_only();
            self.fetch_dirty()?;
            let pages = self.dirty.count();
            tracing::info!(%migration, pages, "reading only the pages written since the VM arrived on this host");
            return Ok(());
        }
        self.dirty.fill();
        Ok(())
    }

    fn send_round(&mut self, round: Round, scope: RoundScope) -> Result<JobResult, EncodeError> {
        match scope {
            RoundScope::Everything => self.begin()?,
            RoundScope::Dirty => {}
            RoundScope::Last => self.fetch_dirty()?,
        }
        self.shared.pages_remaining.store(self.dirty.count(), Ordering::Relaxed);
        self.sink.last_batch = Instant::now();
        let streams = u8::try_from(self.sink.queues.len()).expect("streams are counted in a byte");
        let plan = RoundPlan { round, scope, pages: &self.dirty, window: None, streams };
        let totals = send_round(&*self.vm, plan, &mut self.held, &mut self.sink)?;
        if scope != RoundScope::Last
            && let Some(hashes) = self.held.hashes()
        {
            // Update the page group hashes for memory verification now, while the last batches are in flight, not
            // during the downtime.
            hashes.settle();
        }
        Ok(JobResult::Event(SourceEvent::RoundSent(totals)))
    }
}

/// Returns a secret random key for page fingerprints.
fn random_key() -> FingerprintKey {
    // The key is unpredictable, because the standard library seeds `RandomState` from the system's random generator.
    [(); 4].map(|()| RandomState::new().hash_one(0))
}

/// Builds a batch with a single page of the paused VM, in response to a post-copy fault.
pub(super) fn urgent_batch<V: SourceVm>(vm: &V, round: Round, page: PageIndex) -> Result<Bytes, VmError> {
    let (mut content, next) = ([0; PAGE_BYTES], PageIndex(page.0 + 1));
    if vm.first_resident(page..next)?.is_some() {
        vm.read_pages(page, &mut content)?;
    }
    let mut writer = BatchWriter::default();
    let frame = if is_zero(&content) {
        PageFrame::Zero { round, first: page, count: 1 }
    } else {
        PageFrame::Raw { round, first: page, data: &content }
    };
    let full = writer.push(&frame);
    Ok(full.or_else(|| writer.take()).expect("a frame was just written"))
}

/// Passes batches to the stream writers and enforces the bandwidth limit.
struct QueueSink {
    queues: Vec<mpsc::Sender<Bytes>>,
    shared: Arc<Shared>,
    choice: CodecChoice,
    compressor: Compressor,
    bucket: Option<TokenBucket>,
    buffers: BatchBuffers,
    origin: Instant,
    last_batch: Instant,
}

impl QueueSink {
    /// Waits until the bandwidth limit admits `bytes`, and returns whether it has delayed them.
    fn wait_for_bandwidth(&mut self, bytes: u64) -> Result<bool, Stopped> {
        let Some(bucket) = &mut self.bucket else { return Ok(false) };
        let mut left = bucket.take(Moment(self.origin.elapsed()), bytes);
        let is_delayed = !left.is_zero();
        while !left.is_zero() {
            if self.shared.is_cancelled.load(Ordering::Relaxed) {
                return Err(Stopped);
            }
            let nap = left.min(SLEEP_MAX);
            std::thread::sleep(nap);
            left -= nap;
        }
        Ok(is_delayed)
    }
}

impl BatchSink for QueueSink {
    fn send(&mut self, stream: u8, batch: Bytes, page_bytes: u64) -> Result<(), Stopped> {
        if self.shared.is_cancelled.load(Ordering::Relaxed) {
            return Err(Stopped);
        }
        let sent_bytes = batch.len() as u64;
        let begun = Instant::now();
        let queued: usize = self.queues.iter().map(|queue| queue.max_capacity() - queue.capacity()).sum();
        let has_backlog = self.wait_for_bandwidth(sent_bytes)? || queued >= BACKLOG_BATCHES;
        self.queues[usize::from(stream)].blocking_send(batch).map_err(|_| Stopped)?;
        let end = Instant::now();
        self.choice.on_batch(BatchTiming {
            raw_bytes: page_bytes,
            sent_bytes,
            elapsed: end - self.last_batch,
            waited: end - begun,
            has_backlog,
        });
        self.last_batch = end;
        Ok(())
    }

    fn codec(&self) -> Codec {
        self.choice.codec()
    }

    fn compressor(&mut self) -> &mut Compressor {
        &mut self.compressor
    }

    fn remaining(&mut self, pages: u64) {
        self.shared.pages_remaining.store(pages, Ordering::Relaxed);
    }

    fn buffers(&self) -> BatchBuffers {
        self.buffers.clone()
    }
}
