//! Automatic balancing: a balance task that migrates one VM at a time, and only for a clear gain.
//!
//! It can't oscillate. Migrating memory `m` changes the sum of `reserved² / capacity` over all hosts by
//! `m × (overshoot − gap)`, where `gap` is the source's lead in load before, and `overshoot` the target's lead afterwards.
//! The overshoot is at most half the gap, so the sum falls with each migration and no placement recurs.

use super::{BalanceReason, PlannedMigration, is_migratable, violated_groups};
use crate::{
    apply::{Applied, Change, PlacementPurpose, Reserved, permille, truncate_text},
    command::PoolChange,
    limits::{BALANCE_COOLDOWN_MS, PLANNED_WORK_MS},
    outcome::Outcome,
    rejection::{Field, Rejection, check_setting},
    state::{Host, Migration, MigrationCause, MigrationOutcome, PoolState, TaskKind, TaskState, Vm, VmState},
};
use std::collections::BTreeMap;
use types::TaskId;
use types::settings::PoolSetting;

/// Returns whether a run that started now would migrate a VM.
#[must_use]
pub fn is_needed(state: &PoolState, now_ms: u64) -> bool {
    let runs = state.tasks.values().any(|task| task.is_running() && task.kind == TaskKind::PoolBalance);
    !runs && best_migration(state, now_ms).is_some()
}

/// Returns the next migration of a run. A run ends at its first failure, whose cause may affect other VMs too.
pub(crate) fn next_migration(state: &PoolState, task: TaskId, now_ms: u64) -> Option<PlannedMigration> {
    incomplete_migration(state, task).is_none().then(|| best_migration(state, now_ms))?
}

fn incomplete_migration(state: &PoolState, task: TaskId) -> Option<&Migration> {
    let mut later = state.migrations.values().rev().take_while(|migration| migration.task > task);
    later.find(|it| it.cause == MigrationCause::Balance && it.outcome != MigrationOutcome::Done)
}

/// Returns whether VMs are changing hosts or are about to, so that the present loads are misleading.
fn is_busy(state: &PoolState) -> bool {
    use TaskKind::{HostDrain, HostRemove, HostRestore};
    let mut tasks = state.tasks.values().filter(|task| task.is_running());
    state.settings.ha_braked
        || state.running_migrations().next().is_some()
        || tasks.any(|task| matches!(task.kind, HostDrain { .. } | HostRemove { .. } | HostRestore { .. }))
        || state.hosts.values().any(|host| host.is_up() && state.silences.contains(&host.id))
        || state.vms.values().any(|vm| state.vm_state(vm) == VmState::Recovering)
}

/// Tries all pairs of hosts, since clusters or groups may separate the fullest from the emptiest.
fn best_migration(state: &PoolState, now_ms: u64) -> Option<PlannedMigration> {
    if state.balancing.interval_ms == 0 || is_busy(state) {
        return None;
    }
    let latest: BTreeMap<_, _> = state.migrations.values().map(|it| (it.vm, it)).collect();
    let is_recent = |it: &&Migration| {
        it.cause == MigrationCause::Balance && now_ms < it.created_ms.saturating_add(BALANCE_COOLDOWN_MS)
    };
    let is_candidate = |vm: &&Vm| {
        is_migratable(state, vm)
            && !state.temporary_vms.contains(&vm.id)
            && !latest.get(&vm.id).is_some_and(is_recent)
    };
    let reserved = state.reserved();
    let used = |host: &Host| reserved.get(&host.id).copied().unwrap_or_default().memory.0;
    let load = |host: &Host| permille(used(host), host.vm_memory.0);
    let between = |source: &Host, target: &Host, vms: &[&Vm]| {
        let gap = load(source).saturating_sub(load(target));
        if gap <= u64::from(state.balancing.threshold_percent) * 10 {
            return None;
        }
        let purpose = PlacementPurpose::Migration { source: source.id };
        let gap_after = |vm: &&Vm| {
            let memory = Reserved::of(vm).memory.0;
            let from = permille(used(source).saturating_sub(memory), source.vm_memory.0);
            let to = permille(used(target).saturating_add(memory), target.vm_memory.0);
            let fits = to <= from + gap / 2
                && violated_groups(state, vm, target.id).is_empty()
                && state.obstacles(vm, target, purpose, &reserved).is_empty();
            fits.then_some((from.abs_diff(to), vm.id))
        };
        let mut ranked: Vec<_> = vms.iter().filter_map(gap_after).collect();
        ranked.sort_unstable();
        let (_, vm) =
            ranked.into_iter().find(|(_, vm)| state.migration_blockers(*vm, Some(target.id)).is_empty())?;
        Some(PlannedMigration { vm, source: source.id, target: target.id, reason: BalanceReason::Load })
    };
    let mut hosts: Vec<&Host> = state.hosts.values().filter(|host| host.takes_vms()).collect();
    hosts.sort_by_key(|host| load(host));
    hosts.iter().rev().find_map(|source| {
        let vms: Vec<&Vm> = state.vms_on(source.id).filter(is_candidate).collect();
        hosts.iter().find_map(|target| between(source, target, &vms))
    })
}

impl Change<'_> {
    /// Applies the balancing settings of a change, and returns their descriptions.
    pub(crate) fn set_balancing(&mut self, change: &PoolChange) -> Result<Vec<String>, Rejection> {
        let mut descriptions = Vec::new();
        if let Some(ms) = change.balance_interval_ms {
            if ms != 0 {
                check_setting(Field::BalanceInterval, ms, PoolSetting::BalanceInterval.range())?;
            }
            self.state.balancing.interval_ms = ms;
            let interval = if ms == 0 { "never".to_owned() } else { Field::BalanceInterval.show(ms) };
            descriptions.push(format!("balance-interval is {interval}"));
        }
        if let Some(percent) = change.balance_threshold_percent {
            check_setting(Field::BalanceThreshold, percent.into(), PoolSetting::BalanceThreshold.range())?;
            self.state.balancing.threshold_percent = percent;
            descriptions.push(format!("balance-threshold is {percent}"));
        }
        Ok(descriptions)
    }

    pub(crate) fn start_automatic_balance(&mut self) -> Applied {
        if !is_needed(self.state, self.time_ms) {
            return Ok(Outcome::Done);
        }
        let object = format!("pool {}", self.state.settings.name);
        let task = self.create_pool_task(TaskKind::PoolBalance, object, PLANNED_WORK_MS);
        self.state.balancing.task = Some(task);
        Ok(Outcome::Task(task))
    }

    /// Ends a run unless it has a migration in progress. The planner proposes the next migration first.
    pub(crate) fn finish_automatic_balance(&mut self, task: TaskId) -> Applied {
        let end = match incomplete_migration(self.state, task) {
            None => TaskState::Done,
            Some(it) if it.is_running() => return Err(Rejection::TaskNotFinished { task }),
            Some(it) if it.outcome == MigrationOutcome::Cancelled => TaskState::Cancelled,
            Some(it) => {
                let cause = it.error.as_deref().unwrap_or_default();
                TaskState::Failed {
                    problem: truncate_text(&format!("vm {} was not migrated: {cause}", it.vm_name)),
                }
            }
        };
        self.end_task(task, end);
        Ok(Outcome::Task(task))
    }
}
