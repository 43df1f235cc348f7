//! Operator mistakes with disks.

use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};
use tests::disks::{SpareDisk, copy_folder, empty_folder, unmount};
use tests::pool_disks::{add, wait_problem, wait_up};
use tests::wait::wait_for;
use tests::{Host, Pool};

use super::{PATIENCE, Person, Unchanged};
use crate::observation::Seen;

/// Size of an extra disk, far more than a run writes. Only written blocks take memory.
const DISK_BYTES: u64 = 4 << 30;

/// The command that a host suggests to the operator after finding a new disk where one of its known disks used to be.
const REPLACE: &str = "poolctl disk replace";

/// A host's extra disk and its mount point.
#[derive(Debug)]
pub(super) struct Slot {
    host: usize,
    name: String,
    point: PathBuf,
    disk: SpareDisk,
    /// Number of test disks created so far for this mount point, used to give each new disk a unique name.
    made: u32,
}

impl Slot {
    /// Mounts a new disk on a host and adds it to the pool.
    pub fn new(pool: &Pool, host: &Host) -> Result<Self> {
        let (point, made) = (host.mount_point(), 1);
        let disk = make(pool, host.name(), made)?;
        disk.mount_at(&point)?;
        let name = add(pool, host.name(), &point)?;
        Ok(Self { host: host.index(), name, point, disk, made })
    }

    /// Returns the index of the host that this disk is attached to.
    pub fn host(&self) -> usize {
        self.host
    }

    /// Unmounts whatever is at this slot's mount point, and mounts the disk that belongs there.
    pub fn remount(&mut self) -> Result<()> {
        while unmount(&self.point).is_ok() {}
        self.disk.mount_at(&self.point)
    }

    /// Restores this disk after the pool has failed to recover from an operator mistake: mounts the correct disk,
    /// empties it, and runs `poolctl disk replace`.
    pub fn reset(&mut self, pool: &Pool) -> Result<()> {
        self.remount()?;
        empty_folder(&self.point)?;
        wait_problem(pool, &self.name, REPLACE)?;
        pool.poolctl(&["disk", "replace", &self.name, "--allow-volatile"])?.ok()?;
        wait_up(pool, &self.name)
    }

    /// Creates another empty disk that can be mounted at this slot's mount point.
    fn make_other(&mut self, pool: &Pool) -> Result<SpareDisk> {
        self.made += 1;
        make(pool, pool.host(self.host).name(), self.made)
    }
}

fn make(pool: &Pool, host: &str, number: u32) -> Result<SpareDisk> {
    SpareDisk::new(pool.dir(), &format!("{host}-{number}"), DISK_BYTES)
}

impl Person<'_> {
    /// Runs `act` on the extra disk of a host.
    fn with_slot(&self, host: &Host, act: impl FnOnce(&mut Slot) -> Result<()>) -> Result<()> {
        let mut slots = self.people.slots.borrow_mut();
        let slot = slots.iter_mut().find(|slot| slot.host == host.index());
        act(slot.with_context(|| format!("{} has no further disk", host.name()))?)
    }

    /// Unmounts a host's extra disk. Used for the time in which another machine acts as that host.
    pub(super) fn unplug(&self, host: &Host) -> Result<()> {
        self.with_slot(host, |slot| unmount(&slot.point))
    }

    /// Mounts a host's extra disk again.
    pub(super) fn replug(&self, host: &Host) -> Result<()> {
        self.with_slot(host, Slot::remount)
    }

    /// Adds the extra disk of a reinstalled host to the pool again.
    pub(super) fn add_disk_again(&self, host: &Host) -> Result<()> {
        self.with_slot(host, |slot| add(self.pool(), host.name(), &slot.point).map(drop))
    }

    fn copies_are_new(&self, host: &Host) {
        self.recorder().add(Seen::NewStore { host: host.name().to_owned() });
    }
}

pub(super) fn not_mounted(person: &Person<'_>) -> Result<()> {
    let (pool, host) = (person.pool(), person.victim()?);
    person.with_slot(host, |slot| {
        unmount(&slot.point)?;
        wait_problem(pool, &slot.name, "mount it again")?;
        if person.variant(2) == 1 {
            host.restart_daemon()?;
            wait_problem(pool, &slot.name, "mount the disk there")?;
        }
        slot.remount()?;
        wait_up(pool, &slot.name)
    })
}

pub(super) fn emptied(person: &Person<'_>) -> Result<()> {
    let (pool, host) = (person.pool(), person.victim()?);
    person.with_slot(host, |slot| {
        person.copies_are_new(host);
        empty_folder(&slot.point)?;
        wait_problem(pool, &slot.name, REPLACE)?;
        pool.poolctl(&["disk", "replace", &slot.name, "--allow-volatile"])?.ok()?;
        wait_up(pool, &slot.name)
    })
}

pub(super) fn replaced(person: &Person<'_>) -> Result<()> {
    let (pool, host) = (person.pool(), person.victim()?);
    person.with_slot(host, |slot| {
        let replace = || pool.poolctl(&["disk", "replace", &slot.name]);
        // `disk replace` must be refused while the old disk still works.
        person.refused(replace, (4, "in use and works"), Unchanged::Pool)?;
        let new = slot.make_other(pool)?;
        unmount(&slot.point)?;
        new.mount_at(&slot.point)?;
        wait_problem(pool, &slot.name, REPLACE)?;
        person.copies_are_new(host);
        pool.poolctl(&["disk", "replace", &slot.name, "--allow-volatile"])?.ok()?;
        std::mem::replace(&mut slot.disk, new).destroy()?;
        wait_up(pool, &slot.name)
    })
}

pub(super) fn mixed_up(person: &Person<'_>) -> Result<()> {
    let (pool, one) = (person.pool(), person.victim()?);
    let other = pool.hosts().iter().find(|host| host.is_member() && host.index() != one.index());
    let other = other.context("there is one host only")?;
    let mut slots = person.people.slots.borrow_mut();
    let mut chosen: Vec<&mut Slot> =
        slots.iter_mut().filter(|slot| [one.index(), other.index()].contains(&slot.host)).collect();
    let [first, second] = &mut chosen[..] else { anyhow::bail!("two hosts have no two further disks") };
    unmount(&first.point)?;
    unmount(&second.point)?;
    second.disk.mount_at(&first.point)?;
    first.disk.mount_at(&second.point)?;
    for slot in [&first, &second] {
        wait_problem(pool, &slot.name, "mount the right disk")?;
    }
    first.remount()?;
    second.remount()?;
    wait_up(pool, &first.name)?;
    wait_up(pool, &second.name)
}

pub(super) fn old(person: &Person<'_>) -> Result<()> {
    let (pool, host) = (person.pool(), person.victim()?);
    person.with_slot(host, |slot| {
        let copy = slot.make_other(pool)?;
        host.kill9_host()?;
        copy_folder(&slot.point, copy.content())?;
        host.start_daemon()?;
        // Wait until the restarted daemon has rewritten the disk's label file. Only then is the copy taken above
        // outdated.
        let label = |folder: &Path| Ok::<_, anyhow::Error>(fs::read(folder.join("disk"))?);
        wait_for(PATIENCE, "the disk is used again", || Ok(label(&slot.point)? != label(copy.content())?))?;
        wait_up(pool, &slot.name)?;
        unmount(&slot.point)?;
        copy.mount_at(&slot.point)?;
        wait_problem(pool, &slot.name, "mount the disk itself")?;
        slot.remount()?;
        wait_up(pool, &slot.name)?;
        copy.destroy()
    })
}

pub(super) fn store_emptied(person: &Person<'_>) -> Result<()> {
    let host = person.victim()?;
    person.copies_are_new(host);
    host.empty_store()
}
