//! The steps of a simulated migration's processes around its commit.

use crate::{
    vm::{Stage, Victim},
    world::World,
};
use migrate::{
    TargetPhase,
    moment::Moment,
    source::{SourceCommand, SourceEvent},
};
use pool_state::{command::LastSequence, state::VolumeHandover};
use storage::owner::ActivationStart;
use types::{Epoch, HostId, MigrationId};

impl World {
    /// Returns whether the migration source agrees to stay paused until the pool has committed or aborted the
    /// migration.
    pub(crate) fn agrees_to_commit(&mut self, id: MigrationId) -> bool {
        let now = Moment(self.now);
        let Some(key) = self.links.get(&id).map(|link| link.source) else { return false };
        let part = self.machines.get_mut(&key).and_then(|machine| machine.outgoing(id));
        part.is_some_and(|part| {
            let answers = part.source.handle(now, SourceEvent::CommitProposed);
            answers.contains(&SourceCommand::AnswerCommitProposed(Ok(())))
        })
    }

    /// Activates the guest on the target after the pool has committed the migration.
    ///
    /// # Panics
    /// Panics if the guest's state on the target is incomplete or differs from the source.
    pub(crate) fn arrive(&mut self, host: HostId, id: MigrationId) {
        let Some((key, left)) = self.links.get(&id).map(|link| (link.target, link.memory.clone())) else {
            return;
        };
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let memory = machine.memory.clone();
        let Some(part) = machine
            .incoming(id)
            .filter(|part| matches!(part.stage, Stage::Receiving | Stage::AwaitingVolumes))
        else {
            return;
        };
        if matches!(part.stage, Stage::Receiving) {
            assert!(
                matches!(part.target.phase(), TargetPhase::Ready { .. }),
                "{id} was committed before everything was at its target"
            );
            assert_eq!(left.first_difference(&memory), None, "{id} was committed, and memory differs");
        }
        part.stage = Stage::Activating;
        if self.planned_fault.is_some_and(|(_, victim)| victim == Victim::Arrival) {
            self.planned_fault = None;
            return machine.die();
        }
        machine.start_opening_disks();
        let Some(migration) = self.state.migrations.get(&id).cloned() else { return };
        for handed in &migration.handed {
            let start = match migration.handed_over() {
                Some(VolumeHandover::Reopened) => ActivationStart::Recover,
                Some(VolumeHandover::Continued) | None => ActivationStart::Handover { last: handed.last },
            };
            self.own_disk(host, handed.volume, start);
        }
        self.inject_departure_fault(id);
    }

    /// Reclaims a guest's disks on the migration source after the pool has returned the guest to it.
    pub(crate) fn take_back(&mut self, host: HostId, id: MigrationId) {
        let Some(key) = self.links.get(&id).map(|link| link.source) else { return };
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let Some(part) = machine.outgoing(id).filter(|part| !part.takes_back) else { return };
        part.takes_back = true;
        let last = part.last.clone();
        machine.start_opening_disks();
        for LastSequence { volume, sequence: last } in last {
            let epoch = self.state.volumes.get(&volume).map_or(0, |volume| volume.epoch.0);
            let never = Epoch(epoch.saturating_sub(1));
            self.own_disk(host, volume, ActivationStart::Reclaim { last, never });
        }
    }
}
