//! Runs a router's dnsmasq. It outlives the daemon, which finds it again by its pid file.

use crate::network::{namespace::Namespace, programs::run};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};
use std::{fs, io, path::Path};

const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

fn argument(folder: &Path) -> String {
    format!("--conf-file={}/dnsmasq.conf", folder.display())
}

pub fn process(folder: &Path) -> Option<Pid> {
    let pid = fs::read_to_string(folder.join("pid")).ok()?.trim().parse().ok()?;
    fs::read_to_string(format!("/proc/{pid}/cmdline"))
        .ok()?
        .contains(&argument(folder))
        .then(|| Pid::from_raw(pid))
}

/// Replaces a file that dnsmasq reads without root, and returns whether it differed.
fn update(path: &Path, text: &str) -> io::Result<bool> {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(false);
    }
    let new = path.with_extension("new");
    fs::write(&new, text)?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o644))?;
    fs::rename(new, path).map(|()| true)
}

/// Starts, restarts or reloads the server as needed.
pub fn apply(namespace: &Namespace, folder: &Path, settings: &str, hosts: &str) -> io::Result<()> {
    let has_new_hosts = update(&folder.join("hosts"), hosts)?;
    if update(
        &folder.join("dnsmasq.conf"),
        &format!("{settings}pid-file={0}/pid\naddn-hosts={0}/hosts\n", folder.display()),
    )? {
        stop(folder);
    }
    match process(folder) {
        Some(pid) => Ok(kill(pid, has_new_hosts.then_some(Signal::SIGHUP))?),
        None => namespace.enter(|| run("dnsmasq", &[&argument(folder)], "").map(drop)),
    }
}

pub fn stop(folder: &Path) {
    let begun = Instant::now();
    while process(folder).is_some_and(|pid| kill(pid, Signal::SIGKILL).is_ok())
        && begun.elapsed() < EXIT_TIMEOUT
    {
        std::thread::sleep(EXIT_TIMEOUT / 100);
    }
}
