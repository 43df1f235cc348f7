//! Waits for a container's process after a boot, and explains an immediate exit.

use crate::{
    cells::printable,
    client::{Client, call},
    commands::vm::{address, state_and_host},
    failure::{Exit, Failure},
    output::warning,
    progress::Spinner,
    session::Session,
};
use proto::v1::{self, vm_service_client::VmServiceClient};
use std::time::{Duration, Instant};

/// Maximum wait without `--timeout`. A first boot formats and fills volumes, and may wait 30 s for an address.
const START_LIMIT: Duration = Duration::from_secs(300);
/// A process counts as started after this time, in which most programs have rejected bad settings.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The output that is shown of a process that has exited.
const LAST_LINES: usize = 20;
const LAST_BYTES: usize = 8 << 10;

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Starting,
    Running,
    /// The process has succeeded and is not restarted.
    Completed,
    Failed(String),
}

fn progress(vm: &v1::Vm) -> Progress {
    let status = vm.container.clone().unwrap_or_default();
    let is_restarted = status.process == "restarting" || status.restarts > 0;
    let cause = match status.exit_code {
        _ if status.out_of_memory => "its process ran out of memory; raise --memory".to_owned(),
        Some(0) if is_restarted => {
            "its process exited at once with code 0 and is restarted; a one-time job needs --restart no"
                .to_owned()
        }
        Some(0) => return Progress::Completed,
        Some(code) => format!("its process exited with code {code}"),
        None if is_restarted || status.process == "exited" => "its process did not start".to_owned(),
        None if matches!(&*vm.state, "stopped" | "failed" | "paused" | "suspended") => {
            format!("it is {}", vm.state)
        }
        None if status.process == "running" => return Progress::Running,
        None => return Progress::Starting,
    };
    match [&status.problem, &vm.problem].into_iter().find(|problem| !problem.is_empty()) {
        Some(problem) => Progress::Failed(format!("{cause} ({})", printable(problem))),
        None => Progress::Failed(cause),
    }
}

/// Waits until the process of a container that has just booted runs or has completed.
pub async fn wait(name: &str, client: &Client) -> Result<v1::Vm, Failure> {
    let _spinner = Spinner::new(format!("waiting for the process of {name}"));
    let (begun, mut running_since, object) = (Instant::now(), None, format!("container {name}"));
    loop {
        let vm = call!(client, VmServiceClient, show, v1::VmRef { r#ref: name.to_owned() }).await?;
        let has_exited = vm.container.as_ref().is_some_and(|status| status.process == "exited");
        match progress(&vm) {
            // The VM is powering off, which the user's next command must not overtake.
            _ if has_exited && !vm.host.is_empty() && begun.elapsed() < START_LIMIT => {}
            Progress::Running if running_since.get_or_insert_with(Instant::now).elapsed() < SETTLE_TIME => {}
            Progress::Running | Progress::Completed => return Ok(vm),
            Progress::Starting if client.limit().is_some() || begun.elapsed() < START_LIMIT => {}
            Progress::Starting => {
                return Err(Failure::timed_out(object, START_LIMIT, "its process has not started yet")
                    .with_remedy(format!("poolctl console log {name}")));
            }
            Progress::Failed(cause) => {
                return Err(Failure::new(Exit::Failed, "PROCESS_FAILED", object, cause)
                    .with_remedy(format!("poolctl container logs {name}")));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`wait`], and prints the container. If its process has exited, prints the last output too.
pub async fn report(name: &str, remedy: &str, session: &mut Session) -> Result<(), Failure> {
    let vm = match wait(name, &session.client).await {
        Err(failure) if failure.reason == "PROCESS_FAILED" => {
            print_last_lines(name, session).await;
            return Err(failure.with_remedy(remedy));
        }
        result => result?,
    };
    if progress(&vm) == Progress::Completed {
        print_last_lines(name, session).await;
        return session.output.changed(&vm, &format!("container {name} exited with code 0"));
    }
    if let Some(status) = vm.container.as_ref().filter(|status| !status.problem.is_empty()) {
        warning(&format!("warning: container {name}: {}", printable(&status.problem)));
    }
    let address =
        vm.nics.iter().find_map(address).map(|ip| format!(" with address {ip}")).unwrap_or_default();
    session.output.changed(&vm, &format!("container {name} is {}{address}", state_and_host(&vm)))
}

async fn print_last_lines(name: &str, session: &Session) {
    // In the other formats, scripts parse standard error.
    if !session.output.is_human_readable() {
        return;
    }
    let text = super::logs::last_lines(session, name, LAST_LINES).await.unwrap_or_default();
    for line in text[text.floor_char_boundary(text.len().saturating_sub(LAST_BYTES))..].lines() {
        warning(&format!("{name} | {}", printable(&line.replace('\t', "    "))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_loop_is_a_failure_even_while_the_process_runs() {
        for (state, process, restarts, exit_code, expected) in [
            ("running", "starting", 0, None, "Starting"),
            ("migrating", "running", 0, None, "Running"),
            ("stopped", "exited", 0, Some(0), "Completed"),
            ("running", "running", 1, Some(3), "code 3"),
            ("running", "restarting", 0, Some(0), "--restart no"),
            ("failed", "starting", 0, None, "it is failed"),
        ] {
            let status =
                v1::ContainerStatus { process: process.into(), restarts, exit_code, ..Default::default() };
            let found =
                progress(&v1::Vm { state: state.into(), container: Some(status), ..Default::default() });
            assert!(format!("{found:?}").contains(expected), "{found:?}");
        }
    }
}
