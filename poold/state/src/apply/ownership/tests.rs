//! Tests of volume availability when stores are replaced, emptied, unmounted or late to report.

use crate::{
    Command, Outcome,
    command::{
        HostCommand, IsrChange, RemoveMode, StopReason, UpdateHost, VmCommand, VolumeCommand, VolumeStart,
    },
    fixture::{HOST_MEMORY, Pool},
    state::{CertificateFingerprint, EpochStart, HaPolicy, IsrMember, TransferKey},
};
use types::{Epoch, HostId, Incarnation, Sequence, StoreId, VmId, VolumeId};

/// Reports a host as up with the incarnation `boot:log`, the format that block stores use: the host's boot ID and the
/// ID of the store's log.
fn serve(pool: &mut Pool, host: HostId, boot: &str, log: &str) {
    let update = UpdateHost {
        host,
        incarnation: Incarnation(format!("{boot}:{log}")),
        replica_fingerprint: CertificateFingerprint([host.0 as u8; 32]),
        boot_id: boot.into(),
        address: pool.state.host(host).expect("it joined").address.clone(),
        vm_memory: HOST_MEMORY,
    };
    pool.accept(Command::Host(HostCommand::UpdateHost(update)));
}

/// Creates a pool whose hosts' block stores have the log IDs `log-0`, `log-1`, ….
fn pool_of(count: usize) -> (Pool, Vec<HostId>) {
    let mut pool = Pool::new(count);
    let hosts = pool.hosts();
    for (number, host) in hosts.iter().enumerate() {
        serve(&mut pool, *host, "first", &format!("log-{number}"));
    }
    (pool, hosts)
}

fn in_sync(pool: &Pool, volume: VolumeId) -> Vec<HostId> {
    pool.state.volume(volume).expect("it exists").isr.iter().map(|member| HostId(member.store.0)).collect()
}

fn why(pool: &Pool, volume: VolumeId) -> String {
    pool.state.why_unavailable(pool.state.volume(volume).expect("it exists")).unwrap_or_default()
}

/// Records the first sequence number of the volume's current epoch, as an owner does before it serves any I/O.
fn begins(pool: &mut Pool, volume: VolumeId) {
    let start = VolumeStart { epoch: pool.state.volume(volume).unwrap().epoch, start_seq: Sequence(7) };
    pool.accept(Command::Volume(VolumeCommand::RecordVolumeStart { volume, start }));
}

/// Marks a volume as previously opened for writing, so that it has data to lose.
fn was_opened(pool: &mut Pool, volume: VolumeId) -> VolumeId {
    let known = pool.state.volumes.get_mut(&volume).expect("it exists");
    known.epoch = Epoch(1);
    known.epoch_history = vec![EpochStart { epoch: Epoch(1), start_seq: Some(Sequence(1)) }];
    volume
}

/// Creates a stopped VM that has run before, and returns it with its disk.
fn used_vm(pool: &mut Pool) -> (VmId, VolumeId) {
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let disk = pool.disk(vm).id;
    (vm, was_opened(pool, disk))
}

fn stop(pool: &mut Pool, vm: VmId) {
    let (epoch, reason) = (pool.epoch(vm), StopReason::Poweroff);
    pool.accept(Command::Vm(VmCommand::VmStopped { vm, epoch, reason }));
}

fn start(vm: VmId, host: HostId) -> Command {
    Command::Vm(VmCommand::start(vm, Some(host)))
}

/// Applies a host's report that its store has lost its in-sync replica of a volume.
fn denies(pool: &mut Pool, volume: VolumeId, host: HostId) -> Result<Outcome, &'static str> {
    let data = pool.state.volume(volume).expect("it exists");
    let change = IsrChange {
        volume,
        epoch: data.epoch,
        isr_version: data.isr_version,
        store: host.into(),
        incarnation: IsrMember::gone(host.into()).incarnation,
    };
    let mut entry = pool.entry(Command::Volume(VolumeCommand::RemoveFromIsr(change)));
    entry.principal = host.to_string();
    pool.apply_entry(&entry).map_err(|rejection| rejection.reason_code())
}

#[test]
fn after_a_loss_of_power_everywhere_a_store_that_was_made_anew_stays_out() {
    let (mut pool, hosts) = pool_of(2);
    let (vm, volume) = used_vm(&mut pool);
    serve(&mut pool, hosts[0], "second", "log-0");
    // The second host reboots with a new, empty store, as its different log id shows.
    serve(&mut pool, hosts[1], "second", "log-9");
    pool.start(vm, Some(hosts[0]));
    assert_eq!(
        in_sync(&pool, volume),
        hosts[..1],
        "an empty store counts as one that has every flushed write"
    );
}

#[test]
fn without_any_of_its_stores_a_volume_is_not_opened_and_says_what_is_missing_until_one_is_back() {
    let (mut pool, hosts) = pool_of(2);
    let (vm, volume) = used_vm(&mut pool);
    serve(&mut pool, hosts[0], "first", "log-8");
    serve(&mut pool, hosts[1], "second", "log-9");
    assert_eq!(pool.reject(start(vm, hosts[0])), "VOLUME_UNAVAILABLE");
    let (host, key) = (hosts[0], TransferKey(1));
    let export = Command::Volume(VolumeCommand::ExportVolume { volume, host, key });
    assert_eq!(pool.reject(export.clone()), "VOLUME_UNAVAILABLE");
    // Snapshots of the unavailable volume are rejected too; otherwise they would time out waiting for a volume owner.
    let name = || "monday".to_owned();
    let snapshots: [Command; 2] = [
        VolumeCommand::TakeSnapshot { volume, name: name() }.into(),
        VmCommand::snapshot(vm, name(), true).into(),
    ];
    for snapshot in snapshots {
        assert_eq!(pool.reject(snapshot), "VOLUME_UNAVAILABLE");
    }
    let missing = why(&pool, volume);
    assert!(
        missing.contains("block store of host h1") && missing.contains("block store of host h2"),
        "{missing}"
    );
    pool.plan();
    assert_eq!(pool.state.volume(volume).unwrap().owner, None, "the pool works on a volume without a copy");
    // Give one host its original disk back, and check that the volume becomes available again.
    serve(&mut pool, hosts[1], "third", "log-1");
    assert_eq!(why(&pool, volume), "");
    pool.accept(export);
    assert_eq!(in_sync(&pool, volume), hosts[1..]);
}

#[test]
fn a_machine_that_was_opened_before_the_last_host_told_of_its_boot_is_opened_again_at_once() {
    let (mut pool, hosts) = pool_of(3);
    let vm = pool.stopped_vm("web", HaPolicy::None);
    let volume = pool.disk(vm).id;
    was_opened(&mut pool, volume);
    for (number, host) in hosts.iter().enumerate().take(2) {
        serve(&mut pool, *host, "second", &format!("log-{number}"));
    }
    let task = pool.start(vm, Some(hosts[0]));
    pool.plan();
    let epoch = pool.epoch(vm);
    assert!(!pool.disk(vm).isr.iter().all(|member| pool.state.is_current(member)), "h3 counts as unchanged");
    serve(&mut pool, hosts[2], "second", "log-2");
    pool.plan();
    assert_eq!(in_sync(&pool, volume), hosts);
    assert!(pool.disk(vm).isr.iter().all(|member| pool.state.is_current(member)));
    assert!(pool.epoch(vm) > epoch && pool.vm(vm).failures == 0);
    assert!(pool.plan().is_empty(), "once is enough");
    pool.runs(vm);
    assert_eq!(pool.task_state(task), "done");
}

#[test]
fn an_export_that_was_begun_before_the_last_host_told_of_its_boot_goes_on() {
    let (mut pool, hosts) = pool_of(2);
    let volume = pool.volume("data");
    was_opened(&mut pool, volume);
    serve(&mut pool, hosts[0], "second", "log-0");
    let (host, key) = (hosts[0], TransferKey(1));
    let export = Command::Volume(VolumeCommand::ExportVolume { volume, host, key });
    let Outcome::Task(task) = pool.accept(export) else { panic!("an export is a task") };
    serve(&mut pool, hosts[1], "second", "log-1");
    pool.plan();
    let data = pool.state.volume(volume).unwrap();
    assert!(data.isr.iter().all(|member| pool.state.is_current(member)));
    assert_eq!(
        data.service
            .as_ref()
            .and_then(|service| service.transfer_session)
            .map(|transfer_session| transfer_session.key),
        Some(key)
    );
    assert_eq!(pool.task_state(task), "running");
}

#[test]
fn after_a_loss_of_power_everywhere_the_pool_makes_volumes_whole_that_nobody_opens() {
    let (mut pool, hosts) = pool_of(2);
    let volume = pool.volume("data");
    for (number, host) in hosts.iter().enumerate() {
        serve(&mut pool, *host, "second", &format!("log-{number}"));
    }
    pool.plan();
    assert!(pool.state.volume(volume).unwrap().isr.iter().all(|member| pool.state.is_current(member)));
}

#[test]
fn a_lost_host_that_was_left_out_counts_again_when_the_store_that_stayed_turns_out_to_be_empty() {
    let (mut pool, hosts) = pool_of(2);
    let (vm, volume) = used_vm(&mut pool);
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    // Start the VM on the second host, whose daemon has just restarted with an empty store. The pool doesn't know that
    // yet.
    pool.start(vm, Some(hosts[1]));
    assert_eq!(in_sync(&pool, volume), hosts[1..]);
    serve(&mut pool, hosts[1], "first", "log-9");
    let missing = why(&pool, volume);
    assert!(missing.contains("host h1 is lost") && missing.contains("block store of host h2"), "{missing}");
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[0] }));
    pool.plan();
    let current = pool.disk(vm).isr.iter().filter(|member| pool.state.is_current(member));
    assert_eq!(
        current.map(|member| HostId(member.store.0)).collect::<Vec<_>>(),
        hosts[..1],
        "the good copy is out"
    );
}

#[test]
fn who_was_left_out_stays_out_once_somebody_has_written_without_it() {
    let (mut pool, hosts) = pool_of(2);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let volume = pool.disk(vm).id;
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    pool.start(vm, Some(hosts[1]));
    begins(&mut pool, volume);
    pool.runs(vm);
    stop(&mut pool, vm);
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[0] }));
    pool.start(vm, Some(hosts[1]));
    assert_eq!(in_sync(&pool, volume), hosts[1..]);
}

#[test]
fn a_host_that_is_gone_for_good_can_be_forgotten_when_another_one_has_what_was_flushed() {
    let (mut pool, hosts) = pool_of(2);
    let (vm, _) = used_vm(&mut pool);
    serve(&mut pool, hosts[0], "second", "log-0");
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    let missing = why(&pool, pool.disk(vm).id);
    assert!(missing.contains("h2 is down and may have the only replica with the latest writes"), "{missing}");
    let (host, mode) = (hosts[1], RemoveMode::ConfirmDead);
    pool.accept(Command::Host(HostCommand::RemoveHost { host, mode }));
    assert_eq!(why(&pool, pool.disk(vm).id), "");
    pool.accept(start(vm, hosts[0]));
    assert!(pool.state.is_current(&pool.disk(vm).isr[0]));
}

#[test]
fn a_copy_that_its_host_does_not_have_any_more_never_counts_again() {
    let (mut pool, hosts) = pool_of(2);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let volume = pool.disk(vm).id;
    denies(&mut pool, volume, hosts[0]).unwrap();
    assert_eq!(in_sync(&pool, volume), hosts[1..]);
    denies(&mut pool, volume, hosts[1]).unwrap();
    assert_eq!(pool.state.volume(volume).unwrap().isr, [IsrMember::gone(hosts[1].into())]);
    assert_eq!(pool.reject(start(vm, hosts[0])), "VOLUME_UNAVAILABLE");
    serve(&mut pool, hosts[1], "second", "log-1");
    assert_eq!(pool.reject(start(vm, hosts[0])), "VOLUME_UNAVAILABLE");
    pool.accept(Command::Vm(VmCommand::DeleteVm { vm }));
    pool.accept(Command::Volume(VolumeCommand::DeleteVolume { volume }));
}

#[test]
fn an_owner_never_takes_the_last_copy_out_through_its_own_host() {
    let (mut pool, hosts) = pool_of(2);
    let volume = pool.volume("data");
    serve(&mut pool, hosts[1], "second", "log-1");
    let data = pool.state.volume(volume).unwrap();
    let (epoch, isr_version, host) = (data.epoch, data.isr_version, hosts[0]);
    let incarnation = Incarnation("first:log-0".to_owned());
    let change = IsrChange { volume, epoch, isr_version, store: host.into(), incarnation };
    let mut entry = pool.entry(Command::Volume(VolumeCommand::RemoveFromIsr(change)));
    entry.principal = hosts[0].to_string();
    assert_eq!(pool.apply_entry(&entry).unwrap_err().reason_code(), "ISR_WOULD_BE_EMPTY");
}

#[test]
fn no_replica_is_made_where_a_host_holds_other_data_of_the_volume() {
    let (mut pool, hosts) = pool_of(4);
    let volume = pool.volume("data");
    let replicas = pool.state.volume(volume).unwrap().replicas.clone();
    let other =
        *hosts.iter().find(|host| !replicas.contains(&StoreId::from(**host))).expect("one of four has none");
    denies(&mut pool, volume, other).unwrap();
    assert_eq!(pool.state.volume(volume).unwrap().unclaimed_at, [StoreId::from(other)]);
    pool.accept(Command::Host(HostCommand::HostLost { host: HostId(replicas[2].0) }));
    pool.now_ms += pool.state.settings.timing.replica_replace_ms;
    pool.plan();
    assert_eq!(pool.state.volume(volume).unwrap().replicas, replicas, "its data would be written over");
    let place = VolumeCommand::PlaceReplica { volume, store: other.into(), replaces: Some(replicas[2]) };
    assert_eq!(pool.reject(Command::Volume(place.clone())), "HOST_HAS_OTHER_DATA");
    // A second report from the store clears its unclaimed data, as when a misplaced disk goes back to its own host.
    // Placing a replica there must now succeed.
    denies(&mut pool, volume, other).unwrap();
    pool.accept(Command::Volume(place));
}

#[test]
fn a_volume_that_nobody_has_opened_yet_opens_on_whatever_disks_its_hosts_have_now() {
    let (mut pool, hosts) = pool_of(2);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let volume = pool.disk(vm).id;
    // Before the volume is first opened, replace one host's disk and take the other host down.
    serve(&mut pool, hosts[0], "second", "log-a");
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    assert_eq!(why(&pool, volume), "");
    pool.accept(start(vm, hosts[0]));
    assert!(pool.state.is_current(&pool.disk(vm).isr[0]));
    // Once an owner has started its epoch, the volume may hold data, so replacing the host's disk again makes the
    // volume unavailable.
    begins(&mut pool, volume);
    pool.runs(vm);
    stop(&mut pool, vm);
    serve(&mut pool, hosts[0], "third", "log-c");
    assert!(why(&pool, volume).contains("is not the one with its replica"), "{}", why(&pool, volume));
    assert_eq!(pool.reject(start(vm, hosts[0])), "VOLUME_UNAVAILABLE");
}

/// Returns a pool in which the first two hosts have lost power, and the third is down with every write of a VM's disk.
fn after_blackout(prepare: impl FnOnce(&mut Pool, VmId)) -> (Pool, VmId, VolumeId) {
    let mut pool = Pool::new(4);
    pool.hosts().into_iter().for_each(|host| serve(&mut pool, host, "first", &host.to_string()));
    let (vm, disk) = used_vm(&mut pool);
    let hosts = in_sync(&pool, disk);
    prepare(&mut pool, vm);
    hosts[..2].iter().for_each(|host| serve(&mut pool, *host, "second", &host.to_string()));
    pool.accept(HostCommand::HostLost { host: hosts[2] }.into());
    pool.plan();
    (pool, vm, disk)
}

#[test]
fn after_a_blackout_a_guest_boots_without_the_host_that_stays_down() {
    for place in [0, 2] {
        let boots = |pool: &mut Pool, vm| _ = pool.start(vm, Some(in_sync(pool, pool.disk(vm).id)[place]));
        let (mut pool, _, disk) = after_blackout(boots);
        assert_eq!((why(&pool, disk).as_str(), in_sync(&pool, disk).len()), ("", 2));
        assert!(pool.state.events.iter().any(|event| event.message.contains("unflushed ones may be lost")));
        assert_eq!(pool.plan(), []);
    }
    let (mut pool, vm, disk) = after_blackout(|_, _| {});
    let export =
        VolumeCommand::ExportVolume { volume: disk, host: in_sync(&pool, disk)[0], key: TransferKey(1) };
    assert_eq!(pool.reject(export.into()), "VOLUME_UNAVAILABLE");
    pool.start(vm, None);
    assert_eq!(why(&pool, disk), "");
}

#[test]
fn a_running_guest_waits_for_the_replica_with_its_unflushed_writes() {
    let (pool, vm, disk) = after_blackout(|pool, vm| {
        let replicas = in_sync(pool, pool.disk(vm).id);
        pool.start(vm, pool.hosts().into_iter().find(|host| !replicas.contains(host)));
        pool.runs(vm);
    });
    assert!(pool.vm(vm).is_reported_running() && why(&pool, disk).contains("latest writes"));
}
