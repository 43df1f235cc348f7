//! The gRPC service `MigrationService`: starts, plans, watches and cancels live migrations.

use crate::agent::Agents;
use crate::rpc::freshness::{QuorumWatch, watched};
use crate::{reachability, rpc::pagination, views};
use pool_state::{
    Command, Outcome, PoolState, Rejection,
    command::MigrationCommand,
    state::{Migration as MigrationState, MigrationOptions, MigrationPolicy, Vm},
};
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use poold_core::scope;
use proto::{
    HostId, MigrationId, VmId,
    v1::{
        CancelMigrationRequest, ListMigrationsRequest, ListMigrationsResponse, Migration, MigrationPlan,
        MigrationRef, StartMigrationRequest, migration_service_server::MigrationService,
    },
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Interval between progress updates of a watched migration.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait for the source host's progress record before responding without it.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(400);

/// Maximum number of migration progress updates queued for a slow watcher.
const QUEUED_UPDATES: usize = 4;

/// gRPC service `MigrationService`.
pub struct MigrationApi {
    context: NodeContext,
    agents: Agents,
}

impl MigrationApi {
    pub fn new(context: NodeContext, agents: Agents) -> Self {
        Self { context, agents }
    }
}

/// A migration request with its names resolved.
struct ResolvedMigration {
    vm: VmId,
    target: Option<HostId>,
    options: MigrationOptions,
}

fn resolve_request(state: &PoolState, request: &StartMigrationRequest) -> Result<ResolvedMigration, Status> {
    let policy = match request.policy.as_str() {
        "" | "default" => MigrationPolicy::Default,
        "gentle" => MigrationPolicy::Gentle,
        "post-copy" => MigrationPolicy::PostCopy,
        "must-finish" => MigrationPolicy::MustFinish,
        other => {
            let known = "gentle, default, post-copy or must-finish";
            return Err(Status::invalid_argument(format!(
                "migration policy `{other}` is not one of {known}"
            )));
        }
    };
    let target = match request.target.as_str() {
        "" => None,
        text => Some(views::found(state.resolve_host(text))?.id),
    };
    let vm = views::found(state.resolve_vm(&request.vm));
    let options = MigrationOptions {
        policy,
        bandwidth_bytes_per_s: request.bandwidth_bytes_per_s,
        downtime_ms: request.downtime_ms,
        // Saturate a connection count above 255, so that it is rejected later as exceeding the limit.
        connections: u8::try_from(request.connections).unwrap_or(u8::MAX),
    };
    Ok(ResolvedMigration { vm: vm?.id, target, options })
}

/// Builds the API message for a migration, with live progress from the source host while it runs.
async fn live_view(state: &PoolState, agents: &Agents, migration: &MigrationState) -> Migration {
    let mut view = views::migration(state, migration);
    if migration.is_under_way() && view.record.is_none() {
        let progress = agents.migration_progress(migration.source, migration.vm);
        view.record = tokio::time::timeout(PROGRESS_TIMEOUT, progress).await.ok().and_then(Result::ok);
    }
    view
}

/// Streams a migration's progress periodically and at each phase change, until it ends.
async fn watch(
    context: NodeContext,
    agents: Agents,
    id: MigrationId,
    sender: mpsc::Sender<Result<Migration, Status>>,
) {
    let mut changes = context.consensus.watch();
    loop {
        let state = changes.borrow_and_update().clone();
        let state = scope::visible(state);
        let migration = match views::found(state.migration(id)) {
            Ok(migration) => migration,
            Err(status) => {
                let _ = sender.send(Err(status)).await;
                return;
            }
        };
        let view = live_view(&state, &agents, migration).await;
        if sender.send(Ok(view)).await.is_err() || !migration.is_running() {
            return;
        }
        let (phase, outcome) = (migration.phase, migration.outcome);
        let moved = changes.wait_for(|state| {
            state.migrations.get(&id).is_none_or(|now| (now.phase, now.outcome) != (phase, outcome))
        });
        tokio::select! {
            moved = moved => if moved.is_err() { return },
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
            () = sender.closed() => return,
            () = context.shutdown.cancelled() => return,
        }
    }
}

/// Time for which a cancellation waits for one of the migration's hosts to confirm it.
const ABORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until a cancelled migration has ended. Fails if its handover was faster.
pub(crate) async fn await_abort(
    context: &NodeContext,
    state: Arc<PoolState>,
    id: MigrationId,
) -> Result<Arc<PoolState>, Status> {
    let mut states = context.consensus.watch();
    let is_decided = |now: &Arc<PoolState>| {
        now.revision >= state.revision && now.migrations.get(&id).is_none_or(|it| !it.is_aborting())
    };
    let Ok(Ok(decided)) = tokio::time::timeout(ABORT_TIMEOUT, states.wait_for(is_decided)).await else {
        return Err(Status::deadline_exceeded(format!(
            "neither host of migration {id} has confirmed the cancellation; it takes effect when one of them answers"
        )));
    };
    if decided.migrations.get(&id).is_some_and(|it| it.handed_over().is_some()) {
        return views::found(Err(Rejection::AlreadyCommitted { migration: id }));
    }
    Ok(scope::visible(decided.clone()))
}

/// Predicted duration, downtime and traffic of a migration.
#[derive(Debug, Default, PartialEq)]
struct Prediction {
    total_ms: f64,
    downtime_ms: f64,
    bytes_sent: u64,
}

/// Predicts a migration from the VM's last one, or else from the pool's last one scaled to the VM's memory, subject to
/// the bandwidth limit. Returns zeroes if there is no earlier migration.
fn predict(state: &PoolState, vm: &Vm, options: &MigrationOptions) -> Prediction {
    let ended = || state.migrations.values().rev().filter(|migration| migration.record.is_some());
    let like = ended().find(|migration| migration.vm == vm.id).or_else(|| ended().next());
    let Some((migration, record)) = like.and_then(|like| Some((like, like.record.as_ref()?))) else {
        return Prediction::default();
    };
    let before =
        state.vms.get(&migration.vm).map_or(vm.running_spec().memory.0, |vm| vm.running_spec().memory.0);
    let scale = vm.running_spec().memory.0 as f64 / before.max(1) as f64;
    let bytes_sent = (record.bytes_sent as f64 * scale) as u64;
    let least_ms = match options.bandwidth_bytes_per_s {
        0 => 0.0,
        limit => bytes_sent as f64 * 1e3 / limit as f64,
    };
    Prediction {
        total_ms: (record.total_ms * scale).max(least_ms),
        // Don't scale the downtime: it depends on the link and the guest's dirty rate, not on the memory size.
        downtime_ms: record.blackout_ms,
        bytes_sent,
    }
}

/// Formats a reason that blocks a migration, followed by its remedy.
fn blocker(rejection: &Rejection) -> String {
    format!("{rejection}; {}", rejection.remedy())
}

#[tonic::async_trait]
impl MigrationService for MigrationApi {
    type WatchStream = QuorumWatch<Migration>;

    async fn start(&self, request: Request<StartMigrationRequest>) -> Result<Response<Migration>, Status> {
        let principal = require_user(&request)?;
        let mut request = request.into_inner();
        let meta = request.meta.take();
        let ResolvedMigration { vm, target, options } =
            resolve_request(&*self.context.read().await?, &request)?;
        let command = Command::Migration(MigrationCommand::StartMigration { vm, target, options });
        let (outcome, state) = self.context.change(&principal, meta, command).await?;
        let Outcome::Migration { migration, .. } = outcome else { return Err(views::unexpected(outcome)) };
        Ok(Response::new(views::migration(&state, views::found(state.migration(migration))?)))
    }

    async fn list(
        &self,
        request: Request<ListMigrationsRequest>,
    ) -> Result<Response<ListMigrationsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let page =
            pagination::candidates(request.get_ref(), state.migrations.values(), |migration| migration.id.0);
        let migrations = page.map(|migration| views::migration(&state, migration)).collect();
        pagination::answer(
            request.get_ref(),
            ListMigrationsResponse { revision: state.revision, migrations, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<MigrationRef>) -> Result<Response<Migration>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let migration = views::found(state.migration(MigrationId(request.get_ref().id)))?;
        Ok(Response::new(live_view(&state, &self.agents, migration).await))
    }

    async fn watch(&self, request: Request<MigrationRef>) -> Result<Response<Self::WatchStream>, Status> {
        require_user(&request)?;
        let id = MigrationId(request.get_ref().id);
        // Look the migration up in an up-to-date pool state, since it may have just been created through another host.
        views::found(self.context.fresh().await.migration(id))?;
        let (sender, receiver) = mpsc::channel(QUEUED_UPDATES);
        scope::spawn(watch(self.context.clone(), self.agents.clone(), id, sender));
        Ok(Response::new(watched(&self.context.consensus, ReceiverStream::new(receiver))))
    }

    async fn cancel(&self, request: Request<CancelMigrationRequest>) -> Result<Response<Migration>, Status> {
        let principal = require_user(&request)?;
        let CancelMigrationRequest { meta, id } = request.into_inner();
        let migration = MigrationId(id);
        let command = Command::Migration(MigrationCommand::CancelMigration { migration });
        let (_, state) = self.context.change(&principal, meta, command).await?;
        let state = await_abort(&self.context, state, migration).await?;
        Ok(Response::new(views::migration(&state, views::found(state.migration(migration))?)))
    }

    async fn plan(&self, request: Request<StartMigrationRequest>) -> Result<Response<MigrationPlan>, Status> {
        require_user(&request)?;
        let state = self.context.read().await?;
        let ResolvedMigration { vm, target, options } = resolve_request(&state, request.get_ref())?;
        let mut blockers: Vec<String> = state.migration_blockers(vm, target).iter().map(blocker).collect();
        blockers.extend(state.option_blockers(vm, &options).iter().map(blocker));
        let chosen = match target {
            Some(target) => Some(target),
            None => match state.migration_target(vm) {
                Ok(target) => Some(target),
                Err(rejection) => {
                    let text = blocker(&rejection);
                    if !blockers.contains(&text) {
                        blockers.push(text);
                    }
                    None
                }
            },
        };
        let vm = views::found(state.vm(vm))?;
        if let Some(way) = vm.placement.zip(chosen).filter(|(source, target)| source != target) {
            blockers.extend(reachability::migration_obstacles(&self.agents, &state, vm, way).await);
        }
        let prediction = predict(&state, vm, &options);
        let limits =
            vm.placement.zip(chosen).map(|(source, target)| state.exceeded_migration_limits(source, target));
        let waits_for = limits.into_iter().flatten().map(|limit| limit.to_string()).next();
        Ok(Response::new(MigrationPlan {
            vm: vm.name.clone(),
            source: vm.placement.map(|host| state.host_name(host)).unwrap_or_default(),
            target: chosen.map(|host| state.host_name(host)).unwrap_or_default(),
            blockers,
            memory_bytes: vm.running_spec().memory.0,
            predicted_ms: prediction.total_ms,
            predicted_blackout_ms: prediction.downtime_ms,
            predicted_bytes: prediction.bytes_sent,
            waits_for: waits_for.unwrap_or_default(),
        }))
    }
}
