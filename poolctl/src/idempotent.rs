//! Idempotent commands: requesting a state that an object already has counts as success, so that a script can run
//! twice.
//!
//! The pool rejects such requests, and API clients depend on that. This module checks whether the object really is in
//! the requested state.

use crate::{client::call, failure::Failure, session::Session};
use proto::v1::{Vm, VmRef, vm_service_client::VmServiceClient};

/// Outcome of an idempotent request.
pub enum RequestOutcome<T, O> {
    /// The pool applied the request and returned this response.
    Applied(T),
    /// Nothing was changed, because the returned object was already in the requested state.
    Unchanged(O),
}

/// Makes a VM request idempotent: a rejection with code `reason` counts as success if `is_so` finds the VM already in
/// the requested state.
///
/// # Errors
/// Returns the original failure in all other cases.
pub async fn vm<T>(
    session: &Session,
    name: &str,
    answer: Result<T, Failure>,
    reason: &str,
    is_so: impl Fn(&Vm) -> bool,
) -> Result<RequestOutcome<T, Vm>, Failure> {
    let refusal = match answer {
        Ok(answer) => return Ok(RequestOutcome::Applied(answer)),
        Err(refusal) if refusal.reason == reason => refusal,
        Err(failure) => return Err(failure),
    };
    let request = VmRef { r#ref: name.to_owned() };
    let vm = call!(session.client, VmServiceClient, show, request).await?;
    if is_so(&vm) { Ok(RequestOutcome::Unchanged(vm)) } else { Err(refusal) }
}
