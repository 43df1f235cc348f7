//! Positions of disks and NICs on a guest's bus.

/// Maximum number of disks on the PCI bus.
pub const DISKS_MAX: u8 = 16;

/// Maximum number of NICs on the PCI bus.
pub const NICS_MAX: u8 = 8;

/// Bus on which the guest finds its devices.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum MachineBus {
    /// virtio-mmio, which has no hot-plug: devices change only at boot.
    #[default]
    Mmio,
    /// virtio-pci, which supports hot-plug.
    Pci(PciPositions),
}

/// Positions of the disks and NICs on the PCI bus, in the order of the VM's device lists. A device without an entry
/// here uses its index in the VM's list as its position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PciPositions {
    /// Position of each disk on the PCI bus; less than [`DISKS_MAX`].
    pub disks: Vec<u8>,
    /// Each NIC's position among the PCI slots for NICs; less than [`NICS_MAX`].
    pub nics: Vec<u8>,
}

/// A disk or NIC, identified by its position among the devices of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DevicePosition {
    Disk(u8),
    Nic(u8),
}

/// State of a device that is on the PCI bus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DevicePlugState {
    /// The guest has no driver for the device, or has not discovered it yet.
    Waiting,
    /// A guest driver uses the device.
    Used,
    /// The guest has been asked to release the device.
    Leaving,
}
