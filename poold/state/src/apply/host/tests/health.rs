//! Tests of unfenced and impaired hosts.

use crate::alerts::{AlertView, conditions};
use crate::command::{Command, HostCommand, MigrationCommand, PoolCommand, VmCommand};
use crate::fixture::Pool;
use crate::state::{AlertKind, HaPolicy, Impairment, StopMode};
use crate::{capacity::simulate_failure, explain::problem};
use types::{HostId, VmId};

fn with_vm(hosts: usize) -> (Pool, HostId, VmId) {
    let mut pool = Pool::new(hosts);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    (pool, host, vm)
}

/// Disarms and arms the pool, and returns the report that would restore the host's fencing.
fn disarm_and_arm(pool: &mut Pool, host: HostId) -> Command {
    for command in [PoolCommand::HaDisarm, PoolCommand::HaArm] {
        pool.accept(command.into());
        pool.accept(HostCommand::UpdateFencing { host }.into());
    }
    HostCommand::FencingRestored { host, since: pool.state.revision }.into()
}

#[test]
fn the_vm_of_an_unfenced_host_starts_nowhere_else_without_proof() {
    for is_confirmed_dead in [false, true] {
        let (mut pool, host, vm) = with_vm(3);
        let stopping = pool.running_vm("db", host, HaPolicy::Restart);
        let (outdated, restored) = (disarm_and_arm(&mut pool, host), disarm_and_arm(&mut pool, host));
        pool.accept(outdated);
        pool.accept(VmCommand::stop(stopping, StopMode::Clean).into());
        pool.accept(HostCommand::HostLost { host }.into());
        pool.plan();
        assert_eq!([pool.host_of(vm), pool.host_of(stopping)], [Some(host); 2]);
        assert_eq!(pool.reject(VmCommand::stop(vm, StopMode::Force).into()), "MAY_STILL_RUN");
        pool.accept(if is_confirmed_dead { HostCommand::ConfirmDead { host }.into() } else { restored });
        pool.plan();
        assert!(pool.host_of(vm).is_some_and(|other| other != host) && pool.host_of(stopping).is_none());
    }
}

#[test]
fn a_single_host_is_unfenced_until_another_one_joins() {
    let (mut pool, host, _) = with_vm(1);
    pool.accept(HostCommand::UpdateFencing { host }.into());
    assert!(pool.state.unfenced.contains(&host) && !pool.state.is_fencing_outdated(host));
    pool.join(2);
    assert!(pool.state.is_fencing_outdated(host));
    let (mut armed, host, _) = with_vm(3);
    armed.accept(HostCommand::UpdateFencing { host }.into());
    assert!(!armed.state.unfenced.contains(&host), "a late proposal changes nothing");
}

fn alerts(pool: &Pool) -> Vec<AlertKind> {
    conditions(&pool.state, &AlertView::default()).iter().map(|condition| condition.kind).collect()
}

#[test]
fn a_host_that_stays_unfenced_in_an_armed_pool_counts_as_unprotected() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[1];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let unplaced = |pool: &Pool| simulate_failure(&pool.state, &[], vec![host]).reasons.concat();
    let restored = disarm_and_arm(&mut pool, host);
    assert!(unplaced(&pool).contains("not fenced yet"), "{}", unplaced(&pool));
    assert_eq!(alerts(&pool), [AlertKind::HostUnfenced]);
    let unfenced = pool.state.clone();
    pool.accept(restored);
    assert!(unplaced(&pool).is_empty() && alerts(&pool).is_empty());

    pool.state = unfenced;
    pool.accept(HostCommand::HostLost { host }.into());
    assert!(problem(&pool.state, pool.vm(vm), pool.now_ms).unwrap().contains("host confirm-dead h2"));
}

#[test]
fn a_host_with_a_guest_lease_is_not_confirmed_dead_while_it_has_guests_without_one() {
    let (mut pool, host, vm) = with_vm(3);
    let logs = pool.running_vm("logs", host, HaPolicy::None);
    pool.accept(HostCommand::BeginGuestLeases { vms: [(vm, pool.epoch(vm))].into() }.into());
    let since = pool.state.revision;
    pool.accept(HostCommand::HostLost { host }.into());
    let shown = |pool: &Pool| problem(&pool.state, pool.vm(logs), pool.now_ms).unwrap();
    assert!(shown(&pool).contains("may still run") && !shown(&pool).contains("confirm-dead"));
    assert_eq!(pool.reject(HostCommand::ConfirmDead { host }.into()), "HOST_ALIVE");
    assert_eq!(pool.reject(VmCommand::stop(logs, StopMode::Force).into()), "HOST_ALIVE");
    pool.accept(HostCommand::RecoverGuests { host }.into());

    pool.accept(HostCommand::EndGuestLeases { vms: [(vm, since)].into() }.into());
    assert!(shown(&pool).contains("host confirm-dead h1"), "{}", shown(&pool));
    pool.accept(HostCommand::ConfirmDead { host }.into());
    assert_eq!(pool.host_of(logs), None);
}

#[test]
fn a_silent_host_gets_vms_and_replicas_only_as_a_last_resort() {
    let mut pool = Pool::new(4);
    pool.state.settings.timing.host_lost_ms = 300_000;
    let (vm, other) = (pool.stopped_vm("web", HaPolicy::Restart), pool.stopped_vm("db", HaPolicy::Restart));
    let host = pool.state.host_for(pool.vm(vm)).unwrap();
    let source = pool.hosts().into_iter().find(|it| *it != host).unwrap();
    pool.start(other, Some(source));
    pool.runs(other);
    pool.accept(HostCommand::HostSilent { host, silent_ms: 3_000 }.into());
    assert!(alerts(&pool).contains(&AlertKind::HostSilent));
    assert_ne!(pool.state.host_for(pool.vm(vm)), Ok(host));
    assert_ne!(pool.state.migration_target(other), Ok(host));
    for name in ["a", "b", "c", "d"] {
        let volume = pool.volume(name);
        assert!(pool.state.replica_at(pool.state.volume(volume).unwrap(), host).is_none());
    }

    pool.start(vm, Some(host));
    assert!(problem(&pool.state, pool.vm(vm), pool.now_ms).unwrap().contains("does not respond"));
    let (migration, _) = pool.start_migration(other, Some(host));
    let fingerprint = types::CertificateFingerprint([1; 32]);
    pool.accept(MigrationCommand::MigrationSourceReady { migration, fingerprint }.into());
    pool.now_ms += 15 * pool.state.settings.timing.lease_renew_ms;
    pool.plan();
    assert!(
        pool.migration(migration).error.as_ref().is_some_and(|error| error.contains("makes no progress"))
    );
}

fn impair(pool: &mut Pool, host: HostId, impairment: Impairment) {
    pool.accept(HostCommand::SetImpairment { host, impairment, is_present: true }.into());
}

#[test]
fn a_vm_that_is_cut_off_from_storage_migrates_or_restarts_if_another_host_can_run_it() {
    let (mut pool, host, vm) = with_vm(3);
    let without_ha = pool.running_vm("logs", host, HaPolicy::None);
    let escape =
        |pool: &Pool, vm, is_writing| pool.state.escape_storage_cut(pool.vm(vm), is_writing, pool.now_ms);
    assert_eq!(escape(&pool, vm, true), None);
    impair(&mut pool, host, Impairment::StorageCutOff);
    assert_eq!(escape(&pool, without_ha, true), None);
    let migration = escape(&pool, vm, false).unwrap();
    assert!(matches!(migration, Command::Migration(MigrationCommand::QueueMigration { .. })));
    pool.accept(migration);
    let restart = escape(&pool, vm, true).unwrap();
    let before = pool.state.clone();
    pool.hosts()[1..].iter().for_each(|other| impair(&mut pool, *other, Impairment::LogLags));
    assert_eq!(escape(&pool, vm, true), None, "a lagging host gets no VM");
    pool.state = before;
    pool.accept(restart);
    assert!(pool.state.relocate_stranded(pool.vm(vm)).is_some());
}
