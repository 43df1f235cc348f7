//! Crash-consistent snapshots of several volumes at one instant.
//!
//! ```text
//!  writes in flight finish ──▶ barrier closed: new writes wait ──▶ one snapshot in each volume's write order ──▶ barrier open
//! ```
//! A guest may write to one disk because a write to another has completed. No write made after the first snapshot may
//! therefore be in the last one, so writes are blocked from before the first until after the last. Reads and the vCPUs
//! continue.

use proto::{SnapshotId, VolumeId};
use std::sync::Arc;
use std::time::Duration;
use storage::Tail;
use storage::owner::{VolumeError, VolumeHandle};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Time that in-flight writes get to finish. It is short because new writes wait meanwhile; if a volume stalls, the
/// snapshot is retried.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for snapshotting all of a VM's disks. It is longer than the time after which a hung replica leaves the
/// in-sync set.
const KEEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Barrier that all writes to a set of volumes pass, whether they come from a disk backend or an NBD export. A snapshot of
/// all disks closes it. Clones share the same barrier.
#[derive(Debug, Clone)]
pub struct SnapshotBarrier(Option<Arc<RwLock<()>>>);

impl SnapshotBarrier {
    /// Creates the barrier for the disks of a VM.
    pub fn for_group() -> Self {
        Self(Some(Arc::default()))
    }

    /// Creates a no-op snapshot barrier for a single volume, whose snapshots are already ordered with its own writes.
    pub fn for_single_volume() -> Self {
        Self(None)
    }

    /// Waits until the snapshot barrier admits a write. The write counts as in flight until the returned guard is
    /// dropped.
    pub async fn enter(&self) -> Option<RwLockReadGuard<'_, ()>> {
        Some(self.0.as_ref()?.read().await)
    }

    /// Waits for the VM's disk writes in flight, and blocks new ones until the returned guard is dropped.
    pub async fn close(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        Some(self.0.as_ref()?.write().await)
    }
}

/// Reasons why a snapshot of all disks failed. Some volumes may have their snapshot anyway, which must not be used.
#[derive(Debug, thiserror::Error)]
pub enum GroupSnapshotError {
    /// In-flight writes did not finish in time.
    #[error("writes to its disks did not complete within {CLOSE_TIMEOUT:?}")]
    Busy,
    /// The block store did not complete the snapshots of the VM's disks in time.
    #[error("the snapshots of its disks did not complete within {KEEP_TIMEOUT:?}")]
    Slow,
    /// The snapshot of one volume failed.
    #[error("{volume}: {source}")]
    Volume {
        volume: VolumeId,
        #[source]
        source: VolumeError,
    },
}

/// Snapshots all `volumes` at the same instant, and returns the snapshots' positions in the same order. On return, the
/// snapshots are durable on every in-sync replica.
///
/// # Errors
/// A snapshot failed or timed out.
pub async fn snapshot_all(
    barrier: &SnapshotBarrier,
    volumes: &[(VolumeId, VolumeHandle, SnapshotId)],
) -> Result<Vec<Tail>, GroupSnapshotError> {
    let closed = tokio::time::timeout(CLOSE_TIMEOUT, barrier.close()).await;
    let _closed = closed.map_err(|_| GroupSnapshotError::Busy)?;
    let snapshots = volumes.iter().map(|(volume, handle, snapshot)| async move {
        let taken = handle.snapshot(*snapshot).await;
        taken.map_err(|source| GroupSnapshotError::Volume { volume: *volume, source })
    });
    let taken = tokio::time::timeout(KEEP_TIMEOUT, futures::future::try_join_all(snapshots)).await;
    taken.map_err(|_| GroupSnapshotError::Slow)?
}
