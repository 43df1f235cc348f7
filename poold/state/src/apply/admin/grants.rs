//! Tracks the lasting access that access tokens create, and revokes it together with a token.
//!
//! ```text
//!  token-7 ──▶ user bob ──▶ token-9 ──▶ join token       origins: bob [7], token-9 [7], join token [7, 9]
//! ```
//! Each grant lists all tokens that it goes back to, so deleting a link of the chain hides nothing, and an expired token can still be
//! revoked with its grants. There is one grant for each access, and it is dropped with its object; this bounds the table.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change},
    command::{BackupCommand, Command, Govern, PoolCommand, UserCommand, VmCommand, VolumeCommand},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection},
    scope::{covers, parse_principal},
    state::{
        BackupSource, EventKind, Grant, Granted, NO_KEY, OIDC_USER_PREFIX, PoolState, ServiceWanted,
        TokenState, User,
    },
};
use std::{collections::BTreeSet, mem::discriminant};
use types::TokenId;

/// Maximum number of access tokens that a grant records as its origins. A program that keeps creating a new token with
/// its current one builds an endless chain, so only the oldest and newest tokens are kept.
const ORIGINS_MAX: usize = 32;

/// Returns whether two grants give the same access. Grants of the same kind to the same user count as equal, whatever
/// role the user had before.
fn is_same(one: &Granted, other: &Granted) -> bool {
    one == other
        || (discriminant(one) == discriminant(other) && one.user().is_some() && one.user() == other.user())
}

impl PoolState {
    /// Returns the grants that derive from a token and are still in force, oldest first.
    #[must_use]
    pub fn grants_of(&self, token: TokenId, now_ms: u64) -> Vec<Granted> {
        let of_token = self.grants.values().filter(|grant| grant.origins.contains(&token));
        of_token.map(|grant| grant.granted.clone()).filter(|it| self.is_in_force(it, now_ms)).collect()
    }

    /// Returns the access tokens from which a principal's access derives.
    #[must_use]
    pub fn origins_of(&self, principal: &str) -> BTreeSet<TokenId> {
        let Some((user, token)) = parse_principal(principal) else { return BTreeSet::new() };
        let token = token.and_then(|id| self.access_tokens.get(&id));
        // A session counts as an origin once it has been confirmed.
        let own = token.filter(|it| !it.is_session() || it.confirmation.is_some()).map(|it| it.id);
        let token = token.filter(|it| !it.is_session()).map(|it| it.id);
        // Select the grants that gave the principal its access. An access token inherits the origins of its creator.
        // A user who presents a certificate or a session inherits the origins of all grants to that user.
        let enables = |grant: &&Grant| match (token, &grant.granted) {
            (Some(_), Granted::Key(_) | Granted::Password(_)) => false,
            (Some(token), Granted::AccessToken(created)) => token == *created,
            (_, Granted::Oidc) => user.starts_with(OIDC_USER_PREFIX),
            (_, granted) => granted.user() == Some(user),
        };
        self.grants.values().filter(enables).flat_map(|grant| &grant.origins).copied().chain(own).collect()
    }

    fn is_in_force(&self, granted: &Granted, now_ms: u64) -> bool {
        match granted {
            Granted::User(name) | Granted::Key(name) => self.user(name).is_ok(),
            Granted::Role { user, before, scope } => {
                self.user(user).is_ok_and(|user| user.role > Some(*before) || !covers(scope, &user.scope))
            }
            Granted::Password(name) => self.user(name).is_ok_and(|user| user.login.is_some()),
            Granted::AccessToken(id) => self.access_tokens.get(id).is_some_and(|it| now_ms < it.expires_ms),
            Granted::JoinToken(id) => self.tokens.get(id).is_some_and(|token| match token.state {
                TokenState::Unused => now_ms < token.expires_ms,
                TokenState::Used { host } => self.hosts.get(&host).is_some_and(|host| host.is_member()),
                TokenState::Revoked => false,
            }),
            Granted::Nbd(id) => {
                let service = self.volumes.get(id).and_then(|volume| volume.service.as_ref());
                service.is_some_and(|it| it.nbd.is_some() && it.wanted != ServiceWanted::Closed)
            }
            Granted::Oidc => self.settings.oidc.is_some(),
            Granted::GuestLogin(vm) => self.vms.contains(vm),
            Granted::Backup(ca) => {
                let old = self.settings.old_ca.as_ref().map(|old| blake3::hash(old.cert_pem.as_bytes()));
                *ca == self.settings.ca_hash() || old.is_some_and(|old| old.as_bytes() == ca)
            }
        }
    }
}

impl Change<'_> {
    /// Returns a record of the access that `command` grants if it is accepted, with the origins of the requesting
    /// principal. Must be called before the command is applied.
    ///
    /// # Errors
    /// Fails if the principal's token was revoked or expired while the command was in flight, because the grant would
    /// escape a cascading revocation.
    pub(crate) fn prepare_grant(&mut self, command: &Command) -> Result<Option<Grant>, Rejection> {
        let state = &*self.state;
        if state.replays(OldRule::UntrackedGrants) {
            return Ok(None);
        }
        let granted = match command {
            Command::User(
                UserCommand::CreateUser { name, .. } | UserCommand::CreateUserWithPassword { name, .. },
            ) if state.user(name).is_err() => Granted::User(name.clone()),
            Command::User(UserCommand::RotateUser { name, .. }) => Granted::Key(name.clone()),
            Command::User(UserCommand::SetUserRole { name, role, scope }) => {
                let user = state.user(name)?;
                let widens = scope.as_ref().is_some_and(|scope| !covers(&user.scope, scope));
                let Some(before) = user.role.filter(|before| before < role || widens) else {
                    return Ok(None);
                };
                Granted::Role { user: name.clone(), before, scope: user.scope }
            }
            Command::User(UserCommand::SetPassword { name, hash: Some(_), .. }) => {
                Granted::Password(name.clone())
            }
            Command::User(UserCommand::SetOidc { settings: Some(_) }) => Granted::Oidc,
            Command::Govern(Govern::CreateAccessToken { .. }) => Granted::AccessToken(TokenId(self.index)),
            Command::Govern(Govern::CreateKeyToken { .. })
            | Command::Pool(PoolCommand::CreateToken { .. }) => Granted::JoinToken(TokenId(self.index)),
            Command::Govern(Govern::RecordBackup)
            | Command::Backup(BackupCommand::Run { source: BackupSource::Pool, .. }) => {
                Granted::Backup(state.settings.ca_hash())
            }
            Command::Volume(VolumeCommand::ServeVolume { volume, .. }) => Granted::Nbd(*volume),
            Command::Vm(VmCommand::ChangeVmLogin { vm } | VmCommand::ExecInContainer { vm, .. }) => {
                Granted::GuestLogin(*vm)
            }
            _ => return Ok(None),
        };
        if let Some((_, Some(token))) = parse_principal(self.principal)
            && state.access_tokens.get(&token).is_none_or(|token| token.expires_ms <= self.time_ms)
        {
            return Err(Rejection::NotFound { kind: ObjectKind::Token, text: token.to_string() });
        }
        // Drop the records of ended access grants first, because the command may reuse the name of a deleted object.
        self.drop_ended_grants();
        Ok(Some(Grant { granted, origins: self.state.origins_of(self.principal).into_iter().collect() }))
    }

    /// Records the access that an accepted command has granted, such as a new key or password, together with its
    /// origins.
    pub(crate) fn record_grant(&mut self, Grant { mut granted, origins }: Grant) {
        let mut origins = BTreeSet::from_iter(origins);
        let earlier = self.state.grants.iter().find(|(_, it)| is_same(&it.granted, &granted));
        if let Some((index, earlier)) = earlier.map(|(index, it)| (*index, it.clone())) {
            self.state.grants.remove(&index);
            // A new key or password invalidates the old one, so its grant starts afresh. Any other repeated grant still
            // derives from the earlier tokens too.
            if !matches!(granted, Granted::Key(_) | Granted::Password(_)) {
                origins.extend(earlier.origins);
                granted = earlier.granted;
            }
        }
        let mut origins = Vec::from_iter(origins);
        if origins.len() > ORIGINS_MAX {
            origins.drain(ORIGINS_MAX / 2..origins.len() - ORIGINS_MAX / 2);
        }
        if !origins.is_empty() {
            self.state.grants.insert(self.index, Grant { granted, origins });
        }
    }

    fn drop_ended_grants(&mut self) {
        let grants = self.state.grants.iter();
        let ended = grants.filter(|(_, grant)| !self.state.is_in_force(&grant.granted, self.time_ms));
        for index in ended.map(|(index, _)| *index).collect::<Vec<_>>() {
            self.state.grants.remove(&index);
        }
    }

    /// Revokes an access token and all access that was granted through it. Grants that the pool can't undo stay listed:
    /// hosts that joined, backups that were downloaded, and guest logins that were changed.
    pub(crate) fn revoke_with_grants(&mut self, token: TokenId) -> Applied {
        let grants = self.state.grants_of(token, self.time_ms);
        if grants.is_empty() || self.state.access_tokens.contains(&token) {
            self.delete_access_token(token)?;
        }
        for granted in &grants {
            // Skip grants that an earlier iteration has already ended: deleting a user also ends that user's other
            // grants.
            if self.state.is_in_force(granted, self.time_ms) {
                self.undo(granted)?;
            }
        }
        let voided =
            self.state.grants.iter().filter(|(_, grant)| {
                grant.origins.contains(&token) && matches!(grant.granted, Granted::Key(_))
            });
        for index in voided.map(|(index, _)| *index).collect::<Vec<_>>() {
            self.state.grants.remove(&index);
        }
        self.drop_ended_grants();
        let message = format!("revoked with the access that it granted, by {}", self.principal);
        self.event(EventKind::Token, format!("access token {token}"), message);
        Ok(Outcome::Token(token))
    }

    fn undo(&mut self, granted: &Granted) -> Applied {
        match granted {
            Granted::User(name) => self.delete_user(name),
            Granted::Key(name) => {
                let user = User { key_hash: Some(NO_KEY), ..self.state.user(name)? };
                self.put_user(user, "has no valid key any more")
            }
            Granted::Role { user, before, scope } => self.set_user_role(user, *before, Some(scope)),
            Granted::Password(name) => self.set_password(name, None, None),
            Granted::AccessToken(id) => self.delete_access_token(*id),
            Granted::JoinToken(id)
                if self.state.tokens.get(id).is_some_and(|token| token.state == TokenState::Unused) =>
            {
                self.revoke_token(*id)
            }
            Granted::Oidc => self.set_oidc(None),
            Granted::Nbd(volume) => self.stop_serving_volume(*volume),
            Granted::JoinToken(_) | Granted::GuestLogin(_) | Granted::Backup(_) => Ok(Outcome::Done),
        }
    }
}
