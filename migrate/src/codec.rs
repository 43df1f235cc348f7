//! Adaptive page compression: decides from the sender's measurements whether compression speeds up the transfer. Does
//! no I/O.
//!
//! ```text
//!        the link is the limit               a slow link has a backlog
//!   Raw ───────────────────────────▶ Lz4 ───────────────────────────────▶ Zstd
//!       ◀───────────────────────────     ◀───────────────────────────────
//!        a fast link, and slower than        the backlog is gone
//!        raw pages or saves < 15 %
//! ```
//! Whether to compress is decided for each window of eight batches. "The link is the limit" means that the sender spent
//! more than half of a window waiting for the link to take a batch, or that every batch met a backlog; a fast link needs
//! the former to start compression. The format is chosen for each batch, so zstd uses only the time that the sender
//! would otherwise wait, and the link stays full.

use crate::compression::Compression;
use std::time::Duration;

/// Number of page batches per throughput measurement window (2 MiB in total): enough to smooth out scheduling noise,
/// yet short compared with a pre-copy round.
const WINDOW_BATCHES: u32 = 8;

/// Longest wait before compression is tried again on a fast link, in measurement windows.
const HOLD_WINDOWS: u32 = 32;

/// A link below this rate in bytes per second is slow. One core compresses faster than that with zstd, and trying
/// incompressible pages takes only a fraction of the time that the sender would wait anyway.
const SLOW_LINK_BYTES_PER_S: f64 = 200e6;

/// Weight of the latest measurement window in the estimate of the link's rate.
const RATE_WEIGHT: f64 = 0.25;

/// Compression is used only if it shrinks pages to at most this percentage of their size; a smaller gain isn't worth
/// the target's decompression time.
const RATIO_PERCENT_MAX: u64 = 85;

/// Number of batches after which a compression attempt is abandoned if the pages turn out to be incompressible.
const TRIAL_BATCHES: u32 = 2;

/// Number of measurement windows to wait before trying compression again after pages proved incompressible. The wait
/// doubles after each failed attempt, up to [`HOLD_WINDOWS`], because an attempt costs as much as sending its pages
/// twice.
const TRIAL_WINDOWS: u32 = 8;

/// Encoding currently used for page data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// Pages are sent uncompressed.
    Raw,
    /// Pages are sent as deltas or lz4 blocks where that is smaller.
    Lz4,
    /// Pages are sent as deltas or zstd frames where that is smaller.
    Zstd,
}

impl Codec {
    pub(crate) fn compression(self) -> Option<Compression> {
        match self {
            Self::Raw => None,
            Self::Lz4 => Some(Compression::Lz4),
            Self::Zstd => Some(Compression::Zstd),
        }
    }
}

/// Size and timing of one batch of pages, as measured by the migration source.
#[derive(Debug, Clone, Copy, Default)]
pub struct BatchTiming {
    /// Bytes of uncompressed page content in the batch.
    pub raw_bytes: u64,
    /// Bytes that the encoded batch takes on the migration link.
    pub sent_bytes: u64,
    /// Time from the end of the previous page batch to the end of this batch.
    pub elapsed: Duration,
    /// The part of `elapsed` that was spent waiting for the network link to accept data.
    pub waited: Duration,
    /// Whether earlier batches were still waiting for the link.
    pub has_backlog: bool,
}

impl BatchTiming {
    fn is_link_limited(&self) -> bool {
        self.has_backlog || self.is_mostly_waiting()
    }

    fn is_mostly_waiting(&self) -> bool {
        self.waited * 2 > self.elapsed
    }

    /// Returns whether compression saved enough to justify decompression time on the target.
    fn is_small(&self) -> bool {
        self.sent_bytes * 100 <= self.raw_bytes * RATIO_PERCENT_MAX
    }
}

/// Chooses between raw and compressed pages after each measurement window.
#[derive(Debug)]
pub struct CodecChoice {
    codec: Codec,
    window: BatchTiming,
    batches: u32,
    hold_windows: u32,
    /// Number of measurement windows for which compression stays off if its next trial finds the pages incompressible.
    next_hold: u32,
    /// Estimated rate of the link in bytes per second, from the windows in which it was the limit.
    link_rate: Option<f64>,
}

impl Default for CodecChoice {
    fn default() -> Self {
        Self {
            codec: Codec::Raw,
            window: BatchTiming::default(),
            batches: 0,
            hold_windows: 0,
            next_hold: TRIAL_WINDOWS,
            link_rate: None,
        }
    }
}

impl CodecChoice {
    /// Returns the compression codec to use for the next run of pages.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.codec
    }

    /// Records the size and timing of a batch of pages sent to the migration target, as input for the codec choice.
    pub fn on_batch(&mut self, batch: BatchTiming) {
        self.window.raw_bytes += batch.raw_bytes;
        self.window.sent_bytes += batch.sent_bytes;
        self.window.elapsed += batch.elapsed;
        self.window.waited += batch.waited;
        self.window.has_backlog = batch.has_backlog && (self.batches == 0 || self.window.has_backlog);
        self.batches += 1;
        // Stop compressing early if the pages prove incompressible. One batch is not enough to tell, because part of it
        // may have been encoded before compression was enabled.
        let has_shown = self.batches >= TRIAL_BATCHES && self.window.raw_bytes > 0;
        if self.batches == WINDOW_BATCHES || (has_shown && self.is_wasted(&self.window)) {
            let window = std::mem::take(&mut self.window);
            self.batches = 0;
            self.on_window(window);
        }
        if self.codec != Codec::Raw {
            let has_time = self.is_link_slow() && batch.is_link_limited();
            self.codec = if has_time { Codec::Zstd } else { Codec::Lz4 };
        }
    }

    fn is_link_slow(&self) -> bool {
        self.link_rate.is_some_and(|rate| rate < SLOW_LINK_BYTES_PER_S)
    }

    /// Returns whether compression takes CPU time that the transfer needs, and saves too little in return.
    fn is_wasted(&self, window: &BatchTiming) -> bool {
        self.codec != Codec::Raw && !window.is_small() && !self.is_link_slow()
    }

    fn on_window(&mut self, window: BatchTiming) {
        let rate = |bytes: u64| bytes as f64 / window.elapsed.as_secs_f64().max(1e-9);
        let link_limits = window.is_link_limited();
        if link_limits {
            let (sent, known) = (rate(window.sent_bytes), self.link_rate);
            // Average the time per byte: a window that only fills buffers would distort an average of rates.
            self.link_rate =
                Some(known.map_or(sent, |known| 1.0 / ((1.0 - RATE_WEIGHT) / known + RATE_WEIGHT / sent)));
        }
        let link_rate = self.link_rate.unwrap_or(f64::INFINITY);
        let may_step_up = if self.is_link_slow() {
            link_limits
        } else {
            window.is_mostly_waiting() && self.hold_windows == 0
        };
        self.hold_windows = self.hold_windows.saturating_sub(1);
        if self.is_wasted(&window) {
            (self.codec, self.hold_windows) = (Codec::Raw, self.next_hold);
            self.next_hold = (2 * self.next_hold).min(HOLD_WINDOWS);
            return;
        }
        if self.codec != Codec::Raw {
            self.next_hold = TRIAL_WINDOWS;
        }
        (self.codec, self.hold_windows) = match self.codec {
            Codec::Raw if may_step_up => (Codec::Lz4, 0),
            Codec::Lz4 if !link_limits && !self.is_link_slow() && rate(window.raw_bytes) < link_rate => {
                (Codec::Raw, HOLD_WINDOWS)
            }
            codec => (codec, self.hold_windows),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GBIT: f64 = 125e6;

    /// The CPU's rates in bytes per second and the pages' compressed size, for raw pages, lz4 and zstd.
    type Costs = [(f64, f64); 3];

    const FILES: Costs = [(5e9, 1.0), (700e6, 0.65), (320e6, 0.5)];
    const RANDOM: Costs = [(5e9, 1.0), (3e9, 1.0), (1.5e9, 1.0)];

    /// Sends 1,000 batches through a queue of 3 MB, whose last third is the backlog. Returns how many were raw, lz4 and
    /// zstd, and the link's utilisation.
    fn simulate(choice: &mut CodecChoice, link_bytes_per_s: f64, costs: Costs) -> ([u32; 3], f64) {
        let (raw, mut counts) = (f64::from(256 << 10), [0; 3]);
        let (mut queued, mut bytes, mut seconds) = (3e6, 0.0, 0.0);
        for _ in 0..1000 {
            let (cpu_rate, ratio) = costs[choice.codec() as usize];
            counts[choice.codec() as usize] += 1;
            let (busy, sent) = (raw / cpu_rate, raw * ratio);
            let left = f64::max(queued - busy * link_bytes_per_s, 0.0);
            queued = (left + sent).min(3e6);
            let waited = (left + sent - queued) / link_bytes_per_s;
            (bytes, seconds) = (bytes + sent, seconds + busy + waited);
            choice.on_batch(BatchTiming {
                raw_bytes: raw as u64,
                sent_bytes: sent as u64,
                elapsed: Duration::from_secs_f64(busy + waited),
                waited: Duration::from_secs_f64(waited),
                has_backlog: left > 2e6,
            });
        }
        (counts, bytes / seconds / link_bytes_per_s)
    }

    fn send(choice: &mut CodecChoice, link_bytes_per_s: f64, costs: Costs) -> [u32; 3] {
        simulate(choice, link_bytes_per_s, costs).0
    }

    #[test]
    fn the_slower_the_link_the_stronger_the_compression() {
        assert_eq!(send(&mut CodecChoice::default(), 25.0 * GBIT, FILES), [1000, 0, 0]);
        assert!(send(&mut CodecChoice::default(), 2.5 * GBIT, FILES)[1] > 980);
        assert!(send(&mut CodecChoice::default(), GBIT, FILES)[2] > 980);
    }

    #[test]
    fn incompressible_pages_are_rarely_tried_on_a_fast_link() {
        let [_, tried, zstd] = send(&mut CodecChoice::default(), 10.0 * GBIT, RANDOM);
        assert!((6..=12).contains(&tried) && zstd == 0, "{tried} of 1000 batches");
    }

    #[test]
    fn incompressible_pages_do_not_turn_compression_off_on_a_slow_link() {
        let mut choice = CodecChoice::default();
        send(&mut choice, GBIT, RANDOM);
        assert_eq!(send(&mut choice, GBIT, FILES), [0, 0, 1000]);
    }

    #[test]
    fn compression_that_is_slower_than_the_link_is_given_up_and_tried_again_later() {
        let [raw, lz4, _] = send(&mut CodecChoice::default(), 10.0 * GBIT, FILES);
        assert!(raw > 950 && lz4 > WINDOW_BATCHES, "{raw} raw, {lz4} lz4");
    }

    #[test]
    fn zstd_takes_only_the_time_that_a_full_link_leaves() {
        for (lz4_rate, zstd_rate) in [(700e6, 100e6), (700e6, 200e6), (300e6, 150e6)] {
            let costs = [FILES[0], (lz4_rate, 0.65), (zstd_rate, 0.5)];
            let ([_, _, zstd], utilisation) = simulate(&mut CodecChoice::default(), GBIT, costs);
            assert!(zstd > 300 && utilisation > 0.98, "{costs:?}: {zstd} zstd, utilisation {utilisation}");
        }
    }
}
