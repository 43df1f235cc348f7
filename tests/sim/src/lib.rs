//! Deterministic simulation of a whole pool from one seed. The state machine, planner, volume owners, replicas, logs
//! and host decisions are the real code; only the network, disks and time are simulated.
//!
//! ```text
//!  operator ──commands──▶ PoolState::apply ◀──plan── leader            operator faults: disks unplugged, swapped or restored from old
//!                             │        ▲                                copies; recoveries from old backups
//!                             ▼        │ reports
//!  guest ◀─▶ owner (process) ──frames──▶ replica: Engine ──▶ SimDisk
//! ```
//! A history is a random sequence of steps. Except for live migrations, each step completes before the next one begins,
//! so every acknowledged write is known: opening a volume must either return that data or fail with a reason. Delays
//! and concurrent operations are covered by the simulations of single components (`storage`, `pool-state`,
//! `poold-core`).
//!
//! - [`world`]: the committed state and time. [`hosts`], [`replica_servers`]: hosts, their disks and replica servers.
//! - [`processes`]: volume owners. [`guests`]: volume I/O, checked against the expected contents.
//! - [`machines`]: VM processes and their leases. [`start_order`]: groups of VMs that start in order.
//! - [`migrations`]: live migration of VMs and their [`memory`]. [`reverts`]: VM snapshots and reverts.
//! - [`steps`]: the steps of a history. [`mix`]: their probabilities. [`operator_faults`]: faults caused by operators.
//! - [`transfers`]: imports and full clones.     - [`wear`]: maintenance, full disks, bad blocks.
//! - [`final_checks`]: checks of data, replica counts, snapshots, space and tasks at the end of a history.
//! - [`mistakes`]: histories that consist of operator mistakes, from each of which the pool must recover.
//! - [`rules`]: safety rules that can be disabled, to show that the simulation detects the resulting failures.

mod final_checks;
mod guests;
mod hosts;
mod machines;
mod memory;
mod migrations;
pub mod mistakes;
mod mix;
mod operator_faults;
mod parts;
mod processes;
mod replica_servers;
mod reverts;
mod rules;
mod start_order;
mod steps;
mod transfers;
mod vm;
mod wear;
mod world;

pub use parts::Source;
pub use rules::Rule;
pub use steps::Step;
pub use vm::Victim;
pub use world::World;

use mix::any_steps;
use sim_core::random::Random;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use storage::simulation::histories::{NO_END, catch_panics, shorten, with_time_limit};

/// Each simulation run picks one of these bounds on its number of steps beyond the first ten. Most bugs show within a
/// few steps; some need hundreds.
const LENGTHS: [u64; 20] = [5, 5, 5, 5, 5, 15, 15, 15, 15, 15, 30, 30, 30, 30, 60, 60, 60, 120, 120, 500];

/// Generates the steps of the history for `seed`.
#[must_use]
pub fn steps_of(seed: u64) -> Vec<Step> {
    let mut random = Random::new(seed);
    let longest = *random.pick(&LENGTHS);
    let length = 10 + random.below(longest);
    any_steps(&mut random, length)
}

/// Runs `steps`, then the final checks. A failed assertion is also returned as an error.
///
/// # Errors
/// Returns a description of the failure and of the step that caused it.
pub fn run(seed: u64, steps: &[Step]) -> Result<(), String> {
    let run = || {
        let mut world = World::new(seed)?;
        for (at, step) in steps.iter().enumerate() {
            tracing::debug!(at, ?step, "step");
            world.take(*step).map_err(|error| format!("step {at} {step:?}: {error}"))?;
        }
        world.finish()
    };
    catch_panics(run)
}

/// Timeout after which a history counts as non-terminating. Most histories take a fraction of a second.
const ENDLESS: Duration = Duration::from_secs(10);

/// Time limit for rerunning, with the safety rule enabled, a simulation that timed out with the rule disabled. If the
/// rerun exceeds it, the simulation is just slow, and the timeout is not blamed on the rule.
const SHORT: Duration = Duration::from_secs(2);

/// Runs a simulation with `rule` disabled. A failure is reported only if the same run passes with the rule enabled.
fn compare(rule: Rule, play: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let result = rule.taken_out(|| with_time_limit(ENDLESS, &play));
    let Err(error) = &result else { return Ok(()) };
    let time = if error == NO_END { SHORT } else { ENDLESS };
    if with_time_limit(time, &play).is_ok() { result } else { Ok(()) }
}

/// State shared by the threads that search for a seed whose simulation run fails.
struct SearchState {
    next: AtomicU64,
    end: u64,
    found: OnceLock<(u64, String)>,
}

impl SearchState {
    fn play(&self, without: Option<Rule>) {
        while self.found.get().is_none() {
            let seed = self.next.fetch_add(1, Ordering::Relaxed);
            if seed >= self.end {
                return;
            }
            let play = || run(seed, &steps_of(seed));
            // Use no timeout if all safety rules are enabled: every history terminates, and any can be slow on a busy
            // machine.
            if let Err(error) = without.map_or_else(play, |rule| compare(rule, play)) {
                self.found.get_or_init(|| (seed, error));
            }
        }
    }
}

/// Runs histories on all CPUs, starting at seed `first`, until one fails or `seeds` histories have run. `without` names
/// a rule to disable; a history that terminates only with that rule then also counts as a failure.
#[must_use]
pub fn search(first: u64, seeds: u64, without: Option<Rule>) -> Search {
    let hunt =
        SearchState { next: AtomicU64::new(first), end: first.saturating_add(seeds), found: OnceLock::new() };
    let begun = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| hunt.play(without));
        }
    });
    let histories = hunt.next.load(Ordering::Relaxed).min(hunt.end) - first;
    Search { histories, took: begun.elapsed(), found: hunt.found.into_inner() }
}

/// Result of a seed search.
#[derive(Debug)]
pub struct Search {
    /// Number of simulation runs that the seed search started.
    pub histories: u64,
    /// Time spent running simulations in search of a failing seed.
    pub took: Duration,
    /// Seed and error message of a failed history, if any.
    pub found: Option<(u64, String)>,
}

/// Shrinks a failing history to the fewest steps that reproduce the same error.
#[must_use]
pub fn explain(seed: u64, error: &str) -> Finding {
    if error == NO_END {
        return Finding { seed, error: error.to_owned(), steps: steps_of(seed) };
    }
    let steps = shorten(steps_of(seed), error, |steps| with_time_limit(ENDLESS, || run(seed, steps)));
    let error = run(seed, &steps).err().unwrap_or_else(|| error.to_owned());
    Finding { seed, error, steps }
}

/// A failed simulation run, with the steps that reproduce the failure.
#[derive(Debug, Clone)]
pub struct Finding {
    /// Random seed of the failing simulation run.
    pub seed: u64,
    pub error: String,
    /// The simulation steps that reproduce the failure.
    pub steps: Vec<Step>,
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "seed {}: {}", self.seed, self.error)?;
        self.steps.iter().try_for_each(|step| write!(f, "\n  {step:?}"))
    }
}
