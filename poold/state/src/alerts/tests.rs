//! Tests of the alert rules and the lifecycle of an alert.

use super::{
    AlertView, Condition, EACH_MAX, RULES, SNAPSHOTS_LEFT_MAX, cap_per_kind, conditions, manual, next,
    prometheus_rules,
};
use crate::{
    Command,
    command::{
        AlertCommand, HostCommand, PoolCommand, RestartCause, UnclaimedCommand, VmCommand, VolumeCommand,
    },
    fixture::Pool,
    limits::{UNCLAIMED_KEEP_MS, VOLUME_DEPTH_MAX},
    state::{Alert, AlertKind, HaPolicy, StoreSpace, Table},
};
use std::collections::{BTreeMap, BTreeSet};
use types::{ByteCount, HostId, StoreId, VolumeId};

fn kinds(pool: &Pool, view: &AlertView) -> Vec<AlertKind> {
    conditions(&pool.state, view).into_iter().map(|condition| condition.kind).collect()
}

#[test]
fn each_kind_has_its_line_and_a_word_of_its_own() {
    assert!(RULES.iter().all(|rule| rule.kind.rule().kind == rule.kind), "in the order of the kinds");
    assert_eq!(RULES.iter().map(|rule| rule.word).collect::<BTreeSet<_>>().len(), RULES.len());
}

#[test]
fn a_pool_at_rest_has_none_and_a_lost_host_is_one_with_all_that_is_on_it() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    pool.running_vm("pet", hosts[1], HaPolicy::None);
    pool.running_vm("web", hosts[1], HaPolicy::Restart);
    let view = AlertView::default();
    assert_eq!(kinds(&pool, &view), []);
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    assert_eq!(kinds(&pool, &view), [AlertKind::HostLost]);
    pool.accept(Command::Pool(PoolCommand::SetRecoveryHold));
    assert_eq!(kinds(&pool, &view), [AlertKind::HostLost, AlertKind::RecoveryHeld]);
    let voters = AlertView { voters: hosts, ..view };
    assert!(kinds(&pool, &voters).contains(&AlertKind::QuorumAtRisk));
}

#[test]
fn an_open_volume_that_has_lost_one_of_two_replicas_raises_an_alert_from_level_8() {
    for (level, is_raised) in [(7, false), (8, true)] {
        let mut pool = Pool::at_level(2, level);
        let hosts = pool.hosts();
        pool.running_vm("web", hosts[0], HaPolicy::None);
        pool.volume("idle");
        assert_eq!(kinds(&pool, &AlertView::default()), []);
        pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
        let found = conditions(&pool.state, &AlertView::default());
        let alert = found.iter().find(|condition| condition.kind == AlertKind::SingleCopy);
        assert_eq!(alert.is_some(), is_raised, "{found:?}");
        assert!(alert.is_none_or(|alert| alert.message.contains("web") && !alert.message.contains("idle")));
    }
}

#[test]
fn what_does_not_start_is_told_and_so_are_full_disks_and_wrong_clocks() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    pool.start(vm, Some(hosts[0]));
    let found = conditions(&pool.state, &AlertView::default());
    assert_eq!((found[0].kind, found[0].object.as_str()), (AlertKind::VmDown, "vm web"));
    pool.runs(vm);
    let fill = |percent: u64| {
        let store = StoreSpace { used: ByteCount(percent << 20), capacity: ByteCount(100 << 20) };
        Command::Host(HostCommand::SetHostStore { host: hosts[1], store })
    };
    for (percent, kind) in [(74, None), (75, Some(AlertKind::DiskFilling)), (90, Some(AlertKind::DiskFull))] {
        pool.accept(fill(percent));
        assert_eq!(kinds(&pool, &AlertView::default()).first().copied(), kind, "{percent} %");
    }
    pool.accept(fill(10));
    // If the two other hosts agree on the time and the leader's clock differs, the alert must blame the leader.
    let clocks_ms = BTreeMap::from([(hosts[0], 0), (hosts[1], 60_000), (hosts[2], 61_000)]);
    let found = conditions(&pool.state, &AlertView { clocks_ms, ..AlertView::default() });
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].object, "host h1");
    assert!(found[0].message.contains("60 s behind"), "{found:?}");
}

#[test]
fn a_vm_that_runs_is_told_if_its_guest_stands_still_or_reboots_again_and_again() {
    let mut pool = Pool::new(1);
    let vm = pool.running_vm("web", pool.hosts()[0], HaPolicy::Restart);
    let told = |pool: &Pool| {
        let found = conditions(&pool.state, &AlertView { now_ms: pool.now_ms, ..AlertView::default() });
        found.into_iter().find(|it| it.kind == AlertKind::VmDown).map(|it| it.message).unwrap_or_default()
    };
    let (epoch, disk) = (pool.epoch(vm), pool.disk(vm).id);
    let short = |volumes| Command::Vm(VmCommand::VmShortOfSpace { vm, epoch, volumes });
    pool.accept(short(vec![disk]));
    assert!(told(&pool).contains("the VM is paused: its guest is paused because"), "{}", told(&pool));
    pool.accept(short(Vec::new()));
    for _ in 0..3 {
        assert_eq!(told(&pool), "");
        let expect_epoch = pool.epoch(vm);
        pool.accept(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause: RestartCause::GuestReboot }));
        pool.runs(vm);
    }
    assert!(told(&pool).contains("the VM is running: its guest has rebooted 3 times"), "{}", told(&pool));
}

#[test]
fn a_volume_that_soon_takes_no_more_snapshots_is_told() {
    let mut pool = Pool::new(1);
    let volume = pool.volume("data");
    let is_notified = |pool: &Pool| kinds(pool, &AlertView::default()).contains(&AlertKind::SnapshotsFull);
    let many = VOLUME_DEPTH_MAX - SNAPSHOTS_LEFT_MAX;
    for count in 0..many {
        assert!(!is_notified(&pool), "{count} snapshots");
        let name = format!("night-{count}");
        pool.accept(Command::Volume(VolumeCommand::TakeSnapshot { volume, name }));
    }
    assert!(is_notified(&pool));
    let told =
        format!("a volume has {many} snapshots or more; at {VOLUME_DEPTH_MAX} it takes no further ones");
    assert_eq!(AlertKind::SnapshotsFull.rule().meaning, told);
}

#[test]
fn data_that_no_volume_claims_is_told_before_it_goes() {
    let mut pool = Pool::new(1);
    let (volume, store) = (VolumeId(80_000), StoreId::from(pool.hosts()[0]));
    let (name, used) = ("precious".to_owned(), ByteCount(5 << 20));
    let told = |pool: &Pool| {
        let found = conditions(&pool.state, &AlertView::default());
        found.into_iter().find(|it| it.kind == AlertKind::UnclaimedEnds).map(|it| (it.object, it.message))
    };
    pool.accept(UnclaimedCommand::ReportUnclaimed { volume, store, name, used }.into());
    assert_eq!(told(&pool), None, "there are weeks left");
    pool.now_ms += UNCLAIMED_KEEP_MS / 4 * 3;
    pool.accept(UnclaimedCommand::ExpireUnclaimed { volume, store }.into());
    let (object, message) = told(&pool).expect("it goes in a week");
    assert!(object == "volume precious" && message.contains("on h1, which will soon"), "{object}: {message}");
    pool.accept(UnclaimedCommand::DeleteUnclaimed { volume, store }.into());
    assert_eq!(told(&pool), None, "somebody has decided");
}

#[test]
fn very_many_objects_are_summed_up() {
    let many = (0..EACH_MAX + 7).map(|number| Condition::new(AlertKind::VmDown, number, "vm", "down"));
    let kept = cap_per_kind(many.collect());
    assert_eq!(kept.len(), EACH_MAX + 1);
    assert!(kept[EACH_MAX].message.ends_with("with this alert: 7"));
}

fn lost(host: u64) -> Condition {
    Condition::new(AlertKind::HostLost, HostId(host), "host h", "lost")
}

fn apply(known: &mut Table<String, Alert>, changes: BTreeMap<String, Option<Alert>>) -> usize {
    let count = changes.len();
    for (key, alert) in changes {
        match alert {
            Some(alert) => known.insert(key, alert),
            None => drop(known.remove(&key)),
        }
    }
    count
}

#[test]
fn an_alert_is_raised_after_its_time_and_its_end_is_kept_until_it_was_told() {
    let mut known = Table::default();
    let short = || vec![(Condition::new(AlertKind::VolumeShort, 9, "volume data", "2 of 3"), 1_000)];
    let after_ms = AlertKind::VolumeShort.rule().after_s * 1000;
    assert_eq!(apply(&mut known, next(&Table::default(), &short(), 5_000, true)), 1);
    // An alert condition that has not changed must produce no change, and so no Raft log entry.
    assert!(next(&known, &short(), 900_000, true).is_empty());
    let changes = next(&known, &short(), 1_000 + after_ms, true);
    apply(&mut known, changes);
    let alert = known.values().next().unwrap().clone();
    assert_eq!((alert.since_ms, alert.raised_ms), (1_000, Some(1_000 + after_ms)));
    // Check that an alert that ends before the alert program was notified of it is removed at once.
    assert_eq!(next(&known, &[], 2_000_000, true).values().next(), Some(&None));
    let key = known.iter().next().unwrap().0.clone();
    known.insert(key, Alert { is_notified: true, ..alert });
    assert_eq!(
        next(&known, &[], 2_000_000, false).values().next(),
        Some(&None),
        "there is no program any more"
    );
    let changes = next(&known, &[], 2_000_000, true);
    apply(&mut known, changes);
    assert_eq!(known.values().next().unwrap().ended_ms, Some(2_000_000));
    assert!(next(&known, &[], 2_100_000, true).is_empty());
    let changes = next(&known, &short(), 2_200_000, true);
    apply(&mut known, changes);
    let back = known.values().next().unwrap();
    assert!(back.ended_ms.is_none() && back.is_notified, "it was never said to be over: {back:?}");
}

#[test]
fn an_alert_says_what_is_wrong_now_and_under_which_name() {
    let (mut known, long) = (Table::default(), "é".repeat(9_999));
    let found = |object: &str, message: &str| {
        vec![(Condition::new(AlertKind::DiskFailed, 9, object, message), 1_000)]
    };
    for (object, message) in
        [("disk h1:/b", "it is empty"), ("disk h1:/b", "nothing is mounted"), ("disk h2:/b", long.as_str())]
    {
        let present = found(object, message);
        // Check that the alert shows the current object and message, both while it is pending and after it has been
        // raised.
        for now_ms in [2_000, 900_000] {
            let changes = next(&known, &present, now_ms, true);
            apply(&mut known, changes);
            let alert = known.values().next().unwrap();
            assert!(alert.object == object && message.starts_with(&alert.message), "{alert:?}");
            assert_eq!(alert.since_ms, 1_000);
            assert!(next(&known, &present, now_ms, true).is_empty(), "it is noted once");
        }
    }
}

#[test]
fn the_pool_notes_alerts_for_the_next_leader_and_tells_of_them_once() {
    let mut pool = Pool::new(2);
    let set = |pool: &mut Pool, present: &[(Condition, u64)]| {
        let alerts = next(&pool.state.alerts, present, pool.now_ms, false);
        pool.accept(AlertCommand::SetAlerts { alerts }.into());
    };
    set(&mut pool, &[(lost(2), 7)]);
    assert_eq!(pool.state.alerts.values().next().unwrap().since_ms, 7);
    set(&mut pool, &[(lost(2), 9)]);
    set(&mut pool, &[]);
    assert!(pool.state.alerts.is_empty());
    let told: Vec<&str> = pool
        .state
        .events
        .iter()
        .filter(|it| it.kind.as_str() == "alert.changed")
        .map(|it| it.message.as_str())
        .collect();
    assert_eq!(told, ["alert host-lost: lost", "alert host-lost is over"]);
}

/// Asserts that a repository file matches the text generated from the alert rules; `UPDATE_DOCS=1` rewrites the file.
pub(crate) fn assert_generated(file: &str, made: impl FnOnce(&str) -> String) {
    let path = format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap();
    let wanted = made(&text);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &wanted).unwrap();
    } else {
        assert!(text == wanted, "{file} is old: run this test with UPDATE_DOCS=1");
    }
}

#[test]
fn the_manual_and_the_rules_for_prometheus_are_made_from_the_table() {
    assert_generated("docs/alerts.md", |text| {
        let begin = text.find("| alert | severity |").expect("the table");
        let end = begin + text[begin..].find("\n\n").expect("its end") + 1;
        format!("{}{}{}", &text[..begin], manual(), &text[end..])
    });
    assert_generated("poold/dist/alerts.rules.yml", |_| prometheus_rules());
}
