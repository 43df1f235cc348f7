//! ACPI description of the PCI bus: its memory window, its slots, and the AML that handles hot-plug and hot-unplug
//! events.
//!
//! ```text
//!  interrupt ──▶ PLUG._EVT ─┬─ slots that have changed ──▶ Notify(slot, device check), Notify(bus, bus check)
//!                           └─ slots to be released ─────▶ Notify(slot, eject) ──▶ driver stops ──▶ slot._EJ0
//! ```
//! On a device check of one slot, Linux only looks for a new device. It detects a removed device only on a check of the
//! whole bus.

use crate::pci::bus::{CONFIG_ADDRESS, CONFIG_END, PLUG_CHANGED, PLUG_END, PLUG_IRQ};
use crate::pci::{MEMORY_BYTES, MEMORY_START, SLOTS};
use acpi_tables::aml::{
    AddressSpace, AddressSpaceCacheable, And, Device, EISAName, Field, FieldAccessType, FieldEntry,
    FieldLockRule, FieldUpdateRule, IO, If, Interrupt, Local, Method, Name, Notify, OpRegion, OpRegionSpace,
    Path, ResourceTemplate, Scope, Store, ZERO,
};
use acpi_tables::{Aml, AmlSink};

/// ACPI notification values for a slot: device check, and eject request.
const DEVICE_CHECK: u8 = 1;
const EJECT: u8 = 3;

/// ACPI notification value that makes the guest rescan the whole bus.
const BUS_CHECK: u8 = 0;

/// AML that is already encoded as bytes.
struct Encoded(Vec<u8>);

impl Aml for Encoded {
    fn to_aml_bytes(&self, sink: &mut dyn AmlSink) {
        sink.vec(&self.0);
    }
}

fn encode(parts: &[&dyn Aml]) -> Encoded {
    let mut bytes = Vec::new();
    parts.iter().for_each(|part| part.to_aml_bytes(&mut bytes));
    Encoded(bytes)
}

fn slot_name(slot: u8) -> String {
    format!("S{slot:03}")
}

fn bit(slot: u8) -> u32 {
    1 << slot
}

/// Builds the AML device of a slot, with its PCI address and eject method.
fn slot(slot: u8) -> Encoded {
    let address = Name::new("_ADR".into(), &(u32::from(slot) << 16));
    // Expose the slot number as `_SUN`, from which guests derive their NIC names.
    let number = Name::new("_SUN".into(), &slot);
    let (register, own_bit) = (Path::new("EJCT"), bit(slot));
    let release = Store::new(&register, &own_bit);
    let eject = Method::new("_EJ0".into(), 1, true, vec![&release]);
    encode(&[&Device::new(slot_name(slot).as_str().into(), vec![&address, &number, &eject])])
}

/// Builds AML that reads a hot-plug register and sends `event` to each slot whose bit is set.
fn notify_slots(register: &str, event: u8) -> Encoded {
    let (register, set) = (Path::new(&format!("\\_SB_.PCI0.{register}")), Local(0));
    let read = Store::new(&set, &register);
    let mut notifications = encode(&[&read]);
    for slot in 1..SLOTS {
        let object = Path::new(&format!("\\_SB_.PCI0.{}", slot_name(slot)));
        let (own_bit, notify) = (bit(slot), Notify::new(&object, &event));
        let is_set = And::new(&ZERO, &set, &own_bit);
        notifications.0.extend(encode(&[&If::new(&is_set, vec![&notify])]).0);
    }
    notifications
}

/// Builds the AML of the PCI bus, its slots, and the event device for hot-plug.
pub(super) fn tables() -> Vec<u8> {
    let (hid, uid) = (EISAName::new("PNP0A03"), 0_u8);
    let (hid, uid) = (Name::new("_HID".into(), &hid), Name::new("_UID".into(), &uid));
    let numbers = AddressSpace::new_bus_number(0_u16, 0);
    let ports = IO::new(CONFIG_ADDRESS, CONFIG_ADDRESS, 1, (CONFIG_END - CONFIG_ADDRESS + 1) as u8);
    let last = MEMORY_START + (MEMORY_BYTES - 1);
    let memory =
        AddressSpace::new_memory(AddressSpaceCacheable::NotCacheable, true, MEMORY_START, last, None);
    let resources = Name::new("_CRS".into(), &ResourceTemplate::new(vec![&numbers, &ports, &memory]));
    let (offset, length) = (PLUG_CHANGED, PLUG_END - PLUG_CHANGED + 1);
    let region = OpRegion::new("PLUG".into(), OpRegionSpace::SystemIO, &offset, &length);
    let registers = Field::new(
        "PLUG".into(),
        FieldAccessType::DWord,
        FieldLockRule::NoLock,
        FieldUpdateRule::WriteAsZeroes,
        [*b"CHNG", *b"ASKD", *b"EJCT"].map(|name| FieldEntry::Named(name, 32)).to_vec(),
    );
    let slots: Vec<_> = (1..SLOTS).map(slot).collect();
    let mut parts: Vec<&dyn Aml> = vec![&hid, &uid, &resources, &region, &registers];
    parts.extend(slots.iter().map(|slot| slot as &dyn Aml));
    let bus = Device::new("PCI0".into(), parts);

    let (hid, uid) = (Name::new("_HID".into(), &"ACPI0013"), Name::new("_UID".into(), &1_u8));
    let interrupt = Interrupt::new(true, true, false, false, PLUG_IRQ);
    let resources = Name::new("_CRS".into(), &ResourceTemplate::new(vec![&interrupt]));
    let (changed, asked) = (notify_slots("CHNG", DEVICE_CHECK), notify_slots("ASKD", EJECT));
    // The `_EVT` method runs the AML in `changed` first, which leaves the mask of changed PCI slots in `Local0`.
    let (any, root) = (Local(0), Path::new("\\_SB_.PCI0"));
    let look = Notify::new(&root, &BUS_CHECK);
    let look = If::new(&any, vec![&look]);
    let event = Method::new("_EVT".into(), 1, true, vec![&changed, &look, &asked]);
    let events = Device::new("GED1".into(), vec![&hid, &uid, &resources, &event]);
    encode(&[&Scope::new("\\_SB_".into(), vec![&bus, &events])]).0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(tables: &[u8], part: &[u8]) -> usize {
        tables.windows(part.len()).filter(|window| *window == part).count()
    }

    #[test]
    fn each_slot_can_be_told_and_released() {
        let tables = tables();
        for slot in 1..SLOTS {
            // Each PCI slot's name must appear three times in the ACPI tables: in its device definition and in two
            // `Notify` statements.
            assert_eq!(count(&tables, slot_name(slot).as_bytes()), 3, "slot {slot}");
        }
        assert_eq!(count(&tables, b"_EJ0"), usize::from(SLOTS) - 1);
        // The last slot's eject method contains `Store(0x80000000, EJCT)`.
        assert_eq!(count(&tables, b"\x70\x0c\x00\x00\x00\x80EJCT"), 1);
        assert_eq!(count(&tables, b"\x86\\/\x03_SB_PCI0S001\x01"), 1, "Notify(slot 1, look)");
        assert_eq!(count(&tables, b"\x86\\/\x03_SB_PCI0S001\x0a\x03"), 1, "Notify(slot 1, eject)");
        assert_eq!(count(&tables, b"\x86\\._SB_PCI0\x00"), 1, "Notify(bus, look at all)");
    }
}
