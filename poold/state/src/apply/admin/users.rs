//! Users and their keys.
//!
//! A deleted user's certificates never become valid again: a certificate is matched by its key, which a new user of the
//! same name doesn't have. Only the pool's founding user, whose first key is not recorded, leaves a tombstone when
//! deleted; below feature level 5 all users do.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name, check_object_limit},
    limits::USERS_MAX,
    outcome::Outcome,
    plural::counted,
    rejection::{ObjectKind, Rejection},
    scope::parse_principal,
    state::{EventKind, FOUNDER, PoolState, Role, User},
};
use std::collections::BTreeMap;
use types::labels::{Labels, format_pairs};

impl PoolState {
    /// Returns the role of a user who presents a certificate with `key_hash` (BLAKE3 of its SubjectPublicKeyInfo), or
    /// `None` if access is denied.
    #[must_use]
    pub fn role_of(&self, name: &str, key_hash: &[u8; 32]) -> Option<Role> {
        match self.users.get(&name.to_owned()) {
            // Accept any key if none is recorded, as for the founding user until that user's key is first replaced.
            Some(user) if user.key_hash.is_none_or(|known| known == *key_hash) => user.role,
            Some(_) => None,
            None => (name == FOUNDER).then_some(Role::Admin),
        }
    }

    /// Returns the user with this name.
    ///
    /// # Errors
    /// Fails if the user doesn't exist or has been deleted.
    pub fn user(&self, name: &str) -> Result<User, Rejection> {
        let not_found = || Rejection::NotFound { kind: ObjectKind::User, text: name.to_owned() };
        match self.users.get(&name.to_owned()) {
            Some(user) if user.role.is_some() => Ok(user.clone()),
            Some(_) => Err(not_found()),
            None if name == FOUNDER => Ok(founder()),
            None => Err(not_found()),
        }
    }

    /// Returns all users that have not been deleted, sorted by name.
    #[must_use]
    pub fn present_users(&self) -> Vec<User> {
        let founder = (!self.users.contains(&FOUNDER.to_owned())).then(founder);
        let recorded = self.users.values().filter(|user| user.role.is_some()).cloned();
        let mut users: Vec<User> = recorded.chain(founder).collect();
        users.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        users
    }
}

const DAY_MS: u64 = 24 * 3_600_000;

fn founder() -> User {
    User { name: FOUNDER.to_owned(), role: Some(Role::Admin), ..User::default() }
}

/// Names a role with its scope, for events.
pub(super) fn limited(role: Role, scope: &Labels) -> String {
    if scope.is_empty() {
        role.as_str().to_owned()
    } else {
        format!("{} of {}", role.as_str(), format_pairs(scope))
    }
}

impl Change<'_> {
    pub(crate) fn create_user(
        &mut self,
        name: &str,
        role: Role,
        key_hash: [u8; 32],
        scope: &Labels,
    ) -> Applied {
        if let Ok(user) = self.state.user(name) {
            return if user.key_hash == Some(key_hash) && user.role == Some(role) && user.scope == *scope {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::NameTaken { kind: ObjectKind::User, name: name.to_owned() })
            };
        }
        check_name(ObjectKind::User, name, std::iter::empty())?;
        self.forget_deleted_users();
        check_object_limit(ObjectKind::User, self.state.users.len(), USERS_MAX)?;
        let user = User {
            name: name.to_owned(),
            role: Some(role),
            key_hash: Some(key_hash),
            created_ms: self.time_ms,
            scope: scope.clone(),
            ..User::default()
        };
        self.put_user(user, &format!("created as {}", limited(role, scope)))
    }

    pub(crate) fn set_user_role(&mut self, name: &str, role: Role, scope: Option<&Labels>) -> Applied {
        let user = self.state.local_user(name)?;
        self.check_admin_stays(name, Some(role))?;
        let scope = scope.unwrap_or(&user.scope).clone();
        let message = format!("is {} now", limited(role, &scope));
        self.put_user(User { role: Some(role), scope, ..user }, &message)
    }

    pub(crate) fn rotate_user(&mut self, name: &str, key_hash: [u8; 32]) -> Applied {
        let user = self.state.local_user(name)?;
        self.put_user(User { key_hash: Some(key_hash), ..user }, "has another key now")
    }

    /// Removes all that the holder of a user's key can create to stay in: tokens, sessions, the password and saved SSH keys.
    /// The token or session of the caller stays.
    pub(crate) fn revoke_credentials(&mut self, name: &str) -> Result<(), Rejection> {
        let user = self.state.local_user(name)?;
        let own = parse_principal(self.principal).and_then(|(_, token)| token);
        self.forget_access_tokens(|token| token.user == name && Some(token.id) != own);
        self.state.users.insert(name.to_owned(), User { login: None, ssh_keys: BTreeMap::new(), ..user });
        Ok(())
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Applied {
        let user = self.state.user(name)?;
        self.check_admin_stays(name, None)?;
        self.forget_access_tokens_of(name);
        let done =
            self.put_user(User { role: None, login: None, ssh_keys: BTreeMap::new(), ..user }, "deleted")?;
        self.forget_deleted_users();
        Ok(done)
    }

    fn forget_deleted_users(&mut self) {
        if self.state.replays(OldRule::UserTombstones) {
            return;
        }
        let is_over = |user: &&User| user.role.is_none() && user.name != FOUNDER;
        let over: Vec<String> =
            self.state.users.values().filter(is_over).map(|user| user.name.clone()).collect();
        for name in over {
            self.state.users.remove(&name);
        }
    }

    /// Records the expiry of a user certificate that was issued or presented. The latest expiry is kept.
    pub(crate) fn user_certificate(&mut self, name: &str, ends_ms: u64) -> Applied {
        let user = self.state.user(name)?;
        if user.certificate_ends_ms.is_none_or(|known| known < ends_ms) {
            let user = User { certificate_ends_ms: Some(ends_ms), ..user };
            self.state.users.insert(name.to_owned(), user);
        }
        Ok(Outcome::Done)
    }

    /// Warns that a user's certificate or, without `name`, the CA certificate expires soon. Emits one event per
    /// certificate.
    pub(crate) fn warn_of_certificate_expiry(&mut self, name: Option<&str>, ends_ms: u64) -> Applied {
        let left_ms = ends_ms.saturating_sub(self.time_ms);
        let when = match left_ms / DAY_MS {
            0 => "expires within a day or has expired".to_owned(),
            days => format!("expires in {}", counted(days, "day")),
        };
        let Some(name) = name else {
            if self.state.settings.ca_end_warned_ms.replace(ends_ms) != Some(ends_ms) {
                let remedy = "replace it with `poolctl pool ca rotate`, or nobody can use the pool any more";
                self.pool_event(format!(
                    "the certificate of the pool's certificate authority {when}: {remedy}"
                ));
            }
            return Ok(Outcome::Done);
        };
        let user = self.state.user(name)?;
        if user.certificate_ends_ms != Some(ends_ms) || user.end_warned_ms == Some(ends_ms) {
            return Ok(Outcome::Done);
        }
        self.state.users.insert(name.to_owned(), User { end_warned_ms: Some(ends_ms), ..user });
        let message = format!("its certificate {when}: renew it with `poolctl user renew`");
        self.event(EventKind::User, format!("user {name}"), message);
        Ok(Outcome::Done)
    }

    pub(crate) fn put_user(&mut self, user: User, message: &str) -> Applied {
        let name = user.name.clone();
        if let Some(role) = user.role {
            self.admit_scope(&name, role, &user.scope)?;
        }
        self.state.users.insert(name.clone(), user);
        self.event(EventKind::User, format!("user {name}"), format!("{message}, by {}", self.principal));
        Ok(Outcome::Done)
    }

    /// Checks that at least one local administrator remains after a user's role is changed or the user is deleted.
    fn check_admin_stays(&self, name: &str, role: Option<Role>) -> Result<(), Rejection> {
        let users = self.state.present_users();
        let other = |user: &User| user.name != name && user.oidc.is_none() && user.role == Some(Role::Admin);
        if role == Some(Role::Admin) || users.iter().any(other) {
            Ok(())
        } else {
            Err(Rejection::LastAdmin { user: name.to_owned() })
        }
    }
}
