//! Migrations: the source's part, the target's part, and the way back. Only VMs move with their memory.

use super::{
    action::{DestroyReason, HostAction},
    local::Local,
    observed::{ObservedMigration, ObservedProcess},
    reports,
};
use crate::{
    command::{Command, MigrationCommand},
    features::Feature,
    state::{Desired, Migration, MigrationPhase, Vm},
    workload::Workload,
};
use types::{
    MigrationId, ProcessKey, ProcessState, Subject, VmId,
    process::{SourcePhase, TargetPhase},
};

impl Local<'_> {
    fn migration_of(&self, vm: &Vm) -> Option<&Migration> {
        self.state.migrations.get(&vm.intent?.migration)
    }

    /// Whether a migration needs a process that the placement of its VM is not about.
    pub(super) fn is_part_of_move(&self, process: ProcessKey) -> bool {
        let Subject::Vm(vm) = process.subject else { return false };
        let migration = self.state.vms.get(&vm).and_then(|vm| self.migration_of(vm));
        migration.is_some_and(|migration| match migration.is_committed() {
            true => migration.source == self.me && process == migration.source_key(),
            false => migration.target == self.me && process == migration.target_key(),
        })
    }

    /// The migration that this host's process of a workload is the source of, before the commit.
    pub(super) fn leaving(&self, workload: &Workload<'_>) -> Option<&Migration> {
        let migration = self.migration_of(workload.vm()?)?;
        (migration.is_under_way() && !migration.is_committed()).then_some(migration)
    }

    /// The target's part before the commit.
    pub(super) fn incoming(&self, migration: &Migration) -> Option<HostAction> {
        let id = migration.id;
        let preparing = migration.phase == MigrationPhase::Intent;
        let Some(process) = self.process(migration.target_key()) else {
            if !preparing {
                return Some(abort(id, "the target's process vanished".to_owned()));
            }
            let may_prepare = migration.source_fingerprint.is_some() && self.is_up();
            return may_prepare.then_some(HostAction::PrepareIncoming { migration: id });
        };
        let of_another = process.migration.as_ref().is_some_and(|seen| seen.id() != id);
        match &process.migration {
            // Left by an attempt before this one, which had the same epochs.
            _ if of_another || (preparing && !process.is_live()) => Some(clear(process)),
            _ if !process.is_live() => Some(abort(id, "the target's process ended".to_owned())),
            Some(ObservedMigration::Target { phase: TargetPhase::Failed, error, .. }) => {
                Some(abort(id, format!("the target failed: {error}")))
            }
            _ => (preparing && self.is_up()).then_some(HostAction::PrepareIncoming { migration: id }),
        }
    }

    /// The source's part before the commit; its process lives.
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
        let gave_up = matches!(phase, SourcePhase::Aborted | SourcePhase::Lost);
        if migration.phase == MigrationPhase::Prepared && !gave_up {
            actions.push(report(MigrationCommand::MigrationCopying { migration: id }));
        }
        match phase {
            SourcePhase::Aborted | SourcePhase::Lost => {
                actions.push(abort(id, format!("the source gave up: {error}")));
            }
            // A process of an earlier version tells its phase a moment before them.
            SourcePhase::Paused | SourcePhase::CommitProposed
                if last_sequences.is_empty() && self.has_disks(migration.vm) => {}
            SourcePhase::Paused | SourcePhase::CommitProposed => {
                let last_sequences = last_sequences.clone();
                actions.push(HostAction::ProposeCommit { migration: id, last_sequences });
            }
            // Committed and Done can only follow an applied commit, which this state will show soon.
            SourcePhase::Copying | SourcePhase::Committed | SourcePhase::Done | SourcePhase::Unknown => {}
        }
    }

    fn has_disks(&self, vm: VmId) -> bool {
        self.state.vms.get(&vm).is_some_and(|vm| vm.running_spec().volumes().next().is_some())
    }

    /// The source's part after the commit.
    pub(super) fn sent(&self, migration: &Migration) -> Option<HostAction> {
        let id = migration.id;
        let process = self.process(migration.source_key()).filter(|process| process.is_live());
        let Some(process) = process else {
            // The record died with the process, the VM did not.
            let arrived = self.state.vms.get(&migration.vm).is_some_and(Vm::is_reported_running);
            return arrived.then(|| report(MigrationCommand::MigrationDone { migration: id, record: None }));
        };
        match &process.migration {
            Some(ObservedMigration::Source { migration: seen, phase, record, .. }) if *seen == id => {
                match phase {
                    SourcePhase::Done => {
                        let mut record = record.clone();
                        if let Some(record) = &mut record {
                            // Older hosts can't read the field.
                            record.memory_proved_fully &= self.state.has_feature(Feature::AccurateStatus);
                        }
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

    /// A migration that was given up and that the source's process does not know the end of.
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
        let resolved = gave_up || matches!(phase, SourcePhase::Done | SourcePhase::Unknown);
        // The VM is placed here at this very epoch, so the migration was not committed, even if it is forgotten by now.
        (!under_way && !resolved).then_some(HostAction::ResumeAfterAbort { migration: *migration })
    }

    /// A process that receives, at a placement's epoch: the commit is applied, or the process is left from another attempt.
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
            // Its volumes were not taken over, or it did not start to run.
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

    /// The VM was handed over and its process here has ended before it ran: the source still has its memory.
    pub(super) fn lost_on_arrival(&self, workload: &Workload<'_>) -> Option<Command> {
        let vm = workload.vm()?;
        let migration = self.migration_of(vm)?;
        let is_here = migration.target == self.me && vm.desired != Desired::Stopped;
        let may_go_back = is_here && self.state.obstacle_of_reclaim(migration).is_none();
        may_go_back
            .then_some(Command::Migration(MigrationCommand::MigrationReclaim { migration: migration.id }))
    }

    /// Why a guest that runs here will never have all of its memory; none as long as it may.
    pub(super) fn memory_lost(&self, process: &ObservedProcess) -> Option<String> {
        let Some(ObservedMigration::Target { migration, phase, error }) = &process.migration else {
            return None;
        };
        let is_over = !self.state.migrations.get(migration).is_some_and(Migration::is_running);
        match phase {
            // Before that its source is kept for as long as it takes.
            TargetPhase::Starved if is_over => {
                Some("the source of its migration ended before all of its memory was here".to_owned())
            }
            TargetPhase::Failed if process.state == Some(ProcessState::Running) => {
                Some(format!("its memory can't come: {error}"))
            }
            _ => None,
        }
    }
}

impl ObservedProcess {
    /// Whether a guest that came here waits for memory that only its source has.
    pub(super) fn is_starved(&self) -> bool {
        self.target_phase() == Some(TargetPhase::Starved)
    }

    /// Whether a guest has come here, even if not all of its memory has.
    pub(super) fn has_arrived(&self) -> bool {
        matches!(
            self.target_phase(),
            Some(TargetPhase::Resumed | TargetPhase::Filling | TargetPhase::Starved)
        )
    }

    /// Whether a guest is on its way here, or was and did not come.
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

    fn target_phase(&self) -> Option<TargetPhase> {
        match self.migration {
            Some(ObservedMigration::Target { phase, .. }) => Some(phase),
            Some(ObservedMigration::Source { .. }) | None => None,
        }
    }
}

/// What the source's process needs before it sends.
fn before_sending(migration: &Migration, process: &ObservedProcess) -> Option<HostAction> {
    let id = migration.id;
    match (migration.phase, process.certificate) {
        (MigrationPhase::Intent, Some(fingerprint)) => {
            let is_news = migration.source_fingerprint != Some(fingerprint);
            is_news.then(|| report(MigrationCommand::MigrationSourceReady { migration: id, fingerprint }))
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

/// What an attempt has left goes away.
fn clear(process: &ObservedProcess) -> HostAction {
    HostAction::Destroy { process: process.key, reason: DestroyReason::MigrationEnded }
}
