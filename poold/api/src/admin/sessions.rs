//! The gRPC services `SessionService` and `ConfirmationService`: password login to the web console, its confirmation, and
//! failover of sessions to other hosts.

use crate::admin::passwords::{PASSWORD_BYTES_MAX, step_of_code, verify_password};
use crate::admin::rate_limit::{Attempts, WRONG_MAX, origin_of_request};
use crate::{access, rpc::pagination, views};
use pool_state::command::{Govern, UserCommand};
use pool_state::state::{AccessToken, Login, Role};
use pool_state::{Command, Outcome, PoolState, Rejection, limits::SESSION_IDLE_MS};
use poold_core::auth::{Bearer, Principal, require_user};
use poold_core::clock::{pool_ms, unix_ms};
use poold_core::context::NodeContext;
use poold_core::sessions::{PASS_MS, clear_cookie, session_in, session_of_pass, set_cookie};
use poold_core::status::{detailed, found, reason};
use proto::TokenId;
use proto::limits::is_valid_name;
use proto::v1::{
    ConfirmRequest, Confirmation, ContinueRequest, EndSessionRequest, ListSessionsRequest,
    ListSessionsResponse, LoginRequest, LogoutRequest, LogoutResponse, Session,
    confirmation_service_server::ConfirmationService, session_service_server::SessionService,
};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

/// Maximum request size in bytes. These calls are unauthenticated, and need only a name, a password and a code.
pub const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Login attempts allowed per minute from one address, for all users together.
const ATTEMPTS_MAX: usize = 30;

/// Wrong TOTP codes allowed per user and hour. One code in 300,000 is valid at any time, so guessing at one host takes
/// a year for an even chance.
const CODES_PER_HOUR_MAX: usize = 20;
const HOUR: Duration = Duration::from_secs(3600);

/// gRPC services `SessionService` and `ConfirmationService`, which share their rate limits.
pub struct SessionApi {
    context: NodeContext,
    attempts: Attempts<IpAddr>,
    passwords: Attempts<(IpAddr, String)>,
    codes: CodeLimiter,
    passes: Attempts<TokenId>,
}

impl SessionApi {
    #[must_use]
    pub fn new(context: NodeContext) -> Self {
        Self {
            context,
            attempts: Attempts::new(ATTEMPTS_MAX),
            passwords: Attempts::new(WRONG_MAX),
            codes: CodeLimiter::new(),
            passes: Attempts::within(1, Duration::from_millis(PASS_MS)),
        }
    }

    /// Verifies a password and code within the rate limits. Returns the stored credentials and the code's time step.
    async fn verify(
        &self,
        from: IpAddr,
        name: &str,
        password: String,
        code: &str,
    ) -> Result<(Login, Option<u64>), Status> {
        // Reject an invalid user name or an oversized password first, so that it costs no memory or time and isn't
        // echoed back.
        if !is_valid_name(name) || password.len() > PASSWORD_BYTES_MAX {
            return Err(failed("?"));
        }
        let (now, who) = (Instant::now(), (from, name.to_owned()));
        if !self.attempts.may_try(&from, now) {
            return Err(too_many(name));
        }
        let state = self.context.read().await?;
        if !self.passwords.may_try(&who, now) {
            return Err(too_many(name));
        }
        let login = state.user(name).ok().and_then(|user| user.login);
        // Don't log an unknown name: it may be a password typed into the wrong field.
        let known = if state.user(name).is_ok() { name } else { "unknown" };
        let wrong = || {
            tracing::info!(user = known, %from, "a login failed");
            failed(name)
        };
        let is_right =
            verify_password(password, login.as_ref().map(|login| login.password_hash.clone())).await;
        let Some(login) = login.filter(|_| is_right) else { return Err(wrong()) };
        self.passwords.was_right(&who);
        let step = match &login.totp {
            None => None,
            Some(_) if code.is_empty() => {
                let remedy = "enter the code that your authenticator app shows; if you have lost it, an admin can run `poolctl user password USER --remove-second-factor`";
                return Err(refused("CODE_MISSING", name, remedy, "a code is also required"));
            }
            Some(totp) => {
                self.codes.count(name, now)?;
                Some(step_of_code(&totp.secret, code, unix_ms() / 1000).ok_or_else(wrong)?)
            }
        };
        Ok((*login, step))
    }

    /// Opens a session for a user who has just logged in. `shown` holds the stored credentials that the login was
    /// verified against.
    ///
    /// # Errors
    /// The user's credentials have changed since they were verified, the one-time code was already used, or the session
    /// can't be committed.
    pub async fn open(
        &self,
        name: &str,
        shown: &Login,
        step: Option<u64>,
        headers: &HeaderMap,
    ) -> Result<Response<Session>, Status> {
        let nonce = new_nonce();
        let principal = Principal::User(name.to_owned());
        let command = Command::User(UserCommand::OpenSession { name: name.to_owned(), nonce, step });
        let opened = self.context.change(&principal, None, command).await;
        let (outcome, state) = opened.map_err(|status| as_failed_login(status, name))?;
        let Outcome::Token(id) = outcome else { return Err(views::unexpected(outcome)) };
        let session = state.access_tokens.get(&id).ok_or_else(access::session_ended)?;
        // Recheck the credentials now that the session exists. A password change ends only existing sessions, so it
        // would miss one that was verified with the old password but opened just after the change.
        let present = state.user(name).ok().and_then(|user| user.login);
        if present.is_none_or(|present| credentials(&present) != credentials(shown)) {
            let command = Command::Govern(Govern::DeleteAccessToken { token: id });
            self.context.change(&principal, None, command).await?;
            return Err(failed(name));
        }
        with_cookie(&state, session, headers)
    }

    /// Ends the caller's own session, if the caller uses one.
    async fn end_own(&self, principal: &Principal) -> Result<(), Status> {
        let state = self.context.read().await?;
        let token = token_of(principal).and_then(|id| state.access_tokens.get(&id));
        if let Some(session) = token.filter(|token| token.is_session()) {
            let command = Command::Govern(Govern::DeleteAccessToken { token: session.id });
            self.context.change(principal, None, command).await?;
        }
        Ok(())
    }
}

/// Returns the random bytes of a new session.
pub(super) fn new_nonce() -> [u8; 32] {
    let mut nonce = [0; 32];
    for half in nonce.chunks_exact_mut(16) {
        half.copy_from_slice(uuid::Uuid::new_v4().as_bytes());
    }
    nonce
}

/// Returns the credentials that a login requires: the password hash and the TOTP secret.
fn credentials(login: &Login) -> (&str, Option<&[u8]>) {
    (&login.password_hash, login.totp.as_ref().map(|totp| &totp.secret[..]))
}

/// Per-user rate limits for TOTP codes, by minute and by hour.
struct CodeLimiter {
    minute: Attempts<String>,
    hour: Attempts<String>,
}

impl CodeLimiter {
    fn new() -> Self {
        Self { minute: Attempts::new(WRONG_MAX), hour: Attempts::within(CODES_PER_HOUR_MAX, HOUR) }
    }

    /// Counts a user's login code attempt against the rate limits, or fails with the time that the user must wait.
    fn count(&self, name: &str, now: Instant) -> Result<(), Status> {
        let who = name.to_owned();
        if !self.minute.may_try(&who, now) {
            return Err(too_many(name));
        }
        if !self.hour.may_try(&who, now) {
            let minutes = self.hour.wait(&who, now).as_secs().div_ceil(60);
            let remedy = format!("wait {minutes} min, or use `poolctl web`, which needs no code");
            return Err(refused("TOO_MANY_ATTEMPTS", name, &remedy, "too many wrong codes within an hour"));
        }
        Ok(())
    }

    fn was_right(&self, name: &str) {
        let who = name.to_owned();
        self.minute.was_right(&who);
        self.hour.was_right(&who);
    }
}

fn refused(reason: &str, name: &str, remedy: &str, message: &str) -> Status {
    detailed(Code::Unauthenticated, reason, &format!("user {name}"), remedy, message)
}

/// Returns the same error for every kind of login failure, so that it doesn't reveal which users exist.
fn failed(name: &str) -> Status {
    let remedy = "try again; an admin can set a new password with `poolctl user password`";
    refused("LOGIN_FAILED", name, remedy, "the user name, the password or the code is wrong")
}

fn as_failed_login(status: Status, name: &str) -> Status {
    match reason(&status).as_str() {
        "CODE_USED" | "NO_PASSWORD" => failed(name),
        _ => status,
    }
}

fn too_many(name: &str) -> Status {
    refused("TOO_MANY_ATTEMPTS", name, "wait a minute", "too many attempts within a minute")
}

fn view(session: &AccessToken, current: Option<TokenId>) -> Session {
    Session {
        id: session.id.0,
        user: session.user.clone(),
        role: session.role.as_str().to_owned(),
        created_ms: session.created_ms,
        used_ms: session.expires_ms.saturating_sub(SESSION_IDLE_MS).max(session.created_ms),
        ends_ms: session.expires_ms,
        is_current: current == Some(session.id),
    }
}

/// Builds an API response that describes a web session and sets its cookie.
pub(super) fn with_cookie(
    state: &PoolState,
    session: &AccessToken,
    request: &HeaderMap,
) -> Result<Response<Session>, Status> {
    let mut answer = Response::new(view(session, Some(session.id)));
    put_cookie(answer.metadata_mut(), &set_cookie(state, session, request))?;
    Ok(answer)
}

fn put_cookie(headers: &mut MetadataMap, cookie: &str) -> Result<(), Status> {
    let cookie = cookie.parse().map_err(|_| Status::internal("the cookie is not a valid header value"))?;
    headers.insert("set-cookie", cookie);
    Ok(())
}

/// Returns the ID of the session or access token that a principal uses.
#[must_use]
pub fn token_of(principal: &Principal) -> Option<TokenId> {
    match principal {
        Principal::Token { token, .. } => Some(*token),
        Principal::User(_) | Principal::Host(_) => None,
    }
}

/// Returns the only user whose sessions the caller may see and end, or `None` if the caller may manage all sessions.
fn session_scope(state: &PoolState, request: &tonic::Extensions, principal: &Principal) -> Option<String> {
    let (name, role) = match principal {
        Principal::Host(_) => return None,
        Principal::User(name) => (name, state.user(name).ok().and_then(|user| user.role)),
        Principal::Token { user, .. } => (user, request.get::<Bearer>().map(|bearer| bearer.role)),
    };
    (role != Some(Role::Admin)).then(|| name.clone())
}

#[tonic::async_trait]
impl SessionService for SessionApi {
    async fn login(&self, request: Request<LoginRequest>) -> Result<Response<Session>, Status> {
        let from = origin_of_request(&request);
        let headers = request.metadata().clone().into_headers();
        let LoginRequest { user: name, password, code } = request.into_inner();
        let (login, step) = self.verify(from, &name, password, &code).await?;
        let answer = self.open(&name, &login, step, &headers).await?;
        if step.is_some() {
            self.codes.was_right(&name);
        }
        Ok(answer)
    }

    async fn r#continue(&self, request: Request<ContinueRequest>) -> Result<Response<Session>, Status> {
        let state = self.context.fresh().await;
        let now_ms = pool_ms();
        let session =
            session_of_pass(&state, &request.get_ref().pass, now_ms).ok_or_else(access::session_ended)?;
        let headers = request.metadata().clone().into_headers();
        let is_known = session_in(&headers, &state, now_ms).is_some_and(|known| known.id == session.id);
        // Switch the browser to another session only after the user confirms, because an attacker could send a link
        // that carries a failover pass for the attacker's session.
        if is_known {
            return with_cookie(&state, session, &headers);
        }
        if !request.get_ref().confirmed {
            return Ok(Response::new(view(session, None)));
        }
        if !self.passes.may_try(&session.id, Instant::now()) {
            let message = "another browser has already continued this session at this host";
            return Err(refused("PASS_USED", &session.user, "log in again", message));
        }
        with_cookie(&state, session, &headers)
    }

    async fn logout(&self, request: Request<LogoutRequest>) -> Result<Response<LogoutResponse>, Status> {
        let principal = require_user(&request)?;
        if let Err(mut status) = self.end_own(&principal).await {
            // Clear the cookie even on failure, so that the browser's next user is not logged in.
            put_cookie(status.metadata_mut(), &clear_cookie())?;
            return Err(status);
        }
        let mut answer = Response::new(LogoutResponse {});
        put_cookie(answer.metadata_mut(), &clear_cookie())?;
        Ok(answer)
    }

    async fn list(
        &self,
        request: Request<ListSessionsRequest>,
    ) -> Result<Response<ListSessionsResponse>, Status> {
        let principal = require_user(&request)?;
        let state = self.context.fresh().await;
        let only = session_scope(&state, request.extensions(), &principal);
        let (current, now_ms) = (token_of(&principal), pool_ms());
        let counts = |it: &&AccessToken| {
            it.is_session() && now_ms < it.expires_ms && only.as_ref().is_none_or(|name| it.user == *name)
        };
        let sessions = state.access_tokens.values().filter(counts).map(|it| view(it, current)).collect();
        pagination::answer(
            request.get_ref(),
            ListSessionsResponse { revision: state.revision, sessions, ..Default::default() },
        )
    }

    async fn end(&self, request: Request<EndSessionRequest>) -> Result<Response<Session>, Status> {
        let principal = require_user(&request)?;
        let state = self.context.read().await?;
        let only = session_scope(&state, request.extensions(), &principal);
        let EndSessionRequest { meta, id } = request.into_inner();
        let session = state
            .access_tokens
            .get(&TokenId(id))
            .filter(|it| it.is_session() && only.as_ref().is_none_or(|name| it.user == *name));
        let Some(session) = session else {
            // Report another user's session as not found, so that its existence isn't revealed.
            let text = TokenId(id).to_string();
            return found(Err(Rejection::NotFound { kind: pool_state::rejection::ObjectKind::Token, text }));
        };
        let command = Command::Govern(Govern::DeleteAccessToken { token: session.id });
        self.context.change(&principal, meta, command).await?;
        Ok(Response::new(view(session, None)))
    }
}

#[tonic::async_trait]
impl ConfirmationService for SessionApi {
    async fn confirm(&self, request: Request<ConfirmRequest>) -> Result<Response<Confirmation>, Status> {
        let (principal, from) = (require_user(&request)?, origin_of_request(&request));
        let browser = access::browser_of(request.metadata().as_ref());
        let ConfirmRequest { password, code } = request.into_inner();
        let state = self.context.consensus.local();
        let token = token_of(&principal).and_then(|id| state.access_tokens.get(&id));
        let Some(AccessToken { id, user, .. }) = token.filter(|token| token.is_session()) else {
            let (remedy, message) =
                ("make the call without a confirmation", "only a session can be confirmed");
            return Err(detailed(Code::FailedPrecondition, "NO_SESSION", "the caller", remedy, message));
        };
        found(state.local_user(user))?;
        let (_, step) = self.verify(from, user, password, &code).await?;
        let command = UserCommand::ConfirmSession { session: *id, browser, step };
        let confirmed = self.context.change(&principal, None, command.into()).await;
        let (_, state) = confirmed.map_err(|status| as_failed_login(status, user))?;
        if step.is_some() {
            self.codes.was_right(user);
        }
        let confirmation = state.access_tokens.get(id).and_then(|session| session.confirmation);
        Ok(Response::new(Confirmation { ends_ms: confirmation.ok_or_else(access::session_ended)?.ends_ms }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1::ErrorDetail;

    #[test]
    fn codes_can_be_guessed_twenty_times_an_hour_and_the_refusal_says_how_long_it_lasts() {
        let (codes, start, ann) = (CodeLimiter::new(), Instant::now(), "ann");
        let remedy =
            |status: Status| <ErrorDetail as prost::Message>::decode(status.details()).unwrap().remedy;
        for minute in 0..4 {
            let now = start + 60 * minute * Duration::from_secs(1);
            assert!((0..WRONG_MAX).all(|_| codes.count(ann, now).is_ok()));
            assert_eq!(remedy(codes.count(ann, now).unwrap_err()), "wait a minute");
        }
        let later = start + Duration::from_secs(240);
        assert!(remedy(codes.count(ann, later).unwrap_err()).starts_with("wait 56 min"));
        codes.was_right(ann);
        assert!(codes.count(ann, later).is_ok() && codes.count(ann, later).is_err());
        assert!(codes.count(ann, start + HOUR).is_ok());
    }
}
