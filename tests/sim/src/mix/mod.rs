//! Random generation of the steps of a history (swarm testing).
//!
//! A uniform mix of all steps rarely reaches deep states, because most of them need a sequence of steps that no other
//! step undoes. So each history uses a subset of the step kinds, with random weights. Operators follow multi-step
//! workflows while other steps go on, faults are injected into these workflows, and in some histories the same host
//! fails repeatedly. Similar states thus recur with small variations. The generator knows nothing about specific bugs.

mod workflows;

use crate::parts::{BLOCKS, Source};
use crate::steps::Step;
use crate::vm::Victim;
use crate::world::HOSTS;
use pool_state::state::StopMode;
use sim_core::random::Random;
use std::collections::VecDeque;
use workflows::{
    DISK_WORKFLOWS, DRIVE_WORKFLOWS, MAINTENANCE_WORKFLOWS, RECOVERY_WORKFLOWS, WEAR_WORKFLOWS, WORKFLOWS,
    Workflow, template,
};

/// Maximum number of simulation steps for which a stopped host stays down, which models an upgrade or a repair.
const ABSENCE_MAX: u64 = 8;

/// Maximum number of messages between the start of a daemon and its injected crash; about the length of a resync of a
/// few blocks.
const MESSAGES_MAX: u64 = 300;

/// Approximate number of messages between source and target in a pre-copy migration.
const MIGRATION_MESSAGES: u64 = 20;

/// Approximate number of messages between source and target in a post-copy migration.
const POST_COPY_MESSAGES: u64 = 35;

/// Number of Raft entries within which most simulated operations complete.
const OPERATION_ENTRIES: u64 = 6;

/// Possible numbers of times that one simulation step overwrites a whole volume. They make writes far more frequent
/// than any other volume operation.
const FILLS: [usize; 5] = [1, 1, 2, 4, 8];

/// Candidate probabilities, in percent per step, that an idle operator starts a workflow. Each simulation run picks
/// one.
const START_WORKFLOW_PERCENT: [u64; 4] = [10, 40, 80, 80];

/// Choices for the probability, in percent, that the next step continues the current workflow.
const CONTINUE_WORKFLOW_PERCENT: [u64; 3] = [50, 75, 95];

/// Choices for the probability, in percent, of injecting a fault into a workflow.
const FAULT_PERCENT: [u64; 4] = [0, 0, 50, 90];

/// Each simulation run multiplies the weight of every step kind and workflow by one of these factors, picked at random.
const WEIGHT_FACTORS: [u64; 4] = [0, 1, 1, 4];

/// Each simulation run picks one of these as the percentage of host faults that all hit one particular host.
const SAME_HOST_PERCENT: [u64; 3] = [0, 60, 95];

/// Percentage of simulation runs in which the first volume is a template and the workload uses its clones.
const TEMPLATE_PERCENT: u64 = 50;

/// Percentage of generated workflows that operate on the run's main volume.
const USUAL_VOLUME_PERCENT: u64 = 70;

/// Value of a step's `volume` field that picks the oldest volume. Odd values count from the oldest volume, so they keep
/// referring to the same one as volumes are added.
const OLDEST: usize = 1;

/// Generator of a random step of one kind.
type StepGenerator = fn(&mut Random) -> Step;

/// A weighted table of generators for random simulation steps.
type Kinds = &'static [(u64, StepGenerator)];

/// Volume operations with their weights.
static VOLUMES: [(u64, StepGenerator); 14] = [
    (18, |random| {
        let count = 1 + random.below(4);
        let first = random.below(BLOCKS - count + 1);
        Step::Write { volume: any(random), first, count, zero: random.percent(15) }
    }),
    (4, create),
    (7, |random| Step::Clone { volume: any(random), snapshot: any(random) }),
    (2, |random| Step::Delete { volume: any(random) }),
    (3, |random| fill(random, any)),
    (4, |random| Step::Check { volume: any(random) }),
    (7, |random| Step::Snapshot { volume: any(random) }),
    (4, |random| Step::DeleteSnapshot { volume: any(random), snapshot: any(random) }),
    (4, |random| Step::Revert { volume: any(random), snapshot: any(random) }),
    (1, |random| Step::SetReplicas { volume: any(random), replicas: 1 + random.below(3) as u32 }),
    (3, |random| Step::Close { volume: any(random) }),
    (1, |_| Step::Import),
    (1, |random| Step::FullClone { volume: any(random), snapshot: any(random) }),
    (1, |random| Step::Discard { volume: any(random) }),
];

/// Generators of the simulation steps that affect hosts, such as stops and kills, each with its random weight.
static HOST_STEPS: [(u64, StepGenerator); 7] = [
    (7, |random| Step::Stop { host: random.below(HOSTS), steps: 1 + random.below(ABSENCE_MAX) }),
    (4, |random| Step::Start { host: random.below(HOSTS) }),
    (3, |random| Step::Kill { host: random.below(HOSTS) }),
    (3, |random| Step::Interrupt { host: random.below(HOSTS), messages: random.below(MESSAGES_MAX) }),
    (2, |random| Step::Checkpoint { disk: any(random) }),
    (6, |_| Step::Wait { long: false }),
    (1, |_| Step::Wait { long: true }),
];

static VMS: [(u64, StepGenerator); 12] = [
    (4, |random| Step::StartVm { volume: any(random) }),
    (2, |random| Step::StopVm { vm: any(random), mode: *random.pick(&[StopMode::Clean, StopMode::Force]) }),
    (4, |random| Step::MigrateVm { vm: any(random) }),
    (2, |random| {
        let victim = *random.pick(&[Victim::Link, Victim::Source, Victim::Target, Victim::Arrival]);
        Step::BreakMigration { vm: any(random), messages: random.below(MIGRATION_MESSAGES), victim }
    }),
    (3, |random| {
        let victims = [Victim::Link, Victim::Source, Victim::Target, Victim::Arrival, Victim::Pages];
        let trouble = (random.below(POST_COPY_MESSAGES), *random.pick(&victims));
        Step::PostCopy { vm: any(random), trouble: random.percent(60).then_some(trouble) }
    }),
    (1, |random| Step::KillVm { vm: any(random) }),
    (2, |random| Step::StartPair { volume: any(random), other: any(random) }),
    (2, |random| Step::SnapshotVm { vm: any(random) }),
    (2, |random| Step::RevertVm { vm: any(random), snapshot: any(random) }),
    (1, |random| Step::DeleteVmSnapshot { vm: any(random), snapshot: any(random) }),
    (2, |_| Step::StartInOrder),
    (1, |_| Step::StopInOrder),
];

static POWER: [(u64, StepGenerator); 2] = [
    (2, |random| Step::PowerCut { host: random.below(HOSTS) }),
    (2, |random| Step::PowerCutAll { away: random.below(1 << HOSTS) }),
];

static DISKS: [(u64, StepGenerator); 5] = [
    (3, |random| Step::MoveReplica { volume: any(random), replica: any(random) }),
    (2, |random| Step::AddDisk { host: random.below(HOSTS) }),
    (2, |random| Step::RemoveDisk { disk: any(random) }),
    (1, |random| Step::UseDisk { disk: any(random) }),
    (1, |random| Step::Break { disk: any(random) }),
];

static DAMAGE: [(u64, StepGenerator); 1] = [(4, |random| Step::Rot { disk: any(random) })];

static WEAR: [(u64, StepGenerator); 2] =
    [(2, |random| bad_block(random, any)), (2, |random| Step::FillDisk { disk: any(random) })];

static MAINTENANCE: [(u64, StepGenerator); 3] = [
    (2, |random| Step::Drain { host: random.below(HOSTS) }),
    (2, |_| Step::Restore),
    (2, |_| Step::CreateDefault),
];

/// Generators of the simulation steps in which an operator unplugs, swaps or copies disks, each with its random weight.
static DRIVES: [(u64, StepGenerator); 4] = [
    (2, |random| Step::Unplug { disk: any(random) }),
    (2, |random| Step::Replug { disk: any(random) }),
    (1, |random| Step::Exchange { disk: any(random), other: any(random) }),
    (2, |random| Step::Copy { disk: any(random) }),
];

static RECOVERIES: [(u64, StepGenerator); 4] = [
    (2, |random| Step::Choose { volume: any(random), copy: any(random) }),
    (1, |_| Step::Backup),
    (1, backup_soon),
    (2, recover),
];

/// Percentage of simulation runs in which each optional group of steps is enabled.
const SOMETIMES_PERCENT: u64 = 50;

/// Groups of step kinds that only some simulation runs enable, each with its related workflows.
static SOMETIMES: [(Kinds, &[Workflow]); 8] = [
    (&VMS, &[]),
    (&POWER, &[]),
    (&DISKS, &DISK_WORKFLOWS),
    (&DAMAGE, &[]),
    (&WEAR, &WEAR_WORKFLOWS),
    (&MAINTENANCE, &MAINTENANCE_WORKFLOWS),
    (&DRIVES, &DRIVE_WORKFLOWS),
    (&RECOVERIES, &RECOVERY_WORKFLOWS),
];

/// Returns a random index with which a simulation step picks an object. It is mapped to an existing object when the
/// step runs.
fn any(random: &mut Random) -> usize {
    random.below(60) as usize
}

fn create(random: &mut Random) -> Step {
    Step::Create { replicas: *random.pick(&[1, 2, 3, 3, 3]) }
}

fn recover(random: &mut Random) -> Step {
    Step::Recover { from: *random.pick(&[Source::Newest, Source::Backup]) }
}

fn backup_soon(random: &mut Random) -> Step {
    Step::BackupSoon { entries: random.below(OPERATION_ENTRIES) }
}

fn bad_block(random: &mut Random, volume: impl Fn(&mut Random) -> usize) -> Step {
    Step::BadBlock { volume: volume(random), block: random.below(BLOCKS), replicas: *random.pick(&[1, 2, 3]) }
}

fn fill(random: &mut Random, volume: impl Fn(&mut Random) -> usize) -> Step {
    Step::Fill { volume: volume(random), times: *random.pick(&FILLS) }
}

/// Picks an item at random according to its weight, or returns `None` if all weights are 0.
fn one_of<T: Copy>(things: &[(u64, T)], random: &mut Random) -> Option<T> {
    let mut at = random.below(things.iter().map(|(often, _)| often).sum::<u64>().max(1));
    for (often, thing) in things {
        match at.checked_sub(*often) {
            Some(rest) => at = rest,
            None => return Some(*thing),
        }
    }
    None
}

fn any_of(kinds: &[(u64, StepGenerator)], random: &mut Random) -> Step {
    one_of(kinds, random).map_or(Step::Wait { long: false }, |any| any(random))
}

/// Returns a random simulation step of any kind, using the default weights.
pub fn any_step(random: &mut Random) -> Step {
    let sometimes = SOMETIMES.iter().flat_map(|(kinds, _)| *kinds);
    let all: Vec<(u64, StepGenerator)> =
        VOLUMES.iter().chain(&HOST_STEPS).chain(sometimes).copied().collect();
    any_of(&all, random)
}

/// If `step` injects a host fault, returns it with `host` as its victim. Returns any other step unchanged.
fn at_host(step: Step, host: u64) -> Step {
    match step {
        Step::Stop { steps, .. } => Step::Stop { host, steps },
        Step::Kill { .. } => Step::Kill { host },
        Step::Interrupt { messages, .. } => Step::Interrupt { host, messages },
        Step::PowerCut { .. } => Step::PowerCut { host },
        other => other,
    }
}

/// The weighted kinds of steps and workflows from which one simulation run is generated.
struct StepMix {
    kinds: Vec<(u64, StepGenerator)>,
    workflows: Vec<(u64, Workflow)>,
    /// Groups of faults to inject into workflows; each group is equally likely.
    faults: Vec<Kinds>,
    fault_percent: u64,
}

impl StepMix {
    fn any(random: &mut Random) -> Self {
        let present: Vec<_> = SOMETIMES.iter().filter(|_| random.percent(SOMETIMES_PERCENT)).collect();
        let groups = present.iter().map(|(kinds, _)| *kinds);
        let mishaps: Vec<Kinds> = groups.chain([&HOST_STEPS[..]]).collect();
        let kinds = VOLUMES[1..].iter().chain(mishaps.iter().copied().flatten());
        let kinds = kinds.map(|(often, any)| (often * random.pick(&WEIGHT_FACTORS), *any));
        // Always include the write step (`VOLUMES[0]`) with its full weight, so that every simulation run writes data.
        let kinds = [VOLUMES[0]].into_iter().chain(kinds).collect();
        let habits = WORKFLOWS.iter().chain(present.iter().flat_map(|(_, habits)| *habits));
        let habits = habits.map(|habit| (*random.pick(&WEIGHT_FACTORS), *habit)).collect();
        Self { kinds, workflows: habits, faults: mishaps, fault_percent: *random.pick(&FAULT_PERCENT) }
    }

    /// Inserts random faults between the steps of a workflow.
    fn with_faults(&self, mut steps: Vec<Step>, random: &mut Random) -> Vec<Step> {
        for _ in 0..steps.len() / 2 {
            if random.percent(self.fault_percent) {
                let at = 1 + random.below(steps.len() as u64 - 1) as usize;
                let kinds = *random.pick(&self.faults);
                steps.insert(at, any_of(kinds, random));
            }
        }
        steps
    }
}

/// Generates a history: the creation of a volume, followed by `length` random steps.
pub fn any_steps(random: &mut Random, length: u64) -> Vec<Step> {
    let ways = StepMix::any(random);
    let (habits, goes_on) = (*random.pick(&START_WORKFLOW_PERCENT), *random.pick(&CONTINUE_WORKFLOW_PERCENT));
    let (same_host, host) = (*random.pick(&SAME_HOST_PERCENT), random.below(HOSTS));
    let mut begun = VecDeque::new();
    let has_template = random.percent(TEMPLATE_PERCENT);
    if has_template {
        begun.extend(ways.with_faults(template(random, OLDEST), random));
    }
    let usual = if has_template { OLDEST + 2 } else { OLDEST };
    let mut step = |random: &mut Random| {
        if begun.is_empty()
            && random.percent(habits)
            && let Some(habit) = one_of(&ways.workflows, random)
        {
            let other = OLDEST + 2 * random.below(3) as usize;
            let volume = if random.percent(USUAL_VOLUME_PERCENT) { usual } else { other };
            begun.extend(ways.with_faults(habit(random, volume), random));
        }
        let next = if random.percent(goes_on) { begun.pop_front() } else { None };
        let next = next.unwrap_or_else(|| any_of(&ways.kinds, random));
        if random.percent(same_host) { at_host(next, host) } else { next }
    };
    let first = create(random);
    [first].into_iter().chain((0..length).map(|_| step(random))).collect()
}
