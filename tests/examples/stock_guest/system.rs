//! A Debian VM with cloud-init that tests log in to over SSH, as an operator would.

use anyhow::{Context as _, Result, bail, ensure};
use std::time::{Duration, Instant};
use tests::guest::migrations::MigrationStats;
use tests::guest::ssh::{Login, SshClient};
use tests::{Pool, output};

/// Timeout for importing a 512 MiB image to one replica on an emulated CPU.
const IMPORT_DEADLINE: Duration = Duration::from_secs(900);

/// Timeout from boot to SSH login, for systemd and cloud-init under two layers of emulation and next to two daemons.
const BOOT_PATIENCE: Duration = Duration::from_secs(1800);

/// The identifiers that must differ between any two guests: host name, machine ID, cloud-init instance ID and SSH host
/// key.
#[derive(Debug, PartialEq, Eq)]
pub struct Identity {
    host_name: String,
    machine: String,
    instance: String,
    host_key: String,
}

impl Identity {
    /// Fails unless every identifier of this clone differs from that of `origin`.
    pub fn differs(&self, origin: &Self) -> Result<()> {
        let Self { host_name, machine, instance, host_key } = origin;
        ensure!(
            self.host_name != *host_name
                && self.machine != *machine
                && self.instance != *instance
                && self.host_key != *host_key,
            "the clone is still its origin: {self:?}, {origin:?}"
        );
        Ok(())
    }
}

/// A booted guest system that accepts SSH logins.
pub struct System<'a> {
    pub pool: &'a Pool,
    person: &'a SshClient<'a>,
    pub name: &'static str,
    login: Login,
    pub login_seconds: f64,
}

impl<'a> System<'a> {
    /// Waits for an SSH login to a VM that was started at `began`, and records the time it took.
    pub fn of(pool: &'a Pool, person: &'a SshClient<'a>, name: &'static str, began: Instant) -> Result<Self> {
        let login = person.login(name)?;
        let mut system = Self { pool, person, name, login, login_seconds: 0.0 };
        system.wait()?;
        system.login_seconds = began.elapsed().as_secs_f64();
        Ok(system)
    }

    /// Creates a VM from a template and waits for an SSH login. `more` holds extra arguments for `vm create`.
    pub fn create(
        pool: &'a Pool,
        person: &'a SshClient<'a>,
        name: &'static str,
        from: &str,
        more: &[&str],
    ) -> Result<Self> {
        let (began, key) = (Instant::now(), person.public_key());
        let create = ["vm", "create", name, "--from", from, "--ssh-key", &key];
        let shape = ["--net", "lan", "--vcpus", "1", "--memory", "512MiB"];
        let said = pool.poolctl(&[&create[..], &shape, more].concat())?.ok()?.stdout;
        let system = Self::of(pool, person, name, began)?;
        let line = format!("ssh {}", system.login.to);
        ensure!(said.contains(&line), "the command does not end with how to log in: {said}");
        Ok(system)
    }

    /// Clones a stopped VM or a snapshot, starts the clone and waits for an SSH login.
    pub fn clone_of(
        pool: &'a Pool,
        person: &'a SshClient<'a>,
        origin: &str,
        name: &'static str,
    ) -> Result<Self> {
        let began = Instant::now();
        pool.json(&["vm", "clone", origin, name])?;
        pool.start_vm(name, None)?;
        Self::of(pool, person, name, began)
    }

    /// Waits until the guest accepts an SSH login.
    pub fn wait(&self) -> Result<()> {
        let console = || self.pool.console(self.name).unwrap_or_default();
        let came = self.person.wait(&self.login, BOOT_PATIENCE);
        came.with_context(|| format!("console of {}:\n{}", self.name, console()))
    }

    /// Runs a command in the guest over SSH and returns its output.
    pub fn run(&self, command: &str) -> Result<String> {
        self.person.run(&self.login, command).with_context(|| format!("at {}", self.name))
    }

    /// Returns the guest's identifiers, and checks that its host name is the VM's name.
    pub fn identity(&self) -> Result<Identity> {
        let facts = self.run("hostname; cat /etc/machine-id /var/lib/cloud/data/instance-id")?;
        let facts: Vec<&str> = facts.lines().collect();
        let [host_name, machine, instance] = facts[..] else { bail!("{} says {facts:?}", self.name) };
        let host_key = self.person.host_key(&self.login)?;
        let own = |text: &str| text.to_owned();
        let identity =
            Identity { host_name: own(host_name), machine: own(machine), instance: own(instance), host_key };
        ensure!(identity.host_name == self.name, "{} calls itself {identity:?}", self.name);
        Ok(identity)
    }

    /// Checks that an SSH session survives a live migration with the same shell and connection.
    pub fn migrate_during_login(&self, moved: &mut MigrationStats) -> Result<()> {
        let mut session = self.person.open(&self.login)?;
        session.ask("here=$$")?;
        moved.migrate(self.pool, self.name)?;
        let answer = session.ask("test \"$here\" = $$ && echo same").context("the login after the move")?;
        ensure!(answer == "same", "it is another shell: {answer:?}");
        ensure!(self.pool.vm(self.name)?["spec"]["seed"].is_object(), "the VM has lost its settings");
        Ok(())
    }

    /// Shuts the guest down with the ACPI power button.
    pub fn stop(&self) -> Result<()> {
        self.pool.json(&["vm", "stop", self.name]).map(drop)
    }
}

/// Imports an image as a template.
pub fn import(pool: &Pool, name: &str, image: &str) -> Result<()> {
    let words = ["template", "import", name, image, "--user", "debian", "--replicas", "1"];
    let mut import = pool.poolctl_command(&words);
    output::run(&mut import, IMPORT_DEADLINE)?.ok().map(drop)
}
