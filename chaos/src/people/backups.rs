//! Recovery of a pool from an outdated backup: newer volumes stay on the disks and can be restored.
//!
//! This uses a separate small pool, since the campaign's clients would otherwise report the objects created after the
//! backup as lost.

use anyhow::{Result, ensure};
use std::fs;
use tests::wait::wait_until;
use tests::{Host, Output, Pool, output};

use super::{OWN, PATIENCE, Person};
use crate::members;

/// Size in bytes of each volume in the single-host test pool.
const BYTES: usize = 2 << 20;

/// A single-host pool on a spare machine of the campaign's pool.
struct SmallPool<'a> {
    pool: &'a Pool,
    host: &'a Host,
}

impl<'a> SmallPool<'a> {
    fn found(pool: &'a Pool, host: &'a Host) -> Result<Self> {
        let (data, listen) = (data_of(host), host.address().to_string());
        let found = ["init", "--data", &data, "--name", "small", "--host-name", "first", "--listen", &listen];
        pool.poold_at(host.index(), &found)?.ok()?;
        host.start_daemon()?;
        Ok(Self { pool, host })
    }

    /// Runs `poolctl` as the small pool's administrator, retrying while the pool starts up.
    fn ask(&self, words: &[&str]) -> Result<Output> {
        let config = self.host.data_dir().join("admin.toml");
        wait_until(PATIENCE, "the small pool does what it is asked for", || {
            output::run(&mut self.pool.poolctl_command_as(&config, words), PATIENCE)?.ok().map(Some)
        })
    }

    /// Returns the path of a scratch file that doesn't exist yet.
    fn file(&self, name: &str) -> String {
        let path = self.pool.dir().join(format!("{OWN}small-{name}"));
        // Remove any file that an earlier run of this operator-mistake scenario has left behind.
        let _ = fs::remove_file(&path);
        path.to_string_lossy().into_owned()
    }

    /// Imports a volume filled with `byte`.
    fn import(&self, name: &str, byte: u8) -> Result<()> {
        let file = self.file(&format!("{name}.raw"));
        fs::write(&file, vec![byte; BYTES])?;
        self.ask(&["volume", "import", name, &file, "--replicas", "1"]).map(drop)
    }

    fn back_up(&self, name: &str) -> Result<String> {
        let file = self.file(name);
        self.ask(&["pool", "backup", &file])?;
        Ok(file)
    }

    /// Recovers the pool from a backup and returns the command's messages.
    fn recover(&self, backup: &str) -> Result<String> {
        self.host.kill9_host()?;
        let data = data_of(self.host);
        let recover = ["recover", "--data", &data, "--from", backup, "--the-majority-is-gone"];
        let said = self.pool.poold_at(self.host.index(), &recover)?.ok()?.stderr;
        self.host.start_daemon()?;
        Ok(said)
    }

    /// Checks that a volume is filled with `byte`.
    fn check(&self, name: &str, byte: u8) -> Result<()> {
        let file = self.file(&format!("{name}.out"));
        self.ask(&["volume", "export", name, &file])?;
        ensure!(fs::read(&file)? == vec![byte; BYTES], "volume {name} is not what it was");
        Ok(())
    }
}

fn data_of(host: &Host) -> String {
    host.data_dir().to_string_lossy().into_owned()
}

pub(super) fn old(person: &Person<'_>) -> Result<()> {
    let host = members::spare(person.pool(), person.recorder())?;
    let small = SmallPool::found(person.pool(), host)?;
    small.import("before", 0x11)?;
    let old = small.back_up("old.backup")?;
    small.import("since", 0x22)?;
    let new = small.back_up("new.backup")?;
    let said = small.recover(&old)?;
    ensure!(said.contains("volume since: newer than the backup"), "{said}");
    small.check("before", 0x11)?;
    if person.variant(2) == 0 {
        // Variant 1: the operator restores the newer volume from lost-found data, as the recovery command's output
        // advises.
        let id = wait_until(PATIENCE, "the newer volume is listed", || {
            let list = small.ask(&["volume", "lost-found", "list", "-o", "json"])?.json()?;
            Ok(list["items"][0]["id"].as_str().map(ToOwned::to_owned))
        })?;
        small.ask(&["volume", "lost-found", "restore", &id, "first", "since"])?;
    } else {
        // Variant 2: the operator finds the newer backup and recovers the pool again from it.
        small.recover(&new)?;
    }
    small.check("since", 0x22)?;
    small.check("before", 0x11)?;
    host.wipe()
}
