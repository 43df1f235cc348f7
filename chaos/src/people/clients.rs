//! Simulated operator mistakes: giving only a prefix of an object's name, and interrupting a command.

use anyhow::{Context as _, Result, bail, ensure};
use std::fs;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tests::contents::{exported, import};
use tests::process::{ProcessId, Signal};
use tests::wait::{wait_for, wait_until};
use tests::{Pool, Running};

use super::{OWN, PATIENCE, Person, Unchanged};
use crate::pace::pause;

/// Number of evenly spaced points in a command's run time at which it may be interrupted.
const STEPS: u32 = 10;

/// Volume names for testing incomplete names: each is a prefix of the following ones.
const NAMES: [&str; 3] = ["people-a", "people-ab", "people-ab-old"];

pub(super) fn half_names(person: &Person<'_>) -> Result<()> {
    let pool = person.pool();
    for name in NAMES {
        pool.create_volume(name, "1MiB", 2)?;
        pool.json(&["volume", "snapshot", name, "daily"])?;
    }
    let refusals: [(&[&str], i32, &str); 11] = [
        (&["volume", "show", "people-ab-"], 3, "people-ab-old"),
        (&["volume", "export", "people-ab-", "-"], 3, "people-ab-old"),
        (&["volume", "delete", "people-"], 3, "people-a"),
        (&["volume", "delete", "people"], 3, "people-a"),
        (&["volume", "resize", "people-ab-", "1GiB"], 3, "people-ab-old"),
        (&["snapshot", "delete", "people-a@dai"], 3, "daily"),
        (&["volume", "revert", "people-ab-@daily"], 3, "people-ab-old"),
        (&["host", "forget", "h"], 3, "h1"),
        (&["host", "remove", "h"], 3, "h1"),
        (&["host", "drain", "h"], 3, "h1"),
        (&["disk", "remove", "h"], 3, "h1"),
    ];
    for (command, code, word) in refusals {
        person.refused(|| pool.poolctl(command), (code, word), Unchanged::Pool)?;
    }
    // An exact name must select its own volume, even though it is also a prefix of others.
    for (at, name) in NAMES.into_iter().enumerate() {
        pool.json(&["snapshot", "delete", &format!("{name}@daily")])?;
        pool.json(&["volume", "delete", name])?;
        let left = pool.items(&["volume", "list"])?;
        let has = |name: &str| left.iter().any(|volume| volume["name"] == name);
        ensure!(!has(name) && NAMES[at + 1..].iter().all(|name| has(name)), "{name}: {left:?}");
    }
    Ok(())
}

/// How a `poolctl` command is interrupted.
#[derive(Debug, Clone, Copy)]
enum End {
    /// SIGINT, as from Ctrl-C.
    Interrupted,
    /// The command is killed with SIGKILL, so it can't clean up.
    Killed,
    /// The command's standard output is closed.
    Unread,
}

/// The `poolctl` command that the simulated operator interrupts.
#[derive(Debug, Clone, Copy)]
enum Work {
    Import,
    Export,
    Backup,
    Create,
    Snapshot,
    Clone,
    Migrate,
}

pub(super) fn interrupted(person: &Person<'_>) -> Result<()> {
    let work =
        [Work::Import, Work::Export, Work::Backup, Work::Create, Work::Snapshot, Work::Clone, Work::Migrate];
    let ends = [End::Interrupted, End::Killed, End::Unread];
    let pool = person.pool();
    let origin = format!("{OWN}origin");
    let content = import(pool, &origin, 0x5c, "2")?;
    pool.json(&["volume", "snapshot", &origin, "whole"])?;
    for (at, work) in (0_u64..).zip(work) {
        let end = ends[usize::try_from((person.nth + at) % ends.len() as u64)?];
        let step = u32::try_from((person.nth + at) % u64::from(STEPS))?;
        let tried = work.interrupt(person, (end, step), &content);
        tried.with_context(|| format!("{work:?}, {end:?} at step {step} of {STEPS}"))?;
    }
    delete(pool, &origin)
}

impl Work {
    /// Returns the command line for an object or file with the given name.
    fn arguments(self, person: &Person<'_>, name: &str, file: &Path) -> Result<Vec<String>> {
        let (pool, file) = (person.pool(), file.to_string_lossy().into_owned());
        let (origin, raw) = (format!("{OWN}origin"), pool.dir().join(format!("{OWN}origin.raw")));
        let raw = raw.to_string_lossy().into_owned();
        let snapshot = format!("{origin}@whole");
        let words: Vec<&str> = match self {
            Self::Import => vec!["volume", "import", name, &raw, "--replicas", "2"],
            Self::Export => vec!["volume", "export", &origin, &file],
            Self::Backup => vec!["pool", "backup", &file],
            Self::Create => vec!["volume", "create", name, "--size", "2MiB", "--replicas", "2"],
            Self::Snapshot => vec!["volume", "snapshot", &origin, name],
            Self::Clone => vec!["volume", "clone", &snapshot, name, "--full", "--replicas", "2"],
            Self::Migrate => {
                let vm = person.people.vms.first().context("there is a VM")?;
                vec!["vm", "migrate", vm]
            }
        };
        Ok(words.into_iter().map(ToOwned::to_owned).collect())
    }

    /// Runs this client command once to measure its duration, then runs it again and interrupts it partway. Checks the
    /// result and cleans up.
    fn interrupt(self, person: &Person<'_>, (end, step): (End, u32), content: &[u8]) -> Result<()> {
        let pool = person.pool();
        let command = |name: &str, file: &Path| -> Result<Command> {
            let arguments = self.arguments(person, name, file)?;
            Ok(pool.poolctl_command(&arguments.iter().map(String::as_str).collect::<Vec<_>>()))
        };
        let file = |name: &str| pool.dir().join(format!("{name}.file"));
        let (whole, cut) = (format!("{OWN}whole"), format!("{OWN}cut"));
        let took = wait_until(PATIENCE, "the command works", || {
            let _ = fs::remove_file(file(&whole));
            Ok(Some(tests::output::run(&mut command(&whole, &file(&whole))?, PATIENCE)?.ok()?.took))
        })?;
        break_off(command(&cut, &file(&cut))?, took * step / STEPS, end)?;
        let result = self.check(pool, &cut, &file(&cut), content);
        for name in [&whole, &cut] {
            self.undo(pool, name, &file(name))?;
        }
        result
    }

    /// Checks that the interrupted command leaves no partial result: its file or volume must soon be either complete or
    /// absent.
    fn check(self, pool: &Pool, name: &str, file: &Path, content: &[u8]) -> Result<()> {
        match self {
            Self::Export | Self::Backup => {
                let Ok(found) = fs::read(file) else { return Ok(()) };
                let is_whole =
                    if matches!(self, Self::Export) { found == content } else { !found.is_empty() };
                ensure!(is_whole, "{} has {} bytes", file.display(), found.len());
                Ok(())
            }
            Self::Import | Self::Clone => wait_for(PATIENCE, "it is whole or not there", || {
                let found = pool.poolctl(&["volume", "show", name, "-o", "json"])?;
                match found.code {
                    0 => Ok(exported(pool, name)? == content),
                    3 => Ok(true),
                    _ => bail!("{}", found.stderr),
                }
            }),
            // Create, snapshot and migrate are atomic, so an interrupted command leaves no partial result to check for.
            Self::Create | Self::Snapshot | Self::Migrate => Ok(()),
        }
    }

    /// Deletes the local file, volume or snapshot that this client operation may have created.
    fn undo(self, pool: &Pool, name: &str, file: &Path) -> Result<()> {
        let _ = fs::remove_file(file);
        match self {
            Self::Import | Self::Create | Self::Clone => delete(pool, name),
            Self::Snapshot => delete_object(pool, "snapshot", &format!("{OWN}origin@{name}")),
            Self::Export | Self::Backup | Self::Migrate => Ok(()),
        }
    }
}

/// Deletes a volume and its snapshots; a missing volume is not an error.
fn delete(pool: &Pool, name: &str) -> Result<()> {
    for snapshot in pool.items(&["snapshot", "list"])?.iter().filter(|it| it["volume"] == name) {
        let snapshot = format!("{name}@{}", snapshot["name"].as_str().unwrap_or_default());
        delete_object(pool, "snapshot", &snapshot)?;
    }
    delete_object(pool, "volume", name)
}

/// Deletes a volume or snapshot with `poolctl`, retrying while it is busy.
fn delete_object(pool: &Pool, kind: &str, name: &str) -> Result<()> {
    wait_for(PATIENCE, &format!("{kind} {name} is deleted"), || {
        let output = pool.poolctl(&[kind, "delete", name])?;
        if output.code == 3 { Ok(true) } else { output.ok().map(|_| true) }
    })
}

/// Starts a command and interrupts it after `after`. A command that has already finished counts as a success.
fn break_off(mut command: Command, after: Duration, end: End) -> Result<ExitStatus> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = Running(command.spawn()?);
    let process = ProcessId::of(i32::try_from(child.id())?);
    if matches!(end, End::Unread) {
        drop(child.stdout.take());
    }
    pause(after);
    match (end, process) {
        (End::Interrupted, Some(process)) => process.signal(Signal::SIGINT)?,
        (End::Killed, Some(process)) => process.signal(Signal::SIGKILL)?,
        _ => {}
    }
    let ended = wait_until(PATIENCE, "the command ends", || Ok(child.try_wait()?))?;
    let mut said = String::new();
    if let Some(mut stderr) = child.stderr.take() {
        std::io::Read::read_to_string(&mut stderr, &mut said)?;
    }
    ensure!(!said.contains("panicked"), "{said}");
    Ok(ended)
}
