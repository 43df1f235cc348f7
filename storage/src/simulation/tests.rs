use super::faults::run;
use super::histories::env_number;
use super::world::Stats;
use crate::safety::Rule;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of seeds in a normal test run.
const SEEDS: u64 = 2_000;

/// Runs one seed, and reports a failed assertion as a violation.
fn run_caught(seed: u64) -> Result<Stats, String> {
    catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|_| Err("an assertion is broken".to_owned()))
}

/// Runs seeds on all CPUs until one fails. Returns the failing seed with its violation, or the combined statistics.
fn run_all(seeds: std::ops::Range<u64>, rule: Option<Rule>) -> Result<Stats, (u64, String)> {
    let next = AtomicU64::new(seeds.start);
    let found = Mutex::new(None);
    let total = Mutex::new(Stats::default());
    let worker = || {
        while found.lock().unwrap().is_none() {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let result = match rule {
                Some(rule) => rule.taken_out(|| run_caught(seed)),
                None => run_caught(seed),
            };
            match result {
                Ok(stats) => {
                    let mut total = total.lock().unwrap();
                    for (what, count) in stats.counts {
                        *total.counts.entry(what).or_default() += count;
                    }
                }
                Err(violation) => {
                    found.lock().unwrap().get_or_insert((seed, violation));
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(worker);
        }
    });
    match found.into_inner().unwrap() {
        Some(red) => Err(red),
        None => Ok(total.into_inner().unwrap()),
    }
}

#[test]
fn a_volume_keeps_its_promises_under_faults() {
    let seeds = match env_number("SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..env_number("SIM_SEEDS").unwrap_or(SEEDS),
    };
    let rule = std::env::var("SIM_WITHOUT").ok().map(|name| {
        let named = |rule: &&Rule| format!("{rule:?}") == name;
        *Rule::ALL.iter().find(named).unwrap_or_else(|| panic!("{name} is no rule"))
    });
    match run_all(seeds, rule) {
        Ok(stats) => eprintln!("{:#?}", stats.counts),
        Err((seed, violation)) => panic!("SIM_SEED={seed}: {violation}"),
    }
}

/// Number of seeds to try when showing that the simulation fails without a safety rule. It is ten times what the
/// hardest rule needs.
const SEEDS_PER_RULE: u64 = 5_000;

/// Safety rules that this test doesn't disable, because other tests show that they are needed. The simulation of small
/// disks covers `CheckpointHasRoom`. `LostBatchesStayLost` matters only if a new batch replaces a lost one directly
/// before another old batch. `PageIsTheLatest` matters only if an old map page is misdirected onto its latest version,
/// which is rare because only checkpoints write map pages and a run has few of them. `MemberKeepsItsLog` and
/// `LostIsNotEmpty` mask each other, and the multi-volume simulation covers both.
const SHOWN_ELSEWHERE: [Rule; 5] = [
    Rule::CheckpointHasRoom,
    Rule::LostBatchesStayLost,
    Rule::PageIsTheLatest,
    Rule::MemberKeepsItsLog,
    Rule::LostIsNotEmpty,
];

#[test]
fn without_any_of_these_rules_a_promise_is_broken() {
    // Skip the safety rules for clones, which this single-volume simulation can't exercise.
    let is_shown_elsewhere = |rule: &Rule| SHOWN_ELSEWHERE.contains(rule) || Rule::OF_CLONES.contains(rule);
    for rule in Rule::ALL.into_iter().filter(|rule| !is_shown_elsewhere(rule)) {
        match run_all(0..SEEDS_PER_RULE, Some(rule)) {
            Err((seed, violation)) => eprintln!("{rule:?}: seed {seed}: {violation}"),
            Ok(_) => {
                panic!("{SEEDS_PER_RULE} seeds stay green without {rule:?}: the simulation misses a fault")
            }
        }
    }
}
