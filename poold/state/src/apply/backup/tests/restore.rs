//! Tests of restores, replacements and test restores.

use super::*;
use crate::{
    apply::vm::tests::{
        pc::{windows, with_qemu},
        snapshots::stop,
    },
    command::{
        CreateNetwork, FirewallCommand, FoundRepository, ImportedDisk, NetworkCommand, PoolCommand,
        RuleSetChange, StopReason, VmCommand, VolumeCommand,
    },
    spec::PciBus,
    state::{
        GroupRule, GroupStrength, Ipv6Mode, NetworkAddressing, NetworkLink, NicSpec, RestoreOptions,
        TransferKey,
    },
};
use types::{ByteCount, NetworkId, VolumeId, pc::DiskModel};

fn restore(name: &str, replace: Option<VmId>) -> BackupWork {
    let options = Box::new(RestoreOptions { name: name.into(), replace, ..RestoreOptions::default() });
    BackupWork::Restore { backup: BackupId(1), options }
}

fn import(pool: &mut Pool, task: TaskId) -> ImportedDisk {
    let (name, host, key) =
        (format!("new{}", pool.state.revision), pool.job(task).host.unwrap(), TransferKey(1));
    pool.accept(
        VolumeCommand::ImportVolume { name, size: ByteCount(1 << 20), replicas: None, host, key }.into(),
    );
    ImportedDisk { volume: VolumeId(pool.state.revision), key }
}

/// Imports a disk, which takes longer than a user's import may, and returns the VM that is created with it.
fn deliver(pool: &mut Pool, task: TaskId, vm: RestoredVm) -> VmId {
    let disks = vec![import(pool, task)];
    pool.pass(5 * HOUR_MS);
    let id = VmId(pool.state.revision + 1);
    pool.settled(BackupCommand::Restored {
        attempt: pool.job(task).current(),
        disks,
        vm: Some(Box::new(vm)),
        details: Box::default(),
    });
    id
}

fn has_stopped(pool: &mut Pool, vm: VmId) {
    assert_eq!(pool.vm_state(vm), "stopping");
    pool.settled(VmCommand::VmStopped { vm, epoch: pool.epoch(vm), reason: StopReason::Requested });
}

/// Returns a pool with a backup of a running VM whose two NICs have neither the first addresses nor the first slots.
fn with_nics() -> (Pool, VmId, VmSpec) {
    let (mut pool, vm) = with_vm();
    stop(&mut pool, vm);
    let addressing = Some(NetworkAddressing::of("10.9.0.0/24".parse().unwrap()));
    let create =
        CreateNetwork { name: "lan".into(), link: NetworkLink::Nat, addressing, ipv6: Ipv6Mode::default() };
    pool.accept(NetworkCommand::CreateNetwork(create).into());
    let nics = vec![NicSpec::on(NetworkId(pool.state.revision)); 3];
    pool.accept(pool.set_vm(vm, |spec| (spec.nics, spec.pci) = (nics, Some(PciBus::default()))));
    pool.accept(pool.set_vm(vm, |spec| spec.nics = spec.nics.split_off(1)));
    pool.start(vm, None);
    pool.runs(vm);
    pool.back_up(vm);
    let spec = pool.vm(vm).spec.clone();
    (pool, vm, spec)
}

fn slots(spec: &VmSpec) -> Vec<u8> {
    spec.nics.iter().map(|nic| spec.pci.as_ref().unwrap().nics[&nic.mac.unwrap()]).collect()
}

#[test]
fn a_restored_vm_keeps_its_slots_and_those_addresses_that_are_free() {
    let (mut pool, vm, spec) = with_nics();
    let check = |name: &str, replicas| {
        let options = RestoreOptions { name: name.into(), replicas, ..RestoreOptions::default() };
        pool.state
            .check_restore(
                types::backup::BackupContent::Vm,
                &options,
                Some(&restored_vm(&spec)),
                &[ByteCount(1 << 20); 2],
            )
            .map_err(|it| it.reason_code())
    };
    assert_eq!(
        [check("web", None), check("copy", Some(0)), check("copy", None)],
        [Err("NAME_TAKEN"), Err("OUT_OF_RANGE"), Ok(())]
    );
    let task = pool.begin_job(restore("copy", None));
    let copy = deliver(&mut pool, task, restored_vm(&spec));
    assert_eq!(
        (pool.task_state(task), pool.vm_state(copy), slots(&pool.vm(copy).spec)),
        ("done", "stopped", vec![1, 2])
    );
    stop(&mut pool, vm);
    pool.settled(VmCommand::DeleteVm { vm });
    pool.settled(VmCommand::DeleteVm { vm: copy });
    let task = pool.begin_job(restore("web", None));
    let again = deliver(&mut pool, task, restored_vm(&spec));
    assert_eq!(pool.vm(again).spec.nics, spec.nics);
}

#[test]
fn a_replacement_takes_the_place_of_the_old_vm_once_that_has_stopped() {
    let (mut pool, old, spec) = with_nics();
    let group = pool.group("apart", (GroupRule::AntiAffinity, GroupStrength::Must), &[old], &[]);
    let mut settings = hourly(Some(pool.target()));
    settings.selection = Selection { vms: [old].into(), ..Selection::default() };
    pool.settled(BackupCommand::CreatePlan { name: "hourly".into(), settings });
    pool.stopped_vm("web-old", HaPolicy::None);
    let task = pool.begin_job(restore("web", Some(old)));
    assert_eq!(pool.vm_state(old), "running");
    let new = deliver(&mut pool, task, restored_vm(&spec));
    assert_eq!(pool.reject(VmCommand::start(new, None).into()), "BACKUP_BUSY");
    let waiting = pool.state.clone();
    pool.settled(PoolCommand::CancelTask { task });
    assert_eq!((pool.state.vms.len(), pool.state.volumes.len(), &pool.vm(old).spec), (2, 2, &spec));
    pool.state = waiting;
    has_stopped(&mut pool, old);
    assert_eq!([pool.task_state(task), &pool.vm(new).name, &pool.vm(old).name], ["done", "web", "web-old-2"]);
    assert_eq!((&pool.vm(new).spec.nics, slots(&pool.vm(new).spec)), (&spec.nics, slots(&spec)));
    assert_eq!(pool.state.group(group).unwrap().vms, [new]);
    assert_eq!(
        pool.state.plan_sources(pool.state.resolve_backup_plan("hourly").unwrap()),
        [BackupSource::Vm(new)]
    );
    pool.back_up(old);
    pool.back_up(new);
    let counts: Vec<_> =
        pool.state.backup_repositories.values().map(|it| (it.name.as_str(), it.backups.len())).collect();
    assert_eq!(counts, [("web", 2), ("web-old-2", 1)]);
    // A target that is added again gives the repository to the same VM.
    let BackupRepository { key, content, name, backups, last_ms, stored_bytes, .. } =
        pool.repository().clone();
    let found = vec![FoundRepository { path: key.path, content, name, backups, last_ms, stored_bytes }];
    pool.accept(pool.add_target("again"));
    pool.settled(BackupCommand::ReportRepositories { target: pool.target(), found });
    assert!(pool.state.repository_of(BackupSource::Vm(new), pool.target()).is_some());
}

#[test]
fn a_restored_q35_vm_has_its_own_firmware_volume_and_a_unique_uuid() {
    let mut pool = with_qemu(1);
    pool.accept(pool.add_target("nas"));
    let (old, _) = windows(&mut pool, "desk");
    pool.back_up(old);
    let spec = pool.vm(old).spec.clone();
    let libtpms = Some(crate::state::LibtpmsRelease { major: 0, minor: 10 });
    for (name, replace) in [("copy", None), ("desk", Some(old))] {
        let task = pool.begin_job(restore(name, replace));
        let firmware = Some(import(&mut pool, task));
        let new = deliver(
            &mut pool,
            task,
            RestoredVm { firmware, libtpms, disk_models: vec![DiskModel::Virtio], ..restored_vm(&spec) },
        );
        let pc = pool.vm(new).spec.pc.as_ref().unwrap();
        assert_eq!(pc.uuid == spec.pc.as_ref().unwrap().uuid, replace.is_some());
        assert_eq!(
            (pc.firmware_volume, pc.model_of_disk(pool.disk(new).id)),
            (firmware.map(|it| it.volume), DiskModel::Virtio)
        );
        assert_eq!(pool.state.own_disks(pool.vm(new)).count(), 2);
        assert_eq!(pool.vm(new).libtpms, libtpms);
    }
}

#[test]
fn a_restore_passes_backups_and_excludes_only_pruning() {
    let (mut pool, vm) = with_vm();
    let (save, prune) = (pool.begin_backup(vm), pool.begin_job(BackupWork::Prune));
    let first = pool.begin_job(restore("a", None));
    assert_eq!(pool.assigned(), [save, first]);
    pool.succeed(save);
    assert_eq!(pool.assigned(), [first]);
    pool.succeed(first);
    pool.begin_job(restore("b", None));
    assert_eq!(pool.assigned(), [prune]);
}

#[test]
fn a_test_vm_is_isolated_and_deleted_however_its_attempt_ends() {
    let (mut pool, original, spec) = with_nics();
    pool.settled(BackupCommand::CreatePlan { name: "all".into(), settings: hourly(None) });
    let task = pool.begin_job(BackupWork::Test { backup: None });
    let vm = deliver(&mut pool, task, restored_vm(&spec));
    assert_eq!(
        (pool.vm_state(vm), pool.vm(vm).spec.nics.len(), pool.job(task).test_vm),
        ("starting", 0, Some(vm))
    );
    assert_eq!(
        pool.state.plan_sources(pool.state.resolve_backup_plan("all").unwrap()),
        [BackupSource::Vm(original)]
    );
    let (booting, attempt) = (pool.state.clone(), pool.job(task).current());
    let failed = |retry| BackupCommand::Failed { attempt, problem: "no login prompt".into(), retry }.into();
    let cancel = Command::Pool(PoolCommand::CancelTask { task });
    for (end, alerts) in
        [(cancel, 0), (pool.success(task, &[]).into(), 0), (failed(true), 0), (failed(false), 1)]
    {
        pool.state = booting.clone();
        pool.settled(end);
        has_stopped(&mut pool, vm);
        assert_eq!(
            (pool.state.vms.len(), pool.state.volumes.len(), pool.backup_alerts().len()),
            (1, 1, alerts)
        );
    }
}

#[test]
fn a_replacement_leaves_neither_vm_without_the_firewall_of_its_labels() {
    let (mut pool, vm, spec) = with_nics();
    let change = RuleSetChange {
        name: "base".into(),
        selector: Some("env=prod".parse().unwrap()),
        ..Default::default()
    };
    pool.accept(FirewallCommand::CreateRuleSet(change).into());
    pool.state.vms.get_mut(&vm).unwrap().metadata.labels.insert("env".into(), "prod".into());
    let rule_sets = Vec::from_iter(pool.state.rule_sets.values().cloned());
    let task = pool.begin_job(restore("web", Some(vm)));
    let new = deliver(&mut pool, task, RestoredVm { rule_sets, ..restored_vm(&spec) });
    has_stopped(&mut pool, vm);
    assert_eq!([new, vm].map(|id| pool.vm(id).name.as_str()), ["web", "web-old"]);
    assert_eq!([new, vm].map(|id| pool.state.rule_set_names(id).len()), [1, 1]);
    assert_eq!(pool.state.task(task).unwrap().notes, ["the former VM is kept as web-old"]);
}
