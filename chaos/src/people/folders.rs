//! Operator mistakes with copied data directories: restoring an old copy, or starting one on another machine.

use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::path::PathBuf;
use tests::Host;
use tests::disks::copy_folder;
use tests::wait::wait_for;

use super::{PATIENCE, Person, Unchanged};
use crate::members;

/// Part of the error message with which a daemon refuses to start from an outdated data directory.
const IS_OLD: &str = "is an old copy";

/// The message of a daemon whose peers did not answer at startup, and which later finds that its host was also started
/// on another machine.
const IS_ELSEWHERE: &str = "a copy of its data directory is in use elsewhere";

/// A copy of a data directory that is deleted when dropped.
struct DataDirCopy(PathBuf);

impl DataDirCopy {
    fn of(person: &Person<'_>, host: &Host, age: &str) -> Result<Self> {
        let aside = Self(person.pool().dir().join(format!("{}.{age}", host.name())));
        copy_folder(host.data_dir(), &aside.0)?;
        Ok(aside)
    }
}

impl Drop for DataDirCopy {
    fn drop(&mut self) {
        // Ignore errors: anything left over is removed with the chaos run's directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Person<'_> {
    /// Checks that a daemon refuses to start and changes nothing.
    fn does_not_start(&self, host: &Host, why: &str) -> Result<String> {
        let data = host.data_dir().to_string_lossy().into_owned();
        let serve = || self.pool().poold_at(host.index(), &["serve", "--data", &data]);
        self.refused(serve, (4, why), Unchanged::Folder(host.data_dir()))
    }

    /// Checks that a daemon whose data directory is in use elsewhere exits, either before serving or as soon as it
    /// learns of the other machine.
    fn gives_way(&self, host: &Host) -> Result<()> {
        let data = host.data_dir().to_string_lossy().into_owned();
        let ended = self.pool().poold_at(host.index(), &["serve", "--data", &data])?.expect_code(4)?;
        ensure!([IS_OLD, IS_ELSEWHERE].iter().any(|word| ended.stderr.contains(word)), "{}", ended.stderr);
        // Start the daemon again, to check that its contact with the pool has not made its duplicate data directory
        // count as the newer one.
        self.does_not_start(host, IS_OLD).map(drop)
    }

    /// Replaces a host whose data directory is lost: forgets it, and rejoins it with an empty directory.
    fn replace_host(&self, host: &Host) -> Result<()> {
        members::replace(self.pool(), self.recorder(), host)?;
        self.add_disk_again(host)
    }
}

pub(super) fn old(person: &Person<'_>) -> Result<()> {
    let host = person.victim()?;
    host.kill9_host()?;
    let old = DataDirCopy::of(person, host, "old")?;
    let before = host.counted_start();
    host.start_daemon()?;
    wait_for(PATIENCE, "its start is counted", || Ok(host.counted_start() > before))?;
    person.people.wait_healthy()?;
    host.kill9_host()?;
    let newest = DataDirCopy::of(person, host, "newest")?;
    copy_folder(&old.0, host.data_dir())?;
    let said = person.does_not_start(host, IS_OLD)?;
    ensure!(said.contains("host forget") && said.contains("newest data directory"), "no remedy: {said}");
    if person.variant(2) == 0 {
        copy_folder(&newest.0, host.data_dir())?;
        host.start_daemon()
    } else {
        person.replace_host(host)
    }
}

pub(super) fn cloned(person: &Person<'_>) -> Result<()> {
    let (pool, original) = (person.pool(), person.victim()?);
    let machine = members::spare(pool, person.recorder())?;
    original.kill9_host()?;
    copy_folder(original.data_dir(), machine.data_dir())?;
    if person.variant(2) == 0 {
        // The original host starts first, which makes the copy of its data directory outdated.
        let before = original.counted_start();
        original.start_daemon()?;
        wait_for(PATIENCE, "its start is counted", || Ok(original.counted_start() > before))?;
        // The clone of the host must wait for the original's IP address, which is in its configuration but not on its
        // machine.
        person.waits_for_address(machine, original.address())?;
        machine.configure("listen", machine.address().to_string())?;
        person.does_not_start(machine, IS_OLD)?;
        // Do as the error message advises: join the machine again with an empty data directory.
        machine.wipe()?;
        members::join(pool, machine)?;
        return members::remove(pool, machine);
    }
    // Second variant: the machine with the copied data directory starts before the original host, and without that
    // host's disks.
    person.unplug(original)?;
    machine.configure("listen", machine.address().to_string())?;
    machine.start_daemon()?;
    wait_for(PATIENCE, "the pool finds the host at the other machine", || {
        let shown = pool.json(&["host", "show", original.name()])?;
        Ok(shown["state"] == "up" && shown["address"] == machine.address().to_string())
    })?;
    person.gives_way(original)?;
    // Follow the advice in the daemon's error message: copy the newest data directory, which is the cloned machine's,
    // back to the original host.
    machine.kill9_host()?;
    copy_folder(machine.data_dir(), original.data_dir())?;
    machine.wipe()?;
    person.replug(original)?;
    original.configure("listen", original.address().to_string())?;
    original.start_daemon().context("start the original with the newest folder")
}
