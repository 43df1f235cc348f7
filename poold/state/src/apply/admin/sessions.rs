//! Password logins, TOTP second factors and login sessions.
//!
//! ```text
//!  SetPassword ─▶ OpenSession ─▶ UseSession, now and then ─▶ EndSession · 12 h unused · 7 days · another password · user deleted
//! ```
//! A session is an access token whose expiry is extended while it is used. Passwords are verified before a command is
//! proposed; the pool state holds only their hashes. A TOTP code is valid once in the whole pool, because a second
//! entry that uses it is rejected.

use crate::{
    apply::{Applied, Change, check_length, find_mut},
    limits::{
        CONFIRMATION_MS, PASSWORD_HASH_BYTES_MAX, SESSION_IDLE_MS, SESSION_LIFE_MS, SESSIONS_PER_USER_MAX,
        TOTP_SECRET_BYTES_MAX,
    },
    outcome::Outcome,
    rejection::{Field, GovernRejection, ObjectKind, Rejection},
    state::{AccessToken, Confirmation, EventKind, Login, Role, Totp, User},
};
use types::TokenId;

impl Change<'_> {
    /// Sets or removes a user's password, and ends all of the user's sessions except `keep`, in which the change was
    /// made.
    pub(crate) fn set_password(&mut self, name: &str, hash: Option<&str>, keep: Option<TokenId>) -> Applied {
        let user = self.state.local_user(name)?;
        let login = hash
            .map(|hash| {
                check_length(Field::PasswordHash, hash.as_bytes(), PASSWORD_HASH_BYTES_MAX)?;
                let totp = user.login.as_ref().and_then(|login| login.totp.clone());
                Ok::<_, Rejection>(Box::new(Login { password_hash: hash.to_owned(), totp }))
            })
            .transpose()?;
        self.forget_access_tokens(|token| token.is_session() && token.user == name && Some(token.id) != keep);
        let message = if login.is_some() { "has another password now" } else { "has no password any more" };
        self.put_user(User { login, ..user }, message)
    }

    /// Enables TOTP for a user's logins with `secret`, or disables it. `step` is the TOTP time step of the code that
    /// the user entered to prove possession of the secret.
    pub(crate) fn set_totp(&mut self, name: &str, secret: Option<&[u8]>, step: u64) -> Applied {
        let user = self.state.local_user(name)?;
        let no_password = || GovernRejection::NoPassword { user: name.to_owned() };
        let mut login = user.login.clone().ok_or_else(no_password)?;
        login.totp = secret
            .map(|secret| {
                check_length(Field::TotpSecret, secret, TOTP_SECRET_BYTES_MAX)?;
                Ok::<_, Rejection>(Totp { secret: secret.to_vec(), last_step: step })
            })
            .transpose()?;
        let message =
            if login.totp.is_some() { "has a second factor now" } else { "has no second factor any more" };
        self.put_user(User { login: Some(login), ..user }, message)
    }

    /// Creates a session for a user who has logged in, and returns `Outcome::Token`.
    pub(crate) fn open_session(&mut self, name: &str, nonce: [u8; 32], step: Option<u64>) -> Applied {
        let role = self.accept_password_login(name, step)?;
        self.add_session(name, role, nonce, SESSION_LIFE_MS).map(Outcome::Token)
    }

    /// Lets one browser of a session grant lasting access for a few minutes.
    pub(crate) fn confirm_session(&mut self, id: TokenId, browser: [u8; 32], step: Option<u64>) -> Applied {
        let session = find_mut(&mut self.state.access_tokens, &id, ObjectKind::Token)?;
        session.confirmation =
            Some(Confirmation { browser, ends_ms: self.time_ms.saturating_add(CONFIRMATION_MS) });
        let name = session.user.clone();
        if self.state.user(&name)?.oidc.is_none() {
            self.accept_password_login(&name, step)?;
        }
        Ok(Outcome::Token(id))
    }

    /// Checks that a user has a password, uses up the TOTP code of `step`, and returns the user's role.
    fn accept_password_login(&mut self, name: &str, step: Option<u64>) -> Result<Role, Rejection> {
        let mut user = self.state.user(name)?;
        let no_password = || GovernRejection::NoPassword { user: name.to_owned() };
        let login = user.login.as_mut().ok_or_else(no_password)?;
        match (&mut login.totp, step) {
            (None, _) => {}
            (Some(totp), Some(step)) if step > totp.last_step => totp.last_step = step,
            (Some(_), _) => return Err(GovernRejection::CodeUsed { user: name.to_owned() }.into()),
        }
        let Some(role) = user.role else { return Err(no_password().into()) };
        self.state.users.insert(name.to_owned(), user);
        Ok(role)
    }

    pub(super) fn add_session(
        &mut self,
        name: &str,
        role: Role,
        nonce: [u8; 32],
        life_ms: u64,
    ) -> Result<TokenId, Rejection> {
        let now_ms = self.time_ms;
        self.forget_access_tokens(|token| token.expires_ms <= now_ms);
        let open: Vec<TokenId> = {
            let tokens = self.state.access_tokens.values();
            tokens.filter(|token| token.is_session() && token.user == name).map(|token| token.id).collect()
        };
        // Evict the user's oldest sessions: a client that logs in repeatedly uses the newest ones.
        let too_many = open.len().saturating_sub(SESSIONS_PER_USER_MAX - 1);
        self.forget_access_tokens(|token| open[..too_many].contains(&token.id));
        self.check_token_limit()?;

        let id = TokenId(self.index);
        let session = AccessToken {
            id,
            user: name.to_owned(),
            role,
            secret_hash: nonce,
            created_ms: now_ms,
            expires_ms: now_ms.saturating_add(SESSION_IDLE_MS.min(life_ms)),
            session_ends_ms: Some(now_ms.saturating_add(life_ms)),
            confirmation: None,
            restricted: false,
            scope: Default::default(),
        };
        self.state.access_tokens.insert(id, session);
        self.event(EventKind::User, format!("user {name}"), "has logged in".to_owned());
        Ok(id)
    }

    /// Extends the idle timeout of a session that is in use.
    pub(crate) fn use_session(&mut self, id: TokenId) -> Applied {
        let now_ms = self.time_ms;
        let session = find_mut(&mut self.state.access_tokens, &id, ObjectKind::Token)?;
        if let Some(ends_ms) = session.session_ends_ms.filter(|_| now_ms < session.expires_ms) {
            let expires_ms = now_ms.saturating_add(SESSION_IDLE_MS).min(ends_ms);
            session.expires_ms = session.expires_ms.max(expires_ms);
        }
        Ok(Outcome::Token(id))
    }
}
