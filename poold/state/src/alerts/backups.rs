//! Alerts about failed, old and damaged backups.

use super::Condition;
use crate::state::{Alert, AlertKind, BackupPlan, BackupSource, BackupTarget, ORIGINAL_POOL, PoolState};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn conditions(state: &PoolState, now_ms: u64) -> Vec<Condition> {
    let (mut found, mut covered) = (Vec::new(), BTreeSet::new());
    // A target's alert covers the failures of its jobs, but not the age of its backups.
    for target in state.backup_targets.values() {
        if let Some(problem) = target_problem(state, target) {
            found.push(Condition::new(
                AlertKind::BackupFailed,
                target.id,
                format!("backup target {}", target.name),
                problem,
            ));
            covered.insert(target.id);
        }
    }
    // An alert that is already raised stays, or its end would be announced although no backup has succeeded.
    let is_reported = |target: Option<_>, condition: &Condition| {
        target.is_none_or(|it| !covered.contains(&it))
            || state.alerts.get(&condition.key()).is_some_and(Alert::is_raised)
    };
    let mut old = BTreeMap::new();
    for plan in state.backup_plans.values() {
        if let Some((source, problem)) = plan.failures.first() {
            let others = if plan.failures.len() > 1 { " and others" } else { "" };
            let message = format!("it failed for {}{others}: {problem}", state.source_object(*source));
            let failed = Condition::new(
                AlertKind::BackupFailed,
                plan.id,
                format!("backup plan {}", plan.name),
                message,
            );
            found.extend(Some(failed).filter(|failed| is_reported(plan.target, failed)));
        }
        let overdue =
            state.plan_sources(plan).into_iter().filter_map(|source| of_age(state, plan, source, now_ms));
        old.extend(overdue.map(|condition| (condition.subject.clone(), condition)));
    }
    for repository in state.backup_repositories.values() {
        let key = &repository.key;
        let condition = |kind, text| {
            Condition::new(
                kind,
                key,
                repository.object(),
                format!("target {}: {text}", state.backup_target_name(key.target)),
            )
        };
        let failed = repository.problem().map(|text| condition(AlertKind::BackupFailed, text));
        found.extend(failed.filter(|failed| is_reported(Some(key.target), failed)));
        // A plan that has not changed can lose a source through its labels or groups, which nobody may notice.
        if let Some(plan) = state
            .backup_plans
            .values()
            .find(|plan| plan.changed_index == repository.planned_by && !plan.paused)
            && let Some(source @ BackupSource::Vm(_)) = repository.source
            && !state.plan_selects(plan, source)
            && !state.is_planned(source)
        {
            let text = format!(
                "plan {} no longer selects it, nor does another; select it, or add it to `--except`",
                plan.name
            );
            found.push(condition(AlertKind::BackupOld, text));
        }
        found.extend(repository.damage().map(|text| condition(AlertKind::BackupDamaged, text)));
    }
    found.extend(old.into_values());
    found
}

fn target_problem(state: &PoolState, target: &BackupTarget) -> Option<String> {
    match &target.foreign_owner {
        Some(owner) if owner == ORIGINAL_POOL => Some(format!(
            "it gets no backups since the recovery; unless this is a rehearsal, run `poolctl backup target take-over {}`",
            target.name
        )),
        Some(owner) => target
            .was_taken
            .then(|| format!("pool {owner} has taken it over, so it gets no backups of this pool")),
        None => state.hosts_for_target(target.id).err().map(|problem| problem.to_string()),
    }
}

fn of_age(state: &PoolState, plan: &BackupPlan, source: BackupSource, now_ms: u64) -> Option<Condition> {
    let target = plan.target.filter(|_| !plan.paused)?;
    let created_ms = match source {
        BackupSource::Vm(id) => state.vms.get(&id)?.created_ms,
        BackupSource::Volume(id) => state.volumes.get(&id)?.created_ms,
        BackupSource::Pool => 0,
        BackupSource::Template(id) => state.templates.get(&id)?.versions.first()?.created_ms,
    };
    let last_ms = state.repository_of(source, target).map_or(0, |repository| repository.last_ms);
    if now_ms.saturating_sub(last_ms.max(created_ms).max(plan.active_ms)) <= 2 * plan.schedule.interval_ms() {
        return None;
    }
    let what =
        if last_ms == 0 { "there is still no backup after" } else { "the newest backup is older than" };
    let message =
        format!("target {}: {what} two intervals of plan {}", state.backup_target_name(target), plan.name);
    Some(Condition::new(
        AlertKind::BackupOld,
        format!("{target}/{source}"),
        state.source_object(source),
        message,
    ))
}
