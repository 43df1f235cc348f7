//! Tests of the changes that events report, and of the consequences of dry runs.

use crate::{
    command::{Command, FirewallCommand, RuleSetChange, VmCommand},
    consequences,
    fixture::Pool,
    limits::EVENTS_MAX,
    state::{Event, EventKind, EventLog, HaPolicy},
};
use types::{ByteCount, firewall::FirewallRule, traffic::Direction};

fn rule_set(name: &str, rules: &[&str]) -> RuleSetChange {
    let inbound = rules.iter().map(|rule| FirewallRule::parse(Direction::In, rule).unwrap()).collect();
    RuleSetChange { name: name.to_owned(), inbound: Some(inbound), ..RuleSetChange::default() }
}

fn last_event(pool: &Pool) -> &Event {
    pool.state.events.iter().next_back().unwrap()
}

fn consequences_of(pool: &Pool, command: impl Into<Command>) -> Vec<String> {
    let (after, _) = pool.state.rehearse(command.into(), pool.now_ms).unwrap();
    let found = consequences::between(&pool.state, &after).into_iter();
    found.map(|it| format!("{}: {} {}", it.effect.as_str(), it.object, it.text)).collect()
}

#[test]
fn an_event_names_its_user_and_the_old_and_new_values() {
    let mut pool = Pool::new(1);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    pool.accept(pool.set_vm(vm, |spec| (spec.vcpus, spec.memory) = (4, ByteCount(1 << 30))));
    assert_eq!(last_event(&pool).user, "ann");
    assert_eq!(last_event(&pool).changes, ["vcpus: 2 → 4", "memory_bytes: 2 GiB → 1 GiB"]);
    assert!(
        pool.state.audit.since(pool.state.revision).all(|record| record.detail.starts_with("vcpus: 2 → 4; "))
    );

    pool.accept(FirewallCommand::CreateRuleSet(rule_set("db", &["tcp/22"])).into());
    assert_eq!(
        (last_event(&pool).kind, last_event(&pool).message.as_str()),
        (EventKind::Firewall, "created")
    );
    pool.accept(FirewallCommand::SetRuleSet(rule_set("db", &["tcp/22", "tcp/5432"])).into());
    assert_eq!(last_event(&pool).changes, ["inbound: added tcp/5432"]);
}

#[test]
fn at_level_7_events_stay_as_the_previous_release_writes_them() {
    let mut pool = Pool::at_level(1, 7);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    pool.accept(pool.set_vm(vm, |spec| spec.vcpus = 4));
    pool.accept(FirewallCommand::CreateRuleSet(rule_set("db", &[])).into());
    assert_eq!(last_event(&pool).kind, EventKind::VmChanged);
    assert!(pool.state.events.iter().all(|event| event.user.is_empty() && event.changes.is_empty()));
}

#[test]
fn routine_events_displace_no_others_and_watchers_still_see_the_gap() {
    let template = last_event(&Pool::new(1)).clone();
    let event = |revision, kind| Event { revision, kind, changes: Vec::new(), ..template.clone() };
    let (mut log, end) = (EventLog::default(), 3 * EVENTS_MAX as u64);
    for revision in 0..end {
        log.push_sparing(event(
            revision,
            if revision % 100 == 0 { EventKind::VmChanged } else { EventKind::Snapshot },
        ));
    }
    assert_eq!(log.iter().count(), EVENTS_MAX);
    assert_eq!(
        log.iter().filter(|event| event.kind == EventKind::VmChanged).count() as u64,
        end.div_ceil(100)
    );
    assert!(log.since(0).is_none());
    assert!(
        log.since(log.oldest_revision()).unwrap().map(|event| event.revision).eq(log.oldest_revision()..end)
    );

    (end..2 * end).for_each(|revision| log.push_sparing(event(revision, EventKind::VmChanged)));
    assert!(log.iter().map(|event| event.revision).eq(2 * end - EVENTS_MAX as u64..2 * end));
}

#[test]
fn a_dry_run_finds_what_a_deletion_takes_and_leaves() {
    let mut pool = Pool::new(1);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let disk = pool.disk(vm).name.clone();
    assert_eq!(
        consequences_of(&pool, VmCommand::DeleteVm { vm }),
        ["deleted: vm web is deleted".to_owned(), format!("kept: volume {disk} is kept without a VM")]
    );

    pool.accept(FirewallCommand::CreateRuleSet(rule_set("front", &[])).into());
    pool.accept(FirewallCommand::CreateRuleSet(rule_set("db", &["tcp/5432,from=front"])).into());
    let found = consequences_of(&pool, FirewallCommand::DeleteRuleSet { name: "front".to_owned() });
    assert!(found[1].starts_with("warning: firewall db") && found[1].contains("allows nothing"), "{found:?}");

    pool.accept(pool.set_vm(vm, |spec| spec.firewall = ["db".to_owned()].into()));
    let found = consequences_of(&pool, pool.set_vm(vm, |spec| spec.firewall.clear()));
    assert_eq!(found[0], "warning: vm web loses its firewall, and lets everything in");
}
