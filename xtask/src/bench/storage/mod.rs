//! `cargo xtask bench storage`: compares a volume with three replicas, set up as a user would, with the bare disk,
//! nbdkit and Ceph.
//!
//! All replicas are on one disk of one machine, so each write reaches that disk three times and all processes share the
//! CPUs. The compared systems alternate (A B, B A, …), so that both see the same background load.
//!
//! - [`product`]: a pool with an exported volume.      - [`ceph`]: a Ceph cluster.     - [`fio`]: fio jobs.
//! - [`servers`]: the standalone block store, for internals that a pool does not expose, and nbdkit.
//! - [`engine`]: the store without a network.    - [`report`]: the results table.    - [`disk_idle`]: the wait between
//!   runs.
//! - [`aged`]: well-filled disks.    - [`wide`]: large volumes.
//! - [`scenarios`]: rebuilds, placement, stalls, [`threads`] and [`cold`] data.

mod aged;
mod ceph;
mod cold;
mod disk_idle;
mod engine;
pub(super) mod fio;
mod product;
mod report;
mod scenarios;
pub(super) mod servers;
mod threads;
mod wide;

use super::memory::FreeMemory;
use super::report::quantile;
use crate::bench::Environment;
use crate::install::install;
use crate::{build, machine};
use anyhow::{Context, Result};
use ceph::Ceph;
use clap::Args;
use fio::{JobMetrics, Pattern, Target};
use product::Product;
use report::{Goal, Pair, Row, print};
use servers::{Cluster, Nbdkit};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Size of the log in the replica restart benchmark.
const RESTART_MIB: u64 = 4096;

/// Parameters of the resync benchmark: the volume size in MiB, and the host whose replica is taken offline.
const RESYNC_MIB: u64 = 1024;
const OFFLINE_HOST: u64 = 3;

/// Amount of data written to random blocks while the replica is offline.
const RESYNC_DIRTY_MIB: u64 = 64;

/// Number of bytes that a benchmark job leaves unused at the end of the volume, so that an unaligned job can shift its
/// I/O by one sector.
const BLOCK_BYTES: u64 = 4096;

/// Free memory that is prefaulted before each job, for buffers and the page cache.
const PREFAULT_BYTES: usize = 1 << 30;

/// Options of the storage benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Duration of each job in seconds
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Number of times that each job alternates with its reference; medians are shown
    #[arg(long, default_value_t = 7)]
    pairs: usize,
    /// Compares with another block store instead of the bare disk; it is installed from Debian's packages
    #[arg(long, value_enum)]
    beside: Option<ReferenceStore>,
    /// Size of the volume, and of the file that it is compared with
    #[arg(long, default_value_t = 4096)]
    mib: u64,
    /// Directory with a short path on the disk to measure; needs 5 times the volume's size, or 9 times with --beside
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Measures random reads, without a pool, with each replica's block map cache limited to this many pages (one maps
    /// 512 KiB)
    #[arg(long)]
    map_pages: Option<usize>,
    /// Share of a disk of --mib that the job `aged` fills with data, in percent
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u64).range(1..=94))]
    fill: u64,
    /// Number of times that the job `aged` overwrites the data
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    passes: u8,
    /// Gives the volumes of the job `wide` the block map of a full volume first; needs 20 GiB more
    #[arg(long)]
    full_map: bool,
    /// Directory with the programs of a release, as a reference for the jobs that use a pool
    #[arg(long)]
    released: Option<PathBuf>,
    /// Runs only these jobs
    #[arg(long, value_enum)]
    only: Vec<Job>,
}

/// A third-party block store to compare with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ReferenceStore {
    Ceph,
}

/// A storage benchmark, shown as a row of the results table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Job {
    /// Random overwrites of a well-filled disk, in the steady state
    Aged,
    /// Random writes over 100 GiB and 1 TiB, compared with 1 GiB
    Wide,
    /// CPU time for a write on a disk with 6.7 TB of cold data
    Cold,
    /// CPU time of a disk's operations with 1,000 volumes of 100 snapshots each
    Crowded,
    /// A rebuild across snapshots, restarts and a migration
    Interrupted,
    /// Usage of the disks that hold the VMs of one template
    Spread,
    /// A replica with frequent stalls of 150 ms
    Stalls,
    /// The busiest of four threads that receive the writes of 16 volumes
    Threads,
    /// Latency of a light writer beside a sequential one
    Fairness,
    RandomWrite,
    /// Writes that are not aligned to block boundaries
    Unaligned,
    RandomRead,
    WriteFlush,
    Sequential,
    Restart,
    /// Data sent to resync a replica that was offline
    Resync,
    /// Throughput of rebuilding a replica that missed all writes
    Rebuild,
    /// Bytes written to the disk for each byte that a guest writes
    Amplification,
    /// Memory use of the block map of a full 1 TiB volume
    Map,
    /// Reads of a clone with a chain of 127 parents, compared with a plain volume
    DeepReads,
    /// Only the unavoidable work of a sequential write; if this misses its goal, the machine is the bottleneck
    LeastWork,
}

impl Job {
    /// The jobs that run fio on an exported volume.
    const ON_A_VOLUME: [Self; 5] =
        [Self::RandomWrite, Self::Unaligned, Self::RandomRead, Self::WriteFlush, Self::Sequential];
}

/// The benchmark's temporary directory, removed on drop.
struct Folder(PathBuf);

impl Folder {
    fn new(parent: &Path) -> Result<Self> {
        let dir = parent.join(format!("pool-bench-{}", std::process::id()));
        for name in ["raw", "volume"] {
            fs::create_dir_all(dir.join(name)).with_context(|| format!("create {}", dir.display()))?;
        }
        Ok(Self(dir))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("failed to remove {}: {error}", self.0.display());
        }
    }
}

/// State shared by all jobs that run on an exported volume.
struct Bench<'a> {
    options: &'a Options,
    folder: &'a Path,
    product: Product,
    memory: FreeMemory,
}

/// Whether a benchmark job starts with the replicas' page cache dropped or left as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cache {
    AsItIs,
    Cold,
}

/// Runs the selected storage benchmarks and prints the results table.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    install(&[machine::NETWORK_TOOLS, "fio nbdkit"])?;
    if options.beside == Some(ReferenceStore::Ceph) {
        install(&["ceph-mon ceph-osd ceph-mgr rbd"])?;
    }
    let profile = environment.profile();
    let folder = Folder::new(&options.dir)?;
    let dir = folder.0.join("volume");
    let wants = |job: &Job| options.only.is_empty() || options.only.contains(job);
    let mut rows = Vec::new();
    if let Some(pages) = options.map_pages {
        let program = build::example(profile, "nbd_cluster")?;
        print(&[map_cache_misses(&program, &folder.0, options, pages)?]);
        return Ok(());
    }
    if wants(&Job::Aged) {
        rows.extend(match options.beside {
            Some(ReferenceStore::Ceph) => aged::beside_ceph(environment, options, &folder.0)?,
            None => aged::steady_state(environment, options)?,
        });
    }
    rows.extend(scenarios::run(environment, options, wants)?);
    if wants(&Job::Crowded) {
        rows.extend(engine::crowded(&build::example(profile, "crowded_store")?, &dir)?);
    }
    if wants(&Job::Wide) {
        rows.extend(wide::run(environment, options)?);
    }
    if Job::ON_A_VOLUME.iter().any(wants) || wants(&Job::Rebuild) {
        let start = |mib| Product::start(environment, &options.dir, mib);
        if Job::ON_A_VOLUME.iter().any(wants) {
            let bench = Bench {
                options,
                folder: &folder.0,
                product: start(options.mib)?,
                memory: environment.memory,
            };
            let jobs: Vec<Job> = Job::ON_A_VOLUME.into_iter().filter(wants).collect();
            let release =
                options.released.as_deref().map(|dir| aged::start(environment, options, 3, Some(dir)));
            rows.extend(bench.rows(&jobs, release.transpose()?)?);
        }
        if wants(&Job::Rebuild) {
            rows.push(rebuild(&start(RESYNC_MIB)?)?);
        }
    }
    if wants(&Job::Restart) || wants(&Job::Resync) {
        let program = build::example(profile, "nbd_cluster")?;
        if wants(&Job::Restart) {
            rows.push(restart(&program, &dir)?);
        }
        if wants(&Job::Resync) {
            rows.push(resync(&program, &dir)?);
        }
    }
    fio::remove_files(&dir)?;
    if wants(&Job::DeepReads) {
        rows.extend(engine::deep_reads(&build::example(profile, "deep_reads")?, &dir)?);
    }
    if wants(&Job::LeastWork) {
        rows.push(least_work(&build::example(profile, "least_work")?, &folder.0, options)?);
    }
    if wants(&Job::Amplification) || wants(&Job::Map) {
        let program = build::example(profile, "store_measure")?;
        if wants(&Job::Amplification) {
            rows.push(engine::amplification(&program, &dir)?);
        }
        if wants(&Job::Map) {
            rows.push(engine::map(&program, &dir)?);
        }
    }
    print(&rows);
    Ok(())
}

impl Bench<'_> {
    fn rows(&self, jobs: &[Job], release: Option<::tests::Pool>) -> Result<Vec<Row>> {
        println!("filling a volume of {} MiB", self.options.mib);
        // Fill the volume first: unwritten blocks would make both sides look faster than they are.
        fio::fill(self.product.target(), self.bytes())?;
        let mut rows = Vec::new();
        if let Some(pool) = release {
            let volume = aged::export(&pool, self.options.mib)?;
            fio::fill(&volume, self.bytes())?;
            for job in jobs {
                rows.extend(self.compare_with_store(*job, &volume, "release", [1.0; 4])?);
            }
            if self.options.beside.is_none() {
                return Ok(rows);
            }
        }
        if self.options.beside == Some(ReferenceStore::Ceph) {
            println!("starting Ceph and filling an image of {} MiB", self.options.mib);
            let ceph = Ceph::start(
                self.product.pool(),
                &self.folder.join("ceph"),
                self.options.mib,
                self.options.mib + ceph::OSD_SPARE_MIB,
            )?;
            fio::fill(&ceph.target(), self.bytes())?;
            for job in jobs {
                rows.extend(self.compare_with_store(*job, &ceph.target(), "Ceph", [6.9, 2.9, 0.4, 1.5])?);
            }
            return Ok(rows);
        }
        println!("filling a file of {} MiB", self.options.mib);
        fio::fill(&self.raw(1), self.bytes())?;
        for job in jobs {
            rows.extend(self.compare_with_disk(*job)?);
        }
        Ok(rows)
    }

    fn bytes(&self) -> u64 {
        self.options.mib << 20
    }

    fn raw(&self, writers: u32) -> Target {
        Target::Files { dir: self.folder.join("raw"), writers }
    }

    /// Runs the same I/O pattern alternately on the pool volume and on a reference target, and prints each run's
    /// result.
    fn measure_pairs(&self, pattern: Pattern, reference: (&Target, u64), cache: Cache) -> Result<Vec<Pair>> {
        self.measure_pairs_against(pattern, (reference.0, pattern, reference.1), cache)
    }

    /// Benchmarks the pool's volume and a reference target alternately. The reference may use a different I/O pattern.
    fn measure_pairs_against(
        &self,
        pattern: Pattern,
        reference: (&Target, Pattern, u64),
        cache: Cache,
    ) -> Result<Vec<Pair>> {
        let time = Duration::from_secs(self.options.seconds);
        let prepare = || disk_idle::wait().and_then(|()| self.memory.prepare(PREFAULT_BYTES));
        let theirs = || prepare().and_then(|()| fio::run(reference.0, reference.1, reference.2, time));
        let ours = || {
            prepare()?;
            if cache == Cache::Cold {
                self.product.drop_page_cache()?;
            }
            let (cpu, written) = (self.product.cpu()?, self.product.written_bytes()?);
            let figures = fio::run(self.product.target(), pattern, self.bytes() - BLOCK_BYTES, time)?;
            let cpu_us =
                self.product.cpu()?.saturating_sub(cpu).as_secs_f64() * 1e6 / figures.requests.max(1.0);
            let written = self.product.written_bytes()?.saturating_sub(written) as f64;
            if pattern.written_bytes() > 0 {
                // Print the write amplification. It is at least 3, because all three replicas are on the same disk.
                let times = written / (pattern.written_bytes() as f64 * figures.requests.max(1.0));
                println!("{pattern:?}: write amplification {times:.1}");
            }
            Ok::<_, anyhow::Error>((figures, cpu_us))
        };
        let mut pairs = Vec::new();
        for turn in 0..self.options.pairs {
            let ((ours, cpu_us), reference) = if turn % 2 == 0 {
                let ours = ours()?;
                (ours, theirs()?)
            } else {
                let theirs = theirs()?;
                (ours()?, theirs)
            };
            let shown = |figures: &JobMetrics| {
                format!(
                    "{:.0}/s, {:.0} MB/s, p99 {:.0} µs",
                    figures.iops,
                    figures.bytes_per_s / 1e6,
                    figures.p99_us
                )
            };
            println!("{pattern:?} {}: {}; reference {}", turn + 1, shown(&ours), shown(&reference));
            pairs.push(Pair { ours, reference, cpu_us });
        }
        Ok(pairs)
    }

    /// Benchmarks a job on the volume and on the bare disk; since three replicas share that disk, writes are compared
    /// with a third of its speed. Returns `None` for jobs that use no exported volume.
    fn compare_with_disk(&self, job: Job) -> Result<Option<Row>> {
        let row = match job {
            Job::RandomWrite => {
                let pairs =
                    self.measure_pairs(Pattern::RandomWrite, (&self.raw(1), self.bytes()), Cache::AsItIs)?;
                let row = Row::new("4 KiB random write, depth 32", "IOPS", "raw ÷ 3");
                row.of_pairs(&pairs, |one| one.iops, 1.0 / 3.0, Goal::AtLeast(0.5))
            }
            Job::Unaligned => {
                let aligned = (self.product.target(), Pattern::RandomWrite, self.bytes());
                let pairs = self.measure_pairs_against(Pattern::Unaligned, aligned, Cache::AsItIs)?;
                let row = Row::new("4 KiB random write, unaligned, depth 32", "IOPS", "aligned");
                row.of_pairs(&pairs, |one| one.iops, 1.0, Goal::AtLeast(0.25))
            }
            Job::RandomRead => {
                // Keep caches out of the comparison. The raw disk baseline uses direct I/O, so the replicas' data must
                // not be in the page cache either. A lower-level cache may hold data that was read earlier, so both
                // measurements use unread files.
                let unread = self.folder.join("unread");
                self.product.link_unread_files(&unread)?;
                let target = Target::ExistingFiles { dir: unread.clone() };
                let pairs = self.measure_pairs(Pattern::RandomRead, (&target, self.bytes()), Cache::Cold)?;
                fs::remove_dir_all(&unread)?;
                let row = Row::new("4 KiB random read, depth 32, cold", "IOPS", "raw");
                row.of_pairs(&pairs, |one| one.iops, 1.0, Goal::AtLeast(0.5))
            }
            Job::WriteFlush => {
                let nbdkit = Nbdkit::start(self.folder, &self.folder.join("raw/job.0.0"))?;
                let target = Target::Nbd { socket: nbdkit.socket().to_owned(), export: String::new() };
                let pairs =
                    self.measure_pairs(Pattern::WriteFlush, (&target, self.bytes()), Cache::AsItIs)?;
                let row = Row::new("4 KiB write and flush, depth 1", "µs", "nbdkit file");
                row.of_pairs(&pairs, mean_us, 1.0, Goal::AtMost(2.5))
            }
            Job::Sequential => {
                let (target, bytes) = (self.raw(3), self.bytes() / 3);
                fio::fill(&target, bytes)?;
                let pairs = self.measure_pairs(Pattern::Sequential, (&target, bytes), Cache::AsItIs)?;
                let row = Row::new("1 MiB sequential write, depth 8", "MB/s", "three raw writers ÷ 3");
                row.of_pairs(&pairs, |one| one.bytes_per_s / 1e6, 1.0 / 3.0, Goal::AtLeast(0.45))
            }
            _ => return Ok(None),
        };
        Ok(Some(row))
    }

    /// Runs a benchmark job on the pool's volume and on another store with the same replica count, and compares the
    /// results. Both may serve reads from memory.
    fn compare_with_store(
        &self,
        job: Job,
        image: &Target,
        name: &'static str,
        goals: [f64; 4],
    ) -> Result<Option<Row>> {
        let [write, read, flush, sequential] = goals;
        let in_turns = |pattern| self.measure_pairs(pattern, (image, self.bytes()), Cache::AsItIs);
        let row = |job, unit| Row::new(job, unit, name);
        let row = match job {
            Job::RandomWrite => {
                let pairs = in_turns(Pattern::RandomWrite)?;
                let row = row("4 KiB random write, depth 32", "IOPS");
                row.of_pairs(&pairs, |one| one.iops, 1.0, Goal::AtLeast(write))
            }
            Job::RandomRead => {
                let pairs = in_turns(Pattern::RandomRead)?;
                let row = row("4 KiB random read, depth 32", "IOPS");
                row.of_pairs(&pairs, |one| one.iops, 1.0, Goal::AtLeast(read))
            }
            Job::WriteFlush => {
                let pairs = in_turns(Pattern::WriteFlush)?;
                row("4 KiB write and flush, depth 1", "µs").of_pairs(
                    &pairs,
                    mean_us,
                    1.0,
                    Goal::AtMost(flush),
                )
            }
            Job::Sequential => {
                let pairs = in_turns(Pattern::Sequential)?;
                let row = row("1 MiB sequential write, depth 8", "MB/s");
                row.of_pairs(&pairs, |one| one.bytes_per_s / 1e6, 1.0, Goal::AtLeast(sequential))
            }
            _ => return Ok(None),
        };
        Ok(Some(row))
    }
}

/// Returns the mean request latency in microseconds of a job with queue depth 1.
fn mean_us(figures: &JobMetrics) -> f64 {
    1e6 / figures.iops
}

/// Compares random reads with the bare disk while the volume's block map exceeds the replicas' map cache.
fn map_cache_misses(program: &Path, folder: &Path, options: &Options, pages: usize) -> Result<Row> {
    let (dir, bytes) = (folder.join("volume"), options.mib << 20);
    let raw = Target::Files { dir: folder.join("raw"), writers: 1 };
    let cluster = Cluster::start(program, &dir, options.mib, Some(pages))?;
    let volume = cluster.volume();
    println!("filling a volume and a file of {} MiB", options.mib);
    fio::fill(&volume, bytes)?;
    fio::fill(&raw, bytes)?;
    let time = Duration::from_secs(options.seconds);
    let mut pairs = Vec::new();
    for turn in 1..=options.pairs {
        for store in ["1", "2", "3"] {
            servers::drop_page_cache(&dir.join(store).join("segments"))?;
        }
        let before = cluster.cpu()?;
        let ours = fio::run(&volume, Pattern::RandomRead, bytes, time)?;
        let cpu_us = cluster.cpu()?.saturating_sub(before).as_secs_f64() * 1e6 / ours.requests.max(1.0);
        let reference = fio::run(&raw, Pattern::RandomRead, bytes, time)?;
        println!("{turn}: {:.0}/s, p99 {:.0} µs; reference {:.0}/s", ours.iops, ours.p99_us, reference.iops);
        pairs.push(Pair { ours, reference, cpu_us });
    }
    cluster.stop()?;
    let row = Row::new("4 KiB random read, depth 32, block map not cached", "IOPS", "raw");
    Ok(row.of_pairs(&pairs, |one| one.iops, 1.0, Goal::AtLeast(0.4)))
}

/// Benchmarks only the unavoidable work of a sequential volume write, and compares its throughput with that of three
/// plain file writers.
fn least_work(program: &Path, folder: &Path, options: &Options) -> Result<Row> {
    let (raw, bytes) = (Target::Files { dir: folder.join("raw"), writers: 3 }, (options.mib << 20) / 3);
    fio::fill(&raw, bytes)?;
    let (mut least, mut disk) = (Vec::new(), Vec::new());
    for turn in 1..=options.pairs {
        let work = engine::least_work(program, &folder.join("volume"), options.seconds)?;
        let figures = fio::run(&raw, Pattern::Sequential, bytes, Duration::from_secs(options.seconds))?;
        let share = figures.bytes_per_s / 3e6;
        println!("LeastWork {turn}: {work:.0} MB/s; reference {share:.0} MB/s for each writer");
        least.push(work);
        disk.push(share);
    }
    let row = Row::new("1 MiB sequential write, baseline only", "MB/s", "three raw writers ÷ 3");
    Ok(row.at_least(quantile(least, 0.5), quantile(disk, 0.5), 0.8))
}

/// Measures how much data a resync sends to a replica that was offline while some blocks were written.
fn resync(program: &Path, dir: &Path) -> Result<Row> {
    fio::remove_files(dir)?;
    let mut cluster = Cluster::start(program, dir, RESYNC_MIB, None)?;
    let target = cluster.volume();
    fio::fill(&target, RESYNC_MIB << 20)?;
    cluster.send_command("kill", OFFLINE_HOST)?;
    fio::write_once(&target, RESYNC_MIB << 20, RESYNC_DIRTY_MIB << 20)?;
    let before = cluster.send_command("sent", OFFLINE_HOST)?;
    let shipped = cluster.send_command("start", OFFLINE_HOST)?.saturating_sub(before);
    cluster.stop()?;
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let row = Row::new("resync of an offline replica", "MiB", "dirtied");
    Ok(row.at_most(mib(shipped), RESYNC_DIRTY_MIB as f64, 1.2))
}

/// Measures the rebuild of a replica that was offline while the whole volume was written. It should be about as fast as
/// the original writes.
fn rebuild(product: &Product) -> Result<Row> {
    let bytes = RESYNC_MIB << 20;
    let (written, took) = product.without_a_replica(|target| fio::fill(target, bytes))?;
    let rebuilt = bytes as f64 / took.as_secs_f64();
    let row = Row::new("rebuild of a replica", "MB/s", "written while offline");
    Ok(row.at_least(rebuilt / 1e6, written.bytes_per_s / 1e6, 0.8))
}

/// Measures the restart time of a replica that was killed with a long log.
fn restart(program: &Path, dir: &Path) -> Result<Row> {
    fio::remove_files(dir)?;
    let cluster = Cluster::start(program, dir, RESTART_MIB, None)?;
    let target = cluster.volume();
    fio::fill(&target, RESTART_MIB << 20)?;
    cluster.kill()?;
    let took = servers::restart_time(program, dir, RESTART_MIB)?;
    Ok(Row::new("restart with a 4 GiB log tail", "s", "–").at_most(took.as_secs_f64(), 1.0, 1.0))
}
