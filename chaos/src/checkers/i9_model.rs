//! I9: volumes and snapshots hold the bytes that a model predicts, and have the requested number of replicas. Also
//! checks I5 for tasks that stall without reporting an obstacle.
//!
//! The model tracks the possible stamps of each sector: one, or several after an unanswered change.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::observation::{ModelEvent, Observation, Run, Seen};

/// A task counts as hung after this many milliseconds with no progress, no reported obstacle and no active fault.
/// Copying one of the workload's volumes takes only seconds.
const SILENT_MS_MAX: u64 = 45_000;

/// The model's content of a volume: for each sector, the write stamps that it may hold.
type Content = Vec<Vec<u64>>;

/// Reports every read that contradicts the model, every wrong replica count, and every silently stalled task.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let mut model = Model::default();
    let mut violations = silent_tasks(observations);
    for observation in observations {
        if let Seen::Model { event } = &observation.seen {
            violations.extend(model.apply(event).map(|text| Violation::new("I9", observation.at_ms, text)));
        }
    }
    violations
}

/// The expected content of each volume by name, and of each snapshot as `VOLUME@NAME`.
#[derive(Debug, Default)]
struct Model(BTreeMap<String, Content>);

impl Model {
    /// Applies an observed event to the expected volume contents. Returns a description of the mismatch if the event
    /// contradicts them.
    fn apply(&mut self, event: &ModelEvent) -> Option<String> {
        match event {
            ModelEvent::Created { volume, sectors } => {
                self.0.insert(volume.clone(), vec![vec![0]; *sectors]);
            }
            ModelEvent::Resized { volume, sectors } => self.0.get_mut(volume)?.resize(*sectors, vec![0]),
            ModelEvent::Copied { from, to } => {
                self.0.insert(to.clone(), self.0.get(from)?.clone());
            }
            ModelEvent::Wrote { volume, first, run, is_sure } => {
                for sector in self.0.get_mut(volume)?.iter_mut().skip(*first).take(run.sectors) {
                    change(sector, &[run.stamp], *is_sure);
                }
            }
            ModelEvent::Reverted { volume, snapshot, is_sure } => {
                let old = self.0.get(snapshot)?.clone();
                // A revert keeps the volume's size; sectors beyond the snapshot's end become zeros.
                for (at, sector) in self.0.get_mut(volume)?.iter_mut().enumerate() {
                    change(sector, old.get(at).map_or(&[0], Vec::as_slice), *is_sure);
                }
            }
            ModelEvent::Read { object, runs } => {
                return self.difference(object, runs).map(|text| format!("{object}: {text}"));
            }
            ModelEvent::Replicas { volume, requested, wanted, in_sync } => {
                return (requested.is_some_and(|requested| requested != *wanted) || in_sync != wanted).then(|| {
                    format!("{volume} wants {wanted} replicas and has {in_sync} in sync; requested: {requested:?}")
                });
            }
            ModelEvent::Unreachable { text } => return Some(text.clone()),
            ModelEvent::Running { .. } | ModelEvent::Reached { .. } => {}
        }
        None
    }

    fn difference(&self, object: &str, runs: &[Run]) -> Option<String> {
        let Some(expected) = self.0.get(object) else { return Some("it was never created".to_owned()) };
        let found: Vec<u64> =
            runs.iter().flat_map(|run| std::iter::repeat_n(run.stamp, run.sectors)).collect();
        if found.len() != expected.len() {
            return Some(format!("it has {} sectors instead of {}", found.len(), expected.len()));
        }
        let mut wrong =
            found.iter().zip(expected).enumerate().filter(|(_, (found, may))| !may.contains(found));
        let (at, (found, may)) = wrong.next()?;
        Some(format!(
            "{} sectors differ; sector {at} has stamp {found} instead of {may:?}",
            wrong.count() + 1
        ))
    }
}

fn change(sector: &mut Vec<u64>, stamps: &[u64], is_sure: bool) {
    if is_sure {
        sector.clear();
    }
    sector.extend(stamps);
}

fn silent_tasks(observations: &[Observation]) -> Vec<Violation> {
    let mut faults = BTreeSet::new();
    // Each task's last reported progress, and the time since which it is unchanged.
    let mut silent: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
    let mut violations = BTreeMap::new();
    for Observation { at_ms, seen } in observations {
        match seen {
            Seen::FaultBegins { number, .. } => {
                faults.insert(number);
                silent.clear();
            }
            Seen::FaultEnds { number } => _ = faults.remove(number),
            Seen::Model { event: ModelEvent::Running { task, progress, obstacle } } if faults.is_empty() => {
                let last = silent.entry(task).or_insert((progress, *at_ms));
                if last.0 != progress || !obstacle.is_empty() {
                    *last = (progress, *at_ms);
                } else if at_ms - last.1 > SILENT_MS_MAX {
                    let text = format!("{task} stands still at `{progress}` and names no obstacle");
                    violations.entry(task).or_insert(Violation::new("I5", *at_ms, text));
                }
            }
            _ => {}
        }
    }
    violations.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::super::examples::at;
    use super::*;
    use crate::fault::Fault;

    fn texts(events: &[ModelEvent]) -> Vec<String> {
        let seen: Vec<_> = events.iter().map(|event| at(1, Seen::Model { event: event.clone() })).collect();
        check(&seen).into_iter().map(|violation| violation.text).collect()
    }

    fn wrote(first: usize, stamp: u64, is_sure: bool) -> ModelEvent {
        ModelEvent::Wrote { volume: "v".into(), first, run: Run { sectors: 1, stamp }, is_sure }
    }

    fn read(object: &str, stamps: &[u64]) -> ModelEvent {
        let runs = stamps.iter().map(|&stamp| Run { sectors: 1, stamp }).collect();
        ModelEvent::Read { object: object.into(), runs }
    }

    /// Builds a history in which snapshot `v@s` and its clone `c` hold the stamps 1, 0, and volume `v` holds 2, 0.
    fn family() -> Vec<ModelEvent> {
        let copied = |from: &str, to: &str| ModelEvent::Copied { from: from.into(), to: to.into() };
        let created = ModelEvent::Created { volume: "v".into(), sectors: 2 };
        vec![created, wrote(0, 1, true), copied("v", "v@s"), wrote(0, 2, true), copied("v@s", "c")]
    }

    fn after(events: &[ModelEvent]) -> Vec<String> {
        texts(&[&family(), events].concat())
    }

    #[test]
    fn a_lost_write_a_changed_snapshot_and_a_wrong_size_are_found() {
        assert_eq!(after(&[read("v", &[2, 0]), read("v@s", &[1, 0]), read("c", &[1, 0])]), [""; 0]);
        assert_eq!(
            after(&[read("v", &[1, 0])]),
            ["v: 1 sectors differ; sector 0 has stamp 1 instead of [2]"]
        );
        for wrong in [read("v@s", &[2, 0]), read("c", &[0, 0]), read("c", &[1]), read("other", &[0])] {
            assert_eq!(after(std::slice::from_ref(&wrong)).len(), 1, "{wrong:?}");
        }
    }

    #[test]
    fn a_change_without_an_answer_may_have_happened_or_not() {
        let revert = |is_sure| ModelEvent::Reverted { volume: "v".into(), snapshot: "v@s".into(), is_sure };
        for (stamp, wrong) in [(0, 0), (3, 0), (2, 1)] {
            assert_eq!(after(&[wrote(1, 3, false), read("v", &[2, stamp])]).len(), wrong, "{stamp}");
        }
        assert_eq!(after(&[revert(false), read("v", &[2, 0]), read("v", &[1, 0])]).len(), 0);
        assert_eq!(after(&[revert(true), read("v", &[2, 0]), read("v", &[1, 0])]).len(), 1);
    }

    #[test]
    fn a_volume_with_fewer_replicas_than_requested_is_found() {
        let wrong = |requested, wanted, in_sync| {
            texts(&[ModelEvent::Replicas { volume: "v".into(), requested, wanted, in_sync }]).len()
        };
        assert_eq!([wrong(Some(3), 3, 3), wrong(None, 2, 2)], [0, 0]);
        assert_eq!([wrong(Some(3), 2, 2), wrong(Some(3), 3, 2), wrong(None, 3, 1)], [1, 1, 1]);
    }

    #[test]
    fn a_task_that_stands_still_must_name_its_obstacle_unless_a_fault_is_active() {
        let running = |at_ms, progress: &str, obstacle: &str| {
            let (task, progress, obstacle) = ("task-9".into(), progress.into(), obstacle.into());
            at(at_ms, Seen::Model { event: ModelEvent::Running { task, progress, obstacle } })
        };
        let (first, late) = (running(1, "2 left", ""), SILENT_MS_MAX + 2);
        assert_eq!(check(&[first.clone(), running(late, "2 left", "")]).len(), 1);
        assert_eq!(check(&[first.clone(), running(late, "1 left", "")]), []);
        assert_eq!(check(&[first.clone(), running(late, "2 left", "its disk is full")]), []);
        let fault =
            at(2, Seen::FaultBegins { number: 0, fault: Fault::KillVm { vm: 0 }, struck: String::new() });
        assert_eq!(check(&[first, fault, running(3, "2 left", ""), running(late + 3, "2 left", "")]), []);
    }
}
