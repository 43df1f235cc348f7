//! Hot-plug operations of the built-in engine. Those for disks and NICs fail if the guest booted without a PCI bus.

use super::BuiltinEngine;
use crate::engine::EngineError;
use guest_io::{BlockBackend, DevicePlugState, DevicePosition};
use guest_net::NetConfig;
use proto::ByteCount;
use std::os::fd::OwnedFd;
use std::sync::Arc;

impl BuiltinEngine {
    /// Returns the disks and NICs on the PCI bus.
    pub fn plugged(&self) -> Vec<(DevicePosition, DevicePlugState)> {
        self.machine.plugged()
    }

    /// Hot-plugs a disk at a free position. This call blocks.
    pub fn plug_disk(
        &self,
        position: u8,
        name: &str,
        backend: Arc<dyn BlockBackend>,
    ) -> Result<(), EngineError> {
        Ok(self.machine.plug_disk(position, name, backend)?)
    }

    /// Adds a NIC at a free position, with its link down. Blocks.
    pub fn plug_nic(&self, position: u8, config: NetConfig, tap: OwnedFd) -> Result<(), EngineError> {
        Ok(self.machine.plug_nic(position, config, tap)?)
    }

    /// Asks the guest to release the device at `position`. Does nothing if there is no device.
    pub fn request_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        self.machine.request_unplug(position)?;
        Ok(())
    }

    /// Cancels a pending hot-unplug.
    pub fn cancel_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        Ok(self.machine.cancel_unplug(position)?)
    }

    /// Hot-unplugs the device at `position` without asking the guest; does nothing if there is none. This call blocks.
    pub fn force_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        self.machine.force_unplug(position)?;
        Ok(())
    }

    /// Repeats the hot-plug events that the guest has not acknowledged.
    pub fn resend_hotplug_events(&self) {
        self.machine.resend_hotplug_events();
    }

    /// Asks the guest to plug or unplug memory until it has `size` in total.
    pub fn set_memory_target(&self, size: ByteCount) {
        self.machine.set_memory_target(size);
    }
}
