//! Boot information from the loader: command line, initrd and memory map (Xen's `start_info.h`).

use core::ptr;
use core::slice;

/// Field offsets in `hvm_start_info`.
const MODULES: u64 = 12;
const MODULE_LIST: u64 = 16;
const CMDLINE: u64 = 24;
const MAP: u64 = 40;
const MAP_ENTRIES: u64 = 48;
const MAP_ENTRY_BYTES: u64 = 24;
/// Memory map entry type for usable RAM.
const RAM: u32 = 1;
/// Upper bound of low memory; the addresses above it belong to devices.
const LOW_END: u64 = 3 << 30;
/// Start of guest RAM above the device hole, and the address up to which the guest maps that RAM.
const HIGH_START: u64 = 4 << 30;
const HIGH_END: u64 = 16 << 30;
const CMDLINE_BYTES_MAX: usize = 2048;

fn read_u64(address: u64) -> u64 {
    // SAFETY: the loader's structures lie in identity-mapped memory.
    unsafe { ptr::read_unaligned(address as *const u64) }
}

fn read_u32(address: u64) -> u32 {
    // SAFETY: the loader's structures lie in identity-mapped memory.
    unsafe { ptr::read_unaligned(address as *const u32) }
}

/// Returns the kernel command line.
pub fn cmdline(start_info: u64) -> &'static [u8] {
    let text = read_u64(start_info + CMDLINE) as *const u8;
    if text.is_null() {
        return &[];
    }
    // SAFETY: the loader NUL-terminates the command line within its maximum length.
    let len = (0..CMDLINE_BYTES_MAX).take_while(|&at| unsafe { *text.add(at) } != 0).count();
    // SAFETY: the `len` bytes of the command line were just read successfully, and nothing modifies them.
    unsafe { slice::from_raw_parts(text, len) }
}

/// Returns the start and end address of the initrd, or `None` if there is none in low memory.
pub fn initrd(start_info: u64) -> Option<(u64, u64)> {
    if read_u32(start_info + MODULES) == 0 {
        return None;
    }
    let list = read_u64(start_info + MODULE_LIST);
    let (start, len) = (read_u64(list), read_u64(list + 8));
    (start + len <= LOW_END).then_some((start, start + len))
}

/// Returns the start and end address of each usable RAM region.
fn memory(start_info: u64) -> impl Iterator<Item = (u64, u64)> {
    let map = read_u64(start_info + MAP);
    let entries = u64::from(read_u32(start_info + MAP_ENTRIES));
    let entry = move |entry: u64| {
        let at = map + entry * MAP_ENTRY_BYTES;
        (read_u32(at + 16) == RAM).then(|| (read_u64(at), read_u64(at) + read_u64(at + 8)))
    };
    (0..entries).filter_map(entry)
}

/// Returns the end address of low memory.
pub fn low_memory_end(start_info: u64) -> u64 {
    memory(start_info).map(|(_, end)| end).filter(|end| *end <= LOW_END).max().unwrap_or(0)
}

/// Returns the start and end address of high memory; both are equal if the VM has none.
pub fn high_memory(start_info: u64) -> (u64, u64) {
    let high = memory(start_info).find(|(start, _)| *start == HIGH_START);
    high.map_or((HIGH_START, HIGH_START), |(start, end)| (start, end.min(HIGH_END)))
}
