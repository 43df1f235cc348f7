//! Tests of the disks that are created with a VM: their names, and their deletion with the VM.

use super::clone::settle;
use crate::{
    Outcome,
    apply::template::tests::{create_from, golden},
    command::{SetVm, StopReason, VmCommand, VolumeCommand},
    fixture::Pool,
    state::{DiskCloning, StopMode},
};
use types::{TemplateId, VmId, VmSnapshotId, limits::NAME_BYTES_MAX};

/// Creates a VM from the template and stops it.
fn create(pool: &mut Pool, template: TemplateId, name: &str) -> VmId {
    create_from(pool, template, name);
    settle(pool);
    let vm = pool.state.resolve_vm(name).expect("it was created").id;
    pool.runs(vm);
    pool.accept(VmCommand::stop(vm, StopMode::Clean).into());
    let epoch = pool.epoch(vm);
    pool.accept(VmCommand::VmStopped { vm, epoch, reason: StopReason::Requested }.into());
    vm
}

fn exists(pool: &Pool, volume: &str) -> bool {
    pool.state.volumes.values().any(|it| it.name == volume)
}

#[test]
fn the_name_of_a_deleted_or_renamed_vm_can_be_used_again() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let first = create(&mut pool, template, "web");
    pool.accept(VmCommand::DeleteVm { vm: first }.into());
    let vm = create(&mut pool, template, "web");
    assert_eq!(pool.disk(vm).name, "web-disk0-2");

    let spec = pool.vm(vm).spec.clone();
    let rename = SetVm {
        vm,
        name: Some("old".into()),
        from: spec.clone(),
        to: spec,
        seed: None,
        texts: Vec::new(),
        disks_until_boot: None,
    };
    pool.accept(VmCommand::SetVm(rename.into()).into());
    pool.accept(VmCommand::CloneVm { vm, name: "web".into(), disks: DiskCloning::Linked }.into());
    settle(&mut pool);
    let clone = pool.state.resolve_vm("web").expect("it was cloned").id;
    assert_eq!(pool.disk(clone).name, "web-disk0-3");
    pool.accept(VmCommand::DeleteVmWithDisks { vm: clone }.into());
    assert!(exists(&pool, "web-disk0") && exists(&pool, "web-disk0-2") && !exists(&pool, "web-disk0-3"));

    let longest = create(&mut pool, template, &"n".repeat(NAME_BYTES_MAX));
    assert!(pool.disk(longest).name.ends_with("n-disk0"));
}

#[test]
fn a_vm_is_deleted_with_its_own_disks_and_attached_ones_keep_their_snapshots() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let vm = create(&mut pool, template, "web");
    let (own, attached) = (pool.disk(vm).id, pool.volume("data"));
    pool.accept(pool.set_vm(vm, |spec| spec.disks.push(attached.into())));
    let Outcome::Task(task) = pool.accept(VmCommand::snapshot(vm, "monday".into(), false).into()) else {
        panic!("a task")
    };
    settle(&mut pool);

    // Check that deleting the VM with its disks is refused in two cases: while a clone in progress needs its snapshot,
    // and while its disk has a standalone snapshot.
    let (snapshot, disks) = (VmSnapshotId(task.0), DiskCloning::Linked);
    pool.accept(VmCommand::CloneVmSnapshot { snapshot, name: "twin".into(), disks }.into());
    assert_eq!(pool.reject(VmCommand::DeleteVmWithDisks { vm }.into()), "SNAPSHOT_IN_USE");
    settle(&mut pool);
    pool.accept(VolumeCommand::TakeSnapshot { volume: own, name: "keep".into() }.into());
    settle(&mut pool);
    assert_eq!(pool.reject(VmCommand::DeleteVmWithDisks { vm }.into()), "VOLUME_HAS_SNAPSHOTS");
    let snapshot = pool.state.snapshots_of(own).find(|it| it.name == "keep").expect("it was taken").id;
    pool.accept(VolumeCommand::DeleteSnapshot { snapshot }.into());

    pool.accept(VmCommand::DeleteVmWithDisks { vm }.into());
    settle(&mut pool);
    assert!(!exists(&pool, "web-disk0") && exists(&pool, "twin-disk0"));
    let kept: Vec<&str> = pool.state.snapshots_of(attached).map(|it| it.name.as_str()).collect();
    assert_eq!(kept, ["monday"]);
}
