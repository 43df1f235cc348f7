//! The `poolctl task` commands, and the helper with which other commands wait for their task.

use crate::{
    batch, broken_pipe,
    cells::{is_kind, is_object, keep_last, timestamp, words},
    client::{call, new_meta},
    failure::Failure,
    output::Object,
    reference,
    session::Session,
    wait,
};
use clap::{Args, Subcommand, ValueEnum};
use proto::{
    TaskId,
    v1::{self, CancelTaskRequest, ListTasksRequest, Task, TaskRef, task_service_client::TaskServiceClient},
};
use std::ops::ControlFlow;

/// `poolctl task …`
#[derive(Debug, Subcommand)]
pub enum TaskCommand {
    /// List recent tasks
    List(Filter),
    /// Show tasks
    Show {
        /// ID of each task, such as task-20
        #[arg(required = true, value_name = "TASK", value_parser = reference::task)]
        ids: Vec<TaskId>,
    },
    /// Cancel a task
    Cancel {
        /// ID of each task, such as task-20
        #[arg(required = true, value_name = "TASK", value_parser = reference::task)]
        ids: Vec<TaskId>,
    },
    /// Wait until a task ends; fail if the task fails
    Wait {
        /// ID of each task, such as task-20
        #[arg(required = true, value_name = "TASK", value_parser = reference::task)]
        ids: Vec<TaskId>,
    },
    /// Print a task after every change until it ends
    Watch {
        /// ID of the task, such as task-20
        #[arg(value_name = "TASK", value_parser = reference::task)]
        id: TaskId,
    },
}

/// Filter options of `poolctl task list`.
#[derive(Debug, Args)]
pub struct Filter {
    /// List only tasks in this state; may be repeated or a comma-separated list
    #[arg(long, value_enum, value_delimiter = ',')]
    state: Vec<State>,
    /// List only this operation, such as vm.start, or all operations of a kind, such as vm
    #[arg(long, value_parser = reference::name)]
    operation: Option<String>,
    /// List only tasks that change this object, such as web or "vm web"
    #[arg(long, value_parser = reference::name)]
    object: Option<String>,
    /// List only this many of the newest tasks
    #[arg(long, value_name = "NUMBER", value_parser = reference::whole(1, u32::MAX))]
    last: Option<u32>,
}

/// State of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum State {
    /// In progress
    Running,
    /// Completed
    Done,
    /// Ended with an error
    Failed,
    /// Cancelled
    Cancelled,
}

impl Filter {
    fn apply(&self, tasks: &mut Vec<Task>) {
        let Self { state, operation, object, last } = self;
        let states: Vec<String> = state.iter().map(|state| reference::word(*state)).collect();
        tasks.retain(|task| {
            (states.is_empty() || states.contains(&task.state))
                && operation.as_ref().is_none_or(|wanted| is_kind(&task.kind, wanted))
                && object.as_ref().is_none_or(|wanted| task.objects.iter().any(|it| is_object(it, wanted)))
        });
        keep_last(tasks, *last);
    }
}

/// Runs a `poolctl task` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or an awaited task fails.
pub async fn run(command: TaskCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        TaskCommand::List(filter) => {
            let mut list =
                call!(session.client, TaskServiceClient, list, ListTasksRequest::default()).await?;
            filter.apply(&mut list.tasks);
            session.output.list(list.revision, &list.tasks)
        }
        TaskCommand::Show { ids } => {
            let show = async |session: &mut Session, TaskId(id): TaskId| {
                let task = call!(session.client, TaskServiceClient, show, TaskRef { id }).await?;
                session.output.show(&task)
            };
            batch::each(session, ids, show).await
        }
        TaskCommand::Cancel { ids } => batch::each(session, ids, cancel).await,
        TaskCommand::Wait { ids } => {
            let wait = async |session: &mut Session, id: TaskId| {
                wait::task(&session.client, id, &id.to_string(), "waiting").await?;
                let task = call!(session.client, TaskServiceClient, show, TaskRef { id: id.0 }).await?;
                session.output.changed(&task, &format!("{id} is done"))
            };
            batch::each(session, ids, wait).await
        }
        TaskCommand::Watch { id: TaskId(id) } => {
            let Session { client, output, .. } = session;
            let open = |channel| async move { TaskServiceClient::new(channel).watch(TaskRef { id }).await };
            let print = |task: Task| {
                let ended = task.state != "running";
                output.stream(&task)?;
                Ok(if ended { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            };
            broken_pipe::while_read(client.follow(open, print)).await
        }
    }
}

async fn cancel(session: &mut Session, TaskId(id): TaskId) -> Result<(), Failure> {
    let request = CancelTaskRequest { meta: new_meta(), id };
    let task = match call!(session.client, TaskServiceClient, cancel, request).await {
        Err(refusal) if refusal.reason == "TASK_ENDED" => {
            let task = call!(session.client, TaskServiceClient, show, TaskRef { id }).await?;
            // Treat an already cancelled task as success, but keep the error for one that completed or failed.
            if task.state == "cancelled" { task } else { return Err(refusal) }
        }
        answer => answer?,
    };
    let sentence = format!("{} ({} of {}) is {}", TaskId(id), task.kind, task.objects.join(", "), task.state);
    session.output.changed(&task, &sentence)
}

/// Waits for a task and prints its result. With `detach`, only prints the task.
///
/// # Errors
/// Fails if the awaited task fails.
pub async fn end_of_pool_task(
    session: &mut Session,
    task: Task,
    object: &str,
    what: &str,
    detach: bool,
) -> Result<(), Failure> {
    let id = TaskId(task.id);
    if detach {
        return session.output.changed(&task, &id.to_string());
    }
    wait::task(&session.client, id, object, what).await?;
    let task = call!(session.client, TaskServiceClient, show, TaskRef { id: id.0 }).await?;
    session.output.changed(&task, &format!("{what} {object}: done"))
}

impl Object for v1::Task {
    const KIND: &'static str = "Task";
    const COLUMNS: &'static [&'static str] =
        &["ID", "OPERATION", "OBJECTS", "STATE", "DONE", "PHASE", "ERROR"];
    const WIDE: &'static [&'static str] = &["BY", "EXECUTOR", "CREATED", "DEADLINE", "ENDED"];
    const WHEN_SET: &'static [&'static str] = &["BY", "CREATED"];

    fn name(&self) -> String {
        TaskId(self.id).to_string()
    }

    fn cells(&self) -> Vec<String> {
        let permille =
            if self.state == "done" { Some(1000) } else { self.progress.as_ref().map(|done| done.permille) };
        let done = permille.map(|permille| format!("{}%", f64::from(permille) / 10.0));
        vec![
            TaskId(self.id).to_string(),
            self.kind.clone(),
            words(&self.objects),
            self.state.clone(),
            done.unwrap_or_default(),
            wait::phase(self),
            self.error.clone(),
            self.principal.clone(),
            self.executor.clone(),
            timestamp(self.created_ms),
            timestamp(self.deadline_ms),
            timestamp(self.ended_ms),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_chosen_by_state_operation_and_object() {
        let task = |id, kind: &str, state: &str, object: &str| Task {
            id,
            kind: kind.into(),
            state: state.into(),
            objects: vec![object.into()],
            ..Task::default()
        };
        let all = [
            task(1, "vm.start", "done", "vm web"),
            task(2, "vm.stop", "running", "vm web2"),
            task(3, "volume.scrub", "failed", "volume web"),
            task(4, "vm.start", "running", "vm web"),
        ];
        let none = || Filter { state: Vec::new(), operation: None, object: None, last: None };
        let found = |filter: Filter| {
            let mut tasks = all.to_vec();
            filter.apply(&mut tasks);
            tasks.iter().map(|task| task.id).collect::<Vec<_>>()
        };
        assert_eq!(found(none()), [1, 2, 3, 4]);
        assert_eq!(found(Filter { state: vec![State::Running, State::Failed], ..none() }), [2, 3, 4]);
        assert_eq!(found(Filter { operation: Some("vm".into()), ..none() }), [1, 2, 4]);
        assert_eq!(found(Filter { object: Some("web".into()), ..none() }), [1, 3, 4]);
        assert_eq!(found(Filter { object: Some("vm web".into()), last: Some(1), ..none() }), [4]);
    }
}
