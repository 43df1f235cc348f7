//! Pacing of load and faults. These delays set a rate; they never wait for a condition.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// Sleeps for `time`.
pub fn pause(time: Duration) {
    // Nothing is ever sent on this channel, so the receive lasts for the full timeout.
    let (_pace, ticks) = mpsc::channel::<()>();
    ticks.recv_timeout(time).ok();
}

/// Repeats `step`, with a pause after each, until `stop` is set.
pub fn every(time: Duration, stop: &AtomicBool, mut step: impl FnMut()) {
    while !stop.load(Ordering::Relaxed) {
        step();
        pause(time);
    }
}
