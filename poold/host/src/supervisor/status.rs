//! Typed form of a VM process's status. This is the only place that parses its state strings.
//!
//! The process may be of another release. An unrecognized string becomes `Unknown`, and the process is left alone.

use pool_state::{
    command::LastSequence,
    reconcile::ObservedMemory,
    state::{ContainerStatus, StoredDisk},
};
use poold_core::convert::container_status;
use proto::{
    ByteCount, CertificateFingerprint, GuestExit, MacAddress, MigrationId, MigrationPart, ProcessState,
    Sequence, VolumeId,
    process::{HandoverPhase, MemoryPhase, SourcePhase},
    v1::{
        MachineStatus, MigrationRecord, MigrationState, NbdStatus, NicStatus, StoredMemoryStatus,
        VolumeSequence, VolumeStatus,
    },
};

/// The last status that a process has reported.
#[derive(Debug, Clone, PartialEq)]
pub struct ProcessStatus {
    /// The run state that the VM or volume process reported.
    pub state: ProcessState,
    /// How the guest has exited.
    pub guest_exit: GuestExit,
    /// Why the process can't continue or the guest has exited; empty otherwise.
    pub error: String,
    /// Whether the process has been configured with its VM or volume.
    pub is_configured: bool,
    /// Lease deadline in nanoseconds on CLOCK_BOOTTIME, or 0 if the process never had a lease or needs none.
    pub lease_deadline_ns: u64,
    /// Revision as of which the process depends on the lease; `None` if its release always does.
    pub fenced_revision: Option<u64>,
    /// The certificate that the process presents to its migration peer.
    pub certificate: Option<CertificateFingerprint>,
    /// Whether the process can be the source of an armed migration.
    pub can_hand_over: bool,
    /// Whether the process keeps the addresses of its last network policy.
    pub keeps_peers: bool,
    /// Status of the most recent migration in which the process was the source or the target.
    pub migration: Option<MigrationStatus>,
    /// Status of the process's volumes.
    pub volumes: Vec<VolumeStatus>,
    /// Status of the process's NBD export.
    pub nbd: Option<NbdStatus>,
    /// IP addresses observed from the guest, on networks where the pool assigns none.
    pub nics: Vec<NicStatus>,
    /// Volumes whose writes are blocked for lack of space.
    pub full: Vec<VolumeId>,
    /// Whether the guest has read its seed disk since it booted.
    pub seed_read: bool,
    /// Whether the guest has not confirmed that its file systems were thawed after a snapshot.
    pub stays_frozen: bool,
    /// Whether the guest agent is connected.
    pub agent_connected: bool,
    /// Status of saving or restoring the guest's memory through a volume.
    pub stored: Option<ObservedMemory>,
    /// MAC addresses of the NICs on the VM's PCI bus.
    pub nic_macs: Vec<MacAddress>,
    /// Current size of the guest's memory.
    pub memory: ByteCount,
    /// The last report of a container's agent.
    pub container: Option<ContainerStatus>,
}

/// A process's status in a migration.
#[derive(Debug, Clone, PartialEq)]
pub struct MigrationStatus {
    pub id: MigrationId,
    /// The process's role in the migration, and its phase.
    pub part: MigrationPart,
    /// Why the process aborted the migration; empty if it didn't.
    pub error: String,
    /// Sequence number of the last write to each disk. The migration source reports these once it has paused the VM.
    pub last_sequences: Vec<LastSequence>,
    /// The source's statistics of the migration.
    pub record: Option<MigrationRecord>,
    /// Set once the source has released the guest.
    pub handover: Option<HandoverPhase>,
}

impl From<MachineStatus> for ProcessStatus {
    fn from(message: MachineStatus) -> Self {
        Self {
            state: ProcessState::of_word(&message.state),
            guest_exit: GuestExit::of_word(&message.guest_exit),
            error: message.error,
            is_configured: message.vm_id != 0 || message.volume_id != 0,
            lease_deadline_ns: message.lease_deadline_boottime_ns,
            fenced_revision: message.fenced_revision,
            certificate: fingerprint(&message.certificate_sha256),
            can_hand_over: message.can_hand_over,
            keeps_peers: message.keeps_peers,
            migration: message.migration.and_then(MigrationStatus::of_message),
            volumes: message.volumes,
            nbd: message.nbd,
            container: message.container.and_then(container_status::parse),
            nics: message.nics,
            full: message.full_volumes.into_iter().map(VolumeId).collect(),
            memory: ByteCount(message.memory_bytes),
            seed_read: message.seed.is_some_and(|seed| seed.reads > 0),
            stored: message.memory.as_ref().map(stored_memory),
            agent_connected: message.agent.as_ref().is_some_and(|agent| agent.state == "connected"),
            stays_frozen: message.agent.is_some_and(|agent| agent.is_stuck),
            nic_macs: message
                .cards
                .iter()
                .filter_map(|mac| mac.as_slice().try_into().ok())
                .map(MacAddress)
                .collect(),
        }
    }
}

fn stored_memory(message: &StoredMemoryStatus) -> ObservedMemory {
    let disk = |disk: &VolumeSequence| StoredDisk {
        volume: VolumeId(disk.volume_id),
        last: Sequence(disk.sequence),
    };
    ObservedMemory {
        volume: VolumeId(message.volume_id),
        phase: MemoryPhase::of_word(&message.phase),
        error: message.error.clone(),
        disks: message.disks.iter().map(disk).collect(),
    }
}

impl MigrationStatus {
    /// Converts the wire message. Returns `None` for a role or phase that this release does not know.
    fn of_message(message: MigrationState) -> Option<Self> {
        let last = |last: &VolumeSequence| LastSequence {
            volume: VolumeId(last.volume_id),
            sequence: Sequence(last.sequence),
        };
        Some(Self {
            id: MigrationId(message.migration_id),
            part: MigrationPart::of_words(&message.role, &message.phase)?,
            error: message.error,
            last_sequences: message.last_sequences.iter().map(last).collect(),
            record: message.record,
            handover: (!message.handover.is_empty()).then(|| HandoverPhase::of_word(&message.handover)),
        })
    }

    /// Returns whether the VM has migrated away from this process.
    pub fn has_left(&self) -> bool {
        self.part == MigrationPart::Source(SourcePhase::Done)
    }
}

impl ProcessStatus {
    /// Returns whether this status is older than `known`. Responses and streams can arrive out of order, but migration
    /// ids increase, a process never forgets its last migration, and phases only advance.
    pub(super) fn is_overtaken_by(&self, known: &Self) -> bool {
        let rank = |migration: &MigrationStatus| {
            (
                migration.id,
                migration.part.rank(),
                migration.handover.map(|phase| phase != HandoverPhase::Released),
            )
        };
        match (&self.migration, &known.migration) {
            (Some(new), Some(known)) => rank(new) < rank(known),
            (None, Some(_)) => true,
            (_, None) => false,
        }
    }
}

/// Converts 32 bytes to a fingerprint; any other length yields `None`.
pub fn fingerprint(bytes: &[u8]) -> Option<CertificateFingerprint> {
    bytes.try_into().ok().map(CertificateFingerprint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(migration_id: u64, phase: &str) -> ProcessStatus {
        let migration = MigrationState {
            migration_id,
            role: "source".to_owned(),
            phase: phase.to_owned(),
            last_sequences: vec![VolumeSequence { volume_id: 3, sequence: 44 }],
            ..MigrationState::default()
        };
        let message = MachineStatus {
            state: "paused".to_owned(),
            migration: Some(migration),
            ..MachineStatus::default()
        };
        message.into()
    }

    #[test]
    fn an_answer_with_an_earlier_phase_or_migration_is_overtaken() {
        let is_overtaken = |new: &ProcessStatus, known: &ProcessStatus| new.is_overtaken_by(known);
        let nothing = ProcessStatus::from(MachineStatus::default());
        assert!(is_overtaken(&status(1, "copying"), &status(1, "paused")));
        assert!(!is_overtaken(&status(1, "paused"), &status(1, "copying")));
        assert!(!is_overtaken(&status(2, "copying"), &status(1, "done")), "the next migration begins anew");
        assert!(is_overtaken(&status(1, "done"), &status(2, "copying")), "a late word about the one before");
        assert!(is_overtaken(&nothing, &status(1, "copying")), "from before it began");
        assert!(!is_overtaken(&status(1, "copying"), &nothing));
    }

    #[test]
    fn a_paused_source_carries_its_last_sequences() {
        let status = status(9, "paused");
        assert_eq!(status.state, ProcessState::Paused);
        let migration = status.migration.unwrap();
        assert_eq!(
            (migration.id, migration.part),
            (MigrationId(9), MigrationPart::Source(SourcePhase::Paused))
        );
        assert_eq!(migration.last_sequences, [LastSequence { volume: VolumeId(3), sequence: Sequence(44) }]);
    }

    #[test]
    fn a_process_without_its_configuration_is_new_in_all_releases_and_a_later_word_is_unknown() {
        let state = |word: &str| {
            ProcessStatus::from(MachineStatus { state: word.to_owned(), ..MachineStatus::default() }).state
        };
        assert_eq!(["", "empty"].map(state), [ProcessState::Empty; 2]);
        assert_eq!(state("suspended"), ProcessState::Unknown);
    }

    #[test]
    fn a_fingerprint_of_another_length_is_none() {
        assert_eq!(fingerprint(&[1; 32]), Some(CertificateFingerprint([1; 32])));
        assert_eq!(fingerprint(&[1; 31]), None);
    }
}
