//! Generators of common multi-step operator workflows for the simulation.

use super::{any, backup_soon, bad_block, create, fill, recover};
use crate::parts::{BLOCKS, Source};
use crate::steps::Step;
use crate::world::HOSTS;
use sim_core::random::Random;

/// Maximum number of steps for which a host is down during an upgrade.
const UPGRADE_STEPS: u64 = 20;

/// Probability in percent that the next generated work item is a whole workflow instead of a single step.
const WORKFLOW_PERCENT: u64 = 75;

/// The volume selector that picks the most recently used volume.
const LAST_USED: usize = 0;

/// Generator of a multi-step operator workflow on one volume.
pub type Workflow = fn(&mut Random, usize) -> Vec<Step>;

pub static WORKFLOWS: [Workflow; 6] = [
    // Create a volume and fill it with data.
    |random, _| vec![create(random), fill(random, |_| LAST_USED)],
    // Write to a volume a few times with a snapshot before each write, then revert to one snapshot and delete it.
    |random, volume| {
        let snapshot = any(random);
        let mut steps = Vec::new();
        for _ in 0..=random.below(3) {
            let first = random.below(BLOCKS);
            steps.extend([Step::Snapshot { volume }, Step::Write { volume, first, count: 1, zero: false }]);
        }
        steps.extend([Step::Revert { volume, snapshot }, Step::DeleteSnapshot { volume, snapshot }]);
        steps
    },
    // Turn a volume into a template and clone it.
    template,
    // Rotate snapshots: take new ones and delete the oldest.
    |_, volume| {
        let write = Step::Write { volume, first: 0, count: 2, zero: false };
        vec![
            Step::Snapshot { volume },
            write,
            Step::Snapshot { volume },
            Step::DeleteSnapshot { volume, snapshot: 1 },
        ]
    },
    // Workflow: reduce the replica count, as an operator would to save space, then restore it.
    |random, volume| {
        let replicas = 1 + random.below(2) as u32;
        vec![
            Step::SetReplicas { volume, replicas },
            Step::Wait { long: false },
            Step::SetReplicas { volume, replicas: 3 },
        ]
    },
    // Keep working while a host is upgraded, then let the host resync before the next step.
    |random, volume| {
        let away = Step::Stop { host: random.below(HOSTS), steps: UPGRADE_STEPS };
        around_work(random, volume, away, &[Step::Start { host: 0 }, Step::Wait { long: false }])
    },
];

pub static DISK_WORKFLOWS: [Workflow; 1] = [
    // Add a new disk to a host, do some work, then remove a random disk.
    |random, volume| {
        let (add, remove) =
            (Step::AddDisk { host: random.below(HOSTS) }, Step::RemoveDisk { disk: any(random) });
        around_work(random, volume, add, &[remove])
    },
];

pub static DRIVE_WORKFLOWS: [Workflow; 2] = [
    // Keep working while an unplugged disk goes unnoticed, then plug it back in.
    |random, volume| {
        let disk = any(random);
        around_work(random, volume, Step::Unplug { disk }, &[Step::Replug { disk }])
    },
    // Make a copy of a host disk, run a workload on the volume, then replace the disk with its now outdated copy.
    |random, volume| {
        let copy = Step::Copy { disk: any(random) };
        around_work(random, volume, copy, &[copy])
    },
];

pub static WEAR_WORKFLOWS: [Workflow; 2] = [
    // Reduce a volume to two replicas, corrupt one of its blocks, then add a third replica.
    |random, volume| {
        let (fewer, more) =
            (Step::SetReplicas { volume, replicas: 2 }, Step::SetReplicas { volume, replicas: 3 });
        vec![fill(random, |_| volume), fewer, Step::Wait { long: false }, bad_block(random, |_| volume), more]
    },
    // Run a workload on the volume while a disk is full.
    |random, volume| {
        let fill = Step::FillDisk { disk: any(random) };
        around_work(random, volume, fill, &[fill])
    },
];

pub static MAINTENANCE_WORKFLOWS: [Workflow; 2] = [
    // Volumes are created while one host is drained and another one is drained or down.
    |random, volume| {
        let (host, other) = (random.below(HOSTS), random.below(HOSTS));
        let away =
            *random.pick(&[Step::Drain { host: other }, Step::Stop { host: other, steps: UPGRADE_STEPS }]);
        let new = *random.pick(&[Step::CreateDefault, Step::Import, Step::FullClone { volume, snapshot: 0 }]);
        let lost = [Step::Wait { long: false }; 6];
        [&[Step::Drain { host }, away], &lost[..], &[new, Step::Restore, Step::Start { host: 0 }]].concat()
    },
    // An idle volume stays open through a long outage of the daemon that serves it.
    |random, volume| {
        let fewer = Step::SetReplicas { volume, replicas: 2 };
        vec![fewer, fill(random, |_| volume), Step::Outlast { volume }]
    },
];

pub static RECOVERY_WORKFLOWS: [Workflow; 3] = [
    // Back up the pool state during a volume operation, write to the volume that the operation produced or changed,
    // then recover from the backup.
    |random, volume| {
        let snapshot = any(random);
        let operation = *random.pick(&[
            Step::Import,
            Step::FullClone { volume, snapshot },
            Step::Clone { volume, snapshot },
            Step::Snapshot { volume },
            Step::DeleteSnapshot { volume, snapshot },
            Step::Revert { volume, snapshot },
        ]);
        let (before, after) = (Step::Snapshot { volume }, Step::Recover { from: Source::Backup });
        vec![before, backup_soon(random), operation, fill(random, |_| LAST_USED), after]
    },
    // Back up the pool state, do some work, then recover from the backup.
    |random, volume| around_work(random, volume, Step::Backup, &[Step::Recover { from: Source::Backup }]),
    // Recover the pool twice, with some work in between.
    |random, volume| {
        let (first, second) = (recover(random), recover(random));
        around_work(random, volume, first, &[second])
    },
];

/// Builds a sequence of simulation steps: `before`, then random operations on `volume`, then `after`.
fn around_work(random: &mut Random, volume: usize, before: Step, after: &[Step]) -> Vec<Step> {
    let work = match random.percent(WORKFLOW_PERCENT) {
        true => random.pick(&WORKFLOWS)(random, volume),
        false => (0..=random.below(3)).map(|_| any_work(random, volume)).collect(),
    };
    [&[before], &work[..], after].concat()
}

/// Returns steps that fill, snapshot and close a volume, and create its first clone.
pub fn template(random: &mut Random, volume: usize) -> Vec<Step> {
    vec![
        fill(random, |_| volume),
        Step::Snapshot { volume },
        Step::Close { volume },
        Step::Clone { volume, snapshot: 0 },
    ]
}

/// Returns a random routine operation on a volume: a snapshot, snapshot deletion, revert or write.
fn any_work(random: &mut Random, volume: usize) -> Step {
    let snapshot = any(random);
    match random.below(6) {
        0 => Step::Snapshot { volume },
        1 => Step::DeleteSnapshot { volume, snapshot },
        2 => Step::Revert { volume, snapshot },
        _ => Step::Write { volume, first: random.below(BLOCKS - 1), count: 2, zero: false },
    }
}
