//! The gRPC service `RegistryService`. No response has a password.

use crate::rpc::pagination;
use pool_state::{Rejection, rejection::ObjectKind};
use pool_state::{command::TemplateCommand, state::Registry};
use poold_core::{auth::require_user, context::NodeContext, status::detailed};
use poold_core::{convert::metadata::scope, status::found};
use proto::backup::SecretText;
use proto::labels::{Labels, format_pairs};
use proto::v1::{
    self, AddRegistryRequest, DeleteRegistryRequest, ListRegistriesRequest, ListRegistriesResponse,
    registry_service_server::RegistryService,
};
use std::fmt::Display;
use tonic::{Code, Request, Response, Status};

/// Size of a registry's user, password and CAs together. Cloud registries have passwords of a few KiB.
const SETTINGS_BYTES_MAX: usize = 32 << 10;

/// gRPC service `RegistryService`.
pub struct RegistryApi(pub NodeContext);

fn view(registry: &Registry) -> v1::Registry {
    let Registry { host, user, plain_http, ca_pem, shared_with, password: _ } = registry.clone();
    let shared_with = match shared_with.as_deref() {
        None => vec!["all".to_owned()],
        Some([]) => vec!["none".to_owned()],
        Some(scopes) => scopes.iter().map(format_pairs).collect(),
    };
    v1::Registry { host, user, plain_http, shared_with, has_ca: !ca_pem.is_empty() }
}

/// The error omits the host, which may be a URL with a password.
fn invalid(cause: impl Display) -> Status {
    let remedy = "see `poolctl registry add --help`";
    detailed(Code::InvalidArgument, "BAD_REGISTRY", "the registry", remedy, &cause.to_string())
}

/// Parses the roles with which a login is shared.
fn scopes(texts: &[String]) -> Result<Option<Vec<Labels>>, Status> {
    const SCOPES_MAX: usize = 64;
    match texts {
        [word] if word == "all" => Ok(None),
        [word] if word == "none" => Ok(Some(Vec::new())),
        _ if texts.len() > SCOPES_MAX || texts.iter().any(|it| it.trim().is_empty()) => {
            Err(invalid(format!("give all, none, or up to {SCOPES_MAX} selectors")))
        }
        _ => texts.iter().map(|text| scope(text)).collect::<Result<_, _>>().map(Some),
    }
}

#[tonic::async_trait]
impl RegistryService for RegistryApi {
    async fn add(&self, request: Request<AddRegistryRequest>) -> Result<Response<v1::Registry>, Status> {
        let principal = require_user(&request)?;
        let AddRegistryRequest { meta, host, user, password, plain_http, ca_pem, shared_with } =
            request.into_inner();
        let host = oci::registry_host(&host).map_err(invalid)?;
        if user.len() + password.len() + ca_pem.len() > SETTINGS_BYTES_MAX {
            return Err(invalid(format!(
                "its user, password and CAs have more than {SETTINGS_BYTES_MAX} bytes"
            )));
        }
        if user.is_empty() != password.is_empty() || user.contains(|it: char| it == ':' || it.is_control()) {
            return Err(invalid("a login needs a password, and a user without colons or control characters"));
        }
        pool_http::tls::check_ca(&ca_pem).map_err(invalid)?;
        let state = self.0.read().await?;
        let shared_with = match state.registries.get(&host) {
            _ if !shared_with.is_empty() => scopes(&shared_with)?,
            Some(known) => known.shared_with.clone(),
            None => Some(Vec::new()),
        };
        let registry = Box::new(Registry {
            shared_with,
            host,
            user,
            password: SecretText(password),
            plain_http,
            ca_pem,
        });
        let added = view(&registry);
        self.0.change(&principal, meta, TemplateCommand::AddRegistry { registry }.into()).await?;
        Ok(Response::new(added))
    }

    async fn share(
        &self,
        request: Request<v1::ShareRegistryRequest>,
    ) -> Result<Response<v1::Registry>, Status> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let (state, text) = (self.0.read().await?, oci::registry_host(&request.host).map_err(invalid)?);
        let known = found(
            state.registries.get(&text).ok_or(Rejection::NotFound { kind: ObjectKind::Registry, text }),
        )?;
        let registry = Box::new(Registry { shared_with: scopes(&request.shared_with)?, ..known.clone() });
        let changed = view(&registry);
        self.0.change(&principal, request.meta, TemplateCommand::AddRegistry { registry }.into()).await?;
        Ok(Response::new(changed))
    }

    async fn list(
        &self,
        request: Request<ListRegistriesRequest>,
    ) -> Result<Response<ListRegistriesResponse>, Status> {
        require_user(&request)?;
        let state = self.0.fresh().await;
        let registries = state.registries.values().map(view).collect();
        let list = ListRegistriesResponse { revision: state.revision, registries, ..Default::default() };
        pagination::answer(request.get_ref(), list)
    }

    async fn delete(
        &self,
        request: Request<DeleteRegistryRequest>,
    ) -> Result<Response<v1::Registry>, Status> {
        let principal = require_user(&request)?;
        let DeleteRegistryRequest { meta, host } = request.into_inner();
        let host = oci::registry_host(&host).map_err(invalid)?;
        let gone = self.0.read().await?.registries.get(&host).map(view).unwrap_or_default();
        self.0
            .change(&principal, meta, TemplateCommand::DeleteRegistry { host: host.clone() }.into())
            .await?;
        Ok(Response::new(v1::Registry { host, ..gone }))
    }
}
