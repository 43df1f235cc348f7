//! SSH logins to guests from the operator's network.

use crate::Pool;
use crate::console::Follower;
use crate::output::{self, Output};
use crate::wait::wait_until;
use anyhow::{Context as _, Result, bail, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Timeout for a command in a guest that runs on an emulated CPU.
const COMMAND_DEADLINE: Duration = Duration::from_secs(120);

/// Exit code of `ssh` when the connection or login fails, as opposed to the remote command.
const NOT_CONNECTED: i32 = 255;

/// SSH options: trust a host key on first use and require the same key afterwards. A broken connection is detected
/// after a minute.
const OPTIONS: [&str; 5] = [
    "BatchMode=yes",
    "StrictHostKeyChecking=accept-new",
    "ConnectTimeout=30",
    "ServerAliveInterval=20",
    "LogLevel=ERROR",
];

/// An SSH client with its own key pair.
#[derive(Debug)]
pub struct SshClient<'a> {
    pool: &'a Pool,
    /// Path of the private key. The public key has the extension `.pub`.
    key: PathBuf,
}

/// The destination of an SSH login to a guest.
#[derive(Debug, Clone)]
pub struct Login {
    /// SSH destination, such as `debian@10.7.0.2`.
    pub to: String,
    /// Path of the `known_hosts` file for this destination.
    known_hosts: PathBuf,
}

impl<'a> SshClient<'a> {
    /// Generates a key pair in the pool's directory.
    ///
    /// # Errors
    /// Fails if `ssh-keygen` is not installed.
    pub fn new(pool: &'a Pool) -> Result<Self> {
        let key = pool.dir().join("id_ed25519");
        let mut make = Command::new("ssh-keygen");
        make.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key);
        output::run(&mut make, COMMAND_DEADLINE).context("Debian has ssh-keygen in openssh-client")?.ok()?;
        Ok(Self { pool, key })
    }

    /// Returns the path of the public key.
    #[must_use]
    pub fn public_key(&self) -> String {
        self.key.with_extension("pub").display().to_string()
    }

    /// Returns the login for a VM: its seed user at the address of its first NIC.
    ///
    /// # Errors
    /// Fails if the VM has no user or no address.
    pub fn login(&self, vm: &str) -> Result<Login> {
        let shown = self.pool.vm(vm)?;
        let user = shown["spec"]["seed"]["user"].as_str().filter(|user| !user.is_empty());
        let address = shown["nics"][0]["ip"].as_str().filter(|address| !address.is_empty());
        let (Some(user), Some(address)) = (user, address) else {
            bail!("VM {vm} has no user or no address: {shown}")
        };
        Ok(Login {
            to: format!("{user}@{address}"),
            known_hosts: self.pool.dir().join(format!("{vm}.known_hosts")),
        })
    }

    /// Returns an SSH login for a machine outside the pool, such as `ssh://debian@127.0.0.1:2222`. `name` selects the
    /// `known_hosts` file, so use a different one for each guest system that appears at the same address.
    #[must_use]
    pub fn login_at(&self, to: &str, name: &str) -> Login {
        Login { to: to.to_owned(), known_hosts: self.pool.dir().join(format!("{name}.known_hosts")) }
    }

    fn command(&self, login: &Login, command: &str) -> Command {
        let mut ssh = self.pool.operator_command(Path::new("ssh"));
        // Ignore the user's and the system's SSH configuration.
        ssh.args(["-F", "none", "-i"]).arg(&self.key);
        ssh.arg("-o").arg(format!("UserKnownHostsFile={}", login.known_hosts.display()));
        for option in OPTIONS {
            ssh.args(["-o", option]);
        }
        ssh.args([&login.to, command]);
        ssh
    }

    /// Runs a command over SSH and returns its output.
    ///
    /// # Errors
    /// Fails if the guest is unreachable, rejects the login, or the command fails.
    pub fn run(&self, login: &Login, command: &str) -> Result<String> {
        let output = output::run(&mut self.command(login, command), COMMAND_DEADLINE)?.ok()?;
        Ok(output.stdout.trim().to_owned())
    }

    /// Waits until the guest accepts an SSH login.
    ///
    /// # Errors
    /// Fails if no login succeeds within `patience`.
    pub fn wait(&self, login: &Login, patience: Duration) -> Result<()> {
        let get_in = || -> Result<Option<()>> {
            let Output { code, stderr, .. } =
                output::run(&mut self.command(login, "true"), COMMAND_DEADLINE)?;
            ensure!(code != NOT_CONNECTED, "{}", stderr.trim());
            Ok(Some(()))
        };
        wait_until(patience, &format!("login to {}", login.to), get_in)
    }

    /// Returns the host key that the guest presented at the first login.
    ///
    /// # Errors
    /// Fails if there has been no login yet.
    pub fn host_key(&self, login: &Login) -> Result<String> {
        let known = std::fs::read_to_string(&login.known_hosts).context("nobody has logged in yet")?;
        let key = known.lines().next().and_then(|line| line.split_once(' '));
        key.map(|(_, key)| key.to_owned()).with_context(|| format!("no key in {known:?}"))
    }

    /// Opens a persistent shell session.
    ///
    /// # Errors
    /// Fails in the same cases as [`SshClient::run`].
    pub fn open(&self, login: &Login) -> Result<Session> {
        let mut session = Session { shell: Follower::of(&mut self.command(login, "sh"))?, seen: 0, asked: 0 };
        session.ask("true")?;
        Ok(session)
    }
}

/// A shell in a guest that runs over a single SSH connection.
#[derive(Debug)]
pub struct Session {
    shell: Follower,
    /// Offset up to which the shell's output has been consumed.
    seen: usize,
    asked: u32,
}

impl Session {
    /// Runs a command in this shell and returns its output.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub fn ask(&mut self, command: &str) -> Result<String> {
        self.asked += 1;
        let end = format!("END{}.", self.asked);
        self.shell.type_line(&format!("{command}; echo {end}"))?;
        let (answer, seen) = wait_until(COMMAND_DEADLINE, &format!("answer to `{command}`"), || {
            let text = self.shell.text();
            let Some(at) = text[self.seen..].find(&end) else { return Ok(None) };
            Ok(Some((text[self.seen..self.seen + at].trim().to_owned(), self.seen + at + end.len())))
        })?;
        self.seen = seen;
        Ok(answer)
    }
}
