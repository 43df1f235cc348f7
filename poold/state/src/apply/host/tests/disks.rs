//! Tests of host disks: replica placement, draining, failure and return to service.

use crate::{
    Command, Outcome,
    apply::volume::tests::replicas::settle,
    command::{
        DiskCommand, DiskServes, Govern, HostCommand, IsrChange, PoolCommand, RemoveMode, RestartCause,
        VmCommand, VolumeCommand,
    },
    fixture::{GIB, Pool},
    planner::{LeaderView, plan},
    state::{CertificateFingerprint, Copies, DiskMaintenance, HaPolicy, StoreSpace, TaskState},
};
use types::{ByteCount, HostId, Incarnation, StoreId, TaskId, VolumeId};

fn add(pool: &mut Pool, host: HostId, path: &str) -> StoreId {
    let add = DiskCommand::AddDisk { host, path: path.into() };
    let Outcome::Disk(disk) = pool.accept(add.into()) else { panic!("it answers with the disk") };
    disk
}

fn serve(pool: &mut Pool, disk: StoreId) {
    let incarnation = Incarnation(format!("boot-0:log-{}", disk.0));
    let replica_fingerprint = CertificateFingerprint([disk.0 as u8; 32]);
    pool.accept(DiskCommand::DiskServes(DiskServes { disk, incarnation, replica_fingerprint }).into());
}

/// Adds a disk to a host and reports it as up.
pub(crate) fn disk(pool: &mut Pool, host: HostId, path: &str) -> StoreId {
    let disk = add(pool, host, path);
    serve(pool, disk);
    disk
}

pub(crate) fn fill(pool: &mut Pool, disk: StoreId, percent: u64) {
    let space = StoreSpace { used: ByteCount(percent * GIB), capacity: ByteCount(100 * GIB) };
    pool.accept(DiskCommand::SetDiskSpace { disk, space }.into());
}

pub(crate) fn fill_first(pool: &mut Pool, host: HostId, percent: u64) {
    let store = StoreSpace { used: ByteCount(percent * GIB), capacity: ByteCount(100 * GIB) };
    pool.accept(HostCommand::SetHostStore { host, store }.into());
}

pub(crate) fn remove(pool: &mut Pool, disk: StoreId) -> TaskId {
    let remove = DiskCommand::RemoveDisk { disk, copies: Copies::AsMany };
    let Outcome::Task(task) = pool.accept(remove.into()) else { panic!("it answers with its task") };
    task
}

pub(crate) fn replicas(pool: &Pool, volume: VolumeId) -> Vec<StoreId> {
    pool.state.volume(volume).unwrap().replicas.clone()
}

fn firsts(hosts: &[HostId]) -> Vec<StoreId> {
    hosts.iter().copied().map(StoreId::from).collect()
}

#[test]
fn copies_go_where_there_is_room_and_never_twice_to_one_host() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let (second, third) = (disk(&mut pool, hosts[0], "/mnt/b"), disk(&mut pool, hosts[0], "/mnt/c"));
    fill_first(&mut pool, hosts[0], 90);
    fill(&mut pool, second, 60);
    fill(&mut pool, third, 20);
    let volume = pool.volume("data");
    assert_eq!(replicas(&pool, volume), [hosts[1].into(), hosts[2].into(), third]);
    let four =
        VolumeCommand::CreateVolume { name: "four".into(), size: ByteCount(1 << 20), replicas: Some(4) };
    assert_eq!(pool.reject(four.into()), "NOT_ENOUGH_HOSTS", "five disks are three hosts");
}

#[test]
fn a_disk_that_could_never_hold_a_volume_comes_last_however_empty_it_is() {
    let mut pool = Pool::new(4);
    let hosts = pool.hosts();
    let (small, large) = (GIB, 100 * GIB);
    for (host, used, capacity) in [
        (hosts[0], 0, small),
        (hosts[1], large / 2, large),
        (hosts[2], large / 2, large),
        (hosts[3], 0, large),
    ] {
        let store = StoreSpace { used: ByteCount(used), capacity: ByteCount(capacity) };
        pool.accept(HostCommand::SetHostStore { host, store }.into());
    }
    let mut create = |name: &str, size, replicas| {
        let create = VolumeCommand::CreateVolume { name: name.into(), size: ByteCount(size), replicas };
        let Outcome::Volume(volume) = pool.accept(create.into()) else {
            panic!("it answers with the volume")
        };
        self::replicas(&pool, volume)
    };
    assert_eq!(create("fits", small, Some(1)), firsts(&hosts[..1]));
    // Create volumes larger than the free space of any disk, which thin provisioning allows.
    assert_eq!(create("data", 90 * GIB, Some(3)), firsts(&hosts[1..]));
    assert_eq!(create("everywhere", 90 * GIB, Some(4)), firsts(&hosts));
    assert!(pool.state.outgrows(ByteCount(2 * GIB), hosts[0].into()));
}

#[test]
fn a_disk_that_was_not_served_yet_gets_nothing() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    fill_first(&mut pool, host, 90);
    let new = add(&mut pool, host, "/mnt/b");
    let create =
        || VolumeCommand::CreateVolume { name: "data".into(), size: ByteCount(1 << 20), replicas: None };
    assert_eq!(pool.reject(create().into()), "NO_HOST_HAS_SPACE");
    serve(&mut pool, new);
    let Outcome::Volume(volume) = pool.accept(create().into()) else { panic!("it answers with the volume") };
    assert_eq!(replicas(&pool, volume), [new]);
}

#[test]
fn a_disk_is_as_old_as_its_place_in_the_pool() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    pool.now_ms += 1_000;
    let new = add(&mut pool, host, "/mnt/b");
    let created = |disk: StoreId| pool.state.store(disk).unwrap().created_ms();
    let joined = pool.state.host(host).unwrap().joined_ms;
    assert_eq!((created(host.into()), created(new)), (joined, pool.now_ms));
}

#[test]
fn a_disk_is_emptied_over_another_one_of_its_host_before_it_leaves() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    fill_first(&mut pool, hosts[0], 90);
    let old = disk(&mut pool, hosts[0], "/mnt/old");
    let volume = pool.volume("data");
    assert!(replicas(&pool, volume).contains(&old));
    let refused = DiskCommand::RemoveDisk { disk: old, copies: Copies::AsMany };
    assert_eq!(pool.reject(refused.into()), "DISK_COPIES_WOULD_BE_FEWER", "the first disk is full");
    let new = disk(&mut pool, hosts[0], "/mnt/new");
    let task = remove(&mut pool, old);
    assert_eq!(remove(&mut pool, old), task, "asked for again it is the same");
    for command in plan(&pool.state, &LeaderView::at(pool.now_ms)) {
        pool.accept(command);
    }
    assert_eq!(replicas(&pool, volume).len(), 4, "the old copy stays until the new one has everything");
    assert_eq!(pool.reject(VolumeCommand::DropReplica { volume, store: old }.into()), "REPLICA_NEEDED");
    settle(&mut pool);
    assert_eq!(replicas(&pool, volume), [hosts[1].into(), hosts[2].into(), new]);
    assert_eq!(pool.state.task(task).unwrap().state, TaskState::Done);
    assert!(!pool.state.disks.contains(&old));
}

#[test]
fn the_first_disk_of_a_host_is_emptied_stays_and_can_be_used_again() {
    let mut pool = Pool::new(1);
    let (host, volume) = (pool.hosts()[0], pool.volume("data"));
    let new = disk(&mut pool, host, "/mnt/b");
    remove(&mut pool, host.into());
    settle(&mut pool);
    assert_eq!(
        (replicas(&pool, volume), pool.state.host(host).unwrap().disk_duty),
        (vec![new], DiskMaintenance::Unused)
    );
    let other = pool.volume("other");
    assert_eq!(replicas(&pool, other), [new]);
    let again = DiskCommand::UseDisk { disk: host.into() };
    pool.accept(again.clone().into());
    assert_eq!(pool.reject(again.into()), "DISK_IN_USE");
    remove(&mut pool, new);
    settle(&mut pool);
    assert_eq!((replicas(&pool, volume), replicas(&pool, other)), (firsts(&[host]), firsts(&[host])));
}

#[test]
fn a_cancelled_removal_leaves_the_disk_in_use() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let (volume, other) = (pool.volume("data"), disk(&mut pool, hosts[1], "/mnt/b"));
    let task = remove(&mut pool, hosts[1].into());
    pool.plan();
    assert!(replicas(&pool, volume).contains(&other));
    pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
    assert_eq!(replicas(&pool, volume), firsts(&hosts), "the copy that was not in sync goes");
    settle(&mut pool);
    assert_eq!(replicas(&pool, volume), firsts(&hosts));
}

#[test]
fn a_disk_that_breaks_takes_its_own_copies_alone_and_they_are_made_anew_when_it_stays_broken() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let kept = pool.volume("kept");
    fill_first(&mut pool, hosts[0], 50);
    let broken = disk(&mut pool, hosts[0], "/mnt/b");
    let volume = pool.volume("data");
    assert!(replicas(&pool, volume).contains(&broken));
    pool.accept(DiskCommand::DiskFailed { disk: broken, problem: "a sync failed".into() }.into());
    assert_eq!(pool.state.store(broken).unwrap().state_word(), "failed");
    let serving = |pool: &Pool, id| pool.state.serving_members(pool.state.volume(id).unwrap()).count();
    assert_eq!((serving(&pool, kept), serving(&pool, volume)), (3, 2));
    settle(&mut pool);
    assert!(replicas(&pool, volume).contains(&broken), "it may come back");
    pool.now_ms += pool.state.settings.timing.replica_replace_ms;
    settle(&mut pool);
    assert_eq!(replicas(&pool, volume), firsts(&hosts));
    serve(&mut pool, broken);
    assert_eq!(pool.state.store(broken).unwrap().state_word(), "up");
}

#[test]
fn a_volume_whose_only_copy_is_on_a_broken_disk_names_it() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    fill_first(&mut pool, host, 90);
    let broken = disk(&mut pool, host, "/mnt/b");
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    pool.accept(DiskCommand::DiskFailed { disk: broken, problem: "it is not mounted".into() }.into());
    let problem = pool.state.why_unavailable(pool.disk(vm)).unwrap();
    assert!(problem.contains("/mnt/b") && problem.contains("it is not mounted"), "{problem}");
    assert_eq!(pool.reject(VmCommand::start(vm, None).into()), "VOLUME_UNAVAILABLE");
    // The broken disk can't be removed, because it holds a volume's only replica, which can't be copied elsewhere.
    for copies in [Copies::AsMany, Copies::MayBeFewer] {
        let remove = DiskCommand::RemoveDisk { disk: broken, copies };
        assert_eq!(pool.reject(remove.into()), "DISK_HAS_LAST_COPY");
    }
    serve(&mut pool, broken);
    pool.accept(VmCommand::start(vm, None).into());
}

#[test]
fn the_disks_of_a_removed_host_go_with_it() {
    let mut pool = Pool::new(4);
    let hosts = pool.hosts();
    fill_first(&mut pool, hosts[0], 50);
    let further = disk(&mut pool, hosts[0], "/mnt/b");
    let volumes = [pool.volume("a"), pool.volume("b"), pool.volume("c")];
    assert!(volumes.iter().any(|volume| replicas(&pool, *volume).contains(&further)));
    pool.accept(HostCommand::HostLost { host: hosts[0] }.into());
    pool.accept(HostCommand::RemoveHost { host: hosts[0], mode: RemoveMode::ConfirmDead }.into());
    assert!(pool.state.disks.is_empty());
    settle(&mut pool);
    for volume in volumes {
        assert_eq!(replicas(&pool, volume), firsts(&hosts[1..]));
    }
}

#[test]
fn what_a_process_of_an_older_version_has_open_stays_on_first_disks() {
    let mut pool = Pool::at_level(3, 4);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[1], HaPolicy::Restart);
    let volume = pool.disk(vm).id;
    for host in &hosts {
        let (version, feature_level) = ("next".to_owned(), crate::features::NEWEST);
        pool.accept(Govern::SetHostVersion { host: *host, version, feature_level }.into());
    }
    pool.plan();
    let further = disk(&mut pool, hosts[0], "/mnt/b");
    remove(&mut pool, hosts[0].into());
    settle(&mut pool);
    assert_eq!(replicas(&pool, volume), firsts(&hosts), "its owner would not find the further disk");
    let expect_epoch = pool.epoch(vm);
    pool.accept(VmCommand::RestartVm { vm, expect_epoch, cause: RestartCause::GuestReboot }.into());
    pool.runs(vm);
    settle(&mut pool);
    let data = pool.state.volume(volume).unwrap();
    let incarnation = pool.state.store(further).unwrap().incarnation().unwrap().clone();
    let (epoch, isr_version) = (data.epoch, data.isr_version);
    let change = IsrChange { volume, epoch, isr_version, store: further, incarnation };
    pool.accept(VolumeCommand::AddToIsr(change).into());
    settle(&mut pool);
    assert_eq!(replicas(&pool, volume), [hosts[1].into(), hosts[2].into(), further]);
}

#[test]
fn folders_that_can_t_be_disks_are_refused_by_name() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    add(&mut pool, hosts[0], "/mnt//ssd/pool/");
    for (path, code) in [
        ("mnt/ssd", "DISK_BAD_PATH"),
        ("/", "DISK_BAD_PATH"),
        ("/mnt/../etc", "DISK_BAD_PATH"),
        ("/mnt/a\nb", "DISK_BAD_PATH"),
        ("/mnt/ssd/pool", "DISK_PATH_TAKEN"),
        ("/mnt/ssd", "DISK_PATH_TAKEN"),
        ("/mnt/ssd/pool/x", "DISK_PATH_TAKEN"),
    ] {
        assert_eq!(
            pool.reject(DiskCommand::AddDisk { host: hosts[0], path: path.into() }.into()),
            code,
            "{path}"
        );
    }
    add(&mut pool, hosts[0], "/mnt/ssd/pool2");
    add(&mut pool, hosts[1], "/mnt/ssd/pool");
}
