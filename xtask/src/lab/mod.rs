//! `cargo xtask lab`: runs scenarios in the lab machine, which qemu emulates (TCG) with an SVM-capable CPU. Debian's
//! kernel provides a real /dev/kvm inside it, so unmodified Linux guests can run even if the host's KVM only interprets
//! guest code.
//!
//! ```text
//!  Debian's kernel package ─────────────┐
//!  debian.rs  a disk with Debian ───────┤
//!  cloud.rs   Debian's cloud image ─────┤
//!  booted.rs  the same, booted once ────┤
//!  small.rs   a disk with busybox ──────┤
//!  programs.rs  our programs + libs ────┼─▶ initrd.rs ──▶ qemu.rs: the lab machine ──▶ init.sh runs each scenario
//!  scenarios.rs  what to run ───────────┘                     │
//!             results.rs: results.json, exit code ◀── JSON lines on the second serial port
//! ```
//! The lab needs no /dev/kvm on the host. Downloaded and generated files are cached in `target/lab` and recreated if
//! removed. Every run has a timeout and leaves no process behind.
//!
//! If the lab machine crashes, it is restarted once for the remaining scenarios. Each crash is printed and counted in
//! the results, and its logs are kept: the cause of the occasional crashes is unknown, and a silent retry could hide a
//! bug in poold.

mod booted;
mod clock;
mod cloud;
mod debian;
mod disk;
mod grub;
mod initrd;
pub mod kubernetes;
pub mod processors;
mod programs;
mod qemu;
mod results;
mod scenarios;
mod small;

pub use scenarios::Group;

use crate::build::Profile;
use crate::{build, machine};
use anyhow::{Context, Result, bail};
use cloud::Cloud;
use debian::Debian;
use initrd::Contents;
use qemu::{Console, Ending, LabMachine, TimeLimit};
use results::Results;
use scenarios::{Need, QUICK, QUICK_SECONDS_MAX, SCENARIOS, STAND_IN, Scenario, named};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tests::debian::kernel::Kernel;

/// Size of the lab machine's scratch disk: enough for three replicas of a Debian disk, plus spare space.
const SCRATCH_BYTES: u64 = 8 << 30;

/// Maximum number of starts of the lab machine. A failed scenario is not retried.
const STARTS_MAX: u32 = 2;

/// Name of the end-to-end test binary that starts no VMs. It needs no KVM, so the lab does not run it.
pub const WITHOUT_KVM: &str = "without_vms";

/// Returns the lab's cache directory.
pub fn cache() -> PathBuf {
    ::tests::binaries::target_root().join("lab")
}

/// Returns whether the Debian cloud image is already in the cache.
pub fn has_cloud_image() -> bool {
    Cloud::is_made(&cache())
}

/// Returns the path of the Debian cloud image, building it if necessary. Inside the lab, the image is a block device.
pub fn cloud_image() -> Result<PathBuf> {
    if build::is_prebuilt() {
        return Ok(PathBuf::from("/dev/lab/cloud"));
    }
    let cache = cache();
    fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
    Ok(Cloud::make(&cache)?.ext4())
}

/// Returns the path of a Debian cloud image with GRUB for BIOS boot, building it if necessary.
pub fn cloud_image_with_grub() -> Result<PathBuf> {
    let cache = cache();
    fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
    Cloud::make(&cache)?.with_grub(&cache)
}

/// Prints the name, group and description of each lab scenario.
pub fn list() {
    for scenario in &SCENARIOS {
        let when = match (QUICK.contains(&scenario.name), scenario.group.is_some()) {
            (true, _) => "quick",
            (_, true) => "long",
            _ => "by name",
        };
        println!("{:<10} {when:<8} {}", scenario.name, scenario.about);
    }
    println!("{:<10} {:<8} {}", kubernetes::NAME, "alone", kubernetes::ABOUT);
}

/// Runs the quick lab scenarios under an overall deadline.
pub fn quick() -> Result<()> {
    let bound = TimeLimit::At(Instant::now() + Duration::from_secs(QUICK_SECONDS_MAX));
    execute(&named(&QUICK)?, &RunOptions { bound, ..RunOptions::default() })
}

/// Runs the named lab scenarios, or the default set if `names` is empty.
pub fn run<S: AsRef<str>>(names: &[S], profile: Profile) -> Result<()> {
    let mut chosen = named(names)?;
    if chosen.is_empty() {
        chosen.extend(SCENARIOS.iter().filter(|scenario| scenario.group.is_some()));
    }
    execute(&chosen, &RunOptions { profile, ..RunOptions::default() })
}

/// Runs the scenarios of a long step with optimised programs.
pub fn run_group(group: Group) -> Result<()> {
    let members = SCENARIOS.iter().filter(|it| it.group == Some(group));
    run(&Vec::from_iter(members.map(|it| it.name)), Profile::Release)
}

/// Runs one lab scenario with optimised programs and shows its console output.
pub fn show(name: &str) -> Result<()> {
    execute(
        &named(&[name])?,
        &RunOptions { console: Console::Shown, profile: Profile::Release, ..RunOptions::default() },
    )
}

/// Runs one lab scenario with optimised programs and returns the JSON details that it reported.
pub fn details(name: &str) -> Result<Value> {
    run(&[name], Profile::Release)?;
    let path = cache().join("results.json");
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let results: Value = serde_json::from_str(&text)?;
    Ok(results["scenarios"][0]["details"].clone())
}

/// Prints a scenario's details, and inside the lab machine adds them to its results.
pub fn report(details: &Value) -> Result<()> {
    println!("{details}");
    std::env::var_os("LAB_DETAILS").map_or(Ok(()), |path| Ok(fs::write(path, details.to_string())?))
}

/// Runs the lab scenarios that replace the tests that a machine without KVM cannot run.
pub fn stand_in() -> Result<()> {
    run(&STAND_IN, Profile::Dev)
}

/// Build profile, console mode and timeout of a lab run.
struct RunOptions {
    profile: Profile,
    console: Console,
    bound: TimeLimit,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self { profile: Profile::Dev, console: Console::Logged, bound: TimeLimit::PerScenario }
    }
}

fn execute(scenarios: &[&'static Scenario], how: &RunOptions) -> Result<()> {
    let began = Instant::now();
    machine::prepare_lab()?;
    let cache = cache();
    fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
    let kernel = Kernel::fetch()?;
    let needs = |need| scenarios.iter().any(|scenario| scenario.needs(need));
    let debian = if needs(Need::Debian) { Some(Debian::make(&cache)?) } else { None };
    let cloud = if needs(Need::Cloud) { Some(Cloud::make(&cache)?) } else { None };
    println!("building the programs");
    let contents = Contents { kernel: &kernel, scenarios, debian: debian.as_ref(), profile: how.profile };
    let initrd = contents.pack(&cache)?;
    let mut disks = vec![("scratch", scratch(&cache)?)];
    disks.extend(debian.as_ref().map(|debian| ("debian", debian.disk.clone())));
    disks.extend(cloud.as_ref().map(|cloud| ("cloud", cloud.ext4())));
    if let Some(cloud) = cloud.as_ref().filter(|_| needs(Need::Booted)) {
        disks.push(("booted", booted::make(&cache, cloud)?));
    }
    if let Some(cloud) = cloud.filter(|_| needs(Need::CloudOnXfs)) {
        disks.push(("cloud-xfs", cloud.xfs()?));
    }
    if needs(Need::Small) {
        disks.push(("small", small::make(&cache, &kernel)?));
    }
    println!("lab machine starts after {:.1} s", began.elapsed().as_secs_f64());
    let lab = LabMachine {
        kernel: &kernel.image,
        initrd: &initrd,
        disks: &disks,
        dir: &cache,
        console: how.console,
        bound: how.bound,
    };
    let mut results = Results::of(scenarios);
    let ran = run_machines(&lab, scenarios, began, &mut results);
    let path = cache.join("results.json");
    results.write(&path)?;
    println!("results: {}", path.display());
    if !results.deaths.is_empty() {
        println!("THE LAB MACHINE DIED {} time(s): {}", results.deaths.len(), results.deaths.join("; "));
    }
    ran?;
    results.check().with_context(|| qemu::tail(&cache.join("console.log")))
}

/// Returns the path of the scratch disk, an empty sparse ext4 image that is created on first use.
fn scratch(cache: &Path) -> Result<PathBuf> {
    let path = cache.join("scratch");
    if !path.is_file() {
        let unfinished = cache.join("scratch.unfinished");
        fs::File::create(&unfinished)?.set_len(SCRATCH_BYTES)?;
        let mut format = Command::new("mkfs.ext4");
        build::run(format.args(["-q", "-F", "-m", "0", "-O", "^has_journal"]).arg(&unfinished))?;
        fs::rename(&unfinished, &path)?;
    }
    Ok(path)
}

/// Runs the scenarios in a lab machine. If it crashes, starts another one for the remaining scenarios.
fn run_machines(
    lab: &LabMachine<'_>,
    scenarios: &[&'static Scenario],
    began: Instant,
    results: &mut Results,
) -> Result<()> {
    while results.starts < STARTS_MAX {
        let left: Vec<_> = scenarios.iter().filter(|scenario| !results.has(scenario.name)).copied().collect();
        results.starts += 1;
        let ending = lab.run(&left, |report| {
            print(report, began);
            results.note(report);
        })?;
        match ending {
            Ending::Done => return Ok(()),
            Ending::Hung { scenario } => {
                let scenario = scenario.unwrap_or("boot");
                results.hung(scenario);
                bail!("the lab machine stopped responding during {scenario}");
            }
            Ending::Died { how } => {
                results.deaths.push(how.clone());
                println!("the lab machine exited ({how}) before the scenarios finished:");
                println!("{}", qemu::tail(&lab.dir.join("console.log")));
                save_crash_logs(lab.dir, results.deaths.len())?;
            }
        }
    }
    Ok(())
}

/// Saves the console and qemu logs of a crashed lab machine.
fn save_crash_logs(dir: &Path, death: usize) -> Result<()> {
    for name in ["console.log", "qemu.log"] {
        let kept = dir.join(format!("death-{death}.{name}"));
        fs::copy(dir.join(name), &kept).with_context(|| format!("keep {}", kept.display()))?;
        println!("kept: {}", kept.display());
    }
    Ok(())
}

fn print(report: &Value, began: Instant) {
    let now = began.elapsed().as_secs_f64();
    match report["event"].as_str() {
        Some("scenario") => {
            let outcome = if report["exit"] == 0 { "ok" } else { "FAILED" };
            println!(
                "{now:6.1} s  {:<10} {outcome} in {} s",
                report["name"].as_str().unwrap_or("?"),
                report["seconds"]
            );
            if !report["details"].is_null() {
                println!("          {}", report["details"]);
            }
        }
        Some(event) => println!("{now:6.1} s  {event}"),
        None => println!("{now:6.1} s  {report}"),
    }
}
