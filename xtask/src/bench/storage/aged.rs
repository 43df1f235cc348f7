//! Random writes to one replica, on a well-filled disk or over a large volume.

use super::Options;
use super::fio::{self, JobMetrics, Target};
use super::report::Row;
use super::servers::{cpu_of, written_by};
use crate::bench::Environment;
use crate::build;
use ::tests::{Binaries, Pool, pool_disks};
use anyhow::{Context, Result};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Number of times that the data is overwritten. The last time is the steady state.
const PASSES: usize = 3;

/// Bytes written over each span. They exceed the interval between checkpoints, which write the block map.
const WIDE_BYTES: u64 = 1200 << 20;

/// The client's figures, and the daemon's cost.
#[derive(Debug, Clone, Copy)]
struct Cost {
    job: JobMetrics,
    amplification: f64,
    cpu_us: f64,
}

fn start(environment: &Environment, options: &Options, released: Option<&Path>) -> Result<Pool> {
    let builder = environment.pool()?.hosts(1).data_root(&options.dir);
    match released {
        Some(dir) => builder.binaries(Binaries::in_dir(dir)?).start(),
        None => builder.start(),
    }
}

fn export(pool: &Pool, mib: u64) -> Result<Target> {
    pool.create_volume("bench", &format!("{mib}MiB"), 1)?;
    Target::of_uri(&pool.serve_nbd("bench", "h1")?)
}

fn overwrite(pool: &Pool, target: &Target, span: u64, bytes: u64) -> Result<Cost> {
    let daemon = pool.host(0).daemon().context("the daemon has ended")?.pid;
    let (cpu, written) = (cpu_of(daemon)?, written_by(daemon)?);
    let job = fio::overwrite(target, span, bytes)?;
    let amplification = (written_by(daemon)? - written) as f64 / (job.requests * 4096.0);
    let cpu_us = cpu_of(daemon)?.saturating_sub(cpu).as_secs_f64() * 1e6 / job.requests;
    let JobMetrics { iops, p99_us, max_us, .. } = job;
    println!(
        "  {iops:.0}/s, p99 {p99_us:.0} µs, longest {max_us:.0} µs, amplification {amplification:.2}, CPU {cpu_us:.1} µs"
    );
    Ok(Cost { job, amplification, cpu_us })
}

/// Replaces the host's disk with an ext4 file system of its own, and returns its size in MiB. The pool unmounts it.
fn use_own_disk(pool: &Pool, options: &Options) -> Result<u64> {
    let (image, point) = (tempfile::NamedTempFile::new_in(&options.dir)?, pool.dir().join("aged"));
    image.as_file().set_len(options.mib << 20)?;
    fs::create_dir(&point)?;
    build::run(Command::new("mkfs.ext4").args(["-q", "-m0", "-T", "largefile"]).arg(image.path()))?;
    build::run(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(&point))?;
    let space = nix::sys::statvfs::statvfs(&point)?;
    pool_disks::add(pool, "h1", &point)?;
    pool.json(&["disk", "remove", "h1"])?;
    Ok((space.blocks_available() * space.fragment_size()) >> 20)
}

/// Fills a disk and overwrites its data. Returns the last pass, with the longest write of all passes.
fn age(pool: &Pool, options: &Options) -> Result<Cost> {
    let mib = use_own_disk(pool, options)? * options.fill / 100;
    let (target, bytes) = (export(pool, mib)?, mib << 20);
    fio::fill(&target, bytes)?;
    let passes: Vec<Cost> =
        (0..PASSES).map(|_| overwrite(pool, &target, bytes, bytes)).collect::<Result<_>>()?;
    let mut last = passes[PASSES - 1];
    last.job.max_us = passes.iter().map(|pass| pass.job.max_us).fold(0.0, f64::max);
    Ok(last)
}

pub(super) fn steady_state(environment: &Environment, options: &Options) -> Result<Vec<Row>> {
    println!("overwriting {} % of a disk of {} MiB", options.fill, options.mib);
    let ours = age(&start(environment, options, None)?, options)?;
    let mut rows =
        vec![Row::new("aged disk: longest write", "ms", "allowed").at_most(ours.job.max_us / 1e3, 1e3, 1.0)];
    if options.fill <= 70 {
        rows.push(Row::new("aged disk: bytes written", "×", "the client's").at_most(
            ours.amplification,
            1.0,
            3.5,
        ));
    }
    if let Some(dir) = &options.released {
        println!("the same with the release");
        match age(&start(environment, options, Some(dir))?, options) {
            Ok(theirs) => rows.push(Row::new("aged disk: random writes", "IOPS", "release").at_least(
                ours.job.iops,
                theirs.job.iops,
                1.0,
            )),
            Err(error) => println!("the release did not finish: {error:#}"),
        }
    }
    Ok(rows)
}

pub(super) fn wide(environment: &Environment, options: &Options) -> Result<Vec<Row>> {
    let measure = |gib: u64, released: Option<&Path>| {
        println!("random writes over {gib} GiB{}", released.map_or("", |_| " with the release"));
        let pool = start(environment, options, released)?;
        overwrite(&pool, &export(&pool, gib << 10)?, gib << 30, WIDE_BYTES)
    };
    let (mut rows, mut narrow) = (Vec::new(), None);
    for (gib, name) in [
        (1, "random writes over 1 GiB"),
        (100, "random writes over 100 GiB"),
        (1024, "random writes over 1 TiB"),
    ] {
        let ours = measure(gib, None)?;
        rows.push(Row::new(name, "× bytes", "the client's").at_most(ours.amplification, 1.0, 1.3));
        rows.extend(
            narrow.map(|cpu_us| Row::new(name, "µs CPU", "over 1 GiB").at_most(ours.cpu_us, cpu_us, 1.5)),
        );
        narrow.get_or_insert(ours.cpu_us);
        if let Some(dir) = &options.released {
            rows.push(Row::new(name, "IOPS", "release").at_least(
                ours.job.iops,
                measure(gib, Some(dir))?.job.iops,
                1.0,
            ));
        }
    }
    Ok(rows)
}
