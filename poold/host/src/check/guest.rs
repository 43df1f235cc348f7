//! Guest programs for the temporary VM of a host check: an init for any Linux kernel, and a bare-metal guest.
//!
//! Both programs print a counter on the serial console several times a second. At each count they compare 256 pages
//! with the counter and write to them, so a migration has dirty pages to send, and a guest that has lost a write stops
//! printing. They use no other device, since a distribution's kernel may have all virtio drivers as modules.
//!
//! The programs are assembled into the daemon's read-only data, so they need no second build target and no files on the
//! host.

use std::io::Write as _;

/// Kernel command line for the Linux guest. Early messages show where a boot hangs, and a panic stays visible on the
/// console.
pub const CMDLINE: &str = "console=ttyS0 earlyprintk=serial,ttyS0 panic=0";

/// Prefix of the console line on which the test guest prints its liveness counter, as eight hex digits.
const MARK: &str = "poold-check alive ";

/// Load address of the single ELF segment of each host check guest program. The first page holds the headers and code;
/// the program writes to the pages after it.
const BASE: u64 = 0x40_0000;
const PAGE_BYTES: u64 = 4096;
const PAGES: u64 = 256;
const CODE_OFFSET: u64 = 0x100;
const CODE_BYTES: usize = 0x200;

std::arch::global_asm!(
    include_str!("guest.s"),
    code = const BASE + CODE_OFFSET,
    code_bytes = const CODE_BYTES,
    first_page = const BASE + PAGE_BYTES,
    pages = const PAGES,
    options(att_syntax),
);

// SAFETY: guest.s defines both symbols as read-only data of this size.
unsafe extern "C" {
    safe static POOLD_CHECK_INIT: [u8; CODE_BYTES];
    safe static POOLD_CHECK_BARE: [u8; CODE_BYTES];
}

/// Returns a minimal PVH kernel that runs even where KVM interprets guest instructions.
#[must_use]
pub fn small_kernel() -> Vec<u8> {
    elf(&POOLD_CHECK_BARE)
}

/// Returns an initramfs with the init program, a console device, and a file containing `tag`.
#[must_use]
pub fn initrd(tag: &str) -> Vec<u8> {
    let mut archive = Vec::new();
    let none = (0, 0);
    cpio_entry(&mut archive, "dev", libc::S_IFDIR | 0o755, none, &[]);
    cpio_entry(&mut archive, "dev/console", libc::S_IFCHR | 0o600, (5, 1), &[]);
    cpio_entry(&mut archive, "init", libc::S_IFREG | 0o755, none, &elf(&POOLD_CHECK_INIT));
    cpio_entry(&mut archive, "tag", libc::S_IFREG | 0o644, none, tag.as_bytes());
    cpio_entry(&mut archive, "TRAILER!!!", 0, none, &[]);
    archive
}

/// Returns the last counter value that the test guest has printed in full on its console.
#[must_use]
pub fn last_count(console: &str) -> Option<u32> {
    let count = |(at, _): (usize, &str)| u32::from_str_radix(console[at + MARK.len()..].get(..8)?, 16).ok();
    console.rmatch_indices(MARK).find_map(count)
}

/// Appends a cpio entry in "newc" format (see the kernel's `driver-api/early-userspace/buffer-format`).
fn cpio_entry(archive: &mut Vec<u8>, name: &str, mode: u32, (major, minor): (usize, usize), data: &[u8]) {
    let (inode, mode) = (archive.len() + 1, mode as usize);
    archive.extend(b"070701");
    for field in [inode, mode, 0, 0, 1, 0, data.len(), 0, 0, major, minor, name.len() + 1, 0] {
        // Writing to a `Vec` can't fail.
        let _ = write!(archive, "{field:08x}");
    }
    for part in [&[name.as_bytes(), b"\0"].concat(), data] {
        archive.extend(part);
        archive.resize(archive.len().next_multiple_of(4), 0);
    }
}

/// Wraps `code` in a static x86-64 ELF executable with a PVH entry note, which Linux ignores.
fn elf(code: &[u8]) -> Vec<u8> {
    const HEADER_BYTES: u64 = 64;
    const SEGMENT_BYTES: u64 = 56;
    const NOTE_OFFSET: u64 = HEADER_BYTES + 2 * SEGMENT_BYTES;
    const NOTE_BYTES: u64 = 20;
    const XEN_ELFNOTE_PHYS32_ENTRY: u64 = 18;
    let (entry, file_bytes) = (BASE + CODE_OFFSET, CODE_OFFSET + code.len() as u64);
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    let mut put = |width: usize, values: &[u64]| {
        for value in values {
            file.extend(&value.to_le_bytes()[..width]);
        }
    };
    // The rest of the ELF header, one call per line: type and machine (executable, x86-64); version; entry point and
    // offsets of the program and section headers; flags; header sizes and counts.
    put(2, &[2, 62]);
    put(4, &[1]);
    put(8, &[entry, HEADER_BYTES, 0]);
    put(4, &[0]);
    put(2, &[HEADER_BYTES, SEGMENT_BYTES, 2, 0, 0, 0]);
    // Write the PT_LOAD program header with RWX permissions: offset, virtual and physical address, file and memory
    // size, alignment.
    put(4, &[1, 7]);
    put(8, &[0, BASE, BASE, file_bytes, (1 + PAGES) * PAGE_BYTES, PAGE_BYTES]);
    // The PT_NOTE program header, then the ELF note with the PVH entry point: name size, value size, type, name, value.
    put(4, &[4, 4]);
    put(8, &[NOTE_OFFSET, BASE + NOTE_OFFSET, BASE + NOTE_OFFSET, NOTE_BYTES, NOTE_BYTES, 4]);
    put(4, &[4, 4, XEN_ELFNOTE_PHYS32_ENTRY, u32::from_le_bytes(*b"Xen\0").into(), entry]);
    file.resize(CODE_OFFSET as usize, 0);
    file.extend(code);
    file
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    #[test]
    fn the_init_comes_out_of_its_archive_and_counts() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("initrd"), initrd("odd")).unwrap();
        let mut unpack = skip::command("bsdtar");
        assert!(
            unpack.args(["-xf", "initrd", "init", "tag"]).current_dir(&folder).status().unwrap().success()
        );
        assert_eq!(std::fs::read(folder.path().join("tag")).unwrap(), b"odd");
        let mut init = Command::new(folder.path().join("init")).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(init.stdout.take().unwrap()).lines().take(3);
        let counts: Vec<_> = lines.map(|line| last_count(&line.unwrap())).collect();
        init.kill().unwrap();
        init.wait().unwrap();
        assert_eq!(counts, [Some(1), Some(2), Some(3)]);
    }

    #[test]
    fn a_count_that_is_cut_off_or_interrupted_is_ignored() {
        let console =
            "poold-check alive 0000002a\r\npoold-check alive 00[ 1.5] tsc: é\npoold-check alive 0000";
        assert_eq!(last_count(console), Some(42));
        assert_eq!(last_count("Linux version 6.1"), None);
    }
}
