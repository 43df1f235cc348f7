//! Tests of damage records, from the owner's report to the alert.

use crate::{
    Command, Outcome,
    alerts::{AlertView, conditions},
    command::{RecordDamage, RestartCause, ScrubEnd, VmCommand, VolumeCommand},
    explain::{OwnerReports, explain_volume},
    fixture::Pool,
    state::{
        AlertKind, BlockRange, Damage, DamageFindings, HaPolicy, Position, ScrubCounts, Volume, VolumeWork,
        volume::damage_record::DAMAGED_RANGES_MAX,
    },
};
use types::{SnapshotId, TaskId, VolumeId};

/// Creates a pool with one running VM. Returns the pool and the VM's disk volume.
fn with_disk() -> (Pool, VolumeId) {
    let mut pool = Pool::new(3);
    let vm = pool.running_vm("web", pool.hosts()[0], HaPolicy::Restart);
    let id = pool.disk(vm).id;
    (pool, id)
}

fn volume(pool: &Pool, id: VolumeId) -> &Volume {
    pool.state.volume(id).unwrap()
}

fn damage(pool: &Pool, id: VolumeId) -> Option<Damage> {
    pool.state.damage_of(volume(pool, id))
}

fn alerts(pool: &Pool) -> Vec<AlertKind> {
    conditions(&pool.state, &AlertView::default()).into_iter().map(|condition| condition.kind).collect()
}

fn at(blocks: impl IntoIterator<Item = u64>) -> DamageFindings {
    let ranges = blocks.into_iter().map(|first| BlockRange { first, count: 1 }).collect();
    DamageFindings { ranges, ..DamageFindings::default() }
}

fn report(pool: &Pool, id: VolumeId, findings: DamageFindings, scrub: Option<TaskId>) -> Command {
    let (epoch, stamp) = (volume(pool, id).epoch, pool.state.damage_stamp(volume(pool, id), 0));
    VolumeCommand::RecordDamage(RecordDamage { volume: id, epoch, findings, stamp, scrub }).into()
}

fn begin(pool: &mut Pool, command: VolumeCommand) -> TaskId {
    let Outcome::Task(task) = pool.accept(command.into()) else { panic!("it answers with its task") };
    task
}

/// Starts a scrub of the volume, reports `findings` as the result of its damage check if given, and finishes the scrub
/// with `end`.
fn scrub(pool: &mut Pool, id: VolumeId, end: ScrubEnd, findings: Option<DamageFindings>) {
    let task = begin(pool, VolumeCommand::ScrubVolume { volume: id, replica: None, bytes_per_s: None });
    if let Some(findings) = findings {
        pool.accept(report(pool, id, findings, Some(task)));
    }
    let epoch = volume(pool, id).epoch;
    pool.accept(VolumeCommand::VolumeScrubbed { volume: id, epoch, task, end }.into());
}

fn left(damaged: u64) -> ScrubEnd {
    ScrubEnd::Done(ScrubCounts { checked: 900, damaged, repaired: 0 })
}

/// Gives the volume a new owner by restarting its VM.
fn next_epoch(pool: &mut Pool, id: VolumeId) {
    let vm = volume(pool, id).attached_to.unwrap();
    let cause = RestartCause::Requested;
    pool.accept(VmCommand::RestartVm { vm, expect_epoch: pool.epoch(vm), cause }.into());
    pool.runs(vm);
}

#[test]
fn damage_outlasts_its_owner_and_ends_when_the_blocks_are_readable_again() {
    let (mut pool, id) = with_disk();
    assert!(!pool.state.needs_damage_check(volume(&pool, id), 0));
    assert!(pool.state.needs_damage_check(volume(&pool, id), 7), "the owner has met a damaged block");
    scrub(&mut pool, id, left(3), Some(at([2])));
    assert_eq!(damage(&pool, id).unwrap().text, "no replica can read 1 block of 4 KiB (bytes 8192-12287)");
    assert_eq!(alerts(&pool), [AlertKind::VolumeDamaged]);
    let explained = explain_volume(&pool.state, volume(&pool, id), &OwnerReports::new());
    assert!(explained.remedies.iter().any(|remedy| remedy.contains("--skip-damaged")), "{explained:?}");
    assert!(!pool.state.needs_damage_check(volume(&pool, id), 0));

    let late = report(&pool, id, at([]), None);
    next_epoch(&mut pool, id);
    assert_eq!(pool.reject(late), "STALE_VOLUME");
    assert!(pool.state.needs_damage_check(volume(&pool, id), 0));
    assert_eq!(pool.state.suspect_blocks(volume(&pool, id)), at([2]).ranges);
    pool.accept(report(&pool, id, at([]), None));
    assert_eq!((damage(&pool, id), alerts(&pool)), (None, Vec::new()));
    next_epoch(&mut pool, id);
    assert!(!pool.state.needs_damage_check(volume(&pool, id), 0));
}

#[test]
fn blocks_beyond_the_list_count_until_an_owner_that_knows_them_says_otherwise() {
    let (mut pool, id) = with_disk();
    let many = || at((0..200).map(|block| block * 2));
    pool.accept(report(&pool, id, many(), None));
    let found = damage(&pool, id).unwrap();
    assert_eq!((found.blocks, found.ranges.len(), found.is_partial), (200, DAMAGED_RANGES_MAX, false));
    pool.accept(report(&pool, id, at([]), None));
    assert_eq!(damage(&pool, id), None, "the same owner saw them overwritten");
    pool.accept(report(&pool, id, many(), None));
    next_epoch(&mut pool, id);
    for _ in 0..2 {
        pool.accept(report(&pool, id, at([]), None));
        assert!(damage(&pool, id).unwrap().is_partial, "this owner checked only the listed blocks");
    }
    scrub(&mut pool, id, left(0), Some(at([])));
    assert_eq!(volume(&pool, id).damage, None);
}

#[test]
fn a_linked_clone_of_a_damaged_snapshot_is_checked() {
    let (mut pool, id) = with_disk();
    let snapshot =
        SnapshotId(begin(&mut pool, VolumeCommand::TakeSnapshot { volume: id, name: "gold".into() }).0);
    let (epoch, work) = (volume(&pool, id).epoch, VolumeWork::Snapshot { snapshot });
    pool.accept(VolumeCommand::VolumeWorkDone { volume: id, epoch, work, at: Position::default() }.into());
    let clone = VolumeId(begin(&mut pool, VolumeCommand::CloneVolume { snapshot, name: "twin".into() }).0);
    let snapshots = vec![snapshot, SnapshotId(u64::MAX)];
    let findings = DamageFindings { snapshots, snapshot_ranges: at([5]).ranges, ..DamageFindings::default() };
    pool.accept(report(&pool, id, findings, None));
    let found = damage(&pool, id).unwrap();
    assert_eq!((found.blocks, found.text.as_str()), (0, "no replica can read some blocks of snapshot gold"));
    assert!(pool.state.needs_damage_check(volume(&pool, clone), 0));
    assert_eq!(pool.state.suspect_blocks(volume(&pool, clone)), at([5]).ranges);
}

#[test]
fn a_scrub_that_fails_is_an_alert_until_one_succeeds() {
    let (mut pool, id) = with_disk();
    scrub(&mut pool, id, ScrubEnd::Failed { problem: "the volume is closed".into() }, None);
    assert_eq!(alerts(&pool), [AlertKind::ScrubFailed]);
    // Every block is readable on some replica, but a repair has failed.
    scrub(&mut pool, id, left(1), Some(at([])));
    assert_eq!(alerts(&pool), [AlertKind::VolumeDamaged]);
    scrub(&mut pool, id, left(0), None);
    assert_eq!(alerts(&pool), []);
}
