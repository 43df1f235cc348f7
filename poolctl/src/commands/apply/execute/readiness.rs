//! Waits for the processes of containers, and for the conditions of Compose's `depends_on`.

use crate::{
    client::{Client, call},
    commands::{
        apply::{
            manifest::Condition,
            step::{Phase, Step},
        },
        container::startup,
    },
    failure::{Exit, Failure},
    progress::Spinner,
};
use proto::v1::{self, vm_service_client::VmServiceClient};
use std::time::{Duration, Instant};

/// Maximum wait for a dependency without `--timeout`, which is enough to initialise a database.
const DEPENDENCY_LIMIT: Duration = Duration::from_secs(600);
/// Time in which a service may crash and restart. Many exit until their database accepts connections.
const RECOVERY_LIMIT: Duration = Duration::from_secs(90);
/// Time for which a restarted process must run to count as recovered.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

async fn show(name: &str, client: &Client) -> Result<v1::Vm, Failure> {
    call!(client, VmServiceClient, show, v1::VmRef { r#ref: name.to_owned() }).await
}

pub async fn wait_for_process(step: &Step, client: &Client) -> Result<(), Failure> {
    let is_service = step.manifest.as_ref().is_some_and(|it| it.service.is_some());
    let failure = match startup::wait(&step.name, client).await {
        Err(failure) if is_service && failure.reason == "PROCESS_FAILED" => failure,
        result => return result.map(drop),
    };
    let _spinner = Spinner::new(format!("waiting for the process of {} to stay up", step.name));
    let (begun, mut since, mut restarts) = (Instant::now(), Instant::now(), 0);
    while begun.elapsed() < RECOVERY_LIMIT {
        let vm = show(&step.name, client).await?;
        let status = vm.container.unwrap_or_default();
        match &*status.process {
            "exited" if status.exit_code == Some(0) => return Ok(()),
            _ if vm.host.is_empty() => break,
            "running" if status.restarts == restarts && since.elapsed() >= SETTLE_TIME => return Ok(()),
            "running" if status.restarts == restarts => {}
            _ => (since, restarts) = (Instant::now(), status.restarts),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(failure)
}

pub async fn wait_for_dependencies(step: &Step, client: &Client) -> Result<(), Failure> {
    let starting = step.manifest.as_ref().filter(|_| matches!(step.phase, Phase::Start(_)));
    let Some(service) = starting.and_then(|it| it.service.as_ref()) else { return Ok(()) };
    for (name, condition) in &service.depends_on {
        let _spinner = Spinner::new(format!("{} waits for {name}", step.name));
        let failure = |exit, cause: &str| {
            Failure::new(exit, "DEPENDENCY_FAILED", "", format!("it depends on {name}, which {cause}"))
                .with_remedy(format!("poolctl container logs {name}"))
        };
        let begun = Instant::now();
        while !is_met(*condition, show(name, client).await?).map_err(|cause| failure(Exit::Failed, &cause))? {
            if client.limit().is_none() && begun.elapsed() > DEPENDENCY_LIMIT {
                return Err(failure(Exit::TimedOut, &format!("is not ready after {DEPENDENCY_LIMIT:?}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Returns whether a condition holds, or the reason why waiting is of no use.
fn is_met(condition: Condition, vm: v1::Vm) -> Result<bool, String> {
    let status = vm.container.unwrap_or_default();
    match (condition, &*status.process, status.exit_code) {
        (Condition::Started, ..) | (Condition::Completed, "exited", Some(0)) => Ok(true),
        (_, "exited", Some(code)) => Err(format!("exited with code {code}")),
        _ if matches!(&*vm.state, "stopped" | "failed" | "paused" | "suspended") => {
            Err(format!("is {}", vm.state))
        }
        (Condition::Healthy, "running", _) => match &*status.health {
            "" => Err("has no health check".to_owned()),
            "unhealthy" => Err("is unhealthy".to_owned()),
            health => Ok(health == "healthy"),
        },
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_when_a_condition_is_met_or_cannot_be() {
        for (condition, process, health, exit_code, expected) in [
            (Condition::Healthy, "running", "starting", None, Some(false)),
            (Condition::Healthy, "running", "healthy", None, Some(true)),
            (Condition::Healthy, "running", "", None, None),
            (Condition::Healthy, "exited", "healthy", Some(0), None),
            (Condition::Completed, "restarting", "", Some(1), Some(false)),
            (Condition::Completed, "exited", "", Some(0), Some(true)),
            (Condition::Completed, "exited", "", Some(1), None),
        ] {
            let mut vm = v1::Vm::default();
            let status = vm.container.get_or_insert_default();
            (status.process, status.health, status.exit_code) = (process.into(), health.into(), exit_code);
            assert_eq!(is_met(condition, vm).ok(), expected, "{condition:?} {process} {health}");
        }
    }
}
