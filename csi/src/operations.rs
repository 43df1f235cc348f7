//! Runs at most one operation at a time on each volume or snapshot.

use crate::wire::Reply;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tonic::{Response, Result, Status};

/// The IDs of the objects with a running operation.
#[derive(Clone, Default)]
pub struct Operations(Arc<Mutex<BTreeSet<String>>>);

struct Claim {
    operations: Operations,
    id: String,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.operations.running().remove(&self.id);
    }
}

impl Operations {
    fn running(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs and logs an operation, or fails with `ABORTED` if the object is busy. The operation continues if its caller
    /// gives up, so a retry never overlaps it.
    pub async fn run<T: Send + 'static>(
        &self,
        operation: &'static str,
        id: String,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Reply<T> {
        if !self.running().insert(id.clone()) {
            return Err(Status::aborted(format!("another operation on {id} is in progress")));
        }
        let claim = Claim { operations: self.clone(), id };
        let task = tokio::spawn(async move {
            let result = work.await;
            match &result {
                Ok(_) => tracing::info!(operation, id = claim.id, "done"),
                Err(status) => tracing::warn!(operation, id = claim.id, cause = status.message(), "failed"),
            }
            drop(claim);
            result
        });
        task.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }
}

/// Runs work that may block on a thread of its own.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))?
}
