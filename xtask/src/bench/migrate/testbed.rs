//! A poold pool that runs the guest of the migration benchmark.

use crate::bench::Environment;
use crate::bench::guest::{GuestSpec, Machine, MigrationMetrics, WalkProgress, hypervisor_pid};
use crate::bench::qemu;
use ::tests::vms::PROBE_IMAGE;
use ::tests::{MemoryVerification, Pool};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// Number of pages that the guest walks undisturbed between two measured migrations.
const PAGES_BETWEEN: u64 = 4096;

/// Name of the benchmark VM.
pub(super) const VM: &str = "web";

/// A pool that hosts the benchmark guest.
pub struct Testbed {
    pub pool: Pool,
    machine: Machine,
    hosts: usize,
    at: usize,
    working_set_pages: u64,
}

impl Testbed {
    /// Starts a pool of `hosts` hosts and boots the guest on the first one.
    pub fn start(environment: &Environment, guest: &GuestSpec<'_>, hosts: usize) -> Result<Self> {
        let mut stage = Self::prepare(environment, guest, hosts)?;
        stage.boot(guest)?;
        Ok(stage)
    }

    /// Starts a pool, imports the guest's kernel and creates its disk, but does not boot the guest.
    pub fn prepare(environment: &Environment, guest: &GuestSpec<'_>, hosts: usize) -> Result<Self> {
        Self::prepare_on(environment.pool()?, guest, hosts)
    }

    pub(super) fn prepare_on(
        builder: ::tests::pool::PoolBuilder,
        guest: &GuestSpec<'_>,
        hosts: usize,
    ) -> Result<Self> {
        let mut builder = builder.hosts(hosts).memory_verification(MemoryVerification::Default);
        if let Machine::Q35(accelerator) = guest.machine {
            builder = builder.qemu(accelerator);
        }
        let pool = builder.start()?;
        let path = |path: &Path| path.to_str().map(ToOwned::to_owned).context("the path is not valid UTF-8");
        pool.json(&["image", "import", PROBE_IMAGE, &path(guest.kernel)?])?;
        // Even a guest that does no disk I/O gets a volume, so that its migration has to pass one on.
        pool.create_volume("data", "64MiB", u32::try_from(hosts.min(3))?)?;
        Ok(Self { pool, machine: guest.machine, hosts, at: 0, working_set_pages: guest.working_set_pages })
    }

    /// Boots the guest on the first host as a new VM, so that no host has cached pages, and waits until it has written
    /// its whole working set.
    pub fn boot(&mut self, guest: &GuestSpec<'_>) -> Result<()> {
        let memory = format!("{}MiB", guest.memory_mib);
        let create = ["vm", "create", VM, "--vcpus", "1", "--memory", &memory, "--disk", "data"];
        let boots = ["--kernel", PROBE_IMAGE, "--cmdline", guest.cmdline];
        self.pool.json(&[&create[..], &boots[..], guest.machine.create_options()].concat())?;
        self.pool.json(&["vm", "start", VM, "--host", "h1"])?;
        (self.at, self.working_set_pages) = (0, guest.working_set_pages);
        guest.settle(self.pid()?)
    }

    /// Stops and deletes the guest's VM, so that it uses no CPU during the next measurement.
    pub fn end(&self) -> Result<()> {
        self.no_errors()?;
        self.pool.json(&["vm", "stop", VM, "--force"])?;
        self.pool.json(&["vm", "delete", VM])?;
        Ok(())
    }

    /// Returns the PID of the process that holds the guest's memory.
    pub fn pid(&self) -> Result<i32> {
        hypervisor_pid(&self.pool, VM)
    }

    /// Migrates the guest to the host with index `to` and returns the migration record.
    pub fn migrate(&mut self, to: usize, more: &[&str]) -> Result<Value> {
        let name = self.pool.host(to).name().to_owned();
        let record = self.pool.json(&[&["vm", "migrate", VM, "--to", &name][..], more].concat())?;
        ensure!(record["outcome"] == "done", "the operation did not complete: {record}");
        self.at = to;
        Ok(record)
    }

    /// Returns the index of the next migration target in round-robin order. During the first cycle through the hosts,
    /// that target has no cached pages of the guest.
    pub fn next_host(&self) -> usize {
        (self.at + 1) % self.hosts
    }

    /// Also returns the CPU time of both QEMUs, which the record lacks. It includes the start of the target's.
    fn migrate_q35(&mut self, to: usize) -> Result<(Value, f64)> {
        let (source, (migrating, has_ended)) = (self.pid()?, mpsc::channel::<()>());
        let before_s = qemu::cpu_s(source)?;
        // The source's QEMU exits soon after the migration, so its last reading counts.
        let sampler = std::thread::spawn(move || {
            let mut last_s = before_s;
            while has_ended.recv_timeout(Duration::from_millis(20)) == Err(mpsc::RecvTimeoutError::Timeout) {
                last_s = qemu::cpu_s(source).unwrap_or(last_s);
            }
            last_s - before_s
        });
        let record = self.migrate(to, &[])?;
        drop(migrating);
        Ok((record, sampler.join().expect("it does not panic") + qemu::cpu_s(self.pid()?)?))
    }

    /// Migrates the guest once and returns the metrics that are compared with qemu.
    pub fn measure(&mut self, to: usize, speed: f64) -> Result<MigrationMetrics> {
        WalkProgress::wait(self.pid()?, PAGES_BETWEEN.min(self.working_set_pages))?;
        let before = WalkProgress::of(self.pid()?)?;
        let (record, qemu_cpu_s) = match self.machine {
            Machine::Builtin => (self.migrate(to, &[])?, 0.0),
            Machine::Q35(_) => self.migrate_q35(to)?,
        };
        let after = WalkProgress::of(self.pid()?)?;
        let total_ms = number(&record, "total_ms")?;
        let figures = MigrationMetrics {
            total_ms,
            downtime_ms: number(&record, "blackout_ms")?,
            bytes: number(&record, "bytes_sent")?,
            cpu_s: (number(&record, "source_cpu_ms")? + number(&record, "target_cpu_ms")?) / 1e3 + qemu_cpu_s,
            lost_share: before.lost_share(after, speed, total_ms),
        };
        let MigrationMetrics { downtime_ms: blackout_ms, bytes, cpu_s, .. } = figures;
        println!(
            "poold: {total_ms:.0} ms, {:.0} MiB, {} rounds, CPU {cpu_s:.2} s, verified: {}, {blackout_ms:.1} ms {}",
            bytes / super::MIB,
            record["rounds"],
            record["memory_proved"],
            record["blackout_parts"]
        );
        Ok(figures)
    }

    /// Fails if the guest has detected memory corruption.
    pub fn no_errors(&self) -> Result<()> {
        let errors = self.pool.probe(VM)?.errors;
        ensure!(errors.is_empty(), "the guest detected memory errors: {errors:?}");
        Ok(())
    }
}

/// Returns the numeric field `key` of a migration record.
pub fn number(record: &Value, key: &str) -> Result<f64> {
    record[key].as_f64().with_context(|| format!("no {key} in {record}"))
}
