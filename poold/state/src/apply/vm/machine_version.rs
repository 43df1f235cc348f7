//! Machine versions, which determine the virtual devices that a guest sees.
//!
//! A guest keeps the machine version it booted with, on every host it migrates to. It boots with the newest version
//! that all hosts support, so a half-finished rolling upgrade never leaves it without a migration target. That version
//! follows from the pool's feature level, which never decreases.

use crate::apply::Change;
use crate::rejection::Rejection;
use types::{MachineVersion, VmId};

/// Each machine version with the lowest feature level at which all hosts support it.
const SINCE: [(u32, MachineVersion); 3] =
    [(4, MachineVersion::FIRST), (5, MachineVersion::AGENT), (6, MachineVersion::CONSISTENT_CPU)];

// Fails to compile if a new machine version is missing from `SINCE`.
const _: () = assert!(SINCE[SINCE.len() - 1].1.0 == MachineVersion::NEWEST.0);

/// Returns the newest machine version available at a feature level.
fn newest_at(level: u32, since: &[(u32, MachineVersion)]) -> MachineVersion {
    let versions = since.iter().filter(|(first, _)| *first <= level).map(|(_, version)| *version);
    versions.max().unwrap_or_default()
}

impl Change<'_> {
    /// Sets the machine version of a VM that is about to boot.
    pub(crate) fn resolve_machine_version(&mut self, id: VmId) -> Result<(), Rejection> {
        let newest = newest_at(self.state.settings.feature_level, &SINCE);
        self.vm_mut(id)?.machine_version = newest;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Command,
        command::{RestartCause, VmCommand},
        fixture::Pool,
        state::HaPolicy,
    };

    #[test]
    fn no_guest_boots_with_devices_that_a_host_of_the_pool_can_not_build() {
        let since = [(4, MachineVersion(1)), (6, MachineVersion(2)), (7, MachineVersion(3))];
        let newest = [3, 4, 5, 6, 7, 8].map(|level| newest_at(level, &since).0);
        assert_eq!(newest, [1, 1, 1, 2, 3, 3]);
    }

    #[test]
    fn a_guest_keeps_its_devices_through_moves_until_it_boots_anew() {
        let mut pool = Pool::new(2);
        let hosts = pool.hosts();
        let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
        assert_eq!(pool.vm(vm).machine_version, MachineVersion::NEWEST);
        // Give the VM a machine version that differs from the pool's newest.
        let booted = MachineVersion(MachineVersion::NEWEST.0 + 1);
        pool.state.vms.get_mut(&vm).unwrap().machine_version = booted;
        for host in [hosts[1], hosts[0]] {
            let (migration, _) = pool.start_migration(vm, Some(host));
            pool.finish(migration);
            pool.runs(vm);
            assert_eq!((pool.host_of(vm), pool.vm(vm).machine_version), (Some(host), booted));
        }
        let (expect_epoch, cause) = (pool.epoch(vm), RestartCause::GuestReboot);
        pool.accept(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause }));
        assert_eq!(pool.vm(vm).machine_version, MachineVersion::NEWEST);
    }
}
