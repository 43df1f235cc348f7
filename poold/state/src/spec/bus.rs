//! PCI slot assignment. A guest finds its devices either in virtio-mmio windows that are fixed at boot, or on a PCI bus
//! that supports hot-plug.
//!
//! A device keeps its slot for as long as the VM has it, so the guest finds it at the same address after a reboot or a
//! migration, whichever other devices were added or removed.

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{MacAddress, VolumeId};

/// Number of PCI slots that a VM has for disks, and for NICs. Both must match the VMM's PCI bus.
const DISK_SLOTS: u8 = 16;
const NIC_SLOTS: u8 = 8;

/// A VM's PCI bus: the slot assigned to each device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PciBus {
    /// The PCI slot of each disk, by volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disks: BTreeMap<VolumeId, u8>,
    /// PCI slot of each NIC, by MAC address.
    #[serde(default, skip_serializing_if = "is_default", with = "pairs")]
    pub nics: BTreeMap<MacAddress, u8>,
}

/// Serialises a map as a list of pairs, because the named encoding can read back only integer and string keys.
pub(super) mod pairs {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use std::collections::BTreeMap;
    use types::MacAddress;

    pub fn serialize<S: Serializer, V: Serialize>(
        map: &BTreeMap<MacAddress, V>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, V: Deserialize<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<MacAddress, V>, D::Error> {
        Vec::<(MacAddress, V)>::deserialize(deserializer).map(|pairs| pairs.into_iter().collect())
    }
}

impl PciBus {
    /// Returns a PCI bus with exactly `disks` and `nics`. An existing device keeps its slot on the running VM's bus
    /// (`machine`) or on `self`. A new device gets a slot that is free on both, if possible.
    pub(crate) fn with(
        &self,
        disks: impl Iterator<Item = VolumeId>,
        nics: impl Iterator<Item = MacAddress>,
        machine: Option<&Self>,
    ) -> Self {
        Self {
            disks: assign_slots(disks, &self.disks, machine.map(|machine| &machine.disks), DISK_SLOTS),
            nics: assign_slots(nics, &self.nics, machine.map(|machine| &machine.nics), NIC_SLOTS),
        }
    }

    /// Returns the PCI slot configured for hot-plugging `disk`, or `None` if the running VM still has another disk in
    /// that slot.
    pub(crate) fn disk_slot_in(&self, machine: &Self, disk: VolumeId) -> Option<u8> {
        free_slot(&self.disks, &machine.disks, disk)
    }

    /// Returns the PCI slot to hot-plug a NIC into, or `None` if another NIC still occupies that slot in the running
    /// VM.
    pub(crate) fn nic_slot_in(&self, machine: &Self, nic: MacAddress) -> Option<u8> {
        free_slot(&self.nics, &machine.nics, nic)
    }
}

fn free_slot<K: Ord>(wanted: &BTreeMap<K, u8>, machine: &BTreeMap<K, u8>, key: K) -> Option<u8> {
    wanted.get(&key).copied().filter(|place| !machine.values().any(|other| other == place))
}

fn assign_slots<K: Copy + Ord>(
    wanted: impl Iterator<Item = K>,
    kept: &BTreeMap<K, u8>,
    machine: Option<&BTreeMap<K, u8>>,
    max: u8,
) -> BTreeMap<K, u8> {
    let wanted: Vec<K> = wanted.collect();
    let mut given: BTreeMap<K, u8> = BTreeMap::new();
    for present in machine.into_iter().chain([kept]) {
        for (key, place) in wanted.iter().filter_map(|key| Some((*key, *present.get(key)?))) {
            if !given.contains_key(&key) && !given.values().any(|other| *other == place) {
                given.insert(key, place);
            }
        }
    }
    let in_use: BTreeSet<u8> = machine.into_iter().flat_map(BTreeMap::values).copied().collect();
    for key in wanted {
        if given.contains_key(&key) {
            continue;
        }
        let is_free = |place: &u8| !given.values().any(|other| other == place);
        let free = (0..max).find(|place| is_free(place) && !in_use.contains(place));
        // If every PCI slot is taken, use one that only a device of the running VM occupies: the next boot frees it.
        if let Some(place) = free.or_else(|| (0..max).find(is_free)) {
            given.insert(key, place);
        }
    }
    given
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bus(disks: &[(u64, u8)]) -> PciBus {
        let disks = disks.iter().map(|(volume, place)| (VolumeId(*volume), *place)).collect();
        PciBus { disks, nics: BTreeMap::new() }
    }

    fn with(before: &PciBus, disks: &[u64], machine: Option<&PciBus>) -> PciBus {
        before.with(disks.iter().copied().map(VolumeId), std::iter::empty(), machine)
    }

    #[test]
    fn a_disk_stays_in_its_place_and_a_new_one_gets_the_first_free_one() {
        let first = with(&PciBus::default(), &[7, 5], None);
        assert_eq!(first, bus(&[(7, 0), (5, 1)]));
        let second = with(&first, &[5, 9], None);
        assert_eq!(second, bus(&[(5, 1), (9, 0)]));
        // Disk 7 is still plugged into the running VM, so the new disk 9 must not take its PCI slot.
        assert_eq!(with(&first, &[5, 9], Some(&first)), bus(&[(5, 1), (9, 2)]));
        // Disks that are still plugged into the running VM get their current PCI slots again.
        assert_eq!(with(&second, &[7, 5], Some(&first)), first);
    }

    #[test]
    fn a_bus_with_disks_and_network_interfaces_reads_as_it_was_written() {
        let nics = [0xb5, 2].map(|last| MacAddress([10, 0, 0, 0, 0, last]));
        let bus = PciBus::default().with([VolumeId(7)].into_iter(), nics.into_iter(), None);
        let mut bytes = Vec::new();
        crate::form::named::append(&mut bytes, &bus).unwrap();
        assert_eq!(crate::form::named::read(&bytes), Ok(bus));
    }

    #[test]
    fn a_machine_that_is_full_holds_up_nobody() {
        let machine = bus(&(0..16).map(|at| (u64::from(at), at)).collect::<Vec<_>>());
        let changed = with(&machine, &[3, 99], Some(&machine));
        assert_eq!(changed, bus(&[(3, 3), (99, 0)]));
        // A re-added disk takes its old slot back and displaces the disk assigned to it, so no two disks share a slot.
        assert_eq!(with(&changed, &[3, 99, 0], Some(&machine)), bus(&[(3, 3), (99, 1), (0, 0)]));
    }
}
