//! Armed migrations, whose guest changes hosts before the pool records that.
//!
//! ```text
//!  Armed ── cancel, stop, timeout, host down ──▶ Aborting
//!    └────────────────────┬─────────────────────────┘
//!                         ├─ either process reports the handover ──▶ Committed
//!                         └─ proof that the target can't run ──────▶ Aborted
//! ```
//! Invariant: nothing else changes the placement of an armed VM. `tests/models/switchover.pml` checks these rules.

use crate::state::host_down_text;
use crate::{
    apply::{Applied, Change, ownership::EpochStartKind, truncate_text},
    command::LastSequence,
    rejection::Rejection,
    safety::Rule,
    state::{
        AbortProof, Handover, Host, Impairment, Migration, MigrationOutcome, MigrationPhase, PoolState, Vm,
        VolumeHandover,
    },
};
use types::{CertificateFingerprint, HostId, MigrationId, VmId};

impl PoolState {
    /// Returns the migration because of which a VM may run on another host than its placement.
    pub(crate) fn armed_migration(&self, vm: &Vm) -> Option<&Migration> {
        self.migrations.get(&vm.intent?.migration).filter(|it| it.is_armed())
    }

    /// Returns the host that is down although a VM's migration may have handed the guest over to it.
    pub(crate) fn lost_target(&self, vm: &Vm) -> Option<&Host> {
        self.hosts.get(&self.armed_migration(vm)?.target).filter(|host| !host.is_up())
    }

    /// Rejects a change of placement while a VM's migration is armed.
    pub(crate) fn check_not_armed(&self, id: VmId) -> Result<(), Rejection> {
        let vm = self.vm(id)?;
        self.armed_migration(vm)
            .map_or(Ok(()), |it| Err(Rejection::VmIsMigrating { vm: vm.name.clone(), migration: it.id }))
    }

    /// Returns whether a migration's target may offer to take the guest over. A doubtful target must wait for the commit,
    /// after which the guest can still be reclaimed.
    #[must_use]
    pub fn allows_handover(&self, migration: &Migration) -> bool {
        migration.is_running()
            && migration.handover == Some(Handover::Armed)
            && self.is_responsive(migration.target)
            && !self.is_impaired(migration.target, Impairment::LogLags)
    }
}

impl Change<'_> {
    pub(super) fn arm(&mut self, id: MigrationId, fingerprint: CertificateFingerprint) -> Applied {
        let outcome = self.migration_source_ready(id, fingerprint)?;
        self.migration_mut(id)?.handover = Some(Handover::Armed);
        Ok(outcome)
    }

    /// Records a fact, so neither a pending abort nor the state of the hosts can reject it.
    pub(super) fn record_handover(
        &mut self,
        id: MigrationId,
        volumes: VolumeHandover,
        last: &[LastSequence],
    ) -> Applied {
        let vm = self.armed(id)?.vm;
        let last = self.free_unplugged_at_commit(vm, last)?;
        self.migration_mut(id)?.handover = Some(Handover::Done(volumes));
        let outcome = self.place_on_target(id, &last, &EpochStartKind::HandedOver(volumes))?;
        self.apply_deferred_loss(vm)?;
        Ok(outcome)
    }

    /// Has both processes of an armed migration asked to give it up. The first reason is kept.
    pub(super) fn request_abort(
        &mut self,
        id: MigrationId,
        outcome: MigrationOutcome,
        reason: String,
    ) -> Result<(), Rejection> {
        let migration = self.migration_mut(id)?;
        if !migration.is_aborting() {
            migration.handover =
                Some(Handover::Aborting { is_cancelled: outcome == MigrationOutcome::Cancelled, reason });
        }
        if !Rule::AbortAwaitsProof.holds() {
            self.withdraw(id, AbortProof::Refused, "")?;
        }
        Ok(())
    }

    pub(super) fn withdraw(&mut self, id: MigrationId, proof: AbortProof, reason: &str) -> Applied {
        let vm = self.armed(id)?.vm;
        let (outcome, reason) = match self.migration_mut(id)?.handover.take() {
            Some(Handover::Aborting { is_cancelled: true, reason }) => (MigrationOutcome::Cancelled, reason),
            Some(Handover::Aborting { reason, .. }) => (MigrationOutcome::Failed, reason),
            _ => (MigrationOutcome::Failed, truncate_text(reason)),
        };
        self.vm_mut(vm)?.next_epoch_is_used |= proof == AbortProof::TargetEnded;
        self.end_migration(id, MigrationPhase::Aborted, outcome, Some(reason))?;
        self.apply_deferred_loss(vm)?;
        self.migration_outcome(id)
    }

    /// Aborts the armed migrations to a host that is down, for the VMs that are known not to run there.
    pub(crate) fn withdraw_migrations_to(
        &mut self,
        host: HostId,
        has_ended: impl Fn(&Vm) -> bool,
    ) -> Result<(), Rejection> {
        let armed = self.state.running_migrations().filter(|it| it.target == host && it.is_armed());
        let ended: Vec<_> =
            armed.filter(|it| self.state.vms.get(&it.vm).is_some_and(&has_ended)).map(|it| it.id).collect();
        let reason = host_down_text(&self.state.host_name(host));
        ended.into_iter().try_for_each(|id| self.withdraw(id, AbortProof::TargetEnded, &reason).map(drop))
    }

    /// Applies the loss of a VM's host, which had no effect while it was unknown where the guest runs.
    fn apply_deferred_loss(&mut self, id: VmId) -> Result<(), Rejection> {
        let vm = self.state.vm(id)?;
        let host = vm.placement.and_then(|host| self.state.hosts.get(&host));
        let Some(name) = host.filter(|host| !host.is_up()).map(|host| host.name.clone()) else {
            return Ok(());
        };
        if let Some(intent) = vm.intent {
            self.abandon_migration(intent.migration, MigrationOutcome::Failed, host_down_text(&name))?;
        }
        self.vm_lost_its_host(id, &name)
    }

    fn armed(&self, id: MigrationId) -> Result<&Migration, Rejection> {
        match self.state.migration(id)? {
            migration if migration.is_armed() => Ok(migration),
            migration if migration.is_running() => {
                Err(Rejection::WrongPhase { migration: id, phase: migration.phase })
            }
            _ => Err(Rejection::MigrationEnded { migration: id }),
        }
    }
}
