//! The parts of a q35 VM that the pool manages: firmware image, firmware volume, UUID and CDs.
//!
//! A VM gets its firmware volume when it first has UEFI or a TPM, and keeps it until it is deleted. Switching the TPM off,
//! or the VM to the built-in machine, therefore destroys no keys.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change},
    outcome::Outcome,
    rejection::{PcRejection, Rejection},
    spec::{PcSpec, VmSpec},
    state::{Image, PoolState, Vm, Volume},
};
use types::{
    ByteCount, Epoch, ImageId, VmId, VolumeId,
    limits::is_valid_name,
    pc::{DiskModel, FIRMWARE_VOLUME_BYTES, Firmware},
};

/// Returns whether an image has the firmware files that a VM needs.
fn has_firmware(image: &Image, pc: &PcSpec) -> bool {
    image.firmware.is_some_and(|files| match pc.firmware {
        Firmware::Bios => true,
        Firmware::Uefi if pc.secure_boot => files.secure_boot,
        Firmware::Uefi => files.uefi,
    })
}

fn firmware_name(pc: &PcSpec) -> String {
    if pc.secure_boot { "Secure Boot".to_owned() } else { pc.firmware.as_str().to_uppercase() }
}

impl PoolState {
    /// Returns the newest firmware image that has the files for these settings.
    #[must_use]
    pub fn default_firmware(&self, pc: &PcSpec) -> Option<&Image> {
        self.images.values().filter(|image| has_firmware(image, pc)).max_by_key(|image| image.id)
    }

    /// Returns the firmware image that a VM with these settings gets.
    pub(crate) fn firmware_for(&self, pc: &PcSpec) -> Result<ImageId, Rejection> {
        let image = pc.firmware_image.or_else(|| self.default_firmware(pc).map(|image| image.id));
        image.ok_or_else(|| PcRejection::NoFirmware { needed: firmware_name(pc) }.into())
    }

    /// Puts the first disk of a new VM on SATA if its firmware can't boot from the model of all disks. The copy of a VM,
    /// which already has a firmware image, keeps its hardware.
    pub(super) fn make_first_disk_bootable(&self, spec: &mut VmSpec) {
        let first = spec
            .disk_volumes()
            .next()
            .filter(|_| spec.kernel.is_none() && !self.replays(OldRule::UnbootableFirstDisks));
        if let Some((disk, pc)) = first.zip(spec.pc.as_mut())
            && pc.firmware_image.is_none()
            && !pc.firmware.boots_from(pc.disk_model)
        {
            pc.disk_models.entry(disk).or_insert(DiskModel::Sata);
        }
    }

    /// Checks that the firmware image and the CDs are images of the right kinds.
    pub(super) fn check_pc_images(&self, pc: &PcSpec) -> Result<(), Rejection> {
        if let Some(image) = pc.firmware_image.map(|id| self.image(id)).transpose()?
            && !has_firmware(image, pc)
        {
            return Err(PcRejection::UnsuitableFirmware {
                image: image.name.clone(),
                needed: firmware_name(pc),
            }
            .into());
        }
        match pc.media().filter_map(|id| self.images.get(&id)).find(|image| image.firmware.is_some()) {
            Some(image) => Err(PcRejection::FirmwareAsCdrom { image: image.name.clone() }.into()),
            None => Ok(()),
        }
    }

    /// Returns the VM whose UEFI variables and TPM are in this volume, if any.
    #[must_use]
    pub fn vm_with_firmware_in(&self, volume: &Volume) -> Option<&Vm> {
        self.vms.get(&volume.attached_to?).filter(|vm| vm.firmware_volume == Some(volume.id))
    }

    /// Checks that a volume is not a VM's firmware volume, which has the TPM's secrets and changes only with its VM.
    ///
    /// # Errors
    /// Fails for a firmware volume.
    pub fn check_no_firmware(&self, id: VolumeId) -> Result<(), Rejection> {
        let Some(volume) = self.volumes.get(&id) else { return Ok(()) };
        let Some(vm) = self.vm_with_firmware_in(volume) else { return Ok(()) };
        Err(PcRejection::FirmwareVolume { volume: volume.name.clone(), vm: vm.name.clone() }.into())
    }

    /// Derives a VM's system UUID (version 8 of RFC 9562), which is the same whenever the VM is switched to q35.
    fn uuid_of(&self, vm: VmId) -> [u8; 16] {
        let mut uuid = [0; 16];
        uuid.copy_from_slice(&blake3::derive_key("poold system UUID", self.identity_of(vm).as_bytes())[..16]);
        (uuid[6], uuid[8]) = (uuid[6] & 0x0f | 0x80, uuid[8] & 0x3f | 0x80);
        uuid
    }

    /// Returns the new content of a running VM's CD drives, if a change is due. It waits until the VM's host has the
    /// images. Additional drives appear at the next boot.
    pub(crate) fn media_due(&self, vm: &Vm) -> Option<Vec<Option<ImageId>>> {
        let (running, wanted, host) = (vm.running_spec().pc.as_ref()?, vm.spec.pc.as_ref()?, vm.placement?);
        let mut media = wanted.cdroms.clone();
        media.resize(running.cdroms.len(), None);
        let is_there = |id| self.images.get(id).is_some_and(|image| image.holders.contains(&host));
        let is_due = vm.can_plug() && media != running.cdroms && media.iter().flatten().all(is_there);
        is_due.then_some(media)
    }
}

impl Change<'_> {
    /// Checks that a VM can take over the firmware volume that its settings name, unless that is its own.
    pub(super) fn check_firmware_volume(&self, id: VmId, spec: &VmSpec) -> Result<(), Rejection> {
        let own = self.state.vms.get(&id).and_then(|vm| vm.firmware_volume);
        let Some(named) = spec.firmware_volume().filter(|named| own != Some(*named)) else { return Ok(()) };
        let (volume, size) = self.state.volume(named).map(|it| (it.name.clone(), it.size))?;
        if own.is_some() {
            return Err(PcRejection::HasFirmwareVolume { vm: self.state.vm(id)?.name.clone() }.into());
        }
        if !spec.pc.as_ref().is_some_and(|pc| pc.needs_firmware_volume()) {
            return Err(PcRejection::UnusedFirmwareVolume.into());
        }
        if size.0 > FIRMWARE_VOLUME_BYTES {
            return Err(PcRejection::LargeFirmwareVolume { volume }.into());
        }
        self.check_disks(id, &spec.volumes().collect::<Vec<_>>())?;
        // A running VM may still use the volume as a disk.
        if let Some(vm) = self.state.volume(named)?.attached_to {
            return Err(Rejection::VolumeInUse { volume, vm: self.state.vm(vm)?.name.clone() });
        }
        self.check_not_served(named)
    }

    /// Gives the checked settings of a q35 VM their firmware image, UUID and firmware volume. The volume is the VM's own,
    /// or the one that they name, or else a new one. A rejection changes nothing.
    pub(super) fn complete_pc(
        &mut self,
        (id, name): (VmId, &str),
        spec: &mut VmSpec,
    ) -> Result<(), Rejection> {
        let Some(pc) = &mut spec.pc else { return Ok(()) };
        pc.firmware_image = Some(self.state.firmware_for(pc)?);
        pc.uuid.get_or_insert_with(|| self.state.uuid_of(id));
        let own = self.state.vms.get(&id).and_then(|vm| vm.firmware_volume);
        pc.firmware_volume = own.or(pc.firmware_volume).filter(|_| pc.needs_firmware_volume());
        if let Some(volume) = pc.firmware_volume {
            // An imported variable store is smaller.
            self.volume_mut(volume)?.size = ByteCount(FIRMWARE_VOLUME_BYTES);
        } else if pc.needs_firmware_volume() {
            self.create_volume(&self.firmware_volume_name(name), ByteCount(FIRMWARE_VOLUME_BYTES), None)?;
            self.volume_mut(VolumeId(self.index))?.created_with = Some(id);
            pc.firmware_volume = Some(VolumeId(self.index));
        }
        Ok(())
    }

    /// Returns the name for the firmware volume that this entry creates.
    pub(super) fn firmware_volume_name(&self, vm: &str) -> String {
        let name = format!("{vm}-firmware");
        let is_free = is_valid_name(&name) && self.state.volumes_named(&name).next().is_none();
        if is_free { name } else { format!("firmware-{}", self.index) }
    }

    pub(super) fn wait_for_viewer(&mut self, id: VmId) -> Result<(), Rejection> {
        let vm = self.vm_mut(id)?;
        vm.viewer_epoch = vm.memory_to_load().is_none().then_some(vm.epoch);
        Ok(())
    }

    pub(super) fn change_vm_media(&mut self, id: VmId, epoch: Epoch) -> Applied {
        self.placed_at(id, epoch)?;
        self.apply_due_media(id)?;
        Ok(Outcome::Vm(id))
    }

    /// Inserts and ejects the CDs of a running VM, if that is due.
    pub(super) fn apply_due_media(&mut self, id: VmId) -> Result<(), Rejection> {
        let Some(media) = self.state.media_due(self.state.vm(id)?) else { return Ok(()) };
        let vm = self.vm_mut(id)?;
        let mut machine = vm.running_spec().clone();
        if let Some(pc) = &mut machine.pc {
            pc.cdroms = media;
        }
        vm.set_running_spec(machine);
        Ok(())
    }
}
