//! I/O gate between NBD clients, including QEMU, and the volumes. While it is closed, no request is answered.
//!
//! Without a lease, a write is either rejected by replicas with a newer epoch or harmless, but a read could return data
//! older than a newer owner's writes. Both requests and replies therefore wait at the gate, so data read before the
//! lease expired is not sent afterwards. Like the vCPUs, both also check the clock, because the fence thread closes the
//! gate late if the process was suspended.

use super::clock::boot_time;
use super::gate::Vcpus;
use guest_net::LinkState;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// Polling interval while the lease deadline has passed but the I/O gate is still open. The lease may just have been
/// extended.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The gate that blocks I/O while it is closed or the lease has expired. It starts closed.
#[derive(Debug)]
pub struct IoGate {
    is_open: watch::Sender<bool>,
    /// Lease deadline in nanoseconds of CLOCK_BOOTTIME.
    deadline_ns: OnceLock<Arc<AtomicU64>>,
}

impl Default for IoGate {
    fn default() -> Self {
        Self { is_open: watch::Sender::new(false), deadline_ns: OnceLock::new() }
    }
}

impl IoGate {
    /// Sets the shared lease deadline, after which no I/O passes even if the gate is still open.
    pub fn set_lease_deadline(&self, deadline_ns: Arc<AtomicU64>) {
        // Ignore a repeated call: a process has only one lease, and so only one shared deadline.
        let _ = self.deadline_ns.set(deadline_ns);
    }

    /// Returns whether the gate is open and the lease has not expired.
    pub fn is_open(&self) -> bool {
        *self.is_open.borrow()
            && self.deadline_ns.get().is_none_or(|end| boot_time().0 < end.load(Ordering::SeqCst))
    }

    /// Waits until the I/O gate is open and the process's lease has not expired.
    pub async fn opened(&self) {
        if self.is_open() {
            return;
        }
        let mut is_open = self.is_open.subscribe();
        loop {
            // Ignore the result: `wait_for` fails only if the channel's sender is dropped, and `self` owns it.
            let _ = is_open.wait_for(|open| *open).await;
            if self.is_open() {
                return;
            }
            let _ = tokio::time::timeout(RECHECK_INTERVAL, is_open.changed()).await;
        }
    }
}

impl Vcpus for IoGate {
    type Error = Infallible;

    fn pause(&self) -> Result<(), Infallible> {
        self.is_open.send_replace(false);
        Ok(())
    }

    fn ask_to_pause(&self) {
        self.is_open.send_replace(false);
    }

    fn resume(&self) -> Result<(), Infallible> {
        self.is_open.send_replace(true);
        Ok(())
    }

    /// Does nothing, since a volume process has no NICs.
    fn set_link(&self, _: LinkState) {}
}
