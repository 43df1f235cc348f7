//! How a host's threads and its log are shared among volumes.

use super::Options;
use super::fio::{self, Pattern, Target};
use crate::bench::report::quantile;
use crate::bench::threads::{ThreadTimes, busiest_percent, total_ms};
use ::tests::{Host, Pool};
use anyhow::{Result, anyhow};
use std::time::Duration;

const VOLUMES: usize = 16;
const VOLUME_MIB: u64 = 32;
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the busiest thread's share in percent on a host with four threads. A host with one receives the same writes.
pub(super) fn busiest_share(start: &dyn Fn(usize) -> Result<Pool>, options: &Options) -> Result<f64> {
    let pool = start(3)?;
    for (host, threads) in pool.hosts()[1..].iter().zip([4, 1]) {
        host.configure("replica_threads", threads)?;
        host.restart_daemon()?;
        pool.wait_hosts_up()?;
    }
    let targets: Vec<_> = (0..VOLUMES).map(|index| export(&pool, index)).collect::<Result<_>>()?;
    let times = |host: &Host| ThreadTimes::of(host.volume_processes().into_iter().chain(host.daemon()));
    let share = |pattern| {
        let before: Vec<_> = pool.hosts().iter().map(times).collect();
        let requests = write_all(&targets, pattern, Duration::from_secs(options.seconds))?;
        let used = |index: usize, name| times(pool.host(index)).since(&before[index], &[name]);
        let threads = [used(1, "replica"), used(2, "replica"), used(2, "store"), used(0, "vol")];
        let [four, one, log, volume] = threads.each_ref().map(|threads| 1e3 * total_ms(threads) / requests);
        let percent = busiest_percent(&threads[0]);
        println!(
            "  {pattern:?}, µs of CPU per write: receiving {one:.0} with one thread, {four:.0} with four \
             (busiest {percent:.0} %); log {log:.0}; volume {volume:.0}"
        );
        Ok(percent)
    };
    let larger =
        |_| share(Pattern::Sequential).and_then(|first: f64| Ok(first.max(share(Pattern::RandomWrite)?)));
    Ok(quantile((0..options.pairs).map(larger).collect::<Result<_>>()?, 0.5))
}

/// Returns the 99th percentile of flushed 4 KiB writes beside a sequential writer, relative to that without it.
pub(super) fn light_writer(start: &dyn Fn(usize) -> Result<Pool>, options: &Options) -> Result<f64> {
    let (pool, bytes) = (start(3)?, VOLUME_MIB << 20);
    let (light, heavy) = (export(&pool, 0)?, export(&pool, 1)?);
    // The same load on other stores shows the share of the CPUs and the device, which all hosts have in common here.
    let other_pool = start(3)?;
    let unrelated = export(&other_pool, 0)?;
    let write = || fio::run(&light, Pattern::WriteFlush, bytes, Duration::from_secs(options.seconds));
    let ratio = |_| {
        let alone = write()?;
        let (_, apart) = fio::run_during(&unrelated, Pattern::Sequential, bytes, write)?;
        let (load, beside) = fio::run_during(&heavy, Pattern::Sequential, bytes, write)?;
        let times =
            [alone, beside, apart].map(|job| format!("{:.1} and {:.1} ms", 1e3 / job.iops, job.p99_us / 1e3));
        println!(
            "  mean and p99: {} alone, {} beside {:.0} MiB/s, {} with that load in another pool",
            times[0], times[1], load.iops, times[2]
        );
        Ok(beside.p99_us / alone.p99_us)
    };
    Ok(quantile((0..options.pairs).map(ratio).collect::<Result<_>>()?, 0.5))
}

fn export(pool: &Pool, index: usize) -> Result<Target> {
    let name = format!("bench-{index}");
    pool.create_volume(&name, &format!("{VOLUME_MIB}MiB"), 3)?;
    let uri = pool.serve_nbd(&name, "h1")?;
    pool.wait_in_sync(&name, 3, PATIENCE)?;
    Target::of_uri(&uri)
}

/// Writes to all volumes at once, and returns the number of requests.
fn write_all(targets: &[Target], pattern: Pattern, time: Duration) -> Result<f64> {
    std::thread::scope(|scope| {
        let jobs: Vec<_> = targets
            .iter()
            .map(|target| scope.spawn(move || fio::run(target, pattern, VOLUME_MIB << 20, time)))
            .collect();
        jobs.into_iter()
            .map(|job| Ok(job.join().map_err(|_| anyhow!("a writer has panicked"))??.requests))
            .sum()
    })
}
