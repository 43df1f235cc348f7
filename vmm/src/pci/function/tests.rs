//! Tests of the virtio-pci layout (virtio 1.2, 4.1.4), with a driver that uses only the capabilities to find it.

use super::*;
use crate::pci::msix::MessageSink;
use crate::pci::msix::tests::Sent;
use crate::virtio::entropy::EntropyDevice;
use guest_memory::memory::Memory;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use types::ByteCount;
use vm_memory::{Bytes as _, GuestAddress};

const WINDOW: u32 = 0xe000_8000;

/// Guest addresses of the test queue's rings and data buffer.
const DESCRIPTORS: u64 = 0x1000;
const AVAILABLE: u64 = 0x2000;
const USED: u64 = 0x3000;
const DATA: u64 = 0x4000;

/// A fake doorbell that records each queue notification address that would be registered with KVM.
#[derive(Clone, Default)]
struct Placed(Arc<Mutex<Vec<Option<u64>>>>);

impl Doorbell for Placed {
    fn set_address(&mut self, address: Option<u64>) {
        self.0.lock().unwrap().push(address);
    }
}

struct Guest {
    memory: Memory,
    function: VirtioFunction,
    sent: Arc<Sent>,
    placed: Placed,
}

impl Guest {
    fn new() -> Self {
        let sent = Arc::new(Sent::default());
        Self::with_sink(sent.clone(), sent)
    }

    fn with_sink(sink: Arc<dyn MessageSink>, sent: Arc<Sent>) -> Self {
        let memory = Memory::new(ByteCount(1 << 20)).unwrap();
        let placed = Placed::default();
        let messages = Arc::new(Msix::new(1, sink));
        let interrupt = Interrupt::by_messages(messages.clone());
        let device = Arc::new(EntropyDevice::new(Arc::new(memory.ram().clone()), interrupt.clone()));
        let doorbell = Box::new(placed.clone());
        let function = VirtioFunction::new(device, interrupt, messages, WINDOW, doorbell);
        Self { memory, function, sent, placed }
    }

    fn config<const BYTES: usize>(&self, at: usize) -> [u8; BYTES] {
        let mut out = [0; BYTES];
        self.function.read_config(at, &mut out);
        out
    }

    /// Lists each capability's offset and ID; for virtio capabilities, also the structure type and its BAR offset.
    fn capabilities(&self) -> Vec<(usize, u8, u8, u32)> {
        let mut found = Vec::new();
        let [mut at] = self.config::<1>(0x34);
        while at != 0 {
            let place = usize::from(at);
            let [kind, next, _, names] = self.config(place);
            found.push((place, kind, names, u32::from_le_bytes(self.config(place + 8))));
            at = next;
        }
        found
    }

    fn structure(&self, names: u8) -> u64 {
        let all = self.capabilities();
        all.iter().find(|(_, kind, named, _)| (*kind, *named) == (0x09, names)).unwrap().3.into()
    }

    fn write(&self, offset: u64, data: &[u8]) {
        self.function.write(self.structure(COMMON_CFG) + offset, data);
    }

    fn read<const BYTES: usize>(&self, offset: u64) -> [u8; BYTES] {
        let mut out = [0; BYTES];
        self.function.read(self.structure(COMMON_CFG) + offset, &mut out);
        out
    }

    /// Initialises the virtio device as a guest driver does before its first request (virtio specification, 3.1.1).
    fn set_up(&self) {
        self.write(0x14, &[3]);
        self.write(0x08, &1_u32.to_le_bytes());
        self.write(0x0c, &1_u32.to_le_bytes());
        self.write(0x14, &[11]);
        assert_eq!(self.read::<1>(0x14), [11], "its features are accepted");
        self.write(0x16, &0_u16.to_le_bytes());
        self.write(0x18, &8_u16.to_le_bytes());
        self.write(0x1a, &1_u16.to_le_bytes());
        for (at, address) in [(0x20, DESCRIPTORS), (0x28, AVAILABLE), (0x30, USED)] {
            self.write(at, &(address as u32).to_le_bytes());
            self.write(at + 4, &0_u32.to_le_bytes());
        }
        self.write(0x1c, &1_u16.to_le_bytes());
        self.write(0x14, &[15]);
    }

    /// Enables MSI-X, with `data` as the message of vector 1.
    fn turn_messages_on(&self, data: u32) {
        let all = self.capabilities();
        let (at, ..) = all.iter().find(|(_, kind, ..)| *kind == 0x11).unwrap();
        let table = u64::from(u32::from_le_bytes(self.config(at + 4)));
        for (word, value) in (0..).zip([0xfee0_0000, 0, data, 0]) {
            self.function.write(table + 16 + word * 4, &u32::to_le_bytes(value));
        }
        self.function.write_config(at + 2, &CONTROL_ENABLED.to_le_bytes());
    }

    /// Queues a request for 16 random bytes on the entropy device, and notifies the device.
    fn request(&self) {
        self.ask();
        self.function.write(self.structure(NOTIFY_CFG), &0_u16.to_le_bytes());
    }

    /// Queues a request for 16 random bytes without notifying the device.
    fn ask(&self) {
        let ram = self.memory.ram();
        let descriptor = [DATA.to_le_bytes(), (16_u64 | 2 << 32).to_le_bytes()].concat();
        ram.write_slice(&descriptor, GuestAddress(DESCRIPTORS)).unwrap();
        ram.write_obj(1_u16, GuestAddress(AVAILABLE + 2)).unwrap();
    }
}

#[test]
fn a_guest_finds_every_structure_that_the_specification_asks_for() {
    let guest = Guest::new();
    assert_eq!(u32::from_le_bytes(guest.config(0)), 0x1044_1af4, "an entropy device of virtio 1");
    assert_eq!(guest.config::<1>(0x3d), [0], "no interrupt line");
    let named: Vec<_> =
        guest.capabilities().iter().filter(|found| found.1 == 0x09).map(|found| found.2).collect();
    assert_eq!(named, [COMMON_CFG, ISR_CFG, DEVICE_CFG, NOTIFY_CFG, PCI_CFG]);
    for (place, kind, ..) in guest.capabilities() {
        assert_eq!(place % 4, 0);
        let [_, _, length] = guest.config::<3>(place);
        assert!(kind != 0x09 || [16, 20].contains(&length), "{length} bytes of a capability");
    }
    assert_eq!(u16::from_le_bytes(guest.read(0x12)), 1, "one queue");
    assert_eq!(u16::from_le_bytes(guest.read(0x18)), 128, "with its largest size");
    assert_eq!(guest.read::<2>(0x1a), [0xff; 2], "and no vector");
    assert_eq!(guest.read::<4>(0x14), [0; 4], "a wrong width reads nothing");
}

#[test]
fn a_driver_gets_its_answer_and_its_message() {
    let guest = Guest::new();
    guest.turn_messages_on(0x51);
    guest.set_up();
    guest.request();
    let ram = guest.memory.ram();
    assert_eq!(ram.read_obj::<u16>(GuestAddress(USED + 2)).unwrap(), 1);
    assert_ne!(ram.read_obj::<u128>(GuestAddress(DATA)).unwrap(), 0);
    assert_eq!(guest.sent.take(), [(0xfee0_0000, 0x51)]);
    let mut status = [0];
    guest.function.read(guest.structure(ISR_CFG), &mut status);
    assert_eq!(status, [1]);
    guest.function.read(guest.structure(ISR_CFG), &mut status);
    assert_eq!(status, [0], "reading takes it away");
    guest.write(0x14, &[0]);
    assert_eq!(
        (guest.read::<1>(0x14), guest.read::<2>(0x1a)),
        ([0], [0xff; 2]),
        "a reset forgets the vectors"
    );
}

#[test]
fn the_kernel_listens_where_the_window_is() {
    let guest = Guest::new();
    assert_eq!(guest.function.window(), None);
    guest.function.write_config(COMMAND, &[6, 0]);
    assert_eq!(guest.function.window(), Some(u64::from(WINDOW)..u64::from(WINDOW + WINDOW_BYTES)));
    guest.function.write_config(COMMAND, &[0, 0]);
    guest.function.write_config(BAR0, &0xe010_0000_u32.to_le_bytes());
    guest.function.write_config(COMMAND, &[6, 0]);
    let wanted = [Some(u64::from(WINDOW) + KICK), None, Some(0xe010_0000 + KICK)];
    assert_eq!(*guest.placed.0.lock().unwrap(), wanted);
}

#[test]
fn firmware_reaches_the_window_through_the_configuration_space() {
    let guest = Guest::new();
    let (at, ..) = *guest.capabilities().iter().find(|found| found.1 == 0x09 && found.2 == PCI_CFG).unwrap();
    let access = |offset: u32, length: u32| {
        guest.function.write_config(at + 8, &offset.to_le_bytes());
        guest.function.write_config(at + 12, &length.to_le_bytes());
    };
    access(0x14, 1);
    guest.function.write_config(at + 16, &[3, 0, 0, 0]);
    assert_eq!(guest.config::<4>(at + 16), [3, 0, 0, 0]);
    assert_eq!(guest.read::<1>(0x14), [3]);
    for (offset, length) in [(u32::MAX, 4), (0, 3), (0x14, 0), (0x7fff, 2)] {
        access(offset, length);
        guest.function.write_config(at + 16, &[0xff; 4]);
        let _: [u8; 4] = guest.config(at + 16);
    }
    assert_eq!(guest.read::<1>(0x14), [3]);
}

/// An MSI sink that blocks the sending thread until the test releases it.
struct Holding {
    enter: Sender<()>,
    told: Mutex<Receiver<()>>,
}

const PATIENCE: Duration = Duration::from_secs(20);

impl MessageSink for Holding {
    fn send(&self, _: u64, _: u32) {
        self.enter.send(()).unwrap();
        // Nothing is ever sent on this channel; the wait ends when the sender is dropped.
        let _ = self.told.lock().unwrap().recv_timeout(PATIENCE);
    }
}

#[test]
fn a_device_that_works_for_the_configuration_space_holds_nobody_who_looks_for_a_window() {
    let ((enter, entered), (let_go, told)) = (channel(), channel());
    let sink = Holding { enter, told: Mutex::new(told) };
    let guest = Guest::with_sink(Arc::new(sink), Arc::default());
    guest.turn_messages_on(0x51);
    guest.set_up();
    let (at, ..) = *guest.capabilities().iter().find(|found| found.1 == 0x09 && found.2 == PCI_CFG).unwrap();
    guest.function.write_config(at + 8, &(KICK as u32).to_le_bytes());
    guest.function.write_config(at + 12, &2_u32.to_le_bytes());
    guest.ask();
    let is_free = std::thread::scope(|scope| {
        scope.spawn(|| guest.function.write_config(at + 16, &[0, 0]));
        entered.recv_timeout(PATIENCE).unwrap();
        let is_free = guest.function.config.try_lock().is_ok();
        drop(let_go);
        is_free
    });
    assert!(is_free);
}

/// A test doorbell that blocks the thread that changes its address, until the test releases it.
struct Heavy {
    enter: Sender<()>,
    told: Receiver<()>,
}

impl Doorbell for Heavy {
    fn set_address(&mut self, _: Option<u64>) {
        self.enter.send(()).unwrap();
        // Block until the test drops the sender; nothing is ever sent on this channel.
        let _ = self.told.recv_timeout(PATIENCE);
    }
}

#[test]
fn a_window_that_is_moved_holds_nobody_who_looks_for_one() {
    let ((enter, entered), (let_go, told), (tell, found)) = (channel(), channel(), channel());
    let memory = Memory::new(ByteCount(1 << 20)).unwrap();
    let messages = Arc::new(Msix::new(1, Arc::new(Sent::default())));
    let interrupt = Interrupt::by_messages(messages.clone());
    let device = Arc::new(EntropyDevice::new(Arc::new(memory.ram().clone()), interrupt.clone()));
    let doorbell = Box::new(Heavy { enter, told });
    let function = VirtioFunction::new(device, interrupt, messages, WINDOW, doorbell);
    assert_eq!(function.window(), None);
    let window = std::thread::scope(|scope| {
        scope.spawn(|| function.write_config(COMMAND, &2_u16.to_le_bytes()));
        entered.recv_timeout(PATIENCE).unwrap();
        scope.spawn(|| tell.send(function.window()));
        let window = found.recv_timeout(PATIENCE);
        drop(let_go);
        window
    });
    let start = u64::from(WINDOW);
    assert_eq!(window, Ok(Some(start..start + u64::from(WINDOW_BYTES))));
}

#[test]
fn a_device_goes_on_elsewhere_with_its_queue_window_and_messages() {
    let source = Guest::new();
    source.turn_messages_on(0x51);
    source.function.write_config(COMMAND, &[6, 0]);
    source.set_up();
    let state = source.function.save(3);
    let target = Guest::new();
    target.function.restore(&state).unwrap();
    assert_eq!(target.function.save(3), state);
    assert_eq!(target.placed.0.lock().unwrap().last(), Some(&Some(u64::from(WINDOW) + KICK)));
    target.request();
    assert_eq!(target.sent.take(), [(0xfee0_0000, 0x51)]);
}
