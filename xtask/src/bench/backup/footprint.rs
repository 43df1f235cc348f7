//! Peak memory of `poold-backup` and the daemon, with two amounts of data on one host.

use super::testbed::{self, MIB, TARGET, Testbed, VOLUME};
use crate::bench::Environment;
use crate::bench::report::Report;
use anyhow::{Context as _, Result, anyhow, ensure};
use std::fs;
use std::thread;
use std::time::Duration;

/// Polling interval for the peak memory of backup processes, which can't be read after they have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Goal: the factor by which the memory of `poold-backup` grows with ten times the data.
const GROWTH: f64 = 1.25;

const STEPS: [&str; 3] = ["first run", "next run", "restore"];

/// Resident memory during one step, in MiB. The daemon also holds the block store's maps.
struct Peak {
    backup: f64,
    daemon_before: f64,
    daemon: f64,
}

/// Measures with `mib` MiB of data and with a tenth of that.
pub fn run(mib: u64, environment: &Environment, report: &mut Report) -> Result<()> {
    let (small, large) = (measure(mib / 10, environment)?, measure(mib, environment)?);
    for ((step, small), large) in STEPS.iter().zip(small).zip(large) {
        let what = format!("memory of poold-backup with ten times the data, {step}");
        report.figure(what, large.backup / small.backup, "×", GROWTH);
    }
    Ok(())
}

fn measure(mib: u64, environment: &Environment) -> Result<[Peak; 3]> {
    let dir = tempfile::tempdir()?;
    let old = Testbed::start(environment, dir.path(), 1)?;
    let uri = old.fill(mib)?;
    old.add_target(TARGET)?;
    let first = peak(&old, || old.back_up(TARGET))?;
    testbed::change(&uri, mib)?;
    let next = peak(&old, || old.back_up(TARGET))?;
    old.poolctl(&["volume", "snapshot", VOLUME, "last"])?;
    let original = old.hash(&[VOLUME, "--snapshot", "last"])?;
    // Restore into a new pool, so that the disk holds only one volume at a time.
    drop(old);
    let new = Testbed::start(environment, dir.path(), 1)?;
    new.add_target(TARGET)?;
    let peaks = [first, next, peak(&new, || new.restore(VOLUME))?];
    ensure!(new.hash(&[VOLUME])? == original, "the restored volume differs from the original");
    for (step, Peak { backup, daemon_before, daemon }) in STEPS.iter().zip(&peaks) {
        println!(
            "{mib} MiB, {step}: poold-backup {backup:.0} MiB, daemon {daemon:.0} MiB ({daemon_before:.0} MiB before)"
        );
    }
    Ok(peaks)
}

fn peak(testbed: &Testbed<'_>, work: impl FnOnce() -> Result<()> + Send) -> Result<Peak> {
    let daemon = testbed.pool.host(0).daemon().context("the daemon is not running")?;
    fs::write(format!("/proc/{}/clear_refs", daemon.pid), "5").context("reset the daemon's peak memory")?;
    let (before, mut backup) = (daemon.rss_bytes()?, None);
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            backup = backup.max(daemon.backup_processes().filter_map(|it| it.peak_rss_bytes().ok()).max());
            thread::sleep(POLL_INTERVAL);
        }
        worker.join().map_err(|_| anyhow!("the measured step panicked"))?
    })?;
    let bytes = [backup.context("no poold-backup process was seen")?, before, daemon.peak_rss_bytes()?];
    let [backup, daemon_before, daemon] = bytes.map(|bytes| bytes as f64 / MIB as f64);
    Ok(Peak { backup, daemon_before, daemon })
}
