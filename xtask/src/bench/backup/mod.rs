//! `cargo xtask bench backup`: backups to a folder, compared with restic on exports of the same volume.

mod footprint;
mod testbed;

use super::Environment;
use super::comparison::{self, ComparisonRow};
use super::report::{Report, quantile};
use super::storage::fio::{self, Pattern, Target};
use crate::install::install;
use crate::machine;
use ::tests::output;
use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;
use testbed::{MIB, PATIENCE, TARGET, Testbed, VOLUME, timed};

/// Duration of the measurement of flushed writes without a backup.
const ALONE: Duration = Duration::from_secs(60);

/// Size of the range that receives the flushed writes.
const FLUSHED_BYTES: u64 = 16 * MIB;

/// Options of the backup benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Size of the volume in MiB; the comparison needs eight times as much disk space
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u64).range(16..=1 << 20))]
    mib: u64,
    /// Memory is measured with this much data in MiB, and with a tenth of it; needs 1.6 times as much disk space
    #[arg(long, default_value_t = 16384, value_parser = clap::value_parser!(u64).range(10..=1 << 20))]
    memory_mib: u64,
    /// Number of runs after a change of 1 %; medians are shown
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=20))]
    pairs: u64,
    /// Runs only this part
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Fails if a goal is missed
    #[arg(long)]
    check: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Times, space and latency
    Comparison,
    /// Peak memory of poold-backup and the daemon
    Memory,
}

/// Runs the backup benchmark and prints its results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    install(&[machine::NETWORK_TOOLS, "restic fio nbdcopy"])?;
    let mut report = Report::default();
    if options.only != Some(Part::Memory) {
        compare(options, environment, &mut report)?;
    }
    if options.only != Some(Part::Comparison) {
        footprint::run(options.memory_mib, environment, &mut report)?;
    }
    report.end(options.check)
}

fn compare(options: &Options, environment: &Environment, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let testbed = Testbed::start(environment, dir.path(), 3)?;
    let uri = testbed.fill(options.mib)?;
    testbed.add_target(TARGET)?;
    output::run(restic(&testbed).arg("init"), PATIENCE)?.ok()?;
    print!("{}", output::run(restic(&testbed).arg("version"), PATIENCE)?.stdout);

    let mut rows = Vec::new();
    let mut add = |what: &str, (ours, theirs): (f64, f64), unit: &str, whose: &str, goal: f64| {
        println!("{what}: {ours:.2} {unit}, {whose} {theirs:.2} {unit}");
        report.figure(what, ours / theirs, "×", goal);
        rows.push(ComparisonRow {
            what: what.to_owned(),
            ours: format!("{ours:.2} {unit}"),
            theirs: format!("{theirs:.2} {unit} ({whose})"),
            ratio: format!("{:.2} ×", ours / theirs),
        });
    };
    add("first run", back_up_both(&testbed, 0)?, "s", "restic", 1.0);
    let next = |round| {
        testbed::change(&uri, options.mib)?;
        back_up_both(&testbed, round)
    };
    let (ours, theirs) = (1..=options.pairs).map(next).collect::<Result<(Vec<_>, Vec<_>)>>()?;
    add("run after 1 % has changed", (quantile(ours, 0.5), quantile(theirs, 0.5)), "s", "restic", 0.1);
    let space = (used_mib(&testbed, TARGET)?, used_mib(&testbed, "restic")?);
    add("space at the target", space, "MiB", "restic", 1.1);
    add("restore into one replica", restore_both(&testbed, options.pairs)?, "s", "restic", 1.0);
    add("write and flush during a run, p99", flush_latencies_ms(&testbed, &uri)?, "ms", "without a run", 1.5);
    comparison::print(rows);
    Ok(())
}

/// Returns a restic command for the reference repository, which uses the key file of our target.
fn restic(testbed: &Testbed<'_>) -> Command {
    let mut restic = Command::new("restic");
    restic.current_dir(testbed.dir).args(["--quiet", "--repo", "restic", "--cache-dir", "restic-cache"]);
    restic.arg("--password-file").arg(testbed.key(TARGET));
    restic
}

fn snapshot_name(round: u64) -> String {
    format!("round{round}")
}

/// Backs up the volume with both programs, and returns our seconds and restic's.
fn back_up_both(testbed: &Testbed<'_>, round: u64) -> Result<(f64, f64)> {
    let ours = timed(|| testbed.back_up(TARGET))?;
    let snapshot = snapshot_name(round);
    testbed.poolctl(&["volume", "snapshot", VOLUME, &snapshot])?;
    let store = |data| {
        let status = restic(testbed).args(["backup", "--stdin"]).stdin(Stdio::from(data)).status()?;
        ensure!(status.success(), "restic backup failed ({status})");
        Ok(())
    };
    Ok((ours, timed(|| testbed.export(&[VOLUME, "--snapshot", &snapshot], store))?))
}

/// Restores the last backup with both programs, compares the data, and returns our seconds and restic's.
fn restore_both(testbed: &Testbed<'_>, last_round: u64) -> Result<(f64, f64)> {
    let ours = timed(|| testbed.restore("ours"))?;
    let file = testbed.dir.join("dump.raw").display().to_string();
    let theirs = timed(|| {
        crate::build::run(restic(testbed).args(["dump", "latest", "/stdin"]).stdout(File::create(&file)?))?;
        testbed.poolctl(&["volume", "import", "theirs", &file, "--format", "raw", "--replicas", "1"])
    })?;
    fs::remove_file(file)?;
    let original = testbed.hash(&[VOLUME, "--snapshot", &snapshot_name(last_round)])?;
    for name in ["ours", "theirs"] {
        ensure!(testbed.hash(&[name])? == original, "the restored volume `{name}` differs from the original");
    }
    Ok((ours, theirs))
}

/// Returns the 99th percentile of a flushed write to the volume during a first run, and without one. The writer is fio
/// through NBD, because the probe guest can't time single requests.
fn flush_latencies_ms(testbed: &Testbed<'_>, uri: &str) -> Result<(f64, f64)> {
    let volume = Target::of_uri(uri)?;
    testbed.add_target("empty")?;
    nix::unistd::sync();
    let alone = fio::run(&volume, Pattern::WriteFlush, FLUSHED_BYTES, ALONE)?;
    let (during, seconds) =
        fio::run_during(&volume, Pattern::WriteFlush, FLUSHED_BYTES, || timed(|| testbed.back_up("empty")))?;
    println!("first run beside these writes: {seconds:.0} s");
    Ok((during.p99_us / 1e3, alone.p99_us / 1e3))
}

fn used_mib(testbed: &Testbed<'_>, folder: &str) -> Result<f64> {
    let du = output::run(Command::new("du").arg("-sk").arg(testbed.dir.join(folder)), PATIENCE)?.ok()?;
    let kib: f64 = du.stdout.split_whitespace().next().context("du printed nothing")?.parse()?;
    Ok(kib / 1024.0)
}
