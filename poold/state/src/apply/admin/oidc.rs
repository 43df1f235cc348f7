//! Login by OpenID Connect. The proposer has validated the settings and verified the ID token.
//!
//! A provider's user exists only while a mapping covers it, always has the rights of that mapping, and has neither a
//! key nor a password. These users and their sessions fill at most half of their tables, so they can't lock out local
//! users.

use super::users::limited;
use crate::{
    apply::{Applied, Change, check_object_limit},
    command::OidcLogin,
    limits::{OIDC_SESSION_LIFE_MS, OIDC_SESSIONS_MAX, OIDC_USERS_MAX, USERS_MAX},
    outcome::Outcome,
    rejection::{GovernRejection, ObjectKind, Rejection},
    state::{NO_KEY, OIDC_USER_PREFIX, OidcMapping, OidcSettings, PoolState, User},
};
use std::collections::BTreeSet;

impl PoolState {
    /// Returns the user whom the provider knows as `subject`.
    #[must_use]
    pub fn oidc_user(&self, subject: &str) -> Option<&User> {
        self.users.values().find(|user| user.oidc.as_ref().is_some_and(|it| it.subject == subject))
    }

    /// Returns a user whose role and credentials the pool manages itself.
    ///
    /// # Errors
    /// The user doesn't exist, or belongs to the provider.
    pub fn local_user(&self, name: &str) -> Result<User, Rejection> {
        let user = self.user(name)?;
        if user.oidc.is_some() { Err(GovernRejection::OidcUser { user: user.name }.into()) } else { Ok(user) }
    }

    fn oidc_users(&self) -> impl Iterator<Item = &User> {
        self.users.values().filter(|user| user.oidc.is_some())
    }
}

impl Change<'_> {
    /// Replaces or removes the settings, and applies them to the provider's users.
    pub(crate) fn set_oidc(&mut self, settings: Option<&OidcSettings>) -> Applied {
        let before = std::mem::replace(&mut self.state.settings.oidc, settings.cloned().map(Box::new));
        if before.as_deref() == settings {
            return Ok(Outcome::Done);
        }
        for mapping in settings.iter().flat_map(|it| &it.mappings) {
            self.admit_scope(&mapping.group, mapping.role, &mapping.scope)?;
        }
        let continued =
            settings.filter(|new| before.is_some_and(|old| old.fingerprint() == new.fingerprint()));
        for user in self.state.oidc_users().cloned().collect::<Vec<_>>() {
            match continued.and_then(|settings| settings.mapping_of(&user.oidc.as_ref()?.groups)) {
                Some(mapping) => self.apply_mapping(user, mapping)?,
                None => self.delete_user(&user.name)?,
            };
        }
        let status = settings.map_or("is disabled".to_owned(), |it| format!("is set up with {}", it.issuer));
        self.pool_event(format!("login by OpenID Connect {status}, by {}", self.principal));
        Ok(Outcome::Done)
    }

    /// Creates or updates a provider's user, and returns its session as `Outcome::Token`.
    pub(crate) fn oidc_login(&mut self, login: &OidcLogin) -> Applied {
        let settings = self.state.settings.oidc.clone().filter(|it| it.fingerprint() == login.settings);
        let mapping = settings.as_ref().and_then(|settings| settings.mapping_of(&login.identity.groups));
        let mapping = mapping.ok_or(GovernRejection::OidcChanged)?;
        self.limit_oidc_sessions();
        let user = match self.state.oidc_user(&login.identity.subject) {
            Some(user) => user.clone(),
            None => self.new_oidc_user(login)?,
        };
        let name = user.name.clone();
        self.apply_mapping(User { oidc: Some(Box::new(login.identity.clone())), ..user }, mapping)?;
        let is_own = |id: &_| self.state.access_tokens.get(id).is_some_and(|session| session.user == name);
        let session = match login.keep.filter(is_own) {
            Some(session) => session,
            None => self.add_session(&name, mapping.role, login.nonce, OIDC_SESSION_LIFE_MS)?,
        };
        Ok(Outcome::Token(session))
    }

    /// Stores a user with the rights of a mapping. Other rights end its sessions; its tokens are capped when used.
    fn apply_mapping(&mut self, user: User, mapping: &OidcMapping) -> Applied {
        if user.role == Some(mapping.role) && user.scope == mapping.scope {
            self.state.users.insert(user.name.clone(), user);
            return Ok(Outcome::Done);
        }
        self.forget_access_tokens(|token| token.is_session() && token.user == user.name);
        let message =
            format!("is {} as a member of group {}", limited(mapping.role, &mapping.scope), mapping.group);
        self.put_user(User { role: Some(mapping.role), scope: mapping.scope.clone(), ..user }, &message)
    }

    /// Frees a place for one more session by ending the oldest.
    fn limit_oidc_sessions(&mut self) {
        let now_ms = self.time_ms;
        self.forget_access_tokens(|token| token.expires_ms <= now_ms);
        let tokens = self.state.access_tokens.values();
        let open: Vec<_> = tokens
            .filter(|it| it.is_session() && it.user.starts_with(OIDC_USER_PREFIX))
            .map(|it| it.id)
            .collect();
        if open.len() >= OIDC_SESSIONS_MAX {
            self.state.access_tokens.remove(&open[0]);
        }
    }

    /// Returns a user without rights. At the limit, it replaces the oldest one that has no session or token.
    fn new_oidc_user(&mut self, login: &OidcLogin) -> Result<User, Rejection> {
        if self.state.oidc_users().count() >= OIDC_USERS_MAX || self.state.users.len() >= USERS_MAX {
            let active: BTreeSet<_> = self.state.access_tokens.values().map(|token| &token.user).collect();
            let idle = self.state.oidc_users().filter(|user| !active.contains(&user.name));
            if let Some(name) = idle.min_by_key(|user| user.created_ms).map(|user| user.name.clone()) {
                self.state.users.remove(&name);
            }
        }
        check_object_limit(ObjectKind::User, self.state.oidc_users().count(), OIDC_USERS_MAX)?;
        check_object_limit(ObjectKind::User, self.state.users.len(), USERS_MAX)?;
        // Another subject has taken the name since the proposer chose it.
        if self.state.users.contains(&login.name) || !login.name.starts_with(OIDC_USER_PREFIX) {
            return Err(Rejection::NameTaken { kind: ObjectKind::User, name: login.name.clone() });
        }
        Ok(User {
            name: login.name.clone(),
            key_hash: Some(NO_KEY),
            created_ms: self.time_ms,
            ..User::default()
        })
    }
}
