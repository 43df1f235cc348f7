//! Histories of a whole pool. `SIM_SEED` begins there, `SIM_SEEDS` sets how many are played, `SIM_WITHOUT` names a rule that does not
//! hold in them.

use sim::{Rule, Step, explain, run, search};
use std::time::Duration;

/// Histories of an ordinary run.
const HISTORIES: u64 = 50;

/// How long a search may take until it has found what a rule prevents.
const PATIENCE: Duration = Duration::from_secs(60);

/// Where these searches begin.
const FIRST_SEEDS: [u64; 3] = [0, 1_000_000, 2_000_000];

fn number(name: &str, or: u64) -> u64 {
    std::env::var(name)
        .map_or(or, |text| text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

fn without() -> Option<Rule> {
    let name = std::env::var("SIM_WITHOUT").ok()?;
    let found = Rule::all().find(|rule| format!("{rule:?}").contains(&name));
    Some(found.unwrap_or_else(|| panic!("{name} is no rule")))
}

/// Shows what the parts of the pool have to say, where one history is played.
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
    let (first, seeds, without) = (number("SIM_SEED", 0), number("SIM_SEEDS", HISTORIES), without());
    let search = search(first, seeds, Duration::MAX, without);
    eprintln!("{} histories in {:?}", search.histories, search.took);
    if let Some((seed, error)) = search.found {
        eprintln!("seed {seed}: {error}");
        let shortest = || explain(seed, &error);
        let finding = without.map_or_else(shortest, |rule| rule.taken_out(shortest));
        panic!("{error}\nleast: {finding}");
    }
}

/// Its copy may alone have the last writes. The pool says so as soon as it counts the host as lost, which takes a while.
#[test]
fn a_volume_waits_for_a_host_that_is_not_back_after_a_blackout_and_says_so() {
    let volume = 0;
    let write = Step::Write { volume, first: 0, count: 1, zero: false };
    for away in [1, 2, 4, 8] {
        let before = [Step::Create { replicas: 3 }, write, Step::Close { volume }];
        let steps: Vec<Step> = before.into_iter().chain([Step::Blackout { away }, write]).collect();
        assert_eq!(run(7, &steps), Ok(()), "{steps:?}");
    }
}

/// What a rule prevents is found without it, wherever the search begins. `SIM_WITHOUT`: only this one.
#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn each_rule_of_the_pool_is_needed() {
    let patience = Duration::from_secs(number("SIM_SECONDS", PATIENCE.as_secs()));
    let mut missed = Vec::new();
    let rules: Vec<Rule> = without().map_or_else(|| Rule::all().collect(), |rule| vec![rule]);
    for (rule, first) in rules.into_iter().flat_map(|rule| FIRST_SEEDS.map(|first| (rule, first))) {
        let search = search(first, u64::MAX, patience, Some(rule));
        eprintln!("{rule:?}: {} histories, {:?}: {:?}", search.histories, search.took, search.found);
        if search.found.is_none() {
            missed.push((rule, first));
        }
    }
    assert!(missed.is_empty(), "nothing goes wrong without {missed:?}");
}
