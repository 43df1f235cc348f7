//! Direct kernel boot from a disk's own `/boot`, so that an imported cloud image starts without further settings.
//!
//! ```text
//!  disks ──reader──▶ partitions ──▶ file systems ──▶ menu: GRUB, extlinux, loader entries ─┐
//!                                        ├─────────▶ else a unified kernel image ────────────┤
//!                                        └─────────▶ else the newest vmlinuz ────────────────┴─▶ kernel, initrd, command line, writes
//! ```
//! All data is read through the volume's owner and was written by the guest, so it is untrusted and every size is
//! bounded. The crate never writes: a dirty journal is replayed in memory, and the writes that the boot loader would
//! make are returned to the caller.
//!
//! [`browse`] uses the same readers to copy any file from a disk.
//!
//! Deliberately unsupported: encrypted file systems, executing boot loader binaries, and menu passwords.

mod arguments;
pub mod browse;
mod choice;
pub mod crc;
mod disk;
mod error;
mod extlinux;
mod filesystem;
mod firmware;
mod fs;
mod fstab;
mod grub;
mod guest_disk;
mod inspect;
mod kernel;
mod loader;
mod newest;
mod numbers;
mod partitions;
mod pattern;
mod reader;
#[cfg(test)]
mod testing;
mod unified;
mod versions;
mod volumes;

pub use choice::{Choice, choose};
pub use disk::{Disk, ReadDone, ReadError};
pub use error::DiskBootError;
pub use filesystem::{FileSystem, PathKind, Sectors};
pub use firmware::{FirmwareBoot, firmware_boot};
pub use grub::FileLocation;
pub use guest_disk::GuestDisk;
pub use inspect::{Bootable, Obstacle, Verdict, inspect};
pub use kernel::Processor;

use fs::DiskContents;
use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use reader::DiskReader;
use std::cell::RefCell;
use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::rc::Rc;
use std::sync::Arc;

/// Maximum kernel size in bytes. Current kernels are 10 to 20 MiB compressed.
const KERNEL_BYTES_MAX: u64 = 256 << 20;

/// Maximum total size of all initrd parts, in bytes.
const INITRD_BYTES_MAX: u64 = 1 << 30;

/// Sector size in bytes. Disk writes must cover whole sectors, as GRUB environment blocks do.
const SECTOR: usize = 512;

/// Alignment of each initrd part in bytes. Linux finds an uncompressed cpio archive only at such an offset.
const INITRD_ALIGNMENT: u64 = 4;

/// The kernel, initrd and command line extracted from a disk.
#[derive(Debug)]
pub struct DiskBoot {
    /// Kernel path and partition, for log messages.
    pub description: String,
    /// Path of the kernel in the guest's file system.
    pub kernel_path: String,
    /// In-memory copy of the kernel image.
    pub kernel: File,
    /// In-memory copy of the initrd, with all parts concatenated.
    pub initrd: Option<File>,
    pub cmdline: String,
    /// Writes that the disk's boot loader would have made, such as clearing a one-time boot entry. The caller applies
    /// them before the guest runs.
    pub writes: Vec<DiskWrite>,
    /// Log messages that describe where this boot deviates from the boot loader configuration on the disk.
    pub notes: Vec<String>,
}

/// A write to a guest disk on behalf of the emulated boot loader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskWrite {
    /// Zero-based index of the guest disk to write to.
    pub disk: usize,
    /// Byte offset from the start of the disk.
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// Finds the kernel that the disk would boot. `more` is appended to the command line; a `root=` in `more` overrides the
/// disk's own.
///
/// # Errors
/// See [`DiskBootError`].
pub fn find(disk: Arc<dyn Disk>, more: &str) -> Result<DiskBoot, DiskBootError> {
    search(DiskReader::new(disk), more)
}

/// Finds the kernel that a VM with these disks would boot. Searches the first disk alone and, if that is not bootable,
/// all disks together, e.g. for a separate `/boot` disk.
///
/// # Errors
/// See [`DiskBootError`]. The error describes why the first disk does not boot.
pub fn find_among(disks: &[Arc<dyn Disk>], more: &str) -> Result<DiskBoot, DiskBootError> {
    let first = disks.first().ok_or(DiskBootError::NoDisk)?;
    match find(first.clone(), more) {
        Err(
            error @ (DiskBootError::NoKernel { .. }
            | DiskBootError::NoInitrd { .. }
            | DiskBootError::NoRoot { .. }),
        ) if disks.len() > 1 => search(DiskReader::of(disks.to_vec()), more).map_err(|_| error),
        found => found,
    }
}

fn search(reader: DiskReader, more: &str) -> Result<DiskBoot, DiskBootError> {
    let disk = Rc::new(RefCell::new(reader));
    let DiskContents { found: systems, others } = DiskContents::of(&disk)?;
    let mut looked: Vec<String> = others.iter().map(ToString::to_string).collect();
    let systems: Vec<&dyn FileSystem> = systems.iter().map(|system| &**system).collect();
    let Some(choice) = choose(&systems, more)? else {
        let without =
            |system: &&dyn FileSystem| format!("{}: {} without a kernel", system.place(), system.kind());
        looked.extend(systems.iter().map(without));
        return Err(DiskBootError::NoKernel { looked });
    };
    load(choice, &systems, &disk, more)
}

fn load(
    choice: Choice,
    systems: &[&dyn FileSystem],
    disk: &RefCell<DiskReader>,
    more: &str,
) -> Result<DiskBoot, DiskBootError> {
    let (kernel, initrd) = match (choice.unified, choice.initrds.as_slice()) {
        (Some(unified), _) => (unified.kernel, unified.initrd),
        (None, initrds) => {
            let kernel = copy(systems, std::slice::from_ref(&choice.kernel), KERNEL_BYTES_MAX)?;
            let has_initrd = !initrds.is_empty();
            (kernel, has_initrd.then(|| copy(systems, initrds, INITRD_BYTES_MAX)).transpose()?)
        }
    };
    let (mut writes, mut notes) = (Vec::new(), choice.notes);
    for (place, bytes) in choice.writes {
        let system = systems[place.system];
        let byte = match grub::block_list(&place.path) {
            Some((start, len)) => system.sectors(start, len)?.map(|sectors| sectors.place),
            None => system.overwrite_offset(&place.path)?,
        };
        match byte.and_then(|byte| disk.borrow().locate(byte)) {
            Some((disk, offset)) if bytes.len().is_multiple_of(SECTOR) => {
                writes.push(DiskWrite { disk, offset, bytes });
            }
            // Skip the boot loader's write and add a note instead of failing, since real GRUB could not write this file
            // in place either.
            _ => notes.push(format!("{} of {} can't be written in place", place.path, system.place())),
        }
    }
    let system = systems[choice.kernel.system];
    Ok(DiskBoot {
        description: format!("{} of {}", choice.kernel.path, system.place()),
        kernel_path: choice.kernel.path,
        kernel,
        initrd,
        cmdline: arguments::cmdline(&choice.arguments, more),
        writes,
        notes,
    })
}

/// Concatenates files into an in-memory file, aligning each to four bytes.
fn copy(systems: &[&dyn FileSystem], places: &[FileLocation], max: u64) -> Result<File, DiskBootError> {
    let name = places.first().map_or("", |place| &place.path);
    let memory = |source| DiskBootError::Memory { path: name.to_owned(), source };
    let (mut copy, mut bytes) = (new_memfd(name)?, 0_u64);
    for place in places {
        let start = bytes.next_multiple_of(INITRD_ALIGNMENT);
        copy.seek(SeekFrom::Start(start)).map_err(memory)?;
        bytes = start + systems[place.system].copy(&place.path, max.saturating_sub(start), &mut copy)?;
    }
    Ok(copy)
}

/// Creates an empty memfd for the content of `path`.
fn new_memfd(path: &str) -> Result<File, DiskBootError> {
    let copy = memfd_create("boot", MFdFlags::MFD_CLOEXEC);
    let memory = |errno: Errno| DiskBootError::Memory { path: path.to_owned(), source: errno.into() };
    copy.map(File::from).map_err(memory)
}

#[cfg(test)]
mod tests {
    use super::testing::{Disk, Root};
    use super::{DiskBootError, find, find_among, testing};
    use std::fs::File;
    use std::io::Read as _;

    fn text(mut file: &File) -> String {
        let mut text = String::new();
        std::io::Seek::rewind(&mut file).unwrap();
        file.read_to_string(&mut text).unwrap();
        text
    }

    const MENU: &str = "set default=\"0\"\nmenuentry 'Debian' {\n linux /boot/vmlinuz-2 root=UUID=5d1b ro quiet\n \
                        initrd /boot/initrd.img-2\n}\n";

    fn debian() -> Root {
        Root::new()
            .file("boot/vmlinuz-2", "the kernel")
            .file("boot/initrd.img-2", "the initrd")
            .file("boot/grub/grub.cfg", MENU)
            .file("etc/fstab", "# /etc/fstab\nUUID=abcd / ext4 defaults 0 1\n")
    }

    #[test]
    fn a_disk_boots_what_its_menu_says() {
        for disk in [Disk::whole(&debian()), Disk::gpt(&[&debian()]), Disk::mbr(&[&debian()])] {
            let found = find(disk, "").unwrap();
            assert_eq!(
                (text(&found.kernel).as_str(), found.kernel_path.as_str()),
                ("the kernel", "/boot/vmlinuz-2")
            );
            assert_eq!(text(found.initrd.as_ref().unwrap()), "the initrd");
            assert_eq!(found.cmdline, "console=ttyS0 root=UUID=5d1b ro quiet");
        }
    }

    #[test]
    fn a_file_system_of_its_own_for_boot_is_found() {
        let boot = Root::new()
            .file("vmlinuz-6.8.0-31-generic", "the kernel")
            .file("initrd.img-6.8.0-31-generic", "the initrd")
            .file(
                "grub/grub.cfg",
                "menuentry a {\n linux /vmlinuz-6.8.0-31-generic root=LABEL=r ro console=ttyS0\n}\n",
            );
        let root = Root::new().file("etc/fstab", "LABEL=r / ext4 defaults 0 1\n");
        let found = find(Disk::gpt(&[&root, &boot]), "debug").unwrap();
        assert_eq!(found.cmdline, "root=LABEL=r ro console=ttyS0 debug");
        assert_eq!(found.description, "/vmlinuz-6.8.0-31-generic of partition 2");
    }

    #[test]
    fn a_boot_on_another_disk_than_the_root_is_found() {
        let boot = || Root::new().file("vmlinuz-1", "the kernel").file("initrd.img-1", "the initrd");
        let menu = "menuentry a {\n linux /vmlinuz-1 ro\n initrd /initrd.img-1\n}\n";
        let root = Disk::gpt(&[&Root::new().file("etc/fstab", "/dev/sda1 / ext4\n/dev/sdb1 /boot ext4\n")]);
        let kernels = Disk::gpt(&[&boot().file("grub/grub.cfg", menu)]);
        // Add a disk with a protective MBR but no GPT header, as a data disk may have.
        let mut data = testing::gpt(&[]);
        data[512..520].fill(0);
        let found = find_among(&[root.clone(), kernels, testing::Image::new(data)], "").unwrap();
        assert_eq!(found.description, "/vmlinuz-1 of partition 1 of disk 2");
        assert_eq!(found.cmdline, "console=ttyS0 root=/dev/vda1 ro");
        assert_eq!(text(&found.initrd.unwrap()), "the initrd");
        // The kernel is also found if the `/boot` disk precedes the root disk and there is no boot menu.
        let root = Disk::gpt(&[&Root::new().file("etc/fstab", "/dev/sdb1 / ext4\n/dev/sda1 /boot ext4\n")]);
        let found = find_among(&[Disk::gpt(&[&boot()]), root.clone()], "").unwrap();
        assert_eq!(found.cmdline, "console=ttyS0 root=/dev/vdb1 ro");
        // A bootable first disk takes precedence over other disks. If no disk has a kernel, the error describes the
        // first disk.
        let other = Disk::gpt(&[&debian().file("boot/vmlinuz-3", "another")]);
        let found = find_among(&[Disk::gpt(&[&debian()]), other], "").unwrap();
        assert_eq!(found.description, "/boot/vmlinuz-2 of partition 1");
        let error = find_among(&[root.clone(), root], "").unwrap_err();
        assert!(matches!(&error, DiskBootError::NoKernel { looked } if looked.len() == 1), "{error}");
    }

    #[test]
    fn without_a_menu_the_newest_kernel_boots() {
        let root = Root::new()
            .file("boot/vmlinuz-6.1.0-9-cloud-amd64", "old")
            .file("boot/vmlinuz-6.1.0-10-cloud-amd64", "new")
            .file("boot/initrd.img-6.1.0-10-cloud-amd64", "initrd of new")
            .file("etc/fstab", "# <file system>\nproc /proc proc\nLABEL=system\t/\text4 ro 0 1\n");
        let found = find(Disk::gpt(&[&root]), "").unwrap();
        assert_eq!(
            (text(&found.kernel).as_str(), text(&found.initrd.unwrap()).as_str()),
            ("new", "initrd of new")
        );
        assert_eq!(found.cmdline, "console=ttyS0 root=LABEL=system ro");
        // Without an fstab, the file system that holds both the kernel and `/etc` must be taken as the root file
        // system.
        let bare = Root::new().file("boot/vmlinuz-1", "k").file("etc/hostname", "x");
        let found = find(Disk::gpt(&[&bare]), "").unwrap();
        assert_eq!(found.cmdline, format!("console=ttyS0 root=UUID={} ro", testing::UUID));
    }

    #[test]
    fn a_menu_with_a_kernel_that_is_gone_is_passed_over() {
        let root = debian().file("boot/grub/grub.cfg", &MENU.replace("vmlinuz-2", "vmlinuz-1"));
        let found = find(Disk::gpt(&[&root]), "").unwrap();
        assert_eq!(found.cmdline, "console=ttyS0 root=UUID=abcd ro");
    }

    #[test]
    fn a_loader_entry_that_is_none_hides_no_others() {
        let root = Root::new()
            .file("boot/vmlinuz-1", "kernel")
            .file("boot/loader/entries/a.conf", "linux /boot/vmlinuz-1\noptions root=LABEL=a quiet\n")
            .file("boot/loader/entries/b.conf", &"#".repeat((1 << 20) + 1));
        assert_eq!(find(Disk::gpt(&[&root]), "").unwrap().cmdline, "console=ttyS0 root=LABEL=a quiet");
    }

    #[test]
    fn what_is_missing_is_named() {
        let empty = Root::new().file("readme", "x");
        let error = find(Disk::gpt(&[&empty]), "").unwrap_err();
        assert!(error.to_string().contains("partition 1: ext4 without a kernel"), "{error}");
        let error = find(testing::Image::new(vec![0; 1 << 20]), "").unwrap_err();
        assert!(matches!(error, DiskBootError::NoKernel { .. }), "{error}");
        let boot = Root::new().file("vmlinuz-1", "k");
        let error = find(Disk::gpt(&[&boot]), "").unwrap_err();
        assert!(matches!(error, DiskBootError::NoRoot { .. }), "{error}");
        assert!(find(Disk::gpt(&[&boot]), "root=/dev/vdb").is_ok());
        let lost = debian().file("boot/grub/grub.cfg", &MENU.replace("initrd.img-2", "initrd.img-3"));
        let error = find(Disk::gpt(&[&lost]), "").unwrap_err();
        assert!(
            matches!(&error, DiskBootError::File { path, .. } if path == "/boot/initrd.img-3"),
            "{error}"
        );
    }

    #[test]
    fn no_disk_harms_who_reads_it() {
        let image = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(image.path(), Disk::gpt(&[&debian()]).bytes()).unwrap();
        let spoiler = testing::Corrupter::of_file(image.path(), 512, None);
        let (mut booted, mut refused) = (0, 0);
        for seed in 0..300 {
            match find(testing::PatchedImage::new(image.path(), spoiler.changes(seed)), "") {
                Ok(_) => booted += 1,
                Err(_) => refused += 1,
            }
        }
        assert!(
            booted > 20 && refused > 20,
            "{booted} booted, {refused} were refused: the test looks at nothing"
        );
    }
}
