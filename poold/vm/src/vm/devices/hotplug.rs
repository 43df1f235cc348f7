//! Hot-plug and hot-unplug of disks, CDs and memory. NICs are handled by [`super::nic_hotplug`].
//!
//! ```text
//!  SetDevices ─┬─ new ──────▶ volume opened, taken over ──▶ plugged
//!              ├─ leaving ──▶ the guest is asked ──▶ released ───┐
//!              └─ missing ──▶ removed by force ──────────────────┴─▶ volume drained and closed ──▶ forgotten
//! ```
//! Requests are idempotent. Devices don't change during a migration, because the target has already been told what to
//! build, nor while the VM is being suspended or has not yet resumed from saved memory.
//!
//! Changes are planned immediately but executed by a task, because a device that is being removed may be blocked
//! writing a completion to a page that has not arrived yet.

use super::nic_hotplug::{DesiredNic, NicChanges};
use super::tap_inbox::TapInbox;
use crate::engine::qemu::FIRMWARE_POSITION;
use crate::engine::{Engine, blocking};
use crate::frame::Run as _;
use crate::frame::fence::SharedGate;
use crate::frame::stop::{close, drain};
use crate::request::{Refusal, Reply, check};
use crate::vm::machine::Vm;
use crate::vm::spec::pc;
use crate::vm::{Event, Process, superseded};
use crate::volumes::VolumeSet;
use crate::volumes::attachment::Attachment;
use guest_io::{DevicePlugState, DevicePosition, MachineBus};
use proto::pc::DiskModel;
use proto::{ByteCount, MacAddress, ProcessPhase, VolumeId, v1};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Mutex;

const ACTION: &str = "SetDevices";

/// State of the hot-plug operations in progress.
pub(crate) struct HotplugState {
    /// Receives the taps of hot-plugged NICs.
    taps: TapInbox,
    locks: HotplugLocks,
    pending: PendingChanges,
    /// Disks whose volumes will be closed once the guest has released them.
    going: BTreeSet<VolumeId>,
    /// The subset of `going` whose volumes are already being closed.
    closing: BTreeSet<VolumeId>,
}

/// Locks that serialise hot-plug work.
#[derive(Clone, Default)]
struct HotplugLocks {
    /// Ensures that the volumes of hot-plugged disks are activated one at a time.
    volumes: Arc<Mutex<()>>,
    /// Ensures that changes to the PCI bus are made in request order.
    bus: Arc<Mutex<()>>,
}

/// Device changes that were requested but have not finished. A change that was requested twice appears twice.
#[derive(Default)]
pub struct PendingChanges {
    pulled: Vec<DevicePosition>,
    coming: Vec<MacAddress>,
}

impl PendingChanges {
    fn add(&mut self, more: &Self) {
        self.pulled.extend(&more.pulled);
        self.coming.extend(&more.coming);
    }

    fn remove(&mut self, done: &Self) {
        remove_each(&mut self.pulled, &done.pulled);
        remove_each(&mut self.coming, &done.coming);
    }
}

fn remove_each<T: PartialEq>(from: &mut Vec<T>, gone: &[T]) {
    for one in gone {
        if let Some(at) = from.iter().position(|other| other == one) {
            from.swap_remove(at);
        }
    }
}

impl HotplugState {
    pub(crate) fn new(taps: TapInbox) -> Self {
        let (turns, at_work) = (HotplugLocks::default(), PendingChanges::default());
        Self { taps, locks: turns, pending: at_work, going: BTreeSet::new(), closing: BTreeSet::new() }
    }

    /// Returns the devices that will be on the VM's bus once all pending removals have finished.
    fn plugged(&self, engine: &dyn Engine) -> Vec<(DevicePosition, DevicePlugState)> {
        let mut plugged = engine.plugged();
        plugged.retain(|(place, _)| !self.pending.pulled.contains(place));
        plugged
    }

    /// Returns the volumes that migrate with the VM, and the PCI bus lock. Volumes of disks that the guest has released
    /// for hot-unplug are left out.
    pub(crate) fn leaving(&self, mut volumes: VolumeSet) -> (VolumeSet, Arc<Mutex<()>>) {
        self.closing.iter().for_each(|volume| volumes.remove(*volume));
        (volumes, self.locks.bus.clone())
    }
}

/// Desired state of one disk of the VM.
struct DesiredDisk {
    attachment: Attachment,
    model: DiskModel,
    place: u8,
    is_leaving: bool,
}

impl DesiredDisk {
    fn from_message(disk: &v1::MachineDisk) -> Result<Self, Refusal> {
        let missing = || Refusal::Invalid { field: "disks.volume", problem: "is missing".to_owned() };
        let attachment = Attachment::from_message(disk.volume.as_ref().ok_or_else(missing)?)?;
        let place = u8::try_from(disk.place).unwrap_or(u8::MAX);
        check(place < guest_io::DISKS_MAX, "disks.place", || {
            format!("{} is not below {}", disk.place, guest_io::DISKS_MAX)
        })?;
        Ok(Self {
            attachment,
            model: pc::choice("disks.model", &disk.model)?,
            place,
            is_leaving: disk.leaving,
        })
    }
}

impl Vm {
    /// Returns the VM's disks with their PCI slots.
    fn disks_with_slots(&self) -> Vec<(VolumeId, u8)> {
        let MachineBus::Pci(places) = &self.spec.bus else { return Vec::new() };
        self.spec.disks.iter().map(|disk| disk.volume).zip(places.disks.iter().copied()).collect()
    }

    /// Returns the volume of the disk in the given slot.
    pub(crate) fn volume_at(&self, place: usize) -> Option<VolumeId> {
        match &self.spec.bus {
            MachineBus::Mmio => self.spec.disks.get(place).map(|disk| disk.volume),
            MachineBus::Pci(_) if place == FIRMWARE_POSITION => {
                self.spec.firmware_volume.as_ref().map(|it| it.volume)
            }
            MachineBus::Pci(_) => {
                let disks = self.disks_with_slots();
                disks.into_iter().find(|(_, at)| usize::from(*at) == place).map(|(volume, _)| volume)
            }
        }
    }

    /// Opens the volume of a disk that is to be plugged, unless an earlier request has opened it.
    fn open_disk(&mut self, disk: &DesiredDisk) -> Result<(VolumeSet, u8), Refusal> {
        check(disk.model == DiskModel::Virtio, "disks.model", || format!("{} has no hot-plug", disk.model))?;
        let (here, volume) = (self.disks_with_slots(), disk.attachment.volume);
        let taken = here.iter().any(|(other, place)| *place == disk.place && *other != volume);
        check(!taken, "disks.place", || format!("{} is taken", disk.place))?;
        if !here.contains(&(volume, disk.place)) {
            tokio::spawn(superseded::watch(self.add_disk(disk), self.gate.clone()));
        }
        Ok((self.volumes.only(volume), disk.place))
    }

    fn add_disk(&mut self, disk: &DesiredDisk) -> VolumeSet {
        if let MachineBus::Pci(places) = &mut self.spec.bus {
            places.disks.push(disk.place);
        }
        self.spec.disks.push(disk.attachment.clone());
        self.volumes.add(&disk.attachment)
    }

    /// Forgets disks that the guest released before the migration and that the pool has since detached.
    pub(crate) fn forget_freed(&mut self, left: &[Attachment]) {
        let plugged = self.engine.clone().map(|engine| engine.plugged()).unwrap_or_default();
        let is_freed = |(volume, place): &(VolumeId, u8)| {
            let is_plugged = plugged.iter().any(|(at, _)| *at == DevicePosition::Disk(*place));
            !is_plugged && left.iter().all(|disk| disk.volume != *volume)
        };
        let freed: Vec<_> = self.disks_with_slots().into_iter().filter(is_freed).collect();
        freed.into_iter().for_each(|(volume, _)| self.forget_disk(volume));
    }

    fn forget_disk(&mut self, volume: VolumeId) {
        let Some(index) = self.spec.disks.iter().position(|disk| disk.volume == volume) else { return };
        self.spec.disks.remove(index);
        if let MachineBus::Pci(places) = &mut self.spec.bus {
            places.disks.remove(index);
        }
        self.volumes.remove(volume);
    }
}

impl Process {
    /// Hot-plugs and hot-unplugs devices until the VM has the device set given in `request`.
    pub(crate) fn set_devices(&mut self, request: &v1::SetDevicesRequest, reply: Reply) {
        match self.change_devices(request) {
            Ok((at_work, work)) => {
                self.changes.pending.add(&at_work);
                self.spawn(async move { Event::DevicesSet(at_work, reply, work.carry_out().await) });
            }
            Err(refusal) => self.answer(reply, Err(refusal)),
        }
    }

    pub(crate) fn devices_set(&mut self, at_work: &PendingChanges, reply: Reply, done: Result<(), Refusal>) {
        self.changes.pending.remove(at_work);
        self.answer(reply, done);
    }

    fn change_devices(
        &mut self,
        request: &v1::SetDevicesRequest,
    ) -> Result<(PendingChanges, HotplugJob), Refusal> {
        let wanted = request.disks.iter().map(DesiredDisk::from_message).collect::<Result<Vec<_>, _>>()?;
        let nics = request.nics.iter().map(DesiredNic::from_message).collect::<Result<Vec<_>, _>>()?;
        let (refusal, is_moving) = (self.wrong_state(ACTION), self.is_leaving() || self.is_stored());
        let is_live = self.frame.phase() == ProcessPhase::Live;
        let Some(vm) = self.vm.as_mut().filter(|_| is_live) else { return Err(refusal) };
        let Some(engine) = vm.engine.clone() else { return Err(refusal) };
        let here = vm.disks_with_slots();
        let is_here = |disk: &DesiredDisk| here.contains(&(disk.attachment.volume, disk.place));
        let plugged = self.changes.plugged(&*engine);
        let is_plugged = |place: u8| plugged.iter().any(|(at, _)| *at == DevicePosition::Disk(place));
        let missing = |volume: &VolumeId| !wanted.iter().any(|disk| disk.attachment.volume == *volume);
        let pulled: Vec<_> = here.iter().copied().filter(|(volume, _)| missing(volume)).collect();
        let new: Vec<_> = wanted
            .iter()
            .filter(|disk| !(disk.is_leaving || is_here(disk) && is_plugged(disk.place)))
            .collect();
        let leaving: Vec<_> = wanted.iter().filter(|disk| disk.is_leaving && is_here(disk)).collect();
        let nics = NicChanges::new(vm, &plugged, nics);
        let cdroms = Some(pc::cdroms(&request.cdrom_paths, &self.views)?).filter(|it| *it != engine.cdroms());
        let is_nothing = pulled.is_empty() && new.is_empty() && leaving.is_empty() && nics.is_empty();
        // Refuse device changes while the VM is migrating away, being saved or being restored. Also refuse to hot-plug
        // a disk whose volume is still being closed after an earlier unplug.
        let is_closing = |disk: &DesiredDisk| self.changes.closing.contains(&disk.attachment.volume);
        if is_moving && (!is_nothing || cdroms.is_some()) || new.iter().any(|disk| is_closing(disk)) {
            return Err(refusal);
        }
        if !is_moving {
            engine.set_memory_target(ByteCount(request.memory_bytes));
        }
        // Drop the inherited taps. The VM has its own descriptors, and a tap disappears only when its last descriptor
        // is closed.
        self.taps.clear();
        // Cancel the pending hot-unplug of disks that are wanted again.
        for disk in wanted.iter().filter(|disk| !disk.is_leaving) {
            let place = DevicePosition::Disk(disk.place);
            if plugged.contains(&(place, DevicePlugState::Leaving)) {
                engine.cancel_unplug(place).map_err(failed)?;
            }
            self.changes.going.remove(&disk.attachment.volume);
        }
        for disk in leaving {
            let place = DevicePosition::Disk(disk.place);
            if !plugged.contains(&(place, DevicePlugState::Leaving)) {
                engine.request_unplug(place).map_err(failed)?;
            }
            self.changes.going.insert(disk.attachment.volume);
        }
        self.changes.going.extend(pulled.iter().map(|(volume, _)| *volume));
        let pulled: Vec<_> = pulled.into_iter().map(|(_, place)| DevicePosition::Disk(place)).collect();
        let new = new.into_iter().map(|disk| vm.open_disk(disk)).collect();
        let coming = nics.note_new(vm);
        let at_work =
            PendingChanges { pulled: pulled.iter().copied().chain(nics.pulled()).collect(), coming };
        let (gate, taps, turns) = (vm.gate.clone(), self.changes.taps.clone(), self.changes.locks.clone());
        Ok((at_work, HotplugJob { engine, gate, taps, locks: turns, pulled, nics, cdroms, new }))
    }

    /// Closes the volumes of disks that the guest has released, and forgets those that are closed.
    pub(crate) fn release_disks(&mut self) {
        // Don't close volumes during a migration, which must hand over every volume that the target expects, or while
        // the VM's saved memory refers to its disks.
        let is_moving = self.is_leaving() || self.is_stored();
        let Some(vm) = self.vm.as_mut().filter(|vm| vm.engine.is_some()) else { return };
        // A q35 engine lists no device until QEMU has started, which on a migration's target takes a while.
        if self.frame.phase() == ProcessPhase::Live {
            vm.forget_released_nics(&self.changes.pending.coming);
        }
        let here = vm.disks_with_slots();
        let is_here = |volume: &VolumeId| here.iter().any(|(disk, _)| disk == volume);
        self.changes.going.retain(is_here);
        self.changes.closing.retain(is_here);
        let has_work = !is_moving && !self.changes.going.is_empty();
        let Some(engine) = vm.engine.clone().filter(|_| has_work) else { return };
        let plugged = engine.plugged();
        let is_plugged = |place: u8| plugged.iter().any(|(at, _)| *at == DevicePosition::Disk(place));
        for (volume, place) in here {
            if !self.changes.going.contains(&volume) || is_plugged(place) {
                continue;
            }
            let disk = vm.volumes.only(volume);
            if disk.is_closed() {
                tracing::info!(%volume, "the disk was hot-unplugged");
                vm.forget_disk(volume);
                self.changes.going.remove(&volume);
                self.changes.closing.remove(&volume);
            } else if self.changes.closing.insert(volume) {
                tokio::spawn(async move {
                    drain(&disk).await;
                    close(&disk).await;
                });
            }
        }
    }
}

/// The device changes that one hot-plug request asks for, which run in a background task.
struct HotplugJob {
    engine: Arc<dyn Engine>,
    gate: SharedGate<dyn Engine>,
    taps: TapInbox,
    locks: HotplugLocks,
    /// Slots of the disks that are removed without asking the guest.
    pulled: Vec<DevicePosition>,
    nics: NicChanges,
    /// The new content of the CD drives, if it changes.
    cdroms: Option<Vec<Option<PathBuf>>>,
    /// Volumes of the disks to hot-plug, with their PCI slots.
    new: Result<Vec<(VolumeSet, u8)>, Refusal>,
}

impl HotplugJob {
    async fn carry_out(self) -> Result<(), Refusal> {
        let Self { engine, gate, taps, locks: turns, pulled, nics, cdroms, new } = self;
        if !(pulled.is_empty() && nics.is_empty() && cdroms.is_none()) {
            let engine = engine.clone();
            let change = move || {
                pulled.into_iter().try_for_each(|place| engine.force_unplug(place)).map_err(failed)?;
                cdroms.map_or(Ok(()), |images| engine.set_cdroms(&images)).map_err(failed)?;
                nics.make(&*engine, &gate, &taps)
            };
            let _bus = turns.bus.lock().await;
            tokio::task::spawn_blocking(change).await.map_err(failed)??;
        }
        let new = new?;
        let _volumes = turns.volumes.lock().await;
        for (disk, place) in new {
            plug(&engine, &turns.bus, disk, place).await?;
        }
        Ok(())
    }
}

/// Activates a volume and hot-plugs it as a disk, skipping the steps that an earlier request has completed.
async fn plug(engine: &Arc<dyn Engine>, bus: &Mutex<()>, disk: VolumeSet, place: u8) -> Result<(), Refusal> {
    if !disk.is_active() {
        disk.recover().await.map_err(failed)?;
    }
    let _bus = bus.lock().await;
    if engine.plugged().iter().any(|(at, _)| *at == DevicePosition::Disk(place)) {
        return Ok(());
    }
    for backend in disk.backends() {
        let engine = engine.clone();
        let plugged = blocking("plug a disk", move || engine.plug_disk(place, backend)).await;
        plugged.map_err(failed)?;
    }
    Ok(())
}

fn failed(error: impl Display) -> Refusal {
    Refusal::Failed { action: ACTION, cause: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_asked_for_twice_is_at_work_until_both_requests_are_done() {
        let nic = MacAddress([2, 0, 0, 0, 0, 7]);
        let one = || PendingChanges { pulled: vec![DevicePosition::Disk(2)], coming: vec![nic] };
        let mut at_work = PendingChanges::default();
        at_work.add(&one());
        at_work.add(&one());
        at_work.remove(&one());
        assert_eq!((&*at_work.pulled, &*at_work.coming), (&[DevicePosition::Disk(2)][..], &[nic][..]));
        at_work.remove(&one());
        at_work.remove(&one());
        assert!(at_work.pulled.is_empty() && at_work.coming.is_empty());
    }
}
