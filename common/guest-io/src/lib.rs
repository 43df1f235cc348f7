//! The host side of a guest's devices, shared by the VM process and the hypervisor's device models.
//!
//! - [`BlockBackend`]: the storage behind a disk.
//! - [`ConsoleRing`]: the recent output of the serial console.
//! - [`PortLink`]: the byte stream to the guest agent.
//! - [`MachineBus`], [`DevicePosition`]: the positions of disks and NICs.
//! - [`SeedDisk`]: the guest's settings. [`serials`]: the disks' serial numbers. [`tap`]: the host side of a NIC.
//!
//! The crate depends on no hypervisor. Network functions are in the crate `guest-net`.

mod block;
mod bus;
mod console;
mod port;
mod seed;
pub mod serials;
pub mod tap;

pub use block::{BlockBackend, BlockCompletion, BlockError, FillData, TRANSFER_BYTES_MAX};
pub use bus::{DISKS_MAX, DevicePlugState, DevicePosition, MachineBus, NICS_MAX, PciPositions};
pub use console::{ConsoleHistory, ConsoleRing};
pub use port::{PortFull, PortLink};
pub use seed::{Seed, SeedDisk, SeedExtent, SeedState};
