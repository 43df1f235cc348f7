//! Random changes and faults around runs. Every backup that was reported as done must equal a model of the volume.

use super::support::{Folder, MIB, noise, restored, text};
use anyhow::Result;
use std::fs;
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Pool, in_turn, nbd::qemu_io, pool::Timing};

const ROUNDS: usize = 30;
const BLOCK: usize = 4096;

/// The expected content of the volume `data` and of its snapshots.
struct Model<'a> {
    pool: &'a Pool,
    random: blake3::OutputReader,
    content: Vec<u8>,
    snapshots: Vec<Vec<u8>>,
}

impl Model<'_> {
    fn below(&mut self, bound: usize) -> usize {
        let mut bytes = [0; 8];
        self.random.fill(&mut bytes);
        usize::from_le_bytes(bytes) % bound
    }

    fn change(&mut self) -> Result<()> {
        match self.below(4) {
            0 => {
                self.pool.run(&format!("volume snapshot data s{}", self.snapshots.len()))?;
                self.snapshots.push(self.content.clone());
            }
            1 if !self.snapshots.is_empty() => {
                let (number, size) = (self.below(self.snapshots.len()), self.content.len());
                self.pool.run(&format!("volume revert data@s{number}"))?;
                self.content.clone_from(&self.snapshots[number]);
                self.content.resize(size, 0);
            }
            2 => {
                let size = self.content.len() + BLOCK * (1 + self.below(700));
                self.pool.run(&format!("volume resize data {size}B"))?;
                self.content.resize(size, 0);
            }
            _ => {}
        }
        let uri = self.pool.serve_nbd("data", self.pool.host(self.below(3)).name())?;
        (0..3).try_for_each(|_| self.write_or_discard(&uri))?;
        self.pool.run("volume nbd data --stop").map(drop)
    }

    fn write_or_discard(&mut self, uri: &str) -> Result<()> {
        let start = BLOCK * self.below(self.content.len() / BLOCK);
        let length = (BLOCK << self.below(12)).min(self.content.len() - start);
        let (command, data) = match self.below(3) {
            0 => ("discard".to_owned(), vec![0; length]),
            _ => {
                let (file, data) =
                    (self.pool.dir().join("pattern"), noise(&self.below(usize::MAX).to_string(), length));
                fs::write(&file, &data)?;
                (format!("write -s {}", file.display()), data)
            }
        };
        self.content[start..start + length].copy_from_slice(&data);
        qemu_io(uri, &[&format!("{command} {start} {length}"), "flush"]).map(drop)
    }

    /// Kills a part of the host that runs a task, unless the task ends first.
    fn disturb(&mut self, task: &str) -> Result<()> {
        let task = wait_until(PATIENCE, "the task is assigned", || {
            Ok(Some(self.pool.run(&format!("task show {task}"))?)
                .filter(|it| it["executor"] != "" || it["state"] != "running"))
        })?;
        let Ok(host) = self.pool.host_named(text(&task["executor"])) else { return Ok(()) };
        match self.below(5) {
            0 => host.daemon().iter().flat_map(|it| it.backup_processes()).try_for_each(|it| it.kill9())?,
            1 => host.volume_processes().iter().try_for_each(|it| it.kill9())?,
            2 => host.kill9_daemon().and_then(|()| host.start_daemon())?,
            3 => host.kill9_host().and_then(|()| host.start_daemon())?,
            _ => {}
        }
        self.pool.wait_hosts_up()
    }
}

#[test]
#[ignore = "makes 30 runs with faults: `cargo xtask test --long`"]
fn every_completed_backup_equals_the_volume_of_its_time() -> Result<()> {
    let _turn = in_turn();
    let pool = &Pool::builder().hosts(3).timing(Timing::Default).start()?;
    let target = Folder::add(pool)?;
    pool.run("backup target set nas --bandwidth 4MiB")?;
    pool.create_volume("data", "40MiB", 3)?;
    let seed = std::env::var("SEED").unwrap_or_default();
    let random = blake3::Hasher::new().update(seed.as_bytes()).finalize_xof();
    let mut model = Model { pool, random, content: vec![0; 40 * MIB], snapshots: Vec::new() };
    let mut backups = Vec::new();
    for round in 0..ROUNDS {
        model.change()?;
        let task = pool.run("backup run data --async")?;
        model.disturb(text(&task["id"]))?;
        pool.run(&format!("task wait {}", text(&task["id"])))?;
        let backup = pool.run("backup show data@latest")?;
        assert!(target.disk_by_restic(&backup, 0)? == model.content, "round {round}: {backup}");
        backups.push((format!("data@{}", text(&backup["id"])), blake3::hash(&model.content)));
        if model.below(3) == 0 {
            pool.run(&format!("backup delete {} --yes", backups.remove(model.below(backups.len())).0))?;
            pool.run("backup prune data")?;
        }
        wait_for(PATIENCE, "the replicas are in sync", || {
            Ok(pool.run("volume show data")?["health"] == "healthy")
        })?;
    }
    for (backup, hash) in backups {
        assert_eq!(blake3::hash(&restored(pool, &backup, 0)?), hash, "{backup}");
    }
    pool.run("backup verify data --all").map(drop)
}
