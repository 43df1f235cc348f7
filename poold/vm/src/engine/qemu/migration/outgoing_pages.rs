//! Implements [`SourceVm`] for QEMU, whose stream serves as the [dirty log](super::dirty_log).
//!
//! QEMU can't be told when to read its dirty bitmap or when to pause. It reads the bitmap at the end of each pass over the
//! dirty pages, and pauses if it could write them within its downtime limit. That limit is therefore a millisecond, and the end
//! of each pass is left unread while a round is sent. QEMU then waits for its socket until the next round is wanted.

use super::dirty_log::{DirtyLog, LogError};
use super::outgoing::OutgoingStream;
use super::{Description, SavedState};
use crate::engine::qemu::QemuEngine;
use crate::engine::qemu::keeper::Request;
use crate::engine::qemu::memory::PageSpace;
use crate::engine::qemu::os::lock;
use crate::engine::throttle::{Throttle, ThrottleVcpus};
use crate::frame::clock::boot_time;
use migrate::bitmap::WORD_PAGES;
use migrate::stream::{StreamLimits, StreamSource as _};
use migrate::{PAGE_BYTES, PageBitmap, PauseMode, PausedVm, Policy, SourceVm, TrackedSince, VmError};
use proto::{MemoryPages, PageIndex};
use qemu::qmp::migration::{Migration, Phase};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

const LIMITS: StreamLimits = StreamLimits { downtime: Duration::from_millis(1), throttle_percent: None };

/// Number of records at the end of a pass that stay unread. With data, they exceed what the socket holds.
const UNREAD_RECORDS: u64 = 160;

/// QEMU first measures its rate after 100 ms. If a pass ends earlier, it pauses without reading its dirty bitmap.
const FIRST_PASS_TIME_MIN: Duration = Duration::from_millis(110);

/// Time without a record after which QEMU is asked whether it has paused. It adds to the downtime.
const SILENCE: Duration = Duration::from_micros(200);

/// A dirty log, while QEMU writes it.
struct Tracking {
    log: DirtyLog,
    begun: Instant,
    /// During the first pass, the number of records that may be read.
    first_pass_records: Option<u64>,
}

/// The source of one migration.
pub(super) struct OutgoingPages {
    this: Weak<Self>,
    engine: Arc<QemuEngine>,
    stream: Arc<OutgoingStream>,
    space: PageSpace,
    policy: Policy,
    tracking: Mutex<Option<Tracking>>,
    device_state: OnceLock<Vec<u8>>,
    has_paused: AtomicBool,
    has_resumed: AtomicBool,
    brake: Arc<Brake>,
    throttle: Throttle<Brake>,
}

/// Throttles the guest by stopping the whole of QEMU, whose own throttling takes seconds to begin.
struct Brake {
    engine: Arc<QemuEngine>,
    /// Whether QEMU must run, because the migration waits for it.
    is_released: Mutex<bool>,
}

impl ThrottleVcpus for Brake {
    fn rest(&self, _: usize, until: Instant) {
        let is_released = lock(&self.is_released);
        if !*is_released {
            self.stop_for(until.saturating_duration_since(Instant::now()));
        }
    }
}

impl Brake {
    fn stop_for(&self, time: Duration) {
        // A trim must not find QEMU running. The watchdog reports a keeper that has failed.
        let _stopping = lock(&self.engine.stopping_process);
        let _ = self.engine.keeper.call(&Request::Rest { until_ns: boot_time().0 + time.as_nanos() as u64 });
    }

    fn set_released(&self, released: bool) {
        let mut is_released = lock(&self.is_released);
        *is_released = released;
        if released {
            self.stop_for(Duration::ZERO);
        }
    }
}

/// Returns the number of records after which the pass that QEMU is in ends.
fn pass_end(Migration { ram, .. }: &Migration) -> u64 {
    ram.normal.saturating_add(ram.duplicate).saturating_add(ram.remaining / PAGE_BYTES as u64)
}

impl OutgoingPages {
    pub(super) fn new(
        engine: Arc<QemuEngine>,
        stream: Arc<OutgoingStream>,
        space: PageSpace,
        policy: Policy,
    ) -> Arc<Self> {
        let brake = Arc::new(Brake { engine: engine.clone(), is_released: Mutex::new(false) });
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            engine,
            stream,
            space,
            policy,
            tracking: Mutex::default(),
            device_state: OnceLock::new(),
            has_paused: AtomicBool::new(false),
            has_resumed: AtomicBool::new(false),
            throttle: Throttle::new(brake.clone()),
            brake,
        })
    }

    fn with_tracking<T>(&self, work: impl FnOnce(&mut Tracking) -> Result<T, VmError>) -> Result<T, VmError> {
        work(lock(&self.tracking).as_mut().expect("the VM was described"))
    }

    fn failed(&self, error: LogError) -> VmError {
        match error {
            LogError::Unknown(_) | LogError::Blocks(_) => {
                self.engine.needs_plain_stream.store(true, SeqCst);
                VmError::new("send its memory", error)
            }
            // QEMU's own failure explains why its stream has ended.
            LogError::Read(_) if let Err(cause) = self.stream.query() => cause,
            LogError::Read(_) | LogError::Memory(_) => VmError::new("send its memory", error),
        }
    }

    /// Reads the log until `is_enough` holds. Returns QEMU's status instead if it falls silent before.
    fn read_until(
        &self,
        log: &mut DirtyLog,
        is_enough: impl Fn(&DirtyLog) -> bool,
    ) -> Result<Option<Migration>, VmError> {
        while !is_enough(log) {
            if !log.read(&self.space, SILENCE).map_err(|error| self.failed(error))? {
                return self.stream.query().map(Some);
            }
        }
        Ok(None)
    }

    /// Lets QEMU end its pass and read its dirty bitmap, and reads all but the end of the next pass.
    fn read_next_pass(&self, log: &mut DirtyLog) -> Result<(), VmError> {
        let mut status = self.stream.query()?;
        let (syncs, mut wanted) = (status.ram.dirty_sync_count, None);
        while status.status != Phase::PreSwitchover {
            let end = pass_end(&status);
            if status.ram.dirty_sync_count > syncs {
                // After a long pass at full speed, a millisecond has more pages, and QEMU must not count the rest as so few.
                let unread = UNREAD_RECORDS + (end.saturating_sub(log.records) / 128).min(4096);
                wanted.get_or_insert(end.saturating_sub(unread));
            }
            status =
                match self.read_until(log, |log| log.records >= wanted.unwrap_or(end.saturating_add(1)))? {
                    Some(status) => status,
                    None if wanted.is_none() => self.stream.query()?,
                    // A short pass fits into the socket, so QEMU may have gone on.
                    None if self.stream.query()?.status == Phase::PreSwitchover => break,
                    None => return self.stream.expect_pause(log.dirty.count()),
                };
        }
        self.has_paused.store(true, SeqCst);
        Ok(())
    }

    /// Reads the stream to its end. QEMU can't finish otherwise, so a failure interrupts it.
    fn read_rest(&self) -> Result<(), VmError> {
        self.with_tracking(|Tracking { log, .. }| {
            let read = log.read_to_end(&self.space).inspect_err(|_| self.stream.interrupt());
            let state = read.map_err(|error| self.failed(error))?;
            self.device_state.get_or_init(|| state);
            Ok(())
        })
    }

    /// Stops the vCPUs. QEMU then finds no more dirty pages, and completes its stream.
    fn stop(&self, mode: PauseMode) -> Result<PausedVm, VmError> {
        let pause = self.stream.hold()?;
        let held = Instant::now();
        self.stream.await_switchover()?;
        let finished = self.stream.complete(mode, pause, held)?;
        Ok(PausedVm { drain: held.elapsed(), ..finished.paused })
    }

    fn pause(&self, mode: PauseMode) -> Result<PausedVm, VmError> {
        self.brake.set_released(true);
        std::thread::scope(|scope| {
            let reader = std::thread::Builder::new().name("migrate-rest".to_owned());
            let reader = reader
                .spawn_scoped(scope, || self.read_rest())
                .map_err(|error| VmError::new("stop", error))?;
            let paused = self.stop(mode).inspect_err(|_| self.stream.interrupt());
            let read = reader.join().expect("reading does not panic");
            // Each failure causes the other. The first is QEMU's, unless the reader has met an unknown record.
            match read {
                Err(error) if paused.is_ok() || self.needs_stream() => Err(error),
                _ => paused,
            }
        })
    }
}

impl SourceVm for OutgoingPages {
    fn page_count(&self) -> u64 {
        self.space.page_count()
    }

    fn memory_pages(&self) -> MemoryPages {
        self.stream.memory_pages()
    }

    fn describe(&self) -> Result<Vec<u8>, VmError> {
        let layout = self.stream.layout()?.into();
        self.stream.expect_pause(self.page_count())?;
        let socket = self.stream.start(LIMITS)?;
        let (log, head) = DirtyLog::open(socket, &self.space).map_err(|error| self.failed(error))?;
        let first_pass_records = Some(pass_end(&self.stream.query()?).saturating_sub(UNREAD_RECORDS));
        *lock(&self.tracking) = Some(Tracking { log, begun: Instant::now(), first_pass_records });
        let description =
            Description { layout, head: head.into(), may_post_copy: self.policy == Policy::PostCopy };
        Ok(rmp_serde::to_vec_named(&description).expect("the description can be serialised"))
    }

    fn resident(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        // QEMU has just allocated every page by reading it, but has also told which of them hold zeros.
        if let Some(Tracking { log, first_pass_records: Some(_), .. }) = &*lock(&self.tracking) {
            let words = (range.start.0 / WORD_PAGES) as usize..range.end.0.div_ceil(WORD_PAGES) as usize;
            let others =
                log.zero.gaps(words).into_iter().map(|it| it.start.max(range.start)..it.end.min(range.end));
            return Ok(others.flat_map(|pages| self.space.used_parts(pages)).collect());
        }
        self.space.resident(&range).map_err(|error| VmError::new("examine its memory", error))
    }

    fn first_resident(&self, range: Range<PageIndex>) -> Result<Option<PageIndex>, VmError> {
        Ok(self.space.used_parts(range).next().map(|part| part.start))
    }

    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        let (area, local) = self.space.locate(first);
        self.space.areas[area]
            .memory
            .read_file(local, out)
            .map_err(|error| VmError::new("read its memory", error))
    }

    fn start_dirty_tracking(&self) -> Result<TrackedSince, VmError> {
        Ok(TrackedSince::Now)
    }

    fn fetch_dirty(&self, into: &mut PageBitmap) -> Result<(), VmError> {
        self.with_tracking(|Tracking { log, begun, first_pass_records }| {
            if self.device_state.get().is_none() {
                *first_pass_records = None;
                std::thread::sleep(FIRST_PASS_TIME_MIN.saturating_sub(begun.elapsed()));
                self.brake.set_released(true);
                self.read_next_pass(log)?;
                self.brake.set_released(false);
            }
            into.merge(0, log.dirty.words());
            Ok(())
        })
    }

    fn clear_dirty(&self, first_word: usize, words: &[u64]) -> Result<(), VmError> {
        self.with_tracking(|Tracking { log, first_pass_records, .. }| {
            // The first round follows QEMU's first pass. A page that it sent before its record would be sent twice.
            if let Some(records) = *first_pass_records {
                let end = (first_word + words.len()) as u64 * WORD_PAGES;
                let is_enough = |log: &DirtyLog| log.position >= end || log.records >= records;
                while self.read_until(log, is_enough)?.is_some_and(|it| it.status != Phase::PreSwitchover) {}
                self.stream.expect_pause(self.page_count().saturating_sub(end))?;
            }
            log.dirty.subtract(first_word, words);
            Ok(())
        })
    }

    fn stop_dirty_tracking(&self) -> Result<(), VmError> {
        if self.has_resumed.load(SeqCst) { Ok(()) } else { self.resume() }
    }

    fn throttle(&self, percents: &[u8]) -> Result<(), VmError> {
        self.throttle.set(percents).map_err(|error| VmError::new("throttle its vCPUs", error))
    }

    async fn pause_and_drain(&self, mode: PauseMode) -> Result<PausedVm, VmError> {
        let this = self.this.upgrade().expect("the caller has a reference");
        tokio::task::spawn_blocking(move || this.pause(mode))
            .await
            .map_err(|error| VmError::new("stop", error))?
    }

    fn save_state(&self) -> Result<Vec<u8>, VmError> {
        let devices = self.device_state.get().expect("the VM is paused").clone().into();
        let state = SavedState { devices, host: self.stream.save_state().into() };
        Ok(rmp_serde::to_vec_named(&state).expect("the state can be serialised"))
    }

    fn resume(&self) -> Result<(), VmError> {
        self.has_resumed.store(true, SeqCst);
        self.brake.set_released(true);
        self.stream.resume()
    }

    /// The balloon device discards them.
    fn drops_free_pages(&self) -> bool {
        !self.memory_pages().is_huge()
    }

    fn trim(&self) {
        self.engine.trim_now();
    }

    fn has_paused(&self) -> bool {
        self.has_paused.load(SeqCst)
    }

    fn needs_stream(&self) -> bool {
        self.engine.needs_plain_stream.load(SeqCst)
    }

    fn interrupt(&self) {
        self.stream.interrupt();
    }
}
