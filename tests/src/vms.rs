//! Helpers that manage a test pool's VMs, volumes and images through `poolctl`.

use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::time::Duration;

use crate::guest::probe::{self, Summary};
use crate::process::VmProcess;
use crate::wait::{wait_for, wait_until};
use crate::{Pool, build_probe};

/// Settings of a test VM, which boots the probe guest as its kernel.
#[derive(Debug, Clone)]
pub struct VmSpec<'a> {
    pub name: &'a str,
    /// Memory size in command-line syntax, e.g. `64MiB`.
    pub memory: &'a str,
    /// Names of the volumes to attach as disks.
    pub disks: &'a [&'a str],
    /// Kernel command line, which selects the probe guest's workload.
    pub cmdline: &'a str,
    /// High-availability policy: `restart` or `none`.
    pub ha: &'a str,
}

/// Timeout for a guest to boot, verify its disk and send a heartbeat, on two shared cores.
pub const BOOT_DEADLINE: Duration = Duration::from_secs(120);

/// Image name under which the probe guest is imported.
pub const PROBE_IMAGE: &str = "probe";

/// Light probe workload that suits any test: a small working set and steady disk writes, at four iterations per second.
/// Each iteration is expensive on an emulated CPU, and all tests share two cores.
pub const PROBE_LIGHT: &str = "wss=1M rate=4M disk=1";

/// Like [`PROBE_LIGHT`] without disk writes, for a guest that only has to run. Without a `rate`, it would occupy a core.
pub const PROBE_IDLE: &str = "wss=1M,rate=4M";

/// Like [`PROBE_LIGHT`], but busy-waiting, so that a running guest always accumulates visible CPU time, however fast
/// the machine is.
pub const PROBE_BUSY: &str = "wss=1M rate=16M disk=1 busy=1";

/// Returns the numeric part of the ID in a VM's JSON from `poolctl`.
#[must_use]
pub fn vm_number(vm: &Value) -> Option<u64> {
    vm["id"].as_str()?.strip_prefix("vm-")?.parse().ok()
}

impl Pool {
    /// Runs `poolctl` with the words of a line, and returns its JSON output.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn run(&self, line: &str) -> Result<Value> {
        self.json(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs `poolctl` with the words of a line, and expects it to fail with `reason`.
    ///
    /// # Errors
    /// Fails if the command succeeds or names another reason.
    pub fn refuses(&self, line: &str, reason: &str) -> Result<()> {
        let output = self.poolctl(&line.split(' ').collect::<Vec<_>>())?;
        anyhow::ensure!(
            output.code != 0 && output.stderr.contains(reason),
            "{line}: {}: {}",
            output.code,
            output.stderr
        );
        Ok(())
    }

    /// Kills the first host, and recovers the pool on it from a backup of the pool state. Returns the printed plan.
    ///
    /// # Errors
    /// Fails if the recovery fails or the host does not come up.
    pub fn recover_from(&self, backup: &std::path::Path) -> Result<String> {
        let host = self.host(0);
        host.kill9_host()?;
        let (data, backup) = (host.data_dir().to_string_lossy(), backup.to_string_lossy());
        let arguments = ["recover", "--data", &data, "--from", &backup, "--the-majority-is-gone"];
        let plan = self.poold_at(0, &arguments)?.ok()?.stderr;
        host.start_daemon()?;
        self.wait_hosts_up()?;
        Ok(plan)
    }

    /// Creates and starts a probe VM with one volume that has a replica per host, up to three. Waits for the first
    /// heartbeat and acknowledged write.
    ///
    /// # Errors
    /// Fails if any setup step fails.
    pub fn start_probe(
        &self,
        name: &str,
        memory: &str,
        cmdline: &str,
        host: Option<&str>,
    ) -> Result<Summary> {
        if !self.items(&["image", "list"])?.iter().any(|image| image["name"] == PROBE_IMAGE) {
            self.import_probe()?;
        }
        let disk = format!("{name}-disk");
        self.create_volume(&disk, "16MiB", u32::try_from(self.hosts().len().min(3))?)?;
        self.create_vm(&VmSpec { name, memory, disks: &[&disk], cmdline, ha: "restart" })?;
        self.start_vm(name, host)?;
        self.wait_probe(name, BOOT_DEADLINE, "boots and writes", |now| now.beat > 0 && now.acked > 0)
    }

    /// Imports the probe guest as an image.
    ///
    /// # Errors
    /// Fails if the probe guest can't be built or imported.
    pub fn import_probe(&self) -> Result<()> {
        let path = build_probe()?;
        let path = path.to_str().context("the path of the probe guest is text")?;
        self.json(&["image", "import", PROBE_IMAGE, path]).map(drop)
    }

    /// Creates a volume.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn create_volume(&self, name: &str, size: &str, replicas: u32) -> Result<Value> {
        self.json(&["volume", "create", name, "--size", size, "--replicas", &replicas.to_string()])
    }

    /// Waits until a volume has exactly `replicas` replicas and all of them are in sync.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_in_sync(&self, volume: &str, replicas: usize, deadline: Duration) -> Result<()> {
        wait_for(deadline, &format!("all {replicas} replicas of {volume} are in sync"), || {
            let volume = self.json(&["volume", "show", volume])?;
            let found = volume["replicas"].as_array().context("a volume has replicas")?;
            Ok(found.len() == replicas && found.iter().all(|replica| replica["state"] == "in-sync"))
        })
    }

    /// Returns the hosts that have a replica of a volume.
    ///
    /// # Errors
    /// Fails if the volume is unknown or has no replica.
    pub fn replica_hosts(&self, volume: &str) -> Result<Vec<&crate::Host>> {
        let shown = self.json(&["volume", "show", volume])?;
        let replicas = shown["replicas"].as_array().filter(|it| !it.is_empty());
        let replicas = replicas.with_context(|| format!("{volume} has no replica"))?;
        replicas.iter().map(|it| self.host_named(it["host"].as_str().unwrap_or_default())).collect()
    }

    /// Creates a VM that boots the probe guest.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn create_vm(&self, spec: &VmSpec<'_>) -> Result<Value> {
        let mut arguments = vec!["vm", "create", spec.name, "--vcpus", "1", "--memory", spec.memory];
        arguments.extend(["--kernel", PROBE_IMAGE, "--cmdline", spec.cmdline, "--ha", spec.ha]);
        arguments.extend(self.probe_machine());
        for disk in spec.disks {
            arguments.extend(["--disk", disk]);
        }
        self.json(&arguments)
    }

    /// Starts a VM and waits until it runs.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn start_vm(&self, name: &str, host: Option<&str>) -> Result<()> {
        if !self.is_emulated() {
            skip::check(skip::Need::Kvm)?;
        }
        let mut arguments = vec!["vm", "start", name];
        arguments.extend(host.map(|host| ["--host", host]).into_iter().flatten());
        self.json(&arguments).map(drop)
    }

    /// Returns the JSON output of `vm show`.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn vm(&self, name: &str) -> Result<Value> {
        self.json(&["vm", "show", name])
    }

    /// Returns the name of the host that the VM is placed on.
    ///
    /// # Errors
    /// Fails if the VM has no placement.
    pub fn vm_host(&self, name: &str) -> Result<String> {
        let vm = self.vm(name)?;
        match vm["host"].as_str() {
            Some(host) if !host.is_empty() => Ok(host.to_owned()),
            _ => bail!("vm {name} has no host: {vm}"),
        }
    }

    /// Returns the VM's current process, which is the one with the highest epoch on its host.
    ///
    /// # Errors
    /// Fails if the VM's host has no process for it.
    pub fn vm_process(&self, name: &str) -> Result<VmProcess> {
        let vm = self.vm(name)?;
        let id = vm_number(&vm).with_context(|| format!("no id in {vm}"))?;
        let host = vm["host"].as_str().unwrap_or_default();
        let processes = self.host_named(host)?.vm_processes();
        let newest =
            processes.into_iter().filter(|process| process.vm == id).max_by_key(|process| process.epoch);
        newest.with_context(|| format!("no process of vm {name} at {host}"))
    }

    /// Returns the retained serial console log of the VM.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn console(&self, name: &str) -> Result<String> {
        Ok(self.poolctl(&["console", "log", name])?.ok()?.stdout)
    }

    /// Returns a summary of the probe guest's console output.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn probe(&self, name: &str) -> Result<Summary> {
        Ok(Summary::of(&probe::parse(&self.console(name)?)))
    }

    /// Waits until the probe guest's summary satisfies `holds`, and returns the summary.
    ///
    /// # Errors
    /// Fails on timeout, or immediately if the guest reports an inconsistency.
    pub fn wait_probe(
        &self,
        name: &str,
        deadline: Duration,
        what: &str,
        mut holds: impl FnMut(&Summary) -> bool,
    ) -> Result<Summary> {
        let summary = wait_until(deadline, &format!("vm {name}: {what}"), || {
            let summary = self.probe(name)?;
            Ok((!summary.errors.is_empty() || holds(&summary)).then_some(summary))
        })
        .with_context(|| self.describe(name))?;
        if !summary.errors.is_empty() {
            bail!("vm {name} found itself damaged: {:?}", summary.errors);
        }
        Ok(summary)
    }

    /// Waits for `more` further heartbeats of the probe guest.
    ///
    /// # Errors
    /// Fails in the same cases as [`Pool::wait_probe`].
    pub fn wait_beats(&self, name: &str, more: u64, deadline: Duration) -> Result<Summary> {
        let before = self.probe(name).map(|summary| summary.beat).unwrap_or(0);
        self.wait_probe(name, deadline, &format!("beats {more} times more"), |now| now.beat >= before + more)
    }

    /// Formats a VM's state and the tail of its console for a test failure message.
    fn describe(&self, name: &str) -> String {
        let vm = self.vm(name).map_or_else(|error| format!("{error:#}"), |vm| vm.to_string());
        let console = self.console(name).unwrap_or_default();
        let tail: Vec<&str> = console.lines().rev().take(5).collect();
        format!("vm: {vm}\nend of its console, newest first: {tail:#?}")
    }
}
