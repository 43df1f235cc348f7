//! Moves a VM process and its descendants into their own control group (a systemd scope) and resets their OOM score.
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
        let mut behind = family(pid);
        behind.retain(|member| group_of(&member.to_string()).as_ref() == Some(&group));
        let call = match behind.first() {
            None => return,
            Some(first) if *first == pid => start_arguments(key, &behind, &service),
            // These were forked while systemd was moving their parent.
            Some(_) => attach_arguments(key, &behind),
        };
        match call_systemd(call).await {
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

/// Returns the children of a process's main thread, which is the one that forks the keeper of QEMU.
fn children(pid: i32) -> Vec<i32> {
    let listed = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    listed.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// Returns a process, followed by its descendants.
fn family(pid: i32) -> Vec<i32> {
    std::iter::once(pid).chain(children(pid).into_iter().flat_map(family)).collect()
}

/// Removes the OOM protection that a process and its descendants have inherited from the daemon.
fn reset_oom_score(pid: i32) -> io::Result<()> {
    let path = format!("/proc/{pid}/oom_score_adj");
    let is_spared = |text: String| text.trim().parse().is_ok_and(|score: i32| score < 0);
    if fs::read_to_string(&path).is_ok_and(is_spared) {
        fs::write(&path, "0")?;
    }
    // List the children only now: a later child inherits the new score.
    children(pid).into_iter().try_for_each(reset_oom_score)
}

/// Makes the kernel kill a container's processes before any VM, since only containers can exceed their reservations.
pub fn raise_oom_score(key: ProcessKey, pid: i32) {
    if let Err(error) = fs::write(format!("/proc/{pid}/oom_score_adj"), "1000") {
        tracing::warn!(process = %key, %error, "the OOM killer may choose a VM before this container");
    }
    children(pid).into_iter().for_each(|child| raise_oom_score(key, child));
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

/// Returns a list of processes as a D-Bus array in the notation of `busctl`.
fn pid_array(pids: &[i32]) -> Vec<String> {
    std::iter::once(pids.len().to_string()).chain(pids.iter().map(i32::to_string)).collect()
}

/// Returns the call that adds processes to an existing scope.
fn attach_arguments(key: ProcessKey, pids: &[i32]) -> Vec<String> {
    let call = ["AttachProcessesToUnit", "ssau", &format!("poold-{key}.scope"), ""].map(str::to_owned);
    call.into_iter().chain(pid_array(pids)).collect()
}

/// Returns the call that creates a transient scope with these processes.
fn start_arguments(key: ProcessKey, pids: &[i32], service: &str) -> Vec<String> {
    let (scope, description) = (format!("poold-{key}.scope"), format!("Process {key} of poold"));
    let (pids, stop_timeout_us) = (pid_array(pids), STOP_TIMEOUT_US.to_string());
    let pids: Vec<&str> = ["PIDs", "au"].into_iter().chain(pids.iter().map(String::as_str)).collect();
    let call = ["StartTransientUnit", "ssa(sv)a(sa(sv))", &scope, "fail"];
    let properties: [&[&str]; 7] = [
        &["Description", "s", &description],
        &["Slice", "s", SLICE],
        // systemd attaches further processes only to a delegated unit.
        &["Delegate", "b", "true"],
        &pids,
        // Order the process's scope before the daemon's service, so that at shutdown systemd stops the daemon first.
        &["Before", "as", "1", service],
        &["CollectMode", "s", "inactive-or-failed"],
        &["TimeoutStopUSec", "t", &stop_timeout_us],
    ];
    let count = properties.len().to_string();
    let words = call.into_iter().chain([count.as_str()]).chain(properties.into_iter().flatten().copied());
    words.chain(["0"]).map(ToOwned::to_owned).collect()
}

async fn call_systemd(call: Vec<String>) -> io::Result<()> {
    let mut command = Command::new("busctl");
    command.args(["--system", "--quiet", "call", "org.freedesktop.systemd1", "/org/freedesktop/systemd1"]);
    command.arg("org.freedesktop.systemd1.Manager").args(call).stdin(Stdio::null()).kill_on_drop(true);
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
        let words = start_arguments(ProcessKey::vm(VmId(17), Epoch(3)), &[4711, 4712], "poold.service");
        let text = words[2..].join(" ");
        assert!(
            text.starts_with("poold-vm-17-e3.scope fail 7 Description s Process vm-17-e3 of poold Slice s"),
            "{text}"
        );
        assert!(text.contains(" PIDs au 2 4711 4712 Before as 1 poold.service "), "{text}");
        assert!(text.ends_with(" 0"), "no auxiliary units");
    }

    #[test]
    fn a_family_includes_grandchildren() {
        use std::io::BufRead as _;
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", "(sh -c 'echo $$; read line'; :); :"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let grandchild = io::BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let members = family(shell.id().cast_signed());
        shell.wait().unwrap();
        assert_eq!((members.len(), members.last()), (3, Some(&grandchild.parse().unwrap())));
    }

    #[test]
    fn a_test_is_no_service() {
        assert_eq!(own_service(), None);
    }
}
