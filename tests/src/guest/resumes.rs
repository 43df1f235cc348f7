//! Measures how fast a suspended VM with incompressible memory resumes, compared with reading a volume of the same
//! size.
//!
//! ```text
//!  noise ─▶ vm suspend ─▶ caches dropped ─▶ vm resume at another host ──▶ the guest's first page
//!                                                                     └──▶ a walk over all of its memory
//! ```

use crate::guest::noise::Noise;
use crate::{GuestMemory, Pool, nbd::tool, wait_until};
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::io;
use std::time::{Duration, Instant};

/// VM memory in MiB in addition to the part that is filled with pseudo-random data.
const REST_MIB: u64 = 32;

/// Maximum size in MiB of the volume used to measure reference throughput.
const REFERENCE_MIB_MAX: u64 = 1024;

/// Timeout for one step of the suspend and resume measurement. If the hosts share a slow disk, 8 GiB take minutes.
const PATIENCE: Duration = Duration::from_secs(1800);

/// Durations of a suspend and resume measurement, in seconds.
#[derive(Debug, Clone, Copy)]
pub struct Resume {
    /// Duration of `vm suspend`.
    pub suspend: f64,
    /// Time from `vm resume` until the guest walks its first page.
    pub first: f64,
    /// Time from the resumed guest's first page access until it has accessed all of its memory.
    pub walk: f64,
    /// Duration of the guest's second pass over its memory, with all pages resident, as a baseline.
    pub walk_again: f64,
    /// Baseline: time to write to a volume as many bytes as the guest has of incompressible memory.
    pub write: f64,
    /// Time to read as much data as the guest's incompressible memory from a volume, for reference. It is extrapolated
    /// from a sample.
    pub read: f64,
}

/// Syncs and drops the kernel's page cache.
fn drop_caches() -> Result<()> {
    tool("sync", &[])?;
    fs::write("/proc/sys/vm/drop_caches", "3").context("drop caches, as root")
}

fn timed(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let begun = Instant::now();
    work().map(|()| begun.elapsed().as_secs_f64())
}

impl Pool {
    /// Suspends a VM with `noise_mib` MiB of pseudo-random memory, resumes it on another host and times the steps. The
    /// pool must have at least two hosts and no VMs.
    ///
    /// # Errors
    /// Fails if a step fails or a page is corrupted.
    pub fn measure_resume(&self, noise_mib: u64) -> Result<Resume> {
        let (write, read) = self.measure_volume(noise_mib)?;
        let mib = noise_mib + REST_MIB;
        // Ask for a working set as large as the VM's memory; the guest reduces it to the memory that is available.
        let guest = format!("wss={mib}M sweep=1 disk=1");
        self.start_probe("web", &format!("{mib}MiB"), &guest, Some("h1"))?;
        let before = self.vm_process("web")?;
        let noise = Noise::of(before.process.pid)?;
        noise.write()?;
        let suspend = timed(|| self.json(&["vm", "suspend", "web"]).map(drop))?;
        let volumes = self.items(&["volume", "list"])?.len();
        drop_caches()?;

        let begun = Instant::now();
        self.poolctl(&["vm", "resume", "web", "--to", "h2", "--async"])?.ok()?;
        // Wait until the guest's progress counter increases. Seeing it is not enough, because its page may be loaded
        // before the guest runs.
        let mut then = None;
        let (process, memory, walked) = wait_until(PATIENCE, "the guest's first page", || {
            let processes = self.hosts().iter().flat_map(|host| host.vm_processes());
            let process = processes.filter(|it| it.vm == before.vm).find(|it| it.epoch > before.epoch);
            let Some(process) = process else { return Ok(None) };
            let memory = GuestMemory::of(process.process.pid)?;
            let walked = memory.pages_walked()?;
            Ok((walked > *then.get_or_insert(walked)).then_some((process, memory, walked)))
        })?;
        let first = begun.elapsed().as_secs_f64();
        let walk_from = |walked: u64| {
            let is_over = || Ok((memory.pages_walked()? >= walked + noise.pages()).then_some(()));
            timed(|| wait_until(PATIENCE, "the guest has walked over its memory", is_over))
        };
        let walk = walk_from(walked)?;
        wait_until(PATIENCE, "the volume with its memory is gone", || {
            Ok((self.items(&["volume", "list"])?.len() < volumes).then_some(()))
        })?;
        let walk_again = walk_from(memory.pages_walked()?)?;
        Noise::of(process.process.pid)?.check()?;
        self.wait_probe("web", PATIENCE, "finds all of its own words", |now| now.boots == 1)?;
        self.json(&["vm", "stop", "web", "--force"])?;
        self.json(&["vm", "delete", "web"])?;
        self.json(&["volume", "delete", "web-disk"])?;
        Ok(Resume { suspend, first, walk, walk_again, write, read })
    }

    /// Returns the seconds needed to write and to read `mib` MiB of a volume, extrapolated from a run of limited size.
    fn measure_volume(&self, mib: u64) -> Result<(f64, f64)> {
        let part = mib.min(REFERENCE_MIB_MAX);
        let file = self.dir().join("noise.raw");
        io::copy(&mut io::Read::take(File::open("/dev/urandom")?, part << 20), &mut File::create(&file)?)?;
        let path = file.to_str().context("a path is text")?;
        let write = timed(|| self.json(&["volume", "import", "noise", path, "--format", "raw"]).map(drop))?;
        fs::remove_file(&file)?;
        let uri = self.serve_nbd("noise", "h2")?;
        drop_caches()?;
        let read = timed(|| tool("nbdcopy", &[&uri, "null:"]).map(drop))?;
        self.json(&["volume", "nbd", "noise", "--stop"])?;
        self.json(&["volume", "delete", "noise"])?;
        let times = mib as f64 / part as f64;
        Ok((write * times, read * times))
    }
}
