//! Passes a VM's volumes from a migration's source to its target, while the guest already runs there.

use super::{DiskError, LastSequences, VolumeSet};
use futures::future::try_join_all;
use migrate::ClosedVolumes;
use std::time::Duration;
use storage::owner::{ActivationStart, Continuation};

/// Time that the source's last writes get, enough to evict a failed replica. Afterwards a new epoch is the faster way.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

impl VolumeSet {
    /// Interrupts the disk requests in flight.
    pub fn interrupt_requests(&self) {
        self.disks.iter().for_each(|disk| disk.requests.interrupt());
    }

    /// Makes new disk requests wait for [`Self::admit_requests`].
    pub fn hold_requests(&self) {
        self.disks.iter().for_each(|disk| _ = disk.requests.is_held.send_replace(true));
    }

    pub fn admit_requests(&self) {
        self.disks.iter().for_each(|disk| _ = disk.requests.is_held.send_replace(false));
    }

    pub async fn prolong_activation(&self) {
        for disk in &self.disks {
            disk.handle.prolong_activation().await;
        }
    }

    /// Returns the last acknowledged write of each volume.
    pub fn acknowledged(&self) -> LastSequences {
        self.disks.iter().map(|disk| (disk.attachment.volume, disk.handle.status().acknowledged)).collect()
    }

    /// Waits until the inactive volumes are connected to their in-sync replicas. Returns `false` if one is closed.
    pub async fn stand_by(&self) -> bool {
        for mut status in self.watch() {
            if status.wait_for(|status| status.is_standing_by).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Ends this process's use of the volumes. Returns `None` if the target needs new epochs.
    pub async fn hand_over(&self) -> Option<ClosedVolumes> {
        let closing = try_join_all(self.disks.iter().map(|disk| disk.handle.hand_over()));
        let owners = match tokio::time::timeout(CLOSE_TIMEOUT, closing).await {
            Ok(Ok(owners)) => owners,
            failure => {
                tracing::warn!(
                    ?failure,
                    "can't hand the volumes over; the target recovers them after the commit"
                );
                return None;
            }
        };
        let last = self.disks.iter().zip(&owners).map(|(disk, owner)| (disk.attachment.volume, owner.last));
        Some(ClosedVolumes { last_sequences: last.collect(), owners: rmp_serde::to_vec_named(&owners).ok()? })
    }

    /// Returns the activation that continues the source's epochs, or `None` if that needs newer attachments from the pool.
    pub fn continuation(
        &self,
        closed: &ClosedVolumes,
    ) -> Option<impl Future<Output = Result<(), DiskError>> + use<>> {
        let owners: Vec<Continuation> = rmp_serde::from_slice(&closed.owners).ok()?;
        let mut activations = Vec::new();
        for disk in &self.disks {
            let (volume, handle) = (disk.attachment.volume, disk.handle.clone());
            let owner = owners.get(closed.last_sequences.iter().position(|(id, _)| *id == volume)?)?;
            let config = owner.apply_to(disk.attachment.volume_config(&self.replica_socket))?;
            let start = ActivationStart::Handover { last: owner.last };
            activations.push(async move {
                handle.activate(config, start).await.map_err(|source| DiskError::Activate { volume, source })
            });
        }
        Some(async move { try_join_all(activations).await.map(drop) })
    }
}
