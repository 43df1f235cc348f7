//! Tests of reconciling the processes of volumes without a VM.

use super::*;
use crate::command::{ServiceEnd, VolumeCommand};
use crate::{command::TransferEnd, state::TransferKey};
use std::collections::BTreeSet;
use types::{ByteCount, VolumeId};

/// Key of the transfer session that the daemon is working on.
const KEY: TransferKey = TransferKey(7);

fn observed(pool: &Pool, volume: VolumeId, state: impl Into<Option<ProcessState>>) -> ObservedProcess {
    let key = ProcessKey::volume(volume, pool.state.volume(volume).unwrap().epoch);
    ObservedProcess {
        error: "why".into(),
        uri: "nbd://x/data".into(),
        volumes: Some(VolumesDigest::of(&pool.state, &[volume])),
        ..ObservedProcess::new(key, state.into())
    }
}

fn acts(pool: &Pool, me: HostId, observed: &[ObservedProcess]) -> Vec<HostAction> {
    let mut all = reconcile_transfer_sessions(&pool.state, me, &BTreeSet::from([KEY]));
    all.extend(actions(pool, me, observed));
    all
}

#[test]
fn a_service_is_opened_reported_updated_closed_and_cleaned_up() {
    let mut pool = Pool::new(2);
    let (volume, me) = (pool.volume("data"), pool.hosts()[0]);
    let listen = "127.0.0.1:10809".parse().unwrap();
    pool.accept(Command::Volume(VolumeCommand::ServeVolume { volume, host: me, listen }));
    let epoch = pool.state.volume(volume).unwrap().epoch;
    let process = ProcessKey::volume(volume, epoch);
    let open = HostAction::Start { process };
    assert_eq!(acts(&pool, me, &[]), std::slice::from_ref(&open));
    assert_eq!(acts(&pool, pool.hosts()[1], &[]), []);
    assert_eq!(acts(&pool, me, &[observed(&pool, volume, ProcessState::Configured)]), [open]);
    assert_eq!(acts(&pool, me, &[observed(&pool, volume, ProcessState::Starting)]), []);
    let running = observed(&pool, volume, ProcessState::Running);
    let serving = Command::Volume(VolumeCommand::VolumeServing { volume, epoch, uri: "nbd://x/data".into() });
    assert_eq!(acts(&pool, me, std::slice::from_ref(&running)), [HostAction::Report(serving.clone())]);
    pool.accept(serving);
    assert_eq!(acts(&pool, me, std::slice::from_ref(&running)), []);
    let unknown = ObservedProcess { volumes: None, ..running.clone() };
    let digest = VolumesDigest::of(&pool.state, &[volume]);
    assert_eq!(acts(&pool, me, &[unknown]), [HostAction::UpdateVolumes { process, digest }]);

    let ended =
        |end| HostAction::Report(Command::Volume(VolumeCommand::VolumeServiceEnded { volume, epoch, end }));
    let gone = observed(&pool, volume, GONE);
    let died = ended(ServiceEnd::Died { problem: "why".into() });
    assert_eq!(acts(&pool, me, std::slice::from_ref(&gone)), [died]);
    let vanished = ended(ServiceEnd::Died { problem: "its process is gone".into() });
    assert_eq!(acts(&pool, me, &[]), [vanished], "an epoch is never started twice");
    pool.accept(Command::Volume(VolumeCommand::StopServingVolume { volume }));
    assert_eq!(acts(&pool, me, &[running]), [HostAction::Stop { process, mode: types::StopMode::PowerOff }]);
    let closed = ended(ServiceEnd::Closed);
    assert_eq!(acts(&pool, me, std::slice::from_ref(&gone)), std::slice::from_ref(&closed));
    let HostAction::Report(report) = closed else { panic!("it is a report") };
    pool.accept(report);
    assert_eq!(
        acts(&pool, me, &[gone]),
        [HostAction::Destroy { process, reason: DestroyReason::NotPlacedHere }]
    );
}

#[test]
fn a_loan_that_the_daemon_does_not_know_is_ended() {
    let mut pool = Pool::new(1);
    let me = pool.hosts()[0];
    let import = |name: &str, key| {
        Command::Volume(VolumeCommand::ImportVolume {
            name: name.into(),
            size: ByteCount(1 << 20),
            replicas: None,
            host: me,
            key,
        })
    };
    pool.accept(import("known", KEY));
    let reports = |pool: &Pool| {
        let is_report = |action: &HostAction| matches!(action, HostAction::Report(_));
        acts(pool, me, &[]).into_iter().filter(is_report).collect::<Vec<_>>()
    };
    assert_eq!(reports(&pool), []);
    let key = TransferKey(8);
    let crate::Outcome::Volume(volume) = pool.accept(import("forgotten", key)) else { panic!("a volume") };
    let end =
        TransferEnd::Failed { problem: "its client has disconnected, or its daemon was restarted".into() };
    let report = Command::Volume(VolumeCommand::EndTransferSession { volume, key, end });
    assert_eq!(reports(&pool), [HostAction::Report(report.clone())]);
    pool.accept(report);
    assert!(pool.state.volume(volume).is_err(), "an import that did not succeed leaves nothing");
}

#[test]
fn the_next_process_of_a_volume_waits_for_the_one_before() {
    let mut pool = Pool::new(2);
    let (volume, me) = (pool.volume("data"), pool.hosts()[0]);
    let listen = "127.0.0.1:10809".parse().unwrap();
    pool.accept(Command::Volume(VolumeCommand::ServeVolume { volume, host: me, listen }));
    let older = observed(&pool, volume, ProcessState::Running);
    let epoch = older.key.epoch;
    pool.accept(Command::Volume(VolumeCommand::VolumeServing { volume, epoch, uri: String::new() }));
    let end = ServiceEnd::Died { problem: "it did not answer".into() };
    pool.accept(Command::Volume(VolumeCommand::VolumeServiceEnded { volume, epoch, end }));
    // The volume's old process must be destroyed before its new one starts, because both would serve NBD at the same
    // address.
    let destroy = HostAction::Destroy { process: older.key, reason: DestroyReason::NotPlacedHere };
    assert_eq!(acts(&pool, me, &[older]), [destroy]);
    let start = HostAction::Start { process: ProcessKey::volume(volume, epoch.next()) };
    assert_eq!(acts(&pool, me, &[]), [start]);
}
