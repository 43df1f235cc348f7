//! Runs a thousand operator mistakes of every kind. `SIM_SEED` sets the first seed, and `SIM_SEEDS` the number of
//! histories.

use sim::Rule;
use sim::mistakes::{Mistake, make_all};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use storage::simulation::histories::env_number;

/// Number of simulation runs in a normal (not `--long`) test run.
const HISTORIES: u64 = 2;

/// Number of simulation runs in the long test. Each run makes every kind of operator mistake once, which gives over a
/// thousand mistakes in total.
const ALL_HISTORIES: u64 = 64;

/// Runs `histories` simulations in parallel and returns how often the pool recovered from each kind of operator error.
fn play(histories: u64) -> BTreeMap<Mistake, u64> {
    let (first, count) = (env_number("SIM_SEED").unwrap_or(0), env_number("SIM_SEEDS").unwrap_or(histories));
    let (next, made, failed) = (AtomicU64::new(first), Mutex::new(BTreeMap::new()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    match make_all(seed) {
                        Ok(all) => {
                            let mut made = made.lock().unwrap();
                            all.into_iter().for_each(|mistake| *made.entry(mistake).or_default() += 1);
                        }
                        Err(error) => failed.lock().unwrap().push(format!("seed {seed}: {error}")),
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{} of {count} histories:\n{}", failed.len(), failed.join("\n"));
    let made = made.into_inner().unwrap();
    let each = Mistake::ALL.map(|mistake| made.get(&mistake).copied().unwrap_or(0));
    assert!(each.iter().all(|times| *times == count), "{made:?}");
    made
}

#[test]
fn a_pool_gets_over_each_mistake() {
    play(HISTORIES);
}

#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn a_pool_gets_over_a_thousand_mistakes() {
    let made = play(ALL_HISTORIES);
    let sum: u64 = made.values().sum();
    eprintln!("{sum} mistakes: {made:?}");
    assert!(sum >= 1_000, "{sum}");
}

/// Checks that the simulation fails if a safety rule is disabled; otherwise its passing would prove nothing.
#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn a_pool_without_a_rule_does_not_get_over_them() {
    let rule = Rule::Pool(pool_state::safety::Rule::UnknownDataStays);
    let found = (0..ALL_HISTORIES).find_map(|seed| rule.taken_out(|| make_all(seed)).err());
    eprintln!("without {rule:?}: {found:?}");
    assert!(found.is_some(), "nothing goes wrong without {rule:?}");
}
