//! Pacing of load and faults. These delays set a rate; they never wait for a condition.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// Sleeps for `time`.
pub fn pause(time: Duration) {
    // Sleep by waiting on a channel on which nothing is ever sent, so that the full timeout elapses.
    let (_pace, ticks) = mpsc::channel::<()>();
    ticks.recv_timeout(time).ok();
}

/// Calls `step` repeatedly, pausing for `time` after each call, until `stop` is set.
pub fn every(time: Duration, stop: &AtomicBool, mut step: impl FnMut()) {
    while !stop.load(Ordering::Relaxed) {
        step();
        pause(time);
    }
}
