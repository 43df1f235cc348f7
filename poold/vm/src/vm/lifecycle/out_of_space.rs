//! Pauses a guest while storage has no space for its writes.
//!
//! After an I/O error most guests would refuse all writes until they reboot. The disk therefore holds the failed write
//! back, and the guest is paused: it would be waiting for its disk anyway, and its timeouts and watchdogs must not
//! fire.
//!
//! ```text
//!  no space ──▶ gate held ──every second: try again──▶ there is space ──▶ gate released
//! ```
//! The caller never blocks; operations on vCPUs and disks run on a blocking thread.

use crate::engine::{Engine, EngineError};
use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::Hold;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Interval between retries of the guest writes that wait for storage space.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A blocking function that acts on the VM's engine, or on the gate that pauses its vCPUs.
type GateAction = fn(&dyn Engine, &SharedGate<dyn Engine>) -> Result<(), EngineError>;

/// State for handling guest writes that are stalled because storage is full: the background job in progress, and the
/// time at which the writes were last retried.
#[derive(Default)]
pub struct SpaceMonitor {
    work: Option<JoinHandle<()>>,
    tried: Option<Instant>,
}

impl SpaceMonitor {
    /// Pauses the guest when a disk is out of space, retries its writes periodically, and resumes it once there is
    /// space. Must be called regularly, within the async runtime.
    pub fn check_space(&mut self, engine: &Arc<dyn Engine>, gate: &SharedGate<dyn Engine>) {
        if self.work.as_ref().is_some_and(|work| !work.is_finished()) {
            return;
        }
        let lacks = !engine.disks_without_space().is_empty();
        let is_due = self.tried.is_none_or(|tried| tried.elapsed() >= RETRY_INTERVAL);
        let step: GateAction = match (lacks, self.tried) {
            (false, None) => return,
            (false, Some(_)) => {
                tracing::info!("disk space is available again; resuming the guest");
                self.tried = None;
                |_, gate| lock(gate).release(Hold::Space)
            }
            (true, Some(_)) if !is_due => return,
            (true, before) => {
                if before.is_none() {
                    tracing::warn!("out of disk space for the guest's writes; pausing the guest");
                }
                self.tried = Some(Instant::now());
                |engine, gate| {
                    lock(gate).hold(Hold::Space)?;
                    engine.retry_writes();
                    Ok(())
                }
            }
        };
        let (engine, gate) = (engine.clone(), gate.clone());
        self.work = Some(tokio::task::spawn_blocking(move || {
            if let Err(error) = step(&*engine, &gate) {
                tracing::error!(%error, "can't pause or resume the vCPUs after a change in disk space");
            }
        }));
    }
}
