//! Bridges and slot numbers from which udev derives the names that an imported guest had for its NICs.

use super::devices::{FIRST_NUMBERED_SLOT, Nic};
use acpi_tables::{Aml as _, aml};
use types::pc::NicName;

/// Returns the highest bus number in the names, if any has one.
#[must_use]
pub fn bus_count(names: &[Option<NicName>]) -> Option<u8> {
    let bus = |name: &NicName| match name {
        NicName::Path { bus, .. } => Some(*bus),
        NicName::Slot(_) => None,
    };
    names.iter().flatten().filter_map(bus).max()
}

/// Returns all bridges of the machine. The firmware numbers the buses by the addresses of their bridges, so the main one
/// moves behind those for named NICs.
pub(super) fn bridges(count: Option<u8>) -> impl Iterator<Item = String> {
    let for_nics = (1..=count.unwrap_or(0)).map(|bus| {
        let (slot, function) = (0xe + (bus - 1) / 8, (bus - 1) % 8);
        format!("pci-bridge,id=nics{bus},chassis_nr={bus},shpc=off,multifunction=on,bus=pcie.0,addr={slot:#x}.{function}")
    });
    for_nics.chain([format!("pcie-pci-bridge,id=bridge,bus=pcie.0,addr={:#x}", count.map_or(0x2, |_| 0x1e))])
}

/// Returns the body of an ACPI table that adds slot numbers to QEMU's description of the NICs, if any needs one.
pub fn slot_table<'a>(nics: impl Iterator<Item = &'a Nic>) -> Option<Vec<u8>> {
    let mut table = Vec::new();
    for nic in nics {
        let Some(NicName::Slot(number)) = nic.name else { continue };
        let device = format!("\\_SB_.PCI0.S{:02X}_", (FIRST_NUMBERED_SLOT + nic.position) << 3);
        // Linux registers only the slots of removable devices.
        let names = [aml::Name::new("_SUN".into(), &number), aml::Name::new("_RMV".into(), &1_u8)];
        aml::Scope::new(device.as_str().into(), vec![&names[0], &names[1]]).to_aml_bytes(&mut table);
    }
    (!table.is_empty()).then_some(table)
}
