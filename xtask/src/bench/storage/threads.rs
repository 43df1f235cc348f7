//! The distribution of a host's receiving work over its threads.

use super::Options;
use super::fio::{self, Pattern, Target};
use crate::bench::report::quantile;
use ::tests::wait::PATIENCE;
use ::tests::{Host, Pool};
use anyhow::{Context, Result, anyhow};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const VOLUMES: usize = 16;
const VOLUME_MIB: u64 = 32;

/// Returns the busiest thread's share in percent on a host with four threads. A host with one receives the same writes.
pub(super) fn busiest_share(start: &dyn Fn(usize) -> Result<Pool>, options: &Options) -> Result<f64> {
    let pool = start(3)?;
    let hosts = [pool.host(1), pool.host(2)];
    for (host, threads) in hosts.into_iter().zip([4, 1]) {
        host.configure("replica_threads", threads)?;
        host.restart_daemon()?;
        pool.wait_hosts_up()?;
    }
    let export = |index| {
        let name = format!("bench-{index}");
        pool.create_volume(&name, &format!("{VOLUME_MIB}MiB"), 3)?;
        let uri = pool.serve_nbd(&name, "h1")?;
        pool.wait_in_sync(&name, 3, PATIENCE)?;
        Target::of_uri(&uri)
    };
    let targets: Vec<_> = (0..VOLUMES).map(export).collect::<Result<_>>()?;
    let share = |_| {
        let before = [cpu_ms(hosts[0])?, cpu_ms(hosts[1])?];
        let mib = write_all(&targets, Duration::from_secs(options.seconds))?;
        let used = |index: usize| -> Result<Vec<f64>> {
            let now = cpu_ms(hosts[index])?.into_iter();
            Ok(now.map(|(thread, ms)| (ms - before[index].get(&thread).unwrap_or(&0.0)) / mib).collect())
        };
        let (several, single) = (used(0)?, used(1)?.iter().sum::<f64>());
        let (total, busiest) = (several.iter().sum::<f64>(), quantile(several, 1.0));
        println!(
            "  CPU per MiB: {total:.2} ms on four threads, {busiest:.2} ms on the busiest; {single:.2} ms with one"
        );
        Ok(100.0 * busiest / total)
    };
    Ok(quantile((0..options.pairs).map(share).collect::<Result<_>>()?, 0.5))
}

/// Writes to all volumes at once, and returns the number of MiB.
fn write_all(targets: &[Target], time: Duration) -> Result<f64> {
    std::thread::scope(|scope| {
        let jobs: Vec<_> = targets
            .iter()
            .map(|target| scope.spawn(move || fio::run(target, Pattern::Sequential, VOLUME_MIB << 20, time)))
            .collect();
        jobs.into_iter()
            .map(|job| Ok(job.join().map_err(|_| anyhow!("a writer has panicked"))??.requests))
            .sum()
    })
}

/// Returns the CPU time of each thread of a host's replica server.
fn cpu_ms(host: &Host) -> Result<BTreeMap<PathBuf, f64>> {
    let daemon = host.daemon().context("the daemon has ended")?.pid;
    let read = |task: fs::DirEntry| {
        fs::read_to_string(task.path().join("comm")).ok().filter(|name| name == "replica\n")?;
        let nanoseconds: f64 =
            fs::read_to_string(task.path().join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
        Some((task.path(), nanoseconds / 1e6))
    };
    Ok(fs::read_dir(format!("/proc/{daemon}/task"))?.flatten().filter_map(read).collect())
}
