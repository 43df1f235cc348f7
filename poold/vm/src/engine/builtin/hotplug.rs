//! Hot-plug operations of the built-in engine.

use super::BuiltinEngine;
use crate::engine::{EngineError, Hotplug};
use crate::volumes::DiskBackend;
use guest_io::{DevicePlugState, DevicePosition};
use guest_net::NetConfig;
use proto::ByteCount;
use proto::pc::NicModel;
use std::os::fd::OwnedFd;

impl Hotplug for BuiltinEngine {
    fn plugged(&self) -> Vec<(DevicePosition, DevicePlugState)> {
        self.machine.plugged()
    }

    fn plug_disk(&self, position: u8, disk: DiskBackend) -> Result<(), EngineError> {
        Ok(self.machine.plug_disk(position, &disk.name, disk.backend)?)
    }

    fn plug_nic(
        &self,
        position: u8,
        _: NicModel,
        config: NetConfig,
        tap: OwnedFd,
    ) -> Result<(), EngineError> {
        Ok(self.machine.plug_nic(position, config, tap)?)
    }

    fn request_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        self.machine.request_unplug(position)?;
        Ok(())
    }

    fn cancel_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        Ok(self.machine.cancel_unplug(position)?)
    }

    fn force_unplug(&self, position: DevicePosition) -> Result<(), EngineError> {
        self.machine.force_unplug(position)?;
        Ok(())
    }

    fn resend_hotplug_events(&self) {
        self.machine.resend_hotplug_events();
    }

    fn set_memory_target(&self, size: ByteCount) {
        self.machine.set_memory_target(size);
    }
}
