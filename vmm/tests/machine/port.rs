//! Tests of the guest agent's port: robustness against arbitrary rings, and which machine versions have it.

use crate::malice::{AVAILABLE, DESCRIPTORS, ENTRIES, NEXT_QUEUE, descriptor, set_up_queues, write_register};
use guest_io::PortLink;
use guest_memory::Memory;
use proptest::prelude::*;
use std::sync::{Arc, mpsc};
use types::{ByteCount, MachineVersion};
use vm_memory::{Bytes as _, GuestAddress};
use vmm::virtio::{Interrupt, MmioTransport, PortDevice};
use vmm::{Machine, MachineConfig};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

/// Number of virtqueues of the guest agent's port: receive and transmit, for data and for control messages.
const QUEUES: u64 = 4;

/// Upper bound on the bytes that the guest agent port buffers in either direction.
const KEPT_BYTES_MAX: usize = 2 << 20;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn no_queue_harms_the_port(
        rings in proptest::collection::vec((descriptor(), 0..2 * ENTRIES), 4 * usize::from(ENTRIES)),
        index in prop_oneof![4 => 0..=ENTRIES, 1 => any::<u16>()],
        filling in 0_u8..8,
        sent in 0_usize..10_000,
    ) {
        let memory = Memory::new(ByteCount(4 << 20)).unwrap();
        let (ram, link) = (memory.ram(), PortLink::new());
        let fd = || EventFd::new(EFD_NONBLOCK).unwrap();
        let interrupt = Interrupt::new(fd());
        let device = PortDevice::new(Arc::new(ram.clone()), interrupt.clone(), link.clone(), fd());
        let device = MmioTransport::new(Arc::new(device), interrupt);
        // Fill guest memory with virtio-console control messages, so that the random descriptors point to such
        // messages.
        let message = [0, 0, 0, 0, filling, 0, 1, 0];
        ram.write_slice(&message.repeat(0x2_0000), GuestAddress(0x1_2000)).unwrap();
        for (queue, ring) in (0_u64..).zip(rings.chunks(usize::from(ENTRIES))) {
            for (at, (descriptor, head)) in (0_u64..).zip(ring) {
                let place = queue * NEXT_QUEUE;
                ram.write_slice(&descriptor.bytes(), GuestAddress(DESCRIPTORS + place + at * 16)).unwrap();
                ram.write_obj(*head, GuestAddress(AVAILABLE + place + 4 + at * 2)).unwrap();
            }
            ram.write_obj(index, GuestAddress(AVAILABLE + queue * NEXT_QUEUE + 2)).unwrap();
        }
        set_up_queues(&device, 2, QUEUES);
        for queue in 0..QUEUES {
            write_register(&device, 0x50, queue);
            // Ignore the result: a full or closed port is acceptable here.
            let _ = link.send(&vec![7; sent]);
            prop_assert!(link.receive().len() < KEPT_BYTES_MAX);
        }
        device.restore(&device.save()).ok();
        write_register(&device, 0x70, 0);
        prop_assert!(!device.device().is_broken());
        prop_assert_eq!(link.session(), None);
    }
}

#[test]
fn only_a_machine_that_the_guest_booted_on_with_a_port_has_one() {
    let machine = |version| {
        let bare = MachineConfig::bare(ByteCount(8 << 20), mpsc::channel().0);
        skip::require(skip::Need::Kvm);
        Machine::new(MachineConfig { version, ..bare }).unwrap()
    };
    let (first, second) = (machine(MachineVersion::FIRST), machine(MachineVersion::AGENT));
    assert!(first.agent().is_none() && second.agent().is_some());
    assert!(first.load(&second.save().unwrap()).is_err());
    machine(MachineVersion::AGENT).load(&second.save().unwrap()).unwrap();
}
