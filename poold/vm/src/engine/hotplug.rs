//! The hot-plug operations of an engine.

use super::EngineError;
use crate::volumes::DiskBackend;
use guest_io::{DevicePlugState, DevicePosition};
use guest_net::NetConfig;
use proto::ByteCount;
use proto::pc::NicModel;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

/// Changes the devices of a running guest. Operations on disks and NICs fail if it booted without a PCI bus.
pub trait Hotplug {
    /// Returns the disks and NICs on the PCI bus.
    fn plugged(&self) -> Vec<(DevicePosition, DevicePlugState)>;

    /// Adds a virtio disk at a free position. Blocks.
    fn plug_disk(&self, position: u8, disk: DiskBackend) -> Result<(), EngineError>;

    /// Adds a NIC at a free position, with its link down. Blocks.
    fn plug_nic(
        &self,
        position: u8,
        model: NicModel,
        config: NetConfig,
        tap: OwnedFd,
    ) -> Result<(), EngineError>;

    /// Asks the guest to release the device at `position`, if there is one.
    fn request_unplug(&self, position: DevicePosition) -> Result<(), EngineError>;

    /// Cancels a pending hot-unplug.
    fn cancel_unplug(&self, position: DevicePosition) -> Result<(), EngineError>;

    /// Removes the device at `position`, if there is one, without asking the guest. Blocks.
    fn force_unplug(&self, position: DevicePosition) -> Result<(), EngineError>;

    /// Repeats the hot-plug events that the guest has not acknowledged.
    fn resend_hotplug_events(&self);

    /// Asks the guest to plug or unplug memory until it has `size` in total.
    fn set_memory_target(&self, size: ByteCount);

    /// Returns the image in each CD drive.
    fn cdroms(&self) -> Vec<Option<PathBuf>> {
        Vec::new()
    }

    /// Changes the images in the CD drives, even if the guest has locked them. Blocks.
    fn set_cdroms(&self, _images: &[Option<PathBuf>]) -> Result<(), EngineError> {
        Ok(())
    }
}
