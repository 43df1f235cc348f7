//! Split-brain protection: pauses a VM whose disks have a newer owner, because another instance of it runs elsewhere or
//! is about to.
//!
//! Normally the lease stops the VM in time. A VM without HA has no lease, so it keeps running if an operator wrongly
//! confirms its host dead. Replicas admit the new owner before its instance boots and reject the old owner from then
//! on. The old instance notices this at its next write, and must not continue with disk errors and a duplicate network
//! identity.
//!
//! ```text
//!  volume: active ──fenced──▶ gate held ──active again (the pool gave it back)──▶ gate released
//! ```
//! A VM without disks is deliberately not covered, because no replica can notify it.

use crate::engine::Engine;
use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::Hold;
use crate::volumes::VolumeSet;
use futures::future::select_all;
use storage::owner::VolumeState;

/// Pauses the guest through the run gate while any of its volumes is fenced. Runs until all handles to the volumes are
/// dropped.
pub async fn watch(volumes: VolumeSet, gate: SharedGate<dyn Engine>) {
    let mut states = volumes.watch();
    // Drop the volume handles, because holding them here would keep the watched volumes alive for ever.
    drop(volumes);
    let mut held = false;
    while !states.is_empty() {
        let is_fenced = states.iter_mut().any(|state| state.borrow_and_update().state == VolumeState::Fenced);
        if is_fenced != held {
            held = is_fenced;
            set(&gate, is_fenced).await;
        }
        let changes = states.iter_mut().map(|state| Box::pin(state.changed()));
        let (changed, index, _) = select_all(changes).await;
        if changed.is_err() {
            states.remove(index);
        }
    }
}

async fn set(gate: &SharedGate<dyn Engine>, is_fenced: bool) {
    let gate = gate.clone();
    let work = move || {
        let mut gate = lock(&gate);
        if is_fenced {
            tracing::warn!("a newer owner has the disks: stopping the vCPUs");
            gate.hold(Hold::Superseded)
        } else {
            gate.release(Hold::Superseded)
        }
    };
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::error!(%error, "can't pause or resume the vCPUs after a change of disk ownership")
        }
        Err(error) => tracing::error!(%error, "the task that updates the run gate failed"),
    }
}
