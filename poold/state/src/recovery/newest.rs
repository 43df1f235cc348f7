//! What an older state that is recovered takes over from the newest one that is known: where copies are, how large volumes have become,
//! and what was done since.

use super::{RecoveryError, Work};
use crate::{
    command::{Command, VolumeCommand},
    state::{EpochStart, Event, EventKind, IsrMember, Position, SnapshotState, Volume, VolumeWork},
};
use std::collections::BTreeSet;
use types::{Epoch, Sequence, StoreId, VolumeId};

/// Events about volumes that the recovered state does not know: the others are in the hosts' lists.
const UNKNOWN_EVENTS_MAX: usize = 256;

/// What has become of something that an older state waits for.
enum Fate {
    /// It is still to be done.
    Waits,
    /// It was done, at this place in the order of the writes.
    Done(Position),
    /// Nobody knows, or it was given up.
    Unknown,
}

impl Work<'_> {
    /// Which copies are in sync is a fact of the disks, whatever state is recovered: an older one names copies that have missed what was
    /// written since, or were freed when the volume moved away.
    pub(super) fn keep_copies(&mut self) {
        let before = self.state.revision;
        let Some(newest) = self.recovery.newest.filter(|newest| newest.revision > before) else { return };
        for id in self.state.hosts.keys().copied().collect::<Vec<_>>() {
            if let (Some(host), Some(now)) = (self.state.hosts.get_mut(&id), newest.hosts.get(&id)) {
                host.incarnation.clone_from(&now.incarnation);
            }
        }
        for id in self.state.disks.keys().copied().collect::<Vec<_>>() {
            if let (Some(disk), Some(now)) = (self.state.disks.get_mut(&id), newest.disks.get(&id)) {
                disk.incarnation.clone_from(&now.incarnation);
            }
        }
        for now in newest.volumes.values() {
            // Disks that were added since are not known, and a move from one disk of a host to another is not under way.
            let mut hosts = BTreeSet::new();
            let members = now.isr.iter().map(|member| member.store);
            let mut replicas: Vec<StoreId> = members.chain(now.replicas.iter().copied()).collect();
            let mut seen = BTreeSet::new();
            replicas.retain(|store| {
                let host = self.state.store(*store).filter(|it| it.host.is_member()).map(|it| it.host.id);
                seen.insert(*store) && host.is_some_and(|host| hosts.insert(host))
            });
            replicas.sort_unstable();
            let here = |member: &&IsrMember| replicas.contains(&member.store);
            let isr: Vec<IsrMember> = now.isr.iter().filter(here).cloned().collect();
            let left_out: Vec<IsrMember> = now.left_out.iter().filter(here).cloned().collect();
            let known = self.state.volumes.get_mut(&now.id);
            let Some(volume) = known.filter(|volume| !isr.is_empty() && volume.epoch <= now.epoch) else {
                continue;
            };
            volume.unclaimed_at.clone_from(&now.unclaimed_at);
            volume.unclaimed_at.retain(|store| !replicas.contains(store));
            (volume.replicas, volume.isr, volume.left_out) = (replicas, isr, left_out);
            volume.isr_version = volume.isr_version.max(now.isr_version).next();
            volume.chosen = now.chosen.filter(|chosen| volume.replicas.contains(chosen));
            volume.chosen_half_made = now.chosen_half_made && volume.chosen.is_some();
            if volume.chosen.is_some() {
                // What the others hold may be of another course of things, so nothing of before is compared.
                volume.epoch_history = vec![EpochStart { epoch: volume.epoch, start_seq: None }];
            }
        }
    }

    /// Snapshots, reverts and clones that this state still waits for may have been done since, and written to: nothing is done twice. What
    /// became of one is in the newest state. Where that is not known, the work is given up: a snapshot is deleted, and what a clone holds
    /// stays unclaimed.
    pub(super) fn end_work(&mut self) -> Result<(), RecoveryError> {
        for id in self.state.volumes.keys().copied().collect::<Vec<_>>() {
            while let Some(volume) = self.state.volumes.get(&id)
                && let Some(work) = self.state.work_for(volume)
            {
                let epoch = volume.epoch;
                let problem = "the pool was recovered, and it may have been done before".to_owned();
                let given_up = VolumeCommand::VolumeWorkFailed { volume: id, epoch, work, problem };
                let done = |at| VolumeCommand::VolumeWorkDone { volume: id, epoch, work, at };
                let command = match self.fate_of(id, work) {
                    Fate::Waits => break,
                    Fate::Done(at) => done(at),
                    Fate::Unknown => given_up,
                };
                self.apply(Command::Volume(command), self.recovery.now_ms)?;
            }
        }
        Ok(())
    }

    fn fate_of(&self, id: VolumeId, work: VolumeWork) -> Fate {
        let nowhere = Position { epoch: Epoch(0), sequence: Sequence(0) };
        let Some(newest) = self.recovery.newest else {
            // Deleting once more harms nobody.
            return if matches!(work, VolumeWork::DeleteSnapshot { .. }) {
                Fate::Waits
            } else {
                Fate::Unknown
            };
        };
        let Some(volume) = newest.volumes.get(&id) else { return Fate::Waits };
        let snapshot = |id| newest.snapshots.get(&id);
        match work {
            VolumeWork::Revert { .. } | VolumeWork::Clone { .. } => match volume.rewriting {
                Some(rewriting) if rewriting.work == work => Fate::Waits,
                _ => Fate::Done(nowhere),
            },
            VolumeWork::Snapshot { snapshot: id } => match snapshot(id).map(|it| (it.taken_at(), it.state)) {
                Some((Some(at), _)) => Fate::Done(at),
                Some((None, SnapshotState::Taking { .. })) => Fate::Waits,
                _ => Fate::Unknown,
            },
            VolumeWork::DeleteSnapshot { snapshot: id } if snapshot(id).is_none() => Fate::Done(nowhere),
            VolumeWork::DeleteSnapshot { .. } => Fate::Waits,
        }
    }

    /// Volumes that have grown since stay as large: what was written beyond their old end would be cut off without a word.
    pub(super) fn keep_sizes(&mut self) {
        let Some(newest) = self.recovery.newest else { return };
        for grown in newest.volumes.values() {
            if let Some(volume) = self.state.volumes.get_mut(&grown.id).filter(|it| it.size < grown.size) {
                volume.size = grown.size;
            }
        }
    }

    /// Volumes that were opened since this state have data. Where a store has none of it, it has lost its copy, and is no blank one.
    pub(super) fn keep_openings(&mut self) {
        let Some(newest) = self.recovery.newest else { return };
        for opened in newest.volumes.values() {
            let started = opened.epoch_history.iter().filter(|epoch| epoch.start_seq.is_some());
            let mut history: Vec<EpochStart> = started.copied().collect();
            let Some(volume) = self.state.volumes.get_mut(&opened.id).filter(|_| !history.is_empty()) else {
                continue;
            };
            let Some(present) = volume.epoch_history.last().copied() else { continue };
            history.retain(|epoch| epoch.epoch < present.epoch);
            volume.epoch_history = history;
            volume.begin_epoch(present.epoch, present.start_seq);
        }
    }

    /// Says which volumes are newer than this state, as far as this host has heard of them.
    pub(super) fn name_unknown(&mut self) {
        let Some(newest) = self.recovery.newest else { return };
        let unknown = newest.volumes.values().filter(|volume| !self.state.volumes.contains(&volume.id));
        let describe = |volume: &Volume| {
            let hosts: Vec<String> = volume.replicas.iter().map(|store| newest.store_name(*store)).collect();
            (volume.name.clone(), format!("{}, {} at {}", volume.id, volume.size, hosts.join(", ")))
        };
        self.losses.unknown_volumes = unknown.map(describe).collect();
        let unknown = newest.vms.values().filter(|vm| !self.state.vms.contains(&vm.id));
        self.losses.unknown_vms = unknown.map(|vm| vm.name.clone()).collect();
        for (ordinal, (name, place)) in (1..).zip(self.losses.unknown_volumes.iter().take(UNKNOWN_EVENTS_MAX))
        {
            self.state.events.push(Event {
                revision: self.state.revision,
                ordinal,
                time_ms: self.recovery.now_ms,
                kind: EventKind::VolumeChanged,
                object: format!("volume {name}"),
                message: format!(
                    "newer than the recovered state, which does not know it; its data stays: {place}"
                ),
            });
        }
    }
}
