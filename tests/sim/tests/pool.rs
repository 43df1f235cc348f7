//! Simulation tests of a whole pool. `SIM_SEED` sets the first seed, `SIM_SEEDS` the number of histories, and
//! `SIM_WITHOUT` a safety rule to disable.

use pool_state::safety::Rule as PoolRule;
use sim::{Rule, Source, Step, World, explain, run, search};
use storage::safety::Rule as StoreRule;
use storage::simulation::histories::env_number;

/// Number of random simulation histories that a normal test run executes.
const HISTORIES: u64 = 50;

/// Number of histories within which the simulation must find a failure when a safety rule is disabled.
const SEARCH_HISTORIES: u64 = 4_000;

/// Seeds from which the simulation starts its searches for a failure while one safety rule is disabled.
const FIRST_SEEDS: [u64; 3] = [0, 1_000_000, 2_000_000];

fn without() -> Option<Rule> {
    let name = std::env::var("SIM_WITHOUT").ok()?;
    let found = Rule::all().find(|rule| format!("{rule:?}").contains(&name));
    Some(found.unwrap_or_else(|| panic!("{name} is no rule")))
}

/// Enables component logs at the level in `SIM_LOG`, for debugging a single history.
fn log_to_stderr() {
    let level = std::env::var("SIM_LOG")
        .ok()
        .and_then(|level| level.parse::<tracing_subscriber::filter::LevelFilter>().ok());
    if let Some(level) = level {
        let lines = tracing_subscriber::fmt().with_max_level(level).with_writer(std::io::stderr);
        lines.without_time().with_ansi(false).init();
    }
}

#[test]
fn nothing_that_was_acknowledged_is_lost_whatever_hosts_disks_and_people_do() {
    log_to_stderr();
    let (first, seeds, without) =
        (env_number("SIM_SEED").unwrap_or(0), env_number("SIM_SEEDS").unwrap_or(HISTORIES), without());
    let search = search(first, seeds, without);
    eprintln!("{} histories in {:?}", search.histories, search.took);
    if let Some((seed, error)) = search.found {
        eprintln!("seed {seed}: {error}");
        let shortest = || explain(seed, &error);
        let finding = without.map_or_else(shortest, |rule| rule.taken_out(shortest));
        panic!("{error}\nleast: {finding}");
    }
}

/// After a pool-wide power loss, a volume must wait for a host that stays off, whose replica may be the only one with
/// the last writes. The pool reports this wait only after it has declared the host down.
#[test]
fn a_volume_waits_for_a_host_that_is_not_back_after_a_blackout_and_says_so() {
    let volume = 0;
    let write = Step::Write { volume, first: 0, count: 1, zero: false };
    for away in [1, 2, 4, 8] {
        let before = [Step::Create { replicas: 3 }, write, Step::Close { volume }];
        let steps: Vec<Step> = before.into_iter().chain([Step::PowerCutAll { away }, write]).collect();
        assert_eq!(run(7, &steps), Ok(()), "{steps:?}");
    }
}

/// Replays a history in which a client gives up on its volume after a few seconds, before the pool has declared an
/// absent host down.
#[test]
fn a_volume_that_is_reopened_after_two_power_cuts_names_the_absent_host() {
    assert_eq!(search(2620, 1, None).found, None);
}

const FILL: Step = Step::Fill { volume: 0, times: 1 };
const WAIT: Step = Step::Wait { long: false };

/// Asserts that a history passes with `rule` and fails without it, with a message that contains `error`.
#[track_caller]
fn needs(rule: Rule, steps: &[Step], error: &str) {
    needs_with_seed(7, rule, steps, error);
}

#[track_caller]
fn needs_with_seed(seed: u64, rule: Rule, steps: &[Step], error: &str) {
    assert_eq!(run(seed, steps), Ok(()));
    let without = rule.taken_out(|| run(seed, steps));
    assert!(without.as_ref().is_err_and(|found| found.contains(error)), "without {rule:?}: {without:?}");
}

#[test]
fn a_volume_that_is_created_during_maintenance_gets_all_replicas_afterwards() {
    let steps = [Step::Drain { host: 0 }, Step::Drain { host: 1 }, Step::Import];
    needs(Rule::Pool(PoolRule::WantedReplicasCountAbsentHosts), &steps, "wants 2 replicas");
}

#[test]
fn a_recovery_from_a_backup_neither_deletes_an_import_nor_overwrites_a_full_clone() {
    let (backup, recover) = (Step::BackupSoon { entries: 0 }, Step::Recover { from: Source::Backup });
    let rule = Rule::Pool(PoolRule::RecoveryEndsTransfers);
    needs(rule, &[backup, Step::Import, FILL, recover], "there is no volume");
    let origin = [Step::Create { replicas: 3 }, FILL, Step::Snapshot { volume: 0 }];
    let clone = [backup, Step::FullClone { volume: 0, snapshot: 0 }, FILL, recover];
    needs(rule, &[&origin[..], &clone].concat(), "it was written with");
}

#[test]
fn a_recovered_pool_lists_the_snapshots_that_its_stores_have() {
    let (take, delete) = (Step::Snapshot { volume: 0 }, Step::DeleteSnapshot { volume: 0, snapshot: 0 });
    let recover = Step::Recover { from: Source::Backup };
    let steps = [Step::Create { replicas: 1 }, FILL, take, Step::Backup, delete, FILL, take, recover, WAIT];
    needs(Rule::Pool(PoolRule::RecoveryFindsSnapshots), &steps, "does not list");
}

#[test]
fn a_bad_block_does_not_keep_a_volume_from_getting_more_replicas() {
    let bad = Step::BadBlock { volume: 0, block: 3, replicas: 1 };
    let steps = [Step::Create { replicas: 1 }, FILL, bad, Step::SetReplicas { volume: 0, replicas: 3 }];
    needs(Rule::Store(StoreRule::ResyncPassesDamage), &steps, "does not get its 3 replicas");
}

#[test]
fn a_read_of_a_bad_block_fails_after_a_replica_was_dropped() {
    let (fewer, bad) =
        (Step::SetReplicas { volume: 0, replicas: 1 }, Step::BadBlock { volume: 0, block: 3, replicas: 3 });
    assert_eq!(run(7, &[Step::Create { replicas: 3 }, FILL, fewer, WAIT, bad]), Ok(()));
}

#[test]
fn an_idle_volume_gets_a_replica_back_that_it_gave_up() {
    let [fewer, more] = [2, 3].map(|replicas| Step::SetReplicas { volume: 0, replicas });
    assert_eq!(run(7, &[Step::Create { replicas: 3 }, FILL, fewer, WAIT, more]), Ok(()));
}

/// A new replica of a clone must get all its writes, although a pool recovered from a backup knows neither the epoch in
/// which the clone was created nor that of its first writes.
#[test]
fn a_new_replica_of_a_clone_gets_the_writes_from_before_a_recovery() {
    let (snapshot, close) = (Step::Snapshot { volume: 0 }, Step::Close { volume: 0 });
    let origin = [Step::Create { replicas: 3 }, FILL, snapshot, Step::Clone { volume: 0, snapshot: 0 }];
    let write = Step::Write { volume: 0, first: 0, count: 1, zero: false };
    let work = [Step::Backup, FILL, close, write, Step::Recover { from: Source::Backup }, WAIT];
    let [fewer, more] = [1, 3].map(|replicas| Step::SetReplicas { volume: 0, replicas });
    let steps = [&origin[..], &work, &[fewer, WAIT, WAIT, more, WAIT]].concat();
    // Try several seeds. In half of the runs the recovery knows the newest pool state and forgets no epoch, so those
    // runs don't exercise this case.
    for seed in 0..6 {
        assert_eq!(run(seed, &steps), Ok(()), "seed {seed}");
    }
}

/// Random histories rarely need this rule.
#[test]
fn replicas_of_a_clone_agree_on_block_versions_after_a_restart_and_a_revert() {
    let steps = [
        Step::Create { replicas: 3 },
        Step::Fill { volume: 1, times: 8 },
        Step::Import,
        Step::Snapshot { volume: 1 },
        Step::Clone { volume: 1, snapshot: 0 },
        Step::Close { volume: 7 },
        Step::Delete { volume: 8 },
        Step::Snapshot { volume: 3 },
        Step::Snapshot { volume: 3 },
        Step::Stop { host: 2, steps: 7 },
        Step::Write { volume: 3, first: 9, count: 1, zero: false },
        Step::Stop { host: 2, steps: 6 },
        Step::Revert { volume: 3, snapshot: 13 },
        WAIT,
        Step::Import,
        Step::DeleteSnapshot { volume: 3, snapshot: 13 },
    ];
    needs_with_seed(2_003_867, Rule::Store(StoreRule::CloneRemembersItsStart), &steps, "BlockVersion");
}

#[test]
fn a_replica_that_was_replaced_does_not_block_its_successor() {
    let steps = [Step::Create { replicas: 2 }, FILL, Step::Outlast { volume: 0 }];
    needs(Rule::Store(StoreRule::FormerReplicasStopJoining), &steps, "does not get its 2 replicas");
}

#[test]
fn new_replicas_of_a_linked_clone_and_discarded_volumes_take_no_space() {
    let play = || {
        let mut world = World::new(7).unwrap();
        let mut used_after = |steps: &[Step]| {
            steps.iter().for_each(|step| world.take(*step).unwrap());
            world.used_bytes()
        };
        let discarded = used_after(&[Step::Create { replicas: 1 }, FILL, Step::Discard { volume: 0 }]);
        let one = used_after(&[FILL, Step::Snapshot { volume: 0 }, Step::Clone { volume: 0, snapshot: 0 }]);
        let [origin, clone] = [1, 3].map(|volume| Step::SetReplicas { volume, replicas: 2 });
        (discarded, used_after(&[origin, WAIT, clone, WAIT, WAIT]) / one)
    };
    assert_eq!(play(), (0, 2));
    assert_eq!(Rule::Store(StoreRule::ResyncKeepsSharing).taken_out(play), (0, 3));
}

/// Checks that the simulation finds a failure when any one safety rule is disabled, from every starting seed.
/// `SIM_WITHOUT` restricts the test to one rule.
#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn each_rule_of_the_pool_is_needed() {
    let histories = env_number("SIM_SEEDS").unwrap_or(SEARCH_HISTORIES);
    let mut missed = Vec::new();
    let rules: Vec<Rule> = without().map_or_else(|| Rule::all().collect(), |rule| vec![rule]);
    for (rule, first) in rules.into_iter().flat_map(|rule| FIRST_SEEDS.map(|first| (rule, first))) {
        let search = search(first, histories, Some(rule));
        eprintln!("{rule:?}: {} histories, {:?}: {:?}", search.histories, search.took, search.found);
        if search.found.is_none() {
            missed.push((rule, first));
        }
    }
    assert!(missed.is_empty(), "nothing goes wrong without {missed:?}");
}
