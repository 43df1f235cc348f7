//! Live migration in the pool's state machine: one handler for each phase and for each way a migration can end.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_length, ownership::EpochStartKind, truncate_text},
    command::LastSequence,
    limits::{ADDRESS_BYTES_MAX, MIGRATION_CONNECTIONS_MAX, MIGRATIONS_MAX, MOVE_QUEUED_MS, ROUNDS_MAX},
    outcome::Outcome,
    rejection::{Field, Rejection},
    state::{
        AbortProof, CertificateFingerprint, EventKind, Intent, Migration, MigrationCause, MigrationOptions,
        MigrationOutcome, MigrationPhase, MigrationRecord, TargetChoice, TargetEndpoint, TaskKind, TaskState,
        Vm,
    },
};
use types::{HostId, MigrationId, Sequence, VmId, VolumeId};

impl Migration {
    /// Returns whether retrying a rejected migration commit is pointless, so that the guest must not be kept paused for
    /// a retry.
    #[must_use]
    pub fn is_permanent_commit_rejection(refused: &Rejection) -> bool {
        // `WrongPhase` is transient: the source's report that it started copying may still be in flight.
        // `MigrationEnded` is excluded because such a migration needs no abort.
        !matches!(refused, Rejection::WrongPhase { .. } | Rejection::MigrationEnded { .. })
    }
}

impl Change<'_> {
    pub(crate) fn start_migration(
        &mut self,
        id: VmId,
        target: Option<HostId>,
        options: MigrationOptions,
    ) -> Applied {
        let outcome = self.create_migration(id, target, options, MigrationCause::Operator)?;
        // A manual migration overrides the VM's placement, so cancel its return to the host that it was drained from.
        self.vm_mut(id)?.home = None;
        Ok(outcome)
    }

    /// Creates a migration. If a concurrency limit is reached, an operator's migration is queued, while the planner's
    /// is rejected and proposed again later.
    pub(crate) fn create_migration(
        &mut self,
        id: VmId,
        target: Option<HostId>,
        options: MigrationOptions,
        cause: MigrationCause,
    ) -> Applied {
        let connections = u64::from(options.connections);
        crate::apply::check_range(Field::Connections, connections, 0, MIGRATION_CONNECTIONS_MAX.into())?;
        if let Some(blocker) = self.state.migration_blockers(id, target).into_iter().next() {
            return Err(blocker);
        }
        if let Some(blocker) = self.state.option_blockers(id, &options).into_iter().next() {
            return Err(blocker);
        }
        let vm = self.state.vm(id)?;
        let source = vm.placement.ok_or_else(|| self.state.without_host(vm))?;
        let (vm_name, from_epoch, source_process) = (vm.name.clone(), vm.epoch, vm.process_epoch());
        let (target, choice) = match target {
            Some(target) => (target, TargetChoice::Caller),
            None => (self.state.migration_target(id)?, TargetChoice::Pool),
        };
        let exceeded = self.state.exceeded_migration_limits(source, target).into_iter().next();
        let (phase, duration_ms, why) = match (exceeded, cause) {
            (None, _) => {
                (MigrationPhase::Intent, self.state.settings.timing.migration_step_ms, String::new())
            }
            (Some(limit), MigrationCause::Operator) => {
                self.check_queue()?;
                (MigrationPhase::Queued, MOVE_QUEUED_MS, format!("; it waits: {limit}"))
            }
            (Some(limit), _) => return Err(limit),
        };
        let migration = MigrationId(self.index);
        let task = self.create_task(TaskKind::VmMigrate { migration }, id, Some(source), duration_ms);
        self.forget_ended_migrations();
        let message = format!(
            "migrating vm {vm_name} from host {} to host {}{why}",
            self.state.host_name(source),
            self.state.host_name(target)
        );
        self.state.migrations.insert(
            migration,
            Migration {
                id: migration,
                vm: id,
                vm_name,
                source,
                target,
                choice,
                options,
                cause,
                from_epoch,
                source_process,
                handed: Vec::new(),
                handover: None,
                has_source_ended: false,
                phase,
                outcome: MigrationOutcome::Running,
                error: None,
                task,
                source_fingerprint: None,
                target_endpoint: None,
                created_ms: self.time_ms,
                deadline_ms: self.time_ms.saturating_add(duration_ms),
                ended_ms: None,
                record: None,
            },
        );
        self.vm_mut(id)?.intent = Some(Intent { migration });
        self.event(EventKind::Migration, format!("migration {migration}"), message);
        Ok(Outcome::Migration { migration, task })
    }

    pub(crate) fn migration_source_ready(
        &mut self,
        id: MigrationId,
        fingerprint: CertificateFingerprint,
    ) -> Applied {
        self.check_phase(id, &[MigrationPhase::Intent])?;
        self.migration_mut(id)?.source_fingerprint = Some(fingerprint);
        self.migration_outcome(id)
    }

    pub(crate) fn migration_prepared(&mut self, id: MigrationId, endpoint: &TargetEndpoint) -> Applied {
        self.check_phase(id, &[MigrationPhase::Intent])?;
        check_length(Field::Address, endpoint.address.as_bytes(), ADDRESS_BYTES_MAX)?;
        self.migration_mut(id)?.target_endpoint = Some(endpoint.clone());
        self.enter_phase(id, MigrationPhase::Prepared)
    }

    pub(crate) fn migration_copying(&mut self, id: MigrationId) -> Applied {
        self.check_phase(id, &[MigrationPhase::Prepared])?;
        self.enter_phase(id, MigrationPhase::Copying)
    }

    pub(crate) fn migration_paused(&mut self, id: MigrationId) -> Applied {
        self.check_phase(id, &[MigrationPhase::Copying])?;
        self.enter_phase(id, MigrationPhase::Paused)
    }

    pub(crate) fn migration_commit(&mut self, id: MigrationId, last_sequences: &[LastSequence]) -> Applied {
        self.check_phase(id, &[MigrationPhase::Copying, MigrationPhase::Paused])?;
        let migration = self.state.migration(id)?;
        if migration.is_aborting() {
            // A source that waits for the commit never releases the guest.
            return self.withdraw(id, AbortProof::Refused, "");
        }
        let vm = migration.vm;
        let last_sequences = self.free_unplugged_at_commit(vm, last_sequences)?;
        check_sequences(id, self.state.vm(vm)?, &last_sequences)?;
        self.migration_mut(id)?.handover = None;
        self.place_on_target(id, &last_sequences, &EpochStartKind::Live(&last_sequences))
    }

    pub(super) fn place_on_target(
        &mut self,
        id: MigrationId,
        last: &[LastSequence],
        start: &EpochStartKind<'_>,
    ) -> Applied {
        let handed = self.handed_volumes(last)?;
        let migration = self.migration_mut(id)?;
        (migration.handed, migration.phase) = (handed, MigrationPhase::Committed);
        let (vm, target) = (migration.vm, migration.target);
        self.place(vm, target, start)?;
        let task = self.state.migration(id)?.task;
        if let Some(task) = self.state.tasks.get_mut(&task) {
            task.executor = Some(target);
        }
        self.enter_phase(id, MigrationPhase::Committed)
    }

    pub(crate) fn migration_abort(&mut self, id: MigrationId, reason: &str) -> Applied {
        let migration = self.state.migration(id)?;
        if migration.is_aborting() {
            return Err(Rejection::WrongPhase { migration: id, phase: migration.phase });
        }
        self.abort(id, MigrationOutcome::Failed, truncate_text(reason))
    }

    pub(crate) fn cancel_migration(&mut self, id: MigrationId) -> Applied {
        let reason = format!("cancelled by {}", self.principal);
        self.abort(id, MigrationOutcome::Cancelled, reason)
    }

    fn abort(&mut self, id: MigrationId, outcome: MigrationOutcome, reason: String) -> Applied {
        let migration = self.state.migration(id)?;
        if migration.is_committed() {
            return Err(Rejection::AlreadyCommitted { migration: id });
        }
        if !migration.is_running() {
            return Err(Rejection::MigrationEnded { migration: id });
        }
        self.abandon_migration(id, outcome, reason)?;
        self.migration_outcome(id)
    }

    pub(crate) fn migration_done(&mut self, id: MigrationId, record: Option<&MigrationRecord>) -> Applied {
        let migration = self.state.migration(id)?;
        if migration.outcome == MigrationOutcome::Done && migration.record.is_none() {
            // The migration was marked as done before its statistics record arrived; store the record now.
            self.migration_mut(id)?.record = record.map(truncate_record);
            return self.migration_outcome(id);
        }
        self.check_phase(id, &[MigrationPhase::Committed])?;
        self.finish_migration(id, record)?;
        self.migration_outcome(id)
    }

    /// Completes a committed migration whose VM is running on the target host.
    pub(crate) fn finish_migration(
        &mut self,
        id: MigrationId,
        record: Option<&MigrationRecord>,
    ) -> Result<(), Rejection> {
        let migration = self.state.migration(id)?;
        let vm = self.state.vm(migration.vm)?;
        if !vm.is_reported_running() {
            self.set_running(migration.vm)?;
        }
        self.migration_mut(id)?.record = record.map(truncate_record);
        self.end_migration(id, MigrationPhase::Done, MigrationOutcome::Done, None)
    }

    /// Ends a migration that can't continue. Before the commit, the VM keeps running on the source; after it, the VM
    /// belongs to the target, where it may already be running. An armed migration ends only later.
    pub(crate) fn abandon_migration(
        &mut self,
        id: MigrationId,
        outcome: MigrationOutcome,
        reason: String,
    ) -> Result<(), Rejection> {
        let migration = self.state.migration(id)?;
        if !migration.is_running() {
            return Ok(());
        }
        let arrived = self.state.vm(migration.vm)?.is_reported_running() && !self.state.is_filling(migration);
        match migration.is_committed() {
            true if arrived => self.finish_migration(id, None),
            true => self.end_migration(id, MigrationPhase::Committed, MigrationOutcome::Failed, Some(reason)),
            false if migration.is_armed() => self.request_abort(id, outcome, reason),
            false => self.end_migration(id, MigrationPhase::Aborted, outcome, Some(reason)),
        }
    }

    pub(crate) fn end_migration(
        &mut self,
        id: MigrationId,
        phase: MigrationPhase,
        outcome: MigrationOutcome,
        error: Option<String>,
    ) -> Result<(), Rejection> {
        let time_ms = self.time_ms;
        let migration = self.migration_mut(id)?;
        migration.phase = phase;
        migration.outcome = outcome;
        migration.error.clone_from(&error);
        migration.ended_ms = Some(time_ms);
        let (vm, task) = (migration.vm, migration.task);
        if let Some(vm) = self.state.vms.get_mut(&vm) {
            vm.intent = None;
        }
        let message = match &error {
            Some(error) => format!("{}: {error}", outcome.as_str()),
            None => outcome.as_str().to_owned(),
        };
        self.event(EventKind::Migration, format!("migration {id}"), message);
        let state = match outcome {
            MigrationOutcome::Cancelled => TaskState::Cancelled,
            MigrationOutcome::Failed => TaskState::Failed { problem: error.unwrap_or_default() },
            MigrationOutcome::Done | MigrationOutcome::Running => TaskState::Done,
        };
        self.end_task(task, state);
        Ok(())
    }

    pub(crate) fn check_phase(&self, id: MigrationId, allowed: &[MigrationPhase]) -> Result<(), Rejection> {
        let migration = self.state.migration(id)?;
        if !migration.is_running() {
            return Err(Rejection::MigrationEnded { migration: id });
        }
        if !allowed.contains(&migration.phase) {
            return Err(Rejection::WrongPhase { migration: id, phase: migration.phase });
        }
        Ok(())
    }

    /// Returns the time limit for copying a VM's memory. The setting applies to each 64 GiB.
    pub(crate) fn memory_copy_ms(&self, id: VmId) -> Result<u64, Rejection> {
        let shares = self.state.vm(id)?.running_spec().memory.0.div_ceil(64 << 30);
        let shares = if self.state.replays(OldRule::FixedCopyTimeout) { 1 } else { shares };
        Ok(self.state.settings.timing.migration_copy_ms.saturating_mul(shares))
    }

    /// Advances a migration to `phase` and sets that phase's deadline.
    pub(crate) fn enter_phase(&mut self, id: MigrationId, phase: MigrationPhase) -> Applied {
        let timing = self.state.settings.timing;
        let duration_ms = match phase {
            MigrationPhase::Copying => self.memory_copy_ms(self.state.migration(id)?.vm)?,
            _ => timing.migration_step_ms,
        };
        self.migration_mut(id)?.phase = phase;
        self.set_migration_deadline(id, duration_ms)?;
        self.event(EventKind::Migration, format!("migration {id}"), phase.to_string());
        self.migration_outcome(id)
    }

    /// Sets a migration's deadline for post-copy: once the VM runs on the target, the remaining pages get the full
    /// pre-copy timeout.
    pub(crate) fn set_post_copy_deadline(&mut self, id: MigrationId) -> Result<(), Rejection> {
        self.set_migration_deadline(id, self.memory_copy_ms(self.state.migration(id)?.vm)?)
    }

    /// Sets the deadline for a migration's final step, reporting its record. Called once the VM runs on the target with
    /// all its memory.
    pub(crate) fn set_final_step_deadline(&mut self, id: MigrationId) -> Result<(), Rejection> {
        self.set_migration_deadline(id, self.state.settings.timing.migration_step_ms)
    }

    fn set_migration_deadline(&mut self, id: MigrationId, duration_ms: u64) -> Result<(), Rejection> {
        let deadline_ms = self.time_ms.saturating_add(duration_ms);
        let migration = self.migration_mut(id)?;
        migration.deadline_ms = deadline_ms;
        let task = migration.task;
        if let Some(task) = self.state.tasks.get_mut(&task) {
            task.deadline_ms = deadline_ms;
        }
        Ok(())
    }

    pub(crate) fn migration_outcome(&self, id: MigrationId) -> Applied {
        Ok(Outcome::Migration { migration: id, task: self.state.migration(id)?.task })
    }

    fn forget_ended_migrations(&mut self) {
        let surplus = (self.state.migrations.len() + 1).saturating_sub(MIGRATIONS_MAX);
        let old: Vec<MigrationId> = self
            .state
            .migrations
            .values()
            .filter(|migration| !migration.is_running())
            .map(|migration| migration.id)
            .take(surplus)
            .collect();
        for id in old {
            self.state.migrations.remove(&id);
        }
    }
}

/// Checks that a migration's commit command has exactly one last write sequence number for each disk of the running VM,
/// and none for any other volume.
fn check_sequences(id: MigrationId, vm: &Vm, last_sequences: &[LastSequence]) -> Result<(), Rejection> {
    let mismatch = |volume| Rejection::LastSequenceMismatch { migration: id, volume };
    let disks: Vec<VolumeId> = vm.running_spec().volumes().collect();
    for disk in &disks {
        if last_sequences.iter().filter(|last| last.volume == *disk).count() != 1 {
            return Err(mismatch(*disk));
        }
    }
    // Reject an entry for a volume that isn't one of the VM's disks, or with a sequence number so high that the next
    // could overflow. No real writer comes near the 64-bit limit.
    let wrong = |last: &&LastSequence| !disks.contains(&last.volume) || last.sequence > Sequence::MAX;
    match last_sequences.iter().find(wrong) {
        Some(last) => Err(mismatch(last.volume)),
        None => Ok(()),
    }
}

fn truncate_record(record: &MigrationRecord) -> MigrationRecord {
    let mut record = record.clone();
    let surplus = record.per_round.len().saturating_sub(ROUNDS_MAX);
    record.per_round.drain(..surplus);
    record.memory_hash = truncate_text(&record.memory_hash);
    record
}
