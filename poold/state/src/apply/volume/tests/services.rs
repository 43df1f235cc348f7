//! Tests of the dedicated processes of volumes without a VM.

use crate::{
    Command, Outcome,
    apply::tests::volume,
    command::{
        CreateVm, HostCommand, ImportedDisk, PoolCommand, RemoveMode, ServiceEnd, TransferEnd, VmCommand,
        VolumeCommand,
    },
    fixture::Pool,
    state::{HaPolicy, StopMode, TransferKey},
};
use types::{Epoch, HostId, TaskId, VolumeId};

fn listen() -> types::ListenAddress {
    "127.0.0.1:10809".parse().expect("an address")
}

fn serve(volume: VolumeId, host: HostId) -> Command {
    Command::Volume(VolumeCommand::ServeVolume { volume, host, listen: listen() })
}

fn begin(pool: &mut Pool, command: Command) -> TaskId {
    let Outcome::Task(task) = pool.accept(command) else { panic!("it answers with its task") };
    task
}

fn epoch(pool: &Pool, id: VolumeId) -> Epoch {
    volume(pool, id).epoch
}

/// Creates a volume that the first host serves over NBD.
fn served() -> (Pool, VolumeId, HostId) {
    let mut pool = Pool::new(3);
    let (id, host) = (pool.volume("data"), pool.hosts()[0]);
    let task = begin(&mut pool, serve(id, host));
    let epoch = epoch(&pool, id);
    pool.accept(Command::Volume(VolumeCommand::VolumeServing {
        volume: id,
        epoch,
        uri: "nbd://x/data".into(),
    }));
    assert_eq!(pool.task_state(task), "done");
    (pool, id, host)
}

fn died(pool: &Pool, id: VolumeId) -> Command {
    let end = ServiceEnd::Died { problem: "killed".into() };
    Command::Volume(VolumeCommand::VolumeServiceEnded { volume: id, epoch: epoch(pool, id), end })
}

#[test]
fn a_volume_is_served_and_closed_and_its_owner_is_its_own_process() {
    let (mut pool, id, host) = served();
    let owner = volume(&pool, id).owner.expect("it is owned");
    assert_eq!((owner.vm(), owner.host, volume(&pool, id).secret.is_some()), (None, host, true));
    let again = begin(&mut pool, serve(id, host));
    assert_eq!(pool.task_state(again), "done", "it is served already");
    let close = begin(&mut pool, Command::Volume(VolumeCommand::StopServingVolume { volume: id }));
    assert_eq!(begin(&mut pool, Command::Volume(VolumeCommand::StopServingVolume { volume: id })), close);
    let closed = Command::Volume(VolumeCommand::VolumeServiceEnded {
        volume: id,
        epoch: epoch(&pool, id),
        end: ServiceEnd::Closed,
    });
    pool.accept(closed);
    assert_eq!((pool.task_state(close), &volume(&pool, id).owner), ("done", &None));
    assert_eq!(
        pool.reject(Command::Volume(VolumeCommand::StopServingVolume { volume: id })),
        "VOLUME_NOT_SERVED"
    );
}

#[test]
fn a_process_that_dies_starts_again_at_the_next_epoch_and_late_reports_are_refused() {
    let (mut pool, id, host) = served();
    let before = epoch(&pool, id);
    let report = died(&pool, id);
    pool.accept(report.clone());
    assert_eq!(epoch(&pool, id), before.next());
    assert_eq!(pool.reject(report), "STALE_VOLUME");
    let late =
        Command::Volume(VolumeCommand::VolumeServing { volume: id, epoch: before, uri: String::new() });
    assert_eq!(pool.reject(late), "STALE_VOLUME");
    let service = volume(&pool, id).service.clone().expect("it goes on");
    assert_eq!((service.host, service.failures), (host, 1));
    let report = died(&pool, id);
    pool.accept(report);
    let service = volume(&pool, id).service.clone().expect("it goes on");
    assert!(service.not_before_ms > pool.now_ms, "the second failure in a row waits");
}

#[test]
fn a_first_start_that_fails_is_the_operators_to_know() {
    let mut pool = Pool::new(1);
    let (id, host) = (pool.volume("data"), pool.hosts()[0]);
    let task = begin(&mut pool, serve(id, host));
    let end = ServiceEnd::Failed { problem: "address in use".into() };
    let report =
        Command::Volume(VolumeCommand::VolumeServiceEnded { volume: id, epoch: epoch(&pool, id), end });
    pool.accept(report);
    assert_eq!((pool.task_state(task), &volume(&pool, id).service), ("failed", &None));
}

#[test]
fn only_a_lost_host_loses_what_it_serves_to_another_one() {
    let (mut pool, id, host) = served();
    let other = pool.hosts()[1];
    assert_eq!(pool.reject(serve(id, other)), "VOLUME_SERVED");
    assert_eq!(pool.reject(Command::Volume(VolumeCommand::DeleteVolume { volume: id })), "VOLUME_SERVED");
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    assert!(volume(&pool, id).service.is_some(), "the operator's wish outlasts the host");
    let before = epoch(&pool, id);
    begin(&mut pool, serve(id, other));
    assert_eq!(epoch(&pool, id), before.next().next(), "fenced, then given away");
    assert_eq!(volume(&pool, id).owner.map(|owner| owner.host), Some(other));
    assert_eq!(pool.reject(died_at(id, before)), "STALE_VOLUME");
}

fn died_at(volume: VolumeId, epoch: Epoch) -> Command {
    Command::Volume(VolumeCommand::VolumeServiceEnded {
        volume,
        epoch,
        end: ServiceEnd::Died { problem: "killed".into() },
    })
}

#[test]
fn stopping_what_a_lost_host_serves_fences_it_at_once() {
    let (mut pool, id, host) = served();
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    let before = epoch(&pool, id);
    let task = begin(&mut pool, Command::Volume(VolumeCommand::StopServingVolume { volume: id }));
    assert_eq!((pool.task_state(task), &volume(&pool, id).service), ("done", &None));
    assert_eq!(epoch(&pool, id), before.next());
}

#[test]
fn removing_a_host_ends_what_it_serves() {
    let (mut pool, id, host) = served();
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    pool.accept(Command::Host(HostCommand::RemoveHost { host, mode: RemoveMode::ConfirmDead }));
    assert_eq!(volume(&pool, id).service, None);
}

#[test]
fn a_volume_is_its_vms_or_its_clients() {
    let mut pool = Pool::new(2);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let disk = pool.disk(vm).id;
    assert_eq!(pool.reject(serve(disk, host)), "VM_RUNS_ON_VOLUME");
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
    assert_eq!(pool.reject(serve(disk, host)), "VM_RUNS_ON_VOLUME");
    let stopped = Command::Vm(VmCommand::VmStopped {
        vm,
        epoch: pool.epoch(vm),
        reason: crate::command::StopReason::Requested,
    });
    pool.accept(stopped);
    begin(&mut pool, serve(disk, host));
    assert_eq!(pool.reject(Command::Vm(VmCommand::start(vm, None))), "VOLUME_SERVED");
    begin(&mut pool, Command::Volume(VolumeCommand::StopServingVolume { volume: disk }));
    // Starting the VM raises the epoch, which fences the volume process that is still closing.
    let before = epoch(&pool, disk);
    pool.start(vm, None);
    assert!(epoch(&pool, disk) > before && volume(&pool, disk).service.is_none());
}

#[test]
fn an_import_ends_well_or_leaves_nothing() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let import = |name: &str| {
        Command::Volume(VolumeCommand::ImportVolume {
            name: name.into(),
            size: types::ByteCount(1 << 20),
            replicas: None,
            host,
            key: TransferKey(7),
        })
    };
    let end =
        |volume, end| Command::Volume(VolumeCommand::EndTransferSession { volume, key: TransferKey(7), end });
    let begun = |pool: &mut Pool, name: &str| {
        let Outcome::Volume(id) = pool.accept(import(name)) else { panic!("it answers with its volume") };
        id
    };
    let good = begun(&mut pool, "good");
    assert_eq!(pool.reject(serve(good, host)), "VOLUME_LENT");
    assert_eq!(pool.reject(Command::Volume(VolumeCommand::DeleteVolume { volume: good })), "VOLUME_LENT");
    pool.accept(end(good, TransferEnd::Done));
    assert_eq!(pool.task_state(TaskId(good.0)), "done");
    assert_eq!(pool.reject(end(good, TransferEnd::Done)), "LOAN_ENDED");
    let closed = Command::Volume(VolumeCommand::VolumeServiceEnded {
        volume: good,
        epoch: epoch(&pool, good),
        end: ServiceEnd::Closed,
    });
    pool.accept(closed);
    assert_eq!(volume(&pool, good).owner, None);

    let cancelled = begun(&mut pool, "cancelled");
    pool.accept(Command::Pool(PoolCommand::CancelTask { task: TaskId(cancelled.0) }));
    let dead = begun(&mut pool, "dead");
    let report = died(&pool, dead);
    pool.accept(report);
    let lost = begun(&mut pool, "lost");
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    for gone in [cancelled, dead, lost] {
        assert!(pool.state.volume(gone).is_err(), "{gone} is left");
        assert_ne!(pool.task_state(TaskId(gone.0)), "running");
    }
}

#[test]
fn an_imported_vm_is_there_with_all_its_disks_or_not_at_all() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let disk = |pool: &mut Pool, name: &str, key| {
        let (name, size) = (name.to_owned(), types::ByteCount(1 << 20));
        let import = VolumeCommand::ImportVolume { name, size, replicas: None, host, key };
        let Outcome::Volume(volume) = pool.accept(import.into()) else {
            panic!("it answers with its volume")
        };
        ImportedDisk { volume, key }
    };
    let disks = vec![disk(&mut pool, "a", TransferKey(1)), disk(&mut pool, "b", TransferKey(2))];
    let vm = Box::new(CreateVm { name: "web".into(), spec: pool.spec() });
    let import =
        |disks: &[ImportedDisk]| VmCommand::ImportVm { vm: vm.clone(), disks: disks.to_vec() }.into();
    // If the transfer session of one disk has ended, the VM is not created. The other disk's import task keeps running
    // until its daemon ends it.
    let gone = ImportedDisk { key: TransferKey(3), ..disks[1] };
    assert_eq!(pool.reject(import(&[disks[0], gone])), "LOAN_ENDED");
    assert!(pool.state.vms.is_empty());
    assert_eq!(pool.task_state(TaskId(disks[0].volume.0)), "running");

    let Outcome::Vm(web) = pool.accept(import(&disks)) else { panic!("it answers with its VM") };
    let own: Vec<VolumeId> = pool.vm(web).spec.volumes().collect();
    assert_eq!(own, [disks[0].volume, disks[1].volume]);
    for disk in disks {
        assert_eq!(pool.task_state(TaskId(disk.volume.0)), "done");
        assert_eq!(volume(&pool, disk.volume).attached_to, Some(web));
    }
    pool.start(web, None);
}
