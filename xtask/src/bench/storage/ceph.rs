//! Runs a local Ceph cluster from Debian's packages, for comparison with a volume that has the same replica count on
//! the same disk.
//!
//! The cluster's settings are in `ceph.conf` in this directory, with a reason for each deviation from Ceph's defaults.

use super::fio::Target;
use crate::build;
use ::tests::Running;
use ::tests::wait::wait_for;
use anyhow::{Context, Result};
use serde_json::Value;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const CONFIG: &str = include_str!("ceph.conf");

const POOL: &str = "bench";
const IMAGE: &str = "bench";
const OSDS: usize = 3;

/// Extra space on each OSD for its own database and log, in addition to the image.
const OSD_SPARE_MIB: u64 = 4096;

/// Number of placement groups that Ceph's autoscaler gives a small pool.
const PLACEMENT_GROUPS: u64 = 32;

/// Timeout for a Ceph daemon to answer and for all placement groups to become clean.
const PATIENCE: Duration = Duration::from_secs(120);

/// A Ceph cluster with one RBD image. Its daemons are killed on drop.
pub struct Ceph {
    daemons: Vec<Running>,
    config: PathBuf,
}

impl Ceph {
    /// Starts a Ceph cluster in `dir` and creates an image of `mib` MiB.
    pub fn start(dir: &Path, mib: u64) -> Result<Self> {
        for name in ["run", "log", "mon.a", "mgr.a"] {
            fs::create_dir_all(dir.join(name)).with_context(|| format!("create {}", dir.display()))?;
        }
        let (fsid, port, config) = (uuid()?, free_port()?, dir.join("ceph.conf"));
        fs::write(&config, fill_in(dir, &fsid, port, (mib + OSD_SPARE_MIB) << 20))?;
        let mut ceph = Self { daemons: Vec::new(), config };
        ceph.start_monitor(dir, &fsid, port)?;
        ceph.start_daemon("ceph-mgr", "a")?;
        for _ in 0..OSDS {
            ceph.start_osd(dir)?;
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
        Target::Rbd { config: self.config.clone(), pool: POOL, image: IMAGE }
    }

    fn start_monitor(&mut self, dir: &Path, fsid: &str, port: u16) -> Result<()> {
        let (map, address) = (dir.join("monmap"), format!("[v2:127.0.0.1:{port}/0]"));
        let mut make = Command::new("monmaptool");
        make.args(["--create", "--fsid", fsid, "--addv", "a", &address]).arg(&map);
        build::run(make.stdout(Stdio::null()))?;
        let mut format = self.command("ceph-mon");
        build::run(format.args(["--mkfs", "-i", "a", "--monmap"]).arg(&map))?;
        self.start_daemon("ceph-mon", "a")?;
        wait_for(PATIENCE, "Ceph's monitor answers", || Ok(self.run(&["mon", "stat"]).is_ok()))
    }

    fn start_osd(&mut self, dir: &Path) -> Result<()> {
        let uuid = uuid()?;
        let id = self.run(&["osd", "new", &uuid])?.trim().to_owned();
        fs::create_dir(dir.join(format!("osd.{id}")))?;
        let mut format = self.command("ceph-osd");
        build::run(format.args(["-i", &id, "--mkfs", "--osd-uuid", &uuid]).stderr(Stdio::null()))?;
        self.start_daemon("ceph-osd", &id)
    }

    fn start_daemon(&mut self, program: &str, id: &str) -> Result<()> {
        let mut command = self.command(program);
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
        let mut command = Command::new(program);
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

fn fill_in(dir: &Path, fsid: &str, port: u16, osd_bytes: u64) -> String {
    let values = [
        ("@fsid@", fsid.to_owned()),
        ("@port@", port.to_string()),
        ("@dir@", dir.display().to_string()),
        ("@osd_bytes@", osd_bytes.to_string()),
    ];
    values.into_iter().fold(CONFIG.to_owned(), |config, (name, value)| config.replace(name, &value))
}

fn uuid() -> Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned())
}

/// Returns an unused TCP port on the loopback interface.
fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ceph is measured with its defaults, so every changed setting must have a comment with the reason.
    #[test]
    fn each_setting_stands_below_its_reason() {
        let config = fill_in(Path::new("/d"), "f", 7, 9);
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
