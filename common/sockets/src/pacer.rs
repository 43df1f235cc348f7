//! Paces bulk traffic just below the rate at which the host's link drains it. Does no I/O.
//!
//! A loss-based congestion controller fills the link's queue, and every guest write and lease renewal then waits behind
//! that queue. The pacer watches the bytes that its own socket has queued in the host (`SIOCOUTQ`). Unlike the
//! round-trip time, these don't depend on when either end is scheduled.
//!
//! ```text
//!  rate        ╱│  ╱│  ╱│        a backlog appears: wait for it to drain, and continue below the measured capacity
//!  link ─ ─ ─╱─ │╱─ │╱─ │╱─      otherwise raise the rate slowly, and quickly once no backlog has appeared for a while
//! ```
//! Pacing begins once the link has been the limit for two measurement windows. A queue in a switch is invisible here
//! and is left to QUIC's congestion control.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Longest time that one burst should occupy the link. From 500 Mbit/s, the size of a send call is the limit.
const BURST: Duration = Duration::from_millis(1);

/// Queued bytes count as a backlog above this time on the link. A network card reports sent packets with a delay, which
/// interrupt moderation keeps below this value.
const BACKLOG: Duration = Duration::from_micros(500);

/// Queued bytes never count as a backlog up to the size of one send call, which the card reports as a whole.
const BACKLOG_BYTES_MIN: f64 = 66e3;

/// Queued bytes that count as a backlog while the link's capacity is unknown.
const BACKLOG_BYTES_INITIAL: f64 = 200e3;

/// Minimum duration and size of a measurement window. Filling the queue must not distort its throughput.
const WINDOW: Duration = Duration::from_millis(50);
const WINDOW_BYTES: usize = 2 << 20;

/// The link was the limit in a window if the sender waited for backlogs for this share of it. Occasional backlogs come
/// from scheduling delays and must not lower the estimate of the capacity.
const LIMITED_SHARE: f64 = 0.1;

/// A window is discarded if the sender pauses for this long.
const IDLE: Duration = Duration::from_millis(10);

/// Share of the capacity at which the sender continues after a backlog.
const SHARE: f64 = 0.9;

/// Relative growth of the rate per second of waiting: slow for `CRUISE` after a backlog, then fast.
const GROWTH_SLOW: f64 = 0.3;
const GROWTH_FAST: f64 = 3.0;
const CRUISE: Duration = Duration::from_millis(500);

/// Lateness that the sender may make up for.
const CREDIT: Duration = Duration::from_micros(400);

/// Shortest and longest wait for a backlog to drain before the queue is examined again.
const WAIT_MIN: Duration = Duration::from_micros(100);
const WAIT_MAX: Duration = Duration::from_millis(20);

/// The pacing of the endpoints that carry one transfer. Clones share the rate. It is off by default.
#[derive(Debug, Clone, Default)]
pub struct Pacing(Arc<Mutex<Option<Pacer>>>);

impl Pacing {
    /// Returns a pacing that is on.
    #[must_use]
    pub fn on() -> Self {
        let pacing = Self::default();
        pacing.set(true);
        pacing
    }

    /// Sets whether bulk data yields to other traffic.
    pub fn set(&self, is_on: bool) {
        let mut pacer = self.pacer();
        if pacer.is_some() != is_on {
            *pacer = is_on.then(|| Pacer::new(Instant::now()));
        }
    }

    pub(crate) fn pacer(&self) -> MutexGuard<'_, Option<Pacer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A period over which the throughput is measured.
#[derive(Debug)]
struct Window {
    start: Instant,
    bytes: usize,
    /// Time spent waiting for backlogs to drain.
    waited: Duration,
}

impl Window {
    fn new(start: Instant) -> Self {
        Self { start, bytes: 0, waited: Duration::ZERO }
    }

    fn bytes_per_s(&self, now: Instant) -> f64 {
        self.bytes as f64 / now.saturating_duration_since(self.start).max(WAIT_MIN).as_secs_f64()
    }
}

/// Assigns send times to bursts. Rates are in bytes per second.
#[derive(Debug)]
pub struct Pacer {
    /// Estimated throughput of the full link; `None` until the link has been the limit.
    capacity: Option<f64>,
    /// Whether the last window confirmed `capacity`. While the throughput still rises, a backlog leaves the rate alone.
    is_settled: bool,
    /// Pacing rate; infinite until a backlog appears at a settled capacity.
    rate: f64,
    window: Window,
    /// Earliest time for the next burst.
    next: Instant,
    /// End of the latest wait for a backlog.
    drained: Instant,
    /// Link time of the bursts that had to wait since the last backlog.
    cruised: Duration,
}

impl Pacer {
    fn new(now: Instant) -> Self {
        let window = Window::new(now);
        Self {
            capacity: None,
            is_settled: false,
            rate: f64::INFINITY,
            window,
            next: now,
            drained: now,
            cruised: Duration::ZERO,
        }
    }

    /// Returns the number of bytes to send at once.
    pub fn burst_bytes(&self) -> usize {
        (self.rate * BURST.as_secs_f64()) as usize
    }

    /// Admits a burst of `bytes`, or returns the time at which to ask again. `slot` holds the caller's reservation
    /// between calls, and `queued` returns the bytes that its socket has queued in the host.
    pub fn admit(
        &mut self,
        now: Instant,
        bytes: usize,
        slot: &mut Option<Instant>,
        queued: impl FnOnce() -> usize,
    ) -> Result<(), Instant> {
        let time = *slot.get_or_insert_with(|| self.reserve(now, bytes));
        if now < time {
            return Err(time);
        }
        let queued = queued() as f64;
        let backlog = |capacity: f64| (capacity * BACKLOG.as_secs_f64()).max(BACKLOG_BYTES_MIN);
        let backlog = self.capacity.map_or(BACKLOG_BYTES_INITIAL, backlog);
        if queued > backlog {
            let drained = self.drain(now, queued - backlog);
            self.next = drained + self.link_time(bytes);
            return Err(*slot.insert(drained));
        }
        *slot = None;
        self.measure(now, bytes);
        Ok(())
    }

    fn reserve(&mut self, now: Instant, bytes: usize) -> Instant {
        if now > self.next + IDLE {
            self.window = Window::new(now);
        }
        let (start, time) = (self.next.max(now.checked_sub(CREDIT).unwrap_or(now)), self.link_time(bytes));
        self.next = start + time;
        // Raise the rate only while it limits the sender, so that it stays near a rate that has been tried.
        if start > now {
            let growth = if self.cruised < CRUISE { GROWTH_SLOW } else { GROWTH_FAST };
            self.rate *= 1.0 + growth * time.min(WAIT_MAX).as_secs_f64();
            self.cruised += time;
        }
        start
    }

    /// Handles a backlog, and returns the time at which `excess` bytes of it will have drained.
    fn drain(&mut self, now: Instant, excess: f64) -> Instant {
        self.cruised = Duration::ZERO;
        if let Some(capacity) = self.capacity.filter(|_| self.is_settled) {
            self.rate = SHARE * capacity;
        }
        let seconds = excess / self.capacity.unwrap_or_else(|| self.window.bytes_per_s(now));
        let end =
            now + Duration::from_secs_f64(seconds.clamp(WAIT_MIN.as_secs_f64(), WAIT_MAX.as_secs_f64()));
        // The waits of several sockets overlap.
        self.window.waited += end.saturating_duration_since(self.drained.max(now));
        self.drained = self.drained.max(end);
        end
    }

    fn measure(&mut self, now: Instant, bytes: usize) {
        self.window.bytes += bytes;
        let elapsed = now.saturating_duration_since(self.window.start);
        if elapsed >= WINDOW && self.window.bytes >= WINDOW_BYTES {
            let throughput = self.window.bytes_per_s(now);
            self.is_settled = self.capacity.is_some_and(|capacity| SHARE * throughput < capacity);
            let was_limited = self.window.waited > elapsed.mul_f64(LIMITED_SHARE);
            self.capacity =
                if was_limited { Some(throughput) } else { self.capacity.map(|it| it.max(throughput)) };
            self.window = Window::new(now);
        }
    }

    fn link_time(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sender that always has data, on a simulated link.
    struct Simulation {
        pacer: Pacer,
        now: Instant,
        slot: Option<Instant>,
        /// Time at which the link has sent everything that is queued.
        idle_at: Instant,
        /// Completion time and size of the bursts that the card has not reported yet.
        unreported: Vec<(Instant, usize)>,
    }

    impl Simulation {
        fn new() -> Self {
            let now = Instant::now();
            Self { pacer: Pacer::new(now), now, slot: None, idle_at: now, unreported: Vec::new() }
        }

        /// Sends for `time` on a link whose card reports sent bytes after `lag`. Returns the link's utilisation and the
        /// mean wait of a burst.
        fn run(&mut self, bytes_per_s: f64, lag: Duration, time: Duration) -> (f64, Duration) {
            let (end, mut sent, mut waits) = (self.now + time, 0, Vec::new());
            while self.now < end {
                let bytes = self.pacer.burst_bytes().clamp(14_720, 58_880);
                self.unreported.retain(|(sent_at, _)| *sent_at + lag > self.now);
                let queued = self.unreported.iter().map(|(_, bytes)| bytes).sum();
                match self.pacer.admit(self.now, bytes, &mut self.slot, || queued) {
                    Ok(()) => {
                        waits.push(self.idle_at.saturating_duration_since(self.now));
                        self.idle_at =
                            self.idle_at.max(self.now) + Duration::from_secs_f64(bytes as f64 / bytes_per_s);
                        self.unreported.push((self.idle_at, bytes));
                        sent += bytes;
                        // The sender itself manages 200 Gbit/s.
                        self.now += Duration::from_secs_f64(bytes as f64 / 25e9);
                    }
                    Err(at) => self.now = at,
                }
            }
            (
                sent as f64 / time.as_secs_f64() / bytes_per_s,
                waits.iter().sum::<Duration>() / waits.len() as u32,
            )
        }
    }

    const RUN: Duration = Duration::from_secs(3);

    #[test]
    fn links_from_1_to_100_gbit_are_nearly_full_with_a_short_queue() {
        for (gbit, lag_us) in [(1.0, 0), (1.0, 250), (10.0, 0), (10.0, 125), (25.0, 125), (100.0, 50)] {
            let (utilisation, wait) =
                Simulation::new().run(gbit * 1.25e8, Duration::from_micros(lag_us), RUN);
            assert!(
                utilisation > 0.88 && wait < BACKLOG / 2,
                "{gbit} Gbit/s, {lag_us} µs: {utilisation}, {wait:?}"
            );
        }
    }

    #[test]
    fn the_rate_follows_a_link_that_slows_down_and_recovers() {
        let mut simulation = Simulation::new();
        for mbit in [1000.0, 10.0, 1000.0, 100.0, 10_000.0] {
            simulation.run(mbit * 1.25e5, Duration::ZERO, RUN);
            let (utilisation, _) = simulation.run(mbit * 1.25e5, Duration::ZERO, RUN);
            assert!((0.85..1.1).contains(&utilisation), "{mbit} Mbit/s: {utilisation}");
        }
    }
}
