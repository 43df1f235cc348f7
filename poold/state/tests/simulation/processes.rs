//! Simulated VM processes, which carry out the reconciler's actions: boot, migrate and stop.

use super::host::{Key, Process};
use super::world::{Event, World};
use pool_state::{
    Command, PoolState,
    command::{LastSequence, MigrationCommand},
    reconcile::{HostAction, ObservedMigration},
    state::{TargetEndpoint, Vm},
};
use types::process::HandoverPhase;
use types::{
    CertificateFingerprint, MigrationId, ProcessKey, ProcessState, Sequence, Subject,
    process::{MemoryPhase, SourcePhase, TargetPhase},
};

/// How long a paused source waits for its commit to be proposed before it resumes the guest.
const DOWNTIME_MAX_MS: u64 = 1_000;

/// Converts a process key to the simulation's key. The simulation has only VM processes.
pub fn vm_key(process: ProcessKey) -> Key {
    match process.subject {
        Subject::Vm(vm) => (vm, process.epoch),
        Subject::Volume(volume) => panic!("{volume} has no process in this world"),
    }
}

/// Returns the process that must answer for an action to succeed.
fn addressee(state: &PoolState, action: &HostAction) -> Option<ProcessKey> {
    match action {
        HostAction::Pause { process }
        | HostAction::Resume { process }
        | HostAction::UpdateVolumes { process, .. }
        | HostAction::SetDevices { process, .. }
        | HostAction::SaveMemory { process }
        | HostAction::EndSave { process }
        | HostAction::UseMemory { process }
        | HostAction::WithdrawMigration { process, .. } => Some(*process),
        HostAction::PrepareIncoming { migration } | HostAction::ActivateIncoming { migration } => {
            Some(state.migrations.get(migration)?.target_key())
        }
        HostAction::StartOutgoing { migration }
        | HostAction::ProposeCommit { migration, .. }
        | HostAction::ReportCommitted { migration }
        | HostAction::ResumeAfterAbort { migration }
        | HostAction::TakeBack { migration } => Some(state.migrations.get(migration)?.source_key()),
        _ => None,
    }
}

impl World {
    /// Carries out a reconciler action on a host.
    pub fn act(&mut self, host: usize, action: HostAction) {
        let state = self.hosts[host].state.clone();
        if addressee(&state, &action).is_some_and(|process| self.hosts[host].hangs(vm_key(process))) {
            return;
        }
        match action {
            HostAction::Report(command) => self.propose(host, command),
            HostAction::Start { process } => self.spawn(host, process),
            HostAction::Destroy { process, .. } | HostAction::Stop { process, .. } => {
                self.hosts[host].processes.remove(&vm_key(process));
            }
            HostAction::Pause { process } => self.pause(host, process, true),
            HostAction::Resume { process } => self.pause(host, process, false),
            HostAction::UpdateVolumes { process, digest } => {
                if let Some(process) = self.hosts[host].processes.get_mut(&vm_key(process)) {
                    process.digest = Some(digest);
                }
            }
            HostAction::PrepareIncoming { migration } => self.prepare(host, &state, migration),
            HostAction::StartOutgoing { migration } => self.start_outgoing(host, &state, migration),
            HostAction::ProposeCommit { migration, .. } => self.propose_commit(host, &state, migration),
            HostAction::ReportCommitted { migration } => {
                self.set_source(host, &state, migration, SourcePhase::Done);
            }
            HostAction::ResumeAfterAbort { migration } => {
                self.set_source(host, &state, migration, SourcePhase::Aborted);
            }
            HostAction::ActivateIncoming { migration } => self.activate(host, &state, migration),
            HostAction::SetDevices { process, digest } => {
                if let Some(process) = self.hosts[host].processes.get_mut(&vm_key(process)) {
                    process.devices = Some(digest);
                }
            }
            // These actions are not simulated, since starting a VM preempts any work of a volume process.
            HostAction::CopySnapshot { .. }
            | HostAction::Scrub { .. }
            | HostAction::EndScrub { .. }
            | HostAction::SnapshotVm { .. }
            | HostAction::Work { .. } => {}
            HostAction::SaveMemory { process } => self.save_memory(host, &state, vm_key(process)),
            HostAction::EndSave { process } => self.end_save(host, vm_key(process)),
            HostAction::UseMemory { process } => self.use_memory(host, vm_key(process)),
            HostAction::WithdrawMigration { process, migration } => {
                self.withdraw(host, vm_key(process), migration)
            }
            HostAction::TakeBack { migration } => self.take_back(host, &state, migration),
        }
    }

    fn fence_of_new(&mut self, host: usize, vm: &Vm) -> u64 {
        let deadline_ms = self.hosts[host].lease.deadline_ns() / 1_000_000;
        match vm.is_lease_exempt() {
            true => u64::MAX,
            false if deadline_ms > self.now_ms => deadline_ms + self.rng.below(self.timing.fence_exit_ms),
            false => 0,
        }
    }

    fn spawn(&mut self, host: usize, process: ProcessKey) {
        let Some(state) = self.read(host) else { return };
        let key = vm_key(process);
        if !state.may_run(self.hosts[host].id, process) || self.hosts[host].processes.contains_key(&key) {
            return;
        }
        let Some(vm) = state.vms.get(&key.0) else { return };
        if state.is_cut_off(vm, self.hosts[host].id) {
            return state.relocate_stranded(vm).into_iter().for_each(|command| self.propose(host, command));
        }
        let fence_ms = self.fence_of_new(host, vm);
        let mut process = Process::new(ProcessState::Starting, fence_ms);
        if let Some(memory) = vm.memory_to_load() {
            process.begin_memory(memory.volume, MemoryPhase::Loading);
        }
        self.hosts[host].processes.insert(key, process);
        let (boot, delay) = (self.hosts[host].boot, self.rng.range(100, 1_500));
        self.after(delay, Event::Booted { host, boot, key });
    }

    /// Simulates a migration's source taking its VM's volumes back, which fails if the VM has meanwhile been active at
    /// the target's epoch.
    fn take_back(&mut self, host: usize, state: &PoolState, id: MigrationId) {
        let Some(migration) = state.migrations.get(&id) else { return };
        let (key, handed) = (vm_key(migration.source_key()), migration.to_epoch());
        let Some(now) = self.committed.vms.get(&key.0).map(|vm| (vm.epoch, vm.process_epoch())) else {
            return;
        };
        if self.hosts[host].cut {
            return;
        }
        if self.is_diskless(key.0) && self.active.get(&key.0).is_some_and(|last| *last == handed) {
            return self
                .violate(format!("I1: {} returns to its source, although it has run on the target", key.0));
        }
        let may_go_on =
            now == (handed.next(), key.1) && self.active.get(&key.0).is_none_or(|last| *last < handed);
        // The migration source reattaches the VM's volumes at their current epoch.
        let accepted = if may_go_on { self.volumes_accept(host, key, now.0) } else { Some(false) };
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        let Some(may_go_on) = accepted else { return };
        if may_go_on {
            process.held_by_migration = false;
            process.migration = Some(source_of(id, SourcePhase::Aborted));
            self.taken_back += 1;
        } else {
            process.state = Some(ProcessState::Failed);
        }
    }

    pub fn booted(&mut self, host: usize, key: Key) {
        let accepted = self.volumes_accept(host, key, key.1);
        let boot = self.hosts[host].boot;
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        if process.state != Some(ProcessState::Starting) {
            return;
        }
        match accepted {
            Some(true) => {
                process.state = Some(ProcessState::Running);
                self.loaded(host, key);
            }
            Some(false) => process.state = Some(ProcessState::Failed),
            // No replica is reachable. Simulate that the owner retries for a while and eventually gives up.
            None if self.rng.percent(15) => process.state = Some(ProcessState::Failed),
            None => self.after(500, Event::Booted { host, boot, key }),
        }
    }

    fn pause(&mut self, host: usize, process: ProcessKey, paused: bool) {
        if let Some(process) = self.hosts[host].processes.get_mut(&vm_key(process)) {
            process.operator_paused = paused;
        }
    }

    fn prepare(&mut self, host: usize, state: &PoolState, id: MigrationId) {
        let Some(migration) = state.migrations.get(&id) else { return };
        let (key, vm) = (vm_key(migration.target_key()), migration.vm);
        let Some(vm) = state.vms.get(&vm) else { return };
        if !self.hosts[host].processes.contains_key(&key) {
            let fence_ms = self.fence_of_new(host, vm);
            let mut process = Process::new(ProcessState::Incoming, fence_ms);
            let phase = TargetPhase::Listening;
            process.migration =
                Some(ObservedMigration::Target { migration: id, phase, error: String::new() });
            self.hosts[host].processes.insert(key, process);
        }
        let fingerprint = CertificateFingerprint([2; 32]);
        let endpoint = TargetEndpoint { address: "10.0.0.9:9".to_owned(), fingerprint };
        self.propose(
            host,
            Command::Migration(MigrationCommand::MigrationPrepared { migration: id, endpoint }),
        );
    }

    fn start_outgoing(&mut self, host: usize, state: &PoolState, id: MigrationId) {
        let Some(migration) = state.migrations.get(&id) else { return };
        let key = vm_key(migration.source_key());
        let boot = self.hosts[host].boot;
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        let known = process.migration.as_ref().is_some_and(|seen| seen.id() == id);
        if known || process.state != Some(ProcessState::Running) {
            return;
        }
        process.migration = Some(source_of(id, SourcePhase::Copying));
        (process.handover, process.has_missing_pages) = (None, false);
        let delay = self.rng.range(200, 3_000);
        self.after(delay, Event::Copied { host, boot, key });
    }

    pub fn copied(&mut self, host: usize, key: Key) {
        let Some(id) = self.phase_of(host, key, SourcePhase::Copying) else { return };
        let Some(migration) = self.committed.migrations.get(&id).cloned() else { return };
        let target = self.index_of(migration.target);
        let there = vm_key(migration.target_key());
        // Postpone sending the last memory pages until all of the guest's disk writes are acknowledged.
        let is_quiet = self.owners.get(&(host, key)).is_none_or(|owner| owner.is_quiet());
        // A source gives up after a few seconds if its writes stall.
        if !is_quiet && !self.rng.percent(1) {
            let boot = self.hosts[host].boot;
            return self.after(100, Event::Copied { host, boot, key });
        }
        let reaches = !self.hosts[host].cut && !self.hosts[target].cut && self.hosts[target].power;
        let listens = self.hosts[target].processes.get(&there).is_some_and(|process| {
            !process.held_by_migration
                && process.hang.is_none()
                && process.state == Some(ProcessState::Incoming)
                && process.migration.as_ref().is_some_and(|seen| seen.id() == id)
        });
        let ok = reaches && listens && is_quiet;
        if ok {
            if migration.options.policy.is_post_copy() {
                self.begin_post_copy(id, (host, key), (target, there));
            }
            self.hosts[target].target_phase(there, TargetPhase::Ready);
            self.hosts[target].dirty = true;
            let known = &self.hosts[target].state;
            if known.migrations.get(&id).is_some_and(|it| known.allows_handover(it)) && self.rng.percent(70) {
                return self.hand_over(id, (host, key), (target, there));
            }
        }
        let phase = if ok { SourcePhase::Paused } else { SourcePhase::Aborted };
        let boot = self.hosts[host].boot;
        if let Some(process) = self.hosts[host].processes.get_mut(&key) {
            process.held_by_migration = ok;
            process.migration = Some(source_of(id, phase));
        }
        self.after(DOWNTIME_MAX_MS, Event::DowntimeExpired { host, boot, key });
    }

    /// Releases the guest. Either of the source's two messages may be lost, and an operator may cancel just too late.
    fn hand_over(&mut self, id: MigrationId, source: (usize, Key), target: (usize, Key)) {
        let owner = self.owners.remove(&source).filter(|owner| owner.is_settled() && self.rng.percent(80));
        let phase = if owner.is_some() { HandoverPhase::Continued } else { HandoverPhase::Reopened };
        if let Some(process) = self.hosts[source.0].processes.get_mut(&source.1) {
            (process.held_by_migration, process.handover) = (true, Some(phase));
            process.migration = Some(source_of(id, SourcePhase::Done));
        }
        if self.has_faults && self.rng.percent(30) {
            self.commit(MigrationCommand::CancelMigration { migration: id }.into());
        }
        let Some(process) =
            self.hosts[target.0].processes.get_mut(&target.1).filter(|_| self.rng.percent(85))
        else {
            return;
        };
        process.handover = Some(HandoverPhase::Reopened);
        if self.committed.vms.get(&target.1.0).is_some_and(|vm| vm.spec.disks.is_empty()) {
            self.active.insert(target.1.0, target.1.1);
        }
        if let Some(owner) = owner.filter(|_| self.rng.percent(80)) {
            (process.state, process.handover) = (Some(ProcessState::Running), Some(phase));
            self.hosts[target.0].target_phase(target.1, TargetPhase::Resumed);
            self.owners.insert(target, owner);
        }
        // The target's daemon may be the last to learn of the outcome.
        if self.has_faults && self.rng.percent(20) {
            self.hosts[target.0].stalled_until_ms = self.now_ms + self.rng.range(500, 5_000);
        }
    }

    fn withdraw(&mut self, host: usize, key: Key, id: MigrationId) {
        let Some(process) = self.hosts[host].processes.get_mut(&key).filter(|it| it.handover.is_none())
        else {
            return;
        };
        match process.migration.as_ref().filter(|seen| seen.id() == id) {
            Some(ObservedMigration::Source { phase: SourcePhase::Copying | SourcePhase::Paused, .. }) => {
                process.held_by_migration = false;
                process.migration = Some(source_of(id, SourcePhase::Aborted));
            }
            Some(ObservedMigration::Target {
                phase: TargetPhase::Listening | TargetPhase::Ready, ..
            }) => self.hosts[host].target_phase(key, TargetPhase::Failed),
            _ => {}
        }
    }

    pub fn blackout(&mut self, host: usize, key: Key) {
        let Some(id) = self.phase_of(host, key, SourcePhase::Paused) else { return };
        if let Some(process) = self.hosts[host].processes.get_mut(&key) {
            process.held_by_migration = false;
            process.migration = Some(source_of(id, SourcePhase::Aborted));
        }
    }

    /// Returns the id of a VM process's outgoing migration, if that migration is in the `wanted` phase.
    fn phase_of(&self, host: usize, key: Key, wanted: SourcePhase) -> Option<MigrationId> {
        match &self.hosts[host].processes.get(&key)?.migration {
            Some(ObservedMigration::Source { migration, phase, .. }) if *phase == wanted => Some(*migration),
            _ => None,
        }
    }

    fn propose_commit(&mut self, host: usize, state: &PoolState, id: MigrationId) {
        let Some(migration) = state.migrations.get(&id) else { return };
        let key = vm_key(migration.source_key());
        let agrees = self.phase_of(host, key, SourcePhase::Paused) == Some(id)
            || self.phase_of(host, key, SourcePhase::CommitProposed) == Some(id);
        let Some(vm) = state.vms.get(&migration.vm).filter(|_| agrees) else { return };
        let last = |volume: types::VolumeId| LastSequence { volume, sequence: Sequence(1) };
        let last_sequences = vm.running_spec().volumes().map(last).collect();
        if let Some(process) = self.hosts[host].processes.get_mut(&key) {
            process.migration = Some(source_of(id, SourcePhase::CommitProposed));
        }
        self.propose(
            host,
            Command::Migration(MigrationCommand::MigrationCommit { migration: id, last_sequences }),
        );
    }

    fn set_source(&mut self, host: usize, state: &PoolState, id: MigrationId, phase: SourcePhase) {
        let Some(migration) = state.migrations.get(&id) else { return };
        if let Some(process) = self.hosts[host]
            .processes
            .get_mut(&vm_key(migration.source_key()))
            .filter(|it| it.handover.is_none())
        {
            // Keep the guest paused on the source unless the migration was aborted.
            process.held_by_migration = phase != SourcePhase::Aborted;
            process.migration = Some(source_of(id, phase));
        }
    }

    fn activate(&mut self, host: usize, state: &PoolState, id: MigrationId) {
        let Some(migration) = state.migrations.get(&id) else { return };
        let key = vm_key(migration.target_key());
        let boot = self.hosts[host].boot;
        if self.hosts[host].processes.get(&key).is_some_and(|it| it.held_by_migration) {
            return;
        }
        self.hosts[host].target_phase(key, TargetPhase::Activating);
        let delay = self.rng.range(5, 200);
        self.after(delay, Event::Activated { host, boot, key });
    }

    pub fn activated(&mut self, host: usize, key: Key) {
        let accepted = self.volumes_accept(host, key, key.1);
        let boot = self.hosts[host].boot;
        let paused =
            self.committed.vms.get(&key.0).is_some_and(|vm| vm.desired == pool_state::state::Desired::Paused);
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        if process.state != Some(ProcessState::Incoming) {
            return;
        }
        match accepted {
            Some(true) => {
                process.state = Some(ProcessState::Running);
                process.operator_paused = paused;
                self.hosts[host].target_phase(key, TargetPhase::Resumed);
            }
            Some(false) => self.hosts[host].target_phase(key, TargetPhase::Failed),
            None if self.rng.percent(15) => self.hosts[host].target_phase(key, TargetPhase::Failed),
            None => self.after(500, Event::Activated { host, boot, key }),
        }
    }
}

fn source_of(migration: MigrationId, phase: SourcePhase) -> ObservedMigration {
    // Report a dummy write sequence, since only a non-empty list shows that the source is ready. The simulation builds
    // the real list when it proposes the migration's commit.
    let last_sequences = vec![LastSequence { volume: types::VolumeId(0), sequence: Sequence(1) }];
    let (error, record) = (String::new(), None);
    ObservedMigration::Source { migration, phase, error, last_sequences, record }
}
