//! The gRPC service `BackupPlanService`.

use super::{
    plan_spec::{settings, view, with_fields},
    scheduler,
};
use crate::{
    rpc::pagination,
    views::{self, found},
};
use pool_state::command::BackupCommand;
use poold_core::{auth::require_user, clock::pool_ms, context::NodeContext};
use proto::v1::{
    BackupPlan, BackupPlanRef, BackupPlanRequest, BackupTasks, ListBackupPlansRequest,
    ListBackupPlansResponse, backup_plan_service_server::BackupPlanService,
};
use tonic::{Code, Request, Response, Status};

/// gRPC service `BackupPlanService`.
pub struct BackupPlanApi {
    context: NodeContext,
}

impl BackupPlanApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

#[tonic::async_trait]
impl BackupPlanService for BackupPlanApi {
    async fn create(&self, request: Request<BackupPlanRequest>) -> Result<Response<BackupPlan>, Status> {
        let principal = require_user(&request)?;
        let BackupPlanRequest { meta, name, spec, .. } = request.into_inner();
        let settings = settings(&*self.context.read().await?, &spec.unwrap_or_default())?;
        let command = BackupCommand::CreatePlan { name: name.clone(), settings };
        let (_, state) = self.context.change(&principal, meta, command.into()).await?;
        Ok(Response::new(view(&state, found(state.resolve_backup_plan(&name))?)))
    }

    async fn set(&self, request: Request<BackupPlanRequest>) -> Result<Response<BackupPlan>, Status> {
        let principal = require_user(&request)?;
        let BackupPlanRequest { meta, name, spec, fields } = request.into_inner();
        let state = self.context.read().await?;
        let plan = found(state.resolve_backup_plan(&name))?.id;
        // A client that does not know these settings must not clear them.
        let (mut spec, present) = (
            spec.unwrap_or_default(),
            view(&state, found(state.backup_plan(plan))?).spec.unwrap_or_default(),
        );
        if !fields.is_empty() {
            spec = with_fields(present.clone(), spec, &fields)?;
        }
        spec.everything = spec.everything.or(present.everything);
        spec.copy_target = spec.copy_target.or(present.copy_target);
        spec.copy_keep = spec.copy_keep.or(present.copy_keep);
        let command = BackupCommand::SetPlan { plan, settings: settings(&state, &spec)? };
        let (_, state) = self.context.change(&principal, meta, command.into()).await?;
        Ok(Response::new(view(&state, found(state.backup_plan(plan))?)))
    }

    async fn list(
        &self,
        request: Request<ListBackupPlansRequest>,
    ) -> Result<Response<ListBackupPlansResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let plans = state.backup_plans.values().map(|plan| view(&state, plan)).collect();
        pagination::answer(
            request.get_ref(),
            ListBackupPlansResponse { revision: state.revision, plans, ..Default::default() },
        )
    }

    async fn run(&self, request: Request<BackupPlanRef>) -> Result<Response<BackupTasks>, Status> {
        let principal = require_user(&request)?;
        let BackupPlanRef { meta, plan } = request.into_inner();
        let before = self.context.read().await?;
        let plan = found(before.resolve_backup_plan(&plan))?;
        let (label, mut started) = (scheduler::label(plan, pool_ms()), BackupTasks::default());
        for source in before.plan_sources(plan) {
            // Each source has a request ID of its own, so that a retry starts only the remaining tasks.
            let mut meta = meta.clone().filter(|meta| !meta.request_id.is_empty());
            if let Some(meta) = &mut meta {
                meta.request_id =
                    blake3::hash(format!("{} {} {source}", meta.request_id, plan.id).as_bytes()).to_string();
            }
            let command = BackupCommand::RunPlan { plan: plan.id, source, label: label.clone() };
            let result = match views::answered(&before, meta.as_ref()) {
                Some(outcome) => Ok((outcome, before.clone())),
                None => self.context.change(&principal, meta, command.into()).await,
            };
            match result {
                Ok((outcome, state)) => started.tasks.push(views::task_begun(&state, outcome)?),
                Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                    return Err(status);
                }
                Err(status) => {
                    started.skipped.push(format!("{}: {}", before.source_object(source), status.message()))
                }
            }
        }
        Ok(Response::new(started))
    }

    async fn delete(&self, request: Request<BackupPlanRef>) -> Result<Response<BackupPlan>, Status> {
        let principal = require_user(&request)?;
        let BackupPlanRef { meta, plan: name } = request.into_inner();
        let state = self.context.read().await?;
        let Some(plan) = views::to_delete(&state, meta.as_ref(), state.resolve_backup_plan(&name))? else {
            return Ok(Response::new(BackupPlan { name, ..BackupPlan::default() }));
        };
        self.context.change(&principal, meta, BackupCommand::DeletePlan { plan: plan.id }.into()).await?;
        Ok(Response::new(view(&state, plan)))
    }
}
