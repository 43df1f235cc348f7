//! Disk benchmark: random 4 KiB requests at queue depth 32, from a guest and from fio through NBD, on one volume with
//! three replicas.

use super::comparison::ComparisonRow;
use super::guest::Machine;
use super::report::quantile;
use super::storage::fio::{self, Pattern, Target};
use ::tests::vms::PROBE_IMAGE;
use ::tests::{Pool, wait_until};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

const VOLUME: &str = "load";
const HOST: &str = "h1";
pub const BYTES: u64 = 256 << 20;

/// Duration of a job's measurement, excluding the warm-up.
const MEASURE: Duration = Duration::from_secs(6);
const WARM_UP: Duration = Duration::from_secs(2);

/// Number of runs of each job, alternating between the guest and fio.
const RUNS: usize = 3;

const PATIENCE: Duration = Duration::from_secs(60);

/// The I/O workload of a benchmark run.
#[derive(Debug, Clone, Copy)]
pub enum Job {
    Write,
    Read,
}

impl Job {
    /// Returns the kernel command-line parameter that makes the probe guest run this benchmark job.
    pub fn parameter(self) -> &'static str {
        match self {
            Self::Write => "load=2",
            Self::Read => "load=1",
        }
    }

    fn pattern(self) -> Pattern {
        match self {
            Self::Write => Pattern::RandomWrite,
            Self::Read => Pattern::RandomRead,
        }
    }
}

/// Runs the disk benchmark and returns its table rows.
pub fn lines(pool: &Pool) -> Result<Vec<ComparisonRow>> {
    create_filled_volume(pool)?;
    let mut lines = Vec::new();
    for job in [Job::Write, Job::Read] {
        let (mut guest, mut nbd) = (Vec::new(), Vec::new());
        for _ in 0..RUNS {
            guest.push(from_guest(pool, job, Machine::Builtin)?);
            let found = through_nbd(pool, |target| fio::run(target, job.pattern(), BYTES, MEASURE))?;
            nbd.push(found.iops);
            println!("{job:?}: guest {:.0}/s, NBD {:.0}/s", guest[guest.len() - 1], nbd[nbd.len() - 1]);
        }
        let (guest, nbd) = (quantile(guest, 0.5), quantile(nbd, 0.5));
        lines.push(ComparisonRow {
            what: format!("random 4 KiB {job:?}s, 32 in flight"),
            ours: format!("{guest:.0}/s (guest)"),
            theirs: format!("{nbd:.0}/s (fio, NBD)"),
            ratio: format!("{:.2} ×", guest / nbd),
        });
    }
    Ok(lines)
}

/// Creates the volume and fills it, so that every request hits an allocated block.
pub fn create_filled_volume(pool: &Pool) -> Result<()> {
    pool.create_volume(VOLUME, &BYTES.to_string(), 3)?;
    through_nbd(pool, |target| fio::fill(target, BYTES))?;
    Ok(())
}

/// Runs the job in the probe guest and returns its IOPS.
pub fn from_guest(pool: &Pool, job: Job, machine: Machine) -> Result<f64> {
    let name = "loader";
    let create = ["vm", "create", name, "--vcpus", "1", "--memory", "64MiB", "--disk", VOLUME];
    let boots = ["--kernel", PROBE_IMAGE, "--cmdline", job.parameter(), "--ha", "none"];
    pool.json(&[&create[..], &boots[..], machine.create_options()].concat())?;
    pool.start_vm(name, Some(HOST))?;
    let iops = guest_iops(|| pool.console(name))?;
    pool.json(&["vm", "stop", name, "--force"])?;
    pool.json(&["vm", "delete", name])?;
    Ok(iops)
}

/// Measures the IOPS of a running probe guest from its console output.
pub fn guest_iops(console: impl Fn() -> Result<String>) -> Result<f64> {
    let done = || -> Result<Option<u64>> { Ok(requests(&console()?)) };
    wait_until(PATIENCE, "the guest starts its disk load", || Ok(done()?.filter(|done| *done > 0)))?;
    std::thread::sleep(WARM_UP);
    let (from, began) = (done()?.context("the guest reported no I/O count")?, Instant::now());
    std::thread::sleep(MEASURE);
    let (to, took) = (done()?.context("the guest reported no I/O count")?, began.elapsed());
    let errors = console()?.lines().any(|line| line.starts_with("PROBE io") && !line.contains("errors=0"));
    ensure!(!errors, "the guest's disk has failed");
    Ok((to - from) as f64 / took.as_secs_f64())
}

/// Returns the last request count that the probe guest has printed on a complete line.
fn requests(console: &str) -> Option<u64> {
    let complete = &console[..=console.rfind('\n')?];
    complete
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("PROBE io done=")?.split(' ').next()?.parse().ok())
}

/// Runs `work` while the volume is exported over NBD from the host that also runs the guest.
fn through_nbd<T>(pool: &Pool, work: impl FnOnce(&Target) -> Result<T>) -> Result<T> {
    let uri = pool.serve_nbd(VOLUME, HOST)?;
    let done = work(&Target::of_uri(&uri)?)?;
    pool.json(&["volume", "nbd", VOLUME, "--stop"])?;
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::requests;

    #[test]
    fn the_last_complete_count_is_taken() {
        assert_eq!(
            requests("PROBE io done=1000 errors=0\nPROBE io done=2000 errors=0\nPROBE io done=30"),
            Some(2000)
        );
        assert_eq!(requests("PROBE io done=10"), None);
    }
}
