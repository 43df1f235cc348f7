//! Invariants of the transition between two consecutive states.

use super::Violation;
use crate::state::{Migration, MigrationPhase, PoolState, Vm, VolumeHandover};
use types::Epoch;

/// Checks the invariants between a state and a later state of the same pool.
///
/// # Errors
/// The first violation found.
pub fn check_step(before: &PoolState, after: &PoolState) -> Result<(), Violation> {
    super::private_networks::check_step(before, after)?;
    for old in before.vms.values() {
        let Some(new) = after.vms.get(&old.id) else { continue };
        check_epoch(old.id.to_string(), old.epoch, new.epoch)?;
        let moved = new.placement.is_some() && new.placement != old.placement;
        if moved && new.epoch == old.epoch {
            return Err(Violation::MovedWithoutEpoch { vm: old.id });
        }
        check_disks_follow(before, after, old, new)?;
    }
    for old in before.volumes.values() {
        let Some(new) = after.volumes.get(&old.id) else { continue };
        check_epoch(old.id.to_string(), old.epoch, new.epoch)?;
        let is_continued = || {
            old.attached_to
                .and_then(|vm| before.vms.get(&vm))
                .is_some_and(|vm| continues_volumes(before, after, vm))
        };
        if new.owner.is_some() && new.owner != old.owner && new.epoch == old.epoch && !is_continued() {
            return Err(Violation::OwnerChangedWithoutEpoch { volume: old.id });
        }
        let changed = (&old.isr, &old.replicas) != (&new.isr, &new.replicas);
        if (changed && new.isr_version <= old.isr_version) || new.isr_version < old.isr_version {
            return Err(Violation::IsrChangedWithoutVersion { volume: old.id });
        }
        let waits = new.min_isr() > old.min_isr() && new.isr.len() < new.min_isr();
        if waits {
            return Err(Violation::AddedReplicaStalls { volume: old.id });
        }
    }
    for old in before.migrations.values().filter(|migration| migration.is_committed()) {
        let was_given_back = |new: &Migration| {
            let vm = after.vms.get(&new.vm);
            new.phase == MigrationPhase::Reclaimed && vm.is_some_and(|vm| vm.epoch > new.to_epoch())
        };
        if after.migrations.get(&old.id).is_some_and(|new| !new.is_committed() && !was_given_back(new)) {
            return Err(Violation::CommitTakenBack { migration: old.id });
        }
    }
    Ok(())
}

fn check_disks_follow(before: &PoolState, after: &PoolState, old: &Vm, new: &Vm) -> Result<(), Violation> {
    if old.epoch == new.epoch || continues_volumes(before, after, old) {
        return Ok(());
    }
    // When a VM's epoch changes, the volume epoch must rise for every disk that was open before or is open afterwards.
    let open = |vm: &Vm| vm.placement.map(|_| vm.running_spec().volumes().collect::<Vec<_>>());
    for disk in [old, new].into_iter().filter_map(open).flatten() {
        let epoch = |state: &PoolState| state.volumes.get(&disk).map(|volume| volume.epoch);
        if epoch(after) <= epoch(before) {
            return Err(Violation::OwnerChangedWithoutEpoch { volume: disk });
        }
    }
    Ok(())
}

/// Returns whether this step records a handover whose source has closed the VM's volumes.
fn continues_volumes(before: &PoolState, after: &PoolState, vm: &Vm) -> bool {
    let migration = before.armed_migration(vm).and_then(|armed| after.migrations.get(&armed.id));
    migration.and_then(Migration::handed_over) == Some(VolumeHandover::Continued)
}

fn check_epoch(object: String, before: Epoch, after: Epoch) -> Result<(), Violation> {
    if after < before { Err(Violation::EpochWentBack { object, before, after }) } else { Ok(()) }
}
