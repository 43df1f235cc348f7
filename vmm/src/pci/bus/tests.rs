//! Tests of the PCI bus through the ports that a guest uses.

use super::*;
use crate::pci::function::{Doorbell, WINDOW_BYTES};
use crate::pci::msix::Msix;
use crate::pci::msix::tests::Sent;
use crate::virtio::{BlockDevice, EntropyDevice, Interrupt, SeedDisk, SeedState};
use guest_memory::memory::Memory;
use types::ByteCount;
use vmm_sys_util::eventfd::EFD_NONBLOCK;

/// The device and vendor IDs of virtio-blk.
const DISK_ID: u32 = 0x1042_1af4;

struct Silent;

impl Doorbell for Silent {
    fn set_address(&mut self, _: Option<u64>) {}
}

fn device(slot: u8) -> Slot {
    with_device(slot, |memory, interrupt| {
        Arc::new(EntropyDevice::new(Arc::new(memory.ram().clone()), interrupt))
    })
}

/// Creates a PCI disk. It uses a seed disk, because the backend doesn't matter.
fn disk(slot: u8) -> Slot {
    with_device(slot, |memory, interrupt| {
        let content = Arc::new(SeedDisk::new(SeedState::new(1 << 20, 0, [])));
        Arc::new(BlockDevice::seed(Arc::new(memory.ram().clone()), content, interrupt, "disk"))
    })
}

fn with_device(slot: u8, make: impl FnOnce(&Memory, Interrupt) -> Arc<dyn VirtioDevice>) -> Slot {
    let memory = Memory::new(ByteCount(1 << 20)).unwrap();
    let messages = Arc::new(Msix::new(1, Arc::new(Sent::default())));
    let interrupt = Interrupt::by_messages(messages.clone());
    let device = make(&memory, interrupt.clone());
    let window = PciBus::window_of(slot);
    Slot::new(VirtioFunction::new(device, interrupt, messages, window, Box::new(Silent)), None)
}

fn bus() -> (PciBus, EventFd) {
    let event = EventFd::new(EFD_NONBLOCK).unwrap();
    (PciBus::new(event.try_clone().unwrap()), event)
}

fn read(bus: &PciBus, port: u16) -> u32 {
    let mut data = [0; 4];
    bus.port_read(port, &mut data);
    u32::from_le_bytes(data)
}

fn write(bus: &PciBus, port: u16, value: u32) {
    bus.port_write(port, &value.to_le_bytes());
}

fn config(bus: &PciBus, slot: u32, at: u32) -> u32 {
    write(bus, CONFIG_ADDRESS, ADDRESS_ENABLED | slot << 11 | at);
    read(bus, CONFIG_DATA)
}

#[test]
fn a_guest_finds_the_bridge_and_what_is_in_the_slots() {
    let (bus, _) = bus();
    bus.insert(7, device(7)).unwrap();
    write(&bus, CONFIG_ADDRESS, ADDRESS_ENABLED);
    assert_eq!(read(&bus, CONFIG_ADDRESS), ADDRESS_ENABLED, "by which Linux knows these ports");
    let found: Vec<u32> = (0..32).filter(|slot| config(&bus, *slot, 0) != u32::MAX).collect();
    assert_eq!(found, [0, 7]);
    assert_eq!(config(&bus, 0, 8) >> 16, 0x0600);
    // Config reads find no device on another bus or function, or while the address port is disabled.
    for address in [1 << 16 | 7 << 11, 7 << 11 | 1 << 8] {
        write(&bus, CONFIG_ADDRESS, ADDRESS_ENABLED | address);
        assert_eq!(read(&bus, CONFIG_DATA), u32::MAX);
    }
    write(&bus, CONFIG_ADDRESS, 7 << 11);
    assert_eq!(read(&bus, CONFIG_DATA), u32::MAX);
    let mut half = [0; 2];
    write(&bus, CONFIG_ADDRESS, ADDRESS_ENABLED | 7 << 11);
    bus.port_read(CONFIG_DATA + 2, &mut half);
    assert_eq!(u16::from_le_bytes(half), 0x1044);
    assert_eq!(bus.insert(7, device(7)), Err(SlotError::Taken { slot: 7 }));
    assert_eq!(bus.insert(0, device(0)), Err(SlotError::Unknown { slot: 0 }));
    assert_eq!(bus.insert(32, device(1)), Err(SlotError::Unknown { slot: 32 }));
}

#[test]
fn windows_answer_where_the_guest_has_put_them() {
    let (bus, _) = bus();
    bus.insert(2, device(2)).unwrap();
    let status = u64::from(PciBus::window_of(2)) + 0x14;
    let mut data = [1];
    bus.memory_read(status, &mut data);
    assert_eq!(data, [0], "it is not turned on");
    write(&bus, CONFIG_ADDRESS, ADDRESS_ENABLED | 2 << 11 | 4);
    bus.port_write(CONFIG_DATA, &[2, 0]);
    bus.memory_write(status, &[3]);
    bus.memory_read(status, &mut data);
    assert_eq!(data, [3]);
    bus.memory_read(status + u64::from(WINDOW_BYTES), &mut data);
    assert_eq!(data, [0]);
    bus.memory_read(u64::from(MEMORY_START) - 1, &mut data);
    assert_eq!(data, [0xff], "no window lies there");
}

#[test]
fn a_driver_whose_device_was_pulled_finds_its_reset_over() {
    let (bus, _) = bus();
    bus.insert(2, device(2)).unwrap();
    write(&bus, CONFIG_ADDRESS, ADDRESS_ENABLED | 2 << 11 | 4);
    bus.port_write(CONFIG_DATA, &[2, 0]);
    let status = u64::from(PciBus::window_of(2)) + 0x14;
    bus.memory_write(status, &[3]);
    assert!(bus.force_unplug(2));
    bus.memory_write(status, &[0]);
    let mut data = [1];
    bus.memory_read(status, &mut data);
    assert_eq!((data, config(&bus, 2, 0)), ([0], u32::MAX));
}

#[test]
fn a_disk_that_was_pulled_answers_until_its_driver_resets_it_or_another_one_comes() {
    let (bus, _) = bus();
    let status = u64::from(PciBus::window_of(2)) + 0x14;
    let use_and_pull = || {
        bus.insert(2, disk(2)).unwrap();
        write(&bus, CONFIG_ADDRESS, ADDRESS_ENABLED | 2 << 11 | 4);
        bus.port_write(CONFIG_DATA, &[2, 0]);
        bus.memory_write(status, &[15]);
        assert!(bus.is_used(2) && bus.force_unplug(2) && !bus.force_unplug(2));
        let mut data = [0];
        bus.memory_read(status, &mut data);
        assert_eq!((data, config(&bus, 2, 0)), ([15], DISK_ID), "still there for its driver");
        assert_eq!((bus.devices().len(), bus.pulled_devices().len()), (0, 1));
    };
    use_and_pull();
    assert_eq!((read(&bus, PLUG_ASKED), read(&bus, PLUG_CHANGED)), (1 << 2, 0));
    assert!(bus.has_unseen_change(2), "the slot is not free before the reset");
    let (target, _) = self::bus();
    target.restore(&bus.save()).unwrap();
    assert_eq!(read(&target, PLUG_ASKED), 1 << 2, "the request is repeated after a migration");
    bus.memory_write(status, &[0]);
    assert_eq!((config(&bus, 2, 0), read(&bus, PLUG_CHANGED)), (u32::MAX, 1 << 2));
    assert!(bus.pulled_devices().is_empty() && !bus.has_unseen_change(2));
    use_and_pull();
    bus.insert(2, device(2)).unwrap();
    assert!(bus.pulled_devices().is_empty(), "they would have the same window");
    assert_eq!(read(&bus, PLUG_ASKED), 0, "the guest would eject the new device");
    // A force-removed disk that no guest driver has initialised is dropped immediately.
    bus.insert(3, disk(3)).unwrap();
    assert!(bus.force_unplug(3) && bus.pulled_devices().is_empty());
}

#[test]
fn a_guest_that_has_not_heard_is_called_again() {
    let (bus, event) = bus();
    assert!(!bus.has_pending_events());
    bus.plug(3, device(3)).unwrap();
    assert_eq!(event.read().unwrap(), 1);
    assert!(bus.has_pending_events() && bus.has_unseen_change(3) && !bus.has_unseen_change(4));
    bus.renotify();
    assert_eq!((event.read().unwrap(), read(&bus, PLUG_CHANGED)), (1, 1 << 3));
    assert!(!bus.has_pending_events() && !bus.has_unseen_change(3));
    bus.request_unplug(3);
    assert!(bus.has_pending_events());
    assert_eq!((read(&bus, PLUG_ASKED), bus.has_pending_events()), (1 << 3, false));
}

#[test]
fn a_device_that_is_asked_for_stays_until_the_guest_lets_go() {
    let (bus, event) = bus();
    bus.plug(3, device(3)).unwrap();
    assert_eq!(event.read().unwrap(), 1, "the guest is called");
    assert_eq!((read(&bus, PLUG_CHANGED), read(&bus, PLUG_CHANGED)), (1 << 3, 0));
    write(&bus, PLUG_EJECT, u32::MAX);
    assert_eq!(bus.devices().len(), 1, "nobody has asked for it");
    assert!(bus.request_unplug(3) && !bus.request_unplug(4));
    assert_eq!((read(&bus, PLUG_ASKED), bus.leaving()), (1 << 3, vec![3]));
    assert_eq!(bus.devices().len(), 1);
    write(&bus, PLUG_EJECT, 1 << 3);
    assert!(bus.devices().is_empty() && bus.leaving().is_empty());
    bus.plug(3, device(3)).unwrap();
    assert!(bus.force_unplug(3) && !bus.force_unplug(3));
    assert_eq!((read(&bus, PLUG_CHANGED), config(&bus, 3, 0)), (1 << 3, u32::MAX));
}

#[test]
fn no_access_harms_whatever_its_width_and_place() {
    let (bus, _event) = bus();
    (1..4).for_each(|slot| bus.insert(slot, device(slot)).unwrap());
    let mut state = 7_u64;
    let mut next = |below: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    for _ in 0..20_000 {
        // Pick an access width of an ordinary instruction (1 to 8 bytes) or of a repeated string instruction (12).
        let mut data = vec![0; [1, 2, 4, 8, 12][next(5) as usize]];
        data.iter_mut().for_each(|byte| *byte = [0, 1, 0xff, next(256) as u8][next(4) as usize]);
        let port = [CONFIG_ADDRESS, CONFIG_DATA, PLUG_CHANGED, PLUG_EJECT][next(4) as usize] + next(4) as u16;
        let address = u64::from(MEMORY_START) + next(5 * u64::from(WINDOW_BYTES));
        match next(5) {
            0 => write(&bus, CONFIG_ADDRESS, ADDRESS_ENABLED | (next(5) << 11 | next(256)) as u32),
            1 => bus.port_write(port, &data),
            2 => bus.port_read(port, &mut data),
            3 => bus.memory_write(address, &data),
            _ => bus.memory_read(address, &mut data),
        }
    }
    assert_eq!(bus.devices().len(), 3, "nobody has asked for one");
}

#[test]
fn a_bus_is_built_again_from_its_state() {
    let (source, _) = bus();
    for slot in [1, 5] {
        source.insert(slot, device(slot)).unwrap();
    }
    source.request_unplug(5);
    let state = source.save();
    let (target, event) = bus();
    assert_eq!(target.restore(&state).unwrap_err().0, 1, "a slot is empty");
    for slot in [1, 5, 9] {
        target.insert(slot, device(slot)).unwrap();
    }
    target.restore(&state).unwrap();
    assert_eq!(target.save(), state);
    assert_eq!(target.devices().len(), 2, "the guest has let go of the third one");
    assert_eq!((target.leaving(), event.read().unwrap()), (vec![5], 1));
}
