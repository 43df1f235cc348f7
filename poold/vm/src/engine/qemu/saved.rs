//! The state of a q35 VM that is not in QEMU's migration stream. Both parts are MessagePack with field names, and are
//! stored with a suspended VM: fields may be added, with defaults.

use super::QemuEngine;
use super::error::QemuError;
use super::os::lock;
use bytes::Bytes;
use guest_io::{ConsoleHistory, DISKS_MAX, DevicePosition, NICS_MAX, SeedState};
use qemu::nvram::Nvram;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::atomic::Ordering;

#[derive(Serialize, Deserialize)]
struct HostState {
    console: ConsoleHistory,
    seed: SeedState,
    is_agent_port_open: bool,
    plugged_memory_bytes: u64,
    /// The learned addresses, by NIC position.
    addresses: Vec<(u8, Vec<IpAddr>)>,
    /// The firmware volume's newest record, which saves a read during the downtime.
    nvram: Option<Bytes>,
    /// The connection tables of the NICs that have a firewall, by position.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    connections: Vec<(u8, Bytes)>,
}

impl QemuEngine {
    /// Returns the devices as the guest has them. The other end needs them before it can start QEMU.
    pub fn save_layout(&self) -> Vec<u8> {
        let _changing = lock(&self.changing);
        rmp_serde::to_vec_named(&*lock(&self.layout)).expect("the layout can be serialised")
    }

    /// Starts a QEMU that waits for the migration stream of a guest with this layout. Accesses no volume.
    ///
    /// # Errors
    /// The layout is invalid, or QEMU does not start.
    pub fn launch_incoming(&self, layout: &[u8]) -> Result<(), QemuError> {
        let layout: super::devices::Layout =
            rmp_serde::from_slice(layout).map_err(|_| QemuError::SavedState)?;
        let is_valid = |position| {
            matches!(position, DevicePosition::Disk(..DISKS_MAX) | DevicePosition::Nic(..NICS_MAX))
        };
        let fits = layout.devices.len() <= usize::from(DISKS_MAX + NICS_MAX);
        if !fits || !layout.devices.iter().all(|device| is_valid(device.hardware.position())) {
            return Err(QemuError::SavedState);
        }
        self.launch(Some(layout))
    }

    /// Returns the state of the devices' host sides. The VM must be paused and drained.
    pub fn save_host_state(&self) -> Vec<u8> {
        let connections = lock(&self.layout)
            .nics()
            .filter_map(|(nic, relay)| Some((nic.position, relay.filter().save()?.into())))
            .collect();
        let state = HostState {
            connections,
            console: self.serial.flush().history(),
            seed: self.seed.save(),
            is_agent_port_open: self.agent.session().is_some(),
            plugged_memory_bytes: self.plugged_memory.load(Ordering::SeqCst),
            addresses: lock(&self.layout)
                .nics()
                .map(|(nic, relay)| (nic.position, relay.addresses()))
                .collect(),
            nvram: self.nvram.as_ref().map(|nvram| nvram.save().encode()),
        };
        rmp_serde::to_vec_named(&state).expect("the state can be serialised")
    }

    /// Restores the result of [`Self::save_host_state`], after [`Self::launch_incoming`] and before the guest runs.
    ///
    /// # Errors
    /// The state is invalid.
    pub fn load_host_state(&self, state: &[u8]) -> Result<(), QemuError> {
        let state: HostState = rmp_serde::from_slice(state).map_err(|_| QemuError::SavedState)?;
        if let Some(nvram) = &self.nvram {
            nvram.restore(state.nvram.as_deref().and_then(Nvram::decode).ok_or(QemuError::SavedState)?);
        }
        self.serial.flush().restore(&state.console).map_err(|_| QemuError::SavedState)?;
        self.seed.restore(&state.seed);
        self.agent.set_open(state.is_agent_port_open);
        self.plugged_memory.store(state.plugged_memory_bytes, Ordering::SeqCst);
        for (position, connections) in state.connections {
            if let Some((_, relay)) = lock(&self.layout).nics().find(|(nic, _)| nic.position == position) {
                relay.filter().restore(&connections).map_err(|_| QemuError::SavedState)?;
            }
        }
        for (position, addresses) in state.addresses {
            if let Some((_, relay)) = lock(&self.layout).nics().find(|(nic, _)| nic.position == position) {
                relay.learn(addresses);
            }
        }
        Ok(())
    }

    /// Undoes a drain.
    pub fn undrain(&self) {
        self.io.undrain();
    }
}

#[cfg(test)]
mod tests {
    use super::super::devices::Layout;
    use super::*;

    fn assert_unchanged<T: Serialize + serde::de::DeserializeOwned>(sample: &[u8]) {
        let value: T = rmp_serde::from_slice(sample).unwrap();
        assert_eq!(rmp_serde::to_vec_named(&value).unwrap(), sample);
    }

    #[test]
    fn released_state_is_read_and_written_unchanged() {
        assert_unchanged::<Layout>(include_bytes!("../../../../../qemu/recorded/layout-1"));
        assert_unchanged::<HostState>(include_bytes!("../../../../../qemu/recorded/host-state-1"));
    }
}
