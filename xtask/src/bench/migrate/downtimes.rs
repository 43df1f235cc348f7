//! The distribution of the downtime of a guest that writes and flushes, beside a release and with slow disks.

use super::testbed::{Testbed, number};
use crate::bench::{
    Environment,
    guest::GuestSpec,
    report::{Report, quantile},
};
use ::tests::{GuestMemory, Injection, Pool, binaries::Binaries};
use anyhow::{Result, anyhow};
use clap::Args;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant},
};

/// Interval between two readings of the guest's progress.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);

/// Number of readings after which the VM's processes are listed again.
const SAMPLES_PER_LISTING: usize = 10;

/// Options of `--downtimes`.
#[derive(Debug, Args)]
pub(super) struct DowntimeOptions {
    /// Also measures the released programs in this directory
    #[arg(long)]
    released: Option<PathBuf>,
    /// Also measures with each sync delayed by this many milliseconds, on all hosts
    #[arg(long, requires = "downtimes", value_parser = clap::value_parser!(u32).range(1..=1000))]
    sync_delay: Option<u32>,
    /// Gives the guest this much memory, and no content besides its working set
    #[arg(long, requires = "downtimes", value_parser = clap::value_parser!(u64).range(64..))]
    guest_mib: Option<u64>,
}

impl DowntimeOptions {
    /// Returns a pool of the released programs, if they are to be measured too.
    pub(super) fn released_pool(&self, environment: &Environment) -> Result<Option<::tests::PoolBuilder>> {
        let Some(dir) = &self.released else { return Ok(None) };
        Ok(Some(environment.pool()?.name("bench-release").binaries(Binaries::in_dir(dir)?)))
    }
}

/// The migrations of one set of programs on one kind of disk.
#[derive(Default)]
struct Series {
    downtimes_ms: Vec<f64>,
    stalls_ms: Vec<f64>,
    handovers: usize,
}

/// Runs `count` migrations in each series. The series take turns, each with a new VM that migrates and returns.
pub(super) fn run(
    environment: &Environment,
    mut guest: GuestSpec<'_>,
    count: u32,
    options: &DowntimeOptions,
    report: &mut Report,
) -> Result<()> {
    if let Some(mib) = options.guest_mib {
        (guest.memory_mib, guest.content_place) = (mib, crate::bench::guest::ContentPlace::Nowhere);
    }
    let mut builders = vec![("poold", environment.pool()?)];
    builders.extend(options.released_pool(environment)?.map(|pool| ("release", pool)));
    let mut stages = Vec::new();
    for (name, builder) in builders {
        stages.push((name, Testbed::prepare_on(builder.injection(Injection::Faults), &guest, 3)?));
    }
    let mut all: BTreeMap<(&str, u32), Series> = BTreeMap::new();
    for _ in 0..count.div_ceil(2) {
        for (name, stage) in &mut stages {
            for delay_ms in [0].into_iter().chain(options.sync_delay) {
                println!("{name}, syncs delayed by {delay_ms} ms");
                stage.boot(&guest)?;
                environment.memory.prepare(usize::try_from(guest.memory_mib.min(1024) * 3)? << 19)?;
                all.entry((*name, delay_ms)).or_default().measure(&stage.pool, delay_ms)?;
                stage.end()?;
            }
        }
    }
    for ((name, delay_ms), series) in &all {
        let [downtime, stall] = [&series.downtimes_ms, &series.stalls_ms].map(|values| {
            format!(
                "median {:.1} ms, longest {:.1} ms",
                quantile(values.clone(), 0.5),
                quantile(values.clone(), 1.0)
            )
        });
        let (handovers, count) = (series.handovers, series.downtimes_ms.len());
        println!(
            "{name}, syncs delayed by {delay_ms} ms: downtime {downtime}; write stall {stall}; {handovers} of {count} handed over"
        );
    }
    let downtime = |name, delay_ms, share| quantile(all[&(name, delay_ms)].downtimes_ms.clone(), share);
    let (reference, unit) = if options.released.is_some() {
        ("release", "× the release's median")
    } else {
        ("poold", "× the median")
    };
    report.figure("longest downtime", downtime("poold", 0, 1.0) / downtime(reference, 0, 0.5), unit, 3.0);
    if let Some(delay_ms) = options.sync_delay {
        report.figure(
            "median downtime with slow syncs",
            downtime("poold", delay_ms, 0.5) / downtime("poold", 0, 0.5),
            "× that without",
            1.5,
        );
    }
    Ok(())
}

impl Series {
    fn measure(&mut self, pool: &Pool, delay_ms: u32) -> Result<()> {
        let inject = |fault: &str| pool.hosts().iter().try_for_each(|host| host.inject(fault).map(drop));
        inject(&format!("disk sync-delay {delay_ms}"))?;
        for target in ["h2", "h1"] {
            let (record, stall) = std::thread::scope(|scope| {
                let migration =
                    scope.spawn(|| pool.run(&format!("vm migrate {} --to {target}", super::testbed::VM)));
                let stall = longest_stall(pool, || migration.is_finished());
                (migration.join(), stall)
            });
            let record = record.map_err(|_| anyhow!("the migration's thread has panicked"))??;
            println!(
                "  downtime {} ms, write stall {stall:.0?} {}",
                record["blackout_ms"], record["blackout_parts"]
            );
            self.downtimes_ms.push(number(&record, "blackout_ms")?);
            self.stalls_ms.push(stall.as_secs_f64() * 1e3);
            self.handovers += usize::from(record["handed_over"] == true);
        }
        inject("disk clear")
    }
}

/// Returns the longest time in which the guest walked no page on any host. It stops only for the pause, and to wait for eight
/// writes and a flush.
fn longest_stall(pool: &Pool, is_over: impl Fn() -> bool) -> Duration {
    let (mut walked, mut since, mut longest) = (0, Instant::now(), Duration::ZERO);
    let mut memories = BTreeMap::new();
    while !is_over() {
        let mut known = std::mem::take(&mut memories);
        for process in pool.hosts().iter().flat_map(|host| host.vm_processes()).map(|it| it.process) {
            let open = || GuestMemory::of(process.family().last().map_or(process.pid, |it| it.pid)).ok();
            memories.extend(known.remove(&process.pid).or_else(open).map(|memory| (process.pid, memory)));
        }
        for _ in 0..SAMPLES_PER_LISTING {
            std::thread::sleep(SAMPLE_INTERVAL);
            longest = longest.max(since.elapsed());
            if let Some(now) =
                memories.values().filter_map(|it| it.pages_walked().ok()).max().filter(|now| *now > walked)
            {
                (walked, since) = (now, Instant::now());
            }
        }
    }
    longest
}
