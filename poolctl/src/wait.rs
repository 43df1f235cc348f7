//! Waits for tasks and migrations to finish, showing their progress and failing over between hosts.

use crate::client::call;
use crate::{
    client::Client,
    failure::{Exit, Failure},
    output::warning,
    progress::{MigrationBar, Spinner},
};
use proto::v1::{ListVmsRequest, Vm, vm_service_client::VmServiceClient};
use proto::{
    MigrationId, TaskId,
    v1::{
        Migration, MigrationRef, Task, TaskRef, migration_service_client::MigrationServiceClient,
        task_service_client::TaskServiceClient,
    },
};
use std::time::Instant;
use std::{convert::Infallible, ops::ControlFlow, time::Duration};
use tokio::sync::watch;

/// Without a terminal, a task's obstacle is printed only after this delay, because many clear within seconds.
const OBSTACLE_DELAY: Duration = Duration::from_secs(5);

/// Waits until a task has ended.
///
/// # Errors
/// Fails if the task fails or is cancelled, or its progress can't be followed.
pub async fn task(client: &Client, id: TaskId, object: &str, what: &str) -> Result<(), Failure> {
    let spinner = Spinner::new(what);
    let mut last = Task::default();
    let open = |channel| async move { TaskServiceClient::new(channel).watch(TaskRef { id: id.0 }).await };
    let (obstacle, obstacles) = watch::channel(String::new());
    let followed = client.follow(open, |task: Task| {
        spinner.task(&task);
        if *obstacle.borrow() != task.obstacle {
            obstacle.send_replace(task.obstacle.clone());
        }
        last = task;
        Ok(if last.state == "running" { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    });
    let followed = tokio::select! {
        followed = followed => followed,
        never = print_obstacles(obstacles, id), if spinner.is_hidden() => match never {},
    };
    followed.map_err(|failure| name_task(failure, id, &last.obstacle))?;
    drop(spinner);
    last.notes
        .iter()
        .for_each(|note| crate::output::warning(&format!("{object}: {}", crate::cells::printable(note))));
    task_result(&last, id, object)
}

/// Prints the reason why a task is blocked once it has persisted for `OBSTACLE_DELAY`, so that scripts log it.
async fn print_obstacles(mut obstacles: watch::Receiver<String>, id: TaskId) -> Infallible {
    let mut printed = String::new();
    loop {
        let obstacle = obstacles.borrow_and_update().clone();
        tokio::select! {
            Ok(()) = obstacles.changed() => {}
            () = tokio::time::sleep(OBSTACLE_DELAY) => {
                if !obstacle.is_empty() && obstacle != printed {
                    warning(&format!("{id} waits: {obstacle}"));
                    printed = obstacle;
                }
            }
        }
    }
}

/// Formats a task's phase and obstacle for a table cell.
pub fn phase(task: &Task) -> String {
    match (task.phase.as_str(), task.obstacle.as_str()) {
        (phase, obstacle) if phase.contains(obstacle) => phase.to_owned(),
        ("", obstacle) => obstacle.to_owned(),
        (phase, obstacle) => format!("{phase} ({obstacle})"),
    }
}

/// Converts a finished task to a result: any state other than `done` is a failure.
fn task_result(task: &Task, id: TaskId, object: &str) -> Result<(), Failure> {
    match task.state.as_str() {
        "done" => Ok(()),
        "cancelled" => {
            Err(Failure::new(Exit::Failed, "TASK_CANCELLED", object, format!("{id} was cancelled")))
        }
        _ => {
            let cause = if task.error.is_empty() { format!("{id} failed") } else { task.error.clone() };
            Err(Failure::new(Exit::Failed, "TASK_FAILED", object, cause)
                .with_remedy(format!("poolctl task show {id}")))
        }
    }
}

/// Waits until a migration has ended, regardless of its outcome.
///
/// # Errors
/// Fails if the migration's progress can't be followed.
pub async fn migration(client: &Client, begun: Migration) -> Result<Migration, Failure> {
    let id = begun.id;
    let bar = MigrationBar::new();
    bar.update(&begun);
    let mut last = begun;
    let open = |channel| async move { MigrationServiceClient::new(channel).watch(MigrationRef { id }).await };
    let followed = client.follow(open, |migration: Migration| {
        bar.update(&migration);
        last = migration;
        Ok(if last.outcome == "running" { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    });
    followed.await.map_err(|failure| {
        let show = format!("poolctl migration show {}", MigrationId(id));
        if failure.exit != Exit::TimedOut {
            return failure;
        }
        Failure { object: MigrationId(id).to_string(), cause: timeout_cause(&failure), ..failure }
            .with_remedy(show)
    })?;
    Ok(last)
}

/// Converts a finished migration to a result.
///
/// # Errors
/// Fails if the outcome is not `done`.
pub fn migration_result(migration: &Migration) -> Result<(), Failure> {
    let id = MigrationId(migration.id);
    let object = format!("vm {}", migration.vm);
    let cause = |otherwise: &str| match migration.error.as_str() {
        "" => format!("{id} {otherwise}"),
        error => format!("{id}: {error}"),
    };
    match migration.outcome.as_str() {
        "done" => Ok(()),
        "cancelled" => Err(Failure::new(Exit::Failed, "MIGRATION_CANCELLED", object, cause("was cancelled"))),
        _ => Err(Failure::new(Exit::Failed, "MIGRATION_FAILED", object, cause("failed"))
            .with_remedy(format!("poolctl migration show {id}"))),
    }
}

/// Rewrites a timeout's error message to say that the operation continues without the client.
fn timeout_cause(failure: &Failure) -> String {
    let time = failure.cause.split_once(';').map_or(failure.cause.as_str(), |(time, _)| time);
    format!("{time}; it continues")
}

/// If `failure` is a timeout, makes it name the task that is still running.
fn name_task(failure: Failure, id: TaskId, obstacle: &str) -> Failure {
    if failure.exit != Exit::TimedOut {
        return failure;
    }
    let remedy = format!("poolctl task watch {id}");
    let waits = if obstacle.is_empty() { String::new() } else { format!(", but waits: {obstacle}") };
    Failure { object: id.to_string(), cause: timeout_cause(&failure) + &waits, ..failure }.with_remedy(remedy)
}

/// Waits while the pool starts or recovers the named VMs by itself.
///
/// # Errors
/// Fails if one of them has failed, or none has started for ten minutes, which is twice the longest recovery time.
pub async fn vms_started(client: &Client, names: &[String]) -> Result<(), Failure> {
    let (mut left, mut progressed) = (usize::MAX, Instant::now());
    loop {
        let mut vms = call!(client, VmServiceClient, list, ListVmsRequest::default()).await?.vms;
        vms.retain(|vm| {
            ["recovering", "starting", "failed"].contains(&vm.state.as_str()) && names.contains(&vm.name)
        });
        let Some(Vm { name, state, .. }) = vms.first() else { return Ok(()) };
        if vms.len() < left {
            (left, progressed) = (vms.len(), Instant::now());
        }
        if vms.iter().all(|vm| vm.state == "failed") || progressed.elapsed() > Duration::from_secs(600) {
            let failure = Failure::new(
                Exit::Failed,
                "VM_NOT_RUNNING",
                format!("vm {name}"),
                format!("its state is {state}"),
            );
            return Err(failure.with_remedy(format!("poolctl vm explain {name}")));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_done_is_success() {
        let task =
            |state: &str| Task { state: state.into(), error: "no kernel".into(), ..Default::default() };
        assert_eq!(task_result(&task("done"), TaskId(1), "vm a"), Ok(()));
        let failed = task_result(&task("failed"), TaskId(1), "vm a").unwrap_err();
        assert_eq!((failed.exit, failed.cause.as_str()), (Exit::Failed, "no kernel"));
        assert!(task_result(&task("cancelled"), TaskId(1), "vm a").is_err());

        let migration = |outcome: &str| Migration { id: 3, outcome: outcome.into(), ..Default::default() };
        assert_eq!(migration_result(&migration("done")), Ok(()));
        assert_eq!(migration_result(&migration("failed")).unwrap_err().reason, "MIGRATION_FAILED");
        assert_eq!(migration_result(&migration("cancelled")).unwrap_err().reason, "MIGRATION_CANCELLED");
    }

    #[test]
    fn a_timeout_names_the_task_that_goes_on() {
        let limit = std::time::Duration::from_secs(1);
        let failure = Failure::timed_out("command", limit, "it may still be carried out");
        let stuck = name_task(failure.clone(), TaskId(20), "its disk is full");
        assert_eq!(stuck.cause, "not finished within 1s; it continues, but waits: its disk is full");
        let named = name_task(failure, TaskId(20), "");
        assert_eq!((named.object.as_str(), named.remedy.as_str()), ("task-20", "poolctl task watch task-20"));
        assert_eq!(named.cause, "not finished within 1s; it continues");
    }
}
