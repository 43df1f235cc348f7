//! Injects operator mistakes, then recovers from each by following the product's messages.
//!
//! ```text
//!  healthy pool ─▶ a mistake ─▶ the product refuses it, or names the problem ─▶ the operator follows the message ─▶ healthy pool
//!                                           └ a refused command changes nothing (I8)
//! ```
//! - [`disks`]: disks that are unmounted, emptied, replaced, swapped or restored from an old copy.
//! - [`folders`]: data directories that are restored from an old copy, or copied to another machine.
//! - [`recoveries`]: the pool is recovered twice, with a wrong name, or from the wrong host; [`backups`]: from an old backup.
//! - [`hosts`]: hosts that are renamed, readdressed, never started, or have a wrong clock.
//! - [`clients`]: commands with a name prefix, and commands that are interrupted.
//! - [`table`]: the summary of outcomes for each kind of mistake.
//!
//! Invariants: every mistake starts on a healthy pool, since a second fault could legitimately lose data. The load
//! keeps running meanwhile. Recovery uses only the commands and messages available to an operator.

mod backups;
mod clients;
mod disks;
mod folders;
mod hosts;
mod recoveries;
pub mod table;

use anyhow::{Context, Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tests::wait::{wait_for, wait_until};
use tests::{Host, Output, Pool};

use crate::fault::Fault;
use crate::mistake::Mistake;
use crate::observation::{Recorder, Seen};
use crate::{disk_faults, finale, members, stamps};
use disks::Slot;

/// Timeout for each wait on the pool. It is several times what failure detection, an election, a boot or a small resync
/// takes on two busy cores.
const PATIENCE: Duration = Duration::from_secs(120);

/// Name prefix of the objects that the operator mistake scenarios create. No other client touches these objects.
const OWN: &str = "people-";

/// Entries of a data directory that are excluded from comparisons, because they change even while the host is down or
/// its log is only read.
const VOLATILE_ENTRIES: [&str; 5] = ["raft", "vms", "run", "log", "lock"];

/// Injects operator mistakes into one pool.
#[derive(Debug)]
pub struct People<'a> {
    pool: &'a Pool,
    recorder: &'a Recorder,
    vms: &'a [String],
    /// The extra disk of each host.
    slots: RefCell<Vec<Slot>>,
}

/// Number of spare machines needed by the simulated operator mistakes that involve installing a new host.
pub const SPARES: usize = 1;

impl<'a> People<'a> {
    /// Gives each host an extra disk for the disk mistakes. Call before creating volumes, so that their replicas are
    /// placed on those disks.
    ///
    /// # Errors
    /// Fails if a disk can't be created or the pool refuses it.
    pub fn new(pool: &'a Pool, recorder: &'a Recorder, vms: &'a [String]) -> Result<Self> {
        let members = pool.hosts().iter().filter(|host| host.is_member());
        let slots = members.map(|host| Slot::new(pool, host)).collect::<Result<_>>()?;
        Ok(Self { pool, recorder, vms, slots: RefCell::new(slots) })
    }

    /// Simulates an operator mistake, follows the advice in poold's messages, and waits until the pool is healthy,
    /// recording any failure. `nth` selects the host and the mistake's variant.
    pub fn make(&self, number: usize, mistake: Mistake, nth: u64) {
        let before = self.wait_healthy().context("before the mistake");
        let (fault, struck) = (Fault::Mistake { mistake, nth }, mistake.says().to_owned());
        self.recorder.add(Seen::FaultBegins { number, fault, struck });
        let person = Person { people: self, nth, random: RefCell::new(StdRng::seed_from_u64(nth)) };
        let done = before.and_then(|()| person.make(mistake)).and_then(|()| self.wait_healthy());
        if let Err(error) = done {
            let what = format!("fault {number} ({}): {error:#}", mistake.name());
            self.recorder.add(Seen::Stuck { what });
            self.tidy_up();
        }
        self.recorder.add(Seen::FaultEnds { number });
    }

    /// Waits until all hosts and disks are up, the guests send heartbeats, and the volumes in use have all their
    /// replicas.
    fn wait_healthy(&self) -> Result<()> {
        for host in self.pool.hosts().iter().filter(|host| host.is_member()) {
            self.pool.wait_host_state(host.name(), "up", PATIENCE)?;
        }
        wait_for(PATIENCE, "every disk is up", || {
            Ok(self.pool.items(&["disk", "list"])?.iter().all(|disk| disk["state"] == "up"))
        })?;
        self.vms.iter().try_for_each(|vm| finale::wait_beating(self.pool, vm, PATIENCE).map(drop))?;
        wait_until(PATIENCE, "every volume that is used has all its copies", || {
            let volumes = self.pool.items(&["volume", "list"])?;
            let is_used =
                |name: &str| name.ends_with("-disk") || name.ends_with("-firmware") || name == stamps::VOLUME;
            let ill = volumes
                .iter()
                .find(|it| it["name"].as_str().is_some_and(is_used) && it["health"] != "healthy");
            ensure!(ill.is_none(), "{}", ill.cloned().unwrap_or_default());
            Ok(Some(()))
        })
    }

    /// Repairs the pool as far as possible after it failed to recover, so that the next operator error can be injected.
    fn tidy_up(&self) {
        for host in self.pool.hosts().iter().filter(|host| host.is_member() && host.daemon().is_none()) {
            host.start_daemon().ok();
        }
        for slot in self.slots.borrow_mut().iter_mut() {
            self.recorder.add(Seen::NewStore { host: self.pool.host(slot.host()).name().to_owned() });
            slot.reset(self.pool).ok();
        }
        if let Ok(spare) = members::spare(self.pool, self.recorder) {
            spare.wipe().ok();
        }
    }
}

/// A simulated operator, created to make one mistake.
#[derive(Debug)]
struct Person<'a> {
    people: &'a People<'a>,
    nth: u64,
    random: RefCell<StdRng>,
}

/// The state that a refused command must leave unchanged.
#[derive(Debug, Clone, Copy)]
enum Unchanged<'a> {
    /// The pool's hosts and disks, and the objects that the operator scenarios created. Other objects are excluded,
    /// because the background load changes them.
    Pool,
    /// The data directory of a host whose daemon is down.
    Folder(&'a Path),
}

impl Person<'_> {
    fn make(&self, mistake: Mistake) -> Result<()> {
        match mistake {
            Mistake::DiskNotMounted => disks::not_mounted(self),
            Mistake::DiskEmptied => disks::emptied(self),
            Mistake::DiskReplaced => disks::replaced(self),
            Mistake::DisksMixedUp => disks::mixed_up(self),
            Mistake::OldDisk => disks::old(self),
            Mistake::StoreEmptied => disks::store_emptied(self),
            Mistake::OldDataFolder => folders::old(self),
            Mistake::HostCloned => folders::cloned(self),
            Mistake::OldBackup => backups::old(self),
            Mistake::RecoveredTwice => recoveries::twice(self),
            Mistake::RecoveryWithWrongName => recoveries::with_wrong_name(self),
            Mistake::RecoveryFromWrongHost => recoveries::from_wrong_host(self),
            Mistake::HostRenamed => hosts::renamed(self),
            Mistake::HostReaddressed => hosts::readdressed(self),
            Mistake::HostNeverStarted => hosts::never_started(self),
            Mistake::ClockAtInstallation => hosts::clock_at_installation(self),
            Mistake::NamesArePrefixes => clients::half_names(self),
            Mistake::ClientInterrupted => clients::interrupted(self),
        }
    }

    fn pool(&self) -> &Pool {
        self.people.pool
    }

    fn recorder(&self) -> &Recorder {
        self.people.recorder
    }

    /// Selects which of `count` variants of the current operator mistake to simulate.
    fn variant(&self, count: u64) -> u64 {
        self.nth % count
    }

    /// Picks a random member host, and waits until each volume with a replica on it has an in-sync replica on another
    /// host.
    fn victim(&self) -> Result<&Host> {
        let members = self.pool().hosts().iter().filter(|host| host.is_member());
        let host = members.choose(&mut *self.random.borrow_mut()).context("the pool has hosts")?;
        wait_until(PATIENCE, "others have all that is at the host", || {
            disk_faults::check_others_in_sync(self.pool(), host).map(Some)
        })?;
        Ok(host)
    }

    /// Runs a command that must fail with the given exit code and message, and change nothing. Returns its error
    /// output.
    fn refused(
        &self,
        output: impl Fn() -> Result<Output>,
        says: (i32, &str),
        kept: Unchanged<'_>,
    ) -> Result<String> {
        let before = self.content(kept)?;
        let output = output()?;
        let after = self.content(kept)?;
        let (command, said) = (output.command.clone(), output.stderr.clone());
        self.recorder().add(Seen::Refused { command, said: said.trim().to_owned(), before, after });
        let (code, word) = says;
        let output = output.expect_code(code)?;
        ensure!(said.contains(word), "`{}` does not say `{word}`: {said}", output.command);
        Ok(said)
    }

    fn content(&self, kept: Unchanged<'_>) -> Result<Vec<String>> {
        match kept {
            Unchanged::Folder(folder) => {
                let mut found = Vec::new();
                files_below(folder, &mut found);
                found.sort();
                Ok(found)
            }
            Unchanged::Pool => wait_until(PATIENCE, "the pool tells what it has", || {
                let mut found = Vec::new();
                for host in self.pool().items(&["host", "list"])? {
                    found.push(format!("host {} {} {}", host["id"], host["name"], host["address"]));
                }
                for disk in self.pool().items(&["disk", "list"])? {
                    found.push(format!("disk {} {}", disk["id"], disk["name"]));
                }
                for kind in ["volume", "snapshot", "vm"] {
                    let items = self.pool().items(&[kind, "list"])?;
                    let is_own = |it: &&serde_json::Value| {
                        let of = it["volume"].as_str().or(it["name"].as_str());
                        of.is_some_and(|name| name.starts_with(OWN))
                    };
                    let size = |it: &serde_json::Value| it["size_bytes"].to_string();
                    found.extend(
                        items.iter().filter(is_own).map(|it| format!("{kind} {} {}", it["name"], size(it))),
                    );
                }
                Ok(Some(found))
            }),
        }
    }
}

/// Lists the files below a directory with their sizes, skipping the volatile entries.
fn files_below(folder: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path
            .file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| VOLATILE_ENTRIES.contains(&name))
        {
            continue;
        }
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => files_below(&path, found),
            Ok(meta) => found.push(format!("{} {}", path.display(), meta.len())),
            Err(_) => {}
        }
    }
}
