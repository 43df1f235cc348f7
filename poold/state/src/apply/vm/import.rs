//! Warm imports: a VM's volumes follow a source on another platform in several passes, of which the last is the cutover.
//!
//! A pass has a transfer session for each volume. Its commands name them all, so a pass that has lost one records nothing.

use crate::{
    apply::{Applied, Change, placement::search::check_up},
    command::{CreateVm, ImportedDisk, TransferEnd},
    outcome::Outcome,
    rejection::{Rejection, VmRejection},
    state::{EventKind, PoolState, TaskKind, TransferPurpose, TransferSession, VmImport},
};
use types::{HostId, VmId, VolumeId};

/// Time limit of a pass: enough for the largest volume at 1 Gbit/s.
const PASS_MS: u64 = 30 * 24 * 3_600_000;

impl PoolState {
    /// Returns whether a VM awaits its cutover.
    pub(crate) fn is_importing(&self, id: VmId) -> bool {
        self.vms.get(&id).is_some_and(|vm| vm.import.is_some())
    }

    pub(crate) fn check_not_importing(&self, id: VmId) -> Result<(), Rejection> {
        match self.is_importing(id) {
            true => Err(VmRejection::Importing { vm: self.vm(id)?.name.clone() }.into()),
            false => Ok(()),
        }
    }
}

impl Change<'_> {
    fn import_mut(&mut self, id: VmId) -> Result<&mut VmImport, Rejection> {
        let vm = self.vm_mut(id)?;
        vm.import.as_deref_mut().ok_or_else(|| VmRejection::NotImporting { vm: vm.name.clone() }.into())
    }

    pub(super) fn begin_warm_import(
        &mut self,
        vm: &CreateVm,
        disks: &[ImportedDisk],
        import: &VmImport,
    ) -> Applied {
        let outcome = self.import_vm(vm, disks)?;
        self.vm_mut(VmId(self.index))?.import = Some(Box::new(import.clone()));
        Ok(outcome)
    }

    pub(super) fn open_import_disk(&mut self, id: VmId, disk: ImportedDisk, host: HostId) -> Applied {
        let ImportedDisk { volume, key } = disk;
        self.import_mut(id)?;
        if self.state.volume(volume)?.attached_to != Some(id) {
            return Err(VmRejection::SettingsChanged { vm: self.state.vm(id)?.name.clone() }.into());
        }
        check_up(self.state.host(host)?)?;
        self.check_not_served(volume)?;
        self.check_not_rewriting(volume)?;
        self.check_not_in_vm_snapshot(volume)?;
        self.drop_service(volume)?;
        let task = self.create_volume_task(TaskKind::VolumeImport { volume }, volume, host, PASS_MS);
        self.begin_transfer_session(
            volume,
            host,
            TransferSession { task, purpose: TransferPurpose::Update, key },
        )?;
        Ok(Outcome::Task(task))
    }

    pub(super) fn record_import(&mut self, id: VmId, disks: &[ImportedDisk], new: &VmImport) -> Applied {
        for disk in disks {
            self.state.transfer_session(disk.volume, disk.key)?;
        }
        let import = self.import_mut(id)?;
        *import = VmImport { last_pass_ms: import.last_pass_ms, ..new.clone() };
        Ok(Outcome::Vm(id))
    }

    pub(super) fn end_import_pass(&mut self, id: VmId, disks: &[ImportedDisk], is_last: bool) -> Applied {
        for disk in disks {
            self.end_transfer_session_by_key(disk.volume, disk.key, &TransferEnd::Done)?;
        }
        self.import_mut(id)?.last_pass_ms = self.time_ms;
        self.vm_mut(id)?.import.take_if(|_| is_last);
        let action = if is_last { "import finished" } else { "disks updated from the source" };
        self.vm_event(EventKind::VmChanged, id, format!("{action} by {}", self.principal));
        Ok(Outcome::Vm(id))
    }

    /// Makes the next pass compare all blocks, because a volume may have lost writes.
    pub(crate) fn discard_import_checkpoint(&mut self, volume: VolumeId) -> Result<(), Rejection> {
        if let Some(vm) = self.state.volume(volume)?.attached_to.filter(|vm| self.state.is_importing(*vm)) {
            self.import_mut(vm)?.checkpoint.clear();
        }
        Ok(())
    }
}
