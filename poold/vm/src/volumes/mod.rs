//! The set of volumes that a process owns; for a VM, in the order of its disks.
//!
//! - [`attachment`]: a volume's configuration from the pool. [`disk`]: a volume as a VM's disk. [`rate_limit`]: IOPS and
//!   bandwidth limits. [`thread`]: the threads that run volume I/O.
//! - [`content`]: import and export of a whole volume. [`inspect`]: whether a volume boots. [`snapshots`]: operations
//!   ordered with the writes. [`scrub`]: replica checks.
//! - [`damage`]: blocks that no replica can read. [`export_range`]: reads that can skip such blocks.
//! - [`handover`]: the volumes of a guest that has already changed hosts.
//! - [`barrier`]: snapshots of all of a VM's volumes at one instant. [`pacing`]: reads that give way to the guest.

pub mod attachment;
pub mod barrier;
pub mod content;
pub mod damage;
mod disk;
pub mod export_range;
mod handover;
pub mod inspect;
pub mod pacing;
pub mod rate_limit;
pub mod scrub;
pub mod snapshots;
mod thread;

use crate::request::Refusal;
use crate::volumes::attachment::Attachment;
use crate::volumes::barrier::{GroupSnapshotError, SnapshotBarrier};
use crate::volumes::disk::VolumeDisk;
use crate::volumes::rate_limit::{Limits, SharedLimiter};
use crate::volumes::scrub::millis;
use crate::volumes::thread::VolumeRuntime;
use futures::future::{join_all, try_join_all};
use guest_io::BlockBackend;
use proto::limits::BLOCK_BYTES;
use proto::{Epoch, Sequence, SnapshotId, VolumeId, v1};
use std::path::PathBuf;
use std::sync::Arc;
use storage::Tail;
use storage::owner::{
    ActivateError, ActivationStart, IoCounts, IoStats, ResyncStatus, VolumeError, VolumeHandle, VolumeState,
    VolumeStatus,
};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Errors of operations on a set of volumes.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// A volume can't be activated.
    #[error("{volume} can't be activated: {source}")]
    Activate {
        volume: VolumeId,
        #[source]
        source: ActivateError,
    },
    /// Flushing a volume failed.
    #[error("{volume} can't be flushed: {source}")]
    Flush {
        volume: VolumeId,
        #[source]
        source: VolumeError,
    },
    /// Completing and flushing a volume's pending writes failed.
    #[error("{volume} can't be drained: {source}")]
    Drain {
        volume: VolumeId,
        #[source]
        source: VolumeError,
    },
    /// The VM has no volumes, so there is no replica whose epoch could show whether the VM has run on another host.
    #[error("without a volume, it can't be determined whether the VM has run elsewhere")]
    NoEvidence,
    /// The migration's source sent no last sequence number for a volume.
    #[error("the source sent no last sequence number for {volume}")]
    NoSequence { volume: VolumeId },
}

#[derive(Clone)]
struct Disk {
    attachment: Attachment,
    handle: VolumeHandle,
    limiter: Arc<SharedLimiter>,
    /// Runtime on which the volume's tasks run.
    runtime: VolumeRuntime,
    requests: Arc<disk::RequestControl>,
}

/// The volumes of a process. Clones share the volume handles but have their own copy of the attachments.
#[derive(Clone)]
pub struct VolumeSet {
    disks: Vec<Disk>,
    snapshot_barrier: SnapshotBarrier,
    replica_socket: PathBuf,
    /// The VM's vCPUs, which determine the number of threads; 0 in a volume process.
    vcpus: u32,
}

/// A volume as a VM's disk.
pub struct DiskBackend {
    pub name: String,
    pub backend: Arc<dyn BlockBackend>,
    /// The runtime of the backend's requests. A task that submits them from there wakes no other thread.
    pub runtime: Handle,
}

/// Last write sequence number of each volume.
pub type LastSequences = Vec<(VolumeId, Sequence)>;

impl VolumeSet {
    /// Opens the volumes of a VM without activating them.
    pub fn open(attachments: &[Attachment], replica_socket: PathBuf, vcpus: u32) -> Self {
        Self::open_behind(SnapshotBarrier::for_group(), attachments, replica_socket, vcpus)
    }

    /// Opens the only volume of a volume process without activating it.
    pub fn open_single(attachment: &Attachment, replica_socket: PathBuf) -> Self {
        Self::open_behind(
            SnapshotBarrier::for_single_volume(),
            std::slice::from_ref(attachment),
            replica_socket,
            0,
        )
    }

    fn open_behind(
        snapshot_barrier: SnapshotBarrier,
        attachments: &[Attachment],
        replica_socket: PathBuf,
        vcpus: u32,
    ) -> Self {
        let open = |attachment: &Attachment| {
            let runtime = thread::of(attachment.volume, vcpus);
            let handle = {
                let _there = runtime.enter();
                VolumeHandle::open(attachment.volume_config(&replica_socket))
            };
            let limiter = Arc::new(SharedLimiter::new(attachment.limits));
            Disk { attachment: attachment.clone(), handle, limiter, runtime, requests: Arc::default() }
        };
        Self { disks: attachments.iter().map(open).collect(), snapshot_barrier, replica_socket, vcpus }
    }

    /// Opens one more volume without activating it, and returns a set that contains only that volume.
    pub fn add(&mut self, attachment: &Attachment) -> Self {
        // Give the new volume this set's snapshot barrier, so that a snapshot of all the VM's disks includes it.
        let barrier = self.snapshot_barrier.clone();
        let alone = Self::open_behind(
            barrier,
            std::slice::from_ref(attachment),
            self.replica_socket.clone(),
            self.vcpus,
        );
        self.disks.extend(alone.disks.iter().cloned());
        alone
    }

    /// Removes a volume from this set without closing it, so other holders of the volume's handle can keep using it.
    pub fn remove(&mut self, volume: VolumeId) {
        self.disks.retain(|disk| disk.attachment.volume != volume);
    }

    /// Returns a copy of the set with only `volume`, or an empty set if `volume` is not in it.
    pub fn only(&self, volume: VolumeId) -> Self {
        let mut alone = self.clone();
        alone.disks.retain(|disk| disk.attachment.volume == volume);
        alone
    }

    /// Returns the handles of all volumes, unless one of them accepts no writes.
    pub fn writable(&self) -> Option<Vec<VolumeHandle>> {
        let handles = self.disks.iter().map(|disk| &disk.handle);
        handles.map(|it| (it.status().state == VolumeState::Active).then(|| it.clone())).collect()
    }

    /// Returns whether all volumes have been activated.
    pub fn is_active(&self) -> bool {
        let is_active = |state| matches!(state, VolumeState::Active | VolumeState::Stalled);
        self.disks.iter().all(|disk| is_active(disk.handle.status().state))
    }

    /// Returns whether all of the process's volumes are closed.
    pub fn is_closed(&self) -> bool {
        self.disks.iter().all(|disk| disk.handle.status().state == VolumeState::Closed)
    }

    /// Returns a watch channel with the status of each volume.
    pub fn watch(&self) -> Vec<watch::Receiver<VolumeStatus>> {
        self.disks.iter().map(|disk| disk.handle.watch()).collect()
    }

    /// Returns each volume as a disk.
    pub fn backends(&self) -> Vec<DiskBackend> {
        let backend = |disk: &Disk| {
            let (volume, limiter) = (disk.handle.clone(), disk.limiter.clone());
            let backend: Arc<dyn BlockBackend> = Arc::new(VolumeDisk::new(
                volume,
                limiter,
                self.snapshot_barrier.clone(),
                disk.runtime.clone(),
                disk.requests.clone(),
            ));
            DiskBackend { name: disk.attachment.name.clone(), backend, runtime: Handle::clone(&disk.runtime) }
        };
        self.disks.iter().map(backend).collect()
    }

    /// Returns the handle of a volume. Id 0 selects the set's only volume.
    ///
    /// # Errors
    /// The volume is not in the set.
    pub fn find(&self, volume: u64) -> Result<VolumeHandle, Refusal> {
        let mut found = self.disks.iter().filter(|disk| volume == 0 || disk.attachment.volume.0 == volume);
        match (found.next(), found.next()) {
            (Some(disk), None) => Ok(disk.handle.clone()),
            _ => {
                let problem = format!("{volume} is not a volume of this process");
                Err(Refusal::Invalid { field: "volume_id", problem })
            }
        }
    }

    /// Returns the first volume and its rate limiter.
    ///
    /// # Panics
    /// The set is empty.
    pub fn first(&self) -> (VolumeHandle, Arc<SharedLimiter>) {
        let disk = self.disks.first().expect("a volume's process has one volume");
        (disk.handle.clone(), disk.limiter.clone())
    }

    /// Returns the snapshot barrier, which holds back writes to all volumes of the set while they are snapshotted
    /// together.
    pub fn snapshot_barrier(&self) -> SnapshotBarrier {
        self.snapshot_barrier.clone()
    }

    /// Calls `start` in the Tokio runtime of the set's first volume, so that any tasks that `start` spawns run there.
    ///
    /// # Panics
    /// Panics if the set has no volumes.
    pub fn on_first_runtime<R>(&self, start: impl FnOnce() -> R) -> R {
        let disk = self.disks.first().expect("a volume's process has one volume");
        let _there = disk.runtime.enter();
        start()
    }

    /// Activates all volumes after a boot or a crash, recovering every write that was acknowledged to an earlier owner.
    /// Returns the last write of each volume.
    ///
    /// # Errors
    /// A volume can't be activated; the first failure is returned.
    pub async fn recover(&self) -> Result<LastSequences, DiskError> {
        self.activate(|_| Ok(ActivationStart::Recover)).await
    }

    /// Takes over all volumes from a migration source. `last` has the sequence number of the source's last write to
    /// each.
    ///
    /// # Errors
    /// A volume can't be activated; the first failure is returned.
    pub async fn take_over(&self, last: &LastSequences) -> Result<(), DiskError> {
        self.activate(|volume| {
            let found = last.iter().find(|(id, _)| *id == volume);
            let (_, last) = found.ok_or(DiskError::NoSequence { volume })?;
            Ok(ActivationStart::Handover { last: *last })
        })
        .await
        .map(drop)
    }

    /// Reactivates the volumes that were handed over at the sequence numbers in `last`, provided that no other owner
    /// has activated them since. Each volume's attachment must have the epoch that follows the handover's epoch.
    ///
    /// # Errors
    /// Fails if a volume can't be activated or may have been active elsewhere. Also fails without any volumes, since
    /// nothing then proves that the guest did not run elsewhere.
    pub async fn take_back(&self, last: &LastSequences) -> Result<(), DiskError> {
        if self.disks.is_empty() {
            return Err(DiskError::NoEvidence);
        }
        let epochs = self.disks.iter().map(|disk| (disk.attachment.volume, disk.attachment.epoch));
        let epochs: Vec<_> = epochs.collect();
        self.activate(|volume| {
            let found = last.iter().find(|(id, _)| *id == volume);
            let (_, last) = found.ok_or(DiskError::NoSequence { volume })?;
            let epoch = epochs.iter().find(|(id, _)| *id == volume).map_or(0, |(_, epoch)| epoch.0);
            Ok(ActivationStart::Reclaim { last: *last, never: Epoch(epoch.saturating_sub(1)) })
        })
        .await
        .map(drop)
    }

    async fn activate(
        &self,
        start: impl Fn(VolumeId) -> Result<ActivationStart, DiskError>,
    ) -> Result<LastSequences, DiskError> {
        let activations = self.disks.iter().map(|disk| {
            let (volume, start) = (disk.attachment.volume, start(disk.attachment.volume));
            let config = disk.attachment.volume_config(&self.replica_socket);
            async move {
                let last = disk.handle.activate(config, start?).await;
                last.map(|last| (volume, last)).map_err(|source| DiskError::Activate { volume, source })
            }
        });
        try_join_all(activations).await
    }

    /// Returns this volume set with its attachments replaced by `attachments`, those of a new ownership epoch. The set
    /// keeps its order, which may differ from the pool's: the pool records hot-plugged disks one by one, while the VM
    /// may receive several at once.
    ///
    /// # Errors
    /// The attachments name different volumes, or an epoch decreases.
    pub fn with_attachments(&self, mut attachments: Vec<Attachment>) -> Result<Self, Refusal> {
        let mut disks = Vec::with_capacity(self.disks.len());
        for disk in &self.disks {
            let known = &disk.attachment;
            let is_same = |new: &Attachment| known.volume == new.volume && known.epoch <= new.epoch;
            let Some(at) = attachments.iter().position(is_same) else { break };
            disks.push(Disk { attachment: attachments.swap_remove(at), ..disk.clone() });
        }
        if disks.len() != self.disks.len() || !attachments.is_empty() {
            let problem = "these are not the VM's volumes at a later epoch".to_owned();
            return Err(Refusal::Invalid { field: "volumes", problem });
        }
        disks.iter().for_each(|disk| disk.limiter.set(disk.attachment.limits));
        Ok(Self {
            vcpus: self.vcpus,
            disks,
            snapshot_barrier: self.snapshot_barrier.clone(),
            replica_socket: self.replica_socket.clone(),
        })
    }

    /// Applies new replica sets, which are in effect when the returned future completes. Attachments of other volumes
    /// or epochs are ignored.
    pub fn update(&mut self, attachments: Vec<Attachment>) -> impl Future<Output = ()> + Send + use<> {
        let mut updates = Vec::new();
        for attachment in attachments {
            let mine = self.disks.iter_mut().find(|disk| disk.attachment.volume == attachment.volume);
            match mine {
                Some(disk) if disk.attachment.epoch == attachment.epoch => {
                    disk.limiter.set(attachment.limits);
                    updates.push((disk.handle.clone(), attachment.volume_config(&self.replica_socket)));
                    disk.attachment = attachment;
                }
                _ => tracing::debug!(
                    volume = %attachment.volume, epoch = %attachment.epoch,
                    "ignoring an update for a volume or epoch that this process does not own"
                ),
            }
        }
        async move {
            for (volume, config) in updates {
                volume.update(config).await;
            }
        }
    }

    /// Removes the I/O limits, so that accepted requests don't delay a shutdown.
    pub fn lift_limits(&self) {
        for disk in &self.disks {
            disk.limiter.set(Limits::default());
        }
    }

    /// Makes all writes so far durable, without stopping new requests.
    ///
    /// # Errors
    /// Fails with the first error if any volume can't be flushed.
    pub async fn flush(&self) -> Result<(), DiskError> {
        let flushes = self.disks.iter().map(|disk| async move {
            let volume = disk.attachment.volume;
            disk.handle.flush().await.map_err(|source| DiskError::Flush { volume, source })
        });
        try_join_all(flushes).await.map(drop)
    }

    /// Waits until no request is in flight and all writes are durable. New requests are not accepted until `resume`.
    ///
    /// # Errors
    /// Fails with the first error if any volume can't complete its pending writes.
    pub async fn drain(&self) -> Result<LastSequences, DiskError> {
        let drains = self.disks.iter().map(|disk| async move {
            let volume = disk.attachment.volume;
            let last = disk.handle.drain().await;
            last.map(|last| (volume, last)).map_err(|source| DiskError::Drain { volume, source })
        });
        try_join_all(drains).await
    }

    /// Snapshots the given volumes at one instant, and returns the position of each snapshot in the same order.
    ///
    /// # Errors
    /// A snapshot failed; none of the others may then be used.
    pub async fn snapshot_all(
        &self,
        snapshots: &[(VolumeId, SnapshotId)],
    ) -> Result<Vec<Tail>, GroupSnapshotError> {
        let handle = |volume: VolumeId| {
            let disk = self.disks.iter().find(|disk| disk.attachment.volume == volume);
            disk.map(|disk| disk.handle.clone())
                .ok_or(GroupSnapshotError::Volume { volume, source: VolumeError::Closed })
        };
        let volumes: Vec<_> = snapshots
            .iter()
            .map(|(volume, snapshot)| Ok((*volume, handle(*volume)?, *snapshot)))
            .collect::<Result<_, GroupSnapshotError>>()?;
        barrier::snapshot_all(&self.snapshot_barrier, &volumes).await
    }

    /// Undoes `drain`.
    pub async fn resume(&self) {
        join_all(self.disks.iter().map(|disk| disk.handle.resume())).await;
    }

    /// Closes all volumes.
    pub async fn close(&self) {
        join_all(self.disks.iter().map(|disk| disk.handle.close())).await;
    }

    /// Returns the status of each volume for the daemon.
    pub fn status(&self) -> Vec<v1::VolumeStatus> {
        let status = |disk: &Disk| {
            let status = disk.handle.status();
            let resyncs = disk.handle.resyncs();
            v1::VolumeStatus {
                volume_id: disk.attachment.volume.0,
                epoch: status.epoch.0,
                isr_version: status.isr_version.0,
                state: status.state.as_str().to_owned(),
                issued_seq: status.issued.0,
                acknowledged_seq: status.acknowledged.0,
                durable_seq: status.durable.0,
                io: Some(io_message(&disk.handle.io())),
                resyncs: resyncs.iter().map(resync_message).collect(),
                damaged: status.damaged_reads,
                repaired: status.repairs,
                scrub: None,
                faults: Some(damage::faults(&disk.handle)),
            }
        };
        self.disks.iter().map(status).collect()
    }
}

fn io_message(stats: &IoStats) -> v1::IoStats {
    let counts = |counts: &IoCounts| v1::IoCounts {
        operations: counts.operations,
        bytes: counts.bytes,
        errors: counts.errors,
        total_us: counts.total_us,
        classes: counts.classes.to_vec(),
    };
    v1::IoStats {
        reads: Some(counts(&stats.reads)),
        writes: Some(counts(&stats.writes)),
        discards: Some(counts(&stats.discards)),
        flushes: Some(counts(&stats.flushes)),
    }
}

fn resync_message(resync: &ResyncStatus) -> v1::ResyncStatus {
    let bytes = |blocks: u64| blocks.saturating_mul(BLOCK_BYTES as u64);
    v1::ResyncStatus {
        host_id: resync.store.0,
        copied_bytes: bytes(resync.copied),
        left_bytes: bytes(resync.left),
        counted: resync.counted,
        running_ms: millis(resync.running),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::attachment::fixture;

    /// Builds attachments for (volume, epoch) pairs, each with a single replica on this host.
    fn attachments(volumes: &[(u64, u64)]) -> Vec<Attachment> {
        let attachment = |(volume, epoch): &(u64, u64)| {
            let mut message = v1::VolumeAttachment { epoch: *epoch, ..fixture(*volume) };
            message.replicas.truncate(1);
            Attachment::from_message(&message).unwrap()
        };
        volumes.iter().map(attachment).collect()
    }

    #[tokio::test]
    async fn disks_that_came_while_the_machine_ran_go_on_whatever_order_the_pool_has_them_in() {
        let directory = tempfile::tempdir().unwrap();
        let known = attachments(&[(3, 4), (7, 4), (5, 4)]);
        let volumes = VolumeSet::open(&known, directory.path().join("replica.sock"), 1);
        let new = volumes.with_attachments(attachments(&[(3, 6), (5, 6), (7, 6)])).unwrap();
        let found = new.disks.iter().map(|disk| (disk.attachment.volume.0, disk.attachment.epoch.0));
        assert_eq!(found.collect::<Vec<_>>(), [(3, 6), (7, 6), (5, 6)]);
        for others in [
            &[(3, 6), (5, 6)][..],
            &[(3, 6), (5, 6), (8, 6)],
            &[(3, 6), (5, 6), (5, 6)],
            &[(3, 6), (5, 3), (7, 6)],
            &[(3, 6), (5, 6), (7, 6), (8, 6)],
        ] {
            assert!(volumes.with_attachments(attachments(others)).is_err(), "{others:?}");
        }
    }
}
