//! The gRPC service `SshKeyService`: the caller's saved SSH public keys.

use crate::{rpc::pagination, views};
use pool_state::command::UserCommand;
use poold_core::auth::{Principal, require_user};
use poold_core::{context::NodeContext, convert::guest, status::detailed};
use proto::limits::NAME_BYTES_MAX;
use proto::v1::{
    AddSshKeyRequest, DeleteSshKeyRequest, ListSshKeysRequest, ListSshKeysResponse, SshKey,
    ssh_key_service_server::SshKeyService,
};
use tonic::{Code, Request, Response, Status};

/// gRPC service `SshKeyService`.
pub struct SshKeyApi {
    context: NodeContext,
}

impl SshKeyApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

fn user_of(principal: &Principal) -> Result<String, Status> {
    match principal {
        Principal::User(user) | Principal::Token { user, .. } => Ok(user.clone()),
        Principal::Host(_) => Err(Status::failed_precondition("only users have saved SSH keys")),
    }
}

/// Keeps a key that was pasted as a name out of the Raft log and the error message.
fn check_name_length(name: &str) -> Result<(), Status> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let cause = format!("the name is longer than {NAME_BYTES_MAX} bytes");
    Err(detailed(Code::InvalidArgument, "BAD_NAME", "name", "use a short name, such as `laptop`", &cause))
}

fn view((name, key): (String, String)) -> SshKey {
    SshKey { name, fingerprint: guest::ssh_fingerprint(&key), key }
}

#[tonic::async_trait]
impl SshKeyService for SshKeyApi {
    async fn add(&self, request: Request<AddSshKeyRequest>) -> Result<Response<SshKey>, Status> {
        let principal = require_user(&request)?;
        let AddSshKeyRequest { meta, name, key } = request.into_inner();
        check_name_length(&name)?;
        let key = guest::ssh_key(&key)?;
        let add = UserCommand::AddSshKey { user: user_of(&principal)?, name: name.clone(), key: key.clone() };
        self.context.change(&principal, meta, add.into()).await?;
        Ok(Response::new(view((name, key))))
    }

    async fn list(
        &self,
        request: Request<ListSshKeysRequest>,
    ) -> Result<Response<ListSshKeysResponse>, Status> {
        let user = user_of(&require_user(&request)?)?;
        let state = self.context.fresh().await;
        let keys = views::found(state.user(&user))?.ssh_keys.into_iter().map(view).collect();
        pagination::answer(
            request.get_ref(),
            ListSshKeysResponse { revision: state.revision, keys, ..Default::default() },
        )
    }

    async fn delete(&self, request: Request<DeleteSshKeyRequest>) -> Result<Response<SshKey>, Status> {
        let principal = require_user(&request)?;
        let DeleteSshKeyRequest { meta, name } = request.into_inner();
        check_name_length(&name)?;
        let user = user_of(&principal)?;
        let saved = views::found(self.context.read().await?.user(&user))?.ssh_keys.remove_entry(&name);
        let delete = UserCommand::DeleteSshKey { user, name: name.clone() };
        self.context.change(&principal, meta, delete.into()).await?;
        // A retry succeeds although the key is gone.
        Ok(Response::new(saved.map_or(SshKey { name, ..SshKey::default() }, view)))
    }
}
