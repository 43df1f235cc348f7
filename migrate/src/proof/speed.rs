//! Measures how fast this host hashes memory.

use crate::machine::PAGE_BYTES;
use std::time::Instant;

/// Number of pages hashed per measurement, and number of measurements. All of them take about 0.3 ms on a current CPU.
const MEASURED_PAGES: u32 = 64;
const MEASUREMENTS: usize = 3;

/// Measures how many bytes per second `threads` threads hash on this host. The cost of memory verification must be
/// known before the VM is paused, and it varies a hundredfold between CPUs.
#[must_use]
pub fn hash_bytes_per_s(threads: usize) -> u64 {
    let page = [0x5a; PAGE_BYTES];
    let measure = || {
        let began = Instant::now();
        for _ in 0..MEASURED_PAGES {
            std::hint::black_box(blake3::hash(std::hint::black_box(&page)));
        }
        began.elapsed()
    };
    // Use the fastest of several measurements, because other work on the CPU can only slow one down.
    let took = std::iter::repeat_with(measure).take(MEASUREMENTS).min().unwrap_or_default();
    let of_one = f64::from(MEASURED_PAGES) * PAGE_BYTES as f64 / took.as_secs_f64().max(1e-9);
    (of_one * threads.max(1) as f64) as u64
}
