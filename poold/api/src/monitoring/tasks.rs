//! The gRPC service `TaskService`: lists, watches and cancels long-running tasks.

use crate::agent::{Agents, Facts};
use crate::rpc::freshness::{QuorumWatch, watched};
use crate::{
    rpc::pagination,
    views::{self, progress},
};
use pool_state::Command;
use pool_state::command::PoolCommand;
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use poold_core::scope;
use proto::{
    HostId, TaskId,
    v1::{
        CancelTaskRequest, ListTasksRequest, ListTasksResponse, Task, TaskRef,
        task_service_server::TaskService,
    },
};
use std::time::Duration;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Updates queued for a slow watcher. A few suffice, since each update carries the newest state.
const QUEUED_UPDATES: usize = 4;

/// Interval for polling the host that executes a watched task for its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// gRPC service `TaskService`: the API for the pool's long-running operations.
pub struct TaskApi {
    context: NodeContext,
    agents: Agents,
}

impl TaskApi {
    pub fn new(context: NodeContext, agents: Agents) -> Self {
        Self { context, agents }
    }
}

/// Streams a task on each change until it has ended.
async fn watch(
    (context, agents): (NodeContext, Agents),
    id: TaskId,
    sender: mpsc::Sender<Result<Task, Status>>,
) {
    let mut changes = context.consensus.watch();
    let mut last = None;
    let mut facts = Facts::default();
    // Delay the first progress query to the hosts: most tasks end before it is due, and shouldn't wait for a reply.
    let mut next_question = Instant::now() + PROGRESS_INTERVAL;
    loop {
        let state = changes.borrow_and_update().clone();
        let state = scope::visible(state);
        let task = match views::found(state.task(id)) {
            Ok(task) => task,
            Err(status) => {
                let _ = sender.send(Err(status)).await;
                return;
            }
        };
        let hosts = progress::informed_hosts(&state, task);
        let is_informed = !hosts.is_empty();
        if progress::hosts_of(&state, task).is_some() || Instant::now() >= next_question {
            facts = agents.facts_of(hosts).await;
            next_question = Instant::now() + PROGRESS_INTERVAL;
        }
        let view = progress::task(&state, task, &facts);
        if last.as_ref() != Some(&view) {
            if sender.send(Ok(view.clone())).await.is_err() || !task.is_running() {
                return;
            }
            last = Some(view);
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(PROGRESS_INTERVAL), if is_informed => {}
            () = sender.closed() => return,
            () = context.shutdown.cancelled() => return,
        }
    }
}

#[tonic::async_trait]
impl TaskService for TaskApi {
    type WatchStream = QuorumWatch<Task>;

    async fn list(&self, request: Request<ListTasksRequest>) -> Result<Response<ListTasksResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let hosts: Vec<HostId> =
            state.tasks.values().flat_map(|task| progress::informed_hosts(&state, task)).collect();
        let facts = self.agents.facts_of(hosts).await;
        let tasks = state.tasks.values().map(|task| progress::task(&state, task, &facts)).collect();
        pagination::answer(
            request.get_ref(),
            ListTasksResponse { revision: state.revision, tasks, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<TaskRef>) -> Result<Response<Task>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let task = views::found(state.task(TaskId(request.get_ref().id)))?;
        let facts = self.agents.facts_of(progress::informed_hosts(&state, task)).await;
        Ok(Response::new(progress::task(&state, task, &facts)))
    }

    async fn cancel(&self, request: Request<CancelTaskRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let CancelTaskRequest { meta, id } = request.into_inner();
        let task = TaskId(id);
        let (_, state) =
            self.context.change(&principal, meta, Command::Pool(PoolCommand::CancelTask { task })).await?;
        let state = match state.tasks.get(&task).map(|task| task.kind) {
            Some(pool_state::state::TaskKind::VmMigrate { migration }) => {
                crate::migration::await_abort(&self.context, state, migration).await?
            }
            _ => state,
        };
        Ok(Response::new(views::task(&state, views::found(state.task(task))?)))
    }

    async fn watch(&self, request: Request<TaskRef>) -> Result<Response<Self::WatchStream>, Status> {
        require_user(&request)?;
        let task = TaskId(request.get_ref().id);
        // Check that the task exists, using an up-to-date pool state, since it may have been created through another
        // host a moment ago.
        views::found(self.context.fresh().await.task(task))?;
        let (sender, receiver) = mpsc::channel(QUEUED_UPDATES);
        scope::spawn(watch((self.context.clone(), self.agents.clone()), task, sender));
        Ok(Response::new(watched(&self.context.consensus, ReceiverStream::new(receiver))))
    }
}
