//! Tells a reboot from a data directory that was moved or copied to another machine.
//!
//! After a reboot, the host's old VM processes are gone, so it takes a lease and restarts them at once. On another
//! machine, they may still run: under the last lease, or without one until an operator confirms that the first machine is off.

use poold_core::{context::NodeContext, identity::write_private};
use std::fs;

/// File in the data directory with the hash of [`SOURCES`] on the machine that held the last lease.
const FILE: &str = "machine";

/// A copy of the whole system disk differs only in the first, which not every machine has.
const SOURCES: [&str; 2] = ["/sys/class/dmi/id/product_uuid", "/etc/machine-id"];

/// Waits until no guest or router of this host can run on another machine.
pub async fn await_fencing(context: &NodeContext) {
    let ids = SOURCES.map(|path| fs::read(path).unwrap_or_default()).concat();
    let (path, own, host) = (context.data_dir.join(FILE), blake3::hash(&ids).to_hex(), context.host);
    let mut states = context.consensus.watch();
    match fs::read(&path) {
        Ok(last) if last == own.as_bytes() => return,
        Ok(_) => {
            tracing::warn!(
                "the data directory was last used on another machine; waiting for the recovery time, and for `poolctl host \
                 confirm-dead` if guests without a lease may still run there"
            );
            if !context.caught_up().await
                || states.wait_for(|state| state.is_former_machine_fenced(host)).await.is_err()
            {
                return std::future::pending().await;
            }
        }
        Err(_) => {}
    }
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write_private(&path, own.as_bytes()) {
            tracing::warn!(%error, "can't record the identity of this machine");
        }
    });
}
