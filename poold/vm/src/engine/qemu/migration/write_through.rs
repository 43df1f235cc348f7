//! Keeps syncs out of QEMU's pause.
//!
//! QEMU chooses when to stop the vCPUs. It then waits for the requests in flight and flushes every disk. Towards the end
//! of pre-copy, each write is therefore flushed before it completes, which leaves a flush nothing to do. A slow request for
//! which QEMU waits is interrupted; QEMU keeps it in the device's state, and repeats it when the guest resumes.
//!
//! QEMU may wait before it sends any event, so a silent monitor is the only sign. If that sign is false, the interrupt stops
//! the guest, and the engine resumes it at once.

use crate::engine::{
    departure::Departure,
    qemu::{
        QemuEngine,
        devices::Device,
        error::QemuError,
        os::{lock, spawn},
    },
};
use qemu::qmp::{QmpError, commands::QueryStatus};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Time without a completion after which requests count as slow, and without a reply after which the monitor is silent.
const PATIENCE: Duration = Duration::from_millis(10);

/// Time for which the caller waits for the first flush.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Write-through mode of a VM's disks, which lasts until this is dropped.
pub(super) struct WriteThrough {
    engine: Arc<QemuEngine>,
    ended: CancellationToken,
}

impl WriteThrough {
    /// Begins the mode and flushes the earlier writes. Blocks.
    pub(super) fn begin(engine: &Arc<QemuEngine>, departure: &Departure) -> Result<Self, QemuError> {
        let durable = CancellationToken::new();
        *lock(&engine.io.write_through) = Some(durable.clone());
        let mode = Self { engine: engine.clone(), ended: CancellationToken::new() };
        let (engine, ended, volumes, flushed) =
            (engine.clone(), mode.ended.clone(), departure.volumes.clone(), durable.clone());
        spawn("qemu-switchover", move || {
            if let Some(Ok(())) = engine.runtime.block_on(ended.run_until_cancelled(volumes.flush())) {
                flushed.cancel();
                interrupt_awaited_requests(&engine, &ended);
            }
        })?;
        departure
            .runtime
            .block_on(async { tokio::time::timeout(FLUSH_TIMEOUT, durable.cancelled()).await.ok() });
        Ok(mode)
    }
}

impl Drop for WriteThrough {
    fn drop(&mut self) {
        *lock(&self.engine.io.write_through) = None;
        self.ended.cancel();
    }
}

fn interrupt_awaited_requests(engine: &QemuEngine, ended: &CancellationToken) {
    let completions = || engine.io.completions.load(Ordering::Relaxed);
    while !ended.is_cancelled() {
        let mut before = completions();
        std::thread::sleep(PATIENCE);
        if engine.io.busy.is_zero() || completions() != before {
            continue;
        }
        let Ok(query) = engine.qmp.send(&QueryStatus {}) else { continue };
        while matches!(query.wait(PATIENCE), Err(QmpError::Timeout { .. })) && !ended.is_cancelled() {
            if std::mem::replace(&mut before, completions()) == before {
                let layout = lock(&engine.layout);
                let disks = layout
                    .devices
                    .iter()
                    .filter_map(Device::disk)
                    .filter(|(disk, ..)| disk.repeats_requests());
                disks.for_each(|(_, volume, _)| volume.backend.interrupt());
            }
        }
    }
}
