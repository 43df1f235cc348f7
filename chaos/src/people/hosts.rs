//! Operator mistakes in configuring and installing hosts.

use anyhow::{Result, ensure};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use tests::wait::{wait_for, wait_until};
use tests::{Host, clock, output};

use super::{PATIENCE, Person, Unchanged};
use crate::members;
use crate::observation::Seen;

const DAY_S: i64 = 24 * 3600;

/// Clock errors at installation, as from a dead battery, a mistyped year or a wrong time zone.
const OFFSETS_S: [i64; 5] = [-20 * 365 * DAY_S, -400 * DAY_S, -2 * 3600, 2 * 3600, 400 * DAY_S];

/// Timeout for a command that only starts or joins a host.
const COMMAND_DEADLINE: Duration = Duration::from_secs(90);

impl Person<'_> {
    /// Checks that a daemon whose machine lacks its address waits, logs what to do if the address has changed, and
    /// changes nothing.
    pub(super) fn waits_for_address(&self, host: &Host, address: SocketAddr) -> Result<()> {
        let folder = Unchanged::Folder(host.data_dir());
        let before = self.content(folder)?;
        let logged = || fs::read(host.log_path()).unwrap_or_default();
        let earlier = logged().len();
        host.start_daemon()?;
        let told = format!("does not have the address {} yet", address.ip());
        let said = wait_until(PATIENCE, "the log names the address", || {
            let since = String::from_utf8_lossy(&logged()[earlier..]).into_owned();
            Ok(since
                .lines()
                .find(|line| line.contains(&told) && line.contains("poold.toml"))
                .map(str::to_owned))
        })?;
        ensure!(host.daemon().is_some(), "it has given up: {said}");
        host.kill9_daemon()?;
        let (command, after) = ("poold serve".to_owned(), self.content(folder)?);
        self.recorder().add(Seen::Refused { command, said, before, after });
        Ok(())
    }
}

pub(super) fn renamed(person: &Person<'_>) -> Result<()> {
    let (pool, host) = (person.pool(), person.victim()?);
    host.kill9_daemon()?;
    host.configure("host_name", "renamed")?;
    host.start_daemon()?;
    pool.wait_host_state(host.name(), "up", PATIENCE)?;
    let told = format!("write `host_name = \"{}\"`", host.name());
    wait_for(PATIENCE, "the log names the mistake", || Ok(host.log_tail().contains(&told)))?;
    ensure!(!pool.poolctl(&["host", "list"])?.ok()?.stdout.contains("renamed"), "the pool has a new host");
    host.kill9_daemon()?;
    host.configure("host_name", host.name())?;
    host.start_daemon()
}

pub(super) fn readdressed(person: &Person<'_>) -> Result<()> {
    let (pool, host) = (person.pool(), person.victim()?);
    let shows = |address: SocketAddr| {
        wait_for(PATIENCE, &format!("the pool finds {} at {address}", host.name()), || {
            let shown = pool.json(&["host", "show", host.name()])?;
            Ok(shown["state"] == "up" && shown["address"] == address.to_string())
        })
    };
    host.kill9_daemon()?;
    // Configure a listen address that no machine has.
    let mut address = host.address();
    address.set_ip([10, 99, 0, 250].into());
    host.configure("listen", address.to_string())?;
    person.waits_for_address(host, address)?;
    let mut address = host.address();
    address.set_port(address.port() + 1);
    host.configure("listen", address.to_string())?;
    host.start_daemon()?;
    shows(address)?;
    person.people.wait_healthy()?;
    host.kill9_daemon()?;
    host.configure("listen", host.address().to_string())?;
    host.start_daemon()?;
    shows(host.address())
}

pub(super) fn never_started(person: &Person<'_>) -> Result<()> {
    let pool = person.pool();
    let host = members::spare(pool, person.recorder())?;
    members::join_only(pool, host)?;
    // Check that a host that joined but never started its daemon doesn't block other operations.
    let volume = format!("{}{}", super::OWN, person.nth);
    pool.create_volume(&volume, "1MiB", 3)?;
    pool.json(&["volume", "delete", &volume])?;
    person.people.vms.iter().try_for_each(|vm| pool.wait_beats(vm, 3, PATIENCE).map(drop))?;
    if person.variant(2) == 0 {
        // In one variant of this mistake, the operator starts the joined host's daemon and then removes the host
        // normally.
        host.start_daemon()?;
        pool.wait_host_state(host.name(), "up", PATIENCE)?;
        return members::remove(pool, host);
    }
    let remove = || pool.poolctl(&["host", "remove", host.name()]);
    let forget = format!("poolctl host forget {}", host.name());
    person.refused(remove, (4, &forget), Unchanged::Pool)?;
    pool.poolctl(&["host", "forget", host.name()])?.ok()?;
    ensure!(!members::is_listed(pool, host)?, "it is still there");
    host.wipe()
}

pub(super) fn clock_at_installation(person: &Person<'_>) -> Result<()> {
    let pool = person.pool();
    let machine = members::spare(pool, person.recorder())?;
    let offset_s = OFFSETS_S[usize::try_from(person.variant(OFFSETS_S.len() as u64))?];
    let wrong = clock::wrong_by(offset_s, pool.dir())?;
    // Check that the join is refused, because the joining machine's clock differs from those of the pool's hosts.
    let token = wait_until(PATIENCE, "a token is made", || pool.create_token(&[]).map(Some))?;
    let join = || {
        let mut command = pool.join_command(machine.index(), &token);
        output::run(command.envs(wrong.iter().cloned()), COMMAND_DEADLINE)
    };
    person.refused(join, (4, "synchronise it with NTP"), Unchanged::Pool)?;
    if person.variant(4) < 2 {
        members::join(pool, machine)?;
        return members::remove(pool, machine);
    }
    // Create a new pool on the machine with the wrong clock. This succeeds, because a pool's first host has no other
    // clock to compare with.
    found_alone(person, machine, &wrong)?;
    machine.wipe()
}

/// Creates a pool on a machine with a wrong clock, corrects the clock, and checks that the pool is usable.
fn found_alone(person: &Person<'_>, machine: &Host, wrong: &[(String, String)]) -> Result<()> {
    let pool = person.pool();
    let (data, listen) = (machine.data_dir().to_string_lossy().into_owned(), machine.address().to_string());
    let found = ["init", "--data", &data, "--name", "early", "--host-name", "first", "--listen", &listen];
    let mut command = pool.poold_command(machine.index(), &found);
    output::run(command.envs(wrong.iter().cloned()), COMMAND_DEADLINE)?.ok()?;
    // Runs `poolctl` against the new pool. Retries while that pool has no quorum yet, or is still renewing a
    // certificate that expired because of the wrong clock.
    let ask = |config: &str, words: &[&str], clock: &[(String, String)]| {
        let config = machine.data_dir().join(config);
        wait_until(PATIENCE, "the new pool answers", || {
            let mut command = pool.poolctl_command_as(&config, words);
            let output = output::run(command.envs(clock.iter().cloned()), COMMAND_DEADLINE)?;
            let is_early =
                output.code == 5 || output.stderr.contains("synchronise both with NTP, and try again");
            ensure!(!is_early, "{}", output.stderr);
            Ok(Some(output))
        })
    };
    machine.start_daemon_with(wrong)?;
    // Query the pool from a client on the same machine, which has the same wrong clock.
    ask("admin.toml", &["pool", "status"], wrong)?;
    machine.kill9_host()?;
    machine.start_daemon()?;
    let create = ["volume", "create", "people-early", "--size", "1MiB"];
    let created = ask("admin.toml", &create, &[])?;
    if created.code != 0 {
        // The volume creation may fail because the admin certificate, issued under the wrong clock, has already
        // expired. The error must then say how to get a new one.
        ensure!(created.stderr.contains("poold admin"), "it does not say what to do: {}", created.stderr);
        let out = machine.data_dir().join("again.toml").to_string_lossy().into_owned();
        pool.poold_at(machine.index(), &["admin", "again", "--out", &out, "--data", &data])?.ok()?;
        ask("again.toml", &create, &[])?.ok()?;
    }
    Ok(())
}
