//! Tests of balancing plans and their execution.

use super::{BalanceReason, automatic::is_needed, plan, violations_after};
use crate::{
    Command, Outcome,
    command::{Govern, HostCommand, MigrationCommand, PoolChange, PoolCommand},
    fixture::{GIB, Pool},
    limits::BALANCE_COOLDOWN_MS,
    state::{GroupRule, GroupStrength, HaPolicy},
};
use std::collections::BTreeSet;
use types::{ByteCount, TaskId};

fn run(pool: &mut Pool) -> &'static str {
    let Outcome::Task(task) = pool.accept(Command::Pool(PoolCommand::StartBalance)) else {
        panic!("a balance is a task")
    };
    pool.run_migrations();
    pool.task_state(task)
}

#[test]
fn load_goes_from_the_fullest_to_the_emptiest_host_and_then_rests() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    for number in 0..3 {
        pool.running_vm(&format!("vm{number}"), hosts[0], HaPolicy::Restart);
    }
    assert_eq!(plan(&pool.state).len(), 2);
    assert_eq!(run(&mut pool), "done");
    assert!(hosts.iter().all(|host| pool.state.vms_on(*host).count() == 1));
    assert_eq!(plan(&pool.state), []);
    assert_eq!(run(&mut pool), "done", "nothing to do is done at once");
}

#[test]
fn one_vm_on_one_of_two_hosts_stays() {
    let mut pool = Pool::new(2);
    let host = pool.hosts()[0];
    pool.running_vm("only", host, HaPolicy::Restart);
    assert_eq!(plan(&pool.state), [], "moving it would only swap the two hosts");
}

#[test]
fn broken_rules_are_mended_before_the_load_is_evened_out() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let one = pool.running_vm("one", hosts[0], HaPolicy::Restart);
    let two = pool.running_vm("two", hosts[0], HaPolicy::Restart);
    pool.group("spread", (GroupRule::AntiAffinity, GroupStrength::Must), &[one, two], &[]);
    let moves = plan(&pool.state);
    assert_eq!(moves.len(), 1);
    assert_eq!(moves[0].reason, BalanceReason::Group { group: "spread".into() });
    assert_eq!(run(&mut pool), "done");
    assert_ne!(pool.host_of(one), pool.host_of(two));
}

#[test]
fn no_load_is_worth_a_broken_rule() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let one = pool.running_vm("one", hosts[0], HaPolicy::Restart);
    let two = pool.running_vm("two", hosts[0], HaPolicy::Restart);
    pool.group("stay", (GroupRule::OnHosts, GroupStrength::Should), &[one, two], &hosts[..1]);
    assert_eq!(plan(&pool.state), []);
}

#[test]
fn a_balance_that_is_taken_back_begins_no_more_moves() {
    let mut pool = Pool::new(2);
    let host = pool.hosts()[0];
    for number in 0..4 {
        pool.running_vm(&format!("vm{number}"), host, HaPolicy::Restart);
    }
    let Outcome::Task(task) = pool.accept(Command::Pool(PoolCommand::StartBalance)) else {
        panic!("a balance is a task")
    };
    assert_eq!(
        pool.accept(Command::Pool(PoolCommand::StartBalance)),
        Outcome::Task(task),
        "there is one at a time"
    );
    pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
    assert_eq!(pool.run_migrations(), 0);
    let (vm, target) = (pool.state.vms_on(host).next().unwrap().id, pool.hosts()[1]);
    let late = Command::Migration(MigrationCommand::QueueMigration {
        vm,
        target,
        cause: crate::state::MigrationCause::Balance,
    });
    assert_eq!(pool.reject(late), "MOVE_NOT_WANTED");
}

#[test]
fn a_rule_that_no_move_satisfies_is_reported() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vms = ["a", "b"].map(|name| pool.running_vm(name, hosts[0], HaPolicy::Restart));
    pool.group("pair", (GroupRule::AntiAffinity, GroupStrength::Should), &vms, &[]);
    assert_eq!(violations_after(&pool.state, &plan(&pool.state)), [""; 0]);
    pool.accept(HostCommand::CordonHost { host: hosts[1] }.into());
    let left = violations_after(&pool.state, &plan(&pool.state));
    assert!(left[0].starts_with("vm a on host h1 violates the rule of group pair"), "{left:?}");
}

fn automate(percent: u32) -> Command {
    let (balance_interval_ms, balance_threshold_percent) = (Some(60_000), Some(percent));
    Govern::SetPool(PoolChange { balance_interval_ms, balance_threshold_percent, ..PoolChange::default() })
        .into()
}

fn start_automatic(pool: &mut Pool) -> Option<TaskId> {
    match pool.accept(PoolCommand::StartAutomaticBalance.into()) {
        Outcome::Task(task) => Some(task),
        _ => None,
    }
}

/// Returns three hosts with loads of 75 %, 0 % and 0 %.
fn uneven() -> Pool {
    let mut pool = Pool::new(3);
    for name in ["a", "b", "c"] {
        pool.running_vm(name, pool.hosts()[0], HaPolicy::Restart);
    }
    pool
}

#[test]
fn automatic_balancing_acts_only_above_its_threshold() {
    let mut pool = uneven();
    assert_eq!(start_automatic(&mut pool), None);
    assert_eq!(pool.reject(automate(9)), "OUT_OF_RANGE");
    pool.accept(automate(75));
    assert_eq!(start_automatic(&mut pool), None);
    pool.accept(automate(74));
    let task = start_automatic(&mut pool).unwrap();
    assert_eq!(start_automatic(&mut pool), None);
    pool.run_migrations();
    assert_eq!((pool.task_state(task), pool.state.migrations.len()), ("done", 1));
}

#[test]
fn automatic_balancing_waits_for_drains_recoveries_and_manual_runs() {
    let mut pool = uneven();
    let host = pool.hosts()[2];
    pool.running_vm("d", host, HaPolicy::Restart);
    pool.accept(automate(20));
    let calm = pool.state.clone();
    assert!(is_needed(&calm, pool.now_ms));
    let others: [Command; 4] = [
        HostCommand::DrainHost { host }.into(),
        HostCommand::HostLost { host }.into(),
        HostCommand::HostSilent { host, silent_ms: 5_000 }.into(),
        PoolCommand::StartBalance.into(),
    ];
    for other in others {
        pool.state = calm.clone();
        pool.accept(other.clone());
        assert_eq!(start_automatic(&mut pool), None, "{other:?}");
    }
}

#[test]
fn a_failed_migration_ends_an_automatic_run_and_its_vm_is_left_alone() {
    let mut pool = uneven();
    pool.accept(automate(20));
    for _ in 0..3 {
        let task = start_automatic(&mut pool).unwrap();
        pool.plan();
        let migration = pool.state.running_migrations().next().unwrap().id;
        pool.accept(MigrationCommand::MigrationAbort { migration, reason: "no route".into() }.into());
        assert_eq!((pool.run_migrations(), pool.task_state(task)), (0, "failed"));
    }
    assert!(
        !is_needed(&pool.state, pool.now_ms) && is_needed(&pool.state, pool.now_ms + BALANCE_COOLDOWN_MS)
    );
}

/// Returns hosts and VMs of unequal sizes, with groups and a threshold, all derived from `seed`.
fn layout(seed: u32) -> Pool {
    let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
    let mut below = |end: usize| {
        let mut byte = [0];
        random.fill(&mut byte);
        usize::from(byte[0]) % end
    };
    let mut pool = Pool::new(2 + below(4));
    let (hosts, mut vms) = (pool.hosts(), Vec::new());
    for host in &hosts {
        pool.state.hosts.get_mut(host).unwrap().vm_memory = ByteCount((8 + below(25) as u64) * GIB);
    }
    for number in 0..2 + below(12) {
        let host = hosts[below(hosts.len()).min(below(hosts.len()))];
        let memory = ByteCount((1 + below(8) as u64) * GIB / 2);
        if pool.state.free_memory(pool.state.host(host).unwrap()) >= memory {
            let create = pool.create_vm_with(&format!("vm{number}"), |spec| spec.memory = memory);
            let Outcome::Vm(vm) = pool.accept(create) else { panic!("a creation answers with its VM") };
            pool.start(vm, Some(host));
            pool.runs(vm);
            vms.push(vm);
        }
    }
    for (number, pair) in vms.windows(2).take(below(3)).enumerate() {
        let rule = [GroupRule::Affinity, GroupRule::AntiAffinity][below(2)];
        pool.group(&format!("g{number}"), (rule, GroupStrength::Should), pair, &[]);
    }
    pool.accept(automate(10 + below(30) as u32));
    pool
}

#[test]
fn automatic_balancing_settles_without_returning_a_vm_even_after_the_cooldown() {
    let mut migrations = 0;
    for seed in 0..300 {
        let mut pool = layout(seed);
        let violations = violations_after(&pool.state, &[]).len();
        while start_automatic(&mut pool).is_some() {
            assert_eq!(pool.run_migrations(), 1, "seed {seed}: one migration at a time");
            let mut left = BTreeSet::new();
            for it in pool.state.migrations.values() {
                left.insert((it.vm, it.source));
                assert!(!left.contains(&(it.vm, it.target)), "seed {seed}: {} returned", it.vm_name);
            }
            pool.now_ms += BALANCE_COOLDOWN_MS;
        }
        assert!(violations_after(&pool.state, &[]).len() <= violations, "seed {seed}");
        migrations += pool.state.migrations.len();
    }
    assert!(migrations > 300, "{migrations}");
}
