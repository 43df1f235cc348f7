//! `cargo xtask bench vmm`: measures the VMM's disk I/O, boot time and memory overhead, with references on the same
//! host in the same run.
//!
//! ```text
//!  disk      a guest with 32 random requests of 4 KiB in flight  beside  fio through NBD on the same volume
//!  boot      the probe guest on this host's KVM                  beside  qemu's microvm
//!            a small Linux and Debian, in the lab                beside  qemu's microvm in the same lab
//!  memory    resident memory of poold-vm beyond the guest's
//! ```
//! On hosts whose /dev/kvm emulates guest instructions, the disk results include that emulation and are a lower bound.

use super::comparison::{self, ComparisonRow};
use super::disk;
use super::report::quantile;
use crate::bench::Environment;
use crate::{build, lab, machine};
use ::tests::{Pool, Running, build_probe};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Number of boots with each VMM; the two alternate.
const BOOTS: usize = 9;

/// Timeout for each wait on a benchmark guest.
const PATIENCE: Duration = Duration::from_secs(60);

/// Start of the probe guest's first console line.
const READY: &[u8] = b"PROBE boot";

/// Label of the reference VMM in the results table.
const MICROVM: &str = "qemu microvm";

/// Memory size of the guest in the boot benchmark.
const MEMORY_MIB: u64 = 128;

/// Options of the VMM benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Skips the measurements in the lab
    #[arg(long)]
    no_lab: bool,
}

/// Runs the VMM benchmark and prints its results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    machine::prepare_bench()?;
    let builder = environment.pool()?;
    let example = build::example(environment.profile(), "boot")?;
    let mut lines = vec![boot_probe(&example)?];
    println!("boots: {}, {}", lines[0].ours, lines[0].theirs);
    let pool = builder.start()?;
    lines.push(memory(&pool)?);
    lines.extend(disk::lines(&pool)?);
    drop(pool);
    if !options.no_lab {
        lines.extend(boot_in_lab()?);
    }
    comparison::print(lines);
    Ok(())
}

/// Returns the command that boots the probe guest on qemu's `microvm` machine type.
pub fn microvm(probe: &Path, memory_mib: u64) -> Command {
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args(["-M", "microvm", "-accel", "kvm", "-cpu", "host", "-smp", "1"]);
    qemu.args(["-nodefaults", "-no-user-config"]);
    qemu.args(["-nographic", "-serial", "stdio", "-m"]).arg(memory_mib.to_string());
    qemu.arg("-kernel").arg(probe).args(["-append", "wss=4K disk=0"]);
    qemu
}

/// Runs `command` and returns the seconds until the guest prints its first line.
pub fn first_line(command: &mut Command) -> Result<f64> {
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let began = Instant::now();
    let mut child = Running(command.spawn().with_context(|| format!("start {command:?}"))?);
    let mut console = child.stdout.take().context("the process has no stdout")?;
    let (mut text, mut buffer) = (Vec::new(), [0; 4096]);
    while !text.windows(READY.len()).any(|window| window == READY) {
        let len = console.read(&mut buffer)?;
        ensure!(len > 0 && began.elapsed() < PATIENCE, "the guest never printed its first line");
        text.extend_from_slice(&buffer[..len]);
    }
    Ok(began.elapsed().as_secs_f64())
}

fn boot_probe(example: &Path) -> Result<ComparisonRow> {
    let probe = build_probe()?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..BOOTS {
        ours.push(first_line(Command::new(example).arg(&probe).arg(MEMORY_MIB.to_string()))?);
        let mut qemu = microvm(&probe, MEMORY_MIB);
        theirs.push(first_line(&mut qemu)?);
    }
    let what = "boot of the probe guest, native; goal: ≤ 1.0";
    Ok(ComparisonRow::of_times(what, quantile(ours, 0.5), quantile(theirs, 0.5), MICROVM))
}

fn boot_in_lab() -> Result<Vec<ComparisonRow>> {
    let details = lab::details("bench")?;
    let line = |name: &str, what: &str| -> Result<ComparisonRow> {
        let seconds =
            |key: &str| details[name][key].as_f64().with_context(|| format!("no {key} in {details}"));
        Ok(ComparisonRow::of_times(what, seconds("ours_seconds")?, seconds("qemu_microvm_seconds")?, MICROVM))
    };
    Ok(vec![
        line("small", "boot of a small Linux, in the lab; goal: ≤ 1.0")?,
        line("debian", "boot of Debian to its login prompt, in the lab; goal: ≤ 1.0")?,
    ])
}

fn memory(pool: &Pool) -> Result<ComparisonRow> {
    pool.start_probe("small", "128MiB", ::tests::vms::PROBE_LIGHT, Some("h1"))?;
    pool.wait_beats("small", 10, PATIENCE)?;
    let process = pool.vm_process("small")?;
    let extra = process.process.rss_bytes()?.saturating_sub(process.guest_resident_bytes()?);
    pool.json(&["vm", "stop", "small", "--force"])?;
    Ok(ComparisonRow {
        what: "memory overhead of poold-vm".to_owned(),
        ours: format!("{:.1} MiB", extra as f64 / f64::from(1 << 20)),
        theirs: "goal: ≤ 40 MiB".to_owned(),
        ratio: format!("{:.2} ×", extra as f64 / f64::from(40 << 20)),
    })
}
