//! Detects a kernel's CPU architecture from its header: the Linux x86 boot protocol
//! (`Documentation/arch/x86/boot.rst`), ELF, or the image formats of other architectures.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

/// Number of bytes read from the start of a kernel image to detect its architecture.
const HEAD_BYTES: usize = 0x300;

/// Offsets of the magic number, version and flags in the boot protocol header.
const HDRS: usize = 0x202;
const VERSION: usize = 0x206;
const XLOADFLAGS: usize = 0x236;
/// First boot protocol version that has `xloadflags`, and the flag for a 64-bit entry point.
const VERSION_XLOADFLAGS: u16 = 0x20c;
const KERNEL_64: u16 = 1;

/// ELF `e_machine` values.
const EM_386: u16 = 3;
const EM_X86_64: u16 = 62;

/// The CPU architecture that a kernel was built for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Processor {
    /// x86-64, the only architecture that the VMM boots.
    X86_64,
    /// 32-bit x86.
    X86,
    /// Any other CPU architecture, with the name to show in error messages.
    Other(&'static str),
    /// The file is not in a known kernel format.
    Unknown,
}

impl Processor {
    /// Detects the architecture from the first bytes of a kernel.
    #[must_use]
    pub fn of(head: &[u8]) -> Self {
        let half =
            |at: usize| head.get(at..at + 2).map_or(0, |bytes| u16::from_le_bytes([bytes[0], bytes[1]]));
        let has = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
        match () {
            () if has(0, b"\x7fELF") => match (half(18), head.get(4)) {
                // ELF class 2 means 64-bit.
                (EM_X86_64, Some(2)) => Self::X86_64,
                (EM_386 | EM_X86_64, _) => Self::X86,
                _ => Self::Other("a non-x86 processor"),
            },
            () if has(HDRS, b"HdrS") => {
                let is_64 = half(VERSION) >= VERSION_XLOADFLAGS && half(XLOADFLAGS) & KERNEL_64 != 0;
                if is_64 { Self::X86_64 } else { Self::X86 }
            }
            () if has(56, b"ARM\x64") => Self::Other("ARM"),
            () if has(56, b"RSC\x05") => Self::Other("RISC-V"),
            () => Self::Unknown,
        }
    }

    /// Detects the architecture of a kernel file, without using or changing the file position.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn of_file(file: &File) -> io::Result<Self> {
        let mut head = [0; HEAD_BYTES];
        let mut len = 0;
        while len < HEAD_BYTES {
            match file.read_at(&mut head[len..], len as u64)? {
                0 => break,
                read => len += read,
            }
        }
        Ok(Self::of(&head[..len]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bzimage(version: u16, flags: u16) -> Vec<u8> {
        let mut head = vec![0; HEAD_BYTES];
        head[HDRS..HDRS + 4].copy_from_slice(b"HdrS");
        head[VERSION..VERSION + 2].copy_from_slice(&version.to_le_bytes());
        head[XLOADFLAGS..XLOADFLAGS + 2].copy_from_slice(&flags.to_le_bytes());
        head
    }

    #[test]
    fn kernels_are_told_apart_by_their_first_bytes() {
        assert_eq!(Processor::of(&bzimage(0x20f, 0x7f)), Processor::X86_64);
        assert_eq!(Processor::of(&bzimage(0x20f, 0)), Processor::X86);
        // The 64-bit flag in `xloadflags` is ignored if the kernel's boot protocol version predates that field.
        assert_eq!(Processor::of(&bzimage(0x20a, 1)), Processor::X86);
        let mut arm = vec![0; 64];
        arm[56..60].copy_from_slice(b"ARMd");
        assert_eq!(Processor::of(&arm), Processor::Other("ARM"));
        let elf = [b"\x7fELF\x02\x01\x01".as_slice(), &[0; 11], &EM_X86_64.to_le_bytes()].concat();
        assert_eq!(Processor::of(&elf), Processor::X86_64);
        assert_eq!(Processor::of(b"the kernel"), Processor::Unknown);
        assert_eq!(Processor::of(b""), Processor::Unknown);
    }
}
