//! Collects the changing calls of a command instead of sending them.

use crate::failure::Failure;
use futures::future::{BoxFuture, Either};
use http_body_util::BodyExt as _;
use prost::Message as _;
use proto::v1::{DryRunCall, ErrorDetail};
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Service, http},
    transport::{Channel, Error, channel::ResponseFuture},
};

/// Reason of the failure with which a collected call ends its command, or the command's work on one object.
pub const COLLECTED: &str = "DRY_RUN";

/// Length of the compression flag and the size that precede a gRPC message.
const FRAME_HEADER_BYTES: usize = 5;

/// The collected calls; `None` unless this is a dry run.
static CALLS: Mutex<Option<Vec<DryRunCall>>> = Mutex::new(None);

fn calls() -> MutexGuard<'static, Option<Vec<DryRunCall>>> {
    CALLS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a command, and returns its changing calls instead of sending them.
pub async fn collect_calls<T>(command: impl Future<Output = T>) -> (T, Vec<DryRunCall>) {
    *calls() = Some(Vec::new());
    let ended = command.await;
    (ended, calls().take().unwrap_or_default())
}

#[must_use]
pub fn is_running() -> bool {
    calls().is_some()
}

/// A connection that, in a dry run, passes only the calls that read.
#[derive(Clone)]
pub struct Gate(pub Channel);

impl Service<http::Request<Body>> for Gate {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = Either<ResponseFuture, BoxFuture<'static, Result<Self::Response, Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let name = request.uri().path().rsplit('/').next().unwrap_or_default();
        if !is_running() || ["List", "Show", "Plan"].iter().any(|verb| name.starts_with(verb)) {
            return Either::Left(self.0.call(request));
        }
        Either::Right(Box::pin(async { Ok(collect(request).await.into_http()) }))
    }
}

async fn collect(request: http::Request<Body>) -> Status {
    let method = request.uri().path().trim_start_matches("/pool.v1.").to_owned();
    if !proto::has_dry_run(&method) {
        return Status::invalid_argument(format!(
            "these options need the call {method}, which has no dry run"
        ));
    }
    let request = match request.into_body().collect().await {
        Ok(frame) => frame.to_bytes().get(FRAME_HEADER_BYTES..).unwrap_or_default().to_vec(),
        Err(status) => return status,
    };
    calls().get_or_insert_default().push(DryRunCall { method, request });
    let detail = ErrorDetail { reason: COLLECTED.to_owned(), ..ErrorDetail::default() };
    Status::with_details(Code::FailedPrecondition, "it is a dry run", detail.encode_to_vec().into())
}

/// Treats a collected call as done, so that a command with several steps goes on to the next.
pub fn proceed<T>(result: Result<T, Failure>) -> Result<(), Failure> {
    match result {
        Err(failure) if failure.reason != COLLECTED => Err(failure),
        _ => Ok(()),
    }
}
