//! Tests of unfenced and impaired hosts.

use crate::command::{Command, HostCommand, MigrationCommand, PoolCommand, VmCommand};
use crate::fixture::Pool;
use crate::state::{HaPolicy, Impairment, StopMode};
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
