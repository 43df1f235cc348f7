//! Runs one campaign: starts a pool, applies load and faults, runs the final checks and writes the report.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use proto::process::MEMORY_DIFFERS;
use tests::disks::has_volatile_disks;
use tests::pool::Timing;
use tests::vms::vm_number;
use tests::wait::wait_for;
use tests::{Accelerator, DiskKind, Injection, Network, Pool, VmSpec};

use crate::collector::Collector;
use crate::fault::{Fault, Victim};
use crate::finale;
use crate::html_report;
use crate::model::{Model, OtherLoad};
use crate::moments;
use crate::nemesis::{self, ActiveFault};
use crate::observation::{Part, Recorder, Seen};
use crate::pace;
use crate::people::People;
use crate::plan::{FaultMix, Scale, Step};
use crate::report::Report;
use crate::soak;
use crate::stamps::{self, Stamps};
use crate::waits;
use crate::workload::{EMULATED_WAIT, MIGRATE_EVERY, Workload};

/// Number of API clients that race to create and delete the same objects.
const CLIENTS: u64 = 2;
/// Timeout for a VM's first boot, which includes copying the image and verifying the disk, with three processes on two
/// cores.
const BOOT_DEADLINE: Duration = Duration::from_secs(60);
/// Before a fault that needs a settled pool, each VM's heartbeat must resume within this multiple of the host-down
/// timeout.
const SETTLE_LOST_FACTOR: u32 = 6;
/// Interval at which the daemons are checked for crashes while waiting.
const WATCH_DAEMONS_EVERY: Duration = Duration::from_millis(200);

/// With unprotected guests, every so many steps are followed by a power failure during a migration or a resync.
const STEPS_PER_POWER_CUT: u64 = 3;

/// Interval at which the operator of unprotected guests looks for remedies.
const REMEDY_EVERY: Duration = Duration::from_secs(1);

/// Pause between two steps of the model-checked workload, which leaves CPU time for guests and migrations.
const MODEL_STEP_EVERY: Duration = Duration::from_millis(700);

/// Disk size of each host: small enough to fill up, yet ample for images, logs and all replicas.
const HOST_DISK_BYTES: u64 = 2 << 30;

/// Workload of the probe guests: a small working set, so that migrations converge, and steady disk writes. They
/// busy-wait, because CPU time is how a running VM instance is detected.
pub const GUEST_CMDLINE: &str = "wss=8M rate=20M disk=1 busy=1";
/// Memory size of each guest in a chaos campaign.
const GUEST_MEMORY: &str = "64MiB";
/// Size of each guest's volume.
const GUEST_DISK: &str = "16MiB";

/// The parameters of a campaign.
#[derive(Debug, Clone)]
pub struct Config {
    /// Seed for the faults and the load.
    pub seed: u64,
    /// Duration of the fault injection.
    pub duration: Duration,
    /// The source of the faults: machine failures, operator mistakes or both.
    pub course: FaultMix,
    /// Number of hosts in the pool.
    pub hosts: usize,
    /// Number of spare machines that may join later.
    pub spares: usize,
    /// Number of VMs under load.
    pub vms: usize,
    /// Number of these VMs that run on the q35 machine, with a TPM and an emulated CPU.
    pub q35_vms: usize,
    /// Whether each host has the router of a private network.
    pub routers: bool,
    /// High-availability policy of the VMs: `restart` or `none`.
    pub ha: String,
    /// Timing profile of the pool.
    pub timing: Timing,
    /// Output directory for timeline, logs and report.
    pub dir: PathBuf,
}

impl Config {
    /// Returns the timeout after which the pool declares a host down.
    #[must_use]
    pub fn lost(&self) -> Duration {
        match self.timing {
            Timing::Fast => Duration::from_secs(3),
            Timing::Default => Duration::from_secs(15),
        }
    }
}

/// Returns how many of `vms` run on q35: those that were `requested`, or all on a machine without KVM.
#[must_use]
pub fn q35_vms(requested: usize, vms: usize) -> usize {
    if tests::kvm_is_missing().is_none() { requested.min(vms) } else { vms }
}

/// Selects disks that can simulate a power cut, if this machine supports them.
fn disk_kind() -> DiskKind {
    if has_volatile_disks() { DiskKind::Volatile } else { DiskKind::Memory }
}

/// A log is flooded if it exceeds this many lines per second in at least `FLOOD_SECONDS` seconds. Shorter bursts are
/// normal: a starting daemon logs its Raft log once.
const LINES_A_SECOND_MAX: usize = 150;
const FLOOD_SECONDS: usize = 8;

/// The log message that marks each start of a daemon.
const SERVING: &str = "serving host=";

/// Runs a campaign and checks the result.
///
/// # Errors
/// Fails if the pool can't be set up; the run then proves nothing.
pub fn run(config: &Config) -> Result<Report> {
    let vms: Vec<String> = (1..=config.vms).map(|number| format!("probe{number}")).collect();
    run_watched(config, |pool, recorder| {
        let has_people = matches!(config.course, FaultMix::Mixed | FaultMix::People { .. });
        let people = has_people.then(|| People::new(pool, recorder, &vms)).transpose()?;
        match config.course {
            FaultMix::Redundant => crate::redundant::prepare(pool)?,
            FaultMix::Soak => soak::prepare(pool, config.duration)?,
            _ => {}
        }
        start_vms(config, pool, recorder, &vms)?;
        let mut model = Model::new(pool, recorder, OtherLoad::Campaign, config.seed);
        let mut faults = || {
            recorder.add(Seen::Part { part: Part::Faults });
            disturb(config, pool, recorder, &vms, people.as_ref(), &mut model);
        };
        if config.course == FaultMix::Soak {
            crate::routers::watch(pool, recorder, || soak::run(pool, recorder, config.seed, faults))??;
        } else if config.routers {
            crate::routers::watch(pool, recorder, faults)?;
        } else {
            faults();
        }
        if config.course == FaultMix::Unprotected {
            // The guests without HA that the last fault has ended need their operator, too.
            let stop = AtomicBool::new(false);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    pace::every(REMEDY_EVERY, &stop, || waits::restart_failed(pool, recorder, &vms))
                });
                finale::wait_healed(pool, recorder, &vms);
                stop.store(true, Ordering::Relaxed);
            });
        }
        finale::run_beside(pool, recorder, &vms, || model.finish())
    })
}

/// Starts a pool, observes it while `drive` runs, and checks the observations.
///
/// # Errors
/// Fails if the pool can't be set up or `drive` fails; the run then proves nothing.
pub fn run_watched(config: &Config, drive: impl FnOnce(&Pool, &Recorder) -> Result<()>) -> Result<Report> {
    let builder = if config.q35_vms > 0 { Pool::builder().qemu(Accelerator::Tcg) } else { Pool::builder() };
    let builder = if config.q35_vms == config.vms && config.vms > 0 { builder.emulated() } else { builder };
    let builder = if config.course == FaultMix::Soak { builder.containers() } else { builder };
    run_watched_on(builder.network(Network::Namespaces), config, drive)
}

pub(crate) fn run_watched_on(
    builder: tests::pool::PoolBuilder,
    config: &Config,
    drive: impl FnOnce(&Pool, &Recorder) -> Result<()>,
) -> Result<Report> {
    let logs = prepare_folder(&config.dir)?;
    let recorder = Recorder::new(&config.dir)?;
    let lost_ms = u64::try_from(config.lost().as_millis()).unwrap_or(u64::MAX);
    recorder.add(Seen::Started { seed: config.seed, hosts: config.hosts, lost_ms });

    let pool = builder
        .name("chaos")
        .hosts(config.hosts)
        .spares(config.spares)
        .timing(config.timing)
        .vm_memory_bytes(1 << 30)
        .disk(disk_kind(), HOST_DISK_BYTES)
        .injection(Injection::Faults)
        .start()?;
    let stop_watching = AtomicBool::new(false);
    let (_pace, ticks) = mpsc::channel();
    let collector = Collector { pool: &pool, recorder: &recorder, stop: &stop_watching, logs: &logs };
    let done = std::thread::scope(|scope| {
        scope.spawn(move || collector.run(&ticks));
        let done = drive(&pool, &recorder);
        stop_watching.store(true, Ordering::Relaxed);
        done
    });
    pool.copy_logs(&logs);
    // A pool that the run has broken lists no events.
    let events = pool.poolctl(&["event", "list", "--timeout", "5s"]).map(|it| it.stdout).unwrap_or_default();
    fs::write(config.dir.join("events.txt"), events).context("save the pool's events")?;
    record_panics(&pool, &recorder);
    record_lost_writes(&logs, &recorder);
    record_floods(&logs, &recorder);
    done?;
    html_report::write(&config.dir, &recorder.read_back(&config.dir)?)
}

/// Creates the directory of a run and returns its log directory. Removes an earlier run's logs, which would be checked
/// too, and its report, which could be mistaken for that of a run that aborts.
fn prepare_folder(dir: &Path) -> Result<PathBuf> {
    let logs = dir.join("logs");
    for old in [&logs, &dir.join("report.json"), &dir.join("report.html")] {
        let removed = if old.is_dir() { fs::remove_dir_all(old) } else { fs::remove_file(old) };
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("remove {}", old.display()));
            }
            _ => {}
        }
    }
    fs::create_dir_all(&logs).with_context(|| format!("create {}", logs.display()))?;
    Ok(logs)
}

/// Runs the workload and injects faults for the duration of the campaign.
fn disturb(
    config: &Config,
    pool: &Pool,
    recorder: &Recorder,
    vms: &[String],
    people: Option<&People<'_>>,
    model: &mut Model<'_>,
) {
    let stop_load = AtomicBool::new(false);
    let load = Workload { pool, recorder, vms, stop: &stop_load, seed: config.seed };
    let stamps = Stamps::new(pool, recorder, &stop_load, config.seed);
    std::thread::scope(|scope| {
        scope.spawn(move || load.change_objects());
        // Skip this extra load in a campaign that injects only operator mistakes, since such a campaign measures how
        // fast the pool recovers.
        if !matches!(config.course, FaultMix::People { .. }) {
            let pause = if config.course == FaultMix::Soak { soak::MIGRATE_EVERY } else { MIGRATE_EVERY };
            scope.spawn(move || load.migrate(pause));
            scope.spawn(move || load.change_snapshots());
            for client in 0..CLIENTS {
                scope.spawn(move || load.race(client));
            }
        }
        // Run the model-checked workload only in campaigns that inject machine faults alone. One of the simulated
        // operator errors wipes a disk after checking that all volumes have other replicas; a volume that the workload
        // creates after that check might have none.
        if matches!(config.course, FaultMix::Machines | FaultMix::Soak) {
            scope.spawn(|| pace::every(MODEL_STEP_EVERY, &stop_load, || model.step()));
        }
        scope.spawn(move || load.watch_state());
        scope.spawn(|| pace::every(waits::RECORD_EVERY, &stop_load, || waits::record(pool, recorder, vms)));
        if config.course == FaultMix::Unprotected {
            scope.spawn(|| {
                pace::every(REMEDY_EVERY, &stop_load, || waits::restart_failed(pool, recorder, vms))
            });
        }
        scope.spawn(|| stamps.serve());
        for client in 0..stamps::CLIENTS {
            let stamps = &stamps;
            scope.spawn(move || stamps.call(client));
        }
        Faults { config, pool, recorder, vms, people }.inject();
        stop_load.store(true, Ordering::Relaxed);
    });
}

/// Creates and starts the monitored VMs, and waits for their guests' heartbeats.
///
/// # Errors
/// Fails if a VM can't be created or doesn't boot.
pub fn start_vms(config: &Config, pool: &Pool, recorder: &Recorder, vms: &[String]) -> Result<()> {
    pool.import_probe()?;
    let replicas = u32::try_from(config.hosts.min(3))?;
    for (position, vm) in vms.iter().enumerate() {
        let (ha, has_disk) = match (&config.course, position % 4) {
            (FaultMix::Unprotected, 1) => ("none", false),
            (FaultMix::Unprotected, 2) => ("none", true),
            (FaultMix::Unprotected, 3) => ("restart", false),
            _ => (config.ha.as_str(), true),
        };
        let disk = has_disk.then(|| format!("{vm}-disk"));
        if let Some(disk) = &disk {
            pool.create_volume(disk, GUEST_DISK, replicas)?;
        }
        let cmdline = if has_disk { GUEST_CMDLINE.to_owned() } else { format!("{GUEST_CMDLINE} disk=0") };
        pool.create_vm(&VmSpec {
            name: vm,
            memory: GUEST_MEMORY,
            disks: disk.as_deref().as_slice(),
            cmdline: &cmdline,
            ha,
        })?;
        if position < config.q35_vms {
            let cmdline = format!("{cmdline} tpm=1 {EMULATED_WAIT}");
            pool.json(&["vm", "set", vm, "--machine", "q35", "--tpm", "--cmdline", &cmdline])?;
        }
        pool.start_vm(vm, None)?;
        let id = vm_number(&pool.vm(vm)?);
        recorder.add(Seen::Watched { vm: id.context("a VM has a number")?, name: vm.clone() });
    }
    vms.iter().try_for_each(|vm| finale::wait_beating(pool, vm, BOOT_DEADLINE).map(drop))
}

/// The parts of a chaos campaign that its fault injection thread uses.
#[derive(Debug, Clone, Copy)]
struct Faults<'a> {
    config: &'a Config,
    pool: &'a Pool,
    recorder: &'a Recorder,
    vms: &'a [String],
    people: Option<&'a People<'a>>,
}

impl Faults<'_> {
    fn inject(self) {
        let end = Instant::now() + self.config.duration;
        let lost_ms = u64::try_from(self.config.lost().as_millis()).unwrap_or(u64::MAX);
        let scale = Scale {
            hosts: self.config.hosts,
            vms: self.vms.len(),
            q35_vms: self.config.q35_vms,
            lost_ms,
            disk: disk_kind(),
        };
        let plan = self.config.course.steps(self.config.seed, scale);
        let (_pace, ticks) = mpsc::channel();
        let mut number = 0;
        for (count, step) in (1..).zip(plan) {
            self.wait_quiet(step.gap_ms, &[], &ticks);
            if step.settle {
                self.settle();
            }
            if Instant::now() >= end {
                return;
            }
            match (step.fault, self.people) {
                (Fault::Mistake { mistake, nth }, Some(people)) => {
                    people.make(number, mistake, nth);
                    number += 1;
                }
                _ => self.strike(&mut number, step, &ticks),
            }
            if self.config.course == FaultMix::Unprotected
                && count % STEPS_PER_POWER_CUT == 0
                && scale.disk == DiskKind::Volatile
            {
                self.cut_power_at_bad_moment(&mut number, count / STEPS_PER_POWER_CUT, lost_ms, &ticks);
            }
        }
    }

    /// Cuts the power during a migration or a resync, by turns.
    fn cut_power_at_bad_moment(self, number: &mut usize, round: u64, away_ms: u64, ticks: &Receiver<()>) {
        let alone = |fault| Step { gap_ms: 0, settle: false, fault, also: None };
        self.settle();
        let (moment, found) = if round.is_multiple_of(2) {
            ("a migration", moments::during_migration(self.pool, round / 2, away_ms))
        } else {
            // A replica falls behind, and then catches up slowly enough to be seen.
            self.pool.run("pool set resync-rate=1MiB").ok();
            let victim = Victim::Host(round as usize / 2 % self.config.hosts);
            self.strike(number, alone(Fault::KillDaemon { victim, away_ms }), ticks);
            ("a resync", moments::during_resync(self.pool, round / 2, away_ms))
        };
        self.recorder.add(Seen::Note { text: format!("power cut during {moment}: {found:?}") });
        if let Ok(fault) = found {
            self.strike(number, alone(fault), ticks);
        }
        if !round.is_multiple_of(2) {
            let is_unlimited = || Ok(self.pool.run("pool set resync-rate=unlimited").is_ok());
            if let Err(error) = wait_for(BOOT_DEADLINE, "the pool accepts a setting", is_unlimited) {
                self.recorder.add(Seen::Stuck { what: format!("{error:#}") });
            }
        }
    }

    fn strike(self, number: &mut usize, step: Step, ticks: &Receiver<()>) {
        let mut active: Vec<(usize, ActiveFault)> = Vec::new();
        for fault in [Some(step.fault), step.also].into_iter().flatten() {
            let own = *number;
            *number += 1;
            // Record the fault before injecting it, so that its effects never precede it in the timeline.
            let mut announced = false;
            let struck = nemesis::strike(self.pool, self.vms, fault, |struck| {
                announced = true;
                self.recorder.add(Seen::FaultBegins { number: own, fault, struck: struck.to_owned() });
            });
            match struck {
                Ok(struck) => active.push((own, struck)),
                Err(error) => {
                    let text = format!("fault {own} ({}) found no victim: {error:#}", fault.kind());
                    self.recorder.add(if announced && fault.is_maintenance() {
                        Seen::Stuck { what: format!("{error:#}") }
                    } else {
                        Seen::Note { text }
                    });
                    if announced {
                        self.recorder.add(Seen::FaultEnds { number: own });
                    }
                }
            }
        }
        active.sort_by_key(|(_, struck)| struck.away_ms);
        let mut passed_ms = 0;
        let mut may_confirm = self.config.course == FaultMix::Unprotected;
        while !active.is_empty() {
            let next_ms = active[0].1.away_ms.max(passed_ms);
            let still: Vec<&ActiveFault> = active.iter().map(|(_, struck)| struck).collect();
            self.wait_quiet(next_ms - passed_ms, &still, ticks);
            passed_ms = next_ms;
            // The operator acts at the end of a single fault. The host that it powers off returns after that fault.
            if let Some((struck, _)) = (std::mem::take(&mut may_confirm) && active.len() == 1)
                .then(|| waits::confirm_dead(self.pool, self.recorder, self.vms, *number))
                .flatten()
            {
                active.push((*number, struck));
                *number += 1;
            }
            let (own, struck) = active.remove(0);
            if let Err(error) = nemesis::undo(self.pool, self.recorder, &struck) {
                self.recorder.add(Seen::Note { text: format!("fault {own} was not undone: {error:#}") });
            }
            self.recorder.add(Seen::FaultEnds { number: own });
        }
    }

    /// Waits for every VM's heartbeat, and records a VM as stuck if it times out.
    fn settle(self) {
        for vm in self.vms {
            if let Err(error) = finale::wait_beating(self.pool, vm, self.config.lost() * SETTLE_LOST_FACTOR) {
                self.recorder.add(Seen::Stuck { what: format!("vm {vm} did not recover: {error:#}") });
            }
        }
    }

    /// Waits `ms` milliseconds, recording and restarting any daemon that exits unexpectedly.
    fn wait_quiet(self, ms: u64, struck: &[&ActiveFault], ticks: &Receiver<()>) {
        let end = Instant::now() + Duration::from_millis(ms);
        loop {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            ticks.recv_timeout(left.min(WATCH_DAEMONS_EVERY)).ok();
            for host in self.pool.hosts().iter().filter(|host| host.is_member()) {
                let killed_by_us = struck.iter().any(|struck| struck.takes_daemon(host.index()));
                if killed_by_us || host.daemon().is_some() {
                    continue;
                }
                let text = format!("ended by itself; end of its log:\n{}", host.log_tail());
                self.recorder.add(Seen::Crash { program: format!("poold of {}", host.name()), text });
                host.start_daemon().ok();
            }
        }
    }
}

fn record_panics(pool: &Pool, recorder: &Recorder) {
    for host in pool.hosts() {
        let log = fs::read(host.log_path()).unwrap_or_default();
        for line in String::from_utf8_lossy(&log).lines().filter(|line| line.contains("panicked at")) {
            recorder.add(Seen::Crash { program: format!("poold of {}", host.name()), text: line.to_owned() });
        }
    }
}

/// Records log floods: a daemon that logs constantly fills disks and buries important messages.
fn record_floods(logs: &Path, recorder: &Recorder) {
    for entry in fs::read_dir(logs).into_iter().flatten().flatten() {
        let log = fs::read(entry.path()).unwrap_or_default();
        if let Some(flood) = String::from_utf8_lossy(&log).split(SERVING).find_map(flood_in) {
            let name = format!("{}: {flood}", entry.file_name().to_string_lossy());
            recorder.add(Seen::Leftover { kind: "flood of log".to_owned(), name });
        }
    }
}

/// Returns a description of excessive logging in the log of one program run, or `None` if the log rate stayed
/// acceptable.
fn flood_in(log: &str) -> Option<String> {
    let mut seconds: BTreeMap<&str, usize> = BTreeMap::new();
    // Count the log lines per second. The first 19 characters of a line are its timestamp, such as
    // `2026-11-28T18:36:06`.
    for second in log.lines().filter_map(|line| line.get(..19)).filter(|second| second.as_bytes()[10] == b'T')
    {
        *seconds.entry(second).or_default() += 1;
    }
    seconds.retain(|_, lines| *lines > LINES_A_SECOND_MAX);
    let (second, lines) = seconds.first_key_value().filter(|_| seconds.len() >= FLOOD_SECONDS)?;
    Some(format!("{lines} lines in {second}, and {} such seconds", seconds.len()))
}

/// Records the memory verification failures of migrations found in the logs of all processes.
fn record_lost_writes(logs: &Path, recorder: &Recorder) {
    for entry in fs::read_dir(logs).into_iter().flatten().flatten() {
        let log = fs::read(entry.path()).unwrap_or_default();
        for line in String::from_utf8_lossy(&log).lines().filter(|line| line.contains(MEMORY_DIFFERS)) {
            recorder.add(Seen::MemoryDiffers { text: line.to_owned() });
        }
    }
}

#[cfg(test)]
mod tests_of_folders {
    use super::*;

    #[test]
    fn a_daemon_may_tell_its_log_at_each_start_and_not_all_the_time() {
        let floods = |between: &str| {
            let burst =
                |second| format!("2026-11-28T18:36:{second:02} applied\n").repeat(LINES_A_SECOND_MAX + 1);
            let log = (0..FLOOD_SECONDS).map(burst).collect::<Vec<_>>().join(between);
            log.split(SERVING).find_map(flood_in)
        };
        assert_eq!(floods("serving host=host-4\n"), None);
        assert_eq!(floods("").unwrap(), "151 lines in 2026-11-28T18:36:00, and 8 such seconds");
    }

    #[test]
    fn a_run_is_not_judged_by_the_logs_of_an_earlier_one() {
        let dir = std::env::temp_dir().join(format!("chaos-folder-{}", std::process::id()));
        let logs = prepare_folder(&dir).unwrap();
        fs::write(logs.join("h1.log"), "panicked at").unwrap();
        fs::write(dir.join("report.json"), "{}").unwrap();
        fs::write(dir.join("notes"), "mine").unwrap();
        assert_eq!(prepare_folder(&dir).unwrap(), logs);
        let left: Vec<_> = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        let logs = fs::read_dir(&logs).unwrap().count();
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!((left.len(), logs), (2, 0), "{left:?}");
    }
}
