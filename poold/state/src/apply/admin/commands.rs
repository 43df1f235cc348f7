//! Handler and audit action of each administration command.

use crate::{
    apply::{
        Applied, Change,
        audit::{Action, host, task},
    },
    command::{Govern, PoolCommand, UserCommand},
    features::Feature,
    rejection::{ObjectKind, Rejection},
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_pool(&mut self, command: &PoolCommand) -> Applied {
        match command {
            PoolCommand::InitPool(_) => Err(Rejection::PoolAlreadyInitialised),
            PoolCommand::CreateToken { secret_hash, ttl_ms } => self.create_token(*secret_hash, *ttl_ms),
            PoolCommand::RevokeToken { token } => self.revoke_token(*token),
            PoolCommand::SetRecoveryHold => self.set_recovery_hold(),
            PoolCommand::HaResume => self.ha_resume(),
            PoolCommand::HaDisarm => self.ha_disarm(),
            PoolCommand::HaArm => self.ha_arm(),
            PoolCommand::ShutDown => self.shut_down(),
            PoolCommand::StartUp => self.start_up(),
            PoolCommand::StopForShutdown { vm } => self.stop_for_shutdown(*vm),
            PoolCommand::StartAfterShutdown { vm } => self.start_after_shutdown(*vm),
            PoolCommand::ShortenRecoveryTime { since } => self.shorten_recovery_time(*since),
            PoolCommand::StartBalance => self.start_balance(),
            PoolCommand::StartAutomaticBalance => self.start_automatic_balance(),
            PoolCommand::FinishTask { task } => self.finish_task(*task),
            PoolCommand::FailTask { task, problem } => self.fail_task(*task, problem),
            PoolCommand::CancelTask { task } => self.cancel_task(*task),
            PoolCommand::ExpireTask { task } => self.expire_task(*task),
        }
    }

    pub(crate) fn dispatch_user(&mut self, command: &UserCommand) -> Applied {
        match command {
            UserCommand::CreateUser { name, role, key_hash, scope } => {
                self.create_user(name, *role, *key_hash, scope)
            }
            UserCommand::SetUserRole { name, role, scope } => self.set_user_role(name, *role, scope.as_ref()),
            UserCommand::RotateUser { name, key_hash, keeps_access } => {
                if !keeps_access && self.state.has_feature(Feature::RevokingRotation) {
                    self.revoke_credentials(name)?;
                }
                self.rotate_user(name, *key_hash)
            }
            UserCommand::DeleteUser { name } => self.delete_user(name),
            UserCommand::UserCertificate { name, ends_ms } => self.user_certificate(name, *ends_ms),
            UserCommand::AddSshKey { user, name, key } => self.add_ssh_key(user, name, key),
            UserCommand::DeleteSshKey { user, name } => self.delete_ssh_key(user, name),
            UserCommand::SetPassword { name, hash, keep } => {
                self.set_password(name, hash.as_ref().map(|hash| hash.0.as_str()), *keep)
            }
            UserCommand::SetTotp { name, secret, step } => {
                self.set_totp(name, secret.as_ref().map(|secret| secret.0.as_slice()), *step)
            }
            UserCommand::OpenSession { name, nonce, step } => self.open_session(name, *nonce, *step),
            UserCommand::UseSession { session } => self.use_session(*session),
            UserCommand::CreateUserWithPassword { name, role, key_hash, scope, hash } => {
                if self.state.user(name).is_ok() {
                    return Err(Rejection::NameTaken { kind: ObjectKind::User, name: name.clone() });
                }
                self.create_user(name, *role, *key_hash, scope)?;
                self.set_password(name, Some(&hash.0), None)
            }
            UserCommand::ConfirmSession { session, browser, step } => {
                self.confirm_session(*session, *browser, *step)
            }
            UserCommand::SetOidc { settings } => self.set_oidc(settings.as_deref()),
            UserCommand::OidcLogin(login) => self.oidc_login(login),
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_pool(state: &PoolState, command: &PoolCommand) -> Option<Action> {
    let pool = || format!("pool {}", state.settings.name);
    Some(match command {
        PoolCommand::InitPool(init) => ("pool.create", format!("pool {}", init.name)),
        PoolCommand::HaResume => ("ha.resume", pool()),
        PoolCommand::HaDisarm => ("ha.disarm", pool()),
        PoolCommand::HaArm => ("ha.arm", pool()),
        PoolCommand::ShutDown => ("pool.shutdown", pool()),
        PoolCommand::StartUp => ("pool.start", pool()),
        PoolCommand::StartBalance => ("balance.run", pool()),
        PoolCommand::CreateToken { .. } => ("token.create", "a join token".to_owned()),
        PoolCommand::RevokeToken { token } => ("token.revoke", token.to_string()),
        PoolCommand::CancelTask { task: id } => ("task.cancel", task(state, *id)),
        _ => return None,
    })
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_user(command: &UserCommand) -> Option<Action> {
    let user = |name: &str| format!("user {name}");
    Some(match command {
        UserCommand::CreateUser { name, .. } | UserCommand::CreateUserWithPassword { name, .. } => {
            ("user.create", user(name))
        }
        UserCommand::SetUserRole { name, .. } => ("user.role", user(name)),
        UserCommand::RotateUser { name, .. } => ("user.rotate", user(name)),
        UserCommand::DeleteUser { name } => ("user.delete", user(name)),
        UserCommand::AddSshKey { name, .. } => ("ssh-key.add", format!("ssh-key {name}")),
        UserCommand::DeleteSshKey { name, .. } => ("ssh-key.delete", format!("ssh-key {name}")),
        UserCommand::SetPassword { name, .. } => ("user.password", user(name)),
        UserCommand::SetTotp { name, .. } => ("user.totp", user(name)),
        UserCommand::OpenSession { name, .. } => ("user.login", user(name)),
        UserCommand::OidcLogin(login) => ("user.login", user(&login.name)),
        UserCommand::ConfirmSession { session, .. } => ("user.confirm", session.to_string()),
        UserCommand::SetOidc { settings: Some(settings) } => ("oidc.set", settings.issuer.clone()),
        UserCommand::SetOidc { settings: None } => ("oidc.disable", "the OpenID provider".to_owned()),
        _ => return None,
    })
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_governance(state: &PoolState, change: &Govern) -> Option<Action> {
    let pool = || format!("pool {}", state.settings.name);
    Some(match change {
        Govern::SetPool(_) => ("pool.set", pool()),
        Govern::RotateCa(_) => ("ca.rotate", pool()),
        Govern::FinishCaRotation => ("ca.finish", pool()),
        Govern::CreateAccessToken { user, .. } => ("token.access", format!("user {user}")),
        Govern::DeleteAccessToken { token } => ("token.revoke", token.to_string()),
        Govern::RevokeWithGrants { token } => ("token.revoke-cascade", token.to_string()),
        Govern::RecordBackup => ("pool.backup", pool()),
        Govern::CreateKeyToken { host: id, .. } => ("host.rekey", host(state, *id)),
        Govern::ReplaceHostKey { host: id, .. } => ("host.key", host(state, *id)),
        Govern::SetHostVersion { .. }
        | Govern::RaiseFeatureLevel { .. }
        | Govern::HostTrusts { .. }
        | Govern::WarnOfExpiry { .. }
        | Govern::RefuseRequest => return None,
    })
}
