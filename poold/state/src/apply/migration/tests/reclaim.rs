//! Tests of reclaim: a migration has committed, but the VM never ran on the target.

use crate::{
    Command,
    command::{HostCommand, IsrChange, MigrationCommand, VolumeCommand},
    fixture::Pool,
    state::{EpochStart, HaPolicy, StartCause},
};
use types::{HostId, MigrationId, ProcessKey, Sequence, VmId};

struct Handed {
    pool: Pool,
    vm: VmId,
    id: MigrationId,
    hosts: Vec<HostId>,
}

fn handed_over() -> Handed {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    let id = pool.committed(vm, hosts[1]);
    Handed { pool, vm, id, hosts }
}

fn reclaim(migration: MigrationId) -> Command {
    Command::Migration(MigrationCommand::MigrationReclaim { migration })
}

#[test]
fn a_vm_whose_target_is_lost_before_it_ran_goes_back_at_the_next_epoch() {
    let Handed { mut pool, vm, id, hosts } = handed_over();
    let (epoch, disk) = (pool.epoch(vm), pool.disk(vm).clone());
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    assert_eq!((pool.host_of(vm), pool.epoch(vm)), (Some(hosts[0]), epoch.next()));
    let back = pool.disk(vm);
    assert_eq!((back.epoch, back.owner.map(|owner| owner.host)), (disk.epoch.next(), Some(hosts[0])));
    let start = EpochStart { epoch: back.epoch, start_seq: Some(Sequence(42)) };
    assert_eq!(back.epoch_history.last(), Some(&start), "it goes on where it was");
    assert!(
        back.isr.iter().all(|member| member.store != hosts[1].into()),
        "the lost replica is not waited for"
    );
    let migration = pool.migration(id);
    assert_eq!((migration.phase.as_str(), migration.outcome.as_str()), ("reclaimed", "failed"));
    assert_eq!(pool.task_state(migration.task), "failed");
    let process = migration.source_process;
    assert_eq!((pool.vm(vm).older_process, pool.vm(vm).start_cause), (Some(process), StartCause::Reclaim));
    assert!(pool.state.may_run(hosts[0], ProcessKey::vm(vm, process)), "its old process is the one");
    assert!(!pool.state.may_run(hosts[0], ProcessKey::vm(vm, pool.epoch(vm))));
    assert_eq!(pool.vm_state(vm), "recovering");
    assert_eq!(pool.reject(reclaim(id)), "MIGRATION_ENDED");
    pool.runs(vm);
    assert_eq!(pool.vm_state(vm), "running");
}

#[test]
fn a_vm_that_may_have_run_at_the_target_does_not_go_back() {
    let Handed { mut pool, vm, id, .. } = handed_over();
    pool.runs(vm);
    assert_eq!(pool.reject(reclaim(id)), "MAY_HAVE_ARRIVED");
    // Check that the source can't take the VM back after a change to a disk's in-sync set, which shows that the target
    // had already activated the volume.
    let Handed { mut pool, vm, id, hosts } = handed_over();
    let disk = pool.disk(vm).clone();
    let member = disk.isr.iter().find(|member| member.store != hosts[1].into()).cloned().unwrap();
    pool.accept(Command::Volume(VolumeCommand::RemoveFromIsr(IsrChange {
        volume: disk.id,
        epoch: disk.epoch,
        isr_version: disk.isr_version,
        store: member.store,
        incarnation: member.incarnation,
    })));
    assert_eq!(pool.reject(reclaim(id)), "MAY_HAVE_ARRIVED");
    let epoch = pool.epoch(vm);
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    assert_eq!(pool.epoch(vm), epoch, "it waits for its recovery, which boots it");
}

#[test]
fn a_vm_goes_back_only_after_the_commit_and_to_a_host_that_is_up() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    let id = pool.copying(vm, hosts[1]);
    assert_eq!(pool.reject(reclaim(id)), "WRONG_PHASE");
    let commit = pool.commit(id);
    pool.accept(commit);
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    assert_eq!(pool.reject(reclaim(id)), "HOST_NOT_UP");
}

#[test]
fn a_process_that_has_a_vm_back_is_older_only_until_the_next_placement() {
    let Handed { mut pool, vm, id, hosts } = handed_over();
    pool.accept(reclaim(id));
    pool.runs(vm);
    let next = pool.committed(vm, hosts[2]);
    assert_eq!(pool.vm(vm).older_process, None);
    pool.runs(vm);
    assert_eq!(pool.reject(reclaim(next)), "MAY_HAVE_ARRIVED");
}

#[test]
fn a_deposed_target_gets_the_least_time_and_no_vm_returns_to_a_silent_source() {
    let Handed { mut pool, id, hosts, .. } = handed_over();
    let timeouts = |pool: &Pool| {
        [(0, true), (2, true), (0, false), (2, false)].map(|(host, is_deposed)| {
            pool.state.handover_timeout_ms(pool.state.migration(id).unwrap(), hosts[host], is_deposed)
        })
    };
    assert_eq!(timeouts(&pool), [500, 500, 3_000, 5_000].map(Some));
    pool.accept(HostCommand::HostSilent { host: hosts[0], silent_ms: 1 }.into());
    assert_eq!(timeouts(&pool), [Some(500), None, Some(3_000), None]);
}
