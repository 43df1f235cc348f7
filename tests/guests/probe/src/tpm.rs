//! Increments a counter in the NVRAM of a TPM 2.0, through the TIS interface. The firmware has started the TPM.
//!
//! ```text
//! PROBE tpm counter=17 code=0      the TPM has acknowledged this value
//! ```

use crate::serial::say;
use crate::sleep;
use core::ptr;

/// Registers of locality 0.
const ACCESS: *mut u8 = 0xfed4_0000 as *mut u8;
const STATUS: *mut u8 = 0xfed4_0018 as *mut u8;
const FIFO: *mut u8 = 0xfed4_0024 as *mut u8;
const REQUEST_USE: u8 = 0x02;
const DATA_AVAILABLE: u8 = 0x10;
const GO: u8 = 0x20;
const COMMAND_READY: u8 = 0x40;

/// Low bytes of the command codes.
const NV_DEFINE_SPACE: u8 = 0x2a;
const NV_INCREMENT: u8 = 0x34;
const NV_READ: u8 = 0x4e;
const OWNER: &[u8] = &[0x40, 0, 0, 1];
const INDEX: &[u8] = &[1, 0, 0, 1];
/// An authorisation area with an empty password.
const PASSWORD: &[u8] = &[0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0];
/// SHA-256; a counter that the owner reads and writes; no policy; 8 bytes.
const COUNTER: &[u8] = &[0, 0x0b, 0, 2, 0, 0x12, 0, 0, 0, 8];

/// Runs a command, and returns the start of the response.
fn command(code: u8, parts: &[&[u8]]) -> [u8; 24] {
    let size = 10 + parts.iter().map(|part| part.len()).sum::<usize>();
    let header = [0x80, 2, 0, 0, 0, size as u8, 0, 0, 1, code];
    // SAFETY: the registers are mapped, and the device does not access memory.
    unsafe {
        ptr::write_volatile(ACCESS, REQUEST_USE);
        ptr::write_volatile(STATUS, COMMAND_READY);
        for byte in header.iter().chain(parts.iter().copied().flatten()) {
            ptr::write_volatile(FIFO, *byte);
        }
        ptr::write_volatile(STATUS, GO);
        while ptr::read_volatile(STATUS) & DATA_AVAILABLE == 0 {
            sleep::back_off(20);
        }
        core::array::from_fn(|_| ptr::read_volatile(FIFO))
    }
}

/// Creates the counter unless it exists, increments it, and prints it. `last` is its previous value, or 0.
pub fn turn(last: &mut u64, errors: &mut u64) {
    let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    command(NV_DEFINE_SPACE, &[OWNER, PASSWORD, &[0, 0, 0, 14], INDEX, COUNTER]);
    command(NV_INCREMENT, &[OWNER, INDEX, PASSWORD]);
    let response = command(NV_READ, &[OWNER, INDEX, PASSWORD, &[0, 8, 0, 0]]);
    let counter = number(&response[16..]);
    if *last != 0 && counter != *last + 1 {
        *errors += 1;
        say!("PROBE ERROR tpm expected=", *last + 1);
    }
    *last = counter;
    say!("PROBE tpm counter=", counter, " code=", number(&response[6..10]));
}
