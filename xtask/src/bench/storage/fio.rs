//! Runs fio jobs and parses their reports.

use ::tests::fabric::in_namespace;
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// The I/O pattern of a fio job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    /// Random 4 KiB writes at queue depth 32.
    RandomWrite,
    /// Random 4 KiB writes at queue depth 32, offset by one sector as in a misaligned partition.
    Unaligned,
    /// Random 4 KiB reads at queue depth 32.
    RandomRead,
    /// Random 4 KiB writes at queue depth 1, each followed by a flush.
    WriteFlush,
    /// Sequential 1 MiB writes at queue depth 8.
    Sequential,
}

/// The storage that a fio job reads or writes.
#[derive(Debug, Clone)]
pub enum Target {
    /// Files in `dir`, accessed with io_uring and direct I/O by `writers` concurrent jobs with one file each.
    Files { dir: PathBuf, writers: u32 },
    /// All existing files in `dir`, opened read-only with io_uring and direct I/O.
    ExistingFiles { dir: PathBuf },
    /// An NBD export at a unix socket.
    Nbd { socket: PathBuf, export: String },
    /// A Ceph RBD image, accessed through librbd as qemu does, from a network namespace.
    Rbd { namespace: String, config: PathBuf, pool: &'static str, image: &'static str },
}

impl Target {
    /// Parses the NBD URI that `poolctl` prints for a volume exported at a unix socket.
    pub fn of_uri(uri: &str) -> Result<Self> {
        let parts = uri.strip_prefix("nbd+unix:///").and_then(|rest| rest.split_once("?socket="));
        let (export, socket) = parts.with_context(|| format!("{uri} is not the URI of a unix socket"))?;
        Ok(Self::Nbd { socket: socket.into(), export: export.to_owned() })
    }
}

/// Throughput and latency of one fio job.
#[derive(Debug, Clone, Copy, Default)]
pub struct JobMetrics {
    /// Requests per second; a write and its flush count as one request.
    pub iops: f64,
    /// Throughput in bytes per second.
    pub bytes_per_s: f64,
    /// Total number of I/O requests in the fio job.
    pub requests: f64,
    /// 99th percentile of the request latency, in microseconds.
    pub p99_us: f64,
    /// 99.9th percentile of the request latency, in microseconds.
    pub p999_us: f64,
    pub max_us: f64,
}

impl Pattern {
    fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::RandomWrite => &["--rw=randwrite", "--bs=4k", "--iodepth=32"],
            Self::Unaligned => &["--rw=randwrite", "--bs=4k", "--iodepth=32", "--offset=512"],
            Self::RandomRead => &["--rw=randread", "--bs=4k", "--iodepth=32"],
            Self::WriteFlush => &["--rw=randwrite", "--bs=4k", "--iodepth=1", "--fsync=1"],
            Self::Sequential => &["--rw=write", "--bs=1M", "--iodepth=8"],
        }
    }

    fn is_read(self) -> bool {
        self == Self::RandomRead
    }

    /// Returns the number of bytes that one request of this I/O pattern writes.
    pub fn written_bytes(self) -> u64 {
        match self {
            Self::RandomWrite | Self::Unaligned | Self::WriteFlush => 4 << 10,
            Self::RandomRead => 0,
            Self::Sequential => 1 << 20,
        }
    }
}

fn command(target: &Target, pattern: Pattern, bytes: u64) -> Command {
    let mut fio = match target {
        Target::Rbd { namespace, .. } => in_namespace(namespace, Path::new("fio")),
        _ => Command::new("fio"),
    };
    fio.args(["--name=job", "--output-format=json", "--randrepeat=0", "--group_reporting"]);
    fio.args(pattern.arguments());
    match target {
        Target::Files { dir, writers } => {
            fio.args(["--ioengine=io_uring", "--direct=1"]);
            fio.arg(format!("--directory={}", dir.display()));
            fio.arg(format!("--numjobs={writers}")).arg(format!("--size={bytes}"));
        }
        Target::ExistingFiles { dir } => {
            fio.args(["--ioengine=io_uring", "--direct=1", "--readonly"]);
            fio.arg(format!("--opendir={}", dir.display()));
        }
        Target::Nbd { socket, export } => {
            fio.arg("--ioengine=nbd").arg(format!("--uri=nbd+unix:///{export}?socket={}", socket.display()));
            fio.arg(format!("--size={bytes}"));
        }
        Target::Rbd { config, pool, image, .. } => {
            fio.env("CEPH_CONF", config).args(["--ioengine=rbd", "--clientname=admin"]);
            fio.args([format!("--pool={pool}"), format!("--rbdname={image}"), format!("--size={bytes}")]);
        }
    }
    fio
}

/// Runs a fio job for the duration `time`.
pub fn run(target: &Target, pattern: Pattern, bytes: u64, time: Duration) -> Result<JobMetrics> {
    let mut fio = command(target, pattern, bytes);
    fio.args(["--norandommap", "--time_based"]).arg(format!("--runtime={}", time.as_secs()));
    report(&mut fio, pattern)
}

/// Writes 50 random blocks per second, so that the store is idle in between.
pub fn trickle(target: &Target, bytes: u64, seconds: u64) -> Result<JobMetrics> {
    let mut fio = command(target, Pattern::RandomWrite, bytes);
    report(fio.args(["--iodepth=1", "--rate_iops=50", &format!("--runtime={seconds}")]), Pattern::RandomWrite)
}

/// Runs a fio job for as long as `work` takes, and returns the results of both.
pub fn run_during<T>(
    target: &Target,
    pattern: Pattern,
    bytes: u64,
    work: impl FnOnce() -> Result<T>,
) -> Result<(JobMetrics, T)> {
    let mut fio = command(target, pattern, bytes);
    fio.args(["--thread", "--norandommap", "--time_based", "--runtime=1h"]);
    let child = fio.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("start fio")?;
    let worked = work();
    // On SIGINT, fio prints its report and exits with an error code.
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT)?;
    let (output, worked) = (child.wait_with_output()?, worked?);
    Ok((parse(&output, pattern)?, worked))
}

/// Writes the whole target once, so that later jobs see allocated blocks as on a disk in use.
pub fn fill(target: &Target, bytes: u64) -> Result<JobMetrics> {
    report(&mut command(target, Pattern::Sequential, bytes), Pattern::Sequential)
}

/// Writes `written` bytes as random 4 KiB blocks, without writing any block twice.
pub fn write_once(target: &Target, bytes: u64, written: u64) -> Result<JobMetrics> {
    let mut fio = command(target, Pattern::RandomWrite, bytes);
    fio.arg(format!("--io_size={written}"));
    report(&mut fio, Pattern::RandomWrite)
}

/// Writes one 4 KiB block at every multiple of `stride` bytes.
pub fn write_every(target: &Target, bytes: u64, stride: u64) -> Result<JobMetrics> {
    let mut fio = command(target, Pattern::RandomWrite, bytes);
    fio.args([format!("--rw=write:{}", stride - 4096), format!("--io_size={}", bytes / stride * 4096)]);
    report(&mut fio, Pattern::RandomWrite)
}

/// Writes `written` bytes as 4 KiB blocks at independent random offsets.
pub fn overwrite(target: &Target, bytes: u64, written: u64) -> Result<JobMetrics> {
    let mut fio = command(target, Pattern::RandomWrite, bytes);
    let seed = std::time::UNIX_EPOCH.elapsed()?.subsec_nanos();
    fio.args(["--norandommap".to_owned(), format!("--io_size={written}"), format!("--randseed={seed}")]);
    report(&mut fio, Pattern::RandomWrite)
}

fn report(fio: &mut Command, pattern: Pattern) -> Result<JobMetrics> {
    let output = fio.output().context("start fio")?;
    if !output.status.success() {
        bail!("fio failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    parse(&output, pattern)
}

fn parse(output: &Output, pattern: Pattern) -> Result<JobMetrics> {
    // fio may print notes before its JSON report.
    let text = String::from_utf8_lossy(&output.stdout);
    let json = text.find('{').map_or("", |at| &text[at..]);
    figures(&serde_json::from_str(json).context("parse fio's report")?, pattern)
}

fn figures(report: &Value, pattern: Pattern) -> Result<JobMetrics> {
    let job = &report["jobs"][0];
    if job["error"].as_u64().is_some_and(|errno| errno != 0) {
        bail!("fio failed with error {}", job["error"]);
    }
    let of = &job[if pattern.is_read() { "read" } else { "write" }];
    let number = |value: &Value| value.as_f64().with_context(|| format!("a number is missing in {job}"));
    // The latency of a flushed write includes the flush, which fio reports separately.
    let flush_us = |percentile: &str| {
        let found = job["sync"]["lat_ns"]["percentile"][percentile].as_f64();
        if pattern == Pattern::WriteFlush { found.unwrap_or_default() / 1e3 } else { 0.0 }
    };
    let latency_us = |percentile: &str| {
        Ok::<_, anyhow::Error>(number(&of["clat_ns"]["percentile"][percentile])? / 1e3 + flush_us(percentile))
    };
    Ok(JobMetrics {
        iops: number(&of["iops"])?,
        bytes_per_s: number(&of["bw_bytes"])?,
        requests: number(&of["total_ios"])?,
        p99_us: latency_us("99.000000")?,
        p999_us: latency_us("99.900000")?,
        max_us: number(&of["clat_ns"]["max"])? / 1e3,
    })
}

/// Removes all contents of `dir`, leaving it empty.
pub fn remove_files(dir: &Path) -> Result<()> {
    std::fs::remove_dir_all(dir).with_context(|| format!("remove {}", dir.display()))?;
    Ok(std::fs::create_dir_all(dir)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_volume_is_reached_by_its_uri() {
        let target = Target::of_uri("nbd+unix:///web?socket=/run/web.sock").unwrap();
        let Target::Nbd { socket, export } = target else { panic!("{target:?}") };
        assert_eq!((socket.as_path(), export.as_str()), (Path::new("/run/web.sock"), "web"));
        assert!(Target::of_uri("nbd://127.0.0.1:10809/web").is_err());
    }

    #[test]
    fn the_flush_counts_in_a_flushed_write_only() {
        let part =
            |us: u64| json!({"max": 1, "percentile": {"99.000000": us * 1000, "99.900000": us * 2000}});
        let job = json!({"iops": 10.0, "bw_bytes": 40960, "total_ios": 100, "clat_ns": part(50)});
        let report = json!({"jobs": [{"write": job, "sync": {"lat_ns": part(200)}}]});
        let of = |pattern| figures(&report, pattern).unwrap();
        assert_eq!((of(Pattern::WriteFlush).p99_us, of(Pattern::WriteFlush).p999_us), (250.0, 500.0));
        assert_eq!((of(Pattern::RandomWrite).p99_us, of(Pattern::RandomWrite).iops), (50.0, 10.0));
        assert!(figures(&report, Pattern::RandomRead).is_err(), "a missing number must not be read as zero");
    }
}
