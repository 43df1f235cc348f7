//! Simulation of several volumes, including linked clones, on three hosts, with the real owners, replicas and logs.
//! Operations take no time and run one at a time, and only hosts fail. Delays and concurrency are covered by the
//! single-volume simulation.
//!
//! - [`lab`]: hosts, volumes and owners. [`replica_servers`]: request handling. [`steps`], [`disasters`]: steps and
//!   faults.
//! - [`checks`]: content checks. `cases`: regression tests. [`relatives`]: clones that share blocks.
//!
//! A failing run is shrunk and printed. `LAB_SEED` sets the first seed, `LAB_SEEDS` the number of runs, and `LAB_STEPS`
//! their length.

mod cases;
mod checks;
mod disasters;
mod lab;
mod relatives;
mod replica_servers;
mod resumes;
mod steps;

use super::histories::{catch_panics, env_number, shorten};
use lab::Lab;
use sim_core::random::Random;
use std::time::Duration;
use steps::{Step, any_step};

/// Size of each simulated volume in blocks.
const BLOCKS: u64 = 24;

/// Number of hosts; each holds a replica of every volume.
const HOSTS: u64 = 3;

/// Timeout for any simulated operation, long enough that none should reach it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Number of random seeds that a normal test run simulates, which takes a few seconds in total.
const SEEDS: u64 = 250;

/// Upper bound on the random number of steps that a simulation run adds to its minimum of ten.
const STEPS: u64 = 80;

/// The expected contents of a volume: for each block, the number of its last write, or 0 if it reads as zeros.
type Blocks = Vec<u64>;

/// Runs `steps` and the final checks. A failed assertion is also returned as an error.
fn run(seed: u64, steps: &[Step]) -> Result<(), String> {
    let run = || {
        let mut lab = Lab::new(seed);
        for (at, step) in steps.iter().enumerate() {
            lab.do_step(*step).map_err(|error| format!("step {at} {step:?}: {error}"))?;
            lab.check_hosts().map_err(|error| format!("step {at} {step:?}: {error}"))?;
        }
        lab.finish()
    };
    catch_panics(run)
}

#[test]
fn volumes_that_share_stores_and_layers_keep_apart() {
    let (first, seeds) = (env_number("LAB_SEED").unwrap_or(0), env_number("LAB_SEEDS").unwrap_or(SEEDS));
    for seed in first..first + seeds {
        let mut random = Random::new(seed);
        let length = 10 + random.below(env_number("LAB_STEPS").unwrap_or(STEPS));
        let steps: Vec<Step> =
            [Step::Create].into_iter().chain((0..length).map(|_| any_step(&mut random))).collect();
        if let Err(error) = run(seed, &steps) {
            eprintln!("seed {seed}: {error}");
            let steps = shorten(steps, &error, |steps| run(seed, steps));
            let least = run(seed, &steps).err().unwrap_or_default();
            let steps: String = steps.iter().map(|step| format!("\n  {step:?}")).collect();
            panic!("seed {seed}: {error}\nleast: {least}{steps}");
        }
    }
}
