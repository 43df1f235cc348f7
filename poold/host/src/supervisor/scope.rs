//! Moves a VM process into its own control group (a systemd scope) and resets its OOM score.
//!
//! ```text
//!  system.slice ─ poold.service    high CPU weight, last choice of the OOM killer
//!  machine.slice ─ poold-vm-17-e3.scope, poold-vm-20-e1.scope, …   a share each
//! ```
//! A process starts in the daemon's control group. While it stays there, its guest gets the CPU weight meant for lease
//! renewals, and the OOM killer kills every other program before the VM that took the memory. systemd is asked to move
//! it, including a process that an earlier release left there.
//!
//! When the machine shuts down, systemd stops the scopes after the daemon, whose stop command has emptied them by then.
//! No scope is created if the daemon is not a systemd service, since it has no special weight then.

use pool_state::limits::{STOP_REST_S, STOP_TIMEOUT_S_DEFAULT};
use proto::ProcessKey;
use std::{fs, io, process::Stdio, time::Duration};
use tokio::process::Command;

/// The systemd slice for virtual machines.
const SLICE: &str = "machine.slice";

/// Timeout for a call to systemd.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of attempts to move a process into its systemd scope, and the delay between them; D-Bus may still be
/// starting.
const TRIES: u32 = 5;
const RETRY: Duration = Duration::from_secs(3);

/// Time in microseconds that systemd waits for a VM process's scope unit to stop before killing it: the default guest
/// shutdown timeout plus the time to close the volumes.
const STOP_TIMEOUT_US: u32 = (STOP_TIMEOUT_S_DEFAULT + STOP_REST_S) * 1_000_000;

/// Resets a process's OOM score and moves it into its own scope. The process keeps running if this fails.
pub async fn isolate(key: ProcessKey, pid: i32) {
    if let Err(error) = reset_oom_score(pid) {
        tracing::warn!(process = %key, %error, "this VM keeps the daemon's protection from the OOM killer");
    }
    let Some((service, group)) = own_service() else { return };
    for attempt in 1..=TRIES {
        if group_of(&pid.to_string()).as_ref() != Some(&group) {
            return;
        }
        match make_scope(key, pid, &service).await {
            Ok(()) => {}
            Err(error) if attempt == TRIES => {
                tracing::warn!(
                    process = %key, %error,
                    "this VM competes with the daemon for CPU and memory because systemd did not create a cgroup for it; is \
                     dbus installed?"
                );
            }
            Err(error) => {
                tracing::debug!(process = %key, %error, "the process has no control group of its own yet")
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Removes the OOM protection that a process has inherited from the daemon.
fn reset_oom_score(pid: i32) -> io::Result<()> {
    let path = format!("/proc/{pid}/oom_score_adj");
    let is_spared = |text: &str| text.trim().parse().is_ok_and(|score: i32| score < 0);
    match fs::read_to_string(&path) {
        Ok(text) if is_spared(&text) => fs::write(&path, "0"),
        // Nothing to reset: the process has exited or has no OOM protection.
        _ => Ok(()),
    }
}

/// Returns the daemon's systemd service name and control group, if it runs as a service.
fn own_service() -> Option<(String, String)> {
    // Require systemd to be the parent: only a service's main process counts as the service, not a descendant such as a
    // test.
    let is_main = std::os::unix::process::parent_id() == 1;
    let group = group_of("self").filter(|_| is_main)?;
    let name = group.rsplit('/').next().filter(|name| name.ends_with(".service"))?.to_owned();
    Some((name, group))
}

fn group_of(pid: &str) -> Option<String> {
    group_in(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
}

/// Returns the process's path in the systemd hierarchy: the unified one in cgroup v2, or `name=systemd` in v1.
fn group_in(text: &str) -> Option<String> {
    text.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?);
        matches!(controllers, "" | "name=systemd").then(|| path.to_owned())
    })
}

/// Returns the `busctl` arguments that create a transient scope for a process.
fn arguments(key: ProcessKey, pid: i32, service: &str) -> Vec<String> {
    let (scope, description) = (format!("poold-{key}.scope"), format!("Process {key} of poold"));
    let (pid, stop_timeout_us) = (pid.to_string(), STOP_TIMEOUT_US.to_string());
    let call = [
        "--system",
        "--quiet",
        "call",
        "org.freedesktop.systemd1",
        "/org/freedesktop/systemd1",
        "org.freedesktop.systemd1.Manager",
        "StartTransientUnit",
        "ssa(sv)a(sa(sv))",
        &scope,
        "fail",
    ];
    let properties: [&[&str]; 6] = [
        &["Description", "s", &description],
        &["Slice", "s", SLICE],
        &["PIDs", "au", "1", &pid],
        // Order the process's scope before the daemon's service, so that at shutdown systemd stops the daemon first.
        &["Before", "as", "1", service],
        &["CollectMode", "s", "inactive-or-failed"],
        &["TimeoutStopUSec", "t", &stop_timeout_us],
    ];
    let count = properties.len().to_string();
    let words = call.into_iter().chain([count.as_str()]).chain(properties.into_iter().flatten().copied());
    words.chain(["0"]).map(ToOwned::to_owned).collect()
}

async fn make_scope(key: ProcessKey, pid: i32, service: &str) -> io::Result<()> {
    let mut command = Command::new("busctl");
    command.args(arguments(key, pid, service)).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(ANSWER_TIMEOUT, command.output()).await;
    let output = output.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(io::Error::other(format!("busctl: {said} ({})", output.status)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{Epoch, VmId};

    #[test]
    fn the_group_is_that_of_systemd_in_either_version() {
        let group = |text: &str| group_in(text).unwrap_or_default();
        assert_eq!(group("0::/system.slice/poold.service\n"), "/system.slice/poold.service");
        assert_eq!(
            group("4:memory:/a\n1:name=systemd:/system.slice/x:y.service\n"),
            "/system.slice/x:y.service"
        );
        assert_eq!(group("4:memory:/a\n"), "");
    }

    #[test]
    fn systemd_is_asked_for_a_scope_that_stops_after_the_daemon() {
        let words = arguments(ProcessKey::vm(VmId(17), Epoch(3)), 4711, "poold.service");
        let text = words[8..].join(" ");
        assert!(
            text.starts_with("poold-vm-17-e3.scope fail 6 Description s Process vm-17-e3 of poold Slice s"),
            "{text}"
        );
        assert!(text.contains(" PIDs au 1 4711 Before as 1 poold.service "), "{text}");
        assert!(text.ends_with(" 0"), "no auxiliary units");
    }

    #[test]
    fn a_test_is_no_service() {
        assert_eq!(own_service(), None);
    }
}
