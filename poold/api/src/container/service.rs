//! The gRPC service `ContainerService`: updates of containers.

use crate::views::{self, found};
use pool_state::{
    PoolState,
    command::{ContainerCommand, UpdateContainer},
    rejection::require_setting,
};
use poold_core::{
    auth::require_user,
    context::NodeContext,
    convert::container::{self, Additions},
};
use proto::v1::{Task, UpdateContainerRequest, container_service_server::ContainerService};
use tonic::{Request, Response, Status};

/// gRPC service `ContainerService`.
pub struct ContainerApi(pub NodeContext);

fn update_command(state: &PoolState, request: UpdateContainerRequest) -> Result<ContainerCommand, Status> {
    let UpdateContainerRequest { meta: _, vm, template, container: named, undo } = request;
    let (vm, has_settings) = (found(state.resolve_vm(&vm))?, named.is_some());
    if undo {
        found(require_setting(template.is_empty() && !has_settings, || {
            "an undo takes no image and no settings".into()
        }))?;
        return Ok(ContainerCommand::Undo { vm: vm.id });
    }
    let image = found((!template.is_empty()).then(|| state.resolve_version(&template)).transpose())?;
    let mut spec = vm.spec.clone();
    let Additions { new_mounts, texts } =
        container::change(state, format!("vm {}", vm.name), &mut spec, named)?;
    Ok(ContainerCommand::Update(Box::new(UpdateContainer {
        vm: vm.id,
        image: image.map(|(template, version)| (template.id, version.number)),
        settings: spec.container.filter(|_| has_settings).map(|settings| *settings),
        new_mounts,
        texts,
    })))
}

#[tonic::async_trait]
impl ContainerService for ContainerApi {
    async fn update(&self, request: Request<UpdateContainerRequest>) -> Result<Response<Task>, Status> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let (meta, before) = (request.meta.clone(), self.0.read().await?);
        // A retry can't build the same command, since the first attempt may have created volumes.
        let (outcome, state) = match views::answered(&before, meta.as_ref()) {
            Some(outcome) => (outcome, before),
            None => self.0.change(&principal, meta, update_command(&before, request)?.into()).await?,
        };
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }
}
