//! Operator mistakes with `poold recover`.

use anyhow::{Context as _, Result, ensure};
use rand::RngExt as _;
use std::process::Stdio;
use std::time::Duration;
use tests::{Host, Running};

use super::{Person, Unchanged};
use crate::members;
use crate::pace::pause;

/// The flag with which the operator confirms that the other hosts won't come back.
const SURE: &str = "--the-majority-is-gone";

/// Upper bound on the time that `poold recover` takes for a small pool. The test interrupts it at a random time below
/// this bound.
const RECOVERY_MS: u64 = 5_000;

fn recover<'a>(data: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    [&["recover", "--data", data], more].concat()
}

fn data_of(host: &Host) -> String {
    host.data_dir().to_string_lossy().into_owned()
}

/// Parses the revision from a printed recovery plan.
fn revision(plan: &str) -> Option<u64> {
    let (_, rest) = plan.split_once("revision ")?;
    rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

pub(super) fn twice(person: &Person<'_>) -> Result<()> {
    let pool = person.pool();
    let hosts: Vec<&Host> = pool.hosts().iter().filter(|host| host.is_member()).collect();
    hosts.iter().try_for_each(|host| host.kill9_host())?;
    // Follow the advice of `poold recover`: find the host with the newest pool state, and start the recovery there.
    let mut newest = None;
    for host in &hosts {
        let data = data_of(host);
        let plan = || pool.poold_at(host.index(), &recover(&data, &[]));
        let said = person.refused(plan, (2, SURE), Unchanged::Folder(host.data_dir()))?;
        let revision = revision(&said).with_context(|| format!("no revision in the plan: {said}"))?;
        newest = newest.max(Some((revision, host.index())));
    }
    let first = pool.host(newest.context("the pool has hosts")?.1);
    let data = data_of(first);
    let others: Vec<&str> =
        hosts.iter().filter(|host| host.index() != first.index()).map(|host| host.name()).collect();
    let survivors: Vec<&str> = others.iter().flat_map(|name| ["--survivor", name]).collect();
    let sure = recover(&data, &[&survivors[..], &[SURE]].concat());
    // Interrupt the recovery at a random point, then run it to completion, and sometimes once more, as an operator who
    // missed the result would.
    let mut command = pool.poold_command(first.index(), &sure);
    let begun = Running(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    pause(Duration::from_millis(person.random.borrow_mut().random_range(0..RECOVERY_MS)));
    drop(begun);
    for _ in 0..1 + person.variant(2) {
        let said = pool.poold_at(first.index(), &sure)?.ok()?.stderr;
        ensure!(said.contains("--follow"), "{said}");
    }
    for host in hosts.iter().filter(|host| host.index() != first.index()) {
        let data = data_of(host);
        for _ in 0..1 + person.variant(3) {
            pool.poold_at(host.index(), &recover(&data, &["--follow", SURE]))?.ok()?;
        }
    }
    first.start_daemon()?;
    hosts.iter().filter(|host| host.index() != first.index()).try_for_each(|host| host.start_daemon())
}

pub(super) fn with_wrong_name(person: &Person<'_>) -> Result<()> {
    let (pool, host) = (person.pool(), person.victim()?);
    let data = data_of(host);
    let running = recover(&data, &["--survivor", "h7", SURE]);
    let run = || pool.poold_at(host.index(), &running);
    person.refused(run, (4, "another poold already serves"), Unchanged::Pool)?;
    let refused = |more: &[&str], says| {
        let arguments = recover(&data, more);
        person.refused(|| pool.poold_at(host.index(), &arguments), says, Unchanged::Folder(host.data_dir()))
    };
    host.kill9_host()?;
    // Check that `--survivor` refuses a mere prefix of a host's name just as it refuses an unknown name.
    for name in ["h7", "h", "host-"] {
        refused(&["--survivor", name, SURE], (4, "the pool has no such host; its hosts are"))?;
    }
    refused(&["--from", "/nowhere/pool.backup", SURE], (1, "/nowhere/pool.backup"))?;
    refused(
        &["--host-name", "h9", "--listen", "10.99.0.9", "--from", "/dev/null", SURE],
        (4, "already belongs"),
    )?;
    host.start_daemon()
}

pub(super) fn from_wrong_host(person: &Person<'_>) -> Result<()> {
    let pool = person.pool();
    if person.variant(2) == 0 {
        let machine = members::spare(pool, person.recorder())?;
        let data = data_of(machine);
        let run = || pool.poold_at(machine.index(), &recover(&data, &[SURE]));
        person.refused(run, (4, "belongs to no pool"), Unchanged::Folder(machine.data_dir()))?;
        return Ok(());
    }
    // Kill one host and try to recover the pool from its data directory, like an operator who wrongly believes that the
    // other hosts are lost.
    let host = person.victim()?;
    host.kill9_host()?;
    let data = data_of(host);
    let run = || pool.poold_at(host.index(), &recover(&data, &[SURE, "--yes"]));
    let said = person.refused(run, (4, "the pool works"), Unchanged::Folder(host.data_dir()))?;
    ensure!(said.contains("poold serve"), "no remedy: {said}");
    host.start_daemon()
}
