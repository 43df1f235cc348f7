//! Serial console driver. It avoids `core::fmt`, which is precompiled with SSE instructions.

use core::arch::asm;

const COM1: u16 = 0x3f8;
/// Offset of the line status register, and its bit that signals a received byte.
const LINE_STATUS: u16 = 5;
const DATA_READY: u8 = 1;
/// Number of decimal digits in `u64::MAX`.
const DIGITS: usize = 20;

/// Writes a byte to an I/O port.
pub fn out(port: u16, value: u8) {
    // SAFETY: port I/O in this VM can't corrupt the program's memory.
    unsafe { asm!("out dx, al", in("dx") port, in("al") value, options(nomem, nostack, preserves_flags)) };
}

/// Reads a byte from an I/O port.
fn input(port: u16) -> u8 {
    let value: u8;
    // SAFETY: port I/O in this VM can't corrupt the program's memory.
    unsafe { asm!("in al, dx", in("dx") port, out("al") value, options(nomem, nostack, preserves_flags)) };
    value
}

/// Echoes pending console input, if any, as one line: `PROBE typed …`.
pub fn echo() {
    let is_typed = || input(COM1 + LINE_STATUS) & DATA_READY != 0;
    if !is_typed() {
        return;
    }
    "PROBE typed ".say();
    while is_typed() {
        out(COM1, input(COM1));
    }
    "\r\n".say();
}

/// A value that can be printed on the serial console.
pub trait Say {
    /// Prints the value on the serial console, without waiting for the UART's FIFO: the emulated UART accepts every
    /// byte immediately.
    fn say(self);
}

impl Say for &str {
    fn say(self) {
        for &byte in self.as_bytes() {
            out(COM1, byte);
        }
    }
}

impl Say for u64 {
    fn say(self) {
        let mut digits = [0; DIGITS];
        let (mut rest, mut at) = (self, DIGITS);
        loop {
            at -= 1;
            if let Some(digit) = digits.get_mut(at) {
                *digit = b'0' + (rest % 10) as u8;
            }
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        for &digit in digits.get(at..).unwrap_or(&[]) {
            out(COM1, digit);
        }
    }
}

/// Prints strings and numbers as one line on the serial console.
macro_rules! say {
    ($($part:expr),+) => {{
        $($crate::serial::Say::say($part);)+
        $crate::serial::Say::say("\r\n");
    }};
}
pub(crate) use say;
