//! Applies the host's corrections to the clock.
//!
//! A correction is the error of an earlier reading rather than a time, so it stays right however late it arrives.

use anyhow::{Result, ensure};
use nix::errno::Errno;
use nix::sys::time::{TimeSpec, TimeVal, TimeValLike as _};
use nix::time::ClockId;
use std::time::{Instant, SystemTime};

/// NTP's threshold (RFC 5905). The kernel slews by 0.5 ms a second, so a smaller error is gone in about four minutes.
const STEP_NS_MIN: u64 = 125_000_000;

#[derive(Debug, Clone, Copy)]
pub enum Correction {
    Slew { offset_ns: i64 },
    Step { offset_ns: i64 },
}

/// Carries out a correction.
pub type Corrector = fn(Correction) -> Result<()>;

pub struct Clock {
    corrector: Corrector,
    /// The last reading and its monotonic time, until it has been corrected.
    reading: Option<(i64, Instant)>,
}

impl Clock {
    pub fn new(corrector: Corrector) -> Self {
        Self { corrector, reading: None }
    }

    pub fn read(&mut self) -> i64 {
        self.reading.insert((now_ns(), Instant::now())).0
    }

    /// Corrects the error of the reading `time_ns`, at most once.
    pub fn adjust(&mut self, time_ns: i64, offset_ns: i64) -> Result<()> {
        let reading = self.reading.take_if(|(last_ns, _)| *last_ns == time_ns);
        // `guest-set-time` or the container may have stepped the clock since.
        let stepped_ns = reading.map(|(_, at)| now_ns().abs_diff(time_ns + at.elapsed().as_nanos() as i64));
        ensure!(stepped_ns.is_some_and(|ns| ns < STEP_NS_MIN), "the reading of the clock is out of date");
        match offset_ns.unsigned_abs() {
            0 => Ok(()),
            1..STEP_NS_MIN => (self.corrector)(Correction::Slew { offset_ns }),
            STEP_NS_MIN.. => (self.corrector)(Correction::Step { offset_ns }),
        }
    }
}

/// Corrects the kernel's clock, which also cancels an unfinished slew.
pub fn correct(correction: Correction) -> Result<()> {
    let slew = match correction {
        Correction::Slew { offset_ns } => TimeVal::nanoseconds(offset_ns),
        Correction::Step { offset_ns } => {
            let time = std::time::Duration::from_nanos(now_ns().saturating_add(offset_ns).try_into()?);
            ClockId::CLOCK_REALTIME.set_time(TimeSpec::from(time))?;
            TimeVal::zero()
        }
    };
    // SAFETY: the call reads one `timeval`, and accepts a null pointer for its result.
    Errno::result(unsafe { libc::adjtime(slew.as_ref(), std::ptr::null_mut()) })?;
    Ok(())
}

/// Only records a correction. Outside a VM, the clock belongs to the machine that runs the tests.
pub fn record(correction: Correction) -> Result<()> {
    Ok(std::fs::write("dev/correction", format!("{correction:?}"))?)
}

fn now_ns() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as i64
}
