//! Tests that new replicas of linked clones are placed with their related volumes.

use super::replicas::settle;
use super::snapshots::{done, open};
use crate::{
    Outcome,
    apply::tests::volume,
    command::{DiskCommand, DiskServes, VolumeCommand},
    fixture::Pool,
    planner::{LeaderView, plan},
    state::{CertificateFingerprint, Copies},
};
use types::{ByteCount, Incarnation, SnapshotId, StoreId, VolumeId};

/// Submits a volume command and simulates the volume's process completing it. Returns the command's Raft log index.
fn carry_out(pool: &mut Pool, command: VolumeCommand, on: Option<VolumeId>) -> u64 {
    let Outcome::Task(task) = pool.accept(command.into()) else { panic!("it answers with its task") };
    let on = on.unwrap_or(VolumeId(task.0));
    open(pool, on);
    pool.accept(done(pool, on));
    settle(pool);
    task.0
}

/// Creates one host with an origin volume and six clones on its first disk, and two empty disks.
fn family() -> (Pool, SnapshotId, Vec<VolumeId>) {
    let mut pool = Pool::new(1);
    let create =
        VolumeCommand::CreateVolume { name: "base".into(), size: ByteCount(1 << 20), replicas: None };
    let Outcome::Volume(base) = pool.accept(create.into()) else { panic!("it answers with the volume") };
    let take = VolumeCommand::TakeSnapshot { volume: base, name: "gold".into() };
    let snapshot = SnapshotId(carry_out(&mut pool, take, Some(base)));
    let mut all = vec![base];
    for index in 0..6 {
        let clone = VolumeCommand::CloneVolume { snapshot, name: format!("c{index}") };
        all.push(VolumeId(carry_out(&mut pool, clone, None)));
    }
    for path in ["/mnt/b", "/mnt/c"] {
        let add = DiskCommand::AddDisk { host: pool.hosts()[0], path: path.into() };
        let Outcome::Disk(disk) = pool.accept(add.into()) else { panic!("it answers with the disk") };
        let incarnation = Incarnation(format!("boot-0:log-{}", disk.0));
        let replica_fingerprint = CertificateFingerprint([disk.0 as u8; 32]);
        pool.accept(DiskCommand::DiskServes(DiskServes { disk, incarnation, replica_fingerprint }).into());
    }
    (pool, snapshot, all)
}

/// Starts removing the first host's disk, and returns the disk that gets a new replica of the origin volume `base`.
fn begin_move(pool: &mut Pool, base: VolumeId) -> StoreId {
    let disk = StoreId::from(pool.hosts()[0]);
    pool.accept(DiskCommand::RemoveDisk { disk, copies: Copies::AsMany }.into());
    for command in plan(&pool.state, &LeaderView::at(pool.now_ms)) {
        pool.accept(command);
    }
    *volume(pool, base).replicas.iter().find(|store| **store != disk).unwrap()
}

#[test]
fn clones_go_to_the_disk_of_their_origin_and_one_at_a_time_waits_for_it() {
    let (mut pool, _, all) = family();
    let target = begin_move(&mut pool, all[0]);
    let open: Vec<_> = all.iter().filter(|id| volume(&pool, **id).service.is_some()).copied().collect();
    assert_eq!(open, all[..2], "waiting clones leave the host's other slots free");
    assert!(all[1..].iter().all(|id| pool.state.awaits_relative(volume(&pool, *id), target)));
    settle(&mut pool);
    assert!(all.iter().all(|id| volume(&pool, *id).replicas == [target]));
}

#[test]
fn without_the_snapshot_the_oldest_clone_follows_the_origin_and_the_others_follow_it() {
    let (mut pool, snapshot, all) = family();
    carry_out(&mut pool, VolumeCommand::DeleteSnapshot { snapshot }, Some(all[0]));
    let target = begin_move(&mut pool, all[0]);
    let relative = |id: &VolumeId| pool.state.relative_at(volume(&pool, *id), target).map(|it| it.id);
    let relatives: Vec<_> = all[..4].iter().map(relative).collect();
    assert_eq!(relatives, [None, Some(all[0]), Some(all[1]), Some(all[1])]);
    settle(&mut pool);
    assert!(all.iter().all(|id| volume(&pool, *id).replicas == [target]));
}
