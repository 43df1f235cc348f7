//! Takes a pool to its limits of snapshots and templates, and a VM to all its limits at once.

use super::growth::extra_cpu_ms;
use super::{Bench, LOAD_DEADLINE, Measurement, highest};
use ::tests::vms::PROBE_IMAGE;
use ::tests::wait::{PATIENCE, wait_for};
use anyhow::{Result, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde_json::json;
use std::fs;
use std::ops::Range;
use std::panic::resume_unwind;
use std::time::Instant;
use types::limits::pool::{
    REPLICAS_MAX, SNAPSHOTS_MAX, TEMPLATES_WITH_IMAGES_MAX, VCPUS_MAX, VM_DISKS_MAX, VM_MEMORY_BYTES_MAX,
    VM_NICS_MAX, VM_SNAPSHOTS_MAX, VOLUME_BYTES_MAX,
};

/// Number of VMs whose disks and snapshots, each at their limits, fit into the pool.
const VMS: usize = SNAPSHOTS_MAX / VM_SNAPSHOTS_MAX / VM_DISKS_MAX;

/// The memory of each host of the largest VM.
pub(super) const LARGE_HOST_BYTES: u64 = 2 * VM_MEMORY_BYTES_MAX;

/// Runs `work` where `/proc/meminfo` shows [`LARGE_HOST_BYTES`], since a daemon offers no more than its machine has. The guest
/// touches only a few of its pages.
pub(super) fn on_large_machine(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    const MEMINFO: &str = "/proc/meminfo";
    let line = |line: &str| match line.split_once(':') {
        Some((name @ ("MemTotal" | "MemAvailable"), _)) => format!("{name}: {} kB\n", LARGE_HOST_BYTES >> 10),
        _ => format!("{line}\n"),
    };
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, fs::read_to_string(MEMINFO)?.lines().map(line).collect::<String>())?;
    // Only this thread and the programs that it starts get the new mount namespace.
    let in_namespace = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        mount(Some(file.path()), MEMINFO, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(in_namespace).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

impl Bench {
    /// Starts a quiet probe guest that has all the disks that it can have, the first with these options.
    fn start_with_all_disks(&self, name: &str, first_disk: &str, options: &str) -> Result<()> {
        let mut create = format!("vm create {name} --kernel {PROBE_IMAGE} {options}");
        for disk in 0..VM_DISKS_MAX {
            let size = if disk == 0 { first_disk } else { "--size 1MiB" };
            self.pool.run(&format!("volume create {name}-{disk} {size}"))?;
            create += &format!(" --disk {name}-{disk}");
        }
        let cmdline = ["--cmdline", "wss=260K rate=1M light=1 disk=0"];
        self.pool.json(&Vec::from_iter(
            create.split(' ').chain(cmdline).chain(self.pool.probe_machine().iter().copied()),
        ))?;
        self.pool.start_vm(name, None).map(drop)
    }

    /// Takes snapshots of all VMs, one round for each number.
    fn snapshot_all(&self, numbers: Range<usize>) -> Result<()> {
        for number in numbers {
            let snapshot =
                |vm| json!({ "vm": format!("v{vm}"), "name": format!("s{number}"), "no_freeze": true });
            self.calls("VmService/Snapshot", (0..VMS).map(snapshot), VMS)?;
            wait_for(LOAD_DEADLINE, "the snapshots are taken", || {
                let tasks = self.pool.items(&["task", "list", "--last", &VMS.to_string()])?;
                ensure!(tasks.iter().all(|task| task["state"] != "failed"), "{tasks:?}");
                Ok(tasks.iter().all(|task| task["state"] == "done"))
            })?;
        }
        Ok(())
    }

    pub(super) fn grow_snapshots(&mut self) -> Result<()> {
        self.pool.import_probe()?;
        for name in (0..VMS).map(|vm| format!("v{vm}")) {
            self.start_with_all_disks(&name, "--size 1MiB", "--vcpus 1 --memory 32MiB")?;
            self.pool.json(&["vm", "pause", &name])?;
        }
        let mut count = 0;
        for size in [VM_SNAPSHOTS_MAX / 10, VM_SNAPSHOTS_MAX] {
            self.snapshot_all(count..size - 1)?;
            let round_ms = highest(extra_cpu_ms(&self.daemons()?, || self.snapshot_all(size - 1..size))?);
            count = size;
            self.steady_costs(&format!("{} snapshots", size * VMS * VM_DISKS_MAX))?;
            let what = format!("… a snapshot of {VM_DISKS_MAX} disks on the busiest host");
            self.figures.push(Measurement::shown(what, round_ms / VMS as f64, "ms"));
        }
        Ok(())
    }

    pub(super) fn grow_templates(&mut self) -> Result<()> {
        self.pool.import_probe()?;
        let image = self.pool.dir().join("disk.raw");
        fs::write(&image, vec![7; 1 << 20])?;
        let mut count = 0;
        for size in [TEMPLATES_WITH_IMAGES_MAX / 10, TEMPLATES_WITH_IMAGES_MAX] {
            let start = Instant::now();
            for number in count..size {
                self.pool
                    .run(&format!("template import t{number} {} --kernel {PROBE_IMAGE}", image.display()))?;
            }
            let import_ms = start.elapsed().as_secs_f64() * 1000.0 / (size - count) as f64;
            count = size;
            self.steady_costs(&format!("{size} templates"))?;
            self.figures.push(Measurement::shown("… `template import` of 1 MiB, elapsed", import_ms, "ms"));
        }
        Ok(())
    }

    /// The pool needs a host for each replica.
    pub(super) fn largest_vm(&mut self) -> Result<()> {
        self.pool.import_probe()?;
        self.pool.run("net create back --private --plain --exit none")?;
        let disk = format!("--size {VOLUME_BYTES_MAX} --replicas {REPLICAS_MAX}");
        let options = format!(
            "--vcpus {VCPUS_MAX} --memory {VM_MEMORY_BYTES_MAX}{}",
            " --net back".repeat(VM_NICS_MAX)
        );
        self.start_with_all_disks("large", &disk, &options)?;
        self.pool.wait_beats("large", 1, PATIENCE)?;
        let record = self.pool.run("vm migrate large")?;
        self.pool.wait_beats("large", 1, PATIENCE)?;
        self.figures.extend([
            Measurement::shown(
                "migration of the largest VM, nearly empty",
                super::number(&record, "total_ms")?,
                "ms",
            ),
            Measurement::shown("… its downtime", super::number(&record, "blackout_ms")?, "ms"),
        ]);
        Ok(())
    }
}
