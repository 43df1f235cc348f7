//! Changes of a running q35 machine: disks, NICs, CDs and memory.

use super::QemuEngine;
use super::devices::{Backend, Device, Hardware, Presence};
use super::error::{QemuError, failed};
use super::export::{Medium, serve, serve_cd};
use super::keeper::Request;
use super::nic::NicRelay;
use super::os::lock;
use super::volume::Volume;
use crate::engine::{EngineError, Hotplug};
use crate::volumes::DiskBackend;
use guest_io::serials::serials;
use guest_io::tap::Tap;
use guest_io::{DevicePlugState, DevicePosition};
use guest_net::NetConfig;
use proto::ByteCount;
use proto::pc::{DiskModel, NicModel};
use qemu::command_line::devices::{Access, Disk, Nic, cdrom_id, cdrom_node, nbd_node};
use qemu::command_line::{MEMORY_BLOCK_BYTES, MEMORY_DEVICE_ID};
use qemu::qmp::Command;
use qemu::qmp::commands::{
    BlockResize, BlockdevAdd, BlockdevDel, BlockdevReopen, CloseTray, DeviceAdd, DeviceDel, InsertMedium,
    NetdevAdd, NetdevDel, OpenTray, QomSet, RemoveMedium,
};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// Interval between two requests to release a device. A guest that is still booting misses the first.
const UNPLUG_INTERVAL: Duration = Duration::from_secs(10);

impl Hotplug for QemuEngine {
    fn plugged(&self) -> Vec<(DevicePosition, DevicePlugState)> {
        lock(&self.layout)
            .devices
            .iter()
            .filter_map(|it| Some((it.hardware.position(), it.plug_state()?)))
            .collect()
    }

    fn plug_disk(&self, position: u8, disk: DiskBackend) -> Result<(), EngineError> {
        let DiskBackend { name, backend, runtime } = disk;
        let layout = lock(&self.layout).clone();
        let taken = layout.devices.iter().filter_map(Device::disk).map(|(disk, ..)| disk.serial.as_str());
        let serial = serials(&taken.chain([name.as_str()]).collect::<Vec<_>>()).pop().unwrap_or_default();
        let disk = Disk::new(position, DiskModel::Virtio, &serial, backend.capacity_bytes());
        let volume = Arc::new(Volume::new(backend, self.io.clone()));
        let device =
            Device::new(Hardware::Disk(disk.clone()), Backend::Disk(volume.clone(), runtime.clone()));
        Ok(self.plug(device, || {
            self.connect_disk(&disk, &volume, &runtime)?;
            self.run(&BlockdevAdd { options: disk.node() })
        })?)
    }

    fn plug_nic(
        &self,
        position: u8,
        model: NicModel,
        config: NetConfig,
        tap: OwnedFd,
    ) -> Result<(), EngineError> {
        let nic = Nic { position, model, mac: config.mac, mtu: config.mtu, boot_index: None, name: None };
        let tap = Tap::new(tap).map_err(failed("attach a tap"))?;
        let [link, private_tap] = self.keeper.open(&Request::OpenLink { position })?;
        let relay = NicRelay::start(config, tap, link, self.io.clone())?;
        Ok(self.plug(Device::new(Hardware::Nic(nic.clone()), Backend::Nic(relay)), || {
            self.qmp.send_fd(&nic.netdev_id(), private_tap.as_fd())?;
            self.run(&NetdevAdd { options: nic.netdev(&nic.netdev_id()) })
        })?)
    }

    fn request_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        if let Some(device) = lock(&self.layout).at(position).filter(|it| it.presence == Presence::Wanted) {
            self.qmp.send(&DeviceDel { id: device.hardware.id() })?;
            device.presence = Presence::Leaving;
        }
        Ok(())
    }

    fn cancel_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        if let Some(device) = lock(&self.layout).at(position).filter(|it| it.presence == Presence::Leaving) {
            device.presence = Presence::Wanted;
        }
        Ok(())
    }

    fn force_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        self.request_unplug(position)?;
        lock(&self.layout).at(position).map(Device::disconnect);
        Ok(())
    }

    fn resend_hotplug_events(&self) {
        let mut last = lock(&self.last_unplug_request);
        if last.elapsed() >= UNPLUG_INTERVAL {
            *last = Instant::now();
            for device in lock(&self.layout).devices.iter().filter(|it| it.presence != Presence::Wanted) {
                self.run_in_background(&DeviceDel { id: device.hardware.id() });
            }
        }
    }

    fn set_memory_target(&self, size: ByteCount) {
        let machine = &self.config.machine;
        if machine.hotplug_memory.0 > 0 {
            let value = size.0.saturating_sub(machine.memory.0).min(machine.hotplug_memory.0);
            let value = value.next_multiple_of(MEMORY_BLOCK_BYTES);
            self.run_in_background(&QomSet { path: MEMORY_DEVICE_ID, property: "requested-size", value });
        }
    }

    fn cdroms(&self) -> Vec<Option<PathBuf>> {
        lock(&self.cdroms).clone()
    }

    fn set_cdroms(&self, wanted: &[Option<PathBuf>]) -> Result<(), EngineError> {
        let _changing = lock(&self.changing);
        for (drive, (old, new)) in
            self.cdroms().iter().zip(wanted).enumerate().filter(|(_, (old, new))| old != new)
        {
            let (id, node) = (|| cdrom_id(drive), || cdrom_node(drive));
            let medium = new.as_ref().map(|path| serve_cd(&self.runtime, path)).transpose()?;
            self.run(&OpenTray { id: id(), force: true })?;
            if old.is_some() {
                self.run(&RemoveMedium { id: id() })?;
                self.run(&BlockdevDel { node_name: node() })?;
                lock(&self.cdroms)[drive] = None;
            }
            if let Some(socket) = medium {
                self.add_nbd_node(&node(), &socket, Access::ReadOnly)?;
                self.run(&InsertMedium { id: id(), node_name: node() })?;
                lock(&self.cdroms)[drive].clone_from(new);
            }
            self.run(&CloseTray { id: id() })?;
        }
        Ok(())
    }
}

impl QemuEngine {
    fn run(&self, command: &impl Command) -> Result<(), QemuError> {
        Ok(self.qmp.execute(command).map(drop)?)
    }

    fn run_in_background(&self, command: &impl Command) {
        if let Err(error) = self.qmp.send(command) {
            tracing::debug!(%error, "can't send a command to QEMU");
        }
    }

    fn add_nbd_node(&self, name: &str, socket: &OwnedFd, access: Access) -> Result<(), QemuError> {
        self.qmp.send_fd(name, socket.as_fd())?;
        self.run(&BlockdevAdd { options: nbd_node(name, name, access) })
    }

    fn connect_disk(&self, disk: &Disk, volume: &Arc<Volume>, runtime: &Handle) -> Result<(), QemuError> {
        let socket = serve(runtime, Medium::Disk(volume.clone(), self.nvram.clone()), disk.size_bytes)?;
        self.add_nbd_node(&disk.nbd_node_name(), &socket, Access::ReadWrite)
    }

    /// Adds a device after `connect` has given QEMU its backend. A failure leaves nothing behind.
    fn plug(
        &self,
        mut device: Device,
        connect: impl FnOnce() -> Result<(), QemuError>,
    ) -> Result<(), QemuError> {
        let _changing = lock(&self.changing);
        if lock(&self.layout).at(device.hardware.position()).is_some() {
            device.disconnect();
            return Err(QemuError::SlotTaken);
        }
        let added = connect().and_then(|()| self.add_device(&mut device.hardware));
        match added {
            Ok(()) => lock(&self.layout).devices.push(device),
            Err(_) => self.remove_backend(device),
        }
        added
    }

    fn add_device(&self, hardware: &mut Hardware) -> Result<(), QemuError> {
        let options = match hardware {
            Hardware::Disk(disk) => disk.device(self.config.machine.disk_profile, self.config.machine.vcpus),
            Hardware::Nic(nic) => {
                nic.boot_index = None;
                nic.device("")
            }
        };
        self.run(&DeviceAdd { options })
    }

    fn remove_backend(&self, mut device: Device) {
        match &device.hardware {
            Hardware::Disk(disk) => {
                for node_name in [disk.node_name(), disk.nbd_node_name()] {
                    self.run_in_background(&BlockdevDel { node_name });
                }
            }
            Hardware::Nic(nic) => self.run_in_background(&NetdevDel { id: nic.netdev_id() }),
        }
        device.disconnect();
    }

    /// Handles the guest's release of a device. One that the pool still wants is plugged in again: an unplug request
    /// can't be withdrawn, and Windows lets its users eject any disk or NIC.
    pub(super) fn on_device_deleted(&self, id: &str) {
        let _changing = lock(&self.changing);
        let Some(mut device) = lock(&self.layout).devices.iter().find(|it| it.hardware.id() == id).cloned()
        else {
            return;
        };
        if device.presence == Presence::Wanted {
            match self.add_device(&mut device.hardware) {
                Ok(()) => return self.record(device.hardware),
                Err(error) => {
                    tracing::warn!(%error, id, "can't plug a device in again that the guest has ejected")
                }
            }
        }
        lock(&self.layout).devices.retain(|it| it.hardware.id() != id);
        self.remove_backend(device);
    }

    fn record(&self, hardware: Hardware) {
        if let Some(device) = lock(&self.layout).at(hardware.position()) {
            device.hardware = hardware;
        }
    }

    /// Gives each disk whose volume has grown a new NBD connection, and notifies the guest.
    pub(super) fn grow_disks(&self) -> Result<(), QemuError> {
        let _changing = lock(&self.changing);
        let layout = lock(&self.layout).clone();
        for (old, volume, runtime) in layout.devices.iter().filter_map(Device::disk) {
            let new = Disk { size_bytes: volume.backend.capacity_bytes(), ..old.clone() };
            if new.size_bytes > old.size_bytes {
                self.connect_disk(&new, volume, runtime)?;
                self.run(&BlockdevReopen { options: [new.node()] })?;
                self.record(Hardware::Disk(new.clone()));
                self.run(&BlockResize { node_name: new.node_name(), size: new.size_bytes })?;
                self.run(&BlockdevDel { node_name: old.nbd_node_name() })?;
            }
        }
        Ok(())
    }
}
