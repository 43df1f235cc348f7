//! The CPU time of single threads, which determines the ceilings of a large host.

use ::tests::process::{ProcessId, ThreadTime};
use std::collections::BTreeMap;

/// The latest reading of each thread. It keeps the threads that have ended.
#[derive(Default, Clone)]
pub struct ThreadTimes(BTreeMap<i32, ThreadTime>);

impl ThreadTimes {
    pub fn of(processes: impl IntoIterator<Item = ProcessId>) -> Self {
        let mut times = Self::default();
        times.update(processes);
        times
    }

    pub fn update(&mut self, processes: impl IntoIterator<Item = ProcessId>) {
        self.0.extend(processes.into_iter().flat_map(ProcessId::threads).map(|thread| (thread.id, thread)));
    }

    /// Returns the threads whose names begin with one of `prefixes`, with their milliseconds since `before`, the busiest first.
    pub fn since(&self, before: &Self, prefixes: &[&str]) -> Vec<(String, f64)> {
        let chosen =
            self.0.values().filter(|thread| prefixes.iter().any(|prefix| thread.name.starts_with(prefix)));
        let used = |thread: &ThreadTime| {
            thread.cpu.saturating_sub(before.0.get(&thread.id).map(|it| it.cpu).unwrap_or_default())
        };
        let mut threads: Vec<_> =
            chosen.map(|thread| (thread.name.clone(), used(thread).as_secs_f64() * 1e3)).collect();
        threads.sort_by(|a, b| b.1.total_cmp(&a.1));
        threads
    }
}

pub fn total_ms(threads: &[(String, f64)]) -> f64 {
    threads.iter().map(|(_, ms)| ms).sum()
}

/// Returns the share of the first thread in percent.
pub fn busiest_percent(threads: &[(String, f64)]) -> f64 {
    threads.first().map_or(f64::NAN, |(_, ms)| 100.0 * ms / total_ms(threads))
}
