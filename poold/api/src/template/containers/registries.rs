//! The gRPC service `RegistryService`. No response has a password.

use crate::rpc::pagination;
use pool_state::{command::TemplateCommand, state::Registry};
use poold_core::{auth::require_user, context::NodeContext, status::detailed};
use proto::backup::SecretText;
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
    let Registry { host, user, plain_http, ca_pem, password: _ } = registry.clone();
    v1::Registry { host, user, plain_http, has_ca: !ca_pem.is_empty() }
}

/// The error omits the host, which may be a URL with a password.
fn invalid(cause: impl Display) -> Status {
    let remedy = "see `poolctl registry add --help`";
    detailed(Code::InvalidArgument, "BAD_REGISTRY", "the registry", remedy, &cause.to_string())
}

#[tonic::async_trait]
impl RegistryService for RegistryApi {
    async fn add(&self, request: Request<AddRegistryRequest>) -> Result<Response<v1::Registry>, Status> {
        let principal = require_user(&request)?;
        let AddRegistryRequest { meta, host, user, password, plain_http, ca_pem } = request.into_inner();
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
        let registry = Box::new(Registry { host, user, password: SecretText(password), plain_http, ca_pem });
        let added = view(&registry);
        self.0.change(&principal, meta, TemplateCommand::AddRegistry { registry }.into()).await?;
        Ok(Response::new(added))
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
