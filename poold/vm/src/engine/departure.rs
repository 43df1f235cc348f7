//! The steps that all engines share when a VM leaves its process, by migration or suspend.

use super::Engine;
use super::suspend::save::Saver;
use crate::frame::fence::SharedGate;
use crate::volumes::{LastSequences, VolumeSet};
use migrate::{Identity, PauseMode, SourceConfig, SourceHandle, SpawnError, VmError};
use proto::{CpuFeatures, MigrationId};
use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, MutexGuard};

/// Time that devices get to finish in-flight I/O. If a volume stalls for longer, the migration aborts and the guest
/// resumes, which avoids a long downtime.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for flushing the VM's volumes before the migration pauses it. The pages dirtied during this wait add less
/// downtime than flushing a slow disk during the pause would.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(50);

/// An engine's support for live migration and suspend.
pub trait Mobility {
    /// Starts an outgoing migration.
    ///
    /// # Errors
    /// A thread could not be started.
    fn migrate(
        self: Arc<Self>,
        departure: Departure,
        identity: Identity,
        config: SourceConfig,
    ) -> Result<SourceHandle, SpawnError>;

    /// Prepares one attempt to save the VM to a volume.
    fn saver(self: Arc<Self>, departure: Departure) -> Arc<dyn Saver>;

    /// Returns the CPU features that the guest saw at boot and that a migration target with `features` lacks.
    fn missing_cpu_features(&self, features: &CpuFeatures) -> Vec<String>;

    /// Returns the reason why this VM can't use post-copy, if there is one.
    fn post_copy_obstacle(&self) -> Option<&'static str>;

    /// Returns the guest memory file if the host may retain it after a migration.
    fn retainable_memory(&self) -> Option<&File>;
}

/// The parts of the VM process that one migration or suspend uses.
#[derive(Clone)]
pub struct Departure {
    pub gate: SharedGate<dyn Engine>,
    pub volumes: VolumeSet,
    /// Lock that is held while the VM's devices are being hot-plugged.
    pub bus: Arc<Mutex<()>>,
    /// The migration that brought the VM to this host. `None` once an outgoing migration has been attempted, since any
    /// attempt clears dirty bits and stops dirty logging.
    pub arrived_by: Option<MigrationId>,
    /// Runtime handle for calls from threads outside of the async runtime.
    pub runtime: Handle,
}

impl Departure {
    /// Flushes the volumes while the guest still runs, so that draining them during the downtime has little left to do.
    pub(super) async fn flush(&self) {
        if let Ok(Err(error)) = tokio::time::timeout(FLUSH_TIMEOUT, self.volumes.flush()).await {
            tracing::debug!(%error, "can't flush a volume before the pause");
        }
    }

    /// Waits for hot-unplugs in progress, because the migration's target does not know the disks being removed.
    pub(super) async fn lock_bus(&self) -> Result<MutexGuard<'_, ()>, VmError> {
        let bus = tokio::time::timeout(DRAIN_TIMEOUT, self.bus.lock()).await;
        bus.map_err(|_| VmError::new("stop", "its devices are being changed"))
    }

    /// Returns the last write of each volume. Without a handover, it first makes all writes durable.
    pub(super) async fn drain_volumes(&self, mode: PauseMode) -> Result<LastSequences, VmError> {
        if mode == PauseMode::Handover {
            // A write that waits for space can't be settled, and after the release there is no way back.
            if self.volumes.watch().iter().any(|status| status.borrow().lacks_space) {
                return Err(VmError::new("drain its volumes", "a write is waiting for space"));
            }
            return Ok(self.volumes.acknowledged());
        }
        tokio::time::timeout(DRAIN_TIMEOUT, self.volumes.drain())
            .await
            .map_err(|error| VmError::new("drain its volumes", error))?
            .map_err(|error| VmError::new("drain its volumes", error))
    }

    /// Undoes [`Self::drain_volumes`]. Blocks.
    pub(super) fn resume_volumes(&self) {
        self.runtime.block_on(self.volumes.resume());
    }
}

/// Calls an engine's `drain` with the deadline of a departure.
pub(super) fn drain_devices(drain: impl FnOnce(Instant) -> bool) -> Result<(), VmError> {
    if drain(Instant::now() + DRAIN_TIMEOUT) {
        return Ok(());
    }
    Err(VmError::new("drain its disks", format!("requests are still in flight after {DRAIN_TIMEOUT:?}")))
}
