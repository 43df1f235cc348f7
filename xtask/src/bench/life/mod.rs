//! `cargo xtask bench life`: measures the time to create and boot a VM from a template.
//!
//! ```text
//!  ours    poolctl vm create --from, at a pool of three hosts ──▶ first line of the probe guest
//!  theirs  qemu-img create -b, qemu's microvm                 ──▶ first line of the probe guest
//! ```
//! The two sides alternate, so that both see the same background load. Our side is polled with `poolctl`, as an
//! operator would, and the polling counts towards its time.

mod changes;
mod debian;
mod snapshots;
mod suspend;

use super::comparison::{self, ComparisonRow};
use super::report::quantile;
use super::vmm::{first_line, microvm};
use crate::bench::Environment;
use crate::{build, machine};
use ::tests::vms::PROBE_IMAGE;
use ::tests::{Pool, build_probe};
use anyhow::{Context as _, Result};
use clap::Args;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Disk sizes of the new VMs. A linked clone should be ready immediately at any size.
const SIZES: [&str; 2] = ["1GiB", "1TiB"];

/// Size of the template's disk image, and memory size of the VMs created from it.
const IMAGE_BYTES: u64 = 16 << 20;
const MEMORY_MIB: u64 = 128;

/// Timeout for a guest to print its first line.
const PATIENCE: Duration = Duration::from_secs(60);

/// Options of the VM lifecycle benchmarks.
#[derive(Debug, Args)]
pub struct Options {
    /// Number of measurements for each disk size, or of the selected benchmark
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Measure the time from starting Debian to an SSH login instead, compared with plain qemu using SeaBIOS and GRUB
    #[arg(long)]
    debian: bool,
    /// Measure suspend and resume of a VM with random memory instead, compared with writing and reading as much data on
    /// a volume
    #[arg(long, conflicts_with = "debian")]
    suspend: bool,
    /// GiB of random memory for --suspend, up to 10; needs twice as much free disk space
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=10))]
    gib: u64,
    /// Measure how long VM snapshots stall a guest instead, compared with flushes and migrations
    #[arg(long, conflicts_with_all = ["debian", "suspend"])]
    snapshots: bool,
    /// Measure in the lab how soon Linux sees a hot-plugged disk, compared with qemu, and how soon freed guest memory
    /// returns to the host
    #[arg(long, conflicts_with_all = ["debian", "suspend", "snapshots"])]
    changes: bool,
}

/// Runs the selected VM lifecycle benchmark and prints its results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    if options.debian {
        return debian::run(options.rounds.max(1), environment);
    }
    if options.suspend {
        return suspend::run(options.rounds.max(1), options.gib, environment);
    }
    if options.snapshots {
        return snapshots::run(options.rounds.max(1), environment);
    }
    if options.changes {
        return changes::run();
    }
    machine::prepare_bench()?;
    let pool = environment.pool()?.start()?;
    let probe = build_probe()?;
    let image = pool.dir().join("image.raw");
    File::create(&image)?.set_len(IMAGE_BYTES)?;
    import(&pool, &probe, &image)?;
    let mut lines = Vec::new();
    for size in SIZES {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..options.rounds.max(1) {
            ours.push(create_ours(&pool, size)?);
            theirs.push(create_theirs(&pool, &probe, &image, size)?);
        }
        let what = format!("template to first console line, {size} disk; goal: ≤ 500 ms");
        lines.push(ComparisonRow::of_times(
            &what,
            quantile(ours, 0.5),
            quantile(theirs, 0.5),
            "qemu-img and microvm",
        ));
    }
    comparison::print(lines);
    Ok(())
}

fn import(pool: &Pool, probe: &Path, image: &Path) -> Result<()> {
    let text = |path: &Path| path.to_str().map(str::to_owned).context("the path is not valid UTF-8");
    pool.json(&["image", "import", PROBE_IMAGE, &text(probe)?])?;
    let guest = ["--kernel", PROBE_IMAGE, "--cmdline", "wss=4K disk=0", "--vcpus", "1"];
    let memory = format!("{MEMORY_MIB}MiB");
    let import = ["template", "import", "empty", &text(image)?, "--memory", &memory];
    pool.json(&[&import[..], &guest].concat()).map(drop)
}

/// Returns the seconds from `vm create` to the guest's first console line, then deletes the VM.
fn create_ours(pool: &Pool, size: &str) -> Result<f64> {
    let began = Instant::now();
    pool.poolctl(&["vm", "create", "web", "--from", "empty", "--disk-size", size])?.ok()?;
    pool.wait_probe("web", PATIENCE, "prints its first line", |guest| guest.boots >= 1)?;
    let taken = began.elapsed().as_secs_f64();
    pool.json(&["vm", "stop", "web", "--force"])?;
    pool.json(&["vm", "delete", "web"])?;
    pool.json(&["volume", "delete", "web-disk0"])?;
    Ok(taken)
}

/// Returns the seconds that qemu's tools need to create a linked clone of the image and boot it to the guest's first
/// console line.
fn create_theirs(pool: &Pool, probe: &Path, image: &Path, size: &str) -> Result<f64> {
    let clone = pool.dir().join("clone.qcow2");
    let began = Instant::now();
    let mut create = Command::new("qemu-img");
    create.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]).arg(image).arg(&clone);
    build::run(create.arg(size.trim_end_matches("iB")))?;
    let cloned = began.elapsed().as_secs_f64();
    let mut qemu = microvm(probe, MEMORY_MIB);
    let drive = format!("id=root,if=none,format=qcow2,file={}", clone.display());
    let taken = first_line(qemu.args(["-drive", &drive, "-device", "virtio-blk-device,drive=root"]))?;
    fs::remove_file(&clone).context("remove the clone")?;
    Ok(cloned + taken)
}
