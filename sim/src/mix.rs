//! Which steps follow each other in a history, by chance.
//!
//! A fair mix of everything hardly ever gets anywhere: most states take a row of steps, none of which something else has undone. So a history
//! has a part of what can happen, each kind more or less often; people have habits, which take several steps while other things go on; and
//! in some pools it is always the same host that goes away. So the same states come again and again, each time a little different. Nothing
//! here knows what is to be found.

use crate::parts::{BLOCKS, Source};
use crate::steps::Step;
use crate::vm::Victim;
use crate::world::HOSTS;
use pool_state::state::StopMode;
use std::collections::VecDeque;
use storage::simulation::random::Random;

/// Steps that a host is away for, if it is stopped: an upgrade, a repair.
const ABSENCE_MAX: u64 = 8;

/// Messages between the start of a daemon and its end, if it ends early: a resync of a few blocks takes so many.
const MESSAGES_MAX: u64 = 300;

/// Messages between the processes of a VM that moves, about.
const MOVE_MESSAGES: u64 = 20;

/// The same where pages follow.
const POST_COPY_MESSAGES: u64 = 35;

/// How often all blocks of a volume are written in one step: volumes are written far more than anything else is done to them.
const FILLS: [usize; 5] = [1, 1, 2, 4, 8];

/// In so many of a hundred steps somebody without anything to do begins what takes several; another pool has other people.
const HABITS_PERCENT: [u64; 4] = [5, 15, 40, 80];

/// And goes on with it in so many.
const GOES_ON_PERCENT: [u64; 3] = [50, 75, 95];

/// What happens to a host happens to the same one so often in a hundred.
const SAME_HOST_PERCENT: [u64; 3] = [0, 60, 95];

/// In so many of a hundred pools the first volume is a template, and people work with clones of it.
const TEMPLATE_PERCENT: u64 = 50;

/// The oldest volume. Every second number from here on counts from it, so that it stays the same volume.
const OLDEST: usize = 1;

/// One of a kind by chance.
type Any = fn(&mut Random) -> Step;

/// What is done with volumes, and how often.
static VOLUMES: [(u64, Any); 11] = [
    (18, |random| {
        let count = 1 + random.below(4);
        let first = random.below(BLOCKS - count + 1);
        Step::Write { volume: any(random), first, count, zero: random.percent(15) }
    }),
    (4, |random| Step::Create { replicas: *random.pick(&[1, 2, 3, 3, 3]) }),
    (7, |random| Step::Clone { volume: any(random), snapshot: any(random) }),
    (2, |random| Step::Delete { volume: any(random) }),
    (3, |random| fill(random, any)),
    (4, |random| Step::Check { volume: any(random) }),
    (7, |random| Step::Snapshot { volume: any(random) }),
    (4, |random| Step::Forget { volume: any(random), snapshot: any(random) }),
    (4, |random| Step::Revert { volume: any(random), snapshot: any(random) }),
    (1, |random| Step::SetReplicas { volume: any(random), replicas: 1 + random.below(3) as u32 }),
    (3, |random| Step::Close { volume: any(random) }),
];

/// What becomes of hosts.
static HOST_STEPS: [(u64, Any); 7] = [
    (7, |random| Step::Stop { host: random.below(HOSTS), steps: 1 + random.below(ABSENCE_MAX) }),
    (4, |random| Step::Start { host: random.below(HOSTS) }),
    (3, |random| Step::Kill { host: random.below(HOSTS) }),
    (3, |random| Step::Interrupt { host: random.below(HOSTS), messages: random.below(MESSAGES_MAX) }),
    (2, |random| Step::Checkpoint { disk: any(random) }),
    (6, |_| Step::Wait { long: false }),
    (1, |_| Step::Wait { long: true }),
];

static VMS: [(u64, Any); 12] = [
    (4, |random| Step::StartVm { volume: any(random) }),
    (2, |random| Step::StopVm { vm: any(random), mode: *random.pick(&[StopMode::Clean, StopMode::Force]) }),
    (4, |random| Step::MoveVm { vm: any(random) }),
    (2, |random| {
        let victim = *random.pick(&[Victim::Link, Victim::Source, Victim::Target, Victim::Arrival]);
        Step::BreakMove { vm: any(random), messages: random.below(MOVE_MESSAGES), victim }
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
    (1, |random| Step::ForgetOfVm { vm: any(random), snapshot: any(random) }),
    (2, |_| Step::StartInOrder),
    (1, |_| Step::StopInOrder),
];

static POWER: [(u64, Any); 2] = [
    (2, |random| Step::PowerCut { host: random.below(HOSTS) }),
    (2, |random| Step::Blackout { away: random.below(1 << HOSTS) }),
];

static DISKS: [(u64, Any); 4] = [
    (2, |random| Step::AddDisk { host: random.below(HOSTS) }),
    (2, |random| Step::RemoveDisk { disk: any(random) }),
    (1, |random| Step::UseDisk { disk: any(random) }),
    (1, |random| Step::Break { disk: any(random) }),
];

static DAMAGE: [(u64, Any); 1] = [(4, |random| Step::Rot { disk: any(random) })];

/// Disks that somebody has in his hands.
static DRIVES: [(u64, Any); 4] = [
    (2, |random| Step::Unplug { disk: any(random) }),
    (2, |random| Step::Replug { disk: any(random) }),
    (1, |random| Step::Exchange { disk: any(random), other: any(random) }),
    (2, |random| Step::Copy { disk: any(random) }),
];

static RECOVERIES: [(u64, Any); 3] = [
    (2, |random| Step::Choose { volume: any(random), copy: any(random) }),
    (2, |_| Step::Backup),
    (2, |random| Step::Recover { from: *random.pick(&[Source::Newest, Source::Backup]) }),
];

/// Each of these happens in so many of a hundred pools.
const SOMETIMES_PERCENT: u64 = 50;

/// What happens in some pools and not in others.
static SOMETIMES: [&[(u64, Any)]; 6] = [&VMS, &POWER, &DISKS, &DAMAGE, &DRIVES, &RECOVERIES];

/// What people do in several steps with one volume.
type Habit = fn(&mut Random, usize) -> Vec<Step>;

static HABITS: [Habit; 5] = [
    // Something is tried in some steps, does not work, and is taken back.
    |random, volume| {
        let snapshot = any(random);
        let mut steps = Vec::new();
        for _ in 0..=random.below(3) {
            let first = random.below(BLOCKS);
            steps.extend([Step::Snapshot { volume }, Step::Write { volume, first, count: 1, zero: false }]);
        }
        steps.extend([Step::Revert { volume, snapshot }, Step::Forget { volume, snapshot }]);
        steps
    },
    // A volume becomes what others begin with.
    template,
    // The oldest snapshot goes when there is a new one.
    |_, volume| {
        let write = Step::Write { volume, first: 0, count: 2, zero: false };
        vec![
            Step::Snapshot { volume },
            write,
            Step::Snapshot { volume },
            Step::Forget { volume, snapshot: 1 },
        ]
    },
    // Space is saved for a while.
    |random, volume| {
        let replicas = 1 + random.below(2) as u32;
        vec![
            Step::SetReplicas { volume, replicas },
            Step::Wait { long: false },
            Step::SetReplicas { volume, replicas: 3 },
        ]
    },
    // Work goes on while a host is upgraded, and it has everything again before anything else happens.
    |random, volume| {
        let host = random.below(HOSTS);
        let work = match random.percent(50) {
            true => random.pick(&HABITS)(random, volume),
            false => (0..=random.below(3)).map(|_| any_work(random, volume)).collect(),
        };
        let away = [Step::Stop { host, steps: ABSENCE_MAX }];
        away.into_iter().chain(work).chain([Step::Start { host: 0 }, Step::Wait { long: false }]).collect()
    },
];

/// A volume is filled and left alone, and its first clone is made.
fn template(random: &mut Random, volume: usize) -> Vec<Step> {
    vec![
        fill(random, |_| volume),
        Step::Snapshot { volume },
        Step::Close { volume },
        Step::Clone { volume, snapshot: 0 },
    ]
}

/// What is done every day with a volume that is in use.
fn any_work(random: &mut Random, volume: usize) -> Step {
    let snapshot = any(random);
    match random.below(6) {
        0 => Step::Snapshot { volume },
        1 => Step::Forget { volume, snapshot },
        2 => Step::Revert { volume, snapshot },
        _ => Step::Write { volume, first: random.below(BLOCKS - 1), count: 2, zero: false },
    }
}

/// An object, counted among those that there are.
fn any(random: &mut Random) -> usize {
    random.below(60) as usize
}

fn fill(random: &mut Random, volume: impl Fn(&mut Random) -> usize) -> Step {
    Step::Fill { volume: volume(random), times: *random.pick(&FILLS) }
}

fn any_of(kinds: &[(u64, Any)], random: &mut Random) -> Step {
    let mut at = random.below(kinds.iter().map(|(often, _)| often).sum());
    for (often, any) in kinds {
        match at.checked_sub(*often) {
            Some(rest) => at = rest,
            None => return any(random),
        }
    }
    Step::Backup
}

/// A step by chance, each kind as likely as it is in a pool's life.
pub fn any_step(random: &mut Random) -> Step {
    let all: Vec<(u64, Any)> =
        [&VOLUMES[..], &HOST_STEPS].iter().chain(&SOMETIMES).copied().flatten().copied().collect();
    any_of(&all, random)
}

/// The same step, at another host if it happens to one.
fn at_host(step: Step, host: u64) -> Step {
    match step {
        Step::Stop { steps, .. } => Step::Stop { host, steps },
        Step::Kill { .. } => Step::Kill { host },
        Step::Interrupt { messages, .. } => Step::Interrupt { host, messages },
        Step::PowerCut { .. } => Step::PowerCut { host },
        other => other,
    }
}

/// So many steps by chance, whatever is to be found.
pub fn any_steps(random: &mut Random, length: u64) -> Vec<Step> {
    let present: Vec<&[(u64, Any)]> =
        SOMETIMES.into_iter().filter(|_| random.percent(SOMETIMES_PERCENT)).collect();
    let kinds = VOLUMES[1..].iter().chain(&HOST_STEPS).chain(present.into_iter().flatten());
    let kinds = kinds.map(|(often, any)| (often * random.pick(&[0, 1, 1, 4]), *any));
    // Something is written in every history.
    let kinds: Vec<(u64, Any)> = [VOLUMES[0]].into_iter().chain(kinds).collect();
    let (habits, goes_on) = (*random.pick(&HABITS_PERCENT), *random.pick(&GOES_ON_PERCENT));
    let (same_host, host) = (*random.pick(&SAME_HOST_PERCENT), random.below(HOSTS));
    let mut begun = VecDeque::new();
    if random.percent(TEMPLATE_PERCENT) {
        begun.extend(template(random, OLDEST));
    }
    let mut step = |random: &mut Random| {
        if begun.is_empty() && random.percent(habits) {
            let volume = OLDEST + 2 * random.below(3) as usize;
            begun.extend(random.pick(&HABITS)(random, volume));
        }
        let next = if random.percent(goes_on) { begun.pop_front() } else { None };
        let next = next.unwrap_or_else(|| any_of(&kinds, random));
        if random.percent(same_host) { at_host(next, host) } else { next }
    };
    (0..length).map(|_| step(random)).collect()
}
