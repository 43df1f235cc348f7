//! Tests of reconciling the VMs that are placed on a host.

use super::*;
use crate::{
    Outcome,
    command::{HostCommand, RestartCause, StopReason, VmCommand},
    limits::RESTARTS_MAX,
    state::{Desired, StopMode},
};

#[test]
fn a_lack_of_space_is_reported_once_and_so_is_its_end() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    let disk = pool.disk(vm).id;
    for full in [vec![disk], Vec::new()] {
        let seen = |pool: &Pool| {
            let running = process(pool, vm, ProcessState::Running);
            ObservedProcess { full: full.clone(), ..running }
        };
        let told = report(&pool, host, &[seen(&pool)]);
        let (epoch, volumes) = (pool.epoch(vm), full.clone());
        assert_eq!(told, Command::Vm(VmCommand::VmShortOfSpace { vm, epoch, volumes }));
        pool.accept(told);
        assert_eq!(actions(&pool, host, &[seen(&pool)]), []);
    }
}

#[test]
fn a_guest_that_has_read_its_seed_disk_is_reported_once() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let create = pool.create_vm_with("web", |spec| spec.seed = Some(Box::default()));
    let Outcome::Vm(vm) = pool.accept(create) else { panic!("a creation answers with its VM") };
    pool.start(vm, Some(host));
    pool.runs(vm);
    let running = process(&pool, vm, ProcessState::Running);
    assert_eq!(actions(&pool, host, std::slice::from_ref(&running)), []);
    let seen = [ObservedProcess { seed_read: true, ..running }];
    let told = report(&pool, host, &seen);
    assert_eq!(told, Command::Vm(VmCommand::VmSeedRead { vm, epoch: pool.epoch(vm) }));
    pool.accept(told);
    assert_eq!(actions(&pool, host, &seen), []);
}

#[test]
fn a_placed_vm_without_a_process_is_started_and_then_reported() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    pool.start(vm, Some(hosts[0]));
    let epoch = pool.epoch(vm);
    assert_eq!(actions(&pool, hosts[0], &[]), [HostAction::Start { process: ProcessKey::vm(vm, epoch) }]);
    assert_eq!(actions(&pool, hosts[1], &[]), []);
    let configured = process(&pool, vm, ProcessState::Configured);
    assert_eq!(
        actions(&pool, hosts[0], &[configured]),
        [HostAction::Start { process: ProcessKey::vm(vm, epoch) }]
    );
    let starting = process(&pool, vm, ProcessState::Starting);
    assert_eq!(actions(&pool, hosts[0], &[starting]), []);
    let running = process(&pool, vm, ProcessState::Running);
    assert_eq!(
        report(&pool, hosts[0], std::slice::from_ref(&running)),
        Command::Vm(VmCommand::VmRunning { vm, epoch })
    );
    pool.runs(vm);
    assert_eq!(actions(&pool, hosts[0], &[running]), []);
}

/// Reports that the VM's process could not be started, and returns whether the pool still wants the VM to run.
fn survives(pool: &mut Pool, vm: VmId, failure: StartFailure) -> bool {
    let workload = pool.state.workload(key(pool, vm).subject).unwrap();
    let command = start_failed(&workload, failure, "no space".to_owned());
    pool.accept(command);
    pool.vm(vm).desired == Desired::Running
}

#[test]
fn a_restart_that_cannot_be_started_follows_the_restart_policy() {
    let attempts = |ha, failure| {
        let (mut pool, _, vm) = with_vm(ha);
        let expect_epoch = pool.epoch(vm);
        pool.accept(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause: RestartCause::GuestReboot }));
        (0..50).take_while(|_| survives(&mut pool, vm, failure)).count()
    };
    assert_eq!(attempts(HaPolicy::Restart, StartFailure::Spawn), 50);
    assert_eq!(attempts(HaPolicy::Restart, StartFailure::Setup), RESTARTS_MAX as usize);
    assert_eq!(attempts(HaPolicy::None, StartFailure::Spawn), 0);
    assert_eq!(attempts(HaPolicy::None, StartFailure::Setup), 0);
}

#[test]
fn a_first_start_that_fails_is_not_retried() {
    for failure in [StartFailure::Spawn, StartFailure::Setup] {
        let mut pool = Pool::new(1);
        let vm = pool.stopped_vm("web", HaPolicy::Restart);
        pool.start(vm, None);
        assert!(!survives(&mut pool, vm, failure));
        assert_eq!(pool.vm(vm).problem.as_deref(), Some("no space"));
    }
}

#[test]
fn a_start_waits_for_its_back_off_and_for_the_host_to_be_up() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    for _ in 0..2 {
        let expect_epoch = pool.epoch(vm);
        pool.accept(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause: RestartCause::ProcessDied }));
    }
    assert_eq!(actions(&pool, host, &[]), []);
    pool.now_ms = pool.vm(vm).not_before_ms;
    let start = HostAction::Start { process: key(&pool, vm) };
    assert_eq!(actions(&pool, host, &[]), std::slice::from_ref(&start));
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    assert_eq!(actions(&pool, host, &[]), []);
    pool.accept(Command::Host(HostCommand::HostReturned { host }));
    assert_eq!(actions(&pool, host, &[]), [start]);
}

#[test]
fn an_older_copy_is_ended_before_the_next_epoch_begins() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    let older = process(&pool, vm, ProcessState::Running);
    let elsewhere = pool.hosts()[1];
    // Fail the VM over to another host and back. Its original process still exists, because the first host was only
    // unreachable.
    for (lost, target) in [(host, elsewhere), (elsewhere, host)] {
        pool.accept(Command::Host(HostCommand::HostLost { host: lost }));
        let expect_epoch = pool.epoch(vm);
        pool.accept(Command::Vm(VmCommand::RecoverVm { vm, expect_epoch, host: target }));
        pool.accept(Command::Host(HostCommand::HostReturned { host: lost }));
    }
    let (epoch, reason) = (older.key.epoch, DestroyReason::NotPlacedHere);
    let end = HostAction::Destroy { process: ProcessKey::vm(vm, epoch), reason };
    assert_eq!(actions(&pool, host, std::slice::from_ref(&older)), [end], "and nothing else yet");
    let start = HostAction::Start { process: key(&pool, vm) };
    assert_eq!(actions(&pool, host, &[]), [start]);
}

#[test]
fn an_epoch_is_never_started_twice() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    pool.start(vm, None);
    let expect_epoch = pool.epoch(vm);
    let died = Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause: RestartCause::ProcessDied });
    let gone = process(&pool, vm, GONE);
    assert_eq!(report(&pool, host, std::slice::from_ref(&gone)), died, "it died before it was seen to run");
    pool.runs(vm);
    assert_eq!(report(&pool, host, &[]), died, "it ran, and even its directory is gone");
    pool.accept(died);
    let epoch = pool.epoch(vm);
    let clean_up = HostAction::Destroy {
        process: ProcessKey::vm(vm, expect_epoch),
        reason: DestroyReason::NotPlacedHere,
    };
    assert_eq!(
        actions(&pool, host, &[gone]),
        [clean_up, HostAction::Start { process: ProcessKey::vm(vm, epoch) }]
    );
}

#[test]
fn a_process_that_no_placement_is_about_is_destroyed() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    let running = process(&pool, vm, ProcessState::Running);
    let epoch = running.key.epoch;
    let elsewhere = pool.hosts()[1];
    let not_here =
        HostAction::Destroy { process: ProcessKey::vm(vm, epoch), reason: DestroyReason::NotPlacedHere };
    assert_eq!(actions(&pool, elsewhere, std::slice::from_ref(&running)), std::slice::from_ref(&not_here));
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    pool.accept(Command::Vm(VmCommand::RecoverVm { vm, expect_epoch: epoch, host: elsewhere }));
    assert_eq!(actions(&pool, host, std::slice::from_ref(&running)), [not_here]);
    let recovered = pool.epoch(vm);
    pool.accept(Command::Vm(VmCommand::VmStopped { vm, epoch: recovered, reason: StopReason::Poweroff }));
    pool.accept(Command::Vm(VmCommand::DeleteVm { vm }));
    let deleted = HostAction::Destroy { process: ProcessKey::vm(vm, epoch), reason: DestroyReason::Deleted };
    assert_eq!(actions(&pool, host, &[running]), [deleted]);
}

#[test]
fn the_end_of_a_guest_is_reported_by_its_kind_and_the_policy() {
    let expect = |ha, state, guest_exit| {
        let (pool, host, vm) = with_vm(ha);
        let ended = ObservedProcess { guest_exit, error: "disk".into(), ..process(&pool, vm, state) };
        match report(&pool, host, &[ended]) {
            Command::Vm(VmCommand::VmStopped { reason, .. }) => format!("stopped {reason:?}"),
            Command::Vm(VmCommand::RestartVm { cause, .. }) => format!("restart {cause:?}"),
            Command::Vm(VmCommand::VmFailed { problem, .. }) => format!("failed {problem}"),
            other => panic!("{other:?}"),
        }
    };
    use HaPolicy::{None as NoHa, Restart};
    assert_eq!(expect(Restart, Some(ProcessState::Stopped), GuestExit::Poweroff), "stopped Poweroff");
    assert_eq!(expect(NoHa, Some(ProcessState::Stopped), GuestExit::Reboot), "restart GuestReboot");
    assert_eq!(expect(Restart, Some(ProcessState::Stopped), GuestExit::Crash), "restart GuestCrash");
    assert_eq!(expect(NoHa, Some(ProcessState::Stopped), GuestExit::Crash), "stopped Crash");
    assert_eq!(expect(Restart, GONE, GuestExit::None), "restart ProcessDied");
    assert_eq!(expect(NoHa, GONE, GuestExit::None), "stopped ProcessDied");
    assert_eq!(
        expect(Restart, Some(ProcessState::Failed), GuestExit::None),
        "restart Failed { problem: \"disk\" }"
    );
    assert_eq!(expect(NoHa, Some(ProcessState::Failed), GuestExit::None), "failed disk");
}

#[test]
fn a_first_start_that_fails_is_told_at_once() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    pool.start(vm, None);
    let failed = ObservedProcess { error: "no kernel".into(), ..process(&pool, vm, ProcessState::Failed) };
    let epoch = pool.epoch(vm);
    assert_eq!(
        report(&pool, host, &[failed]),
        Command::Vm(VmCommand::VmFailed { vm, epoch, problem: "no kernel".into() })
    );
}

#[test]
fn a_stop_is_carried_out_and_its_end_reported() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Force)));
    let epoch = pool.epoch(vm);
    for state in [ProcessState::Running, ProcessState::Paused, ProcessState::Fenced, ProcessState::Starting] {
        let seen = process(&pool, vm, state);
        assert_eq!(
            actions(&pool, host, &[seen]),
            [HostAction::Stop { process: ProcessKey::vm(vm, epoch), mode: types::StopMode::Kill }]
        );
    }
    let stopped = Command::Vm(VmCommand::VmStopped { vm, epoch, reason: StopReason::Requested });
    assert_eq!(report(&pool, host, &[]), stopped);
    for state in [GONE, Some(ProcessState::Stopped), Some(ProcessState::Failed)] {
        assert_eq!(report(&pool, host, &[process(&pool, vm, state)]), stopped);
    }
}

#[test]
fn a_reboot_stops_the_process_and_its_end_starts_the_vm_again() {
    for ha in [HaPolicy::Restart, HaPolicy::None] {
        let (mut pool, host, vm) = with_vm(ha);
        pool.accept(Command::Vm(VmCommand::RebootVm { vm, mode: StopMode::Clean }));
        let epoch = pool.epoch(vm);
        let running = process(&pool, vm, ProcessState::Running);
        assert_eq!(
            actions(&pool, host, std::slice::from_ref(&running)),
            [HostAction::Stop { process: ProcessKey::vm(vm, epoch), mode: types::StopMode::Shutdown }]
        );
        let again =
            Command::Vm(VmCommand::RestartVm { vm, expect_epoch: epoch, cause: RestartCause::Requested });
        assert_eq!(report(&pool, host, &[]), again);
        for state in [GONE, Some(ProcessState::Stopped), Some(ProcessState::Failed)] {
            assert_eq!(report(&pool, host, &[process(&pool, vm, state)]), again);
        }
        pool.accept(again);
        assert_eq!((pool.vm(vm).reboot, pool.vm(vm).failures, &pool.vm(vm).problem), (None, 0, &None));
    }
}

#[test]
fn a_pause_and_its_end_are_carried_out() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    let running = process(&pool, vm, ProcessState::Running);
    let paused = process(&pool, vm, ProcessState::Paused);
    pool.accept(Command::Vm(VmCommand::PauseVm { vm }));
    assert_eq!(
        actions(&pool, host, std::slice::from_ref(&running)),
        [HostAction::Pause { process: key(&pool, vm) }]
    );
    assert_eq!(actions(&pool, host, std::slice::from_ref(&paused)), []);
    pool.accept(Command::Vm(VmCommand::ResumeVm { vm }));
    assert_eq!(pool.vm(vm).desired, Desired::Running);
    assert_eq!(actions(&pool, host, &[paused]), [HostAction::Resume { process: key(&pool, vm) }]);
    assert_eq!(actions(&pool, host, &[running]), []);
}

#[test]
fn a_fenced_process_is_left_to_its_lease() {
    let (pool, host, vm) = with_vm(HaPolicy::Restart);
    let fenced = process(&pool, vm, ProcessState::Fenced);
    assert_eq!(actions(&pool, host, &[fenced]), []);
}

#[test]
fn changed_replica_sets_are_handed_over_until_the_process_has_them() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    let before = process(&pool, vm, ProcessState::Running);
    let replica = pool.hosts()[2];
    pool.serve(replica, 1);
    let digest = VolumesDigest::of(&pool.state, &pool.vm(vm).running_spec().volumes().collect::<Vec<_>>());
    assert_ne!(before.volumes, Some(digest));
    assert_eq!(
        actions(&pool, host, &[before]),
        [HostAction::UpdateVolumes { process: key(&pool, vm), digest }]
    );
    let unknown = ObservedProcess { volumes: None, ..process(&pool, vm, ProcessState::Running) };
    assert_eq!(
        actions(&pool, host, &[unknown]),
        [HostAction::UpdateVolumes { process: key(&pool, vm), digest }]
    );
    assert_eq!(actions(&pool, host, &[process(&pool, vm, ProcessState::Running)]), []);
}

/// A process that reports an unknown state belongs to a newer release, so the reconciler leaves it alone until its VM
/// is to be stopped.
#[test]
fn a_process_in_a_state_of_a_later_release_is_left_alone_until_it_is_to_end() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    let unknown = process(&pool, vm, ProcessState::Unknown);
    assert_eq!(actions(&pool, host, std::slice::from_ref(&unknown)), []);
    pool.accept(Command::Vm(VmCommand::PauseVm { vm }));
    assert_eq!(actions(&pool, host, std::slice::from_ref(&unknown)), []);
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
    let stop = HostAction::Stop { process: key(&pool, vm), mode: types::StopMode::Shutdown };
    assert_eq!(actions(&pool, host, &[unknown]), [stop]);
}

#[test]
fn a_vm_starts_again_with_its_machine_whatever_its_policy_for_losses_is() {
    for ha in [HaPolicy::None, HaPolicy::Restart] {
        let (mut pool, host, vm) = with_vm(ha);
        let expect_epoch = pool.epoch(vm);
        // Test both cases: the host lost power, or it shut the guest down during its own shutdown.
        for guest_exit in [GuestExit::None, GuestExit::Poweroff] {
            let ended = ObservedProcess { went_with_host: true, guest_exit, ..process(&pool, vm, GONE) };
            let cause = RestartCause::Requested;
            let restart = Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause });
            assert_eq!(report(&pool, host, &[ended]), restart);
        }
        pool.accept(report(
            &pool,
            host,
            &[ObservedProcess { went_with_host: true, ..process(&pool, vm, GONE) }],
        ));
        assert_eq!(
            actions(&pool, host, &[]),
            [HostAction::Start { process: key(&pool, vm) }],
            "at its own host"
        );
        // Check that a VM is not restarted after its host's reboot if an operator has stopped it in the meantime.
        pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
        let ended = ObservedProcess { went_with_host: true, ..process(&pool, vm, GONE) };
        let stopped = report(&pool, host, &[ended]);
        assert!(matches!(stopped, Command::Vm(VmCommand::VmStopped { reason: StopReason::Requested, .. })));
    }
}

#[test]
fn a_guest_whose_power_was_cut_at_an_orderly_stop_is_reported() {
    let reason = |mode, guest_exit| {
        let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
        pool.accept(Command::Vm(VmCommand::stop(vm, mode)));
        match report(&pool, host, &[ObservedProcess { guest_exit, ..process(&pool, vm, GONE) }]) {
            Command::Vm(VmCommand::VmStopped { reason, .. }) => reason,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(reason(StopMode::Clean, GuestExit::PowerCut), StopReason::PowerCut);
    assert_eq!(reason(StopMode::Clean, GuestExit::Poweroff), StopReason::Poweroff);
    assert_eq!(
        reason(StopMode::Force, GuestExit::PowerCut),
        StopReason::Requested,
        "nobody was asked to shut down"
    );
}
