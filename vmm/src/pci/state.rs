//! Saved state of the PCI bus. Field names and types are part of the state format: see [`crate::state`].

use super::SLOTS;
use crate::state::at_most;
use crate::virtio::MmioState;
use serde::{Deserialize, Serialize};

/// Maximum number of MSI-X vectors of a function (one for configuration changes, one per queue), so that the pending
/// bits fit in one word.
pub const VECTORS_MAX: usize = 64;

const FUNCTIONS_MAX: usize = SLOTS as usize;

/// Saved state of the PCI bus and its devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PciState {
    /// Last value written to the configuration address port.
    pub(crate) address: u32,
    /// Bitmask of the slots with an insertion or removal that the guest hasn't read yet.
    pub(crate) changed: u32,
    /// Bitmask of the PCI slots with an eject request that the guest hasn't read yet.
    pub(crate) asked: u32,
    /// Bitmask of the slots that the guest was asked to eject and hasn't yet.
    pub(crate) leaving: u32,
    #[serde(deserialize_with = "at_most::<FUNCTIONS_MAX, _, _>")]
    pub(crate) functions: Vec<FunctionState>,
    /// Force-removed disks that are kept so that their guest drivers' requests complete with errors.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "at_most::<FUNCTIONS_MAX, _, _>"
    )]
    pub(crate) pulled: Vec<FunctionState>,
}

/// Saved state of the device in one PCI slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionState {
    pub(crate) slot: u8,
    pub(crate) command: u16,
    /// Address of the device's BAR.
    pub(crate) window: u32,
    pub(crate) access: AccessState,
    pub(crate) messages: MessagesState,
    /// Virtio registers, queues and device-specific state.
    pub(crate) device: MmioState,
}

/// Registers of the `PCI_CFG` capability, through which firmware accesses the BAR.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessState {
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

/// Saved MSI-X state of a PCI function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesState {
    pub(crate) control: u16,
    #[serde(deserialize_with = "at_most::<VECTORS_MAX, _, _>")]
    pub(crate) entries: Vec<MessageState>,
    pub(crate) pending: u64,
    pub(crate) config_vector: u16,
    #[serde(deserialize_with = "at_most::<VECTORS_MAX, _, _>")]
    pub(crate) queue_vectors: Vec<u16>,
}

/// One saved MSI-X table entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageState {
    pub(crate) address: u64,
    pub(crate) data: u32,
    pub(crate) masked: bool,
}
