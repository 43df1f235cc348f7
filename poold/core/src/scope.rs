//! The [scope](pool_state::scope) of the API call that the current task serves.
//!
//! The access layer runs each handler [`within`] its caller's scope. There, every read of the pool state through
//! `Consensus` returns the scope's view, so a handler can't forget to filter. There are two exceptions: a new task
//! needs [`spawn`], and a state from `Consensus::watch` needs [`visible`].

use crate::status::{detail, detailed};
use pool_state::{PoolState, scope::Redaction};
use proto::labels::Labels;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError, Weak},
};
use tokio::task::{JoinHandle, futures::TaskLocalFuture};
use tonic::Status;

/// Number of scopes whose last view is cached. Building a view copies every hidden object.
const VIEWS_MAX: usize = 4;

tokio::task_local! {
    static SCOPE: Labels;
}

struct CachedView {
    scope: Labels,
    source: Weak<PoolState>,
    view: Arc<PoolState>,
}

static VIEWS: Mutex<VecDeque<CachedView>> = Mutex::new(VecDeque::new());

/// Runs a future for a caller with this scope.
pub fn within<F: Future>(scope: Labels, future: F) -> TaskLocalFuture<Labels, F> {
    SCOPE.scope(scope, future)
}

/// Returns the caller's scope; empty if the caller is not limited.
#[must_use]
pub fn current() -> Labels {
    SCOPE.try_with(Labels::clone).unwrap_or_default()
}

/// Spawns a task that keeps the caller's scope.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(within(current(), Box::pin(future)))
}

/// Returns the state as the caller sees it. In a [dry run](crate::dry_run), that is its draft.
#[must_use]
pub fn visible(state: Arc<PoolState>) -> Arc<PoolState> {
    view(&current(), crate::dry_run::state().unwrap_or(state))
}

/// Returns the state as `scope` sees it.
#[must_use]
pub fn view(scope: &Labels, state: Arc<PoolState>) -> Arc<PoolState> {
    if scope.is_empty() {
        return state;
    }
    let (source, cache) = (Arc::downgrade(&state), || VIEWS.lock().unwrap_or_else(PoisonError::into_inner));
    if let Some(cached) = cache().iter().find(|it| it.scope == *scope && it.source.ptr_eq(&source)) {
        return cached.view.clone();
    }
    let view = Arc::new(state.visible_to(scope));
    let mut views = cache();
    views.retain(|it| it.scope != *scope);
    views.truncate(VIEWS_MAX - 1);
    views.push_front(CachedView { scope: scope.clone(), source, view: view.clone() });
    view
}

/// Removes hidden names from a rejection that the leader has derived from the whole `state`.
pub(crate) fn redact(state: &PoolState, status: Status) -> Status {
    let (scope, detail) = (current(), detail(&status));
    // Names are unique in the pool, and a name that is taken comes from the caller.
    if scope.is_empty() || matches!(detail.reason.as_str(), "" | "NAME_TAKEN") {
        return status;
    }
    let names = Redaction::new(state, &scope);
    let [object, remedy, message] =
        [&detail.object, &detail.remedy, status.message()].map(|text| names.apply(text));
    detailed(status.code(), &detail.reason, &object, &remedy, &message)
}
