//! Random writes on well-filled disks.

use super::Options;
use super::ceph::{Ceph, OSD_SPARE_MIB};
use super::disk_idle;
use super::fio::{self, JobMetrics, Pattern, Target};
use super::report::{Goal, Pair, Row};
use super::servers::{cpu_of, written_by};
use crate::bench::Environment;
use crate::build;
use ::tests::{Binaries, Pool, pool_disks};
use anyhow::{Context, Result};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The client's figures, and the daemon's cost.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub job: JobMetrics,
    pub amplification: f64,
    pub cpu_us: f64,
}

pub(super) fn start(
    environment: &Environment,
    options: &Options,
    hosts: usize,
    released: Option<&Path>,
) -> Result<Pool> {
    let builder = environment.pool()?.hosts(hosts).data_root(&options.dir);
    match released {
        Some(dir) => builder.binaries(Binaries::in_dir(dir)?).start(),
        None => builder.start(),
    }
}

/// Exports a new volume with a replica on each host.
pub(super) fn export(pool: &Pool, mib: u64) -> Result<Target> {
    pool.create_volume("bench", &format!("{mib}MiB"), pool.hosts().len().try_into()?)?;
    Target::of_uri(&pool.serve_nbd("bench", "h1")?)
}

pub(super) fn overwrite(pool: &Pool, target: &Target, span: u64, bytes: u64) -> Result<Cost> {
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

/// Adds an ext4 file system of `mib` MiB to a host, and returns its free space in MiB. The pool unmounts it.
pub(super) fn add_disk(pool: &Pool, options: &Options, host: &str, mib: u64) -> Result<u64> {
    let point = pool.dir().join(format!("disk{}", fs::read_dir(pool.dir())?.count()));
    let image = tempfile::NamedTempFile::new_in(&options.dir)?;
    image.as_file().set_len(mib << 20)?;
    fs::create_dir(&point)?;
    build::run(Command::new("mkfs.ext4").args(["-q", "-m0", "-T", "largefile"]).arg(image.path()))?;
    build::run(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(&point))?;
    let space = nix::sys::statvfs::statvfs(&point)?;
    // Without this, the page cache would absorb the store's direct I/O.
    build::run(
        Command::new("sh").args(["-c", r#"losetup --direct-io=on "$(findmnt -no SOURCE "$0")""#]).arg(&point),
    )?;
    pool_disks::add(pool, host, &point)?;
    Ok((space.blocks_available() * space.fragment_size()) >> 20)
}

/// Fills a disk on each host, and overwrites the data. Returns the last pass with the longest write of all passes, the
/// volume and its size.
fn age(pool: &Pool, options: &Options) -> Result<(Cost, Target, u64)> {
    let mut mib = 0;
    for host in pool.hosts() {
        mib = add_disk(pool, options, host.name(), options.mib)? * options.fill / 100;
        pool.json(&["disk", "remove", host.name()])?;
    }
    let (target, bytes) = (export(pool, mib)?, mib << 20);
    fio::fill(&target, bytes)?;
    let passes: Vec<Cost> =
        (0..options.passes).map(|_| overwrite(pool, &target, bytes, bytes)).collect::<Result<_>>()?;
    let mut last = passes[passes.len() - 1];
    last.job.max_us = passes.iter().map(|pass| pass.job.max_us).fold(0.0, f64::max);
    Ok((last, target, bytes))
}

/// Returns the MiB by which the used space of the aged disk, as `df` shows it, changes in ten idle seconds.
fn idle_growth(pool: &Pool) -> Result<f64> {
    let disks = pool.items(&["disk", "list"])?;
    let path = disks
        .iter()
        .find_map(|disk| disk["name"].as_str()?.strip_prefix("h1:"))
        .context("the disk is missing")?;
    let free = || {
        nix::sys::statvfs::statvfs(path)
            .map(|space| ((space.blocks_free() * space.fragment_size()) >> 20) as f64)
    };
    let before = free()?;
    std::thread::sleep(Duration::from_secs(10));
    Ok(before - free()?)
}

/// Compares three replicas with Ceph, whose disks have the same data and history. They have extra space for its database,
/// which would otherwise fill a small disk and block all writes.
pub(super) fn beside_ceph(environment: &Environment, options: &Options, folder: &Path) -> Result<Vec<Row>> {
    println!("overwriting {} % of three disks of {} MiB", options.fill, options.mib);
    let pool = start(environment, options, 3, None)?;
    let (Cost { cpu_us, .. }, volume, bytes) = age(&pool, options)?;
    println!("the same with Ceph");
    let ceph = Ceph::start(&pool, &folder.join("aged-ceph"), bytes >> 20, options.mib + OSD_SPARE_MIB)?;
    fio::fill(&ceph.target(), bytes)?;
    for _ in 0..options.passes {
        println!("  {:.0}/s", fio::overwrite(&ceph.target(), bytes, bytes)?.iops);
    }
    let run =
        |target: &Target| fio::run(target, Pattern::RandomWrite, bytes, Duration::from_secs(options.seconds));
    let pair = |_| {
        // An idle store has collected garbage in advance, so use that space up first.
        fio::overwrite(&volume, bytes, bytes / 16)?;
        let ours = run(&volume)?;
        let reference = disk_idle::wait().and_then(|()| run(&ceph.target()))?;
        println!("  {:.0}/s; Ceph {:.0}/s", ours.iops, reference.iops);
        Ok(Pair { ours, reference, cpu_us })
    };
    let pairs: Vec<Pair> = (0..options.pairs).map(pair).collect::<Result<_>>()?;
    Ok(vec![
        Row::new("aged disks: random writes", "IOPS", "Ceph").of_pairs(
            &pairs,
            |job| job.iops,
            1.0,
            Goal::AtLeast(3.0),
        ),
        Row::new("aged disks: 99th percentile", "µs", "Ceph").of_pairs(
            &pairs,
            |job| job.p99_us,
            1.0,
            Goal::AtMost(1.0),
        ),
    ])
}

pub(super) fn steady_state(environment: &Environment, options: &Options) -> Result<Vec<Row>> {
    println!("overwriting {} % of a disk of {} MiB", options.fill, options.mib);
    let pool = start(environment, options, 1, None)?;
    let (ours, ..) = age(&pool, options)?;
    let mut rows =
        vec![Row::new("aged disk: longest write", "ms", "allowed").at_most(ours.job.max_us / 1e3, 1e3, 1.0)];
    rows.push(Row::new("aged disk: growth while idle", "MiB", "–").at_most(idle_growth(&pool)?, 1.0, 0.0));
    drop(pool);
    if options.fill <= 70 {
        rows.push(Row::new("aged disk: bytes written", "×", "the client's").at_most(
            ours.amplification,
            1.0,
            3.5,
        ));
    }
    if let Some(dir) = &options.released {
        println!("the same with the release");
        match age(&start(environment, options, 1, Some(dir))?, options) {
            Ok((theirs, ..)) => rows.push(Row::new("aged disk: random writes", "IOPS", "release").at_least(
                ours.job.iops,
                theirs.job.iops,
                1.0,
            )),
            Err(error) => println!("the release did not finish: {error:#}"),
        }
    }
    Ok(rows)
}
