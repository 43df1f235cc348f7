//! Tests of `pool shutdown`.

use crate::command::{HostCommand, PoolCommand, StopReason, VmCommand};
use crate::fixture::Pool;
use crate::state::{GroupRule, GroupStrength, HaPolicy};
use types::VmId;

fn blocker(pool: &Pool, vm: VmId) -> Option<VmId> {
    pool.state.start_order_blocker(pool.vm(vm), pool.now_ms).map(|other| other.id)
}

/// Returns a pool that has shut down a web server, and then its database.
fn shut_down() -> (Pool, [VmId; 2]) {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[1];
    let [web, db] = ["web", "db"].map(|name| pool.running_vm(name, host, HaPolicy::None));
    pool.group("app", (GroupRule::InOrder { delay_s: 5 }, GroupStrength::Must), &[db, web], &[]);
    pool.accept(PoolCommand::ShutDown.into());
    pool.plan();
    assert_eq!([db, web].map(|vm| blocker(&pool, vm)), [Some(web), None]);
    for vm in [web, db] {
        pool.accept(VmCommand::VmStopped { vm, epoch: pool.epoch(vm), reason: StopReason::Requested }.into());
    }
    (pool, [db, web])
}

#[test]
fn the_next_power_on_starts_what_ran_although_a_host_stays_off() {
    let (mut pool, [db, web]) = shut_down();
    let (hosts, idle) = (pool.hosts(), pool.stopped_vm("idle", HaPolicy::Restart));
    pool.accept(PoolCommand::ShutDown.into());
    for host in &hosts[..2] {
        pool.serve(*host, 2);
        pool.plan();
        assert_eq!(pool.reject(VmCommand::start(idle, None).into()), "POOL_SHUT_DOWN");
    }
    pool.accept(HostCommand::HostLost { host: hosts[2] }.into());
    pool.plan();
    pool.plan();
    assert_eq!([db, web, idle].map(|vm| pool.host_of(vm)), [Some(hosts[1]), Some(hosts[1]), None]);
    assert_eq!((blocker(&pool, web), &pool.state.shutdown), (Some(db), &None));
}

#[test]
fn a_vm_that_finds_no_host_fails_with_the_reason_and_a_deleted_one_is_skipped() {
    let (mut pool, [db, web]) = shut_down();
    pool.accept(VmCommand::DeleteVm { vm: web }.into());
    for host in pool.hosts() {
        pool.accept(HostCommand::CordonHost { host }.into());
    }
    pool.accept(PoolCommand::StartUp.into());
    pool.plan();
    assert_eq!(pool.vm_state(db), "stopped");
    pool.now_ms += 16 * 60_000;
    pool.plan();
    assert_eq!((pool.vm_state(db), &pool.state.shutdown), ("failed", &None));
}
