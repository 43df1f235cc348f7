//! Checks whether the VMM can boot a disk, and suggests a remedy if not. The check runs in the sandboxed process that
//! wrote the disk, so that no other process parses untrusted data.

use crate::fs::contents::Contents;
use crate::fs::fat::FatReader;
use crate::fs::{DiskContents, Reader as _, SkippedVolume};
use crate::kernel::Processor;
use crate::partitions::{MBR_SIGNATURE, Purpose};
use crate::reader::DiskReader;
use crate::{Disk, DiskBootError, FileSystem, PathKind, find};
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

/// Paths of the `os-release` file. The first is usually a symbolic link to the second.
const RELEASES: [&str; 2] = ["/etc/os-release", "/usr/lib/os-release"];
const NAME_CHARS_MAX: usize = 100;

/// The result of checking whether a disk is bootable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Boots(Bootable),
    Refused(Obstacle),
}

/// The operating system and kernel of a bootable disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootable {
    /// The system's `PRETTY_NAME`, e.g. `Debian GNU/Linux 12 (bookworm)`, or empty if unknown.
    pub system: String,
    /// Kernel path and partition, for messages.
    pub kernel: String,
}

/// The reason why a disk is not bootable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The kernel is built for 32-bit x86 or another architecture.
    Processor { kernel: String, processor: Processor },
    /// Every volume that could hold a kernel is encrypted.
    Encrypted { place: String, by: &'static str },
    /// The disk is an ISO 9660 image, such as an installer CD.
    Cd,
    /// The disk holds an operating system other than Linux.
    NotLinux { system: &'static str },
    /// The disk has only UEFI boot loaders, for an unrecognised operating system.
    OnlyUefi { place: String },
    /// The disk has BIOS boot code but no readable kernel.
    OtherBootCode { parts: Vec<String> },
    /// The disk has neither a kernel nor boot code.
    NoBootCode { parts: Vec<String> },
    /// A kernel was found, but its root file system can't be determined.
    NoRoot { kernel: String },
    /// A kernel was found, but its initrd is missing.
    NoInitrd { kernel: String },
    /// A kernel was found, but it can't be started or read.
    Unusable { cause: String },
}

impl fmt::Display for Bootable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { system, kernel } = self;
        if system.is_empty() { write!(f, "Linux, {kernel}") } else { write!(f, "{system}, {kernel}") }
    }
}

/// Formats only the reason why the disk can't boot; [`Obstacle::remedy`] gives the advice.
impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Processor { kernel, processor: Processor::Other(name) } => {
                write!(f, "{kernel} is a kernel for {name}, and VMs have an x86-64 processor")
            }
            Self::Processor { kernel, .. } => {
                write!(f, "{kernel} is a 32-bit kernel, and the built-in machine boots only 64-bit kernels")
            }
            Self::Encrypted { place, by } => {
                write!(f, "{place} is encrypted ({by}), and there is no kernel outside of it")
            }
            Self::Cd => {
                f.write_str("it is the image of a CD, such as an installer's, not an installed system")
            }
            Self::NotLinux { system } => {
                write!(f, "the disk has {system}, and the built-in machine boots only Linux")
            }
            Self::OnlyUefi { place } => {
                write!(
                    f,
                    "only UEFI can boot the disk: its boot loaders are on {place}, and no /boot holds a kernel"
                )
            }
            Self::OtherBootCode { parts } => {
                write!(
                    f,
                    "the disk has boot code for a BIOS, but no kernel that can be read ({})",
                    parts.join(", ")
                )
            }
            Self::NoBootCode { parts } if parts.is_empty() => write!(f, "the disk is empty"),
            Self::NoBootCode { parts } => write!(f, "nothing on the disk boots ({})", parts.join(", ")),
            Self::NoRoot { kernel } => {
                write!(f, "{kernel} is a kernel, but its root file system is not specified")
            }
            Self::NoInitrd { kernel } => {
                write!(
                    f,
                    "{kernel} is a kernel, but its initrd is neither beside it nor in a /boot of the disk"
                )
            }
            Self::Unusable { cause } => f.write_str(cause),
        }
    }
}

impl Obstacle {
    /// Returns an instruction that tells the user how to resolve the problem.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Processor { .. } => "use the image for amd64 (x86-64)",
            Self::Encrypted { .. } => {
                "install the system with a /boot that is not encrypted, or name a kernel with `--kernel`"
            }
            Self::Cd => "import it with `poolctl image import`, and give it to a VM with `--cdrom`",
            Self::NotLinux { .. } => "run it with `--machine q35`",
            Self::OnlyUefi { .. } => {
                "install the system's kernel package with GRUB or loader entries in /boot, or name a kernel with `--kernel`"
            }
            Self::OtherBootCode { .. } | Self::NoBootCode { .. } => {
                "attach it to a VM as a data disk, or name a kernel with `--kernel`"
            }
            Self::NoRoot { .. } => "name the root file system, for example with `--cmdline root=/dev/vda1`",
            Self::NoInitrd { .. } => {
                "reinstall the system's kernel package, or name a kernel and its initrd with `--kernel` and `--initrd`"
            }
            Self::Unusable { .. } => "repair the disk in another VM, or name a kernel with `--kernel`",
        }
    }
}

/// Checks whether the VMM can boot a disk, and returns the kernel or the obstacle. Reads as much data as a real boot.
/// `more` is appended to the command line and may name the root file system.
#[must_use]
pub fn inspect(disk: Arc<dyn Disk>, more: &str) -> Verdict {
    let found = match find(disk.clone(), more) {
        Ok(found) => found,
        Err(_) if is_cd(disk.clone()) => return Verdict::Refused(Obstacle::Cd),
        Err(DiskBootError::NoRoot { place, kernel }) => {
            return Verdict::Refused(Obstacle::NoRoot { kernel: format!("{kernel} of {place}") });
        }
        Err(DiskBootError::NoInitrd { place, kernel }) => {
            return Verdict::Refused(Obstacle::NoInitrd { kernel: format!("{kernel} of {place}") });
        }
        Err(DiskBootError::NoKernel { .. }) => {
            return diagnose_missing_kernel(disk).map_or_else(unusable, Verdict::Refused);
        }
        Err(error) => return unusable(error),
    };
    match Processor::of_file(&found.kernel) {
        Ok(Processor::X86_64) => {}
        Ok(Processor::Unknown) => {
            return Verdict::Refused(Obstacle::Unusable {
                cause: format!("{} is not a kernel", found.description),
            });
        }
        Ok(processor) => {
            return Verdict::Refused(Obstacle::Processor { kernel: found.description, processor });
        }
        Err(source) => return unusable(DiskBootError::Memory { path: found.kernel_path, source }),
    }
    Verdict::Boots(Bootable { system: system_name(disk).unwrap_or_default(), kernel: found.description })
}

/// Returns whether the whole disk is an ISO 9660 image. Installer images also have a partition table, so that they boot
/// from USB sticks.
fn is_cd(disk: Arc<dyn Disk>) -> bool {
    const MAGIC: (u64, [u8; 5]) = (32_769, *b"CD001");
    let mut found = [0; 5];
    DiskReader::new(disk).read(MAGIC.0, &mut found).is_ok() && found == MAGIC.1
}

fn unusable(error: DiskBootError) -> Verdict {
    Verdict::Refused(Obstacle::Unusable { cause: error.to_string() })
}

pub(crate) fn open(disk: Arc<dyn Disk>) -> Result<(DiskContents, bool), DiskBootError> {
    let reader = Rc::new(RefCell::new(DiskReader::new(disk)));
    let systems = DiskContents::of(&reader)?;
    let mut sector = [0; 512];
    let is_read = reader.borrow_mut().read(0, &mut sector).is_ok();
    // A BIOS runs the boot sector only if it has the MBR signature; without it, the bytes are not boot code.
    let has_code = is_read && sector[510..] == MBR_SIGNATURE && sector[..440].iter().any(|byte| *byte != 0);
    Ok((systems, has_code))
}

/// Returns the name of the installed system from `os-release`, without control characters.
fn system_name(disk: Arc<dyn Disk>) -> Option<String> {
    let (systems, _) = open(disk).ok()?;
    systems.found.iter().find_map(|system| {
        // On btrfs, look in the default subvolume first.
        let root = system.default_subvolume().unwrap_or_default();
        let roots = [root.as_str(), "/root", "/@"];
        let paths = roots.iter().flat_map(|root| RELEASES.map(|path| format!("{root}{path}")));
        paths.filter_map(|path| system.text(&path).ok().flatten()).find_map(|text| pretty_name(&text))
    })
}

fn pretty_name(text: &str) -> Option<String> {
    let name = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    let name = name.trim().trim_matches(['"', '\'']);
    let name: String = name.chars().filter(|letter| !letter.is_control()).take(NAME_CHARS_MAX).collect();
    (!name.is_empty()).then_some(name)
}

/// Determines from a disk's contents why it has no kernel.
fn diagnose_missing_kernel(disk: Arc<dyn Disk>) -> Result<Obstacle, DiskBootError> {
    let (DiskContents { found, others }, has_code) = open(disk)?;
    let named = |names: &[&str]| {
        others.iter().any(|other| matches!(other.contents, Contents::Known(name) if names.contains(&name)))
    };
    let encrypted = others.iter().find_map(|other| match other.contents {
        Contents::Encrypted(by) => Some((other, by)),
        _ => None,
    });
    if let Some((_, "BitLocker")) = encrypted {
        return Ok(Obstacle::NotLinux { system: "Windows" });
    }
    if let Some((SkippedVolume { place, .. }, by)) = encrypted {
        return Ok(Obstacle::Encrypted { place: place.clone(), by });
    }
    let is_damaged =
        |other: &&SkippedVolume| other.purpose == Purpose::Efi && other.contents == Contents::Fat;
    let damaged = others.iter().find(is_damaged);
    let (for_uefi, systems): (Vec<_>, Vec<_>) = found.iter().partition(|system| is_for_uefi(&***system));
    let efi = for_uefi.first().map(|system| system.place()).or(damaged.map(|other| other.place.clone()));
    // Report the disk as Windows or BSD only if it has boot code or an EFI partition. Without either, an NTFS, UFS or
    // ZFS file system may just hold data.
    if has_code || efi.is_some() {
        if named(&["NTFS"]) {
            return Ok(Obstacle::NotLinux { system: "Windows" });
        }
        if named(&["UFS"]) || (named(&["ZFS"]) && systems.is_empty()) {
            return Ok(Obstacle::NotLinux { system: "a BSD" });
        }
    }
    if let Some(place) = efi {
        return Ok(Obstacle::OnlyUefi { place });
    }
    let without_kernel =
        |system: &Rc<dyn FileSystem>| format!("{}: {} without a kernel", system.place(), system.kind());
    let is_empty = |other: &&SkippedVolume| other.contents == Contents::Empty && other.cause.is_none();
    let mut parts: Vec<String> = found.iter().map(without_kernel).collect();
    parts.extend(others.iter().filter(|other| !is_empty(other)).map(ToString::to_string));
    Ok(if has_code { Obstacle::OtherBootCode { parts } } else { Obstacle::NoBootCode { parts } })
}

/// Returns whether a file system is FAT with an `/EFI` directory of UEFI boot loaders.
pub(crate) fn is_for_uefi(system: &dyn FileSystem) -> bool {
    system.kind() == FatReader::KIND && matches!(system.find("/EFI"), Ok(Some(PathKind::Directory)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FILES, Image, Root, fat, gpt};

    const MENU: &str = "menuentry 'Debian' {\n linux /boot/vmlinuz-1 root=/dev/vda1\n}\n";
    const EFI: [u8; 16] =
        [0x28, 0x73, 0x2a, 0xc1, 0x1f, 0xf8, 0xd2, 0x11, 0xba, 0x4b, 0x00, 0xa0, 0xc9, 0x3e, 0xc9, 0x3b];
    const DATA: [u8; 16] = [0x42; 16];

    fn ext4(root: &Root) -> Vec<u8> {
        std::fs::read(root.make(8, &["mke2fs", "-q", "-F", "-t", "ext4", "-d", FILES]).path()).unwrap()
    }

    /// Builds a bzImage header with the given `xloadflags`, which indicate a 64-bit entry point.
    fn kernel(flags: u8) -> String {
        let mut kernel = vec![b'.'; 0x300];
        kernel[0x202..0x206].copy_from_slice(b"HdrS");
        kernel[0x206..0x208].copy_from_slice(&0x020f_u16.to_le_bytes());
        kernel[0x236..0x238].copy_from_slice(&[flags, 0]);
        String::from_utf8(kernel).unwrap()
    }

    fn linux(flags: u8) -> Vec<u8> {
        let root = Root::new().file("boot/vmlinuz-1", &kernel(flags)).file("boot/grub/grub.cfg", MENU);
        ext4(&root.file("etc/os-release", "ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 12 (bookworm)\"\n"))
    }

    fn starting_with(at: usize, magic: &[u8]) -> Vec<u8> {
        let mut part = vec![0; 1 << 20];
        part[at..at + magic.len()].copy_from_slice(magic);
        part
    }

    fn refused(parts: &[([u8; 16], Vec<u8>)]) -> Obstacle {
        match inspect(Image::new(gpt(parts)), "") {
            Verdict::Refused(obstacle) => obstacle,
            Verdict::Boots(found) => panic!("{found}"),
        }
    }

    #[test]
    fn a_disk_that_boots_says_what() {
        let verdict = inspect(Image::new(gpt(&[(DATA, linux(1))])), "");
        let Verdict::Boots(found) = verdict else { panic!("{verdict:?}") };
        assert_eq!(found.to_string(), "Debian GNU/Linux 12 (bookworm), /boot/vmlinuz-1 of partition 1");
    }

    #[test]
    fn a_disk_that_does_not_boot_says_why_and_what_helps() {
        let loader = || (EFI, fat(&[("EFI/BOOT/BOOTX64.EFI", b"MZ")]));
        let fat = || (EFI, starting_with(82, b"FAT32   "));
        let cases = [
            (vec![(DATA, linux(0))], "32-bit kernel", "amd64"),
            (
                vec![fat(), (DATA, starting_with(0, b"LUKS\xba\xbe"))],
                "partition 2 is encrypted (LUKS)",
                "not encrypted",
            ),
            (vec![fat(), (DATA, starting_with(3, b"NTFS    "))], "Windows", "q35"),
            (vec![fat(), (DATA, starting_with(3, b"-FVE-FS-"))], "Windows", "q35"),
            (vec![fat(), (DATA, starting_with(65_536 + 1372, b"\x19\x01\x54\x19"))], "BSD", "q35"),
            (vec![fat(), (DATA, ext4(&Root::new().file("etc/fstab", "")))], "only UEFI", "loader entries"),
            (vec![loader()], "its boot loaders are on partition 1", "loader entries"),
            (
                vec![(DATA, ext4(&Root::new().file("usr/lib/modules/6.12.4/vmlinuz", &kernel(1))))],
                "/usr/lib/modules/6.12.4/vmlinuz of partition 1 is a kernel, but its initrd",
                "--initrd",
            ),
            (vec![(DATA, ext4(&Root::new()))], "partition 1: ext4 without a kernel", "data disk"),
            (vec![(DATA, starting_with(4086, b"SWAPSPACE2"))], "partition 1: swap", "data disk"),
            (vec![(DATA, starting_with(0, b""))], "the disk is empty", "data disk"),
        ];
        for (parts, cause, remedy) in cases {
            let obstacle = refused(&parts);
            assert!(obstacle.to_string().contains(cause), "{cause}: {obstacle}");
            assert!(obstacle.remedy().contains(remedy), "{cause}: {}", obstacle.remedy());
        }
    }

    #[test]
    fn a_cd_is_named_also_if_it_starts_from_usb_sticks() {
        let stick = gpt(&[(EFI, starting_with(82, b"FAT32   "))]);
        for mut disk in [vec![0; 1 << 20], stick] {
            disk[32_769..32_774].copy_from_slice(b"CD001");
            let verdict = inspect(Image::new(disk), "");
            assert_eq!(verdict, Verdict::Refused(Obstacle::Cd));
        }
    }

    #[test]
    fn a_root_that_only_the_command_line_names_is_enough() {
        let bare = ext4(&Root::new().file("vmlinuz-1", &kernel(1)));
        let look = |more| inspect(Image::new(gpt(&[(DATA, bare.clone())])), more);
        let Verdict::Refused(obstacle) = look("quiet") else { panic!("it boots without a root") };
        assert!(obstacle.remedy().contains("--cmdline root="), "{obstacle}: {}", obstacle.remedy());
        let verdict = look("root=/dev/vda1 quiet");
        assert!(matches!(verdict, Verdict::Boots(_)), "{verdict:?}");
    }

    #[test]
    fn data_are_not_taken_for_boot_code() {
        let mut disk = vec![0xa5; 1 << 20];
        let Verdict::Refused(obstacle) = inspect(Image::new(disk.clone()), "") else { panic!("data boot") };
        assert_eq!(obstacle.to_string(), "nothing on the disk boots (the whole disk: unknown content)");
        disk[440..510].fill(0);
        disk[510..512].copy_from_slice(&MBR_SIGNATURE);
        let Verdict::Refused(obstacle) = inspect(Image::new(disk), "") else { panic!("data boot") };
        assert!(obstacle.to_string().contains("boot code"), "{obstacle}");
    }

    #[test]
    fn names_of_systems_are_printable() {
        assert_eq!(
            pretty_name("A=1\nPRETTY_NAME='Arch\u{1b}[31m Linux'\n").as_deref(),
            Some("Arch[31m Linux")
        );
        assert_eq!(pretty_name("PRETTY_NAME=\n"), None);
        assert_eq!(pretty_name(&format!("PRETTY_NAME={}", "x".repeat(5000))).unwrap().len(), NAME_CHARS_MAX);
    }
}
