//! Provisional setup of a new bridge: a detached process sets the bridge up, waits for confirmation, and rolls back
//! without it.
//!
//! ```text
//!  Switching ──▶ Trying ── confirmed ──▶ Kept
//!      └───────────┴── a step fails, no address, no confirmation ──▶ Undone
//! ```
//! Under systemd the process is a transient service, which survives a logout; otherwise it has its own session. Other
//! commands read its state from one file and confirm through another. Both are in `/run`, so neither survives a reboot.

use super::super::Failure;
use super::uplink::{Uplink, addresses};
use super::{File, Plan, Step};
use std::fs::{self, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const FOLDER: &str = "/run/poold-bridge";
const STATE: &str = "/run/poold-bridge/state";
const CONFIRMED: &str = "/run/poold-bridge/confirmed";
const LOCK: &str = "/run/poold-bridge/lock";
const LOG: &str = "/run/poold-bridge/log";

/// Timeout for one external command. A DHCP client would wait for a minute by itself.
const STEP_TIME: Duration = Duration::from_secs(45);

/// How long to wait for the bridge's address, if the uplink had one. Switches may block a new port for 30 s.
const ADDRESS_TIME: Duration = Duration::from_secs(40);

/// How long commands wait for an unconfirmed bridge setup to change state; long enough for all its steps and a
/// rollback.
const WAIT_TIMEOUT: Duration = Duration::from_secs(240);

const PAUSE: Duration = Duration::from_millis(100);

/// The state of a new bridge, which is rolled back unless the operator confirms it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The host's network configuration is being moved from the uplink to the new bridge.
    Switching,
    /// The new bridge is up with the IP addresses in `addresses`, and awaits the operator's confirmation.
    Trying { addresses: String },
    /// The operator confirmed the bridge, and its configuration is persistent.
    Kept,
    /// The tentative bridge was rolled back, and the uplink has its previous configuration again.
    Undone { reason: String },
}

impl State {
    fn text(&self) -> String {
        match self {
            Self::Switching => "switching".to_owned(),
            Self::Trying { addresses } => format!("trying {addresses}"),
            Self::Kept => "kept".to_owned(),
            Self::Undone { reason } => format!("undone {reason}"),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
        Some(match word {
            "switching" => Self::Switching,
            "trying" => Self::Trying { addresses: rest.to_owned() },
            "kept" => Self::Kept,
            "undone" => Self::Undone { reason: rest.to_owned() },
            _ => return None,
        })
    }
}

/// Handle through which commands observe and confirm a tentative bridge configuration.
pub struct Trial {
    bridge: String,
}

fn at(path: &str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("{path}: {error}"))
}

impl Trial {
    /// Starts the detached process that sets up a bridge and rolls it back unless the operator confirms it.
    ///
    /// # Errors
    /// Fails if another bridge is awaiting confirmation or the process can't be started.
    pub fn begin(bridge: &str, uplink: &str, seconds: u64) -> Result<Self, Failure> {
        fs::create_dir_all(FOLDER).map_err(at(FOLDER))?;
        let lock = fs::File::create(LOCK).map_err(at(LOCK))?;
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            let text = "another bridge is awaiting confirmation: run `poold bridge confirm`, or wait until it is rolled back";
            return Err(Failure::blocked(text.to_owned()));
        }
        drop(lock);
        let _ = fs::remove_file(CONFIRMED);
        set(bridge, &State::Switching).map_err(at(STATE))?;
        let program = std::env::current_exe().map_err(at("the path of this program"))?;
        let seconds = seconds.to_string();
        let arguments = ["bridge", "create", bridge, "--uplink", uplink, "--seconds", &seconds, "--detached"];
        let is_systemd = Path::new("/run/systemd/system").is_dir();
        let mut command = if is_systemd {
            let mut command = Command::new("systemd-run");
            // Use `KillMode=process`, since programs that the detached process starts, such as a DHCP client, must
            // outlive it.
            command.args(["--quiet", "--collect", "--unit=poold-bridge", "--property=KillMode=process"]);
            command.arg(format!("--property=StandardOutput=append:{LOG}"));
            command
        } else {
            let mut command = Command::new("setsid");
            command.arg("--fork");
            command
        };
        let log = fs::File::create(LOG).map_err(at(LOG))?;
        let errors = log.try_clone().map_err(at(LOG))?;
        command.arg(program).args(arguments).stdin(Stdio::null()).stdout(log).stderr(errors);
        match command.status() {
            Ok(status) if status.success() => Ok(Self { bridge: bridge.to_owned() }),
            Ok(status) => Err(Failure::failed(format!("{:?}: {status}; see {LOG}", command.get_program()))),
            Err(error) => Err(Failure::failed(format!("{:?}: {error}", command.get_program()))),
        }
    }

    /// Returns the most recent attempt since boot to set up a bridge provisionally, if there was one.
    pub fn find() -> Option<Self> {
        Some(Self { bridge: read()?.0 })
    }

    /// Returns the name of the bridge that was set up provisionally, i.e. not yet persisted across reboots.
    pub fn bridge(&self) -> &str {
        &self.bridge
    }

    /// Waits until the unconfirmed bridge change reaches a state that `is_awaited` accepts.
    ///
    /// # Errors
    /// Fails if the process that creates the bridge has exited or takes too long.
    pub fn wait(&self, is_awaited: impl Fn(&State) -> bool) -> Result<State, Failure> {
        let until = Instant::now() + WAIT_TIMEOUT;
        let mut seen_alone = false;
        while Instant::now() < until {
            if let Some((_, state)) = read().filter(|(_, state)| is_awaited(state)) {
                return Ok(state);
            }
            // The process that creates the bridge needs a moment to take its lock file, so treat it as exited only if
            // the lock is free twice in a row.
            let is_alone = fs::File::open(LOCK).is_ok_and(|lock| lock.try_lock().is_ok());
            if is_alone && seen_alone {
                let log = fs::read_to_string(LOG).unwrap_or_default();
                let text = format!("the process that creates {} has exited: {}", self.bridge, log.trim());
                return Err(Failure::failed(format!("{text}; a reboot restores the previous configuration")));
            }
            seen_alone = is_alone;
            std::thread::sleep(if is_alone { 20 * PAUSE } else { PAUSE });
        }
        Err(Failure::failed(format!("{} did not appear within {} s", self.bridge, WAIT_TIMEOUT.as_secs())))
    }

    /// Confirms the new bridge, and waits until it has been made persistent or rolled back.
    ///
    /// # Errors
    /// Fails in the same cases as [`wait`](Self::wait).
    pub fn confirm(&self) -> Result<State, Failure> {
        fs::write(CONFIRMED, "").map_err(at(CONFIRMED))?;
        self.wait(|state| matches!(state, State::Kept | State::Undone { .. }))
    }
}

fn read() -> Option<(String, State)> {
    let text = fs::read_to_string(STATE).ok()?;
    let (bridge, state) = text.split_once('\n')?;
    Some((bridge.to_owned(), State::parse(state)?))
}

fn set(bridge: &str, state: &State) -> io::Result<()> {
    write(Path::new(STATE), &format!("{bridge}\n{}", state.text()))
}

/// Takes the lock file by which other commands can tell that the detached bridge setup process is alive.
///
/// # Errors
/// Fails if the lock file can't be written.
pub fn lock() -> Result<fs::File, Failure> {
    let lock = fs::File::create(LOCK).map_err(at(LOCK))?;
    lock.lock().map_err(at(LOCK))?;
    Ok(lock)
}

/// Applies the bridge configuration tentatively, then keeps it or rolls it back. The caller holds the [`lock`].
///
/// # Errors
/// Fails if the state file with the outcome can't be written.
pub fn execute(plan: &Plan, uplink: &Uplink, bridge: &str, time: Duration) -> Result<(), Failure> {
    let end = match try_out(plan, uplink, bridge, time) {
        Ok(()) => State::Kept,
        Err(reason) => {
            // Run every rollback step even if some fail, to restore as much as possible.
            plan.rollback
                .iter()
                .filter_map(|step| execute_step(step).err())
                .for_each(|error| eprintln!("{error}"));
            State::Undone { reason }
        }
    };
    println!("{}", end.text());
    set(bridge, &end).map_err(at(STATE))
}

fn try_out(plan: &Plan, uplink: &Uplink, bridge: &str, time: Duration) -> Result<(), String> {
    plan.switch.iter().try_for_each(execute_step)?;
    let until = Instant::now() + ADDRESS_TIME;
    while uplink.has_address && addresses(bridge).is_empty() {
        if Instant::now() >= until {
            return Err(format!("it got no address within {} s", ADDRESS_TIME.as_secs()));
        }
        std::thread::sleep(PAUSE);
    }
    let addresses: Vec<String> = addresses(bridge).iter().map(ToString::to_string).collect();
    let trying = State::Trying { addresses: addresses.join(", ") };
    set(bridge, &trying).map_err(|error| format!("{STATE}: {error}"))?;
    if !appears(Path::new(CONFIRMED), time) {
        return Err(format!("it was not confirmed within {} s", time.as_secs()));
    }
    keep(&plan.persist)
}

/// Waits up to `time` for a file to appear. Compares elapsed time, since adding an operator's timeout to an `Instant`
/// could overflow.
fn appears(path: &Path, time: Duration) -> bool {
    let begun = Instant::now();
    while !path.exists() {
        if begun.elapsed() >= time {
            return false;
        }
        std::thread::sleep(PAUSE);
    }
    true
}

/// Makes the bridge persistent. On failure, removes the files that it has created.
fn keep(steps: &[Step]) -> Result<(), String> {
    let mut made: Vec<&Path> = Vec::new();
    for step in steps {
        if let Step::Write(File { path, .. }) = step
            && !path.exists()
        {
            made.push(path);
        }
        if let Err(error) = execute_step(step) {
            made.iter().for_each(|path| drop(fs::remove_file(path)));
            return Err(error);
        }
    }
    Ok(())
}

fn execute_step(step: &Step) -> Result<(), String> {
    println!("{}", step.title());
    let of = |path: &Path| {
        let path = path.display().to_string();
        move |error: io::Error| format!("{path}: {error}")
    };
    match step {
        Step::Write(File { path, content }) => write(path, content).map_err(of(path)),
        // Don't overwrite an existing backup file, which holds the original network configuration.
        Step::Copy { to, .. } if to.exists() => Ok(()),
        Step::Copy { from, to } => fs::copy(from, to).map(drop).map_err(of(to)),
        Step::Remove(path) => match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(of(path)(error)),
            _ => Ok(()),
        },
        Step::Run(words) => run(words),
    }
}

/// Writes a file atomically. NetworkManager profiles may hold secrets and are only accepted with mode 0600; networkd
/// does not run as root, so other files are world-readable.
fn write(path: &Path, content: &str) -> io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("/"));
    let is_secret = folder.ends_with("system-connections");
    fs::create_dir_all(folder)?;
    // Write to a hidden temporary file, whose name every network manager ignores, and rename it into place.
    let draft: PathBuf = folder.join(format!(".{}~", path.file_name().unwrap_or_default().to_string_lossy()));
    let _ = fs::remove_file(&draft);
    let mode = if is_secret { 0o600 } else { 0o644 };
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&draft)?;
    let written = file.write_all(content.as_bytes()).and_then(|()| file.sync_all());
    written.and_then(|()| fs::rename(&draft, path)).inspect_err(|_| drop(fs::remove_file(&draft)))
}

fn run(words: &[String]) -> Result<(), String> {
    let Some((program, arguments)) = words.split_first() else { return Ok(()) };
    let line = words.join(" ");
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .spawn()
        .map_err(|error| format!("`{line}`: {error}"))?;
    let until = Instant::now() + STEP_TIME;
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => return Ok(()),
            Ok(Some(status)) => return Err(format!("`{line}` failed ({status}); see {LOG}")),
            Ok(None) if Instant::now() < until => std::thread::sleep(PAUSE),
            Ok(None) => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("`{line}` took more than {} s", STEP_TIME.as_secs()));
            }
            Err(error) => return Err(format!("`{line}`: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_read_as_it_was_written() {
        let trying = State::Trying { addresses: "192.0.2.9, 2001:db8::9".to_owned() };
        for state in
            [State::Switching, trying, State::Kept, State::Undone { reason: "it got no address".into() }]
        {
            assert_eq!(State::parse(&state.text()), Some(state));
        }
        assert_eq!(State::parse("elsewhere"), None);
    }

    #[test]
    fn any_time_can_be_given_for_the_confirmation() {
        let folder = tempfile::tempdir().unwrap();
        assert!(appears(folder.path(), Duration::from_secs(u64::MAX)));
        assert!(!appears(&folder.path().join("confirmed"), Duration::ZERO));
    }

    #[test]
    fn what_can_not_be_kept_as_a_whole_leaves_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::write(path("interfaces"), "old").unwrap();
        let copy = Step::Copy { from: path("interfaces"), to: path("interfaces.before-br0") };
        let steps = [copy.clone(), Step::write(path("new"), "x"), Step::run(&["false"])];
        assert!(keep(&steps).unwrap_err().contains("`false` failed"));
        assert!(!path("new").exists());
        keep(&[copy.clone(), Step::write(path("interfaces"), "new")]).unwrap();
        keep(&[copy, Step::Remove(path("none"))]).unwrap();
        assert_eq!(fs::read_to_string(path("interfaces.before-br0")).unwrap(), "old");
        assert_eq!(fs::read_to_string(path("interfaces")).unwrap(), "new");
    }
}
