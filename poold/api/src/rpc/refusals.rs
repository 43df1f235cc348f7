//! Idempotent refusals: a refused change is recorded in the Raft log before the client is told. A duplicate of the
//! request, whether delayed or retried on another host, is then refused too instead of being executed.
//!
//! ```text
//!  change ─▶ service ─▶ done, or outcome unknown ───────────────────────────────────▶ client
//!                  └──▶ refused ─┬─ by its log entry: the state records it ─────────▶ client
//!                                └─ earlier (unknown name): a refusal entry ────────▶ client
//!                                                            └─ another host executed it meanwhile: serve it again
//! ```
//! While this host knows that it has no quorum, it refuses changes before they reach a service, so nothing is left half
//! done.
//!
//! The layer wraps all services, so that no handler can omit it. It applies to unary calls that change something, carry
//! a request ID and come from a caller who may make changes; other calls need no record or must not leave one. Refusals
//! are not recorded below the feature level that introduced them.

use crate::access::{Access, access_of};
use crate::descriptors::method_at;
use futures::future::{BoxFuture, Either};
use pool_state::state::Role;
use pool_state::state::request::{binding, client_id};
use pool_state::{Command, PoolState, Rejection, command::Govern};
use poold_core::auth::{Principal, principal_among};
use poold_core::calls::{BufferedRequest, descriptors, methods, take_ready};
use poold_core::consensus::{Consensus, ProposeError, ProposeMeta};
use poold_core::status;
use prost::Message as _;
use prost_reflect::DynamicMessage;
use proto::limits::GRPC_MESSAGE_BYTES_MAX;
use proto::v1::RequestMeta;
use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};
use tower::{Layer, Service};

/// Size of the gRPC message prefix: a compression flag and a length.
const FRAME_BYTES: usize = 5;

/// The message for a request whose ID has been used up. Resending it can't succeed, despite its gRPC code.
pub const DONE_BEFORE: &str =
    "a request with this ID has already completed; it was another change, or its object no longer exists";

/// The common prefix of all change requests, used to decode only their `meta` field.
#[derive(Clone, PartialEq, prost::Message)]
struct RequestPrefix {
    #[prost(message, optional, tag = "1")]
    meta: Option<RequestMeta>,
}

/// Paths of the unary gRPC methods that change the pool.
static CHANGES: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let set = descriptors();
    let meta = |field: &prost_types::FieldDescriptorProto| {
        field.number() == 1 && field.type_name() == ".pool.v1.RequestMeta"
    };
    let messages =
        set.file.iter().flat_map(|file| file.message_type.iter().map(move |it| (file.package(), it)));
    let changes: BTreeSet<String> = messages
        .filter(|(_, message)| message.field.iter().any(meta))
        .map(|(package, message)| format!(".{package}.{}", message.name()))
        .collect();
    let concerned = methods(&set).filter(|method| method.is_unary && changes.contains(&method.input));
    concerned.map(|method| method.path).collect()
});

/// Returns the caller if the request is a mutating call whose rejection must be recorded in the pool state, else
/// `None`.
fn requester(request: &Request<Body>) -> Option<Principal> {
    let path = request.uri().path();
    match access_of(path)? {
        Access::User(role) if role >= Role::Operator && CHANGES.contains(path) => {
            principal_among(request.extensions()).ok()
        }
        _ => None,
    }
}

/// Extracts the client's request ID from a framed gRPC message.
fn request_id(content: &[u8]) -> Option<String> {
    let (frame, message) = content.split_at_checked(FRAME_BYTES)?;
    // This server does not accept compressed messages.
    if frame[0] != 0 {
        return None;
    }
    let begin = RequestPrefix::decode(message).ok()?;
    begin.meta.map(|meta| meta.request_id).filter(|id| !id.is_empty())
}

/// Binds a request's ID to its user and its content, so that no handler can take another request's answer for its own.
fn bind_request_id(
    request: &mut BufferedRequest,
    path: &str,
    state: &PoolState,
    asker: &Principal,
) -> Result<(), Status> {
    let Some(id) = request_id(request.content()) else { return Ok(()) };
    // The first attempt may have come before the feature level rose.
    if state.requests.is_unbound(&id) {
        return Ok(());
    }
    let message = &request.content()[FRAME_BYTES..];
    // The entries of a map have no fixed order in Protobuf, so a retry may differ in its bytes.
    let canonical = || {
        let method = method_at(path)?;
        let mut json = serde_json::to_value(DynamicMessage::decode(method.input(), message).ok()?).ok()?;
        json.sort_all_objects();
        Some(format!("{path} {json}"))
    };
    let (Some(content), Principal::User(user) | Principal::Token { user, .. }) = (canonical(), asker) else {
        return Ok(());
    };
    let request_id = id + &binding(user, content.as_bytes());
    check_not_reused(state, &request_id)?;
    // Of two values for one field, the later counts.
    let meta = RequestPrefix { meta: Some(RequestMeta { request_id }) }.encode_to_vec();
    let length = (message.len() + meta.len()) as u32;
    request.set_content([&[0], &length.to_be_bytes()[..], message, &meta].concat());
    Ok(())
}

fn check_not_reused(state: &PoolState, id: &str) -> Result<(), Status> {
    let rejection = || status::rejected(&Rejection::RequestIdReused { request_id: client_id(id).to_owned() });
    if state.requests.is_reused(id) { Err(rejection()) } else { Ok(()) }
}

/// Returns whether a status code is a definitive refusal. After other errors the outcome is unknown, and the client's
/// retry must still be able to succeed.
fn is_refusal(code: Code) -> bool {
    match code {
        Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::OutOfRange
        | Code::PermissionDenied => true,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::ResourceExhausted
        | Code::Aborted
        | Code::Unimplemented
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss
        | Code::Unauthenticated => false,
    }
}

fn refused<B>(response: &Response<B>) -> bool {
    Status::from_header_map(response.headers()).is_some_and(|status| is_refusal(status.code()))
}

/// Tower layer that writes each refused mutating request to the Raft log, so that its duplicates are refused too.
#[derive(Clone)]
pub struct RefusalLayer {
    consensus: Consensus,
}

impl RefusalLayer {
    /// Creates the middleware that records refused requests in the Raft log through `consensus`.
    #[must_use]
    pub fn new(consensus: Consensus) -> Self {
        Self { consensus }
    }
}

impl<S> Layer<S> for RefusalLayer {
    type Service = RefusalRecorder<S>;

    fn layer(&self, inner: S) -> RefusalRecorder<S> {
        RefusalRecorder { inner, consensus: self.consensus.clone() }
    }
}

/// A service wrapped by [`RefusalLayer`].
#[derive(Clone)]
pub struct RefusalRecorder<S> {
    inner: S,
    consensus: Consensus,
}

impl<S, B> Service<Request<Body>> for RefusalRecorder<S>
where
    S: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send,
    B: Default + Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Some(asker) = requester(&request) else { return Either::Left(self.inner.call(request)) };
        let (ready, consensus) = (take_ready(&mut self.inner), self.consensus.clone());
        Either::Right(Box::pin(async move {
            if let Err(missing) = consensus.check_quorum().await {
                return Ok(Status::from(missing).into_http());
            }
            serve(ready, request, consensus, asker).await
        }))
    }
}

/// Serves an API call and, if it is refused, records the refusal under its request ID. If a duplicate of the request
/// has succeeded in the meantime, serves the call again to return the duplicate's outcome.
pub async fn serve<S, B>(
    mut service: S,
    request: Request<Body>,
    consensus: Consensus,
    asker: Principal,
) -> Result<S::Response, S::Error>
where
    S: Service<Request<Body>, Response = Response<B>> + Clone,
    B: Default,
{
    let path = request.uri().path().to_owned();
    let mut whole = match BufferedRequest::read(request).await {
        Ok(whole) => whole,
        Err((_, cause)) if cause.code() == Code::OutOfRange => return Ok(cause.into_http()),
        Err(_) => {
            let text =
                format!("the request was interrupted, or has more than {GRPC_MESSAGE_BYTES_MAX} bytes");
            return Ok(Status::invalid_argument(text).into_http());
        }
    };
    if let Err(status) = bind_request_id(&mut whole, &path, &consensus.unfiltered(), &asker) {
        return Ok(status.into_http());
    }
    let response = service.call(whole.request()).await?;
    let id = request_id(whole.content()).filter(|_| refused(&response));
    let Some(id) = id else { return Ok(response) };
    match record_refusal(&consensus, &id, asker).await {
        Ok(RecordedOutcome::Refused) => Ok(response),
        Ok(RecordedOutcome::Done) => {
            if let Err(status) = check_not_reused(&consensus.unfiltered(), &id) {
                return Ok(status.into_http());
            }
            std::future::poll_fn(|context| service.poll_ready(context)).await?;
            let again = service.call(whole.request()).await?;
            Ok(if refused(&again) { done_before(&id).into_http() } else { again })
        }
        Err(status) => Ok(status.into_http()),
    }
}

/// The outcome that the Raft log holds for a client request, after an API service has refused that request.
enum RecordedOutcome {
    /// The request's refusal is recorded in the Raft log, so no duplicate of the request can be executed.
    Refused,
    /// A duplicate of the request has already succeeded, so the refusal was not recorded.
    Done,
}

async fn record_refusal(
    consensus: &Consensus,
    id: &str,
    asker: Principal,
) -> Result<RecordedOutcome, Status> {
    let state = consensus.read_linearizable().await?;
    if state.requests.is_refused(id) {
        return Ok(RecordedOutcome::Refused);
    }
    let meta = ProposeMeta { request_id: Some(id.to_owned()), principal: asker.to_string() };
    match consensus.propose(Command::Govern(Govern::RefuseRequest), meta).await {
        Ok(_) => Ok(RecordedOutcome::Refused),
        Err(ProposeError::Rejected(Rejection::RequestIdReused { .. })) => Ok(RecordedOutcome::Done),
        Err(error) => Err(error.into()),
    }
}

/// Returns the error for a retried request that was already executed, but whose response can't be rebuilt. Either the
/// object names in the request no longer resolve, or its ID was used for another change.
fn done_before(id: &str) -> Status {
    status::detailed(
        Code::DeadlineExceeded,
        "OUTCOME_UNKNOWN",
        &format!("request {}", client_id(id)),
        "check the object; use a new request ID for a new change",
        DONE_BEFORE,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use poold_core::calls::descriptors;
    use proto::v1::HostChangeRequest;

    #[test]
    fn every_change_with_one_request_is_concerned_and_what_only_looks_is_not() {
        for path in
            ["/pool.v1.VmService/Start", "/pool.v1.VolumeService/Delete", "/pool.v1.HostService/Cordon"]
        {
            assert!(CHANGES.contains(path), "{path}");
        }
        for path in ["/pool.v1.VmService/List", "/pool.v1.VolumeService/Import", "/pool.v1.HostService/Join"]
        {
            assert!(!CHANGES.contains(path), "{path}");
        }
        // `RequestMeta` must be field 1 in every request message.
        let set = descriptors();
        for message in set.file.iter().flat_map(|file| &file.message_type) {
            let metas = message.field.iter().filter(|field| field.type_name() == ".pool.v1.RequestMeta");
            assert!(
                metas.map(prost_types::FieldDescriptorProto::number).all(|it| it == 1),
                "{}",
                message.name()
            );
        }
    }

    #[test]
    fn the_id_is_found_in_any_request_and_garbage_has_none() {
        let request = HostChangeRequest {
            meta: Some(RequestMeta { request_id: "r1".to_owned() }),
            host: "h2".to_owned(),
            partial: false,
        };
        let framed = |flag: u8| [&[flag, 0, 0, 0, 0], request.encode_to_vec().as_slice()].concat();
        assert_eq!(request_id(&framed(0)).as_deref(), Some("r1"));
        for garbage in [&[][..], &[0; 4], &framed(1), &[0, 0, 0, 0, 0, 255, 255, 255]] {
            assert_eq!(request_id(garbage), None, "{garbage:?}");
        }
    }
}
