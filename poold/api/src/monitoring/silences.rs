//! The gRPC service `SilenceService`.

use crate::{rpc::pagination, views};
use pool_state::command::NotificationCommand::{CreateSilence, DeleteSilence};
use pool_state::{Outcome, PoolState, alerts::RULES, limits::TEXT_BYTES_MAX};
use poold_core::{auth::require_user, clock::pool_ms, context::NodeContext, status::detailed};
use proto::v1::{
    CreateSilenceRequest, DeleteSilenceRequest, ListSilencesRequest, ListSilencesResponse, Silence,
    silence_service_server::SilenceService,
};
use tonic::{Code, Request, Response, Status};

/// gRPC service `SilenceService`.
pub struct SilenceApi {
    context: NodeContext,
}

impl SilenceApi {
    #[must_use]
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

/// Returns whether an alert can have this object, which is written like `host h2` or `h2`.
fn is_known(state: &PoolState, object: &str) -> bool {
    let (kind, name) = object.rsplit_once(' ').unwrap_or(("", object));
    let kinds = [
        ("vm", state.resolve_vm(name).is_ok()),
        ("volume", state.resolve_volume(name).is_ok()),
        ("host", state.resolve_host(name).is_ok()),
        ("disk", state.resolve_disk(name).is_ok()),
        ("network", state.resolve_network(name).is_ok()),
        ("template", state.resolve_template(name).is_ok()),
        ("user", state.resolve_user(name).is_ok()),
        ("channel", state.resolve_channel(name).is_ok()),
        ("backup plan", state.resolve_backup_plan(name).is_ok()),
        ("backup target", state.resolve_backup_target(name).is_ok()),
        ("pool", name == state.settings.name),
    ];
    object.is_empty()
        || kinds.iter().any(|(noun, exists)| *exists && ["", noun].contains(&kind))
        || state
            .alerts
            .values()
            .any(|alert| alert.object == object || alert.object.ends_with(&format!(" {object}")))
}

/// Builds the API message for a silence, which a retried request may find deleted.
fn view(state: &PoolState, id: u64) -> Silence {
    let Some(it) = state.alert_silences.get(&id).cloned() else {
        return Silence { id, ..Silence::default() };
    };
    let alert = it.kind.map_or("", |kind| kind.rule().word).to_owned();
    let warning = match is_known(state, &it.object) {
        true => String::new(),
        false => format!("the pool has no `{}` now, so the silence matches nothing", it.object),
    };
    Silence {
        id,
        warning,
        alert,
        object: it.object,
        comment: it.comment,
        principal: it.principal,
        ends_ms: it.ends_ms,
    }
}

fn invalid(cause: &str, remedy: &str) -> Status {
    detailed(Code::InvalidArgument, "BAD_SILENCE", "silence", remedy, cause)
}

#[tonic::async_trait]
impl SilenceService for SilenceApi {
    async fn create(&self, request: Request<CreateSilenceRequest>) -> Result<Response<Silence>, Status> {
        let principal = require_user(&request)?;
        let CreateSilenceRequest { meta, alert, object, comment, duration_ms } = request.into_inner();
        if [&alert, &object, &comment]
            .iter()
            .any(|it| it.len() > TEXT_BYTES_MAX || it.contains(char::is_control))
        {
            let remedy = format!("write one line of up to {TEXT_BYTES_MAX} bytes");
            return Err(invalid(
                "the alert, object or comment is too long or has control characters",
                &remedy,
            ));
        }
        let kind = RULES.iter().find(|rule| rule.word == alert).map(|rule| rule.kind);
        if kind.is_none() && !alert.is_empty() {
            let remedy = format!("use one of {}", RULES.map(|rule| rule.word).join(", "));
            return Err(invalid(&format!("there is no alert `{alert}`"), &remedy));
        }
        let command = CreateSilence { kind, object, comment, duration_ms };
        let (outcome, state) = self.context.change(&principal, meta, command.into()).await?;
        let Outcome::Silence(id) = outcome else { return Err(views::unexpected(outcome)) };
        Ok(Response::new(view(&state, id)))
    }

    async fn list(
        &self,
        request: Request<ListSilencesRequest>,
    ) -> Result<Response<ListSilencesResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let all = state.alert_silences.keys().map(|id| view(&state, *id));
        let silences = all.filter(|silence| silence.ends_ms > pool_ms()).collect();
        let list = ListSilencesResponse { revision: state.revision, silences, ..Default::default() };
        pagination::answer(request.get_ref(), list)
    }

    async fn delete(&self, request: Request<DeleteSilenceRequest>) -> Result<Response<Silence>, Status> {
        let principal = require_user(&request)?;
        let DeleteSilenceRequest { meta, id } = request.into_inner();
        let before = self.context.read().await?;
        self.context.change(&principal, meta, DeleteSilence { id }.into()).await?;
        Ok(Response::new(view(&before, id)))
    }
}
