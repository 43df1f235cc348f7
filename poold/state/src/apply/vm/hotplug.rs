//! Hot-plug and hot-unplug of disks, NICs and memory. The VM's host drives the steps; each step is one log entry, so a
//! disk always has exactly one owner.
//!
//! ```text
//!  configured, not plugged ──PlugVmDisk──▶ plugged: the VM's process opens the volume and presents the disk
//!  plugged, not configured ──the guest ejects it, the process closes it──▶ VmDiskReleased ──▶ free
//!                           └─ForceUnplugVmDevices: its PCI slot is revoked──▶ the process removes it by force ─▲
//! ```
//! NICs follow the same steps, without an owner: `PlugVmNic`, `VmNicReleased`. A change that is not hot-plugged takes
//! effect at the next boot, like any other setting.
//!
//! When a VM migrates or is suspended, devices that the guest has ejected or that were removed by force are left behind
//! and become free at the commit.

use crate::{
    apply::{Applied, Change},
    command::LastSequence,
    outcome::Outcome,
    rejection::{Rejection, VmRejection},
    spec::{NicSpec, Setting, VmSpec},
    state::{Desired, EventKind, Vm},
};
use std::collections::BTreeSet;
use types::{ByteCount, Epoch, MacAddress, VmId, VolumeId, pc::DiskModel};

impl Vm {
    /// Returns whether devices can be hot-plugged or hot-unplugged now. Changes wait until a migration has ended,
    /// because the target already has the device list, and until a suspended VM has resumed.
    #[must_use]
    pub fn can_plug(&self) -> bool {
        let runs = self.desired == Desired::Running && self.reboot.is_none() && self.is_reported_running();
        let may_change = self.intent.is_none() && !self.is_stored();
        runs && may_change && self.running_spec().pci.is_some() && self.spec.pci.is_some()
    }

    /// Returns the configured disks that are still to be hot-plugged. Models other than virtio wait for a boot.
    pub fn disks_to_plug(&self) -> impl Iterator<Item = VolumeId> {
        let machine: Vec<VolumeId> = self.running_spec().disk_volumes().collect();
        self.spec
            .disk_volumes()
            .filter(move |disk| !machine.contains(disk) && self.spec.disk_model(*disk) == DiskModel::Virtio)
            .filter(|disk| !self.spec.is_container_disk(*disk))
    }

    /// Returns the disks that were force-unplugged from the running VM but that its process has not closed yet.
    #[must_use]
    pub fn pulled_disks(&self) -> Vec<VolumeId> {
        let plugged: Vec<VolumeId> = self.running_spec().plugged_volumes().collect();
        self.running_spec().disk_volumes().filter(|disk| !plugged.contains(disk)).collect()
    }

    /// Returns the virtio disks to hot-unplug. A disk that was removed by force and then configured again is released
    /// first and plugged in afterwards.
    pub fn disks_to_release(&self) -> impl Iterator<Item = VolumeId> {
        let (wanted, pulled) = (self.spec.disk_volumes().collect::<Vec<_>>(), self.pulled_disks());
        let machine = self.running_spec();
        let removable = machine.disk_volumes().filter(|disk| machine.disk_model(*disk) == DiskModel::Virtio);
        let removable = removable.filter(|disk| !machine.is_container_disk(*disk));
        removable.filter(move |disk| {
            let stays = wanted.contains(disk) || self.disks_until_boot.contains(disk);
            !stays || pulled.contains(disk)
        })
    }

    /// Returns the configured NICs that are still to be hot-plugged.
    pub fn nics_to_plug(&self) -> impl Iterator<Item = MacAddress> {
        let machine: Vec<Option<MacAddress>> = self.running_spec().nics.iter().map(|nic| nic.mac).collect();
        self.spec.nics.iter().map(|nic| nic.mac).filter(move |mac| !machine.contains(mac)).flatten()
    }

    /// Returns the NICs to hot-unplug, including those removed by force. A NIC that changes network is unplugged and
    /// plugged in again, so that the guest requests a new address.
    pub fn nics_to_release(&self) -> impl Iterator<Item = MacAddress> {
        let plugged: Vec<Option<MacAddress>> =
            self.running_spec().plugged_nics().map(|(_, nic)| nic.mac).collect();
        let is_wanted = |nic: &NicSpec| self.spec.nics.iter().any(|it| it.is_same_device(nic));
        let stays = move |nic: &NicSpec| is_wanted(nic) && plugged.contains(&nic.mac);
        self.running_spec().nics.iter().filter(move |nic| !stays(nic)).filter_map(|nic| nic.mac)
    }

    /// Returns whether a pending setting takes effect as soon as the guest accepts or releases a device.
    #[must_use]
    pub fn waits_for_guest(&self, setting: Setting) -> bool {
        let has_bus = self.running_spec().pci.is_some() && self.spec.pci.is_some();
        has_bus
            && match setting {
                Setting::Disks => self.disks_to_plug().chain(self.disks_to_release()).next().is_some(),
                Setting::Nics => self.nics_to_plug().chain(self.nics_to_release()).next().is_some(),
                Setting::Memory => self.memory_now() != self.running_spec().memory,
                _ => false,
            }
    }

    /// Returns the memory size with which the guest booted, or will boot.
    #[must_use]
    pub fn boot_memory(&self) -> ByteCount {
        self.boot_memory.unwrap_or(self.running_spec().memory)
    }

    /// Returns the memory size that the guest should have now: the configured size, limited to the range between its
    /// boot memory and its maximum memory.
    #[must_use]
    pub fn memory_now(&self) -> ByteCount {
        let machine = self.running_spec();
        match machine.memory_max.filter(|_| machine.pci.is_some()) {
            Some(max) => self.spec.memory.min(max).max(self.boot_memory()),
            None => machine.memory,
        }
    }

    /// Sets the configuration of the VM's running instance.
    pub(super) fn set_running_spec(&mut self, mut machine: VmSpec) {
        machine.prune_models();
        self.booted = (machine != self.spec).then(|| Box::new(machine));
    }
}

impl Change<'_> {
    /// Hot-plugs a disk. Does nothing if the disk is no longer configured or hot-plug is not possible now.
    pub(crate) fn plug_vm_disk(&mut self, id: VmId, epoch: Epoch, volume: VolumeId) -> Applied {
        let vm = self.placed_at(id, epoch)?.clone();
        let mut machine = vm.running_spec().clone();
        let (Some(host), Some(wanted), Some(bus)) = (vm.placement, &vm.spec.pci, &mut machine.pci) else {
            return Ok(Outcome::Vm(id));
        };
        let is_due = vm.can_plug() && vm.disks_to_plug().any(|disk| disk == volume);
        let Some(place) = wanted.disk_slot_in(bus, volume).filter(|_| is_due) else {
            return Ok(Outcome::Vm(id));
        };
        self.check_not_served(volume)?;
        self.check_not_rewriting(volume)?;
        bus.disks.insert(volume, place);
        machine.disks.push(volume.into());
        if let Some(pc) = &mut machine.pc {
            pc.disk_models.insert(volume, DiskModel::Virtio);
        }
        self.own_by_vm(volume, id, host)?;
        self.vm_mut(id)?.set_running_spec(machine);
        let name = self.state.volume(volume)?.name.clone();
        self.vm_event(EventKind::VmChanged, id, format!("disk {name} hot-plugged"));
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn vm_disk_released(&mut self, id: VmId, epoch: Epoch, volume: VolumeId) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        // Ignore the report during a migration, whose target still expects the disk. The host repeats the report
        // afterwards.
        if vm.intent.is_none() && !vm.is_stored() && vm.disks_to_release().any(|disk| disk == volume) {
            self.finish_disk_unplug(id, volume)?;
        }
        Ok(Outcome::Vm(id))
    }

    /// Hot-plugs a NIC. Does nothing if the NIC is no longer configured or hot-plug is not possible now.
    pub(crate) fn plug_vm_nic(&mut self, id: VmId, epoch: Epoch, mac: MacAddress) -> Applied {
        let vm = self.placed_at(id, epoch)?.clone();
        let nic = vm.spec.nics.iter().find(|nic| nic.mac == Some(mac));
        let mut machine = vm.running_spec().clone();
        let (Some(nic), Some(wanted), Some(bus)) = (nic, &vm.spec.pci, &mut machine.pci) else {
            return Ok(Outcome::Vm(id));
        };
        let is_due = vm.can_plug() && vm.nics_to_plug().any(|other| other == mac);
        let Some(place) = wanted.nic_slot_in(bus, mac).filter(|_| is_due) else {
            return Ok(Outcome::Vm(id));
        };
        bus.nics.insert(mac, place);
        machine.nics.push(nic.clone());
        if let Some(pc) = &mut machine.pc {
            pc.nic_models.insert(mac, vm.spec.nic_model(nic));
        }
        self.vm_mut(id)?.set_running_spec(machine);
        self.vm_event(EventKind::VmChanged, id, format!("network interface {mac} hot-plugged"));
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn vm_nic_released(&mut self, id: VmId, epoch: Epoch, mac: MacAddress) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        if vm.intent.is_some() || vm.is_stored() || !vm.nics_to_release().any(|other| other == mac) {
            return Ok(Outcome::Vm(id));
        }
        let vm = self.vm_mut(id)?;
        let mut machine = vm.running_spec().clone();
        machine.nics.retain(|nic| nic.mac != Some(mac));
        if let Some(bus) = &mut machine.pci {
            bus.nics.remove(&mac);
        }
        vm.set_running_spec(machine);
        self.vm_event(EventKind::VmChanged, id, format!("network interface {mac} hot-unplugged"));
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn vm_memory(&mut self, id: VmId, epoch: Epoch, memory: ByteCount) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        let must_stay = vm.intent.is_some() || vm.is_stored();
        if must_stay || memory != vm.memory_now() || memory == vm.running_spec().memory {
            return Ok(Outcome::Vm(id));
        }
        let vm = self.vm_mut(id)?;
        let (boot, machine) = (vm.boot_memory(), VmSpec { memory, ..vm.running_spec().clone() });
        vm.boot_memory = (memory != boot).then_some(boot);
        vm.set_running_spec(machine);
        self.vm_event(EventKind::VmChanged, id, format!("has {memory} of memory now"));
        Ok(Outcome::Vm(id))
    }

    /// Removes by force all disks and NICs that are no longer configured, even if the guest still uses them.
    pub(crate) fn pull_vm_devices(&mut self, id: VmId) -> Applied {
        let vm = self.vm_mut(id)?;
        let (disks, nics) =
            (vm.disks_to_release().collect::<Vec<_>>(), vm.nics_to_release().collect::<Vec<_>>());
        if !(vm.can_plug() || disks.is_empty() && nics.is_empty()) {
            return Err(VmRejection::CannotForceUnplug { vm: vm.name.clone() }.into());
        }
        let mut machine = vm.running_spec().clone();
        // Remove the devices from the PCI bus only. The VM stays the owner of the removed disks until their volumes are
        // closed, because a VM is stopped if one of its volumes has another owner.
        if let Some(bus) = &mut machine.pci {
            bus.disks.retain(|disk, _| !disks.contains(disk));
            bus.nics.retain(|nic, _| !nics.contains(nic));
        }
        vm.set_running_spec(machine);
        Ok(Outcome::Vm(id))
    }

    /// At a migration's commit, frees the disks that the guest has already released for hot-unplug. Returns the last
    /// write sequence numbers of the remaining disks.
    pub(crate) fn free_unplugged_at_commit(
        &mut self,
        id: VmId,
        last: &[LastSequence],
    ) -> Result<Vec<LastSequence>, Rejection> {
        let vm = self.state.vm(id)?;
        if vm.running_spec().pci.is_none() {
            return Ok(last.to_vec());
        }
        let pulled = vm.pulled_disks();
        let stay = last.iter().copied().filter(|last| !pulled.contains(&last.volume)).collect::<Vec<_>>();
        self.free_unplugged_devices(id, &stay.iter().map(|last| last.volume).collect())?;
        Ok(stay)
    }

    /// Completes hot-unplugs that the VM's process did not report. `disks` lists the disks that the VM still had when
    /// it was saved or migrated.
    pub(crate) fn free_unplugged_devices(
        &mut self,
        id: VmId,
        disks: &BTreeSet<VolumeId>,
    ) -> Result<(), Rejection> {
        let released = self.state.vm(id)?.disks_to_release().filter(|disk| !disks.contains(disk));
        for disk in released.collect::<Vec<_>>() {
            self.finish_disk_unplug(id, disk)?;
        }
        let vm = self.vm_mut(id)?;
        let mut machine = vm.running_spec().clone();
        if let Some(bus) = &machine.pci {
            // Drop the NICs that no longer have a PCI slot, because they were removed by force.
            machine.nics.retain(|nic| nic.mac.is_none_or(|mac| bus.nics.contains_key(&mac)));
            vm.set_running_spec(machine);
        }
        Ok(())
    }

    fn finish_disk_unplug(&mut self, id: VmId, volume: VolumeId) -> Result<(), Rejection> {
        let vm = self.vm_mut(id)?;
        let mut machine = vm.running_spec().clone();
        machine.disks.retain(|disk| disk.volume != volume);
        if let Some(bus) = &mut machine.pci {
            bus.disks.remove(&volume);
        }
        vm.set_running_spec(machine);
        vm.short_of_space.remove(&volume);
        let is_wanted = vm.spec.disk_volumes().any(|disk| disk == volume);
        self.volume_mut(volume)?.attached_to = is_wanted.then_some(id);
        // Raise the epoch to fence any writes that the VM's process still has in flight.
        self.raise_volume_epoch(volume, None, None)?;
        let name = self.state.volume(volume)?.name.clone();
        self.vm_event(EventKind::VmChanged, id, format!("disk {name} hot-unplugged"));
        Ok(())
    }
}
