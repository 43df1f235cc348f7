//! Renews the lease of a VM through its replicas while its daemon does not.

use super::clock::boot_time;
use super::gate::Hold;
use super::lease::{BootTime, Fencing, Placement};
use super::workload::Workload;
use storage::LeaseGrant;

/// Sends a renewal if one is due. A guest that needs its daemon to go on, or can't write, lets its lease expire instead,
/// so that the pool restarts it elsewhere.
pub fn renew(workload: &impl Workload) {
    let now = boot_time();
    // An unfenced process extends its own deadline.
    let known = workload.configured().filter(|it| it.fence.is_overdue(now) && it.fence.fenced_revision() > 0);
    let Some(known) = known.filter(|it| it.key.subject.vm().is_some()) else { return };
    let needs_daemon = |hold: &Hold| !matches!(hold, Hold::Lease | Hold::Operator | Hold::Space);
    if workload.holds().is_none_or(|holds| holds.iter().any(needs_daemon)) {
        return;
    }
    for volume in known.volumes.writable().into_iter().flatten() {
        let (fence, epoch) = (known.fence.clone(), known.key.epoch);
        let granted = move |sent_ns: u64, LeaseGrant { ttl_ms, lease_ms }| {
            let deadline = BootTime(sent_ns.min(now.0).saturating_add(ttl_ms.saturating_mul(1_000_000)));
            fence.extend(deadline, lease_ms, Placement::Confirmed, Fencing::default());
        };
        tokio::spawn(async move { volume.renew_lease(epoch, now.0, Box::new(granted)).await });
    }
}
