//! Carries out a plan, phase by phase. A failure lets its phase finish and skips the later ones.

mod container;
mod folders;
mod objects;
mod readiness;
mod vm;

use super::{
    schema::Kind,
    sets,
    step::{Action, Outcome, Phase, Step},
};
use crate::{
    failure::{Exit, Failure},
    session::Session,
    wait,
};
pub use folders::rehearse as compare_folders;
use proto::{TaskId, v1};
pub use vm::rehearse;

/// Runs the steps, records and prints their outcomes, and returns the failures.
pub async fn run(steps: &mut [Step], session: &mut Session) -> Vec<Failure> {
    let mut failures: Vec<Failure> = Vec::new();
    let is_cut_off = |failures: &[Failure]| {
        failures.last().is_some_and(|it| matches!(it.exit, Exit::NoQuorum | Exit::TimedOut))
    };
    for phase in steps.chunk_by_mut(|a, b| a.phase == b.phase) {
        let (is_skipped, mut tasks) = (!failures.is_empty(), Vec::new());
        for step in phase.iter_mut() {
            if step.action.is_change() && (is_skipped || is_cut_off(&failures)) {
                end(step, Outcome::Skipped, session);
                continue;
            }
            match begin(step, session).await {
                Ok(task) if task.is_some() || step.boots_container() => {
                    tasks.push((step, task.map(|task| TaskId(task.id))));
                }
                result => failures.extend(record(step, result.map(drop), session)),
            }
        }
        // A container waits for its folders only for a while, so they are copied before any process is waited for.
        let mut ended = Vec::new();
        let mut lost_quorum = failures.last().filter(|failure| failure.exit == Exit::NoQuorum).cloned();
        for (step, task) in tasks {
            let object = format!("vm {}", step.name);
            let mut result = match (task, &lost_quorum) {
                (Some(task), Some(failure)) => Err(Failure {
                    object,
                    cause: format!("the result of {task} is unknown"),
                    ..failure.clone()
                }),
                (Some(task), None) => {
                    wait::task(&session.client, task, &object, &format!("waiting for {object}")).await
                }
                (None, _) => Ok(()),
            };
            if result.is_ok() && step.boots_container() {
                result = folders::copy(step, session).await;
            }
            lost_quorum =
                result.clone().err().filter(|failure| failure.exit == Exit::NoQuorum).or(lost_quorum);
            ended.push((step, result));
        }
        for (step, mut result) in ended {
            if result.is_ok() && step.boots_container() {
                result = readiness::wait_for_process(step, &session.client).await;
            }
            if result.is_ok() && step.action == Action::Stop {
                vm::warn_of_power_cut(&step.name, &session.client).await;
            }
            failures.extend(record(step, result, session));
        }
        // Recording owners after each phase keeps them if the run is interrupted while it waits for a container.
        if !is_cut_off(&failures) {
            failures.extend(sets::record(phase, &session.client).await.err());
        }
    }
    failures
}

fn record(step: &mut Step, result: Result<(), Failure>, session: &mut Session) -> Option<Failure> {
    let failure = result.err().map(|failure| step.locate(failure));
    if let Some(failure) = &failure {
        step.cause.clone_from(&failure.cause);
    }
    end(step, if failure.is_some() { Outcome::Failed } else { Outcome::Done }, session);
    failure
}

fn end(step: &mut Step, outcome: Outcome, session: &mut Session) {
    step.outcome = outcome;
    if session.output.is_human_readable() {
        // A closed output must not stop the run halfway. Printing the summary reports it.
        session.output.raw(step.text().as_bytes()).ok();
    }
}

/// Makes the calls of a step. Returns the task to wait for, so that VMs start and stop in parallel.
async fn begin(step: &Step, session: &Session) -> Result<Option<v1::Task>, Failure> {
    let Step { name, current, .. } = step;
    let client = &session.client;
    readiness::wait_for_dependencies(step, client).await?;
    let wanted = match (step.action, &step.manifest) {
        (Action::Start, _) => return vm::start(name, client).await,
        (Action::Stop, _) => return vm::stop(name, client).await.map(Some),
        (Action::Delete, _) => return objects::delete(step, client).await.map(|()| None),
        (Action::Create | Action::Change, Some(manifest)) => &manifest.settings,
        _ => return Ok(None),
    };
    match (step.kind, step.action) {
        (Kind::Vm, Action::Create) => vm::create(name, wanted, session).await,
        (Kind::Vm, _) => {
            vm::change(step, wanted, client).await?;
            return container::update(step, wanted, session).await;
        }
        (Kind::Volume, _) if step.phase == Phase::OwnDisks => {
            objects::adopt_volume(name, wanted, client).await
        }
        (Kind::Volume, Action::Create) => objects::create_volume(name, wanted, client).await,
        (Kind::Volume, _) => objects::change_volume(name, current, wanted, client).await,
        (Kind::Network, _) => objects::network(step, wanted, client).await,
        (Kind::Firewall, _) => objects::firewall(step, wanted, client).await,
        (Kind::Secret, _) => container::store_secret(step, session).await,
        (Kind::Group, _) => objects::group(step, wanted, client).await,
        (Kind::BackupPlan, _) => objects::backup_plan(step, wanted, client).await,
    }
    .map(|()| None)
}
