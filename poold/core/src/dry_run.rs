//! The dry run that the current task serves, if any.
//!
//! A handler runs [`within`] a draft of the pool state. There, `Consensus::propose` applies entries to the draft instead
//! of the log, and every read returns the draft. A spawned task is outside of it, so a handler that supports dry runs
//! must skip all work other than proposals while one [`is_running`].

use pool_state::{Entry, Outcome, PoolState, Rejection};
use std::{cell::RefCell, sync::Arc};

/// The result of a dry run so far.
pub struct Draft {
    pub state: Arc<PoolState>,
    /// Sentences that handlers have added, each after its object.
    pub notes: Vec<(String, String)>,
}

tokio::task_local! {
    static DRAFT: RefCell<Draft>;
}

/// Runs a future against a copy of `state`, and returns that copy with the future's output.
pub async fn within<T>(state: Arc<PoolState>, future: impl Future<Output = T>) -> (T, Draft) {
    let work = async {
        let output = future.await;
        (
            output,
            DRAFT.with(|draft| draft.replace_with(|it| Draft { state: it.state.clone(), notes: Vec::new() })),
        )
    };
    DRAFT.scope(RefCell::new(Draft { state, notes: Vec::new() }), work).await
}

#[must_use]
pub fn is_running() -> bool {
    DRAFT.try_with(|_| ()).is_ok()
}

/// Adds consequences that the state does not show. Does nothing outside a dry run.
pub fn note(object: &str, sentences: &[String]) {
    let notes = sentences.iter().map(|sentence| (object.to_owned(), sentence.clone()));
    let _ = DRAFT.try_with(|draft| draft.borrow_mut().notes.extend(notes));
}

/// Lets the VMs stop that the dry run has asked to since `before`.
pub fn finish_stops(before: &PoolState) {
    DRAFT.with(|draft| {
        let state = &mut draft.borrow_mut().state;
        *state = Arc::new(state.with_stops_done(before, crate::clock::pool_ms()));
    });
}

/// Returns the draft, or `None` outside a dry run.
pub(crate) fn state() -> Option<Arc<PoolState>> {
    DRAFT.try_with(|draft| draft.borrow().state.clone()).ok()
}

/// Applies an entry to the draft. Returns `None` outside a dry run.
pub(crate) fn apply(entry: &Entry) -> Option<Result<Outcome, Rejection>> {
    let apply = |draft: &RefCell<Draft>| {
        let state = &mut draft.borrow_mut().state;
        let index = state.revision + 1;
        Arc::make_mut(state).apply(index, entry)
    };
    DRAFT.try_with(apply).ok()
}
