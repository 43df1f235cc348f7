//! Several volumes in the stores of three hosts, clones of each other among them: the real owners, replicas and logs. Nothing takes
//! time, each operation is done before the next one, and only hosts go wrong; delays and operations side by side are what the
//! simulation of one volume is for.
//!
//! - [`lab`]: hosts, volumes, owners.   - [`serving`]: their replica servers.   - [`steps`], [`disasters`]: what happens.
//! - [`checks`]: what everybody holds.   - `cases`: runs that have found something.   - [`relatives`]: clones that share blocks.
//!
//! A failing run is made shorter and printed. `LAB_SEED` begins there, `LAB_SEEDS` sets how many are run, `LAB_STEPS` how long.

mod cases;
mod checks;
mod disasters;
mod lab;
mod relatives;
mod serving;
mod steps;

use super::histories::{played, shorten};
use super::random::Random;
use lab::Lab;
use std::time::Duration;
use steps::{Step, any_step};

/// Blocks of a volume.
const BLOCKS: u64 = 24;

/// Hosts, each with a replica of each volume.
const HOSTS: u64 = 3;

/// Longer than anything takes.
const PATIENCE: Duration = Duration::from_secs(40);

/// Runs of an ordinary test: some seconds.
const SEEDS: u64 = 250;

/// Steps of a run at most, besides the first ten.
const STEPS: u64 = 80;

/// What each block was written with last; 0: zeros.
type Blocks = Vec<u64>;

/// Runs some steps to their end; a broken assertion is an error too.
fn run(seed: u64, steps: &[Step]) -> Result<(), String> {
    let run = || {
        let mut lab = Lab::new(seed);
        for (at, step) in steps.iter().enumerate() {
            lab.do_step(*step).map_err(|error| format!("step {at} {step:?}: {error}"))?;
            lab.check_hosts().map_err(|error| format!("step {at} {step:?}: {error}"))?;
        }
        lab.finish()
    };
    played(run)
}

fn number(name: &str, or: u64) -> u64 {
    std::env::var(name)
        .map_or(or, |text| text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

#[test]
fn volumes_that_share_stores_and_layers_keep_apart() {
    let (first, seeds) = (number("LAB_SEED", 0), number("LAB_SEEDS", SEEDS));
    for seed in first..first + seeds {
        let mut random = Random::new(seed);
        let length = 10 + random.below(number("LAB_STEPS", STEPS));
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
