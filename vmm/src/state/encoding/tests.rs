//! Tests of the state format: compatibility with other releases, and robustness against malicious peers.
//!
//! `promised/version-4.state` was written by release 0.1, for a guest with a disk, a NIC and the entropy device.
//! `promised/version-5.state` is the same machine in the named format.

use super::*;
use crate::virtio::GuestAddresses;
use guest_io::ConsoleHistory;
use rmpv::Value;
use types::{MacAddress, MachineVersion};

const VERSION_4: &[u8] = include_bytes!("../promised/version-4.state");
const VERSION_5: &[u8] = include_bytes!("../promised/version-5.state");

#[test]
fn what_the_first_release_wrote_is_read() {
    let state = MachineState::decode(VERSION_4).unwrap();
    assert_eq!((state.vcpus.len(), state.devices.len()), (1, 3));
}

#[test]
fn names_say_the_same_as_positions() {
    let state = MachineState::decode(VERSION_4).unwrap();
    let written = state.encode().unwrap();
    if written != VERSION_5 {
        let path = std::env::temp_dir().join("version-5.state");
        std::fs::write(&path, written).unwrap();
        panic!(
            "a name or a type has changed: see the rules; the state as it is written now is in {}",
            path.display()
        );
    }
}

/// Decodes the version 5 sample after modifying it as a later release might.
fn changed(change: impl FnOnce(&mut Value)) -> Result<MachineState, StateError> {
    let (magic, mut content) = VERSION_5.split_at(MAGIC.len() + 1);
    let mut value = rmpv::decode::read_value(&mut content).unwrap();
    change(&mut value);
    let mut bytes = magic.to_vec();
    rmpv::encode::write_value(&mut bytes, &value).unwrap();
    MachineState::decode(&bytes)
}

fn field<'a>(value: &'a mut Value, name: &str) -> &'a mut Value {
    let Value::Map(fields) = value else { panic!("{name} is looked for in {value}") };
    &mut fields.iter_mut().find(|(key, _)| key.as_str() == Some(name)).expect("it has the field").1
}

fn item(value: &mut Value, index: usize) -> &mut Value {
    let Value::Array(items) = value else { panic!("item {index} is looked for in {value}") };
    &mut items[index]
}

fn add(value: &mut Value, name: &str, content: Value) {
    let Value::Map(fields) = value else { panic!("{name} is added to {value}") };
    fields.push((name.into(), content));
}

fn refusal(read: Result<MachineState, StateError>) -> String {
    match read {
        Err(error @ (StateError::Unknown { .. } | StateError::Version { .. })) => error.to_string(),
        Err(other) => panic!("refused as {other:?}"),
        Ok(_) => panic!("it was read"),
    }
}

#[test]
fn what_a_later_release_has_added_is_refused_by_its_name() {
    let field_of_vcpu = changed(|state| add(item(field(state, "vcpus"), 0), "tiles", true.into()));
    assert!(refusal(field_of_vcpu).contains("field vcpus.0.tiles"));
    let balloon = changed(|state| {
        let device = field(item(field(state, "devices"), 1), "device");
        *device = Value::Map(vec![("balloon".into(), Value::Map(Vec::new()))]);
    });
    let refused = refusal(balloon);
    assert!(refused.contains("`balloon`") && refused.contains("install the newer release"), "{refused}");
    let mut newer = VERSION_5.to_vec();
    newer[MAGIC.len()] = 6;
    assert!(refusal(MachineState::decode(&newer)).contains("version 6, and this release reads 4 to 5"));
}

#[test]
fn a_field_that_is_missing_has_its_default() {
    assert_eq!(MachineState::decode(VERSION_5).unwrap().machine_version, MachineVersion::FIRST);
    let later = changed(|state| add(state, "machine_version", 7.into())).unwrap();
    assert_eq!(later.machine_version, MachineVersion(7));
    let again = MachineState::decode(&later.encode().unwrap()).unwrap();
    assert_eq!(again.machine_version, MachineVersion(7));
}

#[test]
fn the_guests_addresses_move_with_it() {
    let mut state = MachineState::decode(VERSION_5).unwrap();
    let addresses = vec!["192.168.7.20".parse().unwrap(), "2001:db8::7".parse().unwrap()];
    state.heard = vec![GuestAddresses { mac: MacAddress([10, 0, 0, 0, 0, 7]), addresses }];
    let named = MachineState::decode(&state.encode().unwrap()).unwrap();
    assert_eq!(named.heard, state.heard);
}

#[test]
fn an_error_repeats_little_of_what_a_peer_has_sent() {
    let long = "x".repeat(1 << 20);
    let device = changed(|state| *field(item(field(state, "devices"), 0), "device") = long.as_str().into());
    let named = changed(|state| add(state, &long, true.into()));
    for refused in [refusal(device), refusal(named)] {
        assert!(refused.len() < 1000, "{} bytes", refused.len());
    }
}

/// A function that returns one list field, such as the vCPUs, of a decoded VM state.
type Place = fn(&mut Value) -> &mut Value;

/// Tests that the lists in a saved VM state have bounded lengths. Decoding pads kernel structures with zeros, so 4 MiB
/// of empty entries would otherwise expand to gigabytes.
#[test]
fn no_list_is_longer_than_a_machine_can_have() {
    let empty = || Value::Binary(Vec::new());
    let lists: [(&str, Place, usize); 4] = [
        ("vCPUs", |state| field(state, "vcpus"), 256),
        ("interrupt controllers", |state| field(field(state, "chips"), "irqchips"), 4),
        ("MSRs", |state| field(item(field(state, "vcpus"), 0), "msrs"), 257),
        ("CPUID", |state| field(item(field(state, "vcpus"), 0), "cpuid"), 257),
    ];
    for (what, list, count) in lists {
        let refused = changed(|state| {
            let list = list(state);
            let first = if what == "vCPUs" { item(list, 0).clone() } else { empty() };
            *list = Value::Array(vec![first; count]);
        });
        let refused = refusal(refused);
        assert!(refused.contains(&format!("more than {}", count - 1)), "{what}: {refused}");
    }
    // Declare far too many vCPUs in format version 4, where eleven zero bytes decode as an empty vCPU (no lists, no TSC
    // rate).
    let mut many = [MAGIC.as_slice(), &[4, 0xff, 0xff, 0x07]].concat();
    many.resize(1 << 20, 0);
    let error = MachineState::decode(&many).err().expect("it is refused");
    assert!(matches!(error, StateError::Decode { .. }), "{error}");
}

#[test]
fn garbage_is_no_state() {
    let is_refused = |bytes: &[u8]| matches!(MachineState::decode(bytes), Err(StateError::Decode { .. }));
    assert!(is_refused(b"") && is_refused(MAGIC) && is_refused(b"vmstate\x04") && is_refused(b"vmstate\x05"));
    assert!(is_refused(&[0; STATE_BYTES_MAX + 1]));
    assert!(matches!(MachineState::decode(b"vmstate\x01"), Err(StateError::Version { version: 1, .. })));
    // Arbitrary bytes after the magic are rejected or decoded, but never cause a panic or a large allocation.
    for version in [4, 5] {
        let mut bytes = [MAGIC.as_slice(), &[version]].concat();
        for seed in 0_u32..2_000 {
            bytes.truncate(MAGIC.len() + 1);
            bytes.extend(blake3::hash(&seed.to_le_bytes()).as_bytes());
            drop(MachineState::decode(&bytes));
        }
    }
}

/// A full MiB of console output fits in the state, and is encoded as bytes rather than as a list of integers.
#[test]
fn the_largest_console_fits() {
    let mut ring = guest_io::ConsoleRing::default();
    std::io::Write::write_all(&mut ring, &vec![0xff; types::limits::CONSOLE_RING_BYTES]).unwrap();
    let console: ConsoleHistory = ring.history();
    let state = MachineState { console, ..MachineState::decode(VERSION_4).unwrap() };
    let size = state.encode().unwrap().len();
    assert!(size < VERSION_5.len() + types::limits::CONSOLE_RING_BYTES + 4096, "{size}");
}
