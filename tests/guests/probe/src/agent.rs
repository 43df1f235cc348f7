//! A polled driver for the virtio-console port on which hosts expect a guest agent (virtio 1.2, 5.3), and a fake agent
//! that answers the pool's requests. It can also hang (`agent=2`) or send garbage (`agent=3`).
//!
//! While its file systems are frozen, the guest writes nothing to its disk.
//!
//! ```text
//! PROBE agent frozen=1          the file systems were frozen; `frozen=0` at the thaw
//! PROBE agent changed=1         a password was set; 2: SSH keys were added
//! ```

use crate::registers::{self, DeviceQuery, Registers};
use crate::serial::say;
use crate::sleep;
use core::ptr;
use core::sync::atomic::{Ordering, fence};

const PORT: DeviceQuery = DeviceQuery { kind: 3, windows: 0..19, slots: 25..32 };
const ENTRIES: usize = 4;
const WRITE: u16 = 2;
const SETUP: [u32; 4] = [1, 3, 11, 15];
const FEATURE_MULTIPORT: u32 = 1 << 1;
const FEATURE_VERSION_1: u32 = 1;
const QUEUES: usize = 4;
const RECEIVE: usize = 0;
const TRANSMIT: usize = 1;
const CONTROL_RECEIVE: usize = 2;
const CONTROL_TRANSMIT: usize = 3;
const BUFFER: usize = 4096;
/// The control messages that announce, in order, that the device is ready, the port is ready, and the port is open.
const READY: [u8; 3] = [0, 3, 6];
/// Number of consecutive empty polls after which the agent yields; the next request often follows a reply at once.
const LOOKS: u32 = 4;
/// Number of file system thaw requests that the guest agent ignores when it simulates a hang.
const IGNORED_THAWS: u64 = 2;

#[repr(C, align(16))]
struct Descriptor {
    address: u64,
    len: u32,
    flags: u16,
    next: u16,
}

#[repr(C, align(4096))]
struct Ring {
    descriptors: [Descriptor; ENTRIES],
    available: [u16; 4 + ENTRIES],
    padding: [u8; 64],
    used: [u32; 2 + 2 * ENTRIES],
}

impl Ring {
    const EMPTY: Self = Self {
        descriptors: [const { Descriptor { address: 0, len: 0, flags: 0, next: 0 } }; ENTRIES],
        available: [0; 4 + ENTRIES],
        padding: [0; 64],
        used: [0; 2 + 2 * ENTRIES],
    };
}

#[repr(C, align(4096))]
struct Buffers([[u8; BUFFER]; ENTRIES]);

static mut RINGS: [Ring; QUEUES] = [Ring::EMPTY, Ring::EMPTY, Ring::EMPTY, Ring::EMPTY];
static mut BUFFERS: [Buffers; QUEUES] = [const { Buffers([[0; BUFFER]; ENTRIES]) }; QUEUES];

/// The behaviour of the fake agent.
#[derive(Clone, Copy, PartialEq)]
pub enum Manners {
    Honest,
    /// The agent never answers a file system freeze request, and ignores the first few thaw requests.
    Hangs,
    /// The fake guest agent answers most requests with garbage.
    Babbles,
}

/// The fake guest agent and its virtio-console port.
pub struct Agent {
    registers: Registers,
    manners: Manners,
    /// Number of the agent's port. QEMU reserves port 0 for a console.
    port: u8,
    /// Number of buffers added to each virtqueue's available ring; `taken` counts those consumed from its used ring.
    issued: [u16; QUEUES],
    taken: [u16; QUEUES],
    line: [u8; BUFFER],
    len: usize,
    is_frozen: bool,
    thaws: u64,
    answers: u64,
}

fn starts_with(bytes: &[u8], start: &[u8]) -> bool {
    bytes.len() >= start.len() && start.iter().enumerate().all(|(index, byte)| bytes[index] == *byte)
}

/// Returns the part of `line` after the first occurrence of `text`.
fn after<'a>(line: &'a [u8], text: &[u8]) -> Option<&'a [u8]> {
    let at = (0..line.len()).find(|at| starts_with(&line[*at..], text))?;
    Some(&line[at + text.len()..])
}

impl Agent {
    /// Initialises and opens the agent's port, or returns `None` if the VM has none.
    pub fn open(manners: Manners) -> Option<Self> {
        let registers = Registers::find(PORT)?;
        let mut agent = Self {
            registers,
            manners,
            port: registers::is_q35().into(),
            issued: [0; QUEUES],
            taken: [0; QUEUES],
            line: [0; BUFFER],
            len: 0,
            is_frozen: false,
            thaws: 0,
            answers: 0,
        };
        registers.write(0x70, 0);
        registers.write(0x70, SETUP[0]);
        registers.write(0x70, SETUP[1]);
        for (select, features) in [(0, FEATURE_MULTIPORT), (1, FEATURE_VERSION_1)] {
            registers.write(0x24, select);
            registers.write(0x20, features);
        }
        registers.write(0x70, SETUP[2]);
        for queue in 0..QUEUES {
            registers.write(0x30, agent.number(queue).into());
            registers.write(0x38, ENTRIES as u32);
            // SAFETY: the rings are accessed only through raw pointers, and the device is not using them yet.
            unsafe {
                let ring = &raw mut RINGS[queue];
                registers.write_address(0x80, &raw const (*ring).descriptors as u64);
                registers.write_address(0x90, &raw const (*ring).available as u64);
                registers.write_address(0xa0, &raw const (*ring).used as u64);
                // Set `VIRTQ_AVAIL_F_NO_INTERRUPT`, because this driver polls the queue.
                ptr::write_volatile(&raw mut (*ring).available[0], 1);
            }
            registers.write(0x44, 1);
        }
        registers.write(0x70, SETUP[3]);
        for queue in [RECEIVE, CONTROL_RECEIVE] {
            for entry in 0..ENTRIES {
                agent.give(queue, entry, BUFFER);
            }
            registers.kick(agent.number(queue));
        }
        for about in READY {
            agent.send(CONTROL_TRANSMIT, &[&[agent.port, 0, 0, 0, about, 0, 1, 0]]);
        }
        Some(agent)
    }

    /// Whether the file systems are frozen, so that the guest must not write.
    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Returns the device's number for a queue. The queues of port 1 follow the control queues.
    fn number(&self, queue: usize) -> u16 {
        queue as u16 + if queue < CONTROL_RECEIVE { 4 * u16::from(self.port) } else { 0 }
    }

    /// Makes a buffer available to the device.
    fn give(&mut self, queue: usize, entry: usize, len: usize) {
        let flags = if queue == RECEIVE || queue == CONTROL_RECEIVE { WRITE } else { 0 };
        // SAFETY: the device doesn't own this descriptor or its buffer until they are published in the available ring.
        unsafe {
            let ring = &raw mut RINGS[queue];
            let address = &raw const BUFFERS[queue].0[entry] as u64;
            let descriptor = Descriptor { address, len: len as u32, flags, next: 0 };
            ptr::write_volatile(&raw mut (*ring).descriptors[entry], descriptor);
            let slot = 2 + usize::from(self.issued[queue]) % ENTRIES;
            ptr::write_volatile(&raw mut (*ring).available[slot], entry as u16);
            fence(Ordering::SeqCst);
            self.issued[queue] = self.issued[queue].wrapping_add(1);
            ptr::write_volatile(&raw mut (*ring).available[1], self.issued[queue]);
            fence(Ordering::SeqCst);
        }
    }

    /// Takes the next entry from a virtqueue's used ring, and returns its descriptor index and length.
    fn take(&mut self, queue: usize) -> Option<(usize, usize)> {
        // SAFETY: the device writes the used ring, and the driver only reads it.
        unsafe {
            let ring = &raw const RINGS[queue];
            if (ptr::read_volatile(&raw const (*ring).used[0]) >> 16) as u16 == self.taken[queue] {
                return None;
            }
            fence(Ordering::SeqCst);
            let slot = 1 + 2 * (usize::from(self.taken[queue]) % ENTRIES);
            let entry = ptr::read_volatile(&raw const (*ring).used[slot]) as usize;
            let len = ptr::read_volatile(&raw const (*ring).used[slot + 1]) as usize;
            self.taken[queue] = self.taken[queue].wrapping_add(1);
            Some((entry % ENTRIES, len.min(BUFFER)))
        }
    }

    /// Sends `parts` on a virtqueue as one buffer, truncated to `BUFFER` bytes, and waits until the device has consumed
    /// it.
    fn send(&mut self, queue: usize, parts: &[&[u8]]) {
        // SAFETY: only one buffer is in flight at a time, so the driver owns the first buffer here.
        let buffer = unsafe { &mut (*(&raw mut BUFFERS[queue])).0[0] };
        let mut len = 0;
        for byte in parts.iter().flat_map(|part| part.iter()).take(BUFFER) {
            buffer[len] = *byte;
            len += 1;
        }
        self.give(queue, 0, len);
        self.registers.kick(self.number(queue));
        while self.take(queue).is_none() {
            sleep::back_off(0);
        }
    }

    /// Answers the host's pending guest agent requests, and polls briefly for further ones before returning.
    pub fn turn(&mut self) {
        while self.take(CONTROL_RECEIVE).is_some() {}
        let mut looks = 0;
        while looks < LOOKS {
            let Some((entry, len)) = self.take(RECEIVE) else {
                looks += 1;
                sleep::back_off(0);
                continue;
            };
            looks = 0;
            for at in 0..len {
                // SAFETY: the device has returned this queue entry, so it no longer writes to the entry's buffer.
                let byte = unsafe { (*(&raw const BUFFERS[RECEIVE])).0[entry][at] };
                match byte {
                    // A 0xff byte resets the parser and discards any partial request.
                    0xff => self.len = 0,
                    b'\n' => self.answer(),
                    _ if self.len < BUFFER => {
                        self.line[self.len] = byte;
                        self.len += 1;
                    }
                    _ => {}
                }
            }
            self.give(RECEIVE, entry, BUFFER);
            self.registers.kick(self.number(RECEIVE));
        }
    }

    fn answer(&mut self) {
        let line = self.line;
        let line = &line[..core::mem::take(&mut self.len)];
        let asks = |command: &[u8]| after(line, b"\"guest-").is_some_and(|rest| starts_with(rest, command));
        self.answers += 1;
        if self.manners == Manners::Babbles && self.answers % 4 != 0 {
            return self.send(TRANSMIT, &[b"{\"return\": \x1b[2J", &[b'x'; 2000]]);
        }
        if asks(b"sync-delimited") {
            let rest = after(line, b"\"id\":").unwrap_or(b"0");
            let end = rest.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(rest.len());
            self.send(TRANSMIT, &[b"\xff{\"return\": ", &rest[..end], b"}\n"]);
        } else if asks(b"fsfreeze-freeze") {
            self.set_frozen(true);
            if self.manners != Manners::Hangs {
                self.value(b"1");
            }
        } else if asks(b"fsfreeze-thaw") {
            self.thaws += 1;
            if self.manners != Manners::Hangs || self.thaws > IGNORED_THAWS {
                self.set_frozen(false);
                self.value(b"1");
            }
        } else if asks(b"fsfreeze-status") {
            self.value(if self.is_frozen { b"\"frozen\"" } else { b"\"thawed\"" });
        } else if asks(b"info") {
            self.value(b"{\"version\": \"probe\"}");
        } else if asks(b"get-osinfo") {
            self.value(b"{\"pretty-name\": \"Probe \\u001b[2J\"}");
        } else if asks(b"get-host-name") {
            self.value(b"{\"host-name\": \"probe\"}");
        } else if asks(b"network-get-interfaces") {
            self.value(b"[]");
        } else if asks(b"set-user-password") {
            say!("PROBE agent changed=", 1_u64);
            self.value(b"{}");
        } else if asks(b"ssh-add-authorized-keys") {
            say!("PROBE agent changed=", 2_u64);
            self.value(b"{}");
        } else if asks(b"shutdown") {
            registers::exit(0);
        } else {
            self.send(TRANSMIT, &[b"{\"error\": {\"class\": \"CommandNotFound\", \"desc\": \"unknown\"}}\n"]);
        }
    }

    fn value(&mut self, value: &[u8]) {
        self.send(TRANSMIT, &[b"{\"return\": ", value, b"}\n"]);
    }

    fn set_frozen(&mut self, is_frozen: bool) {
        if self.is_frozen != is_frozen {
            say!("PROBE agent frozen=", u64::from(is_frozen));
        }
        self.is_frozen = is_frozen;
    }
}
