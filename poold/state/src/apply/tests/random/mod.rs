//! Property test with random commands: the invariants always hold, a rejection changes nothing, and Raft replicas reach
//! the same state.

use crate::{
    Command, Entry, PoolState,
    apply::vm::tests::pc::{windows, with_qemu},
    command::{
        CreateGroup, CreateVm, GroupCommand, HostCommand, ImportedDisk, IsrChange, LastSequence, MemoryStep,
        MigrationCommand, PoolCommand, RemoveMode, RestartCause, ScrubEnd, ServiceEnd, StopReason,
        TransferEnd, VmCommand, VmMemoryMoved, VolumeCommand, VolumeStart,
    },
    features,
    fixture::{Pool, endpoint, incarnation},
    form,
    planner::{LeaderView, plan},
    state::{
        AbortProof, CertificateFingerprint, Copies, DiskCloning, GroupRule, GroupStrength, HaPolicy,
        MigrationCause, MigrationOptions, Position, ScrubCounts, StopMode, StoreSpace, StoredDisk,
        TransferKey, VolumeHandover,
    },
};
use proptest::prelude::*;
use types::{
    ByteCount, Epoch, HostId, IsrVersion, MigrationId, Sequence, SnapshotId, StoreId, TaskId, VmId,
    VmSnapshotId, VolumeId,
};

mod backups;
mod containers;
mod disks;
mod pc;
mod private_networks;
mod settings;
mod templates;

/// Number of command kinds that the generator produces.
const KINDS: u8 = 63;

/// Four random numbers from which a test command is built. The first selects the kind of command. The others each
/// select an existing object, or occasionally one that doesn't exist.
type Roll = (u8, u8, u8, u8);

fn pick<T: Copy>(items: &[T], choice: u8, missing: T) -> T {
    // One choice in sixteen yields `missing`, so that some generated commands name an object that doesn't exist.
    if choice % 16 == 15 || items.is_empty() { missing } else { items[choice as usize % items.len()] }
}

fn last_of<T: Copy>(items: &[T], choice: u8, missing: T) -> T {
    // Usually pick the newest item, because the older ones have ended and a command on them is only rejected.
    if choice % 4 == 3 { pick(items, choice / 4, missing) } else { items.last().copied().unwrap_or(missing) }
}

fn command(pool: &Pool, (kind, a, b, c): Roll) -> Command {
    let state = &pool.state;
    let host = pick(&state.hosts.keys().copied().collect::<Vec<_>>(), a, HostId(9_999));
    let other = pick(&state.hosts.keys().copied().collect::<Vec<_>>(), b, HostId(9_999));
    let vm = pick(&state.vms.keys().copied().collect::<Vec<_>>(), c, VmId(9_999));
    let volume = pick(&state.volumes.keys().copied().collect::<Vec<_>>(), c, VolumeId(9_999));
    let migration = last_of(&state.migrations.keys().copied().collect::<Vec<_>>(), c, MigrationId(9_999));
    let task = last_of(&state.tasks.keys().copied().collect::<Vec<_>>(), c, TaskId(9_999));
    let stale = u64::from(b.is_multiple_of(8));
    let epoch = state.vms.get(&vm).map_or(Epoch(0), |vm| Epoch(vm.epoch.0.saturating_sub(stale)));
    let ha = if a.is_multiple_of(4) { HaPolicy::None } else { HaPolicy::Restart };
    let mode = if a.is_multiple_of(2) { StopMode::Clean } else { StopMode::Force };
    match kind % KINDS {
        0 => Command::Volume(VolumeCommand::CreateVolume {
            name: format!("v{c}"),
            size: ByteCount(1 << 30),
            replicas: (a < 128).then(|| u32::from(b % 4)),
        }),
        1 if a > 240 => imported_vm(pool, c),
        1 => pool.create_vm(&format!("m{c}"), if b < 200 { vec![volume] } else { vec![] }, ha),
        2 => Command::Vm(VmCommand::DeleteVm { vm }),
        3 => Command::Volume(VolumeCommand::DeleteVolume { volume }),
        4 if b > 200 => Command::Vm(VmCommand::StartVmInOrder { vm }),
        5 if b > 220 => Command::Vm(VmCommand::StopVmInOrder { vm }),
        4 | 5 => Command::Vm(VmCommand::start(vm, (a < 128).then_some(host))),
        6 if b < 64 => Command::Vm(VmCommand::RebootVm { vm, mode }),
        6 => Command::Vm(VmCommand::stop(vm, mode)),
        7 if b > 160 => Command::Vm(VmCommand::SuspendVm { vm }),
        7 if b > 150 => Command::Vm(VmCommand::SnapshotVmWithMemory { vm, name: format!("s{c}") }),
        7 if b > 140 => Command::Vm(VmCommand::WakeVm { vm, host: None, discard: a < 64 }),
        7 => Command::Vm(VmCommand::PauseVm { vm }),
        8 if b > 64 => memory_step(pool, vm, a),
        8 => Command::Vm(VmCommand::ResumeVm { vm }),
        9 | 10 => Command::Vm(VmCommand::VmRunning { vm, epoch }),
        11 => Command::Vm(VmCommand::VmStopped {
            vm,
            epoch,
            reason: if a < 128 { StopReason::Poweroff } else { StopReason::Crash },
        }),
        12 => Command::Vm(VmCommand::VmFailed { vm, epoch, problem: "it broke".into() }),
        13 => Command::Vm(VmCommand::RestartVm { vm, expect_epoch: epoch, cause: RestartCause::ProcessDied }),
        14 => Command::Vm(VmCommand::RecoverVm { vm, expect_epoch: epoch, host }),
        15 => Command::Migration(MigrationCommand::StartMigration {
            vm,
            target: (a < 128).then_some(host),
            options: MigrationOptions::default(),
        }),
        16 | 19 | 21 if b % 2 == 1 => handover(kind % KINDS, migration, a).into(),
        16 => Command::Migration(MigrationCommand::MigrationSourceReady {
            migration,
            fingerprint: CertificateFingerprint([a; 32]),
        }),
        17 => Command::Migration(MigrationCommand::MigrationPrepared { migration, endpoint: endpoint() }),
        18 => Command::Migration(MigrationCommand::MigrationCopying { migration }),
        19 => last_sequences(pool, migration, b),
        20 => Command::Migration(MigrationCommand::MigrationDone { migration, record: None }),
        21 if a < 64 => {
            Command::Migration(MigrationCommand::MigrationAbort { migration, reason: "broken".into() })
        }
        21 if a < 160 => Command::Migration(MigrationCommand::MigrationReclaim { migration }),
        21 => Command::Migration(MigrationCommand::CancelMigration { migration }),
        22 if a < 128 => Command::Pool(PoolCommand::CancelTask { task }),
        22 => Command::Pool(PoolCommand::ExpireTask { task }),
        23 => Command::Host(HostCommand::HostLost { host }),
        24 | 25 => Command::Host(HostCommand::HostReturned { host }),
        26 => isr_change(pool, volume, disks::store(pool, a), a, b),
        27 if a < 40 => Command::Host(HostCommand::RemoveHost {
            host: other,
            mode: if b < 128 { RemoveMode::Drained } else { RemoveMode::ConfirmDead },
        }),
        27 => Command::Volume(VolumeCommand::RecordVolumeStart {
            volume,
            start: VolumeStart {
                epoch: state.volumes.get(&volume).map(|volume| volume.epoch).unwrap_or_default(),
                start_seq: Sequence(u64::from(b)),
            },
        }),
        28..=46 if kind % KINDS != 34 || a < 100 => of_service(pool, (kind, a, b, c)),
        47..=52 => settings::command(pool, (kind, a, b, c)),
        53..=55 => disks::command(pool, (kind, a, b, c)),
        60..KINDS => pc::command(pool, (kind, a, b, c)),
        56..=59 => templates::command(pool, (kind, a, b, c)),
        _ if a < 120 => Command::Pool(PoolCommand::SetRecoveryHold),
        _ => Command::Pool(PoolCommand::HaResume),
    }
}

/// Returns an `ImportVm` command whose disks are all volumes that an import or a copy is currently filling.
fn imported_vm(pool: &Pool, choice: u8) -> Command {
    let lent = pool.state.volumes.values().filter(|volume| volume.is_being_filled());
    let disks = lent.map(|volume| ImportedDisk { volume: volume.id, key: TransferKey(1) }).collect();
    let vm = Box::new(CreateVm { name: format!("m{choice}"), spec: pool.spec() });
    Command::Vm(VmCommand::ImportVm { vm, disks })
}

/// Returns a random report of a VM's progress in saving or restoring its memory. It may be invalid in the current pool
/// state.
fn memory_step(pool: &Pool, vm: VmId, choice: u8) -> Command {
    let known = pool.state.vms.get(&vm);
    let disks = known.into_iter().flat_map(|vm| vm.running_spec().volumes());
    let disks = disks.map(|volume| StoredDisk { volume, last: Sequence(7) }).collect();
    let step = match choice % 5 {
        0 | 1 => MemoryStep::Saved { disks },
        2 => MemoryStep::NotSaved { problem: "it broke".into() },
        3 => MemoryStep::Loaded,
        _ => MemoryStep::Read,
    };
    let volume = known.and_then(|vm| vm.memory_volume()).unwrap_or(VolumeId(9_999));
    let epoch = known.map_or(Epoch(0), |vm| vm.epoch);
    Command::Vm(VmCommand::VmMemoryMoved(VmMemoryMoved { vm, epoch, volume, step }))
}

/// Returns a random command for host maintenance, planned migrations or groups.
fn of_service(pool: &Pool, (kind, a, b, c): Roll) -> Command {
    let state = &pool.state;
    let host = pick(&state.hosts.keys().copied().collect::<Vec<_>>(), a, HostId(9_999));
    let other = pick(&state.hosts.keys().copied().collect::<Vec<_>>(), b, HostId(9_999));
    let vm = pick(&state.vms.keys().copied().collect::<Vec<_>>(), c, VmId(9_999));
    let task = last_of(&state.tasks.keys().copied().collect::<Vec<_>>(), c, TaskId(9_999));
    match kind % KINDS {
        28 => Command::Host(HostCommand::CordonHost { host }),
        29 => Command::Host(HostCommand::UncordonHost { host }),
        30 if a < 40 => Command::Host(HostCommand::RetireHost {
            host,
            copies: if b < 128 { Copies::AsMany } else { Copies::MayBeFewer },
        }),
        30 if a < 80 => {
            let (used, capacity) = (ByteCount(u64::from(b) << 30), ByteCount(255 << 30));
            Command::Host(HostCommand::SetHostStore { host, store: StoreSpace { used, capacity } })
        }
        30 => Command::Host(HostCommand::DrainHost { host }),
        31 => Command::Host(HostCommand::RestoreHost { host }),
        32 if a < 32 => Command::Host(HostCommand::ConfirmDead { host }),
        32 if a < 128 => Command::Pool(PoolCommand::StartBalance),
        32 => Command::Pool(PoolCommand::FinishTask { task }),
        33 => Command::Migration(MigrationCommand::QueueMigration {
            vm,
            target: host,
            cause: [MigrationCause::Drain, MigrationCause::Restore, MigrationCause::Balance]
                [usize::from(b % 3)],
        }),
        34 => group(pool, vm, other, b),
        _ => of_volume_service(pool, host, (kind, a, b, c)),
    }
}

/// Returns a random command for the dedicated processes of volumes without a VM.
fn of_volume_service(pool: &Pool, host: HostId, (kind, a, b, c): Roll) -> Command {
    let volumes = &pool.state.volumes;
    let volume = pick(&volumes.keys().copied().collect::<Vec<_>>(), c, VolumeId(9_999));
    let stale = u64::from(b.is_multiple_of(8));
    let epoch = volumes.get(&volume).map_or(0, |volume| volume.epoch.0);
    let epoch = Epoch(epoch.saturating_sub(stale));
    match kind % KINDS {
        35 => Command::Volume(VolumeCommand::ServeVolume {
            volume,
            host,
            listen: "127.0.0.1:1".parse().expect("an address"),
        }),
        36 => Command::Volume(VolumeCommand::StopServingVolume { volume }),
        37 => Command::Volume(VolumeCommand::VolumeServing { volume, epoch, uri: String::new() }),
        39 if b % 2 == 1 => disks::move_replica(pool, volume, a),
        39 => {
            let replaces = volumes.get(&volume).and_then(|volume| volume.replicas.first().copied());
            Command::Volume(VolumeCommand::PlaceReplica {
                volume,
                store: disks::store(pool, a),
                replaces: replaces.filter(|_| a < 128),
            })
        }
        41..=43 => of_snapshot(pool, volume, (kind, a, b, c)),
        44..=46 => of_copy(pool, (kind, a, b, c)),
        38 if b < 60 => Command::Volume(VolumeCommand::ImportVolume {
            name: format!("i{c}"),
            size: ByteCount(1 << 20),
            replicas: None,
            host,
            key: TransferKey(1),
        }),
        38 if b < 90 => Command::Volume(VolumeCommand::ExportVolume { volume, host, key: TransferKey(1) }),
        38 if b < 120 => {
            let transfer_session =
                volumes.get(&volume).and_then(|volume| volume.service.as_ref()?.transfer_session);
            let key = transfer_session.map_or(TransferKey(1), |transfer_session| transfer_session.key);
            let failed = TransferEnd::Failed { problem: "it broke".into() };
            Command::Volume(VolumeCommand::EndTransferSession {
                volume,
                key,
                end: if a < 128 { TransferEnd::Done } else { failed },
            })
        }
        40 if a < 100 => Command::Volume(VolumeCommand::WorkOnVolume { volume, host }),
        40 if a < 180 => Command::Volume(VolumeCommand::FinishVolumeWork { volume }),
        40 if a < 200 => Command::Volume(VolumeCommand::DropReplica { volume, store: disks::store(pool, b) }),
        40 if b < 60 => {
            Command::Volume(VolumeCommand::ScrubVolume { volume, replica: None, bytes_per_s: None })
        }
        40 if b < 120 => {
            let scrub = pool.state.volumes.get(&volume).and_then(|volume| volume.scrub);
            let task = scrub.map_or(TaskId(9_999), |scrub| scrub.task);
            let counts = ScrubCounts { checked: 9, damaged: u64::from(b % 3), repaired: 1 };
            let failed = ScrubEnd::Failed { problem: "it broke".into() };
            let end = if b % 2 == 0 { ScrubEnd::Done(counts) } else { failed };
            Command::Volume(VolumeCommand::VolumeScrubbed { volume, epoch, task, end })
        }
        40 => Command::Volume(VolumeCommand::ResizeVolume { volume, size: ByteCount(u64::from(b) << 24) }),
        _ => {
            let problem = "it broke".to_owned();
            let ends = [
                ServiceEnd::Closed,
                ServiceEnd::Died { problem: problem.clone() },
                ServiceEnd::Failed { problem },
            ];
            Command::Volume(VolumeCommand::VolumeServiceEnded {
                volume,
                epoch,
                end: ends[usize::from(a % 3)].clone(),
            })
        }
    }
}

/// Returns a random command for volume snapshots.
fn of_snapshot(pool: &Pool, volume: VolumeId, (kind, a, b, c): Roll) -> Command {
    let state = &pool.state;
    let snapshot = pick(&state.snapshots.keys().copied().collect::<Vec<_>>(), c, SnapshotId(9_999));
    let with_work = state.volumes.values().filter_map(|volume| Some((volume, state.work_for(volume)?)));
    let pending = with_work.map(|(volume, work)| (volume.id, volume.epoch, work)).next_back();
    match (kind % KINDS, pending) {
        (41, _) if a < 200 => Command::Volume(VolumeCommand::TakeSnapshot { volume, name: format!("s{b}") }),
        (41, _) => Command::Volume(VolumeCommand::RevertVolume { snapshot }),
        (42, _) if a < 128 => Command::Volume(VolumeCommand::DeleteSnapshot { snapshot }),
        (42, _) => Command::Volume(VolumeCommand::CloneVolume { snapshot, name: format!("c{b}") }),
        (_, Some((volume, epoch, work))) if a < 200 => {
            Command::Volume(VolumeCommand::VolumeWorkDone { volume, epoch, work, at: Position::default() })
        }
        (_, Some((volume, epoch, work))) => Command::Volume(VolumeCommand::VolumeWorkFailed {
            volume,
            epoch,
            work,
            problem: "it broke".into(),
        }),
        (_, None) => Command::Volume(VolumeCommand::DeleteSnapshot { snapshot }),
    }
}

/// Returns a random command for VM clones or full copies of snapshots.
fn of_copy(pool: &Pool, (kind, a, b, c): Roll) -> Command {
    let state = &pool.state;
    let vm = pick(&state.vms.keys().copied().collect::<Vec<_>>(), c, VmId(9_999));
    let task = pick(&state.clonings.keys().copied().collect::<Vec<_>>(), a, TaskId(9_999));
    let snapshot = pick(&state.snapshots.keys().copied().collect::<Vec<_>>(), c, SnapshotId(9_999));
    match kind % KINDS {
        44 if b > 200 => of_vm_snapshot(pool, vm, (a, b)),
        44 => {
            let disks = if a < 128 { DiskCloning::Linked } else { DiskCloning::Full };
            Command::Vm(VmCommand::CloneVm { vm, name: format!("m{b}"), disks })
        }
        45 if a < 240 => Command::Vm(VmCommand::StepVmClone { task }),
        45 => Command::Pool(PoolCommand::CancelTask { task }),
        _ => Command::Volume(VolumeCommand::CopySnapshot { snapshot, name: format!("f{b}"), replicas: None }),
    }
}

/// Returns a random command for VM snapshots.
fn of_vm_snapshot(pool: &Pool, vm: VmId, (a, b): (u8, u8)) -> Command {
    let all = pool.state.vm_snapshots.keys().copied().collect::<Vec<_>>();
    let snapshot = pick(&all, a, VmSnapshotId(9_999));
    let command = match b % 6 {
        0 | 1 => VmCommand::snapshot(vm, format!("v{a}"), a < 128),
        2 => VmCommand::DeleteVmSnapshot { snapshot },
        3 => VmCommand::RevertVm { snapshot, only_common: a < 64 },
        4 => VmCommand::CloneVmSnapshot { snapshot, name: format!("w{a}"), disks: DiskCloning::Linked },
        _ => match pool.state.vm_snapshots.get(&snapshot) {
            Some(due) if pool.state.vms.contains(&due.vm) => {
                VmCommand::VmSnapshotTaken(crate::apply::vm::tests::snapshots::taken(pool, snapshot))
            }
            _ => VmCommand::StepVmSnapshot { task: TaskId(snapshot.0) },
        },
    };
    command.into()
}

fn group(pool: &Pool, vm: VmId, host: HostId, choice: u8) -> Command {
    let in_order = GroupRule::InOrder { delay_s: 30 };
    let rule =
        [GroupRule::Affinity, GroupRule::AntiAffinity, GroupRule::OnHosts, GroupRule::NotOnHosts, in_order]
            [usize::from(choice / 5 % 5)];
    let strength = if choice < 128 { GroupStrength::Must } else { GroupStrength::Should };
    match pool.state.groups.keys().next_back() {
        Some(group) if choice.is_multiple_of(5) => {
            Command::Group(GroupCommand::DeleteGroup { group: *group })
        }
        _ => Command::Group(GroupCommand::CreateGroup(CreateGroup {
            name: format!("g{choice}"),
            rule,
            strength,
            vms: pool.state.vms.keys().copied().take(2).chain([vm]).collect(),
            hosts: if choice % 4 < 2 { vec![] } else { vec![host] },
        })),
    }
}

fn last_sequences(pool: &Pool, migration: MigrationId, choice: u8) -> Command {
    let vm = pool.state.migrations.get(&migration).and_then(|migration| pool.state.vms.get(&migration.vm));
    let disks: Vec<VolumeId> = vm.map(|vm| vm.running_spec().volumes().collect()).unwrap_or_default();
    let wrong = usize::from(choice.is_multiple_of(16));
    let last_sequences = disks
        .into_iter()
        .skip(wrong)
        .map(|volume| LastSequence { volume, sequence: Sequence(choice.into()) })
        .collect();
    Command::Migration(MigrationCommand::MigrationCommit { migration, last_sequences })
}

fn isr_change(pool: &Pool, volume: VolumeId, store: StoreId, a: u8, b: u8) -> Command {
    let data = pool.state.volumes.get(&volume);
    let present = pool.state.store(store).and_then(|store| store.incarnation().cloned());
    let change = IsrChange {
        volume,
        epoch: data.map(|data| data.epoch).unwrap_or_default(),
        isr_version: data.map_or(IsrVersion(0), |data| data.isr_version),
        store,
        incarnation: present
            .filter(|_| !a.is_multiple_of(8))
            .unwrap_or_else(|| incarnation(HostId(store.0), 1)),
    };
    if b < 128 {
        Command::Volume(VolumeCommand::RemoveFromIsr(change))
    } else {
        Command::Volume(VolumeCommand::AddToIsr(change))
    }
}

/// Checks that every running task and migration ends as the leader plans and time passes (invariant I5).
fn run_out(pool: &mut Pool) {
    const ROUNDS_MAX: usize = 64;
    pool.accept(Command::Pool(PoolCommand::HaResume));
    for _ in 0..ROUNDS_MAX {
        pool.now_ms += pool.state.settings.timing.migration_copy_ms;
        // A backup task has no deadline.
        for &task in pool.state.backup_jobs.clone().keys() {
            pool.accept(PoolCommand::CancelTask { task }.into());
        }
        // An armed migration outlasts its deadline until a host proves that the guest was not handed over.
        for it in pool.state.clone().running_migrations().filter(|it| it.is_aborting()) {
            let (migration, proof) = (it.id, AbortProof::Refused);
            pool.accept(
                MigrationCommand::MigrationWithdraw { migration, proof, reason: String::new() }.into(),
            );
        }
        let view = LeaderView::at(pool.now_ms);
        let commands = plan(&pool.state, &view);
        // Keep advancing time while any task runs: a blocked task ends only when its deadline expires.
        let idle = pool.state.tasks.values().all(|task| !task.is_running());
        if commands.is_empty() && idle {
            break;
        }
        for command in commands {
            pool.accept(command);
        }
    }
    let running: Vec<_> = pool.state.tasks.values().filter(|task| task.is_running()).collect();
    assert!(running.is_empty(), "a task did not end: {running:?}");
    assert_eq!(pool.state.running_migrations().count(), 0, "a migration did not end");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 80, ..ProptestConfig::default() })]

    #[test]
    fn whatever_comes_the_invariants_hold_and_replicas_agree(
        rolls in prop::collection::vec(any::<Roll>(), 1..250),
        with_backups: bool,
        with_container: bool,
    ) {
        let mut pool = with_qemu(4);
        windows(&mut pool, "desk");
        for number in 0..3 {
            pool.stopped_vm(&format!("first{number}"), HaPolicy::Restart);
        }
        if with_container {
            pool.first_container();
        }
        let base = pool.state.clone();
        let mut log: Vec<Entry> = Vec::new();
        let mut boots = 0;
        for roll in rolls {
            pool.now_ms += u64::from(roll.3) * 100;
            if roll.0 == 255 {
                // Simulate a host that returns after a power loss.
                boots += 1;
                let host = pick(&pool.hosts(), roll.1 & 7, pool.hosts()[0]);
                let before = pool.state.revision;
                let address = pool.state.host(host).expect("a member").address.clone();
                let update = Command::Host(HostCommand::UpdateHost(crate::command::UpdateHost {
                    host,
                    incarnation: incarnation(host, boots),
                    replica_fingerprint: CertificateFingerprint([1; 32]),
                    boot_id: String::new(),
                    address,
                    vm_memory: ByteCount(1 << 30),
                }));
                let entry = pool.entry(update);
                let _ = pool.apply_entry(&entry);
                prop_assert_eq!(pool.state.revision, before + 1);
                log.push(entry);
                continue;
            }
            let generate = if with_backups && roll.0 >= 2 * KINDS { backups::command } else { command };
            let generate = if with_container && roll.0 < KINDS { containers::command } else { generate };
            let mut entry = pool.entry(generate(&pool, roll));
            entry.request_id = (roll.1 < 64).then(|| format!("r{}", roll.2 % 32));
            let _ = pool.apply_entry(&entry);
            log.push(entry);
        }

        // Simulate a Raft replica that restarts from a snapshot and replays the encoded log.
        let write = |state: &PoolState| form::write(state, features::NEWEST, "test").expect("it is plain data");
        let read = |bytes: &[u8]| form::read::<PoolState>(bytes, features::NEWEST).expect("it was just written");
        let mut replica = read(&write(&base));
        for entry in &log {
            let entry = Entry::decode(&entry.encode().expect("it is small")).expect("it was just written");
            let _ = replica.apply(replica.revision + 1, &entry);
        }
        prop_assert_eq!(&replica, &pool.state);
        crate::recovery::tests::survives_total_loss(&pool.state);
        let snapshot = write(&pool.state);
        prop_assert_eq!(&snapshot, &write(&replica));
        prop_assert_eq!(&read(&snapshot), &pool.state);
        run_out(&mut pool);
    }
}

/// Returns the command of an armed migration that corresponds to a kind of step.
fn handover(kind: u8, migration: MigrationId, choice: u8) -> MigrationCommand {
    let volumes = if choice < 128 { VolumeHandover::Continued } else { VolumeHandover::Reopened };
    let proof = if choice < 128 { AbortProof::Refused } else { AbortProof::TargetEnded };
    match kind {
        16 => MigrationCommand::MigrationArm { migration, fingerprint: CertificateFingerprint([choice; 32]) },
        19 => MigrationCommand::MigrationHandedOver { migration, volumes, last_sequences: Vec::new() },
        _ => MigrationCommand::MigrationWithdraw { migration, proof, reason: "broken".into() },
    }
}
