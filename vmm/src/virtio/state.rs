//! Saved state of virtio devices. Field names and types are part of the state format: see [`crate::state`].

use crate::state::at_most;
use bytes::Bytes;
use guest_io::SeedState;
use serde::{Deserialize, Serialize};
use types::MacAddress;

/// Saved registers, queues and device-specific state of a virtio device, on either transport.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MmioState {
    pub(super) status: u32,
    pub(super) features_select: u32,
    pub(super) driver_features: u64,
    pub(super) driver_select: u32,
    pub(super) queue_select: u32,
    pub(super) interrupt_status: u32,
    pub(super) queues: Vec<QueueFields>,
    pub(super) activated: bool,
    pub(super) device: DeviceState,
}

/// A queue's registers; virtio-queue's own state type is not serialisable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueFields {
    pub(super) size: u16,
    pub(super) ready: bool,
    pub(super) desc: u64,
    pub(super) avail: u64,
    pub(super) used: u64,
    pub(super) next_avail: u16,
    pub(super) next_used: u16,
    pub(super) event_idx: bool,
}

impl MmioState {
    /// Returns the device-specific part of the saved virtio state.
    pub(crate) fn device(&self) -> &DeviceState {
        &self.device
    }
}

/// Device-specific saved state, by device type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceState {
    Block(BlockState),
    Entropy,
    Net(NetState),
    Seed(SeedState),
    Port(PortState),
    Reporting,
    Memory(PluggedState),
    /// A NIC that advertises an MTU. The MTU is not a field of [`NetState`], because format version 4 encodes that type
    /// by position.
    NetWithMtu {
        nic: NetState,
        /// MTU in bytes. The guest reads it only once, so it must stay the same on every host.
        mtu: std::num::NonZeroU16,
    },
    /// A NIC with firewall rules, which exist only from feature level 7.
    NetWithFirewall {
        nic: NetState,
        mtu: Option<std::num::NonZeroU16>,
        connections: Bytes,
    },
}

/// Saved state of the virtio-mem device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluggedState {
    /// Requested amount of hot-plugged memory.
    pub wanted_bytes: u64,
    /// Bitmap of the memory blocks that are plugged into the guest.
    pub plugged: Bytes,
}

/// Saved state of a block device. The transport saves its queues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockState {
    /// Disk size in bytes as the guest knows it. The target must provide at least this size.
    pub capacity_bytes: u64,
}

/// Saved state of a NIC. The transport saves its queues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetState {
    /// MAC address of the NIC, which must be the same on the target.
    pub mac: MacAddress,
}

/// Maximum number of pending control messages of a port: one of each type.
const PORT_MESSAGES_MAX: usize = 3;

/// Saved state of the guest agent's port. The transport saves its queues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortState {
    /// Control messages that the guest hasn't received yet, in order.
    #[serde(deserialize_with = "at_most::<PORT_MESSAGES_MAX, _, _>")]
    pub(super) messages: Vec<PortMessage>,
    /// Whether a program in the guest has the port open.
    pub(super) is_open: bool,
}

/// A control message to the guest about its port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PortMessage {
    /// Tells the guest that the virtio-console port exists.
    Add,
    /// Tells the guest the name of the virtio-console port.
    Name,
    /// Reports to the guest that the host end of the port is open.
    Open,
}
