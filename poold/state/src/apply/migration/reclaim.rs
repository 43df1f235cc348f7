//! Reclaim: returns a VM to the source host when the target of a committed live migration dies before the VM ran there.
//!
//! ```text
//! Committed at epoch + 1 ── target dead, VM never reported running ──▶ Reclaimed: placed at the source, epoch + 2
//!                                                                        │ the source's process finds at the replicas
//!                                                                        ├─ epoch + 1 was never active: it resumes
//!                                                                        └─ else: it fails, and the VM reboots
//! ```
//! The entry decides only who owns the VM. The pool state can't tell whether the memory on the source is still current,
//! because the target may have run the VM briefly before it died. The replicas can: an epoch becomes active only after
//! every in-sync member has promised it, so one member that had not promised epoch + 1 proves that the target never
//! ran, and once that member promises epoch + 2, the target can no longer become active. A VM without a disk has no
//! such proof and can't be reclaimed.

use crate::{
    apply::{Applied, Change, ownership::EpochStartKind},
    command::LastSequence,
    outcome::Outcome,
    rejection::Rejection,
    state::{HandedVolume, Impairment, Migration, MigrationOutcome, MigrationPhase, PoolState},
};
use types::{HostId, MigrationId};

/// Time in which the target of a committed migration must attach to the replicas.
const HANDOVER_MS: u64 = 3_000;

/// The same for a target that has lost the leadership during the migration. It is probably faulty, and the guest may
/// already have been paused for the election.
const HANDOVER_MS_DEPOSED: u64 = 500;

/// The same on a third host, unless the leader suspects the target too. If only their link is broken, the target evicts
/// that host's replica sooner.
const HANDOVER_MS_THIRD_HOST: u64 = 5_000;

impl Change<'_> {
    /// Returns the volumes that a migration's source hands over, each with its last sequence number and the current
    /// version of its in-sync set.
    pub(crate) fn handed_volumes(
        &self,
        last_sequences: &[LastSequence],
    ) -> Result<Vec<HandedVolume>, Rejection> {
        let handed = last_sequences.iter().map(|LastSequence { volume, sequence }| {
            let isr_version = self.state.volume(*volume)?.isr_version;
            Ok(HandedVolume { volume: *volume, last: *sequence, isr_version })
        });
        handed.collect()
    }

    pub(crate) fn reclaim(&mut self, id: MigrationId) -> Applied {
        let migration = self.state.migration(id)?;
        if let Some(obstacle) = self.state.obstacle_of_reclaim(migration) {
            return Err(obstacle);
        }
        let (vm, source, process) = (migration.vm, migration.source, migration.source_process);
        let (from, to) = (self.state.host_name(source), self.state.host_name(migration.target));
        let last = migration.handed.iter();
        let last = last.map(|handed| LastSequence { volume: handed.volume, sequence: handed.last });
        let last: Vec<LastSequence> = last.collect();
        let reason = format!(
            "host {to} failed before the VM ran there; the VM continues on host {from} with its memory"
        );
        self.end_migration(id, MigrationPhase::Reclaimed, MigrationOutcome::Failed, Some(reason))?;
        self.place(vm, source, &EpochStartKind::Reclaimed(&last, process))?;
        Ok(Outcome::Vm(vm))
    }
}

impl PoolState {
    /// Returns how long a replica on `host` waits for a migration's target before the VM is returned; `None` for no limit.
    #[must_use]
    pub fn handover_timeout_ms(&self, migration: &Migration, host: HostId, is_deposed: bool) -> Option<u64> {
        let is_source = migration.source == host;
        let can_return = is_source || self.is_responsive(migration.source);
        let is_suspect =
            !self.is_responsive(migration.target) || self.is_impaired(migration.target, Impairment::LogLags);
        match () {
            () if is_deposed && can_return => Some(HANDOVER_MS_DEPOSED),
            () if is_source || is_suspect => Some(HANDOVER_MS),
            () => can_return.then_some(HANDOVER_MS_THIRD_HOST),
        }
    }

    /// Returns why a VM can't be returned to the source of its migration, or `None` if it can. The caller must know
    /// that the target is dead, or can't activate its volumes.
    #[must_use]
    pub fn obstacle_of_reclaim(&self, migration: &Migration) -> Option<Rejection> {
        let id = migration.id;
        if !migration.is_running() {
            return Some(Rejection::MigrationEnded { migration: id });
        }
        if migration.phase != MigrationPhase::Committed {
            return Some(Rejection::WrongPhase { migration: id, phase: migration.phase });
        }
        let vm = self.vms.get(&migration.vm)?;
        let is_handed_set = |handed: &HandedVolume| {
            self.volumes.get(&handed.volume).is_some_and(|volume| volume.isr_version == handed.isr_version)
        };
        let is_untouched = !migration.handed.is_empty() && migration.handed.iter().all(is_handed_set);
        if vm.is_reported_running() || !is_untouched || migration.handover.is_some() {
            return Some(Rejection::MayHaveArrived { migration: id, vm: vm.name.clone() });
        }
        let source = match self.host(migration.source) {
            Ok(source) => source,
            Err(rejection) => return Some(rejection),
        };
        crate::apply::placement::search::check_up(source).err()
    }
}
