//! Tests that taking a NIC's link down never waits for guest memory, which may still be arriving by post-copy.

use crate::MIB;
use crate::malice::{AVAILABLE, DESCRIPTORS, nic, nic_with_mtu, set_up_queues};
use guest_memory::{DemandPaging, Memory};
use guest_net::LinkState;
use std::net::UdpSocket;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use types::{ByteCount, PageIndex, limits::BLOCK_BYTES};
use vm_memory::{Bytes as _, GuestAddress};
use vmm::virtio::Worker;
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

const PATIENCE: Duration = Duration::from_secs(20);

/// Guest page of the NIC's only receive buffer; the test leaves it missing, so that receiving a frame faults.
const BUFFER: PageIndex = PageIndex(0x200);

#[test]
fn a_cable_comes_out_while_a_frame_waits_for_memory() {
    let memory = Arc::new(Memory::new(ByteCount(4 * MIB)).unwrap());
    let transport = nic(&memory);
    assert!(Command::new("ip").args(["addr", "add", "10.0.0.1/24", "dev", "t0"]).status().unwrap().success());
    let (tell, touched) = channel();
    let sink = Box::new(move |page| {
        // Ignore a failed send: the test may already have dropped the receiver.
        let _ = tell.send(page);
    });
    let demand = DemandPaging::begin(memory.clone(), &[BUFFER..PageIndex(BUFFER.0 + 1)], sink).unwrap();
    // The descriptor is device-writable.
    let descriptor = [BUFFER.0 * BLOCK_BYTES as u64, BLOCK_BYTES as u64 | 2 << 32].map(u64::to_le_bytes);
    memory.ram().write_slice(&descriptor.concat(), GuestAddress(DESCRIPTORS)).unwrap();
    memory.ram().write_obj(1_u16, GuestAddress(AVAILABLE + 2)).unwrap();
    set_up_queues(&transport, 0, 2);
    let device = transport.device().clone();
    let kick = EventFd::new(EFD_NONBLOCK).unwrap();
    let _worker = Worker::spawn("card".to_owned(), device.clone(), kick).unwrap();
    // Send datagrams to the guest's address, so that the host emits an ARP request once the tap has carrier.
    let (neighbour, begun) = (UdpSocket::bind("10.0.0.1:0").unwrap(), Instant::now());
    while touched.recv_timeout(Duration::from_millis(20)).is_err() {
        assert!(begun.elapsed() < PATIENCE, "no frame has come");
        // Ignore send errors, because the loop retries.
        let _ = neighbour.send_to(&[0], "10.0.0.2:9");
    }
    let (tell, told) = channel();
    std::thread::spawn(move || {
        device.set_link(LinkState::Down);
        tell.send(())
    });
    let is_out = told.recv_timeout(PATIENCE);
    demand.place(BUFFER, &[0; BLOCK_BYTES]).unwrap();
    assert_eq!(is_out, Ok(()));
}

#[test]
fn a_guest_keeps_the_mtu_that_it_was_offered_at_its_boot() {
    const FEATURE_MTU: u64 = 1 << 3;
    let memory = Memory::new(ByteCount(4 * MIB)).unwrap();
    for (source, target) in [(9000, 1500), (9000, 0), (0, 1500)] {
        let (from, to) = (nic_with_mtu(&memory, source), nic_with_mtu(&memory, target));
        let saved = rmp_serde::to_vec_named(&from.save()).unwrap();
        to.restore(&rmp_serde::from_slice(&saved).unwrap()).unwrap();
        for device in [from.device(), to.device()] {
            assert_eq!(device.features() & FEATURE_MTU != 0, source != 0);
            assert_eq!(device.config().get(10..12), (source != 0).then_some(&source.to_le_bytes()[..]));
        }
    }
}
