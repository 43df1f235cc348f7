//! `cargo xtask bench life --snapshots`: measures how long a VM snapshot stalls the guest.
//!
//! ```text
//!  vm snapshot            a guest that writes and flushes all the time   beside  writes with a flush, by fio through NBD
//!  vm snapshot --memory   a guest that writes to its memory              beside  the downtime of migrations of the same guest
//! ```
//! The guest's progress counter is read from its memory. The result is the longest stall during a snapshot, minus the
//! longest stall under a similar `poolctl` load without a snapshot.

use crate::bench::Environment;
use crate::bench::comparison::{self, ComparisonRow};
use crate::bench::guest::WalkProgress;
use crate::bench::report::quantile;
use crate::bench::storage::fio::{self, Pattern, Target};
use crate::machine;
use ::tests::{GuestMemory, Pool, VmSpec};
use anyhow::{Context as _, Result, anyhow, ensure};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Polling interval for the guest's progress counter; short compared with a flush.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// Number of pages that the guest walks before measurement starts.
const WARM_UP: u64 = 100;

/// Probe guest command line for continuous disk writes, with one memory page walked between them.
const WRITES: &str = "wss=4K rate=0 disk=1 busy=1";

/// Probe guest command line for memory writes without disk I/O.
const WALKS: &str = "wss=64M light=1 disk=0 busy=1";

/// Name and size of the reference volume that fio writes to, and the duration of that run.
const REFERENCE: &str = "reference";
const REFERENCE_MIB: u64 = 64;
const REFERENCE_TIME: Duration = Duration::from_secs(6);

/// Runs the snapshot benchmark and prints its results.
pub fn run(rounds: usize, environment: &Environment) -> Result<()> {
    machine::prepare_bench()?;
    let pool = environment.pool()?.start()?;
    pool.import_probe()?;
    let flushed = flushed_write(&pool)?;

    let writer = Guest::start(&pool, "writer", WRITES)?;
    let held = (0..rounds).map(|_| writer.snapshot_stall(&[])).collect::<Result<Vec<_>>>()?;
    pool.json(&["vm", "stop", writer.name, "--force"])?;

    let walker = Guest::start(&pool, "walker", WALKS)?;
    let (mut stands, mut moves) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        stands.push(walker.snapshot_stall(&["--memory"])?);
        moves.push(walker.downtime_of_migration()?);
    }
    comparison::print(vec![
        ComparisonRow::of_times(
            "write stall during a VM snapshot; goal: ≤ 5 ×",
            quantile(held, 0.5),
            flushed,
            "write and flush",
        ),
        ComparisonRow::of_times(
            "downtime of a snapshot with memory; goal: ≤ 1.5 ×",
            quantile(stands, 0.5),
            quantile(moves, 0.5),
            "a migration",
        ),
    ]);
    Ok(())
}

/// Measures the average time in seconds of one write plus flush, on a reference volume with as many replicas as the
/// guests' disks.
fn flushed_write(pool: &Pool) -> Result<f64> {
    pool.create_volume(REFERENCE, &format!("{REFERENCE_MIB}MiB"), 3)?;
    let target = Target::of_uri(&pool.serve_nbd(REFERENCE, "h1")?)?;
    let found = fio::run(&target, Pattern::WriteFlush, REFERENCE_MIB << 20, REFERENCE_TIME)?;
    pool.json(&["volume", "nbd", REFERENCE, "--stop"])?;
    Ok(1.0 / found.iops)
}

struct Guest<'a> {
    pool: &'a Pool,
    name: &'static str,
}

impl<'a> Guest<'a> {
    fn start(pool: &'a Pool, name: &'static str, cmdline: &str) -> Result<Self> {
        let disk = format!("{name}-disk");
        pool.create_volume(&disk, "16MiB", 3)?;
        pool.create_vm(&VmSpec { name, memory: "128MiB", disks: &[&disk], cmdline, ha: "restart" })?;
        pool.start_vm(name, Some("h1"))?;
        let guest = Self { pool, name };
        WalkProgress::wait(guest.pid()?, WARM_UP)?;
        Ok(guest)
    }

    fn pid(&self) -> Result<i32> {
        Ok(self.pool.vm_process(self.name)?.process.pid)
    }

    /// Returns the seconds that a snapshot adds to the guest's longest stall, then deletes the snapshot.
    fn snapshot_stall(&self, how: &[&str]) -> Result<f64> {
        let (pool, memory) = (self.pool, GuestMemory::of(self.pid()?)?);
        let walked = || memory.pages_walked();
        let began = Instant::now();
        let take = [&["vm", "snapshot", self.name, "measured"][..], how].concat();
        let with = longest_wait(&walked, || pool.json(&take).map(drop))?;
        let took = began.elapsed();
        let began = Instant::now();
        let without = longest_wait(&walked, || {
            while began.elapsed() < took {
                pool.vm(self.name)?;
            }
            Ok(())
        })?;
        pool.json(&["vm", "delete-snapshot", &format!("{}@measured", self.name)])?;
        println!("{}: {:.1} ms, without a snapshot {:.1} ms", self.name, with * 1e3, without * 1e3);
        Ok((with - without).max(0.0))
    }

    /// Migrates the guest to another host and returns the downtime in seconds.
    fn downtime_of_migration(&self) -> Result<f64> {
        let from = self.pool.vm_host(self.name)?;
        let to = self.pool.host_besides(&[&from])?.name();
        let record = self.pool.json(&["vm", "migrate", self.name, "--to", to])?;
        ensure!(record["outcome"] == "done", "the operation did not complete: {record}");
        WalkProgress::wait(self.pid()?, WARM_UP)?;
        let downtime_ms = record["blackout_ms"].as_f64();
        Ok(downtime_ms.with_context(|| format!("{record} has no downtime"))? / 1e3)
    }
}

/// Runs `work` and returns the longest interval, in seconds, during which `count` did not change.
fn longest_wait(count: &(impl Fn() -> Result<u64> + Sync), work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let watch = scope.spawn(|| watch(count, &is_over));
        let worked = work();
        is_over.store(true, Ordering::Relaxed);
        let longest = watch.join().map_err(|_| anyhow!("the monitoring thread panicked"))?;
        worked?;
        Ok(longest?.as_secs_f64())
    })
}

fn watch(count: &impl Fn() -> Result<u64>, is_over: &AtomicBool) -> Result<Duration> {
    let (mut last, mut since, mut longest) = (count()?, Instant::now(), Duration::ZERO);
    while !is_over.load(Ordering::Relaxed) {
        let now = count()?;
        if now != last {
            longest = longest.max(since.elapsed());
            (last, since) = (now, Instant::now());
        }
        thread::park_timeout(POLL_INTERVAL);
    }
    Ok(longest.max(since.elapsed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_stands_still_waits_to_the_end() {
        let began = Instant::now();
        let some_time = || {
            while began.elapsed() < Duration::from_millis(20) {
                thread::park_timeout(POLL_INTERVAL);
            }
            Ok(())
        };
        // Require only a non-zero wait rather than the full 20 ms, because part of that time may pass before the
        // polling thread starts.
        let longest = longest_wait(&|| Ok(7), some_time).unwrap();
        assert!(longest > 0.0 && longest <= began.elapsed().as_secs_f64());
        assert!(longest_wait(&|| Ok(7), || Err(anyhow!("refused"))).is_err());
        assert!(longest_wait(&|| Err(anyhow!("gone")), || Ok(())).is_err());
    }
}
