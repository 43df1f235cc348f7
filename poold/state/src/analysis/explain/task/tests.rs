//! Tests of task obstacles as shown in the task, in `volume explain` and in alerts.

use crate::{
    Command, Outcome,
    alerts::{AlertView, conditions},
    command::{DiskCommand, HostCommand, PoolCommand, VolumeCommand},
    explain::{OwnerReport, OwnerReports, Stall, explain_volume},
    fixture::Pool,
    limits::SERVICES_PER_HOST_MAX,
    state::{AlertKind, Copies, HaPolicy, StoreSpace, TaskState},
};
use types::{ByteCount, HostId, StoreId, TaskId, VolumeId};

fn begin(pool: &mut Pool, command: Command) -> TaskId {
    let Outcome::Task(task) = pool.accept(command) else { panic!("it answers with its task") };
    task
}

fn obstacle(pool: &Pool, task: TaskId) -> String {
    pool.state.obstacle_of_task(pool.state.task(task).unwrap()).unwrap_or_default()
}

fn lose(pool: &mut Pool, host: HostId) {
    pool.accept(HostCommand::HostLost { host }.into());
}

/// Creates a pool of four hosts and starts removing the first host's disk, so that its replica of volume `data` is
/// being rebuilt on the fourth host.
fn removal() -> (Pool, VolumeId, TaskId) {
    let mut pool = Pool::new(4);
    let volume = pool.volume("data");
    let remove = DiskCommand::RemoveDisk { disk: pool.hosts()[0].into(), copies: Copies::AsMany };
    let task = begin(&mut pool, remove.into());
    pool.plan();
    assert!(pool.state.is_behind(pool.state.volume(volume).unwrap(), pool.hosts()[3].into()));
    assert_eq!(obstacle(&pool, task), "");
    (pool, volume, task)
}

#[test]
fn a_snapshot_that_nobody_can_take_names_the_hosts_that_are_missing() {
    let mut pool = Pool::new(2);
    let volume = pool.volume("data");
    let take = VolumeCommand::TakeSnapshot { volume, name: "monday".into() };
    let task = begin(&mut pool, take.into());
    assert_eq!(obstacle(&pool, task), "");
    pool.hosts().into_iter().for_each(|host| lose(&mut pool, host));
    let told = obstacle(&pool, task);
    assert!(told.contains("data") && told.contains("h1") && told.contains("h2"), "{told}");
    // When the task expires, its error message must name the volume and the down hosts that blocked it.
    pool.now_ms = pool.state.task(task).unwrap().deadline_ms;
    pool.accept(PoolCommand::ExpireTask { task }.into());
    let state = &pool.state.task(task).unwrap().state;
    assert!(matches!(state, TaskState::Failed { problem } if problem.contains(&told)), "{state:?}");
}

#[test]
fn a_disk_that_can_not_be_emptied_any_more_names_a_volume_that_has_no_other_place() {
    let mut pool = Pool::new(4);
    pool.volume("data");
    let hosts = pool.hosts();
    let remove = DiskCommand::RemoveDisk { disk: hosts[0].into(), copies: Copies::AsMany };
    let task = begin(&mut pool, remove.into());
    assert_eq!(obstacle(&pool, task), "");
    pool.accept(PoolCommand::SetRecoveryHold.into());
    assert!(obstacle(&pool, task).contains("poolctl ha resume"));
    let mut pool = Pool::new(4);
    pool.volume("data");
    let task =
        begin(&mut pool, DiskCommand::RemoveDisk { disk: hosts[0].into(), copies: Copies::AsMany }.into());
    lose(&mut pool, hosts[3]);
    assert_eq!(obstacle(&pool, task), "no other disk can take the replica of volume data");
}

#[test]
fn a_stalled_resync_is_named_by_the_task_the_explanation_and_an_alert() {
    let (pool, volume, task) = removal();
    let target = StoreId::from(pool.hosts()[3]);
    let (state, volume) = (&pool.state, pool.state.volume(volume).unwrap());
    for stall in [Stall::NoSpace, Stall::Unreachable, Stall::AwaitsOrigin] {
        let report = OwnerReport { lacks_space: false, stalled: [(target, stall)].into() };
        let owners = OwnerReports::from([(volume.id, report)]);
        let told = state.reported_obstacle(state.task(task).unwrap(), &owners, 0).unwrap();
        assert!(told.contains("volume data on h4") && told.ends_with(stall.cause()), "{told}");
        let explained = explain_volume(state, volume, &owners);
        assert!(explained.reasons[0].ends_with(stall.cause()), "{explained:?}");
        assert!(!explained.next.unwrap().text.contains("brought up to date"));
        assert_eq!(explained.remedies.is_empty(), stall == Stall::AwaitsOrigin);
        let alerts = conditions(state, &AlertView { owners, ..AlertView::default() });
        assert!(alerts.iter().any(|it| it.kind == AlertKind::TaskWaiting && it.message.ends_with(&told)));
    }
}

#[test]
fn a_full_or_lost_target_is_named_without_a_report_of_the_owner() {
    let (mut pool, _, task) = removal();
    let host = pool.hosts()[3];
    let store = StoreSpace { used: ByteCount(91 << 20), capacity: ByteCount(100 << 20) };
    pool.accept(HostCommand::SetHostStore { host, store }.into());
    assert!(obstacle(&pool, task).ends_with("on h4 can't be brought up to date: its disk is full"));
    lose(&mut pool, host);
    assert_eq!(obstacle(&pool, task), "the replica of volume data on h4 is missing: its disk is lost");
}

#[test]
fn work_that_waits_for_its_turn_names_the_busy_host() {
    let mut pool = Pool::new(1);
    let scrub = |number| {
        let volume = pool.volume(&format!("data{number}"));
        begin(&mut pool, VolumeCommand::ScrubVolume { volume, replica: None, bytes_per_s: None }.into())
    };
    let tasks: Vec<TaskId> = (0..=SERVICES_PER_HOST_MAX).map(scrub).collect();
    pool.plan();
    assert_eq!(obstacle(&pool, tasks[0]), "");
    assert!(obstacle(&pool, tasks[SERVICES_PER_HOST_MAX]).contains("host h1 works on 4 other volumes"));
}

#[test]
fn a_snapshot_of_a_vm_names_a_full_disk_and_a_lost_host() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[1];
    let vm = pool.running_vm("pet", host, HaPolicy::None);
    let volume = pool.disk(vm).id;
    let task = begin(&mut pool, VolumeCommand::TakeSnapshot { volume, name: "monday".into() }.into());
    let full = OwnerReports::from([(volume, OwnerReport { lacks_space: true, ..OwnerReport::default() })]);
    let told = pool.state.reported_obstacle(pool.state.task(task).unwrap(), &full, 0).unwrap();
    assert!(told.ends_with("the disk of a replica is full"), "{told}");
    lose(&mut pool, host);
    assert!(obstacle(&pool, task).starts_with("host h2, which has volume "), "{}", obstacle(&pool, task));
}
