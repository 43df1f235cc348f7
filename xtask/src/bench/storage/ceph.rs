//! Runs a local Ceph cluster from Debian's packages, for comparison with a volume that has the same replica count on
//! the same disk. Each OSD runs in the network namespace of one of the pool's hosts; the monitor, the manager and the
//! client share the first.
//!
//! The cluster's settings are in `ceph.conf` in this directory, with a reason for each deviation from Ceph's defaults.

use super::fio::Target;
use crate::build;
use ::tests::fabric::in_namespace;
use ::tests::wait::wait_for;
use ::tests::{Pool, Running};
use anyhow::{Context, Result};
use serde_json::Value;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const CONFIG: &str = include_str!("ceph.conf");

const POOL: &str = "bench";
const IMAGE: &str = "bench";
const MONITOR_PORT: u16 = 3300;

/// Extra space on each OSD for its own database and log, in addition to the image.
pub const OSD_SPARE_MIB: u64 = 4096;

/// Number of placement groups that Ceph's autoscaler gives a small pool.
const PLACEMENT_GROUPS: u64 = 32;

/// Timeout for a Ceph daemon to answer and for all placement groups to become clean.
const PATIENCE: Duration = Duration::from_secs(120);

/// A Ceph cluster with one RBD image. Its daemons are killed on drop.
pub struct Ceph {
    daemons: Vec<Running>,
    config: PathBuf,
    /// Network namespace and address of each host.
    hosts: Vec<(String, IpAddr)>,
}

impl Ceph {
    /// Starts a Ceph cluster in `dir` and creates an image of `mib` MiB.
    pub fn start(pool: &Pool, dir: &Path, mib: u64, osd_mib: u64) -> Result<Self> {
        for name in ["run", "log", "mon.a", "mgr.a"] {
            fs::create_dir_all(dir.join(name)).with_context(|| format!("create {}", dir.display()))?;
        }
        let place = |index| Ok((pool.namespaces(index)?.0, pool.host(index).address().ip()));
        let hosts = (0..pool.hosts().len()).map(place).collect::<Result<Vec<_>>>()?;
        let (fsid, config) = (uuid()?, dir.join("ceph.conf"));
        let monitor = SocketAddr::new(hosts[0].1, MONITOR_PORT);
        fs::write(&config, fill_in(dir, &fsid, monitor, osd_mib << 20))?;
        let mut ceph = Self { daemons: Vec::new(), config, hosts };
        ceph.start_monitor(dir, &fsid, monitor)?;
        ceph.start_daemon(0, "ceph-mgr", "a")?;
        for host in 0..ceph.hosts.len() {
            ceph.start_osd(host, dir)?;
        }
        ceph.run(&["osd", "pool", "create", POOL, &PLACEMENT_GROUPS.to_string()])?;
        ceph.run(&["osd", "pool", "application", "enable", POOL, "rbd"])?;
        wait_for(PATIENCE, "all Ceph placement groups are active and clean", || ceph.is_clean())?;
        let mut create = ceph.command("rbd");
        build::run(create.args(["create", "--pool", POOL, "--image", IMAGE, "--size", &mib.to_string()]))?;
        Ok(ceph)
    }

    /// Returns the cluster's RBD image as a fio target.
    pub fn target(&self) -> Target {
        Target::Rbd {
            namespace: self.hosts[0].0.clone(),
            config: self.config.clone(),
            pool: POOL,
            image: IMAGE,
        }
    }

    fn start_monitor(&mut self, dir: &Path, fsid: &str, monitor: SocketAddr) -> Result<()> {
        let (map, address) = (dir.join("monmap"), format!("[v2:{monitor}/0]"));
        let mut make = Command::new("monmaptool");
        make.args(["--create", "--fsid", fsid, "--addv", "a", &address]).arg(&map);
        build::run(make.stdout(Stdio::null()))?;
        let mut format = self.command("ceph-mon");
        build::run(format.args(["--mkfs", "-i", "a", "--monmap"]).arg(&map))?;
        self.start_daemon(0, "ceph-mon", "a")?;
        wait_for(PATIENCE, "Ceph's monitor answers", || Ok(self.run(&["mon", "stat"]).is_ok()))
    }

    fn start_osd(&mut self, host: usize, dir: &Path) -> Result<()> {
        let uuid = uuid()?;
        let id = self.run(&["osd", "new", &uuid])?.trim().to_owned();
        fs::create_dir(dir.join(format!("osd.{id}")))?;
        let mut format = self.command("ceph-osd");
        build::run(format.args(["-i", &id, "--mkfs", "--osd-uuid", &uuid]).stderr(Stdio::null()))?;
        self.start_daemon(host, "ceph-osd", &id)
    }

    fn start_daemon(&mut self, host: usize, program: &str, id: &str) -> Result<()> {
        let mut command = self.command_at(host, program);
        command.args(["-f", "-i", id]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.daemons.push(Running(command.spawn().with_context(|| format!("start {program}"))?));
        Ok(())
    }

    fn is_clean(&self) -> Result<bool> {
        let status: Value = serde_json::from_str(&self.run(&["status", "--format", "json"])?)?;
        let groups = &status["pgmap"];
        let states = groups["pgs_by_state"].as_array().into_iter().flatten();
        let clean = states.filter(|state| state["state_name"] == "active+clean");
        let clean: u64 = clean.filter_map(|state| state["count"].as_u64()).sum();
        // Also require the expected number of placement groups, because Ceph's manager learns of new ones with a delay.
        Ok(clean >= PLACEMENT_GROUPS && groups["num_pgs"] == clean)
    }

    fn command(&self, program: &str) -> Command {
        self.command_at(0, program)
    }

    fn command_at(&self, host: usize, program: &str) -> Command {
        let mut command = in_namespace(&self.hosts[host].0, Path::new(program));
        command.arg("--conf").arg(&self.config);
        command
    }

    /// Runs the `ceph` command and returns its standard output.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.command("ceph");
        let output =
            ::tests::output::run(command.args(["--connect-timeout", "5"]).args(arguments), PATIENCE)?;
        Ok(output.ok()?.stdout)
    }
}

fn fill_in(dir: &Path, fsid: &str, monitor: SocketAddr, osd_bytes: u64) -> String {
    let values = [
        ("@fsid@", fsid.to_owned()),
        ("@monitor@", monitor.to_string()),
        ("@dir@", dir.display().to_string()),
        ("@osd_bytes@", osd_bytes.to_string()),
    ];
    values.into_iter().fold(CONFIG.to_owned(), |config, (name, value)| config.replace(name, &value))
}

fn uuid() -> Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ceph is measured with its defaults, so every changed setting must have a comment with the reason.
    #[test]
    fn each_setting_stands_below_its_reason() {
        let config = fill_in(Path::new("/d"), "f", SocketAddr::from(([10, 0, 0, 1], 7)), 9);
        let settings = config.lines().filter(|line| !line.starts_with('#'));
        assert!(!settings.clone().any(|line| line.contains('@')), "{config}");
        for paragraph in config.split("\n\n").filter(|paragraph| paragraph.contains(" = ")) {
            let mut lines = paragraph.lines().filter(|line| !line.starts_with('['));
            assert!(
                lines.next().is_some_and(|line| line.starts_with('#')),
                "setting without an explanation: {paragraph}"
            );
        }
    }
}
