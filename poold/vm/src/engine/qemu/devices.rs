//! The disks and NICs that QEMU has, with their host sides.

use super::nic::NicRelay;
use super::volume::Volume;
use guest_io::{DevicePlugState, DevicePosition};
use qemu::command_line::CpuIdentity;
use qemu::command_line::devices::{Disk, Nic};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::runtime::Handle;

/// What the pool wants of a device that QEMU has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Presence {
    Wanted,
    /// The guest has been asked to release the device.
    Leaving,
    /// The device was removed by force. QEMU can't take a device from its guest, so it stays without its host side.
    Removed,
}

/// A device as the guest sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Hardware {
    Disk(Disk),
    Nic(Nic),
}

impl Hardware {
    pub(super) fn position(&self) -> DevicePosition {
        match self {
            Self::Disk(disk) => DevicePosition::Disk(disk.position),
            Self::Nic(nic) => DevicePosition::Nic(nic.position),
        }
    }

    pub(super) fn id(&self) -> String {
        match self {
            Self::Disk(disk) => disk.id(),
            Self::Nic(nic) => nic.id(),
        }
    }
}

/// The host side of a device.
#[derive(Clone, Default)]
pub(super) enum Backend {
    #[default]
    None,
    /// A volume, and the runtime that serves it.
    Disk(Arc<Volume>, Handle),
    Nic(Arc<NicRelay>),
}

/// A disk or NIC. Its serialised form is part of a VM's saved state.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Device {
    pub(super) hardware: Hardware,
    pub(super) presence: Presence,
    #[serde(skip)]
    pub(super) backend: Backend,
}

impl Device {
    pub(super) fn new(hardware: Hardware, backend: Backend) -> Self {
        Self { hardware, presence: Presence::Wanted, backend }
    }

    pub(super) fn plug_state(&self) -> Option<DevicePlugState> {
        match self.presence {
            Presence::Wanted => Some(DevicePlugState::Used),
            Presence::Leaving => Some(DevicePlugState::Leaving),
            Presence::Removed => None,
        }
    }

    pub(super) fn disk(&self) -> Option<(&Disk, &Arc<Volume>, &Handle)> {
        let (Hardware::Disk(disk), Backend::Disk(volume, runtime)) = (&self.hardware, &self.backend) else {
            return None;
        };
        Some((disk, volume, runtime))
    }

    pub(super) fn nic(&self) -> Option<(&Nic, &NicRelay)> {
        let (Hardware::Nic(nic), Backend::Nic(relay)) = (&self.hardware, &self.backend) else { return None };
        Some((nic, relay))
    }

    /// Cuts the device off from its volume or tap.
    pub(super) fn disconnect(&mut self) {
        self.presence = Presence::Removed;
        match std::mem::take(&mut self.backend) {
            Backend::None => {}
            Backend::Disk(volume, _) => volume.detach(),
            Backend::Nic(relay) => relay.stop(),
        }
    }
}

/// The hardware that the VM's settings don't determine. QEMU can load a guest's state only with the same layout.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) devices: Vec<Device>,
    /// Size of the seed disk, if the guest booted with one.
    pub(super) seed_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cpu_identity: Option<CpuIdentity>,
    /// A guest that release 0.3 booted may use all NIC offloads of its machine type.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) limits_offloads: bool,
    /// Number of bridges for named NICs, which stay when a NIC is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) nic_buses: Option<u8>,
}

impl Layout {
    pub(super) fn at(&mut self, position: DevicePosition) -> Option<&mut Device> {
        self.devices.iter_mut().find(|device| device.hardware.position() == position)
    }

    pub(super) fn nics(&self) -> impl Iterator<Item = (&Nic, &NicRelay)> {
        self.devices.iter().filter_map(Device::nic)
    }
}
