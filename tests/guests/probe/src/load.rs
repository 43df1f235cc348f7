//! A disk benchmark: random whole-block reads or writes with many requests in flight, as fast as the disk completes
//! them.
//!
//! Each request has its own three descriptors, header, status and buffer, all set up once, so a round trip costs the
//! guest only a few instructions.

use crate::registers::Registers;
use crate::serial::say;
use crate::virtio::{self, BLOCK, Kind};
use core::ptr;
use core::sync::atomic::{Ordering, fence};

/// Number of disk requests that the guest's load generator keeps in flight.
const DEPTH: usize = 32;
/// Number of descriptors per request: header, data and status.
const PARTS: usize = 3;
/// Size of the virtqueue: a power of two that holds the descriptors of all requests.
const ENTRIES: usize = 128;
/// Number of disk requests after which the guest prints the next progress line on its console.
const REPORT: u64 = 1000;
const SECTORS: u64 = (BLOCK / 512) as u64;

#[repr(C, align(4096))]
struct Rings {
    descriptors: [virtio::Descriptor; ENTRIES],
    available: [u16; 4 + ENTRIES],
    padding: [u8; 64],
    used: [u32; 2 + 2 * ENTRIES],
    headers: [[u64; 2]; DEPTH],
    status: [u8; DEPTH],
}

#[repr(C, align(4096))]
struct Buffers([[u8; BLOCK]; DEPTH]);

static mut RINGS: Rings = Rings {
    descriptors: [const { virtio::Descriptor { address: 0, len: 0, flags: 0, next: 0 } }; ENTRIES],
    available: [0; 4 + ENTRIES],
    padding: [0; 64],
    used: [0; 2 + 2 * ENTRIES],
    headers: [[0; 2]; DEPTH],
    status: [0; DEPTH],
};
static mut BUFFERS: Buffers = Buffers([[0; BLOCK]; DEPTH]);

/// Runs the disk I/O benchmark selected by `kind` in an endless loop.
pub fn run(kind: Kind) -> ! {
    let rings = &raw mut RINGS;
    // SAFETY: only field addresses are taken, and nothing else uses `RINGS`.
    let places = unsafe {
        [
            &raw const (*rings).descriptors as u64,
            &raw const (*rings).available as u64,
            &raw const (*rings).used as u64,
        ]
    };
    let Some((device, sectors)) = virtio::set_up(ENTRIES as u32, places) else {
        say!("PROBE ERROR there is no disk to load");
        idle()
    };
    let blocks = sectors / SECTORS;
    set_up(kind);
    // The driver polls, so suppress interrupts with VIRTQ_AVAIL_F_NO_INTERRUPT in the ring's first word.
    //
    // SAFETY: the device only reads this word.
    unsafe { ptr::write_volatile(&raw mut RINGS.available[0], 1) };
    let (mut seed, mut issued, mut seen, mut errors) = (0x9e37_79b9_7f4a_7c15_u64, 0_u16, 0_u16, 0_u64);
    for slot in 0..DEPTH {
        issue(slot, next(&mut seed) % blocks, &mut issued);
    }
    kick(&device, issued);
    let mut done = 0_u64;
    loop {
        // SAFETY: the used index is the upper half of the ring's first word, which only the device writes.
        let index = unsafe { (ptr::read_volatile(&raw const (*rings).used[0]) >> 16) as u16 };
        if index == seen {
            core::hint::spin_loop();
            continue;
        }
        fence(Ordering::SeqCst);
        while seen != index {
            let entry = usize::from(seen) % ENTRIES;
            // SAFETY: the device has finished writing the used ring's entries below the used index.
            let head = unsafe { ptr::read_volatile(&raw const (*rings).used[1 + 2 * entry]) } as usize;
            let slot = head / PARTS % DEPTH;
            // SAFETY: the request has completed, so the device has written its status.
            errors += u64::from(unsafe { ptr::read_volatile(&raw const (*rings).status[slot]) } != 0);
            seen = seen.wrapping_add(1);
            done += 1;
            issue(slot, next(&mut seed) % blocks, &mut issued);
            if done.is_multiple_of(REPORT) {
                say!("PROBE io done=", done, " errors=", errors);
            }
        }
        kick(&device, issued);
    }
}

fn set_up(kind: Kind) {
    let rings = &raw mut RINGS;
    let (code, data_flags) = if kind == Kind::Read { (0_u64, virtio::WRITE) } else { (1, 0) };
    for slot in 0..DEPTH {
        // SAFETY: no request is in flight yet, so the device accesses neither the rings nor the buffers.
        unsafe {
            // Make the block non-zero, since the store writes zero blocks at no cost in space or time.
            ptr::write_bytes(&raw mut BUFFERS.0[slot], slot as u8 + 1, 1);
            ptr::write_volatile(&raw mut (*rings).headers[slot], [code, 0]);
            let parts = [
                (&raw const (*rings).headers[slot] as u64, 16, virtio::NEXT),
                (&raw const BUFFERS.0[slot] as u64, BLOCK as u32, data_flags | virtio::NEXT),
                (&raw const (*rings).status[slot] as u64, 1, virtio::WRITE),
            ];
            for (part, (address, len, flags)) in parts.into_iter().enumerate() {
                let at = slot * PARTS + part;
                let descriptor = virtio::Descriptor { address, len, flags, next: at as u16 + 1 };
                ptr::write_volatile(&raw mut (*rings).descriptors[at], descriptor);
            }
        }
    }
}

/// Puts a request on the ring; the device sees it at the next kick.
fn issue(slot: usize, block: u64, issued: &mut u16) {
    let rings = &raw mut RINGS;
    // SAFETY: the previous request in this slot has completed, so the device no longer uses its header and status.
    unsafe {
        ptr::write_volatile(&raw mut (*rings).headers[slot][1], block * SECTORS);
        ptr::write_volatile(&raw mut (*rings).status[slot], 0xff);
        ptr::write_volatile(
            &raw mut (*rings).available[2 + usize::from(*issued) % ENTRIES],
            (slot * PARTS) as u16,
        );
    }
    *issued = issued.wrapping_add(1);
}

fn kick(device: &Registers, issued: u16) {
    fence(Ordering::SeqCst);
    // SAFETY: all ring entries below `issued` have been written.
    unsafe { ptr::write_volatile(&raw mut RINGS.available[1], issued) };
    fence(Ordering::SeqCst);
    device.kick(0);
}

/// Advances an xorshift generator, which is random enough for choosing blocks.
fn next(seed: &mut u64) -> u64 {
    *seed ^= *seed << 13;
    *seed ^= *seed >> 7;
    *seed ^= *seed << 17;
    *seed
}

fn idle() -> ! {
    loop {
        core::hint::spin_loop();
    }
}
