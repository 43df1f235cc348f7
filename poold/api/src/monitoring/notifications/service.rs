//! The gRPC service `NotificationService`.

use super::message::Undelivered;
use super::sender;
use super::settings::{self, Invalid, view};
use crate::{rpc::pagination, views};
use pool_state::command::NotificationCommand::{CreateChannel, DeleteChannel, SetChannel};
use pool_state::state::Delivery;
use poold_core::{auth::require_user, context::NodeContext, status::detailed};
use proto::v1::{
    ListNotificationChannelsRequest, ListNotificationChannelsResponse, NotificationChannel,
    NotificationChannelRef, NotificationChannelRequest, notification_service_server::NotificationService,
};
use tonic::{Code, Request, Response, Status};

type Answer = Result<Response<NotificationChannel>, Status>;

/// gRPC service `NotificationService`.
pub struct NotificationApi {
    context: NodeContext,
}

impl NotificationApi {
    #[must_use]
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

fn refusal(name: &str, Invalid(cause, remedy): Invalid) -> Status {
    detailed(Code::InvalidArgument, "BAD_CHANNEL", &format!("channel {name:.64}"), remedy, cause)
}

#[tonic::async_trait]
impl NotificationService for NotificationApi {
    async fn create(&self, request: Request<NotificationChannelRequest>) -> Answer {
        let principal = require_user(&request)?;
        let NotificationChannelRequest { meta, name, spec } = request.into_inner();
        let settings = settings::parse(spec.unwrap_or_default(), None).map_err(|it| refusal(&name, it))?;
        let command = CreateChannel { name: name.clone(), settings: Box::new(settings) };
        let (_, state) = self.context.change(&principal, meta, command.into()).await?;
        Ok(Response::new(view(views::found(state.channel(&name))?)))
    }

    async fn set(&self, request: Request<NotificationChannelRequest>) -> Answer {
        let principal = require_user(&request)?;
        let NotificationChannelRequest { meta, name, spec } = request.into_inner();
        let before = self.context.read().await?;
        let old = &views::found(before.channel(&name))?.settings.transport;
        let settings =
            settings::parse(spec.unwrap_or_default(), Some(old)).map_err(|it| refusal(&name, it))?;
        let command = SetChannel { name: name.clone(), settings: Box::new(settings) };
        let (_, state) = self.context.change(&principal, meta, command.into()).await?;
        Ok(Response::new(view(views::found(state.channel(&name))?)))
    }

    async fn list(
        &self,
        request: Request<ListNotificationChannelsRequest>,
    ) -> Result<Response<ListNotificationChannelsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let mut channels: Vec<_> = state.channels.values().map(view).collect();
        for channel in channels.iter_mut().filter(|_| state.is_rehearsal()) {
            "it is silent until this recovered pool takes over a backup target"
                .clone_into(&mut channel.problem);
        }
        let list =
            ListNotificationChannelsResponse { revision: state.revision, channels, ..Default::default() };
        pagination::answer(request.get_ref(), list)
    }

    async fn test(&self, request: Request<NotificationChannelRef>) -> Answer {
        require_user(&request)?;
        let state = self.context.read().await?;
        let channel = views::found(state.resolve_channel(&request.get_ref().name))?;
        let delivery = Delivery { id: uuid::Uuid::new_v4().to_string(), alerts: Vec::new() };
        sender::send(&self.context, &channel.settings, &delivery).await.map_err(
            |Undelivered { problem, .. }| {
                let cause = format!(
                    "host {} could not send the test message: {problem}",
                    state.host_name(self.context.host)
                );
                let (object, remedy) =
                    (format!("channel {}", channel.name), "check the receiver and the channel's settings");
                detailed(Code::FailedPrecondition, "NOTIFICATION_FAILED", &object, remedy, &cause)
            },
        )?;
        Ok(Response::new(view(channel)))
    }

    async fn delete(&self, request: Request<NotificationChannelRef>) -> Answer {
        let principal = require_user(&request)?;
        let NotificationChannelRef { meta, name } = request.into_inner();
        let before = self.context.read().await?;
        self.context.change(&principal, meta, DeleteChannel { name: name.clone() }.into()).await?;
        // A retried request finds the channel deleted.
        let gone = before.channels.get(&name).map(view).unwrap_or_default();
        Ok(Response::new(NotificationChannel { name, ..gone }))
    }
}
