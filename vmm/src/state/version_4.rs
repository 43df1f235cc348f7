//! Version 4 of the state format: positional, encoded with postcard. Release 0.1 wrote it, so it never changes.
//!
//! Types that are identical in both versions are shared. Before adding a field to such a type, copy its old definition
//! here; the compatibility test fails until then.

use super::parts::{ChipState, MachineState, SerialRegisters, VCPUS_MAX, VcpuState};
use crate::bounded_list::at_most;
use crate::state_error::StateError;
use crate::virtio::MmioState;
use guest_io::ConsoleHistory;
use serde::Deserialize;
use types::MachineVersion;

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
