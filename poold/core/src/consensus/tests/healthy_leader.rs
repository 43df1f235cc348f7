//! Tests that a leader with a quorum keeps its leadership despite slow disks and flapping voters, by measuring outages
//! in simulated time.

use super::memory_log::SyncTimes;
use super::runtime::{TestInstant, pass, simulate};
use super::simulated::{BUSY_DISK, FREE_DISK, NODES, World};
use openraft::Instant as _;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of clients that make changes concurrently.
const CLIENTS: u64 = 4;

/// A simulated pool under client load.
struct Loaded {
    world: World,
    number: u64,
}

impl Loaded {
    async fn new(seed: u64, syncs: &SyncTimes) -> Self {
        Self { world: World::new(seed, syncs).await, number: 0 }
    }

    /// Runs the clients for `time`, and returns the longest period in which no change was acknowledged.
    async fn work(&mut self, time: Duration) -> Duration {
        let answered = |world: &World| world.checks.lock().unwrap().changes;
        let (end, mut last, mut longest) = (TestInstant::now() + time, TestInstant::now(), Duration::ZERO);
        while TestInstant::now() < end {
            let before = answered(&self.world);
            let steps = (self.number..self.number + CLIENTS).map(|number| self.world.step(number));
            futures::future::join_all(steps).await;
            self.number += CLIENTS;
            if answered(&self.world) > before {
                longest = longest.max(TestInstant::now() - last);
                last = TestInstant::now();
            }
            pass(Duration::from_millis(400)).await;
        }
        longest.max(TestInstant::now() - last)
    }

    fn leaders(&self) -> BTreeMap<u64, u64> {
        self.world.checks.lock().unwrap().leaders.clone()
    }

    /// Partitions one node from all others.
    fn cut_off(&self, id: u64) {
        let ways = (1..=NODES).flat_map(|other| [(id, other), (other, id)]);
        self.world.net.cut.lock().unwrap().extend(ways);
    }

    async fn end(mut self) {
        for id in 1..=NODES {
            self.world.stop(id).await;
        }
    }
}

#[test]
fn a_sync_may_take_a_second_everywhere() {
    for seed in 0..2 {
        simulate(seed, async move {
            let mut pool = Loaded::new(seed, &BUSY_DISK).await;
            let before = pool.leaders();
            let longest = pool.work(Duration::from_secs(60)).await;
            assert_eq!(pool.leaders(), before, "seed {seed}: there was an election");
            assert!(longest < Duration::from_secs(5), "seed {seed}: nothing was answered for {longest:?}");
            let leader = *before.values().next_back().unwrap();
            pool.world.stop(leader).await;
            let without = pool.work(Duration::from_secs(60)).await;
            eprintln!("seed {seed}: {longest:?} without an answer, {without:?} after the leader died");
            assert!(without < Duration::from_secs(20), "seed {seed}: no new leader for {without:?}");
            pool.end().await;
        });
    }
}

#[test]
fn a_voter_that_comes_and_goes_deposes_nobody() {
    for seed in 0..2 {
        simulate(seed, async move {
            let mut pool = Loaded::new(seed, &FREE_DISK).await;
            pool.work(Duration::from_secs(5)).await;
            let before = pool.leaders();
            let leader = *before.values().next_back().unwrap();
            let flapping = (1..=NODES).find(|id| *id != leader).unwrap();
            let mut longest = Duration::ZERO;
            // Each partition lasts long enough for several election timeouts.
            for away in [4, 12, 7] {
                pool.cut_off(flapping);
                longest = longest.max(pool.work(Duration::from_secs(away)).await);
                pool.world.net.cut.lock().unwrap().clear();
                longest = longest.max(pool.work(Duration::from_secs(6)).await);
                // Make the same voter unreachable again, this time by a power cut instead of a network partition.
                pool.world.stop(flapping).await;
                pool.work(Duration::from_secs(away)).await;
                pool.world.start(flapping).await;
                longest = longest.max(pool.work(Duration::from_secs(6)).await);
            }
            eprintln!("seed {seed}: at most {longest:?} without an answer");
            assert_eq!(pool.leaders(), before, "seed {seed}: a healthy leader was deposed");
            pool.end().await;
        });
    }
}
