//! Drains and closes the volumes when a process ends. Failures are only logged, since the process exits in any case.

use crate::volumes::VolumeSet;
use std::time::Duration;

/// Timeout for each shutdown step: finishing the in-flight I/O of devices and clients, and making volumes durable.
/// Waiting longer for a slow store would only block the operator; flushed data is safe regardless.
pub const QUIESCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for closing the replica connections cleanly. Replicas also detect a broken connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Stops the volumes from accepting I/O requests, and waits up to `QUIESCE_TIMEOUT` until all their writes are durable.
pub async fn drain(volumes: &VolumeSet) {
    match tokio::time::timeout(QUIESCE_TIMEOUT, volumes.drain()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!(%error, "can't drain the volumes; the process exits anyway"),
        Err(_) => tracing::warn!("draining the volumes timed out; the process exits anyway"),
    }
}

/// Closes the process's volumes before it exits, giving up after `CLOSE_TIMEOUT`.
pub async fn close(volumes: &VolumeSet) {
    if tokio::time::timeout(CLOSE_TIMEOUT, volumes.close()).await.is_err() {
        tracing::debug!("closing the volumes timed out; the process exits anyway");
    }
}
