//! The gRPC service `SecretService`. No response has a secret's content, size or digest.

use crate::rpc::pagination;
use pool_state::{
    PoolState, Rejection, command::ContainerCommand, limits::SEED_TEXT_BYTES_MAX,
    rejection::ContainerRejection, scope::HIDDEN,
};
use poold_core::{auth::require_user, context::NodeContext, convert::metadata, status::rejected};
use proto::{
    ByteCount,
    limits::NAME_BYTES_MAX,
    v1::{
        CompareSecretRequest, CompareSecretResponse, CreateSecretRequest, DeleteSecretRequest,
        ListSecretsRequest, ListSecretsResponse, Secret, secret_service_server::SecretService,
    },
};
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

/// gRPC service `SecretService`.
pub struct SecretApi(pub NodeContext);

/// Returns the messages of all secrets, by name.
fn views(state: &PoolState) -> BTreeMap<&String, Secret> {
    let mut secrets = BTreeMap::new();
    for (name, it) in state.secrets.iter() {
        secrets.insert(
            name,
            Secret {
                name: name.clone(),
                changed_ms: it.changed_ms,
                vms: Vec::new(),
                labels: it.labels.clone(),
            },
        );
    }
    for vm in state.vms.values().filter(|vm| vm.name != HIDDEN) {
        let Some((next, now)) = vm.spec.container.as_ref().zip(vm.running_spec().container.as_ref()) else {
            continue;
        };
        for name in next.secrets.union(&now.secrets) {
            secrets.entry(name).and_modify(|secret| secret.vms.push(vm.name.clone()));
        }
    }
    secrets
}

/// Answers with one secret. It may be gone by the time of a retry.
fn answer(state: &PoolState, name: String) -> Response<Secret> {
    let known = views(state).remove(&name);
    Response::new(known.unwrap_or(Secret { name, ..Secret::default() }))
}

/// Keeps content that was passed as a name out of the Raft log and the error message.
fn check_name_length(name: &str) -> Result<(), Status> {
    if name.len() <= NAME_BYTES_MAX {
        Ok(())
    } else {
        Err(rejected(&Rejection::BadName { name: format!("{name:.8}…") }))
    }
}

#[tonic::async_trait]
impl SecretService for SecretApi {
    async fn create(&self, request: Request<CreateSecretRequest>) -> Result<Response<Secret>, Status> {
        let principal = require_user(&request)?;
        let CreateSecretRequest { meta, name, content, replace, metadata } = request.into_inner();
        check_name_length(&name)?;
        if content.len() as u64 > SEED_TEXT_BYTES_MAX {
            return Err(rejected(&ContainerRejection::SecretSize {
                secret: name,
                max: ByteCount(SEED_TEXT_BYTES_MAX),
            }));
        }
        let metadata = metadata::requested(metadata);
        if metadata.protected || !metadata.description.is_empty() {
            return Err(Status::invalid_argument("a secret has labels, but no description or protection"));
        }
        let (content, labels) = (content.into(), metadata.labels);
        let command = ContainerCommand::CreateSecret { name: name.clone(), content, labels, replace };
        let (_, state) = self.0.change(&principal, meta, command.into()).await?;
        Ok(answer(&state, name))
    }

    async fn compare(
        &self,
        request: Request<CompareSecretRequest>,
    ) -> Result<Response<CompareSecretResponse>, Status> {
        require_user(&request)?;
        let (state, CompareSecretRequest { name, content }) = (self.0.read().await?, request.into_inner());
        let stored = state.secrets.get(&name).map(|it| blake3::hash(it.content.bytes()));
        Ok(Response::new(CompareSecretResponse {
            exists: stored.is_some(),
            equal: stored == Some(blake3::hash(&content)),
        }))
    }

    async fn list(
        &self,
        request: Request<ListSecretsRequest>,
    ) -> Result<Response<ListSecretsResponse>, Status> {
        require_user(&request)?;
        let state = self.0.fresh().await;
        let secrets = views(&state).into_values().collect();
        pagination::answer(
            request.get_ref(),
            ListSecretsResponse { revision: state.revision, secrets, ..Default::default() },
        )
    }

    async fn delete(&self, request: Request<DeleteSecretRequest>) -> Result<Response<Secret>, Status> {
        let principal = require_user(&request)?;
        let DeleteSecretRequest { meta, name } = request.into_inner();
        check_name_length(&name)?;
        let before = self.0.read().await?;
        self.0.change(&principal, meta, ContainerCommand::DeleteSecret { name: name.clone() }.into()).await?;
        Ok(answer(&before, name))
    }
}
