//! Handler, feature and audit action of each migration command.

use crate::{
    apply::{
        Applied, Change,
        audit::{Action, vm},
    },
    command::MigrationCommand,
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_migration(&mut self, command: &MigrationCommand) -> Applied {
        match command {
            MigrationCommand::QueueMigration { vm, target, cause } => self.move_vm(*vm, *target, *cause),
            MigrationCommand::StartMigration { vm, target, options } => {
                self.start_migration(*vm, *target, *options)
            }
            MigrationCommand::MigrationSourceReady { migration, fingerprint } => {
                self.migration_source_ready(*migration, *fingerprint)
            }
            MigrationCommand::MigrationPrepared { migration, endpoint } => {
                self.migration_prepared(*migration, endpoint)
            }
            MigrationCommand::MigrationCopying { migration } => self.migration_copying(*migration),
            MigrationCommand::MigrationPaused { migration } => self.migration_paused(*migration),
            MigrationCommand::MigrationCommit { migration, last_sequences } => {
                self.migration_commit(*migration, last_sequences)
            }
            MigrationCommand::MigrationArm { migration, fingerprint } => self.arm(*migration, *fingerprint),
            MigrationCommand::MigrationHandedOver { migration, volumes, last_sequences } => {
                self.record_handover(*migration, *volumes, last_sequences)
            }
            MigrationCommand::MigrationWithdraw { migration, proof, reason } => {
                self.withdraw(*migration, *proof, reason)
            }
            MigrationCommand::MigrationReclaim { migration } => self.reclaim(*migration),
            MigrationCommand::MigrationAbort { migration, reason } => {
                self.migration_abort(*migration, reason)
            }
            MigrationCommand::MigrationDone { migration, record } => {
                self.migration_done(*migration, record.as_deref())
            }
            MigrationCommand::MigrationSourceEnded { migration } => self.migration_source_ended(*migration),
            MigrationCommand::BeginMigration { migration } => self.begin_queued(*migration),
            MigrationCommand::CancelMigration { migration } => self.cancel_migration(*migration),
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_migration(state: &PoolState, command: &MigrationCommand) -> Option<Action> {
    Some(match command {
        MigrationCommand::StartMigration { vm: id, .. } => ("vm.migrate", vm(state, *id)),
        MigrationCommand::CancelMigration { migration } => ("migration.cancel", migration.to_string()),
        _ => return None,
    })
}
