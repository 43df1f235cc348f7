//! Tests of start order groups: which VM another one waits for when it starts or stops, and for how long.

use crate::{
    Command, Outcome,
    command::{GroupCommand, HostCommand, RestartCause, SetGroup, StopReason, VmCommand},
    fixture::Pool,
    limits::TURN_MS,
    state::{GroupRule, GroupStrength, HaPolicy, StopMode},
};
use types::{GroupId, VmId};

const DELAY_S: u32 = 30;
const IN_ORDER: GroupRule = GroupRule::InOrder { delay_s: DELAY_S };

/// Creates a group of stopped VMs and returns them in start order, which differs from their creation order.
fn shop(pool: &mut Pool) -> (GroupId, [VmId; 3]) {
    let [web, app, db] = ["web", "app", "db"].map(|name| pool.stopped_vm(name, HaPolicy::Restart));
    let group = pool.group("shop", (IN_ORDER, GroupStrength::Must), &[db, app, web, db], &[]);
    assert_eq!(pool.state.group(group).unwrap().vms, [db, app, web]);
    (group, [db, app, web])
}

fn start_all(pool: &mut Pool, vms: [VmId; 3]) {
    for vm in vms {
        let Outcome::Task(_) = pool.accept(VmCommand::StartVmInOrder { vm }.into()) else {
            panic!("a start is a task")
        };
    }
}

fn awaited(pool: &Pool, vm: VmId) -> Option<VmId> {
    pool.state.start_order_blocker(pool.vm(vm), pool.now_ms).map(|other| other.id)
}

fn answers(pool: &mut Pool, vm: VmId) {
    let epoch = pool.epoch(vm);
    pool.accept(VmCommand::GuestAgentResponded { vm, epoch }.into());
}

fn ends(pool: &mut Pool, vm: VmId) {
    let epoch = pool.epoch(vm);
    pool.accept(VmCommand::VmStopped { vm, epoch, reason: StopReason::Requested }.into());
}

#[test]
fn each_vm_starts_when_the_one_before_it_answers_or_has_run_for_the_delay() {
    let mut pool = Pool::new(3);
    let (_, [db, app, web]) = shop(&mut pool);
    start_all(&mut pool, [db, app, web]);
    assert_eq!([db, app, web].map(|vm| awaited(&pool, vm)), [None, Some(db), Some(db)]);
    pool.runs(db);
    assert_eq!(awaited(&pool, app), Some(db), "its guest boots");
    answers(&mut pool, db);
    assert_eq!([app, web].map(|vm| awaited(&pool, vm)), [None, Some(app)]);
    pool.runs(app);
    pool.now_ms += u64::from(DELAY_S) * 1000 - 1;
    assert_eq!(awaited(&pool, web), Some(app));
    pool.now_ms += 1;
    assert_eq!(awaited(&pool, web), None, "it has no agent");
}

#[test]
fn one_that_never_answers_holds_the_others_up_for_two_minutes() {
    let mut pool = Pool::new(3);
    let (_, [db, app, web]) = shop(&mut pool);
    start_all(&mut pool, [db, app, web]);
    pool.now_ms += TURN_MS - 1;
    assert_eq!(awaited(&pool, app), Some(db));
    pool.now_ms += 1;
    assert_eq!([app, web].map(|vm| awaited(&pool, vm)), [None, Some(app)]);
    pool.runs(app);
    let event = pool.state.events.iter().last().expect("an event").message.clone();
    assert!(event.contains("without waiting for vm db") && event.contains("shop"), "{event}");
}

#[test]
fn a_vm_that_starts_alone_waits_for_nobody() {
    let mut pool = Pool::new(3);
    let (_, [db, app, web]) = shop(&mut pool);
    pool.start(web, None);
    assert_eq!(awaited(&pool, web), None, "the others are not to run");
    pool.runs(web);
    pool.accept(VmCommand::StartVmInOrder { vm: app }.into());
    assert_eq!(awaited(&pool, app), None, "nor is the one before it");
    pool.start(db, None);
    assert_eq!(awaited(&pool, db), None);
}

#[test]
fn after_a_power_cut_they_start_in_order_again() {
    let mut pool = Pool::new(3);
    let (_, vms) = shop(&mut pool);
    let [db, app, web] = vms;
    for vm in vms {
        pool.start(vm, None);
        pool.runs(vm);
        answers(&mut pool, vm);
    }
    pool.now_ms += 1_000_000;
    let restart = |pool: &mut Pool, vm| {
        let restart =
            VmCommand::RestartVm { vm, expect_epoch: pool.epoch(vm), cause: RestartCause::Requested };
        pool.accept(restart.into());
    };
    restart(&mut pool, app);
    assert_eq!(awaited(&pool, app), None, "the others run");
    pool.runs(app);
    // Restart the VMs out of their group's start order, since hosts may report restarts in any order.
    for vm in [web, db, app] {
        restart(&mut pool, vm);
    }
    assert_eq!(vms.map(|vm| awaited(&pool, vm)), [None, Some(db), Some(db)]);
    pool.runs(db);
    pool.now_ms += u64::from(DELAY_S) * 1000;
    assert_eq!(awaited(&pool, app), Some(db), "it is known to have an agent");
    answers(&mut pool, db);
    assert_eq!(awaited(&pool, app), None);
}

#[test]
fn they_stop_the_other_way_round() {
    let mut pool = Pool::new(3);
    let (_, vms) = shop(&mut pool);
    let [db, app, web] = vms;
    for vm in vms {
        pool.start(vm, None);
        pool.runs(vm);
    }
    for vm in [web, app, db] {
        pool.accept(VmCommand::StopVmInOrder { vm }.into());
    }
    assert_eq!(vms.map(|vm| awaited(&pool, vm)), [Some(app), Some(web), None]);
    ends(&mut pool, web);
    assert_eq!([db, app].map(|vm| awaited(&pool, vm)), [Some(app), None]);
    // A forced stop doesn't wait for the start order.
    pool.accept(VmCommand::stop(db, StopMode::Force).into());
    assert_eq!(awaited(&pool, db), None);
}

#[test]
fn a_vm_has_one_order() {
    let mut pool = Pool::new(3);
    let (shop, [db, app, _]) = shop(&mut pool);
    let other = pool.group("other", (GroupRule::AntiAffinity, GroupStrength::Must), &[app, db], &[]);
    let set = |group, rule| {
        let set = SetGroup { group, name: None, rule: Some(rule), strength: None, vms: None, hosts: None };
        Command::Group(GroupCommand::SetGroup(set))
    };
    assert_eq!(pool.reject(set(other, IN_ORDER)), "VM_HAS_ORDER");
    assert_eq!(pool.reject(set(shop, GroupRule::InOrder { delay_s: 121 })), "OUT_OF_RANGE");
    pool.accept(set(shop, GroupRule::Affinity));
    assert!(pool.state.group(shop).unwrap().vms.is_sorted());
    pool.accept(set(other, IN_ORDER));
}

#[test]
fn a_recovered_vm_waits_for_those_that_are_recovered_with_it() {
    let mut pool = Pool::new(3);
    let (_, [db, app, _]) = shop(&mut pool);
    let host = pool.hosts()[0];
    for vm in [db, app] {
        pool.start(vm, Some(host));
        pool.runs(vm);
    }
    pool.now_ms += 1_000_000;
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    pool.plan();
    assert!([db, app].iter().all(|vm| pool.host_of(*vm).is_some_and(|now| now != host)));
    assert_eq!([db, app].map(|vm| awaited(&pool, vm)), [None, Some(db)]);
}

#[test]
fn members_that_fail_or_leave_hold_nobody_up() {
    let mut pool = Pool::new(3);
    let (group, [db, app, web]) = shop(&mut pool);
    start_all(&mut pool, [db, app, web]);
    let (epoch, problem) = (pool.epoch(db), "its kernel is damaged".to_owned());
    pool.accept(VmCommand::VmFailed { vm: db, epoch, problem }.into());
    assert_eq!([app, web].map(|vm| awaited(&pool, vm)), [None, Some(app)]);
    pool.accept(VmCommand::stop(app, StopMode::Force).into());
    ends(&mut pool, app);
    assert_eq!(awaited(&pool, web), None);
    pool.accept(VmCommand::DeleteVm { vm: app }.into());
    assert_eq!(pool.state.group(group).unwrap().vms, [db, web]);
    pool.runs(web);

    // Deleting the start order group also ends a VM's wait for its predecessor.
    pool.accept(VmCommand::StopVmInOrder { vm: web }.into());
    ends(&mut pool, web);
    for vm in [db, web] {
        pool.accept(VmCommand::StartVmInOrder { vm }.into());
    }
    assert_eq!(awaited(&pool, web), Some(db));
    pool.accept(Command::Group(GroupCommand::DeleteGroup { group }));
    assert_eq!(awaited(&pool, web), None);
}
