//! Tests of the guest agent's port, with well-behaved and malicious guests.

use super::*;
use crate::virtio::mmio::MmioTransport;
use guest_memory::memory::Memory;
use types::ByteCount;
use vm_memory::{Bytes as _, GuestAddress};
use vmm_sys_util::eventfd::EFD_NONBLOCK;

/// Queue indices of the port device, from the guest's point of view.
const RECEIVE: u64 = 0;
const TRANSMIT: u64 = 1;
const CONTROL_RECEIVE: u64 = 2;
const CONTROL_TRANSMIT: u64 = 3;

const ENTRIES: u64 = 16;
/// Guest address of the first queue, and the distance between queues.
const QUEUES: u64 = 0x1_0000;
const QUEUE: u64 = 0x4000;
/// Guest address of the first data buffer, and size of each buffer. Every descriptor has its own buffer.
const BUFFERS: u64 = 0x10_0000;
const BUFFER: u64 = 0x1000;
const WRITABLE: u16 = 2;

/// A minimal, synchronous guest driver for the port.
struct Guest {
    memory: Memory,
    transport: MmioTransport,
    link: Arc<PortLink>,
    added: [u16; 4],
    seen: [u16; 4],
}

fn transport(memory: &Memory, link: &Arc<PortLink>) -> MmioTransport {
    let fd = || EventFd::new(EFD_NONBLOCK).unwrap();
    let (ram, interrupt) = (Arc::new(memory.ram().clone()), Interrupt::new(fd()));
    let device = PortDevice::new(ram, interrupt.clone(), link.clone(), fd());
    MmioTransport::new(Arc::new(device), interrupt)
}

impl Guest {
    fn new() -> Self {
        let (memory, link) = (Memory::new(ByteCount(8 << 20)).unwrap(), PortLink::new());
        let transport = transport(&memory, &link);
        let guest = Self { memory, transport, link, added: [0; 4], seen: [0; 4] };
        for (register, value) in [(0x70, 3), (0x24, 1), (0x20, 1), (0x24, 0), (0x20, 2), (0x70, 11)] {
            guest.write_register(register, value);
        }
        for queue in 0..4 {
            let place = u32::try_from(QUEUES + queue * QUEUE).unwrap();
            let size = u32::try_from(ENTRIES).unwrap();
            let queue = u32::try_from(queue).unwrap();
            for (register, value) in [
                (0x30, queue),
                (0x38, size),
                (0x80, place),
                (0x90, place + 0x1000),
                (0xa0, place + 0x2000),
                (0x44, 1),
            ] {
                guest.write_register(register, value);
            }
        }
        guest.write_register(0x70, 15);
        guest
    }

    fn write_register(&self, offset: u64, value: u32) {
        self.transport.write(offset, &value.to_le_bytes());
    }

    /// Adds a buffer to a virtqueue. `Ok(bytes)` gives a device-readable buffer, `Err(len)` a device-writable one of
    /// that length.
    fn add(&mut self, queue: u64, content: Result<&[u8], u32>) {
        let at = usize::try_from(queue).unwrap();
        let slot = u64::from(self.added[at]) % ENTRIES;
        let buffer = BUFFERS + (queue * ENTRIES + slot) * BUFFER;
        let (len, flags) = match content {
            Ok(bytes) => {
                self.memory.ram().write_slice(bytes, GuestAddress(buffer)).unwrap();
                (u32::try_from(bytes.len()).unwrap(), 0)
            }
            Err(len) => (len, WRITABLE),
        };
        let (ram, place) = (self.memory.ram(), QUEUES + queue * QUEUE);
        ram.write_obj(buffer, GuestAddress(place + slot * 16)).unwrap();
        ram.write_obj(len, GuestAddress(place + slot * 16 + 8)).unwrap();
        ram.write_obj(flags, GuestAddress(place + slot * 16 + 12)).unwrap();
        ram.write_obj(slot as u16, GuestAddress(place + 0x1000 + 4 + slot * 2)).unwrap();
        self.added[at] += 1;
        ram.write_obj(self.added[at], GuestAddress(place + 0x1000 + 2)).unwrap();
        self.write_register(0x50, u32::try_from(queue).unwrap());
    }

    /// Returns the contents of the buffers that the device has added to the queue's used ring since the last call.
    fn used(&mut self, queue: u64) -> Vec<Vec<u8>> {
        let (ram, place) = (self.memory.ram(), QUEUES + queue * QUEUE + 0x2000);
        let at = usize::try_from(queue).unwrap();
        let index: u16 = ram.read_obj(GuestAddress(place + 2)).unwrap();
        let mut used = Vec::new();
        while self.seen[at] != index {
            let element = place + 4 + u64::from(self.seen[at]) % ENTRIES * 8;
            let slot: u32 = ram.read_obj(GuestAddress(element)).unwrap();
            let len: u32 = ram.read_obj(GuestAddress(element + 4)).unwrap();
            let mut bytes = vec![0; len as usize];
            let buffer = BUFFERS + (queue * ENTRIES + u64::from(slot)) * BUFFER;
            ram.read_slice(&mut bytes, GuestAddress(buffer)).unwrap();
            used.push(bytes);
            self.seen[at] += 1;
        }
        used
    }

    fn say(&mut self, about: u16, value: u16) {
        let bytes = [[0; 4].as_slice(), &about.to_le_bytes(), &value.to_le_bytes()].concat();
        self.add(CONTROL_TRANSMIT, Ok(&bytes));
    }

    /// Opens the virtio-console port with the messages that Linux and the guest agent send.
    fn open(&mut self) {
        for _ in 0..4 {
            self.add(CONTROL_RECEIVE, Err(BUFFER as u32));
        }
        self.say(DEVICE_READY, 1);
        self.say(PORT_READY, 1);
        self.say(PORT_OPEN, 1);
    }
}

#[test]
fn the_agents_port_has_its_name_and_carries_bytes_both_ways() {
    let mut guest = Guest::new();
    let told = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let count = told.clone();
    guest.link.listen(move || _ = count.fetch_add(1, std::sync::atomic::Ordering::SeqCst));
    guest.open();
    let messages = guest.used(CONTROL_RECEIVE);
    assert_eq!(messages.len(), 3);
    assert_eq!(messages[0], [0, 0, 0, 0, 1, 0, 1, 0], "there is a port");
    assert_eq!(&messages[1][4..6], [7, 0]);
    assert_eq!(&messages[1][8..], b"org.qemu.guest_agent.0\0");
    assert_eq!(messages[2], [0, 0, 0, 0, 6, 0, 1, 0], "the host listens");
    assert_eq!(guest.link.session(), Some(1));
    guest.add(TRANSMIT, Ok(b"{\"return\": 7}\n"));
    assert_eq!(guest.link.receive(), b"{\"return\": 7}\n");
    assert_eq!(told.load(std::sync::atomic::Ordering::SeqCst), 2, "once for each news");
    guest.link.send(b"ping").unwrap();
    guest.add(RECEIVE, Err(3));
    guest.add(RECEIVE, Err(64));
    assert_eq!(guest.used(RECEIVE), [b"pin".to_vec(), b"g".to_vec()]);
    guest.say(PORT_OPEN, 0);
    assert_eq!(guest.link.session(), None);
    guest.say(PORT_OPEN, 1);
    assert_eq!(guest.link.session(), Some(2), "another stream");
}

#[test]
fn neither_side_fills_the_memory_of_this_process() {
    let mut guest = Guest::new();
    guest.add(TRANSMIT, Ok(b"before anybody has opened it"));
    assert!(guest.used(TRANSMIT).is_empty(), "it may be seen before the news that the port is open");
    guest.open();
    assert_eq!(guest.used(TRANSMIT).len(), 1);
    let page = vec![b'x'; BUFFER as usize];
    let mut taken = 0;
    for _ in 0..4 * FROM_GUEST_PAGES {
        if u64::from(guest.added[1] - guest.seen[1]) == ENTRIES {
            break;
        }
        guest.add(TRANSMIT, Ok(&page));
        taken += guest.used(TRANSMIT).len();
    }
    assert!((FROM_GUEST_PAGES..FROM_GUEST_PAGES + 2).contains(&taken), "{taken} pages are kept");
    assert!(guest.link.receive().len() > taken * BUFFER as usize);
    guest.transport.device().process();
    assert_eq!(guest.used(TRANSMIT).len(), ENTRIES as usize, "what waited goes on");
    let line = vec![b'y'; 100 << 10];
    let sent = (0..100).take_while(|_| guest.link.send(&line).is_ok()).count();
    assert!((5..20).contains(&sent), "{sent} lines wait for a guest that does not read");
}

/// Number of pages of guest output that the port link buffers while the host isn't reading.
const FROM_GUEST_PAGES: usize = 64;

#[test]
fn an_open_port_goes_along_with_its_machine() {
    let mut guest = Guest::new();
    guest.add(CONTROL_RECEIVE, Err(BUFFER as u32));
    guest.say(DEVICE_READY, 1);
    guest.say(PORT_READY, 1);
    guest.say(PORT_OPEN, 1);
    assert_eq!(guest.used(CONTROL_RECEIVE).len(), 1, "there was one buffer");
    guest.transport.device().quiesce();
    let state = guest.transport.save();
    let named = rmp_serde::to_vec_named(&state.device()).unwrap();
    let text = rmpv::decode::read_value(&mut named.as_slice()).unwrap().to_string();
    assert_eq!(text, r#"{"port": {"messages": ["name", "open"], "is_open": true}}"#, "it is a format");
    let link = PortLink::new();
    let next = transport(&guest.memory, &link);
    next.restore(&state).unwrap();
    assert_eq!(link.session(), Some(1));
    next.device().resume();
    (guest.transport, guest.link) = (next, link);
    for _ in 0..2 {
        guest.add(CONTROL_RECEIVE, Err(BUFFER as u32));
    }
    assert_eq!(guest.used(CONTROL_RECEIVE).len(), 2, "it hears the rest there");
    guest.write_register(0x70, 0);
    assert_eq!(guest.link.session(), None, "a guest that begins anew has not opened it");
}

#[test]
fn a_broken_ring_ends_the_stream_and_nothing_else() {
    let mut guest = Guest::new();
    guest.open();
    // Break the transmit queue by setting its available ring index far beyond the queue's capacity.
    let available = QUEUES + TRANSMIT * QUEUE + 0x1000;
    guest.memory.ram().write_obj(9_000_u16, GuestAddress(available + 2)).unwrap();
    guest.write_register(0x50, 1);
    assert!(guest.transport.device().is_broken());
    assert_eq!(guest.link.session(), None);
    guest.write_register(0x70, 0);
    assert!(!guest.transport.device().is_broken());
}
