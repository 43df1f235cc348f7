//! Reconciliation of live migrations: the source's steps, the target's steps, and the return of a VM to its source
//! after the target fails.

use super::{
    action::{DestroyReason, HostAction},
    handover::{self, abort_with},
    local::HostReconciler,
    observed::{ObservedMigration, ObservedProcess},
    reports,
};
use crate::{
    command::{Command, MigrationCommand},
    state::{AbortProof, Desired, Host, Migration, MigrationPhase, Vm},
    workload::Workload,
};
use types::{
    MigrationId, ProcessKey, ProcessState, Subject, VmId,
    process::{SourcePhase, TargetPhase},
};

impl HostReconciler<'_> {
    fn migration_of(&self, vm: &Vm) -> Option<&Migration> {
        self.state.migrations.get(&vm.intent?.migration)
    }

    /// Returns whether `process` is needed by a running migration although the VM is not placed here: it is the target
    /// before the commit, or the source after it.
    pub(super) fn is_part_of_migration(&self, process: ProcessKey) -> bool {
        let Subject::Vm(vm) = process.subject else { return false };
        let migration = self.state.vms.get(&vm).and_then(|vm| self.migration_of(vm));
        migration.is_some_and(|migration| match migration.is_committed() {
            true => migration.source == self.me && process == migration.source_key(),
            false => migration.target == self.me && process == migration.target_key(),
        })
    }

    /// Returns the VM's outgoing migration from this host, if one is under way and not yet committed.
    pub(super) fn outgoing_migration(&self, workload: &Workload<'_>) -> Option<&Migration> {
        let migration = self.migration_of(workload.vm()?)?;
        (migration.is_under_way() && !migration.is_committed()).then_some(migration)
    }

    /// Returns this host's next action as the target of a migration that is not committed yet.
    pub(super) fn incoming(&self, migration: &Migration) -> Option<HostAction> {
        let id = migration.id;
        let preparing = migration.phase == MigrationPhase::Intent;
        let ended = |reason| Some(abort_with(migration, AbortProof::TargetEnded, reason));
        let Some(process) = self.process(migration.target_key()) else {
            if !preparing {
                return ended("the target's process vanished".to_owned());
            }
            let may_prepare = migration.source_fingerprint.is_some() && self.is_up();
            return may_prepare.then_some(HostAction::PrepareIncoming { migration: id });
        };
        if let Some(action) = handover::next(migration, process) {
            return Some(action);
        }
        let of_another = process.migration.as_ref().is_some_and(|seen| seen.id() != id);
        match &process.migration {
            // Remove a target process left over from an earlier migration attempt that used the same epochs.
            _ if of_another || (preparing && !process.is_live()) => Some(clear(process)),
            _ if !process.is_live() && !process.error.is_empty() => {
                ended(format!("the target's process ended: {}", process.error))
            }
            _ if !process.is_live() => ended("the target's process ended".to_owned()),
            _ if process.handover.is_some() => None,
            Some(ObservedMigration::Target { phase: TargetPhase::Failed, error, .. }) => {
                // The cause may lie with the source, whose own report comes only after it has resumed the guest.
                Some(abort_with(migration, AbortProof::Refused, format!("the target reported: {error}")))
            }
            _ => (preparing && self.is_up()).then_some(HostAction::PrepareIncoming { migration: id }),
        }
    }

    /// Appends the actions that a migration's source host must take next, before the commit. The source process must be
    /// alive.
    pub(super) fn sending(
        &self,
        migration: &Migration,
        process: &ObservedProcess,
        actions: &mut Vec<HostAction>,
    ) {
        let id = migration.id;
        let Some(ObservedMigration::Source { phase, error, last_sequences, .. }) =
            process.migration.as_ref().filter(|seen| seen.id() == id)
        else {
            actions.extend(before_sending(migration, process));
            return;
        };
        if let Some(action) = handover::next(migration, process) {
            return actions.push(action);
        }
        let gave_up = matches!(phase, SourcePhase::Aborted | SourcePhase::Lost);
        if migration.phase == MigrationPhase::Prepared && !gave_up {
            actions.push(report(MigrationCommand::MigrationCopying { migration: id }));
        }
        match phase {
            SourcePhase::Aborted | SourcePhase::Lost => {
                actions.push(abort_with(
                    migration,
                    AbortProof::Refused,
                    format!("the source gave up: {error}"),
                ));
            }
            // Don't propose the commit until the disks' last sequence numbers are known. A VM process of an older
            // release reports them shortly after it reports the pause.
            SourcePhase::Paused | SourcePhase::CommitProposed
                if last_sequences.is_empty() && self.has_disks(migration.vm) => {}
            SourcePhase::Paused | SourcePhase::CommitProposed => {
                let last_sequences = last_sequences.clone();
                actions.push(HostAction::ProposeCommit { migration: id, last_sequences });
            }
            // No action is needed in these phases. `Committed` and `Done` mean that the migration is committed, which
            // this host's copy of the pool state will show soon.
            SourcePhase::Copying | SourcePhase::Committed | SourcePhase::Done | SourcePhase::Unknown => {}
        }
    }

    fn has_disks(&self, vm: VmId) -> bool {
        self.state.vms.get(&vm).is_some_and(|vm| vm.running_spec().volumes().next().is_some())
    }

    /// Returns the source host's next action for a migration that the pool has committed.
    pub(super) fn sent(&self, migration: &Migration) -> Option<HostAction> {
        let id = migration.id;
        let process = self.process(migration.source_key()).filter(|process| process.is_live());
        let arrived = self.state.vms.get(&migration.vm).is_some_and(Vm::is_reported_running);
        let Some(process) = process else {
            if self.state.is_filling(migration) {
                let ended = MigrationCommand::MigrationSourceEnded { migration: id };
                return (!migration.has_source_ended).then(|| report(ended));
            }
            // The source process is gone, and the migration's statistics with it. Finish the migration without them
            // once the VM runs on the target.
            return arrived.then(|| report(MigrationCommand::MigrationDone { migration: id, record: None }));
        };
        match &process.migration {
            Some(ObservedMigration::Source { migration: seen, phase, record, .. }) if *seen == id => {
                let has_resumed = record.as_ref().is_some_and(|record| record.blackout_parts.resume > 0.0);
                match phase {
                    // The source has only stopped waiting for the target. Its memory is needed if that host is down.
                    SourcePhase::Done if !arrived && !has_resumed => None,
                    // A guest that was handed over resumes before its volumes are active.
                    SourcePhase::Done if !arrived && migration.handover.is_some() => None,
                    SourcePhase::Done => {
                        let record = record.clone();
                        Some(report(MigrationCommand::MigrationDone { migration: id, record }))
                    }
                    SourcePhase::Committed | SourcePhase::Unknown => None,
                    SourcePhase::Copying
                    | SourcePhase::Paused
                    | SourcePhase::CommitProposed
                    | SourcePhase::Aborted
                    | SourcePhase::Lost => Some(HostAction::ReportCommitted { migration: id }),
                }
            }
            _ => Some(HostAction::ReportCommitted { migration: id }),
        }
    }

    /// Returns the action that resumes a source process which has not yet learned that its migration was aborted or
    /// reclaimed.
    pub(super) fn unresolved(
        &self,
        workload: &Workload<'_>,
        process: &ObservedProcess,
    ) -> Option<HostAction> {
        let vm = workload.vm()?;
        let Some(ObservedMigration::Source { migration, phase, .. }) = &process.migration else {
            return None;
        };
        let gave_up = matches!(phase, SourcePhase::Aborted | SourcePhase::Lost);
        let was_given_back = self.state.migrations.get(migration).is_some_and(|migration| {
            migration.phase == MigrationPhase::Reclaimed && migration.source_key() == process.key
        });
        if was_given_back && vm.older_process == Some(process.key.epoch) && !gave_up {
            return Some(HostAction::TakeBack { migration: *migration });
        }
        let under_way = vm.intent.is_some_and(|intent| intent.migration == *migration);
        if !under_way && process.handover.is_some() {
            let problem = "the target of its migration failed after the switchover".to_owned();
            return Some(reports::failed(workload, vm, problem).into());
        }
        let resolved = gave_up || matches!(phase, SourcePhase::Done | SourcePhase::Unknown);
        // The VM is still placed on this host at the same epoch, so the migration was not committed. This holds even if
        // the pool state no longer lists the migration.
        (!under_way && !resolved).then_some(HostAction::ResumeAfterAbort { migration: *migration })
    }

    /// Returns the next action for a migration target process at the VM's current epoch. Such a process either belongs
    /// to a committed migration or is left over from another attempt.
    pub(super) fn arriving(&self, workload: &Workload<'_>, process: &ObservedProcess) -> Option<HostAction> {
        let Some(ObservedMigration::Target { migration, phase, error }) = &process.migration else {
            return Some(clear(process));
        };
        let committed = self
            .state
            .migrations
            .get(migration)
            .is_some_and(|migration| migration.is_committed() && migration.target_key() == process.key);
        match phase {
            _ if !committed => Some(clear(process)),
            // The target could not activate the volumes or start the guest.
            TargetPhase::Failed => {
                let problem = || format!("the target failed after the commit: {error}");
                let back = self.lost_on_arrival(workload);
                let report = back.or_else(|| Some(reports::failed(workload, workload.vm()?, problem())));
                report.map(HostAction::Report)
            }
            TargetPhase::Activating
            | TargetPhase::Filling
            | TargetPhase::Starved
            | TargetPhase::Resumed
            | TargetPhase::Unknown => None,
            TargetPhase::Listening | TargetPhase::Receiving | TargetPhase::Ready => {
                self.is_up().then_some(HostAction::ActivateIncoming { migration: *migration })
            }
        }
    }

    /// Returns the command that gives a VM back to its source if the target process ended after the commit but before
    /// running it. The source still has the guest's memory.
    pub(super) fn lost_on_arrival(&self, workload: &Workload<'_>) -> Option<Command> {
        let vm = workload.vm()?;
        let migration = self.migration_of(vm)?;
        let is_here = migration.target == self.me && vm.desired != Desired::Stopped;
        let may_go_back = is_here && self.state.obstacle_of_reclaim(migration).is_none();
        may_go_back
            .then_some(Command::Migration(MigrationCommand::MigrationReclaim { migration: migration.id }))
    }

    fn has_source(&self, migration: &Migration) -> bool {
        !migration.has_source_ended && self.state.hosts.get(&migration.source).is_some_and(Host::is_up)
    }

    /// Returns the report that a post-copy guest has all its pages, if the source's daemon can't make it.
    pub(super) fn filled(&self, vm: &Vm, process: &ObservedProcess) -> Option<HostAction> {
        let migration = self.state.filling_migration(vm).filter(|it| !self.has_source(it))?.id;
        let has_all = process.target_phase() == Some(TargetPhase::Resumed);
        has_all.then(|| report(MigrationCommand::MigrationDone { migration, record: None }))
    }

    /// Returns the reason why a post-copy guest on this host can never get its remaining memory, or `None` while it
    /// still can.
    pub(super) fn memory_lost(&self, process: &ObservedProcess) -> Option<String> {
        let Some(ObservedMigration::Target { migration, phase, error }) = &process.migration else {
            return None;
        };
        let migration = self.state.migrations.get(migration).filter(|it| it.is_running());
        let is_over = migration.is_none_or(|it| self.state.is_filling(it) && !self.has_source(it));
        match phase {
            // Treat missing pages as lost only after the migration has ended or its source is gone. Until then the
            // source process stays alive, however long post-copy takes.
            TargetPhase::Starved if is_over => {
                Some("the source of its migration ended before all of its memory was transferred".to_owned())
            }
            TargetPhase::Failed if process.state == Some(ProcessState::Running) => {
                Some(format!("its memory could not be transferred: {error}"))
            }
            _ => None,
        }
    }
}

impl ObservedProcess {
    /// Returns whether a post-copy guest is blocked on pages that only its source has.
    pub(super) fn is_starved(&self) -> bool {
        self.target_phase() == Some(TargetPhase::Starved)
    }

    /// Returns whether a migrated guest has resumed here, even if post-copy is incomplete.
    pub(super) fn has_arrived(&self) -> bool {
        matches!(
            self.target_phase(),
            Some(TargetPhase::Resumed | TargetPhase::Filling | TargetPhase::Starved)
        )
    }

    /// Returns whether the process is receiving a guest, or failed to receive one.
    pub(super) fn is_arriving(&self) -> bool {
        let receives = matches!(
            self.target_phase(),
            Some(
                TargetPhase::Listening
                    | TargetPhase::Receiving
                    | TargetPhase::Ready
                    | TargetPhase::Activating
                    | TargetPhase::Failed
            )
        );
        self.state == Some(ProcessState::Incoming) || (self.state == Some(ProcessState::Paused) && receives)
    }

    /// Returns whether the source of a migration has its guest and volumes again.
    pub(super) fn has_aborted(&self) -> bool {
        matches!(self.migration, Some(ObservedMigration::Source { phase: SourcePhase::Aborted, .. }))
    }

    pub(super) fn has_failed_as_target(&self) -> bool {
        self.target_phase() == Some(TargetPhase::Failed)
    }

    fn target_phase(&self) -> Option<TargetPhase> {
        match self.migration {
            Some(ObservedMigration::Target { phase, .. }) => Some(phase),
            Some(ObservedMigration::Source { .. }) | None => None,
        }
    }
}

/// Returns the source host's next action for a migration that has not started sending yet.
fn before_sending(migration: &Migration, process: &ObservedProcess) -> Option<HostAction> {
    let id = migration.id;
    match (migration.phase, process.certificate) {
        (MigrationPhase::Intent, Some(fingerprint)) => {
            let is_news = migration.source_fingerprint != Some(fingerprint);
            is_news.then(|| match process.can_hand_over {
                true => report(MigrationCommand::MigrationArm { migration: id, fingerprint }),
                false => report(MigrationCommand::MigrationSourceReady { migration: id, fingerprint }),
            })
        }
        (MigrationPhase::Intent, None) => None,
        (MigrationPhase::Prepared, _) => Some(HostAction::StartOutgoing { migration: id }),
        _ => Some(abort(id, "the source's process does not know of the migration".to_owned())),
    }
}

fn report(command: MigrationCommand) -> HostAction {
    HostAction::Report(Command::Migration(command))
}

fn abort(migration: MigrationId, reason: String) -> HostAction {
    report(MigrationCommand::MigrationAbort { migration, reason })
}

/// Returns the action that destroys a process left over from a migration attempt.
fn clear(process: &ObservedProcess) -> HostAction {
    HostAction::Destroy { process: process.key, reason: DestroyReason::MigrationEnded }
}
