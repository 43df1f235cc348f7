//! Identifies and loads kernels, initrds and command lines. All of them are untrusted input.

use super::write::{Initrd, write};
use super::{CMDLINE, Entry, HIMEM_START, RESET_CODE, RESET_VECTOR, linux, pvh};
use crate::boot_error::{BootError, CMDLINE_BYTES_MAX};
use bootdisk::{DiskBoot, Processor};
use guest_memory::memory::{LOW_MEMORY_END, Memory};
use linux_loader::loader::elf::PvhBootCapability;
use linux_loader::loader::{BzImage, Elf, KernelLoader};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use types::ByteCount;
use vm_memory::{Bytes, GuestAddress};

/// Upper address limit of the initrd: the boot protocol's `initrd_addr_max` of common kernels.
const INITRD_END_MAX: u64 = 0x3800_0000;

const PAGE: u64 = types::limits::BLOCK_BYTES as u64;

/// Unit to which the required memory is rounded up in error messages.
const MIB: u64 = 1 << 20;

/// The kernel, initrd and command line for a direct kernel boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootConfig {
    /// Path of the kernel, a PVH ELF or a bzImage.
    pub kernel: PathBuf,
    /// Path of the initial RAM disk, if any.
    pub initrd: Option<PathBuf>,
    /// The kernel command line.
    pub cmdline: String,
}

/// Supported kernel image formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KernelKind {
    /// An ELF kernel with a note that gives its PVH boot entry point.
    PvhElf,
    /// Compressed Linux kernel image (bzImage).
    BzImage,
}

/// Detects a kernel's format by its magic number, or returns `None` if the file is not a kernel.
///
/// # Errors
/// The file can't be read.
pub fn kernel_kind(file: &mut File) -> io::Result<Option<KernelKind>> {
    /// Offset of the magic number in the boot protocol header.
    const HDRS: usize = 0x202;
    let mut head = Vec::new();
    file.seek(SeekFrom::Start(0))?;
    file.by_ref().take(HDRS as u64 + 4).read_to_end(&mut head)?;
    file.seek(SeekFrom::Start(0))?;
    if head.starts_with(b"\x7fELF") {
        return Ok(Some(KernelKind::PvhElf));
    }
    Ok((head.get(HDRS..HDRS + 4) == Some(b"HdrS")).then_some(KernelKind::BzImage))
}

/// An open file, with its path for error messages.
struct BootFile<'a> {
    path: &'a Path,
    file: File,
}

impl<'a> BootFile<'a> {
    fn open(what: &'static str, path: &'a Path) -> Result<Self, BootError> {
        let file = File::open(path);
        let file = file.map_err(|source| BootError::Read { what, path: path.to_owned(), source })?;
        Ok(Self { path, file })
    }

    fn bytes(&self) -> Result<u64, BootError> {
        let metadata = self.file.metadata();
        let read = |source| BootError::Read { what: "initrd", path: self.path.to_owned(), source };
        Ok(metadata.map_err(read)?.len())
    }
}

/// Loads the kernel, initrd and command line into guest memory, and returns the entry point.
///
/// # Errors
/// See [`BootError`].
pub fn load(memory: &Memory, config: &BootConfig) -> Result<Entry, BootError> {
    let kernel = BootFile::open("kernel", &config.kernel)?;
    let initrd = config.initrd.as_deref().map(|path| BootFile::open("initrd", path)).transpose()?;
    load_opened(memory, kernel, initrd, &config.cmdline)
}

/// Like [`load`], for a kernel that was found on a guest disk.
///
/// # Errors
/// See [`BootError`].
pub fn load_disk(memory: &Memory, found: DiskBoot) -> Result<Entry, BootError> {
    let path = Path::new(&found.kernel_path);
    let initrd = found.initrd.map(|file| BootFile { path: Path::new("of the disk"), file });
    load_opened(memory, BootFile { path, file: found.kernel }, initrd, &found.cmdline)
}

fn load_opened(
    memory: &Memory,
    kernel: BootFile<'_>,
    initrd: Option<BootFile<'_>>,
    cmdline: &str,
) -> Result<Entry, BootError> {
    let BootFile { path, mut file } = kernel;
    let read = |source| BootError::Read { what: "kernel", path: path.to_owned(), source };
    let kind = kernel_kind(&mut file).map_err(read)?;
    let kind = kind.ok_or_else(|| BootError::NotAKernel { path: path.to_owned() })?;
    match Processor::of_file(&file).map_err(read)? {
        // An unknown architecture means that the kernel is corrupt. Continue, so that the loader reports the error.
        Processor::X86_64 | Processor::Unknown => {}
        Processor::X86 | Processor::Other(_) => return Err(BootError::Processor { path: path.to_owned() }),
    }
    let room = BootSpace { memory, path, initrd_bytes: initrd.as_ref().map_or(Ok(0), BootFile::bytes)? };
    if kind == KernelKind::BzImage {
        room.check(bzimage_end(&file).map_err(read)?)?;
    }
    write_cmdline(memory, cmdline)?;
    write(memory, &RESET_CODE, RESET_VECTOR)?;
    match kind {
        KernelKind::PvhElf => {
            let loaded = Elf::load(memory.ram(), None, &mut file, Some(GuestAddress(HIMEM_START)))
                .map_err(|error| load_error(path, &error))?;
            let PvhBootCapability::PvhEntryPresent(entry) = loaded.pvh_boot_cap else {
                return Err(BootError::NotAKernel { path: path.to_owned() });
            };
            room.check(loaded.kernel_end)?;
            let initrd = load_initrd(memory, initrd, loaded.kernel_end)?;
            pvh::write_start_info(memory, initrd)?;
            Ok(Entry::Pvh { address: entry.0 })
        }
        KernelKind::BzImage => {
            let loaded = BzImage::load(memory.ram(), None, &mut file, Some(GuestAddress(HIMEM_START)))
                .map_err(|error| load_error(path, &error))?;
            let mut header =
                loaded.setup_header.ok_or_else(|| BootError::NotAKernel { path: path.to_owned() })?;
            let end = loaded.kernel_end.max(bzimage_end(&file).map_err(read)?);
            let initrd = load_initrd(memory, initrd, end)?;
            linux::write_boot_params(memory, &mut header, initrd, cmdline.len())?;
            // The 64-bit entry point is at offset 0x200 of the protected-mode code.
            Ok(Entry::Linux64 { address: loaded.kernel_load.0 + 0x200 })
        }
    }
}

/// Returns the end of the memory that a bzImage overwrites before it locates its initrd (boot.rst, `init_size`). The
/// kernel is loaded at 1 MiB, but first relocates itself to `pref_address`, or to the next aligned address if that is
/// higher.
fn bzimage_end(file: &File) -> io::Result<u64> {
    /// Offsets of the relocation and size fields in the Linux boot protocol header.
    const KERNEL_ALIGNMENT: usize = 0x230;
    const RELOCATABLE_KERNEL: usize = 0x234;
    const PREF_ADDRESS: usize = 0x258;
    const INIT_SIZE: usize = 0x260;
    let mut head = [0; INIT_SIZE + 4];
    file.read_exact_at(&mut head, 0)?;
    let word = |at: usize| u64::from(u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes")));
    let preferred = word(PREF_ADDRESS) | word(PREF_ADDRESS + 4) << 32;
    let aligned = HIMEM_START.next_multiple_of(word(KERNEL_ALIGNMENT).max(1));
    let start = if head[RELOCATABLE_KERNEL] == 0 { preferred } else { preferred.max(aligned) };
    Ok(start.saturating_add(word(INIT_SIZE)))
}

/// Checks that a kernel and its initrd fit in guest memory.
struct BootSpace<'a> {
    memory: &'a Memory,
    path: &'a Path,
    initrd_bytes: u64,
}

impl BootSpace<'_> {
    /// Fails if the VM's memory is too small for a kernel that ends at `kernel_end`, followed by its initrd.
    fn check(&self, kernel_end: u64) -> Result<(), BootError> {
        let end = self.memory.boot_size().0.min(LOW_MEMORY_END);
        let whole = |bytes: u64, unit| bytes.checked_next_multiple_of(unit).unwrap_or(u64::MAX);
        let needed = whole(kernel_end, PAGE).saturating_add(whole(self.initrd_bytes, PAGE));
        if needed <= end {
            return Ok(());
        }
        let (path, memory) = (self.path.to_owned(), self.memory.boot_size());
        Err(BootError::TooSmall { path, memory, needed: ByteCount(whole(needed, MIB)) })
    }
}

fn load_error(path: &Path, error: &linux_loader::loader::Error) -> BootError {
    BootError::Load { path: path.to_owned(), cause: error.to_string() }
}

fn write_cmdline(memory: &Memory, cmdline: &str) -> Result<(), BootError> {
    let bytes = cmdline.len();
    if bytes >= CMDLINE_BYTES_MAX || cmdline.contains('\0') {
        return Err(BootError::Cmdline { bytes });
    }
    let mut text = cmdline.as_bytes().to_vec();
    text.push(0);
    write(memory, &text, CMDLINE)
}

/// Loads the initrd as high as allowed, above `floor`.
fn load_initrd(
    memory: &Memory,
    initrd: Option<BootFile<'_>>,
    floor: u64,
) -> Result<Option<Initrd>, BootError> {
    let Some(BootFile { path, mut file }) = initrd else { return Ok(None) };
    let read = |source| BootError::Read { what: "initrd", path: path.to_owned(), source };
    let bytes = file.metadata().map_err(read)?.len();
    file.seek(SeekFrom::Start(0)).map_err(read)?;
    let end = memory.boot_size().0.min(LOW_MEMORY_END).min(INITRD_END_MAX);
    let address =
        end.checked_sub(bytes).map(|address| address / PAGE * PAGE).filter(|address| *address >= floor);
    let address = address.ok_or(BootError::TooLarge { what: "initrd", bytes, memory: memory.boot_size() })?;
    let len = usize::try_from(bytes).map_err(|error| read(io::Error::other(error)))?;
    memory
        .ram()
        .read_exact_volatile_from(GuestAddress(address), &mut file, len)
        .map_err(|error| read(io::Error::other(error)))?;
    Ok(Some(Initrd { address, bytes }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    /// Builds a bzImage that relocates itself to 16 MiB and overwrites 40 MiB, like a distribution kernel.
    fn bzimage() -> Vec<u8> {
        let mut kernel = vec![0x90; 0x8000];
        kernel[0x1f1] = 4;
        kernel[0x1fe..0x200].copy_from_slice(&[0x55, 0xaa]);
        kernel[0x202..0x206].copy_from_slice(b"HdrS");
        kernel[0x206..0x208].copy_from_slice(&0x020f_u16.to_le_bytes());
        kernel[0x211] = 1;
        kernel[0x214..0x218].copy_from_slice(&0x10_0000_u32.to_le_bytes());
        kernel[0x230..0x234].copy_from_slice(&0x20_0000_u32.to_le_bytes());
        kernel[0x234] = 1;
        kernel[0x236..0x238].copy_from_slice(&1_u16.to_le_bytes());
        kernel[0x258..0x260].copy_from_slice(&(16 * MIB).to_le_bytes());
        kernel[0x260..0x264].copy_from_slice(&u32::try_from(40 * MIB).unwrap().to_le_bytes());
        kernel
    }

    fn boot(kernel: &[u8], initrd: &[u8], memory_mib: u64) -> Result<Memory, BootError> {
        let file = |content: &[u8]| {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(content).unwrap();
            file
        };
        let (kernel, initrd) = (file(kernel), file(initrd));
        let memory = Memory::new(ByteCount(memory_mib * MIB)).unwrap();
        let initrd = Some(initrd.path().to_owned());
        let config = BootConfig { kernel: kernel.path().to_owned(), initrd, cmdline: String::new() };
        load(&memory, &config).map(|_| memory)
    }

    #[test]
    fn an_initrd_lies_behind_what_the_kernel_overwrites() {
        let initrd = vec![7; usize::try_from(4 * MIB).unwrap()];
        let memory = boot(&bzimage(), &initrd, 60).unwrap();
        let mut found = [0; 2];
        memory.ram().read_slice(&mut found, GuestAddress(56 * MIB)).unwrap();
        assert_eq!(found, [7, 7]);
        let error = boot(&bzimage(), &initrd, 59).map(drop).unwrap_err().to_string();
        assert!(error.contains("at least 60 MiB") && error.contains("has 59 MiB"), "{error}");
    }

    #[test]
    fn kernels_for_other_processors_are_refused() {
        let mut old = bzimage();
        old[0x236] = 0;
        assert!(matches!(boot(&old, b"", 64), Err(BootError::Processor { .. })));
    }
}
