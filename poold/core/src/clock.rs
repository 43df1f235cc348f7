//! The pool's clock: the wall-clock time that the hosts agree on.
//!
//! It stamps Raft log entries, and is the reference for deadlines, back-offs and token expiry. One machine's wall clock
//! can be wrong or be stepped, which must neither end all deadlines at once nor keep expired tokens valid.
//!
//! | source | effect |
//! |---|---|
//! | the machine's time of day | followed by slewing, at most a tenth faster or slower than real time |
//! | an agreed time ([`agree`]) | replaces the machine's time if they differ by more than [`TOLERANCE`]; the clock steps to it |
//!
//! The lease tasks supply the agreed time. Leases themselves use [`boottime`] only.

use crate::faults;
use nix::libc;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

/// Maximum slew rate: the pool's clock may gain or lose `1 / SLEW` of the elapsed time to approach its target.
const SLEW: u32 = 10;

/// Maximum difference at which two clocks are considered to agree.
pub const TOLERANCE: Duration = Duration::from_secs(5);

/// How long the hosts must keep reporting a jump in time before the pool's clock follows it. The wait is needed because
/// a delayed message looks like a clock that is behind.
const CONFIRMATION: Duration = Duration::from_millis(1_500);

/// How long the last pool time that the hosts agreed on stays valid without an update; longer than a leader election.
const AGREEMENT_LIFE: Duration = Duration::from_secs(60);

static CLOCK: Mutex<Option<PoolClock>> = Mutex::new(None);

/// Returns the time since boot, including time in suspend. Leases are measured with this clock.
pub fn boottime() -> Duration {
    let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)
        .expect("every kernel that runs KVM guests has CLOCK_BOOTTIME");
    Duration::from(now)
}

/// Returns [`boottime`] in nanoseconds.
pub fn boottime_ns() -> u64 {
    // Saturation is unreachable: 2^64 ns are 584 years.
    u64::try_from(boottime().as_nanos()).unwrap_or(u64::MAX)
}

/// Returns this machine's own Unix time in milliseconds, which may jump. Use it for display and for comparisons with
/// other machines.
pub fn unix_ms() -> u64 {
    milliseconds(wall())
}

/// Returns the Unix time of the pool's clock in milliseconds.
pub fn pool_ms() -> u64 {
    milliseconds(with_clock(|clock, running, wall| clock.read(running, wall)))
}

/// Gives the pool's clock the Unix time, in milliseconds, on which the hosts currently agree. The clock may be stepped
/// to it.
pub fn agree(agreed_ms: u64) {
    let step = with_clock(|clock, running, wall| {
        let before = clock.read(running, wall);
        clock.agree(running, Duration::from_millis(agreed_ms));
        clock.time.as_secs_f64() - before.as_secs_f64()
    });
    if step != 0.0 {
        tracing::warn!(
            seconds = step.round(),
            "the pool's clock was stepped to the time that the hosts agree on"
        );
    }
}

fn with_clock<T>(work: impl FnOnce(&mut PoolClock, Duration, Duration) -> T) -> T {
    let mut clock = CLOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let (running, wall) = (boottime(), wall());
    work(clock.get_or_insert(PoolClock::new(running, wall)), running, wall)
}

fn wall() -> Duration {
    faults::clock::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns whether a time service such as NTP disciplines the kernel's clock. Setting the time by hand clears that
/// state.
///
/// # Errors
/// The kernel refuses the call.
pub fn is_synchronised() -> io::Result<bool> {
    // SAFETY: all fields of `timex` are integers, and `adjtimex` only fills the structure in while `modes` is 0.
    match unsafe { libc::adjtimex(&mut std::mem::zeroed()) } {
        -1 => Err(io::Error::last_os_error()),
        state => Ok(state != libc::TIME_ERROR),
    }
}

/// Converts a duration to milliseconds, saturating at `u64::MAX`.
pub fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A wall-clock time together with the reading of the monotonic clock at the same moment.
#[derive(Debug, Clone, Copy)]
struct Reading {
    running: Duration,
    time: Duration,
}

impl Reading {
    /// Extrapolates the wall-clock time to a later monotonic time.
    fn at(self, running: Duration) -> Duration {
        self.time + running.saturating_sub(self.running)
    }

    fn agrees_with(self, other: Self) -> bool {
        self.at(other.running).abs_diff(other.time) <= TOLERANCE
    }
}

/// A clock that slews towards the machine's wall clock, and steps only to a time that the hosts agree on.
#[derive(Debug)]
struct PoolClock {
    /// Monotonic time at which the pool clock was last read.
    read_at: Duration,
    /// The value of the pool clock at `read_at`.
    time: Duration,
    /// The last accepted reading of the pool time, which is the time that the hosts' clocks agree on.
    agreed: Option<Reading>,
    /// A reading that deviates from `agreed`. It is held here until a later reading confirms it.
    candidate: Option<Reading>,
}

impl PoolClock {
    fn new(running: Duration, time: Duration) -> Self {
        Self { read_at: running, time, agreed: None, candidate: None }
    }

    fn read(&mut self, running: Duration, wall: Duration) -> Duration {
        let agreed = self.agreed.filter(|agreed| running.saturating_sub(agreed.running) < AGREEMENT_LIFE);
        let overruling = agreed.filter(|agreed| !agreed.agrees_with(Reading { running, time: wall }));
        let target = overruling.map_or(wall, |agreed| agreed.at(running));
        let passed = running.saturating_sub(self.read_at);
        let expected = self.time + passed;
        let slew = passed / SLEW;
        self.time = target.clamp(expected.saturating_sub(slew), expected + slew);
        self.read_at = running.max(self.read_at);
        self.time
    }

    /// Adjusts the clock to a report of the wall-clock time that the pool's hosts agree on. The caller must have just
    /// called `read` with the same `running`.
    fn agree(&mut self, running: Duration, time: Duration) {
        let reported = Reading { running, time };
        if self.agreed.is_some_and(|agreed| !agreed.agrees_with(reported)) {
            let first = self.candidate.filter(|first| first.agrees_with(reported)).unwrap_or(reported);
            self.candidate = Some(first);
            if running.saturating_sub(first.running) < CONFIRMATION {
                return;
            }
        }
        (self.agreed, self.candidate) = (Some(reported), None);
        if self.time.abs_diff(time) > TOLERANCE {
            self.time = time;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_clock_that_is_right_is_followed() {
        let mut clock = PoolClock::new(s(5), s(1_000));
        for second in 1..100 {
            assert_eq!(clock.read(s(5 + second), s(1_000 + second)), s(1_000 + second));
        }
    }

    #[test]
    fn a_jump_is_followed_by_a_tenth_in_either_direction() {
        let day = 24 * 3600;
        let mut clock = PoolClock::new(s(0), s(10 * day));
        assert_eq!(clock.read(s(100), s(13 * day)), s(10 * day + 110));
        // A second read with no time elapsed doesn't slew the pool clock further towards the wall clock.
        assert_eq!(clock.read(s(100), s(13 * day)), s(10 * day + 110));
        assert_eq!(clock.read(s(200), s(7 * day)), s(10 * day + 200));
        // A small offset from the wall clock is eliminated completely by slewing.
        assert_eq!(clock.read(s(300), s(10 * day + 305)), s(10 * day + 305));
    }

    /// Reads `clock`, tells it that the hosts agree on the time `agreed`, and returns its next reading. All arguments
    /// are in seconds.
    fn told(clock: &mut PoolClock, running: u64, wall: u64, agreed: u64) -> Duration {
        clock.read(s(running), s(wall));
        clock.agree(s(running), s(agreed));
        clock.read(s(running), s(wall))
    }

    #[test]
    fn a_wrong_start_steps_to_the_agreed_time_and_stays_there() {
        for wrong in [2_800, 17_200] {
            let mut clock = PoolClock::new(s(0), s(wrong));
            for second in 1..100 {
                assert_eq!(told(&mut clock, second, wrong + second, 10_000 + second), s(10_000 + second));
            }
        }
    }

    #[test]
    fn a_change_of_the_agreed_time_needs_confirmation() {
        let mut clock = PoolClock::new(s(0), s(1_000));
        assert_eq!(told(&mut clock, 1, 1_001, 1_001), s(1_001));
        // The pool clock must ignore a stale report of the pool's time, e.g. one that was queued while the daemon was
        // stopped.
        assert_eq!(told(&mut clock, 30, 1_030, 1_002), s(1_030));
        assert_eq!(told(&mut clock, 31, 1_031, 1_031), s(1_031));
        // Advance the clocks of all hosts abruptly. The pool's clock must follow only after a second report confirms
        // the jump.
        assert_eq!(told(&mut clock, 32, 8_032, 8_032), s(1_032));
        assert_eq!(told(&mut clock, 34, 8_034, 8_034), s(8_034));
    }
}
