//! The connection to the daemon during one request: events, progress, pieces, the rate limit and permits.

use crate::error::{Error, Result};
use crate::parallel::lock;
use backup_protocol::{Answer, Event, Part, frame};
use nix::time::ClockId;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Number of permits that may expire on their way before a removal fails.
const PERMIT_ATTEMPTS: usize = 3;

/// Any thread may send, but only one at a time may wait for an answer.
pub struct Daemon {
    socket: Arc<UnixStream>,
    sending: Mutex<()>,
    progress: Mutex<Progress>,
    bytes_per_s_max: AtomicU64,
    /// The time at which the rate limit allows all uploads so far.
    uploads_due: Mutex<Instant>,
    /// The end of the last permit, on `CLOCK_BOOTTIME`.
    permit_end: Mutex<Duration>,
}

struct Progress {
    done_bytes: u64,
    total_bytes: u64,
    due: Instant,
}

impl Daemon {
    pub fn new(socket: Arc<UnixStream>, bytes_per_s_max: u64) -> Self {
        let now = Instant::now();
        Self {
            socket,
            sending: Mutex::default(),
            progress: Mutex::new(Progress { done_bytes: 0, total_bytes: 0, due: now + PROGRESS_INTERVAL }),
            bytes_per_s_max: AtomicU64::new(bytes_per_s_max),
            uploads_due: Mutex::new(now),
            permit_end: Mutex::default(),
        }
    }

    pub fn send(&self, event: &Event, data: &[u8]) -> io::Result<()> {
        let _sending = lock(&self.sending);
        frame::write(&*self.socket, event, data)
    }

    /// Begins a phase of the request, and reports its size.
    pub fn begin(&self, total_bytes: u64) -> Result<()> {
        *lock(&self.progress) = Progress { done_bytes: 0, total_bytes, due: Instant::now() };
        self.advance(0)
    }

    /// Notes that the request has advanced, possibly by work that is not counted in bytes.
    pub fn advance(&self, bytes: u64) -> Result<()> {
        let mut progress = lock(&self.progress);
        progress.done_bytes = progress.total_bytes.min(progress.done_bytes + bytes);
        let Progress { done_bytes, total_bytes, due } = *progress;
        if Instant::now() < due {
            return Ok(());
        }
        progress.due = Instant::now() + PROGRESS_INTERVAL;
        self.send(&Event::Progress { done_bytes, total_bytes }, &[]).map_err(Error::Daemon)
    }

    /// Receives the next wanted piece.
    pub fn piece(&self, part: &Part, number: u32) -> Result<Vec<u8>> {
        let range = part.piece(number);
        let bytes = range.end - range.start;
        match frame::read(&*self.socket).map_err(Error::Daemon)? {
            (Answer::Piece { index, bytes_per_s_max }, data)
                if index == number && data.len() as u64 == bytes =>
            {
                self.bytes_per_s_max.store(bytes_per_s_max, Relaxed);
                Ok(data)
            }
            _ => {
                Err(Error::invalid(format!("expected piece {number} of {} with {bytes} bytes", part.folder)))
            }
        }
    }

    /// Waits until the rate limit allows this many more bytes to be transferred.
    pub fn throttle(&self, bytes: usize) -> Result<()> {
        let Some(micros) = (bytes as u64 * 1_000_000).checked_div(self.bytes_per_s_max.load(Relaxed)) else {
            return Ok(());
        };
        let due = {
            let mut due = lock(&self.uploads_due);
            *due = Instant::now().max(*due) + Duration::from_micros(micros);
            *due
        };
        while let Some(left) = due.checked_duration_since(Instant::now()) {
            std::thread::sleep(left.min(PROGRESS_INTERVAL));
            self.advance(0)?;
        }
        Ok(())
    }

    /// Succeeds if files may be removed at this instant. No wanted pieces may be outstanding.
    pub fn check_permit(&self) -> Result<()> {
        let now = || ClockId::CLOCK_BOOTTIME.now().map(Duration::from).map_err(|_| Error::NoPermit);
        let mut end = lock(&self.permit_end);
        let mut attempts = 0..PERMIT_ATTEMPTS;
        while now()? >= *end {
            attempts.next().ok_or(Error::NoPermit)?;
            let asked = now()?;
            self.send(&Event::MayRemove, &[]).map_err(Error::Daemon)?;
            let (Answer::Permit { valid_ms }, _) = frame::read(&*self.socket).map_err(Error::Daemon)? else {
                return Err(Error::invalid("expected a permit"));
            };
            *end = asked + Duration::from_millis(valid_ms);
        }
        Ok(())
    }
}
