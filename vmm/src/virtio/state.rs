//! What of a virtio device moves with the machine. Names and types are a format: see [`crate::state`].

use super::seed::SeedState;
use crate::state::at_most;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::MacAddress;

/// The state that moves with the machine.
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
    /// What the device itself has.
    pub(crate) fn device(&self) -> &DeviceState {
        &self.device
    }
}

/// What moves with the machine, by kind of device.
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
    /// A NIC that reports an MTU. It is no field of [`NetState`], which version 4 of the format writes by position.
    NetWithMtu {
        nic: NetState,
        /// In bytes. The guest has read it once, so it keeps it on any host.
        mtu: std::num::NonZeroU16,
    },
}

/// Memory that comes and goes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluggedState {
    /// How much the guest is to have of it.
    pub wanted_bytes: u64,
    /// A bit for each block that it has.
    pub plugged: Bytes,
}

/// The state of a device that moves with the machine; its queue is saved by the transport.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockState {
    /// Size of the disk in bytes, as the guest knows it; the target must offer as much.
    pub capacity_bytes: u64,
}

/// The state that moves with the machine; its queues are saved by the transport.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetState {
    /// Its hardware address; the target must have the same.
    pub mac: MacAddress,
}

/// Most messages of a port: one of each kind.
const PORT_MESSAGES_MAX: usize = 3;

/// The state of a port that moves with the machine; its queues are saved by the transport.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortState {
    /// Of which the guest has not heard yet, in their order.
    #[serde(deserialize_with = "at_most::<PORT_MESSAGES_MAX, _, _>")]
    pub(super) messages: Vec<PortMessage>,
    /// Whether a program of the guest has it open.
    pub(super) is_open: bool,
}

/// What a guest is told about its port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PortMessage {
    /// There is one.
    Add,
    /// Its name.
    Name,
    /// The host listens.
    Open,
}
