//! Converts a process's status into the input of `pool_state::reconcile`.

use crate::supervisor::{MigrationStatus, ProcessEnd, ProcessKey, ProcessView};
use pool_state::reconcile::ObservedHandover;
use pool_state::{
    reconcile::{ObservedMigration, ObservedProcess, ObservedScrub, ObservedScrubState, VolumesDigest},
    state::{ScrubCounts, ScrubCursor},
};
use poold_core::addresses::own_addresses;
use poold_core::convert::record_of_message;
use proto::{
    Epoch, MigrationPart, ProcessState, TaskId, VolumeId, listen::uri_from_elsewhere, v1::VolumeStatus,
};
use std::net::IpAddr;

/// The state that a process reports for a volume that it has closed.
const CLOSED: &str = "closed";

/// Describes a running process. One that has not answered yet counts as starting, so that it is not started again.
/// `own` is this host's address.
pub fn present(process: &ProcessView, volumes: Option<VolumesDigest>, own: IpAddr) -> ObservedProcess {
    let Some(status) = &process.status else {
        return ObservedProcess {
            volumes,
            ..ObservedProcess::new(process.key, Some(ProcessState::Starting))
        };
    };
    let own = std::iter::once(own).chain(std::iter::once_with(own_addresses).flatten());
    ObservedProcess {
        key: process.key,
        state: Some(status.state),
        guest_exit: status.guest_exit,
        error: status.error.clone(),
        certificate: status.certificate,
        can_hand_over: status.can_hand_over,
        handover: status.migration.as_ref().and_then(|it| {
            Some(ObservedHandover { phase: it.handover?, last_sequences: it.last_sequences.clone() })
        }),
        migration: status.migration.as_ref().map(migration),
        uri: status.nbd.as_ref().map(|nbd| uri_from_elsewhere(&nbd.uri, own)).unwrap_or_default(),
        volumes,
        went_with_host: process.goes_with_host,
        full: status.full.clone(),
        seed_read: status.seed_read,
        stays_frozen: status.stays_frozen,
        answers: status.agent_connected,
        stored: status.stored.clone(),
        open: status
            .volumes
            .iter()
            .filter(|it| it.state != CLOSED)
            .map(|it| VolumeId(it.volume_id))
            .collect(),
        nics: status.nic_macs.clone(),
        memory: status.memory,
        devices: None,
        container: status.container.clone(),
    }
}

/// Describes a process that has exited.
pub fn gone(key: ProcessKey, end: &ProcessEnd) -> ObservedProcess {
    let (guest_exit, error) = (end.guest_exit, end.describe());
    let (went_with_host, container) = (end.went_with_host, end.container.clone());
    ObservedProcess { guest_exit, error, went_with_host, container, ..ObservedProcess::new(key, None) }
}

/// Extracts the scrub status from a volume owner's status.
pub fn scrub(volume: &VolumeStatus) -> Option<ObservedScrub> {
    let scrub = volume.scrub.as_ref()?;
    let counts = ScrubCounts { checked: scrub.checked, damaged: scrub.damaged, repaired: scrub.repaired };
    let state = match scrub.state.as_str() {
        "running" => ObservedScrubState::Running,
        "done" => ObservedScrubState::Done(counts),
        _ => ObservedScrubState::Failed { problem: scrub.error.clone() },
    };
    let (volume, epoch) = (VolumeId(volume.volume_id), Epoch(volume.epoch));
    let cursors =
        scrub.cursors.iter().map(|&proto::v1::ScrubCursor { store_id, next_block, checked, repaired }| {
            ScrubCursor { store: proto::StoreId(store_id), next_block, checked, repaired }
        });
    Some(ObservedScrub { volume, epoch, task: TaskId(scrub.task_id), state, cursors: cursors.collect() })
}

fn migration(status: &MigrationStatus) -> ObservedMigration {
    let (migration, error) = (status.id, status.error.clone());
    match status.part {
        MigrationPart::Source(phase) => ObservedMigration::Source {
            migration,
            phase,
            error,
            last_sequences: status.last_sequences.clone(),
            record: status.record.as_ref().map(|record| Box::new(record_of_message(record))),
        },
        MigrationPart::Target(phase) => ObservedMigration::Target { migration, phase, error },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::VmId;
    use std::net::Ipv4Addr;

    const KEY: ProcessKey = ProcessKey::vm(VmId(7), Epoch(2));

    const OWN: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

    #[test]
    fn a_process_that_never_answered_counts_as_starting() {
        let (ending, goes_with_host) = (false, false);
        let silent = ProcessView { key: KEY, pid: 1, status: None, responsive: true, ending, goes_with_host };
        assert_eq!(present(&silent, None, OWN).state, Some(ProcessState::Starting));
    }
}
