//! Virtio devices. They are independent of their transport, which is [`mmio`] or [`pci`](crate::pci).

pub mod block;
mod busy_rings;
pub mod device;
pub mod entropy;
pub(crate) mod memory_hotplug;
pub mod mmio;
pub mod net;
pub mod port;
pub mod registers;
mod reporting;
mod request;
mod rings;
pub mod state;
mod transfer;
pub mod worker;

pub use block::BlockDevice;
pub use device::{Cause, GuestAddresses, Interrupt, VirtioDevice};
pub use entropy::EntropyDevice;
pub use guest_io::{SeedDisk, SeedExtent, SeedState};
pub use memory_hotplug::MemoryHotplugDevice;
pub use mmio::MmioTransport;
pub use net::NetDevice;
pub use port::PortDevice;
pub use reporting::ReportingDevice;
pub use state::{BlockState, DeviceState, MmioState, NetState, PortMessage, PortState};
pub use worker::Worker;
