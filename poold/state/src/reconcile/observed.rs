//! A host's observations of its processes: the status of the `Machine` service as plain data.

use crate::{
    command::LastSequence,
    state::{
        CertificateFingerprint, ContainerStatus, MigrationRecord, PoolState, ScrubCounts, ScrubCursor,
        StoredDisk, Vm,
    },
};
use types::{
    ByteCount, Epoch, GuestExit, MacAddress, MigrationId, ProcessKey, ProcessState, TaskId, VolumeId,
    process::{HandoverPhase, MemoryPhase, SourcePhase, TargetPhase},
};

/// The status of one process, or of the directory that a dead process left behind.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedProcess {
    /// The VM or volume that the process runs, and its epoch.
    pub key: ProcessKey,
    /// State of the process; `None` if it has exited and left only its directory behind.
    pub state: Option<ProcessState>,
    /// How the guest exited.
    pub guest_exit: GuestExit,
    /// Error message if the process failed; otherwise empty.
    pub error: String,
    /// Fingerprint of the certificate that the process presents to a migration peer.
    pub certificate: Option<CertificateFingerprint>,
    /// The most recent migration in which this VM process was the source or the target.
    pub migration: Option<ObservedMigration>,
    /// URI at which the process serves a volume over NBD; empty if it serves none.
    pub uri: String,
    /// Digest of the last `UpdateVolumes`; `None` if unknown, for example after a daemon restart.
    pub volumes: Option<VolumesDigest>,
    /// Whether the process ended because its host shut down, and not on its own.
    pub went_with_host: bool,
    /// Volumes that are out of space, in device order.
    pub full: Vec<VolumeId>,
    /// Whether the guest has read its seed disk since it booted.
    pub seed_read: bool,
    /// Whether the guest has failed to confirm the thaw of its file systems after a snapshot.
    pub stays_frozen: bool,
    /// Whether the guest agent responds.
    pub answers: bool,
    /// Progress of saving the guest's memory to a volume or restoring it from one.
    pub stored: Option<ObservedMemory>,
    /// Volumes that the process has open.
    pub open: Vec<VolumeId>,
    /// The guest's current memory size.
    pub memory: ByteCount,
    /// The VM's current hot-pluggable NICs.
    pub nics: Vec<MacAddress>,
    /// Digest of the last `SetDevices` request to the process; `None` if unknown, for example after a daemon restart.
    pub devices: Option<DevicesDigest>,
    /// The last report of a container's agent.
    pub container: Option<ContainerStatus>,
    /// Whether the process can be the source of an armed migration.
    pub can_hand_over: bool,
    /// The handover of `migration`, once the process has released or accepted the guest.
    pub handover: Option<ObservedHandover>,
}

/// Progress of a process in saving or restoring guest memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedMemory {
    /// The volume that the guest memory is saved to or restored from.
    pub volume: VolumeId,
    /// Phase of the save or restore.
    pub phase: MemoryPhase,
    /// Error message if the save or restore was abandoned; otherwise empty.
    pub error: String,
    /// The last write to each of the VM's disks, set once the guest's memory is completely saved.
    pub disks: Vec<StoredDisk>,
}

/// A process's role and progress in a migration.
#[derive(Debug, Clone, PartialEq)]
pub enum ObservedMigration {
    /// The process is the migration's source.
    Source {
        migration: MigrationId,
        phase: SourcePhase,
        /// Error message if the source aborted; otherwise empty.
        error: String,
        /// The last write sequence number of each disk, set once the guest is paused.
        last_sequences: Vec<LastSequence>,
        /// Statistics of the migration; final when `phase` is `Done`.
        record: Option<Box<MigrationRecord>>,
    },
    /// The process is the migration's target, which receives the VM.
    Target {
        migration: MigrationId,
        phase: TargetPhase,
        /// Error message if the target failed; otherwise empty.
        error: String,
    },
}

/// A process's view of a handover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedHandover {
    pub phase: HandoverPhase,
    pub last_sequences: Vec<LastSequence>,
}

/// The status of a scrub, as reported by the volume's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedScrub {
    pub volume: VolumeId,
    /// Epoch of the volume owner that reports the scrub.
    pub epoch: Epoch,
    /// The task that requested the scrub.
    pub task: TaskId,
    pub state: ObservedScrubState,
    pub cursors: Vec<ScrubCursor>,
}

/// The progress or result of a scrub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObservedScrubState {
    Running,
    /// The scrub completed.
    Done(ScrubCounts),
    /// The scrub failed before completing.
    Failed {
        /// The reason why the scrub failed.
        problem: String,
    },
}

/// Digest of everything that `UpdateVolumes` sends to one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct VolumesDigest(pub u64);

impl VolumesDigest {
    /// Hashes the pool state that `UpdateVolumes` would send for `volumes`, such as sizes, epochs and I/O limits.
    #[must_use]
    pub fn of(state: &PoolState, volumes: &[VolumeId]) -> Self {
        let mut hasher = blake3::Hasher::new();
        let mut part = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        for volume in volumes.iter().filter_map(|id| state.volumes.get(id)) {
            part(&volume.id.0.to_le_bytes());
            part(&volume.size.0.to_le_bytes());
            part(&volume.limits.operations_per_s.unwrap_or_default().to_le_bytes());
            part(&volume.limits.bytes_per_s.unwrap_or_default().to_le_bytes());
            part(&volume.epoch.0.to_le_bytes());
            part(&volume.isr_version.0.to_le_bytes());
            part(&(volume.min_isr() as u64).to_le_bytes());
            for start in &volume.epoch_history {
                part(&start.epoch.0.to_le_bytes());
                part(&start.start_seq.unwrap_or_default().0.to_le_bytes());
            }
            for store in volume.replicas.iter().filter_map(|id| state.store(*id)) {
                part(&store.id().0.to_le_bytes());
                part(store.host.zone().as_bytes());
                let owner = volume.owner.map_or(store.host.id, |owner| owner.host);
                part(state.working_storage_address(owner, store.host).as_bytes());
                state
                    .storage_addresses(owner, store.host)
                    .iter()
                    .for_each(|it| part(it.to_string().as_bytes()));
                part(store.incarnation().map_or("", |incarnation| &incarnation.0).as_bytes());
                part(&store.fingerprint().map_or([0; 32], |fingerprint| fingerprint.0));
            }
        }
        let digest = hasher.finalize();
        let first = digest.as_bytes().first_chunk().expect("a digest has 32 bytes");
        Self(u64::from_le_bytes(*first))
    }
}

/// Digest of the device set that `SetDevices` sends to a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DevicesDigest(u64);

impl DevicesDigest {
    /// Computes the digest of the devices and memory size that a running VM should have now.
    #[must_use]
    pub fn of(vm: &Vm) -> Self {
        let mut hasher = blake3::Hasher::new();
        let (leaving, nics) =
            (vm.disks_to_release().collect::<Vec<_>>(), vm.nics_to_release().collect::<Vec<_>>());
        for (volume, place) in vm.running_spec().pci.iter().flat_map(|bus| &bus.disks) {
            hasher.update(&volume.0.to_le_bytes());
            hasher.update(&[*place, u8::from(leaving.contains(volume))]);
        }
        for (mac, place) in vm.running_spec().pci.iter().flat_map(|bus| &bus.nics) {
            hasher.update(&mac.0);
            hasher.update(&[*place, u8::from(nics.contains(mac))]);
        }
        for drive in vm.running_spec().pc.iter().flat_map(|pc| &pc.cdroms) {
            hasher.update(&drive.map_or(0, |image| image.0).to_le_bytes());
        }
        hasher.update(&vm.memory_now().0.to_le_bytes());
        let digest = hasher.finalize();
        let first = digest.as_bytes().first_chunk().expect("a digest has 32 bytes");
        Self(u64::from_le_bytes(*first))
    }
}

impl ObservedMigration {
    /// Returns the id of the migration.
    #[must_use]
    pub fn id(&self) -> MigrationId {
        match self {
            Self::Source { migration, .. } | Self::Target { migration, .. } => *migration,
        }
    }
}

impl ObservedProcess {
    /// Creates an observation of a process with the given key and state, and all other fields empty.
    #[must_use]
    pub fn new(key: ProcessKey, state: Option<ProcessState>) -> Self {
        Self {
            key,
            state,
            guest_exit: GuestExit::None,
            error: String::new(),
            certificate: None,
            migration: None,
            can_hand_over: false,
            handover: None,
            uri: String::new(),
            volumes: None,
            went_with_host: false,
            full: Vec::new(),
            seed_read: false,
            stays_frozen: false,
            answers: false,
            stored: None,
            open: Vec::new(),
            nics: Vec::new(),
            memory: ByteCount(0),
            devices: None,
            container: None,
        }
    }

    /// Returns whether the process exists and can accept requests.
    pub(super) fn is_live(&self) -> bool {
        !matches!(self.state, None | Some(ProcessState::Stopped | ProcessState::Failed))
    }

    /// Returns whether the process has not been started yet, and so has no volume open.
    pub(super) fn is_new(&self) -> bool {
        matches!(self.state, Some(ProcessState::Empty | ProcessState::Configured))
    }
}
