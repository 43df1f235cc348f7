//! A timer with microsecond resolution. tokio's timers round up to a millisecond, in which 1 Gbit/s carries 125 KB.

use crate::writable::register;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

#[derive(Debug)]
struct Descriptor(TimerFd);

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Descriptor {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

/// Waits for a deadline. The descriptor is opened on first use.
#[derive(Debug, Default)]
pub struct PreciseTimer {
    descriptor: Option<AsyncFd<Descriptor>>,
    armed_for: Option<Instant>,
}

impl PreciseTimer {
    pub fn poll_until(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Poll::Ready(Ok(()));
            }
            let descriptor = match &self.descriptor {
                Some(descriptor) => descriptor,
                None => {
                    let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?;
                    self.descriptor.insert(register(Descriptor(timer), Interest::READABLE)?)
                }
            };
            if self.armed_for.replace(deadline) != Some(deadline) {
                descriptor.get_ref().0.set(Expiration::OneShot(left.into()), TimerSetTimeFlags::empty())?;
            }
            // The descriptor need not be read: each expiry is a new edge, and arming the timer resets its count.
            ready!(descriptor.poll_read_ready(cx))?.clear_ready();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn every_deadline_wakes_the_task_and_none_early() {
        let mut timer = PreciseTimer::default();
        for micros in [300, 0, 50, 2000, 1] {
            let deadline = Instant::now() + Duration::from_micros(micros);
            std::future::poll_fn(|cx| timer.poll_until(deadline, cx)).await.unwrap();
            assert!(Instant::now() >= deadline);
        }
    }
}
