//! Simulated handovers: the guest runs on the target before the commit, and real owners pass its disks on.

use super::DRAIN_TIMEOUT;
use crate::{
    vm::{Key, MigrationPause, Stage, Victim},
    world::World,
};
use migrate::{ClosedVolumes, PausedVm, ResumedParts, source::SourceEvent, target::TargetEvent};
use storage::owner::ActivationStart;
use storage::simulation::owner::{Command, CommandId, Input, Reply};
use types::{HostId, MigrationId, Sequence, process::HandoverPhase};

impl World {
    /// Returns the number of guests that a target has resumed without waiting for the commit.
    #[must_use]
    pub fn vms_handed_over(&self) -> usize {
        self.handed_over
    }

    /// Offers the handovers of a host, unless a planned fault is meant for a commit.
    pub(crate) fn offer_handovers(&mut self, host: HostId) {
        if matches!(self.planned_fault, Some((_, Victim::Arrival | Victim::Departure))) {
            return;
        }
        let allowed =
            self.state.running_migrations().filter(|it| it.target == host && self.state.allows_handover(it));
        for id in allowed.map(|it| it.id).collect::<Vec<_>>() {
            self.tell_target(id, TargetEvent::HandoverPermitted);
        }
    }

    pub(super) fn pause_for_handover(&mut self, key: Key) -> SourceEvent {
        let (since, drain) = (self.now, CommandId(self.fresh()));
        let machine = self.machines.get_mut(&key).expect("the source exists");
        machine.held = Some(MigrationPause { since, drain, draining: Default::default(), last: Vec::new() });
        let last_sequences = machine.disks.iter().map(|disk| (*disk, Sequence(0))).collect();
        SourceEvent::Paused(PausedVm { last_sequences, ..PausedVm::default() })
    }

    pub(super) fn advance_handovers(&mut self) {
        for (id, source, target) in
            self.links.iter().map(|(id, it)| (*id, it.source, it.target)).collect::<Vec<_>>()
        {
            self.close_volumes(id, source);
            self.take_guest(id, target);
        }
    }

    fn close_volumes(&mut self, id: MigrationId, key: Key) -> Option<()> {
        let machine = self.machines.get_mut(&key)?;
        let (host, disks) = (machine.host, machine.disks.clone());
        let MigrationPause { since, drain, .. } = *machine.held.as_ref()?;
        let part = machine.outgoing(id)?;
        part.source.progress().handover.filter(|it| it.awaits_volumes())?;
        if !std::mem::replace(&mut part.is_closing, true) {
            let own = disks.iter().filter(|disk| self.processes.get(disk).is_some_and(|it| it.host == host));
            self.queue
                .extend(own.map(|disk| (*disk, Input::Command { id: drain, command: Command::HandOver })));
            self.run();
        }
        let closed = disks.iter().map(|disk| match self.processes.get(disk)?.replies.get(&drain)? {
            Reply::HandedOver(Ok(owner)) => Some((*disk, owner.last)),
            _ => None,
        });
        let closed = closed
            .collect::<Option<_>>()
            .map(|last_sequences| ClosedVolumes { last_sequences, owners: Vec::new() });
        if closed.is_some() || self.now >= since + DRAIN_TIMEOUT {
            self.tell_source(id, SourceEvent::VolumesClosed(closed));
        }
        Some(())
    }

    fn take_guest(&mut self, id: MigrationId, key: Key) -> Option<()> {
        let machine = self.machines.get_mut(&key)?;
        let (host, memory) = (machine.host, machine.memory.clone());
        let part = machine.incoming(id)?;
        let handover = part.target.handover()?.clone();
        if matches!(part.stage, Stage::Receiving) {
            part.stage = Stage::AwaitingVolumes;
            assert_eq!(self.links[&id].memory.first_difference(&memory), None, "{id} was handed over");
            self.handed_over += 1;
            self.tell_target(id, TargetEvent::Resumed(ResumedParts::default()));
        } else if matches!(part.stage, Stage::AwaitingVolumes) && handover.phase == HandoverPhase::Continued {
            // The simulation has one owner for each volume, so it must not replace a newer one.
            self.state.migrations.get(&id).filter(|it| it.is_running())?;
            part.stage = Stage::Activating;
            machine.start_opening_disks();
            for (disk, last) in handover.volumes.last_sequences {
                self.own_disk(host, disk, ActivationStart::Handover { last });
            }
        }
        Some(())
    }
}
