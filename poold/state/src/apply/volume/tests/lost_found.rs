//! Tests of manual volume recovery and of lost-found data.

use crate::{
    Command, Outcome,
    apply::tests::volume,
    command::{
        ChosenCopy, ChosenSnapshot, Govern, HostCommand, IsrChange, PoolChange, RecoverVolume, RestoreVolume,
        UnclaimedCommand, UpdateHost, VolumeCommand,
    },
    fixture::{GIB, HOST_MEMORY, Pool},
    limits::UNCLAIMED_KEEP_MS,
    state::{CertificateFingerprint, EpochStart, Position, StoreSpace, VolumeWork},
};
use types::{ByteCount, Epoch, HostId, Incarnation, Sequence, SnapshotId, StoreId, VolumeId};

/// A volume ID that was issued by a different Raft log.
const OLD: VolumeId = VolumeId(80_000);

fn incarnation(log: &str) -> Incarnation {
    Incarnation(format!("first:{log}"))
}

/// Reports a host as up with a block store whose log ID is `log`.
fn serve(pool: &mut Pool, host: HostId, log: &str) {
    let update = UpdateHost {
        host,
        incarnation: incarnation(log),
        replica_fingerprint: CertificateFingerprint([host.0 as u8; 32]),
        boot_id: "first".into(),
        address: pool.state.host(host).unwrap().address.clone(),
        vm_memory: HOST_MEMORY,
    };
    pool.accept(Command::Host(HostCommand::UpdateHost(update)));
}

fn pool_of(count: usize) -> (Pool, Vec<HostId>) {
    let mut pool = Pool::new(count);
    let hosts = pool.hosts();
    hosts.iter().for_each(|host| serve(&mut pool, *host, &host.to_string()));
    (pool, hosts)
}

/// Builds the `ChosenCopy` that selects a host's replica of a volume.
fn copy(pool: &Pool, volume: VolumeId, host: HostId) -> ChosenCopy {
    let incarnation = pool.state.host(host).unwrap().incarnation.clone().unwrap();
    let (store, promised) = (host.into(), Epoch(0));
    ChosenCopy { volume, store, incarnation, promised, snapshots: Vec::new(), depth: 0, is_half_made: false }
}

fn recover(pool: &Pool, copy: ChosenCopy, given_up: &[HostId]) -> Command {
    let isr_version = volume(pool, copy.volume).isr_version;
    let given_up = given_up.iter().copied().map(StoreId::from).collect();
    Command::Volume(VolumeCommand::RecoverVolume(RecoverVolume { copy, isr_version, given_up }))
}

/// Marks a volume as written and removes a host's replica from its in-sync set, as the owner would.
fn leaves_set(pool: &mut Pool, id: VolumeId, host: HostId) {
    let used = pool.state.volumes.get_mut(&id).unwrap();
    used.epoch = Epoch(1);
    used.epoch_history = vec![EpochStart { epoch: Epoch(1), start_seq: Some(Sequence(1)) }];
    let data = volume(pool, id).clone();
    let incarnation = data.isr_member(host.into()).unwrap().incarnation.clone();
    let (epoch, isr_version, store) = (data.epoch, data.isr_version, host.into());
    let change = IsrChange { volume: id, epoch, isr_version, store, incarnation };
    pool.accept(Command::Volume(VolumeCommand::RemoveFromIsr(change)));
}

#[test]
fn a_copy_that_was_behind_is_chosen_when_no_admitted_one_is_left_and_the_others_get_everything() {
    let (mut pool, hosts) = pool_of(3);
    let id = pool.volume("data");
    leaves_set(&mut pool, id, hosts[1]);
    let chosen = copy(&pool, id, hosts[1]);
    let early = recover(&pool, chosen.clone(), &hosts);
    assert_eq!(pool.reject(early), "VOLUME_NOT_LOST");
    // Replace the disks of both remaining in-sync replicas with empty ones, so that only the out-of-sync replica has
    // data.
    serve(&mut pool, hosts[0], "new-0");
    serve(&mut pool, hosts[2], "new-2");
    assert!(pool.state.why_unavailable(volume(&pool, id)).is_some());
    let before = volume(&pool, id).clone();
    let mut late = recover(&pool, chosen.clone(), &[]);
    if let Command::Volume(VolumeCommand::RecoverVolume(choice)) = &mut late {
        choice.isr_version = before.isr_version.next();
    }
    assert_eq!(pool.reject(late), "STALE_VOLUME", "what the operator was shown is past");
    let other = ChosenCopy { incarnation: incarnation("another"), ..chosen.clone() };
    assert_eq!(pool.reject(recover(&pool, other, &[])), "STALE_INCARNATION");
    let promised = ChosenCopy { promised: Epoch(900), ..chosen };
    pool.accept(recover(&pool, promised, &[]));
    let data = volume(&pool, id);
    assert_eq!(data.isr.iter().map(|member| member.store).collect::<Vec<_>>(), [hosts[1].into()]);
    assert_eq!(
        (data.epoch, data.chosen),
        (Epoch(901), Some(hosts[1].into())),
        "above what any store has promised"
    );
    assert_eq!((data.epoch_history.len(), data.replicas.len()), (1, 3), "nothing of before is compared");
    assert_eq!(pool.state.why_unavailable(data), None);
    assert!(pool.plan().iter().any(|it| matches!(it, Command::Volume(VolumeCommand::WorkOnVolume { .. }))));
}

#[test]
fn nothing_is_chosen_while_an_admitted_copy_can_come_back_unless_it_is_given_up_by_name() {
    let (mut pool, hosts) = pool_of(3);
    let id = pool.volume("data");
    leaves_set(&mut pool, id, hosts[1]);
    for host in [hosts[0], hosts[2]] {
        pool.accept(Command::Host(HostCommand::HostLost { host }));
    }
    let chosen = copy(&pool, id, hosts[1]);
    let choose = |pool: &Pool, given_up: &[HostId]| recover(pool, chosen.clone(), given_up);
    assert_eq!(pool.reject(choose(&pool, &[])), "COPY_MAY_RETURN");
    assert_eq!(pool.reject(choose(&pool, &hosts[..1])), "COPY_MAY_RETURN", "another one is away, too");
    let absent = recover(&pool, copy(&pool, id, hosts[0]), &hosts);
    assert_eq!(pool.reject(absent), "STORE_AWAY");
    pool.accept(choose(&pool, &[hosts[0], hosts[2]]));
    // A replica that the operator gave up is resynced when its host returns.
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[0] }));
    assert!(pool.state.is_behind(volume(&pool, id), hosts[0].into()));
}

#[test]
fn a_half_made_copy_is_chosen_only_by_who_gives_up_what_it_lacks() {
    let (mut pool, hosts) = pool_of(3);
    let id = pool.volume("data");
    leaves_set(&mut pool, id, hosts[1]);
    leaves_set(&mut pool, id, hosts[2]);
    serve(&mut pool, hosts[0], "new");
    let half_made = ChosenCopy { is_half_made: true, ..copy(&pool, id, hosts[1]) };
    let unaware = recover(&pool, half_made.clone(), &[hosts[0]]);
    let told = pool.apply(unaware).unwrap_err();
    assert_eq!(told.reason_code(), "COPY_IS_PARTIAL");
    assert!(told.remedy().contains("--give-up h2"), "{}", told.remedy());
    pool.accept(recover(&pool, half_made, &[hosts[1]]));
    assert!(volume(&pool, id).chosen_half_made);
    // No owner has opened the volume on the partial replica yet, so the operator can still choose a complete replica
    // instead.
    assert_eq!(pool.state.why_unavailable(volume(&pool, id)), None);
    pool.accept(recover(&pool, copy(&pool, id, hosts[2]), &[]));
    let data = volume(&pool, id);
    assert_eq!((data.chosen, data.chosen_half_made), (Some(hosts[2].into()), false));
    // Restoring a volume from a partial lost-found replica must also require the operator to accept data loss with
    // `--give-up`.
    pool.accept(report(OLD, hosts[1]));
    let half_made = |given_up: &[HostId]| {
        let copy = ChosenCopy { is_half_made: true, ..copy(&pool, OLD, hosts[1]) };
        let given_up = given_up.iter().copied().map(StoreId::from).collect();
        let (name, size) = ("back".to_owned(), ByteCount(GIB));
        let restore = RestoreVolume { copy, name, size, replicas: None, given_up };
        Command::Unclaimed(UnclaimedCommand::RestoreVolume(restore))
    };
    let (unaware, aware) = (half_made(&[]), half_made(&hosts[1..2]));
    assert_eq!(pool.reject(unaware), "COPY_IS_PARTIAL");
    pool.accept(aware);
}

#[test]
fn snapshots_are_those_that_the_chosen_copy_has() {
    let (mut pool, hosts) = pool_of(2);
    let id = pool.volume("data");
    let at = |sequence| Position { epoch: Epoch(1), sequence: Sequence(sequence) };
    let mut taken = Vec::new();
    for (name, sequence) in [("mon", 10), ("tue", 20)] {
        let take = VolumeCommand::TakeSnapshot { volume: id, name: name.into() };
        let Outcome::Task(task) = pool.accept(take.into()) else { panic!("it is a task") };
        let (snapshot, epoch) = (SnapshotId(task.0), volume(&pool, id).epoch);
        let (work, at) = (VolumeWork::Snapshot { snapshot }, at(sequence));
        pool.accept(VolumeCommand::VolumeWorkDone { volume: id, epoch, work, at }.into());
        taken.push(ChosenSnapshot { snapshot, at });
    }
    leaves_set(&mut pool, id, hosts[1]);
    serve(&mut pool, hosts[0], "new");
    let unknown = ChosenSnapshot { snapshot: SnapshotId(7), at: at(5) };
    // Add a snapshot whose ID is higher than any that this pool has assigned, as if it came from a pool recovery that
    // this pool doesn't know about.
    let ahead = ChosenSnapshot { snapshot: SnapshotId(9_000), at: at(15) };
    let chosen = ChosenCopy { snapshots: vec![taken[0], unknown, ahead], ..copy(&pool, id, hosts[1]) };
    pool.accept(recover(&pool, chosen, &[]));
    pool.accept(VolumeCommand::TakeSnapshot { volume: id, name: "wed".into() }.into());
    let names: Vec<&str> = pool.state.snapshots_of(id).map(|snapshot| snapshot.name.as_str()).collect();
    assert_eq!(names, ["found7", "mon", "wed", "found9000"]);
}

fn report(volume: VolumeId, host: HostId) -> Command {
    let (store, name, used) = (host.into(), "precious".to_owned(), ByteCount(5 << 20));
    Command::Unclaimed(UnclaimedCommand::ReportUnclaimed { volume, store, name, used })
}

fn restore(pool: &Pool, host: HostId, name: &str) -> Command {
    let copy = ChosenCopy { promised: Epoch(70_000), ..copy(pool, OLD, host) };
    let (name, size, given_up) = (name.to_owned(), ByteCount(GIB), Vec::new());
    let restore = RestoreVolume { copy, name, size, replicas: None, given_up };
    Command::Unclaimed(UnclaimedCommand::RestoreVolume(restore))
}

#[test]
fn data_that_no_volume_names_is_restored_under_a_name_and_its_other_copies_are_made_anew() {
    let (mut pool, hosts) = pool_of(3);
    pool.volume("data");
    assert_eq!(pool.reject(restore(&pool, hosts[0], "back")), "NOT_UNCLAIMED");
    for host in [hosts[0], hosts[0], hosts[2]] {
        pool.accept(report(OLD, host));
    }
    assert_eq!(pool.state.unclaimed_copies().count(), 2, "told twice, it is still one");
    assert_eq!(pool.reject(restore(&pool, hosts[2], "data")), "NAME_TAKEN");
    pool.accept(restore(&pool, hosts[2], "back"));
    let back = volume(&pool, OLD);
    assert_eq!((back.name.as_str(), back.replicas_wanted), ("back", 3));
    assert_eq!(back.replicas, [hosts[0].into(), hosts[2].into()]);
    assert_eq!((back.isr.len(), back.isr[0].store, back.epoch), (1, hosts[2].into(), Epoch(70_001)));
    assert_eq!(pool.state.unclaimed_copies().count(), 0);
    assert_eq!(pool.reject(report(OLD, hosts[0])), "NOT_UNCLAIMED", "a report that comes too late");
}

#[test]
fn data_that_no_volume_names_goes_when_it_is_told_to_or_after_a_warning_when_its_time_is_over() {
    let (mut pool, hosts) = pool_of(2);
    hosts.iter().for_each(|host| _ = pool.accept(report(OLD, *host)));
    let store = |at: usize| StoreId::from(hosts[at]);
    let gone = |at: usize| UnclaimedCommand::UnclaimedGone { volume: OLD, store: store(at) }.into();
    pool.accept(UnclaimedCommand::DeleteUnclaimed { volume: OLD, store: store(0) }.into());
    assert_eq!(pool.reject(restore(&pool, hosts[0], "back")), "UNCLAIMED_DATA_LEAVES");
    assert!(
        pool.state.is_unclaimed_data_deleted(OLD, store(0))
            && !pool.state.is_unclaimed_data_deleted(OLD, store(1))
    );
    pool.accept(gone(0));
    assert_eq!(pool.plan(), []);
    let expire: Command = UnclaimedCommand::ExpireUnclaimed { volume: OLD, store: store(1) }.into();
    assert_eq!(pool.reject(expire.clone()), "NOT_DUE");
    let week_ms = UNCLAIMED_KEEP_MS / 4;
    pool.now_ms += 3 * week_ms;
    assert_eq!(pool.plan(), std::slice::from_ref(&expire), "it is announced");
    assert_eq!(pool.plan(), []);
    // A host outage must restart the notice period before lost-found data is deleted, since operators can't inspect the
    // data meanwhile.
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    pool.now_ms += 2 * week_ms;
    assert!(!pool.plan().contains(&expire));
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[1] }));
    assert!(
        pool.plan().contains(&expire) && !pool.state.is_unclaimed_data_deleted(OLD, store(1)),
        "announced anew"
    );
    pool.now_ms += week_ms;
    assert!(pool.plan().contains(&expire) && pool.state.is_unclaimed_data_deleted(OLD, store(1)));
    pool.accept(gone(1));
    let events: Vec<&str> = pool.state.events.since(0).unwrap().map(|event| event.message.as_str()).collect();
    assert!(events.iter().any(|it| it.contains("will be deleted in 7d")), "{events:?}");
    assert!(events.last().unwrap().contains("on host h2 was deleted"), "{events:?}");
    // Check the retention setting for lost-found data: a very short one is rejected as a likely mistake, and 0 keeps
    // the data forever.
    let keep = |ms| {
        Command::Govern(Govern::SetPool(PoolChange { unclaimed_keep_ms: Some(ms), ..Default::default() }))
    };
    assert_eq!(pool.reject(keep(60_000)), "OUT_OF_RANGE");
    pool.accept(keep(0));
    pool.accept(report(OLD, hosts[1]));
    pool.now_ms += 100 * week_ms;
    assert_eq!(pool.plan(), []);
}

#[test]
fn full_disks_refuse_new_volumes_and_say_what_unclaimed_data_takes() {
    let (mut pool, hosts) = pool_of(1);
    let store = StoreSpace { used: ByteCount(95 * GIB), capacity: ByteCount(100 * GIB) };
    pool.accept(Command::Host(HostCommand::SetHostStore { host: hosts[0], store }));
    let (name, size) = ("more".to_owned(), ByteCount(GIB));
    let create = Command::Volume(VolumeCommand::CreateVolume { name, size, replicas: Some(1) });
    let told = pool.apply(create.clone()).unwrap_err();
    assert_eq!(told.reason_code(), "NO_HOST_HAS_SPACE");
    pool.accept(report(OLD, hosts[0]));
    let told = pool.apply(create).unwrap_err();
    assert_eq!(told.reason_code(), "NO_HOST_HAS_SPACE");
    assert!(told.to_string().contains("claims takes 5 MiB"), "{told}");
}
