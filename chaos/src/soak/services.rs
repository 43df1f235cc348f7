//! The daily work of a pool: two containers on a private network, snapshot and backup plans, `apply` and balancing.

use super::Job;
use crate::observation::{ModelEvent, Recorder, Seen};
use anyhow::{Context as _, Result, ensure};
use std::{fs, time::Duration};
use tests::containers::Image;
use tests::{Pool, wait::wait_for};

const CONTAINERS: [&str; 2] = ["server", "client"];
/// Covers the boot of Linux on an emulated CPU.
const DEADLINE: Duration = Duration::from_secs(300);
const STEPS_PER_APPLY: u64 = 4;
/// The number of backups and snapshots that the plans keep.
const KEPT: usize = 2;

pub struct Services<'a> {
    pool: &'a Pool,
    recorder: &'a Recorder,
    round: u64,
    /// The number of lines that the client has synced to its volume.
    synced: u64,
    requests: Job,
    changes: Job,
}

impl<'a> Services<'a> {
    pub fn start(pool: &'a Pool, recorder: &'a Recorder) -> Result<Self> {
        let (requests, changes) = (Job::new("the container's request"), Job::new("apply"));
        let mut services = Self { pool, recorder, round: 0, synced: 0, requests, changes };
        let target = pool.dir().join("nas");
        fs::create_dir(&target)?;
        pool.run(&format!("backup target add nas --folder {0} --key-out {0}.key", target.display()))?;
        pool.json(&["container", "import", &Image::Busybox.docker_archive()?.to_string_lossy()])?;
        pool.run("pool set balance-interval=30s balance-threshold=10")?;
        services.apply()?;
        // The file has no `power`, because `apply` would then hide a failed recovery.
        CONTAINERS.iter().try_for_each(|name| pool.run(&format!("vm start {name}")).map(drop))?;
        services.wait_request()?;
        Ok(services)
    }

    pub fn step(&mut self) {
        let result = self.request();
        self.requests.record(self.recorder, result);
        self.round += 1;
        if self.round.is_multiple_of(STEPS_PER_APPLY) {
            let result = self.apply();
            self.changes.record(self.recorder, result);
        }
    }

    /// Changes the containers' labels, replaces a volume, and balances the hosts.
    fn apply(&self) -> Result<()> {
        let file = self.pool.dir().join("services.yaml");
        fs::write(&file, include_str!("services.yaml").replace("ROUND", &self.round.to_string()))?;
        self.pool.run(&format!("apply --prune --set soak -f {}", file.display()))?;
        self.for_each("volume trash list", "volume trash purge")?;
        self.pool.run("balance run --async").map(drop)
    }

    /// Lets the client fetch a line from the server by name, and append it to its volume.
    fn request(&mut self) -> Result<()> {
        let script = "timeout 20 wget -qO- server/hostname >> /data/lines; lines=$(grep -c server /data/lines); sync; echo $lines";
        let output = self.pool.poolctl(&[
            "--timeout",
            "30s",
            "container",
            "exec",
            "client",
            "--",
            "sh",
            "-ec",
            script,
        ])?;
        let lines = output.ok()?.stdout.trim().parse().context("parse the number of lines")?;
        if lines <= self.synced {
            let text =
                format!("the container has {lines} lines after it added one to {} synced lines", self.synced);
            self.recorder.add(Seen::Model { event: ModelEvent::Unreachable { text } });
        }
        self.synced = lines;
        Ok(())
    }

    fn wait_request(&mut self) -> Result<()> {
        wait_for(DEADLINE, "the client reaches the server", || self.request().map(|()| true))
    }

    /// Checks that the containers work, that the plans have run and pruned, and that the backups are intact.
    pub fn verify(&mut self) -> Result<()> {
        self.wait_request()?;
        for list in ["backup list probe2", "backup list client", "vm snapshots probe1", "vm snapshots server"]
        {
            wait_for(DEADLINE, list, || {
                let names = self.names(list)?;
                ensure!(names.len() == KEPT, "found {names:?}");
                Ok(true)
            })?;
        }
        self.retry("backup verify --all")
    }

    /// Removes what the end of a campaign does not expect.
    pub fn remove(&self) -> Result<()> {
        self.retry("pool set balance-interval=never")?;
        self.for_each("backup plan list", "backup plan delete")?;
        self.retry("backup target remove nas --yes")?;
        for vm in ["probe1", "server"] {
            self.for_each(&format!("vm snapshots {vm}"), "vm delete-snapshot")?;
        }
        CONTAINERS.iter().try_for_each(|name| self.retry(&format!("container rm --force {name}")))?;
        self.for_each("template list", "template delete")?;
        self.for_each("volume trash list", "volume trash purge")
    }

    fn names(&self, list: &str) -> Result<Vec<String>> {
        let output = self.pool.poolctl(&Vec::from_iter(list.split(' ').chain(["-o", "name"])))?.ok()?;
        Ok(output.stdout.lines().map(str::to_owned).collect())
    }

    fn for_each(&self, list: &str, command: &str) -> Result<()> {
        self.names(list)?.iter().try_for_each(|name| self.pool.run(&format!("{command} {name}")).map(drop))
    }

    /// Repeats a command that a running task may block.
    fn retry(&self, line: &str) -> Result<()> {
        wait_for(DEADLINE, line, || self.pool.poolctl(&Vec::from_iter(line.split(' ')))?.ok().map(|_| true))
    }
}
