//! Deterministic simulation of the control plane: each seed produces one history.
//!
//! ```text
//!  faults ─▶ world: clock, network, log ─▶ hosts: lease, reconciler, VM processes ─▶ checks after every event
//! ```
//! Real code: `PoolState::apply`, the state machines for leases, routers and storage links, the planner and the reconciler.
//! Simulated: time, messages (delayed or lost), the log (which commits while a quorum is connected), VM processes with
//! their leases, routers, and migrations with handover and post-copy.
//!
//! Checked throughout: at most one instance of a VM or router runs (I1); no replica accepts a write below the epoch that it
//! promised (I2); reads are never staler than earlier answers, and no call takes effect twice or after its rejection
//! (I3); a volume's new owner has every acknowledged write (I4); saved memory is used once, with the matching disk
//! (I8); nothing waits without a problem, an alert and a remedy that works (I11); and the state's own invariants hold after every entry.
//!
//! Checked at the end, once all faults are healed: every task has ended (I5), every VM that should run does (I6), and
//! nothing is left over (I7).
//!
//! `SIM_SEED=17` replays one history; `SIM_SEEDS=5000` runs many; `SIM_HOSTS` and `SIM_VMS` enlarge the pool.

mod backups;
mod clients;
mod convergence;
mod disks;
mod faults;
mod host;
mod leases;
mod mistakes;
mod post_copy;
mod processes;
mod q35;
mod remedies;
mod routers;
mod scenarios;
mod storage_links;
mod storm;
mod suspends;
mod waits;
mod world;

use std::sync::Mutex;
use world::{Size, World};

/// Number of histories in a default run.
const SEEDS: u64 = 60;

/// Event counts of one simulation run, or of all runs together.
#[derive(Default)]
struct HistoryStats {
    /// Number of VMs that were returned to their migration's source.
    taken_back: usize,
    /// Number of acknowledged writes.
    writes: usize,
    /// Number of owners that were fenced by a replica with a higher epoch.
    fenced: usize,
    /// Number of client calls that were rejected.
    refused: usize,
    /// Number of guests that resumed from saved memory.
    recalled: usize,
    /// Whether a VM waited so long that it needed a problem and an alert.
    has_waited: bool,
    /// The numbers of guest leases, completed post-copies and remedies.
    others: [usize; 3],
}

fn play(seed: u64) -> Result<HistoryStats, String> {
    let mut world = World::new(seed, size());
    world.add_variety();
    world.run_faults();
    world.follow_remedies();
    world.heal();
    world.settle()?;
    let (taken_back, writes, fenced) = (world.taken_back, world.disks.writes, world.disks.fenced);
    let (refused, recalled) = (world.clients.refused(), world.disks.recalled());
    let others = [world.guest_grants, world.post_copies, world.remedies_followed];
    Ok(HistoryStats {
        taken_back,
        writes,
        fenced,
        refused,
        recalled,
        has_waited: world.waits.has_checked,
        others,
    })
}

/// Returns the pool size, small by default so that faults and operations collide often. `SIM_HOSTS=64 SIM_VMS=2000
/// SIM_SEEDS=1` runs a large pool; use a release build.
fn size() -> Size {
    Size { hosts: number("SIM_HOSTS").unwrap_or(5) as usize, vms: number("SIM_VMS").unwrap_or(8) as usize }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn seeds() -> std::ops::Range<u64> {
    match number("SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SIM_SEEDS").unwrap_or(SEEDS),
    }
}

#[test]
fn every_history_keeps_the_invariants_and_comes_to_rest() {
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let seeds = seeds();
    let told = Mutex::new(HistoryStats::default());
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads)
            .map(|worker| {
                let (seeds, told) = (seeds.clone(), &told);
                scope.spawn(move || {
                    for seed in seeds.filter(|seed| seed % threads == worker) {
                        match play(seed) {
                            Ok(one) => {
                                let mut all = told.lock().unwrap();
                                all.taken_back += one.taken_back;
                                all.writes += one.writes;
                                all.fenced += one.fenced;
                                all.refused += one.refused;
                                all.recalled += one.recalled;
                                all.has_waited |= one.has_waited;
                                all.others.iter_mut().zip(one.others).for_each(|(all, one)| *all += one);
                            }
                            Err(violation) => panic!("{violation}\nplay it again with SIM_SEED={seed}"),
                        };
                    }
                })
            })
            .collect();
        for worker in workers {
            if let Err(panic) = worker.join() {
                std::panic::resume_unwind(panic);
            }
        }
    });
    let (count, told) = (seeds.end - seeds.start, told.into_inner().unwrap());
    let HistoryStats { taken_back, writes, fenced, refused, recalled, has_waited, others } = told;
    assert!(count < SEEDS || taken_back > 0, "no history has a target that dies with a VM before it ran");
    assert!(count < SEEDS || (writes > 0 && fenced > 0), "no history has an old owner that is fenced");
    assert!(count < SEEDS || refused > 0, "no call of a client was refused");
    assert!(count < SEEDS || recalled > 0, "no suspended VM went on");
    assert!(count < SEEDS || has_waited, "no VM had to wait");
    assert!(count < SEEDS || !others.contains(&0), "guest leases, post-copies and remedies: {others:?}");
    eprintln!(
        "{count} histories from seed {}: {taken_back} VMs went back to the source of their move, {writes} writes, {fenced} owners fenced, {refused} calls refused, {recalled} VMs went on with their memory",
        seeds.start
    );
}

#[cfg(feature = "simulation")]
#[test]
fn aborting_an_armed_migration_without_proof_runs_a_vm_twice() {
    let runs_twice = |seed| play(seed).is_err_and(|violation| violation.contains("I1"));
    assert!(pool_state::safety::Rule::AbortAwaitsProof.taken_out(|| (0..10 * SEEDS).any(runs_twice)));
}

/// Each of these rules closes a gap between two mechanisms. To save time, a search starts at a seed that has found the gap.
#[cfg(feature = "simulation")]
#[test]
fn the_checks_notice_each_missing_rule_of_fencing() {
    use pool_state::safety::Rule;
    for (rule, finding, first) in [
        (Rule::RouterWithoutPortsIsFenced, "Fencing(", 10),
        (Rule::GuestLeasesRefuteConfirmation, "I1: 2 copies", 2),
        (Rule::OtherMachineAwaitsConfirmation, "I1: 2 copies", 0),
        (Rule::PostCopyOutlastsVerdict, "lacks pages", 14),
    ] {
        let is_found = |seed: &u64| play(*seed).is_err_and(|violation| violation.contains(finding));
        let seed = rule.taken_out(|| (first..10 * SEEDS).find(is_found));
        eprintln!(
            "{rule:?}: found by seed {}",
            seed.unwrap_or_else(|| panic!("nothing fails without {rule:?}"))
        );
    }
}
