//! Tests of replica moves, and of how data is spread over disks.

use super::replicas::settle;
use crate::{
    Command, Outcome,
    apply::host::tests::disks::{disk, fill, fill_first, remove, replicas},
    apply::template::tests as templates,
    command::{Govern, HostCommand, MoveTarget, PoolChange, PoolCommand, VolumeCommand},
    fixture::{GIB, Pool},
    planner::{LeaderView, disks, plan},
    state::AfterProvisioning,
};
use types::{ByteCount, StoreId, TaskId, VolumeId};

fn command(volume: VolumeId, from: StoreId, to: StoreId) -> Command {
    VolumeCommand::MoveReplica { volume, from, to: MoveTarget::Disk(to) }.into()
}

fn create(pool: &mut Pool, gib: u64, replicas: u32) -> VolumeId {
    let name = format!("v{}", pool.state.revision);
    pool.accept(
        VolumeCommand::CreateVolume { name, size: ByteCount(gib * GIB), replicas: Some(replicas) }.into(),
    );
    VolumeId(pool.state.revision)
}

/// Begins to move the first of three replicas to a second disk of its host, in a pool of four hosts.
fn moving() -> (Pool, VolumeId, TaskId, [StoreId; 2]) {
    let mut pool = Pool::new(4);
    let (volume, host) = (pool.volume("data"), pool.hosts()[0]);
    let (from, to) = (host.into(), disk(&mut pool, host, "/mnt/b"));
    let Outcome::Task(task) = pool.accept(command(volume, from, to)) else { panic!("a task") };
    (pool, volume, task, [from, to])
}

#[test]
fn a_move_drops_the_old_replica_only_when_the_new_one_is_in_sync() {
    let (mut pool, volume, task, [from, to]) = moving();
    pool.plan();
    assert_eq!((replicas(&pool, volume).len(), pool.task_state(task)), (4, "running"));
    assert_eq!(pool.reject(command(volume, from, pool.hosts()[3].into())), "REPLICA_NOT_MOVABLE");
    settle(&mut pool);
    assert_eq!(replicas(&pool, volume), [pool.hosts()[1].into(), pool.hosts()[2].into(), to]);
    assert_eq!(pool.task_state(task), "done");
    assert_eq!(pool.reject(command(volume, from, to)), "NOT_A_REPLICA");
    let refused = pool.apply(command(volume, to, pool.hosts()[1].into())).unwrap_err().to_string();
    assert!(refused.ends_with("disk h2 is on a host that has another replica"), "{refused}");
}

#[test]
fn a_move_gives_way_to_a_cancellation_a_full_or_removed_target_and_a_repair() {
    for cause in 0..4 {
        let (mut pool, volume, task, [from, to]) = moving();
        match cause {
            0 => _ = pool.accept(PoolCommand::CancelTask { task }.into()),
            1 => fill(&mut pool, to, 86),
            2 => _ = remove(&mut pool, to),
            _ => _ = pool.accept(HostCommand::HostLost { host: pool.hosts()[1] }.into()),
        }
        pool.now_ms += pool.state.settings.timing.replica_replace_ms;
        pool.plan();
        let now = replicas(&pool, volume);
        assert!(now.len() == 3 && now.contains(&from) && !now.contains(&to), "{cause}: {now:?}");
        assert_eq!(now.contains(&pool.hosts()[3].into()), cause == 3);
        assert_eq!(pool.task_state(task), if cause == 0 { "cancelled" } else { "failed" });
    }
}

#[test]
fn a_full_disk_sheds_replicas_until_the_disks_are_even_unless_that_is_off() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    (0..12).for_each(|_| _ = create(&mut pool, 7, 1));
    let added = ["/b", "/c", "/d"].map(|path| disk(&mut pool, host, path));
    let balance = |pool: &mut Pool, is_on| {
        pool.accept(Command::Govern(Govern::SetPool(PoolChange {
            disk_balance: Some(is_on),
            ..PoolChange::default()
        })));
        let mut count = 0;
        for _ in 0..20 {
            let percent = |pool: &Pool, store| 7 * pool.state.replicas_on(store) as u64;
            fill_first(pool, host, percent(pool, host.into()));
            added.into_iter().for_each(|store| fill(pool, store, percent(pool, store)));
            assert_eq!(disks::moves(&pool.state, pool.now_ms, |_, _| None), [], "the sizes are unknown");
            for next in disks::moves(&pool.state, pool.now_ms, |_, _| Some(7 * GIB)) {
                pool.accept(next.into());
                count += 1;
            }
            settle(pool);
            pool.now_ms += 60_000;
        }
        count
    };
    assert_eq!((balance(&mut pool, false), balance(&mut pool, true)), (0, 9));
    assert_eq!(added.map(|store| pool.state.replicas_on(store)), [3; 3]);
    assert_eq!(disks::sources(&pool.state, pool.now_ms), [].into());
}

#[test]
fn a_thin_clone_moves_unless_its_ancestors_data_would_fill_the_target() {
    let moves = |root_gib: u64, deleted: usize| {
        let mut pool = Pool::new(1);
        let host = pool.hosts()[0];
        let [root, template, clones @ ..] = [90; 5].map(|gib| create(&mut pool, gib, 1));
        let new = disk(&mut pool, host, "/b");
        fill_first(&mut pool, host, root_gib + 30);
        fill(&mut pool, new, 25 * u64::from(root_gib > 1));
        for id in clones {
            pool.state.volumes.get_mut(&id).unwrap().ancestors = vec![template, root];
        }
        [root, template].iter().take(deleted).for_each(|id| _ = pool.state.volumes.remove(id));
        // The shared blocks count toward the oldest volume that needs them.
        let oldest = [root, template, clones[0]][deleted];
        let gib = |id| 10 * u64::from(clones.contains(&id)) + root_gib * u64::from(id == oldest);
        disks::moves(&pool.state, pool.now_ms, |_, id| Some(gib(id) * GIB)).len()
    };
    assert_eq!([0, 1, 2].map(|deleted| (moves(1, deleted), moves(40, deleted))), [(1, 0); 3]);
}

#[test]
fn the_clones_of_a_template_spread_over_the_disks_from_level_7() {
    for (level, most) in [(6, 13), (7, 4)] {
        let mut pool = Pool::at_level(1, level);
        let host = pool.hosts()[0];
        ["/b", "/c", "/d"].into_iter().for_each(|path| _ = disk(&mut pool, host, path));
        let template = templates::golden(&mut pool);
        for index in 0..12 {
            let mut vm = templates::new_vm(&pool, &format!("c{index}"));
            vm.then = AfterProvisioning::Stay;
            pool.accept(templates::from_template(template, 1, vm));
            templates::fill_copies(&mut pool);
        }
        assert_eq!(pool.state.stores().map(|store| pool.state.replicas_on(store.id())).max(), Some(most));
    }
}

#[test]
fn thin_volumes_do_not_all_go_to_a_new_disk() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    let new = disk(&mut pool, host, "/b");
    fill_first(&mut pool, host, 30);
    fill(&mut pool, new, 0);
    (0..10).for_each(|_| _ = create(&mut pool, 20, 1));
    assert!((5..=7).contains(&pool.state.replicas_on(new)));
}

#[test]
fn large_thin_volumes_do_not_push_new_ones_onto_a_filled_disk() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    (0..2).for_each(|_| _ = create(&mut pool, 100, 1));
    let second = disk(&mut pool, host, "/b");
    for (first_percent, second_percent, expected) in
        [(5, 60, second), (5, 70, host.into()), (72, 82, host.into())]
    {
        fill_first(&mut pool, host, first_percent);
        fill(&mut pool, second, second_percent);
        let volume = create(&mut pool, 1, 1);
        assert_eq!(replicas(&pool, volume), [expected], "{first_percent}% and {second_percent}%");
    }
}

#[test]
fn the_least_redundant_volume_is_repaired_first() {
    let mut pool = Pool::new(4);
    let (three, two) = (create(&mut pool, 1, 3), create(&mut pool, 1, 2));
    pool.accept(HostCommand::HostLost { host: pool.hosts()[0] }.into());
    let due = LeaderView::at(pool.now_ms + pool.state.settings.timing.replica_replace_ms);
    let repaired = plan(&pool.state, &due).into_iter().filter_map(|command| match command {
        Command::Volume(
            VolumeCommand::PlaceReplica { volume, .. } | VolumeCommand::WorkOnVolume { volume, .. },
        ) => Some(volume),
        _ => None,
    });
    assert_eq!(repaired.collect::<Vec<_>>(), [two, three, two, three]);
}

#[test]
fn usable_capacity_allows_one_replica_on_each_host() {
    let mut pool = Pool::new(4);
    let hosts = pool.hosts();
    hosts.iter().for_each(|host| fill_first(&mut pool, *host, 25));
    assert_eq!(pool.state.usable_bytes(), [4 * 85 * GIB / 3, 80 * GIB]);
    let added = disk(&mut pool, hosts[0], "/b");
    fill(&mut pool, added, 0);
    assert_eq!(pool.state.usable_bytes(), [3 * 85 * GIB / 2, 90 * GIB]);
}
