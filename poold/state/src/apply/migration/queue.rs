//! The migration queue and the limits on concurrent migrations.
//!
//! ```text
//! StartMigration ─ within the limits ─▶ Intent
//!        └──────── else ─▶ Queued ─ the leader finds a free slot: BeginMigration ─▶ Intent
//!                             └ cancelled, VM or host gone, timed out, or no target fits at its start ─▶ Aborted
//! ```
//! The order follows from the state: a migration may start when the running migrations and all older queued ones leave
//! capacity on both of its hosts and in the pool. Newer migrations therefore can't overtake it on either host and
//! starve it, while migrations between other hosts can. The oldest queued migration waits only for running ones, which
//! always end.
//!
//! A queued migration reserves no resources. Its target is checked again when it starts, and chosen again if the pool
//! chose it.

use crate::{
    apply::{Applied, Change, placement::migration_limits::MigrationCounts},
    limits::MOVES_QUEUED_MAX,
    rejection::Rejection,
    state::{EventKind, Migration, MigrationPhase, PoolState, TargetChoice},
};
use types::{HostId, MigrationId};

impl PoolState {
    /// Returns the number of migrations in progress with `host` as source or target.
    #[must_use]
    pub fn active_migrations_of(&self, host: HostId) -> usize {
        let here = |migration: &&Migration| migration.source == host || migration.target == host;
        self.running_migrations().filter(|migration| migration.is_under_way()).filter(here).count()
    }

    /// Returns the concurrency limits that would queue a new migration from `source` to `target`.
    #[must_use]
    pub fn exceeded_migration_limits(&self, source: HostId, target: HostId) -> Vec<Rejection> {
        MigrationCounts::claimed(self).exceeded(self, source, target)
    }

    /// Returns the concurrency limit that keeps a migration queued, or `None` if the migration can start or is not
    /// queued.
    #[must_use]
    pub fn waits_for(&self, migration: &Migration) -> Option<Rejection> {
        if !migration.is_queued() {
            return None;
        }
        let before = MigrationCounts::before(self, migration.id);
        before.exceeded(self, migration.source, migration.target).into_iter().next()
    }
}

impl Change<'_> {
    /// Checks that the migration queue is not full.
    pub(crate) fn check_queue(&self) -> Result<(), Rejection> {
        let queued = self.state.running_migrations().filter(|migration| migration.is_queued()).count();
        if queued < MOVES_QUEUED_MAX {
            return Ok(());
        }
        Err(Rejection::MigrationQueueFull { max: MOVES_QUEUED_MAX as u64 })
    }

    /// Starts a queued migration. Fails if it must still wait, or if something now forbids it; in the latter case the
    /// proposer aborts the migration.
    pub(crate) fn begin_queued(&mut self, id: MigrationId) -> Applied {
        self.check_phase(id, &[MigrationPhase::Queued])?;
        let migration = self.state.migration(id)?;
        if let Some(limit) = self.state.waits_for(migration) {
            return Err(limit);
        }
        let (vm, target, source) = (migration.vm, migration.target, migration.source);
        let mut blockers = self.state.blockers_of_queued(migration, target);
        if !blockers.is_empty() && migration.choice == TargetChoice::Pool {
            let other = self.state.migration_target(vm)?;
            blockers = self.state.blockers_of_queued(migration, other);
            if blockers.is_empty() {
                let name = self.state.host_name(other);
                self.migration_mut(id)?.target = other;
                let message = format!("its target is now host {name}");
                self.event(EventKind::Migration, format!("migration {id}"), message);
                // If the new target has no free concurrency slot either, the migration stays queued and keeps its place
                // in the queue.
                if self.state.waits_for(self.state.migration(id)?).is_some() {
                    return self.migration_outcome(id);
                }
            }
        }
        if let Some(blocker) = blockers.into_iter().next() {
            return Err(blocker);
        }
        // Defensive check: a change of the VM's epoch or host should already have ended this migration. If it didn't,
        // the migration must not take the VM from its new host.
        let (vm, expected) = (self.state.vm(vm)?, self.state.migration(id)?.from_epoch);
        if (vm.placement, vm.epoch) != (Some(source), expected) {
            return Err(Rejection::StaleEpoch { vm: vm.name.clone(), expected, actual: vm.epoch });
        }
        self.enter_phase(id, MigrationPhase::Intent)
    }
}

impl PoolState {
    /// Returns all reasons why a queued migration can't start, except that this very migration has locked the VM.
    fn blockers_of_queued(&self, migration: &Migration, target: HostId) -> Vec<Rejection> {
        let mut blockers = self.migration_blockers(migration.vm, Some(target));
        blockers.retain(|blocker| {
            !matches!(blocker, Rejection::VmIsMigrating { migration: own, .. } if *own == migration.id)
        });
        blockers
    }
}
