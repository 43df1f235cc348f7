//! Drives a guest through its serial console, as an operator would. One console session spans live migrations without
//! being reopened.

use crate::{Follower, Pool, Running, wait_until};
use anyhow::{Context as _, Result, bail, ensure};
use std::io::Write as _;
use std::process::{ChildStdin, Stdio};
use std::time::Duration;

/// Timeout for a boot or shutdown of systemd, under two layers of emulation and next to three daemons.
pub const BOOT_PATIENCE: Duration = Duration::from_secs(1200);

/// Timeout for a command in the guest.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Number of console lines included in an error.
const SHOWN_LINES: usize = 30;

/// The console dialogue that logs in to a guest and starts a shell without prompt or echo.
#[derive(Debug, Clone, Copy)]
pub struct Login {
    /// Pairs of expected console output and the line to type in response.
    pub steps: &'static [(&'static str, &'static str)],
}

/// Running `poolctl console log --follow` and `poolctl console serial` processes, both killed on drop.
struct ConsoleSession {
    follower: Follower,
    _serial: Running,
    stdin: ChildStdin,
}

impl ConsoleSession {
    fn open(pool: &Pool, vm: &str) -> Result<Self> {
        let follower = Follower::open(pool, vm)?;
        let mut serial = pool.poolctl_command(&["console", "serial", vm]);
        let mut serial = Running(serial.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
        let stdin = serial.stdin.take().context("it has an input")?;
        Ok(Self { follower, _serial: serial, stdin })
    }

    fn text(&self) -> String {
        self.follower.text().replace('\r', "")
    }
}

/// A running VM with an open console session.
pub struct Guest<'a> {
    pub pool: &'a Pool,
    pub name: &'static str,
    session: ConsoleSession,
    /// Offset up to which the console output has been consumed.
    seen: usize,
    commands: u32,
}

impl<'a> Guest<'a> {
    /// Waits until the VM has booted, and logs in.
    pub fn log_in(pool: &'a Pool, name: &'static str, login: Login) -> Result<Self> {
        let sitting = ConsoleSession::open(pool, name)?;
        let mut guest = Self { pool, name, session: sitting, seen: 0, commands: 0 };
        for (wanted, typed) in login.steps {
            guest.expect(wanted, BOOT_PATIENCE)?;
            guest.type_line(typed)?;
        }
        guest.run("true")?;
        Ok(guest)
    }

    /// Types a line on the serial console.
    pub fn type_line(&mut self, line: &str) -> Result<()> {
        let typed = self.session.stdin.write_all(format!("{line}\n").as_bytes());
        typed.with_context(|| format!("`poolctl console serial {}` has ended", self.name))
    }

    /// Waits for `wanted` in the unconsumed console output and returns the text before it.
    fn expect(&mut self, wanted: &str, patience: Duration) -> Result<String> {
        let seen = self.seen;
        let found = wait_until(patience, &format!("{} prints {wanted:?}", self.name), || {
            let text = self.session.text();
            let Some(at) = text[seen..].find(wanted) else { return Ok(None) };
            Ok(Some((text[seen..seen + at].to_owned(), seen + at + wanted.len())))
        });
        let (before, end) = found.with_context(|| self.tail())?;
        self.seen = end;
        Ok(before)
    }

    /// Runs a command in the guest and returns its output. Fails if the exit code is not 0.
    pub fn run(&mut self, command: &str) -> Result<String> {
        let (output, code) = self.try_run(command)?;
        ensure!(code == "0", "`{command}` at {} ended with {code}:\n{output}", self.name);
        Ok(output)
    }

    /// Runs a command in the guest and returns its output and exit code.
    pub fn try_run(&mut self, command: &str) -> Result<(String, String)> {
        self.commands += 1;
        let number = self.commands;
        // Put quotes inside the `BEGIN` and `END` markers. The shell removes them, so only the real output matches, not
        // the terminal's echo of the command line.
        self.type_line(&format!("echo BEGIN\"{number}:\"; {command}; echo END\"{number}:\"$?."))?;
        self.expect(&format!("BEGIN{number}:"), PATIENCE)?;
        let output = self.expect(&format!("END{number}:"), PATIENCE)?;
        let code = self.expect(".", PATIENCE)?;
        Ok((output.trim().to_owned(), code))
    }

    /// Starts a detached background command. It must not be a job of the guest's shell: a job that exits while the
    /// busybox shell reads a line without echo interrupts the read, which the shell treats as end of input.
    pub fn leave_running(&mut self, command: &str) -> Result<()> {
        self.run(&format!("(setsid {command} < /dev/null > /dev/null 2>&1 &)")).map(drop)
    }

    /// Waits until a shell condition is true in the guest.
    pub fn wait_for(&mut self, condition: &str) -> Result<()> {
        self.run(&format!("until {condition}; do sleep 0.05; done"))
            .map(drop)
            .with_context(|| format!("{} waits for `{condition}`", self.name))
    }

    /// Fails if the guest's kernel log contains errors or warnings.
    pub fn check_kernel(&mut self) -> Result<()> {
        let signs =
            "^<[0-3]>|WARNING:|BUG:|Call Trace|soft lockup|nobody cared|I/O error|clocksource.*unstable";
        let complaints = self
            .run(&format!("dmesg -r | grep -E '{signs}' | grep -v 'PCI: Fatal: No config space' || true"))?;
        if !complaints.is_empty() {
            bail!("the kernel of {} complains:\n{complaints}", self.name);
        }
        Ok(())
    }

    /// Returns the last lines of the guest's console output.
    pub fn tail(&self) -> String {
        let text = self.session.text();
        let lines: Vec<_> = text.lines().collect();
        let from = lines.len().saturating_sub(SHOWN_LINES);
        format!("end of {}'s console:\n{}", self.name, lines[from..].join("\n"))
    }
}
