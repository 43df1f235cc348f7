//! Tests that the seed disk migrates with its machine.

use std::sync::mpsc;
use vmm::virtio::SeedState;
use vmm::{Machine, MachineConfig, MachineState, Seed};

fn machine(text: Option<&str>) -> Machine {
    let disk = |text: &str| SeedState::new(1 << 20, 4096, [(4096, text.as_bytes().to_vec())]);
    let seed = text.map(|text| Seed { disk: disk(text), base: None, uuid: [7; 16] });
    let bare = MachineConfig::bare(types::ByteCount(8 << 20), mpsc::channel().0);
    skip::require(skip::Need::Kvm);
    Machine::new(MachineConfig { seed, ..bare }).unwrap()
}

fn has(state: &MachineState, text: &str) -> bool {
    let bytes = state.encode().unwrap();
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn a_guest_keeps_the_settings_that_it_has_booted_with() {
    let state = machine(Some("old settings")).save().unwrap();
    let state = MachineState::decode(&state.encode().unwrap()).unwrap();
    let next = machine(Some("settings of a newer release"));
    next.load(&state).unwrap();
    let moved = next.save().unwrap();
    assert!(has(&moved, "old settings") && !has(&moved, "newer release"));
    assert_eq!(next.seed_reads(), Some(0));
}

#[test]
fn who_has_no_room_for_a_seed_disk_refuses_the_machine() {
    let state = machine(Some("settings")).save().unwrap();
    let refused = machine(None).load(&state).unwrap_err().to_string();
    assert!(refused.contains("devices"), "{refused}");
    assert_eq!(machine(None).seed_reads(), None);
}
