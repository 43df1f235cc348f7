//! Post-copy migrations, whose guest needs the source's process after it has begun to run on the target.
//!
//! The two processes need no daemon, so such a migration outlasts the verdict that either host is down. Ending it would make
//! the source's daemon destroy the only copy of the missing pages. It is done when a process reports that all have arrived.
//! `tests/models/post_copy.pml` checks this.

use crate::apply::{Applied, Change};
use crate::features::Feature;
use crate::rejection::Rejection;
use crate::safety::Rule;
use crate::state::{Migration, MigrationOutcome, MigrationPhase, PoolState, Vm, host_down_text};
use types::{MigrationId, VmId};

impl PoolState {
    /// Returns whether the guest of a migration runs on the target, and may still lack pages.
    pub(crate) fn is_filling(&self, migration: &Migration) -> bool {
        migration.is_running()
            && migration.is_committed()
            && migration.options.policy.is_post_copy()
            && self.vms.get(&migration.vm).is_some_and(Vm::is_reported_running)
            && self.has_feature(Feature::SilentHosts)
            && Rule::PostCopyOutlastsVerdict.holds()
    }

    /// Returns the migration from which a running VM may still lack pages.
    pub(crate) fn filling_migration(&self, vm: &Vm) -> Option<&Migration> {
        self.migrations.get(&vm.intent?.migration).filter(|migration| self.is_filling(migration))
    }
}

impl Change<'_> {
    pub(crate) fn migration_source_ended(&mut self, id: MigrationId) -> Applied {
        self.check_phase(id, &[MigrationPhase::Committed])?;
        self.migration_mut(id)?.has_source_ended = true;
        self.migration_outcome(id)
    }

    /// Ends the post-copy migration, if any, of a VM that has ended with its host.
    pub(crate) fn fail_post_copy(&mut self, id: VmId) -> Result<(), Rejection> {
        let Some(migration) = self.state.filling_migration(self.state.vm(id)?) else { return Ok(()) };
        let reason = host_down_text(&self.state.host_name(migration.target));
        self.abandon_migration(migration.id, MigrationOutcome::Failed, reason)
    }
}
