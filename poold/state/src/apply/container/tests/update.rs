//! Tests of updates and their undo.

use super::*;
use crate::{
    command::{HostCommand, MetadataChange, MetadataCommand, PoolCommand},
    limits::CONTAINER_KEEP_MS,
    recovery::{self, Recovery, recover},
    state::{DiskCloning, Labelled},
};
use types::VmSnapshotId;

const BEFORE: &str = "v1 logs:/logs db-disk2:/data";
const AFTER: &str = "v2 logs:/logs db-disk2:/data db-disk3*:/cache";

fn with_new_image() -> (Pool, VmId, Command) {
    let (mut pool, vm) = with_container();
    pool.mounts_volumes(vm);
    let image = pool.container_image("v2", &["/data", "/cache"]);
    (pool, vm, update(vm, image))
}

#[test]
fn an_update_replaces_the_root_at_a_reboot_and_can_be_undone_for_a_week() {
    let (mut pool, vm, update) = with_new_image();
    let (old, undo) = (pool.disk(vm).id, ContainerCommand::Undo { vm });
    assert_eq!(pool.reject(undo.clone().into()), "NOTHING_TO_UNDO");
    let task = pool.complete(update);
    assert_eq!((pool.task_state(task), pool.layout("db").as_str()), ("running", BEFORE));
    assert_eq!(pool.vm(vm).disks_to_plug().chain(pool.vm(vm).disks_to_release()).count(), 0);
    pool.reboots(vm);
    assert_eq!((pool.task_state(task), pool.layout("db").as_str()), ("done", AFTER));
    let new = pool.disk(vm).clone();
    assert_eq!(new.size, ByteCount(10 * GIB));
    pool.collect_after(CONTAINER_KEEP_MS - 1);
    pool.complete(undo.clone());
    pool.reboots(vm);
    assert_eq!((pool.disk(vm).id, pool.layout("db").as_str()), (old, BEFORE));
    pool.collect_after(CONTAINER_KEEP_MS);
    assert!(!pool.state.volumes.contains(&new.id));
    assert_eq!(pool.reject(undo.into()), "NOTHING_TO_UNDO");
}

#[test]
fn the_recovery_from_a_host_failure_completes_an_update() {
    let (mut pool, vm, update) = with_new_image();
    let task = pool.complete(update);
    pool.accept(HostCommand::HostLost { host: pool.host_of(vm).unwrap() }.into());
    pool.plan();
    pool.boots(vm);
    // Like a reboot, the task reports the loss of its host.
    assert_eq!((pool.task_state(task), pool.layout("db").as_str()), ("failed", AFTER));
    pool.powers_off(vm);
    pool.accept(VmCommand::DeleteVmWithDisks { vm }.into());
    assert_eq!(pool.plain_volumes(), ["logs"]);
}

#[test]
fn the_recovery_from_an_old_backup_keeps_a_root_that_an_undo_has_put_to_use() {
    let (mut pool, vm, update) = with_new_image();
    let (root, undo) = (pool.disk(vm).id, ContainerCommand::Undo { vm });
    pool.container_image("unused", &[]);
    pool.complete(update);
    pool.reboots(vm);
    let backup = pool.state.clone();
    pool.complete(undo.clone());
    pool.reboots(vm);
    pool.now_ms += 2 * CONTAINER_KEEP_MS;
    let hosts = pool.hosts();
    let recovery = Recovery { now_ms: pool.now_ms, newest: Some(&pool.state), ..recovery::tests::of(&hosts) };
    let (state, losses) = recover(&backup, &recovery).unwrap();
    pool.state = state;
    pool.collect_after(CONTAINER_KEEP_MS - 1);
    assert!(pool.state.volumes.contains(&root));
    assert_eq!(pool.state.templates.len(), backup.templates.len());
    assert!(format!("{:?}", losses.differences.operations).contains("updated after the backup"));
    pool.accept(undo.into());
}

#[test]
fn an_update_waits_for_a_migration_and_changes_nothing_if_it_fails() {
    let (mut pool, vm, update) = with_new_image();
    let (migration, _) = pool.start_migration(vm, None);
    let task = pool.complete(update.clone());
    assert_eq!(pool.reject(update.clone()), "CONTAINER_UPDATING");
    pool.accept(PoolCommand::CancelTask { task }.into());
    let task = pool.complete(update.clone());
    pool.accept(pool.set_vm(vm, |spec| settings(spec).process.user = Some("nobody".into())));
    pool.finish(migration);
    settle(&mut pool);
    assert_eq!((pool.task_state(task), pool.vm(vm).reboot), ("failed", None));
    assert_eq!(pool.plain_volumes(), ["db-disk0", "logs", "db-disk2"]);
    let change = MetadataChange { protected: Some(true), ..MetadataChange::default() };
    pool.accept(MetadataCommand::SetMetadata { object: Labelled::Vm(vm), change }.into());
    assert_eq!(pool.reject(update), "PROTECTED");
}

#[test]
fn revert_returns_to_the_root_from_before_two_updates() {
    let (mut pool, vm, first) = with_new_image();
    pool.powers_off(vm);
    let before = (pool.disk(vm).id, pool.layout("db"));
    let snapshot = VmSnapshotId(pool.complete(VmCommand::snapshot(vm, "old".into(), false)).0);
    pool.complete(first);
    let third = pool.container_image("v3", &["/data"]);
    pool.complete(update(vm, third));
    pool.complete(VmCommand::RevertVm { snapshot, only_common: false });
    assert_eq!((pool.disk(vm).id, pool.layout("db")), before);
}

#[test]
fn a_snapshot_keeps_the_old_root_and_its_image() {
    let (mut pool, vm, update) = with_new_image();
    pool.powers_off(vm);
    let old = pool.disk(vm).id;
    let snapshot = VmSnapshotId(pool.complete(VmCommand::snapshot(vm, "old".into(), false)).0);
    let task = pool.complete(update);
    assert_eq!((pool.task_state(task), pool.vm_state(vm)), ("done", "stopped"));
    pool.collect_after(CONTAINER_KEEP_MS);
    pool.complete(VmCommand::CloneVmSnapshot { snapshot, name: "a".into(), disks: DiskCloning::Linked });
    assert_eq!(pool.layout("a"), "v1 a-disk1:/logs a-disk2:/data");
    pool.accept(VmCommand::DeleteVmSnapshot { snapshot }.into());
    pool.collect_after(0);
    assert!(!pool.state.volumes.contains(&old));
}
