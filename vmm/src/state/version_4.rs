//! Version 4 of the state format: positional, encoded with postcard. Release 0.1 reads and writes it, so it never
//! changes.
//!
//! Types that are identical in both versions are shared. Before adding a field to such a type, copy its old definition
//! here; the compatibility test fails until then. State that version 4 can't represent is rejected with an error that
//! names it.

use super::parts::{ChipState, MachineState, SerialRegisters, VCPUS_MAX, VcpuState};
use crate::bounded_list::at_most;
use crate::state_error::StateError;
use crate::virtio::{DeviceState, MmioState};
use guest_io::ConsoleHistory;
use serde::{Deserialize, Serialize};
use types::MachineVersion;

#[derive(Serialize)]
struct Written<'a> {
    vcpus: &'a [VcpuState],
    chips: &'a ChipState,
    serial: &'a SerialRegisters,
    console: &'a ConsoleHistory,
    cmos_index: u8,
    devices: &'a [MmioState],
}

#[derive(Deserialize)]
struct Read {
    #[serde(deserialize_with = "at_most::<VCPUS_MAX, _, _>")]
    vcpus: Vec<VcpuState>,
    chips: ChipState,
    serial: SerialRegisters,
    #[serde(deserialize_with = "console")]
    console: ConsoleHistory,
    cmos_index: u8,
    devices: Vec<MmioState>,
}

/// Reads the fields that a console has in this version.
fn console<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<ConsoleHistory, D::Error> {
    Deserialize::deserialize(deserializer).map(|(bytes, end)| ConsoleHistory { bytes, end, log_end: None })
}

/// Appends the state to `bytes` in the version 4 format.
pub fn write(state: &MachineState, bytes: Vec<u8>) -> Result<Vec<u8>, StateError> {
    // The version 4 format has no field for the learned guest addresses (`heard`). An older release relearns them from
    // the guest's next packets.
    let MachineState {
        machine_version,
        vcpus,
        chips,
        serial,
        console,
        cmos_index,
        devices,
        shadow_stacks,
        heard: _,
        pci,
    } = state;
    if pci.is_some() {
        return Err(StateError::TooOld { what: "a PCI bus".to_owned() });
    }
    if !shadow_stacks.is_empty() {
        return Err(StateError::TooOld { what: "shadow stacks".to_owned() });
    }
    if *machine_version != MachineVersion::FIRST {
        return Err(StateError::TooOld { what: format!("machine version {machine_version}") });
    }
    for device in devices {
        match device.device() {
            DeviceState::Block(_) | DeviceState::Entropy | DeviceState::Net(_) => {}
            DeviceState::Reporting | DeviceState::Memory(_) => {
                return Err(StateError::TooOld { what: "memory devices".to_owned() });
            }
            DeviceState::NetWithMtu { .. } => {
                return Err(StateError::TooOld { what: "a NIC that reports its MTU".to_owned() });
            }
            DeviceState::NetWithFirewall { .. } => {
                return Err(StateError::TooOld { what: "a firewall".to_owned() });
            }
            DeviceState::Seed(_) => return Err(StateError::TooOld { what: "a seed disk".to_owned() }),
            DeviceState::Port(_) => {
                return Err(StateError::TooOld { what: "a port for its guest agent".to_owned() });
            }
        }
    }
    let cmos_index = *cmos_index;
    let written = Written { vcpus, chips, serial, console, cmos_index, devices };
    let mut bytes = bytes;
    postcard::to_extend(&written, &mut bytes).map_err(StateError::decode)?;
    Ok(bytes)
}

/// Decodes a state in the version 4 format.
pub fn read(content: &[u8]) -> Result<MachineState, StateError> {
    let Read { vcpus, chips, serial, console, cmos_index, devices } =
        postcard::from_bytes(content).map_err(StateError::decode)?;
    Ok(MachineState {
        machine_version: MachineVersion::FIRST,
        vcpus,
        chips,
        serial,
        console,
        cmos_index,
        devices,
        shadow_stacks: Vec::new(),
        heard: Vec::new(),
        pci: None,
    })
}
