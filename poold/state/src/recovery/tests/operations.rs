//! Tests of recovering operations that were in progress at a backup, or happened after it.

use super::{of, work_is_done};
use crate::{
    Command, Outcome, PoolState,
    command::{
        DiskCommand, DiskServes, MemoryStep, PoolCommand, StopReason, TakenDisk, TemplateCommand,
        TransferEnd, UnclaimedCommand, VmCommand, VmMemoryMoved, VmSnapshotTaken, VolumeCommand,
    },
    features::NEWEST,
    fixture::{GIB, Pool, incarnation},
    limits::{UNCLAIMED_KEEP_MS, VM_REVERT_KEEP_MS},
    planner::{LeaderView, plan},
    reconcile::reconcile_transfer_sessions,
    recovery::{Losses, Recovery, recover},
    state::{
        CertificateFingerprint, Copies, DiskCloning, FIRST_HOST, HaPolicy, NewTemplate, Position, StopMode,
        StoredDisk, TransferKey,
        volume::inventory::{CopyContents, StoreInventory, StoredVolume},
    },
    stored::{Claims, StoreContents},
};
use std::collections::BTreeSet;
use types::{
    ByteCount, Epoch, Incarnation, Sequence, SnapshotId, StoreId, TaskId, VmId, VmSnapshotId, VolumeId,
};

const KEY: TransferKey = TransferKey(7);

const fn at(sequence: u64) -> Position {
    Position { epoch: Epoch(1), sequence: Sequence(sequence) }
}

fn begin(pool: &mut Pool, command: impl Into<Command>) -> TaskId {
    let Outcome::Task(task) = pool.accept(command.into()) else { panic!("it answers with its task") };
    task
}

/// Recovers the test pool from `backup` with all hosts surviving, long after the backup was taken. Returns the losses.
fn restore(
    pool: &mut Pool,
    backup: &PoolState,
    newest: Option<&PoolState>,
    stores: &[StoreInventory],
) -> Losses {
    pool.now_ms += 10 * UNCLAIMED_KEEP_MS;
    let hosts = pool.hosts();
    let recovery = Recovery { now_ms: pool.now_ms, newest, stores, ..of(&hosts) };
    let (state, losses) = recover(backup, &recovery).unwrap();
    pool.state = state;
    losses
}

/// Starts all hosts after a recovery, submits their inventory reports, and runs the planner once.
fn resume(pool: &mut Pool) {
    for host in pool.hosts() {
        if pool.state.wants_report(host.into(), &incarnation(host, 0)) {
            pool.report(host, incarnation(host, 0), Vec::new());
        }
        pool.serve(host, 0);
        assert_eq!(reconcile_transfer_sessions(&pool.state, host, &BTreeSet::new()), []);
    }
    pool.plan();
}

/// Runs the planner and the volume owners until their work is done.
fn settle(pool: &mut Pool) {
    for _ in 0..20 {
        pool.plan();
        let busy = pool.state.volumes.values().filter(|volume| pool.state.work_for(volume).is_some());
        busy.map(|volume| volume.id).collect::<Vec<_>>().into_iter().for_each(|id| work_is_done(pool, id));
    }
}

#[track_caller]
fn assert_named(losses: &Losses, object: &str, words: &str) {
    let mut all = losses.differences.operations.iter().chain(&losses.differences.snapshots);
    assert!(all.any(|(named, message)| named == object && message.contains(words)), "{losses:?}");
}

fn snapshot(pool: &mut Pool, volume: VolumeId, name: &str) -> SnapshotId {
    let task = begin(pool, VolumeCommand::TakeSnapshot { volume, name: name.into() });
    work_is_done(pool, volume);
    SnapshotId(task.0)
}

fn names(pool: &Pool, volume: VolumeId) -> Vec<String> {
    let ready = pool.state.snapshots_of(volume).filter(|snapshot| snapshot.taken_at().is_some());
    ready.map(|snapshot| snapshot.name.clone()).collect()
}

/// Returns the inventory of the first host's first store, holding one volume.
fn store_with(volume: VolumeId, size: u64, contents: CopyContents) -> [StoreInventory; 1] {
    let stored = StoredVolume { name: "data".into(), size: ByteCount(size), contents: Some(contents) };
    let (store, incarnation) = (FIRST_HOST.into(), incarnation(FIRST_HOST, 0));
    [StoreInventory { store, incarnation, volumes: [(volume, stored)].into() }]
}

/// Applies the first host's reports on how its replica's snapshots differ from the pool state. Returns whether there
/// were any.
fn report(pool: &mut Pool, volume: VolumeId, contents: &CopyContents) -> bool {
    let (stored, half_made, unclaimed) = ([volume].into(), BTreeSet::new(), BTreeSet::new());
    let incarnation = incarnation(FIRST_HOST, 0);
    let present = StoreContents { store: FIRST_HOST.into(), incarnation, stored, half_made, unclaimed };
    let reports = present.snapshot_reports(&pool.state, |_| Some(contents.clone()));
    reports.into_iter().map(|report| pool.accept(report.into())).count() > 0
}

/// Starts an import `shop` and a full clone `copy`, and leaves both in progress.
fn transfers(pool: &mut Pool) -> [VolumeId; 2] {
    let base = pool.volume("base");
    let snapshot = snapshot(pool, base, "gold");
    let (name, size) = ("shop".into(), ByteCount(GIB));
    let import = VolumeCommand::ImportVolume { name, size, replicas: None, host: FIRST_HOST, key: KEY };
    let Outcome::Volume(shop) = pool.accept(import.into()) else { panic!("it answers with its volume") };
    [
        shop,
        VolumeId(
            begin(pool, VolumeCommand::CopySnapshot { snapshot, name: "copy".into(), replicas: None }).0,
        ),
    ]
}

#[test]
fn transfers_that_finished_after_the_backup_are_neither_deleted_nor_repeated() {
    for level in 4..=NEWEST {
        let mut pool = Pool::at_level(3, level);
        let [shop, copy] = transfers(&mut pool);
        let backup = pool.state.clone();
        for (volume, key) in [(shop, KEY), (copy, TransferKey(copy.0))] {
            pool.accept(VolumeCommand::EndTransferSession { volume, key, end: TransferEnd::Done }.into());
        }
        let newest = pool.state.clone();
        let losses = restore(&mut pool, &backup, Some(&newest), &[]);
        resume(&mut pool);
        assert!(
            [shop, copy].iter().all(|id| !pool.state.volume(*id).unwrap().is_being_filled()),
            "level {level}"
        );
        assert_named(&losses, "volume shop", "import finished");
        assert_named(&losses, "volume copy", "clone finished");
    }
}

/// Checks that a recovery keeps the data of unfinished imports and clones as lost-found. Even a newer pool state that
/// still lists them doesn't prove that they never finished, because it may come from a host that was down.
#[test]
fn transfers_whose_end_is_unknown_become_unclaimed_data() {
    for (level, knows) in (4..=NEWEST).flat_map(|level| [(level, false), (level, true)]) {
        let mut pool = Pool::at_level(3, level);
        let volumes = transfers(&mut pool);
        let backup = pool.state.clone();
        let (claims, _) = Claims::default().settle(&backup, FIRST_HOST.into(), &volumes);
        let losses = restore(&mut pool, &backup, knows.then_some(&backup), &[]);
        let (claims, freed) = claims.settle(&pool.state, FIRST_HOST.into(), &volumes);
        assert_eq!((claims.volumes, freed), (volumes.into(), Vec::new()), "level {level}");
        assert_named(&losses, "volume shop", "lost-found");
        assert_named(&losses, "volume copy", "lost-found");
    }
}

fn vm_with_two_disks(pool: &mut Pool) -> (VmId, [VolumeId; 2]) {
    let disks = ["data", "log"].map(|name| pool.volume(name));
    let Outcome::Vm(vm) = pool.accept(pool.create_vm("web", disks.to_vec(), HaPolicy::Restart)) else {
        panic!("a creation answers with its VM")
    };
    (vm, disks)
}

/// Backs up the pool state after every log entry of an operation, then recovers from each backup twice: with and
/// without knowledge of the final state.
fn recover_from_every_step(pool: &mut Pool, check: impl Fn(&Pool, &PoolState, bool)) {
    let mut backups = vec![pool.state.clone()];
    for _ in 0..20 {
        for command in plan(&pool.state, &LeaderView::at(pool.now_ms)) {
            pool.accept(command);
            backups.push(pool.state.clone());
        }
        let busy = pool.state.volumes.values().find(|volume| pool.state.work_for(volume).is_some());
        if let Some(id) = busy.map(|volume| volume.id) {
            work_is_done(pool, id);
            backups.push(pool.state.clone());
        }
    }
    let newest = pool.state.clone();
    assert!(backups.len() > 5 && newest.tasks.values().all(|task| !task.is_running()));
    for (backup, knows) in backups.iter().flat_map(|backup| [(backup, false), (backup, true)]) {
        restore(pool, backup, knows.then_some(&newest), &[]);
        let first = pool.state.clone();
        resume(pool);
        // Check that no volume of the recovered state disappears afterwards, because the stores would then free its
        // data.
        assert!(first.volumes.keys().eq(pool.state.volumes.keys()), "revision {}", backup.revision);
        assert!(pool.state.volumes.values().all(|volume| volume.rewriting.is_none()));
        assert!(
            first.snapshots.values().filter(|it| it.taken_at().is_some()).all(|it| pool
                .state
                .snapshots
                .get(&it.id)
                == Some(it))
        );
        check(pool, backup, knows);
    }
}

#[test]
fn the_disks_of_vms_and_templates_that_were_being_created_stay() {
    for is_template in [false, true] {
        let mut pool = Pool::new(3);
        let (vm, _) = vm_with_two_disks(&mut pool);
        let template = Box::new(NewTemplate {
            name: "gold".into(),
            user: String::new(),
            spec: pool.spec(),
            source: None,
            automatic: false,
        });
        match is_template {
            true => begin(&mut pool, TemplateCommand::TemplateFromVm { vm, template }),
            false => {
                begin(&mut pool, VmCommand::CloneVm { vm, name: "twin".into(), disks: DiskCloning::Linked })
            }
        };
        recover_from_every_step(&mut pool, |pool, backup, knows| {
            let mut kept = backup.volumes.values().filter(|volume| knows || volume.rewriting.is_none());
            assert!(kept.all(|volume| pool.state.volumes.contains(&volume.id)));
        });
    }
}

#[test]
fn a_revert_of_a_vm_is_neither_repeated_nor_undone_and_its_automatic_snapshot_gets_another_week() {
    let mut pool = Pool::new(3);
    let (vm, _) = vm_with_two_disks(&mut pool);
    let task = begin(&mut pool, VmCommand::snapshot(vm, "clean".into(), false));
    settle(&mut pool);
    let before = begin(&mut pool, VmCommand::RevertVm { snapshot: VmSnapshotId(task.0), only_common: false });
    recover_from_every_step(&mut pool, |pool, backup, knows| {
        let id = VmSnapshotId(before.0);
        let is_known = knows || backup.vm_snapshot(id).unwrap().is_ready();
        let kept = pool.state.vm_snapshots.get(&id).map(|kept| kept.delete_ms);
        assert_eq!(kept, is_known.then_some(pool.now_ms + VM_REVERT_KEEP_MS));
    });
}

/// Creates volume `data` with snapshot `old` and backs up the pool state, then deletes `old` and takes snapshot `new`.
fn exchanged_snapshots(pool: &mut Pool) -> (VolumeId, PoolState, SnapshotId, CopyContents) {
    let volume = pool.volume("data");
    let old = snapshot(pool, volume, "old");
    let backup = pool.state.clone();
    begin(pool, VolumeCommand::DeleteSnapshot { snapshot: old });
    work_is_done(pool, volume);
    let new = snapshot(pool, volume, "new");
    (volume, backup, new, CopyContents { last: at(20), snapshots: [(new, at(9))].into() })
}

#[test]
fn a_newer_state_or_the_local_store_says_which_snapshots_exist_at_every_level() {
    for level in 4..=NEWEST {
        let mut pool = Pool::at_level(3, level);
        let (volume, backup, new, contents) = exchanged_snapshots(&mut pool);
        let newest = pool.state.clone();
        let losses = restore(&mut pool, &backup, Some(&newest), &[]);
        assert_eq!(names(&pool, volume), ["new"]);
        assert_named(&losses, "snapshot data@old", "deleted");
        assert_named(&losses, "snapshot data@new", "kept");

        let losses = restore(&mut pool, &backup, None, &store_with(volume, 2 * GIB, contents));
        assert_eq!(names(&pool, volume), [format!("found{}", new.0)]);
        assert_named(&losses, "snapshot data@old", "deleted");
        assert_named(&losses, "volume data", "2 GiB");
    }
}

#[test]
fn neither_a_store_that_is_behind_nor_a_foreign_one_nor_another_recovery_removes_a_snapshot() {
    let mut pool = Pool::new(3);
    let volume = pool.volume("data");
    let older = pool.state.clone();
    snapshot(&mut pool, volume, "kept");
    let backup = pool.state.clone();
    let empty = |last| CopyContents { last: at(last), snapshots: [].into() };
    restore(&mut pool, &backup, None, &store_with(volume, GIB, empty(6)));
    assert_eq!(names(&pool, volume), ["kept"]);
    resume(&mut pool);
    assert!(!report(&mut pool, volume, &empty(6)));

    let [own] = store_with(volume, GIB, empty(20));
    restore(&mut pool, &backup, None, &[StoreInventory { incarnation: Incarnation(":other".into()), ..own }]);
    assert_eq!(names(&pool, volume), ["kept"]);

    restore(&mut pool, &older, None, &[]);
    let mistaken = pool.state.clone();
    restore(&mut pool, &backup, Some(&mistaken), &[]);
    assert_eq!(names(&pool, volume), ["kept"]);
}

#[test]
fn hosts_that_return_later_correct_the_snapshots_of_a_backup_of_any_level() {
    for level in 4..=NEWEST {
        let mut pool = Pool::at_level(3, level);
        let (volume, backup, new, contents) = exchanged_snapshots(&mut pool);
        restore(&mut pool, &backup, None, &[]);
        resume(&mut pool);
        assert!(report(&mut pool, volume, &contents));
        assert_eq!(names(&pool, volume), [format!("found{}", new.0)]);
        work_is_done(&mut pool, volume);
        assert!(!report(&mut pool, volume, &contents), "both agree");
    }
}

#[test]
fn a_late_report_does_not_remove_a_snapshot_that_was_taken_meanwhile() {
    let mut pool = Pool::new(1);
    let volume = pool.volume("data");
    let seen = pool.state.revision;
    snapshot(&mut pool, volume, "meanwhile");
    let known = pool.state.volume(volume).unwrap();
    let (epoch, isr_version) = (known.epoch, known.isr_version);
    let contents = CopyContents { last: at(1), snapshots: [].into() };
    pool.accept(UnclaimedCommand::ReportSnapshots { volume, epoch, isr_version, contents, seen }.into());
    assert_eq!(names(&pool, volume), ["meanwhile"]);
}

fn memory_step(pool: &mut Pool, vm: VmId, step: MemoryStep) {
    let (epoch, volume) = (pool.epoch(vm), pool.vm(vm).memory_volume().unwrap());
    pool.accept(VmCommand::VmMemoryMoved(VmMemoryMoved { vm, epoch, volume, step }).into());
}

/// Reports to the pool that a VM's memory is saved, and that the last write to its disk had sequence number 41.
fn save(pool: &mut Pool, vm: VmId) {
    let disks = vec![StoredDisk { volume: pool.disk(vm).id, last: Sequence(41) }];
    memory_step(pool, vm, MemoryStep::Saved { disks });
}

#[test]
fn a_vm_that_was_suspended_since_stays_suspended_and_one_that_was_resumed_boots() {
    let mut pool = Pool::new(3);
    let vm = pool.running_vm("web", FIRST_HOST, HaPolicy::Restart);
    let running = pool.state.clone();
    begin(&mut pool, VmCommand::SuspendVm { vm });
    let (saving, memory) = (pool.state.clone(), pool.vm(vm).memory_volume().unwrap());
    save(&mut pool, vm);
    let suspended = pool.state.clone();
    begin(&mut pool, VmCommand::WakeVm { vm, host: None, discard: false });
    memory_step(&mut pool, vm, MemoryStep::Loaded);
    let resumed = pool.state.clone();
    for backup in [&running, &saving] {
        let losses = restore(&mut pool, backup, Some(&suspended), &[]);
        assert_named(&losses, "vm web", "stays suspended");
        resume(&mut pool);
        assert_eq!((pool.vm_state(vm), pool.vm(vm).memory_volume()), ("suspended", Some(memory)));
        begin(&mut pool, VmCommand::WakeVm { vm, host: None, discard: false });
    }
    assert_named(&restore(&mut pool, &saving, None, &[]), "vm web", "unclaimed");
    assert!(!pool.state.volumes.contains(&memory), "the next boot would free it");
    assert_named(&restore(&mut pool, &suspended, Some(&resumed), &[]), "vm web", "resumed");
    assert_eq!(pool.vm_state(vm), "stopped");
}

#[test]
fn memory_stays_usable_over_snapshots_of_a_disk_and_not_over_writes() {
    let mut pool = Pool::new(3);
    let vm = pool.running_vm("web", FIRST_HOST, HaPolicy::Restart);
    begin(&mut pool, VmCommand::SuspendVm { vm });
    save(&mut pool, vm);
    let (backup, disk, memory) = (pool.state.clone(), pool.disk(vm).id, pool.vm(vm).memory_volume().unwrap());
    for (last, state) in [(42, "suspended"), (43, "stopped")] {
        restore(&mut pool, &backup, None, &[]);
        resume(&mut pool);
        let contents = CopyContents { last: at(last), snapshots: [(SnapshotId(900), at(42))].into() };
        assert!(report(&mut pool, disk, &contents) && !report(&mut pool, disk, &contents));
        assert_eq!((pool.vm_state(vm), pool.state.volumes.contains(&memory)), (state, true));
    }
}

#[test]
fn a_snapshot_with_memory_that_was_taken_since_can_be_reverted_to() {
    let mut pool = Pool::new(3);
    let vm = pool.running_vm("web", FIRST_HOST, HaPolicy::Restart);
    let running = pool.state.clone();
    let id = VmSnapshotId(begin(&mut pool, VmCommand::SnapshotVmWithMemory { vm, name: "warm".into() }).0);
    pool.plan();
    save(&mut pool, vm);
    let taking = pool.state.clone();
    let parts = pool.state.vm_snapshot(id).unwrap().parts();
    let disks = parts.map(|snapshot| TakenDisk { snapshot, at: at(42) }).collect();
    let (epoch, problem) = (pool.epoch(vm), String::new());
    let taken = VmSnapshotTaken { snapshot: id, epoch, disks, was_frozen: false, problem };
    pool.accept(VmCommand::VmSnapshotTaken(taken).into());
    let newest = pool.state.clone();
    for backup in [&running, &taking] {
        assert_named(&restore(&mut pool, backup, Some(&newest), &[]), "snapshot web@warm", "kept");
        resume(&mut pool);
        pool.accept(VmCommand::stop(vm, StopMode::Force).into());
        let (epoch, reason) = (pool.epoch(vm), StopReason::Requested);
        pool.accept(VmCommand::VmStopped { vm, epoch, reason }.into());
        begin(&mut pool, VmCommand::RevertVm { snapshot: id, only_common: false });
        settle(&mut pool);
        assert_eq!(pool.vm_state(vm), "suspended");
    }
}

#[test]
fn unclaimed_data_gets_its_whole_time_again() {
    let mut pool = Pool::new(1);
    let (volume, store) = (VolumeId(900), FIRST_HOST.into());
    pool.accept(
        UnclaimedCommand::ReportUnclaimed { volume, store, name: "old".into(), used: ByteCount(1) }.into(),
    );
    pool.now_ms += UNCLAIMED_KEEP_MS;
    assert_eq!(pool.plan().len(), 1, "its end is announced");
    let backup = pool.state.clone();
    restore(&mut pool, &backup, None, &[]);
    resume(&mut pool);
    assert!(!pool.state.is_unclaimed_data_deleted(volume, store), "it may have been restored since");
}

fn add_disk(pool: &mut Pool) -> StoreId {
    let add = DiskCommand::AddDisk { host: FIRST_HOST, path: "/mnt/new".into() };
    let Outcome::Disk(disk) = pool.accept(add.into()) else { panic!("it answers with its disk") };
    let (incarnation, replica_fingerprint) =
        (Incarnation("boot:new".into()), CertificateFingerprint([8; 32]));
    pool.accept(DiskCommand::DiskServes(DiskServes { disk, incarnation, replica_fingerprint }).into());
    disk
}

#[test]
fn a_disk_removal_keeps_the_new_replica_until_the_stores_have_reported() {
    for level in 5..=NEWEST {
        let mut pool = Pool::at_level(1, level);
        let volume = pool.volume("data");
        let disk = add_disk(&mut pool);
        let task =
            begin(&mut pool, DiskCommand::RemoveDisk { disk: FIRST_HOST.into(), copies: Copies::AsMany });
        pool.plan();
        let backup = pool.state.clone();
        assert_named(&restore(&mut pool, &backup, None, &[]), "disk h1", "was being removed");
        pool.plan();
        let mut replayed = pool.state.clone();
        replayed.settings.feature_level = 5;
        assert!(replayed.rehearse(PoolCommand::CancelTask { task }.into(), pool.now_ms).is_ok());
        assert_eq!(pool.reject(PoolCommand::CancelTask { task }.into()), "VOLUME_UNAVAILABLE");
        assert!(pool.state.volume(volume).unwrap().replicas.contains(&disk), "it may be the only one by now");
    }
}

#[test]
fn a_disk_that_was_added_since_stays_in_use() {
    let mut pool = Pool::new(1);
    let backup = pool.state.clone();
    let disk = add_disk(&mut pool);
    let newest = pool.state.clone();
    assert_named(&restore(&mut pool, &backup, Some(&newest), &[]), "disk h1:/mnt/new", "stays in use");
    assert!(pool.state.disks.contains(&disk));
}
