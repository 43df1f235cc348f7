//! Limits the number of concurrent test pools on this machine. Two cores can run one pool whose timing is measured, or
//! three pools whose timing is not.

use nix::fcntl::{Flock, FlockArg};
use std::fs::File;
use std::io::Write as _;
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Lock file shared by all test binaries and by chaos runs. A process holds the lock while it has a pool.
const LOCK_FILE: &str = "/tmp/pool-tests.lock";

/// Environment variable that names another lock file, for pools that are meant to run beside those of other processes.
pub const LOCK_VARIABLE: &str = "POOL_TESTS_LOCK";

/// Environment variable with the number of pools that may run at a time. Pools mostly wait, so the default is one more
/// than the number of cores.
pub const POOLS_VARIABLE: &str = "POOL_TESTS_POOLS";

/// Environment variable that names a file to which each test appends a line `SECONDS NAME`. The time excludes the wait
/// for its turn.
pub const TIMES_VARIABLE: &str = "POOL_TESTS_TIMES";

/// Limit of the default number of pools, which share one disk however many cores the machine has.
const POOLS_DEFAULT_MAX: usize = 8;

/// Maximum number of test pools that this process runs at the same time.
pub static POOLS: LazyLock<usize> = LazyLock::new(|| match std::env::var(POOLS_VARIABLE) {
    Ok(text) => text.parse().ok().filter(|pools| *pools >= 2).expect("POOL_TESTS_POOLS is at least 2"),
    Err(_) => {
        std::thread::available_parallelism().map_or(2, |cores| (cores.get() + 1).min(POOLS_DEFAULT_MAX))
    }
});

/// Maximum number of further pools that are [`mostly_idle`].
const IDLE_POOLS: usize = 1;

static TURNS: Turns =
    Turns { held: Mutex::new(Held { pools: 0, idle: 0, machine: None }), given_up: Condvar::new() };

#[derive(Debug)]
struct Turns {
    held: Mutex<Held>,
    given_up: Condvar,
}

/// The number of test pools that this process is running, and the machine-wide lock if the process holds it.
#[derive(Debug)]
struct Held {
    pools: usize,
    idle: usize,
    machine: Option<Flock<File>>,
}

/// A test's reservation of this machine's capacity for running test pools, released on drop.
#[derive(Debug)]
pub struct Turn {
    pools: usize,
    idle: usize,
    start: Instant,
}

impl Turns {
    fn held(&self) -> MutexGuard<'_, Held> {
        // Ignore poisoning: a test that panicked has still dropped its pool.
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&'static self, pools: usize, idle: usize) -> Turn {
        let mut held = self.held();
        while held.pools + pools > *POOLS || held.idle + idle > IDLE_POOLS {
            held = self.given_up.wait(held).unwrap_or_else(PoisonError::into_inner);
        }
        if held.machine.is_none() {
            let path = std::env::var_os(LOCK_VARIABLE).unwrap_or_else(|| LOCK_FILE.into());
            // The file may belong to another user, and reading is enough to lock it.
            let file = File::open(&path).or_else(|_| File::create(&path));
            let file = file.expect("the lock file can be opened");
            let locked = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error);
            held.machine = Some(locked.expect("flock works"));
        }
        held.pools += pools;
        held.idle += idle;
        Turn { pools, idle, start: Instant::now() }
    }
}

impl Turn {
    /// Appends the test's run time to the file named by `TIMES_VARIABLE`, if set. The test's name is taken from the
    /// current thread.
    fn record_time(&self) -> Option<()> {
        let path = std::env::var_os(TIMES_VARIABLE)?;
        let thread = std::thread::current();
        let test = thread.name().filter(|name| *name != "main")?;
        let line = format!("{:.1} {test}\n", self.start.elapsed().as_secs_f64());
        File::options().create(true).append(true).open(path).ok()?.write_all(line.as_bytes()).ok()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.record_time();
        let mut held = TURNS.held();
        held.pools -= self.pools;
        held.idle -= self.idle;
        if held.pools + held.idle == 0 {
            held.machine = None;
        }
        TURNS.given_up.notify_all();
    }
}

/// Waits for exclusive use of the machine. Meant for tests that measure time or memory, or that exhaust the machine's
/// resources.
///
/// # Panics
/// Panics if the lock file can't be created or locked.
#[must_use]
pub fn alone() -> Turn {
    TURNS.take(*POOLS, IDLE_POOLS)
}

/// Waits until this test may start a pool. [`POOLS_VARIABLE`] limits the number of concurrent pools.
///
/// # Panics
/// Panics if the lock file can't be created or locked.
#[must_use]
pub fn in_turn() -> Turn {
    TURNS.take(1, 0)
}

/// Like [`in_turn`], for a pool that mostly waits for the timeouts of the default timing. Such pools have their own limit.
///
/// # Panics
/// Panics if the lock file can't be created or locked.
#[must_use]
pub fn mostly_idle() -> Turn {
    TURNS.take(0, 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{RecvTimeoutError, channel};
    use std::time::Duration;

    #[test]
    fn two_go_side_by_side_and_whoever_wants_to_be_alone_waits_for_both() {
        let (first, second) = (in_turn(), mostly_idle());
        let (told, hears) = channel();
        let third = std::thread::spawn(move || {
            let turn = alone();
            told.send(()).unwrap();
            turn
        });
        let short = Duration::from_millis(50);
        assert_eq!(hears.recv_timeout(short), Err(RecvTimeoutError::Timeout), "beside two");
        drop(first);
        assert_eq!(hears.recv_timeout(short), Err(RecvTimeoutError::Timeout), "beside one");
        drop(second);
        hears.recv_timeout(Duration::from_secs(30)).unwrap();
        drop(third.join().unwrap());
    }
}
