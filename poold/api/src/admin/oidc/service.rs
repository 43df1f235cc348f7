//! The gRPC service `OidcService`.

use super::attempt::{Attempt, Page, Purpose};
use super::claims::Claims;
use super::error::OidcError;
use super::provider::Provider;
use super::settings;
use crate::admin::rate_limit::{Attempts, origin_of_request};
use crate::admin::sessions::{new_nonce, with_cookie};
use crate::{access, views};
use openidconnect::url::form_urlencoded;
use pool_state::Outcome;
use pool_state::command::{OidcLogin, UserCommand};
use pool_state::state::OidcSettings;
use poold_core::auth::{Principal, require_user};
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use poold_core::sessions::session_in;
use proto::v1::{self, oidc_service_server::OidcService};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tonic::codegen::http::HeaderMap;
use tonic::{Request, Response, Status};

/// Maximum request size in bytes: enough for the settings, which must fit into one log entry.
pub const REQUEST_BYTES_MAX: usize = 128 << 10;

/// Calls of `Begin` and `Finish` per minute and address. They need no credentials, and each reaches the provider.
const CALLS_MAX: usize = 120;

/// Calls that talk to the provider at once, which bounds sockets and memory.
const CONCURRENT_MAX: usize = 16;

/// Time for all of a call's requests to the provider; clients wait for 30 seconds.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(20);

type Answer<T> = Result<Response<T>, Status>;

/// gRPC service `OidcService`.
pub struct OidcApi {
    context: NodeContext,
    calls: Attempts<IpAddr>,
    concurrent: Semaphore,
}

impl OidcApi {
    #[must_use]
    pub fn new(context: NodeContext) -> Self {
        Self { context, calls: Attempts::new(CALLS_MAX), concurrent: Semaphore::new(CONCURRENT_MAX) }
    }

    fn count_call(&self, from: IpAddr) -> Result<(), OidcError> {
        self.calls.may_try(&from, Instant::now()).then_some(()).ok_or(OidcError::TooManyAttempts)
    }

    async fn bounded<T>(&self, requests: impl Future<Output = Result<T, OidcError>>) -> Result<T, OidcError> {
        let queued = async {
            let _permit = self.concurrent.acquire().await;
            requests.await
        };
        tokio::time::timeout(PROVIDER_TIMEOUT, queued).await.unwrap_or(Err(OidcError::Timeout))
    }

    async fn log_in(&self, request: &v1::FinishOidcRequest, headers: &HeaderMap) -> Answer<v1::Session> {
        let state = self.context.read().await?;
        let settings = state.settings.oidc.as_ref().ok_or(OidcError::Disabled)?;
        let page = Page::new(&state, &request.origin, headers)?;
        let (attempt, code) = parse_callback(page, &request.query, settings)?;
        let redeem =
            async { Provider::discover(&self.context.proxy, settings).await?.redeem(&attempt, code).await };
        let claims = self.bounded(Box::pin(redeem)).await?;
        self.open_session(settings, &claims, attempt.purpose, headers).await
    }

    async fn open_session(
        &self,
        settings: &OidcSettings,
        claims: &Claims,
        purpose: Purpose,
        headers: &HeaderMap,
    ) -> Answer<v1::Session> {
        let state = self.context.consensus.local();
        let (identity, name) = (claims.identity(settings)?, claims.user_name(&state, settings));
        let principal = Principal::User(name.clone());
        if settings.mapping_of(&identity.groups).is_none() {
            // A user who has lost all groups also loses its other sessions and its tokens.
            if state.users.contains(&name) && state.settings.oidc.as_deref() == Some(settings) {
                self.context.change(&principal, None, UserCommand::DeleteUser { name }.into()).await?;
            }
            return Err(
                OidcError::NoRole { claim: settings.groups_claim.clone(), groups: identity.groups }.into()
            );
        }
        let current = session_in(headers, &state, pool_ms()).filter(|_| purpose == Purpose::Confirmation);
        if current.is_some_and(|session| session.user != name) {
            return Err(OidcError::OtherUser.into());
        }
        let keep = current.map(|session| session.id);
        let login = OidcLogin { settings: settings.fingerprint(), name, identity, nonce: new_nonce(), keep };
        let command = UserCommand::OidcLogin(Box::new(login));
        let (outcome, state) = self.context.change(&principal, None, command.into()).await?;
        let Outcome::Token(id) = outcome else { return Err(views::unexpected(outcome)) };
        let session = state.access_tokens.get(&id).ok_or_else(access::session_ended)?;
        if purpose == Purpose::Confirmation {
            let principal = Principal::Token { user: session.user.clone(), token: id };
            let command =
                UserCommand::ConfirmSession { session: id, browser: access::browser_of(headers), step: None };
            self.context.change(&principal, None, command.into()).await?;
        }
        with_cookie(&state, session, headers)
    }
}

/// Returns the attempt and the authorization code with which the provider has returned a browser.
fn parse_callback(page: Page, query: &str, settings: &OidcSettings) -> Result<(Attempt, String), OidcError> {
    let get = |name: &str| {
        let mut pairs = form_urlencoded::parse(query.trim_start_matches('?').as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    };
    // The state is checked first, so that a crafted link can't put its own text on the login page.
    let attempt = get("state").and_then(|state| Attempt::resume(page, &state, pool_ms()));
    let attempt = attempt.ok_or(OidcError::UnknownAttempt)?;
    let cause = match (get("error"), get("code")) {
        // RFC 9207.
        _ if get("iss").is_some_and(|issuer| issuer != settings.issuer) => {
            "it names another issuer".to_owned()
        }
        (Some(error), _) => get("error_description").map(|text| format!("{text} ({error})")).unwrap_or(error),
        (None, None) => "it sent no code".to_owned(),
        (None, Some(code)) => return Ok((attempt, code)),
    };
    Err(OidcError::Refused { cause })
}

#[tonic::async_trait]
impl OidcService for OidcApi {
    async fn set(&self, request: Request<v1::SetOidcRequest>) -> Answer<v1::Oidc> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let state = self.context.read().await?;
        let new =
            Box::new(settings::parse(request.spec.unwrap_or_default(), state.settings.oidc.as_deref())?);
        // A form tries each half-typed address.
        if !poold_core::dry_run::is_running() {
            self.bounded(Provider::discover(&self.context.proxy, &new)).await?;
        }
        let command = UserCommand::SetOidc { settings: Some(new) };
        let (_, state) = self.context.change(&principal, request.meta, command.into()).await?;
        Ok(Response::new(settings::view(&state)))
    }

    async fn show(&self, request: Request<v1::ShowOidcRequest>) -> Answer<v1::Oidc> {
        require_user(&request)?;
        Ok(Response::new(settings::view(&*self.context.fresh().await)))
    }

    async fn disable(&self, request: Request<v1::DisableOidcRequest>) -> Answer<v1::Oidc> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let command = UserCommand::SetOidc { settings: None };
        let (_, state) = self.context.change(&principal, request.meta, command.into()).await?;
        Ok(Response::new(settings::view(&state)))
    }

    async fn provider(&self, _: Request<v1::ShowOidcRequest>) -> Answer<v1::OidcProvider> {
        let name = self.context.consensus.local().settings.oidc.as_deref().map(settings::display_name);
        Ok(Response::new(v1::OidcProvider { display_name: name.unwrap_or_default() }))
    }

    async fn begin(&self, request: Request<v1::BeginOidcRequest>) -> Answer<v1::BeginOidcResponse> {
        self.count_call(origin_of_request(&request))?;
        let state = self.context.read().await?;
        let settings = state.settings.oidc.as_ref().ok_or(OidcError::Disabled)?;
        let page = Page::new(&state, &request.get_ref().origin, request.metadata().as_ref())?;
        let purpose = if request.get_ref().confirm { Purpose::Confirmation } else { Purpose::Login };
        let provider = self.bounded(Provider::discover(&self.context.proxy, settings)).await?;
        Ok(Response::new(v1::BeginOidcResponse {
            url: provider.login_url(&Attempt::begin(page, purpose, pool_ms())),
        }))
    }

    async fn finish(&self, request: Request<v1::FinishOidcRequest>) -> Answer<v1::Session> {
        let from = origin_of_request(&request);
        self.count_call(from)?;
        let answer = self.log_in(request.get_ref(), request.metadata().as_ref()).await;
        answer.inspect_err(|status| tracing::info!(%from, cause = status.message(), "a login failed"))
    }
}
