//! Spare segments: preallocated or recycled files that are ready to become segments.
//!
//! ```text
//!  removed segment ──▶ spare ──▶ next segment            a file that was written before: a sync has no metadata to write
//!                        ▲
//!           thread: space reserved, ahead of need        when there is no removed one
//!                   and filled with zeros                when the present segment is synced often
//! ```
//! In a file that was only preallocated, each sync of a newly written range costs a journal commit. Zero-filling the
//! file avoids that and pays off for workloads that sync often; other workloads are better off without the double
//! write. Zeros are written while no log write is waiting for the disk. A [copy-on-write](super::overwrite) file system
//! gains from neither, and gets no spares.
//!
//! File names: `N.spare` is complete; `N.tmp` is incomplete and is removed at the next start. After a restart, a spare
//! that was only preallocated counts as written, which merely makes some syncs slower.

use super::access::{Access, reserve, sync_dir};
use super::aligned::aligned;
use super::overwrite::Overwrite;
use crate::log::SEGMENT_BYTES;
use crate::pinned::PinnedFolder;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Maximum number of spare segments kept while the log is idle; more would only hold space that guests could use.
const SPARES_MAX: usize = 4;

/// Maximum number of spare segments kept while the log grows: as many as a checkpoint frees at once. Deleting and
/// recreating a file costs journal writes, and space on a thin-provisioned disk.
const SPARES_IN_DEMAND_MAX: usize = 32;

/// Time after the creation of a segment during which the log counts as growing, so that more spare segments are kept.
const DEMAND_WINDOW: Duration = Duration::from_secs(10);

/// Number of spare segments that are preallocated in advance.
const PREALLOCATED_SPARES: usize = 1;

/// How long the current log segment must have been in use before a spare is prepared. As a result, spares are prepared
/// only at write rates below 256 MiB/s.
const PREPARE_AFTER: Duration = Duration::from_millis(250);

/// Number of syncs per log segment from which zero-filling the next segment pays off. Writing 64 MiB of zeros takes 200
/// to 340 ms, while each sync of a segment that is not zero-filled takes 0.4 ms longer.
const SYNCS_MANY: u32 = 500;

/// Size of one zero-fill write, which bounds the delay for a concurrent log write.
const ZEROS_BYTES: usize = 128 << 10;

/// Longest time that a zero-fill write waits for a pause in log writes, so that even a busy disk fills a spare segment
/// within 5 s.
const IDLE_WAIT_MAX: Duration = Duration::from_millis(10);

/// Interval at which the thread that zero-fills spare segments checks for a pause in log writes.
const IDLE_POLL_INTERVAL: Duration = Duration::from_micros(200);

/// Free space in bytes below which no spare segment is preallocated, so that a nearly full disk can still take
/// necessary writes.
const FREE_BYTES_MIN: u64 = 4 * SEGMENT_BYTES;

/// The spare segments of a directory, with the thread that prepares them.
pub(super) struct Spares {
    shared: Arc<Shared>,
    /// Wakes the thread that prepares spare segments. The thread exits when this sender is dropped.
    wake: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Spares {
    /// Stops and joins the thread that prepares spare segments, because its files are adopted when the directory is
    /// next opened.
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Relaxed);
        drop(self.wake.take());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that prepares segments has panicked");
        }
    }
}

struct Shared {
    dir: PinnedFolder,
    access: Access,
    overwrite: Overwrite,
    state: Mutex<State>,
    /// Number of times that the current log segment has been synced.
    syncs: AtomicU32,
    traffic: WritesInFlight,
    closed: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Spare segment files whose blocks have all been written before, because they are recycled or zero-filled.
    ready: Vec<PathBuf>,
    /// A spare segment file that is preallocated but has never been written.
    reserved: Option<PathBuf>,
    next: u64,
    /// Time until which demand for segment files counts as high, so that up to `SPARES_IN_DEMAND_MAX` spares are kept.
    demand_ends: Option<Instant>,
}

impl State {
    fn count(&self) -> usize {
        self.ready.len() + usize::from(self.reserved.is_some())
    }
}

/// Counts the log writes in flight.
#[derive(Default)]
struct WritesInFlight(AtomicU32);

/// Guard that counts one log write as in flight until it is dropped.
pub(super) struct WriteGuard<'a>(&'a WritesInFlight);

impl WritesInFlight {
    fn begin(&self) -> WriteGuard<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        WriteGuard(self)
    }

    /// Waits until no log write is in flight, for at most `patience`.
    fn wait_for_pause(&self, patience: Duration) {
        let begun = Instant::now();
        while self.0.load(Ordering::Relaxed) > 0 && begun.elapsed() < patience {
            std::thread::sleep(IDLE_POLL_INTERVAL);
        }
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Spares {
    /// Adopts the spare segment files left by an earlier run, and starts the thread that prepares new ones.
    pub(super) fn open(dir: PinnedFolder, access: Access, overwrite: Overwrite) -> io::Result<Self> {
        let mut state = State::default();
        for entry in fs::read_dir(dir.path())? {
            let path = entry?.path();
            let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse().ok());
            let Some(number) = number else { continue };
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("spare") if overwrite.can_reuse(&path) => {
                    state.next = state.next.max(number) + 1;
                    state.ready.push(path);
                }
                Some("spare" | "tmp") => fs::remove_file(&path)?,
                _ => {}
            }
        }
        let shared = Arc::new(Shared {
            dir,
            access,
            overwrite,
            state: Mutex::new(state),
            syncs: AtomicU32::new(0),
            traffic: WritesInFlight::default(),
            closed: AtomicBool::new(false),
        });
        let (wake, woken) = channel();
        let preparing = shared.clone();
        let thread = std::thread::Builder::new()
            .name("spare segments".to_owned())
            .spawn(move || preparing.run(&woken))?;
        Ok(Self { shared, wake: Some(wake), thread: Some(thread) })
    }

    /// Returns the total size of the spare files.
    pub(super) fn bytes(&self) -> u64 {
        self.shared.state().count() as u64 * SEGMENT_BYTES
    }

    /// Takes a fully preallocated spare file, if there is one. The caller renames it to a new segment.
    pub(super) fn take(&self) -> Option<PathBuf> {
        let mut state = self.shared.state();
        state.ready.pop().or_else(|| state.reserved.take())
    }

    /// Records that a segment was created, and wakes the background thread to prepare a spare file for the next
    /// segment.
    pub(super) fn prepare(&self) {
        self.shared.syncs.store(0, Ordering::Relaxed);
        self.shared.state().demand_ends = Some(Instant::now() + DEMAND_WINDOW);
        self.wake();
    }

    /// Counts a sync of the current log segment. Frequent syncs cause the next segment to be zero-filled in advance.
    pub(super) fn count_sync(&self) {
        if self.shared.syncs.fetch_add(1, Ordering::Relaxed) + 1 == SYNCS_MANY {
            self.wake();
        }
    }

    /// Marks a log write as in flight until the returned guard is dropped.
    pub(super) fn begin_write(&self) -> WriteGuard<'_> {
        self.shared.traffic.begin()
    }

    fn wake(&self) {
        // Wake the thread that prepares spare segments. Ignore a send error: if that thread has exited, there are
        // merely fewer spares.
        let _ = self.wake.as_ref().map(|wake| wake.send(()));
    }

    /// Recycles the file of a removed segment as a spare, or deletes it if there are enough spares.
    pub(super) fn keep(&self, path: &Path) -> io::Result<()> {
        if !self.shared.overwrite.can_reuse(path) {
            return fs::remove_file(path);
        }
        let enough =
            if self.shared.state().demand_ends.is_some() { SPARES_IN_DEMAND_MAX } else { SPARES_MAX };
        let Some(spare) = self.shared.next_path(enough, "spare") else { return fs::remove_file(path) };
        fs::rename(path, &spare)?;
        self.shared.state().ready.push(spare);
        Ok(())
    }

    /// Deletes one spare segment file to free its disk space.
    pub(super) fn release_one(&self) -> io::Result<()> {
        self.take().map_or(Ok(()), fs::remove_file)
    }
}

impl Shared {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the path for a new spare segment file, or `None` if there are already `enough` spares.
    fn next_path(&self, enough: usize, extension: &str) -> Option<PathBuf> {
        let mut state = self.state();
        if state.count() >= enough {
            return None;
        }
        state.next += 1;
        Some(self.dir.path().join(format!("{}.{extension}", state.next)))
    }

    fn run(&self, woken: &Receiver<()>) {
        while self.wait_for_request(woken) {
            // Prepare a spare segment file only after the log has gone `PREPARE_AFTER` without a new segment. While the
            // log grows faster, preparing spares doesn't pay off.
            let is_slow = loop {
                match woken.recv_timeout(PREPARE_AFTER) {
                    Ok(()) => {}
                    Err(RecvTimeoutError::Timeout) => break true,
                    Err(RecvTimeoutError::Disconnected) => break false,
                }
            };
            if is_slow && let Err(error) = self.prepare() {
                tracing::debug!(%error, "a spare segment can't be prepared");
            }
        }
    }

    /// Waits for a request to prepare a spare segment file. Meanwhile deletes surplus spares once the period of high
    /// demand has ended. Returns `false` on shutdown.
    fn wait_for_request(&self, woken: &Receiver<()>) -> bool {
        loop {
            let ends = self.state().demand_ends;
            let Some(ends) = ends else { break };
            match woken.recv_timeout(ends.saturating_duration_since(Instant::now())) {
                Ok(()) => return true,
                Err(RecvTimeoutError::Disconnected) => return false,
                Err(RecvTimeoutError::Timeout) => _ = self.state().demand_ends.take_if(|now| *now == ends),
            }
        }
        while let Some(spare) = self.take_surplus() {
            if let Err(error) = fs::remove_file(&spare) {
                tracing::warn!(%error, path = %spare.display(), "a spare segment can't be removed");
            }
        }
        woken.recv().is_ok()
    }

    fn take_surplus(&self) -> Option<PathBuf> {
        let mut state = self.state();
        let is_surplus = state.demand_ends.is_none() && state.count() > SPARES_MAX;
        if is_surplus { state.ready.pop() } else { None }
    }

    fn prepare(&self) -> io::Result<()> {
        if self.overwrite == Overwrite::CopyOnWrite {
            return Ok(());
        }
        self.reserve()?;
        if self.syncs.load(Ordering::Relaxed) >= SYNCS_MANY { self.zero_fill_reserved() } else { Ok(()) }
    }

    /// Preallocates a spare log segment file, unless one exists already or the disk is nearly full.
    fn reserve(&self) -> io::Result<()> {
        let stat = nix::sys::statvfs::statvfs(self.dir.path())?;
        if stat.blocks_available() * stat.fragment_size() < FREE_BYTES_MIN {
            return Ok(());
        }
        let Some(path) = self.next_path(PREALLOCATED_SPARES, "tmp") else { return Ok(()) };
        let made = self.access.create(&path).and_then(|file| {
            reserve(&file)?;
            file.sync_all()
        });
        let spare = path.with_extension("spare");
        if let Err(error) = made.and_then(|()| fs::rename(&path, &spare)) {
            fs::remove_file(&path)?;
            return Err(error);
        }
        sync_dir(self.dir.path())?;
        self.state().reserved = Some(spare);
        Ok(())
    }

    /// Zero-fills the preallocated spare segment, unless another spare is ready for use. If this fails, the partly
    /// filled segment is still usable.
    fn zero_fill_reserved(&self) -> io::Result<()> {
        let spare = {
            let mut state = self.state();
            if !state.ready.is_empty() {
                return Ok(());
            }
            state.reserved.take()
        };
        let Some(spare) = spare else { return Ok(()) };
        let filled = self.access.open(&spare).and_then(|file| self.fill(&file));
        let mut state = self.state();
        match &filled {
            Ok(()) => state.ready.push(spare),
            Err(_) => state.reserved = Some(spare),
        }
        filled
    }

    fn fill(&self, file: &File) -> io::Result<()> {
        let mut zeros = aligned(ZEROS_BYTES);
        zeros.resize(ZEROS_BYTES, 0);
        for offset in (0..SEGMENT_BYTES).step_by(ZEROS_BYTES) {
            self.traffic.wait_for_pause(IDLE_WAIT_MAX);
            if self.closed.load(Ordering::Relaxed) {
                return Err(io::Error::from(io::ErrorKind::Interrupted));
            }
            file.write_all_at(&zeros, offset)?;
        }
        file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path, overwrite: Overwrite) -> Spares {
        Spares::open(PinnedFolder::open(dir).unwrap(), Access::Cached, overwrite).unwrap()
    }

    fn wait_until(spares: &Spares, is_so: impl Fn(&State) -> bool) {
        let begun = Instant::now();
        while !is_so(&spares.shared.state()) {
            assert!(begun.elapsed() < Duration::from_secs(30), "no such spare is made");
            std::thread::yield_now();
        }
    }

    #[test]
    fn zeros_are_written_only_for_whoever_syncs_often() {
        let dir = tempfile::tempdir().unwrap();
        let spares = open(dir.path(), Overwrite::InPlace);
        spares.prepare();
        (1..SYNCS_MANY).for_each(|_| spares.count_sync());
        wait_until(&spares, |state| state.reserved.is_some());
        assert!(spares.shared.state().ready.is_empty());
        spares.count_sync();
        wait_until(&spares, |state| !state.ready.is_empty());
        assert_eq!(spares.bytes(), SEGMENT_BYTES, "the same one");
        spares.prepare();
        assert_eq!(spares.shared.syncs.load(Ordering::Relaxed), 0, "each segment is counted by itself");
    }

    #[test]
    fn a_removed_segment_is_taken_before_one_that_was_never_written() {
        let dir = tempfile::tempdir().unwrap();
        let spares = open(dir.path(), Overwrite::InPlace);
        spares.prepare();
        wait_until(&spares, |state| state.reserved.is_some());
        let removed = dir.path().join("removed");
        fs::write(&removed, b"was written").unwrap();
        spares.keep(&removed).unwrap();
        // While a recycled spare segment is available, no new segment may be zero-filled, even if syncs are frequent.
        spares.shared.syncs.store(SYNCS_MANY, Ordering::Relaxed);
        spares.shared.prepare().unwrap();
        assert!(spares.shared.state().reserved.is_some());
        assert_eq!(fs::read(spares.take().unwrap()).unwrap(), b"was written");
        assert_eq!(fs::metadata(spares.take().unwrap()).unwrap().len(), SEGMENT_BYTES);
        assert!(spares.take().is_none());
    }

    #[test]
    fn removed_segments_stay_while_the_log_grows_and_go_when_it_rests() {
        let dir = tempfile::tempdir().unwrap();
        let spares = open(dir.path(), Overwrite::InPlace);
        let remove = |count: usize| {
            for _ in 0..count {
                fs::write(dir.path().join("removed"), b"was written").unwrap();
                spares.keep(&dir.path().join("removed")).unwrap();
            }
            fs::read_dir(dir.path()).unwrap().count()
        };
        assert_eq!(remove(2 * SPARES_MAX), SPARES_MAX);
        spares.shared.state().demand_ends = Some(Instant::now() + Duration::from_secs(3600));
        assert_eq!(remove(SPARES_IN_DEMAND_MAX), SPARES_IN_DEMAND_MAX);
        spares.shared.state().demand_ends = Some(Instant::now());
        spares.wake();
        wait_until(&spares, |_| remove(0) == SPARES_MAX);
    }

    #[test]
    fn zeros_wait_for_writes_but_not_for_ever() {
        let traffic = WritesInFlight::default();
        traffic.wait_for_pause(Duration::MAX);
        let (first, second) = (traffic.begin(), traffic.begin());
        traffic.wait_for_pause(Duration::from_millis(1));
        drop(first);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                traffic.wait_for_pause(Duration::MAX);
                traffic.0.load(Ordering::Relaxed)
            });
            std::thread::sleep(10 * IDLE_POLL_INTERVAL);
            drop(second);
            assert_eq!(waiting.join().unwrap(), 0, "it has not waited for the second one");
        });
    }

    #[test]
    fn a_file_system_that_copies_on_write_gets_neither_spares_nor_zeros() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["3.spare", "removed"] {
            fs::write(dir.path().join(name), b"was written").unwrap();
        }
        let spares = open(dir.path(), Overwrite::CopyOnWrite);
        spares.keep(&dir.path().join("removed")).unwrap();
        spares.shared.syncs.store(SYNCS_MANY, Ordering::Relaxed);
        spares.shared.prepare().unwrap();
        assert_eq!((spares.take(), fs::read_dir(dir.path()).unwrap().count()), (None, 0));
    }
}
