//! Idempotent rejections: a rejected request stays rejected, whichever host a retry reaches.
//!
//! A client that gets no answer may retry on another host, be rejected there and move on, after which the first host
//! may still process the original call. Each request ID therefore has exactly one outcome. Even a transient rejection,
//! such as a lack of capacity, is final for its ID; a later attempt is a new request. Only the ID is stored, because
//! the reason's wording may differ between versions and would make their states diverge.

use super::Applied;
use crate::replay::OldRule;
use crate::{
    GovernRejection,
    command::{Command, Govern, HostCommand, PoolCommand},
    entry::Entry,
    outcome::Outcome,
    rejection::{Rejection, VmRejection},
    state::PoolState,
    state::request::client_id,
};

/// Returns whether the rejection of a log entry is recorded under its request ID. Only requests by users qualify.
///
/// Rejected host reports are not recorded, because they carry their epoch and are resent for as long as they hold.
/// Rejected joins are not recorded either: a caller with a join token is not authenticated yet and must not evict other
/// callers' records, and the token already records its own use. A conflict with a concurrent settings change is not
/// recorded, because the receiving host retries the request under the same ID.
pub(super) fn is_rejection_recorded(state: &PoolState, entry: &Entry, refusal: &Rejection) -> bool {
    let joins = matches!(
        entry.command,
        Command::Host(HostCommand::JoinHost(_))
            | Command::Pool(PoolCommand::InitPool(_))
            | Command::Govern(Govern::ReplaceHostKey { .. })
    );
    let comes_again = matches!(refusal, Rejection::Vm(VmRejection::SettingsChanged { .. }));
    !state.replays(OldRule::ForgottenRefusals)
        && super::audit::is_user_request(entry)
        && !joins
        && !comes_again
}

impl PoolState {
    /// Rejects a retry of a request that was rejected before. The error is the reason that applies now (usually the
    /// original one), or `RefusedBefore` if the request would now succeed.
    pub(super) fn refuse_again(&self, index: u64, entry: &Entry) -> Applied {
        if entry.command == Command::Govern(Govern::RefuseRequest) {
            return Ok(Outcome::Done);
        }
        self.clone().change(index, entry)?;
        let request_id = entry.request_id.as_deref().map_or("", client_id).to_owned();
        Err(GovernRejection::RefusedBefore { request_id }.into())
    }
}
