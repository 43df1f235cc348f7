//! Keeps a network outage from failing the activation of a migrating guest's volumes, which would reboot the guest.

use crate::frame::fence::Fence;
use crate::volumes::VolumeSet;
use std::{pin::pin, time::Duration};

/// Time without a lease renewal after which the host counts as cut off. The lease itself may outlast an activation.
const SILENCE: Duration = Duration::from_secs(5);

/// Awaits an activation of `volumes`, and restarts its time limit while the host is cut off. The pool then either
/// recovers the VM elsewhere and fences this process, or has no quorum that could.
pub(super) async fn outlast_outage<T>(
    fence: &Fence,
    volumes: &VolumeSet,
    activation: impl Future<Output = T>,
) -> T {
    let mut activation = pin!(activation);
    loop {
        let offered = fence.offered();
        match tokio::time::timeout(SILENCE, &mut activation).await {
            Ok(result) => return result,
            Err(_) if fence.offered() == offered => volumes.prolong_activation().await,
            Err(_) => {}
        }
    }
}
