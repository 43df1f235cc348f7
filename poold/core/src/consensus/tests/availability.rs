//! The availability rule under gray faults, with real elections and leases at default timing: a healthy host keeps its
//! lease, and can commit the eviction of a replica in time. `RAFT_SEEDS=200` plays more histories.

use super::leases::{Leases, commit};
use super::net::{Links, Node};
use super::runtime::{TestRuntime, now, pass, simulate};
use super::simulated::{FREE_DISK, World};
use crate::consensus::handle::{ATTEMPT_TIMEOUT, RETRY};
use openraft::AsyncRuntime as _;
use pool_state::command::PoolCommand;
use rand::seq::SliceRandom as _;
use std::time::Duration;

/// Time after which a volume's owner proposes to evict a replica, and by which that must be committed.
const EVICTION: Duration = Duration::from_millis(3_400);
const STALL_MAX: Duration = Duration::from_secs(10);

const RESUME_MAX: Duration = Duration::from_secs(5);
const RELIABLE: Links = Links { are_reliable: true, queue: None, closed_port: None, ignore_pledges: false };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    SlowSyncs,
    Queue,
    ClosedPort,
    /// The node's messages arrive, but none reaches it.
    Deaf,
    SwitchReboot,
}

const FAULTS: [Fault; 6] =
    [Fault::Crash, Fault::SlowSyncs, Fault::Queue, Fault::ClosedPort, Fault::Deaf, Fault::SwitchReboot];

/// A mechanism that a test turns off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Without {
    Nothing,
    StepDown,
    TimerRestart,
}

struct Pool {
    world: World,
    leases: Leases,
    nodes: Vec<u64>,
}

impl Pool {
    async fn new(seed: u64, without: Without) -> Self {
        let nodes: u8 = if seed % 4 == 3 { 5 } else { 3 };
        let world = World::with(seed, &FREE_DISK, nodes.into(), without != Without::StepDown).await;
        *world.net.links.lock().unwrap() = RELIABLE;
        let leases = Leases::start(&world, nodes, without != Without::TimerRestart).await;
        pass(STALL_MAX).await;
        Self { world, leases, nodes: (1..=nodes.into()).collect() }
    }

    fn leader(&self) -> u64 {
        *self.world.checks.lock().unwrap().leaders.values().next_back().unwrap()
    }

    fn draw_ms(&self, min: u64, max: u64) -> Duration {
        Duration::from_millis(min + self.world.net.roll(|rng| rng.below(max - min)))
    }

    /// Commits an entry through the leader that node `from` knows. Returns `false` after `deadline`.
    async fn commits(&self, from: u64, deadline: Duration) -> bool {
        let known = || self.world.raft(from).unwrap().metrics().borrow().current_leader.unwrap_or(from);
        while now() < deadline {
            let write = |there: Node| async move {
                let term = there.raft.metrics().borrow().current_term;
                commit(&there, term, PoolCommand::HaArm.into()).await
            };
            let (leader, end) = (known(), deadline.min(now() + ATTEMPT_TIMEOUT));
            let net = self.world.net.clone();
            let mut call = TestRuntime::spawn(async move { net.call(from, leader, write).await });
            while known() == leader && now() < end {
                match TestRuntime::timeout(RETRY, &mut call).await {
                    Ok(Ok(Some(true))) => return true,
                    Ok(_) => break,
                    Err(_) => {}
                }
            }
            pass(RETRY).await;
        }
        false
    }

    async fn suffer(&mut self, fault: Fault, victim: u64) -> Result<(), String> {
        pass(self.draw_ms(0, 1_000)).await;
        let (net, start) = (self.world.net.clone(), now());
        let disk = net.node(victim).unwrap().disk;
        let mut delay = Duration::ZERO;
        match fault {
            Fault::SwitchReboot => return self.reboot_switch().await,
            Fault::Crash => self.world.stop(victim).await,
            Fault::SlowSyncs => {
                delay = self.draw_ms(1_000, if net.roll(|rng| rng.below(2) == 0) { 5_000 } else { 60_000 });
                disk.delay_syncs(delay);
            }
            Fault::Queue => {
                delay = self.draw_ms(300, 2_500);
                net.links.lock().unwrap().queue = Some((victim, delay));
            }
            Fault::ClosedPort => net.links.lock().unwrap().closed_port = Some(victim),
            Fault::Deaf => net.cut.lock().unwrap().extend(self.nodes.iter().map(|other| (*other, victim))),
        }
        let healthy: Vec<u64> = self.nodes.iter().copied().filter(|id| *id != victim).collect();
        pass(EVICTION).await;
        if !self.commits(healthy[0], start + STALL_MAX).await {
            return Err(format!("writes stall, with a delay of {delay:?}"));
        }
        pass(STALL_MAX * 2).await;
        disk.delay_syncs(Duration::ZERO);
        *net.links.lock().unwrap() = RELIABLE;
        net.cut.lock().unwrap().clear();
        if fault == Fault::Crash {
            self.world.start(victim).await;
        }
        disk.sync().await;
        pass(STALL_MAX).await;
        match healthy.iter().find(|id| self.leases.host(**id).paused_at > start) {
            Some(id) => Err(format!("the guests of node {id} were paused, with a delay of {delay:?}")),
            None => Ok(()),
        }
    }

    async fn reboot_switch(&self) -> Result<(), String> {
        let (net, start, mut order) = (&self.world.net, now(), self.nodes.clone());
        let isolate = |down: &[u64]| {
            let ways =
                down.iter().flat_map(|id| self.nodes.iter().flat_map(|other| [(*id, *other), (*other, *id)]));
            *net.cut.lock().unwrap() = ways.collect();
        };
        net.roll(|rng| order.shuffle(rng));
        let late = &order[..order.len() / 2];
        isolate(&order);
        pass(self.draw_ms(4_000, 90_000)).await;
        isolate(late);
        let quorum_at = now();
        pass(self.draw_ms(0, 10_000)).await;
        isolate(&[]);
        let all_at = now();
        pass(STALL_MAX * 2).await;
        for id in &order {
            let (host, back_at) = (self.leases.host(*id), if late.contains(id) { all_at } else { quorum_at });
            if host.lost_at > start {
                return Err(format!("the guests of node {id} were restarted"));
            }
            if host.paused_at > back_at + RESUME_MAX {
                return Err(format!("the guests of node {id} resumed after {:?}", host.paused_at - back_at));
            }
        }
        Ok(())
    }
}

/// Injects the faults one after another, each into the leader or a follower, and returns the first violation.
fn play(seed: u64, without: Without, steps: Vec<(Fault, bool)>) -> Result<(), String> {
    simulate(seed, async move {
        let mut pool = Pool::new(seed, without).await;
        for (step, (fault, is_leader)) in steps.into_iter().enumerate() {
            let victims: Vec<u64> =
                pool.nodes.iter().copied().filter(|id| (*id == pool.leader()) == is_leader).collect();
            let suffered = pool.suffer(fault, victims[step % victims.len()]).await;
            suffered.map_err(|harm| {
                format!("seed {seed}, step {step}, {fault:?}, leader: {is_leader}: {harm}")
            })?;
        }
        Ok(())
    })
}

#[test]
fn gray_faults_stop_no_healthy_guest() {
    let seeds = std::env::var("RAFT_SEEDS").map_or(4, |text| text.parse().unwrap());
    let violation = |seed| {
        let mut steps: Vec<_> =
            FAULTS.into_iter().flat_map(|fault| [(fault, true), (fault, false)]).collect();
        steps.shuffle(&mut sim_core::random::Random::new(seed));
        play(seed, Without::Nothing, steps).err()
    };
    assert_eq!((0..seeds).filter_map(violation).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn old_disk_stalls_do_not_delay_an_election() {
    for seed in 0..3 {
        let steps = vec![(Fault::SlowSyncs, false), (Fault::SlowSyncs, false), (Fault::Crash, true)];
        assert_eq!(play(seed, Without::Nothing, steps), Ok(()));
    }
}

/// Returns whether the pool commits within `limit` after all ports of a switch have returned at once.
fn recovers_within(limit: Duration, seed: u64, ignore_pledges: bool) -> bool {
    simulate(seed, async move {
        let pool = Pool::new(seed, Without::Nothing).await;
        let (net, nodes) = (&pool.world.net, &pool.nodes);
        net.links.lock().unwrap().ignore_pledges = ignore_pledges;
        net.cut.lock().unwrap().extend(nodes.iter().flat_map(|from| nodes.iter().map(|to| (*from, *to))));
        pass(pool.draw_ms(5_000, 14_000)).await;
        nodes.iter().for_each(|id| net.node(*id).unwrap().disk.delay_syncs(Duration::from_millis(100)));
        net.cut.lock().unwrap().clear();
        pool.commits(nodes[0], now() + limit).await
    })
}

#[test]
fn the_old_leader_and_a_candidate_do_not_cancel_each_other() {
    let slow =
        |ignore| (0..40).filter(move |seed| !recovers_within(Duration::from_millis(2_800), *seed, ignore));
    assert_eq!(slow(false).collect::<Vec<_>>(), [0; 0]);
    assert!(slow(true).next().is_some());
}

#[test]
fn the_rule_fails_without_each_mechanism() {
    for (without, fault) in [
        (Without::StepDown, Fault::SlowSyncs),
        (Without::StepDown, Fault::Queue),
        (Without::StepDown, Fault::ClosedPort),
        (Without::StepDown, Fault::Deaf),
        (Without::TimerRestart, Fault::SwitchReboot),
    ] {
        assert!(
            (0..30).any(|seed| play(seed, without, vec![(fault, true)]).is_err()),
            "{without:?}, {fault:?}"
        );
    }
}
