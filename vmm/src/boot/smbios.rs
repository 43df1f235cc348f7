//! SMBIOS tables (specification 3.7). They give the machine's UUID, and tell cloud-init to look for the seed disk.
//!
//! ```text
//!  0xf0000 entry point ──▶ 0xf0020 BIOS · system · end
//! ```
//! Without EFI, Linux scans 0xf0000 to 0xfffff for the entry point. Machines without a seed disk have no SMBIOS tables.

use super::write::write;
use crate::boot_error::BootError;
use guest_memory::memory::Memory;
use vm_memory::GuestAddress;

/// Guest address of the SMBIOS entry point, at the start of the range that guests scan.
pub(crate) const ENTRY_POINT: GuestAddress = GuestAddress(0xf_0000);

/// Guest address of the SMBIOS structure table, which follows the 24-byte entry point.
const TABLE: GuestAddress = GuestAddress(0xf_0020);

/// The system's serial number. cloud-init's `ds-identify` selects NoCloud for any serial that starts with `ds=nocloud`.
///
/// The suffix keeps the serial from being read as settings. Plain `ds=nocloud` also means `dsmode=local`, which runs user data before the
/// network is up. `ds=nocloud-net` is deprecated, and Alpine's tiny-cloud skips the seed disk after `ds=nocloud;…`.
pub const SERIAL: &str = types::pc::SEED_HINT;

const VENDOR: &str = "pool";
const PRODUCT: &str = "virtual machine";

/// BIOS release date. Some kernels disable ACPI if the BIOS predates 2001.
const RELEASED: &str = "01/01/2026";

/// SMBIOS string index that means "no string".
const NONE: u8 = 0;

/// BIOS characteristics flag "not supported" (7.1.1), and the "virtual machine" flag of extension byte 2 (7.1.2.2).
const NO_CHARACTERISTICS: u64 = 1 << 3;
const VIRTUAL_MACHINE: u8 = 1 << 4;

/// SMBIOS wake-up type "power switch" (section 7.2.2).
const WOKEN_BY_SWITCH: u8 = 6;

/// Writes the SMBIOS tables for a machine with this UUID.
pub(crate) fn write_tables(memory: &Memory, uuid: [u8; 16]) -> Result<(), BootError> {
    let table = table(uuid);
    write(memory, &entry_point(table.len()), ENTRY_POINT)?;
    write(memory, &table, TABLE)
}

/// Builds the 64-bit SMBIOS entry point (5.2.2).
fn entry_point(table_bytes: usize) -> Vec<u8> {
    const CHECKSUM_AT: usize = 5;
    let mut bytes = b"_SM3_".to_vec();
    // SMBIOS entry point fields: checksum (set below), length, version 3.7.0, entry point revision, reserved.
    bytes.extend([0, 24, 3, 7, 0, 1, 0]);
    bytes.extend(u32::try_from(table_bytes).expect("three structures").to_le_bytes());
    bytes.extend(TABLE.0.to_le_bytes());
    bytes[CHECKSUM_AT] = bytes.iter().fold(0_u8, |sum, byte| sum.wrapping_sub(*byte));
    bytes
}

fn table(uuid: [u8; 16]) -> Vec<u8> {
    let mut bios = vec![1, 2, 0, 0, 3, 0];
    bios.extend(NO_CHARACTERISTICS.to_le_bytes());
    // Remaining BIOS fields: the characteristics extension bytes, the BIOS and embedded controller releases
    // (unspecified), and the extended ROM size (none).
    bios.extend([0, VIRTUAL_MACHINE, 0xff, 0xff, 0xff, 0xff, 0, 0]);
    let mut system = vec![1, 2, NONE, 3];
    system.extend(mixed_order(uuid));
    system.extend([WOKEN_BY_SWITCH, NONE, NONE]);
    [
        structure(0, 0, &bios, &[VENDOR, env!("CARGO_PKG_VERSION"), RELEASED]),
        structure(1, 1, &system, &[VENDOR, PRODUCT, SERIAL]),
        structure(127, 2, &[], &[]),
    ]
    .concat()
}

/// Builds an SMBIOS structure: header, fields, NUL-terminated strings and a final NUL (6.1).
fn structure(kind: u8, handle: u16, fields: &[u8], strings: &[&str]) -> Vec<u8> {
    let length = u8::try_from(fields.len() + 4).expect("structures are short");
    let mut bytes = vec![kind, length];
    bytes.extend(handle.to_le_bytes());
    bytes.extend(fields);
    for string in strings {
        bytes.extend(string.as_bytes());
        bytes.push(0);
    }
    bytes.extend(if strings.is_empty() { [0, 0].as_slice() } else { &[0] });
    bytes
}

/// Converts a UUID to SMBIOS byte order, in which the first three fields are little-endian (7.2.1).
fn mixed_order(uuid: [u8; 16]) -> [u8; 16] {
    const ORDER: [usize; 16] = [3, 2, 1, 0, 5, 4, 7, 6, 8, 9, 10, 11, 12, 13, 14, 15];
    ORDER.map(|index| uuid[index])
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_memory::Bytes as _;

    const UUID: [u8; 16] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

    /// Locates the entry point as Linux does (drivers/firmware/dmi_scan.c), and returns the structure table.
    fn table_of(memory: &Memory) -> Vec<u8> {
        let read = |address: u64, len: usize| {
            let mut bytes = vec![0; len];
            memory.ram().read_slice(&mut bytes, GuestAddress(address)).unwrap();
            bytes
        };
        let range = read(0xf_0000, 0x1_0000);
        let at = (0..range.len()).step_by(16).find(|at| range[*at..].starts_with(b"_SM3_")).unwrap();
        let entry = &range[at..at + usize::from(range[at + 6])];
        assert_eq!(entry.iter().fold(0_u8, |sum, byte| sum.wrapping_add(*byte)), 0);
        let len = u32::from_le_bytes(entry[12..16].try_into().unwrap());
        read(u64::from_le_bytes(entry[16..24].try_into().unwrap()), len as usize)
    }

    /// Returns the fields and strings of the first SMBIOS structure of a type.
    fn find(mut table: &[u8], kind: u8) -> (Vec<u8>, Vec<String>) {
        loop {
            let (fields, rest) = table.split_at(table[1].into());
            let end = rest.windows(2).position(|pair| pair == [0, 0]).unwrap();
            if fields[0] == kind {
                let strings = rest[..end].split(|byte| *byte == 0);
                return (fields.to_vec(), strings.map(|s| String::from_utf8(s.to_vec()).unwrap()).collect());
            }
            table = &rest[end + 2..];
        }
    }

    #[test]
    fn a_guest_finds_its_serial_number_and_uuid() {
        let memory = Memory::new(types::ByteCount(16 << 20)).unwrap();
        write_tables(&memory, UUID).unwrap();
        let table = table_of(&memory);
        let (system, strings) = find(&table, 1);
        assert_eq!(strings[usize::from(system[7]) - 1], "ds=nocloud-disk");
        assert_eq!(system[8..24], [3, 2, 1, 0, 5, 4, 7, 6, 8, 9, 10, 11, 12, 13, 14, 15]);
        assert_eq!(find(&table, 127).0, [127, 4, 2, 0]);
    }

    #[test]
    fn it_leaves_the_reset_code_alone() {
        assert!(TABLE.0 + table(UUID).len() as u64 <= crate::boot::RESET_VECTOR.0);
    }
}
