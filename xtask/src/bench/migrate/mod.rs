//! `cargo xtask bench migrate`: the same guest under Debian's qemu and under this project, in one run.
//!
//! The guest is the probe, a PVH ELF, with an initrd of random bytes, in 1 GiB of memory, walking a working set as fast as it
//! can. Ours moves between hosts of a real pool with three voters, so its downtime has the Raft commit and its messages in it;
//! qemu is asked by QMP and has neither. Both take turns, each with a guest that has just booted ([`turns`]), and with the work that no move can leave out ([`least`]). After that comes what qemu
//! is not compared in: a guest that outruns its link, pages on demand, and the way back of an idle guest.
//!
//! What the guest gets done is read in its memory ([`GuestMemory`](::tests::GuestMemory)), under both alike.

mod least;
mod stage;
mod turns;

use super::guest::{Figures, GuestSpec, TAKEN_BYTES, Walked};
use super::memory::FreeMemory;
use super::qemu::{self, Mode};
use super::report::{Report, quantile};
use crate::build::{self, Profile};
use crate::machine;
use ::tests::build_probe;
use ::tests::leftovers::{RUNS_DIR, Run, remove_run};
use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use least::Least;
use serde_json::Value;
use stage::{Stage, number};
use std::fs;
use std::io::{self, Read};
use std::path::Path;
use turns::{Goals, Turn};

/// Memory of the guest.
const MEMORY_MIB: u64 = 1024;

/// Random bytes in it, which nothing compresses.
const INITRD_BYTES: u64 = 512 << 20;

const MIB: f64 = (1 << 20) as f64;
const PAGE_BYTES: u64 = 4096;

/// Runs of what needs no distribution.
const FEW_RUNS: usize = 2;

/// The link of the guest that outruns it, as a share of what the guest writes.
const LINK_SHARE: f64 = 0.75;

/// The link while pages come on demand: slower than the guest walks, so that it needs pages long before the background has sent them.
const PUSH_LINK: &str = "48MiB";

/// Hosts among which the guest moves there and back: as many as vote.
const HOSTS: usize = 3;

/// A guest, by what it rewrites all the time. Equal pages are sent once, so they alone would hide what all others cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Busy {
    /// 16 MiB of pages that differ in a word
    Small,
    /// 256 MiB of equal pages
    Equal,
    /// 256 MiB of pages that differ in a word
    Distinct,
    /// 256 MiB of random bytes
    Random,
}

impl Busy {
    fn name(self) -> &'static str {
        match self {
            Self::Small => "16 MiB",
            Self::Equal => "256 MiB, equal pages",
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

    /// Its memory besides the initrd.
    fn written_bytes(self) -> usize {
        if self == Self::Random { 0 } else { self.working_set() as usize }
    }

    fn cmdline(self) -> &'static str {
        match self {
            Self::Small => "wss=16M light=1 disk=0",
            Self::Equal => "wss=256M alike=1 disk=0",
            Self::Distinct => "wss=256M light=1 disk=0",
            Self::Random => "wss=256M light=1 initrd=1 disk=0",
        }
    }

    fn goals(self) -> Goals {
        match self {
            Self::Small => Goals { total: 0.45, downtime: 0.15, cpu: 0.7, back: 0.2 },
            Self::Equal | Self::Distinct | Self::Random => {
                Goals { total: 0.6, downtime: 0.5, cpu: 0.7, back: 0.3 }
            }
        }
    }
}

/// How to measure.
#[derive(Debug, Args)]
pub struct Options {
    /// How often each guest is moved by qemu and by this project, in turns; medians are shown
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    pairs: u32,
    /// How qemu sends pages
    #[arg(long, value_enum, default_value_t = Mode::Tcp)]
    qemu: Mode,
    /// Only guests that rewrite this, and not the rest
    #[arg(long, value_enum)]
    only: Vec<Busy>,
    /// A machine that is virtual itself may have lent its free memory: at-hand compares what a machine with memory of its own does
    #[arg(long, value_enum, default_value_t = FreeMemory::AsItIs)]
    memory: FreeMemory,
    /// Only the rest: guests that qemu is not compared in
    #[arg(long, conflicts_with = "only")]
    rest: bool,
    /// Fails when a figure is not reached
    #[arg(long)]
    check: bool,
    /// The unoptimised programs: quick to build, wrong as a figure
    #[arg(long)]
    dev: bool,
}

/// Files of the bench, removed when dropped, and with them whatever was started on them.
struct Folder(Run);

impl Drop for Folder {
    fn drop(&mut self) {
        remove_run(&self.0.dir);
    }
}

/// What everything is measured with.
struct Bench<'a> {
    binaries: &'a Path,
    kernel: &'a Path,
    initrd: &'a Path,
    folder: &'a Path,
    memory: FreeMemory,
    report: Report,
}

/// Measures, prints a table for each guest and one of what must be reached.
pub fn run(options: &Options) -> Result<()> {
    machine::prepare_bench()?;
    let binaries = build::programs(if options.dev { Profile::Dev } else { Profile::Release })?;
    let kernel = build_probe()?;
    let folder = Folder(Run::new(Path::new(RUNS_DIR))?);
    let initrd = folder.0.dir.join("random");
    let mut random = fs::File::open("/dev/urandom")?.take(INITRD_BYTES);
    io::copy(&mut random, &mut fs::File::create(&initrd)?)?;
    let mut bench = Bench {
        binaries: &binaries,
        kernel: &kernel,
        initrd: &initrd,
        folder: &folder.0.dir,
        memory: options.memory,
        report: Report::default(),
    };
    let guests: &[Busy] = match options.only.as_slice() {
        [] if options.rest => &[],
        [] => Busy::value_variants(),
        some => some,
    };
    if !guests.is_empty() {
        bench.beside_qemu(guests, options.qemu, options.pairs)?;
    }
    if options.only.is_empty() {
        bench.outrun()?;
        bench.on_demand()?;
        bench.there_and_back()?;
    }
    bench.report.end(options.check)
}

impl<'a> Bench<'a> {
    fn guest<'b>(&self, cmdline: &'b str, working_set: u64) -> GuestSpec<'b>
    where
        'a: 'b,
    {
        let (kernel, initrd) = (self.kernel, self.initrd);
        GuestSpec {
            kernel,
            initrd,
            cmdline,
            memory_mib: MEMORY_MIB,
            working_set_pages: working_set / PAGE_BYTES,
        }
    }

    fn busy_guest(&self, busy: Busy) -> GuestSpec<'a> {
        self.guest(busy.cmdline(), busy.working_set())
    }

    /// Each guest boots anew for each move: hosts keep the memory of a VM that has left them.
    fn beside_qemu(&mut self, guests: &[Busy], mode: Mode, pairs: u32) -> Result<()> {
        let mut stage = Stage::prepare(self.binaries, &self.busy_guest(guests[0]), HOSTS)?;
        let random = fs::read(self.initrd)?;
        for &busy in guests {
            println!("── a guest that rewrites {}", busy.name());
            let guest = self.busy_guest(busy);
            let mut turns = Vec::new();
            for turn in 1..=pairs {
                println!("turn {turn} of {pairs}");
                // The other one begins in every second turn.
                let (theirs, (there, back)) = if turn % 2 == 0 {
                    let theirs = self.by_qemu(&guest, mode)?;
                    (theirs, self.by_ours(&mut stage, &guest)?)
                } else {
                    let ours = self.by_ours(&mut stage, &guest)?;
                    (self.by_qemu(&guest, mode)?, ours)
                };
                let least = self.by_least(&mut stage, busy, &random)?;
                turns.push(Turn { theirs, there, back, least });
            }
            turns::compare(&mut self.report, busy.name(), mode, &turns, busy.goals());
        }
        Ok(())
    }

    fn by_qemu(&self, guest: &GuestSpec<'_>, mode: Mode) -> Result<Figures> {
        let figures = qemu::migrate(self.folder, guest, mode, self.memory)?;
        let Figures { total_ms, blackout_ms, bytes, cpu_s, .. } = figures;
        println!(
            "{}: {total_ms:.0} ms, {:.0} MiB, {blackout_ms:.1} ms, CPU {cpu_s:.2} s",
            mode.name(),
            bytes / MIB
        );
        Ok(figures)
    }

    /// To a host that has nothing of the guest, as qemu's does, and back.
    fn by_ours(&self, stage: &mut Stage, guest: &GuestSpec<'_>) -> Result<(Figures, Figures)> {
        stage.boot(guest)?;
        let speed = Walked::speed(stage.pid()?)?;
        self.memory.prepare(TAKEN_BYTES)?;
        let there = stage.measure(1, speed)?;
        let back = stage.measure(0, speed)?;
        stage.end()?;
        Ok((there, back))
    }

    /// What no move of this guest can leave out, at the moment at which its move would begin.
    fn by_least(&self, stage: &mut Stage, busy: Busy, random: &[u8]) -> Result<Least> {
        stage.boot(&self.busy_guest(busy))?;
        Walked::speed(stage.pid()?)?;
        let least = least::measure(random, busy.written_bytes(), self.memory)?;
        stage.end()?;
        Ok(least)
    }

    /// A link that carries less than the guest writes; nothing of it compresses.
    fn outrun(&mut self) -> Result<()> {
        println!("── a guest that outruns its link");
        let guest = self.guest("wss=128M light=1 initrd=1 disk=0", 128 << 20);
        let mut stage = Stage::start(self.binaries, &guest, 3)?;
        let link = Walked::speed(stage.pid()?)? * PAGE_BYTES as f64 * LINK_SHARE;
        for policy in ["must-finish", "post-copy"] {
            let how = ["--policy", policy, "--bandwidth", &format!("{link:.0}")];
            let record = stage.migrate(stage.next_host(), &how)?;
            describe(policy, &record);
            let left = number(&record["per_round"][0], "dirty_pages_after")? as u64;
            ensure!(left * 10 > guest.working_set_pages * 9, "the guest did not outrun its link: {record}");
            let share = number(&record, "total_ms")? / number(&record["per_round"][0], "ms")?;
            let what = format!("a guest that writes more than its link carries, {policy}: total");
            self.report.figure(what, share, "× one full copy", 1.5);
        }
        stage.no_errors()
    }

    fn on_demand(&mut self) -> Result<()> {
        println!("── pages on demand");
        // A pass over it is shorter than a round: all of it is missing when the guest goes over, and in a scattered order no hint
        // tells which page comes next. Of a larger set the guest would first visit what it has not touched lately, which is there.
        let guest = self.guest("wss=64M light=1 scatter=1 initrd=1 disk=0", 64 << 20);
        let mut stage = Stage::start(self.binaries, &guest, FEW_RUNS + 1)?;
        let mut waits = Vec::new();
        for _ in 0..FEW_RUNS {
            let how = ["--policy", "post-copy", "--bandwidth", PUSH_LINK];
            let record = stage.migrate(stage.next_host(), &how)?;
            describe("on demand", &record);
            ensure!(record["pages"]["faulted"].as_u64() > Some(0), "the guest waited for nothing: {record}");
            waits.push(number(&record, "fault_mean_ms")?);
        }
        self.report.figure(
            "pages on demand while others are pushed, mean wait",
            quantile(waits, 0.5),
            "ms",
            0.5,
        );
        stage.no_errors()
    }

    fn there_and_back(&mut self) -> Result<()> {
        println!("── the way back of an idle guest");
        let guest = self.guest("wss=1M rate=1M disk=0", 1 << 20);
        let mut stage = Stage::start(self.binaries, &guest, 2)?;
        let there = number(&stage.migrate(1, &[])?, "bytes_sent")?;
        let back = number(&stage.migrate(0, &[])?, "bytes_sent")?;
        self.report.figure("the way back of an idle guest, sent", back / there, "× the way there", 0.1);
        stage.no_errors()
    }
}

fn describe(what: &str, record: &Value) {
    println!(
        "{what}: {} ms, downtime {} ms, {} rounds, {} faults of {} ms in the mean, first round {} ms",
        record["total_ms"],
        record["blackout_ms"],
        record["rounds"],
        record["pages"]["faulted"],
        record["fault_mean_ms"],
        record["per_round"][0]["ms"],
    );
}
