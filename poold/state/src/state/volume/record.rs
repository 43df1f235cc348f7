//! Volumes: replica sets, in-sync sets and epochs.

use crate::state::metadata::Metadata;
use crate::state::{DamageRecord, Rewriting, Scrub, ScrubCursor, ScrubRecord, VolumeService};
use crate::{form::is_default, limits::EPOCH_HISTORY_MAX};
use serde::{Deserialize, Serialize};
use types::{
    ByteCount, Epoch, HostId, Incarnation, IsrVersion, Sequence, SnapshotId, StoreId, TaskId, VmId, VolumeId,
};

pub use types::AttachmentSecret;

/// A replicated volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Log index of the entry that created the volume.
    pub id: VolumeId,
    /// Name, unique among volumes.
    pub name: String,
    /// Size of the virtual disk.
    pub size: ByteCount,
    /// The volume's IOPS and bandwidth limits.
    pub limits: VolumeLimits,
    /// The distinct stores that hold a replica. No two are on one host, except while a replica is relocated between its
    /// disks.
    pub replicas: Vec<StoreId>,
    /// The wanted number of replicas.
    pub replicas_wanted: u32,
    /// Whether an operator chose `replicas_wanted`; the pool then does not warn if it is below the default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replicas_explicit: bool,
    /// The in-sync set: replicas that have every acknowledged write. A non-empty subset of `replicas`.
    pub isr: Vec<IsrMember>,
    /// Replicas that were in sync but were left out of the current epoch because their hosts were down. No write can
    /// happen until the owner records the epoch's start, so they rejoin the in-sync set if it never does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_out: Vec<IsrMember>,
    /// Stores that hold lost-found data of this volume, left by a recovery of an older pool state. No replica is placed
    /// on them, because it would overwrite that data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unclaimed_at: Vec<StoreId>,
    /// Version of the replica sets, raised by every change to `isr` or `replicas`.
    pub isr_version: IsrVersion,
    /// Generation of the volume's ownership, used to fence previous owners.
    pub epoch: Epoch,
    /// The volume's past active epochs and its current epoch, in ascending order. An epoch's start sequence is unknown
    /// until its owner records it, which the owner does before it serves I/O. A replica whose last epoch is older than
    /// all of these needs a full resync.
    pub epoch_history: Vec<EpochStart>,
    /// The VM that the volume is attached to.
    pub attached_to: Option<VmId>,
    /// The VM that the volume was created with, from a template, a clone or an appliance. Not recorded below feature
    /// level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_with: Option<VmId>,
    /// The process that may write to the volume.
    pub owner: Option<VolumeOwner>,
    /// Whether the volume's owner process supports the stores on a host's additional disks. A process started by an
    /// older version can reach only each host's first store.
    #[serde(default, skip_serializing_if = "is_default")]
    pub finds_disks: bool,
    /// The replica that an operator chose as the only source for recovery; cleared once an owner has started with it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub chosen: Option<StoreId>,
    /// Whether the replica in `chosen` is incomplete, and the operator has accepted the resulting data loss.
    #[serde(default, skip_serializing_if = "is_default")]
    pub chosen_half_made: bool,
    /// The secret that the owner presents to replicas, valid only in this epoch.
    pub secret: Option<AttachmentSecret>,
    /// A pending revert or clone that replaces the volume's whole content.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rewriting: Option<Rewriting>,
    /// The snapshot that the volume was cloned from.
    #[serde(default, skip_serializing_if = "is_default")]
    pub origin: Option<SnapshotId>,
    /// The chain of volumes that this linked clone derives from, nearest first; they may have been deleted. Not
    /// recorded below feature level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ancestors: Vec<VolumeId>,
    /// Number of snapshots that the volume inherited from its origin when it was cloned.
    #[serde(default, skip_serializing_if = "is_default")]
    pub depth: u32,
    /// The volume's snapshots, sorted by id. That is oldest first, except for snapshots found in a chosen replica.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshots: Vec<SnapshotId>,
    /// The volume's dedicated process, if any; while it exists, it is the volume's owner.
    pub service: Option<VolumeService>,
    /// The volume's pending or running scrub, if any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scrub: Option<Scrub>,
    /// Record of the volume's last completed scrub.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_scrub: Option<ScrubRecord>,
    /// Unix time from which the scrub interval counts: the volume's creation, or the end of the last scrub of all
    /// replicas.
    pub scrub_from_ms: u64,
    /// Unix time of the volume's creation; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
    /// Result of the last check for blocks that no replica can read; `None` if no such block is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub damage: Option<Box<DamageRecord>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Metadata,
    /// Whether the volume is known to hold no data although it has been opened; see `PoolState::is_empty_volume`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub known_empty: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub moving: Option<ReplicaMove>,
    /// The progress of the running scrub, or of the last one if that did not finish.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scrub_cursors: Vec<ScrubCursor>,
    /// The serial number of a restored disk, if it is not the volume's name.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub serial: Option<String>,
    /// The volume after which this one's repositories are named. A restore exchanges it with the volume that it replaces.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub backed_up_as: Option<VolumeId>,
    /// Whether a guest has used the content without shutting down afterwards.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub unclean: bool,
    /// Set while the volume is in the trash.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub trashed: Option<Trashed>,
    /// Whether it was the firmware volume of a VM that has been deleted. Recorded from level 8 on.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub was_firmware: bool,
}

/// A running move of a replica. Both stores are among the volume's replicas, but `to` does not count toward their number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    pub task: TaskId,
    pub from: StoreId,
    pub to: StoreId,
}

impl Volume {
    /// Creates a volume that has never been opened.
    #[must_use]
    pub fn unused(
        id: VolumeId,
        name: &str,
        size: ByteCount,
        replicas: Vec<StoreId>,
        replicas_wanted: u32,
        isr: Vec<IsrMember>,
    ) -> Self {
        Self {
            id,
            name: name.to_owned(),
            size,
            limits: VolumeLimits::default(),
            replicas,
            replicas_wanted,
            replicas_explicit: false,
            isr,
            left_out: Vec::new(),
            unclaimed_at: Vec::new(),
            isr_version: IsrVersion(1),
            epoch: Epoch(0),
            epoch_history: Vec::new(),
            attached_to: None,
            created_with: None,
            owner: None,
            finds_disks: false,
            chosen: None,
            chosen_half_made: false,
            secret: None,
            rewriting: None,
            origin: None,
            ancestors: Vec::new(),
            depth: 0,
            snapshots: Vec::new(),
            service: None,
            scrub: None,
            last_scrub: None,
            scrub_from_ms: 0,
            created_ms: 0,
            damage: None,
            known_empty: false,
            moving: None,
            serial: None,
            backed_up_as: None,
            unclean: false,
            trashed: None,
            was_firmware: false,
            scrub_cursors: Vec::new(),
            metadata: Default::default(),
        }
    }

    /// Advances the volume to a higher epoch and records it in the history.
    pub(crate) fn begin_epoch(&mut self, epoch: Epoch, start_seq: Option<Sequence>) {
        // Drop the previous epoch if its owner recorded no start sequence, since that epoch never accepted a write.
        self.epoch_history.pop_if(|last| last.start_seq.is_none());
        self.epoch = epoch;
        self.epoch_history.push(EpochStart { epoch, start_seq });
        if self.epoch_history.len() > EPOCH_HISTORY_MAX {
            self.epoch_history.remove(0);
        }
    }

    /// Returns the text from which a guest's serial number for this disk is derived.
    #[must_use]
    pub fn serial(&self) -> &str {
        self.serial.as_ref().unwrap_or(&self.name)
    }

    /// Returns whether a restored volume, which has a higher ID, has taken this one's place.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.backed_up_as > Some(self.id)
    }
}

/// A volume's IOPS and bandwidth limits; `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VolumeLimits {
    /// Limit on reads, writes and discards per second.
    pub operations_per_s: Option<u64>,
    /// Limit on bytes read and written per second.
    pub bytes_per_s: Option<u64>,
}

/// A member of the in-sync set.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IsrMember {
    #[serde(rename = "host")]
    pub store: StoreId,
    /// The incarnation under which the store is in sync. Only that incarnation is known to have every acknowledged
    /// write.
    pub incarnation: Incarnation,
}

/// Placeholder incarnation for a replica that its host reported as lost; no real store has it.
const GONE: &str = ":";

impl IsrMember {
    /// Returns this member updated to `present`, its store's incarnation after a reboot, which preserves all flushed
    /// writes. Returns `None` if `present` belongs to a recreated or different store, which doesn't hold this replica.
    #[must_use]
    pub fn after_power_loss(&self, present: &Incarnation) -> Option<Self> {
        is_same_log(present, &self.incarnation)
            .then(|| Self { store: self.store, incarnation: present.clone() })
    }

    /// Returns the in-sync set entry that marks the replica in `store` as no longer held by its host.
    #[must_use]
    pub fn gone(store: StoreId) -> Self {
        Self { store, incarnation: Incarnation(GONE.to_owned()) }
    }
}

/// Returns whether two incarnations belong to the same store, regardless of reboots in between.
pub(crate) fn is_same_log(one: &Incarnation, other: &Incarnation) -> bool {
    log_of(one) == log_of(other)
}

/// Returns the log id of an incarnation (`BOOT_ID:LOG_ID`), which is assigned when the store is created.
fn log_of(incarnation: &Incarnation) -> Option<&str> {
    incarnation.0.split_once(':').map(|(_, log)| log)
}

/// The start of an epoch in a volume's write order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochStart {
    pub epoch: Epoch,
    /// The first sequence number written in the epoch; `None` until the owner records it.
    pub start_seq: Option<Sequence>,
}

/// The process that may write to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeOwner {
    /// Whether the owner is a VM process or the volume's own process.
    pub holder: Holder,
    /// The host on which the volume's owner runs.
    pub host: HostId,
}

/// The kind of process that owns a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    /// The volume is owned by the process that runs this VM.
    Vm(VmId),
    /// The volume's dedicated process, which serves it without a VM.
    Service,
}

impl VolumeOwner {
    /// Returns the owning VM, if the owner is a VM process.
    #[must_use]
    pub fn vm(&self) -> Option<VmId> {
        match self.holder {
            Holder::Vm(vm) => Some(vm),
            Holder::Service => None,
        }
    }
}

fn min_isr(replicas: usize, wanted: u32) -> usize {
    if replicas.min(wanted as usize) >= 3 { 2 } else { 1 }
}

impl Volume {
    /// Returns the fewest in-sync replicas with which writes proceed: 2 with three or more replicas, otherwise 1. An
    /// extra replica that is replacing another does not count.
    #[must_use]
    pub fn min_isr(&self) -> usize {
        min_isr(self.replicas.len(), self.replicas_wanted)
    }

    /// Returns whether changing to these actual and wanted replica counts would newly block writes for lack of in-sync
    /// replicas.
    #[must_use]
    pub fn would_stall(&self, replicas: usize, wanted: u32) -> bool {
        let needed = min_isr(replicas, wanted);
        needed > self.min_isr() && self.isr.len() < needed
    }

    /// Returns whether an import or copy is still filling the volume, so that its content is not usable yet.
    #[must_use]
    pub fn is_being_filled(&self) -> bool {
        self.service
            .as_ref()
            .and_then(|service| service.transfer_session)
            .is_some_and(|transfer_session| transfer_session.purpose.fills())
    }

    /// Removes a store from the volume's replica set and in-sync set.
    pub(crate) fn drop_replica(&mut self, store: StoreId) {
        self.replicas.retain(|replica| *replica != store);
        self.isr.retain(|member| member.store != store);
        self.left_out.retain(|member| member.store != store);
        self.chosen = self.chosen.filter(|chosen| *chosen != store);
        self.chosen_half_made &= self.chosen.is_some();
        self.moving.take_if(|moving| [moving.from, moving.to].contains(&store));
    }

    /// Returns whether a replica is being moved to `store`.
    #[must_use]
    pub fn is_moving_to(&self, store: StoreId) -> bool {
        self.moving.is_some_and(|moving| moving.to == store)
    }

    /// Returns a store's entry in the in-sync set, if it is a member.
    #[must_use]
    pub fn isr_member(&self, store: StoreId) -> Option<&IsrMember> {
        self.isr.iter().find(|member| member.store == store)
    }

    /// Returns whether an owner has ever opened the volume. Until then, no store needs to hold anything of it.
    #[must_use]
    pub fn was_opened(&self) -> bool {
        self.epoch_history.iter().any(|epoch| epoch.start_seq.is_some())
    }
}

/// A deleted volume that can still be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trashed {
    /// The name that it had.
    pub name: String,
    /// Unix time at which it is purged.
    pub until_ms: u64,
}
