//! Notices the VM processes that hang, and the actions on them that keep failing.

use crate::supervisor::ProcessKey;
use pool_state::reconcile::HostAction;
use pool_state::state::{ProcessFault, StuckProcess};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a fault lasts before the pool shows it. A busy host delays a process for seconds, and most failures pass.
const PATIENCE: Duration = Duration::from_secs(10);

/// A process, and the step that fails. A hang has no step, and sorts first since it explains the failures.
pub type Attempt = (ProcessKey, Option<&'static str>);

#[derive(Default)]
pub struct Faults(BTreeMap<Attempt, (Instant, ProcessFault)>);

/// Names the step of an action on a VM's process, as the object of "the host can't".
pub fn step(action: &HostAction) -> Option<&'static str> {
    Some(match action {
        HostAction::Start { .. } => "start it",
        HostAction::Pause { .. } => "pause it",
        HostAction::SaveMemory { .. } => "suspend it",
        HostAction::Resume { .. } | HostAction::EndSave { .. } | HostAction::UseMemory { .. } => "resume it",
        HostAction::UpdateVolumes { .. } => "update its disks",
        HostAction::SetDevices { .. } => "change its devices",
        HostAction::PrepareIncoming { .. }
        | HostAction::StartOutgoing { .. }
        | HostAction::ProposeCommit { .. }
        | HostAction::ReportCommitted { .. }
        | HostAction::ActivateIncoming { .. } => "migrate it",
        HostAction::ResumeAfterAbort { .. }
        | HostAction::WithdrawMigration { .. }
        | HostAction::TakeBack { .. } => "abort its migration",
        // The end of a process can't fail, and the work on volumes has tasks that show its obstacles.
        HostAction::Stop { .. }
        | HostAction::Destroy { .. }
        | HostAction::Work { .. }
        | HostAction::SnapshotVm { .. }
        | HostAction::CopySnapshot { .. }
        | HostAction::Scrub { .. }
        | HostAction::EndScrub { .. }
        | HostAction::Report(_) => return None,
    })
}

impl Faults {
    /// Records the end of an attempt. The first error is kept, so that changing details cause no further reports.
    pub fn record(&mut self, now: Instant, attempt: Attempt, error: Option<String>) {
        match attempt.1.zip(error) {
            Some((step, error)) => {
                self.0
                    .entry(attempt)
                    .or_insert((now, ProcessFault::Fails { text: format!("{step}: {error}") }));
            }
            None => drop(self.0.remove(&attempt)),
        }
    }

    /// Returns the faults that have lasted. `current` has the steps that are still due, and the processes that don't answer.
    pub fn lasting(&mut self, now: Instant, current: &BTreeSet<Attempt>) -> Vec<StuckProcess> {
        self.0.retain(|attempt, _| current.contains(attempt));
        for silent in current.iter().filter(|(_, step)| step.is_none()) {
            self.0.entry(*silent).or_insert((now, ProcessFault::Hangs));
        }
        let mut faults: Vec<_> = self.0.iter().collect();
        faults.retain(|((key, step), (since, _))| {
            now - *since >= PATIENCE && (step.is_none() || !current.contains(&(*key, None)))
        });
        faults.dedup_by_key(|((key, _), _)| *key);
        let stuck = faults.into_iter().filter_map(|((key, _), (_, fault))| {
            Some(StuckProcess { vm: key.subject.vm()?, epoch: key.epoch, fault: fault.clone() })
        });
        stuck.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{Epoch, VmId};

    #[test]
    fn a_fault_is_shown_once_it_has_lasted_and_until_its_step_succeeds_or_is_no_longer_due() {
        let key = ProcessKey::vm(VmId(7), Epoch(2));
        let (pause, hang) = ((key, Some("pause it")), (key, None));
        let (mut faults, start) = (Faults::default(), Instant::now());
        let shown = |faults: &mut Faults, seconds, current: &[Attempt]| {
            let lasting =
                faults.lasting(start + Duration::from_secs(seconds), &current.iter().copied().collect());
            Vec::from_iter(lasting.into_iter().map(|process| process.fault))
        };
        faults.record(start, pause, Some("first".to_owned()));
        faults.record(start + PATIENCE / 2, pause, Some("second".to_owned()));
        assert_eq!(shown(&mut faults, 9, &[pause]), []);
        assert_eq!(
            shown(&mut faults, 10, &[pause]),
            [ProcessFault::Fails { text: "pause it: first".to_owned() }]
        );
        assert_eq!(shown(&mut faults, 11, &[pause, hang]), []);
        assert_eq!(shown(&mut faults, 21, &[pause, hang]), [ProcessFault::Hangs]);
        faults.record(start, pause, None);
        assert_eq!(shown(&mut faults, 22, &[pause]), []);
        faults.record(start, pause, Some("third".to_owned()));
        assert_eq!(shown(&mut faults, 23, &[]), []);
    }
}
