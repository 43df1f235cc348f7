//! Reconciliation of armed migrations: either host reports the handover, or a proof that allows the abort.

use super::{
    action::HostAction,
    observed::{ObservedMigration, ObservedProcess},
};
use crate::{
    command::MigrationCommand,
    state::{AbortProof, Migration, VolumeHandover},
};
use types::process::{HandoverPhase, SourcePhase};

/// Returns the action for a process that takes part in an armed migration, if it has handed over or must give up.
pub(super) fn next(migration: &Migration, process: &ObservedProcess) -> Option<HostAction> {
    let id = migration.id;
    let seen = process.migration.as_ref().filter(|seen| migration.is_armed() && seen.id() == id)?;
    let Some(handover) = &process.handover else {
        let has_decided = matches!(
            seen,
            ObservedMigration::Source {
                phase: SourcePhase::CommitProposed | SourcePhase::Aborted | SourcePhase::Lost,
                ..
            }
        ) || process.has_failed_as_target();
        let must_give_up = migration.is_aborting() && process.is_live() && !has_decided;
        return must_give_up.then_some(HostAction::WithdrawMigration { process: process.key, migration: id });
    };
    let volumes = match handover.phase {
        HandoverPhase::Continued => VolumeHandover::Continued,
        HandoverPhase::Reopened => VolumeHandover::Reopened,
        HandoverPhase::Released | HandoverPhase::Unknown => return None,
    };
    let last_sequences = handover.last_sequences.clone();
    Some(HostAction::Report(
        MigrationCommand::MigrationHandedOver { migration: id, volumes, last_sequences }.into(),
    ))
}

/// Returns the report that aborts a migration, whether or not it is armed.
pub(super) fn abort_with(migration: &Migration, proof: AbortProof, reason: String) -> HostAction {
    let command = match migration.is_armed() {
        true => MigrationCommand::MigrationWithdraw { migration: migration.id, proof, reason },
        false => MigrationCommand::MigrationAbort { migration: migration.id, reason },
    };
    HostAction::Report(command.into())
}

/// Returns the source host's action after its process has ended. Only the target knows whether the guest has left, and
/// with which volumes.
pub(super) fn without_source(migration: &Migration) -> Option<HostAction> {
    let abort = MigrationCommand::MigrationAbort {
        migration: migration.id,
        reason: "the VM's process ended".to_owned(),
    };
    (!migration.is_aborting()).then(|| HostAction::Report(abort.into()))
}
