//! Decides why each backup of a repository is kept. A plan's retention applies only to the backups that it took.

use crate::retention;
use backup_protocol::{BackupId, Listed};
use pool_state::{
    PoolState,
    recovery::JUMP,
    state::{BackupRepository, Retention},
};
use std::collections::BTreeMap;

/// Retention of the backups of the pool state.
const POOL_STATE_RETENTION: Retention =
    Retention { last: 3, hourly: 0, daily: 14, weekly: 8, monthly: 0, yearly: 0 };

/// Returns the name that stands for a plan in backups of the pool state. It differs between pools, so that a pool that
/// takes a target over keeps its predecessor's state.
pub(super) fn pool_state_plan(state: &PoolState) -> String {
    format!("pool/{:.8}", state.settings.pool_id)
}

/// Returns the reasons for keeping each of `backups`, which are ordered newest first. An expired backup has none.
#[must_use]
pub fn reasons(
    state: &PoolState,
    repository: &BackupRepository,
    backups: &[Listed],
) -> Vec<Vec<&'static str>> {
    let mut by_plan: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    let mut kept = vec![Vec::new(); backups.len()];
    for (position, backup) in backups.iter().enumerate() {
        kept[position].extend(backup.pinned.then_some("pinned"));
        let is_read = state.backup_jobs.values().any(|job| job.needs(&repository.key, backup.id));
        kept[position].extend(is_read.then_some("in use"));
        // A damaged backup must not take the place of an intact one. It stays until an admin deletes it.
        if repository.damaged.contains(&backup.id) {
            kept[position].push("damaged");
        } else {
            by_plan.entry(&backup.description.plan).or_default().push(position);
        }
    }
    for (name, positions) in by_plan {
        let times: Vec<u64> = positions.iter().map(|at| backups[*at].description.created_ms).collect();
        let always = |reason| vec![vec![reason]; times.len()];
        let reasons = match state.backup_plans.values().find(|plan| plan.name == name) {
            _ if repository.source.is_none() => always("orphaned"),
            _ if name.is_empty() => always("manual"),
            _ if name == pool_state_plan(state) => retention::reasons(&times, &POOL_STATE_RETENTION, "UTC"),
            Some(plan) if plan.targets().any(|target| target == repository.key.target) => {
                let keep = plan
                    .copy
                    .filter(|copy| copy.target == repository.key.target)
                    .map_or(plan.keep, |copy| copy.keep);
                let mut reasons = retention::reasons(&times, &keep, &plan.timezone);
                // A recovered plan may have an outdated retention, which must not delete what a later one has kept.
                let claim = state.backup_targets.get(&repository.key.target).and_then(|target| target.claim);
                if let Some(claim) =
                    claim.filter(|claim| claim.revision.saturating_sub(plan.changed_index) >= JUMP)
                {
                    let earlier = reasons.iter_mut().zip(&times).filter(|(_, ms)| **ms <= claim.taken_ms);
                    earlier.for_each(|(reasons, _)| reasons.push("before recovery"));
                }
                reasons
            }
            _ => always("no plan"),
        };
        for (position, reasons) in positions.into_iter().zip(reasons) {
            kept[position].extend(reasons);
        }
    }
    kept
}

/// Returns the backups of a plan that nothing keeps.
pub(super) fn expired(
    state: &PoolState,
    repository: &BackupRepository,
    backups: &[Listed],
    plan: &str,
) -> Vec<BackupId> {
    let all = backups.iter().zip(reasons(state, repository, backups));
    all.filter(|(backup, reasons)| reasons.is_empty() && backup.description.plan == plan)
        .map(|(backup, _)| backup.id)
        .collect()
}
