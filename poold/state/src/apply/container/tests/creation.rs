//! Tests of the creation of containers, and of their volumes and secrets.

use super::*;
use crate::{
    Entry,
    command::{PoolCommand, UserCommand},
    limits::{CONTAINER_KEEP_MS, CONTAINERS_PER_IMAGE_COPY},
    spec::Mount,
    state::{DiskCloning, HaPolicy, Role, TransferKey},
};
use types::{VmSnapshotId, labels::parse_pairs};

#[test]
fn named_volumes_outlive_a_container_and_its_image_stays_for_a_week() {
    let (mut pool, vm) = with_container();
    assert_eq!(pool.layout("db"), "v1 logs*:/logs db-disk2*:/data");
    assert_eq!(pool.disk(vm).size, ByteCount(10 * GIB));
    pool.collect_after(2 * CONTAINER_KEEP_MS);
    pool.powers_off(vm);
    pool.accept(VmCommand::DeleteVmWithDisks { vm }.into());
    assert_eq!(pool.plain_volumes(), ["logs"]);
    pool.collect_after(CONTAINER_KEEP_MS - 1);
    assert_eq!(pool.state.templates.len(), 1);
    pool.collect_after(1);
    assert!(pool.state.templates.is_empty());
}

#[test]
fn a_creation_that_is_cancelled_or_has_no_guest_files_leaves_no_volume() {
    let mut pool = Pool::new(3);
    pool.container_image("v1", &["/data"]);
    let create = pool.new_container("db", |new| new.new_mounts.push(new_mount("logs", "/logs")));
    let Outcome::Task(task) = pool.accept(create.clone()) else { panic!("it starts a task") };
    pool.plan();
    assert_eq!(pool.plain_volumes().len(), 3);
    pool.accept(PoolCommand::CancelTask { task }.into());
    let task = pool.complete(create);
    assert_eq!((pool.task_state(task), pool.plain_volumes().len()), ("failed", 0));
}

#[test]
fn bad_settings_are_rejected_with_their_cause() {
    type Change = fn(&mut NewVm);
    let (mut pool, vm) = with_container();
    let cases: [(&str, Change); 12] = [
        ("absolute path", |new| new.new_mounts = vec![new_mount("a", "/a/../b")]),
        ("absolute path", |new| new.new_mounts = vec![new_mount("a", "/")]),
        ("system provides", |new| new.new_mounts = vec![new_mount("a", "/proc/1")]),
        ("given twice", |new| new.new_mounts = vec![new_mount("a", "/a"), new_mount("b", "/a")]),
        ("only one path", |new| new.new_mounts = vec![new_mount("a", "/a"), new_mount("a", "/b")]),
        ("no secret key", |new| _ = settings(&mut new.spec).secrets.insert("key".into())),
        ("no command", |new| settings(&mut new.spec).process.entrypoint = Some(Vec::new())),
        ("NUL", |new| settings(&mut new.spec).process.command = Some(vec!["a\0".into()])),
        ("the limit is", |new| settings(&mut new.spec).process.command = Some(vec!["a".into(); 20_000])),
        ("not a signal", |new| settings(&mut new.spec).process.stop_signal = Some("SIGNOPE".into())),
        ("reservation", |new| settings(&mut new.spec).reservation = Some(ByteCount(GIB))),
        ("includes its kernel", |new| new.spec.memory = ByteCount(32 << 20)),
    ];
    for (cause, change) in cases {
        let rejection = pool.apply(pool.new_container("web", change)).unwrap_err().to_string();
        assert!(rejection.contains(cause), "{cause}: {rejection}");
    }
    assert_eq!(pool.reject(pool.set_vm(vm, |spec| _ = spec.disks.remove(0))), "CONTAINER_ROOT_DISK");
    assert_eq!(pool.reject(pool.set_vm(vm, |spec| spec.container = None)), "CONTAINER_ROOT_DISK");
}

#[test]
fn only_a_volume_that_never_held_data_may_be_formatted() {
    let (mut pool, _) = with_container();
    let unused = pool.volume("unused");
    pool.complete(VolumeCommand::TakeSnapshot { volume: unused, name: "first".into() });
    let plain = pool.running_vm("plain", FIRST_HOST, HaPolicy::Restart);
    let used = pool.disk(plain).id;
    pool.opens(used);
    pool.powers_off(plain);
    pool.accept(VmCommand::DeleteVm { vm: plain }.into());
    let (name, size, key) = ("imported".into(), ByteCount(GIB), TransferKey(3));
    pool.accept(VolumeCommand::ImportVolume { name, size, replicas: None, host: FIRST_HOST, key }.into());
    let imported = VolumeId(pool.state.revision);
    pool.opens(imported);
    assert!(!pool.state.is_empty_volume(imported));
    let mounts = [(unused, "/data"), (used, "/logs")].map(|(volume, path)| Mount {
        volume,
        path: path.into(),
        read_only: false,
        folder_digest: String::new(),
    });
    pool.complete(pool.new_container("web", |new| {
        let container = ContainerSpec { mounts: mounts.into(), ..settings(&mut new.spec).clone() };
        new.spec.set_container(container);
    }));
    let vm = pool.vm_named("web");
    pool.boots(vm);
    pool.reboots(vm);
    assert_eq!(pool.layout("web"), "v1 unused*:/data plain-disk:/logs");
    pool.mounts_volumes(vm);
    pool.reboots(vm);
    assert_eq!(pool.layout("web"), "v1 unused:/data plain-disk:/logs");
}

#[test]
fn mounts_and_empty_volumes_follow_clones_and_reverts() {
    let (mut pool, vm) = with_container();
    let disks = DiskCloning::Linked;
    pool.powers_off(vm);
    let snapshot = VmSnapshotId(pool.complete(VmCommand::snapshot(vm, "unused".into(), false)).0);
    pool.complete(VmCommand::CloneVm { vm, name: "a".into(), disks });
    pool.start(vm, None);
    pool.boots(vm);
    pool.mounts_volumes(vm);
    pool.powers_off(vm);
    pool.complete(VmCommand::CloneVm { vm, name: "b".into(), disks });
    pool.complete(VmCommand::CloneVmSnapshot { snapshot, name: "c".into(), disks });
    assert_eq!(pool.layout("a"), "v1 a-disk1*:/logs a-disk2*:/data");
    assert_eq!(pool.layout("b"), "v1 b-disk1:/logs b-disk2:/data");
    assert_eq!(pool.layout("c"), "v1 c-disk1*:/logs c-disk2*:/data");
    let before = pool.complete(VmCommand::RevertVm { snapshot, only_common: false });
    assert_eq!(pool.layout("db"), "v1 logs*:/logs db-disk2*:/data");
    pool.complete(VmCommand::RevertVm { snapshot: VmSnapshotId(before.0), only_common: false });
    assert_eq!(pool.layout("db"), "v1 logs:/logs db-disk2:/data");
}

#[test]
fn a_limited_role_uses_only_its_own_secrets() {
    let (mut pool, _) = with_container();
    let scope = parse_pairs("team=a").unwrap();
    let (name, role) = ("bob".into(), Role::Operator);
    pool.accept(UserCommand::CreateUser { name, role, key_hash: [1; 32], scope: scope.clone() }.into());
    pool.accept(secret("foreign"));
    let with =
        |name: &str| pool.new_container("web", |new| _ = settings(&mut new.spec).secrets.insert(name.into()));
    let delete = |name: &str| ContainerCommand::DeleteSecret { name: name.into() }.into();
    for (command, expected) in [
        (secret("foreign"), Some("OUTSIDE_SELECTOR")),
        (delete("foreign"), Some("SECRET_NOT_FOUND")),
        (with("foreign"), Some("SECRET_NOT_FOUND")),
        (secret("../own"), Some("BAD_NAME")),
        (secret("own"), None),
        (with("own"), None),
        (delete("own"), Some("SECRET_IN_USE")),
    ] {
        let entry = Entry { principal: "user-bob".into(), ..pool.entry(command) };
        assert_eq!(pool.apply_entry(&entry).err().map(|it| it.reason_code()), expected, "{entry:?}");
    }
    assert_eq!(pool.state.visible_to(&scope).secrets.keys().collect::<Vec<_>>(), ["own"]);
    let shown = format!("{:?} {:?}", pool.state, secret("own"));
    assert!(!shown.contains("sesame") && !shown.contains("115, 101, 115"));
}

#[test]
fn an_image_is_copied_to_more_hosts_only_for_many_containers() {
    let mut pool = Pool::new(6);
    pool.install_guest(1);
    pool.container_image("v1", &[]);
    let is_copied = |pool: &Pool| pool.state.tasks.values().any(|task| task.kind.as_str() == "template.copy");
    for number in 0..CONTAINERS_PER_IMAGE_COPY {
        assert!(!is_copied(&pool));
        pool.complete(pool.new_container(&format!("web{number}"), |_| {}));
    }
    assert!(is_copied(&pool));
}
