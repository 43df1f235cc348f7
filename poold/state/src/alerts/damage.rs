//! Alerts about damaged blocks, failed scrubs and blocked tasks.

use super::{AlertView, Condition};
use crate::state::{AlertKind, PoolState, TaskKind, TaskState};
use std::collections::BTreeMap;

pub(super) fn conditions(state: &PoolState, view: &AlertView) -> Vec<Condition> {
    let damaged = state.listed_volumes().filter_map(|volume| {
        let text = state.damage_of(volume)?.text;
        Some(Condition::new(AlertKind::VolumeDamaged, volume.id, format!("volume {}", volume.name), text))
    });
    damaged.chain(failed_scrubs(state)).chain(waiting_tasks(state, view)).collect()
}

/// Returns a condition for each volume whose last scrub did not complete. A completed scrub that left damage raises
/// `VolumeDamaged` instead.
fn failed_scrubs(state: &PoolState) -> impl Iterator<Item = Condition> {
    let mut last = BTreeMap::new();
    for task in state.tasks.values() {
        if let (TaskKind::VolumeScrub { volume }, TaskState::Done | TaskState::Failed { .. }) =
            (task.kind, &task.state)
        {
            last.insert(volume, task);
        }
    }
    last.into_iter().filter_map(|(id, task)| {
        let TaskState::Failed { problem } = &task.state else { return None };
        let volume =
            state.volumes.get(&id).filter(|it| it.last_scrub.is_none_or(|scrub| scrub.task < task.id))?;
        let message = format!("its last scrub ({}) failed: {problem}", task.id);
        Some(Condition::new(AlertKind::ScrubFailed, id, format!("volume {}", volume.name), message))
    })
}

fn waiting_tasks<'a>(state: &'a PoolState, view: &'a AlertView) -> impl Iterator<Item = Condition> + 'a {
    // Raise no alert for a waiting VM start, which the `VmDown` alert covers, or for a migration or backup, which is expected to
    // queue.
    let has_no_other_alert =
        |kind| !matches!(kind, TaskKind::VmStart | TaskKind::VmMigrate { .. } | TaskKind::Backup { .. });
    state.tasks.values().filter(move |task| has_no_other_alert(task.kind)).filter_map(|task| {
        let obstacle = state.reported_obstacle(task, &view.owners, view.now_ms)?;
        let message = format!("{} ({}) waits: {obstacle}", task.id, task.kind.as_str());
        Some(Condition::new(AlertKind::TaskWaiting, task.id, task.object.clone(), message))
    })
}
