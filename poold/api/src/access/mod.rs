//! Authentication and role-based access control: one access table, enforced by a layer in front of all services.
//!
//! A call that is missing from the table is refused, so a new method can't be left unprotected. Hosts may use the whole
//! API, since they already hold the pool state and the CA key.

use crate::certificates::CredentialTracker;
use catch_up::CatchUp;
use futures::future::{BoxFuture, Either};
use pool_state::PoolState;
use pool_state::state::{Host, Role};
use poold_core::auth::{Bearer, Principal, bearer_in, certificate_in, principal_in};
use poold_core::clock::pool_ms;
use poold_core::consensus::Consensus;
use poold_core::identity::CertificateName;
use poold_core::sessions::{bearer_of, has_cookie, session_in};
use poold_core::status::detailed;
use proto::TokenId;
use scoped::AdmittedScope;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};
use table::{OPERATE, PUBLIC, UNIFORM};
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Code, Status};
use tower::{Layer, Service};

mod catch_up;
pub(crate) mod field_limit;
mod granting;
mod revocation;
mod scoped;
mod table;
#[cfg(test)]
mod tests;

pub use granting::{browser_of, check_grant, is_barred};
pub use scoped::check_scope;

/// Returns the names of all gRPC services in the access table.
pub fn services() -> impl Iterator<Item = &'static str> {
    UNIFORM.iter().map(|(name, _)| *name).chain(PUBLIC.iter().map(|(name, _)| *name))
}

/// First path segment of the plain HTTP upload endpoint, `/upload/ID`.
pub const UPLOADS: &str = "upload";

/// Returns whether a request path belongs to the HTTP upload endpoint rather than to a gRPC method.
#[must_use]
pub fn is_upload(path: &str) -> bool {
    path.strip_prefix('/').and_then(|path| path.split_once('/')).is_some_and(|(first, _)| first == UPLOADS)
}

/// The authorization that an API call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// No credentials required: joining hosts and health checks have no certificate.
    Open,
    /// The caller must be a host of the pool.
    Host,
    /// The caller must be a host, or a user with at least this role.
    User(Role),
}

/// Returns the access required for a path (`/package.Service/Method`), or `None` if the method is unknown.
#[must_use]
pub fn access_of(path: &str) -> Option<Access> {
    if is_upload(path) {
        return Some(OPERATE);
    }
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    if let Some((_, access)) = UNIFORM.iter().find(|(name, _)| *name == service) {
        return Some(*access);
    }
    let (_, methods) = PUBLIC.iter().find(|(name, _)| *name == service)?;
    methods.iter().find(|(name, _)| *name == method).map(|(_, access)| *access)
}

/// Lists the public methods that a caller may invoke, such as `pool.v1.VmService/Start`.
#[must_use]
pub fn calls_of(caller: Caller) -> Vec<String> {
    let all =
        PUBLIC.iter().flat_map(|(service, methods)| methods.iter().map(move |method| (service, method)));
    let may = all.filter(|(_, (_, access))| permits(*access, caller));
    may.map(|(service, (method, _))| format!("{service}/{method}")).collect()
}

/// The caller of a request, as classified for the access table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// The caller presented no certificate.
    Anonymous,
    /// The caller's certificate or token is revoked or was never valid.
    Invalid,
    /// The caller is a host of the pool.
    Host,
    /// The caller is a user with this role.
    User(Role),
}

/// Request extension that marks a request whose credentials the access layer has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Authenticated {
    /// The caller is a host of the pool.
    Host,
    /// The caller is a user or a user's token, identified by the principal's name.
    User(String),
}

/// Returns whether `caller` may make a call that requires `access`.
#[must_use]
pub fn permits(access: Access, caller: Caller) -> bool {
    match (access, caller) {
        (Access::Open, _) | (Access::Host | Access::User(_), Caller::Host) => true,
        (Access::User(needed), Caller::User(role)) => role >= needed,
        _ => false,
    }
}

/// Calls in which the serving host itself reads or writes bulk data. A witness stores no data and refuses them, so the
/// client tries another host.
const DATA_CALLS: &[&str] = &[
    "/pool.v1.CheckService/Run",
    "/pool.v1.ContainerImageService/Import",
    "/pool.v1.ContainerImageService/Pull",
    "/pool.v1.ImageService/Fetch",
    "/pool.v1.ImageService/Import",
    // Creating a template is listed because the serving host reads the VM's disk to inspect it.
    "/pool.v1.TemplateService/Create",
    "/pool.v1.TemplateService/Fetch",
    "/pool.v1.TemplateService/Import",
    "/pool.v1.TemplateService/Update",
    "/pool.v1.UploadService/Import",
    "/pool.v1.UploadService/ImportAppliance",
    "/pool.v1.VmService/Import",
    "/pool.v1.VmService/UpdateImport",
    "/pool.v1.VolumeService/Export",
    "/pool.v1.VolumeService/Import",
    "/pool.v1.VolumeService/ServeNbd",
];

/// Returns whether this is a cross-origin browser request (CSRF). Browsers always send `Sec-Fetch-Site`; other clients
/// never do.
fn is_cross_origin(headers: &http::HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin")
}

/// Authenticates and authorizes a request, and stores the caller in its extensions. For a user, returns the data needed
/// to re-authorize the call while its request or response streams.
fn check<A>(
    consensus: &Consensus,
    shown: &CredentialTracker,
    request: &mut http::Request<A>,
) -> Result<Option<AuthorizedCall>, Status> {
    let uri = request.uri().clone();
    let path = uri.path();
    let Some(access) = access_of(path) else {
        return Err(Status::unimplemented(format!("unknown method {path}")));
    };
    // Reject cross-origin requests even for calls that need no authentication. Otherwise a form on another site could
    // log the browser into an attacker's account (login CSRF).
    if is_cross_origin(request.headers()) {
        let (message, remedy) =
            ("the request comes from another web site", "open the web console of this host itself");
        return Err(detailed(Code::PermissionDenied, "ANOTHER_PAGE", "the request", remedy, message));
    }
    if access == Access::Open {
        return Ok(None);
    }
    let state = consensus.local();
    let has_data = DATA_CALLS.contains(&path) || is_upload(path);
    if has_data && state.hosts.get(&consensus.host_id()).is_some_and(Host::is_witness) {
        return Err(Status::unavailable("this host is a witness and stores no data: ask another host"));
    }
    let (object, caller) = match principal_in(request.extensions()) {
        Ok((name, key_hash)) => {
            let caller = caller_of(&state, &name, &key_hash);
            if let (CertificateName::User(user), Caller::User(_)) = (&name, caller)
                && let Some(certificate) = certificate_in(request.extensions())
            {
                shown.note(consensus, &state, user, &certificate);
            }
            (name.to_string(), caller)
        }
        Err(unknown) => {
            let now_ms = pool_ms();
            let is_program = request.headers().contains_key(http::header::AUTHORIZATION);
            if !is_program && !has_cookie(request.headers()) {
                return Err(unknown);
            }
            let session = session_in(request.headers(), &state, now_ms).filter(|_| !is_program);
            if let Some(session) = session {
                shown.use_session(consensus, session, now_ms);
            } else if !is_program {
                return Err(session_ended());
            }
            let bearer = match session {
                Some(session) => bearer_of(&state, session),
                None => bearer_in(request.headers(), &state, now_ms),
            };
            match bearer {
                Some(bearer) => {
                    if granting::CALLS.contains(&path) && permits(access, Caller::User(bearer.role)) {
                        check_grant(&state, &bearer.principal, request.headers())?;
                    }
                    let found = (bearer.principal.to_string(), Caller::User(bearer.role));
                    request.extensions_mut().insert::<Bearer>(bearer);
                    found
                }
                None => ("the access token".to_owned(), Caller::Invalid),
            }
        }
    };
    if !permits(access, caller) {
        return Err(refusal(access, caller, &object));
    }
    if !is_upload(path) {
        check_scope(&state, &object, path)?;
    }
    let holder =
        if caller == Caller::Host { Authenticated::Host } else { Authenticated::User(object.clone()) };
    request.extensions_mut().insert(holder);
    match caller {
        // Don't periodically re-authorize streams opened by hosts: a removed host is refused anyway, and Raft traffic
        // is heavy.
        Caller::Host => Ok(None),
        _ => Ok(StreamCredential::of(request.extensions()).map(|admitted| AuthorizedCall {
            credential: admitted,
            scope: AdmittedScope::new(&state, &object, path),
            access,
            object,
        })),
    }
}

/// Returns the error that tells the web console that its user must log in again.
#[must_use]
pub fn session_ended() -> Status {
    let message = "the session has ended, or the request comes from another page";
    detailed(Code::Unauthenticated, "SESSION_ENDED", "the session", "log in again", message)
}

fn refusal(access: Access, caller: Caller, object: &str) -> Status {
    match (access, caller) {
        (_, Caller::Invalid | Caller::Anonymous) => detailed(
            Code::Unauthenticated,
            "CERTIFICATE_VOID",
            object,
            "ask an admin of the pool for a new one (`poolctl user create`, `user rotate` or `user token create`)",
            "the certificate or token is not valid for this pool",
        ),
        (Access::User(needed), _) => detailed(
            Code::PermissionDenied,
            "ROLE_TOO_LOW",
            object,
            "ask an admin of the pool to do it or to change your role (`poolctl user role`)",
            &format!("this requires the role {}", needed.as_str()),
        ),
        _ => detailed(
            Code::PermissionDenied,
            "HOSTS_ONLY",
            object,
            "use the public services",
            "users may not use the hosts' internal services",
        ),
    }
}

fn caller_of(state: &PoolState, name: &CertificateName, key_hash: &[u8; 32]) -> Caller {
    match name {
        // Accept an unknown host with a CA-signed certificate: it may be the leader of a pool that this host is just
        // joining.
        CertificateName::Host(host) => match state.hosts.get(host) {
            Some(known) if *blake3::hash(&known.public_key).as_bytes() != *key_hash => Caller::Invalid,
            _ => Caller::Host,
        },
        CertificateName::User(user) => state.role_of(user, key_hash).map_or(Caller::Invalid, Caller::User),
    }
}

/// The credential that opened a long-lived stream, kept so that it can be revalidated.
#[derive(Debug, Clone)]
pub enum StreamCredential {
    /// A client certificate, identified by its name and the hash of its key.
    Certificate { name: CertificateName, key_hash: [u8; 32] },
    /// An access token or web session.
    Token(TokenId),
}

impl StreamCredential {
    /// Returns the credential of an authorized request, or `None` if it has none.
    #[must_use]
    pub fn of(extensions: &http::Extensions) -> Option<Self> {
        match extensions.get::<Bearer>().map(|bearer| &bearer.principal) {
            Some(Principal::Token { token, .. }) => Some(Self::Token(*token)),
            _ => principal_in(extensions).ok().map(|(name, key_hash)| Self::Certificate { name, key_hash }),
        }
    }

    /// Returns whether the credential is still valid.
    #[must_use]
    pub fn is_valid(&self, state: &PoolState, now_ms: u64) -> bool {
        self.caller(state, now_ms) != Caller::Invalid
    }

    fn caller(&self, state: &PoolState, now_ms: u64) -> Caller {
        match self {
            Self::Certificate { name, key_hash } => caller_of(state, name, key_hash),
            Self::Token(id) => {
                let token = state.access_tokens.get(id).filter(|token| now_ms < token.expires_ms);
                let bearer = token.and_then(|token| bearer_of(state, token));
                bearer.map_or(Caller::Invalid, |bearer| Caller::User(bearer.role))
            }
        }
    }
}

/// A user's call that is re-authorized periodically while its request or response streams.
#[derive(Debug, Clone)]
struct AuthorizedCall {
    credential: StreamCredential,
    scope: AdmittedScope,
    /// The access rights that the caller needs for this call.
    access: Access,
    /// The caller's name, for use in error messages.
    object: String,
}

impl AuthorizedCall {
    /// Fails if the user is no longer authorized for the call.
    fn check(&mut self, state: &Arc<PoolState>, now_ms: u64) -> Result<(), Status> {
        let caller = self.credential.caller(state, now_ms);
        if permits(self.access, caller) {
            self.scope.recheck(state, &self.object)
        } else {
            Err(refusal(self.access, caller, &self.object))
        }
    }
}

/// Tower layer that enforces the access table in front of all services.
#[derive(Clone)]
pub struct AccessLayer {
    consensus: Consensus,
    shown: CredentialTracker,
    catch_up: CatchUp,
}

impl AccessLayer {
    /// Creates a layer that looks up users in this host's local copy of the pool state.
    #[must_use]
    pub fn new(consensus: Consensus) -> Self {
        Self { consensus, shown: CredentialTracker::default(), catch_up: CatchUp::default() }
    }
}

impl<S> Layer<S> for AccessLayer {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        Guarded {
            inner,
            consensus: self.consensus.clone(),
            shown: self.shown.clone(),
            catch_up: self.catch_up.clone(),
        }
    }
}

/// A service wrapped by [`AccessLayer`].
#[derive(Clone)]
pub struct Guarded<S> {
    inner: S,
    consensus: Consensus,
    shown: CredentialTracker,
    catch_up: CatchUp,
}

impl<S> Service<http::Request<Body>> for Guarded<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        match check(&self.consensus, &self.shown, &mut request) {
            Err(status) if status.code() == Code::Unauthenticated && has_credential(&request) => {
                // The future takes the service that is ready, and leaves its clone.
                let mut this = std::mem::replace(self, self.clone());
                Either::Right(Box::pin(async move {
                    this.catch_up.wait(&this.consensus).await;
                    let checked = check(&this.consensus, &this.shown, &mut request);
                    this.answer(checked, request).await
                }))
            }
            checked => self.answer(checked, request),
        }
    }
}

fn has_credential<A>(request: &http::Request<A>) -> bool {
    let headers = request.headers();
    principal_in(request.extensions()).is_ok()
        || headers.contains_key(http::header::AUTHORIZATION)
        || has_cookie(headers)
}

impl<S> Guarded<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    /// Refuses a request or passes it on, according to the result of [`check`].
    fn answer(
        &mut self,
        checked: Result<Option<AuthorizedCall>, Status>,
        request: http::Request<Body>,
    ) -> <Self as Service<http::Request<Body>>>::Future {
        let reader = match checked {
            Ok(reader) => reader,
            Err(status) => return Either::Right(Box::pin(ready(Ok(status.into_http())))),
        };
        // Hosts report whole inventories to each other.
        let is_internal = access_of(request.uri().path()) == Some(Access::Host);
        let request = if is_internal { request } else { field_limit::apply(request) };
        let Some(mut reader) = reader else { return Either::Left(self.inner.call(request)) };
        let consensus = self.consensus.clone();
        let scope = reader.scope.labels.clone();
        let look = move || reader.check(&consensus.unfiltered(), pool_ms());
        // Check for revoked access on the request body too: an import sends no response until its upload has ended.
        let answer = self.inner.call(request.map(|body| revocation::request(body, look.clone())));
        let answer = poold_core::scope::within(scope, answer);
        Either::Right(Box::pin(async move { Ok(answer.await?.map(|body| revocation::answer(body, look))) }))
    }
}
