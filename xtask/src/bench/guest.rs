//! The guest of the migration benchmark, used with both our VMM and qemu, and the metrics taken from it.

use ::tests::{Accelerator, GuestMemory, Pool, wait_until};
use anyhow::Result;
use std::path::Path;
use std::time::{Duration, Instant};

/// Timeout for the guest to make progress.
const PATIENCE: Duration = Duration::from_secs(120);

/// Duration of the measurement of the guest's baseline speed.
const SPEED_TIME: Duration = Duration::from_secs(1);

/// Upper bound for the memory that a migration allocates on a target without cached pages.
pub const TARGET_MEMORY_BYTES: usize = 1536 << 20;

/// The machine on which the pool runs a benchmark guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Machine {
    Builtin,
    Q35(Accelerator),
}

impl Machine {
    /// Installs what the built-in machine needs, or with `tcg` the emulated q35 machine, and returns that machine.
    pub fn prepare(tcg: bool) -> Result<Self> {
        if tcg {
            crate::machine::prepare_emulation().map(|()| Self::Q35(Accelerator::Tcg))
        } else {
            crate::machine::prepare_bench().map(|()| Self::Builtin)
        }
    }

    /// Returns the options of `poolctl vm create` that select this machine.
    pub fn create_options(self) -> &'static [&'static str] {
        match self {
            Self::Builtin => &[],
            Self::Q35(_) => &["--machine", "q35", "--firmware", "bios", "--disk-model", "virtio"],
        }
    }
}

/// Returns the PID of the process that holds a VM's memory: its QEMU, or else the VM process.
pub fn hypervisor_pid(pool: &Pool, vm: &str) -> Result<i32> {
    let process = pool.vm_process(vm)?.process;
    Ok(process.family().last().map_or(process.pid, |last| last.pid))
}

/// Boot configuration and memory size of the benchmark guest.
pub struct GuestSpec<'a> {
    pub machine: Machine,
    pub kernel: &'a Path,
    /// A file with the content of half the guest's memory. As an initrd, its verification would count as migration time.
    pub content: &'a Path,
    pub content_place: ContentPlace,
    pub cmdline: &'a str,
    pub memory_mib: u64,
    pub working_set_pages: u64,
}

/// The part of a guest's memory that holds its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentPlace {
    Nowhere,
    /// The memory from the start of the working set.
    WorkingSet,
    AboveWorkingSet,
}

impl GuestSpec<'_> {
    /// Waits until the guest in process `pid` has written its whole working set, and gives it its content.
    pub fn settle(&self, pid: i32) -> Result<()> {
        WalkProgress::wait(pid, 2 * self.working_set_pages)?;
        let address = match self.content_place {
            ContentPlace::Nowhere => return Ok(()),
            ContentPlace::WorkingSet => 16 << 20,
            ContentPlace::AboveWorkingSet => 384 << 20,
        };
        GuestMemory::of(pid)?.fill(address, &std::fs::read(self.content)?)
    }
}

/// Measured results of one live migration.
#[derive(Debug, Clone, Copy)]
pub struct MigrationMetrics {
    pub total_ms: f64,
    pub downtime_ms: f64,
    /// Bytes that the migration transferred over the network.
    pub bytes: f64,
    /// CPU seconds used by source and target together, excluding the vCPUs.
    pub cpu_s: f64,
    /// Fraction of the guest's throughput lost during the migration, including the downtime.
    pub lost_share: f64,
}

/// A timestamped sample of the number of pages that the guest has walked.
#[derive(Clone, Copy)]
pub struct WalkProgress {
    pages: u64,
    at: Instant,
}

impl WalkProgress {
    /// Samples the guest's page counter from the memory of the VM process `pid`.
    pub fn of(pid: i32) -> Result<Self> {
        Ok(Self { pages: GuestMemory::of(pid)?.pages_walked()?, at: Instant::now() })
    }

    /// Waits until the benchmark guest has visited `more` further pages of its working set.
    pub fn wait(pid: i32, more: u64) -> Result<()> {
        let memory =
            wait_until(PATIENCE, "the guest starts its memory walk", || GuestMemory::of(pid).map(Some))?;
        let first = memory.pages_walked()?;
        wait_until(PATIENCE, "the guest's memory walk advances", || {
            Ok((memory.pages_walked()? >= first + more).then_some(()))
        })
    }

    /// Measures the guest's baseline speed in pages per second, while no migration runs.
    pub fn speed(pid: i32) -> Result<f64> {
        let first = Self::of(pid)?;
        // This sleep is a fixed measurement interval, not a wait for a condition.
        std::thread::sleep(SPEED_TIME);
        let last = Self::of(pid)?;
        Ok((last.pages - first.pages) as f64 / (last.at - first.at).as_secs_f64())
    }

    /// Returns the run time that the guest lost between this sample and `now`, as a fraction of the migration's
    /// duration `total_ms`. `speed` is the guest's undisturbed speed in pages per second.
    pub fn lost_share(self, now: Self, speed: f64, total_ms: f64) -> f64 {
        let worked_s = now.pages.saturating_sub(self.pages) as f64 / speed.max(f64::MIN_POSITIVE);
        ((now.at - self.at).as_secs_f64() - worked_s) / (total_ms / 1e3)
    }
}
