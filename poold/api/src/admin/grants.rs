//! Revokes access tokens, and lists or revokes the persistent access that they have granted.

use pool_state::PoolState;
use pool_state::command::Govern;
use pool_state::state::{Granted, TokenState};
use poold_core::auth::Principal;
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use proto::TokenId;
use proto::v1::{Grant, RevokeAccessTokenRequest, RevokeAccessTokenResponse};
use tonic::Status;

/// Advice shown when a revoked token was used to add a host or download a backup. Both hold the CA key, which can sign
/// any certificate.
const REPLACE_CA: &str = "replace the CA: `poolctl pool ca rotate`";

/// Revokes an access token, and lists the access that was granted using it.
///
/// # Errors
/// The pool state can't be read, or the revocation is rejected.
pub async fn revoke(
    context: &NodeContext,
    principal: &Principal,
    request: RevokeAccessTokenRequest,
) -> Result<RevokeAccessTokenResponse, Status> {
    let RevokeAccessTokenRequest { meta, id, cascade } = request;
    let token = TokenId(id);
    let before = context.read().await?;
    let granted = before.grants_of(token, pool_ms());
    let after = if cascade {
        context.change(principal, meta, Govern::RevokeWithGrants { token }.into()).await?.1
    } else if granted.is_empty() || before.access_tokens.contains(&token) {
        context.change(principal, meta, Govern::DeleteAccessToken { token }.into()).await?.1
    } else {
        before.clone()
    };
    let remaining = after.grants_of(token, pool_ms());
    let revoked = granted.iter().filter(|it| cascade && !remaining.contains(it));
    Ok(RevokeAccessTokenResponse {
        revoked: revoked.map(|it| view(&before, it)).collect(),
        remaining: remaining.iter().map(|it| view(&after, it)).collect(),
        tracked: true,
    })
}

fn view(state: &PoolState, granted: &Granted) -> Grant {
    let none = String::new;
    let (access, object, remedy) = match granted {
        Granted::User(name) => ("user", format!("user {name}"), none()),
        Granted::Key(name) => ("key", format!("the key of user {name}"), none()),
        Granted::Role { user, before, .. } => {
            ("role", format!("the role of user {user}, which was {}", before.as_str()), none())
        }
        Granted::Password(name) => ("password", format!("the password of user {name}"), none()),
        Granted::Oidc => ("oidc", "the login by OpenID Connect".to_owned(), none()),
        Granted::AccessToken(id) => ("access-token", format!("access token {id}"), none()),
        Granted::JoinToken(id) => match state.tokens.get(id).map(|token| &token.state) {
            Some(TokenState::Used { host }) => {
                let name = state.host_name(*host);
                let remedy =
                    format!("unless you trust it, run `poolctl host remove {name}` and {REPLACE_CA}");
                ("host", format!("host {name}"), remedy)
            }
            _ => ("join-token", format!("join token {id}"), none()),
        },
        Granted::Nbd(id) => {
            let name = state.volumes.get(id).map_or_else(|| id.to_string(), |volume| volume.name.clone());
            ("nbd", format!("the NBD server of volume {name}"), none())
        }
        Granted::GuestLogin(id) => {
            let name = state.vms.get(id).map_or_else(|| id.to_string(), |vm| vm.name.clone());
            let remedy = "check the passwords and SSH keys in the guest".to_owned();
            ("guest-login", format!("a login in VM {name}"), remedy)
        }
        Granted::Backup(_) => (
            "backup",
            "a backup of the pool".to_owned(),
            format!("remove any unknown backup target; {REPLACE_CA}"),
        ),
    };
    Grant { access: access.to_owned(), object, remedy }
}
