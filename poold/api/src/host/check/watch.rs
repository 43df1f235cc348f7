//! Watches the console of a host check's test VM for signs that its guest is running.

use super::run::Run;
use pool_state::state::{Host, StartCause};
use poold_host::check::guest::last_count;
use proto::{HostId, VmId};
use std::time::Duration;

/// Interval between reads of the test VM's console.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Number of times that the counter on the test guest's console must increase to show that the guest runs. By then a
/// Linux guest has slept and has run on both vCPUs.
const COUNTS_MIN: u32 = 3;

/// Number of final console lines included in a report, enough for a kernel stack trace.
const TAIL_LINES: usize = 40;
const LINE_CHARS_MAX: usize = 200;

/// Describes a test guest that shows no sign of running.
pub struct GuestFailure {
    pub cause: String,
    /// The last lines of the guest's console output.
    pub console: Vec<String>,
}

/// Waits until the guest's console counter advances on `host`. Fails if the guest has rebooted.
pub async fn alive(run: &Run, vm: VmId, host: HostId, limit: Duration) -> Result<(), GuestFailure> {
    let mut console = String::new();
    let cause = match tokio::time::timeout(limit, follow(run, vm, host, &mut console)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(cause)) => {
            // Fetch the console output once more, since the guest may have printed the cause of its failure after the
            // last read.
            tokio::time::sleep(POLL_INTERVAL).await;
            let last = match check_placed(run, vm, host) {
                Ok(()) => run.agents.console_log(host, vm).await.map(|log| log.data),
                Err(_) => run.agents.console_kept(host, vm).await.map(|kept| kept.data),
            };
            let last = last.ok().filter(|data| !data.is_empty());
            console = last.map_or(console, |data| String::from_utf8_lossy(&data).into_owned());
            cause
        }
        Err(_) if run.context.consensus.local().vms.get(&vm).is_some_and(|vm| !vm.is_reported_running()) => {
            format!("its VM did not start within {limit:.0?}")
        }
        Err(_) => format!("it shows no sign of running within {limit:.0?}"),
    };
    Err(GuestFailure { cause, console: tail(&console) })
}

async fn follow(run: &Run, vm: VmId, host: HostId, console: &mut String) -> Result<(), String> {
    let mut first = None;
    loop {
        check_placed(run, vm, host)?;
        // Ignore a failure to read the console log: the VM process may not have started yet.
        if let Ok(log) = run.agents.console_log(host, vm).await {
            *console = String::from_utf8_lossy(&log.data).into_owned();
        }
        if console.contains("Kernel panic") {
            return Err("its kernel panicked".to_owned());
        }
        if let Some(count) = last_count(console)
            && count >= first.get_or_insert(count).saturating_add(COUNTS_MIN)
        {
            return check_placed(run, vm, host);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn check_placed(run: &Run, vm: VmId, host: HostId) -> Result<(), String> {
    let state = run.context.consensus.local();
    let vm = state.vms.get(&vm).ok_or("its VM was deleted")?;
    match (vm.placement, &vm.problem) {
        _ if !state.hosts.get(&host).is_some_and(Host::is_up) => {
            Err(format!("host {} is down", state.host_name(host)))
        }
        (_, Some(problem)) => Err(problem.clone()),
        (None, None) => Err("its VM stopped".to_owned()),
        _ if vm.start_cause == StartCause::Restart => Err("it reset its VM".to_owned()),
        (Some(other), None) if other != host => {
            Err(format!("its VM was migrated to host {}", state.host_name(other)))
        }
        _ => Ok(()),
    }
}

/// Returns the last console lines with control characters removed, since the guest kernel is untrusted.
fn tail(console: &str) -> Vec<String> {
    let clean =
        |line: &str| line.chars().filter(|c| !c.is_control()).take(LINE_CHARS_MAX).collect::<String>();
    let mut lines: Vec<_> =
        console.lines().rev().map(clean).filter(|line| !line.is_empty()).take(TAIL_LINES).collect();
    lines.reverse();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_is_bounded_and_has_no_escape_sequences() {
        let lines = tail(&format!("{}{}\r\n\r\n\x1b[2Jlast", "old\n".repeat(100), "é".repeat(5_000)));
        assert_eq!(lines.len(), TAIL_LINES);
        assert_eq!(lines[TAIL_LINES - 2..], ["é".repeat(LINE_CHARS_MAX), "[2Jlast".to_owned()]);
    }
}
