//! `cargo xtask bench contention`: measures how a volume and a bulk transfer slow each other down on one link.
//!
//! The first host exports a volume with three replicas, and fio writes and flushes 4 KiB at a time. The same host sends
//! a VM's memory or resyncs a new replica of another volume. Each run measures the writes alone, the transfer alone,
//! and both together.

use super::Environment;
use super::guest::{GuestSpec, Machine, TARGET_MEMORY_BYTES};
use super::migrate::GuestFiles;
use super::migrate::testbed::{Testbed, number};
use super::report::{Report, quantile};
use super::storage::fio::{self, Pattern, Target};
use ::tests::Pool;
use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use std::time::{Duration, Instant};

/// Link rate if `--mbit` is not given.
const MBIT_PER_S: u64 = 1000;

/// Sizes of the volume that receives the flushed writes, and of the volume that is resynced.
const WRITTEN_BYTES: u64 = 64 << 20;
const RESYNCED_BYTES: u64 = 256 << 20;

/// Duration of the measurement of the writes alone.
const ALONE: Duration = Duration::from_secs(2);

/// Timeout for a resync.
const PATIENCE: Duration = Duration::from_secs(600);

/// Goals: the share of their rate that the writes lose, and the factor by which the transfer gets slower.
const RATE_LOST: f64 = 0.2;
const SLOWDOWN: f64 = 1.15;

/// Options of the contention benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Number of runs; medians are shown
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    pairs: u32,
    /// Runs only this transfer
    #[arg(long, value_enum)]
    only: Option<Transfer>,
    /// Uses the q35 machine with an emulated CPU, which needs no KVM
    #[arg(long)]
    tcg: bool,
    /// Fails if a goal is missed
    #[arg(long)]
    check: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Transfer {
    Migration,
    Resync,
}

/// The results of one run. Rates are flushed writes per second; durations are those of the transfer, in seconds.
struct Run {
    rate_alone: f64,
    rate_together: f64,
    seconds_alone: f64,
    seconds_together: f64,
}

/// One transfer: its duration in seconds, and the rates of the writes before and during it if there were any.
struct Sample {
    seconds: f64,
    rates: Option<(f64, f64)>,
}

/// Runs the contention benchmark and prints its results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    let machine = Machine::prepare(options.tcg)?;
    let mut environment = *environment;
    let mbit_per_s = *environment.mbit.get_or_insert(MBIT_PER_S);
    let files = GuestFiles::random()?;
    let guest = GuestSpec { machine, ..files.small_guest() };
    let mut testbed = Testbed::prepare(&environment, &guest, 3)?;
    let written = export(&testbed.pool, "written", WRITTEN_BYTES, 3)?;
    let mut report = Report::default();
    if options.only != Some(Transfer::Resync) {
        let migrate = |volume| {
            // The guest occupies a CPU, so it also runs while the writes are measured alone.
            testbed.boot(&guest)?;
            let prepare = || environment.memory.prepare(TARGET_MEMORY_BYTES);
            let migration = || Ok(number(&testbed.migrate(1, &[])?, "total_ms")? / 1e3);
            let sample = sample(volume, prepare, migration)?;
            testbed.end()?;
            Ok(sample)
        };
        compare(&mut report, "migration", options.pairs, &written, migrate)?;
    }
    if options.only != Some(Transfer::Migration) {
        let pool = &testbed.pool;
        let add_replica = || {
            let begun = Instant::now();
            pool.json(&["volume", "set", "resynced", "--replicas", "3"])?;
            // Each poll starts `poolctl`, which takes CPU time from the writes. The link allows no earlier end than this.
            std::thread::sleep(
                Duration::from_micros(8 * RESYNCED_BYTES / mbit_per_s).saturating_sub(begun.elapsed()),
            );
            pool.wait_in_sync("resynced", 3, PATIENCE)?;
            Ok(begun.elapsed().as_secs_f64())
        };
        let resync = |volume| {
            // Use a new volume for each run: a replica that was just removed still has its data.
            export(pool, "resynced", RESYNCED_BYTES, 2)?;
            let sample = sample(volume, || Ok(()), add_replica)?;
            pool.json(&["volume", "nbd", "resynced", "--stop"])?;
            pool.json(&["volume", "delete", "resynced"])?;
            Ok(sample)
        };
        compare(&mut report, "resync", options.pairs, &written, resync)?;
    }
    report.end(options.check)
}

/// Creates a volume, exports it on the first host and fills it.
fn export(pool: &Pool, name: &str, bytes: u64, replicas: u32) -> Result<Target> {
    pool.create_volume(name, &bytes.to_string(), replicas)?;
    let target = Target::of_uri(&pool.serve_nbd(name, "h1")?)?;
    fio::fill(&target, bytes)?;
    Ok(target)
}

/// Runs `transfer` after `prepare`, beside flushed writes if a `volume` is given.
fn sample(
    volume: Option<&Target>,
    prepare: impl FnOnce() -> Result<()>,
    transfer: impl FnOnce() -> Result<f64>,
) -> Result<Sample> {
    let Some(volume) = volume else {
        prepare()?;
        return Ok(Sample { seconds: transfer()?, rates: None });
    };
    let alone = fio::run(volume, Pattern::WriteFlush, WRITTEN_BYTES, ALONE)?;
    prepare()?;
    let (together, seconds) = fio::run_during(volume, Pattern::WriteFlush, WRITTEN_BYTES, transfer)?;
    Ok(Sample { seconds, rates: Some((alone.iops, together.iops)) })
}

/// Runs `transfer` alternately with and without writes to `volume`, and reports the medians.
fn compare<'a>(
    report: &mut Report,
    name: &str,
    pairs: u32,
    volume: &'a Target,
    mut transfer: impl FnMut(Option<&'a Target>) -> Result<Sample>,
) -> Result<()> {
    let mut runs = Vec::new();
    for pair in 0..pairs {
        let (together, alone) = if pair % 2 == 0 {
            (transfer(Some(volume))?, transfer(None)?)
        } else {
            let alone = transfer(None)?;
            (transfer(Some(volume))?, alone)
        };
        let (rate_alone, rate_together) = together.rates.context("the writes were not measured")?;
        let (seconds_alone, seconds_together) = (alone.seconds, together.seconds);
        println!(
            "{name}: {seconds_alone:.2} s alone, {seconds_together:.2} s beside the writes; \
             writes: {rate_alone:.0}/s alone, {rate_together:.0}/s beside the {name}"
        );
        runs.push(Run { rate_alone, rate_together, seconds_alone, seconds_together });
    }
    let median = |of: fn(&Run) -> f64| quantile(runs.iter().map(of).collect(), 0.5);
    let lost = 1.0 - median(|run| run.rate_together / run.rate_alone);
    report.figure(format!("flushed writes lost to a {name}"), lost, "of their rate", RATE_LOST);
    let slowdown = median(|run| run.seconds_together / run.seconds_alone);
    report.figure(format!("{name} beside flushed writes"), slowdown, "× its time alone", SLOWDOWN);
    Ok(())
}
