//! `cargo xtask bench q35`: a q35 VM in a pool, compared with plain QEMU that has the same guest and devices.

pub mod linux;

use super::comparison::{self, ComparisonRow};
use super::guest::{GuestSpec, Machine, TARGET_MEMORY_BYTES, WalkProgress};
use super::migrate::GuestFiles;
use super::migrate::testbed::Testbed;
use super::qemu::{self, Mode};
use super::report::medians;
use super::{Environment, disk};
use crate::machine;
use ::tests::vms::PROBE_IMAGE;
use ::tests::{Accelerator, Pool, Running, wait_until};
use anyhow::{Context as _, Result};
use clap::Args;
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(300);

/// Kernel command line of the guest whose boot is measured.
const BOOT_CMDLINE: &str = "wss=4K disk=0";

/// Options of the q35 benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Number of alternating runs by poold and by plain QEMU; medians are shown
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    pairs: u32,
    /// Emulates the guest's CPU instead of using KVM
    #[arg(long)]
    tcg: bool,
}

/// Runs the q35 benchmark and prints its results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    machine::prepare_bench()?;
    let files = GuestFiles::random()?;
    let machine = Machine::Q35(if options.tcg { Accelerator::Tcg } else { Accelerator::Kvm });
    let guest = GuestSpec { machine, ..files.small_guest() };
    let mut testbed = Testbed::prepare(environment, &guest, 3)?;
    let mut rows = vec![boot(&testbed.pool, &guest, options)?];
    rows.extend(reads(&testbed.pool, &guest, options)?);
    let [total, tls_total, downtime, tcp_downtime] = medians(options.pairs as usize, || {
        testbed.boot(&guest)?;
        let speed = WalkProgress::speed(testbed.pid()?)?;
        environment.memory.prepare(TARGET_MEMORY_BYTES)?;
        let ours = testbed.measure(1, speed)?;
        testbed.end()?;
        let plain = |mode| qemu::migrate(&testbed.pool, &guest, mode, environment.memory);
        let (tls, tcp) = (plain(Mode::Tls)?, plain(Mode::Tcp)?);
        Ok([ours.total_ms, tls.total_ms, ours.downtime_ms, tcp.downtime_ms].map(|ms| ms / 1e3))
    })?;
    rows.push(ComparisonRow::of_times("migration; goal: ≤ 0.7", total, tls_total, Mode::Tls.name()));
    rows.push(ComparisonRow::of_times(
        "downtime; goal: ≤ 1.2 plus 20 ms",
        downtime,
        tcp_downtime,
        Mode::Tcp.name(),
    ));
    let linux = linux::measure(&testbed.pool, machine, options).map(|more| rows.extend(more));
    comparison::print(rows);
    linux
}

/// Starts the probe guest in plain QEMU, with 64 MiB of memory.
fn start_plain(guest: &GuestSpec<'_>, cmdline: &str, more: &[&str]) -> Result<Running> {
    let mut command = Command::new("qemu-system-x86_64");
    command.args(qemu::machine_arguments(guest.machine)).args(["-m", "64", "-append", cmdline]).args(more);
    command.arg("-kernel").arg(guest.kernel).stdin(Stdio::null());
    Ok(Running(command.spawn().context("start qemu-system-x86_64")?))
}

/// Measures the time from the command until the guest works on its memory.
fn boot(pool: &Pool, guest: &GuestSpec<'_>, options: &Options) -> Result<ComparisonRow> {
    let create = ["vm", "create", "booted", "--vcpus", "1", "--memory", "64MiB", "--kernel", PROBE_IMAGE];
    pool.json(&[&create[..], &["--cmdline", BOOT_CMDLINE], guest.machine.create_options()].concat())?;
    let [ours, theirs] = medians(options.pairs as usize, || {
        let begun = Instant::now();
        pool.json(&["vm", "start", "booted", "--host", "h1"])?;
        WalkProgress::wait(super::guest::hypervisor_pid(pool, "booted")?, 0)?;
        let ours = begun.elapsed();
        pool.json(&["vm", "stop", "booted", "--force"])?;
        let begun = Instant::now();
        let plain = start_plain(guest, BOOT_CMDLINE, &["-serial", "null"])?;
        WalkProgress::wait(plain.id().cast_signed(), 0)?;
        Ok([ours.as_secs_f64(), begun.elapsed().as_secs_f64()])
    })?;
    Ok(ComparisonRow::of_times("start of the probe guest; goal: ≤ 1.1", ours, theirs, "qemu"))
}

/// Measures random reads from a volume, and from a file behind `qemu-nbd`. The block store always uses direct I/O.
fn reads(pool: &Pool, guest: &GuestSpec<'_>, options: &Options) -> Result<[ComparisonRow; 2]> {
    disk::create_filled_volume(pool)?;
    fs::File::open(guest.content)?.sync_all()?;
    let [ours, direct, cached] = medians(options.pairs as usize, || {
        let ours = disk::from_guest(pool, disk::Job::Read, guest.machine)?;
        Ok([
            ours,
            plain_reads(pool, guest, &["--cache=none", "--aio=native"])?,
            plain_reads(pool, guest, &[])?,
        ])
    })?;
    Ok([(direct, "direct I/O"), (cached, "page cache")].map(|(theirs, access)| ComparisonRow {
        what: "random 4 KiB reads, 32 in flight; goal: ≥ 0.8".to_owned(),
        ours: format!("{ours:.0}/s"),
        theirs: format!("{theirs:.0}/s (qemu-nbd, {access})"),
        ratio: format!("{:.2} ×", ours / theirs),
    }))
}

/// Returns the rate of random reads in plain QEMU, from a `qemu-nbd` with these flags.
fn plain_reads(pool: &Pool, guest: &GuestSpec<'_>, flags: &[&str]) -> Result<f64> {
    let dir = tempfile::tempdir_in(pool.dir())?;
    let (socket, console) = (dir.path().join("nbd"), dir.path().join("console"));
    let image = format!("driver=raw,size={},file.filename={}", disk::BYTES, guest.content.display());
    let mut server = Command::new("qemu-nbd");
    server.args(flags).args(["--image-opts", &image, "--socket"]).arg(&socket).stderr(Stdio::null());
    let _server = Running(server.spawn().context("start qemu-nbd")?);
    wait_until(PATIENCE, "qemu-nbd listens", || Ok(socket.exists().then_some(())))?;
    let node = format!("nbd,node-name=disk,server.type=unix,server.path={}", socket.display());
    let serial = format!("file:{}", console.display());
    let devices =
        ["-serial", &serial, "-blockdev", &node, "-device", "virtio-blk-pci,drive=disk,bus=bridge,addr=0x1"];
    fs::write(&console, "")?;
    let _plain = start_plain(guest, disk::Job::Read.parameter(), &devices)?;
    disk::guest_iops(|| Ok(fs::read_to_string(&console)?))
}
