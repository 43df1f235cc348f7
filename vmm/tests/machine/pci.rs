//! Tests of machines with a PCI bus: disk discovery, migration and hot-plug under the probe guest.

use crate::support::{RamDisk, Rig, wait};
use crate::{MIB, drain, hop_into};
use guest_io::{BlockBackend, ConsoleRing, DevicePlugState, DevicePosition, MachineBus, PciPositions};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use types::{ByteCount, MachineVersion, PageIndex, limits::BLOCK_BYTES};
use vmm::state::stored;
use vmm::{Machine, MachineConfig, MachineError};

/// Creates a PCI machine with its disks at these positions.
fn rig(disks: Vec<Arc<dyn BlockBackend>>, places: &[u8]) -> Rig {
    let places = PciPositions { disks: places.to_vec(), nics: Vec::new() };
    Rig::on_bus(MachineBus::Pci(places), 64 * MIB, disks)
}

#[test]
fn the_probe_works_with_its_disk_on_the_bus_and_moves_with_it() {
    let disk = RamDisk::new(8 << 20);
    let mut here = rig(vec![disk.clone()], &[3]).booting("wss=4M disk=1");
    here.machine.resume();
    for _ in 0..2 {
        here.wait_beats(2);
        here.machine.pause().unwrap();
        drain(&here);
        here = hop_into(&here, rig(vec![disk.clone()], &[3]));
        here.machine.resume();
    }
    here.wait_beats(2);
    assert!(!here.text().contains("ERROR"), "{}", here.text());
    assert!(disk.flushes.load(Ordering::SeqCst) > 0, "{}", here.text());
    assert_eq!(here.machine.plugged(), [(DevicePosition::Disk(3), DevicePlugState::Used)]);
}

#[test]
fn a_state_goes_to_no_machine_with_another_bus() {
    let here = rig(vec![], &[]).booting("wss=4K disk=0");
    let state = here.machine.save().unwrap();
    let error = Rig::new(64 * MIB, vec![]).machine.load(&state).unwrap_err().to_string();
    assert!(error.contains("booted with a PCI bus"), "{error}");
    let missing = rig(vec![RamDisk::new(1 << 20)], &[5]).machine.save().unwrap();
    let error = rig(vec![RamDisk::new(1 << 20)], &[6]).machine.load(&missing).unwrap_err().to_string();
    assert!(error.contains("slot 6") && error.contains("empty"), "{error}");
}

#[test]
fn a_disk_comes_while_the_guest_runs_and_stays_until_it_is_released_or_pulled() {
    let here = rig(vec![RamDisk::new(8 << 20)], &[0]).booting("wss=1M disk=1");
    here.machine.resume();
    here.wait_beats(1);
    here.machine.plug_disk(1, "data", RamDisk::new(1 << 20)).unwrap();
    let both = [
        (DevicePosition::Disk(0), DevicePlugState::Used),
        (DevicePosition::Disk(1), DevicePlugState::Waiting),
    ];
    assert_eq!(here.machine.plugged(), both, "this guest does not look for new disks");
    let taken = here.machine.plug_disk(1, "more", RamDisk::new(1 << 20)).unwrap_err();
    assert!(taken.to_string().contains("slot 2 is taken"), "{taken}");
    assert!(here.machine.plug_disk(16, "more", RamDisk::new(1 << 20)).is_err());
    assert!(
        here.machine.request_unplug(DevicePosition::Disk(1)).unwrap()
            && !here.machine.request_unplug(DevicePosition::Nic(1)).unwrap()
    );
    assert_eq!(here.machine.plugged()[1].1, DevicePlugState::Leaving);
    assert!(here.machine.force_unplug(DevicePosition::Disk(1)).unwrap());
    assert_eq!(here.machine.plugged(), both[..1]);
    here.wait_beats(1);
    assert!(!here.text().contains("ERROR"), "{}", here.text());
}

#[test]
fn a_guest_whose_disk_is_pulled_gets_errors_for_what_it_asks_and_goes_on_also_elsewhere() {
    let here = rig(vec![RamDisk::new(8 << 20)], &[0]).booting("wss=4K disk=1");
    here.machine.resume();
    here.wait_beats(1);
    assert!(here.machine.force_unplug(DevicePosition::Disk(0)).unwrap());
    assert!(here.machine.plugged().is_empty());
    wait("an error", || here.text().contains("PROBE ERROR disk status="), || here.text());
    here.wait_beats(2);
    here.machine.pause().unwrap();
    drain(&here);
    // The guest keeps sending requests to the removed disk, and waits for each completion.
    let there = hop_into(&here, rig(vec![], &[]));
    there.machine.resume();
    there.wait_beats(2);
}

#[test]
fn what_devices_write_where_the_guest_sees_nothing_is_logged() {
    let (sender, _exits) = mpsc::channel();
    let config = MachineConfig {
        bus: MachineBus::Pci(PciPositions::default()),
        memory_max: ByteCount(192 * MIB),
        ..MachineConfig::bare(ByteCount(64 * MIB), sender)
    };
    skip::require(skip::Need::Kvm);
    let machine = Machine::new(config).unwrap();
    machine.start_dirty_log().unwrap();
    let room = PageIndex(64 * MIB / BLOCK_BYTES as u64);
    let written = || {
        let mut written = 0;
        machine.fetch_dirty(|first, words| written |= if first == room { words[0] } else { 0 }).unwrap();
        written
    };
    assert_eq!(written(), 0);
    machine.memory().write_pages(PageIndex(room.0 + 5), &[7; BLOCK_BYTES]).unwrap();
    assert_eq!(written(), 1 << 5);
    machine.clear_dirty(room, &[u64::MAX]).unwrap();
    assert_eq!(written(), 0);
}

#[test]
fn nothing_is_plugged_without_a_bus() {
    let here = Rig::new(64 * MIB, vec![]);
    let refused = here.machine.plug_disk(0, "data", RamDisk::new(1 << 20));
    assert!(matches!(refused, Err(MachineError::NoPciBus)));
    assert!(here.machine.plugged().is_empty());
}

/// Creates a machine with a disk, a guest agent port and a memory hot-plug region.
fn full(disk: &Arc<RamDisk>) -> Rig {
    let (console, (sender, exits)) = (ConsoleRing::default(), mpsc::channel());
    let lease = Arc::new(AtomicU64::new(u64::MAX));
    let disk: Arc<dyn BlockBackend> = disk.clone();
    let config = MachineConfig {
        version: MachineVersion::AGENT,
        bus: MachineBus::Pci(PciPositions::default()),
        memory_max: ByteCount(128 * MIB),
        disks: vec![("probe-disk".to_owned(), disk)],
        console: console.clone(),
        lease_deadline_ns: lease.clone(),
        ..MachineConfig::bare(ByteCount(64 * MIB), sender)
    };
    skip::require(skip::Need::Kvm);
    Rig { machine: Machine::new(config).unwrap(), console, exits, lease }
}

#[test]
fn a_machine_is_stored_with_everything_it_can_have() {
    let disk = RamDisk::new(8 << 20);
    let here = full(&disk).booting("wss=1M disk=1 agent=1");
    here.machine.resume();
    here.wait_beats(1);
    here.machine.pause().unwrap();
    drain(&here);
    let pages = here.machine.memory().page_count();
    assert!(pages * BLOCK_BYTES as u64 > 128 * MIB, "the room for memory counts");
    let state = here.machine.save().unwrap().encode().unwrap();
    let bytes = stored::write(&state, pages);
    if std::env::var_os("UPDATE_SAMPLES").is_some() {
        let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/src/state/promised/stored-1.machine");
        std::fs::write(sample, &bytes).unwrap();
    }
    let there = full(&disk);
    there.machine.load(&stored::read(&bytes, pages).unwrap()).unwrap();
    assert!(there.machine.agent().unwrap().session().is_some(), "the agent has its port open");
    assert_eq!(there.machine.plugged(), [(DevicePosition::Disk(0), DevicePlugState::Used)]);
}
