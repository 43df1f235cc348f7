//! `cargo xtask bench migrate`: live-migrates the same guest under Debian's qemu and under poold in one run.
//!
//! The guest is the probe (a PVH ELF) with 1 GiB of memory of which 512 MiB hold [`content`]. It walks its working
//! set as fast as it can. poold migrates it between hosts of a real pool with three voters;
//! qemu is driven over QMP. The two alternate, each with a freshly booted
//! guest ([`paired_runs`]), optionally followed by the work that every migration must do ([`baseline`]). The remaining
//! cases have no qemu counterpart: a guest that dirties memory faster than the link carries it, post-copy, the return
//! migration of an idle guest, and the spread of the downtime.
//!
//! With both VMMs, the guest's progress is read from its memory ([`GuestMemory`](::tests::GuestMemory)).

mod baseline;
pub mod content;
mod downtimes;
mod paired_runs;
pub(super) mod testbed;
mod threads;

use super::Environment;
use super::guest::{ContentPlace, GuestSpec, Machine, MigrationMetrics, TARGET_MEMORY_BYTES, WalkProgress};
use super::qemu::{self, Mode};
use super::report::{Report, quantile};
use ::tests::build_probe;
use ::tests::leftovers::{Run, remove_run, runs_dir};
use anyhow::{Result, ensure};
use baseline::BaselineCost;
use clap::{Args, ValueEnum};
use content::Content;
use paired_runs::{Goals, PairedRun};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use testbed::{Testbed, number};

/// Memory size of the benchmark guest.
const MEMORY_MIB: u64 = 1024;

const MIB: f64 = (1 << 20) as f64;
const PAGE_BYTES: u64 = 4096;

/// Number of runs for measurements that need no statistical distribution.
const FEW_RUNS: usize = 2;

/// Bandwidth limit in the non-converging case, as a fraction of the guest's dirty rate.
const LINK_SHARE: f64 = 0.75;

/// Bandwidth limit of the post-copy benchmark. The guest touches its memory faster than this, so it faults on pages
/// long before the background transfer sends them.
const PUSH_LINK: &str = "48MiB";

/// Number of hosts in the pool for the comparison with qemu; all are voters.
const HOSTS: usize = 3;

/// The guest's workload, defined by the memory that it keeps rewriting. Duplicate pages are sent only once, so
/// measuring only those would hide the cost of other pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// 16 MiB of pages that differ in a word
    Small,
    /// 256 MiB of equal pages
    Equal,
    /// 256 MiB of pages that differ in a word
    Distinct,
    /// 256 MiB of random bytes
    Random,
}

impl Workload {
    fn name(self) -> &'static str {
        match self {
            Self::Small => "16 MiB",
            Self::Equal => "256 MiB, identical pages",
            Self::Distinct => "256 MiB, distinct pages",
            Self::Random => "256 MiB, random bytes",
        }
    }

    fn working_set(self) -> u64 {
        match self {
            Self::Small => 16 << 20,
            Self::Equal | Self::Distinct | Self::Random => 256 << 20,
        }
    }

    /// Returns how many bytes of guest memory the benchmark workload writes outside the content.
    fn written_bytes(self) -> usize {
        if self == Self::Random { 0 } else { self.working_set() as usize }
    }

    fn cmdline(self) -> &'static str {
        match self {
            Self::Small => "wss=16M light=1 disk=0",
            Self::Equal => "wss=256M alike=1 disk=0",
            Self::Distinct | Self::Random => "wss=256M light=1 disk=0",
        }
    }

    fn goals(self, machine: Machine, mode: Mode, content: Content) -> Goals {
        let (total, downtime) = match (machine, self, content) {
            (Machine::Builtin, Self::Small, _) => (1.4, 0.2),
            (Machine::Builtin, _, _) => (0.8, 0.3),
            (Machine::Q35(_), Self::Small, Content::Random) => (1.7, 1.2),
            (Machine::Q35(_), Self::Small, Content::Files) => (1.7, 2.0),
            (Machine::Q35(_), _, _) => (1.5, 2.5),
        };
        let total = match content {
            _ if mode.has_tls() => 0.25,
            Content::Files => 0.6,
            Content::Random => total,
        };
        let cpu = if mode.has_tls() {
            total
        } else if machine == Machine::Builtin {
            1.4
        } else {
            1.7
        };
        Goals { total, downtime, cpu, back: if self == Self::Small { 0.2 } else { 0.3 } }
    }
}

/// Options of the migration benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Number of alternating migrations of each guest by qemu and by poold; medians are shown
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    pairs: u32,
    /// Transport that qemu uses to send pages
    #[arg(long, value_enum, default_value_t = Mode::Tcp)]
    qemu: Mode,
    /// Runs only these workloads, and skips the cases without a qemu counterpart
    #[arg(long, value_enum)]
    only: Vec<Workload>,
    /// Content of half of the guest's memory
    #[arg(long, value_enum, default_value_t = Content::Random)]
    content: Content,
    /// Measures only the downtime of this many migrations; every second one returns to the previous host
    #[arg(long, group = "alone", conflicts_with_all = ["only", "rest"], value_parser = clap::value_parser!(u32).range(2..=10_000))]
    downtimes: Option<u32>,
    /// Measures only the CPU time of each thread, with one, two and four connections
    #[arg(long, group = "alone", conflicts_with_all = ["only", "rest"])]
    threads: bool,
    /// Uses the q35 machine
    #[arg(long, conflicts_with = "tcg")]
    q35: bool,
    /// Uses the q35 machine with an emulated CPU, which needs no KVM
    #[arg(long, requires = "alone")]
    tcg: bool,
    #[command(flatten)]
    series: downtimes::DowntimeOptions,
    /// Also measures a plain encrypted copy of the guest's memory over TCP
    #[arg(long)]
    baseline: bool,
    /// Runs only the cases without a qemu counterpart
    #[arg(long, conflicts_with = "only")]
    rest: bool,
    /// Fails if a goal is missed
    #[arg(long)]
    check: bool,
}

/// The files from which the benchmark guest boots. Dropping this removes them.
pub(super) struct GuestFiles {
    run: Run,
    kernel: PathBuf,
    content: PathBuf,
}

impl GuestFiles {
    /// Creates the files of a guest whose memory holds random bytes.
    pub(super) fn random() -> Result<Self> {
        Self::new(Content::Random)
    }

    fn new(content: Content) -> Result<Self> {
        let (kernel, run) = (build_probe()?, Run::new(&runs_dir())?);
        let files = Self { content: run.dir.join("content"), kernel, run };
        content.write(&files.content)?;
        Ok(files)
    }

    /// Returns the guest that rewrites 16 MiB.
    pub(super) fn small_guest(&self) -> GuestSpec<'_> {
        self.busy_guest(Workload::Small)
    }

    fn busy_guest(&self, busy: Workload) -> GuestSpec<'_> {
        let guest = self.guest(busy.cmdline(), busy.working_set());
        if busy == Workload::Random {
            guest
        } else {
            GuestSpec { content_place: ContentPlace::AboveWorkingSet, ..guest }
        }
    }

    /// Returns a guest whose working set has the content.
    fn guest(&self, cmdline: &'static str, working_set: u64) -> GuestSpec<'_> {
        GuestSpec {
            machine: Machine::Builtin,
            kernel: &self.kernel,
            content: &self.content,
            content_place: ContentPlace::WorkingSet,
            cmdline,
            memory_mib: MEMORY_MIB,
            working_set_pages: working_set / PAGE_BYTES,
        }
    }
}

impl Drop for GuestFiles {
    fn drop(&mut self) {
        remove_run(&self.run.dir);
    }
}

/// Inputs and report shared by all migration measurements.
struct Bench<'a> {
    environment: &'a Environment,
    machine: Machine,
    files: &'a GuestFiles,
    report: Report,
}

/// Runs the migration benchmark and prints a table for each workload and a summary of the goals.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    let machine = Machine::prepare(options.tcg)?;
    let machine = if options.q35 { Machine::Q35(::tests::Accelerator::Kvm) } else { machine };
    let files = GuestFiles::new(options.content)?;
    let mut bench = Bench { environment, machine, files: &files, report: Report::default() };
    if options.threads {
        threads::run(
            environment,
            &GuestSpec { machine, ..files.small_guest() },
            options.pairs,
            &mut bench.report,
        )?;
        return bench.report.end(options.check);
    }
    if let Some(count) = options.downtimes {
        let guest = GuestSpec { cmdline: "wss=16M light=1 disk=1", ..files.small_guest() };
        downtimes::run(
            environment,
            GuestSpec { machine, ..guest },
            count,
            &options.series,
            &mut bench.report,
        )?;
        return bench.report.end(options.check);
    }
    let guests: &[Workload] = match options.only.as_slice() {
        [] if options.rest => &[],
        [] => Workload::value_variants(),
        some => some,
    };
    if !guests.is_empty() {
        bench.compare_with_qemu(guests, options)?;
    }
    if options.only.is_empty() {
        bench.non_converging()?;
        bench.post_copy()?;
        bench.return_migration()?;
    }
    bench.report.end(options.check)
}

impl Bench<'_> {
    /// Compares each workload with qemu. The guest is rebooted for each run, because a host caches the memory of a VM
    /// that has migrated away.
    fn compare_with_qemu(&mut self, guests: &[Workload], options: &Options) -> Result<()> {
        let (mode, pairs) = (options.qemu, options.pairs);
        let guest_for = |busy| GuestSpec { machine: self.machine, ..self.files.busy_guest(busy) };
        let mut stage = Testbed::prepare(self.environment, &guest_for(guests[0]), HOSTS)?;
        let released = options.series.released_pool(self.environment)?;
        let mut released =
            released.map(|pool| Testbed::prepare_on(pool, &guest_for(guests[0]), HOSTS)).transpose()?;
        for &busy in guests {
            println!("── working set: {}", busy.name());
            let guest = guest_for(busy);
            let (mut turns, mut released_turns) = (Vec::new(), Vec::new());
            for turn in 1..=pairs {
                println!("run {turn} of {pairs}");
                // Alternate whether qemu's migration or ours runs first.
                let (theirs, (there, back)) = if turn % 2 == 0 {
                    let theirs = self.by_qemu(&stage, &guest, mode)?;
                    (theirs, self.by_ours(&mut stage, &guest)?)
                } else {
                    let ours = self.by_ours(&mut stage, &guest)?;
                    (self.by_qemu(&stage, &guest, mode)?, ours)
                };
                let least =
                    options.baseline.then(|| self.measure_baseline(&mut stage, &guest, busy)).transpose()?;
                turns.push(PairedRun { qemu: theirs, first: there, back, baseline: least });
                if let Some(stage) = &mut released {
                    let (first, back) = self.by_ours(stage, &guest)?;
                    released_turns.push(PairedRun { qemu: theirs, first, back, baseline: None });
                }
            }
            let goals = busy.goals(self.machine, mode, options.content);
            paired_runs::compare(&mut self.report, busy.name(), mode, &turns, goals);
            if released.is_some() {
                println!("the released programs:");
                paired_runs::compare(&mut Report::default(), busy.name(), mode, &released_turns, goals);
            }
        }
        Ok(())
    }

    fn by_qemu(&self, stage: &Testbed, guest: &GuestSpec<'_>, mode: Mode) -> Result<MigrationMetrics> {
        let figures = qemu::migrate(&stage.pool, guest, mode, self.environment.memory)?;
        let MigrationMetrics { total_ms, downtime_ms: blackout_ms, bytes, cpu_s, .. } = figures;
        println!(
            "{}: {total_ms:.0} ms, {:.0} MiB, {blackout_ms:.1} ms, CPU {cpu_s:.2} s",
            mode.name(),
            bytes / MIB
        );
        Ok(figures)
    }

    /// Measures a first migration to a host without cached pages of the guest, as in qemu's case, and the return
    /// migration.
    fn by_ours(
        &self,
        stage: &mut Testbed,
        guest: &GuestSpec<'_>,
    ) -> Result<(MigrationMetrics, MigrationMetrics)> {
        stage.boot(guest)?;
        let speed = WalkProgress::speed(stage.pid()?)?;
        self.environment.memory.prepare(TARGET_MEMORY_BYTES)?;
        let there = stage.measure(1, speed)?;
        let back = stage.measure(0, speed)?;
        stage.end()?;
        Ok((there, back))
    }

    /// Boots the guest, waits until the point where a migration would start, and measures the baseline cost of
    /// migrating it.
    fn measure_baseline(
        &self,
        stage: &mut Testbed,
        guest: &GuestSpec<'_>,
        busy: Workload,
    ) -> Result<BaselineCost> {
        let content = fs::read(&self.files.content)?;
        stage.boot(guest)?;
        WalkProgress::speed(stage.pid()?)?;
        let least = baseline::measure(&stage.pool, &content, busy.written_bytes(), self.environment.memory)?;
        stage.end()?;
        Ok(least)
    }

    /// Measures migrations of a guest that dirties incompressible memory faster than the link carries it.
    fn non_converging(&mut self) -> Result<()> {
        println!("── non-converging guest");
        let guest =
            GuestSpec { machine: self.machine, ..self.files.guest("wss=128M light=1 disk=0", 128 << 20) };
        let mut stage = Testbed::start(self.environment, &guest, 3)?;
        let link = WalkProgress::speed(stage.pid()?)? * PAGE_BYTES as f64 * LINK_SHARE;
        for policy in ["must-finish", "post-copy"] {
            let how = ["--policy", policy, "--bandwidth", &format!("{link:.0}")];
            let record = stage.migrate(stage.next_host(), &how)?;
            describe(policy, &record);
            let left = number(&record["per_round"][0], "dirty_pages_after")? as u64;
            ensure!(left * 10 > guest.working_set_pages * 9, "the dirty rate was too low: {record}");
            let share = number(&record, "total_ms")? / number(&record["per_round"][0], "ms")?;
            let what = format!("non-converging guest, {policy}: total time");
            self.report.figure(what, share, "× one full copy", 1.5);
        }
        stage.no_errors()
    }

    fn post_copy(&mut self) -> Result<()> {
        println!("── post-copy");
        // The guest rewrites this small working set within one pre-copy round, so the target lacks all of it at
        // switchover. The scattered access order defeats prefetching. With a larger working set, the resumed guest
        // would first touch pages that it has not written recently, which the target already has.
        let guest = GuestSpec {
            machine: self.machine,
            ..self.files.guest("wss=64M light=1 scatter=1 disk=0", 64 << 20)
        };
        let mut stage = Testbed::start(self.environment, &guest, FEW_RUNS + 1)?;
        let mut waits = Vec::new();
        for _ in 0..FEW_RUNS {
            let how = ["--policy", "post-copy", "--bandwidth", PUSH_LINK];
            let record = stage.migrate(stage.next_host(), &how)?;
            describe("post-copy", &record);
            ensure!(
                record["pages"]["faulted"].as_u64() > Some(0),
                "the guest had no post-copy page faults: {record}"
            );
            waits.push(number(&record, "fault_mean_ms")?);
        }
        self.report.figure(
            "post-copy page fault during background transfer, mean latency",
            quantile(waits, 0.5),
            "ms",
            0.5,
        );
        stage.no_errors()
    }

    fn return_migration(&mut self) -> Result<()> {
        println!("── return migration of an idle guest");
        let guest =
            GuestSpec { machine: self.machine, ..self.files.guest("wss=1M light=1 rate=1M disk=0", 1 << 20) };
        let mut stage = Testbed::start(self.environment, &guest, 2)?;
        let there = number(&stage.migrate(1, &[])?, "bytes_sent")?;
        let back = number(&stage.migrate(0, &[])?, "bytes_sent")?;
        self.report.figure(
            "return migration of an idle guest, bytes sent",
            back / there,
            "× first migration",
            0.1,
        );
        stage.no_errors()
    }
}

fn describe(what: &str, record: &Value) {
    println!(
        "{what}: {} ms, downtime {} ms, {} rounds, {} page faults (mean {} ms), first round {} ms",
        record["total_ms"],
        record["blackout_ms"],
        record["rounds"],
        record["pages"]["faulted"],
        record["fault_mean_ms"],
        record["per_round"][0]["ms"],
    );
}
