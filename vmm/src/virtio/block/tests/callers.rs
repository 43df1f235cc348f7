//! Tests that a disk's management calls never block on its guest.

use super::*;
use crate::virtio::device::Messages;
use std::sync::atomic::AtomicU16;
use std::sync::mpsc::channel;

const PATIENCE: Duration = Duration::from_secs(20);

/// Creates a test guest whose block device uses the given interrupt.
fn guest_with(interrupt: impl FnOnce(&Memory) -> Interrupt) -> (Guest, BlockDevice) {
    let mut guest = Guest::new();
    let (ram, interrupt) = (Arc::new(guest.memory.ram().clone()), interrupt(&guest.memory));
    let device = BlockDevice::new(ram, guest.disk.clone(), interrupt.clone(), "disk");
    guest.transport = MmioTransport::new(Arc::new(device.clone()), interrupt);
    (guest, device)
}

#[test]
fn how_a_disk_is_doing_is_told_while_it_writes_an_answer() {
    let interrupt = Interrupt::new(EventFd::new(EFD_NONBLOCK).unwrap());
    let (mut guest, device) = guest_with(|_| interrupt.clone());
    guest.set_up();
    guest.disk.full.store(true, Ordering::SeqCst);
    guest.ask(VIRTIO_BLK_T_OUT, 0, &[4096]);
    assert!(device.lacks_space());
    let registers = DeviceRegisters::new(Arc::new(device.clone()), interrupt);
    registers.write(Register::Status, 15);
    // Hold the device lock, as a request's completion does while it waits for a missing guest page.
    let _answers = device.core();
    let (tell, told) = channel();
    let other = device.clone();
    std::thread::spawn(move || tell.send((registers.has_driver(), other.lacks_space())));
    assert_eq!(told.recv_timeout(PATIENCE), Ok((true, true)));
}

/// An interrupt sink that resubmits the request on each completion, a limited number of times.
struct Eager {
    ram: GuestRam,
    left: AtomicU16,
}

impl Messages for Eager {
    fn send(&self, _: Cause) {
        let next = |left: u16| left.checked_sub(1);
        if self.left.try_update(Ordering::SeqCst, Ordering::SeqCst, next).is_ok() {
            let index = GuestAddress(AVAILABLE + 2);
            let asked: u16 = self.ram.read_obj(index).unwrap();
            self.ram.write_obj(asked + 1, index).unwrap();
        }
    }
}

#[test]
fn a_guest_that_asks_as_fast_as_it_is_refused_holds_nobody_who_takes_its_disk_away() {
    const MORE: u16 = 1000;
    let mut eager = None;
    let (mut guest, device) = guest_with(|memory| {
        let messages = Arc::new(Eager { ram: memory.ram().clone(), left: AtomicU16::new(0) });
        eager = Some(messages.clone());
        Interrupt::by_messages(messages)
    });
    guest.set_up();
    assert_eq!(guest.ends(VIRTIO_BLK_T_GET_ID, 0, &[20]), VIRTIO_BLK_S_OK);
    eager.unwrap().left.store(MORE, Ordering::SeqCst);
    guest.memory.ram().write_obj(2_u16, GuestAddress(AVAILABLE + 2)).unwrap();
    assert!(device.fail());
    assert_eq!(guest.answered(), 1 + ENTRIES, "as many as a queue has, and no more");
    device.process();
    assert_eq!((guest.answered(), guest.status()), (2 + MORE, VIRTIO_BLK_S_IOERR));
}
