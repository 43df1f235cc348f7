//! The automatic work on repositories: backups of the pool state, verification, pruning, test restores, and the release
//! of bases.
//!
//! Each repository's intervals begin at an offset derived from its path, which spreads the work over time. Finding the work
//! means visiting every repository, so the leader does it on a timer and not in the planner.

use crate::{
    apply::Change,
    command::BackupCommand,
    limits::{PLAN_COMMANDS_MAX, VERIFY_SLICES},
    rejection::{BackupRejection, Rejection},
    state::{
        BackupPlan, BackupRepository, BackupSource, BackupTask, BackupWork, JobOrigin, PoolState,
        RepositoryKey, backup::plan::DAY_MS,
    },
};
use types::backup::BackupContent;

/// Interval of pruning.
const PRUNE_MS: u64 = 7 * DAY_MS;
/// Time without a backup after which a base is released, unless its plan runs more rarely.
const BASE_KEEP_MS: u64 = 7 * DAY_MS;
/// Longest interval between full reads, and how much earlier they may come so that they don't all fall on one night.
const FULL_READ_MS: u64 = 30 * DAY_MS;
const FULL_READ_SPREAD_MS: u64 = 7 * DAY_MS;
/// Number of automatic jobs that a target has at a time, not counting those that have failed.
const JOBS_PER_TARGET_MAX: usize = 2;
/// The same number including failed jobs, which bounds the queue of a target that is away.
const QUEUED_PER_TARGET_MAX: usize = 16;

enum Upkeep {
    ReleaseBase(&'static str),
    Start(BackupWork),
}

impl BackupRepository {
    fn offset_ms(&self, period_ms: u64) -> u64 {
        let hash = blake3::hash(self.key.to_string().as_bytes());
        u64::from_le_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default()) % period_ms
    }

    /// Returns whether another period has begun since `last_ms`. The first period is never very short.
    fn is_due(&self, last_ms: u64, period_ms: u64, now_ms: u64) -> bool {
        let period = |ms: u64| ms.saturating_add(self.offset_ms(period_ms)) / period_ms;
        last_ms == 0 || (now_ms.abs_diff(last_ms) >= period_ms / 8 && period(last_ms) != period(now_ms))
    }

    pub(super) fn needs_full_read(&self, now_ms: u64) -> bool {
        self.base.is_none()
            || now_ms.abs_diff(self.read_all_ms) >= FULL_READ_MS - self.offset_ms(FULL_READ_SPREAD_MS)
    }
}

impl PoolState {
    /// Returns the commands for the automatic work that is due.
    #[must_use]
    pub fn backup_upkeep(&self, now_ms: u64) -> Vec<BackupCommand> {
        let mut draft = self.clone();
        let accepted = self.backup_repositories.values().filter_map(|repository| {
            draft.next_upkeep(repository, now_ms)?;
            let command = BackupCommand::Maintain { repository: repository.key.clone() };
            draft = draft.rehearse(command.clone().into(), now_ms).ok()?.0;
            Some(command)
        });
        accepted.take(PLAN_COMMANDS_MAX).collect()
    }

    /// Returns the active plans that back up into a repository.
    pub(crate) fn plans_of(&self, repository: &BackupRepository) -> impl Iterator<Item = &BackupPlan> {
        let plans = self
            .backup_plans
            .values()
            .filter(|plan| !plan.paused && plan.target == Some(repository.key.target));
        plans.filter(|plan| repository.source.is_some_and(|source| self.plan_selects(plan, source)))
    }

    fn next_upkeep(&self, repository: &BackupRepository, now_ms: u64) -> Option<Upkeep> {
        let key = &repository.key;
        let own = || self.backup_jobs.values().filter(|job| job.repository == *key);
        if let Some(base) = &repository.base {
            if self.is_short_of_room(&base.disks) {
                return Some(Upkeep::ReleaseBase(
                    "a disk is filling up or a volume is near its snapshot limit",
                ));
            }
            let age_ms = now_ms.saturating_sub(base.saved_ms);
            if age_ms >= BASE_KEEP_MS
                && self.plans_of(repository).all(|plan| age_ms >= 2 * plan.schedule.interval_ms())
                && own().all(|job| job.host.is_none())
            {
                return Some(Upkeep::ReleaseBase("no backup has succeeded for a week or more"));
            }
        }
        self.check_target_owned(key.target).ok()?;
        let work = self.work_due(repository, now_ms)?;
        let automatic = || {
            self.backup_jobs
                .values()
                .filter(|job| job.origin == JobOrigin::Upkeep && job.repository.target == key.target)
        };
        let has_room = automatic().filter(|job| job.failure.is_none()).count() < JOBS_PER_TARGET_MAX
            && automatic().count() < QUEUED_PER_TARGET_MAX
            && automatic().all(|job| job.repository != *key);
        (has_room && self.hosts_for_target(key.target).is_ok()).then_some(Upkeep::Start(work))
    }

    fn work_due(&self, repository: &BackupRepository, now_ms: u64) -> Option<BackupWork> {
        let is_due = |last_ms, period_ms| repository.is_due(last_ms, period_ms, now_ms);
        let (times, has_backups) = (repository.upkeep, !repository.backups.is_empty());
        if repository.source == Some(BackupSource::Pool) && is_due(times.save_ms, DAY_MS) {
            return Some(BackupWork::Save { plan: None, read_all: true, freeze: false });
        }
        if (has_backups || repository.last_ms != 0) && is_due(times.verify_ms, DAY_MS) {
            return Some(BackupWork::Verify { slice: 0, slices: VERIFY_SLICES });
        }
        // Nothing is pruned while backups are lost, or not yet listed again after a recovery.
        let is_sound = repository.missing.is_empty()
            && repository.damaged.is_empty()
            && (has_backups || repository.last_ms == 0);
        let has_data = has_backups || repository.stored_bytes > 0 || repository.is_abandoned();
        if is_sound
            && has_data
            && is_due(times.prune_ms, if repository.is_abandoned() { DAY_MS } else { PRUNE_MS })
        {
            return Some(BackupWork::Prune);
        }
        let days = self.plans_of(repository).map(|plan| plan.test_days).filter(|days| *days > 0).min()?;
        // Test restores need as much memory and space as their VMs, so the pool runs one at a time.
        let is_alone = || {
            self.temporary_vms.is_empty()
                && self.backup_jobs.values().all(|job| job.work.kind() != BackupTask::Test)
        };
        let is_wanted = repository.content == BackupContent::Vm
            && has_backups
            && is_due(times.test_ms, u64::from(days) * DAY_MS);
        (is_wanted && is_alone()).then_some(BackupWork::Test { backup: None })
    }
}

impl Change<'_> {
    pub(super) fn maintain_repository(&mut self, key: &RepositoryKey) -> Result<(), Rejection> {
        let now_ms = self.time_ms;
        match self
            .state
            .next_upkeep(self.state.backup_repository(key)?, now_ms)
            .ok_or(BackupRejection::NotDue)?
        {
            Upkeep::ReleaseBase(reason) => {
                self.release_base(key)?;
                self.repository_event(key, &format!("the next backup reads all data, since {reason}"))
            }
            Upkeep::Start(work) => {
                let times = &mut self.repository_mut(key)?.upkeep;
                match work {
                    BackupWork::Save { .. } => times.save_ms = now_ms,
                    BackupWork::Verify { .. } => times.verify_ms = now_ms,
                    BackupWork::Test { .. } => times.test_ms = now_ms,
                    _ => times.prune_ms = now_ms,
                }
                self.start_job(key, work, JobOrigin::Upkeep).map(drop)
            }
        }
    }
}
