//! Tests of the snapshots that are held for backups.

use super::*;
use crate::{
    Seed,
    apply::vm::tests::{
        clone::settle_for,
        pc::{windows, with_qemu},
        snapshots::stop,
        suspend::saved,
    },
    command::{
        ChosenCopy, ChosenSnapshot, HostCommand, PoolCommand, RecoverVolume, VmCommand, VolumeCommand,
    },
    limits::{SERVICES_PER_HOST_MAX, VOLUME_DEPTH_MAX},
    recovery::{Recovery, recover},
    state::{DiskCloning, FIRST_HOST, StoreSpace},
};
use types::{ByteCount, Epoch, VmSnapshotId};

#[test]
fn one_hidden_snapshot_keeps_backups_incremental_across_migration_shutdown_and_revert() {
    let (mut pool, vm) = with_vm();
    let own = VmSnapshotId(pool.begun(VmCommand::snapshot(vm, "own".into(), true)).0);
    pool.back_up(vm);
    let (migration, _) = pool.start_migration(vm, None);
    let task = pool.begin_backup(vm);
    assert_eq!(pool.state.job_obstacle(task, pool.now_ms).unwrap(), "vm web is migrating");
    pool.finish(migration);
    stop(&mut pool, vm);
    pool.settled(VmCommand::RevertVm { snapshot: own, only_common: false });
    assert!(matches!(pool.job(task).work, BackupWork::Save { read_all: false, .. }));
    pool.succeed(task);
    let hidden: Vec<_> =
        pool.state.snapshots.values().filter(|it| !pool.state.is_whole(it)).map(|it| it.id).collect();
    let snapshot = pool.state.resolve_snapshot("web-disk@_backup-nas").unwrap().id;
    assert_eq!(hidden, [snapshot]);
    assert_eq!(pool.reject(VolumeCommand::RevertVolume { snapshot }.into()), "SNAPSHOT_OF_BACKUP");
    pool.settled(VolumeCommand::DeleteSnapshot { snapshot });
    assert_eq!(pool.repository().base, None);
}

#[test]
fn no_stage_of_a_backup_blocks_a_user_or_leaves_a_snapshot() {
    let mut pool = with_qemu(3);
    pool.accept(pool.add_target("nas"));
    let (vm, _) = windows(&mut pool, "desk");
    let snapshot = VmSnapshotId(pool.begun(VmCommand::snapshot(vm, "own".into(), true)).0);
    let (volume, part) = (pool.disk(vm).id, pool.disk(vm).snapshots[0]);
    pool.back_up(vm);
    assert_eq!(pool.repository().base.as_ref().unwrap().disks.len(), 2, "the firmware volume is included");
    pool.accept(pool.run_backup(BackupSource::Vm(vm)));
    let task = TaskId(pool.state.revision);
    let actions: [(Command, usize); 11] = [
        (VmCommand::RevertVm { snapshot, only_common: false }.into(), 2),
        (VolumeCommand::RevertVolume { snapshot: part }.into(), 2),
        (VolumeCommand::ResizeVolume { volume, size: ByteCount(1 << 38) }.into(), 2),
        (
            VolumeCommand::ServeVolume { volume, host: FIRST_HOST, listen: "127.0.0.1:1".parse().unwrap() }
                .into(),
            2,
        ),
        (VmCommand::CloneVm { vm, name: "twin".into(), disks: DiskCloning::Linked }.into(), 2),
        (VmCommand::start(vm, None).into(), 2),
        (PoolCommand::CancelTask { task }.into(), 2),
        (pool.set_vm(vm, |spec| spec.vcpus = 1), 2),
        (VmCommand::DeleteVm { vm }.into(), 0),
        (VmCommand::DeleteVmWithDisks { vm }.into(), 0),
        (BackupCommand::RemoveTarget { target: pool.target() }.into(), 0),
    ];
    while !settle_for(&mut pool, 1) {
        let stage = pool.state.clone();
        for (action, held) in &actions {
            pool.settled(action.clone());
            if pool.state.vms.get(&vm).is_some_and(|vm| vm.placement.is_some()) {
                pool.settled(VmCommand::VmRunning { vm, epoch: pool.epoch(vm) });
            }
            if pool.task_state(task) != "cancelled" {
                pool.succeed(task);
            }
            assert_eq!(
                pool.state.snapshots.values().filter(|it| it.purpose.is_held()).count(),
                *held,
                "{action:?}"
            );
            pool.state = stage.clone();
        }
    }
}

#[test]
fn all_disks_of_a_stopped_vm_are_open_during_its_backup_and_may_be_deleted() {
    let mut pool = Pool::new(1);
    pool.accept(pool.add_target("nas"));
    let disks: Vec<_> =
        (0..=SERVICES_PER_HOST_MAX).map(|number| pool.volume(&format!("d{number}"))).collect();
    pool.accept(pool.create_vm("big", disks.clone(), HaPolicy::None));
    let vm = VmId(pool.state.revision);
    pool.back_up(vm);
    assert_eq!(pool.state.services_on(FIRST_HOST).count(), 0);
    let task = pool.begin_backup(vm);
    assert_eq!(
        (pool.state.services_on(FIRST_HOST).count(), pool.state.background_services_on(FIRST_HOST)),
        (disks.len(), 0)
    );
    pool.accept(pool.set_vm(vm, |spec| spec.disks.clear()));
    pool.accept(VolumeCommand::DeleteVolume { volume: disks[0] }.into());
    assert_eq!(pool.reject(pool.success(task, &[]).into()), "BACKUP_ATTEMPT_ENDED");
    settle(&mut pool);
    assert!(
        pool.job(task)
            .capture
            .as_ref()
            .is_some_and(|capture| capture.disks.is_empty() && capture.spec.is_some())
    );
    pool.succeed(task);
    assert!(pool.state.snapshots.is_empty());
}

#[test]
fn no_unreported_snapshot_operation_comes_between_saved_memory_and_its_disk() {
    let (mut pool, vm) = with_vm();
    pool.accept(pool.run_backup(BackupSource::Vm(vm)));
    let task = TaskId(pool.state.revision);
    pool.plan();
    pool.plan();
    pool.accept(VmCommand::SuspendVm { vm }.into());
    assert_eq!((pool.state.snapshots.len(), pool.state.work_for(pool.disk(vm))), (1, None));
    pool.accept(saved(&pool, vm));
    pool.plan();
    let wake = Command::Vm(VmCommand::WakeVm { vm, host: None, discard: false });
    assert_eq!(pool.reject(wake.clone()), "SNAPSHOT_IN_PROGRESS");
    settle(&mut pool);
    assert_eq!(pool.job(task).capture.as_ref().unwrap().not_frozen.as_deref(), Some("the VM is suspended"));
    pool.succeed(task);
    pool.back_up(vm);
    let task = pool.begin_backup(vm);
    pool.accept(pool.success(task, &[]).into());
    assert_eq!(pool.state.snapshots.len(), 2);
    pool.accept(wake);
}

#[test]
fn a_base_gives_way_to_age_a_filling_disk_and_the_snapshots_of_users() {
    let (mut pool, vm) = with_vm();
    let volume = pool.disk(vm).id;
    let task = pool.begun(pool.run_backup(BackupSource::Volume(volume)));
    pool.succeed(task);
    let (held, start_ms) = (pool.state.clone(), pool.now_ms);
    for (percent, days, is_kept) in [(84, 6, true), (85, 0, false), (1, 7, false)] {
        pool.now_ms += days * 24 * HOUR_MS;
        let store = StoreSpace { used: ByteCount(percent << 30), capacity: ByteCount(100 << 30) };
        pool.accept(HostCommand::SetHostStore { host: FIRST_HOST, store }.into());
        pool.settled(pool.state.backup_upkeep(pool.now_ms).remove(0));
        assert_eq!(pool.repository().base.is_some(), is_kept, "{percent} % after {days} days");
        (pool.state, pool.now_ms) = (held.clone(), start_ms);
    }
    for number in 0..VOLUME_DEPTH_MAX {
        pool.settled(VolumeCommand::TakeSnapshot { volume, name: format!("s{number}") });
    }
    assert_eq!(pool.repository().base, None);
}

#[test]
fn no_snapshot_is_trusted_after_a_volume_recovery() {
    let (mut pool, vm) = with_vm();
    stop(&mut pool, vm);
    pool.back_up(vm);
    let (task, disk) = (pool.begin_backup(vm), pool.disk(vm).clone());
    let (store, incarnation) = (disk.isr[0].store, disk.isr[0].incarnation.clone());
    // An earlier choice allows another one.
    pool.state.volumes.get_mut(&disk.id).unwrap().chosen = Some(store);
    let snapshots = pool
        .state
        .snapshots
        .values()
        .map(|it| ChosenSnapshot { snapshot: it.id, at: it.taken_at().unwrap() })
        .collect();
    let copy = ChosenCopy {
        volume: disk.id,
        store,
        incarnation,
        promised: Epoch(0),
        snapshots,
        depth: 0,
        is_half_made: false,
    };
    pool.accept(
        VolumeCommand::RecoverVolume(RecoverVolume {
            copy,
            isr_version: disk.isr_version,
            given_up: disk.replicas,
        })
        .into(),
    );
    assert_eq!(pool.repository().base, None);
    assert_eq!(pool.reject(pool.success(task, &[]).into()), "BACKUP_ATTEMPT_ENDED");
}

#[test]
fn a_recovered_pool_has_no_jobs_snapshots_or_expectations() {
    let (mut pool, vm) = with_vm();
    pool.back_up(vm);
    let (older, hosts) = (pool.state.clone(), pool.hosts());
    pool.accept(pool.run_backup(BackupSource::Vm(vm)));
    while !settle_for(&mut pool, 1) {
        for (state, newest) in [(&pool.state, None), (&older, Some(&pool.state))] {
            let recovery = Recovery {
                survivors: &hosts[..1],
                now_ms: pool.now_ms,
                seed: Seed([5; 32]),
                newest,
                newcomer: None,
                stores: &[],
            };
            let (state, losses) = recover(state, &recovery).unwrap();
            assert!(
                state.backup_jobs.is_empty() && state.snapshots.values().all(|it| it.taken_at().is_none())
            );
            assert!(state.backup_repositories.values().all(|it| it.backups.is_empty()));
            assert_eq!(losses.differences.snapshots, []);
            assert_eq!(state.backup_upkeep(pool.now_ms).len(), 1, "a verification lists the backups again");
        }
    }
}
