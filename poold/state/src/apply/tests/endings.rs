//! Tests that every kind of task ends (invariant I5): a cancellation succeeds or is rejected with a reason, and the
//! task ends at its deadline, whichever host dies.

use crate::{
    Command, Outcome,
    apply::{
        container::tests::update,
        template::tests,
        vm::tests::clone::settle,
        volume::tests::snapshots::{done, open},
    },
    command::{DiskCommand, HostCommand, MigrationCommand, PoolCommand, VmCommand, VolumeCommand},
    fixture::Pool,
    state::{
        Copies, DiskCloning, FIRST_HOST, HaPolicy, MigrationOptions, RewriteKind, StopMode, TaskKind,
        TransferKey,
    },
};
use std::collections::BTreeSet;
use types::{ByteCount, HostId, SnapshotId, TaskId, VmId, VmSnapshotId, VolumeId};

/// The expected result of cancelling a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cancel {
    Ends,
    /// The cancellation is rejected, because the operation can't be left half done.
    Refused,
}

/// Returns a task kind's name and the expected result of cancelling it. The match has no wildcard, which forces each
/// new kind to be added here; add it to [`begin`] too.
fn expectation(kind: TaskKind) -> (&'static str, Cancel) {
    match kind {
        TaskKind::VmStart => ("start", Cancel::Ends),
        TaskKind::VmStop => ("stop", Cancel::Refused),
        TaskKind::VmReboot => ("reboot", Cancel::Refused),
        TaskKind::VmMigrate { .. } => ("migrate", Cancel::Ends),
        TaskKind::HostDrain { .. } => ("drain", Cancel::Ends),
        TaskKind::HostRemove { .. } => ("remove", Cancel::Ends),
        TaskKind::DiskRemove { .. } => ("disk", Cancel::Ends),
        TaskKind::HostRestore { .. } => ("restore", Cancel::Ends),
        TaskKind::PoolBalance => ("balance", Cancel::Ends),
        TaskKind::VolumeServe { .. } => ("serve", Cancel::Ends),
        TaskKind::VolumeClose { .. } => ("close", Cancel::Refused),
        TaskKind::VolumeImport { .. } => ("import", Cancel::Ends),
        TaskKind::VolumeExport { .. } => ("export", Cancel::Ends),
        TaskKind::SnapshotTake { .. } => ("snapshot", Cancel::Ends),
        TaskKind::SnapshotDelete { .. } => ("delete-snapshot", Cancel::Refused),
        TaskKind::VolumeCopy { .. } => ("copy", Cancel::Ends),
        TaskKind::VolumeScrub { .. } => ("scrub", Cancel::Ends),
        TaskKind::VolumeMove { .. } => ("move", Cancel::Ends),
        TaskKind::VmClone { .. } => ("clone-vm", Cancel::Ends),
        TaskKind::VmSnapshot { .. } => ("snapshot-vm", Cancel::Ends),
        TaskKind::VmRevert { .. } => ("revert-vm", Cancel::Ends),
        // A backup task has no deadline, so the tests in `backup` cover its endings.
        TaskKind::Backup { .. } => ("backup", Cancel::Ends),
        TaskKind::VmSuspend => ("suspend", Cancel::Ends),
        TaskKind::TemplateCreate => ("template", Cancel::Ends),
        TaskKind::TemplateCopy => ("copy-template", Cancel::Ends),
        TaskKind::VmCreate => ("from-template", Cancel::Ends),
        TaskKind::ContainerUpdate => ("update", Cancel::Ends),
        TaskKind::VolumeRewrite { kind: RewriteKind::Revert, .. } => ("revert", Cancel::Refused),
        TaskKind::VolumeRewrite { kind: RewriteKind::Clone, .. } => ("clone", Cancel::Refused),
    }
}

const NAMES: [&str; 28] = [
    "start",
    "stop",
    "reboot",
    "migrate",
    "drain",
    "remove",
    "disk",
    "restore",
    "balance",
    "serve",
    "close",
    "import",
    "export",
    "snapshot",
    "delete-snapshot",
    "copy",
    "scrub",
    "move",
    "clone-vm",
    "snapshot-vm",
    "revert-vm",
    "suspend",
    "template",
    "copy-template",
    "from-template",
    "update",
    "revert",
    "clone",
];

fn task_of(pool: &mut Pool, command: Command) -> TaskId {
    match pool.accept(command) {
        Outcome::Task(task) | Outcome::Migration { task, .. } => task,
        Outcome::Volume(volume) => TaskId(volume.0),
        other => panic!("no task: {other:?}"),
    }
}

/// Takes a snapshot of a volume and closes the volume again.
fn snapshot(pool: &mut Pool, volume: VolumeId) -> SnapshotId {
    let task = task_of(pool, VolumeCommand::TakeSnapshot { volume, name: "monday".into() }.into());
    open(pool, volume);
    let taken = done(pool, volume);
    pool.accept(taken);
    pool.plan();
    let epoch = pool.state.volume(volume).unwrap().epoch;
    let end = crate::command::ServiceEnd::Closed;
    pool.accept(VolumeCommand::VolumeServiceEnded { volume, epoch, end }.into());
    assert_eq!(pool.task_state(task), "done");
    SnapshotId(task.0)
}

/// Creates a pool in which a task of the given kind is running.
fn begin(kind: &str) -> (Pool, TaskId) {
    // Use six hosts for the `copy-template` task, because a small pool never copies a template to further hosts.
    let mut pool = Pool::new(if kind == "copy-template" { 6 } else { 3 });
    let host = FIRST_HOST;
    let running = |pool: &mut Pool| pool.running_vm("web", host, HaPolicy::Restart);
    let key = TransferKey(7);
    let task = match kind {
        "start" => {
            let vm = pool.stopped_vm("web", HaPolicy::Restart);
            pool.start(vm, Some(host))
        }
        "stop" => {
            let vm = running(&mut pool);
            task_of(&mut pool, Command::Vm(VmCommand::stop(vm, StopMode::Clean)))
        }
        "reboot" => {
            let vm = running(&mut pool);
            task_of(&mut pool, Command::Vm(VmCommand::RebootVm { vm, mode: StopMode::Clean }))
        }
        "suspend" => {
            let vm = running(&mut pool);
            task_of(&mut pool, Command::Vm(VmCommand::SuspendVm { vm }))
        }
        "migrate" => {
            let vm = running(&mut pool);
            let options = MigrationOptions::default();
            task_of(
                &mut pool,
                Command::Migration(MigrationCommand::StartMigration { vm, target: None, options }),
            )
        }
        "drain" | "restore" => {
            running(&mut pool);
            let drain = task_of(&mut pool, Command::Host(HostCommand::DrainHost { host }));
            if kind == "drain" {
                drain
            } else {
                pool.run_migrations();
                task_of(&mut pool, Command::Host(HostCommand::RestoreHost { host }))
            }
        }
        "disk" => {
            let command = DiskCommand::RemoveDisk { disk: host.into(), copies: Copies::MayBeFewer };
            task_of(&mut pool, Command::Disk(command))
        }
        "remove" => {
            running(&mut pool);
            task_of(&mut pool, Command::Host(HostCommand::RetireHost { host, copies: Copies::MayBeFewer }))
        }
        "balance" => {
            for name in ["a", "b", "c"] {
                pool.running_vm(name, host, HaPolicy::Restart);
            }
            task_of(&mut pool, Command::Pool(PoolCommand::StartBalance))
        }
        _ => begin_with_volume(kind, &mut pool, key),
    };
    (pool, task)
}

fn begin_with_volume(kind: &str, pool: &mut Pool, key: TransferKey) -> TaskId {
    let host = FIRST_HOST;
    let volume = pool.volume("data");
    let listen = "127.0.0.1:10809".parse().expect("an address");
    let command: Command = match kind {
        "serve" => VolumeCommand::ServeVolume { volume, host, listen }.into(),
        "close" => {
            pool.accept(VolumeCommand::ServeVolume { volume, host, listen }.into());
            let epoch = pool.state.volume(volume).unwrap().epoch;
            pool.accept(VolumeCommand::VolumeServing { volume, epoch, uri: "nbd://x/data".into() }.into());
            VolumeCommand::StopServingVolume { volume }.into()
        }
        "import" => {
            let (name, size) = ("other".to_owned(), ByteCount(1 << 30));
            VolumeCommand::ImportVolume { name, size, replicas: None, host, key }.into()
        }
        "export" => VolumeCommand::ExportVolume { volume, host, key }.into(),
        "snapshot" => VolumeCommand::TakeSnapshot { volume, name: "monday".into() }.into(),
        "delete-snapshot" => VolumeCommand::DeleteSnapshot { snapshot: snapshot(pool, volume) }.into(),
        "copy" => {
            let (snapshot, name) = (snapshot(pool, volume), "full".to_owned());
            VolumeCommand::CopySnapshot { snapshot, name, replicas: None }.into()
        }
        "scrub" => VolumeCommand::ScrubVolume { volume, replica: None, bytes_per_s: None }.into(),
        "move" => {
            let from = pool.state.volume(volume).unwrap().replicas[0];
            crate::apply::host::tests::disks::disk(pool, types::HostId(from.0), "/mnt/b");
            VolumeCommand::MoveReplica { volume, from, to: crate::command::MoveTarget::Any }.into()
        }
        "revert" => VolumeCommand::RevertVolume { snapshot: snapshot(pool, volume) }.into(),
        "clone" => {
            let (snapshot, name) = (snapshot(pool, volume), "linked".to_owned());
            VolumeCommand::CloneVolume { snapshot, name }.into()
        }
        "clone-vm" => {
            let vm: VmId = pool.stopped_vm("web", HaPolicy::Restart);
            Command::Vm(VmCommand::CloneVm { vm, name: "twin".into(), disks: DiskCloning::Linked })
        }
        "snapshot-vm" | "revert-vm" => {
            let vm = pool.stopped_vm("web", HaPolicy::Restart);
            let take = VmCommand::snapshot(vm, "monday".into(), true);
            if kind == "revert-vm" {
                let snapshot = VmSnapshotId(task_of(pool, take.into()).0);
                settle(pool);
                VmCommand::RevertVm { snapshot, only_common: false }.into()
            } else {
                take.into()
            }
        }
        "template" => {
            let vm = pool.stopped_vm("web", HaPolicy::Restart);
            return tests::from_vm(pool, vm, "golden");
        }
        "copy-template" => {
            tests::golden(pool);
            return pool.state.provisionings.values().next().expect("it copies the template").task;
        }
        "from-template" => {
            let template = tests::golden(pool);
            return tests::create_from(pool, template, "twin");
        }
        "update" => update(pool.first_container(), pool.state.resolve_template("v1").unwrap().id),
        other => panic!("no such kind: {other}"),
    };
    task_of(pool, command)
}

/// Returns whether a task has ended or no longer exists.
fn ended(pool: &Pool, task: TaskId) -> bool {
    pool.state.tasks.get(&task).is_none_or(|task| !task.is_running())
}

/// Advances time past a task's deadline and runs the leader's planner, while no host does any work.
fn run_out(pool: &mut Pool, task: TaskId) {
    let deadline_ms = pool.state.tasks.get(&task).map_or(pool.now_ms, |task| task.deadline_ms);
    pool.now_ms = pool.now_ms.max(deadline_ms) + 1;
    for _ in 0..8 {
        pool.plan();
    }
}

#[test]
fn every_kind_of_task_is_cancelled_or_says_that_it_can_not_be() {
    let mut seen = BTreeSet::new();
    for name in NAMES {
        let (mut pool, task) = begin(name);
        let kind = pool.state.task(task).unwrap().kind;
        let (word, cancel) = expectation(kind);
        assert_eq!(word, name, "{kind:?}");
        seen.insert(word);
        assert!(!ended(&pool, task), "{name} ended at once");
        match cancel {
            Cancel::Ends => {
                pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
                pool.plan();
                assert!(matches!(pool.task_state(task), "cancelled"), "{name}: {}", pool.task_state(task));
                assert_eq!(
                    pool.reject(Command::Pool(PoolCommand::CancelTask { task })),
                    "TASK_ENDED",
                    "{name}"
                );
            }
            Cancel::Refused => {
                let refused = pool.apply(Command::Pool(PoolCommand::CancelTask { task })).unwrap_err();
                assert_eq!(refused.reason_code(), "TASK_NOT_CANCELLABLE", "{name}");
                assert!(!refused.remedy().is_empty() && !ended(&pool, task), "{name}");
            }
        }
    }
    assert_eq!(seen.len(), NAMES.len());
}

#[test]
fn every_kind_of_task_ends_by_its_time_though_no_daemon_does_anything() {
    for name in NAMES {
        let (mut pool, task) = begin(name);
        run_out(&mut pool, task);
        assert!(ended(&pool, task), "{name} goes on for ever");
    }
}

#[test]
fn every_kind_of_task_ends_whichever_host_is_lost_for_good() {
    for name in NAMES {
        let hosts: Vec<HostId> = Pool::new(3).hosts();
        for host in hosts {
            let (mut pool, task) = begin(name);
            pool.accept(Command::Host(HostCommand::HostLost { host }));
            run_out(&mut pool, task);
            assert!(ended(&pool, task), "{name} goes on for ever without {host}");
        }
    }
}
