//! Tests of the block device, with a minimal driver and a backend that completes requests immediately or on demand.

use super::*;
use crate::virtio::device::{INTERRUPT_CONFIG, INTERRUPT_USED_RING};
use crate::virtio::mmio::{MmioTransport, QUEUE_NOTIFY};
use crate::virtio::registers::{DeviceRegisters, Half, Register};
use guest_io::BlockCompletion;
use guest_io::SeedState;
use guest_memory::memory::Memory;
use std::collections::VecDeque;
use types::ByteCount;
use virtio_bindings::virtio_blk::{
    VIRTIO_BLK_T_DISCARD, VIRTIO_BLK_T_FLUSH, VIRTIO_BLK_T_GET_ID, VIRTIO_BLK_T_IN, VIRTIO_BLK_T_OUT,
    VIRTIO_BLK_T_WRITE_ZEROES,
};
use virtio_bindings::virtio_config::VIRTIO_CONFIG_S_NEEDS_RESET;
use vm_memory::{Bytes as _, GuestAddress};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

mod callers;
mod handover;

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 256 * MIB;

const DESCRIPTORS: u64 = 0x1000;
const AVAILABLE: u64 = 0x2000;
const USED: u64 = 0x3000;
const HEADER: u64 = 0x4000;
const STATUS: u64 = 0x5000;
const DATA: u64 = MIB;
const ENTRIES: u16 = 128;

/// Descriptor flags: the chain continues; the buffer is device-writable.
const NEXT: u16 = 1;
const WRITE: u16 = 2;

/// A request that the backend received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    Read(u64, u64),
    Write(u64, u64),
    Flush,
    Discard(u64, u64),
    Free(u64, u64),
}

/// Completion callbacks of disk requests that the test holds back, oldest first.
type Held = VecDeque<Box<dyn FnOnce() + Send>>;

/// Fills each sector with a different byte value, repeating after `count` sectors.
fn pattern(bytes: &mut [u8], count: usize) {
    for (number, sector) in bytes.chunks_mut(SECTOR as usize).enumerate() {
        sector.fill((number % count) as u8);
    }
}

/// A test backend that stores the start of the disk in memory, and can defer its completions.
struct Disk {
    bytes: Mutex<Vec<u8>>,
    calls: Mutex<Vec<Call>>,
    held: Mutex<Option<Held>>,
    full: AtomicBool,
    is_interrupted: AtomicBool,
    transfer_bytes_max: usize,
}

impl Disk {
    fn ends(&self, done: impl FnOnce() + Send + 'static) {
        if let Some(held) = &mut *self.held.lock().unwrap() {
            return held.push_back(Box::new(done));
        }
        done();
    }

    fn hold(&self) {
        *self.held.lock().unwrap() = Some(VecDeque::new());
    }

    fn held(&self) -> usize {
        self.held.lock().unwrap().as_ref().map_or(0, VecDeque::len)
    }

    /// Completes the oldest request that this test disk is holding back.
    fn release(&self) {
        let next = self.held.lock().unwrap().as_mut().and_then(VecDeque::pop_front);
        next.expect("something is held")();
    }

    fn calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }

    fn clear(&self, offset: u64, len: u64) {
        let mut bytes = self.bytes.lock().unwrap();
        let end = bytes.len().min((offset + len) as usize);
        bytes[end.min(offset as usize)..end].fill(0);
    }
}

impl BlockBackend for Disk {
    fn capacity_bytes(&self) -> u64 {
        DISK_BYTES
    }

    fn transfer_bytes_max(&self) -> usize {
        self.transfer_bytes_max
    }

    fn read(&self, offset: u64, len: usize, done: BlockCompletion<Bytes>) {
        self.calls.lock().unwrap().push(Call::Read(offset, len as u64));
        let data = Bytes::copy_from_slice(&self.bytes.lock().unwrap()[offset as usize..][..len]);
        self.ends(move || done(Ok(data)));
    }

    fn write(&self, offset: u64, data: Bytes, done: BlockCompletion<()>) {
        self.calls.lock().unwrap().push(Call::Write(offset, data.len() as u64));
        if self.full.load(Ordering::SeqCst) {
            return self.ends(move || done(Err(BlockError::NoSpace)));
        }
        self.bytes.lock().unwrap()[offset as usize..][..data.len()].copy_from_slice(&data);
        self.ends(move || done(Ok(())));
    }

    fn flush(&self, done: BlockCompletion<()>) {
        self.calls.lock().unwrap().push(Call::Flush);
        if self.is_interrupted.load(Ordering::SeqCst) {
            return self.ends(move || done(Err(BlockError::Interrupted)));
        }
        self.ends(move || done(Ok(())));
    }

    fn discard(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        self.calls.lock().unwrap().push(Call::Discard(offset, len));
        self.clear(offset, len);
        self.ends(move || done(Ok(())));
    }

    fn write_zeroes(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        self.calls.lock().unwrap().push(Call::Free(offset, len));
        self.clear(offset, len);
        self.ends(move || done(Ok(())));
    }
}

struct Guest {
    memory: Memory,
    disk: Arc<Disk>,
    transport: MmioTransport,
    requests: u16,
}

impl Guest {
    fn new() -> Self {
        Self::with_limit(TRANSFER_BYTES_MAX)
    }

    fn with_limit(transfer_bytes_max: usize) -> Self {
        let mut bytes = vec![0; usize::try_from(64 * MIB).unwrap()];
        pattern(&mut bytes[..8 << 20], 251);
        let disk = Disk {
            bytes: Mutex::new(bytes),
            calls: Mutex::default(),
            held: Mutex::default(),
            full: AtomicBool::new(false),
            is_interrupted: AtomicBool::new(false),
            transfer_bytes_max,
        };
        let memory = Memory::new(ByteCount(64 * MIB)).unwrap();
        Self::on(Arc::new(disk), memory)
    }

    fn on(disk: Arc<Disk>, memory: Memory) -> Self {
        let interrupt = Interrupt::new(EventFd::new(EFD_NONBLOCK).unwrap());
        let ram = Arc::new(memory.ram().clone());
        let device = BlockDevice::new(ram, disk.clone(), interrupt.clone(), "disk");
        let transport = MmioTransport::new(Arc::new(device), interrupt);
        Self { memory, disk, transport, requests: 0 }
    }

    fn write(&self, offset: u64, value: u64) {
        self.transport.write(offset, &u32::try_from(value).unwrap().to_le_bytes());
    }

    fn read(&self, offset: u64) -> u32 {
        let mut word = [0; 4];
        self.transport.read(offset, &mut word);
        u32::from_le_bytes(word)
    }

    fn set_up(&mut self) {
        self.set_up_with(1 << VIRTIO_BLK_F_FLUSH);
    }

    /// Initialises the device as Linux does: without waiting for the reset, and by ORing bits into the current status.
    fn set_up_with(&mut self, features: u64) {
        self.write(0x70, 0);
        for bit in [1, 2] {
            self.write(0x70, (self.read(0x70) | bit).into());
        }
        for (half, features) in [(0, features), (1, 1)] {
            self.write(0x24, half);
            self.write(0x20, features);
        }
        self.write(0x70, (self.read(0x70) | 8).into());
        self.write(0x38, ENTRIES.into());
        for (register, address) in [(0x80, DESCRIPTORS), (0x90, AVAILABLE), (0xa0, USED)] {
            self.write(register, address);
        }
        self.write(0x44, 1);
        self.write(0x70, (self.read(0x70) | 4).into());
        assert_eq!(self.read(0x70), 15);
        self.requests = 0;
        for ring in [AVAILABLE, USED] {
            self.memory.ram().write_obj(0_u32, GuestAddress(ring)).unwrap();
        }
    }

    /// Submits a virtio-blk request with one data descriptor for each length in `segments`. The data starts at
    /// [`DATA`].
    fn ask(&mut self, kind: u32, sector: u64, segments: &[u64]) {
        let ram = self.memory.ram();
        ram.write_obj(kind, GuestAddress(HEADER)).unwrap();
        ram.write_obj(sector, GuestAddress(HEADER + 8)).unwrap();
        ram.write_obj(0xff_u8, GuestAddress(STATUS)).unwrap();
        let direction = if matches!(kind, VIRTIO_BLK_T_IN | VIRTIO_BLK_T_GET_ID) { WRITE } else { 0 };
        let mut chain = vec![(HEADER, 16, NEXT)];
        let mut at = DATA;
        for len in segments {
            chain.push((at, *len, NEXT | direction));
            at += len;
        }
        chain.push((STATUS, 1, WRITE));
        for (index, (address, len, flags)) in (0_u16..).zip(chain) {
            let mut descriptor = address.to_le_bytes().to_vec();
            descriptor.extend(u32::try_from(len).unwrap().to_le_bytes());
            descriptor.extend(flags.to_le_bytes());
            descriptor.extend((index + 1).to_le_bytes());
            ram.write_slice(&descriptor, GuestAddress(DESCRIPTORS + u64::from(index) * 16)).unwrap();
        }
        let slot = GuestAddress(AVAILABLE + 4 + 2 * u64::from(self.requests % ENTRIES));
        ram.write_obj(0_u16, slot).unwrap();
        self.requests += 1;
        ram.write_obj(self.requests, GuestAddress(AVAILABLE + 2)).unwrap();
        self.write(QUEUE_NOTIFY, 0);
    }

    /// Submits a request, checks that it completed immediately, and returns its status.
    fn ends(&mut self, kind: u32, sector: u64, segments: &[u64]) -> u32 {
        self.ask(kind, sector, segments);
        assert_eq!(self.answered(), self.requests, "it is answered");
        self.status()
    }

    fn answered(&self) -> u16 {
        self.memory.ram().read_obj(GuestAddress(USED + 2)).unwrap()
    }

    /// Returns the number of bytes that the device reports having written for the last request.
    fn written(&self) -> u32 {
        let slot = u64::from((self.answered() - 1) % ENTRIES);
        self.memory.ram().read_obj(GuestAddress(USED + 4 + slot * 8 + 4)).unwrap()
    }

    fn status(&self) -> u32 {
        self.memory.ram().read_obj::<u8>(GuestAddress(STATUS)).unwrap().into()
    }

    fn data(&self, len: u64) -> Vec<u8> {
        let mut data = vec![0; usize::try_from(len).unwrap()];
        self.memory.ram().read_slice(&mut data, GuestAddress(DATA)).unwrap();
        data
    }

    /// Submits a discard or write-zeroes request with one segment, and returns its status.
    fn clear(&mut self, kind: u32, (sector, sectors): (u64, u32), flags: u32) -> u32 {
        let ram = self.memory.ram();
        ram.write_obj(sector, GuestAddress(DATA)).unwrap();
        ram.write_obj(sectors, GuestAddress(DATA + 8)).unwrap();
        ram.write_obj(flags, GuestAddress(DATA + 12)).unwrap();
        self.ends(kind, 0, &[16])
    }
}

#[test]
fn a_request_of_any_length_is_read_and_written_in_pieces_that_the_backend_takes() {
    let mut guest = Guest::new();
    guest.set_up();
    // The requests include one of Linux's default maximum size, one of the maximum size in Linux 6.17, and one that
    // starts and ends in the middle of a block.
    for (sector, segments) in [
        (0, vec![1280 << 10]),
        (2048, vec![MIB; 4]),
        (3, vec![512, 3 * MIB + 512, 4096]),
        (8, vec![16 << 10; 126]),
    ] {
        let (offset, len) = (sector * SECTOR, segments.iter().sum::<u64>());
        assert_eq!(guest.ends(VIRTIO_BLK_T_IN, sector, &segments), VIRTIO_BLK_S_OK, "{segments:?}");
        assert_eq!(u64::from(guest.written()), len + 1);
        let expected = guest.disk.bytes.lock().unwrap()[offset as usize..][..len as usize].to_vec();
        assert!(guest.data(len) == expected, "read at {sector}");
        let noise: Vec<u8> = (0..len).map(|at| (at / 7 % 253) as u8).collect();
        guest.memory.ram().write_slice(&noise, GuestAddress(DATA)).unwrap();
        assert_eq!(guest.ends(VIRTIO_BLK_T_OUT, sector, &segments), VIRTIO_BLK_S_OK);
        assert!(guest.disk.bytes.lock().unwrap()[offset as usize..][..len as usize] == noise[..]);
        let mut at = [offset, offset];
        for call in guest.disk.calls() {
            let (Call::Read(begin, part) | Call::Write(begin, part)) = call else { panic!("{call:?}") };
            let next = &mut at[usize::from(matches!(call, Call::Write(..)))];
            assert!(begin == *next && part <= MIB && begin / MIB == (begin + part - 1) / MIB, "{call:?}");
            *next += part;
        }
        assert_eq!(at, [offset + len; 2], "all of it, once");
    }
}

#[test]
fn the_limit_of_a_backend_that_takes_less_holds() {
    let mut guest = Guest::with_limit((64 << 10) + 7);
    guest.set_up();
    assert_eq!(guest.ends(VIRTIO_BLK_T_OUT, 0, &[MIB]), VIRTIO_BLK_S_OK);
    let calls = guest.disk.calls();
    assert_eq!(calls.len(), 16);
    assert!(calls.iter().all(|call| matches!(call, Call::Write(_, len) if *len == 64 << 10)), "{calls:?}");
}

#[test]
fn the_offered_limits_allow_no_request_that_an_earlier_version_refuses() {
    let guest = Guest::new();
    let features = guest.read(0x10);
    assert!(features & 1 << VIRTIO_BLK_F_SIZE_MAX != 0 && features & 1 << VIRTIO_BLK_F_SEG_MAX != 0);
    assert_eq!(guest.read(0x108) * guest.read(0x10c), 1 << 20);
}

#[test]
fn a_long_write_is_answered_once_when_all_of_it_is_written_and_takes_bounded_memory() {
    let mut guest = Guest::new();
    guest.set_up();
    guest.disk.hold();
    guest.ask(VIRTIO_BLK_T_OUT, 0, &[60 * MIB]);
    let at_once = guest.disk.held();
    assert!(at_once > 1 && at_once <= 1 + SPARE_CHUNKS as usize, "{at_once} pieces at work");
    let mut ended = 0;
    while guest.disk.held() > 0 {
        assert_eq!((guest.answered(), guest.status()), (0, 0xff), "after {ended} of 60 pieces");
        assert!(guest.disk.held() <= at_once);
        guest.disk.release();
        ended += 1;
    }
    assert_eq!((ended, guest.answered(), guest.status()), (60, 1, VIRTIO_BLK_S_OK));
    assert_eq!(guest.transport.device().queue_states()[0].next_avail, 1);
}

#[test]
fn zeros_keep_their_space_unless_the_guest_gives_it_up() {
    let mut guest = Guest::new();
    guest.set_up();
    assert_eq!(guest.clear(VIRTIO_BLK_T_WRITE_ZEROES, (8, 4096), 0), VIRTIO_BLK_S_OK);
    assert_eq!(
        guest.disk.calls(),
        [Call::Write(4096, MIB - 4096), Call::Write(MIB, MIB), Call::Write(2 * MIB, 4096)]
    );
    assert!(guest.disk.bytes.lock().unwrap()[4096..][..2 << 20].iter().all(|byte| *byte == 0));
    assert_eq!(guest.clear(VIRTIO_BLK_T_WRITE_ZEROES, (8, 4096), 1), VIRTIO_BLK_S_OK);
    assert_eq!(guest.disk.calls(), [Call::Free(4096, 2 * MIB)]);
    // A discard larger than the advertised maximum is split.
    assert_eq!(guest.clear(VIRTIO_BLK_T_DISCARD, (0, DISCARD_SECTORS_MAX + 8), 0), VIRTIO_BLK_S_OK);
    assert_eq!(guest.disk.calls(), [Call::Discard(0, CLEAR_BYTES_MAX), Call::Discard(CLEAR_BYTES_MAX, 4096)]);
}

#[test]
fn what_the_device_does_not_know_or_offer_is_not_half_done() {
    let mut guest = Guest::new();
    guest.set_up();
    for (kind, flags) in [
        (VIRTIO_BLK_T_DISCARD, 1),
        (VIRTIO_BLK_T_DISCARD, 2),
        (VIRTIO_BLK_T_WRITE_ZEROES, 2),
        (VIRTIO_BLK_T_WRITE_ZEROES, 1 << 31 | 1),
    ] {
        assert_eq!(guest.clear(kind, (0, 8), flags), VIRTIO_BLK_S_UNSUPP, "{kind} with {flags}");
    }
    assert_eq!(guest.ends(99, 0, &[]), VIRTIO_BLK_S_UNSUPP);
    // Invalid requests: two segments, a partial sector, and a range past the end of the disk.
    assert_eq!(guest.ends(VIRTIO_BLK_T_DISCARD, 0, &[32]), VIRTIO_BLK_S_IOERR);
    assert_eq!(guest.ends(VIRTIO_BLK_T_OUT, 0, &[511]), VIRTIO_BLK_S_IOERR);
    assert_eq!(guest.ends(VIRTIO_BLK_T_IN, DISK_BYTES / SECTOR - 1, &[1024]), VIRTIO_BLK_S_IOERR);
    assert_eq!(guest.disk.calls(), []);
    assert_eq!(guest.ends(VIRTIO_BLK_T_GET_ID, 0, &[20]), VIRTIO_BLK_S_OK);
    assert_eq!(&guest.data(20)[..5], b"disk\0");
}

#[test]
fn a_reset_is_over_when_the_last_write_from_before_it_has_ended() {
    let mut guest = Guest::new();
    guest.set_up();
    guest.disk.hold();
    guest.ask(VIRTIO_BLK_T_OUT, 0, &[MIB, MIB]);
    guest.write(0x70, 0);
    while guest.disk.held() > 0 {
        assert_ne!(guest.read(0x70), 0, "a write is under way");
        guest.disk.release();
    }
    assert_eq!(guest.read(0x70), 0);
    assert_eq!(guest.answered(), 0, "nobody waits for an answer any more");
}

#[test]
fn a_driver_that_does_not_wait_for_the_reset_reads_nothing_before_the_old_writes_have_ended() {
    let mut guest = Guest::new();
    guest.set_up();
    guest.disk.hold();
    guest.ask(VIRTIO_BLK_T_OUT, 0, &[4096]);
    guest.disk.calls();
    guest.set_up();
    guest.ask(VIRTIO_BLK_T_IN, 0, &[4096]);
    assert_eq!((guest.disk.calls(), guest.answered()), (vec![], 0));
    assert!(!guest.transport.device().drain(Instant::now()), "a move waits for the old write, too");
    guest.disk.release();
    assert_eq!(guest.disk.calls(), [Call::Read(0, 4096)]);
    guest.disk.release();
    assert_eq!((guest.answered(), guest.status()), (1, VIRTIO_BLK_S_OK));
}

#[test]
fn a_disk_that_is_taken_away_answers_what_is_under_way_what_waits_and_what_comes() {
    let mut guest = Guest::new();
    guest.set_up();
    guest.disk.full.store(true, Ordering::SeqCst);
    guest.ask(VIRTIO_BLK_T_OUT, 0, &[4096]);
    assert_eq!(guest.answered(), 0, "it waits for space");
    guest.disk.hold();
    guest.ask(VIRTIO_BLK_T_OUT, 8, &[4096]);
    assert!(guest.transport.device().fail());
    assert_eq!((guest.answered(), guest.status()), (1, VIRTIO_BLK_S_IOERR));
    guest.disk.release();
    assert_eq!(guest.answered(), 2, "for this one there is no space, either, and nobody will make any");
    guest.disk.calls();
    for kind in [VIRTIO_BLK_T_IN, VIRTIO_BLK_T_OUT] {
        assert_eq!(guest.ends(kind, 0, &[4096]), VIRTIO_BLK_S_IOERR);
    }
    assert_eq!(guest.ends(VIRTIO_BLK_T_FLUSH, 0, &[]), VIRTIO_BLK_S_IOERR);
    assert_eq!(guest.disk.calls(), [], "its volume is no longer touched");
    assert!(!guest.transport.device().lacks_space());
}

#[test]
fn a_write_without_space_waits_until_there_is_some() {
    let mut guest = Guest::new();
    guest.set_up();
    assert_eq!(guest.ends(VIRTIO_BLK_T_IN, 0, &[4096]), VIRTIO_BLK_S_OK);
    guest.disk.full.store(true, Ordering::SeqCst);
    guest.ask(VIRTIO_BLK_T_OUT, 8, &[4096]);
    let device = guest.transport.device();
    for _ in 0..3 {
        assert!(device.lacks_space());
        assert_eq!((guest.answered(), guest.status()), (1, 0xff));
        guest.disk.calls();
        device.retry();
        assert_eq!(guest.disk.calls(), [Call::Write(4096, 4096)]);
    }
    guest.disk.full.store(false, Ordering::SeqCst);
    device.retry();
    assert_eq!((guest.answered(), guest.status(), device.lacks_space()), (2, VIRTIO_BLK_S_OK, false));
    assert_eq!(guest.ends(VIRTIO_BLK_T_IN, 8, &[4096]), VIRTIO_BLK_S_OK, "the queue goes on");
}

#[test]
fn a_write_that_waits_for_space_moves_with_its_guest_and_is_forgotten_by_a_reset() {
    let mut guest = Guest::new();
    guest.set_up();
    guest.disk.full.store(true, Ordering::SeqCst);
    guest.ask(VIRTIO_BLK_T_OUT, 8, &[4096]);
    let device = guest.transport.device();
    device.quiesce();
    assert!(device.drain(Instant::now()), "nothing is in flight");
    device.retry();
    let state = guest.transport.save();
    let mut there = Guest::on(guest.disk.clone(), guest.memory);
    there.transport.restore(&state).unwrap();
    there.disk.full.store(false, Ordering::SeqCst);
    there.transport.device().resume();
    assert_eq!((there.answered(), there.status()), (1, VIRTIO_BLK_S_OK));

    there.requests = 1;
    there.disk.full.store(true, Ordering::SeqCst);
    there.ask(VIRTIO_BLK_T_OUT, 8, &[4096]);
    there.set_up();
    assert!(!there.transport.device().lacks_space());
    there.transport.device().retry();
    assert_eq!(there.answered(), 0);
}

#[test]
fn a_driver_that_knows_no_flushes_gets_its_answer_when_the_write_is_durable() {
    let mut guest = Guest::new();
    guest.set_up_with(0);
    assert_eq!(guest.ends(VIRTIO_BLK_T_OUT, 0, &[4096]), VIRTIO_BLK_S_OK);
    assert_eq!(guest.ends(VIRTIO_BLK_T_IN, 0, &[4096]), VIRTIO_BLK_S_OK);
    assert_eq!(guest.disk.calls(), [Call::Write(0, 4096), Call::Flush, Call::Read(0, 4096)]);
}

#[test]
fn a_driver_that_broke_the_protocol_is_told_and_stays_told_after_a_move() {
    let mut guest = Guest::new();
    guest.set_up();
    // Submit a request whose header is too short to parse.
    break_header(&guest);
    guest.requests += 1;
    guest.memory.ram().write_obj(guest.requests, GuestAddress(AVAILABLE + 2)).unwrap();
    guest.write(QUEUE_NOTIFY, 0);
    let told = |guest: &Guest| (guest.read(0x70), guest.read(0x60) & INTERRUPT_CONFIG);
    assert_eq!(told(&guest), (15 | VIRTIO_CONFIG_S_NEEDS_RESET, INTERRUPT_CONFIG));
    let state = guest.transport.save();
    let mut there = Guest::on(guest.disk.clone(), guest.memory);
    there.transport.restore(&state).unwrap();
    assert_eq!(told(&there), (15 | VIRTIO_CONFIG_S_NEEDS_RESET, INTERRUPT_CONFIG));
    there.set_up();
    assert_eq!(there.ends(VIRTIO_BLK_T_FLUSH, 0, &[]), VIRTIO_BLK_S_OK, "after a reset it works");
    assert_eq!(there.read(0x60), INTERRUPT_USED_RING);
}

/// Makes the virtqueue's first descriptor chain one readable byte, which is too short for a request header.
fn break_header(guest: &Guest) {
    let ram = guest.memory.ram();
    ram.write_obj(HEADER, GuestAddress(DESCRIPTORS)).unwrap();
    ram.write_obj(1_u32, GuestAddress(DESCRIPTORS + 8)).unwrap();
    ram.write_obj(0_u32, GuestAddress(DESCRIPTORS + 12)).unwrap();
    ram.write_obj(0_u16, GuestAddress(AVAILABLE + 4)).unwrap();
}

#[test]
fn there_is_no_shared_memory_region() {
    let guest = Guest::new();
    for region in [0, 1, 255] {
        guest.write(0xac, region);
        assert_eq!([0xb0, 0xb4, 0xb8, 0xbc].map(|register| guest.read(register)), [u32::MAX; 4]);
    }
}

#[test]
fn a_seed_disk_offers_nothing_that_writes() {
    let memory = Memory::new(ByteCount(MIB)).unwrap();
    let seed = Arc::new(SeedDisk::new(SeedState::new(MIB, 0, [])));
    let interrupt = Interrupt::new(EventFd::new(EFD_NONBLOCK).unwrap());
    let device = BlockDevice::seed(Arc::new(memory.ram().clone()), seed, interrupt, "seed");
    let offers = |bit: u32| device.features() >> bit & 1 == 1;
    assert!(offers(VIRTIO_BLK_F_RO));
    assert!(![VIRTIO_BLK_F_FLUSH, VIRTIO_BLK_F_DISCARD, VIRTIO_BLK_F_WRITE_ZEROES].into_iter().any(offers));
    let of_a_disk = DeviceState::Block(BlockState { capacity_bytes: MIB });
    assert!(device.restore(&of_a_disk).unwrap_err().contains("seed disk"));
}

#[test]
fn each_queue_that_the_driver_has_set_up_is_worked() {
    let memory = Memory::new(ByteCount(MIB)).unwrap();
    let fd = || EventFd::new(EFD_NONBLOCK).unwrap();
    let (ram, interrupt) = (Arc::new(memory.ram().clone()), Interrupt::new(fd()));
    let seed = Arc::new(SeedDisk::new(SeedState::new(MIB, 0, [])));
    let device = Arc::new(BlockDevice::with_queues(ram, seed, interrupt.clone(), "four", (4, fd())));
    let registers = DeviceRegisters::new(device.clone(), interrupt);
    assert_eq!(device.config()[34..36], [4, 0]);
    registers.write(Register::Status, 3);
    registers.write(Register::DriverSelect, 1);
    registers.write(Register::DriverFeatures, 1);
    registers.write(Register::DriverSelect, 0);
    registers.write(Register::DriverFeatures, 1 << VIRTIO_BLK_F_MQ);
    registers.write(Register::Status, 11);
    // Simulate two guest CPUs that each request the serial number (type 8), with a buffer for 20 bytes and the status.
    let ram = memory.ram();
    for queue in 0..2_u32 {
        let start = u64::from(queue + 1) * 0x1_0000;
        registers.write(Register::QueueSelect, queue);
        registers.write(Register::QueueSize, 8);
        registers.write(Register::Descriptors(Half::Low), start as u32);
        registers.write(Register::Available(Half::Low), start as u32 + 0x1000);
        registers.write(Register::Used(Half::Low), start as u32 + 0x2000);
        registers.write(Register::QueueReady, 1);
        let header = [start + 0x3000, 16 | 1 << 32 | 1 << 48].map(u64::to_le_bytes).concat();
        let answer = [start + 0x4000, 21 | 2 << 32].map(u64::to_le_bytes).concat();
        ram.write_slice(&[header, answer].concat(), GuestAddress(start)).unwrap();
        ram.write_obj(8_u32, GuestAddress(start + 0x3000)).unwrap();
        ram.write_obj(1_u16, GuestAddress(start + 0x1002)).unwrap();
    }
    registers.write(Register::Status, 15);
    device.process();
    for start in [0x1_0000, 0x2_0000] {
        assert_eq!(ram.read_obj::<u16>(GuestAddress(start + 0x2002)).unwrap(), 1);
        assert_eq!(ram.read_obj::<u32>(GuestAddress(start + 0x4000)).unwrap(), u32::from_le_bytes(*b"four"));
    }
    assert_eq!(device.queue_states().len(), 4);
}
