//! Fault injection for chaos campaigns: a failing or slow disk, a wrong clock, delayed or duplicated calls, and blocked workers.
//!
//! ```text
//!  poold serve --fault-socket PATH
//!  campaign ──one line, one answer──▶ PATH ─▶ Faults ─┬─ disk   block store, Raft log   (types::DiskFaults)
//!                                                    ├─ clock  time of day, certificates  ([`clock`])
//!                                                    └─ calls  the daemon's one port  ([`calls`])
//! ```
//! Invariants: without `--fault-socket` there is no socket, no fault and no check for faults; every daemon starts
//! without active faults. Access to the socket allows damage, so only the daemon's user may open it. Faults of VM
//! processes and of the network are not injected here; campaigns cause them from outside.

mod calls;
pub mod clock;

pub use calls::{CallFaults, CallFaultsLayer};

use proto::{DiskFaults, DiskOperation};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// Maximum length of a command line in bytes; no valid command is longer.
const LINE_BYTES_MAX: u64 = 256;

/// Maximum delay that can be injected, so that a typo can't stall a daemon forever.
const DELAY_MS_MAX: u64 = 60_000;

/// Maximum clock offset that can be injected: ten years.
const CLOCK_SECONDS_MAX: i64 = 10 * 366 * 24 * 3600;

/// Pause before each worker is blocked, in which the command is answered.
const BLOCK_DELAY: Duration = Duration::from_millis(100);

static PRESENT: OnceLock<Arc<Faults>> = OnceLock::new();

/// Returns this process's fault injector, or `None` if it was started without a fault socket.
#[must_use]
pub fn present() -> Option<Arc<Faults>> {
    PRESENT.get().cloned()
}

/// The faults injected into a daemon.
#[derive(Debug, Default)]
pub struct Faults {
    /// Faults of the disk that holds the data directory.
    pub disk: Arc<DiskFaults>,
    /// Injected faults of the host's additional disks, keyed by the directory of each disk's block store.
    disks: Mutex<BTreeMap<PathBuf, Arc<DiskFaults>>>,
    /// Injected faults of incoming gRPC calls: delays and duplicates.
    pub calls: CallFaults,
    /// Triggers a Raft snapshot of the pool state, so that a chaos campaign has a snapshot file to damage.
    pub snapshot: tokio::sync::Notify,
}

/// Error for an invalid fault command; nothing was changed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FaultError {
    /// The fault injection command is unknown.
    #[error(
        "`{line}` is not a known fault; use one of: disk fail-reads|fail-writes|fail-syncs, disk sync-delay MS, disk-at PATH \
         and the same, clock SECONDS, calls delay MS PERCENT, calls duplicate MS PERCENT, disk|clock|calls clear, raft \
         snapshot, work block MS"
    )]
    Unknown {
        /// The fault-injection command line that was not recognised.
        line: String,
    },
    /// An argument of the fault injection command is not a number or is out of range.
    #[error("`{word}` is not a number from {min} to {max}")]
    Number {
        /// The invalid argument of the fault injection command, as it was received.
        word: String,
        /// The smallest value allowed for the argument.
        min: i64,
        /// The largest value allowed for the argument.
        max: i64,
    },
}

impl Faults {
    /// Returns the faults of the additional disk whose store is in this directory.
    #[must_use]
    pub fn disk_at(&self, path: &Path) -> Arc<DiskFaults> {
        self.disks.lock().unwrap_or_else(PoisonError::into_inner).entry(path.to_owned()).or_default().clone()
    }

    /// Parses and executes one fault injection command.
    ///
    /// # Errors
    /// The command is invalid.
    pub fn command(&self, line: &str) -> Result<(), FaultError> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let ms =
            |word| Ok(Duration::from_millis(number(word, 0, DELAY_MS_MAX.cast_signed())?.cast_unsigned()));
        let percent = |word| Ok::<_, FaultError>(u32::try_from(number(word, 0, 100)?).unwrap_or(0));
        let (disk, words) = match words.split_first() {
            Some((&"disk-at", [path, rest @ ..])) => {
                (self.disk_at(Path::new(path)), [&["disk"], rest].concat())
            }
            _ => (self.disk.clone(), words),
        };
        match words[..] {
            ["disk", "fail-reads"] => disk.fail(DiskOperation::Read),
            ["disk", "fail-writes"] => disk.fail(DiskOperation::Write),
            ["disk", "fail-syncs"] => disk.fail(DiskOperation::Sync),
            ["disk", "sync-delay", delay] => disk.delay_syncs(ms(delay)?),
            ["clock", seconds] if seconds != "clear" => {
                clock::shift(number(seconds, -CLOCK_SECONDS_MAX, CLOCK_SECONDS_MAX)?)
            }
            ["calls", "delay", delay, share] => self.calls.delay(ms(delay)?, percent(share)?),
            ["calls", "duplicate", later, share] => self.calls.duplicate(ms(later)?, percent(share)?),
            ["disk", "clear"] => disk.clear(),
            ["clock", "clear"] => clock::shift(0),
            ["calls", "clear"] => self.calls.clear(),
            ["raft", "snapshot"] => self.snapshot.notify_one(),
            ["work", "block", time] => block_workers(ms(time)?),
            _ => return Err(FaultError::Unknown { line: line.to_owned() }),
        }
        Ok(())
    }
}

/// Blocks every thread of the current runtime, as tasks that compute for `time` would.
fn block_workers(time: Duration) {
    let (runtime, end) = (tokio::runtime::Handle::current(), std::time::Instant::now() + time);
    // Tasks from another thread go to the runtime's shared queue, from which each worker takes one.
    std::thread::spawn(move || {
        for _ in 0..runtime.metrics().num_workers() {
            std::thread::sleep(BLOCK_DELAY);
            runtime.spawn(async move {
                std::thread::sleep(end.saturating_duration_since(std::time::Instant::now()))
            });
        }
    });
}

fn number(word: &str, min: i64, max: i64) -> Result<i64, FaultError> {
    let parsed = word.parse().ok().filter(|number| (min..=max).contains(number));
    parsed.ok_or_else(|| FaultError::Number { word: word.to_owned(), min, max })
}

/// Enables fault injection, and listens for commands until the process exits.
///
/// # Errors
/// The socket can't be created.
pub fn listen(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    let faults = PRESENT.get_or_init(Arc::default).clone();
    tracing::error!(socket = %path.display(), "fault injection is enabled; use this daemon for tests only");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let faults = faults.clone();
            tokio::spawn(async move {
                if let Err(error) = answer(&faults, stream).await {
                    tracing::warn!(%error, "the fault injection client disconnected");
                }
            });
        }
    });
    Ok(())
}

async fn answer(faults: &Faults, mut stream: UnixStream) -> std::io::Result<()> {
    let (read, mut write) = stream.split();
    let mut line = String::new();
    BufReader::new(read.take(LINE_BYTES_MAX)).read_line(&mut line).await?;
    let line = line.trim();
    let answer = match faults.command(line) {
        Ok(()) => "ok\n".to_owned(),
        Err(error) => format!("error: {error}\n"),
    };
    tracing::warn!(line, answer = answer.trim(), "a fault");
    write.write_all(answer.as_bytes()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_does_what_it_says_and_clear_undoes_it() {
        let faults = Faults::default();
        faults.command("disk fail-syncs").unwrap();
        assert!(faults.disk.check(DiskOperation::Sync).is_err());
        assert!(faults.disk.check(DiskOperation::Write).is_ok());
        faults.command("calls delay 500 30").unwrap();
        faults.command("calls duplicate 900 20").unwrap();
        assert!(faults.calls.is_on());
        faults.command("disk clear").unwrap();
        faults.command("calls clear").unwrap();
        assert!(faults.disk.check(DiskOperation::Sync).is_ok() && !faults.calls.is_on());
    }

    #[test]
    fn each_disk_fails_alone() {
        let faults = Faults::default();
        faults.command("disk-at /mnt/ssd2 fail-syncs").unwrap();
        let fails = |path: &str| faults.disk_at(Path::new(path)).check(DiskOperation::Sync).is_err();
        assert!(fails("/mnt/ssd2") && !fails("/mnt/ssd3") && faults.disk.check(DiskOperation::Sync).is_ok());
        faults.command("disk-at /mnt/ssd2 clear").unwrap();
        assert!(!fails("/mnt/ssd2"));
        assert!(faults.command("disk-at /mnt/ssd2").is_err());
    }

    #[test]
    fn what_is_no_command_is_refused_and_does_nothing() {
        let faults = Faults::default();
        for line in [
            "",
            "disk",
            "disk burn",
            "clock soon",
            "clock 99999999999",
            "calls delay 5",
            "calls duplicate 5 101",
        ] {
            assert!(faults.command(line).is_err(), "{line}");
        }
        assert!(!faults.calls.is_on());
    }
}
