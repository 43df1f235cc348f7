//! `cargo xtask bench import`: the rate and memory of streams, and the downtime of a cutover.

use super::{
    Environment,
    comparison::{self, ComparisonRow},
    report::{Report, medians},
};
use crate::machine;
use ::tests::{
    Pool, ProcessId, Running,
    hypervisor::Hypervisor,
    nbd::tool,
    wait::{PATIENCE, wait_for},
};
use anyhow::{Context as _, Result, ensure};
use clap::Args;
use std::{
    fs::{self, File},
    io::{self, Read as _},
    process::{Command, Stdio},
    time::{Duration, Instant, SystemTime},
};

const STREAM_MIB: u64 = 1024;

#[derive(Debug, Args)]
pub struct Options {
    /// Number of alternating runs of each stream
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Data on the guest's disk in each cutover; twice as much must be free
    #[arg(long, value_delimiter = ',', num_args = 0.., default_value = "1,10")]
    gib: Vec<u64>,
}

pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    machine::prepare_hypervisor()?;

    let mut report = Report::default();
    if options.runs > 0 {
        comparison::print(streams(&environment.pool()?.start()?, options.runs, &mut report)?);
    }
    for gib in &options.gib {
        let seconds = cutover(&environment.pool()?.hosts(1).emulated().start()?, *gib)?;
        report.figure(format!("from the source's power-off to the running VM, {gib} GiB"), seconds, "s", 5.0);
    }
    report.end(false)
}

/// Runs a command that fills the volume `copy`, deletes that, and returns the MiB/s and the command's peak MiB of memory.
fn fill(pool: &Pool, mut command: Command, is_piped: bool) -> Result<[f64; 2]> {
    let mut cat = Running(Command::new("cat").arg(pool.dir().join("disk")).stdout(Stdio::piped()).spawn()?);
    let input = if is_piped { cat.stdout.take().context("cat has no output")?.into() } else { Stdio::null() };
    let (start, mut peak) = (Instant::now(), 0);
    let mut copy = Running(command.stdin(input).stdout(Stdio::null()).spawn()?);
    while copy.try_wait()?.is_none() {
        peak = ProcessId::of(copy.id().cast_signed()).and_then(|it| it.peak_rss_bytes().ok()).unwrap_or(peak);
        std::thread::sleep(Duration::from_millis(20));
    }
    let rate = STREAM_MIB as f64 / start.elapsed().as_secs_f64();
    ensure!(copy.wait()?.success(), "{command:?} failed");
    pool.poolctl(&["volume", "nbd", "copy", "--stop"])?;
    pool.run("volume delete copy")?;
    Ok([rate, (peak >> 20) as f64])
}

fn streams(pool: &Pool, runs: usize, report: &mut Report) -> Result<Vec<ComparisonRow>> {
    let (disk, socket) = (pool.dir().join("disk"), pool.dir().join("source.sock"));
    io::copy(&mut File::open("/dev/urandom")?.take(STREAM_MIB << 20), &mut File::create(&disk)?)?;
    tool("sync", &[])?;
    let _server =
        Running(Command::new("nbdkit").args(["-f", "-r", "-U"]).arg(&socket).arg("file").arg(&disk).spawn()?);
    wait_for(PATIENCE, "nbdkit", || Ok(socket.exists()))?;
    let mut rows = Vec::new();
    for (what, source) in [("a pipe", "-"), ("NBD", &format!("nbd+unix:///?socket={}", socket.display()))] {
        let [ours, theirs, memory] = medians(runs, || {
            let [ours, memory] =
                fill(pool, pool.poolctl_command(&["volume", "import", "copy", source]), source == "-")?;
            pool.run(&format!("volume create copy --size {STREAM_MIB}MiB"))?;
            let mut nbdcopy = Command::new("nbdcopy");
            nbdcopy.args(["--flush", source, &pool.serve_nbd("copy", "h1")?]);
            Ok([ours, fill(pool, nbdcopy, source == "-")?[0], memory])
        })?;
        report.figure(format!("memory of poolctl for {what}"), memory, "MiB", 100.0);
        rows.push(ComparisonRow {
            what: format!("import from {what}; goal: ≥ 0.8"),
            ours: format!("{ours:.0} MiB/s"),
            theirs: format!("{theirs:.0} MiB/s (nbdcopy)"),
            ratio: format!("{:.2} ×", ours / theirs),
        });
    }
    Ok(rows)
}

/// Returns the seconds from the last line on the source's console to the end of the cutover.
fn cutover(pool: &Pool, gib: u64) -> Result<f64> {
    let source = Hypervisor::start(pool, "libvirt", gib << 30)?;
    source.import("ssh://source/web --net user= --warm")?.ok()?;
    source.import("--cutover web")?.ok()?;
    let gap = SystemTime::now().duration_since(fs::metadata(source.dir.join("console"))?.modified()?)?;
    ensure!(source.read("console").trim_end().ends_with("Power down"), "the guest did not power off");
    pool.run("vm stop web --force")?;
    source.check_copy("web-disk2", "data.raw")?;
    Ok(gap.as_secs_f64())
}
