//! The gRPC service `UserService`: users, roles, certificates, passwords and access tokens. Clients generate their own
//! keys; the pool sees and signs only public keys.

use crate::access::{Caller, calls_of, check_scope, is_barred};
use crate::admin::rate_limit::{Attempts, WRONG_MAX};
use crate::token_secret;
use crate::{
    admin::{grants, logins, sessions},
    certificates,
    rpc::pagination,
    views,
};
use pool_state::{
    Command, Outcome, PoolState, Rejection,
    command::{Govern, UserCommand},
    state::{self, AccessToken, NO_KEY, Role},
};
use poold_core::auth::{Bearer, Principal, require_user};
use poold_core::auth::{TOKEN_PREFIX, principal_in, principal_of};
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use poold_core::convert::metadata;
use poold_core::dry_run;
use poold_core::identity::{CertificateAuthority, CertificateName};
use poold_core::status::detailed;
use proto::labels::format_pairs;
use proto::limits::{NAME_BYTES_MAX, is_valid_name};
use proto::v1::{
    self, CreateUserRequest, DeleteUserRequest, ListUsersRequest, ListUsersResponse, RotateUserRequest,
    SetPasswordRequest, SetTotpRequest, SetUserRoleRequest, User, UserCertificate, WhoAmIRequest,
    user_service_server::UserService,
};
use tonic::{Code, Request, Response, Status};

/// A password, as it is named among the credentials that a new key revokes.
const PASSWORD: &str = "the password";

/// gRPC service `UserService`.
pub struct UserApi {
    context: NodeContext,
    /// Rate limit for wrong entries of the current password by logged-in users.
    passwords: Attempts<String>,
}

impl UserApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context, passwords: Attempts::new(WRONG_MAX) }
    }
}

fn role(word: &str) -> Result<Role, Status> {
    let known = Role::ALL.into_iter().find(|role| role.as_str() == word);
    known.ok_or_else(|| {
        Status::invalid_argument(format!("role `{word}` is not one of viewer, operator or admin"))
    })
}

fn view(user: &state::User) -> User {
    let role = user.role.map_or("", Role::as_str).to_owned();
    let certificate_ends_ms = user.certificate_ends_ms.unwrap_or_default();
    User {
        name: user.name.clone(),
        role,
        created_ms: user.created_ms,
        certificate_ends_ms,
        selector: format_pairs(&user.scope),
        oidc: user.oidc.is_some(),
        has_password: user.login.is_some(),
        has_totp: user.login.as_ref().is_some_and(|login| login.totp.is_some()),
        ..User::default()
    }
}

/// Builds the API message for a user, including the number of valid access tokens.
fn view_with_tokens(state: &PoolState, user: &state::User) -> User {
    let now_ms = pool_ms();
    let valid =
        |token: &&AccessToken| !token.is_session() && token.user == user.name && now_ms < token.expires_ms;
    let count = state.access_tokens.values().filter(valid).count();
    User { tokens: u32::try_from(count).unwrap_or(u32::MAX), ..view(user) }
}

fn token_view(token: &AccessToken) -> v1::AccessToken {
    let state = if pool_ms() < token.expires_ms { "valid" } else { "expired" }.to_owned();
    v1::AccessToken {
        id: token.id.0,
        user: token.user.clone(),
        role: token.role.as_str().to_owned(),
        created_ms: token.created_ms,
        expires_ms: token.expires_ms,
        state,
        restricted: token.restricted,
        selector: format_pairs(&token.scope),
        ..v1::AccessToken::default()
    }
}

/// Returns the salt for a new password. A retry gets the same one, so that it proposes the same command.
fn salt(state: &PoolState, meta: Option<&v1::RequestMeta>) -> [u8; 16] {
    let Some(meta) = meta.filter(|meta| !meta.request_id.is_empty()) else {
        return uuid::Uuid::new_v4().into_bytes();
    };
    let derived = token_secret::derive(token_secret::SALT, state, &meta.request_id);
    std::array::from_fn(|index| derived[index])
}

/// Signs a certificate for a user's public key. Fails if the key is invalid.
fn sign(state: &PoolState, name: &str, public_key: &[u8]) -> Result<String, Status> {
    let settings = &state.settings;
    let ca = CertificateAuthority::load(&settings.ca_cert_pem, &settings.ca_key_pem)
        .map_err(|error| Status::internal(error.to_string()))?;
    ca.sign_user(name, public_key).map_err(|error| {
        let object = format!("user {name}");
        let remedy = "generate a new key and try again";
        detailed(Code::InvalidArgument, "BAD_KEY", &object, remedy, &error.to_string())
    })
}

/// Returns the CA certificates that users must trust. The old CA is dropped once every host presents a certificate from
/// the current one.
fn trusted_by_users(state: &PoolState) -> String {
    let present = Some(state.settings.ca_hash());
    if state.members().all(|host| host.shows_ca == present) {
        state.settings.ca_cert_pem.clone()
    } else {
        state.settings.trusted_pem()
    }
}

fn certificate(state: &PoolState, name: &str, certificate_pem: String) -> Result<UserCertificate, Status> {
    Ok(UserCertificate {
        user: Some(view(&views::found(state.user(name))?)),
        certificate_pem,
        ca_pem: trusted_by_users(state),
        addresses: state.members().map(|host| host.address.clone()).collect(),
        revoked: Vec::new(),
    })
}

/// Names the credentials that a user has in `before`, but not in `after`.
fn revoked_credentials(name: &str, before: &PoolState, after: &PoolState) -> Vec<String> {
    let credentials = |state: &PoolState| {
        let user = state.user(name).unwrap_or_default();
        let tokens = state.access_tokens.values().filter(|token| token.user == name);
        let tokens = tokens.map(|token| {
            format!("{} {}", if token.is_session() { "session" } else { "access token" }, token.id)
        });
        let password = user.login.is_some().then(|| PASSWORD.to_owned());
        let keys = user.ssh_keys.keys().map(|key| format!("saved SSH key {key}"));
        Vec::from_iter(password.into_iter().chain(tokens).chain(keys))
    };
    let remaining = credentials(after);
    credentials(before).into_iter().filter(|credential| !remaining.contains(credential)).collect()
}

#[tonic::async_trait]
impl UserService for UserApi {
    async fn create(&self, request: Request<CreateUserRequest>) -> Result<Response<UserCertificate>, Status> {
        let principal = require_user(&request)?;
        let CreateUserRequest { meta, name, role: word, public_key, selector, password } =
            request.into_inner();
        let state = self.context.read().await?;
        if !is_valid_name(&name) {
            // Truncate the invalid name before quoting it in the error, since an error response has a limited size.
            let name = name.chars().take(NAME_BYTES_MAX + 1).collect();
            return views::found(Err(Rejection::BadName { name }));
        }
        // Sign the certificate first, so that an invalid public key creates no user.
        let (pem, key_hash) = if public_key.is_empty() && !password.is_empty() {
            (String::new(), NO_KEY)
        } else {
            (sign(&state, &name, &public_key)?, *blake3::hash(&public_key).as_bytes())
        };
        let (role, scope) = (role(&word)?, metadata::scope(&selector)?);
        let command = match logins::hash_of(&name, password, salt(&state, meta.as_ref())).await? {
            None => UserCommand::CreateUser { name: name.clone(), role, key_hash, scope },
            Some(hash) => {
                UserCommand::CreateUserWithPassword { name: name.clone(), role, key_hash, scope, hash }
            }
        };
        let (_, state) = self.context.change(&principal, meta, command.into()).await?;
        certificates::signed(&self.context.consensus, &name, &pem).await;
        Ok(Response::new(certificate(&state, &name, pem)?))
    }

    async fn rotate(&self, request: Request<RotateUserRequest>) -> Result<Response<UserCertificate>, Status> {
        let principal = require_user(&request)?;
        let RotateUserRequest { meta, name, public_key, keep_access } = request.into_inner();
        let state = self.context.read().await?;
        views::found(state.resolve_user(&name))?;
        views::found(state.local_user(&name))?;
        // A dialog asks for the consequences before it generates a key.
        let pem = if dry_run::is_running() { String::new() } else { sign(&state, &name, &public_key)? };
        let key_hash = *blake3::hash(&public_key).as_bytes();
        let keeps_access = keep_access && state.has_feature(proto::Feature::RevokingRotation);
        let command = Command::User(UserCommand::RotateUser { name: name.clone(), key_hash, keeps_access });
        let (_, after) = self.context.change(&principal, meta, command).await?;
        certificates::signed(&self.context.consensus, &name, &pem).await;
        let revoked = revoked_credentials(&name, &state, &after);
        // A dry run finds the other credentials by comparing the states.
        if revoked.iter().any(|credential| credential == PASSWORD) {
            dry_run::note(&format!("user {name}"), &[format!("loses {PASSWORD}")]);
        }
        Ok(Response::new(UserCertificate { revoked, ..certificate(&after, &name, pem)? }))
    }

    async fn list(&self, request: Request<ListUsersRequest>) -> Result<Response<ListUsersResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let users = state.present_users().iter().map(|user| view_with_tokens(&state, user)).collect();
        pagination::answer(
            request.get_ref(),
            ListUsersResponse { revision: state.revision, users, ..Default::default() },
        )
    }

    async fn set_role(&self, request: Request<SetUserRoleRequest>) -> Result<Response<User>, Status> {
        let principal = require_user(&request)?;
        let SetUserRoleRequest { meta, name, role: word, selector } = request.into_inner();
        let scope = selector.as_deref().map(metadata::scope).transpose()?;
        let state = self.context.read().await?;
        views::found(state.resolve_user(&name))?;
        let command =
            Command::User(UserCommand::SetUserRole { name: name.clone(), role: role(&word)?, scope });
        let (_, state) = self.context.change(&principal, meta, command).await?;
        Ok(Response::new(view(&views::found(state.user(&name))?)))
    }

    async fn delete(&self, request: Request<DeleteUserRequest>) -> Result<Response<User>, Status> {
        let principal = require_user(&request)?;
        let DeleteUserRequest { meta, name } = request.into_inner();
        let before = self.context.read().await?;
        let Some(user) = views::to_delete(&before, meta.as_ref(), before.resolve_user(&name))? else {
            return Ok(Response::new(User { name, ..User::default() }));
        };
        self.context.change(&principal, meta, Command::User(UserCommand::DeleteUser { name })).await?;
        let served = before.volumes.values().filter(|volume| {
            let nbd = volume.service.as_ref().and_then(|service| service.nbd.as_ref());
            nbd.is_some_and(|nbd| {
                nbd.user == user.name
                    || nbd.user.is_empty()
                        && pool_state::scope::covers(&user.scope, before.volume_owner(volume))
            })
        });
        Ok(Response::new(User {
            served_volumes: served.map(|volume| volume.name.clone()).collect(),
            ..view(&user)
        }))
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Result<Response<User>, Status> {
        let principal = principal_of(&request)?;
        let state = self.context.fresh().await;
        let (user, caller) = match &principal {
            Principal::User(name) | Principal::Token { user: name, .. } => {
                let user = views::found(state.user(name))?;
                // A token may have a lower role than its user.
                let role = request.extensions().get::<Bearer>().map(|bearer| bearer.role).or(user.role);
                (view(&user), role.map_or(Caller::Invalid, Caller::User))
            }
            Principal::Host(host) => {
                (User { name: host.to_string(), role: "host".into(), ..User::default() }, Caller::Host)
            }
        };
        let mut calls = calls_of(caller);
        calls.retain(|call| !is_barred(&state, &principal, &format!("/{call}")));
        calls.retain(|call| check_scope(&state, &principal.to_string(), &format!("/{call}")).is_ok());
        let selector = format_pairs(&poold_core::scope::current());
        Ok(Response::new(User { calls, selector, ..user }))
    }

    async fn set_password(&self, request: Request<SetPasswordRequest>) -> Result<Response<User>, Status> {
        let principal = require_user(&request)?;
        let role = request.extensions().get::<Bearer>().map(|bearer| bearer.role);
        let (headers, _, SetPasswordRequest { meta, user, password, current_password }) =
            request.into_parts();
        let caller = (&principal, role, headers.as_ref());
        let state = self.context.read().await?;
        let name = logins::target_user(&state, caller, &user, current_password, &self.passwords).await?;
        let hash = logins::hash_of(&name, password, salt(&state, meta.as_ref())).await?;
        let command =
            UserCommand::SetPassword { name: name.clone(), hash, keep: sessions::token_of(&principal) };
        let (_, state) = self.context.change(&principal, meta, Command::User(command)).await?;
        Ok(Response::new(view(&views::found(state.user(&name))?)))
    }

    async fn set_totp(&self, request: Request<SetTotpRequest>) -> Result<Response<User>, Status> {
        let principal = require_user(&request)?;
        let role = request.extensions().get::<Bearer>().map(|bearer| bearer.role);
        let (headers, _, SetTotpRequest { meta, user, secret, code, current_password }) =
            request.into_parts();
        let caller = (&principal, role, headers.as_ref());
        let state = self.context.read().await?;
        let name = logins::target_user(&state, caller, &user, current_password, &self.passwords).await?;
        let (secret, step) = logins::verify_totp(&name, secret, &code)?;
        let command = Command::User(UserCommand::SetTotp { name: name.clone(), secret, step });
        let (_, state) = self.context.change(&principal, meta, command).await?;
        Ok(Response::new(view(&views::found(state.user(&name))?)))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<UserCertificate>, Status> {
        let own_key =
            |key_hash: [u8; 32]| *blake3::hash(&request.get_ref().public_key).as_bytes() == key_hash;
        let name = match principal_in(request.extensions())? {
            (CertificateName::User(name), key_hash) if own_key(key_hash) => name,
            (name, _) => {
                let message = "only the key of your current certificate can be renewed";
                let remedy = "poolctl user rotate";
                return Err(detailed(Code::InvalidArgument, "BAD_KEY", &name.to_string(), remedy, message));
            }
        };
        let state = self.context.read().await?;
        let pem = sign(&state, &name, &request.get_ref().public_key)?;
        certificates::signed(&self.context.consensus, &name, &pem).await;
        Ok(Response::new(certificate(&state, &name, pem)?))
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateAccessTokenRequest>,
    ) -> Result<Response<v1::AccessToken>, Status> {
        let principal = require_user(&request)?;
        let v1::CreateAccessTokenRequest { meta, user, role: word, ttl_seconds, restricted, selector } =
            request.into_inner();
        let request_id = meta.map(|meta| meta.request_id).filter(|id| !id.is_empty());
        let request_id = request_id.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        let state = self.context.read().await?;
        views::found(state.resolve_user(&user))?;
        let secret = token_secret::derive(token_secret::ACCESS, &state, &request_id);
        let command = Command::Govern(Govern::CreateAccessToken {
            user,
            role: role(&word)?,
            secret_hash: *blake3::hash(&secret).as_bytes(),
            ttl_ms: ttl_seconds.saturating_mul(1000),
            restricted,
            scope: metadata::scope(&selector)?,
        });
        let meta = v1::RequestMeta { request_id };
        let (outcome, state) = self.context.change(&principal, Some(meta), command).await?;
        let Outcome::Token(id) = outcome else { return Err(views::unexpected(outcome)) };
        let token =
            state.access_tokens.get(&id).ok_or_else(|| Status::not_found("the token is already revoked"))?;
        let hex: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Response::new(v1::AccessToken {
            token: format!("{TOKEN_PREFIX}{hex}"),
            ca_pem: trusted_by_users(&state),
            addresses: state.members().map(|host| host.address.clone()).collect(),
            ..token_view(token)
        }))
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListAccessTokensRequest>,
    ) -> Result<Response<v1::ListAccessTokensResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let tokens =
            state.access_tokens.values().filter(|token| !token.is_session()).map(token_view).collect();
        pagination::answer(
            request.get_ref(),
            v1::ListAccessTokensResponse { revision: state.revision, tokens, ..Default::default() },
        )
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeAccessTokenRequest>,
    ) -> Result<Response<v1::RevokeAccessTokenResponse>, Status> {
        let principal = require_user(&request)?;
        Ok(Response::new(grants::revoke(&self.context, &principal, request.into_inner()).await?))
    }
}
